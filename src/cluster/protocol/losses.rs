//! Lasting reports of decisions that may have lost acknowledged writes.
//!
//! A report stays until an operator acknowledges it. It is a cluster-wide item (`shared/`), so it
//! survives restarts, and even the loss of the node that has made the decision. There is one item
//! for each shard and cause. An acknowledgement turns the item into a tombstone.

use base::format;
use serde::{Deserialize, Serialize};

use super::ownership::SlotContext;
use super::shared::SharedItems;
use crate::protocol::shared::{Item, ItemKind, ItemText, ItemValue, ItemVersion};
use crate::protocol::{Cluster, NodeId, ShardId, SlotAdmin, SlotSet};

/// The subject of an item is `loss/<shard>/<cause>`.
const PREFIX: &str = "loss/";

/// A decision that may have lost acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossCause {
    /// A primary was elected by force, or without proof that it has every committed write.
    UnprovenElection,
    /// An operator has declared that one node's files replace the data of its shard.
    DeclaredRepair,
    /// Slots are served again without the keys of a lost shard.
    LostShard,
    /// Ownership recovery has ended without the answer of a shard.
    SkippedShard,
    /// A primary with an AOF has started without its files, and serves its slots empty.
    MissingFiles,
    /// A node has deleted the keys of slots that another shard has taken by force.
    DiscardedKeys,
    /// A full sync has replaced a replica's data with the older data of its restarted primary.
    OlderSnapshot,
}

impl LossCause {
    const ALL: [LossCause; 7] = [
        Self::UnprovenElection,
        Self::DeclaredRepair,
        Self::LostShard,
        Self::SkippedShard,
        Self::MissingFiles,
        Self::DiscardedKeys,
        Self::OlderSnapshot,
    ];

    /// The last part of the item's name, and a description phrased to follow the name of the node.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::UnprovenElection => {
                ("election", "became primary without proof that it has all writes")
            }
            Self::DeclaredRepair => ("repair", "replaced the data of its shard with its own files"),
            Self::LostShard => ("shard", "took over the slots of a lost shard without their keys"),
            Self::SkippedShard => {
                ("recovery", "serves slots whose newest keys may be on a shard that was down")
            }
            Self::MissingFiles => ("files", "started without its AOF, and served its slots empty"),
            Self::DiscardedKeys => {
                ("keys", "deleted the keys of slots that another shard took by force")
            }
            Self::OlderSnapshot => {
                ("sync", "replaced its data with the older data of its restarted primary")
            }
        }
    }

    /// A description, phrased to follow the name of the node.
    pub fn describe(self) -> &'static str {
        self.texts().1
    }

    /// Raises the lasting health issue for a decision that this node has just made.
    pub fn report(self, cluster: &mut Cluster, now_ms: u64) {
        let SlotAdmin { writer, shared, .. } = cluster.slot_admin();
        self.report_slots(SlotSet::default(), shared, &writer.cx, now_ms);
    }

    /// Like [`LossCause::report`]. Until the acknowledgement, other shards also keep their copies
    /// of `slots`.
    pub(super) fn report_slots(
        self,
        mut slots: SlotSet,
        shared: &mut SharedItems,
        cx: &SlotContext,
        now_ms: u64,
    ) {
        let shard = cx.me().shard;
        let name = ItemKind::Switch.name(format!("{PREFIX}{shard}/{}", self.texts().0).as_bytes());
        let known = shared.items().get(&name.0);
        if let Some(earlier) = known.and_then(Details::of) {
            slots.add(&earlier.slots);
        }

        // Skip one number, which an acknowledgement of the previous report may have taken.
        let known = known.map(|item| item.version).unwrap_or_default();
        let number = (known.number + 2).max(cx.nodes().unix_ms(now_ms));
        let epoch = known.epoch.max(cx.leaders.current_epoch().0);
        let details = Details { node: cx.me().id, shard, slots };
        let value = ItemValue::Set(ItemText(format::encode(&details)));

        log::warn!("This node {}. Acknowledged writes may be lost.", self.describe());
        let item = Item { name, version: ItemVersion { epoch, number }, value, generation: None };
        shared.merge([item], now_ms);
    }
}

/// The value of an item.
#[derive(Serialize, Deserialize)]
struct Details {
    node: NodeId,
    shard: ShardId,
    /// The slots whose copies on other shards must not be deleted.
    slots: SlotSet,
}

impl Details {
    /// Returns `None` for a tombstone.
    fn of(item: &Item) -> Option<Details> {
        format::decode(item.value.text()?).ok()
    }
}

/// A report that no operator has acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PossibleLoss {
    /// `None` if only a later release knows the cause.
    pub cause: Option<LossCause>,
    /// The node that has made the decision.
    pub node: NodeId,
}

impl PossibleLoss {
    /// The reports of the whole cluster.
    pub fn all(cluster: &Cluster) -> impl Iterator<Item = PossibleLoss> {
        items(cluster.shared()).filter_map(|item| {
            let word = item.name.0.rsplit(|&byte| byte == b'/').next()?;
            let cause = LossCause::ALL.into_iter().find(|cause| cause.texts().0.as_bytes() == word);
            Some(PossibleLoss { cause, node: Details::of(item)?.node })
        })
    }

    /// Ends the reports that this node knows, on all nodes, and returns their number. A report that
    /// has not reached this node yet stays.
    pub(crate) fn acknowledge_all(cluster: &mut Cluster, now_ms: u64) -> usize {
        let tombstone = |item: &Item| Item {
            name: item.name.clone(),
            version: ItemVersion { number: item.version.number + 1, ..item.version },
            value: ItemValue::Forgotten,
            generation: None,
        };
        let open = items(cluster.shared()).filter(|item| item.value.text().is_some());
        let tombstones: Vec<Item> = open.map(tombstone).collect();

        let count = tombstones.len();
        cluster.shared_mut().merge(tombstones, now_ms);
        count
    }

    /// The epoch of the last term in this node's log. Only quorum mode logs its terms.
    pub fn epoch_of_own_data(cluster: &Cluster) -> Option<u64> {
        cluster.entries.term().map(|term| term.epoch)
    }

    /// Whether data from the term of `epoch` may contain writes that a reported decision has given
    /// up. A report from a later epoch counts even after its acknowledgement.
    pub fn may_concern(epoch: Option<u64>, cluster: &Cluster) -> bool {
        items(cluster.shared()).any(|item| {
            item.value.text().is_some() || epoch.is_some_and(|epoch| item.version.epoch > epoch)
        })
    }

    /// The slots of which `shard` must keep its copy, because that may be the only one.
    pub(super) fn slots_to_keep(shard: ShardId, shared: &SharedItems) -> SlotSet {
        let mut slots = SlotSet::default();
        for details in items(shared).filter_map(Details::of) {
            if details.shard != shard {
                slots.add(&details.slots);
            }
        }
        slots
    }
}

/// The items of all reports, including the acknowledged ones.
fn items(shared: &SharedItems) -> impl Iterator<Item = &Item> {
    shared.items().with_prefix(ItemKind::Switch.name(PREFIX.as_bytes()))
}
