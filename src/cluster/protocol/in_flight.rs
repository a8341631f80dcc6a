//! Makes MIGRATE safe in quorum mode.
//!
//! The target may restore a key without the source finding out, because the reply is late or the
//! source fails. That copy must not outlive a later write on the source, so MIGRATE takes three
//! steps:
//!
//! 1. The source commits an entry that marks a *batch* of keys as *in flight*. It then neither
//!    serves these keys nor redirects clients to the target for them, and the target only serves
//!    the one key that an ASK refers to. No client can therefore change either copy.
//! 2. MIGRATE sends the keys together with a [`Fence`]. The source deletes each key that the target
//!    acknowledges.
//! 3. If a reply is missing, the source's primary asks the target to roll the batch back. The
//!    target deletes its copies and rejects the fence from then on. Once the target has committed
//!    the deletion, the source serves the keys again.
//!
//! *Quorum mode* means that `min-replicas-to-ack` is in effect, so that a *committed* log entry
//! survives every failover. A fence identifies the batch and the target's current term, which lets
//! the target recognize keys that arrive after their rollback.

use std::collections::{BTreeMap, BTreeSet};

use base::rng::Rng;
use base::slots::Slot;
use serde::{Deserialize, Serialize};

use super::entries::ShardLogEntry;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ClusterAction, Env, Fence, Leaders, NodeId, NodeIndex, Nodes, Outbox, Peers, Role, Routing,
    ShardLogEntries, SlotStates,
};

/// A set of keys in one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyNames {
    pub db: usize,
    pub names: BTreeSet<Box<[u8]>>,
}

impl KeyNames {
    pub fn new<'a>(db: usize, names: impl Iterator<Item = &'a [u8]>) -> KeyNames {
        KeyNames { db, names: names.map(Box::from).collect() }
    }
}

/// The keys of one MIGRATE. A slot has at most one batch.
#[derive(Debug)]
pub struct InFlightBatch {
    /// A random number that identifies the batch in its [`Fence`].
    id: u64,
    target: NodeId,
    keys: KeyNames,
    state: BatchState,
    /// Passed once the batch's log entry is committed.
    barrier: Barrier,
}

/// The progress of a batch on the source. It is not logged, so a batch read from the log starts out
/// in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchState {
    /// The MIGRATE of `client` is waiting for the commit, until `until_ms` at the latest.
    Waiting { client: u64, until_ms: u64 },
    /// The batch is committed, and `client` must send the keys before the next cron run.
    Ready { client: u64 },
    /// The target may have some of the keys. `asked` is the epoch of the target's last term that
    /// was asked to roll them back, or 0.
    InDoubt { asked: u64 },
}

impl InFlightBatch {
    pub(super) fn new(id: u64, target: NodeId, keys: KeyNames) -> InFlightBatch {
        InFlightBatch {
            id,
            target,
            keys,
            state: BatchState::InDoubt { asked: 0 },
            barrier: Barrier::default(),
        }
    }

    /// The log entry that records this batch for `slot`.
    pub(super) fn entry(&self, slot: Slot) -> ShardLogEntry {
        ShardLogEntry::InFlight {
            slot,
            batch: self.id,
            target: self.target,
            keys: self.keys.clone(),
        }
    }

    /// Detaches the batch from its client, so that it will be rolled back.
    pub(super) fn abandon(&mut self) {
        self.state = BatchState::InDoubt { asked: 0 };
        self.barrier = Barrier::default();
    }

    /// Whether the client with this `id` is still running the batch's MIGRATE.
    fn belongs_to(&self, id: u64) -> bool {
        match self.state {
            BatchState::Waiting { client, .. } | BatchState::Ready { client } => client == id,
            BatchState::InDoubt { .. } => false,
        }
    }
}

/// The batches that a target has rolled back. They are remembered for one term.
#[derive(Debug, Default)]
pub(crate) struct Rollbacks {
    /// The IDs of the batches whose keys this target rejects from now on.
    batches: BTreeSet<u64>,
    answers: Vec<PendingAnswer>,
}

/// The confirmation of a rollback, which is held until the deletion of the keys is committed.
#[derive(Debug)]
struct PendingAnswer {
    source: NodeId,
    fence: Fence,
    slot: Slot,
    barrier: Barrier,
}

/// The maximum number of pending answers. Sources keep repeating their requests while a target is
/// unable to commit.
const ANSWERS_MAX: usize = 256;

