//! XNACK: a consumer gives pending entries back to its group. These *released* entries stay
//! pending, but have no consumer. Any consumer can claim them at once.

use base::resp::cursor::parse_range;
use base::resp::{Cursor, Error};
use base::text::error_text;
use engine::dispatch::Context;
use storage::value::ValueType;
use storage::value::stream::{COUNT_MAX, Id, PendingEntry};

use super::claim::check_group;
use super::{ids, stream_mut};

/// The new delivery count of a released entry.
#[derive(Clone, Copy)]
enum DeliveryCount {
    /// SILENT: the last delivery does not count.
    Decrement,
    /// FAIL
    Keep,
    /// FATAL or RETRYCOUNT
    Set(u64),
}

struct Options {
    count: DeliveryCount,
    /// FORCE: also releases entries that are not pending.
    force: bool,
    ids: Vec<Id>,
}

impl Options {
    fn parse(mut cursor: Cursor<'_>) -> Result<Self, Error> {
        let modes = [
            ("SILENT", DeliveryCount::Decrement),
            ("FAIL", DeliveryCount::Keep),
            ("FATAL", DeliveryCount::Set(COUNT_MAX)),
        ];
        let mode = modes.into_iter().find(|(word, _)| cursor.take_word(word));
        let (_, mut count) =
            mode.ok_or_else(|| Error::err("mode must be SILENT, FAIL, or FATAL"))?;

        let mut force = false;
        let mut ids = None;
        while let Some(word) = cursor.peek() {
            let has_value = cursor.remaining() > 1;
            if has_value && cursor.take_word("IDS") {
                let len = parse_range(cursor.required()?, 1, i32::MAX.into())
                    .map_err(|_| Error::err("numids must be a positive integer"))?;
                let taken = ids::take(&mut cursor, len);
                ids = Some(taken.ok_or_else(|| Error::err("number of IDs doesn't match numids"))?);
            } else if has_value && cursor.take_word("RETRYCOUNT") {
                let given = u64::try_from(cursor.required_i64()?)
                    .map_err(|_| Error::err("Invalid RETRYCOUNT value, must be >= 0"))?;
                count = DeliveryCount::Set(given);
            } else if cursor.take_word("FORCE") {
                force = true;
            } else {
                let shown = error_text(word);
                return Err(Error::err(format_args!("Unrecognized XNACK option '{shown}'")));
            }
        }

        let ids = ids.ok_or_else(|| Error::err("syntax error, expected IDS keyword"))?;
        Ok(Options { count, force, ids: ids::parse_all(ids.into_iter())? })
    }
}

/// XNACK key group SILENT | FAIL | FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]
pub(crate) fn xnack(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    check_group(ctx, &key)?;
    let options = Options::parse(ctx.cursor(3))?;

    let keyspace = &mut ctx.core.keyspace;
    let Some(record) = keyspace.lookup_again(db, &key) else { return Ok(()) };
    let Some((group, log, _)) = stream_mut(record)?.group_mut(ctx.args.at(2)) else {
        return Ok(());
    };

    let mut released = 0;
    for id in options.ids {
        let before = match group.pending(id) {
            Some(pending) => pending.delivery_count,
            None if options.force && log.get(id).is_some() => 0,
            None => continue,
        };
        let count = match options.count {
            DeliveryCount::Decrement => before.saturating_sub(1),
            DeliveryCount::Keep => before,
            DeliveryCount::Set(count) => count,
        };
        group.set_pending(id, PendingEntry::released(count));
        released += 1;
    }

    // Wake up clients that are blocked in XREADGROUP with CLAIM, which can take these entries now.
    if released > 0 && group.has_claim_order() {
        keyspace.signal_ready(db, &key, ValueType::Stream);
    }
    keyspace.reindex(db, &key);
    keyspace.dirty += released;
    ctx.client.reply.int(released as i64);
    Ok(())
}
