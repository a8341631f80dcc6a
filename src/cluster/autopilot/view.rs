//! Builds the planner's [`ClusterView`] from this node's node table and the nodes' reports.
//!
//! The planner (`crate::planner`) computes its steps from that view alone. A report only counts if
//! it agrees with the table on the role and slots of its sender.

use std::collections::BTreeMap;

use base::sort::CompactSort;

use super::report::{Report, SlotMeasurement};
use super::{AutopilotSettings, differences};
use crate::planner::{
    self, ClusterView, Index, Liveness, LostShards, OpenSlot, PlanWarning, Policy, Shape, SlotUse,
    Usage,
};
use crate::protocol::{
    self, Cluster, ClusterNode, Env, MessageSender, NodeFlags, NodeId, NodeIndex, SlotSet,
};

/// A node is overdue when it has been marked as failed for this number of node timeouts.
const OVERDUE_TIMEOUTS: u64 = 2;
/// A spare replaces a replica whose disk has been failing or slow for this number of node timeouts.
const BAD_DISK_TIMEOUTS: u64 = 3;
/// The cluster counts as calm this long after the last node joined or failed, or after the node
/// timeout if that is shorter.
const CALM_MS: u64 = 2000;

/// A report, with the role and the slots that its sender had at that moment.
#[derive(Debug)]
pub(super) struct ReceivedReport {
    pub(super) sender: MessageSender,
    pub(super) report: Report,
}

/// The reports that answer one request, by sender.
pub(super) type Reports = BTreeMap<NodeId, ReceivedReport>;

impl ReceivedReport {
    /// Whether this node's table agrees with the report on the role and slots of its sender,
    /// `node`. If not, one of the two is out of date.
    pub(super) fn agrees(&self, node: NodeIndex, cluster: &Cluster) -> bool {
        let primary = primary_in_view(node, cluster).map(|primary| cluster.nodes()[primary].id);
        let has_role = self.sender.replica_of == primary
            && cluster.nodes()[node].is_primary() == primary.is_none();
        (has_role || (primary.is_none() && self.is_orphan(cluster)))
            && self.sender.slots == cluster.moves().claimed_by(node)
    }

    /// Whether the sender is a replica of a node that this node has forgotten.
    fn is_orphan(&self, cluster: &Cluster) -> bool {
        self.sender.replica_of.is_some_and(|primary| cluster.nodes().find(&primary).is_none())
    }
}

/// A view, and the ID of each of its nodes.
#[derive(Clone, Debug)]
pub struct ViewSnapshot {
    pub view: ClusterView,
    /// In the order of the nodes in `view`, which is the order of the IDs.
    pub ids: Vec<NodeId>,
    /// The nonce of the reports that the view is made of.
    pub(super) nonce: u64,
}

