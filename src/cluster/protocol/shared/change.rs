//! The two phases of changing items. In each phase, the primary of slot 0 sends its digest to all
//! nodes, including itself. A node answers with a *receipt* once it has the same digest.
//!
//! An *item* is one cluster-wide user, directive or library, and a node's *digest* is a hash of all
//! its items. The first phase makes sure that this primary knows every acknowledged change. The
//! second spreads the new items, and waits until the nodes have saved and applied them.

use std::collections::BTreeMap;

use base::format;
use serde::{Deserialize, Serialize};

use super::exchange::{ItemMessage, takes_part};
use super::item::{ITEM_BYTES_MAX, TABLE_BYTES_MAX};
use super::{EXPOSED, File, Item, ItemText, ItemValue, ItemVersion, SharedItems};
use crate::protocol::{Cluster, ClusterNode, NodeFlags, NodeId, NodeIndex, Nodes, Peers};

/// Limits on the length of error messages.
const NAMED_NODES_MAX: usize = 10;
const REASON_CHARS_MAX: usize = 200;

/// A request for a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptRequest {
    nonce: u64,
    pub(super) digest: u64,
    /// In the second phase: the version of the items that the node must save and apply first.
    written: Option<ItemVersion>,
}

/// A node's answer to a [`ReceiptRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receipt {
    Done,
    /// The reason, phrased to follow the node's ID in a sentence.
    Failed(#[serde(deserialize_with = "format::line")] String),
}

/// A command that changes items, and waits for receipts.
#[derive(Debug)]
pub struct ItemChange {
    /// The ID of the client that waits.
    pub client: u64,
    /// Starts at a random number, so that receipts meant for an earlier process are ignored.
    nonce: u64,
    /// In the second phase: the version of the new items, and the encoded reply to the command.
    written: Option<(ItemVersion, Vec<u8>)>,
    /// The receipts of the current phase.
    receipts: BTreeMap<NodeId, Receipt>,
}

/// The progress of an [`ItemChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeProgress {
    Waits,
    /// The first phase has succeeded. [`SharedItems::spread`] begins the second.
    MayWrite,
    /// No further receipt will come. [`ItemChange::outcome`] has the reply.
    Ended,
}

impl ItemChange {
    /// Whether the receipts end the present phase.
    pub fn progress(&self, cluster: &Cluster, now_ms: u64) -> ChangeProgress {
        if self.written.is_none() && self.has_majority(cluster) {
            // Writing requires this primary's lease, which proves that it has not been replaced.
            // The lease is missing for a moment after an election or a change of members.
            if cluster.role.has_lease(now_ms) {
                ChangeProgress::MayWrite
            } else {
                ChangeProgress::Waits
            }
        } else if self.awaited(cluster.nodes()).next().is_none() {
            ChangeProgress::Ended
        } else {
            ChangeProgress::Waits
        }
    }

    /// The result to give the client if the wait ends now: the encoded reply, or an error message.
    pub fn outcome(self, cluster: &Cluster) -> Result<Vec<u8>, String> {
        let has_majority = self.has_majority(cluster);
        let is_missing = |node: &&ClusterNode| {
            let is_needed = takes_part(node) || (!has_majority && node.is(NodeFlags::FAILING));
            is_needed && !self.has_confirmed(node)
        };
        let describe = |node: &ClusterNode| match self.receipts.get(&node.id) {
            Some(Receipt::Failed(reason)) => format!("{} {reason:.REASON_CHARS_MAX$}", node.id),
            _ => format!("{} does not answer", node.id),
        };
        let missing = cluster.nodes().values().filter(is_missing).take(NAMED_NODES_MAX);
        let missing = missing.map(describe).collect::<Vec<_>>().join("; ");

        match self.written {
            Some((_, reply)) if has_majority && missing.is_empty() => Ok(reply),
            Some(_) => Err(format!("The change stands, but not all nodes have it yet: {missing}")),
            None if has_majority => {
                Err("Nothing has changed, because the primary of slot 0 has no lease".into())
            }
            None => Err(format!("Nothing has changed, because the majority is missing: {missing}")),
        }
    }

    fn has_confirmed(&self, node: &ClusterNode) -> bool {
        self.receipts.get(&node.id) == Some(&Receipt::Done)
    }

    /// Whether a majority of the voters (the primaries with slots) has confirmed. Redis and Valkey
    /// voters have no items, but still count because they show which side of a partition this node
    /// is on.
    fn has_majority(&self, cluster: &Cluster) -> bool {
        let counts = |index: NodeIndex| {
            let node = &cluster.nodes()[index];
            self.has_confirmed(node) || (node.ignores_messages() && !node.is(NodeFlags::FAILING))
        };
        cluster.electorate().has_majority(counts)
    }

