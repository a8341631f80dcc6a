//! A non-blocking RESP client connection to another node.
//!
//! Requests can be queued at any time, even before the connection is established. Then alternate
//! between calling [`Outgoing::poll`] and consuming replies until `poll` reports no progress.
//! Repeat this after each event for the connection, and in every event-loop iteration while
//! [`Outgoing::is_resolving`]. Callers without an event loop block in [`Outgoing::wait`] instead.
//! Timeouts are up to the caller.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::reader::split_line;
use super::{ReplyReader, Token, write_command};
use crate::io::net::{Connecting, Established, ReadOutcome, WriteOutcome};
use crate::limits::{READ_CHUNK_BYTES, REPLY_LINE_BYTES_MAX};

/// A non-blocking outgoing connection. It cannot be used after an error.
#[derive(Debug)]
pub struct Outgoing {
    state: State,
    /// Encoded requests, of which the first `sent` bytes have been sent.
    output: Vec<u8>,
    sent: usize,
    /// Received replies, of which the first `taken` bytes have been consumed.
    input: Vec<u8>,
    taken: usize,
}

#[derive(Debug)]
enum State {
    Connecting(Box<Connecting>),
    Open(Established),
}

/// The bytes that one [`Outgoing::poll`] has moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of requests.
    pub written: usize,
    /// Bytes of replies.
    pub read: usize,
}

impl Traffic {
    /// Whether there was no progress.
    pub fn is_none(self) -> bool {
        self == Traffic::default()
    }
}

impl Outgoing {
    /// The first [`Outgoing::poll`] starts to connect.
    pub fn new(connecting: Connecting) -> Outgoing {
        Outgoing::in_state(State::Connecting(Box::new(connecting)))
    }

    /// Wraps a connection that is already established.
    pub fn over(established: Established) -> Outgoing {
        Outgoing::in_state(State::Open(established))
    }

    fn in_state(state: State) -> Outgoing {
        Outgoing { state, output: Vec::new(), sent: 0, input: Vec::new(), taken: 0 }
    }

    /// Returns the connection attempt, or `None` once it has completed, including any TLS
    /// handshake.
    pub fn connecting(&self) -> Option<&Connecting> {
        match &self.state {
            State::Connecting(connecting) => Some(connecting),
            State::Open(_) => None,
        }
    }

    /// See [`Connecting::is_resolving`].
    pub fn is_resolving(&self) -> bool {
        self.connecting().is_some_and(Connecting::is_resolving)
    }

    /// Returns the connection once it is established.
    pub fn established(&self) -> Option<&Established> {
        match &self.state {
            State::Connecting(_) => None,
            State::Open(established) => Some(established),
        }
    }

    /// Queues a request.
    pub fn request(&mut self, args: &[&[u8]]) {
        write_command(self.output(), args.iter().copied());
    }

    /// The unsent bytes, for appending requests that the caller encodes.
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.output.drain(..std::mem::take(&mut self.sent));
        &mut self.output
    }

    /// The number of queued bytes that are not sent yet.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Continues to connect, reads once, and sends what the socket accepts. The end of the
    /// connection is an error, but only after all input was read.
    pub fn poll(&mut self) -> io::Result<Traffic> {
        if let State::Connecting(connecting) = &mut self.state
            && let Some(established) = connecting.poll()?
        {
            self.state = State::Open(established);
        }
        let State::Open(Established { socket, .. }) = &mut self.state else {
            return Ok(Traffic::default());
        };

        self.input.drain(..std::mem::take(&mut self.taken));
        self.input.reserve(READ_CHUNK_BYTES);
        let read = match socket.read(&mut self.input, READ_CHUNK_BYTES) {
            ReadOutcome::Bytes(read) => read,
            ReadOutcome::Nothing => 0,
            ReadOutcome::Closed(kind) => {
                return Err(kind.unwrap_or(ErrorKind::UnexpectedEof).into());
            }
        };

        let (outcome, written) = socket.flush(&mut [&self.output[self.sent..]], usize::MAX);
        self.sent += written;
        if self.unsent() == 0 {
            // Free the buffer, because a single request may have made it huge.
            self.output = Vec::new();
            self.sent = 0;
        }

        match outcome {
            // If there was input, let the caller consume it first. The next call reports the error.
            WriteOutcome::Closed(kind) if read == 0 => Err(kind.into()),
            _ => Ok(Traffic { written, read }),
        }
    }

    /// Blocks until [`Outgoing::poll`] may make progress, at most for `timeout`. Call this only
    /// after a `poll` without progress.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        match &self.state {
            State::Connecting(connecting) => connecting.wait(timeout),
            State::Open(open) => open.socket.stream().wait(self.unsent() > 0, timeout),
        }
    }

    /// The input that is not taken yet.
    pub fn input(&self) -> &[u8] {
        &self.input[self.taken..]
    }

    /// Takes the first `count` bytes of [`Outgoing::input`].
    pub fn consume(&mut self, count: usize) {
        assert!(count <= self.input().len());
        self.taken += count;
    }

    /// Takes a reply of one line, such as `+OK` or `-ERR no`, without its line end. Returns `None`
    /// if the line is incomplete, and `InvalidData` if it is too long.
    pub fn next_line(&mut self) -> io::Result<Option<&[u8]>> {
        let Some((line, length)) = first_line(&self.input[self.taken..])? else { return Ok(None) };
        self.taken += length;
        Ok(Some(line))
    }

    /// Takes a bulk string. Returns `None` if it is incomplete. Any other reply is an error, whose
    /// text is the reply's first line.
    pub fn next_bulk(&mut self) -> io::Result<Option<&[u8]>> {
        let input = &self.input[self.taken..];
        let Some((header, start)) = first_line(input)? else { return Ok(None) };
        let length = match Token::parse(header) {
            Ok(Token::Bulk(length)) if u32::try_from(length).is_ok() => length,
            _ => {
                let header = String::from_utf8_lossy(header);
                return Err(io::Error::new(ErrorKind::InvalidData, &*header));
            }
        };

        let mut reader = ReplyReader::new(&input[start..]);
        let Some(bytes) = reader.string(length) else { return Ok(None) };
        self.taken += input.len() - reader.rest().len();
        Ok(Some(bytes))
    }

    /// Hands over the connection and the input that is not taken. Unsent requests are lost. Returns
    /// `None` if the connection is not complete.
    pub fn into_parts(mut self) -> Option<(Established, Vec<u8>)> {
        let State::Open(established) = self.state else { return None };
        self.input.drain(..self.taken);
        Some((established, self.input))
    }
}

