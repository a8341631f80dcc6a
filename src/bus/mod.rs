//! The sockets of the cluster bus: accepts and opens links, splits the input into packets for the
//! cluster, and performs the cluster's actions. Packets are sent once per turn, after nodes.conf is
//! saved. So other nodes receive only saved changes. All decisions about the cluster are in
//! `cluster`.

pub mod link;
pub mod nodes_file;
pub mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use crate::io::net::{Acceptor, Event, Registry, Stream, Waker};
use bytes::Bytes;
use slab::Slab;

use self::link::BusLink;
use self::nodes_file::NodesFile;
use crate::base::limits::{
    BUS_ACCEPTS_PER_TURN, BUS_PACKETS_PER_TURN, BUS_READ_BYTES_PER_TURN, BUS_UNKNOWN_LINK_MS,
    BUS_UNKNOWN_PACKET_BYTES_MAX,
};
use crate::clients::pause::{PauseBy, PauseMode};
use crate::cluster::wire::{Malformed, frame_len};
use crate::cluster::{Action, Cluster, Env, LinkId, Todo};
use crate::config::{ReplicaOf, strerror};
use crate::core::{Core, Task};
use crate::io::net::resolver::{Destination, Lookups, Route};
use crate::io::net::socket::{self, Socket};
use crate::io::tls::{Session, Tls};
use crate::replication::LinkState;
use crate::server::connection::{ReadOutcome, WriteOutcome};
use crate::server::tokens::{LinkSlot, Source};

/// Position of the message type in a packet.
const KIND_BYTES: std::ops::Range<usize> = 12..14;

/// The sockets of the bus, and nodes.conf.
pub struct Bus {
    listeners: Vec<Box<dyn Acceptor>>,
    registry: Registry,
    links: Slab<BusLink>,
    by_id: BTreeMap<LinkId, LinkSlot>,
    /// Indexes of listeners with connections to accept.
    accepting: Vec<usize>,
    /// Indexes of listeners that could not accept because no file descriptor was free. The cron
    /// tries them again.
    accepting_later: Vec<usize>,
    /// Links with unread input. mio reports no new event for them.
    ready: VecDeque<LinkSlot>,
    /// Links with packets to send.
    unsent: Vec<LinkSlot>,
    /// Buffer for reading. Only incomplete packets are copied to their link.
    scratch: Vec<u8>,
    file: NodesFile,
    /// Lookups of the host names of other nodes.
    lookups: Lookups<LinkId>,
    /// The TLS settings of new links. None if links are not encrypted.
    pub tls: Option<Tls>,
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

/// The cluster, and the data that its event functions need.
fn parts(core: &mut Core) -> Option<(&mut Cluster, Env<'_>)> {
    let (now_ms, copied) = (core.now.ms(), core.copied());
    Some((core.cluster.as_deref_mut()?, Env { now_ms, keys: &core.keyspace, copied }))
}

impl Bus {
    /// Registers the bound listeners with mio. `file` is the nodes.conf that the cluster was loaded
    /// from.
    pub fn new(
        registry: &Registry,
        listeners: Vec<Box<dyn Acceptor>>,
        file: NodesFile,
        waker: &Waker,
    ) -> io::Result<Self> {
        for (index, listener) in listeners.iter().enumerate() {
            listener.register(registry, Source::BusListener(index).token())?;
        }
        Ok(Bus {
            listeners,
            registry: registry.clone(),
            links: Slab::new(),
            by_id: BTreeMap::new(),
            accepting: Vec::new(),
            accepting_later: Vec::new(),
            ready: VecDeque::new(),
            unsent: Vec::new(),
            scratch: Vec::with_capacity(BUS_READ_BYTES_PER_TURN),
            file,
            lookups: Lookups::new(waker.clone()),
            tls: None,
        })
    }

    /// Whether there is work that no mio event will report.
    pub fn has_work(&self) -> bool {
        !(self.ready.is_empty() && self.accepting.is_empty() && self.unsent.is_empty())
    }

    /// The nodes.conf of this node.
    pub fn file(&mut self) -> &mut NodesFile {
        &mut self.file
    }

    // ---- events

    /// Remembers that a listener has connections to accept.
    pub fn note_accept(&mut self, index: usize) {
        self.accepting.push(index);
    }

