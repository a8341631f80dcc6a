//! The bridge between Rust and Lua's C API, on which all script libraries are built. Their
//! functions work directly on the Lua stack: they read [`Args`], push [`Results`], and raise
//! ordinary Lua errors.
//!
//! `interpreter` owns the Lua state. `guards`, `strings` and `tables` replace some of Lua's
//! built-in functions. `hook` limits the running time of scripts and `heap` their memory. `stopped`
//! lets the debugger inspect a paused script.
//!
//! Lua raises errors with `longjmp`, which skips Rust destructors. While values with destructors
//! are alive, this code therefore calls only Lua functions that cannot raise an error. Functions
//! that allocate are allowed, because the allocator does not refuse requests during that time; the
//! memory limit is enforced by `Results` instead, which stops pushing values once it is reached.

#![allow(unsafe_code)]

pub(super) mod guards;
mod heap;
pub(super) mod hook;
pub(super) mod interpreter;
pub(super) mod stopped;
mod strings;
mod tables;

use std::borrow::Cow;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::marker::PhantomData;

use base::limits::SCRIPT_BLOCK_BYTES_MAX;
use heap::LARGE_BYTES;
use hook::{CALL_WORK, Watchdog};
use mlua::ffi;
use mlua::{Function, Lua, lua_State};

use super::raise::{COUNTED, NO_MEMORY, Raised, RaisedKind, lua_number};

/// The body of a function. It reads arguments and pushes results.
type Native = Box<dyn Fn(Args<'_>, &mut Results<'_>) -> Result<(), Raised>>;

/// The body of a function with a state of type `T`.
pub(super) type Method<T> = fn(Args<'_>, &mut Results<'_>, &Cell<T>) -> Result<(), Raised>;

/// Number of free stack slots for results at the start of a function. Lua guarantees 20 slots above
/// the arguments. The other slots are for temporary values.
const FREE_SLOTS: c_int = 16;

/// Maximum number of table entries that one call may create. Lua raises an error for larger tables.
const ENTRIES_MAX: u32 = 1 << 26;

/// The name of the metatable of all closures. Its finalizer drops them.
const NATIVE: &CStr = c"redis.native";

/// Creates a Lua function from a closure. The function must live as long as the state. Otherwise
/// its finalizer could run during a script, where the call can fail and turns the hook off.
pub(super) fn function(
    lua: &Lua,
    native: impl Fn(Args<'_>, &mut Results<'_>) -> Result<(), Raised> + 'static,
) -> mlua::Result<Function> {
    let native: Native = Box::new(native);
    // SAFETY: The userdata has the size and the alignment of `Native`. It is initialised before the
    // metatable with the finalizer `drop_closure` is set, so `drop_closure` never sees
    // uninitialised memory.
    unsafe {
        lua.exec_raw((), move |state| {
            ffi::lua_newuserdata(state, size_of::<Native>()).cast::<Native>().write(native);
            if ffi::luaL_newmetatable(state, NATIVE.as_ptr()) != 0 {
                ffi::lua_pushcclosure(state, drop_closure, 0);
                ffi::lua_setfield(state, -2, c"__gc".as_ptr());
            }
            ffi::lua_setmetatable(state, -2);
            ffi::lua_pushcclosure(state, enter, 1);
        })
    }
}

/// The finalizer of closures.
unsafe extern "C-unwind" fn drop_closure(state: *mut lua_State) -> c_int {
    // SAFETY: Lua's garbage collector calls this once for each userdata that `function` has
    // created. Nothing else can call it, because scripts cannot reach the metatable.
    unsafe { ffi::lua_touserdata(state, 1).cast::<Native>().drop_in_place() };
    0
}

/// Return values of `call_body` that make `run` raise the topmost value as an error. Other negative
/// values report an invalid argument as `-1 - index`, so -2 is the first argument.
const RAISE: c_int = c_int::MIN;
const RAISE_WITH_POSITION: c_int = c_int::MIN + 1;

/// The C function that Lua calls for every closure.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    // SAFETY: `function` has stored the closure in the first upvalue. Lua does not collect it while
    // this function runs.
    unsafe {
        let native = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Native>();
        run(state, &**native)
    }
}

