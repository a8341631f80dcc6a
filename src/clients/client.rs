//! The state of one connected client, without its socket.
//!
//! The *gates* are the checks that precede a command (`engine::dispatch::gates`). In proxy mode
//! (`proxy`), a *proxy node* forwards its clients' requests over a *link* to the
//! *upstream*, the node that has the keys. Output is *held* until the changes that it reveals are
//! committed (`persistence::durability`).

use base::CommandId;
use base::limits::KEPT_PUSHES_BYTES_MAX;
use base::resp::{ArgsList, Error, OwnedArgs, Protocol, Reply};
use base::slots::Slot;
use bitflags::bitflags;
use config::acl::UserId;
use storage::keyspace::watched::WatcherId;
use storage::keyspace::{Key, Keyspace};

use super::auth::Login;
use super::fieldsets::Fieldsets;
use super::held_messages::HeldMessages;
use super::link::ProxyLink;
use super::tracking::ClientTracking;

/// The memory of one watched key in bytes, without the key's name.
const WATCHED_KEY_BYTES: usize = 64;

/// The ID of a client. It is never reused while the process runs. The first client has ID 1,
/// unless the node has a standalone port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(pub u64);

impl ClientId {
    /// Whether the ID comes from a node with a standalone port, so that no other node has it too.
    pub fn is_cluster_wide(self) -> bool {
        self.0 >= super::CLUSTER_WIDE_IDS.start
    }
}

/// What is at the other end of a connection. Only a `Regular` client can change its kind, by SYNC,
/// PSYNC, CLIENT FORWARD or CLUSTER SYNCSLOTS.
#[derive(Debug, Default)]
pub enum ClientKind {
    /// An application on the regular port or the Unix socket.
    #[default]
    Regular,
    /// An application on `sentinel-port` or `sentinel-tls-port`.
    Sentinel,
    /// An application on `standalone-port` or `standalone-tls-port`.
    Standalone,
    /// A link from a proxy node, which acts on behalf of that node's clients.
    Link(Box<ProxyLink>),
    /// A replica, whose synchronization SYNC or PSYNC has begun.
    Replica,
    /// The connection to this node's primary.
    Primary,
    /// The client that replays the AOF. It has no connection.
    Aof,
    /// The source of an atomic slot migration to this node.
    Importer,
    /// The connection to the target of an atomic slot migration.
    Exporter,
}

bitflags! {
    /// The properties of a client that combine with several kinds and with each other.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ClientFlags: u32 {
        /// The client is between MULTI and EXEC.
        const MULTI = 1 << 0;
        /// A command could not be queued, so EXEC will fail.
        const DIRTY_EXEC = 1 << 1;
        /// The client receives all commands (MONITOR). Even a replica can ask for that.
        const MONITOR = 1 << 2;
        const UNIX_SOCKET = 1 << 3;
        /// The client is never closed because of maxmemory-clients (CLIENT NO-EVICT).
        const NO_EVICT = 1 << 4;
        /// Commands do not change access times (CLIENT NO-TOUCH).
        const NO_TOUCH = 1 << 5;
        /// The client may run commands: it has `LOGGED_IN`, or the default user needs no password.
        const AUTHENTICATED = 1 << 6;
        /// The client has authenticated, or connected while the default user needed no password.
        /// Later password changes do not affect it.
        const LOGGED_IN = 1 << 7;
        /// Authenticated, and its user may run every request.
        const UNRESTRICTED = 1 << 8;
        const REPLY_OFF = 1 << 9;
        /// CLIENT REPLY SKIP: the next command gets no reply.
        const REPLY_SKIP_NEXT = 1 << 10;
        /// CLIENT REPLY SKIP: this command gets no reply.
        const REPLY_SKIP = 1 << 11;
        /// The connection closes after all replies are sent. No further request runs.
        const CLOSE_AFTER_REPLY = 1 << 12;
        /// The connection closes as soon as the running command ends.
        const CLOSE_ASAP = 1 << 13;
        /// The client is connected from this machine.
        const LOOPBACK = 1 << 14;
        /// The client is in `WriteList::Replies`.
        const PENDING_WRITE = 1 << 15;
        /// ASKING: the next command or transaction may use a slot that is being imported.
        const ASKING = 1 << 16;
        /// READONLY: a replica may serve reads for its primary.
        const READONLY = 1 << 17;
        /// The client has a subscription.
        const PUBSUB = 1 << 18;
        const TLS = 1 << 19;
        /// The client is in `WriteList::Pushes`.
        const PENDING_PUSH = 1 << 20;
        /// The client is in the list of clients whose replies are held until a commit.
        const HELD = 1 << 21;
        /// The client is in the list of clients whose push messages are held until a commit.
        const HELD_MESSAGES = 1 << 22;
        /// A replica outside of a cluster replies REDIRECT to this client (CLIENT CAPA).
        const FOLLOWS_REDIRECT = 1 << 23;
        /// In `import-mode`, the client sees expired keys (CLIENT IMPORT-SOURCE).
        const IMPORT_SOURCE = 1 << 24;
        /// CHANGES APPLY is running a command of the standby's source.
        const APPLYING = 1 << 25;
        /// The client feeds this standby. Its requests carry whole transactions of the source, so
        /// like a primary, it is exempt from `client-query-buffer-limit` and `maxmemory-clients`.
        const FOLLOWER = 1 << 26;
    }
}

