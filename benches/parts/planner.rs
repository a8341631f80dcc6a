//! The event-loop iterations (*turns*) of the planner in a cluster of 1,000 shards with 3,000
//! nodes. The planner is the real state machine of the cluster. So are the other nodes, but they
//! know only the planner and their primary, and ignore orders. A turn counts with its CPU time,
//! without the system calls for its packets. The exit code is 1 if a turn takes more than 10 ms.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::rng::Rng;
use bench::{Options, Result, Subcommand, figure, print_head, print_row};
use bytes::Bytes;
use cluster::autopilot::{self, Autopilot, NodeFacts, SlotMeasurement};
use cluster::planner::SlotUse;
use cluster::{Cluster, ClusterAction, ClusterSettings, LinkId, Seed};
use rustix::time::{ClockId, clock_gettime};

use crate::founding::{IP, START_MS, env, founder, node_at, settings, slots_of};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "planner",
    about: "The turns of the planner of 1,000 shards. None may take more than 10 ms.",
    options: &[],
    run,
};

const SHARDS: usize = 1000;
const SIZE: usize = 3;
const LIMIT: Duration = Duration::from_millis(10);
/// The planner reads this many packets in a turn.
const PACKETS_PER_TURN: usize = 64;
const BEGIN_MS: u64 = 2000;
/// No ping is due before this time.
const END_MS: u64 = 7400;
/// Each turn counts with the shortest of its times in these runs, which are all alike.
const RUNS: usize = 3;

/// Node `n` is in shard `n % SHARDS`, and spares follow. The first nodes are the primaries.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    /// The last shards have no slots.
    empty_shards: usize,
    /// The last replicas are spares instead.
    missing_replicas: usize,
    spares: usize,
    /// The nodes of the last shards leave.
    leaving_shards: usize,
    zone: fn(usize) -> usize,
    /// The bytes in each slot of a shard.
    bytes: fn(usize) -> u64,
}

const EVEN: Case = Case {
    name: "even, 3 zones",
    empty_shards: 0,
    missing_replicas: 0,
    spares: 0,
    leaving_shards: 0,
    zone: |node| (node % SHARDS + node / SHARDS) % 3,
    bytes: |_| 1 << 20,
};

const CASES: [Case; 12] = [
    EVEN,
    Case { name: "even, one host", zone: |_| 0, ..EVEN },
    Case { name: "3 spares", spares: 3, ..EVEN },
    Case { name: "300 spares, 3,300 hosts", spares: 300, zone: |node| node, ..EVEN },
    Case { name: "1,000 replicas missing", missing_replicas: 1000, zone: |node| node, ..EVEN },
    Case { name: "1 new shard", empty_shards: 1, ..EVEN },
    Case { name: "100 new shards", empty_shards: 100, ..EVEN },
    Case { name: "100 shards leave", leaving_shards: 100, ..EVEN },
    Case { name: "skewed bytes", bytes: |shard| (1 + shard as u64 % 10).pow(2) << 20, ..EVEN },
    Case { name: "primaries in one zone", zone: |node| node / SHARDS, ..EVEN },
    Case { name: "a host for each shard", zone: |node| node % SHARDS, ..EVEN },
    Case {
        name: "half in one zone",
        zone: |node| if node < 2 * SHARDS { 0 } else { node },
        ..EVEN
    },
];

/// The planner is node 0.
struct Run {
    case: Case,
    nodes: Vec<Cluster>,
    autopilots: Vec<Autopilot>,
    time_ms: u64,
    /// For each link of the planner: the other node, and its name for the link.
    peers: BTreeMap<LinkId, (usize, LinkId)>,
    inbox: VecDeque<(LinkId, Bytes)>,
    /// The time of each turn, and the number of packets that it has sent.
    turns: Vec<(Duration, usize)>,
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("a positive time")
}

fn found(case: Case) -> Vec<Cluster> {
    let new = |seed| Cluster::new(settings(0), Rng::seeded(seed as u64), START_MS);
    let mut nodes: Vec<Cluster> = (0..SHARDS * SIZE + case.spares).map(new).collect();
    let lowest = (0..nodes.len()).min_by_key(|&node| nodes[node].me().id).expect("nodes");
    nodes.swap(0, lowest);
    let mut founders = Vec::new();
    for (at, node) in nodes.iter_mut().enumerate() {
        let mut own_settings = settings(at);
        own_settings.for_clients.zone = format!("zone-{}", (case.zone)(at)).into();
        own_settings.seeds = vec![Seed { host: "seeds".into(), bus_port: 1 }];
        node.configure(own_settings);
        let is_replica = (SHARDS..SHARDS * SIZE - case.missing_replicas).contains(&at);
        let slots = slots_of(at, SHARDS - case.empty_shards);
        founders.push(founder(node, slots, is_replica.then_some(at % SHARDS)));
    }
    nodes[0].bootstrap(&founders, START_MS);
    for (at, node) in nodes.iter_mut().enumerate().skip(1) {
        let mut known = vec![founders[0].clone()];
        let primary = founders[at].replica_of;
        known.extend(primary.filter(|&it| it > 0).map(|it| founders[it].clone()));
        let replica_of = primary.map(|_| known.len() - 1);
        known.push(founder(node, founders[at].slots.clone(), replica_of));
        node.bootstrap(&known, START_MS);
        if at % SHARDS >= SHARDS - case.leaving_shards {
            node.peers_mut().set_leaving_cluster(true);
        }
    }
    nodes
}

