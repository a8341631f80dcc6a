//! The connection of a client or of the primary: its socket and its unprocessed input. This module
//! runs no requests.

use std::io::{self, ErrorKind};

use rustix::io::Errno;

use crate::base::limits::{READ_BYTES_PER_TURN, READ_CHUNK_BYTES, UNAUTHENTICATED_READ_BYTES};
use crate::clients::strangers::Rank;
use crate::io::net::socket::{SLICES_PER_WRITE, Socket};
use crate::memory::sockets::Throttle;
use crate::resp::Output;
use crate::resp::request::Parser;

/// Input that is not consumed yet. Free capacity that was never used takes no physical memory.
#[derive(Debug, Default)]
pub struct QueryBuffer {
    bytes: Vec<u8>,
}

impl QueryBuffer {
    /// The input that is not consumed yet.
    #[inline]
    pub fn input(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether there is no input.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The allocated size in bytes.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Reserves space for at least `more` bytes after the input.
    pub fn reserve(&mut self, more: usize) {
        self.bytes.reserve_exact(more);
    }

    /// Removes the first `n` bytes of the input.
    #[inline]
    pub fn consume(&mut self, n: usize) {
        if n == self.bytes.len() { self.bytes.clear() } else { drop(self.bytes.drain(..n)) }
    }

    /// Frees the space beyond `capacity`, but never removes input.
    pub fn shrink(&mut self, capacity: usize) {
        self.bytes.shrink_to(capacity);
    }
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// This number of bytes was read.
    Bytes(usize),
    /// No input is available now.
    Nothing,
    /// The connection has ended. Contains the reason, unless the peer has closed it normally.
    Closed(Option<ErrorKind>),
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Everything was sent.
    Drained,
    /// The socket accepts no more data now. Writing continues after the next writable event.
    Blocked,
    /// The limit for this turn is reached.
    Budget,
    /// The connection has ended.
    Closed(ErrorKind),
}

/// The socket of a client and the state of its input.
#[derive(Debug)]
pub struct Connection {
    /// The socket.
    pub socket: Socket,
    /// The input that is not consumed yet.
    pub query: QueryBuffer,
    /// The state of the parser.
    pub parser: Parser,
    /// Whether the socket may have input. An event sets this flag. A short read clears it, unless
    /// the peer has closed its side.
    pub readable: bool,
    /// Whether the input contains no complete request.
    pub starved: bool,
    /// Whether the socket accepts output: since the last event, no write was cut short.
    pub writable: bool,
    /// Whether the peer has closed its side. The remaining input must still be read.
    pub peer_closed: bool,
    /// Whether the connection is in the loop's list of ready connections.
    pub queued: bool,
    /// Whether the connection is in the list of clients whose replies wait
    /// (`durability/release.rs`).
    pub is_held: bool,
    /// Whether the connection is in the list of clients whose push messages wait.
    pub has_held_messages: bool,
    /// The place among the strangers, until the client logs in.
    pub stranger: Option<Rank>,
    /// Limits the output that waits in the kernel.
    pub throttle: Throttle,
}

impl Connection {
    /// Creates the state for a newly accepted socket.
    pub fn new(socket: Socket) -> Self {
        Connection {
            socket,
            query: QueryBuffer::default(),
            parser: Parser::default(),
            readable: false,
            starved: true,
            writable: true,
            peer_closed: false,
            queued: false,
            is_held: false,
            has_held_messages: false,
            stranger: None,
            throttle: Throttle::default(),
        }
    }

    /// Whether the socket must be read now: it may have input, and no complete request is waiting.
    #[inline]
    pub fn wants_input(&self) -> bool {
        self.readable && (self.starved || self.query.is_empty())
    }

    /// Reads once and appends to the input. The bytes of a long argument go to the argument's own
    /// buffer. The bytes after it go to the input with a second read.
    #[inline]
    pub fn receive(&mut self) -> ReadOutcome {
        self.parser.detach(&mut self.query.bytes);
        if let Some((argument, missing)) = self.parser.filling() {
            let room = missing.min(argument.capacity() - argument.len());
            let read = self.socket.read(argument, room.min(READ_BYTES_PER_TURN));
            let outcome = self.note_read(read, room.min(READ_BYTES_PER_TURN));
            return match outcome {
                ReadOutcome::Bytes(n) if n == missing => self.receive_behind(n),
                other => other,
            };
        }
        self.receive_input()
    }

