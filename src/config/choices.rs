//! Directives whose value is one word from a fixed list, or a set of such words.

use std::borrow::Cow;

use bitflags::Flags;

use super::setting::{Before, Rewrite, Setting, SettingError, eq_ignore_case};

/// A type whose values are written as words of a fixed list. If several words mean the same value,
/// the first word is shown.
pub trait Choice: Copy + PartialEq + Sized + 'static {
    /// Every accepted word with its value, in the order of the error message.
    const WORDS: &'static [(&'static str, Self)];

    /// The word that is shown for this value.
    fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, value)| *value == self).map_or("unknown", |(word, _)| word)
    }

    /// The value of a word, ignoring case.
    fn from_word(word: &[u8]) -> Option<Self> {
        Self::WORDS.iter().find(|(name, _)| eq_ignore_case(name, word)).map(|(_, value)| *value)
    }
}

// Declares enums whose variants are written `Variant = "word" | "synonym"`, and implements `Choice`
// and `Setting` for them.
macro_rules! choices {
    ($($(#[$meta:meta])* $name:ident {
        $($(#[$doc:meta])* $variant:ident = $word:literal $(| $more:literal)*,)+
    })+) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant,)+ }

        impl Choice for $name {
            const WORDS: &'static [(&'static str, Self)] =
                &[$(($word, $name::$variant), $(($more, $name::$variant),)*)+];
        }

        impl Setting for $name {
            type Rule = ();

            fn allowed_values(_: &()) -> String {
                format!("one of {}", quoted_words::<Self>())
            }

            fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
                let word = match args { [word] => Some(*word), _ => None };
                word.and_then(Self::from_word).ok_or_else(one_of::<Self>)
            }

            fn show(&self, _: &()) -> Vec<u8> {
                self.word().as_bytes().to_vec()
            }

            fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
                Rewrite::line(self.show(rule), self != default)
            }
        }
    )+};
}

fn quoted_words<C: Choice>() -> String {
    let words: Vec<String> = C::WORDS.iter().map(|(word, _)| format!("`{word}`")).collect();
    words.join(", ")
}

/// The error for an unknown word, which lists the accepted ones.
pub(super) fn one_of<C: Choice>() -> SettingError {
    let words: Vec<&str> = C::WORDS.iter().map(|(word, _)| *word).collect();
    Cow::Owned(format!("argument(s) must be one of the following: {}", words.join(", ")))
}

