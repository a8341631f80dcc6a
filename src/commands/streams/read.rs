//! XREAD and XREADGROUP: return the entries of streams after an id. They can wait for new entries.
//! XREADGROUP delivers each new entry to one consumer of a group. The entry is then pending for
//! this consumer.

use super::groups::touch_consumer;
use super::propagation::{PendingState, propagate_consumer, propagate_pending, propagate_position};
use super::{ids, stream_mut, stream_of};
use crate::base::text::error_text;
use crate::clients::client::Deadline;
use crate::dispatch::cursor::Keyword;
use crate::dispatch::keyspec::KeyRef;
use crate::dispatch::{Context, Cursor, find_keys};
use crate::keyspace::Key;
use crate::keyspace::waiting::WaitFor;
use crate::resp::reply::Deferred;
use crate::resp::{Args, Error, OwnedArgs, Reply};
use crate::value::stream::{COUNT_MAX, ConsumerId, Counters, Entry, Group, Id, Log, Pending};

/// A group and one of its consumers.
#[derive(Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    /// NOACK: delivered entries do not become pending.
    noack: bool,
}

struct Request<'a> {
    /// COUNT: the maximum number of entries per stream. 0 means all.
    count: usize,
    /// BLOCK: the deadline.
    block: Option<Deadline>,
    reader: Option<Reader<'a>>,
    /// The index of the first key. The ids follow the keys.
    first_key: usize,
    keys: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Block,
    Count,
    Group,
    NoAck,
    /// All further arguments are keys and ids.
    Streams,
}

const KEYWORDS: &[Keyword<Word>] = &[
    ("BLOCK", 1, Word::Block),
    ("COUNT", 1, Word::Count),
    ("GROUP", 2, Word::Group),
    ("NOACK", 0, Word::NoAck),
    ("STREAMS", 1, Word::Streams),
];

/// The keys of XREAD and XREADGROUP are the first half of the arguments after STREAMS.
pub(super) fn read_keys(args: Args<'_>, out: &mut Vec<KeyRef>) {
    let mut options = Cursor::new(args, 1).options(KEYWORDS).flatten();
    if let Some((_, streams)) = options.find(|(word, _)| *word == Word::Streams) {
        let keys = (streams.position()..).take(streams.remaining() / 2);
        keys.for_each(|index| find_keys::push(args, out, index, find_keys::READ));
    }
}

impl<'a> Request<'a> {
    fn parse(ctx: &Context<'a>, of_group: bool) -> Result<Self, Error> {
        let mut options = ctx.cursor(1).options(KEYWORDS);
        let (mut count, mut block, mut group, mut noack) = (0, None, None, false);
        let only_group = |option: &str| {
            Error::err(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        let streams = loop {
            let (word, mut values) = options.next().ok_or(Error::Syntax)??;
            match word {
                Word::Block if ctx.is_in_script() => {
                    let name = String::from_utf8_lossy(ctx.args.at(0));
                    return Err(Error::err(format_args!(
                        "{name} command is not allowed with BLOCK option from scripts"
                    )));
                }
                Word::Block => block = Some(ctx.parse_timeout_ms(values.required()?)?),
                Word::Count => count = values.required_i64()?.max(0) as usize,
                Word::Group if of_group => group = Some((values.required()?, values.required()?)),
                Word::Group => return Err(only_group("GROUP")),
                Word::NoAck if of_group => noack = true,
                Word::NoAck => return Err(only_group("NOACK")),
                Word::Streams => break values,
            }
        };
        if !streams.remaining().is_multiple_of(2) {
            let (name, id) = (ctx.command.full_name, if of_group { '>' } else { '$' });
            return Err(Error::err(format_args!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be \
                 specified."
            )));
        }
        if of_group && group.is_none() {
            return Err(Error::err("Missing GROUP option for XREADGROUP"));
        }
        let reader = group.map(|(group, consumer)| Reader { group, consumer, noack });
        let keys = streams.remaining() / 2;
        Ok(Request { count, block, reader, first_key: streams.position(), keys })
    }
}

/// Where to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum From {
    /// The entries after an id.
    After(Id),
    /// `>`: entries that were not delivered to the group yet.
    New,
}

impl From {
    /// Returns the id after which reading starts. Only XREAD uses this id, and XREAD has no `>`.
    fn id(self) -> Id {
        match self {
            From::After(id) => id,
            From::New => Id::MAX,
        }
    }
}

