//! Connects the slot map with the rest of the cluster: with this node's role, with the primaries of
//! the other shards, with the bus and with the slot table. All rules are in `slot_map/`.

use std::collections::BTreeMap;

use base::slots::{Slot, all_slots};
use consensus::slot_map::{
    Command, Context, End, Gossip, Keys, Kind, Leftovers, Question, Questions, Ranges, Refusal,
    Route, Slots, Span, Status,
};

use crate::protocol::leaders::Known;
use crate::protocol::routing::{Open, Row};
use crate::protocol::slot_states::{Changes, to_set, to_slots};
use crate::protocol::wire::message::{Message, SlotAnswers, SlotQuestions};
use crate::protocol::{
    Action, Cluster, Env, KeyState, LinkId, LogProgress, NodeFlags, NodeIndex, Service, ShardId,
    SlotKeys, SlotSet, SlotStates, Todo, Urgency,
};

/// A node sends its whole map at most this often between two cron runs. After many failovers at
/// once, most heartbeats show another map.
const MAPS_PER_TICK_MAX: usize = 4;
/// A map of scattered slots counts as one more map for each this many ranges.
const RANGES_PER_MAP: usize = 256;
/// Requests wait at most this long for a slot whose owner is about to change.
const WAIT_MS: u64 = 1000;
/// After this time without an answer, a question also goes through a third node.
const RELAY_MS: u64 = 200;
/// A handshake usually ends within this time.
const HANDSHAKE_MS: u64 = 1000;
/// In a mixed cluster, a node announces nothing for this many cron runs after ADDSLOTS.
const QUIET_TICKS: u8 = 10;

/// The state of this file. Only `former_shards` survives a restart.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// Whether the node has loaded its data files.
    pub is_loaded: bool,
    /// Whether the node has been a replica or has led since its start.
    pub has_had_role: bool,
    /// The last shards that this node has left, the newest first.
    pub former_shards: Vec<ShardId>,
    /// The whole maps that were sent lately. Each cron run subtracts [`MAPS_PER_TICK_MAX`].
    sent_maps: usize,
    /// For so many cron runs, only heartbeats spread the versions of this node.
    quiet_ticks: u8,
    /// The shard that has got the last slots of this shard. This node joins it.
    pub heir: Option<ShardId>,
    /// When a slot was last given from or to this shard.
    given_ms: u64,
    /// Whether `given_ms` is out of date.
    has_new_give: bool,
}

impl Cluster {
    // ---- what the node asks

    /// Whether a request for `slot` should wait, because the take will follow in a moment. Without
    /// a slot, whether that holds for any slot of this primary.
    pub fn is_changing_owner(&self, slot: Option<Slot>, now_ms: u64) -> bool {
        let Ownership { given_ms, has_new_give, .. } = self.ownership;
        let is_changing = match slot {
            Some(slot) => self.slot_states.state(slot).keys == KeyState::Given,
            None => self.slot_states.any(|state| state.service == Service::Awaited),
        };
        // The owner waits longer than the source, because its search may wait for a silent shard.
        let wait_ms = if slot.is_some() { WAIT_MS } else { 3 * WAIT_MS };
        self.me().is_primary() && is_changing && (has_new_give || now_ms - given_ms < wait_ms)
    }

    /// Whether this node may change the slots and the keys of its shard now.
    pub fn may_move_slots(&self, env: Env) -> bool {
        self.may_write_versions() && self.role.has_lease(env.now_ms) && !self.store.has_failed()
    }

    /// A primary that is paused for a failover must not add to its log.
    pub(super) fn may_write_versions(&self) -> bool {
        self.slot_states.led_term().is_some()
            && self.role.leads()
            && self.role.paused_for().is_none()
    }

    // ---- calls of the slot map

    /// Executes a command of the slot map for all of `slots`, or for none.
    pub(super) fn execute(
        &mut self,
        command: Command<ShardId>,
        slots: &Slots,
        env: Env,
    ) -> Result<(), Refusal> {
        self.follow_role(env);
        // `redis-cli --cluster fix` sends ADDSLOTS and BUMPEPOCH here, and then DELSLOTS to the
        // former owner. A node of Redis deletes its keys if it hears of the claim in between. Each
        // announcement has all claims, and the new epoch causes one for the other slots.
        if command == Command::AddSlots && self.leaders.is_mixed() {
            self.ownership.quiet_ticks = QUIET_TICKS;
        }
        self.with_slot_map(env, |states, cx| {
            states.note_trimmed(cx);
            states.execute(command, slots, cx)
        })
    }

