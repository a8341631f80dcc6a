//! The *gates*: the checks that precede a command (Redis: `processCommand`, `scriptCall`).
//!
//! [`admit`] checks both client requests and commands called by scripts, in roughly the order of
//! `processCommand`. Commands from the AOF skip the gates, and those from the primary pass only
//! [`check_form`]. A gate may evict keys, but changes no other data.
//!
//! A gate lets a request pass, refuses it with an error, or *postpones* it: the client is blocked
//! and the same request is checked again later. The order is:
//!
//! - the form of the request, and ACL permissions;
//! - the cluster's slots, or this node's role in a failover group;
//! - the restrictions of a standby;
//! - memory, disk errors and replication;
//! - subscribed mode, loading, a busy script and pauses;
//! - backpressure from the AOF, from indexes and from a snapshot.
//!
//! The [`Actor`] says where a command comes from: a client, EXEC, a script, the AOF or the primary.

use base::io::clock;
use base::resp::{Args, Error, Protocol};
use base::slots::{Slot, SlotFinder};
use clients::Client;
use clients::client::ClientFlags;
use clients::pause::PauseMode;
use cluster::{Cluster, KeyPresence, RouteRequest};
use scripting::RunningScript;
use storage::keyspace::eviction::EvictionOutcome;
use storage::keyspace::{ExpireMode, Key};

use super::command::{Command, Flags};
use super::context::CallEnv;
use super::execute::Request;
use super::proxy::{Policy, check_scope, is_forwarded};
use super::registry::{Registered, Table};
use super::{due_keys, group, index_requests, keyspec, permissions, saving, scripts, standby};
use crate::core::group::client_transport;
use crate::core::unit::ScriptLimits;
use crate::core::{Actor, Core, Unit, recovery};
use crate::dispatch::linked_keys;

/// What happens to a request that no gate has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Run,
    /// MULTI is open, so the request is queued.
    Queue,
    /// The request cannot run yet, because of CLIENT PAUSE, a snapshot or a slow disk. It will be
    /// checked again later.
    Postpone,
}

/// Runs the gates for a request or for a command called by a script. The latter skips the final
/// gates, which the request that started the script has already passed.
#[inline(always)] // every request runs this
pub fn admit(
    core: &mut Core,
    client: &mut Client,
    env: &mut CallEnv<'_>,
    entry: &Registered,
    request: &Request<'_>,
) -> Result<Admission, Error> {
    let actor = env.unit.actor;
    let args = request.args;
    check_form(core, client, actor, entry, args)?;
    let in_transaction = client.is(ClientFlags::MULTI);
    check_user(core, client, actor, entry, request)?;

    if let Some(cluster) = core.cluster.as_deref()
        && !is_served_here(core, cluster, client, entry, request)
    {
        if is_forwarded(core, client, entry.command)
            && let Err(error) = check_scope(core, cluster, client, env, entry.command, args)
        {
            return redirect(core, client, actor, error);
        }
        let checked = if !cluster.settings().is_group() {
            ClusterGate { core, cluster, table: env.table }.check(client, entry, args)
        } else if client.is_sentinel() {
            // Clients must be able to discover the primary, whatever state this node's data is in.
            return check_subscriber(client, entry).map(|()| Admission::Run);
        } else if client.is_proxy_client() {
            Ok(())
        } else {
            group::check(core, cluster, client, actor, entry, args)
        };
        if let Err(error) = checked {
            return redirect(core, client, actor, error);
        }
    }

    if core.is_standby() {
        standby::check(core, client, env.table, entry, args)?;
    }

    // These gates must not interrupt a script that has already written, or one that comes from the
    // primary or the AOF (Redis: `mustObeyClient`).
    if !(matches!(actor, Actor::Script(_)) && (scripts::has_written(core) || client.must_obey())) {
        if core.memory.limits().evict_bytes > 0 {
            check_memory(core, client, env.unit, entry, args)?;
        }
        if core.snapshots.refuses_writes(&core.config) || core.aof.error().is_some() {
            check_disk(core, client, actor, entry, args)?;
        }
        if core.replication.restricts() && !check_replication(core, client, env, entry, args)? {
            return Ok(Admission::Postpone);
        }
    }

    if matches!(actor, Actor::Script(_)) {
        return check_script(core, client, env.unit, entry, args);
    }

    check_subscriber(client, entry)?;
    if core.is_loading() {
        check_loading(entry)?;
    }
    if let Some(running) = core.scripts.busy() {
        check_busy(running, entry)?;
    }
    let only_listens = client.only_listens();
    if only_listens {
        check_monitor(core, client, entry, args)?;
    }

    if let Some(mode) = core.clients.pause().mode()
        && !only_listens
        && is_delayed_by_pause(core, client, mode, entry, args)
    {
        return Ok(Admission::Postpone);
    }
    if is_delayed_by_backpressure(core, client, entry, request) {
        return Ok(Admission::Postpone);
    }

    if in_transaction && !entry.command.flags.contains(Flags::RUNS_IN_MULTI) {
        return Ok(Admission::Queue);
    }
    if core.keyspace.is_snapshot_full() && saving::must_wait(core, client, env.table, entry, args) {
        return Ok(Admission::Postpone);
    }
    Ok(Admission::Run)
}

