//! Resolves the names in `cluster-seeds`, and keeps *probes* to their addresses. A probe is a link
//! that carries only greetings, so neither end adds the other to its node table.
//!
//! A new node probes every address until it is in a cluster. A node in a cluster only probes
//! addresses at which it reaches no known node, and meets any node of its own cluster that answers
//! there. This is how nodes find each other again after their addresses change.
//!
//! A *greeting* is the message in which a node describes itself (`joining.rs`). To *meet* a node is
//! to start a handshake with it, as CLUSTER MEET does.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base::format;
use base::sort::CollectByInserting;

use super::joining::{Greeting, Stage};
use crate::protocol::{
    Cluster, ClusterId, ClusterNode, Env, GreetingSender, LinkId, NodeAddress, NodeFlags, NodeId,
    Seed,
};

/// The pause between two lookups of a name, and between two greetings, while this node is alone.
pub(super) const HURRY_MS: u64 = 250;
/// The longest such pause of a node that knows other nodes.
const REST_MS: u64 = 5000;
/// Minimum time that a probe waits for an answer. It normally waits one node timeout, and at most
/// `REST_MS`.
const PATIENCE_MS: u64 = 2000;
/// How many node timeouts a rebalance waits for the node at a new address to join.
const NEWCOMER_TIMEOUTS: u64 = 8;
/// Maximum number of addresses per name, so that a name server cannot make this node open an
/// unlimited number of links.
const ADDRESSES_MAX: usize = 4096;

/// The last greeting on a probe, with its sender.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) node: NodeId,
    /// The address that the sender announces.
    pub(super) address: NodeAddress,
    pub(super) cluster: Option<ClusterId>,
    pub(super) greeting: Greeting,
}

/// One answer of each node, with the probed address.
pub(super) type Answers<'a> = BTreeMap<NodeId, (SocketAddr, &'a Answer)>;

impl Answer {
    /// Whether the sender belongs to this node's cluster. Primaries restored from a backup know no
    /// other node and have no cluster ID; they belong together if their slots do not overlap.
    fn belongs_to(&self, cluster: &Cluster) -> bool {
        match (cluster.peers().cluster_id(), &self.greeting.stage) {
            (_, Stage::OtherName {} | Stage::HasLeft {}) => false,
            (Some(_), _) => self.cluster == cluster.peers().cluster_id(),
            _ if cluster.nodes().find(&self.node).is_some() => true,
            (None, Stage::Member { assigned }) => {
                let is_restored = self.cluster.is_none() && self.greeting.has_group_of(cluster);
                let own = cluster.slots().assigned_slots();
                is_restored && !own.is_empty() && !own.intersects(assigned)
            }
            (None, _) => false,
        }
    }
}

/// The DNS state of one host name in `cluster-seeds`.
#[derive(Debug)]
struct Name {
    /// Empty if the last lookup has failed.
    addresses: Vec<IpAddr>,
    /// When the next lookup is due. `None` while a lookup runs.
    due_ms: Option<u64>,
}

/// The state of one seed address. It outlives the links that are opened to that address.
#[derive(Debug, Default)]
struct Probe {
    link: Option<LinkId>,
    /// The last answer on `link`.
    answer: Option<Answer>,
    /// The last node that was seen at the address, also on an earlier link.
    node: Option<NodeId>,
    /// When the seeds have first named the address.
    named_ms: u64,
    /// When the link was opened, or the last answer has arrived.
    heard_ms: u64,
    /// When the next link or the next greeting is due.
    due_ms: u64,
}

impl Probe {
    /// Whether this node and the node at the address know each other. A node that has forgotten
    /// this one still answers pings, but does not open a link to it.
    fn is_in_touch(&self, cluster: &Cluster) -> bool {
        let node = self.node.and_then(|id| cluster.nodes().with_id(&id));
        let knows_me = |node: &ClusterNode| node.inbound.is_some() || node.is(NodeFlags::MYSELF);
        node.is_some_and(|node| is_reached(node, cluster) && knows_me(node))
    }

