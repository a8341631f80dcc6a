//! Simulated TCP. Each direction of a connection delivers its bytes in order, in segments with
//! random delays. On a cut link, a segment is retransmitted with exponential backoff. A partition
//! therefore loses no data, but a connection can stay silent for a while after the partition heals.
//!
//! A connection consists of two *ends*. Sending appends a segment to the other end's `arriving`
//! queue, and schedules an arrival in the world's queue. A *link* is one direction between two
//! hosts, and tests inject faults by giving it *defects*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;

use super::{Crash, Due, HostId, TaskId, WorldState, block, with};
use crate::io::net::{Acceptor, Event, Net, Registry, Stream, Token, Transport};

/// The initial retransmission timeout (Linux: TCP_RTO_MIN).
const RETRY_MIN_NS: u64 = 200_000_000;

/// The properties of all links.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The longest delay of a segment.
    pub delay: Duration,
    /// The most bytes that a direction holds before the writer must wait.
    pub window_bytes: usize,
    /// The most bytes that arrive together.
    pub segment_bytes: usize,
    /// The maximum retransmission timeout. Linux uses 120 seconds.
    pub retry_max: Duration,
}

impl Default for Conditions {
    fn default() -> Self {
        Conditions {
            delay: Duration::from_micros(500),
            window_bytes: 1 << 20,
            segment_bytes: 1 << 16,
            retry_max: Duration::from_millis(800),
        }
    }
}

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub from: HostId,
    pub to: HostId,
    /// Limits the link to the connections that were accepted at this port, on either host.
    pub port: Option<u16>,
}

impl Link {
    /// Whether `other` is the same link. A link without a port includes all ports.
    fn includes(self, other: Link) -> bool {
        Link { port: self.port.or(other.port), ..self } == other
    }
}

/// What is wrong with a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// No segment arrives.
    Cut,
    /// Each segment needs this much longer.
    Delay(Duration),
}

/// Changes the properties of all links.
pub fn set_conditions(conditions: Conditions) {
    with(|state| state.network.conditions = conditions);
}

/// Gives a host another address, which it may take from another host. Segments to its old address
/// are lost. The DNS keeps the old address until [`update_dns`].
pub fn set_ip(host: HostId, ip: IpAddr) {
    with(|state| {
        let old = std::mem::replace(&mut state.host(host).ip, ip);
        if state.network.hosts.get(&old) == Some(&host) {
            state.network.hosts.remove(&old);
        }
        state.network.hosts.insert(ip, host);
    });
}

/// Lets the name of a host resolve to its current address.
pub fn update_dns(host: HostId) {
    set_dns(host, super::host(host, |host| host.ip));
}

/// Lets the name of a host resolve to any address.
pub fn set_dns(host: HostId, ip: IpAddr) {
    super::host(host, |host| host.ip_in_dns = ip);
}

/// The namespace of the host that has an address.
pub fn namespace_at(ip: IpAddr) -> Option<usize> {
    with(|state| state.network.hosts.get(&ip).map(|host| state.hosts[host].namespace))
}

/// Adds a defect. A link can have the same defect several times.
pub fn impair(link: Link, defect: Defect) {
    with(|state| {
        state.network.defects.entry((link.from, link.to)).or_default().push((link, defect))
    });
}

/// Undoes one call of [`impair`].
pub fn repair(link: Link, defect: Defect) {
    with(|state| {
        let defects = state.network.defects.entry((link.from, link.to)).or_default();
        if let Some(index) = defects.iter().position(|&existing| existing == (link, defect)) {
            defects.remove(index);
        }
    });
}

/// Ends all defects.
pub fn repair_all() {
    with(|state| state.network.defects.clear());
}

/// Resets the connections that use a link, as a firewall does. Both ends get an error.
pub fn reset(link: Link) {
    with(|state| {
        let ends = state.network.ends.keys().copied();
        let ends: Vec<EndId> =
            ends.filter(|&id| link.includes(state.network.link_to(id))).collect();
        for id in ends.into_iter().flat_map(|id| [id, id.peer()]) {
            state.end(id).drop_arriving();
            state.receive(id, Segment::Reset);
        }
    });
}

/// Loses all further segments of the connections that use a link, in both directions, as a firewall
/// does that has forgotten them. New connections work.
pub fn drop_silently(link: Link) {
    with(|state| {
        let network = &mut state.network;
        let ends = network.ends.keys().filter(|&&id| link.includes(network.link_to(id)));
        let connections: Vec<u64> = ends.map(|id| id.connection).collect();
        network.dropped.extend(connections);
    });
}

