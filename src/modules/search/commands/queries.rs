//! The handlers of the commands that read an index. They start, pause, resume and restart jobs; the
//! actual work is in `tasks/`.
//!
//! A *job* is a task with the state needed to resume it. If it does not finish within its time
//! slice, the job is parked and the same command is executed again later, so every handler first
//! looks for a parked job. In a sharded database, the client's node is the *coordinator*: it fans
//! the request out to the shards, and is executed again to merge their replies (`rounds.rs`).

use base::io::clock;
use base::numbers::parse_u64;
use base::resp::{Args, Cursor, Error, OwnedArgs};
use clients::Client;
use cluster::{NodeId, NodeIndex};
use config::acl::Access;
use engine::dispatch::Command;
use engine::module::scatter_gather::single_shard_error;
use engine::module::{Context, ModuleCore};

use super::{find_index, index_of, rounds};
use crate::index::IndexSerial;
use crate::profile::Profile;
use crate::scheduling::{self, SliceOutcome, kept_query_bytes, query_bytes_max};
use crate::schema::arguments::{count, error};
use crate::tasks::{self, IndexView, QueryRole, TaskConstructor, TaskSetup, info};
use crate::work::WorkBudget;
use crate::{DocSet, ParkedCommand, QueryJob, SearchAccess, directives};

/// A cursor ID consists of [`NODE_BITS`] bits that identify its node, followed by this many random
/// bits. The total of 53 bits fits into a double, which some clients require.
const RANDOM_BITS: u32 = 30;
const NODE_BITS: u32 = 23;
/// A query may copy what its index contains, as FT.TAGVALS does, and needs this much memory for
/// each byte of it.
const BYTES_PER_INDEX_BYTE: usize = 4;

/// Implements `engine::module::IndexHooks::adapt_request`.
pub fn adapt_request(client: &Client, command: &Command, args: Args<'_>) -> Option<OwnedArgs> {
    if command.full_name != "ft.search" || !client.is_glide() {
        return None;
    }
    tasks::rows::without_distance_alias(args)
}

pub fn search(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let Some(args) = adapt_request(ctx.client, ctx.command, ctx.args) {
        return run(&mut ctx.with_args(args.args()), tasks::search::begin);
    }
    run(ctx, tasks::search::begin)
}

pub fn aggregate(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::aggregation::begin)
}

pub fn hybrid(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::hybrid::begin)
}

pub fn profile(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, crate::profile::begin)
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, info::begin)
}

pub fn tagvals(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::terms::begin_tag_values)
}

pub fn spellcheck(ctx: &mut Context<'_>) -> Result<(), Error> {
    const FIRST_OPTION: usize = 3;

    // Both `TERMS INCLUDE name` and `TERMS EXCLUDE name` reveal the words of a dictionary.
    for at in FIRST_OPTION..ctx.client_args().len() {
        let name_at = at + 2;
        if name_at < ctx.args.len() && ctx.args.at(at).eq_ignore_ascii_case(b"TERMS") {
            super::check_dictionary(ctx, name_at, Access::READ)?;
        }
    }
    run(ctx, tasks::terms::begin_spell_check)
}

pub fn explain(ctx: &mut Context<'_>) -> Result<(), Error> {
    let text = explanation(ctx)?;
    ctx.client.reply.bulk(text.as_bytes());
    Ok(())
}

pub fn explaincli(ctx: &mut Context<'_>) -> Result<(), Error> {
    let text = explanation(ctx)?;
    ctx.client.reply.array(text.split('\n').count());
    for line in text.split('\n') {
        ctx.client.reply.simple_bytes(line.as_bytes());
    }
    Ok(())
}

fn explanation(ctx: &mut Context<'_>) -> Result<String, Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let budget = &mut ctx.budget();
    tasks::search::explain(ctx.cursor(2), &setup(ctx, serial, QueryRole::Standalone), budget)
}

/// Starts or resumes a task on the index named by the first argument.
fn run(ctx: &mut Context<'_>, begin: TaskConstructor) -> Result<(), Error> {
    match ctx.core.search_mut().queries.take(ctx.client.id.0) {
        ParkedCommand::Job(job) => resume(ctx, *job, Some(begin)),
        ParkedCommand::Nothing | ParkedCommand::Deletion(_) => match ctx.take_shard_replies() {
            Some(replies) => rounds::start_after_asking(ctx, begin, replies),
            None => start(ctx, begin, clock::now_ms()),
        },
    }
}

