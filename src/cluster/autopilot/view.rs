//! Makes the [`View`] for the planner from the table of nodes and from their reports.

use std::collections::BTreeMap;

use super::report::{Measured, Open, Report};
use crate::cluster::node::Program;
use crate::cluster::{Cluster, Env, Node, NodeFlags, NodeId, NodeIndex};
use crate::keyspace::SlotSet;
use crate::planner::{
    self, Health, Index, LostShards, OpenSlot, Policy, Shape, SlotUse, Usage, View,
};

/// A node is overdue when it has been marked as failed for this number of node timeouts.
const OVERDUE_TIMEOUTS: u64 = 2;
/// The cluster is calm this long after a node has joined or failed, or after a node timeout.
const CALM_MS: u64 = 2000;

/// A report, with the role and the slots in the header of its packet.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) report: Report,
    pub(super) replica_of: Option<NodeId>,
    /// `None` for a replica.
    pub(super) slots: Option<SlotSet>,
}

/// A view, and the ID of each of its nodes.
#[derive(Clone, Debug)]
pub struct Picture {
    pub view: View,
    pub ids: Vec<NodeId>,
    /// The reports that the view is made of.
    pub(super) nonce: u64,
}

impl Picture {
    pub fn index_of(&self, id: NodeId) -> Option<Index> {
        self.ids.binary_search(&id).ok()
    }
}

/// Gives equal numbers to nodes with the same zone, or else with the same address.
pub(super) fn number_domains<'a>(nodes: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    let number = |(zone, ip): (&'a str, &'a str)| {
        let next = numbers.len();
        *numbers.entry((zone, if zone.is_empty() { ip } else { "" })).or_insert(next)
    };
    nodes.map(number).collect()
}

/// How the reasons of steps name a node.
fn name(node: &Node) -> String {
    let host = if node.hostname.is_empty() { &node.address.ip } else { &node.hostname };
    let (id, port) = (&node.id.as_str()[..8], node.address.port.max(node.address.tls_port));
    match node {
        _ if !node.human_name.is_empty() => format!("{} ({id})", node.human_name),
        _ if host.is_empty() => format!("node {id}"),
        _ if port == 0 => format!("{host} ({id})"),
        _ => format!("{host}:{port} ({id})"),
    }
}

impl Cluster {
    pub(super) fn shape(&self) -> Shape {
        let replicas = self.settings.autopilot.replicas_per_shard.max(self.replicas_to_ack());
        match &self.settings.group {
            _ if !self.has_seeds() => Shape::Manual,
            Some(_) => Shape::Group,
            None => Shape::Shards { replicas },
        }
    }

    pub(super) fn picture(
        &self,
        nonce: u64,
        reports: &BTreeMap<NodeId, Received>,
        env: Env,
    ) -> Picture {
        let mut nodes: Vec<(NodeIndex, &Node)> =
            self.nodes.iter().filter(|&(index, node)| self.is_in_view(index, node)).collect();
        nodes.sort_unstable_by_key(|(_, node)| node.id);
        let ids: Vec<NodeId> = nodes.iter().map(|(_, node)| node.id).collect();
        let index_of = |node: NodeIndex| ids.binary_search(&self.nodes[node].id).ok();
        let shard_of = |id: &NodeId| index_of(self.leader_of(self.nodes.find(id)?));
        let domains =
            number_domains(nodes.iter().map(|(_, it)| (&*it.for_clients.zone, &*it.address.ip)));
        let describe = |(&(index, node), domain): (&(NodeIndex, &Node), usize)| {
            let received = reports.get(&node.id).filter(|received| self.agrees(index, received));
            let mut described = planner::Node {
                name: name(node),
                domain,
                health: self.health(node, received.is_some(), env.now_ms),
                replaced_by: node.replaced_by.and_then(|id| ids.binary_search(&id).ok()),
                primary: self.primary_in_view(index).and_then(index_of),
                slots: self
                    .claimed_by(index)
                    .iter()
                    .flat_map(SlotSet::iter)
                    .map(|slot| SlotUse { slot, bytes: 0, load: 0 })
                    .collect(),
                may_lead: !node.is(NodeFlags::NOFAILOVER),
                has_members: self.may_have_members(node),
                // A node that leaves must not get a role while its report is doubtful.
                is_leaving: reports.get(&node.id).is_some_and(|it| it.report.is_leaving),
                is_orphan: received.is_some_and(|received| self.is_orphan(received)),
                ..planner::Node::default()
            };
            if let Some(received) = received {
                add_report(&mut described, &received.report, shard_of);
            }
            described
        };
        let view = View {
            nodes: nodes.iter().zip(domains).map(describe).collect(),
            policy: self.policy(),
            is_calm: self.is_calm(env),
        };
        Picture { view, ids, nonce }
    }

    fn may_have_members(&self, node: &Node) -> bool {
        let is_expected = || {
            let record = self.shards.get(&node.shard);
            self.settings.replicas_to_ack > 0 || record.is_some_and(|it| !it.voter.lists.is_empty())
        };
        match node.program {
            _ if node.is(NodeFlags::MYSELF) => self.has_members(),
            Program::Ours { has_members } => {
                has_members || node.is(NodeFlags::FAILING) && is_expected()
            }
            Program::Unknown => is_expected(),
            Program::Other => false,
        }
    }

