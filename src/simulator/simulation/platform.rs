//! The orchestrator of a random run, in the role of Kubernetes or Docker. A node may get a new IP
//! address whenever it starts, while DNS keeps returning the old one for a while. The old address
//! is reused by another node or by the *neighbor*, a second deployment on the same network.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, Crash, HostId, net};
use base::rng::Rng;

use super::faults::up_to;
use super::invariants::{self, InvariantChecker};
use super::plan::{Plan, Topology, pick};
use super::workload::{Client, History, TAGS};
use super::{Nodes, address, ms, sleep, spawn, tasks};

/// The neighbor writes large values so that its replication offset is ahead, because a replica
/// prefers the node with the longer log.
const BUSY_VALUE_BYTES: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Neighbor {
    /// A busy server without a cluster.
    Standalone,
    /// A cluster or group that has formed.
    Running,
    /// A cluster or group that starts when an address has become free.
    New,
    /// All volumes are copied at one moment, and start as a second deployment.
    Copy,
}

/// The properties of the platform, which are chosen from the seed.
#[derive(Debug, Default)]
pub struct PlatformPlan {
    pub changes_addresses: bool,
    /// The DNS keeps an old answer for up to this many node timeouts.
    dns_timeouts: u32,
    pub neighbor: Option<Neighbor>,
    /// Whether each deployment has its own `cluster-name`.
    pub has_names: bool,
}

impl PlatformPlan {
    /// Picks a combination that the nodes are expected to survive. Addresses change only with the
    /// cluster bus, because otherwise a node cannot tell who answers at an address. Copied volumes
    /// need seeds to find each other, and are safe only under a different `cluster-name`.
    pub fn choose(topology: Topology, has_seeds: bool, rng: &mut Rng) -> PlatformPlan {
        if !topology.is_cluster() {
            return PlatformPlan::default();
        }

        let changes_addresses = rng.below(2) == 0;
        let neighbor = match rng.below(10) {
            0 if has_seeds => Some(Neighbor::Copy),
            1..7 if changes_addresses => {
                Some(pick(rng, &[Neighbor::Standalone, Neighbor::Running, Neighbor::New]))
            }
            _ => None,
        };

        let has_names = rng.below(3) > 0 || neighbor == Some(Neighbor::Copy);
        PlatformPlan { changes_addresses, dns_timeouts: pick(rng, &[0, 2, 8]), neighbor, has_names }
    }
}

pub struct Platform {
    plan: Rc<Plan>,
    nodes: Nodes,
    neighbor: Nodes,
    /// Addresses that a node has released and that can be reused.
    free: RefCell<Vec<IpAddr>>,
    /// The number of fresh addresses allocated so far.
    issued: Cell<u16>,
    /// Whether a node of the neighbor is on its way to another address.
    is_moving: Cell<bool>,
}

impl Platform {
    /// Configures the host names and the cluster name. Must be called before the nodes start.
    pub fn new(nodes: &Nodes, plan: &Rc<Plan>, checker: &Rc<InvariantChecker>) -> Rc<Platform> {
        let platform = Platform {
            plan: Rc::clone(plan),
            nodes: nodes.clone(),
            neighbor: Nodes::checked(1, checker),
            free: RefCell::default(),
            issued: 0.into(),
            is_moving: false.into(),
        };
        for node in 0..nodes.count() {
            platform.name(nodes, node);
            simulated::host(node, |host| host.is_in_service = nodes.is_deployed(node));
        }
        Rc::new(platform)
    }

    fn name(&self, nodes: &Nodes, node: HostId) {
        if nodes.directives(node).contains("cluster-seeds") {
            nodes.configure(node, &format!("cluster-announce-hostname host-{node}"));
        }
        if self.plan.surroundings.has_names
            && nodes.directives(node).contains("cluster-node-timeout")
        {
            nodes.configure(node, &format!("cluster-name namespace-{}", nodes.namespace));
        }
    }

    /// Call this when the process of a node has ended. The node may lose its address.
    pub fn on_end(self: &Rc<Self>, node: HostId, rng: &mut Rng) {
        // Without seeds, the nodes find each other only if some keep their addresses.
        let may_move = self.plan.autopilot.is_some() || self.plan.nodes[node].shard == 0;
        if !self.plan.surroundings.changes_addresses || !may_move || rng.below(4) == 0 {
            return;
        }

        let old = address(node).ip();
        self.issued.update(|issued| issued + 1);
        let [high, low] = self.issued.get().to_be_bytes();
        net::set_ip(node, [10, 1, high, low].into());

        if self.neighbor.count() > 0 && rng.below(3) > 0 && !self.is_moving.replace(true) {
            spawn(Rc::clone(self).move_neighbor(old, Rng::seeded(rng.next_u64())));
        } else {
            self.free.borrow_mut().push(old);
        }
    }

