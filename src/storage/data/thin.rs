//! Pointer-sized containers for the contents of values: a length-prefixed byte buffer
//! ([`ThinBytes`]), a box ([`ThinBox`]), and a union of two such types ([`ThinEither`]).
//!
//! The union needs no discriminant, because the first 32-bit word of each allocation carries a tag,
//! called its mark, that identifies the type. No code outside this module may write that word.
//!
//! Used by listpacks and intsets, and by values that start as a listpack or an intset.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::ptr::{self, NonNull};

use base::alloc::{Mover, size_class, usable_size};

use super::intset::Intset;
use super::listpack::Listpack;

/// The size of the first word in bytes.
pub const WORD: usize = size_of::<u32>();
const ALIGN: usize = 8;
/// Up to this length in bytes, the size class is computed directly. For longer allocations it is
/// queried from the allocator.
const SMALL_MAX: usize = 8192;

/// The mark in the first word of a listpack. It is 0, because Redis's format requires the plain
/// length in this word.
pub const LISTPACK_MARK: u32 = 0;
/// The mark in the first word of an intset.
pub const INTSET_MARK: u32 = 0b10 << 30;
/// The mark in the first word of a [`ThinBox`].
const BOX_MARK: u32 = 0b11 << 30;

/// Returns the bits of the first word that contain the mark. The other bits contain the length.
const fn mark_mask(mark: u32) -> u32 {
    if mark >> 31 == 0 { 1 << 31 } else { 0b11 << 30 }
}

/// A type that consists of one pointer. The first word of the allocation identifies the type.
///
/// # Safety
/// A value of the type must consist of one non-null pointer to an aligned and initialised `u32` in
/// little-endian order. As long as the value exists, `marks` must return true for this number. If
/// the type is the first type of a [`ThinEither`], `marks` must return false for the numbers of the
/// second type.
pub unsafe trait Thin: Sized {
    /// Whether an allocation that starts with `word` belongs to this type.
    fn marks(word: u32) -> bool;
}

/// Bytes in one allocation. The first word is the total length, including this word, in little
/// endian. Its highest bits contain a mark.
///
/// Invariant: `ptr` is an allocation of `layout(size())`, and its first `size()` bytes are
/// initialised. No other value owns it.
#[repr(transparent)]
pub struct ThinBytes<const MARK: u32> {
    ptr: NonNull<u8>,
}

// SAFETY: a `ThinBytes` is the only owner of its bytes, and methods that take `&self` only read
// them.
unsafe impl<const MARK: u32> Send for ThinBytes<MARK> {}
// SAFETY: as for `Send`.
unsafe impl<const MARK: u32> Sync for ThinBytes<MARK> {}

#[inline]
fn layout(len: usize) -> Layout {
    let class = if len <= SMALL_MAX { size_class(len) } else { usable_size(len) };
    Layout::from_size_align(class, ALIGN).expect("lengths have at most 31 bits")
}

impl<const MARK: u32> ThinBytes<MARK> {
    /// The maximum total length in bytes.
    pub const LEN_MAX: usize = !mark_mask(MARK) as usize;

    /// Allocates the first word, followed by the bytes of `tail`.
    ///
    /// # Panics
    /// If the total length exceeds [`ThinBytes::LEN_MAX`].
    pub fn new(tail: &[u8]) -> Self {
        let len = WORD + tail.len();
        let layout = layout(checked(len, Self::LEN_MAX));
        // SAFETY: the size of `layout` is not 0.
        let ptr = NonNull::new(unsafe { alloc(layout) });
        let mut bytes = ThinBytes { ptr: ptr.unwrap_or_else(|| handle_alloc_error(layout)) };
        // SAFETY: the new allocation has the layout for `len` bytes: the first word and `tail`.
        unsafe {
            ptr::copy_nonoverlapping(tail.as_ptr(), bytes.ptr.as_ptr().add(WORD), tail.len());
            bytes.set_len(len);
        }
        bytes
    }

    #[inline]
    pub fn size(&self) -> usize {
        // SAFETY: `ptr` points to the first word, which is initialised and aligned.
        let word = u32::from_le(unsafe { self.ptr.cast::<u32>().read() });
        (word & !mark_mask(MARK)) as usize
    }

