//! A node that answers pings may still be unable to commit a write. After almost a node timeout,
//! such a node is *stalled*, and says so in the header of its packets. A replica then replaces a
//! stalled primary in an ordinary election, so nothing in this file is needed for safety.
//!
//! The successor may stall for the same reason, for example because the client sends its script
//! again. So each further replacement doubles the wait, until the shard has worked for a while.

use consensus::shard::{Term, Timing};

use super::Context;
use crate::protocol::{Env, Node, NodeFlags, NodeId, NodeIndex, Role, Settings, Todo};

/// A replica watches a stalled primary for at most this long before the first replacement. In this
/// time, the replica notices if it has the same obstacle, or if its own return ends the stall.
const WATCH_MS_MAX: u64 = 500;
const DOUBLINGS_MAX: u32 = 6;
/// The doubling ends when no primary has stalled for so many waits.
const CALM_WAITS: u64 = 4;

/// Why a node cannot commit a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The disk is full, fails, or hangs.
    Disk = 1,
    /// A script is busy, or has stopped in the debugger.
    Script = 2,
    /// Too few replicas confirm writes or grant a lease, or the node is in a minority.
    Peers = 3,
}

impl Obstacle {
    pub const ALL: [Obstacle; 3] = [Obstacle::Disk, Obstacle::Script, Obstacle::Peers];

    /// The end of a sentence such as "The node commits no writes, because".
    pub fn reason(self) -> &'static str {
        match self {
            Obstacle::Disk => "its disk does not take them",
            Obstacle::Script => "a script is busy",
            Obstacle::Peers => "it reaches too few working nodes",
        }
    }
}

/// What becomes of a write on this node at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writes {
    #[default]
    Commit,
    /// Writes are held back on purpose: by a pause, or until a copy is loaded and stored.
    Paused,
    /// Writes wait, which is normal as long as `progress` changes.
    Wait { obstacle: Obstacle, progress: u64 },
    /// Writes get an error because of the disk.
    Fail,
    /// A script has run for this long.
    Busy { for_ms: u64 },
}

impl Writes {
    fn obstacle(self) -> Option<Obstacle> {
        match self {
            Writes::Commit | Writes::Paused => None,
            Writes::Wait { obstacle, .. } => Some(obstacle),
            Writes::Fail => Some(Obstacle::Disk),
            Writes::Busy { .. } => Some(Obstacle::Script),
        }
    }
}

/// The stalls of this node and of its primary.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    writes: Writes,
    /// When this node could last commit.
    worked_ms: u64,
    /// The stalled primary of this shard, and since when this node could replace that primary.
    watched: Option<(NodeId, u64)>,
    /// When a primary of this shard was last stalled.
    stalled_ms: u64,
    doublings: u32,
    /// A term that has replaced this primary during its busy script.
    successor: Option<Term<NodeId>>,
}

fn watch_ms(settings: &Settings) -> u64 {
    (settings.node_timeout_ms / 4).min(WATCH_MS_MAX)
}

/// The time without a commit after which a node is stalled.
fn stall_ms(settings: &Settings) -> u64 {
    settings.node_timeout_ms - watch_ms(settings)
}

impl Stalls {
    fn note_writes(&mut self, writes: Writes, now_ms: u64) {
        let has_worked = match (std::mem::replace(&mut self.writes, writes), writes) {
            (_, Writes::Busy { for_ms }) => return self.worked_ms = now_ms.saturating_sub(for_ms),
            (Writes::Wait { progress: old, .. }, Writes::Wait { progress, .. }) => old != progress,
            (old, _) => old.obstacle().is_none() || writes.obstacle().is_none(),
        };
        if has_worked {
            self.worked_ms = now_ms;
        }
    }

    /// This node's obstacle, if it has lasted for `ms`.
    fn obstacle_for(&self, ms: u64, now_ms: u64) -> Option<Obstacle> {
        if now_ms.saturating_sub(self.worked_ms) >= ms { self.writes.obstacle() } else { None }
    }

    /// The time from the last commit of a primary to its replacement.
    fn wait_ms(&self, settings: &Settings) -> u64 {
        settings.node_timeout_ms.saturating_mul(1 << self.doublings)
    }

    /// `may_replace` is whether this node could do better than a stalled `primary`.
    fn watch(&mut self, primary: &Node, may_replace: bool, now_ms: u64, settings: &Settings) {
        if self.watched.take_if(|(id, _)| *id != primary.id).is_some() {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }
        if primary.stall.is_some() {
            self.stalled_ms = now_ms;
            if self.watched.is_none() || !may_replace {
                self.watched = Some((primary.id, now_ms));
            }
            return;
        }
        self.watched = None;
        if now_ms.saturating_sub(self.stalled_ms) / CALM_WAITS > self.wait_ms(settings) {
            self.doublings = 0;
        }
    }

