//! One CHANGES READ on the node that has received it.
//!
//! Each slot is in at most one unanswered fetch, and each shard is polled independently of the
//! others. An answer without records advances the cursor at once. Answers with records are held
//! until the other shards have had a moment to answer too. They then join the reply as far as it
//! has room, in an order that starves no shard.

use std::collections::BTreeSet;

use base::io::clock;
use base::limits::SLOTS;
use base::resp::Error;
use base::rng::Rng;
use base::sort::CompactSort;
use clients::client::Deadline;
use cluster::NodeIndex;
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use engine::core::Core;
use engine::dispatch::Context;
use proxy::{Proxy, node_name};

use super::collected::Collected;
use super::fetch::{Fetch, FetchRequest, SlotTask, SlotVerdict, TASKS_MAX};
use super::output::{OutputOptions, check_reads_all_keys, permissions_digest};
use super::{assign, groups, slots_of};
use crate::FEED;
use crate::wire::{FeedCursor, ResetReason, SlotCursor};

/// The interval between polls is a tenth of the time waited so far, within these bounds.
const POLL_MS_MIN: u64 = 10;
const POLL_MS_MAX: u64 = 50;
/// How long records wait for the answers of other shards.
const LINGER_MS: u64 = 50;
/// How long a command without records waits for answers, even if BLOCK is shorter or absent.
const PATIENCE_MS: u64 = 500;
/// How long the cursor `$` waits for all owners, unless BLOCK is longer.
const START_NOW_MS: u64 = 3000;

/// The most owners that are asked at a time, which bounds the memory for their answers.
const PARALLEL_FETCHES_MAX: usize = 8;
/// Each task can cost a pass over all ranges of a request, so their product is limited too.
const TASK_RANGES_MAX: usize = 4 * SLOTS;
/// The size of a reply, unless a single answer is larger.
const REPLY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most rounds of answers in a reply during a snapshot. If the reply is lost, the owner can
/// repeat only that much.
const COPY_ROUNDS_MAX: usize = 10;

/// The arguments of CHANGES READ.
pub struct ReadRequest {
    pub cursor: FeedCursor,
    /// Whether slots at [`SlotCursor::Start`] begin at the current position, without a snapshot.
    pub starts_now: bool,
    pub block: Option<Deadline>,
    pub count: Option<usize>,
    pub resync: bool,
    pub output: OutputOptions,
}

pub(super) enum ReadStep {
    Reply,
    /// Run again at this monotonic time, or when an answer arrives.
    WaitUntil(u64),
}

/// A command that has not replied yet.
pub(super) struct PendingRead {
    /// Its cursor has moved to `collected`.
    request: ReadRequest,
    collected: Collected,
    /// The slots whose owners should be asked now.
    due: Slots,
    /// The slots whose changes are nearly ready. They become due at `retry_ms`.
    awaited: Slots,
    retry_ms: u64,
    retries: u64,
    /// How often held answers have joined the reply.
    rounds: usize,
    in_flight: Vec<Fetch>,
    /// Answers with records that have not joined the reply yet.
    held: Vec<Fetch>,
    /// The version of the slot table by which the fetches were routed.
    table_version: u64,
    started_ms: u64,
    next_poll_ms: u64,
    /// Set when the first record arrives.
    reply_by_ms: Option<u64>,
    is_interrupted: bool,
}

impl PendingRead {
    pub fn new(mut request: ReadRequest, now_ms: u64) -> PendingRead {
        PendingRead {
            collected: Collected::new(std::mem::take(&mut request.cursor)),
            request,
            due: Slots::all(),
            awaited: Slots::default(),
            retry_ms: 0,
            retries: 0,
            rounds: 0,
            in_flight: Vec::new(),
            held: Vec::new(),
            table_version: 0,
            started_ms: now_ms,
            next_poll_ms: now_ms + POLL_MS_MIN,
            reply_by_ms: None,
            is_interrupted: false,
        }
    }

