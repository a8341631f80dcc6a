//! One link of the cluster bus: its socket, its buffered input and its send queue. This module
//! knows only the length of packets, not their contents.
//!
//! A link connects (or is accepted), completes its TLS handshake if it has one, and is then *open*.
//! It uses one of the transports (`LinkSecurity`, called *ways* here) that the configuration
//! allows: plaintext, or TLS with the cluster secret or a certificate. An outgoing link tries them
//! in order, and an incoming link recognizes the transport by the peer's first bytes.

use std::collections::VecDeque;
use std::io;

use base::io::net::socket::ConnectionCost;
use base::io::net::{
    AcceptedConnection, Address, Connecting, Established, Event, ReadOutcome, Registry, SendQueue,
    Token, WriteOutcome,
};
use base::io::tls::LinkSecurity;
use base::limits::BUS_WRITE_BYTES_PER_TURN;
use bytes::Bytes;
use clients::preauth::Rank;
use cluster::wire::frame_len;
use rustix::io::Errno;

/// One TCP connection between this node and a peer, in either direction.
#[derive(Debug)]
pub struct BusLink {
    state: LinkState,
    /// The link's entry in the budget for unauthenticated connections, while the peer is unknown.
    pub preauth: Option<Rank>,
    /// Whether the link is in the bus's list of links that can make progress without an event.
    pub is_in_ready: bool,
    /// Whether the link is in the bus's list of links with packets to send.
    pub is_in_unsent: bool,
    /// When the last complete packet arrived, or when the link was opened if none has.
    pub heard_ms: u64,
    /// Unprocessed input: an incomplete packet, or packets left for the next iteration.
    pub input: Vec<u8>,
    pub queue: PacketQueue,
}

/// How far the connection setup has come.
#[derive(Debug)]
enum LinkState {
    /// The first attempt is in progress. If it fails, the next one starts.
    Connecting(VecDeque<(LinkSecurity, Connecting)>),
    /// An accepted link whose first bytes will show which transport the peer uses.
    Choosing(AcceptedConnection, Vec<LinkSecurity>),
    /// The socket is connected. The link is open unless `needs_handshake` is set, which is the case
    /// for an accepted TLS link until its handshake completes.
    Connected { connection: Established, way: LinkSecurity, needs_handshake: bool },
    /// The link could not be opened, and must be dropped.
    Failed,
}

impl LinkState {
    fn accepted(
        new: AcceptedConnection,
        way: LinkSecurity,
        registry: &Registry,
        token: Token,
    ) -> io::Result<LinkState> {
        let mut connection = new.establish(way.tls())?;
        connection.socket.register(registry, token)?;
        Ok(LinkState::Connected { connection, needs_handshake: !way.is_plain(), way })
    }
}

impl BusLink {
    /// Creates an outgoing link that tries each attempt in order. `attempts` must not be empty.
    pub fn outgoing(attempts: VecDeque<(LinkSecurity, Connecting)>, now_ms: u64) -> Box<BusLink> {
        assert!(!attempts.is_empty());
        BusLink::new(LinkState::Connecting(attempts), now_ms)
    }

    /// Creates an incoming link whose peer may use any of the given transports (at least one).
    pub fn accepted(
        new: AcceptedConnection,
        ways: Vec<LinkSecurity>,
        registry: &Registry,
        token: Token,
        now_ms: u64,
    ) -> io::Result<Box<BusLink>> {
        let state = match <[LinkSecurity; 1]>::try_from(ways) {
            Ok([way]) => LinkState::accepted(new, way, registry, token)?,
            Err(ways) => {
                new.stream.register(registry, token)?;
                LinkState::Choosing(new, ways)
            }
        };
        Ok(BusLink::new(state, now_ms))
    }

    fn new(state: LinkState, heard_ms: u64) -> Box<BusLink> {
        Box::new(BusLink {
            state,
            preauth: None,
            is_in_ready: false,
            is_in_unsent: false,
            heard_ms,
            input: Vec::new(),
            queue: PacketQueue::default(),
        })
    }

    /// Returns the connection if the link is open.
    fn open(&self) -> Option<&Established> {
        match &self.state {
            LinkState::Connected { connection, needs_handshake: false, .. } => Some(connection),
            LinkState::Connected { .. }
            | LinkState::Connecting(_)
            | LinkState::Choosing(..)
            | LinkState::Failed => None,
        }
    }

    /// Whether the link can carry packets.
    pub fn is_open(&self) -> bool {
        self.open().is_some()
    }

