//! Turns snapshots into sections. They are the snapshots of slot migrations: commands that recreate
//! every stored key, including those that have expired but whose deletion is not logged yet.
//!
//! A reset only hands out a random *ticket*, as `Copying { job: ticket, piece: 0 }`. A reader with
//! that cursor has no keys, so any snapshot will do, and none is taken until it asks. Later cursors
//! carry the ID of one particular *job*, which keeps its most recent pieces in case a reply is lost
//! or two followers take turns.
//!
//! A node writes one snapshot at a time. A job advances at the pace of its reader, until something
//! else may need a snapshot. The rest then goes to a temporary file, so that neither has to wait
//! for the other. If the disk has no room for that file, the next attempt does without: it makes
//! save points and other readers wait, but is cancelled for a replica, a migration or a save, or
//! if it has kept the node from saving for ten minutes.

use std::collections::VecDeque;
use std::io;

use base::io::worker::block_until;
use base::limits::{SNAPSHOT_STEP_BYTES, SYNC_CHUNK_BYTES};
use base::resp::Args;
use base::slots::SlotSet;
use base::text::strerror;
use cluster::{to_set, to_slots};
use consensus::slot_map::Slots;
use engine::core::Core;
use engine::dispatch::Table;
use persistence::snapshot::{SnapshotPieces, SnapshotPurpose, Snapshots};
use storage::keyspace::snapshot::WalkProgress;

use super::budget::{ARG_COST, REQUEST_COST_MAX};
use super::{
    ReadBudget, SlotFilter, encoded_bytes, readable_at, section_header, visibility, visible_offset,
};
use crate::FEED;
use crate::lineage::position_at;
use crate::wire::{
    FeedCommand, FeedPosition, FeedRecord, ResetReason, SECTION_BYTES, Section, SlotCursor,
    UnitDecoder,
};

/// The estimated memory of the keys that one job copies, unless a single slot has more.
const STEP_BYTES: usize = 64 * 1024 * 1024;
/// How much of what a job has delivered can be read again, in the unit of [`ReadBudget`].
const REPEATABLE_COST: usize = 24 * REQUEST_COST_MAX;
/// A piece is delivered as a whole, so one of many tiny arguments has to end early.
const PIECE_COST_MAX: usize = REQUEST_COST_MAX / 2;
const JOBS_MAX: usize = 8;
/// Finished jobs only serve to repeat their last pieces.
const FINISHED_JOBS_MAX: usize = 2;
/// A job whose reader has been silent for this long gives way to others.
const IDLE_MS: u64 = 10_000;
/// A job whose reader has been silent for this long ends in any case.
const ABANDONED_MS: u64 = 120_000;
/// How long jobs may keep save points and automatic AOF rewrites from starting.
const EXCLUSIVE_MS: u64 = 3000;
/// How long to do without temporary files after the disk had no room for one.
const DISKLESS_MS: u64 = 600_000;
/// The most unread bytes that a job without a file may hold so that writers need not wait.
const UNREAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A request for the next pieces of slots whose cursor is [`SlotCursor::Copying`].
pub struct CopyRead<'a> {
    /// Slots that this node serves.
    pub slots: &'a Slots,
    pub job: u64,
    pub piece: u64,
}

/// The snapshot cannot be continued, so the reader needs another reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyLost;

/// Appends the reset for the first step of `slots`. The other slots keep their cursor, and get
/// their turn when this step is complete.
pub fn begin_copy(
    core: &mut Core,
    slots: &Slots,
    from: SlotCursor,
    reason: ResetReason,
    out: &mut Vec<Section>,
) {
    let to = SlotCursor::Copying { job: core.rng.next_u64(), piece: 0 };
    let header = section_header(core, &first_step(core, slots), from, to);
    out.push(Section { header, records: vec![FeedRecord::Reset { reason }] });
}

/// Selects about [`STEP_BYTES`] from the start of `slots`, judging each slot by one of its keys.
fn first_step(core: &Core, slots: &Slots) -> Slots {
    let keyspace = &core.keyspace;
    if !keyspace.is_cluster() {
        return slots.clone();
    }

    let bytes_max = STEP_BYTES / core.config.snapshot_limits_divisor as usize;
    let dbs: Vec<usize> = (0..keyspace.databases()).filter(|&db| keyspace.dbsize(db) > 0).collect();
    let mut step = SlotSet::default();
    let mut step_bytes = 0;
    for slot in to_set(slots).iter() {
        let mut slot_bytes = 0;
        for &db in &dbs {
            if let count @ 1.. = keyspace.db(db).count_in_slot(slot)
                && let Some(sample) = keyspace.db(db).iter_slot(slot).next()
            {
                slot_bytes += count * sample.total_bytes();
            }
        }

        if step_bytes > 0 && slot_bytes > 0 && step_bytes + slot_bytes > bytes_max {
            break;
        }
        step.insert(slot);
        step_bytes += slot_bytes;
    }
    to_slots(&step)
}

