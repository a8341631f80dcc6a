//! Redis's rules for slot ownership, which apply in a cluster that includes Redis or Valkey nodes.
//!
//! Such a *foreign* node has no slot map. A foreign primary claims its slots in every heartbeat,
//! and the claim with the higher config epoch wins. A node that claims slots with an outdated epoch
//! is sent an UPDATE.
//!
//! This module translates foreign claims into slot map versions, and this node's accepts into
//! claims (invariant 11 of `slot_map/`). Config epochs are maintained as in Redis in every cluster,
//! because a foreign node may join at any time.
//!
//! In the slot map, each change of ownership is a *version*, and an *accept* is the version with
//! which a shard starts to serve a slot. Its *force epoch* is the part that is compared with config
//! epochs. A cluster with foreign nodes is called *mixed*.

mod claims;
mod program;

use consensus::slot_map::{SlotMapContext, Slots};

pub(super) use self::claims::{on_update, process_claims};
pub use self::program::PeerSoftware;
use crate::protocol::slot_states::{to_set, to_slots};
use crate::protocol::wire::{PacketBody, PacketHeader};
use crate::protocol::{
    Leaders, NodeIndex, Nodes, Routing, ServiceState, ShardId, SlotSet, SlotStates,
};

/// A read-only view of the cluster that applies Redis's rules.
#[derive(Clone, Copy)]
pub(crate) struct RedisRules<'a> {
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
}

