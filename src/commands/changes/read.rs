//! CHANGES READ and CHANGES ITEMS.

use base::limits::SLOTS;
use base::resp::{Cursor, Error};
use change_feed::command::{self, OutputOptions, ReadRequest};
use change_feed::wire::{FeedCursor, FeedItem, FeedItemKind};
use config::{Directive, Flags};
use consensus::slot_map::{SlotSpan, Slots};
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use persistence::migration::libraries;

use super::{SINCE, may_run};

/// The pattern travels to all owners in each poll, and is matched against every changed key.
const PATTERN_BYTES_MAX: usize = 1024;

/// CHANGES READ cursor [BLOCK ms] [COUNT n] [SLOTS first last] [DB n] [MATCH pattern] [KEYSONLY]
/// [RESYNC] [PACKED]
fn changes_read(ctx: &mut Context<'_>) -> Result<(), Error> {
    command::run(ctx, parse_read)
}

fn parse_read(ctx: &Context<'_>) -> Result<ReadRequest, Error> {
    let mut request = ReadRequest {
        cursor: parse_cursor(ctx.args.at(2))?,
        starts_now: ctx.args.at(2) == b"$",
        block: None,
        count: None,
        resync: false,
        output: OutputOptions::default(),
    };
    let output = &mut request.output;
    let mut slots = None;

    let mut args = ctx.cursor(3);
    while args.remaining() > 0 {
        if args.take_word("BLOCK") {
            request.block = Some(ctx.parse_timeout_ms(args.required()?)?);
        } else if args.take_word("COUNT") {
            let count = usize::try_from(args.required_i64()?).ok().filter(|&count| count > 0);
            request.count = Some(count.ok_or_else(|| Error::err("COUNT must be positive"))?);
        } else if args.take_word("SLOTS") {
            slots = Some(parse_slots(&mut args)?);
        } else if args.take_word("DB") {
            let databases = ctx.core.keyspace.databases();
            let db = usize::try_from(args.required_i64()?).ok().filter(|&db| db < databases);
            output.db = Some(db.ok_or(Error::DbIndexOutOfRange)?);
        } else if args.take_word("MATCH") {
            output.pattern = parse_pattern(args.required()?)?;
        } else if args.take_word("KEYSONLY") {
            output.is_keys_only = true;
        } else if args.take_word("RESYNC") {
            request.resync = true;
        } else if args.take_word("PACKED") {
            output.is_packed = true;
        } else {
            return Err(Error::Syntax);
        }
    }

    let has_filter = output.db.is_some() || output.pattern.is_some() || output.is_keys_only;
    if output.is_packed && has_filter {
        return Err(Error::err("PACKED cannot be combined with DB, MATCH or KEYSONLY"));
    }

    if let Some(slots) = slots {
        // Ignoring the missing slots would be a silent gap.
        if !request.cursor.0.complement().within(&slots).is_empty() {
            return Err(Error::err("The cursor does not cover all of these slots"));
        }
        request.cursor.0 = request.cursor.0.within(&slots);
    }
    Ok(request)
}

fn parse_cursor(text: &[u8]) -> Result<FeedCursor, Error> {
    match text {
        b"$" | b"0" => Ok(FeedCursor::start(&Slots::all())),
        _ => FeedCursor::parse(text).ok_or_else(|| {
            Error::err("Invalid cursor. Use $ to start now, or 0 to start with a snapshot")
        }),
    }
}

fn parse_slots(args: &mut Cursor<'_>) -> Result<Slots, Error> {
    let first = u16::try_from(args.required_i64()?).ok();
    let last = u16::try_from(args.required_i64()?).ok();
    match first.zip(last).and_then(|(first, last)| SlotSpan::new(first, last)) {
        Some(span) => Ok(span.into()),
        None => Err(Error::err(format_args!("SLOTS needs a range within 0 to {}", SLOTS - 1))),
    }
}

fn parse_pattern(pattern: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Error::err(format_args!("A pattern has at most {PATTERN_BYTES_MAX} bytes")));
    }
    // As in SCAN, a single star also matches the empty key.
    Ok(if pattern == b"*" { None } else { Some(pattern.to_vec()) })
}

