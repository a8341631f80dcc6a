//! Idempotent XADD: the options IDMP and IDMPAUTO, XCFGSET and XIDMPRECORD.
//!
//! For each producer, a stream keeps *records* that map the idempotent IDs of recent messages to
//! the IDs of their entries, so that XADD can recognize a repeated message. The *window* limits the
//! age and the number of these records.

use base::resp::{Cursor, Error};
use engine::core::value_limits::idempotency_window;
use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::value::Value;
use storage::value::stream::{Id, IdempotencyWindow, MessageKey};

use super::{ids, stream_mut, stream_of};

/// XIDMPRECORD may name an entry that is older than the window. Redis keeps such a record for up
/// to this time.
const OLD_RECORD_MS: u64 = 1000;

/// The option IDMP or IDMPAUTO.
#[derive(Clone, Copy)]
pub(super) struct IdempotentOption<'a> {
    pub(super) producer: &'a [u8],
    /// `None` for IDMPAUTO, which derives the ID from the content of the message.
    pub(super) idempotent_id: Option<&'a [u8]>,
}

impl<'a> IdempotentOption<'a> {
    /// Parses the option into `found`. Returns false if the next argument is not this option.
    pub(super) fn take(cursor: &mut Cursor<'a>, found: &mut Option<Self>) -> Result<bool, Error> {
        let (name, producer, idempotent_id) = if cursor.remaining() > 2 && cursor.take_word("IDMP")
        {
            ("IDMP", cursor.required()?, Some(cursor.required()?))
        } else if cursor.remaining() > 1 && cursor.take_word("IDMPAUTO") {
            ("IDMPAUTO", cursor.required()?, None)
        } else {
            return Ok(false);
        };

        let empty =
            |what| Error::err(format_args!("syntax error, {name} requires a non-empty {what} ID"));
        if found.replace(IdempotentOption { producer, idempotent_id }).is_some() {
            Err(Error::err("syntax error, IDMP/IDMPAUTO specified multiple times"))
        } else if producer.is_empty() {
            Err(empty("producer"))
        } else if idempotent_id.is_some_and(<[u8]>::is_empty) {
            Err(empty("idempotent"))
        } else {
            Ok(true)
        }
    }
}

/// Propagates a repeated message, so that replicas count it. The command has the ID of the first
/// message. A replica that has lost the record refuses this ID, and so adds no entry.
pub(super) fn propagate_duplicate(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    MessageKey { producer, idempotent_id }: MessageKey<'_>,
    id: Id,
) {
    ctx.propagate(&[b"XADD", key.bytes(), b"IDMP", producer, idempotent_id, &id.text(), b"", b""]);
}

/// Parses the options of XCFGSET. A missing option keeps its value from `window`.
fn parse_window(
    mut cursor: Cursor<'_>,
    window: IdempotencyWindow,
) -> Result<IdempotencyWindow, Error> {
    let mut duration_s = None;
    let mut size = None;
    while cursor.remaining() > 0 {
        let has_value = cursor.remaining() > 1;
        let (name, value, max, unit) = if has_value && cursor.take_word("IDMP-DURATION") {
            ("IDMP-DURATION", &mut duration_s, IdempotencyWindow::DURATION_S_MAX, "seconds")
        } else if has_value && cursor.take_word("IDMP-MAXSIZE") {
            ("IDMP-MAXSIZE", &mut size, IdempotencyWindow::SIZE_MAX, "entries")
        } else {
            return Err(Error::Syntax);
        };
        if value.is_some() {
            return Err(Error::err(format_args!("{name} specified multiple times")));
        }
        *value = u64::try_from(cursor.required_i64()?).ok().filter(|n| (1..=max).contains(n));
        if value.is_none() {
            return Err(Error::err(format_args!("{name} must be between 1 and {max} {unit}")));
        }
    }

    if duration_s.is_none() && size.is_none() {
        return Err(Error::err("At least one parameter must be specified"));
    }
    Ok(IdempotencyWindow {
        duration_s: duration_s.unwrap_or(window.duration_s),
        size: size.unwrap_or(window.size),
    })
}

/// XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]
pub(crate) fn xcfgset(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let options = ctx.cursor(2);
    let configured = idempotency_window(ctx.core);
    let keyspace = &mut ctx.core.keyspace;
    let stream = stream_mut(keyspace.lookup_write(db, &key).ok_or(Error::NoSuchKey)?)?;
    let before = stream.window(configured);
    let window = parse_window(options, before)?;
    ctx.client.reply.ok();
    if window == before {
        return Ok(());
    }

    let old_records = stream.set_window(window, configured);
    keyspace.discard(Value::Stream(Box::new(old_records)));
    keyspace.reindex(db, &key);
    keyspace.dirty += 1;

    // A replica may be configured with other defaults, so both values are propagated.
    let duration = window.duration_s.to_string();
    let size = window.size.to_string();
    let duration = duration.as_bytes();
    let size = size.as_bytes();
    ctx.propagate(&[b"XCFGSET", key.bytes(), b"IDMP-DURATION", duration, b"IDMP-MAXSIZE", size]);
    Ok(())
}

/// XIDMPRECORD key producer idempotent-id id
pub(crate) fn xidmprecord(ctx: &mut Context<'_>) -> Result<(), Error> {
    let message = MessageKey { producer: ctx.args.at(2), idempotent_id: ctx.args.at(3) };
    let id = ids::parse_strict(ctx.args.at(4))?;
    if message.producer.is_empty() {
        return Err(Error::err("producer ID must be non-empty"));
    }
    if message.idempotent_id.is_empty() {
        return Err(Error::err("idempotent ID must be non-empty"));
    }

    let key = ctx.key(1);
    let db = ctx.client.db;
    let now_ms = ctx.unix_ms();
    let configured = idempotency_window(ctx.core);
    let is_from_log = ctx.client.replays();
    let keyspace = &mut ctx.core.keyspace;
    let record = keyspace.lookup_write(db, &key).ok_or(Error::NoSuchKey)?;
    let stream = stream_of(&record)?;

    // The log may have records of deleted entries, and may replace records that have expired.
    if !is_from_log {
        stream.log().get(id).ok_or_else(|| Error::err("No such message in stream"))?;
        if let Some(recorded) = stream.idempotency().and_then(|state| state.find(message)) {
            if recorded != id {
                return Err(Error::err(
                    "IID already exists for this producer with a different stream ID",
                ));
            }
            ctx.client.reply.ok();
            return Ok(());
        }
    }

    stream_mut(record)?.idempotency_mut(configured).record(message, id, now_ms + OLD_RECORD_MS);
    keyspace.reindex(db, &key);
    keyspace.dirty += 1;
    ctx.client.reply.ok();
    Ok(())
}
