//! CLUSTERSCAN: one scan over all nodes, slot by slot.
//!
//! A cursor is `fingerprint-{tag}-position`, as in Valkey. The hash tag leads a client to the node
//! that has the slot. The position is a cursor in the table of this slot. It is valid only in a
//! process with that fingerprint, so any other process begins the slot again.
//!
//! SCAN on the standalone port is the same with a number as its cursor. From the low bits up, it
//! has 14 bits of slot, 11 of fingerprint and the position. Up to 28 of those fit a JavaScript
//! number.

use std::sync::LazyLock;

use base::hash::hash;
use base::limits::SLOTS;
use base::resp::Error;
use base::slots::Slot;
use base::text::error_text;
use cluster::Cluster;
use node::config::Config;
use node::dispatch::Context;
use storage::value::Type;

use super::{cluster, parse_slot, refused};
use crate::scan::{Found, Options};

const LAST_SLOT: Slot = Slot(SLOTS as u16 - 1);

/// A slot, and a cursor in its table.
type Position = (Slot, u64);

/// CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]
pub fn clusterscan(ctx: &mut Context<'_>) -> Result<(), Error> {
    let fingerprint = format!("{:08x}", fingerprint(cluster(ctx)?, &ctx.core.config));
    let (options, slot) = parse_options(ctx)?;
    let position = parse_cursor(ctx.args.at(1), &fingerprint)?;
    if slot.zip(position).is_some_and(|(slot, (at, _))| slot != at) {
        return Err(Error::err("Cursor slot mismatch with SLOT argument"));
    }
    let only = [slot, Slot::of_pattern(options.pattern)].into_iter().flatten();
    let (first, last) = (only.clone().max().unwrap_or(Slot(0)), only.min().unwrap_or(LAST_SLOT));
    let mut found = Found::default();
    let next = match position.filter(|&(at, _)| at >= first) {
        None => (first <= last).then(|| slot_cursor(first)),
        Some((at, _)) if at > last => None,
        Some(position) => {
            let end = end_of_range(cluster(ctx)?, position.0, last);
            let keyspace = &ctx.core.keyspace;
            let visit = |record: &_| found.add(keyspace, &options, record);
            match keyspace.scan_slots(ctx.client.db, position, end, options.count, visit) {
                Some((slot, cursor)) => Some(format!("{fingerprint}-{{{}}}-{cursor}", tag(slot))),
                None => (end < last).then(|| slot_cursor(Slot(end.0 + 1))),
            }
        }
    };
    ctx.core.durability.note_any_access(ctx.client);
    found.reply(ctx, next.as_deref().unwrap_or("0"));
    Ok(())
}

/// SCAN for a client of the standalone port. The gate has checked that this node serves the slot of
/// the cursor. At the end of this node's range of slots, the reply's cursor has no fingerprint.
/// The entry then continues on the next owner.
pub(crate) fn scan_one_server(ctx: &mut Context<'_>, cursor: u64, options: &Options) {
    const SLOT_RANGE: u64 = SLOTS as u64;
    const FINGERPRINTS: u64 = 1 << 11;
    let (keyspace, db) = (&ctx.core.keyspace, ctx.client.db);
    let cluster = ctx.core.cluster.as_deref().expect("the standalone port needs a cluster");
    let own = 1 + u64::from(fingerprint(cluster, &ctx.core.config)) % (FINGERPRINTS - 1);
    let rest = cursor / SLOT_RANGE;
    let position = if rest % FINGERPRINTS == own { rest / FINGERPRINTS } else { 0 };
    let slot = keyspace.slot_of_db(db).unwrap_or(Slot((cursor % SLOT_RANGE) as u16));
    let only = keyspace.slot_of_db(db).or_else(|| Slot::of_pattern(options.pattern));
    let mut found = Found::default();
    let next = match only {
        Some(only) if only > slot => only.0.into(),
        Some(only) if only < slot => 0,
        _ => {
            let last = only.unwrap_or(LAST_SLOT);
            let end = cluster.slots().last_stable(slot).min(last);
            let visit = |record: &_| found.add(keyspace, options, record);
            match keyspace.scan_slots(db, (slot, position), end, options.count, visit) {
                Some((slot, at)) => (at * FINGERPRINTS + own) * SLOT_RANGE + u64::from(slot.0),
                None if end < last => u64::from(end.0) + 1,
                None => 0,
            }
        }
    };
    found.reply(ctx, itoa::Buffer::new().format(next));
}

