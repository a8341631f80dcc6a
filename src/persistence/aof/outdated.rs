//! Keeps a start from preferring an outdated AOF to a newer RDB file.
//!
//! The files of an AOF stay on disk when it is disabled. Redis loads them at the next start with
//! `appendonly yes`, however old they are, and its next save then replaces the RDB file that had
//! the later writes. Timestamps cannot prove which is newer, so a node that saves a snapshot while
//! it does not append to the AOF leaves a marker beside the RDB file: `dump.rdb.newer-than-aof`.
//!
//! - The marker is written after the RDB file, so it never vouches for an older snapshot.
//! - It names the first part of the AOF, so a rewrite voids it in the same atomic step in which it
//!   installs a new base.
//! - The RDB file wins only if its data descends from that of the AOF, and nobody has changed the
//!   AOF since. Otherwise each may have writes that the other lacks, and the operator must choose.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use base::format;
use base::integrity::corrupt_file;
use base::io::descriptors::shell_word;
use base::io::disk::{Replacement, disk};
use base::text::strerror;
use config::Config;
use serde::{Deserialize, Serialize};

use super::files::AofFiles;
use crate::marker_file::{create_marker_file, remove_marker_file};

/// The contents of the marker.
#[derive(Serialize, Deserialize)]
struct Marker {
    first_part: String,
    /// The size of all parts. `None` if a worker was still writing them.
    bytes: Option<u64>,
    /// Whether the data in the RDB file descends from that in the AOF.
    is_descendant: bool,
}

/// Which of the node's data files has the latest writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewestFile {
    /// No RDB file is known to be newer than the AOF, if there is one.
    Aof,
    Rdb,
    /// Each may have writes that the other lacks.
    Unknown,
}

impl NewestFile {
    /// The path of the marker, which belongs with the RDB file when that is moved.
    pub fn marker_path(config: &Config) -> PathBuf {
        config.path(&[&config.dbfilename[..], b".newer-than-aof"].concat())
    }

    /// Examines the files without changing them. Errors of the AOF are left for its load to report.
    pub fn of(config: &Config) -> NewestFile {
        let text = match disk().read(&NewestFile::marker_path(config)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return NewestFile::Aof,
            Err(_) => Vec::new(),
        };
        let Some((first_part, bytes)) = describe_aof(config) else { return NewestFile::Aof };
        if !disk().exists(&config.path(&config.dbfilename)) {
            return NewestFile::Aof;
        }

        let Ok(marker) = format::decode_file::<Marker>(&text) else { return NewestFile::Unknown };
        if marker.first_part != first_part {
            NewestFile::Aof
        } else if marker.is_descendant && marker.bytes.is_none_or(|marked| marked == bytes) {
            NewestFile::Rdb
        } else {
            NewestFile::Unknown
        }
    }
}

/// The error for a start with `appendonly yes` and [`NewestFile::Unknown`]. It counts as a corrupt
/// file, so that a node with peers gets its data from them instead of waiting for an operator.
pub(super) fn conflict(config: &Config) -> io::Error {
    let rdb_file = shell_word(&config.path(&config.dbfilename));
    let marker = shell_word(&NewestFile::marker_path(config));
    let files = AofFiles::for_load(config).unwrap_or_else(|_| AofFiles::unread(config));
    corrupt_file(format!(
        "{rdb_file} was saved while the AOF was disabled, and each of them may have writes that \
         the other lacks. To load the AOF and give up {rdb_file}, remove {marker}. Otherwise give \
         up the AOF. {}",
        files.how_to_drop_parts(0)
    ))
}

pub(super) fn remove_marker(config: &Config) {
    remove_marker_file(&NewestFile::marker_path(config));
}

/// The name of the AOF's first part, and the size of all parts.
fn describe_aof(config: &Config) -> Option<(String, u64)> {
    let parts = AofFiles::for_load(config).and_then(|files| files.parts()).ok()?;
    let bytes = parts.iter().map(|part| part.bytes).sum();
    Some((parts.first()?.name.clone(), bytes))
}

/// An AOF on disk to which the node does not append, so that snapshots overtake it.
#[derive(Debug)]
pub(super) struct IdleFiles {
    /// The AOF directory, if the data in memory descends from its files. `dir` may have changed.
    ancestor: Option<PathBuf>,
    /// Whether the data was replaced by a full sync, which does not count as a change.
    pub is_replaced: bool,
    /// How many changes since the last save only restored cluster-wide function libraries. Every
    /// start restores those again, whichever file it loads.
    pub repeatable_changes: u64,
    /// Whether the running background save began before the last change of the AOF.
    ignores_running_save: bool,
    /// The path of the latest marker.
    marker: Option<PathBuf>,
    /// Whether the files can no longer change under that marker, so that later saves need no I/O.
    is_marker_final: bool,
}

impl IdleFiles {
    /// The files that a start has found but not loaded. Returns `None` if there are none.
    pub fn at_startup(config: &Config, newest: NewestFile) -> Option<IdleFiles> {
        describe_aof(config)?;
        Some(IdleFiles {
            ancestor: (newest == NewestFile::Rdb).then(|| config.path(&config.appenddirname)),
            is_replaced: false,
            repeatable_changes: 0,
            ignores_running_save: false,
            marker: (newest != NewestFile::Aof).then(|| NewestFile::marker_path(config)),
            is_marker_final: true,
        })
    }

    /// The files that this node has written until now.
    pub fn left_behind(config: &Config, is_saving: bool) -> IdleFiles {
        IdleFiles {
            ancestor: Some(config.path(&config.appenddirname)),
            is_replaced: false,
            repeatable_changes: 0,
            ignores_running_save: is_saving,
            marker: None,
            is_marker_final: false,
        }
    }

    /// Call this when a background save has ended. Returns whether it is newer than the AOF.
    pub fn end_background_save(&mut self) -> bool {
        !std::mem::take(&mut self.ignores_running_save)
    }

    /// Writes the marker for a snapshot with this many new `changes`, unless that only repeats an
    /// older RDB file. A start that has merely forgotten `appendonly yes` thus stays harmless.
    pub fn mark(&mut self, config: &Config, changes: u64, has_workers: bool) -> io::Result<()> {
        let path = NewestFile::marker_path(config);
        let has_changes = changes > std::mem::take(&mut self.repeatable_changes);
        let is_newer = has_changes || self.is_replaced || self.ancestor.is_some();
        let is_marked = self.is_marker_final && self.marker.as_ref() == Some(&path);
        if !is_newer || is_marked {
            return Ok(());
        }

        let Some((first_part, bytes)) = describe_aof(config) else { return Ok(()) };
        let text = format::encode_file(&Marker {
            first_part,
            bytes: if has_workers { None } else { Some(bytes) },
            is_descendant: self.ancestor == Some(config.path(&config.appenddirname)),
        });
        let new = Replacement::with(path.with_added_extension("tmp"), &text);
        let written = new.and_then(|new| new.commit(&path));
        self.is_marker_final = written.is_ok() && !has_workers;
        self.marker = Some(path.clone());

        // An empty marker needs no disk blocks. It counts as `NewestFile::Unknown`, so the next
        // start asks the operator instead of loading the outdated AOF.
        let Err(failure) = written else { return Ok(()) };
        log::warn!("Can't write {}: {}", path.display(), strerror(&failure.error));
        create_marker_file(&path)
    }

    /// Call this when a new base has replaced the files.
    pub fn forget(self) {
        if let Some(path) = self.marker {
            remove_marker_file(&path);
        }
    }
}