choices! {
    /// maxmemory-policy: which keys are evicted when the memory is full.
    MaxmemoryPolicy {
        /// Keys with an expiry, least recently used first.
        VolatileLru = "volatile-lru",
        /// Keys with an expiry, least frequently used first.
        VolatileLfu = "volatile-lfu",
        /// Random keys with an expiry.
        VolatileRandom = "volatile-random",
        /// Keys with an expiry, earliest expiry first.
        VolatileTtl = "volatile-ttl",
        /// Keys with an expiry, least recently modified first.
        VolatileLrm = "volatile-lrm",
        /// Any key, least recently used first.
        AllkeysLru = "allkeys-lru",
        /// Any key, least frequently used first.
        AllkeysLfu = "allkeys-lfu",
        /// Random keys.
        AllkeysRandom = "allkeys-random",
        /// Any key, least recently modified first.
        AllkeysLrm = "allkeys-lrm",
        /// No keys. Writes that need memory are refused.
        Noeviction = "noeviction",
    }
    SyslogFacility {
        User = "user",
        Local0 = "local0",
        Local1 = "local1",
        Local2 = "local2",
        Local3 = "local3",
        Local4 = "local4",
        Local5 = "local5",
        Local6 = "local6",
        Local7 = "local7",
    }
    /// loglevel: the least severe level that is logged.
    LogLevel {
        /// All messages.
        Debug = "debug",
        /// Messages for operators, and details that are rarely useful.
        Verbose = "verbose",
        /// Messages for operators.
        Notice = "notice",
        /// Only warnings and errors.
        Warning = "warning",
        /// No messages.
        Nothing = "nothing",
    }
    /// log-format: the layout of a line of the log.
    LogFormat {
        /// The layout of Redis.
        Legacy = "legacy",
        /// Pairs of the form `name=value`.
        Logfmt = "logfmt",
        /// One object.
        Json = "json",
    }
    /// log-timestamp-format: the layout of the time in a line of the log.
    LogTimestampFormat {
        /// `05 Mar 2024 07:08:09.010`.
        Legacy = "legacy",
        /// `2024-03-05T07:08:09.010+01:00`.
        Iso8601 = "iso8601",
        /// Milliseconds since 1970.
        Milliseconds = "milliseconds",
    }
    /// supervised: the init system that is told when the server is ready.
    Supervised {
        /// The process stops itself (SIGSTOP) when it is ready.
        Upstart = "upstart",
        /// A message to NOTIFY_SOCKET.
        Systemd = "systemd",
        /// The init system is detected from environment variables.
        Auto = "auto",
        /// No init system.
        No = "no",
    }
    /// appendfsync: when the AOF is fsynced.
    AppendFsync {
        /// Once a second, in the background.
        Everysec = "everysec",
        /// Before the reply to each write.
        Always = "always",
        /// When the operating system decides.
        No = "no",
    }
    /// rdb-family: the kind of server that files and DUMP payloads are written for.
    RdbFamily {
        Redis = "redis",
        Valkey = "valkey",
    }
    /// rdb-version-check: what happens to a file or a payload of a version that is not known yet.
    RdbVersionCheck {
        /// It is refused.
        Strict = "strict",
        /// It is loaded, if it has only known types.
        Relaxed = "relaxed",
    }
    /// repl-diskless-load: whether a replica loads the snapshot directly from the socket.
    ReplDisklessLoad {
        /// No, the snapshot is first written to a file.
        Disabled = "disabled",
        /// Yes, if the replica has no keys.
        OnEmptyDb = "on-empty-db",
        /// Yes, into a second keyspace.
        Swapdb = "swapdb",
        /// Yes, after the old keys are removed. This is Redis 8's name for it.
        Flushdb = "flushdb",
        /// Valkey's name for `flushdb`.
        FlushBeforeLoad = "flush-before-load",
    }
    /// tls-auth-clients: whether clients need a certificate.
    TlsAuthClients {
        /// No, and none is requested.
        No = "no",
        Yes = "yes",
        /// No, but a certificate that a client sends is checked.
        Optional = "optional",
    }
    /// tls-auth-clients-user: which field of a client's certificate contains the user name.
    TlsAuthClientsUser {
        /// None. The client is the default user until it authenticates.
        Off = "off",
        /// The common name of the subject.
        CommonName = "CN",
        /// A URI in the subject's alternative names.
        Uri = "URI",
    }
    /// oom-score-adj: whether the process sets its score for the kernel's out-of-memory killer.
    OomScoreAdj {
        /// The score is not changed.
        No = "no",
        /// The values are added to the score that the process had at its start.
        Relative = "yes" | "relative",
        /// The values replace the score.
        Absolute = "absolute",
    }
    /// acl-pubsub-default: the channels that a new user may use.
    AclPubsubDefault {
        Allchannels = "allchannels",
        Resetchannels = "resetchannels",
    }
    /// sanitize-dump-payload: where a small set with a duplicate member is refused. All other
    /// corruption is always refused.
    SanitizeDumpPayload {
        /// Nowhere.
        No = "no",
        /// In RESTORE and in files.
        Yes = "yes",
        /// Only in RESTORE.
        Clients = "clients",
    }
    /// enable-debug-command, enable-module-command, enable-protected-configs: which connections may
    /// use the feature.
    ProtectedAction {
        No = "no",
        Yes = "yes",
        /// Connections from this host.
        Local = "local",
    }
    /// cluster-preferred-endpoint-type: what CLUSTER SLOTS and redirections give as the node's
    /// address.
    ClusterEndpointType {
        Ip = "ip",
        Hostname = "hostname",
        /// No address. The client uses the address it is connected to.
        UnknownEndpoint = "unknown-endpoint",
    }
    /// cluster-config-save-behavior: what a node does if it cannot write nodes.conf.
    ClusterSaveBehavior {
        /// It exits, as Redis does.
        Sync = "sync",
        /// It keeps serving and retries, but takes no part in elections meanwhile, because its
        /// answers must be on disk first.
        BestEffort = "best-effort",
    }
    /// replica-keep-data: whether a replica keeps its data if the primary has lost its own.
    ReplicaKeepData {
        /// In a cluster.
        Auto = "auto",
        Yes = "yes",
        /// Never, as in Redis.
        No = "no",
    }
    /// cluster-allow-unproven-election: whether an election that may lose acknowledged writes takes
    /// place without an operator.
    AllowUnprovenElection {
        /// Unless files are missing that, by the persistence settings, should have those writes.
        Auto = "auto",
        Yes = "yes",
        No = "no",
    }
    /// propagation-error-behavior: the effect of an error in a propagated command.
    PropagationErrorBehavior {
        /// The error is only counted.
        Ignore = "ignore",
        /// The node stops if it is a read-only replica or is loading its AOF.
        Panic = "panic",
        /// The node stops if it is a read-only replica.
        PanicOnReplicas = "panic-on-replicas",
    }
}

