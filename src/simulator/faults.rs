//! The faults of a random run, and the work of an operator. A run has only a few kinds, because
//! many kinds at once hide each other (Groce et al., "Swarm Testing"). Most faults strike right
//! after a node has changed its state.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::operator::{self, order};
use super::random::{Persistence, Plan, Topology, pick};
use super::server_log::{self, Line};
use super::workload::TAGS;
use super::{BUS_PORT, GROUP, Nodes, PORT, Reply, address, ask_sentinel, ms, sleep, spawn, tasks};
use crate::base::rng::Rng;
use crate::io::simulated::disk::Volume;
use crate::io::simulated::net::{self, Defect, Link};
use crate::io::simulated::{self, Crash, HostId, Suspended};
use crate::keyspace::Slot;

/// A slot of the first shard and a slot of the second. Neither moves.
const ANCHORS: [u16; 2] = [0, 6000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    PowerLoss,
    Shutdown,
    /// The node restarts with the data files of an earlier time, or with none.
    OldFiles,
    Pause,
    SlowDisk,
    FullDisk,
    /// The syncs of files fail.
    FailingDisk,
    ClockJump,
    /// The node reaches no other node. Clients still reach it.
    Isolation,
    /// Two random groups of nodes do not reach each other.
    Partition,
    /// One link, perhaps only in one direction, and only for the bus or for replication.
    CutLink,
    SlowLink,
    ResetLink,
    /// BGSAVE or BGREWRITEAOF.
    Save,
    ManualFailover,
    Reshard,
    /// An atomic slot migration.
    Migration,
    /// The first shard gives all its slots away in one migration, or gets them back.
    Scale,
    /// The last node, which begins without slots, becomes a replica.
    NewReplica,
    /// The last node becomes a replica in one of the first two shards, again and again.
    MoveReplica,
    /// The last node restarts with an empty folder, and joins the first shard under a new ID.
    EmptyFolder,
    /// A node has another `min-replicas-to-ack` for some time.
    MoreAcks,
}

/// The kinds that are the work of an operator in a cluster.
const OPERATOR: &[Fault] = &[
    Fault::ManualFailover,
    Fault::Reshard,
    Fault::Migration,
    Fault::Scale,
    Fault::NewReplica,
    Fault::MoveReplica,
    Fault::EmptyFolder,
    Fault::MoreAcks,
];

impl Fault {
    /// Chooses the kinds for a run: one or two of each group that the topology has, or none.
    pub fn choose(topology: Topology, rng: &mut Rng) -> Vec<Fault> {
        use Fault::*;
        const ENDS: &[Fault] = &[Kill, Kill, PowerLoss, PowerLoss, Shutdown, OldFiles, Pause];
        const MACHINE: &[Fault] = &[SlowDisk, FullDisk, FailingDisk, ClockJump, Save];
        const NETWORK: &[Fault] = &[Isolation, Partition, CutLink, CutLink, SlowLink, ResetLink];
        const PLAIN_OPERATOR: &[Fault] = &[ManualFailover, Reshard, Migration, NewReplica];
        const QUORUM_OPERATOR: &[Fault] = &[
            ManualFailover,
            Reshard,
            Reshard,
            Migration,
            NewReplica,
            MoveReplica,
            EmptyFolder,
            MoreAcks,
        ];
        let operator = match topology {
            Topology::Quorum => QUORUM_OPERATOR,
            Topology::Group => &[ManualFailover],
            Topology::QuorumGroup => &[ManualFailover, ManualFailover, MoreAcks, EmptyFolder],
            _ => PLAIN_OPERATOR,
        };
        let groups: &[(&[Fault], &[usize])] = match topology {
            Topology::Single => &[(ENDS, &[1, 2]), (MACHINE, &[0, 1, 2])],
            Topology::Replicas => &[(ENDS, &[1, 2]), (MACHINE, &[0, 1]), (NETWORK, &[0, 1, 2])],
            _ => &[
                (ENDS, &[0, 1, 1, 2]),
                (MACHINE, &[0, 0, 0, 1]),
                (NETWORK, &[1, 2]),
                (operator, &[0, 1, 1, 2]),
            ],
        };
        let mut faults = Vec::new();
        for (group, counts) in groups {
            faults.extend((0..pick(rng, counts)).map(|_| pick(rng, group)));
        }
        // A failed sync leaves a hole in a file, which a power loss uncovers. The node then refuses
        // to start, and an operator must decide.
        if faults.contains(&PowerLoss) {
            faults.retain(|&fault| fault != FailingDisk);
        }
        faults
    }

