//! Function libraries: their texts, their functions, and their Lua state. When a library is loaded,
//! its code runs once and registers functions. Libraries come from FUNCTION (`commands::functions`)
//! or from RDB files.
//!
//! [`Libraries`] combines the Lua state with a `LibrarySet`, which holds only the names, texts and
//! handles of functions. A set can be cloned, which is how a failed FUNCTION RESTORE or a dry run
//! leaves the old libraries in place.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use base::io::clock;
use base::limits::LIBRARY_LOAD_MS;
use base::resp::{self, Output, Protocol, Reply, ReplyLimits};
use mlua::{Table, Value, WeakLua};
use storage::log::Targets;

use super::header::{self, ScriptFlags};
use super::host::{self, Host, Refusal, Tick};
use super::raise::Raised;
use super::run::{Finished, ScriptArgs};
use super::stack::interpreter::Callee;
use super::stack::{self, Args, CALLBACKS_KEY, FunctionView, StackValue, TableView, Walk};
use super::{Engine, api};

/// A function registered with `redis.register_function`.
#[derive(Clone, Debug)]
pub struct Function {
    pub flags: ScriptFlags,
    pub description: Option<Vec<u8>>,
    callback: Rc<Callback>,
}

/// A handle to a registered Lua function, which is stored at index `number` of the callbacks table.
/// Dropping the handle removes the function from that table.
struct Callback {
    lua: WeakLua,
    number: u32,
}

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Callback").field(&self.number).finish()
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        // If the Lua state was deleted, the function was deleted with it.
        let Some(lua) = self.lua.try_upgrade() else { return };
        let removed = lua
            .named_registry_value::<Table>(CALLBACKS_KEY)
            .and_then(|kept| kept.raw_set(self.number, Value::Nil));
        if let Err(error) = removed {
            log::warn!("A deleted function stays in memory: {error}");
        }
    }
}

#[derive(Clone, Debug)]
pub struct Library {
    /// The whole text, with the header.
    pub text: Vec<u8>,
    mentions_publish: bool,
    pub functions: BTreeMap<Vec<u8>, Function>,
}

/// A set of libraries. All their functions have different names.
#[derive(Clone, Debug, Default)]
struct LibrarySet {
    libraries: BTreeMap<Vec<u8>, Library>,
    /// Maps a function's name to its library and its registered name. The keys are in lower case,
    /// because FCALL ignores case.
    owners: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
    text_bytes: usize,
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    /// A library with an existing name is an error.
    Append,
    /// A library with an existing name replaces the old one.
    Replace,
    /// All existing libraries are deleted.
    Flush,
}

type Registered = Rc<RefCell<Option<BTreeMap<Vec<u8>, Function>>>>;

/// All libraries of a node.
#[derive(Debug)]
pub struct Libraries {
    engine: Engine,
    set: LibrarySet,
    /// The functions registered so far by the library that is being loaded. None if no library is
    /// being loaded.
    registered: Registered,
    /// The number of the last registered callback.
    last_number: Rc<Cell<u32>>,
    /// The restricted `redis` table that a library sees while it is being loaded.
    register_table: OnceCell<Table>,
}

impl LibrarySet {
    /// Removes a library and the names of its functions. Returns it if it existed.
    fn unlink(&mut self, name: &[u8]) -> Option<Library> {
        let library = self.libraries.remove(name)?;
        self.text_bytes -= library.text.len();
        for function in library.functions.keys() {
            self.owners.remove(&function.to_ascii_lowercase());
        }
        Some(library)
    }

    /// Adds a library. The caller must have checked that its function names are free.
    fn link(&mut self, name: Vec<u8>, library: Library) {
        for function in library.functions.keys() {
            let owner = (name.clone(), function.clone());
            self.owners.insert(function.to_ascii_lowercase(), owner);
        }
        self.text_bytes += library.text.len();
        self.libraries.insert(name, library);
    }

    /// Returns the first function name in `library` that this set already uses.
    fn find_duplicate<'a>(&self, library: &'a Library) -> Option<&'a [u8]> {
        let mut names = library.functions.keys().map(|name| &**name);
        names.find(|name| self.owners.contains_key(&name.to_ascii_lowercase()))
    }

    /// Adds the libraries of another set. After an error this set is unchanged.
    fn join(&mut self, other: LibrarySet, replace: bool) -> Result<(), String> {
        let mut joined = self.clone();
        for name in other.libraries.keys() {
            if joined.unlink(name).is_some() && !replace {
                return Err(format!("Library {} already exists", lossy_string(name)));
            }
        }
        for (name, library) in other.libraries {
            if let Some(duplicate) = joined.find_duplicate(&library) {
                return Err(format!("Function {} already exists", lossy_string(duplicate)));
            }
            joined.link(name, library);
        }
        *self = joined;
        Ok(())
    }
}

