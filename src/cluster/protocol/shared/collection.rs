//! Garbage collection of *tombstones*, the items that record a deletion.
//!
//! A collector waits until every node has saved and applied exactly its items. It then drops the
//! tombstones, and raises its [`Horizon`] to the newest version. Since a writer chooses a version
//! above all that it knows, no new item can appear below the horizon. The horizon therefore does
//! the job of the dropped tombstones: an item below it that the table lacks has been deleted.
//!
//! The other nodes adopt the horizon, together with a list of the items that have survived. That
//! also works for a node that returns with an old file. Until it has adopted the horizon, nobody
//! accepts its old items, and afterwards those that are not listed have become tombstones.
//!
//! A horizon cannot override a node's own files. A node therefore keeps the tombstone of a user
//! that its files define, and that tombstone spreads again like any item. Tombstones of libraries
//! are kept too, because any snapshot may contain the library.

use std::collections::BTreeSet;

use base::sort::CompactSort;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::exchange::takes_part;
use super::receipts::{Purpose, Receipt, Survey};
use super::{Item, ItemKind, ItemText, ItemValue, ItemVersion, SharedItems};
use crate::protocol::{ClusterNode, Nodes, Peers};

/// How long a few tombstones wait for a collection, and the pause after a failed one.
const DELAY_MS: u64 = 20_000;
/// With more new tombstones than this, a collection precedes the next change.
const URGENT_BYTES: usize = 32 << 10;
/// The room for tombstones that are kept as a precaution, for libraries and for other items each.
/// It does not limit those for which a node's files give a reason.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// How far tombstones have been collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Horizon {
    pub(super) version: ItemVersion,
    /// Identifies the history of changes that the horizon belongs to, or is 0 if that is unknown.
    /// Without it, a node from another cluster would delete the items of the cluster that it joins.
    pub(super) origin: u64,
}

impl Horizon {
    /// Whether there has been a collection.
    pub(super) fn is_raised(self) -> bool {
        self.version != ItemVersion::default()
    }

    pub(super) fn covers(self, item: &Item) -> bool {
        item.is_collectable() && item.version <= self.version
    }
}

/// This node's activity as a collector.
#[derive(Debug, Default)]
pub(super) enum Collection {
    #[default]
    Idle,
    Planned {
        at_ms: u64,
    },
    /// This node's changes wait meanwhile, so that the nodes can reach the same digest.
    Running {
        survey: Survey,
        until_ms: u64,
    },
    Failed {
        retry_ms: u64,
    },
}

/// The entry for an item in the list of survivors. It omits the version, so that an unacknowledged
/// change of a live item is not mistaken for a deleted item.
fn survivor_key(item: &Item) -> u64 {
    xxh3_64_with_seed(&item.name.0, u64::from(item.is_tombstone()))
}

/// The nodes that must have a tombstone before it is dropped, whether they are up or not.
fn holders(nodes: &Nodes) -> impl Iterator<Item = &ClusterNode> {
    nodes.values().filter(|node| !node.in_handshake() && !node.ignores_messages())
}

impl SharedItems {
    /// Whether the caller must read this node's files, and call [`SharedItems::set_local_names`].
    pub fn wants_local_names(&self) -> bool {
        !self.has_read_files && self.items.has_users()
    }

    /// Sets the names of the items that this node's own files define. With `None`, they are
    /// unknown, and the tombstones of all users stay.
    pub fn set_local_names(&mut self, names: Option<BTreeSet<ItemText>>) {
        self.local_names = names;
        self.has_read_files = true;
    }

    /// Whether this node still depends on a tombstone.
    fn needs(&self, tombstone: &Item) -> bool {
        let is_local = match &self.local_names {
            Some(names) => names.contains(&tombstone.name),
            None => tombstone.is(ItemKind::User),
        };
        is_local || self.unapplied.contains_key(&tombstone.name)
    }