impl Run {
    fn new(case: Case) -> Run {
        let (peers, inbox, turns) = Default::default();
        let mut nodes = found(case);
        let directives =
            autopilot::AutopilotSettings { replicas_per_shard: SIZE - 1, ..Default::default() };
        let start = |node| Autopilot::start(node, directives, Rng::seeded(1)).expect("no state");
        let autopilots = nodes.iter_mut().map(start).collect();
        let mut run = Run { case, nodes, autopilots, time_ms: 0, peers, inbox, turns };
        let usual = run.nodes[0].settings().clone();
        run.nodes[0].configure(ClusterSettings { gossip_percent: 0, ..usual.clone() });
        run.run_until(BEGIN_MS);
        run.nodes[0].configure(usual);
        run.turns.clear();
        run.autopilots[0].set_balancing(true, &mut run.nodes[0], env(BEGIN_MS, 1));
        run.run_until(END_MS);
        assert_eq!(run.nodes[0].peers().stats.malformed, 0);
        run
    }

    fn run_until(&mut self, end_ms: u64) {
        while self.time_ms < end_ms {
            self.time_ms += 100;
            self.turn(true);
            while !self.inbox.is_empty()
                || self.nodes[0].has_work()
                || self.autopilots[0].has_work()
            {
                self.turn(false);
            }
        }
    }

    fn turn(&mut self, has_cron: bool) {
        let (planner, env) = (&mut self.nodes[0], env(self.time_ms, 1));
        let autopilot = &mut self.autopilots[0];
        let began = processor_time();
        for (link, packet) in self.inbox.drain(..PACKETS_PER_TURN.min(self.inbox.len())) {
            planner.receive(link, &packet, env);
            autopilot.take_notices(planner, env);
        }
        if has_cron {
            planner.cron(env);
            autopilot.cron(false, planner, env);
        }
        autopilot.poll(planner, env);
        planner.before_sleep(env);
        let actions = planner.take_actions();
        let packets = actions.iter().filter(|it| matches!(it, ClusterAction::Send { .. })).count();
        self.turns.push((processor_time() - began, packets));
        actions.into_iter().for_each(|action| self.act(action));
        self.report(0);
    }

    fn act(&mut self, action: ClusterAction) {
        let env = env(self.time_ms, 1);
        match action {
            ClusterAction::Connect { link, port, .. } => {
                let theirs =
                    self.nodes[node_at(port)].peers_mut().link_accepted(IP, IP, env.now_ms);
                self.peers.insert(link, (node_at(port), theirs));
                self.nodes[0]
                    .with_peers(|peers, cx| peers.on_connected(link, IP, IP, env.now_ms, cx.out));
            }
            ClusterAction::Send { link, packet, .. } => {
                let (node, theirs) = self.peers[&link];
                self.nodes[node].receive(theirs, &packet, env);
                self.report(node);
                for action in self.nodes[node].take_actions() {
                    if let ClusterAction::Send { packet, .. } = action {
                        self.inbox.push_back((link, packet));
                    }
                }
            }
            ClusterAction::Save { .. } => self.nodes[0].note_saved(true, env.now_ms),
            _ => {}
        }
    }

    /// Lets a node answer the questions that it has got.
    fn report(&mut self, node: usize) {
        let (cluster, autopilot) = (&mut self.nodes[node], &mut self.autopilots[node]);
        let (bytes, env) = ((self.case.bytes)(node), env(self.time_ms, 1));
        autopilot.take_notices(cluster, env);
        for action in autopilot.take_actions() {
            let autopilot::AutopilotAction::Report { to, question } = action else { continue };
            let measured =
                cluster.moves().claimed_by(cluster.myself()).map(|slots| SlotMeasurement {
                    slots: slots.iter().map(|slot| SlotUse { slot, bytes, load: 10 }).collect(),
                    ..SlotMeasurement::default()
                });
            let facts = NodeFacts { is_linked: true, measured, ..NodeFacts::default() };
            autopilot.report(to, question, facts, cluster, env);
            autopilot.take_notices(cluster, env);
        }
    }
}

fn run(options: &Options) -> Result {
    print_head("longest turn", &["ms", "most packets", "last event"]);
    let mut longest = Duration::ZERO;
    for case in CASES.into_iter().filter(|case| options.wants(case.name)) {
        let Run { mut turns, autopilots, .. } = Run::new(case);
        for _ in 1..RUNS {
            turns.iter_mut().zip(Run::new(case).turns).for_each(|(old, new)| *old = new.min(*old));
        }
        let time = turns.iter().map(|turn| turn.0).max().expect("turns");
        let packets = turns.iter().map(|turn| turn.1).max().expect("turns");
        let event = autopilots[0].events().next_back().map_or("", |event| &event.text);
        let ms = figure(time.as_secs_f64() * 1e3);
        print_row(case.name, &[ms, packets.to_string(), format!("{event:.100}")]);
        longest = longest.max(time);
    }
    if longest <= LIMIT { Ok(()) } else { Err("a turn is too long".into()) }
}