    /// Whether the fault needs a last node that begins without a shard.
    pub fn needs_spare(self) -> bool {
        matches!(self, Fault::NewReplica | Fault::MoveReplica | Fault::EmptyFolder)
    }

    /// Whether a node with these files promises to keep its writes through the fault.
    fn is_survived_with(self, persistence: Persistence) -> bool {
        match self {
            Fault::OldFiles => false,
            Fault::PowerLoss => persistence == Persistence::SyncedLog,
            Fault::Kill => persistence >= Persistence::Log,
            Fault::Shutdown => persistence >= Persistence::Snapshots,
            _ => true,
        }
    }
}

/// The source of the faults of one run.
pub struct Faults {
    nodes: Nodes,
    plan: Rc<Plan>,
    /// The number of faults that have not ended.
    active: Cell<usize>,
    /// Whether an ended node is started again.
    restarts: Cell<bool>,
    /// Whether the operator is replacing the last node.
    is_replacing: Cell<bool>,
    /// The shard of each tag: an index into `ANCHORS`. `None` while its slot moves.
    shards: RefCell<[Option<usize>; TAGS.len()]>,
}

impl Faults {
    /// Also starts a supervisor for each node, which restarts the node whenever it has ended.
    pub fn new(nodes: Nodes, plan: Rc<Plan>, rng: &mut Rng) -> Rc<Faults> {
        let shards =
            TAGS.map(|tag| Some(usize::from(Slot::of_key(tag.as_bytes()).0 > 5460))).into();
        let faults = Rc::new(Faults {
            nodes,
            plan,
            active: 0.into(),
            restarts: true.into(),
            is_replacing: false.into(),
            shards,
        });
        for node in 0..faults.nodes.count() {
            spawn(Rc::clone(&faults).supervise(node, Rng::seeded(rng.next_u64())));
        }
        faults
    }

    async fn supervise(self: Rc<Self>, node: HostId, mut rng: Rng) {
        loop {
            tasks::until(|| self.nodes.has_ended(node)).await;
            sleep(self.duration(&mut rng)).await;
            if self.restarts.get() && self.nodes.has_ended(node) {
                simulated::trace(format_args!("!! node {node} starts"));
                self.nodes.start(node);
            }
        }
    }

    /// Whether all faults have ended, and the operator has finished.
    pub fn is_over(&self) -> bool {
        self.active.get() == 0
    }

    pub fn stop_restarts(&self) {
        self.restarts.set(false);
    }

    /// Begins faults until the true time `end`. The operator works at the same time, so that faults
    /// can meet each step of the operator.
    pub async fn run(self: Rc<Self>, mut rng: Rng, end: Duration) {
        let (work, faults): (Vec<Fault>, Vec<Fault>) =
            self.plan.faults.iter().partition(|fault| OPERATOR.contains(fault));
        for work in work {
            spawn(Rc::clone(&self).operate(work, Rng::seeded(rng.next_u64()), end));
        }
        while simulated::now() < end {
            let node = self.wait_for_moment(&mut rng).await;
            self.begin(pick(&mut rng, &faults), node, &mut rng);
            // Some faults come in bursts.
            let rest = if rng.below(3) == 0 { Duration::ZERO } else { self.plan.fault_interval };
            sleep(up_to(rest, &mut rng)).await;
        }
    }

