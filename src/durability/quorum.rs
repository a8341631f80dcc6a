//! Which replicas count for min-replicas-to-write and min-replicas-to-ack, and whether there are
//! enough of them.

use crate::cluster::{Cluster, NodeIndex};
use crate::config::Config;
use crate::replication::{Replication, Session};
use crate::resp::Error;

/// Finds the cluster node of a replica. A replica that runs Redis sends no node ID, so it is
/// recognized by its address.
fn node_of(cluster: &Cluster, replica: &Session) -> Option<NodeIndex> {
    if let Some(id) = &replica.options().node {
        return cluster.nodes.find(id);
    }
    let port = u16::try_from(replica.options().port).ok().filter(|&port| port != 0)?;
    cluster.replicas_of(cluster.myself()).find(|&node| {
        let address = &cluster.nodes[node].address;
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
        self.config.min_replicas_to_ack > 0 && !self.is_replica
    }

    /// Iterates over the replicas that count for min-replicas-to-ack. In a cluster, only members of
    /// the shard count, because other replicas cannot take over.
    fn confirming(&self) -> impl Iterator<Item = &Session> {
        self.replication.online_sessions().enumerate().filter_map(move |(index, replica)| {
            let Some(cluster) = self.cluster else { return Some(replica) };
            let node = node_of(cluster, replica).filter(|&node| cluster.confirms_writes(node))?;
            // A node counts once, even if its broken connection is still open here.
            let mut later = self.replication.online_sessions().skip(index + 1);
            later.all(|other| node_of(cluster, other) != Some(node)).then_some(replica)
        })
    }

    /// Returns the Nth greatest `value` of the replicas, where N is min-replicas-to-ack.
    fn reached_by_quorum(&self, value: fn(&Session) -> u64) -> Option<u64> {
        let mut values: Vec<u64> = self.confirming().map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get((self.config.min_replicas_to_ack as usize).saturating_sub(1)).copied()
    }

    /// Returns the offset of the log up to which enough replicas have all changes.
    pub(super) fn offset(&self) -> u64 {
        self.reached_by_quorum(Session::confirmed).unwrap_or(0)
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

    /// Whether at least min-replicas-to-ack replicas are responding.
    pub(super) fn is_reached(&self) -> bool {
        let wanted = self.config.min_replicas_to_ack as usize;
        wanted == 0 || self.acking_replicas() >= wanted
    }

    /// Returns the error for writes if too few replicas answer.
    pub fn write_error(&self) -> Option<Error> {
        // The winner of a manual failover leaves before this primary learns the result. Meanwhile
        // the pause postpones writes, so that they get a redirection instead of an error.
        if self.cluster.is_some_and(|cluster| cluster.paused_for().is_some()) {
            return None;
        }
        let (config, good) = (self.config, self.good_replicas());
        if config.min_replicas_max_lag > 0 && good < config.min_replicas_to_write as usize {
            return Some(Error::NoReplicas);
        }
        (!self.is_reached()).then(|| {
            let (wanted, good) = (config.min_replicas_to_ack, self.acking_replicas());
            let words = format!(
                "NOREPLICAS Writes need {wanted} replicas (min-replicas-to-ack), and {good} answer."
            );
            Error::Custom(words.into())
        })
    }
}
