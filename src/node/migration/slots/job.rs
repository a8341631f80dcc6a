//! One migration at one of its ends, as the status commands and the metrics show it.

use std::fmt;

use cluster::{Cluster, MigrationId, NodeId, SlotKeys, SlotSet};

use super::{Env, Export, Flow, Import, fail};
use crate::clients::Clients;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Export,
    Import,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    Cancelled,
    Failed(String),
}

/// What a job keeps after its end.
#[derive(Debug)]
pub struct Facts {
    pub id: MigrationId,
    pub slots: SlotSet,
    pub source: NodeId,
    pub target: NodeId,
    /// Whether the planner has ordered this export.
    pub is_planned: bool,
    pub created_ms: u64,
    /// The last change of the state.
    pub updated_ms: u64,
    /// The last sign of life from the other end.
    pub heard_ms: u64,
    /// The bytes that the source has sent, or the target has received.
    pub bytes: u64,
    /// The keys of the snapshot that the source has sent, or the keys that the target has.
    pub keys: u64,
    /// The keys of the snapshot. 0 on a target whose source does not name the number.
    pub keys_total: u64,
    /// When the snapshot has begun.
    pub started_ms: u64,
    /// For how long the source has paused writes.
    pub pause_ms: u64,
    /// The value of `Keyspace::flushes` at the start.
    pub(super) flushes: u64,
}

impl Facts {
    pub(super) fn new(id: MigrationId, slots: SlotSet, ends: [NodeId; 2], env: &Env<'_>) -> Facts {
        let now_ms = env.now.ms();
        Facts {
            id,
            flushes: env.keyspace.flushes(&slots),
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

    pub(super) fn note_heard(&mut self, env: &Env<'_>) {
        self.heard_ms = env.now.ms();
    }

    /// Fails the migration after a flush, or if the other node was silent for `repl-timeout`.
    pub(super) fn check(&self, env: &Env<'_>) -> Flow {
        if env.keyspace.flushes(&self.slots) != self.flushes {
            return fail("Data was flushed");
        }
        if env.now.ms() - self.heard_ms > u64::from(env.config.repl_timeout) * 1000 {
            return fail("Timed out after too long with no interaction");
        }
        Flow::Continue(())
    }

    pub(super) fn count_keys(&self, env: &Env<'_>) -> u64 {
        self.slots.iter().map(|slot| env.keyspace.keys_in_slot(slot) as u64).sum()
    }
}

pub(super) enum State {
    Export(Box<Export>),
    Import(Import),
    Ended(Operation, Outcome),
}

pub struct Job {
    pub facts: Facts,
    pub(super) state: State,
}

impl Job {
    pub fn operation(&self) -> Operation {
        match self.state {
            State::Export(_) => Operation::Export,
            State::Import(_) => Operation::Import,
            State::Ended(operation, _) => operation,
        }
    }

    /// `None` while the job runs.
    pub fn outcome(&self) -> Option<&Outcome> {
        if let State::Ended(_, outcome) = &self.state { Some(outcome) } else { None }
    }

    /// The state in the words of Valkey.
    pub fn state_name(&self) -> &'static str {
        match &self.state {
            State::Export(export) => export.state_name(),
            State::Import(import) => import.state_name(),
            State::Ended(_, Outcome::Success) => "success",
            State::Ended(_, Outcome::Cancelled) => "cancelled",
            State::Ended(_, Outcome::Failed(_)) => "failed",
        }
    }

    /// Why the job has failed, or for what it waits.
    pub fn message(&self) -> &str {
        match &self.state {
            State::Export(export) => export.obstacle(),
            State::Ended(_, Outcome::Failed(reason)) => reason,
            State::Import(_) | State::Ended(..) => "",
        }
    }

    /// The bytes that wait in the memory of the source.
    pub fn unsent_bytes(&self, clients: &Clients) -> usize {
        if let State::Export(export) = &self.state { export.unsent_bytes(clients) } else { 0 }
    }

    /// Estimates the time that the rest of the snapshot takes, from the keys so far.
    pub fn remaining_ms(&self, now_ms: u64) -> Option<u64> {
        let Facts { keys, keys_total, started_ms, .. } = self.facts;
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
            State::Export(export) => export.may_cancel(&self.facts, cluster),
            State::Import(import) => import.may_cancel(&self.facts, cluster),
            State::Ended(..) => false,
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Facts { id, slots, source, target, .. } = &self.facts;
        match self.operation() {
            Operation::Export => write!(f, "{id} of the slots {slots} to {target}"),
            Operation::Import => write!(f, "{id} of the slots {slots} from {source}"),
        }
    }
}
