//! The steps of a migration that change the slot map, and the handling of entries in the shard's
//! log.
//!
//! `node::migration` transfers the keys of an atomic migration to the target, and calls these
//! steps:
//!
//! 1. The target [opens the import](Cluster::open_import), which hides the slots.
//! 2. The source pauses writes and [offers the slots](Cluster::offer_slots).
//! 3. The source sends the [committed offer](Cluster::committed_offer) on the connection that
//!    carried the keys.
//! 4. The target [accepts the slots](Cluster::accept_slots).
//!
//! If a step fails, the target [closes the import](Cluster::close_import). Before step 2, nothing
//! has changed. After it, the target runs ownership recovery, which returns the slots to the
//! source.
//!
//! Each step reaches the replicas and the data files as a log entry (`entries.rs`).
//!
//! The *log* is the replication stream. *Hidden* keys are in memory but invisible to clients. In
//! *ownership recovery*, a shard that owns a slot without having accepted it asks all shards who
//! has the newest copy (`consensus::slot_map`). A *foreign* node runs Redis or Valkey.

use base::bounds::Bounds;
use base::format;
use base::slots::Slot;
use consensus::change_feed::{LineageTransfer, MoveNotice, ShardLineage};
use consensus::slot_map::{CopyState, RefusalReason, SlotCommand, SlotGossip, Slots};
use serde::{Deserialize, Serialize};

use super::entries::{EntrySource, ShardLogEntry};
use super::in_flight::InFlightBatch;
use super::shared::{ItemChange, ItemVersion};
use crate::protocol::leaders::{RecordFingerprints, SharedRecord};
use crate::protocol::slot_states::{SlotEntry, SlotRecords, to_slots};
use crate::protocol::{
    Cluster, Env, InFlightKeys, KeyNames, LibraryTexts, MigrateStep, MigrationId, NodeId,
    NodeIndex, ShardId, SlotImport, SlotSet, SlotStates, Todo,
};

/// What the source sends on the migration's connection once its offer is committed.
#[derive(Serialize, Deserialize)]
struct TransferOffer {
    map: SlotGossip<ShardId>,
    /// The shard records, because accepting the slots may make the target a voter
    /// (`leaders/records.rs`).
    records: Vec<SharedRecord>,
    /// Lets readers of the change feed follow the slots to the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lineage: Option<LineageTransfer>,
}

impl Cluster {
    // ---- the source

    /// Offers `slots` to `target`, which must have all their keys. Writes must be paused. Returns
    /// false if this shard does not fully serve all of the slots, or if the target has joined this
    /// shard.
    pub fn offer_slots(&mut self, target: NodeIndex, slots: &SlotSet, env: Env) -> bool {
        assert!(self.may_move_slots(env), "only a primary with a lease offers slots");
        let to = self.peers.nodes[target].shard;
        let slots = to_slots(slots);

        if to == self.me().shard || self.execute(SlotCommand::Export(to), &slots, env).is_err() {
            return false;
        }
        self.execute(SlotCommand::OfferTransfer, &slots, env).expect("the export has just begun");
        true
    }

    /// The encoded offer, which is the argument of FAILOVER-GRANTED. `None` until the offer is
    /// committed.
    pub fn committed_offer(
        &self,
        slots: &SlotSet,
        lineage: Option<&ShardLineage>,
    ) -> Option<Vec<u8>> {
        let slots = to_slots(slots);
        if !self.slot_states.has_committed(&slots) {
            return None;
        }
        // Wait for nodes.conf, unless it cannot be written. The offer is in the log as well, so a
        // failing disk need not keep the slots out of service.
        if self.wants_save() && !self.store.has_failed() {
            return None;
        }

        let map = self.slot_states.map().gossip(&slots);
        let records = self.leaders.records_for(&RecordFingerprints::default());
        let lineage = lineage.map(|lineage| lineage.transfer(&slots));
        Some(format::encode(&TransferOffer { map, records, lineage }))
    }

    /// Sends a notice about a key-by-key migration to the primary of its target. It may be lost.
    pub fn send_move_notice(&mut self, to: ShardId, notice: MoveNotice) {
        self.relay(to, &super::wire::message::BusMessage::KeyByKeyMove(notice));
    }

    /// Tells a target that has requested slots why it will not get them.
    pub fn refuse_export(&mut self, id: MigrationId, target: &NodeId, reason: &str) {
        self.peers.refuse_export(id, target, reason);
    }

    // ---- the source of a MIGRATE (`in_flight.rs`)

    /// Decides what the MIGRATE of `client` does next. `copies` is set for MIGRATE COPY, which
    /// leaves the keys on this node.
    pub fn migrate_step(
        &mut self,
        slot: Slot,
        keys: &KeyNames,
        client: u64,
        copies: bool,
    ) -> MigrateStep {
        self.with_in_flight(|in_flight, cx| in_flight.migrate_step(slot, keys, client, copies, cx))
    }

