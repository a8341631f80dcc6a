//! Exchanges the requests and replies of one MIGRATE. Requests are sent in chunks while replies are
//! read, so that neither side can block the other.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::Duration;

use base::io::clock;
use base::limits::MIGRATE_CHUNK_BYTES;
use base::resp::outgoing::{Outgoing, Traffic};
use cluster::IdentityCheck;

use super::{MigrateOutcome, MigrateRequest, MigrateStage};
use crate::durability::is_uncommitted;

/// Why a transfer has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferError {
    Broken(ErrorKind),
    TimedOut,
    InvalidReply,
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    /// The check of [`MigrateRequest::identity`]. Nothing else is sent until it is answered.
    Identity,
    /// AUTH or SELECT. If it fails, the target restores the following keys as the wrong user or in
    /// the wrong database.
    Preface,
    /// RESTORE of the key with this index.
    Key(usize),
}

/// One attempt to send the keys of a MIGRATE over one connection.
pub(super) struct Transfer<'a> {
    connection: &'a mut Outgoing,
    identity: Option<&'a IdentityCheck>,
    sent_bytes: u64,
    /// The indexes of the keys that are not queued yet.
    unqueued: std::ops::Range<usize>,
    /// The unanswered requests, each with the value that `sent_bytes` has once it is fully sent.
    unanswered: VecDeque<(u64, RequestKind)>,
    /// Whether the identity check, AUTH or SELECT has failed. No key counts as accepted after that.
    has_preface_failed: bool,
    outcome: MigrateOutcome,
}

