//! KEYS, SCAN and RANDOMKEY. They are declared in `keys`. The keyspace decides how many keys one
//! SCAN visits. No state is kept between two calls.

use base::resp::{Cursor, Error};
use base::{glob, numbers};
use node::dispatch::Context;
use storage::keyspace::Keyspace;
use storage::value::{Record, Type};

/// This pattern matches every key, so no comparison is needed.
const ANY: &[u8] = b"*";

/// KEYS pattern
pub(super) fn keys(ctx: &mut Context<'_>) -> Result<(), Error> {
    let pattern = ctx.args.at(1);
    let (keyspace, reply) = (&ctx.core.keyspace, &mut ctx.client.reply);
    let begun = reply.array_deferred();
    let (mut found, mut expired) = (0, KeyList::default());
    let (db, prefix) = (ctx.client.db, glob::literal_prefix(pattern));
    let visit = |record: &Record| {
        let key = record.key();
        if pattern != ANY && !(key.starts_with(prefix) && glob::matches(pattern, key)) {
            return;
        }
        if !keyspace.is_expired(record) {
            reply.bulk(key);
            found += 1;
        } else if keyspace.logs_shown_expiry() {
            expired.push(key);
        }
    };
    match keyspace.slot_of_pattern(db, pattern) {
        Some(slot) => keyspace.iter_slot(db, slot).for_each(visit),
        None => keyspace.iter(db).for_each(visit),
    }
    reply.end(begun, found);
    remove_expired(ctx, &expired);
    Ok(())
}

pub(super) fn randomkey(ctx: &mut Context<'_>) -> Result<(), Error> {
    match ctx.core.keyspace.random_key(ctx.client.db) {
        Some(key) => ctx.client.reply.bulk(&key),
        None => ctx.client.reply.null(),
    }
    Ok(())
}

/// The types of keys that SCAN returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TypeFilter {
    All,
    /// TYPE. An unknown type matches no key and is not an error.
    Only(Option<Type>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Options<'a> {
    pub(super) pattern: &'a [u8],
    /// COUNT: the approximate number of keys to visit.
    pub(super) count: usize,
    shown: TypeFilter,
    names_only: bool,
}

/// The options that leave out the values of a hash or the scores of a sorted set. Each has its type
/// and its command.
const NAMES_ONLY: [(&str, Type, &str); 2] =
    [("NOVALUES", Type::Hash, "HSCAN"), ("NOSCORES", Type::Zset, "ZSCAN")];

/// The options of HSCAN, SSCAN and ZSCAN.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElementOptions<'a> {
    pattern: &'a [u8],
    /// COUNT: the approximate number of elements to visit.
    pub(super) count: usize,
    /// NOVALUES or NOSCORES.
    pub(super) names_only: bool,
}

impl<'a> ElementOptions<'a> {
    /// Parses the options for a value of the type `scanned`.
    pub(super) fn parse(cursor: Cursor<'a>, scanned: Type) -> Result<Self, Error> {
        let Options { pattern, count, names_only, .. } = Options::parse(cursor, Some(scanned))?;
        Ok(ElementOptions { pattern, count, names_only })
    }

    /// Returns the number of items that each element has in the reply of HSCAN or ZSCAN.
    pub(super) fn items_per_element(&self) -> usize {
        if self.names_only { 1 } else { 2 }
    }

    /// Whether the element matches the pattern.
    pub(super) fn admit(&self, element: &[u8]) -> bool {
        self.pattern == ANY || glob::matches(self.pattern, element)
    }
}

pub(super) fn parse_cursor(arg: &[u8]) -> Result<u64, Error> {
    numbers::parse_cursor(arg).ok_or_else(|| Error::err("invalid cursor"))
}

impl Default for Options<'_> {
    fn default() -> Self {
        Options { pattern: ANY, count: 10, shown: TypeFilter::All, names_only: false }
    }
}

impl<'a> Options<'a> {
    /// `scanned` is the type of the value whose elements are scanned, or `None` for keys.
    fn parse(mut cursor: Cursor<'a>, scanned: Option<Type>) -> Result<Self, Error> {
        let mut options = Options::default();
        while cursor.remaining() > 0 {
            match NAMES_ONLY.into_iter().find(|(word, ..)| cursor.take_word(word)) {
                Some((_, kind, _)) if scanned == Some(kind) => options.names_only = true,
                Some((word, _, command)) => {
                    return Err(Error::err(format_args!(
                        "{word} option can only be used in {command}"
                    )));
                }
                None => options.parse_one(&mut cursor)?,
            }
            // The option TYPE is only valid for keys.
            if scanned.is_some() && options.shown != TypeFilter::All {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }

    pub(super) fn parse_one(&mut self, cursor: &mut Cursor<'a>) -> Result<(), Error> {
        if cursor.take_word("COUNT") {
            let count = cursor.required_i64()?;
            self.count = usize::try_from(count).ok().filter(|&n| n > 0).ok_or(Error::Syntax)?;
        } else if cursor.take_word("MATCH") {
            self.pattern = cursor.required()?;
        } else if cursor.take_word("TYPE") {
            self.shown = TypeFilter::Only(Type::from_name(cursor.required()?));
        } else {
            return Err(Error::Syntax);
        }
        Ok(())
    }

    pub(super) fn show_only(&mut self, kind: Type) {
        self.shown = TypeFilter::Only(Some(kind));
    }
}

/// A list of keys in a single buffer.
#[derive(Default)]
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl KeyList {
    fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(&start, &end)| &self.bytes[start..end])
    }
}

fn remove_expired(ctx: &mut Context<'_>, keys: &KeyList) {
    for key in keys.iter() {
        let key = ctx.core.keyspace.key(key);
        ctx.core.keyspace.expire_if_needed(ctx.client.db, &key);
    }
}

/// The matching keys of one call of SCAN or CLUSTERSCAN.
#[derive(Default)]
pub(super) struct Found {
    live: KeyList,
    expired: KeyList,
}

impl Found {
    #[inline]
    pub(super) fn add(&mut self, keyspace: &Keyspace, options: &Options<'_>, record: &Record) {
        let (key, &Options { pattern, shown, .. }) = (record.key(), options);
        if pattern != ANY && !glob::matches(pattern, key) {
            return;
        }
        if keyspace.is_expired(record) {
            self.expired.push(key);
        } else if shown == TypeFilter::All || shown == TypeFilter::Only(Some(record.kind())) {
            self.live.push(key);
        }
    }

    /// Removes the expired keys, and replies with the cursor `next` and the other keys.
    pub(super) fn reply(self, ctx: &mut Context<'_>, next: &str) {
        remove_expired(ctx, &self.expired);
        let reply = &mut ctx.client.reply;
        reply.array(2);
        reply.bulk(next.as_bytes());
        reply.array(self.live.ends.len());
        self.live.iter().for_each(|key| reply.bulk(key));
    }
}

/// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
pub(super) fn scan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(1))?;
    let options = Options::parse(ctx.cursor(2), None)?;
    if ctx.client.sees_one_server() {
        super::cluster::scan_one_server(ctx, cursor, &options);
        return Ok(());
    }
    let (keyspace, mut found) = (&ctx.core.keyspace, Found::default());
    let visit = |record: &_| found.add(keyspace, &options, record);
    let next = match keyspace.slot_of_pattern(ctx.client.db, options.pattern) {
        Some(slot) => keyspace.scan_slot(ctx.client.db, slot, cursor, options.count, visit),
        None => keyspace.scan(ctx.client.db, cursor, options.count, visit),
    };
    found.reply(ctx, itoa::Buffer::new().format(next));
    Ok(())
}
