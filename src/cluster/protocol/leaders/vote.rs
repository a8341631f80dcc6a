//! Grants or refuses votes for nodes that want to become the primary of their shard. A vote is only
//! sent once nodes.conf is on disk, because a crash must not make a node forget it.
//!
//! A candidate that has the promises of its shard's members is checked by `shard::Voter`, and can
//! get the vote even while its primary is up. All other candidates are subject to Redis's rules.
//!
//! A Redis primary votes once per epoch, which serializes the elections of all shards. If all nodes
//! run redis-rust, a primary votes once per epoch *and shard*. Two winners may then have the same
//! config epoch, which the usual collision rule resolves.
//!
//! A *promise* shows that the candidate has all writes of a member, and is only needed in *quorum
//! mode* (`min-replicas-to-ack`, see `consensus::shard`). A *record* is what a voter remembers
//! about a shard's members (`records.rs`).

use consensus::shard::{Ballot, CampaignOptions, JointConfig, Term, VoteRefusal};
use serde::{Deserialize, Serialize};

use super::LeadersContext;
use crate::protocol::leaders::RecordFingerprints;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{MessageFlags, PacketHeader};
use crate::protocol::{
    Epoch, Leaders, NodeId, NodeIndex, NodeProfile, Nodes, Peers, SaveUrgency, ShardId,
};

/// A vote request between redis-rust nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub shard: ShardId,
    pub(crate) ballot: Ballot<NodeId>,
    /// The records that the candidate has.
    pub known: RecordFingerprints,
    /// Whether each node votes, because too many voters have lost their volumes.
    pub(crate) asks_survivors: bool,
}

/// A vote request that has arrived.
pub(crate) struct VoteRequest<'a> {
    pub sender: NodeIndex,
    pub header: &'a PacketHeader,
    pub candidacy: Candidacy,
    /// An error if the sender runs Redis or Valkey and claims slots with an outdated config epoch.
    pub claims: Result<(), String>,
}

/// A message that may only be sent once nodes.conf is on disk.
#[derive(Debug)]
pub(crate) enum HeldMessage {
    Vote(Vote),
    /// A vote for another shard, which the members of this primary must save, too (`records.rs`).
    VoteOfMembers(ShardId, Vote),
    /// This member has saved the vote of `primary` for `term`.
    Receipt {
        primary: NodeId,
        term: Term<NodeId>,
    },
}

/// A vote that has been granted, but not sent yet.
#[derive(Debug)]
pub struct Vote {
    pub candidate: NodeId,
    pub epoch: Epoch,
    /// The records that the candidate has.
    pub known: RecordFingerprints,
}

impl Vote {
    pub(super) fn term(&self) -> Term<NodeId> {
        Term { epoch: self.epoch.0, primary: self.candidate }
    }
}

impl Candidacy {
    /// The candidacy that a Redis-style vote request implies (Redis:
    /// clusterSendFailoverAuthIfNeeded).
    pub fn plain(shard: ShardId, header: &PacketHeader) -> Candidacy {
        let term = Term { epoch: header.current_epoch.0, primary: header.sender };
        let ballot =
            Ballot { term, config: JointConfig::default(), options: CampaignOptions::default() };
        Candidacy { shard, ballot, known: RecordFingerprints::default(), asks_survivors: false }
    }
}

impl Leaders {
    /// Decides on a vote request. A granted vote is recorded, and must be held until it is saved.
    pub(crate) fn vote(
        &mut self,
        request: VoteRequest<'_>,
        now_ms: u64,
        cx: &mut LeadersContext,
    ) -> Option<HeldMessage> {
        let VoteRequest { sender, header, .. } = request;
        let Candidacy { shard, ref ballot, asks_survivors, .. } = request.candidacy;
        // The candidate decides whether its members vote, because a member may not know the newest
        // configuration, or the slot move that made the cluster small.
        let is_asked = ballot.is_quorum_mode() && (asks_survivors || shard == cx.me().shard);
        let may_vote = is_asked
            || cx.electorate().is_voter(cx.myself())
            || cx.electorate().votes_beside(cx.myself(), sender);
        if !may_vote || ballot.term.primary != header.sender {
            return None;
        }

        if (is_asked || shard == cx.me().shard) && cx.shard.is_quorum_mode() {
            // The record may lack this shard's newest configuration: one that only adds members
            // needs no votes, and the voters for any other may have lost their volumes.
            let config = &cx.shard.saved().config;
            self.edit_record(cx.me().shard, |record| record.voter.learn(config));
        }

        let decision = if asks_survivors && self.knows_later_term(shard, ballot.term, cx) {
            Err("it campaigns for an old term of its shard".into())
        } else {
            self.decide(&request, now_ms, cx)
        };
        let NodeProfile { id, human_name: ref name, .. } = *cx.peers.nodes[sender];
        let epoch = Epoch(ballot.term.epoch);
        match decision {
            Ok(()) => {
                let what = if ballot.is_quorum_mode() { "Vote" } else { "Failover auth" };
                log::info!("{what} granted to {id} ({name}) for epoch {epoch}");
                let needs_members =
                    ballot.is_quorum_mode() && !is_asked && cx.electorate().members_elect();
                let vote = Vote { candidate: id, epoch, known: request.candidacy.known };
                Some(if needs_members {
                    HeldMessage::VoteOfMembers(shard, vote)
                } else {
                    HeldMessage::Vote(vote)
                })
            }
            Err(reason) => {
                log::warn!("Failover auth denied to {id} ({name}): {reason}");
                None
            }
        }
    }

