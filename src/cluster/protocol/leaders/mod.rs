//! Which node leads each shard? The slot map names only shards, so each request, question and
//! redirect needs this answer. [`Leaders`] has the epochs of the cluster, the newest term of each
//! shard, and the votes that this node has given. A shard has no term before its first election.
//!
//! A shard may seem to have two primaries, because a replaced primary has not heard of its
//! successor. The newer term decides. So a replaced primary cannot win the shard back with a new
//! config epoch. `redis_rules/` decides if one of the two primaries is foreign.
//!
//! Invariants (`Leaders::check`):
//! 1. The epoch of the last vote is at least the epoch that nodes.conf had at the start.
//! 2. The table of leaders has the shard of this node.
//! 3. Each primary in the table of leaders is a known node.
//!
//! | file | job |
//! |---|---|
//! | `table.rs` | finds the primary of each shard |
//! | `electorate.rs` | whose majority counts |
//! | `vote.rs` | this node as a voter |
//! | `records.rs` | the voters pass on what they know about the members of each shard |

mod electorate;
mod records;
mod table;
mod vote;

use std::collections::{BTreeMap, BTreeSet};

use base::bounds::Bounds;
use consensus::shard::{Shard, Term};

pub use self::electorate::Electorate;
pub(super) use self::records::{Known, ShardRecord, SharedRecord};
use self::table::LeaderTable;
pub(super) use self::vote::{Candidacy, Held, Vote, VoteRequest};
use crate::protocol::{
    ChangeCount, Counted, Epoch, Node, NodeId, NodeIndex, Nodes, Outbox, Peers, Routing, Settings,
    ShardId, Store, Todo, Urgency,
};

/// The epochs, the terms and the votes that this node knows.
#[derive(Default)]
pub struct Leaders {
    /// Each packet may raise this epoch. Only [`Leaders::save_epoch`] requests a save for it.
    current_epoch: Epoch,
    /// The calls of [`Leaders::save_epoch`].
    epoch_count: ChangeCount,
    last_vote_epoch: Counted<Epoch>,
    /// The last epoch in which this node has voted before its start. nodes.conf does not say for
    /// which shards.
    old_vote_epoch: Epoch,
    /// The shards that have had an election.
    records: Counted<BTreeMap<ShardId, ShardRecord>>,
    /// The votes that wait for the members of this primary, each with the nodes that have saved it.
    unsaved_votes: BTreeMap<Term<NodeId>, (Vote, BTreeSet<NodeId>)>,
    table: LeaderTable,
}

/// What a voter needs from the rest of the cluster.
pub struct Context<'a> {
    pub settings: &'a Settings,
    pub peers: &'a mut Peers,
    pub routing: &'a Routing,
    pub shard: &'a Shard<NodeId>,
    pub store: &'a Store,
    pub out: &'a mut Outbox,
}

impl Context<'_> {
    fn me(&self) -> &Node {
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

    #[inline]
    pub(super) fn change_count(&self) -> ChangeCount {
        self.epoch_count + self.last_vote_epoch.change_count() + self.records.change_count()
    }

    /// Forgets all terms (CLUSTER RESET).
    pub(super) fn forget_terms(&mut self) {
        self.records.change(Urgency::Sync).clear();
    }

    /// Sets the epochs to 0 (CLUSTER RESET HARD).
    pub(super) fn forget_epochs(&mut self) {
        (self.current_epoch, self.old_vote_epoch) = Default::default();
        *self.last_vote_epoch.change(Urgency::Sync) = Epoch(0);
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

    /// Like [`Leaders::note_epoch`], for an epoch that this node must still know after a crash.
    pub(super) fn save_epoch(&mut self, epoch: Epoch) {
        self.note_epoch(epoch);
        self.epoch_count.note(Urgency::Sync);
    }

    /// Raises the current epoch to the greatest epoch in a known node's packet. An election uses
    /// the epoch after the current epoch, so no election could replace a term far beyond it. One
    /// step ahead is normal, because a node that joins a shard promises the next epoch.
    pub(super) fn keep_up_with(&mut self, bounds: Bounds) {
        if Epoch(bounds.greatest_epoch()) > self.current_epoch.next() {
            self.current_epoch = Epoch(bounds.greatest_epoch());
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
        let mine = nodes.me().config_epoch;
        if mine != Epoch(0) && mine == max {
            return false;
        }
        self.take_new_epoch(nodes, out);
        true
    }

    /// Gives this node a new config epoch that is greater than all known epochs.
    pub fn take_new_epoch(&mut self, nodes: &mut Nodes, out: &mut Outbox) {
        self.current_epoch = self.max_epoch(nodes).next();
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
        let (theirs, mine) = (&nodes[sender], nodes.me());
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
        self.current_epoch = next;
        nodes.edit_me(|me| me.config_epoch = next);
        out.mark(Todo::SLOTS);
    }

    // ---- terms

    pub(super) fn records(&self) -> &BTreeMap<ShardId, ShardRecord> {
        &self.records
    }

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
        self.records.change(Urgency::Sync).entry(shard).or_default().term = Some(term);
        self.note_epoch(Epoch(term.epoch));
        out.mark(Todo::UPDATE_STATE | Todo::SHARD | Todo::LEADERS);
    }

    /// Call this when a foreign node leads `shard`. Such a primary has neither terms nor members.
    pub(super) fn forget_record(&mut self, shard: ShardId) {
        if self.records.contains_key(&shard) {
            self.records.change(Urgency::Write).remove(&shard);
        }
    }

    /// Calls `change` with the record of a shard. Only a real change leads to a save.
    fn edit_record<R>(&mut self, shard: ShardId, change: impl FnOnce(&mut ShardRecord) -> R) -> R {
        let old = self.records.get(&shard).cloned().unwrap_or_default();
        let mut record = old.clone();
        let result = change(&mut record);
        if record != old {
            self.records.change(Urgency::Sync).insert(shard, record);
        }
        result
    }

    /// Asserts the invariants of this folder. The table must be up to date.
    pub(super) fn check(&self, nodes: &Nodes) {
        assert!(self.old_vote_epoch <= *self.last_vote_epoch, "a voter forgets no vote");
        assert!(self.any_node(nodes.me().shard).is_some(), "the table has this node's shard");
        assert!(self.primaries().all(|(_, it)| nodes.get(it).is_some()), "each leader is known");
    }
}
