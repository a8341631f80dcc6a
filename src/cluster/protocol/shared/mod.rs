//! Cluster-wide users, directives, function libraries and autopilot switches.
//!
//! Each of these is an *item* with a name, a version and a complete value. The greatest version
//! wins (last writer wins), so the nodes need no consensus.
//!
//! The primary of slot 0 performs one [`ItemChange`] at a time, in two phases:
//!
//! 1. It waits until a majority of the voters has the same items as itself. It then knows every
//!    change that was acknowledged, including those made by its predecessor.
//! 2. It writes the new items, and waits until all live nodes have saved them.
//!
//! The indexes of an unsharded database are changed in the same way, by that database's primary.
//! Any node may write a switch, without these phases.
//!
//! | file | subject |
//! |---|---|
//! | `item.rs` | items, their ordering and their size limits |
//! | `exchange.rs` | spreading items, driven by digests in heartbeats |
//! | `receipts.rs` | finding out that other nodes have the same items |
//! | `change.rs` | the two phases |
//! | `collection.rs` | dropping the items that record a deletion |
//! | `catch_up.rs` | what a node does while it may have missed a change |
//!
//! This module performs no I/O and treats values as opaque. `dispatch/sharing/` turns commands into
//! items and applies them, and `bus/shared_file.rs` reads and writes their file.

mod catch_up;
mod change;
mod collection;
mod exchange;
mod item;
mod receipts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use base::format;
use base::slots::Slot;
use consensus::shard::Shard;
use serde::{Deserialize, Serialize};

use self::catch_up::CatchUp;
pub use self::change::{ChangeProgress, ItemChange};
use self::collection::{Collection, Horizon};
pub use self::exchange::ItemMessage;
use self::exchange::Peer;
pub use self::item::{Item, ItemKind, ItemText, ItemValue, ItemVersion, Items};
use self::receipts::{Purpose, ReceiptRequest};
use crate::protocol::{Electorate, NodeId, NodeIndex, Nodes, Peers, Routing};

/// The pause after a failed save.
const RETRY_MS: u64 = 1000;
/// How long a change is assumed to be spreading after this node has last heard of it.
const SPREADING_MS: u64 = 2000;

/// The primary of this slot makes the changes, which gives them a total order.
pub const WRITER_SLOT: Slot = Slot(0);

/// Why a node for which [`SharedItems::is_exposed`] is true does not take part.
pub const EXPOSED: &str = "with passwords, sharing needs cluster-secret or tls-cluster";

/// This node's copy of the cluster-wide items, and the state of saving and spreading them.
#[derive(Debug, Default)]
pub struct SharedItems {
    items: Items,
    /// A hash of the items and the horizon that this node shows to others.
    digest: u64,
    /// See [`SharedItems::is_exposed`].
    is_exposed: bool,
    file: File,
    /// The arrival time of each item that this node has not applied yet, by name.
    unapplied: BTreeMap<ItemText, u64>,
    /// The unapplied users that have a new generation.
    recreated: BTreeSet<ItemText>,
    /// Why this node could not apply an item.
    failures: BTreeMap<ItemText, String>,
    /// Whether this node has compared its libraries with the items since either was last changed by
    /// something other than a client.
    pub has_checked_libraries: bool,
    /// What this node knows about the items of each other node.
    peers: BTreeMap<NodeId, Peer>,
    /// Whether this process has, at some point, had every item that a majority has.
    has_caught_up: bool,
    /// The requests for a receipt that this node has not answered yet.
    questions: BTreeMap<(NodeId, Purpose), ReceiptRequest>,
    last_nonce: u64,
    /// The change that this node is performing for a client.
    change: Option<ItemChange>,
    /// When this node has last heard of a change.
    last_change_ms: Option<u64>,
    collection: Collection,
    /// The items that this node's own files define, or `None` if those cannot be read.
    local_names: Option<BTreeSet<ItemText>>,
    /// Whether `local_names` is recent enough.
    has_read_files: bool,
    catch_up: CatchUp,
    /// Whether this node offers proxy mode, through which clients create cluster-wide users.
    pub has_standalone_port: bool,
    is_due: bool,
}