    // ---- the slot table

    /// Reacts to a change of the slot map, after `routing/derive.rs` has updated the slot table.
    /// `rows` has the old and the new value of each changed row.
    pub(super) fn on_routing_change(
        &mut self,
        changes: &Changes,
        rows: &Ranges<(Row, Row)>,
        statuses: &Ranges<Status<ShardId>>,
    ) {
        self.on_new_rows(rows, statuses);
        self.mark(Todo::SLOTS);

        let may_announce = self.ownership.quiet_ticks == 0;
        if changes.has_gained && self.bump_epoch() && may_announce {
            self.mark(Todo::ANNOUNCE);
        }
        if !changes.announced.is_empty() && may_announce {
            self.announce_versions(&changes.announced);
        }
    }

    fn on_new_rows(&mut self, rows: &Ranges<(Row, Row)>, statuses: &Ranges<Status<ShardId>>) {
        let mut lost = Vec::new();
        for (span, &(old, new), status) in rows.zip(statuses) {
            self.count_row_change(old, new);
            self.mark(Todo::UPDATE_STATE);
            let is_mine = new.owner == Some(self.myself());
            self.ownership.has_new_give |= is_mine && !new.is_served || old.is_served && !is_mine;
            // Subscribers may be connected to the owner of the slot or to its replicas.
            if old.is_in_shard && (old.owner != new.owner || !new.is_in_shard) && !is_mine {
                let slots = (span.first()..=span.last()).map(Slot);
                self.out.actions.extend(slots.map(Action::DropSlotChannels));
            }
            // A shard that returns a given slot has never served it.
            if old.is_in_shard
                && (!old.is_given || matches!(status.keys, Keys::Stamped { .. }))
                && let Route::Remote(owner) = status.route
            {
                lost.push((span, owner, is_forced(status)));
            }
        }
        if self.me().is_primary() {
            warn_of_dirty_slots(&statuses.within(&lost.iter().map(|it| (it.0, ())).collect()));
        }
        self.mark_first_owners(rows);
        self.choose_heir(&lost);
    }

    /// nodes.conf shows the rows, but a start derives them from the map. The exception is an open
    /// slot of a primary without members, whose data files may be old.
    fn count_row_change(&mut self, old: Row, new: Row) {
        let is_read_back = self.me().is_primary() && !self.role.has_members();
        let urgency = match new.open {
            _ if !self.ownership.is_loaded => Urgency::Write,
            _ if !is_read_back || old.open == new.open || old.owner != new.owner => Urgency::Later,
            // After a power failure, only nodes.conf may show that two nodes have keys of a slot.
            Some(Open::MigratingTo(_)) => Urgency::Sync,
            Some(Open::ImportingFrom(_)) | None => Urgency::Write,
        };
        self.slot_states.note_unsaved_change(urgency);
    }

    /// A primary with its first slots becomes a target for replica migration (Redis:
    /// clusterAddSlot).
    fn mark_first_owners(&mut self, rows: &Ranges<(Row, Row)>) {
        let mut gained: BTreeMap<NodeIndex, usize> = BTreeMap::new();
        for (span, (old, new)) in rows.iter() {
            if let Some(owner) = new.owner.filter(|&it| Some(it) != old.owner) {
                *gained.entry(owner).or_default() += span.count();
            }
        }
        gained.retain(|&owner, count| self.routing.slots().count_of(owner) == *count);
        if !gained.is_empty() && self.ownership.is_loaded && self.peers.nodes.any_replicas() {
            for &owner in gained.keys() {
                self.peers.nodes.set_flags(owner, NodeFlags::MIGRATE_TO, true);
            }
        }
    }

    /// `lost` has the slots that have just left this shard, their owner, and whether it has forced
    /// them. Without replica migration, a node follows only an owner that has forced all its slots
    /// from this shard, as in Redis.
    fn choose_heir(&mut self, lost: &[(Span, ShardId, bool)]) {
        let Some(&(_, heir, _)) = lost.last() else { return };
        if self.slot_states.any(|state| state.service != Service::Elsewhere) {
            return;
        }
        let forced = lost.iter().filter(|&&(_, owner, is_forced)| owner == heir && is_forced);
        let forced: usize = forced.map(|(span, ..)| span.count()).sum();
        let is_whole = self
            .leaders
            .primary(heir)
            .is_some_and(|it| self.routing.slots().count_of(it) == forced);
        if self.me().is_primary() {
            log::info!("My last slot belongs to another node. I am now an empty primary.");
        }
        self.ownership.heir =
            (self.peers.migrates_replicas(&self.settings) || is_whole).then_some(heir);
    }

