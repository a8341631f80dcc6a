//! A cgroup with a memory limit, as a container has. Creating one needs root.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The bytes in a megabyte, as `maxmemory` counts them.
pub const MB: u64 = 1 << 20;
const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// A limit for TCP buffers that no test reaches.
const UNREACHABLE_TCP_LIMIT: u64 = 1024 * MB;

/// A memory cgroup of version 1 or 2. Drop its processes first, or it cannot be removed.
pub struct MemoryCgroup {
    path: PathBuf,
    is_v1: bool,
}

impl MemoryCgroup {
    /// Creates the cgroup. A process can have only one at a time.
    pub fn create(limit_bytes: u64) -> Result<MemoryCgroup> {
        let root = Path::new(CGROUP_ROOT);
        let is_v1 = root.join("memory/memory.limit_in_bytes").exists();
        let parent = if is_v1 {
            root.join("memory")
        } else {
            fs::write(root.join("cgroup.subtree_control"), "+memory")
                .context("cannot enable the memory controller; the test needs root")?;
            root.to_path_buf()
        };

        let path = parent.join(format!("redis-faults-{}", std::process::id()));
        fs::create_dir(&path).context("cannot create a cgroup; the test needs root")?;

        let cgroup = MemoryCgroup { path, is_v1 };
        cgroup.write(if is_v1 { "memory.limit_in_bytes" } else { "memory.max" }, limit_bytes)?;
        Ok(cgroup)
    }

    /// Returns a command prefix that runs the rest of the command line in this cgroup.
    pub fn launcher(&self) -> Vec<OsString> {
        let script = r#"echo $$ > "$0" && exec "$@""#;
        vec!["sh".into(), "-c".into(), script.into(), self.path.join("cgroup.procs").into()]
    }

    /// Makes [`MemoryCgroup::used_bytes`] include TCP buffers. Version 2 always counts them.
    /// Version 1 counts them separately, and only if they have a limit of their own.
    pub fn count_tcp_buffers(&self) -> Result<()> {
        if self.is_v1 {
            self.write("memory.kmem.tcp.limit_in_bytes", UNREACHABLE_TCP_LIMIT)?;
        }
        Ok(())
    }

    /// Returns the memory in use, without the page cache, which the kernel can reclaim.
    pub fn used_bytes(&self) -> Result<u64> {
        let stat = self.read("memory.stat")?;

        if self.is_v1 {
            let kernel: u64 = self.read("memory.kmem.usage_in_bytes")?.trim().parse()?;
            let tcp: u64 = self.read("memory.kmem.tcp.usage_in_bytes")?.trim().parse()?;
            Ok(find_counter(&stat, "total_rss")? + kernel + tcp)
        } else {
            // Older kernels lack these two counters.
            let kernel = find_counter(&stat, "kernel").unwrap_or(0);
            let sockets = find_counter(&stat, "sock").unwrap_or(0);
            Ok(find_counter(&stat, "anon")? + kernel + sockets)
        }
    }

    /// Returns how many processes the OOM killer has ended.
    pub fn oom_kills(&self) -> Result<u64> {
        let events = self.read(if self.is_v1 { "memory.oom_control" } else { "memory.events" })?;
        find_counter(&events, "oom_kill")
    }

    fn read(&self, file: &str) -> Result<String> {
        fs::read_to_string(self.path.join(file)).with_context(|| format!("cannot read {file}"))
    }

    fn write(&self, file: &str, value: u64) -> Result<()> {
        let path = self.path.join(file);
        fs::write(path, value.to_string()).with_context(|| format!("cannot write {file}"))
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Finds a value in lines of the form `name value`.
fn find_counter(text: &str, name: &str) -> Result<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("the cgroup has no counter {name}"))?.parse()?)
}
