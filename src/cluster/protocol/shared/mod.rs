//! Which users, directives, libraries and switches belong to the whole cluster? Each is an *item*:
//! a name, a version and a whole value. The greatest version wins, so the nodes need no consensus.
//!
//! The primary of slot 0 makes one [`Change`] at a time, in two *phases*:
//!
//! 1. It waits until the majority of the voters has the same items as itself. So it knows each
//!    change that has got an OK, also from its predecessor.
//! 2. It writes the new items, and waits until all working nodes have saved them.
//!
//! The indexes of an unsharded database change in the same way, on the primary of that database.
//! Any node writes a switch, without phases.
//!
//! | file | job |
//! |---|---|
//! | `item.rs` | items, their order and their limits |
//! | `exchange.rs` | digests in heartbeats, and the messages that spread items |
//! | `change.rs` | the phases, and the receipts that end them |
//!
//! This folder does no I/O, and does not read values. `dispatch/sharing/` makes items of commands,
//! and applies them. `bus/shared_file.rs` reads and writes their file.

mod change;
mod exchange;
mod item;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base::format;
use serde::{Deserialize, Serialize};

use self::change::Question;
pub use self::change::{Change, Progress};
pub use self::exchange::Message;
use self::exchange::Peer;
pub use self::item::{Item, Items, Kind, Text, Value, Version};
use crate::protocol::NodeId;

/// The pause after a failed save.
const RETRY_MS: u64 = 1000;

/// Why a node with [`Shared::is_exposed`] takes no part.
pub const EXPOSED: &str = "with passwords, sharing needs cluster-secret or tls-cluster";

/// The items of one node, and their way to its file and to other nodes.
#[derive(Debug, Default)]
pub struct Shared {
    items: Items,
    /// The sum of the fingerprints of the items that this node shows to others.
    digest: u64,
    is_exposed: bool,
    file: File,
    /// The arrival time of each item that this node has not applied yet, by name.
    unapplied: BTreeMap<Text, u64>,
    /// Why this node could not apply an item.
    failures: BTreeMap<Text, String>,
    /// Whether this node has compared its libraries with the items, since anything else than a
    /// client may have changed either.
    pub has_checked_libraries: bool,
    peers: BTreeMap<NodeId, Peer>,
    /// Whether this process has once had all items of the majority.
    has_caught_up: bool,
    /// The requests for a receipt that this node has not answered yet.
    questions: BTreeMap<NodeId, Question>,
    change: Option<Change>,
    is_due: bool,
}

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

/// The text of the file.
#[derive(Serialize, Deserialize)]
struct Stored<T> {
    node: NodeId,
    items: Vec<T>,
}

/// Reads the text of [`Shared::to_file`]. Returns the node that has written it, and its items.
pub fn read_file(text: &[u8]) -> Result<(NodeId, Items), format::Error> {
    let (stored, mut items) = (format::decode::<Stored<Item>>(text)?, Items::default());
    for item in stored.items {
        if !items.admits(&item) {
            return Err(format::Error::Invalid(format!("{} is too large", item.name)));
        }
        items.merge(item);
    }
    Ok((stored.node, items))
}

impl Shared {
    /// Continues with the items of the file. The caller has applied their users and directives.
    pub fn restored(items: Items) -> Shared {
        let mut shared = Shared { items, ..Shared::default() };
        shared.update_digest();
        shared
    }

    /// Drops all items, because this node must not carry them into another cluster.
    pub(super) fn reset(&mut self) {
        self.request_save();
        let (file, is_exposed) = (std::mem::take(&mut self.file), self.is_exposed);
        *self = Shared { file, is_exposed, is_due: true, ..Shared::default() };
    }

    /// All that this node knows, also what its file still lacks.
    pub fn items(&self) -> &Items {
        &self.items
    }

    /// Whether the end of a turn has work, so that the next turn must not wait for an event.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Whether this node has passwords and an open bus. It then exchanges only switches, because
    /// a stranger could read the hashes of passwords, or add a user.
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

    fn may_travel(&self, item: &Item) -> bool {
        !self.is_exposed || item.is(Kind::Switch)
    }

    fn shown(&self) -> impl Iterator<Item = &(Item, u64)> {
        self.items.iter().filter(|(item, _)| self.may_travel(item))
    }

    /// Changes with the items.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    fn update_digest(&mut self) {
        self.digest = self.shown().fold(0, |sum, (_, fingerprint)| sum.wrapping_add(*fingerprint));
    }

    /// Keeps the items that are news. Returns false if this node must refuse any item.
    pub fn merge(&mut self, items: impl IntoIterator<Item = Item>, now_ms: u64) -> bool {
        let (mut has_news, mut takes_all) = (false, true);
        for item in items {
            let (name, is_library) = (item.name.clone(), item.is(Kind::Library));
            if !self.may_travel(&item) || !self.items.admits(&item) {
                takes_all = false;
            } else if self.items.merge(item) {
                has_news = true;
                self.has_checked_libraries &= !is_library;
                self.failures.remove(&name);
                self.unapplied.insert(name, now_ms);
            }
        }
        if has_news {
            self.update_digest();
            self.request_save();
        }
        takes_all
    }

    // ---- the effect on this node

    /// Whether [`Shared::unapplied`] has any item.
    #[inline]
    pub fn has_unapplied(&self) -> bool {
        !self.unapplied.is_empty()
    }

    /// The items that wait for [`Shared::note_applied`], each with the time of its arrival.
    pub fn unapplied(&self) -> impl Iterator<Item = (&Item, u64)> {
        self.unapplied.iter().filter_map(|(name, &at_ms)| Some((self.items.get(&name.0)?, at_ms)))
    }

    /// Takes the result of applying an item. A failure goes to the server log and into receipts.
    pub fn note_applied(&mut self, name: &Text, outcome: Result<(), String>) {
        self.unapplied.remove(name);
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

    /// Lets the end of the turn write the file. A node that has never had items needs none.
    pub fn request_save(&mut self) {
        if !self.items.is_empty() {
            (self.file, self.is_due) = (File::Behind, true);
        }
    }

    /// Whether the caller must save [`Shared::to_file`] now, and call [`Shared::note_saved`].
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
        format::encode(&Stored { node, items: self.items.iter().map(|(item, _)| item).collect() })
    }

    /// After a failure, the items stay in effect, and this node tries again.
    pub fn note_saved(&mut self, outcome: Result<(), String>, now_ms: u64) {
        self.is_due = true;
        let Err(error) = outcome else { return self.file = File::Saved };
        let reason = format!("cannot save the shared items: {error}");
        if !self.has_failed() {
            log::error!("This node {reason}. Trying again");
        }
        self.file = File::Failed { reason, retry_ms: now_ms + RETRY_MS };
    }
}
