//! Two of a shard's three machines start their nodes before their volumes are mounted. The third
//! has missed the last write.

use base::io::simulated::disk::Volume;
use base::io::simulated::{self, Crash, HostId};

use super::super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT};
use super::SLOT;
use crate::simulation::{combinations, for_each_seed, for_each_variant};

const WAITS: &str = "send CLUSTER FAILOVER FORCE to this node";
const VALUE: &str = "the-last-write";

/// The node that has its volume, and the other two with the volumes that they lack.
type Outage = (HostId, Vec<(HostId, Volume)>);

impl Scenario {
    /// With `is_cut_off`, the third node keeps running, and is the former primary.
    fn boot_without_two_volumes(&self, is_cut_off: bool) -> Outage {
        let primary = self.owner(SLOT).unwrap();
        let shard = self.shard_of(SLOT);
        let early = *shard.iter().find(|&&node| (node == primary) == is_cut_off).unwrap();
        let late: Vec<HostId> = shard.into_iter().filter(|&node| node != early).collect();
        self.order(primary, "SET {b}first 1");
        self.run_for(TIMEOUT / 2);

        if is_cut_off {
            self.isolate(&[early]);
        } else {
            self.stop(early, Crash::PowerLoss);
        }
        let writes =
            |&node: &HostId| self.try_call(node, &format!("SET {{b}}second {VALUE}")).is_some();
        self.run_until("the last write", MAX_WAIT, || late.iter().any(writes));

        let take_volume = |node| {
            self.stop(node, Crash::PowerLoss);
            (node, simulated::host(node, |host| std::mem::take(&mut host.disk)))
        };
        let volumes = late.into_iter().map(take_volume).collect();
        self.repair();
        (early, volumes)
    }

    fn mount(&self, volumes: Vec<(HostId, Volume)>) {
        for (node, volume) in volumes {
            self.stop(node, Crash::Kill);
            simulated::host(node, |host| host.disk = volume);
        }
        self.repair();
    }

    /// The value of a key in the first shard, once a node serves it.
    fn served(&self, key: &str) -> String {
        let mut value = None;
        self.run_until("a read", MAX_WAIT, || {
            let read = |node| self.try_call(node, &format!("GET {key}"));
            value = self.running().into_iter().find_map(read);
            value.is_some()
        });
        value.unwrap().to_string()
    }
}

#[test]
fn a_shard_waits_for_its_volumes() {
    for_each_variant(&combinations(&[false, true], &[1, 3]), 0..1, |(is_cut_off, shards), seed| {
        let scenario = Scenario::bootstrapped(seed, shards, 2, QUORUM);
        let (early, volumes) = scenario.boot_without_two_volumes(is_cut_off);

        scenario.run_for(10 * TIMEOUT);
        assert_eq!(scenario.try_call(early, "GET {b}second"), None);
        assert!(scenario.warns(early, WAITS), "{}", scenario.statuses());

        scenario.mount(volumes);
        assert_eq!(scenario.served("{b}second"), VALUE);
        scenario.wait_for_write();
        scenario.run_for(TIMEOUT);
        assert!(!scenario.warns(early, WAITS));
        scenario.assert_no_loss_reported();
    });
}

#[test]
fn a_shard_that_goes_on_without_its_volumes_reports_the_loss_and_keeps_the_files() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Decision {
        ForceFailover,
        Forget,
        AllowElection,
    }

    let variants = [
        (1, false, Decision::ForceFailover),
        (3, true, Decision::ForceFailover),
        (3, false, Decision::Forget),
        (1, true, Decision::Forget),
        (1, false, Decision::AllowElection),
        (1, true, Decision::AllowElection),
    ];
    for_each_variant(&variants, 0..1, |(shards, is_cut_off, decision), seed| {
        let scenario = Scenario::bootstrapped(seed, shards, 2, QUORUM);
        let ids: Vec<_> = (0..scenario.count()).map(|node| scenario.id(node)).collect();
        let (early, volumes) = scenario.boot_without_two_volumes(is_cut_off);
        let late: Vec<HostId> = volumes.iter().map(|&(node, _)| node).collect();
        scenario.run_until("the health issue", MAX_WAIT, || scenario.warns(early, WAITS));

        match decision {
            Decision::ForceFailover => scenario.order(early, "CLUSTER FAILOVER FORCE"),
            Decision::Forget => {
                for &node in &late {
                    scenario.call(early, &format!("CLUSTER FORGET {}", ids[node]));
                }
            }
            Decision::AllowElection => {
                scenario.order(early, "CONFIG SET cluster-allow-unproven-election yes")
            }
        }
        scenario.wait_for_write();
        assert_eq!(scenario.served("{b}first"), "1");
        scenario.wait_for_loss("became primary without proof");

        // The new members go away with their directories, which takes a second decision.
        scenario.order(early, "CONFIG SET cluster-allow-unproven-election yes");
        scenario.mount(volumes);
        scenario.wait_for_write();
        scenario.run_until("the old files are set aside", MAX_WAIT, || {
            late.iter().any(|&node| scenario.has_set_aside(node, VALUE))
        });
        scenario.wait_until_settled(shards);
        assert!(scenario.has_logged("(possible-loss) are set aside"));
        scenario.acknowledge_after_restarts("became primary without proof");
    });
}

#[test]
fn a_shard_without_persistence_does_not_wait() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 2, &format!("{QUORUM}\nappendonly no"));
        scenario.boot_without_two_volumes(true);
        scenario.wait_for_write();
        scenario.wait_for_loss("became primary without proof");
    });
}

#[test]
fn a_lost_shard_that_returns_keeps_its_files() {
    for_each_variant(&[0, 1], 0..1, |replicas, seed| {
        let scenario = Scenario::bootstrapped(seed, 3, replicas, "");
        let shard = scenario.shard_of(SLOT);
        scenario.order(scenario.owner(SLOT).unwrap(), &format!("SET {{b}}second {VALUE}"));
        scenario.run_for(TIMEOUT / 2);
        for &node in &shard {
            scenario.stop(node, Crash::PowerLoss);
        }

        scenario.run_for(3 * TIMEOUT);
        scenario.order(scenario.primaries()[0], "CLUSTER AUTOPILOT REPLACE-LOST");
        scenario.wait_for_loss("took over the slots of a lost shard");

        scenario.repair();
        scenario.run_until("the old files are set aside", MAX_WAIT, || {
            shard.iter().any(|&node| scenario.has_set_aside(node, VALUE))
        });
    });
}

/// The primary and one replica keep committing, so the primary knows that it has all writes.
#[test]
fn a_primary_that_keeps_its_lease_replaces_lost_members_by_itself() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::bootstrapped(seed, 1, 4, QUORUM);
        let lost: Vec<HostId> = (0..5).filter(|&node| !scenario.is_primary(node)).take(2).collect();
        for &node in &lost {
            scenario.lose_volume(node);
        }
        scenario.repair();
        scenario.wait_until_settled(1);
        scenario.assert_no_loss_reported();
    });
}
