//! Local health issues: those that only the affected node can detect, such as a full disk.
//!
//! The node broadcasts them itself, because an unhealthy cluster may have no planner (the node that
//! otherwise collects reports from all nodes). A healthy node sends nothing. Stalls, in which a
//! running node cannot commit writes, are not included, because every packet header already reports
//! them.
//!
//! A node rejects a whole message if it does not know one of its variants (`base/format.rs`). Only
//! the issues of the first release therefore travel by name. All others travel as a
//! [`DescribedIssue`], which the first release ignores and any later one can show.

use std::collections::{BTreeMap, BTreeSet};

use base::format;
use base::limits::SLOTS;
use base::sort::CollectByInserting;
use serde::{Deserialize, Serialize};

use super::health_issues::{HealthIssueKind, IssueCause};
use super::message::AutopilotMessage;
use super::service_issues::ServiceIssue;
use super::{checks, outbox, scaled_ms};
use crate::protocol::{Cluster, DurabilityGap, NodeFlags, NodeId};

/// The interval at which a node repeats its issues, per hundred nodes.
const REPEAT_MS: u64 = 3000;
/// Another node's issues expire when this many repetitions have been missed.
const MISSED_MAX: u64 = 3;
/// Some issues appear briefly during a start or an election, but for less than this.
const PASSING_MS: u64 = 3000;
/// Maximum number of described issues that are kept of one node.
const DESCRIBED_MAX: usize = 64;
/// A peer's description is truncated to this many characters.
const WORDS_CHARS_MAX: usize = 300;

/// A local issue in a form that does not depend on the release of the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DescribedIssue {
    /// `None` if the receiver does not know the issue, or the sender has only described it.
    #[serde(default, deserialize_with = "checks::if_known")]
    issue: Option<LocalIssue>,
    /// A name from [`HealthIssueKind::WORDS`].
    kind: String,
    #[serde(deserialize_with = "format::line")]
    words: String,
}

impl DescribedIssue {
    fn new(issue: LocalIssue) -> Self {
        let (kind, words) = issue.describe();
        DescribedIssue { issue: Some(issue), kind: kind.word().into(), words: words.into() }
    }

    /// A kind of a later release becomes a general warning.
    fn read(&self) -> IssueCause {
        if let Some(issue) = self.issue {
            return IssueCause::Local(issue);
        }

        let known = HealthIssueKind::WORDS.iter().find(|(_, word)| *word == self.kind);
        let kind = known.map_or(HealthIssueKind::Planner, |&(kind, _)| kind);
        IssueCause::Described { kind, words: self.words.chars().take(WORDS_CHARS_MAX).collect() }
    }
}

/// A health issue that a node detects in itself. [`LocalIssue::describe`] explains each variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalIssue {
    Service(ServiceIssue),
    AofFails,
    SnapshotFails,
    NodesConfFails,
    CorruptFiles,
    RepairedFiles,
    EditedFiles,
    Unlinked,
    Loading,
    NoLease,
    FewReplicas,
    Minority,
    Uncovered,
    NoMembers,
    FewMembers,
    /// Only earlier releases report this.
    RestartWins,
    ForeignNode,
    /// Only sent by older releases. A forced election is now a [`crate::PossibleLoss`].
    ForcedElection,
    UnprovenElection,
    UnknownSuccessor,
}

