//! The commands that read an index. `tasks/` does their work.

use base::io::clock;
use base::numbers::parse_u64;
use base::resp::Error;
use cluster::{NodeId, NodeIndex};
use node::acl::Access;
use node::clients::client::ClientFlags;
use node::core::Core;
use node::dispatch::{Context, one_server};
use node::module::scatter_gather::parts_of;

use super::{find_index, index_of, missing_index};
use crate::index::Serial;
use crate::scheduling::{self, Progress, kept_query_bytes, query_bytes_max};
use crate::schema::arguments::{count, error};
use crate::tasks::{self, Begin, Parts, Role, Setup, View, info};
use crate::{DocSet, Job, Parked};
use crate::{SearchAccess, directives};

/// The ID of a cursor has this many random bits. The bits above them name its node. All together
/// fit into a double, which some clients need.
const RANDOM_BITS: u32 = 30;
const NODE_BITS: u32 = 23;
/// A parsed request takes up to this many times the bytes of its arguments.
const PARSED_BYTES_PER_BYTE: usize = 16;

pub fn search(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::search::begin)
}

pub fn aggregate(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::aggregation::begin)
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, info::begin)
}

pub fn tagvals(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::terms::begin_tag_values)
}

pub fn spellcheck(ctx: &mut Context<'_>) -> Result<(), Error> {
    run(ctx, tasks::terms::begin_spelling)
}

pub fn explain(ctx: &mut Context<'_>) -> Result<(), Error> {
    let text = explanation(ctx)?;
    ctx.client.reply.bulk(text.as_bytes());
    Ok(())
}

pub fn explaincli(ctx: &mut Context<'_>) -> Result<(), Error> {
    let text = explanation(ctx)?;
    ctx.client.reply.array(text.split('\n').count());
    text.split('\n').for_each(|line| ctx.client.reply.simple_bytes(line.as_bytes()));
    Ok(())
}

fn explanation(ctx: &mut Context<'_>) -> Result<String, Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    tasks::search::explain(ctx.cursor(2), &setup(ctx, serial, Role::Alone))
}

/// Begins or continues a task on the index that the first argument names.
fn run(ctx: &mut Context<'_>, begin: Begin) -> Result<(), Error> {
    if let Some(replies) = ctx.core.gathered.take(ctx.client.id) {
        // The command has waited, so it gets a fresh slice like a paused job.
        ctx.core.search_mut().queries.spent_us = 0;

        let serial = find_index(ctx, 1, Access::READ);
        let own = ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(1));
        let parts =
            parts_of(replies, own.map(|it| it.layout().fingerprint), missing_index(ctx, 1))?;
        let job = new_job(ctx, serial?, begin, Role::Entry(Parts(parts)))?;
        return work(ctx, job, Some(begin));
    }

    match ctx.core.search_mut().queries.take(ctx.client.id.0) {
        Parked::Job(job) => resume(ctx, job, Some(begin)),
        Parked::Nothing | Parked::Deletion(_) => start(ctx, begin, clock::now_ms()),
    }
}

fn start(ctx: &mut Context<'_>, begin: Begin, began_ms: u64) -> Result<(), Error> {
    if ctx.is_entry() {
        return ctx.ask_shards();
    }
    let role = if ctx.is_shard() { Role::Shard } else { Role::Alone };
    let serial = find_index(ctx, 1, Access::READ)?;
    let job = Job { began_ms, ..new_job(ctx, serial, begin, role)? };
    work(ctx, job, Some(begin))
}

fn setup<'c>(ctx: &'c mut Context<'_>, serial: Serial, role: Role) -> Setup<'c> {
    let seed = ctx.core.rng.next_u64();
    Setup {
        index: index_of(ctx.core, serial),
        catalog: ctx.core.search().indexes.catalog(),
        queries: &ctx.core.search().queries,
        role,
        protocol: ctx.client.query_protocol(),
        default_dialect: directives::DEFAULT_DIALECT.value(&ctx.core.config) as u8,
        results_max: directives::MAX_SEARCH_RESULTS.value(&ctx.core.config),
        seed,
    }
}

fn new_job(ctx: &mut Context<'_>, serial: Serial, begin: Begin, role: Role) -> Result<Job, Error> {
    let state = ctx.core.search_mut();
    let index = state.indexes.edit(serial);
    // Earlier changes concern only other jobs.
    state.queries.spread_changes(index);
    Ok(Job {
        epoch: (!matches!(role, Role::Entry(_))).then(|| index.epoch()),
        task: begin(ctx.cursor(2), setup(ctx, serial, role))?,
        serial,
        changed: DocSet::new(),
        began_ms: clock::now_ms(),
        request_bytes: PARSED_BYTES_PER_BYTE
            * ctx.args.iter_from(2).map(<[u8]>::len).sum::<usize>(),
    })
}

/// `begin` is `None` for a cursor, whose command names the index in its second argument.
fn resume(ctx: &mut Context<'_>, job: Job, begin: Option<Begin>) -> Result<(), Error> {
    match find_index(ctx, if begin.is_some() { 1 } else { 2 }, Access::READ) {
        Ok(serial) if serial == job.serial => work(ctx, job, begin),
        found => end_early(ctx, job, found.map(|_| begin)),
    }
}

