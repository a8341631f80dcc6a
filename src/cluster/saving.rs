//! The work of the cluster at the end of each turn of the event loop: continues a failover, updates
//! the cluster state, and saves nodes.conf. Votes are sent after they are saved.
//!
//! Redis exits if it cannot write nodes.conf. By default, this node continues to serve, because its
//! state in memory is correct. It logs an error, tries again, and gives no votes, because it would
//! forget them after a restart.

use super::node::Program;
use super::voters::Known;
use super::wire::{Body, Header, MessageKind, encode};
use super::{Action, Cluster, Env, Epoch, NodeId, Todo};

/// Pause before the next try after a failed write.
const RETRY_MS: u64 = 1000;

/// Counts saves, and keeps the votes that wait for a save. Every [`Action::Save`] gets one result,
/// in order.
#[derive(Debug, Default)]
pub(super) struct Saving {
    /// Number of requested saves.
    asked: u64,
    /// Number of saves with a result.
    answered: u64,
    /// When to try again after a failure.
    retry_ms: u64,
    /// For each waiting vote: the number of the save that must be on disk first, the candidate, the
    /// epoch of the vote, and the records that the candidate has.
    votes: Vec<(u64, NodeId, Epoch, Known)>,
}

impl Saving {
    /// Sends a vote after the next save.
    pub(super) fn promise_vote(&mut self, to: NodeId, epoch: Epoch, known: Known) {
        self.votes.push((self.asked + 1, to, epoch, known));
    }
}

impl Cluster {
    /// Does the work that this turn's events requested (Redis: clusterBeforeSleep). A save is
    /// performed before all queued packets are sent.
    pub fn before_sleep(&mut self, env: Env) {
        if self.todo.contains(Todo::POSTPONED) {
            self.receive_postponed(env);
        }
        self.update_offset(env);
        self.log_left_shard(env);
        if self.todo.contains(Todo::UPDATE_STATE) {
            self.update_state(env.now_ms);
        }
        if self.todo.contains(Todo::SHARD) {
            self.leave_shared_shard_id();
        }
        if self.todo.contains(Todo::FAILOVER) {
            self.continue_failover(env);
        }
        if self.todo.contains(Todo::SHARD) {
            self.poll_shard(env);
        }
        self.note_shard_change();
        self.poll_transfers(env);
        self.follow_primary();
        if self.todo.contains(Todo::GREET_PRIMARY) {
            self.greet_primary(env.now_ms);
        }
        if self.todo.contains(Todo::UPDATE_STATE) {
            self.update_state(env.now_ms);
        }
        let waits = self.unsaved && env.now_ms < self.run.saving.retry_ms;
        if self.todo.contains(Todo::SAVE) && !waits {
            let fsync = self.todo.contains(Todo::FSYNC);
            self.todo.remove(Todo::SAVE | Todo::FSYNC);
            self.run.saving.asked += 1;
            self.actions.insert(0, Action::Save { fsync });
        }
    }

    /// Whether nodes.conf lacks a change, so that [`Cluster::before_sleep`] must precede a reply.
    #[inline]
    pub fn wants_save(&self) -> bool {
        self.todo.contains(Todo::SAVE)
    }

    /// Requests a save for the shard protocol. Without members, nothing waits for the save.
    pub(super) fn note_shard_change(&mut self) {
        match self.shard.is_dirty() {
            true if self.is_governed() => self.mark(Todo::SAVE | Todo::FSYNC),
            true => self.shard.on_saved(),
            false => {}
        }
    }

    /// Call this right after the text of [`Cluster::to_nodes_conf`] has reached the disk.
    pub fn note_synced(&mut self) {
        self.run.is_shard_unsaved = false;
        self.relay.on_synced();
        if std::mem::take(&mut self.entries.is_unsaved) {
            // The next turn confirms the entries.
            self.mark(Todo::SHARD);
        }
        if self.shard.is_dirty() {
            self.shard.on_saved();
            self.mark(Todo::SHARD | Todo::FAILOVER);
            self.follow_primary();
        }
    }

    /// Processes the result of a save. `ok` is whether nodes.conf was written. If not, the votes
    /// that wait for this save are not sent.
    pub fn note_saved(&mut self, ok: bool, now_ms: u64) {
        let saving = &mut self.run.saving;
        saving.answered = saving.asked.min(saving.answered + 1);
        let answered = saving.answered;
        let due: Vec<_> = saving.votes.extract_if(.., |(save, ..)| *save <= answered).collect();
        if ok {
            self.unsaved = false;
            due.into_iter().for_each(|(_, to, epoch, known)| self.send_vote(to, epoch, &known));
            return;
        }
        saving.retry_ms = now_ms.saturating_add(RETRY_MS);
        log::error!(
            "Cannot write nodes.conf. Until this works, this node gives no votes, and a restart \
             would lose the latest changes. Trying again"
        );
        self.unsaved = true;
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Sends a vote (Redis: clusterSendFailoverAuth). Its epoch is that of the request, although
    /// this node may have learned of a later epoch since.
    fn send_vote(&mut self, to: NodeId, epoch: Epoch, known: &Known) {
        let Some(index) = self.nodes.find(&to) else { return };
        let node = &self.nodes[index];
        // The link to a candidate that has just restarted may not be open yet.
        let is_open = |link: &_| self.links.get(*link).is_some_and(|link| link.connected);
        let records =
            if node.program == Program::Other { None } else { self.records_message(known) };
        let link = match records {
            Some(_) => self.link_for_messages(index),
            None => node.link.filter(is_open).or(node.inbound),
        };
        let Some(link) = link else { return };
        // The vote never arrives without the records, because both use one link.
        records.iter().for_each(|records| self.send_message_on(link, &self.header(), records));
        let header = Header { current_epoch: epoch, ..self.header() };
        self.send(link, MessageKind::AuthAck, encode(&header, &Body::AuthAck));
    }
}