    fn receive_behind(&mut self, argument: usize) -> ReadOutcome {
        match self.receive_input() {
            ReadOutcome::Bytes(n) => ReadOutcome::Bytes(argument + n),
            ReadOutcome::Nothing => ReadOutcome::Bytes(argument),
            closed @ ReadOutcome::Closed(_) => closed,
        }
    }

    #[inline]
    fn receive_input(&mut self) -> ReadOutcome {
        let bytes = &mut self.query.bytes;
        // Small buffers let thousands of clients log in at once within the budget of strangers.
        let chunk = self.stranger.map_or(READ_CHUNK_BYTES, |_| UNAUTHENTICATED_READ_BYTES);
        if bytes.capacity() - bytes.len() < chunk / 4 {
            // A large buffer grows by a quarter, so that it is not copied at each read.
            bytes.reserve_exact(chunk.max(bytes.len() / 4));
        }
        let room = (bytes.capacity() - bytes.len()).min(READ_BYTES_PER_TURN);
        let read = self.socket.read(bytes, room);
        self.note_read(read, room)
    }

    #[inline]
    fn note_read(&mut self, read: rustix::io::Result<usize>, room: usize) -> ReadOutcome {
        match read {
            Ok(0) => ReadOutcome::Closed(None),
            Ok(n) => {
                // A short read means that the socket is empty. But if the peer has closed its side,
                // one more read is needed to see the end of the input.
                self.readable = n == room || self.peer_closed;
                ReadOutcome::Bytes(n)
            }
            Err(Errno::AGAIN) => {
                self.readable = false;
                ReadOutcome::Nothing
            }
            Err(Errno::INTR) => ReadOutcome::Nothing,
            Err(error) => ReadOutcome::Closed(Some(io::Error::from(error).kind())),
        }
    }

    /// The number of bytes in requests that did not run yet, and the memory that is allocated for
    /// them.
    #[inline]
    pub fn waiting(&self) -> (usize, usize) {
        let (detached, room) = self.parser.detached();
        (self.query.input().len() + detached, self.query.capacity() + room)
    }

    /// Sends output, at most `bytes_max` bytes. Returns the result and the number of sent bytes.
    pub fn flush(&mut self, output: &mut impl Outgoing, bytes_max: usize) -> (WriteOutcome, usize) {
        let mut sent = 0;
        while !output.is_sent() {
            if sent >= bytes_max {
                return (WriteOutcome::Budget, sent);
            }
            let mut slices = [&[][..]; SLICES_PER_WRITE];
            let count = output.slices(&mut slices);
            let mut offered = 0;
            for slice in &mut slices[..count] {
                *slice = &slice[..slice.len().min(bytes_max - sent - offered)];
                offered += slice.len();
            }
            match self.socket.write(&slices[..count]) {
                Ok(n) => {
                    output.advance(n);
                    sent += n;
                    if n < offered {
                        self.writable = false;
                        return (WriteOutcome::Blocked, sent);
                    }
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.writable = false;
                    return (WriteOutcome::Blocked, sent);
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return (WriteOutcome::Closed(e.kind()), sent),
            }
        }
        (WriteOutcome::Drained, sent)
    }
}

/// Bytes that wait to be sent.
pub trait Outgoing {
    /// Whether all bytes are sent.
    fn is_sent(&self) -> bool;

    /// Fills `out` with the next bytes, in order. Returns the number of filled slices.
    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize;

    /// Removes the first `count` bytes, after they were sent.
    fn advance(&mut self, count: usize);
}

impl Outgoing for Output {
    fn is_sent(&self) -> bool {
        self.pending() == 0
    }

    fn slices<'a>(&'a self, out: &mut [&'a [u8]]) -> usize {
        Output::slices(self, out)
    }

    fn advance(&mut self, count: usize) {
        Output::advance(self, count);
    }
}
