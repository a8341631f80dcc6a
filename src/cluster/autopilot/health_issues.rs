//! The list of the cluster's health issues.
//!
//! Each node derives it from its node table, the local issues of all nodes, and the planner's
//! status. The list is shown by the autopilot's status, the metrics and the dashboard, and its
//! changes go to the timeline and the server log.
//!
//! A *local issue* is one that only the affected node can detect (`local_issues.rs`). The *planner*
//! is the node that plans changes for the cluster, and the *timeline* is the list of recent events
//! that operators see (`status.rs`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use base::sort::CollectByInserting;

use super::local_issues::LocalIssue;
use super::status::{AutopilotActivity, PlanStatus, Timeline};
use super::view::name;
use crate::planner::{PlanWarning, WarningTopic};
use crate::protocol::{
    Cluster, ClusterNode, Impairment, LossCause, NodeFlags, NodeHealth, NodeId, NodeIndex,
    PossibleLoss, ShardId, StallReason,
};

/// How long a failover stays in the list.
const FAILOVER_MS: u64 = 60_000;
/// Maximum number of events that one update adds for new issues, and likewise for resolved ones.
const EVENTS_MAX: usize = 20;
/// A warning of the planner that returns within this time is not logged again.
const REPEAT_MS: u64 = 60_000;
/// At most this many warnings are remembered for that purpose.
const LOGGED_MAX: usize = 200;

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

/// What a health issue is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IssueCause {
    /// The node is marked as failing.
    Unreachable,
    Stalled(StallReason),
    Impaired(Impairment),
    /// The node owns slots, but cannot serve them.
    NoWorkingPrimary,
    Local(LocalIssue),
    /// A local issue that its node has only described, in `words` that follow the node's name.
    Described {
        kind: HealthIssueKind,
        words: String,
    },
    /// The node has made a decision that may have lost writes. `None` if a later release has.
    PossibleLoss(Option<LossCause>),
    /// The node has replaced the primary with the name `former`.
    Failover {
        former: String,
    },
    /// An operator has paused the autopilot.
    Paused,
    Plan(PlanWarning),
}

impl IssueCause {
    fn kind(&self) -> HealthIssueKind {
        use HealthIssueKind as Kind;
        match self {
            Self::Unreachable | Self::Impaired(Impairment::ClientPort | Impairment::Unsteady) => {
                Kind::NodeUnreachable
            }
            Self::Stalled(StallReason::Disk) | Self::Impaired(Impairment::DiskFails) => {
                Kind::DiskFailure
            }
            Self::Stalled(StallReason::Script) => Kind::BusyScript,
            Self::Stalled(StallReason::Peers) | Self::NoWorkingPrimary => Kind::ShardUnavailable,
            Self::Impaired(Impairment::SlowDisk) => Kind::SlowDisk,
            Self::Local(issue) => issue.describe().0,
            Self::Described { kind, .. } => *kind,
            Self::PossibleLoss(_) => Kind::PossibleDataLoss,
            Self::Failover { .. } => Kind::Failover,
            Self::Paused => Kind::Paused,
            Self::Plan(warning) => match warning.topic() {
                WarningTopic::LostSlots => Kind::LostSlots,
                WarningTopic::Key | WarningTopic::Other => Kind::Planner,
            },
        }
    }
}

/// A problem or event that an operator should know about. It is displayed in complete sentences,
/// which may contain a key name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HealthIssue {
    /// Follows from `cause`. It comes first, so that issues are ordered by severity.
    pub kind: HealthIssueKind,
    /// The affected node, if the issue is about one node of a cluster.
    pub node: Option<NodeId>,
    /// What the sentence calls that node.
    name: String,
    pub cause: IssueCause,
}

impl HealthIssue {
    /// An issue of the whole cluster, or of a standalone server.
    pub(super) fn new(cause: IssueCause) -> HealthIssue {
        HealthIssue { kind: cause.kind(), node: None, name: "This node".into(), cause }
    }

    fn of_node(node: &ClusterNode, cause: IssueCause) -> HealthIssue {
        HealthIssue { kind: cause.kind(), node: Some(node.id), name: name(node), cause }
    }
}

