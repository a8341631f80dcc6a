//! Fault injection for random runs. Most faults are injected right after a node has changed its
//! state, because that is when races are most likely. `kinds` lists the faults, and `work` contains
//! the administrative operations that run concurrently with them.

mod bit_flips;
mod kinds;
mod volumes;
mod work;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::disk::Volume;
use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};
use base::rng::Rng;
use clients::memory::counted_bytes;
use cluster::ShardId;

pub use self::bit_flips::flip_bits;
pub use self::kinds::Fault;
use self::work::Operator;
use super::operator::order;
use super::plan::{Persistence, Plan, pick};
use super::platform::Platform;
use super::server_log::{self, LogEvent};
use super::{BUS_PORT, Connection, NODES_CONF, Nodes, PORT, address, ms, sleep, spawn, tasks};

/// A script that atomically flushes a node if it is a replica.
const FLUSH_REPLICA: &str = "EVAL \"if redis.call('INFO', 'replication'):find('role:slave') then \
                             return redis.call('FLUSHALL') end\" 0";
/// The number of empty Lua loop iterations that take one simulated millisecond.
const COUNT_PER_MS: u128 = 20_000;
/// The largest clock offsets that [`Fault::ClockJump`] and [`Fault::ClockLeap`] cause.
const JUMP_MAX_US: i64 = 2_000_000;
const LEAP_MAX_US: i64 = 600_000_000;

/// Injects the faults of one run.
pub struct FaultInjector {
    nodes: Nodes,
    plan: Rc<Plan>,
    platform: Rc<Platform>,
    operator: Operator,
    /// The number of faults that have not ended.
    active: Cell<usize>,
    /// The simulated time before which stopped nodes are not restarted.
    restarts_from: Cell<Duration>,
    /// The nodes that receive most faults. They start in the same shard, so that faults overlap
    /// while the other shards can still vote.
    exposed: RefCell<Vec<HostId>>,
    /// The simulated time at which [`Fault::AbsentVolume`] began. It happens only once in a run.
    pub absence_began: Cell<Option<Duration>>,
}

impl FaultInjector {
    /// Also starts a supervisor for each node, which restarts the node whenever it has ended.
    pub fn new(
        nodes: &Nodes,
        plan: &Rc<Plan>,
        platform: &Rc<Platform>,
        rng: &mut Rng,
    ) -> Rc<FaultInjector> {
        let exposed = (0..nodes.count()).filter(|&node| plan.nodes[node].shard == 0);
        let faults = Rc::new(FaultInjector {
            nodes: nodes.clone(),
            plan: Rc::clone(plan),
            platform: Rc::clone(platform),
            operator: Operator::new(nodes, plan, platform),
            active: 0.into(),
            restarts_from: Duration::ZERO.into(),
            exposed: RefCell::new(exposed.collect()),
            absence_began: Cell::default(),
        });
        for node in 0..nodes.count() {
            spawn(Rc::clone(&faults).supervise(node, Rng::seeded(rng.next_u64())));
        }
        faults
    }

    async fn supervise(self: Rc<Self>, node: HostId, mut rng: Rng) {
        let is_missing = || self.nodes.has_ended(node) && self.nodes.is_deployed(node);
        loop {
            tasks::until(is_missing).await;
            if self.restarts_from.get() == Duration::MAX {
                return;
            }

            self.platform.on_end(node, &mut rng);
            sleep(self.duration(&mut rng)).await;
            tasks::until(|| simulated::now() >= self.restarts_from.get()).await;
            if is_missing() {
                self.platform.start(node, &mut rng);
            }
        }
    }

    /// Whether all faults have ended, and the operator has finished.
    pub fn is_over(&self) -> bool {
        self.active.get() == 0
    }

    pub fn stop_restarts(&self) {
        self.restarts_from.set(Duration::MAX);
    }

    /// The function libraries that all shards have accepted.
    pub fn libraries(&self) -> Vec<String> {
        self.operator.libraries()
    }

    /// Crashes nodes and splits the network until simulated time `end`.
    pub async fn disturb_bootstrap(self: &Rc<Self>, mut rng: Rng, end: Duration) {
        let faults = [Fault::Kill, Fault::Partition, Fault::CutLink];
        self.begin_until(&faults, &mut rng, end).await;
    }

