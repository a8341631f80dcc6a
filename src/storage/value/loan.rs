//! Page-level copy-on-write for large strings.
//!
//! A [`Borrower`] on another thread reads the string as it was at one moment, while the [`Lender`]
//! keeps changing it in place. Before its first write to a page, the lender copies that page for
//! the borrower.
//!
//! The lender reads without locking, because it is the only writer. A write waits only while the
//! borrower is copying the same page, and a reallocation only while it is copying any page.
//!
//! Invariants, for as long as a `Loan` exists:
//! - `Loan::address` points to at least `Loan::len` bytes. They belong to `Lender::blob`, or to
//!   `Loan::left` once the lender is dropped, so other owners of the blob cannot change or free
//!   them.
//! - The borrower reads a page there only while it holds the locks of both the address and the
//!   page, and only if the page is `Page::Unchanged`. No page ever returns to that state.

#![allow(unsafe_code)]

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use base::resp::{Blob, blob_bytes};

use super::frozen::{MemoryCharge, MemoryMeter};

const PAGE_BYTES: usize = 4096;

/// Where the borrower finds the original content of a page.
enum Page {
    /// In the string itself.
    Unchanged,
    /// In this copy, which the lender made before its first write to the page.
    Copied(Box<[u8]>),
    /// The borrower has been dropped.
    Unneeded,
}

/// The start of the string's bytes. It changes when the lender reallocates the string.
struct Address(*const u8);

// SAFETY: the invariants of this file say when a thread may read through the pointer.
unsafe impl Send for Address {}

/// The state that the lender and the borrower share.
struct Loan {
    /// The length of the string when it was lent.
    len: usize,
    address: Mutex<Address>,
    pages: Box<[Mutex<Page>]>,
    /// Keeps the string alive after the lender is dropped.
    left: OnceLock<Blob>,
    /// The memory of the copied pages and of `left`. The borrower never locks it.
    charge: Mutex<MemoryCharge>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the other thread has not panicked")
}

impl Loan {
    /// Iterates over the pages that overlap `range`, each with its byte range in the string.
    fn pages(&self, range: &Range<usize>) -> impl Iterator<Item = (&Mutex<Page>, Range<usize>)> {
        let end = range.end.min(self.len);
        let end = if range.start < end { end.div_ceil(PAGE_BYTES) } else { 0 };
        (range.start / PAGE_BYTES..end)
            .map(|at| (&self.pages[at], at * PAGE_BYTES..self.len.min((at + 1) * PAGE_BYTES)))
    }
}

/// The owner's side of a loan, which holds the current string. The string never becomes shorter.
#[derive(Debug)]
pub struct Lender {
    blob: Blob,
    loan: Weak<Loan>,
}

/// The reader's side of a loan, which sees the string as it was when it was lent.
pub struct Borrower(Arc<Loan>);

/// Begins a loan of `blob`. `meter` counts the memory that is retained for the borrower.
pub(super) fn lend(blob: Blob, meter: &MemoryMeter) -> (Lender, Borrower) {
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

    /// Returns a range of the string for editing. If the range ends beyond the string, the string
    /// is first padded with zeros, and grows to `capacity` if it has to be reallocated.
    ///
    /// # Panics
    ///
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
            for (page, span) in loan.pages(&range) {
                if let page @ Page::Unchanged = &mut *lock(page) {
                    lock(&loan.charge).add(span.len());
                    *page = Page::Copied(bytes[span].into());
                }
            }
        }

        if range.end > bytes.len() {
            bytes.resize(range.end, 0);
        }
        // SAFETY: `range` lies within `bytes`, which is borrowed exclusively together with `self`.
        // The borrower does not read `range`, because none of its pages is `Page::Unchanged`.
        // Indexing `bytes` instead would create a mutable reference to all pages, including those
        // being read.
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
        for (page, span) in self.0.pages(&range) {
            let page = lock(page);
            let address = lock(&self.0.address);
            let bytes = match &*page {
                // SAFETY: `span` lies within the `Loan::len` bytes at `address`. The two locks
                // keep the lender from moving or changing them.
                Page::Unchanged => unsafe {
                    std::slice::from_raw_parts(address.0.add(span.start), span.len())
                },
                Page::Copied(bytes) => bytes,
                Page::Unneeded => unreachable!("the borrower exists"),
            };

            let start = range.start.saturating_sub(span.start);
            buffer.extend_from_slice(&bytes[start..range.end.min(span.end) - span.start]);
        }
        buffer
    }
}

impl Drop for Borrower {
    /// Frees the copied pages here, because a write on the event loop may turn out to be the last
    /// owner of the loan and must not have to free them all.
    fn drop(&mut self) {
        for page in &self.0.pages {
            let _freed_without_the_lock = std::mem::replace(&mut *lock(page), Page::Unneeded);
        }
    }
}
