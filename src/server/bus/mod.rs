//! The sockets of the cluster bus: accepts and opens links, splits the input into packets for the
//! cluster, and performs the cluster's actions. All decisions about the cluster are in `cluster`.
//!
//! - Packets are sent once per turn, after nodes.conf is saved. So other nodes receive only saved
//!   changes.
//! - A link has the ID that the cluster has given it, and the ID is its token. IDs are never
//!   reused, so the lists of links may keep the IDs of closed links.
//! - A peer is a *stranger* until it has shown a secret or a certificate, or is a known node. Its
//!   memory counts toward the budget of `clients/preauth.rs`.
//!
//! `link.rs` has the states and buffers of one link. `nodes_file.rs` locks and replaces nodes.conf.
//! `start.rs` creates the cluster from that file. `shared_file.rs` has the shared items.
//!
//! `config/access.rs` says when the bus may be open, and `io/tls/ways.rs` what a peer must prove.

mod link;
mod nodes_file;
mod shared_file;
mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io;

use base::io::net::{
    Arrival, Destination, Event, Listener, Listeners, NameLookup, ReadOutcome, Registry, Source,
    Token, WriteOutcome,
};
use base::io::tls::Way;
use base::limits::{
    ACCEPTS_PER_TURN, BUS_PACKETS_PER_TURN, BUS_READ_BYTES_PER_TURN, BUS_UNKNOWN_LINK_MS,
    BUS_UNKNOWN_PACKET_BYTES_MAX,
};
use base::text::strerror;
use bytes::Bytes;
use cluster::autopilot::{self, Autopilot};
use cluster::wire::{Malformed, MessageKind, frame_len};
use cluster::{Action, Cluster, LinkId, MigrationId, Urgency};
use node::clients::pause::{PauseBy, PauseMode};
use node::clients::preauth::PreAuth;
use node::config::{ClusterSaveBehavior, ReplicaOf};
use node::core::{Core, Lifecycle, Task, report};
use node::replication::NewRole;
pub use start::SavedState;

use self::link::Link;
use self::nodes_file::NodesFile;

/// Position of the message type in a packet.
const KIND_BYTES: std::ops::Range<usize> = 12..14;

/// The pause between two warnings about peers that protected mode refuses.
const WARNING_MS: u64 = 10_000;

/// The sockets of the bus, and nodes.conf.
pub struct Bus {
    listeners: Listeners,
    registry: Registry,
    links: BTreeMap<LinkId, Box<Link>>,
    /// Links that can go on without a further event.
    ready: VecDeque<LinkId>,
    /// Links that wait for the lookup of a host name.
    resolving: Vec<LinkId>,
    /// The names of seeds that the autopilot waits for. `None` until the lookup can begin.
    lookups: Vec<(Box<str>, Option<NameLookup>)>,
    /// Links with packets to send.
    unsent: Vec<LinkId>,
    /// Buffer for reading. Only incomplete packets are copied to their link.
    scratch: Vec<u8>,
    file: NodesFile,
    /// When the server log has last said that protected mode refuses a peer.
    warned_ms: u64,
}

/// Why the processing of a link's input stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// There is no further complete packet.
    Starved,
    /// The link has used its limit for this turn.
    Budget,
    /// The link is closed.
    Gone,
}

fn token(id: LinkId) -> Token {
    Source::Link(id.0 as usize).token()
}

/// The time after which TCP keepalive probes a silent link (Redis: clusterAcceptHandler).
fn keepalive_s(core: &Core) -> u64 {
    let node_timeout_ms = core.cluster.as_ref().map_or(0, |it| it.settings().node_timeout_ms);
    (node_timeout_ms / 1000 * 2).clamp(1, 32_767)
}

impl Bus {
    fn new(registry: &Registry, bound: Vec<Listener>, file: NodesFile) -> io::Result<Self> {
        Ok(Bus {
            listeners: Listeners::new(bound, registry, Source::BusListener)?,
            registry: registry.clone(),
            links: BTreeMap::new(),
            ready: VecDeque::new(),
            resolving: Vec::new(),
            lookups: Vec::new(),
            unsent: Vec::new(),
            scratch: Vec::with_capacity(BUS_READ_BYTES_PER_TURN),
            file,
            warned_ms: 0,
        })
    }

