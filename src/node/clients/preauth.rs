//! The memory of connections that have not logged in, including TLS handshakes and the links of
//! strangers on the cluster bus. They share one small budget. The node closes such connections
//! while they exceed the budget or `maxclients`. It never evicts keys because of their memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::io::net::socket::Cost;
use base::limits::{PREAUTH_BYTES_MAX, PREAUTH_BYTES_MIN};
use cluster::LinkId;

/// The budget is `maxmemory / BUDGET_PART`, within its fixed limits.
const BUDGET_PART: u64 = 16;
/// Connections are compared by their buffered bytes in steps of this size. A normal login stays
/// below the first step.
const SIZE_STEP_BYTES: usize = 4096;

/// A connection that has not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreAuth {
    /// The client with this token.
    Client(usize),
    /// The TLS handshake in this slot.
    Handshake(usize),
    /// A link of the cluster bus.
    Link(LinkId),
}

/// The place of a connection in the order of closing: the largest first, and among equals the
/// oldest. So a flood pushes out its own connections before a client that is logging in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    size: Reverse<usize>,
    arrival: u64,
}

#[derive(Debug, Default)]
pub struct PreAuthBudget {
    /// Each connection with its memory.
    ranked: BTreeMap<Rank, (PreAuth, usize)>,
    /// The sum of the memory in `ranked`.
    bytes: usize,
    arrivals: u64,
    /// The greatest value of `bytes` in this second, and in the second before.
    peaks: [usize; 2],
    table_bytes: usize,
}

impl PreAuthBudget {
    /// Adds a connection, or updates its memory. The connection keeps `rank` for later calls.
    pub fn charge(&mut self, rank: &mut Option<Rank>, connection: PreAuth, cost: Cost) {
        self.arrivals += 1;
        let arrival = rank.map_or(self.arrivals, |rank| rank.arrival);
        self.release(rank);
        let new = Rank { size: Reverse(cost.buffered / SIZE_STEP_BYTES), arrival };
        let bytes = cost.fixed + cost.buffered;
        self.ranked.insert(*rank.insert(new), (connection, bytes));
        self.bytes += bytes;
    }

    /// Removes a connection that has logged in or has ended.
    pub fn release(&mut self, rank: &mut Option<Rank>) {
        if let Some((_, bytes)) = rank.take().and_then(|rank| self.ranked.remove(&rank)) {
            self.bytes -= bytes;
        }
    }

    /// Removes the connection that must be closed first to make room within `maxclients`.
    pub fn pop_client(&mut self) -> Option<PreAuth> {
        let mut ranked = self.ranked.iter();
        let (&rank, &(connection, _)) = ranked.find(|(_, it)| !matches!(it.0, PreAuth::Link(_)))?;
        self.release(&mut Some(rank));
        Some(connection)
    }

    /// Whether a connection must be closed.
    pub fn is_exceeded(&self, maxmemory_bytes: u64) -> bool {
        let budget = match maxmemory_bytes {
            0 => PREAUTH_BYTES_MAX,
            bytes => (bytes / BUDGET_PART).clamp(PREAUTH_BYTES_MIN, PREAUTH_BYTES_MAX),
        };
        self.bytes as u64 > budget
    }

    /// Removes the connection that must be closed first, while the budget is exceeded. After each
    /// `charge`, the caller closes connections until the result is `None`.
    pub fn pop_excess(&mut self, maxmemory_bytes: u64) -> Option<PreAuth> {
        if self.is_exceeded(maxmemory_bytes) {
            let (_, (connection, bytes)) = self.ranked.pop_first()?;
            self.bytes -= bytes;
            return Some(connection);
        }
        self.peaks[0] = self.peaks[0].max(self.bytes);
        None
    }

    /// Returns the memory that eviction must ignore. The result follows a decrease only after a
    /// second, because the samples of a container's memory lag behind.
    #[inline]
    pub fn uncounted_bytes(&self) -> usize {
        self.peaks[0].max(self.peaks[1]) + self.table_bytes
    }

    /// Sets the size of the tables that grow with new connections.
    pub fn set_table_bytes(&mut self, bytes: usize) {
        self.table_bytes = bytes;
    }

    /// Forgets the oldest peak. The cron calls this once per second.
    pub fn age_peaks(&mut self) {
        self.peaks = [self.bytes, self.peaks[0]];
    }
}
