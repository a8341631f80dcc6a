//! The cluster protocol: which nodes exist, who owns each slot, and how the nodes agree on both.
//!
//! [`Cluster`] is a state machine without I/O. The event loop feeds it packets, link events and the
//! current time, and performs the [`ClusterAction`]s that come out. It follows the rules of Redis
//! 7.2 unless a comment says otherwise, and comments name the Redis function that a rule comes
//! from. Throughout this module, "this node" means the local node.
//!
//! The state is divided into components:
//!
//! | component | type | responsibility |
//! |---|---|---|
//! | `peers/` | [`Peers`] | Known nodes, bus links, gossip and failure detection |
//! | `leaders/` | [`Leaders`] | The primary of each shard; epochs, terms and votes |
//! | `role/` | [`Role`] | This node's role, shard membership, elections and manual failovers |
//! | `slot_states/` | [`SlotStates`] | Slot ownership, and the state of each slot's local keys |
//! | `routing/` | [`Routing`] | Whether to serve or redirect a request |
//! | `store/` | [`Store`] | Persisting changes to nodes.conf |
//! | `shared/` | [`SharedItems`] | Cluster-wide users, directives and function libraries |
//! | `redis_rules/` | | Interoperating with Redis and Valkey nodes |
//! | `wire/` | | Packet and message formats |
//! | `entries.rs` | `ShardLogEntries` | Cluster metadata in the replication log |
//! | `in_flight.rs` | [`InFlightKeys`] | Keys that may exist on both ends of a MIGRATE |
//! | `node_health.rs` | [`NodeHealth`] | What makes a node healthy, and the quarantine |
//! | `libraries.rs` | [`Libraries`] | Copying function libraries to a new shard |
//! | `losses.rs` | [`PossibleLoss`] | Lasting reports of decisions that may have lost writes |
//!
//! An operation that belongs to one component is a method of that component. It borrows what it
//! needs from the others through a context struct, which a method such as [`Cluster::with_role`]
//! supplies, and requests side effects through the [`Outbox`].
//! Queries that span several components go through read-only views: [`Electorate`], [`Members`],
//! [`Group`], [`Router`], [`SlotMoves`] and `RedisRules`.
//!
//! Operations that need several components are grouped by subject. Each group borrows those
//! components from the cluster, and none of them can change this node's role:
//!
//! | file | type | subject |
//! |---|---|---|
//! | `ownership.rs`, `routing/derive.rs` | `SlotContext` | keeping the slot table up to date |
//! | `slot_writer.rs`, `moves.rs` | [`SlotWriter`] | slot map commands, and migration steps |
//! | `admin/slots.rs` | [`SlotAdmin`] | ADDSLOTS, SETSLOT and their relatives |
//! | `slot_exchange.rs` | | gossip about slots, and questions between shards |
//! | `shard_log.rs` | [`ShardLog`] | writing and applying log entries |
//! | `messenger.rs` | [`Messenger`] | packet headers, votes, Pub/Sub and other messages |
//!
//! [`Cluster`] itself is left with the entry points, and with the changes that concern everything:
//!
//! | file | subject |
//! |---|---|
//! | `start.rs` | creating a node, bootstrapping a cluster, loading nodes.conf |
//! | `turn.rs` | the cron, and the work at the end of each event-loop iteration |
//! | `receive.rs` | incoming packets and messages |
//! | `transitions.rs` | changes of this node's role or shard |
//! | `admin.rs` | the commands that cause such changes, from an operator or the autopilot |
//!
//! `Cluster::check` asserts the invariants that span components:
//! 1. The slot map belongs to this node's shard.
//! 2. Only a primary writes new versions to the slot map.
//!
//! Terms that Redis does not have:
//!
//! A *term* is the reign of one primary in a shard. In *quorum mode* (`min-replicas-to-ack`), a
//! write commits once enough *members* of the shard have acknowledged it, and a primary only serves
//! while it holds a *lease* from them. The *slot map* is the versioned record of which shard owns
//! each slot; the *slot table* that routes requests is derived from it.

