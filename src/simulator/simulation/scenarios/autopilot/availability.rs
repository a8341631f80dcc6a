//! Availability during one fault that lasts or flaps: each slot must accept writes for at least 90%
//! of ten minutes, with a node timeout of 5 seconds.
//!
//! The variants are each deployment with each fault, lasting and flapping. The seed chooses the
//! rhythm of a fault that flaps. By default, the runs are short. This command runs the ten minutes:
//!
//! ```text
//! FULL_LENGTH=1 cargo test-long lasting_or_flapping -- --nocapture
//! ```

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, Crash, HostId, Suspended};

use super::super::{Scenario, TIMEOUT};
use super::directives;
use crate::simulation::availability::{self, ServiceRecord, key_of_shard};
use crate::simulation::faults::Fault;
use crate::simulation::{PORT, for_each_variant, ms};

const ZONES: usize = 3;
const MAJORITY: &str = "min-replicas-to-ack majority";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deployment {
    /// A failover group of three nodes with a quorum.
    Group,
    /// Three shards of two nodes, without seeds and without a quorum.
    Plain,
    /// Three shards of two nodes in three zones, with seeds.
    Zones,
    /// Three shards of three nodes in three zones, with seeds and a quorum.
    QuorumZones,
}

const DEPLOYMENTS: [Deployment; 4] =
    [Deployment::Group, Deployment::Plain, Deployment::Zones, Deployment::QuorumZones];
const FAULTS: [Fault; 8] = [
    Fault::Firewall,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::FullDisk,
    Fault::FailingDisk,
    Fault::Isolation,
    Fault::Pause,
    Fault::Kill,
];

#[derive(Clone, Copy, Debug)]
struct Trial {
    deployment: Deployment,
    fault: Fault,
    flaps: bool,
    timeout: Duration,
    /// The length of the run, and the downtime that is allowed in it, in node timeouts.
    timeouts: (u32, u32),
}

impl Trial {
    fn new(deployment: Deployment, fault: Fault, flaps: bool) -> Trial {
        if std::env::var_os("FULL_LENGTH").is_some() {
            return Trial { deployment, fault, flaps, timeout: ms(5000), timeouts: (120, 12) };
        }

        // The latency of the slow disk is a share of the node timeout. A node that is slow only now
        // and then counts as unsteady, but only waits of at least 500 ms count toward that.
        let timeout = if fault == Fault::SlowDisk && flaps { 2 * TIMEOUT } else { TIMEOUT };
        Trial { deployment, fault, flaps, timeout, timeouts: (24, 10) }
    }

    fn all() -> Vec<Trial> {
        let mut trials = Vec::new();
        for deployment in DEPLOYMENTS {
            for fault in FAULTS {
                trials.extend([false, true].map(|flaps| Trial::new(deployment, fault, flaps)));
            }
        }
        trials
    }

    fn start(self, seed: u64) -> Scenario {
        let timeout = format!("cluster-node-timeout {}", self.timeout.as_millis());
        let (replicas, quorum) = match self.deployment {
            Deployment::Plain => {
                return Scenario::formed(seed, 3, 1, &format!("{timeout}\nappendfsync everysec"));
            }
            Deployment::Group => {
                let directives = format!("cluster-enabled no\n{timeout}\n{MAJORITY}");
                let scenario = Scenario::new(seed, 3, &directives);
                scenario.start_group();
                scenario.wait_until_settled(1);
                return scenario;
            }
            Deployment::Zones => (1, ""),
            Deployment::QuorumZones => (2, MAJORITY),
        };

        let scenario = Scenario::new(seed, 0, "");
        let count = 3 * (1 + replicas);
        let common = directives(count, replicas, 0);
        for zone in (0..ZONES).cycle().take(count) {
            scenario.launch(&format!("{common}{timeout}\n{quorum}\navailability-zone z{zone}"));
        }
        scenario.wait_until_settled(3);
        scenario
    }

    /// The nodes on the machine of the first primary.
    fn victims(self, scenario: &Scenario) -> Vec<HostId> {
        let primary = scenario.primaries()[0];
        match self.deployment {
            Deployment::Group | Deployment::Plain => vec![primary],
            _ => (0..scenario.count()).filter(|node| node % ZONES == primary % ZONES).collect(),
        }
    }

