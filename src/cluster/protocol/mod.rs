//! The cluster: its nodes, the owner of each slot, and the protocol with which nodes agree on both.
//! In this folder, "this node" is the node that runs the code. The cluster is a state machine
//! without I/O. The event loop passes packets, link events and the time to the cluster, and
//! performs the [`Action`]s that the cluster returns. The rules are those of Redis 7.2 unless a
//! comment says otherwise, and comments name the function that each rule comes from.
//!
//! Each part answers one question, and owns the state for it:
//!
//! | part | type | question |
//! |---|---|---|
//! | `peers/` | [`Peers`] | Which nodes exist, where are they, do they answer? |
//! | `leaders/` | [`Leaders`] | Which node leads each shard? Epochs, terms and votes. |
//! | `role/` | [`Role`] | What is this node? Its members, elections and manual failovers. |
//! | `slot_states/` | [`SlotStates`] | Which shard owns a slot, and what are its keys here? |
//! | `routing/` | [`Routing`] | Where does a request go? |
//! | `store/` | [`Store`] | Does nodes.conf have each change? |
//! | `shared/` | [`Shared`] | Which users, directives and libraries belong to all nodes? |
//! | `redis_rules/` | | What can a foreign node do, and what do its claims mean? |
//! | `wire/` | | What do packets and messages look like? |
//! | `entries.rs` | `Entries` | What does a primary log besides the changes of keys? |
//! | `leaving.rs` | [`Leaving`] | Which keys may be on both ends of a MIGRATE? |
//! | `libraries.rs` | [`Libraries`] | Does a new shard lack the function libraries? |
//!
//! A part borrows what it needs from other parts in a `Context`, and asks for work in the `Outbox`.
//! A question that needs several parts is asked of a type that borrows them and changes
//! nothing: [`Electorate`], [`Members`], [`Group`], [`Router`], [`Moves`], `RedisRules`.
//!
//! [`Cluster`] connects the parts:
//!
//! | file | what the file handles |
//! |---|---|
//! | `start.rs` | a new node, the founding of a cluster, and nodes.conf |
//! | `turn.rs` | the cron and the end of a turn |
//! | `receive.rs` | links, packets and messages |
//! | `transitions.rs` | each change of this node's role or shard |
//! | `ownership.rs` | the slot map's changes, questions and answers |
//! | `moves.rs` | the steps of a migration, and the entries in the log |
//! | `admin.rs` | the commands of an operator and of the autopilot |
//! | `routing/derive.rs` | the derivation of the slot table, after each change of its inputs |
//!
//! Invariants between the parts (`Cluster::check`):
//! 1. The slot map belongs to the shard of this node.
//! 2. Only a primary writes versions of the slot map.
//!
//! The glossary in `src/architecture.md` explains the words.

mod action;
mod admin;
pub mod entries;
mod id;
mod leaders;
mod leaving;
mod libraries;
mod moves;
mod ownership;
mod peers;
mod receive;
mod redis_rules;
mod role;
mod routing;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod settings;
pub mod shared;
mod slot_states;
mod start;
mod store;
#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(test)]
pub mod tests;
mod transitions;
mod turn;
pub mod wire;

use base::rng::Rng;
pub use base::slots::{SlotKeys, SlotSet, all_slots};

pub use self::action::{Action, Greeter, Notice, Outbox, Sender, Todo};
pub use self::admin::{AdminError, FailoverKind, ResetKind, SlotChange, slots_of_ranges};
use self::entries::Entries;
pub use self::id::{Epoch, MigrationId, NodeId, ShardId};
pub use self::leaders::{Electorate, Leaders};
pub use self::leaving::{KeyNames, Leaving, MigrateStep};
pub use self::libraries::{Libraries, LibraryTexts};
use self::ownership::Ownership;
pub use self::peers::{
    Address, ClusterId, Deployment, Ends, ForClients, HandshakeError, IdentityCheck, Link, LinkId,
    Node, NodeFlags, NodeIndex, Nodes, Peers, Profile, Signing, Viewer,
};
pub use self::redis_rules::Program;
use self::redis_rules::RedisRules;
pub use self::role::{Gap, Group, Handover, Members, NoFailover, Obstacle, Role, Standing, Writes};
use self::routing::SlotSource;
pub use self::routing::{Census, Query, Route, Router, Routing, SlotTable, State};
pub use self::settings::{EndpointType, Seed, Settings};
use self::shared::Shared;
pub use self::slot_states::{
    GiveOutcome, Import, KeyState, LogProgress, Moves, OpenSlot, Service, SlotState, SlotStates,
};
pub use self::start::Founder;
use self::store::{ChangeCount, Counted};
pub use self::store::{NodesConfError, Store, Urgency};
pub use self::wire::message::Fence;