    /// Starts a node of the first deployment, perhaps at the former address of another node.
    pub fn start(&self, node: HostId, rng: &mut Rng) {
        let may_move = self.plan.autopilot.is_some() || self.plan.nodes[node].shard == 0;
        let mut free = self.free.borrow_mut();
        if may_move && !free.is_empty() && rng.below(2) == 0 {
            let index = rng.below(free.len() as u64) as usize;
            net::set_ip(node, std::mem::replace(&mut free[index], address(node).ip()));
        }
        self.start_in(&self.nodes, node, rng);
    }

    fn start_in(&self, nodes: &Nodes, node: HostId, rng: &mut Rng) {
        simulated::trace(format_args!("!! node {node} starts at {}", address(node).ip()));
        nodes.start(node);
        self.publish(nodes, node, rng);
    }

    /// Removes a node of the first deployment. Its volume stays.
    pub fn remove(&self, node: HostId, rng: &mut Rng) {
        simulated::trace(format_args!("!! node {node} is removed"));
        self.nodes.set_deployed(node, false);
        simulated::crash(node, Crash::Kill);
        self.publish(&self.nodes, node, rng);
    }

    /// Updates the DNS records of a node after a random delay that models cached answers.
    fn publish(&self, nodes: &Nodes, node: HostId, rng: &mut Rng) {
        let delay = up_to(self.plan.timeout * self.plan.surroundings.dns_timeouts + ms(1), rng);
        let nodes = nodes.clone();
        spawn(async move {
            sleep(delay).await;
            net::update_dns(node);
            simulated::host(node, |host| host.is_in_service = nodes.is_deployed(node));
        });
    }

    /// The address of any node of both deployments.
    pub fn any_address(&self, rng: &mut Rng) -> IpAddr {
        address(pick(rng, &[self.nodes.deployed(), self.neighbor.deployed()].concat())).ip()
    }

    // ---- the neighbor

    /// Deploys the neighbor. Until simulated time `end`, a client in each deployment writes marker
    /// keys, which let the invariant checker detect data that crosses between deployments.
    pub async fn run_neighbor(self: Rc<Self>, mut rng: Rng, end: Duration) {
        let Some(kind) = self.plan.surroundings.neighbor else { return };
        if kind == Neighbor::Copy {
            sleep(up_to((end - simulated::now()) / 2, &mut rng)).await;
            self.copy_volumes();
        }

        for directives in self.plan.neighbor_directives() {
            self.name(&self.neighbor, self.neighbor.add(&directives));
        }
        if kind != Neighbor::New {
            self.start_neighbor(&mut rng);
        }

        let is_group = self.plan.topology.is_group();
        spawn(write_marker_keys(self.nodes.clone(), is_group, Rng::seeded(rng.next_u64()), end));
        write_marker_keys(
            self.neighbor.clone(),
            is_group && kind != Neighbor::Standalone,
            rng,
            end,
        )
        .await;
    }

    fn copy_volumes(&self) {
        simulated::trace("!! all volumes are copied");
        for node in self.nodes.deployed() {
            let copy = self.neighbor.add(&self.nodes.directives(node));
            let volume = simulated::host(node, |host| host.disk.clone()).without_open_files();
            simulated::host(copy, |host| {
                host.disk = volume;
                host.disk.repair();
            });
            self.name(&self.neighbor, copy);
        }
    }

    fn start_neighbor(&self, rng: &mut Rng) {
        for node in
            self.neighbor.deployed().into_iter().filter(|&node| self.neighbor.has_ended(node))
        {
            self.start_in(&self.neighbor, node, rng);
        }
    }

    /// Restarts a node of the neighbor at an address that has just become free.
    async fn move_neighbor(self: Rc<Self>, ip: IpAddr, mut rng: Rng) {
        let node = pick(&mut rng, &self.neighbor.deployed());
        sleep(up_to(self.plan.timeout / 2, &mut rng)).await;
        simulated::crash(node, Crash::Kill);
        tasks::until(|| self.neighbor.has_ended(node)).await;

        self.free.borrow_mut().push(address(node).ip());
        net::set_ip(node, ip);
        self.start_neighbor(&mut rng);
        self.is_moving.set(false);
    }
}

async fn write_marker_keys(nodes: Nodes, is_group: bool, rng: Rng, end: Duration) {
    let mut client = Client::new(0, rng, nodes.deployed(), History::default()).in_group(is_group);
    let value = "v".repeat(if nodes.namespace == 0 { 1 } else { BUSY_VALUE_BYTES });
    for tag in TAGS.into_iter().cycle().take_while(|_| simulated::now() < end) {
        client
            .request(tag, format!("SET {} {value}", invariants::marker_key(tag, nodes.namespace)))
            .await;
        sleep(ms(100)).await;
    }
}
