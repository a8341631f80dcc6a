//! The I/O layer of the cluster bus. It accepts and opens links, splits their input into packets,
//! and performs the actions that the cluster requests. All decisions are made in the `cluster`
//! crate.
//!
//! - Packets are sent once per event-loop iteration, after nodes.conf has been saved, so that other
//!   nodes only learn of changes that are on disk.
//! - The cluster assigns each link an ID, which also serves as its poll token. IDs are never
//!   reused, so it is harmless if a list still contains the ID of a closed link.
//! - A peer is *unknown* until it has authenticated with a secret or a certificate, or has been
//!   identified as a known node. Until then its memory counts toward the budget in
//!   `clients/preauth.rs`.
//!
//! `link.rs` holds the state and buffers of one link. `nodes_file.rs` locks and replaces
//! nodes.conf, and `start.rs` creates the cluster from it. `shared_file.rs` persists the
//! cluster-wide *items* (users, directives and function libraries). `second_copy.rs` keeps a copy
//! of both files. `port_probe.rs` checks the client ports of other nodes.
//!
//! `config/access.rs` defines when the bus may run without authentication, and `io/tls` defines how
//! peers authenticate.
//!
//! The bus also drives the *autopilot*, which forms and rebalances the cluster without an operator.
//! Like the cluster, it does no I/O itself and returns actions.

mod link;
mod nodes_file;
mod port_probe;
mod second_copy;
mod shared_file;
mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io;

use base::io::net::{
    AcceptedConnection, Destination, Event, Listener, Listeners, NameLookup, PollSource,
    ReadOutcome, Registry, Token, WriteOutcome,
};
use base::io::tls::LinkSecurity;
use base::limits::{
    ACCEPTS_PER_TURN, BUS_PACKETS_PER_TURN, BUS_READ_BYTES_PER_TURN, BUS_UNKNOWN_LINK_MS,
    BUS_UNKNOWN_PACKET_BYTES_MAX,
};
use base::text::strerror;
use bytes::Bytes;
use change_feed::lineage;
use clients::pause::{PauseBy, PauseMode};
use clients::preauth::PreAuth;
use clients::pubsub::Publication;
use cluster::autopilot::{self, Autopilot};
use cluster::wire::{DecodeError, MessageKind, frame_len};
use cluster::{Cluster, ClusterAction, LinkId, MigrationId, SaveUrgency};
use config::{ClusterSaveBehavior, ReplicaOf};
use engine::core::{Core, Lifecycle, Task, report};
use persistence::replication::NewRole;
pub use start::SavedState;

use self::link::BusLink;
use self::nodes_file::NodesFile;
use self::port_probe::PortProbe;

/// Position of the message type in a packet.
const KIND_BYTES: std::ops::Range<usize> = 12..14;

/// The minimum interval between warnings about peers that protected mode refuses.
const WARNING_MS: u64 = 10_000;

/// The sockets of the bus, and nodes.conf.
pub struct Bus {
    listeners: Listeners,
    registry: Registry,
    links: BTreeMap<LinkId, Box<BusLink>>,
    /// Links that can make progress without another event.
    ready: VecDeque<LinkId>,
    /// Links that wait for the lookup of a host name.
    resolving: Vec<LinkId>,
    /// DNS lookups of seed names for the autopilot. The lookup is `None` until it can be started.
    lookups: Vec<(Box<str>, Option<NameLookup>)>,
    port_probes: Vec<PortProbe>,
    /// Links with packets to send.
    unsent: Vec<LinkId>,
    /// Buffer for reading. Only incomplete packets are copied to their link.
    scratch: Vec<u8>,
    file: NodesFile,
    /// When the last warning about a peer refused by protected mode was logged.
    warned_ms: u64,
}

/// Why the processing of a link's input stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// There is no further complete packet.
    Starved,
    /// The link has reached its limit for this iteration.
    Budget,
    /// The link is closed.
    Gone,
}

/// Returns the poll token of a link.
fn token(id: LinkId) -> Token {
    PollSource::Link(id.0 as usize).token()
}

/// The time after which TCP keepalive probes a silent link: twice the node timeout (Redis:
/// clusterAcceptHandler). Linux accepts at most 32,767 seconds.
fn keepalive_s(core: &Core) -> u64 {
    let node_timeout_ms =
        core.cluster.as_ref().map_or(0, |cluster| cluster.settings().node_timeout_ms);
    (node_timeout_ms / 1000 * 2).clamp(1, 32_767)
}

