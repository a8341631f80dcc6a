//! Produces the sections of the change feed from this node's log and keys. `decision.rs` checks a
//! cursor against the lineage, so the other files deal only in offsets of the local log.
//!
//! Readers own nothing here. They never pin the log, and everything that is kept between their
//! requests is a bounded cache, whose loss costs a short reparse or a new snapshot.
//!
//! | file | purpose |
//! |---|---|
//! | `retention.rs` | keeps `change-feed-size` bytes of the log, mostly in temporary files |
//! | `visibility.rs` | how much of the log readers may see |
//! | `scan.rs` | turns a stretch of the log into sections, and computes the resolved time |
//! | `copy.rs` | turns snapshots into sections |
//! | `budget.rs` | limits the work and the reply of one request |
//!
//! The log itself writes the clock and indexes the unit boundaries (`storage/log/marks.rs`).

mod budget;
mod copy;
mod decision;
mod retention;
mod scan;
mod visibility;

use base::limits::SLOTS;
use clients::observe::fields::Fields;
use config::Config;
use consensus::slot_map::Slots;
use engine::core::{Core, health};
use storage::keyspace::{Keyspace, Sharding};
use storage::log::Log;

pub use self::budget::ReadBudget;
use self::copy::CopyJobs;
pub use self::copy::{CopyLost, CopyRead, begin_copy, make_way_for_save, read_copy};
pub(crate) use self::decision::{decide, decide_span, readable_at};
use self::retention::Retention;
use self::scan::ScanCache;
pub use self::scan::{LogRead, LogReadError, read_log};
use self::visibility::AckRequest;
pub use self::visibility::visible_offset;
use super::wire::{FeedCommand, SectionHeader, SlotCursor};
use super::{count, own_sharded_databases};
use crate::FEED;

/// The distance between the unit boundaries that the log indexes.
const INDEX_INTERVAL_BYTES: u64 = 64 * 1024;
/// The log is released from one indexed boundary to the next, so even a small retention has this
/// many of them.
const INDEXED_BOUNDARIES_MIN: u64 = 8;

/// The retained log, and the reads and snapshots in progress.
#[derive(Default)]
pub struct FeedReader {
    /// The [generation](storage::log::LogIndex::generation) to which all offsets here belong.
    generation: u64,
    retention: Retention,
    scans: ScanCache,
    copies: CopyJobs,
    last_ack_request: AckRequest,
}

impl FeedReader {
    /// The memory that is held for readers between their requests.
    pub fn buffered_bytes(&self) -> usize {
        self.scans.buffered_bytes() + self.copies.buffered_bytes()
    }

    /// Whether the node's background snapshot belongs to a reader.
    pub fn is_snapshotting(&self) -> bool {
        self.copies.is_snapshotting()
    }

    /// Call this when a snapshot with [`persistence::snapshot::SnapshotPurpose::Slots`] has ended.
    pub fn on_snapshot_end(&mut self, has_succeeded: bool, hz: u32, now_ms: u64) {
        self.copies.on_snapshot_end(has_succeeded, hz, now_ms);
    }
}

/// Applies `change-feed-size` to the log.
pub fn configure_log(log: &mut Log, config: &Config) {
    log.index_mut().set_interval(match config.change_feed_size {
        0 => None,
        size => Some(size.div_ceil(INDEXED_BOUNDARIES_MIN).min(INDEX_INTERVAL_BYTES)),
    });
}

/// Does the background work of one event-loop iteration. It uses keys, so no script may be running.
#[inline]
pub fn poll(core: &mut Core) {
    discard_outdated(core);
    if core.log.index().is_enabled() {
        visibility::request_acks_if_due(core);
        let now_ms = core.now().ms();
        core.plugins[FEED].reader.scans.expire(now_ms);
        copy::poll(core, false);
    }
}

