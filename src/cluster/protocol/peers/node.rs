//! An entry of the node table: what this node knows about one node, possibly itself.

use std::net::IpAddr;

use base::format;
use bitflags::bitflags;
use serde::{Deserialize, Serialize};

use crate::protocol::{
    ChangeCount, Epoch, Impairment, LinkId, NodeId, NodeIndex, PeerSoftware, PortChecks,
    Quarantine, SaveUrgency, ShardId, StallReason,
};

/// Pause between two attempts to connect to a node by its host name.
const NAME_PAUSE_MS: u64 = 1000;

bitflags! {
    /// Flags of a node, with the same bits as on the bus (Redis: CLUSTER_NODE_*).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct NodeFlags: u16 {
        const PRIMARY = 1;
        const REPLICA = 1 << 1;
        /// Possibly failing: the node does not answer this node.
        const PFAIL = 1 << 2;
        /// Failed: the node does not answer the majority of primaries.
        const FAIL = 1 << 3;
        const MYSELF = 1 << 4;
        /// In handshake: the node's id is not known yet, and the table contains a temporary id.
        const HANDSHAKE = 1 << 5;
        /// The node's address is not known.
        const NOADDR = 1 << 6;
        /// Each link to the node begins with a MEET until the node answers, because a broken link
        /// may have lost the MEET.
        const MEET = 1 << 7;
        /// Replicas of other shards may migrate to this primary.
        const MIGRATE_TO = 1 << 8;
        /// A replica that never starts a failover.
        const NOFAILOVER = 1 << 9;
        /// Not used here. Later versions of Redis set it on nodes that understand ping extensions.
        const EXTENSIONS = 1 << 10;
        /// Valkey 8 and later set this flag to ask for short headers. Redis does not.
        const VALKEY = 1 << 11;
    }
}

impl NodeFlags {
    /// The flags that are sent to other nodes. They are the flags of Redis 7.2.
    pub const ON_BUS: NodeFlags =
        NodeFlags::all().difference(NodeFlags::EXTENSIONS).difference(NodeFlags::VALKEY);
    /// The flags that a new node gets from gossip.
    pub const FROM_GOSSIP: NodeFlags = NodeFlags::PRIMARY
        .union(NodeFlags::REPLICA)
        .union(NodeFlags::PFAIL)
        .union(NodeFlags::FAIL)
        .union(NodeFlags::MIGRATE_TO)
        .union(NodeFlags::NOFAILOVER);
    pub const FAILING: NodeFlags = NodeFlags::PFAIL.union(NodeFlags::FAIL);
}

/// Where other nodes reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// IP address. May be a host name if the node announces one (cluster-announce-ip). At most
    /// `IP_BYTES_MAX` bytes. Empty if not known.
    #[serde(deserialize_with = "format::line")]
    pub ip: Box<str>,
    /// Port for clients without TLS. 0 if there is none.
    pub port: u16,
    /// Port for clients with TLS. 0 if there is none.
    pub tls_port: u16,
    pub bus_port: u16,
}

/// Addresses that a node announces only for its clients. An empty string or port 0 means that the
/// value is not announced. Redis has none of these.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientEndpoints {
    pub ipv4: Box<str>,
    pub ipv6: Box<str>,
    pub port: u16,
    pub tls_port: u16,
    /// availability-zone
    pub zone: Box<str>,
    /// `sentinel-port` and `sentinel-tls-port`. nodes.conf does not keep them.
    pub sentinel: [u16; 2],
}

/// How a client is connected, which determines the addresses that it is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientTransport {
    pub tls: bool,
    pub ipv6: bool,
}

/// A primary's report that another node does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailureReport {
    pub reporter: NodeId,
    /// Time of the last report.
    pub at_ms: u64,
}

/// The part of a node's entry that is persisted in nodes.conf. It may only be changed through
/// [`super::Nodes::edit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProfile {
    /// A random ID during a handshake.
    pub id: NodeId,
    pub shard: ShardId,
    pub flags: NodeFlags,
    /// The primary of a replica, if known.
    pub replica_of: Option<NodeIndex>,
    /// The config epoch: the version of the node's claim to its slots. A replica has the epoch of
    /// its primary.
    pub config_epoch: Epoch,
    pub address: NodeAddress,
    /// For a node flagged NOADDR, its last address, at which a different node has since answered.
    pub lost_ip: Box<str>,
    /// Announced host name. Empty if there is none.
    pub hostname: Box<str>,
    /// Announced human-readable name. Empty if there is none.
    pub human_name: Box<str>,
    pub for_clients: ClientEndpoints,
}

