//! Owns a Lua state, and compiles and calls code in it. Script code runs only inside
//! [`Interpreter::call`], under the limits of the state's `Watchdog`. mlua is used only to set up
//! the state, because its functions do not expect allocations to fail.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::rc::Rc;
use std::sync::Arc;

use base::limits::{SCRIPT_TEXT_BYTES_MAX, SCRIPT_UNCHECKED_BYTES};
use base::resp::ReplyLimits;
use mlua::{Lua, Table, ffi, lua_State};

use super::heap::allocate;
use super::hook::Watchdog;
use super::{FREE_SLOTS, Results, StackValue, Walk};
use crate::bytecode;
use crate::raise::{NO_MEMORY, Raised, error_line};
use crate::run::{ScriptArgs, ScriptFailure};

// The stack indexes of the *pinned* values, which stay at the bottom of the main thread's stack,
// where scripts cannot see them: the error handler, the four `PINNED_TEXTS`, and three tables.
const HANDLER: c_int = 1;
const KEYS_NAME: c_int = 2;
const ARGV_NAME: c_int = 3;
const SCRIPTS: c_int = 6;
const CALLBACKS: c_int = 7;
const GLOBALS: c_int = 8;
/// The number of pinned values.
const PINNED: c_int = GLOBALS;

/// The strings at the bottom of the stack. Lua creates the last two outside of a protected call. If
/// they did not exist already, a failed allocation would end the process.
const PINNED_TEXTS: [&CStr; 4] =
    [c"KEYS", c"ARGV", c"error in error handling", c"C stack overflow"];

/// The parser reads the source in chunks of this size, and the script can be killed between chunks.
const READ_CHUNK_BYTES: usize = 1024;

/// Longer scripts are not checked for assignments to globals, because the check needs a copy of
/// their bytecode. They always access globals through the proxy.
const SEARCHED_TEXT_BYTES_MAX: usize = 64 << 10;

