//! One migration as seen from its source or its target, for the status commands and the metrics.

use std::fmt;

use clients::Clients;
use cluster::{Cluster, MigrationId, NodeId, SlotKeys, SlotSet};

use super::{Export, Flow, Import, MigrationEnv, fail};

/// This node's side of a migration: the source exports, and the target imports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationOperation {
    Export,
    Import,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationOutcome {
    Success,
    Cancelled,
    Failed(String),
}

/// The identity and the statistics of a job, which are kept after it ends.
#[derive(Debug)]
pub struct MigrationSummary {
    pub id: MigrationId,
    pub slots: SlotSet,
    pub source: NodeId,
    pub target: NodeId,
    /// Whether the planner, which rebalances the cluster automatically, has ordered this export.
    pub is_planned: bool,
    pub created_ms: u64,
    /// When the state last changed.
    pub updated_ms: u64,
    /// When the other side was last heard from.
    pub heard_ms: u64,
    /// The bytes that the source has sent, or the target has received.
    pub bytes: u64,
    /// The keys of the snapshot that the source has sent, or the keys that the target has.
    pub keys: u64,
    /// The number of keys in the snapshot. 0 on a target whose source does not announce it.
    pub keys_total: u64,
    /// When the snapshot has begun.
    pub started_ms: u64,
    /// For how long the source has paused writes.
    pub pause_ms: u64,
    /// The value of `FlushCounts::affecting` at the start.
    pub(super) flushes: u64,
}

impl MigrationSummary {
    /// `ends` holds the source and the target, in that order.
    pub(super) fn new(
        id: MigrationId,
        slots: SlotSet,
        ends: [NodeId; 2],
        env: &MigrationEnv<'_>,
    ) -> MigrationSummary {
        let now_ms = env.now.ms();
        MigrationSummary {
            id,
            flushes: env.keyspace.flushes.affecting(&slots),
            slots,
            source: ends[0],
            target: ends[1],
            is_planned: false,
            created_ms: now_ms,
            updated_ms: now_ms,
            heard_ms: now_ms,
            bytes: 0,
            keys: 0,
            keys_total: 0,
            started_ms: now_ms,
            pause_ms: 0,
        }
    }

    pub(super) fn note_heard(&mut self, env: &MigrationEnv<'_>) {
        self.heard_ms = env.now.ms();
    }

    /// Fails the migration after a flush, or if the other node was silent for `repl-timeout`.
    pub(super) fn check(&self, env: &MigrationEnv<'_>) -> Flow {
        if env.keyspace.flushes.affecting(&self.slots) != self.flushes {
            return fail("Data was flushed");
        }
        if env.now.ms() - self.heard_ms > u64::from(env.config.repl_timeout) * 1000 {
            return fail("Timed out after too long with no interaction");
        }
        Flow::Continue(())
    }

    pub(super) fn count_keys(&self, env: &MigrationEnv<'_>) -> u64 {
        self.slots.iter().map(|slot| env.keyspace.keys_in_slot(slot) as u64).sum()
    }
}

pub(super) enum JobState {
    Export(Box<Export>),
    Import(Import),
    Ended(MigrationOperation, MigrationOutcome),
}

/// A running or finished slot migration.
pub struct MigrationJob {
    pub summary: MigrationSummary,
    pub(super) state: JobState,
}

impl MigrationJob {
    pub fn operation(&self) -> MigrationOperation {
        match self.state {
            JobState::Export(_) => MigrationOperation::Export,
            JobState::Import(_) => MigrationOperation::Import,
            JobState::Ended(operation, _) => operation,
        }
    }

    /// `None` while the job runs.
    pub fn outcome(&self) -> Option<&MigrationOutcome> {
        if let JobState::Ended(_, outcome) = &self.state { Some(outcome) } else { None }
    }

    /// Valkey's name for the state.
    pub fn state_name(&self) -> &'static str {
        match &self.state {
            JobState::Export(export) => export.state_name(),
            JobState::Import(import) => import.state_name(),
            JobState::Ended(_, MigrationOutcome::Success) => "success",
            JobState::Ended(_, MigrationOutcome::Cancelled) => "cancelled",
            JobState::Ended(_, MigrationOutcome::Failed(_)) => "failed",
        }
    }

    /// Why the job has failed, or what it is waiting for.
    pub fn message(&self) -> &str {
        match &self.state {
            JobState::Export(export) => export.obstacle(),
            JobState::Ended(_, MigrationOutcome::Failed(reason)) => reason,
            JobState::Import(_) | JobState::Ended(..) => "",
        }
    }

    /// The number of unsent bytes in the source's memory.
    #[inline]
    pub fn unsent_bytes(&self, clients: &Clients) -> usize {
        if let JobState::Export(export) = &self.state { export.unsent_bytes(clients) } else { 0 }
    }

    /// Estimates how long the rest of the snapshot will take, from the key rate so far.
    pub fn remaining_ms(&self, now_ms: u64) -> Option<u64> {
        let MigrationSummary { keys, keys_total, started_ms, .. } = self.summary;
        if self.outcome().is_some() {
            return Some(0);
        }
        if keys_total == 0 {
            return None;
        }

        let elapsed_ms = now_ms.saturating_sub(started_ms);
        let left = keys_total.saturating_sub(keys);
        elapsed_ms.saturating_mul(left).checked_div(keys)
    }

    pub(super) fn may_cancel(&self, cluster: &Cluster) -> bool {
        match &self.state {
            JobState::Export(export) => export.may_cancel(&self.summary, cluster),
            JobState::Import(import) => import.may_cancel(&self.summary, cluster),
            JobState::Ended(..) => false,
        }
    }
}

impl fmt::Display for MigrationJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MigrationSummary { id, slots, source, target, .. } = &self.summary;
        match self.operation() {
            MigrationOperation::Export => write!(f, "{id} of the slots {slots} to {target}"),
            MigrationOperation::Import => write!(f, "{id} of the slots {slots} from {source}"),
        }
    }
}
