//! Lets one owner at a time change the files. Each writer has its own copy of the manifest, and a
//! writer that was switched off finishes in the background. So the next owner must wait for it.

use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a worker asks [`Lease::has_begun`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The right to change the files. It ends when its last holder drops it.
pub struct Lease {
    earlier: Leases,
}

impl Lease {
    /// Whether all earlier leases have ended. Until then, the holder must not touch the files.
    pub fn has_begun(&self) -> bool {
        self.earlier.have_ended()
    }
}

/// The leases that were issued so far.
#[derive(Clone, Default)]
pub struct Leases(Vec<Weak<Lease>>);

impl Leases {
    pub fn issue(&mut self) -> Arc<Lease> {
        self.0.retain(|lease| lease.strong_count() > 0);
        let lease = Arc::new(Lease { earlier: self.clone() });
        self.0.push(Arc::downgrade(&lease));
        lease
    }

    pub fn have_ended(&self) -> bool {
        self.0.iter().all(|lease| lease.strong_count() == 0)
    }
}
