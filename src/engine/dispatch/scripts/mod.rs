//! Runs scripts and functions for EVAL and FCALL.
//!
//! A script's commands are executed on behalf of the client that sent it, whose own reply buffer
//! and selected database are set aside in the meantime. A script that exceeds
//! `busy-reply-threshold` is *busy*, and yields regularly so that the node can serve other clients.
//!
//! [`run`] sets a script up and writes its reply. In between, the Lua engine calls the
//! `ScriptHost` for each `redis.call`, and at regular intervals ([`Host::tick`]). Each command of
//! a script must pass the *gates*, the checks that precede any command ([`super::gates`]). The
//! whole script is one execution unit: its commands see the same time, and are propagated together.

mod confinement;
pub mod debugging;
mod overlay;
pub(super) mod undo;

use std::sync::Arc;

use base::alloc;
use base::limits::SCRIPT_UNCHECKED_BYTES;
use base::resp::{Args, Error, Output, Overflow, Protocol, Reply, ReplyLimits};
use base::slots::Slot;
use clients::client::{Blocked, ClientFlags};
use clients::fieldsets::Fieldsets;
use clients::{Client, ClientId};
use persistence::replication::FailedCommand;
use scripting::{
    BusyScript, Finished, Host, KillReason, NO_MEMORY, Refusal, RunningScript, ScriptFailure,
    ScriptFlags, Tick, digest, header,
};
use storage::log::Targets;

use self::confinement::Confinement;
use self::overlay::Overlay;
use self::undo::Footprint;
use super::command::Flags;
use super::context::{CallEnv, Context, EventLoop};
use super::execute::{self, Request};
use super::gates::{PRIMARY_DOWN, admit, busy, refuses_stale_data};
use super::permissions;
use super::registry::Registered;
use crate::core::unit::ScriptLimits;
use crate::core::{Actor, CommandId, Core};

/// A script that is about to run.
#[derive(Debug)]
pub struct ScriptJob<'a> {
    /// The SHA-1 of a script, or the name of a function.
    pub name: &'a [u8],
    pub flags: ScriptFlags,
    /// Whether the command forbids writes (EVAL_RO, EVALSHA_RO, FCALL_RO).
    pub read_only: bool,
    /// Whether the script runs with EVAL, not with FCALL.
    pub is_eval: bool,
    /// The slot of the declared keys.
    pub slot: Option<Slot>,
}

/// Returns the flags of a command that runs a script. If the script declares flags, they replace
/// some flags of the command (Redis: scriptFlagsToCmdFlags).
pub(super) fn flags_of(core: &Core, command_flags: Flags, args: Args<'_>) -> Flags {
    let Some(script) = args.get(1) else { return command_flags };
    let declared = if command_flags.contains(Flags::RUNS_FUNCTION) {
        core.scripts.function_flags(script)
    } else if command_flags.contains(Flags::RUNS_NAMED) {
        let name = digest::parse(script);
        name.and_then(|name| Some(core.scripts.script(&name)?.flags))
    } else {
        header::of_script(script).ok().map(|(flags, _)| flags)
    };
    let Some(declared) = declared.filter(|flags| !flags.contains(ScriptFlags::NO_HEADER)) else {
        return command_flags;
    };

    let replaced = Flags::STALE | Flags::DENYOOM | Flags::WRITE | Flags::MAY_REPLICATE;
    let mut flags = command_flags - replaced;
    let writes = !declared.contains(ScriptFlags::NO_WRITES);
    flags.set(Flags::WRITE, writes);
    flags.set(Flags::DENYOOM, writes && !declared.contains(ScriptFlags::ALLOW_OOM));
    flags.set(Flags::STALE, declared.contains(ScriptFlags::ALLOW_STALE));
    flags
}

/// Runs a script and writes its reply. `start` invokes the script. It receives the host, which
/// executes the script's commands, and the buffer for the result.
pub fn run(
    ctx: &mut Context<'_>,
    job: ScriptJob<'_>,
    start: impl FnOnce(&mut dyn Host, &mut Reply) -> Finished,
) -> Result<(), Error> {
    run_with_host(ctx, job, |host, reply| start(host, reply))
}