    /// Processes an event of a link's socket.
    pub fn note_edge(&mut self, slot: LinkSlot, event: &Event, core: &mut Core) {
        let Some(link) = self.links.get_mut(slot.0) else { return };
        link.writable |= event.is_writable;
        link.peer_closed |= event.is_closed;
        link.readable |= event.is_readable || link.peer_closed;
        if link.connecting {
            self.finish_connect(slot, core);
        }
        let Some(link) = self.links.get_mut(slot.0).filter(|link| !link.connecting) else { return };
        if link.readable {
            self.list_ready(slot);
        }
        self.list_unsent(slot);
    }

    /// Processes the input of links, then accepts connections.
    pub fn serve(&mut self, core: &mut Core) {
        self.take_lookups(core);
        for _ in 0..self.ready.len() {
            let Some(slot) = self.ready.pop_front() else { break };
            self.serve_link(slot, core);
        }
        for index in std::mem::take(&mut self.accepting) {
            self.accept_from(index, core);
        }
        self.carry_out(core);
    }

    /// Runs the periodic work. Called every 100 milliseconds.
    pub fn cron(&mut self, core: &mut Core) {
        self.accepting.append(&mut self.accepting_later);
        self.close_strangers(core);
        if let Some((cluster, env)) = parts(core) {
            let was_recovering = cluster.is_recovering();
            cluster.cron(env);
            if was_recovering {
                core.settle_expiry();
            }
        }
        self.carry_out(core);
    }

    /// Performs the actions that this turn's events and commands caused. After this call nodes.conf
    /// is saved. Only then may replies and packets be sent.
    pub fn before_sleep(&mut self, core: &mut Core) {
        if let Some((cluster, env)) = parts(core) {
            cluster.before_sleep(env);
        }
        self.carry_out(core);
    }

    /// Sends the packets that this turn has queued.
    pub fn flush(&mut self, core: &mut Core) {
        for slot in std::mem::take(&mut self.unsent) {
            let Some(link) = self.links.get_mut(slot.0) else { continue };
            link.unsent = false;
            match link.flush() {
                WriteOutcome::Drained | WriteOutcome::Blocked => self.report(slot, core),
                WriteOutcome::Budget => {
                    self.report(slot, core);
                    self.list_unsent(slot);
                }
                WriteOutcome::Closed(kind) => {
                    log::trace!("I/O error writing to node link: {kind}");
                    self.lose(slot, core);
                }
            }
        }
    }

    // ---- opening and closing links

    fn accept_from(&mut self, index: usize, core: &mut Core) {
        for _ in 0..BUS_ACCEPTS_PER_TURN {
            let Some(listener) = self.listeners.get(index) else { return };
            match listener.accept() {
                Ok((socket, peer)) => peer
                    .into_iter()
                    .zip([socket])
                    .for_each(|(peer, socket)| self.admit(socket, peer, core)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(error) => {
                    log::debug!("Error accepting cluster node: {error}");
                    if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
                        self.accepting_later.push(index);
                        return;
                    }
                }
            }
        }
        self.accepting.push(index);
    }

    fn admit(&mut self, stream: Stream, peer: SocketAddr, core: &mut Core) {
        log::debug!("Accepting cluster node connection from {}:{}", peer.ip(), peer.port());
        let Some((cluster, env)) = parts(core) else { return };
        let local = stream.local_addr().map(|a| a.ip().to_string()).unwrap_or_default();
        let session = self.tls.as_ref().map(Tls::accept).transpose();
        let socket = session.map(|session| match session {
            Some(session) => Socket::with_tls(stream, session),
            None => Socket::Tcp(stream),
        });
        let tuned = socket.and_then(|socket| {
            link::tune(&socket, cluster.settings.node_timeout_ms)?;
            Ok(socket)
        });
        let socket = match tuned {
            Ok(socket) => socket,
            Err(error) => {
                log::debug!("Error accepting cluster node connection: {error}");
                return;
            }
        };
        let id = cluster.link_accepted(&peer.ip().to_string(), &local, env.now_ms);
        let link = BusLink::new(id, socket, peer, self.tls.is_some(), env.now_ms);
        if let Err(error) = self.add(link, core) {
            log::debug!("Error creating an accepting connection for cluster node: {error}");
            self.forget(id, core);
        }
    }

    fn connect(&mut self, id: LinkId, host: &str, port: u16, core: &mut Core) {
        let source = core.config.bind_source_addr.as_deref();
        match Destination::new(host.as_bytes(), port, source) {
            Ok(destination) => match destination.numeric() {
                Some(route) => self.follow(id, route, core),
                None => self.lookups.begin(id, destination),
            },
            Err(_) => self.forget(id, core),
        }
    }

