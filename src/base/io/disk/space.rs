//! Aborts a snapshot, a new AOF base file or a temporary file before it fills the disk, because the
//! AOF and nodes.conf need the remaining space. Compression makes the size of a snapshot
//! unpredictable, so the free space is checked as the file grows.

use std::io;

use super::File;

/// The free space is checked whenever a file has grown by this size. Smaller files always pass.
const STEP_BYTES: u64 = 256 * 1024;
/// The reserve is the file's size divided by this number, so that small volumes stay usable.
const RESERVE_DIVISOR: u64 = 8;
/// This much free space is enough for a file of any size.
const RESERVE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Whether an operation has failed only for lack of space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Checks that one growing file leaves enough free space on its volume.
#[derive(Default)]
pub struct SpaceGuard {
    bytes: u64,
}

impl SpaceGuard {
    /// For one of several files that together reach `bytes`, and share the reserve for that size.
    pub fn for_total(bytes: u64) -> SpaceGuard {
        SpaceGuard { bytes }
    }

    /// Call this before `bytes` are appended to `file`. Fails if too little space would remain.
    pub fn claim(&mut self, file: &File, bytes: usize) -> io::Result<()> {
        if self.grow(bytes as u64, || file.free_bytes()) {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::StorageFull,
            "No space left on device, except for a reserve for other files",
        ))
    }

    /// Accounts for `bytes` more bytes. Returns false if they would eat into the reserve.
    fn grow(&mut self, bytes: u64, free: impl FnOnce() -> Option<u64>) -> bool {
        let steps_before = self.bytes / STEP_BYTES;
        self.bytes += bytes;
        if self.bytes / STEP_BYTES == steps_before {
            return true;
        }

        let reserve = (self.bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX);
        free().is_none_or(|free| free >= bytes + reserve)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The space that remains when a growing file is stopped.
    fn rest(mut free: u64) -> u64 {
        const PIECE: u64 = 64 * 1024;
        let mut space = SpaceGuard::default();
        while free > 0 && space.grow(PIECE, || Some(free)) {
            free -= PIECE;
        }
        free
    }

    #[test]
    fn the_reserve_grows_with_the_file() {
        assert_eq!(rest(128 << 10), 0);
        assert!((512 << 10..2 << 20).contains(&rest(9 << 20)));
        assert!((63 << 20..65 << 20).contains(&rest(4 << 30)));
        assert!(SpaceGuard::default().grow(1 << 40, || None));
    }
}