impl Bus {
    fn new(registry: &Registry, bound: Vec<Listener>, file: NodesFile) -> io::Result<Self> {
        Ok(Bus {
            listeners: Listeners::new(bound, registry, PollSource::BusListener)?,
            registry: registry.clone(),
            links: BTreeMap::new(),
            ready: VecDeque::new(),
            resolving: Vec::new(),
            lookups: Vec::new(),
            port_probes: Vec::new(),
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
        match PollSource::of(event.token) {
            PollSource::BusListener(index) => self.listeners.on_event(index),
            PollSource::Link(number) => {
                let id = LinkId(number as u64);
                if self.links.get_mut(&id).is_some_and(|link| link.on_event(event)) {
                    self.list_ready(id);
                }
                self.list_unsent(id);
            }
            _ => {}
        }
    }

    /// Closes the links that the new TLS settings no longer allow, so that a peer that knows only
    /// the old secret is cut off. The cluster then opens new links.
    pub fn on_tls_change(&mut self, core: &mut Core) {
        let ways = core.certificates().for_bus();
        let refused = self.links.iter().filter(|(_, link)| !link.is_allowed_by(ways));
        for id in refused.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.lose(id, core);
        }
    }

    /// Advances pending connections, processes the input of links, and accepts new connections.
    /// Unknown peers are not read while their budget is exceeded, so the caller must enforce the
    /// budget afterwards.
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
        if !self.port_probes.is_empty() && core.has_consistent_data() {
            self.poll_port_probes(core);
        }
        self.perform_actions(core);
    }

    /// Advances the probes of client ports, and passes their results to the cluster.
    fn poll_port_probes(&mut self, core: &mut Core) {
        self.port_probes.retain_mut(|probe| {
            let Some(is_open) = probe.poll() else { return true };
            if let Some((cluster, env)) = core.cluster_and_env() {
                cluster
                    .with_role(|role, cx| role.on_port_probed(probe.node, is_open, env.now_ms, cx));
            }
            false
        });
    }

    /// Starts the pending DNS lookups, and passes the results of the finished ones to the
    /// autopilot. A failed lookup is reported as an empty list of addresses.
    fn poll_lookups(&mut self, core: &mut Core) {
        for (name, lookup) in std::mem::take(&mut self.lookups) {
            let lookup = lookup
                .map_or_else(|| core.connector().look_up_name(&name), |lookup| Ok(Some(lookup)));
            let addresses = match lookup {
                Ok(Some(lookup)) if lookup.is_done() => lookup.join(),
                Ok(lookup) => {
                    self.lookups.push((name, lookup));
                    continue;
                }
                Err(error) => Err(error),
            };

            let addresses = addresses.unwrap_or_default();
            core.with_autopilot(|autopilot, cluster, env| {
                autopilot.on_lookup(&name, addresses, cluster, env)
            });
        }
    }

    /// Runs the periodic work. Called every 100 milliseconds.
    pub fn cron(&mut self, core: &mut Core) {
        self.listeners.retry();
        self.close_unknown_peers(core);
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.cron(env);
        }