/// CHANGES ITEMS
fn changes_items(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Libraries and index definitions are part of the data, as they are in a snapshot.
    command::check_reads_all_keys(ctx)?;
    check_items_are_current(ctx)?;

    let mut items = Vec::new();
    let mut add = |kind, name: &[u8], value: &[u8]| {
        items.push(FeedItem { kind, name: name.to_vec(), value: value.to_vec() });
    };

    if may_run(ctx, "acl|list") {
        for user in ctx.core.acl.iter() {
            add(FeedItemKind::User, &user.name, user.rules());
        }
    }
    if may_run(ctx, "config|get") {
        for directive in config::all_directives().filter(|directive| is_portable(directive)) {
            let value = directive.get(&ctx.core.config);
            add(FeedItemKind::Directive, directive.name.as_bytes(), &value);
        }
    }
    for (name, code) in libraries::texts_of(&ctx.core.scripts) {
        add(FeedItemKind::Function, &name, &code);
    }
    for definition in ctx.core.indexes().iter().flat_map(|index| index.definitions()) {
        add(FeedItemKind::Index, &definition.name, &definition.text);
    }

    let reply = &mut ctx.client.reply;
    reply.array(items.len());
    for item in items {
        reply.array(3);
        reply.bulk(item.kind.name().as_bytes());
        reply.bulk(&item.name);
        reply.bulk_owned(item.value);
    }
    Ok(())
}

/// Fails on a node that may not have received the items yet, because a follower deletes those that
/// are missing from the reply.
fn check_items_are_current(ctx: &Context<'_>) -> Result<(), Error> {
    let lacks_items = ctx.core.cluster.as_deref().is_some_and(|cluster| {
        !cluster.routing().has_assigned_slots()
            || cluster.peers().has_left_cluster()
            || cluster.shared().is_behind(cluster.nodes())
    });
    let awaits_first_sync = ctx.core.is_replica() && !ctx.core.log.has_backlog();
    if lacks_items || awaits_first_sync {
        return Err(Error::Custom("TRYAGAIN This node has not received the items yet".into()));
    }
    Ok(())
}

/// Whether another deployment can use the value of a directive. That excludes addresses, paths and
/// passwords, and what depends on the number and the size of the nodes.
fn is_portable(directive: &Directive) -> bool {
    let depends_on_nodes = directive.name.starts_with("cluster-")
        || directive.name.starts_with("min-replicas-")
        || matches!(directive.name, "maxmemory" | "change-feed-size" | "masteruser");
    directive.flags.contains(Flags::SHARABLE)
        && !directive.flags.contains(Flags::SENSITIVE)
        && !depends_on_nodes
}

pub const READ: Command = Command::new("changes|read", -3, changes_read)
    .summary("Returns the changes that follow a cursor, from all shards.")
    .syntax(
        "cursor:string [BLOCK milliseconds] [COUNT count] [SLOTS <first:integer last:integer>] \
         [DB db:integer] [MATCH pattern] [KEYSONLY] [RESYNC] [PACKED]",
    )
    .since(SINCE, Group::Server)
    .complexity("O(N) where N is the size of the changes, including those that are filtered out")
    .flags(&[ADMIN, NOSCRIPT, BLOCKING, LOADING, STALE, NO_MULTI]);

/// The handler checks the permissions of CHANGES READ, so that users need no rule for this one.
pub const FETCH: Command = Command::new("changes|fetch", 3, command::serve_fetch)
    .summary("Returns the changes of one shard to the node that runs CHANGES READ.")
    .syntax("request")
    .since(SINCE, Group::Server)
    .policy(Policy::Refused)
    .complexity("O(N) where N is the size of the changes")
    .flags(&[ADMIN, NOSCRIPT, LOADING, STALE, NO_AUTH, NO_MULTI])
    .internal();

pub const ITEMS: Command = Command::new("changes|items", 2, changes_items)
    .summary("Returns the users, directives, function libraries and index definitions.")
    .since(SINCE, Group::Server)
    .complexity("O(N) where N is the size of the items")
    .flags(&[ADMIN, NOSCRIPT]);
