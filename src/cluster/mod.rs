//! The cluster: its nodes, the owner of each slot, and the protocol with which nodes agree on both.
//! In this folder, "this node" is the node that runs the code. The cluster is a state machine
//! without I/O. The event loop passes packets, link events and the time to the cluster, and
//! performs the [`Action`]s that the cluster returns. The commands of CLUSTER call the operations
//! in `admin`, and the dispatcher asks for the node that serves a key. This folder uses no clock,
//! sockets or files.
//!
//! The rules are those of Redis 7.2, and comments name the function that each rule comes from.
//! Between nodes of this program, these files add to them:
//!
//! | file | job |
//! |---|---|
//! | `identity.rs` | who is at the other end of a connection |
//! | `succession.rs` | which nodes have lost their volumes |
//! | `terms.rs` | inside a shard, the term decides who is the primary |
//! | `members.rs` | runs the shard protocol (`crate::shard`) for `min-replicas-to-ack` |
//! | `affiliation.rs` | which cluster this node belongs to, and whose packets it admits |
//! | `relay.rs`, `inspect.rs`, `upkeep.rs` | what `crate::autopilot` needs from the cluster |
//! | `electorate.rs` | with fewer than three shards, the nodes of a shard vote |
//! | `entries.rs` | terms and states of slots in the log |
//! | `slot_transfer.rs`, `leaving.rs` | a slot and its keys move safely, although nodes fail |
//! | `moves.rs` | the slots of an atomic migration change their owner |
//! | `group.rs` | one shard that clients see as a standalone server |
//! | `message.rs` | the messages for all this |
//! | `bounds.rs`, `signing.rs` | which numbers and which messages of a peer count |

pub mod action;
pub mod admin;
mod affiliation;
mod bounds;
mod candidates;
mod claims;
mod cron;
pub mod describe;
mod electorate;
pub mod entries;
mod failover;
mod following;
pub mod found;
mod gossip;
mod group;
mod handover;
mod handshake;
mod health;
mod heartbeat;
pub mod id;
mod identity;
mod inspect;
mod leaving;
mod libraries;
pub mod link;
mod linking;
mod manual;
mod members;
mod message;
mod moves;
pub mod node;
pub mod nodes;
pub mod nodes_conf;
mod publish;
mod receive;
pub mod redirect;
mod relay;
mod roles;
mod saving;
pub mod settings;
mod signing;
mod slot_transfer;
pub mod slots;
mod state;
mod succession;
mod terms;
#[cfg(test)]
pub(crate) mod tests;
mod upkeep;
mod vote;
mod voters;
pub mod wire;

use std::collections::BTreeMap;

use bitflags::bitflags;

pub use action::Action;
pub use admin::{AdminError, FailoverKind, ResetKind, SlotChange};
pub use affiliation::ClusterId;
pub use group::{NoFailover, Standing};
pub use handover::Handover;
pub use handshake::HandshakeError;
pub use id::{Epoch, MigrationId, NodeId, ShardId};
pub use identity::{Deployment, IdentityCheck};
pub use inspect::OpenSlot;
pub use leaving::{KeyNames, MigrateStep};
pub use libraries::LibraryTexts;
pub use link::{Ends, Link, LinkId, Links};
pub use members::Gap;
pub use message::Fence;
pub use moves::Move;
pub use node::{Address, ForClients, Node, NodeFlags, Viewer};
pub use nodes::{NodeIndex, Nodes};
pub use nodes_conf::NodesConfError;
pub use redirect::{Census, Query, Route};
pub use relay::{Greeter, Notice, Sender};
pub use settings::{EndpointType, Seed, Settings};
pub use signing::Signing;
pub use slots::SlotTable;

use crate::base::limits::{FORGOTTEN_NODES_MAX, FORGOTTEN_SECONDS_MAX};
use crate::base::rng::Rng;
use crate::keyspace::{Keyspace, Slot};
pub use crate::keyspace::{SlotSet, all_slots};
use crate::shard::{Pacemaker, Quorum, Saved, Shard};
use affiliation::Affiliation;
use entries::Entries;
use failover::Election;
use following::Source;
use handover::Shutdown;
use leaving::Batch;
use manual::ManualFailover;
use moves::Moves;
use relay::Relay;
use saving::Saving;
use slot_transfer::Transfers;
use succession::FirstPlace;
use voters::ShardRecord;
use wire::MessageKind;

