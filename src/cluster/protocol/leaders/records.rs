//! Shard records: what a voter remembers about each shard's members (`shard::Voter`).
//!
//! The voters are the current primaries, and those change over time. Four rules ensure that every
//! majority of voters knows what an earlier majority voted for:
//!
//! 1. A voter sends its records before it votes, and before it gives a new primary its first slot.
//!    A new voter thus has the records of the nodes that made it one.
//! 2. A replaced primary may still vote although it lacks later records. A primary's vote therefore
//!    stops counting once any voter has voted for a successor to it. The records list these
//!    candidates.
//! 3. When a shard's members elect their primary, no other primary takes part. Such a primary
//!    therefore sends a vote for another shard only after a majority of its members has saved the
//!    record, which a member refuses to do if it has voted for a successor. Either the successor
//!    gets the record by rule 1, or the vote is never sent.
//! 4. A member sends its records before it sends a configuration that the receiver lacks, so new
//!    members have the records too.
//!
//! In addition, each node compares its records with a random node's once a second. This informs
//! primaries that were not elected (TAKEOVER, ADDSLOTS).
//!
//! Ballots and comparisons carry a fingerprint of each of the sender's records, so that the answer
//! only has to include the missing ones.
//!
//! A *ballot* is a vote request, and a *configuration* is a set of a shard's members, the nodes
//! that count for `min-replicas-to-ack` (`consensus::shard`).

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use base::rng::Rng;
use base::sort::CollectByInserting;
use consensus::shard::{Ballot, JointConfig, Term, VoteRefusal, Voter};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{LeadersContext, Vote};
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{Leaders, NodeId, NodeIndex, Nodes, Peers, ShardId, Todo};

/// Number of cron runs between two comparisons with a random node.
const SHARE_TICKS: u64 = 10;

/// What this node knows about the elections in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardRecord {
    /// The newest term that has had a primary.
    pub term: Option<Term<NodeId>>,
    /// This node's last vote for the shard, and the configurations that it knows.
    pub voter: Voter<NodeId>,
    /// The last term for which each candidate has got a vote. Only terms after `term` matter.
    pub candidates: Vec<Term<NodeId>>,
}

/// The part of a [`ShardRecord`] that is sent to other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedRecord {
    shard: ShardId,
    #[serde(rename = "lists")]
    config: JointConfig<NodeId>,
    candidates: Vec<Term<NodeId>>,
}

/// The sorted fingerprints of the records that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFingerprints {
    fingerprints: Vec<u64>,
}

impl RecordFingerprints {
    fn contains(&self, fingerprint: u64) -> bool {
        self.fingerprints.binary_search(&fingerprint).is_ok()
    }
}

impl ShardRecord {
    /// Grants or refuses a vote, and remembers the candidate if it is granted (rule 2).
    pub fn vote(&mut self, ballot: &Ballot<NodeId>) -> Result<(), VoteRefusal> {
        // The predecessor of this voter may have voted for the later term.
        if ballot.is_quorum_mode() && self.newest_term() > Some(ballot.term) {
            return Err(VoteRefusal::OldTerm);
        }
        self.voter.vote(ballot)?;
        if ballot.is_quorum_mode() {
            self.note_candidate(ballot.term);
        }
        Ok(())
    }

    /// The newest term that has got a vote.
    fn newest_term(&self) -> Option<Term<NodeId>> {
        self.candidates.iter().copied().max().max(self.term)
    }

    fn shared(&self, shard: ShardId) -> SharedRecord {
        SharedRecord {
            shard,
            config: self.voter.config.clone(),
            candidates: self.candidates.clone(),
        }
    }

    /// A hash of the record, such that a node with an equal hash would learn nothing from it.
    fn fingerprint(&self, shard: ShardId) -> u64 {
        let mut hasher = SipHasher13::new();
        (shard, self.term, &self.voter.config).hash(&mut hasher);
        let later = self.candidates.iter().filter(|&&term| Some(term) > self.term);
        later.collect_by_inserting::<BTreeSet<_>>().hash(&mut hasher);
        hasher.finish()
    }

    /// Records that a candidate has got a vote for the term `new`, replacing its earlier terms.
    fn note_candidate(&mut self, new: Term<NodeId>) {
        let is_known = |known: &Term<NodeId>| known.primary == new.primary && *known >= new;
        if Some(new) > self.term && !self.candidates.iter().any(is_known) {
            self.candidates.retain(|old| Some(*old) > self.term && old.primary != new.primary);
            self.candidates.push(new);
        }
    }
}

impl Leaders {
    /// Whether a node other than `primary` and this one may have won a later term of its shard.
    pub(crate) fn may_be_replaced(&self, primary: NodeIndex, nodes: &Nodes) -> bool {
        let Some(record) = self.records.get(&nodes[primary].shard) else { return false };
        let mut later = record.candidates.iter().filter(|&&term| Some(term) > record.term);
        later.any(|term| nodes.find_other(&term.primary).is_some_and(|index| index != primary))
    }

    /// Whether `primary` has won the newest term of this node's shard, and no other node has got a
    /// vote for a later one.
    fn is_unchallenged(&self, primary: NodeIndex, nodes: &Nodes) -> bool {
        self.term_of(nodes.me().shard).is_some_and(|term| term.primary == nodes[primary].id)
            && !self.may_be_replaced(primary, nodes)
    }

