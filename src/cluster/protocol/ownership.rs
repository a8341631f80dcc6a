//! Connects the slot map to the rest of the cluster: this node's role, the primaries of other
//! shards, the cluster bus and the slot table. The rules themselves are in `consensus/slot_map/`.
//!
//! A slot changes hands when its owner writes an *offer* and the new owner writes an *accept*; each
//! is a new *version* of the slot. A *forced assignment* takes a slot without an offer. Primaries
//! send each other *questions* to find the newest copy of a slot (*ownership recovery*), or to get
//! permission to delete their own. A *mixed* cluster includes Redis or Valkey nodes.
//!
//! [`Cluster::poll_slots`] applies the rules and sends what they produce, and
//! [`Cluster::on_routing_change`] reacts to the resulting changes of the slot table.

use std::collections::BTreeMap;

use base::slots::{Slot, all_slots};
use consensus::slot_map::{
    CopyState, Leftovers, QuestionsByShard, RangeMap, ShardEnd, ShardRoute, SlotCommand,
    SlotGossip, SlotMapContext, SlotQuestion, SlotRefusal, SlotRisk, SlotSpan, SlotStatus, Slots,
    VersionKind,
};

use crate::protocol::leaders::RecordFingerprints;
use crate::protocol::routing::{OpenSlotPeer, SlotRow};
use crate::protocol::slot_states::{SlotMapChanges, to_set, to_slots};
use crate::protocol::wire::message::{BusMessage, SlotAnswers, SlotQuestions};
use crate::protocol::{
    Cluster, ClusterAction, Env, KeyState, LinkId, LogProgress, LossCause, NodeFlags, NodeIndex,
    PossibleLoss, SaveUrgency, ServiceState, ShardId, SlotKeys, SlotSet, SlotStates, Todo,
};

/// How many times a node sends its whole map between two cron runs, at most. After many
/// simultaneous failovers, most heartbeats carry a different digest.
const MAPS_PER_TICK_MAX: usize = 4;
/// A map with scattered slots counts as one extra map for every this many ranges.
const RANGES_PER_MAP: usize = 256;
/// How long a request waits on the source for a slot that it has offered to another shard.
const WAIT_MS: u64 = 1000;
/// How long a request waits on the new owner. This is longer than on the source, because ownership
/// recovery may have to wait for a shard that does not answer.
const OWNER_WAIT_MS: u64 = 3 * WAIT_MS;
/// A question that has gone unanswered for this long is also relayed through a third node.
const RELAY_MS: u64 = 200;
/// A handshake usually completes within this time.
const HANDSHAKE_MS: u64 = 1000;
/// In a mixed cluster, a node announces nothing for this many cron runs after ADDSLOTS.
const QUIET_TICKS: u8 = 10;

/// The state for the code in this file. Only `former_shards` survives a restart.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// Whether the node has loaded its data files.
    pub is_loaded: bool,
    /// Whether the node has been a replica or an acting primary since it started.
    pub has_had_role: bool,
    /// The shards that this node has left most recently, newest first.
    pub former_shards: Vec<ShardId>,
    /// The number of whole maps sent recently. Each cron run subtracts [`MAPS_PER_TICK_MAX`].
    sent_maps: usize,
    /// For this many more cron runs, this node's versions are spread only by heartbeats.
    quiet_ticks: u8,
    /// The slots for which this node has written new versions. They are announced at the end of the
    /// event-loop iteration.
    unannounced: Slots,
    /// The shard that has received this shard's last slots, and that this node is going to join.
    pub shard_to_join: Option<ShardId>,
    feed_readers: FeedReaders,
    /// When a slot was last offered by or to this shard.
    offered_ms: u64,
    /// Whether there has been an offer since `offered_ms` was last updated.
    has_new_offer: bool,
    /// The slots that another shard has taken by force while this shard served them, as long as
    /// this shard keeps a copy.
    seized: Slots,
    /// The kept slots whose keys are in files that have been set aside.
    set_aside: Slots,
    /// True during [`Cluster::clear_entries`]. The slot table then falls back to what gossip says,
    /// which may be older than the log, so a slot that seems to leave this shard is not lost.
    pub is_clearing_log: bool,
    /// The slots that have seemed to leave in this way. Their shard channels keep their subscribers
    /// until [`Cluster::settle_channels`].
    unsettled: Slots,
}

