//! DUMP and RESTORE: convert values to portable bytes and back. The format is in `rdb`.
//!
//! Redis and Valkey are called the two *families* here. Their newer RDB versions are incompatible,
//! so a payload in such a version is converted before it is propagated to replicas.

use base::limits::SHARED_STRING_BYTES_MIN;
use base::resp::cursor::parse_i64;
use base::resp::{Cursor, Error, OwnedArgs};
use cluster::Fence;
use config::SanitizeDumpPayload;
use engine::core::value_limits;
use engine::dispatch::declare::*;
use engine::dispatch::{Context, linked_keys};
use persistence::snapshot::file_dialect;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key};
use storage::rdb::commands::bless_command;
use storage::rdb::dump::{self, BadFooter, PayloadChecksum};
use storage::rdb::{
    CorruptData, RdbDialect, ReadLimits, UnsupportedData, WriteOptions, reason, unsupported, value,
};
use storage::value::{NewValue, Value, ValueRef};

use super::expire::{is_past, removal};
use super::keys::bless::NO_EVICT;
use super::strings::string_bytes_max;

/// The number of bytes that a payload adds to a short value.
const OVERHEAD_BYTES: usize = 16;

/// DUMP key
pub(super) fn dump(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = WriteOptions { compress: ctx.core.config.rdbcompression };
    // Sharing a string with the reply avoids a copy, but splits the payload into three chunks.
    // Scripts get a copy, because `redis.call` cannot join chunks into one Lua string.
    let shares = !ctx.is_in_script();
    let key = ctx.key(1);
    let dialect = file_dialect(&ctx.core.config);
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, &key) else {
        ctx.client.reply.null();
        return Ok(());
    };

    if shares
        && let ValueRef::String(text) = record.value()
        && text.len() >= SHARED_STRING_BYTES_MIN
    {
        let (before, after) = dump::around_string(text, options);
        if after.is_empty() {
            ctx.client.reply.bulk_owned(before);
        } else if let Some(blob) = ctx.core.keyspace.share_string(ctx.client.db, &key) {
            ctx.client.reply.bulk_with_blob(&before, &blob, &after);
        }
        return Ok(());
    }

    let mut payload = Vec::with_capacity(record.heap_bytes() + OVERHEAD_BYTES);
    dump::write(&mut payload, record.value(), options, dialect);
    ctx.client.reply.bulk_owned(payload);
    Ok(())
}

/// The access time or frequency of a restored value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Accesses {
    #[default]
    Unspecified,
    /// IDLETIME: seconds since the last access.
    IdleSeconds(u64),
    /// FREQ: the LFU counter.
    Frequency(u8),
}

/// The options of RESTORE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Options {
    /// REPLACE: an existing key is replaced.
    replace: bool,
    /// ABSTTL: the expiry is an absolute time.
    absolute: bool,
    accesses: Accesses,
    /// NO-EVICT: blesses the key in the same step, so that it cannot be evicted in between. Only
    /// redis-rust has this option, for MIGRATE and for restoring a backup.
    blesses: bool,
    /// FENCE batch epoch: sent only by the MIGRATE of redis-rust, with RESTORE-ASKING. It
    /// identifies that MIGRATE, so that a request that arrives after its rollback can be refused.
    fence: Option<Fence>,
}

impl Options {
    fn parse(mut cursor: Cursor<'_>) -> Result<Self, Error> {
        let mut options = Options::default();
        while cursor.remaining() > 0 {
            let accesses = options.accesses;
            if cursor.take_word("REPLACE") {
                options.replace = true;
            } else if cursor.take_word("ABSTTL") {
                options.absolute = true;
            } else if cursor.take_word(NO_EVICT) {
                options.blesses = true;
            } else if !matches!(accesses, Accesses::Frequency(_)) && cursor.take_word("IDLETIME") {
                let seconds = u64::try_from(cursor.required_i64()?)
                    .map_err(|_| Error::err("Invalid IDLETIME value, must be >= 0"))?;
                options.accesses = Accesses::IdleSeconds(seconds);
            } else if !matches!(accesses, Accesses::IdleSeconds(_)) && cursor.take_word("FREQ") {
                let frequency = u8::try_from(cursor.required_i64()?)
                    .map_err(|_| Error::err("Invalid FREQ value, must be >= 0 and <= 255"))?;
                options.accesses = Accesses::Frequency(frequency);
            } else if cursor.remaining() == 3 && cursor.take_word("FENCE") {
                let batch = cursor.required_i64()? as u64;
                let epoch = cursor.required_i64()? as u64;
                options.fence = Some(Fence { batch, epoch });
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }
}

/// RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(super) fn restore(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = Options::parse(ctx.cursor(4))?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    if options.blesses {
        let bless = OwnedArgs::from_parts(bless_command(key.bytes(), true).into_iter());
        ctx.check_may_run("bless|set", bless.args())?;
    }
    if let Some(fence) = options.fence {
        check_fence(ctx, fence)?;
    }
    if !options.replace && ctx.core.keyspace.lookup_write(db, &key).is_some() {
        return Err(Error::Custom("BUSYKEY Target key name already exists.".into()));
    }

