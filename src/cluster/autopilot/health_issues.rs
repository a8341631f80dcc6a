//! The list of the cluster's health issues.
//!
//! Each node derives it from its node table, the local issues of all nodes, and the planner's
//! status. The list is shown by the autopilot's status, the metrics and the dashboard, and its
//! changes go to the timeline and the server log.
//!
//! A *local issue* is one that only the affected node can detect (`local_issues.rs`). The *planner*
//! is the node that plans changes for the cluster, and the *timeline* is the list of recent events
//! that operators see (`status.rs`).

use std::collections::{BTreeMap, BTreeSet};

use super::local_issues::IssueDescription;
use super::status::{AutopilotActivity, AutopilotStatus, Timeline};
use super::view::name;
use crate::planner::Plan;
use crate::protocol::{
    Cluster, Impairment, NodeFlags, NodeHealth, NodeId, NodeIndex, PossibleLoss, ShardId,
    StallReason,
};

/// How long a failover stays in the list.
const FAILOVER_MS: u64 = 60_000;
/// Maximum number of events that one update adds for new issues, and likewise for resolved ones.
const EVENTS_MAX: usize = 20;

/// The kinds of health issues, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthIssueKind {
    LostSlots,
    PossibleDataLoss,
    ShardUnavailable,
    DurabilityAtRisk,
    DiskFailure,
    BusyScript,
    RequestsRefused,
    OwnerUnreachable,
    CertificateInvalid,
    StandbyHeld,
    NodeUnreachable,
    SlowDisk,
    ReplicaLinkDown,
    StandbyIncomplete,
    StandbyLagging,
    MemoryLow,
    DiskSpaceLow,
    CertificateExpiring,
    TlsHandshakeFailure,
    Failover,
    Paused,
    /// Any other warning of the planner.
    Planner,
}

impl HealthIssueKind {
    /// Each kind, with its name in CLUSTER INFO and in the metrics.
    pub const WORDS: &[(HealthIssueKind, &str)] = &[
        (Self::LostSlots, "lost_slots"),
        (Self::PossibleDataLoss, "possible_data_loss"),
        (Self::ShardUnavailable, "shard_unavailable"),
        (Self::DurabilityAtRisk, "durability_at_risk"),
        (Self::DiskFailure, "disk_failure"),
        (Self::BusyScript, "busy_script"),
        (Self::RequestsRefused, "requests_refused"),
        (Self::OwnerUnreachable, "owner_unreachable"),
        (Self::CertificateInvalid, "certificate_invalid"),
        (Self::StandbyHeld, "standby_held"),
        (Self::NodeUnreachable, "node_unreachable"),
        (Self::SlowDisk, "slow_disk"),
        (Self::ReplicaLinkDown, "replica_link_down"),
        (Self::StandbyIncomplete, "standby_incomplete"),
        (Self::StandbyLagging, "standby_lagging"),
        (Self::MemoryLow, "memory_low"),
        (Self::DiskSpaceLow, "disk_space_low"),
        (Self::CertificateExpiring, "certificate_expiring"),
        (Self::TlsHandshakeFailure, "tls_handshake_failure"),
        (Self::Failover, "failover"),
        (Self::Paused, "autopilot_paused"),
        (Self::Planner, "autopilot_warning"),
    ];

    /// The name of this kind in [`HealthIssueKind::WORDS`].
    pub fn word(self) -> &'static str {
        let (_, word) = Self::WORDS.iter().find(|(kind, _)| *kind == self).expect("all are listed");
        word
    }
}

/// A problem or event that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HealthIssue {
    pub kind: HealthIssueKind,
    /// The affected node, if there is one.
    pub node: Option<NodeId>,
    /// A description in complete sentences. It may contain a key name.
    pub text: String,
}

/// The last known primary of a shard.
#[derive(Debug)]
struct Primary {
    id: NodeId,
    /// The recent failover that has made this node the primary, and its time.
    failover: Option<(HealthIssue, u64)>,
}

