//! Protects confirmed writes when a primary restarts. Applies only to a primary with slots, and
//! only with both `min-replicas-to-ack` and `replica-keep-data`.
//!
//! The files of a primary may lack writes that its replicas have. So the restarted primary asks
//! each replica for its offset. The primary waits until all have answered and none is ahead of it.
//! Meanwhile the primary serves neither clients nor replicas. A replica with more data takes over,
//! after all other replicas have agreed (`consent`).
//!
//! All replicas must answer, for two reasons. A replica that answers may have lost writes in a
//! restart, too. And a late answer is useless: once the primary accepts new writes, offsets no
//! longer show which node has more data.

use std::collections::BTreeMap;

use super::wire::{Header, MessageFlags};
use super::{Cluster, Env, Node, NodeId, NodeIndex, Todo, all_slots};

/// Number of cron runs between two heartbeats of a waiting primary to its replicas.
const REMIND_TICKS: u64 = 5;
/// Shortest time between two warnings about a shard that cannot serve.
const WARNING_MS: u64 = 10_000;
/// Number of cron runs before a waiting primary warns. Working replicas answer sooner.
const QUIET_TICKS: u64 = 20;

/// The state of a restarted primary while it waits for its replicas.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The replication offset of the loaded files. `None` during the load.
    offset: Option<u64>,
    /// The offset and the flags in the last heartbeat of each node.
    reports: BTreeMap<NodeId, (u64, MessageFlags)>,
}

impl Cluster {
    /// Whether this restarted primary still waits for its replicas. The primary may lack confirmed
    /// writes, so replicas must not copy its data yet.
    pub fn is_recovering(&self) -> bool {
        self.run.recovery.is_some()
    }

    /// Call this when the node has loaded its files. `offset` is the replication offset in them.
    pub fn note_loaded(&mut self, offset: u64) {
        if let Some(recovery) = &mut self.run.recovery {
            recovery.offset.get_or_insert(offset);
        }
    }

    /// Notes that this node has started with the nodes.conf of an earlier run.
    pub(super) fn note_restart(&mut self) {
        self.run.recovery = self.needs_recovery().then(Recovery::default);
        self.run.catch_up_offset = self.me().is_replica().then_some(u64::MAX);
        let primary = self.me().replica_of.filter(|_| !self.consent.lacks_copy);
        self.run.followed_id = primary.map(|primary| self.nodes[primary].id);
    }

    fn needs_recovery(&self) -> bool {
        let is_wanted = self.settings.replicas_to_ack > 0 && self.settings.replica_keeps_data;
        is_wanted && self.me().is_primary() && self.slots.count_of(self.myself) > 0
    }

    /// The offset in the packets of a waiting primary. This is the offset in the loaded files. The
    /// offset of the log may be greater, because expired keys are logged as deletions during the
    /// load.
    pub(super) fn loaded_offset(&self) -> Option<u64> {
        self.run.recovery.as_ref()?.offset
    }

    /// The flags that tell other nodes what the offset of this node means.
    pub(super) fn recovery_flags(&self) -> MessageFlags {
        let mut flags = MessageFlags::empty();
        if self.settings.replicas_to_ack > 0 {
            flags.set(MessageFlags::RECOVERY, self.loaded_offset().is_some());
            flags.set(MessageFlags::LOADING, self.run.is_loading);
            flags.set(MessageFlags::FOREIGN_DATA, self.consent.lacks_copy);
        }
        flags
    }

    /// Compares the data of this node with the data of the sender of a heartbeat.
    pub(super) fn compare_data(&mut self, sender: NodeIndex, header: &Header, env: Env) {
        if let Some(recovery) = &mut self.run.recovery {
            recovery.reports.insert(header.sender, (header.offset, header.message_flags));
        } else if self.me().replica_of == Some(sender) {
            if let Some(offset) = &mut self.run.catch_up_offset
                && !header.message_flags.contains(MessageFlags::LOADING)
            {
                *offset = header.offset.min(*offset);
            }
            let is_ahead = header.message_flags.contains(MessageFlags::RECOVERY)
                && env.copied.offset > header.offset
                && self.has_data_of(sender, env);
            self.set_ahead_until(is_ahead.then(|| env.now_ms.saturating_add(self.election_ms())));
        }
    }

