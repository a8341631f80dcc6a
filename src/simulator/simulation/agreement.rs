//! Checks that the running nodes of a cluster agree: on the members, their roles and addresses, the
//! epochs, and one owner for each slot.

use std::collections::BTreeMap;

use base::io::simulated::HostId;
use base::limits::SLOTS;
use cluster::{
    Cluster, ClusterNode, ClusterState, Epoch, NodeAddress, NodeFlags, NodeId, NodeIndex, SlotSet,
};

use super::{Nodes, address};

/// No node may mark a healthy node with these flags.
const UNHEALTHY: NodeFlags =
    NodeFlags::FAILING.union(NodeFlags::HANDSHAKE).union(NodeFlags::NOADDR).union(NodeFlags::MEET);

/// What a node says about itself.
struct Member {
    host: HostId,
    me: ClusterNode,
    /// The address that all other nodes must know.
    address: NodeAddress,
    primary: Option<NodeId>,
    slots: SlotSet,
    current_epoch: Epoch,
}

/// Returns the first difference between the nodes.
pub fn check(nodes: &Nodes) -> Result<(), String> {
    let member = |host| nodes.cluster(host, |cluster| Member::new(host, cluster));
    let members: Vec<Member> = nodes.running().into_iter().map(member).collect();
    for &Member { host, .. } in &members {
        let view = nodes.cluster(host, |cluster| check_view(cluster, &members));
        view.map_err(|why| format!("node {host} {why}"))?;
    }
    check_claims(&members)
}

fn slots_of(cluster: &Cluster, node: NodeIndex) -> SlotSet {
    cluster.slots().owned_by(node).cloned().unwrap_or_default()
}

fn primary_of(cluster: &Cluster, node: &ClusterNode) -> Option<NodeId> {
    node.replica_of.map(|primary| cluster.nodes()[primary].id)
}

fn check_view(cluster: &Cluster, members: &[Member]) -> Result<(), String> {
    if cluster.nodes().len() != members.len() {
        return Err(format!("knows {} of {} nodes", cluster.nodes().len(), members.len()));
    }
    for member in members {
        if let Some(what) = member.difference(cluster) {
            return Err(format!("disagrees with node {} on its {what}", member.host));
        }
    }

    let is_covered = cluster.slots().assigned() == SLOTS;
    if (cluster.routing().state() == ClusterState::Ok) != is_covered {
        return Err(format!(
            "is {:?} with {} slots",
            cluster.routing().state(),
            cluster.slots().assigned()
        ));
    }

    match (cluster.peers().stats.malformed, cluster.peers().stats.link_buffer_limit_exceeded) {
        (0, 0) => Ok(()),
        (packets, links) => Err(format!("had {packets} malformed packets and {links} full links")),
    }
}

/// Each primary has its own epoch and its own slots.
fn check_claims(members: &[Member]) -> Result<(), String> {
    let mut epochs = BTreeMap::new();
    let mut claimed = SlotSet::default();
    for Member { host, me, slots, current_epoch, .. } in members {
        let epoch = me.config_epoch;
        if !me.is_primary() {
            continue;
        }
        if let Some(other) = epochs.insert(epoch, host) {
            return Err(format!("nodes {other} and {host} both have the config epoch {epoch}"));
        }
        if epoch > *current_epoch {
            return Err(format!("node {host} has the config epoch {epoch}, above the current one"));
        }
        if let Some(slot) = slots.iter().find(|&slot| !claimed.insert(slot)) {
            return Err(format!("slot {} has two owners, one is node {host}", slot.0));
        }
    }
    Ok(())
}

impl Member {
    fn new(host: HostId, cluster: &Cluster) -> Member {
        let me = cluster.me();
        let announced = cluster.settings().announce_ip.clone();
        let ip = announced.unwrap_or_else(|| address(host).ip().to_string().into());
        Member {
            host,
            me: me.clone(),
            address: NodeAddress { ip, ..me.address },
            primary: primary_of(cluster, me),
            slots: slots_of(cluster, cluster.myself()),
            current_epoch: cluster.leaders().current_epoch(),
        }
    }

    /// Names the first property of this member that `viewer` sees differently.
    fn difference(&self, viewer: &Cluster) -> Option<&'static str> {
        let Some(index) = viewer.nodes().find(&self.me.id) else { return Some("membership") };
        let seen = &viewer.nodes()[index];
        let me = &self.me;
        let link = seen.link.and_then(|link| viewer.peers().links().get(link));

        let properties = [
            ("address", seen.address == self.address),
            ("health", !seen.is(UNHEALTHY)),
            ("link", index == viewer.myself() || link.is_some_and(|link| link.connected)),
            ("role", seen.is_primary() == me.is_primary() && seen.is_replica() == me.is_replica()),
            ("primary", primary_of(viewer, seen) == self.primary),
            ("shard", seen.shard == me.shard),
            ("config epoch", !me.is_primary() || seen.config_epoch == me.config_epoch),
            ("current epoch", viewer.leaders().current_epoch() == self.current_epoch),
            ("slots", slots_of(viewer, index) == self.slots),
        ];
        properties.into_iter().find(|(_, is_equal)| !is_equal).map(|(name, _)| name)
    }
}
