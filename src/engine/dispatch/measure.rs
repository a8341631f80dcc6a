//! Feeds the command logs, the per-slot statistics and hot-key tracking. To keep this off the fast
//! path, `execute` calls it only for commands that reach the
//! [`Triggers`](clients::observe::stats::Triggers).

use base::resp::{Args, command_bytes};
use base::slots::Slot;
use clients::Client;
use clients::observe::command_log::{self, LogEntry, LogKind};
use clients::observe::hot_keys::{CommandCost, HotKeys};
use clients::observe::slot_stats::SlotCost;

use super::command::Flags;
use super::execute::RunStats;
use super::keyspec::{self, KeySearch, keys_of};
use super::registry::Registered;
use crate::core::{Actor, Core, Unit};

/// Records a finished command. Call this before its execution [`Unit`] ends, while the changes that
/// it will propagate are still pending.
pub(super) fn record(
    core: &mut Core,
    client: &Client,
    unit: &Unit,
    entry: &Registered,
    args: Args<'_>,
    run_stats: RunStats,
) {
    let input_bytes = command_bytes(args.iter_from(0)) as u64;
    let cost = SlotCost {
        nanos: run_stats.nanos,
        input_bytes,
        output_bytes: run_stats.reply_bytes as u64,
    };

    if !entry.command.flags.contains(Flags::SKIP_SLOWLOG) {
        for (kind, value) in [
            (LogKind::Slow, cost.nanos / 1000),
            (LogKind::LargeRequest, cost.input_bytes),
            (LogKind::LargeReply, cost.output_bytes),
        ] {
            log_command(core, kind, value, unit, client, args);
        }
    }

    let sharding = core.keyspace.sharding();
    let first_key = || {
        let key = args.at(keyspec::routed(entry.command, args).next()?);
        Some((sharding.slot_of(client.db, key), key))
    };
    if core.config.counts_slots() {
        let has_changed = core.keyspace.dirty != run_stats.dirty_before;
        let output_bytes = cost.output_bytes + replicated_bytes(core, has_changed, input_bytes);
        let slot = first_key().map(|(slot, _)| slot);
        add_to_slot(core, unit.actor, entry, slot, SlotCost { output_bytes, ..cost });
    }

    // Sample the command for rebalancing. A write also costs the work of indexing its key.
    if let Some(usage) = core.stats.slot_usage.as_mut().filter(|usage| usage.wants_samples()) {
        let written = if entry.command.flags.contains(Flags::DENYOOM) { first_key() } else { None };
        let indexing_cost = written.map_or(0, |(_, key)| {
            core.indexes.iter().map(|index| index.cost_of_write(client.db, key)).sum()
        });
        usage.add_sample(first_key(), indexing_cost);
    }

    // A script's whole cost is attributed to its declared keys.
    if core.stats.hot_keys.as_deref().is_some_and(HotKeys::is_running)
        && !matches!(unit.actor, Actor::Script(_))
    {
        let cost = CommandCost { nanos: cost.nanos, bytes: cost.input_bytes + cost.output_bytes };
        add_to_keys(core, client.db, entry, args, cost);
    }
}

/// Returns the total number of bytes that the current unit sends to all replicas.
fn replicated_bytes(core: &Core, has_changed: bool, input_bytes: u64) -> u64 {
    let logged = match core.log.effects_bytes() {
        // The request has gone to the log directly (`propagate.rs`).
        0 if has_changed => input_bytes,
        bytes => bytes as u64,
    };
    logged * core.replication.sessions().len() as u64
}

/// Adds a command's cost to its slot. A transaction or script is charged as a whole, after its last
/// nested command.
fn add_to_slot(
    core: &mut Core,
    actor: Actor,
    entry: &Registered,
    mut slot: Option<Slot>,
    mut cost: SlotCost,
) {
    let command = entry.command;
    let slots = &mut core.stats.slots;
    match actor {
        Actor::Exec => return slots.nested.add(slot, cost.input_bytes),
        Actor::Script(_) => return slots.nested.add(slot, 0),
        Actor::Client | Actor::Loader | Actor::Primary => {}
    }

    if command.flags.intersects(Flags::RUNS_QUEUE | Flags::RUNS_SCRIPT) {
        let nested = std::mem::take(&mut slots.nested);
        slot = slot.or(nested.slot());
        cost.input_bytes += nested.input_bytes;
    }
    if command.flags.contains(Flags::RUNS_QUEUE) {
        cost.input_bytes += command_bytes([&b"MULTI"[..]].into_iter()) as u64;
    }
    if let Some(slot) = slot {
        slots.add(slot, cost);
    }
}

/// Adds a command's cost to its keys, for HOTKEYS.
fn add_to_keys(core: &mut Core, db: usize, entry: &Registered, args: Args<'_>, cost: CommandCost) {
    let mut keys = Vec::new();
    if let Some(hot_keys) = &mut core.stats.hot_keys
        && keys_of(entry.command, args, KeySearch::Keys, &mut keys).is_ok()
        && !keys.is_empty()
    {
        let names: Vec<&[u8]> = keys.iter().map(|key| args.at(key.index)).collect();
        hot_keys.add(core.keyspace.sharding().slot_of(db, names[0]), &names, cost, &mut core.rng);
    }
}

/// Adds a command that started at about `core.now` to a log, if `value` reaches the threshold.
fn log_command(
    core: &mut Core,
    kind: LogKind,
    value: u64,
    unit: &Unit,
    client: &Client,
    args: Args<'_>,
) {
    if value < kind.threshold(&core.config) {
        return;
    }

    let mut ended_us = core.now.unix_us;
    if kind == LogKind::Slow {
        ended_us += value;
        let slow = &mut core.stats.slow_commands;
        slow.count += 1;
        slow.total_us += value;
        slow.longest_us = slow.longest_us.max(value);
    }

    // Redis runs the commands of scripts as a client without a connection.
    let by_script = matches!(unit.actor, Actor::Script(_));
    let entry = LogEntry {
        id: 0,
        unix_seconds: ended_us / 1_000_000,
        value,
        args: command_log::shorten(args, &core.config, |index| unit.redacted.contains(index)),
        arg_count: args.len(),
        peer: if by_script { "?:0".into() } else { client.origin().into() },
        name: if by_script { Box::default() } else { client.name.clone().unwrap_or_default() },
    };
    core.stats.command_log_mut(kind).push(entry, kind.entries_max(&core.config));
}
