//! XADD adds entries at the end of a stream. XTRIM removes entries at the beginning.
//!
//! Both commands are propagated in a form that has the same effect on every replica: with the ID of
//! the new entry, and with an exact threshold instead of `~`.
//!
//! With IDMP or IDMPAUTO, XADD is *idempotent*. The stream keeps a *record* of each such message
//! for a while, and answers a repeated message with the ID of the original entry.

use base::resp::{Cursor, Error};
use engine::core::value_limits::{idempotency_window, of_streams};
use engine::dispatch::Context;
use storage::keyspace::Key;
use storage::keyspace::events::EventClass;
use storage::value::stream::{
    Id, IdempotencyWindow, Keep, Limits, MessageKey, NewId, Parts, ReferencePolicy, StreamCounters,
    Trim, TrimOutcome, content_id,
};
use storage::value::{NewValue, Stream, Value, ValueType};

use super::delete::take_references;
use super::idempotent::{IdempotentOption, propagate_duplicate};
use super::propagation::propagate_acknowledged;
use super::{changed, ids, stream_mut};

/// An idempotent XADD adds one record, and removes up to this number of expired records.
const EXPIRED_PER_RECORD: usize = 2;
/// The default LIMIT of a trim with `~`, in nodes.
const NODES_PER_TRIM: usize = 100;
/// The default LIMIT in entries, if the number of entries per node is not limited.
const ENTRIES_PER_TRIM: u64 = 10_000;
/// The default LIMIT never exceeds this number of entries.
const ENTRIES_PER_TRIM_MAX: u64 = 1_000_000;

/// The options that XADD and XTRIM share, and XADD's NOMKSTREAM.
#[derive(Default)]
struct TrimOptions {
    no_mkstream: bool,
    /// MAXLEN or MINID, with its threshold.
    keep: Option<Keep>,
    /// `~`: remove only whole nodes of entries.
    by_node: bool,
    limit: Option<u64>,
    /// The index of the argument with the threshold.
    keep_at: usize,
    /// KEEPREF, DELREF or ACKED: how to treat entries that consumer groups still refer to.
    references: Option<ReferencePolicy>,
}

