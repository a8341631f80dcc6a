//! Does nodes.conf have each change? Each part of the cluster counts the changes of its saved state
//! (`changes.rs`). [`Store`] asks for a save when the sum has grown, and holds back the votes that
//! wait for a save. `nodes_conf.rs` has the text. The event loop reads and writes the file.
//!
//! Redis exits if it cannot write nodes.conf. By default, this node continues to serve, because its
//! state in memory is correct. This node logs an error and tries again. Meanwhile this node gives
//! no votes, because a restart would forget the votes.
//!
//! Invariants (`Store::check`):
//! 1. The sum of the counts never decreases.
//! 2. The [`Additions`] other than the slot map change only together with the sum. For the lines of
//!    the nodes, the compiler guarantees the same ([`super::Nodes::edit`]).

mod changes;
mod nodes_conf;

pub use self::changes::{ChangeCount, Counted, Urgency};
pub use self::nodes_conf::NodesConfError;
pub(super) use self::nodes_conf::{Additions, IP_BYTES_MAX, LostAddress, NodesConf};
use crate::protocol::leaders::Held;
use crate::protocol::{Action, Notice, Outbox};

/// Pause before the next try after a failed write.
const RETRY_MS: u64 = 1000;
/// Changes with [`Urgency::Later`] wait until the last synced save is this old.
const LATER_MS: u64 = 1000;

/// The state of nodes.conf. Every [`Action::Save`] gets one result, in order.
#[derive(Default)]
pub struct Store {
    /// The changes of the autopilot's text, and the calls of [`Store::request_save`].
    count: ChangeCount,
    /// The sum of all counts at the last [`Action::Save`].
    saved_count: ChangeCount,
    /// When the last synced save was requested.
    synced_ms: u64,
    /// The arguments of the last [`Store::check`].
    checked: Option<(ChangeCount, Additions)>,
    /// Number of requested saves.
    asked: u64,
    /// Number of saves with a result.
    answered: u64,
    /// When to try again. `None` unless the last save has failed.
    retry_ms: Option<u64>,
    /// Each waiting vote, with the number of the save that must be on disk first.
    votes: Vec<(u64, Held)>,
    /// Whether the file still names the former shard of this node.
    is_shard_unsaved: bool,
    /// A text that only the autopilot reads. Empty if there is none.
    autopilot: String,
    is_autopilot_unsynced: bool,
    /// Whether a node of a failover group has written the file that this process has read.
    has_group_file: bool,
}

impl Store {
    /// Call this after a start from a file.
    pub(super) fn restore(&mut self, autopilot: String, has_group_file: bool) {
        self.autopilot = autopilot;
        self.has_group_file = has_group_file;
    }

    /// Requests a save although no part has changed, for example because the file has moved.
    pub fn request_save(&mut self, urgency: Urgency) {
        self.count.note(urgency);
    }

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.count
    }

    /// Whether the file lacks an urgent change. `count` is the sum of the counts of all parts.
    #[inline]
    pub(super) fn is_behind(&self, count: ChangeCount) -> bool {
        count.urgent != self.saved_count.urgent
    }

    /// Asserts that no count has decreased, and that `additions` have changed only with a count.
    pub(super) fn check(&mut self, count: ChangeCount, additions: Additions) {
        if let Some((old_count, old)) = &self.checked {
            assert!(count.urgent >= old_count.urgent, "a count of changes never decreases");
            assert!(count != *old_count || additions == *old, "each saved change is counted");
        }
        self.checked = Some((count, additions));
    }

    /// Whether the last save has failed.
    pub fn has_failed(&self) -> bool {
        self.retry_ms.is_some()
    }

    /// Whether nodes.conf cannot be written, and still names the former shard of this node.
    pub(super) fn has_former_shard(&self) -> bool {
        self.has_failed() && self.is_shard_unsaved
    }

    pub(super) fn has_group_file(&self) -> bool {
        self.has_group_file
    }

    pub(super) fn note_new_shard(&mut self) {
        self.is_shard_unsaved = true;
    }

    /// Holds a vote back until the next save is on the disk.
    pub(super) fn hold(&mut self, vote: Held) {
        self.request_save(Urgency::Sync);
        self.votes.push((self.asked + 1, vote));
    }

    /// Asks for a save if the file lacks a change. The save comes before all other actions.
    pub(super) fn poll(&mut self, count: ChangeCount, now_ms: u64, out: &mut Outbox) {
        let is_due =
            count.later != self.saved_count.later && now_ms.abs_diff(self.synced_ms) >= LATER_MS;
        if (is_due || self.is_behind(count)) && self.retry_ms.is_none_or(|at_ms| now_ms >= at_ms) {
            let fsync = is_due || count.to_sync != self.saved_count.to_sync;
            self.saved_count.urgent = count.urgent;
            if fsync {
                (self.saved_count, self.synced_ms) = (count, now_ms);
            }
            self.asked += 1;
            out.actions.insert(0, Action::Save { fsync });
        }
    }

    /// Processes the result of a save. Returns the votes to send. If the save has failed, the votes
    /// that wait for it are dropped.
    pub(super) fn on_saved(&mut self, ok: bool, now_ms: u64) -> Vec<Held> {
        self.answered = self.asked.min(self.answered + 1);
        let due = self.votes.extract_if(.., |(save, _)| *save <= self.answered);
        let due = due.map(|(_, vote)| vote).collect();
        self.retry_ms = (!ok).then(|| now_ms.saturating_add(RETRY_MS));
        if ok {
            return due;
        }
        log::error!(
            "Cannot write nodes.conf. Until this works, this node gives no votes, and a restart \
             would lose the latest changes. Trying again"
        );
        self.request_save(Urgency::Sync);
        Vec::new()
    }

    pub(super) fn on_synced(&mut self, out: &mut Outbox) {
        // The file also has the changes of the shard protocol that are not counted yet.
        self.checked = None;
        self.is_shard_unsaved = false;
        if std::mem::take(&mut self.is_autopilot_unsynced) {
            out.notify(Notice::StateSynced);
        }
    }

    // ---- the state of the autopilot

    pub fn autopilot_state(&self) -> &str {
        &self.autopilot
    }

    pub fn is_autopilot_state_synced(&self) -> bool {
        !self.is_autopilot_unsynced
    }

    /// Saves a text in nodes.conf at the end of this turn, if the text has changed.
    pub fn set_autopilot_state(&mut self, state: String) {
        if state != self.autopilot {
            (self.autopilot, self.is_autopilot_unsynced) = (state, true);
            self.request_save(Urgency::Sync);
        }
    }

    /// Call this for CLUSTER RESET.
    pub(super) fn reset(&mut self, out: &mut Outbox) {
        self.autopilot.clear();
        self.request_save(Urgency::Sync);
        out.notify(Notice::Reset);
    }
}