    /// Returns all bytes, including the first word.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: the first `size()` bytes are initialised, and are borrowed together with `self`.
        unsafe { std::slice::from_raw_parts(self.ptr.as_ptr(), self.size()) }
    }

    /// Returns the bytes after the first word.
    #[inline]
    pub fn tail(&self) -> &[u8] {
        &self.as_slice()[WORD..]
    }

    /// Returns the bytes after the first word, mutably.
    #[inline]
    pub fn tail_mut(&mut self) -> &mut [u8] {
        let tail = self.size() - WORD;
        // SAFETY: the `tail` bytes after the word are initialised, and are borrowed together with
        // `self`.
        unsafe { std::slice::from_raw_parts_mut(self.ptr.as_ptr().add(WORD), tail) }
    }

    pub fn heap_bytes(&self) -> usize {
        layout(self.size()).size()
    }

    pub fn relocate(&mut self, mover: &mut Mover) {
        // SAFETY: the bytes own an allocation with this layout.
        if unsafe { mover.must_move(self.ptr.as_ptr(), layout(self.size()).size()) } {
            *self = self.clone();
        }
    }

    /// Resizes the byte range at offset `at` from `old` to `new` bytes and shifts the bytes that
    /// follow. The range is truncated or zero-filled at its end. `at` must lie after the first
    /// word. The buffer is reallocated only if its size class changes.
    ///
    /// # Panics
    /// If the part is not within the bytes, or if the result is longer than [`ThinBytes::LEN_MAX`].
    pub fn resize_gap(&mut self, at: usize, old: usize, new: usize) {
        let before = self.size();
        let end = at.checked_add(old).filter(|&end| at >= WORD && end <= before);
        let end = end.expect("the part is within the bytes");
        let after = checked(before - old + new, Self::LEN_MAX);
        // SAFETY: while bytes move, the allocation has room for `before` and for `after` bytes. All
        // moved bytes are initialised. New bytes are initialised before the length includes them.
        // At the end, the allocation has the layout for `after` bytes.
        unsafe {
            if new > old {
                self.reallocate(before, after);
                let gap = self.ptr.as_ptr().add(end);
                ptr::copy(gap, gap.add(new - old), before - end);
                ptr::write_bytes(gap, 0, new - old);
                self.set_len(after);
            } else if new < old {
                let from = self.ptr.as_ptr().add(end);
                ptr::copy(from, from.sub(old - new), before - end);
                self.set_len(after);
                self.reallocate(before, after);
            }
        }
    }

    /// # Safety
    /// The allocation must have the layout for `before` bytes. The caller uses only the first
    /// `min(before, after)` bytes until it has initialised the others.
    unsafe fn reallocate(&mut self, before: usize, after: usize) {
        let old = layout(before);
        let new = layout(after);
        if old.size() != new.size() {
            // SAFETY: the allocation at `self.ptr` has the layout `old`. The size of `new` is not
            // 0.
            let ptr = unsafe { realloc(self.ptr.as_ptr(), old, new.size()) };
            self.ptr = NonNull::new(ptr).unwrap_or_else(|| handle_alloc_error(new));
        }
    }

    /// # Safety
    /// The allocation must have room for `len` bytes, and all of them after the first word must be
    /// initialised. Before the caller uses or drops `self` in another way, the allocation must have
    /// the layout for `len` bytes.
    unsafe fn set_len(&mut self, len: usize) {
        // SAFETY: `ptr` points to an aligned allocation with room for the word.
        unsafe { self.ptr.cast::<u32>().write((len as u32 | MARK).to_le()) };
    }
}

fn checked(len: usize, max: usize) -> usize {
    assert!(len <= max, "the owner limits the length");
    len
}

impl<const MARK: u32> Drop for ThinBytes<MARK> {
    fn drop(&mut self) {
        // SAFETY: `self` is the only owner of the allocation at `ptr`, which has this layout.
        unsafe { dealloc(self.ptr.as_ptr(), layout(self.size())) };
    }
}

impl<const MARK: u32> Clone for ThinBytes<MARK> {
    fn clone(&self) -> Self {
        ThinBytes::new(self.tail())
    }
}

