//! How the nodes learn the newest term of each shard, and how a replaced primary learns of its end.
//! `leaders/` says what follows from the terms. A shard has no term before its first election.

use super::leaders::Title;
use super::message::Message;
use super::wire::Header;
use super::{Cluster, Env, Epoch, KeyState, NodeId, NodeIndex, ShardId, State, Todo};
use crate::shard::Term;
use crate::slot_map::Terms;

impl Cluster {
    pub(super) fn term_of(&self, shard: ShardId) -> Option<Term<NodeId>> {
        self.shards.get(&shard)?.term
    }

    /// The epoch of the term in which a node is the primary of its shard, or 0.
    pub(super) fn term_epoch_of(&self, node: NodeIndex) -> u64 {
        let node = &self.nodes[node];
        self.term_of(node.shard).filter(|term| term.primary == node.id).map_or(0, |term| term.epoch)
    }

    pub(super) fn title_of(&self, index: NodeIndex) -> Title<'_> {
        let (term_epoch, has_slots) = (self.term_epoch_of(index), self.slots.count_of(index) > 0);
        Title { node: &self.nodes[index], term_epoch, has_slots }
    }

    /// The present primary of the shard of a node, as far as this node knows.
    pub fn leader_of(&self, node: NodeIndex) -> NodeIndex {
        self.leaders.primary(self.nodes[node].shard).or(self.primary_of(node)).unwrap_or(node)
    }

    /// Whether this primary without members has heard of a newer term, but not of its winner.
    pub(super) fn is_replaced(&self) -> bool {
        let known = self.slot_states.map().terms().of(self.me().shard);
        self.me().is_primary() && !self.has_members() && known > self.term_epoch_of(self.myself)
    }

    /// Makes `term` the newest term of `shard`.
    pub(super) fn set_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        self.shards.entry(shard).or_default().term = Some(term);
        self.current_epoch.0 = self.current_epoch.0.max(term.epoch);
        self.slot_states.change(|map| map.learn_terms(&Terms([(shard, term.epoch)].into())));
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE | Todo::SHARD | Todo::LEADERS);
    }

    /// Processes the term in a heartbeat from a node of `shard`. Returns false if the role in the
    /// heartbeat belongs to an older term.
    pub(super) fn process_term(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        shard: ShardId,
        env: Env,
    ) -> bool {
        let Some(extra) = header.extra else { return true };
        let primary = header.replica_of.unwrap_or(header.sender);
        let term = (extra.term_epoch > 0).then_some(Term { epoch: extra.term_epoch, primary });
        if let Some(term) = term {
            self.on_term(shard, term, env);
        }
        let newer = self.term_of(shard).filter(|&known| Some(known) > term);
        let is_in_shard = |&it: &NodeIndex| it == sender || self.nodes[it].shard == shard;
        let winner = newer.and_then(|it| self.nodes.find(&it.primary)).filter(is_in_shard);
        let Some((newer, winner)) = newer.zip(winner) else {
            if header.replica_of.is_none() {
                self.tell_of_lost_successor(sender, shard, extra.term_epoch);
            }
            return true;
        };
        let config_epoch = self.nodes[winner].config_epoch;
        self.send_message(sender, &Message::Leader { shard, term: newer, config_epoch });
        header.replica_of.is_some() && winner != sender
    }

    /// Tells a primary with the term `epoch` that it was replaced by a node that is no longer in its
    /// shard. No heartbeat names the newer term any more.
    fn tell_of_lost_successor(&mut self, primary: NodeIndex, shard: ShardId, epoch: u64) {
        let newest = self.slot_states.map().terms().of(shard);
        // A node that is cut off, or has just started, may lack a still newer term.
        if newest <= epoch || self.state != State::Ok {
            return;
        }
        // The map names no winners, so any other node of the shard could be the winner.
        let knows_winner = self.term_of(shard).is_some_and(|term| term.epoch == newest);
        if knows_winner || self.nodes.iter().all(|(it, node)| it == primary || node.shard != shard)
        {
            self.send_map(primary, false);
            self.send_message(primary, &Message::Replaced { shard, epoch: Epoch(newest) });
        }
    }

    /// Processes the news that `term` has begun in `shard`.
    pub(super) fn on_term(&mut self, shard: ShardId, term: Term<NodeId>, env: Env) {
        if Some(term) <= self.term_of(shard) {
            return;
        }
        if term.primary != self.me().id {
            self.on_new_term(shard, term);
        } else if shard == self.me().shard {
            self.resume_term(term, env);
        }
    }

    pub(super) fn on_leader(&mut self, shard: ShardId, term: Term<NodeId>, epoch: Epoch, env: Env) {
        self.on_term(shard, term, env);
        if let Some(winner) = self.nodes.find(&term.primary).filter(|&it| it != self.myself) {
            self.raise_config_epoch(winner, epoch);
        }
    }

    /// Notes that another node has won a term of `shard` that is newer than the known one.
    pub(super) fn on_new_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        let Some(new) = self.nodes.find(&term.primary).filter(|&new| new != self.myself) else {
            return;
        };
        self.set_term(shard, term);
        // A replica and its primary change their shard only together, and not on hearsay.
        if self.me().replica_of != Some(new) || shard == self.me().shard {
            self.set_as_primary(new);
            self.nodes[new].shard = shard;
        }
        if shard == self.me().shard {
            self.follow_successor();
            if self.me().replica_of == Some(new) {
                self.shard.on_term(term);
                self.restart_manual_failover();
            }
        }
    }

    /// Follows the node that has replaced this node or its primary, if there is one.
    pub(super) fn follow_successor(&mut self) {
        let present = self.primary_of(self.myself).unwrap_or(self.myself);
        let others = self.nodes.iter().filter(|&(index, node)| {
            index != self.myself && node.shard == self.me().shard && !node.in_handshake()
        });
        let newest = others.fold(present, |newest, (index, _)| {
            if self.title_of(index).replaces(&self.title_of(newest)) { index } else { newest }
        });
        if newest != present {
            self.reconfigure_as_replica_of(newest);
        }
    }

    /// Processes the news that the term `epoch` has replaced this primary, and that its winner has
    /// left the shard or is forgotten. The sender's map has come first, so this node knows which slots the
    /// shard has passed on meanwhile.
    pub(super) fn on_replaced(&mut self, shard: ShardId, Epoch(epoch): Epoch, env: Env) {
        let is_newest = self.slot_states.map().terms().of(shard) == epoch;
        let is_news = is_newest && epoch > self.term_epoch_of(self.myself);
        if shard != self.me().shard || !is_news || self.me().is_replica() {
            return;
        }
        if !self.has_members() {
            self.begin_own_term();
        } else if !self.has_slots() && !self.slot_states.any(|it| it.keys == KeyState::Given) {
            // The members have left, too, so this node would never win an election.
            log::info!("This primary was replaced in epoch {epoch}. It leaves its shard.");
            self.leave_shard_with_keys(env);
        }
    }

    /// Lets a replaced primary without members go on, because its shard has no other primary.
    pub(super) fn begin_own_term(&mut self) {
        let term = Term { epoch: self.max_epoch().next().0, primary: self.me().id };
        log::warn!("The successor of this primary is gone. It begins the term {}.", term.epoch);
        self.set_term(self.me().shard, term);
        self.restart_protocol(self.shard.saved().clone());
    }
}
