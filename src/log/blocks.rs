//! The bytes of the log, in blocks. A full block never changes. The offset of a byte counts from
//! the first byte ever written. Each reader keeps its own offset. The caller releases a block after
//! all readers have read it.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::OwnChange;
use crate::base::alloc::usable_size;

/// The size of a block. A block is larger if a single unit needs more.
const BLOCK_BYTES: usize = 64 * 1024;
/// The smallest size of a block. A small backlog has small blocks, because memory is freed in whole
/// blocks.
const BLOCK_BYTES_MIN: usize = 16 * 1024;

/// The minimum number of bytes to free from the start of a block. Freeing them moves the rest of
/// the block, which is not worthwhile for fewer bytes.
const FREED_BYTES_MIN: u64 = BLOCK_BYTES as u64 / 4;

/// The bytes from [`Log::start`] to [`Log::end`].
#[derive(Debug)]
pub struct Log {
    /// Full blocks, oldest first. There are no gaps and no empty blocks.
    blocks: VecDeque<Block>,
    /// The sum of `Block::memory`.
    blocks_memory: usize,
    /// The newest bytes, after all full blocks.
    open: Vec<u8>,
    /// The offset of the first byte of `open`.
    open_start: u64,
    /// Ranges that only replicas get, since the last call of [`Log::share`]. `None` if there is no
    /// append-only file.
    unfiled: Option<Vec<Range<u64>>>,
    /// Changes that only the append-only file gets, since the last call of [`Log::take_own`].
    own: Vec<OwnChange>,
    /// The length of a full block.
    block_bytes: usize,
}

impl Default for Log {
    fn default() -> Self {
        Log {
            blocks: VecDeque::new(),
            blocks_memory: 0,
            open: Vec::new(),
            open_start: 0,
            unfiled: None,
            own: Vec::new(),
            block_bytes: BLOCK_BYTES,
        }
    }
}

#[derive(Debug)]
struct Block {
    start: u64,
    bytes: Bytes,
    /// The allocated memory in bytes, including unused capacity.
    memory: usize,
}

impl Block {
    fn new(start: u64, bytes: Vec<u8>) -> Block {
        /// `Bytes` allocates this much for its reference count.
        const SHARING_BYTES: usize = 24;
        Block { start, memory: usable_size(bytes.capacity()) + SHARING_BYTES, bytes: bytes.into() }
    }

    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Log {
    /// Creates an empty log. Its first byte will have the offset `offset`.
    pub fn new(offset: u64) -> Log {
        Log { open_start: offset, ..Log::default() }
    }

    /// The offset of the oldest byte in memory.
    pub fn start(&self) -> u64 {
        self.blocks.front().map_or(self.open_start, |block| block.start)
    }

    /// Memory of the log in bytes.
    pub fn memory(&self) -> u64 {
        let list = self.blocks.capacity() * size_of::<Block>();
        (self.blocks_memory + list + self.open.capacity()) as u64
    }

    /// The offset of the next byte.
    #[inline]
    pub fn end(&self) -> u64 {
        self.open_start + self.open.len() as u64
    }

    /// Appends `bytes` and empties the vector. Long input becomes a block without a copy.
    pub fn append(&mut self, bytes: &mut Vec<u8>) {
        if bytes.len() >= self.block_bytes {
            self.seal();
            self.push_block(std::mem::take(bytes));
        } else {
            self.append_short(bytes);
            bytes.clear();
        }
    }

    /// Appends input that is shorter than a block.
    #[inline]
    pub(super) fn append_short(&mut self, bytes: &[u8]) {
        if !self.append_if_room(bytes) {
            self.seal();
            self.open.reserve_exact(self.block_bytes);
            self.open.extend_from_slice(bytes);
        }
    }

    /// Appends `bytes` if they fit into the open block. Returns whether they fit.
    #[inline]
    pub(super) fn append_if_room(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= self.open.capacity() - self.open.len();
        if fits {
            self.open.extend_from_slice(bytes);
        }
        fits
    }

    /// Sets the length of later blocks, within limits. Memory is freed in whole blocks.
    pub fn set_block_bytes(&mut self, bytes: u64) {
        self.block_bytes = bytes.clamp(BLOCK_BYTES_MIN as u64, BLOCK_BYTES as u64) as usize;
    }

    /// Sets whether an append-only file reads the log. If so, the log notes the ranges that only
    /// replicas get.
    pub fn set_filed(&mut self, is_filed: bool) {
        self.unfiled = is_filed.then(Vec::new);
    }

    /// Notes a range that the append-only file leaves out. Call this with ranges in ascending
    /// order.
    pub(super) fn leave_out(&mut self, range: Range<u64>) {
        let Some(unfiled) = &mut self.unfiled else { return };
        match unfiled.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => unfiled.push(range),
        }
    }

    /// Adds a change that only the append-only file gets. Call this with ascending offsets.
    pub(super) fn add_own(&mut self, change: OwnChange) {
        self.own.push(change);
    }