/// A range of slots that has just left this shard.
struct LostSlots {
    span: SlotSpan,
    /// The new owner.
    owner: ShardId,
    /// Whether the new owner got the slots by forced assignment.
    is_forced: bool,
}

/// What readers of the change feed still need from the log of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FeedReaders {
    /// Nothing, or they have had enough time.
    #[default]
    None,
    /// They are reading it, so the shard should not end.
    Active,
    /// This node is leaving, and they need a part that its successor may lack.
    BehindSuccessor,
}

impl Cluster {
    // ---- queries

    /// Whether a request for `slot` should wait, because the slot is about to be accepted. With
    /// `None`, whether this primary is about to accept any slot.
    pub fn is_changing_owner(&self, slot: Option<Slot>, now_ms: u64) -> bool {
        let Ownership { offered_ms, has_new_offer, .. } = self.ownership;
        let is_changing = match slot {
            Some(slot) => self.slot_states.state(slot).keys == KeyState::Offered,
            None => self.slot_states.any(|state| state.service == ServiceState::Awaited),
        };
        let wait_ms = if slot.is_some() { WAIT_MS } else { OWNER_WAIT_MS };
        self.me().is_primary() && is_changing && (has_new_offer || now_ms - offered_ms < wait_ms)
    }

    /// Whether this node may change the slots and the keys of its shard now.
    pub fn may_move_slots(&self, env: Env) -> bool {
        self.may_write_versions() && self.role.has_lease(env.now_ms) && !self.store.has_failed()
    }

    /// Whether this node may write slot versions. A primary that is paused for a failover must not
    /// append to its log.
    pub(super) fn may_write_versions(&self) -> bool {
        self.slot_states.led_term().is_some()
            && self.role.leads()
            && self.role.paused_for().is_none()
    }

    // ---- slot map commands