/// What [`SharedItems::poll`] reads of the other components.
#[derive(Clone, Copy)]
pub(super) struct ItemContext<'a> {
    pub routing: &'a Routing,
    pub shard: &'a Shard<NodeId>,
    /// The primary of [`WRITER_SLOT`].
    pub writer: Option<NodeIndex>,
    pub node_timeout_ms: u64,
    pub now_ms: u64,
}

impl<'a> ItemContext<'a> {
    fn electorate(self, nodes: &'a Nodes) -> Electorate<'a> {
        Electorate::new(nodes, self.routing, self.shard)
    }
}

/// Whether the file on disk is up to date with the items in memory.
#[derive(Debug, Default, PartialEq, Eq)]
enum File {
    #[default]
    Saved,
    Behind,
    Failed {
        reason: String,
        retry_ms: u64,
    },
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Stored<T> {
    node: NodeId,
    items: Vec<T>,
    #[serde(default)]
    horizon: Horizon,
}

/// Parses the output of [`SharedItems::to_file`] into the ID of the node that wrote it, and its
/// items.
pub fn read_file(text: &[u8]) -> Result<(NodeId, Items), format::Error> {
    let stored = format::decode_file::<Stored<Item>>(text)?;
    let mut items = Items::default();
    items.set_horizon(stored.horizon);
    for item in stored.items {
        if !items.admits(&item) {
            return Err(format::Error::Invalid(format!("{} is too large", item.name)));
        }
        items.merge(item);
    }
    Ok((stored.node, items))
}

impl SharedItems {
    /// Restores the items loaded from the file. The caller has already applied their users and
    /// directives.
    pub fn restored(items: Items) -> SharedItems {
        let mut shared = SharedItems { items, is_due: true, ..SharedItems::default() };
        shared.update_digest();
        shared
    }

    /// Drops all items, because this node must not carry them into another cluster.
    pub(super) fn reset(&mut self) {
        self.request_save();
        let file = std::mem::take(&mut self.file);
        let SharedItems { is_exposed, has_standalone_port, .. } = *self;
        *self = SharedItems {
            file,
            is_exposed,
            has_standalone_port,
            is_due: true,
            ..SharedItems::default()
        };
    }

    /// All items that this node knows, including those that are not saved yet.
    pub fn items(&self) -> &Items {
        &self.items
    }

    /// Whether work is pending for the end of the iteration, in which case the event loop must not
    /// block.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Does the pending work. Call this if [`SharedItems::is_due`], after applying and saving.
    pub(super) fn poll(&mut self, peers: &mut Peers, cx: ItemContext<'_>) {
        self.is_due = false;
        self.answer_questions(peers);
        self.poll_catch_up(peers, cx);

        let is_writer = cx.writer == Some(peers.nodes.myself());
        self.poll_collection(is_writer, cx.node_timeout_ms, peers, cx.now_ms);
    }

    /// Whether the nodes may briefly disagree about their items, such as a password, because a
    /// change is spreading.
    pub fn is_changing(&self, now_ms: u64) -> bool {
        self.change.is_some()
            || self.last_change_ms.is_some_and(|at_ms| now_ms < at_ms + SPREADING_MS)
    }

    /// Whether this node has passwords but an unauthenticated bus. It then exchanges only switches,
    /// because otherwise anyone on the bus could read password hashes or add a user.
    pub fn is_exposed(&self) -> bool {
        self.is_exposed
    }

    /// Call this after each change of the users or the directives.
    pub fn set_exposed(&mut self, is_exposed: bool) {
        if std::mem::replace(&mut self.is_exposed, is_exposed) != is_exposed {
            self.peers.clear();
            self.update_digest();
        }
    }

    /// Whether `item` may be sent to or accepted from other nodes.
    fn may_travel(&self, item: &Item) -> bool {
        !self.is_exposed || item.is(ItemKind::Switch)
    }

    /// The items that this node offers to other nodes, each with its fingerprint.
    fn shown(&self) -> impl Iterator<Item = &(Item, u64)> {
        self.items.iter().filter(|(item, _)| self.may_travel(item))
    }

    /// An exposed node hides its horizon, or its hidden items would pass for deleted.
    fn shown_horizon(&self) -> Horizon {
        if self.is_exposed { Horizon::default() } else { self.items.horizon() }
    }

