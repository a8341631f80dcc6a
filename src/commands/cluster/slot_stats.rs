//! CLUSTER SLOT-STATS: the keys, the CPU time and the traffic of the slots of this shard.

use std::cmp::Reverse;

use base::limits::SLOTS;
use base::numbers::parse_i64;
use base::resp::{Cursor, Error};
use base::slots::Slot;
use base::sort::CompactSort;
use cluster::{SlotKeys, all_slots};
use config::SlotMetrics;
use engine::core::Core;
use engine::dispatch::Context;

use super::{FIRST, admin, cluster, refused, wrong_shape};

/// A metric's name, the value of `cluster-slot-stats-enabled` that it requires, and its getter.
type Metric = (&'static str, SlotMetrics, fn(&Core, Slot) -> u64);

const METRICS: [Metric; 4] = [
    ("key-count", SlotMetrics::empty(), |core, slot| core.keyspace.keys_in_slot(slot) as u64),
    ("cpu-usec", SlotMetrics::CPU, |core, slot| core.stats.slots.get(slot).nanos / 1000),
    ("network-bytes-in", SlotMetrics::NET, |core, slot| core.stats.slots.get(slot).input_bytes),
    ("network-bytes-out", SlotMetrics::NET, |core, slot| core.stats.slots.get(slot).output_bytes),
];

/// CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT limit] [ASC | DESC]
pub fn cluster_slot_stats(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.stats.forget_lost_slots(ctx.core.cluster.as_deref());
    let cluster = cluster(ctx)?;
    let core = &*ctx.core;
    let enabled = core.config.cluster_slot_stats_enabled;
    let metrics: Vec<Metric> =
        METRICS.into_iter().filter(|&(_, required, _)| enabled.contains(required)).collect();
    let is_own = |slot: &Slot| cluster.router().is_in_shard(*slot);

    let mut options = ctx.cursor(FIRST);
    let slots: Vec<Slot> = if options.remaining() == 3 && options.take_word("SLOTSRANGE") {
        let first = parse_slot(options.required()?)?;
        let last = parse_slot(options.required()?)?;
        if first > last {
            return Err(Error::err(format_args!(
                "Start slot number {first} is greater than end slot number {last}"
            )));
        }
        (first..=last).map(Slot).filter(is_own).collect()
    } else if options.take_word("ORDERBY") {
        let name = options.required()?;
        let metric = metrics.iter().find(|(known, ..)| name.eq_ignore_ascii_case(known.as_bytes()));
        let (_, _, value_of) =
            metric.ok_or_else(|| Error::err("Unrecognized sort metric for ORDERBY."))?;
        let (limit, is_ascending) = parse_order(options)?;
        let mut slots: Vec<Slot> = all_slots().filter(is_own).collect();
        // Both sorts are stable, so slots with equal values stay in numeric order.
        if is_ascending {
            slots.compact_sort_by_cached_key(|&slot| value_of(core, slot));
        } else {
            slots.compact_sort_by_cached_key(|&slot| Reverse(value_of(core, slot)));
        }
        slots.truncate(limit);
        slots
    } else {
        return Err(wrong_shape(ctx));
    };

    let reply = &mut ctx.client.reply;
    reply.array(slots.len());
    for slot in slots {
        reply.array(2);
        reply.int(slot.0.into());
        reply.map(metrics.len());
        for (name, _, value_of) in &metrics {
            reply.bulk(name.as_bytes());
            reply.int(value_of(ctx.core, slot) as i64);
        }
    }
    Ok(())
}

/// Returns the number of a slot.
pub fn parse_slot(arg: &[u8]) -> Result<u16, Error> {
    admin::parse_slot(arg).map(|slot| slot.0).map_err(refused)
}

/// Returns the limit, and whether the order is ascending.
fn parse_order(mut options: Cursor<'_>) -> Result<(usize, bool), Error> {
    let mut limit = None;
    let mut is_ascending = None;
    while options.remaining() > 0 {
        let is_repeated = match () {
            () if options.take_word("LIMIT") => {
                limit.replace(parse_limit(options.required()?)?).is_some()
            }
            () if options.take_word("ASC") => is_ascending.replace(true).is_some(),
            () if options.take_word("DESC") => is_ascending.replace(false).is_some(),
            () => return Err(Error::Syntax),
        };
        if is_repeated {
            return Err(Error::err("Multiple filters of the same type are disallowed."));
        }
    }
    Ok((limit.unwrap_or(SLOTS), is_ascending.unwrap_or(false)))
}

fn parse_limit(arg: &[u8]) -> Result<usize, Error> {
    let limit = parse_i64(arg).filter(|limit| (1..=SLOTS as i64).contains(limit));
    let message = "Limit has to lie in between 1 and 16384 (maximum number of slots).";
    limit.map(|limit| limit as usize).ok_or_else(|| Error::err(message))
}
