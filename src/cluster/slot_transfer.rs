//! The end of a key-by-key migration: the slot changes its owner.
//!
//! In Redis, the target takes the slot when an operator says so, and the source yields to the
//! greater config epoch. After a failover at either end, the slot may then have two owners or none.
//! Between nodes of this program, the source decides:
//!
//! 1. The source gives an empty slot away, on SETSLOT NODE or when the target demands it. It writes
//!    this to its log, and stops claiming the slot. It still sends clients to the target with ASK.
//! 2. The primary of the target keeps asking the source about the slots that it imports.
//! 3. The source answers when its entries are committed. The target takes the slots in the answer.
//!
//! The answer follows from the source's slot table alone. So any later primary of the source gives
//! the same answer to any later primary of the target. A target without members does not wait for
//! the answer when an operator tells it to take a slot.

use std::collections::{BTreeMap, BTreeSet};

use super::entries::Barrier;
use super::message::Message;
use super::moves::Arrival;
use super::node::Program;
use super::voters::Known;
use super::{Action, Cluster, Env, MigrationId, NodeId, NodeIndex, SlotSet, Todo};
use crate::keyspace::Slot;

/// The number of cron runs between two questions of a target.
const ASK_TICKS: u64 = 3;

/// The state of both ends. It lasts for one term.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The target's question. It changes with each new import, so that an answer about an earlier
    /// migration of the same slot does not count.
    nonce: u64,
    /// The slots that the target demands, and until when.
    demanded: BTreeMap<Slot, u64>,
    /// The node that has got the last slot of this primary.
    heir: Option<(NodeId, Barrier)>,
    /// The batches of MIGRATE that this target has rolled back (`leaving.rs`).
    pub(super) rolled_back: BTreeSet<u64>,
    /// Answers that are true only when the changes before them are committed.
    answers: Vec<(NodeId, Message, Barrier)>,
    /// The offset up to which all working replicas have the log, in a shard without members.
    replicated: u64,
    /// The atomic migrations that this node receives (`moves.rs`).
    pub(super) arrivals: BTreeMap<MigrationId, Arrival>,
    /// For accepted offers whose target has failed over: whether some of their slots have no owner,
    /// and since when.
    pub(super) orphaned: BTreeMap<MigrationId, (bool, u64)>,
    /// The open offers whose slots their target has claimed.
    pub(super) claimed_offers: Vec<MigrationId>,
    /// Since when the newest offer waits for its outcome. The next cron run sets the time.
    pub(super) offered_ms: Option<u64>,
}

impl Cluster {
    // ---- the target

    pub(super) fn begin_import(&mut self, slot: Slot, from: NodeIndex) {
        self.slots.set_importing(slot, Some(from));
        self.run.transfers.nonce = 0;
        self.run.transfers.demanded.remove(&slot);
    }

    /// SETSLOT NODE names this node. It takes the slot, or demands it until `until_ms`.
    pub(super) fn take_or_demand(&mut self, slot: Slot, until_ms: u64, env: Env) {
        let source = self.slots.importing_from(slot).map(|from| self.leader_of(from));
        let decides = |&source: &NodeIndex| {
            self.slots.owner(slot) == Some(source) && self.nodes[source].program != Program::Other
        };
        if self.has_members() && source.filter(decides).is_some() {
            self.run.transfers.demanded.insert(slot, until_ms);
            return self.ask_for_slots();
        }
        self.take_slots(&SlotSet::from_iter([slot]), env);
    }

    /// Whether this node waits for the source to give a slot away.
    pub fn demands(&self, slot: Slot) -> bool {
        self.run.transfers.demanded.contains_key(&slot)
    }

    /// Makes this primary the owner of slots. If it has imported one, it takes a new config epoch,
    /// so that all other nodes accept the new owner.
    fn take_slots(&mut self, slots: &SlotSet, env: Env) {
        let mut has_imported = false;
        for slot in slots.iter() {
            self.slots.unclaimed.remove(slot);
            self.assign_slot(slot, Some(self.myself));
            self.slots.note_change(slot);
            self.run.transfers.demanded.remove(&slot);
            if let Some(from) = self.slots.importing_from(slot) {
                self.slots.note_taken(slot, from, env.now_ms);
                self.slots.set_importing(slot, None);
                log::info!("configEpoch updated after importing slot {}", slot.0);
                has_imported = true;
            }
        }
        // Save this before the reply: after an OK, the former owner gives up the slot.
        self.mark(Todo::SAVE | Todo::FSYNC | Todo::UPDATE_STATE);
        if has_imported {
            // Unlike Redis, take a new epoch even if this node has the greatest known one. A claim
            // from the former owner, with a greater epoch, may still be in transit. Without a new
            // epoch, this node would accept that claim after a restart and delete the moved keys.
            self.take_new_epoch();
            self.broadcast_pong(env.now_ms);
        }
    }