mod action;
mod admin;
pub mod entries;
mod id;
mod in_flight;
mod leaders;
mod libraries;
mod losses;
mod messenger;
mod moves;
mod node_health;
mod ownership;
mod peers;
mod receive;
mod redis_rules;
mod role;
mod routing;
#[cfg(testing)]
pub mod samples;
mod settings;
mod shard_log;
pub mod shared;
mod slot_exchange;
mod slot_states;
mod slot_writer;
mod start;
mod store;
#[cfg(testing)]
mod testing;
#[cfg(test)]
pub mod tests;
mod transitions;
mod turn;
pub mod wire;

use base::rng::Rng;
pub use base::slots::{SlotKeys, SlotSet, all_slots};

pub use self::action::{
    AutopilotNotice, ClusterAction, GreetingSender, MessageSender, Outbox, Todo,
};
pub use self::admin::{
    AdminError, FailoverKind, ResetKind, SlotAdmin, SlotChange, slots_of_ranges,
};
use self::entries::ShardLogEntries;
pub use self::id::{Epoch, MigrationId, NodeId, ShardId};
pub use self::in_flight::{InFlightKeys, KeyNames, MigrateStep};
pub use self::leaders::{Electorate, Leaders};
pub use self::libraries::{Libraries, LibraryTexts};
pub use self::losses::{LossCause, PossibleLoss};
pub use self::messenger::Messenger;
pub use self::node_health::{DiskHealth, Impairment, NodeHealth, Quarantine, QuarantineCause};
pub use self::ownership::FeedReaders;
use self::ownership::{Ownership, SlotContext};
pub use self::peers::{
    BusLink, ClientEndpoints, ClientTransport, ClusterId, ClusterNode, Deployment, HandshakeError,
    IdentityCheck, LinkDirection, LinkId, NodeAddress, NodeFlags, NodeIndex, NodeProfile, Nodes,
    Peers, PortChecks, Signing,
};
pub use self::redis_rules::PeerSoftware;
use self::redis_rules::RedisRules;
pub use self::role::{
    DurabilityGap, FailoverRefusal, Group, Handover, HealthFacts, LocalData, Members,
    PrimaryStatus, Role, StallReason, WriteProgress,
};
use self::routing::SlotSource;
pub use self::routing::{
    ClusterState, KeyPresence, Route, RouteRequest, Router, Routing, SlotTable,
};
pub use self::settings::{ClusterSettings, EndpointType, Seed};
pub use self::shard_log::ShardLog;
use self::shared::SharedItems;
pub use self::slot_states::{
    KeyState, LogProgress, OpenSlot, ServiceState, SlotImport, SlotMoves, SlotRecords, SlotState,
    SlotStates, TransferOutcome, to_set, to_slots,
};
pub use self::slot_writer::SlotWriter;
pub use self::start::BootstrapNode;
use self::store::{ChangeCount, Counted};
pub use self::store::{NodesConfError, SaveUrgency, Store};
pub use self::wire::message::{CursorNotice, Fence};

/// How complete and how recent this node's dataset is, as reported by replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// The replication offset, or 0 for a replica that has not completed a full sync.
    pub offset: u64,
    /// On a replica, the time since it last heard from its primary. `None` if it has not completed
    /// a full sync, or has never had a working link to this primary.
    pub age_ms: Option<u64>,
    /// Whether the node is loading a file or receiving a snapshot, in which case `offset` does not
    /// describe its dataset.
    pub is_loading: bool,
    /// The log offset that the keyspace reflects, which stays valid while a snapshot is being
    /// transferred. `None` while keys are changing outside the log.
    pub log_end: Option<u64>,
    /// Whether the log is a copy of a primary's log. After a promotion, this stays true until the
    /// event loop has performed [`ClusterAction::Follow`].
    pub is_copy: bool,
    /// The shard that this replica has left. Cleared by its next sync.
    pub former_shard: Option<ShardId>,
}

/// The inputs that accompany every event: the current time and the state of the local dataset.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// A fresh reading of `io::clock::now_ms`. Leases depend on it.
    pub now_ms: u64,
    pub keys: &'a dyn SlotKeys,
    /// How much of the shard's data this node has.
    pub copied: ReplicationProgress,
}