/// Fans the request out to the shards, or starts a local job. The timeout counts from `began_ms`.
fn start(ctx: &mut Context<'_>, begin: TaskConstructor, began_ms: u64) -> Result<(), Error> {
    if ctx.is_coordinator() {
        return rounds::start(ctx, begin);
    }
    if let Some(message) = ctx.shard_message() {
        return rounds::serve(ctx, message, Some(begin), began_ms);
    }

    let role = if ctx.is_shard() { QueryRole::Shard } else { QueryRole::Standalone };
    let serial = find_index(ctx, 1, Access::READ)?;
    let job = QueryJob { began_ms, ..new_job(ctx, serial, begin, role)? };
    run_slice(ctx, job, Some(begin))
}

fn setup<'c>(ctx: &'c mut Context<'_>, serial: IndexSerial, role: QueryRole) -> TaskSetup<'c> {
    let seed = ctx.core.parts().rng.next_u64();
    TaskSetup {
        index: index_of(ctx.core, serial),
        catalog: ctx.core.search().indexes.catalog(),
        queries: &ctx.core.search().queries,
        role,
        protocol: ctx.client.query_protocol(),
        default_dialect: directives::DEFAULT_DIALECT.value(ctx.core.config()) as u8,
        results_max: directives::MAX_SEARCH_RESULTS.value(ctx.core.config()),
        seed,
    }
}

pub(super) fn new_job(
    ctx: &mut Context<'_>,
    serial: IndexSerial,
    begin: TaskConstructor,
    role: QueryRole,
) -> Result<QueryJob, Error> {
    let state = ctx.core.search_mut();
    let index = state.indexes.edit(serial);
    // Hand pending changes to the other jobs now, so that the new job does not see them as its own.
    state.queries.distribute_changes(index);

    let epoch = if let QueryRole::Coordinator(_) = role { None } else { Some(index.epoch()) };
    let index_bytes = index.heap_bytes();
    let data_bytes = match &role {
        QueryRole::Coordinator(shard_results) => shard_results.heap_bytes(),
        QueryRole::Standalone | QueryRole::Shard => index.data_bytes(),
    };

    // Parsing does not depend on the documents, so they enlarge the budget only afterwards.
    let mut budget = WorkBudget::within(ctx.budget());
    let task = begin(Cursor::new(ctx.client_args(), 2), setup(ctx, serial, role), &mut budget)?;
    budget.limit.suspend();
    let argument_bytes: usize = ctx.args.iter_from(2).map(<[u8]>::len).sum();
    let request_bytes =
        budget.limit.measured_bytes().max(budget.limit.held_bytes() + argument_bytes);

    budget.add_data(data_bytes);
    budget.limit.allow(0, BYTES_PER_INDEX_BYTE * index_bytes);
    budget.begin_request(ctx.budget().units_left(), ctx.may_block());

    let awaits_new_fields = epoch.is_some()
        && task.awaits_backfill()
        && index_of(ctx.core, serial).needs_new_fields(ctx.client_args(), task.reads_all_text());
    let began_ms = clock::now_ms();
    Ok(QueryJob {
        task,
        user: ctx.user_name().into(),
        serial,
        epoch,
        awaits_new_fields,
        changed: DocSet::new(),
        began_ms,
        arrival_us: clock::monotonic_us(),
        request_bytes,
        budget,
        coordination: None,
        is_shard_cursor: false,
    })
}

/// Returns the position of the index name. `begin` is `None` for FT.CURSOR READ.
pub(super) fn name_position(begin: Option<TaskConstructor>) -> usize {
    if begin.is_some() { 1 } else { 2 }
}

/// Resumes a paused job, after checking that the name still refers to the same index and that the
/// user may still read it.
///
/// `begin` is `None` for FT.CURSOR READ, which cannot be restarted, and which has the index name as
/// its second argument.
fn resume(
    ctx: &mut Context<'_>,
    job: QueryJob,
    begin: Option<TaskConstructor>,
) -> Result<(), Error> {
    if let Some(replies) = ctx.take_shard_replies() {
        return rounds::end_round(ctx, job, begin, replies);
    }

    match find_index(ctx, name_position(begin), Access::READ) {
        Ok(serial) if serial == job.serial => run_slice(ctx, job, begin),
        Ok(_) => restart_or_fail(ctx, job, Ok(begin)),
        Err(error) => restart_or_fail(ctx, job, Err(error)),
    }
}

