//! Gives searches their share of the event loop's time.
//!
//! A search runs for one slice. If it is not done then, it parks its job and waits like a blocked
//! command. It runs again at the end of a turn, through all gates. So at the moment of its reply,
//! the user has the rights, the node has its lease, and a shard has the slots that the entry
//! expects. In a transaction or a script, a search runs to its end.

use std::time::Duration;

use base::alloc;
use base::io::budget::Slice;
use base::io::clock;
use base::resp::Error;
use node::clients::client::{Awaited, Deadline};
use node::clients::{Client, ClientId};
use node::core::Core;
use node::dispatch::command::{Flags, Group};
use node::dispatch::execute::Request;
use node::dispatch::{Context, Table, blocked};
use node::module::DerivedIndex;

use crate::index::{Index, Serial};
use crate::state::{SearchAccess, SearchState};
use crate::tasks::View;
use crate::work::Allowance;
use crate::{Job, Parked, directives};

/// The searches of a turn share this many slices. Those that have waited get as many again.
const SLICES_PER_TURN: u64 = 2;
/// A slice has about ten steps. The clock is read after each.
const STEP_UNITS_PER_SLICE_US: usize = 10;
/// A step gets this much more for each changed document, so that it catches up with the writers.
const UNITS_PER_CHANGE: usize = 500;

/// Queries keep at most `maxmemory / MAXMEMORY_PART` bytes.
const MAXMEMORY_PART: usize = 8;

/// How a slice of a job ends.
pub enum Progress {
    /// The task must reply now.
    Done,
    Paused,
    /// The job no longer fits its index, and must begin again.
    Outdated,
}

fn slice_us(core: &Core) -> u64 {
    directives::SLICE_US.value(&core.config) as u64
}

fn step_allowance(core: &Core) -> Allowance {
    Allowance::new(slice_us(core) as usize * STEP_UNITS_PER_SLICE_US)
}

fn turn_us(core: &Core) -> u64 {
    SLICES_PER_TURN * slice_us(core)
}

/// Whether more memory could end the process. Scripts have the same limit.
fn is_memory_exhausted(core: &Core) -> bool {
    (1..alloc::used_memory()).contains(&core.memory.limits().script_bytes)
}

/// The memory that paused queries and cursors keep now.
pub fn kept_query_bytes(core: &Core) -> usize {
    core.search().queries.heap_bytes() + core.gathered.heap_bytes()
}

/// The memory that all queries and cursors may keep.
pub fn query_bytes_max(core: &Core) -> usize {
    let configured = directives::MAX_QUERY_MEMORY.value(&core.config);
    match core.memory.limits().maxmemory_bytes as usize {
        0 => configured,
        maxmemory => configured.min(maxmemory / MAXMEMORY_PART),
    }
}

/// Does the work of one turn. Returns whether postponed writers may go on.
pub fn poll(core: &mut Core, table: &'static Table) -> bool {
    if core.search().is_idle() {
        return false;
    }

    core.update_indexes(None);
    let slice = Slice::begin(turn_us(core));
    for _ in 0..core.search().queries.waiting() {
        let Some(id) = core.search_mut().queries.next_client() else { break };
        core.search_mut().queries.spent_us = 0;
        core.laps.pause();
        blocked::wake(core, table, ClientId(id));
        if slice.is_over() {
            break;
        }
    }
    core.search_mut().queries.spent_us = 0;

    if core.search().indexes.is_incomplete() && may_scan(core) {
        let slice = Slice::begin(turn_us(core));
        loop {
            let mut allowance = step_allowance(core);
            let state: &mut SearchState = core.indexes.get_mut();
            if state.indexes.complete_all(&core.keyspace, &mut allowance) || slice.is_over() {
                break;
            }
        }
    }

    let SearchState { indexes, queries } = core.indexes.get_mut();
    for garbage in [&mut indexes.garbage, &mut queries.garbage] {
        if !garbage.is_empty() {
            core.reclaimer.drop_later(std::mem::take(garbage));
        }
    }
    indexes.link()
}

fn may_scan(core: &Core) -> bool {
    !core.is_loading() && !is_memory_exhausted(core)
}

/// How long the loop may sleep.
pub fn sleep_limit(core: &Core) -> Duration {
    match core.search().queries.has_work()
        || core.search().indexes.is_incomplete() && may_scan(core)
    {
        true => Duration::ZERO,
        false => core.search().indexes.linker_interval(),
    }
}

