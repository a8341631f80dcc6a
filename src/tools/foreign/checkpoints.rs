//! Decides how much of a stream may be applied, and up to which time that resolves it.
//!
//! The stream has no timestamps, so each poll of the primary yields a *checkpoint*: its offset at
//! a time on the follower's clock. A checkpoint is *confirmed* when the primary's replicas have
//! acknowledged it. Otherwise the standby would often be ahead of the replica that wins a failover,
//! and would have to be copied again.

use std::collections::{BTreeMap, VecDeque};

use base::io::clock;

use super::topology::SourceNode;
use crate::tool::Address;

/// The longest wait for a replica. It also applies to one that has disconnected, because Sentinel
/// may have promoted it while the old primary still accepts writes.
const REPLICA_WAIT_MS: u64 = 10_000;
/// Beyond this number, every other checkpoint is dropped, which only makes the lag less exact.
const CONFIRMED_MAX: usize = 4096;

#[derive(Clone, Copy)]
struct Checkpoint {
    offset: u64,
    unix_ms: u64,
    timer_ms: u64,
}

#[derive(Default)]
pub(super) struct Checkpoints {
    confirmed: Vec<Checkpoint>,
    pending: VecDeque<Checkpoint>,
    /// The last acknowledgement of each replica.
    replicas: BTreeMap<Address, Checkpoint>,
}

impl Checkpoints {
    pub(super) fn add(&mut self, primary: &SourceNode, waits_for_replicas: bool) {
        let timer_ms = clock::now_ms();
        let newest = Checkpoint { offset: primary.offset, unix_ms: primary.polled_ms, timer_ms };
        let is_recent = |checkpoint: &Checkpoint| {
            waits_for_replicas && timer_ms - checkpoint.timer_ms < REPLICA_WAIT_MS
        };
        self.pending.push_back(newest);

        for replica in primary.replicas.iter().filter(|replica| replica.is_online) {
            let acknowledged = Checkpoint { offset: replica.offset, ..newest };
            self.replicas.insert(replica.address.clone(), acknowledged);
        }
        self.replicas.retain(|_, acknowledged| is_recent(acknowledged));
        let replicated = self.replicas.values().map(|ack| ack.offset).min().unwrap_or(u64::MAX);

        while let Some(oldest) = self.pending.front()
            && (oldest.offset <= replicated || !is_recent(oldest))
        {
            if oldest.offset == self.confirmed_up_to(u64::MAX) {
                self.confirmed.pop();
            }
            self.confirmed.extend(self.pending.pop_front());
        }

        if self.confirmed.len() > CONFIRMED_MAX {
            self.confirmed = self.confirmed.iter().rev().step_by(2).rev().copied().collect();
        }
    }

    /// Call this after a failover that has kept the stream up to `offset`.
    pub(super) fn discard_after(&mut self, offset: u64) {
        self.confirmed.retain(|checkpoint| checkpoint.offset <= offset);
        self.pending.clear();
        self.replicas.clear();
    }

    /// The offset of the last confirmed checkpoint at or before `offset`, or 0.
    pub(super) fn confirmed_up_to(&self, offset: u64) -> u64 {
        self.last_up_to(offset).map_or(0, |checkpoint| checkpoint.offset)
    }

    /// The latest Unix time at which the stream is known to have ended at or before `offset`, or 0.
    pub(super) fn resolved_ms(&self, offset: u64) -> u64 {
        self.last_up_to(offset).map_or(0, |checkpoint| checkpoint.unix_ms)
    }

    fn last_up_to(&self, offset: u64) -> Option<&Checkpoint> {
        let count = self.confirmed.partition_point(|checkpoint| checkpoint.offset <= offset);
        self.confirmed[..count].last()
    }
}
