//! The `--cluster` modes, and what they have in common.
//!
//! | file | purpose |
//! |---|---|
//! | `connection.rs`, `error.rs` | send commands, and classify their errors |
//! | `topology.rs` | finds the nodes of a server, failover group or cluster |
//! | `retry.rs` | repeats an operation after transient errors |
//! | `time.rs` | formats and parses times |
//! | `signals.rs` | lets a long job stop at a safe point |
//! | `progress.rs` | reports on a long job without flooding the log |

mod connection;
mod error;
mod progress;
mod retry;
pub(crate) mod signals;
pub(crate) mod time;
pub(crate) mod topology;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

pub(crate) use self::connection::{Address, NodeConnection, field};
pub(crate) use self::error::{Result, ToolError, at};
pub(crate) use self::progress::{Progress, log};
pub(crate) use self::retry::{retry, retry_uninterrupted};
use crate::options::CliOptions;
use crate::{archive, backup, shrink, standby};

/// A mode of `--cluster`, with the arguments that follow its address.
pub(crate) enum ToolJob {
    Backup(PathBuf),
    /// One directory, or any number of snapshots.
    Restore(Vec<PathBuf>),
    Archive(PathBuf),
    List(PathBuf),
    Demote,
    Follow,
    Promote,
    Shrink,
}

impl ToolJob {
    /// Parses the words after `--cluster`. The second one is the address, except for `list`.
    pub(crate) fn parse(words: &[Vec<u8>]) -> std::result::Result<ToolJob, String> {
        let path = |word: &Vec<u8>| PathBuf::from(OsStr::from_bytes(word));
        let unsupported = "This client supports only the --cluster modes that --help lists.";
        let [mode, second, rest @ ..] = words else { return Err(unsupported.to_owned()) };

        Ok(match (&mode[..], rest) {
            (b"backup", [directory]) => ToolJob::Backup(path(directory)),
            (b"restore", [_, ..]) => ToolJob::Restore(rest.iter().map(path).collect()),
            (b"archive", [directory]) => ToolJob::Archive(path(directory)),
            (b"list", []) => ToolJob::List(path(second)),
            (b"demote", []) => ToolJob::Demote,
            (b"follow", []) => ToolJob::Follow,
            (b"promote", []) => ToolJob::Promote,
            (b"shrink", []) => ToolJob::Shrink,
            _ => return Err(unsupported.to_owned()),
        })
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            ToolJob::Backup(_) => "backup",
            ToolJob::Restore(_) => "restore",
            ToolJob::Archive(_) => "archive",
            ToolJob::List(_) => "list",
            ToolJob::Demote => "demote",
            ToolJob::Follow => "follow",
            ToolJob::Promote => "promote",
            ToolJob::Shrink => "shrink",
        }
    }

    /// Whether `option` is one of the `--cluster-` options of this mode.
    pub(crate) fn accepts(&self, option: &str) -> bool {
        let Some(name) = option.strip_prefix("--cluster-") else { return false };
        let accepted: &[&str] = match self {
            ToolJob::Backup(_) => &["keep", "wait"],
            ToolJob::Restore(_) => &["at", "db-map", "pattern", "merge", "users", "directives"],
            ToolJob::Archive(_) => &["keep", "generation"],
            ToolJob::List(_) => &["quick"],
            ToolJob::Demote => &["wait", "if-new"],
            ToolJob::Follow => &[
                "from",
                "resync",
                "unreplicated",
                "wait",
                "count-as-replica",
                "users",
                "directives",
            ],
            ToolJob::Promote => {
                &["from", "force", "wait", "temporary-fence", "users", "directives"]
            }
            ToolJob::Shrink => &["keep", "wait", "if-exists"],
        };
        accepted.contains(&if name.starts_with("from-") { "from" } else { name })
    }

    /// Returns a report, or why the job has failed.
    pub(crate) fn run(&self, options: &CliOptions) -> std::result::Result<String, String> {
        let (noun, ended) = match self {
            ToolJob::Backup(directory) => ("backup", backup::save::run(options, directory)),
            ToolJob::Restore(paths) => ("restore", backup::restore::run(options, paths)),
            ToolJob::Archive(directory) => ("archiver", archive::service::run(options, directory)),
            ToolJob::List(directory) => {
                ("listing", archive::list::run(directory, options.backup.is_quick))
            }
            ToolJob::Demote => ("demotion", standby::demote(options)),
            ToolJob::Follow => ("follower", standby::follow(options)),
            ToolJob::Promote => ("promotion", standby::promote(options)),
            ToolJob::Shrink => ("scale-in", shrink::run(options)),
        };
        ended.map_err(|error| format!("The {noun} has failed: {}", error.message()))
    }
}
