//! Shares the event loop's time between queries, index backfills and other clients.
//!
//! A query runs for one time slice. If it has not finished by then, it parks its job and waits like
//! a blocked command. At the end of an event-loop iteration, the command is dispatched again and
//! passes through all the usual checks. So when it finally replies, the user still has the
//! permissions, the node still holds its lease, and a shard still owns the slots that the
//! coordinator expects. Inside a transaction or a script, a query cannot pause, so it must
//! finish within the budget of one request.
//!
//! A time slice consists of *steps*, each of which is bounded by a [`WorkBudget`]. A *turn* is one
//! event-loop iteration. Backfills (indexing existing keys) and sweeps (finding the documents in
//! slots that are hidden from clients) get their own slices in [`poll`]. Between their slices,
//! queries may have to rest for the sake of other clients (`pacing.rs`).

use std::time::Duration;

use base::alloc;
use base::budget::OverBudget;
use base::io::budget::TimeSlice;
use base::io::clock;
use base::resp::Error;
use clients::client::{Awaited, Deadline};
use clients::{Client, ClientId};
use engine::core::indexes::DerivedIndex;
use engine::dispatch::Table;
use engine::dispatch::command::{Flags, Group};
use engine::dispatch::execute::Request;
use engine::module::scatter_gather::waiting_reply_bytes;
use engine::module::{Context, ModuleCore, ModuleParts};
use storage::keyspace::Keyspace;

use crate::index::{Index, IndexSerial};
use crate::profile::Activity;
use crate::state::{SearchAccess, SearchState};
use crate::tasks::IndexView;
use crate::work::WorkBudget;
use crate::{ParkedCommand, QueryJob, directives};

/// The time slices that new queries share in one event-loop iteration. Paused queries get the same
/// number again.
const SLICES_PER_TURN: u64 = 2;
/// Sizes a step so that a slice has about ten of them. The clock is read after each step.
const STEP_UNITS_PER_SLICE_US: usize = 10;
/// The extra budget that a step gets for each changed document, so that a query can keep up with
/// concurrent writers.
const UNITS_PER_CHANGE: usize = 500;
/// The maximum number of changed documents for which one step gets extra budget.
const CREDITED_CHANGES_MAX: u64 = 2000;

/// Queries may use at most `maxmemory / MAXMEMORY_DIVISOR` bytes.
const MAXMEMORY_DIVISOR: usize = 8;

/// The state of a job after it has run for one time slice.
pub enum SliceOutcome {
    /// The task must reply now.
    Done,
    Paused,
    /// A change to the index has invalidated the job, which must be restarted.
    Outdated,
}

fn with_keyspace(core: &mut ModuleCore) -> (&mut SearchState, &mut Keyspace) {
    let ModuleParts { indexes, keyspace, .. } = core.parts();
    (indexes.get_mut(), keyspace)
}

fn slice_us(core: &ModuleCore) -> u64 {
    directives::SLICE_US.value(core.config()) as u64
}

fn step_budget(core: &ModuleCore) -> WorkBudget {
    WorkBudget::new(slice_us(core) as usize * STEP_UNITS_PER_SLICE_US)
}

/// The time that one kind of work (new queries, paused queries or backfills) gets per turn.
fn turn_us(core: &ModuleCore) -> u64 {
    SLICES_PER_TURN * slice_us(core)
}

/// Returns true if the process is close to being OOM-killed. Queries and index backfills stop at
/// the same hard limit as Lua scripts; 0 means no limit.
fn is_memory_exhausted(core: &ModuleCore) -> bool {
    let limit = core.memory_limits().script_bytes;
    limit != 0 && alloc::used_memory() > limit
}

/// Returns the memory held by paused queries, cursors and the buffered replies of shards.
pub fn kept_query_bytes(core: &ModuleCore) -> usize {
    core.search().queries.heap_bytes() + waiting_reply_bytes(core)
}

