//! The global allocator of the process and its memory counters. The server reads `used_memory`
//! before each request if `maxmemory` is set, and for INFO and MEMORY.
//!
//! jemalloc counts the bytes that each thread allocates and frees. Because one process can host
//! several nodes, each node has its own [`Account`], with which its threads register. Each thread
//! periodically publishes its net change to the account. `used_memory` publishes the calling
//! thread's change before reading the total, so the result is always up to date for that thread.
//! A [`Reservation`] counts like an allocation.
//!
//! The global allocator uses jemalloc, except for *blocks*: allocations of 4 MiB or more, which are
//! mapped directly from the kernel (`blocks`). `sparse` implements active defragmentation. Without
//! the `jemalloc` feature, the module `system` provides the same functions as stubs.

#![allow(unsafe_code)]

#[cfg(feature = "jemalloc")]
mod blocks;
#[cfg(fuzzing)]
mod counted;
mod reservation;
#[cfg(feature = "jemalloc")]
mod slabs;
mod spare;
mod sparse;

#[cfg(feature = "jemalloc")]
pub use blocks::{defer_unmapping, take_freed, take_surplus};
#[cfg(fuzzing)]
pub use counted::{reset_thread_peak, thread_allocated, thread_balance, thread_peak};
#[cfg(feature = "jemalloc")]
pub use jemalloc::*;
pub use reservation::Reservation;
pub use spare::append_at_most;
pub use sparse::{FINDS_SPARSE_SLABS, Mover};
#[cfg(not(feature = "jemalloc"))]
pub use system::*;

pub use crate::io::platform::resident_bytes;

/// Memory statistics of the allocator, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocatorStats {
    /// Memory in live allocations.
    pub allocated: usize,
    /// Memory in pages that hold at least one live allocation.
    pub active: usize,
    /// Physical memory, including the allocator's own data and free pages that it keeps.
    pub resident: usize,
    /// The allocator's own data.
    pub metadata: usize,
}

/// Returns the number of bytes that the allocator reserves for an allocation of `bytes` bytes. Up
/// to 64, the result is a multiple of 8. Above 64, there are four sizes for each power of two. The
/// settings in `.cargo/config.toml` select these sizes. Without the settings, some short
/// allocations are 8 bytes longer than the result.
pub const fn size_class(bytes: usize) -> usize {
    // 2^(n - 1) < bytes <= 2^n is a range of width 2^(n - 1), so each quarter is 2^(n - 3) wide.
    let step = if bytes <= 64 { 8 } else { 1 << (usize::BITS - (bytes - 1).leading_zeros() - 3) };
    bytes.div_ceil(step) * step
}

/// Returns the capacity to which a collection should shrink after removals. The capacity changes
/// only if three quarters are unused, so the removals pay for the copy.
pub fn fitted_capacity(len: usize, capacity: usize) -> usize {
    if len.max(4) < capacity / 4 { 2 * len } else { capacity }
}

#[cfg(feature = "jemalloc")]
mod jemalloc {
    use std::alloc::{GlobalAlloc, Layout};
    use std::cell::Cell;
    use std::ffi::{CStr, CString, c_char, c_uint, c_void};
    use std::marker::PhantomData;
    use std::ptr;
    use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

    use tikv_jemalloc_sys as sys;
    use tikv_jemallocator::Jemalloc;

    use super::AllocatorStats;
    use super::blocks::{self, BLOCK_BYTES_MIN, PAGE_BYTES};

    #[global_allocator]
    static GLOBAL: Allocator = Allocator;

    /// Allocates long blocks directly from the kernel, and everything else with jemalloc.
    struct Allocator;

    /// The alignment that all memory from jemalloc has.
    const ALIGN_MIN: usize = 8;

    /// If a layout needs a larger alignment than [`ALIGN_MIN`], rounds its size up to a multiple of
    /// the alignment. For example, 40 bytes with an alignment of 16 bytes become 48 bytes. Without
    /// this, jemalloc may align the memory to 8 bytes only, because tikv-jemallocator does not
    /// request alignments up to 16 bytes.
    #[inline(always)]
    fn aligned(layout: Layout) -> Layout {
        if layout.align() > ALIGN_MIN { layout.pad_to_align() } else { layout }
    }

