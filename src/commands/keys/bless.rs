//! BLESS: protects single keys from eviction (Redis 8.12).
//!
//! The flag belongs to the key rather than to its value. It survives an overwrite, follows RENAME,
//! MOVE and COPY, and ends when the key is deleted or expires.

use base::limits::SLOTS;
use base::resp::Error;
use base::slots::Slot;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::keyspace::Lookup;
use storage::keyspace::events::EventClass;

use crate::scan::{ScanMatches, ScanOptions, parse_cursor};

/// The only flag so far.
pub(crate) const NO_EVICT: &str = "NO-EVICT";
/// The COUNT of a BLESS SCAN without that option.
const DEFAULT_COUNT: u16 = 1024;

fn check_flag(word: &[u8]) -> Result<(), Error> {
    if word.eq_ignore_ascii_case(NO_EVICT.as_bytes()) { Ok(()) } else { Err(Error::Syntax) }
}

/// BLESS SET key NO-EVICT
fn bless_set(ctx: &mut Context<'_>) -> Result<(), Error> {
    change_flag(ctx, true, "bless")
}

/// BLESS CLEAR key NO-EVICT
fn bless_clear(ctx: &mut Context<'_>) -> Result<(), Error> {
    change_flag(ctx, false, "unbless")
}

fn change_flag(ctx: &mut Context<'_>, is_blessed: bool, event: &'static str) -> Result<(), Error> {
    check_flag(ctx.args.at(3))?;
    let key = ctx.key(2);
    let db = ctx.client.db;

    let changes = match ctx.core.keyspace.lookup_write(db, &key).map(|record| record.is_blessed()) {
        Some(was_blessed) => was_blessed != is_blessed,
        None if ctx.may_lack_skipped_keys() => false,
        None => return Err(Error::NoSuchKey),
    };
    if changes {
        ctx.core.keyspace.set_blessed(db, &key, is_blessed);
        ctx.core.keyspace.report_edit(db, &key, Some((EventClass::GENERIC, event)), 1);
    }
    ctx.client.reply.int(i64::from(changes));
    Ok(())
}

/// BLESS GET key
fn bless_get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(2);
    let record = ctx.core.keyspace.lookup_read_with(ctx.client.db, &key, Lookup::NOTOUCH);
    let is_blessed = record.ok_or(Error::NoSuchKey)?.is_blessed();

    ctx.client.reply.array(usize::from(is_blessed));
    if is_blessed {
        ctx.client.reply.bulk(NO_EVICT.as_bytes());
    }
    Ok(())
}

/// BLESS SCAN cursor NO-EVICT [COUNT count]
fn bless_scan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let cursor = parse_cursor(ctx.args.at(2))?;
    check_flag(ctx.args.at(3))?;
    let mut options = ScanOptions::for_blessed_keys(DEFAULT_COUNT.into());
    let mut words = ctx.cursor(4);
    while let Some(word) = words.peek() {
        if !word.eq_ignore_ascii_case(b"COUNT") {
            return Err(Error::Syntax);
        }
        options.parse_one(&mut words)?;
    }

    if ctx.client.is_proxy_client() {
        crate::cluster::scan_in_proxy_mode(ctx, cursor, &options);
        return Ok(());
    }

    // As with SCAN in a cluster, the low bits of the cursor are the slot.
    let slots = SLOTS as u64;
    let start = (Slot((cursor % slots) as u16), cursor / slots);
    let last = Slot(SLOTS as u16 - 1);

    let keyspace = &ctx.core.keyspace;
    let mut found = ScanMatches::default();
    let visit = |record: &_| found.add(keyspace, &options, record);
    let next = keyspace.db(ctx.client.db).scan_blessed(start, last, options.count, visit);
    let next = next.map_or(0, |(slot, position)| position * slots + u64::from(slot.0));
    found.reply(ctx, itoa::Buffer::new().format(next));
    Ok(())
}

fn bless_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "BLESS",
        &[
            "SET <key> NO-EVICT",
            "    Protect the <key> from eviction.",
            "CLEAR <key> NO-EVICT",
            "    Allow the <key> to be evicted again.",
            "GET <key>",
            "    Return the flags of the <key>.",
            "SCAN <cursor> NO-EVICT [COUNT <count>]",
            "    Iterate over the protected keys of the database.",
        ],
    );
    Ok(())
}

pub const COMMANDS: &[Command] = &[Command::container("bless", SUBCOMMANDS)
    .summary("Container of commands that protect keys from eviction.")
    .since("8.12.0", Group::Generic)
    .complexity("Depends on the subcommand")];

const SUBCOMMANDS: &[Command] = &[
    Command::new("bless|clear", 4, bless_clear)
        .summary("Allows a key to be evicted again.")
        .syntax("key NO-EVICT")
        .since("8.12.0", Group::Generic)
        .complexity("O(1)")
        .footprint(Footprint::Persistence)
        .flags(&[WRITE, FAST])
        .categories(&[DANGEROUS])
        .keys(&[KeySpec::key(2, &[RW, UPDATE])]),
    Command::new("bless|get", 3, bless_get)
        .summary("Returns the flags that protect a key.")
        .syntax("key")
        .since("8.12.0", Group::Generic)
        .complexity("O(1)")
        // Redis does not call it READONLY. The hidden flag still makes it wait for a lease.
        .flags(&[FAST, READS_OTHER_KEYS])
        .categories(&[KEYSPACE])
        .keys(&[KeySpec::key(2, &[RO])]),
    Command::new("bless|help", 2, bless_help)
        .summary("Describes the subcommands.")
        .since("8.12.0", Group::Generic)
        .complexity("O(1)")
        .flags(&[LOADING, STALE])
        .categories(&[KEYSPACE]),
    Command::new("bless|scan", -4, bless_scan)
        .summary("Iterates over the keys that are protected from eviction.")
        .syntax("cursor NO-EVICT [COUNT count]")
        .since("8.12.0", Group::Generic)
        .complexity("O(log N) per returned key, for N protected keys")
        .policy(Policy::Scan { cursor_at: 2, default_count: DEFAULT_COUNT })
        .flags(&[READS_OTHER_KEYS, TOUCHES_ARBITRARY_KEYS])
        .categories(&[KEYSPACE])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    Command::new("bless|set", 4, bless_set)
        .summary("Protects a key from eviction.")
        .syntax("key NO-EVICT")
        .since("8.12.0", Group::Generic)
        .complexity("O(1)")
        .footprint(Footprint::Persistence)
        .flags(&[WRITE, DENYOOM, FAST])
        .categories(&[DANGEROUS])
        .keys(&[KeySpec::key(2, &[RW, UPDATE])]),
];
