//! The sink for encoded values. All encoders write to an [`RdbOutput`], which decides when long
//! strings are compressed and when buffered bytes are written to the file.

use super::{WriteOptions, string};

/// Receives encoded values.
pub trait RdbOutput {
    /// Returns the output buffer, for callers to append to.
    fn bytes(&mut self) -> &mut Vec<u8>;

    /// Appends the length of a string and the string itself. It may be compressed.
    fn text(&mut self, text: &[u8]);

    /// Appends a string that is stored in pages. All pages but the last have the same length.
    fn pages(&mut self, pages: &[&[u8]])
    where
        Self: Sized,
    {
        string::write(self, &pages.concat());
    }

    /// Marks the end of an element of a value. The output may flush its buffer at this point.
    fn end_element(&mut self) {}
}

/// Keeps everything in memory and compresses strings at once.
pub struct MemoryOutput<'a> {
    pub bytes: &'a mut Vec<u8>,
    pub options: WriteOptions,
}

impl RdbOutput for MemoryOutput<'_> {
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
impl RdbOutput for Vec<u8> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        self
    }

    fn text(&mut self, text: &[u8]) {
        string::write_plain(self, text);
    }
}