/// The reason why a client is blocked.
#[derive(Debug)]
pub enum Blocked {
    /// The next request is delayed and stays in the input buffer, because of CLIENT PAUSE, a
    /// snapshot, the AOF or a replica's synchronization.
    Postponed,
    /// The client is the primary of this node. Replication reads its input.
    PrimaryLink,
    /// The client is the other end of a slot migration, and runs no commands now.
    Migration,
    /// The client's requests are being forwarded to other nodes (`proxy/`).
    Forwarded,
    /// Like `Forwarded`, but the request blocks on the upstream, as BLPOP does.
    OnUpstream,
    /// The next request of a link, or the next forwarded request, waits until the output is sent.
    Draining,
    /// The client's script is busy or in the debugger while other clients are served.
    Script,
    /// The client has sent SHUTDOWN, and the node is waiting for its replicas before exiting.
    Shutdown,
    /// The client's command waits for keys, or for acknowledgements (`dispatch::blocked`).
    Waits(Box<BlockedCommand>),
    /// The key that the client's command was waiting for is ready, but the command is delayed for
    /// one of the reasons listed under `Postponed`.
    Woken(Box<BlockedCommand>),
}

/// How the scripts of a client are debugged (SCRIPT DEBUG).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugMode {
    /// YES: the script works on copies of the keys, and the node serves other clients.
    Overlay,
    /// SYNC: the changes stay, and other clients wait.
    Sync,
}

/// When a wait ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    Never,
    /// The wait ends after this monotonic time, in milliseconds.
    At(u64),
}

/// A blocked command, stored so that it can be run again or replied to later.
#[derive(Debug)]
pub struct BlockedCommand {
    pub command: CommandId,
    /// The arguments, including the command name.
    pub args: OwnedArgs,
    pub deadline: Deadline,
    /// The command runs again after this millisecond, even if no key is ready.
    pub retry_ms: Option<u64>,
    /// Total duration of all runs of the command so far, in nanoseconds.
    pub nanos: u64,
    pub awaited: Awaited,
}

/// What a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Keys,
    Acks(Acks),
    /// CLUSTER SETSLOT waits until this node owns the slot whose transfer it has requested, and
    /// then until the replicas have the log up to `offset`. With `needs_replicas`, a timeout is an
    /// error.
    SlotState {
        needs_replicas: bool,
        demanded: Option<Slot>,
        offset: Option<u64>,
    },
    /// CLUSTER SETSLOT or a flush waits for the slot's last migration to finish. It runs again when
    /// the version of the slot states differs from the one stored here.
    Settled(Slot, u64),
    /// MIGRATE waits until its keys may leave the slot. Then it runs again.
    Migrate(Slot),
    /// A command of the autopilot waits for the reports of all nodes. Then it runs again.
    View,
    /// BACKUP SEAL waits until the files are durable.
    Backup,
    /// A change of cluster-wide items waits for other nodes to acknowledge (`dispatch/sharing/`).
    Shared,
    /// The query of a module waits for its next slice of time, or for the other shards. Only its
    /// handler or a gate ends this wait.
    Query,
    /// CHANGES READ waits for changes, or for other shards.
    Changes,
}

