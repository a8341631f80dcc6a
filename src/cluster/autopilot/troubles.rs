//! The one list of all that is wrong in the cluster. Each node derives the list from its table of
//! nodes, from the symptoms of all nodes, and from the planner's status. The autopilot's status,
//! the metrics and the page show the list. The timeline and the server log get its changes.

use std::collections::{BTreeMap, BTreeSet};

use super::status::{Activity, Status, Timeline};
use super::symptoms::Symptom;
use super::view::name;
use crate::planner::Plan;
use crate::protocol::{Cluster, NodeFlags, NodeId, NodeIndex, Obstacle, ShardId};

/// How long a failover stays in the list.
const FAILOVER_MS: u64 = 60_000;
/// One update adds at most this many events for new troubles, and as many for ended ones.
const EVENTS_MAX: usize = 20;

/// The kinds of troubles. The worst kind is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    LostSlots,
    NoService,
    BrokenPromise,
    FailingDisk,
    BusyScript,
    MissingNode,
    UnlinkedReplica,
    Failover,
    Paused,
    /// Any other warning of the planner.
    Planner,
}

impl TroubleKind {
    /// Each kind, with its word in CLUSTER INFO and in the metrics.
    pub const WORDS: [(TroubleKind, &str); 10] = [
        (Self::LostSlots, "lost_slots"),
        (Self::NoService, "no_service"),
        (Self::BrokenPromise, "broken_promise"),
        (Self::FailingDisk, "failing_disk"),
        (Self::BusyScript, "busy_script"),
        (Self::MissingNode, "missing_node"),
        (Self::UnlinkedReplica, "unlinked_replica"),
        (Self::Failover, "failover"),
        (Self::Paused, "paused"),
        (Self::Planner, "planner"),
    ];
}

/// One thing that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trouble {
    pub kind: TroubleKind,
    /// The affected node, if there is one.
    pub node: Option<NodeId>,
    /// Whole sentences. They may name a key.
    pub text: String,
}

/// The last known primary of a shard.
#[derive(Debug)]
struct Primary {
    id: NodeId,
    /// The recent failover that has made this node the primary, and its time.
    failover: Option<(Trouble, u64)>,
}

/// The present troubles, as this node knows them.
#[derive(Debug, Default)]
pub struct Troubles {
    list: BTreeSet<Trouble>,
    primaries: BTreeMap<ShardId, Primary>,
    failovers: u64,
}

impl Troubles {
    /// The worst trouble is first.
    pub fn iter(&self) -> impl Iterator<Item = &Trouble> {
        self.list.iter()
    }

    /// The word of each kind, and the number of its troubles.
    pub fn counts(&self) -> [(&'static str, usize); TroubleKind::WORDS.len()] {
        TroubleKind::WORDS
            .map(|(kind, word)| (word, self.iter().filter(|it| it.kind == kind).count()))
    }

    /// The number of failovers of any shard that this process has seen.
    pub fn failovers(&self) -> u64 {
        self.failovers
    }

    /// Derives the list again, and adds its changes to `timeline`.
    pub(super) fn update(
        &mut self,
        symptoms: Vec<(NodeId, Symptom)>,
        status: Status,
        timeline: &mut Timeline,
        cluster: &Cluster,
        now_ms: u64,
    ) {
        self.watch_primaries(cluster, now_ms);
        let failovers = self.primaries.values().filter_map(|it| Some(it.failover.clone()?.0));
        let list = cluster
            .nodes()
            .iter()
            .flat_map(|(index, _)| of_node(index, cluster))
            .chain(symptoms.into_iter().filter_map(|(id, it)| of_symptom(id, it, cluster)))
            .chain(of_status(status))
            .chain(failovers)
            .collect();
        let old = std::mem::replace(&mut self.list, list);
        if old != self.list {
            self.note_ended(&old, timeline, now_ms);
            self.note_begun(&old, timeline, now_ms);
        }
    }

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
                let trouble = Trouble { kind: TroubleKind::Failover, node: Some(id), text };
                known.failover = Some((trouble, now_ms));
                self.failovers += 1;
            }
        }
    }

    fn note_begun(&self, old: &BTreeSet<Trouble>, timeline: &mut Timeline, now_ms: u64) {
        let mut begun = self.list.difference(old);
        for Trouble { kind, text, .. } in begun.by_ref().take(EVENTS_MAX) {
            // The planner's warnings come and go with its steps.
            if *kind != TroubleKind::Planner || !timeline.has_recent(text, now_ms) {
                timeline.warn(text.clone(), now_ms);
            }
        }
        if let more @ 1.. = begun.count() {
            timeline.warn(format!("CLUSTER AUTOPILOT STATUS has {more} more warnings."), now_ms);
        }
    }

    fn note_ended(&self, old: &BTreeSet<Trouble>, timeline: &mut Timeline, now_ms: u64) {
        // The text of a lasting trouble changes with the address of its node.
        let lasting: BTreeSet<_> = self.iter().map(|it| (it.kind, it.node)).collect();
        let has_ended = |it: &&Trouble| {
            !matches!(it.kind, TroubleKind::Failover | TroubleKind::Planner)
                && !lasting.contains(&(it.kind, it.node))
        };
        for trouble in old.iter().filter(has_ended).take(EVENTS_MAX) {
            timeline.note(format!("Cleared: {}", trouble.text), now_ms);
        }
    }
}

/// The troubles of a node that is silent or stalled.
fn of_node(index: NodeIndex, cluster: &Cluster) -> Vec<Trouble> {
    let node = &cluster.nodes()[index];
    let (kind, words) = match node.stall {
        _ if node.in_handshake() => return Vec::new(),
        _ if node.is(NodeFlags::FAILING) => (TroubleKind::MissingNode, "does not answer".into()),
        Some(obstacle) => {
            let kind = match obstacle {
                Obstacle::Disk => TroubleKind::FailingDisk,
                Obstacle::Script => TroubleKind::BusyScript,
                Obstacle::Peers => TroubleKind::NoService,
            };
            (kind, format!("commits no writes, because {}", obstacle.reason()))
        }
        None => return Vec::new(),
    };
    let (name, node) = (name(node), Some(node.id));
    let mut troubles = vec![Trouble { kind, node, text: format!("{name} {words}.") }];
    if kind != TroubleKind::NoService && cluster.routing().owns_slots(index) {
        let text = format!("The shard of {name} has no working primary.");
        troubles.push(Trouble { kind: TroubleKind::NoService, node, text });
    }
    troubles
}

/// `None` if the node is forgotten or silent, because its last message is then out of date.
fn of_symptom(id: NodeId, symptom: Symptom, cluster: &Cluster) -> Option<Trouble> {
    let node = cluster.nodes().with_id(&id).filter(|node| !node.is(NodeFlags::FAILING))?;
    let (kind, words) = symptom.describe();
    Some(Trouble { kind, node: Some(id), text: format!("{} {words}.", name(node)) })
}

fn of_status(status: Status) -> impl Iterator<Item = Trouble> {
    let pause = (status.activity == Activity::Paused)
        .then(|| (TroubleKind::Paused, "An operator has paused the autopilot.".to_owned()));
    let warnings = status.warnings.into_iter().map(|text| {
        let is_loss = text.starts_with(Plan::ABOUT_LOSS);
        (if is_loss { TroubleKind::LostSlots } else { TroubleKind::Planner }, text)
    });
    warnings.chain(pause).map(|(kind, text)| Trouble { kind, node: None, text })
}