    pub fn interrupt(&mut self) {
        self.is_interrupted = true;
    }

    pub fn has_answers(&self, proxy: &Proxy) -> bool {
        self.in_flight.iter().any(|fetch| fetch.has_ended(proxy))
    }

    /// Sends the fetches that are due, and handles the answers that have arrived.
    pub fn step(&mut self, ctx: &mut Context<'_>) -> Result<ReadStep, Error> {
        if self.request.output.is_packed {
            check_reads_all_keys(ctx)?;
        }

        match self.exchange(ctx) {
            Ok(()) => {}
            // These records precede the problem, which the next command will report.
            Err(_) if self.collected.record_count > 0 => return Ok(ReadStep::Reply),
            Err(error) => return Err(error),
        }

        let now_ms = clock::now_ms();
        match self.reply_by_ms {
            Some(reply_by_ms) => self.step_with_records(&mut ctx.core.rng, reply_by_ms, now_ms),
            None => self.step_without_records(now_ms),
        }
    }

    fn exchange(&mut self, ctx: &mut Context<'_>) -> Result<(), Error> {
        let now_ms = clock::now_ms();
        if now_ms >= self.next_poll_ms && now_ms < self.poll_until_ms() {
            let interval_ms = ((now_ms - self.started_ms) / 10).clamp(POLL_MS_MIN, POLL_MS_MAX);
            self.next_poll_ms = now_ms + interval_ms;
            self.due = Slots::all();
            self.follow_slot_table(ctx.core);
        }

        if now_ms >= self.retry_ms {
            self.due.set_all(&std::mem::take(&mut self.awaited));
        }

        if !self.due.is_empty() {
            let tasks = self.take_due_tasks();
            self.ask_owners(ctx, &tasks)?;
        }

        while let Some(index) =
            self.in_flight.iter().position(|fetch| fetch.has_ended(&ctx.core.proxy))
        {
            let mut fetch = self.in_flight.swap_remove(index);
            fetch.receive(ctx.core)?;
            self.follow_verdicts(ctx, &fetch)?;

            if fetch.answer.record_count() == 0 {
                self.accept(fetch)?;
            } else {
                self.reply_by_ms.get_or_insert(clock::now_ms() + LINGER_MS);
                self.held.push(fetch);
            }
        }
        Ok(())
    }

    /// Keeps a hung node from delaying slots that it has lost. The fetches that are still routed
    /// correctly are adopted again right away.
    fn follow_slot_table(&mut self, core: &mut Core) {
        if self.table_version != table_version(core) {
            self.table_version = table_version(core);
            for fetch in self.in_flight.drain(..) {
                core.plugins[FEED].reads.parked.park(fetch, &mut core.proxy);
            }
        }
    }

    /// The slots for which the cursor `$` still needs a position.
    fn unstarted(&self) -> Slots {
        if !self.request.starts_now {
            return Slots::default();
        }
        self.collected.cursor.0.select(|progress| progress.cursor == SlotCursor::Start)
    }

    fn copying(&self) -> Slots {
        self.collected.cursor.0.select(|slot| matches!(slot.cursor, SlotCursor::Copying { .. }))
    }

    fn take_due_tasks(&mut self) -> RangeMap<SlotTask> {
        let mut due = std::mem::take(&mut self.due);
        for fetch in self.in_flight.iter().chain(&self.held) {
            due = due.within(&fetch.key.request.tasks.complement());
        }

        let unstarted = self.unstarted();
        if !unstarted.is_empty() {
            return due.zip_map(&unstarted, |(), ()| Some(SlotTask::StartNow));
        }
        let cursors = due.zip(&self.collected.cursor.0);
        cursors.map(|(span, (), progress)| (span, SlotTask::Continue(progress.cursor))).collect()
    }

