//! The outgoing packets that depend on more than the node table. Each packet has a header that
//! describes this node's role, epochs and slots, so most components contribute to it.

use base::slots::Slot;
use consensus::lineage::MoveNotice;

use crate::protocol::leaders::Vote;
use crate::protocol::peers::{OutgoingPacket, PacketTemplate};
use crate::protocol::redis_rules::RedisRules;
use crate::protocol::wire::message::BusMessage;
use crate::protocol::wire::{HeaderExtra, MessageFlags, PacketBody, PacketHeader};
use crate::protocol::{
    AutopilotNotice, ClusterAction, ClusterSettings, ClusterState, CursorNotice, Leaders, LinkId,
    MessageSender, NodeAddress, NodeFlags, NodeId, Nodes, Outbox, Peers, Role, Routing, ShardId,
    SlotStates, Todo,
};

/// Sends packets on behalf of this node. It changes nothing but the queues.
pub struct Messenger<'a> {
    pub(super) settings: &'a ClusterSettings,
    pub(super) leaders: &'a Leaders,
    pub(super) role: &'a Role,
    pub(super) routing: &'a Routing,
    pub(super) slot_states: &'a SlotStates,
    pub(super) peers: &'a mut Peers,
    pub(super) out: &'a mut Outbox,
}

impl Messenger<'_> {
    fn nodes(&self) -> &Nodes {
        &self.peers.nodes
    }

    fn redis_rules(&self) -> RedisRules<'_> {
        let Messenger { leaders, routing, slot_states, .. } = *self;
        RedisRules { nodes: self.nodes(), leaders, routing, slot_states }
    }

    fn header(&self) -> PacketHeader {
        header(self.settings, self.peers, self.role, self.redis_rules())
    }

    /// Sends a message to all nodes, or only to the nodes of this shard if it is `sharded` (Redis:
    /// clusterPropagatePublish). The message is encoded once for all receivers.
    pub fn publish(&mut self, sharded: bool, channel: &[u8], message: &[u8]) {
        // In proxy mode, a shard channel's messages can also be published outside of its shard.
        let owner =
            self.routing.slots().owner(Slot::of_key(channel)).unwrap_or(self.nodes().myself());
        let shards = [self.nodes().me().shard, self.nodes()[owner].shard];

        let body = PacketBody::Publish { sharded, channel, message };
        let links = self.peers.links_to(|node| !sharded || shards.contains(&node.shard));
        if !links.is_empty() {
            self.peers.send_now(links, &self.header(), &body);
        }
    }

    /// Sends an autopilot's message, which the cluster does not parse, to each node of `to` that
    /// has a link. This node may be among them.
    pub fn send_autopilot_message(&mut self, to: &[NodeId], text: &[u8]) {
        let header = self.header();
        let signed = self.peers.signing.sign(header.sender, text.to_vec());
        if to.contains(&header.sender) {
            self.out.notify(AutopilotNotice::Message(MessageSender::of(&header), text.into()));
        }

        let link_to = |id| self.peers.link_for_messages(self.nodes().find(id)?);
        let links = to.iter().filter_map(link_to).collect();
        self.peers.send_now(links, &header, &PacketBody::Autopilot(&signed));
    }

    /// Sends the message in which this node describes itself to a seed, or answers such a message.
    pub fn send_greeting(&mut self, link: LinkId, text: &[u8]) {
        self.peers.send_now(vec![link], &self.header(), &PacketBody::Greeting(text));
    }

    /// Sends a notice about a key-by-key migration to the primary of its target. It may be lost.
    pub fn send_move_notice(&mut self, to: ShardId, notice: MoveNotice) {
        send_to_primary(to, &BusMessage::KeyByKeyMove(notice), self.leaders, self.peers);
    }

    /// Sends a notice to all other nodes that own slots. It may be lost.
    pub fn send_cursor_notice(&mut self, notice: CursorNotice) {
        let message = BusMessage::ShardCursors(notice);
        let is_receiver =
            |&node: &_| node != self.nodes().myself() && self.routing.slots().count_of(node) > 0;
        let nodes = self.nodes().iter().map(|(node, _)| node);
        for node in nodes.filter(is_receiver).collect::<Vec<_>>() {
            self.peers.send_message(node, &message);
        }
    }

    /// Sends a vote (Redis: clusterSendFailoverAuth). The vote names the epoch of the request, even
    /// if this node knows a later epoch by now.
    pub(super) fn send_vote(&mut self, Vote { candidate, epoch, known }: Vote) {
        let Some(index) = self.peers.nodes.find(&candidate) else { return };
        let digest = self.slot_states.map_digest();
        let node = &self.peers.nodes[index];

        // The winner must learn the memberships and slot moves that its voters know about.
        let mut updates = Vec::new();
        if !node.ignores_messages() {
            updates.extend(self.leaders.records_message(&known));
            if node.map_digest != Some(digest) {
                updates.push(self.slot_states.map_message(false, self.leaders, self.nodes()));
            }
        }

        // The link to a candidate that has just restarted may not be open yet.
        let is_open = |link: &_| self.peers.links().get(*link).is_some_and(|link| link.connected);
        let link = if updates.is_empty() {
            node.link.filter(is_open).or(node.inbound)
        } else {
            self.peers.link_for_messages(index)
        };
        let Some(link) = link else { return };

        // The updates and the vote share one link, so the vote cannot arrive without them.
        for message in &updates {
            self.peers.send([link], self.peers.packet_of(message));
        }
        let vote =
            OutgoingPacket::from(PacketBody::AuthAck).in_election(epoch, MessageFlags::empty());
        self.peers.send([link], vote);
    }

    /// Gives the queued packets their header, and appends them to `actions`. `shared_digest` is the
    /// digest of the cluster-wide items.
    pub(super) fn flush(&mut self, shared_digest: u64, actions: &mut Vec<ClusterAction>) {
        let header = self.header();
        let template = PacketTemplate {
            hold_after_ms: self.hold_after_ms(&header),
            header,
            map_digest: self.slot_states.map_digest(),
            shared_digest,
            slots: self.routing.slots(),
            gossip_percent: self.settings.gossip_percent,
        };
        self.peers.take_actions(&template, actions);
    }

    /// Heartbeats to a Redis or Valkey node are held back while this node's slot claim is only
    /// partial, but not for so long that this node would be marked as failing. Nothing can commit
    /// during a busy script, so heartbeats are not held then.
    fn hold_after_ms(&self, header: &PacketHeader) -> Option<u64> {
        let is_busy = self.out.todo.contains(Todo::POSTPONED);
        if is_busy || !self.redis_rules().is_partial_claim(&header.slots) {
            return None;
        }
        Some(self.routing.awake_ms().saturating_sub(self.settings.node_timeout_ms / 4))
    }
}