impl NodeProfile {
    /// How urgently the change from `old` must be saved, or `None` if it needs no save.
    fn urgency(&self, mut old: NodeProfile) -> Option<SaveUrgency> {
        // MEET and MIGRATE_TO are not persisted. As in Redis, a new PFAIL can wait for the next
        // save.
        let ignored = NodeFlags::MEET | NodeFlags::MIGRATE_TO | (self.flags & NodeFlags::PFAIL);
        old.flags = (old.flags - ignored) | (self.flags & ignored);
        if *self == old || self.flags.contains(NodeFlags::HANDSHAKE) {
            return None;
        }

        let must_sync = if self.flags.contains(NodeFlags::MYSELF) {
            (self.id, self.shard, self.replica_of) != (old.id, old.shard, old.replica_of)
        } else {
            // After a restart, the address or the host name may be the only way to reach the node.
            self.hostname != old.hostname
                || (self.address != old.address && !self.address.ip.is_empty())
        };
        let has_new_epoch = self.config_epoch != old.config_epoch;
        Some(if must_sync || has_new_epoch { SaveUrgency::Sync } else { SaveUrgency::Write })
    }
}

/// A node of the cluster. In all timestamps, 0 means never.
#[derive(Clone, Debug)]
pub struct ClusterNode {
    profile: NodeProfile,
    /// Which server the node runs, as far as its packets have shown.
    pub software: PeerSoftware,
    /// The run number of the process that has answered last on the outgoing link. Each process
    /// picks this number at random, so it tells apart two processes with the same node ID.
    pub run: Option<u16>,
    /// A different run number seen since then in packets with this ID, and when it first appeared.
    pub second_run: Option<(u16, u64)>,
    /// Whether the node reports that it started without nodes.conf at its current host and bus port
    /// (see `succession.rs`).
    pub is_at_first_place: bool,
    /// The reason that the node gives for being stalled, that is, unable to commit writes (see
    /// `role/stall.rs`). To judge a node, use [`ClusterNode::health`].
    pub stall: Option<StallReason>,
    /// The lesser problem that the node reports (`role/condition.rs`).
    pub impairment: Option<Impairment>,
    pub quarantine: Quarantine,
    pub port_checks: PortChecks,
    /// The new ID under which the node has returned after the loss of its volume (`succession.rs`).
    pub replaced_by: Option<NodeId>,
    /// Whether the node's software understands the extensions that carry `for_clients`.
    pub knows_client_extensions: bool,
    /// When the node was added to the table.
    pub created_ms: u64,
    /// When the oldest ping without an answer was sent. A failed attempt to connect counts as a
    /// ping. 0 if no ping waits for an answer.
    pub ping_sent_ms: u64,
    pub pong_received_ms: u64,
    /// Time of the last packet of any kind.
    pub data_received_ms: u64,
    /// When the node was last marked as FAIL.
    pub fail_ms: u64,
    /// When this node last voted for a replica of the node.
    pub voted_ms: u64,
    /// The epoch of that vote.
    pub voted_epoch: Epoch,
    /// The replication offset in the node's last packet.
    pub replication_offset: u64,
    /// When that packet arrived.
    pub replication_offset_ms: u64,
    /// When the node was first seen as a primary without a working replica.
    pub orphaned_ms: u64,
    /// Reports that the node does not answer, one per reporter.
    pub failure_reports: Vec<FailureReport>,
    /// The outgoing link, which this node opened.
    pub link: Option<LinkId>,
    /// When this node last tried to open the outgoing link. 0 after a change of the address.
    pub dialed_ms: u64,
    /// When this node last tried to open the outgoing link by host name.
    pub named_ms: u64,
    /// Whether the last attempt to open the outgoing link has failed or has not ended yet.
    pub unreached: bool,
    /// Whether the node's host has refused the last link, because no process listens there.
    pub is_refusing: bool,
    /// The incoming link, which the other node opened.
    pub inbound: Option<LinkId>,
    /// The number of the last heartbeat in which this node sent gossip about the node.
    pub last_in_gossip: u64,
    /// The hash of the slot map in the node's last heartbeat.
    pub map_digest: Option<u64>,
}

impl std::ops::Deref for ClusterNode {
    type Target = NodeProfile;

    #[inline]
    fn deref(&self) -> &NodeProfile {
        &self.profile
    }
}

/// Lets tests tamper with a node's profile.
#[cfg(testing)]
impl std::ops::DerefMut for ClusterNode {
    fn deref_mut(&mut self) -> &mut NodeProfile {
        &mut self.profile
    }
}

