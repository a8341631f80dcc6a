//! Subcommands of CLUSTER that describe the cluster as nested replies: SLOTS, SHARDS, LINKS.

use std::collections::BTreeMap;

use base::resp::{Error, Reply};
use cluster::{Cluster, EndpointType, Link, Node, NodeFlags, NodeIndex, ShardId, Viewer};
use node::dispatch::Context;

use super::{parts, viewer};

pub fn cluster_slots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let viewer = viewer(ctx.client);
    let (cluster, reply) = parts(ctx)?;
    let ranges = cluster.slots().ranges_by_owner();
    let readable = cluster.nodes().iter().filter(|(_, node)| may_be_read(node));
    let mut all_replicas: Vec<_> =
        readable.filter_map(|(index, node)| Some((node.replica_of?, &node.id, index))).collect();
    // All nodes give the same reply, so that a client can compare replies to detect a change.
    all_replicas.sort_unstable();
    reply.array(ranges.len());
    for (first, last, owner) in ranges {
        let from_owner = &all_replicas[all_replicas.partition_point(|it| it.0 < owner)..];
        let replicas = from_owner.iter().take_while(|it| it.0 == owner);
        reply.array(3 + replicas.clone().count());
        reply.int(first.0.into());
        reply.int(last.0.into());
        reply_endpoint(cluster, owner, viewer, reply);
        replicas.for_each(|&(_, _, replica)| reply_endpoint(cluster, replica, viewer, reply));
    }
    Ok(())
}

/// Whether clients may read from a replica. The replica must not be marked as failed, and must have
/// received data from its primary (Redis: isReplicaAvailable).
fn may_be_read(replica: &Node) -> bool {
    !replica.has_failed() && replica.replication_offset != 0
}

