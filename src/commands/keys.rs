//! Commands for keys of any type, such as DEL, RENAME and COPY. This file also declares the
//! commands of `expire`, `scan` and `object`.

pub(crate) mod bless;

use base::resp::cursor::parse_i32;
use base::resp::{Args, Error};
use engine::dispatch::declare::*;
use engine::dispatch::{Context, linked_keys};
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key, Lookup};
use storage::value::Record;

use super::expire::*;
use super::key_batches::for_each_key;
use super::object::*;
use super::scan::*;

// ---- DEL, EXISTS, TOUCH, TYPE

/// DEL key [key …]
pub(super) fn del(ctx: &mut Context<'_>) -> Result<(), Error> {
    let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_user_del);
    delete(ctx, free);
    Ok(())
}

/// UNLINK key [key …]
pub(super) fn unlink(ctx: &mut Context<'_>) -> Result<(), Error> {
    delete(ctx, FreeMode::Lazily);
    Ok(())
}

fn delete(ctx: &mut Context<'_>, free: FreeMode) {
    let mut deleted = 0;
    for_each_key(ctx, 1, |ctx, _, key| {
        let keyspace = &mut ctx.core.keyspace;
        let db = ctx.client.db;
        if keyspace.remove(db, key, free) {
            keyspace.report_change(db, key, (EventClass::GENERIC, "del"), 1);
            deleted += 1;
        }
    });
    ctx.client.reply.int(deleted);
}

/// EXISTS key [key …]
pub(super) fn exists(ctx: &mut Context<'_>) -> Result<(), Error> {
    count_found(ctx, Lookup::NOTOUCH);
    Ok(())
}

/// TOUCH key [key …]
pub(super) fn touch(ctx: &mut Context<'_>) -> Result<(), Error> {
    // TOUCH updates the access time even after CLIENT NO-TOUCH.
    ctx.core.keyspace.access.set_touching(true);
    count_found(ctx, Lookup::empty());
    Ok(())
}

/// Replies with the number of the command's keys that exist. A repeated key counts each time.
fn count_found(ctx: &mut Context<'_>, flags: Lookup) {
    let mut found = 0;
    for_each_key(ctx, 1, |ctx, _, key| {
        let record = ctx.core.keyspace.lookup_read_with(ctx.client.db, key, flags);
        found += i64::from(record.is_some());
    });
    ctx.client.reply.int(found);
}

/// TYPE key
pub(super) fn type_(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let found = ctx.core.keyspace.lookup_read_with(ctx.client.db, &key, Lookup::NOTOUCH);
    ctx.client.reply.simple(found.map_or("none", |record| record.kind().name()));
    Ok(())
}

// ---- RENAME, MOVE, COPY

