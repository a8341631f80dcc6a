//! Decides which node serves a request: this node, another node, or no node at the moment. The
//! input is slots and flags. The dispatcher makes them from clients and commands. This file changes
//! nothing.

use super::{Cluster, EndpointType, NodeIndex, State, Viewer};
use crate::keyspace::Slot;
use crate::resp::{Error, Redirect};

/// Properties of a request, without its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Whether the request may write. For EXEC, whether a queued command may write.
    pub write: bool,
    /// Whether the client has sent ASKING, or the command implies it (RESTORE-ASKING).
    pub asking: bool,
    /// Whether the client may read from replicas (READONLY).
    pub readonly: bool,
    /// Whether the request names shard channels instead of keys (SPUBLISH, SSUBSCRIBE,
    /// SUNSUBSCRIBE). For EXEC, whether no queued command names a key.
    pub shard_channels: bool,
    /// Whether the command moves keys between nodes (MIGRATE). Both nodes accept it while the slot
    /// is migrating.
    pub moves_keys: bool,
}

/// Which keys of a request exist on this node. Computed only for open slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Whether at least one key exists on this node.
    pub existing: bool,
    /// Whether at least one key does not exist on this node.
    pub missing: bool,
    /// Whether the request names at least two different keys.
    pub several: bool,
    /// Whether at least one key may be on both nodes (`leaving.rs`).
    pub leaving: bool,
}

impl Census {
    /// For a request that depends on keys which it does not name. They may be on both nodes, so
    /// neither serves the request while the slot is open.
    pub const SPLIT: Census =
        Census { existing: true, missing: true, several: true, leaving: true };
}

/// The node that serves a request, or why no node serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Here,
    /// Another node owns the slot.
    Moved {
        slot: Slot,
        /// The slot's owner.
        node: NodeIndex,
    },
    /// The slot is migrating and the keys are not here. The target node serves this request.
    Ask {
        slot: Slot,
        /// The target node of the migration.
        node: NodeIndex,
    },
    CrossSlot,
    /// The slot is migrating, and only some of the keys are here.
    TryAgain,
    /// The slot of the first key has no owner.
    Unowned,
    Down,
    /// The cluster is down and accepts only reads.
    DownReadOnly,
}

/// The migration state of a slot on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Open {
    Migrating(NodeIndex),
    Importing,
    Closed,
}