/// Appends the next sections of a snapshot, as far as they are ready and `budget` allows. None is
/// ready before the snapshot's position is visible. Appends nothing on an error.
pub fn read_copy(
    core: &mut Core,
    table: &Table,
    read: &CopyRead<'_>,
    budget: &mut ReadBudget,
    out: &mut Vec<Section>,
) -> Result<(), CopyLost> {
    super::discard_outdated(core);
    let Some(visible) = visible_offset(core) else { return Ok(()) };

    let jobs = &mut core.plugins[FEED].reader.copies.jobs;
    let job = match jobs.iter().position(|job| job.can_serve(read)) {
        Some(index) => Some(jobs.remove(index)),
        None if read.piece == 0 => start_job(core, read),
        None => return Err(CopyLost),
    };
    let Some(mut job) = job else {
        budget.awaits_data = true;
        return Ok(());
    };

    job.used_ms = core.now().ms();
    if position_at(core, job.position.offset) != Some(job.position) {
        job.cancel(core, "the history has changed");
        return Err(CopyLost);
    }

    if job.position.offset > visible {
        budget.awaits_data = true;
        visibility::request_acks(core, job.position.offset);
    } else {
        match job.read(core, table, read, budget) {
            Ok(sections) => out.extend(sections),
            Err(error) => {
                job.cancel(core, &strerror(&error));
                return Err(CopyLost);
            }
        }
    }
    core.plugins[FEED].reader.copies.jobs.push(job);
    Ok(())
}

/// Starts a snapshot, or returns `None` if the reader must ask again. Nothing is queued, because
/// the slots might no longer be served here when their turn comes.
fn start_job(core: &mut Core, read: &CopyRead<'_>) -> Option<CopyJob> {
    let now_ms = core.now().ms();
    let position = position_at(core, core.log.end())?;
    if read.slots.within(&readable_at(core, position.offset)) != *read.slots {
        return None;
    }

    let is_between_units = core.has_consistent_data()
        && !core.log.has_effects()
        && !core.keyspace.effects.deletions.has_pending();
    let is_free = core.snapshots.is_idle()
        && !core.keyspace.is_in_snapshot()
        && !core.snapshots.is_reserved(core.now().seconds());

    let copies = &mut core.plugins[FEED].reader.copies;
    if !is_between_units || !is_free || now_ms < copies.paused_until_ms {
        copies.is_awaited = true;
        return None;
    }
    if copies.jobs.len() >= JOBS_MAX {
        let index = copies.jobs.iter().position(|job| job.is_finished || job.is_idle(now_ms))?;
        copies.jobs.remove(index);
    }
    copies.is_awaited = false;

    let started = core.with_snapshots(|snapshots, env| {
        if env.keyspace.is_cluster() {
            snapshots.start_slots(to_set(read.slots), env)
        } else {
            snapshots.start(SnapshotPurpose::Slots, None, env)
        }
    });
    if started.is_err() {
        core.plugins[FEED].reader.copies.paused_until_ms = now_ms + EXCLUSIVE_MS;
        return None;
    }

    core.plugins[FEED].reader.copies.is_snapshotting = true;
    Some(CopyJob {
        id: core.rng.next_u64(),
        ticket: read.job,
        slots: read.slots.clone(),
        position,
        time_ms: core.log.index().clock_ms(),
        source: SnapshotPieces::default(),
        decoder: UnitDecoder::new(0, 0),
        open: Piece::default(),
        pieces: VecDeque::new(),
        first_piece: 0,
        is_finished: false,
        started_ms: now_ms,
        used_ms: now_ms,
    })
}

/// Ends the jobs that nobody reads, and keeps the running snapshot out of everybody's way. With
/// `is_save_waiting`, that snapshot must either go to a file or end.
pub(super) fn poll(core: &mut Core, is_save_waiting: bool) {
    let now_ms = core.now().ms();
    let mut finished_jobs = 0;
    for mut job in std::mem::take(&mut core.plugins[FEED].reader.copies.jobs).into_iter().rev() {
        finished_jobs += usize::from(job.is_finished);
        if job.is_finished && (finished_jobs > FINISHED_JOBS_MAX || job.is_idle(now_ms)) {
            continue;
        }

        match job.poll(core, is_save_waiting) {
            Ok(()) => core.plugins[FEED].reader.copies.jobs.insert(0, job),
            Err(reason) => job.cancel(core, reason),
        }
    }
}

