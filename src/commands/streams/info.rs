//! XINFO: describes streams, groups and consumers. XINFO STREAM includes the fields of Redis 8.8
//! only if their features are in use, because clients written for Redis 7.2 may reject unknown
//! fields.

use base::resp::cursor::parse_i64;
use base::resp::{Error, Reply};
use engine::core::value_limits::idempotency_window;
use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::value::Stream;
use storage::value::stream::{
    Consumer, ConsumerGroup, Id, Idempotency, IdempotencyWindow, NEVER, StreamCounters,
};

use super::{ids, no_group, stream_of};

/// The default COUNT of FULL.
const FULL_COUNT: usize = 10;

/// Returns the stream at the key together with the client's reply. Fails if the key is missing.
fn existing<'c>(
    ctx: &'c mut Context<'_>,
    key: &Key<'_>,
) -> Result<(&'c Stream, &'c mut Reply), Error> {
    let record = ctx.core.keyspace.lookup_read(ctx.client.db, key).ok_or(Error::NoSuchKey)?;
    Ok((stream_of(record)?, &mut ctx.client.reply))
}

fn int_field(reply: &mut Reply, name: &str, n: i64) {
    reply.bulk(name.as_bytes());
    reply.int(n);
}

fn optional_field(reply: &mut Reply, name: &str, n: Option<i64>) {
    reply.bulk(name.as_bytes());
    match n {
        Some(n) => reply.int(n),
        None => reply.null(),
    }
}

fn id_field(reply: &mut Reply, name: &str, id: Id) {
    reply.bulk(name.as_bytes());
    ids::reply_id(reply, id);
}

fn bytes_field(reply: &mut Reply, name: &str, bytes: &[u8]) {
    reply.bulk(name.as_bytes());
    reply.bulk(bytes);
}

/// XINFO CONSUMERS key group
pub(crate) fn xinfo_consumers(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(2);
    let name = ctx.args.at(3);
    let now = ctx.unix_ms() as i64;
    let (stream, reply) = existing(ctx, &key)?;
    let group = stream.group(name).ok_or_else(|| no_group(name, &key))?;

    reply.array(group.consumers_len());
    for consumer in group.consumers() {
        let inactive = match consumer.active_time {
            NEVER => NEVER,
            at => now.wrapping_sub(at),
        };
        reply.map(4);
        bytes_field(reply, "name", consumer.name());
        int_field(reply, "pending", consumer.pending_len() as i64);
        int_field(reply, "idle", now.wrapping_sub(consumer.seen_time).max(0));
        int_field(reply, "inactive", inactive);
    }
    Ok(())
}

/// XINFO GROUPS key
pub(crate) fn xinfo_groups(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(2);
    let (stream, reply) = existing(ctx, &key)?;
    reply.array(stream.groups_len());
    for (name, group) in stream.groups() {
        reply.map(6);
        bytes_field(reply, "name", name);
        int_field(reply, "consumers", group.consumers_len() as i64);
        int_field(reply, "pending", group.pending_len() as i64);
        reply_progress(reply, group, stream.counters());
    }
    Ok(())
}

/// Writes three fields about the progress of a group.
fn reply_progress(reply: &mut Reply, group: &ConsumerGroup, counters: &StreamCounters) {
    id_field(reply, "last-delivered-id", group.last_id);
    optional_field(reply, "entries-read", group.entries_read);
    optional_field(reply, "lag", group.lag(counters));
}

/// XINFO STREAM key [FULL [COUNT count]]
pub(crate) fn xinfo_stream(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(2);
    let args = ctx.args;
    // A stream without idempotent XADDs shows this empty state, if it needs the new fields because
    // the configured window is not the default or XNACK has released entries.
    let unused = Idempotency::new(idempotency_window(ctx.core));
    let (stream, reply) = existing(ctx, &key)?;
    let has_new_fields = unused.window() != IdempotencyWindow::DEFAULT || stream.has_released();
    let idempotency = stream.idempotency().or(has_new_fields.then_some(&unused));

    let is = |index: usize, word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
    match args.len() {
        3 => reply_short(reply, stream, idempotency),
        4 if is(3, "FULL") => reply_full(reply, stream, idempotency, FULL_COUNT),
        6 if is(3, "FULL") && is(4, "COUNT") => {
            let count = usize::try_from(parse_i64(args.at(5))?).unwrap_or(FULL_COUNT);
            reply_full(reply, stream, idempotency, count);
        }
        _ => return Err(Error::subcommand_syntax("xinfo", args.at(1))),
    }
    Ok(())
}

