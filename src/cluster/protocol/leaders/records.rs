//! Each voter keeps a *shard record* with the members of each shard (`shard::Voter`). But the
//! voters are the present primaries, and primaries change. Four rules make each majority of voters
//! know what an earlier majority has voted for:
//!
//! 1. A voter sends its records before a vote, and before it gives a new primary its first slot. So
//!    a new voter has the records of the nodes that have made it a voter.
//! 2. A replaced primary may still vote, although it lacks later records. So the vote of a primary
//!    does not count after any voter has voted for a successor. The records name these candidates.
//! 3. No other primary takes part if members elect. So a primary whose members elect sends a vote
//!    for another shard only when their majority has saved the record. A member that has voted for
//!    a successor refuses. So a successor has the record by rule 1, or the vote is never sent.
//! 4. A member sends its records before a list of members that the receiver lacks. So new members
//!    have the records, too.
//!
//! Each node also compares its records with those of a random node once a second. That informs the
//! primaries that no election has made (TAKEOVER, ADDSLOTS).
//!
//! A ballot and a comparison have a fingerprint of each record of their sender. The answer has only
//! the records that the sender lacks.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use base::rng::Rng;
use consensus::shard::{Ballot, Lists, Refusal, Term, Voter};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{Context, Vote};
use crate::protocol::wire::message::Message;
use crate::protocol::{Leaders, NodeId, NodeIndex, Nodes, Peers, ShardId, Todo};

/// The number of cron runs between two messages to a random node.
const SHARE_TICKS: u64 = 10;

/// What this node knows about the elections in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardRecord {
    /// The newest term that has had a primary.
    pub term: Option<Term<NodeId>>,
    pub voter: Voter<NodeId>,
    /// The last term for which each candidate has got a vote. Only terms after `term` matter.
    pub candidates: Vec<Term<NodeId>>,
}

/// The part of a [`ShardRecord`] that other nodes get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedRecord {
    shard: ShardId,
    lists: Lists<NodeId>,
    candidates: Vec<Term<NodeId>>,
}

/// The fingerprints of the records that a node has, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    fingerprints: Vec<u64>,
}

impl Known {
    fn contains(&self, fingerprint: u64) -> bool {
        self.fingerprints.binary_search(&fingerprint).is_ok()
    }
}

impl ShardRecord {
    pub fn vote(&mut self, ballot: &Ballot<NodeId>) -> Result<(), Refusal> {
        // The predecessor of this voter may have voted for the later term.
        if ballot.has_members() && self.newest_term() > Some(ballot.term) {
            return Err(Refusal::OldTerm);
        }
        self.voter.vote(ballot)?;
        if ballot.has_members() {
            self.note_candidate(ballot.term);
        }
        Ok(())
    }

    /// The newest term that has got a vote.
    fn newest_term(&self) -> Option<Term<NodeId>> {
        self.candidates.iter().copied().max().max(self.term)
    }

    fn shared(&self, shard: ShardId) -> SharedRecord {
        SharedRecord { shard, lists: self.voter.lists.clone(), candidates: self.candidates.clone() }
    }