impl<const MARK: u32> PartialEq for ThinBytes<MARK> {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl<const MARK: u32> Eq for ThinBytes<MARK> {}

// SAFETY: a listpack consists of one [`ThinBytes`]. Its length has at most 31 bits, so the highest
// bit of the first word is 0. Intsets and [`ThinBox`] set this bit.
unsafe impl Thin for Listpack {
    #[inline]
    fn marks(word: u32) -> bool {
        word & mark_mask(LISTPACK_MARK) == LISTPACK_MARK
    }
}

// SAFETY: an intset consists of one [`ThinBytes`], whose first word always has this mark. Listpacks
// and [`ThinBox`] have other marks.
unsafe impl Thin for Intset {
    #[inline]
    fn marks(word: u32) -> bool {
        word & mark_mask(INTSET_MARK) == INTSET_MARK
    }
}

/// A box whose allocation starts with a mark, so that it can be stored in a [`ThinEither`]. Two
/// boxes in the same [`ThinEither`] must differ in `KIND`.
#[repr(transparent)]
pub struct ThinBox<T, const KIND: u8 = 0>(Box<Marked<T>>);

#[repr(C, align(8))]
struct Marked<T> {
    mark: u32,
    content: T,
}

// SAFETY: a [`ThinBox`] is a pointer to a [`Marked`], which starts with the mark. The mark never
// changes. Listpacks, intsets and boxes of another `KIND` have other marks.
unsafe impl<T, const KIND: u8> Thin for ThinBox<T, KIND> {
    #[inline]
    fn marks(word: u32) -> bool {
        word == BOX_MARK | u32::from(KIND)
    }
}

impl<T, const KIND: u8> ThinBox<T, KIND> {
    /// Returns the size of the allocation in bytes, without memory that the content owns.
    pub fn heap_bytes() -> usize {
        usable_size(size_of::<Marked<T>>())
    }

    /// Reallocates the box if defragmentation asks for it. Memory owned by the content is not
    /// moved.
    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.boxed(&mut self.0);
    }
}

impl<T, const KIND: u8> From<T> for ThinBox<T, KIND> {
    fn from(content: T) -> Self {
        ThinBox(Box::new(Marked { mark: (BOX_MARK | u32::from(KIND)).to_le(), content }))
    }
}

impl<T, const KIND: u8> Deref for ThinBox<T, KIND> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0.content
    }
}

impl<T, const KIND: u8> DerefMut for ThinBox<T, KIND> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0.content
    }
}

impl<T: fmt::Debug, const KIND: u8> fmt::Debug for ThinBox<T, KIND> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

impl<T: Clone, const KIND: u8> Clone for ThinBox<T, KIND> {
    fn clone(&self) -> Self {
        ThinBox::from(T::clone(self))
    }
}

/// Holds a value of one of two types in a single pointer.
///
/// Invariant: `word` is the pointer of a value of type `A` or `B`, and the only owner of this
/// value.
#[repr(transparent)]
pub struct ThinEither<A: Thin, B: Thin> {
    word: NonNull<u32>,
    owned: PhantomData<(A, B)>,
}

/// The content of a [`ThinEither`].
#[derive(Clone, Copy, Debug)]
pub enum Either<A, B> {
    A(A),
    B(B),
}

// SAFETY: a [`ThinEither`] owns only its content, an `A` or a `B`.
unsafe impl<A: Thin + Send, B: Thin + Send> Send for ThinEither<A, B> {}
// SAFETY: as for `Send`.
unsafe impl<A: Thin + Sync, B: Thin + Sync> Sync for ThinEither<A, B> {}
// SAFETY: a [`ThinEither`] consists of the pointer of an `A` or a `B`. Both types are [`Thin`], so
// one of them marks the first word.
unsafe impl<A: Thin, B: Thin> Thin for ThinEither<A, B> {
    #[inline]
    fn marks(word: u32) -> bool {
        A::marks(word) || B::marks(word)
    }
}

impl<A: Thin, B: Thin> ThinEither<A, B> {
    const ONE_POINTER: () = assert!(size_of::<A>() == 8 && size_of::<B>() == 8);

    pub fn a(a: A) -> Self {
        Self::of(a)
    }

    pub fn b(b: B) -> Self {
        Self::of(b)
    }

    fn of<T: Thin>(thin: T) -> Self {
        let () = Self::ONE_POINTER;
        let thin = std::mem::ManuallyDrop::new(thin);
        // SAFETY: `thin` consists of one non-null pointer, because `T` is [`Thin`]. `ManuallyDrop`
        // does not drop it, so the new value is the only owner.
        let word = unsafe { ptr::from_ref(&*thin).cast::<NonNull<u32>>().read() };
        ThinEither { word, owned: PhantomData }
    }

    /// The address of the content, for prefetching.
    pub fn address(&self) -> *const u8 {
        self.word.as_ptr().cast()
    }

    #[inline]
    fn is_a(&self) -> bool {
        // SAFETY: `word` points to an aligned and initialised `u32`, because both types are
        // [`Thin`].
        A::marks(u32::from_le(unsafe { self.word.read() }))
    }

    #[inline]
    pub fn get(&self) -> Either<&A, &B> {
        // SAFETY: the content consists of the pointer `self.word`, which is borrowed together with
        // `self`. `is_a` finds out the type of the content.
        unsafe {
            if self.is_a() {
                Either::A(&*ptr::from_ref(&self.word).cast())
            } else {
                Either::B(&*ptr::from_ref(&self.word).cast())
            }
        }
    }