    // ---- the work of a turn

    /// Call this when the node has loaded its data files.
    pub fn on_loaded(&mut self, env: Env) {
        self.ownership.is_loaded = true;
        self.update_offset(env);
        self.follow_role(env);
        self.mark(Todo::SHARD | Todo::FAILOVER | Todo::SLOTS);
    }

    pub fn note_log_progress(&mut self, progress: LogProgress, now_ms: u64) {
        self.change_slots(|states| states.note_progress(progress, now_ms));
    }

    pub(super) fn slots_cron(&mut self, env: Env) {
        self.ownership.sent_maps = self.ownership.sent_maps.saturating_sub(MAPS_PER_TICK_MAX);
        self.ownership.quiet_ticks = self.ownership.quiet_ticks.saturating_sub(1);
        self.follow_successor();
        if self.router().is_replaced() && self.peers.nodes.len() == 1 {
            self.begin_own_term();
        }
        self.change_slots(SlotStates::ask_again);
        self.mark(Todo::LEADERS | Todo::SLOTS);
        self.send_demands(env);
    }

    /// Does the work of [`Todo::SLOTS`].
    pub(super) fn poll_slots(&mut self, env: Env) {
        self.follow_role(env);
        self.refresh_leaders();
        self.out.todo.remove(Todo::SLOTS);
        if self.may_write_versions() || self.slot_states.led_term().is_none() {
            if self.redis_rules().lacks_config_epoch() {
                self.leaders.take_new_epoch(&mut self.peers.nodes, &mut self.out);
            }
            let questions = self.with_slot_map(env, |states, cx| {
                states.note_trimmed(cx);
                states.advance(env.now_ms, cx)
            });
            self.send_questions(questions, env);
        }
        self.join_heir(env);
        if std::mem::take(&mut self.ownership.has_new_give) {
            self.ownership.given_ms = env.now_ms;
        }
        // The log follows a new role only after this turn.
        let awaits_own_log = self.role.has_own_log() && env.copied.is_copy;
        if awaits_own_log || self.may_write_versions() && self.slot_states.is_due() {
            self.mark(Todo::SLOTS);
        }
    }

    // ---- keys that the log does not explain

    /// Finds keys in slots that this new primary neither owns nor imports (Redis:
    /// verifyClusterConfigWithData). They may exist nowhere else. So their slot is marked as
    /// importing from its owner, and redis-cli can move them.
    ///
    /// At the start, the node also takes the unassigned slots that have keys. After a failover that
    /// would be unsafe, because such a slot may have an owner that this node does not know yet.
    pub(super) fn account_for_keys(&mut self, is_start: bool, env: Env) {
        // The keys of a group belong to no slot, and the founders give a new node its slots.
        if self.settings.is_group() || self.is_new() || env.keys.is_empty() {
            return;
        }
        if is_start && self.has_keys_of_unknown_age(env.keys) {
            return log::warn!(
                "The data files have keys, but nodes.conf gives this node no slots. Another node \
                 may have newer data, so this node serves none of the keys, and deletes none. If \
                 nodes.conf was lost, use FLUSHALL, CLUSTER MEET and CLUSTER REPLICATE. To serve \
                 the keys as they are, use CLUSTER ADDSLOTSRANGE."
            );
        }
        let with_keys: SlotSet = all_slots().filter(|&it| env.keys.keys_in_slot(it) > 0).collect();
        let statuses = self.slot_states.statuses(&to_slots(&with_keys));
        for (span, status) in statuses.iter().filter(|(_, it)| it.keys == Keys::Unstamped) {
            let (slots, shown) = (span.into(), to_set(&Slots::from(span)));
            let done = match status.route {
                Route::Remote(owner) => {
                    log::info!("I have keys for slots {shown}, which another node owns: importing");
                    self.execute(Command::SetImporting(owner), &slots, env)
                }
                Route::Unassigned if is_start && status.newest.is_none() => {
                    log::info!("I have keys for unassigned slots {shown}: taking them");
                    self.execute(Command::AddSlots, &slots, env)
                }
                _ => Ok(()),
            };
            done.expect("the slots have no copy and no migration");
        }
    }