    /// A node with an equal fingerprint would learn nothing from this record.
    fn fingerprint(&self, shard: ShardId) -> u64 {
        let mut hasher = SipHasher13::new();
        (shard, self.term, &self.voter.lists).hash(&mut hasher);
        let later = self.candidates.iter().filter(|&&term| Some(term) > self.term);
        later.collect::<BTreeSet<_>>().hash(&mut hasher);
        hasher.finish()
    }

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
        later.any(|term| nodes.find_other(&term.primary).is_some_and(|it| it != primary))
    }

    /// Whether `primary` has won the newest term of this node's shard, and no other node has got a
    /// vote for a later one.
    fn is_unchallenged(&self, primary: NodeIndex, nodes: &Nodes) -> bool {
        self.term_of(nodes.me().shard).is_some_and(|term| term.primary == nodes[primary].id)
            && !self.may_be_replaced(primary, nodes)
    }

    /// Asks the members to save a vote for `shard` that is on this primary's disk (rule 3). The
    /// candidate repeats its ballot, and so this request.
    pub(crate) fn ask_to_save(&mut self, shard: ShardId, vote: Vote, cx: &mut Context) {
        let Some(record) = self.records.get(&shard) else { return };
        let term = vote.term();
        let request = Message::SaveVote { term, record: record.shared(shard) };
        let lists = &cx.shard.saved().lists;
        for node in cx.peers.nodes.indexes() {
            if cx.peers.nodes[node].shard == cx.me().shard
                || lists.contains(cx.peers.nodes[node].id)
            {
                cx.peers.send_message(node, &request);
            }
        }
        let nodes = &cx.peers.nodes;
        self.unsaved_votes.retain(|old, _| {
            *old == term || old.primary != term.primary && nodes.find(&old.primary).is_some()
        });
        let (_, savers) = self.unsaved_votes.entry(term).or_insert((vote, BTreeSet::new()));
        savers.insert(nodes.me().id);
    }

    /// Takes the record of a vote for `term`. Returns whether `primary` gets a receipt.
    pub(crate) fn on_save_vote(
        &mut self,
        primary: NodeIndex,
        term: Term<NodeId>,
        record: SharedRecord,
        cx: &mut Context,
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
        cx: &Context,
    ) -> Option<Vote> {
        let (_, savers) = self.unsaved_votes.get_mut(&term)?;
        savers.insert(from);
        let is_saved = cx.electorate().lists_agree(|it| savers.contains(&cx.peers.nodes[it].id));
        if !is_saved || !self.is_unchallenged(cx.myself(), &cx.peers.nodes) {
            return None;
        }
        self.unsaved_votes.remove(&term).map(|(vote, _)| vote)
    }

    /// The records of the shards that have had members.
    fn with_members(&self) -> impl Iterator<Item = (&ShardId, &ShardRecord)> {
        self.records.iter().filter(|(_, record)| record.voter.knows_members())
    }

    pub(crate) fn known_records(&self) -> Known {
        let mut fingerprints: Vec<u64> =
            self.with_members().map(|(&shard, record)| record.fingerprint(shard)).collect();
        fingerprints.sort_unstable();
        Known { fingerprints }
    }

    /// The records that a node lacks.
    pub(crate) fn records_for(&self, known: &Known) -> Vec<SharedRecord> {
        self.with_members()
            .filter(|&(&shard, record)| !known.contains(record.fingerprint(shard)))
            .map(|(&shard, record)| record.shared(shard))
            .collect()
    }

    /// The message with the records that `known` lacks. `None` if there are no such records.
    pub(crate) fn records_message(&self, known: &Known) -> Option<Message> {
        let records = self.records_for(known);
        (!records.is_empty()).then_some(Message::Records { records })
    }

    pub(crate) fn share_records(&self, rng: &mut Rng, peers: &mut Peers) {
        if peers.ticks().is_multiple_of(SHARE_TICKS)
            && self.with_members().next().is_some()
            && let Some(to) = peers.nodes.random(rng)
        {
            let known = self.known_records();
            peers.send_message(to, &Message::AskRecords { known, is_answer: false });
        }
    }

    /// Sends the records that the node `from` lacks. Unless `is_answer`, asks for that node's
    /// records.
    pub(crate) fn on_known(
        &self,
        from: NodeIndex,
        theirs: &Known,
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
            peers.send_message(from, &Message::AskRecords { known, is_answer: true });
        }
    }

    pub(crate) fn on_records(&mut self, records: Vec<SharedRecord>, cx: &mut Context) {
        // Each shard that is in use, and its primary if that primary is a voter.
        let nodes = &cx.peers.nodes;
        let mut voters: FxHashMap<_, _> = nodes.values().map(|it| (it.shard, None)).collect();
        let primaries = nodes.iter().filter(|&(index, _)| cx.electorate().is_voter(index));
        voters.extend(primaries.map(|(_, node)| (node.shard, Some(node))));
        for SharedRecord { shard, lists, candidates } in records {
            // Old lists must not return to a shard that has gone on without members.
            let is_obsolete = match voters.get(&shard) {
                None => true,
                Some(Some(primary)) if primary.reports_members() == Some(false) => {
                    primary.ignores_messages() || lists.newest_term() < self.term_of(shard)
                }
                Some(_) => false,
            };
            if is_obsolete {
                continue;
            }
            let before = self.change_count();
            self.edit_record(shard, |record| {
                record.voter.learn(&lists);
                let known = candidates.into_iter().filter(|it| nodes.find(&it.primary).is_some());
                known.for_each(|term| record.note_candidate(term));
            });
            if self.change_count() != before {
                cx.out.mark(Todo::FAILOVER);
            }
        }
    }
}
