//! The server's configuration: a typed field for each directive, and a table that describes them.
//!
//! This crate reads configuration files and command-line options, and implements CONFIG GET, SET
//! and REWRITE. If changing a directive requires an action ([`Apply`]), the node performs it. The
//! exception is `dir`, for which this crate changes the working directory itself.
//!
//! An *embedded* node is one that runs as a library inside another program, which configures it
//! with the builder methods in this file.
//!
//! [`acl`] has the users and their permissions, which the configuration also defines.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]
#![allow(clippy::len_without_is_empty, reason = "an `is_empty` without a caller is dead code")]

mod access;
mod acks;
pub mod acl;
mod change;
mod checks;
mod choices;
mod cluster_name;
mod db_policies;
mod directive;
mod directives;
mod directory;
mod load;
mod missing;
pub mod module_registry;
mod modules;
mod options;
mod password;
mod removed_shards;
mod rewrite;
mod seeds;
mod setting;
mod special;
mod startup;
#[cfg(test)]
mod tests;
mod title;
mod tls;
pub mod version;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub use access::OPEN_BUS;
use base::text::split_args;
pub use change::{ConfigCaller, ConfigChange, SetError};
pub use choices::{
    AclPubsubDefault, AllowUnprovenElection, AppendFsync, Choice, ClusterEndpointType,
    ClusterSaveBehavior, LogFormat, LogLevel, LogTimestampFormat, MaxmemoryPolicy, OomScoreAdj,
    PropagationErrorBehavior, RdbFamily, RdbVersionCheck, ReplDisklessLoad, ReplicaKeepData,
    SanitizeDumpPayload, ShutdownFlags, SlotMetrics, Supervised, SyslogFacility, TlsAuthClients,
    TlsAuthClientsUser,
};
use directive::Source;
pub use directive::{Apply, Directive, Flags, TextRule, row};
use directives::DIRECTIVES;
pub use directives::{Config, memory, plain};
pub use directory::Directory;
pub use load::{ConfigSources, LoadError, StartupLogLine};
pub use options::absolute_path;
pub use rewrite::debug_lines;
pub use seeds::Seed;
pub use special::{BindAddresses, MaxMemory, OutputClass, OutputLimit, ReplicaOf, SavePoint};
pub use startup::{ConfigLine, RenameCommand, Startup, UserLine, UserOrigin};
pub use title::process_title;

/// How often the cron tasks may run each second (Redis: CONFIG_MIN_HZ, CONFIG_MAX_HZ).
const HZ_RANGE: (u32, u32) = (1, 500);
/// An embedded node loads and saves snapshots if one of these directives is set.
const SNAPSHOT_DIRECTIVES: [&str; 3] = ["dir", "dbfilename", "save"];

/// A directive that was found by one of its names.
#[derive(Clone, Copy)]
pub struct FoundDirective {
    pub directive: &'static Directive,
    /// The name that matched: the directive's name or its alias.
    pub name: &'static str,
}

/// Returns the built-in directives, followed by those of the modules.
pub fn all_directives() -> impl Iterator<Item = &'static Directive> {
    let of_modules = module_registry::included().iter().flat_map(|module| module.directives);
    DIRECTIVES.iter().chain(missing::TUNING).chain(of_modules.copied())
}

/// The directive with this name, ignoring case.
pub fn lookup(name: &[u8]) -> Option<FoundDirective> {
    let matches = |known: &&'static str| known.as_bytes().eq_ignore_ascii_case(name);
    all_directives().find_map(|directive| {
        let name = Some(directive.name).filter(matches).or(directive.alias.filter(matches))?;
        Some(FoundDirective { directive, name })
    })
}

/// The directive with this name, if it may be a cluster-wide setting.
pub fn sharable(name: &[u8]) -> Option<&'static Directive> {
    lookup(name)
        .map(|found| found.directive)
        .filter(|directive| directive.flags.contains(Flags::SHARABLE))
}