    /// Connects the links whose host name lookup has ended.
    fn take_lookups(&mut self, core: &mut Core) {
        while let Some((id, found)) = self.lookups.next() {
            let known = core.cluster.as_ref().and_then(|cluster| cluster.links.get(id));
            let Some(host) = known.map(|link| link.peer_ip.clone()) else { continue };
            let route = found.unwrap_or_else(|error| {
                log::debug!("Unable to connect to Cluster Node {host} -> {error}");
                Route::default()
            });
            self.follow(id, route, core);
        }
    }

    /// Starts to connect a link to the next address of its route. If no address is left, closes the
    /// link in the cluster.
    fn follow(&mut self, id: LinkId, mut route: Route, core: &mut Core) {
        while let Some(peer) = route.next() {
            let opened = self
                .session_to(peer)
                .and_then(|session| socket::connect(peer, route.source(peer), session))
                .and_then(|socket| {
                    self.add(BusLink::new(id, socket, peer, true, core.now.ms()), core)
                });
            match opened {
                Ok(slot) => {
                    self.links[slot.0].route = route;
                    return;
                }
                Err(error) => {
                    let words = strerror(&error);
                    log::trace!("Unable to connect to Cluster Node {peer} -> {words}");
                }
            }
        }
        self.forget(id, core);
    }

    fn session_to(&self, peer: SocketAddr) -> io::Result<Option<Session>> {
        self.tls.as_ref().map(|tls| tls.connect(peer.ip())).transpose()
    }

    fn finish_connect(&mut self, slot: LinkSlot, core: &mut Core) {
        let Some(link) = self.links.get_mut(slot.0) else { return };
        let (id, peer) = (link.id, link.peer);
        let outcome = link.socket().is_ready();
        let Some((cluster, env)) = parts(core) else { return };
        match outcome {
            Ok(false) => {}
            Ok(true) => {
                // If these options cannot be set, the link works, but detects a dead peer later.
                let _ = link::tune(link.socket(), cluster.settings.node_timeout_ms);
                link.connecting = false;
                // The handshake may have used up the events of the socket.
                (link.readable, link.writable) = (true, true);
                cluster.link_connected(id, &link.local_ip(), env);
                log::trace!("Connected to cluster node at {peer}");
            }
            Err(error) => {
                let node = cluster.links.get(id).and_then(|link| link.node);
                let name = node.map(|node| cluster.nodes[node].id.to_string()).unwrap_or_default();
                let words = strerror(&error);
                log::debug!("Connection with Node {name} at {peer} failed: {words}");
                let route = std::mem::take(&mut link.route);
                self.remove(slot, core);
                self.follow(id, route, core);
            }
        }
    }

    fn add(&mut self, link: BusLink, core: &mut Core) -> io::Result<LinkSlot> {
        let id = link.id;
        let slot = LinkSlot(self.links.insert(link));
        let socket = self.links[slot.0].socket();
        if let Err(error) = socket.register(&self.registry, Source::Link(slot).token()) {
            self.links.remove(slot.0);
            return Err(error);
        }
        self.by_id.insert(id, slot);
        self.report(slot, core);
        Ok(slot)
    }

    /// Closes all links. The cluster then opens new ones.
    pub fn close_links(&mut self, core: &mut Core) {
        let slots: Vec<LinkSlot> = self.by_id.values().copied().collect();
        slots.into_iter().for_each(|slot| self.lose(slot, core));
    }

    /// Closes a link and reports this to the cluster.
    fn lose(&mut self, slot: LinkSlot, core: &mut Core) {
        if let Some(id) = self.remove(slot, core) {
            self.forget(id, core);
        }
    }

    fn forget(&mut self, id: LinkId, core: &mut Core) {
        if let Some((cluster, _)) = parts(core) {
            cluster.link_closed(id);
        }
    }

    fn remove(&mut self, slot: LinkSlot, core: &mut Core) -> Option<LinkId> {
        let mut link = self.links.try_remove(slot.0)?;
        // If this fails, closing the file descriptor removes the registration.
        let _ = link.socket().deregister(&self.registry);
        self.by_id.remove(&link.id);
        core.memory.bus_input_bytes -= link.input.capacity();
        Some(link.id)
    }

