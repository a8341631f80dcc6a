//! Copies function libraries (FUNCTION LOAD) to a shard that gets its first slots.
//!
//! Cluster clients send FUNCTION LOAD only to primaries that own slots. A new shard has therefore
//! missed all earlier libraries, and FCALL would fail on the slots that move to it. Its primary
//! fetches them from another primary, the *donor*:
//!
//! 1. While it imports its first slot key by key, it asks the source of that slot, so that the
//!    libraries arrive before the first request does.
//! 2. Once it owns slots, it asks a last time, because a client may have loaded another library
//!    since. From then on, clients send new libraries to it directly.
//!
//! This file decides when and whom to ask, and `persistence/migration/libraries.rs` loads the
//! answer. An atomic migration needs no first step, because it sends the libraries along with the
//! keys.

use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ClusterAction, ClusterSettings, Leaders, NodeFlags, NodeId, NodeIndex, Nodes, Outbox, Peers,
    Routing,
};

/// The name and the text of each library of a node.
pub type LibraryTexts = Vec<(Box<[u8]>, Box<[u8]>)>;

/// The limit for all names and source texts in one message. Encoding can expand a byte to four, so
/// a fifth of the largest packet leaves room for the rest of the message.
const TEXT_BYTES_MAX: usize = base::limits::BUS_PLAIN_PACKET_BYTES_MAX / 5;

/// Whether this node still needs the libraries.
#[derive(Debug, Default)]
pub struct Libraries {
    /// Whether this primary has been without slots since it last got the libraries.
    are_lacking: bool,
}

impl Libraries {
    /// Asks a donor for the libraries if this shard lacks them. The cron calls this repeatedly, so
    /// a lost request or answer is retried. `may_write` is false while this node could not load the
    /// answer.
    pub fn ask(
        &mut self,
        may_write: bool,
        settings: &ClusterSettings,
        peers: &mut Peers,
        leaders: &Leaders,
        routing: &Routing,
    ) {
        if peers.nodes.me().is_replica() || settings.is_group() {
            self.are_lacking = false;
        } else if !routing.has_slots(&peers.nodes) {
            // If no slot is assigned yet, the cluster is new and has no libraries to miss.
            self.are_lacking = routing.slots().assigned() > 0;
        }

        if !self.are_lacking || !may_write {
            return;
        }

        let donor = match routing.slots().importing().next() {
            Some((_, source)) => Some(leaders.leader_of(source, &peers.nodes)),
            None if routing.has_slots(&peers.nodes) => Self::other_owner(peers, routing),
            // No slot is on its way to this node, so it does not need the libraries yet.
            None => return,
        };

        match donor {
            Some(donor) => peers.send_message(donor, &BusMessage::AskLibraries {}),
            // No other primary can send them, so there is nothing to wait for.
            None => self.are_lacking = false,
        }
    }

    /// The live redis-rust primary with the most slots, other than this node.
    fn other_owner(peers: &Peers, routing: &Routing) -> Option<NodeIndex> {
        let can_donate = |&node: &NodeIndex| {
            node != peers.nodes.myself()
                && routing.owns_slots(node)
                && !peers.nodes[node].is(NodeFlags::FAILING)
                && peers.takes_messages(node)
        };
        let nodes = peers.nodes.iter().map(|(index, _)| index);
        nodes.filter(can_donate).max_by_key(|&node| routing.slots().count_of(node))
    }

    /// The donor's side: sends this node's libraries to the node `to`, or tells it that they are
    /// too large. Call this in response to [`ClusterAction::SendLibraries`].
    pub fn send_libraries(to: NodeId, texts: LibraryTexts, peers: &mut Peers) {
        let bytes: usize = texts.iter().map(|(name, text)| name.len() + text.len()).sum();
        let texts = (bytes <= TEXT_BYTES_MAX).then_some(texts);
        if let Some(to) = peers.nodes.find(&to) {
            peers.send_message(to, &BusMessage::Libraries { texts });
        }
    }

    /// Handles another primary's answer. `texts` is `None` if the libraries are too large for the
    /// bus.
    pub(super) fn on_libraries(
        &mut self,
        texts: Option<LibraryTexts>,
        has_slots: bool,
        out: &mut Outbox,
    ) {
        if !self.are_lacking {
            return;
        }
        match texts {
            Some(texts) => out.actions.push(ClusterAction::CopyLibraries(texts)),
            None if has_slots => {
                log::warn!(
                    "The function libraries of the cluster are too large for the bus. If this new \
                     shard lacks them, use FUNCTION DUMP and FUNCTION RESTORE."
                );
                self.are_lacking = false;
            }
            // Only the last attempt warns.
            None => {}
        }
    }

    /// Call this after [`ClusterAction::CopyLibraries`]. Returns whether this was the last copy,
    /// which is the case once this node owns slots and so gets new libraries from clients.
    pub fn note_libraries_copied(&mut self, nodes: &Nodes, routing: &Routing) -> bool {
        self.are_lacking = !routing.has_slots(nodes);
        routing.has_slots(nodes)
    }
}
