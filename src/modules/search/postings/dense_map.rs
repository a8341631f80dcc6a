//! A map from dense IDs to values, stored as an array. The array is split into pages, so that
//! growing it copies little and empty pages can be freed.

const PAGE_SLOTS: usize = 256;

pub struct DenseMap<T> {
    pages: Vec<Page<T>>,
    /// The total number of slots in all pages.
    capacity: usize,
}

struct Page<T> {
    slots: Vec<Option<T>>,
    used: usize,
}

impl<T> Default for DenseMap<T> {
    fn default() -> Self {
        DenseMap { pages: Vec::new(), capacity: 0 }
    }
}

fn page_and_slot(number: u32) -> (usize, usize) {
    (number as usize / PAGE_SLOTS, number as usize % PAGE_SLOTS)
}

impl<T> DenseMap<T> {
    pub fn get(&self, number: u32) -> Option<&T> {
        let (page, slot) = page_and_slot(number);
        self.pages.get(page)?.slots.get(slot)?.as_ref()
    }

    pub fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        let (page, slot) = page_and_slot(number);
        self.pages.get_mut(page)?.slots.get_mut(slot)?.as_mut()
    }

    /// # Panics
    /// If the slot is already in use.
    pub fn insert(&mut self, number: u32, value: T) {
        let (page, slot) = page_and_slot(number);
        if self.pages.len() <= page {
            self.pages.resize_with(page + 1, || Page { slots: Vec::new(), used: 0 });
        }

        let page = &mut self.pages[page];
        if page.slots.len() <= slot {
            let length = (slot + 1).next_power_of_two();
            self.capacity += length - page.slots.len();
            page.slots.resize_with(length, || None);
        }

        let old = page.slots[slot].replace(value);
        assert!(old.is_none(), "the slot is in use");
        page.used += 1;
    }

    pub fn remove(&mut self, number: u32) -> Option<T> {
        let (page, slot) = page_and_slot(number);
        let page = self.pages.get_mut(page)?;
        let value = page.slots.get_mut(slot)?.take()?;

        page.used -= 1;
        if page.used == 0 {
            self.capacity -= std::mem::take(&mut page.slots).len();
        }
        if self.capacity == 0 {
            self.pages = Vec::new();
        }
        Some(value)
    }

    /// Does not include memory that the values own.
    pub fn heap_bytes(&self) -> usize {
        self.pages.capacity() * size_of::<Page<T>>() + self.capacity * size_of::<Option<T>>()
    }
}
