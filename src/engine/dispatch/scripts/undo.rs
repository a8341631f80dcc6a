//! An undo log, with which the writes of a script can be rolled back (`confinement.rs`).
//!
//! Before a command changes a key, the log saves what is needed to restore it. A small value is
//! copied, and a large list, stream or module value shares its parts with a copy-on-write clone. Of
//! a large string, hash, set or sorted set, only the command's [`Footprint`] is saved, so that a
//! cheap command stays cheap.
//!
//! A rollback consists of further writes in the same execution unit. Replicas, the AOF, snapshots,
//! indexes and client-side caches therefore follow it like any other change.

use std::collections::BTreeMap;
use std::ops::Range;

use base::numbers::{parse_i64, write_double};
use base::resp::{Args, Error, Output, OwnedArgs, ReplyReader, Token};
use clients::Client;
use config::acl::Access;
use persistence::snapshot::file_dialect;
use storage::keyspace::events::EventClass;
use storage::keyspace::{FreeMode, Key};
use storage::rdb::commands::bless_command;
use storage::rdb::{WriteOptions, dump};
use storage::value::zset::{LexRange, ScoreRange, ranks_between};
use storage::value::{NewValue, Record, Value, ValueMut, ValueRef, Zset};

use crate::core::Core;
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::context::CallEnv;
use crate::dispatch::execute::{self, Request};
use crate::dispatch::keyspec::{KeySearch, keys_of};
use crate::dispatch::{linked_keys, permissions, saving};

/// A value up to this size is copied, which is faster than looking up its elements.
const SMALL_BYTES_MAX: usize = 1024;
/// The number of bytes that an unaligned 64-bit integer touches.
const BIT_FIELD_BYTES_MAX: usize = 9;

/// The part of a value that a write command can change. Any command may also change the key's
/// expiry or blessing, and delete a collection by removing its last element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Footprint {
    /// Anything. This is always correct, but slow for a large value.
    Value,
    /// Nothing: the command only removes the expiry, or changes the blessing.
    Persistence,
    /// Nothing, if the TTL that follows the key is positive.
    Lifetime,
    /// Nothing, if the Unix time that follows the key is in the future.
    Deadline {
        unit_ms: u16,
    },
    /// The fields or members that are among the arguments.
    Elements,
    /// The members of a set that the reply lists, with [`Core::popped_expiries`].
    Replied,
    /// The members of a sorted set between the two bounds after the key.
    Ranks,
    Scores,
    LexRange,
    /// The members at one end of a sorted set. Their count may follow the key.
    Lowest,
    Highest,
    /// In both keys, the members that ZMOVE or BZMOVE selects from the first.
    Moved,
    /// The bit of a string whose offset follows the key.
    Bit,
    /// The integers within a string that SET and INCRBY operations name.
    BitFields,
    /// The bytes of a string whose offset and new contents follow the key.
    Bytes,
    /// What comes after the end of a string.
    Tail,
}

/// The state of an element before its first change. `None` means that it did not exist.
enum OldElement {
    /// The value and the expiry.
    Field(Option<(Vec<u8>, Option<i64>)>),
    /// The expiry.
    Member(Option<Option<i64>>),
    Score(Option<f64>),
}

/// The parts of a large value that commands have changed.
#[derive(Default)]
struct OldParts {
    expire_at: Option<i64>,
    is_blessed: bool,
    elements: BTreeMap<Vec<u8>, OldElement>,
    /// The original length, if the value is a string.
    string_len: Option<usize>,
    /// The overwritten bytes of a string with their offsets, oldest first.
    patches: Vec<(usize, Vec<u8>)>,
}

enum OldValue {
    Missing,
    Copy(Record),
}

/// How to restore one key: first its `value`, and then the `parts` that had changed before that
/// was saved.
#[derive(Default)]
struct OldKey {
    value: Option<OldValue>,
    parts: Option<Box<OldParts>>,
}

/// The changed keys, by database and name.
#[derive(Default)]
pub(super) struct UndoLog(BTreeMap<(usize, Vec<u8>), OldKey>);

