//! Administrative operations during a random run: failovers, slot migrations, and adding, removing
//! or replacing nodes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::disk::Volume;
use base::io::simulated::{self, HostId};
use base::limits::SLOTS;
use base::rng::Rng;
use base::slots::Slot;
use cluster::Cluster;
use server::Node;

use super::{Fault, up_to};
use crate::simulation::operator::{self, order};
use crate::simulation::plan::{Plan, pick};
use crate::simulation::platform::Platform;
use crate::simulation::workload::TAGS;
use crate::simulation::{GROUP, Nodes, PORT, Reply, address, ask, ask_sentinel, ms, sleep, tasks};

/// One slot in each of the first two shards. These slots never move, so they identify their shards
/// across failovers.
const ANCHORS: [u16; 2] = [0, 6000];

pub struct Operator {
    nodes: Nodes,
    plan: Rc<Plan>,
    platform: Rc<Platform>,
    /// Whether the operator is replacing the weak node.
    is_replacing: Cell<bool>,
    /// Whether the operator is adding or removing nodes.
    is_resizing: Cell<bool>,
    /// The shard of each tag: an index into `ANCHORS`. `None` while its slot moves.
    shards: RefCell<[Option<usize>; TAGS.len()]>,
    /// The slots of [`Fault::HalfReshard`]. A second move of an open slot could hide its keys.
    opened: RefCell<BTreeSet<u16>>,
    libraries: RefCell<Vec<String>>,
}

impl Operator {
    pub fn new(nodes: &Nodes, plan: &Rc<Plan>, platform: &Rc<Platform>) -> Operator {
        Operator {
            nodes: nodes.clone(),
            plan: Rc::clone(plan),
            platform: Rc::clone(platform),
            is_replacing: false.into(),
            is_resizing: false.into(),
            shards: TAGS.map(|tag| Some(usize::from(Slot::of_key(tag.as_bytes()).0 > 5460))).into(),
            opened: RefCell::default(),
            libraries: RefCell::default(),
        }
    }

    pub fn libraries(&self) -> Vec<String> {
        self.libraries.borrow().clone()
    }

    pub async fn work(&self, work: Fault, node: HostId, time: Duration, rng: &mut Rng) {
        match work {
            Fault::ManualFailover if self.plan.topology.is_group() => {
                let reply = ask_sentinel(node, &format!("SENTINEL FAILOVER {GROUP}")).await;
                simulated::trace(format_args!("!! node {node}: SENTINEL FAILOVER -> {reply:?}"));
            }
            Fault::ManualFailover => _ = order(node, "CLUSTER FAILOVER").await,
            Fault::Reshard | Fault::Migration => self.move_slot(work, rng).await,
            Fault::HalfReshard => _ = self.move_slot_halfway(rng).await,
            Fault::Scale => self.scale_first_shard(rng).await,
            Fault::NewReplica => self.add_replica(rng).await,
            Fault::MoveReplica => {
                _ = self.replicate(self.nodes.count() - 1, pick(rng, &ANCHORS), rng).await;
            }
            Fault::MoreAcks => self.raise_acks(node, time).await,
            Fault::Resize => self.resize(rng).await,
            Fault::Library => _ = self.load_library(node, rng).await,
            _ => unreachable!("{work:?} is no work of the operator"),
        }
    }

    /// Repeats a request until the node accepts it, or is removed.
    pub async fn insist(&self, node: HostId, request: &str) {
        while self.nodes.is_deployed(node) && order(node, request).await.is_err() {
            sleep(ms(200)).await;
        }
    }

    async fn raise_acks(&self, node: HostId, time: Duration) {
        let _ = order(node, "CONFIG SET min-replicas-to-ack 2").await;
        sleep(time).await;
        self.insist(node, "CONFIG SET min-replicas-to-ack 1").await;

        // A failover in the meantime preserves the raised value, so the new primary must be
        // reconfigured too.
        let acks = |node: &Node| {
            Some(node.core.cluster.as_ref()?.role().shard().members().current.wanted.least)
        };
        let may_have_more =
            |&node: &HostId| self.nodes.look(node, acks).flatten().is_none_or(|acks| acks > 1);
        while self.nodes.deployed().iter().any(may_have_more) {
            for node in self.nodes.deployed().into_iter().filter(may_have_more) {
                let _ = order(node, "CONFIG SET min-replicas-to-ack 1").await;
            }
            sleep(ms(200)).await;
        }
    }

