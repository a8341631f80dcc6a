//! The cursor of CHANGES READ. Clients treat it as an opaque string, and nodes do not trust it.
//!
//! The text is URL-safe Base64 of a version byte, the ranges, and their CRC-32. Each range has
//! its first slot, its last slot, and the index of its value among the distinct values. The value
//! itself follows when its index first appears. Numbers are unsigned LEB128.
//!
//! The checksum is no defense against forgery. It keeps a cursor that was truncated or corrupted in
//! storage from silently skipping slots or changes.

use std::collections::BTreeMap;

use base::limits::SLOTS;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use consensus::slot_map::{RangeMap, SlotSpan, Slots};
use crc_fast::CrcAlgorithm;
use serde::{Deserialize, Serialize};

use super::section::{read_number, read_position, write_number};
use super::{FeedPosition, SectionHeader};

const VERSION: u64 = 1;
/// Enough for a different position in each slot.
const TEXT_BYTES_MAX: usize = 70 * SLOTS;

const TAG_START: u64 = 0;
const TAG_COPYING: u64 = 1;
const TAG_AT: u64 = 2;

/// What a reader has of one slot. This is also the value that CHANGES APPLY compares and sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotCursor {
    /// Nothing, so the slot begins with a snapshot.
    Start,
    /// The first `piece` pieces of the snapshot with the random ID `job`.
    Copying { job: u64, piece: u64 },
    /// The slot as it was at this position.
    At(FeedPosition),
}

/// The part of a [`FeedCursor`] that describes one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotProgress {
    pub cursor: SlotCursor,
    /// The Unix time in milliseconds up to which the slot has been delivered, or 0.
    pub resolved_ms: u64,
}

/// The progress of a reader. Slots without a value are not read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor(pub RangeMap<SlotProgress>);

impl FeedCursor {
    /// A cursor that begins with a snapshot of `slots`.
    pub fn start(slots: &Slots) -> FeedCursor {
        let start = SlotProgress { cursor: SlotCursor::Start, resolved_ms: 0 };
        FeedCursor(slots.filter_map(|()| Some(start)))
    }

    /// Moves the slots of a section to its end.
    pub fn advance(&mut self, section: &SectionHeader) {
        let progress = SlotProgress { cursor: section.to, resolved_ms: section.resolved_ms };
        self.0.set_all(&section.slots.filter_map(|()| Some(progress)));
    }

    /// The Unix time in milliseconds up to which all slots have been delivered, or 0.
    pub fn resolved_ms(&self) -> u64 {
        self.0.iter().map(|(_, progress)| progress.resolved_ms).min().unwrap_or(0)
    }

    /// The form that clients see. It needs no quoting in a shell or a URL.
    pub fn to_text(&self) -> String {
        let mut out = Vec::new();
        write_number(&mut out, VERSION);

        let mut indexes = BTreeMap::new();
        for (span, progress) in self.0.iter() {
            let new_index = indexes.len() as u64;
            let index = *indexes.entry(progress).or_insert(new_index);
            write_numbers(&mut out, &[span.first().into(), span.last().into(), index]);
            if index == new_index {
                write_progress(&mut out, progress);
            }
        }

        out.extend(checksum(&out));
        URL_SAFE_NO_PAD.encode(out)
    }

    /// The inverse of [`FeedCursor::to_text`]. Returns `None` for any other text.
    pub fn parse(text: &[u8]) -> Option<FeedCursor> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, stored_checksum) = bytes.split_last_chunk()?;
        let input = &mut Bytes::copy_from_slice(body);
        if *stored_checksum != checksum(body) || read_number(input)? != VERSION {
            return None;
        }

        let mut values = Vec::new();
        let mut ranges = Vec::new();
        while !input.is_empty() && ranges.len() <= SLOTS {
            let first = read_number(input)?.try_into().ok()?;
            let last = read_number(input)?.try_into().ok()?;
            let index = usize::try_from(read_number(input)?).ok()?;
            if index == values.len() {
                values.push(read_progress(input)?);
            }
            ranges.push((SlotSpan::new(first, last)?, *values.get(index)?));
        }
        RangeMap::parse(ranges).map(FeedCursor)
    }
}

fn checksum(body: &[u8]) -> [u8; 4] {
    (crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, body) as u32).to_le_bytes()
}

fn write_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    for &number in numbers {
        write_number(out, number);
    }
}

fn write_progress(out: &mut Vec<u8>, progress: &SlotProgress) {
    match progress.cursor {
        SlotCursor::Start => write_number(out, TAG_START),
        SlotCursor::Copying { job, piece } => write_numbers(out, &[TAG_COPYING, job, piece]),
        SlotCursor::At(at) => write_numbers(out, &[TAG_AT, at.shard, at.id, at.offset]),
    }
    write_number(out, progress.resolved_ms);
}

fn read_progress(input: &mut Bytes) -> Option<SlotProgress> {
    let cursor = match read_number(input)? {
        TAG_START => SlotCursor::Start,
        TAG_COPYING => SlotCursor::Copying { job: read_number(input)?, piece: read_number(input)? },
        TAG_AT => SlotCursor::At(read_position(input)?),
        _ => return None,
    };
    Some(SlotProgress { cursor, resolved_ms: read_number(input)? })
}