/// The state of the cluster for this node (`cluster_state` in CLUSTER INFO).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// This node accepts commands.
    Ok,
    /// The cluster is down for this node. `state.rs` has the reasons.
    Fail,
}

/// Information about keys that the cluster needs.
pub trait SlotKeys {
    /// Counts the keys of all databases. In a failover group, each slot counts all keys.
    fn keys_in_slot(&self, slot: Slot) -> usize;

    fn is_empty(&self) -> bool {
        all_slots().all(|slot| self.keys_in_slot(slot) == 0)
    }

    /// See [`Keyspace::flushes`].
    fn flushes(&self) -> u64 {
        0
    }
}

impl SlotKeys for Keyspace {
    fn keys_in_slot(&self, slot: Slot) -> usize {
        (0..self.databases()).map(|db| self.count_in_slot(db, slot)).sum()
    }

    fn is_empty(&self) -> bool {
        self.total_keys() == 0
    }

    fn flushes(&self) -> u64 {
        self.flushes()
    }
}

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
    /// Whether the loaded data comes from this node's own files, and not from its primary.
    pub loads_own_files: bool,
    /// The offset up to which the keys reflect the log, also while a snapshot is on its way. `None`
    /// while the keys change without the log.
    pub log_end: Option<u64>,
    /// Whether the log follows a primary. That lasts a moment longer than the role in the cluster.
    pub is_copy: bool,
    /// The shard that this replica has left, until its next synchronization.
    pub former_shard: Option<ShardId>,
}

/// The data that the event functions need.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// The wall clock, milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The clock for leases (`io::clock::boot_ms`).
    pub boot_ms: u64,
    pub keys: &'a dyn SlotKeys,
    /// This node's copy of the data.
    pub copied: Copied,
}

bitflags! {
    /// Work for [`Cluster::before_sleep`] (Redis: CLUSTER_TODO_*).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Todo: u16 {
        const UPDATE_STATE = 1;
        const SAVE = 1 << 1;
        /// Sync nodes.conf to disk before any packet is sent.
        const FSYNC = 1 << 2;
        const FAILOVER = 1 << 3;
        /// Tell the primary of this node that this node is its replica.
        const GREET_PRIMARY = 1 << 4;
        /// Process the heartbeats that arrived during a busy script.
        const POSTPONED = 1 << 5;
        /// Continue the shard protocol.
        const SHARD = 1 << 6;
    }
}

#[derive(Clone, Debug, Default)]
pub struct BusStats {
    pub sent: [u64; MessageKind::ALL.len()],
    pub received: [u64; MessageKind::ALL.len()],
    pub sent_bytes: [u64; MessageKind::ALL.len()],
    pub received_bytes: [u64; MessageKind::ALL.len()],
    /// Packets that were ignored, because they are invalid or of an unknown kind or version.
    pub malformed: u64,
    /// Links that were closed because their send buffer exceeded its limit.
    pub link_buffer_limit_exceeded: u64,
}

/// Periodic work that tests can switch off with DEBUG.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disabled {
    pub random_ping: bool,
    pub reconnection: bool,
}

/// The cluster as one node sees it.
pub struct Cluster {
    pub settings: Settings,
    pub nodes: Nodes,
    pub slots: SlotTable,
    pub links: Links,
    pub stats: BusStats,
    pub disabled: Disabled,
    pub signing: Signing,
    myself: NodeIndex,
    current_epoch: Epoch,
    last_vote_epoch: Epoch,
    /// This node as a member of its shard.
    shard: Shard<NodeId>,
    pacemaker: Pacemaker<NodeId>,
    /// The shards that have had an election.
    shards: BTreeMap<ShardId, ShardRecord>,
    entries: Entries,
    leaving: BTreeMap<Slot, Batch>,
    moves: Moves,
    affiliation: Affiliation,
    relay: Relay,
    first_place: Option<FirstPlace>,
    state: State,
    owners: Owners,
    /// Forgotten nodes, and the time when gossip may add each again (ms since the Unix epoch).
    forgotten: BTreeMap<NodeId, u64>,
    /// Whether the last write of nodes.conf failed. Then this node gives no votes until a write
    /// succeeds.
    unsaved: bool,
    todo: Todo,
    actions: Vec<Action>,
    rng: Rng,
    run: Run,
}

