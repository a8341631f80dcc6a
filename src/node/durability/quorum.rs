//! Which replicas count for min-replicas-to-write and min-replicas-to-ack, and whether there are
//! enough of them.

use base::io::clock;
use base::resp::Error;
use cluster::{Cluster, NodeIndex};

use crate::config::Config;
use crate::replication::{Replication, Session};

/// Finds the cluster node of a replica. A replica that runs Redis sends no node ID, so it is
/// recognized by its address.
fn node_of(cluster: &Cluster, replica: &Session) -> Option<NodeIndex> {
    if let Some(id) = &replica.options().node {
        return cluster.nodes().find(id);
    }
    let port = u16::try_from(replica.options().port).ok().filter(|&port| port != 0)?;
    cluster.nodes().replicas_of(cluster.myself()).find(|&node| {
        let address = &cluster.nodes()[node].address;
        [address.port, address.tls_port].contains(&port) && *address.ip == *replica.address()
    })
}

/// The replicas of this node at one moment.
pub struct Quorum<'a> {
    pub config: &'a Config,
    pub replication: &'a Replication,
    pub cluster: Option<&'a Cluster>,
    pub is_replica: bool,
    pub now_ms: u64,
}

impl Quorum<'_> {
    /// Whether replies wait for replicas.
    pub fn is_required(&self) -> bool {
        self.config.min_replicas_to_ack.is_on() && !self.is_replica || self.shard().is_some()
    }

    /// N: `min-replicas-to-ack`, or the greater value that the shard has kept.
    pub fn replicas_to_ack(&self) -> usize {
        self.cluster
            .map_or(self.config.min_replicas_to_ack.least, |it| it.members().replicas_to_ack())
    }

    /// The number of replicas that a change needs.
    fn wanted(&self) -> usize {
        let is_spare = self.cluster.is_some_and(|it| it.members().is_spare());
        if is_spare { 0 } else { self.replicas_to_ack() }
    }

    /// The cluster, if the shard protocol decides about commits.
    pub(super) fn shard(&self) -> Option<&Cluster> {
        self.cluster.filter(|cluster| cluster.members().is_governed())
    }

    /// Iterates over the replicas that count for min-replicas-to-ack. In a cluster, only members of
    /// the shard count, because other replicas cannot take over.
    fn confirming(&self) -> impl Iterator<Item = &Session> {
        self.replication.online_sessions().enumerate().filter_map(move |(index, replica)| {
            let Some(cluster) = self.cluster else { return Some(replica) };
            let node = node_of(cluster, replica)
                .filter(|&node| cluster.members().confirms_writes(node))?;
            // A node counts once, even if its broken connection is still open here.
            let mut later = self.replication.online_sessions().skip(index + 1);
            later.all(|other| node_of(cluster, other) != Some(node)).then_some(replica)
        })
    }

    /// Returns the Nth greatest `value` of the replicas, where N is min-replicas-to-ack.
    fn reached_by_quorum(&self, value: fn(&Session) -> u64) -> Option<u64> {
        let mut values: Vec<u64> = self.confirming().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(self.replicas_to_ack().saturating_sub(1)).copied()
    }

    /// Returns the offset of the log up to which enough replicas have all changes, if it is known.
    pub fn offset(&self) -> Option<u64> {
        let counted = || match self.wanted() {
            0 => u64::MAX,
            _ => self.reached_by_quorum(Session::confirmed).unwrap_or(0),
        };
        let Some(cluster) = self.shard() else { return Some(counted()) };
        let commit = cluster.role().shard().commit_offset()?;
        // A shard gives up its members when a replica of another program joins it.
        let is_ending = cluster.role().shard().members().current.is_empty() && !self.is_replica;
        Some(if is_ending { commit.min(counted()) } else { commit })
    }

    /// Returns the last time that enough replicas responded, or `None` if too few are connected.
    pub(super) fn heard_ms(&self) -> Option<u64> {
        self.reached_by_quorum(Session::heard_ms)
    }

    /// Whether a replica has sent an acknowledgement within min-replicas-max-lag.
    fn is_good(&self, replica: &Session) -> bool {
        let lag_s = u64::from(self.config.min_replicas_max_lag);
        lag_s == 0 || replica.lag_s(self.now_ms) <= lag_s
    }

    /// Returns the number of answering replicas for min-replicas-to-write.
    pub fn good_replicas(&self) -> usize {
        self.replication.online_sessions().filter(|replica| self.is_good(replica)).count()
    }

    /// Returns the number of answering replicas for min-replicas-to-ack.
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
            && self.cluster.is_none_or(|it| it.role().leads() && !it.members().lacks_members())
    }

    /// Returns the error for writes if too few replicas answer for min-replicas-to-ack.
    pub fn ack_error(&self) -> Option<Error> {
        (!self.can_commit()).then(|| {
            let wanted = self.replicas_to_ack();
            let good = self.acking_replicas().min(wanted.saturating_sub(1));
            let words = format!(
                "NOREPLICAS Writes need {wanted} replicas (min-replicas-to-ack), and {good} answer."
            );
            Error::Custom(words.into())
        })
    }
}
