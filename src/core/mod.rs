//! The state of a node without its sockets: configuration, keyspace, clients and statistics.
//! `dispatch` runs commands on this state. `node` has the sockets, and provides the input and the
//! time.

pub mod allowance;
pub mod append_only;
pub mod aside;
mod changed_keys;
pub mod client;
pub mod clients;
pub mod cluster_settings;
pub mod debug;
pub mod defrag;
mod describe;
pub mod durations;
pub mod held;
pub mod held_messages;
pub mod info;
pub mod latency;
pub mod loading;
mod maintenance;
pub mod memory;
pub mod migration;
pub mod pause;
pub mod peers;
mod propagation;
pub mod pubsub;
mod quorum;
pub mod rates;
pub mod replicas;
pub mod replication;
pub mod slowlog;
pub mod snapshots;
pub mod stats;
pub mod strangers;
pub mod system;
pub mod tasks;
pub mod tracking;
pub mod unit;
pub mod upstream;
mod users;
pub mod value_limits;

use crate::acl::Acl;
use crate::base::clock::LapClock;
use crate::base::rng::{self, Rng};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::config::version::{REDIS_VERSION, REDIS_VERSION_NUM};
use crate::keyspace::Keyspace;
use crate::replication::Propagation;
use crate::scripting::{Scripts, Version};

pub use client::{Client, ClientId};
pub use clients::Clients;
pub use tasks::Task;
pub use unit::{Actor, Unit};

/// The version of Redis that scripts see.
const SCRIPT_VERSION: Version = Version { text: REDIS_VERSION, number: REDIS_VERSION_NUM };

/// The number of a command or subcommand. It is an index into the list of names and the list of
/// statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);

/// A point in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Wall clock, microseconds since the Unix epoch.
    pub unix_us: u64,
}

impl Now {
    /// Milliseconds since the Unix epoch.
    #[inline]
    pub fn ms(self) -> u64 {
        self.unix_us / 1000
    }

    /// Seconds since the Unix epoch.
    pub fn seconds(self) -> u64 {
        self.unix_us / 1_000_000
    }
}

/// The state of one node.
pub struct Core {
    // ---- configuration and identity
    /// The current configuration.
    pub config: Config,
    /// Facts about the process, and the names of all commands.
    pub identity: Identity,
    /// Settings of DEBUG.
    pub debug: debug::DebugSettings,
    /// Users and their rights.
    pub acl: Acl,

    // ---- data and its files
    /// All databases.
    pub keyspace: Keyspace,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// The state of saving and loading snapshots.
    pub snapshots: snapshots::Snapshots,
    /// The append-only file.
    pub append_only: append_only::AppendOnly,
    /// Decides which replies wait until changes are safe.
    pub held: held::HeldReplies,
    /// The log: the stream of all changes, as commands. Replicas and the append-only file read it.
    pub propagation: Propagation,
    /// Whether the active expiry continues in the next turn. If so, the loop does not wait for
    /// events.
    pub expiring: bool,
    /// Active defragmentation.
    pub defrag: defrag::Defrag,
    /// Whether eviction continues in the next turn. If so, the loop does not wait for events.
    pub evicting: bool,

    // ---- clients
    /// Connected clients. The client whose command runs is taken out.
    pub clients: Clients,
    /// The memory of connections that have not logged in.
    pub strangers: strangers::Strangers,
    /// Subscriptions.
    pub pubsub: pubsub::Pubsub,
    /// Client-side caching.
    pub tracking: tracking::Tracking,
    /// Pauses of clients.
    pub pause: pause::Pause,

    // ---- other nodes
    /// The state of replication.
    pub replication: replication::Replication,
    /// The cluster. `None` without cluster mode.
    pub cluster: Option<Box<Cluster>>,
    /// The ports that the node listens on.
    pub cluster_ports: cluster_settings::Ports,
    /// Connections that commands open to other nodes.
    pub peers: peers::Peers,