    /// Closes a needless or silent link, and opens a missing link.
    fn update_link(&mut self, address: SocketAddr, cluster: &mut Cluster, env: Env) {
        let is_wanted = cluster.is_new() || !self.is_in_touch(cluster);
        let patience_ms = cluster.settings().node_timeout_ms.clamp(PATIENCE_MS, REST_MS);
        let is_late = env.now_ms - self.heard_ms > patience_ms + pause_ms(cluster);
        let is_over = |link: &mut LinkId| {
            !is_wanted || is_late || cluster.peers().links().get(*link).is_none()
        };
        if let Some(link) = self.link.take_if(is_over) {
            cluster.peers_mut().close_link(link);
            self.answer = None;
            self.due_ms = self.due_ms.min(env.now_ms + HURRY_MS);
        }

        if self.link.is_none() && is_wanted && env.now_ms >= self.due_ms {
            self.link = Some(cluster.peers_mut().open_probe(address, env.now_ms));
            self.heard_ms = env.now_ms;
            self.due_ms = env.now_ms + HURRY_MS;
        }
    }
}

/// The interval between two lookups of a name, and between two greetings on a probe.
fn pause_ms(cluster: &Cluster) -> u64 {
    match cluster.nodes().len() {
        1 => HURRY_MS,
        _ => (cluster.settings().node_timeout_ms / 2).clamp(HURRY_MS, REST_MS),
    }
}

/// Whether `node` is this node, or is not failing and has answered on this node's link to it.
fn is_reached(node: &ClusterNode, cluster: &Cluster) -> bool {
    let link = node.link.and_then(|link| cluster.peers().links().get(link));
    let has_answered = link.is_some_and(|link| link.is_verified);
    node.is(NodeFlags::MYSELF) || (has_answered && !node.is(NodeFlags::FAILING))
}

/// The host names in `cluster-seeds`, and a probe for each address that they resolve to.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    names: BTreeMap<Box<str>, Name>,
    probes: BTreeMap<SocketAddr, Probe>,
    /// A node that greeted this one and temporarily counts as a seed, with the time of its last
    /// greeting.
    caller: Option<(SocketAddr, u64)>,
    /// The links to greet in this iteration: new probes, and probes opened by other nodes.
    owed: Vec<LinkId>,
    /// The last greeting that all probes have got.
    sent: Option<Greeting>,
}

impl Seeds {
    // ---- names

    pub(super) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// Syncs the names with `cluster-seeds`, and returns those that are due for a lookup.
    pub(super) fn update_names(&mut self, cluster: &Cluster, now_ms: u64) -> Vec<Box<str>> {
        let seeds =
            if cluster.peers().has_left_cluster() { &[][..] } else { &cluster.settings().seeds };
        self.names.retain(|host, _| seeds.iter().any(|seed| seed.host == *host));

        let mut due = Vec::new();
        for Seed { host, .. } in seeds {
            let new = || Name { addresses: Vec::new(), due_ms: Some(0) };
            let name = self.names.entry(host.clone()).or_insert_with(new);
            if let Ok(ip) = host.parse() {
                name.addresses = vec![ip];
            } else if name.due_ms.take_if(|due_ms| now_ms >= *due_ms).is_some() {
                due.push(host.clone());
            }
        }
        due
    }

    pub(super) fn on_lookup(
        &mut self,
        host: &str,
        mut addresses: Vec<IpAddr>,
        cluster: &Cluster,
        now_ms: u64,
    ) {
        // A bootstrap needs an answer from every address, but a dual-stack node may listen on only
        // one of its two. So use IPv6 only if the name has no IPv4 address.
        if addresses.iter().any(IpAddr::is_ipv4) {
            addresses.retain(IpAddr::is_ipv4);
        }
        addresses.truncate(ADDRESSES_MAX);
        if let Some(name) = self.names.get_mut(host) {
            *name = Name { addresses, due_ms: Some(now_ms + pause_ms(cluster)) };
        }
    }

