//! The temporary names of snapshots that are being written, and their cleanup after a crash.

use std::path::PathBuf;

use base::io::disk::{File, disk, parent};
use config::Config;

/// The two paths of a snapshot. Both are empty for a stream.
#[derive(Clone, Debug, Default)]
pub struct SnapshotPaths {
    pub temporary: PathBuf,
    pub target: PathBuf,
}

impl SnapshotPaths {
    /// The paths for a save. `number` keeps the temporary files of one process apart.
    pub fn of_rdb_file(config: &Config, number: u64) -> SnapshotPaths {
        let temporary = format!("temp-{}-{number}.rdb", std::process::id());
        SnapshotPaths {
            temporary: config.path(temporary.as_bytes()),
            target: config.path(&config.dbfilename),
        }
    }

    /// The paths for the final save at shutdown. The temporary name is the same as in Redis, and
    /// needs no number because a process writes only one such file at a time.
    pub(super) fn of_last_rdb_file(config: &Config) -> SnapshotPaths {
        let temporary = format!("temp-{}.rdb", std::process::id());
        SnapshotPaths {
            temporary: config.path(temporary.as_bytes()),
            ..SnapshotPaths::of_rdb_file(config, 0)
        }
    }

    /// The paths for an AOF base file. `target` is not in the manifest yet.
    pub(super) fn of_base(config: &Config, number: u64) -> SnapshotPaths {
        let process = std::process::id();
        let path = |kind: &str| {
            config.path(format!("temp-rewriteaof{kind}-{process}-{number}.aof").as_bytes())
        };
        SnapshotPaths { temporary: path(""), target: path("-bg") }
    }
}

/// Whether `name` is `temp-<pid>-<n>.rdb` or `temp-rewriteaof-[bg-]<pid>-<n>.aof`.
fn is_temporary(name: &str) -> bool {
    let middle = name.strip_prefix("temp-").and_then(|rest| match rest.strip_suffix(".rdb") {
        Some(numbers) => Some(numbers),
        None => {
            let rest = rest.strip_prefix("rewriteaof-")?.strip_suffix(".aof")?;
            Some(rest.strip_prefix("bg-").unwrap_or(rest))
        }
    });

    let numbers = middle.and_then(|middle| middle.split_once('-'));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    numbers.is_some_and(|(process, number)| is_number(process) && is_number(number))
}

/// Removes the temporary files of nodes that were killed during a save. The files of a running node
/// are safe, because it holds a lock on them.
pub fn remove_leftovers(config: &Config) {
    let paths = SnapshotPaths::of_last_rdb_file(config);
    let directory = parent(&paths.target);
    // A directory that cannot be read is reported by the load.
    for name in disk().list(directory).unwrap_or_default() {
        let path = directory.join(&name);
        // In a container, the process has the same ID after every start. A `temp-ID.rdb` with
        // another ID is left alone, because it may belong to Redis or to a user.
        let is_last = paths.temporary.file_name() == Some(&name);
        let is_ours = is_last || name.to_str().is_some_and(is_temporary);
        let is_target = paths.target.file_name() == Some(&name);

        if is_ours && !is_target && File::open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
            log::info!("Removing {}, which an interrupted save has left", path.display());
            // On failure, the next startup tries again.
            let _ = disk().remove(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_removes_only_its_own_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::default().dir(dir.path()).unwrap();
        let config = config.set("dbfilename", "temp-2024-01.rdb").unwrap();
        let last = format!("temp-{}.rdb", std::process::id());
        let names = [&last, "temp-7-1.rdb", "temp-20240101.rdb", "temp-2024-01.rdb"];
        let paths = names.map(|name| dir.path().join(name));
        for path in &paths {
            std::fs::write(path, "REDIS").unwrap();
        }
        remove_leftovers(&config);
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
    }
}
