//! The steps of a migration that change the slot map, and the entries in the log of the shard.
//! `node::migration` brings the keys of an atomic migration to the target, and calls these steps:
//!
//! 1. The target [opens the import](Cluster::open_import), which hides the slots.
//! 2. The source pauses writes, and [gives the slots](Cluster::give_slots).
//! 3. The source sends the [committed give](Cluster::committed_give) on the connection of the keys.
//! 4. The target [takes the slots](Cluster::take_slots).
//!
//! If a step fails, the target [closes the import](Cluster::close_import). Before step 2, nothing
//! has changed. After step 2, the search of the target returns the slots.
//!
//! The steps reach the replicas and the files as entries in the log (`entries.rs`).

use base::bounds::Bounds;
use base::format;
use base::slots::Slot;
use consensus::slot_map::{Command, Gossip, Keys, Reason};
use serde::{Deserialize, Serialize};

use super::entries::{Entry, EntrySource};
use super::leaving::Batch;
use super::shared::{Change, Version};
use crate::protocol::leaders::{Known, SharedRecord};
use crate::protocol::slot_states::to_slots;
use crate::protocol::{
    Cluster, Env, Import, KeyNames, Leaving, LibraryTexts, MigrateStep, MigrationId, NodeId,
    NodeIndex, ShardId, SlotSet, SlotStates, Todo,
};

/// What the source sends on the connection of the migration when its give is committed.
#[derive(Serialize, Deserialize)]
struct Give {
    map: Gossip<ShardId>,
    /// The take may make the target a voter (`leaders/records.rs`).
    records: Vec<SharedRecord>,
}

impl Cluster {
    // ---- the source

    /// Gives slots whose keys the target has. Writes must be paused. Returns false if the slots are
    /// not served as a whole, or if the target has joined this shard.
    pub fn give_slots(&mut self, target: NodeIndex, slots: &SlotSet, env: Env) -> bool {
        assert!(self.may_move_slots(env), "only a primary with a lease gives slots");
        let (to, slots) = (self.peers.nodes[target].shard, to_slots(slots));
        if to == self.me().shard || self.execute(Command::Export(to), &slots, env).is_err() {
            return false;
        }
        self.execute(Command::Give, &slots, env).expect("the export has just begun");
        true
    }

    /// The argument of FAILOVER-GRANTED. `None` until the give is committed.
    pub fn committed_give(&self, slots: &SlotSet) -> Option<Vec<u8>> {
        let slots = to_slots(slots);
        // The log has the give, too. So a disk that refuses nodes.conf must not stop the service.
        if !self.slot_states.has_committed(&slots) || self.wants_save() && !self.store.has_failed()
        {
            return None;
        }
        let map = self.slot_states.map().gossip(&slots);
        let records = self.leaders.records_for(&Known::default());
        Some(format::encode(&Give { map, records }))
    }

    /// Tells a target that has asked for slots why they do not come.
    pub fn refuse_export(&mut self, id: MigrationId, target: &NodeId, reason: &str) {
        self.peers.refuse_export(id, target, reason);
    }

    // ---- the source of a MIGRATE (`leaving.rs`)

    /// Decides about the MIGRATE of `client`. With `copies`, the keys stay on this node.
    pub fn migrate_step(
        &mut self,
        slot: Slot,
        keys: &KeyNames,
        client: u64,
        copies: bool,
    ) -> MigrateStep {
        self.with_leaving(|leaving, cx| leaving.migrate_step(slot, keys, client, copies, cx))
    }

    /// Logs that keys are leaving. The MIGRATE of `client` waits for the commit until `until_ms`.
    pub fn begin_leaving(&mut self, slot: Slot, keys: KeyNames, client: u64, until_ms: u64) {
        self.with_leaving(|leaving, cx| leaving.begin_leaving(slot, keys, client, until_ms, cx));
    }

    /// Ends a MIGRATE. The keys `in_doubt` stay leaving, because their replies are missing.
    pub fn end_leaving(&mut self, slot: Slot, in_doubt: &[&[u8]]) {
        self.with_leaving(|leaving, cx| leaving.end_leaving(slot, in_doubt, cx));
    }

    // ---- the target

    /// Asks the owner of slots to send them. The request is not repeated.
    pub fn ask_for_export(&mut self, id: MigrationId, source: NodeIndex, slots: SlotSet) {
        self.peers.ask_for_export(id, source, slots);
    }

