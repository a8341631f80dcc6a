//! Holds back each reply until the changes that it reveals are committed.
//!
//! Replies wait only if the AOF is enabled or `min-replicas-to-ack` is set. The *commit point* is
//! the log offset up to which both the AOF and enough replicas have every change
//! (`release::commit_point`). Since no reply gets ahead of it, a killed process loses only changes
//! that no client has seen. With `appendfsync everysec` or `no`, a power loss can still lose a
//! committed change.
//!
//! All changes of one event-loop iteration (a *turn*) are committed together, so a client only has
//! to remember the number of the turn that it waits for. A turn runs, ends, is submitted to the AOF
//! and the replicas, and is finally committed.
//!
//! # What a reply waits for
//!
//! - The reply to a write waits for its own turn.
//! - The reply to a read waits for the last change to its keys (`changed_keys`), which may also be
//!   an expiry or an eviction.
//! - KEYS, SCAN and similar commands wait for all changes. INFO and MONITOR never wait.
//! - On the publisher's node, a Pub/Sub message waits for the publisher's changes
//!   (`clients::held_messages`). Other nodes deliver it immediately.
//! - In quorum mode, a read on a replica waits for all changes that the replica has. So does a read
//!   after startup, when the commit point is still unknown.
//! - With `cluster-quorum-reads`, every reply of a primary that uses keys waits for its own turn.
//! - Nothing waits for the writes of clients on a writable replica, because those are not logged.
//!
//! With `min-replicas-to-ack`, data changes only through the log. In particular, a key has expired
//! only once its deletion is logged, because the next primary's clock may differ. `due_keys`
//! handles reads on a replica that has not received that deletion yet.
//!
//! # Invariants
//!
//! [`Durability::check`] asserts these:
//!
//! - Turns are committed in order, and only after they have ended.
//! - Committing the whole log ends every wait. The last ended turn is therefore either committed or
//!   in `uncommitted`, and no turn in that list ends beyond the log.
//! - A key counts as changed only until its turn is committed.
//!
//! # Files
//!
//! This file records what each reply reveals. `release` ends the waits, and `quorum` counts
//! replicas. `readiness` handles requests that arrive while a shard cannot commit. `marker` lets a
//! restarted member prove that its files contain every write that it has confirmed.
//! `disk_monitor` notices when changes keep waiting for the disk.

mod changed_keys;
mod disk_monitor;
mod due_keys;
mod marker;
mod quorum;
mod readiness;
mod release;

use std::collections::VecDeque;

use base::io::clock::PauseDetector;
use clients::Client;
use storage::keyspace::Key;
use storage::log::Log;

use self::changed_keys::ChangedKeys;
pub use self::disk_monitor::{AofProgress, DiskMonitor};
pub use self::due_keys::DueKeys;
pub use self::marker::{CoveredFile, DurabilityMarker, LoadedFrom};
pub use self::quorum::Quorum;
pub use self::readiness::{NOT_SERVING_READS, NOT_SERVING_WRITES, Readiness};
pub use self::release::{NOT_IN_FILE, UNCOMMITTED, commit_point, is_uncommitted};

/// Tracks which changes are committed, and which clients are waiting for a commit.
#[derive(Debug, Default)]
pub struct Durability {
    /// Whether replies wait at all. Checked by every logged command.
    is_active: bool,
    /// The number of the running turn, starting at 1. It only advances after a turn whose changes
    /// are awaited.
    turn: u64,
    /// Whether replies wait for the changes of the running turn.
    is_awaited: bool,
    /// Turns that have ended but are not committed, each with the log offset at its end.
    uncommitted: VecDeque<(u64, u64)>,
    /// The last turn whose changes were submitted to the AOF and the replicas.
    submitted_turn: u64,
    /// The last turn whose changes are committed.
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
    /// The tokens of clients that have left `held`, and whose replies must be sent now.
    released: VecDeque<usize>,
    /// When this node lost contact with the required replicas.
    cut_off_since_ms: Option<u64>,
    /// While clients are waiting: the committed turn, and the time since which it has not advanced.
    stall: Option<(u64, u64)>,
    /// On a replica: where the last change of the running turn ends in the log.
    copied_end: Option<u64>,
    /// Since when the shard has been unable to serve requests.
    unready_since_ms: Option<u64>,
    /// The shard's readiness when a request began to wait for it.
    postponed: Option<Readiness>,
    /// Whether the log has a PING for confirming reads that no replica can have received yet.
    has_unsent_ping: bool,
    pub due_keys: DueKeys,
    pub disk_monitor: DiskMonitor,
    pub pause_detector: PauseDetector,
}