    /// A node of another program sends no report. It matters only if it has slots.
    fn is_in_view(&self, index: NodeIndex, node: &Node) -> bool {
        !node.in_handshake() && (node.program != Program::Other || self.is_voter(index))
    }

    fn policy(&self) -> Policy {
        let lost_shards = match self.settings.autopilot.replaces_lost_shards {
            true => LostShards::ReplaceOverdue,
            false => LostShards::Report,
        };
        Policy { shape: self.shape(), acks: self.replicas_to_ack(), balance: None, lost_shards }
    }

    fn is_calm(&self, env: Env) -> bool {
        let calm_ms = CALM_MS.min(self.settings.node_timeout_ms);
        let is_old = |at_ms: u64| env.now_ms.abs_diff(at_ms) >= calm_ms;
        let is_settled =
            |node: &Node| node.in_handshake() || is_old(node.created_ms) && is_old(node.fail_ms);
        self.nodes.iter().all(|(_, node)| is_settled(node)) && !self.expects_nodes(env.boot_ms)
    }

    fn health(&self, node: &Node, has_report: bool, now_ms: u64) -> Health {
        let overdue_ms = self.settings.node_timeout_ms.saturating_mul(OVERDUE_TIMEOUTS);
        let since_ms = node.fail_ms.max(node.created_ms).max(node.data_received_ms);
        match (node.is(NodeFlags::FAILING), has_report) {
            (false, true) => Health::Up,
            (false, false) | (true, true) => Health::Unsure,
            _ if node.has_failed() && now_ms.saturating_sub(since_ms) >= overdue_ms => {
                Health::Overdue
            }
            _ => Health::Down,
        }
    }

    /// A replaced primary that is down has not become a replica, but it belongs to its shard.
    fn primary_in_view(&self, node: NodeIndex) -> Option<NodeIndex> {
        let leader = self.leader_in_view(node);
        let leads = self.nodes[leader].is_primary() && self.leader_in_view(leader) == leader;
        (leader != node && leads).then_some(leader)
    }

    /// The last winner of a shard that has ended may be in another shard by now.
    fn leader_in_view(&self, node: NodeIndex) -> NodeIndex {
        let leader = self.leader_of(node);
        match self.nodes[leader].shard == self.nodes[node].shard {
            true => leader,
            false => self.primary_of(node).unwrap_or(node),
        }
    }

    pub(super) fn claimed_by(&self, node: NodeIndex) -> Option<SlotSet> {
        let mut slots = self.slots.owned_by(node)?.clone();
        slots.subtract(&self.slots.unclaimed);
        Some(slots)
    }

    /// Whether the table of this node has the role and the slots that a node has reported.
    pub(super) fn agrees(&self, node: NodeIndex, received: &Received) -> bool {
        let primary = self.primary_in_view(node).map(|primary| self.nodes[primary].id);
        let slots = received.slots.as_ref().filter(|slots| !slots.is_empty());
        let has_role =
            received.replica_of == primary && self.nodes[node].is_primary() == primary.is_none();
        (has_role || primary.is_none() && self.is_orphan(received))
            && slots == self.claimed_by(node).as_ref().filter(|slots| !slots.is_empty())
    }

    fn is_orphan(&self, received: &Received) -> bool {
        received.replica_of.is_some_and(|primary| self.nodes.find(&primary).is_none())
    }
}

/// `shard_of` finds the primary of the shard of a node.
fn add_report(
    node: &mut planner::Node,
    report: &Report,
    shard_of: impl Fn(&NodeId) -> Option<Index>,
) {
    (node.is_ready, node.is_busy, node.has_data) =
        (report.is_ready, report.is_busy, report.has_data);
    node.position = report.position;
    node.capacity_bytes = report.facts.maxmemory_bytes;
    let open = |&Open { slot, peer, is_importing, has_keys }: &Open| {
        let is_abandoned = report.is_abandoned;
        Some(OpenSlot { slot, peer: shard_of(&peer)?, is_importing, has_keys, is_abandoned })
    };
    node.open_slots = report.open_slots.iter().filter_map(open).collect();
    let Some(Measured { slots, biggest_key, hottest_key, arrivals }) = &report.facts.measured
    else {
        return;
    };
    /// No sum of such figures overflows, whatever a node reports.
    const FIGURE_MAX: u64 = 1 << 44;
    for &SlotUse { slot, bytes, load } in slots {
        if let Ok(at) = node.slots.binary_search_by_key(&slot, |it| it.slot) {
            node.slots[at] =
                SlotUse { slot, bytes: bytes.min(FIGURE_MAX), load: load.min(FIGURE_MAX) };
        }
    }
    let arrivals =
        arrivals.iter().filter_map(|(from, slots)| Some((shard_of(from)?, slots.clone())));
    let (biggest_key, hottest_key) = (biggest_key.clone(), hottest_key.clone());
    node.usage = Some(Usage { biggest_key, hottest_key, arrivals: arrivals.collect() });
}
