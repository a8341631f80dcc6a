//! The services of the cluster for `crate::autopilot`. The cluster carries the packets of the
//! autopilot, and keeps the state of the autopilot in nodes.conf. The cluster reads neither. It
//! checks only who sends a packet, and passes the text on in a [`Notice`].

use std::net::SocketAddr;

use super::message::UNSIGNED;
use super::wire::{Body, Extra, Header, Heartbeat, MessageKind, encode};
use super::{Address, Cluster, ClusterId, LinkId, NodeId, NodeIndex, SlotSet, Todo};

/// An event for the autopilot.
#[derive(Debug)]
pub enum Notice {
    /// A known node has sent a message, and has signed it if that is required.
    Message(Sender, Box<[u8]>),
    /// A greeting has arrived. Its sender may be unknown.
    Greeting(Greeter, Box<[u8]>),
    /// A link from [`Cluster::open_probe`] is connected.
    ProbeConnected(LinkId),
    /// This node is new, and has refused a packet from the cluster with this ID.
    CalledBy(ClusterId),
    /// The text from [`Cluster::keep_autopilot_state`] has reached the disk.
    StateSynced,
    /// This node has forgotten its cluster and the state of the autopilot.
    Reset,
    HasLeft,
    /// A sentence for the operator.
    Warning(String),
}

/// The sender of a message, as the header of the packet describes it.
#[derive(Debug)]
pub struct Sender {
    pub id: NodeId,
    pub replica_of: Option<NodeId>,
    /// The slots of the sender. `None` for a replica, and for a primary without slots.
    pub slots: Option<SlotSet>,
}

/// The sender of a greeting.
#[derive(Debug)]
pub struct Greeter {
    pub link: LinkId,
    pub id: NodeId,
    pub address: Address,
    pub cluster: Option<ClusterId>,
    /// Whether the sender has another `cluster-name` than this node.
    pub has_other_name: bool,
    /// Whether the sender has the same `cluster-name`, and this name is not empty.
    pub is_vouched_for: bool,
}

#[derive(Debug, Default)]
pub(super) struct Relay {
    notices: Vec<Notice>,
    /// The state of the autopilot for nodes.conf. Empty if there is none.
    state: String,
    is_unsynced: bool,
}

impl Relay {
    /// `state` comes from nodes.conf.
    pub(super) fn with_state(state: String) -> Relay {
        Relay { state, ..Relay::default() }
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    pub(super) fn on_synced(&mut self) {
        if std::mem::take(&mut self.is_unsynced) {
            self.notify(Notice::StateSynced);
        }
    }

    pub(super) fn reset(&mut self) {
        self.state.clear();
        self.notify(Notice::Reset);
    }
}

impl Sender {
    fn of(header: &Header) -> Sender {
        let has_slots = header.replica_of.is_none() && !header.slots.is_empty();
        let slots = has_slots.then(|| header.slots.clone());
        Sender { id: header.sender, replica_of: header.replica_of, slots }
    }
}

impl Cluster {
    #[inline]
    pub fn has_notices(&self) -> bool {
        !self.relay.notices.is_empty()
    }

    /// Removes and returns the notices, in order.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.relay.notices)
    }

    // ---- nodes.conf

    pub fn autopilot_state(&self) -> &str {
        &self.relay.state
    }

    /// Saves a text in nodes.conf at the end of this turn, if the text has changed.
    pub fn keep_autopilot_state(&mut self, state: String) {
        if state != self.relay.state {
            (self.relay.state, self.relay.is_unsynced) = (state, true);
            self.mark(Todo::SAVE | Todo::FSYNC);
        }
    }

    pub fn is_autopilot_state_synced(&self) -> bool {
        !self.relay.is_unsynced
    }

    // ---- messages

    /// Sends a message to each node of `to` that has a link. This node may be among them.
    pub fn send_autopilot_message(&mut self, to: &[NodeId], text: &[u8]) {
        let header = self.header();
        let signed = self.signing.sign(header.sender, text.to_vec());
        let packet = encode(&header, &Body::Autopilot(&signed));
        for id in to {
            if *id == header.sender {
                self.relay.notify(Notice::Message(Sender::of(&header), text.into()));
            } else if let Some(link) = self.nodes.find(id).and_then(|it| self.link_for_messages(it))
            {
                self.send(link, MessageKind::Autopilot, packet.clone());
            }
        }
    }

    pub(super) fn on_autopilot_packet(&mut self, header: &Header, text: &[u8], now_ms: u64) {
        let (text, may_command) = self.signing.check(header.sender, text);
        if may_command {
            self.relay.notify(Notice::Message(Sender::of(header), text.into()));
        } else if self.is_warning_due(now_ms) {
            log::warn!("Ignoring a message of node {}. {UNSIGNED}.", header.sender);
        }
    }

    /// Asks a node for a heartbeat, unless a ping is on its way.
    pub fn ping(&mut self, node: NodeIndex, now_ms: u64) {
        if let Some(link) = self.nodes[node].link
            && self.nodes[node].ping_sent_ms == 0
        {
            self.send_heartbeat(link, Heartbeat::Ping, now_ms);
        }
    }

    /// Sends a heartbeat to a node, if that node is known and has a link.
    pub fn pong(&mut self, id: &NodeId, now_ms: u64) {
        let node = self.nodes.find(id).map(|node| &self.nodes[node]);
        if let Some(link) = node.filter(|node| !node.in_handshake()).and_then(|node| node.link) {
            self.send_heartbeat(link, Heartbeat::Pong, now_ms);
        }
    }

    // ---- greetings

    /// Opens a link that carries only greetings, and so adds no node to any table.
    pub fn open_probe(&mut self, address: SocketAddr, now_ms: u64) -> LinkId {
        self.open_link(None, address.ip().to_string().into(), address.port(), now_ms)
    }

    pub fn send_greeting(&mut self, link: LinkId, text: &[u8]) {
        self.send_body(link, &Body::Greeting(text));
    }

    /// The greeting of another deployment is passed on, too, so that the operator can be told.
    pub(super) fn on_greeting(&mut self, link: LinkId, header: &Header, text: &[u8], now_ms: u64) {
        let has_other_name = self.has_other_name(header);
        if !has_other_name && self.refuses_sender(link, header, now_ms) {
            return;
        }
        let Extra { cluster, deployment, .. } = header.extra.unwrap_or_default();
        let greeter = Greeter {
            link,
            id: header.sender,
            address: self.address_of_sender(link, header).unwrap_or_default(),
            cluster: if has_other_name { None } else { cluster },
            has_other_name,
            is_vouched_for: self.settings.deployment.vouches_for(deployment),
        };
        self.relay.notify(Notice::Greeting(greeter, text.into()));
    }
}
