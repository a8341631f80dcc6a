//! Which nodes have lost their volumes. Such a node returns with a new ID, and its shard must stop
//! waiting for the former ID. A wrong guess would give up the data of a node that is only slow.
//!
//! So a node is the *replacement* of a former node only if all of this holds:
//!
//! 1. The node says in its packets that it has started without nodes.conf at its present *place*.
//!    A place is an announced host name with a bus port. Without a host name, it is an address that
//!    the operator has written into `cluster-announce-ip` or `cluster-seeds`.
//! 2. The former node has had the same place, and has not shared it with other nodes.
//! 3. The former node has been silent for a node timeout, and the replacement answers.

use base::format;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use super::Context;
use crate::protocol::{Node, NodeFlags, NodeId, NodeIndex, Peers, Settings, Urgency};

/// Where this node has started without nodes.conf. nodes.conf keeps it until the node moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirstPlace {
    /// Empty until a node with `cluster-seeds` has learned its own address.
    #[serde(deserialize_with = "format::line")]
    host: Box<str>,
    bus_port: u16,
}

const LOST: NodeFlags = NodeFlags::FAILING.union(NodeFlags::NOADDR);

/// Whether the host is a name, the host, and the bus port.
type Place<'a> = (bool, &'a str, u16);

fn place_of(node: &Node) -> Place<'_> {
    let host =
        [&node.hostname, &node.address.ip, &node.lost_ip].into_iter().find(|it| !it.is_empty());
    (!node.hostname.is_empty(), host.map_or("", |host| host), node.address.bus_port)
}

impl Peers {
    /// Call this when this node gets a new ID.
    pub(crate) fn note_first_place(&mut self, settings: &Settings) {
        *self.first_place.change(Urgency::Write) = self.place(settings);
    }

    /// `None` if the operator has given this node no place.
    fn place(&self, settings: &Settings) -> Option<FirstPlace> {
        let ip = &self.nodes.me().address.ip;
        let is_seed = || {
            let mut seeds = settings.seeds.iter();
            seeds.any(|it| it.bus_port == settings.bus_port && (ip.is_empty() || it.host == *ip))
        };
        let host = match &settings.announce_ip {
            _ if !settings.hostname.is_empty() => &settings.hostname,
            Some(announced) => announced,
            None if is_seed() => ip,
            None => return None,
        };
        Some(FirstPlace { host: host.clone(), bus_port: settings.bus_port })
    }

    /// Updates [`Node::is_at_first_place`] for this node. After one move, the flag stays false.
    pub(super) fn check_first_place(&mut self, is_loading: bool, cx: &mut Context) {
        if let Some(first) = &*self.first_place
            && let place = self.place(cx.settings)
            && place.as_ref() != Some(first)
        {
            *self.first_place.change(Urgency::Write) =
                if first.host.is_empty() { place } else { None };
        }
        let is_there = self.first_place.as_ref().is_some_and(|place| !place.host.is_empty());
        self.nodes.me_mut().is_at_first_place = is_there && !is_loading;
    }

    /// Call this after a heartbeat. A host name that two running nodes share, such as the name of
    /// a load balancer, is no place.
    pub(crate) fn note_shared_place(&mut self, sender: NodeIndex) {
        let place = place_of(&self.nodes[sender]);
        if self.first_place.is_some() && place.0 && place == place_of(self.nodes.me()) {
            *self.first_place.change(Urgency::Write) = None;
            self.nodes.me_mut().is_at_first_place = false;
        }
    }

    /// Whether two nodes have had `place` at the same time. Either both answer now, or both are
    /// silent members of this shard that do not report `place` as their first place. A new node at
    /// such a place may still report it, but replaces neither node.
    fn is_shared(&self, place: Place<'_>, cx: &Context) -> bool {
        let saved = cx.shard.saved();
        let is_member =
            |it: &&Node| saved.lists.contains(it.id) && !saved.departed.contains(&it.id);
        let there = || self.nodes.values().filter(|it| place_of(it) == place);
        there().filter(|node| !node.is(LOST) && !node.in_handshake()).count() > 1
            || there().filter(|it| it.is(LOST) && !it.is_at_first_place).filter(is_member).count()
                > 1
    }

    /// Marks a silent node as failed if another node has answered at its address. Redis lacks this
    /// rule, so Redis never replaces a primary that has returned with an empty volume.
    pub(super) fn fail_if_address_is_lost(
        &mut self,
        index: NodeIndex,
        now_ms: u64,
        cx: &mut Context,
    ) {
        let node = &self.nodes[index];
        let is_silent = node.silent_ms(now_ms) > cx.settings.node_timeout_ms;
        let is_lost = node.is(NodeFlags::NOADDR) && is_silent;
        if is_lost && cx.settings.has_seeds() && !node.has_failed() {
            log::info!("Marking node {} as failing: another node has its address.", node.id);
            self.set_failed(index, now_ms, cx.out);
        }
    }

    /// Updates [`Node::replaced_by`] for all nodes. Runs in the cron.
    pub(super) fn find_replacements(&mut self, now_ms: u64, cx: &mut Context) {
        let lost = self.nodes.iter().filter(|(_, node)| node.is(LOST));
        let lost: Vec<NodeIndex> = lost.map(|(index, _)| index).collect();
        if lost.is_empty() {
            return;
        }
        let answers = |node: &&Node| {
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
