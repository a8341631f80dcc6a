//! Runs the rounds between a coordinator and the shards; see `engine::module::scatter_gather`.
//!
//! The coordinator's job decides what to ask for, and is parked until all shards have replied. A
//! shard starts a new job for each round, except that it keeps the job of an aggregation as a
//! *shard cursor* until all batches are read.

use std::collections::VecDeque;

use base::io::clock;
use base::resp::{Encoded, Error};
use bytes::Bytes;
use config::acl::Access;
use engine::module::scatter_gather::{is_message_rejected, parts_of, unreadable_message};
use engine::module::{Context, ModuleCore};

use super::queries::{name_position, new_job, restart_or_fail, run_slice};
use super::{find_index, index_of, missing_index};
use crate::queries::{Coordination, LEASE_MS_MIN, Strategy};
use crate::tasks::rounds::{Round, Shard, ShardRequest, lost_cursor};
use crate::tasks::{QueryRole, ShardResults, TaskConstructor, scores};
use crate::{ParkedCommand, QueryJob, SearchAccess, scheduling};

// ---- the coordinator

/// Starts the first round of a request.
pub fn start(ctx: &mut Context<'_>, begin: TaskConstructor) -> Result<(), Error> {
    ctx.update_indexes();
    if ctx.may_block() && ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(1)).is_some() {
        let serial = find_index(ctx, 1, Access::READ)?;
        if let Ok(job) = new_job(ctx, serial, begin, without_results()) {
            return coordinate(ctx, job, begin, Strategy::Rounds);
        }
    }
    // This node may not have heard of a new index or field yet, so the shards decide on the error.
    ctx.fan_out(None)
}

/// Continues a request that this node could not parse when it arrived.
pub fn start_after_asking(
    ctx: &mut Context<'_>,
    begin: TaskConstructor,
    replies: Vec<Vec<u8>>,
) -> Result<(), Error> {
    ctx.update_indexes();
    checked_parts(ctx, 1, replies)?;
    start_with(ctx, begin, Strategy::Rounds)
}

fn start_with(
    ctx: &mut Context<'_>,
    begin: TaskConstructor,
    strategy: Strategy,
) -> Result<(), Error> {
    let serial = find_index(ctx, 1, Access::READ)?;
    let job = new_job(ctx, serial, begin, without_results())?;
    coordinate(ctx, job, begin, strategy)
}

fn without_results() -> QueryRole {
    QueryRole::Coordinator(ShardResults::default())
}

/// Starts the first round of a new job.
fn coordinate(
    ctx: &mut Context<'_>,
    mut job: QueryJob,
    begin: TaskConstructor,
    strategy: Strategy,
) -> Result<(), Error> {
    job.coordination = Some(Coordination {
        strategy,
        fingerprint: index_of(ctx.core, job.serial).layout().fingerprint,
        awaits_whole_results: false,
        awaits_next_batch: false,
    });
    if strategy == Strategy::WithoutMessages {
        return begin_round(ctx, job, &Round::of(ShardRequest::Whole));
    }

    job.task = scores::coordinate(job.task, strategy != Strategy::WholeResults);
    match job.task.next_round() {
        Some(round) => begin_round(ctx, job, &round),
        None => run_slice(ctx, job, Some(begin)),
    }
}

/// Sends a round to all shards, and parks the job until they have replied.
pub fn begin_round(ctx: &mut Context<'_>, mut job: QueryJob, round: &Round) -> Result<(), Error> {
    let coordination = job.coordination.as_mut().expect("only a coordinator starts rounds");
    coordination.awaits_whole_results = matches!(round.request, ShardRequest::Whole);
    coordination.awaits_next_batch = matches!(round.request, ShardRequest::NextBatch { .. });

    let message = round.encode();
    if let Err(error) =
        scheduling::check_limits(ctx, &job).and_then(|()| ctx.fan_out(message.as_deref()))
    {
        return restart_or_fail(ctx, job, Err(error));
    }
    ctx.core.search_mut().queries.park_for_round(ctx.client.id.0, ParkedCommand::Job(job.into()));
    Ok(())
}

