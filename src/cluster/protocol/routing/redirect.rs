//! Decides which node serves a request: this node, another node, or no node at the moment. The
//! input is slots and flags. The dispatcher makes them from clients and commands. This file changes
//! nothing.

use base::resp::{Error, Redirect};
use base::slots::Slot;
use consensus::slot_map::{self, Kind, Status};

use super::table;
use crate::protocol::routing::Row;
use crate::protocol::{
    EndpointType, Leaders, NodeIndex, Nodes, Role, Routing, Settings, ShardId, SlotStates, State,
    Viewer,
};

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
    /// The slot of the first key has no owner, or its owner has not taken it yet.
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

/// Routes requests, as this node sees the cluster at one moment.
#[derive(Clone, Copy)]
pub struct Router<'a> {
    pub settings: &'a Settings,
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub role: &'a Role,
    pub slot_states: &'a SlotStates,
    pub routing: &'a Routing,
}

impl<'a> Router<'a> {
    /// Decides which node serves a request (Redis: getNodeByQuery). `slots` are the slots of all
    /// keys in order. For EXEC, they are the slots of all queued commands.
    pub fn route(
        &self,
        mut slots: impl Iterator<Item = Slot>,
        query: Query,
        census: impl FnOnce() -> Census,
    ) -> Route {
        let Some(slot) = slots.next() else { return Route::Here };
        let Some(owner) = self.routing.slots().owner(slot) else { return Route::Unowned };
        if slots.any(|other| other != slot) {
            return Route::CrossSlot;
        }
        if let Some(down) = self.refuse_when_down(query) {
            return down;
        }
        if owner == self.nodes.myself() && !self.routing.slots().is_served(slot) {
            return Route::Unowned;
        }
        let open = self.open(slot, owner, query);
        if open != Open::Closed
            && let Some(route) = self.route_open(slot, open, query, census)
        {
            return route;
        }
        if owner == self.nodes.myself()
            || self.reads_here(owner, query) && !self.slot_states.state(slot).is_hidden()
        {
            return Route::Here;
        }
        Route::Moved { slot, node: owner }
    }

    fn refuse_when_down(&self, query: Query) -> Option<Route> {
        let settings = self.settings;
        match self.routing.state() {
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
        let is_primary = self.nodes.me().is_primary();
        match self.routing.slots().migrating_to(slot) {
            Some(to) if owner == self.nodes.myself() || self.reads_here(owner, query) => {
                Open::Migrating(to)
            }
            _ if self.routing.slots().importing_from(slot).is_some() && is_primary => {
                Open::Importing
            }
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
            Open::Migrating(node) if keys.missing => Some(Route::Ask { slot, node }),
            Open::Importing if keys.leaving => Some(Route::TryAgain),
            Open::Importing if !query.asking => None,
            // ASK names one key. The source may still roll back any other (`leaving.rs`).
            Open::Importing if keys.several && (keys.missing || self.role.has_members()) => {
                Some(Route::TryAgain)
            }
            Open::Importing => Some(Route::Here),
            Open::Migrating(_) | Open::Closed => None,
        }
    }

    /// Whether this node is a replica of the owner and may serve the request.
    fn reads_here(&self, owner: NodeIndex, query: Query) -> bool {
        let me = self.nodes.me();
        (query.readonly || query.shard_channels)
            && !query.write
            && me.is_replica()
            && me.replica_of == Some(owner)
    }

    /// Whether this primary without members has heard of a newer term, but not of its winner.
    pub fn is_replaced(&self) -> bool {
        let known = self.slot_states.map().terms().of(self.nodes.me().shard);
        self.nodes.me().is_primary()
            && !self.role.has_members()
            && known > self.leaders.term_epoch_of(self.nodes.myself(), self.nodes)
    }

    /// Whether this node or its primary owns a slot.
    pub fn is_in_shard(&self, slot: Slot) -> bool {
        let primary = self.nodes.primary_of(self.nodes.myself());
        primary.is_some() && self.routing.slots().owner(slot) == primary
    }

    /// The host in redirects to a node (Redis: getPreferredEndpoint). Empty if clients must use the
    /// host that they are connected to.
    pub fn endpoint(&self, node: NodeIndex, viewer: Viewer) -> &'a str {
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

    // ---- the slot table

    /// The row for a slot of the map. `is_replaced` is whether this primary must not serve.
    pub(super) fn row_of(&self, status: &Status<ShardId>, is_replaced: bool) -> Row {
        let me = self.nodes.me().shard;
        let (owner, open) = match status.route {
            slot_map::Route::Unassigned => (None, None),
            slot_map::Route::Local | slot_map::Route::Waiting => (Some(me), None),
            slot_map::Route::Migrating { to } => {
                (Some(me), self.other_end(to).map(table::Open::MigratingTo))
            }
            slot_map::Route::Importing { from, owner } => {
                (owner, self.other_end(from).map(table::Open::ImportingFrom))
            }
            slot_map::Route::Remote(owner) => (Some(owner), None),
        };
        let is_taken = match status.route {
            slot_map::Route::Local => true,
            // Without a known target, no request for a missing key could get its ASK.
            slot_map::Route::Migrating { to } => open.is_some() || to == me,
            _ => false,
        };
        let is_in_shard = owner == Some(me);
        let owner = owner.and_then(|it| self.leaders.primary(it));
        let keeper =
            status.newest.and_then(|it| it.keeper()).and_then(|it| self.leaders.primary(it));
        let is_served = is_taken && owner == Some(self.nodes.myself()) && !is_replaced;
        let is_given = status.newest.is_some_and(|it| matches!(it.kind, Kind::Give { .. }));
        Row { owner, voter: keeper.or(owner), open, is_in_shard, is_given, is_served }
    }

    fn other_end(&self, shard: ShardId) -> Option<NodeIndex> {
        if shard == self.nodes.me().shard { None } else { self.leaders.any_node(shard) }
    }
}

/// Redirects use this placeholder if host names are preferred but the target has none.
pub const UNKNOWN_HOSTNAME: &str = "?";

#[cfg(test)]
mod tests;
