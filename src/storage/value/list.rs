//! Lists. A short list is a listpack, and a long list is a quicklist.
//!
//! Redis has no empty lists, so a caller that removes the last element must also remove the key.

use base::alloc::Mover;
use base::resp::Arg;

use super::Encoding;
use crate::data::listpack::{Element, Listpack, Needle};
use crate::data::quicklist::{self, NodeLimit, Quicklist};
pub use crate::data::quicklist::{Direction, End, LARGE_BYTES, Limits, Side};
use crate::data::thin::{Either, ThinBox, ThinEither};

/// A list value in either of its encodings.
#[derive(Clone, Debug)]
pub struct List(ThinEither<Listpack, ThinBox<Quicklist>>);

/// A reference to the encoding of a [`List`].
#[derive(Debug, PartialEq)]
pub enum ListRepr<L, Q> {
    Listpack(L),
    Quicklist(Q),
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.repr() == other.repr()
    }
}

impl From<Quicklist> for List {
    fn from(quicklist: Quicklist) -> Self {
        List(ThinEither::b(ThinBox::from(quicklist)))
    }
}

/// How a list has changed. This selects the limits for converting a quicklist to a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListChange {
    /// The list was built at once. The full limits apply (Redis: LIST_CONV_AUTO).
    Built,
    /// Elements were removed. The limits are halved, so that the encoding does not change back and
    /// forth (Redis: LIST_CONV_SHRINKING).
    Shrunk,
}

impl Default for List {
    fn default() -> Self {
        List::new()
    }
}

impl List {
    pub fn new() -> Self {
        List(ThinEither::a(Listpack::new()))
    }

    #[inline]
    pub fn repr(&self) -> ListRepr<&Listpack, &Quicklist> {
        match self.0.get() {
            Either::A(listpack) => ListRepr::Listpack(listpack),
            Either::B(quicklist) => ListRepr::Quicklist(quicklist),
        }
    }

