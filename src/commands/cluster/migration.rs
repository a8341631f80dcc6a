//! Atomic slot migration, in two syntaxes: CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS and
//! CANCELSLOTMIGRATIONS from Valkey 9, and CLUSTER MIGRATION from Redis 8.4. Each uses the error
//! texts of the server that defines it. CLUSTER SYNCSLOTS is the protocol between the two nodes.
//!
//! A migration is an *export* on its source node and an *import* on its target. This file only
//! checks requests and formats replies; the jobs themselves run in `persistence::migration`.

use base::io::clock::Now;
use base::resp::cursor::parse_i64;
use base::resp::{Cursor, Error, Reply};
use base::slots::Slot;
use base::text::error_text;
use clients::client::{Blocked, ClientFlags, ClientKind};
use cluster::{Cluster, MigrationId, NodeId, NodeIndex, SlotImport, SlotSet, slots_of_ranges};
use engine::core::Core;
use engine::dispatch::Context;
use persistence::migration::slots::{
    MigrationJob, MigrationOperation, MigrationOutcome, MigrationSummary, check_start,
};

use super::{FIRST, cluster, cluster_mut, parse_ranges, parse_slot, refused};

// ---- Valkey's syntax

/// CLUSTER MIGRATESLOTS SLOTSRANGE first last [first last …] NODE node [SLOTSRANGE …]
pub fn cluster_migrateslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cluster = cluster(ctx)?;
    let mut words = ctx.cursor(FIRST);
    check_start(cluster).map_err(Error::err)?;

    let mut exports: Vec<(NodeId, SlotSet)> = Vec::new();
    while words.remaining() > 0 {
        let slots = parse_exported_slots(ctx.core, cluster, &mut words)?;
        if exports.iter().any(|(_, other)| other.intersects(&slots)) {
            return Err(Error::err("Slot ranges in migrations overlap"));
        }
        exports.push((parse_target(cluster, &mut words)?, slots));
    }

    for (target, slots) in exports {
        let id = MigrationId::random(&mut ctx.core.rng);
        ctx.core.with_migrations(|migrations, env| migrations.begin_export(id, target, slots, env));
    }
    ctx.client.reply.ok();
    Ok(())
}

/// Parses one SLOTSRANGE group. This node must own all its slots, and not be exporting any yet.
fn parse_exported_slots(
    core: &Core,
    cluster: &Cluster,
    words: &mut Cursor<'_>,
) -> Result<SlotSet, Error> {
    // valkey-cli 9.1 includes the NUL terminator of its C string.
    if !words.take_word("SLOTSRANGE") && !words.take_word("SLOTSRANGE\0") {
        return Err(Error::Syntax);
    }
    let slots = parse_slot_ranges(words)?;
    if owner_of(cluster, &slots)? != cluster.myself() {
        return Err(Error::err("Slots are not served by this node."));
    }

    let running = core.migration.slots.overlapping(MigrationOperation::Export, &slots);
    match running.and_then(|job| slots.iter().find(|&slot| job.summary.slots.contains(slot))) {
        Some(Slot(slot)) => Err(Error::err(format_args!("I am already migrating slot {slot}."))),
        None => Ok(slots),
    }
}

/// Parses `NODE node-id`, which must name another known node.
fn parse_target(cluster: &Cluster, words: &mut Cursor<'_>) -> Result<NodeId, Error> {
    if !words.take_word("NODE") {
        return Err(Error::Syntax);
    }

    let name = words.required()?;
    let refuse = |reason: &str| Error::err(format_args!("{reason}: {}", error_text(name)));
    let id = NodeId::parse(name).map_err(|_| refuse("Invalid node name"))?;
    match cluster.nodes().find(&id).ok_or_else(|| refuse("Unknown node name"))? {
        node if node == cluster.myself() => Err(Error::err("Target node can not be this node.")),
        _ => Ok(id),
    }
}

/// Parses pairs of slots, up to the first argument that is not a number.
fn parse_slot_ranges(words: &mut Cursor<'_>) -> Result<SlotSet, Error> {
    let mut slots = SlotSet::default();
    let mut ranges = Vec::new();
    while words.peek().is_some_and(|word| parse_i64(word).is_ok()) {
        let Slot(first) = parse_slot(words.required()?).map_err(refused)?;
        let last = words.next().ok_or_else(|| Error::err("No end slot for final slot range"))?;
        let Slot(last) = parse_slot(last).map_err(refused)?;

        if first > last {
            let message =
                format!("Start slot number {first} is greater than end slot number {last}.");
            return Err(Error::err(message));
        }
        if !(first..=last).all(|slot| slots.insert(Slot(slot))) {
            let earlier = ranges.iter().find(|&&(from, to)| from <= last && first <= to);
            let (from, to) = earlier.copied().unwrap_or_default();
            return Err(Error::err(format_args!(
                "Slot range {first}-{last} overlaps with previous range {from}-{to}."
            )));
        }
        ranges.push((first, last));
    }

    if slots.is_empty() { Err(Error::err("No slot ranges specified")) } else { Ok(slots) }
}

