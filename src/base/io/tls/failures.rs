//! Logs failed TLS handshakes. The log is rate-limited, because anyone can cause a failure.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use rustls::{CertificateError, Error, InvalidMessage, OtherError};

use crate::io::clock;
use crate::limits::{TLS_FAILURE_LINE_MS, TLS_FAILURE_LINES_AT_ONCE};

/// The log for one kind of peer. Each kind has its own limit, so that a flood of clients does not
/// hide why the link to the primary fails.
#[derive(Debug)]
pub struct FailureLog {
    peer_kind: &'static str,
    limit: Mutex<RateLimit>,
}

/// A leaky bucket. It allows a burst of `TLS_FAILURE_LINES_AT_ONCE` lines, and then one line every
/// `TLS_FAILURE_LINE_MS`.
#[derive(Debug, Default)]
struct RateLimit {
    /// Each line moves this time into the future. If the time is too far ahead, lines are omitted.
    paid_until_ms: u64,
    /// The failures since the last line.
    omitted: u64,
}

impl RateLimit {
    /// Counts a failure. If a line may be written, returns the number of omitted failures.
    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        let paid_until_ms = self.paid_until_ms.max(now_ms) + TLS_FAILURE_LINE_MS;
        if paid_until_ms - now_ms > TLS_FAILURE_LINES_AT_ONCE * TLS_FAILURE_LINE_MS {
            self.omitted += 1;
            return None;
        }
        self.paid_until_ms = paid_until_ms;
        Some(std::mem::take(&mut self.omitted))
    }
}

impl FailureLog {
    /// Creates a log. `peer_kind` names the peers in its lines, for example "a client".
    pub fn new(peer_kind: &'static str) -> Self {
        FailureLog { peer_kind, limit: Mutex::default() }
    }

    /// Writes a line, unless there were too many.
    pub fn write(&self, peer: Option<SocketAddr>, reason: impl Display) {
        let now_ms = clock::monotonic_us() / 1000;
        let admitted = self.limit.lock().unwrap_or_else(PoisonError::into_inner).admit(now_ms);
        let more = match admitted {
            None => return,
            Some(0) => String::new(),
            Some(omitted) => format!(" ({omitted} earlier failures are not shown)"),
        };

        let at = peer.map(|peer| format!(" at {peer}")).unwrap_or_default();
        log::warn!("TLS handshake with {}{at} failed: {reason}{more}", self.peer_kind);
    }
}

/// Returns an error that refuses a certificate, with a reason for the server log.
pub fn refusal(reason: &str) -> CertificateError {
    let reason: Box<dyn std::error::Error + Send + Sync> = reason.into();
    CertificateError::Other(OtherError(reason.into()))
}

/// Describes an error for the operator.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not use TLS".into()
        }
        Error::InvalidCertificate(CertificateError::Other(reason)) => {
            format!("invalid peer certificate: {reason}")
        }
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_in_a_burst_and_then_slowly() {
        let mut limit = RateLimit::default();
        let written = (0..100).filter_map(|_| limit.admit(7)).count() as u64;
        assert_eq!(written, TLS_FAILURE_LINES_AT_ONCE);
        assert_eq!(limit.admit(7 + TLS_FAILURE_LINE_MS), Some(100 - written));
        assert_eq!(limit.admit(7 + TLS_FAILURE_LINE_MS), None);
    }
}
