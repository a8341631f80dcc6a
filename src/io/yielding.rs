//! Lets the event loop go before a background thread that shares its processor. The scheduler alone
//! would run such a thread for milliseconds at a time. So the thread yields the processor after
//! each short [`Stretch`] of work.

use std::cell::Cell;
use std::io::{self, Write};
use std::thread;

use super::clock::CycleClock;

/// The shortest stretch of work between two yields.
const STRETCH_NS_MIN: u64 = 25_000;
/// After a yield, the thread works for at least `waiting time / WAIT_PER_WORK`. So the thread also
/// makes progress on a processor that is always busy. The scheduler makes the thread wait about six
/// times as long as it has worked (`tuning::NICENESS`). `WAIT_PER_WORK` must be much larger than
/// six. Otherwise one long stretch causes the next.
const WAIT_PER_WORK: u64 = 16;
/// The longest write of a background thread. Some kernels do not interrupt a write.
pub const WRITE_BYTES_MAX: usize = 64 * 1024;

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

/// A writer that calls [`Stretch::yield_if_over`] before each write. No write crosses a multiple of
/// [`WRITE_BYTES_MAX`]. So the kernel can keep the file in large pages, which cost less time.
pub struct Yielding<'a, W> {
    stretch: &'a Stretch,
    file: W,
    /// The number of bytes since the last multiple.
    filled: usize,
}

impl<'a, W> Yielding<'a, W> {
    /// Begins an empty file.
    pub fn new(stretch: &'a Stretch, file: W) -> Self {
        Yielding { stretch, file, filled: 0 }
    }
}

impl<W: Write> Write for Yielding<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stretch.yield_if_over();
        let written = self.file.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX - self.filled)])?;
        self.filled = (self.filled + written) % WRITE_BYTES_MAX;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the length of each write.
    struct Lengths(Vec<usize>);

    impl Write for Lengths {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(bytes.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn buffered_writes_are_aligned() {
        let mut file = io::BufWriter::with_capacity(WRITE_BYTES_MAX, Lengths(Vec::new()));
        let stretch = Stretch::begin();
        let mut yielding = Yielding::new(&stretch, &mut file);
        for length in [5, WRITE_BYTES_MAX - 1, 0, 3 * WRITE_BYTES_MAX, 3] {
            yielding.write_all(&vec![0; length]).unwrap();
        }
        yielding.flush().unwrap();
        assert_eq!(file.get_ref().0, [&[WRITE_BYTES_MAX; 4][..], &[7]].concat());
    }
}
