//! The end of an atomic slot migration: the slots change their owner in a commit over two shards.
//! `crate::migration` has brought the keys to the target by then.
//!
//! 1. The source commits an *offer*. From then on, it neither serves nor claims the slots, but
//!    keeps their keys. Whoever leads the source repeats the offer until it knows the outcome.
//! 2. The target decides. It takes the slots if the import is complete in its present term. It
//!    answers when its state is committed: *accepted* if its shard owns the slots, else *refused*.
//! 3. After a refusal, the source takes the slots back. Otherwise it removes their keys.
//! 4. The target passes the slots on only when the source has committed the outcome, which is then
//!    *settled*. So every primary of the target gives the same answer.
//!
//! No step follows from a timeout. In a shard without members, a commit means that nodes.conf and
//! all working replicas have the change. A replica that had failed may still take over without it.
//! So the source takes back slots for which neither it nor such a successor knows an owner. A peer
//! of another program takes the slots when the connection of the migration says so, and the source
//! learns that from its heartbeats.
//!
//! [`Moves`] is in nodes.conf and in the log, like the owners of the slots.

use serde::{Deserialize, Serialize};

use super::entries::Entry;
use super::message::Message;
use super::node::Program;
use super::voters::Known;
use super::{
    Action, Cluster, Env, MigrationId, NodeFlags, NodeId, NodeIndex, ShardId, SlotSet, Todo,
};
use crate::keyspace::Slot;

/// One migration, as one of its ends remembers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub id: MigrationId,
    /// The primary at the other end when the migration began.
    pub peer: NodeId,
    shard: ShardId,
    pub slots: SlotSet,
}

/// What a shard remembers about atomic migrations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Moves {
    /// Slots whose keys on this node are copies, unless the shard owns or imports the slot. A slot
    /// stays here after its keys are removed, because old files may bring them back.
    copied: SlotSet,
    offers: Vec<Move>,
    /// Each import runs, or its slots are taken and the outcome is not settled.
    imports: Vec<Move>,
    /// The last accepted offers whose target has no members. A failover there may lose the slots.
    given: Vec<Given>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Given {
    offer: Move,
    /// The epoch of the term in which the target has accepted. Its ID does not show a failover,
    /// because it may win its shard back, with the data of its successor.
    term: u64,
}

/// An import whose connection belongs to the present term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    Receiving,
    /// All keys are committed. They are still there while [`super::SlotKeys::flushes`] is the same.
    Complete {
        flushes: u64,
    },
}

/// The source remembers this many accepted offers.
const GIVEN_MAX: usize = 64;

impl Cluster {
    // ---- what the node asks

    pub fn offers(&self) -> &[Move] {
        &self.moves.offers
    }

    pub fn imports(&self) -> &[Move] {
        &self.moves.imports
    }

    /// A number that changes whenever [`Cluster::hidden_slots`] may have changed.
    #[inline]
    pub fn slots_version(&self) -> u64 {
        self.slots.version() + self.run.moves_version
    }

    /// The slots whose keys no client may see on this node.
    pub fn hidden_slots(&self) -> SlotSet {
        let mut hidden = self.moves.copied.clone();
        let primary = self.primary_of(self.myself);
        if let Some(owned) = primary.and_then(|it| self.slots.owned_by(it)) {
            hidden.subtract(owned);
        }
        self.slots.importing().for_each(|(slot, _)| _ = hidden.remove(slot));
        hidden
    }

    /// The hidden slots whose keys no migration needs.
    pub fn stale_slots(&self) -> SlotSet {
        let mut stale = self.hidden_slots();
        let running = self.moves.imports.iter().filter(|import| self.is_receiving(import.id));
        self.moves.offers.iter().chain(running).for_each(|it| stale.subtract(&it.slots));
        stale
    }

    /// Whether the log says that the keys of a slot are copies from a migration of either kind.
    pub(super) fn has_copies_in(&self, slot: Slot) -> bool {
        self.moves.copied.contains(slot) || self.slots.importing_from(slot).is_some()
    }

    /// Whether this shard imports or offers the slot.
    pub fn is_in_move(&self, slot: Slot) -> bool {
        self.all_moves().any(|it| it.slots.contains(slot))
    }

