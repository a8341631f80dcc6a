//! Roles, shards and names of nodes, mostly from the headers and extensions of heartbeats.

use super::wire::{Extension, Header};
use super::{Action, Cluster, ForClients, NodeFlags, NodeIndex, ShardId, Todo};

impl Cluster {
    /// Applies the sender's role and its primary.
    pub(super) fn process_role(&mut self, sender: NodeIndex, header: &Header) {
        let Some(primary_id) = header.replica_of else { return self.set_as_primary(sender) };
        let is_mutual = primary_id == self.me().id && self.me().replica_of == Some(sender);
        if is_mutual && (self.has_members() || !header.slots.is_empty()) {
            // This node has won an election, and crashed before it could save that. The slots stay
            // with the sender, until this node resumes its term or the shard elects again.
            return;
        }
        if !self.nodes[sender].is_replica() {
            // A primary that became a replica owns no slots.
            self.release_slots(sender);
            let flags = &mut self.nodes[sender].flags;
            flags.remove(NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO);
            flags.insert(NodeFlags::REPLICA);
            self.mark(Todo::SAVE | Todo::UPDATE_STATE);
        }
        if let Some(primary) = self.nodes.find(&primary_id)
            && primary != sender
            && self.nodes[sender].replica_of != Some(primary)
        {
            self.set_primary_of(sender, Some(primary));
            self.set_shard(sender, self.nodes[primary].shard);
            self.mark(Todo::SAVE);
            if primary == self.myself {
                self.mark(Todo::SHARD);
            }
        }
    }

    /// Marks a node as a primary (Redis: clusterSetNodeAsMaster).
    pub(super) fn set_as_primary(&mut self, index: NodeIndex) {
        if self.nodes[index].is_primary() {
            return;
        }
        let had_primary = self.nodes[index].replica_of.is_some();
        self.set_primary_of(index, None);
        let flags = &mut self.nodes[index].flags;
        if had_primary && !flags.contains(NodeFlags::MYSELF) {
            // The node has most likely taken over from a primary with other replicas.
            flags.insert(NodeFlags::MIGRATE_TO);
        }
        flags.remove(NodeFlags::REPLICA);
        flags.insert(NodeFlags::PRIMARY);
        self.mark(Todo::SAVE | Todo::UPDATE_STATE);
    }

    /// Sets or removes the primary of a node. Replicas of other shards may migrate to the new
    /// primary from now on. They may no longer migrate to the old primary if it has no replica left
    /// (Redis: clusterNodeAddSlave, clusterNodeRemoveSlave).
    pub(super) fn set_primary_of(&mut self, replica: NodeIndex, primary: Option<NodeIndex>) {
        let before = std::mem::replace(&mut self.nodes[replica].replica_of, primary);
        if before != primary
            && let Some(before) = before
        {
            let is_last = self.replicas_of(before).next().is_none();
            if is_last && let Some(node) = self.nodes.get_mut(before) {
                node.flags.remove(NodeFlags::MIGRATE_TO);
            }
        }
        if let Some(primary) = primary {
            self.nodes[primary].flags.insert(NodeFlags::MIGRATE_TO);
        }
    }

    /// Whether any primary has a replica (Redis: clusterMastersHaveSlaves).
    pub(super) fn any_replicas(&self) -> bool {
        self.nodes.iter().any(|(_, node)| node.replica_of.is_some())
    }

    /// Sets the shard of a node. If the node is this node's primary, also sets the shard of this
    /// node (Redis: updateShardId).
    fn set_shard(&mut self, index: NodeIndex, shard: ShardId) {
        if self.nodes[index].shard != shard {
            self.nodes[index].shard = shard;
            self.mark(Todo::SAVE);
        }
        if self.me().replica_of == Some(index) && self.me().shard != shard {
            let disown = Action::DisownData(self.me().shard);
            self.join_shard(shard);
            // If the node is still a primary, this replica has only learned the name of its shard.
            self.actions.extend(self.nodes[index].is_replica().then_some(disown));
        }
    }

    /// Applies the extensions of a heartbeat. A name or an address that the heartbeat
    /// lacks is removed (Redis: clusterProcessPingExtensions).
    pub(super) fn process_extensions(
        &mut self,
        sender: NodeIndex,
        extensions: &[Extension],
        now_ms: u64,
    ) {
        let (mut hostname, mut human_name, mut shard) = ("", "", None);
        let mut for_clients = ForClients::default();
        for extension in extensions {
            match extension {
                Extension::Hostname(name) => hostname = name,
                Extension::HumanName(name) => human_name = name,
                Extension::Shard(id) => shard = Some(*id),
                Extension::ClientIpv4(ip) => for_clients.ipv4 = ip.clone(),
                Extension::ClientIpv6(ip) => for_clients.ipv6 = ip.clone(),
                Extension::ClientPort(port) => for_clients.port = *port,
                Extension::ClientTlsPort(port) => for_clients.tls_port = *port,
                Extension::Zone(zone) => for_clients.zone = zone.clone(),
                Extension::SentinelPorts(ports) => for_clients.sentinel = *ports,
                // A sender cannot make this node forget the sender itself.
                Extension::Forgotten { node, .. } if *node == self.nodes[sender].id => {}
                Extension::Forgotten { node, ttl_s } => match self.nodes.find(node) {
                    Some(index) => self.forget_like_sender(index, *ttl_s, now_ms),
                    None => _ = self.forget_unknown_member(*node, *ttl_s, now_ms),
                },
            }
        }
        let node = &mut self.nodes[sender];
        if *node.hostname != *hostname || *node.human_name != *human_name {
            node.hostname = hostname.into();
            node.human_name = human_name.into();
            // After a restart, the host name may be the only known way to reach the node.
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
        if self.nodes[sender].for_clients != for_clients {
            self.nodes[sender].for_clients = for_clients;
            self.mark(Todo::SAVE);
        }
        // Nodes of versions without shard ids belong to the shard of their primary.
        let primary = self.primary_of(sender).unwrap_or(sender);
        self.set_shard(sender, shard.unwrap_or(self.nodes[primary].shard));
    }

    /// Forgets a node that the sender of a heartbeat has forgotten. This node never forgets itself
    /// or its primary.
    fn forget_like_sender(&mut self, index: NodeIndex, ttl_s: u64, now_ms: u64) {
        let node = &self.nodes[index];
        if node.is(NodeFlags::MYSELF) || self.me().replica_of == Some(index) {
            return;
        }
        self.forbid(node.id, ttl_s, now_ms);
        self.remove_node(index);
        self.mark(Todo::SAVE | Todo::UPDATE_STATE);
    }
}
