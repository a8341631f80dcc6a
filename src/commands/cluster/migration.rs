//! Atomic slot migration in two grammars: CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS and
//! CANCELSLOTMIGRATIONS of Valkey 9, and CLUSTER MIGRATION of Redis 8.4. Each has the errors of its
//! program. CLUSTER SYNCSLOTS is what the nodes say to each other.

use base::io::clock::Now;
use base::resp::cursor::parse_i64;
use base::resp::{Cursor, Error, Reply};
use base::slots::Slot;
use base::text::error_text;
use cluster::{Cluster, Import, MigrationId, NodeId, NodeIndex, SlotSet, slots_of_ranges};
use node::clients::client::{Blocked, ClientFlags};
use node::core::Core;
use node::dispatch::Context;
use node::migration::slots::{Facts, Job, Operation, Outcome, check_start};

use super::{FIRST, cluster, cluster_mut, parse_ranges, parse_slot, refused};

// ---- Valkey's grammar

/// CLUSTER MIGRATESLOTS SLOTSRANGE first last [first last …] NODE node [SLOTSRANGE …]
pub fn cluster_migrateslots(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (cluster, mut words) = (cluster(ctx)?, ctx.cursor(FIRST));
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
        ctx.core.with_migrations(|it, env| it.begin_export(id, target, slots, env));
    }
    ctx.client.reply.ok();
    Ok(())
}

fn parse_exported_slots(
    core: &Core,
    cluster: &Cluster,
    words: &mut Cursor<'_>,
) -> Result<SlotSet, Error> {
    // valkey-cli 9.1 sends the end of its C string, too.
    if !words.take_word("SLOTSRANGE") && !words.take_word("SLOTSRANGE\0") {
        return Err(Error::Syntax);
    }
    let slots = parse_slot_ranges(words)?;
    if owner_of(cluster, &slots)? != cluster.myself() {
        return Err(Error::err("Slots are not served by this node."));
    }
    let running = core.migration.slots.overlapping(Operation::Export, &slots);
    match running.and_then(|job| slots.iter().find(|&slot| job.facts.slots.contains(slot))) {
        Some(Slot(slot)) => Err(Error::err(format_args!("I am already migrating slot {slot}."))),
        None => Ok(slots),
    }
}

fn parse_target(cluster: &Cluster, words: &mut Cursor<'_>) -> Result<NodeId, Error> {
    if !words.take_word("NODE") {
        return Err(Error::Syntax);
    }
    let name = words.required()?;
    let refuse = |words: &str| Error::err(format_args!("{words}: {}", error_text(name)));
    let id = NodeId::parse(name).map_err(|_| refuse("Invalid node name"))?;
    match cluster.nodes().find(&id).ok_or_else(|| refuse("Unknown node name"))? {
        node if node == cluster.myself() => Err(Error::err("Target node can not be this node.")),
        _ => Ok(id),
    }
}

