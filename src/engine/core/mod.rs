//! [`Core`] owns all subsystems of a node, along with its configuration and its clock. `dispatch`
//! runs commands against it, while the `server` crate owns the sockets and supplies the input and
//! the time.
//!
//! The files in this directory are the glue for operations that involve several subsystems.
//! `unit.rs` defines execution units, `info/` assembles INFO, and `report.rs` builds the reports
//! for the autopilot. `health/` detects health issues, and `recovery.rs` deals with corrupt files.
//! `indexes.rs` and `plugin.rs` hold the state of code above the engine.
//!
//! Code that needs only a few subsystems takes them as arguments instead of taking the whole `Core`
//! (`access.rs`, `group.rs`, `propagation.rs`).

mod access;
pub mod audit_limits;
mod clients;
pub mod cluster_settings;
pub mod debug;
mod durability;
pub mod group;
pub mod health;
pub mod indexes;
pub mod info;
mod keyspace;
pub mod lifecycle;
mod memory;
mod migration;
mod module_core;
pub mod plugin;
mod propagation;
pub mod recovery;
mod replication;
pub mod report;
pub mod suspended;
pub mod tasks;
pub mod unit;
pub mod value_limits;

use std::io;

use ::clients::Clients;
use ::clients::memory::Memory;
use ::clients::observe::Stats;
pub use base::CommandId;
use base::io::clock::LapClock;
pub use base::io::clock::Now;
use base::io::net::{Connector, Registry, Waker};
use base::io::reclaimer::Reclaimer;
use base::io::tls::Certificates;
use base::rng::{self, Rng};
use cluster::Cluster;
use cluster::autopilot::Autopilot;
use config::Config;
use config::acl::Acl;
pub use lifecycle::{Lifecycle, ShutdownOptions};
pub(crate) use module_core::CoreView;
pub use module_core::{ModuleCore, ModuleParts};
use persistence::aof::Aof;
use persistence::durability::{Durability, DurabilityMarker};
use persistence::migration::Migration;
use persistence::replication::Replication;
use persistence::snapshot::Snapshots;
use proxy::Proxy;
use scripting::Scripts;
use storage::keyspace::expiry::ActiveExpiry;
use storage::keyspace::{Keyspace, Sharding};
use storage::log::Log;
pub use tasks::Task;
pub use unit::{Actor, Unit};

use self::audit_limits::AuditLog;
use self::cluster_settings::Ports;
use self::health::Health;
use self::indexes::DerivedIndexes;
use self::plugin::{Plugin, Plugins};
use self::recovery::Recovery;
use self::suspended::{Gathered, PausedCommands};

/// The state of one node.
///
/// The public fields are the subsystems that handlers must borrow separately, such as the keyspace
/// and the clients. The state of the node itself, such as its time, its ports and its lifecycle,
/// changes only through methods. Modules get a [`ModuleCore`].
pub struct Core {
    // ---- configuration and identity
    pub config: Config,
    pub(crate) identity: Identity,
    pub debug: debug::DebugSettings,
    pub acl: Acl,

    // ---- data and its files
    pub keyspace: Keyspace,
    active_expiry: ActiveExpiry,
    pub scripts: Scripts,
    pub(crate) indexes: DerivedIndexes,
    pub snapshots: Snapshots,
    pub aof: Aof,
    /// Holds replies until the changes that they reveal are committed.
    pub durability: Durability,
    /// The file that proves after a restart that no acknowledged write was lost.
    pub(crate) durability_marker: DurabilityMarker,
    /// What the node does about data files that are corrupt or edited.
    pub(crate) recovery: Recovery,
    /// The stream of all changes, encoded as commands. Replicas and the AOF consume it.
    pub log: Log,
    /// The state of the subsystems above the engine.
    pub plugins: Plugins,
    /// Frees values and files in the background.
    pub(crate) reclaimer: Reclaimer,
    pub memory: Memory,

    // ---- clients
    pub clients: Clients,
    /// The replies of the other shards to scatter-gather commands.
    pub(crate) gathered: Gathered,
    pub(crate) paused: PausedCommands,