    /// Whether this replica's data came from `primary`, even if the data is out of date. Old files
    /// may contain the keys of another shard.
    pub(super) fn has_data_of(&self, primary: NodeIndex, env: Env) -> bool {
        let is_copied =
            |slot| self.slots.owner(slot) == Some(primary) && env.keys.keys_in_slot(slot) > 0;
        !self.consent.lacks_copy
            && !env.copied.is_loading
            && (env.copied.age_ms.is_some() || env.keys.is_empty() || all_slots().any(is_copied))
    }

    /// Whether this replica has more data than its waiting primary.
    pub(super) fn is_ahead(&self) -> bool {
        self.run.ahead_until_ms.is_some()
    }

    /// Marks this replica as ahead of its primary until `until_ms`. `None` removes the mark.
    pub(super) fn set_ahead_until(&mut self, until_ms: Option<u64>) {
        if until_ms.is_some() && !self.is_ahead() {
            log::warn!("The primary has restarted without data that this replica has.");
        }
        if until_ms.is_some() != self.is_ahead() && !self.is_successor() {
            // Other replicas use different rules for a candidate that is ahead of its primary. So
            // their earlier answers no longer count.
            self.run.election = None;
            self.mark(Todo::FAILOVER);
        }
        self.run.ahead_until_ms = until_ms;
    }

    /// Ends the wait of a restarted primary when `awaited_node` finds no node, or when recovery no
    /// longer applies. Otherwise asks the replicas again from time to time. Called by `cron`.
    pub(super) fn continue_recovery(&mut self, now_ms: u64) {
        let Some(offset) = self.loaded_offset() else { return };
        let Some((id, why)) = self.awaited_node(offset).filter(|_| self.needs_recovery()) else {
            self.run.recovery = None;
            // `takeover_offset` marks where this node's own writes as a primary begin. If the
            // loaded data ends earlier, these writes now begin at `offset`.
            self.consent.takeover_offset = self.consent.takeover_offset.min(offset);
            self.mark(Todo::SAVE);
            return self.inform_replicas(self.myself, now_ms);
        };
        if self.run.ticks.is_multiple_of(REMIND_TICKS) {
            self.compare_offsets(self.myself, now_ms);
        }
        if self.run.ticks >= QUIET_TICKS && self.is_warning_due(now_ms) {
            log::warn!(
                "This primary has restarted and does not serve, because node {id} {why} \
                 (min-replicas-to-ack). To use the data of that node, send CLUSTER FAILOVER FORCE \
                 to it. To serve without that data, set replica-keep-data to no in this shard."
            );
        }
    }

    /// Returns a node that this primary must wait for, and the reason. Such a node may have more
    /// data. `own` is the offset of this primary.
    fn awaited_node(&self, own: u64) -> Option<(NodeId, &'static str)> {
        let reports = &self.run.recovery.as_ref()?.reports;
        // Only replicas of this primary have comparable offsets. But if this primary has lost data
        // from before its takeover, any node of the shard may have that data.
        let asks_shard = own == 0 || own < self.consent.takeover_offset;
        let counts = |node: &Node| {
            node.replica_of == Some(self.myself) || asks_shard && node.shard == self.me().shard
        };
        let mut nodes = self.nodes.iter().filter(|&(at, node)| at != self.myself && counts(node));
        nodes.find_map(|(_, node)| {
            let why = match reports.get(&node.id) {
                None => "has not answered",
                Some((_, flags)) if flags.contains(MessageFlags::LOADING) => "is loading its data",
                Some((_, flags)) if flags.contains(MessageFlags::FOREIGN_DATA) && !asks_shard => {
                    return None;
                }
                Some(&(offset, _)) if offset > own => "has more data",
                Some(_) => return None,
            };
            Some((node.id, why))
        })
    }

    /// Rate-limits the warning that the shard cannot serve. Returns true if a warning is due.
    pub(super) fn is_warning_due(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms.abs_diff(self.run.warned_ms) >= WARNING_MS;
        if is_due {
            self.run.warned_ms = now_ms;
        }
        is_due
    }
}