    /// Sends `tasks` to the owners of their slots. Slots without an owner have to wait.
    fn ask_owners(
        &mut self,
        ctx: &mut Context<'_>,
        tasks: &RangeMap<SlotTask>,
    ) -> Result<(), Error> {
        if self.in_flight.is_empty() {
            self.table_version = table_version(ctx.core);
        }
        let copying = self.copying();

        let mut owners = Vec::from_iter(groups(&slot_owners(ctx.core)));
        shuffle(&mut owners, &mut ctx.core.rng);
        for (owner, slots) in owners {
            let tasks: RangeMap<_> =
                slots.zip(tasks).map(|(span, (), &task)| (span, task)).collect();
            if tasks.is_empty() {
                continue;
            }
            check_has_feed(ctx.core, owner, &slots)?;

            if self.has_room(clock::now_ms()) {
                self.ask(ctx, owner, tasks, copying.within(&slots))?;
            } else {
                self.due.set_all(&slots_of(&tasks));
            }
        }
        Ok(())
    }

    /// Whether another owner may be asked. Slow shards do not count.
    fn has_room(&self, now_ms: u64) -> bool {
        let recent = self.in_flight.iter().filter(|fetch| now_ms < fetch.sent_ms + LINGER_MS);
        recent.count() + self.held.len() < PARALLEL_FETCHES_MAX
    }

    fn ask(
        &mut self,
        ctx: &mut Context<'_>,
        node: Option<NodeIndex>,
        tasks: RangeMap<SlotTask>,
        copying: Slots,
    ) -> Result<(), Error> {
        let request = FetchRequest {
            tasks: limit_tasks(tasks, &mut ctx.core.rng),
            output: self.request.output.clone(),
            count: self.request.count,
            resync: self.request.resync,
            copying,
            permissions: permissions_digest(ctx),
        };
        self.in_flight.push(Fetch::start(ctx, node, request)?);
        Ok(())
    }

    /// Passes on the slots for which a shard has named another one, or has found a gap.
    fn follow_verdicts(&mut self, ctx: &mut Context<'_>, fetch: &Fetch) -> Result<(), Error> {
        let mut span_nodes = RangeMap::default();
        let mut span_tasks = RangeMap::default();
        let mut reasons = RangeMap::default();
        let mut reset_tasks = RangeMap::default();
        for (verdict, slots) in groups(&fetch.answer.verdicts) {
            match verdict {
                SlotVerdict::Elsewhere { node, from, end } => {
                    assign(&mut span_nodes, &slots, node);
                    assign(&mut span_tasks, &slots, SlotTask::FinishSpan { from, end });
                }
                SlotVerdict::Lost { from, reason } => {
                    assign(&mut reasons, &slots, reason);
                    assign(&mut reset_tasks, &slots, SlotTask::Reset { from });
                }
            }
        }

        if !reasons.is_empty() {
            if !self.request.resync {
                return Err(history_lost(&reasons));
            }
            self.ask_owners(ctx, &reset_tasks)?;
        }

        for (id, slots) in groups(&span_nodes) {
            let node = ctx.core.cluster.as_ref().and_then(|cluster| cluster.nodes().find(&id));
            if node.is_some() {
                self.ask(ctx, node, span_tasks.within(&slots), Slots::default())?;
            }
        }
        Ok(())
    }

    /// Adds an answer to the reply.
    fn accept(&mut self, fetch: Fetch) -> Result<(), Error> {
        if fetch.answer.has_more {
            self.due.set_all(&slots_of(&fetch.key.request.tasks));
        } else if fetch.answer.awaits_data {
            if self.awaited.is_empty() {
                self.retries += 1;
                self.retry_ms = clock::now_ms() + self.retries.min(POLL_MS_MIN);
            }
            self.awaited.set_all(&slots_of(&fetch.key.request.tasks));
        }
        self.collected.add(fetch.answer)?;

        if self.request.starts_now && self.unstarted().is_empty() {
            self.request.starts_now = false;
            self.due = Slots::all();
        }
        Ok(())
    }