    /// Whether an allocation is mapped directly from the kernel instead of coming from jemalloc.
    #[inline(always)] // the size is usually known at compile time
    fn is_block(size: usize, align: usize) -> bool {
        size >= BLOCK_BYTES_MIN && align <= PAGE_BYTES
    }

    // SAFETY: only the size and the alignment of a layout decide which allocator is used. So the
    // allocator that has provided memory also frees it. Both allocators keep the contract of
    // `GlobalAlloc`.
    unsafe impl GlobalAlloc for Allocator {
        #[inline]
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            if is_block(layout.size(), layout.align()) {
                return blocks::allocate(layout.size());
            }
            // SAFETY: the caller keeps the contract of this method.
            unsafe { Jemalloc.alloc(aligned(layout)) }
        }

        #[inline]
        unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
            if is_block(layout.size(), layout.align()) {
                return blocks::allocate_zeroed(layout.size());
            }
            // SAFETY: the caller keeps the contract of this method.
            unsafe { Jemalloc.alloc_zeroed(aligned(layout)) }
        }

        #[inline]
        unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
            if is_block(layout.size(), layout.align()) {
                // SAFETY: `memory` has this layout, so it is a block for `layout.size()` bytes. The
                // caller no longer uses it.
                return unsafe { blocks::free(memory, layout.size()) };
            }
            // SAFETY: the caller keeps the contract of this method.
            unsafe { Jemalloc.dealloc(memory, aligned(layout)) }
        }

        #[inline]
        unsafe fn realloc(&self, memory: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
            if is_block(layout.size().max(new_size), layout.align()) {
                // SAFETY: the caller keeps the contract of this method.
                return unsafe { self.resize_block(memory, layout, new_size) };
            }
            let multiple = if layout.align() > ALIGN_MIN { layout.align() } else { 1 };
            let new_size = new_size.next_multiple_of(multiple);
            // SAFETY: the caller keeps the contract of this method. `aligned` returns the layout
            // that the memory was allocated with.
            unsafe { Jemalloc.realloc(memory, aligned(layout), new_size) }
        }
    }

    impl Allocator {
        /// Changes the size of an allocation if the old or the new memory is a block. Returns null
        /// if there is not enough memory.
        ///
        /// # Safety
        /// The contract of `GlobalAlloc::realloc` applies: this allocator must have provided
        /// `memory` with the layout `old`. `new_size` must not be 0, and must not exceed
        /// `isize::MAX` after rounding up to the alignment. If the result is not null, `memory`
        /// must not be used again.
        #[cold]
        unsafe fn resize_block(&self, memory: *mut u8, old: Layout, new_size: usize) -> *mut u8 {
            // SAFETY: if both sizes are sizes of blocks, `memory` is a block for `old.size()`
            // bytes. Otherwise, the caller guarantees that the layout `new` is valid. `memory` and
            // `moved` both have room for the copied bytes.
            unsafe {
                if is_block(old.size().min(new_size), old.align()) {
                    return blocks::resize(memory, old.size(), new_size);
                }
                let new = Layout::from_size_align_unchecked(new_size, old.align());
                let moved = self.alloc(new);
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(memory, moved, old.size().min(new_size));
                    self.dealloc(memory, old);
                }
                moved
            }
        }
    }

    /// The memory counter of one node. Each thread of the node adds its changes to it.
    #[derive(Clone, Copy, Debug)]
    pub struct Account(&'static AtomicI64);

    thread_local! {
        static COUNTERS: Cell<Option<Counters>> = const { Cell::new(None) };
    }

    /// The two jemalloc counters of a thread, and its account.
    #[derive(Clone, Copy)]
    struct Counters {
        allocated: *const u64,
        freed: *const u64,
        /// The value of `net_bytes` that the account already includes.
        published: i64,
        account: Account,
    }

    impl Counters {
        fn of_this_thread(account: Account) -> Option<Self> {
            let allocated = read::<*const u64>(c"thread.allocatedp")?;
            let freed = read::<*const u64>(c"thread.deallocatedp")?;
            if allocated.is_null() || freed.is_null() {
                return None;
            }
            Some(Counters { allocated, freed, published: 0, account })
        }

        /// Returns the number of bytes that the thread has allocated, minus the bytes that it has
        /// freed. The result may be negative, because a thread can free memory of other threads.
        fn net_bytes(&self) -> i64 {
            // SAFETY: `allocated` and `freed` point to counters that jemalloc keeps until their
            // thread ends. Only this thread changes the counters, and only this thread uses the
            // pointers.
            let from_jemalloc = unsafe { (*self.allocated).wrapping_sub(*self.freed) as i64 };
            from_jemalloc + blocks::net_bytes()
        }

        /// Adds the change since the last call to the account.
        fn publish(mut self) -> Self {
            let net_bytes = self.net_bytes();
            self.account.0.fetch_add(net_bytes.wrapping_sub(self.published), Relaxed);
            self.published = net_bytes;
            self
        }
    }

    /// While this value exists, the memory of its thread is counted. Memory that the thread still
    /// holds when the value is dropped stays counted, because other threads of the node may use it.
    #[must_use = "the thread is counted only while this value exists"]
    pub struct Registration {
        /// Makes the type neither `Send` nor `Sync`.
        _thread: PhantomData<*const ()>,
    }

    impl Drop for Registration {
        fn drop(&mut self) {
            publish_thread();
            COUNTERS.set(None);
        }
    }

    impl Account {
        /// Creates an empty account. Its memory is never freed, because threads keep a reference
        /// to it.
        pub fn open() -> Self {
            /// Keeps the counters of two nodes out of the same cache line.
            #[repr(align(128))]
            struct Padded(AtomicI64);

            Account(&Box::leak(Box::new(Padded(AtomicI64::new(0)))).0)
        }

        /// Returns the account of the calling thread. New threads can register with the same
        /// account.
        pub fn of_this_thread() -> Option<Self> {
            COUNTERS.get().map(|counters| counters.account)
        }

        /// Counts the memory that the calling thread allocates and frees from now on.
        pub fn register_thread(self) -> Registration {
            let counters = Counters::of_this_thread(self);
            // Earlier allocations of this thread belong to the application that embeds the node.
            COUNTERS.set(
                counters.map(|counters| Counters { published: counters.net_bytes(), ..counters }),
            );
            Registration { _thread: PhantomData }
        }

        /// Counts the memory of the calling thread from its start to its end. That includes the
        /// memory that the standard library frees around the thread's function.
        pub fn own_thread(self) {
            thread_local! {
                static UNTIL_END: Registration = const { Registration { _thread: PhantomData } };
            }
            COUNTERS.set(Counters::of_this_thread(self));
            // Accessing the thread-local registers its destructor, which runs when the thread
            // exits. glibc and macOS both run it before the one that frees jemalloc's counters.
            UNTIL_END.with(|_| ());
        }
    }

    /// Adds the changes of the calling thread to its account, so that other threads see them. A
    /// helper thread calls this after each job.
    pub fn publish_thread() {
        COUNTERS.set(COUNTERS.get().map(Counters::publish));
    }

    /// Returns the memory in use by the node of the calling thread, in bytes. Each allocation
    /// counts with its rounded size. Changes by other threads count after their next
    /// [`publish_thread`]. Returns 0 if the calling thread is not registered.
    pub fn used_memory() -> usize {
        publish_thread();
        let published = COUNTERS.get().map_or(0, |counters| counters.account.0.load(Relaxed));
        usize::try_from(published).unwrap_or(0)
    }

    /// Returns the bytes that the calling thread has allocated, minus the bytes that it has freed.
    pub fn thread_balance() -> i64 {
        COUNTERS.get().map_or(0, |counters| counters.net_bytes())
    }

    /// Returns how many bytes the calling thread may have taken from the system. Every allocation
    /// raises the result. Only unmapping a block (`blocks`) lowers it, because other freed memory
    /// may stay in the process.
    #[inline]
    pub fn thread_demand() -> i64 {
        let mapped = blocks::net_bytes() + blocks::waiting_bytes() as i64;
        // SAFETY: `allocated` points to a counter that jemalloc keeps until this thread ends. Only
        // this thread changes it.
        COUNTERS.get().map_or(0, |counters| unsafe { *counters.allocated } as i64 + mapped)
    }

    /// Returns how many bytes the calling thread has allocated since it started. Tests use this to
    /// limit the memory of an operation.
    #[cfg(testing)]
    pub fn thread_allocated() -> u64 {
        let allocated = read::<*const u64>(c"thread.allocatedp").filter(|at| !at.is_null());
        // SAFETY: `allocated` points to a counter that jemalloc keeps until this thread ends. Only
        // this thread changes it.
        allocated.map_or(0, |allocated| unsafe { *allocated })
    }

    /// Starts a new measurement for [`thread_peak`].
    #[cfg(testing)]
    pub fn reset_thread_peak() {
        let _ = call(c"thread.peak.reset");
        blocks::reset_peak();
    }

    /// Returns by how many bytes the memory of the calling thread has risen at most since
    /// [`reset_thread_peak`]. It adds the peaks of jemalloc and of blocks, which may not coincide.
    #[cfg(testing)]
    pub fn thread_peak() -> u64 {
        read::<u64>(c"thread.peak.read").unwrap_or(0) + blocks::peak_bytes()
    }

    /// Returns how much memory an allocation of `size` bytes really uses.
    pub fn usable_size(size: usize) -> usize {
        if is_block(size, 1) {
            return blocks::rounded(size);
        }
        // SAFETY: `nallocx` only computes a size. `size` is not 0.
        if size == 0 { 0 } else { unsafe { sys::nallocx(size, 0) } }
    }

    /// Returns current statistics for all threads of the process.
    pub fn stats() -> AllocatorStats {
        // jemalloc caches its statistics. Writing to `epoch` refreshes them.
        write(c"epoch", 1u64);
        let bytes = |name| read::<usize>(name).unwrap_or(0) + blocks::mapped();
        AllocatorStats {
            allocated: bytes(c"stats.allocated"),
            active: bytes(c"stats.active"),
            resident: bytes(c"stats.resident") + blocks::waiting_bytes(),
            metadata: read(c"stats.metadata").unwrap_or(0),
        }
    }

    /// Starts or stops jemalloc's background thread, which returns free pages to the system
    /// (jemalloc-bg-thread). Without it, other threads return the pages when they allocate or free
    /// memory. Returns false if jemalloc does not support the thread on this system.
    pub fn set_background_thread(enabled: bool) -> bool {
        write(c"background_thread", enabled)
    }

    /// Keeps free pages for `ms` milliseconds before they are returned to the system. If memory is
    /// needed again within this time, no system call is necessary.
    pub fn keep_free_pages_for(ms: isize) {
        write(c"arenas.dirty_decay_ms", ms);
        for arena in 0..read::<c_uint>(c"arenas.narenas").unwrap_or(0) {
            // Arenas that are created later use the value set above.
            if let Ok(name) = CString::new(format!("arena.{arena}.dirty_decay_ms")) {
                write(&name, ms);
            }
        }
    }

    /// Returns all free pages to the system.
    pub fn purge() {
        drop(blocks::take_freed());
        // 4096 means all arenas (MALLCTL_ARENAS_ALL).
        let _ = call(c"arena.4096.purge");
    }

    /// Gives the free memory in the calling thread's cache back to the allocator. The cache has up
    /// to 200 allocations of each size, and each of them can keep a whole slab in use. It shrinks
    /// only while its thread works, so a thread that has freed much calls this before it rests.
    pub fn flush_thread_cache() {
        let _ = call(c"thread.tcache.flush");
    }

    /// Returns the name and version of the allocator for INFO.
    pub fn name() -> String {
        let version = read::<*const std::ffi::c_char>(c"version").filter(|p| !p.is_null());
        // SAFETY: `p` points to a static string that ends with a zero byte.
        let version = version.map(|p| unsafe { CStr::from_ptr(p) }.to_string_lossy());
        let numbers = version.as_deref().and_then(|v| v.split('-').next()).unwrap_or("");
        format!("jemalloc-{numbers}")
    }

    /// Returns the allocator's statistics as text for MEMORY MALLOC-STATS.
    pub fn report() -> Option<Vec<u8>> {
        unsafe extern "C" fn append(text: *mut c_void, part: *const c_char) {
            // SAFETY: `text` points to the vector below, which no other code uses during the call.
            // `part` points to a string that ends with a zero byte.
            let (text, part) = unsafe { (&mut *text.cast::<Vec<u8>>(), CStr::from_ptr(part)) };
            text.extend_from_slice(part.to_bytes());
        }
        let mut text: Vec<u8> = Vec::with_capacity(64 << 10);
        // SAFETY: `append` gets a pointer to `text`, which outlives the call. A null pointer means
        // no options.
        unsafe {
            sys::malloc_stats_print(Some(append), (&raw mut text).cast(), ptr::null());
        }
        Some(text)
    }

    /// Reads an integer or boolean setting of jemalloc. If `new` is given, also sets it. Returns
    /// the old value, or `None` if the setting can only be written. The error is an errno.
    pub fn control_integer(name: &CStr, new: Option<i64>) -> Result<Option<i64>, i32> {
        if new.is_some() && name.to_bytes().ends_with(b"hooks") {
            // Hooks are function pointers. jemalloc would call the integer as a function.
            return Err(libc::EPERM);
        }

        let mut failure = libc::EINVAL;
        // The size of the setting is not known, so all possible sizes are tried.
        for size in [8, 4, 2, 1] {
            match exchange(name, [0; 8], new.map(i64::to_le_bytes), size) {
                Ok(old) => return Ok(Some(i64::from_le_bytes(old))),
                Err(libc::EINVAL) => {}
                Err(libc::EPERM) if new.is_some() => match write_only(name, new, size) {
                    Ok(()) => return Ok(None),
                    Err(libc::EINVAL) => {}
                    Err(other) => return Err(other),
                },
                Err(other) => {
                    failure = other;
                    break;
                }
            }
        }
        Err(failure)
    }

    /// The names of jemalloc's string settings. Other settings must not be read as strings, because
    /// their pointers may not point to text.
    const STRINGS: [&str; 12] = [
        "version",
        "config.malloc_conf",
        "opt.dss",
        "opt.percpu_arena",
        "opt.junk",
        "opt.thp",
        "opt.metadata_thp",
        "opt.zero_realloc",
        "opt.stats_print_opts",
        "opt.stats_interval_opts",
        "opt.prof_prefix",
        "thread.prof.name",
    ];

    fn is_string(name: &CStr) -> bool {
        let name = name.to_str().unwrap_or_default();
        STRINGS.contains(&name) || (name.starts_with("arena.") && name.ends_with(".dss"))
    }

    /// Reads a string setting of jemalloc. If `new` is given, also sets it. Returns the old value.
    /// If `new` is `VOID`, runs the action `name` instead and returns `None`. The error is an
    /// errno.
    pub fn control_string(name: &CStr, new: Option<&CStr>) -> Result<Option<Vec<u8>>, i32> {
        if new == Some(c"VOID") {
            return call(name).map(|()| None);
        }
        if !is_string(name) {
            // The error is ENOENT if the name does not exist, and EINVAL if it is not a string.
            return Err(control_integer(name, None).err().unwrap_or(libc::EINVAL));
        }

        let old = exchange(name, [0; 8], None, size_of::<*const c_char>())?;
        let old = ptr::with_exposed_provenance::<c_char>(usize::from_le_bytes(old));
        // SAFETY: `name` is a string setting, so `old` points to a string that ends with a zero
        // byte. jemalloc keeps the string until the setting changes.
        let old = (!old.is_null()).then(|| unsafe { CStr::from_ptr(old) }.to_bytes().to_vec());

        if let Some(new) = new {
            let mut address = new.as_ptr();
            let set = (&raw mut address).cast();
            // SAFETY: `set` points to the address of `new`, a string that ends with a zero byte.
            // jemalloc does not keep this address.
            let failed = unsafe {
                let len = size_of::<*const c_char>();
                sys::mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), set, len)
            };
            if failed != 0 {
                return Err(failed);
            }
        }
        Ok(Some(old.unwrap_or_default()))
    }

    /// Reads a setting of `size` bytes into `old`, and sets it if `new` is given. The error is an
    /// errno.
    fn exchange(
        name: &CStr,
        mut old: [u8; 8],
        mut new: Option<[u8; 8]>,
        size: usize,
    ) -> Result<[u8; 8], i32> {
        let mut len = size;
        let (set, set_len) = match &mut new {
            Some(bytes) => (bytes.as_mut_ptr().cast(), size),
            None => (ptr::null_mut(), 0),
        };
        // SAFETY: `old` and `new` have 8 bytes, and `size` is at most 8. jemalloc returns an error
        // if the setting has another size.
        let failed =
            unsafe { sys::mallctl(name.as_ptr(), old.as_mut_ptr().cast(), &mut len, set, set_len) };
        if failed == 0 { Ok(old) } else { Err(failed) }
    }

    /// Sets a setting of `size` bytes that cannot be read. The error is an errno.
    fn write_only(name: &CStr, new: Option<i64>, size: usize) -> Result<(), i32> {
        let mut bytes = new.unwrap_or(0).to_le_bytes();
        // SAFETY: `bytes` has 8 bytes, and `size` is at most 8. jemalloc only reads them.
        let failed = unsafe {
            let set = bytes.as_mut_ptr().cast();
            sys::mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), set, size)
        };
        if failed == 0 { Ok(()) } else { Err(failed) }
    }

    /// Reads a setting or a counter of jemalloc. Every sequence of bytes must be a valid `T`.
    /// Returns `None` if jemalloc has no value of this name and size.
    fn read<T: Copy>(name: &CStr) -> Option<T> {
        let mut value = std::mem::MaybeUninit::<T>::zeroed();
        let mut len = size_of::<T>();
        // SAFETY: `value` has room for `len` bytes. jemalloc returns an error if the setting has
        // another size.
        let failed = unsafe {
            let out = value.as_mut_ptr().cast::<c_void>();
            sys::mallctl(name.as_ptr(), out, &mut len, ptr::null_mut(), 0)
        };
        // SAFETY: `zeroed` has initialised all bytes of `value`. The caller guarantees that every
        // sequence of bytes is a valid `T`.
        (failed == 0).then(|| unsafe { value.assume_init() })
    }

    /// Changes a setting of jemalloc. Returns whether that succeeded.
    fn write<T: Copy>(name: &CStr, mut value: T) -> bool {
        let new = (&raw mut value).cast::<c_void>();
        // SAFETY: `new` points to `value`. jemalloc copies it, or returns an error if the setting
        // has another size.
        let failed = unsafe {
            sys::mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), new, size_of::<T>())
        };
        failed == 0
    }

    /// Runs an action of jemalloc that has no value, such as a purge. The error is an errno.
    fn call(name: &CStr) -> Result<(), i32> {
        // SAFETY: `name` ends with a zero byte. The null pointers mean that the call neither reads
        // nor writes a value.
        let failed = unsafe {
            sys::mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), ptr::null_mut(), 0)
        };
        if failed == 0 { Ok(()) } else { Err(failed) }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn an_account_counts_the_threads_that_register_with_it() {
            const BIG: usize = 10 << 20;
            let (account, other) = (Account::open(), Account::open());
            assert_eq!(used_memory(), 0);
            let _main = account.register_thread();
            let before = used_memory();
            let kept = vec![1u8; BIG];
            assert!((BIG..BIG + BIG / 10).contains(&(used_memory() - before)));

            let (send, receive) = std::sync::mpsc::channel::<Vec<u8>>();
            let helper = std::thread::spawn(move || {
                let _helper = account.register_thread();
                receive.into_iter().for_each(drop);
                vec![1u8; 2 * BIG]
            });
            send.send(kept).unwrap();
            drop(send);
            let theirs = helper.join().unwrap();
            let foreign = std::thread::spawn(move || {
                let _foreign = other.register_thread();
                let _kept = vec![1u8; BIG];
                used_memory()
            });
            assert!((BIG..BIG + BIG / 10).contains(&foreign.join().unwrap()));
            let used = used_memory() - before;
            assert!((2 * BIG..2 * BIG + BIG / 10).contains(&used), "{used}");
            drop(theirs);
            assert!(used_memory() < before + BIG / 10);
        }

        #[test]
        fn statistics_and_sizes_are_plausible() {
            let seen = stats();
            assert!(seen.allocated > 0 && seen.active >= seen.allocated);
            assert!(seen.resident >= seen.active / 2);
            assert_eq!((usable_size(0), usable_size(40), usable_size(129)), (0, 40, 160));
            assert!(name().starts_with("jemalloc-5."), "{}", name());
            assert!(report().unwrap().starts_with(b"___ Begin jemalloc statistics ___"));
        }

        #[test]
        fn settings_are_read_by_name() {
            assert!(control_integer(c"opt.narenas", None).unwrap().unwrap() > 0);
            assert_eq!(control_integer(c"opt.abort", None), Ok(Some(0)));
            assert_eq!(control_integer(c"nosuch", None), Err(libc::ENOENT));
            assert_eq!(control_integer(c"opt.narenas", Some(1)), Err(libc::EPERM));
            let version = control_string(c"version", None).unwrap().unwrap();
            assert!(version.starts_with(b"5."));
            assert_eq!(control_string(c"nosuch", None), Err(libc::ENOENT));
            assert_eq!(control_string(c"stats.allocated", None), Err(libc::EINVAL));
            assert_eq!(control_string(c"arena.0.purge", Some(c"VOID")), Ok(None));
            purge();
            for enabled in [true, false] {
                assert_eq!(set_background_thread(enabled), crate::io::platform::IS_LINUX);
            }
        }
    }
}