/// Returns the limit on [`kept_query_bytes`].
pub fn query_bytes_max(core: &ModuleCore) -> usize {
    let configured = directives::MAX_QUERY_MEMORY.value(core.config());
    match core.memory_limits().maxmemory_bytes as usize {
        0 => configured,
        maxmemory => configured.min(maxmemory / MAXMEMORY_DIVISOR),
    }
}

/// Does the background work of one event-loop iteration. Returns true if postponed writers may now
/// continue.
pub fn poll(core: &mut ModuleCore, table: &'static Table) -> bool {
    if core.search().is_idle() {
        return false;
    }

    core.update_indexes();

    let commands = core.commands_processed();
    let queries = &mut core.search_mut().queries;
    queries.pacing.end_requests(commands, queries.waiting(), clock::monotonic_us);
    if !queries.pacing.is_resting() {
        resume_queries(core, table);
    }
    let commands = core.commands_processed();
    let queries = &mut core.search_mut().queries;
    queries.pacing.end_turn(commands, clock::monotonic_us);
    queries.spent_us = 0;

    let now_ms = core.now().ms();
    if let Some(notice) = core.search_mut().queries.take_cursor_notice(now_ms) {
        core.send_cursor_notice(notice);
    }

    renew_deadlines(core);

    // Continue backfills and sweeps.
    if core.search().indexes.is_incomplete() && may_backfill(core) {
        let slice = TimeSlice::begin(turn_us(core));
        loop {
            let mut budget = step_budget(core);
            let (state, keyspace) = with_keyspace(core);
            if state.indexes.complete_all(keyspace, &mut budget) || slice.is_over() {
                break;
            }
        }
    }

    let parts = core.parts();
    let SearchState { indexes, queries } = parts.indexes.get_mut();
    for garbage in [&mut indexes.garbage, &mut queries.garbage] {
        if !garbage.is_empty() {
            parts.reclaimer.drop_later(std::mem::take(garbage));
        }
    }
    indexes.poll_builder()
}

/// Resumes the paused queries in round-robin order, each at most once.
fn resume_queries(core: &mut ModuleCore, table: &'static Table) {
    let slice = TimeSlice::begin(turn_us(core));
    for _ in 0..core.search().queries.waiting() {
        let Some(id) = core.search_mut().queries.next_client() else { break };
        core.search_mut().queries.spent_us = 0;
        core.resume_command(table, ClientId(id));
        if slice.is_over() {
            break;
        }
    }
}

fn renew_deadlines(core: &mut ModuleCore) {
    const INTERVAL_MS: u64 = 100;
    /// About 2 ms, which is enough for 13,000 keys per second even if the node is otherwise idle.
    const UNITS: usize = 200_000;

    let now = core.now();
    let (SearchState { indexes, .. }, keyspace) = with_keyspace(core);
    if now.ms() >= indexes.renewal_ms
        && indexes.renew_deadlines(keyspace, now.unix_ms() as i64, &mut WorkBudget::new(UNITS))
    {
        indexes.renewal_ms = now.ms() + INTERVAL_MS;
    }
}

fn may_backfill(core: &ModuleCore) -> bool {
    core.config().build_indexes && !core.is_loading() && !is_memory_exhausted(core)
}

/// Returns how long the event loop may sleep before [`poll`] must run again.
pub fn sleep_limit(core: &ModuleCore) -> Duration {
    let SearchState { indexes, queries } = core.search();
    if indexes.is_incomplete() && may_backfill(core) {
        Duration::ZERO
    } else if queries.has_work() {
        queries.pacing.rest_left(clock::monotonic_us)
    } else {
        indexes.builder_poll_interval()
    }
}

