//! Holds a reply until the changes that it reveals are committed. Replies wait only if the
//! append-only file is on or `min-replicas-to-ack` is set. The commit point is the offset of the
//! log up to which the file and enough replicas have all changes (`release::commit_point`). So a
//! killed process loses only changes that no client has seen. With `appendfsync everysec` or `no`,
//! a power loss can still lose a committed change.
//!
//! All changes of one turn of the event loop are committed together, so a client only stores the
//! number of a turn. A turn is running, then ended, then submitted to the file and the replicas,
//! and then committed.
//!
//! - The reply to a write waits for its own turn.
//! - The reply to a read waits for the last change of its keys (`changed_keys`). Expiry and
//!   eviction are such changes, too.
//! - KEYS, SCAN and similar commands wait for all changes. INFO and MONITOR never wait.
//! - On the node of its publisher, a message waits for the publisher's changes
//!   (`clients::held_messages`). Other nodes deliver it at once.
//! - In a shard with members, a read on a replica waits for all changes that the replica has. So
//!   does a read after a start, because the commit point is unknown then.
//! - No reply waits for changes of clients on a writable replica, which are not in the log.
//!
//! With `min-replicas-to-ack`, the log is the only way in which data changes. So a key has expired
//! only when the log has its deletion: the next primary may have another clock. `due_keys` decides
//! about reads on a replica that lacks this deletion.
//!
//! Invariants ([`Durability::check`]):
//! - Turns are committed in order, and only after their end.
//! - The commit of the whole log ends each wait. So the last ended turn is committed or listed, and
//!   no listed turn ends beyond the log.
//! - A key counts as changed only until its turn is committed.
//!
//! This file notes what a reply reveals. `release` ends the waits, and `quorum` counts replicas.
//! `readiness` decides about requests that arrive while a shard cannot commit. `voucher` tells
//! the next run of a member whether its files have all confirmed writes.

mod changed_keys;
mod due_keys;
mod quorum;
mod readiness;
mod release;
mod voucher;

use std::collections::VecDeque;

use storage::keyspace::Key;
use storage::log::Log;

use self::changed_keys::ChangedKeys;
pub use self::due_keys::DueKeys;
pub use self::quorum::Quorum;
pub use self::readiness::Readiness;
pub use self::readiness::{NOT_SERVING_READS, NOT_SERVING_WRITES};
pub use self::release::{NOT_IN_FILE, UNCOMMITTED, is_uncommitted};
pub use self::voucher::{Cover, Loaded, Voucher};
use crate::clients::Client;

#[derive(Debug, Default)]
pub struct Durability {
    /// Whether replies wait at all. Every logged command reads this.
    is_active: bool,
    /// The number of the running turn. The first number is 1. If no reply waits for the changes of
    /// a turn, the next turn has the same number.
    turn: u64,
    /// Whether replies wait for the changes of the running turn.
    is_awaited: bool,
    /// The ended turns that are not committed, each with the offset of the log at its end.
    uncommitted: VecDeque<(u64, u64)>,
    /// The last turn whose changes went to the append-only file and the replicas.
    submitted_turn: u64,
    committed_turn: u64,
    /// The number of clients whose changes are not submitted yet.
    writers: u32,
    changed: ChangedKeys,
    /// The last turn with a change that names no keys, such as FLUSHALL or FUNCTION LOAD.
    keyless_turn: u64,
    /// The tokens of clients with the flag `HELD`, in the order in which they began to wait.
    held: Vec<usize>,
    /// The tokens of clients with the flag `HELD_MESSAGES`.
    receivers: Vec<usize>,
    /// Whether clients in `held` may have committed replies.
    may_release: bool,
    released: VecDeque<usize>,
    /// When this node lost contact with the required replicas.
    cut_off_since_ms: Option<u64>,
    /// The committed turn while clients wait, and since when it has not changed.
    stall: Option<(u64, u64)>,
    /// On a replica: where the last change of the running turn ends in the log.
    copied_end: Option<u64>,
    /// Since when the shard has been unable to serve requests.
    unready_since_ms: Option<u64>,
    /// What the shard could do when a request began to wait for it.
    postponed: Option<Readiness>,
    pub due_keys: DueKeys,
}

