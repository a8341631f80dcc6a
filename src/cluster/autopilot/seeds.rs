//! Finds other nodes at `cluster-seeds`. A *probe* is a link to one address of the seeds. It
//! carries only [`Greeting`]s, so it adds nobody to any table.
//!
//! A new node keeps a probe to each address, until it has founded or found its cluster. A member
//! probes only addresses at which it reaches no known node. If a node of its cluster answers there,
//! the two meet. That also mends addresses that have changed.
//!
//! A node joins only where its own seeds lead, because a caller may have meant the former owner of
//! the address. There is one exception. A cluster may have grown beyond its seeds, and then lose
//! all of them with their volumes. Its other members still probe these addresses. So a new node
//! with a `cluster-name` waits for them before it founds anything, and treats a caller with the
//! same name as a seed.
//!
//! Primaries that are restored from a backup know no other node, and have no ID of a cluster. They
//! meet if their seeds lead to each other, and no slot has an owner on both sides.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::founding::Acceptor;
use super::{ClusterId, Status};
use crate::base::limits::SLOTS;
use crate::cluster::bounds::Bounds;
use crate::cluster::wire::{Body, Extra, Header};
use crate::cluster::words::{Words, enum_words, struct_words};
use crate::cluster::{
    Action, Address, Cluster, Env, LinkId, Node, NodeFlags, NodeId, SlotSet, Todo, all_slots,
};
use crate::keyspace::SLOT_BYTES;

/// The pause between two lookups of a name, and between two greetings, while this node is new.
const HURRY_MS: u64 = 250;
/// The longest such pause of a member.
const REST_MS: u64 = 5000;
/// A new node waits this long for the greeting of a member, and half a node timeout more. Within
/// that time, a member looks up its seeds, and notices that a link is dead.
const CALLERS_MS: u64 = 2 * HURRY_MS + 100;
/// A probe without an answer is closed after this time, or after a node timeout if that is longer.
const PATIENCE_MS: u64 = 2000;
/// For this number of node timeouts, a balance waits for a new address whose node has not joined.
const NEWCOMER_TIMEOUTS: u64 = 8;
/// A name server cannot make this node open more links.
const ADDRESSES_MAX: usize = 4096;

/// One entry of `cluster-seeds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    pub host: Box<str>,
    pub bus_port: u16,
}

/// What a node says of itself on a probe, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    /// `failover-group`. Empty if there is none.
    group: Box<str>,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    New {
        candidate: Candidate,
    },
    /// The node has seeds, but cannot tell yet whether it has data.
    Loading {},
    /// The node has no seeds, and is in no cluster.
    Alone {},
    /// The header of the packet has the ID of the cluster. `assigned` are the slots with an owner.
    Member {
        assigned: SlotSet,
    },
    HasLeft {},
    /// Never sent. It stands for the greeting of a node with another `cluster-name`.
    OtherName {},
}

/// A node that may become a founder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) zone: String,
    pub(super) has_data: bool,
    /// A hash of the IDs of all nodes that its seeds name, if all have answered.
    pub(super) named: Option<u64>,
    pub(super) acceptor: Acceptor,
}

struct_words!(Greeting { group, stage });
struct_words!(Candidate { zone, has_data, named, acceptor });
enum_words!(Stage {
    "new" => New { candidate },
    "loading" => Loading {},
    "alone" => Alone {},
    "member" => Member { assigned },
    "has-left" => HasLeft {},
    "other-name" => OtherName {},
});

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) node: NodeId,
    pub(super) address: Address,
    cluster: Option<ClusterId>,
    pub(super) greeting: Greeting,
}

impl Answer {
    fn is_member(&self) -> bool {
        matches!(self.greeting.stage, Stage::Member { .. })
    }
}

#[derive(Debug, Default)]
struct Name {
    /// Empty if the last lookup has failed.
    addresses: Vec<IpAddr>,
    /// `None` while a lookup runs.
    due_ms: Option<u64>,
}