    /// Treats the address of a caller as a seed for a while.
    pub(super) fn add_caller(&mut self, address: &NodeAddress, now_ms: u64) {
        if let Ok(ip) = address.ip.parse() {
            self.caller = Some((SocketAddr::new(ip, address.bus_port), now_ms));
        }
    }

    /// The bus addresses to probe: those of the seeds, and that of a recent caller.
    fn addresses(&self, seeds: &[Seed], now_ms: u64) -> impl Iterator<Item = SocketAddr> {
        let named = seeds.iter().flat_map(|seed| {
            let ips = self.names.get(&seed.host).into_iter().flat_map(|name| &name.addresses);
            ips.map(|&ip| SocketAddr::new(ip, seed.bus_port))
        });
        let caller = self.caller.filter(|&(_, at_ms)| now_ms - at_ms < 2 * REST_MS);
        named.chain(caller.map(|(address, _)| address))
    }

    // ---- probes

    /// Gives each address of the seeds a probe, and opens and closes the links of the probes.
    pub(super) fn update_probes(&mut self, cluster: &mut Cluster, env: Env) {
        let mut old = std::mem::take(&mut self.probes);
        let mut probes = BTreeMap::new();
        for address in self.addresses(&cluster.settings().seeds, env.now_ms) {
            let new = || Probe { named_ms: env.now_ms, ..Probe::default() };
            probes.entry(address).or_insert_with(|| old.remove(&address).unwrap_or_else(new));
        }
        for link in old.into_values().filter_map(|probe| probe.link) {
            cluster.peers_mut().close_link(link);
        }

        // Note which known node is reachable at each address, since such an address needs no link.
        if !cluster.is_new() && !probes.is_empty() {
            let reached = cluster.nodes().iter().filter(|(_, node)| is_reached(node, cluster));
            let reached: BTreeMap<(&str, u16), NodeId> = reached
                .map(|(_, node)| ((&*node.address.ip, node.address.bus_port), node.id))
                .collect_by_inserting();
            for (address, probe) in &mut probes {
                let node = reached.get(&(&address.ip().to_string(), address.port())).copied();
                probe.node = node.or(probe.node);
            }
        }

        for (&address, probe) in &mut probes {
            probe.update_link(address, cluster, env);
        }
        self.probes = probes;
    }

    /// Whether the seeds lead to the sender of a greeting.
    pub(super) fn lead_to(&self, greeter: &GreetingSender) -> bool {
        self.probes
            .values()
            .any(|probe| probe.link == Some(greeter.link) || probe.node == Some(greeter.id))
    }

    /// Whether the seeds name a node that will probably join soon. Either the address is recent, or
    /// a node of this cluster answers there that this node has forgotten.
    pub(super) fn expects_nodes(&self, cluster: &Cluster, now_ms: u64) -> bool {
        let patience_ms = cluster.settings().node_timeout_ms.saturating_mul(NEWCOMER_TIMEOUTS);
        let is_unknown =
            |probe: &&Probe| probe.node.is_none_or(|id| cluster.nodes().find(&id).is_none());
        self.probes.values().filter(is_unknown).any(|probe| match &probe.answer {
            Some(answer) if answer.greeting.stage == (Stage::HasLeft {}) => false,
            Some(answer) if answer.greeting.is_member() => answer.belongs_to(cluster),
            _ => now_ms - probe.named_ms < patience_ms,
        })
    }

    // ---- greetings

    pub(super) fn owe_greeting(&mut self, link: LinkId) {
        self.owed.push(link);
    }

    /// Greets the links that are owed a greeting, and the probes that are due. A changed greeting
    /// goes to all probes at once.
    pub(super) fn greet(&mut self, greeting: Greeting, cluster: &mut Cluster, now_ms: u64) {
        let is_news = self.sent.as_ref() != Some(&greeting);
        let mut links = std::mem::take(&mut self.owed);
        for probe in self.probes.values_mut().filter(|probe| is_news || now_ms >= probe.due_ms) {
            if let Some(link) = probe.link {
                probe.due_ms = now_ms + pause_ms(cluster);
                links.push(link);
            }
        }

        if !links.is_empty() {
            let text = format::encode(&greeting);
            for link in links {
                cluster.messenger().send_greeting(link, &text);
            }
        }
        self.sent = Some(greeting);
    }