impl fmt::Display for HealthIssue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.cause {
            IssueCause::Unreachable => write!(f, "{name} does not answer."),
            IssueCause::Stalled(stall) => {
                write!(f, "{name} commits no writes, because {}.", stall.reason())
            }
            IssueCause::Impaired(impairment) => write!(f, "{name} {}.", impairment.describe()),
            IssueCause::NoWorkingPrimary => {
                write!(f, "The shard of {name} has no working primary.")
            }
            IssueCause::Local(issue) => write!(f, "{name} {}.", issue.describe().1),
            IssueCause::Described { words, .. } => write!(f, "{name} {words}."),
            IssueCause::PossibleLoss(cause) => write!(
                f,
                "Acknowledged writes may be lost: {name} {}. Check the data and the set-aside \
                 directories, then send CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS.",
                cause.map_or("has given up data", LossCause::describe)
            ),
            IssueCause::Failover { former } => {
                write!(f, "{name} has replaced {former} as primary.")
            }
            IssueCause::Paused => f.write_str("An operator has paused the autopilot."),
            IssueCause::Plan(warning) => warning.fmt(f),
        }
    }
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
    /// The planner's warnings that were last added to the timeline, and when.
    logged: VecDeque<(HealthIssue, u64)>,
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
        local_issues: Vec<(NodeId, IssueCause)>,
        status: PlanStatus,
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
            .collect_by_inserting();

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
                let issue = HealthIssue::of_node(node, IssueCause::Failover { former });
                known.failover = Some((issue, now_ms));
                self.failovers += 1;
            }
        }
    }

    /// Adds a warning to the timeline for each issue that is not in the `old` list.
    fn note_begun(&mut self, old: &BTreeSet<HealthIssue>, timeline: &mut Timeline, now_ms: u64) {
        let mut begun = self.list.difference(old);
        for issue in begun.by_ref().take(EVENTS_MAX) {
            // A warning of the planner can vanish and return from one plan to the next, so it is
            // not repeated if it was logged recently.
            if issue.kind == HealthIssueKind::Planner {
                self.logged.retain(|(_, at_ms)| at_ms + REPEAT_MS > now_ms);
                if self.logged.iter().any(|(logged, _)| logged == issue) {
                    continue;
                }
                self.logged.truncate(LOGGED_MAX - 1);
                self.logged.push_front((issue.clone(), now_ms));
            }
            timeline.warn(issue.to_string(), now_ms);
        }
        if let more @ 1.. = begun.count() {
            timeline.warn(format!("CLUSTER AUTOPILOT STATUS has {more} more warnings."), now_ms);
        }
    }

    /// Adds an event to the timeline for each issue of the `old` list that has been resolved.
    fn note_ended(&self, old: &BTreeSet<HealthIssue>, timeline: &mut Timeline, now_ms: u64) {
        // Compare by kind and node, because an ongoing issue changes with its node's address.
        let lasting: BTreeSet<_> =
            self.iter().map(|issue| (issue.kind, issue.node)).collect_by_inserting();
        let has_ended = |issue: &&HealthIssue| {
            !matches!(issue.kind, HealthIssueKind::Failover | HealthIssueKind::Planner)
                && !lasting.contains(&(issue.kind, issue.node))
        };
        for issue in old.iter().filter(has_ended).take(EVENTS_MAX) {
            timeline.note(format!("Cleared: {issue}"), now_ms);
        }
    }
}

/// The health issues of a node that is unreachable or unhealthy (`protocol/node_health.rs`).
fn of_node(index: NodeIndex, cluster: &Cluster) -> Vec<HealthIssue> {
    let node = &cluster.nodes()[index];
    let cause = match node.health() {
        _ if node.in_handshake() => return Vec::new(),
        _ if node.is(NodeFlags::FAILING) => IssueCause::Unreachable,
        NodeHealth::Stalled(stall) => IssueCause::Stalled(stall),
        // The node's local issues say which file cannot be written.
        NodeHealth::Impaired(Impairment::DiskFails) => return Vec::new(),
        NodeHealth::Impaired(impairment) => IssueCause::Impaired(impairment),
        NodeHealth::Healthy => return Vec::new(),
    };

    let has_no_primary = !node.works() && cluster.routing().owns_slots(index);
    let mut issues = vec![HealthIssue::of_node(node, cause)];
    if issues[0].kind != HealthIssueKind::ShardUnavailable && has_no_primary {
        issues.push(HealthIssue::of_node(node, IssueCause::NoWorkingPrimary));
    }
    issues
}

/// Converts a local issue of the node `id`. Returns `None` if the node is forgotten or failing,
/// because its last message is then out of date.
fn from_local_issue(id: NodeId, cause: IssueCause, cluster: &Cluster) -> Option<HealthIssue> {
    let node = cluster.nodes().with_id(&id).filter(|node| !node.is(NodeFlags::FAILING))?;
    Some(HealthIssue::of_node(node, cause))
}

/// Converts a lasting report. It outlives the node that it names.
fn from_loss(PossibleLoss { cause, node }: PossibleLoss, cluster: &Cluster) -> HealthIssue {
    let name = cluster.nodes().with_id(&node).map_or(format!("node {node}"), name);
    let cause = IssueCause::PossibleLoss(cause);
    HealthIssue { kind: cause.kind(), node: Some(node), name, cause }
}

/// The health issues in the planner's status: its warnings, and a pause by an operator.
fn of_status(status: PlanStatus) -> impl Iterator<Item = HealthIssue> {
    let pause = (status.activity == AutopilotActivity::Paused).then_some(IssueCause::Paused);
    status.warnings.into_iter().map(IssueCause::Plan).chain(pause).map(HealthIssue::new)
}