/// The cluster as seen by one node.
///
/// A shared reference gives read-only access to every component. A mutable one lends out the
/// components that an operation needs, as the module documentation describes.
pub struct Cluster {
    settings: ClusterSettings,
    peers: Peers,
    leaders: Leaders,
    role: Role,
    slot_states: SlotSource,
    routing: Routing,
    store: Store,
    in_flight: InFlightKeys,
    libraries: Libraries,
    shared: SharedItems,
    entries: ShardLogEntries,
    ownership: Ownership,
    out: Outbox,
    rng: Rng,
}

impl Cluster {
    // ---- read-only access to the components

    #[inline]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    #[inline]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    #[inline]
    pub fn leaders(&self) -> &Leaders {
        &self.leaders
    }

    #[inline]
    pub fn role(&self) -> &Role {
        &self.role
    }

    #[inline]
    pub fn slot_states(&self) -> &SlotStates {
        &self.slot_states
    }

    #[inline]
    pub fn routing(&self) -> &Routing {
        &self.routing
    }

    #[inline]
    pub fn store(&self) -> &Store {
        &self.store
    }

    #[inline]
    pub fn in_flight(&self) -> &InFlightKeys {
        &self.in_flight
    }

    #[inline]
    pub fn shared(&self) -> &SharedItems {
        &self.shared
    }

    pub fn entries(&self) -> &ShardLogEntries {
        &self.entries
    }

    #[inline]
    pub fn outbox(&self) -> &Outbox {
        &self.out
    }

    // ---- operations that concern only one component