/// Begins to record the bytes that processes write to sockets, and forgets the earlier ones.
pub fn start_tap() {
    with(|state| state.network.tap = Some(Vec::new()));
}

/// The bytes that were written to a link since [`start_tap`], whether they have arrived or not.
pub fn tapped(link: Link) -> Vec<u8> {
    with(|state| {
        let writes = state.network.tap.as_ref().expect("the tap was started").iter();
        let writes = writes.filter(|(each, _)| link.includes(*each));
        writes.map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat()
    })
}

#[derive(Default)]
pub(super) struct Network {
    /// The writes since [`start_tap`].
    tap: Option<Vec<(Link, Vec<u8>)>>,
    conditions: Conditions,
    /// The host that has each address.
    hosts: BTreeMap<IpAddr, HostId>,
    /// The defects from one host to another.
    defects: BTreeMap<(HostId, HostId), Vec<(Link, Defect)>>,
    /// The connections that [`drop_silently`] has hit.
    dropped: BTreeSet<u64>,
    /// Both ends of a connection stay until both are closed.
    ends: BTreeMap<EndId, End>,
    /// The keys of `ends`, for each host.
    ends_of: BTreeMap<HostId, BTreeSet<EndId>>,
    listeners: BTreeMap<(HostId, u16), Listening>,
}

impl Network {
    fn add_end(&mut self, id: EndId, host: HostId, address: SocketAddr) {
        self.ends.insert(id, End::new(host, address));
        self.ends_of.entry(host).or_default().insert(id);
    }

    fn remove_end(&mut self, id: EndId) {
        let end = self.ends.remove(&id).expect("a connection");
        self.ends_of.entry(end.host).or_default().remove(&id);
    }

    /// The link on which segments travel to an end.
    fn link_to(&self, id: EndId) -> Link {
        let port = self.ends[&EndId { is_server: true, ..id }].address.port();
        Link { from: self.ends[&id.peer()].host, to: self.ends[&id].host, port: Some(port) }
    }

