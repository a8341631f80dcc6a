//! Determines the memory limit of the process: the lowest limit of its cgroup and that cgroup's
//! ancestors (v1 and v2), or else the machine's memory. The cron reads it periodically, because a
//! limit can change at runtime.

use std::fs;
use std::path::{Path, PathBuf};

use clients::memory::MemoryBudget;

/// The file names used by one cgroup version.
struct Version {
    limit: &'static str,
    usage: &'static str,
    /// The fields of `memory.stat` that count page cache, which the kernel can reclaim.
    cache: [&'static str; 2],
}

const V1: Version = Version {
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cache: ["total_inactive_file", "total_active_file"],
};
const V2: Version = Version {
    limit: "memory.max",
    usage: "memory.current",
    cache: ["inactive_file", "active_file"],
};

/// Reads the current limit and usage. `root` is the directory that contains `proc` and `sys`.
/// `machine_bytes` is the memory of the machine, and `resident_bytes` the physical memory of this
/// process.
pub(super) fn read_below(root: &Path, machine_bytes: u64, resident_bytes: u64) -> MemoryBudget {
    let machine = MemoryBudget {
        limit_bytes: machine_bytes,
        is_container: false,
        used_bytes: resident_bytes,
    };
    let limited = groups(root).filter_map(|(group, version)| {
        let bytes = number(&group.join(version.limit))?;
        // In version 1, a huge number means that there is no limit.
        (machine_bytes == 0 || bytes < machine_bytes).then_some((bytes, group, version))
    });
    let Some((bytes, group, version)) = limited.min_by_key(|(bytes, ..)| *bytes) else {
        return machine;
    };

    let usage = || number(&group.join(version.usage)).unwrap_or(resident_bytes);
    // The file cache may grow or shrink between the reads. Using the smaller of the two usage
    // values keeps such a change from inflating `held_bytes`.
    let before = usage();
    let cache = file_cache(&group, version);
    let after = usage();
    let held_bytes = before.min(after).saturating_sub(cache);
    MemoryBudget { limit_bytes: bytes, is_container: true, used_bytes: held_bytes }
}

/// Yields the directories of the process's cgroup and all its ancestors. A container often sees
/// only its own cgroup, at the root of the mount.
fn groups(root: &Path) -> impl Iterator<Item = (PathBuf, &'static Version)> {
    let mounts = root.join("sys/fs/cgroup");
    let membership = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let path_of = |controller: &str| {
        let mut paths = membership.lines().filter_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        });
        paths.next_back().unwrap_or("/").trim_start_matches('/').to_owned()
    };

    // The usual mount points of v1, of v2, and of v2 on a system that has both. In
    // /proc/self/cgroup, the line for v2 has an empty list of controllers.
    let hierarchies = [
        (mounts.join("memory"), path_of("memory"), &V1),
        (mounts.clone(), path_of(""), &V2),
        (mounts.join("unified"), path_of(""), &V2),
    ];
    hierarchies.into_iter().flat_map(|(mount, path, version)| {
        let relative = PathBuf::from(path);
        let ancestors: Vec<_> = relative.ancestors().map(|part| mount.join(part)).collect();
        ancestors.into_iter().map(move |group| (group, version))
    })
}

/// Reads a file with one number. Returns `None` otherwise, as for `max` (no limit) in version 2.
fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// Returns the bytes of page cache that are charged to a cgroup.
fn file_cache(group: &Path, version: &Version) -> u64 {
    let stat = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let fields = stat.lines().filter_map(|line| line.split_once(' '));
    let cache = fields.filter(|(name, _)| version.cache.contains(name));
    cache.filter_map(|(_, bytes)| bytes.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u64 = 8 << 30;

    /// Reads the budget from a directory with these files.
    fn read_files(files: &[(&str, &str)]) -> MemoryBudget {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        read_below(root.path(), MACHINE, 5)
    }

    #[test]
    fn without_a_limit_the_machine_is_the_limit() {
        let machine = MemoryBudget { limit_bytes: MACHINE, is_container: false, used_bytes: 5 };
        assert_eq!(read_files(&[]), machine);
        let unlimited = [
            ("proc/self/cgroup", "0::/user/app\n"),
            ("sys/fs/cgroup/user/app/memory.max", "max\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(read_files(&unlimited), machine);
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let files = [
            ("proc/self/cgroup", "0::/pod/app\n"),
            ("sys/fs/cgroup/pod/app/memory.max", "3000"),
            ("sys/fs/cgroup/pod/app/memory.current", "1"),
            ("sys/fs/cgroup/pod/memory.max", "2000"),
            ("sys/fs/cgroup/pod/memory.current", "1500"),
            ("sys/fs/cgroup/pod/memory.stat", "anon 3\ninactive_file 400\nactive_file 7\n"),
        ];
        let expected = MemoryBudget { limit_bytes: 2000, is_container: true, used_bytes: 1093 };
        assert_eq!(read_files(&files), expected);
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_top() {
        let v1 = [
            ("proc/self/cgroup", "5:cpu:/docker/1\n4:memory,other:/docker/1\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "900"),
            ("sys/fs/cgroup/memory/memory.stat", "total_inactive_file 30\ntotal_active_file 70"),
        ];
        let expected = MemoryBudget { limit_bytes: 1000, is_container: true, used_bytes: 800 };
        assert_eq!(read_files(&v1), expected);
        // Without /proc, version 2.
        let v2 = [("sys/fs/cgroup/memory.max", "700"), ("sys/fs/cgroup/memory.current", "60")];
        let expected = MemoryBudget { limit_bytes: 700, is_container: true, used_bytes: 60 };
        assert_eq!(read_files(&v2), expected);
    }
}