/// Returns the node that owns all `slots`. Fails if one has no owner, or if the owners differ.
fn owner_of(cluster: &Cluster, slots: &SlotSet) -> Result<NodeIndex, Error> {
    let mut owners = slots.iter().map(|slot| {
        let unserved = || Error::err(format_args!("Slot {} has no node served.", slot.0));
        cluster.slots().owner(slot).ok_or_else(unserved)
    });
    let first = owners.next().ok_or(Error::Syntax)??;

    for owner in owners {
        if owner? != first {
            return Err(Error::err("Requested slots span multiple shards"));
        }
    }
    Ok(first)
}

pub fn cluster_cancelslotmigrations(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let is_export = |job: &MigrationJob| job.operation() == MigrationOperation::Export;
    if !ctx.core.migration.slots.running().any(is_export) {
        return Err(Error::err("No migrations ongoing"));
    }

    ctx.core.with_migrations(|migrations, env| migrations.cancel(is_export, env));
    ctx.client.reply.ok();
    Ok(())
}

pub fn cluster_getslotmigrations(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let core = &*ctx.core;
    let now_ms = ctx.now_ms();
    let reply = &mut ctx.client.reply;
    let skew = core.now().skew();

    reply.array(core.migration.slots.jobs().count());
    for job @ MigrationJob { summary, .. } in core.migration.slots.jobs() {
        let operation =
            if job.operation() == MigrationOperation::Export { "EXPORT" } else { "IMPORT" };
        let fields = [
            ("name", Text(summary.id.as_str())),
            ("operation", Text(operation)),
            ("slot_ranges", Text(&summary.slots.to_string())),
            ("target_node", Text(summary.target.as_str())),
            ("source_node", Text(summary.source.as_str())),
            ("create_time", Number(skew.to_unix_ms(summary.created_ms) / 1000)),
            ("last_update_time", Number(skew.to_unix_ms(summary.updated_ms) / 1000)),
            ("last_ack_time", Number(skew.to_unix_ms(summary.heard_ms) / 1000)),
            ("state", Text(job.state_name())),
            ("message", Text(job.message())),
            // No process is forked, so no page is copied.
            ("cow_size", Number(0)),
            ("remaining_repl_size", Number(job.unsent_bytes(&core.clients) as u64)),
        ];
        reply_job(reply, &fields, job, now_ms);
    }
    Ok(())
}

/// The value of a field in the description of a migration.
enum Field<'a> {
    Text(&'a str),
    Number(u64),
}
use Field::{Number, Text};