    /// Whether this primary has keys that `min-replicas-to-ack` forbids it to show. The node has no
    /// slots and no log of its own shard, typically because it has started without nodes.conf. So
    /// the shard that the keys come from may have gone on without this node.
    pub fn has_keys_of_unknown_age(&self, keys: &dyn SlotKeys) -> bool {
        let has_role = self.me().is_replica() || self.has_slots();
        if has_role || self.routing.slots().importing().len() > 0 || keys.is_empty() {
            return false;
        }
        match self.entries.shard_of_log() {
            Some(shard) => shard != self.me().shard,
            // A founder may have the files of a standalone server.
            None => self.settings.replicas_to_ack.is_on() && !self.is_new(),
        }
    }

    /// Lets the slot map discard the keys that this node has brought from another shard. The
    /// primary deletes them in slices as soon as it leads. Returns whether there are any.
    pub(super) fn discard_leftovers(&mut self, leftovers: Leftovers<ShardId>, env: Env) -> bool {
        if self.settings.is_group() {
            // The keys of a failover group belong to no slot, so any slot stands for all of them.
            let drops_keys = leftovers == Leftovers::Abandoned && !self.has_slots();
            if drops_keys {
                self.out.actions.push(Action::DropSlotKeys(Slot(0)));
            }
            return drops_keys;
        }

        let discarded = self.with_slot_map(env, |states, cx| {
            states.change(|map| map.discard_leftovers(leftovers, cx))
        });
        !discarded.is_empty()
    }

    /// Whether the data files are from a shard that this node has left. That happens because
    /// nodes.conf names the new shard before the data files have lost the keys of the former one.
    pub(super) fn has_files_of_former_shard(&self) -> bool {
        let shard = self.slot_states.shard_of_foreign_log();
        shard.is_some_and(|shard| self.ownership.former_shards.contains(&shard))
    }

    // ---- gossip, questions and answers

    pub(super) fn on_map_digest(&mut self, sender: NodeIndex, digest: u64) {
        self.peers.nodes[sender].map_digest = Some(digest);
        self.refresh_leaders();
        let own = self.slot_states.map_digest();
        if digest != own && self.ownership.sent_maps < MAPS_PER_TICK_MAX {
            self.ownership.sent_maps += 1 + self.slot_states.map_len() / RANGES_PER_MAP;
            self.send_map(sender, true);
        }
    }

    /// After FORGET, LEAVE or half a handshake, a node knows this one, but is unknown here. It
    /// redirects clients, so it must follow the owners, as in Redis. A handshake that is under way
    /// needs no map, and all strangers together get one map between two cron runs.
    pub(super) fn on_digest_of_stranger(&mut self, link: LinkId, digest: u64, now_ms: u64) {
        let created_ms = self.peers.links().get(link).map_or(now_ms, |link| link.created_ms);
        if now_ms.saturating_sub(created_ms) > HANDSHAKE_MS
            && self.ownership.sent_maps == 0
            && digest != self.slot_states.map_digest()
        {
            self.ownership.sent_maps += 1 + self.slot_states.map_len() / RANGES_PER_MAP;
            let message = self.slot_states.map_message(false, &self.leaders, self.nodes());
            self.peers.send([link], self.peers.packet_of(&message));
        }
    }

    fn send_map(&mut self, to: NodeIndex, wants_reply: bool) {
        let message = self.slot_states.map_message(wants_reply, &self.leaders, self.nodes());
        self.peers.send_message(to, &message);
    }

    fn announce_versions(&mut self, slots: &Slots) {
        let map = self.slot_states.shared_map(slots, &self.leaders, self.nodes());
        let ended = BTreeMap::new();
        let packet = self.peers.packet_of(&Message::Map { map, ended, wants_reply: false });
        self.peers.send(self.peers.links_to(|node| node.has_slot_map()), packet);
        if self.leaders.is_mixed() {
            self.mark(Todo::ANNOUNCE);
        }
    }

    pub(super) fn on_map(
        &mut self,
        from: NodeIndex,
        map: &Gossip<ShardId>,
        ended: &BTreeMap<ShardId, End>,
        wants_reply: bool,
    ) {
        self.change_slots(|states| states.on_gossip(map));
        self.learn_ends(ended);
        if wants_reply
            && self.slot_states.shared_map(&Slots::all(), &self.leaders, &self.peers.nodes) != *map
        {
            self.send_map(from, false);
        }
    }

