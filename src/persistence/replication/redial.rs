//! Fast reconnection to the primary in a cluster.
//!
//! Once the network has recovered, a replica should be back within the node timeout. `repl-timeout`
//! is too long for that, because writes may be waiting for the replica.
//!
//! Silence alone proves nothing, since the primary may be idle, paused, loading or busy. Its
//! kernel, however, acknowledges TCP segments in all of these states. The replica therefore has its
//! own kernel drop the connection when segments (its REPLCONF ACKs, or else keepalive probes) stay
//! unacknowledged. This detects a partition in either direction, and also works with a Redis
//! primary. The replica sends no probes of its own before a snapshot, because Redis delays the
//! snapshot until its replica is quiet.

use std::time::Duration;

use cluster::Cluster;

use super::primary_link::{LinkState, PrimaryLink};
use super::{AckReason, Replication, ReplicationAction, ReplicationEnv};

/// The time that TCP needs to retransmit a lost segment and receive its acknowledgement.
const DELIVERY_MS_MIN: u64 = 400;
/// The timeout of an attempt doubles after each interruption, at most this many times.
const DOUBLINGS_MAX: u32 = 8;
/// The interval of the regular cron that sends heartbeats and reconnects, as in Redis.
const LINK_CRON_MS: u64 = 1000;

/// The history of a link's connection attempts.
#[derive(Default)]
pub(super) struct Redial {
    /// Whether the last handshake has failed for a reason that often ends within milliseconds.
    pub(super) is_urgent: bool,
    /// When the last attempt that was logged at the normal level began.
    logged_ms: u64,
    /// The number of attempts that have lost their connection after PSYNC, since the last success.
    pub(super) interruptions: u32,
    /// The connection's current *delivery timeout*: how long a TCP segment may stay unacknowledged
    /// before the kernel drops the connection.
    timeout: Option<Duration>,
    /// When [`Replication::redial_cron`] last sent an extra heartbeat.
    heartbeat_ms: u64,
}

impl Redial {
    /// Notes a new attempt, and returns the delivery timeout for its connection. The timeout grows
    /// with each interruption, so that a long full sync finishes even if the network often stalls.
    pub(super) fn begin(&mut self, is_quiet: bool, env: &ReplicationEnv<'_>) -> Option<Duration> {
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

/// Whether the cluster bus has received a packet from this node's primary within the node timeout.
fn hears_primary(cluster: &Cluster, now_ms: u64) -> bool {
    let heard_ms = cluster.me().replica_of.map_or(0, |node| cluster.nodes()[node].data_received_ms);
    now_ms.saturating_sub(heard_ms) <= cluster.settings().node_timeout_ms
}

impl Replication {
    /// Performs the checks that, in a cluster, cannot wait for [`Replication::link_cron`]. Runs on
    /// every cron tick.
    pub fn redial_cron(&mut self, env: &mut ReplicationEnv<'_>) {
        let (Some(cluster), Some(link)) = (env.cluster.as_deref(), self.link_mut()) else { return };
        let now_ms = env.now.ms();
        let timeout = delivery_timeout(cluster);
        let PrimaryLink { state, redial, heard_ms, .. } = link;
        let since = |time_ms: u64| Duration::from_millis(now_ms.saturating_sub(time_ms));
        let is_quiet = now_ms.saturating_sub(redial.logged_ms) < LINK_CRON_MS;

        match state {
            LinkState::Down if redial.is_urgent && hears_primary(cluster, now_ms) => {
                self.dial(is_quiet, env);
            }
            // Start over, because the kernel retransmits a lost SYN only after a second, with
            // backoff.
            LinkState::Handshake(handshake)
                if handshake.is_dialing() && since(*heard_ms) > timeout =>
            {
                log::log!(handshake.level(log::Level::Warn), "Timeout connecting to the MASTER...");
                self.disconnect(env);
                self.dial(is_quiet, env);
            }
            LinkState::Up { client, .. } => {
                if redial.timeout.replace(timeout) != Some(timeout) {
                    env.actions.push(ReplicationAction::SetDeliveryTimeout(*client, timeout));
                }

                // With a short node timeout, one heartbeat per second detects a partition too late.
                let interval = timeout / 2;
                if interval < Duration::from_millis(LINK_CRON_MS)
                    && since(redial.heartbeat_ms) >= interval
                {
                    redial.heartbeat_ms = now_ms;
                    self.acknowledge(AckReason::Heartbeat, env);
                }
            }
            LinkState::Down
            | LinkState::Handshake(_)
            | LinkState::FullSync { .. }
            | LinkState::Loading { .. } => {}
        }
    }
}