impl UndoLog {
    /// Call this before a write command. Fails if there is not enough memory for a copy.
    pub fn before_write(
        &mut self,
        core: &mut Core,
        db: usize,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), Error> {
        let destination = command.destination_db.and_then(|find_db| args.get(find_db(args)?));
        let destination = destination.and_then(|index| saving::existing_db(core, index));

        let mut keys = Vec::new();
        // A request with invalid arguments has no keys.
        let _ = keys_of(command, args, KeySearch::Keys, &mut keys);
        if !command.flags.contains(Flags::EDITS_READ_KEYS) {
            keys.retain(|key| permissions::access(key.flags).contains(Access::WRITE));
        }

        let named = keys.iter().map(|key| args.at(key.index));
        let linked = linked_keys::of_request(core, db, command, args);
        for name in named.chain(linked_keys::changed_names(&linked)) {
            let key = core.keyspace.key(name);
            for db in std::iter::once(db).chain(destination) {
                let old = self.0.entry((db, key.bytes().to_vec())).or_default();
                if old.value.is_some() {
                    continue;
                }

                let Some(record) = core.keyspace.peek(db, &key) else {
                    old.value = Some(OldValue::Missing);
                    continue;
                };
                if record.heap_bytes() <= SMALL_BYTES_MAX {
                    old.value = Some(OldValue::Copy(record.duplicate(key.bytes())));
                    continue;
                }

                let parts = old.parts.get_or_insert_with(|| Box::new(OldParts::of(record)));
                let now_ms = core.now.unix_ms() as i64;
                let saved = match command.footprint {
                    Footprint::Moved => {
                        let source = core.keyspace.peek(db, &core.keyspace.key(args.at(1)));
                        source.map_or(Some(()), |source| {
                            parts.save_moved(record.value(), source.value(), args)
                        })
                    }
                    footprint => parts.save(record.value(), footprint, args, now_ms),
                };
                if saved.is_none() {
                    old.value = Some(OldValue::Copy(copy_large(core, db, &key)?));
                }
            }
        }

        if command.footprint == Footprint::Replied {
            core.popped_expiries = Some(Vec::new());
        }
        Ok(())
    }

    /// Call this after a command with the footprint [`Footprint::Replied`].
    pub fn note_replied(&mut self, core: &mut Core, db: usize, key: &[u8], reply: &Output) {
        let mut expiries = core.popped_expiries.take().unwrap_or_default().into_iter();
        let Some(OldKey { value: None, parts: Some(parts) }) = self.0.get_mut(&(db, key.to_vec()))
        else {
            return;
        };

        let mut reader = ReplyReader::of_output(reply);
        while let Some(token) = reader.token() {
            if let Token::Bulk(len) = token
                && let Some(member) = reader.string(len)
            {
                let old = OldElement::Member(Some(expiries.next().flatten()));
                parts.elements.entry(member.to_vec()).or_insert(old);
            }
        }
    }

    /// Keeps the changes. Large copies are freed in the background.
    pub fn commit(self, core: &mut Core) {
        for old in self.0.into_values() {
            if let Some(OldValue::Copy(record)) = old.value
                && let Some(value) = record.into_boxed()
            {
                core.keyspace.discard(value);
            }
        }
    }

    /// Restores all keys. This changes the client's database and discards its output, so the caller
    /// must have set both aside.
    pub fn roll_back(self, core: &mut Core, client: &mut Client, env: &mut CallEnv<'_>) {
        for ((db, name), old) in self.0 {
            client.db = db;
            let key = core.keyspace.key(&name);
            let mut rollback = Rollback { core, client, env: env.reborrow(), key };
            match old.value {
                Some(OldValue::Missing) => rollback.run(b"UNLINK", &[]),
                Some(OldValue::Copy(record)) => rollback.restore_record(record),
                None => {}
            }
            if let Some(parts) = old.parts {
                rollback.restore_parts(&parts);
            }
        }
    }
}

impl OldParts {
    fn of(record: &Record) -> OldParts {
        let string_len =
            if let ValueRef::String(text) = record.value() { Some(text.len()) } else { None };
        OldParts {
            expire_at: record.expire_at(),
            is_blessed: record.is_blessed(),
            string_len,
            ..OldParts::default()
        }
    }

