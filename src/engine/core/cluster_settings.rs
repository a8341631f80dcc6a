//! Derives the cluster's settings from the configuration, and connects the cluster, its autopilot
//! and failover groups to the rest of the node.
//!
//! The *autopilot* forms, balances and repairs a cluster without an operator. A *failover group* is
//! a single shard that looks like standalone servers with Sentinel to its clients. A *unit* is a
//! group of changes that are logged together ([`super::unit`]).

use std::net::SocketAddr;

use base::io::clock;
use base::slots::Slot;
use cluster::autopilot::{self, Autopilot, AutopilotAction, AutopilotActivity, AutopilotStatus};
use cluster::sentinel::SentinelView;
use cluster::{
    ClientEndpoints, Cluster, ClusterSettings, Deployment, EndpointType, Env, KeyNames,
    ReplicationProgress, Seed,
};
use config::{AllowUnprovenElection, AppendFsync, ClusterEndpointType, Config};
use consensus::shard::LossPolicy;
use persistence::set_aside;
use persistence::snapshot::section::DataEvent;
use storage::keyspace::FreeMode;

use super::access::configure_signing;
use super::clients::clients_env;
use super::plugin::EngineEvent;
use super::{Core, Task, health};

/// Without cluster-port, the bus port is the client port plus this number (Redis:
/// CLUSTER_PORT_INCR).
pub const BUS_PORT_OFFSET: u16 = 10_000;

/// The ports that a node listens on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The port for clients without TLS, or 0 if there is none.
    pub client: u16,
    /// The port for clients with TLS, or 0 if there is none.
    pub tls: u16,
    /// The port for the cluster bus, or 0 without cluster mode.
    pub bus: u16,
    /// `sentinel-port` and `sentinel-tls-port`.
    pub sentinel: [u16; 2],
    /// `standalone-port` and `standalone-tls-port`.
    pub standalone: [u16; 2],
}

impl Ports {
    /// Returns true if a local address is on one of the Sentinel ports.
    pub fn is_sentinel(&self, address: SocketAddr) -> bool {
        self.sentinel.contains(&address.port())
    }

    /// Whether an address of this node is on a standalone port.
    pub fn is_standalone(&self, address: SocketAddr) -> bool {
        self.standalone.contains(&address.port())
    }

    #[inline]
    pub fn has_standalone(&self) -> bool {
        self.standalone != [0; 2]
    }

    /// Whether an address for clients belongs to `port` or `tls-port`.
    pub fn is_ordinary(&self, address: SocketAddr) -> bool {
        !self.is_sentinel(address) && !self.is_standalone(address)
    }
}

/// Returns the cluster settings of a node that listens on these ports. An announced port of 0
/// stands for the real one.
pub fn cluster_settings(config: &Config, ports: Ports) -> ClusterSettings {
    let to_text = |value: &Option<Vec<u8>>| -> Option<Box<str>> {
        value.as_ref().map(|v| String::from_utf8_lossy(v).into_owned().into())
    };
    let announced_or = |announced: u16, own: u16| if announced != 0 { announced } else { own };

    ClusterSettings {
        group: to_text(&config.failover_group),
        deployment: Deployment::new(
            &config.cluster_name.name,
            config.cluster_name.other.as_deref(),
        ),
        seeds: seeds(config, ports),
        node_timeout_ms: config.cluster_node_timeout,
        ping_interval_ms: config.cluster_ping_interval,
        gossip_percent: config.cluster_message_gossip_perc as usize,
        forget_seconds: config.cluster_blacklist_ttl,
        manual_failover_ms: config.cluster_manual_failover_timeout,
        require_full_coverage: config.cluster_require_full_coverage,
        allow_reads_when_down: config.cluster_allow_reads_when_down,
        allow_pubsubshard_when_down: config.cluster_allow_pubsubshard_when_down,
        replica_no_failover: config.cluster_replica_no_failover
            || (config.failover_group.is_some() && config.replica_priority == 0),
        replica_age_ms_max: replica_age_ms_max(config),
        replicas_to_ack: config.min_replicas_to_ack,
        loss_policy: loss_policy(config),
        has_aof: config.appendonly,
        migration_barrier: config.cluster_migration_barrier as usize,
        allow_replica_migration: config.cluster_allow_replica_migration,
        link_send_buffer_bytes_max: config.cluster_link_sendbuf_limit as usize,
        preferred_endpoint: match config.cluster_preferred_endpoint_type {
            ClusterEndpointType::Ip => EndpointType::Ip,
            ClusterEndpointType::Hostname => EndpointType::Hostname,
            ClusterEndpointType::UnknownEndpoint => EndpointType::Unknown,
        },
        announce_ip: to_text(&config.cluster_announce_ip),
        hostname: to_text(&config.cluster_announce_hostname).unwrap_or_default(),
        human_name: to_text(&config.cluster_announce_human_nodename).unwrap_or_default(),
        for_clients: ClientEndpoints {
            ipv4: to_text(&config.cluster_announce_client_ipv4).unwrap_or_default(),
            ipv6: to_text(&config.cluster_announce_client_ipv6).unwrap_or_default(),
            port: config.cluster_announce_client_port,
            tls_port: config.cluster_announce_client_tls_port,
            zone: to_text(&config.availability_zone).unwrap_or_default(),
            sentinel: [
                announced_or(config.sentinel_announce_port, ports.sentinel[0]),
                announced_or(config.sentinel_announce_tls_port, ports.sentinel[1]),
            ],
        },
        port: announced_or(config.cluster_announce_port, ports.client),
        tls_port: announced_or(config.cluster_announce_tls_port, ports.tls),
        tls_replication: config.tls_replication,
        bus_port: announced_or(config.cluster_announce_bus_port, ports.bus),
    }
}

