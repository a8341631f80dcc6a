//! Lets the debugger inspect a script that is paused in Lua's hook: its call stack, its local
//! variables, and the results of evaluating more code. None of this is available to scripts.

use std::ffi::{CStr, c_int};
use std::ops::ControlFlow;

use mlua::{ffi, lua_State};

use super::hook::{self, Watchdog};
use super::interpreter::{self, LEVELS_MAX, SCRIPT_NAME};
use super::{StackValue, Walk};
use crate::debugger;
use crate::host::Tick;

unsafe extern "C" {
    /// Makes the thread `to` continue the count of nested C calls of the thread `from`.
    fn lua_setlevel(from: *mut lua_State, to: *mut lua_State);
}

/// A Lua thread that is paused inside its hook. Allocations cannot fail during that time, so Lua
/// raises no errors.
pub(crate) struct Stopped<'s> {
    state: *mut lua_State,
    watch: &'s Watchdog,
}

/// A running function of the script.
pub struct Frame {
    pub name: Option<String>,
    pub line: usize,
    pub is_innermost: bool,
}

/// The kind of value that [`Stopped::evaluate`] produced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evaluated {
    Value,
    SyntaxError,
    Error,
}

/// Gives the debugger control before a line runs.
///
/// # Safety
///
/// `state` must be the running thread of `watch`, inside the hook.
#[cold]
pub(super) unsafe fn before_line(state: *mut lua_State, watch: &Watchdog) {
    let may_refuse = watch.heap.may_refuse.replace(false);
    if let Tick::Kill(error) = debugger::before_line(&Stopped { state, watch }) {
        watch.killed.set(Some(error));
    }
    watch.heap.may_refuse.set(may_refuse);
}

impl Stopped<'_> {
    pub fn is_killed(&self) -> bool {
        self.watch.killed.get().is_some()
    }

    /// The running functions, innermost first.
    fn levels(&self) -> impl Iterator<Item = ffi::lua_Debug> {
        // SAFETY: `state` is valid, and zeros are a valid `lua_Debug`.
        (0..LEVELS_MAX).map_while(|level| unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            (ffi::lua_getstack(self.state, level, &mut frame) != 0).then_some(frame)
        })
    }

    /// The current line of a function from `levels`. `None` if the function is not in the script.
    fn line_of(&self, frame: &mut ffi::lua_Debug) -> Option<usize> {
        // SAFETY: `lua_getinfo` sets `source` to a C string that lives as long as the function.
        let source = unsafe {
            ffi::lua_getinfo(self.state, c"Sl".as_ptr(), frame);
            CStr::from_ptr(frame.source)
        };
        if source == SCRIPT_NAME { usize::try_from(frame.currentline).ok() } else { None }
    }

    /// The line that is about to run, if it is a line of the script.
    pub fn line(&self) -> Option<usize> {
        self.line_of(&mut self.levels().next()?)
    }

    /// The running functions of the script, innermost first.
    pub fn frames(&self) -> impl Iterator<Item = Frame> {
        self.levels().enumerate().filter_map(|(level, mut frame)| {
            let line = self.line_of(&mut frame)?;
            // SAFETY: `lua_getinfo` sets `name` to null or to a C string of a running function.
            let name = unsafe {
                ffi::lua_getinfo(self.state, c"n".as_ptr(), &mut frame);
                (!frame.name.is_null()).then(|| CStr::from_ptr(frame.name).to_string_lossy().into())
            };
            Some(Frame { name, line, is_innermost: level == 0 })
        })
    }

    /// Visits the named local variables of the script's functions among the innermost `levels`.
    pub fn visit_locals(
        &self,
        levels: usize,
        mut visit: impl FnMut(&mut Walk<'_>, &[u8], StackValue<'_>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let state = self.state;
        for mut frame in self.levels().take(levels) {
            if self.line_of(&mut frame).is_none() {
                continue;
            }
            for index in 1..c_int::MAX {
                // SAFETY: A hook has free slots. `lua_getlocal` pushes a value unless it returns
                // null. The value stays in its slot while `visit` runs.
                unsafe {
                    let name = ffi::lua_getlocal(state, &frame, index);
                    if name.is_null() {
                        break;
                    }
                    let item = StackValue::read(state, ffi::lua_gettop(state));
                    let flow = match CStr::from_ptr(name).to_bytes() {
                        b"(*temporary)" => ControlFlow::Continue(()),
                        name => visit(&mut Walk::new(self.watch), name, item),
                    };
                    ffi::lua_settop(state, -2);
                    flow?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Runs code with the globals and limits of the script, and passes its first result or its
    /// error to `visit`. The code runs in a new Lua thread, because the paused thread has its hook
    /// disabled and could not be interrupted.
    pub fn evaluate<R>(
        &self,
        code: &[u8],
        visit: impl FnOnce(&mut Walk<'_>, Evaluated, StackValue<'_>) -> R,
    ) -> R {
        let heap = &self.watch.heap;
        // SAFETY: A hook has a free slot for the thread, which keeps the thread alive. Allocations
        // can fail only in `load` and in the protected call. Both leave one value on the thread.
        unsafe {
            let thread = ffi::lua_newthread(self.state);
            lua_setlevel(self.state, thread);
            hook::shorten_interval(thread);
            ffi::lua_pushstring_(thread, c"@ldb_eval".as_ptr());

            heap.may_refuse.set(true);
            let outcome = if !interpreter::load(thread, code) {
                Evaluated::SyntaxError
            } else if ffi::lua_pcall(thread, 0, 1, 0) == 0 {
                Evaluated::Value
            } else {
                Evaluated::Error
            };
            heap.may_refuse.set(false);

            let item = StackValue::read(thread, ffi::lua_gettop(thread));
            let result = visit(&mut Walk::new(self.watch), outcome, item);

            // The code may have kept the thread. Without values, it is a dead coroutine.
            ffi::lua_settop(thread, 0);
            ffi::lua_settop(self.state, -2);
            result
        }
    }
}
