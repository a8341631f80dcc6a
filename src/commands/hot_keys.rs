//! HOTKEYS: records which keys cause the most CPU time or traffic.
//!
//! A node has at most one recording, in `core.stats.hot_keys`. It stays there after it has stopped,
//! so that HOTKEYS GET can show it, until HOTKEYS RESET or the next start.

use std::collections::BTreeSet;

use base::limits::SLOTS;
use base::numbers::parse_i64;
use base::resp::{Cursor, Error, Reply};
use base::slots::Slot;
use clients::observe::hot_keys::{HotKeys, HotKeysOptions, Ranking};
use cluster::{SlotSet, all_slots};
use engine::core::Core;
use engine::dispatch::Context;
use engine::dispatch::declare::*;

use super::cluster::slot_stats::parse_slot;

const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: u64 = 64;
const DURATION_SECONDS_MAX: u64 = 1_000_000;

fn is_running(core: &Core) -> bool {
    core.stats.hot_keys.as_deref().is_some_and(HotKeys::is_running)
}

/// HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio]
/// [SLOTS count slot …]
pub fn hotkeys_start(ctx: &mut Context<'_>) -> Result<(), Error> {
    if is_running(ctx.core) {
        return Err(Error::err("hotkey tracking session already in progress"));
    }

    let options = parse_options(ctx.core, ctx.cursor(2))?;
    ctx.core.stats.hot_keys =
        Some(Box::new(HotKeys::start(options, ctx.core.stats.moment(ctx.core.now()))));
    ctx.core.stats.renew_triggers();
    ctx.client.reply.ok();
    Ok(())
}

fn parse_options(core: &Core, mut words: Cursor<'_>) -> Result<HotKeysOptions, Error> {
    let (by_cpu, by_net) = parse_metrics(&mut words)?;
    let mut options = HotKeysOptions {
        by_cpu,
        by_net,
        count: COUNT_DEFAULT,
        duration_ms: None,
        sample_ratio: 1,
        slots: None,
    };

    while let Some(word) = words.next() {
        let value = words.required()?;
        match word.to_ascii_uppercase().as_slice() {
            b"COUNT" => options.count = parse_between("COUNT", value, COUNT_MAX)? as usize,
            b"DURATION" => {
                let seconds = parse_between("DURATION", value, DURATION_SECONDS_MAX)?;
                options.duration_ms = Some(seconds * 1000);
            }
            b"SAMPLE" => {
                let ratio = parse_positive(value, i32::MAX as u64);
                options.sample_ratio =
                    ratio.ok_or_else(|| Error::err("SAMPLE ratio must be positive"))?;
            }
            b"SLOTS" if options.slots.is_some() => {
                return Err(Error::err("SLOTS parameter already specified"));
            }
            b"SLOTS" => options.slots = Some(parse_slots(core, value, &mut words)?),
            _ => return Err(Error::Syntax),
        }
    }
    Ok(options)
}

/// Returns whether CPU and NET are given. As in Redis, one known metric is enough.
fn parse_metrics(words: &mut Cursor<'_>) -> Result<(bool, bool), Error> {
    if words.remaining() < 2 || !words.take_word("METRICS") {
        return Err(Error::err("METRICS parameter is required"));
    }
    let count = parse_positive(words.required()?, 2);
    let count = count.ok_or_else(|| Error::err("METRICS count must be > 0 and <= 2"))? as usize;
    if words.remaining() < count {
        return Err(Error::err("METRICS count does not match number of metric types provided"));
    }

    let given: Vec<&[u8]> = words.take(count).collect();
    let has = |name: &str| {
        let times = given.iter().filter(|word| word.eq_ignore_ascii_case(name.as_bytes())).count();
        if times > 1 {
            return Err(Error::err(format_args!("METRICS {name} defined more than once!")));
        }
        Ok(times == 1)
    };
    match (has("CPU")?, has("NET")?) {
        (false, false) => Err(Error::err("METRICS no valid metrics passed. Supported: CPU|NET")),
        metrics => Ok(metrics),
    }
}

