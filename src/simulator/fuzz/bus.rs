//! The cluster bus and nodes.conf. Whatever a node receives or reads, it must uphold the invariants
//! of `Cluster::check`, send only valid packets, and be able to restart from every file it writes.

use std::sync::LazyLock;

use base::rng::Rng;
use base::slots::SLOT_BYTES;
use cluster::autopilot::{self, Autopilot, NodeFacts, SlotMeasurement};
use cluster::entries::EntrySource;
use cluster::samples::{
    ENTRIES, IP, MESSAGES, START_MS, after, alone, bootstrap, bootstrap_roles, bootstrapped,
    restart,
};
use cluster::wire::{GOSSIP_BYTES, Packet, PacketBody, PacketHeader, decode, encode, encoded_len};
use cluster::{
    BootstrapNode, ClientTransport, Cluster, ClusterAction, LinkId, LogProgress, NodeFlags, Seed,
};
use consensus::shard::Acks;

use super::bench::with_bounded_memory;
use super::forger::{AUTOPILOT, Forger, GREETINGS};
use super::{Seeds, files, parts};

/// The byte offset of the sender's slot bitmap in a packet.
const SLOTS_OFFSET: usize = 80;
/// The index of the node that is not part of the cluster. The nodes before it have bootstrapped
/// one.
const UNKNOWN_NODE: usize = 3;

/// Four nodes, and the header that each one sends.
struct World {
    nodes: Vec<BootstrapNode>,
    headers: Vec<PacketHeader>,
}

/// A cluster of two shards, and a failover group.
static WORLDS: LazyLock<[World; 2]> = LazyLock::new(|| {
    [2, 1].map(|shards| {
        let nodes = bootstrapped::<UNKNOWN_NODE>(shards).into_iter().chain([alone(UNKNOWN_NODE)]);
        World {
            nodes: bootstrap_roles(&Vec::from_iter((0..=UNKNOWN_NODE).map(alone)), shards),
            headers: nodes.map(|node| node.header()).collect(),
        }
    })
});

/// The state machines of the node under test. The methods take the place of its event loop.
struct Victim {
    cluster: Cluster,
    autopilot: Autopilot,
    time_ms: u64,
    /// The nonce of the last question that the node has sent.
    nonce: u64,
}

impl Victim {
    /// The bits of `setup` choose the node and its settings.
    fn new(setup: u8) -> (Victim, &'static World) {
        let [is_group, has_members, has_seeds] = [4, 8, 16].map(|bit| setup & bit != 0);
        let world = &WORLDS[usize::from(is_group)];
        let number = usize::from(setup % 4);
        let mut settings = alone(number).settings().clone();
        settings.group = is_group.then(|| "group".into());
        settings.replicas_to_ack = Acks::fixed(has_members.into());
        if has_seeds {
            settings.seeds.push(Seed { host: IP.into(), bus_port: 17_000 });
        }

        let mut node = Cluster::new(settings, Rng::seeded(number as u64 + 1), START_MS);
        match number {
            UNKNOWN_NODE => node.on_loaded(after(0)),
            _ => node = bootstrap(node, &world.nodes[..UNKNOWN_NODE]),
        }
        (Victim::start(node, 0).expect("a new node"), world)
    }

    fn start(mut cluster: Cluster, time_ms: u64) -> Option<Victim> {
        let settings = autopilot::AutopilotSettings {
            bootstrap_nodes: 2,
            replicas_per_shard: 1,
            auto_balance: cluster.settings().has_seeds(),
            replaces_lost_shards: true,
        };
        let autopilot = Autopilot::start(&mut cluster, settings, Rng::seeded(1)).ok()?;
        Some(Victim { cluster, autopilot, time_ms, nonce: 0 })
    }

    fn restarted(&self) -> Victim {
        let cluster = restart(&self.cluster).unwrap_or_else(|error| panic!("{error}"));
        Victim::start(cluster, self.time_ms).expect("the autopilot reads its own state")
    }

    fn accept(&mut self) -> LinkId {
        self.cluster.peers_mut().link_accepted(IP, IP, START_MS + self.time_ms)
    }

    fn receive(&mut self, link: LinkId, packet: &[u8]) {
        self.cluster.receive(link, packet, after(self.time_ms));
        self.end_turn();
    }

    fn cron(&mut self, wait_ms: u64) {
        self.time_ms += wait_ms;

        let env = after(self.time_ms);
        self.cluster.wake(env.now_ms);
        self.cluster.cron(env);
        self.autopilot.cron(false, &mut self.cluster, env);
        self.autopilot.watch(Vec::new(), &mut self.cluster, env.now_ms);
        self.end_turn();
    }