    /// Hides slots for the keys that will arrive. Returns false while the slots have older keys, or
    /// while this shard keeps a copy of one.
    pub fn open_import(&mut self, import: Import, env: Env) -> Result<bool, &'static str> {
        let source = self.peers.nodes.find(&import.source).ok_or("The source node is forgotten")?;
        let command = Command::Import(self.peers.nodes[source].shard);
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

    /// Ends an import. Unless the slots are taken, their keys are deleted.
    pub fn close_import(&mut self, id: MigrationId) {
        if self.slot_states.is_receiving(id) {
            let slots = self.slot_states.slots_of_import(id);
            self.change_slots(|states| states.change(|map| map.on_disconnected(&slots)));
            self.change_imports(|imports| imports.retain(|import| import.id != id));
        }
    }

    /// Takes the slots of an import whose keys are complete. `give` is the argument of
    /// FAILOVER-GRANTED, which a foreign source sends without one. Returns false if this primary
    /// must not add to its log now.
    pub fn take_slots(&mut self, id: MigrationId, give: Option<&[u8]>, env: Env) -> bool {
        if !self.may_write_versions() || !self.slot_states.is_receiving(id) {
            return false;
        }
        let slots = self.slot_states.slots_of_import(id);
        match give.map(|text| format::decode_within(text, Bounds::at(self.unix_ms(env.now_ms)))) {
            None => {
                self.bump_epoch();
                self.execute(Command::TakeFromForeign, &slots, env).expect("the import is open");
            }
            Some(Ok((Give { map, records }, _))) if self.slot_states.is_possible_map(&map) => {
                self.with_leaders(|leaders, cx| leaders.on_records(records, cx));
                self.with_slot_map(env, |states, cx| {
                    states.change(|it| it.on_give(&slots, &map, cx))
                });
            }
            Some(_) => log::warn!("Ignoring a give of slots that is not understood"),
        }
        self.close_import(id);
        true
    }

    fn change_imports(&mut self, change: impl FnOnce(&mut Vec<Import>)) {
        let mut imports = self.slot_states.imports().to_vec();
        change(&mut imports);
        self.change_slots(|states| states.set_imports(imports));
        self.log_imports();
    }

    pub(super) fn log_imports(&mut self) {
        if self.slot_states.led_term().is_some() {
            self.entries
                .queue_entry(Entry::Imports { imports: self.slot_states.imports().to_vec() });
        }
    }

    // ---- function libraries, and other cluster-wide items

    /// Answers [`Action::SendLibraries`](super::Action::SendLibraries).
    pub fn send_libraries(&mut self, to: NodeId, texts: LibraryTexts) {
        self.libraries.send_libraries(to, texts, &mut self.peers);
    }

    /// Call this after [`Action::CopyLibraries`](super::Action::CopyLibraries). Returns whether no
    /// further copy will follow.
    pub fn note_libraries_copied(&mut self) -> bool {
        self.libraries.note_libraries_copied(&self.peers.nodes, &self.routing)
    }

    /// Begins the first phase of a client's change of items. `nonce` is a random number.
    pub fn begin_shared_change(&mut self, client: u64, nonce: u64) {
        self.shared.begin_change(client, nonce, &mut self.peers);
    }

    /// Begins the second phase, which sends the written items to all nodes. `reply` is for the
    /// client, when they have confirmed.
    pub fn spread_shared_change(&mut self, change: Change, version: Version, reply: Vec<u8>) {
        self.shared.spread(change, version, reply, &mut self.peers);
    }

    /// Asks for the function libraries, if this is the time for it. The cron repeats the question.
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

    /// A primary of Valkey tells this replica that an import begins.
    pub fn on_import_start(&mut self, import: Import) {
        if self.slot_states.led_term().is_none() {
            self.change_slots(|states| states.relabel(&import.slots, Keys::Discarded));
            self.change_imports(|imports| {
                imports.retain(|old| !old.slots.intersects(&import.slots));
                imports.push(import);
            });
        }
    }

    /// A primary of Valkey tells this replica how an import has ended. The slots of a successful
    /// one follow in a heartbeat.
    pub fn on_import_end(&mut self, id: MigrationId, is_taken: bool) {
        let import = self.slot_states.imports().iter().find(|import| import.id == id).cloned();
        if let Some(import) = import
            && is_taken
            && self.slot_states.led_term().is_none()
        {
            self.change_slots(|states| states.relabel(&import.slots, Keys::Unstamped));
        }
        self.change_imports(|imports| imports.retain(|import| import.id != id));
    }