/// Parses the values of SLOTS. Every slot must belong to this node's shard.
fn parse_slots(core: &Core, count: &[u8], words: &mut Cursor<'_>) -> Result<BTreeSet<u16>, Error> {
    let Some(cluster) = core.cluster.as_ref().filter(|cluster| !cluster.settings().is_group())
    else {
        return Err(Error::err("SLOTS parameter cannot be used in non-cluster mode"));
    };

    let count = parse_between("SLOTS count", count, SLOTS as u64)? as usize;
    if words.remaining() < count {
        return Err(Error::err("not enough slot numbers provided"));
    }

    let mut slots = BTreeSet::new();
    for word in words.take(count) {
        let slot = parse_slot(word)?;
        if !cluster.router().is_in_shard(Slot(slot)) {
            return Err(Error::err(format_args!("slot {slot} not handled by this node")));
        }
        if !slots.insert(slot) {
            return Err(Error::err("duplicate slot number"));
        }
    }
    Ok(slots)
}

fn parse_positive(arg: &[u8], max: u64) -> Option<u64> {
    u64::try_from(parse_i64(arg)?).ok().filter(|number| (1..=max).contains(number))
}

fn parse_between(what: &str, arg: &[u8], max: u64) -> Result<u64, Error> {
    parse_positive(arg, max)
        .ok_or_else(|| Error::err(format_args!("{what} must be between 1 and {max}")))
}

/// HOTKEYS STOP. The reply is null if no recording runs.
pub fn hotkeys_stop(ctx: &mut Context<'_>) -> Result<(), Error> {
    let now = ctx.core.stats.moment(ctx.core.now());
    match ctx.core.stats.hot_keys.as_mut().filter(|hot_keys| hot_keys.is_running()) {
        Some(hot_keys) => {
            hot_keys.stopped = Some(now);
            ctx.client.reply.ok();
        }
        None => ctx.client.reply.null(),
    }
    Ok(())
}

pub fn hotkeys_reset(ctx: &mut Context<'_>) -> Result<(), Error> {
    if is_running(ctx.core) {
        return Err(Error::err("hotkey tracking session in progress, stop tracking first"));
    }
    ctx.core.stats.hot_keys = None;
    ctx.client.reply.ok();
    Ok(())
}

/// HOTKEYS GET. The reply is an array of one map, or null without a recording.
pub fn hotkeys_get(ctx: &mut Context<'_>) -> Result<(), Error> {
    let core = &*ctx.core;
    let reply = &mut ctx.client.reply;
    let Some(hot_keys) = core.stats.hot_keys.as_deref() else {
        reply.null();
        return Ok(());
    };
    let options = &hot_keys.options;
    let totals = totals(hot_keys, core);

    reply.array(1);
    reply.map(3 + totals.len() + usize::from(options.by_cpu) + usize::from(options.by_net));
    number(reply, "tracking-active", hot_keys.is_running().into());
    number(reply, "sample-ratio", options.sample_ratio);
    selected_slots(reply, core, options);
    for (name, total) in totals {
        number(reply, name, total);
    }
    if options.by_cpu {
        ranking(reply, "by-cpu-time-us", &hot_keys.by_nanos, options.count, 1000);
    }
    if options.by_net {
        ranking(reply, "by-net-bytes", &hot_keys.by_bytes, options.count, 1);
    }
    Ok(())
}

/// Returns the numeric fields of HOTKEYS GET that apply to the options of the recording.
fn totals(hot_keys: &HotKeys, core: &Core) -> Vec<(&'static str, u64)> {
    let HotKeys { options, started, all, selected, sampled, .. } = hot_keys;
    let end = hot_keys.stopped.unwrap_or(core.stats.moment(core.now()));
    let has_slots = options.slots.is_some();
    let has_samples = has_slots && options.sample_ratio > 1;
    let user_us = end.cpu.user_us.saturating_sub(started.cpu.user_us);
    let system_us = end.cpu.system_us.saturating_sub(started.cpu.system_us);

    let rows = [
        (has_samples, "sampled-commands-selected-slots-us", sampled.nanos / 1000),
        (has_slots, "all-commands-selected-slots-us", selected.nanos / 1000),
        (true, "all-commands-all-slots-us", all.nanos / 1000),
        (has_samples, "net-bytes-sampled-commands-selected-slots", sampled.bytes),
        (has_slots, "net-bytes-all-commands-selected-slots", selected.bytes),
        (true, "net-bytes-all-commands-all-slots", all.bytes),
        (true, "collection-start-time-unix-ms", core.now().skew().to_unix_ms(started.at_ms)),
        (true, "collection-duration-ms", end.at_ms.saturating_sub(started.at_ms)),
        (options.by_cpu, "total-cpu-time-user-ms", user_us / 1000),
        (options.by_cpu, "total-cpu-time-sys-ms", system_us / 1000),
        (options.by_net, "total-net-bytes", sampled.bytes),
    ];
    rows.into_iter()
        .filter(|(is_shown, ..)| *is_shown)
        .map(|(_, name, total)| (name, total))
        .collect()
}