/// Continues a job with the replies of all shards. `begin` is `None` for FT.CURSOR READ.
pub fn end_round(
    ctx: &mut Context<'_>,
    mut job: QueryJob,
    begin: Option<TaskConstructor>,
    replies: Vec<Vec<u8>>,
) -> Result<(), Error> {
    let coordination = job.coordination.expect("only a coordinator starts rounds");
    // The command has already waited, so like a paused job, it gets a fresh time slice.
    ctx.core.search_mut().queries.spent_us = 0;

    if coordination.strategy != Strategy::WithoutMessages && is_message_rejected(&replies) {
        return start_again(ctx, job, begin, Strategy::WithoutMessages);
    }

    let lost = lost_cursor().to_string();
    let after_loss = match coordination.strategy {
        Strategy::Rounds => Strategy::RoundsAgain,
        _ => Strategy::WholeResults,
    };
    if replies.iter().any(|reply| Encoded(reply).error() == Some(lost.as_bytes())) {
        return start_again(ctx, job, begin, after_loss);
    }

    if let Some(profile) = &mut job.budget.profile {
        profile.add_round(&replies);
    }
    let serial = find_index(ctx, name_position(begin), Access::READ);
    let checked = checked_parts(ctx, name_position(begin), replies);
    let (results, serial) = match checked.and_then(|parts| Ok((ShardResults(parts), serial?))) {
        Ok(checked) => checked,
        Err(error) => return restart_or_fail(ctx, job, Err(error)),
    };
    let fingerprint = index_of(ctx.core, serial).layout().fingerprint;
    if serial != job.serial || fingerprint != coordination.fingerprint {
        return restart_or_fail(ctx, job, Ok(begin));
    }

    if coordination.awaits_whole_results {
        let arrival_us = job.arrival_us;
        let profile = job.budget.profile.take();
        ctx.core.search_mut().queries.discard(job);
        let constructor = begin.expect("a cursor starts with its whole results");
        let mut job = new_job(ctx, serial, constructor, QueryRole::Coordinator(results))?;
        job.continue_from(arrival_us, profile);
        return run_slice(ctx, job, begin);
    }

    // The shards enforce the timeout for each round, and waiting for them does not count. But the
    // number of batches is unlimited, so their time must add up.
    if !coordination.awaits_next_batch {
        job.began_ms = clock::now_ms();
    }
    job.budget.add_data(results.heap_bytes());
    match job.task.receive(results) {
        Ok(()) => run_slice(ctx, job, begin),
        Err(error) if error.to_string() == lost => start_again(ctx, job, begin, after_loss),
        Err(error) => restart_or_fail(ctx, job, Err(error)),
    }
}

/// Extracts the partial results, if all shards have used this node's definition of the index whose
/// name is at the position `at`.
fn checked_parts(
    ctx: &Context<'_>,
    at: usize,
    replies: Vec<Vec<u8>>,
) -> Result<VecDeque<Bytes>, Error> {
    let index = ctx.core.search().indexes.find(ctx.client.db, ctx.args.at(at));
    parts_of(replies, index.map(|index| index.layout().fingerprint), missing_index(ctx, at))
}

/// Discards a job, and starts its request again. FT.CURSOR READ fails instead, because the client
/// would get some rows twice.
fn start_again(
    ctx: &mut Context<'_>,
    job: QueryJob,
    begin: Option<TaskConstructor>,
    strategy: Strategy,
) -> Result<(), Error> {
    ctx.core.search_mut().queries.discard(job);
    start_with(ctx, begin.ok_or_else(lost_cursor)?, strategy)
}

// ---- a shard

/// Starts the work that a coordinator's message asks for. `begin` is `None` for FT.CURSOR READ.
pub fn serve(
    ctx: &mut Context<'_>,
    message: &[u8],
    begin: Option<TaskConstructor>,
    began_ms: u64,
) -> Result<(), Error> {
    let round = Round::decode(message).ok_or_else(unreadable_message)?;
    let serial = find_index(ctx, name_position(begin), Access::READ)?;
    let cluster = ctx.core.cluster().expect("only a cluster has shards");
    let shard = Shard {
        slots: ctx.shard_slots().expect("only a shard has a message"),
        slot_count: cluster.slots().count_of(cluster.myself()),
        slot_table_version: cluster.slots().version(),
    };

    let ShardRequest::NextBatch { cursor, batches_read, .. } = &round.request else {
        let constructor = begin.ok_or_else(unreadable_message)?;
        let mut job = new_job(ctx, serial, constructor, QueryRole::Shard)?;
        job.task = scores::serve(job.task, round, shard)?;
        return run_slice(ctx, QueryJob { began_ms, ..job }, begin);
    };

    let index = index_of(ctx.core, serial);
    if !batches_read.contains_key(&shard.slots) {
        ctx.begin_part(index.layout().fingerprint);
        ctx.client.reply.bulk(b"");
        return Ok(());
    }

    // The user's permissions were checked for the named index, so no other index will do.
    let kept = ctx.core.search().queries.shard_cursor(*cursor);
    if !kept.is_some_and(|job| job.is_valid_for(index)) {
        return Err(lost_cursor());
    }
    let mut job = ctx.core.search_mut().queries.take_shard_cursor(*cursor).expect("it was found");
    if let Err(error) = job.task.serve(round.request, shard) {
        return restart_or_fail(ctx, job, Err(error));
    }
    job.budget.begin_request(ctx.budget().units_left(), ctx.may_block());
    run_slice(ctx, QueryJob { began_ms, ..job }, begin)
}

/// Keeps a job that has sent a batch, for as long as its coordinator renews it.
pub fn keep_shard_cursor(core: &mut ModuleCore, id: u64, mut job: QueryJob) {
    job.is_shard_cursor = true;
    // The rows that the job has allocated now belong to the link.
    job.budget.limit.set_measured_bytes(job.estimated_bytes());
    let lease_ms = LEASE_MS_MIN.max(core.config().cluster_node_timeout.saturating_mul(2));
    core.search_mut().queries.keep_shard_cursor(id, job, clock::now_ms(), lease_ms);
}
