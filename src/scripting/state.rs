//! The scripting state of a node: both Lua states, the libraries, and the running script. It is a
//! field of `core::Core`.

use std::sync::Arc;

use base::io::clock::CycleClock;
use base::resp::{OwnedArgs, Reply, ReplyLimits};
use send_wrapper::SendWrapper;

use super::digest::Name;
use super::libraries::Libraries;
use super::{Engine, Kind, Script, ScriptFlags, Version};

#[derive(Debug)]
pub struct RunningScript {
    /// Whether the script was started by EVAL, not by FCALL.
    pub is_eval: bool,
    pub started: CycleClock,
    /// Set when the script has exceeded busy-reply-threshold. From then on, other clients get BUSY
    /// errors.
    pub busy: Option<Busy>,
    /// Whether the script has run a write command. If so, SCRIPT KILL refuses to end it.
    pub wrote: bool,
    /// Whether the script is the whole request of a client, and not a part of a transaction.
    is_alone: bool,
    /// Why the script must end early.
    pub killed: Option<Kill>,
    /// Whether the script is being ended. If so, it gets an error at every instruction.
    pub ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// SCRIPT KILL or FUNCTION KILL.
    Command,
    /// A shutdown waits for the script, which has changed nothing.
    Shutdown,
    /// The node has ended without the script's changes.
    Exit,
    /// Another node has become the primary. Neither the log nor the files get the script's changes.
    Replaced,
}

impl RunningScript {
    pub fn begin(is_eval: bool, is_alone: bool) -> Self {
        let started = CycleClock::now();
        let (busy, wrote, killed, ended) = (None, false, None, false);
        RunningScript { is_eval, started, busy, wrote, is_alone, killed, ended }
    }

    /// Ends the script for a shutdown, unless that would leave a part of a unit's changes.
    pub fn kill_if_harmless(&mut self) {
        if self.is_alone && !self.wrote {
            self.killed.get_or_insert(Kill::Shutdown);
        }
    }

    pub fn elapsed_ms(&self) -> u64 {
        self.started.elapsed_ns() / 1_000_000
    }
}

/// Information about a busy script, for FUNCTION STATS.
#[derive(Debug)]
pub struct Busy {
    /// The name of the function, or the SHA-1 of the script.
    pub name: Vec<u8>,
    pub args: OwnedArgs,
}

/// Figures for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Lua's memory for scripts.
    pub scripts_lua_bytes: usize,
    /// Memory of the script cache outside of Lua.
    pub scripts_bytes: usize,
    pub scripts: usize,
    /// Lua's memory for functions.
    pub functions_lua_bytes: usize,
    /// Memory of the libraries outside of Lua.
    pub libraries_bytes: usize,
    pub functions: usize,
    pub libraries: usize,
}

impl Figures {
    fn note_engine(&mut self, engine: &Engine) {
        self.scripts_lua_bytes = engine.lua_bytes();
        self.scripts_bytes = engine.scripts_bytes();
        self.scripts = engine.script_count();
    }

    fn note_libraries(&mut self, libraries: &Libraries) {
        self.functions_lua_bytes = libraries.lua_bytes();
        self.libraries_bytes = libraries.bytes();
        (self.libraries, self.functions) = libraries.counts();
    }
}

/// A value that must stay on the thread that created it.
pub type ThreadBound<T> = SendWrapper<Box<T>>;

/// The scripting state of a node. A Lua state must stay on one thread. The first script creates it
/// on the node's thread.
pub struct Scripts {
    version: Version,
    engine: Option<ThreadBound<Engine>>,
    libraries: Option<ThreadBound<Libraries>>,
    /// The running script. While it runs, `engine` or `libraries` is None.
    pub running: Option<RunningScript>,
    /// The buffer for replies to commands of scripts.
    pub scratch: Reply,
    /// The buffer for the result of a script. Other clients are served while the result is written,
    /// so the client gets only a complete result.
    pub result: Reply,
    /// How high a script may raise `used_memory`.
    pub limits: Arc<ReplyLimits>,
    /// Figures for INFO while a script runs.
    figures: Figures,
    pub evicted: u64,
    /// The memory of the session, if a client debugs a script with SCRIPT DEBUG YES.
    pub overlay_bytes: Option<usize>,
}

fn limited_reply(limits: &Arc<ReplyLimits>) -> Reply {
    Reply { limits: Some(Arc::clone(limits)), ..Reply::default() }
}