/// Writes wait while the AOF or the derived indexes are lagging.
#[inline(always)] // every request runs this
fn is_delayed_by_backpressure(
    core: &Core,
    client: &Client,
    entry: &Registered,
    request: &Request<'_>,
) -> bool {
    (core.aof.is_behind() && may_replicate(core, client, entry, request.args))
        || (core.indexes.is_behind() && index_requests::write_must_wait(core, client, request))
}

/// Returns true if the current pause, whose mode is `mode`, applies to a request. An incoming slot
/// migration continues during the pause of an outgoing one, so that two nodes can migrate slots to
/// each other at the same time.
#[inline(always)]
fn is_delayed_by_pause(
    core: &Core,
    client: &Client,
    mode: PauseMode,
    entry: &Registered,
    args: Args<'_>,
) -> bool {
    (mode == PauseMode::All || may_replicate(core, client, entry, args))
        && (!client.is_importer() || core.clients.pause().freezes_log())
}

/// The gates that apply to every client, even to this node's primary.
#[inline(always)] // every request runs this
pub(super) fn check_form(
    core: &Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    check_arity(entry, args)?;
    check_allowed(core, client, actor, entry)?;
    if client.is(ClientFlags::MULTI) && entry.command.flags.contains(Flags::NO_MULTI) {
        return Err(Error::err("Command not allowed inside a transaction"));
    }
    Ok(())
}

/// The cluster gate's fast path: returns true if the request has one key, whose slot is served
/// here.
#[inline(always)] // every request to a cluster node runs this
fn is_served_here(
    core: &Core,
    cluster: &Cluster,
    client: &Client,
    entry: &Registered,
    request: &Request<'_>,
) -> bool {
    let serves = |(_, key): &(usize, Key<'_>)| {
        entry.command.is_routed_by_one_key()
            && (!core.keyspace.sharding().is_unsharded(client.db) || client.is_proxy_client())
            && cluster.routing().serves(core.keyspace.slot_of(client.db, key))
    };
    request.key.as_ref().is_some_and(serves)
}

/// Handles an error from the cluster gate. The request is postponed instead if the error is only
/// momentary: a MIGRATE is in flight, or this node is about to take over the slot.
#[cold]
fn redirect(
    core: &mut Core,
    client: &mut Client,
    actor: Actor,
    error: Error,
) -> Result<Admission, Error> {
    let is_moving =
        core.cluster.as_ref().is_some_and(|cluster| cluster.in_flight().has_running_batch());
    let is_changing = |slot: Option<Slot>| {
        core.cluster
            .as_deref()
            .is_some_and(|cluster| cluster.moves().is_changing_owner(slot, clock::now_ms()))
    };

    let waits = match &error {
        Error::TryAgain => is_moving,
        Error::Moved(redirect) => is_changing(Some(Slot(redirect.slot))),
        // A primary starts serving its slots only after it has loaded its data.
        Error::SlotNotServed if core.is_loading() => return Err(Error::Loading),
        Error::SlotNotServed => is_changing(None),
        _ => false,
    };

    if waits && actor == Actor::Client {
        core.with_quorum(|durability, quorum, _| durability.postpone(quorum));
        return Ok(Admission::Postpone);
    }
    if matches!(error, Error::Ask(_) | Error::TryAgain) {
        // These errors tell the client that a key has left this node, so a crash must not bring it
        // back. Hold the reply until the deletion is durable.
        core.durability.note_any_access(client);
    }
    Err(error)
}

