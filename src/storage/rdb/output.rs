//! The target of encoded values. All encoders write to an [`Output`], which decides when long
//! strings are compressed and when bytes are written to the file.

use super::{WriteOptions, string};

/// Receives encoded values.
pub trait Output {
    /// The written bytes that are still in memory. Callers append to them.
    fn bytes(&mut self) -> &mut Vec<u8>;

    /// Appends the length of a string and the string itself. It may be compressed.
    fn text(&mut self, text: &[u8]);

    /// Appends a string in pieces, of which all but the last have the same length.
    fn pages(&mut self, pages: &[&[u8]])
    where
        Self: Sized,
    {
        string::write(self, &pages.concat());
    }

    /// Notes that an element of a value is complete. The output may now write the bytes so far to
    /// the file.
    fn end_element(&mut self) {}
}

/// Keeps everything in memory and compresses strings at once.
pub struct Memory<'a> {
    pub bytes: &'a mut Vec<u8>,
    pub options: WriteOptions,
}

impl Output for Memory<'_> {
    #[inline]
    fn bytes(&mut self) -> &mut Vec<u8> {
        self.bytes
    }

    #[inline]
    fn text(&mut self, text: &[u8]) {
        string::write_text(self.bytes, text, self.options);
    }
}

/// Keeps everything in memory and compresses nothing.
impl Output for Vec<u8> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        self
    }

    fn text(&mut self, text: &[u8]) {
        string::write_plain(self, text);
    }
}
