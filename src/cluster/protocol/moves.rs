//! The steps of an atomic migration that change the slot map.
//!
//! `persistence::migration` transfers the keys of an atomic migration to the target, and calls
//! these steps:
//!
//! 1. The target [opens the import](SlotWriter::open_import), which hides the slots.
//! 2. The source pauses writes and [offers the slots](SlotWriter::offer_slots).
//! 3. The source sends the [committed offer](Cluster::committed_offer) on the connection that
//!    carried the keys.
//! 4. The target [accepts the slots](SlotWriter::accept_slots).
//!
//! If a step fails, the target [closes the import](SlotWriter::close_import). Before step 2,
//! nothing has changed. After it, the target runs ownership recovery, which returns the slots to
//! the source.
//!
//! Each step reaches the replicas and the data files as a log entry (`entries.rs`).
//!
//! The *log* is the replication stream. *Hidden* keys are in memory but invisible to clients. In
//! *ownership recovery*, a shard that owns a slot without having accepted it asks all shards who
//! has the newest copy (`consensus::slot_map`). A *foreign* node runs Redis or Valkey.

use base::bounds::Bounds;
use base::format;
use consensus::lineage::{LineageTransfer, ShardLineage};
use consensus::slot_map::{CopyState, RefusalReason, SlotCommand, SlotGossip};
use serde::{Deserialize, Serialize};

use crate::protocol::leaders::{RecordFingerprints, SharedRecord};
use crate::protocol::slot_states::to_slots;
use crate::protocol::{
    Cluster, Env, MigrationId, NodeIndex, ShardId, SlotImport, SlotSet, SlotWriter,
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

impl SlotWriter<'_> {
    // ---- the source

    /// Offers `slots` to `target`, which must have all their keys. Writes must be paused. Returns
    /// false if this shard does not fully serve all of the slots, or if the target has joined this
    /// shard.
    pub fn offer_slots(&mut self, target: NodeIndex, slots: &SlotSet, env: Env) -> bool {
        assert!(self.cx.moves().may_move_slots(env), "only a primary with a lease offers slots");
        let to = self.cx.peers.nodes[target].shard;
        let slots = to_slots(slots);

        if to == self.cx.me().shard || self.execute(SlotCommand::Export(to), &slots, env).is_err() {
            return false;
        }
        self.execute(SlotCommand::OfferTransfer, &slots, env).expect("the export has just begun");
        true
    }

    // ---- the target

    /// Hides the slots of an import before its keys arrive. Returns `Ok(false)` if the caller must
    /// retry later, for example while the slots still have older keys or this shard keeps a copy of
    /// one.
    pub fn open_import(&mut self, import: SlotImport, env: Env) -> Result<bool, &'static str> {
        let source =
            self.cx.peers.nodes.find(&import.source).ok_or("The source node is forgotten")?;
        let command = SlotCommand::Import(self.cx.peers.nodes[source].shard);
        if !self.cx.moves().may_write_versions() {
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
        if self.cx.slot_states.is_receiving(id) {
            let slots = self.cx.slot_states.slots_of_import(id);
            self.cx.change_slots(|states| states.change(|map| map.on_disconnected(&slots)));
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
        if !self.cx.moves().may_write_versions() || !self.cx.slot_states.is_receiving(id) {
            return false;
        }

        let slots = self.cx.slot_states.slots_of_import(id);
        let offer = offer.map(|text| {
            format::decode_within(text, Bounds::at(self.cx.nodes().unix_ms(env.now_ms)))
        });
        match offer {
            None => {
                self.cx.bump_epoch();
                self.execute(SlotCommand::AcceptFromForeign, &slots, env)
                    .expect("the import is open");
            }
            Some(Ok((TransferOffer { map, records, lineage }, _)))
                if self.cx.slot_states.is_possible_map(&map) =>
            {
                *offered_lineage = lineage;
                self.cx.learn_records(records);
                self.cx.with_slot_map(env, |states, facts| {
                    states.change(|slot_map| slot_map.on_offer(&slots, &map, facts))
                });
            }
            Some(_) => log::warn!("Ignoring an invalid slot transfer offer"),
        }

        self.close_import(id);
        true
    }

    // ---- a replica of Valkey

    /// Handles a Valkey primary's notification to this replica that an import has started.
    pub fn on_import_start(&mut self, import: SlotImport) {
        if self.cx.slot_states.led_term().is_none() {
            self.cx.change_slots(|states| states.relabel(&import.slots, CopyState::Discarded));
            self.change_imports(|imports| {
                imports.retain(|old| !old.slots.intersects(&import.slots));
                imports.push(import);
            });
        }
    }

    /// Handles a Valkey primary's notification to this replica that an import has ended. If it
    /// succeeded, the claim for its slots follows in a heartbeat.
    pub fn on_import_end(&mut self, id: MigrationId, is_taken: bool) {
        let import = self.cx.slot_states.imports().iter().find(|import| import.id == id).cloned();
        if let Some(import) = import
            && is_taken
            && self.cx.slot_states.led_term().is_none()
        {
            self.cx.change_slots(|states| states.relabel(&import.slots, CopyState::Unversioned));
        }
        self.change_imports(|imports| imports.retain(|import| import.id != id));
    }
}

impl Cluster {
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
}
