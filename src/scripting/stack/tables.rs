//! Replacements for Lua's list functions. Every loop here reports its work, because the memory
//! limit does not bound the length of a list: a table with thirty entries can have a length of
//! 2^29.
//!
//! Lua may raise errors in this file, because these functions have no Rust values with destructors.
//! The upvalues are the same as in `guards`.

use std::ffi::c_int;

use mlua::{ffi, lua_State};

use super::guards::{refuse_shared, run_original};
use super::hook::{CALL_WORK, spend};

/// The length of the first argument, which must be a table.
///
/// # Safety
///
/// `state` must run a function without Rust values that need to be dropped.
unsafe fn length(state: *mut lua_State) -> c_int {
    // SAFETY: The caller fulfils the condition above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_objlen(state, 1) as c_int
    }
}

/// Copies an item of the first argument to another index.
///
/// # Safety
///
/// See `length`. The first argument must be a table.
unsafe fn copy_item(state: *mut lua_State, from: c_int, to: c_int) {
    // SAFETY: The caller fulfils the conditions above.
    unsafe {
        spend(state, 1);
        ffi::lua_rawgeti_(state, 1, from);
        ffi::lua_rawseti_(state, 1, to);
    }
}

/// `unpack`. Lua's own function overflows when it computes the number of results (CVE-2025-46817).
pub(super) unsafe extern "C-unwind" fn unpack(state: *mut lua_State) -> c_int {
    // SAFETY: The first argument is a table, and the stack has room for all results.
    unsafe {
        let len = length(state);
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 3, len.into()) as c_int;
        let count = (i64::from(last) - i64::from(first) + 1).clamp(0, c_int::MAX.into()) as c_int;
        if ffi::lua_checkstack(state, count) == 0 {
            return ffi::luaL_error(state, c"too many results to unpack".as_ptr());
        }

        for offset in 0..count {
            ffi::lua_rawgeti_(state, 1, first + offset);
        }
        count
    }
}

/// `table.insert`
pub(super) unsafe extern "C-unwind" fn insert(state: *mut lua_State) -> c_int {
    // SAFETY: The first argument is a table, and the new item is the topmost value.
    unsafe {
        refuse_shared(state);
        let end = length(state).wrapping_add(1);
        let index = match ffi::lua_gettop(state) {
            2 => end,
            3 => ffi::luaL_checkinteger(state, 2) as c_int,
            _ => return ffi::luaL_error(state, c"wrong number of arguments to 'insert'".as_ptr()),
        };

        for from in (index..end).rev() {
            copy_item(state, from, from + 1);
        }
        ffi::lua_rawseti_(state, 1, index);
    }
    0
}

/// `table.remove`
pub(super) unsafe extern "C-unwind" fn remove(state: *mut lua_State) -> c_int {
    // SAFETY: The first argument is a table.
    unsafe {
        refuse_shared(state);
        let last = length(state);
        let index = ffi::luaL_optinteger(state, 2, last.into()) as c_int;
        if !(1..=last).contains(&index) {
            return 0;
        }
        ffi::lua_rawgeti_(state, 1, index);
        for to in index..last {
            copy_item(state, to + 1, to);
        }
        ffi::lua_pushnil(state);
        ffi::lua_rawseti_(state, 1, last);
    }
    1
}

/// `table.sort`. Lua's quicksort can need a quadratic number of comparisons, so it is given a
/// comparator that reports its work, unless even the worst case would be quick.
pub(super) unsafe extern "C-unwind" fn sort(state: *mut lua_State) -> c_int {
    const SHORT_LIST: usize = 1000;
    const SHORT_BYTES: usize = 1 << 26;
    // SAFETY: `sandbox.lua` creates this function with the upvalues of `guards`.
    unsafe {
        refuse_shared(state);
        let len = length(state) as usize;
        let longest = (len <= SHORT_LIST).then(|| longest_string(state, len as c_int));
        spend(state, len + len * longest.unwrap_or(0) / 8);

        let is_short = longest.is_some_and(|bytes| len * len * bytes <= SHORT_BYTES);
        if !is_short && ffi::lua_isnoneornil(state, 2) != 0 {
            ffi::lua_settop(state, 1);
            ffi::lua_pushcclosure(state, is_less, 0);
            return run_original(state);
        }
        with_callback(state)
    }
}

/// Returns the bytes of the longest string among the first `len` items of the first argument.
///
/// # Safety
///
/// The first argument is a table, and the stack has room for one value.
unsafe fn longest_string(state: *mut lua_State, len: c_int) -> usize {
    // SAFETY: the caller guarantees the table and the room. Each item is popped again.
    let bytes_of = |index| unsafe {
        ffi::lua_rawgeti_(state, 1, index);
        let is_text = ffi::lua_type(state, -1) == ffi::LUA_TSTRING;
        let bytes = if is_text { ffi::lua_objlen(state, -1) } else { 0 };
        ffi::lua_pop(state, 1);
        bytes
    };
    (1..=len).map(bytes_of).max().unwrap_or(0)
}

/// The default comparator of `table.sort`, which reports its work.
unsafe extern "C-unwind" fn is_less(state: *mut lua_State) -> c_int {
    // SAFETY: Lua's `sort` passes two arguments.
    unsafe {
        let is_text = ffi::lua_type(state, 1) == ffi::LUA_TSTRING;
        spend(state, 8 + if is_text { ffi::lua_objlen(state, 1) / 64 } else { 0 });
        ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2));
    }
    1
}

/// Replaces functions that call their second argument in a loop, such as `table.foreach`. Lua runs
/// no hook for a C function, so such an argument is wrapped in one that reports its work.
pub(super) unsafe extern "C-unwind" fn with_callback(state: *mut lua_State) -> c_int {
    // SAFETY: See `sort`.
    unsafe {
        if ffi::lua_iscfunction(state, 2) != 0 {
            ffi::lua_settop(state, 2);
            ffi::lua_pushcclosure(state, call_back, 1);
        }
        run_original(state)
    }
}

/// The wrapper that [`with_callback`] creates. It reports work and calls the wrapped function.
unsafe extern "C-unwind" fn call_back(state: *mut lua_State) -> c_int {
    // SAFETY: `with_callback` has stored a function in the upvalue.
    unsafe {
        spend(state, CALL_WORK);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, 1);
    }
    1
}
