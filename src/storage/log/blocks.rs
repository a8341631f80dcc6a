//! In-memory storage for the log: a sequence of immutable, sealed blocks followed by one open
//! block.
//!
//! Offsets count from the first byte ever written, and a block may end in the middle of a command.
//! Each reader tracks its own offset; the caller releases blocks once all readers are past them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Weak;

use base::alloc::usable_size;
use base::resp::{Blob, blob_bytes};
use bytes::Bytes;

use super::{AofOnlyChange, AofPiece};

/// The size of a block. A block is larger if a single command, transaction or script needs more.
const BLOCK_BYTES: usize = 64 * 1024;
/// The smallest block size. Memory is freed in whole blocks, so a small backlog needs small ones.
const BLOCK_BYTES_MIN: usize = 16 * 1024;

/// The minimum number of bytes to free from the start of a block. Freeing them moves the rest of
/// the block, which is not worthwhile for fewer bytes.
const FREED_BYTES_MIN: u64 = BLOCK_BYTES as u64 / 4;

/// The bytes of the log that are in memory. The methods of [`super::Log`] describe the readers.
#[derive(Debug)]
pub(super) struct Blocks {
    /// Full blocks, oldest first. There are no gaps and no empty blocks.
    blocks: VecDeque<Block>,
    /// The sum of `Block::memory`.
    blocks_memory: usize,
    /// The newest bytes, after all full blocks.
    open: Vec<u8>,
    /// The offset of the first byte of `open`.
    open_start: u64,
    /// The ranges to exclude from the AOF, since the last call of [`Blocks::share`]. `None` if the
    /// AOF is off.
    replicas_only: Option<Vec<Range<u64>>>,
    /// The changes that only the AOF gets, since the last call of [`Blocks::drain_for_aof`].
    aof_only: VecDeque<AofOnlyChange>,
    /// The length of a full block.
    block_bytes: usize,
}

/// A sealed block, which readers can share without copying.
#[derive(Debug)]
struct Block {
    /// The log offset of the first byte.
    start: u64,
    bytes: Bytes,
    /// The allocated memory in bytes, including unused capacity.
    memory: usize,
    /// Set if the block shares the memory of a huge command argument.
    blob: Option<Weak<Vec<u8>>>,
}

/// Lets [`Bytes`] own a blob, the reference-counted buffer of a huge argument.
struct BlobOwner(Blob);

