//! nodes.conf. [`Store`] decides when the file is saved, and holds back the votes that wait for a
//! save. `nodes_conf.rs` has the text. The event loop reads and writes the file itself.
//!
//! Redis exits if it cannot write nodes.conf. By default, this node continues to serve, because its
//! state in memory is correct. It logs an error, tries again, and gives no votes, because it would
//! forget them after a restart.

mod nodes_conf;

pub use self::nodes_conf::NodesConfError;
pub(super) use self::nodes_conf::{Additions, IP_BYTES_MAX, LostAddress, NodesConf};

use crate::cluster::leaders::Vote;
use crate::cluster::{Action, Notice, Outbox, Todo};

/// Pause before the next try after a failed write.
const RETRY_MS: u64 = 1000;

/// The state of nodes.conf. Every [`Action::Save`] gets one result, in order.
#[derive(Debug, Default)]
pub struct Store {
    /// Number of requested saves.
    asked: u64,
    /// Number of saves with a result.
    answered: u64,
    /// When to try again. `None` unless the last save has failed.
    retry_ms: Option<u64>,
    /// Each waiting vote, with the number of the save that must be on disk first.
    votes: Vec<(u64, Vote)>,
    /// Whether the file still names the former shard of this node.
    is_shard_unsaved: bool,
    /// A text that only the autopilot reads. Empty if there is none.
    autopilot: String,
    is_autopilot_unsynced: bool,
    /// Whether a node of a failover group has written the file that this process has read.
    has_group_file: bool,
}

impl Store {
    /// The state after a start from a file.
    pub(super) fn restore(autopilot: String, has_group_file: bool) -> Store {
        Store { autopilot, has_group_file, ..Store::default() }
    }

    /// Whether the last save has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.retry_ms.is_some()
    }

    /// Whether a restart could bring this node back into its former shard, and will for some time.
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
    pub(super) fn hold(&mut self, vote: Vote) {
        self.votes.push((self.asked + 1, vote));
    }

    /// Asks for a save if the file lacks a change. The save comes before all other actions.
    pub(super) fn poll(&mut self, now_ms: u64, out: &mut Outbox) {
        if out.todo.contains(Todo::SAVE) && self.retry_ms.is_none_or(|at_ms| now_ms >= at_ms) {
            let fsync = out.todo.contains(Todo::FSYNC);
            out.todo.remove(Todo::SAVE | Todo::FSYNC);
            self.asked += 1;
            out.actions.insert(0, Action::Save { fsync });
        }
    }

    /// Processes the result of a save. Returns the votes to send. If the save has failed, the votes
    /// that wait for it are dropped.
    pub(super) fn on_saved(&mut self, ok: bool, now_ms: u64, out: &mut Outbox) -> Vec<Vote> {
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
        out.mark(Todo::SAVE | Todo::FSYNC);
        Vec::new()
    }

    pub(super) fn on_synced(&mut self, out: &mut Outbox) {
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

    pub(super) fn set_autopilot_state(&mut self, state: String, out: &mut Outbox) {
        if state != self.autopilot {
            (self.autopilot, self.is_autopilot_unsynced) = (state, true);
            out.mark(Todo::SAVE | Todo::FSYNC);
        }
    }

    /// Call this for CLUSTER RESET.
    pub(super) fn reset(&mut self, out: &mut Outbox) {
        self.autopilot.clear();
        out.notify(Notice::Reset);
    }
}