/// All times are on the clock for leases.
#[derive(Debug, Default)]
struct Probe {
    link: Option<LinkId>,
    /// The last answer on `link`.
    answer: Option<Answer>,
    /// The node that has answered last.
    node: Option<NodeId>,
    /// When the seeds have first named the address.
    named_ms: u64,
    /// When the link was opened, or the last answer has arrived.
    heard_ms: u64,
    /// When the next link or greeting is due.
    due_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Seeds {
    names: BTreeMap<Box<str>, Name>,
    probes: BTreeMap<SocketAddr, Probe>,
    /// The last member that has greeted this new node, and when.
    caller: Option<(SocketAddr, u64)>,
    /// When this new node has first been ready to found a cluster.
    ready_ms: Option<u64>,
    /// The links whose greeting has no answer yet.
    owed: Vec<LinkId>,
    /// The last greeting that all probes have got.
    sent: Option<Greeting>,
    /// When this process has accepted its charter, in ms since the Unix epoch.
    pub(super) accepted_ms: Option<u64>,
}

impl Cluster {
    pub(super) fn seeds_cron(&mut self, env: Env) {
        if self.has_seeds() && !self.has_left_cluster() || !self.autopilot.seeds.names.is_empty() {
            self.look_up_seeds(env.boot_ms);
            self.poll_seeds(env);
        }
    }

    fn pause_ms(&self) -> u64 {
        match self.nodes.len() {
            1 => HURRY_MS,
            _ => (self.settings.node_timeout_ms / 2).clamp(HURRY_MS, REST_MS),
        }
    }

    fn look_up_seeds(&mut self, boot_ms: u64) {
        let seeds = if self.has_left_cluster() { &[][..] } else { &self.settings.autopilot.seeds };
        let names = &mut self.autopilot.seeds.names;
        names.retain(|host, _| seeds.iter().any(|seed| seed.host == *host));
        for Seed { host, .. } in seeds {
            let new = || Name { addresses: Vec::new(), due_ms: Some(0) };
            let name = names.entry(host.clone()).or_insert_with(new);
            if let Ok(ip) = host.parse() {
                name.addresses = vec![ip];
            } else if name.due_ms.take_if(|due_ms| boot_ms >= *due_ms).is_some() {
                self.actions.push(Action::LookUp(host.clone()));
            }
        }
    }

    /// The result of [`Action::LookUp`]. It is empty after a failure.
    pub fn on_lookup(&mut self, host: &str, mut addresses: Vec<IpAddr>, env: Env) {
        // A node may listen on only one of its two addresses, and each address must answer.
        if addresses.iter().any(IpAddr::is_ipv4) {
            addresses.retain(IpAddr::is_ipv4);
        }
        addresses.truncate(ADDRESSES_MAX);
        let due_ms = Some(env.boot_ms + self.pause_ms());
        if let Some(name) = self.autopilot.seeds.names.get_mut(host) {
            *name = Name { addresses, due_ms };
            self.mark(Todo::SEEDS);
        }
    }

    /// Does the work of [`Todo::SEEDS`].
    pub(in crate::cluster) fn poll_seeds(&mut self, env: Env) {
        self.todo.remove(Todo::SEEDS);
        self.update_probes(env);
        if self.is_new() {
            let status = self.join_or_found(env).err().map(Status::forming);
            self.set_status(status.unwrap_or_default(), env);
        }
        if !self.is_new() && !self.has_left_cluster() {
            self.meet_answering_nodes(env);
        }
        if !self.autopilot.is_unsaved {
            self.send_greetings(env);
        }
    }

    fn addresses(&self, boot_ms: u64) -> impl Iterator<Item = SocketAddr> {
        let seeds = &self.autopilot.seeds;
        let named = self.settings.autopilot.seeds.iter().flat_map(|seed| {
            let ips = seeds.names.get(&seed.host).into_iter().flat_map(|name| &name.addresses);
            ips.map(|&ip| SocketAddr::new(ip, seed.bus_port))
        });
        let caller = seeds.caller.filter(|&(_, at_ms)| boot_ms - at_ms < 2 * REST_MS);
        named.chain(caller.map(|(address, _)| address))
    }

    /// Gives each address of the seeds a probe, and opens and closes their links.
    fn update_probes(&mut self, env: Env) {
        let mut old = std::mem::take(&mut self.autopilot.seeds.probes);
        let mut probes = BTreeMap::new();
        for address in self.addresses(env.boot_ms) {
            let new = || Probe { named_ms: env.boot_ms, ..Probe::default() };
            probes.entry(address).or_insert_with(|| old.remove(&address).unwrap_or_else(new));
        }
        old.into_values().filter_map(|probe| probe.link).for_each(|link| self.close_link(link));
        let reached = self.nodes.iter().filter(|(_, node)| self.reaches(node));
        let reached: BTreeMap<(&str, u16), NodeId> = reached
            .map(|(_, node)| ((&*node.address.ip, node.address.bus_port), node.id))
            .collect();
        if !self.is_new() {
            for (address, probe) in &mut probes {
                let node = reached.get(&(&address.ip().to_string(), address.port())).copied();
                probe.node = node.or(probe.node);
            }
        }
        probes.iter_mut().for_each(|(&address, probe)| self.update_link(address, probe, env));
        self.autopilot.seeds.probes = probes;
    }

