//! Handles reads of *due* keys on a replica in quorum mode (`min-replicas-to-ack`). A key is due if
//! it has expired according to the replica's clock, but its deletion has not arrived in the log.
//!
//! The replica must not report the key as missing, because the primary may still extend its TTL. It
//! should not return the key either, because active expiry can take a long time to find it. The
//! read therefore waits for one round trip:
//!
//! 1. The replica sends `REPLCONF EXPIRE key DB db`.
//! 2. The primary deletes what has expired, and then logs `REPLCONF GETACK time`.
//! 3. The read is retried. Now the key is either gone, or not due according to the primary's time.
//!
//! If the primary does not answer, the read returns the key. That may be stale data, but it reveals
//! no change that could be lost later.

/// How long the time in the primary's answer is used to decide which keys are due.
const ANSWER_VALID_MS: u64 = 20;
/// Reads stop waiting when the primary has not answered for this long.
const ANSWER_TIMEOUT_MS: u64 = 1000;

/// The state of a replica's `REPLCONF EXPIRE` requests to its primary.
#[derive(Debug, Default)]
pub struct DueKeys {
    /// When the first and the last unanswered request were sent.
    asked_ms: Option<(u64, u64)>,
    /// The primary's wall-clock time in its last answer, and when that answer arrived.
    answer: Option<(i64, u64)>,
    /// The number of answers so far.
    answers: u64,
}

impl DueKeys {
    /// Returns the Unix time before which an expiry makes a key due. `unix_ms` is the replica's
    /// wall-clock time.
    pub fn cutoff_ms(&self, unix_ms: i64, now_ms: u64) -> i64 {
        match self.answer {
            Some((primary_ms, at_ms)) if now_ms - at_ms < ANSWER_VALID_MS => {
                primary_ms.min(unix_ms)
            }
            _ => unix_ms,
        }
    }

    /// Notes a request to the primary, and returns whether the read should wait for the answer.
    pub fn ask(&mut self, now_ms: u64) -> bool {
        // The timeout counts from the first unanswered request, and starts over after a long pause
        // between requests.
        let first_ms = match self.asked_ms {
            Some((first_ms, last_ms)) if now_ms - last_ms < ANSWER_TIMEOUT_MS => first_ms,
            _ => now_ms,
        };
        self.asked_ms = Some((first_ms, now_ms));
        now_ms - first_ms < ANSWER_TIMEOUT_MS
    }

    pub fn on_answer(&mut self, primary_ms: i64, now_ms: u64) {
        self.asked_ms = None;
        self.answer = Some((primary_ms, now_ms));
        self.answers += 1;
    }

    /// A number that changes when waiting reads should try again.
    pub(super) fn progress(&self) -> u64 {
        self.answers
    }
}
