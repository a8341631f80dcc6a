//! A checksum over all parts of an AOF: the base file and the incremental files.
//!
//! A node whose data is identified by a replication ID and offset (a *history*) ends each write
//! with a *seal*, which is an annotation (a `#` comment line) with the checksum of all preceding
//! bytes. A correct seal at the end proves that the AOF is exactly as the node wrote it, and only
//! then is its history continued after a restart. `verify.rs` decides what any other end means.

use std::io::{self, Read, Take};

use crc_fast::{CrcAlgorithm, Digest};

/// The CRC-64 of RDB files does not work here, because it is 0 for every complete RDB file.
const ALGORITHM: CrcAlgorithm = CrcAlgorithm::Crc32Iscsi;
const SEAL_LABEL: &str = "#SUM:";
/// A seal, in which `0` stands for any hexadecimal digit.
const SEAL_PATTERN: &str = "#SUM:00000000\r\n";
pub const SEAL_BYTES: u64 = SEAL_PATTERN.len() as u64;
/// A seal with up to this many impossible bytes is still recognized as one.
const WRONG_SEAL_BYTES_MAX: usize = 3;
/// The number of bytes that [`Checksum::read_slice`] reads at most.
const SLICE_BYTES: u64 = 256 * 1024;

/// A running checksum of a sequence of parts. Each part has its own CRC, and these are chained, so
/// that a rewrite can replace the earlier parts without reading the current one again. Empty parts
/// do not count.
#[derive(Clone, Debug)]
pub struct Checksum {
    /// The checksum of the parts before the current one.
    earlier: u32,
    current: Digest,
    is_sealed: bool,
}

/// Adds the CRC-32C of a part to the checksum of the parts before it.
fn chain(earlier: u32, part: u32) -> u32 {
    let both = [earlier.to_le_bytes(), part.to_le_bytes()];
    if part == 0 { earlier } else { crc_fast::checksum(ALGORITHM, both.as_flattened()) as u32 }
}

/// What the manifest records about a base that a rewrite has installed. The incremental file after
/// the base is older than the base, so its first seals still refer to the replaced parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseChecksums {
    /// The checksum of the base.
    pub base: u32,
    /// The checksum of the parts that the base has replaced.
    pub replaced: u32,
}

fn seal_of(checksum: u32) -> String {
    format!("{SEAL_LABEL}{checksum:08x}\r\n")
}

/// Whether a line, with its line end, is a seal or a corrupt form of one.
pub fn resembles_seal(line: &[u8]) -> bool {
    let is_wrong = |&(expected, found): &(u8, &u8)| match expected {
        b'0' => !found.is_ascii_hexdigit(),
        _ => expected != *found,
    };
    line.len() == SEAL_PATTERN.len()
        && SEAL_PATTERN.bytes().zip(line).filter(is_wrong).nth(WRONG_SEAL_BYTES_MAX).is_none()
}

impl Default for Checksum {
    fn default() -> Self {
        Checksum::after(0)
    }
}

impl Checksum {
    /// Begins an empty part after parts with the checksum `earlier`.
    pub fn after(earlier: u32) -> Checksum {
        Checksum { earlier, current: Digest::new(ALGORITHM), is_sealed: false }
    }

    /// The checksum of the parts before the current one.
    pub fn earlier(&self) -> u32 {
        self.earlier
    }

    /// Describes a [replacement](Checksum::replace_base) of the parts before the current one.
    pub fn describe_base(&self, crc32c: u32) -> BaseChecksums {
        BaseChecksums { base: chain(0, crc32c), replaced: self.earlier }
    }

    /// Whether `line` is the seal of all bytes so far, or was so while the parts before the current
    /// one had the checksum `replaced`.
    pub fn accepts_seal(&self, line: &[u8], replaced: Option<u32>) -> bool {
        let part = self.current.finalize() as u32;
        let is_seal_after = |earlier| line == seal_of(chain(earlier, part)).as_bytes();
        is_seal_after(self.earlier) || replaced.is_some_and(is_seal_after)
    }

    /// Adds bytes to the current part.
    pub fn update(&mut self, bytes: &[u8]) {
        self.current.update(bytes);
        self.is_sealed &= bytes.is_empty();
    }

    /// Ends the current part, and begins an empty one.
    pub fn begin_part(&mut self) {
        self.earlier = self.value();
        self.current = Digest::new(ALGORITHM);
    }

    /// Replaces the parts before the current one with a base. `crc32c` covers the bytes of the
    /// base.
    pub fn replace_base(&mut self, crc32c: u32) {
        self.earlier = chain(0, crc32c);
        self.is_sealed = false;
    }

    /// The checksum of all bytes so far.
    pub fn value(&self) -> u32 {
        chain(self.earlier, self.current.finalize() as u32)
    }

    /// Whether the last bytes are the seal of all bytes before them.
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Adds a seal to the current part, and returns the seal.
    pub fn seal(&mut self) -> String {
        let seal = self.next_seal();
        self.update(seal.as_bytes());
        self.is_sealed = true;
        seal
    }

    fn next_seal(&self) -> String {
        seal_of(self.value())
    }

    /// Adds the next bytes of a file to the current part. The limit of `file` is the number of its
    /// remaining bytes.
    pub fn read_slice(&mut self, file: &mut Take<impl Read>) -> io::Result<()> {
        // Read the last bytes separately, so that they can be compared with the expected seal.
        let length = match file.limit() {
            left @ ..=SEAL_BYTES => left,
            left => (left - SEAL_BYTES).min(SLICE_BYTES),
        };
        let mut bytes = vec![0; length as usize];
        file.read_exact(&mut bytes)?;

        let is_seal = bytes == self.next_seal().as_bytes();
        self.update(&bytes);
        self.is_sealed |= is_seal;
        Ok(())
    }
}
