//! Transfers keys to another node for MIGRATE. Requests are sent in chunks while replies arrive, so
//! that neither side can block the other. Only the replies decide which keys the target has
//! accepted. MIGRATE calls [`deliver`] and then removes the accepted keys.

pub mod dial;
pub mod peers;

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::Duration;

use self::peers::{Connection, Peers, Target};
use crate::base::limits::{MIGRATE_CHUNK_BYTES, MIGRATE_REPLY_BYTES_MAX, READ_CHUNK_BYTES};
use crate::io::clock;

/// The parameters of a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The target node.
    pub target: Target<'a>,
    /// The longest time without progress.
    pub timeout: Duration,
    /// Arguments of AUTH, if the target needs it.
    pub login: Option<&'a [&'a [u8]]>,
    /// The database to select on the target.
    pub db: i64,
    /// Number of keys.
    pub keys: usize,
}

/// The result of a transfer.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The indexes of the keys that the target has accepted. Only these keys may be deleted.
    pub taken: Vec<usize>,
    /// The first error reply of the target, without the `-`.
    pub refusal: Option<Vec<u8>>,
    /// The error that ended the transfer early.
    pub failure: Option<Failure>,
}

/// An error that ends a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The stage at which the transfer failed.
    pub stage: Stage,
    cause: Cause,
}

/// A stage of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Opening the connection.
    Connecting,
    /// Sending requests.
    Writing,
    /// Reading the last replies.
    Reading,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The connection could not be opened, or it broke.
    Broken,
    /// There was no progress within the time limit.
    TimedOut,
    /// The target sent an invalid reply.
    InvalidReply,
}

/// Sends keys to the target. `request` appends the request for the key with this index. If the key
/// no longer exists, `request` appends nothing and returns false. If the connection breaks before
/// the first reply for a key, `deliver` tries once more, because the target may have closed a
/// cached connection.
pub fn deliver(
    peers: &mut Peers,
    order: &Order<'_>,
    now_s: u64,
    mut request: impl FnMut(usize, &mut Vec<u8>) -> bool,
) -> Outcome {
    let mut tries_left = 2;
    loop {
        tries_left -= 1;
        let mut connection = match peers.connect(&order.target, order.timeout) {
            Ok(connection) => connection,
            Err(error) => {
                let failure = Failure { stage: stage_of(error.kind()), cause: Cause::Broken };
                return Outcome { failure: Some(failure), ..Outcome::default() };
            }
        };
        let mut exchange = Exchange::begin(order, connection.db);
        let ended = exchange.run(&mut connection, order.timeout, &mut request);
        let Exchange { taken, refusal, answers, .. } = exchange;
        match ended {
            Ok(()) => {
                // After an error, the selected database of the connection is unknown.
                connection.db = refusal.is_none().then_some(order.db);
                peers.keep(&order.target, connection, now_s);
                return Outcome { taken, refusal, failure: None };
            }
            Err(failure) => {
                let untouched = answers == 0 && refusal.is_none();
                if failure.cause != Cause::Broken || !untouched || tries_left == 0 {
                    return Outcome { taken, refusal, failure: Some(failure) };
                }
            }
        }
    }
}

/// Returns the stage that Redis reports if the connection fails. Redis starts to write before the
/// connection is established, so most errors occur when it writes.
fn stage_of(dialing: ErrorKind) -> Stage {
    match dialing {
        ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::TimedOut => {
            Stage::Writing
        }
        _ => Stage::Connecting,
    }
}

/// Appends a request.
pub fn push_request(out: &mut Vec<u8>, args: &[&[u8]]) {
    push_header(out, b'*', args.len());
    args.iter().for_each(|arg| push_arg(out, arg));
}

/// Appends one argument of a request.
pub fn push_arg(out: &mut Vec<u8>, arg: &[u8]) {
    push_header(out, b'$', arg.len());
    out.extend_from_slice(arg);
    out.extend_from_slice(b"\r\n");
}

/// Appends the header of a request (`*`) or of an argument (`$`).
pub fn push_header(out: &mut Vec<u8>, kind: u8, length: usize) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    /// AUTH or SELECT. If this request fails, the target restores the next keys as the wrong user
    /// or in the wrong database.
    Preface,
    /// RESTORE of the key with this index.
    Key(usize),
}

/// The state of one transfer.
struct Exchange {
    /// The requests. The part `out[..sent]` is already sent.
    out: Vec<u8>,
    sent: usize,
    /// Number of bytes that were sent and then removed from `out`.
    sent_before: u64,
    keys: usize,
    /// Index of the next key.
    next_key: usize,
    /// The requests without a reply. Each has the offset of its end in the sent data.
    unanswered: VecDeque<(u64, Asked)>,
    /// An incomplete reply.
    input: Vec<u8>,
    preface_failed: bool,
    /// Number of replies to RESTORE requests.
    answers: usize,
    taken: Vec<usize>,
    refusal: Option<Vec<u8>>,
}