/// Runs a job for a slice.
fn work(ctx: &mut Context<'_>, mut job: Job, begin: Option<Begin>) -> Result<(), Error> {
    match scheduling::advance(ctx, &mut job) {
        Ok(Progress::Done) => return reply(ctx, job),
        Ok(Progress::Paused) => scheduling::pause(ctx, Parked::Job(job)),
        Ok(Progress::Outdated) => return end_early(ctx, job, Ok(begin)),
        Err(error) => return end_early(ctx, job, Err(error)),
    }
    Ok(())
}

/// Drops a job, and begins it again if that is possible.
fn end_early(
    ctx: &mut Context<'_>,
    job: Job,
    next: Result<Option<Begin>, Error>,
) -> Result<(), Error> {
    let began_ms = job.began_ms;
    ctx.core.search_mut().queries.discard(job);
    start(ctx, next?.ok_or_else(|| error("The index of the cursor has changed"))?, began_ms)
}

fn reply(ctx: &mut Context<'_>, mut job: Job) -> Result<(), Error> {
    let is_shard = ctx.is_shard();
    if is_shard {
        ctx.begin_part(index_of(ctx.core, job.serial).layout().fingerprint);
    } else if let Some(cursor) = job.task.cursor() {
        if cursor.id == 0 && !cursor.has_ended {
            cursor.id = new_cursor_id(ctx.core, job.serial)?;
        }
        ctx.client.reply.array(2);
    }
    let indexes = &ctx.core.search().indexes;
    let keyspace = &ctx.core.keyspace;
    let (protocol, out) = (ctx.client.query_protocol(), &mut ctx.client.reply);
    let usual = std::mem::replace(&mut out.protocol, protocol);
    job.task.reply(View::new(indexes, job.serial, keyspace, &DocSet::new()), out);
    out.protocol = usual;
    let cursor = job.task.cursor().map(|it| (if it.has_ended { 0 } else { it.id }, it.idle_ms_max));
    cursor.iter().for_each(|&(id, _)| out.int(id as i64));
    match cursor {
        Some((id @ 1.., idle_ms)) => {
            ctx.core.search_mut().queries.keep_cursor(id, job, clock::now_ms() + idle_ms)
        }
        _ => ctx.core.search_mut().queries.discard(job),
    }
    Ok(())
}

// ---- cursors

fn node_bits(id: &NodeId) -> u64 {
    xxhash_rust::xxh3::xxh3_64(id.as_bytes()) >> (u64::BITS - NODE_BITS)
}

fn new_cursor_id(core: &mut Core, serial: Serial) -> Result<u64, Error> {
    let is_full = kept_query_bytes(core) > query_bytes_max(core);
    if is_full || core.search().queries.cursors_of(serial) >= info::CURSORS_MAX {
        return Err(error("Too many cursors allocated for index"));
    }
    let node = core.cluster.as_ref().map_or(0, |cluster| node_bits(&cluster.me().id));
    loop {
        let id = node << RANDOM_BITS | core.rng.below(1 << RANDOM_BITS);
        if id != 0 && core.search().queries.cursor(id).is_none() {
            return Ok(id);
        }
    }
}

/// The other node that has a cursor. Behind a load balancer, each read may reach another node.
fn node_of_cursor(ctx: &Context<'_>, id: u64) -> Option<NodeIndex> {
    let cluster = ctx.core.cluster.as_deref()?;
    let fits = |node: &NodeId| node_bits(node) == id >> RANDOM_BITS;
    let may_forward = ctx.is_entry() && ctx.may_block() && !ctx.client.is(ClientFlags::FORWARDED);
    if !may_forward || fits(&cluster.me().id) {
        return None;
    }
    cluster.nodes().iter().find(|(_, node)| fits(&node.id)).map(|(index, _)| index)
}

/// Takes the cursor of `FT.CURSOR subcommand index id`. Returns `None` if another node answers.
fn take_cursor(ctx: &mut Context<'_>, missing: &str) -> Result<Option<Job>, Error> {
    let id = parse_u64(ctx.args.at(3)).ok_or_else(|| error("Bad cursor ID"))?;
    if let Some(node) = node_of_cursor(ctx, id) {
        one_server::forward_to(ctx, node);
        return Ok(None);
    }
    let serial = find_index(ctx, 2, Access::READ)?;
    match ctx.core.search().queries.cursor(id).is_some_and(|job| job.serial == serial) {
        true => Ok(ctx.core.search_mut().queries.take_cursor(id)),
        false => Err(error(format_args!("{missing}, id: {id}"))),
    }
}

/// FT.CURSOR READ index id [COUNT count]
pub fn cursor_read(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let Parked::Job(job) = ctx.core.search_mut().queries.take(ctx.client.id.0) {
        return resume(ctx, job, None);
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
    work(ctx, Job { began_ms: clock::now_ms(), ..job }, None)
}

/// FT.CURSOR DEL index id
pub fn cursor_del(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let Some(job) = take_cursor(ctx, "Cursor does not exist")? {
        ctx.core.search_mut().queries.discard(job);
        ctx.client.reply.ok();
    }
    Ok(())
}
