//! The two phases of a change. In a phase, the primary of slot 0 names its digest to all nodes,
//! also to itself. A node answers with a *receipt* when it has the same digest.

use std::collections::BTreeMap;

use base::format;
use serde::{Deserialize, Serialize};

use super::exchange::{Message, takes_part};
use super::item::{ITEM_BYTES_MAX, TABLE_BYTES_MAX};
use super::{EXPOSED, File, Item, Shared, Text, Value, Version};
use crate::protocol::{Cluster, Node, NodeFlags, NodeId, NodeIndex, Nodes, Peers};

/// The limits for the text of an error.
const NAMED_NODES_MAX: usize = 10;
const REASON_CHARS_MAX: usize = 200;

/// A request for a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    nonce: u64,
    pub(super) digest: u64,
    /// In the second phase: the version of the items that the node must save and apply first.
    written: Option<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receipt {
    Done,
    /// The rest of a sentence that begins with the node.
    Failed(#[serde(deserialize_with = "format::line")] String),
}

/// A command that changes items, and waits for receipts.
#[derive(Debug)]
pub struct Change {
    /// The ID of the client that waits.
    pub client: u64,
    /// Begins at a random number, so that no receipt for an earlier process counts.
    nonce: u64,
    /// In the second phase: the version of the new items, and the encoded reply to the command.
    written: Option<(Version, Vec<u8>)>,
    receipts: BTreeMap<NodeId, Receipt>,
}

/// How far a [`Change`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Waits,
    /// The first phase has succeeded. [`Shared::spread`] begins the second.
    MayWrite,
    /// No further receipt will come. [`Change::outcome`] has the reply.
    Ended,
}

impl Change {
    /// Whether the receipts end the present phase.
    pub fn progress(&self, cluster: &Cluster, now_ms: u64) -> Progress {
        if self.written.is_none() && self.has_majority(cluster) {
            // The lease is missing for a moment after an election, and after a change of members.
            if cluster.role.has_lease(now_ms) { Progress::MayWrite } else { Progress::Waits }
        } else if self.awaited(cluster.nodes()).next().is_none() {
            Progress::Ended
        } else {
            Progress::Waits
        }
    }

    /// The encoded reply to the command, or the text of its error, if the wait ends now.
    pub fn outcome(self, cluster: &Cluster) -> Result<Vec<u8>, String> {
        let has_majority = self.has_majority(cluster);
        let is_missing = |node: &&Node| {
            let is_needed = takes_part(node) || !has_majority && node.is(NodeFlags::FAILING);
            is_needed && !self.has_confirmed(node)
        };
        let describe = |node: &Node| match self.receipts.get(&node.id) {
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

    fn has_confirmed(&self, node: &Node) -> bool {
        self.receipts.get(&node.id) == Some(&Receipt::Done)
    }

    /// A foreign voter has no items, but shows on which side of a partition this node is.
    fn has_majority(&self, cluster: &Cluster) -> bool {
        let counts = |index: NodeIndex| {
            let node = &cluster.nodes()[index];
            self.has_confirmed(node) || node.ignores_messages() && !node.is(NodeFlags::FAILING)
        };
        cluster.electorate().has_majority(counts)
    }

    fn awaited(&self, nodes: &Nodes) -> impl Iterator<Item = NodeId> {
        let ids = nodes.values().filter(|node| takes_part(node)).map(|node| node.id);
        ids.filter(|id| !self.receipts.contains_key(id))
    }
}

impl Shared {
    /// The running change. Other commands wait for its end.
    pub fn change(&self) -> Option<&Change> {
        self.change.as_ref()
    }

    /// Begins the first phase for a client. `nonce` is a random number.
    pub fn begin_change(&mut self, client: u64, nonce: u64, peers: &mut Peers) {
        self.change = Some(Change { client, nonce, written: None, receipts: BTreeMap::new() });
        self.ask_for_receipts(peers);
    }

    /// Ends the running change, if it is that of `client`. Its items still spread.
    pub fn take_change(&mut self, client: u64) -> Option<Change> {
        self.is_due = true;
        self.change.take_if(|change| change.client == client)
    }

    /// Makes items of `values`, with one version that is at least `least`, and returns the version.
    pub fn write(
        &mut self,
        values: BTreeMap<Text, Value>,
        least: Version,
        now_ms: u64,
    ) -> Result<Version, String> {
        let known = values.keys().filter_map(|name| self.items.get(&name.0));
        let version = known.fold(least, |version, known| Version {
            epoch: version.epoch.max(known.version.epoch),
            number: version.number.max(known.version.number + 1),
        });
        let items = values.into_iter().map(|(name, value)| Item { name, version, value });
        let items: Vec<Item> = items.collect();
        if !self.items.has_room(&items, TABLE_BYTES_MAX) {
            let [one, all] = [ITEM_BYTES_MAX, TABLE_BYTES_MAX].map(|bytes| bytes >> 20);
            return Err(format!("A shared item has at most {one} MB, and all together {all} MB"));
        }
        self.merge(items, now_ms);
        Ok(version)
    }

    /// Begins the second phase of a change, for the items that have got `version`.
    pub fn spread(&mut self, change: Change, version: Version, reply: Vec<u8>, peers: &mut Peers) {
        let (nonce, written) = (change.nonce.wrapping_add(1), Some((version, reply)));
        self.change = Some(Change { nonce, written, receipts: BTreeMap::new(), ..change });
        self.ask_for_receipts(peers);
    }

    pub(super) fn ask_for_receipts(&mut self, peers: &mut Peers) {
        let Some(change) = &self.change else { return };
        let written = change.written.as_ref().map(|(version, _)| *version);
        let question = Question { nonce: change.nonce, digest: self.digest, written };
        for id in change.awaited(&peers.nodes).collect::<Vec<_>>() {
            Message::AskReceipt(question).send(&id, peers);
        }
        self.questions.insert(peers.nodes.me().id, question);
        self.is_due = true;
    }

    pub(super) fn on_receipt(&mut self, from: NodeId, nonce: u64, receipt: Receipt) {
        if let Some(change) = self.change.as_mut().filter(|change| change.nonce == nonce) {
            change.receipts.insert(from, receipt);
        }
    }

    /// Sends the receipts that this node can give now. Call this if [`Shared::is_due`].
    pub fn poll(&mut self, peers: &mut Peers) {
        self.is_due = false;
        for (asker, question @ Question { nonce, .. }) in std::mem::take(&mut self.questions) {
            match self.receipt(question) {
                None => _ = self.questions.insert(asker, question),
                Some(it) if asker == peers.nodes.me().id => self.on_receipt(asker, nonce, it),
                Some(receipt) => Message::Receipt { nonce, receipt }.send(&asker, peers),
            }
        }
    }

    fn receipt(&self, question: Question) -> Option<Receipt> {
        if self.is_exposed {
            return Some(Receipt::Failed(format!("refuses, because {EXPOSED}")));
        }
        if question.digest != self.digest {
            return None;
        }
        let Some(version) = question.written else { return Some(Receipt::Done) };
        let is_new = |name: &Text| self.items.get(&name.0).is_some_and(|it| it.version == version);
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