    async fn operate(self: Rc<Self>, work: Fault, mut rng: Rng, end: Duration) {
        let pause = self.plan.timeout * if work.needs_spare() { 10 } else { 3 };
        loop {
            sleep(up_to(pause, &mut rng)).await;
            if simulated::now() >= end {
                return;
            }
            self.begin(work, self.any_node(&mut rng), &mut rng);
        }
    }

    fn begin(self: &Rc<Self>, fault: Fault, node: HostId, rng: &mut Rng) {
        let member = &self.plan.nodes[node];
        if member.may_lose_data || fault.is_survived_with(member.persistence) {
            let (faults, mut rng) = (Rc::clone(self), Rng::seeded(rng.next_u64()));
            self.active.update(|active| active + 1);
            spawn(async move {
                faults.strike(fault, node, &mut rng).await;
                faults.active.update(|active| active - 1);
            });
        }
    }

    /// Waits for a rare change of state, or for a random time. Returns the node to strike.
    async fn wait_for_moment(&self, rng: &mut Rng) -> HostId {
        let deadline = simulated::now() + up_to(2 * self.plan.fault_interval, rng);
        while let Some(Line { node, count }) = server_log::next_line(deadline).await {
            if self.is_exposed(node, rng) && rng.below(count + 2) == 0 {
                return if rng.below(3) == 0 { self.any_node(rng) } else { node };
            }
        }
        self.any_node(rng)
    }

    /// Most faults strike the nodes that begin in the first shard. So faults meet each other, and
    /// the other shards can still vote.
    fn is_exposed(&self, node: HostId, rng: &mut Rng) -> bool {
        self.plan.nodes[node].shard == 0 || rng.below(12) == 0
    }

    fn any_node(&self, rng: &mut Rng) -> HostId {
        loop {
            let node = rng.below(self.nodes.count() as u64) as HostId;
            if self.is_exposed(node, rng) {
                return node;
            }
        }
    }

    /// Returns another node. Prefers the nodes that begin in the same shard.
    fn peer(&self, node: HostId, rng: &mut Rng) -> HostId {
        loop {
            let other = rng.below(self.nodes.count() as u64) as HostId;
            let is_near = self.plan.nodes[other].shard == self.plan.nodes[node].shard;
            if other != node && (is_near || rng.below(8) == 0) {
                return other;
            }
        }
    }

    /// From a moment to several node timeouts.
    fn duration(&self, rng: &mut Rng) -> Duration {
        let longest_ms =
            self.plan.timeout.as_millis() as u64 * [1, 16, 32, 64][rng.below(4) as usize];
        ms(rng.below(longest_ms / 8))
    }

