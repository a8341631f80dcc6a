//! All hard-coded limits of the server. Limits that users can change are configuration directives
//! instead (see `config`). The assertions at the end check that the limits are consistent with each
//! other.
//!
//! A *turn* in a name is one event-loop iteration, and a *push* is a message that a client has not
//! requested, such as a Pub/Sub message or an invalidation.

/// Longest inline request, and longest header line of a multibulk request, in bytes (Redis:
/// PROTO_INLINE_MAX_SIZE).
pub const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of arguments of a multibulk request (Redis: INT_MAX).
pub const MULTIBULK_ARGS_MAX: i64 = i32::MAX as i64;
/// Maximum number of arguments of a multibulk request before authentication.
pub const UNAUTHENTICATED_ARGS_MAX: i64 = 10;
/// Longest bulk argument before authentication, in bytes.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16 * 1024;
/// Longest query buffer before authentication, in bytes.
pub const UNAUTHENTICATED_QUERY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of bytes of unread replies before authentication.
pub const UNAUTHENTICATED_OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// A query buffer grows by at least this many bytes before authentication.
pub const UNAUTHENTICATED_READ_BYTES: usize = 512;
/// Lower bound of the memory budget shared by all unauthenticated connections
/// (`clients/preauth.rs`).
pub const PREAUTH_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Upper bound of the memory budget shared by all unauthenticated connections.
pub const PREAUTH_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum size of one write to a socket whose kernel memory is throttled (`memory/sockets.rs`).
pub const THROTTLED_WRITE_BYTES: usize = 4096;
/// The smallest allowed value of proto-max-bulk-len.
pub const BULK_BYTES_MAX_MIN: i64 = 1024 * 1024;
/// A bulk argument of at least this many bytes gets its own buffer, unless one read has received
/// all of it (Redis: PROTO_MBULK_BIG_ARG).
pub const BIG_ARG_BYTES: usize = 32 * 1024;
/// Maximum number of bytes that are reserved for the rest of a bulk argument when its length is
/// announced. More is reserved after more bytes have arrived.
pub const BIG_ARG_RESERVE_BYTES: usize = 1024 * 1024;
/// The whole rest of a bulk argument is reserved when it is at most this many times as long as the
/// bytes that have arrived. At most [`BIG_ARG_RESERVE_BYTES`] of these bytes count.
pub const BIG_ARG_RESERVE_FACTOR: usize = 32;
/// A query buffer that grows gets room for at least this many more bytes (Redis: PROTO_IOBUF_LEN).
/// MIGRATE reads at most this many bytes of replies at once.
pub const READ_CHUNK_BYTES: usize = 16 * 1024;
/// Maximum size of one read from a client or from the primary. Each event-loop iteration reads from
/// a client once, or twice if the first read completed a long argument.
pub const READ_BYTES_PER_TURN: usize = 256 * 1024;
/// A query buffer larger than this is shrunk to its recent peak use, if the peak is less than half
/// of the buffer (Redis: PROTO_RESIZE_THRESHOLD).
pub const QUERY_SHRINK_BYTES: usize = 32 * 1024;
/// The unused memory of a client's buffers is freed after this time without traffic.
pub const CLIENT_IDLE_MS: u64 = 2000;
/// Maximum number of requests that are parsed before the first of them runs.
pub const PIPELINE_BATCH: usize = 16;
/// Maximum number of requests of one client that run in one event-loop iteration.
pub const REQUESTS_PER_TURN: usize = 1024;
/// Once the requests of one client have caused this much indexing, in the units of a `Budget`, its
/// remaining requests wait for the next iteration.
pub const INDEXING_UNITS_PER_TURN: u64 = 200_000;
/// Maximum bytes written to one client in one event-loop iteration (Redis:
/// NET_MAX_WRITES_PER_EVENT).
pub const WRITE_BYTES_PER_TURN: usize = 1024 * 1024;
/// Once a client has produced this many bytes of replies, they are sent and its remaining requests
/// wait for the next iteration. Otherwise a pipeline of large replies would keep touching fresh
/// memory that is not in the CPU cache.
pub const REPLY_BYTES_PER_TURN: usize = 256 * 1024;
/// Strings of at least this size are not copied into replies: the reply shares their memory.
pub const SHARED_STRING_BYTES_MIN: usize = 64 * 1024;
/// Size of a busy client's reply buffer (Redis: PROTO_REPLY_CHUNK_BYTES).
pub const REPLY_CHUNK_BYTES: usize = 16 * 1024;
/// Smallest size of a reply buffer (Redis: PROTO_REPLY_MIN_BYTES).
pub const REPLY_MIN_BYTES: usize = 1024;
/// Pushes of at least this size are not copied for each receiver: the receivers share their memory.
pub const SHARED_PUSH_BYTES_MIN: usize = 4 * 1024;
/// Pushes of at least this size are shared too if they do not fit into the client's reply buffer.
pub const SHARED_OVERFLOW_BYTES_MIN: usize = 512;
/// Pushes to a client wait in a buffer while its own command runs. Afterwards, the buffer is shrunk
/// to this size.
pub const KEPT_PUSHES_BYTES_MAX: usize = 16 * 1024;
/// If a client has more unsent output than this, pushes are sent at once and do not wait for more.
pub const WAITING_PUSHES_BYTES_MAX: usize = REPLY_CHUNK_BYTES;
/// Pushes are delayed by at most this many event-loop iterations to be batched with later ones.
pub const WAITING_PUSHES_TURNS_MAX: u32 = 8;
/// Maximum number of cluster bus links accepted per event-loop iteration (Redis:
/// MAX_ACCEPTS_PER_CALL).
pub const ACCEPTS_PER_TURN: usize = 1000;
/// Maximum number of TLS handshakes of clients at the same time.
pub const TLS_HANDSHAKES_MAX: usize = 1024;
/// A client must complete its TLS handshake within this time.
pub const TLS_HANDSHAKE_MS: u64 = 10_000;
/// Maximum burst of log lines about failed TLS handshakes, per kind of peer.
pub const TLS_FAILURE_LINES_AT_ONCE: u64 = 10;
/// Time between further lines about failed TLS handshakes.
pub const TLS_FAILURE_LINE_MS: u64 = 5000;
/// Time budget for TLS handshakes per event-loop iteration, in microseconds. A single handshake
/// step may exceed it.
pub const TLS_HANDSHAKE_SLICE_US: u64 = 1000;
/// Longest name of a client, and longest name or version of its library. The slow log and ACL LOG
/// keep copies of them.
pub const CLIENT_NAME_BYTES_MAX: usize = 4096;
/// Maximum number of error codes of scripts that INFO errorstats counts separately.
pub const ERROR_CODES_MAX: usize = 128;
/// Maximum number of prefixes that one client may track.
pub const TRACKING_PREFIXES_MAX: usize = 16_384;
/// Maximum number of bytes of all prefixes that one client may track.
pub const TRACKING_PREFIX_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of bytes of the long names in the tracking table, unless tracking-table-max-keys
/// is 0.
pub const TRACKING_LONG_KEY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of connections to http-port. A further connection replaces one that was already
/// served.
pub const HTTP_CONNECTIONS_MAX: usize = 64;
/// Longest head of an HTTP request, in bytes.
pub const HTTP_HEAD_BYTES_MAX: usize = 8 * 1024;
/// Longest time that a client may take to send an HTTP request, and to receive the response.
pub const HTTP_TRANSFER_MS: u64 = 10_000;
/// An HTTP connection without requests is closed after this time.
pub const HTTP_IDLE_MS: u64 = 120_000;
/// HTTP takes at most this share of the time of the event loop.
pub const HTTP_TIME_PERCENT: u64 = 10;
/// File descriptors that are reserved for files, listeners and so on (Redis:
/// CONFIG_MIN_RESERVED_FDS).
pub const RESERVED_FDS: u64 = 32;
/// Maximum number of bytes from one source of configuration. A source is a file, all files of an
/// include pattern, or standard input.
pub const CONFIG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of levels of configuration files that include each other.
pub const CONFIG_INCLUDE_DEPTH_MAX: usize = 32;
/// Maximum number of `include` directives in total, and most files that match one include pattern.
pub const CONFIG_INCLUDES_MAX: usize = 4096;
/// The number of hash slots of a cluster.
pub const SLOTS: usize = 16_384;
/// A string is stored in the same memory block as its key if the whole record has at most this many
/// bytes, or if its encoding is `embstr`.
pub const RECORD_INLINE_BYTES_MAX: usize = 512;
/// Longest string that OBJECT ENCODING calls `embstr` (Redis: OBJ_ENCODING_EMBSTR_SIZE_LIMIT).
pub const EMBSTR_BYTES_MAX: usize = 44;
/// Values with more allocations than this can be freed in the background (Redis:
/// LAZYFREE_THRESHOLD).
pub const LAZYFREE_THRESHOLD: usize = 64;
/// Values with more allocations than this are always freed in the background, so that the event
/// loop is not blocked.
pub const FREE_NOW_EFFORT_MAX: usize = 512;
/// Values with more bytes than this are always freed in the background too.
pub const FREE_NOW_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Free memory is returned to the operating system after this time without use.
pub const FREE_PAGES_KEPT_MS: isize = 500;
/// Length of one active expiry slice while event-loop iterations are short (see `TimeShare`), in
/// microseconds. An iteration runs at most two slices.
pub const EXPIRE_SLICE_US: u64 = 500;
/// Maximum number of fields of one hash that expire in one step. A step takes a fraction of
/// [`EXPIRE_SLICE_US`].
pub const FIELDS_EXPIRED_PER_STEP: usize = 300;
/// Longest packet of the cluster bus. It has room for a channel and a message of the maximum string
/// length.
pub const BUS_PACKET_BYTES_MAX: usize = 1024 * 1024 * 1024 + 64 * 1024;
/// Longest packet that carries no message. It has room for a heartbeat with the most gossip
/// entries.
pub const BUS_PLAIN_PACKET_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Longest host name or human readable name of a node (Redis: NET_HOST_STR_LEN minus one).
pub const NODE_NAME_BYTES_MAX: usize = 255;
/// Maximum number of bootstrap nodes. Their list must fit into a packet from an unknown node.
pub const BOOTSTRAP_NODES_MAX: u32 = 1000;
/// Maximum number of links of the cluster bus that have not yet received a packet of a known node.
pub const BUS_UNKNOWN_LINKS_MAX: usize = 1024;
/// Maximum number of bytes that may wait to be sent on a link to an unknown node.
pub const BUS_UNKNOWN_LINK_BYTES_MAX: usize = 1024 * 1024;
/// While this many handshakes run, requests of other nodes for a handshake (MEET) are ignored.
pub const HANDSHAKES_MAX: usize = 4096;
/// Maximum number of nodes that are blocked by CLUSTER FORGET at the same time. A blocked node is
/// not added again.
pub const FORGOTTEN_NODES_MAX: usize = 1024;
/// Longest time for which CLUSTER FORGET blocks a node.
pub const FORGOTTEN_SECONDS_MAX: u64 = 3600;
/// Largest nodes.conf. It has room for the most nodes, with every slot listed separately.
pub const NODES_CONF_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum bytes read from one cluster bus link per event-loop iteration.
pub const BUS_READ_BYTES_PER_TURN: usize = 64 * 1024;
/// Maximum bytes written to one cluster bus link per event-loop iteration.
pub const BUS_WRITE_BYTES_PER_TURN: usize = 256 * 1024;
/// Maximum number of packets from one link processed per event-loop iteration.
pub const BUS_PACKETS_PER_TURN: usize = 64;
/// Longest packet of an unknown node. It has room for a heartbeat in a cluster of 20,000 nodes.
pub const BUS_UNKNOWN_PACKET_BYTES_MAX: usize = 256 * 1024;
/// A link gets at least this long to receive a packet from a known node before it is closed.
pub const BUS_UNKNOWN_LINK_MS: u64 = 10_000;
/// Maximum number of host names that a node looks up at the same time.
pub const NAME_LOOKUPS_MAX: usize = 16;
/// MIGRATE prepares its requests in batches. A batch ends when it reaches this many bytes.
pub const MIGRATE_CHUNK_BYTES: usize = 64 * 1024;
/// Longest line in a reply on an outgoing connection.
pub const REPLY_LINE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of connections to targets that MIGRATE keeps for later calls (Redis:
/// MIGRATE_SOCKET_CACHE_ITEMS).
pub const MIGRATE_SOCKETS_MAX: usize = 64;
/// Kept connections of MIGRATE are closed after this time without use (Redis:
/// MIGRATE_SOCKET_CACHE_TTL).
pub const MIGRATE_SOCKET_IDLE_S: u64 = 10;
/// Approximate time budget for loading a file per event-loop iteration, in microseconds.
pub const LOAD_SLICE_US: u64 = 20_000;
/// Maximum number of bytes that are read at once from a file to send them to a replica.
pub const SYNC_CHUNK_BYTES: usize = 96 * 1024;
/// A replica stops reading a snapshot from its primary while this many bytes wait to be written or
/// loaded. Reading continues if the loader needs the rest of a long value.
pub const SYNC_FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum number of pieces of a diskless snapshot that wait for the loop. A piece has at most
/// [`SYNC_CHUNK_BYTES`].
pub const SYNC_PIECES_MAX: usize = 64;
/// If this number of bytes waits to be sent to a replica, the loop takes no more pieces of a
/// diskless snapshot.
pub const SYNC_STREAM_BYTES_MAX: usize = 4 * 1024 * 1024;
/// About this many bytes of a new RDB file are on their way to the disk at a time (Redis:
/// REDIS_AUTOSYNC_BYTES).
pub const RDB_SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum bytes of the replication log that may be buffered in memory on their way to disk. Write
/// commands wait if the AOF falls further behind. The limit for a slow replica includes this much
/// room for its temporary file.
pub const LOG_BEHIND_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The log goes to a temporary file only if a replica is more than `repl-backlog-size` +
/// `SPOOL_BYTES_MIN` bytes behind.
pub const SPOOL_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// The largest value that the event loop copies into a snapshot, in bytes. Snapshots do not fork,
/// so a larger value is handed to the snapshot's thread without a copy (*lent* or *frozen*, see
/// `keyspace/snapshot/`).
pub const COPIED_BYTES_MAX: usize = 512 * 1024;
/// A snapshot copies a value only if it has at most about this many elements.
pub const COPIED_EFFORT_MAX: usize = 4096;
/// [`COPIED_BYTES_MAX`] and [`COPIED_EFFORT_MAX`] are divided by this for a value that a command is
/// about to change.
pub const COPIED_FOR_WRITE_DIVISOR: usize = 32;
/// If frozen tables and lent values keep more bytes than this, [`COPIED_FOR_WRITE_DIVISOR`] no
/// longer applies. Writes then wait for a slow disk, instead of doubling the memory.
pub const SNAPSHOT_KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// About the most bytes that a snapshot copies in one step. Steps are small, because the loop can
/// return to its clients only between two steps (`io/budget.rs`).
pub const SNAPSHOT_STEP_BYTES: usize = 16 * 1024;
/// If more bytes than this wait to be written to a snapshot, the loop copies only keys that are
/// about to change.
pub const SNAPSHOT_BYTES_SCARCE: usize = 4 * 1024 * 1024;
/// If more bytes than this wait, clients that want to change uncopied keys must wait.
pub const SNAPSHOT_BYTES_NONE: usize = 32 * 1024 * 1024;
/// If more bytes than this wait, the whole loop waits, even during scripts and transactions.
pub const SNAPSHOT_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Longer strings are compressed in chunks for a snapshot, so that memory stays bounded.
pub const SNAPSHOT_PACKED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// About the number of bytes of an RDB file that are read or written at once. A longer string is
/// read as a whole.
pub const RDB_PIECE_BYTES: usize = 64 * 1024;

/// Maximum number of levels of nested tables in the result of a script (Redis: the size of Lua's
/// stack).
pub const SCRIPT_REPLY_DEPTH_MAX: usize = 1000;
/// How long a script runs between checks of whether it may continue.
pub const SCRIPT_TICK_NS: u64 = 1_000_000;
/// Memory that a script may allocate between two checks of its memory limit.
pub const SCRIPT_UNCHECKED_BYTES: usize = 1024 * 1024;
/// Largest string, table or buffer of a script. Lua 5.1 keeps many sizes in an `int`.
pub const SCRIPT_BLOCK_BYTES_MAX: usize = i32::MAX as usize;
/// Longest text that Lua compiles.
pub const SCRIPT_TEXT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum number of captures and repetitions of a Lua pattern that can match at the same time.
pub const SCRIPT_PATTERN_DEPTH_MAX: usize = 500;
/// Longest time that a function library may take to register its functions (Redis:
/// LOAD_TIMEOUT_MS).
pub const LIBRARY_LOAD_MS: u64 = 500;
/// Maximum number of scripts that are kept because of EVAL, as in Redis 8 and Valkey. If there are
/// more, the least recently used script is evicted.
pub const EVALUATED_SCRIPTS_MAX: usize = 500;
/// Maximum number of bytes of script text that are kept because of EVAL.
pub const EVALUATED_SCRIPTS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum memory for the lines of one Lua debugger reply.
pub const DEBUGGER_LOG_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Longest command of the Lua debugger.
pub const DEBUGGER_INPUT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum memory for the keys that SCRIPT DEBUG YES copies.
pub const OVERLAY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The memory that a session of SCRIPT DEBUG YES may have on top of any `maxmemory`.
pub const DEBUGGER_EXTRA_BYTES_MIN: usize = 8 * 1024 * 1024;
/// Maximum number of keys that a node may have if SCRIPT DEBUG YES must copy all of them, as for
/// SCAN.
pub const OVERLAY_KEYS_MAX: u64 = 100_000;
/// Maximum number of levels of nested values that cjson encodes or decodes.
pub const CJSON_DEPTH_MAX: usize = 1000;
/// Maximum number of levels of nested values that cmsgpack decodes.
pub const CMSGPACK_UNPACK_DEPTH_MAX: usize = 1000;
/// Maximum number of levels of nested tables that cmsgpack encodes (Redis:
/// LUACMSGPACK_MAX_NESTING).
pub const CMSGPACK_DEPTH_MAX: usize = 16;

const _: () = assert!(LAZYFREE_THRESHOLD < FREE_NOW_EFFORT_MAX);
const _: () = assert!(BIG_ARG_BYTES <= BIG_ARG_RESERVE_BYTES);
const _: () = assert!(UNAUTHENTICATED_BULK_BYTES_MAX < BIG_ARG_BYTES as i64);
const _: () = assert!(READ_CHUNK_BYTES < QUERY_SHRINK_BYTES);
const _: () = assert!(READ_CHUNK_BYTES < READ_BYTES_PER_TURN);
const _: () = assert!(COPIED_BYTES_MAX < SNAPSHOT_BYTES_SCARCE);
const _: () = assert!(SNAPSHOT_BYTES_SCARCE < SNAPSHOT_BYTES_NONE);
const _: () = assert!(SNAPSHOT_BYTES_NONE < SNAPSHOT_BYTES_MAX);
const _: () = assert!(EMBSTR_BYTES_MAX < RECORD_INLINE_BYTES_MAX);
const _: () = assert!(RECORD_INLINE_BYTES_MAX < u16::MAX as usize);
const _: () = assert!(REPLY_MIN_BYTES < REPLY_CHUNK_BYTES);
const _: () = assert!(REPLY_CHUNK_BYTES < REPLY_BYTES_PER_TURN);
const _: () = assert!(REPLY_BYTES_PER_TURN < WRITE_BYTES_PER_TURN);
const _: () = assert!(PIPELINE_BATCH <= REQUESTS_PER_TURN);
const _: () = assert!(BUS_PLAIN_PACKET_BYTES_MAX < BUS_PACKET_BYTES_MAX);
const _: () = assert!(BUS_PACKET_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(BUS_UNKNOWN_PACKET_BYTES_MAX < BUS_PLAIN_PACKET_BYTES_MAX);
