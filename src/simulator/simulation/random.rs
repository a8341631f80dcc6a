//! Randomized runs. A [`Variant`] names the topology and the features under test, and the seed
//! determines the rest of the [`Plan`] and every later decision. A run has five phases:
//!
//! 1. The nodes form their cluster, in some runs under faults.
//! 2. Clients and an operator work, while faults begin and end.
//! 3. All faults end, and the nodes must recover without help.
//! 4. A single fault is injected, during which all slots must stay available (`service`).
//! 5. The client history, the readers of the `change_feed` and the nodes' files are checked.

use std::rc::Rc;
use std::time::Duration;

use base::io::simulated;
use base::rng::Rng;

use super::applications::Applications;
use super::change_feed::{FeedPlan, FeedReaders, FeedUse, StandbyShape};
use super::faults::{Fault, FaultInjector};
use super::history::{Anomaly, Finding, Outcome};
use super::invariants::InvariantChecker;
use super::listeners::Listeners;
use super::plan::{Plan, Topology, pick};
use super::platform::Platform;
use super::searches::Searches;
use super::workload::{Client, History};
use super::{
    Nodes, Simulation, for_each_variant, healing, losses, ms, operator, service, sleep, spawn,
};

/// How long clients run and faults are injected, in node timeouts.
const RUN_TIMEOUTS: u32 = 20;
/// How long faults are injected while the cluster bootstraps, in node timeouts.
const BOOTSTRAP_TIMEOUTS: u32 = 3;
const CLIENTS: u64 = 3;

#[derive(Clone, Copy, Debug)]
struct Variant {
    topology: Topology,
    /// The faults that the run has in addition to random ones.
    wanted: &'static [Fault],
    feed: FeedUse,
    /// Whether the cluster has `cluster-databases 0`.
    is_unsharded: bool,
}

impl Variant {
    fn new(topology: Topology, wanted: &'static [Fault]) -> Variant {
        Variant { topology, wanted, feed: FeedUse::Off, is_unsharded: false }
    }

    fn with_feed(self) -> Variant {
        Variant { feed: FeedUse::Consumer, ..self }
    }

    fn with_standby(self, shape: Option<StandbyShape>) -> Variant {
        Variant { feed: FeedUse::Standby(shape), ..self }
    }

    fn unsharded(self) -> Variant {
        Variant { is_unsharded: true, ..self }
    }
}

/// The result of a run.
struct Report {
    /// The violations of guarantees that the run's settings make.
    findings: Vec<Finding>,
    acknowledged: usize,
    digest: u64,
}

struct Run {
    plan: Rc<Plan>,
    nodes: Nodes,
    checker: Rc<InvariantChecker>,
    history: History,
    /// The operations in database 1, which is unsharded in a cluster.
    second_history: History,
    /// Sentinel clients, which exist only for a failover group.
    applications: Option<Rc<Applications>>,
    rng: Rng,
}

fn run(variant: Variant, seed: u64) -> Report {
    let _simulation = Simulation::new(seed);
    let mut rng = Rng::seeded(!seed);
    let mut plan = Plan::new(variant.topology, variant.wanted, &mut rng);
    // Without the autopilot, the operator finds the first shard by slot 0, so that cannot move.
    assert!(!variant.is_unsharded || plan.autopilot.is_some());
    plan.is_unsharded = variant.is_unsharded;
    plan.feed = FeedPlan::new(variant.feed, &mut Rng::seeded(seed));
    if plan.tests_only_feed() {
        plan.surroundings.neighbor = None;
    }
    let plan = Rc::new(plan);
    let history = History::default();
    let checker = Rc::new(InvariantChecker::new(Rc::clone(&plan)));
    let nodes = Nodes::checked(0, &checker);
    let mut run = Run {
        plan: Rc::clone(&plan),
        nodes,
        checker: Rc::clone(&checker),
        history: history.clone(),
        second_history: History::default(),
        applications: None,
        rng,
    };

    let running = Rc::new(());
    let token = Rc::clone(&running);
    spawn(async move {
        for finding in run.exercise().await {
            run.checker.report(finding);
        }
        drop(token);
    });

    // Two deployments that have mixed may hold elections without end, so the run ends early.
    let is_over = || Rc::strong_count(&running) == 1 || checker.has_findings() || checker.is_void();
    assert!(simulated::run_until(Duration::from_secs(3600), is_over), "the run does not end");

    let findings = checker.take_findings();
    let history = history.borrow();
    let acknowledged = history.iter().filter(|op| matches!(op.outcome, Outcome::Done(_))).count();
    Report { findings, acknowledged, digest: simulated::digest() }
}