    /// A hash that changes whenever the items do.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    fn update_digest(&mut self) {
        self.digest = if self.is_exposed {
            self.shown().fold(0, |sum, (_, fingerprint)| sum.wrapping_add(*fingerprint))
        } else {
            self.items.digest()
        };
    }

    /// Merges in the items that are newer than the known ones. Returns false if any had to be
    /// refused.
    pub fn merge(&mut self, items: impl IntoIterator<Item = Item>, now_ms: u64) -> bool {
        let mut has_news = false;
        let mut takes_all = true;
        for item in items {
            let name = item.name.clone();
            let is_library = item.is(ItemKind::Library);
            let is_recreated = self.is_new_generation(&item);
            if !self.may_travel(&item) || !self.items.admits(&item) {
                takes_all = false;
            } else if self.items.merge(item) {
                has_news = true;
                self.has_checked_libraries &= !is_library;
                self.failures.remove(&name);
                if is_recreated {
                    self.recreated.insert(name.clone());
                }
                self.unapplied.insert(name, now_ms);
            }
        }

        if has_news {
            self.update_digest();
            self.request_save();
        }
        takes_all
    }

    /// Whether the user that this node has under the name of `item`, if any, has been deleted.
    fn is_new_generation(&self, item: &Item) -> bool {
        let known = self.items.get(&item.name.0);
        // A forgotten item leaves a user from this node's own files alone.
        let is_local = item.value == ItemValue::Forgotten && known.is_none_or(Item::is_tombstone);
        !is_local
            && item.generation.is_some()
            && item.generation != known.and_then(|known| known.generation)
    }

    // ---- applying items to this node

    /// Whether [`SharedItems::unapplied`] has any item.
    #[inline]
    pub fn has_unapplied(&self) -> bool {
        !self.unapplied.is_empty()
    }

    /// The items that wait for [`SharedItems::note_applied`], each with the time of its arrival.
    pub fn unapplied(&self) -> impl Iterator<Item = (&Item, u64)> {
        self.unapplied.iter().filter_map(|(name, &at_ms)| Some((self.items.get(&name.0)?, at_ms)))
    }

    /// Whether the existing user must be deleted before this unapplied item is applied.
    pub fn is_recreated(&self, name: &ItemText) -> bool {
        self.recreated.contains(name)
    }

    /// Records the result of applying an item. A failure is logged, and reported in receipts.
    pub fn note_applied(&mut self, name: &ItemText, outcome: Result<(), String>) {
        self.unapplied.remove(name);
        self.recreated.remove(name);
        self.is_due = true;
        match outcome {
            Ok(()) => _ = self.failures.remove(name),
            Err(reason) => {
                let reason =
                    format!("cannot apply {name}: {}", reason.replace(char::is_control, " "));
                log::warn!("This node {reason}");
                self.failures.insert(name.clone(), reason);
            }
        }
    }

    // ---- the file

    /// Schedules a save for the end of the iteration. A node that never had items needs no file.
    pub fn request_save(&mut self) {
        if !self.items.is_empty() {
            self.file = File::Behind;
            self.is_due = true;
        }
    }

    /// Whether the caller must now save [`SharedItems::to_file`] and then call
    /// [`SharedItems::note_saved`].
    #[inline]
    pub fn wants_save(&self, now_ms: u64) -> bool {
        match self.file {
            File::Saved => false,
            File::Behind => true,
            File::Failed { retry_ms, .. } => now_ms >= retry_ms,
        }
    }

    /// Whether the last save has failed.
    pub fn has_failed(&self) -> bool {
        matches!(self.file, File::Failed { .. })
    }

    /// The text of the file. `node` is this node.
    pub fn to_file(&self, node: NodeId) -> Vec<u8> {
        format::encode_file(&Stored {
            node,
            items: self.items.iter().map(|(item, _)| item).collect(),
            horizon: self.items.horizon(),
        })
    }

    /// Records the result of a save. After a failure the items stay in effect, and the save is
    /// retried.
    pub fn note_saved(&mut self, outcome: Result<(), String>, now_ms: u64) {
        self.is_due = true;
        let Err(error) = outcome else {
            self.file = File::Saved;
            return;
        };

        let reason = format!("cannot save the cluster-wide items: {error}");
        if !self.has_failed() {
            log::error!("This node {reason}. Trying again");
        }
        self.file = File::Failed { reason, retry_ms: now_ms + RETRY_MS };
    }
}
