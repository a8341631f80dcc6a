//! MIGRATE in a shard with members. The target may restore a key without the source learning of
//! that, because the reply is late or the source fails. The target's copy must not outlive a later
//! write at the source. So MIGRATE has three steps:
//!
//! 1. The source commits a *batch* of keys as *leaving*. The source neither serves these keys nor
//!    sends clients to the target for them. The target serves only the one key of an ASK. So no
//!    client can change either copy.
//! 2. MIGRATE sends the keys with a [`Fence`]. The source removes each key that the target
//!    confirms.
//! 3. If a reply is missing, the primary of the source asks the target to roll the batch back. The
//!    target removes its copies, and refuses the fence from then on. When the target has committed
//!    the removal, the source serves the keys again.

use std::collections::{BTreeMap, BTreeSet};

use base::rng::Rng;
use base::slots::Slot;
use serde::{Deserialize, Serialize};

use super::entries::Entry;
use crate::protocol::wire::message::Message;
use crate::protocol::{
    Action, Entries, Env, Fence, Leaders, NodeId, NodeIndex, Nodes, Outbox, Peers, Role, Routing,
    SlotStates,
};

/// Keys of one database.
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
pub struct Batch {
    id: u64,
    target: NodeId,
    keys: KeyNames,
    state: State,
    /// Passed when the entry of the batch is committed.
    barrier: Barrier,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The MIGRATE of this client waits for the commit, at most until this time.
    Waits(u64, u64),
    /// The batch is committed. This client must send the keys before the next cron run.
    Ready(u64),
    /// The target may have some of the keys. `asked` is the last term that was asked to roll back.
    InDoubt { asked: u64 },
}

impl Batch {
    pub(super) fn new(id: u64, target: NodeId, keys: KeyNames) -> Batch {
        Batch { id, target, keys, state: State::InDoubt { asked: 0 }, barrier: Barrier::default() }
    }

    pub(super) fn entry(&self, slot: Slot) -> Entry {
        Entry::Leaving { slot, batch: self.id, target: self.target, keys: self.keys.clone() }
    }

    pub(super) fn abandon(&mut self) {
        (self.state, self.barrier) = (State::InDoubt { asked: 0 }, Barrier::default());
    }

    fn is_of(&self, client: u64) -> bool {
        matches!(self.state, State::Waits(id, _) | State::Ready(id) if id == client)
    }
}

/// The rollbacks of a target. They last for one term.
#[derive(Debug, Default)]
pub(crate) struct Rollbacks {
    batches: BTreeSet<u64>,
    /// The answers that wait for the commit of the deletions, each with its receiver.
    answers: Vec<(NodeId, Fence, Slot, Barrier)>,
}

/// The limit for waiting answers. Sources repeat their requests while a target cannot commit.
const ANSWERS_MAX: usize = 256;

/// What MIGRATE does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrateStep {
    /// Send the keys, as in Redis.
    Unfenced,
    /// Call `Leaving::begin_leaving`, and wait.
    Announce,
    /// Wait until [`Leaving::may_migrate`] is true, and run again.
    Wait,
    /// Send the keys with this fence, and call `Leaving::end_leaving`.
    Fenced(Fence),
}

/// The log offset that must be committed before the next step. `None` until the log has all
/// earlier changes.
#[derive(Clone, Copy, Debug, Default)]
struct Barrier(Option<u64>);

impl Barrier {
    fn is_passed(self, role: &Role) -> bool {
        self.0.is_some_and(|offset| role.is_committed(offset))
    }

    /// Whether the log is committed as far as it was at the first call.
    fn poll(&mut self, env: Env, cx: &mut Context) -> bool {
        let has_members = cx.role.has_members();
        if self.0.is_none() && cx.entries.is_empty() && !cx.slot_states.has_entries() {
            self.0 = env.copied.log_end;
            cx.out.actions.extend(has_members.then_some(Action::RequestAcks));
        }
        !has_members || self.is_passed(cx.role) && cx.role.has_lease(env.now_ms)
    }
}

/// The leaving keys of this shard.
#[derive(Debug, Default)]
pub struct Leaving {
    batches: BTreeMap<Slot, Batch>,
}

/// What [`Leaving`] needs from the rest of the cluster.
pub struct Context<'a> {
    pub peers: &'a mut Peers,
    pub leaders: &'a Leaders,
    pub role: &'a mut Role,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
    pub entries: &'a mut Entries,
    pub rng: &'a mut Rng,
    pub out: &'a mut Outbox,
}