/// RENAME key newkey
pub(super) fn rename(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (from, to) = rename_source(ctx)?;
    if from.bytes() != to.bytes() {
        // If a key with the new name has expired, this removes it and sends its `expired` event.
        ctx.core.keyspace.lookup_write(ctx.client.db, &to);
        move_value(ctx, &from, &to);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// RENAMENX key newkey
pub(super) fn renamenx(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (from, to) = rename_source(ctx)?;
    let taken =
        from.bytes() == to.bytes() || ctx.core.keyspace.lookup_write(ctx.client.db, &to).is_some();
    if !taken {
        move_value(ctx, &from, &to);
    }
    ctx.client.reply.int(i64::from(!taken));
    Ok(())
}

/// Returns the old key and the new key. Fails if the old key does not exist.
fn rename_source<'a>(ctx: &mut Context<'a>) -> Result<(Key<'a>, Key<'a>), Error> {
    let from = ctx.key(1);
    let to = ctx.key(2);
    let found = ctx.core.keyspace.lookup_write(ctx.client.db, &from).is_some();
    if !found && !replace_with_skipped(ctx, ctx.client.db, &to) {
        return Err(Error::NoSuchKey);
    }
    linked_keys::check_revived_by_copy(ctx, &from, ctx.client.db, &to)?;
    Ok((from, to))
}

/// Handles a missing source key that `skip-unsupported-keys` may have skipped. The command would
/// have overwritten `target`, so `target` is removed. Returns false if no key was skipped.
fn replace_with_skipped(ctx: &mut Context<'_>, db: usize, target: &Key<'_>) -> bool {
    let was_skipped = ctx.may_lack_skipped_keys();
    if was_skipped && ctx.core.keyspace.remove(db, target, FreeMode::Lazily) {
        ctx.core.keyspace.report_change(db, target, (EventClass::GENERIC, "del"), 1);
    }
    was_skipped
}

/// Renames a key within the client's database, and sends the keyspace events.
fn move_value(ctx: &mut Context<'_>, from: &Key<'_>, to: &Key<'_>) {
    let keyspace = &mut ctx.core.keyspace;
    let db = ctx.client.db;
    let old_type = keyspace.peek(db, to).map(Record::kind);
    let Some(new_type) = keyspace.move_key((db, from), (db, to)) else { return };
    linked_keys::follow_rename(keyspace, db, from, to);
    keyspace.notify(EventClass::GENERIC, "rename_from", db, from);
    keyspace.report_change(db, to, (EventClass::GENERIC, "rename_to"), 1);
    keyspace.notify_overwrite(db, to, old_type, new_type);
}

/// MOVE key db
pub(super) fn move_(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.is_in_plain_cluster() {
        return Err(Error::err("MOVE is not allowed in cluster mode"));
    }
    let key = ctx.key(1);
    let from = ctx.client.db;
    let to = parse_db(ctx, ctx.args.at(2))?;
    if from == to {
        return Err(Error::SameObject);
    }
    linked_keys::check_revived_by_copy(ctx, &key, to, &key)?;

    let keyspace = &mut ctx.core.keyspace;
    let movable =
        keyspace.lookup_write(from, &key).is_some() && keyspace.lookup_write(to, &key).is_none();
    if movable && keyspace.move_key((from, &key), (to, &key)).is_some() {
        keyspace.notify(EventClass::GENERIC, "move_from", from, &key);
        keyspace.report_change(to, &key, (EventClass::GENERIC, "move_to"), 1);
    }
    ctx.client.reply.int(i64::from(movable));
    Ok(())
}

/// Parses the destination database of MOVE or COPY. Fails if the key would change its slot, which
/// can happen in a cluster because all keys of an unsharded database share one slot.
fn parse_db(ctx: &mut Context<'_>, arg: &[u8]) -> Result<usize, Error> {
    let index = usize::try_from(parse_i32(arg)?).ok();
    let db = index.filter(|&db| db < ctx.databases()).ok_or(Error::DbIndexOutOfRange)?;
    let slot = |db| ctx.core.keyspace.slot_of_db(db);
    if slot(db) == slot(ctx.client.db) || ctx.converts_file() {
        return Ok(db);
    }

    let advice = "An unsharded database has a slot of its own. Copy the key with DUMP and RESTORE";
    Err(Error::Custom(format!("{}. {advice}", Error::CrossSlot).into()))
}

/// Returns the argument index of the value of COPY's last DB option.
fn copy_db(args: Args<'_>) -> Option<usize> {
    (4..args.len()).rfind(|&index| args.at(index - 1).eq_ignore_ascii_case(b"DB"))
}

/// COPY source destination [DB destination-db] [REPLACE]
pub(super) fn copy(ctx: &mut Context<'_>) -> Result<(), Error> {
    let from_db = ctx.client.db;
    let mut to_db = ctx.client.db;
    let mut replace = false;
    let mut options = ctx.cursor(3);
    while options.remaining() > 0 {
        if options.take_word("REPLACE") {
            replace = true;
        } else if options.take_word("DB") {
            to_db = parse_db(ctx, options.required()?)?;
        } else {
            return Err(Error::Syntax);
        }
    }

    let from = ctx.key(1);
    let to = ctx.key(2);
    let keyspace = &mut ctx.core.keyspace;
    if from_db == to_db && from.bytes() == to.bytes() {
        return Err(Error::SameObject);
    }

    let copied = keyspace.lookup_read(from_db, &from).is_some()
        && (keyspace.lookup_write(to_db, &to).is_none() || replace);
    if copied {
        let [new_bytes, old_bytes] = [keyspace.peek(from_db, &from), keyspace.peek(to_db, &to)]
            .map(|record| record.map_or(0, Record::heap_bytes));
        ctx.check_room(new_bytes.saturating_sub(old_bytes))?;
        linked_keys::check_revived_by_copy(ctx, &from, to_db, &to)?;
    }

    let keyspace = &mut ctx.core.keyspace;
    if copied && let Some(record) = keyspace.peek(from_db, &from) {
        let record = record.duplicate(to.bytes());
        let old_type = keyspace.peek(to_db, &to).map(Record::kind);
        let new_type = record.kind();
        keyspace.insert_record(from_db, to_db, &to, record);
        keyspace.report_change(to_db, &to, (EventClass::GENERIC, "copy_to"), 1);
        keyspace.notify_overwrite(to_db, &to, old_type, new_type);
    } else if replace {
        replace_with_skipped(ctx, to_db, &to);
    }
    ctx.client.reply.int(i64::from(copied));
    Ok(())
}

const OBJECT_SUBCOMMANDS: &[Command] = &[
    Command::new("object|encoding", 3, object_encoding)
        .summary("Returns the encoding of a value.")
        .syntax("key")
        .since("2.2.3", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(2, &[RO])])
        .tips(&["nondeterministic_output"]),
    Command::new("object|freq", 3, object_freq)
        .summary("Returns the access frequency of a key, which LFU eviction uses.")
        .syntax("key")
        .since("4.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(2, &[RO])])
        .tips(&["nondeterministic_output"]),
    Command::new("object|help", 2, object_help)
        .summary("Describes the subcommands.")
        .since("6.2.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[KEYSPACE]),
    Command::new("object|idletime", 3, object_idletime)
        .summary("Returns the number of seconds since the last access to a key.")
        .syntax("key")
        .since("2.2.3", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(2, &[RO])])
        .tips(&["nondeterministic_output"]),
    Command::new("object|refcount", 3, object_refcount)
        .summary("Returns the reference count of a value.")
        .syntax("key")
        .since("2.2.3", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(2, &[RO])])
        .tips(&["nondeterministic_output"]),
];

