//! A string that another thread reads as it was at one moment, while its owner changes it in place.
//! Before the first write to a page, the [`Lender`] copies this page for the [`Borrower`].
//!
//! The lender reads without a lock, because only the lender writes. A write waits only while the
//! borrower copies the same page. A reallocation waits while the borrower copies any page.
//!
//! Invariants, as long as a `Loan` exists:
//! - `Loan::address` points to at least `Loan::len` bytes. They belong to `Lender::blob`, or after
//!   the lender's end to `Loan::left`. So other owners of the blob cannot change or free them.
//! - The borrower reads a page there only while it has locked the address and the page, and only if
//!   the page is `Page::Unchanged`. No page returns to this state.

#![allow(unsafe_code)]

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use base::resp::{Blob, blob_bytes};

use super::frozen::{Charge, Meter};

const PAGE_BYTES: usize = 4096;

enum Page {
    Unchanged,
    Copied(Box<[u8]>),
    /// The borrower has ended.
    Unneeded,
}

struct Address(*const u8);

// SAFETY: the invariants of this file say when a thread may read through the pointer.
unsafe impl Send for Address {}

struct Loan {
    len: usize,
    address: Mutex<Address>,
    pages: Box<[Mutex<Page>]>,
    /// The string, after the lender has ended.
    left: OnceLock<Blob>,
    /// The memory of the copied pages and of `left`. The borrower never locks it.
    charge: Mutex<Charge>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the other thread has not panicked")
}

impl Loan {
    /// Iterates over the pages that overlap with `range`, and their places in the string.
    fn pages(&self, range: &Range<usize>) -> impl Iterator<Item = (&Mutex<Page>, Range<usize>)> {
        let end = range.end.min(self.len);
        let end = if range.start < end { end.div_ceil(PAGE_BYTES) } else { 0 };
        (range.start / PAGE_BYTES..end)
            .map(|at| (&self.pages[at], at * PAGE_BYTES..self.len.min((at + 1) * PAGE_BYTES)))
    }
}

/// The current string. It never becomes shorter.
#[derive(Debug)]
pub struct Lender {
    blob: Blob,
    loan: Weak<Loan>,
}

/// The string as it was when it was lent.
pub struct Borrower(Arc<Loan>);

pub(super) fn lend(blob: Blob, meter: &Meter) -> (Lender, Borrower) {
    let loan = Arc::new(Loan {
        len: blob.len(),
        address: Mutex::new(Address(Vec::as_ptr(&blob))),
        pages: blob.chunks(PAGE_BYTES).map(|_| Mutex::new(Page::Unchanged)).collect(),
        left: OnceLock::new(),
        charge: Mutex::new(meter.charge(0)),
    });
    (Lender { blob, loan: Arc::downgrade(&loan) }, Borrower(loan))
}

impl Lender {
    #[inline]
    pub(super) fn blob(&self) -> &Blob {
        &self.blob
    }

    pub(super) fn has_borrower(&self) -> bool {
        self.loan.strong_count() > 0
    }

    /// Whether the blob has no other references, not even weak ones.
    pub(super) fn is_alone(&mut self) -> bool {
        Arc::get_mut(&mut self.blob).is_some()
    }

    /// Returns a part of the string for a change. First extends the string with zeros, if the part
    /// ends after it. If that needs more memory, the string gets this `capacity`.
    ///
    /// # Panics
    /// Unless the lender [is alone](Lender::is_alone).
    pub(super) fn part_mut(&mut self, range: Range<usize>, capacity: usize) -> &mut [u8] {
        assert!(range.start <= range.end && range.end <= capacity);
        let bytes = Arc::get_mut(&mut self.blob).expect("the caller copies a shared string");
        if let Some(loan) = self.loan.upgrade() {
            if range.end > bytes.capacity() {
                let mut address = lock(&loan.address);
                bytes.reserve_exact(capacity - bytes.len());
                *address = Address(bytes.as_ptr());
            }
            for (page, place) in loan.pages(&range) {
                if let page @ Page::Unchanged = &mut *lock(page) {
                    lock(&loan.charge).add(place.len());
                    *page = Page::Copied(bytes[place].into());
                }
            }
        }
        if range.end > bytes.len() {
            bytes.resize(range.end, 0);
        }
        // SAFETY: `range` lies within `bytes`, which is borrowed exclusively together with `self`.
        // The borrower does not read `range`, because none of its pages is `Page::Unchanged`. An
        // index would create a mutable reference to all pages.
        unsafe { std::slice::from_raw_parts_mut(bytes.as_mut_ptr().add(range.start), range.len()) }
    }
}

impl Drop for Lender {
    fn drop(&mut self) {
        if let Some(loan) = self.loan.upgrade() {
            loan.left.get_or_init(|| Blob::clone(&self.blob));
            lock(&loan.charge).add(blob_bytes(&self.blob));
        }
    }
}

impl Borrower {
    /// The length of the string.
    pub fn size(&self) -> usize {
        self.0.len
    }

    /// Copies a part of the string into `buffer`, and returns the copy.
    pub fn read<'b>(&self, range: Range<usize>, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.clear();
        buffer.reserve(range.len());
        for (page, place) in self.0.pages(&range) {
            let (page, address) = (lock(page), lock(&self.0.address));
            let bytes = match &*page {
                // SAFETY: `place` lies within the `Loan::len` bytes at `address`. The two locks
                // keep the lender from moving or changing them.
                Page::Unchanged => unsafe {
                    std::slice::from_raw_parts(address.0.add(place.start), place.len())
                },
                Page::Copied(bytes) => bytes,
                Page::Unneeded => unreachable!("the borrower exists"),
            };
            let start = range.start.saturating_sub(place.start);
            buffer.extend_from_slice(&bytes[start..range.end.min(place.end) - place.start]);
        }
        buffer
    }
}

impl Drop for Borrower {
    /// A write may be the last owner of the loan. It must not have to free all copies.
    fn drop(&mut self) {
        for page in &self.0.pages {
            let _freed_without_the_lock = std::mem::replace(&mut *lock(page), Page::Unneeded);
        }
    }
}