/// Runs a job for one time slice, and then replies, pauses or restarts it.
pub(super) fn run_slice(
    ctx: &mut Context<'_>,
    mut job: QueryJob,
    begin: Option<TaskConstructor>,
) -> Result<(), Error> {
    let outcome = scheduling::advance(ctx, &mut job);
    if let Some(mut profile) = job.budget.profile.take() {
        profile.end_slice(job.heap_bytes());
        job.budget.profile = Some(profile);
    }

    match outcome {
        Ok(SliceOutcome::Done) => match job.coordination.and_then(|_| job.task.next_round()) {
            Some(round) => return rounds::begin_round(ctx, job, &round),
            None => return reply(ctx, job),
        },
        Ok(SliceOutcome::Paused) => scheduling::pause(ctx, ParkedCommand::Job(job.into())),
        Ok(SliceOutcome::Outdated) => return restart_or_fail(ctx, job, Ok(begin)),
        Err(error) => return restart_or_fail(ctx, job, Err(error)),
    }
    Ok(())
}

/// Discards a job and starts it again with the constructor in `next`. Fails if `next` is an error
/// or has no constructor.
pub(super) fn restart_or_fail(
    ctx: &mut Context<'_>,
    job: QueryJob,
    next: Result<Option<TaskConstructor>, Error>,
) -> Result<(), Error> {
    let began_ms = job.began_ms;
    ctx.core.search_mut().queries.discard(job);

    let begin = next?.ok_or_else(|| error("The index of the cursor has changed"))?;
    start(ctx, begin, began_ms)
}

/// Writes the reply of a finished job, and keeps the job as a cursor if it has more rows.
fn reply(ctx: &mut Context<'_>, mut job: QueryJob) -> Result<(), Error> {
    let is_shard = ctx.is_shard();
    if let Err(error) = prepare_to_keep(ctx, &mut job) {
        return restart_or_fail(ctx, job, Err(error));
    }

    if is_shard {
        let fingerprint = index_of(ctx.core, job.serial).layout().fingerprint;
        if job.budget.profile.is_some() {
            // The measurements are a third element, which `parts_of` ignores.
            ctx.client.reply.array(3);
            ctx.client.reply.int(fingerprint);
        } else {
            ctx.begin_part(fingerprint);
        }
    } else if job.task.cursor().is_some() {
        ctx.client.reply.array(2);
    }

    let indexes = &ctx.core.search().indexes;
    let keyspace = ctx.core.keyspace();
    let protocol = ctx.client.query_protocol();
    let out = &mut ctx.client.reply;
    let client_protocol = std::mem::replace(&mut out.protocol, protocol);
    if job.budget.profile.is_some() && !is_shard {
        Profile::begin_reply(out);
    }
    job.task.reply(IndexView::new(indexes, job.serial, keyspace, &DocSet::new()), out);
    match (&mut job.budget.profile, ctx.core.cluster()) {
        (Some(profile), Some(cluster)) if is_shard => {
            out.bulk(&profile.take_encoded(cluster.me().id.as_bytes()));
        }
        (Some(profile), _) => profile.end_reply(out),
        (None, _) => {}
    }
    out.protocol = client_protocol;

    if let Some(cursor) = job.task.cursor() {
        // The ID 0 tells the client that there are no more rows.
        let id = if cursor.has_ended { 0 } else { cursor.id };
        out.int(id as i64);
        if id != 0 {
            let until_ms = clock::now_ms() + cursor.idle_ms_max;
            // The rows that the job has allocated now belong to the client.
            job.budget.limit.set_measured_bytes(job.estimated_bytes());
            ctx.core.search_mut().queries.keep_cursor(id, job, until_ms);
            return Ok(());
        }
    }
    match job.task.shard_cursor() {
        Some(id) if is_shard => rounds::keep_shard_cursor(ctx.core, id, job),
        _ => ctx.core.search_mut().queries.discard(job),
    }
    Ok(())
}

// ---- cursors

/// If the job will outlive its reply, checks that there is room for it, and assigns a cursor ID.
fn prepare_to_keep(ctx: &mut Context<'_>, job: &mut QueryJob) -> Result<(), Error> {
    let has_more_batches = ctx.is_shard() && job.task.shard_cursor().is_some();
    if has_more_batches || job.task.cursor().is_some_and(|cursor| !cursor.has_ended) {
        scheduling::check_memory(ctx, job)?;
    }
    // Small jobs pass that check, and a coordinator cannot tell how many of them a shard has.
    if has_more_batches && !job.is_shard_cursor && is_query_memory_full(ctx.core) {
        return Err(scheduling::out_of_query_memory());
    }

    if let Some(cursor) = job.task.cursor()
        && cursor.id == 0
        && !cursor.has_ended
    {
        cursor.id = new_cursor_id(ctx.core, job.serial, &job.user)?;
    }
    Ok(())
}

