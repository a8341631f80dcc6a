//! Stream commands. This file contains the command table, shared code, and XRANGE, XLEN, XDEL and
//! similar commands. An empty stream keeps its key.

mod add;
mod claim;
mod delete;
mod groups;
mod idempotent;
mod ids;
mod info;
mod pending;
mod propagation;
mod quota;
mod read;
mod release;

use add::{xadd, xtrim};
use base::resp::Error;
use base::resp::cursor::parse_i64;
use base::text::error_text;
use claim::{xautoclaim, xclaim};
use delete::{xackdel, xdelex};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use groups::{
    xack, xgroup_create, xgroup_createconsumer, xgroup_delconsumer, xgroup_destroy, xgroup_help,
    xgroup_setid,
};
use idempotent::{xcfgset, xidmprecord};
use info::{xinfo_consumers, xinfo_groups, xinfo_help, xinfo_stream};
use pending::xpending;
use read::{read_keys, xread, xreadgroup};
use release::xnack;
use storage::keyspace::events::EventClass;
use storage::keyspace::{Key, RecordMut};
use storage::value::stream::Id;
use storage::value::{Record, Stream};

use super::typed;

// ---- shared by several commands

fn stream_of(record: &Record) -> Result<&Stream, Error> {
    typed::of_record(record)
}

#[inline]
fn stream_mut(record: RecordMut<'_>) -> Result<&mut Stream, Error> {
    typed::of_record_mut(record)
}

/// Returns the error of XGROUP and XINFO for a missing group of an existing key.
fn no_group(group: &[u8], key: &Key<'_>) -> Error {
    let group = error_text(group);
    let key = error_text(key.bytes());
    Error::Custom(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

/// Reports the key as changed, counts `count` changes, and sends the keyspace event.
#[inline]
fn changed(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>, count: u64) {
    ctx.core.keyspace.report_edit(ctx.client.db, key, Some((EventClass::STREAM, event)), count);
}

/// Like [`changed`], but does not make transactions that WATCH the key fail, as in Redis.
#[inline]
fn changed_quietly(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>, count: u64) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    keyspace.report_change(db, key, (EventClass::STREAM, event), count);
}

// ---- reading

/// XLEN key
fn xlen(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let found = ctx.core.keyspace.lookup_read(ctx.client.db, &key);
    let len = found.map_or(Ok(0), |record| stream_of(record).map(Stream::len))?;
    ctx.client.reply.int(len as i64);
    Ok(())
}

/// XRANGE key start end [COUNT count]
fn xrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = ids::parse_start(ctx.args.at(2))?;
    let end = ids::parse_end(ctx.args.at(3))?;
    reply_range(ctx, (start, end), false)
}

/// XREVRANGE key end start [COUNT count]
fn xrevrange(ctx: &mut Context<'_>) -> Result<(), Error> {
    let start = ids::parse_start(ctx.args.at(3))?;
    let end = ids::parse_end(ctx.args.at(2))?;
    reply_range(ctx, (start, end), true)
}

/// Runs XRANGE, or XREVRANGE if `reverse` is true. Both IDs are included.
fn reply_range(ctx: &mut Context<'_>, (start, end): (Id, Id), reverse: bool) -> Result<(), Error> {
    let mut options = ctx.cursor(4);
    let mut count = None;
    while options.remaining() > 0 {
        if options.remaining() < 2 || !options.take_word("COUNT") {
            return Err(Error::Syntax);
        }
        count = Some(options.required_i64()?.max(0) as usize);
    }

    let key = ctx.key(1);
    let reply = &mut ctx.client.reply;
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, &key) else {
        reply.array(0);
        return Ok(());
    };

    let log = stream_of(record)?.log();
    match count {
        Some(0) => reply.null_array(),
        _ if reverse => {
            ids::reply_entries(reply, log.range_back(start, end), count.unwrap_or(0));
        }
        _ => ids::reply_entries(reply, log.range(start, end), count.unwrap_or(0)),
    }
    Ok(())
}