impl Exchange {
    /// Starts a transfer. `selected` is the selected database of the connection, if known.
    fn begin(order: &Order<'_>, selected: Option<i64>) -> Self {
        let mut exchange = Exchange {
            out: Vec::new(),
            sent: 0,
            sent_before: 0,
            keys: order.keys,
            next_key: 0,
            unanswered: VecDeque::new(),
            input: Vec::new(),
            preface_failed: false,
            answers: 0,
            taken: Vec::new(),
            refusal: None,
        };
        if let Some(login) = order.login {
            push_header(&mut exchange.out, b'*', login.len() + 1);
            push_arg(&mut exchange.out, b"AUTH");
            login.iter().for_each(|arg| push_arg(&mut exchange.out, arg));
            exchange.asked(Asked::Preface);
        }
        if selected != Some(order.db) {
            let mut digits = itoa::Buffer::new();
            push_request(&mut exchange.out, &[b"SELECT", digits.format(order.db).as_bytes()]);
            exchange.asked(Asked::Preface);
        }
        exchange
    }

    /// Records the purpose of the last request in `out`.
    fn asked(&mut self, asked: Asked) {
        self.unanswered.push_back((self.sent_before + self.out.len() as u64, asked));
    }

    /// Sends requests and reads replies until all requests are answered.
    fn run(
        &mut self,
        connection: &mut Connection,
        timeout: Duration,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        let mut patience = Patience::new(timeout);
        let mut buffer = [0; READ_CHUNK_BYTES];
        loop {
            self.refill(request);
            if self.unanswered.is_empty() {
                return Ok(());
            }
            let wait = patience.left().ok_or(self.failure(Cause::TimedOut))?;
            let unsent = &self.out[self.sent..];
            let started = clock::instant();
            let progress = connection
                .stream
                .exchange(unsent, &mut buffer, wait)
                .map_err(|_| self.failure(Cause::Broken))?;
            self.sent += progress.written;
            let waited = clock::instant().saturating_duration_since(started);
            let replies = self.receive(&buffer[..progress.read])?;
            patience.note(waited, progress.written, replies);
        }
    }

    /// Prepares the next chunk of requests.
    fn refill(&mut self, request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool) {
        if self.next_key == self.keys || self.out.len() - self.sent >= MIGRATE_CHUNK_BYTES {
            return;
        }
        self.out.drain(..self.sent);
        self.sent_before += self.sent as u64;
        self.sent = 0;
        while self.next_key < self.keys && self.out.len() < MIGRATE_CHUNK_BYTES {
            let key = self.next_key;
            self.next_key += 1;
            if request(key, &mut self.out) {
                self.asked(Asked::Key(key));
            }
        }
    }

    fn failure(&self, cause: Cause) -> Failure {
        let unsent = self.sent < self.out.len() || self.next_key < self.keys;
        Failure { stage: if unsent { Stage::Writing } else { Stage::Reading }, cause }
    }

    /// Parses received bytes. Returns the number of complete replies.
    fn receive(&mut self, bytes: &[u8]) -> Result<usize, Failure> {
        let mut replies = 0;
        let mut rest = bytes;
        while let Some(end) = memchr::memchr(b'\n', rest) {
            self.input.extend_from_slice(&rest[..end]);
            rest = &rest[end + 1..];
            let line = std::mem::take(&mut self.input);
            let words = line.strip_suffix(b"\r").unwrap_or(&line);
            self.answer(words).ok_or(self.failure(Cause::InvalidReply))?;
            replies += 1;
        }
        self.input.extend_from_slice(rest);
        let idle = self.unanswered.is_empty() && !self.input.is_empty();
        if idle || self.input.len() > MIGRATE_REPLY_BYTES_MAX {
            return Err(self.failure(Cause::InvalidReply));
        }
        Ok(replies)
    }

    /// Handles one reply. Returns `None` if it is not a valid reply to a request.
    fn answer(&mut self, line: &[u8]) -> Option<()> {
        let (end, asked) = self.unanswered.pop_front()?;
        if end > self.sent_before + self.sent as u64 {
            return None;
        }
        self.answers += usize::from(asked != Asked::Preface);
        match (line, asked) {
            (b"+OK", Asked::Preface) => {}
            (b"+OK", Asked::Key(key)) if !self.preface_failed => self.taken.push(key),
            // The target has accepted the key, but possibly as the wrong user or in the wrong
            // database.
            (b"+OK", Asked::Key(_)) => {}
            ([b'-', words @ ..], _) => {
                if asked == Asked::Preface {
                    self.preface_failed = true;
                    // Send no more keys.
                    self.keys = self.next_key;
                }
                self.refusal.get_or_insert_with(|| words.to_vec());
            }
            _ => return None,
        }
        Some(())
    }
}

/// The target must accept a chunk or send a reply within this time limit. Receiving single bytes
/// does not extend the limit. The time that this node needs to encode values does not count.
struct Patience {
    timeout: Duration,
    waited: Duration,
    written: usize,
}

impl Patience {
    fn new(timeout: Duration) -> Self {
        Patience { timeout, waited: Duration::ZERO, written: 0 }
    }

    fn left(&self) -> Option<Duration> {
        self.timeout.checked_sub(self.waited).filter(|left| !left.is_zero())
    }

    fn note(&mut self, waited: Duration, written: usize, replies: usize) {
        self.waited += waited;
        self.written += written;
        if replies > 0 || self.written >= MIGRATE_CHUNK_BYTES {
            *self = Patience::new(self.timeout);
        }
    }
}