/// What MIGRATE does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrateStep {
    /// Send the keys, as in Redis.
    Unfenced,
    /// Call [`InFlightKeys::begin_in_flight`], and wait.
    Announce,
    /// Wait until [`InFlightKeys::may_migrate`] returns true, and then retry.
    Wait,
    /// Send the keys with this fence, and then call [`InFlightKeys::end_in_flight`].
    Fenced(Fence),
}

/// The log offset that must be committed before the next step. `None` until all earlier changes
/// have been appended to the log.
#[derive(Clone, Copy, Debug, Default)]
struct Barrier(Option<u64>);

impl Barrier {
    /// Whether the offset is known and committed.
    fn is_passed(self, role: &Role) -> bool {
        self.0.is_some_and(|offset| role.is_committed(offset))
    }

    /// Whether the log is committed up to the point where it ended at the first call.
    fn poll(&mut self, env: Env, cx: &mut InFlightContext) -> bool {
        let is_quorum_mode = cx.role.has_members();
        if self.0.is_none() && cx.entries.is_empty() && !cx.slot_states.has_entries() {
            self.0 = env.copied.log_end;
            if is_quorum_mode {
                cx.out.actions.push(ClusterAction::RequestAcks);
            }
        }

        !is_quorum_mode || (self.is_passed(cx.role) && cx.role.has_lease(env.now_ms))
    }
}

/// The in-flight keys of this shard.
#[derive(Debug, Default)]
pub struct InFlightKeys {
    batches: BTreeMap<Slot, InFlightBatch>,
}

/// What [`InFlightKeys`] needs from the rest of the cluster.
pub struct InFlightContext<'a> {
    pub peers: &'a mut Peers,
    pub leaders: &'a Leaders,
    pub role: &'a mut Role,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
    pub entries: &'a mut ShardLogEntries,
    pub rng: &'a mut Rng,
    pub out: &'a mut Outbox,
}

impl InFlightContext<'_> {
    /// The primary of `node`'s shard, provided that it is not this node and is able to roll back a
    /// MIGRATE.
    fn peer_for(&self, node: NodeIndex) -> Option<NodeIndex> {
        let nodes = &self.peers.nodes;
        let primary = self.leaders.leader_of(node, nodes);
        (primary != nodes.myself() && !nodes[primary].ignores_messages()).then_some(primary)
    }

    /// The target of `slot`, if this node must fence the keys that it sends there.
    fn fenced_target(&self, slot: Slot) -> Option<NodeIndex> {
        let target = self.routing.slots().migrating_to(slot)?;
        if self.owns(slot) && self.role.has_members() { self.peer_for(target) } else { None }
    }

    fn owns(&self, slot: Slot) -> bool {
        self.routing.slots().owner(slot) == Some(self.peers.nodes.myself())
    }
}

impl InFlightKeys {
    // ---- the source

    /// Whether a key is in flight, so that no client may access it.
    #[inline]
    pub fn contains(&self, slot: Slot, db: usize, key: &[u8]) -> bool {
        self.batches
            .get(&slot)
            .is_some_and(|batch| batch.keys.db == db && batch.keys.names.contains(key))
    }

    /// Whether a MIGRATE is in progress, so that its keys will soon be available on the source or
    /// on the target.
    pub fn has_running_batch(&self) -> bool {
        self.batches.values().any(|batch| !matches!(batch.state, BatchState::InDoubt { .. }))
    }

    /// Whether this node still has keys in a slot, or may get some back.
    pub(super) fn holds_keys(&self, slot: Slot, env: Env) -> bool {
        env.keys.keys_in_slot(slot) > 0 || self.batches.contains_key(&slot)
    }

    pub(super) fn has_batch(&self, slot: Slot) -> bool {
        self.batches.contains_key(&slot)
    }

    /// The entries for a snapshot.
    pub(super) fn entries(&self) -> impl Iterator<Item = ShardLogEntry> {
        self.batches.iter().map(|(&slot, batch)| batch.entry(slot))
    }

    /// Call this when a term starts, because no MIGRATE from an earlier term continues.
    pub(super) fn abandon_all(&mut self) {
        for batch in self.batches.values_mut() {
            batch.abandon();
        }
    }

