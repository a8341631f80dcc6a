//! A sandboxed Lua state together with the cache of compiled EVAL scripts. A node has one state for
//! scripts and one for functions, which share nothing. Each is created on first use, so that a node
//! without scripts spends no memory on Lua.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use base::limits::{EVALUATED_SCRIPTS_BYTES_MAX, EVALUATED_SCRIPTS_MAX};
use base::resp::ReplyLimits;
use mlua::{Function, Table, Value};
use slab::Slab;
use storage::data::hashtable::{Entry, Map};

use super::digest::{self, ScriptSha};
use super::header::{self, ScriptFlags};
use super::stack::interpreter::{Interpreter, SANDBOX_NAME, SCRIPT_NAME};
use super::stack::{CALLBACKS_KEY, guards};
use super::{api, bit, cjson, cmsgpack, math, structs};

/// The purpose of a Lua state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// EVAL and EVALSHA.
    Scripts,
    /// Libraries and FCALL.
    Functions,
}

/// A version of Redis: its major, minor and patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisVersion(pub [u8; 3]);

impl RedisVersion {
    /// The version as one number (Redis: REDIS_VERSION_NUM).
    pub fn number(self) -> u32 {
        let [major, minor, patch] = self.0;
        u32::from_be_bytes([0, major, minor, patch])
    }
}

impl std::fmt::Display for RedisVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// A compiled script. Its Lua function is in the table `functions`, at the same index.
#[derive(Debug)]
pub struct Script {
    /// The SHA-1 of the script's text.
    pub name: ScriptSha,
    /// The flags in the script's header.
    pub flags: ScriptFlags,
    pub text: Box<[u8]>,
    /// See [`mentions_publish`].
    pub mentions_publish: bool,
    /// The value of `Engine::uses` at the last use of the script.
    last_use: Cell<u64>,
}

/// Whether Lua source contains the name of PUBLISH or SPUBLISH. Proxy mode keeps such scripts in
/// order with the other messages of their client, and runs the rest on all shards concurrently.
pub fn mentions_publish(text: &[u8]) -> bool {
    const NAME: &[u8] = b"publish";
    text.windows(NAME.len()).any(|window| window.eq_ignore_ascii_case(NAME))
}

/// Maps the SHA-1 of a script to its index in `Engine::scripts`.
#[derive(Debug)]
struct ScriptIndexEntry {
    name: ScriptSha,
    index: usize,
}

impl Entry for ScriptIndexEntry {
    fn key(&self) -> &[u8] {
        &self.name
    }
}

/// The state of `cjson` and `math.random` that a script can change. It is reset before each script,
/// so that one script cannot affect the next.
#[derive(Debug, Default)]
pub(super) struct Settings {
    json: Rc<Cell<cjson::Settings>>,
    random: Rc<math::Random>,
}

impl Settings {
    pub fn reset(&self) {
        self.json.take();
        self.random.reset();
    }
}

/// A sandboxed Lua state and the scripts compiled in it.
#[derive(Debug)]
pub struct Engine {
    pub(super) interpreter: Interpreter,
    pub(super) settings: Settings,
    /// The function of `sandbox.lua` that switches between the globals of libraries and of scripts.
    pub(super) set_loading: Function,
    /// The cached scripts. A script's position here is the *index* by which this file refers to it.
    scripts: Slab<Script>,
    /// The Lua table of compiled scripts, by index. Rust holds no references to the functions
    /// themselves, because mlua supports only about 8,000 references.
    pub(super) functions: Table,
    by_sha: Map<ScriptIndexEntry>,
    /// Indexes of the scripts that may be evicted, which are those added by EVAL and never passed
    /// to SCRIPT LOAD.
    evictable: Vec<usize>,
    /// The total length of the texts of the `evictable` scripts.
    evictable_bytes: usize,
    /// The logical clock for LRU eviction, incremented on each use of a script.
    uses: Cell<u64>,
    /// Indexes of the scripts most recently sent with EVAL, newest first.
    recent: Vec<usize>,
    /// The total length of the texts and names of all scripts.
    scripts_bytes: usize,
    /// The number of evictions since the last call of `take_evicted`.
    evicted: u64,
    pub(super) version: RedisVersion,
}

/// The maximum number and length of the scripts in `recent`. EVAL finds these by comparing their
/// text, which saves computing the SHA-1.
const RECENT_TEXTS: usize = 4;
const RECENT_BYTES_MAX: usize = 4096;

const SANDBOX: &str = include_str!("sandbox.lua");

impl Engine {
    /// Creates a Lua state with the libraries that scripts may use, and runs `sandbox.lua` in it.
    pub fn new(kind: EngineKind, version: RedisVersion) -> mlua::Result<Engine> {
        let interpreter = Interpreter::new()?;
        let settings = Settings::default();
        let lua = interpreter.lua();

        // The libraries that all scripts share. `sandbox.lua` makes them read-only.
        let shared = lua.create_table()?;
        shared.raw_set("redis", api::redis_table(lua, kind, version)?)?;
        shared.raw_set("os", api::os_table(lua)?)?;
        shared.raw_set("cjson", cjson::library(lua, &settings.json)?)?;
        shared.raw_set("cmsgpack", cmsgpack::library(lua)?)?;
        shared.raw_set("struct", structs::library(lua)?)?;
        shared.raw_set("bit", bit::library(lua)?)?;

        // The Rust replacements for some of Lua's built-in functions.
        let native = guards::table(lua)?;
        math::replace_random(lua, &native, &settings.random)?;
        let sandbox = lua.load(SANDBOX).set_name(SANDBOX_NAME).into_function()?;
        let (globals, set_loading): (Table, Function) = sandbox.call((native, shared))?;

        let functions = lua.create_table()?;
        let callbacks = lua.create_table()?;
        lua.set_named_registry_value(CALLBACKS_KEY, &callbacks)?;
        interpreter.pin([&functions, &callbacks, &globals])?;
        drop(sandbox);
        interpreter.collect();

        Ok(Engine {
            interpreter,
            settings,
            set_loading,
            scripts: Slab::new(),
            functions,
            by_sha: Map::default(),
            evictable: Vec::new(),
            uses: Cell::new(0),
            evictable_bytes: 0,
            recent: Vec::new(),
            scripts_bytes: 0,
            evicted: 0,
            version,
        })
    }

