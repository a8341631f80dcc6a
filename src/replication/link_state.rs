//! The state of a replica's link to its primary. Commands, gates and INFO read this state.
//! `replication/primary_link.rs` owns the connection and updates the state. The address of the
//! primary is `config.replicaof`.

use super::DataState;
use crate::config::{ReplicaKeepData, ReplicaOf};
use crate::core::Core;
use crate::keyspace::ExpireMode;
use crate::log::ReplicationId;

/// A replica assumes data loss if it has over `DATA_LOSS_FACTOR` times as many keys as its primary.
const DATA_LOSS_FACTOR: u64 = 100;

/// The longest delay of a full synchronization after repeated failures.
const RETRY_DELAY_S_MAX: u64 = 300;
/// A failure counts as the first one after this time without a failure.
const FAILURE_FORGOTTEN_MS: u64 = 15 * 60 * 1000;
/// The longest description of a failure, in characters.
const FAILURE_CHARS_MAX: usize = 256;

/// A command or a snapshot of the primary that this replica could not use. The cause may last, for
/// example if the primary has a newer version. So repeated failures delay the next attempt.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The reason, as a value for INFO.
    pub words: String,
    /// The time in ms since the epoch.
    pub at_ms: u64,
    /// Whether the replica has synchronized since the failure.
    pub is_mended: bool,
    /// The time until the next attempt, in seconds.
    delay_s: u64,
}

/// The state of the link to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// There is no connection. The node connects again soon.
    #[default]
    Down,
    /// The connection is being established.
    Connecting,
    /// The replica sends its options and its position.
    Handshake,
    /// A snapshot is on its way, or is being loaded.
    Transfer,
    /// The replica follows the stream of commands.
    Up,
}

impl LinkState {
    /// The word that ROLE shows.
    pub fn word(self) -> &'static str {
        match self {
            LinkState::Down => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Transfer => "sync",
            LinkState::Up => "connected",
        }
    }
}

/// The primary of a replica.
#[derive(Clone, Debug, Default)]
pub struct Upstream {
    /// The state of the link.
    pub link: LinkState,
    /// When the primary last sent something, in ms since the epoch.
    pub heard_ms: u64,
    /// When the link was lost, in ms since the epoch. `None` if it is up or was never up.
    pub down_since_ms: Option<u64>,
    /// Size of the snapshot that is being received, if the primary has announced it.
    pub transfer_bytes: Option<u64>,
    /// Bytes of the snapshot that have arrived.
    pub received_bytes: u64,
    /// The database that the stream of commands has selected.
    pub db: usize,
    /// Whether this replica has had the data of this primary.
    pub has_synced: bool,
    /// The offset of the last snapshot that the primary has offered.
    pub offered_offset: u64,
    /// While the link is up: the number of received bytes whose commands have not run yet.
    pub unapplied_bytes: u64,
    /// The new history of a primary that has lost its data. This replica does not accept it
    /// (replica-keep-data).
    pub refused: Option<ReplicationId>,
    /// Whether this node hands its role over. Then the link sends PSYNC FAILOVER.
    /// `Node::takeover_answered` resets this field.
    pub hands_over: bool,
    /// The last failure.
    pub failure: Option<Failure>,
}

impl Upstream {
    /// Notes a failure. Returns the delay of the next attempt in seconds: 0, 2, 4, 8 and so on.
    pub fn note_failure(&mut self, words: &str, now_ms: u64) -> u64 {
        let is_recent = |last: &Failure| now_ms < last.at_ms + FAILURE_FORGOTTEN_MS;
        let last = self.failure.take().filter(is_recent);
        let delay_s = last.map_or(0, |last| (2 * last.delay_s).clamp(2, RETRY_DELAY_S_MAX));
        // Parsers of INFO split a value that contains `=`.
        let printable = |c: char| if c.is_control() || c == '=' { '?' } else { c };
        let words = words.chars().take(FAILURE_CHARS_MAX).map(printable).collect();
        self.failure = Some(Failure { words, at_ms: now_ms, is_mended: false, delay_s });
        delay_s
    }

