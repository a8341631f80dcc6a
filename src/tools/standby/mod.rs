//! `--cluster demote`, `follow` and `promote`: a standby that follows another deployment.
//!
//! These tools store nothing. The standby logs the source's position together with each section,
//! and applies a section only at the position where it begins. Any tool may therefore be killed,
//! run again, or run twice at once.
//!
//! Invariants:
//! - Only `demote`, a switchover and a restore create standby slots. A follower never does.
//! - A source that has lost its history deletes neither keys nor items on the standby, unless the
//!   operator has passed `--cluster-resync`.
//! - A switchover never lets both sides accept writes.
//!
//! | file | purpose |
//! |---|---|
//! | `source.rs`, `feed_source.rs` | the interface of a source, and the one that uses CHANGES |
//! | `narrow.rs` | the part of a section that concerns one standby shard |
//! | `shard.rs`, `applier.rs` | blocking operations on one primary, and on all of them |
//! | `items.rs` | synchronizes users, directives, functions and indexes |
//! | `follower/` | the pipeline that keeps a standby up to date |
//! | `roles.rs`, `switchover.rs` | demotion, and unplanned and planned promotion |
//! | `failback.rs` | lets a former source follow without a copy |

mod applier;
mod failback;
mod feed_source;
mod follower;
mod items;
pub(crate) mod narrow;
mod roles;
mod shard;
pub(crate) mod slots;
mod source;
mod switchover;

use std::path::PathBuf;

pub(crate) use self::applier::Applier;
pub(crate) use self::feed_source::FeedSource;
pub(crate) use self::follower::follow;
pub(crate) use self::items::ItemPolicy;
pub use self::narrow::narrow;
pub(crate) use self::roles::{demote, promote};
pub(crate) use self::source::{ChangeSource, open_source};

/// The `--cluster-` options that only these modes have.
#[derive(Clone, Default)]
pub(crate) struct StandbySettings {
    pub(crate) forces: bool,
    pub(crate) resyncs: bool,
    pub(crate) demotes_only_new: bool,
    /// Whether a Redis or Valkey source may count the follower for its `min-replicas-to-write`.
    pub(crate) may_count_as_replica: bool,
    /// Whether a cutover leaves the configuration files of such a source alone.
    pub(crate) has_temporary_fence: bool,
    /// Set in the options of a source that is a Sentinel.
    pub(crate) master_name: Option<String>,
    pub(crate) unreplicated_file: Option<PathBuf>,
}
