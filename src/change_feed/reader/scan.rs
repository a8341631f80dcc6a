//! Turns a stretch of the log into sections.
//!
//! A cursor could point into a value that looks like commands, so parsing never starts at an offset
//! just because a cursor names it. It starts at a boundary that the log has indexed, or at which an
//! earlier scan has stopped, and must arrive exactly at the cursor.
//!
//! A scan that runs out of budget, or has to wait for the disk, is suspended. The next request for
//! its offset continues it, so even a huge unit is read in small steps.

use std::collections::VecDeque;

use base::resp::Args;
use base::text::strerror;
use bytes::Bytes;
use consensus::slot_map::Slots;
use engine::core::Core;
use engine::dispatch::Table;
use persistence::spool::SpoolRead;
use storage::log::Log;

use super::budget::ARG_COST;
use super::retention::Retention;
use super::{ReadBudget, SlotFilter, encoded_bytes, section_header, visibility, visible_offset};
use crate::FEED;
use crate::lineage::position_at;
use crate::wire::{
    Cause, DecoderState, FeedPosition, FeedRecord, LogUnit, SECTION_BYTES, Section, SlotCursor,
    UnitDecoder,
};

/// The budget is checked after decoding at most this many bytes.
const STEP_BYTES: usize = 32 * 1024;
/// The size of a read from disk. A scan decodes one while it waits for the next.
const DISK_READ_BYTES: usize = 1024 * 1024;
/// The fixed cost of a call, which bounds the work for a cursor with thousands of positions.
const CALL_COST: usize = 2048;
const RECENT_STATES_MAX: usize = 256;
const SUSPENDED_SCANS_MAX: usize = 32;
/// A suspended scan cannot be displaced for this long. Otherwise, too many readers would keep
/// displacing each other, and none would get its bytes from the disk.
const PROTECTED_MS: u64 = 500;
const SUSPENDED_MS_MAX: u64 = 30_000;

/// A request for the changes of slots that have the same position.
pub struct LogRead<'a> {
    pub slots: &'a Slots,
    /// A position in the history of this node's log.
    pub from: FeedPosition,
    /// The offset at which this shard stopped serving the slots, if it has.
    pub span_end: Option<u64>,
}

/// Why the log cannot be read from a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogReadError {
    /// That part of the log is no longer retained.
    Behind,
    /// The offset is not between two execution units, so no node has issued the cursor.
    NotABoundary,
}

/// Appends the sections that follow `read.from`, as far as they are visible and `budget` allows.
/// The last one may have no records. Appends nothing if the caller has to wait, or on an error.
pub fn read_log(
    core: &mut Core,
    table: &Table,
    read: &LogRead<'_>,
    budget: &mut ReadBudget,
    out: &mut Vec<Section>,
) -> Result<(), LogReadError> {
    super::discard_outdated(core);
    let Some(visible) = visible_offset(core) else { return Ok(()) };
    let from = read.from.offset;
    if from > core.log.end() {
        return Err(LogReadError::NotABoundary);
    }

    let wanted = read.span_end.unwrap_or(core.log.last_unit_end());
    if visible < wanted {
        budget.awaits_data = true;
        visibility::request_acks(core, wanted);
    }
    let limit = visible.min(read.span_end.unwrap_or(u64::MAX));
    if from > limit || budget.is_spent() {
        budget.has_more |= from < limit;
        return Ok(());
    }

    budget.charge(CALL_COST);
    let mut sections = SectionBuilder::new(read);
    if from == core.log.end() || Some(from) == read.span_end {
        sections.finish(core, out);
        return Ok(());
    }

    let now_ms = core.now().ms();
    let mut scan = core.plugins[FEED].reader.scans.take(from, &core.log, now_ms)?;
    match scan.run(core, table, limit, budget, &mut sections) {
        Ok(()) => {}
        Err(ScanError::Refused(error)) => return Err(error),
        Err(ScanError::Unreadable(reason)) => {
            core.plugins[FEED].reader.retention.give_up(&reason, now_ms);
            return Err(LogReadError::Behind);
        }
    }

    if scan.decoder.offset() >= from {
        sections.finish(core, out);
    }
    core.plugins[FEED].reader.scans.put(scan, limit, now_ms);
    Ok(())
}

enum ScanError {
    Refused(LogReadError),
    Unreadable(String),
}

