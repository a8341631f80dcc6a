//! Executes one request: looks up its command, checks the gates, calls the handler, and updates the
//! statistics, the command logs and MONITOR clients. EXEC and scripts run each of their commands
//! through [`call_nested`].
//!
//! There are three entry points: [`process`] for clients, [`apply`] for the primary, and [`replay`]
//! for the AOF. The *gates* are the checks that may refuse or postpone a command
//! ([`super::gates`]). An execution [`Unit`] is the request, with any nested commands, whose
//! changes are propagated together.

use base::io::clock::{self, CycleClock};
use base::redact;
use base::resp::{Args, Error};
use base::text::repr_into;
use clients::Client;
use clients::client::{Blocked, ClientFlags};
use clients::observe::command_log::REDACTED;
use clients::observe::stats::LATENCY_NANOS_MIN;
use config::PropagationErrorBehavior;
use persistence::replication::FailedCommand;
use storage::keyspace::{ExpireMode, Key};

use super::command::{Command, Flags};
use super::context::{CallEnv, Context, EventLoop};
use super::gates::{Admission, admit, check_form};
use super::keyspec::{KeySearch, keys_of};
use super::proxy::{Refused, pass_on};
use super::registry::{Registered, Table};
use super::{audit, measure, propagate, transaction};
use crate::core::{Actor, Core, ShutdownOptions, Unit};

/// A request with its command and the hash of its first key.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The command's name and its arguments.
    pub args: Args<'a>,
    /// The command. `None` if no command has this name, or if the request is not resolved yet.
    pub entry: Option<&'static Registered>,
    /// The position of the first key in `args`, and that key with its hash.
    pub key: Option<(usize, Key<'a>)>,
    /// The request's original encoding, if it can be appended to the log unchanged. Always `None`
    /// for commands run by EXEC or a script.
    pub verbatim: Option<&'a [u8]>,
    /// Whether the previous request has the same key.
    repeats_key: bool,
}

impl<'a> Request<'a> {
    /// Creates a request. Call [`Request::resolve`] before the request runs.
    #[inline]
    pub fn unresolved(args: Args<'a>) -> Self {
        Request { args, entry: None, key: None, verbatim: None, repeats_key: false }
    }

    pub fn new(core: &Core, table: &'static Table, args: Args<'a>) -> Self {
        let mut request = Request::unresolved(args);
        request.resolve(None, core, table);
        request
    }

    /// Creates a request whose command is already known, because it was queued or blocked.
    pub fn of_command(core: &Core, entry: &'static Registered, args: Args<'a>) -> Self {
        let mut request = Request { entry: Some(entry), ..Request::unresolved(args) };
        request.hash_key(None, core);
        request
    }

    /// Looks up the command and hashes the first key, in place because moving a `Request` is
    /// measurably slow. `before` is the previous request in the pipeline; its lookup or hash is
    /// reused if it has the same command or key.
    #[inline(always)]
    pub fn resolve(&mut self, before: Option<&Request<'a>>, core: &Core, table: &'static Table) {
        let known = before.and_then(|before| before.known_command(self.args));
        self.entry = if known.is_some() { known } else { table.lookup(self.args) };
        self.hash_key(before, core);
    }

    /// Completes [`Request::resolve`] for a command from the AOF or the primary, to which
    /// `rename-command` does not apply.
    #[inline]
    pub fn resolve_logged(&mut self, core: &Core, table: &'static Table) {
        if self.entry.is_none() {
            self.entry = table.lookup_logged(self.args);
            self.hash_key(None, core);
        }
    }

    /// Sets `key` to the first key with its hash, which is taken from `before` if possible.
    #[inline(always)]
    fn hash_key(&mut self, before: Option<&Request<'a>>, core: &Core) {
        let Some(index) = self.entry.and_then(|entry| entry.first_key(self.args)) else { return };
        let bytes = self.args.at(index);
        // The fields are written in place to avoid a copy.
        if let Some((_, key)) = before.and_then(|before| before.key.as_ref())
            && key.bytes().last() == bytes.last() // most keys differ in their last byte
            && key.bytes() == bytes
        {
            self.repeats_key = true;
            self.key = Some((index, *key));
        } else {
            self.key = Some((index, core.keyspace.key(bytes)));
        }
    }