impl Cluster {
    /// Whether this node serves every request for one key of this slot. Most requests need only
    /// this fast check. If it is false, [`Cluster::route`] decides.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.state == State::Ok && self.slots.is_stable(slot)
    }

    /// Decides which node serves a request (Redis: getNodeByQuery). `slots` are the slots of all
    /// keys in order. For EXEC, they are the slots of all queued commands.
    pub fn route(
        &self,
        mut slots: impl Iterator<Item = Slot>,
        query: Query,
        census: impl FnOnce() -> Census,
    ) -> Route {
        let Some(slot) = slots.next() else { return Route::Here };
        let Some(owner) = self.slots.owner(slot) else { return Route::Unowned };
        if slots.any(|other| other != slot) {
            return Route::CrossSlot;
        }
        if let Some(down) = self.refuse_when_down(query) {
            return down;
        }
        let open = self.open(slot, owner, query);
        if open != Open::Closed
            && let Some(route) = self.route_open(slot, open, query, census)
        {
            return route;
        }
        if owner == self.myself || self.reads_here(owner, query) && !self.has_left_shard(slot) {
            return Route::Here;
        }
        Route::Moved { slot, node: owner }
    }

    fn refuse_when_down(&self, query: Query) -> Option<Route> {
        let settings = &self.settings;
        match self.state {
            State::Ok => None,
            State::Fail if query.shard_channels => {
                (!settings.allow_pubsubshard_when_down).then_some(Route::Down)
            }
            State::Fail if !settings.allow_reads_when_down => Some(Route::Down),
            // Unlike Redis, this also refuses EXEC with queued writes.
            State::Fail => query.write.then_some(Route::DownReadOnly),
        }
    }

    fn open(&self, slot: Slot, owner: NodeIndex, query: Query) -> Open {
        let is_primary = self.me().is_primary();
        match self.slots.migrating_to(slot) {
            Some(to) if owner == self.myself || self.reads_here(owner, query) => {
                Open::Migrating(to)
            }
            // The slot is given away, but its target may not have taken it yet.
            Some(to) if owner == to && is_primary && !query.shard_channels => Open::Migrating(to),
            _ if self.slots.importing_from(slot).is_some() && is_primary => Open::Importing,
            _ => Open::Closed,
        }
    }

    /// Decides which node serves a request for an open slot. None means the slot's owner.
    fn route_open(
        &self,
        slot: Slot,
        open: Open,
        query: Query,
        census: impl FnOnce() -> Census,
    ) -> Option<Route> {
        if query.moves_keys {
            return Some(Route::Here);
        }
        // Shard channels stay at the owner until the migration ends.
        let keys = if query.shard_channels { Census::default() } else { census() };
        match open {
            Open::Migrating(_) if keys.leaving || keys.missing && keys.existing => {
                Some(Route::TryAgain)
            }
            // SETSLOT accepts this node itself as the target.
            Open::Migrating(node) if node == self.myself => None,
            Open::Migrating(node) if keys.missing => Some(Route::Ask { slot, node }),
            Open::Importing if keys.leaving => Some(Route::TryAgain),
            Open::Importing if !query.asking => None,
            // ASK names one key. The source may still roll back any other (`leaving.rs`).
            Open::Importing if keys.several && (keys.missing || self.has_members()) => {
                Some(Route::TryAgain)
            }
            Open::Importing => Some(Route::Here),
            Open::Migrating(_) | Open::Closed => None,
        }
    }

    /// Whether this node is a replica of the owner and may serve the request.
    fn reads_here(&self, owner: NodeIndex, query: Query) -> bool {
        let me = self.me();
        (query.readonly || query.shard_channels)
            && !query.write
            && me.is_replica()
            && me.replica_of == Some(owner)
    }

    /// Whether the log has taken a slot from this replica's shard without naming the new owner.
    fn has_left_shard(&self, slot: Slot) -> bool {
        self.has_members() && self.slots.unclaimed.contains(slot)
    }

    /// The host in redirects to a node (Redis: getPreferredEndpoint). Empty if clients must use the
    /// host that they are connected to.
    pub fn endpoint(&self, node: NodeIndex, viewer: Viewer) -> &str {
        let node = &self.nodes[node];
        match self.settings.preferred_endpoint {
            EndpointType::Ip => node.client_ip(viewer),
            EndpointType::Hostname if node.hostname.is_empty() => UNKNOWN_HOSTNAME,
            EndpointType::Hostname => &node.hostname,
            EndpointType::Unknown => "",
        }
    }

    /// The error for a request that this node does not serve. `None` if this node serves the
    /// request.
    #[cold]
    pub fn refusal(&self, route: Route, viewer: Viewer) -> Option<Error> {
        let redirect = |slot: Slot, node| Redirect {
            slot: slot.0,
            endpoint: self.endpoint(node, viewer).into(),
            port: self.nodes[node].client_port(viewer.tls),
        };
        match route {
            Route::Here => None,
            Route::Moved { slot, node } => Some(Error::Moved(redirect(slot, node))),
            Route::Ask { slot, node } => Some(Error::Ask(redirect(slot, node))),
            Route::CrossSlot => Some(Error::CrossSlot),
            Route::TryAgain => Some(Error::TryAgain),
            Route::Unowned => Some(Error::SlotNotServed),
            Route::Down => Some(Error::ClusterDown),
            Route::DownReadOnly => Some(Error::ClusterDownReadOnly),
        }
    }
}

/// Redirects use this placeholder if host names are preferred but the target has none.
pub const UNKNOWN_HOSTNAME: &str = "?";

#[cfg(test)]
mod tests;
