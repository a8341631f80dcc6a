//! Local health issues: those that only the affected node can detect, such as a full disk.
//!
//! The node broadcasts them itself, because an unhealthy cluster may have no planner (the node that
//! otherwise collects reports from all nodes). A healthy node sends nothing. Stalls, in which a
//! running node cannot commit writes, are not included, because every packet header already reports
//! them.

use std::collections::{BTreeMap, BTreeSet};

use base::limits::SLOTS;
use serde::{Deserialize, Serialize};

use super::health_issues::HealthIssueKind;
use super::message::AutopilotMessage;
use super::{outbox, scaled_ms};
use crate::protocol::{Cluster, DurabilityGap, NodeFlags, NodeId};

/// The interval at which a node repeats its issues, per hundred nodes.
const REPEAT_MS: u64 = 3000;
/// Another node's issues expire when this many repetitions have been missed.
const MISSED_MAX: u64 = 3;
/// Some issues appear briefly during a start or an election, but for less than this.
const PASSING_MS: u64 = 3000;
/// How long a forced election remains an issue.
const FORCED_MS: u64 = 10 * 60 * 1000;

/// A health issue that a node detects in itself. [`LocalIssue::describe`] explains each variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalIssue {
    AofFails,
    SnapshotFails,
    NodesConfFails,
    Unlinked,
    Loading,
    NoLease,
    FewReplicas,
    Minority,
    Uncovered,
    NoMembers,
    FewMembers,
    RestartWins,
    ForeignNode,
    ForcedElection,
}

impl LocalIssue {
    /// The kind of health issue, and a description phrased to follow the node's name.
    pub(super) fn describe(self) -> (HealthIssueKind, &'static str) {
        use HealthIssueKind::{DiskFailure, DurabilityAtRisk, ReplicaLinkDown, ShardUnavailable};
        match self {
            Self::AofFails => (DiskFailure, "cannot write its AOF"),
            Self::SnapshotFails => (DiskFailure, "has failed to save its last snapshot"),
            Self::NodesConfFails => (DiskFailure, "cannot write nodes.conf"),
            Self::Unlinked => (ReplicaLinkDown, "gets no changes from its primary"),
            Self::Loading => (ShardUnavailable, "loads its keys, so its shard does not serve"),
            Self::NoLease => {
                (ShardUnavailable, "has no lease from its members, so it does not serve")
            }
            Self::FewReplicas => {
                (ShardUnavailable, "has too few replicas for min-replicas-to-write")
            }
            Self::Minority => {
                (ShardUnavailable, "does not reach most voters, so it does not serve")
            }
            Self::Uncovered => (ShardUnavailable, "knows no owner for some slots"),
            Self::NoMembers => {
                (DurabilityAtRisk, "has min-replicas-to-ack, but its shard has no members")
            }
            Self::FewMembers => (DurabilityAtRisk, "has too few members for min-replicas-to-ack"),
            Self::RestartWins => {
                (DurabilityAtRisk, "has replica-keep-data no, so its restart can lose writes")
            }
            Self::ForeignNode => (
                DurabilityAtRisk,
                "relies on a Redis or Valkey node, so a failover can lose writes",
            ),
            Self::ForcedElection => {
                (DurabilityAtRisk, "has won a forced election, so acknowledged writes may be lost")
            }
        }
    }

    /// How long the issue must persist before it is reported.
    fn patience_ms(self, cluster: &Cluster) -> u64 {
        match self {
            Self::AofFails | Self::SnapshotFails | Self::NodesConfFails | Self::ForcedElection => 0,
            // Wait a node timeout longer, so that a failure of the primary is detected first.
            Self::Unlinked => PASSING_MS.saturating_add(cluster.settings().node_timeout_ms),
            _ => PASSING_MS,
        }
    }

    /// Whether the issue is broadcast. Cluster-wide conditions are not, since many nodes would
    /// report the same thing.
    fn is_sent(self) -> bool {
        !matches!(self, Self::Minority | Self::Uncovered)
    }
}

/// The issues in one message, and the time of that message.
#[derive(Debug, Default)]
struct IssueReport {
    issues: BTreeSet<LocalIssue>,
    at_ms: u64,
}

/// The local health issues of all nodes.
#[derive(Debug, Default)]
pub(super) struct LocalIssues {
    /// This node's issues, and when each began.
    own: BTreeMap<LocalIssue, u64>,
    /// This node's last broadcast.
    sent: IssueReport,
    /// The last broadcast of each other node, until it expires.
    heard: BTreeMap<NodeId, IssueReport>,
    /// The epoch of this node's forced candidacy, until the shard has a new term.
    forced_epoch: Option<u64>,
    /// When this node has won a forced election.
    forced_ms: Option<u64>,
}