    fn reaches(&self, node: &Node) -> bool {
        let link = node.link.and_then(|link| self.links.get(link));
        let has_answered = link.is_some_and(|link| link.is_verified);
        node.is(NodeFlags::MYSELF) || has_answered && !node.is(NodeFlags::FAILING)
    }

    /// A node that has forgotten this one still answers its pings, but opens no link to it.
    fn is_in_touch(&self, probe: &Probe) -> bool {
        let node = probe.node.and_then(|id| self.nodes.find(&id)).map(|node| &self.nodes[node]);
        let knows_me = |node: &Node| node.inbound.is_some() || node.is(NodeFlags::MYSELF);
        node.is_some_and(|node| self.reaches(node) && knows_me(node))
    }

    fn update_link(&mut self, address: SocketAddr, probe: &mut Probe, env: Env) {
        let is_wanted = self.is_new() || !self.is_in_touch(probe);
        let patience_ms = PATIENCE_MS.max(self.settings.node_timeout_ms.min(REST_MS));
        let is_late = env.boot_ms - probe.heard_ms > patience_ms + self.pause_ms();
        let is_over = |link: &mut LinkId| !is_wanted || is_late || self.links.get(*link).is_none();
        if let Some(link) = probe.link.take_if(is_over) {
            self.close_link(link);
            (probe.answer, probe.due_ms) = (None, probe.due_ms.min(env.boot_ms + HURRY_MS));
        }
        if probe.link.is_none() && is_wanted && env.boot_ms >= probe.due_ms {
            let host = address.ip().to_string().into();
            probe.link = Some(self.open_link(None, host, address.port(), env.now_ms));
            (probe.heard_ms, probe.due_ms) = (env.boot_ms, env.boot_ms + HURRY_MS);
        }
    }

    /// Whether the seeds name a node that will probably join soon: its address is recent, or it is
    /// a member that this node has forgotten.
    pub(super) fn expects_nodes(&self, boot_ms: u64) -> bool {
        let patience_ms = self.settings.node_timeout_ms.saturating_mul(NEWCOMER_TIMEOUTS);
        let is_unknown =
            |probe: &&Probe| probe.node.is_none_or(|id| self.nodes.find(&id).is_none());
        self.autopilot.seeds.probes.values().filter(is_unknown).any(|probe| match &probe.answer {
            Some(answer) if answer.greeting.stage == (Stage::HasLeft {}) => false,
            Some(answer) if answer.is_member() => self.belongs_here(answer),
            _ => boot_ms - probe.named_ms < patience_ms,
        })
    }

    // ---- greetings

    fn has_own_data(&self, env: Env) -> bool {
        !env.keys.is_empty() || self.autopilot.has_functions
    }

    fn group(&self) -> &str {
        self.settings.group.as_deref().unwrap_or_default()
    }

    fn assigned_slots(&self) -> SlotSet {
        match self.slots.assigned() {
            SLOTS => SlotSet::from_bytes(&[u8::MAX; SLOT_BYTES]),
            _ => all_slots().filter(|&slot| self.slots.owner(slot).is_some()).collect(),
        }
    }

    fn greeting(&self, env: Env) -> Greeting {
        let stage = if self.has_left_cluster() {
            Stage::HasLeft {}
        } else if self.id().is_some() || self.slots.assigned() > 0 {
            Stage::Member { assigned: self.assigned_slots() }
        } else if !self.is_new() {
            Stage::Alone {}
        } else if env.copied.is_loading {
            Stage::Loading {}
        } else {
            let candidate = Candidate {
                zone: self.me().for_clients.zone.to_string(),
                has_data: self.has_own_data(env),
                named: self.all_answers().ok().map(|answers| super::founding::hash(&answers)),
                acceptor: self.autopilot.stored.acceptor.clone(),
            };
            Stage::New { candidate }
        };
        Greeting { group: self.group().into(), stage }
    }