/// The current health issues, as far as this node knows.
#[derive(Debug, Default)]
pub struct HealthIssues {
    list: BTreeSet<HealthIssue>,
    /// The primary of each shard at the last update. A change is reported as a failover.
    primaries: BTreeMap<ShardId, Primary>,
    failovers: u64,
}

impl HealthIssues {
    /// All issues, most severe first.
    pub fn iter(&self) -> impl Iterator<Item = &HealthIssue> {
        self.list.iter()
    }

    /// The name of each kind, and the number of issues of that kind.
    pub fn counts(&self) -> Vec<(&'static str, usize)> {
        let count = |kind| self.iter().filter(|issue| issue.kind == kind).count();
        HealthIssueKind::WORDS.iter().map(|&(kind, word)| (word, count(kind))).collect()
    }

    /// The number of failovers of any shard that this process has seen.
    pub fn failovers(&self) -> u64 {
        self.failovers
    }

    /// Recomputes the list, and adds its changes to `timeline`.
    pub(super) fn update(
        &mut self,
        local_issues: Vec<(NodeId, IssueDescription)>,
        status: AutopilotStatus,
        timeline: &mut Timeline,
        cluster: &Cluster,
        now_ms: u64,
    ) {
        self.watch_primaries(cluster, now_ms);

        let failovers = self.primaries.values().filter_map(|primary| {
            let (issue, _) = primary.failover.as_ref()?;
            Some(issue.clone())
        });
        let list = cluster
            .nodes()
            .iter()
            .flat_map(|(index, _)| of_node(index, cluster))
            .chain(
                local_issues
                    .into_iter()
                    .filter_map(|(id, issue)| from_local_issue(id, issue, cluster)),
            )
            .chain(PossibleLoss::all(cluster).map(|loss| from_loss(loss, cluster)))
            .chain(of_status(status))
            .chain(failovers)
            .collect();

        let old = std::mem::replace(&mut self.list, list);
        if old != self.list {
            self.note_ended(&old, timeline, now_ms);
            self.note_begun(&old, timeline, now_ms);
        }
    }

    /// Detects failovers by comparing each shard's primary with the one at the last update. Also
    /// expires old failovers, and drops shards that no longer have any node.
    fn watch_primaries(&mut self, cluster: &Cluster, now_ms: u64) {
        self.primaries.retain(|&shard, primary| {
            primary.failover.take_if(|(_, at_ms)| now_ms - *at_ms >= FAILOVER_MS);
            cluster.leaders().any_node(shard).is_some()
        });

        for (shard, index) in cluster.leaders().primaries() {
            let Some(node) = cluster.nodes().get(index) else { continue };
            let id = node.id;
            let known = self.primaries.entry(shard).or_insert(Primary { id, failover: None });
            let former = std::mem::replace(&mut known.id, id);
            if former != id && cluster.routing().owns_slots(index) {
                let former = cluster.nodes().with_id(&former).map_or(former.to_string(), name);
                let text = format!("{} has replaced {former} as primary.", name(node));
                let issue = HealthIssue { kind: HealthIssueKind::Failover, node: Some(id), text };
                known.failover = Some((issue, now_ms));
                self.failovers += 1;
            }
        }
    }

    /// Adds a warning to the timeline for each issue that is not in the `old` list.
    fn note_begun(&self, old: &BTreeSet<HealthIssue>, timeline: &mut Timeline, now_ms: u64) {
        let mut begun = self.list.difference(old);
        for HealthIssue { kind, text, .. } in begun.by_ref().take(EVENTS_MAX) {
            // A warning of the planner can vanish and return from one plan to the next, so it is
            // not repeated if it was logged recently.
            if *kind != HealthIssueKind::Planner || !timeline.has_recent(text, now_ms) {
                timeline.warn(text.clone(), now_ms);
            }
        }
        if let more @ 1.. = begun.count() {
            timeline.warn(format!("CLUSTER AUTOPILOT STATUS has {more} more warnings."), now_ms);
        }
    }

