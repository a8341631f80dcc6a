//! A link of the cluster bus: its socket, incomplete input, and packets to send. `bus` calls it to
//! read and write. It uses only the length of packets, not their contents.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::Bytes;
use rustix::io::Errno;

use crate::base::limits::BUS_WRITE_BYTES_PER_TURN;
use crate::cluster::LinkId;
use crate::cluster::wire::frame_len;
use crate::io::net::resolver::Route;
use crate::io::net::socket::{SLICES_PER_WRITE, Socket};
use crate::server::connection::{ReadOutcome, WriteOutcome};

/// A link of the cluster bus.
#[derive(Debug)]
pub struct BusLink {
    /// The link's id in the cluster.
    pub id: LinkId,
    /// The address of the other end.
    pub peer: SocketAddr,
    /// More addresses of the same host, to try if the connection to `peer` fails.
    pub route: Route,
    /// Whether the connection or its TLS handshake is not complete yet.
    pub connecting: bool,
    /// Whether the socket may have unread input.
    pub readable: bool,
    /// Whether the socket accepts output.
    pub writable: bool,
    /// Whether the peer has closed its side. There may still be input to read.
    pub peer_closed: bool,
    /// Whether the link is in the list of links with input.
    pub ready: bool,
    /// Whether the link is in the list of links with output.
    pub unsent: bool,
    /// Time of the last complete packet. Before the first packet: time when the link was opened.
    pub heard_ms: u64,
    /// Unprocessed input: an incomplete packet, or packets for the next turn.
    pub input: Vec<u8>,
    socket: Socket,
    queue: VecDeque<Bytes>,
    /// Number of packets at the front of the queue that are sent before the waiting Pub/Sub
    /// messages.
    ahead: usize,
    /// Number of sent bytes of the first packet.
    sent: usize,
    /// Total size of the packets in the queue.
    queued_bytes: usize,
}

impl BusLink {
    /// Creates a link. `connecting`: the connection or its TLS handshake is not complete yet.
    pub fn new(
        id: LinkId,
        socket: Socket,
        peer: SocketAddr,
        connecting: bool,
        now_ms: u64,
    ) -> Self {
        BusLink {
            id,
            peer,
            route: Route::default(),
            connecting,
            readable: false,
            writable: !connecting,
            peer_closed: false,
            ready: false,
            unsent: false,
            heard_ms: now_ms,
            input: Vec::new(),
            socket,
            queue: VecDeque::new(),
            ahead: 0,
            sent: 0,
            queued_bytes: 0,
        }
    }

    /// The socket, for registration with mio.
    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// The address of this node on the link.
    pub fn local_ip(&self) -> String {
        let address = self.socket.tcp().and_then(|stream| stream.local_addr().ok());
        address.map(|address| address.ip().to_string()).unwrap_or_default()
    }

    /// Reads once, as much as fits into `room`.
    pub fn read(&mut self, room: &mut Vec<u8>) -> ReadOutcome {
        let free = room.capacity() - room.len();
        match self.socket.read(room, free) {
            Ok(0) => ReadOutcome::Closed(None),
            Ok(n) => {
                // A short read means that no input is left. If the peer has closed its side, the
                // next read must return 0.
                self.readable = n == free || self.peer_closed;
                ReadOutcome::Bytes(n)
            }
            Err(Errno::AGAIN) => {
                self.readable = false;
                ReadOutcome::Nothing
            }
            Err(Errno::INTR) => ReadOutcome::Nothing,
            Err(e) => ReadOutcome::Closed(Some(io::Error::from(e).kind())),
        }
    }

    /// Queues a packet. `waits` is true for Pub/Sub messages. Other packets are sent before them,
    /// because heartbeats must not be late.
    pub fn queue(&mut self, packet: Bytes, waits: bool) {
        self.queued_bytes += packet.len();
        if waits {
            return self.queue.push_back(packet);
        }
        // A partly sent packet stays first.
        let at = self.ahead.max(usize::from(self.sent > 0));
        self.queue.insert(at, packet);
        self.ahead = at + 1;
    }

    /// Whether packets wait to be sent.
    pub fn has_output(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Number of bytes that wait to be sent.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes - self.sent
    }

    /// Memory used for sending: the packets and the link itself.
    pub fn allocated_bytes(&self) -> usize {
        let room = self.queue.capacity() * size_of::<Bytes>();
        size_of::<BusLink>() + room + self.queued_bytes
    }