/// Cached counts of slot owners and their slots, so that CLUSTER INFO need not visit all nodes.
/// They are updated together with the cluster state.
#[derive(Clone, Copy, Debug, Default)]
struct Owners {
    /// Number of primaries that own slots. More than half of them are a majority.
    primaries: usize,
    /// Number of these primaries that answer.
    reached: usize,
    slots_pfail: usize,
    slots_fail: usize,
}

/// State that does not survive a restart.
#[derive(Debug, Default)]
struct Run {
    /// A random number that tells this process from others with the same node ID.
    number: u16,
    /// The last applied value of cluster-announce-ip.
    announced_ip: Option<Box<str>>,
    /// Number of heartbeats built so far. [`Node::last_in_gossip`] stores this number, so that no
    /// heartbeat contains a node twice.
    heartbeats: u64,
    /// Number of cron runs.
    ticks: u64,
    /// Number of nodes in PFAIL with a known address, at the last cron run.
    pfail_nodes: usize,
    /// When this node first computed the cluster state.
    first_look_ms: Option<u64>,
    /// When the last turn began.
    awake_ms: u64,
    /// When this node last reached only a minority of the primaries, or continued after a
    /// suspension.
    minority_ms: Option<u64>,
    /// Whether a replica may have taken over while this primary was down or in a minority, and the
    /// news may still be on its way.
    may_have_successor: bool,
    /// Why the cluster is down, as the server log has last said.
    outage: Option<&'static str>,
    /// The state of saving nodes.conf, and the votes that wait for it.
    saving: Saving,
    /// Where the log comes from, as last given to the event loop.
    source: Source,
    /// The primary that this node has last replicated from. After a restart, the one in nodes.conf.
    followed_id: Option<NodeId>,
    /// What [`Cluster::is_governed`] and [`Cluster::leads`] were at the last `UpdateGates`.
    gates: (bool, bool),
    /// The members and the gap that the server log has last named.
    quorum: Quorum<NodeId>,
    gap: Option<Gap>,
    /// The replicas that this primary leaves out of its members, and until when, on the clock for
    /// leases.
    released: BTreeMap<NodeId, u64>,
    /// The N to which an operator has told this primary to go down.
    allowed_acks: Option<usize>,
    /// The offset whose commit this replica has asked for, and the time of the question.
    awaited: Option<(u64, u64)>,
    /// The end of the longest lease that this node has asked for, on the clock for leases.
    lease_end_ms: u64,
    transfers: Transfers,
    /// Whether this primary has been without slots since it last got the function libraries.
    lacks_libraries: bool,
    /// Grows with each change of [`Cluster::moves`].
    moves_version: u64,
    /// When this node last logged why its shard cannot serve.
    warned_ms: u64,
    has_warned_of_voters: bool,
    /// Whether a node of a failover group has written the nodes.conf that this process has read.
    has_group_file: bool,
    /// This node's attempt to become the primary.
    election: Option<Election>,
    /// The last epoch in which this node has voted before its start. nodes.conf does not say for
    /// which shards.
    old_vote_epoch: Epoch,
    /// The cron run in which this replica has last announced a failure in another shard.
    announced_tick: u64,
    /// Number of elections in a row in which this replica did not get the majority in time.
    late_elections: u64,
    /// The deadline for replacing a primary that still works but has lost data.
    rescue_until_ms: u64,
    /// Whether nodes.conf still names the former shard of this node.
    is_shard_unsaved: bool,
    /// This replica asks for votes only after this time, because another replica of the same
    /// primary is asking. In ms since the Unix epoch.
    rival_until_ms: u64,
    manual: Option<ManualFailover>,
    /// Set while this node shuts down.
    shutdown: Option<Shutdown>,
}

impl Cluster {
    /// Creates a new node. It has a random id and no slots, and knows no other nodes.
    pub fn new(settings: Settings, mut rng: Rng, now_ms: u64) -> Self {
        let mut nodes = Nodes::default();
        let flags = NodeFlags::MYSELF | NodeFlags::PRIMARY;
        let id = NodeId::random(&mut rng);
        let shard = ShardId::random(&mut rng);
        let me = Node::new(id, shard, flags, Address::default(), now_ms);
        let myself = nodes.insert(me).expect("the table is empty");
        let mut cluster = Cluster::assemble(settings, nodes, SlotTable::default(), myself, rng);
        cluster.note_first_place();
        cluster.mark(Todo::SAVE | Todo::FSYNC);
        cluster
    }