/// Returns the options of SCAN, and the value of SLOT.
fn parse_options<'a>(ctx: &Context<'a>) -> Result<(Options<'a>, Option<Slot>), Error> {
    let (mut words, mut options, mut slot) = (ctx.cursor(2), Options::default(), None);
    while words.remaining() > 0 {
        if words.take_word("SLOT") {
            let number = words.required()?;
            if slot.is_some() {
                return Err(Error::err("SLOT option can only be specified once"));
            }
            slot = Some(parse_slot(number).map_err(refused)?);
        } else if words.take_word("TYPE") {
            let name = words.required()?;
            let unknown = || Error::err(format_args!("unknown type name '{}'", error_text(name)));
            options.show_only(Type::from_name(name).ok_or_else(unknown)?);
        } else {
            options.parse_one(&mut words)?;
        }
    }
    Ok((options, slot))
}

/// Returns `None` for the cursor 0, which begins a scan.
fn parse_cursor(text: &[u8], fingerprint: &str) -> Result<Option<Position>, Error> {
    if text == b"0" {
        return Ok(None);
    }
    let parts: Vec<&[u8]> = text.splitn(3, |&byte| byte == b'-').collect();
    let invalid = || Error::err("Invalid cursor");
    let [origin, _, cursor] = parts[..] else { return Err(invalid()) };
    let cursor = str::from_utf8(cursor).ok().and_then(|it| it.parse().ok()).ok_or_else(invalid)?;
    // The slot is the one by which the request was routed.
    Ok(Some((Slot::of_key(text), if origin == fingerprint.as_bytes() { cursor } else { 0 })))
}

/// The last slot up to `last` that one call may visit after `first`. The range ends before a slot
/// of another owner. It also ends before a migrating slot, whose keys are on two nodes.
fn end_of_range(cluster: &Cluster, first: Slot, last: Slot) -> Slot {
    let slots = &cluster.slots();
    let goes_on = |&slot: &Slot| {
        slots.owner(slot) == slots.owner(first) && slots.migrating_to(slot).is_none()
    };
    (first.0 + 1..=last.0).map(Slot).take_while(goes_on).last().unwrap_or(first)
}

/// The order of keys depends on the seed of the hash function. Each process has its own seed,
/// unless `hash-seed` is set.
fn fingerprint(cluster: &Cluster, config: &Config) -> u32 {
    let (id, shares_seed) = (cluster.me().id, config.hash_seed.is_some());
    hash(if shares_seed { &[][..] } else { &id.as_bytes()[..] }) as u32
}

/// The cursor for the beginning of a slot, on any node.
fn slot_cursor(slot: Slot) -> String {
    format!("0-{{{}}}-0", tag(slot))
}

/// The first of the shortest hash tags of a slot. Three characters reach all slots.
fn tag(slot: Slot) -> &'static str {
    const CHARACTERS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    /// Shorter tags begin with zero bytes.
    static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
        let mut tags = vec![[0; 3]; SLOTS];
        let pairs = CHARACTERS.iter().flat_map(|&a| CHARACTERS.iter().map(move |&b| [a, b]));
        for [a, b] in [[0, 0]].into_iter().chain(CHARACTERS.iter().map(|&b| [0, b])).chain(pairs) {
            let padding = usize::from(a == 0) + usize::from(b == 0);
            for &c in CHARACTERS {
                let known = &mut tags[usize::from(Slot::of_key(&[a, b, c][padding..]).0)];
                *known = if known[2] == 0 { [a, b, c] } else { *known };
            }
        }
        tags
    });
    str::from_utf8(&TAGS[usize::from(slot.0)]).expect("ASCII").trim_start_matches('\0')
}
