//! A buffered [`RdbSource`] on top of a reader, with an optional running checksum. The buffer only
//! grows with bytes that have actually arrived, whatever length the input claims.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read};

use base::crc64::Digest;
use base::limits::RDB_PIECE_BYTES;
use base::lzf;

use super::{CorruptData, RdbSource};

/// A buffer larger than this is only kept for as long as a huge value needs it.
const LARGE_BUFFER_BYTES: usize = 16 * RDB_PIECE_BYTES;
/// Reads encoded values from `reader`.
pub(super) struct BufferedSource<R> {
    reader: R,
    /// A sliding window over the file: the bytes that were read and not yet discarded.
    window: Vec<u8>,
    /// The number of bytes in `window` that have been consumed.
    at: usize,
    /// The number of bytes in `window` that are in the checksum.
    summed: usize,
    /// For a source whose bytes arrive over time: where the current item begins in the window. The
    /// bytes from here on are kept, so that the item can be read again.
    item: Option<usize>,
    /// The number of consumed bytes that are no longer in the window.
    discarded: u64,
    digest: Option<Digest>,
    /// A buffer for decompressed strings. Old bytes may follow the current string.
    unpacked: Vec<u8>,
    /// The I/O error that stopped reading, if any.
    failure: Option<io::Error>,
}

impl<R: Read> BufferedSource<R> {
    pub(super) fn new(reader: R, with_checksum: bool) -> Self {
        BufferedSource {
            reader,
            window: Vec::with_capacity(RDB_PIECE_BYTES),
            at: 0,
            summed: 0,
            item: None,
            discarded: 0,
            digest: with_checksum.then(Digest::new),
            unpacked: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn reader(&mut self) -> &mut R {
        &mut self.reader
    }

    /// Keeps all bytes from here on, so that [`BufferedSource::rewind`] can return to this place.
    pub(super) fn begin_item(&mut self) {
        self.item = Some(self.at);
    }

    /// Returns to the position of the last [`BufferedSource::begin_item`].
    pub(super) fn rewind(&mut self) {
        self.at = self.item.unwrap_or(self.at);
    }

    /// The number of bytes from the source that are in memory.
    pub(super) fn kept(&self) -> usize {
        self.window.len()
    }

    /// The number of bytes that were taken so far.
    pub(super) fn taken(&self) -> u64 {
        self.discarded + self.at as u64
    }

    /// The checksum of the bytes that were taken so far, if it is computed.
    pub(super) fn checksum(&mut self) -> Option<u64> {
        self.sum(self.at);
        self.digest.as_ref().map(Digest::checksum)
    }

    /// Takes the I/O error that stopped reading, if any.
    pub(super) fn take_failure(&mut self) -> Option<io::Error> {
        self.failure.take()
    }

    /// Adds the bytes of the window up to `end` to the checksum.
    fn sum(&mut self, end: usize) {
        if let Some(digest) = &mut self.digest {
            digest.update(&self.window[self.summed..end]);
        }
        self.summed = end;
    }

    /// Reads until the window has at least `count` unconsumed bytes.
    pub(super) fn fill(&mut self, count: usize) -> Result<(), CorruptData> {
        // Discard the bytes that are no longer needed.
        let done = self.item.unwrap_or(self.at);
        self.sum(done);
        self.discarded += done as u64;
        self.window.drain(..done);
        self.at -= done;
        self.summed = 0;
        self.item = self.item.map(|_| 0);

        let count = self.at + count;
        // Frees the memory of a huge value before the next values are read.
        if self.window.capacity() > LARGE_BUFFER_BYTES && count <= RDB_PIECE_BYTES {
            self.window.shrink_to(RDB_PIECE_BYTES);
        }

        while self.window.len() < count {
            // For values of more than one piece, the buffer doubles as data arrives.
            let missing = count - self.window.len();
            let room = self.window.len().min(missing).max(RDB_PIECE_BYTES) as u64;
            match (&mut self.reader).take(room).read_to_end(&mut self.window) {
                Ok(0) => return Err(CorruptData::Truncated),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // If the error lasts, the next read returns it again.
                Err(_) if self.window.len() >= count => {}
                Err(error) => {
                    self.failure = Some(error);
                    return Err(CorruptData::Truncated);
                }
            }
        }
        Ok(())
    }
}

impl<R: Read> RdbSource for BufferedSource<R> {
    fn take(&mut self, count: u64) -> Result<&[u8], CorruptData> {
        let count = usize::try_from(count).map_err(|_| CorruptData::Truncated)?;
        if self.window.len() - self.at < count {
            self.fill(count)?;
        }
        let begin = self.at;
        self.at += count;
        Ok(&self.window[begin..self.at])
    }

    fn take_last(&mut self, count: u64) -> Result<Vec<u8>, CorruptData> {
        let count = self.take(count)?.len();
        if count <= LARGE_BUFFER_BYTES {
            return Ok(self.window[self.at - count..self.at].to_vec());
        }

        self.sum(self.at);
        self.discarded += self.at as u64;
        // The window becomes the result, and the few bytes after the item become the window.
        let rest = self.window.split_off(self.at);
        let mut taken = std::mem::replace(&mut self.window, rest);
        taken.drain(..self.at - count);
        taken.shrink_to_fit();

        self.at = 0;
        self.summed = 0;
        self.item = self.item.map(|_| 0);
        Ok(taken)
    }

    fn unpack(&mut self, packed: u64, unpacked: u64) -> Result<Cow<'_, [u8]>, CorruptData> {
        let length = self.take(packed)?.len();
        let packed = &self.window[self.at - length..self.at];
        if unpacked > RDB_PIECE_BYTES as u64 {
            let bytes = lzf::decompress(packed, unpacked);
            return bytes.map(Cow::Owned).map_err(|lzf::Invalid| CorruptData::Compression);
        }
        let bytes = lzf::decompress_over(packed, unpacked, &mut self.unpacked);
        bytes.map(Cow::Borrowed).map_err(|lzf::Invalid| CorruptData::Compression)
    }
}