/// Parses where to start reading each stream. All ids are parsed before the first entry is
/// delivered.
fn parse_ids(ctx: &mut Context<'_>, request: &Request<'_>) -> Result<Vec<From>, Error> {
    let mut found = Vec::with_capacity(request.keys);
    for index in request.first_key..request.first_key + request.keys {
        let (key, id) = (ctx.key(index), ctx.args.at(index + request.keys));
        let stream = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
            Some(record) => Some(stream_of(record)?),
            None => None,
        };
        if let Some(reader) = request.reader {
            let group = stream.and_then(|stream| stream.group(reader.group));
            group.ok_or_else(|| no_group(&key, reader.group))?;
        }
        found.push(match id {
            b"$" if request.reader.is_some() => {
                return Err(Error::err(
                    "The $ ID is meaningless in the context of XREADGROUP: you want to read the \
                     history of this consumer by specifying a proper ID, or use the > ID to get \
                     new messages. The $ ID would just return an empty result set.",
                ));
            }
            b"$" => From::After(stream.map_or(Id::MIN, |stream| stream.counters().last_id)),
            b">" if request.reader.is_none() => {
                return Err(Error::err(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            b">" => From::New,
            // As in Redis, the greatest id has the same meaning as `>`.
            _ => match ids::parse_strict(id)? {
                Id::MAX if request.reader.is_some() => From::New,
                id => From::After(id),
            },
        });
    }
    Ok(found)
}

fn no_group(key: &Key<'_>, group: &[u8]) -> Error {
    let (key, group) = (error_text(key.bytes()), error_text(group));
    Error::Custom(
        format!(
            "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP \
             option"
        )
        .into(),
    )
}

/// XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id [id …]
pub(in crate::commands) fn xread(ctx: &mut Context<'_>) -> Result<(), Error> {
    read(ctx, false)
}

/// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key …]
/// id [id …]
pub(in crate::commands) fn xreadgroup(ctx: &mut Context<'_>) -> Result<(), Error> {
    read(ctx, true)
}

fn read(ctx: &mut Context<'_>, of_group: bool) -> Result<(), Error> {
    let request = Request::parse(ctx, of_group)?;
    let starts = parse_ids(ctx, &request)?;
    let mut answer = Answer { begun: None, streams: 0 };
    for (index, &start) in starts.iter().enumerate() {
        let key = ctx.key(request.first_key + index);
        match request.reader {
            Some(reader) => deliver(ctx, &key, (reader, start, request.count), &mut answer)?,
            None => show_new(ctx, &key, (start, request.count), &mut answer)?,
        }
    }
    match (answer.begun, request.block) {
        (Some(begun), _) => ctx.client.reply.end(begun, answer.streams),
        (None, Some(deadline)) if ctx.may_block() => wait(ctx, &request, &starts, deadline),
        (None, _) => ctx.client.reply.null_array(),
    }
    // The deliveries were already propagated as XCLAIM or XGROUP.
    ctx.propagate_nothing();
    Ok(())
}

/// Blocks the client until one of the streams has new entries, or until the group is deleted.
fn wait(ctx: &mut Context<'_>, request: &Request<'_>, starts: &[From], deadline: Deadline) {
    let keys = request.first_key..request.first_key + request.keys;
    if request.reader.is_some() {
        return ctx.block_on(keys, WaitFor::Group, deadline);
    }
    // `$` is replaced by the current last id. Otherwise the retried command would resolve `$` again
    // and skip the new entries.
    let last_ids: Vec<_> = starts.iter().map(|start| start.id().text()).collect();
    let parts =
        ctx.args.iter_from(0).enumerate().map(|(index, arg)| match index.checked_sub(keys.end) {
            Some(place) if arg == b"$" => &last_ids[place][..],
            _ => arg,
        });
    let args = OwnedArgs::from_parts(parts);
    ctx.block_as(args, keys, WaitFor::Stream, deadline);
}

/// The state of the reply. The reply contains only streams with entries.
struct Answer {
    begun: Option<Deferred>,
    streams: usize,
}

impl Answer {
    /// Begins the reply for one stream. The caller must then write the entries.
    fn begin(&mut self, reply: &mut Reply, key: &Key<'_>) {
        if self.begun.is_none() {
            self.begun = Some(reply.keyed_deferred());
        }
        self.streams += 1;
        reply.keyed();
        reply.bulk(key.bytes());
    }
}

/// Runs XREAD for one stream: replies with the entries after an id.
fn show_new(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    (start, count): (From, usize),
    answer: &mut Answer,
) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, key) else { return Ok(()) };
    let log = stream_of(record)?.log();
    if let From::After(id) = start
        && let Some(first) = id.next()
        && log.last_id().is_some_and(|last| last > id)
    {
        answer.begin(reply, key);
        ids::reply_entries(reply, log.range(first, Id::MAX), count);
    }
    Ok(())
}