    /// Returns the command. Panics if the lookup has failed.
    #[inline]
    pub(super) fn command(&self) -> &'static Command {
        self.entry.expect("an unknown command is refused").command
    }

    /// Returns the key, unless the previous request has the same key.
    #[inline]
    pub fn new_key(&self) -> Option<&Key<'a>> {
        if self.repeats_key { None } else { self.key.as_ref().map(|(_, key)| key) }
    }

    /// Returns the command of this request if `args` start with the same name.
    #[inline]
    fn known_command(&self, args: Args<'_>) -> Option<&'static Registered> {
        self.entry.filter(|entry| entry.is_plain() && is_same_name(args.at(0), self.args.at(0)))
    }
}

/// Compares two command names. The common lengths are handled inline, without calling `memcmp`.
#[inline(always)]
fn is_same_name(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a, b) {
        ([a, b, c], [x, y, z]) => (a, b, c) == (x, y, z),
        // The first and the last four bytes, which may overlap, cover the whole name.
        _ if (4..=8).contains(&a.len()) => {
            a.first_chunk::<4>() == b.first_chunk::<4>() && a.last_chunk::<4>() == b.last_chunk()
        }
        _ => a == b,
    }
}

/// What became of a request: whether it is finished, or must be offered again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The request has run, was queued or was refused. The client may still be blocked, for example
    /// by BLPOP or WAIT.
    Done,
    /// The request cannot run yet, because of CLIENT PAUSE, a snapshot, a slow disk or a slow
    /// replica. The client is blocked, and the request will be parsed again later.
    Postponed,
}

/// Runs a client's request as one execution unit and writes its reply. A busy script uses
/// `event_loop` to serve other clients in the meantime.
#[inline(always)] // called in the loop over the requests of a batch
pub fn process(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    event_loop: Option<&mut dyn EventLoop>,
    request: &Request<'_>,
) -> RequestOutcome {
    let Some(entry) = request.entry else {
        return process_unknown(core, client, table, request.args);
    };
    client.last_command = Some(entry.id);

    let mut unit = Unit::new(core, Actor::Client);
    core.running.begin(client, &request.args, &unit);
    let event_loop = event_loop.map(|event_loop| event_loop as &mut dyn EventLoop);
    let env = &mut CallEnv { unit: &mut unit, table, event_loop };
    let admission = admit(core, client, env, entry, request);

    if core.clients.tracking().clients() > 0 {
        core.limit_tracking(Some(client));
        client.give_pushes();
        core.laps.pause();
    }

    let mut outcome = RequestOutcome::Done;
    match admission {
        Ok(Admission::Run) => {
            call(core, client, env, entry, request);
            core.end_unit(Some(client));
        }
        Ok(Admission::Queue) => transaction::queue(core, client, entry, request.args),
        Ok(Admission::Postpone) => {
            core.clients.set_blocked(client, Some(Blocked::Postponed));
            outcome = RequestOutcome::Postponed;
        }
        Err(error) => {
            let refused = Refused { entry, args: request.args, error: &error, has_waited: false };
            pass_on_or_refuse(core, client, table, refused);
        }
    }

    core.running.end();
    // A blocked command has not finished yet.
    if matches!(client.blocked, None | Some(Blocked::Forwarded)) {
        end_request(client, Some(entry));
    }
    outcome
}

/// Runs a command loaded from the AOF, or queues it if it is between MULTI and EXEC. The gates are
/// skipped, because the command passed them before it was logged.
pub fn replay(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    event_loop: &mut dyn EventLoop,
    request: &Request<'_>,
) {
    let Some(entry) = request.entry else { return };
    client.last_command = Some(entry.id);

    let mut unit = Unit::new(core, Actor::Loader);
    if client.is(ClientFlags::MULTI) && !entry.command.flags.contains(Flags::RUNS_IN_MULTI) {
        transaction::queue(core, client, entry, request.args);
        return;
    }

    let event_loop = Some(event_loop as &mut dyn EventLoop);
    run(core, client, &mut CallEnv { unit: &mut unit, table, event_loop }, entry, request);
    core.end_unit(Some(client));
}