/// Checks whether the node's current state allows reading keys as `entry` would. This is for
/// readers that do not use the client port and run no command.
pub fn check_readable(core: &Core, entry: &Registered) -> Result<(), Error> {
    if refuses_stale_data(core) && !entry.command.flags.contains(Flags::STALE) {
        return Err(Error::Custom(PRIMARY_DOWN.into()));
    }
    if core.is_loading() {
        check_loading(entry)?;
    }
    standby::check_readable(core, entry.command)?;
    core.scripts.busy().map_or(Ok(()), |running| check_busy(running, entry))
}

fn check_arity(entry: &Registered, args: Args<'_>) -> Result<(), Error> {
    let fits = entry.command.arity_fits(args.len());
    if fits { Ok(()) } else { Err(Error::WrongArity(entry.full_name.into())) }
}

/// Checks whether the configuration allows DEBUG for this client, and whether a script may run the
/// command.
#[inline(always)]
fn check_allowed(
    core: &Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
) -> Result<(), Error> {
    let flags = entry.command.flags;
    if flags.contains(Flags::PROTECTED)
        && !core.config.enable_debug_command.allows(client.is_local())
    {
        return Err(Error::NotAllowed(entry.full_name.to_uppercase().into()));
    }
    if matches!(actor, Actor::Script(_))
        && flags.contains(Flags::NOSCRIPT)
        && !core.debug.scripts_may_all
    {
        return Err(Error::err("This Redis command is not allowed from script"));
    }
    Ok(())
}

/// Checks the ACL permissions of the client's user. EXEC checks them again for each queued command,
/// because they may have changed in the meantime.
#[inline]
pub(super) fn check_user(
    core: &mut Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
    request: &Request<'_>,
) -> Result<(), Error> {
    if client.is(ClientFlags::UNRESTRICTED) {
        return Ok(());
    }
    permissions::check(core, client, actor, entry, request)
}

/// Evicts keys if `maxmemory` is exceeded. If that does not free enough, refuses commands that may
/// use more memory and, inside MULTI, refuses to queue any command, even a read.
///
/// Nothing is evicted during a script. The gate then uses the result from the script's start.
fn check_memory(
    core: &mut Core,
    client: &mut Client,
    unit: &mut Unit,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    // An unauthenticated client cannot add data, and must not be able to trigger eviction.
    if core.scripts.running.is_none() && client.is(ClientFlags::AUTHENTICATED) {
        unit.memory_is_short = core.evict(Some(client)) == EvictionOutcome::Failed;
        core.laps.pause();
    }
    if !unit.memory_is_short {
        return Ok(());
    }

    let queued =
        client.is(ClientFlags::MULTI) && !entry.command.flags.contains(Flags::RUNS_IN_MULTI);
    let may_grow = matches!(unit.actor, Actor::Script(ScriptLimits { allow_oom: true, .. }));
    let grows = flags_of(core, client, entry, args).contains(Flags::DENYOOM) && !may_grow;
    if queued || grows { Err(Error::OutOfMemory) } else { Ok(()) }
}

/// Refuses writes while snapshots are failing or the AOF cannot be written.
fn check_disk(
    core: &Core,
    client: &Client,
    actor: Actor,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    let refused_flags = match actor {
        Actor::Script(_) => Flags::WRITE,
        _ => Flags::WRITE | Flags::SHOWS_DISK_ERRORS,
    };
    let flags = flags_of(core, client, entry, args);
    if !flags.intersects(refused_flags) {
        return Ok(());
    }
    Err(core.aof.error().map_or(Error::CannotSave, |error| {
        Error::Custom(format!("MISCONF Errors writing to the AOF file: {error}").into())
    }))
}

pub(super) const READ_ONLY_REPLICA: &str = "READONLY You can't write against a read only replica.";
pub(super) const PRIMARY_DOWN: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