impl AsRef<[u8]> for BlobOwner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Block {
    fn new(start: u64, bytes: Vec<u8>) -> Block {
        /// `Bytes` allocates this much for its reference count.
        const SHARING_BYTES: usize = 24;
        let memory = usable_size(bytes.capacity()) + SHARING_BYTES;
        Block { start, memory, bytes: bytes.into(), blob: None }
    }

    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Blocks {
    /// Creates an empty log. Its first byte will have the offset `offset`.
    pub fn new(offset: u64) -> Blocks {
        Blocks {
            blocks: VecDeque::new(),
            blocks_memory: 0,
            open: Vec::new(),
            open_start: offset,
            replicas_only: None,
            aof_only: VecDeque::new(),
            block_bytes: BLOCK_BYTES,
        }
    }

    pub fn start(&self) -> u64 {
        self.blocks.front().map_or(self.open_start, |block| block.start)
    }

    pub fn memory(&self) -> u64 {
        let deque_bytes = self.blocks.capacity() * size_of::<Block>();
        (self.blocks_memory + deque_bytes + self.open.capacity()) as u64
    }

    pub fn shared_memory(&self) -> u64 {
        let is_shared =
            |block: &&Block| block.blob.as_ref().is_some_and(|blob| blob.strong_count() > 1);
        self.blocks.iter().filter(is_shared).map(|block| block.memory as u64).sum()
    }

    #[inline]
    pub fn end(&self) -> u64 {
        self.open_start + self.open.len() as u64
    }

    /// Appends `bytes` and leaves the vector empty. Long input becomes a block without being
    /// copied.
    pub fn append(&mut self, bytes: &mut Vec<u8>) {
        if bytes.len() >= self.block_bytes {
            self.seal();
            self.push_block(Block::new(self.open_start, std::mem::take(bytes)));
        } else {
            self.append_short(bytes);
            bytes.clear();
        }
    }

    /// Appends a blob that is not empty, without a copy.
    pub fn append_blob(&mut self, blob: Blob) {
        // The open block is sealed early, so release its spare capacity.
        self.open.shrink_to_fit();
        self.seal();

        let start = self.open_start;
        let memory = blob_bytes(&blob);
        let weak = Blob::downgrade(&blob);
        let bytes = Bytes::from_owner(BlobOwner(blob));
        self.push_block(Block { start, bytes, memory, blob: Some(weak) });
    }

    /// Appends input that is shorter than a block.
    #[inline]
    pub fn append_short(&mut self, bytes: &[u8]) {
        if !self.append_if_room(bytes) {
            self.seal();
            self.open.reserve_exact(self.block_bytes);
            self.open.extend_from_slice(bytes);
        }
    }

    /// Appends `bytes` if they fit into the open block. Returns whether they fit.
    #[inline]
    pub fn append_if_room(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= self.open.capacity() - self.open.len();
        if fits {
            self.open.extend_from_slice(bytes);
        }
        fits
    }

    pub fn set_block_bytes(&mut self, bytes: u64) {
        self.block_bytes = bytes.clamp(BLOCK_BYTES_MIN as u64, BLOCK_BYTES as u64) as usize;
    }

    /// Sets whether the AOF reads the log. If so, the ranges that only replicas get are tracked.
    pub fn set_aof_enabled(&mut self, is_aof_enabled: bool) {
        self.replicas_only = if is_aof_enabled { Some(Vec::new()) } else { None };
    }

    #[inline]
    pub fn is_aof_enabled(&self) -> bool {
        self.replicas_only.is_some()
    }

    /// Marks a range that the AOF must skip. Ranges must be passed in ascending order.
    pub fn exclude_from_aof(&mut self, range: Range<u64>) {
        let Some(replicas_only) = &mut self.replicas_only else { return };
        match replicas_only.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => replicas_only.push(range),
        }
    }

    /// Adds a change that only the AOF gets. Offsets must be ascending.
    pub fn add_aof_only(&mut self, change: AofOnlyChange) {
        self.aof_only.push_back(change);
    }

    pub fn has_aof_only(&self) -> bool {
        !self.aof_only.is_empty()
    }

    /// Moves the open bytes to a full block.
    #[cold]
    fn seal(&mut self) {
        if !self.open.is_empty() {
            let bytes = std::mem::take(&mut self.open);
            self.push_block(Block::new(self.open_start, bytes));
        }
    }

    /// Closes the open block if the bytes from `offset` on fill more than half of it. Then
    /// [`Blocks::share`] need not copy these bytes. The rest of the block's memory stays unused.
    pub fn seal_early(&mut self, offset: u64) {
        if self.end() - offset.max(self.open_start) > self.block_bytes as u64 / 2 {
            self.seal();
        }
    }

    fn push_block(&mut self, block: Block) {
        self.blocks_memory += block.memory;
        self.open_start = block.end();
        self.blocks.push_back(block);
    }

    /// Returns the bytes from `offset` to the end of its block.
    pub fn read(&self, offset: u64) -> &[u8] {
        match self.block_at(offset) {
            Some(index) => {
                let block = &self.blocks[index];
                &block.bytes[(offset - block.start) as usize..]
            }
            None => self.open.get((offset - self.open_start) as usize..).unwrap_or_default(),
        }
    }

    /// Returns the sealed blocks from `offset` on, without copying them.
    pub fn sealed(&self, offset: u64) -> impl Iterator<Item = Bytes> {
        let first = self.block_at(offset).unwrap_or(self.blocks.len());
        let blocks = self.blocks.range(first..);
        blocks.map(move |block| block.bytes.slice(offset.saturating_sub(block.start) as usize..))
    }

