//! Replacements for some of Lua's built-in functions, mainly to keep shared tables read-only.
//!
//! Scripts never get a shared table itself, only an empty proxy. The table `behind` in
//! `sandbox.lua` maps each proxy to its shared table. The functions here look up their argument in
//! `behind` and then run Lua's own function in the same stack frame, so that its errors report the
//! script's line. The remaining replacements stop a script from altering the Lua state or evading
//! the hook.
//!
//! Lua may raise errors in this file, because these functions have no Rust values with destructors.

use std::ffi::{CStr, c_int, c_void};

use mlua::ffi;
use mlua::{Lua, Table, lua_CFunction, lua_State};

use super::hook::{self, CALL_WORK, Watchdog};
use super::{interpreter, strings, tables};

const READONLY: &CStr = c"Attempt to modify a readonly table";

/// The upvalue with Lua's own function.
const ORIGINAL: c_int = 1;
/// The upvalue with the table `behind`.
const BEHIND: c_int = 2;
/// The upvalue for any additional value that a replacement needs.
const EXTRA: c_int = 3;

/// Creates a table with a constructor for each replacement. `sandbox.lua` calls the constructors
/// with up to three upvalues.
pub fn table(lua: &Lua) -> mlua::Result<Table> {
    // The names are those that `sandbox.lua` uses.
    let makers: [(&str, lua_CFunction); 21] = [
        ("changes", guard_write),
        ("looks", guard_read),
        ("pairs", pairs),
        ("getmetatable", getmetatable),
        ("loadstring", loadstring),
        ("load", load),
        ("pcall", pcall),
        ("xpcall", xpcall),
        ("collectgarbage", collectgarbage),
        ("starts_coroutine", start_coroutine),
        ("find", strings::find),
        ("match", strings::first_match),
        ("gmatch", strings::gmatch),
        ("gsub", strings::gsub),
        ("rep", strings::rep),
        ("unpack", tables::unpack),
        ("insert", tables::insert),
        ("remove", tables::remove),
        ("sort", tables::sort),
        ("calls_back", tables::with_callback),
        ("works", metered),
    ];

    let table = lua.create_table()?;
    for (name, guard) in makers {
        // SAFETY: The upvalue of `make` is one of the functions above, as `make` requires.
        let maker: mlua::Function = unsafe {
            lua.exec_raw((), |state| {
                ffi::lua_pushlightuserdata(state, guard as *mut c_void);
                ffi::lua_pushcclosure(state, make, 1);
            })?
        };
        table.raw_set(name, maker)?;
    }
    Ok(table)
}

/// The constructor: creates a function whose upvalues are the three arguments.
unsafe extern "C-unwind" fn make(state: *mut lua_State) -> c_int {
    // SAFETY: `table` has stored a `lua_CFunction` in the upvalue, so it can be converted back.
    unsafe {
        let guard = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        let guard = std::mem::transmute::<*mut c_void, lua_CFunction>(guard);
        ffi::lua_settop(state, 3);
        ffi::lua_pushcclosure(state, guard, 3);
    }
    1
}

/// Runs Lua's own function in the current stack frame.
///
/// # Safety
///
/// `state` must run a function whose first upvalue is a C function without upvalues.
pub(super) unsafe fn run_original(state: *mut lua_State) -> c_int {
    // SAFETY: The caller fulfils the condition above.
    unsafe {
        match ffi::lua_tocfunction(state, ffi::lua_upvalueindex(ORIGINAL)) {
            Some(original) => original(state),
            None => 0,
        }
    }
}

/// Pushes the shared table behind the first argument. Returns false and pushes nothing if there is
/// none.
///
/// # Safety
///
/// `state` must run a function whose second upvalue is a table.
unsafe fn push_behind(state: *mut lua_State) -> bool {
    // SAFETY: The caller fulfils the condition above. There are free slots for temporary values.
    unsafe {
        // Every proxy has a metatable. Most other tables have none.
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE || ffi::lua_getmetatable(state, 1) == 0 {
            return false;
        }
        ffi::lua_settop(state, -2);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget_(state, ffi::lua_upvalueindex(BEHIND));
        let found = ffi::lua_type(state, -1) != ffi::LUA_TNIL;
        if !found {
            ffi::lua_settop(state, -2);
        }
        found
    }
}