    /// The time until which idle shards are asked again.
    fn poll_until_ms(&self) -> u64 {
        let deadline_ms = match self.request.block {
            _ if self.reply_by_ms.is_some() => return self.started_ms,
            None => self.started_ms,
            Some(Deadline::At(ms)) => ms,
            Some(Deadline::Never) => u64::MAX,
        };
        if self.request.starts_now {
            deadline_ms.max(self.started_ms + START_NOW_MS)
        } else {
            deadline_ms
        }
    }

    /// Returns when to run again, unless all slots were asked for, and each fetch has been answered
    /// or is older than `wait_ms`.
    fn next_work_ms(&self, wait_ms: u64, now_ms: u64) -> Option<u64> {
        if !self.due.is_empty() && self.has_room(now_ms) {
            return Some(now_ms);
        }
        let wait_ms = if self.due.is_empty() { wait_ms } else { LINGER_MS };
        self.in_flight.iter().map(|fetch| fetch.sent_ms + wait_ms).filter(|&ms| ms > now_ms).min()
    }

    fn step_without_records(&self, now_ms: u64) -> Result<ReadStep, Error> {
        let poll_until_ms = self.poll_until_ms();
        let mut wake_ms = self.next_work_ms(PATIENCE_MS, now_ms);
        if now_ms < poll_until_ms {
            wake_ms = Some(wake_ms.unwrap_or(u64::MAX).min(self.next_poll_ms).min(poll_until_ms));
        }
        if !self.awaited.is_empty() {
            wake_ms = Some(wake_ms.unwrap_or(u64::MAX).min(self.retry_ms));
        }

        let end_ms = poll_until_ms.saturating_add(LINGER_MS).max(self.started_ms + PATIENCE_MS);
        let is_over = self.is_interrupted || now_ms >= end_ms;
        match wake_ms {
            Some(wake_ms) if !is_over => Ok(ReadStep::WaitUntil(wake_ms.min(end_ms))),
            _ if self.request.starts_now => {
                let slots = describe(&self.unstarted());
                let problem = "are migrating, or have no primary that answers";
                Err(Error::Custom(format!("TRYAGAIN The slots {slots} {problem}").into()))
            }
            _ => Ok(ReadStep::Reply),
        }
    }

    fn step_with_records(
        &mut self,
        rng: &mut Rng,
        reply_by_ms: u64,
        now_ms: u64,
    ) -> Result<ReadStep, Error> {
        let has_time = now_ms < reply_by_ms && !self.is_interrupted;
        if has_time && let Some(wake_ms) = self.next_work_ms(LINGER_MS, now_ms) {
            return Ok(ReadStep::WaitUntil(wake_ms.min(reply_by_ms)));
        }

        // The answers that earlier replies had no room for come first, and chance orders the rest.
        shuffle(&mut self.held, rng);
        self.held
            .compact_sort_by_key(|fetch| if fetch.is_adopted { fetch.sent_ms } else { u64::MAX });

        let count_max = self.request.count.unwrap_or(usize::MAX);
        let bytes_before = self.collected.record_bytes;
        for fetch in std::mem::take(&mut self.held) {
            let fits = self.collected.record_count + fetch.answer.record_count() <= count_max
                && self.collected.record_bytes + fetch.answer.record_bytes() <= REPLY_BYTES_MAX;
            if fits || self.collected.record_count == 0 {
                self.accept(fetch)?;
            } else {
                self.held.push(fetch);
            }
        }

        // An answer is only one slice of work. A distant reader needs more than that per round
        // trip, so continue if another round like this one would fit.
        self.rounds += 1;
        let round_bytes = self.collected.record_bytes - bytes_before;
        let has_room = self.request.count.is_none()
            && (self.rounds < COPY_ROUNDS_MAX || self.copying().is_empty())
            && self.held.is_empty()
            && self.collected.record_bytes + round_bytes <= REPLY_BYTES_MAX;
        if has_time && has_room && !self.due.is_empty() {
            return Ok(ReadStep::WaitUntil(now_ms));
        }
        Ok(ReadStep::Reply)
    }