    /// Whether the peer has authenticated with the cluster secret or a certificate.
    pub fn has_proof(&self) -> bool {
        self.open().is_some_and(|open| open.socket.tls().is_some())
    }

    /// Whether the link would still be permitted if only the `allowed` transports were.
    pub fn is_allowed_by(&self, allowed: &[LinkSecurity]) -> bool {
        let is_allowed = |way: &LinkSecurity| allowed.iter().any(|allowed| allowed.covers(way));
        match &self.state {
            LinkState::Connecting(attempts) => attempts.iter().all(|(way, _)| is_allowed(way)),
            LinkState::Choosing(_, ways) => ways.iter().all(is_allowed),
            LinkState::Connected { way, .. } => is_allowed(way),
            LinkState::Failed => false,
        }
    }

    /// Returns the memory that this node holds on behalf of the peer.
    pub fn cost(&self) -> ConnectionCost {
        let mut cost = match &self.state {
            LinkState::Connected { connection, .. } => connection.socket.cost(),
            LinkState::Connecting(_) | LinkState::Choosing(..) | LinkState::Failed => {
                ConnectionCost::default()
            }
        };
        // The tables of the bus and of the cluster have an entry, too.
        cost.fixed += 2 * size_of::<BusLink>();
        cost.buffered += self.input.capacity() + self.allocated_bytes() - size_of::<BusLink>();
        cost
    }

    /// Whether the link is waiting for the DNS lookup of its peer.
    pub fn is_resolving(&self) -> bool {
        matches!(&self.state, LinkState::Connecting(attempts) if attempts[0].1.is_resolving())
    }

    pub fn is_readable(&self) -> bool {
        self.open().is_some_and(|open| open.socket.is_readable())
    }

    /// Whether the link has queued packets and its socket can take some now.
    pub fn can_send(&self) -> bool {
        !self.queue.is_sent() && self.open().is_some_and(|open| open.socket.is_writable())
    }

    /// The peer's address, for the server log. Empty while the link has no address.
    pub fn peer(&self) -> String {
        match &self.state {
            LinkState::Connecting(attempts) => {
                attempts[0].1.peer().map(|peer| peer.to_string()).unwrap_or_default()
            }
            LinkState::Choosing(AcceptedConnection { peer, .. }, _)
            | LinkState::Connected { connection: Established { peer, .. }, .. } => peer.to_string(),
            LinkState::Failed => String::new(),
        }
    }

    /// Handles a socket event. Returns true if the link is still opening or has input.
    pub fn on_event(&mut self, event: &Event) -> bool {
        if let LinkState::Connected { connection, .. } = &mut self.state {
            connection.socket.on_event(event);
        }
        !self.is_open() || self.is_readable()
    }

    /// Advances the connection setup. Once the link is open, returns the peer's IP address and the
    /// local one.
    pub fn poll_open(
        &mut self,
        registry: &Registry,
        token: Token,
        keepalive_s: u64,
    ) -> io::Result<Option<(String, String)>> {
        match &mut self.state {
            LinkState::Connecting(attempts) => {
                if let Some(mut connection) = poll_attempts(attempts)? {
                    // Without keepalive the link works, but detects a dead peer later.
                    let _ = connection.socket.stream().set_keepalive(keepalive_s);
                    // The socket has seen no event so far. The peer may have closed it already.
                    connection.socket.register(registry, token)?;
                    let way = attempts[0].0.clone();
                    self.state = LinkState::Connected { connection, way, needs_handshake: false };
                }
            }
            LinkState::Choosing(new, ways) => {
                if let Some(way) = chosen_way(new, ways)? {
                    self.finish_choosing(way, registry, token)?;
                }
            }
            LinkState::Connected { connection, needs_handshake, .. } => {
                *needs_handshake = !connection.socket.poll_handshake()?;
            }
            LinkState::Failed => unreachable!("a link that has failed is dropped"),
        }
        Ok(self.open().map(|open| (ip(&open.peer), ip(&open.local))))
    }

    /// Leaves [`LinkState::Choosing`]. Registering the socket again triggers an event for the first
    /// bytes.
    fn finish_choosing(
        &mut self,
        way: LinkSecurity,
        registry: &Registry,
        token: Token,
    ) -> io::Result<()> {
        let LinkState::Choosing(new, _) = std::mem::replace(&mut self.state, LinkState::Failed)
        else {
            unreachable!("the link is choosing")
        };
        new.stream.deregister(registry)?;
        self.state = LinkState::accepted(new, way, registry, token)?;
        Ok(())
    }

