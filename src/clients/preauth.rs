//! Limits the memory of unauthenticated connections, including TLS handshakes and cluster bus links
//! from unknown nodes. They share one small budget. Some of them are closed when the budget is
//! exceeded, or to make room within `maxclients`. Their memory never causes keys to be evicted.
//!
//! This file only keeps the accounts and picks the victims. The caller closes the connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base::io::net::socket::ConnectionCost;
use base::limits::{PREAUTH_BYTES_MAX, PREAUTH_BYTES_MIN};
use cluster::LinkId;

/// The budget is `maxmemory / BUDGET_DIVISOR`, clamped to `PREAUTH_BYTES_MIN..=PREAUTH_BYTES_MAX`.
const BUDGET_DIVISOR: u64 = 16;
/// Connections are ranked by their buffered bytes in steps of this size. A normal authentication
/// stays below the first step.
const SIZE_STEP_BYTES: usize = 4096;

/// An unauthenticated connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreAuth {
    /// The client with this event loop token.
    Client(usize),
    /// The TLS handshake at this index in the table of handshakes.
    Handshake(usize),
    /// A link of the cluster bus.
    Link(LinkId),
}

/// A connection's position in the closing order: largest first, and oldest first among equals. A
/// flood therefore pushes out its own connections before a client that is authenticating.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The buffered bytes, in units of [`SIZE_STEP_BYTES`].
    size: Reverse<usize>,
    /// The value of `PreAuthBudget::arrivals` when the connection was first charged.
    arrival: u64,
}

/// Tracks the memory of all unauthenticated connections, and the order in which to close them.
#[derive(Debug, Default)]
pub struct PreAuthBudget {
    /// Each connection with its memory in bytes, in closing order.
    ranked: BTreeMap<Rank, (PreAuth, usize)>,
    /// The sum of the memory in `ranked`.
    bytes: usize,
    /// Counts the calls of `charge`, to give each new connection a later `Rank::arrival`.
    arrivals: u64,
    /// The greatest value of `bytes` in this second, and in the second before.
    peaks: [usize; 2],
    /// The memory of the event loop's tables of connections and handshakes.
    table_bytes: usize,
}

impl PreAuthBudget {
    /// Adds a connection, or updates its memory.
    ///
    /// `rank` is the connection's handle: `None` at first, and set by this call. The caller stores
    /// it with the connection and passes it to later calls of `charge` and `release`.
    pub fn charge(&mut self, rank: &mut Option<Rank>, connection: PreAuth, cost: ConnectionCost) {
        self.arrivals += 1;
        let arrival = rank.map_or(self.arrivals, |rank| rank.arrival);
        self.release(rank);

        let new_rank = Rank { size: Reverse(cost.buffered / SIZE_STEP_BYTES), arrival };
        let bytes = cost.fixed + cost.buffered;
        self.ranked.insert(*rank.insert(new_rank), (connection, bytes));
        self.bytes += bytes;
    }

    /// Removes a connection that has authenticated or closed.
    pub fn release(&mut self, rank: &mut Option<Rank>) {
        if let Some((_, bytes)) = rank.take().and_then(|rank| self.ranked.remove(&rank)) {
            self.bytes -= bytes;
        }
    }

    /// Removes the connection that must be closed first to make room within `maxclients`.
    /// Links of the cluster bus are never chosen.
    pub fn pop_client(&mut self) -> Option<PreAuth> {
        let mut ranked = self.ranked.iter();
        let (&rank, &(connection, _)) =
            ranked.find(|(_, (connection, _))| !matches!(connection, PreAuth::Link(_)))?;
        self.release(&mut Some(rank));
        Some(connection)
    }

    /// Whether a connection must be closed.
    pub fn is_exceeded(&self, maxmemory_bytes: u64) -> bool {
        let budget = match maxmemory_bytes {
            0 => PREAUTH_BYTES_MAX,
            bytes => (bytes / BUDGET_DIVISOR).clamp(PREAUTH_BYTES_MIN, PREAUTH_BYTES_MAX),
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
        // Only a total that is within the budget counts as a peak.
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