    fn end_turn(&mut self) {
        let cluster = &mut self.cluster;
        let autopilot = &mut self.autopilot;
        let env = after(self.time_ms);
        autopilot.take_notices(cluster, env);

        for action in autopilot.take_actions() {
            match action {
                autopilot::AutopilotAction::LookUp(host) => {
                    autopilot.on_lookup(&host, vec![IP.parse().unwrap()], cluster, env);
                }
                autopilot::AutopilotAction::Report { to, question } => {
                    let facts = NodeFacts {
                        measured: Some(SlotMeasurement::default()),
                        ..NodeFacts::default()
                    };
                    autopilot.report(to, question, facts, cluster, env);
                }
                _ => {}
            }
        }

        autopilot.poll(cluster, env);
        cluster.before_sleep(env);
        if cluster.has_entries() {
            cluster.shard_log().take_entries();
        }
        if cluster.slot_states().awaits_log() {
            let has_members = cluster.role().has_members();
            let progress =
                LogProgress { end: 1, replicated: 1, stored: 1, is_quorum_mode: has_members };
            cluster.shard_log().note_progress(progress, env.now_ms);
        }

        for action in cluster.take_actions() {
            self.perform(action);
        }
    }

    fn perform(&mut self, action: ClusterAction) {
        let env = after(self.time_ms);
        match action {
            ClusterAction::Connect { link, .. } => self
                .cluster
                .with_peers(|peers, cx| peers.on_connected(link, IP, IP, env.now_ms, cx.out)),
            ClusterAction::BeginTerm => self.cluster.begin_term(),
            ClusterAction::Save { .. } => {
                self.restarted();
                self.cluster.note_saved(true, env.now_ms);
                self.cluster.note_synced();
            }
            ClusterAction::Send { packet, .. } => {
                let body = decode(&packet).expect("the node sends valid packets").body;
                if let PacketBody::Shard(text) | PacketBody::Autopilot(text) = body {
                    let [_, rest] = parts(text, br#""nonce":"#);
                    let [digits, _] = parts(rest, b",");
                    self.nonce = String::from_utf8_lossy(digits).parse().unwrap_or(self.nonce);
                }
            }
            _ => {}
        }
    }

    fn attack(&mut self, forger: &mut Forger<'_>, world: &World) {
        forger.nonce = self.nonce;
        let kind = forger.below(16);
        let text = match kind {
            0..5 => forger.message(MESSAGES),
            5..7 => forger.message(AUTOPILOT),
            7 => forger.message(GREETINGS),
            8 => [b"shard-entry ", &forger.message(ENTRIES)[..]].concat(),
            _ => Vec::new(),
        };
        let env = after(self.time_ms);
        let body = match kind {
            0..5 => PacketBody::Shard(&text),
            5..7 => PacketBody::Autopilot(&text),
            7 => PacketBody::Greeting(&text),
            8 => {
                return self.cluster.shard_log().apply_entry(
                    &text,
                    EntrySource::Primary,
                    env.now_ms,
                );
            }
            9 => {
                *self = self.restarted();
                return self.cluster.on_loaded(env);
            }
            10..12 => forger.other_body(),
            _ => forger.heartbeat(),
        };

        let usual = forger.pick(&world.headers);
        let packet = encode(&forger.header(usual), &body);
        let mut links = vec![self.accept(); 3];
        links.extend(
            self.cluster.peers().links().iter().filter(|(_, link)| !link.inbound).map(|(id, _)| id),
        );
        match (forger.pick(&links), forger.below(16)) {
            (link, 1) => self.cluster.receive_while_busy(link, &packet, env),
            (link, _) => self.receive(link, &packet),
        }
    }
}

/// Creates the node that `setup` selects, and subjects it to the well-formed packets, log entries,
/// pauses and restarts that `choices` selects.
fn attacked(setup: u8, choices: &[u8]) -> Victim {
    const STEPS_MAX: usize = 24;
    let (mut victim, world) = Victim::new(setup);
    let mut forger = Forger { choices, nodes: &world.nodes, nonce: 0 };
    victim.cron(100);
    for _ in 0..STEPS_MAX {
        if forger.choices.is_empty() {
            break;
        }
        victim.attack(&mut forger, world);
        victim.cron(forger.pick(&[1, 100, 100, 400, 1100, 2500]));
    }
    victim
}

pub fn cluster(input: &[u8]) -> bool {
    let Some((&setup, choices)) = input.split_first() else { return false };
    let victim = attacked(setup, choices);
    victim.restarted();
    victim.cluster.peers().stats.malformed < victim.cluster.peers().stats.received.iter().sum()
}

pub fn cluster_seeds() -> Seeds {
    let mut rng = Rng::seeded(1);
    let seed = |setup| [setup].into_iter().chain((0..300).map(|_| rng.next_u64() as u8)).collect();
    (0..32).map(seed).collect()
}

/// The input is a byte that selects the node, followed by one packet. The packet omits the sender's
/// slot bitmap, which would otherwise absorb most mutations.
pub fn packets(input: &[u8]) -> bool {
    let Some((&setup, short)) = input.split_first() else { return false };
    _ = decode(short);
    let Some((front, back)) = short.split_at_checked(SLOTS_OFFSET) else { return false };
    let slots = [if setup < 128 { 0 } else { 0xff }; SLOT_BYTES];
    let mut bytes = [front, &slots, back].concat();
    let length = bytes.len() as u32;
    bytes[4..8].copy_from_slice(&length.to_be_bytes());

    let Ok(Packet { header, body }) = decode(&bytes) else { return false };
    assert!(encoded_len(&body) <= bytes.len());
    assert_eq!(decode(&encode(&header, &body)).expect("a valid packet").body, body);
    if let PacketBody::Heartbeat { gossip, extensions, .. } = &body {
        assert!(gossip.capacity() * GOSSIP_BYTES <= bytes.len());
        assert!(extensions.capacity() <= 4.max(bytes.len() / 8));
    }

    let (mut victim, _) = Victim::new(setup);
    let link = victim.accept();
    with_bounded_memory(&bytes, || victim.cluster.receive(link, &bytes, after(0)));
    victim.end_turn();
    victim.cluster.peers().stats.malformed == 0
}

fn packet_seed(setup: u8, packet: &[u8]) -> Vec<u8> {
    [&[setup], &packet[..SLOTS_OFFSET], &packet[SLOTS_OFFSET + SLOT_BYTES..]].concat()
}

pub fn packet_seeds() -> Seeds {
    let World { nodes, headers } = &WORLDS[0];
    let seed = |setup, body: &PacketBody<'_>| packet_seed(setup, &encode(&headers[2], body));
    let text = |json| Forger { choices: &[], nodes, nonce: 7 }.message(&[json]);
    // This choice takes each extension, with an address as its text.
    let mut seeds = vec![seed(0, &Forger { choices: &[50; 99], nodes, nonce: 7 }.heartbeat())];
    for real in files("bus") {
        seeds.extend([packet_seed(0, &real), seed(0, &decode(&real).unwrap().body)]);
    }
    seeds.extend(MESSAGES.iter().map(|json| seed(8, &PacketBody::Shard(&text(json)))));
    seeds.extend(AUTOPILOT.iter().map(|json| seed(16, &PacketBody::Autopilot(&text(json)))));
    seeds.extend(GREETINGS.iter().map(|json| seed(19, &PacketBody::Greeting(&text(json)))));
    seeds
}

/// The input is the file.
pub fn nodes_conf(input: &[u8]) -> bool {
    static SETTINGS: LazyLock<cluster::ClusterSettings> =
        LazyLock::new(|| alone(0).settings().clone());
    let read = || Cluster::from_nodes_conf(input, SETTINGS.clone(), Rng::seeded(1), START_MS);
    let Ok(cluster) = with_bounded_memory(input, read) else { return false };
    let Some(mut victim) = Victim::start(cluster, 0) else { return false };
    assert_eq!(victim.restarted().cluster.me().id, victim.cluster.me().id);

    victim.cluster.on_loaded(after(0));
    victim.cron(100);
    victim.cron(2500);
    victim.cluster.router().describe_nodes(NodeFlags::empty(), ClientTransport::default());
    true
}

pub fn file_seeds() -> Seeds {
    let ours = |seed: &Vec<u8>| attacked(seed[0], &seed[1..]).cluster.to_nodes_conf().into();
    cluster_seeds().iter().step_by(3).map(ours).chain(files("nodes_conf")).collect()
}

#[test]
fn all_forged_messages_are_well_formed() {
    let refused = packet_seeds().into_iter().filter(|seed| !packets(seed));
    assert_eq!(Vec::from_iter(refused.map(|seed| seed.escape_ascii().to_string())), [""; 0]);
}