/// Writes one node of CLUSTER SLOTS: host, port, id and further addresses.
fn reply_endpoint(cluster: &Cluster, index: NodeIndex, viewer: Viewer, reply: &mut Reply) {
    let node = &cluster.nodes()[index];
    let preferred = cluster.settings().preferred_endpoint;
    reply.array(4);
    match preferred {
        EndpointType::Ip | EndpointType::Hostname => {
            reply.bulk(cluster.router().endpoint(index, viewer).as_bytes());
        }
        EndpointType::Unknown => reply.null(),
    }
    reply.int(node.client_port(viewer.tls).into());
    reply.bulk(node.id.as_bytes());
    let ip = (preferred != EndpointType::Ip).then_some(("ip", node.client_ip(viewer)));
    let named = preferred != EndpointType::Hostname && !node.hostname.is_empty();
    let hostname = named.then_some(("hostname", &*node.hostname));
    let zone = Some(("availability-zone", &*node.for_clients.zone)).filter(|it| !it.1.is_empty());
    let rest = [ip, hostname, zone].into_iter().flatten();
    reply.map(rest.clone().count());
    for (name, text) in rest {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
}

pub fn cluster_shards(ctx: &mut Context<'_>) -> Result<(), Error> {
    let viewer = viewer(ctx.client);
    let (cluster, reply) = parts(ctx)?;
    let shards = shards(cluster);
    reply.array(shards.len());
    for (id, nodes) in shards {
        reply.map(3);
        reply.bulk(b"slots");
        // After a failover, the failed node is still a primary, but has no slots.
        let mut primaries = nodes.iter().filter_map(|&node| cluster.nodes().primary_of(node));
        let primary = primaries.find(|&primary| cluster.slots().count_of(primary) > 0);
        let owned = primary.and_then(|primary| cluster.slots().owned_by(primary));
        let ranges = owned.map(|slots| slots.ranges()).unwrap_or_default();
        reply.array(2 * ranges.len());
        for (first, last) in ranges {
            reply.int(first.0.into());
            reply.int(last.0.into());
        }
        reply.bulk(b"nodes");
        reply.array(nodes.len());
        nodes.iter().for_each(|&node| reply_shard_node(cluster, node, viewer, reply));
        reply.bulk(b"id");
        reply.bulk(id.as_bytes());
    }
    Ok(())
}

/// Returns the shards with their nodes, in the order in which this node learned of them. Nodes in
/// handshake are left out, because they have no shard yet. So is this node after CLUSTER LEAVE.
fn shards(cluster: &Cluster) -> Vec<(ShardId, Vec<NodeIndex>)> {
    let mut shards: Vec<(ShardId, Vec<NodeIndex>)> = Vec::new();
    let mut hidden = NodeFlags::HANDSHAKE;
    hidden.set(NodeFlags::MYSELF, cluster.peers().has_left_cluster());
    let known = cluster.nodes().iter().filter(|(_, node)| !node.is(hidden));
    let mut places = BTreeMap::new();
    for (index, node) in known {
        let place = *places.entry(node.shard).or_insert_with(|| {
            shards.push((node.shard, Vec::new()));
            shards.len() - 1
        });
        shards[place].1.push(index);
    }
    shards
}

fn reply_shard_node(cluster: &Cluster, index: NodeIndex, viewer: Viewer, reply: &mut Reply) {
    let node = &cluster.nodes()[index];
    let mut fields = 0;
    let map = reply.map_deferred();
    let mut text = |reply: &mut Reply, name: &str, value: &[u8]| {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
        fields += 1;
    };
    text(reply, "id", node.id.as_bytes());
    let ports = [("port", node.address.port, false), ("tls-port", node.address.tls_port, true)];
    let ports: Vec<_> = ports.into_iter().filter(|&(_, own, _)| own != 0).collect();
    for &(name, _, tls) in &ports {
        reply.bulk(name.as_bytes());
        reply.int(node.client_port(tls).into());
    }
    text(reply, "ip", node.client_ip(viewer).as_bytes());
    text(reply, "endpoint", cluster.router().endpoint(index, viewer).as_bytes());
    if !node.hostname.is_empty() {
        text(reply, "hostname", node.hostname.as_bytes());
    }
    text(reply, "role", if node.is_replica() { b"replica" } else { b"master" });
    reply.bulk(b"replication-offset");
    reply.int(node.replication_offset as i64);
    text(reply, "health", health(node));
    if !node.for_clients.zone.is_empty() {
        text(reply, "availability-zone", node.for_clients.zone.as_bytes());
    }
    let fields = fields + ports.len() + 1;
    reply.end(map, fields);
}

fn health(node: &Node) -> &'static [u8] {
    match node {
        node if node.has_failed() => b"fail",
        node if node.is_replica() && node.replication_offset == 0 => b"loading",
        _ => b"online",
    }
}

pub fn cluster_links(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (cluster, reply) = parts(ctx)?;
    let ends = cluster.nodes().iter().flat_map(|(_, node)| {
        let links = [node.link, node.inbound].into_iter().flatten();
        links.filter_map(|link| cluster.peers().links().get(link)).map(move |link| (node, link))
    });
    let ends: Vec<_> = ends.collect();
    reply.array(ends.len());
    ends.into_iter().for_each(|(node, link)| reply_link(node, link, cluster, reply));
    Ok(())
}

fn reply_link(node: &Node, link: &Link, cluster: &Cluster, reply: &mut Reply) {
    let events: &[u8] = match link {
        link if !link.connected => b"",
        link if link.queued_bytes > 0 => b"rw",
        _ => b"r",
    };
    reply.map(6);
    reply.bulk(b"direction");
    reply.bulk(if link.inbound { b"from" } else { b"to" });
    reply.bulk(b"node");
    reply.bulk(node.id.as_bytes());
    reply.bulk(b"create-time");
    reply.int(cluster.unix_ms(link.created_ms) as i64);
    reply.bulk(b"events");
    reply.bulk(events);
    reply.bulk(b"send-buffer-allocated");
    reply.int(link.allocated_bytes as i64);
    reply.bulk(b"send-buffer-used");
    reply.int(link.queued_bytes as i64);
}
