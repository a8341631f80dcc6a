//! Questions about sets of slots and their roles.

use base::io::clock;
use change_feed::wire::{
    FeedCursor, FeedRecord, ResetReason, Section, SlotProgress, SlotRole, StandbySlot,
};
use consensus::slot_map::{RangeMap, Slots};

pub(crate) fn remove<T: Clone + PartialEq, U>(map: &mut RangeMap<T>, slots: &RangeMap<U>) {
    *map = map.within(&slots.complement());
}

pub(crate) fn count<T>(slots: &RangeMap<T>) -> usize {
    slots.iter().map(|(span, _)| span.count()).sum()
}

/// For example, `12 slots (0-10, 99)`.
pub(crate) fn describe(slots: &Slots) -> String {
    const RANGES_SHOWN: usize = 5;

    let mut ranges = Vec::new();
    for (span, ()) in slots.iter().take(RANGES_SHOWN) {
        ranges.push(match span.count() {
            1 => span.first().to_string(),
            _ => format!("{}-{}", span.first(), span.last()),
        });
    }
    if slots.len() > RANGES_SHOWN {
        ranges.push("...".to_owned());
    }

    match count(slots) {
        1 => format!("slot {}", ranges[0]),
        count => format!("{count} slots ({})", ranges.join(", ")),
    }
}

pub(crate) fn standby_slots(roles: &RangeMap<SlotRole>) -> RangeMap<StandbySlot> {
    roles.filter_map(|role| if let SlotRole::Standby(slot) = role { Some(*slot) } else { None })
}

pub(super) fn cursor_of(slots: &RangeMap<StandbySlot>) -> FeedCursor {
    FeedCursor(slots.filter_map(|slot| {
        Some(SlotProgress { cursor: slot.cursor, resolved_ms: slot.resolved_ms })
    }))
}

/// The slots of `cursor` that `section` continues.
pub(super) fn continued_by(cursor: &FeedCursor, section: &Section) -> Slots {
    cursor.0.within(&section.header.slots).select(|slot| slot.cursor == section.header.from)
}

pub(super) fn reset_reason(section: &Section) -> Option<ResetReason> {
    if let [FeedRecord::Reset { reason }] = section.records[..] { Some(reason) } else { None }
}

/// How far the slowest slot with a resolved time is behind this machine's clock, in milliseconds.
pub(super) fn lag_ms(slots: &RangeMap<StandbySlot>) -> Option<u64> {
    let times = slots.iter().map(|(_, slot)| slot.resolved_ms);
    let oldest_ms = times.filter(|&time_ms| time_ms != 0).min()?;
    Some(clock::unix_ms().saturating_sub(oldest_ms))
}
