//! Lets a background thread share a processor with the event loop. The scheduler alone would run
//! such a thread for milliseconds at a time, and all clients would wait. So the thread yields the
//! processor after each short stretch of work.

use std::cell::Cell;
use std::io::{self, Write};
use std::thread;

use crate::base::clock::CycleClock;

/// The shortest stretch of work between two yields.
const STRETCH_NS_MIN: u64 = 25_000;
/// After a yield, the thread works for at least `waiting time / WAIT_PER_WORK`. So the thread also
/// makes progress on a processor that is always busy.
const WAIT_PER_WORK: u64 = 12;
/// The longest write of a background thread. Some kernels do not interrupt a write.
pub const WRITE_BYTES_MAX: usize = 32 * 1024;

/// The current stretch of work of a background thread.
pub struct Stretch {
    started: Cell<CycleClock>,
    length_ns: Cell<u64>,
}

impl Stretch {
    /// Begins the first stretch.
    pub fn begin() -> Self {
        Stretch { started: CycleClock::now().into(), length_ns: STRETCH_NS_MIN.into() }
    }

    /// Yields the processor if the stretch is over, and begins the next stretch.
    pub fn yield_if_over(&self) {
        let now = CycleClock::now();
        if now.ns_since(self.started.get()) >= self.length_ns.get() {
            thread::yield_now();
            self.length_ns.set((now.elapsed_ns() / WAIT_PER_WORK).max(STRETCH_NS_MIN));
            self.started.set(CycleClock::now());
        }
    }
}

/// A writer that calls [`Stretch::yield_if_over`] before each write.
pub struct Yielding<'a, W>(pub &'a Stretch, pub W);

impl<W: Write> Write for Yielding<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.yield_if_over();
        self.1.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}