/// Raises the error for changes to shared tables.
///
/// # Safety
///
/// `state` must run a function without Rust values that need to be dropped.
unsafe fn raise_readonly(state: *mut lua_State) -> c_int {
    // SAFETY: The caller fulfils the condition above.
    unsafe {
        ffi::lua_pushstring_(state, READONLY.as_ptr());
        ffi::lua_error(state)
    }
}

/// Raises an error if the first argument is a shared table.
///
/// # Safety
///
/// See `push_behind` and `raise_readonly`.
pub(super) unsafe fn refuse_shared(state: *mut lua_State) {
    // SAFETY: The caller fulfils the conditions of both functions.
    unsafe {
        if push_behind(state) {
            raise_readonly(state);
        }
    }
}

/// Replaces functions that change their first argument, for example `rawset`. Raises an error for
/// shared tables.
unsafe extern "C-unwind" fn guard_write(state: *mut lua_State) -> c_int {
    // SAFETY: `sandbox.lua` creates this function with the upvalues that `run_original` and
    // `push_behind` require.
    unsafe {
        refuse_shared(state);
        run_original(state)
    }
}

/// Replaces functions that read their first argument, for example `rawget`. They read the shared
/// table instead of its proxy.
unsafe extern "C-unwind" fn guard_read(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`.
    unsafe {
        if push_behind(state) {
            ffi::lua_replace(state, 1);
        }
        run_original(state)
    }
}

/// Replaces `pairs`. The first upvalue is Lua's `next`. The third upvalue is the `next` that reads
/// shared tables.
unsafe extern "C-unwind" fn pairs(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let next = if push_behind(state) { EXTRA } else { ORIGINAL };
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(next));
        ffi::lua_pushvalue(state, 1);
        ffi::lua_pushnil(state);
    }
    3
}

/// Replaces `getmetatable`. A proxy hides its metatable with the value false. Scripts get nil
/// instead, because the shared table has no metatable in Redis.
unsafe extern "C-unwind" fn getmetatable(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`. Lua's function pushes one result.
    unsafe {
        let is_proxy = push_behind(state);
        run_original(state);
        if is_proxy && ffi::lua_toboolean(state, -1) == 0 {
            ffi::lua_pushnil(state);
        }
    }
    1
}

/// Replaces `collectgarbage`. All scripts share the collector, so its settings cannot be changed.
unsafe extern "C-unwind" fn collectgarbage(state: *mut lua_State) -> c_int {
    /// Lua's pause and step multiplier, in percent.
    const SETTING: f64 = 200.0;
    // SAFETY: See `guard_write`.
    unsafe {
        let is_named = ffi::lua_type(state, 1) == ffi::LUA_TSTRING;
        let option =
            if is_named { CStr::from_ptr(ffi::lua_tostring(state, 1)) } else { c"collect" };
        let result = match option.to_bytes() {
            b"stop" | b"restart" => 0.0,
            b"setpause" | b"setstepmul" => SETTING,
            _ => {
                Watchdog::of(state).interrupt_soon();
                return metered(state);
            }
        };
        ffi::luaL_optinteger(state, 2, 0);
        ffi::lua_pushnumber(state, result);
    }
    1
}

/// Replaces functions that can take a long time without a large allocation, for example
/// `table.concat` with many empty strings.
unsafe extern "C-unwind" fn metered(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`.
    unsafe {
        hook::spend(state, CALL_WORK);
        run_original(state)
    }
}

/// Replaces `coroutine.create` and `coroutine.wrap`. Each coroutine counts its own instructions. So
/// without `metered`, many short coroutines would never call the hook.
unsafe extern "C-unwind" fn start_coroutine(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`.
    unsafe {
        hook::shorten_interval(state);
        metered(state)
    }
}