    /// Whether the last failure still delays the next attempt.
    pub fn is_delayed(&self, now_ms: u64) -> bool {
        let delays = |it: &Failure| (it.at_ms..it.at_ms + 1000 * it.delay_s).contains(&now_ms);
        self.failure.as_ref().is_some_and(|failure| !failure.is_mended && delays(failure))
    }

    /// Notes that this replica has the data of this primary.
    pub fn note_synced(&mut self) {
        (self.has_synced, self.refused) = (true, None);
        self.failure.iter_mut().for_each(|failure| failure.is_mended = true);
    }
}

impl Core {
    /// Makes this node a replica of `primary`, or a primary itself. Commands use the new role at
    /// once. Afterwards, the node changes the connections (`Node::role_changed`).
    pub fn note_primary(&mut self, primary: Option<ReplicaOf>) {
        let failover = self.replication.failover.as_ref();
        let hands_over = failover.is_some_and(|failover| failover.has_begun);
        let old = self.replication.upstream.take();
        // A partial resync continues with the database that the stream has selected.
        let db = old.as_ref().map(|old| old.db).or(self.log.selected_db()).unwrap_or(0);
        let failure = old.and_then(|old| old.failure).map(|old| Failure { delay_s: 0, ..old });
        let upstream = Upstream { db, hands_over, failure, ..Upstream::default() };
        self.replication.upstream = primary.is_some().then_some(upstream);
        self.config.replicaof = primary;
    }

    /// Like `note_primary`, but the primary is the same as before. The data stays a copy of this
    /// primary. The age of the data counts from the loss of the link.
    pub fn note_same_primary(&mut self, primary: ReplicaOf) {
        let upstream = self.replication.upstream.get_or_insert_default();
        if std::mem::take(&mut upstream.link) == LinkState::Up {
            upstream.down_since_ms = Some(upstream.heard_ms);
        }
        self.config.replicaof = Some(primary);
    }

    /// Makes this replica wait for another primary. Returns whether a primary was set.
    pub fn leave_primary(&mut self) -> bool {
        self.config.replicaof.take().is_some()
    }

    /// Whether this node is a replica whose link to the primary is not up.
    pub fn lacks_primary(&self) -> bool {
        let upstream = self.replication.upstream.as_ref();
        upstream.is_some_and(|upstream| upstream.link != LinkState::Up)
    }

    /// Returns the state of the link, if replica-keep-data protects the data of this replica from
    /// snapshots with the replication ID `id`.
    fn protected_from(&self, id: &ReplicationId) -> Option<&Upstream> {
        let keeps = match self.config.replica_keep_data {
            ReplicaKeepData::Auto => self.cluster.is_some(),
            ReplicaKeepData::Yes => true,
            ReplicaKeepData::No => false,
        };
        let replication = &self.replication;
        let has_copy = matches!(replication.data, DataState::Exact | DataState::Diverged);
        let applies = keeps && has_copy && replication.history.id != *id;
        replication.upstream.as_ref().filter(|upstream| applies && upstream.has_synced)
    }

    /// Whether the primary seems to have restarted without its data: its snapshot has far fewer
    /// `keys` than this replica. `id` is the replication ID of the primary.
    pub fn is_data_loss(&self, id: &ReplicationId, keys: u64) -> bool {
        let Some(upstream) = self.protected_from(id) else { return false };
        // Clients may have deleted the keys while this replica did not run.
        let is_outdated = self.config.replica_keep_data == ReplicaKeepData::Auto
            && upstream.down_since_ms.is_none()
            && (keys > 0 || upstream.offered_offset > self.log.end());
        let own: usize = (0..self.keyspace.databases()).map(|db| self.keyspace.dbsize(db)).sum();
        !is_outdated && keys < (own as u64).div_ceil(DATA_LOSS_FACTOR)
    }