    fn all_moves(&self) -> impl Iterator<Item = &Move> {
        self.moves.offers.iter().chain(&self.moves.imports)
    }

    /// Whether requests for a slot wait, because its owner will be known in a moment.
    pub fn is_changing_owner(&self, slot: Slot, now_ms: u64) -> bool {
        let is_recent = |since_ms| now_ms.abs_diff(since_ms) < self.settings.manual_failover_ms;
        self.me().is_primary()
            && self.run.transfers.offered_ms.is_none_or(is_recent)
            && self.moves.offers.iter().any(|offer| offer.slots.contains(slot))
    }

    /// Whether this node may change the slots and the keys of its shard now.
    pub fn may_move_slots(&self, env: Env) -> bool {
        let has_own_log = !env.copied.is_loading && !env.copied.is_copy;
        self.has_lease(env.boot_ms) && self.paused_for().is_none() && has_own_log && !self.unsaved
    }

    /// Whether this node or its primary owns all of `slots`.
    pub fn has_in_shard(&self, slots: &SlotSet) -> bool {
        self.primary_of(self.myself).is_some_and(|primary| self.owns(primary, slots))
    }

    pub fn owns(&self, node: NodeIndex, slots: &SlotSet) -> bool {
        self.slots.owned_by(node).is_some_and(|owned| slots.is_subset(owned))
    }

    /// Whether a node runs another program, and so knows no offers.
    pub fn is_foreign(&self, node: &NodeId) -> bool {
        self.nodes.find(node).is_some_and(|node| self.nodes[node].program == Program::Other)
    }

    // ---- the state

    fn change_moves(&mut self, change: impl FnOnce(&mut Moves)) {
        change(&mut self.moves);
        self.run.moves_version += 1;
        self.log_moves();
        self.save_slot_states();
    }

    /// Gives the replicas the state. Without members, a new primary begins no term in the log.
    pub(super) fn log_moves(&mut self) {
        if self.me().is_primary() {
            self.queue_entry(Entry::Moves { moves: self.moves.clone() });
        }
    }

    /// `None` for a shard that has never moved slots. So older versions meet no unknown entry.
    pub(super) fn moves_entry(&self) -> Option<Entry> {
        (self.moves != Moves::default()).then(|| Entry::Moves { moves: self.moves.clone() })
    }

    /// Takes the state from the log of the primary. The log may be older than the heartbeat that
    /// has given a slot to another shard, so the keys of such a slot stay hidden.
    pub(super) fn follow_moves(&mut self, mut moves: Moves) {
        let is_elsewhere = |slot: &Slot| {
            self.slots.owner(*slot).is_some_and(|owner| self.nodes[owner].shard != self.me().shard)
        };
        moves.copied.add(&self.hidden_slots().iter().filter(is_elsewhere).collect());
        self.replace_moves(moves);
    }

    /// Shows the keys of slots that the shard owns or imports, as the log of the primary says.
    pub(super) fn note_originals(&mut self, slots: &SlotSet) {
        let mut moves = self.moves.clone();
        moves.copied.subtract(slots);
        self.replace_moves(moves);
    }

    pub(super) fn replace_moves(&mut self, moves: Moves) {
        if moves != self.moves {
            (self.moves, self.run.moves_version) = (moves, self.run.moves_version + 1);
            self.save_slot_states();
        }
    }

    /// Hides the keys of slots that another node has taken, so that they are removed.
    pub(super) fn discard_slots(&mut self, slots: &SlotSet) {
        self.change_moves(|moves| moves.copied.add(slots));
    }

