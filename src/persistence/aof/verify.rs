//! Checks an AOF against its checksums before any of it is loaded, so that corrupt commands never
//! run and corrupt log entries never reach the cluster.
//!
//! A *seal* is an annotation with the checksum of all preceding bytes of all *parts*
//! (`checksum.rs`). Usually the AOF ends with a correct seal, and a single pass over its bytes
//! proves it intact. Otherwise a second pass parses the incremental files to find the last correct
//! seal, and what follows that seal tells a crash from corruption. Searching the bytes would not
//! do, because a value may look like a seal.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Take};
use std::path::Path;

use base::io::disk::File;

use super::checksum::{BaseChecksums, Checksum, SEAL_BYTES, resembles_seal};
use super::commands::{AofCommands, CommandReader, ReadError};
use super::files::{AofFiles, PartFile};
use super::{annotations, synced_length};

/// The unit in which a disk writes.
const BLOCK_BYTES: u64 = 512;
/// The number of commands that are parsed at once.
const BATCH_COMMANDS: usize = 1024;
/// The number of bytes that are read at once in the search for a seal.
const CHUNK_BYTES: u64 = 64 * 1024;
/// No write begins with these bytes, even after a few of its bits have flipped.
const UNWRITTEN_START: [u8; 4] = [0; 4];

/// What the checksums say about an AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No checksum is wrong. The AOF may have none.
    Plausible,
    /// The last part with data has lost the seal of its last write, which begins at byte `at`.
    UnsealedTail { at: u64 },
    /// A power loss has left a block unwritten after byte `at` of the last part with data.
    ZeroedTail { at: u64 },
    /// The AOF was corrupted or edited. It is verified only up to byte `at` of this part.
    Mismatch { part: usize, at: u64 },
}

/// A running check.
pub struct Verifier {
    parts: Vec<PartFile>,
    has_checksums: bool,
    base_checksums: Option<BaseChecksums>,
    /// The index of the current part.
    index: usize,
    stage: Stage,
    /// The checksum of the bytes that the first pass has read.
    checksum: Checksum,
    /// For each part, the checksum of the parts before it.
    earlier: Vec<u32>,
    search: SealSearch,
}

enum Stage {
    Unopened,
    /// The first pass.
    Summing(Take<File>),
    /// The second pass.
    Searching(CommandReader<File>),
}

/// What the second pass has found so far.
#[derive(Default)]
struct SealSearch {
    checksum: Checksum,
    /// The part and the end of the last correct seal.
    verified: (usize, u64),
    /// The part and the end of the first wrong seal after that.
    wrong_seal: Option<(usize, u64)>,
    /// Whether the current commands belong to a replication history, whose writes are all sealed.
    is_in_history: bool,
    /// Whether the current part has commands outside of a history after the last correct seal.
    has_unsealed_writes: bool,
}

impl SealSearch {
    /// Takes the commands that end at `end`, a part and a position. `replaced` is the checksum of
    /// the parts that the base has replaced, if the seals of this part may refer to them.
    fn take(&mut self, commands: AofCommands<'_>, end: (usize, u64), replaced: Option<u32>) {
        self.checksum.update(commands.as_bytes());
        self.has_unsealed_writes |= !self.is_in_history && commands.bytes() > 0;
        let Some(annotation) = commands.annotation() else { return };

        let line = [annotation, b"\r\n"].concat();
        if let Some(position) = annotations::parse(annotation) {
            self.is_in_history = position.is_some();
        } else if self.checksum.accepts_seal(&line, replaced) {
            self.verified = end;
            self.wrong_seal = None;
            self.has_unsealed_writes = false;
        } else if resembles_seal(&line) {
            self.wrong_seal.get_or_insert(end);
        }
        self.checksum.update(&line);
    }
}

