//! The lineage of one slot on one shard, and how it follows the slot's record.

use serde::{Deserialize, Serialize};

use super::FeedPosition;
use crate::slot_map::{CopyState, MoveKind, SlotRecord, VersionKind};

/// How many spans of a slot are remembered.
pub const SPANS_MAX: usize = 8;

/// What a shard's record of a slot means for the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CopyRole {
    /// The shard has accepted the slot, and has all of its keys.
    Whole,
    /// The shard is migrating the slot key by key to the shard with this number.
    Draining { to: u64 },
    /// The shard is importing the slot key by key.
    Importing,
    /// The shard keeps a complete copy that it does not serve.
    Hidden,
    /// The shard has no keys that the feed could describe.
    Absent,
}

impl CopyRole {
    /// Interprets a record in the log of shard `me`. `number` gives a shard's number in positions.
    pub fn of<Id: Copy + Eq>(record: &SlotRecord<Id>, me: Id, number: fn(Id) -> u64) -> CopyRole {
        let is_accepted = record.version.is_some_and(|version| {
            version.owner == me && version.kind == VersionKind::TransferAccept
        });
        match record.keys {
            CopyState::Unversioned
            | CopyState::Discarded
            | CopyState::Versioned { moved: Some(MoveKind::KeyByKey), .. } => CopyRole::Absent,
            CopyState::Importing { .. } => CopyRole::Importing,
            // DELSLOTS marks a slot as migrating to its own shard, which moves no keys.
            CopyState::Versioned { migrating_to: Some(to), .. } if to != me => {
                CopyRole::Draining { to: number(to) }
            }
            CopyState::Versioned { .. } if is_accepted => CopyRole::Whole,
            CopyState::Versioned { .. } => CopyRole::Hidden,
        }
    }
}

/// A stretch of one shard's log during which that shard alone served a slot. Both bounds are the
/// positions before the execution units that changed the slot's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Span {
    pub start: FeedPosition,
    /// `None` while the shard serves the slot.
    pub end: Option<FeedPosition>,
    /// Whether the slot has the same keys at `start` as at the end of the previous span. If not,
    /// `start` itself is outside the span, because an unrelated span may end there.
    pub continues: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// The last span has no end.
    Serving,
    /// The keys are as they were at the end of the last span.
    Hidden,
    /// The last span ended when the slot was opened for a migration to the shard `to`.
    Draining { to: u64 },
    /// The keys arrive one by one. `opened` is from the source's first notice, and any spans are
    /// from its second.
    Importing { opened: Option<FeedPosition> },
    /// Like `Serving`, but the second notice of the import is still missing.
    AwaitingNotice { opened: Option<FeedPosition> },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SlotLineage {
    pub phase: Phase,
    /// Oldest first.
    pub spans: Vec<Span>,
}

impl SlotLineage {
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::AwaitingNotice { .. })
    }

    /// The end of the last span.
    pub fn end(&self) -> Option<FeedPosition> {
        self.spans.last()?.end
    }

    /// The lineage after the execution unit that starts at `at` has given the copy a role.
    pub fn with_role(old: Option<&Self>, role: CopyRole, at: FeedPosition) -> Option<Self> {
        let phase = old.map(|old| old.phase);
        let is_serving = old.is_some_and(SlotLineage::is_serving);
        let spans = old.map_or(&[][..], |old| &old.spans);
        let open = |phase, continues| {
            Some(SlotLineage::joined(phase, spans, &[Span { start: at, end: None, continues }]))
        };
        let close = |phase| {
            let mut spans = spans.to_vec();
            spans.last_mut()?.end.get_or_insert(at);
            Some(SlotLineage { phase, spans })
        };

        match (role, phase) {
            (CopyRole::Whole, _) if is_serving => old.cloned(),
            (CopyRole::Whole, Some(Phase::Hidden)) => open(Phase::Serving, true),
            (CopyRole::Whole, Some(Phase::Importing { opened })) if spans.is_empty() => {
                open(Phase::AwaitingNotice { opened }, false)
            }
            (CopyRole::Whole, _) => open(Phase::Serving, false),

            (CopyRole::Hidden, _) if is_serving => close(Phase::Hidden),
            (CopyRole::Draining { to }, _) if is_serving => close(Phase::Draining { to }),
            (CopyRole::Hidden, Some(Phase::Hidden))
            | (CopyRole::Draining { .. }, Some(Phase::Draining { .. }))
            | (CopyRole::Importing, Some(Phase::Importing { .. })) => old.cloned(),

            (CopyRole::Importing, _) => Some(SlotLineage::importing(None)),
            (CopyRole::Hidden | CopyRole::Draining { .. } | CopyRole::Absent, _) => None,
        }
    }

    /// Handles the notice that the source has opened the slot at `at`. It can arrive before SETSLOT
    /// IMPORTING, or after the accept. Returns `None` if nothing changes.
    pub fn on_opened(old: Option<&Self>, at: FeedPosition) -> Option<Self> {
        let opened = Some(at);
        match old.map(|old| old.phase) {
            None | Some(Phase::Importing { .. }) => Some(SlotLineage::importing(opened)),
            Some(Phase::AwaitingNotice { opened: None }) => {
                Some(SlotLineage { phase: Phase::AwaitingNotice { opened }, ..old?.clone() })
            }
            Some(_) => None,
        }
    }

    /// Handles the notice that the source has no keys left. Returns `None` if nothing changes.
    pub fn on_drained(&self, source: &SlotLineage) -> Option<Self> {
        let opened = Some(source.end()?);
        if self.phase == (Phase::Importing { opened }) {
            Some(SlotLineage::joined(self.phase, &source.spans, &[]))
        } else if self.phase == (Phase::AwaitingNotice { opened }) {
            Some(SlotLineage::joined(Phase::Serving, &source.spans, &self.spans))
        } else {
            None
        }
    }

    /// Ends the open span at `at`, and begins one that does not continue it. Returns `None` if the
    /// slot is not served.
    pub fn interrupted(&self, at: FeedPosition) -> Option<Self> {
        let mut spans = self.spans.clone();
        let open = spans.pop_if(|span| span.end.is_none())?;

        // Adjacent spans are merged, so that many interruptions do not push out old positions.
        match spans.last_mut() {
            Some(previous) if previous.end == Some(open.start) => previous.end = Some(at),
            _ => spans.push(Span { end: Some(at), ..open }),
        }
        let next = Span { start: at, end: None, continues: false };
        Some(SlotLineage::joined(self.phase, &spans, &[next]))
    }

    pub fn importing(opened: Option<FeedPosition>) -> Self {
        SlotLineage { phase: Phase::Importing { opened }, spans: Vec::new() }
    }

    fn joined(phase: Phase, earlier: &[Span], later: &[Span]) -> Self {
        let excess = (earlier.len() + later.len()).saturating_sub(SPANS_MAX);
        SlotLineage { phase, spans: earlier.iter().chain(later).skip(excess).copied().collect() }
    }
}