/// The C function that Lua calls for every method.
unsafe extern "C-unwind" fn enter_method<T: Copy>(state: *mut lua_State) -> c_int {
    // SAFETY: `Results::object` has stored a `Cell<T>` and a `Method<T>` in the upvalues.
    unsafe {
        let value = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Cell<T>>();
        let method = ffi::lua_touserdata(state, ffi::lua_upvalueindex(2));
        let method = std::mem::transmute::<*mut c_void, Method<T>>(method);
        run(state, &|args, results| method(args, results, value))
    }
}

type Body<'b> = &'b dyn Fn(Args<'_>, &mut Results<'_>) -> Result<(), Raised>;

/// Runs the body of a function, and raises its error.
///
/// # Safety
///
/// `state` must run a C function without Rust values that need to be dropped.
#[inline(always)]
unsafe fn run(state: *mut lua_State, body: Body<'_>) -> c_int {
    // SAFETY: `call_body` drops all Rust values before it returns, so raising an error here skips
    // no destructors. For an error, `call_body` leaves a value on top of the stack.
    unsafe {
        let watch = Watchdog::of(state);
        if watch.spend(CALL_WORK).is_err() {
            hook::raise_kill(state);
        }

        let may_refuse = watch.heap.may_refuse.replace(false);
        let status = call_body(state, watch, &body);
        watch.heap.may_refuse.set(may_refuse);

        match status {
            ..0 if watch.killed.get().is_some() => hook::raise_kill(state),
            RAISE => ffi::lua_error(state),
            RAISE_WITH_POSITION => {
                ffi::luaL_where(state, 1);
                ffi::lua_insert(state, -2);
                ffi::lua_concat(state, 2);
                ffi::lua_error(state)
            }
            argument @ ..0 => {
                ffi::luaL_argerror(state, -1 - argument, ffi::lua_tostring(state, -1))
            }
            results => results,
        }
    }
}

/// Runs the body. A panic cannot leave an `extern "C"` function. It aborts the process instead of
/// unwinding through Lua.
unsafe extern "C" fn call_body(state: *mut lua_State, watch: &Watchdog, body: &Body<'_>) -> c_int {
    // SAFETY: `state` is valid during the call.
    let count = unsafe { ffi::lua_gettop(state) };
    let args = Args { state, count, missing_name: "no value", lifetime: PhantomData };
    let mut results = Results::new(state, watch);
    let outcome = body(args, &mut results);

    match results.outcome().and(outcome) {
        Ok(()) => results.pushed,
        Err(raised) => {
            // SAFETY: `state` is valid during the call. This removes only results.
            unsafe { ffi::lua_settop(state, count) };
            let mut results = Results::for_error(state, watch);
            match *raised.0 {
                RaisedKind::Table { line, counted } => {
                    results.error_table(&line, counted);
                    RAISE
                }
                RaisedKind::WithPosition(message) => {
                    results.text(message.as_bytes());
                    RAISE_WITH_POSITION
                }
                RaisedKind::Text(message) => {
                    results.text(message.as_bytes());
                    RAISE
                }
                RaisedKind::Argument { index, message } => {
                    results.text(message.as_bytes());
                    -1 - index as c_int
                }
            }
        }
    }
}