// ---- changing

/// XDEL key id [id …]
fn xdel(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let Some(record) = ctx.core.keyspace.lookup_write(ctx.client.db, &key) else {
        ctx.client.reply.int(0);
        return Ok(());
    };
    let stream = stream_mut(record)?;
    let removed = stream.remove(&ids::parse_all(ctx.args.iter_from(2))?);
    if removed > 0 {
        changed(ctx, "xdel", &key, removed);
    }
    ctx.client.reply.int(removed as i64);
    Ok(())
}

/// The optional arguments of XSETID.
#[derive(Default)]
struct SetIdOptions {
    entries_added: Option<u64>,
    max_deleted: Option<Id>,
}

impl SetIdOptions {
    fn parse(ctx: &Context<'_>, last_id: Id) -> Result<Self, Error> {
        let mut settings = SetIdOptions::default();
        let mut options = ctx.cursor(3);
        while options.remaining() > 0 {
            let has_value = options.remaining() > 1;
            if has_value && options.take_word("ENTRIESADDED") {
                let added = u64::try_from(parse_i64(options.required()?)?)
                    .map_err(|_| Error::err("entries_added must be positive"))?;
                settings.entries_added = Some(added);
            } else if has_value && options.take_word("MAXDELETEDID") {
                let id = ids::parse_strict(options.required()?)?;
                if last_id < id {
                    return Err(Error::err(
                        "The ID specified in XSETID is smaller than the provided \
                         max_deleted_entry_id",
                    ));
                }
                settings.max_deleted = Some(id).filter(|&id| id != Id::MIN);
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(settings)
    }
}

/// XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
fn xsetid(ctx: &mut Context<'_>) -> Result<(), Error> {
    let id = ids::parse_strict(ctx.args.at(2))?;
    let SetIdOptions { entries_added, max_deleted } = SetIdOptions::parse(ctx, id)?;

    let key = ctx.key(1);
    let record = ctx.core.keyspace.lookup_write(ctx.client.db, &key).ok_or(Error::NoSuchKey)?;
    let stream = stream_mut(record)?;

    if id < stream.counters().max_deleted_id {
        return Err(Error::err(
            "The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.log().last_id().is_some_and(|last| id < last) {
        return Err(Error::err(
            "The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if entries_added.is_some_and(|added| stream.len() > added) {
        return Err(Error::err(
            "The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }

    stream.set_last_id(id, entries_added, max_deleted);
    ctx.client.reply.ok();
    changed_quietly(ctx, "xsetid", &key, 1);
    Ok(())
}

const XGROUP_SUBCOMMANDS: &[Command] = &[
    Command::new("xgroup|create", -5, xgroup_create)
        .summary("Creates a consumer group.")
        .syntax("key group <id | $:new-id>:id-selector [MKSTREAM] [ENTRIESREAD entries-read]")
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RW, INSERT])]),
    Command::new("xgroup|createconsumer", 5, xgroup_createconsumer)
        .summary("Creates a consumer in a group.")
        .syntax("key group consumer")
        .since("6.2.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RW, INSERT])]),
    Command::new("xgroup|delconsumer", 5, xgroup_delconsumer)
        .summary("Removes a consumer from a group, with its pending entries.")
        .syntax("key group consumer")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N pending entries of the consumer")
        .flags(&[WRITE])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RW, DELETE])]),
    Command::new("xgroup|destroy", 4, xgroup_destroy)
        .summary("Removes a consumer group.")
        .syntax("key group")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N pending entries of the group")
        .flags(&[WRITE])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RW, DELETE])]),
    Command::new("xgroup|help", 2, xgroup_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[STREAM]),
    Command::new("xgroup|setid", -5, xgroup_setid)
        .summary("Sets the last delivered id of a consumer group.")
        .syntax("key group <id | $:new-id>:id-selector [ENTRIESREAD entries-read:entriesread]")
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[WRITE])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RW, UPDATE])]),
];

