//! Interrupts long-running scripts. Each Lua state has a [`Watchdog`], which asks the host once per
//! millisecond whether the script may continue.
//!
//! The watchdog checks the clock on two occasions: when Lua calls the count hook after a number of
//! instructions, and when a library function has reported enough work through [`Watchdog::spend`].
//! The latter is needed because Lua counts a whole C function as one instruction.

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::ptr::null_mut;

use base::io::clock::CycleClock;
use base::limits::SCRIPT_TICK_NS;
use mlua::{ffi, lua_State};

use super::heap::Heap;
use super::{Results, stopped};
use crate::host::{Tick, with_host};
use crate::raise::error_line;
use crate::run::ScriptFailure;

/// The minimum and maximum number of instructions between two calls of the hook.
const INTERVAL_MIN: usize = 16;
const INTERVAL_MAX: usize = 10_000;

/// A single instruction can read a whole string or table, so the hook must run more often when
/// large ones exist. The interval is this number divided by the total size of all large blocks.
const INTERVAL_BYTES: usize = 1 << 32;

/// The units of work between two checks of the clock. A unit is one loop step or a few bytes.
const WORK_PER_POLL: usize = 4096;

/// The work charged for a call of unknown cost.
pub(super) const CALL_WORK: usize = WORK_PER_POLL / 16;

/// The host has ended the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Killed;

/// Enforces the time and memory limits of a Lua state. Every Lua thread of the state can find it,
/// because it is the user data of their allocator.
#[derive(Debug)]
pub struct Watchdog {
    pub(super) heap: Heap,
    /// The main thread. Null while the state is created or closed.
    pub(super) main: Cell<*mut lua_State>,
    /// The error of a script that the host has ended.
    pub(super) killed: Cell<Option<&'static str>>,
    /// The last error that no function of the script has caught.
    pub(super) failure: RefCell<Option<ScriptFailure>>,
    /// The events for which Lua calls the hook. The debugger adds the start of each line.
    pub(super) events: Cell<c_int>,
    /// The units of work that may still be spent before the clock is checked.
    work_left: Cell<usize>,
    /// When the host was last asked whether the script may continue.
    last_tick: Cell<CycleClock>,
}

impl Watchdog {
    pub(super) fn new() -> Watchdog {
        Watchdog {
            heap: Heap::default(),
            main: Cell::new(null_mut()),
            killed: Cell::new(None),
            failure: RefCell::new(None),
            events: Cell::new(ffi::LUA_MASKCOUNT),
            work_left: Cell::new(WORK_PER_POLL),
            last_tick: Cell::new(CycleClock::now()),
        }
    }

    /// Returns the watchdog of a Lua thread.
    ///
    /// # Safety
    ///
    /// `state` must be a thread of an `Interpreter` that lives during `'w`.
    #[inline]
    pub(super) unsafe fn of<'w>(state: *mut lua_State) -> &'w Watchdog {
        let mut watch = null_mut();
        // SAFETY: `Interpreter::new` passes its watchdog to the allocator.
        unsafe {
            ffi::lua_getallocf(state, &mut watch);
            &*watch.cast::<Watchdog>()
        }
    }

    /// Counts work of a library function. After an error, the function must stop.
    #[inline]
    pub fn spend(&self, work: usize) -> Result<(), Killed> {
        match self.work_left.get().checked_sub(work) {
            Some(left) => {
                self.work_left.set(left);
                Ok(())
            }
            None => self.poll(),
        }
    }

    /// Asks the host whether the script may continue, at most once per `SCRIPT_TICK_NS`.
    #[cold]
    pub(super) fn poll(&self) -> Result<(), Killed> {
        if self.killed.get().is_none() && self.last_tick.get().elapsed_ns() >= SCRIPT_TICK_NS {
            if let Some(Tick::Kill(message)) = with_host(|host| host.tick()) {
                self.killed.set(Some(message));
            }
            self.last_tick.set(CycleClock::now());
        }

        if self.killed.get().is_some() {
            self.interrupt_soon();
            return Err(Killed);
        }
        self.work_left.set(WORK_PER_POLL);
        Ok(())
    }

