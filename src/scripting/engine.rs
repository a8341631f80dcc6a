//! A Lua state: the globals of scripts, and the compiled scripts of EVAL. A node has one state for
//! scripts and one for functions, and they share nothing. Each state is created when it is first
//! needed, so a node without scripts needs no memory for Lua.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use base::limits::{EVALUATED_SCRIPTS_BYTES_MAX, EVALUATED_SCRIPTS_MAX};
use base::resp::ReplyLimits;
use mlua::{Function, Table, Value};
use slab::Slab;
use storage::data::hashtable::{Entry, Map};

use super::digest::{self, Name};
use super::header::{self, ScriptFlags};
use super::stack::interpreter::{Interpreter, SANDBOX_NAME, SCRIPT_NAME};
use super::stack::{KEPT, guards};
use super::{api, bit, cjson, cmsgpack, math, structs};

/// The purpose of a Lua state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// EVAL and EVALSHA.
    Scripts,
    /// Libraries and FCALL.
    Functions,
}

/// A version of Redis: its major, minor and patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version(pub [u8; 3]);

impl Version {
    /// The version as one number (Redis: REDIS_VERSION_NUM).
    pub fn number(self) -> u32 {
        let [major, minor, patch] = self.0;
        u32::from_be_bytes([0, major, minor, patch])
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// A compiled script. Its Lua function is in the table `functions`, at the same index.
#[derive(Debug)]
pub struct Script {
    /// The SHA-1 of the script's text.
    pub name: Name,
    /// The flags in the script's header.
    pub flags: ScriptFlags,
    pub text: Box<[u8]>,
    /// The value of `Engine::uses` at the last use of the script.
    last_use: Cell<u64>,
}

/// Finds a script by its name.
#[derive(Debug)]
struct Place {
    name: Name,
    index: usize,
}

impl Entry for Place {
    fn key(&self) -> &[u8] {
        &self.name
    }
}

/// The settings of libraries that a script can change. They apply only until the script ends.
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

/// A Lua state.
#[derive(Debug)]
pub struct Engine {
    pub(super) interpreter: Interpreter,
    pub(super) settings: Settings,
    /// The function of `sandbox.lua` that switches between the globals of libraries and of scripts.
    pub(super) set_loading: Function,
    scripts: Slab<Script>,
    /// Lua's table of compiled scripts, by index. Rust has no references to the functions
    /// themselves, because mlua supports only about 8,000 references.
    pub(super) functions: Table,
    places: Map<Place>,
    /// Indexes of the scripts that may be evicted: those that SCRIPT LOAD has not loaded.
    evaluated: Vec<usize>,
    evaluated_bytes: usize,
    /// Counts the uses of all scripts.
    uses: Cell<u64>,
    /// Indexes of the last scripts of EVAL.
    recent: Vec<usize>,
    scripts_bytes: usize,
    evicted: u64,
    pub(super) version: Version,
}

/// The number of scripts in `recent`, and their maximum length. EVAL finds these scripts without
/// computing their SHA-1.
const RECENT_TEXTS: usize = 4;
const RECENT_BYTES_MAX: usize = 4096;

const SANDBOX: &str = include_str!("sandbox.lua");

impl Engine {
    pub fn new(kind: Kind, version: Version) -> mlua::Result<Engine> {
        let (interpreter, settings) = (Interpreter::new()?, Settings::default());
        let lua = interpreter.lua();
        let shared = lua.create_table()?;
        shared.raw_set("redis", api::redis_table(lua, kind, version)?)?;
        shared.raw_set("os", api::os_table(lua)?)?;
        shared.raw_set("cjson", cjson::library(lua, &settings.json)?)?;
        shared.raw_set("cmsgpack", cmsgpack::library(lua)?)?;
        shared.raw_set("struct", structs::library(lua)?)?;
        shared.raw_set("bit", bit::library(lua)?)?;
        let native = guards::table(lua)?;
        math::replace_random(lua, &native, &settings.random)?;
        let sandbox = lua.load(SANDBOX).set_name(SANDBOX_NAME).into_function()?;
        let (globals, set_loading): (Table, Function) = sandbox.call((native, shared))?;
        let (functions, callbacks) = (lua.create_table()?, lua.create_table()?);
        lua.set_named_registry_value(KEPT, &callbacks)?;
        interpreter.pin([&functions, &callbacks, &globals])?;
        drop(sandbox);
        interpreter.collect();
        Ok(Engine {
            interpreter,
            settings,
            set_loading,
            scripts: Slab::new(),
            functions,
            places: Map::default(),
            evaluated: Vec::new(),
            uses: Cell::new(0),
            evaluated_bytes: 0,
            recent: Vec::new(),
            scripts_bytes: 0,
            evicted: 0,
            version,
        })
    }

    /// The index of the script with this name.
    pub fn place_of(&self, name: &Name) -> Option<usize> {
        self.places.get(name).map(|place| place.index)
    }

    /// The script at an index from `place_of`, `define` or `load`. An index is valid until another
    /// script is added.
    pub fn script(&self, place: usize) -> &Script {
        &self.scripts[place]
    }

    /// Marks a script as used, so that it is the last to be evicted.
    pub(super) fn note_use(&self, place: usize) {
        self.uses.set(self.uses.get() + 1);
        self.scripts[place].last_use.set(self.uses.get());
    }

    pub fn script_count(&self) -> usize {
        self.scripts.len()
    }

    /// The number of evicted scripts since the last call.
    pub fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.evicted)
    }