impl Config {
    /// Listens on this TCP port. 0 chooses any free port. (The directive `port 0` disables TCP
    /// instead.)
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self.startup.any_port = port == 0;
        self
    }

    /// Serves health checks, metrics and the dashboard on this TCP port, like the directive
    /// `http-port`. 0 chooses any free port. (The directive `http-port 0` disables HTTP instead.)
    pub fn http_port(mut self, port: u16) -> Self {
        self.http_port = port;
        self.startup.any_http_port = port == 0;
        self
    }

    /// Answers like Redis Sentinel on this TCP port, like the directive `sentinel-port`. 0 chooses
    /// any free port. The node needs `failover-group`.
    pub fn sentinel_port(mut self, port: u16) -> Self {
        self.sentinel_port = port;
        self.startup.any_sentinel_port = port == 0;
        self
    }

    /// Serves the cluster or the failover group in proxy mode, as if it were a single server, on
    /// this TCP port, like the directive `standalone-port`. 0 chooses any free port.
    pub fn standalone_port(mut self, port: u16) -> Self {
        self.standalone_port = port;
        self.startup.any_standalone_port = port == 0;
        self
    }

    /// Listens on these addresses, like the directive `bind`. By default, an embedded node listens
    /// on 127.0.0.1. `["0.0.0.0"]` means all IPv4 addresses.
    pub fn bind<A: AsRef<str>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        let addresses = addresses.into_iter().map(|address| address.as_ref().as_bytes().to_vec());
        self.bind = BindAddresses(addresses.collect());
        self.startup.bind_is_set = true;
        self
    }

    /// Makes this a cluster node. It keeps its nodes.conf and its snapshots in this directory.
    pub fn cluster(mut self, dir: impl AsRef<Path>) -> Result<Self, SetError> {
        self.cluster_enabled = true;
        self.dir(dir)
    }

    /// Whether the node has the cluster bus and nodes.conf.
    pub fn has_bus(&self) -> bool {
        self.cluster_enabled || self.failover_group.is_some()
    }

    /// Whether per-slot CPU or network statistics are collected.
    pub fn counts_slots(&self) -> bool {
        let metrics = self.cluster_slot_stats_enabled;
        self.cluster_enabled && metrics.intersects(SlotMetrics::CPU | SlotMetrics::NET)
    }

    /// The value of `databases`, but in a cluster at least that of `cluster-databases`.
    pub fn databases_in_use(&self) -> u32 {
        self.databases.max(if self.cluster_enabled { self.cluster_databases } else { 0 })
    }

    /// Sets the directory for files with relative names. The directory must exist. The node also
    /// saves snapshots there, as the directive `save` defines.
    pub fn dir(self, dir: impl AsRef<Path>) -> Result<Self, SetError> {
        self.set("dir", dir.as_ref().as_os_str().as_bytes())
    }

    /// Sets any directive, including immutable ones. The value has the format of CONFIG SET.
    pub fn set(mut self, name: &str, value: impl AsRef<[u8]>) -> Result<Self, SetError> {
        self.set_before_start(name.as_bytes(), value.as_ref())?;
        Ok(self)
    }

    /// Applies lines in the format of `redis.conf`, including `user` and `rename-command`.
    ///
    /// # Errors
    ///
    /// Fails if a directive is wrong. The message names its line.
    pub fn lines(mut self, text: impl AsRef<[u8]>) -> io::Result<Self> {
        self.load_text(text.as_ref()).map_err(io::Error::other)?;

        let lines = text.as_ref().split(|&byte| byte == b'\n');
        for found in lines.filter_map(|line| lookup(split_args(line)?.first()?)) {
            self.end_embedded_default(found);
        }
        Ok(self)
    }

    /// Parses arguments as the redis-rust binary does: an optional configuration file, followed by
    /// options such as `--maxmemory 1gb`. The binary's defaults apply too, so the node listens on
    /// all addresses and saves snapshots.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or if a directive is wrong. The message names its line.
    pub fn from_args<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> io::Result<Self> {
        let args: Vec<_> = args.into_iter().map(|arg| arg.as_ref().as_bytes().to_vec()).collect();
        let sources = ConfigSources::from_args(&args, &std::env::current_dir()?);
        let mut config = Config::default();
        config.load(&sources, &mut io::stdin()).map_err(io::Error::other)?;
        Ok(config)
    }

    fn set_before_start(&mut self, name: &[u8], value: &[u8]) -> Result<(), SetError> {
        if name.eq_ignore_ascii_case(removed_shards::DIRECTIVE) {
            return Err(SetError::refused(name, removed_shards::DIRECTIVE_ERROR));
        }

        let found = lookup(name).ok_or_else(|| SetError::Unknown(name.to_vec()))?;
        let split = change::words(found.directive, value);
        let args: Vec<&[u8]> = split.iter().map(Vec::as_slice).collect();
        found
            .directive
            .set(self, &args, Source::Set)
            .map_err(|reason| SetError::refused(found.name, reason))?;

        self.end_embedded_default(found);
        self.normalize();
        Ok(())
    }

    /// An embedded node listens on 127.0.0.1 and saves nothing, until a directive says otherwise.
    fn end_embedded_default(&mut self, found: FoundDirective) {
        self.startup.bind_is_set |= found.directive.name == "bind";
        self.startup.keeps_snapshots |= SNAPSHOT_DIRECTIVES.contains(&found.directive.name);
    }

    /// The path of a file that a directive names. Relative names are relative to `dir`.
    pub fn path(&self, name: &[u8]) -> PathBuf {
        self.dir.join(Path::new(OsStr::from_bytes(name)))
    }

    /// Limits `hz` to its range. As in Redis, a value outside the range is not an error.
    fn normalize(&mut self) {
        self.hz = self.hz.clamp(HZ_RANGE.0, HZ_RANGE.1);
    }
}
