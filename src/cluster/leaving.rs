//! MIGRATE in a shard with members. The target may restore a key although the source never hears of
//! it: the reply is late, or the source fails. The target's copy must not outlive a later write at
//! the source. So:
//!
//! 1. The source commits the keys as *leaving*. It serves them no more, and sends no client to the
//!    target for them. The target serves only requests for one key, which is the key of the ASK.
//!    So no client can change either copy.
//! 2. MIGRATE sends the keys with a [`Fence`]. The source removes those that the target has taken.
//! 3. If the source does not know the answer for some keys, whoever leads the source asks the
//!    target to roll the batch back. The target removes its copies, and refuses the fence from then
//!    on. When that is committed, the source serves the keys again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::entries::{Barrier, Entry};
use super::message::{Fence, Message};
use super::node::Program;
use super::{Action, Cluster, Env, NodeId, NodeIndex};
use crate::keyspace::Slot;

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
pub(super) struct Batch {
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
    /// The batch is committed. If the client has not sent it by the next cron run, it has given up.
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

/// What MIGRATE does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrateStep {
    /// It sends the keys, as in Redis.
    Unfenced,
    /// It calls [`Cluster::begin_leaving`], and waits.
    Announce,
    /// It runs again when [`Cluster::may_migrate`] says so.
    Wait,
    /// It sends the keys with this fence, and calls [`Cluster::end_leaving`].
    Fenced(Fence),
}

impl Cluster {
    // ---- the source

    /// Whether no client may use a key.
    #[inline]
    pub fn is_leaving(&self, slot: Slot, db: usize, key: &[u8]) -> bool {
        self.leaving.get(&slot).is_some_and(|it| it.keys.db == db && it.keys.names.contains(key))
    }

    /// Whether a MIGRATE runs whose keys will soon be at the source or at the target.
    pub fn has_running_batch(&self) -> bool {
        self.leaving.values().any(|batch| !matches!(batch.state, State::InDoubt { .. }))
    }

    /// The target, if this node must fence the keys that it sends for a slot.
    fn fenced_target(&self, slot: Slot) -> Option<NodeIndex> {
        if self.slots.owner(slot) != Some(self.myself) || !self.has_members() {
            return None;
        }
        let target = self.leader_of(self.slots.migrating_to(slot)?);
        (target != self.myself && self.nodes[target].program != Program::Other).then_some(target)
    }

