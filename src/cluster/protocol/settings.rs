//! Settings of the cluster. The core sets them from the directives, at the start and after each
//! change.

use consensus::shard::{Acks, Timing};

use super::{Deployment, ForClients};

/// The kind of host in redirects and in CLUSTER SLOTS (cluster-preferred-endpoint-type).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointType {
    #[default]
    Ip,
    Hostname,
    /// No host: clients use the host that they are connected to.
    Unknown,
}

/// One entry of `cluster-seeds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    pub host: Box<str>,
    pub bus_port: u16,
}

/// Directives that the cluster uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// failover-group: the cluster is one shard, which clients see as a standalone server.
    pub group: Option<Box<str>>,
    /// cluster-name
    pub deployment: Deployment,
    /// cluster-seeds
    pub seeds: Vec<Seed>,
    pub node_timeout_ms: u64,
    /// cluster-ping-interval: a node is pinged after this time of silence. 0 means half the node
    /// timeout.
    pub ping_interval_ms: u64,
    /// A heartbeat has gossip about this percentage of all nodes.
    pub gossip_percent: usize,
    /// cluster-blacklist-ttl: how long gossip cannot bring back a forgotten node.
    pub forget_seconds: u64,
    /// The time limit of a manual failover.
    pub manual_failover_ms: u64,
    pub require_full_coverage: bool,
    pub allow_reads_when_down: bool,
    pub allow_pubsubshard_when_down: bool,
    pub replica_no_failover: bool,
    /// A replica may replace its primary only if it has heard from the primary within this time.
    /// Derived from cluster-replica-validity-factor. `None` means no limit.
    pub replica_age_ms_max: Option<u64>,
    /// min-replicas-to-ack: how many replicas must have a write before its reply is sent. 0 means
    /// that replies do not wait. [`super::Members::replicas_to_ack`] counts for the shard.
    pub replicas_to_ack: Acks,
    pub replica_keeps_data: bool,
    pub migration_barrier: usize,
    pub allow_replica_migration: bool,
    /// cluster-link-sendbuf-limit in bytes. 0 means no limit.
    pub link_send_buffer_bytes_max: usize,
    pub preferred_endpoint: EndpointType,
    pub announce_ip: Option<Box<str>>,
    /// cluster-announce-hostname. Empty if not set.
    pub hostname: Box<str>,
    /// cluster-announce-human-nodename. Empty if not set.
    pub human_name: Box<str>,
    pub for_clients: ForClients,
    /// The announced port for clients: cluster-announce-port, or by default the port that the node
    /// listens on.
    pub port: u16,
    /// The announced TLS port for clients. 0 if there is none.
    pub tls_port: u16,
    /// tls-replication: replicas connect to the TLS port of their primary.
    pub tls_replication: bool,
    /// The announced bus port: cluster-announce-bus-port, or by default the port that the node
    /// listens on.
    pub bus_port: u16,
}

/// Shortest pause between two votes for replicas of the same primary. In this time, the candidate
/// and the voters write nodes.conf to the disk.
const VOTE_PAUSE_MS_MIN: u64 = 1000;

/// The time limit of an election is two node timeouts, and at least this long.
const ELECTION_MS_MIN: u64 = 2000;

impl Settings {
    #[inline]
    pub fn is_group(&self) -> bool {
        self.group.is_some()
    }

    /// Whether `cluster-seeds` is set. The autopilot then decides the roles of the nodes.
    pub fn has_seeds(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// The pause between two votes for replicas of the same primary. In this time, the winner of an
    /// election tells all nodes that it is the new primary. Redis waits four times as long. With
    /// the shorter pause, the next election after split votes begins sooner.
    pub(super) fn vote_pause_ms(&self) -> u64 {
        (self.node_timeout_ms / 2).max(VOTE_PAUSE_MS_MIN)
    }

    pub(super) fn election_ms(&self) -> u64 {
        self.node_timeout_ms.saturating_mul(2).max(ELECTION_MS_MIN)
    }

    pub fn timing(&self) -> Timing {
        Timing::new(self.node_timeout_ms)
    }
}