/// The code to run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Callee<'a> {
    /// The compiled script at an index, with the globals KEYS and ARGV.
    Script(usize, ScriptArgs<'a>),
    /// The registered function with a number. It gets keys and arguments as parameters.
    Function(u32, ScriptArgs<'a>),
    /// The compiled library at an index.
    Library(usize),
}

/// A Lua state.
#[derive(Debug)]
pub(crate) struct Interpreter {
    /// The main thread of the state.
    main: *mut lua_State,
    /// The allocator has a pointer to the watchdog, so the watchdog must not move.
    watch: Rc<Watchdog>,
}

impl Interpreter {
    /// Creates a state with Lua's libraries for tables, strings, numbers and coroutines.
    pub fn new() -> mlua::Result<Interpreter> {
        let watch = Rc::new(Watchdog::new());
        // SAFETY: `watch` lives until `drop` has closed the state. `allocate` never returns null
        // here, because `may_refuse` is false.
        let main = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&watch).cast_mut().cast()) };
        watch.main.set(main);
        watch.interrupt_soon();
        let interpreter = Interpreter { main, watch };

        for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
        {
            // SAFETY: These are Lua's own functions, and they need no arguments.
            unsafe { interpreter.lua().create_c_function(open) }?.call::<()>(())?;
        }
        // Lua keeps a second reference to each library here.
        interpreter.lua().unset_named_registry_value("_LOADED")?;
        Ok(interpreter)
    }

    /// Completes the setup by pinning values at the bottom of the stack. `tables` hold the compiled
    /// scripts, the registered functions and the globals of scripts, in this order.
    pub fn pin(&self, tables: [&Table; 3]) -> mlua::Result<()> {
        let state = self.main;
        // SAFETY: No function runs, so the stack is empty. It has room for 20 values.
        unsafe {
            assert_eq!(ffi::lua_gettop(state), 0);
            ffi::lua_pushcclosure(state, handle_error, 0);
            for text in PINNED_TEXTS {
                ffi::lua_pushstring_(state, text.as_ptr());
            }
            for table in tables {
                let key = self.lua().create_registry_value(table)?;
                ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, key.id());
            }
            assert!(
                ffi::lua_gettop(state) == PINNED && ffi::lua_checkstack(state, 2 * FREE_SLOTS) != 0
            );
        }
        Ok(())
    }

    /// The state for mlua.
    pub fn lua(&self) -> &Lua {
        // SAFETY: The state lives as long as `self`.
        unsafe { Lua::get_or_init_from_ptr(self.main) }
    }

    pub fn heap_bytes(&self) -> usize {
        self.watch.heap.bytes()
    }

    /// Sets the memory limit for the following calls.
    pub fn limit_memory(&self, limits: Option<&Arc<ReplyLimits>>) {
        self.watch.heap.set_limits(limits);
    }

    /// Gives the debugger control before each line of all later calls.
    pub fn watch_lines(&self) {
        self.watch.events.set(ffi::LUA_MASKCOUNT | ffi::LUA_MASKLINE);
        self.watch.interrupt_soon();
    }

    /// Compiles a text, and stores the function at an index of the table of scripts.
    pub fn compile(&self, text: &[u8], name: &CStr, index: usize) -> Result<(), String> {
        let state = self.main;
        let heap = &self.watch.heap;
        // SAFETY: `load` raises no error, and `name` is pushed while no allocation can fail.
        self.scoped(|| unsafe {
            ffi::lua_pushstring_(state, name.as_ptr());
            heap.may_refuse.set(true);
            let is_loaded = load(state, text);
            heap.may_refuse.set(false);
            if !is_loaded {
                let message = StackValue::read(state, ffi::lua_gettop(state)).describe();
                return Err(String::from_utf8_lossy(&message).into_owned());
            }

            // Bypass the read-only proxy for the globals if the script never assigns to one,
            // because it doubles the cost of reading a global (benchmark `evalsha 20 gets`). A
            // library always needs the proxy, since its globals change once it is loaded.
            if name == SCRIPT_NAME
                && text.len() <= SEARCHED_TEXT_BYTES_MAX
                && bytecode::only_reads_globals(&dump(state))
            {
                ffi::lua_pushvalue(state, GLOBALS);
                ffi::lua_setfenv(state, -2);
            }
            ffi::lua_rawseti_(state, SCRIPTS, index as c_int);
            Ok(())
        })
    }

    /// Runs code, and passes its result to `read`.
    pub fn call<R>(
        &self,
        callee: Callee<'_>,
        read: impl FnOnce(&mut Walk<'_>, StackValue<'_>) -> Result<R, Raised>,
    ) -> Result<R, ScriptFailure> {
        let state = self.main;
        let watch = &*self.watch;
        // SAFETY: `push_call` pushes the function, and then its arguments. Allocations can
        // fail only inside the protected call. The result stays in its slot while `read` runs.
        self.scoped(|| unsafe {
            let args = self.push_call(callee).map_err(|raised| self.failure_of(raised))?;
            watch.heap.may_refuse.set(true);
            let status = ffi::lua_pcall(state, args, 1, HANDLER);
            watch.heap.may_refuse.set(false);

            let result = StackValue::read(state, PINNED + 1);
            let outcome = match (status, watch.failure.take()) {
                (ffi::LUA_ERRRUN, Some(failure)) => return Err(failure),
                (0, _) if watch.killed.get().is_none() => read(&mut Walk::new(watch), result),
                _ => Err(Raised::table(error_line(&result.describe()), false)),
            };
            outcome.map_err(|raised| self.failure_of(raised))
        })
    }

    /// Pushes the function, followed by its arguments. Returns the number of arguments.
    fn push_call(&self, callee: Callee<'_>) -> Result<c_int, Raised> {
        let state = self.main;
        let (table, index, script_args) = match callee {
            Callee::Script(index, script_args) => (SCRIPTS, index as c_int, Some(script_args)),
            Callee::Function(number, script_args) => {
                (CALLBACKS, number as c_int, Some(script_args))
            }
            Callee::Library(index) => (SCRIPTS, index as c_int, None),
        };
        // SAFETY: `pin` has pushed the tables and has reserved slots. `results` pushes two tables.
        unsafe {
            ffi::lua_rawgeti_(state, table, index);
            let Some(script_args) = script_args else { return Ok(0) };
            let mut results = Results::new(state, &self.watch);
            script_args.push_tables(&mut results);
            results.outcome()?;
            if table == CALLBACKS {
                return Ok(2);
            }
            self.set_global(ARGV_NAME);
            self.set_global(KEYS_NAME);
        }
        Ok(0)
    }

    /// Moves the topmost value into the global whose name is in the slot `name`.
    ///
    /// # Safety
    ///
    /// There must be a value above the pinned values.
    unsafe fn set_global(&self, name: c_int) {
        // SAFETY: `pin` has pushed the name and the table of globals.
        unsafe {
            ffi::lua_pushvalue(self.main, name);
            ffi::lua_insert(self.main, -2);
            ffi::lua_rawset(self.main, GLOBALS);
        }
    }

    /// Converts an error to a failure. If the script was killed, the host's message replaces it.
    fn failure_of(&self, raised: Raised) -> ScriptFailure {
        ScriptFailure::from(self.watch.killed.get().map_or(raised, Raised::text))
    }

    /// Calls `work` and then cleans up after it: pops its values, clears a pending kill, and
    /// collects garbage if there is a lot. Garbage counts as `used_memory` and would otherwise
    /// cause evictions.
    fn scoped<R>(&self, work: impl FnOnce() -> R) -> R {
        let heap = &self.watch.heap;
        // SAFETY: `main` is valid.
        assert_eq!(unsafe { ffi::lua_gettop(self.main) }, PINNED, "only one script runs");
        if !heap.begin() {
            self.collect();
            heap.begin();
        }

        let collect_above_bytes = 2 * heap.bytes() + SCRIPT_UNCHECKED_BYTES;
        let outcome = work();

        // SAFETY: `main` is valid. `work` has ended, so nothing refers to its values.
        unsafe { ffi::lua_settop(self.main, PINNED) };
        self.watch.killed.set(None);
        if heap.needs_collection.get() || heap.bytes() > collect_above_bytes {
            self.collect();
        }
        outcome
    }

    /// Collects all garbage between scripts, including the last script's KEYS and ARGV.
    #[cold]
    pub fn collect(&self) {
        // SAFETY: No script runs, and `pin` has reserved slots.
        unsafe {
            for name in [KEYS_NAME, ARGV_NAME] {
                ffi::lua_pushnil(self.main);
                self.set_global(name);
            }

            // Each collection only halves Lua's buffer for concatenations and its table of strings,
            // so repeat it until little more is freed.
            let mut before = usize::MAX;
            while self.heap_bytes() + SCRIPT_UNCHECKED_BYTES / 4 < before {
                before = self.heap_bytes();
                self.watch.collect(self.main);
            }
        }
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        self.watch.main.set(null_mut());
        // SAFETY: No script runs. The handles of mlua have only weak references to the state.
        unsafe { ffi::lua_close(self.main) };
    }
}