/// A Lua value on the stack.
#[derive(Clone, Copy, Debug)]
pub(super) enum StackValue<'s> {
    /// The argument does not exist.
    Absent,
    Nil,
    Boolean(bool),
    Number(f64),
    Text(&'s [u8]),
    Table(TableView<'s>),
    Function(FunctionView<'s>),
    /// The null pointer. It means null in JSON.
    Null,
    /// A value of another type, with the type's name.
    Other(&'static str),
}

impl<'s> StackValue<'s> {
    /// Reads the value in a stack slot.
    ///
    /// # Safety
    ///
    /// `state` must be valid, and `slot` a positive stack index of the running function. The value
    /// must stay in its slot during `'s`.
    unsafe fn read(state: *mut lua_State, slot: c_int) -> StackValue<'s> {
        // SAFETY: The caller guarantees that `state` and `slot` are valid.
        unsafe {
            match ffi::lua_type(state, slot) {
                ffi::LUA_TNONE => StackValue::Absent,
                ffi::LUA_TNIL => StackValue::Nil,
                ffi::LUA_TBOOLEAN => StackValue::Boolean(ffi::lua_toboolean(state, slot) != 0),
                ffi::LUA_TNUMBER => StackValue::Number(ffi::lua_tonumber(state, slot)),
                ffi::LUA_TSTRING => StackValue::Text(text_at(state, slot)),
                ffi::LUA_TTABLE => {
                    StackValue::Table(TableView { state, slot, lifetime: PhantomData })
                }
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(state, slot).is_null() => {
                    StackValue::Null
                }
                ffi::LUA_TFUNCTION => {
                    StackValue::Function(FunctionView { state, slot, lifetime: PhantomData })
                }
                ffi::LUA_TTHREAD => StackValue::Other("thread"),
                _ => StackValue::Other("userdata"),
            }
        }
    }

    /// The name of the type in Lua's errors.
    pub fn type_name(self) -> &'static str {
        match self {
            StackValue::Absent => "no value",
            StackValue::Nil => "nil",
            StackValue::Boolean(_) => "boolean",
            StackValue::Number(_) => "number",
            StackValue::Text(_) => "string",
            StackValue::Table(_) => "table",
            StackValue::Function(_) => "function",
            StackValue::Null => "userdata",
            StackValue::Other(name) => name,
        }
    }

    pub fn is_true(self) -> bool {
        matches!(self, StackValue::Boolean(true))
    }

    /// The error text for this value if a script raises it.
    pub fn describe(self) -> Cow<'s, [u8]> {
        match self {
            StackValue::Boolean(value) => Cow::Owned(value.to_string().into_bytes()),
            item => item.to_bytes().unwrap_or(Cow::Borrowed(item.type_name().as_bytes())),
        }
    }

    /// The text of a string or a number. None for other types.
    pub fn to_bytes(self) -> Option<Cow<'s, [u8]>> {
        match self {
            StackValue::Text(text) => Some(Cow::Borrowed(text)),
            StackValue::Number(n) => Some(Cow::Owned(lua_number(n))),
            _ => None,
        }
    }
}

/// Reads the string in a stack slot.
///
/// # Safety
///
/// See [`StackValue::read`]. The value must be a string.
#[inline(always)]
unsafe fn text_at<'s>(state: *mut lua_State, slot: c_int) -> &'s [u8] {
    let mut len = 0;
    // SAFETY: `lua_tolstring` converts nothing, because the value is a string. Lua never moves
    // strings.
    unsafe { std::slice::from_raw_parts(ffi::lua_tolstring(state, slot, &mut len).cast(), len) }
}

/// The arguments of a function. Indexes start at 1.
#[derive(Clone, Copy, Debug)]
pub(super) struct Args<'s> {
    state: *mut lua_State,
    count: c_int,
    /// The name that errors use for a missing argument.
    missing_name: &'static str,
    lifetime: PhantomData<&'s ()>,
}

impl<'s> Args<'s> {
    pub fn len(self) -> usize {
        self.count as usize
    }