        let has_functions =
            core.scripts.libraries().is_some_and(|libraries| libraries.counts().0 > 0);
        core.with_autopilot(|autopilot, cluster, env| autopilot.cron(has_functions, cluster, env));
        core.step_key_measurements();
        self.perform_actions(core);
    }

    /// Performs the actions caused by this iteration's events and commands, including saving
    /// nodes.conf. Replies and packets may only be sent after this call.
    pub fn before_sleep(&mut self, core: &mut Core) {
        core.commit();
        if core.has_autopilot_work() {
            core.with_autopilot(Autopilot::poll);
        }

        let is_waiting = core.durability.has_uncommitted_changes() && core.quorum().is_required();
        if let Some((cluster, env)) = core.cluster_and_env() {
            cluster.with_role(|role, cx| role.note_uncommitted_writes(is_waiting, cx));
            if cluster.shared().wants_save(env.now_ms) {
                shared_file::save(self.file.path(), cluster, env.now_ms);
            }
            cluster.before_sleep(env);
        }
        self.perform_actions(core);
    }

    /// Sends the packets queued during this iteration.
    pub fn flush(&mut self, core: &mut Core) {
        if core.cluster.as_ref().is_some_and(|cluster| cluster.role().has_members())
            && core.has_consistent_data()
        {
            // The members of the shard learn the commit point from the packets of this flush.
            let awaited = core.durability.awaited_offset();
            if let Some((cluster, env)) = core.cluster_and_env() {
                cluster.with_role(|role, cx| role.exchange_commit_point(awaited, env, cx));
            }
            self.perform_actions(core);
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

    /// Creates a link for an accepted connection. If protected mode applies to the peer, only
    /// transports that authenticate it are allowed.
    fn admit(&mut self, new: AcceptedConnection, core: &mut Core) {
        let mut ways = core.certificates().for_bus().to_vec();
        if core.acl.is_protected_from(&core.config, &new.peer) {
            ways.retain(|way| !way.is_plain());
        }

        let Some((cluster, env)) = core.cluster_and_env() else { return };
        if ways.is_empty() {
            self.warn_of_protected_mode(&new, env.now_ms);
            return;
        }

        log::debug!("Accepting cluster node connection from {}", new.peer);
        let id = cluster.peers_mut().link_accepted(
            &link::ip(&new.peer),
            &link::ip(&new.local),
            env.now_ms,
        );
        match BusLink::accepted(new, ways, &self.registry, token(id), env.now_ms) {
            Ok(link) => {
                self.links.insert(id, link);
                self.on_queue_change(id, core);
            }
            Err(error) => {
                log::debug!("Error creating an accepting connection for cluster node: {error}");
                cluster.peers_mut().link_closed(id);
            }
        }
    }

    fn warn_of_protected_mode(&mut self, refused: &AcceptedConnection, now_ms: u64) {
        if now_ms.abs_diff(self.warned_ms) >= WARNING_MS {
            self.warned_ms = now_ms;
            log::warn!(
                "The cluster bus refuses {}, because protected mode accepts only peers of this \
                 machine. Set cluster-secret or tls-cluster, or turn protected-mode off.",
                refused.peer
            );
        }
    }

    /// Opens an outgoing link, with one attempt for each allowed transport.
    fn connect(&mut self, id: LinkId, host: &str, port: u16, core: &mut Core) {
        let attempt = |way: &LinkSecurity| {
            let source = core.config.bind_source_addr.clone();
            let tls = way.tls().cloned();
            let destination = Destination { host: host.into(), port, source, tls };
            (way.clone(), core.connector().connect(destination, Some(token(id))))
        };
        let attempts = core.certificates().for_bus().iter().map(attempt).collect();
        self.links.insert(id, BusLink::outgoing(attempts, core.now().ms()));
        self.on_queue_change(id, core);
        self.list_ready(id);
    }

    /// Advances the connection setup of a link that is not open yet.
    fn poll_open(&mut self, id: LinkId, core: &mut Core) {
        let keepalive_s = keepalive_s(core);
        let (Some(link), Some((cluster, env))) = (self.links.get_mut(&id), core.cluster_and_env())
        else {
            return;
        };
        match link.poll_open(&self.registry, token(id), keepalive_s) {
            Ok(Some((peer_ip, local_ip))) => {
                cluster.with_peers(|peers, cx| {
                    peers.on_connected(id, &peer_ip, &local_ip, env.now_ms, cx.out)
                });
                log::trace!("Connected to cluster node at {}", link.peer());
                self.list_ready(id);
                self.list_unsent(id);
            }
            Ok(None) => {
                if link.is_resolving() {
                    self.resolving.push(id);
                }
            }
            Err(error) => {
                let known = cluster.peers().links().get(id);
                let peer = link.peer();
                let reason = strerror(&error);
                if peer.is_empty() {
                    let host = known.map_or("", |known| &known.peer_ip);
                    log::debug!("Unable to connect to Cluster Node {host} -> {reason}");
                } else {
                    let node = known.and_then(|known| known.node);
                    let name = node.map_or("", |node| cluster.nodes()[node].id.as_str());
                    log::debug!("Connection with Node {name} at {peer} failed: {reason}");
                }
                cluster
                    .peers_mut()
                    .link_failed(id, error.kind() == io::ErrorKind::ConnectionRefused);
                self.lose(id, core);
            }
        }
    }

    /// Closes a link and reports this to the cluster.
    pub fn lose(&mut self, id: LinkId, core: &mut Core) {
        self.remove(id, core);
        if let Some(cluster) = &mut core.cluster {
            cluster.peers_mut().link_closed(id);
        }
    }

    /// Closes a link without telling the cluster, and stops accounting for its memory.
    fn remove(&mut self, id: LinkId, core: &mut Core) {
        if let Some(mut link) = self.links.remove(&id) {
            core.memory.on_bus_input(link.input.capacity(), 0);
            core.clients.preauth_mut().release(&mut link.preauth);
        }
    }

    /// Updates a link's share of the memory budget for unauthenticated connections.
    fn charge(&mut self, id: LinkId, core: &mut Core) {
        let (Some(link), Some(cluster)) = (self.links.get_mut(&id), &core.cluster) else { return };
        // A link that this node is still dialing holds no data from its peer.
        let is_dialing = cluster.peers().links().get(id).is_some_and(|known| !known.connected);
        if is_dialing || link.has_proof() || cluster.peers().knows_peer(id) {
            core.clients.preauth_mut().release(&mut link.preauth);
            return;
        }

        let mut cost = link.cost();
        cost.fixed += core.memory.socket_state_bytes();
        core.clients.preauth_mut().charge(&mut link.preauth, PreAuth::Link(id), cost);
    }

    /// Closes links that have no known node and were silent for a long time.
    fn close_unknown_peers(&mut self, core: &mut Core) {
        let Some((cluster, env)) = core.cluster_and_env() else { return };
        let timeout_ms = BUS_UNKNOWN_LINK_MS.max(cluster.settings().node_timeout_ms * 2);
        let silent = self.links.iter().filter(|(id, link)| {
            env.now_ms.saturating_sub(link.heard_ms) > timeout_ms
                && cluster.peers().links().get(**id).is_none_or(|known| known.node.is_none())
        });
        for id in silent.map(|(id, _)| *id).collect::<Vec<_>>() {
            log::debug!("Closing a silent cluster link with {}", self.links[&id].peer());
            self.lose(id, core);
        }
    }

    // ---- input

    /// Reads once from an open link, and passes its complete packets to the cluster.
    fn read(&mut self, id: LinkId, core: &mut Core) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let mut kept = std::mem::take(&mut link.input);
        core.memory.on_bus_input(kept.capacity(), 0);
        self.scratch.clear();

        // Packets left from the last iteration are processed before any new input is read.
        let stop = if !link::has_packet(&kept)
            && let ReadOutcome::Closed(kind) = link.read(&mut self.scratch)
        {
            let reason = kind.map_or("connection closed".into(), |kind| kind.to_string());
            log::trace!("I/O error reading from node link: {reason}");
            Stop::Gone
        } else {
            take_input(&mut kept, &self.scratch, |bytes| take_packets(id, link, bytes, core))
        };

        if stop == Stop::Gone {
            self.lose(id, core);
            return;
        }

        core.memory.on_bus_input(0, kept.capacity());
        link.input = kept;
        if stop == Stop::Budget || link.is_readable() {
            self.list_ready(id);
        }
    }

    // ---- actions of the cluster

    /// Performs the pending actions of the cluster and of the autopilot until none are left.
    fn perform_actions(&mut self, core: &mut Core) {
        loop {
            core.notify_autopilot();
            // Shard entries are the cluster metadata in the replication log. They must be logged
            // before any key changes that the actions make.
            core.log_shard_entries();
            let actions =
                core.cluster.as_mut().map(|cluster| cluster.take_actions()).unwrap_or_default();
            let requests = core.take_autopilot_actions();
            if actions.is_empty() && requests.is_empty() {
                return;
            }

            for action in actions {
                self.act(action, core);
            }
            for request in requests {
                self.act_for_autopilot(request, core);
            }
        }
    }

    /// Performs one action of the autopilot.
    fn act_for_autopilot(&mut self, action: autopilot::AutopilotAction, core: &mut Core) {
        match action {
            autopilot::AutopilotAction::LookUp(name) => {
                self.lookups.push((name, None));
                self.poll_lookups(core);
            }
            autopilot::AutopilotAction::Report { to, question } => {
                let facts = report::facts(core, question);
                core.with_autopilot(|autopilot, cluster, env| {
                    autopilot.report(to, question, facts, cluster, env)
                });
            }
            autopilot::AutopilotAction::MoveSlots { target, slots } => {
                let id = MigrationId::random(&mut core.rng);
                core.with_migrations(|migrations, env| {
                    migrations.begin_planned(id, target, slots, env)
                });
            }
            autopilot::AutopilotAction::SendKeys { slot, target } => {
                core.with_migrations(|migrations, env| migrations.send_keys(slot, target, env))
            }
            autopilot::AutopilotAction::CancelMoves => core.with_migrations(|migrations, env| {
                migrations.cancel(|job| job.summary.is_planned, env);
                migrations.stop_sending_keys();
            }),
        }
    }

    /// Performs one action of the cluster.
    fn act(&mut self, action: ClusterAction, core: &mut Core) {
        match action {
            ClusterAction::Connect { link, host, port } => self.connect(link, &host, port, core),
            ClusterAction::Send { link, kind, packet } => {
                self.send(link, packet, kind.carries_messages(), core)
            }
            ClusterAction::Close(link) => self.remove(link, core),
            ClusterAction::ProbePort { node, host, port } => {
                self.port_probes.push(PortProbe::new(node, &host, port, core));
                self.poll_port_probes(core);
            }
            ClusterAction::Save { fsync } => self.save(fsync, core),
            ClusterAction::Follow(primary) => {
                let primary = primary
                    .map(|(host, port)| ReplicaOf { host: host.into_string().into_bytes(), port });
                core.follow(primary);
            }
            ClusterAction::FollowAgain(host, port) => {
                let primary = ReplicaOf { host: host.into_string().into_bytes(), port };
                core.set_role(NewRole::ReplicaAgain, Some(primary));
            }
            ClusterAction::Leave => core.set_role(core.waiting_role(), None),
            ClusterAction::DisownData(shard) => core.replication.disown_data(shard),
            ClusterAction::BeginTerm => core.defer(Task::BeginTerm),
            ClusterAction::RequestAcks => core.replication.request_acks(),
            ClusterAction::UpdateGates => {
                core.update_gates();
                core.update_expire_mode();
            }
            ClusterAction::DropKeys(keys) => core.drop_keys(keys),
            ClusterAction::PauseWrites(Some(until_ms)) => {
                core.clients.pause_mut().start(PauseBy::Failover, PauseMode::Write, until_ms);
                core.update_expire_mode();
            }
            ClusterAction::PauseWrites(None) => {
                if core.clients.pause_mut().end(PauseBy::Failover) {
                    core.defer(Task::Unpaused);
                }
            }
            ClusterAction::Export { id, target, slots } => {
                core.with_migrations(|migrations, env| {
                    migrations.on_export_request(id, target, slots, env)
                });
            }
            ClusterAction::NoExport { id, reason } => {
                core.with_migrations(|migrations, env| {
                    migrations.on_export_refusal(id, &reason, env)
                });
            }
            ClusterAction::SendLibraries(to) => core.send_libraries(to),
            ClusterAction::CopyLibraries(texts) => core.copy_libraries(&texts),
            ClusterAction::KeyByKeyMove(notice) => lineage::on_notice(core, notice),
            ClusterAction::ShardCursors(notice) => core.on_cursor_notice(&notice),
            ClusterAction::SetFilesAside => core.set_files_aside(),
            ClusterAction::DropData => core.drop_data(),
            ClusterAction::DropSlotKeys(slot) => core.drop_slot_keys(slot),
            ClusterAction::DropSlotChannels(slot) => {
                core.with_clients(|clients, env| clients.drop_slot_channels(env, slot))
            }
            ClusterAction::Deliver { sharded, channel, message, is_foreign } => {
                let publication = Publication { sharded, channel: &channel, message: &message };
                core.with_clients(|clients, env| {
                    clients.publish(env, None, publication);
                    // Our own nodes send their messages to the standalone port over feeds.
                    if is_foreign {
                        clients.publish_to_standalone_port(env, publication, None);
                    }
                });
            }
        }
    }

    /// Queues a packet. `waits` marks a Pub/Sub message, which control packets may overtake.
    fn send(&mut self, id: LinkId, packet: Bytes, waits: bool, core: &mut Core) {
        if let Some(link) = self.links.get_mut(&id) {
            link.queue.push(packet, waits);
            self.on_queue_change(id, core);
        }
    }

    /// Saves nodes.conf and reports the result to the cluster. A failure ends the node if
    /// `cluster-config-save-behavior` is `sync`.
    fn save(&mut self, fsync: bool, core: &mut Core) {
        let loads_own_files = core.is_loading() && !core.replication.is_in_full_sync();
        let Some((cluster, env)) = core.cluster_and_env() else { return };
        if loads_own_files && !fsync {
            // The load may still fail and abort the start, so defer changes that are safe to lose.
            cluster.note_saved(true, env.now_ms);
            cluster.store_mut().request_save(SaveUrgency::Write);
            return;
        }

        let saved = self.file.save(&cluster.to_nodes_conf(), fsync).is_ok();
        cluster.note_saved(saved, env.now_ms);
        if saved && fsync {
            cluster.note_synced();
        }
        if !saved && core.config.cluster_config_save_behavior == ClusterSaveBehavior::Sync {
            log::error!("Fatal: can't update cluster config file (cluster-config-save-behavior).");
            core.set_lifecycle(Lifecycle::Exiting(1));
        }
    }

    /// Writes nodes.conf immediately (CLUSTER SAVECONFIG).
    pub fn save_now(&mut self, core: &mut Core) -> io::Result<()> {
        core.cluster
            .as_ref()
            .map_or(Ok(()), |cluster| self.file.save(&cluster.to_nodes_conf(), true))
    }

    // ---- lists

    /// Adds a link to `ready`, unless it is there already.
    fn list_ready(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && !std::mem::replace(&mut link.is_in_ready, true)
        {
            self.ready.push_back(id);
        }
    }

    /// Adds a link to `unsent` if it can send, unless it is there already.
    fn list_unsent(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && link.can_send()
            && !std::mem::replace(&mut link.is_in_unsent, true)
        {
            self.unsent.push(id);
        }
    }

    /// Schedules a link for sending if necessary, and reports its queue size to the cluster.
    fn on_queue_change(&mut self, id: LinkId, core: &mut Core) {
        self.list_unsent(id);
        if let (Some(link), Some(cluster)) = (self.links.get(&id), &mut core.cluster) {
            cluster.peers_mut().note_link_queue(
                id,
                link.queue.unsent_bytes(),
                link.allocated_bytes(),
            );
        }
        self.charge(id, core);
    }
}

