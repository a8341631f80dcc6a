//! Invariants that are checked after every event-loop iteration of every node, across all nodes and
//! deployments. The checker caches a summary of each node, so an iteration that changes nothing
//! costs only a comparison.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use base::io::clock;
use base::io::net::net;
use base::io::simulated::net::namespace_at;
use base::io::simulated::{self, HostId};
use cluster::{Cluster, ClusterId, ClusterState, PossibleLoss, SlotSet};
use engine::core::Core;

use super::faults::Fault;
use super::history::{Anomaly, Finding};
use super::ms;
use super::plan::Plan;
use super::workload::TAGS;

pub struct InvariantChecker {
    plan: Rc<Plan>,
    nodes: RefCell<BTreeMap<HostId, Summary>>,
    /// The first finding of each kind that the settings forbid.
    findings: RefCell<Vec<Finding>>,
    /// Set if the seeds of a new node without `cluster-name` have led it into the other deployment.
    /// No node can prevent that, so no guarantees apply afterwards.
    is_void: Cell<bool>,
    /// Set once a node has reported a possible loss in a run with absent volumes. In any other run,
    /// the settings must prevent the loss.
    has_reported_loss: Cell<bool>,
}

/// The state of a node after its last event-loop iteration.
#[derive(Default)]
struct Summary {
    namespace: usize,
    /// Whether the next iteration has begun. Other nodes can run while an iteration blocks.
    is_outdated: bool,
    lease: Option<Lease>,
    cluster: Option<ClusterId>,
    /// Whether the seeds have named a node of the other deployment while this node was new.
    is_misled: bool,
}

struct Lease {
    /// The slots for which the node answers every request.
    slots: SlotSet,
    /// The simulated time at which the lease ends.
    end: Duration,
}

/// A key that only the clients of one namespace write.
pub fn marker_key(tag: &str, namespace: usize) -> String {
    format!("{{{tag}}}namespace{namespace}")
}

/// Whether the loss of committed writes explains an anomaly.
fn is_loss(anomaly: Anomaly) -> bool {
    use Anomaly::{LostLibrary, LostWrite, NeedlessReset, ReturnedKey, StaleRead, VanishedWrite};
    matches!(
        anomaly,
        LostWrite | VanishedWrite | StaleRead | ReturnedKey | LostLibrary | NeedlessReset
    )
}

impl InvariantChecker {
    pub fn new(plan: Rc<Plan>) -> InvariantChecker {
        let (nodes, findings, is_void, has_reported_loss) = Default::default();
        InvariantChecker { plan, nodes, findings, is_void, has_reported_loss }
    }

    /// Keeps a finding if the settings forbid it.
    pub fn report(&self, finding: Finding) {
        let mut findings = self.findings.borrow_mut();
        let is_new = findings.iter().all(|other| other.anomaly != finding.anomaly);
        let is_excused =
            self.is_void.get() || (self.has_reported_loss.get() && is_loss(finding.anomaly));
        if is_new && self.plan.forbids(finding.anomaly) && !is_excused {
            simulated::trace(format_args!("!! {:?}: {}", finding.anomaly, finding.evidence));
            findings.push(finding);
        }
    }

    pub fn has_findings(&self) -> bool {
        !self.findings.borrow().is_empty()
    }

    /// Whether the run's guarantees no longer apply, so that continuing it is pointless.
    pub fn is_void(&self) -> bool {
        self.is_void.get()
    }

    pub fn take_findings(&self) -> Vec<Finding> {
        self.findings.take()
    }

    fn find(&self, anomaly: Anomaly, what: String) {
        self.report(Finding { anomaly, evidence: format!("{what} at {:?}", simulated::now()) });
    }

    pub fn before_turn(&self, node: HostId) {
        let namespace = simulated::host(node, |host| host.namespace);
        let new = || Summary { namespace, ..Summary::default() };
        self.nodes.borrow_mut().entry(node).or_insert_with(new).is_outdated = true;
    }