impl Durability {
    pub fn new() -> Self {
        Durability { turn: 1, ..Durability::default() }
    }

    /// Enables or disables holding replies. Each switch treats all earlier changes as committed.
    #[inline]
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

    /// Ends a turn, and returns whether replies wait for its changes. `is_submitted` is false if
    /// the AOF will receive the changes together with those of the next turn.
    #[inline]
    pub fn end_turn(&mut self, log: &Log, is_submitted: bool) -> bool {
        let is_awaited = std::mem::take(&mut self.is_awaited);

        if is_awaited {
            let copied_end = self.copied_end.take();
            if copied_end.is_some() && self.held.is_empty() && self.receivers.is_empty() {
                // While no client is waiting, a replica rarely learns the commit point. Merge this
                // turn with the previous one, so that the list does not grow.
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

    /// The log offset that the next commit has to reach, if any turn is uncommitted.
    pub fn next_commit_offset(&self) -> Option<u64> {
        self.uncommitted.front().map(|&(_, end)| end)
    }

    /// Like [`Durability::has_uncommitted_turns`], but includes the running turn.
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

    /// Whether a client's next request must wait until its earlier replies have been sent.
    ///
    /// A client with held replies may keep running requests as long as its new changes can be
    /// submitted together with the earlier ones. It has to stop once those have been submitted to
    /// the AOF and the replicas.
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

    /// Makes a client's reply wait until a quorum has confirmed a part of the log that is sent
    /// after this call. That proves, without any clock, that this node was still the primary when
    /// the request ran (`cluster-quorum-reads`).
    pub fn confirm_with_quorum(&mut self, client: &mut Client, log: &mut Log) {
        if !std::mem::replace(&mut self.has_unsent_ping, true) {
            log.send_to_replicas(&[b"PING"]);
        }
        client.waits_for_turn = self.turn;
        self.is_awaited = true;
    }

    /// Call this before sending the log to the replicas.
    #[inline]
    pub fn note_log_sent(&mut self) {
        self.has_unsent_ping = false;
    }

    /// Notes a change that the node made on its own. Replies to all later reads wait for this turn.
    pub fn note_own_change(&mut self) {
        if self.is_active {
            self.is_awaited = true;
            self.keyless_turn = self.turn;
            self.copied_end = None;
        }
    }

    /// Notes an addition to the log that has to be committed, but that no read waits for.
    pub fn note_unread_change(&mut self) {
        self.is_awaited |= self.is_active;
    }

    /// Notes that the node has expired or evicted a key, or expired some of its fields. Replies to
    /// later reads of this key wait for this turn.
    pub fn note_removal(&mut self, key: &Key<'_>) {
        debug_assert!(self.is_active);
        self.changed.add(key.hash(), self.turn);
        self.is_awaited = true;
    }

    /// Notes that this replica has applied changes from its primary up to the log offset `offset`.
    pub fn note_copied_change(&mut self, offset: u64) {
        self.note_own_change();
        self.copied_end = Some(offset);
    }

    /// The offset whose commit would release all currently waiting clients.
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

        let last_ended = self.uncommitted.back().map_or(0, |&(turn, _)| turn);
        let last_committable =
            if self.is_awaited { self.turn } else { last_ended.max(self.committed_turn) };
        assert!(
            last_committable >= self.keyless_turn.max(self.turn - 1),
            "a commit ends each wait"
        );

        let is_pending = |turn| self.committed_turn < turn && turn <= last_committable;
        assert!(self.changed.outer_turns().all(is_pending), "a changed key awaits a commit");
    }
}

#[cfg(test)]
mod tests {
    use clients::ClientId;
    use storage::keyspace::Keyspace;

    use super::*;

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
