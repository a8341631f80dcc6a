//! Replacements for the functions of Lua's library `string` that can run for a long time. They
//! report their work, so that the script can be killed.
//!
//! Lua may raise errors in this file, because these functions have no Rust values with destructors.
//! The safety condition of all functions is the same: `state` must be the running thread of an
//! `Interpreter`, inside a C function.

use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::ops::Range;

use base::limits::SCRIPT_BLOCK_BYTES_MAX;
use mlua::{ffi, lua_State};

use super::hook::{CALL_WORK, Watchdog, raise_kill, spend};
use crate::pattern::{CAPTURES_MAX, Captured, MatchError, Matcher, is_plain};

/// The bytes of an argument, which must be a string or a number. They are valid while the argument
/// stays in its slot.
pub(super) unsafe fn text<'s>(state: *mut lua_State, index: c_int) -> &'s [u8] {
    let mut len = 0;
    // SAFETY: Lua returns `len` bytes, or raises an error.
    unsafe {
        let bytes = ffi::luaL_checklstring(state, index, &mut len);
        std::slice::from_raw_parts(bytes.cast(), len)
    }
}

unsafe fn push_text(state: *mut lua_State, text: &[u8]) {
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len()) }
}

/// Returns the value, or raises the error.
unsafe fn or_raise<T>(state: *mut lua_State, outcome: Result<T, MatchError>) -> T {
    // SAFETY: See the top of the file. `luaL_error` does not return.
    unsafe {
        match outcome {
            Ok(value) => value,
            Err(MatchError::Killed) => raise_kill(state),
            Err(MatchError::Invalid(message)) => {
                ffi::luaL_error(state, c"%s".as_ptr(), message.as_ptr());
                unreachable!("Lua has raised the error")
            }
        }
    }
}

unsafe fn push_capture(state: *mut lua_State, capture: Result<Captured<'_>, MatchError>) {
    // SAFETY: See the top of the file.
    unsafe {
        match or_raise(state, capture) {
            Captured::Text(text) => push_text(state, text),
            Captured::Position(at) => ffi::lua_pushnumber(state, at as f64),
        }
    }
}

/// Pushes the captures of a match, or the whole match if there are none. Returns their number.
unsafe fn push_captures(state: *mut lua_State, matcher: &Matcher, whole: &Range<usize>) -> c_int {
    let count = matcher.count().max(1);
    // SAFETY: The stack gets room for the captures and for an error.
    unsafe {
        if count > 8 {
            ffi::luaL_checkstack_(state, CAPTURES_MAX as c_int + 4, c"too many captures".as_ptr());
        }
        for index in 0..count {
            push_capture(state, matcher.capture(index, whole));
        }
    }
    count as c_int
}

/// The subject, the pattern and the start of the search, from the arguments of `find` or `match`.
unsafe fn search_arguments<'s>(state: *mut lua_State) -> (&'s [u8], &'s [u8], usize) {
    // SAFETY: The arguments stay in their slots until the function returns.
    let (subject, pattern, start) =
        unsafe { (text(state, 1), text(state, 2), ffi::luaL_optinteger(state, 3, 1)) };
    let len = subject.len() as i64;
    let from = if start < 0 { start + len } else { start - 1 };
    (subject, pattern, from.clamp(0, len) as usize)
}

/// `string.find`
pub(super) unsafe extern "C-unwind" fn find(state: *mut lua_State) -> c_int {
    // SAFETY: See the top of the file.
    unsafe {
        let (subject, pattern, from) = search_arguments(state);
        let push_range = |found: Option<&Range<usize>>| {
            let Some(found) = found else {
                ffi::lua_pushnil(state);
                return 1;
            };
            ffi::lua_pushnumber(state, (found.start + 1) as f64);
            ffi::lua_pushnumber(state, found.end as f64);
            2
        };

        if ffi::lua_toboolean(state, 4) != 0 || is_plain(pattern) {
            let start = memchr::memmem::find(&subject[from..], pattern).map(|at| from + at);
            return push_range(start.map(|start| start..start + pattern.len()).as_ref());
        }

        let mut matcher = Matcher::new(subject, pattern, Watchdog::of(state));
        let found = or_raise(state, matcher.find(from));
        let pushed = push_range(found.as_ref());
        match found {
            Some(found) if matcher.count() > 0 => pushed + push_captures(state, &matcher, &found),
            _ => pushed,
        }
    }
}

