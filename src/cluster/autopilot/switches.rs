//! The cluster-wide switches that an operator can set, such as pause. Each is an [`Item`], a
//! versioned value that is replicated to all nodes, so it still applies when another node takes
//! over the planning.

use base::bounds;
use serde::{Deserialize, Serialize};

use crate::protocol::Cluster;
use crate::protocol::shared::{Item, ItemKind, ItemText, ItemValue, ItemVersion};

#[derive(Clone, Copy, Debug)]
pub enum Switch {
    /// CLUSTER AUTOPILOT PAUSE: the autopilot changes nothing while this is on.
    Pause,
    /// A rebalance is in progress.
    Balance,
    /// The last CHANGES DEMOTE is more recent than the last CHANGES PROMOTE.
    Standby,
}

impl Switch {
    pub fn is_on(self, cluster: &Cluster) -> bool {
        self.known(cluster).is_some_and(|item| item.value.text() == Some(b"on"))
    }

    /// Sets the switch. The new version is at least the wall-clock time, so it wins even if this
    /// node has missed a change.
    pub fn set(self, is_on: bool, cluster: &mut Cluster, now_ms: u64) {
        let known = self.version(cluster);
        let number = (known.number + 1).max(cluster.nodes().unix_ms(now_ms));
        // The parity of the version encodes the state: odd means on. Round up to the next number
        // with the right parity.
        let number = number + ((number % 2) ^ u64::from(is_on));
        cluster.shared_mut().merge([self.item(ItemVersion { number, ..known })], now_ms);
    }

    fn name(self) -> ItemText {
        ItemKind::Switch.name(match self {
            Switch::Pause => b"pause",
            Switch::Balance => b"balance",
            Switch::Standby => b"standby",
        })
    }

    /// This node's copy of the switch, or `None` if it has never been set.
    fn known(self, cluster: &Cluster) -> Option<&Item> {
        cluster.shared().items().get(&self.name().0)
    }

    fn version(self, cluster: &Cluster) -> ItemVersion {
        self.known(cluster).map(|item| item.version).unwrap_or_default()
    }

    fn item(self, version: ItemVersion) -> Item {
        let text = if version.number % 2 == 1 { "on" } else { "off" };
        Item {
            name: self.name(),
            version,
            value: ItemValue::Set(ItemText(text.into())),
            generation: None,
        }
    }
}

/// Pause and balance in the format of builds that predate cluster-wide items. They write this
/// format to nodes.conf and require it in messages. Each field is a version, and odd means on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Switches {
    #[serde(deserialize_with = "bounds::counter")]
    pause: u64,
    #[serde(deserialize_with = "bounds::counter")]
    balance: u64,
}

impl Switches {
    pub(super) fn of(cluster: &Cluster) -> Switches {
        let [pause, balance] =
            [Switch::Pause, Switch::Balance].map(|switch| switch.version(cluster).number);
        Switches { pause, balance }
    }

    /// Converts the switches to items, omitting those that have never been set (version 0).
    pub(super) fn items(self) -> impl Iterator<Item = Item> {
        let numbers = [(Switch::Pause, self.pause), (Switch::Balance, self.balance)];
        let turned = numbers.into_iter().filter(|&(_, number)| number > 0);
        turned.map(|(switch, number)| switch.item(ItemVersion { epoch: 0, number }))
    }
}