/// WAIT or WAITAOF waits for these acknowledgements of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acks {
    /// The offset in the log where the change ends.
    pub offset: u64,
    /// The number of replicas that must have the change.
    pub replicas: i64,
    /// For WAITAOF: whether this node must have the change on disk. Replicas must have it on disk
    /// in either case. `None` for WAIT.
    pub on_disk: Option<bool>,
}

impl BlockedCommand {
    /// Whether another node could run the command from its beginning.
    pub fn has_changed_nothing(&self) -> bool {
        matches!(self.awaited, Awaited::Keys | Awaited::Acks(_) | Awaited::Settled(..))
    }

    /// The next moment at which the command needs attention.
    pub fn alarm(&self) -> Deadline {
        self.retry_in_time().map_or(self.deadline, Deadline::At)
    }

    /// Returns `retry_ms` if it comes before the deadline.
    pub fn retry_in_time(&self) -> Option<u64> {
        self.retry_ms.filter(|&ms| !matches!(self.deadline, Deadline::At(end) if end <= ms))
    }

    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.args.heap_bytes()
    }
}

/// A transaction between MULTI and EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    pub queue: ArgsList<CommandId>,
    /// All flags of the queued commands (`dispatch::Flags` bits), for the gates of EXEC.
    pub flags: u64,
    /// The database of the last queued SELECT.
    pub db: Option<usize>,
}

/// Sizes of the query buffer for CLIENT LIST.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueryBufferStats {
    /// Number of bytes that are not parsed yet.
    pub used: usize,
    pub free: usize,
    /// Number of bytes of an incomplete request that are already parsed.
    pub args: usize,
    /// The largest input since the cron last checked this client.
    pub peak: usize,
}

impl QueryBufferStats {
    /// Records the sizes after a read. The buffer of size `capacity` holds `used` bytes.
    #[inline]
    pub fn note(&mut self, used: usize, capacity: usize) {
        self.keep(0, used, capacity);
        self.peak = self.peak.max(used);
    }

    /// Records the sizes between two event-loop iterations. The first `parsed` bytes of the input
    /// have already been parsed.
    #[inline]
    pub fn keep(&mut self, parsed: usize, input: usize, capacity: usize) {
        self.args = parsed;
        self.used = input - parsed;
        self.free = capacity - input;
    }
}

/// The counters of one connection, for CLIENT LIST.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub input_bytes: u64,
    pub output_bytes: u64,
    /// Number of finished commands, including those in transactions and scripts.
    pub commands: u64,
}

