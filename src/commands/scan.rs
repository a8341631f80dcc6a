//! KEYS, SCAN and RANDOMKEY. They are declared in `keys`. The keyspace decides how many keys one
//! SCAN visits. No state is kept between two calls.

use base::resp::{Cursor, Error};
use base::{glob, numbers};
use engine::dispatch::Context;
use storage::keyspace::Keyspace;
use storage::value::{Record, ValueType};

/// This pattern matches every key, so no comparison is needed.
const ANY: &[u8] = b"*";
/// The COUNT of a scan without that option.
pub(super) const DEFAULT_COUNT: u16 = 10;

/// KEYS pattern
pub(super) fn keys(ctx: &mut Context<'_>) -> Result<(), Error> {
    let pattern = ctx.args.at(1);
    let keyspace = &ctx.core.keyspace;
    let reply = &mut ctx.client.reply;
    let array = reply.array_deferred();
    let mut found = 0;
    let mut expired = KeyList::default();
    let db = ctx.client.db;
    let prefix = glob::literal_prefix(pattern);

    let visit = |record: &Record| {
        let key = record.key();
        if pattern != ANY && !(key.starts_with(prefix) && glob::matches(pattern, key)) {
            return;
        }
        // An expired key is left out. If a node with a different clock must not bring it back, it
        // is also deleted below, so that its deletion is propagated.
        if !keyspace.is_expired(record) {
            reply.bulk(key);
            found += 1;
        } else if keyspace.logs_shown_expiry() {
            expired.push(key);
        }
    };

    match keyspace.db(db).slot_of_pattern(pattern) {
        Some(slot) => keyspace.db(db).iter_slot(slot).for_each(visit),
        None => keyspace.db(db).iter().for_each(visit),
    }
    reply.end(array, found);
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
    Only(Option<ValueType>),
}

/// The options of SCAN and CLUSTERSCAN. [`ElementOptions`] are parsed through this type too.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScanOptions<'a> {
    pub(super) pattern: &'a [u8],
    /// COUNT: the approximate number of keys to visit.
    pub(super) count: usize,
    /// Set for BLESS SCAN.
    pub(super) only_blessed: bool,
    type_filter: TypeFilter,
    names_only: bool,
}

/// The options that omit hash values or sorted set scores, each with the type and the command that
/// it is valid for.
const NAMES_ONLY: [(&str, ValueType, &str); 2] =
    [("NOVALUES", ValueType::Hash, "HSCAN"), ("NOSCORES", ValueType::Zset, "ZSCAN")];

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
    pub(super) fn parse(cursor: Cursor<'a>, scanned: ValueType) -> Result<Self, Error> {
        let ScanOptions { pattern, count, names_only, .. } =
            ScanOptions::parse(cursor, Some(scanned))?;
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

impl Default for ScanOptions<'_> {
    fn default() -> Self {
        ScanOptions {
            pattern: ANY,
            count: DEFAULT_COUNT.into(),
            only_blessed: false,
            type_filter: TypeFilter::All,
            names_only: false,
        }
    }
}

impl<'a> ScanOptions<'a> {
    pub(super) fn for_blessed_keys(count: usize) -> Self {
        ScanOptions { count, only_blessed: true, ..ScanOptions::default() }
    }

    /// `scanned` is the type of the value whose elements are scanned, or `None` for keys.
    fn parse(mut cursor: Cursor<'a>, scanned: Option<ValueType>) -> Result<Self, Error> {
        let mut options = ScanOptions::default();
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
            if scanned.is_some() && options.type_filter != TypeFilter::All {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }

    /// Parses one COUNT, MATCH or TYPE option. Anything else is a syntax error.
    pub(super) fn parse_one(&mut self, cursor: &mut Cursor<'a>) -> Result<(), Error> {
        if cursor.take_word("COUNT") {
            let count = cursor.required_i64()?;
            self.count = usize::try_from(count).ok().filter(|&n| n > 0).ok_or(Error::Syntax)?;
        } else if cursor.take_word("MATCH") {
            self.pattern = cursor.required()?;
        } else if cursor.take_word("TYPE") {
            self.type_filter = TypeFilter::Only(ValueType::from_name(cursor.required()?));
        } else {
            return Err(Error::Syntax);
        }
        Ok(())
    }

    pub(super) fn show_only(&mut self, kind: ValueType) {
        self.type_filter = TypeFilter::Only(Some(kind));
    }
}

/// A list of keys in a single buffer.
#[derive(Default)]
struct KeyList {
    bytes: Vec<u8>,
    /// The offset in `bytes` at which each key ends.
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
pub(super) struct ScanMatches {
    live: KeyList,
    /// Keys that have expired. They are removed after the scan, which cannot change the keyspace.
    expired: KeyList,
}

impl ScanMatches {
    #[inline]
    pub(super) fn add(&mut self, keyspace: &Keyspace, options: &ScanOptions<'_>, record: &Record) {
        let key = record.key();
        let &ScanOptions { pattern, type_filter, .. } = options;
        if pattern != ANY && !glob::matches(pattern, key) {
            return;
        }
        if keyspace.is_expired(record) {
            self.expired.push(key);
        } else if type_filter == TypeFilter::All
            || type_filter == TypeFilter::Only(Some(record.kind()))
        {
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
        for key in self.live.iter() {
            reply.bulk(key);
        }
    }
}

/// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
pub(super) fn scan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(1))?;
    let options = ScanOptions::parse(ctx.cursor(2), None)?;
    if ctx.client.is_proxy_client() {
        super::cluster::scan_in_proxy_mode(ctx, cursor, &options);
        return Ok(());
    }

    let keyspace = &ctx.core.keyspace;
    let mut found = ScanMatches::default();
    let visit = |record: &_| found.add(keyspace, &options, record);
    let next = match keyspace.db(ctx.client.db).slot_of_pattern(options.pattern) {
        Some(slot) => keyspace.db(ctx.client.db).scan_slot(slot, cursor, options.count, visit),
        None => keyspace.db(ctx.client.db).scan(cursor, options.count, visit),
    };
    found.reply(ctx, itoa::Buffer::new().format(next));
    Ok(())
}