/// Returns the bits by which a cursor ID identifies this node: a hash of the node ID.
fn node_bits(id: &NodeId) -> u64 {
    xxhash_rust::xxh3::xxh3_64(id.as_bytes()) >> (u64::BITS - NODE_BITS)
}

fn is_query_memory_full(core: &ModuleCore) -> bool {
    kept_query_bytes(core) > query_bytes_max(core)
}

fn new_cursor_id(core: &mut ModuleCore, serial: IndexSerial, user: &[u8]) -> Result<u64, Error> {
    let open = core.search().queries.cursors_of_user(serial, user);
    if is_query_memory_full(core) || open >= info::CURSORS_MAX {
        return Err(error("Too many cursors allocated for index"));
    }

    let node = core.cluster().map_or(0, |cluster| node_bits(&cluster.me().id));
    loop {
        let id = (node << RANDOM_BITS) | core.parts().rng.below(1 << RANDOM_BITS);
        if id != 0 && core.search().queries.cursor(id).is_none() {
            return Ok(id);
        }
    }
}

/// Returns the node that holds a cursor, if that is another node and the request can be forwarded
/// to it. This is needed because behind a load balancer, each read may arrive at a different node.
fn node_of_cursor(ctx: &Context<'_>, id: u64) -> Option<NodeIndex> {
    let cluster = ctx.core.cluster()?;
    let has_cursor = |node: &NodeId| node_bits(node) == id >> RANDOM_BITS;
    let may_forward = ctx.is_coordinator() && ctx.may_block() && !ctx.client.is_link();
    if !may_forward || has_cursor(&cluster.me().id) {
        return None;
    }
    cluster.nodes().iter().find(|(_, node)| has_cursor(&node.id)).map(|(index, _)| index)
}

/// Takes the cursor named by `FT.CURSOR subcommand index id`. Returns `None` if the request has
/// been forwarded to another node. `missing` is the error text for an unknown cursor.
fn take_cursor(ctx: &mut Context<'_>, missing: &str) -> Result<Option<QueryJob>, Error> {
    let id = parse_u64(ctx.args.at(3)).ok_or_else(|| error("Bad cursor ID"))?;
    if let Some(node) = node_of_cursor(ctx, id) {
        ctx.forward_to(node);
        return Ok(None);
    }

    let serial = find_index(ctx, 2, Access::READ)?;
    let is_own = |job: &QueryJob| job.serial == serial && *job.user == *ctx.user_name();
    if !ctx.core.search().queries.cursor(id).is_some_and(is_own) {
        return Err(error(format_args!("{missing}, id: {id}")));
    }
    Ok(ctx.core.search_mut().queries.take_cursor(id))
}

/// FT.CURSOR READ index id [COUNT count]
pub fn cursor_read(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let ParkedCommand::Job(job) = ctx.core.search_mut().queries.take(ctx.client.id.0) {
        return resume(ctx, *job, None);
    }
    if let Some(message) = ctx.shard_message() {
        return rounds::serve(ctx, message, None, clock::now_ms());
    }
    // The rows may have to come from the shards. Failing now leaves the cursor intact.
    if ctx.is_coordinator() && !ctx.may_block() {
        return Err(single_shard_error(ctx.command));
    }

    let mut args = ctx.cursor(4);
    let rows_max = if args.take_word("COUNT") { count(&mut args, "COUNT")? } else { 0 };
    args.end()?;

    let Some(mut job) = take_cursor(ctx, "Cursor not found")? else { return Ok(()) };
    let cursor = job.task.cursor().expect("only such a job is kept");
    cursor.protocol = ctx.client.query_protocol();
    if rows_max > 0 {
        cursor.rows_max = rows_max;
    }
    job.budget.begin_request(ctx.budget().units_left(), ctx.may_block());
    run_slice(ctx, QueryJob { began_ms: clock::now_ms(), ..job }, None)
}

/// FT.CURSOR DEL index id
pub fn cursor_del(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let Some(job) = take_cursor(ctx, "Cursor does not exist")? {
        ctx.core.search_mut().queries.discard(job);
        ctx.client.reply.ok();
    }
    Ok(())
}