impl Context<'_> {
    /// The primary of the shard of `node`, if that is another node and can roll a MIGRATE back.
    fn peer_for(&self, node: NodeIndex) -> Option<NodeIndex> {
        let nodes = &self.peers.nodes;
        let primary = self.leaders.leader_of(node, nodes);
        (primary != nodes.myself() && !nodes[primary].ignores_messages()).then_some(primary)
    }

    /// The target, if this node must fence the keys that it sends for a slot.
    fn fenced_target(&self, slot: Slot) -> Option<NodeIndex> {
        let target = self.routing.slots().migrating_to(slot)?;
        if self.owns(slot) && self.role.has_members() { self.peer_for(target) } else { None }
    }

    fn owns(&self, slot: Slot) -> bool {
        self.routing.slots().owner(slot) == Some(self.peers.nodes.myself())
    }
}

impl Leaving {
    // ---- the source

    /// Whether no client may use a key.
    #[inline]
    pub fn is_leaving(&self, slot: Slot, db: usize, key: &[u8]) -> bool {
        self.batches.get(&slot).is_some_and(|it| it.keys.db == db && it.keys.names.contains(key))
    }

    /// Whether a MIGRATE runs whose keys will soon be at the source or at the target.
    pub fn has_running_batch(&self) -> bool {
        self.batches.values().any(|batch| !matches!(batch.state, State::InDoubt { .. }))
    }

    /// Whether this node still has keys of a slot, or may get them back.
    pub(super) fn holds_keys(&self, slot: Slot, env: Env) -> bool {
        env.keys.keys_in_slot(slot) > 0 || self.batches.contains_key(&slot)
    }

    pub(super) fn has_batch(&self, slot: Slot) -> bool {
        self.batches.contains_key(&slot)
    }

