//! Spreads items between nodes (anti-entropy). Every heartbeat carries the sender's digest, and a
//! node that sees an unfamiliar one asks the sender for the items that it lacks. Any message can be
//! lost, so the cron retries.
//!
//! An *item* is one cluster-wide user, directive, library or autopilot switch. Its *fingerprint* is
//! a hash of it, and a node's *digest* is the sum of its fingerprints. *Receipts* confirm a change
//! (`change.rs`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::change::{Receipt, ReceiptRequest};
use super::item::ITEM_BYTES_MAX;
use super::{EXPOSED, Item, SharedItems};
use crate::protocol::wire::{Extension, message::BusMessage};
use crate::protocol::{ClusterNode, Electorate, NodeFlags, NodeId, Nodes, Outbox, Peers};

/// After this time, a request for items counts as lost.
const ANSWER_MS: u64 = 500;
/// Maximum number of concurrent requests for items. Without it, a new node would fetch all items
/// from every node.
const REQUESTS_MAX: usize = 2;

/// The messages about items. `digest` is that of the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemMessage {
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
    AskReceipt(ReceiptRequest),
    Receipt {
        nonce: u64,
        receipt: Receipt,
    },
}

impl ItemMessage {
    pub(super) fn send(self, to: &NodeId, peers: &mut Peers) {
        if let Some(to) = peers.nodes.find_other(to) {
            peers.send_message(to, &BusMessage::Shared(self));
        }
    }
}

/// What this node knows about the items of another node.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The node's last digest, or `None` if its release does not support items.
    digest: Option<u64>,
    /// The node's last digest from which this node has merged everything that it needs.
    merged: Option<u64>,
    /// Until when this node waits for the answer to its request.
    awaited_until_ms: u64,
}

impl Peer {
    /// Whether the node may have items that this node lacks.
    fn has_news(&self, own_digest: u64) -> bool {
        self.digest.is_some_and(|digest| digest != own_digest && Some(digest) != self.merged)
    }
}

/// Whether a node should have the items now.
pub(super) fn takes_part(node: &ClusterNode) -> bool {
    let absent = NodeFlags::FAILING | NodeFlags::HANDSHAKE | NodeFlags::NOADDR;
    !node.is(absent) && !node.ignores_messages()
}

impl SharedItems {
    /// Whether this node has just started or joined, and other nodes may have newer items.
    pub fn is_behind(&self, nodes: &Nodes) -> bool {
        let live_peers =
            || nodes.values().filter(|node| takes_part(node) && !node.is(NodeFlags::MYSELF));
        let has_news = |node: &ClusterNode| {
            self.peers.get(&node.id).is_some_and(|peer| peer.has_news(self.digest))
        };
        let has_heard_nobody =
            || live_peers().next().is_some() && !live_peers().any(ClusterNode::is_heard);
        !self.has_caught_up && (live_peers().any(has_news) || has_heard_nobody())
    }

    /// A live node whose release does not support items, if there is one.
    pub fn outdated_node(&self, nodes: &Nodes) -> Option<NodeId> {
        let mut outdated =
            self.peers.iter().filter(|(_, peer)| peer.digest.is_none()).map(|(id, _)| *id);
        outdated.find(|id| nodes.with_id(id).is_some_and(takes_part))
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        extensions: &[Extension],
        peers: &mut Peers,
        now_ms: u64,
    ) {
        let digest = |extension: &Extension| match extension {
            Extension::SharedDigest(digest) => Some(*digest),
            _ => None,
        };
        // The first heartbeat on a link has neither digest.
        if extensions.iter().any(|extension| matches!(extension, Extension::MapDigest(_))) {
            self.on_digest(from, extensions.iter().find_map(digest), peers, now_ms);
        }
    }

    /// Records the digest of the node `from`, and asks for its items if the digest is unfamiliar.
    fn on_digest(&mut self, from: NodeId, digest: Option<u64>, peers: &mut Peers, now_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        peer.digest = digest;
        if peer.has_news(self.digest) {
            self.ask_for_items(from, peers, now_ms);
        } else {
            peer.merged = digest;
        }
    }

    /// Asks the node `from` for the items that this node lacks, unless too many requests are open.
    fn ask_for_items(&mut self, from: NodeId, peers: &mut Peers, now_ms: u64) {
        let is_awaited = |peer: &Peer| now_ms < peer.awaited_until_ms;
        let requests = self.peers.values().filter(|peer| is_awaited(peer)).count();
        let peer = self.peers.entry(from).or_default();
        if requests < REQUESTS_MAX && !is_awaited(peer) && !peers.has_left_cluster() {
            peer.awaited_until_ms = now_ms + ANSWER_MS;
            let known = self.shown().map(|(_, fingerprint)| *fingerprint).collect();
            ItemMessage::AskItems { digest: self.digest, known }.send(&from, peers);
        }
    }

    pub fn on_message(
        &mut self,
        from: NodeId,
        message: ItemMessage,
        peers: &mut Peers,
        out: &mut Outbox,
        now_ms: u64,
    ) {
        if peers.has_left_cluster() {
            return;
        }

        self.is_due = true;
        let digest = match message {
            ItemMessage::AskItems { digest, known } => {
                self.items_beyond(&known).send(&from, peers);
                digest
            }
            ItemMessage::Items { digest, items, is_complete } => {
                let before = self.digest;
                let takes_all = self.merge(items, now_ms);
                if !takes_all && out.is_warning_due(now_ms) {
                    let reason = if self.is_exposed { EXPOSED } else { "they are too large" };
                    log::warn!("Ignoring cluster-wide items of node {from}: {reason}.");
                }

                let peer = self.peers.entry(from).or_default();
                if is_complete || !takes_all {
                    peer.merged = Some(digest);
                    peer.awaited_until_ms = 0;
                } else if self.digest != before {
                    // Only ask again at once if this answer was new. Otherwise the next one would
                    // be the same until the sender has asked for our items.
                    peer.awaited_until_ms = 0;
                }
                digest
            }
            ItemMessage::AskReceipt(question) => {
                if question.digest != self.digest {
                    // The sender may be the one that lacks items.
                    peers.pong(&from, now_ms);
                }
                self.questions.insert(from, question);
                question.digest
            }
            ItemMessage::Receipt { nonce, receipt } => {
                return self.on_receipt(from, nonce, receipt);
            }
        };
        self.on_digest(from, Some(digest), peers, now_ms);
    }

    /// The answer to `AskItems`: the items whose fingerprints are not in `known`, as many as fit.
    fn items_beyond(&self, known: &BTreeSet<u64>) -> ItemMessage {
        let mut items = Vec::new();
        let mut bytes = 0;
        for (item, _) in self.shown().filter(|(_, fingerprint)| !known.contains(fingerprint)) {
            bytes += item.bytes();
            if bytes > ITEM_BYTES_MAX {
                break;
            }
            items.push(item.clone());
        }
        ItemMessage::Items { digest: self.digest, items, is_complete: bytes <= ITEM_BYTES_MAX }
    }

    /// Sets `has_caught_up` once this node has merged the items of a majority of the voters (the
    /// primaries with slots). Call this in the cron, if the cluster has voters.
    pub(crate) fn compare_with_voters(&mut self, electorate: &Electorate<'_>, nodes: &Nodes) {
        let is_merged = |node| {
            let peer = self.peers.get(&nodes[node].id);
            node == nodes.myself() || peer.is_some_and(|peer| !peer.has_news(self.digest))
        };
        self.has_caught_up = self.has_caught_up || electorate.has_majority(is_merged);
    }

    /// Drops the state of forgotten nodes, and repeats requests that may have been lost.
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
