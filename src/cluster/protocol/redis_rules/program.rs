//! Which program a peer runs, and what follows from that. Only this folder can read a [`Program`].
//! Other code asks what a node can do, or lets a rule in this file decide.

use consensus::shard::Term;
use consensus::slot_map::Peer;

use crate::protocol::wire::Header;
use crate::protocol::{Node, NodeId, Nodes};

/// What the last packet of a node has shown about the node's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Program(Kind);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Kind {
    /// No packet has arrived since the start of this process.
    #[default]
    Unheard,
    /// `has_members` is whether the node's shard has members.
    Ours { has_members: bool },
    /// Redis or Valkey.
    Foreign,
}

impl Program {
    #[cfg(any(test, feature = "testing"))]
    pub const FOREIGN: Program = Program(Kind::Foreign);

    /// The program of a packet's sender.
    pub fn of(header: &Header) -> Program {
        Program(header.extra.map_or(Kind::Foreign, |it| Kind::Ours { has_members: it.has_members }))
    }
}

impl Node {
    pub(super) fn is_foreign(&self) -> bool {
        self.program.0 == Kind::Foreign
    }

    // ---- what a node can do

    /// Whether a packet of the node has arrived since the start of this process.
    pub fn is_heard(&self) -> bool {
        self.program.0 != Kind::Unheard
    }

    /// Whether the node's last packet says that its shard has members. `None` without a packet.
    #[inline]
    pub(crate) fn reports_members(&self) -> Option<bool> {
        self.is_heard().then_some(self.program.0 == Kind::Ours { has_members: true })
    }

    /// Whether the node is known to have a slot map.
    pub(crate) fn has_slot_map(&self) -> bool {
        matches!(self.program.0, Kind::Ours { .. })
    }

    /// Whether the node is known to ignore each message. Such a node sends no status and no report,
    /// rolls back no MIGRATE, and never counts as a member.
    pub fn ignores_messages(&self) -> bool {
        self.is_foreign()
    }

    /// Whether the node is known to write no entries to its log.
    pub(crate) fn writes_no_entries(&self) -> bool {
        self.is_foreign()
    }

    /// Whether the node is known to ignore `cluster-name` and the cluster ID. Such a node lacks
    /// CLUSTER INTRODUCE, and may have met any other cluster.
    pub(crate) fn ignores_identities(&self) -> bool {
        self.is_foreign()
    }

    // ---- elections and claims

    /// Whether this voter never answers `candidate`, who may win without the vote. Foreign nodes
    /// vote only for replicas. A primary keeps its config epoch, so they do not notice its win.
    pub(crate) fn abstains_for(&self, candidate: &Node) -> bool {
        self.is_foreign() && candidate.is_primary()
    }

    /// Whether this voter needs the vote request of Redis from `candidate`, in place of a ballot.
    pub(crate) fn needs_plain_request_of(&self, candidate: &Node) -> bool {
        self.is_foreign() && candidate.is_replica()
    }

    /// Whether the node has become the primary later than `other`. `None` if terms must decide. A
    /// foreign node has no term, so the greater config epoch decides if either node is foreign.
    pub(crate) fn is_newer_by_epoch(&self, other: &Node) -> Option<bool> {
        (self.is_foreign() || other.is_foreign()).then(|| self.config_epoch > other.config_epoch)
    }

    /// Whether this primary has ended `term` without beginning a term of its own.
    pub(crate) fn has_ended_by_epoch(&self, term: Term<NodeId>) -> bool {
        self.is_foreign() && self.config_epoch.0 > term.epoch
    }

    /// What this primary is for the slot map, if it claims slots by its config epoch.
    pub(crate) fn as_claimant(&self) -> Option<Peer> {
        self.is_foreign().then_some(Peer::Foreign { config_epoch: self.config_epoch.0 })
    }
}

impl Nodes {
    /// Whether any node is foreign. Then only primaries vote, each of them votes once in an epoch,
    /// and a take needs a claim.
    pub fn need_redis_rules(&self) -> bool {
        self.iter().any(|(_, node)| node.is_foreign())
    }

    /// Whether a node ends an atomic migration with a claim, because the node knows no gives.
    pub fn knows_no_gives(&self, node: &NodeId) -> bool {
        self.find(node).is_some_and(|node| self[node].is_foreign())
    }
}
