//! Detects nodes that have lost their volumes.
//!
//! Such a node comes back with a new ID, and its shard must stop waiting for the old one. A wrong
//! guess would abandon the data of a node that is merely slow, so a node only counts as the
//! *replacement* of another if all of the following hold:
//!
//! 1. It reports in its packets that it started without nodes.conf at its current *place*. A place
//!    is a stable location: a bus port with an announced host name or, failing that, with an
//!    address that the operator put in `cluster-announce-ip` or `cluster-seeds`.
//! 2. The old node had the same place, and did not share it with other nodes.
//! 3. The old node has been silent for a node timeout, and the replacement answers.

use base::format;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use super::PeersContext;
use crate::protocol::{
    ClusterNode, ClusterSettings, NodeFlags, NodeId, NodeIndex, Peers, SaveUrgency,
};

/// The place at which this node started without nodes.conf. Persisted until the node moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirstPlace {
    /// Empty until a node with `cluster-seeds` has learned its own address.
    #[serde(deserialize_with = "format::line")]
    host: Box<str>,
    bus_port: u16,
}

/// The flags of a node that does not answer, or whose address another node has taken.
const LOST: NodeFlags = NodeFlags::FAILING.union(NodeFlags::NOADDR);

/// A node's location: whether the host is a name (not an address), the host, and the bus port.
type Place<'a> = (bool, &'a str, u16);

/// The place of `node`: its host name if it has one, or else its current or last address.
fn place_of(node: &ClusterNode) -> Place<'_> {
    let host =
        [&node.hostname, &node.address.ip, &node.lost_ip].into_iter().find(|host| !host.is_empty());
    (!node.hostname.is_empty(), host.map_or("", |host| host), node.address.bus_port)
}

impl Peers {
    /// Call this when this node gets a new ID.
    pub(crate) fn note_first_place(&mut self, settings: &ClusterSettings) {
        *self.first_place.change(SaveUrgency::Write) = self.place(settings);
    }

    /// This node's current place, or `None` if its configuration gives it no stable location.
    fn place(&self, settings: &ClusterSettings) -> Option<FirstPlace> {
        let ip = &self.nodes.me().address.ip;
        let is_seed = || {
            let mut seeds = settings.seeds.iter();
            seeds.any(|seed| {
                seed.bus_port == settings.bus_port && (ip.is_empty() || seed.host == *ip)
            })
        };
        let host = match &settings.announce_ip {
            _ if !settings.hostname.is_empty() => &settings.hostname,
            Some(announced) => announced,
            None if is_seed() => ip,
            None => return None,
        };
        Some(FirstPlace { host: host.clone(), bus_port: settings.bus_port })
    }

    /// Updates [`ClusterNode::is_at_first_place`] for this node. Once the node has moved, the flag
    /// stays false.
    pub(super) fn check_first_place(&mut self, is_loading: bool, cx: &mut PeersContext) {
        if let Some(first) = &*self.first_place
            && let place = self.place(cx.settings)
            && place.as_ref() != Some(first)
        {
            *self.first_place.change(SaveUrgency::Write) =
                if first.host.is_empty() { place } else { None };
        }
        let is_there = self.first_place.as_ref().is_some_and(|place| !place.host.is_empty());
        self.nodes.me_mut().is_at_first_place = is_there && !is_loading;
    }

    /// Call this after a heartbeat. A host name shared by two running nodes, such as that of a load
    /// balancer, does not identify either of them.
    pub(crate) fn note_shared_place(&mut self, sender: NodeIndex) {
        let place = place_of(&self.nodes[sender]);
        if self.first_place.is_some() && place.0 && place == place_of(self.nodes.me()) {
            *self.first_place.change(SaveUrgency::Write) = None;
            self.nodes.me_mut().is_at_first_place = false;
        }
    }

    /// Whether two nodes have had `place` at the same time. Either both answer now, or both are
    /// silent members of this shard that do not report `place` as their first place. A new node at
    /// such a place may still report it, but replaces neither node.
    fn is_shared(&self, place: Place<'_>, cx: &PeersContext) -> bool {
        let saved = cx.shard.saved();
        let is_member = |node: &&ClusterNode| {
            saved.config.contains(node.id) && !saved.departed.contains(&node.id)
        };
        let at_place = || self.nodes.values().filter(|node| place_of(node) == place);

        let answering = at_place().filter(|node| !node.is(LOST) && !node.in_handshake());
        let silent = at_place().filter(|node| node.is(LOST) && !node.is_at_first_place);
        answering.count() > 1 || silent.filter(is_member).count() > 1
    }

    /// Marks a silent node as failed if a different node has answered at its address. Redis has no
    /// such rule, and so never replaces a primary that came back with an empty volume.
    pub(super) fn fail_if_address_is_lost(
        &mut self,
        index: NodeIndex,
        now_ms: u64,
        cx: &mut PeersContext,
    ) {
        let node = &self.nodes[index];
        let is_silent = node.silent_ms(now_ms) > cx.settings.node_timeout_ms;
        let is_lost = node.is(NodeFlags::NOADDR) && is_silent;
        if is_lost && cx.settings.has_seeds() && !node.has_failed() {
            log::info!("Marking node {} as failing: another node has its address.", node.id);
            self.set_failed(index, now_ms, cx.out);
        }
    }

    /// Updates [`ClusterNode::replaced_by`] for all nodes. Runs in the cron.
    pub(super) fn find_replacements(&mut self, now_ms: u64, cx: &mut PeersContext) {
        let lost = self.nodes.iter().filter(|(_, node)| node.is(LOST));
        let lost: Vec<NodeIndex> = lost.map(|(index, _)| index).collect();
        if lost.is_empty() {
            return;
        }

        let answers = |node: &&ClusterNode| {
            let is_heard = node.is_heard() || node.is(NodeFlags::MYSELF);
            node.is_at_first_place && is_heard && !node.is(LOST)
        };
        let new = self.nodes.values().filter(answers);
        let new: FxHashMap<_, NodeId> = new.map(|node| (place_of(node), node.id)).collect();

        let replacement = |&index: &NodeIndex| {
            let node = &self.nodes[index];
            let is_silent = node.silent_ms(now_ms) > cx.settings.node_timeout_ms;
            match new.get(&place_of(node)) {
                Some(&new) if is_silent && !self.is_shared(place_of(node), cx) => {
                    (index, Some(new))
                }
                _ => (index, None),
            }
        };

        for (index, new) in lost.iter().map(replacement).collect::<Vec<_>>() {
            self.nodes[index].replaced_by = new;
            if let Some(new) = new
                && !self.nodes[index].has_failed()
            {
                let old = self.nodes[index].id;
                log::info!("Marking node {old} as failing: it has returned empty, as node {new}.");
                self.set_failed(index, now_ms, cx.out);
            }
        }
    }
}
