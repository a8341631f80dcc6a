//! The limits of compact encodings, from the configuration. Commands, RESTORE and the loading of
//! files use them. The other options for loading a file are here, too.

use config::{RdbVersionCheck, SanitizeDumpPayload};
use persistence::snapshot::LoadOptions;
use storage::rdb::dump::PayloadChecksum;
use storage::rdb::{RdbFamily, ReadLimits};
use storage::value::{hash, list, set, stream, zset};

use super::Core;

/// Returns the size limits for the nodes of lists.
#[inline]
pub fn of_lists(core: &Core) -> list::Limits {
    list::Limits {
        fill: core.config.list_max_listpack_size,
        compress_depth: core.config.list_compress_depth,
        large_bytes: core.debug.list_large_bytes,
    }
}

/// Returns the limits up to which a set is an intset or a listpack.
#[inline]
pub fn of_sets(core: &Core) -> set::SetLimits {
    set::SetLimits {
        intset_entries: core.config.set_max_intset_entries,
        listpack_entries: core.config.set_max_listpack_entries,
        listpack_value: core.config.set_max_listpack_value,
    }
}

/// Returns the limits up to which a hash is a listpack.
#[inline]
pub fn of_hashes(core: &Core) -> hash::HashLimits {
    hash::HashLimits {
        entries: core.config.hash_max_listpack_entries,
        value_bytes: core.config.hash_max_listpack_value,
    }
}

/// Returns the size limits for the nodes of streams.
#[inline]
pub fn of_streams(core: &Core) -> stream::Limits {
    stream::Limits {
        node_bytes: core.config.stream_node_max_bytes,
        node_entries: core.config.stream_node_max_entries,
    }
}

/// Returns the window of idempotent XADD for streams that have none of their own.
#[inline]
pub fn idempotency_window(core: &Core) -> stream::IdempotencyWindow {
    stream::IdempotencyWindow {
        duration_s: core.config.stream_idmp_duration as u64,
        size: core.config.stream_idmp_maxsize as u64,
    }
}

/// Returns the limits up to which a sorted set is a listpack.
#[inline]
pub fn of_zsets(core: &Core) -> zset::ZsetLimits {
    zset::ZsetLimits {
        entries: core.config.zset_max_listpack_entries,
        value_bytes: core.config.zset_max_listpack_value,
    }
}

/// Returns the limits for values from files and payloads. If `repeats` is true, packed sets may
/// contain a duplicate member. Redis allows this without sanitize-dump-payload.
pub fn of_reading(core: &Core, string_bytes_max: usize, repeats: bool) -> ReadLimits {
    ReadLimits {
        string_bytes_max,
        expanded_bytes_max: core.config.proto_max_bulk_len,
        repeats,
        any_version: core.config.rdb_version_check == RdbVersionCheck::Relaxed,
        family: RdbFamily::Redis,
        set: of_sets(core),
        hash: of_hashes(core),
        list: of_lists(core),
        zset: of_zsets(core),
        window: idempotency_window(core),
    }
}

/// The options for loading a complete file.
pub fn load_options(core: &Core) -> LoadOptions {
    let repeats = core.config.sanitize_dump_payload != SanitizeDumpPayload::Yes;
    LoadOptions {
        limits: of_reading(core, usize::MAX, repeats),
        verifies_checksum: core.config.rdbchecksum
            && core.debug.payload_checksum == PayloadChecksum::Verified,
        keeps_expired: core.is_replica() || core.quorum().is_required(),
        replaces: false,
        arrives: false,
    }
}
