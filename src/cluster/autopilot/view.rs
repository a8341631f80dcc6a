//! Makes the [`View`] for the planner from this node's table of nodes and from their reports.

use std::collections::BTreeMap;

use super::report::{Measured, Report};
use super::{Settings, differences};
use crate::planner::{
    self, Health, Index, LostShards, OpenSlot, Policy, Shape, SlotUse, Usage, View,
};
use crate::protocol::{self, Cluster, Env, Node, NodeFlags, NodeId, NodeIndex, Sender, SlotSet};

/// A node is overdue when it has been marked as failed for this number of node timeouts.
const OVERDUE_TIMEOUTS: u64 = 2;
/// The cluster is calm this long after a node has joined or failed, or after a shorter node
/// timeout.
const CALM_MS: u64 = 2000;

/// A report, with the role and the slots that its sender had at that moment.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) sender: Sender,
    pub(super) report: Report,
}

pub(super) type Reports = BTreeMap<NodeId, Received>;

impl Received {
    /// Whether the table of this node has the same role and the same slots for the sender `node`.
    /// If not, either the table or the report is out of date.
    pub(super) fn agrees(&self, node: NodeIndex, cluster: &Cluster) -> bool {
        let primary = primary_in_view(node, cluster).map(|primary| cluster.nodes()[primary].id);
        let has_role = self.sender.replica_of == primary
            && cluster.nodes()[node].is_primary() == primary.is_none();
        (has_role || primary.is_none() && self.is_orphan(cluster))
            && self.sender.slots == cluster.moves().claimed_by(node)
    }

    /// Whether the sender is a replica of a node that this node has forgotten.
    fn is_orphan(&self, cluster: &Cluster) -> bool {
        self.sender.replica_of.is_some_and(|primary| cluster.nodes().find(&primary).is_none())
    }
}

/// A view, and the ID of each of its nodes.
#[derive(Clone, Debug)]
pub struct Picture {
    pub view: View,
    /// In the order of the nodes in `view`, which is the order of the IDs.
    pub ids: Vec<NodeId>,
    /// The nonce of the reports that the view is made of.
    pub(super) nonce: u64,
}

impl Picture {
    pub(super) fn new(
        nonce: u64,
        reports: &Reports,
        settings: Settings,
        cluster: &Cluster,
        env: Env,
    ) -> Picture {
        // A node of another program sends no report. Such a node matters only if it has slots.
        let is_in_view = |&(index, node): &(NodeIndex, &Node)| {
            !node.in_handshake()
                && (!node.ignores_messages() || cluster.electorate().is_voter(index))
        };
        let mut nodes: Vec<(NodeIndex, &Node)> =
            cluster.nodes().iter().filter(is_in_view).collect();
        nodes.sort_unstable_by_key(|(_, node)| node.id);
        let ids: Vec<NodeId> = nodes.iter().map(|(_, node)| node.id).collect();
        let index_of = |node: NodeIndex| ids.binary_search(&cluster.nodes()[node].id).ok();
        let shard_of = |id: &NodeId| {
            index_of(cluster.leaders().leader_of(cluster.nodes().find(id)?, cluster.nodes()))
        };
        let domains =
            number_domains(nodes.iter().map(|(_, it)| (&*it.for_clients.zone, &*it.address.ip)));
        let describe = |(&(index, node), domain): (&(NodeIndex, &Node), usize)| {
            let received = reports.get(&node.id).filter(|it| it.agrees(index, cluster));
            let claimed = cluster.moves().claimed_by(index);
            let unmeasured = |slot| SlotUse { slot, bytes: 0, load: 0 };
            let mut described = planner::Node {
                name: name(node),
                domain,
                health: health(node, received.is_some(), cluster, env.now_ms),
                replaced_by: node.replaced_by.and_then(|id| ids.binary_search(&id).ok()),
                primary: primary_in_view(index, cluster).and_then(index_of),
                slots: claimed.iter().flat_map(SlotSet::iter).map(unmeasured).collect(),
                may_lead: !node.is(NodeFlags::NOFAILOVER),
                has_members: cluster.members().may_have_members(node),
                // A leaving node must not get a role, even if its report disagrees with the table.
                is_leaving: reports.get(&node.id).is_some_and(|it| it.report.is_leaving),
                is_orphan: received.is_some_and(|it| it.is_orphan(cluster)),
                ..planner::Node::default()
            };
            if let Some(received) = received {
                add_report(&mut described, &received.report, shard_of);
            }
            described
        };
        let view = View {
            nodes: nodes.iter().zip(domains).map(describe).collect(),
            policy: policy(settings, cluster),
            is_calm: is_calm(cluster, env.now_ms),
        };
        Picture { view, ids, nonce }
    }

    pub fn index_of(&self, id: NodeId) -> Option<Index> {
        self.ids.binary_search(&id).ok()
    }

    /// The problems that `reports` show, and that the planner does not see.
    pub(super) fn warnings(&self, reports: &Reports) -> impl Iterator<Item = String> {
        let failures = reports.values().filter_map(|it| it.report.facts.failure.clone());
        let setups = reports.iter().filter_map(|(&id, received)| {
            Some((&*self.view.nodes[self.index_of(id)?].name, &received.report.facts.setup))
        });
        failures.chain(differences::warnings(setups))
    }
}

