//! Decides when nodes.conf must be saved.
//!
//! Each component counts the changes to its persisted state (`changes.rs`). [`Store`] requests a
//! save when the sum has grown, and holds back votes until that save is done. `nodes_conf.rs`
//! defines the file format, and the event loop performs the I/O.
//!
//! Redis exits if it cannot write nodes.conf. By default we keep serving, because the in-memory
//! state is still correct, and log an error and retry. In the meantime this node does not vote,
//! because a restart would make it forget the vote.
//!
//! Invariants (`Store::check`):
//! 1. The sum of the counts never decreases.
//! 2. The [`Additions`] other than the slot map change only together with the sum. For the lines of
//!    the nodes, the compiler guarantees the same ([`super::Nodes::edit`]).

mod changes;
mod nodes_conf;

pub use self::changes::{ChangeCount, Counted, SaveUrgency};
pub use self::nodes_conf::NodesConfError;
pub(super) use self::nodes_conf::{Additions, IP_BYTES_MAX, LostAddress, NodesConf};
use crate::protocol::leaders::HeldMessage;
use crate::protocol::{AutopilotNotice, ClusterAction, Outbox};

/// Pause before the next try after a failed write.
const RETRY_MS: u64 = 1000;
/// Changes with [`SaveUrgency::Later`] wait until the last synced save is this old.
const LATER_MS: u64 = 1000;

/// The state of nodes.conf. Every [`ClusterAction::Save`] gets one result, in order.
#[derive(Default)]
pub struct Store {
    /// Counts changes to the autopilot's state, and calls of [`Store::request_save`].
    count: ChangeCount,
    /// The sum of all counts at the last [`ClusterAction::Save`].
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
    votes: Vec<(u64, HeldMessage)>,
    /// Whether the file still names the former shard of this node.
    is_shard_unsaved: bool,
    /// The autopilot's state, which is opaque to the cluster. Empty if there is none.
    autopilot: String,
    /// Whether `autopilot` has changed since the last fsync.
    is_autopilot_unsynced: bool,
    /// Whether the file loaded at startup was written by a node of a failover group.
    has_group_file: bool,
}

impl Store {
    /// Call this after a start from a file.
    pub(super) fn restore(&mut self, autopilot: String, has_group_file: bool) {
        self.autopilot = autopilot;
        self.has_group_file = has_group_file;
    }

    /// Requests a save although nothing has changed, for example because the file has moved.
    pub fn request_save(&mut self, urgency: SaveUrgency) {
        self.count.note(urgency);
    }

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.count
    }

    /// Whether the file lacks an urgent change. `count` is the sum over all components.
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
    pub(super) fn hold(&mut self, vote: HeldMessage) {
        self.request_save(SaveUrgency::Sync);
        self.votes.push((self.asked + 1, vote));
    }

    /// Requests a save if the file is out of date. The save is queued ahead of all other actions.
    pub(super) fn poll(&mut self, count: ChangeCount, now_ms: u64, out: &mut Outbox) {
        let is_due =
            count.later != self.saved_count.later && now_ms.abs_diff(self.synced_ms) >= LATER_MS;
        if (is_due || self.is_behind(count)) && self.retry_ms.is_none_or(|at_ms| now_ms >= at_ms) {
            let fsync = is_due || count.to_sync != self.saved_count.to_sync;
            self.saved_count.urgent = count.urgent;
            if fsync {
                self.saved_count = count;
                self.synced_ms = now_ms;
            }
            self.asked += 1;
            out.actions.insert(0, ClusterAction::Save { fsync });
        }
    }

    /// Processes the result of a save. Returns the votes to send. If the save has failed, the votes
    /// that wait for it are dropped.
    pub(super) fn on_saved(&mut self, ok: bool, now_ms: u64) -> Vec<HeldMessage> {
        self.answered = self.asked.min(self.answered + 1);
        let due = self.votes.extract_if(.., |(save, _)| *save <= self.answered);
        let due = due.map(|(_, vote)| vote).collect();

        if ok {
            self.retry_ms = None;
            return due;
        }

        self.retry_ms = Some(now_ms.saturating_add(RETRY_MS));
        log::error!(
            "Cannot write nodes.conf. Until this works, this node gives no votes, and a restart \
             would lose the latest changes. Trying again"
        );
        self.request_save(SaveUrgency::Sync);
        Vec::new()
    }

    /// Call this when the current state has been fsynced.
    pub(super) fn on_synced(&mut self, out: &mut Outbox) {
        // The file also has the changes of the shard protocol that are not counted yet.
        self.checked = None;
        self.is_shard_unsaved = false;
        if std::mem::take(&mut self.is_autopilot_unsynced) {
            out.notify(AutopilotNotice::StateSynced);
        }
    }

    // ---- the state of the autopilot

    pub fn autopilot_state(&self) -> &str {
        &self.autopilot
    }

    pub fn is_autopilot_state_synced(&self) -> bool {
        !self.is_autopilot_unsynced
    }

    /// Stores the autopilot's state. If it changed, nodes.conf is saved at the end of this
    /// iteration.
    pub fn set_autopilot_state(&mut self, state: String) {
        if state != self.autopilot {
            self.autopilot = state;
            self.is_autopilot_unsynced = true;
            self.request_save(SaveUrgency::Sync);
        }
    }

    /// Call this for CLUSTER RESET.
    pub(super) fn reset(&mut self, out: &mut Outbox) {
        self.autopilot.clear();
        self.request_save(SaveUrgency::Sync);
        out.notify(AutopilotNotice::Reset);
    }
}
