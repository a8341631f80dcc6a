//! The RDB encoding of streams: nodes, counters, consumer groups and idempotent IDs. Values that
//! older formats lack are filled in the way Redis does it.
//!
//! Two features of Redis 8 have their own formats. Idempotent XADD remembers the *idempotent IDs*
//! of recent messages to detect duplicates, and XNACK leaves pending entries *released*, that is,
//! without a consumer.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{CorruptData, RdbOutput, RdbSource, ReadLimits, length, string};
use crate::data::listpack::Listpack;
use crate::value::Stream;
use crate::value::stream::{
    COUNT_MAX, Consumer, ConsumerGroup, Id, Idempotency, IdempotencyWindow, Invalid, MessageKey,
    PendingEntry, StreamBuilder, StreamCounters,
};

/// The formats of streams. Each contains everything that the one before it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamFormat {
    /// Entries, consumer groups and pending entries (Redis: RDB_TYPE_STREAM_LISTPACKS).
    Entries,
    /// `Entries`, and the counters of added and removed entries (Redis:
    /// RDB_TYPE_STREAM_LISTPACKS_2).
    Counters,
    /// `Counters`, and the time of each consumer's last activity (Redis:
    /// RDB_TYPE_STREAM_LISTPACKS_3).
    ActiveTimes,
    /// `ActiveTimes`, and at the end the state of idempotent XADD (Redis 8.6).
    Idempotency,
    /// `Idempotency`, and after each group the IDs of its released entries (Redis 8.8).
    Released,
}

impl StreamFormat {
    /// The oldest format that loses nothing of a stream.
    pub(super) fn of(stream: &Stream) -> StreamFormat {
        if stream.has_released() {
            StreamFormat::Released
        } else if stream.idempotency().is_some() {
            StreamFormat::Idempotency
        } else {
            StreamFormat::ActiveTimes
        }
    }
}

// ---- writing

/// Appends a stream in any format but the oldest. If `format` cannot represent released entries,
/// they are assigned to a consumer with an empty name.
pub(super) fn write(out: &mut impl RdbOutput, stream: &Stream, format: StreamFormat) {
    length::write(out.bytes(), stream.log().node_count() as u64);
    for node in stream.log().nodes() {
        string::write(out, &node.master.to_bytes());
        string::write(out, node.listpack.as_bytes());
        out.end_element();
    }

    let counters = stream.counters();
    length::write(out.bytes(), counters.length);
    write_id(out, counters.last_id);
    write_id(out, counters.first_id);
    write_id(out, counters.max_deleted_id);
    length::write(out.bytes(), counters.entries_added);

    length::write(out.bytes(), stream.groups_len() as u64);
    for (name, group) in stream.groups() {
        string::write(out, name);
        if format == StreamFormat::Released {
            write_group(out, group, format);
            write_released(out, group);
        } else {
            write_group(out, &without_released(group), format);
        }
    }

    if format >= StreamFormat::Idempotency {
        write_idempotency(
            out,
            stream.idempotency().unwrap_or(&Idempotency::new(IdempotencyWindow::DEFAULT)),
        );
    }
}

/// Gives the released entries to a consumer with an empty name. Their delivery time stays 0, so any
/// consumer can still claim them at once.
fn without_released(group: &ConsumerGroup) -> Cow<'_, ConsumerGroup> {
    let mut changed = Cow::Borrowed(group);
    for (id, count) in group.released() {
        let group = changed.to_mut();
        if let Some(consumer) = group.find_consumer(b"").or_else(|| group.create_consumer(b"", 0)) {
            group.set_pending(id, PendingEntry::new(consumer, 0, count));
        }
    }
    changed
}

fn write_released(out: &mut impl RdbOutput, group: &ConsumerGroup) {
    length::write(out.bytes(), group.released_len() as u64);
    for (id, _) in group.released() {
        out.bytes().extend_from_slice(&id.to_bytes());
        out.end_element();
    }
}

fn write_idempotency(out: &mut impl RdbOutput, state: &Idempotency) {
    length::write(out.bytes(), state.window().duration_s);
    length::write(out.bytes(), state.window().size);

    length::write(out.bytes(), state.producers().len() as u64);
    for (name, producer) in state.producers() {
        string::write(out, name);
        length::write(out.bytes(), producer.records().len() as u64);
        for (idempotent_id, entry) in producer.records() {
            string::write(out, idempotent_id);
            write_id(out, entry);
            out.end_element();
        }
    }

    length::write(out.bytes(), state.added);
    length::write(out.bytes(), state.duplicates);
}