/// The replication gate. A replica may refuse writes and, while its link to the primary is down,
/// most other commands. A primary may refuse writes while it has too few replicas.
///
/// Returns false if the request must be postponed until the shard can serve it, an expired key has
/// been deleted, or a FAILOVER has finished.
#[cold]
fn check_replication(
    core: &mut Core,
    client: &mut Client,
    env: &CallEnv<'_>,
    entry: &Registered,
    args: Args<'_>,
) -> Result<bool, Error> {
    let table = env.table;
    let flags = flags_of(core, client, entry, args);
    let writes = flags.contains(Flags::WRITE);

    // A script was checked against the shard's state when it started. Other requests that arrive
    // during a busy script or a load are refused by later gates.
    let asks_shard = core.cluster.is_some() && core.has_consistent_data() && !core.is_loading();
    let uses_keys = Flags::WRITE | Flags::READONLY | Flags::RUNS_SCRIPT | Flags::READS_OTHER_KEYS;
    // In a failover group, PUBLISH appends to the log, which only an elected primary may do.
    let publishes =
        flags.contains(Flags::MAY_REPLICATE) && core.group().is_some_and(Cluster::has_slots);
    // While this primary hands over to a replica, writes are left to the pause gate, which delays
    // them.
    let is_paused = writes
        && core.cluster.as_ref().is_some_and(|cluster| cluster.role().paused_for().is_some());
    if asks_shard
        && !is_paused
        && (flags.intersects(uses_keys) || publishes)
        && !admit_to_shard(core, client, writes)?
    {
        return Ok(false);
    }

    if core.keyspace.expire_mode() == ExpireMode::Await
        && !writes
        && env.unit.actor == Actor::Client
        && due_keys::must_wait(core, client, table, entry, args)
    {
        return Ok(false);
    }

    if !core.is_replica() {
        if !writes || is_paused {
            return Ok(true);
        }
        let quorum = core.quorum();
        let ack_error = || if asks_shard { None } else { quorum.ack_error() };
        return quorum.write_error().or_else(ack_error).map_or(Ok(true), Err);
    }

    let reads = flags.contains(Flags::READONLY) && !client.is(ClientFlags::READONLY);
    if (writes || reads)
        && env.unit.actor == Actor::Client
        && let Some(error) = core.redirect_to_primary(client)
    {
        // Until FAILOVER completes, the target is still a replica and would redirect back.
        return if core.replication.is_failing_over() { Ok(false) } else { Err(error) };
    }

    if writes && core.is_read_only_replica() {
        return Err(Error::Custom(READ_ONLY_REPLICA.into()));
    }
    // The old data is corrupt, or a full sync has removed it. The new data is not loaded yet.
    let is_emptied = (asks_shard && core.replication.lacks_data()) || recovery::awaits_sync(core);
    if (is_emptied && flags.intersects(uses_keys))
        || (core.snapshots.is_loading_async()
            && entry.command.flags.contains(Flags::NO_ASYNC_LOADING))
    {
        return Err(Error::Loading);
    }
    if refuses_stale_data(core) && !may_be_stale(core, client, table, entry, args) {
        return Err(Error::Custom(PRIMARY_DOWN.into()));
    }

    if writes {
        core.replication.note_own_change();
    }
    Ok(true)
}

/// Checks that this node may serve a request that uses keys. Returns false if the request must be
/// postponed.
#[inline]
fn admit_to_shard(core: &mut Core, client: &mut Client, writes: bool) -> Result<bool, Error> {
    if !core.with_quorum(|durability, quorum, _| durability.admit(quorum, writes))? {
        return Ok(false);
    }
    Ok(!core.config.cluster_quorum_reads || confirm_with_quorum(core, client))
}

/// Implements `cluster-quorum-reads`. It covers writes too, because one that changes nothing is in
/// effect a read. Returns false if the request must be postponed.
#[cold]
fn confirm_with_quorum(core: &mut Core, client: &mut Client) -> bool {
    let Some(role) = core.cluster.as_deref().map(Cluster::role) else { return true };
    // A primary without a lease only gets here if `cluster-allow-reads-when-down` permits it.
    let may_be_stale =
        core.config.cluster_allow_reads_when_down && !role.has_lease(clock::now_ms());
    if !role.has_members() || !role.leads() || may_be_stale {
        return true;
    }

    // The successor waits until it has the whole log, so the log must not grow.
    if role.paused_for().is_some() {
        core.with_quorum(|durability, quorum, _| durability.postpone(quorum));
        return false;
    }
    core.durability.confirm_with_quorum(client, &mut core.log);
    true
}

/// Returns true if this replica has lost the link to its primary and must not serve stale data.
pub(super) fn refuses_stale_data(core: &Core) -> bool {
    core.replication.lacks_primary() && !core.config.replica_serve_stale_data
}

