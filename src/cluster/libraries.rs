//! A shard that gets its first slots asks another primary for its function libraries. Clients load
//! libraries only on primaries with slots, so the shard has missed them.
//!
//! The primary asks while it imports its first slot key by key, and once more when it has slots,
//! however it has got them. `migration/libraries.rs` applies the answers. An atomic migration also
//! sends the libraries in order with its keys, so that no FCALL fails when the owner changes.

use super::message::Message;
use super::{Action, Cluster, Env, NodeFlags, NodeId, NodeIndex};

/// The name and the text of each library of a node.
pub type LibraryTexts = Vec<(Box<[u8]>, Box<[u8]>)>;

/// More bytes of names and texts may not fit into a packet, in which a byte can take four.
const TEXT_BYTES_MAX: usize = crate::base::limits::BUS_PLAIN_PACKET_BYTES_MAX / 5;

impl Cluster {
    /// Asks for the libraries, if this is the time for it. The cron repeats the question.
    pub(super) fn ask_for_libraries(&mut self, env: Env) {
        if self.me().is_replica() || self.is_group() {
            self.run.lacks_libraries = false;
        } else if !self.has_slots() {
            // The founders of a cluster get their slots before they know any other owner.
            self.run.lacks_libraries = self.slots.assigned() > 0;
        }
        if !self.run.lacks_libraries || !self.may_move_slots(env) {
            return;
        }
        let donor = match self.slots.importing().next() {
            Some((_, source)) => Some(self.leader_of(source)),
            None if self.has_slots() => self.other_owner(),
            None => return,
        };
        match donor {
            Some(donor) => self.send_message(donor, &Message::AskLibraries {}),
            None => self.run.lacks_libraries = false,
        }
    }

    /// The working primary of this program that has the most slots, without this node.
    fn other_owner(&self) -> Option<NodeIndex> {
        let is_able = |&node: &NodeIndex| {
            node != self.myself
                && self.slots.count_of(node) > 0
                && !self.nodes[node].is(NodeFlags::FAILING)
                && self.takes_messages(node)
        };
        let nodes = self.nodes.iter().map(|(index, _)| index);
        nodes.filter(is_able).max_by_key(|&node| self.slots.count_of(node))
    }

    pub(super) fn on_ask_libraries(&mut self, from: NodeIndex, env: Env) {
        if self.may_move_slots(env) {
            self.actions.push(Action::SendLibraries(self.nodes[from].id));
        }
    }

    /// Answers [`Action::SendLibraries`].
    pub fn send_libraries(&mut self, to: NodeId, texts: LibraryTexts) {
        let bytes: usize = texts.iter().map(|(name, text)| name.len() + text.len()).sum();
        let texts = (bytes <= TEXT_BYTES_MAX).then_some(texts);
        if let Some(to) = self.nodes.find(&to) {
            self.send_message(to, &Message::Libraries { texts });
        }
    }

    /// `texts` is `None` if the libraries are too large for the bus.
    pub(super) fn on_libraries(&mut self, texts: Option<LibraryTexts>, env: Env) {
        if !self.run.lacks_libraries || !self.may_move_slots(env) {
            return;
        }
        match texts {
            Some(texts) => self.actions.push(Action::CopyLibraries(texts)),
            None if self.has_slots() => {
                log::warn!(
                    "The function libraries of the cluster are too large for the bus. If this new \
                     shard lacks them, use FUNCTION DUMP and FUNCTION RESTORE."
                );
                self.run.lacks_libraries = false;
            }
            None => {}
        }
    }

    /// Call this after [`Action::CopyLibraries`] was performed. Returns whether it was the last.
    pub fn note_libraries_copied(&mut self) -> bool {
        self.run.lacks_libraries = !self.has_slots();
        self.has_slots()
    }
}