    /// Like [`Blocks::share`], but interleaves the AOF-only changes at their offsets.
    pub fn drain_for_aof(&mut self, offset: u64, mut take: impl FnMut(AofPiece)) {
        let mut changes = std::mem::take(&mut self.aof_only);
        self.share(offset, |mut at, mut bytes| {
            while changes.front().is_some_and(|change| change.at < at + bytes.len() as u64)
                && let Some(change) = changes.pop_front()
            {
                let before = bytes.split_to(change.at.saturating_sub(at) as usize);
                let length = before.len() as u64;
                take(AofPiece::Logged { at, bytes: before });
                take(AofPiece::AofOnly(change));
                at += length;
            }
            take(AofPiece::Logged { at, bytes });
        });

        for change in changes {
            take(AofPiece::AofOnly(change));
        }
    }

    /// Passes the bytes from `offset` on to `take`, together with their offsets, and skips the
    /// ranges that only replicas get. Sealed blocks are shared; bytes of the open block are copied.
    pub fn share(&mut self, offset: u64, mut take: impl FnMut(u64, Bytes)) {
        let replicas_only = self.replicas_only.as_mut().map(std::mem::take).unwrap_or_default();
        let mut from = offset;
        for range in replicas_only {
            self.share_range(from..range.start, &mut take);
            from = range.end;
        }
        self.share_range(from..self.end(), &mut take);
    }

    /// Passes one range of the log to `take`, block by block.
    pub fn share_range(&self, range: Range<u64>, take: &mut impl FnMut(u64, Bytes)) {
        let mut offset = range.start;
        while offset < range.end {
            let bytes = match self.block_at(offset) {
                Some(index) => {
                    let block = &self.blocks[index];
                    let end = (range.end.min(block.end()) - block.start) as usize;
                    block.bytes.slice((offset - block.start) as usize..end)
                }
                None => {
                    let rest = self.read(offset);
                    let length = rest.len().min((range.end - offset) as usize);
                    Bytes::copy_from_slice(&rest[..length])
                }
            };
            let length = bytes.len() as u64;
            take(offset, bytes);
            offset += length;
        }
    }

    /// The index of the full block that contains `offset`.
    fn block_at(&self, offset: u64) -> Option<usize> {
        if offset < self.open_start {
            Some(self.blocks.partition_point(|block| block.end() <= offset))
        } else {
            None
        }
    }

    /// Frees the bytes before `offset`, as far as that is cheap.
    #[inline] // called in every event-loop iteration, and most nodes have nothing in their log
    pub fn release(&mut self, offset: u64) {
        if !self.blocks.is_empty() || !self.open.is_empty() {
            self.release_bytes(offset);
        }
    }

    fn release_bytes(&mut self, offset: u64) {
        while let Some(block) = self.blocks.front().filter(|block| block.end() <= offset) {
            self.blocks_memory -= block.memory;
            self.blocks.pop_front();
        }

        if self.blocks.is_empty() && offset >= self.end() {
            self.open_start = self.end();
            self.open.clear();
        } else if offset >= self.open_start + FREED_BYTES_MIN {
            // The readers need only the end of the open block.
            drop(self.open.drain(..(offset - self.open_start) as usize));
            self.open_start = offset;
        }

        self.shorten_first_block(offset);
    }

