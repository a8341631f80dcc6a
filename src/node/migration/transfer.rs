//! The requests and replies of one MIGRATE. Requests are sent in chunks while replies arrive, so
//! that neither side can block the other.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::Duration;

use base::io::clock;
use base::limits::MIGRATE_CHUNK_BYTES;
use base::resp::outgoing::{Outgoing, Traffic};
use cluster::IdentityCheck;

use super::{Order, Outcome, Stage};
use crate::durability::is_uncommitted;

/// Why a transfer has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Broken(ErrorKind),
    TimedOut,
    InvalidReply,
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    /// [`Order::identity`]. Nothing follows before its reply.
    Identity,
    /// AUTH or SELECT. If this request fails, the target restores the next keys as the wrong user
    /// or in the wrong database.
    Preface,
    /// RESTORE of the key with this index.
    Key(usize),
}

pub(super) struct Transfer<'a> {
    connection: &'a mut Outgoing,
    identity: Option<&'a IdentityCheck>,
    sent_bytes: u64,
    /// The indexes of the keys that are not queued yet.
    unqueued: std::ops::Range<usize>,
    /// The requests without a reply. Each has the value of `sent_bytes` at its end.
    unanswered: VecDeque<(u64, Asked)>,
    has_preface_failed: bool,
    outcome: Outcome,
}