    /// Whether this node knows or has promised a later term than `term`. This matters when all
    /// surviving nodes vote because the usual voters have lost their volumes, and with them the
    /// records of their earlier votes.
    fn knows_later_term(&self, shard: ShardId, term: Term<NodeId>, cx: &LeadersContext) -> bool {
        let promised = if shard == cx.me().shard { cx.shard.saved().promised } else { None };
        promised.max(self.term_of(shard)) > Some(term)
    }

    /// Casts this candidate's vote for itself. The vote is saved no later than the win. The error
    /// contains the configurations that the ballot is missing.
    pub(crate) fn vote_for_myself(
        &mut self,
        ballot: &Ballot<NodeId>,
        nodes: &mut Nodes,
    ) -> Result<(), Box<JointConfig<NodeId>>> {
        debug_assert_eq!(ballot.term.primary, nodes.me().id, "other ballots need Redis's checks");
        if !ballot.is_quorum_mode() {
            *self.last_vote_epoch.change(SaveUrgency::Sync) =
                self.last_vote_epoch().max(Epoch(ballot.term.epoch));
            let me = nodes.me_mut();
            me.voted_epoch = me.voted_epoch.max(Epoch(ballot.term.epoch));
        }
        self.edit_record(nodes.me().shard, |record| {
            record.vote(ballot).map_err(|_| record.voter.config.clone().into())
        })
    }

    /// Records a vote, or returns the reason for refusing it.
    fn decide(
        &mut self,
        request: &VoteRequest<'_>,
        now_ms: u64,
        cx: &mut LeadersContext,
    ) -> Result<(), String> {
        let VoteRequest { sender, header, candidacy: Candidacy { shard, ref ballot, .. }, .. } =
            *request;
        if cx.store.has_failed() {
            return Err("nodes.conf cannot be written".into());
        }
        // Redis's rules, such as that the primary must have failed, apply only outside quorum mode.
        let primary = if ballot.is_quorum_mode() {
            None
        } else {
            Some(self.check_vote_request(sender, header, now_ms, cx)?)
        };
        request.claims.clone()?;

        // Garbage-collect the records of shards that no longer exist.
        if self.records.len() > 2 * cx.peers.nodes.len() {
            let nodes = &cx.peers.nodes;
            let records = self.records.change(SaveUrgency::Write);
            records.retain(|&id, _| nodes.values().any(|node| node.shard == id));
        }

        let knows_members =
            self.records.get(&shard).is_some_and(|record| record.voter.knows_members());
        if header.takes_messages() && (knows_members || ballot.is_quorum_mode()) {
            self.check_config(sender, shard, ballot, cx.peers)?;
        }

        if let Some(primary) = primary {
            *self.last_vote_epoch.change(SaveUrgency::Sync) =
                self.last_vote_epoch().max(header.current_epoch);
            cx.peers.nodes[primary].voted_epoch = header.current_epoch;
            cx.peers.nodes[primary].voted_ms = now_ms;
        }
        Ok(())
    }

    /// Checks the ballot against the shard's record, and records the vote there. A candidate that
    /// has missed a membership change is sent the configuration that this voter knows.
    fn check_config(
        &mut self,
        sender: NodeIndex,
        shard: ShardId,
        ballot: &Ballot<NodeId>,
        peers: &mut Peers,
    ) -> Result<(), &'static str> {
        self.edit_record(shard, |record| match record.vote(ballot) {
            Ok(()) => Ok(()),
            Err(VoteRefusal::OldTerm) => Err("already voted for a later term of its shard"),
            Err(VoteRefusal::OldConfig) => {
                let config = record.voter.config.clone();
                peers.send_message(sender, &BusMessage::Refusal { shard, config });
                Err("it does not know all members of its shard")
            }
        })
    }

    /// Applies Redis's voting rules. Returns the node on whose entry the vote is recorded: the
    /// candidate's primary, or this node if it never learned of that primary. The error is a log
    /// message.
    fn check_vote_request(
        &self,
        sender: NodeIndex,
        header: &PacketHeader,
        now_ms: u64,
        cx: &LeadersContext,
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
    fn has_missed_primary_of(
        &self,
        candidate: NodeIndex,
        header: &PacketHeader,
        cx: &LeadersContext,
    ) -> bool {
        let known_epoch = self.term_of(cx.me().shard).map_or(0, |term| term.epoch);
        cx.electorate().votes_beside(cx.myself(), candidate)
            && header.replica_of.is_some_and(|primary| cx.peers.nodes.find(&primary).is_none())
            && header.extra.is_some_and(|extra| extra.term_epoch > known_epoch)
    }

    /// Returns an error if a successor of `primary` must ask in a later epoch.
    fn check_epoch(&self, asked: Epoch, primary: NodeIndex, nodes: &Nodes) -> Result<(), String> {
        // With Redis or Valkey nodes, the epochs of the whole cluster count. Otherwise only those
        // of the candidate's shard do.
        let (min_epoch, voted) = if nodes.need_redis_rules() {
            (self.current_epoch, *self.last_vote_epoch)
        } else {
            let NodeProfile { shard, config_epoch, .. } = *nodes[primary];
            let term = Epoch(self.term_of(shard).map_or(0, |term| term.epoch));
            let nodes = nodes.iter().filter(|(_, node)| node.shard == shard);
            let votes = nodes.map(|(_, node)| node.voted_epoch);
            let min_epoch = config_epoch.max(term).next().min(self.current_epoch);
            (min_epoch, votes.fold(self.old_vote_epoch, Epoch::max))
        };
        if asked < min_epoch {
            return Err(format!("reqEpoch ({asked}) < curEpoch({min_epoch})"));
        }
        if asked <= voted {
            return Err(format!("already voted for epoch {voted}"));
        }
        Ok(())
    }
}