/// Gives each node the number of its failure domain. `nodes` has the zone and the IP address of
/// each node. A failure domain is a zone. For a node without a zone, it is the IP address.
pub(super) fn number_domains<'a>(nodes: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    let number = |(zone, ip): (&'a str, &'a str)| {
        let next = numbers.len();
        *numbers.entry((zone, if zone.is_empty() { ip } else { "" })).or_insert(next)
    };
    nodes.map(number).collect()
}

pub(super) fn shape(settings: Settings, cluster: &Cluster) -> Shape {
    if !cluster.settings().has_seeds() {
        Shape::Manual
    } else if cluster.settings().is_group() {
        Shape::Group
    } else {
        Shape::Shards { replicas: settings.replicas_per_shard.max(cluster.members().acks().least) }
    }
}

fn policy(settings: Settings, cluster: &Cluster) -> Policy {
    let lost_shards =
        if settings.replaces_lost_shards { LostShards::ReplaceOverdue } else { LostShards::Report };
    // With `majority`, a shard needs fewer replicas for a commit when it shrinks.
    let acks = cluster.members().acks().least;
    Policy { shape: shape(settings, cluster), acks, balance: None, lost_shards }
}

/// The name of a node in the reasons of steps, and in troubles.
pub(super) fn name(node: &Node) -> String {
    let hosts = [&*node.hostname, &node.address.ip, &node.lost_ip];
    let host = hosts.into_iter().find(|it| !it.is_empty()).unwrap_or_default();
    let (id, port) = (&node.id.as_str()[..8], node.address.port.max(node.address.tls_port));
    let name = match node {
        _ if !node.human_name.is_empty() => format!("{} ({id})", node.human_name),
        _ if host.is_empty() => format!("node {id}"),
        _ if port == 0 => format!("{host} ({id})"),
        _ => format!("{host}:{port} ({id})"),
    };
    // The node chooses its names, and they go into the server log.
    name.replace(char::is_control, " ")
}

fn is_calm(cluster: &Cluster, now_ms: u64) -> bool {
    let calm_ms = CALM_MS.min(cluster.settings().node_timeout_ms);
    let is_old = |at_ms: u64| now_ms.abs_diff(at_ms) >= calm_ms;
    let is_settled =
        |node: &Node| node.in_handshake() || is_old(node.created_ms) && is_old(node.fail_ms);
    cluster.nodes().values().all(is_settled)
}

fn health(node: &Node, has_report: bool, cluster: &Cluster, now_ms: u64) -> Health {
    let overdue_ms = cluster.settings().node_timeout_ms.saturating_mul(OVERDUE_TIMEOUTS);
    let since_ms = node.fail_ms.max(node.created_ms).max(node.data_received_ms);
    match (node.is(NodeFlags::FAILING), has_report) {
        (false, true) => Health::Up,
        (false, false) | (true, true) => Health::Unsure,
        _ if node.has_failed() && now_ms.saturating_sub(since_ms) >= overdue_ms => Health::Overdue,
        _ => Health::Down,
    }
}

/// The primary of the shard of `node`, if that is another node. A replaced primary that is down is
/// still a primary in the table, but the view shows it as a replica of its successor.
fn primary_in_view(node: NodeIndex, cluster: &Cluster) -> Option<NodeIndex> {
    let leader = leader_in_view(node, cluster);
    let leads = cluster.nodes()[leader].is_primary() && leader_in_view(leader, cluster) == leader;
    (leader != node && leads).then_some(leader)
}

/// Ignores the winner of a shard's last election if that winner has moved to another shard.
fn leader_in_view(node: NodeIndex, cluster: &Cluster) -> NodeIndex {
    let leader = cluster.leaders().leader_of(node, cluster.nodes());
    if cluster.nodes()[leader].shard == cluster.nodes()[node].shard {
        leader
    } else {
        cluster.nodes().primary_of(node).unwrap_or(node)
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
    let open = |&protocol::OpenSlot { slot, peer, is_importing, has_keys }| {
        let is_abandoned = report.is_abandoned;
        Some(OpenSlot { slot, peer: shard_of(&peer)?, is_importing, has_keys, is_abandoned })
    };
    node.open_slots = report.open_slots.iter().filter_map(open).collect();
    let Some(Measured { slots, footprint, biggest_key, hottest_key, arrivals }) =
        &report.facts.measured
    else {
        return;
    };
    for measured in slots {
        if let Ok(at) = node.slots.binary_search_by_key(&measured.slot, |it| it.slot) {
            node.slots[at] = *measured;
        }
    }
    let arrivals =
        arrivals.iter().filter_map(|(from, slots)| Some((shard_of(from)?, slots.clone())));
    let (biggest_key, hottest_key) = (biggest_key.clone(), hottest_key.clone());
    node.usage = Some(Usage {
        footprint: *footprint,
        biggest_key,
        hottest_key,
        arrivals: arrivals.collect(),
    });
}
