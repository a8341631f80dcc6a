//! Reduces the memory of an idle node. The program runs most of its code only while it starts.
//! After the start, this module removes the code from the memory of the process.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::io;
use std::ptr;

use crate::base::alloc;

/// Removes the code of the program from the memory of this process. When the process runs a
/// function again, the system loads the code of the function again, usually from the page cache.
pub(super) fn release() {
    // SAFETY: the callback has the type that the function requires.
    unsafe { libc::dl_iterate_phdr(Some(release_object), ptr::null_mut()) };
}

/// Removes the code and the constants of `object` from memory. The system calls this function for
/// the program first, and then for each library. The result 1 ends these calls, so only the program
/// is released.
///
/// # Safety
///
/// `object` must point to the description of a loaded program, with a valid list of its segments.
unsafe extern "C" fn release_object(
    object: *mut libc::dl_phdr_info,
    _size: usize,
    _data: *mut c_void,
) -> c_int {
    let page_bytes = alloc::page_bytes();
    // SAFETY: the caller guarantees that the description and its list are valid.
    let (base, segments) = unsafe {
        let object = &*object;
        let count = usize::from(object.dlpi_phnum);
        (object.dlpi_addr as usize, std::slice::from_raw_parts(object.dlpi_phdr, count))
    };
    let loaded = segments.iter().filter(|segment| segment.p_type == libc::PT_LOAD);
    for segment in loaded.filter(|segment| segment.p_flags & libc::PF_W == 0) {
        let start = base + segment.p_vaddr as usize;
        let bytes = start % page_bytes + segment.p_memsz as usize;
        let first = ptr::with_exposed_provenance_mut(start - start % page_bytes);
        // SAFETY: the system has mapped these pages from the file of the program, and nobody can
        // write to them. So the process reads the same bytes when it needs a page again.
        if unsafe { libc::madvise(first, bytes, libc::MADV_DONTNEED) } != 0 {
            log::debug!("Can't release the code of the start: {}", io::Error::last_os_error());
        }
    }
    1
}