    fn defects_of(&self, link: Link) -> impl Iterator<Item = Defect> {
        let defects = self.defects.get(&(link.from, link.to)).into_iter().flatten();
        defects.filter(move |(each, _)| each.includes(link)).map(|&(_, defect)| defect)
    }
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EndId {
    connection: u64,
    is_server: bool,
}

impl EndId {
    fn peer(self) -> EndId {
        EndId { is_server: !self.is_server, ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The client waits for `Accept`, or the server for `Connect`.
    Connecting,
    Open,
    Failed(Errno),
    /// The process has closed the socket.
    Closed,
}

/// A TCP segment. `Connect` stands for SYN, and `Accept` for SYN-ACK.
enum Segment {
    Connect,
    Accept,
    Data(Vec<u8>),
    Fin,
    Reset,
}

/// The kernel's state for one end of a connection.
struct End {
    host: HostId,
    address: SocketAddr,
    phase: Phase,
    registered: Option<(TaskId, Token)>,
    /// Segments on their way to this end, with their times of arrival in nanoseconds.
    arriving: VecDeque<(u64, Segment)>,
    arriving_bytes: usize,
    /// Whether the queue of the world has an arrival for this end.
    is_scheduled: bool,
    /// The current retransmission timeout of the first segment, or 0 if it has not been lost.
    retry_ns: u64,
    /// The bytes that have arrived and are not read yet.
    input: VecDeque<u8>,
    /// Whether the peer has closed its sending side.
    has_fin: bool,
    /// Whether the last write did not fit into the window.
    wants_room: bool,
    watch: Option<DeliveryWatch>,
}

/// The state of [`Transport::set_delivery_timeout`]. Probes stand for TCP's acknowledgements, which
/// are not simulated.
#[derive(Clone, Copy)]
struct DeliveryWatch {
    timeout_ns: u64,
    /// The time of the first probe that has got no answer.
    unanswered_ns: Option<u64>,
}

impl End {
    fn new(host: HostId, address: SocketAddr) -> End {
        End {
            host,
            address,
            phase: Phase::Connecting,
            registered: None,
            arriving: VecDeque::new(),
            arriving_bytes: 0,
            is_scheduled: false,
            retry_ns: 0,
            input: VecDeque::new(),
            has_fin: false,
            wants_room: false,
            watch: None,
        }
    }

    fn drop_arriving(&mut self) {
        self.arriving.clear();
        self.arriving_bytes = 0;
    }
}

#[derive(Default)]
struct Listening {
    registered: Option<(TaskId, Token)>,
    backlog: VecDeque<EndId>,
}

impl WorldState {
    fn end(&mut self, id: EndId) -> &mut End {
        self.network.ends.get_mut(&id).expect("a connection")
    }

    /// The end, unless its process has crashed.
    fn open_end(&mut self, id: EndId) -> Result<&mut End, Errno> {
        self.network.ends.get_mut(&id).filter(|end| end.phase != Phase::Closed).ok_or(Errno::BADF)
    }

    /// The number of bytes that an end may write.
    fn room(&self, id: EndId) -> usize {
        let peer = &self.network.ends[&id.peer()];
        self.network.conditions.window_bytes.saturating_sub(peer.arriving_bytes + peer.input.len())
    }

    /// The readiness of an end, as `epoll` reports it.
    fn readiness(&self, id: EndId, token: Token) -> Event {
        let end = self.network.ends.get(&id);
        let is_open = end.is_some_and(|end| end.phase == Phase::Open);
        let has_failed = !is_open && end.is_none_or(|end| end.phase != Phase::Connecting);
        let is_closed = has_failed || end.is_some_and(|end| end.has_fin);
        let is_readable = is_closed || end.is_some_and(|end| !end.input.is_empty());
        let is_writable = has_failed || (is_open && self.room(id) > 0);
        Event { token, is_readable, is_writable, is_closed }
    }

    /// Sends a readiness event to the task that has registered this end, if the end is ready.
    fn report(&mut self, id: EndId) {
        let Some((task, token)) = self.end(id).registered else { return };
        let event = self.readiness(id, token);
        if event.is_readable || event.is_writable {
            self.notify(task, event);
        }
    }

    /// Sends a segment to an end, with a random delay plus the delays of the link's defects.
    fn send(&mut self, to: EndId, segment: Segment) {
        let defects = self.network.defects_of(self.network.link_to(to));
        let delays = defects.map(|defect| match defect {
            Defect::Delay(time) => time.as_nanos() as u64,
            Defect::Cut => 0,
        });
        let extra_ns: u64 = delays.sum();
        let delay_ns = self.rng.below(self.network.conditions.delay.as_nanos() as u64);
        let at_ns = self.now_ns + delay_ns + extra_ns;

        let end = self.end(to);
        if let Segment::Data(bytes) = &segment {
            end.arriving_bytes += bytes.len();
        }
        end.arriving.push_back((at_ns, segment));
        self.schedule_arrival(to, at_ns);
    }

    fn schedule_arrival(&mut self, id: EndId, at_ns: u64) {
        if !std::mem::replace(&mut self.end(id).is_scheduled, true) {
            self.schedule(at_ns, Due::Arrival(id));
        }
    }

    /// Whether the segments to an end are lost.
    fn is_unreachable(&self, id: EndId) -> bool {
        let link = self.network.link_to(id);
        let is_cut = self.network.defects_of(link).any(|defect| defect == Defect::Cut);
        let host = &self.hosts[&link.to];
        let ip = self.network.ends[&id].address.ip();
        let server = self.network.ends[&EndId { is_server: true, ..id }].host;
        let is_blocked = link.from != link.to && self.hosts[&server].blocked_port == link.port;
        let is_dropped = self.network.dropped.contains(&id.connection);
        is_cut || is_dropped || is_blocked || !host.has_power() || host.ip != ip
    }

    /// Checks whether the peer of a watched end still answers, and plans the next check.
    pub(super) fn probe(&mut self, id: EndId) {
        let is_alive = |end: &&End| matches!(end.phase, Phase::Connecting | Phase::Open);
        let Some(end) = self.network.ends.get(&id).filter(is_alive) else { return };
        let mut watch = end.watch.expect("a watched end");
        let peer = &self.network.ends[&id.peer()];

        let is_answered =
            !self.is_unreachable(id) && !self.is_unreachable(id.peer()) && peer.retry_ns == 0;
        if is_answered && !is_alive(&peer) && end.arriving.is_empty() && !end.has_fin {
            return self.receive(id, Segment::Reset);
        }

        watch.unanswered_ns =
            if is_answered { None } else { watch.unanswered_ns.or(Some(self.now_ns)) };
        if watch.unanswered_ns.is_some_and(|since_ns| self.now_ns - since_ns >= watch.timeout_ns) {
            self.end(id).phase = Phase::Failed(Errno::TIMEDOUT);
            self.end(id.peer()).drop_arriving();
            return self.report(id);
        }

        self.end(id).watch = Some(watch);
        self.schedule(self.now_ns + watch.timeout_ns / 2, Due::Probe(id));
    }

    /// Delivers the segments that are due at an end.
    pub(super) fn arrive(&mut self, id: EndId) {
        let Some(end) = self.network.ends.get_mut(&id) else { return };
        end.is_scheduled = false;
        let is_lost = self.is_unreachable(id);
        let now_ns = self.now_ns;
        let retry_max = self.network.conditions.retry_max;

        while let Some(end) = self.network.ends.get_mut(&id)
            && let Some(&(at_ns, _)) = end.arriving.front()
        {
            if at_ns > now_ns {
                return self.schedule_arrival(id, at_ns);
            }
            if is_lost {
                end.retry_ns =
                    (2 * end.retry_ns).max(RETRY_MIN_NS).min(retry_max.as_nanos() as u64);
                let at_ns = now_ns + end.retry_ns;
                return self.schedule_arrival(id, at_ns);
            }

            end.retry_ns = 0;
            let (_, segment) = end.arriving.pop_front().expect("a segment");
            if let Segment::Data(bytes) = &segment {
                end.arriving_bytes -= bytes.len();
            }
            self.receive(id, segment);
        }
    }

    /// Applies a segment that has arrived at an end. An unexpected one is answered with a reset.
    fn receive(&mut self, id: EndId, segment: Segment) {
        let end = self.end(id);
        match (segment, end.phase) {
            (Segment::Connect, Phase::Connecting) => return self.admit(id),
            (Segment::Accept, Phase::Connecting) => end.phase = Phase::Open,
            (Segment::Data(bytes), Phase::Open) => end.input.extend(bytes),
            (Segment::Fin, Phase::Open) => end.has_fin = true,
            (Segment::Reset, Phase::Open) => end.phase = Phase::Failed(Errno::CONNRESET),
            (Segment::Reset, Phase::Connecting) if id.is_server => end.phase = Phase::Closed,
            (Segment::Reset, Phase::Connecting) => end.phase = Phase::Failed(Errno::CONNREFUSED),
            (Segment::Reset, _) => return,
            _ => return self.send(id.peer(), Segment::Reset),
        }
        self.report(id);
    }

    /// Answers the first segment of a connection.
    fn admit(&mut self, id: EndId) {
        let place = (self.end(id).host, self.end(id).address.port());
        let Some(listening) = self.network.listeners.get_mut(&place) else {
            self.end(id).phase = Phase::Closed;
            return self.send(id.peer(), Segment::Reset);
        };

        listening.backlog.push_back(id);
        let registered = listening.registered;
        self.end(id).phase = Phase::Open;
        self.send(id.peer(), Segment::Accept);
        if let Some(registered) = registered {
            self.report_connection(registered);
        }
    }

    fn report_connection(&mut self, (task, token): (TaskId, Token)) {
        self.notify(task, Event { token, is_readable: true, is_writable: false, is_closed: false });
    }

    /// Closes an end. Unless `notify_peer` is set, the peer receives no further segments, not even
    /// a FIN.
    fn close(&mut self, id: EndId, notify_peer: bool) {
        let Ok(end) = self.open_end(id) else { return };
        let was = std::mem::replace(&mut end.phase, Phase::Closed);

        // As in TCP, closing a socket with unread input resets the connection.
        let last = if end.input.is_empty() { Segment::Fin } else { Segment::Reset };
        end.registered = None;
        end.input = VecDeque::new();

        let peer = self.end(id.peer());
        let was_never_accepted = peer.phase == Phase::Connecting && !id.is_server;
        if peer.phase == Phase::Closed || was_never_accepted {
            self.network.remove_end(id);
            self.network.remove_end(id.peer());
        } else if !notify_peer {
            peer.drop_arriving();
        } else if !matches!(was, Phase::Failed(_)) {
            self.send(id.peer(), last);
        }
    }

    pub(super) fn close_sockets(&mut self, host: HostId, how: Crash) {
        self.network.listeners.retain(|&(owner, _), _| owner != host);
        // An end that waits for `Connect` does not exist on its host yet.
        let exists = |id: &EndId| !id.is_server || self.network.ends[id].phase != Phase::Connecting;
        let own = self.network.ends_of.get(&host).into_iter().flatten();
        let own: Vec<EndId> = own.copied().filter(exists).collect();
        for id in own {
            self.close(id, how == Crash::Kill);
        }
    }

    /// The host of the running task, unless its process has crashed.
    fn running_host(&mut self) -> io::Result<(HostId, IpAddr)> {
        let (_, id) = self.current();
        let host = self.host(id);
        if host.is_running() { Ok((id, host.ip)) } else { Err(ErrorKind::NetworkDown.into()) }
    }

    fn free_port(&mut self) -> u16 {
        const EPHEMERAL_PORT_MIN: u16 = 32_768;
        const EPHEMERAL_PORTS: u64 = 20_000;
        EPHEMERAL_PORT_MIN + (self.number() % EPHEMERAL_PORTS) as u16
    }
}

/// The network of the running task.
pub struct SimulatedNet;

impl Net for SimulatedNet {
    fn connect(&self, to: SocketAddr, _: Option<IpAddr>) -> io::Result<Stream> {
        with(|state| {
            let (own, ip) = state.running_host()?;
            let target = state.network.hosts.get(&to.ip()).copied();
            let id = EndId { connection: state.number(), is_server: false };
            let address = SocketAddr::new(ip, state.free_port());
            state.network.add_end(id, own, address);
            state.network.add_end(id.peer(), target.unwrap_or(own), to);
            // A connection to an address without a host never gets an answer.
            if target.is_some() {
                state.send(id.peer(), Segment::Connect);
            }
            Ok(Stream::Simulated(SimulatedSocket(id)))
        })
    }

    fn listen(&self, at: SocketAddr, _: u32, _: u32) -> io::Result<Box<dyn Acceptor>> {
        with(|state| {
            let (host, _) = state.running_host()?;
            let port = if at.port() == 0 { state.free_port() } else { at.port() };
            if state.network.listeners.contains_key(&(host, port)) {
                return Err(ErrorKind::AddrInUse.into());
            }
            state.network.listeners.insert((host, port), Listening::default());
            Ok(Box::new(Listener { host, address: SocketAddr::new(at.ip(), port) }) as _)
        })
    }

    /// The name of a host is `host-` and its number. `service` names many hosts.
    fn resolve(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        if name == "service" {
            return Ok(with(|state| {
                let own = state.hosts[&state.current().1].namespace;
                let listed = state.hosts.values().filter(|host| host.is_in_service);
                listed.filter(|host| host.namespace == own).map(|host| host.ip_in_dns).collect()
            }));
        }

        let id: Option<HostId> = name.strip_prefix("host-").and_then(|id| id.parse().ok());
        let named = || with(|state| Some(state.hosts.get(&id?)?.ip_in_dns));
        Ok(vec![name.parse().ok().or_else(named).ok_or(ErrorKind::NotFound)?])
    }
}

#[derive(Debug)]
struct Listener {
    host: HostId,
    address: SocketAddr,
}

impl Listener {
    fn place(&self) -> (HostId, u16) {
        (self.host, self.address.port())
    }

    fn set_token(&self, token: Option<Token>) {
        with(|state| {
            let registered = token.map(|token| (state.current().0, token));
            let Some(listening) = state.network.listeners.get_mut(&self.place()) else { return };
            listening.registered = registered;
            if let Some(registered) = registered
                && !listening.backlog.is_empty()
            {
                state.report_connection(registered);
            }
        });
    }
}

impl Acceptor for Listener {
    fn accept(&self) -> io::Result<(Stream, Option<SocketAddr>)> {
        with(|state| {
            let listening = state.network.listeners.get_mut(&self.place());
            let id = listening.and_then(|listening| listening.backlog.pop_front());
            let id = id.ok_or(ErrorKind::WouldBlock)?;
            Ok((Stream::Simulated(SimulatedSocket(id)), Some(state.end(id.peer()).address)))
        })
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.address)
    }

    fn register(&self, _: &Registry, token: Token) -> io::Result<()> {
        self.set_token(Some(token));
        Ok(())
    }

    fn deregister(&self, _: &Registry) -> io::Result<()> {
        self.set_token(None);
        Ok(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        with(|state| {
            let listening = state.network.listeners.remove(&self.place()).unwrap_or_default();
            for id in listening.backlog {
                state.close(id, true);
            }
        });
    }
}

/// One end of a simulated connection.
#[derive(Debug)]
pub struct SimulatedSocket(EndId);

impl Drop for SimulatedSocket {
    fn drop(&mut self) {
        with(|state| state.close(self.0, true));
    }
}

impl Transport for SimulatedSocket {
    fn read(&self, into: &mut Vec<u8>, max: usize) -> Result<usize, Errno> {
        with(|state| {
            let end = state.open_end(self.0)?;
            match end.phase {
                _ if !end.input.is_empty() => {}
                Phase::Failed(error) => return Err(error),
                _ if end.has_fin => return Ok(0),
                _ => return Err(Errno::AGAIN),
            }

            let count = max.min(into.capacity() - into.len()).min(end.input.len());
            into.extend_from_slice(&end.input.make_contiguous()[..count]);
            end.input.drain(..count);
            if std::mem::take(&mut state.end(self.0.peer()).wants_room) {
                state.report(self.0.peer());
            }
            Ok(count)
        })
    }

    fn peek(&self, into: &mut [u8]) -> Result<usize, Errno> {
        let count = with(|state| {
            let input = state.open_end(self.0)?.input.iter();
            Ok(into.iter_mut().zip(input).map(|(to, from)| *to = *from).count())
        })?;
        // Without input, a read changes nothing, and tells whether the connection has ended.
        if count > 0 { Ok(count) } else { self.read(&mut Vec::new(), 0) }
    }

    fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(slice);
        }

        with(|state| {
            state.before_effect(&bytes);
            let room = match state.open_end(self.0)?.phase {
                Phase::Failed(_) => return Err(Errno::PIPE.into()),
                Phase::Open => state.room(self.0),
                _ => 0,
            };
            state.end(self.0).wants_room = room < bytes.len();
            if room == 0 && !bytes.is_empty() {
                return Err(ErrorKind::WouldBlock.into());
            }

            bytes.truncate(room);
            let link = state.network.link_to(self.0.peer());
            if let Some(tap) = &mut state.network.tap {
                tap.push((link, bytes.clone()));
            }
            for segment in bytes.chunks(state.network.conditions.segment_bytes) {
                state.send(self.0.peer(), Segment::Data(segment.to_vec()));
            }

            let host = state.end(self.0).host;
            state.host(host).sent_bytes += bytes.len() as u64;
            Ok(bytes.len())
        })
    }