impl TrimOptions {
    /// Parses one option. Returns false if the next argument is not an option.
    fn take(&mut self, cursor: &mut Cursor<'_>) -> Result<bool, Error> {
        // An option without its value is a syntax error, like an unknown option.
        let has_value = cursor.remaining() > 1;
        if has_value && cursor.take_word("MAXLEN") {
            self.take_operator(cursor)?;
            self.keep_at = Cursor::position(cursor);
            let len = u64::try_from(cursor.required_i64()?)
                .map_err(|_| Error::err("The MAXLEN argument must be >= 0."))?;
            self.keep = Some(Keep::Newest(len));
        } else if has_value && cursor.take_word("MINID") {
            self.take_operator(cursor)?;
            self.keep_at = Cursor::position(cursor);
            self.keep = Some(Keep::From(ids::parse_strict(cursor.required()?)?));
        } else if has_value && cursor.take_word("LIMIT") {
            let limit = u64::try_from(cursor.required_i64()?)
                .map_err(|_| Error::err("The LIMIT argument must be >= 0."))?;
            self.limit = Some(limit);
        } else if self.references.is_none() {
            self.references = take_references(cursor);
            return Ok(self.references.is_some());
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Parses the optional `~` or `=` after MAXLEN or MINID.
    fn take_operator(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        if self.keep.is_some() {
            return Err(Error::err(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let has_value = cursor.remaining() > 1;
        self.by_node = has_value && cursor.take_word("~");
        if has_value && !self.by_node {
            cursor.take_word("=");
        }
        Ok(())
    }

    /// Returns the requested trim. If `is_required` is true, a missing trim is an error.
    fn trim(&self, ctx: &Context<'_>, is_required: bool) -> Result<Option<Trim>, Error> {
        let limits = of_streams(ctx.core);
        if self.limit.is_some_and(|limit| limit > 0) && self.keep.is_none() {
            return Err(Error::err(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if is_required && self.keep.is_none() {
            return Err(Error::err("syntax error, XTRIM must be called with a trimming strategy"));
        }
        // XADD and XTRIM with `~` are propagated with `=` and their LIMIT, so the primary and the
        // AOF may combine LIMIT with `=` (Redis: mustObeyClient).
        if self.limit.is_some() && !self.by_node && !ctx.client.replays() {
            return Err(Error::err(
                "syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }

        let by_default = match limits.node_entries.saturating_mul(NODES_PER_TRIM) as u64 {
            0 => ENTRIES_PER_TRIM,
            entries => entries.min(ENTRIES_PER_TRIM_MAX),
        };
        let limit = if self.by_node { self.limit.unwrap_or(by_default) } else { 0 };
        Ok(self.keep.map(|keep| Trim { keep, by_node: self.by_node, limit }))
    }
}

/// What a trim has done, with everything that is needed to propagate it.
struct TrimResult {
    removed: u64,
    /// The last removed entry, if an earlier entry has stayed and so left a gap. Only ACKED does
    /// this.
    last_gap: Option<Id>,
    /// The pending entries that the trim has removed, by group name.
    acknowledged: Vec<(Box<[u8]>, Vec<Id>)>,
    /// The counters of the stream after the trim.
    counters: StreamCounters,
}

impl TrimResult {
    fn of(stream: &mut Stream, trim: Trim, references: Option<ReferencePolicy>) -> TrimResult {
        let TrimOutcome { removed, last_gap, acknowledged } =
            stream.trim(trim, references.unwrap_or_default());
        TrimResult { removed, last_gap, acknowledged, counters: *stream.counters() }
    }

    /// The threshold that an exact trim needs for the same result.
    fn threshold(&self, keep: Keep) -> Vec<u8> {
        match keep {
            Keep::Newest(_) => self.counters.length.to_string().into_bytes(),
            // MINID never removes an entry with the maximum ID, so an emptied stream had none.
            Keep::From(_) if self.counters.length == 0 => Id::MAX.text().to_vec(),
            Keep::From(_) => self.counters.first_id.text().to_vec(),
        }
    }

    /// Propagates a trim with KEEPREF, DELREF or ACKED. Redis 7.2 understands the commands, unless
    /// the trim has left gaps.
    fn propagate(&self, ctx: &mut Context<'_>, key: &Key<'_>) {
        propagate_acknowledged(ctx, key, &self.acknowledged);
        if let Some(last) = self.last_gap {
            // Use MINID, because with ACKED, the result of MAXLEN would depend on the sizes of the
            // replica's nodes.
            match last.next() {
                Some(end) => {
                    ctx.propagate(&[b"XTRIM", key.bytes(), b"MINID", &end.text(), b"ACKED"])
                }
                None => ctx.propagate(&[b"XTRIM", key.bytes(), b"MAXLEN", b"0", b"ACKED"]),
            }
        } else if self.counters.length == 0 {
            ctx.propagate(&[b"XTRIM", key.bytes(), b"MAXLEN", b"0"]);
        } else {
            ctx.propagate(&[b"XTRIM", key.bytes(), b"MINID", &self.counters.first_id.text()]);
        }
    }
}

/// The parsed arguments of XADD.
struct Addition<'a> {
    id: NewId,
    options: TrimOptions,
    trim: Option<Trim>,
    idempotent: Option<IdempotentOption<'a>>,
    /// The index of the first field name, which follows the ID.
    first_field: usize,
}

/// The state of the node that XADD needs.
#[derive(Clone, Copy)]
struct AddSettings {
    limits: Limits,
    window: IdempotencyWindow,
    now_ms: u64,
}

impl<'a> Addition<'a> {
    fn parse(ctx: &Context<'a>) -> Result<Self, Error> {
        let mut cursor = ctx.cursor(2);
        let mut options = TrimOptions::default();
        let mut id = NewId::Auto;
        let mut idempotent = None;
        while let Some(word) = cursor.peek() {
            if word == b"*" {
                break;
            }
            if options.take(&mut cursor)? || IdempotentOption::take(&mut cursor, &mut idempotent)? {
                continue;
            }
            if cursor.take_word("NOMKSTREAM") {
                options.no_mkstream = true;
                continue;
            }
            id = ids::parse_new(word)?;
            if idempotent.is_some() && !ctx.client.replays() {
                return Err(Error::err(
                    "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                ));
            }
            break;
        }

        let trim = options.trim(ctx, false)?;
        let first_field = cursor.position() + 1;
        let parts = ctx.args.len().saturating_sub(first_field);
        if parts == 0 || !parts.is_multiple_of(2) {
            return Err(Error::WrongArity(ctx.command.full_name.into()));
        }
        if id == NewId::Given(Id::MIN) {
            return Err(Error::err("The ID specified in XADD must be greater than 0-0"));
        }

        Ok(Addition { id, options, trim, idempotent, first_field })
    }

    /// If `message` is a duplicate, returns the ID of the entry that it originally created.
    ///
    /// A replayed command is not checked against the idempotency records, because they expire at
    /// different times than on the primary. Its ID decides instead: Redis propagates a duplicate
    /// with `*`, and redis-rust with the ID of the original entry.
    fn original(&self, stream: &Stream, message: MessageKey<'_>, is_from_log: bool) -> Option<Id> {
        let last_id = stream.counters().last_id;
        match self.id {
            _ if !is_from_log => stream.idempotency()?.find(message),
            NewId::Given(id) => Some(id).filter(|&id| id <= last_id),
            NewId::Auto | NewId::At(_) => Some(last_id),
        }
    }

    /// Returns the id of the new entry. Fails if the stream cannot store the entry.
    fn id_for(&self, stream: &Stream, now_ms: u64, bytes: usize) -> Result<Id, Error> {
        if stream.counters().last_id == Id::MAX {
            return Err(Error::err(
                "The stream has exhausted the last possible ID, unable to add more items",
            ));
        }
        let id = stream.new_id(self.id, now_ms).ok_or_else(|| {
            Error::err(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )
        })?;
        if bytes > Limits::NODE_BYTES_MAX {
            return Err(Error::err("Elements are too large to be stored"));
        }
        Ok(id)
    }

    /// Appends the entry, records its message, and trims the stream.
    #[inline]
    fn apply<'p>(
        &self,
        stream: &mut Stream,
        parts: impl Parts<'p>,
        message: Option<MessageKey<'_>>,
        AddSettings { limits, window, now_ms }: AddSettings,
    ) -> Result<(Id, Option<TrimResult>), Error> {
        let id = self.id_for(stream, now_ms, parts.clone().map(<[u8]>::len).sum())?;
        stream.append(id, parts, limits);
        if let Some(message) = message {
            let state = stream.idempotency_mut(window);
            state.record(message, id, now_ms);
            state.expire(now_ms, EXPIRED_PER_RECORD);
        }
        Ok((id, self.trim.map(|trim| TrimResult::of(stream, trim, self.options.references))))
    }

    /// Propagates XADD with the ID of the new entry, and with the exact threshold of the trim.
    fn propagate(
        &self,
        ctx: &mut Context<'_>,
        key: &Key<'_>,
        id: Id,
        outcome: Option<&TrimResult>,
    ) {
        let id = id.text();
        // Redis 7.2 does not know KEEPREF, DELREF or ACKED, so the trim is propagated separately.
        if self.options.references.is_some() {
            let mut args: Vec<&[u8]> = vec![b"XADD", key.bytes()];
            match self.idempotent {
                Some(IdempotentOption { producer, idempotent_id: Some(name) }) => {
                    args.extend([b"IDMP", producer, name]);
                }
                Some(IdempotentOption { producer, .. }) => args.extend([b"IDMPAUTO", producer]),
                None => {}
            }

            args.push(&id);
            for part in ctx.args.iter_from(self.first_field) {
                args.push(part);
            }
            ctx.propagate(&args);
            if let Some(outcome) = outcome.filter(|outcome| outcome.removed > 0) {
                outcome.propagate(ctx, key);
            }
            return;
        }

        // Otherwise, only `~`, its threshold and a generated ID have to be replaced.
        let approximate = self.trim.filter(|trim| trim.by_node).zip(outcome);
        let kept = approximate.map(|(trim, outcome)| outcome.threshold(trim.keep));
        let keep_at = self.options.keep_at;
        let mut changes = Vec::<(usize, &[u8])>::new();
        if let Some(kept) = &kept {
            changes.extend([(keep_at - 1, &b"="[..]), (keep_at, kept)]);
        }
        if !matches!(self.id, NewId::Given(_)) {
            changes.push((self.first_field - 1, &id));
        }
        if !changes.is_empty() {
            ctx.propagate_with(&changes);
        }
    }
}

/// XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer
/// idempotent-id] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value
/// …]
pub(crate) fn xadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    let addition = Addition::parse(ctx)?;
    let key = ctx.key(1);
    let db = ctx.client.db;
    let now_ms = ctx.unix_ms();
    let limits = of_streams(ctx.core);
    let window = idempotency_window(ctx.core);
    let settings = AddSettings { limits, window, now_ms };
    let parts = ctx.args.iter_from(addition.first_field);

    let of_content;
    let message = match addition.idempotent {
        None => None,
        Some(IdempotentOption { producer, idempotent_id: Some(idempotent_id) }) => {
            Some(MessageKey { producer, idempotent_id })
        }
        Some(IdempotentOption { producer, idempotent_id: None }) => {
            of_content = content_id(parts.clone());
            Some(MessageKey { producer, idempotent_id: &of_content })
        }
    };

    let keyspace = &mut ctx.core.keyspace;
    let (id, outcome) = match keyspace.lookup_write(db, &key) {
        Some(record) => {
            let stream = stream_mut(record)?;
            if let Some(message) = message
                && let Some(id) = addition.original(stream, message, ctx.client.replays())
            {
                stream.idempotency_mut(window).count_duplicate();
                // If XSETID has lowered the last ID, a replay would add the entry again.
                let may_propagate =
                    (Id { ms: 0, seq: 1 }..=stream.counters().last_id).contains(&id);
                keyspace.reindex(db, &key);
                ids::reply_id(&mut ctx.client.reply, id);
                if may_propagate {
                    ctx.core.keyspace.dirty += 1;
                    propagate_duplicate(ctx, &key, message, id);
                }
                return Ok(());
            }
            addition.apply(stream, parts, message, settings)?
        }
        None if addition.options.no_mkstream => {
            ctx.client.reply.null();
            return Ok(());
        }
        None => {
            let mut stream = Stream::new();
            let added = addition.apply(&mut stream, parts, message, settings)?;
            keyspace.insert(db, &key, NewValue::Owned(Value::Stream(Box::new(stream))), None);
            added
        }
    };

    if message.is_some() {
        keyspace.reindex(db, &key);
    }

    ids::reply_id(&mut ctx.client.reply, id);
    changed(ctx, "xadd", &key, 1);
    if outcome.as_ref().is_some_and(|outcome| outcome.removed > 0) {
        ctx.core.keyspace.notify(EventClass::STREAM, "xtrim", db, &key);
    }
    if addition.options.references == Some(ReferencePolicy::Delete) {
        ctx.core.keyspace.track_pending_entries(db, &key);
    }

    if ctx.propagates() {
        addition.propagate(ctx, &key, id, outcome.as_ref());
    }
    ctx.core.keyspace.signal_ready(db, &key, ValueType::Stream);
    Ok(())
}

/// XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]
pub(crate) fn xtrim(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut cursor = ctx.cursor(2);
    let mut options = TrimOptions::default();
    while cursor.remaining() > 0 {
        if !options.take(&mut cursor)? {
            return Err(Error::Syntax);
        }
    }

    let Some(trim) = options.trim(ctx, true)? else { return Ok(()) };
    let key = ctx.key(1);
    let Some(record) = ctx.core.keyspace.lookup_write(ctx.client.db, &key) else {
        ctx.client.reply.int(0);
        return Ok(());
    };

    let outcome = TrimResult::of(stream_mut(record)?, trim, options.references);
    ctx.client.reply.int(outcome.removed as i64);
    if outcome.removed == 0 {
        return Ok(());
    }

    changed(ctx, "xtrim", &key, outcome.removed);
    if options.references.is_some() {
        ctx.core.keyspace.track_pending_entries(ctx.client.db, &key);
        outcome.propagate(ctx, &key);
    } else if trim.by_node {
        let kept = outcome.threshold(trim.keep);
        ctx.propagate_with(&[(options.keep_at - 1, b"="), (options.keep_at, &kept)]);
    }
    Ok(())
}