    /// Call this after the load, and after a win. nodes.conf and gossip may be older or newer than
    /// the keys, but the log of the keys says which of them are copies.
    pub(super) fn account_for_copies(&mut self, is_start: bool, env: Env) {
        let loaded = self.entries.loaded_moves.take();
        let loaded = if is_start { loaded } else { None };
        let Moves { copied, offers, .. } = loaded.as_ref().unwrap_or(&self.moves);
        let primary = self.primary_of(self.myself);
        let is_owned = |slot: &Slot| primary.is_some() && self.slots.owner(*slot) == primary;
        let foreign: SlotSet = copied.iter().filter(|slot| !is_owned(slot)).collect();
        let is_in = |offers: &[Move], slot: &Slot| offers.iter().any(|it| it.slots.contains(*slot));
        // An offered slot has all its keys, and may come back.
        let is_partial = |slot: &Slot| {
            (is_owned(slot) || is_in(&self.moves.offers, slot))
                && !is_in(offers, slot)
                && env.keys.keys_in_slot(*slot) > 0
        };
        let partial: SlotSet = copied.iter().filter(is_partial).collect();
        // Members elect no node that lacks a committed import.
        if !partial.is_empty() && !self.has_members() {
            log::warn!("The data lacks the end of an import. The slots {partial} may lack keys.");
        }
        if !foreign.is_subset(&self.moves.copied) {
            self.discard_slots(&foreign);
        }
    }

    /// Whether an operator must wait before a slot may open or get another owner.
    pub(super) fn is_moving_whole(&self, slot: Slot, env: Env) -> bool {
        self.is_in_move(slot)
            || env.keys.keys_in_slot(slot) > 0 && self.hidden_slots().contains(slot)
    }

    fn new_move(&self, id: MigrationId, peer: NodeIndex, slots: SlotSet) -> Move {
        Move { id, peer: self.nodes[peer].id, shard: self.nodes[peer].shard, slots }
    }

    /// The present primary at the other end. `None` if that shard is forgotten, or has joined this.
    fn other_end(&self, Move { peer, shard, .. }: &Move) -> Option<NodeIndex> {
        let peer = self.nodes.find(peer);
        let member = || self.nodes.iter().find(|(_, node)| node.shard == *shard).map(|it| it.0);
        let node = peer.filter(|&it| self.nodes[it].shard == *shard).or_else(member).or(peer)?;
        Some(self.leader_of(node)).filter(|&leader| leader != self.myself)
    }

    /// Makes this primary the owner of slots that the node `from` may still claim.
    pub(super) fn claim_slots(&mut self, slots: &SlotSet, from: Option<NodeIndex>, env: Env) {
        for slot in slots.iter() {
            self.assign_slot(slot, Some(self.myself));
            self.slots.note_change(slot);
            if let Some(from) = from {
                self.slots.note_taken(slot, from, env.now_ms);
            }
        }
        self.change_moves(|moves| moves.copied.subtract(slots));
        self.take_new_epoch();
        self.broadcast_pong(env.now_ms);
    }

    // ---- the source

    /// Gives up slots whose keys the target has, until the target has decided.
    pub fn offer_slots(&mut self, id: MigrationId, target: NodeIndex, slots: SlotSet) {
        assert!(self.leads() && self.owns(self.myself, &slots));
        let offer = self.new_move(id, target, slots);
        self.change_moves(|moves| {
            moves.copied.add(&offer.slots);
            moves.offers.push(offer.clone());
        });
        self.run.transfers.offered_ms = None;
        self.release_offered(&offer.slots, target);
        self.repeat_offer(&offer, target);
    }

    fn release_offered(&mut self, slots: &SlotSet, target: NodeIndex) {
        for slot in slots.iter() {
            self.assign_slot(slot, Some(target));
            self.slots.note_change(slot);
        }
        self.save_slot_states();
    }

    fn repeat_offer(&mut self, Move { id, slots, .. }: &Move, target: NodeIndex) {
        let is_new_voter = self.slots.count_of(target) == slots.len();
        if is_new_voter && let Some(records) = self.records_message(&Known::default()) {
            self.send_message(target, &records);
        }
        self.answer_after_commit(target, Message::Offer { id: *id, slots: slots.clone() });
    }

    /// The offers of which the other shards know nothing, because the target has not claimed them.
    pub(super) fn unclaimed_offers(&self) -> impl Iterator<Item = &Move> {
        self.moves
            .offers
            .iter()
            .filter(|offer| !self.run.transfers.claimed_offers.contains(&offer.id))
    }

    /// A replica gets the outcome of an offer only from its primary, which may have failed.
    pub(super) fn note_claimed_offers(&mut self, owner: NodeIndex, claimed: &SlotSet) {
        let known = &self.run.transfers.claimed_offers;
        let is_claimed = |offer: &&Move| {
            known.contains(&offer.id)
                || offer.slots.is_subset(claimed) && self.owns(owner, &offer.slots)
        };
        let ids: Vec<_> = self.moves.offers.iter().filter(is_claimed).map(|it| it.id).collect();
        if ids != *known {
            self.run.transfers.claimed_offers = ids;
            self.mark(Todo::UPDATE_STATE);
        }
    }

