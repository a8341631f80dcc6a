//! Votes for nodes that want to become the primary of their shard. Called by `receive`. A vote is
//! sent only when nodes.conf is on disk, because a node must not forget its vote in a crash.
//!
//! A candidate that has the promises of its shard's members gets the vote even if its primary
//! works. `shard::Voter` decides about it. The rules of Redis decide about all other candidates.
//!
//! In Redis, a primary votes once in an epoch, so the elections of all shards go one after the
//! other. If all nodes run this program, it votes once in an epoch for each shard. Two winners may
//! then have the same config epoch, which `claims.rs` resolves.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::Message;
use super::voters::Known;
use super::wire::{Header, MessageFlags};
use super::{Cluster, Env, Epoch, Node, NodeId, NodeIndex, ShardId, Todo};
use crate::shard::{Ballot, Demand, Lists, Refusal, Term};

/// Shortest pause between two votes for replicas of the same primary. In this time, the candidate
/// and the voters write nodes.conf to the disk.
const VOTE_PAUSE_MS_MIN: u64 = 1000;

/// A vote request between nodes of this program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidacy {
    pub(super) shard: ShardId,
    pub(super) ballot: Ballot<NodeId>,
    /// The records that the candidate has.
    pub(super) known: Known,
    /// Whether each node votes, because too many voters have lost their volumes.
    pub(super) asks_survivors: bool,
}

impl Cluster {
    /// The pause between two votes for replicas of the same primary. In this time, the winner of an
    /// election tells all nodes that it is the new primary. Redis waits four times as long. With
    /// the shorter pause, the next election after split votes begins sooner.
    pub(super) fn vote_pause_ms(&self) -> u64 {
        (self.settings.node_timeout_ms / 2).max(VOTE_PAUSE_MS_MIN)
    }

    /// Processes a vote request as Redis sends it (Redis: clusterSendFailoverAuthIfNeeded).
    pub(super) fn on_auth_request(&mut self, sender: NodeIndex, header: &Header, env: Env) {
        if self.me().is_replica() {
            self.let_rival_ask(sender, header, env);
        }
        let term = Term { epoch: header.current_epoch.0, primary: header.sender };
        let ballot = Ballot { term, lists: Lists::default(), demand: Demand::default() };
        let (shard, known) = (self.nodes[sender].shard, Known::default());
        self.on_ballot(
            sender,
            header,
            Candidacy { shard, ballot, known, asks_survivors: false },
            env,
        );
    }

    pub(super) fn on_ballot(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        Candidacy { shard, ballot, known, asks_survivors }: Candidacy,
        env: Env,
    ) {
        // A candidate asks its members if the cluster is small. They may not know that yet: they
        // may lack the part of the log in which the last slots of the shard have left.
        let is_asked = ballot.has_members() && (asks_survivors || shard == self.me().shard);
        let votes =
            is_asked || self.is_voter(self.myself) || self.votes_beside(self.myself, sender);
        if !votes || ballot.term.primary != header.sender {
            return;
        }
        if (is_asked || shard == self.me().shard) && self.has_members() {
            // The record may lack the newest list of this shard. A list that only adds members
            // needs no votes, and the voters for any other list may have lost their volumes.
            let record = self.shards.entry(self.me().shard).or_default();
            record.voter.learn(&self.shard.saved().lists);
        }
        let node = &self.nodes[sender];
        let (id, name, epoch) = (node.id, node.human_name.clone(), Epoch(ballot.term.epoch));
        let decision = match asks_survivors && self.knows_later_term(shard, ballot.term) {
            true => Err("it stands for an old term of its shard".into()),
            false => self.decide(sender, header, shard, &ballot, env.now_ms),
        };
        match decision {
            Ok(()) => {
                self.mark(Todo::SAVE | Todo::FSYNC);
                if asks_survivors && shard == self.me().shard {
                    self.shard.end_candidacy();
                }
                if !ballot.has_members() {
                    self.name_other_owners(sender, header, shard);
                }
                self.run.saving.promise_vote(id, epoch, known);
                let what = if ballot.has_members() { "Vote" } else { "Failover auth" };
                log::info!("{what} granted to {id} ({name}) for epoch {epoch}");
            }
            Err(reason) => log::warn!("Failover auth denied to {id} ({name}): {reason}"),
        }
    }

    /// A survivor has no record of the votes that the lost voters have given. But it may know their
    /// result, or have promised it.
    fn knows_later_term(&self, shard: ShardId, term: Term<NodeId>) -> bool {
        let promised = if shard == self.me().shard { self.shard.saved().promised } else { None };
        promised.max(self.term_of(shard)) > Some(term)
    }

    /// A winner without members also takes the slots that its primary has stopped claiming, so that
    /// they have an owner. It must first learn which of them another shard has got.
    fn name_other_owners(&mut self, candidate: NodeIndex, header: &Header, shard: ShardId) {
        let claimed = header.slots.iter().filter(|&slot| !self.is_unclaimed(slot));
        let owners = claimed.filter_map(|slot| self.slots.owner(slot));
        let others: BTreeSet<_> = owners.filter(|&it| self.nodes[it].shard != shard).collect();
        others.into_iter().for_each(|owner| self.send_update_about(owner, candidate));
    }

    /// A candidate may be a voter, too. Its vote is on the disk together with its win.
    pub(super) fn vote_for_myself(&mut self, ballot: &Ballot<NodeId>) {
        if !ballot.has_members() {
            self.last_vote_epoch = self.last_vote_epoch.max(Epoch(ballot.term.epoch));
            let me = self.me_mut();
            me.voted_epoch = me.voted_epoch.max(Epoch(ballot.term.epoch));
        }
        let shard = self.me().shard;
        let record = self.shards.entry(shard).or_default();
        match record.vote(ballot) {
            Ok(()) => self.on_vote(self.myself, Epoch(ballot.term.epoch)),
            Err(_) => self.shard.on_refusal(&record.voter.lists),
        }
        self.mark(Todo::SAVE | Todo::FSYNC);
    }