/// Replies with `fields`, followed by progress fields that neither Redis nor Valkey has.
fn reply_job(reply: &mut Reply, fields: &[(&str, Field<'_>)], job: &MigrationJob, now_ms: u64) {
    let MigrationSummary { bytes, keys, keys_total, .. } = job.summary;
    let progress =
        [("bytes", Number(bytes)), ("keys", Number(keys)), ("keys_total", Number(keys_total))];
    reply.map(fields.len() + progress.len() + 1);
    for (name, value) in fields.iter().chain(&progress) {
        reply.bulk(name.as_bytes());
        match value {
            Text(text) => reply.bulk(text.as_bytes()),
            Number(number) => reply.int(*number as i64),
        }
    }
    reply.bulk(b"remaining_ms");
    reply.int(job.remaining_ms(now_ms).map_or(-1, |ms| ms as i64));
}

// ---- Redis's syntax

/// CLUSTER MIGRATION IMPORT first last [first last …] | STATUS which | CANCEL which
pub fn cluster_migration(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let mut words = ctx.cursor(FIRST);
    if words.take_word("IMPORT") {
        return import(ctx);
    }

    let cancels = words.take_word("CANCEL");
    if !cancels && !words.take_word("STATUS") {
        return Err(Error::err("unknown argument"));
    }
    // The requested ID, or `None` for ALL.
    let chosen = match (words.take_word("ID"), words.remaining()) {
        (true, 1) => words.next(),
        (false, 1) if words.take_word("ALL") => None,
        (false, _) if !words.take_word("ALL") => return Err(Error::err("unknown argument")),
        _ => return Err(Error::WrongArity(ctx.command.full_name.into())),
    };

    let is_chosen = |job: &MigrationJob| chosen.is_none_or(|id| id == job.summary.id.as_bytes());
    if cancels {
        let count = ctx.core.with_migrations(|migrations, env| migrations.cancel(is_chosen, env));
        ctx.client.reply.int(count as i64);
        return Ok(());
    }

    let now = ctx.unit.now;
    let jobs = ctx.core.migration.slots.jobs().filter(|job| is_chosen(job));
    ctx.client.reply.array(jobs.clone().count());
    for job in jobs {
        reply_status(&mut ctx.client.reply, job, now);
    }
    Ok(())
}

/// CLUSTER MIGRATION IMPORT: asks the owner of the slots to migrate them to this node. Replies with
/// the ID of the migration.
fn import(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len().is_multiple_of(2) {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    let cluster = cluster(ctx)?;
    let slots = slots_of_ranges(parse_ranges(ctx.args, FIRST + 1)).map_err(refused)?;
    check_target(cluster)?;
    let source = owner_of(cluster, &slots).map_err(|error| {
        let is_served = slots.iter().all(|slot| cluster.slots().owner(slot).is_some());
        if is_served { Error::err("slots belong to different source nodes") } else { error }
    })?;
    if source == cluster.myself() {
        return Err(Error::err("this node is already the owner of the slot range"));
    }
    if ctx.core.migration.slots.overlapping(MigrationOperation::Import, &slots).is_some() {
        return Err(Error::err(format_args!("overlapping import exists for slot range: {slots}")));
    }
    if !cluster.peers().takes_messages(source) {
        return Err(Error::err(
            "the source is not connected, or runs Redis or Valkey. Send CLUSTER MIGRATESLOTS to a \
             Valkey source",
        ));
    }

    let id = MigrationId::random(&mut ctx.core.rng);
    ctx.core.with_migrations(|migrations, env| migrations.request_import(id, source, slots, env));
    ctx.client.reply.bulk(id.as_bytes());
    Ok(())
}

/// Writes one migration in the format of CLUSTER MIGRATION STATUS.
fn reply_status(reply: &mut Reply, job: &MigrationJob, now: Now) {
    let summary = &job.summary;
    let now_ms = now.ms();
    let skew = now.skew();
    let state = match job.outcome() {
        Some(MigrationOutcome::Success) => "completed",
        Some(MigrationOutcome::Cancelled) => "canceled",
        Some(MigrationOutcome::Failed(_)) | None => job.state_name(),
    };
    let operation =
        if job.operation() == MigrationOperation::Export { "migrate" } else { "import" };
    let fields = [
        ("id", Text(summary.id.as_str())),
        ("slots", Text(&summary.slots.to_string())),
        ("source", Text(summary.source.as_str())),
        ("dest", Text(summary.target.as_str())),
        ("operation", Text(operation)),
        ("state", Text(state)),
        ("last_error", Text(job.outcome().map_or("", |_| job.message()))),
        ("retries", Number(0)),
        ("create_time", Number(skew.to_unix_ms(summary.created_ms))),
        ("start_time", Number(skew.to_unix_ms(summary.started_ms))),
        ("end_time", Number(job.outcome().map_or(0, |_| skew.to_unix_ms(summary.updated_ms)))),
        ("write_pause_ms", Number(summary.pause_ms)),
    ];
    reply_job(reply, &fields, job, now_ms);
}

/// Checks whether this node may receive slots.
fn check_target(cluster: &Cluster) -> Result<(), Error> {
    check_start(cluster).map_err(Error::err)?;
    if cluster.members().replicas_to_ack() > 0
        && (cluster.members().lacks_members() || cluster.members().is_spare())
    {
        return Err(Error::Custom(
            "NOREPLICAS The target has too few replicas (min-replicas-to-ack)".into(),
        ));
    }
    Ok(())
}

// ---- between nodes

/// CLUSTER SYNCSLOTS subcommand [argument …]
///
/// The command can come from this node's primary or the AOF, from the source of a running import,
/// or from a new connection. A new connection may only send ESTABLISH.
pub fn cluster_syncslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    const STEPS: [&str; 7] = [
        "ACK",
        "CAPA",
        "SNAPSHOT-EOF",
        "REQUEST-PAUSE",
        "PAUSED",
        "REQUEST-FAILOVER",
        "FAILOVER-GRANTED",
    ];

    if ctx.client.must_obey() {
        follow_primary(ctx);
        return Ok(());
    }

    cluster(ctx)?;
    if ctx.client.is_importer() {
        let client = &mut *ctx.client;
        let args = ctx.args;
        ctx.core.with_migrations(|migrations, env| migrations.on_source_message(client, args, env));
        return Ok(());
    }

    let mut words = ctx.cursor(FIRST);
    match STEPS.into_iter().find(|step| words.take_word(step)) {
        Some(step) => Err(Error::err(format_args!(
            "CLUSTER SYNCSLOTS {step} should only be used by slot migration clients"
        ))),
        None if words.take_word("ESTABLISH") && ctx.is_alone() => establish(ctx, words),
        None => Err(Error::Syntax),
    }
}

/// The arguments of ESTABLISH and FINISH, in any order.
#[derive(Default)]
struct SyncSlotsArgs<'a> {
    source: Option<NodeId>,
    id: Option<MigrationId>,
    slots: Option<SlotSet>,
    state: Option<&'a [u8]>,
}

impl<'a> SyncSlotsArgs<'a> {
    fn parse(mut words: Cursor<'a>) -> Result<SyncSlotsArgs<'a>, Error> {
        let mut parsed = SyncSlotsArgs::default();
        while words.remaining() > 0 {
            if parsed.source.is_none() && words.take_word("SOURCE") {
                parsed.source = Some(NodeId::parse(words.required()?).map_err(|_| Error::Syntax)?);
            } else if parsed.id.is_none() && words.take_word("NAME") {
                parsed.id = Some(MigrationId::parse(words.required()?).map_err(|_| Error::Syntax)?);
            } else if parsed.slots.is_none() && words.take_word("SLOTSRANGE") {
                parsed.slots = Some(parse_slot_ranges(&mut words)?);
            } else if parsed.state.is_none() && words.take_word("STATE") {
                parsed.state = words.next();
            } else if parsed.state.is_none()
                || !words.take_word("MESSAGE")
                || words.next().is_none()
            {
                return Err(Error::Syntax);
            }
        }
        Ok(parsed)
    }
}

/// ESTABLISH SOURCE node NAME id SLOTSRANGE first last [first last …]
///
/// Makes the connection the source of an import. It gets no reply after this one.
fn establish(ctx: &mut Context<'_>, words: Cursor<'_>) -> Result<(), Error> {
    ctx.client.check_may_change_kind()?;
    let cluster = cluster(ctx)?;
    check_target(cluster)?;
    let SyncSlotsArgs { source: Some(source), id: Some(id), slots: Some(slots), state: None } =
        SyncSlotsArgs::parse(words)?
    else {
        return Err(Error::Syntax);
    };

    let refuse = |message| Err(Error::err(message));
    let Some(source) = cluster.nodes().find(&source) else {
        return refuse("Target node does not know the source node");
    };
    let migrations = &ctx.core.migration.slots;
    if source == cluster.myself() {
        return refuse("Source node is target node itself");
    } else if migrations.is_importing_other(id, &slots) {
        return refuse("Slot is already being imported on the target by a different migration");
    } else if owner_of(cluster, &slots)? != source {
        return refuse("Target node does not agree about current slot ownership");
    } else if migrations.was_cancelled(id) {
        return refuse("The migration was cancelled on the target");
    }

    let client = &mut *ctx.client;
    ctx.core.with_migrations(|migrations, env| {
        migrations.begin_import(id, source, slots, client.id, env)
    });
    client.reply.ok();
    client.kind = ClientKind::Importer;
    client.flags |= ClientFlags::REPLY_OFF;
    client.update_mute();
    client.blocked = Some(Blocked::Migration);
    Ok(())
}

/// Applies the SYNCSLOTS commands with which a Valkey primary tells its replicas that an import has
/// begun or ended. Redis 8's subcommands are ignored, and so is everything from the AOF, which is
/// older than nodes.conf.
fn follow_primary(ctx: &mut Context<'_>) {
    let is_from_primary = ctx.client.is_primary();
    let parsed =
        if is_from_primary { SyncSlotsArgs::parse(ctx.cursor(FIRST + 1)).ok() } else { None };

    let Ok(cluster) = cluster_mut(ctx) else { return };
    match parsed {
        Some(SyncSlotsArgs { source: Some(source), id: Some(id), slots: Some(slots), .. }) => {
            cluster.slot_writer().on_import_start(SlotImport { id, source, slots });
        }
        Some(SyncSlotsArgs { id: Some(id), state: Some(state), .. }) => {
            cluster.slot_writer().on_import_end(id, state.eq_ignore_ascii_case(b"success"));
        }
        _ => {}
    }

    ctx.core.follow_hidden_slots();
}

/// Refuses CLUSTER SETSLOT while an atomic migration runs, as Valkey does.
pub(super) fn check_no_migration(core: &Core) -> Result<(), Error> {
    match core.migration.slots.running().next().map(MigrationJob::operation) {
        Some(MigrationOperation::Import) => Err(Error::err("Slot import in progress.")),
        Some(MigrationOperation::Export) => Err(Error::err("Slot export in progress.")),
        None => Ok(()),
    }
}
