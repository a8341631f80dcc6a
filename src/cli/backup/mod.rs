//! `--cluster backup` and `--cluster restore`. A backup is a directory with one snapshot per
//! primary and a manifest.
//!
//! Invariants:
//! - All snapshots show the same point in time, and together contain each slot exactly once.
//! - The manifest is written last. A directory without one is not a backup.
//! - A restore reads all files completely before it writes anything.
//!
//! | file | purpose |
//! |---|---|
//! | `save.rs` | finds the primaries, downloads their snapshots, and retries on failure |
//! | `point_in_time.rs` | starts all snapshots within one write pause |
//! | `restore.rs` | validates the files and the target, and sends the keys as commands |
//! | `selection.rs` | which keys a restore writes, and into which databases |
//! | `snapshot.rs` | reads a snapshot file, skipping keys of slots that the shard did not serve |
//! | `manifest.rs`, `directory.rs` | the files of one backup, and a series of backups |

mod directory;
pub mod manifest;
mod point_in_time;
pub(crate) mod restore;
pub(crate) mod save;
mod selection;
mod snapshot;

use std::num::NonZeroUsize;
use std::time::Duration;

use self::selection::{MergePolicy, Selection};
use crate::tool::{Result, ToolError, at};

/// The options that begin with `--cluster-`.
#[derive(Clone, Default)]
pub(super) struct BackupSettings {
    pub(super) keep: Option<NonZeroUsize>,
    pub(super) wait: Option<Duration>,
    pub(super) restores_users: bool,
    pub(super) restores_directives: bool,
    pub(super) selection: Selection,
    /// `None` if the target must be empty.
    pub(super) merge: Option<MergePolicy>,
}
