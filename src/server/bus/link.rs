//! A link of the cluster bus: its socket, incomplete input, and packets to send. `bus` calls it to
//! read and write. It uses only the length of packets, not their contents.

use std::collections::VecDeque;
use std::io;

use base::io::net::socket::Cost;
use base::io::net::{
    Address, Arrival, Connecting, Established, Event, ReadOutcome, Registry, SendQueue, Token,
    WriteOutcome,
};
use base::io::tls::Way;
use base::limits::BUS_WRITE_BYTES_PER_TURN;
use bytes::Bytes;
use cluster::wire::frame_len;
use node::clients::preauth::Rank;
use rustix::io::Errno;

#[derive(Debug)]
pub struct Link {
    state: State,
    /// The place in the budget for strangers, while the peer is one.
    pub preauth: Option<Rank>,
    pub is_in_ready: bool,
    pub is_in_unsent: bool,
    /// Time of the last complete packet. Before the first packet: time when the link was opened.
    pub heard_ms: u64,
    /// Unprocessed input: an incomplete packet, or packets for the next turn.
    pub input: Vec<u8>,
    pub queue: PacketQueue,
}

#[derive(Debug)]
enum State {
    /// The first attempt runs. If it fails, the next one begins.
    Connecting(VecDeque<(Way, Connecting)>),
    /// The first bytes of an accepted link decide between several ways.
    Choosing(Arrival, Vec<Way>),
    /// An accepted link with TLS needs a handshake first.
    Connected { connection: Established, way: Way, needs_handshake: bool },
    /// The link could not be opened, and must be dropped.
    Failed,
}

impl State {
    fn accepted(new: Arrival, way: Way, registry: &Registry, token: Token) -> io::Result<State> {
        let mut connection = new.establish(way.tls())?;
        connection.socket.register(registry, token)?;
        Ok(State::Connected { connection, needs_handshake: !way.is_plain(), way })
    }
}

impl Link {
    /// A link that tries each of at least one attempts in turn.
    pub fn outgoing(attempts: VecDeque<(Way, Connecting)>, now_ms: u64) -> Box<Link> {
        assert!(!attempts.is_empty());
        Link::new(State::Connecting(attempts), now_ms)
    }

    /// A link whose peer may use any of at least one `ways`.
    pub fn accepted(
        new: Arrival,
        ways: Vec<Way>,
        registry: &Registry,
        token: Token,
        now_ms: u64,
    ) -> io::Result<Box<Link>> {
        let state = match <[Way; 1]>::try_from(ways) {
            Ok([way]) => State::accepted(new, way, registry, token)?,
            Err(ways) => {
                new.stream.register(registry, token)?;
                State::Choosing(new, ways)
            }
        };
        Ok(Link::new(state, now_ms))
    }

    fn new(state: State, heard_ms: u64) -> Box<Link> {
        let (preauth, is_in_ready, is_in_unsent, input, queue) = Default::default();
        Box::new(Link { state, preauth, is_in_ready, is_in_unsent, heard_ms, input, queue })
    }

    fn open(&self) -> Option<&Established> {
        match &self.state {
            State::Connected { connection, needs_handshake: false, .. } => Some(connection),
            State::Connected { .. }
            | State::Connecting(_)
            | State::Choosing(..)
            | State::Failed => None,
        }
    }

    /// Whether the link can carry packets.
    pub fn is_open(&self) -> bool {
        self.open().is_some()
    }

    /// Whether the peer has shown a secret or a certificate.
    pub fn has_proof(&self) -> bool {
        self.open().is_some_and(|open| open.socket.tls().is_some())
    }

    /// Whether a node with these ways would also have this link.
    pub fn is_allowed_by(&self, allowed: &[Way]) -> bool {
        let is_allowed = |way: &Way| allowed.iter().any(|allowed| allowed.covers(way));
        match &self.state {
            State::Connecting(attempts) => attempts.iter().all(|(way, _)| is_allowed(way)),
            State::Choosing(_, ways) => ways.iter().all(is_allowed),
            State::Connected { way, .. } => is_allowed(way),
            State::Failed => false,
        }
    }

    /// The memory that the peer makes this node hold.
    pub fn cost(&self) -> Cost {
        let mut cost = match &self.state {
            State::Connected { connection, .. } => connection.socket.cost(),
            State::Connecting(_) | State::Choosing(..) | State::Failed => Cost::default(),
        };
        // The tables of the bus and of the cluster have an entry, too.
        cost.fixed += 2 * size_of::<Link>();
        cost.buffered += self.input.capacity() + self.allocated_bytes() - size_of::<Link>();
        cost
    }

    pub fn is_resolving(&self) -> bool {
        matches!(&self.state, State::Connecting(attempts) if attempts[0].1.is_resolving())
    }

    pub fn is_readable(&self) -> bool {
        self.open().is_some_and(|open| open.socket.is_readable())
    }

    pub fn can_send(&self) -> bool {
        !self.queue.is_sent() && self.open().is_some_and(|open| open.socket.is_writable())
    }

    /// The other end, for the server log. Empty while the link has no address.
    pub fn peer(&self) -> String {
        match &self.state {
            State::Connecting(it) => {
                it[0].1.peer().map(|peer| peer.to_string()).unwrap_or_default()
            }
            State::Choosing(Arrival { peer, .. }, _)
            | State::Connected { connection: Established { peer, .. }, .. } => peer.to_string(),
            State::Failed => String::new(),
        }
    }