    /// For links, handshakes and statistics. Removing a node or changing its role concerns other
    /// components too, so it must be left to this type.
    #[inline]
    pub fn peers_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }

    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// No other component depends on the content of the cluster-wide items.
    pub fn shared_mut(&mut self) -> &mut SharedItems {
        &mut self.shared
    }

    pub(crate) fn outbox_mut(&mut self) -> &mut Outbox {
        &mut self.out
    }

    // ---- shortcuts for common queries

    #[inline]
    pub fn nodes(&self) -> &Nodes {
        &self.peers.nodes
    }

    #[inline]
    pub fn slots(&self) -> &SlotTable {
        self.routing.slots()
    }

    #[inline]
    pub fn myself(&self) -> NodeIndex {
        self.peers.nodes.myself()
    }

    #[inline]
    pub fn me(&self) -> &ClusterNode {
        self.peers.nodes.me()
    }

    /// Whether this node owns slots.
    pub fn has_slots(&self) -> bool {
        self.routing.has_slots(&self.peers.nodes)
    }

    /// See [`Peers::is_new`].
    pub fn is_new(&self) -> bool {
        self.peers.is_new(&self.settings, &self.routing)
    }

    // ---- views

    pub fn electorate(&self) -> Electorate<'_> {
        Electorate::new(&self.peers.nodes, &self.routing, self.role.shard())
    }

    pub fn members(&self) -> Members<'_> {
        let Cluster { settings, peers: Peers { nodes, .. }, leaders, routing, role, .. } = self;
        Members { settings, nodes, leaders, routing, role }
    }

    pub fn group(&self) -> Group<'_> {
        let Cluster { settings, peers: Peers { nodes, .. }, leaders, routing, role, .. } = self;
        Group { settings, nodes, leaders, routing, role }
    }

    #[inline]
    pub fn router(&self) -> Router<'_> {
        let Cluster { settings, leaders, role, slot_states, routing, .. } = self;
        Router { settings, nodes: self.nodes(), leaders, role, slot_states, routing }
    }

    pub fn moves(&self) -> SlotMoves<'_> {
        let Cluster { leaders, routing, slot_states, in_flight, role, store, ownership, .. } = self;
        SlotMoves {
            nodes: self.nodes(),
            leaders,
            routing,
            slot_states,
            in_flight,
            role,
            store,
            ownership,
        }
    }

    fn redis_rules(&self) -> RedisRules<'_> {
        let Cluster { leaders, routing, slot_states, .. } = self;
        RedisRules { nodes: self.nodes(), leaders, routing, slot_states }
    }

    // ---- calling a component with its context

    pub fn with_peers<R>(
        &mut self,
        call: impl FnOnce(&mut Peers, &mut peers::PeersContext) -> R,
    ) -> R {
        let Cluster { settings, peers, routing, role, out, .. } = self;
        call(peers, &mut peers::PeersContext { settings, routing, shard: role.shard(), out })
    }

    fn with_leaders<R>(
        &mut self,
        call: impl FnOnce(&mut Leaders, &mut leaders::LeadersContext) -> R,
    ) -> R {
        let Cluster { settings, peers, leaders, routing, role, store, out, .. } = self;
        let shard = role.shard();
        call(leaders, &mut leaders::LeadersContext { settings, peers, routing, shard, store, out })
    }

    #[inline]
    pub fn with_role<R>(&mut self, call: impl FnOnce(&mut Role, &mut role::RoleContext) -> R) -> R {
        let mut cx = role::RoleContext {
            settings: &self.settings,
            peers: &mut self.peers,
            leaders: &mut self.leaders,
            routing: &self.routing,
            slot_states: &self.slot_states,
            entries: &self.entries,
            store: &self.store,
            rng: &mut self.rng,
            out: &mut self.out,
        };
        call(&mut self.role, &mut cx)
    }

    pub fn with_in_flight<R>(
        &mut self,
        call: impl FnOnce(&mut InFlightKeys, &mut in_flight::InFlightContext) -> R,
    ) -> R {
        let Cluster { peers, leaders, role, routing, slot_states, entries, rng, out, .. } = self;
        call(
            &mut self.in_flight,
            &mut in_flight::InFlightContext {
                peers,
                leaders,
                role,
                routing,
                slot_states,
                entries,
                rng,
                out,
            },
        )
    }

    pub fn with_shared<R>(&mut self, call: impl FnOnce(&mut SharedItems, &mut Peers) -> R) -> R {
        call(&mut self.shared, &mut self.peers)
    }

    // ---- operations that need several components, but change no role

    pub fn messenger(&mut self) -> Messenger<'_> {
        let Cluster { settings, leaders, role, routing, slot_states, peers, out, .. } = self;
        Messenger { settings, leaders, role, routing, slot_states, peers, out }
    }

    pub fn shard_log(&mut self) -> ShardLog<'_> {
        let SlotWriter { cx, entries, .. } = self.slot_writer();
        ShardLog { cx, entries }
    }

    pub fn slot_writer(&mut self) -> SlotWriter<'_> {
        self.slot_admin().writer
    }

    pub fn slot_admin(&mut self) -> SlotAdmin<'_> {
        let cx = SlotContext {
            settings: &self.settings,
            role: &self.role,
            store: &self.store,
            peers: &mut self.peers,
            leaders: &mut self.leaders,
            slot_states: &mut self.slot_states,
            routing: &mut self.routing,
            in_flight: &mut self.in_flight,
            ownership: &mut self.ownership,
            out: &mut self.out,
        };
        let writer = SlotWriter { cx, entries: &mut self.entries, rng: &mut self.rng };
        SlotAdmin { writer, libraries: &mut self.libraries, shared: &mut self.shared }
    }

    fn slot_context(&mut self) -> SlotContext<'_> {
        self.slot_writer().cx
    }

    /// Asserts the invariants that can be checked locally. With debug assertions, this runs at the
    /// end of each event-loop iteration that changed something.
    fn check(&mut self) {
        self.peers.check();
        self.role.check(self.nodes());
        self.slot_states.check();
        self.routing.check();
        if !self.out.todo.contains(Todo::LEADERS) {
            self.leaders.check(self.nodes());
        }

        assert_eq!(self.slot_states.map().shard(), self.me().shard, "the map is of this shard");
        let writes_versions = self.slot_states.led_term().is_some();
        assert!(self.me().is_primary() || !writes_versions, "a replica writes no versions");

        // The role only records changes of the shard protocol at fixed points of an iteration, so
        // the store can be compared only when none is pending.
        if !self.role.shard().is_dirty() {
            let member = self.role.shard().saved().clone();
            self.store.check(self.change_count(), store::Additions { member, ..self.additions() });
        }
    }
}
