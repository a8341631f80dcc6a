//! The table of directives. Each directive is declared once: as a field of [`Config`], with type,
//! default, name and limits. Configuration files, options, CONFIG GET, SET and REWRITE all use this
//! table. The table does not contain the directives' effects.
//!
//! An immutable directive that Redis 7.2 lacks is hidden from patterns. Tools give the reply of
//! `CONFIG GET *` to CONFIG SET, and they skip only the immutable directives that they know.
//!
//! The doc comment of each directive is also its description in `src/guide/configuration.md`, so
//! write it for operators. `tests/server/reference.rs` generates that chapter.

use std::collections::BTreeMap;

use base::limits::{BOOTSTRAP_NODES_MAX, BULK_BYTES_MAX_MIN};
use consensus::shard::Acks;
use storage::keyspace::events::EventClass;

use super::choices::{
    AclPubsubDefault, AllowUnprovenElection, AppendFsync, ClusterEndpointType, ClusterSaveBehavior,
    LogFormat, LogLevel, LogTimestampFormat, MaxmemoryPolicy, OomScoreAdj,
    PropagationErrorBehavior, ProtectedAction, RdbFamily, RdbVersionCheck, ReplDisklessLoad,
    ReplicaKeepData, SanitizeDumpPayload, ShutdownFlags, SlotMetrics, Supervised, SyslogFacility,
    TlsAuthClients, TlsAuthClientsUser,
};
use super::cluster_name::ClusterName;
use super::db_policies::{self, DbPolicies};
use super::directive::{Apply, Directive, Flags, Row, row, set_field};
use super::directory::Directory;
use super::password::Password;
use super::seeds::Seed;
use super::setting::{Range, Setting, Text};
use super::special::{
    BindAddresses, MaxMemory, OomScoreAdjValues, OutputLimits, Percentiles, ReplicaOf, SavePoint,
};
use super::{Startup, checks, version};

const INT_MIN: i128 = i32::MIN as i128;
const INT_MAX: i128 = i32::MAX as i128;
const UINT_MAX: i128 = u32::MAX as i128;
const LONG_MAX: i128 = i64::MAX as i128;
const ULONG_MAX: i128 = u64::MAX as i128;
const MIB: i128 = 1 << 20;

/// An integer from `lower` to `upper`.
pub const fn plain(lower: i128, upper: i128) -> Range {
    Range::plain(lower, upper)
}

/// A number of bytes from `lower` to `upper`, which may have a unit such as `mb`.
pub const fn memory(lower: i128, upper: i128) -> Range {
    Range::memory(lower, upper)
}

const fn text() -> Text {
    Text::any()
}

