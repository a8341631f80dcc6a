//! The stack on which a thread writes a crash report (`process/crash.rs`).

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::ptr;

/// The size of the stack for reports. It is large enough to resolve the symbols of a backtrace.
const STACK_BYTES: usize = 1 << 20;

/// An alternative stack for the signal handler of a thread. The thread's own stack may be full, and
/// the alternative stack of the standard library is small. The value must stay on the thread that
/// created it.
pub struct CrashStack {
    base: *mut c_void,
}

impl CrashStack {
    /// Creates a stack for the calling thread.
    pub fn of_this_thread() -> CrashStack {
        // SAFETY: the mapping is new. `drop` removes it only after no handler can use it any more.
        unsafe {
            let protection = libc::PROT_READ | libc::PROT_WRITE;
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
            let base = libc::mmap(ptr::null_mut(), STACK_BYTES, protection, flags, -1, 0);
            if base == libc::MAP_FAILED {
                return CrashStack { base: ptr::null_mut() };
            }
            let stack = libc::stack_t { ss_sp: base, ss_flags: 0, ss_size: STACK_BYTES };
            libc::sigaltstack(&stack, ptr::null_mut());
            CrashStack { base }
        }
    }
}

impl Drop for CrashStack {
    fn drop(&mut self) {
        if self.base.is_null() {
            return;
        }
        // SAFETY: the type is neither `Send` nor `Sync`. So this is the thread that the stack
        // belongs to.
        unsafe {
            let none = libc::stack_t {
                ss_sp: ptr::null_mut(),
                ss_flags: libc::SS_DISABLE,
                ss_size: STACK_BYTES,
            };
            libc::sigaltstack(&none, ptr::null_mut());
            libc::munmap(self.base, STACK_BYTES);
        }
    }
}
