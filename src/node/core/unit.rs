//! The execution unit: changes that belong together. There are four kinds of units:
//!
//! - a request of a client, including the queue of EXEC or the commands of a script
//! - a command that runs again after a wait
//! - a command from the append-only file or from the primary
//! - work of the node itself, such as a cycle of expiry or eviction
//!
//! The code that starts a unit creates a [`Unit`] and lends it to the commands. The [`Unit`] is not
//! stored in `Core`, because other clients have their own units while a script is busy. Work of the
//! node itself runs no commands, so it needs no [`Unit`].

use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};

use base::io::clock;
use base::resp::Args;
use base::slots::Slot;
use storage::keyspace::Free;
use storage::keyspace::deletions::Deletion;
use storage::log::Targets;

use super::{Core, Now, Task, propagation};
use crate::clients::Client;

#[derive(Debug)]
pub struct Unit {
    /// All commands of the unit see the same time, so no key expires in the middle of the unit
    /// (Redis: commandTimeSnapshot).
    pub now: Now,
    pub actor: Actor,
    pub redacted: Redacted,
    /// Whether the gates could not free enough memory for maxmemory.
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
    /// The append-only file that is being loaded. Its commands skip the gates.
    Loader,
    /// The primary of this node. Its commands skip the gates.
    Primary,
}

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

/// The arguments that the slow log, MONITOR and the crash report must hide, as bits. The last bit
/// applies to all arguments from the 64th on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redacted(u64);

impl Redacted {
    pub fn hide(&mut self, index: usize) {
        self.0 |= 1 << index.min(63);
    }

    pub fn contains(self, index: usize) -> bool {
        self.0 & 1 << index.min(63) != 0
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
    /// Ends a unit: adds its changes to the log, and appends the waiting push messages after the
    /// client's reply. A single change may be in the log already (`dispatch/propagate.rs`). Do not
    /// call this for a request that did not run.
    #[inline(always)] // every request runs this
    pub fn end_unit(&mut self, client: Option<&mut Client>) {
        let is_logged = self.log.is_wanted()
            && (self.log.has_effects() || self.keyspace.has_deletions())
            && self.commit_effects(true);
        if let Some(client) = client {
            client.give_pushes();
            if is_logged {
                client.logged_to = self.log.end();
            }
        }
    }

    /// Moves the changes of an ended unit to the log. With `whole`, MULTI and EXEC enclose several
    /// commands. Returns whether the log has grown. On a replica, only the append-only file gets
    /// the changes.
    pub(super) fn commit_effects(&mut self, whole: bool) -> bool {
        self.propagate_deletions();
        if let Some(db) = self.replication.stream_db()
            && self.log.is_copy()
        {
            self.log.commit_file_only(db);
            return false;
        }
        self.log.commit(whole)
    }

    /// Adds deletions to the running unit for the keys and fields that the keyspace has removed
    /// since the last call.
    #[inline]
    pub fn propagate_deletions(&mut self) {
        if self.keyspace.has_deletions() {
            propagation::log_deletions(&mut self.log, &mut self.keyspace, &mut self.durability);
        }
    }

    /// Logs the deletion of a key as a unit of its own. Call this when the loader skips an expired
    /// key.
    pub fn log_expired(&mut self, db: usize, key: &[u8]) {
        if self.log.is_wanted() {
            let free = Free::lazily_if(self.config.lazyfree_lazy_expire);
            let deletion = Deletion { db, key: key.into(), fields: Vec::new(), free };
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

    /// Ends the running unit of a replaced primary without an effect on the log or the files.
    /// `has_written` is whether the script has run a write command.
    #[cold]
    pub fn abort_unit(&mut self, has_written: bool) {
        self.propagate_deletions();
        let is_changed = has_written || self.log.has_effects();
        drop(self.log.suspend());
        self.tasks.retain(|task| !matches!(task, Task::AllFlushed));
        self.tasks.insert(0, Task::FollowSuccessor { drops_data: is_changed });
    }

    /// Runs work of the node itself as one unit, such as an expiry cycle. `event` is the name of
    /// this work in the latency monitor. `waiting` is the client whose request needs the work, for
    /// example because an eviction must free memory for it.
    pub(super) fn run_own_unit<R>(
        &mut self,
        event: &'static str,
        mut waiting: Option<&mut Client>,
        work: impl FnOnce(&mut Core) -> R,
    ) -> R {
        #[cfg(debug_assertions)]
        let _any_key = storage::keyspace::audit::Scope::unlimited();
        let started_us = (self.config.latency_monitor_threshold > 0).then(clock::monotonic_us);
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
