//! Copies function libraries to a shard that gets its first slots. Clients only load libraries on
//! primaries with slots, so such a shard has missed them.
//!
//! Its primary asks another primary while it imports its first slot key by key, and once more when
//! it owns slots. `migration/libraries.rs` applies the answers. An atomic migration also sends the
//! libraries in order with the keys, so that no FCALL fails when the owner changes.

use crate::protocol::wire::message::BusMessage;
use crate::protocol::{
    ClusterAction, ClusterSettings, Leaders, NodeFlags, NodeId, NodeIndex, Nodes, Outbox, Peers,
    Routing,
};

/// The name and the text of each library of a node.
pub type LibraryTexts = Vec<(Box<[u8]>, Box<[u8]>)>;

/// Limit for all names and source texts together. Encoding can expand a byte to four.
const TEXT_BYTES_MAX: usize = base::limits::BUS_PLAIN_PACKET_BYTES_MAX / 5;

/// Whether this node still needs the libraries.
#[derive(Debug, Default)]
pub struct Libraries {
    /// Whether this primary has been without slots since it last got the libraries.
    are_lacking: bool,
}

impl Libraries {
    /// Asks another primary for the libraries if this shard lacks them. The cron retries.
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
            // Bootstrap nodes get their slots before they know of any other owner.
            self.are_lacking = routing.slots().assigned() > 0;
        }

        if !self.are_lacking || !may_write {
            return;
        }

        let donor = match routing.slots().importing().next() {
            Some((_, source)) => Some(leaders.leader_of(source, &peers.nodes)),
            None if routing.has_slots(&peers.nodes) => Self::other_owner(peers, routing),
            None => return,
        };
        match donor {
            Some(donor) => peers.send_message(donor, &BusMessage::AskLibraries {}),
            None => self.are_lacking = false,
        }
    }

    /// The live redis-rust primary with the most slots, other than this node.
    fn other_owner(peers: &Peers, routing: &Routing) -> Option<NodeIndex> {
        let is_able = |&node: &NodeIndex| {
            node != peers.nodes.myself()
                && routing.owns_slots(node)
                && !peers.nodes[node].is(NodeFlags::FAILING)
                && peers.takes_messages(node)
        };
        let nodes = peers.nodes.iter().map(|(index, _)| index);
        nodes.filter(is_able).max_by_key(|&node| routing.slots().count_of(node))
    }

    /// Answers [`ClusterAction::SendLibraries`].
    pub fn send_libraries(&self, to: NodeId, texts: LibraryTexts, peers: &mut Peers) {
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