/// Returns the first line without its terminator, and its length including the terminator.
fn first_line(input: &[u8]) -> io::Result<Option<(&[u8], usize)>> {
    match split_line(input) {
        Some((line, rest)) => Ok(Some((line, input.len() - rest.len()))),
        None if input.len() <= REPLY_LINE_BYTES_MAX => Ok(None),
        None => Err(io::Error::new(ErrorKind::InvalidData, "a line of the reply is too long")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::io::net::{Connector, Destination};

    fn poll_until(outgoing: &mut Outgoing, is_done: impl Fn(&Outgoing) -> bool) -> io::Result<()> {
        while !is_done(outgoing) {
            if outgoing.poll()?.is_none() && !is_done(outgoing) {
                outgoing.wait(Duration::from_secs(60))?;
            }
        }
        Ok(())
    }

    /// A connection that has sent PING, and its other end.
    fn pair() -> (Outgoing, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let to = Destination { host: "127.0.0.1".into(), port, ..Destination::default() };
        let mut outgoing = Outgoing::new(Connector::default().connect(to, None));
        outgoing.request(&[b"PING"]);
        poll_until(&mut outgoing, |outgoing| outgoing.unsent() == 0).unwrap();
        let (mut other, mut request) = (listener.accept().unwrap().0, [0; 14]);
        other.read_exact(&mut request).unwrap();
        assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
        (outgoing, other)
    }

    #[test]
    fn replies_are_taken_when_complete_and_the_rest_is_handed_over() {
        let (mut outgoing, mut other) = pair();
        other.write_all(b"+PONG\r\n$4\r\na\r\n").unwrap();
        poll_until(&mut outgoing, |outgoing| outgoing.input().len() == 14).unwrap();
        assert_eq!(outgoing.next_line().unwrap().unwrap(), b"+PONG");
        assert_eq!(outgoing.next_bulk().unwrap(), None);
        other.write_all(b"b\r\nrest").unwrap();
        drop(other);
        let end = poll_until(&mut outgoing, |_| false).unwrap_err();
        assert_eq!(end.kind(), ErrorKind::UnexpectedEof);
        assert_eq!(outgoing.next_bulk().unwrap().unwrap(), b"a\r\nb");
        assert_eq!(outgoing.next_line().unwrap(), None);
        assert_eq!(outgoing.into_parts().unwrap().1, b"rest");
    }

    #[test]
    fn unexpected_replies_and_endless_lines_are_errors() {
        let (mut outgoing, mut other) = pair();
        other
            .write_all(&[&b"-ERR no\r\n"[..], &[b'+'; REPLY_LINE_BYTES_MAX + 1]].concat())
            .unwrap();
        poll_until(&mut outgoing, |outgoing| outgoing.input().len() == REPLY_LINE_BYTES_MAX + 10)
            .unwrap();
        assert_eq!(outgoing.next_bulk().unwrap_err().to_string(), "-ERR no");
        outgoing.consume(9);
        assert_eq!(outgoing.next_line().unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
