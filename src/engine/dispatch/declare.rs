//! The names that a command family needs for its `COMMANDS` table. Import them with `use
//! crate::dispatch::declare::*;`. Flags, categories and key flags then need no prefix. Do not add
//! other names here.

pub use proxy::Merge;

pub use super::audit_log::Audit;
use super::command::{Categories, Flags};
pub use super::command::{Channels, Command, DbReach, Group};
pub use super::find_keys;
use super::keyspec::KeyFlags;
pub use super::keyspec::{KeyRef, KeySpec};
pub use super::proxy::{NodeSet, Policy};
pub use super::scripts::undo::Footprint;

/// Exports associated constants of a flags type as plain constants.
macro_rules! words {
    ($kind:ident: $($word:ident)*) => {
        $(#[allow(missing_docs)] pub const $word: $kind = $kind::$word;)*
    };
}

words!(Flags: BEGINS_NODE_BATCH MOVES_CURSOR CONTROLS_STANDBY);
words!(Flags: WRITE READONLY DENYOOM ADMIN PUBSUB NOSCRIPT BLOCKING LOADING STALE SKIP_MONITOR
    SKIP_SLOWLOG ASKING FAST NO_AUTH MAY_REPLICATE NO_MANDATORY_KEYS PROTECTED NO_ASYNC_LOADING
    NO_MULTI ALLOW_BUSY TOUCHES_ARBITRARY_KEYS RUNS_IN_MULTI RUNS_QUEUE MOVES_KEYS SETS_ASKING
    SHOWS_DISK_ERRORS SUBSCRIBER RUNS_TEXT RUNS_NAMED RUNS_FUNCTION EDITS_READ_KEYS SELECTS_DB
    READS_OTHER_KEYS CHANGES_OTHER_KEYS SHARES);

words!(Categories: KEYSPACE SET SORTEDSET LIST HASH STRING BITMAP HYPERLOGLOG GEO STREAM DANGEROUS
    CONNECTION TRANSACTION SCRIPTING);

words!(KeyFlags: RO RW OW RM ACCESS UPDATE INSERT DELETE NOT_KEY INCOMPLETE VARIABLE_FLAGS);