/// Blocks the event loop until a reader's snapshot no longer needs the keyspace, which supports one
/// walk at a time. SAVE would otherwise cancel that snapshot, and regular saves could keep a long
/// copy from ever completing.
pub fn make_way_for_save(core: &mut Core) {
    if !core.plugins[FEED].reader.is_snapshotting() {
        return;
    }

    block_until(|| {
        while core.keyspace.snapshotter().step(SNAPSHOT_STEP_BYTES) == WalkProgress::More {}
        poll(core, true);
        !core.keyspace.is_in_snapshot()
    });
}

#[cold]
pub(super) fn cancel_all(core: &mut Core) {
    for job in std::mem::take(&mut core.plugins[FEED].reader.copies.jobs) {
        job.cancel(core, "the history has changed");
    }
}

/// The snapshots of all readers.
#[derive(Default)]
pub(super) struct CopyJobs {
    /// Least recently read first.
    jobs: Vec<CopyJob>,
    /// Whether a job has started the node's background snapshot. If the job is cancelled, this
    /// stays set until the snapshot's worker has ended.
    is_snapshotting: bool,
    /// Whether a reader was turned away since the last job started.
    is_awaited: bool,
    /// For how long jobs have taken snapshots since the last pause.
    busy_ms: u64,
    paused_until_ms: u64,
    diskless_until_ms: u64,
}

impl CopyJobs {
    pub(super) fn unfinished(&self) -> usize {
        self.jobs.iter().filter(|job| !job.is_finished).count()
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        let unread = self.jobs.iter().map(|job| job.source.memory_bytes());
        let repeatable = self.jobs.iter().flat_map(|job| &job.pieces).map(|piece| piece.bytes);
        unread.chain(repeatable).sum()
    }

    pub(super) fn is_snapshotting(&self) -> bool {
        self.is_snapshotting
    }

    pub(super) fn on_snapshot_end(&mut self, has_succeeded: bool, hz: u32, now_ms: u64) {
        self.is_snapshotting = false;
        let Some(index) = self.jobs.iter().position(|job| !job.source.is_complete) else { return };

        // Save points and automatic rewrites start from the cron, so a series of jobs must leave a
        // gap that contains a cron run.
        self.busy_ms += now_ms.saturating_sub(self.jobs[index].started_ms);
        if self.busy_ms >= EXCLUSIVE_MS {
            self.busy_ms = 0;
            self.paused_until_ms = now_ms + 2 * 1000 / u64::from(hz);
        }

        if has_succeeded {
            self.jobs[index].source.is_complete = true;
        } else {
            log::info!("A snapshot for the change feed was interrupted.");
            self.jobs.remove(index);
        }
    }
}

/// The commands of one section.
#[derive(Default)]
struct Piece {
    commands: Vec<FeedCommand>,
    bytes: usize,
    cost: usize,
}

/// One snapshot, from its start until its reader has all of it.
struct CopyJob {
    id: u64,
    ticket: u64,
    slots: Slots,
    position: FeedPosition,
    /// The log's clock at `position`.
    time_ms: u64,
    source: SnapshotPieces,
    decoder: UnitDecoder,
    /// The piece that is being filled.
    open: Piece,
    /// The most recent complete pieces, and the number of the first of them.
    pieces: VecDeque<Piece>,
    first_piece: u64,
    /// Whether no further piece follows `pieces`.
    is_finished: bool,
    started_ms: u64,
    used_ms: u64,
}

impl CopyJob {
    fn next_piece(&self) -> u64 {
        self.first_piece + self.pieces.len() as u64
    }

    fn repeatable_cost(&self) -> usize {
        self.pieces.iter().map(|piece| piece.cost).sum()
    }

    fn is_idle(&self, now_ms: u64) -> bool {
        now_ms >= self.used_ms + IDLE_MS
    }

    fn can_serve(&self, read: &CopyRead<'_>) -> bool {
        let name = if read.piece == 0 { self.ticket } else { self.id };
        read.job == name
            && (self.first_piece..=self.next_piece()).contains(&read.piece)
            && read.slots.within(&self.slots) == *read.slots
    }

    fn read(
        &mut self,
        core: &mut Core,
        table: &Table,
        read: &CopyRead<'_>,
        budget: &mut ReadBudget,
    ) -> io::Result<Vec<Section>> {
        while self.first_piece < read.piece
            && self.repeatable_cost() > REPEATABLE_COST - REQUEST_COST_MAX
        {
            self.pieces.pop_front();
            self.first_piece += 1;
        }

        let bytes_max = SECTION_BYTES / core.config.snapshot_limits_divisor as usize;
        let filter = SlotFilter::new(read.slots, &core.keyspace);
        let mut sections = Vec::new();
        let mut from = SlotCursor::Copying { job: read.job, piece: read.piece };
        for number in read.piece.. {
            if budget.is_spent() {
                budget.has_more = true;
                break;
            }
            if number == self.next_piece() && !self.is_finished {
                self.fill_piece(&mut core.snapshots, table, bytes_max)?;
            }

            let Some(piece) = self.pieces.get((number - self.first_piece) as usize) else {
                if self.is_finished {
                    sections.push(self.last_section(core, read.slots, from));
                    budget.charge_records(1);
                } else {
                    budget.awaits_data = true;
                }
                break;
            };
            budget.charge(piece.cost);
            budget.charge_records(1);

            let selected = piece.commands.iter().filter(|command| filter.selects(command));
            let records = vec![FeedRecord::Copy { commands: selected.cloned().collect() }];
            let to = SlotCursor::Copying { job: self.id, piece: number + 1 };
            sections.push(Section { header: section_header(core, read.slots, from, to), records });
            from = to;
        }
        Ok(sections)
    }

