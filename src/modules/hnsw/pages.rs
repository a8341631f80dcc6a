//! A sparse array in pages. Clones share a page until one of them changes it. An empty page is
//! freed.

use std::sync::Arc;

use base::alloc::{fitted_capacity, usable_size};
use storage::data::prefetch::prefetch;

const PAGE_LEN: usize = 32;

type Page<T> = [Option<T>; PAGE_LEN];

/// Takes a quarter of a byte for each index up to the greatest, so indexes must be dense.
#[derive(Clone)]
pub struct Pages<T> {
    /// The last page exists.
    pages: Vec<Option<Arc<Page<T>>>>,
    allocated: usize,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Pages { pages: Vec::new(), allocated: 0 }
    }
}

impl<T: Clone> Pages<T> {
    /// All indexes in use are less than this. It is 0 for an empty array.
    pub fn end(&self) -> u32 {
        (self.pages.len() * PAGE_LEN) as u32
    }

    /// Returns the allocated bytes, without the memory to which values point.
    pub fn heap_bytes(&self) -> usize {
        let page_bytes = usable_size(size_of::<([usize; 2], Page<T>)>());
        self.pages.capacity() * size_of::<usize>() + self.allocated * page_bytes
    }

    #[inline]
    pub fn get(&self, index: u32) -> Option<&T> {
        match self.pages.get(index as usize / PAGE_LEN) {
            Some(Some(page)) => page[index as usize % PAGE_LEN].as_ref(),
            _ => None,
        }
    }

    pub fn prefetch(&self, indexes: &[u32]) {
        for &index in indexes {
            if let Some(Some(page)) = self.pages.get(index as usize / PAGE_LEN) {
                prefetch(&page[index as usize % PAGE_LEN]);
            }
        }
    }

    pub fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        let page = self.pages.get_mut(index as usize / PAGE_LEN)?.as_mut()?;
        Arc::make_mut(page)[index as usize % PAGE_LEN].as_mut()
    }

    /// Returns the former value.
    pub fn insert(&mut self, index: u32, value: T) -> Option<T> {
        let number = index as usize / PAGE_LEN;
        if number >= self.pages.len() {
            self.pages.resize(number + 1, None);
        }
        let page = self.pages[number].get_or_insert_with(|| {
            self.allocated += 1;
            Arc::new([const { None }; PAGE_LEN])
        });
        Arc::make_mut(page)[index as usize % PAGE_LEN].replace(value)
    }

    pub fn remove(&mut self, index: u32) -> Option<T> {
        let place = self.pages.get_mut(index as usize / PAGE_LEN)?;
        let page = Arc::make_mut(place.as_mut()?);
        let value = page[index as usize % PAGE_LEN].take();
        if page.iter().all(Option::is_none) {
            *place = None;
            self.allocated -= 1;
            while self.pages.pop_if(|page| page.is_none()).is_some() {}
            self.pages.shrink_to(fitted_capacity(self.pages.len(), self.pages.capacity()));
        }
        value
    }
}
