//! Execution units: groups of changes that are applied and propagated together. A unit is one of:
//!
//! - a client request, including the commands run by EXEC or by a script;
//! - a blocked command that runs again;
//! - a command from the AOF or from the primary;
//! - background work, such as an expiry or eviction cycle.
//!
//! The code that starts a unit creates a [`Unit`] and lends it to the commands. It is not stored in
//! `Core`, because other clients run their own units while a script is busy. Background work runs
//! no commands, so it needs no [`Unit`] value.
//!
//! A unit's changes (its *effects*) collect in the log's buffer, and [`Core::end_unit`] appends
//! them to the log that replicas and the AOF read. The *gates* are the checks that precede a
//! command (`dispatch/gates.rs`).

use std::ptr;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::Relaxed;

use base::io::clock;
use base::resp::Args;
use base::slots::Slot;
use clients::Client;
use storage::keyspace::FreeMode;
use storage::keyspace::deletions::Deletion;
use storage::log::{LogMark, Targets};

use super::{Core, Now, Task, propagation};

/// The state shared by the commands of one execution unit.
#[derive(Debug)]
pub struct Unit {
    /// All commands of the unit see the same time, so no key expires in the middle of the unit
    /// (Redis: commandTimeSnapshot).
    pub now: Now,
    pub actor: Actor,
    pub redacted: Redacted,
    /// Whether eviction failed to bring memory usage below `maxmemory`.
    pub memory_is_short: bool,
    /// Whether the running command itself is left out of the log. Its handler may log other
    /// commands instead.
    pub replaced: bool,
    /// Where the running command is propagated. Only scripts change this (`redis.set_repl`).
    pub targets: Targets,
    /// The number of error replies before the running command. If the number grows while the
    /// command runs, the command has failed.
    errors_before: u64,
}

/// The source of a command. Some gates depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Actor {
    /// A request of a client.
    Client,
    /// The queue of EXEC.
    Exec,
    Script(ScriptLimits),
    /// The AOF that is being loaded. Its commands skip the gates.
    Loader,
    /// The primary of this node. Its commands skip the gates.
    Primary,
}

/// The restrictions on the commands of a running script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// Whether write commands are refused.
    pub read_only: bool,
    /// Whether commands that may need more memory are allowed above maxmemory.
    pub allow_oom: bool,
    /// Whether the keys may belong to several slots.
    pub cross_slot: bool,
    /// The slot of the keys: the slot of the declared keys, or of the first key that the script
    /// uses.
    pub slot: Option<Slot>,
}

/// A bit set of the arguments that the slow log, MONITOR and the crash report must hide. The last
/// bit covers all arguments from the 64th onward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redacted(u64);

impl Redacted {
    pub fn hide(&mut self, index: usize) {
        self.0 |= 1 << index.min(63);
    }

    pub fn contains(self, index: usize) -> bool {
        self.0 & (1 << index.min(63)) != 0
    }
}

impl Unit {
    /// Creates a unit that uses the current time of the node.
    #[inline]
    pub fn new(core: &Core, actor: Actor) -> Self {
        Unit {
            now: core.now,
            actor,
            redacted: Redacted::default(),
            memory_is_short: false,
            replaced: false,
            targets: Targets::all(),
            errors_before: 0,
        }
    }

    /// Call this before a command runs. Later error replies belong to this command.
    #[inline]
    pub fn begin_command(&mut self, core: &Core) {
        self.redacted = Redacted::default();
        self.errors_before = core.stats.errors_total;
    }

    /// Returns whether there were error replies since the last call or since the start of the
    /// command.
    #[inline]
    pub fn attribute_errors(&mut self, core: &Core) -> bool {
        let total = core.stats.errors_total;
        std::mem::replace(&mut self.errors_before, total) < total
    }

    /// Ignores error replies to other clients, which were served while a script was busy.
    pub fn skip_errors(&mut self, errors: u64) {
        self.errors_before += errors;
    }
}

impl Core {
    /// Ends a unit: appends its changes to the log, and queues pending push messages after the
    /// client's reply. A lone change may already be in the log (`dispatch/propagate.rs`). Must not
    /// be called for a request that did not run.
    #[inline(always)] // every request runs this
    pub fn end_unit(&mut self, client: Option<&mut Client>) {
        let is_logged = self.log.is_wanted()
            && (self.log.has_effects() || self.keyspace.effects.deletions.has_pending())
            && self.commit_effects(true);
        if let Some(client) = client {
            client.give_pushes();
            if is_logged {
                client.logged_to = self.log.end();
            }
        }
    }

    /// Moves the changes of a finished unit to the log. With `whole`, multiple commands are wrapped
    /// in MULTI and EXEC. Returns true if the log has grown. On a replica, the changes go only to
    /// the AOF.
    pub(super) fn commit_effects(&mut self, whole: bool) -> bool {
        self.propagate_deletions();
        if let Some(db) = self.replication.stream_db()
            && self.log.is_mirroring()
        {
            self.log.commit_aof_only(db);
            return false;
        }
        self.log.commit(whole)
    }