    /// Returns whether the link can now go on opening, or has input.
    pub fn on_event(&mut self, event: &Event) -> bool {
        if let State::Connected { connection, .. } = &mut self.state {
            connection.socket.on_event(event);
        }
        !self.is_open() || self.is_readable()
    }

    /// Continues to connect. When the link is open, returns the IP addresses of the peer and of
    /// this node on it.
    pub fn poll_open(
        &mut self,
        registry: &Registry,
        token: Token,
        keepalive_s: u64,
    ) -> io::Result<Option<(String, String)>> {
        match &mut self.state {
            State::Connecting(attempts) => {
                if let Some(mut connection) = poll_attempts(attempts)? {
                    // Without keepalive the link works, but detects a dead peer later.
                    let _ = connection.socket.stream().set_keepalive(keepalive_s);
                    // The socket has seen no event so far. The peer may have closed it already.
                    connection.socket.register(registry, token)?;
                    let way = attempts[0].0.clone();
                    self.state = State::Connected { connection, way, needs_handshake: false };
                }
            }
            State::Choosing(new, ways) => {
                if let Some(way) = chosen_way(new, ways)? {
                    self.go_way(way, registry, token)?;
                }
            }
            State::Connected { connection, needs_handshake, .. } => {
                *needs_handshake = !connection.socket.poll_handshake()?;
            }
            State::Failed => unreachable!("a link that has failed is dropped"),
        }
        Ok(self.open().map(|open| (ip(&open.peer), ip(&open.local))))
    }

    /// Ends [`State::Choosing`]. An event for the first bytes follows.
    fn go_way(&mut self, way: Way, registry: &Registry, token: Token) -> io::Result<()> {
        let State::Choosing(new, _) = std::mem::replace(&mut self.state, State::Failed) else {
            unreachable!("the link is choosing")
        };
        new.stream.deregister(registry)?;
        self.state = State::accepted(new, way, registry, token)?;
        Ok(())
    }

    /// Reads once from an open link, as much as fits into `room`.
    pub fn read(&mut self, room: &mut Vec<u8>) -> ReadOutcome {
        let State::Connected { connection, needs_handshake: false, .. } = &mut self.state else {
            unreachable!("only open links are read")
        };
        connection.socket.read(room, room.capacity() - room.len())
    }

    /// Sends the packets of an open link, up to the limit for one turn.
    pub fn flush(&mut self) -> WriteOutcome {
        let State::Connected { connection, needs_handshake: false, .. } = &mut self.state else {
            unreachable!("only open links are listed for sending")
        };
        connection.socket.flush(&mut self.queue, BUS_WRITE_BYTES_PER_TURN).0
    }

    /// Memory used for sending: the packets and the link itself.
    pub fn allocated_bytes(&self) -> usize {
        size_of::<Link>() + self.queue.packets.capacity() * size_of::<Bytes>() + self.queue.bytes
    }
}

/// Continues the first attempt, and goes on with the next one if it fails.
fn poll_attempts(attempts: &mut VecDeque<(Way, Connecting)>) -> io::Result<Option<Established>> {
    loop {
        match attempts[0].1.poll() {
            Err(_) if attempts.len() > 1 => drop(attempts.pop_front()),
            result => return result,
        }
    }
}

/// Returns `None` until the peer has sent enough.
fn chosen_way(new: &Arrival, ways: &[Way]) -> io::Result<Option<Way>> {
    let mut first_bytes = [0; Way::FIRST_BYTES_MAX];
    match new.stream.peek(&mut first_bytes) {
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(count) => Ok(Way::choose(ways, &first_bytes[..count]).cloned()),
        Err(Errno::AGAIN | Errno::INTR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The IP address as the cluster stores it.
pub fn ip(address: &Address) -> String {
    address.ip().map(|ip| ip.to_string()).unwrap_or_default()
}

/// The packets that wait to be sent.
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
            return self.packets.push_back(packet);
        }
        // The first packet stays first. It may be partly sent, or partly encrypted though unsent.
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

/// Appends bytes to the input. The buffer grows with the number of received bytes, but not beyond
/// the end of the expected packet.
pub fn keep(input: &mut Vec<u8>, arrived: &[u8]) {
    let needed = input.len() + arrived.len();
    if needed > input.capacity() {
        let whole = match frame_len(input) {
            Ok(Some(length)) => length,
            Ok(None) | Err(_) => needed,
        };
        let wanted = whole.min(2 * input.len()).max(needed);
        input.reserve_exact(wanted - input.len());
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

    fn pair() -> (Box<Link>, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection =
            connect(b"127.0.0.1", listener.local_addr().unwrap().port(), None).unwrap();
        let state = State::Connected { connection, way: Way::Plain, needs_handshake: false };
        (Link::new(state, 0), listener.accept().unwrap().0)
    }

    #[test]
    fn packets_are_sent_in_order_and_counted_until_then() {
        let (mut link, mut other) = pair();
        let empty = link.allocated_bytes();
        let packets: Vec<Bytes> = (0..100u8).map(|n| Bytes::from(vec![n; 1000])).collect();
        packets.iter().for_each(|packet| link.queue.push(packet.clone(), false));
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
        (10..20).for_each(|n| link.queue.push(packet(n), true));
        // The first message is partly sent.
        link.queue.sent = 3;
        (0..2).for_each(|n| link.queue.push(packet(n), false));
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
        (0..1000).for_each(|_| link.queue.push(Bytes::from(vec![0; 100_000]), true));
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
        system.set_send_buffer_size(8 << 20).unwrap();
        (0..1000).for_each(|_| link.queue.push(Bytes::from(vec![0; 100_000]), true));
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