    /// Starts or finishes a collection. `is_writer` is true on the primary of slot 0.
    pub(super) fn poll_collection(
        &mut self,
        is_writer: bool,
        node_timeout_ms: u64,
        peers: &mut Peers,
        now_ms: u64,
    ) {
        let bytes = self.items.new_tombstone_bytes();
        // The items of the previous release get their origin from a first collection.
        let lacks_origin =
            self.items.horizon().origin == 0 && self.items.newest() != ItemVersion::default();
        if (bytes == 0 && !lacks_origin) || self.is_exposed {
            self.collection = Collection::Idle;
            return;
        }

        let are_all_up = holders(&peers.nodes).all(takes_part);
        let may_begin = self.change.as_ref().map_or(is_writer, |change| !change.has_written());
        let begins = match &self.collection {
            Collection::Idle => {
                self.collection = Collection::Planned { at_ms: now_ms + DELAY_MS };
                bytes > URGENT_BYTES
            }
            Collection::Planned { at_ms } => bytes > URGENT_BYTES || now_ms >= *at_ms,
            Collection::Failed { retry_ms } => now_ms >= *retry_ms,
            Collection::Running { survey, until_ms } => {
                let is_refused = survey.receipts.values().any(|receipt| *receipt != Receipt::Done)
                    || survey.receipts.keys().any(|id| self.runs_previous_release(id));
                if is_refused || now_ms >= *until_ms {
                    self.collection = Collection::Failed { retry_ms: now_ms + DELAY_MS };
                } else if !are_all_up {
                    self.collection = Collection::Planned { at_ms: now_ms };
                } else if survey.digest != self.digest {
                    // All receipts must be about the same items.
                    self.begin_collection(*until_ms, peers, now_ms);
                } else if holders(&peers.nodes).all(|node| survey.is_confirmed_by(node)) {
                    self.collect();
                    self.ask_for_receipts(peers);
                }
                false
            }
        };

        if begins && may_begin && are_all_up {
            self.begin_collection(now_ms.saturating_add(node_timeout_ms), peers, now_ms);
        }
    }

    fn begin_collection(&mut self, until_ms: u64, peers: &mut Peers, now_ms: u64) {
        let survey = self.new_survey(Purpose::Collection, &peers.nodes, now_ms);
        self.collection = Collection::Running { survey, until_ms };
        self.ask_for_collection(peers);
    }

    /// Sends the request of a running collection to the nodes that have not answered.
    pub(super) fn ask_for_collection(&mut self, peers: &mut Peers) {
        if let Collection::Running { survey, .. } = &self.collection {
            let question = survey.ask(takes_part, peers);
            self.on_question(peers.nodes.me().id, question);
        }
    }

    /// Drops the tombstones. All nodes must have the same items as this one.
    pub(super) fn collect(&mut self) {
        let old = self.items.horizon();
        let items = self.items.iter().map(|(item, _)| item);
        let mut tombstones =
            Vec::from_iter(items.filter(|item| item.is_collectable() && item.is_tombstone()));
        tombstones.compact_sort_by_key(|item| std::cmp::Reverse(item.version));

        let mut library_bytes = 0;
        let mut other_bytes = 0;
        let mut dropped = Vec::new();
        for item in tombstones.into_iter().filter(|item| !self.needs(item)) {
            // A tombstone that has outlived a collection was needed by some node, whose
            // replacement may have the same files. A forgotten item must not pass for deleted.
            let is_library = item.is(ItemKind::Library);
            if is_library || old.covers(item) || item.value == ItemValue::Forgotten {
                let kept_bytes = if is_library { &mut library_bytes } else { &mut other_bytes };
                *kept_bytes += item.bytes();
                if *kept_bytes <= KEPT_BYTES_MAX {
                    continue;
                }
            }
            dropped.push(item.name.clone());
        }

        self.items.choose_origin();
        let horizon = Horizon { version: self.items.newest(), ..self.items.horizon() };
        self.raise_horizon(horizon, &dropped);
    }

    /// The list with which another node can adopt this node's horizon.
    pub(super) fn survivors(&self) -> BTreeSet<u64> {
        self.items.iter().map(|(item, _)| survivor_key(item)).collect()
    }

    /// Adopts the higher horizon of a node whose items have all been merged.
    pub(super) fn adopt(&mut self, horizon: Horizon, survivors: &BTreeSet<u64>, now_ms: u64) {
        let is_own_history = horizon.origin == self.items.horizon().origin;
        let mut dropped = Vec::new();
        let mut missed_deletions = Vec::new();
        for (item, _) in self.items.iter() {
            if !is_own_history || !horizon.covers(item) || survivors.contains(&survivor_key(item)) {
                continue;
            }

            if !item.is_tombstone() {
                // With the same version, a deletion beats this value but no later one.
                missed_deletions.push(Item { value: ItemValue::Deleted, ..item.clone() });
            } else if !self.needs(item) {
                dropped.push(item.name.clone());
            }
        }

        self.merge(missed_deletions, now_ms);
        self.raise_horizon(horizon, &dropped);
    }

    fn raise_horizon(&mut self, horizon: Horizon, dropped: &[ItemText]) {
        for name in dropped {
            self.items.remove(name);
            self.failures.remove(name);
        }
        self.items.set_horizon(horizon);
        self.collection = Collection::Idle;

        // A peer whose items were all known may now have some that this node lacks.
        for peer in self.peers.values_mut() {
            peer.merged = None;
        }
        self.update_digest();
        self.request_save();
    }
}
