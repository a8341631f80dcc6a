//! Sends the commands of a [`Replay`] to a demoted target, as if they were one long snapshot of an
//! unsharded server. The target thus refuses reads and promotion until the end, and its cursor
//! records which restore it is in, and how far that has come.

use std::mem;
use std::time::Duration;

use base::io::clock;
use change_feed::wire::{
    FeedCommand, FeedPosition, FeedRecord, IncompleteReason, ResetReason, SECTION_BYTES, Section,
    SectionHeader, SlotCursor, SlotRole,
};
use config::version::VERSION;
use consensus::slot_map::{RangeMap, Slots};
use sha2::{Digest, Sha256};

use super::generation::Generation;
use super::replay::Replay;
use super::restore_point::{RestorePoint, RestoreTime};
use crate::backup::selection::Selection;
use crate::standby::Applier;
use crate::store::Location;
use crate::tool::{Progress, Result, ToolError, log, retry};

/// How long the target may be unavailable, for example in a failover.
pub(super) const TARGET_WAIT: Duration = Duration::from_secs(60);
/// The number of sections in one pipeline.
const BATCH_SECTIONS: usize = 16;
/// What an argument counts toward a section's size, in addition to its length.
const ARGUMENT_OVERHEAD_BYTES: usize = 8;

/// Identifies a sequence of commands. The upper half is a hash of all that determines it, and the
/// lower half is the number of the last chunk that existed when the restore began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RestoreId(u64);

impl RestoreId {
    pub(super) fn of(point: &RestorePoint, selection: &Selection) -> RestoreId {
        let hash =
            Sha256::digest(format!("{VERSION} {} {:?} {selection:?}", point.hash, point.time));
        let upper = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        RestoreId((u64::from(upper) << u32::BITS) | u64::from(point.header.number))
    }

    /// The cursor of an ordinary standby gives an ID too, for which there is no restore point.
    pub(super) fn in_cursor(cursor: SlotCursor) -> Option<RestoreId> {
        match cursor {
            SlotCursor::Start => None,
            SlotCursor::Copying { job, .. } => Some(RestoreId(job)),
            SlotCursor::At(position) => Some(RestoreId(position.id)),
        }
    }

