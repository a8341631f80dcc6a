//! Spreads items between nodes (anti-entropy). Every heartbeat carries the sender's digest, and a
//! node that sees an unfamiliar one asks the sender for the items that it lacks. Any message can be
//! lost, so the cron retries.
//!
//! An *item* is one cluster-wide user, directive, library or autopilot switch. Its *fingerprint* is
//! a hash of it, and a node's *digest* is the sum of its fingerprints. *Receipts* confirm a change
//! (`receipts.rs`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::collection::Horizon;
use super::item::{BESIDE_SURVIVORS_BYTES_MAX, ITEM_BYTES_MAX};
use super::receipts::{Purpose, Receipt, ReceiptRequest};
use super::{EXPOSED, Item, ItemVersion, SharedItems};
use crate::protocol::wire::{Extension, message::BusMessage};
use crate::protocol::{ClusterNode, Electorate, NodeFlags, NodeId, Nodes, Outbox, Peers};

/// After this time, a request for items counts as lost.
const ANSWER_MS: u64 = 500;
/// Maximum number of concurrent requests for items. Without it, a new node would fetch all items
/// from every node.
const REQUESTS_MAX: usize = 2;

/// The messages about items. `digest` and `horizon` are those of the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemMessage {
    /// The sender has the items with the fingerprints `known`, and asks for all others.
    AskItems {
        digest: u64,
        known: BTreeSet<u64>,
        /// `None` from the previous release.
        #[serde(default)]
        horizon: Option<Horizon>,
    },
    /// The answer, or the unrequested items of a change.
    Items(ItemBatch),
    AskReceipt(ReceiptRequest),
    Receipt {
        nonce: u64,
        receipt: Receipt,
        /// False from the previous release, which does not collect tombstones.
        #[serde(default)]
        collects: bool,
    },
}