/// Replaces `loadstring`.
unsafe extern "C-unwind" fn loadstring(state: *mut lua_State) -> c_int {
    // SAFETY: `text` stays in its slot. `lua_pushstring_` pushes the name up to its first NUL.
    unsafe {
        let text = strings::text(state, 1);
        let name = ffi::luaL_optlstring(state, 2, text.as_ptr().cast(), std::ptr::null_mut());
        ffi::lua_pushstring_(state, name);
        if interpreter::load(state, text) {
            return 1;
        }
        hook::spend(state, 1);
        ffi::lua_pushnil(state);
        ffi::lua_insert(state, -2);
    }
    2
}

/// Replaces `load`. The first upvalue is a function of `sandbox.lua` that reads the parts of the
/// code.
unsafe extern "C-unwind" fn load(state: *mut lua_State) -> c_int {
    // SAFETY: See `guard_write`.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TFUNCTION);
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(ORIGINAL));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, 2, ffi::LUA_MULTRET);
        ffi::lua_gettop(state)
    }
}

/// Replaces `pcall`. For an error table it returns the field `err`, like Redis 7.2, because older
/// scripts expect a string.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: `lua_pcall` needs a function and its arguments on the stack. The stack has `true` at
    // the bottom and at least one value above it.
    unsafe {
        hook::spend(state, 1);
        if ffi::lua_gettop(state) == 0 {
            ffi::lua_pushnil(state);
        }
        ffi::lua_pushboolean(state, 1);
        ffi::lua_insert(state, 1);
        let args = ffi::lua_gettop(state) - 2;
        if ffi::lua_pcall(state, args, ffi::LUA_MULTRET, 0) != 0 {
            if ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
                ffi::lua_pushstring_(state, c"err".as_ptr());
                ffi::lua_rawget_(state, -2);
                let kept = if ffi::lua_isstring(state, -1) != 0 { -1 } else { -2 };
                ffi::lua_pushvalue(state, kept);
                ffi::lua_replace(state, 2);
                ffi::lua_settop(state, 2);
            }
            ffi::lua_pushboolean(state, 0);
            ffi::lua_replace(state, 1);
        }
        ffi::lua_gettop(state)
    }
}

/// Replaces `xpcall`. Lua's own function writes beyond its stack frame if the called function
/// returns many values.
unsafe extern "C-unwind" fn xpcall(state: *mut lua_State) -> c_int {
    // SAFETY: `lua_pcall` needs a function on the stack, and the position of the error handler.
    unsafe {
        ffi::luaL_checkany(state, 2);
        ffi::lua_settop(state, 2);
        if ffi::lua_type(state, 2) == ffi::LUA_TFUNCTION {
            ffi::lua_pushcclosure(state, call_handler, 1);
        }
        ffi::lua_insert(state, 1);
        let is_ok = ffi::lua_pcall(state, 0, ffi::LUA_MULTRET, 1) == 0;
        if ffi::lua_checkstack(state, 1) == 0 {
            // The stack is full of results. The last result is dropped, so that the status fits.
            ffi::lua_settop(state, -2);
        }
        ffi::lua_pushboolean(state, is_ok.into());
        ffi::lua_replace(state, 1);
        ffi::lua_gettop(state)
    }
}

/// Calls the error handler of `xpcall`, unless the script has been killed. The kill error is raised
/// from the hook, and Lua disables hooks while one is running, so nothing could interrupt the
/// handler.
unsafe extern "C-unwind" fn call_handler(state: *mut lua_State) -> c_int {
    // SAFETY: `xpcall` has stored the handler in the upvalue. Lua passes the error as the argument.
    unsafe {
        if Watchdog::of(state).killed.get().is_none() {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, 1, 1);
        }
    }
    1
}