/// The state of one client.
#[derive(Debug, Default)]
pub struct Client {
    pub id: ClientId,
    /// The client's index in `Clients` and in the connections of the node.
    pub token: usize,
    pub fd: i32,
    /// The client's address (`127.0.0.1:50000`, or the path of a unix socket and `:0`).
    pub peer: Box<str>,
    /// The server's address of this connection.
    pub local: Box<str>,
    pub db: usize,
    pub reply: Reply,
    /// Push messages that arrived while a command of the client ran. They are sent after the reply
    /// (Redis: pending_push_messages).
    pub pushes: Vec<u8>,
    /// The client's own protocol version while a script runs. Meanwhile `reply` contains replies
    /// for the script.
    pub caller_protocol: Option<Protocol>,
    pub debug_mode: Option<DebugMode>,
    pub kind: ClientKind,
    pub flags: ClientFlags,
    /// The client's ACL user, which is the default user until the client authenticates.
    pub user: UserId,
    /// How the client has authenticated. For a link, this describes the proxy node.
    pub(super) login: Option<Login>,
    pub name: Option<Box<[u8]>>,
    pub lib_name: Option<Box<[u8]>>,
    pub lib_ver: Option<Box<[u8]>>,
    /// When the client connected.
    pub created_ms: u64,
    /// The last time that the client sent or received data.
    pub active_ms: u64,
    pub last_command: Option<CommandId>,
    /// Only [`Clients::set_blocked`](super::Clients::set_blocked) may change the result of
    /// [`Client::is_blocked`].
    pub blocked: Option<Blocked>,
    /// The number of the event-loop iteration whose changes must be committed before the output may
    /// be sent.
    pub waits_for_turn: u64,
    /// The push messages in the output that wait for the changes of other clients.
    pub held_messages: HeldMessages,
    /// The offset in the log where the client's last change ends.
    pub logged_to: u64,
    pub transaction: Option<Box<Transaction>>,
    pub tracking: Option<Box<ClientTracking>>,
    pub fieldsets: Fieldsets,
    /// On the standalone port and on a link: the slot of the watched keys.
    pub watched_slot: Option<Slot>,
    /// Whether the output is held back until all nodes know what the client listens to.
    pub awaits_feeds: bool,
    /// The memory of forwarded requests, and of their replies that are not in the output yet.
    pub forwarded_bytes: usize,
    pub query: QueryBufferStats,
    pub traffic: Traffic,
    /// The time when the output went over the soft limit.
    pub(super) soft_limit_since_s: Option<u64>,
    /// The client's share of the sum for `maxmemory-clients`.
    pub(super) counted_bytes: usize,
    /// The client's memory at the last visit of the cron.
    pub(super) visited_bytes: usize,
    /// The kernel memory of the socket's queues at the last measurement, in bytes. It is measured
    /// only before authentication, or if `maxmemory` is a percentage.
    pub socket_bytes: usize,
    /// Whether the last write to the socket found earlier output unread, and no room for more.
    pub is_throttled: bool,
    /// The estimated memory of the keys that the client watches on this node.
    pub(super) watched_bytes: usize,
    /// The memory of the client's script while other clients are served (SCRIPT DEBUG YES).
    pub script_bytes: usize,
    pub(super) subscription_bytes: usize,
    pub(super) tracking_bytes: usize,
    /// The largest use of the reply buffer since `output_peak_ms`, in bytes.
    pub(super) output_peak: usize,
    /// When `output_peak` was last reset.
    pub(super) output_peak_ms: u64,
}

impl Client {
    /// The token of a client without a connection, such as the one that replays the AOF.
    pub const UNCONNECTED: usize = usize::MAX;

    /// See [`ClientKind::Sentinel`].
    #[inline]
    pub fn is_sentinel(&self) -> bool {
        matches!(self.kind, ClientKind::Sentinel)
    }

    /// See [`ClientKind::Standalone`].
    #[inline]
    pub fn is_standalone(&self) -> bool {
        matches!(self.kind, ClientKind::Standalone)
    }

    /// See [`ClientKind::Link`].
    #[inline]
    pub fn is_link(&self) -> bool {
        matches!(self.kind, ClientKind::Link(_))
    }

    /// See [`ClientKind::Replica`].
    #[inline]
    pub fn is_replica(&self) -> bool {
        matches!(self.kind, ClientKind::Replica)
    }

    /// See [`ClientKind::Primary`].
    #[inline]
    pub fn is_primary(&self) -> bool {
        matches!(self.kind, ClientKind::Primary)
    }

    /// See [`ClientKind::Importer`].
    #[inline]
    pub fn is_importer(&self) -> bool {
        matches!(self.kind, ClientKind::Importer)
    }

    /// See [`ClientKind::Exporter`].
    #[inline]
    pub fn is_exporter(&self) -> bool {
        matches!(self.kind, ClientKind::Exporter)
    }

    /// Whether the connection serves replication, slot migration or forwarding between two nodes.
    pub fn is_other_node(&self) -> bool {
        match self.kind {
            ClientKind::Link(_)
            | ClientKind::Replica
            | ClientKind::Primary
            | ClientKind::Importer
            | ClientKind::Exporter => true,
            ClientKind::Regular
            | ClientKind::Sentinel
            | ClientKind::Standalone
            | ClientKind::Aof => false,
        }
    }

