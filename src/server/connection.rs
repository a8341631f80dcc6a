//! The connection of a client or of the primary: its socket and its unprocessed input. This module
//! runs no requests.

use crate::base::limits::{READ_BYTES_PER_TURN, READ_CHUNK_BYTES, UNAUTHENTICATED_READ_BYTES};
use crate::clients::preauth::Rank;
use crate::io::net::{ReadOutcome, Socket, Throttle};
use crate::resp::request::Parser;

/// Input that is not consumed yet. Free capacity that was never used takes no physical memory.
#[derive(Debug, Default)]
pub struct QueryBuffer {
    bytes: Vec<u8>,
}

impl From<Vec<u8>> for QueryBuffer {
    fn from(bytes: Vec<u8>) -> Self {
        QueryBuffer { bytes }
    }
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

/// The socket of a client and the state of its input.
#[derive(Debug)]
pub struct Connection {
    /// The socket.
    pub socket: Socket,
    /// The input that is not consumed yet.
    pub query: QueryBuffer,
    /// The state of the parser.
    pub parser: Parser,
    /// Whether the input contains no complete request.
    pub starved: bool,
    /// Whether the connection is in the loop's list of ready connections.
    pub queued: bool,
    /// The place in the budget of connections without a login.
    pub preauth: Option<Rank>,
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
            starved: true,
            queued: false,
            preauth: None,
            throttle: Throttle::default(),
        }
    }

    /// Whether the socket must be read now: it may have input, and no complete request is waiting.
    #[inline]
    pub fn wants_input(&self) -> bool {
        self.socket.is_readable() && (self.starved || self.query.is_empty())
    }

    /// Reads once and appends to the input. The bytes of a long argument go to the argument's own
    /// buffer. The bytes after it go to the input with a second read.
    #[inline]
    pub fn receive(&mut self) -> ReadOutcome {
        self.parser.detach(&mut self.query.bytes);
        if let Some((argument, missing)) = self.parser.filling() {
            let room = missing.min(argument.capacity() - argument.len());
            return match self.socket.read(argument, room.min(READ_BYTES_PER_TURN)) {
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
        // Small buffers let thousands of clients log in at once within the budget before the login.
        let chunk = self.preauth.map_or(READ_CHUNK_BYTES, |_| UNAUTHENTICATED_READ_BYTES);
        if bytes.capacity() - bytes.len() < chunk / 4 {
            // A large buffer grows by a quarter, so that it is not copied at each read.
            bytes.reserve_exact(chunk.max(bytes.len() / 4));
        }
        let room = (bytes.capacity() - bytes.len()).min(READ_BYTES_PER_TURN);
        self.socket.read(bytes, room)
    }

    /// The number of bytes in requests that did not run yet, and the memory that is allocated for
    /// them.
    #[inline]
    pub fn waiting(&self) -> (usize, usize) {
        let (detached, room) = self.parser.detached();
        (self.query.input().len() + detached, self.query.capacity() + room)
    }
}
