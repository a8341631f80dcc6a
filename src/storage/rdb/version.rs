//! The versions of the format. Redis and Valkey share the versions up to 11. After version 11, each
//! family has its own version numbers, and gives its own meaning to the type bytes from 22 on.
//!
//! | version | since | new |
//! |---|---|---|
//! | 10 | Redis 7.0 | listpacks, function libraries |
//! | 11 | Redis 7.2, Valkey 7.2 | sets as listpacks, the times at which consumers were active |
//! | 12 | Redis 7.4 | hashes with fields that expire |
//! | 13 | Redis 8.6 | streams with the IDs of producers |
//! | 14 | Redis 8.8 | streams with released entries, arrays |
//! | 80 | Valkey 9.0 | hashes with fields that expire |

/// The version of files, if their content needs no newer one (Redis 7.2: RDB_VERSION).
pub const VERSION: u16 = 11;
/// The version of [`Dialect::OlderRedis`].
pub const VERSION_OLDER: u16 = 10;
/// The version of Redis's files with hash fields that expire.
pub const VERSION_FIELD_EXPIRY: u16 = 12;
/// The version of files with a state of idempotent XADD.
pub const VERSION_IDEMPOTENCY: u16 = 13;
/// The version of files with released entries of streams.
pub const VERSION_RELEASED: u16 = 14;
/// The newest known version of Redis.
pub const VERSION_MAX: u16 = 14;
/// The first version of Valkey's own, and the newest known one.
pub const VERSION_VALKEY: u16 = 80;

/// The programs that share a numbering of versions and types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Redis,
    Valkey,
}

impl Family {
    pub fn of(version: u16) -> Family {
        if version < VERSION_VALKEY { Family::Redis } else { Family::Valkey }
    }

    /// The start of a file. The digits of the version fill the rest of the header.
    fn signature(self) -> &'static [u8] {
        match self {
            Family::Redis => b"REDIS",
            Family::Valkey => b"VALKEY",
        }
    }
}

/// The readers that a file or a payload is written for. Within a dialect, the version is the lowest
/// one that the data needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 7.2 and later, and this program. Only this dialect holds all data.
    Redis,
    /// Redis 7.0. Streams also lose the times at which consumers were active.
    OlderRedis,
    /// Streams lose their idempotent IDs, and released entries get a consumer.
    Valkey,
}

/// The size of signature and version.
pub const HEADER_BYTES: usize = 9;

/// Whether these first bytes of a file are those of an RDB file.
pub fn has_signature(start: &[u8]) -> bool {
    split_header(start).is_some()
}

/// Returns the family of a header, and the digits of its version.
pub(super) fn split_header(header: &[u8]) -> Option<(Family, &[u8])> {
    let split = |family: Family| Some((family, header.strip_prefix(family.signature())?));
    split(Family::Redis).or_else(|| split(Family::Valkey))
}

pub(super) fn write_header(out: &mut Vec<u8>, version: u16) {
    let signature = Family::of(version).signature();
    let width = HEADER_BYTES - signature.len();
    out.extend_from_slice(signature);
    out.extend_from_slice(format!("{version:0width$}").as_bytes());
}

pub(super) fn is_known(version: u16) -> bool {
    version <= VERSION_MAX || version == VERSION_VALKEY
}
