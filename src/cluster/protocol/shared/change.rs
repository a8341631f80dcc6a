//! The two phases of changing items. In each phase, the primary of slot 0 sends its digest to all
//! nodes, including itself. A node answers with a *receipt* once it has the same digest.
//!
//! An *item* is one cluster-wide user, directive or library, and a node's *digest* is a hash of all
//! its items. The first phase makes sure that this primary knows every acknowledged change. The
//! second spreads the new items, and waits until the nodes have saved and applied them.

use std::collections::BTreeMap;

use super::collection::Collection;
use super::exchange::takes_part;
use super::receipts::{Purpose, Receipt, Survey};
use super::{Item, ItemKind, ItemText, ItemValue, ItemVersion, SharedItems};
use crate::protocol::{Cluster, ClusterNode, NodeFlags, NodeId, NodeIndex, Nodes, Peers};

/// Limits on the length of error messages.
const NAMED_NODES_MAX: usize = 10;
const REASON_CHARS_MAX: usize = 200;

/// A command that changes items, and waits for receipts.
#[derive(Debug)]
pub struct ItemChange {
    /// The ID of the client that waits.
    pub client: u64,
    /// The receipts of the current phase.
    pub(super) survey: Survey,
    /// In the second phase: the encoded reply to the command.
    reply: Option<Vec<u8>>,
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
        let is_collecting = matches!(cluster.shared().collection, Collection::Running { .. });
        if !self.has_written() && is_collecting {
            ChangeProgress::Waits
        } else if !self.has_written() && self.has_majority(cluster) {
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
            is_needed && !self.survey.is_confirmed_by(node)
        };
        let describe = |node: &ClusterNode| match self.survey.receipts.get(&node.id) {
            Some(Receipt::Failed(reason)) => format!("{} {reason:.REASON_CHARS_MAX$}", node.id),
            _ => format!("{} does not answer", node.id),
        };
        let missing = cluster.nodes().values().filter(is_missing).take(NAMED_NODES_MAX);
        let missing = missing.map(describe).collect::<Vec<_>>().join("; ");

        match self.reply {
            Some(reply) if has_majority && missing.is_empty() => Ok(reply),
            Some(_) => Err(format!("The change stands, but not all nodes have it yet: {missing}")),
            None if has_majority => {
                Err("Nothing has changed, because the primary of slot 0 has no lease".into())
            }
            None => Err(format!("Nothing has changed, because the majority is missing: {missing}")),
        }
    }

    pub(super) fn has_written(&self) -> bool {
        self.reply.is_some()
    }

    /// Whether a majority of the voters (the primaries with slots) has confirmed. Redis and Valkey
    /// voters have no items, but still count because they show which side of a partition this node
    /// is on.
    fn has_majority(&self, cluster: &Cluster) -> bool {
        let counts = |index: NodeIndex| {
            let node = &cluster.nodes()[index];
            self.survey.is_confirmed_by(node)
                || (node.ignores_messages() && !node.is(NodeFlags::FAILING))
        };
        cluster.electorate().has_majority(counts)
    }

    /// The live nodes that have not sent a receipt in this phase.
    fn awaited(&self, nodes: &Nodes) -> impl Iterator<Item = NodeId> {
        let ids = nodes.values().filter(|node| takes_part(node)).map(|node| node.id);
        ids.filter(|id| !self.survey.receipts.contains_key(id))
    }
}

impl SharedItems {
    /// The change in progress. Other commands wait for it to finish.
    pub fn change(&self) -> Option<&ItemChange> {
        self.change.as_ref()
    }

    /// Begins the first phase for a client. `nonce` is a random number.
    pub fn begin_change(&mut self, client: u64, nonce: u64, peers: &mut Peers) {
        let survey = Survey::new(Purpose::Change, nonce, self.digest);
        self.change = Some(ItemChange { client, survey, reply: None });
        self.ask_for_receipts(peers);
    }

    /// Ends the change in progress if it belongs to `client`. Its items keep spreading.
    pub fn take_change(&mut self, client: u64) -> Option<ItemChange> {
        self.is_due = true;
        self.change.take_if(|change| change.client == client)
    }

    /// Stores `values` as items with a common version of at least `least`, and returns that
    /// version. `has_user` says whether this node has a user, possibly from its own files.
    pub fn write(
        &mut self,
        values: BTreeMap<ItemText, ItemValue>,
        least: ItemVersion,
        has_user: impl Fn(&[u8]) -> bool,
        now_ms: u64,
    ) -> Result<ItemVersion, String> {
        let known = values.keys().filter_map(|name| self.items.get(&name.0));
        // Exceeding all known versions keeps the items above any horizon (`collection.rs`).
        let known = known.map(|item| item.version).chain([self.items.newest()]);
        let version = known.fold(least, |version, known| ItemVersion {
            epoch: version.epoch.max(known.epoch),
            number: version.number.max(known.number + 1),
        });

        let mut items = Vec::new();
        for (name, value) in values {
            let generation = self.items.get(&name.0).and_then(|known| known.generation);
            let mut item = Item { name, version, value, generation };
            if let Some(user) = item.subject(ItemKind::User)
                && (item.value == ItemValue::Deleted || (generation.is_none() && !has_user(user)))
            {
                item.generation = Some(version.number);
            }
            items.push(item);
        }
        self.items.check_quotas(&items)?;

        self.merge(items, now_ms);
        self.items.choose_origin();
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
        // The first phase has shown that this node is up to date.
        self.catch_up.doubt = None;

        let nonce = change.survey.nonce.wrapping_add(1);
        let mut survey = Survey::new(Purpose::Change, nonce, self.digest);
        survey.written = Some(version);
        self.change = Some(ItemChange { survey, reply: Some(reply), ..change });
        self.push_items(version, peers);
        self.ask_for_receipts(peers);
    }

    /// Sends the current phase's request to this node itself and to all nodes that have not
    /// answered.
    pub(super) fn ask_for_receipts(&mut self, peers: &mut Peers) {
        let Some(change) = &mut self.change else { return };
        change.survey.digest = self.digest;
        let question = change.survey.ask(takes_part, peers);
        self.on_question(peers.nodes.me().id, question);
    }
}