    pub fn get(self, index: usize) -> StackValue<'s> {
        if index == 0 || index > self.len() {
            return StackValue::Absent;
        }
        // SAFETY: `index` is the slot of an argument. Arguments stay in their slots until the
        // function returns, because `Results` removes only results.
        unsafe { StackValue::read(self.state, index as c_int) }
    }

    /// Returns an argument if it is a string. This is faster than `get`, as measured with the
    /// benchmark `evalsha 20 calls`.
    #[inline(always)]
    pub fn text(self, index: usize) -> Option<&'s [u8]> {
        // SAFETY: See `get` and `StackValue::read`.
        unsafe {
            let is_text = (1..=self.len()).contains(&index)
                && ffi::lua_type(self.state, index as c_int) == ffi::LUA_TSTRING;
            is_text.then(|| text_at(self.state, index as c_int))
        }
    }

    pub fn iter(self) -> impl ExactSizeIterator<Item = StackValue<'s>> {
        (0..self.len()).map(move |index| self.get(index + 1))
    }

    /// Makes errors use the name `nil` for a missing argument, as in Redis's library `struct`.
    pub fn followed_by_nil(self) -> Self {
        Args { missing_name: "nil", ..self }
    }

    /// An argument as a number. Strings are converted by Lua's rules. None for other values.
    #[inline]
    pub fn to_number(self, index: usize) -> Option<f64> {
        if index == 0 || index > self.len() {
            return None;
        }
        // SAFETY: `index` is the slot of an argument. Both functions leave it unchanged.
        unsafe {
            let slot = index as c_int;
            // Lua converts invalid numbers to 0.
            let number = ffi::lua_tonumber(self.state, slot);
            (number != 0.0 || ffi::lua_isnumber(self.state, slot) != 0).then_some(number)
        }
    }

    /// Like `to_number`, but returns an error for other values.
    #[inline]
    pub fn number(self, index: usize) -> Result<f64, Raised> {
        self.to_number(index).ok_or_else(|| self.unexpected(index, "number"))
    }

    /// The text of an argument. It must be a string or a number.
    #[inline(always)]
    pub fn bytes(self, index: usize) -> Result<Cow<'s, [u8]>, Raised> {
        if let Some(text) = self.text(index) {
            return Ok(Cow::Borrowed(text));
        }
        self.get(index).to_bytes().ok_or_else(|| self.unexpected(index, "string"))
    }

    /// An argument as an integer. Returns `absent` if the argument is missing or nil.
    pub fn integer_or(self, index: usize, absent: i64) -> Result<i64, Raised> {
        match self.get(index) {
            StackValue::Absent | StackValue::Nil => Ok(absent),
            _ => self.number(index).map(|n| n as i64),
        }
    }

    #[cold]
    fn unexpected(self, index: usize, wanted: &str) -> Raised {
        let found = match self.get(index) {
            StackValue::Absent => self.missing_name,
            item => item.type_name(),
        };
        Raised::argument(index, format!("{wanted} expected, got {found}"))
    }
}

/// A token that allows reading tables, and through which functions account for their work and
/// memory. It borrows `Results` mutably, so neither the stack nor a table can change while it
/// exists.
#[derive(Debug)]
pub(super) struct Walk<'w> {
    watch: &'w Watchdog,
}

impl<'w> Walk<'w> {
    fn new(watch: &'w Watchdog) -> Self {
        Walk { watch }
    }

    /// Accounts for `work` units of CPU time. Returns an error if the script has been killed.
    #[inline]
    pub fn spend(&self, work: usize) -> Result<(), Raised> {
        self.watch.spend(work).map_err(|_| Raised::text(KILLED))
    }

    /// Returns an error unless the script may allocate this many more bytes.
    #[inline]
    pub fn admit(&self, bytes: usize) -> Result<(), Raised> {
        if self.watch.heap.admits(bytes) { Ok(()) } else { Err(Raised::text(NO_MEMORY)) }
    }

    /// Makes room for `bytes` more bytes in a buffer, within the memory limit.
    #[inline(always)]
    pub fn reserve(&self, out: &mut Vec<u8>, bytes: usize) -> Result<(), Raised> {
        if bytes <= out.capacity() - out.len() { Ok(()) } else { self.grow(out, bytes) }
    }

    #[cold]
    fn grow(&self, out: &mut Vec<u8>, bytes: usize) -> Result<(), Raised> {
        let capacity = (out.len() + bytes).max(SCRIPT_BLOCK_BYTES_MAX.min(2 * out.capacity()));
        self.admit(capacity)?;
        self.spend(capacity / 64)?;
        out.try_reserve_exact(capacity - out.len()).map_err(|_| Raised::text(NO_MEMORY))
    }
}

/// A table on the stack.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableView<'s> {
    state: *mut lua_State,
    slot: c_int,
    lifetime: PhantomData<&'s ()>,
}