    /// Whether there is work that no event will report.
    pub fn has_work(&self) -> bool {
        self.listeners.has_work() || !self.ready.is_empty() || !self.unsent.is_empty()
    }

    /// The nodes.conf of this node.
    pub fn file(&mut self) -> &mut NodesFile {
        &mut self.file
    }

    // ---- events

    /// Call this with each event of a listener or a link of the bus.
    pub fn on_event(&mut self, event: &Event) {
        match Source::of(event.token) {
            Source::BusListener(index) => self.listeners.on_event(index),
            Source::Link(number) => {
                let id = LinkId(number as u64);
                if self.links.get_mut(&id).is_some_and(|link| link.on_event(event)) {
                    self.list_ready(id);
                }
                self.list_unsent(id);
            }
            _ => {}
        }
    }

    /// Closes the links that the bus would no longer accept. Whoever knows only a former secret
    /// must not keep a link. The cluster then opens new ones.
    pub fn on_tls_change(&mut self, core: &mut Core) {
        let ways = core.certificates.for_bus();
        let refused = self.links.iter().filter(|(_, link)| !link.is_allowed_by(ways));
        for id in refused.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.lose(id, core);
        }
    }

    /// Continues to connect, processes the input of links, then accepts connections. Strangers wait
    /// while their budget is exceeded, so the caller must enforce the budget afterwards.
    pub fn serve(&mut self, core: &mut Core) {
        while let Some(id) = self.resolving.pop() {
            self.list_ready(id);
        }
        for _ in 0..self.ready.len() {
            let Some(id) = self.ready.pop_front() else { break };
            let Some(link) = self.links.get_mut(&id) else { continue };
            link.is_in_ready = false;
            let maxmemory_bytes = core.memory.limits().maxmemory_bytes;
            if link.preauth.is_some() && core.clients.preauth().is_exceeded(maxmemory_bytes) {
                self.list_ready(id);
                continue;
            }
            if link.is_open() {
                self.read(id, core)
            } else {
                self.poll_open(id, core)
            }
            self.charge(id, core);
        }
        if self.listeners.has_work() {
            self.accept(core);
        }
        if !self.lookups.is_empty() {
            self.poll_lookups(core);
        }
        self.carry_out(core);
    }

    fn poll_lookups(&mut self, core: &mut Core) {
        for (name, lookup) in std::mem::take(&mut self.lookups) {
            let lookup =
                lookup.map_or_else(|| core.connector.look_up_name(&name), |it| Ok(Some(it)));
            let addresses = match lookup {
                Ok(Some(lookup)) if lookup.is_done() => lookup.join(),
                Ok(lookup) => {
                    self.lookups.push((name, lookup));
                    continue;
                }
                Err(error) => Err(error),
            };
            let addresses = addresses.unwrap_or_default();
            core.with_autopilot(|it, cluster, env| it.on_lookup(&name, addresses, cluster, env));
        }
    }

    /// Runs the periodic work. Called every 100 milliseconds.
    pub fn cron(&mut self, core: &mut Core) {
        self.listeners.retry();
        self.close_strangers(core);
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.cron(env);
        }
        let has_functions = core.scripts.libraries().is_some_and(|all| all.counts().0 > 0);
        core.with_autopilot(|it, cluster, env| it.cron(has_functions, cluster, env));
        core.stats.step_measurements(&core.keyspace, &core.indexes);
        self.carry_out(core);
    }

    /// Performs the actions that this turn's events and commands caused. After this call nodes.conf
    /// is saved. Only then may replies and packets be sent.
    pub fn before_sleep(&mut self, core: &mut Core) {
        core.commit();
        if core.has_autopilot_work() {
            core.with_autopilot(Autopilot::poll);
        }
        let is_waiting = core.durability.has_uncommitted_changes() && core.quorum().is_required();
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.note_uncommitted_writes(is_waiting);
            if cluster.shared().wants_save(env.now_ms) {
                shared_file::save(self.file.path(), cluster, env.now_ms);
            }
            cluster.before_sleep(env);
        }
        self.carry_out(core);
    }

    /// Sends the packets that this turn has queued.
    pub fn flush(&mut self, core: &mut Core) {
        if core.cluster.as_ref().is_some_and(|cluster| cluster.role().has_members())
            && core.has_whole_data()
        {
            let awaited = core.durability.awaited_offset();
            core.cluster_and_env()
                .into_iter()
                .for_each(|(it, env)| it.exchange_commit_point(awaited, env));
            self.carry_out(core);
        }
        for id in std::mem::take(&mut self.unsent) {
            let Some(link) = self.links.get_mut(&id) else { continue };
            link.is_in_unsent = false;
            if let WriteOutcome::Closed(kind) = link.flush() {
                log::trace!("I/O error writing to node link: {kind}");
                self.lose(id, core);
            } else {
                self.on_queue_change(id, core);
            }
        }
    }

    // ---- opening and closing links

    fn accept(&mut self, core: &mut Core) {
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listeners.accept(keepalive_s(core)) {
                Some(Ok(new)) => self.admit(new, core),
                Some(Err(error)) => log::debug!("Error accepting cluster node: {error}"),
                None => return,
            }
        }
    }

    fn admit(&mut self, new: Arrival, core: &mut Core) {
        let mut ways = core.certificates.for_bus().to_vec();
        if core.acl.is_protected_from(&core.config, &new.peer) {
            ways.retain(|way| !way.is_plain());
        }
        let Some((cluster, env)) = core.cluster_and_env() else { return };
        if ways.is_empty() {
            return self.warn_of_protected_mode(&new, env.now_ms);
        }
        log::debug!("Accepting cluster node connection from {}", new.peer);
        let id = cluster.link_accepted(&link::ip(&new.peer), &link::ip(&new.local), env.now_ms);
        match Link::accepted(new, ways, &self.registry, token(id), env.now_ms) {
            Ok(link) => {
                self.links.insert(id, link);
                self.on_queue_change(id, core);
            }
            Err(error) => {
                log::debug!("Error creating an accepting connection for cluster node: {error}");
                cluster.link_closed(id);
            }
        }
    }

    fn warn_of_protected_mode(&mut self, refused: &Arrival, now_ms: u64) {
        if now_ms.abs_diff(self.warned_ms) >= WARNING_MS {
            self.warned_ms = now_ms;
            log::warn!(
                "The cluster bus refuses {}, because protected mode accepts only peers of this \
                 machine. Set cluster-secret or tls-cluster, or turn protected-mode off.",
                refused.peer
            );
        }
    }

    fn connect(&mut self, id: LinkId, host: &str, port: u16, core: &mut Core) {
        let attempt = |way: &Way| {
            let (source, tls) = (core.config.bind_source_addr.clone(), way.tls().cloned());
            let destination = Destination { host: host.into(), port, source, tls };
            (way.clone(), core.connector.connect(destination, Some(token(id))))
        };
        let attempts = core.certificates.for_bus().iter().map(attempt).collect();
        self.links.insert(id, Link::outgoing(attempts, core.now.ms()));
        self.on_queue_change(id, core);
        self.list_ready(id);
    }

    /// Continues a link that is not open yet.
    fn poll_open(&mut self, id: LinkId, core: &mut Core) {
        let keepalive_s = keepalive_s(core);
        let (Some(link), Some((cluster, env))) = (self.links.get_mut(&id), core.cluster_and_env())
        else {
            return;
        };
        match link.poll_open(&self.registry, token(id), keepalive_s) {
            Ok(Some((peer_ip, local_ip))) => {
                cluster.link_connected(id, &peer_ip, &local_ip, env);
                log::trace!("Connected to cluster node at {}", link.peer());
                self.list_ready(id);
                self.list_unsent(id);
            }
            Ok(None) => self.resolving.extend(link.is_resolving().then_some(id)),
            Err(error) => {
                let (known, peer, words) =
                    (cluster.peers().links().get(id), link.peer(), strerror(&error));
                if peer.is_empty() {
                    let host = known.map_or("", |known| &known.peer_ip);
                    log::debug!("Unable to connect to Cluster Node {host} -> {words}");
                } else {
                    let node = known.and_then(|known| known.node);
                    let name = node.map_or("", |node| cluster.nodes()[node].id.as_str());
                    log::debug!("Connection with Node {name} at {peer} failed: {words}");
                }
                cluster.link_failed(id, error.kind() == io::ErrorKind::ConnectionRefused);
                self.lose(id, core);
            }
        }
    }

    /// Closes a link and reports this to the cluster.
    pub fn lose(&mut self, id: LinkId, core: &mut Core) {
        self.remove(id, core);
        core.cluster.iter_mut().for_each(|cluster| cluster.link_closed(id));
    }

    fn remove(&mut self, id: LinkId, core: &mut Core) {
        if let Some(mut link) = self.links.remove(&id) {
            core.memory.on_bus_input(link.input.capacity(), 0);
            core.clients.preauth_mut().release(&mut link.preauth);
        }
    }

    /// Updates the memory of a link in the budget for strangers.
    fn charge(&mut self, id: LinkId, core: &mut Core) {
        let (Some(link), Some(cluster)) = (self.links.get_mut(&id), &core.cluster) else { return };
        // A link that this node still opens holds nothing of its peer.
        let is_dialing = cluster.peers().links().get(id).is_some_and(|known| !known.connected);
        if is_dialing || link.has_proof() || cluster.peers().knows_peer(id) {
            return core.clients.preauth_mut().release(&mut link.preauth);
        }
        let mut cost = link.cost();
        cost.fixed += core.memory.socket_state_bytes();
        core.clients.preauth_mut().charge(&mut link.preauth, PreAuth::Link(id), cost);
    }

    /// Closes links that have no known node and were silent for a long time.
    fn close_strangers(&mut self, core: &mut Core) {
        let Some((cluster, env)) = core.cluster_and_env() else { return };
        let patience_ms = BUS_UNKNOWN_LINK_MS.max(cluster.settings().node_timeout_ms * 2);
        let silent = self.links.iter().filter(|(id, link)| {
            env.now_ms.saturating_sub(link.heard_ms) > patience_ms
                && cluster.peers().links().get(**id).is_none_or(|known| known.node.is_none())
        });
        for id in silent.map(|(id, _)| *id).collect::<Vec<_>>() {
            log::debug!("Closing a silent cluster link with {}", self.links[&id].peer());
            self.lose(id, core);
        }
    }

    // ---- input

    fn read(&mut self, id: LinkId, core: &mut Core) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let mut kept = std::mem::take(&mut link.input);
        core.memory.on_bus_input(kept.capacity(), 0);
        self.scratch.clear();
        // Packets from the last turn are processed before new input is read.
        let stop = if !link::has_packet(&kept)
            && let ReadOutcome::Closed(kind) = link.read(&mut self.scratch)
        {
            let words = kind.map_or("connection closed".into(), |kind| kind.to_string());
            log::trace!("I/O error reading from node link: {words}");
            Stop::Gone
        } else {
            take_input(&mut kept, &self.scratch, |bytes| take_packets(id, link, bytes, core))
        };
        if stop == Stop::Gone {
            return self.lose(id, core);
        }
        core.memory.on_bus_input(0, kept.capacity());
        link.input = kept;
        if stop == Stop::Budget || link.is_readable() {
            self.list_ready(id);
        }
    }

    // ---- actions of the cluster

    /// Performs the actions of the cluster and of the autopilot, each in order.
    fn carry_out(&mut self, core: &mut Core) {
        loop {
            core.notify_autopilot();
            // The entries come before the changes of keys that the actions make.
            core.log_shard_entries();
            let actions = core.cluster.as_mut().map(|it| it.take_actions()).unwrap_or_default();
            let requests = core.autopilot.as_mut().map(|it| it.take_actions()).unwrap_or_default();
            if actions.is_empty() && requests.is_empty() {
                return;
            }
            actions.into_iter().for_each(|action| self.act(action, core));
            requests.into_iter().for_each(|request| self.act_for_autopilot(request, core));
        }
    }

    fn act_for_autopilot(&mut self, action: autopilot::Action, core: &mut Core) {
        match action {
            autopilot::Action::LookUp(name) => {
                self.lookups.push((name, None));
                self.poll_lookups(core);
            }
            autopilot::Action::Report { to, question } => {
                let facts = report::facts(core, question);
                core.with_autopilot(|it, cluster, env| {
                    it.report(to, question, facts, cluster, env)
                });
            }
            autopilot::Action::MoveSlots { target, slots } => {
                let id = MigrationId::random(&mut core.rng);
                core.with_migrations(|it, env| it.begin_planned(id, target, slots, env));
            }
            autopilot::Action::SendKeys { slot, target } => {
                core.with_migrations(|it, env| it.send_keys(slot, target, env))
            }
            autopilot::Action::CancelMoves => core.with_migrations(|it, env| {
                it.cancel(|job| job.facts.is_planned, env);
                it.stop_sending_keys();
            }),
        }
    }

    fn act(&mut self, action: Action, core: &mut Core) {
        match action {
            Action::Connect { link, host, port } => self.connect(link, &host, port, core),
            Action::Send { link, kind, packet } => {
                self.send(link, packet, kind.carries_messages(), core)
            }
            Action::Close(link) => self.remove(link, core),
            Action::Save { fsync } => self.save(fsync, core),
            Action::Follow(primary) => {
                let primary = primary
                    .map(|(host, port)| ReplicaOf { host: host.into_string().into_bytes(), port });
                core.follow(primary);
            }
            Action::FollowAgain(host, port) => {
                let primary = ReplicaOf { host: host.into_string().into_bytes(), port };
                core.set_role(NewRole::ReplicaAgain, Some(primary));
            }
            Action::Leave => core.set_role(core.waiting_role(), None),
            Action::DisownData(shard) => core.replication.disown_data(shard),
            Action::BeginTerm => core.tasks.push(Task::BeginTerm),
            Action::RequestAcks => core.replication.request_acks(),
            Action::UpdateGates => {
                core.update_gates();
                core.update_expire_mode();
            }
            Action::DropKeys(keys) => core.drop_keys(keys),
            Action::PauseWrites(Some(until_ms)) => {
                core.clients.pause_mut().start(PauseBy::Failover, PauseMode::Write, until_ms);
                core.update_expire_mode();
            }
            Action::PauseWrites(None) => {
                if core.clients.pause_mut().end(PauseBy::Failover) {
                    core.tasks.push(Task::Unpaused);
                }
            }
            Action::Export { id, target, slots } => {
                core.with_migrations(|it, env| it.on_export_request(id, target, slots, env));
            }
            Action::NoExport { id, reason } => {
                core.with_migrations(|it, env| it.on_export_refusal(id, &reason, env));
            }
            Action::SendLibraries(to) => core.send_libraries(to),
            Action::CopyLibraries(texts) => core.copy_libraries(&texts),
            Action::DropData => core.drop_data(),
            Action::DropSlotKeys(slot) => core.drop_slot_keys(slot),
            Action::DropSlotChannels(slot) => {
                core.with_clients(|clients, env| clients.drop_slot_channels(env, slot))
            }
            Action::Deliver { sharded, channel, message } => {
                core.with_clients(|clients, env| {
                    clients.publish(env, None, sharded, &channel, &message)
                });
            }
        }
    }

    fn send(&mut self, id: LinkId, packet: Bytes, waits: bool, core: &mut Core) {
        if let Some(link) = self.links.get_mut(&id) {
            link.queue.push(packet, waits);
            self.on_queue_change(id, core);
        }
    }

    fn save(&mut self, fsync: bool, core: &mut Core) {
        let loads_own_files = core.is_loading() && !core.replication.is_in_full_sync();
        let Some((cluster, env)) = core.cluster_and_env() else { return };
        if loads_own_files && !fsync {
            // The load may still refuse the start. So changes that may be lost wait for its end.
            cluster.note_saved(true, env.now_ms);
            return cluster.request_save(Urgency::Write);
        }
        let saved = self.file.save(&cluster.to_nodes_conf(), fsync).is_ok();
        cluster.note_saved(saved, env.now_ms);
        if saved && fsync {
            cluster.note_synced();
        }
        if !saved && core.config.cluster_config_save_behavior == ClusterSaveBehavior::Sync {
            log::error!("Fatal: can't update cluster config file (cluster-config-save-behavior).");
            core.lifecycle = Lifecycle::Exiting(1);
        }
    }

    /// Writes nodes.conf at once (CLUSTER SAVECONFIG).
    pub fn save_now(&mut self, core: &mut Core) -> io::Result<()> {
        core.cluster
            .as_ref()
            .map_or(Ok(()), |cluster| self.file.save(&cluster.to_nodes_conf(), true))
    }

    // ---- lists

    fn list_ready(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && !std::mem::replace(&mut link.is_in_ready, true)
        {
            self.ready.push_back(id);
        }
    }

    fn list_unsent(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && link.can_send()
            && !std::mem::replace(&mut link.is_in_unsent, true)
        {
            self.unsent.push(id);
        }
    }

    /// Lists a link for sending if need be, and reports the size of its queue to the cluster.
    fn on_queue_change(&mut self, id: LinkId, core: &mut Core) {
        self.list_unsent(id);
        if let (Some(link), Some(cluster)) = (self.links.get(&id), &mut core.cluster) {
            cluster.note_link_queue(id, link.queue.unsent_bytes(), link.allocated_bytes());
        }
        self.charge(id, core);
    }
}