/// A decoder and its supply of bytes.
struct Scan {
    decoder: UnitDecoder,
    /// Bytes from the disk that follow the input of the decoder.
    fetched: Bytes,
    /// The read of the bytes that follow `fetched`.
    fetching: Option<SpoolRead>,
    /// Whether the cache has room for this scan. If not, a read from disk would be wasted.
    may_suspend: bool,
    used_ms: u64,
}

impl Scan {
    /// Skips to the start of `sections`, and adds the units that end at or before `limit`.
    fn run(
        &mut self,
        core: &Core,
        table: &Table,
        limit: u64,
        budget: &mut ReadBudget,
        sections: &mut SectionBuilder<'_>,
    ) -> Result<(), ScanError> {
        let from = sections.read.from.offset;
        let filter = SlotFilter::new(sections.read.slots, &core.keyspace);
        let find_keys = |args: Args<'_>| table.logged_keys(args).collect();

        while self.decoder.offset() < limit {
            if budget.is_spent() {
                budget.has_more = true;
                break;
            }

            let start = self.decoder.offset();
            let unit = self.decoder.next_unit(&find_keys).map_err(|error| {
                ScanError::Unreadable(format!("the log is corrupt ({})", error.log_reason()))
            })?;
            budget.charge(self.decoder.take_parsed_args() * ARG_COST);

            let earliest_end = unit.as_ref().map_or(self.decoder.input_end() + 1, |unit| unit.end);
            if start < from && earliest_end > from {
                return Err(ScanError::Refused(LogReadError::NotABoundary));
            }
            if earliest_end > limit {
                break;
            }

            match unit {
                Some(unit) if start < from => sections.time_ms = unit.time_ms,
                Some(mut unit) => {
                    unit.commands.retain(|command| filter.selects(command));
                    let Some(count) = sections.add(core, unit) else { break };
                    budget.charge_records(count);
                }
                None => {
                    match self.refill(&core.log, &core.plugins[FEED].reader.retention, limit)? {
                        0 => {
                            budget.awaits_data = true;
                            break;
                        }
                        bytes => budget.charge(bytes),
                    }
                }
            }
        }
        Ok(())
    }

    /// Gives the decoder more bytes before `limit`. Returns their number, or 0 if the disk has yet
    /// to deliver them.
    fn refill(&mut self, log: &Log, retention: &Retention, limit: u64) -> Result<usize, ScanError> {
        let offset = self.decoder.input_end();
        let bytes_max = (limit - offset).min(STEP_BYTES as u64) as usize;
        if offset >= log.start() {
            self.fetched = Bytes::new();
            self.fetching = None;

            let mut block = [&[][..]];
            log.slices(offset, &mut block);
            let count = block[0].len().min(bytes_max);
            self.decoder.push(&block[0][..count]);
            return Ok(count);
        }

        if self.fetched.is_empty()
            && let Some(result) = self.fetching.as_ref().and_then(SpoolRead::poll)
        {
            self.fetching = None;
            self.fetched = result.map_err(|error| {
                ScanError::Unreadable(format!("a read has failed ({})", strerror(&error)))
            })?;
        }

        let fetched_end = offset + self.fetched.len() as u64;
        if self.fetching.is_none() && fetched_end < log.start() && self.may_suspend {
            let read = retention.read(fetched_end, DISK_READ_BYTES);
            self.fetching = Some(read.ok_or(ScanError::Refused(LogReadError::Behind))?);
        }

        let count = self.fetched.len().min(bytes_max);
        self.decoder.push(self.fetched.split_to(count));
        Ok(count)
    }

    fn buffered_bytes(&self) -> usize {
        let decoding_bytes = (self.decoder.input_end() - self.decoder.offset()) as usize;
        let fetching_bytes = if self.fetching.is_some() { DISK_READ_BYTES } else { 0 };
        decoding_bytes + self.fetched.len() + fetching_bytes
    }
}

/// Remembers where recent requests have stopped, since the next ones will start there.
#[derive(Default)]
pub(super) struct ScanCache {
    recent: VecDeque<DecoderState>,
    /// Least recently used first.
    suspended: Vec<Scan>,
}

impl ScanCache {
    pub(super) fn buffered_bytes(&self) -> usize {
        self.suspended.iter().map(Scan::buffered_bytes).sum()
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.suspended.retain(|scan| now_ms < scan.used_ms + SUSPENDED_MS_MAX);
    }