    /// Sends queued packets, up to the limit for one turn.
    pub fn flush(&mut self) -> WriteOutcome {
        let mut budget = BUS_WRITE_BYTES_PER_TURN;
        while self.writable && self.has_output() {
            if budget == 0 {
                return WriteOutcome::Budget;
            }
            let mut slices = [&[][..]; SLICES_PER_WRITE];
            let (count, offered) = slices_of(&self.queue, self.sent, &mut slices);
            match self.socket.write(&slices[..count]) {
                Ok(n) => {
                    self.writable = n == offered;
                    self.advance(n);
                    budget = budget.saturating_sub(n);
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => self.writable = false,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return WriteOutcome::Closed(e.kind()),
            }
        }
        if self.has_output() { WriteOutcome::Blocked } else { WriteOutcome::Drained }
    }

    fn advance(&mut self, n: usize) {
        self.sent += n;
        while let Some(first) = self.queue.front()
            && self.sent >= first.len()
        {
            self.sent -= first.len();
            self.queued_bytes -= first.len();
            self.queue.pop_front();
            self.ahead = self.ahead.saturating_sub(1);
        }
        if self.queue.is_empty() {
            // Links are idle most of the time, so free the memory of the queue.
            self.queue = VecDeque::new();
        }
    }
}

/// Lists the first packets of a queue without their `sent` bytes. Returns the number of slices and
/// their total size.
fn slices_of<'a>(
    queue: &'a VecDeque<Bytes>,
    sent: usize,
    slices: &mut [&'a [u8]; SLICES_PER_WRITE],
) -> (usize, usize) {
    let mut offered = 0;
    let mut skip = sent;
    for (slice, packet) in slices.iter_mut().zip(queue) {
        *slice = &packet[std::mem::take(&mut skip)..];
        offered += slice.len();
    }
    (queue.len().min(SLICES_PER_WRITE), offered)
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
pub fn holds_packet(input: &[u8]) -> bool {
    match frame_len(input) {
        Ok(Some(length)) => length <= input.len(),
        Ok(None) => false,
        Err(_) => true,
    }
}

/// Sends small packets without delay, and detects dead peers by TCP keepalive.
pub fn tune(socket: &Socket, node_timeout_ms: u64) -> io::Result<()> {
    let stream = socket.tcp().ok_or(ErrorKind::Unsupported)?;
    stream.set_nodelay(true)?;
    // Redis: clusterAcceptHandler.
    stream.set_keepalive((node_timeout_ms / 1000 * 2).clamp(1, 32_767))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;
    use crate::io::net::socket::connect;

    fn pair() -> (BusLink, std::net::TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let stream = connect(peer, None, None).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let mut link = BusLink::new(LinkId(1), stream, peer, true, 0);
        while !link.socket.is_ready().unwrap() {}
        (link.connecting, link.writable) = (false, true);
        (link, accepted)
    }

    #[test]
    fn packets_are_sent_in_order_and_counted_until_then() {
        let (mut link, mut other) = pair();
        let empty = link.allocated_bytes();
        let packets: Vec<Bytes> = (0..100u8).map(|n| Bytes::from(vec![n; 1000])).collect();
        packets.iter().for_each(|packet| link.queue(packet.clone(), false));
        assert_eq!(link.queued_bytes(), 100_000);
        assert!(link.allocated_bytes() >= empty + 100_000);
        let reader = std::thread::spawn(move || {
            let mut read = vec![0; 100_000];
            other.read_exact(&mut read).unwrap();
            read
        });
        while link.flush() != WriteOutcome::Drained {
            link.writable = true;
        }
        assert_eq!(reader.join().unwrap(), packets.concat());
        assert_eq!((link.queued_bytes(), link.allocated_bytes()), (0, empty));
    }

    #[test]
    fn heartbeats_are_sent_before_messages() {
        let (mut link, mut other) = pair();
        let packet = |n: u8| Bytes::from(vec![n; 8]);
        (10..20).for_each(|n| link.queue(packet(n), true));
        // The first message is partly sent.
        link.sent = 3;
        (0..2).for_each(|n| link.queue(packet(n), false));
        link.queue(packet(20), true);
        assert_eq!(link.flush(), WriteOutcome::Drained);
        link.queue(packet(2), false);
        assert_eq!((link.flush(), link.ahead), (WriteOutcome::Drained, 0));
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
        (0..1000).for_each(|_| link.queue(Bytes::from(vec![0; 100_000]), true));
        let mut outcome = link.flush();
        while outcome == WriteOutcome::Budget {
            outcome = link.flush();
        }
        assert_eq!(outcome, WriteOutcome::Blocked);
        assert!(!link.writable && link.queued_bytes() > 0);
    }

    #[test]
    fn one_turn_stops_writing_at_its_limit() {
        let (mut link, other) = pair();
        link.socket.stream().system().unwrap().set_send_buffer_size(8 << 20).unwrap();
        (0..1000).for_each(|_| link.queue(Bytes::from(vec![0; 100_000]), true));
        let before = link.queued_bytes();
        link.flush();
        let vectors = SLICES_PER_WRITE * 100_000;
        assert!(before - link.queued_bytes() < BUS_WRITE_BYTES_PER_TURN + vectors);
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
        assert!(holds_packet(&input));
        assert!(!holds_packet(&input[..input.len() - 1]));
        assert!(holds_packet(b"what") && !holds_packet(b""));
    }
}
