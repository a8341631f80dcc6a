//! Subcommands of CLUSTER that describe the cluster as nested replies: SLOTS, SHARDS, LINKS.

use std::collections::BTreeMap;

use base::resp::{Error, Reply};
use cluster::{
    BusLink, ClientTransport, Cluster, ClusterNode, EndpointType, NodeFlags, NodeIndex, ShardId,
};
use engine::dispatch::Context;

use super::{client_transport, cluster_and_reply};

pub fn cluster_slots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let viewer = client_transport(ctx.client);
    let (cluster, reply) = cluster_and_reply(ctx)?;
    let ranges = cluster.slots().ranges_by_owner();
    let readable = cluster.nodes().iter().filter(|(_, node)| may_be_read(node));
    let mut all_replicas: Vec<_> =
        readable.filter_map(|(index, node)| Some((node.replica_of?, &node.id, index))).collect();
    // All nodes give the same reply, so that a client can compare replies to detect a change.
    all_replicas.sort_unstable();

    reply.array(ranges.len());
    // The replicas are sorted by their primary, so those of one owner are adjacent.
    for (first, last, owner) in ranges {
        let start = all_replicas.partition_point(|&(primary, ..)| primary < owner);
        let replicas = all_replicas[start..].iter().take_while(|&&(primary, ..)| primary == owner);
        reply.array(3 + replicas.clone().count());
        reply.int(first.0.into());
        reply.int(last.0.into());
        reply_endpoint(cluster, owner, viewer, reply);
        for &(_, _, replica) in replicas {
            reply_endpoint(cluster, replica, viewer, reply);
        }
    }
    Ok(())
}

/// Whether clients may read from a replica. The replica must not be marked as failed, and must have
/// received data from its primary (Redis: isReplicaAvailable).
fn may_be_read(replica: &ClusterNode) -> bool {
    !replica.has_failed() && replica.replication_offset != 0
}

/// Writes one node of CLUSTER SLOTS: host, port, id and further addresses.
fn reply_endpoint(cluster: &Cluster, index: NodeIndex, viewer: ClientTransport, reply: &mut Reply) {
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
    let shows_hostname = preferred != EndpointType::Hostname && !node.hostname.is_empty();
    let hostname = shows_hostname.then_some(("hostname", &*node.hostname));
    let zone = &*node.for_clients.zone;
    let zone = (!zone.is_empty()).then_some(("availability-zone", zone));
    let metadata = [ip, hostname, zone].into_iter().flatten();
    reply.map(metadata.clone().count());
    for (name, text) in metadata {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
}

pub fn cluster_shards(ctx: &mut Context<'_>) -> Result<(), Error> {
    let viewer = client_transport(ctx.client);
    let (cluster, reply) = cluster_and_reply(ctx)?;
    let shards = shards(cluster);
    reply.array(shards.len());
    for (id, nodes) in shards {
        reply.map(3);
        reply.bulk(b"slots");
        // Find the primary that owns slots. After a failover, the failed node is still listed as a
        // primary of the shard, but has none.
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
        for &node in nodes.iter() {
            reply_shard_node(cluster, node, viewer, reply);
        }

        reply.bulk(b"id");
        reply.bulk(id.as_bytes());
    }
    Ok(())
}

/// Returns the shards with their nodes, in the order in which this node learned of them. Nodes in
/// handshake are left out, because they have no shard yet. So is this node after CLUSTER LEAVE.
fn shards(cluster: &Cluster) -> Vec<(ShardId, Vec<NodeIndex>)> {
    let mut shards: Vec<(ShardId, Vec<NodeIndex>)> = Vec::new();
    let mut omitted_flags = NodeFlags::HANDSHAKE;
    omitted_flags.set(NodeFlags::MYSELF, cluster.peers().has_left_cluster());
    let known = cluster.nodes().iter().filter(|(_, node)| !node.is(omitted_flags));

    let mut positions = BTreeMap::new();
    for (index, node) in known {
        let position = *positions.entry(node.shard).or_insert_with(|| {
            shards.push((node.shard, Vec::new()));
            shards.len() - 1
        });
        shards[position].1.push(index);
    }
    shards
}

/// Writes one node of CLUSTER SHARDS.
fn reply_shard_node(
    cluster: &Cluster,
    index: NodeIndex,
    viewer: ClientTransport,
    reply: &mut Reply,
) {
    let node = &cluster.nodes()[index];
    let mut fields = 0;
    let map = reply.map_deferred();
    let mut text_field = |reply: &mut Reply, name: &str, value: &[u8]| {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
        fields += 1;
    };

    text_field(reply, "id", node.id.as_bytes());
    let ports = [("port", node.address.port, false), ("tls-port", node.address.tls_port, true)];
    let ports: Vec<_> = ports.into_iter().filter(|&(_, port, _)| port != 0).collect();
    for &(name, _, tls) in &ports {
        reply.bulk(name.as_bytes());
        reply.int(node.client_port(tls).into());
    }

    text_field(reply, "ip", node.client_ip(viewer).as_bytes());
    text_field(reply, "endpoint", cluster.router().endpoint(index, viewer).as_bytes());
    if !node.hostname.is_empty() {
        text_field(reply, "hostname", node.hostname.as_bytes());
    }
    text_field(reply, "role", if node.is_replica() { b"replica" } else { b"master" });
    reply.bulk(b"replication-offset");
    reply.int(node.replication_offset as i64);
    text_field(reply, "health", health(node));
    if !node.for_clients.zone.is_empty() {
        text_field(reply, "availability-zone", node.for_clients.zone.as_bytes());
    }

    // `text_field` has not counted the ports and `replication-offset`.
    let fields = fields + ports.len() + 1;
    reply.end(map, fields);
}

fn health(node: &ClusterNode) -> &'static [u8] {
    match node {
        node if node.has_failed() => b"fail",
        node if node.is_replica() && node.replication_offset == 0 => b"loading",
        _ => b"online",
    }
}

pub fn cluster_links(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (cluster, reply) = cluster_and_reply(ctx)?;
    let node_links = cluster.nodes().iter().flat_map(|(_, node)| {
        let links = [node.link, node.inbound].into_iter().flatten();
        links.filter_map(|link| cluster.peers().links().get(link)).map(move |link| (node, link))
    });
    let node_links: Vec<_> = node_links.collect();

    reply.array(node_links.len());
    for (node, link) in node_links {
        reply_link(node, link, cluster, reply);
    }
    Ok(())
}

/// Writes one connection of CLUSTER LINKS.
fn reply_link(node: &ClusterNode, link: &BusLink, cluster: &Cluster, reply: &mut Reply) {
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
    reply.int(cluster.nodes().unix_ms(link.created_ms) as i64);
    reply.bulk(b"events");
    reply.bulk(events);
    reply.bulk(b"send-buffer-allocated");
    reply.int(link.allocated_bytes as i64);
    reply.bulk(b"send-buffer-used");
    reply.int(link.queued_bytes as i64);
}