    fn send_greetings(&mut self, env: Env) {
        let (greeting, due_ms) = (self.greeting(env), env.boot_ms + self.pause_ms());
        let (text, seeds) = (greeting.to_text(), &mut self.autopilot.seeds);
        let is_news = seeds.sent.replace(greeting.clone()) != Some(greeting);
        let mut links = std::mem::take(&mut seeds.owed);
        for probe in seeds.probes.values_mut().filter(|it| is_news || env.boot_ms >= it.due_ms) {
            probe.due_ms = if probe.link.is_some() { due_ms } else { probe.due_ms };
            links.extend(probe.link);
        }
        links.into_iter().for_each(|link| self.send_body(link, &Body::Greeting(&text)));
    }

    /// Call this when a probe is connected.
    pub(in crate::cluster) fn greet(&mut self, link: LinkId) {
        self.autopilot.seeds.owed.push(link);
        self.mark(Todo::SEEDS);
    }

    pub(in crate::cluster) fn on_greeting(
        &mut self,
        link: LinkId,
        header: &Header,
        text: &[u8],
        env: Env,
    ) {
        let Some((mut greeting, _)) = Greeting::from_peer(text, Bounds::at(env.now_ms)) else {
            self.stats.malformed += 1;
            return self.close_link(link);
        };
        let Extra { mut cluster, deployment, .. } = header.extra.unwrap_or_default();
        if self.has_other_name(header) {
            (cluster, greeting) =
                (None, Greeting { stage: Stage::OtherName {}, ..self.greeting(env) });
        } else if self.refuses_sender(link, header, env.now_ms) {
            return;
        }
        self.complete_founding(cluster, env);
        let is_sender = |it: &Probe| it.link == Some(link) || it.node == Some(header.sender);
        if let Stage::New { candidate } = &greeting.stage
            && *greeting.group == *self.group()
            && self.autopilot.seeds.probes.values().any(is_sender)
        {
            self.accept(&candidate.acceptor, env);
        }
        let address = self.address_of_sender(link, header).unwrap_or_default();
        let is_member = matches!(greeting.stage, Stage::Member { .. });
        let calls = self.is_new() && is_member && self.settings.deployment.vouches_for(deployment);
        let seeds = &mut self.autopilot.seeds;
        if calls && let Ok(ip) = address.ip.parse() {
            seeds.caller = Some((SocketAddr::new(ip, address.bus_port), env.boot_ms));
        }
        // A copy in another deployment may have the ID of a node of this one.
        let node = (greeting.stage != Stage::OtherName {}).then_some(header.sender);
        match seeds.probes.values_mut().find(|probe| probe.link == Some(link)) {
            Some(probe) => {
                (probe.node, probe.heard_ms) = (node, env.boot_ms);
                probe.answer = Some(Answer { node: header.sender, address, cluster, greeting });
            }
            None if seeds.owed.contains(&link) => {}
            None => {
                seeds.owed.push(link);
                // The sender has news, which the own probe would bring only after a pause.
                let answers = seeds.probes.values_mut().filter_map(|probe| probe.answer.as_mut());
                for answer in answers.filter(|answer| Some(answer.node) == node) {
                    (answer.cluster, answer.greeting) = (cluster, greeting.clone());
                }
            }
        }
        self.mark(Todo::SEEDS);
    }

    // ---- joining

    fn answers(&self) -> impl Iterator<Item = (SocketAddr, &Answer)> + Clone {
        let probes = self.autopilot.seeds.probes.iter();
        probes.filter_map(|(&address, probe)| Some((address, probe.answer.as_ref()?)))
    }

    /// One answer of each node that the seeds name, or else what is missing.
    pub(super) fn all_answers(&self) -> Result<BTreeMap<NodeId, (SocketAddr, &Answer)>, String> {
        let seeds = &self.autopilot.seeds;
        let has_address = |host| seeds.names.get(host).is_some_and(|it| !it.addresses.is_empty());
        if let Some(seed) = self.settings.autopilot.seeds.iter().find(|it| !has_address(&it.host)) {
            return Err(format!("the name {} has no address", seed.host));
        }
        if let Some((address, _)) = seeds.probes.iter().find(|(_, probe)| probe.answer.is_none()) {
            return Err(format!(
                "the seed {} does not answer on the bus port {}, or has another cluster-secret",
                address.ip(),
                address.port()
            ));
        }
        Ok(self.answers().map(|(address, answer)| (answer.node, (address, answer))).collect())
    }