impl TableView<'_> {
    /// Calls `visit` with each key and its value. Stops at the first error.
    pub fn each(
        self,
        walk: &mut Walk<'_>,
        mut visit: impl FnMut(&mut Walk<'_>, StackValue<'_>, StackValue<'_>) -> Result<(), Raised>,
    ) -> Result<(), Raised> {
        let state = self.state;
        // SAFETY: The table stays in its slot during `'s`. The key and the value stay in their
        // slots during `visit`, because the functions of this type restore the stack. `lua_next`
        // raises an error only for a key that is missing in the table. `walk` guarantees that the
        // table does not change.
        unsafe {
            self.reserve()?;
            let key = ffi::lua_gettop(state) + 1;
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, self.slot) != 0 {
                let name = StackValue::read(state, key);
                let value = StackValue::read(state, key + 1);
                let visited = walk.spend(1).and_then(|()| visit(walk, name, value));
                if visited.is_err() {
                    ffi::lua_settop(state, key - 1);
                    return visited;
                }
                ffi::lua_settop(state, key);
            }
        }
        Ok(())
    }

    /// Whether `predicate` returns true for all keys. Stops at the first key for which it returns
    /// false.
    pub fn all_keys(
        self,
        walk: &mut Walk<'_>,
        mut predicate: impl FnMut(StackValue<'_>) -> bool,
    ) -> Result<bool, Raised> {
        let state = self.state;
        let mut count = 0;
        self.reserve()?;
        // SAFETY: See `each`.
        unsafe {
            let key = ffi::lua_gettop(state) + 1;
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, self.slot) != 0 {
                if !predicate(StackValue::read(state, key)) {
                    ffi::lua_settop(state, key - 1);
                    return walk.spend(count).map(|()| false);
                }
                count += 1;
                ffi::lua_settop(state, key);
            }
        }
        walk.spend(count).map(|()| true)
    }

    /// Calls `visit` with the value at an index.
    pub fn item<R>(
        self,
        walk: &mut Walk<'_>,
        index: i32,
        visit: impl FnOnce(&mut Walk<'_>, StackValue<'_>) -> R,
    ) -> Result<R, Raised> {
        walk.spend(1)?;
        self.reserve()?;
        // SAFETY: `reserve` has made room for the value. The table stays in its slot during `'s`.
        unsafe { ffi::lua_rawgeti_(self.state, self.slot, index) };
        Ok(self.visit_top(walk, visit))
    }

    /// Calls `visit` with the value of a field.
    pub fn field<R>(
        self,
        walk: &mut Walk<'_>,
        name: &str,
        visit: impl FnOnce(&mut Walk<'_>, StackValue<'_>) -> R,
    ) -> Result<R, Raised> {
        self.reserve()?;
        // SAFETY: See `item`. Lua copies the name.
        unsafe {
            ffi::lua_pushlstring_(self.state, name.as_ptr().cast(), name.len());
            ffi::lua_rawget_(self.state, self.slot);
        }
        Ok(self.visit_top(walk, visit))
    }

    /// The result of Lua's operator `#`.
    pub fn length(self) -> usize {
        // SAFETY: The table stays in its slot during `'s`.
        unsafe { ffi::lua_objlen(self.state, self.slot) }
    }

    /// Whether the table has a metatable in which a field is neither nil nor false.
    pub fn has_meta_flag(self, name: &str) -> Result<bool, Raised> {
        self.reserve()?;
        // SAFETY: See `field`. Both pushed values are removed.
        unsafe {
            if ffi::lua_getmetatable(self.state, self.slot) == 0 {
                return Ok(false);
            }
            ffi::lua_pushlstring_(self.state, name.as_ptr().cast(), name.len());
            ffi::lua_rawget_(self.state, -2);
            let is_set = ffi::lua_toboolean(self.state, -1) != 0;
            ffi::lua_settop(self.state, -3);
            Ok(is_set)
        }
    }

    /// Calls `visit` with the topmost value, and removes the value.
    #[inline]
    fn visit_top<R>(
        self,
        walk: &mut Walk<'_>,
        visit: impl FnOnce(&mut Walk<'_>, StackValue<'_>) -> R,
    ) -> R {
        // SAFETY: `item` or `field` has pushed the value. It stays in its slot while `visit` runs.
        unsafe {
            let slot = ffi::lua_gettop(self.state);
            let result = visit(walk, StackValue::read(self.state, slot));
            ffi::lua_settop(self.state, slot - 1);
            result
        }
    }

    /// Makes room on the stack for a key, a value and temporary values.
    fn reserve(self) -> Result<(), Raised> {
        // SAFETY: `state` is valid during `'s`.
        match unsafe { ffi::lua_checkstack(self.state, 4) } {
            0 => Err(Raised::library(STACK_OVERFLOW)),
            _ => Ok(()),
        }
    }
}