    // ---- the event loop: time, and tasks for the node
    /// The time of the node. It is read once per turn of the loop, and after long units. Commands
    /// use the time of their [`Unit`].
    pub now: Now,
    /// Cron runs per second.
    pub hz: u32,
    /// Measures the duration of each command. Code that does other work between two commands must
    /// call `laps.pause()`, so that this work does not count as part of the next command.
    pub laps: LapClock,
    /// Random numbers for sampling. They are not secret.
    pub rng: Rng,
    /// Tasks that handlers have given to the node.
    pub tasks: Vec<Task>,
    /// The running request, for the crash report.
    pub running: unit::RunningRequest,
    /// A shutdown that the cron must start. The cause is a signal, or a failed command from the
    /// primary.
    pub shutdown_scheduled: Option<tasks::Shutdown>,
    /// The shutdown that waits for replicas.
    pub ending: Option<tasks::Ending>,

    // ---- statistics
    /// Counters that INFO reports.
    pub stats: stats::Stats,
    /// Rates per second, and recent maxima.
    pub rates: rates::Rates,
    /// Memory statistics, and the limits that follow from maxmemory.
    pub memory: memory::MemoryMarks,
    /// Statistics of the operating system about this process. The cron updates them.
    pub system: system::System,
    /// The slow log.
    pub slowlog: slowlog::Slowlog,
    /// The latency monitor.
    pub latency: latency::LatencyMonitor,
}

/// Facts about the process, and the names of all commands. Only `listeners` can change after the
/// start.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Forty hex digits that are new at each start.
    pub run_id: String,
    /// The init system that supervises this process, or `no`.
    pub supervised: &'static str,
    /// The start time in microseconds since the Unix epoch.
    pub started_us: u64,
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
    /// `tcp` or `unix`.
    pub name: &'static str,
    /// The addresses, or the path of a unix socket.
    pub binds: Vec<String>,
    /// The port, or 0 for a unix socket.
    pub port: u16,
}

impl Core {
    /// Creates a node with an empty keyspace. `command_names` are the full names by `CommandId`.
    pub fn new(config: Config, command_names: Vec<&'static str>, now: Now) -> Self {
        let keyspace = Keyspace::new(config.databases as usize, config.cluster_enabled);
        let identity = Identity {
            run_id: rng::hex_id(),
            supervised: "no",
            started_us: now.unix_us,
            listeners: Vec::new(),
            executable: std::env::current_exe().map_or(String::new(), |p| p.display().to_string()),
            command_names,
        };
        let mut core = Core {
            acl: Acl::default(),
            keyspace,
            cluster: None,
            cluster_ports: cluster_settings::Ports::default(),
            clients: Clients::default(),
            strangers: strangers::Strangers::default(),
            stats: stats::Stats::new(identity.command_names.len()),
            rates: rates::Rates::default(),
            snapshots: snapshots::Snapshots::new(now.seconds()),
            memory: memory::MemoryMarks::default(),
            system: system::System::default(),
            slowlog: slowlog::Slowlog::default(),
            latency: latency::LatencyMonitor::default(),
            pubsub: pubsub::Pubsub::default(),
            tracking: tracking::Tracking::default(),
            evicting: false,
            expiring: false,
            defrag: defrag::Defrag::default(),
            shutdown_scheduled: None,
            ending: None,
            hz: config.hz,
            debug: debug::DebugSettings::default(),
            tasks: Vec::new(),
            running: unit::RunningRequest::default(),
            laps: LapClock::default(),
            scripts: Scripts::new(SCRIPT_VERSION),
            pause: pause::Pause::default(),
            peers: peers::Peers::default(),
            now,
            append_only: append_only::AppendOnly::default(),
            held: held::HeldReplies::default(),
            propagation: Propagation::default(),
            replication: replication::Replication::default(),
            rng: Rng::from_entropy(),
            identity,
            config,
        };
        core.keyspace.seed(core.rng.next_u64());
        core.acl.set_default_password(core.config.requirepass.plain());
        core.configure_keyspace();
        core.set_now(now);
        core
    }

    /// Sets the time for lookups, and for units that start later.
    pub fn set_now(&mut self, now: Now) {
        self.now = now;
        self.keyspace.set_now(now.ms());
    }

    /// Returns the full name of a command (`config|get`).
    pub fn command_name(&self, id: CommandId) -> &'static str {
        self.identity.command_names[id.0 as usize]
    }
}
