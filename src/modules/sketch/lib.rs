//! The library behind the probabilistic data types: Bloom filters, cuckoo filters, count-min
//! sketches, top-k and t-digest. Each of those is a module of its own, but clients see them as one,
//! as in Redis.
//!
//! Their writes are replicated as commands, so a write must have the same effect on every node. It
//! may depend only on its arguments and on state that is saved with the value.
//!
//! - `pages`: a large byte array that can be shared with a snapshot.
//! - `grid`: how count-min and top-k sketches map an item to one cell in each row.
//! - [`chunks`]: the cursors of SCANDUMP and LOADCHUNK.
//! - [`math`]: floating-point functions that give the same bits on all machines.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

pub mod chunks;
mod grid;
pub mod math;
mod pages;

use base::numbers::parse_i64;
use base::resp::{Error, Reply};
use engine::dispatch::declare::*;
use engine::module::{Context, Handler};

pub use self::grid::Grid;
pub use self::pages::{PAGE_BYTES, PagedBytes};

/// The name in MODULE LIST.
pub const MODULE_NAME: &str = "bf";
/// The version in MODULE LIST.
pub const MODULE_VERSION: u32 = 81_200;

/// The maximum size of a value, whatever the configuration.
pub const BYTES_MAX: u64 = 16 << 30;
/// The units that each item of a request adds to its budget. That is enough for a Bloom filter that
/// has grown 50 times.
pub const ITEM_UNITS: usize = 300;

/// Returns the maximum size of a new sketch or sub-filter in bytes. As with SETBIT, a short request
/// must not be able to allocate unbounded memory. Replayed commands are exempt from the
/// configuration, because the primary's limits may be higher.
pub fn size_limit(ctx: &Context<'_>) -> u64 {
    if ctx.client.replays() {
        return BYTES_MAX;
    }
    BYTES_MAX.min(ctx.core.config().proto_max_bulk_len.min(ctx.room_bytes()) as u64)
}

/// Creates an error without the code ERR, which Redis omits in most errors of these types.
pub fn bare_error(text: &'static str) -> Error {
    Error::Custom(text.into())
}

pub fn wrong_arity(ctx: &Context<'_>) -> Error {
    Error::WrongArity(ctx.command.full_name.into())
}

/// Parses an integer from 0 to `i64::MAX`.
pub fn parse_unsigned(arg: &[u8]) -> Option<u64> {
    parse_i64(arg)?.try_into().ok()
}

/// Parses an integer from 1 to `i64::MAX`.
pub fn parse_positive(arg: &[u8]) -> Option<u64> {
    parse_unsigned(arg).filter(|&number| number > 0)
}

/// Writes a count. It is capped to fit an integer reply, because it may come from an untrusted
/// file.
pub fn reply_count(reply: &mut Reply, count: u64) {
    reply.int(count.try_into().unwrap_or(i64::MAX));
}

/// Writes the entries of an INFO command's map, without its header.
pub fn reply_fields(reply: &mut Reply, fields: &[(&str, u64)]) {
    for &(name, value) in fields {
        reply.simple(name);
        reply_count(reply, value);
    }
}

/// What the declarations of one type's commands have in common.
#[derive(Clone, Copy)]
pub struct CommandFamily {
    pub group: &'static str,
    /// The version of RedisBloom that introduced the type.
    pub since: &'static str,
    /// The complexity of those commands that declare no other.
    pub complexity: &'static str,
}

impl CommandFamily {
    const fn command(self, name: &'static str, arity: i32, handler: Handler) -> Command {
        Command::of_module(name, arity, handler)
            .since(self.since, Group::Extension(self.group))
            .complexity(self.complexity)
    }

    /// Declares a command that reads the key in its first argument.
    pub const fn reads(self, name: &'static str, arity: i32, handler: Handler) -> Command {
        const KEYS: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
        self.command(name, arity, handler).flags(&[READONLY]).keys(KEYS)
    }

    /// Declares a command that changes the key in its first argument, and may need memory.
    pub const fn writes(self, name: &'static str, arity: i32, handler: Handler) -> Command {
        self.shrinks(name, arity, handler).flags(&[DENYOOM])
    }

    /// Declares a write that needs no memory, and is therefore allowed above `maxmemory`.
    pub const fn shrinks(self, name: &'static str, arity: i32, handler: Handler) -> Command {
        const KEYS: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, UPDATE])];
        self.command(name, arity, handler).flags(&[WRITE]).keys(KEYS)
    }

    /// Declares a command whose arguments begin with `destination numkeys source...`.
    pub const fn merges(self, name: &'static str, handler: Handler) -> Command {
        const KEYS: &[KeySpec] =
            &[KeySpec::key(1, &[RW, ACCESS, UPDATE]), KeySpec::counted(2, &[RO, ACCESS])];
        self.command(name, -4, handler).flags(&[WRITE, DENYOOM]).keys(KEYS)
    }
}