    /// Injects faults until simulated time `end`. The operator works concurrently, so that a fault
    /// can hit any step of an administrative operation.
    pub async fn run(self: &Rc<Self>, mut rng: Rng, end: Duration) {
        if self.plan.autopilot.is_some() {
            let first = self.shard_of(self.plan.weak.unwrap_or(0));
            let is_near =
                |&node: &HostId| self.shard_of(node).is_none_or(|shard| Some(shard) == first);
            self.exposed.borrow_mut().retain(is_near);
        }

        let (work, faults): (Vec<Fault>, Vec<Fault>) =
            self.plan.faults.iter().partition(|fault| fault.is_work());
        for work in work {
            spawn(Rc::clone(self).operate(work, Rng::seeded(rng.next_u64()), end));
        }
        self.begin_until(&faults, &mut rng, end).await;
    }

    async fn begin_until(self: &Rc<Self>, faults: &[Fault], rng: &mut Rng, end: Duration) {
        while simulated::now() < end {
            let node = self.wait_for_trigger(rng).await;
            self.begin(pick(rng, faults), node, self.duration(rng), rng);
            // Some faults have a common cause, and some come in bursts.
            if rng.below(4) == 0 {
                self.begin(pick(rng, faults), self.any_node(rng), self.duration(rng), rng);
            }
            let rest = if rng.below(3) == 0 { Duration::ZERO } else { self.plan.fault_interval };
            sleep(up_to(rest, rng)).await;
        }
    }

    async fn operate(self: Rc<Self>, work: Fault, mut rng: Rng, end: Duration) {
        let is_long = work.needs_spare() || work == Fault::Resize;
        let pause = self.plan.timeout * if is_long { 10 } else { 3 };
        loop {
            sleep(up_to(pause, &mut rng)).await;
            if simulated::now() >= end {
                return;
            }
            self.begin(work, self.any_node(&mut rng), self.duration(&mut rng), &mut rng);
        }
    }

    /// Injects a single fault that lasts for `time`. A node that exits stays down for that long.
    pub fn inject_alone(
        self: &Rc<Self>,
        fault: Fault,
        node: HostId,
        time: Duration,
        rng: &mut Rng,
    ) {
        self.restarts_from.set(simulated::now() + time);
        self.begin(fault, node, time, rng);
    }

    /// Whether this fault may be injected at this node without voiding the run's guarantees.
    pub fn may_inject(&self, fault: Fault, node: HostId) -> bool {
        let member = &self.plan.nodes[node];
        if fault.targets_weak_node() {
            let is_replaced = self.plan.autopilot.is_some() || self.plan.faults.contains(&fault);
            return Some(node) == self.plan.weak && is_replaced;
        }
        member.may_lose_data || fault.is_survived_with(member.persistence)
    }

    fn begin(self: &Rc<Self>, fault: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        let node = if fault.targets_weak_node() { self.plan.weak.unwrap_or(node) } else { node };
        if self.may_inject(fault, node) {
            let faults = Rc::clone(self);
            let mut rng = Rng::seeded(rng.next_u64());
            self.active.update(|active| active + 1);
            spawn(async move {
                faults.inject(fault, node, time, &mut rng).await;
                faults.active.update(|active| active - 1);
            });
        }
    }

    /// Waits for a rare state change or a random timeout, and returns the node to inject a fault
    /// at. The more often a log line has been seen, the less likely it is to trigger a fault.
    async fn wait_for_trigger(&self, rng: &mut Rng) -> HostId {
        let deadline = simulated::now() + up_to(2 * self.plan.fault_interval, rng);
        while let Some(LogEvent { node, count }) = server_log::next_line(deadline).await {
            if self.is_exposed(node, rng) && rng.below(count + 2) == 0 {
                return if rng.below(3) == 0 { self.any_node(rng) } else { node };
            }
        }
        self.any_node(rng)
    }

    fn is_exposed(&self, node: HostId, rng: &mut Rng) -> bool {
        let is_deployed = node < self.nodes.count() && self.nodes.is_deployed(node);
        is_deployed && (self.exposed.borrow().contains(&node) || rng.below(12) == 0)
    }

    fn any_node(&self, rng: &mut Rng) -> HostId {
        loop {
            let node = rng.below(self.nodes.count() as u64) as HostId;
            if self.is_exposed(node, rng) {
                return node;
            }
        }
    }