    /// Decides about the MIGRATE of `client`. With `copies`, the keys stay on this node.
    pub fn migrate_step(
        &mut self,
        slot: Slot,
        keys: &KeyNames,
        client: u64,
        copies: bool,
    ) -> MigrateStep {
        let target = if copies { None } else { self.fenced_target(slot) };
        let epoch = target.map(|target| self.term_epoch_of(target));
        let is_ready = self.may_migrate(slot, client);
        let Some(batch) = self.leaving.get_mut(&slot) else {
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

    pub fn may_migrate(&self, slot: Slot, client: u64) -> bool {
        self.leaving.get(&slot).is_none_or(|it| it.is_of(client) && it.barrier.is_passed(self))
    }

    pub fn begin_leaving(&mut self, slot: Slot, keys: KeyNames, client: u64, until_ms: u64) {
        let target = self.fenced_target(slot).expect("the step was `Announce`");
        let (id, target) = (self.rng.next_u64() >> 1, self.nodes[target].id);
        self.log_leaving(
            slot,
            Batch { state: State::Waits(client, until_ms), ..Batch::new(id, target, keys) },
        );
    }

    /// `in_doubt` are the keys for which the target's answer is missing.
    pub fn end_leaving(&mut self, slot: Slot, in_doubt: &[&[u8]]) {
        if let Some(Batch { id, target, keys, .. }) = self.leaving.remove(&slot) {
            let keys = KeyNames::new(keys.db, in_doubt.iter().copied());
            self.log_leaving(slot, Batch::new(id, target, keys));
        }
    }

    fn log_leaving(&mut self, slot: Slot, batch: Batch) {
        self.queue_entry(batch.entry(slot));
        self.set_leaving(slot, batch);
    }

    pub(super) fn set_leaving(&mut self, slot: Slot, batch: Batch) {
        match batch.keys.names.is_empty() {
            true => self.leaving.remove(&slot),
            false => self.leaving.insert(slot, batch),
        };
    }

    /// Notes where the entries of new batches end.
    pub(super) fn poll_batches(&mut self, env: Env) {
        let mut batches = std::mem::take(&mut self.leaving);
        if self.leads() {
            batches.values_mut().for_each(|batch| _ = self.has_passed(&mut batch.barrier, env));
        }
        self.leaving = batches;
    }

    pub(super) fn leaving_cron(&mut self, env: Env) {
        let has_lease = self.has_lease(env.boot_ms);
        for slot in Vec::from_iter(self.leaving.keys().copied()) {
            let is_committed = has_lease && self.leaving[&slot].barrier.is_passed(self);
            let batch = self.leaving.get_mut(&slot).expect("each round removes only its own slot");
            match batch.state {
                State::Waits(client, _) if is_committed => batch.state = State::Ready(client),
                State::Waits(_, until_ms) if env.now_ms <= until_ms => {}
                State::Waits(..) | State::Ready(_) => batch.abandon(),
                State::InDoubt { .. } if is_committed => self.ask_to_roll_back(slot),
                State::InDoubt { .. } => {}
            }
        }
    }

    fn ask_to_roll_back(&mut self, slot: Slot) {
        let Batch { id, target, keys, .. } = &self.leaving[&slot];
        // An operator has forgotten the target, perhaps only its former primary.
        let target = self.nodes.find(target).or(self.slots.migrating_to(slot));
        let target = target.map(|target| self.leader_of(target));
        let can_ask = |&target: &NodeIndex| {
            target != self.myself && self.nodes[target].program != Program::Other
        };
        let Some(target) = target.filter(can_ask) else { return self.end_leaving(slot, &[]) };
        let fence = Fence { batch: *id, epoch: self.term_epoch_of(target) };
        self.send_message(target, &Message::RollBack { fence, slot, keys: keys.clone() });
        let batch = self.leaving.get_mut(&slot).expect("the batch has not ended");
        batch.state = State::InDoubt { asked: fence.epoch };
    }

    /// A request to a later term of the target may still be on its way. It would remove the keys
    /// after the next MIGRATE. So only the answer of that term counts.
    pub(super) fn on_rolled_back(&mut self, fence: Fence, slot: Slot) {
        let awaited = State::InDoubt { asked: fence.epoch };
        let is_answered = |batch: &Batch| batch.id == fence.batch && batch.state == awaited;
        if self.leads() && self.leaving.get(&slot).is_some_and(is_answered) {
            log::info!("A MIGRATE in slot {} is rolled back. Its keys are served again.", slot.0);
            self.end_leaving(slot, &[]);
        }
    }

    // ---- the target

    /// Whether this node may restore a key that comes with `fence`. Only the primary of the fence's
    /// term remembers the rollbacks of that term.
    pub fn admits(&self, fence: Fence) -> bool {
        fence.epoch == self.term_epoch_of(self.myself)
            && !self.run.transfers.rolled_back.contains(&fence.batch)
    }

    pub(super) fn on_roll_back(
        &mut self,
        source: NodeIndex,
        fence: Fence,
        slot: Slot,
        keys: KeyNames,
    ) {
        let may_write = self.leads() && !self.has_final_offset();
        if !may_write || fence.epoch != self.term_epoch_of(self.myself) {
            return;
        }
        // The source may have sent the keys again since the first request. And if an operator has
        // given this node the slot, its clients may have changed the keys.
        if self.run.transfers.rolled_back.insert(fence.batch)
            && self.slots.owner(slot) != Some(self.myself)
        {
            self.actions.push(Action::DropKeys(keys));
        }
        self.answer_after_commit(source, Message::RolledBack { fence, slot });
    }
}