    pub fn reply(self, ctx: &mut Context<'_>) {
        for fetch in self.in_flight.into_iter().chain(self.held) {
            ctx.core.plugins[FEED].reads.parked.park(fetch, &mut ctx.core.proxy);
        }
        self.collected.write(self.request.output.is_packed, &mut ctx.client.reply);
    }

    pub fn cancel(self, proxy: &mut Proxy) {
        for fetch in self.in_flight {
            fetch.cancel(proxy);
        }
    }
}

fn table_version(core: &Core) -> u64 {
    core.cluster.as_ref().map_or(0, |cluster| cluster.slots().version())
}

/// The primary of each assigned slot. Outside a cluster that is `None`, for this node.
fn slot_owners(core: &Core) -> RangeMap<Option<NodeIndex>> {
    let Some(cluster) = &core.cluster else { return RangeMap::of(SlotSpan::ALL, None) };
    let ranges = cluster.slots().ranges_by_owner().into_iter();
    ranges
        .filter_map(|(first, last, owner)| Some((SlotSpan::new(first.0, last.0)?, Some(owner))))
        .collect()
}

/// Fails if the owner of `slots` runs Redis or Valkey.
fn check_has_feed(core: &Core, owner: Option<NodeIndex>, slots: &Slots) -> Result<(), Error> {
    match core.cluster.as_deref().zip(owner) {
        Some((cluster, owner)) if cluster.nodes()[owner].ignores_messages() => {
            Err(Error::err(format_args!(
                "The slots {} have no change feed, because {} runs Redis or Valkey",
                describe(slots),
                node_name(cluster, owner)
            )))
        }
        _ => Ok(()),
    }
}

/// Keeps at most [`TASKS_MAX`] distinct tasks. They are chosen from a random range onward, so that
/// tasks which make no progress cannot crowd out the others.
fn limit_tasks(tasks: RangeMap<SlotTask>, rng: &mut Rng) -> RangeMap<SlotTask> {
    if tasks.len() <= TASKS_MAX {
        return tasks;
    }

    let limit = (TASK_RANGES_MAX / tasks.len()).min(TASKS_MAX);
    let first = rng.below(tasks.len() as u64) as usize;
    let mut chosen = BTreeSet::new();
    for (_, task) in tasks.iter().skip(first).chain(tasks.iter().take(first)) {
        chosen.insert(*task);
        if chosen.len() == limit {
            break;
        }
    }
    tasks.filter_map(|task| chosen.get(task).copied())
}

fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for last in 1..items.len() {
        items.swap(last, rng.below(last as u64 + 1) as usize);
    }
}

/// Returns `HISTORYLOST reason slots explanation`, for the most serious of the reasons.
fn history_lost(reasons: &RangeMap<ResetReason>) -> Error {
    let (reason, slots) = groups(reasons).pop_last().expect("some slot has a reason");
    let explanation = match reason {
        ResetReason::Start | ResetReason::Behind => "are no longer retained",
        ResetReason::Moved => "were interrupted by a key-by-key migration or a standby's resync",
        ResetReason::Diverged => "do not continue from this cursor",
    };
    let line = format!(
        "HISTORYLOST {} {} The changes of these slots {explanation}. RESYNC copies them again",
        reason.name(),
        describe(&slots)
    );
    Error::Custom(line.into())
}

/// Formats slots as one word, such as `0-99,512-512`.
fn describe(slots: &Slots) -> String {
    let ranges = slots.iter().map(|(span, ())| format!("{}-{}", span.first(), span.last()));
    Vec::from_iter(ranges).join(",")
}