    async fn strike(&self, fault: Fault, node: HostId, rng: &mut Rng) {
        let time = self.duration(rng);
        let announce =
            |how: &str| simulated::trace(format_args!("!! {fault:?} of node {node}{how}"));
        let lasting = format!(" for {time:?}");
        match fault {
            Fault::Kill | Fault::PowerLoss => {
                let how = if fault == Fault::Kill { Crash::Kill } else { Crash::PowerLoss };
                if rng.below(2) == 0 && self.nodes.is_running(node) {
                    simulated::host(node, |host| host.crashes_after = Some((rng.below(12), how)));
                } else {
                    announce("");
                    simulated::crash(node, how);
                }
            }
            Fault::Shutdown => _ = order(node, self.shutdown_request(node, rng)).await,
            Fault::OldFiles => self.restore_old_files(node, rng).await,
            Fault::Pause | Fault::SlowDisk if self.nodes.is_running(node) => {
                announce(&lasting);
                let tasks = if fault == Fault::Pause { Suspended::All } else { Suspended::Workers };
                simulated::suspend(node, tasks);
                sleep(time).await;
                simulated::suspend(node, Suspended::Nothing);
            }
            Fault::Pause | Fault::SlowDisk => {}
            Fault::FullDisk | Fault::FailingDisk => {
                announce(&lasting);
                self.impair_disk(fault, node, time, rng).await;
            }
            Fault::ClockJump => {
                let offset_us = rng.below(4_000_000) as i64 - 2_000_000;
                announce(&format!(" to {offset_us} µs from the true time"));
                simulated::host(node, |host| host.clock_offset_us = offset_us);
            }
            Fault::Isolation | Fault::Partition | Fault::CutLink | Fault::SlowLink => {
                let defect =
                    if fault == Fault::SlowLink { Defect::Delay(time / 2) } else { Defect::Cut };
                let links = self.links(fault, node, rng);
                announce(&format!("{lasting}: {}", describe(&links)));
                links.iter().for_each(|&link| net::impair(link, defect));
                sleep(time).await;
                simulated::trace(format_args!("!! the {fault:?} of node {node} ends"));
                links.iter().for_each(|&link| net::repair(link, defect));
            }
            Fault::ResetLink => {
                let links = self.links(fault, node, rng);
                announce(&format!(": {}", describe(&links)));
                links.into_iter().for_each(net::reset);
            }
            Fault::Save => _ = order(node, ["BGSAVE", "BGREWRITEAOF"][rng.below(2) as usize]).await,
            Fault::ManualFailover if self.plan.topology.is_group() => {
                let reply = ask_sentinel(node, &format!("SENTINEL FAILOVER {GROUP}")).await;
                announce(&format!(": {reply:?}"));
            }
            Fault::ManualFailover => _ = order(node, "CLUSTER FAILOVER").await,
            Fault::Reshard | Fault::Migration => self.move_slot(fault, rng).await,
            Fault::Scale => self.scale_first_shard(rng).await,
            Fault::NewReplica => self.add_replica(rng).await,
            Fault::MoveReplica => _ = self.replicate(pick(rng, &ANCHORS), rng).await,
            Fault::EmptyFolder if self.plan.topology.is_group() => self.empty_last_folder().await,
            Fault::EmptyFolder => self.replace_spare(rng).await,
            Fault::MoreAcks => Self::raise_acks(node, time).await,
        }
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

    async fn scale_first_shard(&self, rng: &mut Rng) {
        for node in (0..self.nodes.count()).filter(|&it| self.plan.nodes[it].shard == 0) {
            let _ = operator::scale(&self.nodes, rng, node, ANCHORS[1]).await;
        }
    }

    async fn raise_acks(node: HostId, time: Duration) {
        let _ = order(node, "CONFIG SET min-replicas-to-ack 2").await;
        sleep(time).await;
        while order(node, "CONFIG SET min-replicas-to-ack 1").await.is_err() {
            sleep(ms(200)).await;
        }
    }

    fn shutdown_request(&self, node: HostId, rng: &mut Rng) -> &'static str {
        let member = &self.plan.nodes[node];
        let may_skip_save = member.may_lose_data || member.persistence >= Persistence::Log;
        let requests = ["SHUTDOWN", "SHUTDOWN NOW", "SHUTDOWN NOSAVE", "SHUTDOWN NOSAVE NOW"];
        requests[rng.below(if may_skip_save { 4 } else { 2 }) as usize]
    }

    async fn restore_old_files(&self, node: HostId, rng: &mut Rng) {
        let backup = simulated::host(node, |host| host.disk.clone());
        let is_empty = rng.below(2) == 0;
        sleep(self.duration(rng)).await;
        let age = if is_empty { "no" } else { "old" };
        simulated::trace(format_args!("!! node {node} is killed, and gets {age} data files"));
        simulated::crash(node, Crash::Kill);
        tasks::until(|| self.nodes.has_ended(node) || self.nodes.is_running(node)).await;
        if self.nodes.has_ended(node) {
            self.nodes.restore_data_files(node, if is_empty { Volume::default() } else { backup });
        }
    }

