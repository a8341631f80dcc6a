//! The directive `shards`, and the configuration of each shard.
//!
//! A shard has the user's configuration, except for the *internal* directives that make it a node
//! of a private cluster. For those, CONFIG GET and CONFIG REWRITE show what the user has
//! configured, and CONFIG SET refuses a change.

use base::io::descriptors;
use base::io::tls::Certificates;

use super::LocalShard;
use crate::config::setting::{Before, Range, Rewrite, Setting, SettingError, eq_ignore_case};
use crate::config::{Apply, Config, ConfigChange, Directive, Flags, SetError, lookup};

/// The number of links and bus connections grows with the square of the number of shards.
pub const SHARDS_MAX: usize = 64;
/// The node timeout between shards. They share a process, so one that is silent is merely busy.
pub(crate) const NODE_TIMEOUT_MS: u64 = 7 * 24 * 3600 * 1000;
/// Heartbeats carry health issues, so their interval must not follow from the node timeout.
const PING_INTERVAL_MS: u64 = 5000;
/// The file descriptors that a shard needs for its files and its event loop.
const DESCRIPTORS_PER_SHARD: u32 = 32;
/// Both ends of the shared links, the feed and the bus connection from one shard to another.
const DESCRIPTORS_PER_PATH: u32 = 12;
/// A client in a blocking command or a WATCH has a link of its own, with two ends.
const DESCRIPTORS_PER_CLIENT: u32 = 3;

/// The value of `shards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardCount {
    /// A single node, which refuses a sharded directory.
    Off,
    /// One shard for each available CPU core.
    Auto,
    /// At least 1.
    Exactly(usize),
}

impl ShardCount {
    /// Whether the value stands for several shards, at least on some machines.
    pub fn may_be_several(self) -> bool {
        !matches!(self, ShardCount::Off | ShardCount::Exactly(1))
    }
}

impl Setting for ShardCount {
    type Rule = Range;

    fn allowed_values(range: &Range) -> String {
        format!("`auto`, or an {}", range.describe())
    }

    fn parse(range: &Range, args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        if args.first().is_some_and(|word| eq_ignore_case("auto", word)) {
            return Ok(ShardCount::Auto);
        }
        Ok(match usize::parse(range, args, Before { value: &0, adding: false })? {
            0 => ShardCount::Off,
            count => ShardCount::Exactly(count),
        })
    }

    fn show(&self, _: &Range) -> Vec<u8> {
        match self {
            ShardCount::Off => b"0".to_vec(),
            ShardCount::Auto => b"auto".to_vec(),
            ShardCount::Exactly(count) => count.to_string().into_bytes(),
        }
    }

    fn rewrite(&self, range: &Range, default: &Self) -> Rewrite {
        Rewrite::line(self.show(range), self != default)
    }
}

/// Returns why `shards` does not go together with the other directives.
pub fn conflict(config: &Config) -> Option<String> {
    const NO_REPLICAS: &str = "shards neither have replicas nor follow a primary";
    const OWN_CLUSTER: &str = "the shards form a private cluster, which no other node can join";
    const ONE_NODE: &str = "it applies to the files of one node. Use it with shards 1 first";

    let has_standalone_port = config.standalone_port != 0 || config.standalone_tls_port != 0;
    let conflicts = [
        (config.cluster_enabled, "cluster-enabled", OWN_CLUSTER),
        (config.failover_group.is_some(), "failover-group", OWN_CLUSTER),
        (!config.cluster_seeds.is_empty(), "cluster-seeds", OWN_CLUSTER),
        (config.replicaof.is_some(), "replicaof", NO_REPLICAS),
        (config.min_replicas_to_write > 0, "min-replicas-to-write", NO_REPLICAS),
        (config.min_replicas_to_ack.is_on(), "min-replicas-to-ack", NO_REPLICAS),
        (config.standby_if_empty, "standby-if-empty", NO_REPLICAS),
        (has_standalone_port, "standalone-port", "port and tls-port already serve all shards"),
        (!config.preload_file.is_empty(), "preload-file", ONE_NODE),
    ];
    let (_, name, reason) = conflicts.into_iter().find(|&(is_set, ..)| is_set)?;
    Some(format!("shards excludes {name}: {reason}"))
}

fn is_internal(name: &str) -> bool {
    name.starts_with("cluster-") || matches!(name, "tls-cluster" | "bind-source-addr")
}

/// Returns the configuration whose value of `directive` the user gets to see.
pub(crate) fn shown<'a>(config: &'a Config, directive: &Directive) -> &'a Config {
    match config.shard() {
        Some(shard) if is_internal(directive.name) => shard.set.configured(),
        _ => config,
    }
}

/// Returns the directive with this name, if CONFIG SET can change it on all shards.
pub(crate) fn settable(name: &[u8]) -> Option<&'static Directive> {
    const FIXED: [&str; 9] = [
        "bind",
        "port",
        "tls-port",
        "http-port",
        "http-tls-port",
        "dir",
        "dbfilename",
        "min-replicas-to-ack",
        "min-replicas-to-write",
    ];

    let directive = lookup(name)?.directive;
    let is_fixed = directive.flags.contains(Flags::IMMUTABLE)
        || is_internal(directive.name)
        || FIXED.contains(&directive.name);
    if is_fixed { None } else { Some(directive) }
}

/// Raises the limit of file descriptors for `count` shards. If it stays too low even for clients
/// that share their links, the error is the number of clients that fit.
pub fn fit_descriptors(maxclients: u32, count: usize) -> Result<(), u64> {
    let count = count as u32;
    let own = count * (DESCRIPTORS_PER_SHARD + count * DESCRIPTORS_PER_PATH);
    descriptors::raise_for(maxclients.saturating_mul(DESCRIPTORS_PER_CLIENT).saturating_add(own))
        .or_else(|_| descriptors::raise_for(maxclients.saturating_add(own)))
        .map_err(|available| available.saturating_sub(own.into()))
}

/// Fails if the shards could not apply `change`, which has resulted in `config`. They apply each
/// directive separately, so a later failure would leave the rest of a CONFIG SET in effect.
pub fn check_change(config: &Config, change: &ConfigChange) -> Result<(), SetError> {
    let Some(shard) = config.shard() else { return Ok(()) };
    for reaction in &change.reactions {
        let outcome: Result<(), String> = match reaction.apply {
            Apply::Tls => Certificates::default().configure(&config.tls_settings()),
            Apply::MaxClients => fit_descriptors(config.maxclients, shard.set.len())
                .map_err(|allowed| format!("the operating system allows only {allowed} clients")),
            _ => Ok(()),
        };
        outcome.map_err(|reason| SetError::refused(reaction.name, reason))?;
    }
    Ok(())
}

impl LocalShard {
    /// Returns the configuration of this shard. `secret` protects the cluster bus.
    pub fn config(&self, secret: &str) -> Config {
        let default = Config::default();
        let mut config = Config {
            cluster_enabled: true,
            cluster_config_file: default.cluster_config_file,
            cluster_secret: Some(secret.into()),
            cluster_secret_old: None,
            cluster_ping_interval: PING_INTERVAL_MS,
            cluster_replicas_per_shard: 0,
            cluster_auto_balance: false,
            cluster_replace_lost_shards: false,
            cluster_announce_ip: Some(b"127.0.0.1".to_vec()),
            cluster_announce_hostname: None,
            cluster_announce_human_nodename: Some(format!("shard-{}", self.index).into()),
            cluster_announce_bus_port: 0,
            tls_cluster: false,
            bind_source_addr: None,
            ..self.set.configured().clone()
        };
        config.startup.shard = Some(self.clone());
        config
    }
}
