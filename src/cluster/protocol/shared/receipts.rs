//! Finding out that other nodes have the same items. The asker sends its *digest*, a hash of all
//! its items. A node answers with a *receipt* once it has the same digest, for which either side
//! may first have to fetch items from the other.

use std::collections::BTreeMap;

use base::format;
use serde::{Deserialize, Serialize};

use super::collection::Collection;
use super::exchange::ItemMessage;
use super::{EXPOSED, File, ItemText, ItemVersion, SharedItems};
use crate::protocol::{ClusterNode, NodeId, Nodes, Peers};

/// Why a node asks for receipts. It has at most one open request for each purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    #[default]
    Change,
    CatchUp,
    /// The node must first save and apply all items.
    Collection,
}

/// A request for a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptRequest {
    nonce: u64,
    pub(super) digest: u64,
    /// The version of the items that the node must save and apply first.
    written: Option<ItemVersion>,
    #[serde(default)]
    pub(super) purpose: Purpose,
}

/// A node's answer to a [`ReceiptRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receipt {
    Done,
    /// The reason, phrased to follow the node's ID in a sentence.
    Failed(#[serde(deserialize_with = "format::line")] String),
}

/// One request to all nodes, and their receipts.
#[derive(Debug)]
pub(super) struct Survey {
    purpose: Purpose,
    /// Tells the receipts from those for other surveys, including those of an earlier process.
    pub(super) nonce: u64,
    pub(super) digest: u64,
    pub(super) written: Option<ItemVersion>,
    pub(super) receipts: BTreeMap<NodeId, Receipt>,
}

impl Survey {
    pub(super) fn new(purpose: Purpose, nonce: u64, digest: u64) -> Survey {
        Survey { purpose, nonce, digest, written: None, receipts: BTreeMap::new() }
    }

    pub(super) fn is_confirmed_by(&self, node: &ClusterNode) -> bool {
        self.receipts.get(&node.id) == Some(&Receipt::Done)
    }

    /// Sends the request to the other nodes that `is_asked` accepts and that have not answered, and
    /// returns it.
    pub(super) fn ask(
        &self,
        is_asked: impl Fn(&ClusterNode) -> bool,
        peers: &mut Peers,
    ) -> ReceiptRequest {
        let Survey { purpose, nonce, digest, written, .. } = *self;
        let question = ReceiptRequest { nonce, digest, written, purpose };
        let ids = peers.nodes.values().filter(|node| is_asked(node)).map(|node| node.id);
        for id in Vec::from_iter(ids.filter(|id| !self.receipts.contains_key(id))) {
            ItemMessage::AskReceipt(question).send(&id, peers);
        }
        question
    }
}

impl SharedItems {
    /// Creates a survey whose nonce is derived from the wall-clock time.
    pub(super) fn new_survey(&mut self, purpose: Purpose, nodes: &Nodes, now_ms: u64) -> Survey {
        self.last_nonce = nodes.skew.to_unix_ms(now_ms).max(self.last_nonce + 1);
        Survey::new(purpose, self.last_nonce, self.digest)
    }

    pub(super) fn on_question(&mut self, from: NodeId, question: ReceiptRequest) {
        let earlier = self.questions.insert((from, question.purpose), question);
        if question.purpose == Purpose::Collection && earlier != Some(question) {
            // The files may have been edited or rewritten since they were last read.
            self.has_read_files = false;
        }
        self.is_due = true;
    }

    pub(super) fn on_receipt(&mut self, from: NodeId, nonce: u64, receipt: Receipt) {
        let of_change = self.change.as_mut().map(|change| &mut change.survey);
        let of_doubt = self.catch_up.doubt.as_mut().map(|doubt| &mut doubt.survey);
        let of_collection = match &mut self.collection {
            Collection::Running { survey, .. } => Some(survey),
            _ => None,
        };

        let mut surveys = [of_change, of_doubt, of_collection].into_iter().flatten();
        if let Some(survey) = surveys.find(|survey| survey.nonce == nonce) {
            survey.receipts.insert(from, receipt);
        }
    }

    /// Sends the receipts that this node can give now.
    pub(super) fn answer_questions(&mut self, peers: &mut Peers) {
        for (key @ (asker, _), question) in std::mem::take(&mut self.questions) {
            let nonce = question.nonce;
            match self.receipt(question) {
                None => _ = self.questions.insert(key, question),
                Some(receipt) if asker == peers.nodes.me().id => {
                    self.on_receipt(asker, nonce, receipt)
                }
                Some(receipt) => {
                    ItemMessage::Receipt { nonce, receipt, collects: true }.send(&asker, peers)
                }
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

        if question.purpose == Purpose::Collection {
            if self.has_unapplied() || self.wants_local_names() {
                return None;
            }
        } else if question.written.is_none() {
            return Some(Receipt::Done);
        }

        let is_new = |name: &ItemText| {
            self.items.get(&name.0).is_some_and(|item| Some(item.version) == question.written)
        };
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