    /// Returns a scan at the nearest known boundary that is not after `from`.
    fn take(&mut self, from: u64, log: &Log, now_ms: u64) -> Result<Scan, LogReadError> {
        // A replica may have indexed the offset between a cause mark and its command. Starting from
        // an earlier boundary recovers the cause.
        let index = log.index();
        let boundary = index.boundary_up_to(from.saturating_sub(1)).or(index.boundary_up_to(from));
        let boundary = boundary.ok_or(LogReadError::Behind)?;

        let mut nearest = DecoderState { boundary, cause: Cause::Client };
        for state in &self.recent {
            if (nearest.boundary.offset..=from).contains(&state.boundary.offset) {
                nearest = *state;
            }
        }

        let useful = nearest.boundary.offset..=from;
        let is_useful = |scan: &Scan| useful.contains(&scan.decoder.offset());
        if let Some(index) = self.suspended.iter().position(is_useful) {
            return Ok(self.suspended.remove(index));
        }

        Ok(Scan {
            decoder: UnitDecoder::resume(nearest),
            fetched: Bytes::new(),
            fetching: None,
            may_suspend: self.suspended.len() < SUSPENDED_SCANS_MAX
                || now_ms >= self.suspended[0].used_ms + PROTECTED_MS,
            used_ms: now_ms,
        })
    }

    fn put(&mut self, scan: Scan, limit: u64, now_ms: u64) {
        let state = scan.decoder.state();
        if !self.recent.contains(&state) {
            self.recent.truncate(RECENT_STATES_MAX - 1);
            self.recent.push_front(state);
        }

        if scan.may_suspend && state.boundary.offset < limit {
            if self.suspended.len() == SUSPENDED_SCANS_MAX {
                self.suspended.remove(0);
            }
            self.suspended.push(Scan { used_ms: now_ms, ..scan });
        }
    }
}

/// Divides consecutive units into sections.
struct SectionBuilder<'a> {
    read: &'a LogRead<'a>,
    closed: Vec<Section>,
    /// The extent and the contents of the open section.
    from: FeedPosition,
    to: FeedPosition,
    records: Vec<FeedRecord>,
    bytes: usize,
    has_flush: bool,
    /// The last clock mark before `to`, or 0 if this request has not seen it.
    time_ms: u64,
}

impl<'a> SectionBuilder<'a> {
    fn new(read: &'a LogRead<'a>) -> Self {
        SectionBuilder {
            read,
            closed: Vec::new(),
            from: read.from,
            to: read.from,
            records: Vec::new(),
            bytes: 0,
            has_flush: false,
            time_ms: 0,
        }
    }

    /// Adds the next unit, and returns the number of its records. Returns `None` if the history
    /// does not cover the unit yet.
    fn add(&mut self, core: &Core, unit: LogUnit) -> Option<usize> {
        let position = position_at(core, unit.end)?;
        let time_ms = unit.time_ms;
        let bytes: usize = unit.commands.iter().map(encoded_bytes).sum();
        let records = unit.into_records(position);
        let count = records.len();

        if count > 0 {
            let has_flush = records.iter().any(|record| matches!(record, FeedRecord::Flush { .. }));
            let needs_section = has_flush || self.has_flush || self.bytes + bytes > SECTION_BYTES;
            if needs_section && !self.records.is_empty() {
                self.close_section(core);
            }
            self.records.extend(records);
            self.bytes += bytes;
            self.has_flush = has_flush;
        }

        self.to = position;
        self.time_ms = time_ms;
        Some(count)
    }

    fn close_section(&mut self, core: &Core) {
        let from = SlotCursor::At(self.from);
        let mut header = section_header(core, self.read.slots, from, SlotCursor::At(self.to));
        header.is_at_end =
            self.read.span_end.is_none() && self.to.offset >= core.log.last_unit_end();

        // A unit that is already logged is no older than the last clock mark, and a future unit is
        // no older than the log's clock. Either may have exactly that time, so only the millisecond
        // before it is resolved.
        let clock_ms = core.log.index().clock_ms();
        let next_unit_ms = if header.is_at_end { clock_ms } else { self.time_ms.min(clock_ms) };
        header.resolved_ms = next_unit_ms.saturating_sub(1);

        self.closed.push(Section { header, records: std::mem::take(&mut self.records) });
        self.from = self.to;
        self.bytes = 0;
    }

    fn finish(mut self, core: &Core, out: &mut Vec<Section>) {
        self.close_section(core);
        out.append(&mut self.closed);
    }
}
