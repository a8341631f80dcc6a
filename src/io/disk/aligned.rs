//! Lets the event loop go before a background thread that shares its processor. The scheduler alone
//! would run such a thread for milliseconds at a time. So the thread yields the processor after
//! each short stretch of work ([`Yielding`]), and the loop lets it run between two slices
//! ([`loop_time_us`]). Both only shorten delays. Nothing else depends on them.

use std::io::{self, Write};
use std::thread;

use super::clock::{self, CycleClock};

/// The shortest stretch of work between two yields.
const STRETCH_NS_MIN: u64 = 25_000;
/// After a yield, the thread works for at least `waiting time / WAIT_PER_WORK`. So the thread also
/// makes progress on a processor that is always busy. The scheduler makes the thread wait about six
/// times as long as it has worked (`tuning::NICENESS`). `WAIT_PER_WORK` must be much larger than
/// six. Otherwise one long stretch causes the next.
const WAIT_PER_WORK: u64 = 16;
/// The longest write of a background thread. Some kernels do not interrupt a write.
pub const WRITE_BYTES_MAX: usize = 64 * 1024;

/// The clock for the loop's share of a snapshot: the processor time of the loop. Waiting for the
/// processor does not count as work, because such a wait has delayed the clients enough.
///
/// Reading this clock also lets the worker of the snapshot run if it is due. Otherwise a busy loop
/// would keep the processor until the next timer tick, and then lose it for a long time.
pub fn loop_time_us() -> u64 {
    clock::thread_cpu_ns() / 1000
}

/// A writer that yields the processor before a write if its stretch is over. No write crosses a
/// multiple of [`WRITE_BYTES_MAX`]. So the kernel can keep the file in large pages, which cost less
/// time.
pub struct Yielding<W> {
    file: W,
    /// The number of bytes since the last multiple.
    filled: usize,
    stretch_began: CycleClock,
    stretch_ns: u64,
}

impl<W> Yielding<W> {
    /// Begins an empty file.
    pub fn new(file: W) -> Self {
        Yielding { file, filled: 0, stretch_began: CycleClock::now(), stretch_ns: STRETCH_NS_MIN }
    }

    /// Returns the file.
    pub fn into_inner(self) -> W {
        self.file
    }

    fn yield_if_over(&mut self) {
        let now = CycleClock::now();
        if now.ns_since(self.stretch_began) >= self.stretch_ns {
            thread::yield_now();
            self.stretch_began = CycleClock::now();
            self.stretch_ns =
                (self.stretch_began.ns_since(now) / WAIT_PER_WORK).max(STRETCH_NS_MIN);
        }
    }
}

impl<W: Write> Write for Yielding<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.yield_if_over();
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
        let mut yielding = Yielding::new(&mut file);
        for length in [5, WRITE_BYTES_MAX - 1, 0, 3 * WRITE_BYTES_MAX, 3] {
            yielding.write_all(&vec![0; length]).unwrap();
        }
        yielding.flush().unwrap();
        assert_eq!(file.get_ref().0, [&[WRITE_BYTES_MAX; 4][..], &[7]].concat());
    }
}