impl Verifier {
    pub fn new(files: &AofFiles, parts: Vec<PartFile>) -> Verifier {
        Verifier {
            parts,
            has_checksums: files.has_checksums(),
            base_checksums: files.manifest().base_checksums(),
            index: 0,
            stage: Stage::Unopened,
            checksum: Checksum::default(),
            earlier: Vec::new(),
            search: SealSearch::default(),
        }
    }

    /// The part that is being read.
    pub fn part(&self) -> &PartFile {
        &self.parts[self.index]
    }

    /// The checksum of all parts, once there is a verdict.
    pub fn into_checksum(self) -> Checksum {
        self.checksum
    }

    /// Does a bounded amount of work. Returns the verdict once it is known.
    pub fn step(&mut self) -> io::Result<Option<Verdict>> {
        let is_last = self.index + 1 == self.parts.len();
        match &mut self.stage {
            Stage::Unopened => {
                let file = File::open(&self.parts[self.index].path)?;
                let bytes = file.bytes_now()?;
                self.parts[self.index].bytes = bytes;
                self.stage = Stage::Summing(file.take(bytes));
                self.checksum.begin_part();
                self.earlier.push(self.checksum.earlier());
            }
            Stage::Summing(file) if file.limit() > 0 => self.checksum.read_slice(file)?,
            Stage::Summing(_) if is_last => return self.end_first_pass(),
            Stage::Summing(_) => {
                self.index += 1;
                self.stage = Stage::Unopened;
            }
            Stage::Searching(reader) => {
                let start = reader.position();
                let replaced = self.base_checksums.map(|checksums| checksums.replaced);
                match reader.next_commands(BATCH_COMMANDS) {
                    Ok(commands) if commands.is_end() => return self.search_part(self.index + 1),
                    Ok(commands) => {
                        let line_bytes = commands.annotation().map_or(0, |line| line.len() + 2);
                        let end = start + (commands.bytes() + line_bytes) as u64;
                        let replaced = if self.index == 1 { replaced } else { None };
                        self.search.take(commands, (self.index, end), replaced);
                    }
                    Err(ReadError::Io(error)) => return Err(error),
                    Err(ReadError::Format { wrong, .. }) => {
                        return self.judge_tail(Some(wrong)).map(Some);
                    }
                }
            }
        }
        Ok(None)
    }

    fn end_first_pass(&mut self) -> io::Result<Option<Verdict>> {
        if self.checksum.is_sealed() {
            return Ok(Some(Verdict::Plausible));
        }

        let after_base = self.earlier.get(1).copied().unwrap_or(self.checksum.value());
        if self.base_checksums.is_some_and(|checksums| checksums.base != after_base) {
            return Ok(Some(Verdict::Mismatch { part: 0, at: 0 }));
        }

        // Earlier releases wrote seals, but no checksum in the manifest.
        let first = usize::from(self.parts[0].is_base);
        if first > self.last_with_data() || !(self.has_checksums || self.ends_like_seal()?) {
            return Ok(Some(Verdict::Plausible));
        }
        self.search_part(first)
    }

    /// Begins to search the part `index`. Returns the verdict if no data is left.
    fn search_part(&mut self, index: usize) -> io::Result<Option<Verdict>> {
        if index > self.last_with_data() {
            return self.judge_tail(None).map(Some);
        }

        self.index = index;
        self.stage = Stage::Searching(CommandReader::new(File::open(&self.part().path)?, 0));
        self.search.checksum = Checksum::after(self.earlier[index]);
        self.search.is_in_history = false;
        self.search.has_unsealed_writes = false;
        Ok(None)
    }

