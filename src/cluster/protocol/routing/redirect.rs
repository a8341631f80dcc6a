//! Decides whether a request is served by this node, redirected to another one, or cannot be served
//! at the moment. The inputs are slots and flags, which the dispatcher extracts from the client and
//! the command. Nothing in this file changes any state.
//!
//! A slot is *open* while it is MIGRATING or IMPORTING. A new owner serves a slot only once it has
//! *accepted* it, that is, logged that it has the keys (`consensus::slot_map`). *Quorum mode* means
//! that `min-replicas-to-ack` is in effect.

use base::resp::{Error, Redirect};
use base::slots::Slot;
use consensus::slot_map::{ShardRoute, SlotStatus};

use crate::protocol::routing::{OpenSlotPeer, SlotRow};
use crate::protocol::{
    ClientTransport, ClusterSettings, ClusterState, EndpointType, Leaders, NodeIndex, Nodes, Role,
    Routing, ShardId, SlotStates,
};

/// Properties of a request, without its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteRequest {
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
pub struct KeyPresence {
    /// Whether at least one key exists on this node.
    pub existing: bool,
    /// Whether at least one key does not exist on this node.
    pub missing: bool,
    /// Whether the request names at least two different keys.
    pub several: bool,
    /// Whether at least one key is in flight, and so may exist on both nodes (`in_flight.rs`).
    pub in_flight: bool,
}

impl KeyPresence {
    /// For a request that depends on keys that it does not name. Those may be spread over both
    /// nodes, so neither serves the request while the slot is open.
    pub const SPLIT: KeyPresence =
        KeyPresence { existing: true, missing: true, several: true, in_flight: true };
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
    /// The slot of the first key has no owner, or its owner has not accepted it yet.
    Unowned,
    Down,
    /// The cluster is down and accepts only reads.
    DownReadOnly,
}

/// The migration state of a slot on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenState {
    Migrating(NodeIndex),
    Importing,
    Closed,
}

/// A read-only view of the cluster that routes requests.
#[derive(Clone, Copy)]
pub struct Router<'a> {
    pub settings: &'a ClusterSettings,
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub role: &'a Role,
    pub slot_states: &'a SlotStates,
    pub routing: &'a Routing,
}

impl<'a> Router<'a> {
    /// Decides which node serves a request (Redis: getNodeByQuery). `slots` are the slots of all
    /// keys in order. For EXEC, they are the slots of all queued commands.
    ///
    /// `presence` looks up the keys, so it is called only if the slot is open.
    pub fn route(
        &self,
        mut slots: impl Iterator<Item = Slot>,
        request: RouteRequest,
        presence: impl FnOnce() -> KeyPresence,
    ) -> Route {
        let Some(slot) = slots.next() else { return Route::Here };
        let Some(owner) = self.routing.slots().owner(slot) else { return Route::Unowned };
        if slots.any(|other| other != slot) {
            return Route::CrossSlot;
        }

        if let Some(down) = self.refuse_when_down(request) {
            return down;
        }
        if owner == self.nodes.myself() && !self.routing.slots().is_served(slot) {
            return Route::Unowned;
        }

        let open = self.open(slot, owner, request);
        if open != OpenState::Closed
            && let Some(route) = self.route_open(slot, open, request, presence)
        {
            return route;
        }

        if owner == self.nodes.myself()
            || (self.reads_here(owner, request) && !self.slot_states.state(slot).is_hidden())
        {
            return Route::Here;
        }
        Route::Moved { slot, node: owner }
    }

    /// The refusal for a request that is not allowed while the cluster is down, if it is down.
    fn refuse_when_down(&self, request: RouteRequest) -> Option<Route> {
        let settings = self.settings;
        match self.routing.state() {
            ClusterState::Ok => None,
            ClusterState::Fail if request.shard_channels => {
                (!settings.allow_pubsubshard_when_down).then_some(Route::Down)
            }
            ClusterState::Fail if !settings.allow_reads_when_down => Some(Route::Down),
            // Unlike Redis, this also refuses EXEC with queued writes.
            ClusterState::Fail => request.write.then_some(Route::DownReadOnly),
        }
    }

    /// The migration state of `slot` as it applies to this request. A replica treats a slot as
    /// migrating for the reads that it may serve, but never as importing.
    fn open(&self, slot: Slot, owner: NodeIndex, request: RouteRequest) -> OpenState {
        let is_primary = self.nodes.me().is_primary();
        match self.routing.slots().migrating_to(slot) {
            Some(to) if owner == self.nodes.myself() || self.reads_here(owner, request) => {
                OpenState::Migrating(to)
            }
            _ if self.routing.slots().importing_from(slot).is_some() && is_primary => {
                OpenState::Importing
            }
            _ => OpenState::Closed,
        }
    }