    /// Executes a slot map command for all of `slots` or, on an error, for none of them.
    pub(super) fn execute(
        &mut self,
        command: SlotCommand<ShardId>,
        slots: &Slots,
        env: Env,
    ) -> Result<(), SlotRefusal> {
        self.follow_role(env);

        // `redis-cli --cluster fix` sends ADDSLOTS and BUMPEPOCH to this node, and then DELSLOTS to
        // the former owner. If that is a Redis node and hears of the claim in between, it deletes
        // its keys. All announcements must pause, because each one carries every claim, and the
        // new epoch would trigger one for the other slots.
        if command == SlotCommand::AddSlots && self.leaders.is_mixed() {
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
        changes: &SlotMapChanges,
        rows: &RangeMap<(SlotRow, SlotRow)>,
        statuses: &RangeMap<SlotStatus<ShardId>>,
    ) {
        self.on_new_rows(rows, statuses);
        self.mark(Todo::SLOTS);

        let may_announce = self.ownership.quiet_ticks == 0;
        if changes.has_gained && self.bump_epoch() && may_announce {
            self.mark(Todo::ANNOUNCE);
        }
        if may_announce {
            self.ownership.unannounced.set_all(&changes.announced);
        }
    }

    /// Handles the changed rows of the slot table: schedules a save, ends shard channel
    /// subscriptions, and reacts to the slots that this shard has lost.
    fn on_new_rows(
        &mut self,
        rows: &RangeMap<(SlotRow, SlotRow)>,
        statuses: &RangeMap<SlotStatus<ShardId>>,
    ) {
        let mut lost = Vec::new();
        for (span, &(old, new), status) in rows.zip(statuses) {
            self.count_row_change(old, new);
            self.mark(Todo::UPDATE_STATE);

            let is_mine = new.owner == Some(self.myself());
            // The slot now waits for this node's accept, or has just left this node.
            self.ownership.has_new_offer |=
                (is_mine && !new.is_served) || (old.is_served && !is_mine);

            if self.ownership.is_clearing_log {
                if old.is_in_shard && !new.is_in_shard {
                    self.ownership.unsettled.set(span, ());
                }
                continue;
            }
            if old.owner != new.owner {
                self.settle_channels(&Slots::of(span, ()));
            }

            // Shard channel subscribers may be connected to the slot's owner or to its replicas.
            if old.is_in_shard && (old.owner != new.owner || !new.is_in_shard) && !is_mine {
                let slots = (span.first()..=span.last()).map(Slot);
                self.out.actions.extend(slots.map(ClusterAction::DropSlotChannels));
            }

            // A shard that hands back an offered slot has never served it, and so loses nothing.
            if old.is_in_shard
                && (!old.is_offered || matches!(status.keys, CopyState::Versioned { .. }))
                && let ShardRoute::Remote(owner) = status.route
            {
                lost.push(LostSlots { span, owner, is_forced: is_forced(status) });
            }
        }

        let seized = lost.iter().filter(|lost| lost.is_forced).map(|lost| (lost.span, ()));
        self.ownership.seized.set_all(&seized.collect());
        if self.me().is_primary() {
            let slots = lost.iter().map(|lost| (lost.span, ())).collect();
            warn_of_dirty_slots(&statuses.within(&slots));
        }
        self.mark_first_owners(rows);
        self.choose_shard_to_join(&lost);
    }

    /// Decides about the shard channels of those `slots` that seemed to leave this shard when the
    /// log was cleared. Call this when their rows are reliable again: a snapshot has replaced the
    /// log, gossip has named a new owner, or no snapshot will come.
    pub(super) fn settle_channels(&mut self, slots: &Slots) {
        if self.ownership.unsettled.is_empty() {
            return;
        }

        let settled = self.ownership.unsettled.within(slots);
        self.ownership.unsettled = self.ownership.unsettled.within(&slots.complement());
        for slot in settled.iter().flat_map(|(span, ())| span.first()..=span.last()).map(Slot) {
            let owner = self.routing.slots().owner(slot);
            if owner.is_none_or(|owner| self.nodes()[owner].shard != self.me().shard) {
                self.out.actions.push(ClusterAction::DropSlotChannels(slot));
            }
        }
    }

    /// Schedules a save of nodes.conf for a changed row. This is rarely urgent: nodes.conf shows
    /// the rows, but they are derived from the map again at startup. The exception is an open slot
    /// on a primary outside quorum mode, whose data files may be out of date.
    fn count_row_change(&mut self, old: SlotRow, new: SlotRow) {
        let is_read_back = self.me().is_primary() && !self.role.has_members();
        let urgency = match new.open {
            _ if !self.ownership.is_loaded => SaveUrgency::Write,
            _ if !is_read_back || old.open == new.open || old.owner != new.owner => {
                SaveUrgency::Later
            }
            // After a power failure, only nodes.conf may show that two nodes have keys of a slot.
            Some(OpenSlotPeer::MigratingTo(_)) => SaveUrgency::Sync,
            Some(OpenSlotPeer::ImportingFrom(_)) | None => SaveUrgency::Write,
        };
        self.slot_states.note_unsaved_change(urgency);
    }

    /// Makes a primary that has received its first slots a target for replica migration (Redis:
    /// clusterAddSlot).
    fn mark_first_owners(&mut self, rows: &RangeMap<(SlotRow, SlotRow)>) {
        let mut gained: BTreeMap<NodeIndex, usize> = BTreeMap::new();
        for (span, (old, new)) in rows.iter() {
            if let Some(owner) = new.owner.filter(|&owner| Some(owner) != old.owner) {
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

    /// If this shard has just lost its last slots, decides whether this node follows them to their
    /// new owner. Without replica migration, it does so only if all of that owner's slots were
    /// taken from this shard by forced assignment, as in Redis.
    fn choose_shard_to_join(&mut self, lost: &[LostSlots]) {
        let Some(&LostSlots { owner, .. }) = lost.last() else { return };
        if self.slot_states.any(|state| state.service != ServiceState::Elsewhere) {
            return;
        }

        let forced = lost.iter().filter(|lost| lost.owner == owner && lost.is_forced);
        let forced_count: usize = forced.map(|lost| lost.span.count()).sum();
        let primary = self.leaders.primary(owner);
        let has_only_forced =
            primary.is_some_and(|primary| self.routing.slots().count_of(primary) == forced_count);

        if self.me().is_primary() {
            log::info!("My last slot belongs to another node. I am now an empty primary.");
        }
        let follows = self.peers.migrates_replicas(&self.settings) || has_only_forced;
        self.ownership.shard_to_join = follows.then_some(owner);
    }

    // ---- work in each event-loop iteration

    /// Call this when the node has loaded its data files.
    pub fn on_loaded(&mut self, env: Env) {
        self.ownership.is_loaded = true;
        self.update_offset(env);
        self.follow_role(env);
        self.mark(Todo::SHARD | Todo::FAILOVER | Todo::SLOTS);
    }

    pub fn set_feed_readers(&mut self, readers: FeedReaders) {
        self.ownership.feed_readers = readers;
    }

    /// Whether this node should remain a primary, because no other node has the log that readers of
    /// the change feed need.
    pub fn awaits_feed_readers(&self) -> bool {
        match self.ownership.feed_readers {
            FeedReaders::None => false,
            FeedReaders::Active => self.me().is_primary() && !self.has_slots(),
            FeedReaders::BehindSuccessor => self.me().is_primary(),
        }
    }

    /// Commits the slot entries that the log's `progress` covers.
    pub fn note_log_progress(&mut self, progress: LogProgress, now_ms: u64) {
        self.change_slots(|states| states.note_progress(progress, now_ms));
    }

    /// The periodic work: renews the allowance for sending maps, and repeats unanswered questions.
    pub(super) fn slots_cron(&mut self, env: Env) {
        self.ownership.sent_maps = self.ownership.sent_maps.saturating_sub(MAPS_PER_TICK_MAX);
        self.ownership.quiet_ticks = self.ownership.quiet_ticks.saturating_sub(1);
        if self.me().is_primary() {
            self.settle_channels(&Slots::all());
        }

        self.follow_successor();
        if self.router().is_replaced() && self.peers.nodes.len() == 1 {
            self.begin_own_term();
        }

        self.change_slots(SlotStates::ask_again);
        self.mark(Todo::LEADERS | Todo::SLOTS);
        self.send_transfer_requests(env);
    }

    /// Performs the work requested by [`Todo::SLOTS`].
    pub(super) fn poll_slots(&mut self, env: Env) {
        self.follow_role(env);
        self.refresh_leaders();
        self.out.todo.remove(Todo::SLOTS);

        let mut questions = Default::default();
        if self.may_write_versions() || self.slot_states.led_term().is_none() {
            if self.redis_rules().lacks_config_epoch() {
                self.leaders.take_new_epoch(&mut self.peers.nodes, &mut self.out);
            }
            let risks;
            (questions, risks) = self.with_slot_map(env, |states, cx| {
                states.note_trimmed(cx);
                (states.advance(env.now_ms, cx), states.take_risks())
            });
            self.on_risks(&risks, env);
        }
        self.announce_versions();
        self.send_questions(questions, env);

        self.join_shard_when_ready(env);
        if std::mem::take(&mut self.ownership.has_new_offer) {
            self.ownership.offered_ms = env.now_ms;
        }

        // The log only switches to a new role after this event-loop iteration, so run again then.
        let awaits_own_log = self.role.has_own_log() && env.copied.is_copy;
        if awaits_own_log || (self.may_write_versions() && self.slot_states.is_due()) {
            self.mark(Todo::SLOTS);
        }
    }

    /// Reports what the rules of the slot map may just have lost, and preserves the files.
    fn on_risks(&mut self, risks: &RangeMap<SlotRisk>, env: Env) {
        let slots_with = |wanted| risks.select(|&risk| risk == wanted);

        let skipping = slots_with(SlotRisk::SkipsShard);
        if !skipping.is_empty() {
            LossCause::SkippedShard.report_slots(to_set(&skipping), self, env.now_ms);
        }
        // Without an AOF, it is normal for a primary to restart empty.
        if !slots_with(SlotRisk::FindsNoCopy).is_empty()
            && self.settings.has_aof
            && !self.role.has_members()
            && env.keys.is_empty()
        {
            LossCause::MissingFiles.report(self, env.now_ms);
        }

        let discarded = slots_with(SlotRisk::DiscardsKeys);
        if !discarded.within(&self.ownership.seized).is_empty() {
            LossCause::DiscardedKeys.report(self, env.now_ms);
        }

        // The kept slots may be released one after the other. Only the first files have them all.
        let sets_aside = !discarded.within(&self.ownership.set_aside.complement()).is_empty();
        if sets_aside {
            self.out.actions.push(ClusterAction::SetFilesAside);
            self.ownership.set_aside = Slots::all();
        }
        let Ownership { seized, set_aside, .. } = &mut self.ownership;
        if !seized.is_empty() || !set_aside.is_empty() {
            let kept = to_slots(&self.slot_states.kept_slots());
            *seized = seized.within(&kept);
            *set_aside = set_aside.within(&kept);
        }
    }

    // ---- keys that the log does not explain

    /// Handles keys in slots that this new primary neither owns nor imports (Redis:
    /// verifyClusterConfigWithData). They may not exist anywhere else, so their slots are marked as
    /// importing from the owner, which lets redis-cli move them.
    ///
    /// At startup, the node also assigns to itself the unassigned slots that have keys. That would
    /// be unsafe after a failover, because such a slot may have an owner that this node has not
    /// heard of yet.
    pub(super) fn account_for_keys(&mut self, is_start: bool, env: Env) {
        // The keys of a failover group belong to no slot, and a new node gets its slots when the
        // cluster is bootstrapped.
        if self.settings.is_group() || self.is_new() || env.keys.is_empty() {
            return;
        }
        if is_start && self.has_keys_of_unknown_age(env.keys) {
            log::warn!(
                "The data files have keys, but nodes.conf gives this node no slots. Another node \
                 may have newer data, so this node serves none of the keys, and deletes none. If \
                 nodes.conf was lost, use FLUSHALL, CLUSTER MEET and CLUSTER REPLICATE. To serve \
                 the keys as they are, use CLUSTER ADDSLOTSRANGE."
            );
            return;
        }

        let with_keys: SlotSet =
            all_slots().filter(|&slot| env.keys.keys_in_slot(slot) > 0).collect();
        let statuses = self.slot_states.statuses(&to_slots(&with_keys));
        for (span, status) in statuses.iter() {
            if status.keys != CopyState::Unversioned {
                continue;
            }

            let slots = Slots::from(span);
            let shown = to_set(&slots);
            let result = match status.route {
                ShardRoute::Remote(owner) => {
                    log::info!("I have keys for slots {shown}, which another node owns: importing");
                    self.execute(SlotCommand::SetImporting(owner), &slots, env)
                }
                ShardRoute::Unassigned if is_start && status.newest.is_none() => {
                    log::info!("I have keys for unassigned slots {shown}: taking them");
                    self.execute(SlotCommand::AddSlots, &slots, env)
                }
                _ => Ok(()),
            };
            result.expect("the slots have no copy and no migration");
        }
    }

    /// Whether this primary has keys that it must not serve because of `min-replicas-to-ack`. This
    /// is the case if it has neither slots nor a log from its own shard, typically because it
    /// started without nodes.conf. The shard that the keys came from may have moved on without it.
    pub fn has_keys_of_unknown_age(&self, keys: &dyn SlotKeys) -> bool {
        let has_role = self.me().is_replica() || self.has_slots();
        if has_role || self.routing.slots().importing().len() > 0 || keys.is_empty() {
            return false;
        }

        match self.entries.shard_of_log() {
            Some(shard) => shard != self.me().shard,
            // A bootstrap node may start from the files of a standalone server.
            None => self.settings.replicas_to_ack.is_on() && !self.is_new(),
        }
    }

    /// Has the slot map discard the keys that this node has brought from another shard, and returns
    /// whether there are any. They are deleted incrementally once the node is the primary.
    pub(super) fn discard_leftovers(&mut self, leftovers: Leftovers<ShardId>, env: Env) -> bool {
        if self.settings.is_group() {
            // The keys of a failover group belong to no slot, so any slot stands for all of them.
            let drops_keys = leftovers == Leftovers::Abandoned && !self.has_slots();
            if drops_keys {
                self.out.actions.push(ClusterAction::DropSlotKeys(Slot(0)));
            }
            return drops_keys;
        }

        let discarded = self.with_slot_map(env, |states, cx| {
            states.change(|map| map.discard_leftovers(leftovers, cx))
        });
        !discarded.is_empty()
    }

    /// Whether the data files are from a shard that this node has left. This can happen because
    /// nodes.conf records the new shard before the former shard's keys are gone from the data
    /// files.
    pub(super) fn has_files_of_former_shard(&self) -> bool {
        let shard = self.slot_states.shard_of_stray_log();
        shard.is_some_and(|shard| self.ownership.former_shards.contains(&shard))
    }

    // ---- gossip, questions and answers

    /// Handles the digest in a heartbeat, by sending this node's map if the two differ.
    pub(super) fn on_map_digest(&mut self, sender: NodeIndex, digest: u64) {
        self.peers.nodes[sender].map_digest = Some(digest);
        self.refresh_leaders();

        let own = self.slot_states.map_digest();
        if digest != own && self.ownership.sent_maps < MAPS_PER_TICK_MAX {
            self.ownership.sent_maps += 1 + self.slot_states.map_len() / RANGES_PER_MAP;
            self.send_map(sender, true);
        }
    }

    /// Handles the digest of a node that knows this one but is unknown here, as happens after
    /// FORGET, LEAVE or an incomplete handshake. That node still redirects clients, so it must keep
    /// track of the owners, as in Redis.
    ///
    /// A handshake that is still in progress needs no map, and all unknown nodes together get at
    /// most one map between two cron runs.
    pub(super) fn on_digest_of_unknown_node(&mut self, link: LinkId, digest: u64, now_ms: u64) {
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

    /// Sends this node's new versions to all nodes. Only [`Cluster::before_sleep`] may do that,
    /// because it also requests the save of nodes.conf that must precede the packets. A version can
    /// be committed at other times too, for example during a busy script, when nothing is saved.
    fn announce_versions(&mut self) {
        let slots = std::mem::take(&mut self.ownership.unannounced);
        if slots.is_empty() {
            return;
        }

        let map = self.slot_states.shared_map(&slots, &self.leaders, self.nodes());
        let ended = BTreeMap::new();
        let packet = self.peers.packet_of(&BusMessage::Map { map, ended, wants_reply: false });
        self.peers.send(self.peers.links_to(|node| node.has_slot_map()), packet);
        if self.leaders.is_mixed() {
            self.mark(Todo::ANNOUNCE);
        }
    }

    /// Merges a peer's map. If `wants_reply` is set and the two maps still differ, sends this
    /// node's map back.
    pub(super) fn on_map(
        &mut self,
        from: NodeIndex,
        map: &SlotGossip<ShardId>,
        ended: &BTreeMap<ShardId, ShardEnd>,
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

    /// Sends each shard's questions to its primary.
    fn send_questions(&mut self, questions: QuestionsByShard<ShardId>, env: Env) {
        for (to, questions) in questions {
            let Some(primary) = self.leaders.primary(to) else { continue };
            if !self.nodes()[primary].is_heard() || self.nodes()[primary].is(NodeFlags::FAILING) {
                self.change_slots(|states| states.note_unheard(to, env.now_ms));
            }

            let copies = to_set(
                &questions.body.select(|question| matches!(question, SlotQuestion::Release(_))),
            );
            let has_keys = copies.iter().any(|slot| env.keys.keys_in_slot(slot) > 0);
            let asked =
                SlotQuestions { shard: self.me().shard, questions, has_keys, relay_to: None };

            // The link between the two primaries may be down, so each retry also goes through a
            // randomly chosen third node.
            if self.slot_states.unanswered_ms(to, env.now_ms) >= RELAY_MS
                && let Some(third) = self.peers.nodes.random(&mut self.rng)
            {
                let relayed = SlotQuestions { relay_to: Some(to), ..asked.clone() };
                self.peers.send_message(third, &BusMessage::Questions(relayed));
            }
            self.peers.send_message(primary, &BusMessage::Questions(asked));
        }
    }

    /// Passes a message to the primary of shard `to`.
    pub(super) fn relay(&mut self, to: ShardId, message: &BusMessage) {
        if let Some(primary) = self.leaders.primary(to) {
            self.peers.send_message(primary, message);
        }
    }

    /// Asks the owners to offer the importing slots that SETSLOT NODE is waiting for.
    pub(super) fn send_transfer_requests(&mut self, env: Env) {
        if self.routing.slots().importing().len() > 0 {
            let requests =
                self.with_slot_map(env, |states, cx| states.poll_transfer_requests(env.now_ms, cx));
            self.send_questions(requests, env);
        }
    }

    /// Answers another shard's questions, or forwards them if this node is only the relay.
    pub(super) fn on_questions(&mut self, from: NodeIndex, mut asked: SlotQuestions, env: Env) {
        if let Some(to) = asked.relay_to.take() {
            self.relay(to, &BusMessage::Questions(asked));
            return;
        }
        let SlotQuestions { shard, mut questions, has_keys, .. } = asked;
        if shard == self.me().shard {
            self.change_slots(|states| states.on_gossip(&questions.gossip));
            return;
        }

        // If recovery has timed out on the asking shard, that shard may have the only copy. Whether
        // to delete it is up to an operator.
        if has_keys {
            let releases =
                questions.body.select(|question| matches!(question, SlotQuestion::Release(_)));
            let withheld = releases.within(&to_slots(&PossibleLoss::slots_to_keep(shard, self)));
            questions.body = questions.body.within(&withheld.complement());
        }

        // While nodes.conf cannot be saved, a restart could make this node forget its accept. It
        // then must not release any keys, so it answers as if it had no lease.
        let is_saved = !self.store.has_failed() || !has_keys;
        let answers = self.with_slot_map(env, |states, cx| {
            let cx = SlotMapContext { has_lease: cx.has_lease && is_saved, ..*cx };
            states.on_questions(shard, questions, has_keys, &cx)
        });

        // A primary that is not a voter yet may become one by accepting a slot, so it gets this
        // node's vote records first (rule 1 of `leaders/records.rs`).
        let asker = self.leaders.primary(shard);
        let is_voter = asker.is_some_and(|asker| self.electorate().is_voter(asker));
        let answers = SlotAnswers {
            shard: self.me().shard,
            answers,
            ended: self.slot_states.known_ends(),
            records: if is_voter {
                Vec::new()
            } else {
                self.leaders.records_for(&RecordFingerprints::default())
            },
            is_loading: !self.ownership.is_loaded,
            relay_to: (asker != Some(from)).then_some(shard),
        };
        self.peers.send_message(from, &BusMessage::Answers(answers));
        self.mark(Todo::SLOTS);
    }

    /// Passes another shard's answers to the slot map, or forwards them if this node is only the
    /// relay.
    pub(super) fn on_answers(&mut self, mut answered: SlotAnswers, now_ms: u64) {
        if let Some(to) = answered.relay_to.take()
            && (to != self.me().shard || self.me().is_replica())
        {
            self.relay(to, &BusMessage::Answers(answered));
            return;
        }

        let SlotAnswers { shard, answers, ended, records, is_loading, .. } = answered;
        self.with_leaders(|leaders, cx| leaders.on_records(records, cx));
        self.change_slots(|states| states.on_answers(shard, &answers, is_loading, now_ms));
        self.learn_ends(&ended);
        self.mark(Todo::SLOTS);
    }

    /// Merges the ended shards reported by a peer, except those in which this node still knows a
    /// node.
    fn learn_ends(&mut self, ended: &BTreeMap<ShardId, ShardEnd>) {
        let mut ended = ended.clone();
        ended.retain(|&shard, _| self.leaders.any_node(shard).is_none());
        self.change_slots(|states| states.learn_ends(&ended));
    }
}

/// Logs a warning about the `lost` slots whose keys will be deleted even though no migration has
/// copied them.
fn warn_of_dirty_slots(lost: &RangeMap<SlotStatus<ShardId>>) {
    let dirty = lost.select(|status| match (status.newest, status.keys) {
        (
            Some(newest),
            CopyState::Versioned { last_served_version, migrating_to: None, moved: None },
        ) => !last_served_version.is_split_from(&newest),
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

/// Whether another shard has taken over a slot without an offer from this shard.
fn is_forced(status: &SlotStatus<ShardId>) -> bool {
    match (status.newest, status.keys) {
        (Some(newest), CopyState::Versioned { last_served_version, .. }) => {
            newest.force_epoch > last_served_version.force_epoch
        }
        (newest, _) => newest.is_some_and(|newest| newest.kind == VersionKind::Claim),
    }
}