/// Runs a command replicated from the primary, or queues it if it is between MULTI and EXEC. The
/// gates that depend on the node's state are skipped, because the command passed them on the
/// primary.
pub fn apply(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    event_loop: &mut dyn EventLoop,
    request: &Request<'_>,
) {
    let Some(entry) = request.entry else {
        client.last_command = None;
        match super::foreign::skips(core, client.db, request.args) {
            Ok(true) => {}
            Ok(false) => reply_error(core, client, &table.not_found(request.args)),
            Err(unsupported) => reply_error(core, client, &Error::err(unsupported.refusal())),
        }
        return;
    };

    client.last_command = Some(entry.id);
    if let Err(error) = check_form(core, client, Actor::Primary, entry, request.args) {
        refuse(core, client, Some(entry), &error);
        return;
    }

    let mut unit = Unit::new(core, Actor::Primary);
    if client.is(ClientFlags::MULTI) && !entry.command.flags.contains(Flags::RUNS_IN_MULTI) {
        transaction::queue(core, client, entry, request.args);
        return;
    }

    core.running.begin(client, &request.args, &unit);
    let event_loop = Some(event_loop as &mut dyn EventLoop);
    call_nested(core, client, &mut CallEnv { unit: &mut unit, table, event_loop }, entry, request);
    core.running.end();
    core.end_unit(Some(client));
}

/// Runs a command of a standby's source inside CHANGES APPLY, in database `db`. Like a command from
/// the primary, it skips the gates, sees expired keys and gets no reply, but it is propagated. The
/// error describes its failure.
pub fn apply_from_source(
    ctx: &mut Context<'_>,
    entry: &'static Registered,
    db: usize,
    args: Args<'_>,
) -> Result<(), String> {
    let (core, client, mut env) = ctx.split();
    let actor = std::mem::replace(&mut env.unit.actor, Actor::Exec);
    let own_db = std::mem::replace(&mut client.db, db);
    let own_command = client.last_command.replace(entry.id);
    client.flags |= ClientFlags::APPLYING;
    client.reply.muted = true;
    core.keyspace.set_expire_mode(ExpireMode::Ignore);

    let request = Request::of_command(core, entry, args);
    call_nested(core, client, &mut env, entry, &request);

    core.update_expire_mode();
    client.flags -= ClientFlags::APPLYING;
    client.update_mute();
    client.last_command = own_command;
    client.db = own_db;
    env.unit.actor = actor;
    core.apply_failure.take().map_or(Ok(()), Err)
}

/// Refuses a request whose command was not found. The exception is the source of a slot migration,
/// which sends the keys and its log under the declared names.
#[cold]
#[inline(never)]
fn process_unknown(
    core: &mut Core,
    client: &mut Client,
    table: &'static Table,
    args: Args<'_>,
) -> RequestOutcome {
    // The gates confine an importer to the keys of its slots, which would not stop a FLUSHALL.
    if client.is_importer()
        && let Some(entry) = table.lookup_logged(args)
        && (entry.first_key(args).is_some() || entry.command.is_log_framing())
    {
        let request = Request::of_command(core, entry, args);
        return process(core, client, table, None, &request);
    }

    refuse_unknown(core, client, table, args);
    RequestOutcome::Done
}

fn refuse_unknown(core: &mut Core, client: &mut Client, table: &Table, args: Args<'_>) {
    client.last_command = None;
    if is_http(args.at(0)) {
        log::warn!(
            "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: \
             commands to Redis. This is likely due to an attacker attempting to use Cross \
             Protocol Scripting to compromise your Redis instance. Connection from {} aborted.",
            client.peer
        );
        client.flags |= ClientFlags::CLOSE_ASAP;
        return;
    }
    refuse(core, client, None, &table.not_found(args));
    end_request(client, None);
}

