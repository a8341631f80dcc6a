//! Finds the members of a big object by name. Unlike a hash table, this index shares its pages with
//! a clone.
//!
//! A removal changes the positions of all later members. So each member gets a rising *serial*
//! number, and its position is the rank of that number among those that are left.

use std::sync::Arc;

use base::hash::hash;

const SERIAL_MASK: u64 = (1 << 38) - 1;
const PAGE_LEN_MAX: usize = if cfg!(test) { 32 } else { 2048 };
/// A page grows by this many numbers at a time.
const PAGE_STEP: usize = PAGE_LEN_MAX / 16;
/// For more changes at once, a new index is cheaper.
const CHANGES_MAX: usize = 16 * PAGE_LEN_MAX;

#[derive(Clone, Debug)]
pub struct Names {
    /// For each member, the high bits of its name's hash, and then its serial.
    by_hash: Sorted,
    serials: Sorted,
    next_serial: u64,
}

fn prefix(name: &[u8]) -> u64 {
    hash(name) & !SERIAL_MASK
}

impl Names {
    pub fn new<'a>(names: impl Iterator<Item = &'a [u8]>) -> Names {
        let mut keys: Vec<u64> =
            names.zip(0..).map(|(name, serial)| prefix(name) | serial).collect();
        keys.sort_unstable();
        let (by_hash, next_serial) = (Sorted::new(&keys), keys.len() as u64);
        keys.clear();
        keys.extend(0..next_serial);
        Names { by_hash, serials: Sorted::new(&keys), next_serial }
    }

    /// An estimate, because the true size depends on the random seed of the hashes.
    pub fn heap_bytes(&self) -> usize {
        self.serials.rank(u64::MAX) * (2 * size_of::<u64>() + 1)
    }

    /// The positions of all members that may have this name.
    pub fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let prefix = prefix(name);
        let keys = (self.by_hash.rank(prefix)..).map_while(|rank| self.by_hash.get(rank));
        keys.take_while(move |key| key & !SERIAL_MASK == prefix)
            .map(|key| self.serials.rank(key & SERIAL_MASK))
    }

    /// Whether the index should be updated, and not be replaced.
    pub fn can_take(&self, changes: usize) -> bool {
        changes <= CHANGES_MAX && self.next_serial + changes as u64 <= SERIAL_MASK
    }

    pub fn push(&mut self, name: &[u8]) {
        self.by_hash.insert(prefix(name) | self.next_serial);
        self.serials.insert(self.next_serial);
        self.next_serial += 1;
    }

    pub fn remove(&mut self, name: &[u8], position: usize) {
        let serial = self.serials.get(position).expect("each member has a serial");
        self.by_hash.remove(prefix(name) | serial);
        self.serials.remove(serial);
    }
}

/// A sorted set with at least one page.
#[derive(Clone, Debug)]
struct Sorted(Vec<Page>);

#[derive(Clone, Debug)]
struct Page {
    /// Smaller numbers belong to an earlier page, if there is one.
    low: u64,
    /// How many numbers the earlier pages have.
    before: usize,
    numbers: Arc<Vec<u64>>,
}

impl Page {
    fn new(before: usize, numbers: Vec<u64>) -> Page {
        Page { low: numbers[0], before, numbers: Arc::new(numbers) }
    }
}

impl Sorted {
    fn new(numbers: &[u64]) -> Sorted {
        let pages = numbers.chunks(PAGE_LEN_MAX).enumerate();
        Sorted(pages.map(|(index, it)| Page::new(index * PAGE_LEN_MAX, it.to_vec())).collect())
    }

    /// The page to which a number belongs, and its index there.
    fn locate(&self, number: u64) -> (usize, usize) {
        let page = self.0[1..].partition_point(|page| page.low <= number);
        (page, self.0[page].numbers.partition_point(|&it| it < number))
    }

    /// How many numbers are smaller.
    fn rank(&self, number: u64) -> usize {
        let (page, at) = self.locate(number);
        self.0[page].before + at
    }

    fn get(&self, rank: usize) -> Option<u64> {
        let page = &self.0[self.0[1..].partition_point(|page| page.before <= rank)];
        page.numbers.get(rank - page.before).copied()
    }

    fn insert(&mut self, number: u64) {
        let (page, at) = self.locate(number);
        self.0[page + 1..].iter_mut().for_each(|later| later.before += 1);
        let numbers = Arc::make_mut(&mut self.0[page].numbers);
        if numbers.len() == numbers.capacity() {
            numbers.reserve_exact(PAGE_STEP);
        }
        numbers.insert(at, number);
        if numbers.len() >= PAGE_LEN_MAX {
            let upper = numbers.split_off(PAGE_LEN_MAX / 2);
            numbers.shrink_to_fit();
            self.0.insert(page + 1, Page::new(self.0[page].before + PAGE_LEN_MAX / 2, upper));
        }
    }

    fn remove(&mut self, number: u64) {
        let (page, at) = self.locate(number);
        self.0[page + 1..].iter_mut().for_each(|later| later.before -= 1);
        let numbers = Arc::make_mut(&mut self.0[page].numbers);
        assert_eq!(numbers.remove(at), number);
        if numbers.capacity() - numbers.len() > 2 * PAGE_STEP {
            numbers.shrink_to_fit();
        }
        // Old members that stay while others come and go must not keep a page each.
        self.join_if_short(page);
        self.join_if_short(page.saturating_sub(1));
    }

    fn join_if_short(&mut self, page: usize) {
        if let [first, second, ..] = &mut self.0[page..]
            && first.numbers.len() + second.numbers.len() < PAGE_LEN_MAX / 2
        {
            first.numbers = Arc::new([&first.numbers[..], &second.numbers].concat());
            self.0.remove(page + 1);
        }
    }
}
