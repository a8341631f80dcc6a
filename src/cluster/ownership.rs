//! Connects the slot map with the rest of the cluster: with this node's role, with the primaries of
//! the other shards, with the bus and with the slot table. All rules are in `slot_map/`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use siphasher::sip::SipHasher13;

use super::leaders::{Leaders, Title};
use super::message::Message;
use super::node::Program;
use super::nodes::NODES_MAX;
use super::slot_states::{KeyState, LogProgress, Service, SlotStates, span_of, to_set, to_slots};
use super::slots::{Open, Row};
use super::voters::Known;
use super::wire::Body;
use super::{
    Action, Cluster, Env, NodeFlags, NodeIndex, ShardId, SlotKeys, SlotSet, Todo, all_slots,
};
use crate::keyspace::Slot;
use crate::slot_map::{
    self, Answer, Command, Context, End, Gossip, Keys, Kind, Peer, Question, Questions, Ranges,
    Route, Slots, Span, Status,
};

/// A node sends its whole map at most this often between two cron runs. After many failovers at
/// once, most heartbeats show another map.
const MAPS_PER_TICK_MAX: u32 = 4;
/// Requests wait at most this long for a slot whose owner is about to change.
const WAIT_MS: u64 = 1000;

/// The state of this file. None of it survives a restart.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// Whether the node has loaded its data files.
    is_loaded: bool,
    /// Whether the node has been a replica or has led since its start.
    has_had_role: bool,
    /// The hash of the map that heartbeats carry. `None` after a change.
    digest: Option<u64>,
    /// The whole maps that were sent since the last cron run.
    sent_maps: u32,
    /// The shard that has got the last slots of this shard. This node joins it.
    heir: Option<ShardId>,
    /// When a slot was last given from or to this shard, on the clock for leases.
    given_ms: u64,
    /// Whether `given_ms` is out of date.
    has_new_give: bool,
    /// Grows with each change of a slot.
    version: u64,
}

impl Ownership {
    pub(super) fn note_change(&mut self) {
        (self.version, self.digest) = (self.version + 1, None);
    }
}

impl Cluster {
    // ---- what the node asks

    /// A number that changes whenever the state of a slot may have changed.
    #[inline]
    pub fn slots_version(&self) -> u64 {
        self.ownership.version
    }

    /// The slots whose keys no client may see on this node.
    pub fn hidden_slots(&self) -> SlotSet {
        // The keys of a failover group belong to no slot.
        self.slot_states.select(|state| state.is_hidden() && !self.is_group())
    }

    /// The hidden slots whose keys the primary deletes.
    pub fn stale_slots(&self) -> SlotSet {
        self.slot_states.select(|state| state.keys == KeyState::Stale && !self.is_group())
    }

    /// The slots whose hidden keys this shard keeps for their owner.
    pub fn kept_slots(&self) -> SlotSet {
        self.slot_states.select(|state| state.is_kept() && !self.is_group())
    }

    /// The kept slots whose take this node does not know yet.
    pub fn given_slots(&self) -> SlotSet {
        self.slot_states.select(|state| state.keys == KeyState::Given)
    }

    /// The slots whose keys this shard serves, imports, or keeps for their owner.
    pub fn needed_slots(&self) -> SlotSet {
        self.slot_states.select(|state| match state.keys {
            KeyState::Plain => state.service != Service::Elsewhere,
            KeyState::Stale => false,
            KeyState::Importing | KeyState::Arriving | KeyState::Given | KeyState::Kept => true,
        })
    }

    /// The slots for which a move still needs this shard.
    pub fn unsettled_slots(&self) -> SlotSet {
        self.slot_states.select(|state| state.is_unsettled())
    }

    /// Whether this shard imports a slot, or keeps a copy of it.
    pub fn is_in_move(&self, slot: Slot) -> bool {
        self.slot_states.state(slot).is_unsettled()
            || self.imports().iter().any(|import| import.slots.contains(slot))
    }