/// Runs XREADGROUP for one stream: replies with new entries, or with pending entries of the
/// consumer.
fn deliver(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    (reader, start, count): (Reader<'_>, From, usize),
    answer: &mut Answer,
) -> Result<(), Error> {
    let (db, now) = (ctx.client.db, ctx.now_ms() as i64);
    if ctx.core.keyspace.lookup_read(db, key).is_none() {
        return Ok(());
    }
    let Some(record) = ctx.core.keyspace.lookup_again(db, key) else { return Ok(()) };
    let Some((group, log, counters)) = stream_mut(record)?.group_mut(reader.group) else {
        return Ok(());
    };
    let (consumer, created) = touch_consumer(group, reader.consumer, now);
    let (reply, propagates) = (&mut ctx.client.reply, ctx.core.log.is_wanted());
    let (mut states, last_id) = (Vec::new(), group.last_id);
    let served = match start {
        From::After(id) => {
            answer.begin(reply, key);
            let again = reply_history(reply, (group, log), (consumer, id, count), now);
            let again = again.into_iter().filter(|_| propagates);
            states.extend(again.map(|(id, pending)| PendingState::of(group, id, pending)));
            true
        }
        From::New if log.last_id().is_some_and(|last| last > group.last_id) => {
            answer.begin(reply, key);
            let first = group.last_id.next().unwrap_or(Id::MAX);
            let delivery = Delivery { consumer, now, noack: reader.noack };
            let entries = log.range(first, Id::MAX);
            let entries = entries.inspect(|entry| {
                delivery.deliver(group, entry, counters);
                if propagates
                    && !reader.noack
                    && let Some(&pending) = group.pending(entry.id)
                {
                    states.push(PendingState::of(group, entry.id, pending));
                }
            });
            ids::reply_entries(reply, entries, count);
            true
        }
        From::New => false,
    };
    let position = (group.last_id, group.entries_read);
    ctx.core.keyspace.dirty += u64::from(served);
    if created.is_new() {
        propagate_consumer(ctx, key, (reader.group, reader.consumer), &states);
    }
    propagate_pending(ctx, key, reader.group, &states);
    if reader.noack && position.0 != last_id {
        propagate_position(ctx, key, reader.group, position);
    }
    created.report(ctx, key);
    Ok(())
}

/// Delivers new entries to a consumer.
struct Delivery {
    consumer: ConsumerId,
    now: i64,
    noack: bool,
}

impl Delivery {
    fn deliver(&self, group: &mut Group, entry: &Entry<'_>, counters: &Counters) {
        group.advance(entry.id, counters);
        if !self.noack {
            let Delivery { consumer, now, .. } = *self;
            let pending = Pending { consumer, delivery_time: now, delivery_count: 1 };
            group.set_pending(entry.id, pending);
            group.consumer_mut(consumer).active_time = now;
        }
    }
}

/// Replies with a consumer's pending entries after an id. This counts as one more delivery of each
/// entry. Returns the entries that were delivered.
fn reply_history(
    reply: &mut Reply,
    (group, log): (&mut Group, &Log),
    (consumer, after, count): (ConsumerId, Id, usize),
    now: i64,
) -> Vec<(Id, Pending)> {
    let begun = reply.array_deferred();
    let mut delivered = Vec::new();
    let (mut given, mut next) = (0, after.next());
    while let Some(from) = next {
        let Some(id) = group.consumer(consumer).pending_from(from).next() else { break };
        match (log.get(id), group.pending(id)) {
            (Some(entry), Some(&pending)) => {
                ids::reply_entry(reply, &entry);
                let delivery_count = COUNT_MAX.min(pending.delivery_count + 1);
                let pending = Pending { delivery_time: now, delivery_count, ..pending };
                group.set_pending(id, pending);
                delivered.push((id, pending));
            }
            _ => {
                reply.array(2);
                ids::reply_id(reply, id);
                reply.null_array();
            }
        }
        given += 1;
        if given == count {
            break;
        }
        next = id.next();
    }
    reply.end(begun, given);
    delivered
}