/// The name of the table of callbacks in Lua's registry.
pub(super) const CALLBACKS_KEY: &str = "redis.callbacks";

/// A Lua function on the stack.
#[derive(Clone, Copy, Debug)]
pub(super) struct FunctionView<'s> {
    state: *mut lua_State,
    slot: c_int,
    lifetime: PhantomData<&'s ()>,
}

impl FunctionView<'_> {
    /// Stores the function in the table [`CALLBACKS_KEY`], at the index `number`.
    pub fn keep(self, number: u32) {
        // SAFETY: The function stays in its slot during `'s`. There are free slots for two
        // temporary values. No `Walk` reads this table, because scripts cannot reach it.
        unsafe {
            ffi::lua_pushlstring_(self.state, CALLBACKS_KEY.as_ptr().cast(), CALLBACKS_KEY.len());
            ffi::lua_rawget_(self.state, ffi::LUA_REGISTRYINDEX);
            if ffi::lua_istable(self.state, -1) != 0 {
                ffi::lua_pushvalue(self.state, self.slot);
                ffi::lua_rawseti_(self.state, -2, number as c_int);
            }
            ffi::lua_settop(self.state, -2);
        }
    }
}

const STACK_OVERFLOW: &str = "stack overflow";

/// An internal error that unwinds the function of a killed script. The script never sees it,
/// because it is replaced by the host's error.
const KILLED: &str = "killed";

/// The memory that a table can need for each entry when it doubles (Lua: two times `Node`).
const ENTRY_BYTES_MAX: usize = 80;

/// The results of a function. Each method pushes one value. To build a table, first push an empty
/// table. Then push each value and move it into the table with a `put` method.
#[derive(Debug)]
pub(super) struct Results<'s> {
    state: *mut lua_State,
    /// The number of values above the arguments.
    pushed: c_int,
    /// The number of values that fit on the stack.
    room: c_int,
    /// The number of table entries that were created.
    entries: u32,
    /// The number of entries that the tables had room for when they were created.
    planned: usize,
    /// The error that has stopped the function, if any. It overrides the result of the closure, and
    /// no more values are pushed once it is set.
    failure: Option<&'static str>,
    watch: &'s Watchdog,
    /// Whether the time and memory limits apply. They do not while an error is being pushed.
    is_limited: bool,
}

impl<'s> Results<'s> {
    fn new(state: *mut lua_State, watch: &'s Watchdog) -> Self {
        watch.heap.is_exhausted.set(false);
        Results { is_limited: true, ..Results::for_error(state, watch) }
    }

    /// Creates results without limits, so that an error can be pushed even for a script that was
    /// killed or is out of memory.
    fn for_error(state: *mut lua_State, watch: &'s Watchdog) -> Self {
        Results {
            state,
            pushed: 0,
            room: FREE_SLOTS,
            entries: 0,
            planned: 0,
            failure: None,
            watch,
            is_limited: false,
        }
    }

    /// The error that has stopped the pushing of values.
    #[inline]
    pub fn outcome(&self) -> Result<(), Raised> {
        match self.failure {
            None => Ok(()),
            Some(message @ (NO_MEMORY | KILLED)) => Err(Raised::text(message)),
            Some(message) => Err(Raised::library(message)),
        }
    }