    /// Saves the footprint of a request. Returns `None` if the whole value must be saved instead.
    fn save(
        &mut self,
        value: ValueRef<'_>,
        footprint: Footprint,
        args: Args<'_>,
        now_ms: i64,
    ) -> Option<()> {
        match (footprint, value) {
            (Footprint::Persistence | Footprint::Replied | Footprint::Tail, _) => {}
            (Footprint::Lifetime, _) if parse_i64(args.at(2))? > 0 => {}
            (Footprint::Deadline { unit_ms }, _)
                if parse_i64(args.at(2))?.saturating_mul(unit_ms.into()) > now_ms => {}
            (Footprint::Elements, _) => {
                for name in args.iter_from(2) {
                    self.elements.entry(name.to_vec()).or_insert(OldElement::of(value, name)?);
                }
            }
            (Footprint::Bit, ValueRef::String(text)) => {
                self.save_bytes(text, parse_index(args.at(2))? / 8, 1)
            }
            (Footprint::BitFields, ValueRef::String(text)) => {
                for at in 2..args.len() {
                    let word = args.at(at);
                    if word.eq_ignore_ascii_case(b"SET") || word.eq_ignore_ascii_case(b"INCRBY") {
                        let bit = bit_field_offset(args.get(at + 1)?, args.get(at + 2)?)?;
                        self.save_bytes(text, bit / 8, BIT_FIELD_BYTES_MAX);
                    }
                }
            }
            (Footprint::Bytes, ValueRef::String(text)) => {
                self.save_bytes(text, parse_index(args.at(2))?, args.at(3).len());
            }
            (_, ValueRef::Zset(zset)) => {
                for (member, score) in zset.range(removed_ranks(zset, footprint, args)?) {
                    self.elements.entry(member.to_vec()).or_insert(OldElement::Score(Some(score)));
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Like [`OldParts::save`], for [`Footprint::Moved`].
    fn save_moved(
        &mut self,
        value: ValueRef<'_>,
        source: ValueRef<'_>,
        args: Args<'_>,
    ) -> Option<()> {
        let ValueRef::Zset(source) = source else { return None };
        for member in source.members(moved_ranks(source, args)?) {
            let name = member.to_vec();
            let old = OldElement::of(value, &name)?;
            self.elements.entry(name).or_insert(old);
        }
        Some(())
    }

    fn save_bytes(&mut self, text: &[u8], offset: usize, len: usize) {
        if let Some(rest) = text.get(offset..) {
            self.patches.push((offset, rest[..len.min(rest.len())].to_vec()));
        }
    }
}

impl OldElement {
    fn of(value: ValueRef<'_>, name: &[u8]) -> Option<OldElement> {
        Some(match value {
            ValueRef::Hash(hash) => {
                OldElement::Field(hash.entry(name).map(|(value, expiry)| (value.to_vec(), expiry)))
            }
            ValueRef::Set(set) => OldElement::Member(set.expiry(name)),
            ValueRef::Zset(zset) => OldElement::Score(zset.score(name)),
            _ => return None,
        })
    }
}

fn parse_index(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_i64(text)?).ok()
}

/// Returns the first bit of a field of BITFIELD. An offset with `#` counts in fields of that type.
fn bit_field_offset(encoding: &[u8], offset: &[u8]) -> Option<usize> {
    match offset.strip_prefix(b"#") {
        Some(index) => parse_index(index)?.checked_mul(parse_index(encoding.get(1..)?)?),
        None => parse_index(offset),
    }
}

fn removed_ranks(zset: &Zset, footprint: Footprint, args: Args<'_>) -> Option<Range<usize>> {
    let len = zset.len();
    let count = || Some(args.get(2).map_or(Some(1), parse_index)?.min(len));
    Some(match footprint {
        Footprint::Ranks => ranks_between(parse_i64(args.at(2))?, parse_i64(args.at(3))?, len),
        Footprint::Scores => zset.ranks_by_score(&ScoreRange::parse(args.at(2), args.at(3)).ok()?),
        Footprint::LexRange => zset.ranks_by_member(&LexRange::parse(args.at(2), args.at(3)).ok()?),
        Footprint::Lowest => 0..count()?,
        Footprint::Highest => len - count()?..len,
        _ => return None,
    })
}

/// Returns the ranks that ZMOVE or BZMOVE takes from `source`. In both, COUNT can only come last.
fn moved_ranks(source: &Zset, args: Args<'_>) -> Option<Range<usize>> {
    let last = args.len() - 1;
    let has_count = last > 4 && args.at(last - 1).eq_ignore_ascii_case(b"COUNT");
    let count = if has_count { Some(parse_index(args.at(last))?) } else { None };

    let len = source.len();
    if args.at(3).eq_ignore_ascii_case(b"BYSCORE") {
        let ranks = source.ranks_by_score(&ScoreRange::parse(args.get(4)?, args.get(5)?).ok()?);
        return Some(ranks.start..ranks.start + count.unwrap_or(len).min(ranks.len()));
    }

    let count = count.unwrap_or(1).min(len);
    Some(if args.at(3).eq_ignore_ascii_case(b"MIN") { 0..count } else { len - count..len })
}

/// Copies an existing key, sharing its parts if its type allows that.
fn copy_large(core: &mut Core, db: usize, key: &Key<'_>) -> Result<Record, Error> {
    let room_bytes = core.room_bytes(false);
    let record = core.keyspace.lookup_again(db, key).expect("the key exists");
    if !matches!(record.value(), ValueRef::List(_) | ValueRef::Stream(_) | ValueRef::Extension(_)) {
        if record.heap_bytes() > room_bytes {
            return Err(Error::OutOfMemory);
        }
        return Ok(record.duplicate(key.bytes()));
    }

    let expire_at = record.expire_at();
    let lru = record.lru();
    let is_blessed = record.is_blessed();
    let value = match record.into_boxed_mut() {
        Some(ValueMut::List(list)) => Value::List(list.share()),
        Some(ValueMut::Stream(stream)) => Value::Stream(Box::new(stream.share())),
        Some(ValueMut::Extension(value)) => Value::Extension(value.share()),
        _ => unreachable!("the other types have been copied"),
    };
    let mut copy = Record::new(key.bytes(), NewValue::Owned(value), expire_at);
    copy.set_lru(lru);
    copy.set_blessed(is_blessed);
    Ok(copy)
}

/// Restores one key in the client's database.
struct Rollback<'a> {
    core: &'a mut Core,
    client: &'a mut Client,
    env: CallEnv<'a>,
    key: Key<'a>,
}

impl Rollback<'_> {
    /// Runs a command on the key. It skips the gates, because a rollback must not fail.
    fn run(&mut self, name: &[u8], rest: &[&[u8]]) {
        let words = [name, self.key.bytes()].into_iter().chain(rest.iter().copied());
        self.run_words(&OwnedArgs::from_parts(words));
    }

    fn run_words(&mut self, words: &OwnedArgs) {
        let mut request = Request::unresolved(words.args());
        request.resolve_logged(self.core, self.env.table);

        let entry = request.entry.expect("a built-in command");
        execute::call_nested(self.core, self.client, &mut self.env, entry, &request);
        self.client.reply.output.reset();
    }

    fn is_blessed(&self) -> bool {
        self.core.keyspace.peek(self.client.db, &self.key).is_some_and(Record::is_blessed)
    }

    /// Does what RESTORE would do, but without its limits on the size of a value.
    fn restore_record(&mut self, record: Record) {
        let was_blessed = self.is_blessed();
        let Rollback { core, client, key, .. } = self;
        core.keyspace.remove(client.db, key, FreeMode::Lazily);
        core.propagate_deletions();

        if core.log.is_wanted() {
            let mut payload = Vec::new();
            let options = WriteOptions { compress: false };
            dump::write(&mut payload, record.value(), options, file_dialect(&core.config));
            let at = record.expire_at().unwrap_or(0).to_string();
            let words =
                [&b"RESTORE"[..], key.bytes(), at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
            core.log.push(client.db, words.into_iter());

            // RESTORE keeps the blessing of the key that it replaces.
            if record.is_blessed() != was_blessed {
                core.log
                    .push(client.db, bless_command(key.bytes(), record.is_blessed()).into_iter());
            }
        }

        core.keyspace.insert_record(client.db, client.db, key, record);
        core.keyspace.report_change(client.db, key, (EventClass::GENERIC, "restore"), 1);
    }

    fn restore_parts(&mut self, parts: &OldParts) {
        for (name, old) in &parts.elements {
            self.restore_element(name, old);
        }

        if let Some(len) = parts.string_len
            && let Some(record) = self.core.keyspace.peek(self.client.db, &self.key)
            && let ValueRef::String(text) = record.value()
        {
            let mut text = text.to_vec();
            for (offset, bytes) in parts.patches.iter().rev() {
                text[*offset..][..bytes.len()].copy_from_slice(bytes);
            }
            self.run(b"SET", &[&text[..len]]);
        }

        if parts.is_blessed != self.is_blessed() {
            let words = bless_command(self.key.bytes(), parts.is_blessed);
            self.run_words(&OwnedArgs::from_parts(words.into_iter()));
        }
        match parts.expire_at {
            Some(at_ms) => self.run(b"PEXPIREAT", &[at_ms.to_string().as_bytes()]),
            None => self.run(b"PERSIST", &[]),
        }
    }

    fn restore_element(&mut self, name: &[u8], old: &OldElement) {
        match old {
            OldElement::Field(None) => self.run(b"HDEL", &[name]),
            OldElement::Field(Some((value, expiry))) => {
                self.run(b"HSET", &[name, value]);
                if let Some(at_ms) = expiry {
                    self.run(b"HPEXPIREAT", &[at_ms.to_string().as_bytes(), b"FIELDS", b"1", name]);
                }
            }
            OldElement::Member(None) => self.run(b"SREM", &[name]),
            OldElement::Member(Some(None)) => {
                // Unlike SADDEX, these log nothing that Redis 7.2 lacks, unless the script has.
                self.run(b"SADD", &[name]);
                self.run(b"SPERSIST", &[b"MEMBERS", b"1", name]);
            }
            OldElement::Member(Some(Some(at_ms))) => {
                let at = at_ms.to_string();
                self.run(b"SADDEX", &[b"PXAT", at.as_bytes(), b"MEMBERS", b"1", name]);
            }
            OldElement::Score(None) => self.run(b"ZREM", &[name]),
            OldElement::Score(Some(score)) => {
                let mut text = Vec::new();
                write_double(&mut text, *score);
                self.run(b"ZADD", &[&text, name]);
            }
        }
    }
}