    /// Returns the point from which these arguments give this ID.
    pub(super) fn find(
        self,
        archive: &Location,
        time: RestoreTime,
        selection: &Selection,
    ) -> Result<Option<RestorePoint>> {
        let number = self.0 as u32;
        for generation in Generation::list(archive)? {
            let Ok(chunk) = generation.decode(number, generation.chunk(number).read()?) else {
                continue;
            };
            let point = RestorePoint { generation, header: chunk.header, hash: chunk.hash, time };
            if RestoreId::of(&point, selection) == self {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// Whether a slot has received all commands.
    pub(super) fn has_completed(self, role: &SlotRole) -> bool {
        match role {
            SlotRole::Ordinary => false,
            SlotRole::Standby(slot) => slot.cursor == SlotCursor::At(self.end()),
            SlotRole::Promoted(slot) => slot.source == Some(self.end()),
        }
    }

    fn end(self) -> FeedPosition {
        FeedPosition { shard: 0, id: self.0, offset: 0 }
    }

    /// The cursor after a number of sections, of which the first is the reset.
    fn cursor_after(self, sections: u64) -> SlotCursor {
        sections
            .checked_sub(1)
            .map_or(SlotCursor::Start, |piece| SlotCursor::Copying { job: self.0, piece })
    }

    /// How many sections a slot has, or `None` if it cannot continue this restore.
    fn sections_in(self, role: &SlotRole) -> Option<u64> {
        let SlotRole::Standby(slot) = role else { return None };
        match slot.cursor {
            _ if slot.incomplete == Some(IncompleteReason::Failed) => None,
            SlotCursor::Start => Some(0),
            SlotCursor::Copying { job, piece } if job == self.0 => piece.checked_add(1),
            SlotCursor::At(position) if position == self.end() => Some(u64::MAX),
            SlotCursor::Copying { .. } | SlotCursor::At(_) => None,
        }
    }
}

pub(super) struct Transfer<'a> {
    target: &'a mut Applier,
    id: RestoreId,
    /// The commands of the next section, and their size.
    commands: Vec<FeedCommand>,
    bytes: usize,
    batch: Vec<Section>,
    /// The number of sections before `batch`.
    sent: u64,
    /// Set if a failover of the target has lost some of those.
    must_rewind: bool,
}

impl Transfer<'_> {
    /// Sends each slot the sections that it lacks.
    pub(super) fn run(
        target: &mut Applier,
        id: RestoreId,
        replay: &mut Replay<'_>,
        progress: &mut Progress,
    ) -> Result<()> {
        loop {
            let mut transfer = Transfer {
                target,
                id,
                commands: Vec::new(),
                bytes: 0,
                batch: Vec::new(),
                sent: 0,
                must_rewind: false,
            };
            transfer.add_section(FeedRecord::Reset { reason: ResetReason::Start });

            let replayed =
                replay.run("Restoring", progress, &mut |command| transfer.add_command(command));
            match replayed.and_then(|()| transfer.finish()) {
                Err(error) if transfer.must_rewind => log(error.message()),
                ended => return ended,
            }
        }
    }

    fn add_command(&mut self, command: FeedCommand) -> Result<()> {
        let bytes: usize = command.args.iter().map(|arg| arg.len() + ARGUMENT_OVERHEAD_BYTES).sum();
        if self.bytes + bytes > SECTION_BYTES {
            let is_large = self.bytes > SECTION_BYTES * BATCH_SECTIONS;
            self.end_section();
            if is_large || self.batch.len() >= BATCH_SECTIONS {
                self.send_batch()?;
            }
        }

        // The arguments are copied, since a few selected ones would otherwise pin whole chunks.
        let args = command.args.iter().map(|arg| arg.to_vec().into()).collect();
        self.commands.push(FeedCommand { args, ..command });
        self.bytes += bytes;
        Ok(())
    }

    fn end_section(&mut self) {
        let commands = mem::take(&mut self.commands);
        self.bytes = 0;
        self.add_section(FeedRecord::Copy { commands });
    }

    fn finish(&mut self) -> Result<()> {
        self.end_section();
        self.add_section(FeedRecord::Copied { position: self.id.end(), time_ms: clock::unix_ms() });
        self.send_batch()
    }

    fn add_section(&mut self, record: FeedRecord) {
        let index = self.sent + self.batch.len() as u64;
        let (to, resolved_ms) = match record {
            FeedRecord::Copied { position, time_ms } => (SlotCursor::At(position), time_ms),
            _ => (self.id.cursor_after(index + 1), 0),
        };

        let from = self.id.cursor_after(index);
        let header = SectionHeader {
            slots: Slots::all(),
            sharded_databases: None,
            from,
            to,
            resolved_ms,
            is_at_end: false,
        };
        self.batch.push(Section { header, records: vec![record] });
    }

    fn send_batch(&mut self) -> Result<()> {
        retry(TARGET_WAIT, || {
            let counts = self.section_counts()?;
            for (index, section) in (self.sent..).zip(&mut self.batch) {
                section.header.slots = counts.select(|&count| count <= index);
            }

            // A standby neither expires nor evicts keys, so waiting would not free any memory.
            match self.target.apply(&self.batch, false) {
                Err(ToolError::Transient(why)) if why.contains(": OOM ") => {
                    Err(ToolError::Fatal(why))
                }
                ended => ended,
            }
        })?;

        self.sent += self.batch.len() as u64;
        self.batch.clear();
        Ok(())
    }

    /// Asks the target how many sections each slot has.
    fn section_counts(&mut self) -> Result<RangeMap<u64>> {
        let counts = self.target.state()?.filter_map(|role| self.id.sections_in(role));
        if !counts.complement().is_empty() {
            let why =
                "Some slots of the target have failed or left this restore. See CHANGES STATE.";
            return Err(ToolError::Fatal(why.to_owned()));
        }

        self.must_rewind = counts.iter().any(|(_, &count)| count < self.sent);
        if self.must_rewind {
            return Err(ToolError::Fatal(
                "The target has lost some commands. Sending them again.".to_owned(),
            ));
        }
        Ok(counts)
    }
}
