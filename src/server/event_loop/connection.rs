//! One connection to a client or to the primary: its socket and its unprocessed input. Requests are
//! executed elsewhere.

use std::time::Duration;

use base::io::net::{ReadOutcome, Socket, Throttle, WriteOutcome};
use base::limits::{
    READ_BYTES_PER_TURN, READ_CHUNK_BYTES, UNAUTHENTICATED_READ_BYTES, WRITE_BYTES_PER_TURN,
};
use base::resp::Output;
use base::resp::request::Parser;
use clients::Client;
use clients::preauth::Rank;

/// Removes the first `count` bytes of an input buffer.
#[inline]
pub fn consume(input: &mut Vec<u8>, count: usize) {
    if count == input.len() { input.clear() } else { drop(input.drain(..count)) }
}

/// The socket of a client and the state of its input.
#[derive(Debug)]
pub struct Connection {
    pub socket: Socket,
    /// The unconsumed input. Capacity that has never been written takes no physical memory.
    pub query: Vec<u8>,
    pub parser: Parser,
    /// Whether the input contains no complete request.
    pub starved: bool,
    /// Whether the connection is in the loop's list of ready connections.
    pub queued: bool,
    /// The connection's entry in the memory budget for unauthenticated connections, if it has one.
    pub preauth: Option<Rank>,
    /// Limits how much output may be queued in the kernel.
    pub throttle: Throttle,
}

impl Connection {
    pub fn new(socket: Socket) -> Self {
        Connection {
            socket,
            query: Vec::new(),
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

    /// Reads once and appends to the input. A large argument is read directly into its own buffer,
    /// and a second read then fetches the bytes that follow it.
    #[inline]
    pub fn receive(&mut self) -> ReadOutcome {
        self.parser.detach(&mut self.query);
        if let Some((argument, missing)) = self.parser.filling() {
            let room = missing.min(argument.capacity() - argument.len());
            return match self.socket.read(argument, room.min(READ_BYTES_PER_TURN)) {
                ReadOutcome::Bytes(n) if n == missing => self.receive_behind(n),
                other => other,
            };
        }
        self.receive_input()
    }

    /// Reads the input that follows a large argument. `argument` is the number of bytes just read
    /// into that argument, and is added to the result.
    fn receive_behind(&mut self, argument: usize) -> ReadOutcome {
        match self.receive_input() {
            ReadOutcome::Bytes(n) => ReadOutcome::Bytes(argument + n),
            ReadOutcome::Nothing => ReadOutcome::Bytes(argument),
            closed @ ReadOutcome::Closed(_) => closed,
        }
    }

    /// Reads once into the query buffer, growing it first if it is nearly full.
    #[inline]
    fn receive_input(&mut self) -> ReadOutcome {
        let bytes = &mut self.query;
        // Small buffers let thousands of clients authenticate at once within their shared budget.
        let chunk = self.preauth.map_or(READ_CHUNK_BYTES, |_| UNAUTHENTICATED_READ_BYTES);
        if bytes.capacity() - bytes.len() < chunk / 4 {
            // A large buffer grows by a quarter, so that it is not copied at each read.
            bytes.reserve_exact(chunk.max(bytes.len() / 4));
        }
        let room = (bytes.capacity() - bytes.len()).min(READ_BYTES_PER_TURN);
        self.socket.read(bytes, room)
    }

    /// Reads or writes with caller-supplied buffers, for the Lua debugger. See
    /// `engine::dispatch::EventLoop::exchange`.
    pub fn exchange(
        &mut self,
        output: &mut Output,
        input: &mut Vec<u8>,
        wait: Duration,
    ) -> Option<usize> {
        let is_writing = output.pending() > 0;
        let moved = if is_writing {
            match self.socket.flush(output, WRITE_BYTES_PER_TURN) {
                (WriteOutcome::Closed(_), _) => return None,
                (_, sent) => sent,
            }
        } else {
            input.reserve(READ_CHUNK_BYTES);
            match self.socket.read(input, READ_CHUNK_BYTES) {
                ReadOutcome::Closed(_) => return None,
                ReadOutcome::Bytes(received) => received,
                ReadOutcome::Nothing => 0,
            }
        };

        if moved == 0 && !wait.is_zero() {
            // The next call detects any error or readiness.
            let _ = self.socket.stream().wait(is_writing, wait);
        }
        Some(moved)
    }

    /// Returns the size of the requests that have not run yet, and the memory allocated for them.
    #[inline]
    pub fn waiting(&self) -> (usize, usize) {
        let (detached, room) = self.parser.detached();
        let ahead = self.socket.ahead_bytes();
        (self.query.len() + detached + ahead, self.query.capacity() + room + ahead)
    }

    /// Updates the client's query buffer statistics, for CLIENT LIST and the memory limits.
    #[inline]
    pub fn report_input(&self, client: &mut Client) {
        let (used, capacity) = self.waiting();
        client.query.keep(self.parser.parsed(), used, capacity);
    }
}