    async fn scale_first_shard(&self, rng: &mut Rng) {
        for node in (0..self.nodes.count()).filter(|&node| self.plan.nodes[node].shard == 0) {
            let _ = operator::scale(&self.nodes, rng, node, ANCHORS[1]).await;
        }
    }

    /// Moves the slot of a tag to the other of the first two shards.
    async fn move_slot(&self, how: Fault, rng: &mut Rng) {
        let tag = rng.below(TAGS.len() as u64) as usize;
        let Some(source) = self.shards.borrow_mut()[tag].take() else { return };
        let slot = Slot::of_key(TAGS[tag].as_bytes()).0;
        let target = 1 - source;
        let anchors = [ANCHORS[source], ANCHORS[target]];
        match how {
            Fault::Migration => operator::migrate(&self.nodes, rng, TAGS[tag], anchors[1]).await,
            _ => operator::reshard(&self.nodes, rng, slot, anchors).await,
        }
        self.shards.borrow_mut()[tag] = Some(target);
    }

    async fn move_slot_halfway(&self, rng: &mut Rng) -> io::Result<()> {
        let slot = Slot::of_key(pick(rng, self.plan.tags()).as_bytes()).0;
        let anchor = rng.below(SLOTS as u64) as u16;
        let source = operator::owner(&self.nodes, rng, slot).await?;
        let target = operator::owner(&self.nodes, rng, anchor).await?;
        if source == target || !self.opened.borrow_mut().insert(slot) {
            return Ok(());
        }

        order(target.node, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id)).await?;
        order(source.node, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id)).await?;
        operator::move_some_keys(rng, slot, [source.node, target.node], 0).await.map(drop)
    }

    async fn add_replica(&self, rng: &mut Rng) {
        let spare = self.nodes.count() - 1;
        let is_unused = ask(spare, "INFO").await.is_ok_and(|info| info.field("role") == "master");
        if is_unused {
            let _ = self.replicate(spare, ANCHORS[0], rng).await;
        }
    }

    /// Makes a node a replica in the shard of a slot.
    async fn replicate(&self, node: HostId, slot: u16, rng: &mut Rng) -> io::Result<Reply> {
        let primary = operator::owner(&self.nodes, rng, slot).await?;
        if primary.node == node {
            // This may be the node that ran there before it lost its directory. It never returns.
            return Err(io::ErrorKind::NotFound.into());
        }
        order(node, &format!("CLUSTER REPLICATE {}", primary.id)).await
    }

    /// Runs `loss`, which empties the data directory of a node. Without the autopilot, the operator
    /// then adds the node to the first shard and removes its old ID with CLUSTER FORGET.
    pub async fn replace(&self, node: HostId, loss: impl Future<Output = ()>, rng: &mut Rng) {
        if self.is_replacing.replace(true) {
            return;
        }
        if self.plan.autopilot.is_some() {
            loss.await;
        } else if let Ok(Reply::Text(old)) = ask(node, "CLUSTER MYID").await {
            loss.await;
            let others: Vec<HostId> =
                (0..self.nodes.count()).filter(|&other| other != node).collect();
            // A shard may wait for its lost primary until that is forgotten.
            let deadline = simulated::now() + 10 * self.plan.timeout;
            let has_joined = self.join(node, &others, deadline, rng).await;
            sleep(up_to(4 * self.plan.timeout, rng)).await;
            forget(&old, others.iter().copied().collect()).await;
            if !has_joined {
                self.join(node, &others, Duration::MAX, rng).await;
            }
        }
        self.is_replacing.set(false);
    }

    /// Returns whether the node became a replica in the first shard before simulated time `end`.
    async fn join(&self, node: HostId, others: &[HostId], end: Duration, rng: &mut Rng) -> bool {
        while simulated::now() < end {
            if self.replicate(node, ANCHORS[0], rng).await.is_ok() {
                return true;
            }
            let other = address(pick(rng, others)).ip();
            let _ = order(node, &format!("CLUSTER MEET {other} {PORT}")).await;
            sleep(ms(rng.below(1000))).await;
        }
        false
    }

    /// Scales out by deploying all nodes or, if all are deployed already, scales back in to the
    /// number of bootstrap nodes.
    async fn resize(&self, rng: &mut Rng) {
        if self.is_resizing.replace(true) {
            return;
        }
        let bootstrap_nodes =
            self.plan.autopilot.expect("only the autopilot resizes").bootstrap_nodes;
        let (mut deployed, absent): (Vec<HostId>, Vec<HostId>) =
            (0..self.nodes.count()).partition(|&node| self.nodes.is_deployed(node));
        for &node in &absent {
            tasks::until(|| self.nodes.has_ended(node)).await;
            simulated::host(node, |host| host.disk = Volume::default());
            self.nodes.set_deployed(node, true);
            self.platform.start(node, rng);
            sleep(ms(rng.below(100))).await;
        }

        if absent.is_empty() {
            // With its volume, the weak node would lose the order to leave.
            deployed.retain(|&node| Some(node) != self.plan.weak);
            let mut any = || deployed.swap_remove(rng.below(deployed.len() as u64) as usize);
            let leavers = (bootstrap_nodes..self.nodes.count()).map(|_| any()).collect();
            self.remove(leavers, rng).await;
        }
        self.is_resizing.set(false);
    }

    /// Removes nodes with CLUSTER LEAVE. A node that restarts after leaving rejoins, so the command
    /// is repeated. After a power loss it may still have data, in which case it stays outside.
    async fn remove(&self, mut leavers: Vec<HostId>, rng: &mut Rng) {
        let satisfies = |node, test: fn(&Cluster, &str) -> bool| {
            let passes = self.nodes.look(node, |server| {
                let reason = server.core.autopilot_status().reason;
                server.core.cluster.as_deref().is_some_and(|cluster| test(cluster, &reason))
            });
            passes == Some(true)
        };
        let is_outside = |cluster: &Cluster, reason: &str| {
            cluster.peers().has_left_cluster()
                || cluster.is_new() && reason.contains("data of its own")
        };

        while !leavers.is_empty() {
            for &node in &leavers {
                if !satisfies(node, is_outside)
                    && !satisfies(node, |cluster, _| cluster.peers().is_leaving_cluster())
                {
                    _ = order(node, "CLUSTER LEAVE").await;
                }
            }
            sleep(ms(200)).await;
            for node in leavers.extract_if(.., |&mut node| satisfies(node, is_outside)) {
                self.platform.remove(node, rng);
            }
        }
    }

    /// Loads a new library on each primary that a node names, as client libraries do. The library
    /// counts only if none of these primaries knows a further one afterwards.
    async fn load_library(&self, node: HostId, rng: &mut Rng) -> io::Result<()> {
        let name = format!("library{}", rng.next_u64());
        let code = format!("#!lua name={name}\\nredis.register_function('{name}', function() end)");

        let primaries = self.primaries(node).await?;
        for &primary in &primaries {
            order(primary, &format!("FUNCTION LOAD \"{code}\"")).await?;
        }
        for &primary in &primaries {
            if self.primaries(primary).await? != primaries {
                return Ok(());
            }
        }
        self.libraries.borrow_mut().push(name);
        Ok(())
    }

    /// The owners of all slots, as a node names them.
    async fn primaries(&self, node: HostId) -> io::Result<BTreeSet<HostId>> {
        let mut primaries = BTreeSet::new();
        let mut covered = 0;
        for range in ask(node, "CLUSTER SLOTS").await?.elements() {
            if let [Reply::Integer(first), Reply::Integer(last), owner, ..] = range.elements()
                && let Some(primary) =
                    operator::node_at(&self.nodes, &owner.elements()[0].to_string())
            {
                primaries.insert(primary);
                covered += (last - first + 1) as usize;
            }
        }
        if covered == SLOTS { Ok(primaries) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

/// Repeats CLUSTER FORGET until all nodes have accepted it. Outside quorum mode, the other nodes
/// must not forget a failed primary before its replicas do, or they would not vote for a successor.
async fn forget(id: &str, mut nodes: VecDeque<HostId>) {
    while let Some(node) = nodes.pop_front() {
        match order(node, &format!("CLUSTER FORGET {id}")).await.map_err(|error| error.to_string())
        {
            Err(error) if error.contains("no longer waits") => nodes.push_back(node),
            Err(error) if !error.contains("Unknown node") => nodes.push_front(node),
            _ => continue,
        }
        sleep(ms(500)).await;
    }
}