#[cfg(not(feature = "jemalloc"))]
mod system {
    use super::AllocatorStats;

    #[must_use = "the thread is counted only while this value exists"]
    pub struct Registration(());

    #[derive(Clone, Copy, Debug)]
    pub struct Account(());

    impl Account {
        pub fn open() -> Self {
            Account(())
        }

        pub fn of_this_thread() -> Option<Self> {
            None
        }

        pub fn register_thread(self) -> Registration {
            Registration(())
        }

        pub fn own_thread(self) {}
    }

    pub fn publish_thread() {}

    #[must_use = "blocks are collected only while this value exists"]
    pub struct Deferral(());

    pub struct FreedBlocks(());

    pub fn defer_unmapping() -> Deferral {
        Deferral(())
    }

    pub fn take_surplus(_budget_bytes: u64) -> Option<FreedBlocks> {
        None
    }

    pub fn take_freed() -> Option<FreedBlocks> {
        None
    }

    /// Returns the physical memory of the process. Without jemalloc, there are no counters for each
    /// node.
    pub fn used_memory() -> usize {
        super::resident_bytes()
    }

    /// Returns the physical memory of the process, because the counter needs jemalloc.
    #[cfg(not(fuzzing))]
    pub fn thread_balance() -> i64 {
        super::resident_bytes() as i64
    }

