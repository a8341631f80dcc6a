//! The requests of an operator that concern the whole cluster. Each is a shared item
//! (`cluster/protocol/shared/`), so a request survives any planner.

use base::bounds;
use serde::{Deserialize, Serialize};

use crate::protocol::Cluster;
use crate::protocol::shared::{Item, Kind, Text, Value, Version};

#[derive(Clone, Copy, Debug)]
pub(super) enum Switch {
    Pause,
    Balance,
}

impl Switch {
    pub(super) fn is_on(self, cluster: &Cluster) -> bool {
        self.known(cluster).is_some_and(|item| item.value.text() == Some(b"on"))
    }

    /// The new version is at least the time. So it wins even if this node has missed a change.
    pub(super) fn turn(self, is_on: bool, cluster: &mut Cluster, now_ms: u64) {
        let known = self.version(cluster);
        let number = (known.number + 1).max(cluster.unix_ms(now_ms));
        let number = number + ((number % 2) ^ u64::from(is_on));
        cluster.shared_mut().merge([self.item(Version { number, ..known })], now_ms);
    }

    fn name(self) -> Text {
        Kind::Switch.name(match self {
            Switch::Pause => b"pause",
            Switch::Balance => b"balance",
        })
    }

    fn known(self, cluster: &Cluster) -> Option<&Item> {
        cluster.shared().items().get(&self.name().0)
    }

    fn version(self, cluster: &Cluster) -> Version {
        self.known(cluster).map(|item| item.version).unwrap_or_default()
    }

    fn item(self, version: Version) -> Item {
        let text = if version.number % 2 == 1 { "on" } else { "off" };
        Item { name: self.name(), version, value: Value::Set(Text(text.into())) }
    }
}

/// Both switches in the format of builds without shared items. Those builds write this format into
/// nodes.conf, and demand it in messages. Each field is a version. An odd version means "on".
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
            [Switch::Pause, Switch::Balance].map(|it| it.version(cluster).number);
        Switches { pause, balance }
    }

    pub(super) fn items(self) -> impl Iterator<Item = Item> {
        let numbers = [(Switch::Pause, self.pause), (Switch::Balance, self.balance)];
        let turned = numbers.into_iter().filter(|&(_, number)| number > 0);
        turned.map(|(switch, number)| switch.item(Version { epoch: 0, number }))
    }
}
