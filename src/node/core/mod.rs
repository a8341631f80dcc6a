//! [`Core`] holds the subjects of a node, its configuration and its time. `dispatch` runs commands
//! on it. `server` has the sockets, and provides the input and the time. The files of this folder
//! connect subjects where a command handler needs that.
//!
//! `unit.rs` has the execution units. Code that needs only a few subjects takes them as arguments
//! (`access.rs`, `group.rs`, `propagation.rs`). `info/` assembles INFO, and `report.rs` the reports
//! for the autopilot.

mod access;
mod clients;
pub mod cluster_settings;
pub mod debug;
mod durability;
pub mod group;
pub mod info;
mod keyspace;
pub mod lifecycle;
mod memory;
mod migration;
mod propagation;
mod replication;
pub mod report;
pub mod tasks;
pub mod unit;
pub mod value_limits;

pub use base::CommandId;
use base::io::clock::LapClock;
pub use base::io::clock::Now;
use base::io::net::Connector;
use base::io::reclaimer::Reclaimer;
use base::io::tls::Certificates;
use base::rng::{self, Rng};
use cluster::Cluster;
use cluster::autopilot::Autopilot;
pub use lifecycle::{Lifecycle, ShutdownOptions};
use scripting::Scripts;
use storage::keyspace::{Keyspace, Sharding};
use storage::log::Log;
pub use tasks::Task;
pub use unit::{Actor, Unit};

use crate::acl::Acl;
use crate::aof::Aof;
use crate::clients::Clients;
use crate::config::Config;
use crate::durability::{Durability, Voucher};
use crate::forward::Forwarding;
use crate::memory::Memory;
use crate::migration::Migration;
use crate::module::DerivedIndexes;
use crate::module::scatter_gather::Gathered;
use crate::observe::Stats;
use crate::replication::Replication;
use crate::snapshot::Snapshots;

/// The state of one node.
pub struct Core {
    // ---- configuration and identity
    pub config: Config,
    pub identity: Identity,
    pub debug: debug::DebugSettings,
    pub acl: Acl,

    // ---- data and its files
    pub keyspace: Keyspace,
    pub scripts: Scripts,
    pub indexes: DerivedIndexes,
    pub snapshots: Snapshots,
    pub aof: Aof,
    pub durability: Durability,
    pub voucher: Voucher,
    /// The log: the stream of all changes, as commands. Replicas and the append-only file read it.
    pub log: Log,
    /// Frees values and files in the background.
    pub reclaimer: Reclaimer,
    pub memory: Memory,

    // ---- clients
    pub clients: Clients,
    /// The replies of the other shards to scatter-gather commands.
    pub gathered: Gathered,

    // ---- other nodes
    pub replication: Replication,
    /// The cluster, or the failover group. Keys have slots only with `config.cluster_enabled`.
    pub cluster: Option<Box<Cluster>>,
    /// Exists together with `cluster`.
    pub autopilot: Option<Box<Autopilot>>,
    group: group::Group,
    /// The ports that the node listens on.
    pub ports: cluster_settings::Ports,
    /// Opens connections to other nodes.
    pub connector: Connector,
    /// The TLS of new connections.
    pub certificates: Certificates,
    /// Atomic slot migrations, and the connections of MIGRATE.
    pub migration: Migration,
    /// The requests of the standalone port that other nodes serve.
    pub forwarding: Forwarding,

    // ---- the event loop: time, and tasks for the node
    /// The time of the node. It is read once per turn of the loop, and after long units. Commands
    /// use the time of their [`Unit`].
    pub now: Now,
    /// Measures the duration of each command. Code that does other work between two commands must
    /// call `laps.pause()`, so that this work does not count as part of the next command.
    pub laps: LapClock,
    /// Random numbers for sampling. They are not secret.
    pub rng: Rng,
    pub tasks: Vec<Task>,
    /// The running request, for the crash report.
    pub running: unit::RunningRequest,
    pub lifecycle: Lifecycle,