impl Run {
    fn new_rng(&mut self) -> Rng {
        Rng::seeded(self.rng.next_u64())
    }

    fn client(&mut self, number: u64) -> Client {
        let seeds = 0..if self.plan.topology.is_cluster() { self.nodes.count() } else { 1 };
        let client = Client::new(number, self.new_rng(), seeds.collect(), self.history.clone())
            .in_group(self.plan.topology.is_group())
            .with_tags(self.plan.tags());
        if self.plan.is_unsharded { client.plain() } else { client }
    }

    fn client_of_second_db(&mut self, number: u64) -> Client {
        let seeds = (0..self.nodes.count()).collect();
        let history = self.second_history.clone();
        Client::new(number, self.new_rng(), seeds, history).plain().in_db(1)
    }

    /// Runs all phases. Returns the findings that have not been reported to the checker yet.
    async fn exercise(&mut self) -> Vec<Finding> {
        let nodes = self.nodes.clone();
        let plan = Rc::clone(&self.plan);
        plan.install(&nodes, &mut self.rng);
        let platform = Platform::new(&nodes, &plan, &self.checker);
        plan.start(&nodes);
        let faults = FaultInjector::new(&nodes, &plan, &platform, &mut self.rng);

        spawn(losses::attend(nodes.clone(), plan.timeout, self.new_rng()));

        let mut reader = self.client(0);
        if plan.autopilot.is_some() && self.rng.below(4) == 0 {
            let end = simulated::now() + plan.timeout * BOOTSTRAP_TIMEOUTS;
            faults.disturb_bootstrap(self.new_rng(), end).await;
        }
        if let Err(finding) = healing::heal(&nodes, &faults, &mut reader).await {
            return vec![finding];
        }

        let end = simulated::now() + plan.timeout * RUN_TIMEOUTS;
        self.start_clients(end);
        let listeners = self.start_listeners(end);
        let feed = FeedReaders::start(&nodes, &plan, &self.checker, end, &mut self.rng);
        spawn(Rc::clone(&platform).run_neighbor(self.new_rng(), end));
        faults.run(self.new_rng(), end).await;
        // The last operations of the clients end.
        sleep(ms(3000)).await;

        let healed = self.heal(&faults, &mut reader, listeners.as_deref()).await;
        let mut findings = Vec::from_iter(healed.err());
        if let Some(feed) = feed
            && findings.is_empty()
        {
            findings.extend(feed.verify(&self.history, &mut reader).await.err());
        }
        findings.extend(healing::check_history(&mut reader, &self.history).await);
        if let Some(began) = faults.absence_began.get() {
            findings.extend(losses::check_files(&nodes, &mut reader, &self.history, began).await);
        }
        let mut reader = self.client_of_second_db(0);
        findings.extend(healing::check_history(&mut reader, &self.second_history).await);

        let has_healed = findings.iter().all(|finding| finding.anomaly != Anomaly::NotHealed);
        if has_healed && !plan.tests_only_feed() {
            findings.extend(healing::check_libraries(&nodes, &faults.libraries()).await.err());
            faults.stop_restarts();
            findings.extend(healing::compare_with_files(&nodes, &plan).await.err());
        }
        findings
    }

