//! The RDB encoding of values and whole files, byte-compatible with Redis. `value` is the only
//! module that lists all types. Strings, lengths and compression have their own modules, and so do
//! writing and reading of files. No length is trusted when it is read: the memory grows with the
//! data that has arrived.

pub mod check;
pub mod commands;
pub mod dump;
mod foreign_indexes;
mod hash;
mod length;
pub mod library;
mod list;
mod module;
mod opcode;
mod output;
pub mod reader;
pub mod reason;
mod set;
mod stream;
mod stream_value;
mod string;
pub mod unsupported;
pub mod value;
pub mod version;
pub mod writer;
mod ziplist;
mod zipmap;
mod zset;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;

use base::lzf;
pub use opcode::module_name;
pub use output::Output;
pub use unsupported::Unsupported;
pub use version::{Dialect, Family, VERSION, VERSION_FIELD_EXPIRY, VERSION_OLDER, VERSION_VALKEY};

use crate::value::hash::Limits as HashLimits;
use crate::value::list::Limits as ListLimits;
use crate::value::set::Limits as SetLimits;
use crate::value::stream::Window;
use crate::value::zset::Limits as ZsetLimits;

/// The reason why encoded bytes cannot be read as a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corrupt {
    /// The bytes end too early.
    Truncated,
    /// This byte cannot begin a length.
    Length(u8),
    /// A special string encoding with this unknown number.
    Encoding(u8),
    /// A compressed string does not have the announced length, or is damaged.
    Compression,
    /// A string is longer than the limit.
    TooLong,
    Type(u8),
    Empty,
    /// A packed value is damaged, or its elements do not fit together.
    Elements,
    /// A packed value contains an element twice.
    Repeated,
    /// A consumer group of a stream contains a consumer twice.
    Consumers,
    /// A value of an unknown module, or in a newer format. Only this ID of the value was read.
    Module(u64),
}

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Corrupt::Truncated => f.write_str("the value is not complete"),
            Corrupt::Length(byte) => write!(f, "unknown length encoding {byte}"),
            Corrupt::Encoding(number) => write!(f, "unknown string encoding {number}"),
            Corrupt::Compression => f.write_str("invalid LZF compressed string"),
            Corrupt::TooLong => f.write_str("a string is too long"),
            Corrupt::Type(byte) => write!(f, "unknown type {byte}"),
            Corrupt::Empty => f.write_str("a value is empty"),
            Corrupt::Elements => f.write_str("the elements of a value are damaged"),
            Corrupt::Repeated => f.write_str("an element is duplicated"),
            Corrupt::Consumers => f.write_str("a consumer is duplicated"),
            Corrupt::Module(id) => write!(f, "unknown module type {}", module_name(*id)),
        }
    }
}

impl std::error::Error for Corrupt {}

/// A source of encoded bytes.
pub trait Source {
    /// Returns the next `count` bytes. Fails if there are fewer, and never allocates memory for
    /// bytes that do not exist.
    fn take(&mut self, count: u64) -> Result<&[u8], Corrupt>;

    /// Returns the next `count` bytes in memory that the caller owns. If the caller may rewind to
    /// the beginning of the item, the item must end with these bytes.
    fn take_last(&mut self, count: u64) -> Result<Vec<u8>, Corrupt> {
        self.take(count).map(<[u8]>::to_vec)
    }

    fn take_byte(&mut self) -> Result<u8, Corrupt> {
        self.take(1).map(|bytes| bytes[0])
    }

    /// Reads `packed` bytes and decompresses them to `unpacked` bytes.
    fn unpack(&mut self, packed: u64, unpacked: u64) -> Result<Cow<'_, [u8]>, Corrupt> {
        let bytes = lzf::decompress(self.take(packed)?, unpacked);
        bytes.map(Cow::Owned).map_err(|lzf::Invalid| Corrupt::Compression)
    }
}

/// A source whose bytes are all in memory.
impl Source for &[u8] {
    fn take(&mut self, count: u64) -> Result<&[u8], Corrupt> {
        let count = usize::try_from(count).map_err(|_| Corrupt::Truncated)?;
        let (taken, rest) = self.split_at_checked(count).ok_or(Corrupt::Truncated)?;
        *self = rest;
        Ok(taken)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOptions {
    /// Whether long strings are compressed if that saves space (rdbcompression).
    pub compress: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// The longest allowed string. It keeps a short payload from becoming a very long string.
    pub string_bytes_max: usize,
    /// Whether a packed set may contain a member twice. Redis accepts that unless it sanitizes
    /// payloads.
    pub repeats: bool,
    /// Whether a version that is newer than the known ones is tried (rdb-version-check).
    pub any_version: bool,
    /// The family whose type bytes the values have. [`ReadLimits::for_version`] sets it.
    pub family: Family,
    pub set: SetLimits,
    pub hash: HashLimits,
    pub list: ListLimits,
    pub zset: ZsetLimits,
    /// The window of idempotent XADD that a stream need not store.
    pub window: Window,
}

impl ReadLimits {
    /// The default directives of Redis, and strings of any length.
    pub const DEFAULT: ReadLimits = ReadLimits {
        string_bytes_max: usize::MAX,
        repeats: false,
        any_version: false,
        family: Family::Redis,
        set: SetLimits::DEFAULT,
        hash: HashLimits::DEFAULT,
        list: ListLimits::DEFAULT,
        zset: ZsetLimits::DEFAULT,
        window: Window::DEFAULT,
    };

    /// The limits for a file or a payload of this version. `None` if the version is refused.
    pub fn for_version(self, version: u16) -> Option<ReadLimits> {
        let is_accepted = self.any_version || version::is_known(version);
        is_accepted.then_some(ReadLimits { family: Family::of(version), ..self })
    }
}