    /// Notes that the primary offers a snapshot with this replication ID and offset. Returns
    /// whether the offer alone shows that the primary has lost data.
    pub fn note_offer(&mut self, id: &ReplicationId, offset: u64) -> bool {
        if let Some(upstream) = &mut self.replication.upstream {
            upstream.offered_offset = offset;
        }
        let Some(upstream) = self.protected_from(id) else { return false };
        // If the link was never up, this replica's offset comes from a file and may be outdated. In
        // that case, `is_data_loss` compares the numbers of keys instead.
        let was_up = upstream.down_since_ms.is_some();
        let has_data = self.keyspace.dbsize(0) > 0 || self.config.min_replicas_to_ack > 0;
        upstream.refused.as_ref() == Some(id) || was_up && has_data && self.can_rescue(offset)
    }

    /// Whether this replica is ahead of a primary with this offset, and may replace the primary.
    fn can_rescue(&self, offset: u64) -> bool {
        offset < self.log.end()
            && self.cluster.as_ref().is_some_and(|cluster| cluster.may_rescue_data(offset))
    }

    /// Refuses a snapshot with the replication ID `id`. In a cluster, this replica tries to take
    /// over while it is ahead. `is_nearly_empty` means that the snapshot lacks almost all keys.
    pub fn keep_data(&mut self, id: &ReplicationId, is_nearly_empty: bool) {
        let Some(upstream) = &mut self.replication.upstream else { return };
        let offset = upstream.offered_offset;
        // After a serious loss, later snapshots of this history are refused, too. After a small
        // loss without min-replicas-to-ack, the replica may synchronize again.
        if is_nearly_empty || offset == 0 || self.config.min_replicas_to_ack > 0 {
            upstream.refused = Some(id.clone());
        }
        if self.can_rescue(offset)
            && let Some(cluster) = &mut self.cluster
        {
            cluster.rescue_data(self.now.ms());
        }
    }

    /// Updates what lookups do with expired keys. This depends on pauses, loading, the role and the
    /// configuration. Call this after one of them has changed.
    pub fn settle_expiry(&mut self) {
        let recovers = self.cluster.as_ref().is_some_and(|cluster| cluster.is_recovering());
        let mode = if self.is_loading() {
            ExpireMode::Ignore
        } else if self.clients.pause().mode().is_some() || recovers {
            // The data must not change.
            ExpireMode::Hide
        } else if !self.is_replica() {
            ExpireMode::Remove
        } else if self.config.replica_read_only {
            ExpireMode::Hide
        } else {
            ExpireMode::RemoveOnWrite
        };
        self.keyspace.set_expire_mode(mode);
    }

    /// Updates whether the gates must check the rules of replication. Call this after the role or
    /// the configuration has changed.
    pub fn settle_gates(&mut self) {
        let needs_replicas =
            self.config.min_replicas_to_write > 0 && self.config.min_replicas_max_lag > 0;
        self.replication.restricts =
            self.is_replica() || needs_replicas || self.config.min_replicas_to_ack > 0;
        self.configure_durability();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::core::Now;

    #[test]
    fn a_replica_that_returns_to_its_primary_knows_the_age_of_its_data() {
        let mut core = Core::new(Config::default(), Vec::new(), Now { unix_us: 0 });
        let primary = |port| ReplicaOf { host: b"a".into(), port };
        let age = |core: &Core| core.replication.upstream.as_ref().map(|old| old.down_since_ms);
        core.note_primary(Some(primary(1)));
        if let Some(upstream) = &mut core.replication.upstream {
            (upstream.link, upstream.heard_ms) = (LinkState::Up, 7);
        }
        assert!(core.leave_primary() && !core.leave_primary());
        core.note_same_primary(primary(2));
        assert_eq!(age(&core), Some(Some(7)));
        core.note_primary(Some(primary(3)));
        assert_eq!(age(&core), Some(None));
    }
}