    /// The times for the statuses of this node. A primary with a full disk cannot save a promise,
    /// so its successor must wait for the end of the lease. Therefore the lease ends with the wait.
    /// If nobody takes over, the usual lease returns.
    pub(super) fn timing(&self, now_ms: u64, settings: &Settings) -> Timing {
        let end_ms = self.worked_ms.saturating_add(self.wait_ms(settings));
        let is_over = now_ms.saturating_sub(end_ms) > settings.node_timeout_ms;
        if let Writes::Busy { .. } = self.writes {
            // This node reads no answers now, so a lease would only delay a successor.
            return Timing { lease_ms: 0, ..settings.timing() };
        }
        if self.writes.obstacle().is_none() || is_over {
            return settings.timing();
        }
        Timing::of_lease(end_ms.saturating_sub(now_ms).min(settings.timing().lease_ms))
    }
}

impl Role {
    /// Call this at least ten times a second, also during a busy script.
    pub fn note_writes(&mut self, writes: Writes, env: Env, cx: &mut Context) {
        let now_ms = env.now_ms;
        let is_unsaved = self.shard.is_dirty() && cx.store.has_failed();
        self.stalls.note_writes(if is_unsaved { Writes::Fail } else { writes }, now_ms);
        let stall = self.stalls.obstacle_for(stall_ms(cx.settings), now_ms);
        if std::mem::replace(&mut cx.peers.nodes.me_mut().stall, stall) != stall {
            match stall {
                Some(it) => log::warn!("This node commits no writes, because {}.", it.reason()),
                None => log::info!("This node is no longer stalled."),
            }
            cx.peers.broadcast_pong(now_ms);
        }
        if let Some(primary) = cx.peers.nodes.primary_of(cx.myself()) {
            let node = &cx.peers.nodes[primary];
            let may_replace = node.stall.is_some() && self.can_serve_without(primary, now_ms, cx);
            self.stalls.watch(node, may_replace, now_ms, cx.settings);
        }
        if matches!(writes, Writes::Busy { .. }) && self.shard.has_committed_mark() {
            // The predecessor of this primary may be busy, too, until it hears of a commit.
            self.update_position(env.copied, cx);
            self.send_statuses(now_ms, cx);
        }
    }

    /// Whether this replica could win an election and commit writes without the stalled nodes.
    fn can_serve_without(&self, primary: NodeIndex, now_ms: u64, cx: &Context) -> bool {
        let nodes = &cx.peers.nodes;
        let works = |it: NodeIndex| !nodes[it].is(NodeFlags::FAILING) && nodes[it].stall.is_none();
        let has_obstacle = matches!(self.stalls.writes, Writes::Paused | Writes::Fail)
            || self.stalls.obstacle_for(watch_ms(cx.settings), now_ms).is_some();
        let working = nodes.replicas_of(primary).filter(|&it| works(it)).count();
        self.replaces_stalled_primaries(cx.settings)
            && primary != cx.myself()
            && !has_obstacle
            && working > self.members(cx).replicas_to_ack()
            && self.electorate(cx).reaches_majority()
            && self.electorate(cx).elects(works)
    }

    /// A plain cluster keeps the rules of Redis.
    fn replaces_stalled_primaries(&self, settings: &Settings) -> bool {
        self.has_members() || settings.has_seeds()
    }

    /// The time after which a script must count as busy, whatever `busy-reply-threshold` says. A
    /// silent node would neither get a longer wait, nor hear of its successor.
    pub fn busy_ms_max(&self, settings: &Settings) -> Option<u64> {
        self.replaces_stalled_primaries(settings).then(|| stall_ms(settings))
    }

    /// Whether this replica should replace its primary, which answers but is stalled.
    pub(super) fn replaces_stalled(&self, now_ms: u64, cx: &Context) -> bool {
        let Some((primary, (id, since_ms))) = cx.peers.nodes.my_primary().zip(self.stalls.watched)
        else {
            return false;
        };
        let extra_ms = self.stall_wait_ms(cx.settings) - cx.settings.node_timeout_ms;
        primary.id == id
            && primary.stall.is_some()
            && self.stalls.stalled_ms > since_ms
            && now_ms.saturating_sub(since_ms) >= extra_ms + watch_ms(cx.settings)
    }

    /// How long the primary of this shard may commit nothing before it is replaced.
    pub fn stall_wait_ms(&self, settings: &Settings) -> u64 {
        self.stalls.wait_ms(settings)
    }

    /// Call this when a packet during a busy script names a term of this node's shard.
    pub(crate) fn note_term_while_busy(&mut self, term: Term<NodeId>, cx: &mut Context) {
        let winner = cx.peers.nodes.find_other(&term.primary).map(|it| &cx.peers.nodes[it]);
        if Some(term) > cx.leaders.term_of(cx.me().shard).max(self.stalls.successor)
            && winner.is_some_and(|it| it.has_slot_map() && !it.in_handshake())
            && cx.me().is_primary()
        {
            self.stalls.successor = Some(term);
            cx.out.mark(Todo::POSTPONED);
        }
    }

    /// Whether this primary was replaced during its busy script, which must end now.
    #[inline]
    pub fn is_replaced_while_busy(&self) -> bool {
        self.stalls.successor.is_some()
    }

    pub(crate) fn take_successor(&mut self) -> Option<Term<NodeId>> {
        self.stalls.successor.take()
    }
}
