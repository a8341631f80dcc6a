//! What a node tells the planner about itself. The header of the packet adds its role and slots.

use std::hash::Hasher;

use super::Message;
use crate::cluster::words::struct_words;
use crate::cluster::{Cluster, Env, NodeId, SlotSet};
use crate::keyspace::Slot;
use crate::planner::SlotUse;

/// Open slots are abandoned if nothing has changed for this long, or for a node timeout.
const ABANDONED_MS: u64 = 3000;
/// A report names at most this many open slots.
const OPEN_SLOTS_MAX: usize = 64;

/// A request for a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    pub(super) nonce: u64,
    /// A primary reports a measurement of its slots that has begun at most this long ago. If it
    /// has none, it begins one. `None` if no measurement is wanted.
    pub measured_within_ms: Option<u64>,
    /// Whether somebody waits for the measurement.
    pub is_urgent: bool,
}

/// The part of a report that the cluster does not know itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Whether this replica receives the log of its primary.
    pub is_linked: bool,
    /// Whether a migration runs, or has just failed.
    pub is_migrating: bool,
    /// Why the last migration of the planner has failed, if that was just now.
    pub failure: Option<String>,
    pub maxmemory_bytes: u64,
    pub measured: Option<Measured>,
    pub setup: super::Setup,
}

/// See [`crate::planner::Usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// The slots that have keys or commands, in order.
    pub slots: Vec<SlotUse>,
    pub biggest_key: Option<(String, u64)>,
    pub hottest_key: Option<(String, u64)>,
    pub arrivals: Vec<(NodeId, SlotSet)>,
}

/// See [`crate::planner::Node`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Report {
    pub(super) facts: Facts,
    pub(super) is_leaving: bool,
    pub(super) is_ready: bool,
    pub(super) is_busy: bool,
    pub(super) has_data: bool,
    pub(super) position: Option<(u64, u64)>,
    /// `cluster-auto-balance`
    pub(super) auto_balance: bool,
    pub(super) open_slots: Vec<Open>,
    pub(super) is_abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Open {
    pub(super) slot: Slot,
    pub(super) peer: NodeId,
    pub(super) is_importing: bool,
    pub(super) has_keys: bool,
}

struct_words!(Question { nonce, measured_within_ms, is_urgent });
struct_words!(Facts { is_linked, is_migrating, failure, maxmemory_bytes, measured, setup });
struct_words!(Measured { slots, biggest_key, hottest_key, arrivals });
struct_words!(SlotUse { slot, bytes: amount, load: amount });
struct_words!(Open { slot, peer, is_importing, has_keys });
struct_words!(Report {
    facts,
    is_leaving,
    is_ready,
    is_busy,
    has_data,
    position,
    auto_balance,
    open_slots,
    is_abandoned
});

/// Whether anybody still works on the open slots of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OpenSlots {
    #[default]
    None,
    /// A hash of the last sign of progress, and its time.
    Moving { progress: u64, since_ms: u64 },
    /// This lasts until all slots are closed.
    Abandoned,
}

impl Cluster {
    /// Answers [`crate::cluster::Action::Report`].
    pub fn report(&mut self, to: NodeId, question: Question, facts: Facts, env: Env) {
        let Some(asker) = self.nodes.find(&to) else { return };
        let has_moves = !self.offers().is_empty() || !self.imports().is_empty();
        let term = self.shard.position().and_then(|position| position.term);
        let has_copy = self.me().is_replica() && (term.is_some() || env.copied.age_ms.is_some());
        let report = Report {
            is_leaving: self.is_leaving_cluster(),
            is_ready: self.is_ready(&facts, env),
            is_busy: facts.is_migrating
                || has_moves
                || self.run.manual.is_some()
                || self.run.shutdown.is_some(),
            has_data: has_copy || env.copied.is_loading || !env.keys.is_empty(),
            position: (!env.copied.is_loading)
                .then(|| (term.map_or(0, |term| term.epoch), env.copied.log_end.unwrap_or(0))),
            auto_balance: self.settings.autopilot.auto_balance,
            open_slots: self.open_slots(env).take(OPEN_SLOTS_MAX).collect(),
            is_abandoned: self.autopilot.open_slots == OpenSlots::Abandoned,
            facts,
        };
        let (nonce, switches) = (question.nonce, self.autopilot.stored.switches);
        self.autopilot.reported.insert(to, (nonce, env.boot_ms));
        self.tell(asker, Message::Report { nonce, switches, report: Box::new(report) }, env);
    }

    fn is_ready(&self, facts: &Facts, env: Env) -> bool {
        let members = self.shard.members();
        if env.copied.is_loading {
            false
        } else if self.me().is_primary() {
            self.has_lease(env.boot_ms) && !self.lacks_members() && members.former.is_empty()
        } else {
            let counts =
                members.current.members.contains(&self.me().id) && self.shard.is_complete();
            facts.is_linked && (counts || self.settings.replicas_to_ack == 0 && !self.is_governed())
        }
    }

    fn open_slots(&self, env: Env) -> impl Iterator<Item = Open> {
        let leaving = self.slots.migrating().map(|(slot, peer)| (slot, peer, false));
        let coming = self.slots.importing().map(|(slot, peer)| (slot, peer, true));
        let open =
            if self.me().is_primary() { leaving.chain(coming).collect() } else { Vec::new() };
        open.into_iter().map(move |(slot, peer, is_importing)| {
            let peer = self.nodes[self.leader_of(peer)].id;
            Open { slot, peer, is_importing, has_keys: self.holds_keys(slot, env) }
        })
    }

    /// Clients also add keys to the target. So only the keys of the source show progress, and a
    /// target waits for the source to report the slot.
    pub(super) fn watch_open_slots(&mut self, env: Env) {
        let mut hasher = rustc_hash::FxHasher::default();
        let mut count = 0;
        for open in self.open_slots(env).take(OPEN_SLOTS_MAX) {
            count += 1;
            hasher.write_u16(open.slot.0);
            hasher.write_usize(if open.is_importing {
                0
            } else {
                env.keys.keys_in_slot(open.slot)
            });
        }
        let progress = hasher.finish();
        let patience_ms = ABANDONED_MS.max(self.settings.node_timeout_ms);
        self.autopilot.open_slots = match self.autopilot.open_slots {
            _ if count == 0 => OpenSlots::None,
            OpenSlots::Moving { progress: old, since_ms } if old == progress => {
                match env.boot_ms - since_ms < patience_ms {
                    true => OpenSlots::Moving { progress, since_ms },
                    false => OpenSlots::Abandoned,
                }
            }
            OpenSlots::Abandoned => OpenSlots::Abandoned,
            _ => OpenSlots::Moving { progress, since_ms: env.boot_ms },
        };
    }
}