impl LocalIssue {
    /// The kind of health issue, and a description phrased to follow the node's name.
    pub(super) fn describe(self) -> (HealthIssueKind, &'static str) {
        use HealthIssueKind::{DiskFailure, DurabilityAtRisk, ReplicaLinkDown, ShardUnavailable};
        match self {
            Self::Service(issue) => issue.describe(),
            Self::AofFails => (DiskFailure, "cannot write its AOF"),
            Self::SnapshotFails => (DiskFailure, "has failed to save its last snapshot"),
            Self::NodesConfFails => (DiskFailure, "cannot write nodes.conf"),
            Self::CorruptFiles => (DiskFailure, "has corrupt data files, and needs a full sync"),
            Self::RepairedFiles => (DiskFailure, "has replaced a corrupt file"),
            Self::EditedFiles => {
                (DurabilityAtRisk, "has edited data files, and waits for an operator")
            }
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
            Self::UnprovenElection => (
                ShardUnavailable,
                "cannot prove that it has all acknowledged writes, so its shard elects no primary. \
                 Start the other members with their volumes. Or send CLUSTER FAILOVER FORCE to \
                 this node, which may lose writes",
            ),
            Self::UnknownSuccessor => (
                ShardUnavailable,
                "was replaced as primary by a node that it does not know, so it does not serve. \
                 Start the nodes that are down. If they are gone for good, send CLUSTER FAILOVER \
                 FORCE to this node, which loses the writes of its successor",
            ),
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

    /// Whether every release knows this variant. Never extend this list.
    fn travels_by_name(self) -> bool {
        matches!(
            self,
            Self::AofFails
                | Self::SnapshotFails
                | Self::NodesConfFails
                | Self::Unlinked
                | Self::Loading
                | Self::NoLease
                | Self::FewReplicas
                | Self::NoMembers
                | Self::FewMembers
                | Self::RestartWins
                | Self::ForeignNode
                | Self::ForcedElection
        )
    }

    /// How long the issue must persist before it is reported.
    fn patience_ms(self, node_timeout_ms: u64) -> u64 {
        match self {
            // The node has already filtered out brief occurrences of these.
            Self::Service(_) => 0,
            Self::AofFails | Self::SnapshotFails | Self::NodesConfFails => 0,
            // Wait a node timeout longer, so that a failure of the primary is detected first.
            Self::Unlinked => PASSING_MS.saturating_add(node_timeout_ms),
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
#[derive(Debug)]
struct IssueReport {
    issues: Vec<IssueCause>,
    at_ms: u64,
}

/// This node's issues, and when each began.
#[derive(Debug, Default)]
pub(super) struct OwnIssues(BTreeMap<LocalIssue, u64>);

impl OwnIssues {
    /// Records the issues that are `present` now, and returns those that have lasted long enough.
    pub(super) fn update(
        &mut self,
        present: Vec<LocalIssue>,
        node_timeout_ms: u64,
        now_ms: u64,
    ) -> Vec<LocalIssue> {
        let with_start_time =
            |issue: LocalIssue| (issue, self.0.get(&issue).copied().unwrap_or(now_ms));
        self.0 = present.into_iter().map(with_start_time).collect_by_inserting();

        let if_persistent = |(&issue, &since_ms): (&LocalIssue, &u64)| {
            (now_ms - since_ms >= issue.patience_ms(node_timeout_ms)).then_some(issue)
        };
        self.0.iter().filter_map(if_persistent).collect()
    }
}

/// The local health issues of all nodes.
#[derive(Debug, Default)]
pub(super) struct LocalIssues {
    own: OwnIssues,
    /// This node's last broadcast, and its time.
    sent: BTreeSet<LocalIssue>,
    sent_ms: u64,
    /// The last broadcast of each other node, until it expires.
    heard: BTreeMap<NodeId, IssueReport>,
}

impl LocalIssues {
    pub(super) fn on_message(
        &mut self,
        from: NodeId,
        named: BTreeSet<LocalIssue>,
        described: Vec<DescribedIssue>,
        now_ms: u64,
    ) {
        let mut issues: Vec<_> = named.into_iter().map(IssueCause::Local).collect();
        issues.extend(described.iter().take(DESCRIBED_MAX).map(DescribedIssue::read));
        self.heard.insert(from, IssueReport { issues, at_ms: now_ms });
    }

    /// Broadcasts changes, and returns the issues of all nodes. `present` contains this node's
    /// issues that are detected outside the cluster module.
    pub(super) fn update(
        &mut self,
        mut present: Vec<LocalIssue>,
        cluster: &mut Cluster,
        now_ms: u64,
    ) -> Vec<(NodeId, IssueCause)> {
        present.extend(of_service(cluster, now_ms));
        present.extend(of_durability(cluster));
        if cluster.role().awaits_operator() {
            present.push(LocalIssue::UnprovenElection);
        }
        let own = self.own.update(present, cluster.settings().node_timeout_ms, now_ms);

        let repeat_ms = scaled_ms(REPEAT_MS, cluster);
        let issues: BTreeSet<LocalIssue> =
            own.iter().copied().filter(|issue| issue.is_sent()).collect_by_inserting();
        let is_due = !issues.is_empty() && now_ms - self.sent_ms >= repeat_ms;
        if is_due || issues != self.sent {
            // Send directly, because the outbox is not drained during a busy script.
            message(&issues).send(&outbox::others(cluster), cluster);
            self.sent = issues;
            self.sent_ms = now_ms;
        }

        self.heard.retain(|_, report| now_ms - report.at_ms < MISSED_MAX * repeat_ms);
        let mut all_issues: Vec<_> =
            own.into_iter().map(|issue| (cluster.me().id, IssueCause::Local(issue))).collect();
        for (&id, report) in &self.heard {
            all_issues.extend(report.issues.iter().map(|issue| (id, issue.clone())));
        }
        all_issues
    }
}

/// The message that announces `all` issues of this node.
fn message(all: &BTreeSet<LocalIssue>) -> AutopilotMessage {
    let (issues, newer): (BTreeSet<LocalIssue>, _) =
        all.iter().partition(|issue| issue.travels_by_name());
    let described = newer.into_iter().map(DescribedIssue::new).collect();
    AutopilotMessage::LocalIssues { issues, described }
}

/// Why this node refuses requests, although it runs.
fn of_service(cluster: &Cluster, now_ms: u64) -> Option<LocalIssue> {
    if !cluster.routing().has_assigned_slots() {
        None
    } else if cluster.has_slots() && !cluster.role().has_lease(now_ms) {
        Some(LocalIssue::NoLease)
    } else if !cluster.electorate().reaches_majority() {
        Some(LocalIssue::Minority)
    } else if cluster.has_slots() && cluster.router().is_replaced() {
        Some(LocalIssue::UnknownSuccessor)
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
        Some(DurabilityGap::ForeignMember(_) | DurabilityGap::ForeignVoter(_)) => {
            Some(LocalIssue::ForeignNode)
        }
        None => members.lacks_members().then_some(LocalIssue::FewMembers),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_release_reads_a_message_with_newer_issues() {
        #[derive(Debug, PartialEq, Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum FirstIssue {
            AofFails,
        }
        #[derive(Debug, PartialEq, Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum FirstMessage {
            Symptoms { symptoms: Vec<FirstIssue> },
        }

        let all = [LocalIssue::AofFails, LocalIssue::Service(ServiceIssue::DiskSpaceLow)];
        let sent = format::encode(&message(&all.into()));
        let symptoms = vec![FirstIssue::AofFails];
        assert_eq!(format::decode(&sent), Ok(FirstMessage::Symptoms { symptoms }));
    }

    #[test]
    fn a_newer_issue_arrives_as_data() {
        let issue = LocalIssue::Service(ServiceIssue::DiskSpaceLow);
        let sent = format::encode(&DescribedIssue::new(issue));
        assert_eq!(
            format::decode::<DescribedIssue>(&sent).unwrap().read(),
            IssueCause::Local(issue)
        );
    }

    #[test]
    fn an_issue_of_a_later_release_is_shown_as_one_short_line() {
        let words = "b".repeat(1000);
        let text =
            format!(r#"1 {{"issue":{{"service":"new"}},"kind":"new","words":"a\n{words}"}}"#);
        let cause = format::decode::<DescribedIssue>(text.as_bytes()).unwrap().read();
        let IssueCause::Described { kind, words } = cause else { panic!("{cause:?}") };
        assert_eq!(kind, HealthIssueKind::Planner);
        assert!(words.starts_with("a b") && words.len() == WORDS_CHARS_MAX);
    }
}
