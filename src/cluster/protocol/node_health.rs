//! The one definition of a healthy node. Elections, handovers, the planner and `/readyz` all ask
//! [`ClusterNode::health`], so they cannot disagree about which nodes to avoid.
//!
//! Each node judges itself (`role/stall.rs`, `role/condition.rs`), and reports the result in the
//! header of every packet. Whether a node answers at all is decided by the others
//! (`peers/health.rs`).
//!
//! | the node is | counts for commits | may take over | as a primary |
//! |---|---|---|---|
//! | healthy | yes | yes | stays |
//! | impaired | unless its disk fails | after healthy nodes | hands over to a healthy replica |
//! | stalled | no | after healthy nodes | is replaced by an election |
//!
//! Health only ranks nodes against each other. If all nodes have the same problem, none of them is
//! replaced or reported as unready because of it. Nothing here is needed for safety.

use super::{ClusterNode, NodeFlags, StallReason};

/// The length of a node's first quarantine, in node timeouts.
const QUARANTINE_TIMEOUTS: u64 = 6;
/// How often the quarantine is doubled, at most.
const DOUBLINGS_MAX: u32 = 6;
/// A node's failures are forgotten this many node timeouts after the end of its quarantine.
const MEMORY_TIMEOUTS: u64 = 120;

/// The state of a node's disk, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    #[default]
    Ok,
    /// Writes have been waiting for the AOF for most of the recent time.
    Slow,
    /// The disk is full, returns errors, or hangs.
    Failing,
}

/// A problem of a node that is not stalled. The discriminant is the number on the bus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    /// The AOF, the last snapshot or nodes.conf cannot be written.
    DiskFails = 1,
    SlowDisk = 2,
    /// The other nodes of the shard reach the node on the bus, but not on its client port.
    ClientPort = 3,
    /// The node is often interrupted, although never for long enough to be replaced.
    Unsteady = 4,
}

impl Impairment {
    pub const ALL: [Impairment; 4] =
        [Self::DiskFails, Self::SlowDisk, Self::ClientPort, Self::Unsteady];

    /// A description that is phrased to follow the name of the node.
    pub fn describe(self) -> &'static str {
        match self {
            Self::DiskFails => "cannot write to its disk",
            Self::SlowDisk => "has a slow disk",
            Self::ClientPort => "cannot be reached on its client port",
            Self::Unsteady => "is repeatedly paused or unable to commit writes",
        }
    }
}

/// What a node reports about itself. Redis and Valkey nodes always count as healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeHealth {
    #[default]
    Healthy,
    Impaired(Impairment),
    /// The node has been unable to commit writes for about a node timeout.
    Stalled(StallReason),
}

impl NodeHealth {
    /// Whether the node stores writes, however slowly.
    pub fn can_commit(self) -> bool {
        !matches!(self, Self::Stalled(_) | Self::Impaired(Impairment::DiskFails))
    }

    pub fn disk(self) -> DiskHealth {
        match self {
            Self::Stalled(StallReason::Disk) | Self::Impaired(Impairment::DiskFails) => {
                DiskHealth::Failing
            }
            Self::Impaired(Impairment::SlowDisk) => DiskHealth::Slow,
            _ => DiskHealth::Ok,
        }
    }
}

impl ClusterNode {
    /// The health in the node's last packet.
    pub fn health(&self) -> NodeHealth {
        match (self.stall, self.impairment) {
            (Some(reason), _) => NodeHealth::Stalled(reason),
            (None, Some(impairment)) => NodeHealth::Impaired(impairment),
            (None, None) => NodeHealth::Healthy,
        }
    }

    /// Whether the node answers, and reports no problem.
    pub fn is_healthy(&self) -> bool {
        !self.is(NodeFlags::FAILING) && self.health() == NodeHealth::Healthy
    }

    /// Whether the node answers, and can commit writes.
    pub fn works(&self) -> bool {
        !self.is(NodeFlags::FAILING) && self.health().can_commit()
    }

    /// Whether a primary may hand its role to the node, provided that the node answers.
    pub(crate) fn may_take_over(&self) -> bool {
        !self.is(NodeFlags::NOFAILOVER)
            && self.health().can_commit()
            && self.impairment != Some(Impairment::ClientPort)
    }
}

/// Why a node should not be given a role that it does not have to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuarantineCause {
    /// The node is unhealthy, or has recently been unhealthy, down or restarted.
    Failed,
    /// The node has recently lost its role as a primary, for example through CLUSTER FAILOVER.
    Replaced,
}

/// The state of a node that [`Quarantine::observe`] compares from one call to the next.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    pub is_unhealthy: bool,
    pub has_disk_problem: bool,
    /// See [`ClusterNode::run`].
    pub run: Option<u16>,
    pub owns_slots: bool,
    pub is_replica: bool,
}