/// Like [`run`], but exposes the concrete host so that the debugger can wrap it.
#[inline]
pub(super) fn run_with_host(
    ctx: &mut Context<'_>,
    job: ScriptJob<'_>,
    start: impl FnOnce(&mut ScriptHost<'_>, &mut Reply) -> Finished,
) -> Result<(), Error> {
    let limits = limits(&job, ctx.core.keyspace.slot_of_db(ctx.client.db).is_none())?;
    // The gates check for stale data only if the script declares flags.
    let allows_stale = job.flags.contains(ScriptFlags::ALLOW_STALE) || ctx.client.must_obey();
    if !allows_stale && refuses_stale_data(ctx.core) {
        return Err(Error::Custom(PRIMARY_DOWN.into()));
    }

    let command = ctx.command_id;
    let args = ctx.args;
    let is_alone = ctx.is_alone();
    let (core, client, env) = ctx.split();
    core.scripts.running = Some(RunningScript::begin(job.is_eval, is_alone));
    let actor = std::mem::replace(&mut env.unit.actor, Actor::Script(limits));
    let mut result = take_result_buffer(core, &client.reply);
    let saved = CallerState::save(core, client);
    let write_limit = WriteLimit::new();
    let confinement = Confinement::of(core, client, job.slot);
    let mut host =
        ScriptHost { core, client, env, saved, write_limit, confinement, name: job.name, args };

    let finished = start(&mut host, &mut result);
    let finished = host.end_confinement(finished);
    let ScriptHost { core, client, env, saved, .. } = host;
    saved.restore(core, client);
    env.unit.actor = actor;
    env.unit.targets = Targets::all();

    // Another node became the primary while the script was busy, so its changes must not be logged.
    if let Some(RunningScript { killed: Some(KillReason::Replaced), wrote, .. }) =
        core.scripts.running
    {
        core.abort_unit(wrote);
        // In a transaction, the replies to earlier commands would show changes that were undone.
        if !is_alone {
            client.flags |= ClientFlags::CLOSE_ASAP;
        }
    }
    core.scripts.running = None;

    match (finished, result.overflow.take()) {
        // Disconnect the client, as for any other command whose reply exceeds the limit.
        (_, Some(Overflow::OutputLimit)) => client.reply.cut_off(Overflow::OutputLimit),
        (Ok(_), Some(Overflow::Memory)) => {
            fail(core, client, command, job.name, &ScriptFailure::no_memory())
        }
        (Ok(errors), None) => {
            client.reply.take_from(&mut result.output);
            for error in &errors {
                note_error(core, command, &error.line, error.counted);
            }
        }
        (Err(failure), _) => fail(core, client, command, job.name, &failure),
    }

    result.output.reset();
    core.scripts.result = result;
    Ok(())
}

/// Returns the buffer for the result of a script, with the settings of the client's reply.
fn take_result_buffer(core: &mut Core, client_reply: &Reply) -> Reply {
    let mut result = std::mem::take(&mut core.scripts.result);
    result.protocol = client_reply.protocol;
    result.muted = client_reply.muted;
    result.is_subscriber = client_reply.is_subscriber;
    if result.limits.as_ref().map(Arc::as_ptr) != client_reply.limits.as_ref().map(Arc::as_ptr) {
        result.limits.clone_from(&client_reply.limits);
    }

    result
}

/// Returns the memory limit for a client's scripts and libraries. The primary and the AOF have no
/// limit, because their scripts and libraries have already been accepted.
pub fn memory_limits<'c>(ctx: &'c Context<'_>) -> Option<&'c Arc<ReplyLimits>> {
    if ctx.client.must_obey() { None } else { Some(&ctx.core.scripts.limits) }
}

/// Caches a script as EVAL does, without running it. Errors are ignored, because the node that runs
/// the script will report them.
pub(super) fn define(core: &mut Core, text: &[u8]) {
    if core.scripts.running.is_none()
        && let Ok(mut engine) = core.scripts.take_engine()
    {
        engine.limit_memory(Some(&core.scripts.limits));
        let _ = engine.define(text);
        core.scripts.put_engine(engine);
    }
}

/// Writes the reply for a script that failed.
fn fail(
    core: &mut Core,
    client: &mut Client,
    command: CommandId,
    name: &[u8],
    failure: &ScriptFailure,
) {
    let line = failure.describe(name);
    client.reply.error_line(&line);
    note_error(core, command, &line, failure.counted);
    if client.must_obey() {
        // Old servers propagate whole scripts, even if a script has failed halfway.
        let words = "A script fails".into();
        core.replication.note_failed_command(FailedCommand { words, is_understood: true });
    }
}

/// Counts an error of a script. If the error is already in the statistics (`counted`), counts only
/// the failure of `command`.
fn note_error(core: &mut Core, command: CommandId, line: &[u8], counted: bool) {
    if counted {
        core.stats.command(command).failed += 1;
    } else {
        core.stats.count_error_line(line);
    }
}

/// Returns the limits of a script, or an error if the script must not start (Redis:
/// scriptPrepareForRun). The gates have already checked the flags that the script declares.
fn limits(job: &ScriptJob<'_>, is_sharded: bool) -> Result<ScriptLimits, Error> {
    let flags = job.flags;
    let has_header = !flags.contains(ScriptFlags::NO_HEADER);
    if has_header && flags.contains(ScriptFlags::NO_CLUSTER) && is_sharded {
        return Err(Error::err("Can not run script on cluster, 'no-cluster' flag is set."));
    }
    let writes = !flags.contains(ScriptFlags::NO_WRITES);
    if has_header && writes && job.read_only {
        return Err(Error::err("Can not execute a script with write flag using *_ro command."));
    }
    let cross_slot = ScriptFlags::NO_HEADER | ScriptFlags::ALLOW_CROSS_SLOT;
    Ok(ScriptLimits {
        read_only: job.read_only || (has_header && !writes),
        allow_oom: has_header && flags.contains(ScriptFlags::ALLOW_OOM),
        cross_slot: flags.intersects(cross_slot),
        slot: job.slot,
    })
}

/// Stops a script's writes before they exhaust the process's memory. `maxmemory` does not stop a
/// script after its first write, because a half-executed script is worse than some extra memory.
/// For the same reason, a script may always allocate a little, and may always free memory.
struct WriteLimit {
    /// `used_memory` is read only when `alloc::thread_demand`, a per-thread count of allocated
    /// bytes, passes this value.
    check_at: i64,
    /// `used_memory` at the first check.
    first_used: Option<usize>,
}

impl WriteLimit {
    fn new() -> Self {
        let check_at = alloc::thread_demand() + SCRIPT_UNCHECKED_BYTES as i64;
        WriteLimit { check_at, first_used: None }
    }

    /// Returns true if the script must not write any more: it has made `used_memory` grow
    /// noticeably, and `limits` leaves no spare memory.
    #[inline]
    fn is_reached(&mut self, limits: &ReplyLimits) -> bool {
        if alloc::thread_demand() < self.check_at {
            return false;
        }

        let used = alloc::used_memory();
        let has_grown = used > *self.first_used.get_or_insert(used) + SCRIPT_UNCHECKED_BYTES;
        let is_reached = has_grown && limits.spare_memory(0, 0).is_none();
        if !is_reached {
            self.check_at = WriteLimit::new().check_at;
        }
        is_reached
    }
}

/// The time after which a script is busy: `busy-reply-threshold`, or the shard's own limit if that
/// is lower. `None` means never.
fn busy_threshold_ms(core: &Core) -> Option<u64> {
    let configured = Some(core.config.busy_reply_threshold).filter(|&ms| ms > 0);
    let of_shard =
        core.cluster.as_ref().and_then(|cluster| cluster.role().busy_ms_max(cluster.settings()));
    configured.into_iter().chain(of_shard).min()
}

pub(super) fn has_written(core: &Core) -> bool {
    core.scripts.running.as_ref().is_some_and(|running| running.wrote)
}

/// Stops the running script. Returns an error if the script has run a write command (Redis:
/// scriptKill).
pub fn kill(core: &mut Core, is_eval: bool) -> Result<(), Error> {
    let Some(running) = &mut core.scripts.running else {
        return Err(Error::Custom("NOTBUSY No scripts in execution right now.".into()));
    };
    if running.wrote {
        return Err(Error::Custom(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You \
             can either wait the script termination or kill the server in a hard way using the \
             SHUTDOWN NOSAVE command."
                .into(),
        ));
    }
    if running.is_eval != is_eval {
        return Err(busy(running));
    }
    running.killed = Some(KillReason::Command);
    Ok(())
}

/// Returns the error for SHUTDOWN and FUNCTION STATS while a script is busy.
pub fn busy_error(core: &Core) -> Option<Error> {
    core.scripts.busy().map(busy)
}

/// The client's own replies, database and fieldsets. They are stored here while the client runs the
/// commands of its script.
struct CallerState {
    reply: Reply,
    db: usize,
    fieldsets: Fieldsets,
}

impl CallerState {
    fn save(core: &mut Core, client: &mut Client) -> Self {
        let mut saved = CallerState {
            reply: std::mem::take(&mut core.scripts.scratch),
            db: client.db,
            fieldsets: Fieldsets::default(),
        };
        saved.reply.protocol = Protocol::Resp2;
        saved.swap(client);
        client.caller_protocol = Some(saved.reply.protocol);
        saved
    }

    /// Swaps the client's own state with the state of the script.
    fn swap(&mut self, client: &mut Client) {
        std::mem::swap(&mut self.reply, &mut client.reply);
        std::mem::swap(&mut self.db, &mut client.db);
        std::mem::swap(&mut self.fieldsets, &mut client.fieldsets);
    }

    fn restore(mut self, core: &mut Core, client: &mut Client) {
        self.swap(client);
        client.caller_protocol = None;
        core.scripts.scratch = self.reply;
        core.scripts.scratch.output.reset();
    }
}

/// Runs the commands of a script.
pub(super) struct ScriptHost<'a> {
    pub core: &'a mut Core,
    pub client: &'a mut Client,
    pub env: CallEnv<'a>,
    /// The client's own state, which is set aside while the script runs.
    saved: CallerState,
    write_limit: WriteLimit,
    confinement: Option<Confinement>,
    /// The SHA-1 of the script, or the name of the function.
    name: &'a [u8],
    /// The request that runs the script.
    args: Args<'a>,
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, args: Args<'_>, reply: &mut Output) -> Result<(), Refusal> {
        self.call_on(None, args, reply)
    }

    fn may_run(&self, args: Args<'_>) -> Option<bool> {
        let entry = self.env.table.lookup(args)?;
        Some(permissions::may_run(self.core, self.client, entry, args))
    }

    fn set_resp3(&mut self, resp3: bool) {
        self.client.reply.protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    }

    fn protocol(&self) -> Protocol {
        self.client.reply.protocol
    }

    fn set_targets(&mut self, targets: Targets) {
        // `redis.set_repl` is ignored under `min-replicas-to-ack` and with a change feed, whose
        // guarantees require every change to be logged.
        if !self.core.quorum().is_required() && !self.core.must_match_log() {
            self.env.unit.targets = targets;
        }
    }

    fn tick(&mut self) -> Tick {
        if self.confinement.as_ref().is_some_and(|confinement| confinement.abort.is_some()) {
            return Tick::Kill("Script aborted");
        }
        self.core.memory.poll_in_script(&self.core.config, &mut self.core.stats.system.allocator);

        let threshold_ms = busy_threshold_ms(self.core);
        let (Some(running), Some(_)) = (&mut self.core.scripts.running, &self.env.event_loop)
        else {
            return Tick::Continue;
        };

        if running.busy.is_none() {
            let elapsed_ms = running.elapsed_ms();
            if threshold_ms.is_none_or(|threshold_ms| elapsed_ms < threshold_ms) {
                return Tick::Continue;
            }
            let command = if running.is_eval { "SCRIPT KILL" } else { "FUNCTION KILL" };
            log::warn!(
                "Slow script detected: still in execution after {elapsed_ms} milliseconds. You \
                 can try killing the script using the {command} command. Script name is: {}.",
                String::from_utf8_lossy(self.name)
            );
            running.busy =
                Some(BusyScript { name: self.name.to_vec(), args: self.args.to_owned() });
        }
        self.tick_busy()
    }
}

