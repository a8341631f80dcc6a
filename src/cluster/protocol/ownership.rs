//! How the rest of the cluster reacts when slots change their owner. The rules themselves are in
//! `consensus/slot_map/`.
//!
//! A slot changes hands when its owner writes an *offer* and the new owner writes an *accept*; each
//! is a new *version* of the slot. A *forced assignment* takes a slot without an offer. In
//! *ownership recovery*, an owner without an accept looks for the newest copy of a slot.
//!
//! All changes of the slot map go through a [`SlotContext`], and [`SlotContext::on_routing_change`]
//! reacts to the resulting changes of the slot table.

use std::collections::BTreeMap;

use base::slots::Slot;
use consensus::slot_map::{
    CopyState, Leftovers, RangeMap, ShardRoute, SlotRisk, SlotSpan, SlotStatus, Slots, VersionKind,
};

use crate::protocol::leaders::{LeadersContext, SharedRecord};
use crate::protocol::routing::{OpenSlotPeer, SlotRow, SlotSource};
use crate::protocol::shared::SharedItems;
use crate::protocol::slot_states::{SlotMapChanges, to_set, to_slots};
use crate::protocol::{
    ClusterAction, ClusterNode, ClusterSettings, Electorate, Env, InFlightKeys, KeyState, Leaders,
    LossCause, NodeFlags, NodeIndex, Nodes, Outbox, Peers, Role, Routing, SaveUrgency,
    ServiceState, ShardId, SlotMoves, SlotSet, Store, Todo,
};

/// How long a request waits on the source for a slot that it has offered to another shard.
const WAIT_MS: u64 = 1000;
/// How long a request waits on the new owner. This is longer than on the source, because ownership
/// recovery may have to wait for a shard that does not answer.
const OWNER_WAIT_MS: u64 = 3 * WAIT_MS;

/// What this node remembers about its slots besides the slot map. Only `former_shards` survives a
/// restart.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// Whether the node has loaded its data files.
    pub is_loaded: bool,
    /// Whether the node has been a replica or an acting primary since it started.
    pub has_had_role: bool,
    /// The shards that this node has left most recently, newest first.
    pub former_shards: Vec<ShardId>,
    /// The number of whole maps sent recently. Each cron run lowers it.
    pub sent_maps: usize,
    /// For this many more cron runs, this node's versions are spread only by heartbeats.
    pub quiet_ticks: u8,
    /// The slots for which this node has written new versions. They are announced at the end of the
    /// event-loop iteration.
    pub unannounced: Slots,
    /// The shard that has received this shard's last slots, and that this node is going to join.
    pub shard_to_join: Option<ShardId>,
    pub feed_readers: FeedReaders,
    /// When a slot was last offered by or to this shard.
    offered_ms: u64,
    /// Whether there has been an offer since `offered_ms` was last updated.
    has_new_offer: bool,
    /// The slots that another shard has taken by force while this shard served them, as long as
    /// this shard keeps a copy.
    seized: Slots,
    /// The kept slots whose keys are in files that have been set aside.
    set_aside: Slots,
    /// True during `ShardLog::clear`. The slot table then falls back to what gossip says, which may
    /// be older than the log, so a slot that seems to leave this shard is not lost.
    pub is_clearing_log: bool,
    /// The slots that have seemed to leave in this way. Their shard channels keep their subscribers
    /// until [`SlotContext::settle_channels`].
    unsettled: Slots,
}

impl Ownership {
    /// Starts the time for which requests wait, if a slot has been offered since the last call.
    pub fn time_new_offer(&mut self, now_ms: u64) {
        if std::mem::take(&mut self.has_new_offer) {
            self.offered_ms = now_ms;
        }
    }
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

impl SlotMoves<'_> {
    /// Whether a request for `slot` should wait, because the slot is about to be accepted. With
    /// `None`, whether this primary is about to accept any slot.
    pub fn is_changing_owner(&self, slot: Option<Slot>, now_ms: u64) -> bool {
        let Ownership { offered_ms, has_new_offer, .. } = *self.ownership;
        let is_changing = match slot {
            Some(slot) => self.slot_states.state(slot).keys == KeyState::Offered,
            None => self.slot_states.any(|state| state.service == ServiceState::Awaited),
        };
        let wait_ms = if slot.is_some() { WAIT_MS } else { OWNER_WAIT_MS };
        self.nodes.me().is_primary()
            && is_changing
            && (has_new_offer || now_ms - offered_ms < wait_ms)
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

    /// Whether this node should remain a primary, because no other node has the log that readers of
    /// the change feed need.
    pub fn awaits_feed_readers(&self) -> bool {
        match self.ownership.feed_readers {
            FeedReaders::None => false,
            FeedReaders::Active => {
                self.nodes.me().is_primary() && !self.routing.has_slots(self.nodes)
            }
            FeedReaders::BehindSuccessor => self.nodes.me().is_primary(),
        }
    }
}

/// What a change of the slot map needs from the rest of the cluster. The slot table follows each
/// change at once (`routing/derive.rs`), and so do the reactions in this file.
///
/// The role is read-only, so no code that deals with slots can promote or demote this node.
pub(super) struct SlotContext<'a> {
    pub settings: &'a ClusterSettings,
    pub role: &'a Role,
    pub store: &'a Store,
    pub peers: &'a mut Peers,
    pub leaders: &'a mut Leaders,
    pub slot_states: &'a mut SlotSource,
    pub routing: &'a mut Routing,
    pub in_flight: &'a mut InFlightKeys,
    pub ownership: &'a mut Ownership,
    pub out: &'a mut Outbox,
}