/// Parses pairs of slots up to the next word that is no number.
fn parse_slot_ranges(words: &mut Cursor<'_>) -> Result<SlotSet, Error> {
    let (mut slots, mut ranges) = (SlotSet::default(), Vec::new());
    while words.peek().is_some_and(|word| parse_i64(word).is_ok()) {
        let Slot(first) = parse_slot(words.required()?).map_err(refused)?;
        let last = words.next().ok_or_else(|| Error::err("No end slot for final slot range"))?;
        let Slot(last) = parse_slot(last).map_err(refused)?;
        if first > last {
            let words =
                format!("Start slot number {first} is greater than end slot number {last}.");
            return Err(Error::err(words));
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
    let is_export = |job: &Job| job.operation() == Operation::Export;
    if !ctx.core.migration.slots.running().any(is_export) {
        return Err(Error::err("No migrations ongoing"));
    }
    ctx.core.with_migrations(|it, env| it.cancel(is_export, env));
    ctx.client.reply.ok();
    Ok(())
}

pub fn cluster_getslotmigrations(ctx: &mut Context<'_>) -> Result<(), Error> {
    cluster(ctx)?;
    let (core, now_ms, reply) = (&*ctx.core, ctx.now_ms(), &mut ctx.client.reply);
    let skew = core.now.skew();
    reply.array(core.migration.slots.jobs().count());
    for job @ Job { facts, .. } in core.migration.slots.jobs() {
        let operation = if job.operation() == Operation::Export { "EXPORT" } else { "IMPORT" };
        let fields = [
            ("name", Text(facts.id.as_str())),
            ("operation", Text(operation)),
            ("slot_ranges", Text(&facts.slots.to_string())),
            ("target_node", Text(facts.target.as_str())),
            ("source_node", Text(facts.source.as_str())),
            ("create_time", Number(skew.to_unix_ms(facts.created_ms) / 1000)),
            ("last_update_time", Number(skew.to_unix_ms(facts.updated_ms) / 1000)),
            ("last_ack_time", Number(skew.to_unix_ms(facts.heard_ms) / 1000)),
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

enum Field<'a> {
    Text(&'a str),
    Number(u64),
}
use Field::{Number, Text};

/// Writes the fields of a grammar, and then the progress, which neither grammar has.
fn reply_job(reply: &mut Reply, fields: &[(&str, Field<'_>)], job: &Job, now_ms: u64) {
    let Facts { bytes, keys, keys_total, .. } = job.facts;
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

// ---- Redis's grammar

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
    let chosen = match (words.take_word("ID"), words.remaining()) {
        (true, 1) => words.next(),
        (false, 1) if words.take_word("ALL") => None,
        (false, _) if !words.take_word("ALL") => return Err(Error::err("unknown argument")),
        _ => return Err(Error::WrongArity(ctx.command.full_name.into())),
    };
    let is_chosen = |job: &Job| chosen.is_none_or(|id| id == job.facts.id.as_bytes());
    if cancels {
        let count = ctx.core.with_migrations(|it, env| it.cancel(is_chosen, env));
        ctx.client.reply.int(count as i64);
        return Ok(());
    }
    let (now, jobs) = (ctx.unit.now, ctx.core.migration.slots.jobs().filter(|it| is_chosen(it)));
    ctx.client.reply.array(jobs.clone().count());
    jobs.for_each(|job| reply_status(&mut ctx.client.reply, job, now));
    Ok(())
}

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
    if ctx.core.migration.slots.overlapping(Operation::Import, &slots).is_some() {
        return Err(Error::err(format_args!("overlapping import exists for slot range: {slots}")));
    }
    if !cluster.peers().takes_messages(source) {
        return Err(Error::err(
            "the source is not connected, or runs another program. Send CLUSTER MIGRATESLOTS to a \
             source of Valkey",
        ));
    }
    let id = MigrationId::random(&mut ctx.core.rng);
    ctx.core.with_migrations(|it, env| it.request_import(id, source, slots, env));
    ctx.client.reply.bulk(id.as_bytes());
    Ok(())
}

fn reply_status(reply: &mut Reply, job: &Job, now: Now) {
    let (facts, now_ms, skew) = (&job.facts, now.ms(), now.skew());
    let state = match job.outcome() {
        Some(Outcome::Success) => "completed",
        Some(Outcome::Cancelled) => "canceled",
        Some(Outcome::Failed(_)) | None => job.state_name(),
    };
    let operation = if job.operation() == Operation::Export { "migrate" } else { "import" };
    let fields = [
        ("id", Text(facts.id.as_str())),
        ("slots", Text(&facts.slots.to_string())),
        ("source", Text(facts.source.as_str())),
        ("dest", Text(facts.target.as_str())),
        ("operation", Text(operation)),
        ("state", Text(state)),
        ("last_error", Text(job.outcome().map_or("", |_| job.message()))),
        ("retries", Number(0)),
        ("create_time", Number(skew.to_unix_ms(facts.created_ms))),
        ("start_time", Number(skew.to_unix_ms(facts.started_ms))),
        ("end_time", Number(job.outcome().map_or(0, |_| skew.to_unix_ms(facts.updated_ms)))),
        ("write_pause_ms", Number(facts.pause_ms)),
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
    if ctx.client.is_obeyed() {
        follow_primary(ctx);
        return Ok(());
    }
    cluster(ctx)?;
    if ctx.client.is(ClientFlags::IMPORTER) {
        let (client, args) = (&mut *ctx.client, ctx.args);
        ctx.core.with_migrations(|it, env| it.on_source_message(client, args, env));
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
struct Terms<'a> {
    source: Option<NodeId>,
    id: Option<MigrationId>,
    slots: Option<SlotSet>,
    state: Option<&'a [u8]>,
}

impl<'a> Terms<'a> {
    fn parse(mut words: Cursor<'a>) -> Result<Terms<'a>, Error> {
        let mut terms = Terms::default();
        while words.remaining() > 0 {
            if terms.source.is_none() && words.take_word("SOURCE") {
                terms.source = Some(NodeId::parse(words.required()?).map_err(|_| Error::Syntax)?);
            } else if terms.id.is_none() && words.take_word("NAME") {
                terms.id = Some(MigrationId::parse(words.required()?).map_err(|_| Error::Syntax)?);
            } else if terms.slots.is_none() && words.take_word("SLOTSRANGE") {
                terms.slots = Some(parse_slot_ranges(&mut words)?);
            } else if terms.state.is_none() && words.take_word("STATE") {
                terms.state = words.next();
            } else if terms.state.is_none() || !words.take_word("MESSAGE") || words.next().is_none()
            {
                return Err(Error::Syntax);
            }
        }
        Ok(terms)
    }
}

/// ESTABLISH SOURCE node NAME id SLOTSRANGE first last [first last …]
///
/// Makes the connection the source of an import. It gets no reply after this one.
fn establish(ctx: &mut Context<'_>, words: Cursor<'_>) -> Result<(), Error> {
    let cluster = cluster(ctx)?;
    check_target(cluster)?;
    let Terms { source: Some(source), id: Some(id), slots: Some(slots), state: None } =
        Terms::parse(words)?
    else {
        return Err(Error::Syntax);
    };
    let refuse = |words| Err(Error::err(words));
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
    ctx.core.with_migrations(|it, env| it.begin_import(id, source, slots, client.id, env));
    client.reply.ok();
    client.flags |= ClientFlags::IMPORTER | ClientFlags::REPLY_OFF;
    client.update_mute();
    client.blocked = Some(Blocked::Migration);
    Ok(())
}

/// A primary of Valkey tells its replicas when an import begins and ends. Redis 8 has other
/// subcommands, and an append-only file is older than nodes.conf, so these are ignored.
fn follow_primary(ctx: &mut Context<'_>) {
    let is_from_primary = ctx.client.is(ClientFlags::PRIMARY);
    let terms = if is_from_primary { Terms::parse(ctx.cursor(FIRST + 1)).ok() } else { None };
    let Ok(cluster) = cluster_mut(ctx) else { return };
    match terms {
        Some(Terms { source: Some(source), id: Some(id), slots: Some(slots), .. }) => {
            cluster.on_import_start(Import { id, source, slots });
        }
        Some(Terms { id: Some(id), state: Some(state), .. }) => {
            cluster.on_import_end(id, state.eq_ignore_ascii_case(b"success"));
        }
        _ => {}
    }
    ctx.core.follow_hidden_slots();
}

/// Refuses CLUSTER SETSLOT while an atomic migration runs, as Valkey does.
pub(super) fn check_no_migration(core: &Core) -> Result<(), Error> {
    match core.migration.slots.running().next().map(Job::operation) {
        Some(Operation::Import) => Err(Error::err("Slot import in progress.")),
        Some(Operation::Export) => Err(Error::err("Slot export in progress.")),
        None => Ok(()),
    }
}
