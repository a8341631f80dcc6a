//! The scripting state of a node, stored in `core::Core`: the two Lua states, the function
//! libraries, and the script that is currently running.
//!
//! A Lua state is taken out of [`Scripts`] while it runs code, so that the code can borrow the
//! node. Each `take_` method must be followed by the matching `put_` method.

use std::sync::Arc;

use base::io::clock::CycleClock;
use base::resp::{OwnedArgs, Reply, ReplyLimits};
use send_wrapper::SendWrapper;

use super::digest::ScriptSha;
use super::libraries::Libraries;
use super::{Engine, EngineKind, RedisVersion, Script, ScriptFlags};

/// The script or function that is currently executing.
#[derive(Debug)]
pub struct RunningScript {
    /// Whether the script was started by EVAL, not by FCALL.
    pub is_eval: bool,
    pub started: CycleClock,
    /// Set when the script has exceeded busy-reply-threshold. From then on, other clients get BUSY
    /// errors.
    pub busy: Option<BusyScript>,
    /// Whether the script has run a write command. If so, SCRIPT KILL refuses to end it.
    pub wrote: bool,
    /// True if the client called the script directly rather than inside a transaction.
    is_alone: bool,
    /// Why the script must end early.
    pub killed: Option<KillReason>,
    /// Whether termination has begun. From then on, every instruction of the script raises an
    /// error.
    pub ended: bool,
}

/// Why a script is terminated before it finishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    /// SCRIPT KILL or FUNCTION KILL.
    Command,
    /// A shutdown is waiting for the script, which has not written anything.
    Shutdown,
    /// The node has shut down without persisting the script's changes.
    Exit,
    /// Another node has become the primary. The script's changes are neither replicated nor
    /// persisted.
    Replaced,
}

impl RunningScript {
    pub fn begin(is_eval: bool, is_alone: bool) -> Self {
        RunningScript {
            is_eval,
            started: CycleClock::now(),
            busy: None,
            wrote: false,
            is_alone,
            killed: None,
            ended: false,
        }
    }

    /// Kills the script for a shutdown, unless that would leave the script or its enclosing
    /// transaction partially applied.
    pub fn kill_if_harmless(&mut self) {
        if self.is_alone && !self.wrote {
            self.killed.get_or_insert(KillReason::Shutdown);
        }
    }

    pub fn elapsed_ms(&self) -> u64 {
        self.started.elapsed_ns() / 1_000_000
    }
}

/// Information about a busy script, for FUNCTION STATS.
#[derive(Debug)]
pub struct BusyScript {
    /// The name of the function, or the SHA-1 of the script.
    pub name: Vec<u8>,
    pub args: OwnedArgs,
}

/// Memory usage and cache sizes, as reported by INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptingStats {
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

impl ScriptingStats {
    fn update_from_engine(&mut self, engine: &Engine) {
        self.scripts_lua_bytes = engine.lua_bytes();
        self.scripts_bytes = engine.scripts_bytes();
        self.scripts = engine.script_count();
    }

    fn update_from_libraries(&mut self, libraries: &Libraries) {
        self.functions_lua_bytes = libraries.lua_bytes();
        self.libraries_bytes = libraries.bytes();
        (self.libraries, self.functions) = libraries.counts();
    }
}

/// A value that must stay on the thread that created it.
pub type ThreadBound<T> = SendWrapper<Box<T>>;

/// The scripting state of a node. A Lua state must stay on one thread, so it is created lazily by
/// the first script, on the node's thread.
pub struct Scripts {
    version: RedisVersion,
    engine: Option<ThreadBound<Engine>>,
    libraries: Option<ThreadBound<Libraries>>,
    /// The running script. It takes `engine` or `libraries` for its duration, leaving `None`.
    pub running: Option<RunningScript>,
    /// The buffer for the replies of `redis.call` and `redis.pcall`.
    pub scratch: Reply,
    /// The buffer for the result of a script. Other clients may be served while the result is being
    /// converted, so it is passed to the calling client only once it is complete.
    pub result: Reply,
    /// How high a script may raise `used_memory`.
    pub limits: Arc<ReplyLimits>,
    /// The statistics that INFO reports while a script runs; see [`Scripts::cache_stats`].
    stats: ScriptingStats,
    /// The number of EVAL scripts evicted from the cache, for INFO.
    pub evicted: u64,
    /// The memory used by the keyspace overlay while a client debugs with SCRIPT DEBUG YES.
    pub overlay_bytes: Option<usize>,
}

fn limited_reply(limits: &Arc<ReplyLimits>) -> Reply {
    Reply { limits: Some(Arc::clone(limits)), ..Reply::default() }
}

impl Scripts {
    pub fn new(version: RedisVersion) -> Self {
        let limits = Arc::<ReplyLimits>::default();
        Scripts {
            version,
            engine: None,
            libraries: None,
            running: None,
            scratch: limited_reply(&limits),
            result: Reply::default(),
            limits,
            stats: ScriptingStats::default(),
            evicted: 0,
            overlay_bytes: None,
        }
    }

    pub fn version(&self) -> RedisVersion {
        self.version
    }

    /// Takes the engine for EVAL out of the state. Creates it if necessary.
    pub fn take_engine(&mut self) -> Result<ThreadBound<Engine>, String> {
        match self.engine.take() {
            Some(engine) => Ok(engine),
            None => self.new_engine(EngineKind::Scripts).map(ThreadBound::new),
        }
    }

    pub fn put_engine(&mut self, mut engine: ThreadBound<Engine>) {
        self.evicted += engine.take_evicted();
        self.engine = Some(engine);
    }

    /// Creates a single-use engine that gives the debugger control before each line.
    pub fn debugging_engine(&self) -> Result<Box<Engine>, String> {
        let engine = self.new_engine(EngineKind::Scripts)?;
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
                let engine = self.new_engine(EngineKind::Functions)?;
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

    /// Loads a library from a file. No time or memory limit applies, because the library was
    /// already accepted once.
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
    pub fn script(&self, name: &ScriptSha) -> Option<&Script> {
        let engine = self.engine.as_ref()?;
        Some(engine.script(engine.index_of(name)?))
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

    /// Caches the current statistics, so that INFO can report them while a script runs.
    pub fn cache_stats(&mut self) {
        self.stats = self.stats();
    }

    fn new_engine(&self, kind: EngineKind) -> Result<Box<Engine>, String> {
        Engine::new(kind, self.version)
            .map(Box::new)
            .map_err(|error| format!("Can't start Lua: {error}"))
    }

    /// Returns the statistics for INFO. A running script has its engine taken out, so the cached
    /// values are used for that engine.
    pub fn stats(&self) -> ScriptingStats {
        let mut stats = match self.running {
            Some(_) => self.stats,
            None => ScriptingStats::default(),
        };
        if let Some(engine) = &self.engine {
            stats.update_from_engine(engine);
        }
        if let Some(libraries) = self.libraries() {
            stats.update_from_libraries(libraries);
        }
        stats
    }
}