    fn send_questions(&mut self, questions: Questions<ShardId>, env: Env) {
        for (to, questions) in questions {
            let Some(primary) = self.leaders.primary(to) else { continue };
            if !self.nodes()[primary].is_heard() {
                self.change_slots(|states| states.note_unheard(to, env.now_ms));
            }
            let copies = to_set(&questions.body.select(|it| matches!(it, Question::Release(_))));
            let has_keys = copies.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
            let asked =
                SlotQuestions { shard: self.me().shard, questions, has_keys, relay_to: None };
            // The link between the two primaries may be cut. Each repetition tries another way.
            if self.slot_states.unanswered_ms(to, env.now_ms) >= RELAY_MS
                && let Some(third) = self.peers.nodes.random(&mut self.rng)
            {
                let relayed = SlotQuestions { relay_to: Some(to), ..asked.clone() };
                self.peers.send_message(third, &Message::Questions(relayed));
            }
            self.peers.send_message(primary, &Message::Questions(asked));
        }
    }

    fn relay(&mut self, to: ShardId, message: &Message) {
        if let Some(primary) = self.leaders.primary(to) {
            self.peers.send_message(primary, message);
        }
    }

    pub(super) fn send_demands(&mut self, env: Env) {
        if self.routing.slots().importing().len() > 0 {
            let demands = self.with_slot_map(env, |states, cx| states.demand_slots(env.now_ms, cx));
            self.send_questions(demands, env);
        }
    }

    pub(super) fn on_questions(&mut self, from: NodeIndex, mut asked: SlotQuestions, env: Env) {
        if let Some(to) = asked.relay_to.take() {
            return self.relay(to, &Message::Questions(asked));
        }
        let SlotQuestions { shard, questions, has_keys, .. } = asked;
        if shard == self.me().shard {
            return self.change_slots(|states| states.on_gossip(&questions.gossip));
        }
        // Until nodes.conf has the take, a restart could make this node forget it.
        let is_saved = !self.store.has_failed() || !has_keys;
        let answers = self.with_slot_map(env, |states, cx| {
            let cx = Context { has_lease: cx.has_lease && is_saved, ..*cx };
            states.on_questions(shard, questions, has_keys, &cx)
        });
        let asker = self.leaders.primary(shard);
        let is_voter = asker.is_some_and(|it| self.electorate().is_voter(it));
        let answers = SlotAnswers {
            shard: self.me().shard,
            answers,
            ended: self.slot_states.known_ends(),
            records: if is_voter {
                Vec::new()
            } else {
                self.leaders.records_for(&Known::default())
            },
            is_loading: !self.ownership.is_loaded,
            relay_to: (asker != Some(from)).then_some(shard),
        };
        self.peers.send_message(from, &Message::Answers(answers));
        self.mark(Todo::SLOTS);
    }

    pub(super) fn on_answers(&mut self, mut answered: SlotAnswers, now_ms: u64) {
        if let Some(to) = answered.relay_to.take()
            && (to != self.me().shard || self.me().is_replica())
        {
            return self.relay(to, &Message::Answers(answered));
        }
        let SlotAnswers { shard, answers, ended, records, is_loading, .. } = answered;
        self.with_leaders(|leaders, cx| leaders.on_records(records, cx));
        self.change_slots(|states| states.on_answers(shard, &answers, is_loading, now_ms));
        self.learn_ends(&ended);
        self.mark(Todo::SLOTS);
    }

    /// Learns from a peer which shards have ended. A shard with a known node has not.
    fn learn_ends(&mut self, ended: &BTreeMap<ShardId, End>) {
        let mut ended = ended.clone();
        ended.retain(|&shard, _| self.leaders.any_node(shard).is_none());
        self.change_slots(|states| states.learn_ends(&ended));
    }
}

/// Names the `lost` slots whose keys will be deleted, although no move has copied them.
fn warn_of_dirty_slots(lost: &Ranges<Status<ShardId>>) {
    let dirty = lost.select(|status| match (status.newest, status.keys) {
        (Some(newest), Keys::Stamped { stamp, migrating_to: None, moved: None }) => {
            !stamp.is_split_from(&newest)
        }
        _ => false,
    });
    if let Some((span, ())) = dirty.iter().next() {
        log::warn!(
            "Deleting keys in dirty slot {} and {} more, as soon as the new owner agrees.",
            span.first(),
            to_set(&dirty).len() - 1
        );
    }
}

/// Whether another shard has taken a slot without a give of this shard.
fn is_forced(status: &Status<ShardId>) -> bool {
    match (status.newest, status.keys) {
        (Some(newest), Keys::Stamped { stamp, .. }) => newest.forces > stamp.forces,
        (newest, _) => newest.is_some_and(|it| it.kind == Kind::Claim),
    }
}