    /// Total length of all texts, and the memory of the tables of scripts.
    pub fn scripts_bytes(&self) -> usize {
        self.scripts_bytes
            + self.scripts.capacity() * size_of::<Script>()
            + self.places.heap_bytes()
    }

    pub fn lua_bytes(&self) -> usize {
        self.interpreter.heap_bytes()
    }

    /// Sets the memory limit for compiling and running scripts. `None` means no limit.
    pub fn limit_memory(&self, limits: Option<&Arc<ReplyLimits>>) {
        self.interpreter.limit_memory(limits);
    }

    /// Returns the index of a script for EVAL. Compiles the script if it is not cached.
    pub fn define(&mut self, text: &[u8]) -> Result<usize, String> {
        if let Some(place) = self.recent.iter().find(|&&place| *self.scripts[place].text == *text) {
            return Ok(*place);
        }
        let name = digest::name_of(text);
        let place = match self.place_of(&name) {
            Some(place) => place,
            None => {
                let place = self.add(name, text)?;
                self.evict(text.len());
                self.note_use(place);
                self.evaluated.push(place);
                self.evaluated_bytes += text.len();
                place
            }
        };
        if text.len() <= RECENT_BYTES_MAX {
            self.recent.truncate(RECENT_TEXTS - 1);
            self.recent.insert(0, place);
        }
        Ok(place)
    }

    /// Returns the index of a script for SCRIPT LOAD. Such a script is never evicted.
    pub fn load(&mut self, text: &[u8]) -> Result<usize, String> {
        let name = digest::name_of(text);
        let place = match self.place_of(&name) {
            Some(place) => place,
            None => self.add(name, text)?,
        };
        if let Some(index) = self.evaluated.iter().position(|&known| known == place) {
            self.evaluated.swap_remove(index);
            self.evaluated_bytes -= text.len();
        }
        Ok(place)
    }

    fn add(&mut self, name: Name, text: &[u8]) -> Result<usize, String> {
        let (flags, code_at) = header::of_script(text)?;
        let failed = |message: String| format!("Error compiling script (new function): {message}");
        let place = self.scripts.vacant_key();
        self.interpreter.compile(&text[code_at..], SCRIPT_NAME, place).map_err(failed)?;
        self.scripts.insert(Script { name, flags, text: text.into(), last_use: Cell::new(0) });
        self.scripts_bytes += text.len() + name.len();
        self.places.get_or_insert_with(&name, || Place { name, index: place });
        Ok(place)
    }

    /// Makes room for a new script by evicting scripts that EVAL has added. Eviction is needed
    /// because some clients embed values in the script text, and so send a new script each time.
    /// The least recently used script goes first.
    fn evict(&mut self, bytes: usize) {
        while self.evaluated.len() >= EVALUATED_SCRIPTS_MAX
            || self.evaluated_bytes + bytes > EVALUATED_SCRIPTS_BYTES_MAX
        {
            let last_use = |&index: &usize| self.scripts[self.evaluated[index]].last_use.get();
            let Some(oldest) = (0..self.evaluated.len()).min_by_key(last_use) else { return };
            let place = self.evaluated.swap_remove(oldest);
            self.remove(place);
        }
    }

    fn remove(&mut self, place: usize) {
        let script = self.scripts.remove(place);
        self.places.remove(&script.name);
        self.recent.retain(|&recent| recent != place);
        self.evaluated_bytes -= script.text.len();
        self.scripts_bytes -= script.text.len() + script.name.len();
        self.evicted += 1;
        if let Err(error) = self.functions.raw_set(place, Value::Nil) {
            log::warn!("An evicted script stays in memory: {error}");
        }
    }
}