    /// Reads once from an open link, as much as fits into `room`.
    pub fn read(&mut self, room: &mut Vec<u8>) -> ReadOutcome {
        let LinkState::Connected { connection, needs_handshake: false, .. } = &mut self.state
        else {
            unreachable!("only open links are read")
        };
        connection.socket.read(room, room.capacity() - room.len())
    }

    /// Sends the queued packets of an open link, up to the limit for one iteration.
    pub fn flush(&mut self) -> WriteOutcome {
        let LinkState::Connected { connection, needs_handshake: false, .. } = &mut self.state
        else {
            unreachable!("only open links are listed for sending")
        };
        connection.socket.flush(&mut self.queue, BUS_WRITE_BYTES_PER_TURN).0
    }

    /// Memory used for sending: the packets and the link itself.
    pub fn allocated_bytes(&self) -> usize {
        size_of::<BusLink>() + self.queue.packets.capacity() * size_of::<Bytes>() + self.queue.bytes
    }
}

/// Polls the first attempt, and falls back to the next one if it fails.
fn poll_attempts(
    attempts: &mut VecDeque<(LinkSecurity, Connecting)>,
) -> io::Result<Option<Established>> {
    loop {
        match attempts[0].1.poll() {
            Err(_) if attempts.len() > 1 => drop(attempts.pop_front()),
            result => return result,
        }
    }
}