/// Whether the request is a line of an HTTP request. A malicious web page can make a browser send
/// HTTP requests to this port.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"host:") || name.eq_ignore_ascii_case(b"post")
}

/// Lets the proxy retry a refused request if it can, and replies with the error otherwise.
#[cold]
pub(super) fn pass_on_or_refuse(
    core: &mut Core,
    client: &mut Client,
    table: &Table,
    refused: Refused,
) {
    if !pass_on(core, client, table, refused) {
        refuse(core, client, Some(refused.entry), refused.error);
    }
}

/// Replies to a command that a gate refused. After MULTI, this also makes EXEC fail.
pub(super) fn refuse(
    core: &mut Core,
    client: &mut Client,
    entry: Option<&Registered>,
    error: &Error,
) {
    if client.is(ClientFlags::MULTI) {
        client.flags |= ClientFlags::DIRTY_EXEC;
    }
    if let Some(entry) = entry {
        core.stats.command(entry.id).rejected += 1;
        // A refused EXEC ends the transaction.
        if entry.command.flags.contains(Flags::RUNS_QUEUE) {
            transaction::abort(core, client, error);
            return;
        }
    }
    reply_error(core, client, error);
}

/// Writes an error reply and counts it by its error code.
pub fn reply_error(core: &mut Core, client: &mut Client, error: &Error) {
    core.stats.count_error(error);
    core.health.note_error(error, core.now.ms());
    if client.must_obey() {
        note_divergence(core, client, error);
    } else if client.is_importer() {
        core.fail_import(client.id, &describe_failure(core, client, error));
    } else if client.is(ClientFlags::APPLYING) {
        core.apply_failure = Some(describe_failure(core, client, error));
    }
    client.reply.error(error);
}

/// Describes the client's last command and its error, leaving out keys and values.
#[cold]
fn describe_failure(core: &Core, client: &Client, error: &Error) -> String {
    let command = client.last_command.map_or("<unknown>", |id| core.command_name(id));
    let line = error.to_string();
    // What follows these phrases in an error text may quote the arguments.
    let safe_len = [", with args", " No such "].iter().find_map(|phrase| line.find(phrase));
    format!("The command '{command}' fails with \"{}\"", &line[..safe_len.unwrap_or(line.len())])
}

/// Logs the failure of a command from the primary or the AOF, after which this node's data may have
/// diverged (Redis: `afterErrorReply`). Depending on `propagation-error-behavior`, the node shuts
/// down. Otherwise the caller of [`apply`] or [`replay`] decides how to continue.
#[cold]
fn note_divergence(core: &mut Core, client: &Client, error: &Error) {
    let command = client.last_command.map_or("<unknown>", |id| core.command_name(id));
    let is_replica = client.is_primary();
    let (from, to) =
        if is_replica { ("replica", "master") } else { ("server", "AOF-loading-client") };
    let line = error.to_string();
    log::warn!(
        "== CRITICAL == This {from} is sending an error to its {to}: '{}' after processing the \
         command '{command}'",
        redact::text_for_log(line.as_bytes())
    );

    let words = describe_failure(core, client, error);
    let is_understood = error.is_about_data();
    core.replication.note_failed_command(FailedCommand { words, is_understood });
    core.stats.unexpected_errors += 1;

    // Clients may have changed the data of a writable replica.
    let may_differ = is_replica && !core.is_read_only_replica();
    let must_shut_down = match core.config.propagation_error_behavior {
        PropagationErrorBehavior::Ignore => false,
        PropagationErrorBehavior::Panic => !may_differ,
        PropagationErrorBehavior::PanicOnReplicas => is_replica && !may_differ,
    };
    if must_shut_down {
        log::error!("This {from} shuts down, as propagation-error-behavior demands.");
        let options =
            ShutdownOptions { nosave: true, now: true, force: true, ..Default::default() };
        core.schedule_shutdown(options);
    }
}