    fn last_section(&self, core: &Core, slots: &Slots, from: SlotCursor) -> Section {
        let CopyJob { position, time_ms, .. } = *self;
        let mut header = section_header(core, slots, from, SlotCursor::At(position));
        // More changes may have followed in the same millisecond.
        header.resolved_ms = time_ms.saturating_sub(1);
        header.is_at_end = position.offset >= core.log.last_unit_end();
        Section { header, records: vec![FeedRecord::Copied { position, time_ms }] }
    }

    /// Decodes commands until a piece is complete, or the snapshot has no more bytes for now.
    fn fill_piece(
        &mut self,
        snapshots: &mut Snapshots,
        table: &Table,
        bytes_max: usize,
    ) -> io::Result<()> {
        let find_keys = |args: Args<'_>| table.logged_keys(args).collect();
        let number = self.next_piece();
        let input_max = self.decoder.input_end() + REQUEST_COST_MAX as u64;

        while self.next_piece() == number && self.decoder.input_end() < input_max {
            let unit = self.decoder.next_unit(&find_keys);
            if let Some(unit) = unit.map_err(|error| io::Error::other(error.log_reason()))? {
                for command in unit.commands {
                    let bytes = encoded_bytes(&command);
                    if self.open.bytes + bytes > bytes_max || self.open.cost >= PIECE_COST_MAX {
                        self.close_piece();
                    }
                    self.open.bytes += bytes;
                    self.open.cost += bytes + command.args.len() * ARG_COST;
                    self.open.commands.push(command);
                }
            } else if let Some(bytes) = self.source.pop(SYNC_CHUNK_BYTES, snapshots)? {
                self.decoder.push(bytes);
            } else {
                if self.source.are_all_sent() {
                    self.close_piece();
                    self.is_finished = true;
                }
                break;
            }
        }
        Ok(())
    }

    fn close_piece(&mut self) {
        if !self.open.commands.is_empty() {
            self.pieces.push_back(std::mem::take(&mut self.open));
        }
    }

    /// Moves the snapshot to a file if necessary. Returns the reason if the job must end.
    fn poll(&mut self, core: &mut Core, is_save_waiting: bool) -> Result<(), &'static str> {
        let now_ms = core.now().ms();
        if core.is_replica() {
            return Err("this node has become a replica");
        }
        if now_ms >= self.used_ms + ABANDONED_MS {
            return Err("its reader has stopped");
        }

        let is_disk_needed = super::is_disk_needed(core);
        let copies = &mut core.plugins[FEED].reader.copies;
        let has_disk = !is_disk_needed && now_ms >= copies.diskless_until_ms;
        let has_data_files = core.config.appendonly || !core.config.save.is_empty();
        let must_yield = is_save_waiting
            || core.snapshots.is_awaited()
            || core.migration.slots.awaits_snapshot()
            || self.is_idle(now_ms)
            || (has_data_files && now_ms >= self.started_ms + DISKLESS_MS)
            || self.source.memory_bytes() > UNREAD_BYTES_MAX;
        if must_yield && !has_disk && !self.source.is_complete && !self.source.is_spooled() {
            return Err("it must make way, and the disk has no room for it");
        }

        let should_yield = must_yield
            || copies.is_awaited
            || core.snapshots.delays_clients()
            || (has_data_files && now_ms >= self.started_ms + EXCLUSIVE_MS);
        let taken =
            self.source.take_early(should_yield && has_disk, &mut core.snapshots, &core.config);

        let holds_disk_space = self.source.is_spooled() && !self.is_finished;
        if taken.is_err() || (is_disk_needed && holds_disk_space) {
            copies.diskless_until_ms = now_ms + DISKLESS_MS;
            return Err("the disk has no room for it");
        }
        Ok(())
    }

    fn cancel(self, core: &mut Core, reason: &str) {
        if !self.is_finished {
            log::info!("A snapshot for the change feed was cancelled: {reason}.");
        }
        if !self.source.is_complete {
            core.snapshots.cancel(&mut core.keyspace);
        }
    }
}