    let expire_at = parse_expiry(ctx, options.absolute)?;
    let config = &ctx.core.config;
    let sanitizes = config.sanitize_dump_payload != SanitizeDumpPayload::No;
    // Whether a packed set may repeat a member, as Redis allows without `sanitize-dump-payload`. A
    // payload from the primary or the AOF was already accepted, perhaps with that configuration.
    let repeats = !sanitizes || ctx.client.replays();
    let mut limits = value_limits::of_reading(ctx.core, string_bytes_max(ctx), repeats);
    limits.any_version |= ctx.client.replays();
    limits.expanded_bytes_max = string_bytes_max(ctx).min(ctx.room_bytes());
    let (body, limits) = dump::open(ctx.args.at(3), checksum_rule(ctx), limits)
        .map_err(|BadFooter| Error::err("DUMP payload version or checksum are wrong"))?;

    let mut scratch = Vec::new();
    let type_byte = body.first().copied();
    let mut source = body;
    let value = match value::read(&mut source, &mut scratch, limits) {
        Ok(value) => value,
        Err(corrupt) => return refuse_or_skip(ctx, body, corrupt, limits),
    };
    if let NewValue::Owned(Value::Extension(value)) = &value {
        linked_keys::check_revived(ctx, db, &key, ValueRef::Extension(&**value))?;
    }

    if sanitizes {
        let looked_at = reason::packed_encodings(&value, type_byte.unwrap_or(0));
        ctx.core.stats.dump_payload_sanitizations += looked_at;
    }

    let old = ctx.core.keyspace.peek(db, &key);
    let old_type = old.map(|record| record.kind());
    let is_blessed = options.blesses || old.is_some_and(|record| record.is_blessed());
    let new_type = value.kind();
    let deleted = options.replace && {
        let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
        ctx.core.keyspace.remove(db, &key, free)
    };

    if expire_at.is_some_and(|at| is_past(ctx, at)) {
        if deleted {
            changed(ctx, "del", &key);
            let free = FreeMode::lazily_if(ctx.core.config.lazyfree_lazy_server_del);
            ctx.propagate(&[removal(free), key.bytes()]);
        }
    } else {
        ctx.core.keyspace.insert(db, &key, value, expire_at);
        if is_blessed {
            ctx.core.keyspace.set_blessed(db, &key, true);
        }
        match options.accesses {
            Accesses::Unspecified => {}
            Accesses::IdleSeconds(seconds) => ctx.core.keyspace.set_idle(db, &key, seconds),
            Accesses::Frequency(count) => ctx.core.keyspace.set_frequency(db, &key, count),
        }
        changed(ctx, "restore", &key);
        ctx.core.keyspace.notify_overwrite(db, &key, old_type, new_type);
        let computed_expiry = if options.absolute { None } else { expire_at };
        propagate_restore(ctx, computed_expiry, options);
    }

    ctx.client.reply.ok();
    Ok(())
}

/// Returns whether to verify the payload's checksum. Redis 8 propagates the keys of an atomic slot
/// migration with a zero checksum, so such payloads are not verified on replay.
fn checksum_rule(ctx: &Context<'_>) -> PayloadChecksum {
    if ctx.client.replays() && ctx.args.at(3).ends_with(&[0; size_of::<u64>()]) {
        PayloadChecksum::Ignored
    } else {
        ctx.core.debug.payload_checksum
    }
}

