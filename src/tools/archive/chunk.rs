//! The format of a chunk:
//!
//! ```text
//! "RRCHUNK1" | payload length (8 bytes, big-endian) | payload (an LZ4 block) | SHA-256 of all that
//! ```
//!
//! The payload is a line with the [`ChunkHeader`] in `base::format`, followed by encoded sections.
//! The hashes detect corruption and misplaced chunks. They do not stop anyone who can write to the
//! store, so a chunk is still parsed as untrusted input.

use base::format::{self, Error};
use base::text::hex;
use bytes::Bytes;
use change_feed::wire::{FeedItem, Section};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::timeline::Timeline;

const MAGIC: &[u8] = b"RRCHUNK1";
const HASH_BYTES: usize = 32;
/// No LZ4 block expands by more than this factor.
const EXPANSION_MAX: u64 = 255;

/// The place of a chunk in its generation, and the state of the generation after it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChunkHeader {
    pub(super) generation: u32,
    /// Counts from 0 in each generation.
    pub(super) number: u32,
    /// The hash of the previous chunk. It is empty in the first one.
    pub(super) previous_hash: String,
    /// A random number, so that the chunks of two archivers are never identical.
    pub(super) writer: u64,
    pub(super) timeline: Timeline,
    /// Whether the generation ends here, because a newer one has taken over.
    pub(super) is_final: bool,
    /// An entry for each time that the items have changed, from oldest to newest.
    pub(super) items: Vec<ArchivedItems>,
    /// The flushes in this chunk.
    pub(super) flushes: Vec<FlushEvent>,
    /// The last earlier chunk with flushes, so that a listing need not read the others.
    pub(super) previous_flush_chunk: Option<u32>,
}

/// All users, directives, function libraries and index definitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ArchivedItems {
    /// The source's Unix time just after they were fetched.
    pub(super) time_ms: u64,
    /// The kind, name and value of each.
    items: Vec<[Vec<u8>; 3]>,
}

impl ArchivedItems {
    pub(super) fn new(time_ms: u64, items: &[FeedItem]) -> ArchivedItems {
        let fields =
            |item: &FeedItem| [item.kind.name().into(), item.name.clone(), item.value.clone()];
        ArchivedItems { time_ms, items: items.iter().map(fields).collect() }
    }

    /// Returns `None` if an item has an unknown kind.
    pub(super) fn parse(&self) -> Option<Vec<FeedItem>> {
        self.items.iter().map(|[kind, name, value]| FeedItem::parse(kind, name, value)).collect()
    }
}

/// A FLUSHDB, or a FLUSHALL if there is no database. Each shard has its own event.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct FlushEvent {
    pub(super) time_ms: u64,
    pub(super) db: Option<usize>,
    pub(super) slot_count: usize,
}

/// A chunk whose checksum is correct.
pub struct Chunk {
    pub header: ChunkHeader,
    /// See [`hash_of`].
    pub(super) hash: String,
    body: Bytes,
}

impl Chunk {
    /// Returns the payload for a header and encoded sections.
    pub fn payload(header: &ChunkHeader, sections: &[u8]) -> Vec<u8> {
        [&format::encode(header), &b"\n"[..], sections].concat()
    }

    /// Returns the file that contains `payload`.
    pub fn encode(payload: &[u8]) -> Vec<u8> {
        Chunk::frame(payload.len() as u64, &lz4_flex::block::compress(payload))
    }

    /// Returns the file that contains an LZ4 block.
    pub fn frame(payload_bytes: u64, block: &[u8]) -> Vec<u8> {
        let mut file = [MAGIC, &payload_bytes.to_be_bytes(), block].concat();
        file.extend_from_slice(&Sha256::digest(&file));
        file
    }

    /// Parses a file, which may have arbitrary bytes.
    pub fn decode(file: &[u8]) -> Result<Chunk, Error> {
        let malformed =
            || Error::Invalid("The file is not a chunk that this release can read".into());
        let (content, hash) = file.split_last_chunk::<HASH_BYTES>().ok_or_else(malformed)?;
        if Sha256::digest(content)[..] != hash[..] {
            return Err(Error::Invalid("The checksum is wrong".into()));
        }

        let content = content.strip_prefix(MAGIC).ok_or_else(malformed)?;
        let (length, block) = content.split_first_chunk().ok_or_else(malformed)?;
        let length = u64::from_be_bytes(*length);
        if length > block.len() as u64 * EXPANSION_MAX {
            return Err(malformed());
        }
        let payload =
            lz4_flex::block::decompress(block, length as usize).map_err(|_| malformed())?;

        let line_end = payload.iter().position(|&byte| byte == b'\n').ok_or_else(malformed)?;
        let header = format::decode(&payload[..line_end])?;
        Ok(Chunk { header, hash: hash_of(file), body: Bytes::from(payload).slice(line_end + 1..) })
    }

    /// Removes and returns the next section.
    pub fn next_section(&mut self) -> Result<Option<Section>, Error> {
        if self.body.is_empty() { Ok(None) } else { Section::decode(&mut self.body).map(Some) }
    }
}

/// The SHA-256 at the end of an encoded chunk, in hexadecimal.
pub(super) fn hash_of(file: &[u8]) -> String {
    hex(&file[file.len() - HASH_BYTES..])
}
