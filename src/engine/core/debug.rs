//! The settings of DEBUG, which tests use: cron, active expiry, reply buffers and others.

use persistence::migration::slots::DebugHolds;
use storage::rdb::dump::PayloadChecksum;
use storage::value::list::LARGE_BYTES;

/// Settings of DEBUG, with their defaults.
#[derive(Clone, Copy, Debug)]
pub struct DebugSettings {
    /// DEBUG SET-ACTIVE-EXPIRE: whether active expiry runs.
    pub active_expire: bool,
    /// DEBUG AOF-FLUSH-SLEEP: the delay before each AOF write, in microseconds.
    pub aof_flush_sleep_us: u64,
    /// DEBUG PAUSE-CRON: whether the cron is paused.
    pub cron_paused: bool,
    /// DEBUG REPLYBUFFER PEAK-RESET-TIME in ms. `None` if the peak is never reset.
    pub reply_peak_reset_ms: Option<u64>,
    /// DEBUG REPLYBUFFER RESIZING: whether the cron resizes reply buffers.
    pub reply_resizing: bool,
    /// DEBUG DROP-CLUSTER-PACKET-FILTER: packets of this type are ignored. -1 means none, and -2
    /// all.
    pub dropped_packet_kind: i64,
    /// DEBUG CLOSE-CLUSTER-LINK-ON-PACKET-DROP: whether an ignored packet closes its link.
    pub closes_link_on_drop: bool,
    /// DEBUG QUICKLIST-PACKED-THRESHOLD: list elements of at least this size get a separate node.
    pub list_large_bytes: usize,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS: whether scripts may run all commands.
    pub scripts_may_all: bool,
    /// DEBUG SET-SKIP-CHECKSUM-VALIDATION: whether checksums are verified.
    pub payload_checksum: PayloadChecksum,
    /// DEBUG SLOTMIGRATION: the steps at which slot migrations are held up.
    pub migration_holds: DebugHolds,
}

/// The default time in milliseconds after which the peak use of a reply buffer is reset (Redis:
/// REPLY_BUFFER_DEFAULT_PEAK_RESET_TIME).
pub const REPLY_PEAK_RESET_MS: u64 = 5000;

/// The value of DEBUG DROP-CLUSTER-PACKET-FILTER that drops every packet.
const DROP_ALL_PACKETS: i64 = -2;

impl DebugSettings {
    pub fn drops_packet(&self, kind: Option<u16>) -> bool {
        self.dropped_packet_kind == DROP_ALL_PACKETS
            || kind.map(i64::from) == Some(self.dropped_packet_kind)
    }
}

impl Default for DebugSettings {
    fn default() -> Self {
        DebugSettings {
            active_expire: true,
            aof_flush_sleep_us: 0,
            cron_paused: false,
            reply_peak_reset_ms: Some(REPLY_PEAK_RESET_MS),
            reply_resizing: true,
            dropped_packet_kind: -1,
            closes_link_on_drop: false,
            list_large_bytes: LARGE_BYTES,
            scripts_may_all: false,
            payload_checksum: PayloadChecksum::default(),
            migration_holds: DebugHolds::default(),
        }
    }
}