    /// The index of the script with this name.
    pub fn index_of(&self, name: &ScriptSha) -> Option<usize> {
        self.by_sha.get(name).map(|entry| entry.index)
    }

    /// The script at an index from `index_of`, `define` or `load`. An index is valid until another
    /// script is added.
    pub fn script(&self, index: usize) -> &Script {
        &self.scripts[index]
    }

    /// Marks a script as used, so that it is the last to be evicted.
    pub(super) fn mark_used(&self, index: usize) {
        self.uses.set(self.uses.get() + 1);
        self.scripts[index].last_use.set(self.uses.get());
    }

    pub fn script_count(&self) -> usize {
        self.scripts.len()
    }

    /// The number of evicted scripts since the last call.
    pub fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.evicted)
    }

    /// Returns the memory used by the script cache outside of Lua: the texts and the lookup tables.
    pub fn scripts_bytes(&self) -> usize {
        self.scripts_bytes
            + self.scripts.capacity() * size_of::<Script>()
            + self.by_sha.heap_bytes()
    }

    /// Returns the size of the Lua heap in bytes.
    pub fn lua_bytes(&self) -> usize {
        self.interpreter.heap_bytes()
    }

    /// Sets the memory limit for compiling and running scripts. `None` means no limit.
    pub fn limit_memory(&self, limits: Option<&Arc<ReplyLimits>>) {
        self.interpreter.limit_memory(limits);
    }

    /// Returns the index of a script for EVAL. Compiles the script if it is not cached.
    pub fn define(&mut self, text: &[u8]) -> Result<usize, String> {
        if let Some(index) = self.recent.iter().find(|&&index| *self.scripts[index].text == *text) {
            return Ok(*index);
        }

        let name = digest::name_of(text);
        let index = match self.index_of(&name) {
            Some(index) => index,
            None => {
                let index = self.add(name, text)?;
                self.evict(text.len());
                self.mark_used(index);
                self.evictable.push(index);
                self.evictable_bytes += text.len();
                index
            }
        };

        if text.len() <= RECENT_BYTES_MAX {
            self.recent.truncate(RECENT_TEXTS - 1);
            self.recent.insert(0, index);
        }
        Ok(index)
    }

    /// Returns the index of a script for SCRIPT LOAD. Such a script is never evicted.
    pub fn load(&mut self, text: &[u8]) -> Result<usize, String> {
        let name = digest::name_of(text);
        let index = match self.index_of(&name) {
            Some(index) => index,
            None => self.add(name, text)?,
        };

        if let Some(position) = self.evictable.iter().position(|&known| known == index) {
            self.evictable.swap_remove(position);
            self.evictable_bytes -= text.len();
        }
        Ok(index)
    }

    /// Compiles and caches a script that is not cached yet. Returns its index.
    fn add(&mut self, name: ScriptSha, text: &[u8]) -> Result<usize, String> {
        let (flags, code_at) = header::of_script(text)?;
        let failed = |message: String| format!("Error compiling script (new function): {message}");
        let index = self.scripts.vacant_key();
        self.interpreter.compile(&text[code_at..], SCRIPT_NAME, index).map_err(failed)?;

        self.scripts.insert(Script {
            name,
            flags,
            text: text.into(),
            mentions_publish: mentions_publish(text),
            last_use: Cell::new(0),
        });
        self.scripts_bytes += text.len() + name.len();
        self.by_sha.get_or_insert_with(&name, || ScriptIndexEntry { name, index });
        Ok(index)
    }

    /// Makes room for a new script by evicting scripts that EVAL has added. Eviction is needed
    /// because some clients embed values in the script text, and so send a new script each time.
    /// The least recently used script goes first.
    fn evict(&mut self, bytes: usize) {
        while self.evictable.len() >= EVALUATED_SCRIPTS_MAX
            || self.evictable_bytes + bytes > EVALUATED_SCRIPTS_BYTES_MAX
        {
            let last_use =
                |&position: &usize| self.scripts[self.evictable[position]].last_use.get();
            let Some(oldest) = (0..self.evictable.len()).min_by_key(last_use) else { return };
            let index = self.evictable.swap_remove(oldest);
            self.remove(index);
        }
    }

    fn remove(&mut self, index: usize) {
        let script = self.scripts.remove(index);
        self.by_sha.remove(&script.name);
        self.recent.retain(|&recent| recent != index);
        self.evictable_bytes -= script.text.len();
        self.scripts_bytes -= script.text.len() + script.name.len();
        self.evicted += 1;

        if let Err(error) = self.functions.raw_set(index, Value::Nil) {
            log::warn!("An evicted script stays in memory: {error}");
        }
    }
}
