//! Elections that keep confirmed writes. With `min-replicas-to-ack N`, a primary replies to a write
//! only after N of its R replicas have it. So any group of R - N + 1 replicas includes one that has
//! the write. A candidate therefore asks the primaries for votes only after R - N + 1 replicas,
//! itself included, have agreed. A replica agrees only if the candidate has at least as much data.
//! After agreeing, the replica disconnects from the old primary and confirms no more of its writes.
//!
//! Agreements use the same packets as votes. Redis replicas ignore vote requests, and Redis ignores
//! votes from replicas.

use super::wire::{Body, Header, Heartbeat, MessageFlags, MessageKind, encode};
use super::{Action, Cluster, Copied, Env, Epoch, Node, NodeId, NodeIndex, Todo};

/// The state that must survive a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Consent {
    /// The elections that this replica has agreed to, at most one for each candidate. Earlier
    /// elections stay in this list, because their candidates can still win.
    pub(super) agreements: Vec<Agreement>,
    /// Whether this replica has not copied the data of its current primary yet. Its data may
    /// contain writes that were never confirmed.
    pub(super) lacks_copy: bool,
    /// The replication offset at which this node has last replaced a primary, or 0.
    pub(super) takeover_offset: u64,
}

/// An election that this replica has agreed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Agreement {
    pub(super) epoch: Epoch,
    pub(super) candidate: NodeId,
}

impl Cluster {
    /// Whether the acknowledgements of a node count for `min-replicas-to-ack`. Only this primary's
    /// replicas count, because only they must agree to a failover. A primary that has just become a
    /// replica still counts the earlier acknowledgements of its shard.
    pub fn confirms_writes(&self, node: NodeIndex) -> bool {
        let (me, node) = (self.me(), &self.nodes[node]);
        node.replica_of == Some(self.myself) || me.is_replica() && node.shard == me.shard
    }

    /// Sends a heartbeat to the new primary, so that this replica can confirm writes at once.
    pub(super) fn greet_primary(&mut self, now_ms: u64) {
        self.todo.remove(Todo::GREET_PRIMARY);
        let link = self.me().replica_of.and_then(|primary| self.nodes[primary].link);
        if let Some(link) = link.filter(|_| self.settings.replicas_to_ack > 0) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    /// The number of other replicas that must agree before this replica asks for votes.
    pub(super) fn agreements_needed(&self, primary: NodeIndex) -> usize {
        // All nodes of the shard except `primary` count, including this node. A former primary may
        // be a replica already, although this node does not know that yet.
        let shard = self.me().shard;
        let shard = self.nodes.iter().filter(|(_, node)| node.shard == shard);
        let replicas = shard.filter(|&(index, _)| index != primary).count();
        match self.settings.replicas_to_ack {
            0 => 0,
            // A manual failover allows this replica to take over, so no agreement is needed.
            _ if self.is_successor() => 0,
            _ if self.is_ahead() => replicas.saturating_sub(1),
            needed => replicas.saturating_sub(needed),
        }
    }

    /// Whether this replica may ask for votes. With `min-replicas-to-ack`, it needs a complete copy
    /// of its primary's data, except in a manual failover.
    pub(super) fn may_be_candidate(&self, env: Env) -> bool {
        let safe = self.settings.replicas_to_ack == 0 || self.is_successor();
        safe || !self.consent.lacks_copy && self.has_confirmed_writes(env)
    }

    /// Whether this replica certainly has all writes that it has confirmed.
    fn has_confirmed_writes(&self, env: Env) -> bool {
        env.copied.age_ms.is_some() && self.run.catch_up_offset.is_none()
    }

    /// Decides whether to agree to the election of another replica of the same primary.
    pub(super) fn on_consent_request(&mut self, candidate: NodeIndex, header: &Header, env: Env) {
        let node = &self.nodes[candidate];
        let (id, epoch) = (node.id, header.current_epoch);
        if self.settings.replicas_to_ack == 0 || node.replica_of != self.me().replica_of {
            return;
        }
        let own = self.run.election.as_ref().and_then(|election| election.epoch());
        let excludes = |other: &Agreement| {
            other.epoch > epoch || other.epoch == epoch && other.candidate != id
        };
        let taken = self.consent.agreements.iter().any(excludes);
        let taken = taken || own.is_some_and(|own| own >= epoch);
        if let Some(why) = self.doubt(header, env).or(taken.then_some("it has another candidate")) {
            log::info!("This node does not agree to the election of {id} for epoch {epoch}: {why}");
            return;
        }
        self.run.election = None;
        // A candidate that asks again has given up its earlier election.
        self.consent.agreements.retain(|earlier| earlier.candidate != id);
        self.consent.agreements.push(Agreement { epoch, candidate: id });
        self.follow_primary();
        self.mark(Todo::SAVE | Todo::FSYNC);
        self.run.saving.promise_vote(id, epoch);
    }

    /// Returns why the sender of a vote request may lack confirmed writes.
    fn doubt(&self, request: &Header, env: Env) -> Option<&'static str> {
        // In a recovery, the candidate compares its data with the primary and all replicas. So if
        // any node still has a write, the candidate has that write, too.
        let asks_all = request.message_flags.contains(MessageFlags::RECOVERY);
        if env.copied.is_loading {
            Some("this node is loading data")
        } else if self.consent.lacks_copy {
            (!asks_all).then_some("this node has not copied its primary yet")
        } else if !self.has_confirmed_writes(env) && !asks_all {
            Some("this node may have lost confirmed writes in a restart or a full sync")
        } else {
            (env.copied.offset > request.offset).then_some("this node has more data")
        }
    }