    fn assemble(
        settings: Settings,
        nodes: Nodes,
        slots: SlotTable,
        myself: NodeIndex,
        mut rng: Rng,
    ) -> Self {
        let run = Run { number: rng.next_u64() as u16, ..Run::default() };
        let shard =
            Shard::start(nodes[myself].id, Saved::default(), None, nodes[myself].is_primary());
        let mut cluster = Cluster {
            settings,
            nodes,
            slots,
            links: Links::default(),
            stats: BusStats::default(),
            disabled: Disabled::default(),
            signing: Signing::default(),
            myself,
            current_epoch: Epoch(0),
            last_vote_epoch: Epoch(0),
            shard,
            pacemaker: Pacemaker::default(),
            shards: BTreeMap::new(),
            entries: Entries::default(),
            leaving: BTreeMap::new(),
            moves: Moves::default(),
            affiliation: Affiliation::default(),
            relay: Relay::default(),
            first_place: None,
            state: State::Fail,
            owners: Owners::default(),
            forgotten: BTreeMap::new(),
            unsaved: false,
            todo: Todo::UPDATE_STATE,
            actions: Vec::new(),
            rng,
            run,
        };
        cluster.slots.set_myself(myself);
        cluster.apply_settings();
        cluster
    }

    /// Applies the settings that describe this node (Redis: clusterUpdateMyselfFlags,
    /// clusterUpdateMyselfIp and others).
    pub fn apply_settings(&mut self) {
        let Settings { hostname, human_name, for_clients, port, tls_port, bus_port, .. } =
            self.settings.clone();
        let announced = self.settings.announce_ip.clone();
        let no_failover = self.settings.replica_no_failover;
        let before = std::mem::replace(&mut self.run.announced_ip, announced.clone());
        let me = self.me_mut();
        me.flags.set(NodeFlags::NOFAILOVER, no_failover);
        me.hostname = hostname;
        me.human_name = human_name;
        me.for_clients = for_clients;
        me.address.port = port;
        me.address.tls_port = tls_port;
        me.address.bus_port = bus_port;
        match announced {
            Some(ip) => me.address.ip = ip,
            // Without an announced address, this node learns its address from the next ping.
            None if before.is_some() => me.address.ip = Box::default(),
            None => {}
        }
        self.todo |= Todo::SAVE | Todo::UPDATE_STATE | Todo::SHARD | Todo::FAILOVER;
    }

    // ---- reading the state

    #[inline]
    pub fn myself(&self) -> NodeIndex {
        self.myself
    }

    pub fn me(&self) -> &Node {
        &self.nodes[self.myself]
    }

    fn me_mut(&mut self) -> &mut Node {
        let myself = self.myself;
        &mut self.nodes[myself]
    }

    #[inline]
    pub fn state(&self) -> State {
        self.state
    }

    /// The greatest epoch of the cluster that this node knows.
    pub fn current_epoch(&self) -> Epoch {
        self.current_epoch
    }

    pub fn last_vote_epoch(&self) -> Epoch {
        self.last_vote_epoch
    }

    /// Number of primaries that own slots. More than half of them are a majority.
    pub fn size(&self) -> usize {
        self.owners.primaries
    }

    /// The primary of a node. For a primary, the node itself.
    pub fn primary_of(&self, node: NodeIndex) -> Option<NodeIndex> {
        let known = &self.nodes[node];
        if known.is_replica() { known.replica_of } else { Some(node) }
    }

    /// Whether this node or its primary owns a slot.
    pub fn is_in_shard(&self, slot: Slot) -> bool {
        self.slots.owner(slot).is_some_and(|owner| Some(owner) == self.primary_of(self.myself))
    }