    /// Forces a check at the next instruction of the main thread, and at the next reported work.
    pub(super) fn interrupt_soon(&self) {
        self.work_left.set(0);
        if !self.main.get().is_null() {
            // SAFETY: `main` is valid if it is not null. Lua allows this call at any moment.
            unsafe { set_interval(self.main.get(), 1) };
        }
    }

    /// Collects all garbage.
    ///
    /// # Safety
    ///
    /// `state` must be the running thread of this watchdog's Lua state.
    pub(super) unsafe fn collect(&self, state: *mut lua_State) {
        let may_refuse = self.heap.may_refuse.replace(false);
        // SAFETY: No error is raised, because no allocation fails and no garbage has a finalizer.
        unsafe { ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0) };
        self.heap.may_refuse.set(may_refuse);
        self.heap.note_collection();
    }
}

/// Sets how many instructions of a thread run between two calls of the hook.
///
/// # Safety
///
/// `state` must be valid.
unsafe fn set_interval(state: *mut lua_State, instructions: usize) {
    // SAFETY: The caller guarantees that `state` is valid.
    unsafe {
        ffi::lua_sethook(state, Some(hook), Watchdog::of(state).events.get(), instructions as c_int)
    };
}

/// Call this before a thread creates a coroutine, which inherits the interval. Coroutines keep the
/// shortest interval, because `Watchdog::interrupt_soon` cannot find them.
///
/// # Safety
///
/// `state` must be valid.
pub(super) unsafe fn shorten_interval(state: *mut lua_State) {
    // SAFETY: The caller guarantees that `state` is valid.
    unsafe { set_interval(state, INTERVAL_MIN) };
}

/// The hook that Lua calls. It serves the debugger, ends a killed script, collects garbage if the
/// allocator has asked for it, and adapts its own interval.
unsafe extern "C-unwind" fn hook(state: *mut lua_State, cause: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes the running thread and an event. No Rust value here has a destructor.
    unsafe {
        let watch = Watchdog::of(state);
        if (*cause).event == ffi::LUA_HOOKLINE {
            stopped::before_line(state, watch);
        }

        if watch.poll().is_err() {
            raise_kill(state);
        }
        if watch.heap.needs_collection.get() {
            watch.collect(state);
        }

        if state == watch.main.get() {
            let interval = INTERVAL_BYTES / watch.heap.large_bytes().max(1);
            set_interval(state, interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
        }
    }
}

/// Raises the error of a killed script. From now on, Lua calls the hook at each instruction of the
/// thread. So a script that catches the error gets it again.
///
/// # Safety
///
/// `state` must be the running thread of an `Interpreter`, with three free slots on its stack. The
/// callers must have no Rust values with destructors.
pub(super) unsafe fn raise_kill(state: *mut lua_State) -> ! {
    // SAFETY: The caller fulfils the conditions above. `line` is dropped before the error.
    unsafe {
        let watch = Watchdog::of(state);
        let may_refuse = watch.heap.may_refuse.replace(false);
        let line = error_line(watch.killed.get().unwrap_or_default().as_bytes());
        Results::for_error(state, watch).error_table(&line, false);
        drop(line);
        watch.heap.may_refuse.set(may_refuse);
        set_interval(state, 1);
        ffi::lua_error(state)
    }
}

/// Counts work, and raises an error if the script is killed.
///
/// # Safety
///
/// See [`raise_kill`].
#[inline]
pub(super) unsafe fn spend(state: *mut lua_State, work: usize) {
    // SAFETY: The caller fulfils the conditions of `raise_kill`.
    unsafe {
        if Watchdog::of(state).spend(work).is_err() {
            raise_kill(state);
        }
    }
}