    /// Adds an event to the timeline for each issue of the `old` list that has been resolved.
    fn note_ended(&self, old: &BTreeSet<HealthIssue>, timeline: &mut Timeline, now_ms: u64) {
        // Compare by kind and node, because an ongoing issue's text changes with its node's
        // address.
        let lasting: BTreeSet<_> = self.iter().map(|issue| (issue.kind, issue.node)).collect();
        let has_ended = |issue: &&HealthIssue| {
            !matches!(issue.kind, HealthIssueKind::Failover | HealthIssueKind::Planner)
                && !lasting.contains(&(issue.kind, issue.node))
        };
        for issue in old.iter().filter(has_ended).take(EVENTS_MAX) {
            timeline.note(format!("Cleared: {}", issue.text), now_ms);
        }
    }
}

/// The health issues of a node that is unreachable or unhealthy (`protocol/node_health.rs`).
fn of_node(index: NodeIndex, cluster: &Cluster) -> Vec<HealthIssue> {
    let node = &cluster.nodes()[index];
    let (kind, problem) = match node.health() {
        _ if node.in_handshake() => return Vec::new(),
        _ if node.is(NodeFlags::FAILING) => {
            (HealthIssueKind::NodeUnreachable, "does not answer".into())
        }
        NodeHealth::Stalled(stall) => {
            let kind = match stall {
                StallReason::Disk => HealthIssueKind::DiskFailure,
                StallReason::Script => HealthIssueKind::BusyScript,
                StallReason::Peers => HealthIssueKind::ShardUnavailable,
            };
            (kind, format!("commits no writes, because {}", stall.reason()))
        }
        NodeHealth::Impaired(impairment) => {
            let kind = match impairment {
                // The node's local issues say which file cannot be written.
                Impairment::DiskFails => return Vec::new(),
                Impairment::SlowDisk => HealthIssueKind::SlowDisk,
                Impairment::ClientPort | Impairment::Unsteady => HealthIssueKind::NodeUnreachable,
            };
            (kind, impairment.describe().into())
        }
        NodeHealth::Healthy => return Vec::new(),
    };
    let has_no_primary = !node.works() && cluster.routing().owns_slots(index);

    let name = name(node);
    let node = Some(node.id);
    let mut issues = vec![HealthIssue { kind, node, text: format!("{name} {problem}.") }];
    if kind != HealthIssueKind::ShardUnavailable && has_no_primary {
        let text = format!("The shard of {name} has no working primary.");
        issues.push(HealthIssue { kind: HealthIssueKind::ShardUnavailable, node, text });
    }
    issues
}

/// Converts a local issue of the node `id`. Returns `None` if the node is forgotten or failing,
/// because its last message is then out of date.
fn from_local_issue(id: NodeId, issue: IssueDescription, cluster: &Cluster) -> Option<HealthIssue> {
    let node = cluster.nodes().with_id(&id).filter(|node| !node.is(NodeFlags::FAILING))?;
    let (kind, words) = issue;
    Some(HealthIssue { kind, node: Some(id), text: format!("{} {words}.", name(node)) })
}

/// Converts a lasting report. It outlives the node that it names.
fn from_loss(PossibleLoss { cause, node }: PossibleLoss, cluster: &Cluster) -> HealthIssue {
    let name = cluster.nodes().with_id(&node).map_or(format!("node {node}"), name);
    let words = cause.map_or("has given up data", |cause| cause.describe());
    let text = format!(
        "Acknowledged writes may be lost: {name} {words}. Check the data and the set-aside \
         directories, then send CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS."
    );
    HealthIssue { kind: HealthIssueKind::PossibleDataLoss, node: Some(node), text }
}

/// The health issues in the planner's status: its warnings, and a pause by an operator.
fn of_status(status: AutopilotStatus) -> impl Iterator<Item = HealthIssue> {
    let pause = (status.activity == AutopilotActivity::Paused)
        .then(|| (HealthIssueKind::Paused, "An operator has paused the autopilot.".to_owned()));
    let warnings = status.warnings.into_iter().map(|text| {
        let is_loss = text.starts_with(Plan::ABOUT_LOSS);
        (if is_loss { HealthIssueKind::LostSlots } else { HealthIssueKind::Planner }, text)
    });
    warnings.chain(pause).map(|(kind, text)| HealthIssue { kind, node: None, text })
}