/// Runs an admitted command and updates the statistics, the slow log, the latency monitor and
/// MONITOR clients. A command that blocks is counted when it finishes, in `dispatch::blocked`.
#[inline(always)] // every request runs this
fn call(
    core: &mut Core,
    client: &mut Client,
    env: &mut CallEnv<'_>,
    entry: &'static Registered,
    request: &Request<'_>,
) {
    let (run_stats, ended) = run(core, client, env, entry, request);

    core.laps.lap(ended);
    if let Some(Blocked::Waits(kept)) = &mut client.blocked {
        kept.nanos = run_stats.nanos;
        core.clients.add_deadline(client.id, kept.alarm());
    } else {
        record_stats(core, client, entry, run_stats);
    }

    if run_stats.reaches_triggers(core, request.args) {
        observe(core, client, env.unit, entry, request, run_stats);
    }
}

/// The slow path after a command: MONITOR, the command logs and the latency monitor.
#[cold]
#[inline(never)]
fn observe(
    core: &mut Core,
    client: &mut Client,
    unit: &Unit,
    entry: &Registered,
    request: &Request<'_>,
    run_stats: RunStats,
) {
    feed_monitors(core, client, unit, entry, request.args);
    if !matches!(client.blocked, Some(Blocked::Waits(_))) {
        measure::record(core, client, unit, entry, request.args, run_stats);
    }
    note_latency(core, unit, entry, run_stats.nanos);
    core.stats.update_triggers(&core.config, core.clients.has_monitors());
    core.laps.pause();
}

/// A non-inlined [`call`], for commands run by EXEC, by scripts and by the primary.
#[inline(never)]
pub(super) fn call_nested(
    core: &mut Core,
    client: &mut Client,
    env: &mut CallEnv<'_>,
    entry: &'static Registered,
    request: &Request<'_>,
) {
    call(core, client, env, entry, request);
}

/// The result of running a command, for the statistics.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunStats {
    pub(super) nanos: u64,
    /// Whether the command replied with an error.
    pub(super) failed: bool,
    pub(super) reply_bytes: usize,
    /// The keyspace's change counter before the command ran.
    pub(super) dirty_before: u64,
}

impl RunStats {
    /// Returns true if the command reaches the [`Triggers`](clients::observe::stats::Triggers), the
    /// duration and size from which it needs [`observe`].
    #[inline(always)] // every request runs this
    pub(super) fn reaches_triggers(&self, core: &Core, args: Args<'_>) -> bool {
        let triggers = core.stats.triggers;
        // The OR of two sizes is at least their maximum, so one comparison covers both.
        self.nanos >= triggers.nanos || (self.reply_bytes | args.bytes_bound()) >= triggers.bytes
    }
}

/// Runs a handler. Also returns the time at which the handler ended.
#[inline(always)] // every request runs this
pub(super) fn run(
    core: &mut Core,
    client: &mut Client,
    env: &mut CallEnv<'_>,
    entry: &'static Registered,
    request: &Request<'_>,
) -> (RunStats, CycleClock) {
    env.unit.begin_command(core);

    let dirty_before = core.keyspace.dirty;
    let has_own_lookups =
        client.is(ClientFlags::NO_TOUCH | ClientFlags::IMPORT_SOURCE) || client.is_importer();
    if has_own_lookups {
        begin_own_lookups(core, client);
    }

    let event_loop =
        env.event_loop.as_mut().map(|event_loop| &mut **event_loop as &mut dyn EventLoop);
    let queued_before = client.reply.output.queued_bytes();
    let started = core.laps.start();
    let mut context = Context {
        core: &mut *core,
        client: &mut *client,
        unit: &mut *env.unit,
        args: request.args,
        command: entry.command,
        command_id: entry.id,
        table: env.table,
        event_loop,
        prepared_key: request.key.as_ref(),
    };

    let result = if cfg!(debug_assertions) {
        audit::run_handler(&mut context)
    } else {
        (entry.command.handler)(&mut context)
    };
    if let Err(error) = result
        && !context.skips_failed_command()
    {
        reply_error(core, client, &error);
    }
    if has_own_lookups {
        end_own_lookups(core, client, entry);
    }

    core.announce_changes(Some(client));
    if core.log.is_wanted() {
        let changed = core.keyspace.dirty != dirty_before;
        propagate::note(core, client, env.unit, entry, request, changed);
    } else if core.durability.is_active() && !client.must_obey() {
        // A replica without an AOF logs nothing for its own clients, but they still must not see
        // its primary's uncommitted changes.
        propagate::delay_reply(core, client, entry, request, false);
    }
    if client.tracking.is_some() {
        remember_keys(core, client, entry, request);
    }

    let ended = CycleClock::now();
    let nanos = ended.ns_since(started);
    // Saturate, because the output shrinks if it is flushed during a busy script.
    let reply_bytes = client.reply.output.queued_bytes().saturating_sub(queued_before);
    (RunStats { nanos, failed: env.unit.attribute_errors(core), reply_bytes, dirty_before }, ended)
}