/// Passes a message to the primary of shard `to`, if that is known.
pub(super) fn send_to_primary(
    to: ShardId,
    message: &BusMessage,
    leaders: &Leaders,
    peers: &mut Peers,
) {
    if let Some(primary) = leaders.primary(to) {
        peers.send_message(primary, message);
    }
}

/// The header of every packet from this node (Redis: clusterBuildMessageHdr).
pub(super) fn header(
    settings: &ClusterSettings,
    peers: &Peers,
    role: &Role,
    rules: RedisRules,
) -> PacketHeader {
    let RedisRules { nodes, leaders, routing, .. } = rules;
    let me = nodes.me();
    let primary = if me.is_replica() { me.replica_of } else { None };
    let source = primary.unwrap_or(nodes.myself());
    let address = NodeAddress {
        ip: settings.announce_ip.clone().unwrap_or_default(),
        port: settings.port,
        tls_port: settings.tls_port,
        bus_port: settings.bus_port,
    };

    PacketHeader {
        sender: me.id,
        current_epoch: leaders.current_epoch(),
        config_epoch: nodes[source].config_epoch,
        offset: role.offset_for_successor().unwrap_or(me.replication_offset),
        slots: rules.claimed_slots(source),
        replica_of: primary.map(|primary| nodes[primary].id),
        address,
        flags: me.flags & NodeFlags::ON_BUS,
        state_ok: routing.state() == ClusterState::Ok,
        message_flags: role.message_flags(),
        extra: Some(HeaderExtra {
            term_epoch: leaders.term_epoch_of(source, nodes),
            has_members: role.has_members(),
            cluster: peers.cluster_id(),
            deployment: settings.deployment,
            run: peers.run_number(),
            is_at_first_place: me.is_at_first_place,
            stall: me.stall,
            impairment: me.impairment,
        }),
    }
}