/// The error handler of scripts. It runs where the error was raised, so it can find the line.
unsafe extern "C-unwind" fn handle_error(state: *mut lua_State) -> c_int {
    // SAFETY: Lua passes the error as the first argument. No allocation fails meanwhile.
    unsafe {
        let watch = Watchdog::of(state);
        let may_refuse = watch.heap.may_refuse.replace(false);
        let mut failure =
            ScriptFailure::of_value(&mut Walk::new(watch), StackValue::read(state, 1));
        failure.place = script_place(state);
        watch.failure.replace(Some(failure));
        watch.heap.may_refuse.set(may_refuse);
    }
    1
}

/// The chunk name of `sandbox.lua`.
pub(crate) const SANDBOX_NAME: &str = "=redis";
/// The chunk name of a script of EVAL.
pub(crate) const SCRIPT_NAME: &CStr = c"@user_script";

/// The maximum number of call stack levels to examine. Each tail call counts as a level, so a
/// script can have billions of them.
pub(super) const LEVELS_MAX: c_int = 1000;

/// The chunk and the line number of the innermost function of the running script.
///
/// # Safety
///
/// `state` must be valid.
unsafe fn script_place(state: *mut lua_State) -> Option<(Vec<u8>, i64)> {
    /// A loaded chunk has its whole text as its name.
    const NAME_BYTES_MAX: usize = 1024;
    // SAFETY: `lua_getstack` returns 1 only for an existing level. Then `lua_getinfo` sets
    // `source`, a C string that lives as long as the function, and `currentline`.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let mut level = 1;
        while level < LEVELS_MAX && ffi::lua_getstack(state, level, &mut frame) != 0 {
            ffi::lua_getinfo(state, c"Sl".as_ptr(), &mut frame);
            let source = CStr::from_ptr(frame.source).to_bytes();
            if frame.currentline > 0 && source != SANDBOX_NAME.as_bytes() {
                let name = &source[..source.len().min(NAME_BYTES_MAX)];
                return Some((name.to_vec(), frame.currentline.into()));
            }
            level += 1;
        }
    }
    None
}