    /// Lets a target of another program claim slots, even if they have just come from there.
    pub fn allow_claim(&mut self, slots: &SlotSet) {
        slots.iter().for_each(|slot| self.slots.forget_taken_slot(slot));
    }

    pub(super) fn on_outcome(
        &mut self,
        from: NodeIndex,
        id: MigrationId,
        is_taken: bool,
        env: Env,
    ) {
        if !self.may_move_slots(env) {
            return;
        }
        match self.moves.offers.iter().find(|offer| offer.id == id).cloned() {
            Some(offer) if self.other_end(&offer) != Some(from) => return,
            Some(_) if is_taken && self.has_just_voted_against(from, env.now_ms) => return,
            Some(offer) if is_taken => {
                self.note_given(from, &offer);
                self.change_moves(|moves| moves.offers.retain(|it| it.id != id));
                self.note_last_slot(from, env);
                log::info!("Node {} has taken the slots {}.", self.nodes[from].id, offer.slots);
            }
            Some(offer) => self.take_back(&offer, Some(from), env),
            None => {}
        }
        if is_taken {
            self.answer_after_commit(from, Message::Settled { id });
        }
    }

    /// Whether this node has voted for a successor of a primary, and may not know the winner yet.
    fn has_just_voted_against(&self, primary: NodeIndex, now_ms: u64) -> bool {
        let voted_ms = self.nodes[primary].voted_ms;
        voted_ms != 0 && now_ms.abs_diff(voted_ms) < self.vote_pause_ms()
    }

    fn note_given(&mut self, target: NodeIndex, offer: &Move) {
        if self.nodes[target].program == (Program::Ours { has_members: false }) {
            let offer = self.new_move(offer.id, target, offer.slots.clone());
            let (term, given) = (self.term_epoch_of(target), &mut self.moves.given);
            given.drain(..given.len().saturating_sub(GIVEN_MAX - 1));
            given.push(Given { offer, term });
        }
    }

    /// Those of `slots` that nobody claims, and that this shard neither offers nor imports.
    fn orphans_among(&self, slots: &SlotSet) -> SlotSet {
        slots.iter().filter(|&slot| self.is_unclaimed(slot) && !self.is_in_move(slot)).collect()
    }

    /// The orphans among `slots` that were last seen in the shard of `leader`. If a third shard has
    /// had a slot since, that shard answers for it.
    fn orphans_of(&self, leader: NodeIndex, slots: &SlotSet) -> SlotSet {
        let was_there =
            |&slot: &Slot| self.slots.owner(slot).is_none_or(|it| self.leader_of(it) == leader);
        self.orphans_among(slots).iter().filter(was_there).collect()
    }

    /// Looks for given slots that are left without an owner by a failover of their target.
    /// Returns whether they need further attention.
    fn watch_given(&mut self, Given { offer, term }: &Given, env: Env) -> bool {
        let seen = self.run.transfers.orphaned.remove(&offer.id);
        let Some(leader) = self.other_end(offer) else { return false };
        let is_same = self.nodes[leader].id == offer.peer && self.term_epoch_of(leader) <= *term;
        if is_same || self.nodes[leader].is(NodeFlags::FAILING) {
            return true;
        }
        let slots = self.orphans_of(leader, &offer.slots);
        let seen = seen.filter(|&(was_orphaned, _)| was_orphaned != slots.is_empty());
        let (is_orphaned, since_ms) = seen.unwrap_or((!slots.is_empty(), env.boot_ms));
        if env.boot_ms - since_ms >= 2 * self.settings.node_timeout_ms {
            if !is_orphaned {
                return false;
            }
            // The successor may have passed the slots on, unless it runs another program.
            match self.nodes[leader].program {
                Program::Other => self.on_orphans(leader, offer.id, &slots, env),
                _ => self.send_message(leader, &Message::AskOrphans { id: offer.id, slots }),
            }
        }
        self.run.transfers.orphaned.insert(offer.id, (is_orphaned, since_ms));
        true
    }