fn number(reply: &mut Reply, name: &str, value: u64) {
    reply.bulk(name.as_bytes());
    reply.int(value as i64);
}

/// Writes ranges of slots. A range of one slot has one element.
fn selected_slots(reply: &mut Reply, core: &Core, options: &HotKeysOptions) {
    let is_selected = |slot: &Slot| match &options.slots {
        Some(slots) => slots.contains(&slot.0),
        None => core.cluster.as_ref().is_none_or(|cluster| {
            cluster.settings().is_group() || cluster.router().is_in_shard(*slot)
        }),
    };
    let mut slots = SlotSet::default();
    for slot in all_slots().filter(is_selected) {
        slots.insert(slot);
    }

    let ranges = slots.ranges();
    reply.bulk(b"selected-slots");
    reply.array(ranges.len());
    for (first, last) in ranges {
        let bounds = if first == last { &[first][..] } else { &[first, last][..] };
        reply.array(bounds.len());
        for slot in bounds.iter() {
            reply.int(slot.0.into());
        }
    }
}

/// Writes the top `count` keys of a ranking, with their weights divided by `unit`.
fn ranking(reply: &mut Reply, name: &str, ranking: &Ranking, count: usize, unit: u64) {
    let top = ranking.top(count);
    reply.bulk(name.as_bytes());
    reply.array(2 * top.len());
    for (key, weight) in top {
        reply.bulk(key);
        reply.int((weight / unit) as i64);
    }
}

pub fn hotkeys_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help("HOTKEYS", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "START METRICS <count> [CPU] [NET] [<option> ...]",
    "    Begin to record the CPU time or the traffic of keys. Options are:",
    "    * COUNT <k>",
    "      Show the <k> hottest keys (default: 10, at most 64).",
    "    * DURATION <seconds>",
    "      Stop after this time (default: at HOTKEYS STOP).",
    "    * SAMPLE <ratio>",
    "      Record one in <ratio> commands (default: 1).",
    "    * SLOTS <count> <slot> [<slot> ...]",
    "      In a cluster, record only the keys of these slots.",
    "STOP",
    "    End the recording and keep its results.",
    "GET",
    "    Return the results so far.",
    "RESET",
    "    Free the results of a recording that has ended.",
];

const HOTKEYS_SUBCOMMANDS: &[Command] = &[
    Command::new("hotkeys|get", 2, hotkeys_get)
        .summary("Returns the keys that have caused the most CPU time or traffic.")
        .since("8.6.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .reach(DbReach::All),
    Command::new("hotkeys|help", 2, hotkeys_help)
        .summary("Describes the subcommands.")
        .since("8.6.1", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("hotkeys|reset", 2, hotkeys_reset)
        .summary("Frees the results of the recording of hot keys.")
        .since("8.6.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT])
        .tips(&["request_policy:special"]),
    Command::new("hotkeys|start", -2, hotkeys_start)
        .summary("Begins to record hot keys.")
        .syntax(
            "METRICS <count [CPU] [NET]> [COUNT k:integer] [DURATION seconds:integer] \
             [SAMPLE ratio:integer] [SLOTS <count slot:integer...>]",
        )
        .since("8.6.0", Group::Server)
        .complexity("O(N) for N selected slots")
        .flags(&[ADMIN, NOSCRIPT])
        .tips(&["request_policy:special"]),
    Command::new("hotkeys|stop", 2, hotkeys_stop)
        .summary("Ends the recording of hot keys.")
        .since("8.6.0", Group::Server)
        .complexity("O(1)")
        .flags(&[ADMIN, NOSCRIPT])
        .tips(&["request_policy:special"]),
];

pub const COMMANDS: &[Command] = &[Command::container("hotkeys", HOTKEYS_SUBCOMMANDS)
    .summary("Container of commands that find hot keys.")
    .since("8.6.0", Group::Server)
    .complexity("Depends on the subcommand")];