/// Detects the transport from the peer's first bytes. Returns `None` until enough have arrived.
fn chosen_way(new: &AcceptedConnection, ways: &[LinkSecurity]) -> io::Result<Option<LinkSecurity>> {
    let mut first_bytes = [0; LinkSecurity::FIRST_BYTES_MAX];
    match new.stream.peek(&mut first_bytes) {
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(count) => Ok(LinkSecurity::choose(ways, &first_bytes[..count]).cloned()),
        Err(Errno::AGAIN | Errno::INTR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The IP address as the cluster stores it.
pub fn ip(address: &Address) -> String {
    address.ip().map(|ip| ip.to_string()).unwrap_or_default()
}

/// The send queue of a link, in which control packets overtake Pub/Sub messages.
#[derive(Debug, Default)]
pub struct PacketQueue {
    packets: VecDeque<Bytes>,
    /// Number of packets at the front that are sent before the waiting Pub/Sub messages.
    ahead: usize,
    /// Number of sent bytes of the first packet.
    sent: usize,
    /// Total size of the packets.
    bytes: usize,
}

impl PacketQueue {
    /// `waits` is true for Pub/Sub messages. Other packets are sent before them, because heartbeats
    /// must not be late.
    pub fn push(&mut self, packet: Bytes, waits: bool) {
        self.bytes += packet.len();
        if waits {
            self.packets.push_back(packet);
            return;
        }

        // The first packet must stay first, because it may be partially sent or encrypted.
        let at = self.ahead.max(self.packets.len().min(1));
        self.packets.insert(at, packet);
        self.ahead = at + 1;
    }

    pub fn unsent_bytes(&self) -> usize {
        self.bytes - self.sent
    }
}

impl SendQueue for PacketQueue {
    fn is_sent(&self) -> bool {
        self.packets.is_empty()
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        // Only the first packet can be partially sent, so `take` resets `skip` to 0 after it.
        let mut skip = self.sent;
        for (slice, packet) in out.iter_mut().zip(&self.packets) {
            *slice = &packet[std::mem::take(&mut skip)..];
        }
        self.packets.len().min(out.len())
    }

    fn advance(&mut self, count: usize) {
        self.sent += count;
        while let Some(first) = self.packets.front()
            && self.sent >= first.len()
        {
            self.sent -= first.len();
            self.bytes -= first.len();
            self.packets.pop_front();
            self.ahead = self.ahead.saturating_sub(1);
        }
        if self.packets.is_empty() {
            // Links are idle most of the time, so free the memory of the queue.
            self.packets = VecDeque::new();
        }
    }
}

/// Appends bytes to the input. The buffer grows in proportion to the bytes actually received, and
/// never beyond the end of the expected packet.
pub fn keep(input: &mut Vec<u8>, arrived: &[u8]) {
    let needed = input.len() + arrived.len();
    if needed > input.capacity() {
        let packet_bytes = match frame_len(input) {
            Ok(Some(length)) => length,
            Ok(None) | Err(_) => needed,
        };
        let new_capacity = packet_bytes.min(2 * input.len()).max(needed);
        input.reserve_exact(new_capacity - input.len());
    }
    input.extend_from_slice(arrived);
}

/// Whether the input starts with a complete packet or with invalid bytes.
pub fn has_packet(input: &[u8]) -> bool {
    match frame_len(input) {
        Ok(Some(length)) => length <= input.len(),
        Ok(None) => false,
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use base::io::net::connect::blocking::connect;

    use super::*;

    fn pair() -> (Box<BusLink>, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection =
            connect(b"127.0.0.1", listener.local_addr().unwrap().port(), None).unwrap();
        let state =
            LinkState::Connected { connection, way: LinkSecurity::Plain, needs_handshake: false };
        (BusLink::new(state, 0), listener.accept().unwrap().0)
    }

    #[test]
    fn packets_are_sent_in_order_and_counted_until_then() {
        let (mut link, mut other) = pair();
        let empty = link.allocated_bytes();
        let packets: Vec<Bytes> = (0..100u8).map(|n| Bytes::from(vec![n; 1000])).collect();
        for packet in &packets {
            link.queue.push(packet.clone(), false);
        }
        assert_eq!(link.queue.unsent_bytes(), 100_000);
        assert!(link.allocated_bytes() >= empty + 100_000);
        let reader = std::thread::spawn(move || {
            let mut read = vec![0; 100_000];
            other.read_exact(&mut read).unwrap();
            read
        });
        while link.flush() != WriteOutcome::Drained {}
        assert_eq!(reader.join().unwrap(), packets.concat());
        assert_eq!((link.queue.unsent_bytes(), link.allocated_bytes()), (0, empty));
    }

    #[test]
    fn heartbeats_are_sent_before_messages() {
        let (mut link, mut other) = pair();
        let packet = |n: u8| Bytes::from(vec![n; 8]);
        for n in 10..20 {
            link.queue.push(packet(n), true);
        }
        // The first message is partly sent.
        link.queue.sent = 3;
        for n in 0..2 {
            link.queue.push(packet(n), false);
        }
        link.queue.push(packet(20), true);
        assert_eq!(link.flush(), WriteOutcome::Drained);
        link.queue.push(packet(2), false);
        assert_eq!((link.flush(), link.queue.ahead), (WriteOutcome::Drained, 0));
        let mut read = vec![0; 14 * 8 - 3];
        other.read_exact(&mut read).unwrap();
        let order: Vec<u8> = read[5..].iter().step_by(8).copied().collect();
        let messages = 11..20;
        let expected: Vec<u8> = [0, 1].into_iter().chain(messages).chain([20, 2]).collect();
        assert_eq!(order, expected);
    }

    #[test]
    fn a_peer_that_does_not_read_does_not_block_the_sender() {
        let (mut link, _other) = pair();
        for _ in 0..1000 {
            link.queue.push(Bytes::from(vec![0; 100_000]), true);
        }
        let mut outcome = link.flush();
        while outcome == WriteOutcome::Budget {
            outcome = link.flush();
        }
        assert_eq!(outcome, WriteOutcome::Blocked);
        assert!(!link.can_send() && link.queue.unsent_bytes() > 0);
    }

    #[test]
    fn one_turn_stops_writing_at_its_limit() {
        let (mut link, other) = pair();
        let system = link.open().unwrap().socket.stream().system().unwrap();
        // Linux reduces a size beyond its limit, whereas macOS may refuse it.
        system
            .set_send_buffer_size(8 << 20)
            .or_else(|_| system.set_send_buffer_size(2 << 20))
            .unwrap();
        for _ in 0..1000 {
            link.queue.push(Bytes::from(vec![0; 100_000]), true);
        }
        let before = link.queue.unsent_bytes();
        link.flush();
        assert!(before - link.queue.unsent_bytes() <= BUS_WRITE_BYTES_PER_TURN);
        drop(other);
    }

    #[test]
    fn the_input_buffer_grows_with_the_received_bytes() {
        let mut packet = b"RCmb".to_vec();
        let length = 8 * 1024 * 1024u32;
        packet.extend_from_slice(&length.to_be_bytes());
        packet.resize(length as usize, 0);
        let mut input = Vec::new();
        for chunk in packet.chunks(50_000) {
            keep(&mut input, chunk);
            assert!(input.capacity() <= 2 * input.len(), "{}", input.capacity());
        }
        assert_eq!(input.capacity(), packet.len());
        assert!(has_packet(&input));
        assert!(!has_packet(&input[..input.len() - 1]));
        assert!(has_packet(b"what") && !has_packet(b""));
    }
}
