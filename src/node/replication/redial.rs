//! In a cluster, the node timeout bounds how long a replica stays without its primary after the
//! network works again. `repl-timeout` is too long for that, because writes may wait for the
//! replica.
//!
//! Silence alone proves nothing: the primary may be idle, paused, loading or busy. But its kernel
//! acknowledges TCP segments in all these states. So the replica lets its own kernel end a
//! connection whose segments stay unacknowledged. These segments are the replica's REPLCONF ACK,
//! or else keepalive probes. A cut in either direction ends the link in this way, and the primary
//! may run Redis. The replica sends no probes of its own before a snapshot, because Redis delays
//! the snapshot until its replica is quiet.

use std::time::Duration;

use cluster::Cluster;

use super::primary_link::{PrimaryLink, State};
use super::{AckReason, Action, Env, Replication};

/// TCP needs this time to send a lost segment again and to get the acknowledgement.
const DELIVERY_MS_MIN: u64 = 400;
/// The timeout of an attempt doubles after each interruption, at most this many times.
const DOUBLINGS_MAX: u32 = 8;
/// The interval of the cron that sends heartbeats and connects again, as in Redis.
const LINK_CRON_MS: u64 = 1000;

/// What a link remembers about its attempts.
#[derive(Default)]
pub(super) struct Redial {
    /// Whether the last handshake has failed for a reason that often ends within milliseconds.
    pub(super) is_urgent: bool,
    /// The start of the last attempt that the server log shows.
    logged_ms: u64,
    /// The number of attempts that have lost their connection after PSYNC, since the last success.
    pub(super) interruptions: u32,
    /// The delivery timeout that the connection has.
    timeout: Option<Duration>,
    heartbeat_ms: u64,
}

impl Redial {
    /// Notes a new attempt, and returns the delivery timeout for its connection. The timeout grows
    /// with the interruptions, so that a long full sync ends even if the network often stalls.
    pub(super) fn begin(&mut self, is_quiet: bool, env: &Env<'_>) -> Option<Duration> {
        let factor = 1 << self.interruptions.min(DOUBLINGS_MAX);
        self.timeout = env.cluster.as_deref().map(|cluster| delivery_timeout(cluster) * factor);
        self.is_urgent = false;
        if !is_quiet {
            self.logged_ms = env.now.ms();
        }
        self.timeout
    }

    pub(super) fn note_interruption(&mut self) {
        self.interruptions = self.interruptions.saturating_add(1);
    }
}

/// How long a segment to the primary may stay unacknowledged. The rest of the node timeout is for
/// the next heartbeat and for the new connection.
fn delivery_timeout(cluster: &Cluster) -> Duration {
    Duration::from_millis((cluster.settings().node_timeout_ms / 2).max(DELIVERY_MS_MIN))
}

/// Whether the bus has had a packet of this node's primary within the node timeout.
fn hears_primary(cluster: &Cluster, now_ms: u64) -> bool {
    let heard_ms = cluster.me().replica_of.map_or(0, |node| cluster.nodes()[node].data_received_ms);
    now_ms.saturating_sub(heard_ms) <= cluster.settings().node_timeout_ms
}

impl Replication {
    /// Does what cannot wait for [`Replication::link_cron`] in a cluster. Runs in each cron.
    pub fn redial_cron(&mut self, env: &mut Env<'_>) {
        let (Some(cluster), Some(link)) = (env.cluster.as_deref(), self.link_mut()) else { return };
        let (now_ms, timeout) = (env.now.ms(), delivery_timeout(cluster));
        let PrimaryLink { state, redial, heard_ms, .. } = link;
        let since = |time_ms: u64| Duration::from_millis(now_ms.saturating_sub(time_ms));
        let is_quiet = now_ms.saturating_sub(redial.logged_ms) < LINK_CRON_MS;
        match state {
            State::Down if redial.is_urgent && hears_primary(cluster, now_ms) => {
                self.dial(is_quiet, env);
            }
            // The kernel repeats a lost SYN only after a second, and then ever more slowly.
            State::Handshake(handshake) if handshake.is_dialing() && since(*heard_ms) > timeout => {
                log::log!(handshake.level(log::Level::Warn), "Timeout connecting to the MASTER...");
                self.disconnect(env);
                self.dial(is_quiet, env);
            }
            State::Up { client, .. } => {
                if redial.timeout.replace(timeout) != Some(timeout) {
                    env.actions.push(Action::SetDeliveryTimeout(*client, timeout));
                }
                // With a short node timeout, one heartbeat per second finds a cut too late.
                let interval = timeout / 2;
                if interval < Duration::from_millis(LINK_CRON_MS)
                    && since(redial.heartbeat_ms) >= interval
                {
                    redial.heartbeat_ms = now_ms;
                    self.acknowledge(AckReason::Heartbeat, env);
                }
            }
            State::Down | State::Handshake(_) | State::FullSync { .. } | State::Loading { .. } => {}
        }
    }
}