impl ClusterNode {
    pub fn new(
        id: NodeId,
        shard: ShardId,
        flags: NodeFlags,
        address: NodeAddress,
        now_ms: u64,
    ) -> Self {
        let profile = NodeProfile {
            id,
            shard,
            flags,
            replica_of: None,
            config_epoch: Epoch(0),
            address,
            lost_ip: Box::default(),
            hostname: Box::default(),
            human_name: Box::default(),
            for_clients: ClientEndpoints::default(),
        };
        ClusterNode {
            profile,
            software: PeerSoftware::default(),
            run: None,
            second_run: None,
            is_at_first_place: false,
            stall: None,
            impairment: None,
            quarantine: Quarantine::default(),
            port_checks: PortChecks::default(),
            replaced_by: None,
            knows_client_extensions: false,
            created_ms: now_ms,
            ping_sent_ms: 0,
            pong_received_ms: 0,
            data_received_ms: 0,
            fail_ms: 0,
            voted_ms: 0,
            voted_epoch: Epoch(0),
            replication_offset: 0,
            replication_offset_ms: 0,
            orphaned_ms: 0,
            failure_reports: Vec::new(),
            link: None,
            dialed_ms: 0,
            named_ms: 0,
            unreached: false,
            is_refusing: false,
            inbound: None,
            last_in_gossip: 0,
            map_digest: None,
        }
    }

    /// Changes the profile, and records the change in `count` if nodes.conf must be saved.
    pub(super) fn edit(&mut self, count: &mut ChangeCount, change: impl FnOnce(&mut NodeProfile)) {
        let old = self.profile.clone();
        change(&mut self.profile);
        if let Some(urgency) = self.profile.urgency(old) {
            count.note(urgency);
        }
    }

    /// Whether the node has *any* of `flags`.
    #[inline]
    pub fn is(&self, flags: NodeFlags) -> bool {
        self.flags.intersects(flags)
    }

    /// The time since the node's last packet or, if there was none, since it was added to the
    /// table.
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.data_received_ms.max(self.created_ms))
    }

    /// The address at which a client reaches the node.
    pub fn client_ip(&self, viewer: ClientTransport) -> &str {
        let announced = if viewer.ipv6 { &self.for_clients.ipv6 } else { &self.for_clients.ipv4 };
        if announced.is_empty() { &self.address.ip } else { announced }
    }

    /// The port at which a client reaches the node, with or without TLS.
    pub fn client_port(&self, tls: bool) -> u16 {
        let (announced, own) = if tls {
            (self.for_clients.tls_port, self.address.tls_port)
        } else {
            (self.for_clients.port, self.address.port)
        };
        if announced != 0 { announced } else { own }
    }

    /// The host for a new link to the node, or `None` if this node must wait. If the node does not
    /// answer, the address and the announced host name are tried in turn: a restarted container has
    /// a new address, but usually the same name. The name is used at most once per `NAME_PAUSE_MS`,
    /// because each attempt needs a DNS lookup.
    pub(super) fn host_to_dial(&self, now_ms: u64) -> Option<&str> {
        let ip = &*self.address.ip;
        let has_ip = ip.parse::<IpAddr>().is_ok();
        let name = if has_ip || ip.is_empty() { &*self.hostname } else { ip };

        let may_use_name =
            self.named_ms == 0 || now_ms.saturating_sub(self.named_ms) >= NAME_PAUSE_MS;
        let is_silent = self.unreached || self.is(NodeFlags::FAILING);
        let ip_has_failed = is_silent && self.dialed_ms > self.named_ms;
        if !name.is_empty() && may_use_name && (ip_has_failed || !has_ip) {
            return Some(name);
        }
        has_ip.then_some(ip)
    }

    /// Notes a ping, unless an older ping still waits for its answer. A failed attempt to connect
    /// counts as a ping, so that a node that refuses all links is marked as failing.
    pub(super) fn note_ping(&mut self, began_ms: u64) {
        if self.ping_sent_ms == 0 {
            self.ping_sent_ms = began_ms;
        }
    }

    /// Replaces the failure report of `reporter` with one at `at_ms`, or with none. Returns whether
    /// there was a report (Redis: clusterNodeAddFailureReport, clusterNodeDelFailureReport).
    pub(crate) fn set_failure_report(&mut self, reporter: NodeId, at_ms: Option<u64>) -> bool {
        let reports = &mut self.failure_reports;
        let old = reports.iter().position(|report| report.reporter == reporter);
        if let Some(at_ms) = at_ms {
            reports.push(FailureReport { reporter, at_ms });
        }
        if let Some(index) = old {
            reports.swap_remove(index);
        }
        old.is_some()
    }

    #[inline]
    pub fn is_primary(&self) -> bool {
        self.is(NodeFlags::PRIMARY)
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is(NodeFlags::REPLICA)
    }

    #[inline]
    pub fn in_handshake(&self) -> bool {
        self.is(NodeFlags::HANDSHAKE)
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.is(NodeFlags::FAIL)
    }
}