/// Whether a request may run on stale data. For EXEC, all queued commands must have the flag STALE.
fn may_be_stale(
    core: &Core,
    client: &Client,
    table: &Table,
    entry: &Registered,
    args: Args<'_>,
) -> bool {
    if let Some(open) = &client.transaction
        && entry.command.flags.contains(Flags::RUNS_QUEUE)
    {
        let stale = |command| table.by_id(command).command.flags.contains(Flags::STALE);
        return open.queue.iter().all(|(command, _)| stale(command));
    }
    flags_of(core, client, entry, args).contains(Flags::STALE)
}

/// Checks the limits of the running script.
fn check_script(
    core: &mut Core,
    client: &Client,
    unit: &mut Unit,
    entry: &Registered,
    args: Args<'_>,
) -> Result<Admission, Error> {
    let Actor::Script(limits) = &mut unit.actor else { return Ok(Admission::Run) };
    let flags = entry.command.flags;
    if limits.read_only && flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE) {
        return Err(Error::err("Write commands are not allowed from read-only scripts."));
    }

    let keeps_slot = core.config.cluster_enabled && !limits.cross_slot && !client.must_obey();
    if keeps_slot && entry.command.is_routed() && !has_no_slot(client, entry.command) {
        let first = keyspec::routed(entry.command, args).next();
        let sharding = core.keyspace.sharding();
        if let Some(slot) = first.map(|index| sharding.slot_of(client.db, args.at(index)))
            && *limits.slot.get_or_insert(slot) != slot
        {
            let message = "Script attempted to access keys that do not hash to the same slot";
            return Err(Error::err(message));
        }
    }

    if flags.contains(Flags::WRITE)
        && let Some(running) = &mut core.scripts.running
    {
        running.wrote = true;
    }
    Ok(Admission::Run)
}

/// In subscribed mode under RESP2, only a few commands are allowed.
#[inline]
pub(super) fn check_subscriber(client: &Client, entry: &Registered) -> Result<(), Error> {
    let listens = client.is(ClientFlags::PUBSUB) && client.reply.protocol == Protocol::Resp2;
    if !listens || entry.command.flags.contains(Flags::SUBSCRIBER) {
        return Ok(());
    }
    Err(Error::err(format_args!(
        "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context",
        entry.full_name
    )))
}

/// While the data set is loading, only commands with the flag LOADING are allowed.
fn check_loading(entry: &Registered) -> Result<(), Error> {
    if entry.command.flags.contains(Flags::LOADING) { Ok(()) } else { Err(Error::Loading) }
}

/// While a script is busy, only commands with the flag ALLOW_BUSY are allowed.
#[cold]
fn check_busy(running: &RunningScript, entry: &Registered) -> Result<(), Error> {
    if entry.command.flags.contains(Flags::ALLOW_BUSY) { Ok(()) } else { Err(busy(running)) }
}

/// Returns the error that clients get while a script is busy.
pub(super) fn busy(running: &RunningScript) -> Error {
    if running.is_eval { Error::BusyScript } else { Error::BusyFunction }
}

/// Refuses commands that use keys if the client is a replica or runs MONITOR, as in Redis. CLIENT
/// PAUSE does not delay such a client, so without this gate it could write during a pause.
fn check_monitor(
    core: &Core,
    client: &Client,
    entry: &Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    let uses_keyspace = Flags::WRITE | Flags::READONLY | Flags::MAY_REPLICATE;
    if flags_of(core, client, entry, args).intersects(uses_keyspace) {
        return Err(Error::err("Replica can't interact with the keyspace"));
    }
    Ok(())
}

/// Returns true if the request may append to the replication stream.
fn may_replicate(core: &Core, client: &Client, entry: &Registered, args: Args<'_>) -> bool {
    flags_of(core, client, entry, args).intersects(Flags::WRITE | Flags::MAY_REPLICATE)
}

/// Returns the flags of a command (Redis: getCommandFlags). EXEC also gets the flags of all queued
/// commands. A command that runs a script gets the flags that the script declares.
pub(crate) fn flags_of(core: &Core, client: &Client, entry: &Registered, args: Args<'_>) -> Flags {
    let flags = entry.command.flags;
    match &client.transaction {
        Some(open) if flags.contains(Flags::RUNS_QUEUE) => {
            flags | Flags::from_bits_retain(open.flags)
        }
        _ if flags.intersects(Flags::RUNS_SCRIPT) => scripts::flags_of(core, flags, args),
        _ => flags,
    }
}