impl ViewSnapshot {
    pub(super) fn new(
        nonce: u64,
        reports: &Reports,
        settings: AutopilotSettings,
        cluster: &Cluster,
        env: Env,
    ) -> ViewSnapshot {
        // A Redis or Valkey node sends no report, and only matters if it has slots.
        let is_in_view = |&(index, node): &(NodeIndex, &ClusterNode)| {
            !node.in_handshake()
                && (!node.ignores_messages() || cluster.electorate().is_voter(index))
        };
        let mut nodes: Vec<(NodeIndex, &ClusterNode)> =
            cluster.nodes().iter().filter(is_in_view).collect();
        nodes.compact_sort_by_key(|(_, node)| node.id);
        let ids: Vec<NodeId> = nodes.iter().map(|(_, node)| node.id).collect();

        let index_of = |node: NodeIndex| ids.binary_search(&cluster.nodes()[node].id).ok();
        let shard_of = |id: &NodeId| {
            index_of(cluster.leaders().leader_of(cluster.nodes().find(id)?, cluster.nodes()))
        };
        let domains = number_domains(
            nodes.iter().map(|(_, node)| (&*node.for_clients.zone, &*node.address.ip)),
        );

        let timeout_ms = cluster.settings().node_timeout_ms;
        let describe = |(&(index, node), domain): (&(NodeIndex, &ClusterNode), usize)| {
            let received = reports.get(&node.id).filter(|received| received.agrees(index, cluster));
            let claimed = cluster.moves().claimed_by(index);
            let unmeasured = |slot| SlotUse { slot, bytes: 0, load: 0 };
            let mut described = planner::PlannerNode {
                name: name(node),
                domain,
                zone: node.for_clients.zone.replace(char::is_control, " "),
                liveness: liveness(node, received.is_some(), cluster, env.now_ms),
                health: node.health(),
                quarantine: node.quarantine.cause(env.now_ms, timeout_ms),
                has_bad_disk: node.quarantine.disk_problem_ms(env.now_ms)
                    > timeout_ms.saturating_mul(BAD_DISK_TIMEOUTS),
                replaced_by: node.replaced_by.and_then(|id| ids.binary_search(&id).ok()),
                primary: primary_in_view(index, cluster).and_then(index_of),
                slots: claimed.iter().flat_map(SlotSet::iter).map(unmeasured).collect(),
                may_lead: !node.is(NodeFlags::NOFAILOVER),
                has_members: cluster.members().may_have_members(node),
                // A leaving node must not get a role, even if its report disagrees with the table.
                is_leaving: reports
                    .get(&node.id)
                    .is_some_and(|received| received.report.is_leaving),
                is_orphan: received.is_some_and(|received| received.is_orphan(cluster)),
                ..planner::PlannerNode::default()
            };
            if let Some(received) = received {
                add_report(&mut described, &received.report, shard_of);
            }
            described
        };

        let view = ClusterView {
            nodes: nodes.iter().zip(domains).map(describe).collect(),
            policy: policy(settings, cluster),
            is_calm: is_calm(cluster, env.now_ms),
        };
        ViewSnapshot { view, ids, nonce }
    }

    pub fn index_of(&self, id: NodeId) -> Option<Index> {
        self.ids.binary_search(&id).ok()
    }

