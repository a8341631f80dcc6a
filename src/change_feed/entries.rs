//! The entries that the change feed writes to the log, and the state that they describe.
//!
//! Like the entries of a shard (`cluster::entries`), they travel as the argument of a PING, which
//! Redis ignores, and thus reach the replicas and the AOF in order with the writes. Unlike those,
//! they also exist outside a cluster. A snapshot begins with entries that recreate the state, so
//! the state is known before the first key is loaded.

use base::format;
use engine::core::Core;
use serde::{Deserialize, Serialize};
use storage::log::Log;

use super::lineage::{LineageLogEntry, LoggedLineage};
use super::standby::{RoleChanges, SlotRoles};
use crate::FEED;

/// The prefix that distinguishes an entry from any other argument of PING.
const PREFIX: &[u8] = b"feed-entry ";

/// A change of the [`LoggedFeedState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedEntry {
    Lineage(LineageLogEntry),
    /// Replaces the roles of some slots.
    Roles(RoleChanges),
}

impl FeedEntry {
    /// Encodes this entry as the argument of a PING.
    pub fn to_text(&self) -> Vec<u8> {
        [PREFIX, &format::encode(self)].concat()
    }

    /// The inverse of [`FeedEntry::to_text`]. Returns `None` for any other argument of PING.
    pub fn parse(text: &[u8]) -> Option<Result<FeedEntry, format::Error>> {
        text.strip_prefix(PREFIX).map(format::decode)
    }
}

/// The state that belongs to the data. It returns to its default when the data is replaced, but
/// survives FLUSHALL.
#[derive(Debug, Default)]
pub struct LoggedFeedState {
    pub lineage: LoggedLineage,
    pub roles: SlotRoles,
}

impl LoggedFeedState {
    /// Applies an entry that this node writes, receives from its primary, or loads.
    pub fn apply(&mut self, entry: FeedEntry) {
        match entry {
            FeedEntry::Lineage(entry) => self.lineage.apply(entry),
            FeedEntry::Roles(roles) => self.roles.apply(&roles),
        }
    }

    /// The entries that recreate this state. There are none if the feed has never been used.
    pub fn snapshot(&self) -> Vec<FeedEntry> {
        let mut entries = Vec::from_iter(self.lineage.snapshot().map(FeedEntry::Lineage));
        let roles = self.roles.snapshot();
        if !roles.is_empty() {
            entries.push(FeedEntry::Roles(roles));
        }
        entries
    }
}

/// Applies an entry on a primary, and adds it to the running execution unit.
pub fn propagate(core: &mut Core, entry: FeedEntry) {
    push(core, &entry);
    core.plugins[FEED].logged.apply(entry);
    core.plugins.update_rules();
}

/// Adds an entry to the running execution unit, without applying it.
pub(super) fn push(core: &mut Core, entry: &FeedEntry) {
    core.propagate_deletions();
    if push_to(&mut core.log, entry) {
        core.durability.note_unread_change();
    }
}

/// Like [`push`], for a caller that has only the log. Returns false if nothing is logged.
pub(super) fn push_to(log: &mut Log, entry: &FeedEntry) -> bool {
    if !log.is_wanted() || log.is_mirroring() {
        return false;
    }

    // Any database will do, and this one needs no SELECT.
    let db = log.selected_db().unwrap_or(0);
    log.push(db, [&b"PING"[..], &entry.to_text()].into_iter());
    true
}

/// Applies the argument of a PING from the primary or the AOF, if it is an entry. Fails if the
/// entry is corrupt or comes from a newer release.
pub fn replay(core: &mut Core, text: &[u8]) -> Result<(), format::Error> {
    if let Some(entry) = FeedEntry::parse(text) {
        core.plugins[FEED].logged.apply(entry?);
        core.plugins.update_rules();
    }
    Ok(())
}
