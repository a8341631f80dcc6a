//! The simulated world: hosts, the network between them, and one clock. Events happen in the order
//! of their time. All randomness comes from the seed, so a run can be repeated exactly.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use redis_rust::base::rng::Rng;
use redis_rust::cluster::wire::{self, MessageKind};
use redis_rust::cluster::{Cluster, Env, NodeId, NodeIndex};
use redis_rust::keyspace::Slot;

use crate::host::{Announced, End, Host, Key, Out};
use crate::network::{ConnId, DIAL_AGAIN_MS, DIALS_MAX, Item, Network};

/// The time at the start of every run, milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_700_000_000_000;
/// Interval of each node's cron.
const CRON_MS: u64 = 100;
/// Interval at which a replica gets changes from its primary.
const COPY_MS: u64 = 10;
/// Largest number of changes that a replica gets at once.
const COPIED_MAX: usize = 20;
/// cluster-node-timeout of the hosts, unless a scenario changes it.
pub const NODE_TIMEOUT_MS: u64 = 2000;
/// Smallest send buffer that is reported to the node.
const QUEUE_REPORTED_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    Cron {
        host: usize,
        run: u32,
    },
    Turn {
        host: usize,
        run: u32,
    },
    /// A replica gets changes from its primary.
    Copy {
        host: usize,
        run: u32,
    },
    Dial(ConnId),
    Arrive {
        conn: ConnId,
        side: usize,
    },
}

/// One run of a scenario.
pub struct Sim {
    /// The current time.
    pub now_ms: u64,
    /// The random numbers of the scenario.
    pub rng: Rng,
    /// The hosts.
    pub hosts: Vec<Host>,
    /// The network between the hosts.
    pub net: Network,
    /// For each epoch, the voters and their candidates.
    pub votes: BTreeMap<u64, BTreeMap<NodeId, usize>>,
    /// The confirmed owner of each slot. An owner is confirmed after it has replied OK.
    pub promised: BTreeMap<u16, NodeId>,
    /// The last confirmed version of each key.
    pub written: BTreeMap<Key, u64>,
    /// Number of writes so far. Each write has its own version.
    pub versions: u64,
    /// For each host name, its IP addresses and the time from which the DNS returns each of them.
    names: BTreeMap<String, Vec<(u64, String)>>,
    /// Longest delay until the DNS returns the address of a started host.
    pub name_delay_ms: u64,
    queue: BinaryHeap<Reverse<(u64, u64, What)>>,
    sequence: u64,
    trace: bool,
    /// A slot whose changes are printed, and each host's last view of it.
    watched: Option<(Slot, BTreeMap<usize, String>)>,
}

impl Sim {
    /// Creates hosts without nodes.
    pub fn new(seed: u64, hosts: usize) -> Sim {
        let mut rng = Rng::seeded(seed);
        let watched = std::env::var("SIM_WATCH").ok().and_then(|slot| slot.parse().ok());
        let net = Network::new(Rng::seeded(rng.next_u64()));
        Sim {
            now_ms: BEGIN_MS + rng.below(1000),
            rng,
            hosts: (0..hosts).map(|index| Host::new(index, NODE_TIMEOUT_MS)).collect(),
            net,
            votes: BTreeMap::new(),
            promised: BTreeMap::new(),
            written: BTreeMap::new(),
            versions: 0,
            names: BTreeMap::new(),
            name_delay_ms: 0,
            queue: BinaryHeap::new(),
            sequence: 0,
            trace: std::env::var_os("SIM_TRACE").is_some(),
            watched: watched.map(|slot| (Slot(slot), BTreeMap::new())),
        }
    }