    /// Whether the client only receives a stream, as a replica or after MONITOR.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.is(ClientFlags::MONITOR) || self.is_replica()
    }

    /// Fails unless the client may become a replica, a link or the source of an import.
    pub fn check_may_change_kind(&self) -> Result<(), Error> {
        match self.kind {
            ClientKind::Regular => Ok(()),
            _ => Err(Error::err("Command is not valid on this kind of connection")),
        }
    }

    /// Returns true if the client runs commands from the primary or the AOF, which must never be
    /// refused (Redis: `mustObeyClient`).
    #[inline]
    pub fn must_obey(&self) -> bool {
        matches!(self.kind, ClientKind::Primary | ClientKind::Aof)
    }

    /// Returns true if this client's commands have already run, on this node or another. They must
    /// have the same effect again, regardless of this node's limits and clock.
    #[inline]
    pub fn replays(&self) -> bool {
        self.must_obey() || self.is_importer() || self.is(ClientFlags::APPLYING)
    }

    /// Returns true if the client's requests arrive through a standalone port, either directly or
    /// over a link from a proxy node.
    #[inline]
    pub fn is_proxy_client(&self) -> bool {
        matches!(self.kind, ClientKind::Standalone | ClientKind::Link(_))
    }

    /// Returns the ID of the client that has sent the running request. That is this client, unless
    /// it is a link that acts for a client of a proxy node.
    #[inline]
    pub fn origin_id(&self) -> ClientId {
        self.link().and_then(|link| link.client).unwrap_or(self.id)
    }

    /// Returns the argument that belongs to the client's port.
    pub(super) fn by_port<T>(&self, regular: T, sentinel: T, standalone: T) -> T {
        match self.kind {
            ClientKind::Sentinel => sentinel,
            ClientKind::Standalone => standalone,
            _ => regular,
        }
    }

    /// Creates a client that is not authenticated.
    pub fn new(id: ClientId, token: usize, now_ms: u64) -> Self {
        Client {
            id,
            token,
            fd: -1,
            created_ms: now_ms,
            active_ms: now_ms,
            output_peak_ms: now_ms,
            ..Client::default()
        }
    }

    /// Whether at least one of the flags is set.
    #[inline]
    pub fn is(&self, flags: ClientFlags) -> bool {
        self.flags.intersects(flags)
    }

    /// Whether the next request may run: the client is neither blocked nor about to be closed.
    #[inline]
    pub fn accepts_requests(&self) -> bool {
        self.blocked.is_none() && !self.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP)
    }

    /// Whether a gate delays a command of the client ([`Blocked::Postponed`], [`Blocked::Woken`]).
    pub fn is_postponed(&self) -> bool {
        matches!(self.blocked, Some(Blocked::Postponed | Blocked::Woken(_)))
    }

    /// Whether INFO and CLIENT LIST show the client as blocked.
    pub fn is_blocked(&self) -> bool {
        matches!(
            self.blocked,
            Some(
                Blocked::Postponed
                    | Blocked::Waits(_)
                    | Blocked::Woken(_)
                    | Blocked::Shutdown
                    | Blocked::OnUpstream
            )
        )
    }

    /// Returns the client's blocked command ([`Blocked::Waits`] or [`Blocked::Woken`]).
    pub fn blocked_command(&self) -> Option<&BlockedCommand> {
        match &self.blocked {
            Some(Blocked::Waits(kept) | Blocked::Woken(kept)) => Some(kept),
            Some(
                Blocked::Postponed
                | Blocked::PrimaryLink
                | Blocked::Migration
                | Blocked::Shutdown
                | Blocked::Forwarded
                | Blocked::OnUpstream
                | Blocked::Draining
                | Blocked::Script,
            )
            | None => None,
        }
    }

    /// Whether a command waits for the reports of all nodes. It works in any role of this node.
    pub fn awaits_view(&self) -> bool {
        self.blocked_command().is_some_and(|kept| kept.awaited == Awaited::View)
    }

    /// Whether the client is blocked in CHANGES READ, which continues if this node's role changes.
    pub fn awaits_changes(&self) -> bool {
        self.blocked_command().is_some_and(|kept| kept.awaited == Awaited::Changes)
    }

    /// Whether the client is blocked in a module's query ([`Awaited::Query`]).
    pub fn is_in_query(&self) -> bool {
        self.blocked_command().is_some_and(|kept| kept.awaited == Awaited::Query)
    }

    /// Returns the protocol that determines the shape of search replies. GLIDE speaks RESP3, but
    /// expects the arrays that Valkey's search module returns.
    pub fn query_protocol(&self) -> Protocol {
        if self.is_glide() { Protocol::Resp2 } else { self.reply.protocol }
    }

    /// Returns true if the client has named Valkey GLIDE as its library.
    pub fn is_glide(&self) -> bool {
        self.lib_name.as_ref().is_some_and(|name| name.starts_with(b"Glide"))
    }

    /// Returns the protocol version for push messages to this client.
    #[inline]
    pub fn push_protocol(&self) -> Protocol {
        self.caller_protocol.unwrap_or(self.reply.protocol)
    }

    /// Whether push messages may be sent. False if the client is about to be closed or is a
    /// replica.
    #[inline]
    pub(super) fn takes_pushes(&self) -> bool {
        !self.is(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP) && !self.is_replica()
    }

    /// Appends the pending push messages to the reply. Call this after a command.
    #[inline]
    pub fn give_pushes(&mut self) {
        if !self.pushes.is_empty() {
            self.append_pushes();
        }
    }

    #[inline(never)]
    fn append_pushes(&mut self) {
        if self.takes_pushes() {
            self.reply.output.tail().extend_from_slice(&self.pushes);
        }
        self.pushes.clear();
        self.pushes.shrink_to(KEPT_PUSHES_BYTES_MAX);
    }

    /// Whether the client is connected from this machine.
    #[inline]
    pub fn is_local(&self) -> bool {
        self.is(ClientFlags::LOOPBACK | ClientFlags::UNIX_SOCKET)
    }

    /// Turns replies on or off, according to CLIENT REPLY.
    pub fn update_mute(&mut self) {
        self.reply.muted = self.is(ClientFlags::REPLY_OFF | ClientFlags::REPLY_SKIP)
            || self.reply.overflow.is_some();
    }

    /// Watches a key. The client's next EXEC fails if the key has changed by then.
    pub fn watch(&mut self, keyspace: &mut Keyspace, key: &Key<'_>) {
        let watcher = WatcherId(self.id.0);
        // If EXEC fails anyway, there is no need to watch more keys.
        if keyspace.effects.watched.is_dirty(watcher) {
            return;
        }

        let before = keyspace.effects.watched.count(watcher);
        keyspace.watch(self.db, key, watcher);
        if keyspace.effects.watched.count(watcher) > before {
            self.watched_bytes += WATCHED_KEY_BYTES + key.bytes().len();
        }
    }

    /// Whether the client has watched keys on this node.
    pub fn watches_keys(&self) -> bool {
        self.watched_bytes > 0
    }

    /// Whether a watched key has changed or expired.
    pub fn is_watch_broken(&self, keyspace: &Keyspace) -> bool {
        keyspace.is_watch_broken(WatcherId(self.id.0))
    }

    pub fn unwatch(&mut self, keyspace: &mut Keyspace) {
        self.watched_bytes = 0;
        self.watched_slot = None;
        keyspace.effects.watched.unwatch_all(WatcherId(self.id.0));
    }

    /// Returns the memory of the client in bytes: buffers, queued transaction, watched keys,
    /// subscriptions, tracked prefixes, fieldsets, and a waiting command.
    pub fn memory(&self) -> usize {
        size_of::<Client>()
            + self.query.used
            + self.query.free
            + self.query.args
            + self.reply.output.heap_bytes()
            + self.pushes.len()
            + self.script_bytes
            + self.forwarded_bytes
            + self.watched_bytes
            + self.subscription_bytes
            + self.transaction.as_ref().map_or(0, |open| open.queue.heap_bytes())
            + self.tracking_bytes
            + self.fieldsets.heap_bytes()
            + self.blocked_command().map_or(0, BlockedCommand::memory)
    }
}