    /// The live nodes that have not sent a receipt in this phase.
    fn awaited(&self, nodes: &Nodes) -> impl Iterator<Item = NodeId> {
        let ids = nodes.values().filter(|node| takes_part(node)).map(|node| node.id);
        ids.filter(|id| !self.receipts.contains_key(id))
    }
}

impl SharedItems {
    /// The change in progress. Other commands wait for it to finish.
    pub fn change(&self) -> Option<&ItemChange> {
        self.change.as_ref()
    }

    /// Begins the first phase for a client. `nonce` is a random number.
    pub fn begin_change(&mut self, client: u64, nonce: u64, peers: &mut Peers) {
        self.change = Some(ItemChange { client, nonce, written: None, receipts: BTreeMap::new() });
        self.ask_for_receipts(peers);
    }

    /// Ends the change in progress if it belongs to `client`. Its items keep spreading.
    pub fn take_change(&mut self, client: u64) -> Option<ItemChange> {
        self.is_due = true;
        self.change.take_if(|change| change.client == client)
    }

    /// Stores `values` as items with a common version of at least `least`, and returns that
    /// version.
    pub fn write(
        &mut self,
        values: BTreeMap<ItemText, ItemValue>,
        least: ItemVersion,
        now_ms: u64,
    ) -> Result<ItemVersion, String> {
        let known = values.keys().filter_map(|name| self.items.get(&name.0));
        let version = known.fold(least, |version, known| ItemVersion {
            epoch: version.epoch.max(known.version.epoch),
            number: version.number.max(known.version.number + 1),
        });

        let items = values.into_iter().map(|(name, value)| Item { name, version, value });
        let items: Vec<Item> = items.collect();
        if !self.items.has_room(&items, TABLE_BYTES_MAX) {
            let [item_mb, table_mb] = [ITEM_BYTES_MAX, TABLE_BYTES_MAX].map(|bytes| bytes >> 20);
            return Err(format!(
                "A cluster-wide item has at most {item_mb} MB, and all together {table_mb} MB"
            ));
        }

        self.merge(items, now_ms);
        Ok(version)
    }

    /// Begins the second phase of a change, for the items that have got `version`.
    pub fn spread(
        &mut self,
        change: ItemChange,
        version: ItemVersion,
        reply: Vec<u8>,
        peers: &mut Peers,
    ) {
        let nonce = change.nonce.wrapping_add(1);
        let written = Some((version, reply));
        self.change = Some(ItemChange { nonce, written, receipts: BTreeMap::new(), ..change });
        self.ask_for_receipts(peers);
    }

    /// Sends the current phase's request to this node itself and to all nodes that have not
    /// answered.
    pub(super) fn ask_for_receipts(&mut self, peers: &mut Peers) {
        let Some(change) = &self.change else { return };
        let written = change.written.as_ref().map(|(version, _)| *version);
        let question = ReceiptRequest { nonce: change.nonce, digest: self.digest, written };
        for id in change.awaited(&peers.nodes).collect::<Vec<_>>() {
            ItemMessage::AskReceipt(question).send(&id, peers);
        }
        self.questions.insert(peers.nodes.me().id, question);
        self.is_due = true;
    }

    pub(super) fn on_receipt(&mut self, from: NodeId, nonce: u64, receipt: Receipt) {
        if let Some(change) = self.change.as_mut().filter(|change| change.nonce == nonce) {
            change.receipts.insert(from, receipt);
        }
    }

    /// Sends the receipts that this node can give now. Call this if [`SharedItems::is_due`].
    pub fn poll(&mut self, peers: &mut Peers) {
        self.is_due = false;
        for (asker, question @ ReceiptRequest { nonce, .. }) in std::mem::take(&mut self.questions)
        {
            match self.receipt(question) {
                None => _ = self.questions.insert(asker, question),
                Some(receipt) if asker == peers.nodes.me().id => {
                    self.on_receipt(asker, nonce, receipt)
                }
                Some(receipt) => ItemMessage::Receipt { nonce, receipt }.send(&asker, peers),
            }
        }
    }

    /// This node's answer to `question`, or `None` while it still has to fetch, apply or save
    /// items.
    fn receipt(&self, question: ReceiptRequest) -> Option<Receipt> {
        if self.is_exposed {
            return Some(Receipt::Failed(format!("refuses, because {EXPOSED}")));
        }
        if question.digest != self.digest {
            return None;
        }

        let Some(version) = question.written else { return Some(Receipt::Done) };
        let is_new =
            |name: &ItemText| self.items.get(&name.0).is_some_and(|item| item.version == version);
        match (&self.file, self.failures.iter().find(|(name, _)| is_new(name))) {
            _ if self.unapplied.keys().any(is_new) => None,
            (File::Behind, _) => None,
            (File::Failed { reason, .. }, _) | (_, Some((_, reason))) => {
                Some(Receipt::Failed(reason.clone()))
            }
            (File::Saved, None) => Some(Receipt::Done),
        }
    }
}