    /// Decides what the MIGRATE of `client` does next. `copies` is set for MIGRATE COPY, which
    /// leaves the keys on this node.
    pub fn migrate_step(
        &mut self,
        slot: Slot,
        keys: &KeyNames,
        client: u64,
        copies: bool,
        cx: &InFlightContext,
    ) -> MigrateStep {
        let target = if copies { None } else { cx.fenced_target(slot) };
        let epoch = target.map(|target| cx.leaders.term_epoch_of(target, &cx.peers.nodes));
        let is_ready = self.may_migrate(slot, client, cx.role);

        let Some(batch) = self.batches.get_mut(&slot) else {
            return if target.is_some() { MigrateStep::Announce } else { MigrateStep::Unfenced };
        };
        if !is_ready {
            return MigrateStep::Wait;
        }

        // The client may send only keys that the committed batch covers. Otherwise the batch is
        // rolled back first.
        let is_announced = keys.db == batch.keys.db && keys.names.is_subset(&batch.keys.names);
        match epoch {
            Some(epoch) if is_announced => MigrateStep::Fenced(Fence { batch: batch.id, epoch }),
            _ => {
                batch.abandon();
                MigrateStep::Wait
            }
        }
    }

    /// Whether the MIGRATE of `client` can proceed without waiting for a commit or for another
    /// batch.
    pub fn may_migrate(&self, slot: Slot, client: u64, role: &Role) -> bool {
        self.batches
            .get(&slot)
            .is_none_or(|batch| batch.belongs_to(client) && batch.barrier.is_passed(role))
    }

    /// Logs a new batch. The MIGRATE of `client` waits for its commit until `until_ms`.
    pub fn begin_in_flight(
        &mut self,
        slot: Slot,
        keys: KeyNames,
        client: u64,
        until_ms: u64,
        cx: &mut InFlightContext,
    ) {
        let target = cx.fenced_target(slot).expect("the step was `Announce`");
        assert!(!self.has_batch(slot), "replacing a batch would serve keys that are in doubt");

        let batch = InFlightBatch::new(cx.rng.next_u64() >> 1, cx.peers.nodes[target].id, keys);
        let state = BatchState::Waiting { client, until_ms };
        self.log_batch(slot, InFlightBatch { state, ..batch }, cx);
    }

    /// Ends the batch of a slot. The keys in `in_doubt` remain in flight, because their replies are
    /// missing.
    pub fn end_in_flight(&mut self, slot: Slot, in_doubt: &[&[u8]], cx: &mut InFlightContext) {
        if let Some(InFlightBatch { id, target, keys, .. }) = self.batches.remove(&slot) {
            let keys = KeyNames::new(keys.db, in_doubt.iter().copied());
            self.log_batch(slot, InFlightBatch::new(id, target, keys), cx);
        }
    }

    /// Replaces the batch of a slot, and queues the log entry that does the same on the replicas.
    fn log_batch(&mut self, slot: Slot, batch: InFlightBatch, cx: &mut InFlightContext) {
        cx.entries.queue_entry(batch.entry(slot));
        self.set_batch(slot, batch);
    }

    /// Replaces the batch of a slot. An empty batch removes it.
    pub fn set_batch(&mut self, slot: Slot, batch: InFlightBatch) {
        if batch.keys.names.is_empty() {
            self.batches.remove(&slot);
        } else {
            self.batches.insert(slot, batch);
        }
    }

    /// Sends the rollback confirmations that are committed, and sets new barriers. Runs at the end
    /// of every event-loop iteration.
    #[inline]
    pub fn poll(&mut self, env: Env, cx: &mut InFlightContext) {
        Self::send_committed_answers(env, cx);
        if !self.batches.is_empty() && cx.role.leads() {
            // Polling makes each new barrier record where its batch's entry ends.
            for batch in self.batches.values_mut() {
                batch.barrier.poll(env, cx);
            }
        }
    }

    /// Advances each batch: abandons those whose client is too late, and requests the rollback of
    /// those that are in doubt.
    pub fn cron(&mut self, env: Env, cx: &mut InFlightContext) {
        let has_lease = cx.role.has_lease(env.now_ms);
        for slot in Vec::from_iter(self.batches.keys().copied()) {
            let is_committed = has_lease && self.batches[&slot].barrier.is_passed(cx.role);
            let batch = self.batches.get_mut(&slot).expect("only earlier slots were removed");
            match batch.state {
                BatchState::Waiting { client, .. } if is_committed => {
                    batch.state = BatchState::Ready { client }
                }
                BatchState::Waiting { until_ms, .. } if env.now_ms <= until_ms => {}
                BatchState::Waiting { .. } | BatchState::Ready { .. } => batch.abandon(),
                BatchState::InDoubt { .. } if is_committed => self.ask_to_roll_back(slot, cx),
                BatchState::InDoubt { .. } => {}
            }
        }
    }