    // ---- other nodes
    pub replication: Replication,
    /// The cluster, or the failover group. Keys have slots only with `config.cluster_enabled`.
    pub cluster: Option<Box<Cluster>>,
    /// Forms, balances and repairs the cluster. Exists together with `cluster`.
    pub(crate) autopilot: Option<Box<Autopilot>>,
    /// What the clients of a failover group have last been told about it.
    group: group::Group,
    /// The ports that the node listens on.
    pub(crate) ports: Ports,
    /// Opens connections to other nodes.
    pub(crate) connector: Connector,
    /// The TLS configuration for new connections.
    pub(crate) certificates: Certificates,
    /// Atomic slot migrations, and the connections of MIGRATE.
    pub migration: Migration,
    /// Forwards the requests on the standalone port that other nodes must serve.
    pub proxy: Proxy,

    // ---- the event loop: time, and tasks for the node
    pub(crate) now: Now,
    /// Measures the duration of each command.
    pub(crate) laps: LapClock,
    /// Random numbers for sampling. Not cryptographically secure.
    pub rng: Rng,
    /// `Some` during an SPOP that may be rolled back (`dispatch/scripts/undo.rs`). If the set has
    /// expiries, the handler adds that of each member, in the order of its reply.
    pub(crate) popped_expiries: Option<Vec<Option<i64>>>,
    /// Why the command that has just run for the source of a standby has failed.
    pub(crate) apply_failure: Option<String>,
    /// Work that handlers have deferred to the event loop.
    pub(crate) tasks: Vec<Task>,
    pub(crate) running: unit::RunningRequest,
    pub(crate) lifecycle: Lifecycle,
    /// The shutdown of a signal that is repeated when the first AOF rewrite has ended.
    postponed_shutdown: Option<ShutdownOptions>,

    // ---- statistics
    /// Counters, the slow log, latencies and system metrics.
    pub stats: Stats,
    /// Refused requests and other observations that may become health issues.
    pub(crate) health: Health,
    pub(crate) audit_log: AuditLog,
}