    /// Whether this node's shard has taken all of `slots`.
    pub fn has_in_shard(&self, slots: &SlotSet) -> bool {
        self.slot_states.all(slots, |state| state.service == Service::Served)
    }

    pub fn owns(&self, node: NodeIndex, slots: &SlotSet) -> bool {
        self.slots.owned_by(node).is_some_and(|owned| slots.is_subset(owned))
    }

    /// Whether a request for `slot` should wait, because the take will follow in a moment. Without
    /// a slot, whether that holds for any slot of this primary.
    pub fn is_changing_owner(&self, slot: Option<Slot>, boot_ms: u64) -> bool {
        let Ownership { given_ms, has_new_give, .. } = self.ownership;
        let is_changing = match slot {
            Some(slot) => self.slot_states.state(slot).keys == KeyState::Given,
            None => self.slot_states.any(|state| state.service == Service::Awaited),
        };
        // The owner waits longer than the source, because its search may wait for a silent shard.
        let wait_ms = if slot.is_some() { WAIT_MS } else { 3 * WAIT_MS };
        self.me().is_primary() && is_changing && (has_new_give || boot_ms - given_ms < wait_ms)
    }

    /// Whether this node may change the slots and the keys of its shard now.
    pub fn may_move_slots(&self, env: Env) -> bool {
        self.may_write_versions() && self.has_lease(env.boot_ms) && !self.unsaved
    }

    /// A primary that is paused for a failover must not add to its log.
    pub(super) fn may_write_versions(&self) -> bool {
        self.slot_states.led_term().is_some() && self.leads() && self.paused_for().is_none()
    }

    // ---- calls of the slot map

