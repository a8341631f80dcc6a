//! The replica's side of PSYNC, and the threads that run it.
//!
//! The follower must not pass for a usable replica. It announces no port, so that Sentinel cannot
//! reach or promote it, and always acknowledges offset 0, so that WAIT and FAILOVER ignore it. Only
//! `min-replicas-to-write` counts every connected replica, whatever it acknowledges.
//!
//! A snapshot and the stream use separate connections, so the primary buffers no commands during a
//! download. Only the first announces a version, which Valkey needs for its newer RDB format,
//! because Valkey's CLUSTER SETSLOT would wait forever for such a replica to acknowledge it.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::io::clock;
use base::io::worker::{Handle, Thread};
use change_feed::wire::FeedPosition;
use persistence::replication::VALKEY_VERSION;

use super::history::short_id;
use crate::link::lost;
use crate::options::CliOptions;
use crate::tool::{Address, NodeConnection, Result, ToolError};

/// How soon a thread notices that it was cancelled.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);
const ACK_INTERVAL_MS: u64 = 250;
/// Equals the default `repl-timeout`. An idle primary sends a PING every 10 seconds.
const SILENCE_MAX_MS: u64 = 60_000;

/// A thread that is cancelled when this value is dropped.
pub(super) struct Transfer<T> {
    thread: Option<Handle<Result<T>>>,
    is_cancelled: Arc<AtomicBool>,
}

impl<T: Send + 'static> Transfer<T> {
    pub(super) fn start(
        work: impl FnOnce(Arc<AtomicBool>) -> Result<T> + Send + 'static,
    ) -> Result<Transfer<T>> {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let flag = is_cancelled.clone();
        let thread = Thread::named("psync")
            .run(move || work(flag))
            .map_err(|error| ToolError::Transient(format!("Cannot start a thread: {error}")))?;
        Ok(Transfer { thread: Some(thread), is_cancelled })
    }

    /// Returns the result once, after the thread has ended.
    pub(super) fn take_result(&mut self) -> Option<Result<T>> {
        self.thread.take_if(|thread| thread.is_done()).map(Handle::join)
    }
}

impl<T> Drop for Transfer<T> {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::SeqCst);
    }
}

/// A replication connection to a primary.
pub(super) struct ReplicaLink {
    pub(super) node: NodeConnection,
    pub(super) is_cancelled: Arc<AtomicBool>,
    /// When the next acknowledgement is due. `None` until the command stream begins.
    pub(super) next_ack_ms: Option<u64>,
}

impl ReplicaLink {
    pub(super) fn open(
        options: &CliOptions,
        address: Address,
        is_cancelled: Arc<AtomicBool>,
    ) -> Result<ReplicaLink> {
        let mut node = NodeConnection::open(options, address)?;
        node.ask("REPLCONF capa eof capa psync2")?;
        Ok(ReplicaLink { node, is_cancelled, next_ack_ms: None })
    }

    /// Asks for a snapshot without a stream. Returns its replication ID and its position.
    pub(super) fn request_snapshot(&mut self) -> Result<(String, FeedPosition)> {
        // Redis does not know this option, and replies with an error.
        self.node.link.outgoing.request(&[b"REPLCONF", b"version", VALKEY_VERSION]);
        self.node.receive_any()?;
        self.node.ask("REPLCONF rdb-only 1")?;

        let reply = self.psync("? -1")?;
        parse_full_resync(&reply)
            .ok_or_else(|| self.node.fatal(format_args!("Unexpected reply to PSYNC: {reply}")))
    }

    /// Asks for the stream after `offset`. Fails unless `id` is still the primary's current ID.
    pub(super) fn request_stream(&mut self, id: &str, offset: u64) -> Result<()> {
        if self.psync(&format!("{id} {}", offset.saturating_add(1)))? != format!("+CONTINUE {id}") {
            let why = "A partial resync was refused. If this recurs, raise repl-backlog-size.";
            return Err(self.node.transient(why));
        }
        self.next_ack_ms = Some(0);
        Ok(())
    }

    /// Sends PSYNC, and returns the status line of the reply.
    fn psync(&mut self, arguments: &str) -> Result<String> {
        self.node.send(&format!("PSYNC {arguments}"))?;
        loop {
            let line = match self.node.link.outgoing.next_line() {
                // The primary sends empty lines until it can begin a snapshot.
                Ok(Some([])) => continue,
                Ok(Some(line)) => String::from_utf8_lossy(line).into_owned(),
                Ok(None) => {
                    self.read_more().map_err(|error| self.node.transient(lost(error)))?;
                    continue;
                }
                Err(error) => return Err(self.node.transient(error)),
            };
            return match line.strip_prefix('-') {
                Some(error) => Err(self.node.refusal(error)),
                None => Ok(line),
            };
        }
    }

    /// Waits until the input has grown, and keeps the connection alive meanwhile.
    pub(super) fn read_more(&mut self) -> io::Result<()> {
        let outgoing = &mut self.node.link.outgoing;
        let deadline_ms = clock::now_ms() + SILENCE_MAX_MS;
        while !self.is_cancelled.load(Ordering::SeqCst) {
            let now_ms = clock::now_ms();
            if self.next_ack_ms.is_some_and(|due_ms| now_ms >= due_ms) {
                outgoing.request(&[b"REPLCONF", b"ACK", b"0"]);
                self.next_ack_ms = Some(now_ms + ACK_INTERVAL_MS);
            }

            let traffic = outgoing.poll()?;
            if traffic.read > 0 {
                return Ok(());
            }
            if now_ms >= deadline_ms {
                return Err(ErrorKind::TimedOut.into());
            }
            if traffic.is_none() {
                outgoing.wait(WAKE_INTERVAL)?;
            }
        }
        Err(ErrorKind::ConnectionAborted.into())
    }
}

/// A primary repeats SELECT after each snapshot, so the position's database does not matter.
fn parse_full_resync(reply: &str) -> Option<(String, FeedPosition)> {
    let (id, offset) = reply.strip_prefix("+FULLRESYNC ")?.split_once(' ')?;
    let offset = u64::try_from(offset.parse::<i64>().ok()?).ok()?;
    Some((id.to_owned(), FeedPosition { shard: 0, id: short_id(id)?, offset }))
}