    /// Returns 0, because the counter needs jemalloc.
    pub fn thread_demand() -> i64 {
        0
    }

    /// Returns 0, because the counter needs jemalloc.
    #[cfg(all(not(fuzzing), testing))]
    pub fn thread_allocated() -> u64 {
        0
    }

    #[cfg(all(not(fuzzing), testing))]
    pub fn reset_thread_peak() {}

    /// Returns 0, because the counter needs jemalloc.
    #[cfg(all(not(fuzzing), testing))]
    pub fn thread_peak() -> u64 {
        0
    }

    /// Returns `size`, because the real size is not known without jemalloc.
    pub fn usable_size(size: usize) -> usize {
        size
    }

    /// Returns the resident set size for all values except `metadata`.
    pub fn stats() -> AllocatorStats {
        let resident = super::resident_bytes();
        AllocatorStats { allocated: resident, active: resident, resident, metadata: 0 }
    }

    /// Returns false, because the background thread needs jemalloc.
    pub fn set_background_thread(_enabled: bool) -> bool {
        false
    }

    pub fn keep_free_pages_for(_ms: isize) {}

    pub fn purge() {}

    pub fn flush_thread_cache() {}

    /// Returns `None`, because the report needs jemalloc.
    pub fn report() -> Option<Vec<u8>> {
        None
    }

    /// Returns ENOENT, because there are no settings without jemalloc.
    pub fn control_integer(_: &std::ffi::CStr, _: Option<i64>) -> Result<Option<i64>, i32> {
        Err(libc::ENOENT)
    }

    /// Returns ENOENT, because there are no settings without jemalloc.
    pub fn control_string(
        _: &std::ffi::CStr,
        _: Option<&std::ffi::CStr>,
    ) -> Result<Option<Vec<u8>>, i32> {
        Err(libc::ENOENT)
    }

    pub fn name() -> String {
        "libc".to_owned()
    }
}