pub const COMMANDS: &[Command] = &[
    Command::new("copy", -3, copy)
        .summary("Copies a value to another key.")
        .syntax("source destination [DB destination-db] [REPLACE]")
        .since("6.2.0", Group::Generic)
        .complexity("O(N) for N elements of the value. O(1) for strings")
        .flags(&[WRITE, DENYOOM])
        .categories(&[KEYSPACE])
        .destination_db(copy_db)
        .keys(&[KeySpec::key(1, &[RO, ACCESS]), KeySpec::key(2, &[OW, UPDATE])]),
    Command::new("del", -2, del)
        .summary("Deletes keys.")
        .syntax("key...")
        .since("1.0.0", Group::Generic)
        .policy(Policy::Split(Merge::Sum))
        .complexity("O(N) for N keys and their elements")
        .flags(&[WRITE])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::range(1, -1, 1, &[RM, DELETE])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
    Command::new("exists", -2, exists)
        .summary("Counts the given keys that exist.")
        .syntax("key...")
        .since("1.0.0", Group::Generic)
        .policy(Policy::Split(Merge::Sum))
        .complexity("O(N) for N keys")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::range(1, -1, 1, &[RO])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
    Command::new("expire", -3, expire)
        .footprint(Footprint::Lifetime)
        .summary("Sets the expiry of a key, in seconds from now.")
        .syntax("key seconds [NX | XX | GT | LT]:condition@7.0.0")
        .since("1.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("expireat", -3, expireat)
        .footprint(Footprint::Deadline { unit_ms: 1000 })
        .summary("Sets the expiry of a key, as a Unix time in seconds.")
        .syntax("key unix-time-seconds [NX | XX | GT | LT]:condition@7.0.0")
        .since("1.2.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("expiretime", 2, expiretime)
        .summary("Returns the expiry of a key, as a Unix time in seconds.")
        .syntax("key")
        .since("7.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("keys", 2, keys)
        .summary("Lists all keys that match a pattern.")
        .syntax("pattern")
        .since("1.0.0", Group::Generic)
        .policy(Policy::AllSlots(Merge::Concatenate))
        .complexity("O(N) for N keys of the database")
        .flags(&[READONLY, READS_OTHER_KEYS])
        .categories(&[KEYSPACE, DANGEROUS])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"]),
    Command::new("move", 3, move_)
        .summary("Moves a key to another database.")
        .syntax("key db")
        .since("1.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .destination_db(|_| Some(2))
        .keys(&[KeySpec::key(1, &[RW, ACCESS, UPDATE])]),
    Command::container("object", OBJECT_SUBCOMMANDS)
        .summary("Container of commands that show how a value is stored.")
        .since("2.2.3", Group::Generic)
        .complexity("Depends on the subcommand"),
    Command::new("persist", 2, persist)
        .footprint(Footprint::Persistence)
        .summary("Removes the expiry of a key.")
        .syntax("key")
        .since("2.2.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("pexpire", -3, pexpire)
        .footprint(Footprint::Lifetime)
        .summary("Sets the expiry of a key, in milliseconds from now.")
        .syntax("key milliseconds [NX | XX | GT | LT]:condition@7.0.0")
        .since("2.6.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("pexpireat", -3, pexpireat)
        .footprint(Footprint::Deadline { unit_ms: 1 })
        .summary("Sets the expiry of a key, as a Unix time in milliseconds.")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT]:condition@7.0.0")
        .since("2.6.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("pexpiretime", 2, pexpiretime)
        .summary("Returns the expiry of a key, as a Unix time in milliseconds.")
        .syntax("key")
        .since("7.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("pttl", 2, pttl)
        .summary("Returns the remaining time to live of a key, in milliseconds.")
        .syntax("key")
        .since("2.6.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("randomkey", 1, randomkey)
        .summary("Returns a random key.")
        .since("1.0.0", Group::Generic)
        .policy(Policy::AllSlots(Merge::Random))
        .complexity("O(1)")
        .flags(&[READONLY, TOUCHES_ARBITRARY_KEYS])
        .categories(&[KEYSPACE])
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"]),
    Command::new("rename", 3, rename)
        .summary("Renames a key. Replaces an existing key with the new name.")
        .syntax("key newkey")
        .since("1.0.0", Group::Generic)
        .complexity("O(1), plus the time to free a replaced value")
        .flags(&[WRITE])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[OW, UPDATE])])
        .linked_keys(linked_keys::changed),
    Command::new("renamenx", 3, renamenx)
        .summary("Renames a key if no key has the new name.")
        .syntax("key newkey")
        .since("1.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RW, ACCESS, DELETE]), KeySpec::key(2, &[OW, INSERT])])
        .linked_keys(linked_keys::changed),
    Command::new("scan", -2, scan)
        .summary("Iterates over the keys of the database. Each call returns some of them.")
        .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type]@6.0.0")
        .since("2.8.0", Group::Generic)
        .policy(Policy::Scan { cursor_at: 1, default_count: DEFAULT_COUNT })
        .complexity("O(1) per call, O(N) for all N keys")
        .flags(&[READONLY, TOUCHES_ARBITRARY_KEYS])
        .categories(&[KEYSPACE])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Command::new("touch", -2, touch)
        .summary("Counts the given keys that exist, and updates their access time.")
        .syntax("key...")
        .since("3.2.1", Group::Generic)
        .policy(Policy::Split(Merge::Sum))
        .complexity("O(N) for N keys")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::range(1, -1, 1, &[RO])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
    Command::new("ttl", 2, ttl)
        .summary("Returns the remaining time to live of a key, in seconds.")
        .syntax("key")
        .since("1.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("type", 2, type_)
        .summary("Returns the type of the value at a key.")
        .syntax("key")
        .since("1.0.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[READONLY, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO])]),
    Command::new("unlink", -2, unlink)
        .summary("Deletes keys and frees their memory in the background.")
        .syntax("key...")
        .since("4.0.0", Group::Generic)
        .policy(Policy::Split(Merge::Sum))
        .complexity("O(N) for N keys. Their memory is freed in the background")
        .flags(&[WRITE, FAST])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::range(1, -1, 1, &[RM, DELETE])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"]),
];
