//! Divides background work into short pieces, so that clients do not wait long.
//!
//! The loop copies the keys of a snapshot in [`Slices`], one in each turn. A background thread may
//! share a processor with the loop. The scheduler alone would run such a thread for milliseconds at
//! a time. So the thread yields the processor after each short [`Stretch`] of work.

use std::cell::Cell;
use std::io::{self, Write};
use std::thread;

use super::clock::{self, CycleClock};
use super::share::Share;
use crate::keyspace::snapshot::Step;

/// The shortest slice. A request that arrives at an idle node waits for such a slice.
const SLICE_NS_MIN: u64 = 10_000;

/// The shortest stretch of work between two yields.
const STRETCH_NS_MIN: u64 = 25_000;
/// After a yield, the thread works for at least `waiting time / WAIT_PER_WORK`. So the thread also
/// makes progress on a processor that is always busy. The scheduler makes the thread wait about six
/// times as long as it has worked (`tuning::NICENESS`). `WAIT_PER_WORK` must be much larger than
/// six. Otherwise one long stretch causes the next.
const WAIT_PER_WORK: u64 = 16;
/// The longest write of a background thread. Some kernels do not interrupt a write.
pub const WRITE_BYTES_MAX: usize = 64 * 1024;

/// The time that the loop spends on one snapshot.
#[derive(Default)]
pub struct Slices {
    /// Its clock is the processor time of the loop. Waiting for the processor does not count as
    /// work, because such a wait has delayed the clients enough.
    share: Share,
}

impl Slices {
    /// Repeats `step` until the slice of this turn is over, or until no step can follow. Always
    /// runs at least one step. Returns the result of the last step.
    pub fn run(&mut self, mut step: impl FnMut() -> Step) -> Step {
        let started = CycleClock::now();
        // Reading the processor time has a second purpose: it lets the thread of the snapshot run
        // if that thread is due. Otherwise a busy loop would keep the processor until the next
        // timer tick, and then lose it for a long time. The time of the thread counts as part of
        // the slice, because clients wait for both.
        let cpu_ns = clock::thread_cpu_ns();
        let (slice_ns, resumed) =
            (self.share.begin_slice(cpu_ns).max(SLICE_NS_MIN), CycleClock::now());
        loop {
            let (last, now) = (step(), CycleClock::now());
            if last != Step::More || now.ns_since(started) >= slice_ns {
                self.share.wait_from(cpu_ns + now.ns_since(resumed));
                return last;
            }
        }
    }
}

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
    use std::time::Duration;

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

    #[test]
    fn a_slow_step_ends_its_slice() {
        let mut steps = 0;
        let last = Slices::default().run(|| {
            clock::sleep(Duration::from_nanos(100 * SLICE_NS_MIN));
            steps += 1;
            if steps < 3 { Step::More } else { Step::Done }
        });
        assert_eq!((last, steps), (Step::More, 1));
    }
}