/// Calls `take` to process the packets in `kept` (the link's buffered input) followed by `arrived`.
/// `take` returns the number of bytes that it has consumed, and the remainder is stored in `kept`.
/// Most packets arrive whole, so usually nothing is copied.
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

/// Passes complete packets to the cluster, up to the limit for one iteration. Returns the number of
/// bytes consumed.
fn take_packets(id: LinkId, link: &mut BusLink, bytes: &[u8], core: &mut Core) -> (usize, Stop) {
    let debug = core.debug;
    let is_busy = core.scripts.running.is_some();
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
            refuse(cluster, link, DecodeError::Length);
            return (consumed, Stop::Gone);
        }

        let Some(packet) = rest.get(..length) else { return (consumed, Stop::Starved) };
        consumed += length;
        link.heard_ms = env.now_ms;
        if debug.drops_packet(kind_of(packet)) {
            log::warn!("Dropping packet that matches debug drop filter");
            if let Some(kind) = kind_of(packet).and_then(MessageKind::from_wire) {
                cluster.peers_mut().stats.received[kind as usize] += 1;
            }
            if debug.closes_link_on_drop {
                return (consumed, Stop::Gone);
            }
            continue;
        }

        if is_busy {
            cluster.receive_while_busy(id, packet, env);
        } else {
            cluster.receive(id, packet, env);
        }
        autopilot.take_notices(cluster, env);
        cluster.peers_mut().dial_back(id, env.now_ms);
    }
    match cluster.peers().links().get(id) {
        Some(_) => (consumed, Stop::Budget),
        None => (consumed, Stop::Gone),
    }
}

/// Returns the message type from the header of a packet.
fn kind_of(packet: &[u8]) -> Option<u16> {
    let kind = packet.get(KIND_BYTES)?;
    Some(u16::from_be_bytes([kind[0], kind[1]]))
}

/// Counts and logs an invalid packet. The caller must close the link, because the start of the next
/// packet is unknown.
fn refuse(cluster: &mut Cluster, link: &BusLink, reason: DecodeError) {
    cluster.peers_mut().stats.malformed += 1;
    log::warn!(
        "Bad message length or signature received on the Cluster bus from {} ({reason})",
        link.peer()
    );
}