    /// How long the fault is present, and how long it is absent afterwards.
    fn rhythm(self, scenario: &Scenario) -> (Duration, Duration) {
        if !self.flaps {
            return (self.timeout * self.timeouts.0, Duration::ZERO);
        }
        // These faults go unnoticed if they end within the node timeout (`guide/guarantees.md`).
        let needs_timeout = matches!(self.fault, Fault::Firewall | Fault::Kill);
        let present = [2.0, 4.0, 0.7][scenario.below(if needs_timeout { 2 } else { 3 })];
        let absent = [0.7, 3.0, 10.0, 20.0][scenario.below(4)];
        (self.timeout.mul_f64(present), self.timeout.mul_f64(absent))
    }

    fn begin_fault(self, scenario: &Scenario, victims: &[HostId]) {
        simulated::trace(format_args!("!! {:?} of the nodes {victims:?}", self.fault));
        if self.fault == Fault::Isolation {
            return scenario.isolate(victims);
        }
        for &node in victims {
            match self.fault {
                Fault::HungDisk => simulated::suspend(node, Suspended::Workers),
                Fault::Pause => simulated::suspend(node, Suspended::All),
                Fault::Kill => scenario.stop(node, Crash::Kill),
                fault => simulated::host(node, |host| match fault {
                    Fault::Firewall => host.blocked_port = Some(PORT),
                    Fault::SlowDisk => host.disk_latency = self.timeout * 2 / 5,
                    Fault::FullDisk => host.disk.capacity = Some(0),
                    Fault::FailingDisk => host.disk.is_failing = true,
                    _ => unreachable!("{fault:?} is not in FAULTS"),
                }),
            }
        }
    }

    /// Injects the fault for the length of the run, and returns what the clients have seen.
    fn run(self, scenario: &Scenario) -> Vec<ServiceRecord> {
        let victims = self.victims(scenario);
        let time = self.timeout * self.timeouts.0;
        let end = simulated::now() + time;
        let records = scenario.begin_measurement(self.timeout, time);

        let (present, absent) = self.rhythm(scenario);
        print!(
            "{:?}, {:?} for {present:?}, then none for {absent:?}: ",
            self.deployment, self.fault
        );
        while simulated::now() < end {
            self.begin_fault(scenario, &victims);
            scenario.run_for(present.min(end.saturating_sub(simulated::now())));
            scenario.repair_machines();
            scenario.run_for(absent.min(end.saturating_sub(simulated::now())));
        }
        scenario.wait_for_tasks();
        records.take()
    }
}

impl Scenario {
    /// Starts a client for each shard. Their records are complete once the tasks have ended.
    pub(super) fn begin_measurement(
        &self,
        timeout: Duration,
        time: Duration,
    ) -> Rc<RefCell<Vec<ServiceRecord>>> {
        let key_of = |node| self.cluster(node, key_of_shard);
        let keys = self.primaries().into_iter().filter_map(key_of).collect();
        let records = Rc::new(RefCell::new(Vec::new()));
        let result = Rc::clone(&records);
        let nodes = self.nodes.clone();
        self.begin(async move {
            result.replace(availability::measure(&nodes, keys, timeout, time).await);
        });
        records
    }

    /// Like [`Scenario::repair`], but also repairs the disks and opens the firewalls.
    pub(super) fn repair_machines(&self) {
        for node in 0..self.count() {
            simulated::host(node, |host| {
                host.disk.repair();
                host.disk_latency = Duration::ZERO;
                host.blocked_port = None;
            });
        }
        self.repair();
    }
}

#[test]
fn each_slot_is_served_during_a_lasting_or_flapping_fault() {
    for_each_variant(&Trial::all(), 0..1, |trial, seed| {
        let scenario = trial.start(seed);
        let records = trial.run(&scenario);

        let outages = records.iter().map(|record| record.outages(trial.timeout / 5));
        let worst = outages.max_by_key(|outages| outages.iter().sum::<Duration>()).unwrap();
        let downtime: Duration = worst.iter().sum();
        let (timeouts, allowed) = trial.timeouts;
        let served = 100.0 * (1.0 - downtime.div_duration_f64(trial.timeout * timeouts));
        println!("{served:.1}% served");

        assert!(downtime <= trial.timeout * allowed, "outages: {worst:.1?}");
        for record in records {
            assert_eq!(record.unexplained, None, "no health issue for the key {}", record.key);
        }
    });
}