    /// Returns another node. Prefers the nodes of the same shard.
    fn peer(&self, node: HostId, rng: &mut Rng) -> HostId {
        loop {
            let other = pick(rng, &self.nodes.deployed());
            let is_near = self.shard_of(other) == self.shard_of(node);
            if other != node && (is_near || rng.below(8) == 0) {
                return other;
            }
        }
    }

    /// `None` without a cluster, or if the node cannot tell now.
    fn shard_of(&self, node: HostId) -> Option<ShardId> {
        self.nodes.look(node, |server| Some(server.core.cluster.as_ref()?.me().shard))?
    }

    /// Picks the duration of a fault, from almost zero to eight node timeouts.
    fn duration(&self, rng: &mut Rng) -> Duration {
        let longest_ms =
            self.plan.timeout.as_millis() as u64 * [1, 16, 32, 64][rng.below(4) as usize];
        ms(rng.below(longest_ms / 8))
    }

    async fn inject(&self, fault: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        use Fault::*;
        if fault.is_work() {
            return self.operator.work(fault, node, time, rng).await;
        }
        simulated::trace(format_args!("!! {fault:?} of node {node} ({time:?})"));

        match fault {
            Kill => self.crash(node, Crash::Kill, rng),
            PowerLoss => self.crash(node, Crash::PowerLoss, rng),
            Shutdown => _ = order(node, self.shutdown_request(node, rng)).await,
            Terminate => self.nodes.terminate(node),
            OldFiles => self.restore_old_files(node, rng).await,
            LostVolume | LostNodesConf => self.lose_files(fault, node, time, rng).await,
            AbsentVolume => self.boot_without_volumes(node, time, rng).await,
            BitFlips => self.corrupt_file(node, rng).await,
            SlowLoad => self.load_slowly(node, time, rng).await,
            OtherDirectives => {
                self.nodes.configure(node, "min-replicas-to-ack 0");
                simulated::crash(node, Crash::Kill);
            }
            Pause | HungDisk if self.nodes.is_running(node) => {
                let tasks = if fault == Pause { Suspended::All } else { Suspended::Workers };
                simulated::suspend(node, tasks);
                sleep(time).await;
                simulated::suspend(node, Suspended::Nothing);
            }
            Pause | HungDisk => {}
            SlowDisk | Firewall => self.impair_host(fault, node, time, rng).await,
            FullDisk | FailingDisk => self.impair_disk(fault, node, time, rng).await,
            ClockJump | ClockLeap => {
                let max_us = if fault == ClockJump { JUMP_MAX_US } else { LEAP_MAX_US };
                let offset_us = rng.below(2 * max_us as u64) as i64 - max_us;
                simulated::trace(format_args!("!! node {node} is {offset_us} µs ahead"));
                simulated::host(node, |host| host.clock_offset_us = offset_us);
            }
            Eviction => self.limit_memory(node, time, rng).await,
            EndlessScript => self.run_endless_script(node, time, rng).await,
            ReplicaWrite => _ = order(node, FLUSH_REPLICA).await,
            Isolation | PartialIsolation | Partition | CutLink | SlowLink => {
                let defect = if fault == SlowLink { Defect::Delay(time / 2) } else { Defect::Cut };
                let links = self.links(fault, node, rng);
                for &link in &links {
                    net::impair(link, defect);
                }
                sleep(time).await;
                simulated::trace(format_args!("!! the {fault:?} of node {node} ends"));
                for &link in &links {
                    net::repair(link, defect);
                }
            }
            ResetLink => {
                for link in self.links(fault, node, rng) {
                    net::reset(link);
                }
            }
            DropConnections => drop_client_connections(self.links(Isolation, node, rng)),
            WrongDns => {
                let ip = self.platform.any_address(rng);
                simulated::trace(format_args!("!! the name of node {node} leads to {ip}"));
                net::set_dns(node, ip);
                sleep(time).await;
                net::update_dns(node);
            }
            Save => _ = order(node, pick(rng, &["BGSAVE", "BGREWRITEAOF"])).await,
            _ => unreachable!("{fault:?} is the work of the operator"),
        }
    }

    /// Crashes a node now, or in the middle of one of its next steps.
    fn crash(&self, node: HostId, how: Crash, rng: &mut Rng) {
        if rng.below(2) == 0 && self.nodes.is_running(node) {
            simulated::host(node, |host| host.crashes_after = Some((rng.below(12), how)));
        } else {
            simulated::crash(node, how);
        }
    }

