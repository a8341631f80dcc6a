//! Retains `change-feed-size` bytes of the log, on primaries and on replicas.
//!
//! The backlog keeps the newest bytes in memory. Once there are more, they also go to *segments*:
//! consecutive spools, of which the oldest is closed when it is no longer needed. Unlike a single
//! file with holes, this frees space on any file system, and a failed write loses only a part.
//!
//! The log's index defines what is retained: every byte from its first boundary on is in a segment
//! or in memory. If the disk is full or slow, that boundary moves up, and writers never wait.

use std::collections::VecDeque;

use base::io::net::Waker;
use base::io::worker::Thread;
use base::text::strerror;
use config::Config;
use persistence::spool::{Spool, SpoolRead};
use storage::log::Log;

/// The number of full-size segments that hold `change-feed-size`. One more is partly obsolete.
const SEGMENTS: u64 = 8;
const SEGMENT_BYTES_MIN: u64 = 1024 * 1024;
/// Segments start at this size and grow with the retained log, so that there are several even if
/// the disk is much smaller than `change-feed-size`.
const FIRST_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// The size of a write. The kernel caches such aligned chunks in large pages, which saves CPU time.
const CHUNK_BYTES: u64 = 256 * 1024;
/// A backlog that is smaller than a chunk gets smaller ones.
const CHUNK_BYTES_MIN: u64 = 16 * 1024;
/// The most bytes that a worker can pin if its disk hangs.
const QUEUED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The segments are given up if more than this many bytes beyond the backlog wait for the disk, for
/// longer than [`OVERLOAD_MS_MAX`]. The delay lets a single huge value pass.
const UNWRITTEN_BYTES_MAX: u64 = 64 * 1024 * 1024;
const OVERLOAD_MS_MAX: u64 = 1000;
/// The time that workers get to close their files, before that space is used again.
const CLOSE_MS: u64 = 100;
/// How long to do without the disk after giving up. This also exceeds the interval at which free
/// space is measured.
const RETRY_MS: u64 = 6000;

#[derive(Default)]
pub(super) struct Retention {
    /// Oldest first. Each starts where the written bytes of its predecessor end.
    segments: VecDeque<Spool>,
    /// Whether the last segment takes more bytes.
    is_appending: bool,
    /// An abandoned segment whose worker is still busy. No other is created meanwhile, or a hanging
    /// disk would collect threads and their queues.
    stalled: Option<Spool>,
    overloaded_since_ms: Option<u64>,
    next_segment_ms: u64,
    next_yield_ms: u64,
    truncations: u64,
}

