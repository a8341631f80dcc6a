//! Implements `replica-keep-data`, with which a replica refuses the snapshot of a primary that has
//! restarted without its data.
//!
//! The replica checks twice: first the offset in the reply to PSYNC, and then the number of keys
//! announced at the start of the snapshot. In a cluster, it then tries to take over.
//!
//! Quorum mode (a cluster shard with `min-replicas-to-ack`) does not need these heuristics. There,
//! a restarted primary serves no replica until it has won an election, and a member with more data
//! would win instead.
//!
//! If a replica does load a snapshot from another history, it first sets its own files aside.

use cluster::LossCause;
use config::ReplicaKeepData;
use storage::log::LogPosition;

use super::primary_link::PrimaryLink;
use super::{DataState, Replication, ReplicationEnv};

/// A replica assumes data loss if it has over `DATA_LOSS_FACTOR` times as many keys as its primary.
const DATA_LOSS_FACTOR: u64 = 100;

/// Whether this replica is ahead of a primary with this offset, and may replace the primary.
fn can_rescue(offset: u64, env: &ReplicationEnv<'_>) -> bool {
    offset < env.log.end() && env.cluster.is_some()
}

impl Replication {
    /// Returns the link if the data of this replica is protected from a snapshot at `offer`.
    fn protected_from(
        &self,
        offer: &LogPosition,
        env: &ReplicationEnv<'_>,
    ) -> Option<&PrimaryLink> {
        let keeps = match env.config.replica_keep_data {
            _ if env.cluster.as_ref().is_some_and(|cluster| cluster.members().is_quorum_mode()) => {
                false
            }
            ReplicaKeepData::Auto => env.cluster.is_some(),
            ReplicaKeepData::Yes => true,
            ReplicaKeepData::No => false,
        };

        let has_copy = matches!(self.data, DataState::Exact | DataState::Diverged);
        self.link()
            .filter(|link| keeps && has_copy && self.history.id != offer.id && link.has_synced)
    }

    /// Whether the position of a snapshot alone shows that the primary has lost data.
    pub(super) fn refuses_offer(
        &mut self,
        offer: &LogPosition,
        env: &mut ReplicationEnv<'_>,
    ) -> bool {
        let Some(link) = self.protected_from(offer, env) else { return false };

        // If the link was never up, this replica's offset comes from a file and may be outdated.
        // Then only the numbers of keys are compared.
        let was_up = link.down_since_ms.is_some();
        let has_data = env.keyspace.total_keys() > 0 || env.config.min_replicas_to_ack.is_on();
        let refuses = link.refused.as_ref() == Some(&offer.id)
            || (was_up && has_data && can_rescue(offer.offset, env));
        if refuses {
            log::warn!(
                "The primary has restarted without data that this replica has. This replica keeps \
                 its data. If it does not take over, use REPLICAOF NO ONE or CLUSTER FAILOVER \
                 FORCE, or set replica-keep-data to no."
            );
            self.keep_data(offer, false, env);
        }
        refuses
    }

    /// Whether the snapshot at `offer` must be refused because it has far fewer `keys` than this
    /// replica.
    pub(super) fn refuses_keys(
        &mut self,
        offer: &LogPosition,
        keys: u64,
        env: &mut ReplicationEnv<'_>,
    ) -> bool {
        let Some(link) = self.protected_from(offer, env) else { return false };

        // Clients may have deleted the keys while this replica did not run.
        let is_outdated = env.config.replica_keep_data == ReplicaKeepData::Auto
            && link.down_since_ms.is_none()
            && (keys > 0 || offer.offset > env.log.end());
        let refuses = !is_outdated && keys < env.keyspace.total_keys().div_ceil(DATA_LOSS_FACTOR);
        if refuses {
            log::warn!(
                "The primary has restarted with {keys} keys. This replica keeps its data, as \
                 replica-keep-data demands. Make it the primary with REPLICAOF NO ONE or CLUSTER \
                 FAILOVER TAKEOVER, or set replica-keep-data to no"
            );
            self.keep_data(offer, true, env);
        }
        refuses
    }

    /// Call this just before the snapshot at `offer` replaces the data. If the snapshot continues
    /// another history, this replica may have writes that no other node has.
    pub(super) fn preserve_old_history(
        &mut self,
        offer: &LogPosition,
        env: &mut ReplicationEnv<'_>,
    ) {
        if self.history.id == offer.id || env.keyspace.total_keys() == 0 {
            return;
        }

        // Losing the last writes of a replaced primary is normal for asynchronous replication, but
        // here the same primary has gone back in time.
        let is_ahead_of_primary = self.link().is_some_and(|link| {
            let was_up = link.has_synced && link.down_since_ms.is_some();
            link.has_kept_data || (was_up && offer.offset < env.log.end())
        });
        if is_ahead_of_primary
            && let Some(cluster) = &mut env.cluster
            && !cluster.members().is_quorum_mode()
        {
            LossCause::OlderSnapshot.report(cluster, env.now.ms());
        }

        let kept = self.old_history.keep(env.cluster.as_deref(), env.config, env.reclaimer);
        if kept.is_some() && env.cluster.is_some() {
            log::info!(
                "If those files were restored on purpose, they need force-local-data to win."
            );
        }
    }

    /// Acts on a refusal: remembers the primary's replication ID if the loss is serious, and starts
    /// a takeover if this replica is ahead.
    fn keep_data(
        &mut self,
        offer: &LogPosition,
        is_nearly_empty: bool,
        env: &mut ReplicationEnv<'_>,
    ) {
        self.link_mut().expect("only a replica is protected").has_kept_data = true;

        // After a serious loss, later snapshots of this history are refused, too. After a small
        // loss without min-replicas-to-ack, the replica may synchronize again.
        if is_nearly_empty || offer.offset == 0 || env.config.min_replicas_to_ack.is_on() {
            self.link_mut().expect("only a replica is protected").refused = Some(offer.id.clone());
        }

        if can_rescue(offer.offset, env)
            && let Some(cluster) = &mut env.cluster
        {
            cluster.with_role(|role, cx| role.rescue_data(env.now.ms(), cx));
        }
    }
}