    /// A source joins the shard that has got its last slot. That is its last answer.
    fn take_slots_of_joined_sources(&mut self, env: Env) {
        let has_joined = |node| self.leader_of(node) == self.myself;
        let is_left = |&(slot, from): &(Slot, NodeIndex)| {
            has_joined(from) && self.slots.owner(slot).is_none_or(has_joined)
        };
        let slots: SlotSet = self.slots.importing().filter(is_left).map(|(slot, _)| slot).collect();
        if !slots.is_empty() {
            self.take_slots(&slots, env);
        }
    }

    fn ask_for_slots(&mut self) {
        let mut sources: BTreeMap<NodeIndex, SlotSet> = BTreeMap::new();
        for (slot, from) in self.slots.importing() {
            sources.entry(self.leader_of(from)).or_default().insert(slot);
        }
        if self.run.transfers.nonce == 0 && !sources.is_empty() {
            self.run.transfers.nonce = self.rng.next_u64() | 1;
        }
        for (source, importing) in sources {
            let Transfers { nonce, demanded, .. } = &self.run.transfers;
            let demanded = importing.iter().filter(|slot| demanded.contains_key(slot)).collect();
            self.send_message(source, &Message::AskSlots { nonce: *nonce, importing, demanded });
        }
    }

    pub(super) fn on_given_slots(
        &mut self,
        from: NodeIndex,
        nonce: u64,
        slots: &SlotSet,
        env: Env,
    ) {
        let is_source = |source| source == from || self.leader_of(source) == from;
        let given =
            slots.iter().filter(|&slot| self.slots.importing_from(slot).is_some_and(is_source));
        let given: SlotSet = given.collect();
        if nonce == self.run.transfers.nonce && self.has_lease(env.boot_ms) && !given.is_empty() {
            self.take_slots(&given, env);
        }
    }

    // ---- the source

    /// Whether this node still has keys of a slot, or may get them back.
    pub(super) fn holds_keys(&self, slot: Slot, env: Env) -> bool {
        env.keys.keys_in_slot(slot) > 0 || self.leaving.contains_key(&slot)
    }

    fn migrates_to_shard_of(&self, slot: Slot, node: NodeIndex) -> bool {
        self.slots.migrating_to(slot).is_some_and(|to| self.leader_of(to) == node)
    }

    pub(super) fn give_demanded_slots(&mut self, target: NodeIndex, demanded: &SlotSet, env: Env) {
        for slot in demanded.iter() {
            let is_mine = self.slots.owner(slot) == Some(self.myself) && self.leads();
            if is_mine && self.migrates_to_shard_of(slot, target) && !self.holds_keys(slot, env) {
                self.give_slot(slot, target, true, env);
            }
        }
    }

    /// Assigns a slot to another node. With replica migration, a primary that gives away its last
    /// slot becomes a replica of the new owner.
    pub(super) fn give_slot(&mut self, slot: Slot, node: NodeIndex, is_demanded: bool, env: Env) {
        let was_mine = self.slots.owner(slot) == Some(self.myself);
        let is_asked = self.has_members() && self.nodes[node].program != Program::Other;
        // The slot stays open until the target claims it.
        let waits = was_mine && (is_demanded || is_asked) && self.migrates_to_shard_of(slot, node);
        if !waits && env.keys.keys_in_slot(slot) == 0 {
            self.slots.set_migrating(slot, None);
        }
        self.slots.unclaimed.remove(slot);
        self.assign_slot(slot, Some(node));
        self.mark(Todo::SAVE | Todo::UPDATE_STATE);
        if !was_mine {
            return;
        }
        self.slots.note_change(slot);
        self.mark(Todo::FSYNC);
        self.note_last_slot(node, env);
    }

    /// Call this after slots have gone to `node`.
    pub(super) fn note_last_slot(&mut self, node: NodeIndex, env: Env) {
        if self.slots.count_of(self.myself) > 0 {
            return;
        }
        log::info!("I have given my last slot away. I am now an empty primary.");
        if self.migrates_replicas() {
            self.run.transfers.heir = Some((self.nodes[node].id, Barrier::default()));
            self.join_heir(env);
        }
    }