    /// Logs that `keys` are in flight. The MIGRATE of `client` waits for the commit until
    /// `until_ms`.
    pub fn begin_in_flight(&mut self, slot: Slot, keys: KeyNames, client: u64, until_ms: u64) {
        self.with_in_flight(|in_flight, cx| {
            in_flight.begin_in_flight(slot, keys, client, until_ms, cx)
        });
    }

    /// Ends a MIGRATE. The keys in `in_doubt` remain in flight, because their replies are missing.
    pub fn end_in_flight(&mut self, slot: Slot, in_doubt: &[&[u8]]) {
        self.with_in_flight(|in_flight, cx| in_flight.end_in_flight(slot, in_doubt, cx));
    }

    // ---- the target

    /// Asks the owner of `slots` to start exporting them. The request is sent only once.
    pub fn ask_for_export(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        self.peers.ask_for_export(id, source, slots);
    }

    /// Hides the slots of an import before its keys arrive. Returns `Ok(false)` if the caller must
    /// retry later, for example while the slots still have older keys or this shard keeps a copy of
    /// one.
    pub fn open_import(&mut self, import: SlotImport, env: Env) -> Result<bool, &'static str> {
        let source = self.peers.nodes.find(&import.source).ok_or("The source node is forgotten")?;
        let command = SlotCommand::Import(self.peers.nodes[source].shard);
        if !self.may_write_versions() {
            return Ok(false);
        }