    fn start_clients(&mut self, end: Duration) {
        let pause = self.plan.client_pause;
        let has_cluster = self.plan.topology.is_cluster();
        for number in 1..=CLIENTS {
            let client = self.client(number);
            let is_plain = has_cluster && self.rng.below(2) == 0;
            spawn(if is_plain { client.plain() } else { client }.run(end, pause));
        }
        if has_cluster {
            spawn(self.client_of_second_db(1).run(end, 2 * pause));
        }
        if self.plan.is_unsharded {
            let interval = self.plan.fault_interval;
            spawn(operator::keep_moving_slot_0(self.nodes.clone(), self.new_rng(), interval, end));
        }
        if self.plan.tests_only_feed() {
            return;
        }

        if self.plan.topology.is_group() {
            let mut sentinels = Vec::from_iter(0..self.nodes.count());
            sentinels.rotate_left(self.rng.below(self.nodes.count() as u64) as usize);
            self.applications = Some(Applications::start(sentinels, self.plan.timeout));
        }

        if self.rng.below(3) > 0 {
            let db = usize::from(has_cluster && self.rng.below(3) == 0);
            let clients = [3, 4].map(|number| {
                let client = self.client(CLIENTS + number).in_db(db);
                if has_cluster { client.plain() } else { client }
            });
            let nodes = self.nodes.clone();
            let checker = Rc::clone(&self.checker);
            spawn(Searches::new(nodes, checker, self.new_rng(), end, pause).run(clients));
        }

        if !self.plan.topology.has_quorum() {
            return;
        }
        spawn(self.client(CLIENTS + 1).read_anywhere(end, pause));
        if self.plan.faults.iter().any(|fault| fault.removes_keys()) {
            let tag = pick(&mut self.rng, self.plan.tags());
            let client = self.client(CLIENTS + 2);
            let checker = Rc::clone(&self.checker);
            spawn(async move {
                if let Err(finding) = client.use_cache(tag, end).await {
                    checker.report(finding);
                }
            });
        }
    }

    /// Starts subscribers and client-side caches, if there is a standalone port.
    fn start_listeners(&mut self, end: Duration) -> Option<Rc<Listeners>> {
        if !self.plan.topology.is_cluster() || self.plan.tests_only_feed() {
            return None;
        }

        let db = self.rng.below(2) as usize;
        let listeners =
            Listeners::start(&self.nodes, db, 4 * self.plan.client_pause, &mut self.rng);
        listeners.begin_writer(end, self.new_rng());
        Some(listeners)
    }

    /// Lets the nodes heal, checks their service during a single fault, and lets them heal again.
    async fn heal(
        &mut self,
        faults: &Rc<FaultInjector>,
        reader: &mut Client,
        listeners: Option<&Listeners>,
    ) -> Result<(), Finding> {
        healing::heal(&self.nodes, faults, reader).await?;
        if let Some(listeners) = listeners {
            for finding in listeners.verify(3 * self.plan.timeout).await {
                self.checker.report(finding);
            }
            listeners.stop();
        }

        // The check writes a key to each shard, which needs a sharded database.
        if self.plan.topology.is_cluster()
            && !self.plan.is_unsharded
            && !self.plan.tests_only_feed()
        {
            service::check(&self.nodes, &self.plan, faults, &mut self.rng).await?;
            if let Some(applications) = &self.applications {
                applications.check(2 * self.plan.timeout)?;
            }
            healing::heal(&self.nodes, faults, reader).await?;
        }
        if let Some(applications) = &self.applications {
            sleep(3 * self.plan.timeout).await;
            applications.check(2 * self.plan.timeout)?;
        }
        Ok(())
    }
}

fn check(variant: Variant, seed: u64) {
    let Report { findings, acknowledged, .. } = run(variant, seed);
    let line = |finding: &Finding| format!("\n  {:?}: {}", finding.anomaly, finding.evidence);
    let lines: String = findings.iter().map(line).collect();
    assert!(findings.is_empty(), "{variant:?}, {acknowledged} acknowledged:{lines}");
}

fn without_and_with_feed(topology: Topology) -> [Variant; 2] {
    let variant = Variant::new(topology, &[]);
    [variant, variant.with_feed()]
}

#[test]
fn single() {
    for_each_variant(&without_and_with_feed(Topology::Single), 0..4, check);
}

