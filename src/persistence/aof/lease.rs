//! Ensures that only one owner at a time modifies the AOF's files.
//!
//! Each writer has its own copy of the manifest, and a writer that has been stopped finishes in the
//! background. The next owner must therefore wait for it.

use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a worker asks [`FileLease::has_begun`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Permission to modify the files. It ends when its last holder drops it.
pub struct FileLease {
    earlier: FileLeases,
}

impl FileLease {
    /// Whether all earlier leases have ended. Until then, the holder must not touch the files.
    pub fn has_begun(&self) -> bool {
        self.earlier.have_ended()
    }
}

/// The leases that were issued so far.
#[derive(Clone, Default)]
pub struct FileLeases(Vec<Weak<FileLease>>);

impl FileLeases {
    /// Returns a new lease, which begins when all earlier ones have been dropped.
    pub fn issue(&mut self) -> Arc<FileLease> {
        self.0.retain(|lease| lease.strong_count() > 0);
        let lease = Arc::new(FileLease { earlier: self.clone() });
        self.0.push(Arc::downgrade(&lease));
        lease
    }

    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|lease| lease.strong_count() == 0)
    }
}
