//! Replaces the command line that `ps` shows with a title (Redis: setproctitle). The arguments may
//! contain a password (`--requirepass`), which every user of the machine could otherwise read.
//!
//! Linux shows the memory that held the arguments when the process started, followed by the
//! environment. We copy both elsewhere, so that the title can be written to that memory. On macOS,
//! we only use the memory of the arguments, so a longer title is cut off.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char};
use std::ptr;
use std::sync::{Mutex, PoisonError};

use base::io::platform::IS_LINUX;

/// Maximum number of bytes on the stack between the pointers to the environment and the first
/// argument. The kernel writes its auxiliary vector there, and up to 8 KiB of random padding.
#[cfg(target_os = "linux")]
const GAP_BYTES_MAX: usize = 64 << 10;

/// The memory that the system shows as the command line.
struct Area {
    start: *mut u8,
    /// Size of the arguments in bytes.
    arguments: usize,
    /// Size of the arguments and the environment in bytes.
    length: usize,
}

// SAFETY: only this module uses the memory of the area.
unsafe impl Send for Area {}

static AREA: Mutex<Option<Area>> = Mutex::new(None);

/// Prepares the memory for titles. Call this first in `main`, because it does nothing once the
/// process has several threads or a modified environment.
pub fn make_room() {
    *AREA.lock().unwrap_or_else(PoisonError::into_inner) = take_area();
}

/// Shows a title instead of the command line. Does nothing if [`make_room`] was not called or
/// failed.
pub fn show(title: &[u8]) {
    let area = AREA.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(Area { start, arguments, length }) = *area else { return };
    let shown = &title[..title.len().min(length - 1)];
    // SAFETY: `start` points to `length` bytes that only this module uses, and the lock is held.
    // `shown` is shorter than `length`, and `arguments` is at least 1 and at most `length`.
    unsafe {
        ptr::write_bytes(start, 0, length);
        ptr::copy_nonoverlapping(shown.as_ptr(), start, shown.len());
        if !IS_LINUX {
            return;
        }

        // If the last byte of the arguments is not zero, the kernel shows a single string instead
        // of all bytes of the arguments.
        if shown.len() + 1 < arguments {
            start.add(arguments - 1).write(b'.');
        } else if shown.len() + 1 == arguments && arguments < length {
            start.add(arguments - 1).write(b' ');
        }
    }
}

/// The number of threads, and the address ranges of the argument and environment strings, from
/// /proc/self/stat. The field numbers below are those of proc(5).
#[cfg(target_os = "linux")]
struct Layout {
    threads: usize,
    arguments: usize,
    arguments_end: usize,
    environment: usize,
    environment_end: usize,
}

#[cfg(target_os = "linux")]
impl Layout {
    fn read() -> Option<Layout> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The program's name in parentheses may contain any character. The third field follows it.
        let (_, fields) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<usize>().ok();
        Some(Layout {
            threads: field(20)?,
            arguments: field(48)?,
            arguments_end: field(49)?,
            environment: field(50)?,
            environment_end: field(51)?,
        })
    }
}

/// Moves the argument and environment strings to the heap, and returns the memory that they
/// occupied. Returns `None` if the stack does not have the layout that the kernel creates.
#[cfg(target_os = "linux")]
fn take_area() -> Option<Area> {
    unsafe extern "C" {
        static mut environ: *mut *mut c_char;
    }
    let layout = Layout::read()?;
    let count = std::env::args_os().count();
    // SAFETY: the code below first checks that the process has a single thread, so the environment
    // cannot change. `environ` points to a list of C strings that ends with a null pointer. If this
    // list is directly below the arguments on the stack, the kernel has created it. Then `count`
    // pointers to the arguments and a null pointer are before it. The copies are never freed, so
    // all replaced pointers stay valid.
    unsafe {
        let variables = environ;
        if layout.threads != 1 || variables.is_null() || layout.arguments == 0 {
            return None;
        }
        let mut end = variables;
        while !(*end).is_null() {
            end = end.add(1);
        }
        let gap = layout.arguments.checked_sub(end as usize)?;
        if gap > GAP_BYTES_MAX || layout.arguments_end != layout.environment {
            return None;
        }
        let arguments = variables.sub(count + 1);
        let start = (*arguments).cast::<u8>();
        if start as usize != layout.arguments {
            return None;
        }
        for index in (0..count).chain(count + 1..end.offset_from(arguments) as usize) {
            let text = arguments.add(index);
            *text = CStr::from_ptr(*text).to_owned().into_raw();
        }
        Some(Area {
            start,
            arguments: layout.arguments_end - layout.arguments,
            length: layout.environment_end - layout.arguments,
        })
    }
}

/// Moves the argument strings to the heap, and returns the memory that they occupied.
#[cfg(target_os = "macos")]
fn take_area() -> Option<Area> {
    // SAFETY: the system keeps `argc` pointers to C strings, and no thread reads them at the start
    // of `main`. The copies are never freed. The area only grows by adjacent strings.
    unsafe {
        let count = *libc::_NSGetArgc() as usize;
        let texts: &mut [*mut c_char] = std::slice::from_raw_parts_mut(*libc::_NSGetArgv(), count);
        let start = *texts.first()?;

        let mut length = 0;
        for text in texts {
            if *text != start.add(length) {
                return None;
            }
            let copy = CStr::from_ptr(*text).to_owned();
            length += copy.as_bytes_with_nul().len();
            *text = copy.into_raw();
        }
        Some(Area { start: start.cast(), arguments: length, length })
    }
}