/// Applies the client's special lookup behaviour. After CLIENT NO-TOUCH, only TOUCH updates access
/// times. The source of an import (CLIENT IMPORT-SOURCE, or a slot migration) sees expired keys,
/// because it decides when they are deleted.
#[inline(never)]
fn begin_own_lookups(core: &mut Core, client: &Client) {
    core.keyspace.access.set_touching(!client.is(ClientFlags::NO_TOUCH));
    let is_source =
        client.is(ClientFlags::IMPORT_SOURCE) && core.keyspace.expire_mode() == ExpireMode::Import;
    if is_source || client.is_importer() {
        core.keyspace.set_expire_mode(ExpireMode::Ignore);
    }
}

/// Undoes [`begin_own_lookups`]. Also aborts a slot import that has used up the memory, before
/// writes from ordinary clients would be refused.
#[inline(never)]
fn end_own_lookups(core: &mut Core, client: &Client, entry: &Registered) {
    core.keyspace.access.set_touching(true);
    let is_importer = client.is_importer();
    if core.config.import_mode || is_importer {
        core.update_expire_mode();
    }
    if is_importer && entry.command.flags.contains(Flags::DENYOOM) && core.is_out_of_memory() {
        core.fail_import(client.id, "Ran out of memory (OOM) during slot import");
    }
}

/// Adds a finished command to the statistics.
#[inline(always)] // every request runs this
pub(super) fn record_stats(
    core: &mut Core,
    client: &mut Client,
    entry: &Registered,
    run_stats: RunStats,
) {
    let tracks_latency = core.config.latency_tracking;
    client.traffic.commands += 1;
    core.stats.commands_processed += 1;
    core.stats.command_nanos += run_stats.nanos;
    let stats = core.stats.command(entry.id);
    stats.calls += 1;
    stats.nanos += run_stats.nanos;
    stats.failed += u64::from(run_stats.failed);
    if tracks_latency {
        stats.durations.get_or_insert_default().add(run_stats.nanos);
    }
}

/// Reports a slow command to the latency monitor.
#[inline]
pub(super) fn note_latency(core: &mut Core, unit: &Unit, entry: &Registered, nanos: u64) {
    if nanos >= LATENCY_NANOS_MIN {
        latency_event(core, unit, entry, nanos);
    }
}

#[cold]
fn latency_event(core: &mut Core, unit: &Unit, entry: &Registered, nanos: u64) {
    let is_fast = entry.command.flags.contains(Flags::FAST);
    let event = if is_fast { "fast-command" } else { "command" };
    core.stats.latency_event(&core.config, core.now, event, nanos / 1_000_000);
    // Refresh the clock only after a top-level request. The commands inside EXEC or a script, which
    // have a different actor, must all see the same time.
    if unit.actor == Actor::Client {
        core.refresh_clock();
    }
}

