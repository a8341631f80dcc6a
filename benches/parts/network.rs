//! The state machines of all nodes, joined by queues with delays. Computing and saving take no
//! time. A shard's log has only the entries of the cluster, and reaches the replicas at once.

use std::collections::VecDeque;

use base::rng::Rng;
use base::slots::Slot;
use bytes::Bytes;
use cluster::entries::EntrySource;
use cluster::wire::MessageKind;
use cluster::{Cluster, ClusterAction, ClusterSettings, ClusterState, Env, LinkId, LogProgress};
use rustc_hash::FxHashMap;

use crate::founding::{IP, START_MS, env, founder, node_at, settings, slots_of};

/// Each node that has work runs one event-loop iteration in this time.
const STEP_MS: u64 = 5;
/// The way from one node to another takes between one step and this many.
const DELAY_STEPS_MAX: u64 = 3;
const CRON_STEPS: u64 = 100 / STEP_MS;

/// Node `n` is in shard `n % shards`. The first nodes are the primaries.
#[derive(Clone, Copy)]
pub struct Shape {
    pub shards: usize,
    pub acks: usize,
}

impl Shape {
    /// A shard must be able to commit after it has lost its primary.
    pub fn nodes(self) -> usize {
        self.shards * (self.acks + 2)
    }

    fn nodes_beside(self, node: usize) -> impl Iterator<Item = usize> {
        (node % self.shards..self.nodes()).step_by(self.shards)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Death {
    /// The links close, and new ones are refused.
    Process,
    /// Nothing answers.
    Machine,
}

#[derive(Default)]
pub struct Traffic {
    pub bytes: [u64; MessageKind::ALL.len()],
    pub packets: u64,
    pub saves: u64,
    /// The most that one node has sent in one second.
    pub peak_bytes: u64,
}

/// A node, and its name for a link.
type End = (usize, LinkId);

enum Event {
    Dialed(End),
    Connected(LinkId),
    Packet(LinkId, Bytes),
    Closed(LinkId),
}

struct Node {
    cluster: Cluster,
    death: Option<Death>,
    /// The other end of each link.
    peers: FxHashMap<LinkId, End>,
    /// A ring of queues. The events that arrive in step `n` wait in `inboxes[n % inboxes.len()]`.
    inboxes: [VecDeque<Event>; DELAY_STEPS_MAX as usize + 1],
    log_end: u64,
    /// In this second.
    sent_bytes: u64,
}

pub struct Network {
    pub now_ms: u64,
    shape: Shape,
    seed: u64,
    nodes: Vec<Node>,
    traffic: Traffic,
}

impl Network {
    pub fn new(shape: Shape, seed: u64) -> Network {
        let mut rng = Rng::seeded(seed);
        let node = |number| Node {
            cluster: Cluster::new(settings(number), Rng::seeded(rng.next_u64()), START_MS),
            death: None,
            peers: FxHashMap::default(),
            inboxes: Default::default(),
            log_end: 1,
            sent_bytes: 0,
        };
        let nodes = (0..shape.nodes()).map(node).collect();
        let mut network = Network { now_ms: 0, shape, seed, nodes, traffic: Traffic::default() };
        network.found();
        network
    }

    /// A million links open with little gossip, and the shards get their members one after the
    /// other. That saves minutes, and is not measured.
    fn found(&mut self) {
        let Shape { shards, acks } = self.shape;
        let founder = |(at, node): (usize, &Node)| {
            founder(&node.cluster, slots_of(at, shards), (at >= shards).then_some(at % shards))
        };
        let founders: Vec<_> = self.nodes.iter().enumerate().map(founder).collect();
        for node in &mut self.nodes {
            node.cluster.on_loaded(env(0, node.log_end));
            node.cluster.bootstrap(&founders, START_MS);
            node.cluster.configure(ClusterSettings {
                gossip_percent: 0,
                ..node.cluster.settings().clone()
            });
        }
        self.run(300);
        for shard in 0..shards {
            for node in self.shape.nodes_beside(shard) {
                let cluster = &mut self.nodes[node].cluster;
                cluster.configure(ClusterSettings {
                    replicas_to_ack: consensus::shard::Acks::fixed(acks),
                    ..settings(node)
                });
            }
            self.run(if acks > 0 { STEP_MS } else { 0 });
        }
    }

    pub fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    pub fn kill(&mut self, node: usize, death: Death) {
        self.nodes[node].death = Some(death);
        let mut ends: Vec<End> = self.nodes[node].peers.values().copied().collect();
        ends.sort_unstable();
        for (peer, link) in ends.into_iter().filter(|_| death == Death::Process) {
            self.post(node, peer, Event::Closed(link));
        }
    }

    /// Whether each shard has a primary that may serve, and each living node knows all of them.
    pub fn is_served(&self) -> bool {
        let Shape { shards, acks } = self.shape;
        let mut living = self.nodes.iter().filter(|it| it.death.is_none()).map(|it| &it.cluster);
        let serves = |node: &Node| {
            let has_members = node.cluster.role().has_members() == (acks > 0);
            node.death.is_none() && has_members && node.cluster.role().has_lease(self.now_ms)
        };
        let knows_owner = |cluster: &Cluster, shard| {
            let owner = cluster.slots().owner(Slot(slots_of(shard, shards).start));
            owner.is_some_and(|it| {
                serves(&self.nodes[node_at(cluster.nodes()[it].address.bus_port)])
            })
        };
        living.all(|it| {
            it.routing().state() == ClusterState::Ok
                && (0..shards).all(|shard| knows_owner(it, shard))
        })
    }

    pub fn run(&mut self, time_ms: u64) {
        for _ in 0..time_ms / STEP_MS {
            self.now_ms += STEP_MS;
            (0..self.nodes.len()).for_each(|node| self.turn(node));
            if self.now_ms.is_multiple_of(1000) {
                self.nodes.iter_mut().for_each(|node| node.sent_bytes = 0);
            }
        }
    }

    fn env(&self, node: usize) -> Env<'static> {
        env(self.now_ms, self.nodes[node].log_end)
    }

    /// The delay depends only on both nodes, so a link keeps its order.
    fn post(&mut self, from: usize, to: usize, event: Event) {
        let mut rng = Rng::seeded(self.seed << 32 | (from << 16 | to) as u64);
        let step = self.now_ms / STEP_MS + 1 + rng.below(DELAY_STEPS_MAX);
        self.nodes[to].inboxes[(step % (DELAY_STEPS_MAX + 1)) as usize].push_back(event);
    }

    fn turn(&mut self, at: usize) {
        let (step, env) = (self.now_ms / STEP_MS, self.env(at));
        let node = &mut self.nodes[at];
        let events = std::mem::take(&mut node.inboxes[(step % (DELAY_STEPS_MAX + 1)) as usize]);
        let has_cron = (step + at as u64).is_multiple_of(CRON_STEPS);
        if node.death.is_some() || events.is_empty() && !has_cron && !node.cluster.has_work() {
            return;
        }
        node.cluster.wake(env.now_ms);
        events.into_iter().for_each(|event| self.handle(at, event, env));
        if has_cron {
            self.nodes[at].cluster.cron(env);
        }
        self.nodes[at].cluster.before_sleep(env);
        loop {
            self.replicate(at);
            let actions = self.nodes[at].cluster.take_actions();
            if actions.is_empty() {
                return;
            }
            actions.into_iter().for_each(|action| self.act(at, action));
        }
    }

    fn handle(&mut self, at: usize, event: Event, env: Env<'_>) {
        let Node { cluster, peers, .. } = &mut self.nodes[at];
        match event {
            Event::Dialed((peer, theirs)) => {
                let link = cluster.peers_mut().link_accepted(IP, IP, env.now_ms);
                peers.insert(link, (peer, theirs));
                self.nodes[peer].peers.insert(theirs, (at, link));
                self.post(at, peer, Event::Connected(theirs));
            }
            Event::Connected(link) => {
                cluster.with_peers(|peers, cx| peers.on_connected(link, IP, IP, env.now_ms, cx.out))
            }
            Event::Packet(link, packet) => cluster.receive(link, &packet, env),
            Event::Closed(link) => {
                peers.remove(&link);
                cluster.peers_mut().link_closed(link);
            }
        }
    }

    fn act(&mut self, at: usize, action: ClusterAction) {
        let node = &mut self.nodes[at];
        match action {
            ClusterAction::Connect { link, port, .. } => match self.nodes[node_at(port)].death {
                None => self.post(at, node_at(port), Event::Dialed((at, link))),
                Some(Death::Process) => self.post(at, at, Event::Closed(link)),
                Some(Death::Machine) => {}
            },
            ClusterAction::Send { link, kind, packet } => {
                node.sent_bytes += packet.len() as u64;
                self.traffic.peak_bytes = self.traffic.peak_bytes.max(node.sent_bytes);
                self.traffic.bytes[kind as usize] += packet.len() as u64;
                self.traffic.packets += 1;
                if let Some(&(peer, link)) = node.peers.get(&link) {
                    self.post(at, peer, Event::Packet(link, packet));
                }
            }
            ClusterAction::Close(link) => {
                if let Some((peer, link)) = node.peers.remove(&link) {
                    self.post(at, peer, Event::Closed(link));
                }
            }
            ClusterAction::Save { fsync } => {
                self.traffic.saves += 1;
                if fsync {
                    node.cluster.note_synced();
                }
                node.cluster.note_saved(true, START_MS + self.now_ms);
            }
            ClusterAction::BeginTerm => node.cluster.begin_term(),
            _ => {}
        }
    }

    /// Gives the entries of a primary to the replicas of its term, and commits what they confirm.
    fn replicate(&mut self, at: usize) {
        let (now_ms, cluster) = (START_MS + self.now_ms, &mut self.nodes[at].cluster);
        let entries =
            if cluster.has_entries() { cluster.shard_log().take_entries().0 } else { Vec::new() };
        // The bus is measured, so the entries of slots are committed at once.
        let (replicated, stored, has_members) = (u64::MAX, u64::MAX, cluster.role().has_members());
        cluster.shard_log().note_progress(
            LogProgress { end: 0, replicated, stored, is_quorum_mode: has_members },
            0,
        );
        let term = if has_members { cluster.role().led_term() } else { None };
        let Some(term) = term else { return };
        let length: usize = entries.iter().map(Vec::len).sum();
        self.nodes[at].log_end += length as u64;
        let (log_end, mut confirmed) = (self.nodes[at].log_end, Vec::new());
        for other in self.shape.nodes_beside(at).filter(|&other| other != at) {
            let Node { cluster, death: None, .. } = &mut self.nodes[other] else { continue };
            entries
                .iter()
                .for_each(|it| cluster.shard_log().apply_entry(it, EntrySource::Primary, now_ms));
            if cluster.members().followed_term() == Some(term) && cluster.members().may_confirm() {
                confirmed.push((cluster.me().id, term, log_end));
            }
            self.nodes[other].log_end = log_end;
        }
        let env = self.env(at);
        self.nodes[at].cluster.with_role(|role, cx| {
            role.advance_commit_point(log_end, confirmed.into_iter(), env.copied, cx)
        });
    }
}