/// Decides which unproven elections go ahead. The other members are assumed to have the same
/// persistence settings as this node.
fn loss_policy(config: &Config) -> LossPolicy {
    match config.cluster_allow_unproven_election {
        AllowUnprovenElection::No => LossPolicy::Wait,
        AllowUnprovenElection::Yes => LossPolicy::Allow,
        AllowUnprovenElection::Auto if config.appendonly => match config.appendfsync {
            AppendFsync::Always => LossPolicy::SyncedAof,
            AppendFsync::Everysec | AppendFsync::No => LossPolicy::Aof,
        },
        AllowUnprovenElection::Auto if config.save.is_empty() => LossPolicy::Allow,
        AllowUnprovenElection::Auto => LossPolicy::Snapshots,
    }
}

/// Returns the bus addresses of `cluster-seeds`. Without an explicit bus port, a seed with no port
/// or with one of this node's client ports is assumed to have this node's bus port. Any other seed
/// gets its port plus [`BUS_PORT_OFFSET`].
fn seeds(config: &Config, own_ports: Ports) -> Vec<Seed> {
    let seeds = config.cluster_seeds.iter().map(|seed| {
        let other_port = seed.port.filter(|port| ![own_ports.client, own_ports.tls].contains(port));
        let default_bus_port =
            other_port.map_or(own_ports.bus, |port| port.saturating_add(BUS_PORT_OFFSET));
        Seed {
            host: seed.host.as_str().into(),
            bus_port: seed.bus_port.unwrap_or(default_bus_port),
        }
    });
    seeds.collect()
}

pub fn autopilot_settings(config: &Config) -> autopilot::AutopilotSettings {
    autopilot::AutopilotSettings {
        bootstrap_nodes: config.cluster_bootstrap_nodes as usize,
        replicas_per_shard: config.cluster_replicas_per_shard as usize,
        auto_balance: config.cluster_auto_balance,
        replaces_lost_shards: config.cluster_replace_lost_shards,
    }
}

/// Returns how old the data of a replica may be when the replica replaces its primary, in
/// milliseconds (Redis: clusterHandleSlaveFailover). `None` means no limit. One node timeout is
/// added, because the primary is marked as failed only after this time.
fn replica_age_ms_max(config: &Config) -> Option<u64> {
    let factor = u64::from(config.cluster_replica_validity_factor);
    let ping_ms = u64::from(config.repl_ping_replica_period) * 1000;
    let timeouts = factor.saturating_add(1);
    let limit = config.cluster_node_timeout.saturating_mul(timeouts).saturating_add(ping_ms);
    (factor > 0).then_some(limit)
}

/// Returns the port of the cluster bus: cluster-port, or by default the client port plus 10000.
/// Returns `None` if the sum is not a valid port.
pub fn bus_port(config: &Config, client_port: u16) -> Option<u16> {
    match config.cluster_port {
        0 => client_port.checked_add(BUS_PORT_OFFSET),
        port => Some(port),
    }
}

