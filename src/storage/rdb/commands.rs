//! Writes keys as the commands that create them (Redis: rewriteAppendOnlyFileRio), for a base of
//! the append-only file, for a slot migration, and for the restore of a backup.

use base::numbers::write_double;
use base::resp::write_command;

use crate::data::listpack::Element;
use crate::keyspace::snapshot::Head;
use crate::rdb::Output;
use crate::rdb::string::Long;
use crate::value::frozen::{Batch, Item};
use crate::value::hash::Entry;
use crate::value::list::Direction;
use crate::value::record::View;
use crate::value::stream::{Group, Id, Idempotency, Log, Pending, Window};
use crate::value::{Stream, ValueRef};

/// The maximum number of elements in one command (Redis: AOF_REWRITE_ITEMS_PER_CMD).
const ITEMS_PER_COMMAND: usize = 64;
/// A command gets no further element or part of a string beyond this size. So the node that runs
/// the commands serves its clients in between.
const BYTES_PER_COMMAND: usize = 512 * 1024;

/// Appends the start of the file: a timestamp in seconds, if timestamps are switched on, and the
/// function libraries.
pub fn write_header(out: &mut Vec<u8>, stamp_s: Option<u64>, functions: &[Vec<u8>]) {
    if let Some(stamp_s) = stamp_s {
        out.extend_from_slice(format!("#TS:{stamp_s}\r\n").as_bytes());
    }
    for text in functions {
        write_command(out, [&b"FUNCTION"[..], b"LOAD", text].into_iter());
    }
}

/// Appends the commands that create a key.
pub fn write_record(out: &mut impl Output, record: View<'_>) {
    Base { out }.record(record);
}

/// Appends the commands that create a key with a lent string.
pub(super) fn write_string(
    out: &mut impl Output,
    key: &[u8],
    text: &impl Long,
    expire_at: Option<i64>,
) {
    let mut base = Base { out };
    base.string(key, text);
    base.expiry(key, expire_at);
}

/// Appends the commands that add some elements of a frozen table to its key.
pub fn write_batch(out: &mut impl Output, head: &Head, batch: &Batch) {
    Base { out }.batch(head, batch);
}

struct Base<'a, O: Output> {
    out: &'a mut O,
}