macro_rules! directives {
    ($($(#[doc = $doc:literal])+ $field:ident: $type:ty = $default:expr => $row:expr;)+) => {
        /// The configuration of a node: a value for each directive of `redis.conf`.
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(#[doc = $doc])+ pub $field: $type,)+
            /// Settings that are needed only at startup.
            pub startup: Startup,
            /// The directives of modules that were set, by name. See [`Directive::value`].
            pub module_values: BTreeMap<&'static str, usize>,
            /// The same for the directives of modules that are not integers.
            pub module_texts: BTreeMap<&'static str, String>,
        }

        impl Default for Config {
            fn default() -> Self {
                Config {
                    $($field: $default,)+
                    startup: Startup::default(),
                    module_values: BTreeMap::new(),
                    module_texts: BTreeMap::new(),
                }
            }
        }

        /// The built-in directives, in the order of declaration.
        pub static DIRECTIVES: &[Directive] = &[$({
            const ROW: Row<<$type as Setting>::Rule> = $row;
            Directive::new(
                &ROW,
                concat!($($doc),+),
                |config, args, source| set_field(&mut config.$field, &ROW.rule, args, source),
                |config| config.$field.show(&ROW.rule),
                |config, default| config.$field.rewrite(&ROW.rule, &default.$field),
                || <$type as Setting>::allowed_values(&ROW.rule),
            )
        },)+];
    };
}

directives! {
    /// Addresses that the node listens on.
    bind: BindAddresses = BindAddresses::default() =>
        row("bind", ()).words().apply(Apply::Bind);
    /// Local address of outgoing connections.
    bind_source_addr: Option<Vec<u8>> = None => row("bind-source-addr", text());
    /// Whether a node without a password accepts only clients from this host.
    protected_mode: bool = true => row("protected-mode", ());
    /// TCP port. 0 disables it.
    port: u16 = 6379 => row("port", plain(0, 65535)).apply(Apply::Port);
    /// The TCP port for the [dashboard, Prometheus metrics and health checks](monitoring.md). 0
    /// disables it.
    http_port: u16 = 0 => row("http-port", plain(0, 65535)).apply(Apply::HttpPort);
    /// Like `http-port`, but [with TLS](monitoring.md#https). 0 disables it.
    http_tls_port: u16 = 0 =>
        row("http-tls-port", plain(0, 65535)).apply(Apply::HttpTlsPort).hidden();
    /// Space-separated glob patterns of the host names under which `http-port` serves data without
    /// a password. IP addresses and `localhost` are always allowed. This protects against DNS
    /// rebinding.
    http_allowed_hosts: Option<Vec<u8>> = None => row("http-allowed-hosts", text());
    /// Connections that the kernel queues until they are accepted.
    tcp_backlog: u32 = 511 => row("tcp-backlog", plain(0, INT_MAX)).immutable();
    /// Path of the Unix socket that the node listens on.
    unixsocket: Option<Vec<u8>> = None => row("unixsocket", text()).immutable();
    /// Permission bits of the Unix socket. 0 does not change them.
    unixsocketperm: u32 = 0 => row("unixsocketperm", Range::octal(0, 0o777)).immutable();
    /// The group that owns the Unix socket, as a name or a numeric ID.
    unixsocketgroup: Option<Vec<u8>> = None => row("unixsocketgroup", text()).immutable().hidden();
    /// The maximum number of plaintext connections accepted in one event-loop iteration.
    max_new_connections_per_cycle: u32 = 1000 =>
        row("max-new-connections-per-cycle", plain(1, 1000));
    /// The maximum number of TLS connections accepted in one event-loop iteration.
    max_new_tls_connections_per_cycle: u32 = 1000 =>
        row("max-new-tls-connections-per-cycle", plain(1, 1000));
    /// Seconds without requests until a client is closed. 0 means never.
    timeout: u32 = 0 => row("timeout", plain(0, INT_MAX)).sharable();
    /// Seconds between TCP keepalive probes. 0 disables them.
    tcp_keepalive: u32 = 300 => row("tcp-keepalive", plain(0, INT_MAX)).sharable();
    /// Mark of sockets for routing rules. 0 means no mark.
    socket_mark_id: u32 = 0 => row("socket-mark-id", plain(0, UINT_MAX)).immutable();

    /// TLS port. 0 disables it.
    tls_port: u16 = 0 => row("tls-port", plain(0, 65535)).apply(Apply::TlsPort);
    /// The server's certificate for its clients.
    tls_cert_file: Option<Vec<u8>> = None =>
        row("tls-cert-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Private key of the server's certificate.
    tls_key_file: Option<Vec<u8>> = None =>
        row("tls-key-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Passphrase of the private key.
    tls_key_file_pass: Option<Vec<u8>> = None =>
        row("tls-key-file-pass", text()).flags(Flags::SENSITIVE).apply(Apply::Tls);
    /// The certificate for connections to other servers.
    tls_client_cert_file: Option<Vec<u8>> = None =>
        row("tls-client-cert-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Private key of the certificate for other servers.
    tls_client_key_file: Option<Vec<u8>> = None =>
        row("tls-client-key-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Passphrase of the private key for other servers.
    tls_client_key_file_pass: Option<Vec<u8>> = None =>
        row("tls-client-key-file-pass", text()).flags(Flags::SENSITIVE).apply(Apply::Tls);
    /// File with the trusted certificates.
    tls_ca_cert_file: Option<Vec<u8>> = None =>
        row("tls-ca-cert-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Directory with the trusted certificates.
    tls_ca_cert_dir: Option<Vec<u8>> = None =>
        row("tls-ca-cert-dir", text()).flags(Flags::VOLATILE).apply(Apply::Tls);
    /// Whether clients need a certificate.
    tls_auth_clients: TlsAuthClients = TlsAuthClients::Yes =>
        row("tls-auth-clients", ()).apply(Apply::Tls);
    /// The field of a client's certificate that names the ACL user as which the client is
    /// authenticated. See [TLS](tls.md).
    tls_auth_clients_user: TlsAuthClientsUser = TlsAuthClientsUser::Off =>
        row("tls-auth-clients-user", ()).hidden();
    /// Whether replication links use TLS.
    tls_replication: bool = false => row("tls-replication", ()).apply(Apply::Tls);
    /// Whether the cluster bus uses TLS.
    tls_cluster: bool = false => row("tls-cluster", ()).apply(Apply::Tls);
    /// Accepted versions of TLS.
    tls_protocols: Option<Vec<u8>> = None => row("tls-protocols", text()).apply(Apply::Tls);
    /// Accepted ciphers up to TLS 1.2.
    tls_ciphers: Option<Vec<u8>> = None => row("tls-ciphers", text()).apply(Apply::Tls);
    /// Accepted ciphers of TLS 1.3.
    tls_ciphersuites: Option<Vec<u8>> = None => row("tls-ciphersuites", text()).apply(Apply::Tls);
    /// The groups for the TLS key exchange, separated by colons: `X25519`, `P-256` or `P-384`.
    tls_groups: Option<Vec<u8>> = None => row("tls-groups", text()).apply(Apply::Tls).hidden();
    /// The name that Redis requires in the certificates of other nodes. It must be empty here.
    tls_expected_peer_name: Option<Vec<u8>> = None =>
        row("tls-expected-peer-name", text()).hidden();
    /// Whether the server's order of ciphers is used, not the client's.
    tls_prefer_server_ciphers: bool = false =>
        row("tls-prefer-server-ciphers", ()).apply(Apply::Tls);
    /// Whether clients can resume TLS sessions.
    tls_session_caching: bool = true => row("tls-session-caching", ()).apply(Apply::Tls);
    /// Maximum number of cached sessions. 0 means no limit.
    tls_session_cache_size: u32 = 20 * 1024 =>
        row("tls-session-cache-size", plain(0, INT_MAX)).apply(Apply::Tls);
    /// Seconds until a cached session expires.
    tls_session_cache_timeout: u32 = 300 =>
        row("tls-session-cache-timeout", plain(0, INT_MAX)).apply(Apply::Tls);
    /// The number of seconds between checks for changed certificate files. 0 means every second.
    tls_auto_reload_interval: u32 = 0 => row("tls-auto-reload-interval", plain(0, INT_MAX));

    /// The Redis version that is reported to clients and scripts. See [Installation and
    /// configuration](installation.md).
    redis_version: version::ReportedVersion = version::default_version() =>
        row("redis-version", ()).immutable().hidden();
    /// The seed of the hash function for keys. Nodes with the same seed iterate over keys in the
    /// same order, so a `SCAN` cursor from one is valid on the others. By default, the seed is
    /// random.
    hash_seed: Option<Vec<u8>> = None =>
        row("hash-seed", Text::binary()).flags(Flags::SENSITIVE).immutable().hidden();
    /// Whether the process runs in the background.
    daemonize: bool = false => row("daemonize", ()).immutable();
    /// The init system that is told when the server is ready.
    supervised: Supervised = Supervised::No => row("supervised", ()).immutable();
    /// File for the process id.
    pidfile: Option<Vec<u8>> = None => row("pidfile", text()).immutable();
    /// The least severe level that is logged.
    loglevel: LogLevel = LogLevel::Notice => row("loglevel", ()).apply(Apply::Log).sharable();
    /// The format of lines in the [server log](logging.md).
    log_format: LogFormat = LogFormat::Legacy => row("log-format", ()).apply(Apply::Log);
    /// The format of timestamps in the [server log](logging.md).
    log_timestamp_format: LogTimestampFormat = LogTimestampFormat::Legacy =>
        row("log-timestamp-format", ()).apply(Apply::Log);
    /// Log file. Empty means standard output.
    logfile: Vec<u8> = Vec::new() => row("logfile", text()).immutable();
    /// Whether keys, values and command arguments are omitted from the server log.
    hide_user_data_from_log: bool = false =>
        row("hide-user-data-from-log", ()).apply(Apply::HideUserData);
    /// Whether messages also go to syslog.
    syslog_enabled: bool = false => row("syslog-enabled", ()).immutable();
    /// The server's name in syslog.
    syslog_ident: Vec<u8> = b"redis".to_vec() => row("syslog-ident", text()).immutable();
    /// The syslog facility.
    syslog_facility: SyslogFacility = SyslogFacility::Local0 =>
        row("syslog-facility", ()).immutable();
    /// Whether a crash writes a report to the log.
    crash_log_enabled: bool = true => row("crash-log-enabled", ()).apply(Apply::CrashLog);
    /// Free-form text that is included in crash reports.
    debug_context: Option<Vec<u8>> = None =>
        row("debug-context", text()).flags(Flags::DEBUG).hidden();
    /// Whether a panic ends the process with exit instead of abort.
    use_exit_on_panic: bool = false => row("use-exit-on-panic", ()).hidden();
    /// Milliseconds without progress until the watchdog writes to the log. 0 disables it.
    watchdog_period: u32 = 0 =>
        row("watchdog-period", plain(0, INT_MAX)).apply(Apply::Watchdog).hidden();
    /// Number of databases.
    databases: u32 = 16 => row("databases", plain(1, INT_MAX)).immutable();
    /// Whether the logo is also written to log files.
    always_show_logo: bool = false => row("always-show-logo", ()).immutable();
    /// Whether the process sets its title in the list of processes.
    set_proc_title: bool = true => row("set-proc-title", ()).immutable();
    /// Template of the process title.
    proc_title_template: Vec<u8> = b"{title} {listen-addr} {server-mode}".to_vec() =>
        row("proc-title-template", Text::checked(checks::proc_title_template))
            .apply(Apply::ProcTitle);
    /// Locale for comparing strings. Empty means the locale of the environment.
    locale_collate: Vec<u8> = Vec::new() =>
        row("locale-collate", text());
    /// Which connections may use DEBUG.
    enable_debug_command: ProtectedAction = ProtectedAction::No =>
        row("enable-debug-command", ()).immutable();
    /// Which connections may use MODULE.
    enable_module_command: ProtectedAction = ProtectedAction::No =>
        row("enable-module-command", ()).immutable();
    /// Which connections may set protected directives.
    enable_protected_configs: ProtectedAction = ProtectedAction::No =>
        row("enable-protected-configs", ()).immutable();

    /// Save points: an RDB snapshot is saved after the given number of seconds if at least the
    /// given number of changes were made.
    save: Vec<SavePoint> = vec![
        SavePoint { seconds: 3600, changes: 1 },
        SavePoint { seconds: 300, changes: 100 },
        SavePoint { seconds: 60, changes: 10_000 },
    ] => row("save", ()).words().sharable();
    /// Whether writes are refused after a snapshot failed.
    stop_writes_on_bgsave_error: bool = true => row("stop-writes-on-bgsave-error", ()).sharable();
    /// Whether strings in snapshots are compressed.
    rdbcompression: bool = true => row("rdbcompression", ()).sharable();
    /// Whether snapshots end with a checksum.
    rdbchecksum: bool = true => row("rdbchecksum", ()).immutable();
    /// Whether the server rejects RDB files and `DUMP` payloads that have an unknown version
    /// (`strict`), or loads them unless they contain something unknown (`relaxed`).
    rdb_version_check: RdbVersionCheck = RdbVersionCheck::Relaxed => row("rdb-version-check", ());
    /// Whether RDB files and `DUMP` payloads are written for Redis or for Valkey when the data
    /// needs a format that only one of them can read. See [Migrating from Redis or
    /// Valkey](migrating-from-redis.md).
    rdb_family: RdbFamily = RdbFamily::Redis => row("rdb-family", ());
    /// Whether keys of unsupported types are skipped when loading a file or syncing from a primary.
    /// With `no`, such a key makes the load fail.
    skip_unsupported_keys: bool = false => row("skip-unsupported-keys", ());
    /// In which RDB files and `RESTORE` payloads a small set with a duplicate member is rejected.
    sanitize_dump_payload: SanitizeDumpPayload = SanitizeDumpPayload::No =>
        row("sanitize-dump-payload", ()).flags(Flags::DEBUG).sharable();
    /// File name of the snapshot.
    dbfilename: Vec<u8> = b"dump.rdb".to_vec() =>
        row("dbfilename", Text::checked(checks::dbfilename)).flags(Flags::PROTECTED);
    /// Whether to delete snapshot files that were written only for replication.
    rdb_del_sync_files: bool = false => row("rdb-del-sync-files", ());
    /// Whether a snapshot is fsynced incrementally while it is written.
    rdb_save_incremental_fsync: bool = true => row("rdb-save-incremental-fsync", ()).sharable();
    /// The directory for files with relative names.
    dir: Directory = Directory::default() =>
        row("dir", ()).flags(Flags::PROTECTED.union(Flags::DENY_LOADING)).apply(Apply::Dir);
    /// Microseconds to wait after each saved key. -n waits 1 microsecond after n keys.
    rdb_key_save_delay: i32 = 0 => row("rdb-key-save-delay", plain(INT_MIN, INT_MAX)).hidden();
    /// For tests only. Divides the sizes of a snapshot's steps, copies and buffers by this number.
    snapshot_limits_divisor: i32 = 1 => row("snapshot-limits-divisor", plain(1, 16_384)).hidden();
    /// Microseconds to wait after each loaded key. -n waits 1 microsecond after n keys.
    key_load_delay: i32 = 0 => row("key-load-delay", plain(INT_MIN, INT_MAX)).hidden();
    /// Bytes to load before the node handles its sockets again.
    loading_process_events_interval_bytes: u64 = 2 << 20 =>
        row("loading-process-events-interval-bytes", plain(1024, INT_MAX)).hidden();

    /// The primary that this node replicates.
    replicaof: Option<ReplicaOf> = None =>
        row("replicaof", ()).alias("slaveof").immutable().words();
    /// User name for the primary.
    masteruser: Option<Vec<u8>> = None =>
        row("masteruser", text()).alias("primaryuser").flags(Flags::SENSITIVE).sharable();
    /// Password for the primary.
    masterauth: Option<Vec<u8>> = None =>
        row("masterauth", Text::binary()).alias("primaryauth").flags(Flags::SENSITIVE).sharable();
    /// Whether a replica answers requests while it has no link to its primary or is still loading.
    replica_serve_stale_data: bool = true =>
        row("replica-serve-stale-data", ()).alias("slave-serve-stale-data");
    /// Whether replicas refuse writes of clients.
    replica_read_only: bool = true =>
        row("replica-read-only", ()).alias("slave-read-only").flags(Flags::DEBUG);
    /// Whether replicas leave eviction to the primary.
    replica_ignore_maxmemory: bool = true =>
        row("replica-ignore-maxmemory", ()).alias("slave-ignore-maxmemory");
    /// Whether a replica applies changes while it cannot write its AOF.
    replica_ignore_disk_write_errors: bool = false =>
        row("replica-ignore-disk-write-errors", ());
    /// Whether a replica keeps its data when its primary restarts without it, instead of copying
    /// the empty dataset. `auto` means `yes` in a cluster and `no` otherwise. See
    /// [Replication](replication.md).
    replica_keep_data: ReplicaKeepData = ReplicaKeepData::Auto => row("replica-keep-data", ());
    /// Whether Sentinel reports this replica.
    replica_announced: bool = true => row("replica-announced", ());
    /// Address that a replica announces.
    replica_announce_ip: Option<Vec<u8>> = None =>
        row("replica-announce-ip", text()).alias("slave-announce-ip");
    /// Port that a replica announces. 0 means its real port.
    replica_announce_port: u16 = 0 =>
        row("replica-announce-port", plain(0, 65535)).alias("slave-announce-port");
    /// Sentinel promotes the replica with the lowest value first. 0 means never.
    replica_priority: u32 = 100 =>
        row("replica-priority", plain(0, INT_MAX)).alias("slave-priority");
    /// Whether snapshots are sent directly to the sockets of replicas.
    repl_diskless_sync: bool = true => row("repl-diskless-sync", ()).flags(Flags::DEBUG).sharable();
    /// Seconds to wait for more replicas before a diskless transfer starts.
    repl_diskless_sync_delay: u32 = 5 =>
        row("repl-diskless-sync-delay", plain(0, INT_MAX)).sharable();
    /// The diskless transfer starts at once when this many replicas wait. 0 disables this.
    repl_diskless_sync_max_replicas: u32 = 0 =>
        row("repl-diskless-sync-max-replicas", plain(0, INT_MAX)).sharable();
    /// Whether a replica loads the snapshot directly from the socket.
    repl_diskless_load: ReplDisklessLoad = ReplDisklessLoad::Disabled =>
        row("repl-diskless-load", ()).flags(Flags::DEBUG.union(Flags::DENY_LOADING));
    /// Seconds between the pings of a primary to its replicas.
    repl_ping_replica_period: u32 = 10 =>
        row("repl-ping-replica-period", plain(1, INT_MAX)).alias("repl-ping-slave-period");
    /// The RDB version of the snapshots that are sent to replicas. Redis 7.0 replicas need 10.
    repl_rdb_version: u32 = 11 => row("repl-rdb-version", plain(10, 11));
    /// Seconds without data until a replication link is closed.
    repl_timeout: u32 = 60 => row("repl-timeout", plain(1, INT_MAX)).sharable();
    /// Whether the kernel may delay small packets to replicas to combine them.
    repl_disable_tcp_nodelay: bool = false => row("repl-disable-tcp-nodelay", ());
    /// Size of the replication backlog in bytes.
    repl_backlog_size: u64 = 1 << 20 =>
        row("repl-backlog-size", memory(1, LONG_MAX)).apply(Apply::ReplBacklogSize).sharable();
    /// Seconds without replicas until the backlog is freed. 0 means never.
    repl_backlog_ttl: u64 = 3600 => row("repl-backlog-ttl", plain(0, LONG_MAX)).sharable();
    /// The bytes of log that each primary and replica retains for CHANGES READ. 0 disables the
    /// change feed.
    change_feed_size: u64 = 0 => row("change-feed-size", memory(0, LONG_MAX)).sharable();
    /// Whether a single server or a failover group that starts without any data is a standby, which
    /// refuses writes until it is promoted. This protects a standby that loses its directory.
    standby_if_empty: bool = false => row("standby-if-empty", ()).immutable().hidden();
    /// Writes need this many replicas with a small lag. 0 disables the check.
    min_replicas_to_write: u32 = 0 => row("min-replicas-to-write", plain(0, INT_MAX))
        .alias("min-slaves-to-write").apply(Apply::GoodReplicas).sharable();
    /// Maximum lag of a healthy replica in seconds. 0 disables the check.
    min_replicas_max_lag: u32 = 10 => row("min-replicas-max-lag", plain(0, INT_MAX))
        .alias("min-slaves-max-lag").apply(Apply::GoodReplicas).sharable();
    /// The number of replicas that must have a write before the client gets its reply. Reads of the
    /// changed data wait as well. 0 means asynchronous replication, and `majority` derives the
    /// number from the size of the shard. See [Quorum replication](quorum-replication.md).
    min_replicas_to_ack: Acks = Acks::fixed(0) =>
        row("min-replicas-to-ack", plain(0, INT_MAX)).apply(Apply::GoodReplicas).sharable();
    /// Whether a primary stops actively expiring and evicting keys. Enable it while a migration
    /// tool is copying another server to this one.
    import_mode: bool = false => row("import-mode", ()).flags(Flags::DEBUG);
    /// The effect of an error in a propagated command.
    propagation_error_behavior: PropagationErrorBehavior = PropagationErrorBehavior::Ignore =>
        row("propagation-error-behavior", ());

    /// File that defines the users.
    aclfile: Vec<u8> = Vec::new() => row("aclfile", text()).immutable();
    /// Password of the default user.
    requirepass: Password = Password::None =>
        row("requirepass", ()).flags(Flags::SENSITIVE).sharable();
    /// A second password that is accepted for the default user while you [rotate](security.md)
    /// `requirepass`. Use `none` if there was no password before.
    requirepass_old: Password = Password::None =>
        row("requirepass-old", ()).flags(Flags::SENSITIVE).hidden().sharable();
    /// Channels that a new user may use.
    acl_pubsub_default: AclPubsubDefault = AclPubsubDefault::Resetchannels =>
        row("acl-pubsub-default", ()).sharable();
    /// Maximum number of entries in ACL LOG.
    acllog_max_len: usize = 128 => row("acllog-max-len", plain(0, LONG_MAX)).sharable();

    /// Maximum number of connected clients.
    maxclients: u32 = 10_000 =>
        row("maxclients", plain(1, UINT_MAX)).apply(Apply::MaxClients).sharable();
    /// The memory limit, in bytes or as a percentage of the memory of the container or machine. 0
    /// means no limit.
    maxmemory: MaxMemory = MaxMemory::Bytes(0) =>
        row("maxmemory", ()).apply(Apply::MaxMemory).sharable();
    /// Maximum memory of all clients combined, in bytes or as a percentage of `maxmemory` (stored
    /// as a negative number). 0 means no limit.
    maxmemory_clients: i64 = 0 =>
        row("maxmemory-clients", Range::memory_or_percent(100, LONG_MAX))
            .apply(Apply::MaxMemoryClients).sharable();
    /// Which keys are evicted when the memory is full.
    maxmemory_policy: MaxmemoryPolicy = MaxmemoryPolicy::Noeviction =>
        row("maxmemory-policy", ()).sharable();
    /// Overrides `maxmemory-policy` for single databases, as in `0 allkeys-lru 2 volatile-ttl`. See
    /// [Eviction policy per database](proxy-mode.md#eviction-policy-per-database).
    maxmemory_db_policy: DbPolicies = DbPolicies::new() =>
        row(db_policies::NAME, ()).words().sharable();
    /// Number of keys to compare for each eviction.
    maxmemory_samples: u32 = 5 => row("maxmemory-samples", plain(1, INT_MAX)).sharable();
    /// How long one round of eviction may take, from 0 to 100.
    maxmemory_eviction_tenacity: u32 = 10 =>
        row("maxmemory-eviction-tenacity", plain(0, 100)).sharable();
    /// The higher the factor, the slower the access counter of an LFU policy grows.
    lfu_log_factor: u32 = 10 => row("lfu-log-factor", plain(0, INT_MAX)).sharable();
    /// Minutes without access until the LFU counter decreases by one.
    lfu_decay_time: u32 = 1 => row("lfu-decay-time", plain(0, INT_MAX)).sharable();
    /// How much time the search for expired keys may take, from 1 to 10.
    active_expire_effort: u32 = 1 => row("active-expire-effort", plain(1, 10)).sharable();
    /// Whether evicted keys are freed in the background.
    lazyfree_lazy_eviction: bool = false =>
        row("lazyfree-lazy-eviction", ()).flags(Flags::DEBUG).sharable();
    /// Whether expired keys are freed in the background.
    lazyfree_lazy_expire: bool = false =>
        row("lazyfree-lazy-expire", ()).flags(Flags::DEBUG).sharable();
    /// Whether replaced values are freed in the background.
    lazyfree_lazy_server_del: bool = false =>
        row("lazyfree-lazy-server-del", ()).flags(Flags::DEBUG).sharable();
    /// Whether DEL frees values in the background, like UNLINK.
    lazyfree_lazy_user_del: bool = false =>
        row("lazyfree-lazy-user-del", ()).flags(Flags::DEBUG).sharable();
    /// Whether FLUSHALL and FLUSHDB are ASYNC by default.
    lazyfree_lazy_user_flush: bool = false =>
        row("lazyfree-lazy-user-flush", ()).flags(Flags::DEBUG).sharable();
    /// Whether a replica frees its old data in the background before it loads new data.
    replica_lazy_flush: bool = false =>
        row("replica-lazy-flush", ()).alias("slave-lazy-flush").sharable();

    /// Whether the process sets its score for the kernel's out-of-memory killer.
    oom_score_adj: OomScoreAdj = OomScoreAdj::No =>
        row("oom-score-adj", ()).apply(Apply::OomScoreAdj);
    /// The scores of a primary, a replica and a child process. The last one has no effect, because
    /// there are no child processes.
    oom_score_adj_values: OomScoreAdjValues = OomScoreAdjValues([0, 200, 800]) =>
        row("oom-score-adj-values", ()).words().apply(Apply::OomScoreAdj);
    /// Whether transparent huge pages are disabled for the process.
    disable_thp: bool = true => row("disable-thp", ()).immutable();
    /// The CPUs for the main thread.
    server_cpulist: Option<Vec<u8>> = None =>
        row("server_cpulist", text()).hidden_alias("server-cpulist").immutable();
    /// The CPUs for background threads.
    bio_cpulist: Option<Vec<u8>> = None =>
        row("bio_cpulist", text()).hidden_alias("bio-cpulist").immutable();
    /// The CPUs for the thread that rewrites the AOF.
    aof_rewrite_cpulist: Option<Vec<u8>> = None =>
        row("aof_rewrite_cpulist", text()).hidden_alias("aof-rewrite-cpulist").immutable();
    /// The CPUs for the thread that writes a snapshot.
    bgsave_cpulist: Option<Vec<u8>> = None =>
        row("bgsave_cpulist", text()).hidden_alias("bgsave-cpulist").immutable();

    /// Whether every write is logged to the AOF.
    appendonly: bool = false =>
        row("appendonly", ()).flags(Flags::DENY_LOADING).apply(Apply::AppendOnly).sharable();
    /// Base name of the AOF files.
    appendfilename: Vec<u8> = b"appendonly.aof".to_vec() =>
        row("appendfilename", Text::checked(checks::appendfilename)).immutable();
    /// Directory of the AOF files.
    appenddirname: Vec<u8> = b"appendonlydir".to_vec() =>
        row("appenddirname", Text::checked(checks::appenddirname)).immutable();
    /// The directory in `dir` for the files of `BACKUP START`.
    backupdirname: Vec<u8> = b"backupdir".to_vec() =>
        row("backupdirname", Text::checked(checks::backupdirname)).immutable().hidden();
    /// The number of seconds after which a sealed backup is deleted. 0 means never.
    backup_sealed_ttl: u32 = 0 => row("backup-sealed-ttl", plain(0, INT_MAX));
    /// `aof:PATH` or `rdb:PATH`: a [backup](backup.md#restoring-with-preload-file) that replaces
    /// the node's data at every start.
    preload_file: Vec<u8> = Vec::new() =>
        row("preload-file", Text::checked(checks::preload_file)).immutable().hidden();
    /// When the AOF is fsynced.
    appendfsync: AppendFsync = AppendFsync::Everysec => row("appendfsync", ()).sharable();
    /// Whether to skip fsyncs of the AOF during a save or a rewrite.
    no_appendfsync_on_rewrite: bool = false => row("no-appendfsync-on-rewrite", ()).sharable();
    /// Growth in percent after which the AOF is rewritten. 0 means never.
    auto_aof_rewrite_percentage: u32 = 100 =>
        row("auto-aof-rewrite-percentage", plain(0, INT_MAX)).sharable();
    /// An AOF smaller than this number of bytes is not rewritten.
    auto_aof_rewrite_min_size: u64 = 64 << 20 =>
        row("auto-aof-rewrite-min-size", memory(0, LONG_MAX)).sharable();
    /// Whether an AOF with an incomplete last command is loaded.
    aof_load_truncated: bool = true => row("aof-load-truncated", ()).sharable();
    /// The maximum size in bytes of a corrupt tail that is truncated automatically when the AOF is
    /// loaded.
    aof_load_corrupt_tail_max_size: u64 = 0 =>
        row("aof-load-corrupt-tail-max-size", plain(0, LONG_MAX));
    /// Declares that the data files were edited or restored on purpose. The node accepts them
    /// despite their checksums, and they replace the data of its shard. Each value takes effect
    /// only once. In a cluster or failover group, the value must begin with the ID of the node. See
    /// [Persistence](persistence.md#rolling-back-to-edited-or-restored-files).
    force_local_data: Vec<u8> = Vec::new() => row("force-local-data", text()).hidden().immutable();
    /// Whether the base file of the AOF is in RDB format.
    aof_use_rdb_preamble: bool = true => row("aof-use-rdb-preamble", ()).sharable();
    /// Whether the AOF contains timestamps.
    aof_timestamp_enabled: bool = false => row("aof-timestamp-enabled", ()).sharable();
    /// Whether a rewritten AOF is fsynced incrementally while it is written.
    aof_rewrite_incremental_fsync: bool = true =>
        row("aof-rewrite-incremental-fsync", ()).sharable();
    /// Whether to keep obsolete AOF files.
    aof_disable_auto_gc: bool = false =>
        row("aof-disable-auto-gc", ()).hidden().apply(Apply::AofAutoGc);

    /// Seconds to wait for replicas before the process exits. 0 means no wait.
    shutdown_timeout: u32 = 10 => row("shutdown-timeout", plain(0, INT_MAX)).sharable();
    /// Options of the shutdown after SIGINT.
    shutdown_on_sigint: ShutdownFlags = ShutdownFlags::empty() =>
        row("shutdown-on-sigint", ()).words();
    /// Options of the shutdown after SIGTERM.
    shutdown_on_sigterm: ShutdownFlags = ShutdownFlags::empty() =>
        row("shutdown-on-sigterm", ()).words();
    /// Milliseconds until other clients get BUSY errors because of a running script. 0 means never.
    busy_reply_threshold: u64 = 5000 =>
        row("busy-reply-threshold", plain(0, LONG_MAX)).alias("lua-time-limit").sharable();

    /// Whether this node is part of a cluster.
    cluster_enabled: bool = false => row("cluster-enabled", ()).immutable();
    /// The name of the cluster or failover group. Nodes with different names refuse to communicate.
    /// A second name is accepted from other nodes while you rename the cluster.
    cluster_name: ClusterName = ClusterName::default() => row("cluster-name", ()).words();
    /// The addresses used to discover other nodes. Setting this enables the
    /// [autopilot](autopilot.md), which forms, scales and repairs the cluster.
    cluster_seeds: Vec<Seed> = Vec::new() => row("cluster-seeds", ()).words();
    /// The number of nodes, including replicas, that is required to form a new cluster. With 0, the
    /// node only joins an existing cluster.
    cluster_bootstrap_nodes: u32 = 0 =>
        row("cluster-bootstrap-nodes", plain(0, BOOTSTRAP_NODES_MAX as i128));
    /// The number of replicas that the [autopilot](autopilot.md) gives each shard. If
    /// `min-replicas-to-ack` is higher, that value is used instead.
    cluster_replicas_per_shard: u32 = 1 =>
        row("cluster-replicas-per-shard", plain(0, 100)).sharable();
    /// Whether the [autopilot](autopilot.md) migrates slots automatically when memory usage or load
    /// is uneven across shards.
    cluster_auto_balance: bool = false => row("cluster-auto-balance", ()).sharable();
    /// Whether the [autopilot](autopilot.md) gives up the keys of a shard that has lost all of its
    /// nodes, so that its slots are served again. Intended for caches.
    cluster_replace_lost_shards: bool = false => row("cluster-replace-lost-shards", ()).sharable();
    /// Whether a shard holds an [election](quorum-replication.md#unproven-elections) whose winner
    /// may lack acknowledged writes. `auto` waits for an operator if volumes or data files are
    /// missing, and `no` always waits.
    cluster_allow_unproven_election: AllowUnprovenElection = AllowUnprovenElection::Auto =>
        row("cluster-allow-unproven-election", ()).sharable();
    /// With quorum replication, whether a primary confirms each read with its replicas, so that
    /// [no clock](guarantees.md#paused-virtual-machines) is trusted. This adds a round trip.
    cluster_quorum_reads: bool = false => row("cluster-quorum-reads", ()).sharable();
    /// The size limit for [data files that are set aside](persistence.md#files-that-are-set-aside)
    /// instead of being overwritten. 0 keeps none.
    set_aside_max_size: u64 = 16 << 30 => row("set-aside-max-size", memory(0, LONG_MAX)).sharable();
    /// The TCP port for [proxy mode](proxy-mode.md), on which a cluster or failover group looks
    /// like a single standalone server. 0 disables it.
    standalone_port: u16 = 0 => row("standalone-port", plain(0, 65535)).immutable().hidden();
    /// The TLS port for [proxy mode](proxy-mode.md). 0 disables it.
    standalone_tls_port: u16 = 0 =>
        row("standalone-tls-port", plain(0, 65535)).immutable().hidden();
    /// Whether proxy mode executes a transaction that spans several slots as a pipeline, without
    /// atomicity, instead of rejecting it.
    standalone_split_transactions: bool = false =>
        row("standalone-split-transactions", ()).hidden().sharable();
    /// The name of this node's [failover group](high-availability.md): a primary and its replicas
    /// that fail over without Sentinel. Sentinel clients use it as the master name.
    failover_group: Option<Vec<u8>> = None =>
        row("failover-group", Text::checked(checks::group_name)).immutable().hidden();
    /// The TCP port on which a node of a failover group answers Sentinel clients. 0 disables it.
    sentinel_port: u16 = 0 => row("sentinel-port", plain(0, 65535)).immutable().hidden();
    /// The TLS port on which a node of a failover group answers Sentinel clients. 0 disables it.
    sentinel_tls_port: u16 = 0 => row("sentinel-tls-port", plain(0, 65535)).immutable().hidden();
    /// The port that is advertised instead of `sentinel-port`, for use behind a port mapping. 0
    /// means the actual port.
    sentinel_announce_port: u16 = 0 => row("sentinel-announce-port", plain(0, 65535)).hidden();
    /// The port that is advertised instead of `sentinel-tls-port`, for use behind a port mapping. 0
    /// means the actual port.
    sentinel_announce_tls_port: u16 = 0 =>
        row("sentinel-announce-tls-port", plain(0, 65535)).hidden();
    /// Whether clients of the Sentinel port must authenticate like those of the regular port. With
    /// `no`, unauthenticated clients can run every Sentinel command except `SENTINEL FAILOVER`.
    sentinel_require_auth: bool = true =>
        row("sentinel-require-auth", ()).apply(Apply::SentinelLogin).hidden();
    /// The number of sharded databases in [cluster mode](cluster.md). The others are
    /// [unsharded](proxy-mode.md#sharded-and-unsharded-databases). With 0, keys are available only
    /// on `standalone-port`. All nodes must have the same value.
    cluster_databases: u32 = 1 => row("cluster-databases", plain(0, INT_MAX)).immutable().hidden();
    /// File for the state of the cluster.
    cluster_config_file: Vec<u8> = b"nodes.conf".to_vec() =>
        row("cluster-config-file", text()).immutable();
    /// Whether the node exits (`sync`) or keeps running (`best-effort`) if it cannot write
    /// `nodes.conf`. Valkey's default is `sync`.
    cluster_config_save_behavior: ClusterSaveBehavior = ClusterSaveBehavior::BestEffort =>
        row("cluster-config-save-behavior", ());
    /// The number of seconds after `CLUSTER FORGET` during which gossip cannot add the node again.
    cluster_blacklist_ttl: u64 = 60 => row("cluster-blacklist-ttl", plain(0, ULONG_MAX));
    /// The number of milliseconds after which a manual failover is aborted. In quorum mode, an
    /// election that has already begun gets up to one more node timeout.
    cluster_manual_failover_timeout: u64 = 5000 =>
        row("cluster-manual-failover-timeout", plain(1, INT_MAX));
    /// An [atomic slot migration](slot-migration.md) pauses writes for the handoff once the target
    /// lags by at most this many bytes.
    cluster_slot_migration_handoff_max_lag_bytes: u64 = 1 << 20 =>
        row("cluster-slot-migration-handoff-max-lag-bytes", memory(0, LONG_MAX));
    /// An atomic slot migration pauses writes only when at most this many bytes are still unsent.
    /// -1 disables both this condition and `cluster-slot-migration-handoff-max-lag-bytes`.
    slot_migration_max_failover_repl_bytes: i64 = 0 =>
        row("slot-migration-max-failover-repl-bytes", memory(-1, LONG_MAX));
    /// The maximum time in milliseconds for which an atomic slot migration pauses writes.
    cluster_slot_migration_write_pause_timeout: u64 = 10_000 =>
        row("cluster-slot-migration-write-pause-timeout", plain(0, LONG_MAX));
    /// The number of finished atomic slot migrations that are kept in the history.
    cluster_slot_migration_log_max_len: u64 = 1000 =>
        row("cluster-slot-migration-log-max-len", plain(0, LONG_MAX));
    /// The combined bandwidth limit, in bytes per second, of all atomic slot migrations from this
    /// node. 0 means no limit.
    cluster_slot_migration_max_bandwidth: u64 = 0 =>
        row("cluster-slot-migration-max-bandwidth", memory(0, LONG_MAX)).sharable();
    /// The percentage of all nodes that each heartbeat includes gossip about.
    cluster_message_gossip_perc: u32 = 10 =>
        row("cluster-message-gossip-perc", plain(1, 100)).hidden();
    /// Milliseconds without an answer until a node is suspected to have failed.
    cluster_node_timeout: u64 = 15_000 => row("cluster-node-timeout", plain(0, LONG_MAX));
    /// A node is pinged after this number of milliseconds of silence. 0 means half of
    /// cluster-node-timeout.
    cluster_ping_interval: u64 = 0 => row("cluster-ping-interval", plain(0, LONG_MAX)).hidden();
    /// Port of the cluster bus. 0 means the client port plus 10000.
    cluster_port: u16 = 0 => row("cluster-port", plain(0, 65535)).immutable();
    /// Limits how old the data of a replica may be when it asks for votes. 0 means no limit.
    cluster_replica_validity_factor: u32 = 10 =>
        row("cluster-replica-validity-factor", plain(0, INT_MAX))
            .alias("cluster-slave-validity-factor");
    /// Number of replicas that a primary must keep when one of them moves to a primary without
    /// replicas.
    cluster_migration_barrier: u32 = 1 => row("cluster-migration-barrier", plain(0, INT_MAX));
    /// Whether replicas may move to other primaries, and primaries without slots become replicas.
    cluster_allow_replica_migration: bool = true => row("cluster-allow-replica-migration", ());
    /// Whether the cluster is down if one slot is not served.
    cluster_require_full_coverage: bool = true =>
        row("cluster-require-full-coverage", ()).sharable();
    /// Whether this replica never starts a failover.
    cluster_replica_no_failover: bool = false => row("cluster-replica-no-failover", ())
        .alias("cluster-slave-no-failover").apply(Apply::ClusterFlags);
    /// Whether reads are answered while the cluster is down.
    cluster_allow_reads_when_down: bool = false =>
        row("cluster-allow-reads-when-down", ()).sharable();
    /// Whether sharded channels work while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool = true =>
        row("cluster-allow-pubsubshard-when-down", ()).sharable();
    /// Maximum number of bytes queued for another node. If there are more, the link is closed. 0
    /// means no limit.
    cluster_link_sendbuf_limit: u64 = 0 =>
        row("cluster-link-sendbuf-limit", memory(0, ULONG_MAX));
    /// A secret shared by all nodes, which authenticates and encrypts the cluster bus. Nodes
    /// without it cannot connect. See [TLS](tls.md).
    cluster_secret: Option<Vec<u8>> = None =>
        row("cluster-secret", Text::checked(checks::cluster_secret).never_empty_at_start())
            .flags(Flags::SENSITIVE)
            .hidden()
            .apply(Apply::Tls);
    /// A second secret that the cluster bus accepts while you rotate `cluster-secret`. Use `none`
    /// if there was no secret before.
    cluster_secret_old: Option<Vec<u8>> = None =>
        row("cluster-secret-old", Text::checked(checks::old_cluster_secret))
            .flags(Flags::SENSITIVE)
            .hidden()
            .apply(Apply::Tls);
    /// Whether a node that has passwords may start although neither `cluster-secret` nor TLS
    /// certificates protect its cluster bus. Enable it only if a firewall protects the bus. See
    /// [Security and ACL](security.md).
    cluster_allow_open_bus: bool = false => row("cluster-allow-open-bus", ()).hidden();
    /// Whether the node refuses to run with a cluster bus that neither `cluster-secret` nor
    /// `tls-cluster` protects. Takes precedence over `cluster-allow-open-bus`.
    cluster_bus_port_protected_mode: bool = false =>
        row("cluster-bus-port-protected-mode", ()).hidden();
    /// IP address or host name that is announced to the cluster.
    cluster_announce_ip: Option<Vec<u8>> = None =>
        row("cluster-announce-ip", Text::checked(checks::announced_address))
            .apply(Apply::ClusterIp);
    /// Host name that is announced to the cluster.
    cluster_announce_hostname: Option<Vec<u8>> = None =>
        row("cluster-announce-hostname", Text::checked(checks::announced_hostname))
            .apply(Apply::ClusterHostname);
    /// Human-readable name that is announced to the cluster.
    cluster_announce_human_nodename: Option<Vec<u8>> = None =>
        row("cluster-announce-human-nodename", Text::checked(checks::announced_nodename))
            .apply(Apply::ClusterNodename);
    /// Client port that is announced to the cluster. 0 means the real port.
    cluster_announce_port: u16 = 0 =>
        row("cluster-announce-port", plain(0, 65535)).apply(Apply::ClusterPorts);
    /// TLS port that is announced to the cluster. 0 means the real port.
    cluster_announce_tls_port: u16 = 0 =>
        row("cluster-announce-tls-port", plain(0, 65535)).apply(Apply::ClusterPorts);
    /// Bus port that is announced to the cluster. 0 means the real port.
    cluster_announce_bus_port: u16 = 0 =>
        row("cluster-announce-bus-port", plain(0, 65535)).apply(Apply::ClusterPorts);
    /// The address announced to clients that connect over IPv4, if it differs from the address that
    /// other nodes use.
    cluster_announce_client_ipv4: Option<Vec<u8>> = None =>
        row("cluster-announce-client-ipv4", Text::checked(checks::ipv4)).apply(Apply::ClusterIp);
    /// The address announced to clients that connect over IPv6, if it differs from the address that
    /// other nodes use.
    cluster_announce_client_ipv6: Option<Vec<u8>> = None =>
        row("cluster-announce-client-ipv6", Text::checked(checks::ipv6)).apply(Apply::ClusterIp);
    /// The port announced to clients. 0 means the port that is announced to other nodes.
    cluster_announce_client_port: u16 = 0 =>
        row("cluster-announce-client-port", plain(0, 65535)).apply(Apply::ClusterPorts);
    /// The TLS port announced to clients. 0 means the TLS port that is announced to other nodes.
    cluster_announce_client_tls_port: u16 = 0 =>
        row("cluster-announce-client-tls-port", plain(0, 65535)).apply(Apply::ClusterPorts);
    /// The availability zone of this node. Clients can use it to read from a replica in their own
    /// zone.
    availability_zone: Option<Vec<u8>> = None =>
        row("availability-zone", Text::checked(checks::availability_zone));
    /// The kind of address that redirections contain.
    cluster_preferred_endpoint_type: ClusterEndpointType = ClusterEndpointType::Ip =>
        row("cluster-preferred-endpoint-type", ());

    /// Commands that take at least this number of microseconds are added to the slow log. Negative
    /// numbers disable the slow log.
    slowlog_log_slower_than: i64 = 10_000 =>
        row("slowlog-log-slower-than", plain(-1, LONG_MAX))
            .alias("commandlog-execution-slower-than").sharable();
    /// Maximum number of entries in the slow log.
    slowlog_max_len: usize = 128 =>
        row("slowlog-max-len", plain(0, LONG_MAX)).alias("commandlog-slow-execution-max-len")
            .sharable();
    /// Requests of at least this number of bytes are logged. -1 disables this log.
    commandlog_request_larger_than: i64 = 1 << 20 =>
        row("commandlog-request-larger-than", plain(-1, LONG_MAX)).sharable();
    /// Maximum number of entries in the log of large requests.
    commandlog_large_request_max_len: usize = 128 =>
        row("commandlog-large-request-max-len", plain(0, LONG_MAX)).sharable();
    /// Commands with a reply of at least this number of bytes are logged. -1 disables this log.
    commandlog_reply_larger_than: i64 = 1 << 20 =>
        row("commandlog-reply-larger-than", plain(-1, LONG_MAX)).sharable();
    /// Maximum number of entries in the log of large replies.
    commandlog_large_reply_max_len: usize = 128 =>
        row("commandlog-large-reply-max-len", plain(0, LONG_MAX)).sharable();
    /// Maximum number of arguments in an entry of a command log.
    slowlog_entry_max_argc: usize = 32 =>
        row("slowlog-entry-max-argc", plain(2, INT_MAX)).sharable();
    /// Maximum number of bytes of an argument in an entry of a command log.
    slowlog_entry_max_string_len: usize = 128 =>
        row("slowlog-entry-max-string-len", memory(1, LONG_MAX)).sharable();
    /// The metrics that `CLUSTER SLOT-STATS` reports in addition to the number of keys. `mem` is
    /// accepted but has no effect.
    cluster_slot_stats_enabled: SlotMetrics = SlotMetrics::empty() =>
        row("cluster-slot-stats-enabled", ()).words();
    /// The latency monitor records events that take at least this number of milliseconds. 0
    /// disables the latency monitor.
    latency_monitor_threshold: u64 = 0 =>
        row("latency-monitor-threshold", plain(0, LONG_MAX)).sharable();
    /// Whether the node records a latency histogram for each command.
    latency_tracking: bool = true => row("latency-tracking", ()).sharable();
    /// Percentiles of the latency histograms that INFO shows.
    latency_tracking_info_percentiles: Percentiles = Percentiles(vec![50.0, 99.0, 99.9]) =>
        row("latency-tracking-info-percentiles", ()).words().sharable();
    /// Which keyspace events are published, and to which channels.
    notify_keyspace_events: EventClass = EventClass::empty() =>
        row("notify-keyspace-events", ()).sharable();
    /// Maximum number of keys that are remembered for client-side caching. 0 means no limit.
    tracking_table_max_keys: usize = 1_000_000 =>
        row("tracking-table-max-keys", plain(0, LONG_MAX)).sharable();

    /// Maximum number of fields in a hash that is a listpack.
    hash_max_listpack_entries: usize = 512 =>
        row("hash-max-listpack-entries", plain(0, LONG_MAX)).alias("hash-max-ziplist-entries")
            .sharable();
    /// Maximum length of a field or value in a hash that is a listpack, in bytes.
    hash_max_listpack_value: usize = 64 =>
        row("hash-max-listpack-value", memory(0, LONG_MAX)).alias("hash-max-ziplist-value")
            .sharable();
    /// Maximum number of elements in a node of a list. Negative numbers limit its bytes (-1 is 4
    /// kB, -5 is 64 kB).
    list_max_listpack_size: i32 = -2 =>
        row("list-max-listpack-size", plain(INT_MIN, INT_MAX)).alias("list-max-ziplist-size")
            .sharable();
    /// Number of nodes at each end of a list that are not compressed. 0 disables compression.
    list_compress_depth: u32 = 0 =>
        row("list-compress-depth", plain(0, INT_MAX)).flags(Flags::DEBUG).sharable();
    /// Maximum number of integers in a set that is an intset.
    set_max_intset_entries: usize = 512 =>
        row("set-max-intset-entries", plain(0, LONG_MAX)).sharable();
    /// Maximum number of members in a set that is a listpack.
    set_max_listpack_entries: usize = 128 =>
        row("set-max-listpack-entries", plain(0, LONG_MAX)).sharable();
    /// Maximum length of a member in a set that is a listpack, in bytes.
    set_max_listpack_value: usize = 64 =>
        row("set-max-listpack-value", plain(0, LONG_MAX)).sharable();
    /// Maximum number of members in a sorted set that is a listpack.
    zset_max_listpack_entries: usize = 128 =>
        row("zset-max-listpack-entries", plain(0, LONG_MAX)).alias("zset-max-ziplist-entries")
            .sharable();
    /// Maximum length of a member in a sorted set that is a listpack, in bytes.
    zset_max_listpack_value: usize = 64 =>
        row("zset-max-listpack-value", memory(0, LONG_MAX)).alias("zset-max-ziplist-value")
            .sharable();
    /// Maximum size of a sparse HyperLogLog in bytes.
    hll_sparse_max_bytes: usize = 3000 =>
        row("hll-sparse-max-bytes", memory(0, LONG_MAX)).sharable();
    /// Maximum size of a stream's node in bytes. 0 means no limit.
    stream_node_max_bytes: usize = 4096 =>
        row("stream-node-max-bytes", memory(0, LONG_MAX)).sharable();
    /// Maximum number of entries in a stream's node. 0 means no limit.
    stream_node_max_entries: usize = 100 =>
        row("stream-node-max-entries", plain(0, LONG_MAX)).sharable();
    /// The number of seconds for which a [stream](streams.md) remembers the IDs of idempotent
    /// `XADD` calls. `XCFGSET` overrides it for one stream.
    stream_idmp_duration: usize = 100 => row("stream-idmp-duration", plain(1, 86_400)).sharable();
    /// The maximum number of idempotent `XADD` IDs that a stream remembers for each producer.
    stream_idmp_maxsize: usize = 100 => row("stream-idmp-maxsize", plain(1, 10_000)).sharable();
    /// Limits for the replies that a client has not read yet.
    client_output_buffer_limit: OutputLimits = OutputLimits::default() =>
        row("client-output-buffer-limit", ()).words().sharable();
    /// Maximum number of bytes in a client's unprocessed requests.
    client_query_buffer_limit: usize = 1 << 30 =>
        row("client-query-buffer-limit", memory(MIB, LONG_MAX)).flags(Flags::DEBUG).sharable();
    /// Maximum length of an argument and of a string, in bytes.
    proto_max_bulk_len: usize = 512 << 20 =>
        row("proto-max-bulk-len", memory(BULK_BYTES_MAX_MIN as i128, LONG_MAX)).flags(Flags::DEBUG)
            .sharable();
    /// The fixed part of the time for which a JSON, search, Bloom filter or vector set command may
    /// run without yielding, in milliseconds of estimated work. 0 means no limit. See [Request
    /// budgets](limits.md#request-budgets).
    request_budget_ms: usize = 20 =>
        row("request-budget-ms", plain(0, INT_MAX)).hidden().sharable();
    /// The fixed part of the memory that such a command may use, in bytes. 0 means no limit.
    request_budget_memory: usize = 12 << 20 =>
        row("request-budget-memory", memory(0, LONG_MAX)).hidden().sharable();
    /// Whether the node builds its search indexes. With `no`, it keeps their definitions, but
    /// queries fail. See [Starting without indexes](search.md#starting-without-indexes).
    build_indexes: bool = true => row("build-indexes", ()).hidden().immutable();
    /// How often background tasks run each second, from 1 to 500.
    hz: u32 = 10 => row("hz", plain(0, INT_MAX)).apply(Apply::Hz).sharable();
    /// Whether background tasks run more often when there are many clients.
    dynamic_hz: bool = true => row("dynamic-hz", ()).sharable();
    /// Whether the allocator returns memory to the system in a background thread.
    jemalloc_bg_thread: bool = true =>
        row("jemalloc-bg-thread", ()).apply(Apply::JemallocBgThread);
    /// Whether keys and values move out of sparse pages, so that less memory is wasted.
    activedefrag: bool = false =>
        row("activedefrag", ()).flags(Flags::DEBUG).apply(Apply::ActiveDefrag).sharable();
    /// Defragmentation needs at least this number of wasted bytes.
    active_defrag_ignore_bytes: usize = 100 << 20 =>
        row("active-defrag-ignore-bytes", memory(1, LONG_MAX)).sharable();
    /// Defragmentation needs at least this percentage of wasted memory.
    active_defrag_threshold_lower: u32 = 10 =>
        row("active-defrag-threshold-lower", plain(0, 1000)).sharable();
    /// The percentage of wasted memory at which defragmentation uses its maximum CPU time.
    active_defrag_threshold_upper: u32 = 100 =>
        row("active-defrag-threshold-upper", plain(0, 1000)).sharable();
    /// Minimum CPU time of defragmentation, in percent.
    active_defrag_cycle_min: u32 = 1 =>
        row("active-defrag-cycle-min", plain(1, 99)).apply(Apply::DefragShare).sharable();
    /// Maximum CPU time of defragmentation, in percent.
    active_defrag_cycle_max: u32 = 25 =>
        row("active-defrag-cycle-max", plain(1, 99)).apply(Apply::DefragShare).sharable();
    /// Defragmentation moves a value with at most this number of elements in one step.
    active_defrag_max_scan_fields: usize = 1000 =>
        row("active-defrag-max-scan-fields", plain(1, LONG_MAX)).sharable();

    // The remaining directives tune something that this server does not have. A directive does not
    // belong here if data or security depends on it.
    /// Number of I/O threads. In redis-rust, one thread does all work.
    io_threads: u32 = 1 =>
        row("io-threads", plain(1, 128))
            .flags(Flags::IMMUTABLE.union(Flags::DEBUG)).without_effect();
    /// Whether I/O threads also read.
    io_threads_do_reads: bool = false =>
        row("io-threads-do-reads", ()).flags(Flags::IMMUTABLE.union(Flags::DEBUG)).without_effect();
    /// Whether idle I/O threads keep running.
    io_threads_always_active: bool = false =>
        row("io-threads-always-active", ()).hidden().without_effect();
    /// Number of events for which one more I/O thread starts.
    events_per_io_thread: u32 = 2 =>
        row("events-per-io-thread", plain(0, INT_MAX)).hidden().without_effect();
    /// Number of I/O threads from which replies are not copied.
    min_io_threads_avoid_copy_reply: u32 = 7 =>
        row("min-io-threads-avoid-copy-reply", plain(0, INT_MAX)).hidden().without_effect();
    /// Length from which a string is not copied into a reply.
    min_string_size_avoid_copy_reply: u32 = 16_384 =>
        row("min-string-size-avoid-copy-reply", plain(0, INT_MAX)).hidden().without_effect();
    /// The length from which a string is not copied into a reply, when I/O threads are enabled.
    min_string_size_avoid_copy_reply_threaded: u32 = 65_536 =>
        row("min-string-size-avoid-copy-reply-threaded", plain(0, INT_MAX))
            .hidden().without_effect();
    /// Number of requests whose keys are prefetched together. In redis-rust, the number is fixed.
    prefetch_batch_max_size: u32 = 16 =>
        row("prefetch-batch-max-size", plain(0, 128)).without_effect();
    /// Number of requests that are parsed ahead. In redis-rust, the number is fixed.
    lookahead: u32 = 16 => row("lookahead", plain(1, INT_MAX)).without_effect();
    /// Whether clients may use Multipath TCP. Such clients fall back to TCP.
    mptcp: bool = false => row("mptcp", ()).immutable().hidden().without_effect();
    /// Whether a replica uses Multipath TCP.
    repl_mptcp: bool = false => row("repl-mptcp", ()).immutable().hidden().without_effect();
    /// Port for RDMA. Only 0 is accepted.
    rdma_port: u16 = 0 => row("rdma-port", plain(0, 65535)).without_effect();
    /// Addresses for RDMA.
    rdma_bind: BindAddresses = BindAddresses(Vec::new()) =>
        row("rdma-bind", ()).words().without_effect();
    /// Size of the receive buffer of RDMA.
    rdma_rx_size: u32 = 1 << 20 =>
        row("rdma-rx-size", plain(64 << 10, 16 * MIB)).immutable().hidden().without_effect();
    /// Completion vector of RDMA.
    rdma_completion_vector: i32 = -1 =>
        row("rdma-completion-vector", plain(-1, 1024)).immutable().hidden().without_effect();
    /// File with Diffie-Hellman parameters.
    tls_dh_params_file: Option<Vec<u8>> = None =>
        row("tls-dh-params-file", text()).flags(Flags::VOLATILE).apply(Apply::Tls).without_effect();
    /// Whether a full sync uses a second connection (Valkey).
    dual_channel_replication_enabled: bool = false =>
        row("dual-channel-replication-enabled", ()).without_effect();
    /// Whether a full sync uses a second connection (Redis).
    repl_rdb_channel: bool = true => row("repl-rdb-channel", ()).hidden().without_effect();
    /// Maximum number of bytes that a replica buffers during a full sync with two connections.
    replica_full_sync_buffer_limit: u64 = 0 =>
        row("replica-full-sync-buffer-limit", memory(0, LONG_MAX)).without_effect();
    /// Percentage of the commands that are checked for keys of different slots.
    cluster_compatibility_sample_ratio: u32 = 0 =>
        row("cluster-compatibility-sample-ratio", plain(0, 100)).without_effect();
    /// Milliseconds in which the target of an atomic slot migration must catch up.
    cluster_slot_migration_sync_buffer_drain_timeout: u64 = 60_000 =>
        row("cluster-slot-migration-sync-buffer-drain-timeout", plain(0, LONG_MAX))
            .hidden().without_effect();
    /// Number of finished atomic slot migrations that are remembered (Redis).
    cluster_slot_migration_max_archived_tasks: u32 = 32 =>
        row("cluster-slot-migration-max-archived-tasks", plain(1, INT_MAX))
            .hidden().without_effect();
    /// Number of elements in a slice of an array.
    array_slice_size: u32 = 4096 => row("array-slice-size", plain(256, 65536)).without_effect();
    /// Number of elements above which a slice of an array becomes dense.
    array_sparse_kmax: u32 = 10 => row("array-sparse-kmax", plain(0, 256)).without_effect();
    /// Number of elements below which a slice of an array becomes sparse.
    array_sparse_kmin: u32 = 5 => row("array-sparse-kmin", plain(0, 256)).without_effect();
    /// Whether the commands of vector sets use no other threads.
    vset_force_single_threaded_execution: bool = false =>
        row("vset-force-single-threaded-execution", ()).without_effect();
    /// Whether SCAN and RANDOMKEY delete expired keys inside a transaction or a script.
    lazyexpire_nested_arbitrary_keys: bool = true =>
        row("lazyexpire-nested-arbitrary-keys", ()).hidden().without_effect();
    /// Whether tables are rehashed in idle time.
    activerehashing: bool = true => row("activerehashing", ()).without_effect().sharable();
    /// Microseconds that one step of defragmentation takes.
    active_defrag_cycle_us: u32 = 500 =>
        row("active-defrag-cycle-us", plain(0, 100_000)).without_effect().sharable();
    /// Whether the memory is tested after a crash.
    crash_memcheck_enabled: bool = true => row("crash-memcheck-enabled", ()).without_effect();
    /// Whether the server runs additional assertions.
    enable_debug_assert: bool = false =>
        row("enable-debug-assert", ()).immutable().hidden().without_effect();
    /// Whether scripts have `getfenv`, `setfenv` and `newproxy`. In redis-rust, they never do.
    lua_enable_insecure_api: bool = false => row("lua-enable-insecure-api", ())
        .alias("lua-enable-deprecated-api").flags(Flags::PROTECTED).hidden().without_effect();
    /// Whether INFO has histograms of the memory of keys.
    key_memory_histograms: bool = false => row("key-memory-histograms", ()).without_effect();
    /// Whether Valkey calls itself Redis. This server always does.
    extended_redis_compatibility: bool = false =>
        row("extended-redis-compatibility", ()).without_effect();
    /// Names of warnings to ignore at startup.
    ignore_warnings: Vec<u8> = Vec::new() => row("ignore-warnings", text()).without_effect();
}