impl ProtectedAction {
    /// Whether a connection may use the feature. `local`: the connection comes from this host.
    pub fn allows(self, local: bool) -> bool {
        match self {
            ProtectedAction::Yes => true,
            ProtectedAction::Local => local,
            ProtectedAction::No => false,
        }
    }
}

bitflags::bitflags! {
    /// shutdown-on-sigint, shutdown-on-sigterm, and the options of SHUTDOWN. The empty set means
    /// `default`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct ShutdownFlags: u8 {
        /// Save even if there are no save points.
        const SAVE = 1;
        const NOSAVE = 1 << 1;
        /// Do not wait for replicas.
        const NOW = 1 << 2;
        /// Shut down even if saving fails.
        const FORCE = 1 << 3;
        /// Hand the slots to a replica first.
        const FAILOVER = 1 << 4;
        /// Do not shut down a primary that has slots.
        const SAFE = 1 << 5;
    }
}

impl Choice for ShutdownFlags {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("default", ShutdownFlags::empty()),
        ("save", ShutdownFlags::SAVE),
        ("nosave", ShutdownFlags::NOSAVE),
        ("now", ShutdownFlags::NOW),
        ("force", ShutdownFlags::FORCE),
        ("safe", ShutdownFlags::SAFE),
        ("failover", ShutdownFlags::FAILOVER),
    ];
}

impl Setting for ShutdownFlags {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        format!("one or more of {}", quoted_words::<Self>())
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let flags: Self = parse_words(args)?;
        if flags.contains(ShutdownFlags::SAVE | ShutdownFlags::NOSAVE) {
            return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
        }
        Ok(flags)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        show_words(*self)
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        Rewrite::line(self.show(rule), self != default)
    }
}

bitflags::bitflags! {
    /// cluster-slot-stats-enabled. Valkey knows only `yes` and `no`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct SlotMetrics: u8 {
        const CPU = 1;
        const NET = 1 << 1;
        /// Without effect, because the memory of a slot is not counted.
        const MEMORY = 1 << 2;
    }
}

impl Choice for SlotMetrics {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("no", SlotMetrics::empty()),
        ("yes", SlotMetrics::all()),
        ("cpu", SlotMetrics::CPU),
        ("net", SlotMetrics::NET),
        ("mem", SlotMetrics::MEMORY),
    ];
}

impl Setting for SlotMetrics {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        format!("one or more of {}", quoted_words::<Self>())
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        parse_words(args)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        show_words(*self)
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        Rewrite::line(self.show(rule), self != default)
    }
}

/// Parses a set of one or more words.
fn parse_words<F: Choice + Flags>(args: &[&[u8]]) -> Result<F, SettingError> {
    if args.is_empty() {
        return Err(one_of::<F>());
    }
    let add = |flags: F, word: &&[u8]| Some(flags.union(F::from_word(word)?));
    args.iter().try_fold(F::empty(), add).ok_or_else(one_of::<F>)
}

/// Shows a set as the word for the whole set if there is one, or else as the words of its members.
fn show_words<F: Choice + Flags>(flags: F) -> Vec<u8> {
    if F::WORDS.iter().any(|(_, named)| *named == flags) {
        return flags.word().into();
    }
    let members = F::WORDS.iter().filter(|(_, flag)| !flag.is_empty() && flags.contains(*flag));
    members.map(|(word, _)| *word).collect::<Vec<_>>().join(" ").into_bytes()
}