/// The content of [`ItemMessage::Items`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemBatch {
    digest: u64,
    items: Vec<Item>,
    /// Whether the receiver now has all of the sender's items.
    is_complete: bool,
    #[serde(default)]
    horizon: Horizon,
    /// In a complete answer to a node with a lower horizon: see [`SharedItems::survivors`].
    #[serde(default)]
    survivors: Option<BTreeSet<u64>>,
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
    pub(super) merged: Option<u64>,
    /// Until when this node waits for the answer to its request.
    awaited_until_ms: u64,
    /// Whether the node's release has items, but neither a horizon nor shared passwords.
    runs_previous_release: bool,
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

    /// A live node whose release could never reach this node's digest, if there is one.
    pub fn outdated_node(&self, nodes: &Nodes) -> Option<NodeId> {
        let has_collected = self.items.horizon().is_raised();
        let outdated = self.peers.iter().filter(|(_, peer)| {
            peer.digest.is_none() || (has_collected && peer.runs_previous_release)
        });
        outdated.map(|(id, _)| *id).find(|id| nodes.with_id(id).is_some_and(takes_part))
    }

    /// Whether a node is known to run a release that neither collects tombstones nor accepts
    /// `masterauth` as an item.
    pub fn runs_previous_release(&self, id: &NodeId) -> bool {
        self.peers.get(id).is_some_and(|peer| peer.runs_previous_release)
    }

    /// Whether this node has all the items that another one has last advertised.
    pub(super) fn has_items_of(&self, id: &NodeId) -> bool {
        self.peers.get(id).is_some_and(|peer| !peer.has_news(self.digest))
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
            let horizon = Some(self.shown_horizon());
            ItemMessage::AskItems { digest: self.digest, known, horizon }.send(&from, peers);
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
            ItemMessage::AskItems { digest, known, horizon } => {
                self.peers.entry(from).or_default().runs_previous_release = horizon.is_none();
                ItemMessage::Items(self.items_beyond(&known, horizon)).send(&from, peers);
                digest
            }
            ItemMessage::Items(batch @ ItemBatch { digest, is_complete, .. }) => {
                let before = self.digest;
                let takes_all = self.merge_batch(batch, now_ms);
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
                if question.purpose == Purpose::Change {
                    self.last_change_ms = Some(now_ms);
                } else {
                    self.peers.entry(from).or_default().runs_previous_release = false;
                }
                self.on_question(from, question);
                question.digest
            }
            ItemMessage::Receipt { nonce, receipt, collects } => {
                let new_peer = Peer { digest: Some(self.digest), ..Peer::default() };
                self.peers.entry(from).or_insert(new_peer).runs_previous_release = !collects;
                return self.on_receipt(from, nonce, receipt);
            }
        };
        self.on_digest(from, Some(digest), peers, now_ms);
    }

    /// Merges the items of another node, and adopts its horizon if possible. Returns false if any
    /// item had to be refused.
    pub(super) fn merge_batch(&mut self, batch: ItemBatch, now_ms: u64) -> bool {
        let ItemBatch { mut items, horizon, survivors, .. } = batch;
        let own = self.items.horizon();
        if horizon < own {
            // The sender may have missed the deletion of these items.
            items.retain(|item| !own.covers(item));
        }
        let takes_all = self.merge(items, now_ms);

        if horizon > own && !self.is_exposed {
            if own.origin == 0 || !horizon.is_raised() {
                self.items.set_horizon(Horizon { origin: horizon.origin, ..own });
                self.update_digest();
                self.request_save();
            }
            if takes_all && let Some(survivors) = survivors {
                self.adopt(horizon, &survivors, now_ms);
            }
        }
        takes_all
    }

    /// The answer to `AskItems`: the items whose fingerprints are not in `known`, as many as fit.
    pub(super) fn items_beyond(
        &self,
        known: &BTreeSet<u64>,
        horizon: Option<Horizon>,
    ) -> ItemBatch {
        let unknown = self.shown().filter(|(_, fingerprint)| !known.contains(fingerprint));
        let mut batch = self.batch_of(unknown.map(|(item, _)| item));

        if batch.horizon.is_raised() && horizon.is_some_and(|horizon| horizon < batch.horizon) {
            let bytes: usize = batch.items.iter().map(Item::bytes).sum();
            batch.is_complete &= bytes <= BESIDE_SURVIVORS_BYTES_MAX;
            if batch.is_complete {
                batch.survivors = Some(self.survivors());
            }
        }
        batch
    }

    /// Packs as many of the `offered` items as fit in a message.
    fn batch_of<'a>(&self, offered: impl Iterator<Item = &'a Item>) -> ItemBatch {
        let mut items = Vec::new();
        let mut bytes = 0;
        for item in offered {
            bytes += item.bytes();
            if bytes > ITEM_BYTES_MAX {
                break;
            }
            items.push(item.clone());
        }

        let is_complete = bytes <= ITEM_BYTES_MAX;
        let horizon = self.shown_horizon();
        ItemBatch { digest: self.digest, items, is_complete, horizon, survivors: None }
    }

    /// Sends the items that were just written, so that the nodes need not list all of theirs to ask
    /// for them. That includes failing nodes, which may be back and serving clients.
    pub(super) fn push_items(&self, version: ItemVersion, peers: &mut Peers) {
        let written = self.unapplied().map(|(item, _)| item).filter(|item| item.version == version);
        let batch = ItemBatch { is_complete: false, ..self.batch_of(written) };
        let packet = peers.packet_of(&BusMessage::Shared(ItemMessage::Items(batch)));

        let members = peers.nodes.iter().filter(|(_, node)| !node.in_handshake());
        let links = Vec::from_iter(members.filter_map(|(index, _)| peers.link_for_messages(index)));
        peers.send(links, packet);
    }

    /// Sets `has_caught_up` once this node has merged the items of a majority of the voters (the
    /// primaries with slots). Call this in the cron, if the cluster has voters.
    pub(crate) fn compare_with_voters(&mut self, electorate: &Electorate<'_>, nodes: &Nodes) {
        let is_merged = |node| node == nodes.myself() || self.has_items_of(&nodes[node].id);
        self.has_caught_up = self.has_caught_up || electorate.has_majority(is_merged);
    }

    /// Drops the state of forgotten nodes, and repeats requests that may have been lost.
    pub fn cron(&mut self, peers: &mut Peers, now_ms: u64) {
        if self.peers.len() >= peers.nodes.len() {
            self.peers.retain(|id, _| peers.nodes.find(id).is_some());
        }
        self.questions.retain(|(id, _), _| peers.nodes.find(id).is_some());

        let wanted = self.peers.iter().filter(|(id, peer)| {
            peer.has_news(self.digest) && peers.nodes.with_id(id).is_some_and(takes_part)
        });
        if let Some((&id, _)) = wanted.min_by_key(|(_, peer)| peer.awaited_until_ms) {
            self.ask_for_items(id, peers, now_ms);
        }

        if let Some(doubt) = &mut self.catch_up.doubt {
            // A node of the previous release remembers only one request of this node.
            doubt.must_ask |= self.change.is_none();
        }
        self.ask_for_collection(peers);
        self.ask_for_receipts(peers);
        self.is_due = true;
    }
}