    /// Frees the bytes before `offset` in the first sealed block. This matters because a long
    /// transaction is a single block, which can be much larger than the backlog.
    ///
    /// The rest of the block has to be copied, so this is only done if the freed part is large and
    /// at least as long as the log after `offset`.
    fn shorten_first_block(&mut self, offset: u64) {
        let needed = self.end().saturating_sub(offset);
        let Some(block) = self.blocks.front_mut() else { return };
        let unneeded = offset.saturating_sub(block.start);
        if unneeded >= needed.max(FREED_BYTES_MIN) {
            self.blocks_memory -= block.memory;
            *block = Block::new(offset, block.bytes[unneeded as usize..].to_vec());
            self.blocks_memory += block.memory;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_all(log: &Blocks, from: u64) -> Vec<u8> {
        let mut found = Vec::new();
        while from + (found.len() as u64) < log.end() {
            found.extend_from_slice(log.read(from + found.len() as u64));
        }
        found
    }

    #[test]
    fn the_unused_capacity_of_blocks_counts_as_memory() {
        let mut log = Blocks::new(0);
        for _ in 0..10 {
            log.append(&mut vec![0; BLOCK_BYTES / 2 + 1]);
        }
        assert!(log.memory() >= 10 * BLOCK_BYTES as u64);
        log.release(log.end());
        assert!(log.memory() < 2 * BLOCK_BYTES as u64);
    }

    #[test]
    fn blocks_that_all_readers_have_read_are_freed() {
        let mut log = Blocks::new(10);
        log.append(&mut vec![1; 100]);
        log.append(&mut vec![2; BLOCK_BYTES]);
        log.append(&mut vec![3; 100]);
        log.release(109);
        assert_eq!(log.start(), 10);
        log.release(log.end());
        assert_eq!((log.start(), log.end()), (BLOCK_BYTES as u64 + 210, BLOCK_BYTES as u64 + 210));
        assert!(log.blocks.is_empty() && log.open.is_empty());
    }

    #[test]
    fn a_long_block_is_freed_up_to_the_needed_bytes() {
        let mut log = Blocks::new(10);
        log.append(&mut vec![1; 10 * BLOCK_BYTES]);
        log.append(&mut vec![2; 50]);
        let needed = log.end() - 100;
        log.release(needed);
        assert_eq!(log.start(), needed);
        assert!(log.memory() <= 2 * BLOCK_BYTES as u64);
        assert_eq!(read_all(&log, needed), [vec![1; 50], vec![2; 50]].concat());
    }

    #[test]
    fn the_file_leaves_out_what_only_replicas_get() {
        let mut log = Blocks::new(5);
        log.set_aof_enabled(true);
        log.append(&mut b"abcdefgh".to_vec());
        log.exclude_from_aof(6..7);
        log.exclude_from_aof(7..9);
        log.exclude_from_aof(12..13);
        let mut filed = Vec::new();
        log.share(5, |_, bytes| filed.extend_from_slice(&bytes));
        assert_eq!(filed, b"aefg");
        assert_eq!(read_all(&log, 5), b"abcdefgh");
        log.append(&mut b"ij".to_vec());
        log.share(13, |_, bytes| filed.extend_from_slice(&bytes));
        assert_eq!(filed, b"aefgij");
    }

    fn some_length() -> impl Strategy<Value = usize> {
        prop_oneof![0..200usize, Just(BLOCK_BYTES - 1), BLOCK_BYTES..2 * BLOCK_BYTES]
    }

    proptest! {
        #[test]
        fn readers_get_the_appended_bytes(
            lengths in prop::collection::vec(some_length(), 1..20),
            released in any::<prop::sample::Index>(),
            from in any::<prop::sample::Index>(),
        ) {
            let mut log = Blocks::new(7);
            let mut model = Vec::new();
            for (index, length) in lengths.into_iter().enumerate() {
                let mut bytes = vec![index as u8; length];
                model.extend_from_slice(&bytes);
                log.append(&mut bytes);
                prop_assert!(bytes.is_empty());
            }
            prop_assert_eq!(log.end(), 7 + model.len() as u64);
            let released = released.index(model.len() + 1);
            log.release(7 + released as u64);
            prop_assert!(log.start() <= 7 + released as u64);
            let from = released + from.index(model.len() + 1 - released);
            let offset = 7 + from as u64;
            prop_assert_eq!(read_all(&log, offset), &model[from..]);
            let mut shared = Vec::new();
            log.share(offset, |_, bytes| shared.extend_from_slice(&bytes));
            prop_assert_eq!(shared, &model[from..]);
            let log = crate::log::Log { blocks: log, ..Default::default() };
            let mut slices = [&[][..]; 64];
            let count = log.slices(offset, &mut slices);
            prop_assert_eq!(slices[..count].concat(), &model[from..]);
        }
    }
}