    /// Takes back given slots for which the successor of their target knows no owner either.
    pub(super) fn on_orphans(
        &mut self,
        from: NodeIndex,
        id: MigrationId,
        slots: &SlotSet,
        env: Env,
    ) {
        let is_asked = |it: &Given| it.offer.id == id && self.other_end(&it.offer) == Some(from);
        let Some(at) = self.moves.given.iter().position(is_asked) else { return };
        let slots = self.orphans_of(from, slots);
        if self.may_move_slots(env) && !slots.is_empty() {
            log::warn!("The target has lost the slots {slots} in a failover. They return here.");
            self.moves.given[at].offer.slots.subtract(&slots);
            self.claim_slots(&slots, Some(from), env);
        }
    }

    fn take_back(&mut self, offer: &Move, target: Option<NodeIndex>, env: Env) {
        // A successor may have taken the slots back already, and passed them on. The cron retries.
        if !self.has_members() && self.run.may_have_successor {
            return;
        }
        log::warn!("The target has not taken the slots {}. They stay here.", offer.slots);
        self.moves.offers.retain(|it| it.id != offer.id);
        self.claim_slots(&offer.slots, target, env);
    }

    /// Removes from the offers the slots that a third shard claims with a greater epoch. Call this
    /// if a successor may have ended those offers. A refusal must not bring the slots back. With
    /// members, a replaced primary cannot commit that anyway.
    pub(super) fn withdraw_outdated_offers(&mut self) {
        if self.has_members() || self.me().is_replica() {
            return;
        }
        let mut offers = self.moves.offers.clone();
        for offer in &mut offers {
            let (target, epoch) = (self.other_end(offer), self.me().config_epoch);
            let is_newer = |owner| Some(owner) != target && self.nodes[owner].config_epoch > epoch;
            let is_open = |&slot: &Slot| {
                self.is_unclaimed(slot) || !self.slots.owner(slot).is_some_and(is_newer)
            };
            offer.slots = offer.slots.iter().filter(is_open).collect();
        }
        offers.retain(|offer| !offer.slots.is_empty());
        if offers != self.moves.offers {
            log::warn!("Another shard has got slots that this node has offered. They stay there.");
            self.change_moves(|moves| moves.offers = offers);
        }
    }

    // ---- the target

    /// Asks the owner of slots to send them. The request is not repeated, so that no ID names two
    /// migrations.
    pub fn ask_for_export(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        self.send_message(source, &Message::AskExport { id, slots });
    }

    /// Tells a target that has asked for slots why they do not come.
    pub fn refuse_export(&mut self, id: MigrationId, target: &NodeId, reason: &str) {
        if let Some(target) = self.nodes.find(target) {
            self.send_message(target, &Message::NoExport { id, reason: reason.into() });
        }
    }

    pub(super) fn on_export_request(&mut self, from: NodeIndex, id: MigrationId, slots: SlotSet) {
        self.actions.push(Action::Export { id, target: self.nodes[from].id, slots });
    }

    /// Hides slots for the keys that will arrive. A replica does so for a primary of Valkey.
    pub fn open_import(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        let import = self.new_move(id, source, slots);
        self.run.transfers.arrivals.insert(id, Arrival::Receiving);
        self.change_moves(|moves| {
            moves.copied.add(&import.slots);
            moves.imports.retain(|it| !it.slots.intersects(&import.slots));
            moves.imports.push(import);
        });
    }

    /// Whether an import may still succeed.
    pub fn is_receiving(&self, id: MigrationId) -> bool {
        self.run.transfers.arrivals.contains_key(&id)
    }

    /// Notes that all keys of an import are committed.
    pub fn complete_import(&mut self, id: MigrationId, flushes: u64) {
        let arrival = self.run.transfers.arrivals.get_mut(&id);
        arrival.into_iter().for_each(|arrival| *arrival = Arrival::Complete { flushes });
    }

    /// Ends the chance of an import, unless its slots are taken already.
    pub fn close_import(&mut self, id: MigrationId) {
        self.run.transfers.arrivals.remove(&id);
    }