    // ---- the log of a primary

    /// Logs that this node has left the shard of its last mark and deleted its keys. If the node
    /// returns to that shard, its offset must not count in an election. A node that still has the
    /// keys keeps its position, because an operator may bring back a lost nodes.conf.
    pub(super) fn log_left_shard(&mut self, env: Env) {
        let has_own_log = !env.copied.is_loading && !env.copied.is_copy;
        if self.entries.has_mark_of_other_shard(&self.peers.nodes)
            && has_own_log
            && env.keys.is_empty()
        {
            self.entries.note_left_shard();
            self.entries.queue_entry(Entry::Left {});
        }
    }

    #[inline]
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty() || self.slot_states.has_entries()
    }

    /// Returns the entries that the caller must append to the log, in one unit.
    pub fn take_entries(&mut self) -> Vec<Vec<u8>> {
        if self.role.has_final_offset() {
            return Vec::new();
        }
        let queued = self.entries.take();
        let has_mark = self.entries.term() == self.role.shard().term();
        if !self.me().is_primary()
            || self.role.has_members() && !(self.role.shard().is_primary() && has_mark)
        {
            // The next term begins with the records of all slots.
            self.change_slots(SlotStates::step_down);
            return Vec::new();
        }
        let slot_entries = self.change_slots(SlotStates::take_entries);
        let entries = queued.into_iter().chain(slot_entries.into_iter().map(Entry::Slots));
        // The next turn learns where the entries end.
        self.mark(Todo::SLOTS);
        entries.map(|entry| entry.to_text(self.me().shard)).collect()
    }

    /// The entries for a snapshot of a log that ends at `log_end`.
    pub fn snapshot_entries(&self, log_end: u64) -> Vec<Vec<u8>> {
        self.entries.snapshot(log_end, &self.slot_states, &self.leaving)
    }

    // ---- the log of the primary, and the data files

    /// Call this when the keys are removed for a full synchronization, or replaced by a snapshot.
    pub fn clear_entries(&mut self) {
        self.entries.drop_mark();
        self.leaving = Leaving::default();
        self.change_slots(SlotStates::on_log_dropped);
        self.mark(Todo::SLOTS);
    }

    /// Call this when a snapshot of the primary has replaced the keys.
    pub fn replace_entries(&mut self, entries: &[Box<[u8]>], now_ms: u64) {
        self.clear_entries();
        entries.iter().for_each(|text| self.apply_entry(text, EntrySource::Primary, now_ms));
    }

    /// Applies the entries of a snapshot among the data files of this node.
    pub fn load_entries(&mut self, entries: &[Box<[u8]>]) {
        entries.iter().for_each(|text| self.apply_entry(text, EntrySource::Files, 0));
    }

    /// The data files have the log up to `offset`, although the log may begin anew.
    pub fn note_loaded_offset(&mut self, offset: u64) {
        self.entries.note_loaded_offset(offset);
    }

    /// Applies the argument of a PING for which `entries::is_entry` is true.
    pub fn apply_entry(&mut self, text: &[u8], origin: EntrySource, now_ms: u64) {
        let (shard, entry) = match Entry::parse(text, origin, self.unix_ms(now_ms)) {
            Ok(parsed) => parsed,
            Err(error) => return log::warn!("Ignoring an entry of the shard's log: {error}"),
        };
        match entry {
            Entry::Mark { term, offset } => self.entries.set_mark(shard, term, offset),
            Entry::Left {} => self.entries.note_left_shard(),
            Entry::Leaving { slot, batch, target, keys } => {
                self.leaving.set_leaving(slot, Batch::new(batch, target, keys));
            }
            Entry::Slots(records) => self.change_slots(|states| {
                if origin == EntrySource::Primary {
                    states.drop_reopened();
                }
                states.on_entry(shard, records);
            }),
            // An import ends with the process of its primary. A replica may continue its log.
            Entry::Imports { .. } if origin == EntrySource::Files && self.me().is_primary() => {}
            Entry::Imports { .. } if self.slot_states.led_term().is_some() => {}
            Entry::Imports { imports } => self.change_slots(|states| states.set_imports(imports)),
        }
    }
}
