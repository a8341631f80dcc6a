//! Read access to a listpack, shared by `Listpack` and `OpenListpack`.

use ref_cast::{RefCastCustom, ref_cast_custom};

use super::entry::{self, END, Element, Needle};
use super::{HEADER_BYTES, LEN_UNKNOWN};

/// The position of an element: the offset of its entry. A cursor becomes invalid when its element
/// is removed, or when an element before it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(pub(super) usize);

impl Cursor {
    #[inline(always)]
    pub fn next(self, entries: &Entries) -> Option<Cursor> {
        entries.existing(self.0 + entries.entry_len(self))
    }

    pub fn prev(self, entries: &Entries) -> Option<Cursor> {
        entries.before(self.0)
    }

    /// Returns the cursor of the element that is `steps` places further.
    #[inline(always)]
    pub fn skip(self, entries: &Entries, steps: usize) -> Option<Cursor> {
        let mut at = self;
        for _ in 0..steps {
            at = at.next(entries)?;
        }
        Some(at)
    }
}

/// The bytes of a listpack, borrowed from their owner as `str` is borrowed from `String`.
///
/// Invariant: the bytes are a valid listpack, and the header contains its length in bytes.
#[derive(PartialEq, Eq, RefCastCustom)]
#[repr(transparent)]
pub struct Entries([u8]);

impl Entries {
    /// Wraps the bytes of an owner. The owner guarantees that they are valid.
    #[ref_cast_custom]
    pub(super) fn of(bytes: &[u8]) -> &Entries;

    /// Returns the bytes, as Redis stores them.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the number of bytes, including the header and the end byte.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of elements. The header can only contain numbers below 65535. If there
    /// are more elements, they are counted.
    pub fn len(&self) -> usize {
        match self.header_count() {
            LEN_UNKNOWN => self.iter().count(),
            len => len.into(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes() == HEADER_BYTES + 1
    }

    #[inline]
    pub fn first(&self) -> Option<Cursor> {
        self.existing(HEADER_BYTES)
    }

    #[inline]
    pub fn last(&self) -> Option<Cursor> {
        self.before(self.end())
    }

    /// Returns the cursor of the element at an index, walking from the nearer end if the length is
    /// known. Negative indexes count from the end, so -1 is the last element.
    pub fn get(&self, index: isize) -> Option<Cursor> {
        let header_count = self.header_count();
        let Ok(forward) = usize::try_from(index) else {
            let back = index.unsigned_abs() - 1;
            let from_front = match header_count {
                LEN_UNKNOWN => None,
                len => Some(usize::from(len).checked_sub(back + 1)?),
            };
            return match from_front {
                Some(forward) if forward < back => self.first()?.skip(self, forward),
                _ => (0..back).try_fold(self.last()?, |cursor, _| cursor.prev(self)),
            };
        };

        if header_count != LEN_UNKNOWN {
            let back = usize::from(header_count).checked_sub(forward.checked_add(1)?)?;
            if back < forward {
                return (0..back).try_fold(self.last()?, |cursor, _| cursor.prev(self));
            }
        }
        self.first()?.skip(self, forward)
    }

    #[inline(always)]
    pub fn at(&self, cursor: Cursor) -> Element<'_> {
        entry::read(&self.0[cursor.0..]).0
    }

    /// Returns the cursor of the first element that equals `bytes`. Skips `skip` elements after
    /// each comparison.
    pub fn find(&self, bytes: &[u8], skip: usize) -> Option<Cursor> {
        self.find_from(self.first()?, bytes, skip)
    }

    /// Like [`Entries::find`], but starts with the element at the cursor.
    pub fn find_from(&self, cursor: Cursor, bytes: &[u8], skip: usize) -> Option<Cursor> {
        self.find_needle(cursor, Needle::new(bytes), skip)
    }

    /// Like [`Entries::find_from`], for callers that search many listpacks for the same element.
    pub fn find_needle(&self, cursor: Cursor, needle: Needle<'_>, skip: usize) -> Option<Cursor> {
        self.position(cursor, needle, skip).map(|(_, cursor)| cursor)
    }

    /// Like [`Entries::find_needle`], and also returns the number of comparisons that have failed.
    #[inline(always)]
    pub fn position(
        &self,
        from: Cursor,
        needle: Needle<'_>,
        skip: usize,
    ) -> Option<(usize, Cursor)> {
        let mut at = from;
        let mut failed = 0;
        loop {
            let rest = &self.0[at.0..];
            let (is_match, len) = needle.compare_short(rest).unwrap_or_else(|| {
                let (element, len) = entry::read(rest);
                (needle.is(element), len)
            });
            if is_match {
                return Some((failed, at));
            }
            at = self.existing(at.0 + len)?.skip(self, skip)?;
            failed += 1;
        }
    }

    /// Iterates over all elements, from both ends.
    pub fn iter(&self) -> Iter<'_> {
        Iter { entries: self, front: HEADER_BYTES, back: self.end() }
    }

    /// Iterates over the elements from a cursor on, from both ends.
    pub fn iter_from(&self, cursor: Cursor) -> Iter<'_> {
        Iter { entries: self, front: cursor.0, back: self.end() }
    }

    // ---- for the owners of the bytes

    /// Returns the offset of the end byte.
    #[inline]
    pub(super) fn end(&self) -> usize {
        self.bytes() - 1
    }

    /// Returns the cursor of the entry at this offset. Returns `None` at the end byte.
    #[inline]
    pub(super) fn existing(&self, at: usize) -> Option<Cursor> {
        (self.0[at] != END).then_some(Cursor(at))
    }

    /// Returns the cursor of the entry that ends at this offset. Returns `None` at the first entry.
    #[inline]
    fn before(&self, at: usize) -> Option<Cursor> {
        (at > HEADER_BYTES).then(|| Cursor(at - entry::len_of_last(&self.0[..at])))
    }

    #[inline(always)]
    pub(super) fn entry_len(&self, cursor: Cursor) -> usize {
        entry::read(&self.0[cursor.0..]).1
    }

    /// Returns the number of elements according to the header.
    #[inline]
    pub(super) fn header_count(&self) -> u16 {
        u16::from_le_bytes([self.0[4], self.0[5]])
    }
}

impl std::fmt::Debug for Entries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[derive(Clone)]
pub struct Iter<'a> {
    entries: &'a Entries,
    front: usize,
    /// The end of the last entry that the iterator has not returned yet.
    back: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Element<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.front >= self.back {
            return None;
        }
        let (element, len) = entry::read(&self.entries.as_bytes()[self.front..]);
        self.front += len;
        Some(element)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        let cursor = self.entries.before(self.back)?;
        self.back = cursor.0;
        Some(self.entries.at(cursor))
    }
}