    /// Takes the next step of a new node. The error says for what the node waits.
    fn join_or_found(&mut self, env: Env) -> Result<(), String> {
        if env.copied.is_loading {
            return Err("this node loads its data".into());
        }
        if let Some((at, _)) = self.answers().find(|(_, it)| *it.greeting.group != *self.group()) {
            return Err(format!("the node at {at} has another failover-group"));
        }
        let is_member = |(_, answer): &(_, &Answer)| answer.is_member();
        let members: Vec<(SocketAddr, &Answer)> = self.answers().filter(is_member).collect();
        let Some(&(address, first)) = members.first() else {
            let has_other_name = |it: &Answer| it.greeting.stage == Stage::OtherName {};
            if let Some((at, _)) = self.answers().find(|(_, it)| has_other_name(it)) {
                return Err(format!("the node at {at} has another cluster-name"));
            }
            let ready_ms = *self.autopilot.seeds.ready_ms.get_or_insert(env.boot_ms);
            let wait_ms = CALLERS_MS + self.settings.node_timeout_ms / 2;
            let waits = env.boot_ms - ready_ms < wait_ms && self.settings.deployment.has_name();
            return if waits {
                Err("this node looks for a cluster".into())
            } else {
                self.propose(env)
            };
        };
        if let Some((other, _)) = members.iter().find(|(_, answer)| answer.cluster != first.cluster)
        {
            return Err(format!("the nodes at {address} and {other} are in different clusters"));
        }
        if self.has_own_data(env) {
            return Err(format!(
                "the node at {address} is in a cluster, but this node has data of its own. Remove \
                 its data files to let it join"
            ));
        }
        let (id, peer) = (first.cluster, first.address.clone());
        self.note_event(
            format!("This node joins the cluster of the node at {address}."),
            env.now_ms,
        );
        if self.autopilot.stored.acceptor != Acceptor::default() {
            // The founders may have a role for this ID that this node has never learned.
            self.reset_identity();
        }
        self.store_id(id);
        self.meet(&peer, env.now_ms);
        Ok(())
    }

    /// Whether a node that has answered at an address of the seeds is a part of this cluster.
    fn belongs_here(&self, answer: &Answer) -> bool {
        match (self.id(), &answer.greeting.stage) {
            (_, Stage::OtherName {}) => false,
            (Some(_), _) => answer.cluster == self.id(),
            _ if self.nodes.find(&answer.node).is_some() => true,
            (None, Stage::Member { assigned }) => {
                let is_restored =
                    answer.cluster.is_none() && *answer.greeting.group == *self.group();
                let own = self.assigned_slots();
                is_restored && !own.is_empty() && !own.intersects(assigned)
            }
            (None, _) => false,
        }
    }

    /// Meets the nodes of this cluster that answer a probe, but are unknown or out of reach.
    fn meet_answering_nodes(&mut self, env: Env) {
        let probes = self.autopilot.seeds.probes.values();
        let recent =
            probes.filter(|it| !self.is_in_touch(it) && it.heard_ms + HURRY_MS > env.boot_ms);
        let (mut peers, mut stranger) = (Vec::new(), None);
        for answer in recent.filter_map(|probe| probe.answer.as_ref()) {
            if self.belongs_here(answer) {
                let is_welcome = !self.is_forbidden(&answer.node, env.now_ms);
                peers.extend(is_welcome.then(|| answer.address.clone()));
            } else if answer.greeting.stage == (Stage::OtherName {})
                || answer.is_member() && answer.cluster != self.id()
            {
                stranger = Some(answer.address.clone());
            }
        }
        peers.iter().for_each(|peer| self.meet(peer, env.now_ms));
        if let Some(Address { ip, bus_port, .. }) = stranger
            && self.is_warning_due(env.now_ms)
        {
            log::warn!("cluster-seeds names {ip}:{bus_port}, which is in another cluster.");
        }
    }

    fn meet(&mut self, peer: &Address, now_ms: u64) {
        let probed = self.answers().find(|(_, answer)| answer.address == *peer).map(|(at, _)| at);
        // The announced address may be a name. A handshake may also be under way already.
        if let Some(at) = probed {
            let port = peer.port.max(peer.tls_port);
            let _ = self.start_handshake(&at.ip().to_string(), port, at.port(), now_ms);
        }
    }
}
