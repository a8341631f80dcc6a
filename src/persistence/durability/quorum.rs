//! Decides which replicas count toward `min-replicas-to-write` and `min-replicas-to-ack`, and
//! whether there are enough of them.
//!
//! With `min-replicas-to-ack`, a change is *committed* once enough replicas have confirmed it. A
//! cluster shard that uses this setting is in *quorum mode*: its *members*, the nodes that may be
//! elected primary, run a consensus protocol that decides the commit offset. Outside quorum mode,
//! this file computes that offset from the replicas' acknowledgements.

use base::io::clock;
use base::resp::Error;
use cluster::{Cluster, NodeIndex};
use config::Config;

use crate::replication::{ReplicaSession, Replication};

/// Finds the cluster node of a replica. A replica that runs Redis sends no node ID, so it is
/// recognized by its address.
fn node_of(cluster: &Cluster, replica: &ReplicaSession) -> Option<NodeIndex> {
    if !replica.options().is_node_user {
        return None;
    }
    if let Some(id) = &replica.options().node {
        return cluster.nodes().find(id);
    }

    let port = u16::try_from(replica.options().port).ok().filter(|&port| port != 0)?;
    cluster.nodes().replicas_of(cluster.myself()).find(|&node| {
        let address = &cluster.nodes()[node].address;
        [address.port, address.tls_port].contains(&port) && *address.ip == *replica.address()
    })
}

/// A view of this node's replicas at one moment.
pub struct Quorum<'a> {
    pub config: &'a Config,
    pub replication: &'a Replication,
    pub cluster: Option<&'a Cluster>,
    pub is_replica: bool,
    pub now_ms: u64,
}

impl Quorum<'_> {
    /// Whether replies wait for replicas.
    #[inline]
    pub fn is_required(&self) -> bool {
        (self.config.min_replicas_to_ack.is_on() && !self.is_replica) || self.shard().is_some()
    }

    /// The effective `min-replicas-to-ack`. A shard may keep a greater value than is configured.
    pub fn replicas_to_ack(&self) -> usize {
        self.cluster.map_or(self.config.min_replicas_to_ack.least, |cluster| {
            cluster.members().replicas_to_ack()
        })
    }

    /// The number of replicas that must confirm a change. A spare, which is a standby node that
    /// serves no slots, needs none.
    fn wanted(&self) -> usize {
        let is_spare = self.cluster.is_some_and(|cluster| cluster.members().is_spare());
        if is_spare { 0 } else { self.replicas_to_ack() }
    }

    /// Returns the cluster if the node is in quorum mode, where the shard protocol decides commits.
    pub(super) fn shard(&self) -> Option<&Cluster> {
        self.cluster.filter(|cluster| cluster.members().is_quorum_mode())
    }

    /// Iterates over the replicas that count for min-replicas-to-ack. In a cluster, only members of
    /// the shard count, because other replicas cannot take over.
    fn confirming(&self) -> impl Iterator<Item = &ReplicaSession> {
        self.replication.online_sessions().enumerate().filter_map(move |(index, replica)| {
            let Some(cluster) = self.cluster else { return Some(replica) };
            let node = node_of(cluster, replica)
                .filter(|&node| cluster.members().confirms_writes(node))?;

            // Count each node once, even if an older, broken connection is still open here.
            let mut later = self.replication.online_sessions().skip(index + 1);
            let is_newest = later.all(|other| node_of(cluster, other) != Some(node));
            is_newest.then_some(replica)
        })
    }

    /// Returns the Nth greatest `value` of the replicas, where N is min-replicas-to-ack.
    fn reached_by_quorum(&self, value: fn(&ReplicaSession) -> u64) -> Option<u64> {
        let mut values: Vec<u64> = self.confirming().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(self.replicas_to_ack().saturating_sub(1)).copied()
    }

    /// Returns the log offset up to which enough replicas have every change, if it is known.
    pub fn offset(&self) -> Option<u64> {
        let confirmed_by_replicas = || match self.wanted() {
            0 => u64::MAX,
            _ => self.reached_by_quorum(ReplicaSession::confirmed).unwrap_or(0),
        };

        let Some(cluster) = self.shard() else { return Some(confirmed_by_replicas()) };
        let commit = cluster.role().shard().commit_offset()?;
        // A shard leaves quorum mode when a Redis or Valkey replica joins it. Its member list is
        // then empty and requires no confirmations, so the primary counts them itself.
        let is_ending = cluster.role().shard().members().current.is_empty() && !self.is_replica;
        Some(if is_ending { commit.min(confirmed_by_replicas()) } else { commit })
    }

    /// Returns the last time that enough replicas responded, or `None` if too few are connected.
    pub(super) fn heard_ms(&self) -> Option<u64> {
        self.reached_by_quorum(ReplicaSession::heard_ms)
    }

    /// Whether a replica has sent an acknowledgement within min-replicas-max-lag.
    fn is_good(&self, replica: &ReplicaSession) -> bool {
        let lag_s = u64::from(self.config.min_replicas_max_lag);
        lag_s == 0 || replica.lag_s(self.now_ms) <= lag_s
    }

    /// Returns the number of responsive replicas that count toward `min-replicas-to-write`.
    pub fn good_replicas(&self) -> usize {
        self.replication.online_sessions().filter(|replica| self.is_good(replica)).count()
    }

    /// Returns the number of responsive replicas that count toward `min-replicas-to-ack`.
    pub fn acking_replicas(&self) -> usize {
        self.confirming().filter(|replica| self.is_good(replica)).count()
    }

    /// Whether at least min-replicas-to-ack replicas are responding. On a replica, whether the
    /// primary is.
    pub fn is_reached(&self) -> bool {
        let wanted = self.wanted();
        match self.shard() {
            Some(cluster) if self.is_replica => cluster.members().hears_primary(clock::now_ms()),
            _ => wanted == 0 || self.acking_replicas() >= wanted,
        }
    }

    /// Returns the error for writes if too few replicas answer for min-replicas-to-write.
    pub fn write_error(&self) -> Option<Error> {
        let Config { min_replicas_max_lag, min_replicas_to_write, .. } = *self.config;
        let is_short =
            min_replicas_max_lag > 0 && self.good_replicas() < min_replicas_to_write as usize;
        is_short.then_some(Error::NoReplicas)
    }

    /// Whether a primary has enough replicas for min-replicas-to-ack.
    pub(super) fn can_commit(&self) -> bool {
        self.is_reached()
            && self
                .cluster
                .is_none_or(|cluster| cluster.role().leads() && !cluster.members().lacks_members())
    }

    /// Returns the error for writes if too few replicas answer for min-replicas-to-ack.
    pub fn ack_error(&self) -> Option<Error> {
        if self.can_commit() {
            return None;
        }

        let wanted = self.replicas_to_ack();
        let good = self.acking_replicas().min(wanted.saturating_sub(1));
        let message = format!(
            "NOREPLICAS Writes need {wanted} replicas (min-replicas-to-ack), and {good} answer."
        );
        Some(Error::Custom(message.into()))
    }
}