    /// Records a greeting as the answer of its probe. If the sender opened the link, this node owes
    /// it a greeting in return.
    pub(super) fn on_greeting(&mut self, greeter: GreetingSender, greeting: Greeting, now_ms: u64) {
        let GreetingSender { link, id, address, cluster, .. } = greeter;
        // A copied volume in another deployment may have the ID of a node of this deployment.
        let node = (greeting.stage != Stage::OtherName {}).then_some(id);
        if let Some(probe) = self.probes.values_mut().find(|probe| probe.link == Some(link)) {
            probe.node = node;
            probe.heard_ms = now_ms;
            probe.answer = Some(Answer { node: id, address, cluster, greeting });
        } else if !self.owed.contains(&link) {
            self.owed.push(link);
            // The sender opened this link. Record its greeting now, since this node's own probe
            // would only bring the same one later.
            let answers = self.probes.values_mut().filter_map(|probe| probe.answer.as_mut());
            for answer in answers.filter(|answer| Some(answer.node) == node) {
                answer.cluster = cluster;
                answer.greeting = greeting.clone();
            }
        }
    }

    // ---- answers

    /// The answers that have arrived so far, each with the probed address.
    pub(super) fn answers(&self) -> impl Iterator<Item = (SocketAddr, &Answer)> {
        self.probes.iter().filter_map(|(&address, probe)| Some((address, probe.answer.as_ref()?)))
    }

    /// The answers of all nodes that the seeds name. The error says what is missing.
    pub(super) fn all_answers(&self, cluster: &Cluster) -> Result<Answers<'_>, String> {
        let has_address =
            |host| self.names.get(host).is_some_and(|name| !name.addresses.is_empty());
        if let Some(seed) = cluster.settings().seeds.iter().find(|seed| !has_address(&seed.host)) {
            return Err(format!("the name {} has no address", seed.host));
        }
        if let Some((address, _)) = self.probes.iter().find(|(_, probe)| probe.answer.is_none()) {
            return Err(format!(
                "the seed {} does not answer on the bus port {}, or has another cluster-secret",
                address.ip(),
                address.port()
            ));
        }
        Ok(self
            .answers()
            .map(|(address, answer)| (answer.node, (address, answer)))
            .collect_by_inserting())
    }

    /// Meets the nodes of this cluster that answer a probe, but are unknown or out of reach.
    pub(super) fn meet_answering_nodes(&self, cluster: &mut Cluster, env: Env) {
        for probe in self.probes.values() {
            let Some(answer) = &probe.answer else { continue };
            if probe.heard_ms + HURRY_MS <= env.now_ms || probe.is_in_touch(cluster) {
                continue;
            }

            let is_of_other_cluster = answer.greeting.stage == (Stage::OtherName {})
                || (answer.greeting.is_member() && answer.cluster != cluster.peers().cluster_id());
            if answer.belongs_to(cluster) {
                if !cluster.peers().is_forbidden(&answer.node, env.now_ms) {
                    self.meet(&answer.address, cluster, env.now_ms);
                }
            } else if is_of_other_cluster && cluster.outbox_mut().is_warning_due(env.now_ms) {
                let NodeAddress { ip, bus_port, .. } = &answer.address;
                log::warn!("cluster-seeds names {ip}:{bus_port}, which is in another cluster.");
            }
        }
    }

    /// Starts a handshake with the node that announces the address `peer`. That address may be a
    /// name, so the handshake goes to the first probed address at which the node has answered.
    pub(super) fn meet(&self, peer: &NodeAddress, cluster: &mut Cluster, now_ms: u64) {
        let probed = self.answers().find(|(_, answer)| answer.address == *peer);
        let (at, _) = probed.expect("the address comes from an answer");
        let port = peer.port.max(peer.tls_port);
        // An error means that a handshake is already under way, or that the peer has no port.
        let _ = cluster.peers_mut().start_handshake(&at.ip().to_string(), port, at.port(), now_ms);
    }
}