const XINFO_SUBCOMMANDS: &[Command] = &[
    Command::new("xinfo|consumers", 4, xinfo_consumers)
        .summary("Describes the consumers of a group.")
        .syntax("key group")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N consumers")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("xinfo|groups", 3, xinfo_groups)
        .summary("Describes the consumer groups of a stream.")
        .syntax("key")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N groups")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RO, ACCESS])]),
    Command::new("xinfo|help", 2, xinfo_help)
        .summary("Describes the subcommands.")
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[STREAM]),
    Command::new("xinfo|stream", -3, xinfo_stream)
        .summary("Describes a stream.")
        .syntax("key [FULL [COUNT count]]:full-block")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N nodes of the stream. With FULL, also the returned entries")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(2, &[RO, ACCESS])]),
];

pub const COMMANDS: &[Command] = &[
    Command::new("xack", -4, xack)
        .summary("Acknowledges entries of a consumer group. They are then no longer pending.")
        .syntax("key group id...")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N ids")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("xackdel", -6, xackdel)
        .summary("Acknowledges entries of a consumer group, and removes them from the stream.")
        .syntax("key group [KEEPREF | DELREF | ACKED]:condition IDS <numids:integer id...>")
        .since("8.2.0", Group::Stream)
        .complexity("O(1) for each entry and group")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE, DELETE])]),
    Command::new("xadd", -5, xadd)
        .summary("Appends an entry to a stream. Creates the stream if the key is missing.")
        .syntax(
            "key [NOMKSTREAM]@6.2.0 [KEEPREF | DELREF | ACKED]:condition \
             [IDMPAUTO pid:string | IDMP <pid:string iid:string>]:idmp@8.6.0 \
             [<MAXLEN | MINID@6.2.0>:strategy [=:equal \
             | ~:approximately]:operator threshold [LIMIT count]@6.2.0]:trim <*:auto-id \
             | id>:id-selector <field value>...",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(1), plus O(N) for N trimmed entries")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE]).note("An update, because XADD can also trim.")])
        .tips(&["nondeterministic_output"]),
    Command::new("xautoclaim", -6, xautoclaim)
        .summary("Assigns entries that have been pending for too long to another consumer.")
        .syntax("key group consumer min-idle-time start:string [COUNT count] [JUSTID]")
        .since("6.2.0", Group::Stream)
        .complexity("O(1) for a constant COUNT")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .tips(&["nondeterministic_output"]),
    Command::new("xcfgset", -2, xcfgset)
        .summary("Sets how long and how many IDs of idempotent XADD a stream records.")
        .syntax("key [IDMP-DURATION idmp-duration:integer] [IDMP-MAXSIZE idmp-maxsize:integer]")
        .since("8.6.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("xclaim", -6, xclaim)
        .summary("Assigns pending entries to another consumer.")
        .syntax(
            "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] \
             [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(log(N)) for N pending entries of the group")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])])
        .tips(&["nondeterministic_output"]),
    Command::new("xdel", -3, xdel)
        .summary("Removes entries from a stream.")
        .syntax("key id...")
        .since("5.0.0", Group::Stream)
        .complexity("O(1) for each entry")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::new("xdelex", -5, xdelex)
        .summary("Removes entries from a stream, with regard to its consumer groups.")
        .syntax("key [KEEPREF | DELREF | ACKED]:condition IDS <numids:integer id...>")
        .since("8.2.0", Group::Stream)
        .complexity("O(1) for each entry and group")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, DELETE])]),
    Command::container("xgroup", XGROUP_SUBCOMMANDS)
        .summary("Container of commands about consumer groups.")
        .since("5.0.0", Group::Stream)
        .complexity("Depends on the subcommand"),
    Command::new("xidmprecord", 5, xidmprecord)
        .summary("Records the idempotent ID of an entry, for the append-only file.")
        .syntax("key pid:string iid:string stream-id:string")
        .since("8.6.2", Group::Stream)
        .complexity("O(log(N)) for N recorded IDs")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::container("xinfo", XINFO_SUBCOMMANDS)
        .summary("Container of commands that describe streams.")
        .since("5.0.0", Group::Stream)
        .complexity("Depends on the subcommand"),
    Command::new("xlen", 2, xlen)
        .summary("Returns the number of entries of a stream.")
        .syntax("key")
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("xnack", -7, xnack)
        .summary("Gives pending entries back to their group, for any consumer to claim.")
        .syntax(
            "key group <SILENT | FAIL | FATAL>:mode IDS <numids:integer id...> \
             [RETRYCOUNT count] [FORCE]",
        )
        .since("8.8.0", Group::Stream)
        .complexity("O(log(N)) for each entry, with N pending entries of the group")
        .flags(&[WRITE, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("xpending", -3, xpending)
        .summary("Describes the pending entries of a consumer group.")
        .syntax(
            "key group [[IDLE min-idle-time:integer]@6.2.0 start:string end:string count \
             [consumer]]:filters",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N returned entries. With IDLE O(M) for M checked entries")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("xrange", -4, xrange)
        .summary("Returns the entries of a stream between two ids.")
        .syntax("key start:string end:string [COUNT count]")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N returned entries")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("xread", -4, xread)
        .summary("Returns the entries of streams after the given ids. Can wait for new entries.")
        .syntax(
            "[COUNT count] [MAXCOUNT maxcount:integer]@8.10.0 \
             [MAXSIZE maxsize:integer]@8.10.0 [BLOCK milliseconds] STREAMS <key... id...>",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N returned entries")
        .flags(&[READONLY, BLOCKING])
        .categories(&[STREAM])
        .keys(&[KeySpec::all_after("STREAMS", 1, 2, &[RO, ACCESS])])
        .find_keys(read_keys),
    Command::new("xreadgroup", -7, xreadgroup)
        .summary("Returns entries of streams to a consumer of a group. Can wait for new entries.")
        .syntax(
            "GROUP <group consumer>:group-block [COUNT count] [MAXCOUNT maxcount:integer]@8.10.0 \
             [MAXSIZE maxsize:integer]@8.10.0 [BLOCK milliseconds] \
             [CLAIM min-idle-time:integer] [NOACK] STREAMS <key... id...>",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N returned entries")
        .flags(&[WRITE, BLOCKING, EDITS_READ_KEYS])
        .categories(&[STREAM])
        .keys(&[KeySpec::all_after("STREAMS", 4, 2, &[RO, ACCESS])])
        .find_keys(read_keys),
    Command::new("xrevrange", -4, xrevrange)
        .summary("Returns the entries of a stream between two ids, in reverse order.")
        .syntax("key end:string start:string [COUNT count]")
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N returned entries")
        .flags(&[READONLY])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("xsetid", -3, xsetid)
        .summary("Sets the last id of a stream, for replication.")
        .syntax(
            "key last-id [ENTRIESADDED entries-added]@7.0.0 [MAXDELETEDID max-deleted-id]@7.0.0",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(1)")
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("xtrim", -4, xtrim)
        .summary("Removes the oldest entries of a stream.")
        .syntax(
            "key <<MAXLEN | MINID@6.2.0>:strategy [=:equal | ~:approximately]:operator threshold \
             [LIMIT count]@6.2.0 [KEEPREF | DELREF | ACKED]:condition>:trim",
        )
        .since("5.0.0", Group::Stream)
        .complexity("O(N) for N removed entries")
        .flags(&[WRITE])
        .categories(&[STREAM])
        .keys(&[KeySpec::key(1, &[RW, DELETE])])
        .tips(&["nondeterministic_output"]),
];
