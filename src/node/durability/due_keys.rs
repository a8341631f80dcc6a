//! Reads of *due* keys on a replica of a shard with members. A key is due if its expiry has passed
//! on the replica's clock, but the log lacks its deletion.
//!
//! The replica must not reply that the key is missing, because the primary may still extend its
//! life. It should not show the key either, because active expiry may take long to find it. So the
//! read waits for one round trip:
//!
//! 1. The replica sends `REPLCONF EXPIRE key DB db`.
//! 2. The primary removes what has expired, and logs `REPLCONF GETACK time` after the deletion.
//! 3. The read tries again. The key is gone, or it is not due at the primary's time.
//!
//! Without an answer, the read shows the key. That is old data, but no change that can vanish.

/// For this long, the time in an answer decides which keys are due.
const ANSWER_VALID_MS: u64 = 20;
/// Reads stop waiting when the primary has not answered for this long.
const PATIENCE_MS: u64 = 1000;

/// The questions of a replica and the answers.
#[derive(Debug, Default)]
pub struct DueKeys {
    /// When the first and the last question since the last answer were sent.
    asked_ms: Option<(u64, u64)>,
    /// The primary's time of day in the last answer, and when the answer has arrived.
    answer: Option<(i64, u64)>,
    answers: u64,
}

impl DueKeys {
    /// A key with an earlier expiry is due. `unix_ms` is the replica's time of day.
    pub fn cutoff_ms(&self, unix_ms: i64, now_ms: u64) -> i64 {
        match self.answer {
            Some((primary_ms, at_ms)) if now_ms - at_ms < ANSWER_VALID_MS => {
                primary_ms.min(unix_ms)
            }
            _ => unix_ms,
        }
    }

    /// Notes a question. Returns whether the read should wait for the answer.
    pub fn ask(&mut self, now_ms: u64) -> bool {
        let first_ms = match self.asked_ms {
            Some((first_ms, last_ms)) if now_ms - last_ms < PATIENCE_MS => first_ms,
            _ => now_ms,
        };
        self.asked_ms = Some((first_ms, now_ms));
        now_ms - first_ms < PATIENCE_MS
    }

    pub fn on_answer(&mut self, primary_ms: i64, now_ms: u64) {
        (self.asked_ms, self.answer) = (None, Some((primary_ms, now_ms)));
        self.answers += 1;
    }

    /// A number that changes when waiting reads should try again.
    pub(super) fn progress(&self) -> u64 {
        self.answers
    }
}
