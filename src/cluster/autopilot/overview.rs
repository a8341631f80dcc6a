//! The memory, the keys and the load of all nodes, for people. A request for these figures adds
//! them to the next survey of this node. So they cost nothing while nobody looks, and many viewers
//! cost no more than one.

use std::collections::BTreeMap;

use base::{bounds, format};
use serde::{Deserialize, Deserializer, Serialize};

use super::scaled_ms;
use super::view::Reports;
use crate::protocol::{Cluster, NodeId};

/// A primary names this many hot keys, and as many big keys.
pub const TOP_KEYS: usize = 5;
/// Longer names in the report of a peer are cut.
const NAME_CHARS_MAX: usize = 200;
/// Figures are dropped after this time, for each hundred nodes. The page may pause for 15 seconds.
const STALE_MS: u64 = 30_000;

/// What a node reports for people. No decision depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// 0 if the node has no page.
    pub http_port: u16,
    #[serde(deserialize_with = "bounds::amount")]
    pub used_bytes: u64,
    #[serde(deserialize_with = "bounds::amount")]
    pub maxmemory_bytes: u64,
    #[serde(deserialize_with = "bounds::amount")]
    pub keys: u64,
    #[serde(deserialize_with = "bounds::amount")]
    pub commands_per_second: u64,
    /// The replication offset. `None` on a replica without a working link.
    pub offset: Option<u64>,
    /// Empty on a node without slots.
    pub top_keys: TopKeys,
}

/// The greatest figure is first in both lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopKeys {
    /// The figures are commands per second.
    #[serde(deserialize_with = "few_keys")]
    pub hottest: Vec<TopKey>,
    /// The figures are bytes.
    #[serde(deserialize_with = "few_keys")]
    pub biggest: Vec<TopKey>,
}

/// A hot or a big key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopKey {
    /// The beginning of the name, as text for people.
    #[serde(deserialize_with = "format::line")]
    pub name: String,
    #[serde(deserialize_with = "bounds::amount")]
    pub figure: u64,
}

fn few_keys<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<TopKey>, D::Error> {
    let cut =
        |key: &TopKey| TopKey { name: key.name.chars().take(NAME_CHARS_MAX).collect(), ..*key };
    Ok(Vec::deserialize(input)?.iter().take(TOP_KEYS).map(cut).collect())
}

/// The last figures of each node.
#[derive(Debug, Default)]
pub struct Overview {
    /// Whether the next survey must ask for figures.
    pub(super) is_wanted: bool,
    nodes: BTreeMap<NodeId, Figures>,
    updated_ms: u64,
}

impl Overview {
    /// The nodes that have answered the last survey for figures.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Figures> {
        &self.nodes
    }

    /// The named numbers of a node. A replica has a lag if it is linked, and if its primary has
    /// answered. Both have read their offsets at about the same time.
    pub fn numbers(&self, id: NodeId, cluster: &Cluster) -> Option<Vec<(&'static str, u64)>> {
        let figures = self.nodes.get(&id)?;
        let lag_bytes = || {
            let primary = cluster.nodes().with_id(&id)?.replica_of?;
            let end = self.nodes.get(&cluster.nodes()[primary].id)?.offset?;
            Some(end.saturating_sub(figures.offset?))
        };
        let mut numbers = vec![
            ("http-port", figures.http_port.into()),
            ("used-memory", figures.used_bytes),
            ("maxmemory", figures.maxmemory_bytes),
            ("keys", figures.keys),
            ("ops-per-sec", figures.commands_per_second),
        ];
        numbers.extend(lag_bytes().map(|bytes| ("lag-bytes", bytes)));
        Some(numbers)
    }

    /// Takes the figures of a survey. A survey that has not asked for any changes nothing.
    pub(super) fn update(&mut self, reports: &Reports, now_ms: u64) {
        let nodes: BTreeMap<_, _> = reports
            .iter()
            .filter_map(|(&id, it)| Some((id, it.report.facts.figures.clone()?)))
            .collect();
        if !nodes.is_empty() {
            (self.nodes, self.updated_ms) = (nodes, now_ms);
        }
    }

    pub(super) fn cron(&mut self, cluster: &Cluster, now_ms: u64) {
        if now_ms - self.updated_ms >= scaled_ms(STALE_MS, cluster) {
            self.nodes.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_names_few_and_short_keys() {
        let keys = |name: String, count| {
            let list = vec![TopKey { name, figure: 1 }; count];
            TopKeys { hottest: list.clone(), biggest: list }
        };
        let sent = format::encode(&keys("\n".repeat(1000), 100));
        assert_eq!(format::decode(&sent), Ok(keys(" ".repeat(NAME_CHARS_MAX), TOP_KEYS)));
    }
}