    /// The replicas of a node, in order of their index.
    pub fn replicas_of(&self, primary: NodeIndex) -> impl Iterator<Item = NodeIndex> + '_ {
        let replicas = self.nodes.iter().filter(move |(_, n)| n.replica_of == Some(primary));
        replicas.map(|(index, _)| index)
    }

    // ---- changing the state, for the other files of this folder

    /// Updates this node's replication offset, which is in the header of its packets.
    fn update_offset(&mut self, env: Env) {
        self.update_position(env.copied);
        let me = self.me_mut();
        me.replication_offset = env.copied.offset;
        me.replication_offset_ms = env.now_ms;
    }

    /// Requests work for [`Cluster::before_sleep`].
    pub fn mark(&mut self, todo: Todo) {
        self.todo |= todo;
    }

    /// Removes a node and all references to it. Its slots have no owner then, and its links are
    /// closed.
    fn remove_node(&mut self, index: NodeIndex) {
        debug_assert!(index != self.myself);
        self.set_primary_of(index, None);
        let Some(gone) = self.nodes.remove(index) else { return };
        self.slots.forget(index);
        if gone.shard == self.me().shard || self.shard.saved().lists.contains(gone.id) {
            self.shard.on_departure(gone.id);
        }
        self.pacemaker.forget(gone.id);
        for (_, node) in self.nodes.iter_mut() {
            if node.replica_of == Some(index) {
                node.replica_of = None;
            }
            node.failure_reports.retain(|report| report.reporter != gone.id);
        }
        for link in [gone.link, gone.inbound].into_iter().flatten() {
            self.links.remove(link);
            self.actions.push(Action::Close(link));
        }
    }

    // ---- nodes that CLUSTER FORGET removed

    /// Blacklists a node, so that gossip cannot add it again. `seconds` may come from a peer. It is
    /// capped at `FORGOTTEN_SECONDS_MAX`, or at this node's own setting if that is greater (Redis:
    /// clusterBlacklistAddNode).
    pub fn forbid(&mut self, id: NodeId, seconds: u64, now_ms: u64) {
        self.forgotten.retain(|_, until| *until > now_ms);
        let seconds = seconds.min(FORGOTTEN_SECONDS_MAX.max(self.settings.forget_seconds));
        let until = now_ms.saturating_add(seconds.saturating_mul(1000));
        self.forgotten.insert(id, until);
        if self.forgotten.len() > FORGOTTEN_NODES_MAX {
            let soonest = self.forgotten.iter().min_by_key(|&(id, until)| (*until, *id));
            if let Some(id) = soonest.map(|(id, _)| *id) {
                self.forgotten.remove(&id);
            }
        }
    }

    /// Whether a node is on the blacklist, so that gossip cannot add it.
    pub fn is_forbidden(&self, id: &NodeId, now_ms: u64) -> bool {
        self.forgotten.get(id).is_some_and(|&until| until > now_ms)
    }

    // ---- epochs

    /// The greatest config epoch of all nodes, or the current epoch if it is greater (Redis:
    /// clusterGetMaxEpoch).
    pub fn max_epoch(&self) -> Epoch {
        let epochs = self.nodes.iter().map(|(_, node)| node.config_epoch);
        epochs.max().unwrap_or_default().max(self.current_epoch)
    }

    /// Gives this node a new config epoch that is greater than all known epochs, without votes
    /// (Redis: clusterBumpConfigEpochWithoutConsensus). Does nothing if this node's epoch is
    /// nonzero and already the greatest. Returns whether the epoch has changed.
    pub fn bump_epoch(&mut self) -> bool {
        let max = self.max_epoch();
        let mine = self.me().config_epoch;
        if mine != Epoch(0) && mine == max {
            return false;
        }
        self.take_new_epoch();
        true
    }

    /// Gives this node a new config epoch that is greater than all known epochs.
    ///
    /// Among shards with members, this needs a lease, an election or an operator. A primary
    /// without a lease may be replaced, and would outbid shards that have slots from its successor.
    pub(crate) fn take_new_epoch(&mut self) {
        self.current_epoch = self.max_epoch().next();
        self.me_mut().config_epoch = self.current_epoch;
        self.mark(Todo::SAVE | Todo::FSYNC);
        log::info!("New configEpoch set to {}", self.current_epoch);
    }

    // ---- actions for the event loop

    /// Whether the next turn must not wait for an event.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.todo.contains(Todo::SHARD)
    }

    /// Removes and returns the queued actions, in order.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }
}