    /// The entries for a snapshot.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.batches.iter().map(|(&slot, batch)| batch.entry(slot))
    }

    /// Call this when a term begins. No MIGRATE of a former term goes on.
    pub(super) fn abandon_all(&mut self) {
        self.batches.values_mut().for_each(Batch::abandon);
    }

    /// Decides about the MIGRATE of `client`. With `copies`, the keys stay on this node.
    pub fn migrate_step(
        &mut self,
        slot: Slot,
        keys: &KeyNames,
        client: u64,
        copies: bool,
        cx: &Context,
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
        let is_announced = keys.db == batch.keys.db && keys.names.is_subset(&batch.keys.names);
        match epoch {
            Some(epoch) if is_announced => MigrateStep::Fenced(Fence { batch: batch.id, epoch }),
            _ => {
                batch.abandon();
                MigrateStep::Wait
            }
        }
    }

    /// Whether the MIGRATE of `client` need not wait for a commit or for another batch.
    pub fn may_migrate(&self, slot: Slot, client: u64, role: &Role) -> bool {
        self.batches.get(&slot).is_none_or(|it| it.is_of(client) && it.barrier.is_passed(role))
    }

    /// Logs a batch. The MIGRATE of `client` waits for the commit until `until_ms`.
    pub fn begin_leaving(
        &mut self,
        slot: Slot,
        keys: KeyNames,
        client: u64,
        until_ms: u64,
        cx: &mut Context,
    ) {
        let target = cx.fenced_target(slot).expect("the step was `Announce`");
        let batch = Batch::new(cx.rng.next_u64() >> 1, cx.peers.nodes[target].id, keys);
        self.log_leaving(slot, Batch { state: State::Waits(client, until_ms), ..batch }, cx);
    }

    /// Ends the batch of a slot. The keys `in_doubt` stay leaving, because their replies are
    /// missing.
    pub fn end_leaving(&mut self, slot: Slot, in_doubt: &[&[u8]], cx: &mut Context) {
        if let Some(Batch { id, target, keys, .. }) = self.batches.remove(&slot) {
            let keys = KeyNames::new(keys.db, in_doubt.iter().copied());
            self.log_leaving(slot, Batch::new(id, target, keys), cx);
        }
    }

    fn log_leaving(&mut self, slot: Slot, batch: Batch, cx: &mut Context) {
        cx.entries.queue_entry(batch.entry(slot));
        self.set_leaving(slot, batch);
    }

    pub fn set_leaving(&mut self, slot: Slot, batch: Batch) {
        if batch.keys.names.is_empty() {
            self.batches.remove(&slot);
        } else {
            self.batches.insert(slot, batch);
        }
    }

    /// Sends the answers that are committed, and sets new barriers. Runs at the end of each turn.
    #[inline]
    pub fn poll(&mut self, env: Env, cx: &mut Context) {
        Self::send_committed_answers(env, cx);
        if !self.batches.is_empty() && cx.role.leads() {
            // Notes where the entries of new batches end.
            self.batches.values_mut().for_each(|batch| _ = batch.barrier.poll(env, cx));
        }
    }

    pub fn cron(&mut self, env: Env, cx: &mut Context) {
        let has_lease = cx.role.has_lease(env.now_ms);
        for slot in Vec::from_iter(self.batches.keys().copied()) {
            let is_committed = has_lease && self.batches[&slot].barrier.is_passed(cx.role);
            let batch = self.batches.get_mut(&slot).expect("each round removes only its own slot");
            match batch.state {
                State::Waits(client, _) if is_committed => batch.state = State::Ready(client),
                State::Waits(_, until_ms) if env.now_ms <= until_ms => {}
                State::Waits(..) | State::Ready(_) => batch.abandon(),
                State::InDoubt { .. } if is_committed => self.ask_to_roll_back(slot, cx),
                State::InDoubt { .. } => {}
            }
        }
    }

    fn ask_to_roll_back(&mut self, slot: Slot, cx: &mut Context) {
        let Batch { id, target, keys, .. } = &self.batches[&slot];
        // If the node of the batch is forgotten, the open slot may still name that node's shard.
        let target = cx.peers.nodes.find(target).or(cx.routing.slots().migrating_to(slot));
        let target = target.and_then(|target| cx.peer_for(target));
        let Some(target) = target else { return self.end_leaving(slot, &[], cx) };
        let fence = Fence { batch: *id, epoch: cx.leaders.term_epoch_of(target, &cx.peers.nodes) };
        cx.peers.send_message(target, &Message::RollBack { fence, slot, keys: keys.clone() });
        let batch = self.batches.get_mut(&slot).expect("the batch has not ended");
        batch.state = State::InDoubt { asked: fence.epoch };
    }

    /// Ends a batch in doubt. Only the answer of the last asked term counts. Otherwise:
    ///
    /// 1. The source asks the target's primary A, and after a failover asks the new primary B.
    /// 2. The answer of A arrives, and the next MIGRATE moves the keys to B.
    /// 3. The request reaches B, and B removes the only copy.
    pub(super) fn on_rolled_back(&mut self, fence: Fence, slot: Slot, cx: &mut Context) {
        let awaited = State::InDoubt { asked: fence.epoch };
        let is_answered = |batch: &Batch| batch.id == fence.batch && batch.state == awaited;
        if cx.role.leads() && self.batches.get(&slot).is_some_and(is_answered) {
            log::info!("A MIGRATE in slot {} is rolled back. Its keys are served again.", slot.0);
            self.end_leaving(slot, &[], cx);
        }
    }

    // ---- the target

    /// Whether this node may restore a key that comes with `fence`. Only the primary of the fence's
    /// term remembers the rollbacks of that term.
    pub fn admits(&self, fence: Fence, role: &Role, leaders: &Leaders, nodes: &Nodes) -> bool {
        fence.epoch == leaders.term_epoch_of(nodes.myself(), nodes)
            && role.rollbacks().is_none_or(|it| !it.batches.contains(&fence.batch))
    }

    pub(super) fn on_roll_back(
        &self,
        source: NodeIndex,
        fence: Fence,
        slot: Slot,
        keys: KeyNames,
        cx: &mut Context,
    ) {
        let may_write = cx.role.leads() && !cx.role.has_final_offset();
        let epoch = cx.leaders.term_epoch_of(cx.peers.nodes.myself(), &cx.peers.nodes);
        if !may_write || fence.epoch != epoch {
            return;
        }
        let is_owner = cx.owns(slot);
        let Some(rollbacks) = cx.role.rollbacks_mut() else { return };
        // Only the first request removes keys, because the source may have sent the keys again
        // since. An owner removes nothing, because its clients may have changed the keys.
        if rollbacks.batches.insert(fence.batch) && !is_owner {
            cx.out.actions.push(Action::DropKeys(keys));
        }
        let (source, answers) = (cx.peers.nodes[source].id, &mut rollbacks.answers);
        if answers.len() < ANSWERS_MAX && !answers.iter().any(|it| it.1 == fence) {
            answers.push((source, fence, slot, Barrier::default()));
        }
    }

    fn send_committed_answers(env: Env, cx: &mut Context) {
        let Some(rollbacks) = cx.role.rollbacks_mut() else { return };
        let mut answers = std::mem::take(&mut rollbacks.answers);
        answers.retain_mut(|(to, fence, slot, barrier)| {
            let is_committed = barrier.poll(env, cx);
            if is_committed && let Some(to) = cx.peers.nodes.find(to) {
                cx.peers.send_message(to, &Message::RolledBack { fence: *fence, slot: *slot });
            }
            !is_committed
        });
        cx.role.rollbacks_mut().expect("the term has not ended").answers = answers;
    }
}