/// Lets `take` process the packets in `kept` and `arrived`, and keeps the rest. Most packets arrive
/// complete, so usually nothing is copied.
fn take_input(
    kept: &mut Vec<u8>,
    arrived: &[u8],
    take: impl FnOnce(&[u8]) -> (usize, Stop),
) -> Stop {
    if kept.is_empty() {
        let (consumed, stop) = take(arrived);
        link::keep(kept, &arrived[consumed..]);
        return stop;
    }
    link::keep(kept, arrived);
    let (consumed, stop) = take(kept);
    kept.drain(..consumed);
    if kept.is_empty() {
        *kept = Vec::new();
    } else if consumed > 0 {
        kept.shrink_to(BUS_READ_BYTES_PER_TURN);
    }
    stop
}

/// Passes complete packets to the cluster, up to the limit for one turn. Returns the number of
/// processed bytes.
fn take_packets(id: LinkId, link: &mut Link, bytes: &[u8], core: &mut Core) -> (usize, Stop) {
    let (debug, is_busy) = (core.debug, core.scripts.running.is_some());
    let Some((autopilot, cluster, env)) = core.autopilot_and_env() else { return (0, Stop::Gone) };
    let mut consumed = 0;
    for _ in 0..BUS_PACKETS_PER_TURN {
        let Some(known) = cluster.peers().links().get(id) else { return (consumed, Stop::Gone) };
        let rest = &bytes[consumed..];
        let length = match frame_len(rest) {
            Ok(Some(length)) => length,
            Ok(None) => return (consumed, Stop::Starved),
            Err(reason) => {
                refuse(cluster, link, reason);
                return (consumed, Stop::Gone);
            }
        };
        if known.node.is_none() && length > BUS_UNKNOWN_PACKET_BYTES_MAX {
            refuse(cluster, link, Malformed::Length);
            return (consumed, Stop::Gone);
        }
        let Some(packet) = rest.get(..length) else { return (consumed, Stop::Starved) };
        consumed += length;
        link.heard_ms = env.now_ms;
        if debug.drops_packet(kind_of(packet)) {
            log::warn!("Dropping packet that matches debug drop filter");
            if let Some(kind) = kind_of(packet).and_then(MessageKind::from_wire) {
                cluster.count_dropped_packet(kind);
            }
            if debug.closes_link_on_drop {
                return (consumed, Stop::Gone);
            }
            continue;
        }
        match is_busy {
            true => cluster.receive_while_busy(id, packet, env),
            false => cluster.receive(id, packet, env),
        }
        autopilot.take_notices(cluster, env);
        cluster.dial_back(id, env.now_ms);
    }
    match cluster.peers().links().get(id) {
        Some(_) => (consumed, Stop::Budget),
        None => (consumed, Stop::Gone),
    }
}

fn kind_of(packet: &[u8]) -> Option<u16> {
    let kind = packet.get(KIND_BYTES)?;
    Some(u16::from_be_bytes([kind[0], kind[1]]))
}

/// Counts and logs an invalid packet. The link must be closed then, because the start of the next
/// packet is unknown.
fn refuse(cluster: &mut Cluster, link: &Link, reason: Malformed) {
    cluster.count_malformed_packet();
    log::warn!(
        "Bad message length or signature received on the Cluster bus from {} ({reason})",
        link.peer()
    );
}
