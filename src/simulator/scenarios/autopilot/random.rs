//! Three nodes become many and then six, while nodes crash and the network splits. `NODES=30` in
//! the environment chooses how many.

use std::time::Duration;

use super::directives;
use crate::cluster::Cluster;
use crate::io::simulated::net;
use crate::io::simulated::{self, HostId};
use crate::keyspace::Slot;
use crate::simulator::history::Anomaly;
use crate::simulator::scenarios::{Scenario, TIMEOUT};
use crate::simulator::{ask, for_each_seed, healing, ms, sleep};

const KEYS: usize = 3000;
const FIRST: usize = 3;
const LAST: usize = 6;

/// What the seed decides.
#[derive(Clone, Copy, Debug)]
struct Shape {
    replicas: usize,
    acks: usize,
    zones: usize,
}

impl Scenario {
    /// Crashes nodes and splits the network for some time. Afterwards all nodes run again.
    fn disturb(&self, time: Duration, may_lose_volume: bool) {
        let (end, mut may_lose_volume) = (simulated::now() + time, may_lose_volume);
        while simulated::now() < end {
            let node = self.below(self.count());
            match self.below(12) {
                0 if self.is_running(node) => self.stop(node, self.any_crash()),
                1 | 2 => self.crash_within(node, 60, self.any_crash()),
                3 => self.split(),
                4 | 5 => net::repair_all(),
                6 if may_lose_volume
                    && self.members().contains(&node)
                    && !self.cluster(node, Cluster::is_leaving_cluster) =>
                {
                    self.lose_volume(node);
                    may_lose_volume = false;
                }
                _ => (0..self.count())
                    .filter(|&it| self.has_ended(it))
                    .take(1)
                    .for_each(|it| self.start(it)),
            }
            self.run_up_to([ms(20), TIMEOUT / 2, TIMEOUT][self.below(3)]);
            self.assert_one_cluster();
        }
        self.repair();
    }

    fn split(&self) {
        let part = [2, 4, self.count()][self.below(3)];
        let (some, others): (Vec<HostId>, Vec<HostId>) =
            (0..self.count()).partition(|_| self.one_in(part));
        self.cut(&some, &others);
        if !self.one_in(4) {
            self.cut(&others, &some);
        }
    }

    fn launch_in_zones(&self, count: usize, shape: Shape) {
        for _ in 0..count {
            let mut lines =
                directives(FIRST, shape.replicas, shape.acks) + "cluster-auto-balance yes\n";
            if shape.zones > 0 {
                lines += &format!("availability-zone zone-{}\n", self.count() % shape.zones);
            }
            self.launch(&lines);
            self.run_up_to(ms(100));
        }
    }

    fn begin_leaving(&self, node: HostId) {
        self.begin(async move {
            let is_accepted = |reply: crate::simulator::Reply| {
                !reply.is_error() || reply.to_string().contains("not in a cluster")
            };
            while !ask(node, "CLUSTER LEAVE").await.is_ok_and(is_accepted) {
                sleep(ms(300)).await;
            }
        });
    }

    /// Lets the cluster come to rest with `shards` shards, and checks its balance. Returns the
    /// bytes of all finished moves, in keys.
    fn check_rest(&self, shards: usize) -> usize {
        self.wait_for_tasks();
        self.wait_until_settled(shards);
        self.run_for(4 * TIMEOUT);
        self.wait_until_settled(shards);
        self.assert_one_cluster();
        self.assert_even();
        let moved = self.moved_slots();
        self.run_for(5 * TIMEOUT);
        assert_eq!(self.moved_slots().len(), moved.len(), "slots move after the end");
        let mut keys = vec![0; crate::base::limits::SLOTS];
        (0..KEYS)
            .for_each(|it| keys[usize::from(Slot::of_key(format!("key{it}").as_bytes()).0)] += 1);
        moved.into_iter().map(|slot| keys[usize::from(slot)]).sum()
    }
}

#[test]
fn three_nodes_become_many_and_then_six() {
    let most: usize = std::env::var("NODES").map_or(9, |text| text.parse().expect("a number"));
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::new(seed, 0, "");
        let (replicas, zones) = ([2, 2, 1][seed as usize % 3], [3, 0, 2][scenario.below(3)]);
        let shape = Shape { replicas, acks: usize::from(seed % 4 != 3), zones };
        simulated::trace(format_args!("!! {shape:?}"));
        let shards = |nodes: usize| nodes / (1 + replicas);
        scenario.launch_in_zones(FIRST, shape);
        scenario.disturb(3 * TIMEOUT, false);
        scenario.wait_until_settled(1);
        scenario.fill("key", KEYS);
        // A replica in a shard without members needs a moment for the keys.
        scenario.run_for(TIMEOUT);

        scenario.launch_in_zones(most - FIRST, shape);
        scenario.begin_client(10 * TIMEOUT);
        scenario.disturb(scenario.below(most) as u32 * TIMEOUT, replicas == 2 && shape.acks > 0);
        scenario.check_rest(shards(most));

        (LAST..most).for_each(|node| scenario.begin_leaving(node));
        scenario.begin_client(10 * TIMEOUT);
        scenario.disturb(scenario.below(most) as u32 * TIMEOUT, false);
        let moved = scenario.check_rest(shards(LAST));
        assert_eq!(scenario.members(), Vec::from_iter(0..LAST));

        let least = KEYS * (2 * shards(most) - shards(FIRST) - shards(LAST)) / shards(most);
        println!(
            "seed {seed}: {shape:?} moves {:.2} of the least bytes",
            moved as f64 / least as f64
        );
        assert!(moved * 5 <= least * 6, "{moved} keys have moved, and {least} had to");
        judge(&scenario, shape);
    });
}

fn judge(scenario: &Scenario, shape: Shape) {
    (LAST..scenario.count()).for_each(|node| simulated::host(node, |it| it.is_in_service = false));
    scenario.converge();
    let (mut client, history) = (scenario.client(), scenario.history.clone());
    let mut findings =
        scenario.block_on(async move { healing::judge(&mut client, &history).await });
    let is_promised = |anomaly| {
        !matches!(anomaly, Anomaly::LostWrite | Anomaly::VanishedWrite | Anomaly::StaleRead)
    };
    findings.retain(|finding| shape.acks > 0 || is_promised(finding.anomaly));
    assert!(findings.is_empty(), "{findings:#?}");
    assert!(scenario.count_keys("key") == KEYS || shape.acks == 0);
}