impl Durability {
    pub fn new() -> Self {
        Durability { turn: 1, ..Durability::default() }
    }

    /// Switches the waiting of replies on or off. At each switch, all earlier changes count as
    /// committed.
    pub fn set_active(&mut self, is_active: bool) {
        if is_active != self.is_active {
            self.is_active = is_active;
            self.changed = ChangedKeys::default();
            self.committed_turn = self.turn;
            self.turn += 1;
        }
    }

    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Ends a turn. Returns whether replies wait for its changes. `is_submitted` is false if the
    /// append-only file gets the changes together with those of the next turn.
    #[inline]
    pub fn end_turn(&mut self, log: &Log, is_submitted: bool) -> bool {
        let is_awaited = std::mem::take(&mut self.is_awaited);
        if is_awaited {
            let copied_end = self.copied_end.take();
            if copied_end.is_some() && self.held.is_empty() && self.receivers.is_empty() {
                // A replica learns the commit point rarely while no client waits.
                self.uncommitted.pop_back();
            }
            self.uncommitted.push_back((self.turn, copied_end.unwrap_or(log.end())));
            self.turn += 1;
        }
        if is_submitted {
            self.submitted_turn = self.turn - 1;
        }
        is_awaited
    }

    #[inline]
    pub fn has_uncommitted_turns(&self) -> bool {
        !self.uncommitted.is_empty()
    }

    /// A number that grows with each commit.
    pub fn committed_turn(&self) -> u64 {
        self.committed_turn
    }

    /// The offset of the log that the next commit needs, if a change waits.
    pub fn next_commit_offset(&self) -> Option<u64> {
        self.uncommitted.front().map(|&(_, end)| end)
    }

    /// Like [`Durability::has_uncommitted_turns`], but the running turn counts, too.
    #[inline]
    pub fn has_uncommitted_changes(&self) -> bool {
        self.is_awaited || self.has_uncommitted_turns()
    }

    /// Whether the whole output of a client must wait, because one of its replies waits.
    #[inline]
    pub fn holds(&self, client: &Client) -> bool {
        client.waits_for_turn > self.committed_turn
    }

    /// Whether a reply or a push message of a client must wait.
    pub fn holds_any_output(&self, client: &Client) -> bool {
        client.last_revealed_turn() > self.committed_turn
    }

    /// Whether the next request of a client must wait until the client's earlier replies are sent.
    /// A client with held replies may keep running requests at first. It must stop once the changes
    /// behind these replies are submitted to the file and the replicas. Until then, the client's
    /// new changes can be submitted together with its earlier changes.
    #[inline]
    pub fn holds_requests(&self, client: &Client) -> bool {
        self.holds(client) && client.waits_for_turn <= self.submitted_turn
    }

    /// Notes that a client has read or changed a key. The client's reply waits until the last
    /// change of the key is committed. For a change, also call [`Durability::note_change`].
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
    /// function libraries is committed.
    pub fn note_function_access(&self, client: &mut Client) {
        client.waits_for_turn = client.waits_for_turn.max(self.keyless_turn);
    }

    /// Notes that the client's reply depends on keys that are not known here. The reply waits until
    /// all changes so far are committed.
    pub fn note_any_access(&mut self, client: &mut Client) {
        if self.is_active() {
            let last = if self.is_awaited { self.turn } else { self.turn - 1 };
            client.waits_for_turn = client.waits_for_turn.max(last);
        }
    }

    /// Notes that a client has changed something. The client's reply waits until this turn is
    /// committed. With `any_key`, replies to later reads of any key wait for this turn, too.
    #[inline]
    pub fn note_change(&mut self, client: &mut Client, any_key: bool) {
        if client.waits_for_turn <= self.submitted_turn {
            self.writers = self.writers.saturating_add(1);
        }
        client.waits_for_turn = self.turn;
        self.is_awaited = true;
        if any_key {
            self.keyless_turn = self.turn;
        }
    }