#[test]
fn replicas() {
    for_each_variant(&without_and_with_feed(Topology::Replicas), 0..3, check);
}

#[test]
fn cluster() {
    for_each_variant(&without_and_with_feed(Topology::Cluster), 0..1, check);
}

#[test]
fn quorum() {
    for_each_variant(&without_and_with_feed(Topology::Quorum), 0..1, check);
}

#[test]
fn groups() {
    let variants = [
        Variant::new(Topology::Group, &[]),
        Variant::new(Topology::QuorumGroup, &[]),
        Variant::new(Topology::QuorumGroup, &[]).with_feed(),
    ];
    for_each_variant(&variants, 0..1, check);
}

#[test]
fn migrations() {
    let faults = &[Fault::Migration; 2];
    let variants = [
        Variant::new(Topology::Cluster, faults),
        Variant::new(Topology::Quorum, faults).with_feed(),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// Database 0 is unsharded, and moves from shard to shard.
#[test]
fn unsharded() {
    let variants = [
        Variant::new(Topology::Quorum, &[Fault::Kill]).unsharded(),
        Variant::new(Topology::Cluster, &[Fault::Resize]).unsharded().with_feed(),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// The files of one member are corrupted again and again, in addition to the other faults.
#[test]
fn corruption() {
    let faults = &[Fault::BitFlips; 2];
    let variants = [
        Variant::new(Topology::QuorumGroup, faults),
        Variant::new(Topology::Quorum, faults).with_feed(),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// A shard gives away its last slot and later receives slots again.
#[test]
fn scaling() {
    let variants = [
        Variant::new(Topology::Quorum, &[Fault::Scale]),
        Variant::new(Topology::Cluster, &[Fault::Scale]).with_feed(),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// The autopilot adds a shard or a spare, and removes it again. With `HalfReshard`, it also
/// completes half-moved slots.
#[test]
fn resizing() {
    let variants = [
        Variant::new(Topology::Quorum, &[Fault::Resize]).with_feed(),
        Variant::new(Topology::Cluster, &[Fault::Resize]),
        Variant::new(Topology::Quorum, &[Fault::Resize, Fault::HalfReshard]),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// Machines boot without their volumes. A write may only be lost if a health issue says so.
#[test]
fn absent_volumes() {
    let faults = &[Fault::AbsentVolume; 2];
    let variants = [
        Variant::new(Topology::QuorumGroup, faults),
        Variant::new(Topology::Quorum, faults).with_feed(),
        Variant::new(Topology::Cluster, faults),
    ];
    for_each_variant(&variants, 0..1, check);
}

/// Two followers maintain a standby of another shape, which is promoted at the end. A single node
/// is the quickest source to simulate, so it gets a standby of each shape.
#[test]
fn standby() {
    let single = Variant::new(Topology::Single, &[]);
    let mut variants = Vec::from(StandbyShape::ALL.map(|shape| single.with_standby(Some(shape))));
    variants.extend([
        Variant::new(Topology::Quorum, &[Fault::Migration]).with_standby(None),
        Variant::new(Topology::QuorumGroup, &[]).with_standby(None),
        Variant::new(Topology::Cluster, &[]).with_standby(None),
        Variant::new(Topology::Quorum, &[]).with_standby(None),
    ]);
    for_each_variant(&variants, 0..1, check);
}

#[test]
fn a_seed_reproduces_every_byte() {
    let variants =
        [Variant::new(Topology::Replicas, &[]).with_feed(), Variant::new(Topology::Quorum, &[])];
    for_each_variant(&variants, 0..1, |variant, seed| {
        let first = run(variant, seed);
        // Another thread has other addresses, and other seeds in the standard hash tables.
        let second = std::thread::scope(|scope| scope.spawn(|| run(variant, seed)).join());
        assert_eq!(second.expect("no panic").digest, first.digest);
        assert!(first.acknowledged > 20, "the run has done too little");
    });

    let single = Variant::new(Topology::Single, &[]);
    assert_ne!(run(single, 1).digest, run(single, 2).digest);
}
