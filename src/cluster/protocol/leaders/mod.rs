//! Tracks the primary of each shard, along with epochs, terms and votes.
//!
//! The slot map only refers to shards, so every request, query and redirect needs to look up a
//! shard's primary. [`Leaders`] holds the cluster's epochs, the newest term of each shard, and the
//! votes that this node has cast. A shard has no term until its first election.
//!
//! A shard can appear to have two primaries when a replaced primary has not yet heard of its
//! successor. The newer term wins, so the replaced primary cannot take the shard back by bumping
//! its config epoch. If one of the two runs Redis or Valkey, `redis_rules/` decides.
//!
//! A *term* is one node's period as the primary of a shard, identified by that node and the epoch
//! of its election. A shard's *members* are the nodes that count for `min-replicas-to-ack`.
//!
//! Invariants (`Leaders::check`):
//! 1. The epoch of the last vote is at least the epoch that nodes.conf had at the start.
//! 2. The table of leaders has the shard of this node.
//! 3. Each primary in the table of leaders is a known node.
//!
//! | file | subject |
//! |---|---|
//! | `table.rs` | finding the primary of each shard |
//! | `electorate.rs` | whose majority counts |
//! | `vote.rs` | granting and refusing votes |
//! | `records.rs` | how voters share what they know about each shard's members |

mod electorate;
mod records;
mod table;
mod vote;

use std::collections::{BTreeMap, BTreeSet};

use base::bounds::Bounds;
use consensus::shard::{Shard, Term};

pub use self::electorate::Electorate;
pub(super) use self::records::{RecordFingerprints, ShardRecord, SharedRecord};
use self::table::LeaderTable;
pub(super) use self::vote::{Candidacy, HeldMessage, Vote, VoteRequest};
use crate::protocol::{
    ChangeCount, ClusterNode, ClusterSettings, Counted, Epoch, NodeId, NodeIndex, Nodes, Outbox,
    Peers, Routing, SaveUrgency, ShardId, Store, Todo,
};

/// The epochs, the terms and the votes that this node knows.
#[derive(Default)]
pub struct Leaders {
    /// Each packet may raise this epoch. Only [`Leaders::save_epoch`] requests a save for it.
    current_epoch: Epoch,
    /// Counts the calls of [`Leaders::save_epoch`].
    epoch_count: ChangeCount,
    /// The last epoch in which this node has voted under Redis's rules (`lastVoteEpoch`).
    last_vote_epoch: Counted<Epoch>,
    /// The last epoch in which this node voted before it restarted. nodes.conf does not record for
    /// which shards.
    old_vote_epoch: Epoch,
    /// The newest term and the known members of each shard that has had an election.
    records: Counted<BTreeMap<ShardId, ShardRecord>>,
    /// Votes that are held until this primary's members have saved them, each with the nodes that
    /// have done so.
    unsaved_votes: BTreeMap<Term<NodeId>, (Vote, BTreeSet<NodeId>)>,
    /// The primary of each shard, cached by [`Leaders::update`].
    table: LeaderTable,
}

/// What a voter needs from the rest of the cluster.
pub struct LeadersContext<'a> {
    pub settings: &'a ClusterSettings,
    pub peers: &'a mut Peers,
    pub routing: &'a Routing,
    pub shard: &'a Shard<NodeId>,
    pub store: &'a Store,
    pub out: &'a mut Outbox,
}

impl LeadersContext<'_> {
    fn me(&self) -> &ClusterNode {
        self.peers.nodes.me()
    }

    fn myself(&self) -> NodeIndex {
        self.peers.nodes.myself()
    }

    fn electorate(&self) -> Electorate<'_> {
        Electorate::new(&self.peers.nodes, self.routing, self.shard)
    }
}

impl Leaders {
    /// The state from nodes.conf.
    pub(super) fn restore(
        current_epoch: Epoch,
        last_vote_epoch: Epoch,
        records: BTreeMap<ShardId, ShardRecord>,
    ) -> Leaders {
        Leaders {
            current_epoch,
            last_vote_epoch: Counted::restored(last_vote_epoch),
            old_vote_epoch: last_vote_epoch,
            records: Counted::restored(records),
            ..Leaders::default()
        }
    }