impl Core {
    /// Applies the configuration to the cluster if it has changed. Call this after each CONFIG SET.
    pub fn configure_cluster(&mut self) {
        let settings = cluster_settings(&self.config, self.ports);
        if let Some(cluster) = &mut self.cluster {
            cluster.configure(settings);
            cluster.shared_mut().has_standalone_port = self.ports.has_standalone();
        }
        if let Some(autopilot) = &mut self.autopilot {
            autopilot.configure(autopilot_settings(&self.config));
        }
        configure_signing(self.cluster.as_deref_mut(), &self.config, &self.acl);
    }

    /// Call this after an operator has set the named directives, before their side effects run.
    pub fn directives_set<'a>(&mut self, names: impl IntoIterator<Item = &'a [u8]>) {
        // New thresholds of the command logs apply to the running command, too.
        self.stats.renew_triggers();
        self.configure_keyspace();
        self.configure_cluster();
        // Setting the same value again counts too, because the shard may still use a higher one.
        if names.into_iter().any(|name| name.eq_ignore_ascii_case(b"min-replicas-to-ack"))
            && let Some(cluster) = &mut self.cluster
        {
            cluster.with_role(|role, cx| role.allow_fewer_acks(cx));
        }
    }

    /// Returns the state of this node's copy of the data, for the cluster protocol.
    pub fn replication_progress(&self) -> ReplicationProgress {
        self.replication.copy_state(&self.log, self.is_loading(), self.now.ms())
    }

    /// Returns the cluster together with the environment that its event handlers need.
    pub fn cluster_and_env(&mut self) -> Option<(&mut Cluster, Env<'_>)> {
        let now_ms = clock::now_ms();
        let copied = self.replication_progress();

        let cluster = self.cluster.as_deref_mut()?;
        Some((cluster, Env { now_ms, keys: &self.keyspace, copied }))
    }

    /// Like [`Core::cluster_and_env`], with the autopilot.
    pub fn autopilot_and_env(&mut self) -> Option<(&mut Autopilot, &mut Cluster, Env<'_>)> {
        let now_ms = clock::now_ms();
        let copied = self.replication_progress();
        let autopilot = self.autopilot.as_deref_mut()?;
        let cluster = self.cluster.as_deref_mut()?;
        let env = Env { now_ms, keys: &self.keyspace, copied };
        Some((autopilot, cluster, env))
    }

    /// Runs an operation of the autopilot, and then lets the autopilot handle the notices that the
    /// operation has caused. Returns `None` on a standalone node.
    pub fn with_autopilot<R>(
        &mut self,
        operation: impl FnOnce(&mut Autopilot, &mut Cluster, Env<'_>) -> R,
    ) -> Option<R> {
        let (autopilot, cluster, env) = self.autopilot_and_env()?;
        let result = operation(autopilot, cluster, env);
        autopilot.take_notices(cluster, env);
        Some(result)
    }

    /// Takes the actions that the autopilot wants the event loop to perform.
    #[inline]
    pub fn take_autopilot_actions(&mut self) -> Vec<AutopilotAction> {
        self.autopilot.as_mut().map(|autopilot| autopilot.take_actions()).unwrap_or_default()
    }

    /// Makes the autopilot collect the overview that the dashboard shows.
    pub fn request_autopilot_overview(&mut self) {
        if let Some(autopilot) = &mut self.autopilot {
            autopilot.request_overview();
        }
    }

    /// Passes the cluster's pending events (*notices*) to the autopilot.
    #[inline]
    pub fn notify_autopilot(&mut self) {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.outbox().has_notices()) {
            self.with_autopilot(|_, _, _| ());
        }
    }

    #[inline]
    pub fn has_autopilot_work(&self) -> bool {
        self.autopilot.as_ref().is_some_and(|autopilot| autopilot.has_work())
    }

    /// A standalone node has the status "off".
    pub fn autopilot_status(&self) -> AutopilotStatus {
        match (&self.autopilot, &self.cluster) {
            (Some(autopilot), Some(cluster)) => autopilot.status(cluster, clock::now_ms()),
            _ => AutopilotStatus { activity: AutopilotActivity::Off, ..AutopilotStatus::default() },
        }
    }

    /// The cluster, if it is a failover group.
    #[inline]
    pub fn group(&self) -> Option<&Cluster> {
        self.cluster.as_deref().filter(|cluster| cluster.settings().is_group())
    }

    pub fn group_view(&self) -> Option<SentinelView<'_>> {
        self.group.view(self.group()?, self.scripts.busy().is_some())
    }

    /// Reacts to changes in the failover group. Call this after the cluster's actions and before
    /// [`Task`]s run. Returns true if this node has just disconnected the clients that it served as
    /// the primary.
    #[inline]
    pub fn follow_group(&mut self) -> bool {
        self.config.failover_group.is_some() && self.follow_group_now()
    }

    fn follow_group_now(&mut self) -> bool {
        if self.ports.sentinel != [0; 2]
            && let Some(cluster) = &self.cluster
        {
            self.group.send_events(cluster, &mut self.clients, clients_env!(self));
            self.schedule_closes();
        }

        let group = self.cluster.as_deref().filter(|cluster| cluster.settings().is_group());
        let is_busy = self.scripts.busy().is_some();
        self.group.follow_service_level(
            group,
            is_busy,
            self.now.ms(),
            &mut self.clients,
            &mut self.tasks,
        )
    }

    /// Adds the cluster's pending log entries, such as slot state changes, to the current unit,
    /// each as the argument of a PING. Returns true if there were any.
    pub fn propagate_shard_entries(&mut self) -> bool {
        let cluster = self.cluster.as_deref_mut().filter(|cluster| cluster.has_entries());
        let (entries, records) =
            cluster.map(|cluster| cluster.shard_log().take_entries()).unwrap_or_default();
        if entries.is_empty() || !self.log.is_wanted() || self.log.is_mirroring() {
            return false;
        }

        for entry in &entries {
            self.log.push(0, [&b"PING"[..], entry].into_iter());
        }
        self.notify_plugins(EngineEvent::ShardEntriesLogged(&records));

        // An entry may record that this shard has accepted a slot. In quorum mode, a client must
        // not read that slot before the entry is committed.
        if self.is_quorum_mode() {
            self.durability.note_own_change();
        } else {
            self.durability.note_unread_change();
        }
        self.replication.request_acks();
        true
    }

    /// Logs the new entries of the cluster as a unit of their own.
    #[inline]
    pub fn log_shard_entries(&mut self) {
        let has_entries = self.cluster.as_ref().is_some_and(|cluster| cluster.has_entries());
        if has_entries && self.has_consistent_data() {
            self.log_entries(|core| _ = core.propagate_shard_entries());
        }
    }

    /// Logs what `propagate` adds as a unit of its own. It must not change any keys.
    pub fn log_entries(&mut self, propagate: fn(&mut Core)) {
        let start = self.log.end();
        let is_quiet = !self.log.has_effects() && !self.keyspace.effects.deletions.has_pending();

        propagate(self);
        if self.log.has_effects() && self.commit_effects(true) && is_quiet {
            self.note_data_event(DataEvent::Quiet(start..self.log.end()));
        }
    }

    /// Deletes the copies of keys that a failed MIGRATE has left on this node.
    pub fn drop_keys(&mut self, KeyNames { db, names }: KeyNames) {
        if db >= self.keyspace.databases() {
            // The source has more databases, so it could not send these keys.
            return;
        }

        let free = FreeMode::lazily_if(self.config.lazyfree_lazy_server_del);
        self.run_own_unit("slot-del", None, |core| {
            for name in names {
                let key = core.keyspace.key(&name);
                if core.keyspace.remove(db, &key, free) && core.log.is_wanted() {
                    core.log.push(db, [&b"DEL"[..], &name].into_iter());
                }
            }
            core.durability.note_own_change();
        });
    }

    /// Sets the data files aside in their present state, although the node goes on using them.
    pub fn set_files_aside(&mut self) {
        let old_history = &mut self.replication.old_history;
        let kept = old_history.keep(self.cluster.as_deref(), &self.config, &self.reclaimer);
        if let Some(directory) = kept {
            set_aside::detach_from_aof(&directory, &self.reclaimer);
        }
    }

    /// Looks after the files that are set aside. Call this every second.
    pub fn set_aside_cron(&mut self) {
        if let Some(cluster) = &self.cluster {
            self.replication.old_history.cron(cluster, &self.reclaimer);
        }

        let has_failed = self.snapshots.stats().has_failed || self.aof.rewrites().has_failed;
        let may_fail_soon =
            health::is_disk_space_low(self) && !self.replication.old_history.may_be_reported();
        if has_failed || may_fail_soon || self.aof.error().is_some() {
            set_aside::make_room(&self.config, &self.reclaimer);
        }
    }

    /// Deletes the keys of a slot immediately, because this replica has left its shard.
    pub fn drop_slot_keys(&mut self, slot: Slot) {
        if self.log.is_mirroring() {
            // CLUSTER RESET deletes a replica's keys without logging the deletions, so no node may
            // resume replication from this log.
            self.replication.restart_history();
            self.note_data_event(DataEvent::Diverged);
        }
        let free = FreeMode::lazily_if(self.config.lazyfree_lazy_server_del);
        self.run_own_unit("slot-del", None, |core| {
            core.notify_plugins(EngineEvent::LeavingShard);
            core.keyspace.bulk().flush_slot_everywhere(slot, free)
        });
    }

    /// Deletes the data that the files still hold from a cluster that this node has left, because a
    /// node with data could not join a cluster again.
    pub fn drop_data(&mut self) {
        self.run_own_unit("slot-del", None, |core| {
            core.notify_plugins(EngineEvent::LeavingShard);
            core.with_snapshots(|_, data| data.clear(FreeMode::Lazily));
            if core.log.is_wanted() {
                core.log.push(0, [&b"FLUSHALL"[..]].into_iter());
                core.log.push(0, [&b"FUNCTION"[..], b"FLUSH"].into_iter());
            }
        });
        self.tasks.push(Task::AllFlushed);
    }

    /// Makes the node a cluster node that listens on these ports.
    pub fn join_cluster(&mut self, cluster: Cluster, autopilot: Autopilot, ports: Ports) {
        self.ports = ports;
        self.cluster = Some(Box::new(cluster));
        self.autopilot = Some(Box::new(autopilot));
        self.configure_cluster();
    }

    /// Returns how many file descriptors are reserved for links of the cluster bus. Clients can use
    /// the rest (Redis: getClusterConnectionsCount).
    pub fn cluster_connections(&self) -> usize {
        // One inbound and one outbound link for every other node.
        self.cluster.as_ref().map_or(0, |cluster| (cluster.nodes().len() - 1) * 2)
    }

    /// Returns the memory of the links of the cluster bus, in bytes.
    pub fn cluster_links_bytes(&self) -> usize {
        let sending = self.cluster.as_ref().map_or(0, |cluster| cluster.peers().send_bytes());
        sending + self.memory.bus_input_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_ports_have_priority_over_own_ports() {
        let ports = Ports { client: 7000, tls: 0, bus: 17_000, ..Ports::default() };
        let settings = cluster_settings(&Config::default(), ports);
        assert_eq!((settings.port, settings.bus_port, settings.tls_port), (7000, 17_000, 0));
        let mut config = Config::default();
        for (name, value) in [
            ("cluster-announce-port", "1"),
            ("cluster-announce-bus-port", "2"),
            ("cluster-announce-tls-port", "3"),
            ("cluster-announce-ip", "10.0.0.1"),
            ("cluster-announce-hostname", "host"),
            ("cluster-announce-human-nodename", "name"),
            ("cluster-preferred-endpoint-type", "unknown-endpoint"),
            ("cluster-node-timeout", "77"),
        ] {
            config = config.set(name, value).unwrap();
        }
        let settings = cluster_settings(&config, ports);
        assert_eq!((settings.port, settings.bus_port, settings.tls_port), (1, 2, 3));
        assert_eq!(settings.announce_ip.as_deref(), Some("10.0.0.1"));
        assert_eq!((&*settings.hostname, &*settings.human_name), ("host", "name"));
        assert_eq!(settings.preferred_endpoint, EndpointType::Unknown);
        assert_eq!(settings.node_timeout_ms, 77);
    }

    #[test]
    fn the_bus_is_ten_thousand_ports_higher() {
        let config = Config::default();
        assert_eq!(bus_port(&config, 55_535), Some(65_535));
        assert_eq!(bus_port(&config, 55_536), None);
        let config = config.set("cluster-port", "5").unwrap();
        assert_eq!(bus_port(&config, 60_000), Some(5));
    }
}