/// The gate for requests that may write a vector, while some graph is far behind.
pub fn write_must_wait(core: &Core, client: &Client, request: &Request<'_>) -> bool {
    let Some((command, (_, key))) = request.entry.map(|it| it.command).zip(request.key) else {
        return false;
    };
    let writes_documents =
        matches!(command.group, Group::Hash | Group::Generic | Group::Extension(json::GROUP_NAME));
    (writes_documents && command.flags.contains(Flags::DENYOOM)
        || command.flags.intersects(Flags::RUNS_SCRIPT))
        && core.search().indexes.is_behind_for(client.db, key.bytes())
}

/// Repeats `step` until it returns a result. Returns `None` if the slice ends first.
pub fn in_slice<T>(
    ctx: &mut Context<'_>,
    step: &mut dyn FnMut(&mut Context<'_>, &mut Allowance) -> Option<T>,
) -> Option<T> {
    if ctx.may_block() && ctx.core.search().queries.spent_us >= turn_us(ctx.core) {
        return None;
    }
    let slice = Slice::begin(slice_us(ctx.core));
    loop {
        let result = step(ctx, &mut step_allowance(ctx.core));
        if result.is_some() || ctx.may_block() && slice.is_over() {
            ctx.core.search_mut().queries.spent_us += slice.elapsed_us();
            return result;
        }
    }
}

/// Lets the command run again in a later turn.
pub fn pause(ctx: &mut Context<'_>, parked: Parked) {
    ctx.core.search_mut().queries.park(ctx.client.id.0, parked);
    ctx.keep(ctx.args.to_owned(), Deadline::Never, Awaited::Query);
}

/// Returns whether an index agrees with the keys that a reader sees now.
pub fn catch_up(
    ctx: &mut Context<'_>,
    serial: Serial,
    allowance: &mut Allowance,
) -> Result<bool, Error> {
    let is_scanning = ctx.core.search().indexes.get(serial).is_some_and(Index::is_scanning);
    if is_scanning && is_memory_exhausted(ctx.core) {
        return Err(Error::Custom("OOM The node has no memory to complete the index".into()));
    }
    let keyspace = &mut ctx.core.keyspace;
    let SearchState { indexes, .. } = ctx.core.indexes.get_mut();
    Ok(indexes.complete(serial, keyspace, allowance)
        && indexes.edit(serial).expire(keyspace, allowance))
}

/// Runs a job for one slice.
pub fn advance(ctx: &mut Context<'_>, job: &mut Job) -> Result<Progress, Error> {
    let mut run_step =
        |ctx: &mut Context<'_>, allowance: &mut Allowance| match step(ctx, job, allowance) {
            Ok(Progress::Paused) => check_limits(ctx, job).err().map(Err),
            ended => Some(ended),
        };
    in_slice(ctx, &mut run_step).unwrap_or(Ok(Progress::Paused))
}

fn step(
    ctx: &mut Context<'_>,
    job: &mut Job,
    allowance: &mut Allowance,
) -> Result<Progress, Error> {
    let is_ready =
        if job.epoch.is_some() { catch_up(ctx, job.serial, allowance) } else { Ok(true) };
    let keyspace = &ctx.core.keyspace;
    let SearchState { indexes, queries } = ctx.core.indexes.get_mut();
    let index = indexes.edit(job.serial);
    if (job.task.awaits_scan() || !index.is_scanning()) && !is_ready? {
        return Ok(Progress::Paused);
    } else if !job.fits(index) {
        return Ok(Progress::Outdated);
    }
    let changed = &(std::mem::take(&mut job.changed) | queries.spread_changes(index));
    allowance.add(1 + UNITS_PER_CHANGE * changed.len().min(2000) as usize);
    let is_done = job.task.advance(View::new(indexes, job.serial, keyspace, changed), allowance)?;
    Ok(if is_done { Progress::Done } else { Progress::Paused })
}

/// Refuses to keep a job that has taken too much time or memory.
pub fn check_limits(ctx: &Context<'_>, job: &Job) -> Result<(), Error> {
    const MODEST_BYTES: usize = 1 << 20;
    let (config, bytes) = (&ctx.core.config, job.heap_bytes());
    let usual_ms = directives::TIMEOUT_MS.value(config) as u64;
    let is_past = |limit_ms| (1..clock::now_ms().saturating_sub(job.began_ms)).contains(&limit_ms);
    let is_short = || {
        bytes + kept_query_bytes(ctx.core) > query_bytes_max(ctx.core)
            || is_memory_exhausted(ctx.core)
    };
    // A query that cannot pause stops all clients, so it cannot ask for more time.
    if is_past(job.task.timeout_ms().unwrap_or(usual_ms)) || !ctx.may_block() && is_past(usual_ms) {
        Err(Error::Custom("Timeout limit was reached".into()))
    } else if bytes > MODEST_BYTES && is_short() {
        Err(Error::Custom("OOM The query needs too much memory (search-max-query-memory)".into()))
    } else {
        Ok(())
    }
}