    /// Asks the target's current primary to roll back the batch of `slot`. If there is no such
    /// node, ends the batch, so that this node serves the keys again.
    fn ask_to_roll_back(&mut self, slot: Slot, cx: &mut InFlightContext) {
        let InFlightBatch { id, target, keys, .. } = &self.batches[&slot];
        // If the batch's target has been forgotten, the open slot may still name its shard.
        let target = cx.peers.nodes.find(target).or(cx.routing.slots().migrating_to(slot));
        let target = target.and_then(|target| cx.peer_for(target));
        let Some(target) = target else {
            self.end_in_flight(slot, &[], cx);
            return;
        };

        let fence = Fence { batch: *id, epoch: cx.leaders.term_epoch_of(target, &cx.peers.nodes) };
        cx.peers.send_message(target, &BusMessage::RollBack { fence, slot, keys: keys.clone() });

        let batch = self.batches.get_mut(&slot).expect("the batch has not ended");
        batch.state = BatchState::InDoubt { asked: fence.epoch };
    }

    /// Ends a batch that was in doubt. Only an answer from the term that was asked last counts,
    /// because otherwise this could happen:
    ///
    /// 1. The source asks the target's primary A and, after a failover, asks the new primary B.
    /// 2. A's answer arrives, and the next MIGRATE moves the keys to B.
    /// 3. The earlier request reaches B, which deletes the only copy.
    pub(super) fn on_rolled_back(&mut self, fence: Fence, slot: Slot, cx: &mut InFlightContext) {
        let awaited = BatchState::InDoubt { asked: fence.epoch };
        let is_answered = |batch: &InFlightBatch| batch.id == fence.batch && batch.state == awaited;
        if cx.role.leads() && self.batches.get(&slot).is_some_and(is_answered) {
            log::info!("A MIGRATE in slot {} is rolled back. Its keys are served again.", slot.0);
            self.end_in_flight(slot, &[], cx);
        }
    }

    // ---- the target

    /// Whether this node may restore a key that arrives with `fence`. The fence must be for the
    /// current term, because only that term's primary remembers its rollbacks.
    pub fn admits(&self, fence: Fence, role: &Role, leaders: &Leaders, nodes: &Nodes) -> bool {
        fence.epoch == leaders.term_epoch_of(nodes.myself(), nodes)
            && role.rollbacks().is_none_or(|rollbacks| !rollbacks.batches.contains(&fence.batch))
    }

    /// Handles a source's request to roll back a batch.
    pub(super) fn on_roll_back(
        &self,
        source: NodeIndex,
        fence: Fence,
        slot: Slot,
        keys: KeyNames,
        cx: &mut InFlightContext,
    ) {
        let may_write = cx.role.leads() && !cx.role.has_final_offset();
        let epoch = cx.leaders.term_epoch_of(cx.peers.nodes.myself(), &cx.peers.nodes);
        if !may_write || fence.epoch != epoch {
            return;
        }

        let is_owner = cx.owns(slot);
        let Some(rollbacks) = cx.role.rollbacks_mut() else { return };
        // Only the first request deletes keys, because the source may have sent them again since.
        // The slot's owner deletes nothing, because its clients may have changed the keys.
        if rollbacks.batches.insert(fence.batch) && !is_owner {
            cx.out.actions.push(ClusterAction::DropKeys(keys));
        }

        let source = cx.peers.nodes[source].id;
        let answers = &mut rollbacks.answers;
        if answers.len() < ANSWERS_MAX && !answers.iter().any(|answer| answer.fence == fence) {
            answers.push(PendingAnswer { source, fence, slot, barrier: Barrier::default() });
        }
    }

    /// Confirms to their sources the rollbacks whose deletions are committed.
    fn send_committed_answers(env: Env, cx: &mut InFlightContext) {
        let Some(rollbacks) = cx.role.rollbacks_mut() else { return };
        // The list is moved out because polling a barrier needs all of `cx`.
        let mut answers = std::mem::take(&mut rollbacks.answers);
        answers.retain_mut(|PendingAnswer { source, fence, slot, barrier }| {
            let is_committed = barrier.poll(env, cx);
            if is_committed && let Some(to) = cx.peers.nodes.find(source) {
                cx.peers.send_message(to, &BusMessage::RolledBack { fence: *fence, slot: *slot });
            }
            !is_committed
        });
        cx.role.rollbacks_mut().expect("the term has not ended").answers = answers;
    }
}