    /// Notes a change that no client has made. Replies to all later reads wait for this turn.
    pub fn note_own_change(&mut self) {
        if self.is_active {
            (self.is_awaited, self.keyless_turn, self.copied_end) = (true, self.turn, None);
        }
    }

    /// Notes a change of the log for which no read waits.
    pub fn note_unread_change(&mut self) {
        self.is_awaited |= self.is_active;
    }

    /// Notes that the node has removed a key or fields of it by itself. Replies to later reads of
    /// this key wait for this turn.
    pub fn note_removal(&mut self, key: &Key<'_>) {
        debug_assert!(self.is_active);
        self.changed.add(key.hash(), self.turn);
        self.is_awaited = true;
    }

    /// Notes that a replica has run changes of its primary, which end at `offset`.
    pub fn note_copied_change(&mut self, offset: u64) {
        self.note_own_change();
        self.copied_end = Some(offset);
    }

    /// The offset whose commit would release all clients that wait now.
    pub fn awaited_offset(&self) -> Option<u64> {
        let has_waiters = !self.held.is_empty() || !self.receivers.is_empty();
        if has_waiters { self.uncommitted.back().map(|&(_, end)| end) } else { None }
    }

    /// Returns the number of clients that have changed something since the last call.
    pub fn take_writers(&mut self) -> u32 {
        std::mem::take(&mut self.writers)
    }

    /// Returns the number of the running turn. A message about a change of this turn waits until
    /// the turn is committed. Returns 0 if replies do not wait.
    pub fn turn_for_message(&mut self) -> u64 {
        if !self.is_active() {
            return 0;
        }
        self.is_awaited = true;
        self.turn
    }

    /// Asserts the invariants at the end of a turn.
    pub fn check(&self, log: &Log) {
        assert!(self.committed_turn.max(self.submitted_turn) < self.turn, "the turn still runs");
        assert!(self.uncommitted.iter().is_sorted_by(|a, b| a.0 < b.0), "turns end in order");
        let is_in_log = self.uncommitted.iter().all(|&(_, end)| end <= log.end());
        assert!(is_in_log, "the commit point can reach the end of each turn");
        let listed = self.uncommitted.back().map_or(0, |&(turn, _)| turn);
        let last = if self.is_awaited { self.turn } else { listed.max(self.committed_turn) };
        assert!(last >= self.keyless_turn.max(self.turn - 1), "a commit ends each wait");
        let is_pending = |turn| self.committed_turn < turn && turn <= last;
        assert!(self.changed.outer_turns().all(is_pending), "a changed key awaits a commit");
    }
}

#[cfg(test)]
mod tests {
    use storage::keyspace::Keyspace;

    use super::*;
    use crate::clients::ClientId;

    #[test]
    fn a_reply_waits_for_the_turn_that_it_shows() {
        let mut held = Durability::new();
        let mut writer = Client::new(ClientId(1), 0, 0);
        let mut reader = Client::new(ClientId(2), 1, 0);
        held.set_active(true);
        let keyspace = Keyspace::new(1, false);
        let (key, other) = (keyspace.key(b"a"), keyspace.key(b"b"));
        held.note_change(&mut writer, false);
        held.note_access(&mut writer, &key, true);
        held.note_access(&mut reader, &other, false);
        assert!(held.holds(&writer) && !held.holds(&reader));
        let (log, turn) = (Log::default(), held.turn);
        assert!(held.end_turn(&log, false));
        assert!(!held.holds_requests(&writer));
        assert!(!held.end_turn(&log, true));
        assert!(held.holds_requests(&writer));
        held.note_access(&mut reader, &key, false);
        assert!(held.holds(&reader));
        held.commit_turn(turn);
        assert!(!held.holds(&writer) && !held.holds(&reader));
        assert!(!held.has_uncommitted_turns());
        held.note_change(&mut writer, true);
        held.set_active(false);
        assert!(!held.holds(&writer));
    }
}