impl Transfer<'_> {
    /// Sends requests and reads replies until all requests are answered. `selected` is the selected
    /// database of the connection, if known. Also returns whether a new connection may try again.
    pub(super) fn run(
        connection: &mut Outgoing,
        order: &Order<'_>,
        selected: Option<i64>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> (Outcome, bool) {
        let mut transfer = Transfer {
            connection,
            // A known database shows that the last call has passed the check on this connection.
            identity: if selected.is_none() { order.identity.as_ref() } else { None },
            sent_bytes: 0,
            unqueued: 0..0,
            unanswered: VecDeque::new(),
            has_preface_failed: false,
            outcome: Outcome::default(),
        };
        let Err(failure) = transfer.send_all(order, selected, request) else {
            return (transfer.outcome, false);
        };
        let (stage, was_open) = (transfer.stage(failure), !transfer.is_connecting());
        let outcome = Outcome { failure: Some(stage), is_unreached: !was_open, ..transfer.outcome };
        let is_untouched = outcome.taken.is_empty() && outcome.refusal.is_none();
        (outcome, matches!(failure, Failure::Broken(_)) && was_open && is_untouched)
    }

    fn send_all(
        &mut self,
        order: &Order<'_>,
        selected: Option<i64>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        if let Some(check) = self.identity.filter(|check| check.precedes_login()) {
            self.ask(&check.request(), Asked::Identity);
            self.exchange(order, request)?;
        }
        if self.has_preface_failed {
            return Ok(());
        }
        if let Some(login) = order.login {
            self.ask(&[&[&b"AUTH"[..]], login].concat(), Asked::Preface);
        }
        if selected != Some(order.db) {
            self.ask(&[b"SELECT", order.db.to_string().as_bytes()], Asked::Preface);
        }
        if let Some(check) = self.identity.filter(|check| !check.precedes_login()) {
            self.ask(&check.request(), Asked::Identity);
        }
        self.unqueued = 0..order.keys;
        self.exchange(order, request)
    }

    fn ask(&mut self, request: &[&[u8]], asked: Asked) {
        self.connection.request(request);
        self.note_request(asked);
    }

    /// The stage that Redis reports. Redis starts to write before the connection is established, so
    /// most errors of connecting occur when it writes.
    fn stage(&self, failure: Failure) -> Stage {
        use ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
        match failure {
            Failure::Broken(kind)
                if self.is_connecting()
                    && !matches!(kind, ConnectionRefused | HostUnreachable | TimedOut) =>
            {
                Stage::Connecting
            }
            _ if self.connection.unsent() > 0 || !self.unqueued.is_empty() => Stage::Writing,
            _ => Stage::Reading,
        }
    }

    /// Records the purpose of the request that was queued last.
    fn note_request(&mut self, asked: Asked) {
        self.unanswered.push_back((self.sent_bytes + self.connection.unsent() as u64, asked));
    }

    /// The target must accept the connection, accept a chunk or send a reply within `timeout`.
    /// Single bytes do not extend this time. The time for encoding values does not count.
    fn exchange(
        &mut self,
        &Order { timeout, awaits_preface, .. }: &Order<'_>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        let (mut time_left, mut sent_at_progress) = (timeout, 0);
        loop {
            let waits = match self.unanswered.back() {
                Some((_, Asked::Identity)) => true,
                Some((_, Asked::Preface)) => awaits_preface,
                Some((_, Asked::Key(_))) | None => false,
            };
            while !waits
                && self.connection.unsent() < MIGRATE_CHUNK_BYTES
                && let Some(key) = self.unqueued.next()
            {
                if request(key, self.connection.output()) {
                    self.note_request(Asked::Key(key));
                }
            }
            if self.unanswered.is_empty() {
                return Ok(());
            }
            if time_left.is_zero() {
                return Err(Failure::TimedOut);
            }
            let (started, was_connecting) = (clock::instant(), self.is_connecting());
            let traffic = self.poll(time_left).map_err(|error| Failure::Broken(error.kind()))?;
            time_left = time_left.saturating_sub(clock::instant() - started);
            self.sent_bytes += traffic.written as u64;
            let has_sent_chunk = self.sent_bytes - sent_at_progress >= MIGRATE_CHUNK_BYTES as u64;
            if self.take_replies()? > 0 || has_sent_chunk || was_connecting != self.is_connecting()
            {
                (time_left, sent_at_progress) = (timeout, self.sent_bytes);
            }
        }
    }

    fn is_connecting(&self) -> bool {
        self.connection.connecting().is_some()
    }

    fn poll(&mut self, timeout: Duration) -> io::Result<Traffic> {
        let traffic = self.connection.poll()?;
        if !traffic.is_none() {
            return Ok(traffic);
        }
        self.connection.wait(timeout)?;
        self.connection.poll()
    }

    /// Returns the number of complete replies.
    fn take_replies(&mut self) -> Result<usize, Failure> {
        let mut replies = 0;
        while let Some(line) = self.connection.next_line().map_err(|_| Failure::InvalidReply)? {
            // A reply that comes before the end of its request is invalid.
            let request = self.unanswered.pop_front().filter(|(end, _)| *end <= self.sent_bytes);
            let request = request.ok_or(Failure::InvalidReply)?;
            match (line, request.1) {
                (line, Asked::Identity) => match self.identity.map(|check| check.on_line(line)) {
                    Some(Ok(false)) => self.unanswered.push_front(request),
                    Some(Err(words)) => {
                        (self.has_preface_failed, self.unqueued) = (true, 0..0);
                        self.outcome.refusal.get_or_insert_with(|| format!("ERR {words}").into());
                    }
                    Some(Ok(true)) | None => {}
                },
                (b"+OK", Asked::Key(key)) if !self.has_preface_failed => {
                    self.outcome.taken.push(key)
                }
                (b"+OK", _) => {}
                ([b'-', words @ ..], asked) => {
                    if asked == Asked::Preface {
                        (self.has_preface_failed, self.unqueued) = (true, 0..0);
                    }
                    self.outcome.is_uncommitted |= is_uncommitted(words);
                    self.outcome.refusal.get_or_insert_with(|| words.to_vec());
                }
                _ => return Err(Failure::InvalidReply),
            }
            replies += 1;
        }
        if self.unanswered.is_empty() && !self.connection.input().is_empty() {
            return Err(Failure::InvalidReply);
        }
        Ok(replies)
    }
}