    /// Asks the members to save a vote for `shard` that this primary has already saved (rule 3).
    /// The request is retried whenever the candidate resends its ballot.
    pub(crate) fn ask_to_save(&mut self, shard: ShardId, vote: Vote, cx: &mut LeadersContext) {
        let Some(record) = self.records.get(&shard) else { return };
        let term = vote.term();
        let request = BusMessage::SaveVote { term, record: record.shared(shard) };
        let config = &cx.shard.saved().config;
        for node in cx.peers.nodes.indexes() {
            if cx.peers.nodes[node].shard == cx.me().shard
                || config.contains(cx.peers.nodes[node].id)
            {
                cx.peers.send_message(node, &request);
            }
        }

        let nodes = &cx.peers.nodes;
        // Drop the held votes for this candidate's other terms, and for forgotten nodes.
        self.unsaved_votes.retain(|old, _| {
            *old == term || (old.primary != term.primary && nodes.find(&old.primary).is_some())
        });
        let (_, savers) = self.unsaved_votes.entry(term).or_insert((vote, BTreeSet::new()));
        savers.insert(nodes.me().id);
    }

    /// Stores the record of a vote for `term`. Returns whether `primary` should get a receipt.
    pub(crate) fn on_save_vote(
        &mut self,
        primary: NodeIndex,
        term: Term<NodeId>,
        record: SharedRecord,
        cx: &mut LeadersContext,
    ) -> bool {
        let shard = record.shard;
        self.on_records(vec![record], cx);
        // The record of a shard or a candidate that this node does not know yet is dropped.
        self.records.get(&shard).is_some_and(|record| record.newest_term() >= Some(term))
            && self.is_unchallenged(primary, &cx.peers.nodes)
    }

    /// Counts a receipt. Returns the vote for `term` if it may be sent now.
    pub(crate) fn on_vote_saved(
        &mut self,
        from: NodeId,
        term: Term<NodeId>,
        cx: &LeadersContext,
    ) -> Option<Vote> {
        let (_, savers) = self.unsaved_votes.get_mut(&term)?;
        savers.insert(from);
        let is_saved =
            cx.electorate().configs_agree(|node| savers.contains(&cx.peers.nodes[node].id));
        if !is_saved || !self.is_unchallenged(cx.myself(), &cx.peers.nodes) {
            return None;
        }
        self.unsaved_votes.remove(&term).map(|(vote, _)| vote)
    }

    /// The records of the shards that have had members.
    fn with_members(&self) -> impl Iterator<Item = (&ShardId, &ShardRecord)> {
        self.records.iter().filter(|(_, record)| record.voter.knows_members())
    }

    /// The fingerprints of this node's records, from which a peer can tell which ones to send.
    pub(crate) fn known_records(&self) -> RecordFingerprints {
        let mut fingerprints: Vec<u64> =
            self.with_members().map(|(&shard, record)| record.fingerprint(shard)).collect();
        fingerprints.sort_unstable();
        RecordFingerprints { fingerprints }
    }

    /// The records that a node lacks.
    pub(crate) fn records_for(&self, known: &RecordFingerprints) -> Vec<SharedRecord> {
        self.with_members()
            .filter(|&(&shard, record)| !known.contains(record.fingerprint(shard)))
            .map(|(&shard, record)| record.shared(shard))
            .collect()
    }

    /// The message with the records that `known` lacks. `None` if there are no such records.
    pub(crate) fn records_message(&self, known: &RecordFingerprints) -> Option<BusMessage> {
        let records = self.records_for(known);
        (!records.is_empty()).then_some(BusMessage::Records { records })
    }

    /// Starts the periodic comparison of records with a random node, if it is due.
    pub(crate) fn share_records(&self, rng: &mut Rng, peers: &mut Peers) {
        if peers.ticks().is_multiple_of(SHARE_TICKS)
            && self.with_members().next().is_some()
            && let Some(to) = peers.nodes.random(rng)
        {
            let known = self.known_records();
            peers.send_message(to, &BusMessage::AskRecords { known, is_answer: false });
        }
    }

    /// Sends the records that the node `from` lacks. Unless `is_answer`, asks for that node's
    /// records.
    pub(crate) fn on_known(
        &self,
        from: NodeIndex,
        theirs: &RecordFingerprints,
        is_answer: bool,
        peers: &mut Peers,
    ) {
        let known = self.known_records();
        if known == *theirs {
            return;
        }
        if let Some(records) = self.records_message(theirs) {
            peers.send_message(from, &records);
        }
        if !is_answer {
            peers.send_message(from, &BusMessage::AskRecords { known, is_answer: true });
        }
    }

    /// Merges the records received from another node, except those that are obsolete.
    pub(crate) fn on_records(&mut self, records: Vec<SharedRecord>, cx: &mut LeadersContext) {
        // Each shard that is in use, and its primary if that primary is a voter.
        let nodes = &cx.peers.nodes;
        let mut voters: FxHashMap<_, _> = nodes.values().map(|node| (node.shard, None)).collect();
        let primaries = nodes.iter().filter(|&(index, _)| cx.electorate().is_voter(index));
        voters.extend(primaries.map(|(_, node)| (node.shard, Some(node))));

        for SharedRecord { shard, config, candidates } in records {
            // Do not resurrect old configurations in a shard that has left quorum mode.
            let is_obsolete = match voters.get(&shard) {
                None => true,
                Some(Some(primary)) if primary.reports_members() == Some(false) => {
                    primary.ignores_messages() || config.newest_term() < self.term_of(shard)
                }
                Some(_) => false,
            };
            if is_obsolete {
                continue;
            }

            let before = self.change_count();
            self.edit_record(shard, |record| {
                record.voter.learn(&config);
                for term in candidates {
                    if nodes.find(&term.primary).is_some() {
                        record.note_candidate(term);
                    }
                }
            });
            // What was learned may change which votes count in this node's own election.
            if self.change_count() != before {
                cx.out.mark(Todo::FAILOVER);
            }
        }
    }
}