    /// Whether there are changes that only the append-only file gets.
    pub fn has_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// Removes and returns the changes that only the append-only file gets.
    pub(super) fn take_own(&mut self) -> Vec<OwnChange> {
        std::mem::take(&mut self.own)
    }

    /// Moves the open bytes to a full block.
    #[cold]
    fn seal(&mut self) {
        if !self.open.is_empty() {
            let bytes = std::mem::take(&mut self.open);
            self.push_block(bytes);
        }
    }

    /// Closes the open block if the bytes from `offset` on fill more than half of it. Then
    /// [`Log::share`] need not copy these bytes. The rest of the block's memory stays unused.
    pub(super) fn seal_early(&mut self, offset: u64) {
        if self.end() - offset.max(self.open_start) > self.block_bytes as u64 / 2 {
            self.seal();
        }
    }

    fn push_block(&mut self, bytes: Vec<u8>) {
        let block = Block::new(self.open_start, bytes);
        self.blocks_memory += block.memory;
        self.open_start = block.end();
        self.blocks.push_back(block);
    }

    /// Returns bytes from `offset` to the end of their block, or nothing at the end of the log.
    /// `offset` must not be before the start.
    pub fn read(&self, offset: u64) -> &[u8] {
        match self.block_at(offset) {
            Some(index) => {
                let block = &self.blocks[index];
                &block.bytes[(offset - block.start) as usize..]
            }
            None => self.open.get((offset - self.open_start) as usize..).unwrap_or_default(),
        }
    }

    /// Fills `out` with the bytes from `offset` on, in order. Returns the number of filled slices.
    /// `offset` must not lie before the start.
    pub fn slices<'a>(&'a self, offset: u64, out: &mut [&'a [u8]]) -> usize {
        let (mut offset, mut filled) = (offset, 0);
        for slot in out {
            *slot = self.read(offset);
            if slot.is_empty() {
                break;
            }
            offset += slot.len() as u64;
            filled += 1;
        }
        filled
    }

    /// Gives the full blocks from `offset` on to `take`. `offset` must not be before the start.
    pub fn share_blocks(&self, offset: u64, mut take: impl FnMut(Bytes)) {
        let mut offset = offset;
        if let Some(first) = self.block_at(offset) {
            for block in self.blocks.range(first..) {
                take(block.bytes.slice((offset - block.start) as usize..));
                offset = block.end();
            }
        }
    }

    /// Gives the bytes from `offset` on to `take`, with their offsets, for the append-only file.
    /// Leaves out what only replicas get. Full blocks are shared, open bytes are copied. `offset`
    /// must not be before the start.
    pub fn share(&mut self, offset: u64, mut take: impl FnMut(u64, Bytes)) {
        let unfiled = self.unfiled.as_mut().map(std::mem::take).unwrap_or_default();
        let mut from = offset;
        for range in unfiled {
            self.share_range(from..range.start, &mut take);
            from = range.end;
        }
        self.share_range(from..self.end(), &mut take);
    }

    fn share_range(&self, range: Range<u64>, take: &mut impl FnMut(u64, Bytes)) {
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
        (offset < self.open_start)
            .then(|| self.blocks.partition_point(|block| block.end() <= offset))
    }

    /// Frees the blocks whose bytes are all before `offset`.
    pub fn release(&mut self, offset: u64) {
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

    /// Frees the bytes before `offset` in the first full block. This copies the rest of the block.
    /// So the freed part must be large, and at least as long as the log after `offset`. A long
    /// transaction is one block, which can be much larger than the backlog.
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

    fn read_all(log: &Log, from: u64) -> Vec<u8> {
        let mut found = Vec::new();
        while from + (found.len() as u64) < log.end() {
            found.extend_from_slice(log.read(from + found.len() as u64));
        }
        found
    }

    #[test]
    fn the_unused_capacity_of_blocks_counts_as_memory() {
        let mut log = Log::new(0);
        (0..10).for_each(|_| log.append(&mut vec![0; BLOCK_BYTES / 2 + 1]));
        assert!(log.memory() >= 10 * BLOCK_BYTES as u64);
        log.release(log.end());
        assert!(log.memory() < 2 * BLOCK_BYTES as u64);
    }

    #[test]
    fn blocks_that_all_readers_have_read_are_freed() {
        let mut log = Log::new(10);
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
        let mut log = Log::new(10);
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
        let mut log = Log::new(5);
        log.set_filed(true);
        log.append(&mut b"abcdefgh".to_vec());
        log.leave_out(6..7);
        log.leave_out(7..9);
        log.leave_out(12..13);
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
            let mut log = Log::new(7);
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
            let mut slices = [&[][..]; 64];
            let count = log.slices(offset, &mut slices);
            prop_assert_eq!(slices[..count].concat(), &model[from..]);
            let mut shared = Vec::new();
            log.share(offset, |_, bytes| shared.extend_from_slice(&bytes));
            prop_assert_eq!(shared, &model[from..]);
        }
    }
}
