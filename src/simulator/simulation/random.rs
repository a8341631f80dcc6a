//! Randomized runs. The seed determines the [`Plan`] and every later decision. A run has five
//! phases:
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
use super::change_feed::{FeedPlan, FeedReaders};
use super::faults::{Fault, FaultInjector};
use super::history::{Anomaly, Finding, Outcome};
use super::invariants::InvariantChecker;
use super::listeners::Listeners;
use super::plan::{Plan, Topology, pick};
use super::platform::Platform;
use super::searches::Searches;
use super::workload::{Client, History};
use super::{
    Nodes, Simulation, for_each_seed, healing, losses, ms, operator, service, sleep, spawn,
};

/// How long clients run and faults are injected, in node timeouts.
const RUN_TIMEOUTS: u32 = 20;
/// How long faults are injected while the cluster bootstraps, in node timeouts.
const BOOTSTRAP_TIMEOUTS: u32 = 3;
const CLIENTS: u64 = 3;
/// The last of this many seeds gives a cluster `cluster-databases 0`.
const UNSHARDED_EVERY: u64 = 7;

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

fn run(topology: Topology, wanted: &[Fault], seed: u64) -> Report {
    run_with_feed(topology, wanted, FeedPlan::choose(seed), seed)
}

fn run_with_feed(
    topology: Topology,
    wanted: &[Fault],
    feed: Option<FeedPlan>,
    seed: u64,
) -> Report {
    let _simulation = Simulation::new(seed);
    let mut rng = Rng::seeded(!seed);
    let mut plan = Plan::new(topology, wanted, &mut rng);
    // Without the autopilot, the operator finds the first shard by slot 0, so that cannot move.
    plan.is_unsharded = seed % UNSHARDED_EVERY == UNSHARDED_EVERY - 1
        && plan.autopilot.is_some()
        && !topology.is_group();
    plan.feed = feed;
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

fn check(topology: Topology, wanted: &[Fault], seed: u64) {
    check_with_feed(topology, wanted, FeedPlan::choose(seed), seed);
}

fn check_with_feed(topology: Topology, wanted: &[Fault], feed: Option<FeedPlan>, seed: u64) {
    let Report { findings, acknowledged, .. } = run_with_feed(topology, wanted, feed, seed);
    let line = |finding: &Finding| format!("\n  {:?}: {}", finding.anomaly, finding.evidence);
    let lines: String = findings.iter().map(line).collect();
    assert!(findings.is_empty(), "{topology:?} {seed}, {acknowledged} acknowledged:{lines}");
}

#[test]
fn single() {
    for_each_seed(0..8, |seed| check(Topology::Single, &[], seed));
}

#[test]
fn replicas() {
    for_each_seed(0..6, |seed| check(Topology::Replicas, &[], seed));
}

#[test]
fn cluster() {
    for_each_seed(1..2, |seed| check(Topology::Cluster, &[], seed));
}

#[test]
fn quorum() {
    for_each_seed(1..2, |seed| check(Topology::Quorum, &[], seed));
}

/// Every fourth group has no `min-replicas-to-ack`.
#[test]
fn groups() {
    for_each_seed(1..3, |seed| {
        check(if seed % 4 == 1 { Topology::Group } else { Topology::QuorumGroup }, &[], seed);
    });
}

/// Every fourth cluster has no `min-replicas-to-ack`.
#[test]
fn migrations() {
    for_each_seed(1..3, |seed| {
        let topology = if seed % 4 == 1 { Topology::Cluster } else { Topology::Quorum };
        check(topology, &[Fault::Migration; 2], seed);
    });
}

/// Database 0 is unsharded, and moves from shard to shard.
#[test]
fn unsharded() {
    for_each_seed(0..1, |seed| {
        check(Topology::Quorum, &[Fault::Kill], (seed + 1) * UNSHARDED_EVERY - 1)
    });
}

/// The files of one member are corrupted again and again, in addition to the other faults.
#[test]
fn corruption() {
    for_each_seed(0..1, |seed| {
        let topology = if seed % 2 == 0 { Topology::QuorumGroup } else { Topology::Quorum };
        check(topology, &[Fault::BitFlips; 2], seed);
    });
}

/// A shard gives away its last slot and later receives slots again.
#[test]
fn scaling() {
    for_each_seed(0..2, |seed| {
        let topology = if seed % 4 == 1 { Topology::Cluster } else { Topology::Quorum };
        check(topology, &[Fault::Scale], seed);
    });
}

/// The autopilot adds a shard or a spare, and removes it again. In every third run, it also
/// completes half-moved slots.
#[test]
fn resizing() {
    for_each_seed(1..2, |seed| {
        let topology = if seed % 4 == 1 { Topology::Cluster } else { Topology::Quorum };
        let work = [Fault::Resize, Fault::HalfReshard];
        check(topology, if seed % 3 == 0 { &work } else { &work[..1] }, seed);
    });
}

/// Machines boot without their volumes. A write may only be lost if a health issue says so.
#[test]
fn absent_volumes() {
    for_each_seed(0..1, |seed| {
        use Topology::{Cluster, Quorum, QuorumGroup};
        let topology = [QuorumGroup, Quorum, Quorum, Cluster][seed as usize % 4];
        check(topology, &[Fault::AbsentVolume; 2], seed);
    });
}

/// Two followers maintain a standby of another shape, which is promoted at the end.
#[test]
fn standby() {
    for_each_seed(0..1, |seed| {
        let (topology, wanted): (_, &[Fault]) = match seed % 5 {
            0 => (Topology::Single, &[]),
            1 => (Topology::Quorum, &[Fault::Migration]),
            2 => (Topology::QuorumGroup, &[]),
            3 => (Topology::Cluster, &[]),
            _ => (Topology::Quorum, &[]),
        };
        check_with_feed(topology, wanted, Some(FeedPlan::with_standby(seed)), seed);
    });
}

#[test]
fn a_seed_reproduces_every_byte() {
    for_each_seed(1..2, |seed| {
        for topology in [Topology::Replicas, Topology::Quorum] {
            let first = run(topology, &[], seed);
            // Another thread has other addresses, and other seeds in the standard hash tables.
            let second =
                std::thread::scope(|scope| scope.spawn(|| run(topology, &[], seed)).join());
            assert_eq!(second.expect("no panic").digest, first.digest, "{topology:?}");
            assert!(first.acknowledged > 20, "{topology:?}: the run has done too little");
        }
        assert_ne!(
            run(Topology::Single, &[], seed).digest,
            run(Topology::Single, &[], seed + 1).digest
        );
    });
}