/// Appends both halves of an ID in the encoding of lengths.
fn write_id(out: &mut impl RdbOutput, id: Id) {
    length::write(out.bytes(), id.ms);
    length::write(out.bytes(), id.seq);
}

fn write_group(out: &mut impl RdbOutput, group: &ConsumerGroup, format: StreamFormat) {
    write_id(out, group.last_id);
    length::write(out.bytes(), group.entries_read.unwrap_or(-1) as u64);

    length::write(out.bytes(), group.pending_len() as u64);
    for (id, pending) in group.pending_from(Id::MIN) {
        out.bytes().extend_from_slice(&id.to_bytes());
        out.bytes().extend_from_slice(&pending.delivery_time.to_le_bytes());
        length::write(out.bytes(), pending.delivery_count);
        out.end_element();
    }

    length::write(out.bytes(), group.consumers_len() as u64);
    for consumer in group.consumers() {
        write_consumer(out, consumer, format);
    }
}

fn write_consumer(out: &mut impl RdbOutput, consumer: &Consumer, format: StreamFormat) {
    string::write(out, consumer.name());
    out.bytes().extend_from_slice(&consumer.seen_time.to_le_bytes());
    if format >= StreamFormat::ActiveTimes {
        out.bytes().extend_from_slice(&consumer.active_time.to_le_bytes());
    }

    length::write(out.bytes(), consumer.pending_len() as u64);
    for id in consumer.pending_from(Id::MIN) {
        out.bytes().extend_from_slice(&id.to_bytes());
        out.end_element();
    }
}

// ---- reading

/// Reads a stream in any of the formats.
pub(super) fn read(
    source: &mut impl RdbSource,
    limits: ReadLimits,
    format: StreamFormat,
) -> Result<Stream, CorruptData> {
    let mut builder = StreamBuilder::default();
    for _ in 0..length::read_plain(source)? {
        let (master, listpack) = read_node(source, limits)?;
        builder.push_node(master, listpack).map_err(|Invalid| CorruptData::Elements)?;
    }

    let counters = read_counters(source, format, builder.first_id())?;
    let mut stream = builder.finish(counters).map_err(|Invalid| CorruptData::Elements)?;
    let counters = *stream.counters();

    for _ in 0..length::read_plain(source)? {
        let name = read_string(source, limits)?;
        let group = read_group(source, limits, format, &counters)?;
        if !stream.create_group(&name, group) {
            return Err(CorruptData::Elements);
        }
    }

    if format >= StreamFormat::Idempotency {
        stream.set_idempotency(read_idempotency(source, limits)?, limits.window);
    }
    Ok(stream)
}

fn read_idempotency(
    source: &mut impl RdbSource,
    limits: ReadLimits,
) -> Result<Idempotency, CorruptData> {
    let window = IdempotencyWindow {
        duration_s: length::read_plain(source)?,
        size: length::read_plain(source)?,
    };
    if !window.is_valid() {
        return Err(CorruptData::Elements);
    }

    let mut state = Idempotency::new(window);
    for _ in 0..length::read_plain(source)? {
        let producer = &read_string(source, limits)?;
        for _ in 0..length::read_plain(source)? {
            let message = MessageKey { producer, idempotent_id: &read_string(source, limits)? };
            let is_named = !producer.is_empty() && !message.idempotent_id.is_empty();
            if !is_named || state.find(message).is_some() {
                return Err(CorruptData::Elements);
            }
            state.record(message, read_id(source)?, 0);
        }
    }

    state.added = length::read_plain(source)?.min(COUNT_MAX);
    state.duplicates = length::read_plain(source)?.min(COUNT_MAX);
    Ok(state)
}

fn read_string(source: &mut impl RdbSource, limits: ReadLimits) -> Result<Vec<u8>, CorruptData> {
    let mut bytes = Vec::new();
    string::read(source, limits)?.write_over(&mut bytes);
    Ok(bytes)
}

fn read_node(
    source: &mut impl RdbSource,
    limits: ReadLimits,
) -> Result<(Id, Listpack), CorruptData> {
    let master = read_string(source, limits)?.try_into().map_err(|_| CorruptData::Elements)?;
    Ok((Id::from_bytes(master), string::read_listpack(source, limits)?))
}

fn read_id(source: &mut impl RdbSource) -> Result<Id, CorruptData> {
    Ok(Id { ms: length::read_plain(source)?, seq: length::read_plain(source)? })
}

/// Reads an ID stored as 16 big-endian bytes rather than as two lengths.
fn read_raw_id(source: &mut impl RdbSource) -> Result<Id, CorruptData> {
    string::take_array(source).map(Id::from_bytes)
}