    /// Closes links that have no known node and were silent for a long time.
    fn close_strangers(&mut self, core: &mut Core) {
        let Some((cluster, env)) = parts(core) else { return };
        let patience_ms = BUS_UNKNOWN_LINK_MS.max(cluster.settings.node_timeout_ms * 2);
        let stranger = |link: &BusLink| {
            env.now_ms.saturating_sub(link.heard_ms) > patience_ms
                && cluster.links.get(link.id).is_none_or(|known| known.node.is_none())
        };
        let silent = self.links.iter().filter(|(_, link)| stranger(link));
        let silent: Vec<LinkSlot> = silent.map(|(slot, _)| LinkSlot(slot)).collect();
        for slot in silent {
            log::debug!("Closing a silent cluster link with {}", self.links[slot.0].peer);
            self.lose(slot, core);
        }
    }

    // ---- input

    fn serve_link(&mut self, slot: LinkSlot, core: &mut Core) {
        let Some(link) = self.links.get_mut(slot.0) else { return };
        link.ready = false;
        let mut kept = std::mem::take(&mut link.input);
        core.memory.bus_input_bytes -= kept.capacity();
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        // Packets from the last turn are processed before new input is read.
        let arrived = match link::holds_packet(&kept) {
            true => ReadOutcome::Nothing,
            false => link.read(&mut scratch),
        };
        let stop = match arrived {
            ReadOutcome::Bytes(_) => self.take_input(slot, &mut kept, &scratch, core),
            ReadOutcome::Nothing => self.take_input(slot, &mut kept, &[], core),
            ReadOutcome::Closed(kind) => {
                let words = kind.map_or("connection closed".into(), |kind| kind.to_string());
                log::trace!("I/O error reading from node link: {words}");
                Stop::Gone
            }
        };
        self.scratch = scratch;
        if stop == Stop::Gone {
            return self.lose(slot, core);
        }
        let Some(link) = self.links.get_mut(slot.0) else { return };
        core.memory.bus_input_bytes += kept.capacity();
        link.input = kept;
        if stop == Stop::Budget || link.readable {
            self.list_ready(slot);
        }
    }

    /// Processes the complete packets in a link's input and keeps the rest. Most packets arrive
    /// complete, so usually nothing is copied.
    fn take_input(
        &mut self,
        slot: LinkSlot,
        kept: &mut Vec<u8>,
        arrived: &[u8],
        core: &mut Core,
    ) -> Stop {
        if kept.is_empty() {
            let (consumed, stop) = self.take_packets(slot, arrived, core);
            link::keep(kept, &arrived[consumed..]);
            return stop;
        }
        link::keep(kept, arrived);
        let (consumed, stop) = self.take_packets(slot, kept, core);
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
    fn take_packets(&mut self, slot: LinkSlot, bytes: &[u8], core: &mut Core) -> (usize, Stop) {
        let Some(link) = self.links.get_mut(slot.0) else { return (0, Stop::Gone) };
        let (dropped, is_busy) = (core.debug.dropped_packet_kind, core.scripts.running.is_some());
        let Some((cluster, env)) = parts(core) else { return (0, Stop::Gone) };
        let mut consumed = 0;
        for _ in 0..BUS_PACKETS_PER_TURN {
            let Some(known) = cluster.links.get(link.id) else { return (consumed, Stop::Gone) };
            let rest = &bytes[consumed..];
            let length = match frame_len(rest) {
                Ok(Some(length)) => length,
                Ok(None) => return (consumed, Stop::Starved),
                Err(reason) => {
                    refuse(cluster, link.peer, reason);
                    return (consumed, Stop::Gone);
                }
            };
            if known.node.is_none() && length > BUS_UNKNOWN_PACKET_BYTES_MAX {
                refuse(cluster, link.peer, Malformed::Length);
                return (consumed, Stop::Gone);
            }
            let Some(packet) = rest.get(..length) else { return (consumed, Stop::Starved) };
            consumed += length;
            link.heard_ms = env.now_ms;
            if dropped.is_some() && kind_of(packet) == dropped {
                log::warn!("Dropping packet that matches debug drop filter");
                continue;
            }
            match is_busy {
                true => cluster.receive_while_busy(link.id, packet, env),
                false => cluster.receive(link.id, packet, env),
            }
        }
        match cluster.links.get(link.id) {
            Some(_) => (consumed, Stop::Budget),
            None => (consumed, Stop::Gone),
        }
    }

    // ---- actions of the cluster

    /// Performs the cluster's actions in order.
    pub fn carry_out(&mut self, core: &mut Core) {
        while let Some(cluster) = core.cluster.as_deref_mut() {
            let actions = cluster.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.act(action, core);
            }
        }
    }