    /// A primary of Valkey tells this replica how an import has ended. The slots of a successful
    /// one follow in a heartbeat.
    pub fn on_import_end(&mut self, id: MigrationId, is_taken: bool) {
        self.close_import(id);
        self.change_moves(|moves| {
            for import in moves.imports.extract_if(.., |it| it.id == id) {
                if is_taken {
                    moves.copied.subtract(&import.slots);
                }
            }
        });
    }

    /// Takes the slots of a complete import. Any other import can no longer succeed afterwards.
    pub fn decide_import(&mut self, id: MigrationId, env: Env) {
        let arrival = self.run.transfers.arrivals.remove(&id);
        let is_complete = arrival == Some(Arrival::Complete { flushes: env.keys.flushes() });
        let import = self.moves.imports.iter().find(|it| it.id == id).cloned();
        if let Some(import) = import
            && is_complete
            && self.may_move_slots(env)
        {
            self.claim_slots(&import.slots, self.other_end(&import), env);
        }
    }

    pub(super) fn on_offer(&mut self, from: NodeIndex, id: MigrationId, slots: &SlotSet, env: Env) {
        if self.may_move_slots(env) {
            self.decide_import(id, env);
            let is_taken = self.owns(self.myself, slots);
            self.answer_after_commit(from, Message::Outcome { id, is_taken });
        }
    }

    pub(super) fn on_settled(&mut self, id: MigrationId, env: Env) {
        if self.may_move_slots(env) && self.moves.imports.iter().any(|it| it.id == id) {
            self.change_moves(|moves| moves.imports.retain(|it| it.id != id));
        }
    }

    pub(super) fn answer_about_orphans(
        &mut self,
        to: NodeIndex,
        id: MigrationId,
        slots: &SlotSet,
        env: Env,
    ) {
        if self.may_move_slots(env) {
            self.send_message(to, &Message::Orphans { id, slots: self.orphans_among(slots) });
        }
    }

    // ---- both ends

    /// Makes the state agree with the slot table, which a failover or an operator may have changed.
    pub(super) fn tidy_moves(&mut self, env: Env) {
        if !self.may_move_slots(env) {
            return;
        }
        for offer in self.moves.offers.clone() {
            let is_claimed = |owned: &SlotSet| owned.intersects(&offer.slots);
            match self.other_end(&offer) {
                None => self.take_back(&offer, None, env),
                // Without members, an old heartbeat can give a replica's shard the slots again.
                Some(target) if self.slots.owned_by(self.myself).is_some_and(is_claimed) => {
                    self.release_offered(&offer.slots, target);
                }
                Some(_) => {}
            }
        }
        let is_needed = |import: &Move| match self.owns(self.myself, &import.slots) {
            true => self.other_end(import).is_some() && !self.is_foreign(&import.peer),
            false => self.is_receiving(import.id),
        };
        let imports: Vec<Move> =
            self.moves.imports.iter().filter(|it| is_needed(it)).cloned().collect();
        let copied = self.hidden_slots();
        if imports != self.moves.imports || copied != self.moves.copied {
            self.change_moves(|moves| (moves.imports, moves.copied) = (imports, copied));
        }
    }

    /// Runs at the end of each turn.
    #[inline]
    pub(super) fn poll_moves(&mut self, env: Env) {
        if !self.moves.offers.is_empty() || !self.moves.imports.is_empty() {
            self.tidy_moves(env);
        }
    }

    /// Repeats the offers, and the outcomes that are not settled.
    pub(super) fn moves_cron(&mut self, env: Env) {
        self.tidy_moves(env);
        if !self.may_move_slots(env) {
            return;
        }
        for offer in self.moves.offers.clone() {
            self.run.transfers.offered_ms.get_or_insert(env.now_ms);
            if let Some(target) = self.other_end(&offer) {
                self.repeat_offer(&offer, target);
            }
        }
        for given in self.moves.given.clone() {
            if !self.watch_given(&given, env) {
                self.change_moves(|moves| moves.given.retain(|it| it.offer.id != given.offer.id));
            }
        }
        for import in self.moves.imports.clone() {
            let is_taken = self.owns(self.myself, &import.slots);
            if is_taken && let Some(source) = self.other_end(&import) {
                self.answer_after_commit(source, Message::Outcome { id: import.id, is_taken });
            }
        }
    }
}