/// Applies backpressure: returns true if the request may write a vector to an index whose HNSW
/// builder is too far behind.
pub fn write_must_wait(core: &ModuleCore, client: &Client, request: &Request<'_>) -> bool {
    let Some((command, (_, key))) = request.entry.map(|entry| entry.command).zip(request.key)
    else {
        return false;
    };

    let writes_documents =
        matches!(command.group, Group::Hash | Group::Generic | Group::Extension(json::GROUP_NAME));
    let may_add_vector = (writes_documents && command.flags.contains(Flags::DENYOOM))
        || command.flags.intersects(Flags::RUNS_SCRIPT);
    may_add_vector && core.search().indexes.is_behind_for(client.db, key.bytes())
}

/// Calls `step` until it returns a result. Returns `None` if the time slice ends first, which can
/// only happen if the client may block.
pub fn in_slice<T>(
    ctx: &mut Context<'_>,
    step: &mut dyn FnMut(&mut Context<'_>, &mut WorkBudget) -> Option<T>,
) -> Option<T> {
    ctx.core.search_mut().queries.pacing.count_query();
    if ctx.may_block() && ctx.core.search().queries.spent_us >= turn_us(ctx.core) {
        return None;
    }

    // During a rest, a new query still gets one step, which is enough for most of them.
    let is_resting = ctx.core.search().queries.pacing.is_resting();
    let slice = TimeSlice::begin(if is_resting { 0 } else { slice_us(ctx.core) });
    loop {
        let result = step(ctx, &mut step_budget(ctx.core));
        if result.is_some() || (ctx.may_block() && slice.is_over()) {
            let elapsed_us = slice.elapsed_us();
            let queries = &mut ctx.core.search_mut().queries;
            queries.spent_us += elapsed_us;
            queries.pacing.charge(elapsed_us);
            return result;
        }
    }
}

/// Blocks the client, so that its command is executed again in a later event-loop iteration.
pub fn pause(ctx: &mut Context<'_>, parked: ParkedCommand) {
    ctx.core.search_mut().queries.park(ctx.client.id.0, parked);
    ctx.keep(ctx.args.to_owned(), Deadline::Never, Awaited::Query);
}

/// Continues the backfill, sweep and expiry of an index. Returns true once the index reflects
/// exactly the keys that a reader sees now. Fails if a backfill cannot proceed.
pub fn catch_up(
    ctx: &mut Context<'_>,
    serial: IndexSerial,
    budget: &mut WorkBudget,
) -> Result<bool, Error> {
    if !ctx.core.config().build_indexes {
        return Err(Error::err("The index is not built, because this node has 'build-indexes no'"));
    }

    let is_backfilling = ctx.core.search().indexes.get(serial).is_some_and(Index::is_backfilling);
    if is_backfilling && is_memory_exhausted(ctx.core) {
        return Err(Error::Custom("OOM The node has no memory to complete the index".into()));
    }

    let (SearchState { indexes, .. }, keyspace) = with_keyspace(ctx.core);
    Ok(indexes.complete(serial, keyspace, budget) && indexes.edit(serial).expire(keyspace, budget))
}

/// Like [`catch_up`], but does not wait for new fields that the job does not use.
fn catch_up_for(
    ctx: &mut Context<'_>,
    job: &QueryJob,
    budget: &mut WorkBudget,
) -> Result<bool, Error> {
    let (SearchState { indexes, .. }, keyspace) = with_keyspace(ctx.core);
    let index = indexes.edit(job.serial);
    if job.awaits_new_fields || !index.is_extending() {
        return catch_up(ctx, job.serial, budget);
    }

    Ok(index.catch_up(keyspace, budget) && index.expire(keyspace, budget))
}

/// Runs a job for one time slice. Fails if the task fails or exceeds its time or memory limit.
pub fn advance(ctx: &mut Context<'_>, job: &mut QueryJob) -> Result<SliceOutcome, Error> {
    let mut run_step = |ctx: &mut Context<'_>, budget: &mut WorkBudget| match step(ctx, job, budget)
    {
        Ok(SliceOutcome::Paused) => check_limits(ctx, job).err().map(Err),
        ended => Some(ended),
    };
    in_slice(ctx, &mut run_step).unwrap_or(Ok(SliceOutcome::Paused))
}

/// Runs one step: first brings the index up to date, and then continues the task.
fn step(
    ctx: &mut Context<'_>,
    job: &mut QueryJob,
    budget: &mut WorkBudget,
) -> Result<SliceOutcome, Error> {
    job.budget.enter(if job.epoch.is_some() { Activity::CatchingUp } else { Activity::Merging });
    // A coordinator only merges the results of shards, so it does not wait for its local index.
    let is_ready = if job.epoch.is_some() { catch_up_for(ctx, job, budget) } else { Ok(true) };

    if !ctx.may_block() {
        // Other clients wait for this work too.
        job.budget.add_data(budget.data_bytes());
        job.budget.try_spend(budget.limit.spent())?;
    }

    let (SearchState { indexes, queries }, keyspace) = with_keyspace(ctx.core);
    let index = indexes.edit(job.serial);
    // FT.INFO reports on a running backfill, so it neither waits for it nor fails with it.
    let must_be_ready = job.task.awaits_backfill() || !index.is_backfilling();
    if must_be_ready && !is_ready? {
        return Ok(SliceOutcome::Paused);
    }
    if job.awaits_new_fields || !job.is_valid_for(index) {
        return Ok(SliceOutcome::Outdated);
    }

    let changed = std::mem::take(&mut job.changed) | queries.distribute_changes(index);
    // Catching up may have used the whole budget, and a task needs one unit to make progress.
    budget.add(1 + UNITS_PER_CHANGE * changed.len().min(CREDITED_CHANGES_MAX) as usize);
    let view = IndexView::new(indexes, job.serial, keyspace, &changed);

    job.budget.begin_step(budget.units_left());
    // Sets of documents take about a bit for each of them.
    job.budget.begin_item(indexes.get(job.serial).map_or(0, |index| index.documents.len() / 8));
    job.budget.enter(if job.epoch.is_some() { Activity::Matching } else { Activity::Merging });
    job.budget.limit.resume();
    let is_done = job.task.advance(view, &mut job.budget);
    job.budget.limit.suspend();

    job.budget.limit.check()?;
    let is_done = is_done?;
    Ok(if is_done { SliceOutcome::Done } else { SliceOutcome::Paused })
}

/// Fails if a job has exceeded its timeout, or needs too much memory.
pub fn check_limits(ctx: &Context<'_>, job: &QueryJob) -> Result<(), Error> {
    let default_timeout_ms = directives::TIMEOUT_MS.value(ctx.core.config()) as u64;
    let has_exceeded = |limit_ms: u64| {
        let elapsed_ms = clock::now_ms().saturating_sub(job.began_ms);
        limit_ms != 0 && elapsed_ms > limit_ms
    };
    // A query that cannot pause blocks all other clients, so its TIMEOUT option cannot extend the
    // default.
    if has_exceeded(job.task.timeout_ms().unwrap_or(default_timeout_ms))
        || (!ctx.may_block() && has_exceeded(default_timeout_ms))
    {
        return Err(Error::Custom("Timeout limit was reached".into()));
    }
    check_memory(ctx, job)
}

/// Fails if a job that is about to be kept exceeds its own budget, or is large while the memory for
/// all queries is scarce.
pub fn check_memory(ctx: &Context<'_>, job: &QueryJob) -> Result<(), Error> {
    // Jobs up to this size are never aborted for the sake of others.
    const EXEMPT_BYTES: usize = 1 << 20;

    let bytes = job.heap_bytes();
    if bytes > job.budget.limit.bytes_max() {
        return Err(OverBudget::Memory.into());
    }
    if bytes > EXEMPT_BYTES
        && (bytes + kept_query_bytes(ctx.core) > query_bytes_max(ctx.core)
            || is_memory_exhausted(ctx.core))
    {
        return Err(out_of_query_memory());
    }
    Ok(())
}

pub fn out_of_query_memory() -> Error {
    Error::Custom("OOM The query needs too much memory (search-max-query-memory)".into())
}
