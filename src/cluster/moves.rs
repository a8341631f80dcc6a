//! The steps of an atomic migration that change the slot map. `crate::migration` brings the keys to
//! the target, and calls these steps:
//!
//! 1. The target [opens the import](Cluster::open_import), which hides the slots.
//! 2. The source pauses writes, and [gives the slots](Cluster::give_slots).
//! 3. The source sends the [committed give](Cluster::committed_give) on the connection of the keys.
//! 4. The target [takes the slots](Cluster::take_slots).
//!
//! If a step fails, the target [closes the import](Cluster::close_import). Before step 2, nothing
//! has changed. After step 2, the search of the target returns the slots to the source.

use serde::{Deserialize, Serialize};

use super::entries::Entry;
use super::message::Message;
use super::node::Program;
use super::slot_states::{Import, KeyState, Service, span_of, to_slots};
use super::voters::{Known, SharedRecord};
use super::{Action, Cluster, Env, MigrationId, NodeId, NodeIndex, ShardId, SlotSet};
use crate::base::bounds::Bounds;
use crate::base::format;
use crate::keyspace::Slot;
use crate::slot_map::{Command, Gossip, Keys, Reason, Refusal, Slots};

/// What the source sends on the connection of the migration when its give is committed.
#[derive(Serialize, Deserialize)]
struct Give {
    map: Gossip<ShardId>,
    /// The take may make the target a voter (`voters.rs`).
    records: Vec<SharedRecord>,
}

/// How a give has ended for its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveOutcome {
    Open,
    Taken,
    Returned,
}

impl Cluster {
    /// Executes a command of the slot map for all of `slots`, or for none.
    pub(super) fn execute(
        &mut self,
        command: Command<ShardId>,
        slots: &Slots,
        env: Env,
    ) -> Result<(), Refusal> {
        self.follow_role(env);
        self.with_slot_map(env, |states, cx| {
            states.note_trimmed(cx);
            states.execute(command, slots, cx)
        })
    }

    /// Whether a node runs another program, and so knows no gives.
    pub fn is_foreign(&self, node: &NodeId) -> bool {
        self.nodes.find(node).is_some_and(|node| self.nodes[node].program == Program::Other)
    }

    // ---- the source

    /// Gives slots whose keys the target has. Writes must be paused. Returns false if the slots are
    /// not served as a whole, or if the target has joined this shard.
    pub fn give_slots(&mut self, target: NodeIndex, slots: &SlotSet, env: Env) -> bool {
        assert!(self.may_move_slots(env), "only a primary with a lease gives slots");
        let (to, slots) = (self.nodes[target].shard, to_slots(slots));
        if to == self.me().shard || self.execute(Command::Export(to), &slots, env).is_err() {
            return false;
        }
        self.execute(Command::Give, &slots, env).expect("the export has just begun");
        true
    }

    /// The argument of FAILOVER-GRANTED. `None` until the give is committed.
    pub fn committed_give(&self, slots: &SlotSet) -> Option<Vec<u8>> {
        let slots = to_slots(slots);
        if !self.slot_states.has_committed(&slots) || self.wants_save() && !self.unsaved {
            return None;
        }
        let (map, records) =
            (self.slot_states.map().gossip(&slots), self.records_for(&Known::default()));
        Some(format::encode(&Give { map, records }))
    }

    /// What has become of slots that this node has given away.
    pub fn give_outcome(&self, slots: &SlotSet) -> GiveOutcome {
        let is_decided =
            |it: &super::SlotState| it.keys != KeyState::Given && it.service != Service::Awaited;
        if !self.slot_states.all(slots, is_decided) {
            GiveOutcome::Open
        } else if self.has_in_shard(slots) {
            GiveOutcome::Returned
        } else {
            GiveOutcome::Taken
        }
    }

    /// The argument of CLUSTER SYNCSLOTS MAP, which MIGRATE sends ahead of the keys of `slot`.
    ///
    /// Without members, a replaced primary may have given the slot to the target. The target would
    /// take the slot with the new keys, then hear of this primary's newer take, and delete them.
    pub fn map_for_target(&self, slot: Slot) -> Option<Vec<u8>> {
        let target = &self.nodes[self.slots.migrating_to(slot)?];
        let has_predecessor = !self.has_members() && self.term_epoch_of(self.myself) > 0;
        (has_predecessor && target.program.is_ours())
            .then(|| format::encode(&self.slot_states.map().gossip(&Slots::from(span_of(slot)))))
    }

    // ---- the target

    /// Learns the result of [`Cluster::map_for_target`]. Returns false if the text is invalid.
    pub fn on_map_of_source(&mut self, text: &[u8], now_ms: u64) -> bool {
        match format::decode_within(text, Bounds::at(now_ms)) {
            Ok((map, _)) if self.is_possible_map(&map) => self.slot_states.on_gossip(&map),
            _ => return false,
        }
        self.update_slots();
        true
    }

