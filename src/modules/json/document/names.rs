//! An index that finds the members of a large object by name. It consists of sorted pages rather
//! than a hash table, so that clones can share the pages.
//!
//! The index cannot store positions, because a removal shifts all later members. Instead, each
//! member gets an increasing *serial* number, and its position is the rank of its serial among
//! those of the remaining members.

use std::sync::Arc;

use base::hash::hash;

/// The bits of a key in `by_hash` that hold the serial.
const SERIAL_MASK: u64 = (1 << 38) - 1;
const PAGE_LEN_MAX: usize = if cfg!(test) { 32 } else { 2048 };
/// A page grows by this many numbers at a time.
const PAGE_STEP: usize = PAGE_LEN_MAX / 16;
/// With more changes than this at once, rebuilding the index is cheaper than updating it.
const CHANGES_MAX: usize = 16 * PAGE_LEN_MAX;

#[derive(Clone, Debug)]
pub struct MemberIndex {
    /// One key per member: the high bits of the name's hash, followed by the member's serial.
    by_hash: SortedSet,
    /// The serials of the current members, whose ranks are their positions.
    serials: SortedSet,
    next_serial: u64,
}

/// Returns the high bits of the hash of a name, with the bits for the serial cleared.
fn prefix(name: &[u8]) -> u64 {
    hash(name) & !SERIAL_MASK
}

impl MemberIndex {
    pub fn new<'a>(names: impl Iterator<Item = &'a [u8]>) -> MemberIndex {
        let mut keys: Vec<u64> =
            names.zip(0..).map(|(name, serial)| prefix(name) | serial).collect();
        keys.sort_unstable();
        let by_hash = SortedSet::new(&keys);
        let next_serial = keys.len() as u64;

        keys.clear();
        keys.extend(0..next_serial);
        MemberIndex { by_hash, serials: SortedSet::new(&keys), next_serial }
    }

    /// An estimate, because the true size depends on the random seed of the hashes.
    pub fn heap_bytes(&self) -> usize {
        self.serials.rank(u64::MAX) * (2 * size_of::<u64>() + 1)
    }

    /// The positions of all members that may have this name.
    pub fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let prefix = prefix(name);
        let keys = (self.by_hash.rank(prefix)..).map_while(|rank| self.by_hash.get(rank));
        keys.take_while(move |key| (key & !SERIAL_MASK) == prefix)
            .map(|key| self.serials.rank(key & SERIAL_MASK))
    }

    /// Returns true if this many changes should be applied in place rather than by a rebuild.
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

/// A sorted set of numbers with lookup by rank. It always has at least one page.
#[derive(Clone, Debug)]
struct SortedSet(Vec<Page>);

#[derive(Clone, Debug)]
struct Page {
    /// Smaller numbers belong to an earlier page, if there is one.
    low: u64,
    /// The total count of numbers in all earlier pages.
    before: usize,
    numbers: Arc<Vec<u64>>,
}

impl Page {
    fn new(before: usize, numbers: Vec<u64>) -> Page {
        Page { low: numbers[0], before, numbers: Arc::new(numbers) }
    }
}

impl SortedSet {
    fn new(numbers: &[u64]) -> SortedSet {
        let pages = numbers.chunks(PAGE_LEN_MAX).enumerate();
        SortedSet(
            pages.map(|(index, chunk)| Page::new(index * PAGE_LEN_MAX, chunk.to_vec())).collect(),
        )
    }

    /// Returns the page that `number` belongs to, and its index within that page.
    fn locate(&self, number: u64) -> (usize, usize) {
        let page = self.0[1..].partition_point(|page| page.low <= number);
        (page, self.0[page].numbers.partition_point(|&other| other < number))
    }

    /// Returns how many numbers in the set are smaller than `number`.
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
        for later in &mut self.0[page + 1..] {
            later.before += 1;
        }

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
        for later in &mut self.0[page + 1..] {
            later.before -= 1;
        }

        let numbers = Arc::make_mut(&mut self.0[page].numbers);
        assert_eq!(numbers.remove(at), number);
        if numbers.capacity() - numbers.len() > 2 * PAGE_STEP {
            numbers.shrink_to_fit();
        }

        // Without merging, each long-lived member could end up alone on its own page.
        self.join_if_short(page);
        self.join_if_short(page.saturating_sub(1));
    }

    /// Merges a page with the next one if together they fill less than half a page.
    fn join_if_short(&mut self, page: usize) {
        if let [first, second, ..] = &mut self.0[page..]
            && first.numbers.len() + second.numbers.len() < PAGE_LEN_MAX / 2
        {
            first.numbers = Arc::new([&first.numbers[..], &second.numbers].concat());
            self.0.remove(page + 1);
        }
    }
}
