//! Tracks the age of the oldest change that is not fsynced, which `appendfsync everysec` bounds.
//!
//! Remembering the time of every change would cost too much, so changes are grouped. A group has
//! the time of its oldest change, which can only overestimate an age.

use std::collections::VecDeque;

/// Changes within this time form a group, which has the time of its first change.
const GROUP_MS: u64 = 50;
/// The maximum number of groups. Further changes join the last group.
const GROUPS_MAX: usize = 64;

/// The changes that are not fsynced yet.
pub struct Unsynced {
    /// For each group, oldest first: the offset of the log at its end, and its time.
    groups: VecDeque<(u64, u64)>,
    /// The time of the last turn.
    turn_ms: u64,
}

impl Unsynced {
    /// Starts to track changes. Earlier changes get the time `now_ms`.
    pub fn new(now_ms: u64) -> Self {
        Unsynced { groups: VecDeque::new(), turn_ms: now_ms }
    }

    /// Call this at the start of a turn. The workers have been given the log up to `fed`, and have
    /// fsynced it up to `synced`.
    pub fn note(&mut self, fed: u64, synced: u64, now_ms: u64) {
        // The new changes were made during the previous turn (event-loop iteration).
        let made_ms = std::mem::replace(&mut self.turn_ms, now_ms);
        while self.groups.front().is_some_and(|&(end, _)| end <= synced) {
            self.groups.pop_front();
        }

        let is_full = self.groups.len() == GROUPS_MAX;
        match self.groups.back_mut() {
            Some((end, ms)) if *end == fed || is_full || made_ms < *ms + GROUP_MS => {
                *end = fed;
            }
            _ if fed > synced => self.groups.push_back((fed, made_ms)),
            _ => {}
        }
    }

    /// The age of the oldest change, or 0.
    pub fn age_ms(&self, now_ms: u64) -> u64 {
        self.groups.front().map_or(0, |&(_, ms)| now_ms.saturating_sub(ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_a_slow_sync_keeps_its_age() {
        let mut unsynced = Unsynced::new(0);
        unsynced.note(10, 0, 100);
        unsynced.note(20, 0, 101);
        assert_eq!(unsynced.age_ms(1000), 1000);
        unsynced.note(20, 10, 1900);
        assert_eq!(unsynced.age_ms(2200), 2100);
        unsynced.note(20, 20, 3800);
        assert_eq!(unsynced.age_ms(9000), 0);
    }
}
