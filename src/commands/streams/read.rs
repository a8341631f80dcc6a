//! XREAD and XREADGROUP: return the entries of streams after an id. They can wait for new entries.
//! XREADGROUP delivers each new entry to one consumer of a group. The entry is then pending for
//! this consumer. With CLAIM, the consumer first takes over entries that have been idle for long
//! enough.

use base::resp::cursor::{Keyword, parse_i64};
use base::resp::reply::Deferred;
use base::resp::{Args, Cursor, Error, OwnedArgs, Reply};
use base::text::error_text;
use clients::client::Deadline;
use engine::dispatch::keyspec::KeyRef;
use engine::dispatch::{Context, find_keys};
use storage::keyspace::Key;
use storage::keyspace::waiting::WaitFor;
use storage::value::ValueType;
use storage::value::stream::{
    COUNT_MAX, ConsumerGroup, ConsumerId, Entry, Id, PendingEntry, StreamCounters, StreamLog,
};

use super::groups::touch_consumer;
use super::propagation::{PendingState, propagate_consumer, propagate_pending, propagate_position};
use super::quota::{CLAIM_INFO_BYTES_MAX, ReplyQuota};
use super::{ids, stream_mut, stream_of};
use crate::lists::parse_count;

/// A group and one of its consumers.
#[derive(Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    /// NOACK: delivered entries do not become pending.
    noack: bool,
    /// CLAIM: the idle time in milliseconds from which pending entries are claimed.
    min_idle: Option<i64>,
}

/// The parsed arguments of XREAD or XREADGROUP.
struct Request<'a> {
    /// COUNT: the maximum number of entries per stream.
    count: usize,
    /// MAXCOUNT: the maximum number of entries of all streams.
    max_count: usize,
    /// MAXSIZE: the maximum size of the reply in bytes.
    max_size: Option<usize>,
    /// BLOCK: the deadline.
    block: Option<Deadline>,
    /// `None` for XREAD.
    reader: Option<Reader<'a>>,
    /// The index of the first key. The ids follow the keys.
    first_key: usize,
    /// The number of streams.
    keys: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Block,
    Claim,
    Count,
    Group,
    MaxCount,
    MaxSize,
    NoAck,
    /// All further arguments are keys and ids.
    Streams,
}

const KEYWORDS: &[Keyword<Word>] = &[
    ("BLOCK", 1, Word::Block),
    ("CLAIM", 1, Word::Claim),
    ("COUNT", 1, Word::Count),
    ("GROUP", 2, Word::Group),
    ("MAXCOUNT", 1, Word::MaxCount),
    ("MAXSIZE", 1, Word::MaxSize),
    ("NOACK", 0, Word::NoAck),
    ("STREAMS", 1, Word::Streams),
];

/// The keys of XREAD and XREADGROUP are the first half of the arguments after STREAMS.
pub(super) fn read_keys(args: Args<'_>, out: &mut Vec<KeyRef>) {
    let mut options = Cursor::new(args, 1).options(KEYWORDS).flatten();
    if let Some((_, streams)) = options.find(|(word, _)| *word == Word::Streams) {
        let keys = (streams.position()..).take(streams.remaining() / 2);
        for index in keys {
            find_keys::push(args, out, index, find_keys::READ);
        }
    }
}