/// Compiles a text. Pushes the function and returns true, or pushes an error message. This is the
/// only way to Lua's parser. It raises no error.
///
/// # Safety
///
/// `state` must be the running thread of an `Interpreter`, and have three free slots. The topmost
/// value must be the name of the chunk, as a string without NUL. The parser does not protect its
/// own copy of the name from the collector (CVE-2025-49844). But equal strings are the same object.
pub(super) unsafe fn load(state: *mut lua_State, text: &[u8]) -> bool {
    const BINARY_SIGNATURE: u8 = 27;
    // SAFETY: The caller fulfils the conditions above. `rest` lives while Lua reads from it.
    unsafe {
        let watch = Watchdog::of(state);
        let refusal = if text.first() == Some(&BINARY_SIGNATURE) {
            // Lua does not verify compiled code (CVE-2015-4335).
            "?:1: unexpected symbol near 'char(27)'"
        } else if text.len() > SCRIPT_TEXT_BYTES_MAX {
            // The lexer counts the `=` signs of long brackets in an `int` (CVE-2025-46819).
            NO_MEMORY
        } else {
            let mut rest = text;
            let name = ffi::lua_tostring(state, -1);
            let status = ffi::lua_load(state, read_part, (&raw mut rest).cast(), name);
            let Some(message) = watch.killed.get() else { return status == 0 };
            ffi::lua_settop(state, -2);
            message
        };
        let may_refuse = watch.heap.may_refuse.replace(false);
        Results::for_error(state, watch).text(refusal.as_bytes());
        watch.heap.may_refuse.set(may_refuse);
    }
    false
}

/// Returns the compiled code of a function.
///
/// # Safety
///
/// `state` must be valid, and its topmost value must be the function.
unsafe fn dump(state: *mut lua_State) -> Vec<u8> {
    unsafe extern "C-unwind" fn write(
        _: *mut lua_State,
        part: *const c_void,
        len: usize,
        code: *mut c_void,
    ) -> c_int {
        if len > 0 {
            // SAFETY: `part` has `len` bytes, and `code` points to the vector of `dump`.
            unsafe {
                let part = std::slice::from_raw_parts(part.cast(), len);
                (*code.cast::<Vec<u8>>()).extend_from_slice(part);
            }
        }
        0
    }
    let mut code = Vec::<u8>::new();
    // SAFETY: The caller fulfils the conditions above. Lua allocates nothing and raises no error.
    unsafe { ffi::lua_dump_(state, write, (&raw mut code).cast()) };
    code
}