    /// Notes a vote, or returns the reason why this node refuses to vote.
    fn decide(
        &mut self,
        sender: NodeIndex,
        header: &Header,
        shard: ShardId,
        ballot: &Ballot<NodeId>,
        now_ms: u64,
    ) -> Result<(), String> {
        if self.unsaved {
            return Err("nodes.conf cannot be written".into());
        }
        let primary = match ballot.has_members() {
            true => None,
            false => Some(self.check_vote_request(sender, header, now_ms)?),
        };
        self.check_claims(header, shard)?;
        if self.shards.len() > 2 * self.nodes.len() {
            let nodes = &self.nodes;
            self.shards.retain(|&id, _| nodes.iter().any(|(_, node)| node.shard == id));
        }
        let knows_members = self.shards.get(&shard).is_some_and(|it| it.voter.knows_members());
        if header.extra.is_some() && (knows_members || ballot.has_members()) {
            self.check_lists(sender, shard, ballot)?;
        }
        if let Some(primary) = primary {
            self.last_vote_epoch = self.last_vote_epoch.max(header.current_epoch);
            self.nodes[primary].voted_epoch = header.current_epoch;
            self.nodes[primary].voted_ms = now_ms;
        }
        Ok(())
    }

    fn check_lists(
        &mut self,
        sender: NodeIndex,
        shard: ShardId,
        ballot: &Ballot<NodeId>,
    ) -> Result<(), &'static str> {
        let record = self.shards.entry(shard).or_default();
        match record.vote(ballot) {
            Ok(()) => Ok(()),
            Err(Refusal::OldTerm) => Err("already voted for a later term of its shard"),
            Err(Refusal::OldLists) => {
                let lists = record.voter.lists.clone();
                self.send_message(sender, &Message::Refusal { shard, lists });
                Err("it does not know all members of its shard")
            }
        }
    }

    /// The rules of Redis. Returns the candidate's primary, or the reason for a refusal. This node
    /// stands in for a primary that it has missed, so that it still notes its vote.
    fn check_vote_request(
        &self,
        sender: NodeIndex,
        header: &Header,
        now_ms: u64,
    ) -> Result<NodeIndex, String> {
        if self.nodes[sender].is_primary() {
            return Err("it is a master node".into());
        }
        let is_missed = self.has_missed_primary_of(sender, header);
        let primary = match self.nodes[sender].replica_of {
            _ if is_missed => self.myself,
            Some(primary) => primary,
            None => return Err("I don't know its master".into()),
        };
        self.check_epoch(header.current_epoch, primary)?;
        let forced = header.message_flags.contains(MessageFlags::FORCE_ACK);
        if !self.nodes[primary].has_failed() && !forced && !is_missed {
            return Err("its master is up".into());
        }
        let pause_ms = self.vote_pause_ms();
        let voted_ms = self.nodes[primary].voted_ms;
        let since_ms = now_ms.saturating_sub(voted_ms);
        if voted_ms != 0 && since_ms < pause_ms && !forced {
            let left = pause_ms - since_ms;
            return Err(format!("can't vote about this master before {left} milliseconds"));
        }
        Ok(primary)
    }

    /// Whether the candidate's primary has joined this shard and has won a term while this node was
    /// away. This node may never learn of that primary, because gossip names no node that has lost
    /// its address.
    fn has_missed_primary_of(&self, candidate: NodeIndex, header: &Header) -> bool {
        let known_epoch = self.term_of(self.me().shard).map_or(0, |term| term.epoch);
        self.votes_beside(self.myself, candidate)
            && header.replica_of.is_some_and(|primary| self.nodes.find(&primary).is_none())
            && header.extra.is_some_and(|extra| extra.term_epoch > known_epoch)
    }

    /// Returns an error if a successor of `primary` must ask in a later epoch.
    fn check_epoch(&self, asked: Epoch, primary: NodeIndex) -> Result<(), String> {
        let (least, voted) = if self.is_mixed() {
            (self.current_epoch, self.last_vote_epoch)
        } else {
            let Node { shard, config_epoch, .. } = self.nodes[primary];
            let term = Epoch(self.term_of(shard).map_or(0, |term| term.epoch));
            let nodes = self.nodes.iter().filter(|(_, node)| node.shard == shard);
            let votes = nodes.map(|(_, node)| node.voted_epoch);
            let least = config_epoch.max(term).next().min(self.current_epoch);
            (least, votes.fold(self.run.old_vote_epoch, Epoch::max))
        };
        match asked {
            _ if asked < least => Err(format!("reqEpoch ({asked}) < curEpoch({least})")),
            _ if asked <= voted => Err(format!("already voted for epoch {voted}")),
            _ => Ok(()),
        }
    }

    /// Returns an error if another node owns one of the candidate's slots with a greater epoch.
    /// Inside a shard with members, the promises decide instead.
    fn check_claims(&self, header: &Header, shard: ShardId) -> Result<(), String> {
        let (asked, has_members) =
            (header.config_epoch, header.extra.is_some_and(|it| it.has_members));
        for slot in header.slots.iter().filter(|&slot| !self.slots.unclaimed.contains(slot)) {
            let Some(owner) = self.slots.owner(slot).map(|owner| &self.nodes[owner]) else {
                continue;
            };
            let epoch = owner.config_epoch;
            if epoch > asked && !(has_members && owner.shard == shard) {
                return Err(format!("slot {} epoch ({epoch}) > reqEpoch ({asked})", slot.0));
            }
        }
        Ok(())
    }
}