    /// Decides what has happened after the last correct seal. `wrong_byte` is the position of a
    /// format error in the current part.
    fn judge_tail(&self, wrong_byte: Option<u64>) -> io::Result<Verdict> {
        let SealSearch { verified, wrong_seal, is_in_history, has_unsealed_writes, .. } =
            self.search;
        let PartFile { path, bytes, .. } = self.part();
        let mismatch = Verdict::Mismatch { part: verified.0, at: verified.1 };
        let at = if verified.0 == self.index { verified.1 } else { 0 };

        // A crash can only damage the last part, and only where it was not fsynced.
        let is_last = self.index == self.last_with_data();
        let file = File::open(path)?;
        let is_unsynced = |at| is_last && !synced_length::covers(&file, at);

        if let Some((part, end)) = wrong_seal {
            let is_zeroed =
                part == self.index && is_unsynced(at) && has_zeroed_block(path, at, end)?;
            return Ok(if is_zeroed { Verdict::ZeroedTail { at } } else { mismatch });
        }

        // A corrupt length makes the rest of a file look like one incomplete command. But unlike a
        // torn write, that rest ends with a seal.
        if let Some(wrong) = wrong_byte
            && self.ends_like_seal()?
            && !(is_unsynced(wrong) && is_in_lost_block(path, wrong)?)
        {
            return Ok(mismatch);
        }

        let lacks_seal = is_last && at < *bytes && is_in_history && !has_unsealed_writes;
        Ok(if lacks_seal { Verdict::UnsealedTail { at } } else { Verdict::Plausible })
    }

    fn last_with_data(&self) -> usize {
        self.parts.iter().rposition(|part| part.bytes > 0).unwrap_or(0)
    }

    /// Whether the last bytes of the AOF are a seal, which may be wrong or corrupt.
    fn ends_like_seal(&self) -> io::Result<bool> {
        let part = &self.parts[self.last_with_data()];
        let Some(at) = part.bytes.checked_sub(SEAL_BYTES) else { return Ok(false) };
        let mut line = [0; SEAL_BYTES as usize];
        File::open(&part.path)?.read_exact_at(&mut line, at)?;
        Ok(resembles_seal(&line))
    }
}

/// Whether the write that begins at byte `at`, after the last correct seal, has certainly never
/// reached the disk as a whole. Neither it nor a later write can then have been acknowledged.
///
/// Flipped bits can make a complete write look torn, but they leave its seal recognizable. The
/// search ignores the boundaries of commands, because those may be corrupt too.
pub fn is_unfinished_write(path: &Path, at: u64) -> io::Result<bool> {
    let mut file = File::open(path)?;
    if synced_length::covers(&file, at) {
        return Ok(false);
    }

    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(at))?;
    (&file).take(CHUNK_BYTES).read_to_end(&mut bytes)?;
    if bytes.starts_with(&UNWRITTEN_START) {
        return Ok(true);
    }

    while !bytes.windows(SEAL_BYTES as usize).any(resembles_seal) {
        // A seal may span two chunks.
        bytes.drain(..bytes.len().saturating_sub(SEAL_BYTES as usize));
        if (&file).take(CHUNK_BYTES).read_to_end(&mut bytes)? == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the invalid byte at `at` lies in a block that a power loss has left unwritten. Such a
/// block contains only zeros from `at` to its end, although an earlier write may have filled its
/// start and later blocks may contain data.
pub fn is_in_lost_block(path: &Path, at: u64) -> io::Result<bool> {
    let mut file = File::open(path)?;
    let mut rest = Vec::new();
    file.seek(SeekFrom::Start(at))?;
    (&file).take(BLOCK_BYTES - at % BLOCK_BYTES).read_to_end(&mut rest)?;
    Ok(!rest.is_empty() && rest.iter().all(|&byte| byte == 0))
}

/// Whether a whole block between the bytes `start` and `end` contains only zeros. Inside a value,
/// such a block causes no format error.
fn has_zeroed_block(path: &Path, start: u64, end: u64) -> io::Result<bool> {
    let first = start.div_ceil(BLOCK_BYTES);
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(first * BLOCK_BYTES))?;

    let mut file = BufReader::new(file);
    let mut block = [0; BLOCK_BYTES as usize];
    for _ in first..end / BLOCK_BYTES {
        file.read_exact(&mut block)?;
        if block.iter().all(|&byte| byte == 0) {
            return Ok(true);
        }
    }
    Ok(false)
}
