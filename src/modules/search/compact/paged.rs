//! A sparse array of pages that is cheap to clone.

use std::sync::Arc;

use super::ARC_BYTES;

/// The number of pages that share a reference count. They are copied together on the first write
/// after a clone, and freed together when all of them are empty.
const GROUP_PAGES: usize = 16;

/// An element of a [`Paged`]. The default page is empty.
pub trait Page: Clone + Default {
    fn is_empty(&self) -> bool;

    /// Returns the memory that the page owns. A clone must report the same size.
    fn heap_bytes(&self) -> usize;
}

/// An array of pages, in which only groups that have a non-empty page take up memory.
#[derive(Clone, Default)]
pub struct Paged<P> {
    /// A group is only as long as it has to be, which matters for small indexes.
    groups: Vec<Arc<[P]>>,
    /// The memory of all groups and their pages.
    group_bytes: usize,
}

impl<P: Page> Paged<P> {
    /// Returns `None` or an empty page if nothing is stored at this position.
    #[inline]
    pub fn get(&self, position: usize) -> Option<&P> {
        self.groups.get(position / GROUP_PAGES)?.get(position % GROUP_PAGES)
    }

    /// Changes a page, which is created if necessary.
    #[inline]
    pub fn edit<R>(&mut self, position: usize, change: impl FnOnce(&mut P) -> R) -> R {
        if self.get(position).is_none() {
            self.grow(position);
        }

        let group = Arc::make_mut(&mut self.groups[position / GROUP_PAGES]);
        let page = &mut group[position % GROUP_PAGES];
        self.group_bytes -= page.heap_bytes();
        let result = change(page);
        self.group_bytes += page.heap_bytes();

        if page.is_empty() && group.iter().all(P::is_empty) {
            self.free_group(position / GROUP_PAGES);
        }
        result
    }

    #[cold]
    fn grow(&mut self, position: usize) {
        let number = position / GROUP_PAGES;
        if self.groups.len() <= number {
            self.groups.resize_with(number + 1, Arc::default);
        }

        let group = &mut self.groups[number];
        let len = (position % GROUP_PAGES + 1).next_power_of_two();
        self.group_bytes += Self::array_bytes(len) - Self::array_bytes(group.len());

        let mut pages = Vec::with_capacity(len);
        pages.extend(Arc::make_mut(group).iter_mut().map(std::mem::take));
        pages.resize_with(len, P::default);
        *group = pages.into();
    }

    #[cold]
    fn free_group(&mut self, number: usize) {
        let group = std::mem::take(&mut self.groups[number]);
        let page_bytes: usize = group.iter().map(P::heap_bytes).sum();
        self.group_bytes -= Self::array_bytes(group.len()) + page_bytes;

        if self.group_bytes == 0 {
            self.groups = Vec::new();
        }
    }

    fn array_bytes(pages: usize) -> usize {
        if pages == 0 { 0 } else { ARC_BYTES + pages * size_of::<P>() }
    }

    pub fn heap_bytes(&self) -> usize {
        self.groups.capacity() * size_of::<Arc<[P]>>() + self.group_bytes
    }
}
