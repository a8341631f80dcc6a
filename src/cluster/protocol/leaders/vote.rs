//! Votes for nodes that want to become the primary of their shard. A vote is sent
//! only when nodes.conf is on disk, because a node must not forget its vote in a crash.
//!
//! `shard::Voter` decides about a candidate that has the promises of its shard's members. Such a
//! candidate gets the vote even if its primary works. The rules of Redis decide about all others.
//!
//! In Redis, a primary votes once in an epoch, so the elections of all shards go one after the
//! other. If all nodes run this program, it votes once in an epoch for each shard. Two winners may
//! then have the same config epoch, which the rule for collisions resolves.

use consensus::shard::{Ballot, Demand, Lists, Refusal, Term};
use serde::{Deserialize, Serialize};

use super::Context;
use crate::protocol::leaders::Known;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::{Header, MessageFlags};
use crate::protocol::{Epoch, Leaders, NodeId, NodeIndex, Nodes, Peers, Profile, ShardId, Urgency};

/// A vote request between nodes of this program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub shard: ShardId,
    pub(crate) ballot: Ballot<NodeId>,
    /// The records that the candidate has.
    pub known: Known,
    /// Whether each node votes, because too many voters have lost their volumes.
    pub(crate) asks_survivors: bool,
}

/// A vote request that has arrived.
pub(crate) struct VoteRequest<'a> {
    pub sender: NodeIndex,
    pub header: &'a Header,
    pub candidacy: Candidacy,
    /// An error if the sender is foreign, and claims slots with an old config epoch.
    pub claims: Result<(), String>,
}

/// What this node sends only when nodes.conf is on the disk.
#[derive(Debug)]
pub(crate) enum Held {
    Vote(Vote),
    /// A vote for another shard, which the members of this primary must save, too (`records.rs`).
    VoteOfMembers(ShardId, Vote),
    /// This member has saved the vote of `primary` for `term`.
    Receipt {
        primary: NodeId,
        term: Term<NodeId>,
    },
}

#[derive(Debug)]
pub struct Vote {
    pub candidate: NodeId,
    pub epoch: Epoch,
    /// The records that the candidate has.
    pub known: Known,
}

impl Vote {
    pub(super) fn term(&self) -> Term<NodeId> {
        Term { epoch: self.epoch.0, primary: self.candidate }
    }
}

impl Candidacy {
    /// What a vote request of Redis means (Redis: clusterSendFailoverAuthIfNeeded).
    pub fn plain(shard: ShardId, header: &Header) -> Candidacy {
        let term = Term { epoch: header.current_epoch.0, primary: header.sender };
        let ballot = Ballot { term, lists: Lists::default(), demand: Demand::default() };
        Candidacy { shard, ballot, known: Known::default(), asks_survivors: false }
    }
}

impl Leaders {
    /// Decides about a vote request. A granted vote is noted for nodes.conf.
    pub(crate) fn vote(
        &mut self,
        request: VoteRequest<'_>,
        now_ms: u64,
        cx: &mut Context,
    ) -> Option<Held> {
        let VoteRequest { sender, header, .. } = request;
        let Candidacy { shard, ref ballot, asks_survivors, .. } = request.candidacy;
        // The candidate decides whether its members vote. A member may lack the newest list, or the
        // move of slots that has made the cluster small.
        let is_asked = ballot.has_members() && (asks_survivors || shard == cx.me().shard);
        let votes = is_asked
            || cx.electorate().is_voter(cx.myself())
            || cx.electorate().votes_beside(cx.myself(), sender);
        if !votes || ballot.term.primary != header.sender {
            return None;
        }
        if (is_asked || shard == cx.me().shard) && cx.shard.has_members() {
            // The record may lack the newest list of this shard. A list that only adds members
            // needs no votes, and the voters for any other list may have lost their volumes.
            let lists = &cx.shard.saved().lists;
            self.edit_record(cx.me().shard, |record| record.voter.learn(lists));
        }
        let decision = if asks_survivors && self.knows_later_term(shard, ballot.term, cx) {
            Err("it stands for an old term of its shard".into())
        } else {
            self.decide(&request, now_ms, cx)
        };
        let Profile { id, human_name: ref name, .. } = *cx.peers.nodes[sender];
        let epoch = Epoch(ballot.term.epoch);
        match decision {
            Ok(()) => {
                let what = if ballot.has_members() { "Vote" } else { "Failover auth" };
                log::info!("{what} granted to {id} ({name}) for epoch {epoch}");
                let needs_members =
                    ballot.has_members() && !is_asked && cx.electorate().members_elect();
                let vote = Vote { candidate: id, epoch, known: request.candidacy.known };
                Some(if needs_members {
                    Held::VoteOfMembers(shard, vote)
                } else {
                    Held::Vote(vote)
                })
            }
            Err(reason) => {
                log::warn!("Failover auth denied to {id} ({name}): {reason}");
                None
            }
        }
    }

    /// Whether this node knows or has promised a later term than `term`. A survivor needs this
    /// check, because the records of earlier votes are lost with the voters.
    fn knows_later_term(&self, shard: ShardId, term: Term<NodeId>, cx: &Context) -> bool {
        let promised = if shard == cx.me().shard { cx.shard.saved().promised } else { None };
        promised.max(self.term_of(shard)) > Some(term)
    }

