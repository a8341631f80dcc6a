//! The cursor of CHANGES READ. Clients treat it as an opaque string, and nodes do not trust it.

use base::format;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use consensus::slot_map::{RangeMap, Slots};
use serde::{Deserialize, Serialize};

use super::{FeedPosition, SectionHeader};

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
        URL_SAFE_NO_PAD.encode(format::encode(self))
    }

    /// The inverse of [`FeedCursor::to_text`]. Returns `None` for any other text.
    pub fn parse(text: &[u8]) -> Option<FeedCursor> {
        format::decode(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }
}