    fn act(&mut self, action: Action, core: &mut Core) {
        match action {
            Action::Connect { link, host, port } => self.connect(link, &host, port, core),
            Action::Send { link, kind, packet } => {
                self.send(link, packet, kind.carries_messages(), core)
            }
            Action::Close(link) => {
                self.lookups.forget(link);
                if let Some(slot) = self.by_id.get(&link).copied() {
                    self.remove(slot, core);
                }
            }
            Action::Save { fsync } => self.save(fsync, core),
            Action::Follow(primary) => {
                let primary = primary
                    .map(|(host, port)| ReplicaOf { host: host.into_string().into_bytes(), port });
                let was_replica = core.is_replica();
                if was_replica || primary.is_some() {
                    core.note_primary(primary);
                    core.tasks.push(Task::ChangeRole { was_replica });
                }
            }
            Action::FollowAgain(host, port) => {
                let was_replica = core.is_replica();
                core.note_same_primary(ReplicaOf { host: host.into_string().into_bytes(), port });
                core.tasks.push(Task::ChangeRole { was_replica });
            }
            // `Follow` and `Leave` change the configuration at once. So if there are several such
            // actions, the last one wins.
            Action::Leave => {
                if core.leave_primary() {
                    core.tasks.push(Task::CloseUpstream);
                }
            }
            Action::PauseWrites(Some(until_ms)) => {
                core.pause.start(PauseBy::Failover, PauseMode::Write, until_ms);
                core.settle_expiry();
            }
            Action::PauseWrites(None) => {
                if core.pause.end(PauseBy::Failover) {
                    core.tasks.push(Task::Unpaused);
                }
            }
            Action::DropSlotKeys(slot) => core.drop_slot_keys(slot),
            Action::DropSlotChannels(slot) => core.drop_slot_channels(slot),
            Action::Deliver { sharded, channel, message } => {
                core.publish(None, sharded, &channel, &message);
            }
        }
    }

    fn send(&mut self, link: LinkId, packet: Bytes, waits: bool, core: &mut Core) {
        let Some(slot) = self.by_id.get(&link).copied() else { return };
        self.links[slot.0].queue(packet, waits);
        self.list_unsent(slot);
        self.report(slot, core);
    }

    fn save(&mut self, fsync: bool, core: &mut Core) {
        let link = core.replication.link_state();
        let loads_own_files = core.is_loading() && link.is_none_or(|link| link == LinkState::Down);
        let Some((cluster, env)) = parts(core) else { return };
        if loads_own_files && !fsync {
            // The load may still refuse the start. So changes that may be lost wait for its end.
            cluster.note_saved(true, env.now_ms);
            return cluster.mark(Todo::SAVE);
        }
        let saved = self.file.save(&cluster.to_nodes_conf(), fsync).is_ok();
        cluster.note_saved(saved, env.now_ms);
    }

    /// Writes nodes.conf at once (CLUSTER SAVECONFIG).
    pub fn save_now(&mut self, core: &mut Core) -> io::Result<()> {
        core.cluster
            .as_ref()
            .map_or(Ok(()), |cluster| self.file.save(&cluster.to_nodes_conf(), true))
    }

    // ---- lists

    fn list_ready(&mut self, slot: LinkSlot) {
        if let Some(link) = self.links.get_mut(slot.0)
            && !std::mem::replace(&mut link.ready, true)
        {
            self.ready.push_back(slot);
        }
    }

    fn list_unsent(&mut self, slot: LinkSlot) {
        if let Some(link) = self.links.get_mut(slot.0)
            && link.writable
            && link.has_output()
            && !std::mem::replace(&mut link.unsent, true)
        {
            self.unsent.push(slot);
        }
    }

    /// Reports the size of a link's send buffer to the cluster.
    fn report(&self, slot: LinkSlot, core: &mut Core) {
        if let Some(link) = self.links.get(slot.0)
            && let Some((cluster, _)) = parts(core)
        {
            cluster.note_link_queue(link.id, link.queued_bytes(), link.allocated_bytes());
        }
    }
}

fn kind_of(packet: &[u8]) -> Option<u16> {
    let kind = packet.get(KIND_BYTES)?;
    Some(u16::from_be_bytes([kind[0], kind[1]]))
}

/// Counts and logs an invalid packet. The link must be closed then, because the start of the next
/// packet is unknown.
fn refuse(cluster: &mut Cluster, peer: SocketAddr, reason: Malformed) {
    cluster.stats.malformed += 1;
    log::warn!(
        "Bad message length or signature received on the Cluster bus from {}:{} ({reason})",
        peer.ip(),
        peer.port()
    );
}
