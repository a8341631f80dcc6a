//! Holds a reply back until the changes that it reveals are safe. Replies wait only if the
//! append-only file is on or min-replicas-to-ack is set. A change is safe when the file (if on) and
//! the required replicas have the change. So a killed process loses only changes that no client has
//! seen. With `appendfsync everysec` or `no`, a power loss can still lose a safe change.
//!
//! Replies do not wait for changes that clients make on a writable replica, because these changes
//! are not in the log.
//!
//! All changes of one turn of the event loop become safe together. So a reply waits until all
//! changes of a turn are safe, even if it reveals only one. `durability/release.rs` notes the
//! offset of the log at the end of each turn.

pub mod changed_keys;
pub mod quorum;
pub mod release;

use self::changed_keys::ChangedKeys;
use crate::clients::Client;
use crate::core::Core;
use crate::keyspace::Key;

/// Which replies wait.
#[derive(Debug)]
pub struct HeldReplies {
    /// The number of the running turn. The first number is 1. If no reply waits for the changes of
    /// a turn, the next turn has the same number.
    turn: u64,
    /// The last turn whose changes are safe.
    safe_turn: u64,
    /// The last turn whose changes were handed over to the append-only file and the replicas.
    handed_turn: u64,
    /// Whether replies wait for the changes of the running turn.
    is_awaited: bool,
    /// The number of clients whose changes still have to be handed over.
    writers: u32,
    /// Whether replies wait at all.
    is_active: bool,
    /// The keys whose last change is not safe.
    changed: ChangedKeys,
    /// The last turn with a change that names no keys, such as FLUSHALL or FUNCTION LOAD.
    keyless_turn: u64,
}

impl Default for HeldReplies {
    fn default() -> Self {
        HeldReplies {
            turn: 1,
            safe_turn: 0,
            handed_turn: 0,
            is_awaited: false,
            writers: 0,
            is_active: false,
            changed: ChangedKeys::default(),
            keyless_turn: 0,
        }
    }
}

impl HeldReplies {
    /// Switches the waiting of replies on or off. At each switch, all earlier changes count as
    /// safe.
    fn set_active(&mut self, is_active: bool) {
        if is_active != self.is_active() {
            self.is_active = is_active;
            self.changed = ChangedKeys::default();
            self.safe_turn = self.turn;
            self.turn += 1;
        }
    }

    /// Whether replies wait for changes.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Ends a turn. Returns its number if replies wait for its changes.
    pub fn end_turn(&mut self) -> Option<u64> {
        if !std::mem::take(&mut self.is_awaited) {
            return None;
        }
        self.turn += 1;
        Some(self.turn - 1)
    }

    /// Notes that the changes of all turns up to `turn` are safe.
    pub fn note_safe(&mut self, turn: u64) {
        self.safe_turn = self.safe_turn.max(turn);
        self.changed.forget_up_to(turn);
    }

    /// The last turn whose changes are safe.
    #[inline]
    pub fn safe_turn(&self) -> u64 {
        self.safe_turn
    }

    /// Whether the whole output of a client must wait, because one of its replies waits.
    #[inline]
    pub fn holds(&self, client: &Client) -> bool {
        client.waits_for_turn > self.safe_turn
    }

    /// Whether a reply or a push message of a client must wait.
    pub fn holds_any_output(&self, client: &Client) -> bool {
        client.last_revealed_turn() > self.safe_turn
    }

    /// Notes that the changes of all ended turns were handed over to the file and the replicas.
    pub fn note_handed_over(&mut self) {
        self.handed_turn = self.turn - 1;
    }

    /// Whether the next request of a client must wait until the client's earlier replies are sent.
    /// A client with held replies may keep running requests at first. It must stop once the changes
    /// behind these replies are handed over to the file and the replicas. Until then, the client's
    /// new changes can be handed over together with its earlier changes.
    #[inline]
    pub fn holds_requests(&self, client: &Client) -> bool {
        self.holds(client) && client.waits_for_turn <= self.handed_turn
    }