    /// Gives this candidate its own vote. The vote reaches the disk no later than the win. The
    /// error has the lists of members that the ballot lacks.
    pub(crate) fn vote_for_myself(
        &mut self,
        ballot: &Ballot<NodeId>,
        nodes: &mut Nodes,
    ) -> Result<(), Box<Lists<NodeId>>> {
        if !ballot.has_members() {
            *self.last_vote_epoch.change(Urgency::Sync) =
                self.last_vote_epoch().max(Epoch(ballot.term.epoch));
            let me = nodes.me_mut();
            me.voted_epoch = me.voted_epoch.max(Epoch(ballot.term.epoch));
        }
        self.edit_record(nodes.me().shard, |record| {
            record.vote(ballot).map_err(|_| record.voter.lists.clone().into())
        })
    }

    /// Notes a vote, or returns the reason why this node refuses to vote.
    fn decide(
        &mut self,
        request: &VoteRequest<'_>,
        now_ms: u64,
        cx: &mut Context,
    ) -> Result<(), String> {
        let VoteRequest { sender, header, candidacy: Candidacy { shard, ref ballot, .. }, .. } =
            *request;
        if cx.store.has_failed() {
            return Err("nodes.conf cannot be written".into());
        }
        let primary = if ballot.has_members() {
            None
        } else {
            Some(self.check_vote_request(sender, header, now_ms, cx)?)
        };
        request.claims.clone()?;
        if self.records.len() > 2 * cx.peers.nodes.len() {
            let nodes = &cx.peers.nodes;
            let records = self.records.change(Urgency::Write);
            records.retain(|&id, _| nodes.values().any(|node| node.shard == id));
        }
        let knows_members = self.records.get(&shard).is_some_and(|it| it.voter.knows_members());
        if header.takes_messages() && (knows_members || ballot.has_members()) {
            self.check_lists(sender, shard, ballot, cx.peers)?;
        }
        if let Some(primary) = primary {
            *self.last_vote_epoch.change(Urgency::Sync) =
                self.last_vote_epoch().max(header.current_epoch);
            cx.peers.nodes[primary].voted_epoch = header.current_epoch;
            cx.peers.nodes[primary].voted_ms = now_ms;
        }
        Ok(())
    }

    fn check_lists(
        &mut self,
        sender: NodeIndex,
        shard: ShardId,
        ballot: &Ballot<NodeId>,
        peers: &mut Peers,
    ) -> Result<(), &'static str> {
        self.edit_record(shard, |record| match record.vote(ballot) {
            Ok(()) => Ok(()),
            Err(Refusal::OldTerm) => Err("already voted for a later term of its shard"),
            Err(Refusal::OldLists) => {
                let lists = record.voter.lists.clone();
                peers.send_message(sender, &Message::Refusal { shard, lists });
                Err("it does not know all members of its shard")
            }
        })
    }

    /// Applies Redis's rules for votes. Returns the node in whose entry the vote is noted: the
    /// candidate's primary, or this node if it has missed that primary. The error is for the log.
    fn check_vote_request(
        &self,
        sender: NodeIndex,
        header: &Header,
        now_ms: u64,
        cx: &Context,
    ) -> Result<NodeIndex, String> {
        if cx.peers.nodes[sender].is_primary() {
            return Err("it is a master node".into());
        }
        let is_missed = self.has_missed_primary_of(sender, header, cx);
        let primary = match cx.peers.nodes[sender].replica_of {
            _ if is_missed => cx.myself(),
            Some(primary) => primary,
            None => return Err("I don't know its master".into()),
        };
        self.check_epoch(header.current_epoch, primary, &cx.peers.nodes)?;
        let forced = header.message_flags.contains(MessageFlags::FORCE_ACK);
        if !cx.peers.nodes[primary].has_failed() && !forced && !is_missed {
            return Err("its master is up".into());
        }
        let pause_ms = cx.settings.vote_pause_ms();
        let voted_ms = cx.peers.nodes[primary].voted_ms;
        let since_ms = now_ms.saturating_sub(voted_ms);
        if voted_ms != 0 && since_ms < pause_ms && !forced {
            let left = pause_ms - since_ms;
            return Err(format!("can't vote about this master before {left} milliseconds"));
        }
        Ok(primary)
    }

    /// Whether this node has missed the candidate's primary P, in this order of events:
    ///
    /// 1. This node is down. P joins this shard, and wins a term.
    /// 2. P fails, and another node gets P's address.
    /// 3. This node returns, and never learns of P, because gossip omits nodes without an address.
    fn has_missed_primary_of(&self, candidate: NodeIndex, header: &Header, cx: &Context) -> bool {
        let known_epoch = self.term_of(cx.me().shard).map_or(0, |term| term.epoch);
        cx.electorate().votes_beside(cx.myself(), candidate)
            && header.replica_of.is_some_and(|primary| cx.peers.nodes.find(&primary).is_none())
            && header.extra.is_some_and(|extra| extra.term_epoch > known_epoch)
    }

    /// Returns an error if a successor of `primary` must ask in a later epoch.
    fn check_epoch(&self, asked: Epoch, primary: NodeIndex, nodes: &Nodes) -> Result<(), String> {
        let (least, voted) = if nodes.need_redis_rules() {
            (self.current_epoch, *self.last_vote_epoch)
        } else {
            let Profile { shard, config_epoch, .. } = *nodes[primary];
            let term = Epoch(self.term_of(shard).map_or(0, |term| term.epoch));
            let nodes = nodes.iter().filter(|(_, node)| node.shard == shard);
            let votes = nodes.map(|(_, node)| node.voted_epoch);
            let least = config_epoch.max(term).next().min(self.current_epoch);
            (least, votes.fold(self.old_vote_epoch, Epoch::max))
        };
        match asked {
            _ if asked < least => Err(format!("reqEpoch ({asked}) < curEpoch({least})")),
            _ if asked <= voted => Err(format!("already voted for epoch {voted}")),
            _ => Ok(()),
        }
    }
}
