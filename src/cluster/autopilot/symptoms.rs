//! A *symptom* is a trouble that only the affected node can notice, such as a full disk. That node
//! tells all others itself, because a cluster in trouble may have no planner. A healthy node sends
//! nothing. A stall is no symptom, because the header of each packet has it.

use std::collections::{BTreeMap, BTreeSet};

use base::limits::SLOTS;
use serde::{Deserialize, Serialize};

use super::message::Message;
use super::troubles::TroubleKind;
use super::{outbox, scaled_ms};
use crate::protocol::{Cluster, Gap, NodeFlags, NodeId};

/// A node repeats its symptoms after this time, for each hundred nodes.
const REPEAT_MS: u64 = 3000;
/// The symptoms of another node end when this many repetitions are missing.
const MISSED_MAX: u64 = 3;
/// A start or an election shows some symptoms for less than this time.
const PASSING_MS: u64 = 3000;
/// How long a forced election stays a symptom.
const FORCED_MS: u64 = 10 * 60 * 1000;

/// A trouble that a node notices in itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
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

impl Symptom {
    /// The kind of the trouble, and the rest of a sentence that begins with the node.
    pub(super) fn describe(self) -> (TroubleKind, &'static str) {
        use TroubleKind::{BrokenPromise, FailingDisk, NoService, UnlinkedReplica};
        match self {
            Self::AofFails => (FailingDisk, "cannot write its append-only file"),
            Self::SnapshotFails => (FailingDisk, "has failed to save its last snapshot"),
            Self::NodesConfFails => (FailingDisk, "cannot write nodes.conf"),
            Self::Unlinked => (UnlinkedReplica, "gets no changes from its primary"),
            Self::Loading => (NoService, "loads its keys, so its shard does not serve"),
            Self::NoLease => (NoService, "has no lease from its members, so it does not serve"),
            Self::FewReplicas => (NoService, "has too few replicas for min-replicas-to-write"),
            Self::Minority => (NoService, "does not reach most voters, so it does not serve"),
            Self::Uncovered => (NoService, "knows no owner for some slots"),
            Self::NoMembers => {
                (BrokenPromise, "has min-replicas-to-ack, but its shard has no members")
            }
            Self::FewMembers => (BrokenPromise, "has too few members for min-replicas-to-ack"),
            Self::RestartWins => {
                (BrokenPromise, "has replica-keep-data no, so its restart can lose writes")
            }
            Self::ForeignNode => (
                BrokenPromise,
                "relies on a node of another program, so a failover can lose writes",
            ),
            Self::ForcedElection => {
                (BrokenPromise, "has won a forced election, so acknowledged writes may be lost")
            }
        }
    }

    /// How long the symptom must last before it counts.
    fn patience_ms(self, cluster: &Cluster) -> u64 {
        match self {
            Self::AofFails | Self::SnapshotFails | Self::NodesConfFails | Self::ForcedElection => 0,
            // If the primary has failed, this replica knows that by then.
            Self::Unlinked => PASSING_MS.saturating_add(cluster.settings().node_timeout_ms),
            _ => PASSING_MS,
        }
    }

    /// Many nodes would send the same news about the whole cluster.
    fn is_sent(self) -> bool {
        !matches!(self, Self::Minority | Self::Uncovered)
    }
}

/// The symptoms in a message, and the time of that message.
#[derive(Debug, Default)]
struct Told {
    symptoms: BTreeSet<Symptom>,
    at_ms: u64,
}

/// The symptoms of all nodes.
#[derive(Debug, Default)]
pub(super) struct Symptoms {
    /// Since when this node has each of its symptoms.
    own: BTreeMap<Symptom, u64>,
    sent: Told,
    heard: BTreeMap<NodeId, Told>,
    /// The epoch of this node's forced candidacy, until the shard has a new term.
    forced_epoch: Option<u64>,
    /// When this node has won a forced election.
    forced_ms: Option<u64>,
}

impl Symptoms {
    pub(super) fn on_message(&mut self, from: NodeId, symptoms: BTreeSet<Symptom>, now_ms: u64) {
        self.heard.insert(from, Told { symptoms, at_ms: now_ms });
    }