    /// Notes that a client has read or changed a key. The client's reply waits until the last
    /// change of the key is safe. For a change, also call [`HeldReplies::note_change`].
    #[inline(always)]
    pub fn note_access(&mut self, client: &mut Client, key: &Key<'_>, changed: bool) {
        if changed {
            self.changed.add(key.hash(), self.turn);
        } else if client.waits_for_turn < self.turn {
            let turn = self.changed.turn_of(key.hash()).unwrap_or(0);
            client.waits_for_turn = client.waits_for_turn.max(turn).max(self.keyless_turn);
        }
    }

    /// Notes that a client has used functions. The reply waits until the last change of the
    /// function libraries is safe.
    pub fn note_function_access(&self, client: &mut Client) {
        client.waits_for_turn = client.waits_for_turn.max(self.keyless_turn);
    }

    /// Notes that the client's reply depends on keys that are not known here. The reply waits until
    /// all changes so far are safe.
    pub fn note_any_access(&mut self, client: &mut Client) {
        if self.is_active() {
            let last = if self.is_awaited { self.turn } else { self.turn - 1 };
            client.waits_for_turn = client.waits_for_turn.max(last);
        }
    }

    /// Notes that a client has changed something. The client's reply waits until this turn is safe.
    /// With `any_key`, replies to later reads of any key wait for this turn, too.
    #[inline]
    pub fn note_change(&mut self, client: &mut Client, any_key: bool) {
        if client.waits_for_turn <= self.handed_turn {
            self.writers = self.writers.saturating_add(1);
        }
        client.waits_for_turn = self.turn;
        self.is_awaited = true;
        if any_key {
            self.keyless_turn = self.turn;
        }
    }

    /// Returns the number of clients that have changed something since the last call.
    pub fn take_writers(&mut self) -> u32 {
        std::mem::take(&mut self.writers)
    }

    /// Returns the number of the running turn. A message about a change of this turn waits until
    /// the turn is safe. Returns 0 if replies do not wait.
    pub fn turn_for_message(&mut self) -> u64 {
        if !self.is_active() {
            return 0;
        }
        self.is_awaited = true;
        self.turn
    }
}

impl Client {
    /// The last turn whose changes a reply or a message for this client reveals.
    pub fn last_revealed_turn(&self) -> u64 {
        self.waits_for_turn.max(self.held_messages.last_turn())
    }
}

impl Core {
    /// Updates whether replies wait. Call this after the append-only file was switched on or off,
    /// and after the role or the configuration has changed.
    pub fn settle_held(&mut self) {
        let waits_for_file = self.aof.holds_replies();
        self.held.set_active(waits_for_file || self.waits_for_replicas());
    }

    /// Whether replies wait for replicas.
    pub fn waits_for_replicas(&self) -> bool {
        self.config.min_replicas_to_ack > 0 && !self.is_replica()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::ClientId;
    use crate::keyspace::Keyspace;

    #[test]
    fn a_reply_waits_for_the_turn_that_it_shows() {
        let mut held = HeldReplies::default();
        let mut writer = Client::new(ClientId(1), 0, 0);
        let mut reader = Client::new(ClientId(2), 1, 0);
        held.set_active(true);
        let keyspace = Keyspace::new(1, false);
        let (key, other) = (keyspace.key(b"a"), keyspace.key(b"b"));
        held.note_change(&mut writer, false);
        held.note_access(&mut writer, &key, true);
        held.note_access(&mut reader, &other, false);
        assert!(held.holds(&writer) && !held.holds(&reader));
        let turn = held.end_turn().expect("the turn is awaited");
        assert!(!held.holds_requests(&writer));
        held.note_handed_over();
        assert!(held.holds_requests(&writer));
        held.note_access(&mut reader, &key, false);
        assert!(held.holds(&reader));
        held.note_safe(turn);
        assert!(!held.holds(&writer) && !held.holds(&reader));
        assert_eq!(held.end_turn(), None);
        held.note_change(&mut writer, true);
        held.set_active(false);
        assert!(!held.holds(&writer));
    }
}
