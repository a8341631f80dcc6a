//! The state machine of one TLS connection, between its socket and its plaintext. It has the
//! interface of a plain socket (see `io::net::socket`), so its callers need no code for TLS.
//!
//! Input that does not fit into the caller's buffer stays in `wire` and in the session. Together
//! they hold at most one socket read and one TLS record.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;

use rustix::io::Errno;
use rustls::{Connection, Error, InvalidMessage, ServerConfig, ServerConnection};

use super::Session;
use super::ciphers::offers_fast_group;
use super::failures::{FailureLog, explain};
use crate::io::net::Stream;
use crate::io::net::socket::{Cost, SLICES_PER_WRITE};

/// Most bytes that one read takes from the socket: almost two records of the largest size.
const WIRE_BYTES: usize = 32 * 1024;
/// An upper estimate of the keys, the state and the smallest buffers of a session.
const SESSION_BYTES: usize = 8 * 1024;
/// The most input that a session keeps: the longest handshake message, and the longest record.
const SESSION_INPUT_BYTES_MAX: usize = (64 + 18) * 1024;
/// The most encrypted bytes that a peer may send for each byte of data, besides the handshake.
const RECORD_COST_MAX: usize = 64;

/// The error for input that breaks the rules of TLS.
const BROKEN: Errno = Errno::BADMSG;

/// A TLS connection over TCP.
#[derive(Debug)]
pub struct TlsSocket {
    stream: Stream,
    session: Connection,
    /// The settings of another session, which the first input may select.
    fast_server: Option<Arc<ServerConfig>>,
    /// Input from the socket. The session has taken its first `wire_taken` bytes.
    wire: Vec<u8>,
    wire_taken: usize,
    /// The number of bytes that were read from the socket.
    received_bytes: usize,
    /// Whether the peer has sent everything.
    ended: bool,
    /// Whether the next byte to write is encrypted already, and its record is partly unsent.
    holds_byte: bool,
    /// Whether the peer uses TLS, as far as known. A peer without TLS could not read an alert.
    speaks_tls: bool,
    /// None after the first data or a failure. In TLS 1.3, a client completes its handshake before
    /// the server judges the client's certificate. So a refusal may come after the handshake.
    attempt: Option<Attempt>,
}

/// What the server log needs if the handshake fails.
#[derive(Debug)]
struct Attempt {
    failures: Arc<FailureLog>,
    /// The address of the peer. It is noted early, because a broken connection has no address.
    peer: Option<SocketAddr>,
    /// Whether a byte of the handshake was exchanged. A check for an open port sends nothing.
    has_begun: bool,
}

impl TlsSocket {
    /// Begins a TLS connection. The handshake has not begun.
    pub fn new(stream: Stream, session: Session) -> Self {
        let peer = stream.peer_addr().ok();
        TlsSocket {
            stream,
            session: session.connection,
            fast_server: session.fast_server,
            attempt: Some(Attempt { failures: session.failures, peer, has_begun: false }),
            wire: Vec::new(),
            wire_taken: 0,
            received_bytes: 0,
            ended: false,
            holds_byte: false,
            speaks_tls: true,
        }
    }

    /// The TCP socket.
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// The TLS session, for its certificates.
    pub fn session(&self) -> &Connection {
        &self.session
    }