impl<'a> Request<'a> {
    fn parse(ctx: &Context<'a>, of_group: bool) -> Result<Self, Error> {
        let mut options = ctx.cursor(1).options(KEYWORDS);
        let mut count = 0;
        let mut max_count = usize::MAX;
        let mut max_size = None;
        let mut block = None;
        let mut group = None;
        let mut noack = false;
        let mut min_idle = None;
        let only_group = |option: &str| {
            Error::err(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };

        let streams = loop {
            let (word, mut values) = options.next().ok_or(Error::Syntax)??;
            match word {
                Word::Block => block = Some(ctx.parse_timeout_ms(values.required()?)?),
                Word::Claim if of_group => min_idle = Some(parse_min_idle(values.required()?)?),
                Word::Claim => return Err(only_group("CLAIM")),
                Word::Count => count = values.required_i64()?.max(0) as usize,
                Word::Group if of_group => group = Some((values.required()?, values.required()?)),
                Word::Group => return Err(only_group("GROUP")),
                Word::MaxCount => {
                    let message = "MAXCOUNT must be a positive integer";
                    max_count = parse_count(values.required()?, 1, message)?;
                }
                Word::MaxSize => {
                    let message = "MAXSIZE must be a positive integer";
                    max_size = Some(parse_count(values.required()?, 1, message)?);
                }
                Word::NoAck if of_group => noack = true,
                Word::NoAck => return Err(only_group("NOACK")),
                Word::Streams => break values,
            }
        };

        if !streams.remaining().is_multiple_of(2) {
            let name = ctx.command.full_name;
            let id = if of_group { '>' } else { '$' };
            return Err(Error::err(format_args!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be \
                 specified."
            )));
        }
        if of_group && group.is_none() {
            return Err(Error::err("Missing GROUP option for XREADGROUP"));
        }
        if max_count < count {
            return Err(Error::err("MAXCOUNT must be greater than or equal to COUNT"));
        }

        let count = if count == 0 { usize::MAX } else { count };
        let reader = group.map(|(group, consumer)| Reader { group, consumer, noack, min_idle });
        let keys = streams.remaining() / 2;
        Ok(Request {
            count,
            max_count,
            max_size,
            block,
            reader,
            first_key: streams.position(),
            keys,
        })
    }
}

fn parse_min_idle(arg: &[u8]) -> Result<i64, Error> {
    match parse_i64(arg) {
        Ok(ms @ 0..) => Ok(ms),
        Ok(_) => Err(Error::err("min-idle-time must be a positive integer")),
        Err(_) => Err(Error::err("min-idle-time is not an integer or out of range")),
    }
}

/// Where to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadFrom {
    /// The entries after an id.
    After(Id),
    /// `>`: entries that were not delivered to the group yet.
    New,
    /// `+`: only the last entry.
    Last,
}

impl ReadFrom {
    /// Returns the id after which reading starts. Only the result for `$` is used.
    fn id(self) -> Id {
        match self {
            ReadFrom::After(id) => id,
            ReadFrom::New | ReadFrom::Last => Id::MAX,
        }
    }
}