impl Scripts {
    pub fn new(version: Version) -> Self {
        let limits = Arc::<ReplyLimits>::default();
        Scripts {
            version,
            engine: None,
            libraries: None,
            running: None,
            scratch: limited_reply(&limits),
            result: Reply::default(),
            limits,
            figures: Figures::default(),
            evicted: 0,
            overlay_bytes: None,
        }
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// Takes the engine for EVAL out of the state. Creates it if necessary.
    pub fn take_engine(&mut self) -> Result<ThreadBound<Engine>, String> {
        match self.engine.take() {
            Some(engine) => Ok(engine),
            None => self.new_engine(Kind::Scripts).map(ThreadBound::new),
        }
    }

    pub fn put_engine(&mut self, mut engine: ThreadBound<Engine>) {
        self.evicted += engine.take_evicted();
        self.engine = Some(engine);
    }

    /// Creates an engine for one script that stops before its lines for the debugger.
    pub fn debugging_engine(&self) -> Result<Box<Engine>, String> {
        let engine = self.new_engine(Kind::Scripts)?;
        engine.interpreter.watch_lines();
        Ok(engine)
    }

    /// Replaces `scratch` after a script has taken it.
    pub fn renew_scratch(&mut self) {
        self.scratch = limited_reply(&self.limits);
    }

    /// Takes the libraries out of the state. Creates their Lua state if necessary.
    pub fn take_libraries(&mut self) -> Result<ThreadBound<Libraries>, String> {
        match self.libraries.take() {
            Some(libraries) => Ok(libraries),
            None => {
                let engine = self.new_engine(Kind::Functions)?;
                Ok(ThreadBound::new(Box::new(Libraries::new(*engine))))
            }
        }
    }

    pub fn put_libraries(&mut self, libraries: ThreadBound<Libraries>) {
        self.libraries = Some(libraries);
    }

    /// The libraries. None if there are no libraries, or if they were taken out.
    pub fn libraries(&self) -> Option<&Libraries> {
        self.libraries.as_ref().map(|libraries| &***libraries)
    }

    /// Loads a library from a file. It was accepted before, so no limit of time or memory applies.
    pub fn load_library(&mut self, text: &[u8], replace: bool) -> Result<(), String> {
        let mut libraries = self.take_libraries()?;
        libraries.limit_memory(None);
        let loaded = libraries.load(text, replace, false);
        self.put_libraries(libraries);
        loaded.map(|_| ())
    }

    pub fn delete_library(&mut self, name: &[u8]) {
        if let Some(libraries) = &mut self.libraries {
            libraries.delete(name);
        }
    }

    /// A cached script. None if the script is not cached, or if the engine was taken out.
    pub fn script(&self, name: &Name) -> Option<&Script> {
        let engine = self.engine.as_ref()?;
        Some(engine.script(engine.place_of(name)?))
    }

    pub fn function_flags(&self, name: &[u8]) -> Option<ScriptFlags> {
        self.libraries()?.function(name).map(|(_, function)| function.flags)
    }

    /// Deletes all scripts and their Lua state.
    pub fn flush_scripts(&mut self) {
        self.engine = None;
    }

    /// Deletes all libraries and their Lua state.
    pub fn flush_libraries(&mut self) {
        self.libraries = None;
    }

    /// Replaces all libraries with the libraries of `others`.
    pub fn replace_libraries(&mut self, others: Scripts) {
        self.libraries = others.libraries;
    }

    /// The running script, if it exceeds busy-reply-threshold.
    #[inline]
    pub fn busy(&self) -> Option<&RunningScript> {
        self.running.as_ref().filter(|running| running.busy.is_some())
    }

    /// The texts of all libraries, for RDB files.
    pub fn library_texts(&self) -> Vec<Vec<u8>> {
        self.libraries().map_or_else(Vec::new, Libraries::texts)
    }

    /// Stores the current figures, for INFO while a script runs.
    pub fn note_figures(&mut self) {
        self.figures = self.figures();
    }

    fn new_engine(&self, kind: Kind) -> Result<Box<Engine>, String> {
        let made = Engine::new(kind, self.version);
        made.map(Box::new).map_err(|error| format!("Can't start Lua: {error}"))
    }

    /// Figures for INFO. While a script runs, its engine is taken out, so the stored figures are
    /// used.
    pub fn figures(&self) -> Figures {
        let mut figures = match self.running {
            Some(_) => self.figures,
            None => Figures::default(),
        };
        if let Some(engine) = &self.engine {
            figures.note_engine(engine);
        }
        if let Some(libraries) = self.libraries() {
            figures.note_libraries(libraries);
        }
        figures
    }
}