/// The recent failures of one node. Every node keeps this for all others, because any of them may
/// become the planner. It does not survive a restart.
#[derive(Clone, Debug, Default)]
pub struct Quarantine {
    last: Observation,
    /// How many failures came before the last one, up to [`DOUBLINGS_MAX`].
    doublings: u32,
    /// When the node was last seen to be unhealthy.
    failed_ms: Option<u64>,
    /// When the node last lost its slots to a node of its shard.
    replaced_ms: Option<u64>,
    /// Since when the node's disk has been failing or slow.
    disk_problem_ms: Option<u64>,
}

impl Quarantine {
    /// Call this in each cron run.
    pub(super) fn observe(&mut self, seen: Observation, now_ms: u64, timeout_ms: u64) {
        let last = self.last;
        self.last = Observation { run: seen.run.or(last.run), ..seen };

        if last.owns_slots && seen.is_replica {
            self.replaced_ms = Some(now_ms);
        }
        self.disk_problem_ms =
            if seen.has_disk_problem { self.disk_problem_ms.or(Some(now_ms)) } else { None };

        let has_restarted = last.run.zip(seen.run).is_some_and(|(old, new)| old != new);
        if !seen.is_unhealthy && !has_restarted {
            return;
        }

        // Problems in close succession are one failure, such as a crash and the restart after it.
        let healthy_ms = self.failed_ms.map(|failed_ms| now_ms.saturating_sub(failed_ms));
        let memory_ms = timeout_ms.saturating_mul(self.timeouts() + MEMORY_TIMEOUTS);
        match healthy_ms {
            Some(ms) if ms > memory_ms => self.doublings = 0,
            Some(ms) if ms > timeout_ms && !last.is_unhealthy => {
                self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
            }
            _ => {}
        }
        self.failed_ms = Some(now_ms);
    }

    /// The length of the quarantine after the last failure, in node timeouts.
    fn timeouts(&self) -> u64 {
        QUARANTINE_TIMEOUTS << self.doublings
    }

    /// Why the node is quarantined, if it is. `timeout_ms` is the node timeout.
    pub fn cause(&self, now_ms: u64, timeout_ms: u64) -> Option<QuarantineCause> {
        let is_within = |at_ms: Option<u64>, timeouts: u64| {
            let length_ms = timeout_ms.saturating_mul(timeouts);
            at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < length_ms)
        };

        if is_within(self.failed_ms, self.timeouts()) {
            Some(QuarantineCause::Failed)
        } else if is_within(self.replaced_ms, QUARANTINE_TIMEOUTS) {
            Some(QuarantineCause::Replaced)
        } else {
            None
        }
    }

    /// For how long the node's disk has been failing or slow without a break.
    pub fn disk_problem_ms(&self, now_ms: u64) -> u64 {
        self.disk_problem_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 1000;

    /// Lets the node fail at `at_ms`, and returns the length of its quarantine in node timeouts.
    fn fail(quarantine: &mut Quarantine, at_ms: u64) -> u64 {
        let unhealthy = Observation { is_unhealthy: true, ..Observation::default() };
        quarantine.observe(unhealthy, at_ms, TIMEOUT_MS);
        quarantine.observe(Observation::default(), at_ms + 1, TIMEOUT_MS);
        (0..).find(|n| quarantine.cause(at_ms + n * TIMEOUT_MS, TIMEOUT_MS).is_none()).unwrap()
    }

    #[test]
    fn the_quarantine_doubles_up_to_a_limit_and_is_forgotten() {
        let mut quarantine = Quarantine::default();
        let lengths = Vec::from_iter((0..8).map(|n| fail(&mut quarantine, n * 100_000)));
        assert_eq!(lengths, [6, 12, 24, 48, 96, 192, 384, 384]);

        assert_eq!(fail(&mut quarantine, 1_300_000), 6);
        assert_eq!(fail(&mut quarantine, 1_300_500), 6, "this is still the same failure");
    }

    #[test]
    fn a_restart_and_the_loss_of_the_primary_role_are_noticed() {
        let mut quarantine = Quarantine::default();
        let mut cause_after = |run, is_replica: bool| {
            let seen = Observation { run, is_replica, owns_slots: !is_replica, ..quarantine.last };
            quarantine.observe(seen, 0, TIMEOUT_MS);
            quarantine.cause(0, TIMEOUT_MS)
        };

        assert_eq!(cause_after(None, false), None);
        assert_eq!(cause_after(Some(1), false), None);
        assert_eq!(cause_after(Some(1), true), Some(QuarantineCause::Replaced));
        assert_eq!(cause_after(Some(2), true), Some(QuarantineCause::Failed));
    }
}