/// The name in the header of a library's text.
pub fn name_of(text: &[u8]) -> Result<Vec<u8>, String> {
    Ok(header::of_library(text)?.name)
}

fn lossy_string(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

impl Libraries {
    /// Creates an empty set of libraries. `engine` is the Lua state for their functions.
    pub fn new(engine: Engine) -> Self {
        Libraries {
            engine,
            set: LibrarySet::default(),
            registered: Registered::default(),
            last_number: Rc::default(),
            register_table: OnceCell::new(),
        }
    }

    /// Sets the memory limit for loading libraries and calling functions. `None` means no limit.
    pub fn limit_memory(&self, limits: Option<&Arc<ReplyLimits>>) {
        self.engine.limit_memory(limits);
    }

    /// Loads a library and returns its name. If `timed` is true, its code must end within
    /// LIBRARY_LOAD_MS.
    pub fn load(&mut self, text: &[u8], replace: bool, timed: bool) -> Result<Vec<u8>, String> {
        let mut set = std::mem::take(&mut self.set);
        let outcome = self.load_into(&mut set, text, replace, timed);
        self.set = set;
        outcome
    }

    /// Loads a library into `set`, and returns its name. After an error, `set` is unchanged.
    fn load_into(
        &self,
        set: &mut LibrarySet,
        text: &[u8],
        replace: bool,
        timed: bool,
    ) -> Result<Vec<u8>, String> {
        let header = header::of_library(text)?;
        if !header::is_valid_name(&header.name) {
            return Err(INVALID_NAME.into());
        }
        if !header.engine.eq_ignore_ascii_case(b"lua") {
            return Err(format!("Engine '{}' not found", lossy_string(&header.engine)));
        }
        let name = header.name;
        if set.libraries.contains_key(&name) && !replace {
            return Err(format!("Library '{}' already exists", lossy_string(&name)));
        }

        let functions = self.register(&text[header.code_at..], timed)?;
        if functions.is_empty() {
            return Err("No functions registered".into());
        }

        let library = Library {
            text: text.to_vec(),
            mentions_publish: crate::mentions_publish(text),
            functions,
        };
        let old = set.unlink(&name);
        if let Some(duplicate) = set.find_duplicate(&library) {
            let message = format!("Function {} already exists", lossy_string(duplicate));
            if let Some(old) = old {
                set.link(name, old);
            }
            return Err(message);
        }
        set.link(name.clone(), library);
        Ok(name)
    }

    /// Runs the code of a library and returns the functions that it registers.
    fn register(&self, code: &[u8], timed: bool) -> Result<BTreeMap<Vec<u8>, Function>, String> {
        /// The index of the compiled code. It is free because this Lua state holds no EVAL scripts.
        const CODE_INDEX: usize = 0;

        let Engine { interpreter, set_loading, functions: compiled, .. } = &self.engine;
        let failed = |error: mlua::Error| format!("Error registering functions: {error}");
        // Switch to the restricted globals for loading. The call without arguments switches back.
        set_loading.call::<()>(self.register_table().map_err(failed)?).map_err(failed)?;
        *self.registered.borrow_mut() = Some(BTreeMap::new());

        let mut loading = LoadingHost { started_us: clock::monotonic_us(), timed };
        let ran = host::with_scoped_host(&mut loading, || {
            let compiled = interpreter.compile(code, c"@user_function", CODE_INDEX);
            compiled.map_err(|message| format!("Error compiling function: {message}"))?;
            let ran = interpreter.call(Callee::Library(CODE_INDEX), |_, _| Ok(()));
            ran.map_err(|failure| {
                format!("Error registering functions: {}", lossy_string(&failure.line))
            })
        });

        let functions = self.registered.borrow_mut().take().unwrap_or_default();
        set_loading.call::<()>(()).and(compiled.raw_set(CODE_INDEX, Value::Nil)).map_err(failed)?;
        ran.map(|()| functions)
    }

    /// Returns the `redis` table for loading libraries, and creates it on first use.
    fn register_table(&self) -> mlua::Result<&Table> {
        if let Some(table) = self.register_table.get() {
            return Ok(table);
        }

        let lua = self.engine.interpreter.lua();
        let table = lua.create_table()?;
        api::add_log(lua, &table)?;
        api::add_version(&table, self.engine.version)?;

        let registered = self.registered.clone();
        let last_number = self.last_number.clone();
        let weak = lua.weak();
        let register = stack::function(lua, move |args, results| {
            let Some(functions) = &mut *registered.borrow_mut() else {
                let message = "redis.register_function can only be called on FUNCTION LOAD command";
                return Err(Raised::redis(message));
            };

            let number = last_number.get() + 1;
            let keep = |function: FunctionView<'_>| {
                last_number.set(number);
                function.keep(number);
                Rc::new(Callback { lua: weak.clone(), number })
            };
            let (name, function) = parse_registration(args, &mut results.walk(), keep)?;

            // The name is also stored twice in the set of all libraries.
            let description_bytes = function.description.as_ref().map_or(0, Vec::len);
            results.walk().admit(3 * name.len() + description_bytes + size_of::<Function>())?;
            if !header::is_valid_name(&name) {
                return Err(Raised::redis(INVALID_NAME));
            }
            if functions.contains_key(&name) {
                return Err(Raised::redis("Function already exists in the library"));
            }
            functions.insert(name, function);
            Ok(())
        })?;

        table.raw_set("register_function", register)?;
        Ok(self.register_table.get_or_init(|| table))
    }

    /// Deletes a library. Returns false if it does not exist.
    pub fn delete(&mut self, name: &[u8]) -> bool {
        self.set.unlink(name).is_some()
    }

    /// Loads the libraries of a FUNCTION DUMP payload. `timed` is the same as for `load`.
    pub fn restore(
        &mut self,
        texts: &[Vec<u8>],
        policy: RestorePolicy,
        timed: bool,
    ) -> Result<(), String> {
        let mut restored = LibrarySet::default();
        for text in texts {
            self.load_into(&mut restored, text, false, timed)?;
        }
        match policy {
            RestorePolicy::Flush => self.set = restored,
            RestorePolicy::Append => self.set.join(restored, false)?,
            RestorePolicy::Replace => self.set.join(restored, true)?,
        }
        Ok(())
    }

    /// Runs `change` as a dry run: returns its result and then restores the previous libraries.
    pub fn try_out<T>(&mut self, change: impl FnOnce(&mut Libraries) -> T) -> T {
        let before = self.set.clone();
        let result = change(self);
        self.set = before;
        result
    }

    /// The whole text of the library with this name.
    pub fn text(&self, name: &[u8]) -> Option<&[u8]> {
        self.set.libraries.get(name).map(|library| &library.text[..])
    }

    /// Finds a function, ignoring case. Returns it with its registered name.
    pub fn function(&self, name: &[u8]) -> Option<(&[u8], &Function)> {
        let (owner, name) = self.set.owners.get(&name.to_ascii_lowercase())?;
        Some((name, self.set.libraries.get(owner)?.functions.get(name)?))
    }

    /// Returns [`crate::mentions_publish`] for the library of a function, if the function exists.
    pub fn mentions_publish(&self, function: &[u8]) -> Option<bool> {
        let (owner, _) = self.set.owners.get(&function.to_ascii_lowercase())?;
        Some(self.set.libraries.get(owner)?.mentions_publish)
    }

    /// Calls a function, and writes its result to `reply`.
    pub fn call(
        &self,
        function: &Function,
        args: ScriptArgs<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Finished {
        self.engine.call(Callee::Function(function.callback.number, args), host, reply)
    }

    /// All libraries, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Library)> + Clone {
        self.set.libraries.iter().map(|(name, library)| (&**name, library))
    }

    /// The number of libraries and the number of functions.
    pub fn counts(&self) -> (usize, usize) {
        (self.set.libraries.len(), self.set.owners.len())
    }

    pub fn texts(&self) -> Vec<Vec<u8>> {
        self.set.libraries.values().map(|library| library.text.clone()).collect()
    }

    pub fn lua_bytes(&self) -> usize {
        self.engine.lua_bytes()
    }

    /// The memory of the libraries outside of Lua.
    pub fn bytes(&self) -> usize {
        let (libraries, functions) = self.counts();
        self.set.text_bytes + libraries * size_of::<Library>() + functions * size_of::<Function>()
    }
}