    /// The total number of changes that have to reach nodes.conf.
    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.epoch_count + self.last_vote_epoch.change_count() + self.records.change_count()
    }

    /// Forgets all terms (CLUSTER RESET).
    pub(super) fn forget_terms(&mut self) {
        self.records.change(SaveUrgency::Sync).clear();
    }

    /// Sets the epochs to 0 (CLUSTER RESET HARD).
    pub(super) fn forget_epochs(&mut self) {
        self.current_epoch = Epoch(0);
        self.old_vote_epoch = Epoch(0);
        *self.last_vote_epoch.change(SaveUrgency::Sync) = Epoch(0);
    }

    // ---- epochs

    /// The greatest epoch of the cluster that this node knows.
    pub fn current_epoch(&self) -> Epoch {
        self.current_epoch
    }

    pub fn last_vote_epoch(&self) -> Epoch {
        *self.last_vote_epoch
    }

    /// Raises the current epoch to `epoch`.
    pub(super) fn note_epoch(&mut self, epoch: Epoch) {
        self.current_epoch = self.current_epoch.max(epoch);
    }

    /// Makes `epoch`, which the caller has derived from the known epochs, the current one.
    fn advance_epoch(&mut self, epoch: Epoch) {
        assert!(epoch >= self.current_epoch, "only CLUSTER RESET lowers the current epoch");
        self.current_epoch = epoch;
    }

    /// Like [`Leaders::note_epoch`], for an epoch that this node must still know after a crash.
    pub(super) fn save_epoch(&mut self, epoch: Epoch) {
        self.note_epoch(epoch);
        self.epoch_count.note(SaveUrgency::Sync);
    }

    /// Raises the current epoch to the greatest epoch seen in a known node's packet. An election
    /// uses the current epoch plus one, so otherwise it could never replace a term that is far
    /// ahead. Being one ahead is normal, because a node that joins a shard promises the next epoch.
    pub(super) fn keep_up_with(&mut self, bounds: Bounds) {
        if Epoch(bounds.greatest_epoch()) > self.current_epoch.next() {
            self.advance_epoch(Epoch(bounds.greatest_epoch()));
        }
    }

    /// The greatest config epoch of all nodes, or the current epoch if it is greater (Redis:
    /// clusterGetMaxEpoch).
    pub(super) fn max_epoch(&self, nodes: &Nodes) -> Epoch {
        let epochs = nodes.values().map(|node| node.config_epoch);
        epochs.max().unwrap_or_default().max(self.current_epoch)
    }

    /// Gives this node a new config epoch that is greater than all known epochs, without votes
    /// (Redis: clusterBumpConfigEpochWithoutConsensus). Does nothing if this node's epoch is
    /// nonzero and already the greatest. Returns whether the epoch has changed.
    pub fn bump_epoch(&mut self, nodes: &mut Nodes, out: &mut Outbox) -> bool {
        let max = self.max_epoch(nodes);
        let own_epoch = nodes.me().config_epoch;
        if own_epoch != Epoch(0) && own_epoch == max {
            return false;
        }
        self.take_new_epoch(nodes, out);
        true
    }

    /// Gives this node a new config epoch that is greater than all known epochs.
    pub fn take_new_epoch(&mut self, nodes: &mut Nodes, out: &mut Outbox) {
        self.advance_epoch(self.max_epoch(nodes).next());
        nodes.edit_me(|me| me.config_epoch = self.current_epoch);
        out.mark(Todo::SLOTS);
        log::info!("New configEpoch set to {}", self.current_epoch);
    }

    /// Resolves a config epoch collision of two primaries: the primary with the smaller ID takes a
    /// new epoch (Redis: clusterHandleConfigEpochCollision). The node with the greatest ID never
    /// changes its epoch, so the collisions end.
    pub(super) fn resolve_epoch_collision(
        &mut self,
        sender: NodeIndex,
        nodes: &mut Nodes,
        out: &mut Outbox,
    ) {
        let theirs = &nodes[sender];
        let mine = nodes.me();
        if theirs.config_epoch != mine.config_epoch || theirs.id <= mine.id {
            return;
        }

        let next = self.current_epoch.next();
        if next == self.current_epoch {
            log::warn!("No config epoch is left to resolve a collision with node {}", theirs.id);
            return;
        }

        log::debug!(
            "WARNING: configEpoch collision with node {} ({}). configEpoch set to {next}",
            theirs.id,
            theirs.human_name
        );
        self.advance_epoch(next);
        nodes.edit_me(|me| me.config_epoch = next);
        out.mark(Todo::SLOTS);
    }

    // ---- terms

    pub(super) fn records(&self) -> &BTreeMap<ShardId, ShardRecord> {
        &self.records
    }

    /// The newest known term of `shard`, or `None` before its first election.
    pub(super) fn term_of(&self, shard: ShardId) -> Option<Term<NodeId>> {
        self.records.get(&shard)?.term
    }

    /// The epoch of the term in which a node is the primary of its shard, or 0.
    pub(super) fn term_epoch_of(&self, node: NodeIndex, nodes: &Nodes) -> u64 {
        let node = &nodes[node];
        self.term_of(node.shard).filter(|term| term.primary == node.id).map_or(0, |term| term.epoch)
    }

    /// Makes `term` the newest term of `shard`.
    pub(super) fn set_term(&mut self, shard: ShardId, term: Term<NodeId>, out: &mut Outbox) {
        debug_assert!(Some(term) >= self.term_of(shard), "the term of a shard never goes back");
        self.records.change(SaveUrgency::Sync).entry(shard).or_default().term = Some(term);
        self.note_epoch(Epoch(term.epoch));
        out.mark(Todo::UPDATE_STATE | Todo::SHARD | Todo::LEADERS);
    }

    /// Call this when a Redis or Valkey node leads `shard`, since it has neither terms nor members.
    pub(super) fn forget_record(&mut self, shard: ShardId) {
        if self.records.contains_key(&shard) {
            self.records.change(SaveUrgency::Write).remove(&shard);
        }
    }

    /// Calls `change` with the record of a shard. Only a real change leads to a save.
    fn edit_record<R>(&mut self, shard: ShardId, change: impl FnOnce(&mut ShardRecord) -> R) -> R {
        let old = self.records.get(&shard).cloned().unwrap_or_default();
        let mut record = old.clone();
        let result = change(&mut record);
        if record != old {
            self.records.change(SaveUrgency::Sync).insert(shard, record);
        }
        result
    }

    /// Asserts the invariants of this module. The table must be up to date.
    pub(super) fn check(&self, nodes: &Nodes) {
        assert!(self.old_vote_epoch <= *self.last_vote_epoch, "a voter forgets no vote");
        assert!(self.any_node(nodes.me().shard).is_some(), "the table has this node's shard");
        assert!(
            self.primaries().all(|(_, index)| nodes.get(index).is_some()),
            "each leader is known"
        );
    }
}