/// Gives the parser the next part of a text. The text of a killed script ends early.
unsafe extern "C-unwind" fn read_part(
    state: *mut lua_State,
    rest: *mut c_void,
    size: *mut usize,
) -> *const c_char {
    // SAFETY: `load` passes a pointer to a slice, and Lua passes a place for the size.
    unsafe {
        if Watchdog::of(state).poll().is_err() {
            return null();
        }
        let rest = &mut *rest.cast::<&[u8]>();
        let part;
        (part, *rest) = rest.split_at(rest.len().min(READ_CHUNK_BYTES));
        *size = part.len();
        part.as_ptr().cast()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use super::*;
    use crate::{Engine, EngineKind, RedisVersion};

    /// The C functions that exist in a state, by address, with the keys that lead to each.
    #[derive(Default)]
    struct Census {
        functions: HashMap<usize, Vec<String>>,
        seen: HashSet<*const c_void>,
    }

    impl Census {
        /// Visits the registry, the globals, the stack and the metatable of strings.
        fn of(interpreter: &Interpreter) -> HashMap<usize, Vec<String>> {
            let (state, mut census) = (interpreter.main, Census::default());
            // SAFETY: All indexes exist, and `visit` removes each value.
            unsafe {
                let roots = [ffi::LUA_REGISTRYINDEX, ffi::LUA_GLOBALSINDEX];
                for root in roots.into_iter().chain(1..=ffi::lua_gettop(state)) {
                    ffi::lua_pushvalue(state, root);
                    census.visit(state, "");
                }
            }
            census.functions
        }

        /// Visits the topmost value with everything that it refers to, and removes the value.
        unsafe fn visit(&mut self, state: *mut lua_State, name: &str) {
            // SAFETY: Each function gets a value of the type that it needs, and the stack has room.
            unsafe {
                assert_ne!(ffi::lua_checkstack(state, 8), 0);
                let (place, kind) = (ffi::lua_gettop(state), ffi::lua_type(state, -1));
                if let Some(function) = ffi::lua_tocfunction(state, place) {
                    self.functions.entry(function as usize).or_default().push(name.into());
                }
                if kind == ffi::LUA_TSTRING || self.seen.insert(ffi::lua_topointer(state, place)) {
                    if ffi::lua_getmetatable(state, place) != 0 {
                        self.visit(state, "");
                    }
                    if matches!(kind, ffi::LUA_TFUNCTION | ffi::LUA_TUSERDATA | ffi::LUA_TTHREAD) {
                        ffi::lua_getfenv(state, place);
                        self.visit(state, "");
                    }
                    let mut upvalue = 1;
                    while !ffi::lua_getupvalue(state, place, upvalue).is_null() {
                        self.visit(state, "");
                        upvalue += 1;
                    }
                    ffi::lua_pushnil(state);
                    while kind == ffi::LUA_TTABLE && ffi::lua_next(state, place) != 0 {
                        let key = StackValue::read(state, place + 1).describe().into_owned();
                        self.visit(state, &String::from_utf8_lossy(&key));
                        ffi::lua_pushvalue(state, -1);
                        self.visit(state, "");
                    }
                }
                ffi::lua_settop(state, place - 1);
            }
        }
    }

    #[test]
    fn dangerous_functions_of_lua_do_not_exist_in_a_state() {
        let whole = Census::of(&Interpreter::new().expect("a state"));
        for kind in [EngineKind::Scripts, EngineKind::Functions] {
            let engine = Engine::new(kind, RedisVersion([0; 3])).expect("a state");
            let kept = Census::of(&engine.interpreter);
            let gone = whole.iter().filter(|(address, _)| !kept.contains_key(address));
            let gone: BTreeSet<&str> = gone.flat_map(|(_, names)| names).map(|n| &**n).collect();
            for name in "dofile loadfile load loadstring print getfenv setfenv newproxy unpack \
                         xpcall find match gmatch gsub rep insert remove randomseed"
                .split(' ')
            {
                assert!(gone.contains(name), "{name} exists; gone are {gone:?}");
            }
        }
    }
}