const INVALID_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) \
                            and must be at least one character long";

/// The host while a library is being loaded. It refuses commands and only enforces the time limit.
struct LoadingHost {
    started_us: u64,
    timed: bool,
}

impl Host for LoadingHost {
    fn call(&mut self, _: resp::Args<'_>, _: &mut Output) -> Result<(), Refusal> {
        Err("redis.call is not available while a library is loaded".into())
    }

    fn may_run(&self, _: resp::Args<'_>) -> Option<bool> {
        None
    }

    fn set_resp3(&mut self, _: bool) {}

    fn protocol(&self) -> Protocol {
        Protocol::Resp2
    }

    fn set_targets(&mut self, _: Targets) {}

    fn tick(&mut self) -> Tick {
        let elapsed_us = clock::monotonic_us().saturating_sub(self.started_us);
        if self.timed && elapsed_us > LIBRARY_LOAD_MS * 1000 {
            Tick::Kill("FUNCTION LOAD timeout")
        } else {
            Tick::Continue
        }
    }
}

/// Reads the arguments of `redis.register_function`. `keep` stores the callback.
fn parse_registration(
    args: Args<'_>,
    walk: &mut Walk<'_>,
    keep: impl FnOnce(FunctionView<'_>) -> Rc<Callback>,
) -> Result<(Vec<u8>, Function), Raised> {
    match (args.len(), args.get(1), args.get(2)) {
        (1, StackValue::Table(table), _) => parse_named_arguments(table, walk, keep),
        (1, ..) => Err(Raised::redis(
            "calling redis.register_function with a single argument is only applicable to Lua \
             table (representing named arguments).",
        )),
        (2, name, callback) => {
            let message = "first argument to redis.register_function must be a string";
            let name = name.to_bytes().ok_or_else(|| Raised::redis(message))?.into_owned();
            let StackValue::Function(callback) = callback else {
                let message = "second argument to redis.register_function must be a function";
                return Err(Raised::redis(message));
            };
            let callback = keep(callback);
            Ok((name, Function { flags: ScriptFlags::empty(), description: None, callback }))
        }
        _ => Err(Raised::redis("wrong number of arguments to redis.register_function")),
    }
}

/// Reads the single-table form of `redis.register_function`.
fn parse_named_arguments(
    table: TableView<'_>,
    walk: &mut Walk<'_>,
    keep: impl FnOnce(FunctionView<'_>) -> Rc<Callback>,
) -> Result<(Vec<u8>, Function), Raised> {
    let mut name = None;
    let mut description = None;
    let mut callback = None;
    let mut flags = ScriptFlags::empty();
    let mut keep = Some(keep);
    let text = |item: StackValue<'_>, message: &str| {
        item.to_bytes().map(|text| text.into_owned()).ok_or_else(|| Raised::redis(message))
    };

    table.each(walk, |walk, key, value| {
        let key = text(key, "named argument key given to redis.register_function is not a string")?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                let message =
                    "function_name argument given to redis.register_function must be a string";
                name = Some(text(value, message)?);
            }
            b"description" => {
                let message =
                    "description argument given to redis.register_function must be a string";
                description = Some(text(value, message)?);
            }
            b"callback" => match value {
                StackValue::Function(function) => callback = keep.take().map(|keep| keep(function)),
                _ => {
                    return Err(Raised::redis(
                        "callback argument given to redis.register_function must be a function",
                    ));
                }
            },
            b"flags" => flags = parse_flags(value, walk)?,
            _ => {
                let message = "unknown argument given to redis.register_function";
                return Err(Raised::redis(message));
            }
        }
        Ok(())
    })?;

    let missing =
        |what: &str| Raised::redis(&format!("redis.register_function must get a {what} argument"));
    let name = name.ok_or_else(|| missing("function name"))?;
    let callback = callback.ok_or_else(|| missing("callback"))?;
    Ok((name, Function { flags, description, callback }))
}

fn parse_flags(value: StackValue<'_>, walk: &mut Walk<'_>) -> Result<ScriptFlags, Raised> {
    let StackValue::Table(list) = value else {
        return Err(Raised::redis(
            "flags argument to redis.register_function must be a table representing function flags",
        ));
    };

    let mut flags = ScriptFlags::empty();
    for index in 1.. {
        let flag = list.item(walk, index, |_, word| match word {
            StackValue::Nil => Ok(None),
            word => {
                let word = word.to_bytes().unwrap_or_default().to_ascii_lowercase();
                let flag = ScriptFlags::by_name(&word);
                flag.map(Some).ok_or_else(|| Raised::redis("unknown flag given"))
            }
        })??;
        match flag {
            Some(flag) => flags |= flag,
            None => break,
        }
    }
    Ok(flags)
}
