//! One Bloom filter of a fixed size. Its bits lie in pages, which a snapshot shares. A page gets
//! its memory with its first bit, so a huge layer is made without a pause.

use std::f64::consts::LN_2;

use base::alloc::{Mover, size_class};
use base::hash::murmur64a;
use storage::data::shareable::Shareable;

pub const PAGE_BYTES: usize = 32 * 1024;
/// Enough for the smallest error rate.
const HASHES_MAX: u32 = 1100;
/// With the digits that give the same `bits_per_item` as in Redis's files.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The two numbers from which all bits of an item follow.
#[derive(Clone, Copy, Debug)]
pub struct Hash(u64, u64);

impl Hash {
    pub fn of(item: &[u8]) -> Hash {
        let first = murmur64a(item, 0xc6a4_a793_5bd1_e995);
        Hash(first, murmur64a(item, first))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub capacity: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub hashes: u32,
    pub bits: u64,
    /// If this is not 0, only 2 to this power of the bits are used. Old filters have that.
    pub power: u8,
    pub bytes: u64,
}

impl Shape {
    pub fn new(capacity: u64, error_rate: f64) -> Option<Shape> {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let bits =
            ((capacity as f64 * bits_per_item) as u64).max(1).checked_next_multiple_of(64)?;
        let hashes = (LN_2 * bits_per_item).ceil() as u32;
        Some(Shape { capacity, error_rate, bits_per_item, hashes, bits, power: 0, bytes: bits / 8 })
    }

    fn used_bits(self) -> u64 {
        if self.power == 0 { self.bits } else { 1u64.unbounded_shl(self.power.into()) }
    }

    /// For each bit of an item: its page, its byte there, and its mask.
    fn places(self, Hash(first, step): Hash) -> impl Iterator<Item = (usize, usize, u8)> {
        (0..self.hashes.into()).map(move |n| {
            let bit = (first.wrapping_add(step.wrapping_mul(n)) % self.used_bits()) as usize;
            (bit / 8 / PAGE_BYTES, bit / 8 % PAGE_BYTES, 1 << (bit % 8))
        })
    }

    fn page_bytes(self, page: usize) -> usize {
        PAGE_BYTES.min(self.bytes as usize - page * PAGE_BYTES)
    }
}

#[derive(Clone, Debug)]
pub struct Layer {
    pub shape: Shape,
    pub items: u64,
    /// An empty page stands for zeros.
    pages: Vec<Shareable<Box<[u8]>>>,
}

impl Layer {
    /// Returns `None` for an impossible shape. The caller limits its bytes.
    pub fn new(shape: Shape) -> Option<Layer> {
        let is_valid = (1..=shape.bytes * 8).contains(&shape.used_bits())
            && (1..=HASHES_MAX).contains(&shape.hashes)
            && shape.capacity > 0
            && (0.0..1.0).contains(&shape.error_rate);
        let pages = (shape.bytes as usize).div_ceil(PAGE_BYTES);
        is_valid.then(|| Layer { shape, items: 0, pages: vec![Shareable::default(); pages] })
    }

    pub fn contains(&self, hash: Hash) -> bool {
        self.shape.places(hash).all(|(page, byte, mask)| self.page(page)[byte] & mask != 0)
    }

    pub fn add(&mut self, hash: Hash) {
        self.shape.places(hash).for_each(|(page, byte, mask)| self.page_mut(page)[byte] |= mask);
        self.items += 1;
    }

    fn page(&self, index: usize) -> &[u8] {
        let page = &self.pages[index];
        if page.is_empty() { &ZEROS[..self.shape.page_bytes(index)] } else { page }
    }

    fn page_mut(&mut self, index: usize) -> &mut [u8] {
        let page = self.pages[index].edit();
        if page.is_empty() {
            *page = vec![0; self.shape.page_bytes(index)].into();
        }
        page
    }

    /// The bytes from `offset` on, page by page.
    pub fn read(&self, offset: usize) -> impl Iterator<Item = &[u8]> {
        let pages = offset / PAGE_BYTES..self.pages.len();
        pages.map(move |index| &self.page(index)[offset.saturating_sub(index * PAGE_BYTES)..])
    }

    /// The bytes must end within the layer.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (page, at) = (offset / PAGE_BYTES, offset % PAGE_BYTES);
            let (piece, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - at));
            if !self.page(page)[at..].starts_with(piece) {
                self.page_mut(page)[at..at + piece.len()].copy_from_slice(piece);
            }
            (offset, bytes) = (offset + piece.len(), rest);
        }
    }

    /// Counts empty pages, too, because a few items touch all pages.
    pub fn heap_bytes(&self) -> usize {
        let last = self.pages.len() - 1;
        let bits = last * PAGE_BYTES + size_class(self.shape.page_bytes(last));
        size_of::<Layer>() + size_of_val(&self.pages[..]) + bits
    }

    pub fn share(&mut self) -> Layer {
        Layer { pages: self.pages.iter_mut().map(Shareable::share).collect(), ..*self }
    }

    /// Full pages are too big for the slabs of the allocator, so they leave no gaps.
    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.pages);
        if let Some(page) = self.pages.last_mut().and_then(Shareable::edit_alone) {
            mover.bytes(page);
        }
    }
}