    /// Routes a request for an open slot. `None` means that it goes to the slot's owner as usual.
    fn route_open(
        &self,
        slot: Slot,
        open: OpenState,
        request: RouteRequest,
        presence: impl FnOnce() -> KeyPresence,
    ) -> Option<Route> {
        if request.moves_keys {
            return Some(Route::Here);
        }

        // Shard channels stay with the owner until the migration ends.
        let keys = if request.shard_channels { KeyPresence::default() } else { presence() };
        match open {
            OpenState::Migrating(_) if keys.in_flight || (keys.missing && keys.existing) => {
                Some(Route::TryAgain)
            }
            OpenState::Migrating(node) if keys.missing => Some(Route::Ask { slot, node }),
            OpenState::Importing if keys.in_flight => Some(Route::TryAgain),
            OpenState::Importing if !request.asking => None,
            // An ASK redirect applies to one key only. In quorum mode, the source may still roll
            // back any of the others (`in_flight.rs`).
            OpenState::Importing if keys.several && (keys.missing || self.role.has_members()) => {
                Some(Route::TryAgain)
            }
            OpenState::Importing => Some(Route::Here),
            OpenState::Migrating(_) | OpenState::Closed => None,
        }
    }

    /// Whether this node is a replica of the owner and may serve the request.
    fn reads_here(&self, owner: NodeIndex, request: RouteRequest) -> bool {
        let me = self.nodes.me();
        (request.readonly || request.shard_channels)
            && !request.write
            && me.is_replica()
            && me.replica_of == Some(owner)
    }

    /// Whether this primary, outside quorum mode, has heard of a newer term in its shard but does
    /// not know the winner yet.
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
    pub fn endpoint(&self, node: NodeIndex, viewer: ClientTransport) -> &'a str {
        let node = &self.nodes[node];
        match self.settings.preferred_endpoint {
            EndpointType::Ip => node.client_ip(viewer),
            EndpointType::Hostname if node.hostname.is_empty() => UNKNOWN_HOSTNAME,
            EndpointType::Hostname => &node.hostname,
            EndpointType::Unknown => "",
        }
    }

    /// The error reply for a request that this node does not serve, or `None` if it does.
    #[cold]
    pub fn refusal(&self, route: Route, viewer: ClientTransport) -> Option<Error> {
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

    /// Derives a slot's row from its status in the map. `is_replaced` is the result of
    /// [`Router::is_replaced`]; such a primary must not serve.
    pub(super) fn row_of(&self, status: &SlotStatus<ShardId>, is_replaced: bool) -> SlotRow {
        let me = self.nodes.me().shard;
        let (owner, open) = match status.route {
            ShardRoute::Unassigned => (None, None),
            ShardRoute::Local | ShardRoute::Waiting => (Some(me), None),
            ShardRoute::Migrating { to } => {
                (Some(me), self.other_end(to).map(OpenSlotPeer::MigratingTo))
            }
            ShardRoute::Importing { from, owner } => {
                (owner, self.other_end(from).map(OpenSlotPeer::ImportingFrom))
            }
            ShardRoute::Remote(owner) => (Some(owner), None),
        };

        let is_accepted = match status.route {
            ShardRoute::Local => true,
            // If the target is unknown, requests for missing keys could not be redirected.
            ShardRoute::Migrating { to } => open.is_some() || to == me,
            _ => false,
        };

        let is_in_shard = owner == Some(me);
        let owner = owner.and_then(|shard| self.leaders.primary(shard));
        let source_shard = status.newest.and_then(|newest| newest.migration_source());
        let source = source_shard.and_then(|shard| self.leaders.primary(shard));
        let is_served = is_accepted && owner == Some(self.nodes.myself()) && !is_replaced;
        let is_offered = status.newest.is_some_and(|newest| newest.is_offer());
        SlotRow { owner, voter: source.or(owner), open, is_in_shard, is_offered, is_served }
    }

    /// The node to show as the peer of an open slot. `None` if `shard` is unknown, or is this
    /// node's own shard, which is how the slot map marks a slot with keys after DELSLOTS.
    fn other_end(&self, shard: ShardId) -> Option<NodeIndex> {
        if shard == self.nodes.me().shard { None } else { self.leaders.any_node(shard) }
    }
}

/// Redirects use this placeholder if host names are preferred but the target has none.
pub const UNKNOWN_HOSTNAME: &str = "?";

#[cfg(test)]
mod tests;