impl Transfer<'_> {
    /// Sends requests and reads replies until everything is answered. `selected` is the
    /// connection's selected database, if known. Also returns whether to retry on a new connection.
    pub(super) fn run(
        connection: &mut Outgoing,
        params: &MigrateRequest<'_>,
        selected: Option<i64>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> (MigrateOutcome, bool) {
        let mut transfer = Transfer {
            connection,
            // If the database is known, the previous call has verified this connection.
            identity: if selected.is_none() { params.identity.as_ref() } else { None },
            sent_bytes: 0,
            unqueued: 0..0,
            unanswered: VecDeque::new(),
            has_preface_failed: false,
            outcome: MigrateOutcome::default(),
        };
        let Err(failure) = transfer.send_all(params, selected, request) else {
            return (transfer.outcome, false);
        };
        let stage = transfer.stage(failure);
        let was_open = !transfer.is_connecting();
        let outcome =
            MigrateOutcome { failure: Some(stage), is_unreached: !was_open, ..transfer.outcome };
        let is_untouched = outcome.taken.is_empty() && outcome.refusal.is_none();
        (outcome, matches!(failure, TransferError::Broken(_)) && was_open && is_untouched)
    }

    /// Sends the identity check, AUTH and SELECT as far as they are needed, and then the keys.
    fn send_all(
        &mut self,
        params: &MigrateRequest<'_>,
        selected: Option<i64>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Result<(), TransferError> {
        if let Some(check) = self.identity.filter(|check| check.precedes_auth()) {
            self.ask(&check.request(), RequestKind::Identity);
            self.exchange(params, request)?;
        }
        if self.has_preface_failed {
            return Ok(());
        }

        if let Some(login) = params.login {
            self.ask(&[&[&b"AUTH"[..]], login].concat(), RequestKind::Preface);
        }
        if selected != Some(params.db) {
            self.ask(&[b"SELECT", params.db.to_string().as_bytes()], RequestKind::Preface);
        }
        if let Some(check) = self.identity.filter(|check| !check.precedes_auth()) {
            self.ask(&check.request(), RequestKind::Identity);
        }

        self.unqueued = 0..params.keys;
        self.exchange(params, request)
    }

    fn ask(&mut self, request: &[&[u8]], asked: RequestKind) {
        self.connection.request(request);
        self.note_request(asked);
    }

    /// The stage that Redis would report. Redis starts writing before the connection is
    /// established, so it sees most connection errors as write errors.
    fn stage(&self, failure: TransferError) -> MigrateStage {
        use ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
        match failure {
            TransferError::Broken(kind)
                if self.is_connecting()
                    && !matches!(kind, ConnectionRefused | HostUnreachable | TimedOut) =>
            {
                MigrateStage::Connecting
            }
            _ if self.connection.unsent() > 0 || !self.unqueued.is_empty() => MigrateStage::Writing,
            _ => MigrateStage::Reading,
        }
    }

    /// Records the purpose of the request that was queued last.
    fn note_request(&mut self, asked: RequestKind) {
        self.unanswered.push_back((self.sent_bytes + self.connection.unsent() as u64, asked));
    }

    /// Runs until all requests are answered. Within each `timeout`, the target must accept the
    /// connection, accept a whole chunk, or send a reply, so trickling bytes does not extend it.
    /// Time spent serializing values does not count.
    fn exchange(
        &mut self,
        &MigrateRequest { timeout, awaits_preface, .. }: &MigrateRequest<'_>,
        request: &mut impl FnMut(usize, &mut Vec<u8>) -> bool,
    ) -> Result<(), TransferError> {
        let mut time_left = timeout;
        let mut sent_at_progress = 0;
        loop {
            let waits = match self.unanswered.back() {
                Some((_, RequestKind::Identity)) => true,
                Some((_, RequestKind::Preface)) => awaits_preface,
                Some((_, RequestKind::Key(_))) | None => false,
            };
            while !waits
                && self.connection.unsent() < MIGRATE_CHUNK_BYTES
                && let Some(key) = self.unqueued.next()
            {
                if request(key, self.connection.output()) {
                    self.note_request(RequestKind::Key(key));
                }
            }

            if self.unanswered.is_empty() {
                return Ok(());
            }
            if time_left.is_zero() {
                return Err(TransferError::TimedOut);
            }

            let started = clock::instant();
            let was_connecting = self.is_connecting();
            let traffic =
                self.poll(time_left).map_err(|error| TransferError::Broken(error.kind()))?;
            time_left = time_left.saturating_sub(clock::instant() - started);
            self.sent_bytes += traffic.written as u64;

            let has_sent_chunk = self.sent_bytes - sent_at_progress >= MIGRATE_CHUNK_BYTES as u64;
            if self.take_replies()? > 0 || has_sent_chunk || was_connecting != self.is_connecting()
            {
                time_left = timeout;
                sent_at_progress = self.sent_bytes;
            }
        }
    }

    fn is_connecting(&self) -> bool {
        self.connection.connecting().is_some()
    }

    /// Sends and receives what it can. If nothing moves, blocks for up to `timeout` and tries
    /// again.
    fn poll(&mut self, timeout: Duration) -> io::Result<Traffic> {
        let traffic = self.connection.poll()?;
        if !traffic.is_none() {
            return Ok(traffic);
        }
        self.connection.wait(timeout)?;
        self.connection.poll()
    }

    /// Matches the received replies with their requests, and records the results in `outcome`.
    /// Returns the number of reply lines.
    fn take_replies(&mut self) -> Result<usize, TransferError> {
        let mut replies = 0;
        while let Some(line) =
            self.connection.next_line().map_err(|_| TransferError::InvalidReply)?
        {
            // A reply that comes before the end of its request is invalid.
            let request = self.unanswered.pop_front().filter(|(end, _)| *end <= self.sent_bytes);
            let request = request.ok_or(TransferError::InvalidReply)?;

            match (line, request.1) {
                (line, RequestKind::Identity) => match self
                    .identity
                    .map(|check| check.on_line(line))
                {
                    Some(Ok(false)) => self.unanswered.push_front(request),
                    Some(Err(message)) => {
                        self.has_preface_failed = true;
                        self.unqueued = 0..0;
                        self.outcome.refusal.get_or_insert_with(|| format!("ERR {message}").into());
                    }
                    Some(Ok(true)) | None => {}
                },
                (b"+OK", RequestKind::Key(key)) if !self.has_preface_failed => {
                    self.outcome.taken.push(key)
                }
                (b"+OK", _) => {}
                ([b'-', message @ ..], asked) => {
                    if asked == RequestKind::Preface {
                        self.has_preface_failed = true;
                        self.unqueued = 0..0;
                    }
                    self.outcome.is_uncommitted |= is_uncommitted(message);
                    self.outcome.refusal.get_or_insert_with(|| message.to_vec());
                }
                _ => return Err(TransferError::InvalidReply),
            }
            replies += 1;
        }

        if self.unanswered.is_empty() && !self.connection.input().is_empty() {
            return Err(TransferError::InvalidReply);
        }
        Ok(replies)
    }
}
