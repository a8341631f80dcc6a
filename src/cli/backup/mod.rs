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
//! | `connection.rs` | sends commands and classifies their errors |

mod connection;
mod directory;
pub mod manifest;
mod point_in_time;
mod restore;
mod save;
mod selection;
mod snapshot;

use std::fmt::Display;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::selection::{MergePolicy, Selection};
use super::options::CliOptions;

pub(super) enum BackupJob {
    Save(PathBuf),
    /// One directory, or any number of snapshots.
    Restore(Vec<PathBuf>),
}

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

/// A failure, with a message for the user.
enum BackupError {
    /// Another attempt may succeed, for example after a failover.
    Transient(String),
    Fatal(String),
}

type Result<T> = std::result::Result<T, BackupError>;

impl BackupError {
    fn message(&self) -> &str {
        let (BackupError::Transient(message) | BackupError::Fatal(message)) = self;
        message
    }

    /// Adds a line of advice.
    fn with(mut self, advice: &str) -> BackupError {
        let (BackupError::Transient(message) | BackupError::Fatal(message)) = &mut self;
        *message = format!("{message}\n{advice}");
        self
    }
}

/// Returns a function for `map_err` that makes a fatal error prefixed with `path`.
fn at<E: Display>(path: &Path) -> impl Fn(E) -> BackupError {
    move |error| BackupError::Fatal(format!("{}: {error}", path.display()))
}

impl BackupJob {
    pub(super) fn name(&self) -> &'static str {
        match self {
            BackupJob::Save(_) => "backup",
            BackupJob::Restore(_) => "restore",
        }
    }

    /// Returns a report, or why the job has failed.
    pub(super) fn run(&self, options: &CliOptions) -> std::result::Result<String, String> {
        let name = self.name();
        let ended = match self {
            BackupJob::Save(directory) => save::run(options, directory),
            BackupJob::Restore(paths) => restore::run(options, paths),
        };
        ended.map_err(|error| format!("The {name} has failed: {}", error.message()))
    }
}