/// The cluster gate. It finds a request's slots from the command's key specs, and asks the cluster
/// which node serves them.
#[derive(Clone, Copy)]
struct ClusterGate<'a> {
    core: &'a Core,
    cluster: &'a Cluster,
    table: &'a Table,
}

impl ClusterGate<'_> {
    /// Refuses a request if this node does not serve its slots. If another node serves them, the
    /// error redirects the client.
    #[inline]
    fn check(&self, client: &Client, entry: &Registered, args: Args<'_>) -> Result<(), Error> {
        let command = entry.command;
        if self.core.keyspace.sharding().is_unsharded(client.db) && !client.is_proxy_client() {
            check_unsharded_on_regular_port(client, command, args)?;
        }

        if has_no_slot(client, command) {
            Ok(())
        } else if command.is_routed() || command.flags.contains(Flags::RUNS_QUEUE) {
            self.check_all(client, entry, args)
        } else if command.flags.contains(Flags::READONLY) {
            self.check_keyless_read()
        } else {
            Ok(())
        }
    }

    /// Checks a read without keys, such as KEYS, SCAN or DBSIZE.
    #[inline(never)]
    fn check_keyless_read(&self) -> Result<(), Error> {
        if !self.core.is_loading()
            && self.cluster.entries().has_keys_of_unknown_age(
                &self.core.keyspace,
                self.cluster.peers(),
                self.cluster.routing(),
                self.cluster.settings(),
            )
        {
            let message = "CLUSTERDOWN This node has no slots, and its keys may be out of date";
            return Err(Error::Custom(message.into()));
        }
        Ok(())
    }

    /// Checks a request that has keys, or an EXEC with all its queued commands.
    #[inline(never)]
    fn check_all(&self, client: &Client, entry: &Registered, args: Args<'_>) -> Result<(), Error> {
        // Scripts from the primary or the AOF must run even while the cluster is down.
        if client.must_obey() {
            return Ok(());
        }
        if client.is_importer() {
            return self.check_import(client, entry.command, args);
        }
        // `check_scope` has already routed the request by its database's slot.
        if self.core.keyspace.sharding().is_unsharded(client.db) && client.is_proxy_client() {
            return Ok(());
        }

        let query = self.query(client, entry, args);
        let route = if entry.command.flags.contains(Flags::RUNS_QUEUE) {
            let slots = self.queue(client).flat_map(|(command, args)| routed_keys(command, args));
            let presence = || self.count(client.db, self.queue(client));
            self.cluster.router().route(slots.map(Slot::of_key), query, presence)
        } else {
            let mut finder = SlotFinder::default();
            let slots = routed_keys(entry.command, args).map(|key| finder.slot_of(key));
            self.cluster
                .router()
                .route(slots, query, || self.count_alone(client, entry.command, args))
        };
        self.cluster.router().refusal(route, client_transport(client)).map_or(Ok(()), Err)
    }

    /// The source of a slot migration may access only the slots that it is sending. No other client
    /// can see their keys until the migration has finished.
    fn check_import(
        &self,
        client: &Client,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), Error> {
        let slot = |key| self.core.keyspace.sharding().slot_of(client.db, key);
        let receives = |key| self.core.migration.slots.receives(client.id, slot(key));
        if !routed_keys(command, args).all(receives) {
            return Err(Error::err("The key does not belong to the slot migration"));
        }
        Ok(())
    }

    /// Returns the properties of a request that affect its routing.
    fn query(&self, client: &Client, entry: &Registered, args: Args<'_>) -> RouteRequest {
        let flags = entry.command.flags;
        RouteRequest {
            write: flags_of(self.core, client, entry, args).contains(Flags::WRITE),
            asking: client.is(ClientFlags::ASKING) || flags.contains(Flags::ASKING),
            readonly: client.is(ClientFlags::READONLY),
            shard_channels: if flags.contains(Flags::RUNS_QUEUE) {
                self.queue(client)
                    .all(|(queued, _)| !queued.is_routed() || queued.is_routed_by_channels())
            } else {
                entry.command.is_routed_by_channels()
            },
            moves_keys: flags.contains(Flags::MOVES_KEYS),
        }
    }

    /// Iterates over the commands that the client has queued since MULTI.
    fn queue<'a>(&'a self, client: &'a Client) -> impl Iterator<Item = (&'a Command, Args<'a>)> {
        let queue = client.transaction.iter().flat_map(|open| open.queue.iter());
        let queue = queue.map(|(id, args)| (self.table.by_id(id).command, args));
        queue.filter(|(command, _)| !has_no_slot(client, command))
    }

    /// Like [`ClusterGate::count`], for a single command.
    fn count_alone(&self, client: &Client, command: &Command, args: Args<'_>) -> KeyPresence {
        let queued = client.transaction.as_ref().map_or(0, |open| open.flags);
        if Flags::from_bits_retain(queued).contains(Flags::SELECTS_DB)
            && self.core.keyspace.ordinary_databases() > 1
        {
            // A queued SELECT changes the database. EXEC will look for the keys in the right one.
            return KeyPresence::default();
        }
        self.count(client.db, std::iter::once((command, args)))
    }

    /// Determines whether the commands' keys exist on this node, are missing, or both. The first
    /// command runs in database `db`. Expired keys are not deleted.
    fn count<'a>(
        &self,
        mut db: usize,
        commands: impl Iterator<Item = (&'a Command, Args<'a>)>,
    ) -> KeyPresence {
        let mut presence = KeyPresence::default();
        let mut first = None;
        for (command, args) in commands {
            db = saving::selected_db(self.core, command, args).unwrap_or(db);
            if self.uses_unnamed_keys(db, command, args) {
                return KeyPresence::SPLIT;
            }

            for key in routed_keys(command, args) {
                self.count_key(db, key, &mut presence);
                presence.several |= *first.get_or_insert((db, key)) != (db, key);
            }
            for linked in linked_keys::of_request(self.core, db, command, args) {
                self.count_key(db, &linked.name, &mut presence);
                presence.several = true;
            }
        }
        presence
    }

    fn count_key(&self, db: usize, key: &[u8], presence: &mut KeyPresence) {
        // An ASK for an expired key would expose an expiry that has not been logged. After a
        // failover, the old key could then reappear and shadow the one that the client has written
        // to the target.
        let keyspace = &self.core.keyspace;
        let exists = if keyspace.logs_shown_expiry() {
            keyspace.peek_stored(db, &keyspace.key(key)).is_some()
        } else {
            keyspace.exists(db, &keyspace.key(key))
        };

        presence.in_flight |= self.cluster.in_flight().contains(Slot::of_key(key), db, key);
        presence.existing |= exists;
        presence.missing |= !exists;
    }

    /// Returns true if a command writes to a database other than `db` (MOVE), or scans the slot by
    /// which it is routed (CLUSTERSCAN).
    fn uses_unnamed_keys(&self, db: usize, command: &Command, args: Args<'_>) -> bool {
        let destination = command.destination_db.and_then(|find_db| args.get(find_db(args)?));
        let destination = destination.and_then(|index| saving::existing_db(self.core, index));
        destination.is_some_and(|destination| destination != db)
            || (command.is_routed() && command.flags.contains(Flags::TOUCHES_ARBITRARY_KEYS))
    }
}

/// With `cluster-databases 0`, clients of the regular port start in an unsharded database. They
/// cannot be redirected to its keys, because they compute slots from key names. Shard channels and
/// commands about this node alone, such as DBSIZE, work as usual.
#[cold]
fn check_unsharded_on_regular_port(
    client: &Client,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    let has_keys = !command.is_routed_by_channels() && routed_keys(command, args).next().is_some();
    if (has_keys || command.policy == Policy::Query) && !client.replays() {
        return Err(Error::err(
            "Database 0 is unsharded (cluster-databases 0). Connect to the standalone-port, with a \
             client that is not in cluster mode",
        ));
    }
    Ok(())
}

/// In proxy mode, shard channels belong to no slot, as on a standalone server.
#[inline]
fn has_no_slot(client: &Client, command: &Command) -> bool {
    client.is_proxy_client() && command.is_routed_by_channels()
}

/// Iterates over the arguments that decide a request's slot: its keys or shard channels.
fn routed_keys<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    keyspec::routed(command, args).map(move |index| args.at(index))
}