    // ---- statistics
    /// Counters, the slow log, latencies, and the figures of the system.
    pub stats: Stats,
}

/// Facts about the process, and the names of all commands. Only `listeners` can change after the
/// start.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Forty hex digits that are new at each start.
    pub run_id: String,
    /// When the process has started.
    pub started: Now,
    /// The addresses that the node listens on, for INFO.
    pub listeners: Vec<Listening>,
    /// The path of the program, for INFO.
    pub executable: String,
    /// The full names of all commands. The index is the `CommandId`.
    pub command_names: Vec<&'static str>,
}

/// One way to connect to the node, for INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listening {
    /// `tcp`, `tls` or `unix`.
    pub name: &'static str,
    /// The addresses, or the path of a unix socket.
    pub binds: Vec<String>,
    /// The port, or 0 for a unix socket.
    pub port: u16,
}

impl Core {
    /// Creates a node with an empty keyspace. `command_names` are the full names by `CommandId`.
    pub fn new(config: Config, command_names: Vec<&'static str>, now: Now) -> Self {
        let sharded_dbs = config.cluster_enabled.then_some(config.cluster_databases as usize);
        let keyspace =
            Keyspace::with_sharding(config.databases as usize, sharded_dbs.map(Sharding::new));
        let identity = Identity {
            run_id: rng::hex_id(),
            started: now,
            listeners: Vec::new(),
            executable: String::new(),
            command_names,
        };
        let (clients, scripts) = (Clients::default(), Scripts::new(config.redis_version));
        let memory = Memory::new(clients.reply_limits().clone(), scripts.limits.clone());
        let mut rng = Rng::from_entropy();
        let mut core = Core {
            acl: Acl::default(),
            log: Log::new(keyspace.sharding()),
            keyspace,
            cluster: None,
            autopilot: None,
            group: group::Group::default(),
            ports: cluster_settings::Ports::default(),
            clients,
            stats: Stats::new(identity.command_names.len()),
            snapshots: Snapshots::new(now),
            memory,
            reclaimer: Reclaimer::default(),
            lifecycle: Lifecycle::Running,
            debug: debug::DebugSettings::default(),
            tasks: Vec::new(),
            running: unit::RunningRequest::default(),
            laps: LapClock::default(),
            scripts,
            indexes: DerivedIndexes::default(),
            gathered: Gathered::default(),
            connector: Connector::default(),
            certificates: Certificates::default(),
            migration: Migration::default(),
            forwarding: Forwarding::new(rng.next_u64()),
            now,
            aof: Aof::default(),
            voucher: Voucher::default(),
            durability: Durability::new(),
            replication: Replication::default(),
            rng,
            identity,
            config,
        };
        core.keyspace.seed(core.rng.next_u64());
        core.acl.set_default_passwords(&core.config);
        core.configure_keyspace();
        core.set_now(now);
        core
    }

    /// Sets the time for lookups, and for units that start later.
    pub fn set_now(&mut self, now: Now) {
        self.now = now;
        self.keyspace.set_now(now.unix_ms());
        if let Some(cluster) = &mut self.cluster {
            cluster.set_clock_skew(now.skew());
        }
    }

    /// Whether the keys, the functions and the log show the same moment between two units. This is
    /// false during a script, and after the end of the node.
    #[inline]
    pub fn has_whole_data(&self) -> bool {
        self.scripts.running.is_none() && !self.lifecycle.has_ended()
    }

    /// Whether most commands get the error LOADING.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.snapshots.is_loading()
    }

    /// Whether a load is running or has failed. Then the node does not replace its files by itself,
    /// because they have more data than the keyspace.
    pub fn lacks_data(&self) -> bool {
        self.is_loading() || self.replication.lacks_data()
    }

    /// Returns the full name of a command (`config|get`).
    pub fn command_name(&self, id: CommandId) -> &'static str {
        self.identity.command_names[id.0 as usize]
    }
}