/// Begins the reply with the fields that are the same with and without FULL. The caller must add
/// `more` fields. `idempotency` is `None` for a reply with the fields of Redis 7.2.
fn reply_counters(
    reply: &mut Reply,
    stream: &Stream,
    idempotency: Option<&Idempotency>,
    more: usize,
) {
    reply.map(7 + idempotency.map_or(0, |_| 6) + more);
    let counters = stream.counters();
    int_field(reply, "length", counters.length as i64);
    int_field(reply, "radix-tree-keys", stream.log().node_count() as i64);
    int_field(reply, "radix-tree-nodes", stream.log().radix_nodes() as i64);
    id_field(reply, "last-generated-id", counters.last_id);
    id_field(reply, "max-deleted-entry-id", counters.max_deleted_id);
    int_field(reply, "entries-added", counters.entries_added as i64);
    id_field(reply, "recorded-first-entry-id", counters.first_id);

    if let Some(state) = idempotency {
        int_field(reply, "idmp-duration", state.window().duration_s as i64);
        int_field(reply, "idmp-maxsize", state.window().size as i64);
        int_field(reply, "pids-tracked", state.producers().len() as i64);
        int_field(reply, "iids-tracked", state.records_len() as i64);
        int_field(reply, "iids-added", state.added as i64);
        int_field(reply, "iids-duplicates", state.duplicates as i64);
    }
}

/// Replies to XINFO STREAM without FULL.
fn reply_short(reply: &mut Reply, stream: &Stream, idempotency: Option<&Idempotency>) {
    reply_counters(reply, stream, idempotency, 3);
    int_field(reply, "groups", stream.groups_len() as i64);
    let first = stream.log().range(Id::MIN, Id::MAX).next();
    let last = stream.log().range_back(Id::MIN, Id::MAX).next();
    for (name, entry) in [("first-entry", first), ("last-entry", last)] {
        reply.bulk(name.as_bytes());
        match entry {
            Some(entry) => ids::reply_entry(reply, &entry),
            None => reply.null(),
        }
    }
}

/// Replies to XINFO STREAM FULL. `count` limits the entries, and the pending entries of each group
/// and consumer. 0 means all.
fn reply_full(reply: &mut Reply, stream: &Stream, idempotency: Option<&Idempotency>, count: usize) {
    reply_counters(reply, stream, idempotency, 2);
    reply.bulk(b"entries");
    ids::reply_entries(reply, stream.log().range(Id::MIN, Id::MAX), count);

    reply.bulk(b"groups");
    reply.array(stream.groups_len());
    for (name, group) in stream.groups() {
        reply.map(7 + usize::from(idempotency.is_some()));
        bytes_field(reply, "name", name);
        reply_progress(reply, group, stream.counters());
        int_field(reply, "pel-count", group.pending_len() as i64);
        if idempotency.is_some() {
            int_field(reply, "nacked-count", group.released_len() as i64);
        }
        reply_group_pending(reply, group, count);
        reply.bulk(b"consumers");
        reply.array(group.consumers_len());
        for consumer in group.consumers() {
            reply_consumer(reply, group, consumer, count);
        }
    }
}

/// Limits `len` to `count`, where a `count` of 0 means no limit.
fn at_most(count: usize, len: usize) -> usize {
    if count == 0 { len } else { count.min(len) }
}

fn reply_group_pending(reply: &mut Reply, group: &ConsumerGroup, count: usize) {
    reply.bulk(b"pending");
    let returned = at_most(count, group.pending_len());
    reply.array(returned);
    for (id, pending) in group.pending_from(Id::MIN).take(returned) {
        reply.array(4);
        ids::reply_id(reply, id);
        reply.bulk(group.owner(pending));
        reply.int(pending.delivery_time);
        reply.int(pending.delivery_count as i64);
    }
}

fn reply_consumer(reply: &mut Reply, group: &ConsumerGroup, consumer: &Consumer, count: usize) {
    reply.map(5);
    bytes_field(reply, "name", consumer.name());
    int_field(reply, "seen-time", consumer.seen_time);
    int_field(reply, "active-time", consumer.active_time);
    int_field(reply, "pel-count", consumer.pending_len() as i64);
    reply.bulk(b"pending");
    let returned = at_most(count, consumer.pending_len());
    reply.array(returned);
    for id in consumer.pending_from(Id::MIN).take(returned) {
        let pending = group.pending(id);
        reply.array(3);
        ids::reply_id(reply, id);
        reply.int(pending.map_or(0, |pending| pending.delivery_time));
        reply.int(pending.map_or(0, |pending| pending.delivery_count as i64));
    }
}

pub(crate) fn xinfo_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "XINFO",
        &[
            "CONSUMERS <key> <groupname>",
            "    Show consumers of <groupname>.",
            "GROUPS <key>",
            "    Show the stream consumer groups.",
            "STREAM <key> [FULL [COUNT <count>]",
            "    Show information about the stream.",
        ],
    );
    Ok(())
}