impl ScriptHost<'_> {
    /// Runs one of the script's commands, against either the node's keys or the debugger's private
    /// copies ([`Overlay`]). In both cases it must pass the node's gates.
    #[inline(always)] // most scripts have no overlay
    fn call_on(
        &mut self,
        overlay: Option<&mut Overlay>,
        args: Args<'_>,
        reply: &mut Output,
    ) -> Result<(), Refusal> {
        let ScriptHost { core, client, env, confinement, .. } = self;
        let mut request = Request::unresolved(args);
        request.resolve(None, core, env.table);
        let Some(entry) = request.entry else {
            return Err(self.refuse(None, "Unknown Redis command called from script".into()));
        };

        if let Some(confinement) = confinement
            && let Err(error) = confinement.check(core, entry.command, args)
        {
            return Err(self.refuse(Some(entry), refusal_message(&error)));
        }

        let env = &mut CallEnv { event_loop: None, ..env.reborrow() };
        if let Err(error) = admit(core, client, env, entry, &request) {
            if let Some(confinement) = confinement {
                confinement.note_refusal(&error);
            }
            core.health.note_error(&error, core.now.ms());
            return Err(self.refuse(Some(entry), refusal_message(&error)));
        }
        // Even a command that adds no data needs memory in the log.
        if entry.command.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            && self.write_limit.is_reached(&core.scripts.limits)
            && !client.must_obey()
        {
            return Err(self.refuse(Some(entry), refusal_message(&Error::OutOfMemory)));
        }

        if let Some(confinement) = confinement
            && let Err(error) = confinement.prepare(core, client.db, entry.command, args)
        {
            return Err(self.refuse(Some(entry), refusal_message(&error)));
        }

        if let Some(overlay) = overlay {
            if let Err(refusal) = overlay.prepare(&core.keyspace, entry, args) {
                return Err(self.refuse(Some(entry), refusal.into()));
            }
            overlay.call(core, client, env, entry, args);
        } else {
            core.laps.pause();
            execute::call_nested(core, client, env, entry, &request);
        }

        std::mem::swap(&mut client.reply.output, reply);
        if client.reply.overflow.take().is_some() {
            client.reply.muted = false;
            core.popped_expiries = None;
            return Err(self.refuse(None, NO_MEMORY.into()));
        }
        if let (Some(confinement), Footprint::Replied) = (confinement, entry.command.footprint) {
            confinement.undo.note_replied(core, client.db, args.at(1), reply);
        }
        Ok(())
    }

    /// Returns the result of the script. If it was aborted, rolls it back and returns the reason.
    #[inline]
    fn end_confinement(&mut self, finished: Finished) -> Finished {
        let Some(Confinement { undo, abort, .. }) = self.confinement.take() else {
            return finished;
        };
        let Some(error) = abort else {
            undo.commit(self.core);
            return finished;
        };

        self.env.unit.targets = Targets::all();
        undo.roll_back(self.core, self.client, &mut self.env);
        let place = finished.err().and_then(|failure| failure.place);
        Err(ScriptFailure { line: error.to_string().into_bytes(), place, counted: true })
    }

    /// Serves other clients during a busy script, and ends the script if it has been killed.
    fn tick_busy(&mut self) -> Tick {
        let killed = |core: &Core| core.scripts.running.as_ref().and_then(|script| script.killed);
        // Once killed, the script gets an error at every instruction until it ends. There is no
        // need to serve other clients each time.
        if killed(self.core).is_none() {
            self.serve_others(|event_loop, core| event_loop.turn_inside_script(core));
        }
        let Some(kill) = killed(self.core) else { return Tick::Continue };
        if kill == KillReason::Exit {
            // No further request of the client may run.
            self.client.flags |= ClientFlags::CLOSE_ASAP;
        }

        let (line, error) = match kill {
            KillReason::Command => (
                "Lua script killed by user with SCRIPT KILL.",
                "Script killed by user with SCRIPT KILL...",
            ),
            KillReason::Replaced => (
                "Lua script aborted because another node has become the primary.",
                "Script aborted because another node is the primary now. Its writes are undone",
            ),
            KillReason::Shutdown | KillReason::Exit => (
                "Lua script ended because the server shuts down.",
                "Script ended because the server shuts down",
            ),
        };

        if let Some(running) = &mut self.core.scripts.running
            && !std::mem::replace(&mut running.ended, true)
        {
            log::info!("{line}");
        }
        Tick::Kill(error)
    }

    /// Serves other clients for one event-loop iteration. During it, the script's client is back in
    /// the client list, and the tasks that the script has queued are held back. Afterwards, the
    /// keyspace returns to the unit's frozen time. The node's clock keeps running, so that a script
    /// that polls TIME can terminate.
    pub fn serve_others(&mut self, turn: impl FnOnce(&mut dyn EventLoop, &mut Core)) {
        let ScriptHost { core, client, env, saved, .. } = self;
        let Some(event_loop) = &mut env.event_loop else { return };

        let running = core.running.addresses();
        let errors = core.stats.errors_total;
        let tasks = std::mem::take(&mut core.tasks);
        let changes = core.log.suspend();
        let token = client.token;
        saved.swap(client);
        let caller = client.caller_protocol.take();
        let blocked = core.clients.set_blocked(client, Some(Blocked::Script));
        if token != Client::UNCONNECTED {
            let placeholder = Client::new(ClientId(0), token, 0);
            core.clients.put_back(Box::new(std::mem::replace(client, placeholder)));
        }

        turn(&mut **event_loop, core);

        if let Some(back) = core.clients.take(token) {
            **client = *back;
        }
        core.clients.set_blocked(client, blocked);
        client.caller_protocol = caller;
        saved.swap(client);
        core.tasks.splice(..0, tasks);
        core.log.resume(changes);
        core.running.resume(running);
        env.unit.skip_errors(core.stats.errors_total.saturating_sub(errors));
        core.keyspace.set_now(env.unit.now.unix_ms());
    }

    /// Counts a command that a gate refused. Returns the error for the script.
    #[cold]
    fn refuse(&mut self, entry: Option<&Registered>, message: String) -> Refusal {
        match message.strip_prefix('-') {
            Some(line) => self.core.stats.count_error_line(line.as_bytes()),
            None => self.core.stats.count_error_line(b"ERR"),
        }
        // The error belongs to the refused command, not to the script.
        self.env.unit.attribute_errors(self.core);
        if let Some(entry) = entry {
            self.core.stats.command(entry.id).rejected += 1;
        }
        message
    }
}

/// Returns the error for a script whose command was refused. Unlike a client, a script does not
/// learn which node serves a key.
fn refusal_message(error: &Error) -> String {
    match error {
        Error::WrongArity(_) => "Wrong number of args calling Redis command from script".into(),
        Error::ClusterDown => {
            "Script attempted to execute a command while the cluster is down".into()
        }
        Error::ClusterDownReadOnly => "Script attempted to execute a write command while the \
                                       cluster is down and readonly"
            .into(),
        Error::Custom(line) if &**line == PRIMARY_DOWN => {
            "Can not execute the command on a stale replica".into()
        }
        error if error.is_routing() => {
            "Script attempted to access a non local key in a cluster node".into()
        }
        error => format!("-{error}"),
    }
}