    /// Closes the given slots that their new owner claims.
    pub(super) fn note_claimed_slots(&mut self, owner: NodeIndex, claimed: &SlotSet) {
        let is_claimed =
            |&slot: &Slot| claimed.contains(slot) && self.slots.owner(slot) == Some(owner);
        let closed: Vec<Slot> =
            self.slots.migrating().map(|(slot, _)| slot).filter(is_claimed).collect();
        for slot in closed {
            self.slots.set_migrating(slot, None);
            self.mark(Todo::SAVE | Todo::UPDATE_STATE);
        }
        self.note_claimed_offers(owner, claimed);
    }

    /// The shard ends when its primary joins another one. So the target must not need an answer.
    fn join_heir(&mut self, env: Env) {
        let Some((heir, mut barrier)) = self.run.transfers.heir.take() else { return };
        let is_open = self.slots.migrating().len() > 0
            || !self.offers().is_empty()
            || !self.imports().is_empty();
        if !self.has_passed(&mut barrier, env) || is_open {
            self.run.transfers.heir = Some((heir, barrier));
            return;
        }
        let is_empty = self.me().is_primary() && self.slots.count_of(self.myself) == 0;
        if is_empty && let Some(heir) = self.nodes.find(&heir) {
            self.join_new_owner(self.leader_of(heir), env);
        }
    }

    /// Tells a target which of the slots that it imports are given away.
    pub(super) fn answer_about_slots(&mut self, target: NodeIndex, nonce: u64, asked: &SlotSet) {
        let is_given = |&slot: &Slot| {
            self.slots.owner(slot) == Some(target) && self.slots.importing_from(slot).is_none()
        };
        let slots: SlotSet = asked.iter().filter(is_given).collect();
        if self.leads() && !slots.is_empty() {
            let is_new_voter = self.slots.count_of(target) == slots.len();
            if is_new_voter && let Some(records) = self.records_message(&Known::default()) {
                self.send_message(target, &records);
            }
            self.answer_after_commit(target, Message::GivenSlots { nonce, slots });
        }
    }

    // ---- both ends

    pub(super) fn answer_after_commit(&mut self, to: NodeIndex, answer: Message) {
        /// A node without a commit gets the same questions again and again.
        const ANSWERS_MAX: usize = 256;
        let (to, answers) = (self.nodes[to].id, &mut self.run.transfers.answers);
        if answers.len() < ANSWERS_MAX && !answers.iter().any(|it| (it.0, &it.1) == (to, &answer)) {
            answers.push((to, answer, Barrier::default()));
        }
    }

    /// Does what has waited for a commit. Runs at the end of each turn.
    #[inline]
    pub(super) fn poll_transfers(&mut self, env: Env) {
        self.poll_moves(env);
        let Transfers { heir, answers, .. } = &self.run.transfers;
        if heir.is_some() || !answers.is_empty() || !self.leaving.is_empty() {
            self.send_committed_answers(env);
            self.join_heir(env);
            self.poll_batches(env);
        }
    }

    /// Whether answers wait for [`Cluster::note_replicated`].
    #[inline]
    pub fn awaits_replicas(&self) -> bool {
        !self.run.transfers.answers.is_empty() && !self.has_members()
    }

    /// `offset` is where the log of the slowest working replica ends.
    pub fn note_replicated(&mut self, offset: u64) {
        self.run.transfers.replicated = offset;
    }

    /// Works like [`Cluster::has_passed`]. Without members, it waits for nodes.conf and for the
    /// working replicas.
    fn is_safe(&mut self, barrier: &mut Barrier, env: Env) -> bool {
        let is_new = barrier.offset().is_none();
        if !self.has_passed(barrier, env) {
            return false;
        }
        if self.has_members() {
            return true;
        }
        let Some(offset) = barrier.offset() else { return false };
        let is_replicated = self.run.transfers.replicated >= offset;
        self.actions.extend((is_new && !is_replicated).then_some(Action::RequestAcks));
        is_replicated && !self.entries.is_unsaved
    }

    fn send_committed_answers(&mut self, env: Env) {
        for (to, answer, mut barrier) in std::mem::take(&mut self.run.transfers.answers) {
            if !self.is_safe(&mut barrier, env) {
                self.run.transfers.answers.push((to, answer, barrier));
            } else if let Some(to) = self.nodes.find(&to) {
                self.send_message(to, &answer);
            }
        }
    }

    pub(super) fn transfers_cron(&mut self, env: Env) {
        self.run.transfers.demanded.retain(|_, until_ms| env.now_ms < *until_ms);
        let is_due =
            self.run.ticks.is_multiple_of(ASK_TICKS) || !self.run.transfers.demanded.is_empty();
        if self.has_lease(env.boot_ms) && is_due && self.slots.importing().len() > 0 {
            self.take_slots_of_joined_sources(env);
            self.ask_for_slots();
        }
        self.leaving_cron(env);
        self.moves_cron(env);
    }
}