    fn is_connected(&self) -> io::Result<bool> {
        match with(|state| state.open_end(self.0).map(|end| end.phase))? {
            Phase::Failed(error) => Err(error.into()),
            phase => Ok(phase == Phase::Open),
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(with(|state| state.open_end(self.0).map(|end| end.address))?)
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        if !self.is_connected()? {
            return Err(ErrorKind::NotConnected.into());
        }
        Ok(with(|state| state.end(self.0.peer()).address))
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        if self.is_connected()? && how != Shutdown::Read {
            with(|state| state.send(self.0.peer(), Segment::Fin));
        }
        Ok(())
    }

    fn register(&self, _: &Registry, token: Token) -> io::Result<()> {
        with(|state| {
            state.open_end(self.0)?.registered = Some((state.current().0, token));
            state.report(self.0);
            Ok(())
        })
    }

    fn reregister(&self, registry: &Registry, token: Token) -> io::Result<()> {
        self.register(registry, token)
    }

    fn deregister(&self, _: &Registry) -> io::Result<()> {
        Ok(with(|state| state.open_end(self.0).map(|end| end.registered = None))?)
    }

    fn wait(&self, writing: bool, timeout: Duration) -> io::Result<()> {
        block(timeout, || {
            let event = with(|state| state.readiness(self.0, Token(0)));
            event.is_readable || (writing && event.is_writable)
        });
        Ok(())
    }

    fn set_delivery_timeout(&self, timeout: Duration) -> io::Result<()> {
        with(|state| {
            let watch =
                DeliveryWatch { timeout_ns: timeout.as_nanos() as u64, unanswered_ns: None };
            if state.open_end(self.0)?.watch.replace(watch).is_none() {
                state.schedule(state.now_ns, Due::Probe(self.0));
            }
            Ok(())
        })
    }

    fn system(&self) -> Option<&socket2::Socket> {
        None
    }
}