/// `string.match`
pub(super) unsafe extern "C-unwind" fn first_match(state: *mut lua_State) -> c_int {
    // SAFETY: See the top of the file.
    unsafe {
        let (subject, pattern, from) = search_arguments(state);
        let mut matcher = Matcher::new(subject, pattern, Watchdog::of(state));
        let Some(found) = or_raise(state, matcher.find(from)) else {
            ffi::lua_pushnil(state);
            return 1;
        };
        push_captures(state, &matcher, &found)
    }
}

/// `string.gmatch`
pub(super) unsafe extern "C-unwind" fn gmatch(state: *mut lua_State) -> c_int {
    // SAFETY: See the top of the file. `text` converts numbers to strings in their slots.
    unsafe {
        text(state, 1);
        text(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_pushnumber(state, 0.0);
        ffi::lua_pushcclosure(state, next_match, 3);
    }
    1
}

/// The iterator of `gmatch`. Its upvalues are the subject, the pattern and the next position.
unsafe extern "C-unwind" fn next_match(state: *mut lua_State) -> c_int {
    // SAFETY: `gmatch` has stored two strings and a number in the upvalues.
    unsafe {
        let [subject, pattern, position] = [1, 2, 3].map(ffi::lua_upvalueindex);
        let subject = text(state, subject);
        let pattern = text(state, pattern);
        let mut matcher = Matcher::unanchored(subject, pattern, Watchdog::of(state));
        let from = ffi::lua_tonumber(state, position) as usize;
        let Some(found) = or_raise(state, matcher.find(from)) else { return 0 };
        ffi::lua_pushnumber(state, found.end.max(found.start + 1) as f64);
        ffi::lua_replace(state, position);
        push_captures(state, &matcher, &found)
    }
}

/// The slot of the replacement in `gsub`.
const REPLACEMENT: c_int = 3;

/// `string.gsub`
pub(super) unsafe extern "C-unwind" fn gsub(state: *mut lua_State) -> c_int {
    // SAFETY: See the top of the file. The arguments stay in their slots.
    unsafe {
        let subject = text(state, 1);
        let pattern = text(state, 2);
        let max_replacements = ffi::luaL_optinteger(state, 4, c_int::MAX.into()) as c_int;
        let template = match ffi::lua_type(state, REPLACEMENT) {
            ffi::LUA_TSTRING | ffi::LUA_TNUMBER => Some(text(state, REPLACEMENT)),
            ffi::LUA_TFUNCTION | ffi::LUA_TTABLE => None,
            _ => {
                let message = c"string/function/table expected";
                return ffi::luaL_argerror(state, REPLACEMENT, message.as_ptr());
            }
        };
        ffi::lua_settop(state, REPLACEMENT);

        let mut out = Buffer::new(state);
        let mut matcher = Matcher::new(subject, pattern, Watchdog::of(state));
        let mut count = 0;
        let mut from = 0;
        let mut copied = 0;
        while count < max_replacements
            && let Some(found) = or_raise(state, matcher.find(from))
        {
            out.add(&subject[copied..found.start]);
            let whole = &subject[found.clone()];
            match template {
                Some(template) => expand(&mut out, template, &matcher, &found, whole),
                None => look_up(&mut out, &matcher, &found, whole),
            }

            count += 1;
            // An empty match must still advance the search.
            from = found.end.max(found.start + 1);
            copied = found.end;
            if matcher.is_anchored() {
                break;
            }
        }

        if count == 0 {
            ffi::lua_pushvalue(state, 1);
        } else {
            out.add(&subject[copied..]);
            out.push();
        }
        ffi::lua_pushnumber(state, count.into());
    }
    2
}

/// Appends the replacement for a match. `%0` to `%9` in the template stand for captures.
unsafe fn expand(
    out: &mut Buffer,
    mut template: &[u8],
    matcher: &Matcher,
    found: &Range<usize>,
    whole: &[u8],
) {
    // SAFETY: See the top of the file.
    unsafe {
        while let Some(at) = template.iter().position(|&byte| byte == b'%') {
            out.add(&template[..at]);
            // Lua reads the NUL after a `%` at the end.
            match template.get(at + 1).copied().unwrap_or(0) {
                b'0' => out.add(whole),
                digit @ b'1'..=b'9' => {
                    match or_raise(out.state, matcher.capture((digit - b'1').into(), found)) {
                        Captured::Text(text) => out.add(text),
                        Captured::Position(at) => {
                            out.add(itoa::Buffer::new().format(at).as_bytes())
                        }
                    }
                }
                byte => out.add(&[byte]),
            }
            template = template.get(at + 2..).unwrap_or_default();
        }
        out.add(template);
    }
}

/// Appends the replacement that a function or a table has for a match.
unsafe fn look_up(out: &mut Buffer, matcher: &Matcher, found: &Range<usize>, whole: &[u8]) {
    let state = out.state;
    // SAFETY: See the top of the file. The replacement stays on the stack while it is copied.
    unsafe {
        spend(state, CALL_WORK);
        if ffi::lua_type(state, REPLACEMENT) == ffi::LUA_TFUNCTION {
            ffi::lua_pushvalue(state, REPLACEMENT);
            ffi::lua_call(state, push_captures(state, matcher, found), 1);
        } else {
            push_capture(state, matcher.capture(0, found));
            ffi::lua_gettable_(state, REPLACEMENT);
        }
        if ffi::lua_toboolean(state, -1) == 0 {
            out.add(whole);
        } else if ffi::lua_isstring(state, -1) != 0 {
            out.add(text(state, -1));
        } else {
            let message = c"invalid replacement value (a %s)";
            ffi::luaL_error(state, message.as_ptr(), ffi::luaL_typename(state, -1));
        }
        ffi::lua_settop(state, -2);
    }
}

/// `string.rep`. The output doubles in each round, by copying what has been written so far.
pub(super) unsafe extern "C-unwind" fn rep(state: *mut lua_State) -> c_int {
    // SAFETY: See the top of the file. `reserve` makes room for `total` bytes. Each round copies
    // written bytes to the free room after them.
    unsafe {
        let part = text(state, 1);
        let times = (ffi::luaL_checkinteger(state, 2) as c_int).max(0);
        let total = part.len() * times as usize;
        let mut out = Buffer::new(state);
        if total > 0 {
            out.reserve(total);
            out.add(part);
        }
        while out.len < total {
            let start = out.start();
            let bytes = out.len.min(total - out.len);
            start.copy_to_nonoverlapping(start.add(out.len), bytes);
            out.len += bytes;
        }
        out.push();
    }
    1
}

/// A string builder that replaces Lua's own, which takes 8 KB of native stack per level while
/// `gsub` can be nested 200 times. Long strings are kept in a userdata, so that Lua frees them even
/// after an error.
struct Buffer {
    state: *mut lua_State,
    /// The stack slot for the userdata.
    slot: c_int,
    /// The storage for the text while it fits.
    short: [MaybeUninit<u8>; Buffer::SHORT_BYTES],
    /// The memory of the userdata, or null while the text is short.
    long: *mut u8,
    capacity: usize,
    len: usize,
}

impl Buffer {
    const SHORT_BYTES: usize = 512;

    /// Pushes a slot, which must stay on the stack while the buffer is in use.
    unsafe fn new(state: *mut lua_State) -> Buffer {
        // SAFETY: See the top of the file.
        let slot = unsafe {
            ffi::lua_pushnil(state);
            ffi::lua_gettop(state)
        };
        let short = [MaybeUninit::uninit(); Buffer::SHORT_BYTES];
        Buffer { state, slot, short, long: std::ptr::null_mut(), capacity: short.len(), len: 0 }
    }

    fn start(&mut self) -> *mut u8 {
        if self.long.is_null() { self.short.as_mut_ptr().cast() } else { self.long }
    }

    /// Makes room for `bytes` more bytes, by moving the text to a larger userdata if necessary.
    unsafe fn reserve(&mut self, bytes: usize) {
        if bytes <= self.capacity - self.len {
            return;
        }
        let capacity = (self.len + bytes).max(SCRIPT_BLOCK_BYTES_MAX.min(2 * self.capacity));
        // SAFETY: The old userdata stays in its slot until its `len` bytes are copied.
        unsafe {
            let long = ffi::lua_newuserdata(self.state, capacity).cast::<u8>();
            long.copy_from_nonoverlapping(self.start(), self.len);
            ffi::lua_replace(self.state, self.slot);
            self.long = long;
            self.capacity = capacity;
        }
    }

    unsafe fn add(&mut self, bytes: &[u8]) {
        // SAFETY: `reserve` makes room for `bytes`.
        unsafe {
            spend(self.state, 1 + bytes.len() / 64);
            self.reserve(bytes.len());
            self.start().add(self.len).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
        self.len += bytes.len();
    }

    /// Pushes the text.
    unsafe fn push(&mut self) {
        // SAFETY: The first `len` bytes are written. Lua copies them.
        unsafe { ffi::lua_pushlstring_(self.state, self.start().cast(), self.len) }
    }
}
