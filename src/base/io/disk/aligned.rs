//! Writes a file in aligned chunks, which lets the kernel cache it in large pages at a lower CPU
//! cost.

use std::io::{self, Write};

/// The largest single write of a background thread. Some kernels do not preempt a write, so a
/// longer one could keep the event loop off its CPU.
pub const WRITE_BYTES_MAX: usize = 64 * 1024;

/// A writer whose writes never cross a multiple of [`WRITE_BYTES_MAX`].
pub struct Aligned<W> {
    file: W,
    /// The number of bytes since the last multiple.
    filled: usize,
}

impl<W> Aligned<W> {
    /// Wraps a file, which must be empty.
    pub fn new(file: W) -> Self {
        Aligned { file, filled: 0 }
    }

    pub fn into_inner(self) -> W {
        self.file
    }
}

impl<W: Write> Write for Aligned<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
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
        let mut aligned = Aligned::new(&mut file);
        for length in [5, WRITE_BYTES_MAX - 1, 0, 3 * WRITE_BYTES_MAX, 3] {
            aligned.write_all(&vec![0; length]).unwrap();
        }
        aligned.flush().unwrap();
        assert_eq!(file.get_ref().0, [&[WRITE_BYTES_MAX; 4][..], &[7]].concat());
    }
}
