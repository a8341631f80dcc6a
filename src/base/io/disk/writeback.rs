//! Incrementally flushes a growing file from the page cache with `sync_file_range` (Redis:
//! rioFileWrite), so that few pages are dirty and the final fsync has little left to write.
//!
//! Periodic fsyncs would also flush the device's cache, which delays everything else that uses the
//! disk. On file systems that ignore `sync_file_range`, the final fsync simply takes longer.

use std::io;
use std::ops::Range;

use super::{Advice, File};
use crate::limits::RDB_SYNC_BYTES;

/// Writeback is started in steps of this size. Each step has a fixed cost, which is high on virtual
/// disks, but larger steps would delay the event loop because some kernels do not preempt the
/// system call.
const STEP_BYTES: u64 = 2 * 1024 * 1024;
/// The thread waits for ranges of this size. The caller removes each range from the page cache.
/// Small ranges keep that system call short.
const WAIT_BYTES: u64 = 256 * 1024;
/// How far the awaited range lags behind the end of the file.
const LAG_BYTES: u64 = RDB_SYNC_BYTES + STEP_BYTES;

/// Tracks the writeback of one file, which must start out empty.
#[derive(Default)]
pub struct Writeback {
    written: u64,
}

impl Writeback {
    /// Call this after each write to `file`, with the number of written bytes. Waits while more
    /// than about [`RDB_SYNC_BYTES`] are on their way to the disk. Returns the range of the file
    /// that is newly known to be on the disk. This range is usually empty.
    pub fn advance(&mut self, file: &File, bytes: usize) -> io::Result<Range<u64>> {
        let before = self.written;
        let after = before + bytes as u64;
        self.written = after;

        let round_down = |offset: u64, unit: u64| offset / unit * unit;
        file.advise(
            Advice::StartWriteback,
            round_down(before, STEP_BYTES)..round_down(after, STEP_BYTES),
        )?;

        let start = round_down(before.saturating_sub(LAG_BYTES), WAIT_BYTES);
        let end = round_down(after.saturating_sub(LAG_BYTES), WAIT_BYTES);
        file.advise(Advice::FinishWriteback, start..end)?;
        Ok(start..end)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::io::disk::{OpenMode, disk};

    #[cfg(target_os = "linux")]
    #[test]
    fn an_error_of_the_writeback_is_reported() {
        // `sync_file_range` fails for a character device.
        let file = disk().open("/dev/null".as_ref(), OpenMode::Edit).unwrap();
        let error = Writeback::default().advance(&file, STEP_BYTES as usize).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ESPIPE));
    }

    #[test]
    fn the_disk_follows_the_file_without_gaps() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = disk().open(named.path(), OpenMode::Edit).unwrap();
        let (mut writeback, mut on_disk) = (Writeback::default(), 0);
        for bytes in [0, 1, 600_000, 7_000_000, 1, 300_000, 300_000] {
            (&file).write_all(&vec![1; bytes]).unwrap();
            let range = writeback.advance(&file, bytes).unwrap();
            assert_eq!(range.start, on_disk);
            on_disk = range.end;
            assert!(file.bytes_now().unwrap() - on_disk < LAG_BYTES + WAIT_BYTES);
        }
    }
}