    /// Call this in the task of the node.
    pub fn after_turn(&self, node: HostId, core: &Core) {
        let mut summary = self.nodes.borrow_mut().remove(&node).expect("the turn has begun");
        // If the node crashed during this iteration, its remaining effects are never visible.
        if !simulated::host(node, |host| host.is_running()) {
            return;
        }

        if let Some(cluster) = &core.cluster {
            if self.plan.faults.contains(&Fault::AbsentVolume)
                && PossibleLoss::all(cluster).next().is_some()
            {
                self.has_reported_loss.set(true);
            }
            self.check_seeds(&mut summary, cluster);
            self.check_lease(node, &mut summary, cluster);
            if cluster.has_slots()
                && cluster.role().leads()
                && !cluster.role().has_members()
                && !cluster.members().lacks_members()
            {
                self.find(Anomaly::LostPromise, format!("node {node} commits alone"));
            }
        }
        if self.plan.surroundings.neighbor.is_some() {
            self.check_marker_keys(node, summary.namespace, core);
        }
        self.nodes.borrow_mut().insert(node, Summary { is_outdated: false, ..summary });
    }

    /// At most one node with a lease serves a slot.
    fn check_lease(&self, node: HostId, summary: &mut Summary, cluster: &Cluster) {
        let old = std::mem::replace(&mut summary.lease, Lease::of(node, cluster));
        let Some(lease) = &summary.lease else { return };
        let now = simulated::now();
        if old.is_some_and(|old| old.end > now && old.slots == lease.slots) {
            return;
        }

        for (&other, rival) in self.nodes.borrow().iter() {
            if let Some(Lease { slots, end }) = &rival.lease
                && *end > now
                && rival.namespace == summary.namespace
                && !rival.is_outdated
                && simulated::host(other, |host| host.is_running())
                && slots.intersects(&lease.slots)
            {
                let slot = slots.iter().find(|&slot| lease.slots.contains(slot)).expect("a slot").0;
                self.find(Anomaly::TwoOwners, format!("nodes {node} and {other} serve {slot}"));
            }
        }
    }

    fn check_marker_keys(&self, node: HostId, namespace: usize, core: &Core) {
        for key in TAGS.map(|tag| marker_key(tag, 1 - namespace)) {
            if core.keyspace.peek_stored(0, &core.keyspace.key(key.as_bytes())).is_some() {
                self.find(Anomaly::ForeignKey, format!("node {node} has the key {key}"));
            }
        }
    }

    fn check_seeds(&self, summary: &mut Summary, cluster: &Cluster) {
        let own = summary.namespace;
        if cluster.is_new() && !self.plan.surroundings.has_names {
            let mut seeds = net().resolve("service").expect("the name exists").into_iter();
            summary.is_misled |=
                seeds.any(|ip| namespace_at(ip).is_some_and(|namespace| namespace != own));
        }

        let is_first = std::mem::replace(&mut summary.cluster, cluster.peers().cluster_id())
            != cluster.peers().cluster_id();
        let is_joined = |other: &Summary| {
            let was_misled = summary.is_misled || other.is_misled && other.cluster.is_some();
            other.namespace != own && other.cluster == cluster.peers().cluster_id() && was_misled
        };
        if is_first
            && cluster.peers().cluster_id().is_some()
            && self.nodes.borrow().values().any(is_joined)
        {
            simulated::trace("!! the seeds of a new node have led into the other deployment");
            self.is_void.set(true);
        }
    }
}

impl Lease {
    fn of(node: HostId, cluster: &Cluster) -> Option<Lease> {
        let now_ms = clock::now_ms();
        if !cluster.role().has_members()
            || !cluster.role().has_lease(now_ms)
            || cluster.routing().state() != ClusterState::Ok
        {
            return None;
        }

        let table = &cluster.slots();
        let mut slots = table.owned_by(cluster.myself())?.clone();
        for (slot, _) in table.migrating().chain(table.importing()) {
            slots.remove(slot);
        }

        // A part of the current millisecond has passed. A lone member has an endless lease.
        let left_ms = (cluster.role().shard().lease_until_ms() - now_ms - 1).min(u32::MAX.into());
        let speed = 1.0 + simulated::host(node, |host| host.drift_ppm) as f64 / 1e6;
        Some(Lease { slots, end: simulated::now() + ms(left_ms).div_f64(speed) })
    }
}