    /// The atomic migrations to this shard.
    pub fn imports(&self) -> &[Import] {
        self.slot_states.imports()
    }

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

    /// Hides slots for the keys that will arrive. Returns false while the slots have older keys, or
    /// while this shard keeps a copy of one.
    pub fn open_import(&mut self, import: Import, env: Env) -> Result<bool, &'static str> {
        let source = self.nodes.find(&import.source).ok_or("The source node is forgotten")?;
        let command = Command::Import(self.nodes[source].shard);
        if !self.may_write_versions() {
            return Ok(false);
        }
        match self.execute(command, &to_slots(&import.slots), env).map_err(|it| it.reason) {
            Ok(()) => self.change_imports(|imports| imports.push(import)),
            Err(Reason::Unresolved | Reason::HasKeys) => return Ok(false),
            Err(Reason::Open) => return Err("Slots are being manually imported"),
            Err(_) => return Err("Slots are no longer owned by source node"),
        }
        Ok(true)
    }

    /// Whether an import is open. It ends with the term of this primary.
    pub fn is_receiving(&self, id: MigrationId) -> bool {
        self.slot_states.led_term().is_some() && self.imports().iter().any(|it| it.id == id)
    }

    /// Ends an import. Unless the slots are taken, their keys are deleted.
    pub fn close_import(&mut self, id: MigrationId) {
        if self.is_receiving(id) {
            let slots = self.slots_of_import(id);
            self.slot_states.change(|map| map.on_disconnected(&slots));
            self.change_imports(|imports| imports.retain(|import| import.id != id));
            self.update_slots();
        }
    }

    /// Takes the slots of an import whose keys are complete. `give` is the argument of
    /// FAILOVER-GRANTED, which a foreign source sends without one. Returns false if this primary
    /// must not add to its log now.
    pub fn take_slots(&mut self, id: MigrationId, give: Option<&[u8]>, env: Env) -> bool {
        if !self.may_write_versions() || !self.is_receiving(id) {
            return false;
        }
        let slots = self.slots_of_import(id);
        match give.map(|text| format::decode_within(text, Bounds::at(env.now_ms))) {
            None => {
                self.bump_epoch();
                self.execute(Command::TakeFromForeign, &slots, env).expect("the import is open");
            }
            Some(Ok((Give { map, records }, _))) if self.is_possible_map(&map) => {
                self.on_records(records);
                self.with_slot_map(env, |states, cx| {
                    states.change(|it| it.on_give(&slots, &map, cx))
                });
            }
            Some(_) => log::warn!("Ignoring a give of slots that is not understood"),
        }
        self.close_import(id);
        true
    }

    fn slots_of_import(&self, id: MigrationId) -> Slots {
        let import = self.imports().iter().find(|import| import.id == id);
        import.map(|import| to_slots(&import.slots)).unwrap_or_default()
    }

    fn change_imports(&mut self, change: impl FnOnce(&mut Vec<Import>)) {
        let mut imports = self.imports().to_vec();
        change(&mut imports);
        self.slot_states.set_imports(imports);
        self.log_imports();
    }

    pub(super) fn log_imports(&mut self) {
        if self.slot_states.led_term().is_some() {
            self.queue_entry(Entry::Imports { imports: self.imports().to_vec() });
        }
    }

    // ---- a replica

    pub(super) fn follow_imports(&mut self, imports: Vec<Import>) {
        if self.slot_states.led_term().is_none() {
            self.slot_states.set_imports(imports);
            self.ownership.note_change();
        }
    }

    /// A primary of Valkey tells this replica that an import begins.
    pub fn on_import_start(&mut self, import: Import) {
        if self.slot_states.led_term().is_none() {
            self.slot_states.relabel(&import.slots, Keys::Discarded);
            self.change_imports(|imports| {
                imports.retain(|old| !old.slots.intersects(&import.slots));
                imports.push(import);
            });
            self.update_slots();
        }
    }

    /// A primary of Valkey tells this replica how an import has ended. The slots of a successful
    /// one follow in a heartbeat.
    pub fn on_import_end(&mut self, id: MigrationId, is_taken: bool) {
        let import = self.imports().iter().find(|import| import.id == id).cloned();
        if let Some(import) = import.filter(|it| is_taken && !it.slots.is_empty())
            && self.slot_states.led_term().is_none()
        {
            self.slot_states.relabel(&import.slots, Keys::Unstamped);
        }
        self.change_imports(|imports| imports.retain(|import| import.id != id));
        self.update_slots();
    }
}
