//! The entries that a primary writes to its log besides the changes to keys: the no-op entry of its
//! term, slot records, in-flight keys and running imports.
//!
//! Putting them in the log means that every replica sees them in order with the writes. An entry is
//! encoded as the argument of a PING, which Redis ignores both in a replication stream and in an
//! AOF. A snapshot includes the entries that are still relevant.
//!
//! In *quorum mode* (`min-replicas-to-ack`), a primary starts its term with a *no-op entry*, as in
//! Raft, so that elections can compare logs by term and offset (`consensus::shard`). A *slot
//! record* states a slot's owner and the condition of this shard's keys (`consensus::slot_map`).
//! *In-flight* keys are those that a MIGRATE may have copied already (`in_flight.rs`).

use base::bounds::Bounds;
use base::slots::{Slot, SlotSet};
use base::{bounds, format};
use consensus::shard::{ShardPosition, Term};
use consensus::slot_map::{CopyState, SlotRecord, VersionKind};
use serde::{Deserialize, Serialize};

use crate::protocol::slot_states::{SlotEntry, to_set};
use crate::protocol::{
    ClusterSettings, InFlightKeys, KeyNames, NodeId, Nodes, Peers, Routing, ShardId, SlotImport,
    SlotKeys, SlotStates,
};

/// The prefix that distinguishes an entry from any other argument of PING.
const PREFIX: &[u8] = b"shard-entry ";

/// An entry in the log of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardLogEntry {
    /// Starts a term in quorum mode. `offset` is 0, except in a snapshot.
    #[serde(rename = "mark")]
    NoOp {
        term: Term<NodeId>,
        #[serde(deserialize_with = "bounds::counter")]
        offset: u64,
    },
    /// The writer has left the shard of the last no-op entry, so the rest of the log does not
    /// belong to that shard.
    Left {},
    /// Replaces the records of some slots (`slot_map/`).
    Slots(SlotEntry),
    /// Replaces the in-flight keys of a slot (`in_flight.rs`).
    #[serde(rename = "leaving")]
    InFlight { slot: Slot, batch: u64, target: NodeId, keys: KeyNames },
    /// Replaces the list of atomic migrations into the shard, so that replicas can show it.
    Imports { imports: Vec<SlotImport> },
}

/// The serialized form of an entry, which names the shard whose log contains it.
#[derive(Serialize, Deserialize)]
struct Logged<E> {
    shard: ShardId,
    entry: E,
}

/// Where an entry comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySource {
    /// The data files of this node.
    Files,
    /// The replication stream or a snapshot from this node's primary.
    Primary,
}

/// The last no-op entry in the log.
#[derive(Clone, Copy, Debug)]
struct NoOp {
    shard: ShardId,
    term: Term<NodeId>,
    /// A lower bound on the offset of the data. The log may be shorter, because a node starts with
    /// an empty log if its files cannot continue the replication history.
    offset: u64,
    /// Whether a [`ShardLogEntry::Left`] follows the no-op entry.
    is_left: bool,
}

/// Tracks the last no-op entry in this node's log, and the entries that are waiting to be appended.
#[derive(Debug, Default)]
pub struct ShardLogEntries {
    noop: Option<NoOp>,
    /// Entries written by this primary that the event loop has not collected yet.
    queued: Vec<ShardLogEntry>,
    /// How many times the event loop has collected entries.
    taken: u64,
}

/// Whether the argument of a PING is an entry.
pub fn is_entry(text: &[u8]) -> bool {
    text.starts_with(PREFIX)
}

/// The slots whose keys were visible to clients when a snapshot was taken. All other keys in the
/// snapshot were hidden.
pub struct SnapshotSlots {
    /// The shard has all keys of these slots.
    pub whole: SlotSet,
    /// These slots were being migrated key by key, so another shard may have some of their keys.
    pub open: SlotSet,
}

impl SnapshotSlots {
    /// Parses an entry from a snapshot. Returns `None` if it says nothing about any slot.
    pub fn parse(text: &[u8]) -> Result<Option<SnapshotSlots>, format::Error> {
        let (shard, entry) = ShardLogEntry::parse(text, EntrySource::Files, 0)?;
        let ShardLogEntry::Slots(SlotEntry { records, .. }) = entry else { return Ok(None) };
        if records.iter().all(|(_, record)| *record == SlotRecord::EMPTY) {
            return Ok(None);
        }

        let is_accepted = |record: &SlotRecord<ShardId>| {
            record.last_served_version().is_some()
                && record.version.is_some_and(|version| {
                    version.owner == shard && version.kind == VersionKind::TransferAccept
                })
        };
        let whole = records.select(|record| is_accepted(record) && record.migrating_to().is_none());
        let open = records.select(|record| {
            let is_migrating = is_accepted(record) && record.migrating_to().is_some();
            is_migrating || matches!(record.keys, CopyState::Importing { .. })
        });
        Ok(Some(SnapshotSlots { whole: to_set(&whole), open: to_set(&open) }))
    }
}

impl ShardLogEntries {
    /// The position of this node's data, given that its log ends at `log_end`.
    pub(super) fn position_at(
        &self,
        log_end: Option<u64>,
        nodes: &Nodes,
    ) -> Option<ShardPosition<NodeId>> {
        let log_end = log_end?;
        let Some(noop) = self.noop else {
            return Some(ShardPosition { term: None, offset: log_end });
        };

        // A log from another shard must not count in this shard's elections.
        if noop.is_left || noop.shard != nodes.me().shard {
            return Some(ShardPosition { term: None, offset: 0 });
        }
        Some(ShardPosition { term: Some(noop.term), offset: log_end.max(noop.offset) })
    }