    /// The problems that show in `reports` but that the planner does not see.
    pub(super) fn warnings(&self, reports: &Reports) -> impl Iterator<Item = PlanWarning> {
        let failures =
            reports.values().filter_map(|received| received.report.facts.failure.clone());
        let failures = failures.map(|error| PlanWarning::FailedMigration { error });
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

/// The cluster layout that the configuration asks for.
pub(super) fn shape(settings: AutopilotSettings, cluster: &Cluster) -> Shape {
    if !cluster.settings().has_seeds() {
        Shape::Manual
    } else if cluster.settings().is_group() {
        Shape::Group
    } else {
        Shape::Shards { replicas: settings.replicas_per_shard.max(cluster.members().acks().least) }
    }
}

fn policy(settings: AutopilotSettings, cluster: &Cluster) -> Policy {
    let lost_shards =
        if settings.replaces_lost_shards { LostShards::ReplaceOverdue } else { LostShards::Report };
    // With `min-replicas-to-ack majority`, the number of acknowledgements shrinks with the shard,
    // so plan with the lowest possible number.
    let acks = cluster.members().acks().least;
    Policy { shape: shape(settings, cluster), acks, balance: None, lost_shards }
}

/// The name by which a node appears in step descriptions and health issues.
pub(super) fn name(node: &ClusterNode) -> String {
    let hosts = [&*node.hostname, &node.address.ip, &node.lost_ip];
    let host = hosts.into_iter().find(|host| !host.is_empty()).unwrap_or_default();
    let id = &node.id.as_str()[..8];
    let port = node.address.port.max(node.address.tls_port);
    let name = match node {
        _ if !node.human_name.is_empty() => format!("{} ({id})", node.human_name),
        _ if host.is_empty() => format!("node {id}"),
        _ if port == 0 => format!("{host} ({id})"),
        _ => format!("{host}:{port} ({id})"),
    };
    // Names are chosen by the remote node and end up in the server log, so sanitize them.
    name.replace(char::is_control, " ")
}

/// Whether no node has joined or failed recently. See [`CALM_MS`].
fn is_calm(cluster: &Cluster, now_ms: u64) -> bool {
    let calm_ms = CALM_MS.min(cluster.settings().node_timeout_ms);
    let is_old = |at_ms: u64| now_ms.abs_diff(at_ms) >= calm_ms;
    let is_settled = |node: &ClusterNode| {
        node.in_handshake() || (is_old(node.created_ms) && is_old(node.fail_ms))
    };
    cluster.nodes().values().all(is_settled)
}

/// Combines the failure detector's opinion of `node` with whether it has sent a usable report.
fn liveness(node: &ClusterNode, has_report: bool, cluster: &Cluster, now_ms: u64) -> Liveness {
    let overdue_ms = cluster.settings().node_timeout_ms.saturating_mul(OVERDUE_TIMEOUTS);
    let since_ms = node.fail_ms.max(node.created_ms).max(node.data_received_ms);
    match (node.is(NodeFlags::FAILING), has_report) {
        (false, true) => Liveness::Up,
        (false, false) | (true, true) => Liveness::Unsure,
        _ if node.has_failed() && now_ms.saturating_sub(since_ms) >= overdue_ms => {
            Liveness::Overdue
        }
        _ => Liveness::Down,
    }
}

/// The primary of the shard of `node`, if that is another node. A replaced primary that is down is
/// still a primary in the table, but the view shows it as a replica of its successor.
fn primary_in_view(node: NodeIndex, cluster: &Cluster) -> Option<NodeIndex> {
    let leader = leader_in_view(node, cluster);
    let leads = cluster.nodes()[leader].is_primary() && leader_in_view(leader, cluster) == leader;
    (leader != node && leads).then_some(leader)
}

/// The node that leads the shard of `node`. This is the winner of the shard's last election, unless
/// that winner has since moved to another shard.
fn leader_in_view(node: NodeIndex, cluster: &Cluster) -> NodeIndex {
    let leader = cluster.leaders().leader_of(node, cluster.nodes());
    if cluster.nodes()[leader].shard == cluster.nodes()[node].shard {
        leader
    } else {
        cluster.nodes().primary_of(node).unwrap_or(node)
    }
}

/// Copies the contents of a report into the planner's `node`. `shard_of` finds the primary of the
/// shard of a node.
fn add_report(
    node: &mut planner::PlannerNode,
    report: &Report,
    shard_of: impl Fn(&NodeId) -> Option<Index>,
) {
    node.is_ready = report.is_ready;
    node.is_busy = report.is_busy;
    node.has_data = report.has_data;
    node.position = report.position;
    node.capacity_bytes = report.facts.maxmemory_bytes;
    let open = |&protocol::OpenSlot { slot, peer, is_importing, has_keys }| {
        let is_abandoned = report.is_abandoned;
        Some(OpenSlot { slot, peer: shard_of(&peer)?, is_importing, has_keys, is_abandoned })
    };
    node.open_slots = report.open_slots.iter().filter_map(open).collect();

    let Some(SlotMeasurement { slots, footprint, biggest_key, hottest_key, arrivals }) =
        &report.facts.measured
    else {
        return;
    };
    for measured in slots {
        if let Ok(index) = node.slots.binary_search_by_key(&measured.slot, |usage| usage.slot) {
            node.slots[index] = *measured;
        }
    }

    let arrivals =
        arrivals.iter().filter_map(|(from, slots)| Some((shard_of(from)?, slots.clone())));
    node.usage = Some(Usage {
        footprint: *footprint,
        biggest_key: biggest_key.clone(),
        hottest_key: hottest_key.clone(),
        arrivals: arrivals.collect(),
    });
}
