//! Handshakes with nodes whose id is not known yet. A handshake starts after CLUSTER MEET on this
//! node or a MEET packet from the other node. Until the other node answers, it has a random id in
//! the table. Called by the commands, by `receive` and by `cron`.

use std::net::IpAddr;

use super::wire::Header;
use super::{Address, Cluster, LinkId, Node, NodeFlags, NodeId, NodeIndex, ShardId, Todo};
use crate::base::limits::HANDSHAKES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// The address or a port is invalid (Redis: EINVAL).
    InvalidAddress,
    /// A handshake with that address is in progress, or the node table is full (Redis: EAGAIN).
    AlreadyUnderWay,
}

impl Cluster {
    /// Starts a handshake with the node at an address (Redis: clusterStartHandshake).
    pub fn start_handshake(
        &mut self,
        ip: &str,
        port: u16,
        bus_port: u16,
        now_ms: u64,
    ) -> Result<(), HandshakeError> {
        let ip: IpAddr = ip.parse().map_err(|_| HandshakeError::InvalidAddress)?;
        if port == 0 || bus_port == 0 {
            return Err(HandshakeError::InvalidAddress);
        }
        let ip = ip.to_string().into_boxed_str();
        let address = Address { ip, port, tls_port: 0, bus_port };
        if self.has_handshake_with(&address) {
            return Err(HandshakeError::AlreadyUnderWay);
        }
        let flags = NodeFlags::HANDSHAKE | NodeFlags::MEET;
        self.add_unnamed(flags, address, now_ms).ok_or(HandshakeError::AlreadyUnderWay)?;
        Ok(())
    }

    /// Starts a handshake with the sender of a MEET. The sender's answer to the next ping contains
    /// its id and role.
    pub(super) fn on_meet(&mut self, link: LinkId, header: &Header, now_ms: u64) {
        let Some(address) = self.address_of_sender(link, header) else { return };
        let under_way = self.nodes.iter().filter(|(_, node)| node.in_handshake()).count();
        if under_way >= HANDSHAKES_MAX || self.has_handshake_with(&address) {
            log::debug!(
                "Ignoring MEET of {}: too many handshakes, or it is already in one",
                header.sender
            );
            return;
        }
        if self.add_unnamed(NodeFlags::HANDSHAKE, address, now_ms).is_some() {
            self.mark(Todo::SAVE);
        }
    }

    fn add_unnamed(
        &mut self,
        flags: NodeFlags,
        address: Address,
        now_ms: u64,
    ) -> Option<NodeIndex> {
        let id = NodeId::random(&mut self.rng);
        let shard = ShardId::random(&mut self.rng);
        let added = self.nodes.insert(Node::new(id, shard, flags, address, now_ms));
        if added.is_none() {
            log::warn!("The table of cluster nodes is full");
        }
        added
    }

    /// Whether a handshake with this address is in progress (Redis: clusterHandshakeInProgress).
    fn has_handshake_with(&self, address: &Address) -> bool {
        self.nodes.iter().any(|(_, node)| {
            node.in_handshake()
                && node.address.ip.eq_ignore_ascii_case(&address.ip)
                && node.address.port == address.port
                && node.address.bus_port == address.bus_port
        })
    }

    /// Completes a handshake when the other node has sent its id. If the node is already known,
    /// removes the temporary entry and its link. Returns whether the node is new.
    pub(super) fn end_handshake(
        &mut self,
        index: NodeIndex,
        sender: Option<NodeIndex>,
        link: LinkId,
        header: &Header,
    ) -> bool {
        if let Some(known) = sender {
            let (id, name) = (self.nodes[known].id, &self.nodes[known].human_name);
            log::debug!("Handshake: node {id} ({name}) is known already");
            if self.update_address(known, link, header) {
                self.mark(Todo::SAVE | Todo::UPDATE_STATE);
            }
        }
        // The node at the other end may be this node itself.
        if self.nodes.find(&header.sender).is_some() {
            self.remove_node(index);
            return false;
        }
        self.nodes.rename(index, header.sender);
        let role = if header.replica_of.is_some() || !header.flags.contains(NodeFlags::PRIMARY) {
            header.flags & NodeFlags::REPLICA
        } else {
            NodeFlags::PRIMARY
        };
        let node = &mut self.nodes[index];
        node.flags.remove(NodeFlags::HANDSHAKE | NodeFlags::MEET);
        node.flags |= role;
        log::trace!("Handshake with node {} completed", node.id);
        self.mark(Todo::SAVE);
        true
    }
}