        let result = self.execute(command, &to_slots(&import.slots), env);
        match result.map_err(|refusal| refusal.reason) {
            Ok(()) => self.change_imports(|imports| imports.push(import)),
            Err(RefusalReason::Unresolved | RefusalReason::HasKeys) => return Ok(false),
            Err(RefusalReason::Open) => return Err("Slots are being manually imported"),
            Err(_) => return Err("Slots are no longer owned by source node"),
        }
        Ok(true)
    }

    /// Ends an import. Its keys are deleted unless the slots have been accepted.
    pub fn close_import(&mut self, id: MigrationId) {
        if self.slot_states.is_receiving(id) {
            let slots = self.slot_states.slots_of_import(id);
            self.change_slots(|states| states.change(|map| map.on_disconnected(&slots)));
            self.change_imports(|imports| imports.retain(|import| import.id != id));
        }
    }

    /// Accepts the slots of an import that has received all its keys. `offer` is the argument of
    /// FAILOVER-GRANTED, which a foreign source omits. Returns false if this primary must not
    /// append to its log right now. `offered_lineage` receives the offer's lineage.
    pub fn accept_slots(
        &mut self,
        id: MigrationId,
        offer: Option<&[u8]>,
        offered_lineage: &mut Option<LineageTransfer>,
        env: Env,
    ) -> bool {
        if !self.may_write_versions() || !self.slot_states.is_receiving(id) {
            return false;
        }

        let slots = self.slot_states.slots_of_import(id);
        let offer =
            offer.map(|text| format::decode_within(text, Bounds::at(self.unix_ms(env.now_ms))));
        match offer {
            None => {
                self.bump_epoch();
                self.execute(SlotCommand::AcceptFromForeign, &slots, env)
                    .expect("the import is open");
            }
            Some(Ok((TransferOffer { map, records, lineage }, _)))
                if self.slot_states.is_possible_map(&map) =>
            {
                *offered_lineage = lineage;
                self.with_leaders(|leaders, cx| leaders.on_records(records, cx));
                self.with_slot_map(env, |states, cx| {
                    states.change(|slot_map| slot_map.on_offer(&slots, &map, cx))
                });
            }
            Some(_) => log::warn!("Ignoring an invalid slot transfer offer"),
        }

        self.close_import(id);
        true
    }

    /// Changes the list of running imports and, on a primary, logs the new list.
    fn change_imports(&mut self, change: impl FnOnce(&mut Vec<SlotImport>)) {
        let mut imports = self.slot_states.imports().to_vec();
        change(&mut imports);
        self.change_slots(|states| states.set_imports(imports));
        self.log_imports();
    }

    /// On a primary, queues an entry that tells the replicas which imports are running.
    pub(super) fn log_imports(&mut self) {
        if self.slot_states.led_term().is_some() {
            self.entries.queue_entry(ShardLogEntry::Imports {
                imports: self.slot_states.imports().to_vec(),
            });
        }
    }

    // ---- function libraries, and other cluster-wide items

    /// Completes a [`ClusterAction::SendLibraries`](super::ClusterAction::SendLibraries).
    pub fn send_libraries(&mut self, to: NodeId, texts: LibraryTexts) {
        self.libraries.send_libraries(to, texts, &mut self.peers);
    }

    /// Call this after performing a
    /// [`ClusterAction::CopyLibraries`](super::ClusterAction::CopyLibraries). Returns true if no
    /// further copy will follow.
    pub fn note_libraries_copied(&mut self) -> bool {
        self.libraries.note_libraries_copied(&self.peers.nodes, &self.routing)
    }

    /// Sends a notice to all other nodes that own slots. It may be lost.
    pub fn send_cursor_notice(&mut self, notice: super::CursorNotice) {
        let message = super::wire::message::BusMessage::ShardCursors(notice);
        let is_receiver = |&node: &_| node != self.myself() && self.slots().count_of(node) > 0;
        let nodes = self.nodes().iter().map(|(node, _)| node);
        for node in nodes.filter(is_receiver).collect::<Vec<_>>() {
            self.peers.send_message(node, &message);
        }
    }

    /// Starts the first phase of a client's change to cluster-wide items. `nonce` must be a fresh
    /// random number.
    pub fn begin_shared_change(&mut self, client: u64, nonce: u64) {
        self.shared.begin_change(client, nonce, &mut self.peers);
    }

    /// Starts the second phase, which sends the changed items to all nodes. The client gets `reply`
    /// once they have all confirmed.
    pub fn spread_shared_change(
        &mut self,
        change: ItemChange,
        version: ItemVersion,
        reply: Vec<u8>,
    ) {
        self.shared.spread(change, version, reply, &mut self.peers);
    }

    /// Requests the function libraries if this node needs them and can store them now. The cron
    /// repeats the request.
    pub(super) fn ask_for_libraries(&mut self, env: Env) {
        let may_write = self.may_move_slots(env);
        self.libraries.ask(
            may_write,
            &self.settings,
            &mut self.peers,
            &self.leaders,
            &self.routing,
        );
    }

    // ---- a replica of Valkey

    /// Handles a Valkey primary's notification to this replica that an import has started.
    pub fn on_import_start(&mut self, import: SlotImport) {
        if self.slot_states.led_term().is_none() {
            self.change_slots(|states| states.relabel(&import.slots, CopyState::Discarded));
            self.change_imports(|imports| {
                imports.retain(|old| !old.slots.intersects(&import.slots));
                imports.push(import);
            });
        }
    }

    /// Handles a Valkey primary's notification to this replica that an import has ended. If it
    /// succeeded, the claim for its slots follows in a heartbeat.
    pub fn on_import_end(&mut self, id: MigrationId, is_taken: bool) {
        let import = self.slot_states.imports().iter().find(|import| import.id == id).cloned();
        if let Some(import) = import
            && is_taken
            && self.slot_states.led_term().is_none()
        {
            self.change_slots(|states| states.relabel(&import.slots, CopyState::Unversioned));
        }
        self.change_imports(|imports| imports.retain(|import| import.id != id));
    }

    // ---- the log of a primary

    /// Logs that this node has left the shard of its last no-op entry and deleted its keys, so that
    /// its offset does not count in an election if it returns to that shard.
    ///
    /// A node that still has the keys keeps its position, because an operator may restore a lost
    /// nodes.conf.
    pub(super) fn log_left_shard(&mut self, env: Env) {
        let has_own_log = !env.copied.is_loading && !env.copied.is_copy;
        if self.entries.has_noop_of_other_shard(&self.peers.nodes)
            && has_own_log
            && env.keys.is_empty()
        {
            self.entries.note_left_shard();
            self.entries.queue_entry(ShardLogEntry::Left {});
        }
    }

    /// Whether any entries are waiting for [`Cluster::take_entries`].
    #[inline]
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty() || self.slot_states.has_entries()
    }

    /// Returns the entries that the caller must append to the log, all together as one atomic unit.
    /// The second result has the slot records in them.
    pub fn take_entries(&mut self) -> (Vec<Vec<u8>>, Vec<SlotRecords>) {
        // A primary that has announced its offset for a manual failover must not extend its log.
        if self.role.has_final_offset() {
            return Default::default();
        }

        let queued = self.entries.take();
        let has_noop = self.entries.term() == self.role.shard().term();
        if !self.me().is_primary()
            || (self.role.has_members() && !(self.role.shard().is_primary() && has_noop))
        {
            // Dropping the entries is safe, because the next term starts by logging all records.
            self.change_slots(SlotStates::step_down);
            return Default::default();
        }

        let slot_entries = self.change_slots(SlotStates::take_entries);
        let records = slot_entries.iter().map(|entry| entry.records.clone()).collect();
        let entries = queued.into_iter().chain(slot_entries.into_iter().map(ShardLogEntry::Slots));
        // The next event-loop iteration finds out at which offset the entries end.
        self.mark(Todo::SLOTS);
        (entries.map(|entry| entry.to_text(self.me().shard)).collect(), records)
    }

    /// The records of all slots in the log of this node's shard.
    pub fn slot_records(&self) -> SlotRecords {
        self.slot_states.map().snapshot().records
    }

    /// The entries for a snapshot of a log that ends at `log_end`.
    pub fn snapshot_entries(&self, log_end: u64) -> Vec<Vec<u8>> {
        self.entries.snapshot(log_end, &self.slot_states, &self.in_flight)
    }

    // ---- entries from the primary or from the data files

    /// Call this when the keys are flushed for a full sync.
    pub fn clear_entries(&mut self) {
        // Pending changes of roles are real news, so they must not be taken for the flush.
        self.refresh_leaders();
        self.ownership.is_clearing_log = true;
        self.replace_log(Vec::new());
        self.ownership.is_clearing_log = false;
    }

    /// Call this when a snapshot from the primary has replaced the keys.
    pub fn replace_entries(&mut self, entries: &[Box<[u8]>], now_ms: u64) {
        let mut slot_entries = Vec::new();
        let mut other_entries = Vec::new();
        for text in entries {
            match self.parse_entry(text, EntrySource::Primary, now_ms) {
                Some((shard, ShardLogEntry::Slots(records))) => slot_entries.push((shard, records)),
                Some(other) => other_entries.push(other),
                None => {}
            }
        }

        self.replace_log(slot_entries);
        self.settle_channels(&Slots::all());
        for (shard, entry) in other_entries {
            self.apply_parsed_entry(shard, entry, EntrySource::Primary);
        }
    }

    /// Forgets the entries of the former log. The slot records are replaced in one step, because a
    /// slot table without them could show slots of this shard as lost, which would end the
    /// subscriptions to their shard channels.
    fn replace_log(&mut self, slot_entries: Vec<(ShardId, SlotEntry)>) {
        self.entries.forget_noop();
        self.in_flight = InFlightKeys::default();
        self.change_slots(|states| {
            states.on_log_dropped();
            for (shard, records) in slot_entries {
                states.on_entry(shard, records);
            }
        });
        self.mark(Todo::SLOTS);
    }

    /// Applies the entries of a snapshot from this node's own data files.
    pub fn load_entries(&mut self, entries: &[Box<[u8]>]) {
        for text in entries {
            self.apply_entry(text, EntrySource::Files, 0);
        }
    }

    /// Records that the data files contain the log up to `offset`, even if the log itself starts
    /// over.
    pub fn note_loaded_offset(&mut self, offset: u64) {
        self.entries.note_loaded_offset(offset);
    }

    /// Applies the argument of a PING for which `entries::is_entry` is true.
    pub fn apply_entry(&mut self, text: &[u8], origin: EntrySource, now_ms: u64) {
        if let Some((shard, entry)) = self.parse_entry(text, origin, now_ms) {
            self.apply_parsed_entry(shard, entry, origin);
        }
    }

    /// Decodes an entry, with the shard whose log it belongs to. An invalid one is logged and
    /// skipped.
    fn parse_entry(
        &self,
        text: &[u8],
        origin: EntrySource,
        now_ms: u64,
    ) -> Option<(ShardId, ShardLogEntry)> {
        match ShardLogEntry::parse(text, origin, self.unix_ms(now_ms)) {
            Ok(parsed) => Some(parsed),
            Err(error) => {
                log::warn!("Ignoring an entry of the shard's log: {error}");
                None
            }
        }
    }

    fn apply_parsed_entry(&mut self, shard: ShardId, entry: ShardLogEntry, origin: EntrySource) {
        match entry {
            ShardLogEntry::NoOp { term, offset } => self.entries.set_noop(shard, term, offset),
            ShardLogEntry::Left {} => self.entries.note_left_shard(),
            ShardLogEntry::InFlight { slot, batch, target, keys } => {
                self.in_flight.set_batch(slot, InFlightBatch::new(batch, target, keys));
            }
            ShardLogEntry::Slots(records) => self.change_slots(|states| {
                if origin == EntrySource::Primary {
                    states.drop_reopened();
                }
                states.on_entry(shard, records);
            }),
            // A primary's imports do not survive its restart. A restarted replica keeps the list,
            // because it may resume replication where it stopped.
            ShardLogEntry::Imports { .. }
                if origin == EntrySource::Files && self.me().is_primary() => {}
            ShardLogEntry::Imports { .. } if self.slot_states.led_term().is_some() => {}
            ShardLogEntry::Imports { imports } => {
                self.change_slots(|states| states.set_imports(imports))
            }
        }
    }
}