    /// The shard of the last no-op entry in the log. Only shards in quorum mode write these
    /// entries.
    pub(super) fn shard_of_log(&self) -> Option<ShardId> {
        self.noop.map(|noop| noop.shard)
    }

    /// Whether this primary has keys that it must not serve because of `min-replicas-to-ack`. This
    /// is the case if it has neither slots nor a log from its own shard, typically because it
    /// started without nodes.conf. The shard that the keys came from may have moved on without it.
    pub fn has_keys_of_unknown_age(
        &self,
        keys: &dyn SlotKeys,
        peers: &Peers,
        routing: &Routing,
        settings: &ClusterSettings,
    ) -> bool {
        let me = peers.nodes.me();
        let has_role = me.is_replica() || routing.has_slots(&peers.nodes);
        if has_role || routing.slots().importing().len() > 0 || keys.is_empty() {
            return false;
        }

        match self.shard_of_log() {
            Some(shard) => shard != me.shard,
            // A bootstrap node may start from the files of a standalone server.
            None => settings.replicas_to_ack.is_on() && !peers.is_new(settings, routing),
        }
    }

    /// Whether this primary has left the shard of its last no-op entry without having logged that
    /// yet.
    pub(super) fn has_noop_of_other_shard(&self, nodes: &Nodes) -> bool {
        let is_of_other_shard = |noop: NoOp| !noop.is_left && noop.shard != nodes.me().shard;
        self.noop.is_some_and(is_of_other_shard) && nodes.me().is_primary()
    }

    /// Records that the rest of the log does not belong to the shard of the last no-op entry.
    pub(super) fn note_left_shard(&mut self) {
        if let Some(noop) = &mut self.noop {
            noop.is_left = true;
        }
    }

    /// Queues an entry for the event loop to append to the log.
    pub(super) fn queue_entry(&mut self, entry: ShardLogEntry) {
        self.queued.push(entry);
    }

    /// Raises the lower bound on the offset of the data.
    pub(super) fn raise_noop_offset(&mut self, offset: u64) {
        if let Some(noop) = &mut self.noop {
            noop.offset = noop.offset.max(offset);
        }
    }

    /// Queues the no-op entry of this primary's term, and drops the queued entries of earlier
    /// terms.
    pub(super) fn begin_term(&mut self, shard: ShardId, term: Term<NodeId>) {
        self.set_noop(shard, term, 0);
        self.queued = vec![ShardLogEntry::NoOp { term, offset: 0 }];
    }

    /// Records the last no-op entry of the log, without queuing anything.
    pub(super) fn set_noop(&mut self, shard: ShardId, term: Term<NodeId>, offset: u64) {
        self.noop = Some(NoOp { shard, term, offset, is_left: false });
    }

    pub(super) fn forget_noop(&mut self) {
        self.noop = None;
    }

    /// The term of the last no-op entry.
    pub(super) fn term(&self) -> Option<Term<NodeId>> {
        self.noop.map(|noop| noop.term)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// How many times [`ShardLogEntries::take`] has been called.
    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    /// Returns and clears the queued entries.
    pub(super) fn take(&mut self) -> Vec<ShardLogEntry> {
        self.taken += 1;
        std::mem::take(&mut self.queued)
    }

    /// The encoded entries for a snapshot of a log that ends at `log_end`.
    pub(super) fn snapshot(
        &self,
        log_end: u64,
        slot_states: &SlotStates,
        in_flight: &InFlightKeys,
    ) -> Vec<Vec<u8>> {
        let mut encoded = Vec::new();
        if let Some(NoOp { shard, term, offset, is_left }) = self.noop {
            encoded.push(ShardLogEntry::NoOp { term, offset: offset.max(log_end) }.to_text(shard));
            if is_left {
                encoded.push(ShardLogEntry::Left {}.to_text(shard));
            }
        }

        let (shard, records) = slot_states.snapshot();
        let imports = ShardLogEntry::Imports { imports: slot_states.imports().to_vec() };
        let entries =
            [ShardLogEntry::Slots(records), imports].into_iter().chain(in_flight.entries());
        encoded.extend(entries.map(|entry| entry.to_text(shard)));
        encoded
    }
}

impl ShardLogEntry {
    /// Encodes this entry as the argument of a PING in the log of `shard`.
    pub(super) fn to_text(&self, shard: ShardId) -> Vec<u8> {
        [PREFIX, &format::encode(&Logged { shard, entry: self })].concat()
    }

    /// The inverse of [`ShardLogEntry::to_text`]. `unix_ms` bounds the counters in an entry from
    /// the primary, and is ignored for the node's own files.
    pub(super) fn parse(
        text: &[u8],
        origin: EntrySource,
        unix_ms: u64,
    ) -> Result<(ShardId, ShardLogEntry), format::Error> {
        let text = text.strip_prefix(PREFIX).unwrap_or_default();
        let bounds = if origin == EntrySource::Files { Bounds::OWN } else { Bounds::at(unix_ms) };
        format::decode_within(text, bounds).map(|(Logged { shard, entry }, _)| (shard, entry))
    }
}