fn read_time(source: &mut impl RdbSource) -> Result<i64, CorruptData> {
    string::take_array(source).map(i64::from_le_bytes)
}

fn read_counters(
    source: &mut impl RdbSource,
    format: StreamFormat,
    first_id: Id,
) -> Result<StreamCounters, CorruptData> {
    let length = length::read_plain(source)?;
    let last_id = read_id(source)?;
    if format == StreamFormat::Entries {
        let max_deleted_id = Id::MIN;
        return Ok(StreamCounters {
            length,
            first_id,
            last_id,
            max_deleted_id,
            entries_added: length,
        });
    }

    let first_id = read_id(source)?;
    let max_deleted_id = read_id(source)?;
    let entries_added = length::read_plain(source)?;
    Ok(StreamCounters { length, first_id, last_id, max_deleted_id, entries_added })
}

/// The pending entries of a group that is being read. They have no consumer at first.
type PendingEntries = BTreeMap<Id, PendingEntry>;

/// Reads a consumer group. The file lists all pending entries first. After that, each must be named
/// exactly once, by a consumer or as released.
fn read_group(
    source: &mut impl RdbSource,
    limits: ReadLimits,
    format: StreamFormat,
    counters: &StreamCounters,
) -> Result<ConsumerGroup, CorruptData> {
    let last_id = read_id(source)?;
    let entries_read = match format {
        StreamFormat::Entries => counters.read_upto(last_id),
        _ => Some(length::read_plain(source)? as i64).filter(|&read| read >= 0),
    };
    let mut group = ConsumerGroup::new(last_id, entries_read);

    let mut entries = PendingEntries::new();
    for _ in 0..length::read_plain(source)? {
        let id = read_raw_id(source)?;
        let delivery_time = read_time(source)?;
        let mut pending = PendingEntry::released(length::read_plain(source)?.min(COUNT_MAX));
        pending.delivery_time = delivery_time;
        // No entry can have the ID 0-0.
        if id == Id::MIN || entries.insert(id, pending).is_some() {
            return Err(CorruptData::Elements);
        }
    }

    for _ in 0..length::read_plain(source)? {
        let name = read_string(source, limits)?;
        read_consumer(source, format, &mut group, &name, &mut entries)?;
    }

    let released = if format == StreamFormat::Released { length::read_plain(source)? } else { 0 };
    for _ in 0..released {
        let id = read_raw_id(source)?;
        let pending = entries.remove(&id).filter(|pending| pending.consumer.is_none());
        group.set_pending(
            id,
            PendingEntry::released(pending.ok_or(CorruptData::Elements)?.delivery_count),
        );
    }

    // The file does not record the order of entries with the same delivery time, so they are
    // inserted in ID order.
    for (id, pending) in entries {
        pending.consumer.ok_or(CorruptData::Elements)?;
        group.set_pending(id, pending);
    }
    Ok(group)
}

