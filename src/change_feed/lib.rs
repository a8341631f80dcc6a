//! The change feed exposes the replication log as a stream that a client can resume.
//!
//! | file | purpose |
//! |---|---|
//! | `command/` | CHANGES READ: collects sections from the shards, filters them, and replies |
//! | `entries.rs` | the feed's own log entries, and the state that they describe |
//! | `lineage/` | which positions are ancestors of the data, across failovers and migrations |
//! | `plugin.rs` | what the event loop, the engine and persistence call |
//! | `reader/` | retains the log, and turns it and snapshots into sections |
//! | `standby/` | applies the feed of another deployment |
//! | `wire/` | the formats that nodes, followers and archives share |
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod command;
pub mod entries;
pub mod lineage;
mod plugin;
pub mod reader;
pub mod standby;
pub mod wire;

use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;
use engine::core::plugin::StateKey;

pub use self::entries::{FeedEntry, LoggedFeedState};
pub use self::plugin::ChangeFeedPlugin;

/// Selects the state of the change feed in `Core::plugins`.
pub const FEED: StateKey<ChangeFeed> = StateKey::NEW;

/// The state of the change feed on one node.
#[derive(Default)]
pub struct ChangeFeed {
    /// The part that is replicated, saved and replaced together with the keys.
    pub logged: LoggedFeedState,
    pub lineage_writer: lineage::LineageWriter,
    pub reader: reader::FeedReader,
    pub reads: command::FeedReads,
    pub standby: standby::Standby,
}

/// This node's `cluster-databases`, or `None` for a single node or a failover group.
fn own_sharded_databases(core: &Core) -> Option<usize> {
    if core.keyspace.is_cluster() { Some(core.keyspace.sharded_databases()) } else { None }
}

/// The number of slots that have a value.
fn count<T>(slots: &RangeMap<T>) -> usize {
    slots.iter().map(|(span, _)| span.count()).sum()
}

/// The slots that have a value.
fn slots_of<T>(map: &RangeMap<T>) -> Slots {
    map.select(|_| true)
}
