//! Holds push messages back until the changes that they reveal are committed (`durability/mod.rs`).
//!
//! The output that precedes the first held message is still sent. Otherwise a subscriber with a
//! steady stream of new messages would never receive anything. A `turn` here is the sequence number
//! of an event-loop iteration.

use std::collections::VecDeque;

/// The positions in a client's output at which sending may have to stop.
#[derive(Debug, Default)]
pub struct HeldMessages {
    /// The stops in output order, which is also the order of their turns.
    stops: VecDeque<Stop>,
    /// The number of bytes that were sent so far. This is the position of the next byte to send.
    sent: usize,
}

impl super::Client {
    /// The last turn whose changes a reply or a message for this client reveals.
    pub fn last_revealed_turn(&self) -> u64 {
        self.waits_for_turn.max(self.held_messages.last_turn())
    }
}

/// The beginning of a held message. All later output waits too.
#[derive(Debug)]
struct Stop {
    /// The position of the message in the output, in bytes.
    at: usize,
    /// The message waits until the changes of this turn are committed.
    turn: u64,
}

impl HeldMessages {
    /// The last turn for which a message waits, or 0.
    #[inline]
    fn last_turn(&self) -> u64 {
        self.stops.back().map_or(0, |stop| stop.turn)
    }

    /// Call this before a message that waits for `turn` is appended to the output. `pending` is the
    /// number of unsent bytes in the output.
    #[inline]
    pub(super) fn add(&mut self, turn: u64, pending: usize) {
        if turn > self.last_turn() {
            self.stops.push_back(Stop { at: self.sent + pending, turn });
        }
    }

    /// Forgets the stops of all turns up to `committed_turn`. Returns the number of unsent bytes
    /// before the next stop, or `None` if no message waits.
    #[inline]
    pub fn committed_bytes(&mut self, committed_turn: u64) -> Option<usize> {
        while self.stops.front()?.turn <= committed_turn {
            self.stops.pop_front();
        }
        self.stops.front().map(|stop| stop.at - self.sent)
    }

    /// Notes that bytes of the output were sent.
    #[inline]
    pub fn note_sent(&mut self, bytes: usize) {
        self.sent += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_before_an_uncommitted_message_are_sent() {
        let mut messages = HeldMessages::default();
        messages.add(0, 0);
        assert_eq!(messages.committed_bytes(0), None);
        for (turn, pending) in [(3, 10), (3, 20), (2, 30), (5, 40)] {
            messages.add(turn, pending);
        }
        assert_eq!(messages.committed_bytes(2), Some(10));
        messages.note_sent(4);
        assert_eq!(messages.committed_bytes(2), Some(6));
        assert_eq!(messages.committed_bytes(4), Some(36));
        assert_eq!(messages.committed_bytes(5), None);
    }
}