/// Reads a consumer after its name, and makes it the owner of its entries in `entries`.
fn read_consumer(
    source: &mut impl RdbSource,
    format: StreamFormat,
    group: &mut ConsumerGroup,
    name: &[u8],
    entries: &mut PendingEntries,
) -> Result<(), CorruptData> {
    let seen_time = read_time(source)?;
    let consumer = group.create_consumer(name, seen_time).ok_or(CorruptData::Consumers)?;
    group.consumer_mut(consumer).active_time =
        if format >= StreamFormat::ActiveTimes { read_time(source)? } else { seen_time };

    for _ in 0..length::read_plain(source)? {
        let pending = entries.get_mut(&read_raw_id(source)?).ok_or(CorruptData::Elements)?;
        if pending.consumer.replace(consumer).is_some() {
            return Err(CorruptData::Elements);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{WriteOptions, tests, value};
    use super::*;
    use crate::value::stream::Limits;
    use crate::value::{NewValue, Value, ValueRef};

    /// Payloads of streams from Redis 7.2.6: a name, the digest, and the payload in hex. A name
    /// with `-plain` has the same stream as the line before it, but without compression.
    const PAYLOADS: &str = include_str!("../../../tests/data/dump-streams-7.2.tsv");
    /// Payloads of Redis 8.6 and 8.8.
    const NEWER_PAYLOADS: &str = include_str!("../../../tests/data/dump-streams-8.tsv");
    const LIMITS: ReadLimits = ReadLimits { string_bytes_max: 1 << 20, ..ReadLimits::DEFAULT };
    const STREAM_2: u8 = 19;
    const STREAM: u8 = 15;

    /// Returns the name and the encoded value without the footer.
    fn vectors() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
        tests::vectors(PAYLOADS).map(|(columns, value)| (columns[0], value))
    }

    fn newer_vectors() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
        tests::vectors(NEWER_PAYLOADS).map(|(columns, value)| (columns[0], value))
    }

    fn vector(wanted: &str) -> Vec<u8> {
        vectors().find(|(name, _)| *name == wanted).expect("it is there").1
    }

    fn read(mut bytes: &[u8]) -> Result<Stream, CorruptData> {
        match value::read(&mut bytes, &mut Vec::new(), LIMITS)? {
            NewValue::Owned(Value::Stream(stream)) => Ok(*stream),
            other => panic!("{other:?} is no stream"),
        }
    }

    fn written(stream: &Stream) -> Vec<u8> {
        let mut out = Vec::new();
        value::write(&mut out, ValueRef::Stream(stream), WriteOptions { compress: false });
        out
    }

    #[test]
    fn payloads_of_redis_can_be_read_and_written() {
        assert!(vectors().count() >= 10);
        let mut before = None;
        for (name, bytes) in vectors() {
            let stream = read(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
            if name.ends_with("-plain") {
                assert_eq!(before.as_ref(), Some(&stream), "{name}");
                // The only node of "tomb" has no entries, so it is dropped.
                assert_eq!(written(&stream) == bytes, name != "tomb-plain", "{name}");
            }
            assert_eq!(read(&written(&stream)).as_ref(), Ok(&stream), "{name}");
            before = Some(stream);
        }
    }

    #[test]
    fn entries_are_stored_as_redis_does() {
        let mut stream = Stream::new();
        let limits = Limits { node_bytes: 4096, node_entries: 5 };
        let entries: [(u64, u64, &[&str]); 5] = [
            (1526919030474, 55, &["temperature", "21", "humidity", "40"]),
            (1526919030475, 0, &["temperature", "21.5", "humidity", "41"]),
            (1526919030479, 0, &["temperature", "21.5"]),
            (1526919030479, 1, &["humidity", "41", "temperature", "-7"]),
            (
                u64::MAX,
                1,
                &["temperature", "9223372036854775807", "humidity", "9223372036854775808"],
            ),
        ];
        for (ms, seq, parts) in entries {
            stream.append(Id { ms, seq }, parts.iter().map(|part| part.as_bytes()), limits);
        }
        assert_eq!(written(&stream), vector("fields-plain"));
    }

    /// Encodes a stream in an older format.
    fn old_form(stream: &Stream, format: StreamFormat) -> Vec<u8> {
        let mut out = vec![if format == StreamFormat::Entries { STREAM } else { STREAM_2 }];
        length::write(&mut out, stream.log().node_count() as u64);
        for node in stream.log().nodes() {
            string::write(&mut out, &node.master.to_bytes());
            string::write(&mut out, node.listpack.as_bytes());
        }
        let counters = stream.counters();
        length::write(&mut out, counters.length);
        write_id(&mut out, counters.last_id);
        if format != StreamFormat::Entries {
            write_id(&mut out, counters.first_id);
            write_id(&mut out, counters.max_deleted_id);
            length::write(&mut out, counters.entries_added);
        }
        length::write(&mut out, stream.groups_len() as u64);
        for (name, group) in stream.groups() {
            string::write(&mut out, name);
            write_old_group(&mut out, group, format);
        }
        out
    }

    /// Does the same as [`write_group`], but leaves out the values that the format lacks.
    fn write_old_group(out: &mut Vec<u8>, group: &ConsumerGroup, format: StreamFormat) {
        const TIME_BYTES: usize = 8;
        let (mut whole, mut head) = (Vec::new(), Vec::new());
        write_group(&mut whole, group, StreamFormat::ActiveTimes);
        write_id(&mut head, group.last_id);
        let id_bytes = head.len();
        length::write(&mut head, group.entries_read.unwrap_or(-1) as u64);
        let (mut consumers, mut consumers_bytes) = (Vec::new(), 0);
        for consumer in group.consumers() {
            let mut one = Vec::new();
            write_consumer(&mut one, consumer, StreamFormat::ActiveTimes);
            consumers_bytes += one.len();
            let seen = 1 + consumer.name().len();
            one.drain(seen + TIME_BYTES..seen + 2 * TIME_BYTES);
            consumers.extend_from_slice(&one);
        }
        let pending = head.len()..whole.len() - consumers_bytes;
        out.extend_from_slice(if format == StreamFormat::Entries {
            &head[..id_bytes]
        } else {
            &head
        });
        out.extend_from_slice(&whole[pending]);
        out.extend_from_slice(&consumers);
    }

    #[test]
    fn older_formats_can_be_read() {
        let stream = read(&vector("groups-plain")).expect("a stream");
        let second = read(&old_form(&stream, StreamFormat::Counters)).expect("a stream");
        assert_eq!(second.counters(), stream.counters());
        for ((name, old), (_, new)) in second.groups().zip(stream.groups()) {
            assert_eq!(old.entries_read, new.entries_read, "{}", name.escape_ascii());
            assert_eq!(old.pending_len(), new.pending_len());
            assert!(old.consumers().all(|one| one.active_time == one.seen_time));
        }
        let first = read(&old_form(&stream, StreamFormat::Entries)).expect("a stream");
        let StreamCounters { length, last_id, first_id, .. } = *stream.counters();
        let max_deleted_id = Id::MIN;
        let expected =
            StreamCounters { length, last_id, first_id, max_deleted_id, entries_added: length };
        assert_eq!(*first.counters(), expected);
        for (_, group) in first.groups() {
            assert_eq!(group.entries_read, expected.read_upto(group.last_id));
        }
    }

    #[test]
    fn an_older_format_keeps_released_entries_pending() {
        let (_, bytes) = newer_vectors().find(|(name, _)| *name == "both").expect("it is there");
        let (stream, mut older) = (read(&bytes).expect("a stream"), vec![21]);
        write(&mut older, &stream, StreamFormat::ActiveTimes);
        let older = read(&older).expect("a stream");
        assert_eq!((older.counters(), older.idempotency()), (stream.counters(), None));
        let group = older.group(b"g").expect("a group");
        let heir = group.consumer(group.find_consumer(b"").expect("a consumer"));
        assert_eq!((group.pending_len(), group.released_len(), heir.pending_len()), (3, 0, 2));
    }

    #[test]
    fn inconsistent_streams_are_refused() {
        let node =
            b"\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\x1d\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\
                     \x01\x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff";
        let stream = |nodes: &[&[u8]], rest: &[u8]| {
            let mut bytes = vec![21, nodes.len() as u8];
            for node in nodes.iter() {
                bytes.extend_from_slice(node);
            }
            bytes.extend_from_slice(rest);
            read(&bytes).map(|stream| stream.len())
        };
        let counters: &[u8] = b"\x01\x01\x01\x01\x01\0\0\x01";
        let with = |rest: &[u8]| stream(&[node], &[counters, rest].concat());
        assert_eq!(with(b"\0"), Ok(1));
        assert_eq!(stream(&[node, node], &[counters, b"\0"].concat()), Err(CorruptData::Elements));
        // Errors in the length and in the last ID.
        assert_eq!(stream(&[node], b"\x02\x01\x01\x01\x01\0\0\x01\0"), Err(CorruptData::Elements));
        assert_eq!(stream(&[], b"\x01\x01\x01\x01\x01\0\0\x01\0"), Err(CorruptData::Elements));
        assert_eq!(stream(&[node], b"\x01\x01\0\x01\x01\0\0\x01\0"), Err(CorruptData::Elements));
        assert_eq!(stream(&[], b"\0\x01\x01\0\0\0\0\x01\0"), Ok(0));
        // Two groups with the same name.
        let group: &[u8] = b"\x01g\0\0\0\0\0";
        assert_eq!(with(&[b"\x01", group].concat()), Ok(1));
        assert_eq!(with(&[b"\x02", group, group].concat()), Err(CorruptData::Elements));
        // One pending entry that belongs to no consumer, to alice, to alice twice, or to two
        // consumers.
        let one: &[u8] = b"\x01\x01g\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\
                           \0\0\0\0\0\0\0\0\x01";
        let pending = |consumers: &[&[u8]]| with(&[&[one], consumers].concat().concat());
        let times: &[u8] = &[0; 16];
        let alice = [b"\x01a", times, b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01"].concat();
        let bob = [b"\x01b", times, b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01"].concat();
        assert_eq!(pending(&[b"\0"]), Err(CorruptData::Elements));
        assert_eq!(pending(&[b"\x01", &alice]), Ok(1));
        assert_eq!(pending(&[b"\x02", &alice, &alice]), Err(CorruptData::Consumers));
        assert_eq!(pending(&[b"\x02", &alice, &bob]), Err(CorruptData::Elements));
        // A length that is greater than the rest of the payload.
        assert_eq!(read(b"\x15\x81\xff\xff\xff\xff\xff\xff\xff\xff"), Err(CorruptData::Truncated));
        assert_eq!(with(b"\x81\xff\xff\xff\xff\xff\xff\xff\xff"), Err(CorruptData::Truncated));
    }
}
