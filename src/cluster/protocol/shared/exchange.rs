//! Spreads the items. Each heartbeat has the sender's digest. A node that sees an unknown digest
//! asks the sender for the items that it lacks. Any message may be lost, so the cron asks again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::change::{Question, Receipt};
use super::item::ITEM_BYTES_MAX;
use super::{EXPOSED, Item, Shared};
use crate::protocol::wire::{Extension, message};
use crate::protocol::{Electorate, Node, NodeFlags, NodeId, Nodes, Outbox, Peers};

/// After this time, a request for items counts as lost.
const ANSWER_MS: u64 = 500;
/// The most requests for items at a time. Otherwise a new node would get all items from each node.
const REQUESTS_MAX: usize = 2;

/// The messages about items. `digest` is that of the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// The sender has the items with the fingerprints `known`, and asks for all others.
    AskItems {
        digest: u64,
        known: BTreeSet<u64>,
    },
    /// The answer. Without `is_complete`, further items did not fit.
    Items {
        digest: u64,
        items: Vec<Item>,
        is_complete: bool,
    },
    AskReceipt(Question),
    Receipt {
        nonce: u64,
        receipt: Receipt,
    },
}

impl Message {
    pub(super) fn send(self, to: &NodeId, peers: &mut Peers) {
        if let Some(to) = peers.nodes.find_other(to) {
            peers.send_message(to, &message::Message::Shared(self));
        }
    }
}

/// What this node knows about the items of another node.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The last digest of the node. `None` if its release has no items.
    digest: Option<u64>,
    /// The last digest of the node of which this node needs nothing more.
    merged: Option<u64>,
    /// Until when this node waits for the answer to its request.
    awaited_until_ms: u64,
}

impl Peer {
    fn has_news(&self, own_digest: u64) -> bool {
        self.digest.is_some_and(|digest| digest != own_digest && Some(digest) != self.merged)
    }
}

/// Whether a node should have the items now.
pub(super) fn takes_part(node: &Node) -> bool {
    let absent = NodeFlags::FAILING | NodeFlags::HANDSHAKE | NodeFlags::NOADDR;
    !node.is(absent) && !node.ignores_messages()
}

impl Shared {
    /// Whether this node has just started or joined, and other nodes may have newer items.
    pub fn is_behind(&self, nodes: &Nodes) -> bool {
        let others = || nodes.values().filter(|it| takes_part(it) && !it.is(NodeFlags::MYSELF));
        let has_news =
            |it: &Node| self.peers.get(&it.id).is_some_and(|it| it.has_news(self.digest));
        let has_heard_nobody = || others().next().is_some() && !others().any(Node::is_heard);
        !self.has_caught_up && (others().any(has_news) || has_heard_nobody())
    }

    /// A working node whose release has no items.
    pub fn outdated_node(&self, nodes: &Nodes) -> Option<NodeId> {
        let mut outdated = self.peers.iter().filter(|(_, it)| it.digest.is_none()).map(|it| *it.0);
        outdated.find(|id| nodes.with_id(id).is_some_and(takes_part))
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        extensions: &[Extension],
        peers: &mut Peers,
        now_ms: u64,
    ) {
        let digest =
            |it: &Extension| if let Extension::SharedDigest(it) = it { Some(*it) } else { None };
        // The first heartbeat on a link has neither digest.
        if extensions.iter().any(|it| matches!(it, Extension::MapDigest(_))) {
            self.on_digest(from, extensions.iter().find_map(digest), peers, now_ms);
        }
    }

    fn on_digest(&mut self, from: NodeId, digest: Option<u64>, peers: &mut Peers, now_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        peer.digest = digest;
        if peer.has_news(self.digest) {
            self.ask_for_items(from, peers, now_ms);
        } else {
            peer.merged = digest;
        }
    }

    fn ask_for_items(&mut self, from: NodeId, peers: &mut Peers, now_ms: u64) {
        let is_awaited = |peer: &Peer| now_ms < peer.awaited_until_ms;
        let requests = self.peers.values().filter(|peer| is_awaited(peer)).count();
        let peer = self.peers.entry(from).or_default();
        if requests < REQUESTS_MAX && !is_awaited(peer) && !peers.has_left_cluster() {
            peer.awaited_until_ms = now_ms + ANSWER_MS;
            let known = self.shown().map(|(_, fingerprint)| *fingerprint).collect();
            Message::AskItems { digest: self.digest, known }.send(&from, peers);
        }
    }

    pub fn on_message(
        &mut self,
        from: NodeId,
        message: Message,
        peers: &mut Peers,
        out: &mut Outbox,
        now_ms: u64,
    ) {
        if peers.has_left_cluster() {
            return;
        }
        self.is_due = true;
        let digest = match message {
            Message::AskItems { digest, known } => {
                self.items_beyond(&known).send(&from, peers);
                digest
            }
            Message::Items { digest, items, is_complete } => {
                let before = self.digest;
                let takes_all = self.merge(items, now_ms);
                if !takes_all && out.is_warning_due(now_ms) {
                    let reason = if self.is_exposed { EXPOSED } else { "they are too large" };
                    log::warn!("Ignoring shared items of node {from}: {reason}.");
                }
                let peer = self.peers.entry(from).or_default();
                if is_complete || !takes_all {
                    (peer.merged, peer.awaited_until_ms) = (Some(digest), 0);
                } else if self.digest != before {
                    // Without news, the next answer would be the same until the sender has asked.
                    peer.awaited_until_ms = 0;
                }
                digest
            }
            Message::AskReceipt(question) => {
                if question.digest != self.digest {
                    // The sender may be the one that lacks items.
                    peers.pong(&from, now_ms);
                }
                self.questions.insert(from, question);
                question.digest
            }
            Message::Receipt { nonce, receipt } => return self.on_receipt(from, nonce, receipt),
        };
        self.on_digest(from, Some(digest), peers, now_ms);
    }

    fn items_beyond(&self, known: &BTreeSet<u64>) -> Message {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for (item, _) in self.shown().filter(|(_, fingerprint)| !known.contains(fingerprint)) {
            bytes += item.bytes();
            if bytes > ITEM_BYTES_MAX {
                break;
            }
            items.push(item.clone());
        }
        Message::Items { digest: self.digest, items, is_complete: bytes <= ITEM_BYTES_MAX }
    }

    /// Call this in the cron, if the cluster has voters.
    pub(crate) fn compare_with_voters(&mut self, electorate: &Electorate<'_>, nodes: &Nodes) {
        let is_merged = |node| {
            let peer = self.peers.get(&nodes[node].id);
            node == nodes.myself() || peer.is_some_and(|peer| !peer.has_news(self.digest))
        };
        self.has_caught_up = self.has_caught_up || electorate.has_majority(is_merged);
    }

    pub fn cron(&mut self, peers: &mut Peers, now_ms: u64) {
        if self.peers.len() >= peers.nodes.len() {
            self.peers.retain(|id, _| peers.nodes.find(id).is_some());
        }
        self.questions.retain(|id, _| peers.nodes.find(id).is_some());
        let wanted = self.peers.iter().filter(|(id, peer)| {
            peer.has_news(self.digest) && peers.nodes.with_id(id).is_some_and(takes_part)
        });
        if let Some((&id, _)) = wanted.min_by_key(|(_, peer)| peer.awaited_until_ms) {
            self.ask_for_items(id, peers, now_ms);
        }
        self.ask_for_receipts(peers);
        self.is_due = true;
    }
}
