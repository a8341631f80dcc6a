//! Interrupts scripts that run for a long time. Lua calls a hook after a number of instructions.
//! The hook asks the host whether the script may continue. Each `Engine` has a [`Watch`].

use std::ffi::{CStr, c_int};

use mlua::ffi;
use mlua::{Lua, lua_State};

use super::Results;
use crate::base::limits::SCRIPT_INSTRUCTIONS_PER_TICK;
use crate::scripting::host::{Tick, with_host};
use crate::scripting::raise::error_line;

const EVERY: c_int = SCRIPT_INSTRUCTIONS_PER_TICK as c_int;

/// The name of the main thread in Lua's registry.
const MAIN_THREAD: &CStr = c"redis.main_thread";

/// The hook of a Lua state.
#[derive(Debug)]
pub(in crate::scripting) struct Watch {
    main: *mut lua_State,
    /// Keeps `main` valid.
    _lua: Lua,
}

impl Watch {
    /// Installs the hook. Coroutines inherit it.
    pub fn new(lua: &Lua) -> mlua::Result<Watch> {
        let mut main = std::ptr::null_mut();
        // SAFETY: No script runs yet, so `state` is the main thread.
        unsafe {
            lua.exec_raw::<()>((), |state| {
                main = state;
                ffi::lua_pushlightuserdata(state, state.cast());
                ffi::lua_setfield(state, ffi::LUA_REGISTRYINDEX, MAIN_THREAD.as_ptr());
                ask_every(state, EVERY);
            })?;
        }
        Ok(Watch { main, _lua: lua.clone() })
    }

    /// Resets the hook after a script was killed. Lua goes back to calling the hook once per
    /// `EVERY` instructions.
    #[inline]
    pub fn renew(&self) {
        // SAFETY: `_lua` keeps `main` valid.
        unsafe {
            if ffi::lua_gethookcount(self.main) != EVERY {
                ask_every(self.main, EVERY);
            }
        }
    }
}

/// Sets how many instructions of a thread run between two calls of the hook.
///
/// # Safety
///
/// `state` must be valid.
unsafe fn ask_every(state: *mut lua_State, instructions: c_int) {
    // SAFETY: The caller guarantees that `state` is valid.
    unsafe { ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, instructions) };
}

/// Resets the hook for a thread whose script has ended with an error.
///
/// # Safety
///
/// `state` must be valid.
pub(super) unsafe fn reset(state: *mut lua_State) {
    // SAFETY: The caller guarantees that `state` is valid.
    unsafe { ask_every(state, EVERY) };
}

unsafe extern "C-unwind" fn hook(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls this with the running thread. `is_killed` drops all Rust values before it
    // returns. If it returns true, it has pushed an error.
    unsafe {
        if is_killed(state) {
            ffi::lua_error(state);
        }
    }
}

/// Asks the host whether the script must end. If so, pushes an error and makes Lua call the hook at
/// each instruction. So a script that catches the error gets it again.
unsafe extern "C" fn is_killed(state: *mut lua_State) -> bool {
    let Some(Tick::Kill(words)) = with_host(|host| host.tick()) else { return false };
    // SAFETY: `Watch::new` has stored the main thread in the registry. It lives as long as `state`.
    unsafe {
        ffi::lua_getfield_(state, ffi::LUA_REGISTRYINDEX, MAIN_THREAD.as_ptr());
        let main = ffi::lua_touserdata(state, -1).cast::<lua_State>();
        ffi::lua_settop(state, -2);
        ask_every(main, 1);
        ask_every(state, 1);
    }
    Results::new(state).error_table(&error_line(words.as_bytes()), false);
    true
}
