//! CLUSTERSCAN: one scan over all nodes, slot by slot.
//!
//! A cursor is `fingerprint-{tag}-position`, as in Valkey. The hash tag leads a client to the node
//! that has the slot. The position is a cursor in the hash table of this slot, so it depends on the
//! seed of the hash function, which the fingerprint identifies. A process with another fingerprint
//! begins the slot again.
//!
//! SCAN in proxy mode, where the cluster acts as one server, works the same way, but its cursor
//! must be a number. From the low bits up, it holds 14 bits of slot, 11 bits of fingerprint, and
//! the position. With a position of up to 28 bits, the cursor fits a JavaScript number.

use std::sync::LazyLock;

use base::hash::hash;
use base::limits::SLOTS;
use base::resp::Error;
use base::slots::Slot;
use base::text::error_text;
use cluster::Cluster;
use config::Config;
use engine::dispatch::Context;
use storage::value::ValueType;

use super::{cluster, parse_slot, refused};
use crate::scan::{ScanMatches, ScanOptions};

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

    // SLOT and a hash tag in the pattern each restrict the scan to one slot. If they disagree,
    // `first` is greater than `last`, and the scan ends at once.
    let required_slots = [slot, Slot::of_pattern(options.pattern)].into_iter().flatten();
    let first = required_slots.clone().max().unwrap_or(Slot(0));
    let last = required_slots.min().unwrap_or(LAST_SLOT);
    let mut found = ScanMatches::default();
    let next = match position.filter(|&(at, _)| at >= first) {
        None => (first <= last).then(|| slot_cursor(first)),
        Some((at, _)) if at > last => None,
        Some(position) => {
            let range_end = end_of_range(cluster(ctx)?, position.0, last);
            let keyspace = &ctx.core.keyspace;
            let visit = |record: &_| found.add(keyspace, &options, record);
            match keyspace.db(ctx.client.db).scan_slots(position, range_end, options.count, visit) {
                Some((slot, cursor)) => Some(format!("{fingerprint}-{{{}}}-{cursor}", tag(slot))),
                None => (range_end < last).then(|| slot_cursor(Slot(range_end.0 + 1))),
            }
        }
    };

    ctx.core.durability.note_any_access(ctx.client);
    found.reply(ctx, next.as_deref().unwrap_or("0"));
    Ok(())
}

/// SCAN for a client in proxy mode. Dispatch has already checked that this node serves the slot of
/// the cursor. At the end of this node's range of slots, the returned cursor has no fingerprint,
/// and the proxy node continues on the owner of the next slot.
pub(crate) fn scan_in_proxy_mode(ctx: &mut Context<'_>, cursor: u64, options: &ScanOptions) {
    const SLOT_RANGE: u64 = SLOTS as u64;
    const FINGERPRINTS: u64 = 1 << 11;

    let keyspace = &ctx.core.keyspace;
    let db = ctx.client.db;
    let cluster = ctx.core.cluster.as_deref().expect("the standalone port needs a cluster");

    // The fingerprint is never 0, because that marks a cursor for the beginning of a slot.
    let own_fingerprint =
        1 + u64::from(fingerprint(cluster, &ctx.core.config)) % (FINGERPRINTS - 1);
    let rest = cursor / SLOT_RANGE;
    let position = if rest % FINGERPRINTS == own_fingerprint { rest / FINGERPRINTS } else { 0 };

    let slot = keyspace.slot_of_db(db).unwrap_or(Slot((cursor % SLOT_RANGE) as u16));
    // An unsharded database, or a pattern with a hash tag, restricts the scan to one slot. The scan
    // then jumps forward to that slot, or ends with the cursor 0 if it is already past it.
    let only_slot = keyspace.slot_of_db(db).or_else(|| Slot::of_pattern(options.pattern));
    let mut found = ScanMatches::default();
    let next = match only_slot {
        Some(only_slot) if only_slot > slot => only_slot.0.into(),
        Some(only_slot) if only_slot < slot => 0,
        _ => {
            let last = only_slot.unwrap_or(LAST_SLOT);
            let range_end = cluster.slots().last_stable(slot).min(last);
            let visit = |record: &_| found.add(keyspace, options, record);
            let next = if options.only_blessed {
                keyspace.db(db).scan_blessed((slot, position), range_end, options.count, visit)
            } else {
                keyspace.db(db).scan_slots((slot, position), range_end, options.count, visit)
            };
            match next {
                Some((slot, at)) => {
                    (at * FINGERPRINTS + own_fingerprint) * SLOT_RANGE + u64::from(slot.0)
                }
                None if range_end < last => u64::from(range_end.0) + 1,
                None => 0,
            }
        }
    };

    found.reply(ctx, itoa::Buffer::new().format(next));
}

/// Returns the options of SCAN, and the value of SLOT.
fn parse_options<'a>(ctx: &Context<'a>) -> Result<(ScanOptions<'a>, Option<Slot>), Error> {
    let mut words = ctx.cursor(2);
    let mut options = ScanOptions::default();
    let mut slot = None;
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
            options.show_only(ValueType::from_name(name).ok_or_else(unknown)?);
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
    let cursor =
        str::from_utf8(cursor).ok().and_then(|text| text.parse().ok()).ok_or_else(invalid)?;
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

/// Identifies the iteration order of keys, which depends on the seed of the hash function. Each
/// process has its own seed, unless `hash-seed` is set.
fn fingerprint(cluster: &Cluster, config: &Config) -> u32 {
    let id = cluster.me().id;
    let shares_seed = config.hash_seed.is_some();
    hash(if shares_seed { &[][..] } else { &id.as_bytes()[..] }) as u32
}

/// The cursor for the beginning of a slot, on any node.
fn slot_cursor(slot: Slot) -> String {
    format!("0-{{{}}}-0", tag(slot))
}

/// Returns the first of the shortest hash tags that map to a slot. Three characters are enough to
/// reach every slot.
fn tag(slot: Slot) -> &'static str {
    const CHARACTERS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    /// The tag of each slot. Tags shorter than three characters are padded with leading zero bytes.
    static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
        let mut tags = vec![[0; 3]; SLOTS];
        // Try all tags of one, two and then three characters. A slot keeps its first tag.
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