    fn links(&self, fault: Fault, node: HostId, rng: &mut Rng) -> Vec<Link> {
        let (other, sides) = (self.peer(node, rng), rng.next_u64() | 1 << node);
        let is_inside = |each: HostId| match fault {
            Fault::Partition => sides >> each & 1 == 1,
            _ => each == node,
        };
        let is_outside = |each: HostId| match fault {
            Fault::Isolation | Fault::Partition => !is_inside(each),
            _ => each == other,
        };
        let port = pick(rng, &[None, Some(PORT), Some(BUS_PORT)]);
        let port = port.filter(|_| self.plan.topology.is_cluster());
        let (outward, inward) =
            [(true, true), (true, true), (true, false), (false, true)][rng.below(4) as usize];
        let all = 0..self.nodes.count();
        let links = all.clone().flat_map(|from| all.clone().map(move |to| Link { from, to, port }));
        let is_hit = |&Link { from, to, .. }: &Link| {
            outward && is_inside(from) && is_outside(to)
                || inward && is_outside(from) && is_inside(to)
        };
        links.filter(is_hit).collect()
    }

    /// Moves the slot of a tag to the other of the first two shards.
    async fn move_slot(&self, how: Fault, rng: &mut Rng) {
        let tag = rng.below(TAGS.len() as u64) as usize;
        let Some(source) = self.shards.borrow_mut()[tag].take() else { return };
        let (slot, target) = (Slot::of_key(TAGS[tag].as_bytes()).0, 1 - source);
        let anchors = [ANCHORS[source], ANCHORS[target]];
        match how {
            Fault::Migration => operator::migrate(&self.nodes, rng, TAGS[tag], anchors[1]).await,
            _ => operator::reshard(&self.nodes, rng, slot, anchors).await,
        }
        self.shards.borrow_mut()[tag] = Some(target);
    }

    async fn add_replica(&self, rng: &mut Rng) {
        let spare = self.nodes.count() - 1;
        let is_unused =
            super::ask(spare, "INFO").await.is_ok_and(|info| info.field("role") == "master");
        if is_unused {
            let _ = self.replicate(ANCHORS[0], rng).await;
        }
    }

    /// Makes the last node a replica in the shard of a slot.
    async fn replicate(&self, slot: u16, rng: &mut Rng) -> io::Result<Reply> {
        let primary = operator::owner(&self.nodes, rng, slot).await?;
        let last = self.nodes.count() - 1;
        if primary.node == last {
            // This may be the node that ran there before it lost its folder. It never returns.
            return Err(io::ErrorKind::NotFound.into());
        }
        order(last, &format!("CLUSTER REPLICATE {}", primary.id)).await
    }

    async fn empty_last_folder(&self) {
        let last = self.nodes.count() - 1;
        simulated::trace(format_args!("!! node {last} is killed, and gets an empty folder"));
        while !self.nodes.has_ended(last) {
            // The node may have been started again since the last look.
            simulated::crash(last, Crash::Kill);
            sleep(ms(1)).await;
        }
        simulated::host(last, |host| host.disk = Volume::default());
    }

    async fn replace_spare(&self, rng: &mut Rng) {
        let spare = self.nodes.count() - 1;
        if self.is_replacing.replace(true) {
            return;
        }
        if let Ok(Reply::Text(old)) = super::ask(spare, "CLUSTER MYID").await {
            self.empty_last_folder().await;
            while self.replicate(ANCHORS[0], rng).await.is_err() {
                let other = address(rng.below(spare as u64) as HostId).ip();
                let _ = order(spare, &format!("CLUSTER MEET {other} {PORT}")).await;
                sleep(ms(rng.below(1000))).await;
            }
            sleep(self.duration(rng)).await;
            forget(&old, (0..spare).collect()).await;
        }
        self.is_replacing.set(false);
    }
}

fn up_to(longest: Duration, rng: &mut Rng) -> Duration {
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

/// Repeats CLUSTER FORGET until all nodes have accepted it. Without members, the others must not
/// forget a failed primary before its replicas do, or they would not vote for a successor.
async fn forget(id: &str, mut nodes: VecDeque<HostId>) {
    while let Some(node) = nodes.pop_front() {
        match order(node, &format!("CLUSTER FORGET {id}")).await.map_err(|it| it.to_string()) {
            Err(error) if error.contains("no longer waits") => nodes.push_back(node),
            Err(error) if !error.contains("Unknown node") => nodes.push_front(node),
            _ => continue,
        }
        sleep(ms(500)).await;
    }
}