impl SlotContext<'_> {
    pub(super) fn nodes(&self) -> &Nodes {
        &self.peers.nodes
    }

    pub(super) fn me(&self) -> &ClusterNode {
        self.peers.nodes.me()
    }

    pub(super) fn myself(&self) -> NodeIndex {
        self.peers.nodes.myself()
    }

    pub(super) fn electorate(&self) -> Electorate<'_> {
        Electorate::new(self.nodes(), self.routing, self.role.shard())
    }

    pub(super) fn moves(&self) -> SlotMoves<'_> {
        let SlotContext {
            leaders, routing, slot_states, in_flight, role, store, ownership, ..
        } = self;
        SlotMoves {
            nodes: self.nodes(),
            leaders,
            routing,
            slot_states,
            in_flight,
            role,
            store,
            ownership,
        }
    }

    /// See [`Leaders::bump_epoch`].
    pub(super) fn bump_epoch(&mut self) -> bool {
        self.leaders.bump_epoch(&mut self.peers.nodes, self.out)
    }

    /// Merges the vote records that come with slots, which may make this node a voter.
    pub(super) fn learn_records(&mut self, records: Vec<SharedRecord>) {
        let SlotContext { settings, peers, leaders, routing, role, store, out, .. } = self;
        let shard = role.shard();
        leaders.on_records(
            records,
            &mut LeadersContext { settings, peers, routing, shard, store, out },
        );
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
        self.out.mark(Todo::SLOTS);

        let may_announce = self.ownership.quiet_ticks == 0;
        if changes.has_gained && self.bump_epoch() && may_announce {
            self.out.mark(Todo::ANNOUNCE);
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
            self.out.mark(Todo::UPDATE_STATE);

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
        let follows = self.peers.migrates_replicas(self.settings) || has_only_forced;
        self.ownership.shard_to_join = follows.then_some(owner);
    }

    // ---- keys that may be lost

    /// Reports what the rules of the slot map may just have lost, and preserves the files.
    pub(super) fn on_risks(
        &mut self,
        risks: &RangeMap<SlotRisk>,
        shared: &mut SharedItems,
        env: Env,
    ) {
        let slots_with = |wanted| risks.select(|&risk| risk == wanted);

        let skipping = slots_with(SlotRisk::SkipsShard);
        if !skipping.is_empty() {
            LossCause::SkippedShard.report_slots(to_set(&skipping), shared, self, env.now_ms);
        }
        // Without an AOF, it is normal for a primary to restart empty.
        if !slots_with(SlotRisk::FindsNoCopy).is_empty()
            && self.settings.has_aof
            && !self.role.has_members()
            && env.keys.is_empty()
        {
            LossCause::MissingFiles.report_slots(SlotSet::default(), shared, self, env.now_ms);
        }

        let discarded = slots_with(SlotRisk::DiscardsKeys);
        if !discarded.within(&self.ownership.seized).is_empty() {
            LossCause::DiscardedKeys.report_slots(SlotSet::default(), shared, self, env.now_ms);
        }

        // The kept slots may be released one after the other. Only the first files have them all.
        let sets_aside = !discarded.within(&self.ownership.set_aside.complement()).is_empty();
        if sets_aside {
            self.out.actions.push(ClusterAction::SetFilesAside);
            self.ownership.set_aside = Slots::all();
        }
        let Ownership { seized, set_aside, .. } = self.ownership;
        if !seized.is_empty() || !set_aside.is_empty() {
            let kept = to_slots(&self.slot_states.kept_slots());
            *seized = seized.within(&kept);
            *set_aside = set_aside.within(&kept);
        }
    }

    /// Has the slot map discard the keys that this node has brought from another shard, and returns
    /// whether there are any. They are deleted incrementally once the node is the primary.
    pub(super) fn discard_leftovers(&mut self, leftovers: Leftovers<ShardId>, env: Env) -> bool {
        if self.settings.is_group() {
            // The keys of a failover group belong to no slot, so any slot stands for all of them.
            let drops_keys =
                leftovers == Leftovers::Abandoned && !self.routing.has_slots(self.nodes());
            if drops_keys {
                self.out.actions.push(ClusterAction::DropSlotKeys(Slot(0)));
            }
            return drops_keys;
        }

        let discarded = self.with_slot_map(env, |states, facts| {
            states.change(|map| map.discard_leftovers(leftovers, facts))
        });
        !discarded.is_empty()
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