/// Resets settings that apply to one command only: CLIENT REPLY SKIP, ASKING and CLIENT CACHING. If
/// MULTI follows ASKING or CLIENT CACHING, that setting applies until EXEC.
#[inline]
pub(super) fn end_request(client: &mut Client, entry: Option<&Registered>) {
    const SKIPS: ClientFlags = ClientFlags::REPLY_SKIP.union(ClientFlags::REPLY_SKIP_NEXT);
    const ONCE: ClientFlags = SKIPS.union(ClientFlags::ASKING);
    if !client.is(ONCE) && client.tracking.is_none() {
        return;
    }

    if !client.is(ClientFlags::MULTI) {
        if !entry.is_some_and(|entry| entry.command.flags.contains(Flags::SETS_ASKING)) {
            client.flags -= ClientFlags::ASKING;
        }
        client.end_caching(entry.and_then(|entry| entry.container));
    }

    if client.is(SKIPS) {
        client.flags -= ClientFlags::REPLY_SKIP;
        if client.flags.contains(ClientFlags::REPLY_SKIP_NEXT) {
            client.flags -= ClientFlags::REPLY_SKIP_NEXT;
            client.flags |= ClientFlags::REPLY_SKIP;
        }
        client.update_mute();
    }
}

/// Sends a command to MONITOR clients, unless it is administrative (Redis: `CMD_ADMIN`).
fn feed_monitors(
    core: &mut Core,
    client: &mut Client,
    unit: &Unit,
    entry: &Registered,
    args: Args<'_>,
) {
    let not_shown = Flags::SKIP_MONITOR | Flags::ADMIN;
    if core.clients.has_monitors() && !entry.command.flags.intersects(not_shown) {
        show_to_monitors(core, client, unit, args);
    }
}

/// Sends a command to MONITOR clients regardless of its flags. EVAL and FCALL call this up front,
/// so that they appear before the commands of their script.
pub fn show_to_monitors(core: &mut Core, client: &mut Client, unit: &Unit, args: Args<'_>) {
    core.laps.pause();
    let line = format_line(core, client, unit, args);
    core.with_clients(|clients, env| clients.show_to_monitors(env, client, &line));
}

/// Formats a command as a line of MONITOR output.
fn format_line(core: &Core, client: &Client, unit: &Unit, args: Args<'_>) -> Vec<u8> {
    // As in Redis, use the current time rather than the unit's, so that the commands of a script
    // have distinct timestamps.
    let now = clock::unix_us();
    let mut line =
        format!("+{}.{:06} [{} ", now / 1_000_000, now % 1_000_000, client.db).into_bytes();

    if matches!(unit.actor, Actor::Script(_)) {
        line.extend_from_slice(b"lua");
    } else if client.is(ClientFlags::UNIX_SOCKET) {
        line.extend_from_slice(b"unix:");
        line.extend_from_slice(core.config.unixsocket.as_deref().unwrap_or_default());
    } else {
        line.extend_from_slice(client.origin().as_bytes());
    }
    line.push(b']');

    for (index, arg) in args.iter_from(0).enumerate() {
        line.push(b' ');
        let shown = if unit.redacted.contains(index) { REDACTED } else { arg };
        repr_into(&mut line, shown);
    }
    line.extend_from_slice(b"\r\n");
    line
}

/// Records the keys that a command has read, for client-side caching (Redis:
/// `trackingRememberKeys`).
#[cold]
fn remember_keys(core: &mut Core, client: &Client, entry: &Registered, request: &Request<'_>) {
    let flags = entry.command.flags;
    // Pub/sub commands are skipped, because their key specs describe channels, not keys. For a
    // script, the keys of each of its commands are recorded separately.
    let skipped = Flags::PUBSUB | Flags::RUNS_SCRIPT;
    let reads = flags.contains(Flags::READONLY) && !flags.intersects(skipped);
    if !reads || !client.remembers_keys() {
        return;
    }

    let mut keys = Vec::new();
    if keys_of(entry.command, request.args, KeySearch::Keys, &mut keys).is_ok() {
        for key in keys {
            core.clients.remember_key(client, request.args.at(key.index));
        }
    }
}