    /// Whether this node may copy the data of a primary. All elections that this node has agreed to
    /// must allow it.
    pub(super) fn may_follow(&self, primary: NodeIndex) -> bool {
        self.consent.agreements.iter().all(|agreement| self.allows(agreement, primary))
    }

    /// Whether an agreement allows this node to copy the data of a primary. The primary must either
    /// be the candidate or have at least the election's epoch. The candidate may have a smaller
    /// epoch, because it may have won an earlier election.
    fn allows(&self, agreement: &Agreement, primary: NodeIndex) -> bool {
        let Node { id, config_epoch, .. } = &self.nodes[primary];
        let is_winner = *id == agreement.candidate && self.nodes[primary].is_primary();
        *config_epoch >= agreement.epoch || is_winner
    }

    /// Closes the link to a primary whose data this node may not copy.
    pub(super) fn leave_primary(&mut self) {
        if !std::mem::replace(&mut self.run.left, true) {
            self.actions.push(Action::Leave);
        }
    }

    /// Ends the agreements that allow this replica to copy its current primary. Resends the other
    /// agreements to their candidates. If an election has ended, its candidate replies with
    /// FORCE_ACK, and `on_consent` ends the agreement.
    pub(super) fn check_agreements(&mut self) {
        if self.consent.agreements.is_empty() {
            return;
        }
        if self.settings.replicas_to_ack == 0 {
            self.consent.agreements.clear();
            return self.mark(Todo::SAVE);
        }
        let primary = self.me().replica_of;
        let mut agreements = std::mem::take(&mut self.consent.agreements);
        let count = agreements.len();
        agreements.retain(|agreement| !primary.is_some_and(|node| self.allows(agreement, node)));
        if agreements.len() < count {
            self.mark(Todo::SAVE);
        }
        // The agreements must be on disk first. A restart must not forget them.
        let is_saved = !self.unsaved && !self.todo.contains(Todo::SAVE);
        for agreement in agreements.iter().filter(|_| is_saved) {
            if let Some(candidate) = self.nodes.find(&agreement.candidate) {
                self.send_consent(candidate, agreement.epoch, MessageFlags::empty());
            }
        }
        self.consent.agreements = agreements;
    }

    fn send_consent(&mut self, to: NodeIndex, epoch: Epoch, message_flags: MessageFlags) {
        let Some(link) = self.nodes[to].link else { return };
        let header = Header { current_epoch: epoch, message_flags, ..self.header() };
        self.send(link, MessageKind::AuthAck, encode(&header, &Body::AuthAck));
    }

    /// Processes a vote packet from another replica. The flag FORCE_ACK decides the meaning:
    ///
    /// - Without the flag, the other replica agrees to an election that this node has begun.
    /// - With the flag, the other replica reports the end of its own election. This node removes
    ///   its agreement to this election.
    ///
    /// Returns true if the other replica agrees to the current election of this node.
    pub(super) fn on_consent(&mut self, replica: NodeIndex, header: &Header) -> bool {
        let (id, epoch) = (self.nodes[replica].id, header.current_epoch);
        if header.message_flags.contains(MessageFlags::FORCE_ACK) {
            let ended = Agreement { epoch, candidate: id };
            if self.consent.agreements.extract_if(.., |agreement| *agreement == ended).count() > 0 {
                self.mark(Todo::SAVE | Todo::FSYNC);
            }
            return false;
        }
        let election = self.run.election.as_ref();
        let current = election.and_then(|election| election.epoch()) == Some(epoch);
        if !current && self.me().is_replica() {
            // This node has lost the election, or does not remember it after a restart.
            self.send_consent(replica, epoch, MessageFlags::FORCE_ACK);
        }
        current
    }

    /// Notes that this node copies the data of another primary from now on.
    pub(super) fn note_new_primary(&mut self, primary: NodeIndex) {
        let id = self.nodes[primary].id;
        // If this replica has agreed to the election of the new primary, its history is a prefix of
        // the new primary's history.
        let has_agreed = self.consent.agreements.iter().any(|other| other.candidate == id);
        self.consent.lacks_copy |= !has_agreed;
        self.mark(Todo::GREET_PRIMARY);
    }

    /// Notes when this node has a complete copy of its current primary's data.
    pub(super) fn note_complete_copy(&mut self, env: Env) {
        let Copied { offset, age_ms, .. } = env.copied;
        self.run.catch_up_offset.take_if(|wanted| age_ms.is_some() && offset >= *wanted);
        // Until the event loop follows the new primary, `env` describes the copy of the old one.
        let follows = !self.run.left
            && !self.actions.iter().any(|action| matches!(action, Action::Follow(_)));
        if self.consent.lacks_copy && follows && env.copied.age_ms.is_some() {
            self.consent.lacks_copy = false;
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
    }
}