    /// Kills a node, and returns when its disk may be changed.
    async fn stop(&self, node: HostId) {
        while !self.nodes.has_ended(node) {
            // The node may have been started again since the last look.
            simulated::crash(node, Crash::Kill);
            sleep(ms(1)).await;
        }
    }

    async fn lose_files(&self, fault: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        let loss = async {
            if fault == Fault::LostNodesConf {
                self.stop(node).await;
                simulated::trace(format_args!("!! node {node} is killed, and loses nodes.conf"));
                simulated::host(node, |host| host.disk.remove(NODES_CONF));
                sleep(time + 4 * self.plan.timeout).await;
            }
            self.stop(node).await;
            simulated::trace(format_args!("!! node {node} is killed, and gets an empty directory"));
            simulated::host(node, |host| host.disk = Volume::default());
        };
        self.operator.replace(node, loss, rng).await;
    }

    /// Only a member of a shard with other members can repair itself. Any other node may have the
    /// only copy, and then refuses to start.
    async fn corrupt_file(&self, node: HostId, rng: &mut Rng) {
        let member_count = self.nodes.look(node, |server| {
            let cluster = server.core.cluster.as_deref()?;
            Some(cluster.role().shard().members().current.members.len())
        });
        if member_count.flatten() > Some(1) {
            self.stop(node).await;
            flip_bits(node, rng);
        }
    }

    async fn load_slowly(&self, node: HostId, time: Duration, rng: &mut Rng) {
        self.nodes.configure(node, &format!("key-load-delay {}", pick(rng, &[20_000, 100_000])));
        simulated::crash(node, Crash::Kill);
        sleep(time + 8 * self.plan.timeout).await;
        self.nodes.configure(node, "key-load-delay 0");
        self.operator.insist(node, "CONFIG SET key-load-delay 0").await;
    }

    /// Sets `maxmemory` just below the current usage. Only keys with a TTL are evicted, so the
    /// lists that the history checker relies on are not affected.
    async fn limit_memory(&self, node: HostId, time: Duration, rng: &mut Rng) {
        let Some(used) = self.nodes.look(node, |server| counted_bytes(&server.core.keyspace, 0))
        else {
            return;
        };
        let limit = used.saturating_sub(rng.below(500) as usize).max(1);
        let reply = order(node, &format!("CONFIG SET maxmemory {limit}")).await;
        sleep(time).await;
        self.operator.insist(node, "CONFIG SET maxmemory 0").await;

        // If the first request has timed out on a paused node, the node finds both requests when it
        // resumes, and may execute them in either order.
        if reply.is_err() {
            self.operator.insist(node, "CONFIG SET maxmemory 0").await;
        }
    }

    /// The simulator cannot abort an event-loop iteration, even after a crash. The script is
    /// therefore finite, but long enough for the operator to intervene first.
    async fn run_endless_script(&self, node: HostId, time: Duration, rng: &mut Rng) {
        let writes = self.may_inject(Fault::Kill, node) && rng.below(2) == 0;
        let script = busy_script(time + ms(500), writes);
        if let Ok(mut connection) = Connection::open(address(node), time).await {
            let _ = connection.pipeline(&["CONFIG SET busy-reply-threshold 1", &script]).await;
        }

        let killed = order(node, "SCRIPT KILL").await;
        if writes && killed.is_err_and(|error| error.to_string().starts_with("UNKILLABLE")) {
            let _ = order(node, "SHUTDOWN NOSAVE").await;
        }
    }

    async fn impair_host(&self, fault: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        let latency = up_to(self.plan.timeout / 2, rng);
        let set = |is_on: bool| {
            simulated::host(node, |host| match fault {
                Fault::Firewall => host.blocked_port = is_on.then_some(PORT),
                _ => host.disk_latency = if is_on { latency } else { Duration::ZERO },
            });
        };

        set(true);
        sleep(time).await;
        set(false);
    }

    async fn impair_disk(&self, fault: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        let free = rng.below(2000) as usize;
        simulated::host(node, |host| match fault {
            Fault::FullDisk => host.disk.capacity = Some(host.disk.used_bytes() + free),
            _ => host.disk.is_failing = true,
        });
        sleep(time).await;
        // A crash in between has replaced the disk by a copy.
        tasks::until(|| self.nodes.is_running(node) || self.nodes.has_ended(node)).await;
        simulated::host(node, |host| host.disk.repair());
    }