    #[inline]
    fn repr_mut(&mut self) -> ListRepr<&mut Listpack, &mut Quicklist> {
        match self.0.get_mut() {
            Either::A(listpack) => ListRepr::Listpack(listpack),
            Either::B(quicklist) => ListRepr::Quicklist(quicklist),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self.repr() {
            ListRepr::Listpack(listpack) => listpack.len(),
            ListRepr::Quicklist(quicklist) => quicklist.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match self.repr() {
            ListRepr::Listpack(listpack) => listpack.is_empty(),
            ListRepr::Quicklist(quicklist) => quicklist.is_empty(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        match self.repr() {
            ListRepr::Listpack(_) => Encoding::Listpack,
            ListRepr::Quicklist(_) => Encoding::Quicklist,
        }
    }

    pub(super) fn address(&self) -> *const u8 {
        self.0.address()
    }

    pub fn heap_bytes(&self) -> usize {
        match self.repr() {
            ListRepr::Listpack(listpack) => listpack.heap_bytes(),
            ListRepr::Quicklist(quicklist) => {
                ThinBox::<Quicklist>::heap_bytes() + quicklist.heap_bytes()
            }
        }
    }

    /// Returns the effort of freeing the list. This is roughly the number of allocations.
    pub fn free_effort(&self) -> usize {
        match self.repr() {
            ListRepr::Listpack(_) => 1,
            ListRepr::Quicklist(quicklist) => quicklist.nodes().len(),
        }
    }

    /// Performs one step of defragmentation. See [`ValueMut::relocate`](super::ValueMut::relocate).
    pub fn relocate(&mut self, cursor: u64, mover: &mut Mover) -> u64 {
        match self.0.get_mut() {
            Either::A(listpack) => {
                listpack.relocate(mover);
                0
            }
            Either::B(quicklist) => {
                if cursor == 0 {
                    ThinBox::relocate(quicklist, mover);
                }
                Quicklist::relocate(quicklist, cursor, mover)
            }
        }
    }

    /// Creates a copy-on-write clone: see [`Quicklist::share`]. A listpack is copied.
    pub fn share(&mut self) -> List {
        match self.repr_mut() {
            ListRepr::Listpack(_) => self.clone(),
            ListRepr::Quicklist(quicklist) => quicklist.share().into(),
        }
    }

    // ---- conversions

    /// Converts a listpack to a quicklist, if it would be too large with the elements in `added`
    /// (Redis: listTypeTryConversionAppend).
    pub fn grow<'a>(&mut self, added: impl ExactSizeIterator<Item = &'a [u8]>, limits: &Limits) {
        let ListRepr::Listpack(listpack) = self.repr_mut() else { return };
        let entries = listpack.len() + added.len();
        let bytes = listpack.bytes() + added.map(<[u8]>::len).sum::<usize>();
        if NodeLimit::new(limits.fill).is_exceeded(bytes, entries) {
            let mut quicklist = Quicklist::new(limits);
            quicklist.push_listpack(std::mem::take(listpack));
            *self = List::from(quicklist);
        }
    }

    /// Converts a quicklist to a listpack, if it is small enough (Redis:
    /// listTypeTryConvertQuicklist).
    #[inline]
    pub fn try_pack(&mut self, changed: ListChange, limits: &Limits) {
        let ListRepr::Quicklist(quicklist) = self.repr_mut() else { return };
        let Some(bytes) = quicklist.only_listpack_bytes() else { return };

        let divisor = if changed == ListChange::Shrunk { 2 } else { 1 };
        let fits = match NodeLimit::new(limits.fill) {
            NodeLimit::Bytes(max) => bytes <= max / divisor,
            NodeLimit::Entries(max) => quicklist.len() <= max / divisor,
        };
        if fits && let Some(listpack) = quicklist.take_listpack() {
            self.0 = ThinEither::a(listpack);
        }
    }

    // ---- the ends

    /// Pushes an element to one end. The caller must call [`List::grow`] first.
    #[inline]
    pub fn push<'a>(&mut self, end: End, element: impl Into<Arg<'a>>, limits: &Limits) {
        let element = element.into();
        match (self.repr_mut(), end) {
            (ListRepr::Listpack(listpack), End::Head) => listpack.push_front(element.bytes()),
            (ListRepr::Listpack(listpack), End::Tail) => listpack.push_back(element.bytes()),
            (ListRepr::Quicklist(quicklist), _) => quicklist.push(end, element, limits.large_bytes),
        }
    }

    /// Calls `read` with the element at one end, and removes this element. Returns the result of
    /// `read`, or `None` if the list is empty.
    #[inline]
    pub fn pop<R>(&mut self, end: End, read: impl FnOnce(Element<'_>) -> R) -> Option<R> {
        match self.repr_mut() {
            ListRepr::Listpack(listpack) => {
                let cursor = match end {
                    End::Head => listpack.first(),
                    End::Tail => listpack.last(),
                }?;
                let result = read(listpack.at(cursor));
                listpack.remove(cursor, 1);
                Some(result)
            }
            ListRepr::Quicklist(quicklist) => quicklist.pop(end, read),
        }
    }

    // ---- reading

    /// Calls `visit` for each element from index `from` on, until `visit` returns true. Returns
    /// whether `visit` returned true.
    #[inline]
    pub fn walk(
        &self,
        from: usize,
        direction: Direction,
        mut visit: impl FnMut(Element<'_>) -> bool,
    ) -> bool {
        match self.repr() {
            ListRepr::Listpack(listpack) => {
                quicklist::walk_listpack(listpack, from, direction, &mut visit)
            }
            ListRepr::Quicklist(quicklist) => quicklist.walk(from, direction, &mut visit),
        }
    }

    /// Calls `read` with the element at an index, and returns its result. Returns `None` if the
    /// index does not exist.
    pub fn get<R>(&self, index: usize, read: impl FnOnce(Element<'_>) -> R) -> Option<R> {
        let mut read = Some(read);
        let mut result = None;
        self.walk(index, Direction::Forward, |element| {
            result = read.take().map(|read| read(element));
            true
        });
        result
    }

    // ---- changes. The caller must call [`List::grow`] before it adds bytes.

    /// Replaces the element at an index. Returns whether the index exists.
    pub fn replace<'a>(
        &mut self,
        index: usize,
        element: impl Into<Arg<'a>>,
        limits: &Limits,
    ) -> bool {
        let element = element.into();
        match self.repr_mut() {
            ListRepr::Listpack(listpack) => {
                let Some(cursor) = listpack.get(index as isize) else { return false };
                listpack.replace(cursor, element.bytes());
                true
            }
            ListRepr::Quicklist(quicklist) => quicklist.replace(index, element, limits.large_bytes),
        }
    }

    /// Inserts an element next to the first element that equals `pivot`. Returns whether there is
    /// such an element.
    pub fn insert<'a>(
        &mut self,
        pivot: &[u8],
        side: Side,
        element: impl Into<Arg<'a>>,
        limits: &Limits,
    ) -> bool {
        let element = element.into();
        match self.repr_mut() {
            ListRepr::Listpack(listpack) => {
                let Some(cursor) = listpack.find(pivot, 0) else { return false };
                match side {
                    Side::Before => listpack.insert_before(cursor, element.bytes()),
                    Side::After => listpack.insert_after(cursor, element.bytes()),
                };
                true
            }
            ListRepr::Quicklist(quicklist) => {
                quicklist.insert(Needle::new(pivot), side, element, limits.large_bytes)
            }
        }
    }

    /// Removes at most `max` elements that equal `element`, starting at one end. Returns the number
    /// of removed elements.
    pub fn remove_equal(&mut self, element: &[u8], direction: Direction, max: usize) -> usize {
        let needle = Needle::new(element);
        match self.repr_mut() {
            ListRepr::Listpack(listpack) => {
                quicklist::remove_equal(listpack, needle, direction, max)
            }
            ListRepr::Quicklist(quicklist) => quicklist.remove_equal(needle, direction, max),
        }
    }

    /// Removes at most `count` elements from index `start` on. If many nodes were removed, returns
    /// them as a list, so that the caller can free them in the background.
    pub fn remove_range(&mut self, start: usize, count: usize) -> Option<List> {
        match self.repr_mut() {
            ListRepr::Listpack(listpack) => {
                if let Some(cursor) = listpack.get(start as isize) {
                    listpack.remove(cursor, count);
                }
                None
            }
            ListRepr::Quicklist(quicklist) => {
                quicklist.remove_range(start, count).map(|rest| List::from(*rest))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn add(list: &mut List, element: &[u8], limits: &Limits) {
        list.grow(std::iter::once(element), limits);
        list.push(End::Tail, element, limits);
    }

    fn of(limits: &Limits, elements: usize) -> List {
        let mut list = List::new();
        for n in 0..elements {
            add(&mut list, n.to_string().as_bytes(), limits);
        }
        list
    }

    fn contents(list: &List) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        list.walk(0, Direction::Forward, |element| {
            found.push(element.to_vec());
            false
        });
        found
    }

    #[test]
    fn a_long_list_becomes_a_listpack_again_at_half_the_limit() {
        let limits = Limits { fill: 10, ..Limits::DEFAULT };
        let mut list = of(&limits, 10);
        assert_eq!(list.encoding(), Encoding::Listpack);
        add(&mut list, b"x", &limits);
        assert_eq!(list.encoding(), Encoding::Quicklist);
        for expected in [10, 9, 8, 7, 6] {
            list.pop(End::Tail, |_| ());
            list.try_pack(ListChange::Shrunk, &limits);
            assert_eq!(list.len(), expected);
            assert_eq!(list.encoding(), Encoding::Quicklist, "{expected}");
        }
        list.pop(End::Head, |_| ());
        list.try_pack(ListChange::Shrunk, &limits);
        assert_eq!((list.len(), list.encoding()), (5, Encoding::Listpack));
        let mut list = of(&limits, 11);
        list.remove_range(3, 5);
        list.try_pack(ListChange::Built, &limits);
        assert_eq!(list.encoding(), Encoding::Quicklist);
    }

    #[test]
    fn a_limit_in_bytes_decides_the_encoding() {
        let limits = Limits { fill: -1, ..Limits::DEFAULT };
        let mut list = List::new();
        // The size check before an insertion ignores the overhead of the new entry.
        add(&mut list, &[b'x'; 4089], &limits);
        assert_eq!(list.encoding(), Encoding::Listpack);
        add(&mut list, b"y", &limits);
        assert_eq!(list.encoding(), Encoding::Quicklist);
        assert!(list.replace(0, &[b'x'; 2000], &limits));
        list.try_pack(ListChange::Shrunk, &limits);
        assert_eq!(list.encoding(), Encoding::Quicklist);
        list.remove_equal(b"y", Direction::Backward, 1);
        list.try_pack(ListChange::Shrunk, &limits);
        assert_eq!(list.encoding(), Encoding::Listpack);
    }

    #[test]
    fn a_single_large_element_stays_in_a_quicklist() {
        let limits = Limits { large_bytes: 100, ..Limits::DEFAULT };
        let mut list = of(&limits, 1);
        list.grow(std::iter::once(&[b'x'; 9000][..]), &limits);
        list.push(End::Tail, &[b'x'; 9000], &limits);
        list.pop(End::Head, |_| ());
        list.try_pack(ListChange::Shrunk, &limits);
        assert_eq!((list.len(), list.encoding()), (1, Encoding::Quicklist));
    }

    proptest! {
        /// Both encodings behave the same.
        #[test]
        fn both_encodings_give_the_same_results(
            elements in prop::collection::vec("[ab1]{0,2}", 1..40),
            sought in "[ab1]{0,2}",
            start in 0usize..40,
            count in 0usize..40,
            max in 1usize..5,
        ) {
            let wide = Limits::DEFAULT;
            let narrow = Limits { fill: 3, compress_depth: 1, large_bytes: 1 << 20 };
            let build = |limits: &Limits| {
                let mut list = List::new();
                for element in elements.iter() { add(&mut list, element.as_bytes(), limits); }
                list
            };
            let lists = [(build(&wide), wide), (build(&narrow), narrow)];
            let results = lists.map(|(mut list, limits)| {
                let (start, element) = (start % list.len(), sought.as_bytes());
                let inserted = list.insert(element, Side::Before, b"new", &limits);
                let replaced = list.replace(start, b"set", &limits);
                let removed = list.remove_equal(element, Direction::Backward, max);
                let found = list.get(start, |element| element.to_vec());
                let (len, first) = (list.len(), start.min(list.len()));
                list.remove_range(first, count.min(len - first));
                (inserted, replaced, removed, found, contents(&list))
            });
            let [one, other] = results;
            prop_assert_eq!(one, other);
        }
    }
}