/// Parses where to start reading each stream. All ids are parsed before the first entry is
/// delivered.
fn parse_ids(ctx: &mut Context<'_>, request: &Request<'_>) -> Result<Vec<ReadFrom>, Error> {
    let mut found = Vec::with_capacity(request.keys);
    for index in request.first_key..request.first_key + request.keys {
        let key = ctx.key(index);
        let id = ctx.args.at(index + request.keys);
        let stream = match ctx.core.keyspace.lookup_read(ctx.client.db, &key) {
            Some(record) => Some(stream_of(record)?),
            None => None,
        };

        if let Some(reader) = request.reader {
            let group = stream.and_then(|stream| stream.group(reader.group));
            group.ok_or_else(|| no_group(&key, reader.group))?;
        }

        found.push(match id {
            [sign @ (b'$' | b'+')] if request.reader.is_some() => {
                let sign = char::from(*sign);
                return Err(Error::err(format_args!(
                    "The {sign} ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The {sign} ID would just return an empty result set."
                )));
            }
            b"+" => ReadFrom::Last,
            b"$" => ReadFrom::After(stream.map_or(Id::MIN, |stream| stream.counters().last_id)),
            b">" if request.reader.is_none() => {
                return Err(Error::err(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            b">" => ReadFrom::New,
            // As in Redis, the greatest id has the same meaning as `>`.
            _ => match ids::parse_strict(id)? {
                Id::MAX if request.reader.is_some() => ReadFrom::New,
                id => ReadFrom::After(id),
            },
        });
    }
    Ok(found)
}

fn no_group(key: &Key<'_>, group: &[u8]) -> Error {
    let key = error_text(key.bytes());
    let group = error_text(group);
    Error::Custom(
        format!(
            "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP \
             option"
        )
        .into(),
    )
}

/// XREAD [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds]
/// STREAMS key [key …] id [id …]
pub(crate) fn xread(ctx: &mut Context<'_>) -> Result<(), Error> {
    read(ctx, false)
}

/// XREADGROUP GROUP group consumer [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize]
/// [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key …] id [id …]
pub(crate) fn xreadgroup(ctx: &mut Context<'_>) -> Result<(), Error> {
    read(ctx, true)
}

/// Runs XREAD, or XREADGROUP if `of_group` is true. Blocks only if no stream has anything to
/// return.
fn read(ctx: &mut Context<'_>, of_group: bool) -> Result<(), Error> {
    let request = Request::parse(ctx, of_group)?;
    let starts = parse_ids(ctx, &request)?;

    let quota = ReplyQuota::new(request.max_count, request.max_size);
    let mut response = ReadReply { begun: None, streams: 0, claimable_ms: None, quota };
    for (index, &start) in starts.iter().enumerate() {
        if response.quota.is_used_up() {
            break;
        }

        let key = ctx.key(request.first_key + index);
        response.quota.begin_stream(key.bytes());
        match request.reader {
            Some(reader) => deliver(ctx, &key, reader, start, request.count, &mut response)?,
            None => read_new(ctx, &key, start, request.count, &mut response)?,
        }
    }

    match (response.begun, request.block) {
        (Some(begun), _) => ctx.client.reply.end(begun, response.streams),
        (None, Some(deadline)) if ctx.may_block() => {
            wait(ctx, &request, &starts, deadline);
            if let Some(ms) = response.claimable_ms {
                ctx.retry_after(ms.saturating_sub(1));
            }
        }
        (None, _) => ctx.client.reply.null_array(),
    }

    // The deliveries were already propagated as XCLAIM or XGROUP.
    ctx.propagate_nothing();
    Ok(())
}

/// Blocks the client until one of the streams has new entries, or until the group is deleted.
fn wait(ctx: &mut Context<'_>, request: &Request<'_>, starts: &[ReadFrom], deadline: Deadline) {
    let keys = request.first_key..request.first_key + request.keys;
    if request.reader.is_some() {
        return ctx.block_on(keys, WaitFor::Group, deadline);
    }

    // `$` is replaced by the current last id. Otherwise the retried command would resolve `$` again
    // and skip the new entries.
    let last_ids: Vec<_> = starts.iter().map(|start| start.id().text()).collect();
    let parts =
        ctx.args.iter_from(0).enumerate().map(|(index, arg)| match index.checked_sub(keys.end) {
            Some(position) if arg == b"$" => &last_ids[position][..],
            _ => arg,
        });
    let args = OwnedArgs::from_parts(parts);
    ctx.block_as(args, keys, WaitFor::Stream, deadline);
}

/// The state of the reply. The reply contains only streams with entries.
struct ReadReply {
    /// The reply's header, whose length is filled in at the end. `None` until a stream has entries.
    begun: Option<Deferred>,
    streams: usize,
    /// The earliest time, in milliseconds, at which another entry becomes idle enough for CLAIM.
    claimable_ms: Option<u64>,
    quota: ReplyQuota,
}

impl ReadReply {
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
fn read_new(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    start: ReadFrom,
    count: usize,
    response: &mut ReadReply,
) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    let Some(record) = ctx.core.keyspace.lookup_read(ctx.client.db, key) else { return Ok(()) };
    let log = stream_of(record)?.log();
    if let ReadFrom::After(id) = start
        && let Some(first) = id.next()
        && let count @ 1.. = response.quota.admit_after(log, id, count, 0)
    {
        response.begin(reply, key);
        ids::reply_entries(reply, log.range(first, Id::MAX), count);
    } else if start == ReadFrom::Last
        && let Some(last) = log.range_back(Id::MIN, Id::MAX).next()
        && response.quota.admit(last.id, Some(&last), 0)
    {
        response.begin(reply, key);
        reply.array(1);
        ids::reply_entry(reply, &last);
    }
    Ok(())
}

/// Runs XREADGROUP for one stream: replies with new entries, or with pending entries of the
/// consumer.
fn deliver(
    ctx: &mut Context<'_>,
    key: &Key<'_>,
    reader: Reader<'_>,
    start: ReadFrom,
    count: usize,
    response: &mut ReadReply,
) -> Result<(), Error> {
    let db = ctx.client.db;
    let now = ctx.unix_ms() as i64;
    if ctx.core.keyspace.lookup_read(db, key).is_none() {
        return Ok(());
    }
    let Some(record) = ctx.core.keyspace.lookup_again(db, key) else { return Ok(()) };
    let Some((group, log, counters)) = stream_mut(record)?.group_mut(reader.group) else {
        return Ok(());
    };

    let (consumer, created) = touch_consumer(group, reader.consumer, now);
    let reply = &mut ctx.client.reply;
    let last_id = group.last_id;
    let states = ctx.core.log.is_wanted().then(Vec::new);
    let mut delivery = Delivery { group, log, counters, reader, consumer, now, states };

    let streams_before = response.streams;
    if let ReadFrom::After(id) = start {
        let history = delivery.history(id, count, &mut response.quota);
        // An empty array tells the consumer that it has no more pending entries.
        if !history.is_empty() || !response.quota.is_used_up() {
            response.begin(reply, key);
            delivery.reply_history(reply, &history);
        }
    } else {
        let (claimable, next_ms) = delivery.claimable(count, &mut response.quota);
        response.claimable_ms = response.claimable_ms.into_iter().chain(next_ms).min();

        let extra_bytes = if reader.min_idle.is_some() { CLAIM_INFO_BYTES_MAX } else { 0 };
        let new = response.quota.admit_after(log, last_id, count - claimable.len(), extra_bytes);
        if !claimable.is_empty() || new > 0 {
            response.begin(reply, key);
            delivery.reply_new(reply, &claimable, new);
        }
    }

    let Delivery { group, states, .. } = delivery;
    let new_last_id = group.last_id;
    let entries_read = group.entries_read;
    let states = states.unwrap_or_default();
    let has_advanced = new_last_id != last_id;
    let has_claim_order = group.has_claim_order();
    if has_advanced && has_claim_order {
        // A client that waits with CLAIM must learn when the new pending entries become idle.
        ctx.core.keyspace.signal_ready(db, key, ValueType::Stream);
    }

    ctx.core.keyspace.dirty += (response.streams - streams_before) as u64;
    ctx.core.keyspace.track_pending_entries(db, key);

    if created.is_new() {
        propagate_consumer(ctx, key, reader.group, reader.consumer, &states);
    }
    propagate_pending(ctx, key, reader.group, &states);

    // redis-rust replicas derive `entries-read` from the XCLAIMs, but Redis and Valkey need the
    // position. A transaction propagates exactly the commands that Redis 7.2 would, so there the
    // position is left to the next read.
    if has_advanced && (reader.noack || ctx.is_alone() || ctx.is_in_script()) {
        propagate_position(ctx, key, reader.group, new_last_id, entries_read);
    }
    created.report(ctx, key);
    Ok(())
}

/// Delivers entries of one stream to a consumer.
struct Delivery<'a> {
    group: &'a mut ConsumerGroup,
    log: &'a StreamLog,
    counters: &'a StreamCounters,
    reader: Reader<'a>,
    consumer: ConsumerId,
    now: i64,
    /// The changed pending entries. `None` if nothing is propagated.
    states: Option<Vec<PendingState>>,
}

impl<'a> Delivery<'a> {
    /// Makes an entry pending for the consumer. It was delivered `earlier` times before.
    fn assign(&mut self, id: Id, earlier: u64) {
        let pending = PendingEntry::new(self.consumer, self.now, COUNT_MAX.min(earlier + 1));
        self.group.set_pending(id, pending);
        if let Some(states) = &mut self.states {
            states.push(PendingState::of(self.group, id, pending));
        }
    }

    /// Returns at most `count` entries that CLAIM takes, and the time at which the next entry has
    /// been idle for long enough. As in Redis, deleted entries are skipped and stay pending.
    fn claimable(&mut self, count: usize, quota: &mut ReplyQuota) -> (Vec<Entry<'a>>, Option<u64>) {
        let mut found = Vec::new();
        let Some(min_idle) = self.reader.min_idle else { return (found, None) };
        for (id, delivery_time) in self.group.claim_order() {
            let due_ms = delivery_time.saturating_add(min_idle);
            if found.len() == count || due_ms > self.now {
                return (found, u64::try_from(due_ms).ok());
            }

            let Some(entry) = self.log.get(id) else { continue };
            if !quota.admit(id, Some(&entry), CLAIM_INFO_BYTES_MAX) {
                break;
            }
            found.push(entry);
        }
        (found, None)
    }

    /// Replies with the `claimed` entries, and then with at most `count` new entries.
    fn reply_new(&mut self, reply: &mut Reply, claimed: &[Entry<'_>], count: usize) {
        let begun = reply.array_deferred();
        let mut delivered = claimed.len();

        for entry in claimed {
            let before = self.group.pending(entry.id).copied().unwrap_or(PendingEntry::released(0));
            let idle = self.now.saturating_sub(before.delivery_time);
            ids::reply_entry_with(reply, entry, &[idle, before.delivery_count as i64]);
            self.assign(entry.id, before.delivery_count);
        }

        // With CLAIM, each entry also has its idle time and its earlier deliveries: 0 for a new
        // one.
        let claim_info: &[i64] = if self.reader.min_idle.is_some() { &[0, 0] } else { &[] };
        let log = self.log;
        let entries = self.group.last_id.next().map(|first| log.range(first, Id::MAX));
        for entry in entries.into_iter().flatten().take(count) {
            ids::reply_entry_with(reply, &entry, claim_info);
            self.group.advance(entry.id, self.counters);
            if !self.reader.noack {
                self.assign(entry.id, 0);
            }
            delivered += 1;
        }

        if !claimed.is_empty() || !self.reader.noack {
            self.group.consumer_mut(self.consumer).active_time = self.now;
        }
        reply.end(begun, delivered);
    }

    /// Returns at most `count` of the consumer's pending entries after an id. An entry is `None` if
    /// it was deleted from the stream.
    fn history(
        &self,
        after: Id,
        count: usize,
        quota: &mut ReplyQuota,
    ) -> Vec<(Id, Option<Entry<'a>>)> {
        let Some(first) = after.next() else { return Vec::new() };
        let pending = self.group.consumer(self.consumer).pending_from(first).take(count);
        let entries = pending.map(|id| (id, self.log.get(id)));
        entries.take_while(|(id, entry)| quota.admit(*id, entry.as_ref(), 0)).collect()
    }

    /// Replies with pending entries. This counts as one more delivery of each entry.
    fn reply_history(&mut self, reply: &mut Reply, history: &[(Id, Option<Entry<'_>>)]) {
        reply.array(history.len());
        for (id, entry) in history {
            if let (Some(entry), Some(&pending)) = (entry, self.group.pending(*id)) {
                ids::reply_entry(reply, entry);
                self.assign(*id, pending.delivery_count);
            } else {
                reply.array(2);
                ids::reply_id(reply, *id);
                reply.null_array();
            }
        }
    }
}