/// How complete and how recent this node's data is. Replication reports this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    /// The replication offset. 0 for a replica without a complete copy of its primary's data.
    pub offset: u64,
    /// For a replica: the time since its primary last sent something. `None` if the replica has no
    /// complete copy, or had no working link to this primary yet.
    pub age_ms: Option<u64>,
    /// Whether the node loads a file or receives a snapshot. Then `offset` does not show which data
    /// the node has.
    pub is_loading: bool,
    /// The offset up to which the keys reflect the log, also while a snapshot is on its way. `None`
    /// while the keys change without the log.
    pub log_end: Option<u64>,
    /// Whether the log is a copy of a primary's log. After a promotion, this stays true until the
    /// event loop has performed [`Action::Follow`].
    pub is_copy: bool,
    /// The shard that this replica has left, until its next synchronization.
    pub former_shard: Option<ShardId>,
}

/// The time and the data of this node at the moment of an event.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// A fresh reading of `io::clock::now_ms`. Leases depend on it.
    pub now_ms: u64,
    pub keys: &'a dyn SlotKeys,
    /// This node's copy of the data.
    pub copied: Copied,
}

/// The cluster as one node sees it.
///
/// A shared reference is a read-only view of all parts. Changes go through named operations,
/// because most of them concern several parts, whose invariants only this type can keep.
pub struct Cluster {
    settings: Settings,
    peers: Peers,
    leaders: Leaders,
    role: Role,
    slot_states: SlotSource,
    routing: Routing,
    store: Store,
    leaving: Leaving,
    libraries: Libraries,
    shared: Shared,
    entries: Entries,
    ownership: Ownership,
    out: Outbox,
    rng: Rng,
}

impl Cluster {
    // ---- the parts, for reading

    #[inline]
    pub fn settings(&self) -> &Settings {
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
    pub fn leaving(&self) -> &Leaving {
        &self.leaving
    }

    #[inline]
    pub fn shared(&self) -> &Shared {
        &self.shared
    }

    /// The cluster-wide items, for changing. No other part depends on their content.
    pub fn shared_mut(&mut self) -> &mut Shared {
        &mut self.shared
    }

    // ---- frequent questions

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
    pub fn me(&self) -> &Node {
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

    pub fn moves(&self) -> Moves<'_> {
        let Cluster { leaders, routing, slot_states, leaving, .. } = self;
        Moves { nodes: self.nodes(), leaders, routing, slot_states, leaving }
    }

    fn redis_rules(&self) -> RedisRules<'_> {
        let Cluster { leaders, routing, slot_states, .. } = self;
        RedisRules { nodes: self.nodes(), leaders, routing, slot_states }
    }

    // ---- calls of a part with its context

    fn with_peers<R>(&mut self, call: impl FnOnce(&mut Peers, &mut peers::Context) -> R) -> R {
        let Cluster { settings, peers, routing, role, out, .. } = self;
        call(peers, &mut peers::Context { settings, routing, shard: role.shard(), out })
    }

    fn with_leaders<R>(
        &mut self,
        call: impl FnOnce(&mut Leaders, &mut leaders::Context) -> R,
    ) -> R {
        let Cluster { settings, peers, leaders, routing, role, store, out, .. } = self;
        let shard = role.shard();
        call(leaders, &mut leaders::Context { settings, peers, routing, shard, store, out })
    }

    fn with_role<R>(&mut self, call: impl FnOnce(&mut Role, &mut role::Context) -> R) -> R {
        let mut cx = role::Context {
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

    fn with_leaving<R>(
        &mut self,
        call: impl FnOnce(&mut Leaving, &mut leaving::Context) -> R,
    ) -> R {
        let Cluster { peers, leaders, role, routing, slot_states, entries, rng, out, .. } = self;
        call(
            &mut self.leaving,
            &mut leaving::Context { peers, leaders, role, routing, slot_states, entries, rng, out },
        )
    }

    /// Asserts the invariants that one node can check. Builds with debug assertions call this at
    /// the end of each turn that has changed something.
    fn check(&mut self) {
        self.peers.check();
        self.role.check(self.nodes());
        self.slot_states.check();
        self.routing.check();
        if !self.out.todo.contains(Todo::LEADERS) {
            self.leaders.check(self.nodes());
        }
        assert_eq!(self.slot_states.map().shard(), self.me().shard, "the map is of this shard");
        let decides = self.slot_states.led_term().is_some();
        assert!(self.me().is_primary() || !decides, "a replica decides nothing");
        // The role counts a change of the shard protocol only at fixed points of a turn.
        if !self.role.shard().is_dirty() {
            let member = self.role.shard().saved().clone();
            self.store.check(self.change_count(), store::Additions { member, ..self.additions() });
        }
    }
}