/// Information about the process, and the names of all commands. Only `listeners` can change after
/// startup.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Forty random hex digits, regenerated at every startup.
    pub run_id: String,
    /// When the process started.
    pub started: Now,
    /// The addresses that the node listens on, for INFO.
    pub listeners: Vec<Listening>,
    /// The path of the binary, for INFO.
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
    pub fn new(
        config: Config,
        command_names: Vec<&'static str>,
        plugins: &'static [&'static dyn Plugin],
        now: Now,
    ) -> Self {
        let sharded_dbs =
            if config.cluster_enabled { Some(config.cluster_databases as usize) } else { None };
        let keyspace =
            Keyspace::with_sharding(config.databases as usize, sharded_dbs.map(Sharding::new));
        let identity = Identity {
            run_id: rng::hex_id(),
            started: now,
            listeners: Vec::new(),
            executable: String::new(),
            command_names,
        };
        let mut rng = Rng::from_entropy();
        let clients = Clients::new(&mut rng);
        let scripts = Scripts::new(config.redis_version.number);
        let memory = Memory::new(clients.reply_limits().clone(), scripts.limits.clone());

        let mut core = Core {
            acl: Acl::default(),
            log: Log::new(keyspace.sharding()),
            plugins: Plugins::new(plugins),
            keyspace,
            active_expiry: ActiveExpiry::default(),
            cluster: None,
            autopilot: None,
            group: group::Group::default(),
            ports: Ports::default(),
            clients,
            stats: Stats::new(identity.command_names.len()),
            health: Health::default(),
            audit_log: AuditLog::default(),
            snapshots: Snapshots::new(now),
            memory,
            reclaimer: Reclaimer::default(),
            lifecycle: Lifecycle::Running,
            postponed_shutdown: None,
            debug: debug::DebugSettings::default(),
            tasks: Vec::new(),
            running: unit::RunningRequest::default(),
            laps: LapClock::default(),
            scripts,
            indexes: DerivedIndexes::default(),
            gathered: Gathered::default(),
            paused: PausedCommands::default(),
            connector: Connector::default(),
            certificates: Certificates::default(),
            migration: Migration::default(),
            proxy: Proxy::new(rng.next_u64()),
            now,
            aof: Aof::default(),
            durability_marker: DurabilityMarker::default(),
            durability: Durability::new(),
            recovery: Recovery::default(),
            replication: Replication::default(),
            rng,
            popped_expiries: None,
            apply_failure: None,
            identity,
            config,
        };

        core.keyspace.seed(core.rng.next_u64());
        core.acl.set_default_passwords(&core.config);
        core.log.index_mut().set_wall_clock(now.unix_ms());
        core.configure_keyspace();
        core.set_now(now);
        core
    }

    /// Connects a new node to its event loop, and starts the thread that frees memory.
    pub fn attach(
        &mut self,
        registry: Registry,
        waker: Waker,
        executable: String,
    ) -> io::Result<()> {
        self.identity.executable = executable;
        self.connector = Connector::new(registry, waker.clone());
        self.snapshots.set_waker(waker);
        self.reclaimer = Reclaimer::start(self.config.bio_cpulist.clone())?;
        Ok(())
    }

    /// Records the Sentinel ports and the standalone ports, each as plaintext and TLS.
    pub fn set_special_ports(&mut self, sentinel: [u16; 2], standalone: [u16; 2]) {
        self.ports = Ports { sentinel, standalone, ..self.ports };
    }

    /// Records the regular client ports, and all addresses for INFO.
    pub fn set_listeners(&mut self, client: u16, tls: u16, listeners: Vec<Listening>) {
        self.ports = Ports { client, tls, ..self.ports };
        self.identity.listeners = listeners;
        if self.ports.has_standalone() {
            self.clients.use_cluster_wide_ids(&mut self.rng);
        }
    }

    /// Reads the TLS files that the configuration names. New connections use them.
    pub fn load_certificates(&mut self) -> Result<(), String> {
        self.certificates.configure(&self.config.tls_settings())
    }

    /// Reloads the TLS files if they have changed. Call this once per second.
    pub fn renew_certificates(&mut self) {
        self.certificates.renew(&self.config.tls_settings(), self.config.tls_auto_reload_interval);
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    pub fn reclaimer(&self) -> &Reclaimer {
        &self.reclaimer
    }

    #[inline]
    pub fn indexes(&self) -> &DerivedIndexes {
        &self.indexes
    }

    pub fn autopilot(&self) -> Option<&Autopilot> {
        self.autopilot.as_deref()
    }

    /// The request that is running, for the crash report.
    pub fn running_request(&self) -> &unit::RunningRequest {
        &self.running
    }

    /// The cached current time. It is refreshed once per event-loop iteration and after long units.
    /// Commands use the time of their [`Unit`] instead.
    #[inline]
    pub fn now(&self) -> Now {
        self.now
    }

    /// Call this when doing other work between two commands, so that it does not count toward the
    /// duration of the next command.
    #[inline]
    pub fn pause_command_timer(&mut self) {
        self.laps.pause();
    }

    /// Sets the time for lookups, and for units that start later.
    pub fn set_now(&mut self, now: Now) {
        self.now = now;
        self.keyspace.set_now(now.unix_ms());
        self.log.index_mut().set_wall_clock(now.unix_ms());
        if let Some(cluster) = &mut self.cluster {
            cluster.peers_mut().nodes.skew = now.skew();
        }
    }

    /// Returns true if the keys, the functions and the log all reflect the same point between two
    /// units. This is false while a script is running and after the node has exited.
    #[inline]
    pub fn has_consistent_data(&self) -> bool {
        self.scripts.running.is_none() && !self.lifecycle.has_ended()
    }

    /// Whether most commands get the error LOADING.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.snapshots.is_loading()
    }

    /// Returns true if a load is in progress or has failed. The node then does not overwrite its
    /// files automatically, because they contain more data than the keyspace.
    pub fn lacks_data(&self) -> bool {
        self.is_loading() || self.replication.lacks_data()
    }

    /// Returns the full name of a command (`config|get`).
    pub fn command_name(&self, id: CommandId) -> &'static str {
        self.identity.command_names[id.0 as usize]
    }
}
