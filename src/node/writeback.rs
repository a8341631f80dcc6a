//! Sends a large file to the disk while it grows. So the file needs little memory in the page
//! cache, and its final sync is short. Only the final sync flushes the cache of the disk itself,
//! because a flush delays all users of the disk (Redis: rioFileWrite). Some file systems ignore
//! these requests. Then the final sync takes longer.

use std::io;
use std::ops::Range;

use super::disk::DiskFile;
use crate::base::limits::RDB_SYNC_BYTES;

/// A file goes to the disk in steps of this size. Larger steps would delay the loop, because some
/// kernels do not interrupt the system call of a step.
const STEP_BYTES: u64 = 256 * 1024;
/// The wait for a step comes this many bytes after its start. The half step puts the wait between
/// two starts, so that the thread can yield the processor after each call.
const LAG_BYTES: u64 = RDB_SYNC_BYTES - STEP_BYTES / 2;

/// The progress of one file. The file must be empty at the beginning.
#[derive(Default)]
pub struct Writeback {
    written: u64,
}

impl Writeback {
    /// Call this after `bytes` were appended to `file`. Waits if the disk is more than
    /// [`RDB_SYNC_BYTES`] behind. Returns the next range that the disk has got, which is usually
    /// empty.
    pub fn advance(&mut self, file: &DiskFile, bytes: usize) -> io::Result<Range<u64>> {
        let (before, after) = (self.written, self.written + bytes as u64);
        self.written = after;
        let whole_steps = |offset: u64| offset / STEP_BYTES * STEP_BYTES;
        file.start_writeback(whole_steps(before)..whole_steps(after))?;
        let [start, end] = [before, after].map(|at| whole_steps(at.saturating_sub(LAG_BYTES)));
        file.finish_writeback(start..end)?;
        Ok(start..end)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    #[test]
    fn the_disk_follows_the_file_without_gaps() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = DiskFile::open(named.path(), File::options().write(true)).unwrap();
        let (mut writeback, mut on_disk) = (Writeback::default(), 0);
        for bytes in [0, 1, 600_000, 5_000_000, 1, 300_000, 300_000] {
            (&file).write_all(&vec![1; bytes]).unwrap();
            let range = writeback.advance(&file, bytes).unwrap();
            assert_eq!(range.start, on_disk);
            on_disk = range.end;
            assert!(file.metadata().unwrap().len() - on_disk < RDB_SYNC_BYTES + STEP_BYTES);
        }
    }
}