/// Moves the log to the temporary files, and returns the offset from which it must stay in memory.
pub(super) fn retain_log(core: &mut Core) -> u64 {
    discard_outdated(core);

    let now_ms = core.now().ms();
    let is_disk_needed = is_disk_needed(core);
    let retention = &mut core.plugins[FEED].reader.retention;
    if is_disk_needed {
        retention.yield_disk_space(now_ms);
    }
    retention.advance(&mut core.log, &core.config, core.snapshots.waker(), now_ms)
}

/// Whether the data files need the disk space, in which case the feed gives way.
fn is_disk_needed(core: &Core) -> bool {
    health::is_disk_space_low(core) || core.aof.error().is_some()
}

/// Forgets everything if the log was replaced, or if the feed was switched off.
#[inline]
fn discard_outdated(core: &mut Core) {
    let generation = core.log.index().generation();
    let reader = &mut core.plugins[FEED].reader;
    if reader.generation != generation {
        reader.generation = generation;
        reader.retention.clear();
        reader.scans = ScanCache::default();
        copy::cancel_all(core);
    }
}

/// Adds the fields of INFO, if the feed is on.
pub fn describe(core: &Core, fields: &mut Fields) {
    let index = core.log.index();
    if !index.is_enabled() {
        return;
    }

    let reader = &core.plugins[FEED].reader;
    let end = core.log.end();
    let start = index.boundaries().front().map_or(end, |first| first.offset);
    let hidden_bytes =
        visible_offset(core).map_or(0, |visible| core.log.last_unit_end().saturating_sub(visible));

    fields.add("change_feed_size", core.config.change_feed_size);
    fields.add("change_feed_first_offset", start);
    fields.add("change_feed_retained_bytes", end - start);
    fields.add("change_feed_retained_seconds", index.age_ms() / 1000);
    fields.add("change_feed_uncommitted_bytes", hidden_bytes);
    fields.add("change_feed_disk_bytes", reader.retention.disk_bytes());
    fields.add("change_feed_truncations", reader.retention.truncations());
    fields.add("change_feed_buffered_bytes", reader.buffered_bytes());
    fields.add("change_feed_snapshots_in_progress", reader.copies.unfinished());
}

/// The header of a section that resolves no time.
pub(super) fn section_header(
    core: &Core,
    slots: &Slots,
    from: SlotCursor,
    to: SlotCursor,
) -> SectionHeader {
    let sharded_databases = own_sharded_databases(core);
    let slots = slots.clone();
    SectionHeader { slots, sharded_databases, from, to, resolved_ms: 0, is_at_end: false }
}

/// Selects the commands that concern some slots.
struct SlotFilter<'a> {
    slots: &'a Slots,
    /// `None` if all commands are selected, as they always are outside a sharded cluster.
    sharding: Option<Sharding>,
}

impl<'a> SlotFilter<'a> {
    fn new(slots: &'a Slots, keyspace: &Keyspace) -> Self {
        let is_selective = keyspace.is_cluster() && count(slots) < SLOTS;
        SlotFilter { slots, sharding: is_selective.then_some(keyspace.sharding()) }
    }

    fn selects(&self, command: &FeedCommand) -> bool {
        let Some(sharding) = self.sharding else { return true };

        // In a cluster, all keys of a command have the same slot.
        let slot = match command.keys().next() {
            Some(key) => Some(sharding.slot_of(command.db, key)),
            None if command.args[0].eq_ignore_ascii_case(b"FLUSHDB") => {
                sharding.slot_of_db(command.db)
            }
            None => None,
        };
        slot.is_none_or(|slot| self.slots.get(slot.0).is_some())
    }
}

/// An upper bound for the size of a command in an encoded section.
fn encoded_bytes(command: &FeedCommand) -> usize {
    /// Covers the length of an argument, its key index, and a share of the other fields.
    const BYTES_PER_ARG: usize = 16;
    command.args.iter().map(|arg| arg.len() + BYTES_PER_ARG).sum()
}