    pub(super) fn on_forced_candidacy(&mut self, epoch: u64) {
        self.forced_epoch = Some(epoch);
    }

    /// Tells the other nodes of changes, and returns the symptoms of all nodes. `present` has the
    /// symptoms of this node that the cluster does not show.
    pub(super) fn update(
        &mut self,
        mut present: Vec<Symptom>,
        cluster: &mut Cluster,
        now_ms: u64,
    ) -> Vec<(NodeId, Symptom)> {
        present.extend(of_service(cluster, now_ms));
        present.extend(of_promise(cluster));
        present.extend(self.of_election(cluster, now_ms));
        let since = |it: Symptom| (it, self.own.get(&it).copied().unwrap_or(now_ms));
        self.own = present.into_iter().map(since).collect();
        let lasts = |(&it, &since_ms): (&Symptom, &u64)| {
            (now_ms - since_ms >= it.patience_ms(cluster)).then_some(it)
        };
        let own: Vec<Symptom> = self.own.iter().filter_map(lasts).collect();

        let repeat_ms = scaled_ms(REPEAT_MS, cluster);
        let symptoms: BTreeSet<Symptom> = own.iter().copied().filter(|it| it.is_sent()).collect();
        let is_due = !symptoms.is_empty() && now_ms - self.sent.at_ms >= repeat_ms;
        if is_due || symptoms != self.sent.symptoms {
            self.sent = Told { symptoms: symptoms.clone(), at_ms: now_ms };
            // The outbox rests during a busy script.
            Message::Symptoms { symptoms }.send(&outbox::others(cluster), cluster);
        }

        self.heard.retain(|_, told| now_ms - told.at_ms < MISSED_MAX * repeat_ms);
        let mut all: Vec<_> = own.into_iter().map(|it| (cluster.me().id, it)).collect();
        for (&id, told) in &self.heard {
            all.extend(told.symptoms.iter().map(|&it| (id, it)));
        }
        all
    }

    fn of_election(&mut self, cluster: &Cluster, now_ms: u64) -> Option<Symptom> {
        if let Some(term) = cluster.role().shard().term()
            && self.forced_epoch.take_if(|epoch| term.epoch >= *epoch).is_some()
            && term.primary == cluster.me().id
        {
            self.forced_ms = Some(now_ms);
        }
        (now_ms - self.forced_ms? < FORCED_MS).then_some(Symptom::ForcedElection)
    }
}

/// Why this node refuses requests, although it runs.
fn of_service(cluster: &Cluster, now_ms: u64) -> Option<Symptom> {
    if !cluster.routing().has_assigned_slots() {
        None
    } else if cluster.has_slots() && !cluster.role().has_lease(now_ms) {
        Some(Symptom::NoLease)
    } else if !cluster.electorate().reaches_majority() {
        Some(Symptom::Minority)
    } else {
        (cluster.slots().assigned() < SLOTS).then_some(Symptom::Uncovered)
    }
}

/// Why `min-replicas-to-ack` is not in force. The primary speaks for its shard. But a primary
/// without the directive does not know that its replicas have it.
fn of_promise(cluster: &Cluster) -> Option<Symptom> {
    let members = cluster.members();
    let primary = cluster.nodes().primary_of(cluster.myself()).unwrap_or(cluster.myself());
    if members.replicas_to_ack() == 0 || !cluster.routing().owns_slots(primary) {
        return None;
    }
    if primary != cluster.myself() {
        let works = !cluster.nodes()[primary].is(NodeFlags::FAILING);
        return (works && !members.is_governed()).then_some(Symptom::NoMembers);
    }
    match members.gap() {
        Some(Gap::NoMembers) => Some(Symptom::NoMembers),
        Some(Gap::RestartWins) => Some(Symptom::RestartWins),
        Some(Gap::ForeignMember(_) | Gap::ForeignVoter(_)) => Some(Symptom::ForeignNode),
        None => members.lacks_members().then_some(Symptom::FewMembers),
    }
}
