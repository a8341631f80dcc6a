//! `--cluster backup` and `--cluster restore`. A backup is a directory with one snapshot per
//! primary and a manifest, on the local disk or in a bucket (`store/`).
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

pub(crate) mod directory;
pub mod manifest;
mod point_in_time;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod selection;
mod snapshot;

use std::num::NonZeroUsize;
use std::time::Duration;

use self::selection::{MergePolicy, Selection};
use crate::archive::RestoreTime;
use crate::tool::{Result, ToolError};

/// The options that begin with `--cluster-`.
#[derive(Clone, Default)]
pub(super) struct BackupSettings {
    /// Whether a listing skips the verification of an archive.
    pub(crate) is_quick: bool,
    pub(super) keep: Option<NonZeroUsize>,
    pub(super) wait: Option<Duration>,
    /// How long a generation of an archive lasts.
    pub(super) generation: Option<Duration>,
    pub(super) time: Option<RestoreTime>,
    pub(super) restores_users: bool,
    pub(super) restores_directives: bool,
    pub(super) selection: Selection,
    /// `None` if the target must be empty.
    pub(super) merge: Option<MergePolicy>,
}