    /// Whether the function has failed. If so, its remaining work is useless.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Checks the limits before Lua allocates about `bytes` bytes. Small allocations are only
    /// checked after the fact, through `is_exhausted`.
    #[inline]
    fn prepare(&mut self, bytes: usize) {
        if !self.is_limited || self.failure.is_some() {
            return;
        }
        let heap = &self.watch.heap;
        if heap.is_exhausted.get() || (bytes >= LARGE_BYTES && !heap.admits(bytes)) {
            self.failure = Some(NO_MEMORY);
        } else if self.watch.spend(1 + bytes / 16).is_err() {
            self.failure = Some(KILLED);
        }
    }

    /// Pushes one value with `push`, which must not raise an error.
    #[inline]
    fn push(&mut self, push: impl FnOnce(*mut lua_State)) {
        if self.pushed == self.room {
            // SAFETY: `state` is valid while the function runs.
            match unsafe { ffi::lua_checkstack(self.state, 2 * FREE_SLOTS) } {
                0 => self.failure = Some(STACK_OVERFLOW),
                _ => self.room += FREE_SLOTS,
            }
        }
        if self.failure.is_none() {
            push(self.state);
            self.pushed += 1;
        }
    }

    pub fn nil(&mut self) {
        // SAFETY: `push` has made room for the value.
        self.push(|state| unsafe { ffi::lua_pushnil(state) });
    }

    pub fn boolean(&mut self, value: bool) {
        // SAFETY: See `nil`.
        self.push(|state| unsafe { ffi::lua_pushboolean(state, value.into()) });
    }

    #[inline]
    pub fn number(&mut self, value: f64) {
        // SAFETY: See `nil`.
        self.push(|state| unsafe { ffi::lua_pushnumber(state, value) });
    }

    pub fn text(&mut self, text: &[u8]) {
        self.prepare(text.len());
        // SAFETY: See `nil`. Lua copies the bytes.
        self.push(|state| unsafe {
            ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        });
    }

    /// Pushes the null pointer, which scripts know as `cjson.null`.
    pub fn null(&mut self) {
        // SAFETY: See `nil`.
        self.push(|state| unsafe { ffi::lua_pushlightuserdata(state, std::ptr::null_mut()) });
    }

    /// Pushes an empty table with room for `items` array items and `fields` named fields.
    pub fn table(&mut self, items: usize, fields: usize) {
        let size = |n: usize| n.min(ENTRIES_MAX as usize / 2) as c_int;
        self.planned += items + fields;
        self.prepare(items * 16 + fields * ENTRY_BYTES_MAX);
        // SAFETY: See `nil`. `size` keeps both sizes below the limit where Lua raises an error.
        self.push(|state| unsafe { ffi::lua_createtable(state, size(items), size(fields)) });
    }

    /// Checks that there is a table below the topmost `values`. Returns false if the function has
    /// already failed.
    #[inline]
    fn may_put(&mut self, values: c_int) -> bool {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            self.failure = Some("table overflow");
        }
        if self.entries.is_multiple_of(1024) {
            // Any entry can make a table double, and that allocation cannot be refused.
            self.prepare((self.entries as usize).saturating_sub(self.planned) * ENTRY_BYTES_MAX);
        }
        if self.failure.is_some() {
            return false;
        }