    /// Calls the slot map with the facts that it needs, and then updates the slot table.
    pub(super) fn with_slot_map<R>(
        &mut self,
        env: Env,
        call: impl FnOnce(&mut SlotStates, &Context<'_, ShardId>) -> R,
    ) -> R {
        self.update_slots();
        let (config_epoch, max_epoch) = (self.me().config_epoch.0, self.max_epoch().0);
        let (peers, is_group) = (self.peer_shards(env.boot_ms), self.is_group());
        let has_lease = self.has_lease(env.boot_ms) && self.may_write_versions();
        let is_cluster_up = self.size() > 0 && self.reaches_majority();
        let leaving = &self.leaving;
        let is_occupied = |&slot: &Slot| {
            !is_group && env.keys.keys_in_slot(slot) > 0 || leaving.contains_key(&slot)
        };
        let occupied = |span: Span| {
            let slots = (span.first()..=span.last()).map(Slot).filter(is_occupied);
            slots.map(|slot| (span_of(slot), ())).collect()
        };
        let cx = Context {
            peers: &peers,
            occupied: &occupied,
            has_lease,
            is_cluster_up,
            knows_foreign_node: self.leaders.is_mixed(),
            config_epoch,
            // So the slots of one reshard get equal versions, and stay one range in the map.
            others_epoch: max_epoch - u64::from(config_epoch == max_epoch && max_epoch > 0),
        };
        let result = call(&mut self.slot_states, &cx);
        self.update_slots();
        result
    }

    /// The other shards that may have a copy of a slot. A failover group has none.
    fn peer_shards(&self, boot_ms: u64) -> BTreeMap<ShardId, Peer> {
        let peer = |(shard, primary): (ShardId, NodeIndex)| {
            let node = &self.nodes[primary];
            let is_silent = self.slot_states.is_silent(shard, boot_ms);
            let peer = match node.program {
                Program::Other => Peer::Foreign { config_epoch: node.config_epoch.0 },
                _ if node.is(NodeFlags::FAILING) || is_silent => Peer::Unavailable,
                _ => Peer::Working,
            };
            (shard, peer)
        };
        let is_other = |&(shard, _): &(ShardId, _)| shard != self.me().shard && !self.is_group();
        self.leaders.primaries().filter(is_other).map(peer).collect()
    }

    // ---- the slot table

    /// Brings the slot table up to date with the map and with the primaries of the shards.
    pub(super) fn update_slots(&mut self) {
        let has_new_leaders = self.todo.contains(Todo::LEADERS) && self.update_leaders();
        if !has_new_leaders && !self.slot_states.has_changes() {
            return;
        }
        let changes = self.slot_states.take_changes();
        let slots = if has_new_leaders { Slots::all() } else { changes.slots };
        self.slot_states.name_ends(&slots);
        let statuses = self.slot_states.statuses(&slots);
        self.note_statuses(&statuses);
        let is_replaced = self.is_replaced();
        let rows = statuses.filter_map(|status| Some(self.row_of(status, is_replaced)));
        let changed = self.slots.update(&rows);
        self.on_new_rows(&changed, &statuses);
        self.ownership.note_change();
        self.mark(Todo::SLOTS);
        if changes.must_save {
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
        if changes.has_gained && self.bump_epoch() {
            self.mark(Todo::ANNOUNCE);
        }
        if !changes.announced.is_empty() {
            self.announce_versions(&changes.announced);
        }
        // An ended shard changes the map again.
        self.update_slots();
    }

    /// Call this at the start. `owners` are the nodes that have slots in nodes.conf.
    pub(super) fn restore_leaders(&mut self, owners: BTreeSet<NodeIndex>) {
        let title = |node| Title { has_slots: owners.contains(&node), ..self.title_of(node) };
        self.leaders = Leaders::find(&self.nodes, self.own_leader(), title);
        self.todo.remove(Todo::LEADERS);
        self.update_slots();
    }

    fn own_leader(&self) -> (ShardId, NodeIndex) {
        (self.me().shard, self.primary_of(self.myself).unwrap_or(self.myself))
    }

    /// Returns whether any shard has a new leader.
    fn update_leaders(&mut self) -> bool {
        self.todo.remove(Todo::LEADERS);
        let leaders = Leaders::find(&self.nodes, self.own_leader(), |node| self.title_of(node));
        if leaders == self.leaders {
            return false;
        }
        for (shard, end) in self.leaders.ends_before(&leaders, &self.nodes) {
            self.slot_states.on_shard_end(shard, end);
        }
        self.slot_states.revive(|shard| leaders.primary(shard).is_some());
        self.leaders = leaders;
        true
    }

    fn row_of(&self, status: &Status<ShardId>, is_replaced: bool) -> Row {
        let me = self.me().shard;
        let (owner, open) = match status.route {
            Route::Unassigned => (None, None),
            Route::Local => (Some(me), None),
            Route::Migrating { to } => (Some(me), self.other_end(to).map(Open::MigratingTo)),
            Route::Waiting => (Some(me), None),
            Route::Importing { from, owner } => {
                (owner, self.other_end(from).map(Open::ImportingFrom))
            }
            Route::Remote(owner) => (Some(owner), None),
        };
        let is_taken = match status.route {
            Route::Local => true,
            // Without a known target, no request for a missing key could get its ASK.
            Route::Migrating { to } => open.is_some() || to == me,
            _ => false,
        };
        let (is_in_shard, owner) =
            (owner == Some(me), owner.and_then(|it| self.leaders.primary(it)));
        let keeper =
            status.newest.and_then(|it| it.keeper()).and_then(|it| self.leaders.primary(it));
        let is_served = is_taken && owner == Some(self.myself) && !is_replaced;
        let is_given = status.newest.is_some_and(|it| matches!(it.kind, Kind::Give { .. }));
        Row { owner, voter: keeper.or(owner), open, is_in_shard, is_given, is_served }
    }

    fn other_end(&self, shard: ShardId) -> Option<NodeIndex> {
        if shard == self.me().shard { None } else { self.leaders.any_node(shard) }
    }

    /// A new term or force must exceed all numbers in the map, so the current epoch follows them.
    fn note_statuses(&mut self, statuses: &Ranges<Status<ShardId>>) {
        let versions = statuses.iter().filter_map(|(_, status)| status.newest);
        let terms = self.slot_states.map().terms().0.values().copied();
        let greatest = versions.map(|it| it.forces.max(it.epoch)).chain(terms).max();
        self.current_epoch.0 = self.current_epoch.0.max(greatest.unwrap_or(0));
    }

    fn on_new_rows(&mut self, rows: &Ranges<(Row, Row)>, statuses: &Ranges<Status<ShardId>>) {
        let mut lost = Vec::new();
        for (span, &(old, new), status) in rows.zip(statuses) {
            self.mark(Todo::SAVE | Todo::UPDATE_STATE);
            // After a power failure, only nodes.conf may show that two nodes have keys of a slot.
            if old.open != new.open && matches!(new.open, Some(Open::MigratingTo(_))) {
                self.mark(Todo::FSYNC);
            }
            let is_mine = new.owner == Some(self.myself);
            self.ownership.has_new_give |= is_mine && !new.is_served || old.is_served && !is_mine;
            // Subscribers may be connected to the owner of the slot or to its replicas.
            if old.is_in_shard && (old.owner != new.owner || !new.is_in_shard) && !is_mine {
                let slots = (span.first()..=span.last()).map(Slot);
                self.actions.extend(slots.map(Action::DropSlotChannels));
            }
            // A shard that returns a given slot has never served it.
            if old.is_in_shard
                && (!old.is_given || matches!(status.keys, Keys::Stamped { .. }))
                && let Route::Remote(owner) = status.route
            {
                lost.push((span, owner, is_forced(status)));
            }
        }
        // A primary with its first slots becomes a target for replica migration (Redis:
        // clusterAddSlot).
        let mut gained: BTreeMap<NodeIndex, usize> = BTreeMap::new();
        for (span, (old, new)) in rows.iter() {
            if let Some(owner) = new.owner.filter(|&it| Some(it) != old.owner) {
                *gained.entry(owner).or_default() += span.count();
            }
        }
        gained.retain(|&owner, count| self.slots.count_of(owner) == *count);
        if !gained.is_empty() && self.ownership.is_loaded && self.any_replicas() {
            gained.keys().for_each(|&it| self.nodes[it].flags.insert(NodeFlags::MIGRATE_TO));
        }
        self.choose_heir(&lost);
    }

    // ---- a shard that has lost its last slot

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
        let is_whole =
            self.leaders.primary(heir).is_some_and(|it| self.slots.count_of(it) == forced);
        if self.me().is_primary() {
            log::info!("My last slot belongs to another node. I am now an empty primary.");
        }
        self.ownership.heir = (self.migrates_replicas() || is_whole).then_some(heir);
    }

    /// Joins the heir as soon as no move needs this node in its shard.
    fn join_heir(&mut self, env: Env) {
        let Some(heir) = self.ownership.heir else { return };
        if self.slot_states.any(|state| state.service != Service::Elsewhere) {
            self.ownership.heir = None;
            return;
        }
        let has_keys = |(slot, _)| env.keys.keys_in_slot(slot) > 0;
        if self.slots.importing().any(has_keys) || !self.imports().is_empty() {
            log::warn!("This node has no slots, but stays in its shard: slots are moving to it");
            self.ownership.heir = None;
            return;
        }
        let is_keeper = self.slot_states.any(|state| state.is_kept());
        let may_leave = match self.me().replica_of.map(|primary| &self.nodes[primary]) {
            // The primary needs its members for the last commit. They follow when it has left.
            Some(primary) => !is_keeper && (!self.has_members() || primary.is(NodeFlags::FAILING)),
            None if self.slot_states.led_term().is_none() => !is_keeper && self.ownership.is_loaded,
            None => self.with_slot_map(env, |states, cx| states.map().may_end(cx).is_ok()),
        };
        if may_leave && let Some(primary) = self.leaders.primary(heir) {
            self.reconfigure_as_replica_of(primary);
        }
    }

    /// Call this when this node has got another shard ID.
    pub(super) fn move_slot_map(&mut self, shard: ShardId) {
        self.slot_states.join(shard);
        self.mark(Todo::LEADERS);
        // The slots of the former shard have not left it, so that shard has no heir.
        self.update_slots();
        self.ownership.heir = None;
    }

    /// Moves this node to a shard of its own, and deletes its keys in slices.
    pub(super) fn leave_shard_with_keys(&mut self, env: Env) {
        self.set_as_primary(self.myself);
        self.found_empty_shard(self.is_group(), env);
        if !self.is_group() {
            self.slot_states.relabel(&all_slots().collect(), Keys::Discarded);
            self.update_slots();
        }
    }

    // ---- the work of a turn

    /// Call this when the node has loaded its data files.
    pub fn on_loaded(&mut self, env: Env) {
        self.ownership.is_loaded = true;
        self.update_offset(env);
        self.follow_role(env);
        self.mark(Todo::SHARD | Todo::FAILOVER | Todo::SLOTS);
    }

    /// Whether entries of slots wait for [`Cluster::note_log_progress`].
    #[inline]
    pub fn awaits_log(&self) -> bool {
        self.slot_states.awaits_log()
    }

    pub fn note_log_progress(&mut self, progress: LogProgress, boot_ms: u64) {
        self.slot_states.note_progress(progress, boot_ms);
        if self.slot_states.has_changes() {
            self.mark(Todo::SLOTS);
        }
    }

    pub(super) fn slots_cron(&mut self, env: Env) {
        self.ownership.sent_maps = 0;
        self.follow_successor();
        if self.is_replaced() && self.nodes.len() == 1 {
            self.begin_own_term();
        }
        self.slot_states.ask_again();
        self.mark(Todo::LEADERS | Todo::SLOTS);
        self.send_demands(env);
    }

    /// Does the work of [`Todo::SLOTS`].
    pub(super) fn poll_slots(&mut self, env: Env) {
        self.follow_role(env);
        self.update_slots();
        self.todo.remove(Todo::SLOTS);
        if self.may_write_versions() || self.slot_states.led_term().is_none() {
            self.match_epoch_to_takes();
            let questions = self.with_slot_map(env, |states, cx| {
                states.note_trimmed(cx);
                states.advance(env.boot_ms, cx)
            });
            self.send_questions(questions, env);
        }
        self.join_heir(env);
        if std::mem::take(&mut self.ownership.has_new_give) {
            self.ownership.given_ms = env.boot_ms;
        }
        // The log follows a new role only after this turn.
        let awaits_own_log = self.run.source.is_myself() && env.copied.is_copy;
        if awaits_own_log || self.may_write_versions() && self.slot_states.is_due() {
            self.mark(Todo::SLOTS);
        }
    }

    /// Lets the slot map lead exactly while this node is a primary that may add to its log.
    pub(super) fn follow_role(&mut self, env: Env) {
        let has_own_log = self.ownership.is_loaded && !env.copied.is_loading && !env.copied.is_copy;
        let leads = has_own_log && self.leads() && self.run.source.is_myself();
        let term = leads.then(|| self.term_epoch_of(self.myself));
        self.ownership.has_had_role |= self.me().is_replica();
        if term == self.slot_states.led_term() {
            return;
        }
        self.slot_states.step_down();
        let known = self.slot_states.map().terms().of(self.me().shard);
        let Some(term) = term.filter(|&term| term >= known) else { return };
        if self.slot_states.has_foreign_log() {
            self.leaving.clear();
        }
        let nonce = self.rng.next_u64();
        self.with_slot_map(env, |states, cx| states.lead(term, nonce, cx));
        self.log_imports();
        let is_start = !std::mem::replace(&mut self.ownership.has_had_role, true);
        self.account_for_keys(is_start && !self.has_members(), env);
    }

    // ---- keys that the log does not explain

    /// Finds keys in slots that this new primary neither owns nor imports (Redis:
    /// verifyClusterConfigWithData). They may exist nowhere else. So their slot is marked as
    /// importing from its owner, and redis-cli can move them.
    ///
    /// At the start, the node also takes the unassigned slots that have keys. After a failover that
    /// would be unsafe, because such a slot may have an owner that this node does not know yet.
    fn account_for_keys(&mut self, is_start: bool, env: Env) {
        // The keys of a group belong to no slot, and the founders give a new node its slots.
        if self.is_group() || self.is_new() || env.keys.is_empty() {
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
        if has_role || self.slots.importing().len() > 0 || keys.is_empty() {
            return false;
        }
        match self.shard_of_log() {
            Some(shard) => shard != self.me().shard,
            // A founder may have the files of a standalone server.
            None => self.settings.replicas_to_ack > 0 && !self.is_new(),
        }
    }

    /// A replica may win in a new shard before it has synchronized there. Its keys in the slots of
    /// its former shard are only copies. Any other key may exist nowhere else.
    pub(super) fn discard_keys_of_former_shard(&mut self, env: Env) {
        let former = env.copied.former_shard.filter(|&it| it != self.me().shard);
        let owner = former.and_then(|shard| self.leaders.primary(shard));
        let owned = owner.and_then(|owner| self.slots.owned_by(owner)).cloned().unwrap_or_default();
        let slots: SlotSet = owned.iter().filter(|&slot| env.keys.keys_in_slot(slot) > 0).collect();
        if !slots.is_empty() && !self.is_group() {
            log::warn!("Deleting the keys that this node has copied in its former shard");
            self.slot_states.relabel(&slots, Keys::Discarded);
        }
    }

    // ---- gossip

    /// The map for some slots, as other nodes get it. Each node hears the claims of foreign
    /// primaries by itself, because two nodes may have different names for a foreign shard.
    fn shared_map(&self, slots: &Slots) -> Gossip<ShardId> {
        let Gossip { terms, versions } = self.slot_states.map().gossip(slots);
        let is_ours = |shard| {
            let primary = self.leaders.primary(shard).map(|it| &self.nodes[it]);
            primary.is_some_and(|it| it.is(NodeFlags::MYSELF) || it.program.is_ours())
        };
        let versions =
            versions.filter_map(|&it| (it.kind != Kind::Claim || is_ours(it.owner)).then_some(it));
        Gossip { terms, versions }
    }

    /// A hash of the whole map. Nodes compare it with each heartbeat.
    pub(super) fn map_digest(&mut self) -> u64 {
        if self.ownership.digest.is_none() {
            let mut hasher = SipHasher13::new();
            self.shared_map(&Slots::all()).hash(&mut hasher);
            self.ownership.digest = Some(hasher.finish());
        }
        self.ownership.digest.expect("the digest is computed")
    }

    pub(super) fn on_map_digest(&mut self, sender: NodeIndex, digest: u64) {
        self.nodes[sender].map_digest = Some(digest);
        self.update_slots();
        if digest != self.map_digest() && self.ownership.sent_maps < MAPS_PER_TICK_MAX {
            self.ownership.sent_maps += 1;
            self.send_map(sender, true);
        }
    }

    /// The whole map as a message. With `wants_reply`, a receiver that knows more sends its own.
    pub(super) fn map_message(&self, wants_reply: bool) -> Message {
        Message::Map { map: self.shared_map(&Slots::all()), ended: self.known_ends(), wants_reply }
    }

    pub(super) fn send_map(&mut self, to: NodeIndex, wants_reply: bool) {
        self.send_message(to, &self.map_message(wants_reply));
    }

    fn announce_versions(&mut self, slots: &Slots) {
        let (map, ended) = (self.shared_map(slots), BTreeMap::new());
        let text = self.text_of(&Message::Map { map, ended, wants_reply: false });
        self.send_to_all(&Body::Shard(&text), |node| node.program.is_ours());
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
        self.slot_states.on_gossip(map);
        self.learn_ends(ended);
        self.update_slots();
        if wants_reply && self.shared_map(&Slots::all()) != *map {
            self.send_map(from, false);
        }
    }

    /// Whether this node may learn the map of a peer.
    pub(super) fn is_possible_map(&self, map: &Gossip<ShardId>) -> bool {
        let known = &self.slot_states.map().terms().0;
        let new_terms = map.terms.0.keys().filter(|shard| !known.contains_key(shard)).count();
        // The primary of a failover group owns all slots.
        let is_whole = map.versions.iter().all(|(span, _)| span == Span::ALL);
        known.len() + new_terms <= NODES_MAX && (is_whole || !self.is_group())
    }

    fn known_ends(&self) -> BTreeMap<ShardId, End> {
        let for_others = |end| if end == End::Left { End::Dissolved } else { end };
        self.slot_states
            .map()
            .ended()
            .iter()
            .map(|(&shard, &end)| (shard, for_others(end)))
            .collect()
    }

    /// A search would wait for ever for a keeper that had ended before this node came.
    fn learn_ends(&mut self, ended: &BTreeMap<ShardId, End>) {
        self.update_slots();
        for (&shard, &end) in ended.iter().filter(|(_, end)| **end != End::Left) {
            let is_known = self.slot_states.map().ended().contains_key(&shard);
            if !is_known && self.leaders.any_node(shard).is_none() {
                self.slot_states.on_shard_end(shard, end);
            }
        }
        if !ended.is_empty() {
            self.slot_states.name_ends(&Slots::all());
        }
    }

    // ---- questions and answers

    fn send_questions(&mut self, questions: Questions<ShardId>, env: Env) {
        for (to, questions) in questions {
            if let Some(to) = self.leaders.primary(to) {
                let is_release = |it: &Question<ShardId>| matches!(it, Question::Release(_));
                let copies = to_set(&questions.body.select(is_release));
                let has_keys = copies.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
                let shard = self.me().shard;
                self.send_message(to, &Message::Questions { shard, questions, has_keys });
            }
        }
    }

    pub(super) fn send_demands(&mut self, env: Env) {
        if self.slots.importing().len() > 0 {
            let demands = self.with_slot_map(env, |states, cx| states.demand_slots(env.now_ms, cx));
            self.send_questions(demands, env);
        }
    }

    pub(super) fn on_questions(
        &mut self,
        from: NodeIndex,
        shard: ShardId,
        questions: slot_map::Message<ShardId, Question<ShardId>>,
        has_keys: bool,
        env: Env,
    ) {
        if shard == self.me().shard {
            return self.slot_states.on_gossip(&questions.gossip);
        }
        // Until nodes.conf has the take, a restart could make this node forget it.
        let is_saved = !self.unsaved || !has_keys;
        let answers = self.with_slot_map(env, |states, cx| {
            let cx = Context { has_lease: cx.has_lease && is_saved, ..*cx };
            states.on_questions(shard, questions, has_keys, &cx)
        });
        // The answer may make the sender a voter (`voters.rs`).
        if !self.is_voter(from)
            && let Some(records) = self.records_message(&Known::default())
        {
            self.send_message(from, &records);
        }
        let (shard, ended) = (self.me().shard, self.known_ends());
        self.send_message(from, &Message::Answers { shard, answers, ended });
        self.mark(Todo::SLOTS);
    }

    pub(super) fn on_answers(
        &mut self,
        shard: ShardId,
        answers: &slot_map::Message<ShardId, Answer<ShardId>>,
        ended: &BTreeMap<ShardId, End>,
    ) {
        self.slot_states.on_answers(shard, answers);
        self.learn_ends(ended);
        self.mark(Todo::SLOTS);
    }
}

/// Whether another shard has taken a slot without a give of this shard.
fn is_forced(status: &Status<ShardId>) -> bool {
    match (status.newest, status.keys) {
        (Some(newest), Keys::Stamped { stamp, .. }) => newest.forces > stamp.forces,
        (newest, _) => newest.is_some_and(|it| it.kind == Kind::Claim),
    }
}
