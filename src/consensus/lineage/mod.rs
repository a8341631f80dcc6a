//! The rules by which a reader of the change feed follows a slot through failovers and migrations.
//!
//! [`ShardLineage`] is part of a shard's data. The primary changes it and logs the resulting
//! [`LineageEntry`], which replicas and loaders apply. It performs no I/O and reads no clock.
//!
//! # Concepts
//!
//! - A primary writes under a random ID, and takes a new one whenever another node may have a
//!   different continuation of its log. Each ID *forks* from a position under the previous one, and
//!   the chain of forks is the shard's *history*.
//! - A *span* is the stretch of one shard's log during which that shard alone served a slot. An
//!   election does not end it. The import and the trim of a slot lie outside its spans.
//! - A slot's *lineage* lists the last spans that led to its current contents. It migrates with the
//!   keys, along with the forks inside its spans. The owner can therefore prove that a position is
//!   an ancestor of its data, even if the shard that wrote it no longer exists.
//!
//! # Invariants
//!
//! 1. A fork is the first thing that a primary logs under its ID, so equal positions imply equal
//!    logs. Any change of the data that bypasses the log restarts the history.
//! 2. A lineage changes in the same execution unit as the slot's record, and readers see a span
//!    only once that unit is visible.
//! 3. A span continues its predecessor only if it starts with exactly the keys with which that one
//!    ended: after an atomic migration, or when a shard resumes its own untouched copy.
//! 4. `behind` and `moved` make a follower overwrite its copy, so they require a proof that the
//!    position lies in a span. Whatever is unknown or forgotten is `diverged`.
//!
//! # Key-by-key migrations
//!
//! While a slot is open, either shard can lose its part of the keys, and the target can take the
//! slot without the source's consent. The source therefore sends two [notices](MoveNotice): one
//! when it opens the slot, and one with the lineage when it gives the slot up with no keys left.
//! The target adopts the lineage only if it has logged both, and cannot have lost writes in
//! between. Notices are never repeated, because a repetition could reach a target that has lost
//! keys since. A lost notice merely turns `moved` into `diverged`.
//!
//! | file | contents |
//! |---|---|
//! | `position.rs` | positions, and the reasons for a reset |
//! | `history.rs` | forks, and which position is an ancestor of which |
//! | `slot.rs` | the lineage of one slot, and its transitions |
//! | `shard.rs` | the state of a shard, and its log entries |
//! | `decision.rs` | how a reader continues from a position |

mod decision;
mod history;
mod position;
mod shard;
mod slot;
#[cfg(test)]
mod tests;

pub use self::decision::{LogExtent, ReadDecision};
pub use self::history::FORKS_MAX;
pub use self::position::{FeedPosition, ResetReason};
pub use self::shard::{LineageEntry, LineageTransfer, MoveNotice, RecordChange, ShardLineage};
pub use self::slot::{CopyRole, SPANS_MAX};