/// Handles a payload whose value cannot be read. A client always gets an error for a type that is
/// not supported, because MIGRATE removes the key from its source after OK.
///
/// In a command from the primary or the AOF, such a key is skipped if `skip-unsupported-keys`
/// allows it. Any old value of the key is then removed.
#[cold]
fn refuse_or_skip(
    ctx: &mut Context<'_>,
    body: &[u8],
    corrupt: CorruptData,
    limits: ReadLimits,
) -> Result<(), Error> {
    let Some(type_name) = unsupported::type_of(body, limits) else {
        let message = reason::reason(corrupt, body.first().copied());
        log::debug!("Internal error in RDB reading -> {message}");
        return Err(match corrupt {
            CorruptData::Expansion => Error::err(
                "Bad data format: as a string, the bitmap exceeds proto-max-bulk-len or maxmemory",
            ),
            CorruptData::Type(byte) if dump::is_of_one_family(ctx.args.at(3)) => {
                Error::err(format_args!("Bad data format: unknown RDB type {byte}"))
            }
            _ => Error::err("Bad data format"),
        });
    };

    let key = ctx.key(1);
    let db = ctx.client.db;
    let found = UnsupportedData::key(db as u64, key.bytes(), type_name);
    if !ctx.client.must_obey() {
        return Err(Error::err(format_args!("Bad data format: {found} is not supported")));
    }

    let skipped = ctx.core.snapshots.skipped().skip(found, &ctx.core.config);
    skipped.map_err(|found| Error::err(found.refusal()))?;
    if ctx.core.keyspace.remove(db, &key, FreeMode::Lazily) {
        changed(ctx, "del", &key);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// Fails if the MIGRATE that sent this request was rolled back, or belongs to another term (the
/// reign of one primary). FENCE is a syntax error except in RESTORE-ASKING on a cluster node.
fn check_fence(ctx: &Context<'_>, fence: Fence) -> Result<(), Error> {
    let has_fences = ctx.core.config.cluster_enabled && ctx.command.flags.contains(ASKING);
    if !has_fences {
        return Err(Error::Syntax);
    }
    let Some(cluster) = &ctx.core.cluster else { return Err(Error::Syntax) };
    if !cluster.in_flight().admits(fence, cluster.role(), cluster.leaders(), cluster.nodes()) {
        return Err(Error::Custom(
            "TRYAGAIN This MIGRATE belongs to another term, or was rolled back".into(),
        ));
    }
    Ok(())
}

/// Propagates RESTORE with an absolute expiry instead of a TTL, without our own options, and with
/// a payload that both Redis and Valkey replicas can read if possible.
fn propagate_restore(ctx: &mut Context<'_>, expire_at: Option<i64>, options: Options) {
    let has_fence = options.fence.is_some();
    let is_of_one_family =
        ctx.propagates() && !ctx.client.must_obey() && dump::is_of_one_family(ctx.args.at(3));
    if expire_at.is_none() && !has_fence && !options.blesses && !is_of_one_family {
        return;
    }

    let (payload, expiries) = is_of_one_family.then(|| for_both_families(ctx)).flatten().unzip();
    let request = ctx.args;
    let mut digits = itoa::Buffer::new();
    let mut args: Vec<&[u8]> = request.iter_from(0).collect();
    // `FENCE batch epoch` are always the last three arguments.
    args.truncate(args.len() - if has_fence { 3 } else { 0 });
    let words = args.split_off(4);
    args.extend(words.into_iter().filter(|word| !word.eq_ignore_ascii_case(NO_EVICT.as_bytes())));
    if let Some(payload) = &payload {
        args[3] = payload;
    }
    if let Some(at) = expire_at {
        args[2] = digits.format(at).as_bytes();
        args.push(b"ABSTTL");
    }
    ctx.propagate(&args);
    if options.blesses {
        ctx.propagate(&bless_command(request.at(1), true));
    }

    for (field, at_ms) in expiries.into_iter().flatten() {
        let at = at_ms.to_string();
        ctx.propagate(&[b"HPEXPIREAT", request.at(1), at.as_bytes(), b"FIELDS", b"1", &field]);
    }
}

/// Fields of a hash, each with its expiry.
type Expiries = Vec<(Vec<u8>, i64)>;

/// Serializes the restored key in the lowest possible RDB version. Redis and Valkey have no common
/// format for the expiries of hash fields, so these are returned separately.
fn for_both_families(ctx: &Context<'_>) -> Option<(Vec<u8>, Expiries)> {
    let options = WriteOptions { compress: ctx.core.config.rdbcompression };
    let key = ctx.core.keyspace.key(ctx.args.at(1));
    let mut payload = Vec::new();
    let mut expiries = Vec::new();
    match ctx.core.keyspace.peek(ctx.client.db, &key)?.value() {
        ValueRef::Hash(hash) if hash.next_expiry().is_some() => {
            dump::write_fields(&mut payload, hash, options);
            expiries
                .extend(hash.entries().filter_map(|(field, _, at)| Some((field.to_vec(), at?))));
        }
        value => dump::write(&mut payload, value, options, RdbDialect::Redis),
    }
    Some((payload, expiries))
}

/// RESTORE-ASKING key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
pub(super) fn restore_asking(ctx: &mut Context<'_>) -> Result<(), Error> {
    restore(ctx)
}

/// Parses the TTL or the absolute time in the second argument. Returns the expiry in milliseconds
/// since the epoch, or `None` for 0, which means no expiry.
fn parse_expiry(ctx: &Context<'_>, absolute: bool) -> Result<Option<i64>, Error> {
    let ttl = parse_i64(ctx.args.at(2))?;
    if ttl < 0 {
        return Err(Error::err("Invalid TTL value, must be >= 0"));
    }
    let origin = if absolute { 0 } else { ctx.unix_ms() as i64 };
    Ok((ttl > 0).then(|| origin.saturating_add(ttl)))
}

fn changed(ctx: &mut Context<'_>, event: &'static str, key: &Key<'_>) {
    ctx.core.keyspace.report_change(ctx.client.db, key, (EventClass::GENERIC, event), 1);
}

pub const COMMANDS: &[Command] = &[
    Command::new("dump", 2, dump)
        .summary("Returns the value at a key in the format of RESTORE.")
        .syntax("key")
        .since("2.6.0", Group::Generic)
        .complexity("O(N) for N bytes of the value")
        .flags(&[READONLY])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .tips(&["nondeterministic_output"]),
    Command::new("restore", -4, restore)
        .summary("Creates a key from a value that DUMP returned.")
        .syntax(
            "key ttl serialized-value [REPLACE]@3.0.0 [ABSTTL]@5.0.0 [IDLETIME seconds]@5.0.0 \
             [FREQ frequency]@5.0.0",
        )
        .since("2.6.0", Group::Generic)
        .complexity("O(N) for N bytes of the value")
        .flags(&[WRITE, DENYOOM])
        .categories(&[KEYSPACE, DANGEROUS])
        .keys(&[KeySpec::key(1, &[OW, UPDATE])]),
    Command::new("restore-asking", -4, restore_asking)
        .summary("Does the same as RESTORE, for a slot that this node is importing.")
        .syntax(
            "key ttl serialized-value [REPLACE]@3.0.0 [ABSTTL]@5.0.0 [IDLETIME seconds]@5.0.0 \
             [FREQ frequency]@5.0.0",
        )
        .since("3.0.0", Group::Server)
        .complexity("O(N) for N bytes of the value")
        .flags(&[WRITE, DENYOOM, ASKING])
        .categories(&[KEYSPACE, DANGEROUS])
        .keys(&[KeySpec::key(1, &[OW, UPDATE])])
        .internal(),
];

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;

    fn parsed(words: &str) -> Result<Options, String> {
        let args = OwnedArgs::from_parts(words.split(' ').map(str::as_bytes));
        Options::parse(Cursor::new(args.args(), 0)).map_err(|error| error.to_string())
    }

    #[test]
    fn options_are_parsed() {
        let idle = |seconds| Accesses::IdleSeconds(seconds);
        assert_eq!(parsed("replace"), Ok(Options { replace: true, ..Options::default() }));
        assert_eq!(parsed("ABSTTL"), Ok(Options { absolute: true, ..Options::default() }));
        assert_eq!(
            parsed("IDLETIME 1 replace idletime 2"),
            Ok(Options { replace: true, accesses: idle(2), ..Options::default() })
        );
        assert_eq!(parsed("freq 255").unwrap().accesses, Accesses::Frequency(255));
        for words in ["x", "freq", "idletime", "freq 1 idletime 1", "idletime 1 freq 1"] {
            assert_eq!(parsed(words), Err("ERR syntax error".into()), "{words}");
        }
        let message = "ERR value is not an integer or out of range".to_string();
        assert_eq!(parsed("freq x"), Err(message.clone()));
        assert_eq!(parsed("idletime 99999999999999999999"), Err(message));
        let message = "ERR Invalid IDLETIME value, must be >= 0".to_string();
        assert_eq!(parsed("idletime -1 x"), Err(message));
        let message = "ERR Invalid FREQ value, must be >= 0 and <= 255".to_string();
        assert_eq!(parsed("freq 256"), Err(message.clone()));
        assert_eq!(parsed("freq -1"), Err(message));
    }
}
