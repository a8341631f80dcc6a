//! Memory, key and load metrics of all nodes, for display.
//!
//! The metrics travel with a *survey*, in which this node asks every node for a report. A survey
//! includes them only if a viewer has requested them since the previous one. They therefore cost
//! nothing while nobody is looking, and many viewers cost no more than one.

use std::collections::BTreeMap;

use base::sort::CollectByInserting;
use base::{bounds, format};
use serde::{Deserialize, Deserializer, Serialize};

use super::scaled_ms;
use super::view::Reports;
use crate::protocol::{Cluster, NodeId};

/// The maximum number of hot keys that a primary reports, and also of big keys.
pub const TOP_KEYS: usize = 5;
/// Key names in a peer's report are truncated to this many characters.
const NAME_CHARS_MAX: usize = 200;
/// Metrics are dropped after this long, plus as long again for every hundred nodes. This must
/// outlast the dashboard's pauses between requests, which can take 15 seconds.
const STALE_MS: u64 = 30_000;

/// The metrics that a node reports for display. No decision depends on them.
///
/// Peers are not trusted, so `bounds::amount` clamps their numbers during deserialization.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMetrics {
    /// 0 if the node does not serve the dashboard.
    pub http_port: u16,
    /// 0 if the node does not serve the dashboard with TLS.
    #[serde(default)]
    pub http_tls_port: u16,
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

/// A primary's hottest and biggest keys, each in descending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopKeys {
    /// Measured in commands per second.
    #[serde(deserialize_with = "few_keys")]
    pub hottest: Vec<TopKey>,
    /// Measured in bytes.
    #[serde(deserialize_with = "few_keys")]
    pub biggest: Vec<TopKey>,
}

/// A hot or a big key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopKey {
    /// The beginning of the key name, in printable form.
    #[serde(deserialize_with = "format::line")]
    pub name: String,
    /// Commands per second for a hot key, bytes for a big key.
    #[serde(rename = "figure", deserialize_with = "bounds::amount")]
    pub amount: u64,
}

/// Deserializes a peer's list of keys, truncating both the list and the names in it.
fn few_keys<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<TopKey>, D::Error> {
    let truncate =
        |key: &TopKey| TopKey { name: key.name.chars().take(NAME_CHARS_MAX).collect(), ..*key };
    Ok(Vec::deserialize(input)?.iter().take(TOP_KEYS).map(truncate).collect())
}

/// The latest metrics of each node.
#[derive(Debug, Default)]
pub struct Overview {
    /// Whether the next survey must request metrics.
    pub(super) is_wanted: bool,
    nodes: BTreeMap<NodeId, NodeMetrics>,
    /// When `nodes` was last replaced.
    updated_ms: u64,
}

impl Overview {
    /// The nodes that answered the last survey that requested metrics.
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeMetrics> {
        &self.nodes
    }

    /// A node's metrics as name-value pairs, or `None` if it did not answer the survey.
    ///
    /// A replica also gets `lag-bytes` if its link is up and its primary answered too. The two
    /// offsets are comparable because they come from the same survey.
    pub fn numbers(&self, id: NodeId, cluster: &Cluster) -> Option<Vec<(&'static str, u64)>> {
        let metrics = self.nodes.get(&id)?;
        let lag_bytes = || {
            let primary = cluster.nodes().with_id(&id)?.replica_of?;
            let primary_offset = self.nodes.get(&cluster.nodes()[primary].id)?.offset?;
            Some(primary_offset.saturating_sub(metrics.offset?))
        };

        let mut numbers = vec![
            ("http-port", metrics.http_port.into()),
            ("used-memory", metrics.used_bytes),
            ("maxmemory", metrics.maxmemory_bytes),
            ("keys", metrics.keys),
            ("ops-per-sec", metrics.commands_per_second),
        ];
        if metrics.http_tls_port != 0 {
            numbers.push(("http-tls-port", metrics.http_tls_port.into()));
        }
        numbers.extend(lag_bytes().map(|bytes| ("lag-bytes", bytes)));
        Some(numbers)
    }

    /// Stores the metrics from a survey. A survey that did not request any changes nothing.
    pub(super) fn update(&mut self, reports: &Reports, now_ms: u64) {
        let nodes: BTreeMap<_, _> = reports
            .iter()
            .filter_map(|(&id, received)| Some((id, received.report.facts.metrics.clone()?)))
            .collect_by_inserting();
        if !nodes.is_empty() {
            self.nodes = nodes;
            self.updated_ms = now_ms;
        }
    }

    /// Drops the metrics once they are stale.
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
            let list = vec![TopKey { name, amount: 1 }; count];
            TopKeys { hottest: list.clone(), biggest: list }
        };
        let sent = format::encode(&keys("\n".repeat(1000), 100));
        assert_eq!(format::decode(&sent), Ok(keys(" ".repeat(NAME_CHARS_MAX), TOP_KEYS)));
    }
}