impl Retention {
    pub(super) fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.written() - segment.start()).sum()
    }

    /// How often the disk has shortened the retention.
    pub(super) fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Starts to read at most `bytes_max` bytes. Returns `None` if no segment has `offset`.
    pub(super) fn read(&self, offset: u64, bytes_max: usize) -> Option<SpoolRead> {
        let has_offset = |segment: &&Spool| (segment.start()..segment.written()).contains(&offset);
        Some(self.segments.iter().find(has_offset)?.read_in_background(offset, bytes_max))
    }

    /// Writes new bytes and releases old ones. Returns the offset from which the log must stay in
    /// memory.
    pub(super) fn advance(
        &mut self,
        log: &mut Log,
        config: &Config,
        waker: &Waker,
        now_ms: u64,
    ) -> u64 {
        let backlog_start = log.end().saturating_sub(config.repl_backlog_size);
        self.check_disk(backlog_start, now_ms);
        let start = self.release(log, config);

        let exceeds_backlog = config.change_feed_size > config.repl_backlog_size;
        if self.segments.is_empty() && (!exceeds_backlog || start >= backlog_start) {
            return start;
        }

        if !self.is_appending && self.stalled.is_none() && now_ms >= self.next_segment_ms {
            let offset = self.segments.back().map_or(start, Spool::written);
            let thread = Thread::named("change-feed");
            match Spool::create_for_retention(
                thread,
                config.change_feed_size,
                offset,
                config,
                waker,
            ) {
                Ok(segment) => {
                    self.segments.push_back(segment);
                    self.is_appending = true;
                }
                // The existing segments are kept for as long as memory can bridge the gap.
                Err(error) => {
                    log::warn!("Can't create a file for the change feed: {}", strerror(&error));
                    self.truncations += u64::from(self.segments.is_empty());
                    self.next_segment_ms = now_ms + RETRY_MS;
                }
            }
        }
        if self.is_appending {
            self.append(log, config);
        }

        match self.segments.back() {
            Some(last) => last.written(),
            None => release_before(log, backlog_start),
        }
    }

    /// Drops what is too old or lost. Returns the first retained offset.
    fn release(&mut self, log: &mut Log, config: &Config) -> u64 {
        let stored_from = self.segments.front().map_or(u64::MAX, Spool::start).min(log.start());
        log.index_mut().release(stored_from);
        let start = release_before(log, log.end().saturating_sub(config.change_feed_size));

        while self.segments.get(1).is_some_and(|second| second.start() <= start) {
            self.segments.pop_front();
        }
        if config.change_feed_size <= config.repl_backlog_size && start >= log.start() {
            self.clear();
        }
        start
    }

    /// Passes the next complete chunks of the log to the last segment, until that is full.
    fn append(&mut self, log: &Log, config: &Config) {
        let first_offset = self.segments.front().map_or(0, Spool::start);
        let Some(last) = self.segments.back_mut() else { return };
        let full_size = (config.change_feed_size / SEGMENTS).max(SEGMENT_BYTES_MIN);
        let size = ((last.start() - first_offset) / 2).max(FIRST_SEGMENT_BYTES).min(full_size);
        let full_at = last.start() + size;

        if last.written() >= full_at.max(last.end()) {
            self.is_appending = false;
        }

        let chunk_bytes =
            config.repl_backlog_size.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES).next_power_of_two();
        while last.end() + chunk_bytes <= log.end()
            && last.end() < full_at
            && last.unwritten_bytes() < QUEUED_BYTES_MAX
        {
            last.push_all(log.share_range(last.end()..last.end() + chunk_bytes));
        }
    }

    /// Shortens the retention if a write has failed, or if the disk does not keep up.
    fn check_disk(&mut self, backlog_start: u64, now_ms: u64) {
        self.stalled.take_if(|segment| segment.unwritten_bytes() == 0 || segment.has_failed());
        let Some(last) = self.segments.back() else { return };

        if self.is_appending && last.has_failed() {
            // The bytes that were not written are still in memory, and go to the next segment.
            self.is_appending = false;
            if last.written() == last.start() {
                self.segments.pop_back();
            }
            if self.segments.len() > 1 {
                self.drop_older_half("a write has failed");
                self.next_segment_ms = now_ms + CLOSE_MS;
            } else {
                self.give_up("a write has failed", now_ms);
            }
        } else if backlog_start.saturating_sub(last.written()) <= UNWRITTEN_BYTES_MAX {
            self.overloaded_since_ms = None;
        } else if now_ms > *self.overloaded_since_ms.get_or_insert(now_ms) + OVERLOAD_MS_MAX {
            self.stalled = self.segments.pop_back();
            self.give_up("the disk is too slow", now_ms);
        }
    }

    /// Call this while the data files need more space.
    pub(super) fn yield_disk_space(&mut self, now_ms: u64) {
        if self.segments.len() > 1 && now_ms >= self.next_yield_ms {
            self.next_yield_ms = now_ms + RETRY_MS;
            self.drop_older_half("the data files need the disk space");
        }
    }

    fn drop_older_half(&mut self, reason: &str) {
        let kept_bytes = self.disk_bytes() / 2;
        while self.segments.len() > 1 && self.disk_bytes() > kept_bytes {
            self.segments.pop_front();
        }
        self.note_truncation(reason);
    }

    /// Falls back to the backlog for a while.
    pub(super) fn give_up(&mut self, reason: &str, now_ms: u64) {
        self.clear();
        self.next_segment_ms = now_ms + RETRY_MS;
        self.note_truncation(reason);
    }

    fn note_truncation(&mut self, reason: &str) {
        self.truncations += 1;
        log::warn!("The change feed retains less than change-feed-size, because {reason}.");
    }

    /// Closes all segments.
    pub(super) fn clear(&mut self) {
        self.segments.clear();
        self.is_appending = false;
        self.overloaded_since_ms = None;
    }
}

/// Forgets the boundaries that a reader at `offset` does not need. Returns the first one left.
fn release_before(log: &mut Log, offset: u64) -> u64 {
    while let Some(&second) = log.index().boundaries().get(1)
        && second.offset <= offset
    {
        log.index_mut().release(second.offset);
    }
    log.index().boundaries().front().map_or(log.end(), |first| first.offset)
}