impl LocalIssues {
    pub(super) fn on_message(&mut self, from: NodeId, issues: BTreeSet<LocalIssue>, now_ms: u64) {
        self.heard.insert(from, IssueReport { issues, at_ms: now_ms });
    }

    pub(super) fn on_forced_candidacy(&mut self, epoch: u64) {
        self.forced_epoch = Some(epoch);
    }

    /// Broadcasts changes, and returns the issues of all nodes. `present` contains this node's
    /// issues that are detected outside the cluster module.
    pub(super) fn update(
        &mut self,
        mut present: Vec<LocalIssue>,
        cluster: &mut Cluster,
        now_ms: u64,
    ) -> Vec<(NodeId, LocalIssue)> {
        present.extend(of_service(cluster, now_ms));
        present.extend(of_durability(cluster));
        present.extend(self.of_election(cluster, now_ms));
        // An ongoing issue keeps its start time, and is reported once it has lasted long enough.
        let with_start_time =
            |issue: LocalIssue| (issue, self.own.get(&issue).copied().unwrap_or(now_ms));
        self.own = present.into_iter().map(with_start_time).collect();
        let if_persistent = |(&issue, &since_ms): (&LocalIssue, &u64)| {
            (now_ms - since_ms >= issue.patience_ms(cluster)).then_some(issue)
        };
        let own: Vec<LocalIssue> = self.own.iter().filter_map(if_persistent).collect();

        let repeat_ms = scaled_ms(REPEAT_MS, cluster);
        let issues: BTreeSet<LocalIssue> =
            own.iter().copied().filter(|issue| issue.is_sent()).collect();
        let is_due = !issues.is_empty() && now_ms - self.sent.at_ms >= repeat_ms;
        if is_due || issues != self.sent.issues {
            self.sent = IssueReport { issues: issues.clone(), at_ms: now_ms };
            // Send directly, because the outbox is not drained during a busy script.
            AutopilotMessage::LocalIssues { issues }.send(&outbox::others(cluster), cluster);
        }

        self.heard.retain(|_, report| now_ms - report.at_ms < MISSED_MAX * repeat_ms);
        let mut all_issues: Vec<_> =
            own.into_iter().map(|issue| (cluster.me().id, issue)).collect();
        for (&id, report) in &self.heard {
            all_issues.extend(report.issues.iter().map(|&issue| (id, issue)));
        }
        all_issues
    }

    /// Detects that this node has won its forced election, and reports that for [`FORCED_MS`].
    fn of_election(&mut self, cluster: &Cluster, now_ms: u64) -> Option<LocalIssue> {
        if let Some(term) = cluster.role().shard().term()
            && self.forced_epoch.take_if(|epoch| term.epoch >= *epoch).is_some()
            && term.primary == cluster.me().id
        {
            self.forced_ms = Some(now_ms);
        }
        (now_ms - self.forced_ms? < FORCED_MS).then_some(LocalIssue::ForcedElection)
    }
}

/// Why this node refuses requests, although it runs.
fn of_service(cluster: &Cluster, now_ms: u64) -> Option<LocalIssue> {
    if !cluster.routing().has_assigned_slots() {
        None
    } else if cluster.has_slots() && !cluster.role().has_lease(now_ms) {
        Some(LocalIssue::NoLease)
    } else if !cluster.electorate().reaches_majority() {
        Some(LocalIssue::Minority)
    } else {
        (cluster.slots().assigned() < SLOTS).then_some(LocalIssue::Uncovered)
    }
}

/// Why `min-replicas-to-ack` is not in effect. Normally the primary reports for its shard, but a
/// primary without the directive does not know that its replicas have it.
fn of_durability(cluster: &Cluster) -> Option<LocalIssue> {
    let members = cluster.members();
    let primary = cluster.nodes().primary_of(cluster.myself()).unwrap_or(cluster.myself());
    if members.replicas_to_ack() == 0 || !cluster.routing().owns_slots(primary) {
        return None;
    }
    if primary != cluster.myself() {
        let is_up = !cluster.nodes()[primary].is(NodeFlags::FAILING);
        return (is_up && !members.is_quorum_mode()).then_some(LocalIssue::NoMembers);
    }
    match members.gap() {
        Some(DurabilityGap::NoMembers) => Some(LocalIssue::NoMembers),
        Some(DurabilityGap::RestartWins) => Some(LocalIssue::RestartWins),
        Some(DurabilityGap::ForeignMember(_) | DurabilityGap::ForeignVoter(_)) => {
            Some(LocalIssue::ForeignNode)
        }
        None => members.lacks_members().then_some(LocalIssue::FewMembers),
    }
}
