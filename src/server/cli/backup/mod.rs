//! `--cluster backup` and `--cluster restore`. A backup is a folder with a snapshot of each
//! primary, and a manifest.
//!
//! Invariants:
//! - All snapshots show the same moment, and together have each slot exactly once.
//! - The manifest is written last. A folder without it is no backup.
//! - A restore reads all files to their end before it writes anything.
//!
//! | file | job |
//! |---|---|
//! | `save.rs` | finds the primaries, stores their snapshots, and tries again |
//! | `moment.rs` | begins the snapshots within one pause of writes |
//! | `restore.rs` | checks the files and the target, and sends the keys as commands |
//! | `snapshot.rs` | which keys of a file count |
//! | `manifest.rs`, `folder.rs` | the files of one backup, and a series of backups |
//! | `connection.rs` | commands and their errors |

mod connection;
mod folder;
pub mod manifest;
mod moment;
mod restore;
mod save;
mod snapshot;

use std::fmt::Display;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::options::Options;

pub(super) enum Job {
    Save(PathBuf),
    /// One folder, or any number of snapshots.
    Restore(Vec<PathBuf>),
}

/// The options that begin with `--cluster-`.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) keep: Option<NonZeroUsize>,
    pub(super) wait: Option<Duration>,
    pub(super) restores_users: bool,
    pub(super) restores_directives: bool,
}

/// What has gone wrong, in words for the user.
enum Error {
    /// Another attempt may succeed, for example after a failover.
    Transient(String),
    Fatal(String),
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn words(&self) -> &str {
        let (Error::Transient(words) | Error::Fatal(words)) = self;
        words
    }

    /// Adds a line of advice.
    fn with(mut self, advice: &str) -> Error {
        let (Error::Transient(words) | Error::Fatal(words)) = &mut self;
        *words = format!("{words}\n{advice}");
        self
    }
}

/// For `map_err`.
fn at<E: Display>(path: &Path) -> impl Fn(E) -> Error {
    move |error| Error::Fatal(format!("{}: {error}", path.display()))
}

impl Job {
    /// Returns a report, or why the job has failed.
    pub(super) fn run(&self, options: &Options) -> std::result::Result<String, String> {
        let (name, ended) = match self {
            Job::Save(folder) => ("backup", save::run(options, folder)),
            Job::Restore(paths) => ("restore", restore::run(options, paths)),
        };
        ended.map_err(|error| format!("The {name} has failed: {}", error.words()))
    }
}