impl<O: Output> Base<'_, O> {
    fn command(&mut self, args: &[&[u8]]) {
        write_command(self.out.bytes(), args.iter().copied());
        self.out.end_element();
    }

    fn record(&mut self, record: View<'_>) {
        let key = record.key;
        match record.value {
            ValueRef::Int(number) => self.command(&[b"SET", key, number.to_string().as_bytes()]),
            ValueRef::String(bytes) => self.string(key, bytes),
            ValueRef::List(list) => {
                let mut items = Items::new(b"RPUSH", key, 1);
                if !list.is_empty() {
                    list.walk(0, Direction::Forward, |element| {
                        items.push(self, element.to_vec());
                        false
                    });
                }
                items.end(self);
            }
            ValueRef::Set(set) => self.set(key, set.iter()),
            ValueRef::Zset(zset) => self.zset(key, zset.iter()),
            ValueRef::Hash(hash) => self.hash(key, || hash.entries()),
            ValueRef::Stream(stream) => self.stream(key, stream),
            ValueRef::Extension(value) => {
                value.rewrite(key, BYTES_PER_COMMAND, &mut |args| self.command(args));
            }
        }
        self.expiry(key, record.expire_at);
    }

    fn batch(&mut self, head: &Head, batch: &Batch) {
        self.set(
            &head.key,
            batch.items().filter_map(|item| match item {
                Item::Member(name) => Some(Element::Bytes(name)),
                _ => None,
            }),
        );
        self.zset(
            &head.key,
            batch.items().filter_map(|item| match item {
                Item::Scored(name, score) => Some((Element::Bytes(name), score)),
                _ => None,
            }),
        );
        self.hash(&head.key, || {
            batch.items().filter_map(|item| match item {
                Item::Field(name, value, expiry) => {
                    Some((Element::Bytes(name), value.into(), expiry))
                }
                _ => None,
            })
        });
        self.expiry(&head.key, if batch.is_last { head.expire_at } else { None });
    }

    fn expiry(&mut self, key: &[u8], expire_at: Option<i64>) {
        if let Some(at_ms) = expire_at {
            self.command(&[b"PEXPIREAT", key, at_ms.to_string().as_bytes()]);
        }
    }

    fn set<'e>(&mut self, key: &[u8], members: impl Iterator<Item = Element<'e>>) {
        let mut items = Items::new(b"SADD", key, 1);
        members.for_each(|member| items.push(self, member.to_vec()));
        items.end(self);
    }

    fn zset<'e>(&mut self, key: &[u8], members: impl Iterator<Item = (Element<'e>, f64)>) {
        let mut items = Items::new(b"ZADD", key, 2);
        for (member, score) in members {
            let mut text = Vec::new();
            write_double(&mut text, score);
            items.push(self, text);
            items.push(self, member.to_vec());
        }
        items.end(self);
    }

    fn string(&mut self, key: &[u8], text: &(impl Long + ?Sized)) {
        let mut buffer = Vec::new();
        if text.size() <= BYTES_PER_COMMAND {
            return self.command(&[b"SET", key, text.part(0..text.size(), &mut buffer)]);
        }
        // The last part comes first, so that the string never grows by a copy.
        for range in text.ranges(BYTES_PER_COMMAND).rev() {
            let (offset, part) = (range.start.to_string(), text.part(range, &mut buffer));
            self.command(&[b"SETRANGE", key, offset.as_bytes(), part]);
        }
    }

    fn hash<'e, I: Iterator<Item = Entry<'e>>>(&mut self, key: &[u8], entries: impl Fn() -> I) {
        let mut items = Items::new(b"HMSET", key, 2);
        for (field, value, _) in entries() {
            items.push(self, field.to_vec());
            items.push(self, value.to_vec());
        }
        items.end(self);
        let expiring = entries().filter_map(|(field, _, expiry)| Some((field, expiry?)));
        for (field, at_ms) in expiring {
            let (at, field): (_, Element<'_>) = (at_ms.to_string(), field);
            let field = field.to_vec();
            self.command(&[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", &field]);
        }
    }

    fn stream(&mut self, key: &[u8], stream: &Stream) {
        for (name, group) in stream.groups() {
            self.group(key, name, group, stream.log());
        }
        for entry in stream.log().range(Id::MIN, Id::MAX) {
            let id = entry.id.text();
            let parts: Vec<Vec<u8>> =
                entry.fields().flat_map(|(f, v)| [f.to_vec(), v.to_vec()]).collect();
            let mut args: Vec<&[u8]> = vec![b"XADD", key, &id];
            args.extend(parts.iter().map(Vec::as_slice));
            self.command(&args);
        }
        let counters = stream.counters();
        if stream.is_empty() {
            // XADD with MAXLEN 0 creates an empty stream, because the new entry is trimmed at once.
            self.command(&[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"x", b"y"]);
        }
        let added = counters.entries_added.to_string();
        self.command(&[
            b"XSETID",
            key,
            &counters.last_id.text(),
            b"ENTRIESADDED",
            added.as_bytes(),
            b"MAXDELETEDID",
            &counters.max_deleted_id.text(),
        ]);
        for (name, group) in stream.groups() {
            // Redis 8 lowers this number to that of the added entries, so it comes after XSETID.
            if let Some(read) = group.entries_read.map(|read| read.to_string()) {
                let (last_id, read) = (group.last_id.text(), read.as_bytes());
                self.command(&[b"XGROUP", b"SETID", key, name, &last_id, b"ENTRIESREAD", read]);
            }
            let owned = group.pending_from(Id::MIN).filter(|(_, it)| it.consumer.is_some());
            let kept = owned.filter(|(id, _)| stream.log().get(*id).is_some());
            kept.for_each(|(id, pending)| self.claim(key, name, group, id, pending));
            // Also repeats the entries that are no longer in the stream, to restore the order.
            for (id, count) in group.released() {
                self.release(key, name, id, count);
            }
        }
        // Older servers can load the file if only the statistics are left.
        let is_needed = |it: &&Idempotency| it.records_len() > 0 || it.window() != Window::DEFAULT;
        if let Some(state) = stream.idempotency().filter(is_needed) {
            self.idempotency(key, state);
        }
    }

    fn idempotency(&mut self, key: &[u8], state: &Idempotency) {
        let (duration, size) =
            (state.window().duration_s.to_string(), state.window().size.to_string());
        let (duration, size) = (duration.as_bytes(), size.as_bytes());
        self.command(&[b"XCFGSET", key, b"IDMP-DURATION", duration, b"IDMP-MAXSIZE", size]);
        for (name, producer) in state.producers() {
            for (idempotent_id, entry) in producer.records() {
                self.command(&[b"XIDMPRECORD", key, name, idempotent_id, &entry.text()]);
            }
        }
    }

    fn release(&mut self, key: &[u8], group: &[u8], id: Id, delivery_count: u64) {
        let (id, count) = (&id.text()[..], delivery_count.to_string());
        let options: [&[u8]; 3] = [b"RETRYCOUNT", count.as_bytes(), b"FORCE"];
        self.command(&[&[b"XNACK", key, group, b"FAIL", b"IDS", b"1", id][..], &options].concat());
    }

    /// Creates a group with its consumers, and those pending entries that are no longer in the
    /// stream. The stream is empty before and afterwards.
    fn group(&mut self, key: &[u8], name: &[u8], group: &Group, log: &Log) {
        self.command(&[b"XGROUP", b"CREATE", key, name, &group.last_id.text(), b"MKSTREAM"]);
        for consumer in group.consumers() {
            self.command(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer.name()]);
        }
        let mut has_placeholder = false;
        for (id, pending) in group.pending_from(Id::MIN).filter(|(id, _)| log.get(*id).is_none()) {
            // XCLAIM ignores an ID without an entry. Each placeholder replaces the previous one.
            self.command(&[b"XADD", key, b"MAXLEN", b"1", &id.text(), b"x", b"y"]);
            self.claim(key, name, group, id, pending);
            has_placeholder = true;
        }
        if has_placeholder {
            self.command(&[b"XTRIM", key, b"MAXLEN", b"0"]);
            self.command(&[b"XSETID", key, b"0-0"]);
        }
    }

    fn claim(&mut self, key: &[u8], name: &[u8], group: &Group, id: Id, pending: &Pending) {
        if pending.consumer.is_none() {
            return self.release(key, name, id, pending.delivery_count);
        }
        self.command(&[
            b"XCLAIM",
            key,
            name,
            group.owner(pending),
            b"0",
            &id.text(),
            b"TIME",
            pending.delivery_time.to_string().as_bytes(),
            b"RETRYCOUNT",
            pending.delivery_count.to_string().as_bytes(),
            b"JUSTID",
            b"FORCE",
        ]);
    }
}

/// Distributes elements over commands of limited length.
struct Items<'a> {
    name: &'a [u8],
    key: &'a [u8],
    args_per_item: usize,
    args: Vec<Vec<u8>>,
    bytes: usize,
}

impl<'a> Items<'a> {
    fn new(name: &'a [u8], key: &'a [u8], args_per_item: usize) -> Self {
        Items { name, key, args_per_item, args: Vec::new(), bytes: 0 }
    }

    fn push(&mut self, base: &mut Base<'_, impl Output>, arg: Vec<u8>) {
        self.bytes += arg.len();
        self.args.push(arg);
        let is_full = self.args.len() == self.args_per_item * ITEMS_PER_COMMAND
            || self.bytes >= BYTES_PER_COMMAND;
        if is_full && self.args.len().is_multiple_of(self.args_per_item) {
            self.end(base);
        }
    }

    fn end(&mut self, base: &mut Base<'_, impl Output>) {
        if !self.args.is_empty() {
            let mut command = vec![self.name, self.key];
            command.extend(self.args.iter().map(Vec::as_slice));
            base.command(&command);
            self.args.clear();
            self.bytes = 0;
        }
    }
}