impl RedisRules<'_> {
    // ---- what this node claims

    /// The slots to put in the header of this node's packets. `primary` is this node or its
    /// primary.
    pub(crate) fn claimed_slots(&self, primary: NodeIndex) -> SlotSet {
        let map = self.slot_states.map();
        if !self.leaders.is_mixed() {
            self.routing.slots().owned_by(primary).cloned().unwrap_or_default()
        } else if map.is_primary() {
            to_set(&self.with_epochs(|cx| map.claimed(cx)))
        } else if self.nodes.me().is_primary() {
            to_set(&map.claimed_before(self.nodes.me().config_epoch.0))
        } else {
            self.slot_states.select(|state| state.service == ServiceState::Served)
        }
    }

    /// Whether `claimed` is missing a slot that this primary owns. This happens after a change of
    /// the config epoch, because the primary only claims a slot again once it has committed a new
    /// version of it.
    ///
    /// A heartbeat with such a partial claim can make Redis lose keys:
    ///
    /// 1. Redis marks the missing slots as unclaimed, which lets any node win them.
    /// 2. Redis skips later claims that match its slot table, so the marks are never cleared.
    /// 3. Before 7.2.4, Redis keeps the mark even when it imports the slot. A delayed heartbeat
    ///    from the source then takes the slot back, and Redis deletes the keys.
    pub(crate) fn is_partial_claim(&self, claimed: &SlotSet) -> bool {
        let owned = || self.routing.slots().owned_by(self.nodes.myself());
        self.leaders.is_mixed() && owned().is_some_and(|owned| !owned.is_subset(claimed))
    }

    /// Whether this primary has accepted a slot with a force epoch above its config epoch.
    pub(crate) fn lacks_config_epoch(&self) -> bool {
        let map = self.slot_states.map();
        self.leaders.is_mixed() && self.with_epochs(|cx| map.lacks_config_epoch(cx))
    }

    /// Runs `call` with a minimal context, for the queries about claims that need only the config
    /// epoch.
    fn with_epochs<R>(&self, call: impl FnOnce(&SlotMapContext<'_, ShardId>) -> R) -> R {
        call(&SlotMapContext {
            peers: &Default::default(),
            occupied: &|_| Slots::default(),
            has_lease: false,
            is_cluster_up: false,
            knows_foreign_node: true,
            config_epoch: self.nodes.me().config_epoch.0,
            others_epoch: self.leaders.current_epoch().0,
        })
    }

    // ---- what other nodes claim

    /// Determines the shard of a foreign node whose heartbeat has named the shard `announced`.
    /// Returns `None` if the node is not foreign.
    ///
    /// The shard IDs of Redis 7.2 are unreliable: a replica may name a different shard than its
    /// primary, and after CLUSTER RESET SOFT two unrelated primaries share an ID. Roles and claims
    /// therefore take precedence. A primary whose shard ID is already in use gets its node ID as
    /// its shard ID.
    pub(crate) fn shard_of_foreign(
        &self,
        sender: NodeIndex,
        announced: Option<ShardId>,
        header: &PacketHeader,
    ) -> Option<ShardId> {
        let node = &self.nodes[sender];
        if !node.is_foreign() {
            return None;
        }
        if node.is_replica() {
            let of_primary = node.replica_of.map(|primary| self.nodes[primary].shard);
            return of_primary.or(announced).or(Some(node.shard));
        }

        let claims_slots_of = |shard| {
            let primary = self.leaders.primary(shard);
            let owned = primary.and_then(|primary| self.routing.slots().owned_by(primary));
            owned.is_some_and(|owned| owned.intersects(&header.slots))
        };
        let id_from_node = ShardId::of_node(node.id);
        if node.shard == id_from_node || claims_slots_of(node.shard) {
            return Some(node.shard);
        }

        let wanted = announced.unwrap_or(node.shard);
        let is_in_use = self.leaders.primary(wanted).is_some_and(|primary| primary != sender);
        Some(if is_in_use && !claims_slots_of(wanted) { id_from_node } else { wanted })
    }

    /// Returns the UPDATE to send if the sender claims a slot whose owner has a higher config
    /// epoch. Between two redis-rust shards no UPDATE is needed, because the slot map resolves the
    /// conflict.
    pub(crate) fn update_for(
        &self,
        sender: NodeIndex,
        header: &PacketHeader,
    ) -> Option<PacketBody<'static>> {
        let primary = self.nodes.primary_of(sender).unwrap_or(sender);
        // Foreign voters reject a replica that does not know its failed primary's latest epoch.
        let is_candidate = primary != sender && self.nodes[primary].has_failed();
        let is_newer = |&owner: &NodeIndex| {
            let node = &self.nodes[owner];
            let needs_update = if owner == primary {
                is_candidate
            } else {
                header.extra.is_none() || node.is_foreign()
            };
            needs_update && node.config_epoch > header.config_epoch
        };
        let owners = self.leaders.primaries().map(|(_, owner)| owner).filter(is_newer);
        let is_contested = |&owner: &NodeIndex| {
            self.routing
                .slots()
                .owned_by(owner)
                .is_some_and(|owned| owned.intersects(&header.slots))
        };

        for owner in owners.filter(is_contested) {
            let node = self.nodes[owner].id;
            let config_epoch = self.nodes[owner].config_epoch;
            let slots = self.slots_under_epoch(owner);
            if slots.intersects(&header.slots) {
                log::debug!(
                    "Node {} has old slots configuration, sending an UPDATE message about {node}",
                    header.sender
                );
                return Some(PacketBody::Update { node, config_epoch, slots });
            }
        }
        None
    }

    /// The slots that a primary is known to claim under its current config epoch. If an UPDATE
    /// included older slots, two nodes could each believe forever that the other owns a slot.
    fn slots_under_epoch(&self, owner: NodeIndex) -> SlotSet {
        let shard = self.nodes[owner].shard;
        let epoch = self.nodes[owner].config_epoch.0;
        let owned = to_slots(&self.routing.slots().owned_by(owner).cloned().unwrap_or_default());

        to_set(&self.slot_states.map().statuses(&owned).select(|status| {
            let is_current = status.newest.is_some_and(|version| {
                version.owner == shard && version.force_epoch >= epoch && !version.is_offer()
            });
            is_current && status.view.is_none()
        }))
    }

    /// Rejects a foreign candidate that would take a slot from an owner with a higher config epoch.
    /// A redis-rust candidate is not checked, because it receives the slot map with the vote.
    pub fn check_claims(&self, header: &PacketHeader) -> Result<(), String> {
        if header.extra.is_some() {
            return Ok(());
        }

        let asked = header.config_epoch;
        let unclaimed = self.slot_states.unclaimed_slots();
        for slot in header.slots.iter().filter(|&slot| !unclaimed.contains(slot)) {
            let owner = self.routing.slots().owner(slot);
            let epoch = owner.map_or(asked, |owner| self.nodes[owner].config_epoch);
            if epoch > asked {
                return Err(format!("slot {} epoch ({epoch}) > reqEpoch ({asked})", slot.0));
            }
        }
        Ok(())
    }
}