    /// Adds deletions to the running unit for the keys and fields that the keyspace has removed
    /// since the last call.
    #[inline]
    pub fn propagate_deletions(&mut self) {
        if self.keyspace.effects.deletions.has_pending() {
            propagation::log_deletions(&mut self.log, &mut self.keyspace, &mut self.durability);
        }
    }

    /// Logs the deletion of a key as a unit of its own. Call this when the loader skips an expired
    /// key.
    pub fn log_expired(&mut self, db: usize, key: &[u8]) {
        if self.log.is_wanted() {
            let free = FreeMode::lazily_if(self.config.lazyfree_lazy_expire);
            let cause = Some(LogMark::Expired);
            let deletion = Deletion { db, key: key.into(), elements: None, free, cause };
            propagation::log_deletion(
                &mut self.log,
                &self.keyspace,
                &mut self.durability,
                &deletion,
            );
            self.commit_effects(false);
        }
    }

    /// Whether another node has replaced this primary during a busy script of the running unit.
    #[inline]
    pub fn is_replaced_while_busy(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.role().is_replaced_while_busy())
    }

    /// Abandons the current unit of a primary that has been replaced, so that nothing reaches the
    /// log or the files. `has_written` says whether the script has run a write command.
    #[cold]
    pub fn abort_unit(&mut self, has_written: bool) {
        self.propagate_deletions();
        let is_changed = has_written || self.log.has_effects();
        // Take the unit's pending changes out of the log, and discard them.
        drop(self.log.suspend());

        self.tasks.retain(|task| !matches!(task, Task::AllFlushed));
        self.tasks.insert(0, Task::FollowSuccessor { drops_data: is_changed });
    }

    /// Runs background work, such as an expiry cycle, as one unit. `event` is its name in the
    /// latency monitor. `waiting` is the client whose request triggered the work, for example by
    /// needing memory to be evicted.
    pub fn run_own_unit<R>(
        &mut self,
        event: &'static str,
        mut waiting: Option<&mut Client>,
        work: impl FnOnce(&mut Core) -> R,
    ) -> R {
        #[cfg(debug_assertions)]
        let _any_key = storage::keyspace::audit::AuditScope::unlimited();

        let is_monitored = self.config.latency_monitor_threshold > 0;
        let started_us = if is_monitored { Some(clock::monotonic_us()) } else { None };
        let result = work(self);

        if let Some(started_us) = started_us {
            self.stats.latency_event(
                &self.config,
                self.now,
                event,
                clock::monotonic_us().saturating_sub(started_us) / 1000,
            );
        }

        self.announce_changes(waiting.as_deref_mut());
        // Each deletion is independent, so MULTI and EXEC do not enclose them in the log.
        self.commit_effects(false);
        self.end_unit(waiting);
        result
    }

    /// Updates the time of the node after a long unit.
    #[cold]
    pub fn refresh_clock(&mut self) {
        self.set_now(Now::read());
        self.laps.pause();
    }
}

/// Pointers to the running client, its request and the unit, only for the crash report. They are
/// valid from `begin` to `end`. They are atomic, so that a signal handler can read them.
#[derive(Debug, Default)]
pub struct RunningRequest {
    client: AtomicPtr<Client>,
    args: AtomicPtr<Args<'static>>,
    unit: AtomicPtr<Unit>,
}

/// Pointers to a running request. The first pointer is null if no request runs.
pub type Addresses = (*const Client, *const Args<'static>, *const Unit);

impl RunningRequest {
    /// Starts a request. The caller guarantees that `client`, `args` and `unit` are neither moved
    /// nor freed before `end`.
    #[inline]
    pub fn begin(&self, client: &Client, args: &Args<'_>, unit: &Unit) {
        self.client.store(ptr::from_ref(client).cast_mut(), Relaxed);
        self.args.store(ptr::from_ref(args).cast_mut().cast(), Relaxed);
        self.unit.store(ptr::from_ref(unit).cast_mut(), Relaxed);
    }

    #[inline]
    pub fn end(&self) {
        self.client.store(ptr::null_mut(), Relaxed);
    }

    pub fn addresses(&self) -> Addresses {
        (self.client.load(Relaxed), self.args.load(Relaxed), self.unit.load(Relaxed))
    }

    /// Continues a request after other clients were served. The argument is the result of
    /// `addresses`.
    pub fn resume(&self, (client, args, unit): Addresses) {
        self.client.store(client.cast_mut(), Relaxed);
        self.args.store(args.cast_mut(), Relaxed);
        self.unit.store(unit.cast_mut(), Relaxed);
    }
}