        assert!(self.pushed > values, "a table is pushed before its entries");
        // SAFETY: `pushed` is greater than `values`, so the slot exists.
        assert!(unsafe { ffi::lua_istable(self.state, -1 - values) } != 0);
        true
    }

    /// Moves the topmost value into the table below it, at an index.
    #[inline]
    pub fn put_item(&mut self, index: usize) {
        if self.may_put(1) {
            // SAFETY: `may_put` has found the table, and has checked that it stays below Lua's
            // limit.
            unsafe { ffi::lua_rawseti_(self.state, -2, index as c_int) };
            self.pushed -= 1;
        }
    }

    /// Moves the topmost value into the table below it, as a field.
    pub fn put_field(&mut self, name: &str) {
        if self.may_put(1) {
            // SAFETY: `may_put` has found the table. There is a free slot for the name.
            unsafe {
                ffi::lua_pushlstring_(self.state, name.as_ptr().cast(), name.len());
                ffi::lua_insert(self.state, -2);
                ffi::lua_rawset(self.state, -3);
            }
            self.pushed -= 1;
        }
    }

    /// Moves the two topmost values, a key and its value, into the table below them. Nil and NaN
    /// cannot be keys. For them, removes both values and returns the text of Lua's error.
    pub fn put_entry(&mut self) -> Result<(), &'static str> {
        if !self.may_put(2) {
            return Ok(());
        }
        // SAFETY: `may_put` has found the table and two values above it. `lua_rawset` raises an
        // error only for nil and NaN as keys.
        unsafe {
            let refused = match ffi::lua_type(self.state, -2) {
                ffi::LUA_TNIL => Err("table index is nil"),
                ffi::LUA_TNUMBER if ffi::lua_tonumber(self.state, -2).is_nan() => {
                    Err("table index is NaN")
                }
                _ => Ok(()),
            };
            match refused {
                Ok(()) => ffi::lua_rawset(self.state, -3),
                Err(_) => ffi::lua_settop(self.state, -3),
            }
            self.pushed -= 2;
            refused
        }
    }

    /// Gives the topmost table a new metatable in which a field is true.
    pub fn put_meta_flag(&mut self, name: &str) {
        self.table(0, 1);
        self.boolean(true);
        self.put_field(name);
        if self.may_put(1) {
            // SAFETY: `may_put` has found the table. The value above it is the new table.
            unsafe { ffi::lua_setmetatable(self.state, -2) };
            self.pushed -= 1;
        }
    }

    /// Replaces the first result with the topmost value.
    pub fn replace_first(&mut self) {
        if self.failure.is_none() && self.pushed > 1 {
            // SAFETY: There are at least two results.
            unsafe { ffi::lua_replace(self.state, -self.pushed) };
            self.pushed -= 1;
        }
    }

    pub fn drop_last(&mut self) {
        if self.failure.is_none() && self.pushed > 0 {
            // SAFETY: There is at least one result.
            unsafe { ffi::lua_settop(self.state, -2) };
            self.pushed -= 1;
        }
    }

    /// Removes and returns the topmost value if it is a number.
    pub fn take_number(&mut self) -> Option<f64> {
        if self.pushed == 0 {
            return None;
        }
        // SAFETY: There is at least one result.
        unsafe {
            let StackValue::Number(n) = StackValue::read(self.state, ffi::lua_gettop(self.state))
            else {
                return None;
            };
            ffi::lua_settop(self.state, -2);
            self.pushed -= 1;
            Some(n)
        }
    }

    /// Pushes an error table with `line` in its field `err`.
    pub fn error_table(&mut self, line: &[u8], counted: bool) {
        self.table(0, 2);
        self.text(line);
        self.put_field("err");
        if counted {
            self.boolean(true);
            self.put_field(COUNTED);
        }
    }

    /// Pushes a table of functions that share a value. The value needs no finalizer, so scripts may
    /// create such tables.
    pub fn object<T: Copy + 'static>(&mut self, value: T, methods: &[(&str, Method<T>)]) {
        const { assert!(align_of::<T>() <= align_of::<f64>()) };
        self.table(0, methods.len());
        if self.has_failed() {
            return;
        }
        let state = self.state;
        // SAFETY: The userdata has the size and the alignment of `T`. The four values above the
        // table fit into the slots for temporary values.
        unsafe {
            ffi::lua_newuserdata(state, size_of::<T>()).cast::<T>().write(value);
            for &(name, method) in methods {
                ffi::lua_pushlstring_(state, name.as_ptr().cast(), name.len());
                ffi::lua_pushvalue(state, -2);
                ffi::lua_pushlightuserdata(state, method as *mut c_void);
                ffi::lua_pushcclosure(state, enter_method::<T>, 2);
                ffi::lua_rawset(state, -4);
            }
            ffi::lua_settop(state, -2);
        }
    }

    /// Returns the token that allows reading tables.
    pub fn walk(&mut self) -> Walk<'_> {
        Walk::new(self.watch)
    }
}
