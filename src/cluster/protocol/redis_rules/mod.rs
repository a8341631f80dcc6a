//! The rules of Redis for the owners of slots, in a cluster with nodes of Redis or Valkey. Such a
//! *foreign* node has no slot map. Its primary claims slots in each heartbeat, and the claim with
//! the greater config epoch wins. A node that claims slots with an old epoch gets an UPDATE.
//!
//! This folder turns foreign claims into versions of the slot map, and takes into claims
//! (invariant 11 of `slot_map/`). Config epochs change as in Redis in all clusters, because a
//! foreign node may join at any time.

mod claims;
mod program;

use consensus::slot_map::Context;
use consensus::slot_map::Slots;

pub(super) use self::claims::{on_update, process_claims};
pub use self::program::Program;
use crate::protocol::slot_states::{to_set, to_slots};
use crate::protocol::wire::{Body, Header};
use crate::protocol::{Leaders, NodeIndex, Nodes, Routing, Service, ShardId, SlotSet, SlotStates};

/// The rules of Redis, applied to the cluster as this node sees it at one moment.
#[derive(Clone, Copy)]
pub(crate) struct RedisRules<'a> {
    pub nodes: &'a Nodes,
    pub leaders: &'a Leaders,
    pub routing: &'a Routing,
    pub slot_states: &'a SlotStates,
}

impl RedisRules<'_> {
    // ---- what this node claims

    /// The slots in the header of this node's packets. `primary` is this node or its primary.
    pub(crate) fn claimed_slots(&self, primary: NodeIndex) -> SlotSet {
        let map = self.slot_states.map();
        if !self.leaders.is_mixed() {
            self.routing.slots().owned_by(primary).cloned().unwrap_or_default()
        } else if map.is_primary() {
            to_set(&self.with_epochs(|cx| map.claimed(cx)))
        } else if self.nodes.me().is_primary() {
            to_set(&map.claimed_before(self.nodes.me().config_epoch.0))
        } else {
            self.slot_states.select(|state| state.service == Service::Served)
        }
    }

    /// Whether `claimed` lacks a slot that this primary owns. With a new config epoch, a primary
    /// claims a slot only after it has committed a new version of the slot.
    ///
    /// A heartbeat with a partial claim can lose keys in Redis:
    ///
    /// 1. Redis marks the missing slots as unclaimed. Any node can win a marked slot.
    /// 2. Redis skips later claims that agree with its slot table. So the marks stay.
    /// 3. Redis before 7.2.4 keeps a mark even when it imports the slot. A late heartbeat of the
    ///    source then takes the slot back, and Redis deletes the keys.
    pub(crate) fn is_partial_claim(&self, claimed: &SlotSet) -> bool {
        let owned = || self.routing.slots().owned_by(self.nodes.myself());
        self.leaders.is_mixed() && owned().is_some_and(|owned| !owned.is_subset(claimed))
    }

    /// Whether a take of this primary has a greater number than its config epoch.
    pub(crate) fn lacks_config_epoch(&self) -> bool {
        let map = self.slot_states.map();
        self.leaders.is_mixed() && self.with_epochs(|cx| map.lacks_config_epoch(cx))
    }

    /// Lends a context for the questions about claims, which need only the config epoch.
    fn with_epochs<R>(&self, call: impl FnOnce(&Context<'_, ShardId>) -> R) -> R {
        call(&Context {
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

    /// The shard of a foreign node, after its heartbeat has named `announced`. `None` for others.
    ///
    /// The shard IDs of Redis 7.2 are not reliable. A replica may name another shard than its
    /// primary, and after CLUSTER RESET SOFT two unrelated primaries have the same ID. So roles and
    /// claims decide. A primary whose ID is in use gets its node ID as the ID of its shard.
    pub(crate) fn shard_of_foreign(
        &self,
        sender: NodeIndex,
        announced: Option<ShardId>,
        header: &Header,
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
            let owned =
                self.leaders.primary(shard).and_then(|it| self.routing.slots().owned_by(it));
            owned.is_some_and(|owned| owned.intersects(&header.slots))
        };
        let own = ShardId::of_node(node.id);
        if node.shard == own || claims_slots_of(node.shard) {
            return Some(node.shard);
        }
        let wanted = announced.unwrap_or(node.shard);
        let is_in_use = self.leaders.primary(wanted).is_some_and(|primary| primary != sender);
        Some(if is_in_use && !claims_slots_of(wanted) { own } else { wanted })
    }

    /// The UPDATE to send if the sender claims a slot whose owner has a greater config epoch.
    /// Between two shards of this program, the slot map does that.
    pub(crate) fn update_for(&self, sender: NodeIndex, header: &Header) -> Option<Body<'static>> {
        let primary = self.nodes.primary_of(sender).unwrap_or(sender);
        // Foreign voters refuse a replica that lacks the last epoch of its failed primary.
        let is_candidate = primary != sender && self.nodes[primary].has_failed();
        let is_newer = |&owner: &NodeIndex| {
            let node = &self.nodes[owner];
            let needs_update = match owner == primary {
                true => is_candidate,
                false => header.extra.is_none() || node.is_foreign(),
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
            let (node, config_epoch) = (self.nodes[owner].id, self.nodes[owner].config_epoch);
            let slots = self.slots_under_epoch(owner);
            if slots.intersects(&header.slots) {
                log::debug!(
                    "Node {} has old slots configuration, sending an UPDATE message about {node}",
                    header.sender
                );
                return Some(Body::Update { node, config_epoch, slots });
            }
        }
        None
    }

    /// The slots that a primary is known to claim with its present config epoch. With older slots
    /// in an UPDATE, two nodes could each believe for ever that the other owns a slot.
    fn slots_under_epoch(&self, owner: NodeIndex) -> SlotSet {
        let (shard, epoch) = (self.nodes[owner].shard, self.nodes[owner].config_epoch.0);
        let owned = to_slots(&self.routing.slots().owned_by(owner).cloned().unwrap_or_default());
        to_set(&self.slot_states.map().statuses(&owned).select(|status| {
            let is_current = status.newest.is_some_and(|version| {
                let is_give = matches!(version.kind, consensus::slot_map::Kind::Give { .. });
                version.owner == shard && version.forces >= epoch && !is_give
            });
            is_current && status.view.is_none()
        }))
    }

    /// Refuses a foreign candidate that would take a slot from an owner with a greater epoch. A
    /// candidate of this program gets the slot map with the vote instead.
    pub fn check_claims(&self, header: &Header) -> Result<(), String> {
        if header.extra.is_some() {
            return Ok(());
        }
        let (asked, unclaimed) = (header.config_epoch, self.slot_states.unclaimed_slots());
        for slot in header.slots.iter().filter(|&slot| !unclaimed.contains(slot)) {
            let epoch =
                self.routing.slots().owner(slot).map_or(asked, |it| self.nodes[it].config_epoch);
            if epoch > asked {
                return Err(format!("slot {} epoch ({epoch}) > reqEpoch ({asked})", slot.0));
            }
        }
        Ok(())
    }
}