    fn shutdown_request(&self, node: HostId, rng: &mut Rng) -> &'static str {
        let member = &self.plan.nodes[node];
        let may_skip_save = member.may_lose_data || member.persistence >= Persistence::Aof;
        let requests = ["SHUTDOWN", "SHUTDOWN NOW", "SHUTDOWN NOSAVE", "SHUTDOWN NOSAVE NOW"];
        requests[rng.below(if may_skip_save { 4 } else { 2 }) as usize]
    }

    async fn restore_old_files(&self, node: HostId, rng: &mut Rng) {
        let backup = simulated::host(node, |host| host.disk.clone());
        let id = || {
            self.nodes
                .look(node, |server| server.core.cluster.as_ref().map(|cluster| cluster.me().id))
        };
        let id_of_backup = id();
        let is_empty = rng.below(2) == 0;
        sleep(self.duration(rng)).await;

        // A node with a new ID refuses to join while it has the files of its former ID.
        let is_empty = is_empty || id_of_backup.zip(id()).is_some_and(|(old, new)| old != new);
        let age = if is_empty { "no" } else { "old" };
        simulated::trace(format_args!("!! node {node} is killed, and gets {age} data files"));
        simulated::crash(node, Crash::Kill);
        tasks::until(|| self.nodes.has_ended(node) || self.nodes.is_running(node)).await;
        if self.nodes.has_ended(node) {
            self.nodes.restore_data_files(node, if is_empty { Volume::default() } else { backup });
        }
    }

    /// Chooses the directed links that a network fault at `node` affects.
    fn links(&self, fault: Fault, node: HostId, rng: &mut Rng) -> Vec<Link> {
        let other = self.peer(node, rng);
        // Bit `n` is set if node `n` is on the same side of a partition as `node`.
        let sides = rng.next_u64() | 1 << node;
        let cuts_shard = !self.plan.topology.is_group() && rng.below(3) == 0;
        let shard = self.shard_of(node);
        let is_inside = |each: HostId| match fault {
            Fault::Partition if cuts_shard && shard.is_some() => self.shard_of(each) == shard,
            Fault::Partition => sides >> each & 1 == 1,
            _ => each == node,
        };
        let is_outside = |each: HostId| match fault {
            Fault::Isolation | Fault::PartialIsolation | Fault::Partition => !is_inside(each),
            _ => each == other,
        };

        let mut port = None;
        let mut directions = (true, true);
        if fault != Fault::Isolation {
            directions = pick(rng, &[(true, true), (true, true), (true, false), (false, true)]);
            if self.plan.topology.is_cluster() {
                port = pick(rng, &[None, Some(PORT), Some(BUS_PORT)]);
            }
        }

        let (outward, inward) = directions;
        let all = 0..self.nodes.count();
        let links = all.clone().flat_map(|from| all.clone().map(move |to| Link { from, to, port }));
        let is_hit = |&Link { from, to, .. }: &Link| {
            outward && is_inside(from) && is_outside(to)
                || inward && is_outside(from) && is_inside(to)
        };
        let links: Vec<Link> = links.filter(is_hit).collect();
        simulated::trace(format_args!("!! the links are {}", describe(&links)));
        links
    }
}

/// The request for a script that is busy for about `time`, if `busy-reply-threshold` is 1.
pub fn busy_script(time: Duration, writes: bool) -> String {
    format!(
        "EVAL \"if KEYS[1] then redis.call('SET', KEYS[1], 1) end \
         for _ = 1, 1000 do redis.call('PING') end for _ = 1, {} do end\" {}",
        time.as_millis() * COUNT_PER_MS,
        if writes { "1 {b}string0" } else { "0" }
    )
}

pub fn up_to(longest: Duration, rng: &mut Rng) -> Duration {
    Duration::from_micros(rng.below(longest.as_micros() as u64))
}

fn describe(links: &[Link]) -> String {
    let pairs: Vec<String> =
        links.iter().map(|link| format!("{}>{}", link.from, link.to)).collect();
    let only = match links.first().and_then(|link| link.port) {
        Some(BUS_PORT) => " (only the bus)",
        Some(_) => " (only replication and MIGRATE)",
        None => "",
    };
    pairs.join(" ") + only
}

fn drop_client_connections(links: impl IntoIterator<Item = Link>) {
    for link in links {
        net::drop_silently(Link { port: Some(PORT), ..link });
    }
}