    /// Prints an event if SIM_TRACE is set.
    pub fn trace(&self, what: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:>8} {}", self.now_ms - BEGIN_MS, what());
        }
    }

    fn watch(&mut self, host: usize) {
        let Some((slot, views)) = &mut self.watched else { return };
        let Some(cluster) = &self.hosts[host].cluster else { return };
        let owner = cluster.slots.owner(*slot).map(|owner| &cluster.nodes[owner]);
        let unclaimed = cluster.slots.unclaimed.contains(*slot);
        let host_of = |id| self.hosts.iter().position(|host| host.id == Some(id));
        let other = |node: Option<NodeIndex>| node.and_then(|node| host_of(cluster.nodes[node].id));
        let view = format!(
            "owner {:?} by epoch {:?}, unclaimed: {unclaimed}, migrating to {:?}, importing from \
             {:?}, own epoch {}",
            owner.map(|owner| host_of(owner.id)),
            owner.map(|owner| owner.config_epoch),
            other(cluster.slots.migrating_to(*slot)),
            other(cluster.slots.importing_from(*slot)),
            cluster.me().config_epoch
        );
        if views.get(&host) != Some(&view) {
            eprintln!("{:>8} host {host} about slot {}: {view}", self.now_ms - BEGIN_MS, slot.0);
            views.insert(host, view);
        }
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    /// Returns true with a chance of one in `number`.
    pub fn one_in(&mut self, number: u64) -> bool {
        self.rng.below(number) == 0
    }

    /// The running node of a host.
    pub fn cluster(&self, host: usize) -> &Cluster {
        self.hosts[host].cluster.as_ref().unwrap_or_else(|| panic!("host {host} does not run"))
    }

    /// The node id of a host, also while the node does not run.
    pub fn id(&self, host: usize) -> NodeId {
        self.hosts[host].id.unwrap_or_else(|| panic!("host {host} never ran"))
    }

    /// The host whose node has this id.
    pub fn host_of(&self, id: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.id == Some(id))
    }

    /// Hosts with a running or suspended node.
    pub fn running(&self) -> Vec<usize> {
        let running = self.hosts.iter().filter(|host| host.cluster.is_some());
        running.map(|host| host.index).collect()
    }

    fn at(&mut self, at_ms: u64, what: What) {
        self.sequence += 1;
        self.queue.push(Reverse((at_ms, self.sequence, what)));
    }

    // ---- time

    /// Runs all events of the next `ms` milliseconds.
    pub fn run_for(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while let Some(&Reverse((at_ms, _, what))) = self.queue.peek() {
            if at_ms > until_ms {
                break;
            }
            self.queue.pop();
            self.now_ms = self.now_ms.max(at_ms);
            self.happen(what);
        }
        self.now_ms = until_ms;
    }

    /// Runs for a random time of at most `ms` milliseconds.
    pub fn run_up_to(&mut self, ms: u64) {
        let ms = self.rng.below(ms + 1);
        self.run_for(ms);
    }

    fn happen(&mut self, what: What) {
        match what {
            What::Cron { host, run } => self.cron(host, run),
            What::Turn { host, run } => {
                if self.hosts[host].run == run && self.hosts[host].runs() {
                    self.finish_turn(host);
                }
            }
            What::Copy { host, run } => self.copy(host, run),
            What::Dial(conn) => self.dial(conn),
            What::Arrive { conn, side } => self.arrive(conn, side),
        }
    }

    fn cron(&mut self, host: usize, run: u32) {
        if self.hosts[host].run != run || self.hosts[host].cluster.is_none() {
            return;
        }
        self.at(self.now_ms + CRON_MS, What::Cron { host, run });
        if self.hosts[host].paused {
            return;
        }
        self.report_queues(host);
        self.hosts[host].with(self.now_ms, Cluster::cron);
        self.finish_turn(host);
        if self.hosts[host].followed.is_some() {
            let times = (0..CRON_MS).step_by(COPY_MS as usize);
            times.for_each(|wait_ms| self.at(self.now_ms + wait_ms, What::Copy { host, run }));
        }
    }

    /// Gives a replica the next changes of its primary, if there is a path between them.
    fn copy(&mut self, host: usize, run: u32) {
        let replica = &self.hosts[host];
        let Some((ip, port)) = &replica.followed else { return };
        let primary = self.hosts.iter().find(|h| h.ip == *ip && h.port == *port && h.runs());
        let Some(primary) = primary.map(|primary| primary.index).filter(|&at| at != host) else {
            return;
        };
        let passes = self.net.passes(primary, host) && self.net.passes(host, primary);
        if !replica.runs() || replica.run != run || !passes {
            return;
        }
        let source = self.cluster(primary);
        if source.is_recovering() || self.now_ms < replica.loads_until_ms {
            return;
        }
        let counts = source.nodes.find(&self.id(host)).is_some_and(|at| source.confirms_writes(at));
        let (before, offered) = (replica.keys.offset(), self.hosts[primary].keys.offset());
        let is_ahead = replica.heard_ms.is_some() && before > offered;
        if is_ahead && self.cluster(host).may_rescue_data(offered as u64) {
            // The primary has restarted without its latest changes.
            self.hosts[host].with(self.now_ms, |cluster, env| cluster.rescue_data(env.now_ms));
            return self.finish_turn(host);
        }
        let mut keys = std::mem::take(&mut self.hosts[host].keys);
        keys.copy_from(&self.hosts[primary].keys, COPIED_MAX);
        let offset = keys.offset();
        self.hosts[host].keys = keys;
        self.hosts[host].heard_ms = Some(self.now_ms);
        if counts {
            self.hosts[primary].acknowledged.insert(host, offset);
        }
        self.confirm(primary);
        if offset != before {
            self.finish_turn(host);
        }
    }

    /// Confirms the writes that enough replicas have.
    pub fn confirm(&mut self, host: usize) {
        let Host { unconfirmed, acknowledged, replicas_to_ack: needed, .. } = &mut self.hosts[host];
        let has = |offset: usize| acknowledged.values().filter(|&&at| at >= offset).count();
        for (_, key, version) in unconfirmed.extract_if(.., |(offset, ..)| has(*offset) >= *needed)
        {
            self.written.insert(key, version);
        }
    }

    /// Whether enough replicas have all changes of a host.
    pub fn is_confirmed(&self, host: usize) -> bool {
        let Host { keys, acknowledged, replicas_to_ack: needed, .. } = &self.hosts[host];
        acknowledged.values().filter(|&&at| at >= keys.offset()).count() >= *needed
    }

    fn report_queues(&mut self, host: usize) {
        let Host { links, cluster: Some(cluster), .. } = &mut self.hosts[host] else { return };
        for (&link, &(conn, side)) in &*links {
            let waiting = self.net.conns[conn].sides.get(1 - side).map_or(0, |s| s.inbox_bytes);
            if waiting > QUEUE_REPORTED_BYTES {
                cluster.note_link_queue(link, waiting, waiting);
            }
        }
    }

    // ---- hosts

    /// Starts a node. The crons of different nodes run at different moments.
    pub fn start(&mut self, host: usize) {
        let rng = Rng::seeded(self.rng.next_u64());
        if self.hosts[host].announced != Announced::Nothing {
            let known_ms = self.now_ms + self.rng.below(self.name_delay_ms + 1);
            let Host { name, ip, .. } = &self.hosts[host];
            self.names.entry(name.clone()).or_default().push((known_ms, ip.clone()));
        }
        self.hosts[host].start(rng, self.now_ms);
        self.trace(|| format!("host {host} starts as {}", self.id(host)));
        let run = self.hosts[host].run;
        let phase_ms = self.rng.below(CRON_MS);
        self.at(self.now_ms + phase_ms, What::Cron { host, run });
        self.finish_turn(host);
    }

    /// Stops a node.
    pub fn end(&mut self, host: usize, how: End) {
        if self.hosts[host].cluster.is_none() {
            return;
        }
        self.trace(|| format!("host {host} ends: {how:?}"));
        let mut links: Vec<_> = self.hosts[host].links.iter().map(|(&l, &c)| (l, c)).collect();
        links.sort_unstable();
        self.hosts[host].end(how);
        // A power loss closes no links. A peer notices its broken link only when it sends a packet
        // to the restarted host.
        for (_, (conn, side)) in links.into_iter().filter(|_| how == End::Killed) {
            self.net.forget(conn, side);
            self.put(conn, 1 - side, Item::Close);
        }
    }

    /// Suspends a node.
    pub fn pause(&mut self, host: usize) {
        self.trace(|| format!("host {host} is paused"));
        self.hosts[host].paused = true;
    }

    /// Resumes a suspended node, which then gets all waiting input.
    pub fn resume(&mut self, host: usize) {
        self.trace(|| format!("host {host} is resumed"));
        self.hosts[host].paused = false;
        self.deliver_overdue();
    }

    /// Cuts the paths between two groups of hosts. With `one_way`, only from the first group to the
    /// second.
    pub fn partition(&mut self, from: &[usize], to: &[usize], one_way: bool) {
        self.trace(|| format!("cut between {from:?} and {to:?}, one way: {one_way}"));
        for &a in from {
            for &b in to {
                self.net.cut(a, b);
                if !one_way {
                    self.net.cut(b, a);
                }
            }
        }
    }

    /// Restores all paths.
    pub fn heal(&mut self) {
        self.trace(|| "all paths are restored".to_string());
        self.net.heal();
        self.deliver_overdue();
    }

    fn deliver_overdue(&mut self) {
        for (conn, side) in self.net.overdue(self.now_ms) {
            let at_ms = self.now_ms + self.net.delay();
            self.at(at_ms, What::Arrive { conn, side });
        }
    }

    /// Sends a request to a node, as a client does. Returns `None` if the node does not answer.
    pub fn ask<T>(
        &mut self,
        host: usize,
        question: impl FnOnce(&mut Cluster, Env<'_>) -> T,
    ) -> Option<T> {
        if !self.hosts[host].runs() {
            return None;
        }
        let run = self.hosts[host].run;
        let answer = self.hosts[host].with(self.now_ms, question);
        self.finish_turn(host);
        let alive = self.hosts[host].run == run && self.hosts[host].cluster.is_some();
        answer.filter(|_| alive)
    }

    fn finish_turn(&mut self, host: usize) {
        self.watch(host);
        for out in self.hosts[host].finish_turn(self.now_ms) {
            match out {
                Out::Connect(link, to, port) => {
                    let ip = self.resolve(&to);
                    let run = self.hosts[host].run;
                    let conn = self.net.dial((host, run), link, (ip, port));
                    self.hosts[host].links.insert(link, (conn, 0));
                    let at_ms = self.now_ms + 2 * self.net.delay();
                    self.at(at_ms, What::Dial(conn));
                }
                Out::Send(link, packet) => self.send(host, link, packet),
                Out::Close(link) => {
                    if let Some((conn, side)) = self.hosts[host].links.remove(&link) {
                        self.net.forget(conn, side);
                        self.put(conn, 1 - side, Item::Close);
                    }
                }
                Out::Ended(how) => self.end(host, how),
            }
        }
    }

    /// Sends a packet on a link of a host. Tests also send packets that they build themselves.
    pub fn send(&mut self, host: usize, link: redis_rust::cluster::LinkId, packet: bytes::Bytes) {
        let Some(&(conn, side)) = self.hosts[host].links.get(&link) else { return };
        self.note_vote(conn, 1 - side, &packet);
        if self.net.breaks() {
            self.trace(|| format!("a link of host {host} breaks"));
            for side in 0..2 {
                self.put(conn, side, Item::Close);
            }
            return;
        }
        self.put(conn, 1 - side, Item::Packet(packet));
    }

    /// Checks that no node votes twice in an epoch.
    fn note_vote(&mut self, conn: ConnId, to: usize, packet: &[u8]) {
        if packet[13] != MessageKind::AuthAck as u8 {
            return;
        }
        let Ok(vote) = wire::decode(packet) else { return };
        if vote.header.replica_of.is_some() {
            // Replicas may agree to the same election again.
            return;
        }
        let (voter, epoch) = (vote.header.sender, vote.header.current_epoch.0);
        let candidate = self.net.conns[conn].sides[to].host;
        self.trace(|| format!("{voter} votes for host {candidate} in epoch {epoch}"));
        let before = self.votes.entry(epoch).or_default().insert(voter, candidate);
        assert_eq!(before, None, "{voter} voted twice in epoch {epoch}");
    }

    // ---- links

    fn put(&mut self, conn: ConnId, side: usize, item: Item) {
        for at_ms in self.net.put(conn, side, item, self.now_ms) {
            self.at(at_ms, What::Arrive { conn, side });
        }
    }

    /// Returns the IP address of a host. It is empty if the DNS does not have the name.
    fn resolve(&self, host: &str) -> String {
        let Some(addresses) = self.names.get(host) else {
            return if host.starts_with("node-") { String::new() } else { host.to_string() };
        };
        let known = addresses.iter().rfind(|(since_ms, _)| *since_ms <= self.now_ms);
        known.map(|(_, ip)| ip.clone()).unwrap_or_default()
    }

    fn dial(&mut self, conn: ConnId) {
        let Some(dialler) = self.net.conns[conn].sides.first().filter(|side| side.open) else {
            return;
        };
        let dialler = dialler.host;
        let (ip, port) = &self.net.conns[conn].to;
        if ip.is_empty() {
            return self.put(conn, 0, Item::Close);
        }
        let machine = self.hosts.iter().find(|h| h.ip == *ip && !h.powered_off());
        let machine = machine.map(|h| (h.index, h.run, h.cluster.is_some(), h.bus_port() == *port));
        let reached = machine
            .filter(|&(to, ..)| self.net.passes(dialler, to) && self.net.passes(to, dialler));
        match reached {
            Some((to, run, true, true)) => {
                self.net.answer(conn, (to, run));
                self.put(conn, 1, Item::Accept);
                self.put(conn, 0, Item::Connected);
            }
            Some(_) => self.put(conn, 0, Item::Close),
            None => {
                self.net.conns[conn].dials += 1;
                if self.net.conns[conn].dials < DIALS_MAX {
                    self.at(self.now_ms + DIAL_AGAIN_MS, What::Dial(conn));
                } else {
                    self.put(conn, 0, Item::Close);
                }
            }
        }
    }

    fn arrive(&mut self, conn: ConnId, at: usize) {
        let Some(side) = self.net.conns[conn].sides.get(at) else { return };
        let (host, run, open) = (side.host, side.run, side.open);
        let from = self.net.conns[conn].sides.get(1 - at).map_or(host, |side| side.host);
        if !open || self.hosts[host].paused || !self.net.passes(from, host) {
            return;
        }
        if self.hosts[host].run != run || self.hosts[host].cluster.is_none() {
            // The node has stopped. If the machine runs, it closes the connection.
            if !self.hosts[host].powered_off() {
                self.net.forget(conn, at);
                self.put(conn, 1 - at, Item::Close);
            }
            return;
        }
        let mut any = false;
        while self.net.conns[conn].sides[at].open
            && let Some(item) = self.net.take(conn, at, self.now_ms)
        {
            any = true;
            self.take_in(conn, at, item);
        }
        if !any {
            return;
        }
        // Sometimes several links have input in the same turn.
        if self.one_in(4) {
            self.at(self.now_ms + 1, What::Turn { host, run });
        } else {
            self.finish_turn(host);
        }
    }

    fn take_in(&mut self, conn: ConnId, at: usize, item: Item) {
        let side = &self.net.conns[conn].sides[at];
        let (host, link) = (side.host, side.link);
        let now_ms = self.now_ms;
        match (item, link) {
            (Item::Accept, _) => {
                let peer = self.net.conns[conn].sides[1 - at].host;
                let (peer_ip, local_ip) =
                    (self.hosts[peer].ip.clone(), self.hosts[host].ip.clone());
                let link = self.hosts[host].with(now_ms, |cluster, env| {
                    cluster.link_accepted(&peer_ip, &local_ip, env.now_ms)
                });
                let link = link.expect("the node runs");
                self.hosts[host].links.insert(link, (conn, at));
                self.net.conns[conn].sides[at].link = Some(link);
            }
            (Item::Connected, Some(link)) => {
                let local_ip = self.hosts[host].ip.clone();
                self.hosts[host].with(now_ms, |cluster, env| {
                    cluster.link_connected(link, &local_ip, env);
                });
            }
            (Item::Packet(packet), Some(link)) => {
                self.hosts[host].with(now_ms, |cluster, env| cluster.receive(link, &packet, env));
            }
            (Item::Close, Some(link)) => {
                self.net.forget(conn, at);
                self.hosts[host].links.remove(&link);
                self.hosts[host].with(now_ms, |cluster, _| cluster.link_closed(link));
            }
            // The peer closed the connection before it was accepted.
            (Item::Close, None) => self.net.forget(conn, at),
            (Item::Connected | Item::Packet(_), None) => unreachable!("no link before Accept"),
        }
    }
}