    /// Returns the content mutably. The caller may replace it with another value of the same type.
    #[inline]
    pub fn get_mut(&mut self) -> Either<&mut A, &mut B> {
        // SAFETY: as in `get`, with an exclusive borrow. A value that replaces the content has the
        // same type, so `is_a` stays correct.
        unsafe {
            if self.is_a() {
                Either::A(&mut *ptr::from_mut(&mut self.word).cast())
            } else {
                Either::B(&mut *ptr::from_mut(&mut self.word).cast())
            }
        }
    }
}

impl<A: Thin, B: Thin> Drop for ThinEither<A, B> {
    fn drop(&mut self) {
        // SAFETY: `self` is the only owner of the content, and nothing uses the content after this
        // call.
        unsafe {
            match self.get_mut() {
                Either::A(a) => ptr::drop_in_place(a),
                Either::B(b) => ptr::drop_in_place(b),
            }
        }
    }
}

impl<A: Thin + Clone, B: Thin + Clone> Clone for ThinEither<A, B> {
    fn clone(&self) -> Self {
        match self.get() {
            Either::A(a) => ThinEither::a(a.clone()),
            Either::B(b) => ThinEither::b(b.clone()),
        }
    }
}

impl<A: Thin + fmt::Debug, B: Thin + fmt::Debug> fmt::Debug for ThinEither<A, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.get() {
            Either::A(a) => a.fmt(f),
            Either::B(b) => b.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn memory_equals_the_size_class() {
        assert_eq!(ThinBytes::<LISTPACK_MARK>::new(&[0; 3]).heap_bytes(), 8);
        assert_eq!(ThinBytes::<INTSET_MARK>::new(&[0; 76]).heap_bytes(), 80);
        assert_eq!(size_of::<Option<ThinEither<Listpack, ThinBox<String>>>>(), 8);
    }

    #[test]
    fn content_keeps_its_type() {
        type Text = ThinEither<ThinEither<Intset, Listpack>, ThinBox<String>>;
        let what = |text: &Text| match text.get() {
            Either::A(small) => match small.get() {
                Either::A(intset) => format!("{} integers", intset.len()),
                Either::B(listpack) => format!("{} elements", listpack.len()),
            },
            Either::B(big) => format!("{} bytes", big.len()),
        };
        let (mut intset, mut listpack) = (Intset::new(), Listpack::new());
        intset.insert(7);
        listpack.push_back(b"x");
        listpack.push_back(b"y");
        let mut texts = [
            Text::a(ThinEither::a(intset)),
            Text::a(ThinEither::b(listpack)),
            Text::b(ThinBox::from(String::from("abc"))),
        ];
        assert_eq!(texts.each_ref().map(what), ["1 integers", "2 elements", "3 bytes"]);
        for text in &mut texts {
            match text.get_mut() {
                Either::A(small) => match small.get_mut() {
                    Either::A(intset) => (0..100).for_each(|n| _ = intset.insert(n << 40)),
                    Either::B(listpack) => *listpack = Listpack::new(),
                },
                Either::B(big) => big.push('d'),
            }
        }
        assert_eq!(texts.clone().each_ref().map(what), ["101 integers", "0 elements", "4 bytes"]);
        texts.swap(0, 2);
        texts[1] = texts[0].clone();
        assert_eq!(texts.each_ref().map(what), ["4 bytes", "4 bytes", "101 integers"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 128,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]
        #[test]
        fn behaves_like_a_vec(
            first in prop::collection::vec(any::<u8>(), 0..300),
            edits in prop::collection::vec(
                (any::<prop::sample::Index>(), any::<prop::sample::Index>(), 0usize..200), 1..40
            ),
        ) {
            let mut thin = ThinBytes::<INTSET_MARK>::new(&first);
            let mut model = first;
            for (at, upto, new) in edits {
                let at = at.index(model.len() + 1);
                let old = upto.index(model.len() - at + 1);
                thin.resize_gap(WORD + at, old, new);
                let kept = old.min(new);
                model.splice(at + kept..at + old, std::iter::repeat_n(0, new - kept));
                prop_assert_eq!(thin.tail(), &model[..]);
                prop_assert_eq!(thin.size(), WORD + model.len());
                if let Some(last) = thin.tail_mut().last_mut() {
                    *last = new as u8;
                    *model.last_mut().unwrap() = new as u8;
                }
                prop_assert!(thin.clone() == thin);
            }
        }
    }
}