    /// Continues the handshake as far as the socket allows. Returns whether it is complete.
    pub fn shake_hands(&mut self) -> io::Result<bool> {
        while self.session.is_handshaking() {
            if self.session.wants_write() {
                self.note_beginning();
            }
            if !self.send_records()? {
                return Ok(false);
            }
            if self.wire.is_empty() {
                match self.fill_wire() {
                    Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                    Ok(_) => {}
                    Err(Errno::AGAIN) => return Ok(false),
                    Err(Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if !self.wire.is_empty() {
                self.note_beginning();
                self.process()?;
            }
        }
        // What the socket does not accept now is sent before the first application data.
        self.send_records()?;
        Ok(true)
    }

    fn note_beginning(&mut self) {
        if let Some(attempt) = &mut self.attempt {
            attempt.has_begun = true;
            attempt.peer = attempt.peer.or_else(|| self.stream.peer_addr().ok());
        }
    }

    fn log_failure(&mut self, reason: &str) {
        if let Some(attempt) = self.attempt.take().filter(|attempt| attempt.has_begun) {
            attempt.failures.write(attempt.peer, reason);
        }
    }

    /// Reads like a plain socket. Returns fewer bytes than there is room for only if the socket has
    /// no more input.
    pub fn read(&mut self, into: &mut Vec<u8>, max: usize) -> rustix::io::Result<usize> {
        let room = max.min(into.capacity() - into.len());
        let (mut taken, mut received, mut drained) = (0, 0, false);
        loop {
            taken += self.take_plaintext(into, room - taken);
            if taken == room {
                return Ok(taken);
            }
            if self.wire.is_empty() && !self.ended && !drained {
                match self.fill_wire() {
                    Ok(0) => self.ended = true,
                    Ok(n) => {
                        received += n;
                        // Records without data must not hold the event loop.
                        if received > 8 * WIRE_BYTES + RECORD_COST_MAX * taken {
                            return Err(BROKEN);
                        }
                        drained = n < WIRE_BYTES;
                    }
                    Err(Errno::AGAIN) => drained = true,
                    Err(error) => return Err(error),
                }
            }
            if !self.wire.is_empty() {
                self.process().map_err(|_| BROKEN)?;
            } else if self.ended && taken > 0 {
                // Causes an event, so that the caller reads again and finds the end.
                let _ = self.stream.shutdown(Shutdown::Read);
                return Ok(taken);
            } else if self.ended || taken > 0 {
                return Ok(taken);
            } else if drained {
                return Err(Errno::AGAIN);
            }
        }
    }

    /// Writes like a plain socket. If the socket accepts only a part of the records, the last
    /// plaintext byte of these records is reported as unsent. So the caller offers that byte again,
    /// and the next call sends the rest of the records.
    pub fn write(&mut self, slices: &[&[u8]]) -> io::Result<usize> {
        let offered: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut encrypted = usize::from(std::mem::take(&mut self.holds_byte));
        loop {
            if !self.send_records()? {
                self.holds_byte = encrypted > 0;
                return match encrypted {
                    0 | 1 => Err(ErrorKind::WouldBlock.into()),
                    _ => Ok(encrypted - 1),
                };
            }
            if encrypted >= offered {
                return Ok(offered);
            }
            encrypted += self.encrypt(slices, encrypted)?;
        }
    }

    /// Encrypts the slices without their first `skipped` bytes, up to the limit of the session.
    fn encrypt(&mut self, slices: &[&[u8]], mut skipped: usize) -> io::Result<usize> {
        let mut vectors = [IoSlice::new(&[]); SLICES_PER_WRITE];
        let mut count = 0;
        for slice in slices {
            let start = skipped.min(slice.len());
            skipped -= start;
            if start < slice.len() {
                vectors[count] = IoSlice::new(&slice[start..]);
                count += 1;
            }
        }
        match &vectors[..count] {
            [one] => self.session.writer().write(one),
            several => self.session.writer().write_vectored(several),
        }
    }

    /// Sends the records of the session. Returns false if the socket does not accept all of them.
    fn send_records(&mut self) -> io::Result<bool> {
        while self.session.wants_write() {
            match self.session.write_tls(&mut Wire(&self.stream)) {
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(true)
    }

    /// Reads once from the socket.
    fn fill_wire(&mut self) -> rustix::io::Result<usize> {
        self.wire.reserve_exact(WIRE_BYTES);
        let read = self.stream.read(&mut self.wire, WIRE_BYTES);
        match read {
            Ok(bytes @ 1..) => self.received_bytes += bytes,
            // A connection that waits needs no buffer.
            _ => self.wire.shrink_to_fit(),
        }
        read
    }

    /// Estimates the memory of the connection. rustls does not tell the sizes of its buffers, but
    /// they grow only with the input, to at most twice its size.
    pub fn cost(&self) -> Cost {
        let session_bytes = if self.received_bytes > 0 { SESSION_BYTES } else { 0 };
        Cost {
            fixed: 2 * size_of::<Self>() + session_bytes,
            buffered: self.wire.capacity() + 2 * self.received_bytes.min(SESSION_INPUT_BYTES_MAX),
        }
    }

    /// Gives the session a piece of `wire`. An error ends the connection; its alert is sent.
    fn process(&mut self) -> io::Result<()> {
        if let Some(config) = self.fast_server.take()
            && offers_fast_group(&self.wire)
        {
            self.session = ServerConnection::new(config).map_err(io::Error::other)?.into();
        }
        let taken = self.session.read_tls(&mut &self.wire[self.wire_taken..])?;
        self.wire_taken += taken;
        let state = self.session.process_new_packets();
        if taken == 0 || self.wire_taken == self.wire.len() {
            // Idle connections need no buffer.
            (self.wire, self.wire_taken) = (Vec::new(), 0);
        }
        match state {
            Ok(state) => {
                self.ended |= state.peer_has_closed();
                self.attempt.take_if(|_| state.plaintext_bytes_to_read() > 0);
                // Sends the session's own messages, for example after a key update. If the socket
                // is full, the next write sends the rest.
                self.send_records().map(drop)
            }
            Err(error) => {
                self.log_failure(&explain(&error));
                let foreign = Error::InvalidMessage(InvalidMessage::InvalidContentType);
                self.speaks_tls = error != foreign || !self.session.is_handshaking();
                if self.speaks_tls {
                    let _ = self.send_records();
                }
                Err(io::Error::new(ErrorKind::InvalidData, error))
            }
        }
    }

    fn take_plaintext(&mut self, into: &mut Vec<u8>, room: usize) -> usize {
        let mut taken = 0;
        while taken < room {
            let mut reader = self.session.reader();
            // An error means that there is no plaintext. The next read from the socket returns the
            // reason.
            let chunk = reader.fill_buf().unwrap_or_default();
            let n = chunk.len().min(room - taken);
            if n == 0 {
                break;
            }
            into.extend_from_slice(&chunk[..n]);
            reader.consume(n);
            taken += n;
        }
        taken
    }
}

impl Drop for TlsSocket {
    /// Sends the alert `close_notify`. Without this alert, clients report an error.
    fn drop(&mut self) {
        if !self.speaks_tls {
            return;
        }
        match self.session.is_handshaking() {
            true => self.log_failure("the connection has ended or timed out during the handshake"),
            false => self.session.send_close_notify(),
        }
        let _ = self.send_records();
    }
}

/// Sends records to a socket.
struct Wire<'a>(&'a Stream);

impl Write for Wire<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, vectors: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.write(vectors)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
