//! Measures for how long each slot has been unserved, so that requests can fail fast.
//!
//! A request waits through the beginning of an outage, because a failover usually ends it. If each
//! request had a waiting period of its own, a shard that stays down would tie up all connections of
//! an application. The period therefore starts with the outage, and later requests get one attempt.
//!
//! An outage lasts while it keeps being observed, either in the cluster state or through refusals.
//! It ends with the first reply.

use std::collections::BTreeMap;

use base::limits::SLOTS;
use base::slots::Slot;
use cluster::{Cluster, ClusterState, NodeIndex};

use super::is_reachable;
use super::paths::Paths;

/// Returns how long requests wait for a slot to be served again, in milliseconds.
pub(super) fn patience_ms(cluster: &Cluster) -> u64 {
    2 * cluster.settings().node_timeout_ms
}

/// The slots that an outage affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    Cluster,
    /// All slots of a node, or those without an owner.
    Owner(Option<NodeIndex>),
    Slot(Slot),
}

#[derive(Debug)]
struct Outage {
    since_ms: u64,
    observed_ms: u64,
}

/// The current outages.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<Extent, Outage>);

impl Outages {
    /// Records the outages that are known without a request, and forgets outdated ones.
    pub fn observe(&mut self, cluster: &Cluster, paths: &Paths, now_ms: u64) {
        let timeout_ms = cluster.settings().node_timeout_ms;
        self.0.retain(|_, outage| now_ms.saturating_sub(outage.observed_ms) < timeout_ms);

        for (extent, is_down) in [
            (Extent::Cluster, cluster.routing().state() == ClusterState::Fail),
            (Extent::Owner(None), cluster.slots().assigned() < SLOTS),
        ] {
            if is_down {
                self.note(extent, now_ms);
            } else {
                self.0.remove(&extent);
            }
        }

        for (node, _) in cluster.nodes().iter() {
            let is_down = !is_reachable(cluster, node) || paths.is_down(node);
            if is_down && cluster.routing().owns_slots(node) {
                self.note(Extent::Owner(Some(node)), now_ms);
            }
        }
    }

    fn note(&mut self, extent: Extent, now_ms: u64) {
        let new = Outage { since_ms: now_ms, observed_ms: now_ms };
        self.0.entry(extent).or_insert(new).observed_ms = now_ms;
    }

    pub fn on_refusal(&mut self, slot: Slot, node: NodeIndex, now_ms: u64) {
        self.note(Extent::Slot(slot), now_ms);
        self.note(Extent::Owner(Some(node)), now_ms);
    }

    #[inline]
    pub fn on_reply(&mut self, slot: Slot, node: NodeIndex) {
        if !self.0.is_empty() {
            self.0.remove(&Extent::Slot(slot));
            self.0.remove(&Extent::Owner(Some(node)));
        }
    }

    /// Whether `slot` has been unserved for so long that requests no longer wait for it. `None`
    /// asks the same about any shard.
    pub fn is_lasting(&self, slot: Option<Slot>, cluster: &Cluster, now_ms: u64) -> bool {
        let has_lasted = |extent| {
            let outage = self.0.get(&extent);
            outage.is_some_and(|outage| outage.since_ms + patience_ms(cluster) <= now_ms)
        };
        let is_lost_owner =
            |node| cluster.routing().owns_slots(node) && has_lasted(Extent::Owner(Some(node)));

        has_lasted(Extent::Cluster)
            || match slot {
                Some(slot) => {
                    has_lasted(Extent::Slot(slot))
                        || has_lasted(Extent::Owner(cluster.slots().owner(slot)))
                }
                None => cluster.nodes().iter().any(|(node, _)| is_lost_owner(node)),
            }
    }
}
