//! MEMORY: shows the memory use and possible problems.

mod doctor;

use base::alloc;
use base::resp::cursor::parse_i64;
use base::resp::{Error, Reply};
use clients::memory::MemoryUsage;
use clients::observe::system::System;
use engine::core::Core;
use engine::dispatch::Context;
use engine::dispatch::declare::*;

fn current_usage(ctx: &Context<'_>) -> MemoryUsage {
    let clients_bytes = ctx.core.clients.memory(Some(ctx.client));
    ctx.core.memory_usage(clients_bytes, ctx.core.memory.dbs(&ctx.core.keyspace))
}

pub fn memory_doctor(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.memory.update_peak(ctx.core.now().unix_s());
    let usage = current_usage(ctx);
    let clients = ctx.core.clients.len();
    let report = doctor::report(&usage, &ctx.core.stats.system, clients);
    ctx.client.reply.verbatim("txt", report.as_bytes());
    Ok(())
}

pub fn memory_help(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.client.reply.help(
        "MEMORY",
        &[
            "DOCTOR",
            "    Return memory problems reports.",
            "MALLOC-STATS",
            "    Return internal statistics report from the memory allocator.",
            "PURGE",
            "    Attempt to purge dirty pages for reclamation by the allocator.",
            "STATS",
            "    Return information about the memory usage of the server.",
            "USAGE <key> [SAMPLES <count>]",
            "    Return memory in bytes used by <key> and its value. Nested values are",
            "    sampled up to <count> times (default: 5, 0 means sample all).",
        ],
    );
    Ok(())
}

pub fn memory_malloc_stats(ctx: &mut Context<'_>) -> Result<(), Error> {
    let reply = &mut ctx.client.reply;
    match alloc::report() {
        Some(report) => reply.verbatim("txt", &report),
        None => reply.bulk(b"Stats not supported for the current allocator"),
    }
    Ok(())
}

pub fn memory_purge(ctx: &mut Context<'_>) -> Result<(), Error> {
    alloc::purge();
    ctx.client.reply.ok();
    Ok(())
}

pub fn memory_stats(ctx: &mut Context<'_>) -> Result<(), Error> {
    ctx.core.memory.update_peak(ctx.core.now().unix_s());
    let usage = current_usage(ctx);
    let reply = &mut ctx.client.reply;
    let begun = reply.map_deferred();
    let mut fields = 0;
    fields += usage_fields(reply, ctx.core, &usage);
    fields += system_fields(reply, &ctx.core.stats.system);
    reply.end(begun, fields);
    Ok(())
}

/// Writes an integer field. Returns 1, so that callers can sum up the number of fields.
fn field(reply: &mut Reply, name: &str, value: i64) -> usize {
    reply.bulk(name.as_bytes());
    reply.int(value);
    1
}

/// Writes a ratio in single precision, as Redis computes it.
fn ratio_field(reply: &mut Reply, name: &str, value: f64) -> usize {
    reply.bulk(name.as_bytes());
    reply.double(f64::from(value as f32));
    1
}

/// Writes the fields of MEMORY STATS about the data and its overhead. Returns their number.
fn usage_fields(reply: &mut Reply, core: &Core, usage: &MemoryUsage) -> usize {
    let (backlog_bytes, replicas_bytes) = core.backlog_and_replicas_bytes();
    let scripts = core.scripts.stats();
    let before_dbs = [
        ("peak.allocated", usage.peak_bytes),
        ("total.allocated", usage.used_bytes),
        ("startup.allocated", usage.startup_bytes),
        ("replication.backlog", backlog_bytes as usize),
        ("clients.slaves", replicas_bytes as usize),
        ("clients.normal", usage.clients_bytes),
        ("cluster.links", usage.cluster_links_bytes),
        ("aof.buffer", core.aof.buffered_bytes() as usize),
        ("lua.caches", usage.scripts_bytes),
        ("functions.caches", usage.libraries_bytes),
        ("script.VMs", scripts.scripts_lua_bytes + scripts.functions_lua_bytes),
    ];

    let mut fields: usize =
        before_dbs.iter().map(|(name, value)| field(reply, name, *value as i64)).sum();
    for db in &usage.dbs {
        reply.bulk(format!("db.{}", db.db).as_bytes());
        reply.map(3);
        field(reply, "overhead.hashtable.main", db.keys_table_bytes as i64);
        field(reply, "overhead.hashtable.expires", db.expires_table_bytes as i64);
        field(reply, "overhead.hashtable.slot-to-keys", 0);
        fields += 1;
    }

    // Hash tables grow bucket by bucket, so no table is ever being rehashed.
    let after_dbs = [
        ("overhead.db.hashtable.lut", usage.tables_bytes()),
        ("overhead.db.hashtable.rehashing", 0),
        ("overhead.total", usage.overhead_bytes()),
        ("db.dict.rehashing.count", 0),
        ("keys.count", usage.keys),
        ("keys.bytes-per-key", usage.bytes_per_key()),
        ("dataset.bytes", usage.dataset_bytes()),
    ];
    fields +=
        after_dbs.iter().map(|(name, value)| field(reply, name, *value as i64)).sum::<usize>();
    fields += ratio_field(reply, "dataset.percentage", usage.dataset_percent());
    fields + ratio_field(reply, "peak.percentage", usage.peak_percent())
}

/// Writes the fields of MEMORY STATS about the allocator and the RSS. Returns their number.
fn system_fields(reply: &mut Reply, system: &System) -> usize {
    let mut fields = field(reply, "allocator.allocated", system.allocator.allocated as i64);
    fields += field(reply, "allocator.active", system.allocator.active as i64);
    fields += field(reply, "allocator.resident", system.allocator.resident as i64);

    let rows = [
        ("allocator-fragmentation.ratio", "allocator-fragmentation.bytes", system.allocator_frag()),
        ("allocator-rss.ratio", "allocator-rss.bytes", system.allocator_rss()),
        ("rss-overhead.ratio", "rss-overhead.bytes", system.rss_overhead()),
        ("fragmentation", "fragmentation.bytes", system.fragmentation()),
    ];
    for (ratio_name, bytes_name, excess) in rows {
        fields += ratio_field(reply, ratio_name, excess.ratio);
        fields += field(reply, bytes_name, excess.bytes);
    }
    fields
}

/// MEMORY USAGE key [SAMPLES count]
pub fn memory_usage(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut options = ctx.cursor(3);
    while options.remaining() > 0 {
        // The number of samples has no effect. Most values store their size, and the size of a long
        // list is estimated from some of its nodes.
        if !options.take_word("SAMPLES") || parse_i64(options.required()?)? < 0 {
            return Err(Error::Syntax);
        }
    }

    let key = ctx.key(2);
    let reply = &mut ctx.client.reply;
    match ctx.core.keyspace.peek_stored(ctx.client.db, &key) {
        Some(record) => reply.int(record.total_bytes() as i64),
        None => reply.null(),
    }
    Ok(())
}

const MEMORY_SUBCOMMANDS: &[Command] = &[
    Command::new("memory|doctor", 2, memory_doctor)
        .summary("Explains problems with the memory use.")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Command::new("memory|help", 2, memory_help)
        .summary("Describes the subcommands.")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .flags(&[LOADING, STALE]),
    Command::new("memory|malloc-stats", 2, memory_malloc_stats)
        .summary("Returns the statistics of the allocator.")
        .since("4.0.0", Group::Server)
        .complexity("Depends on the allocator")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .flags(&[LOADING]),
    Command::new("memory|purge", 2, memory_purge)
        .summary("Asks the allocator to release unused memory.")
        .since("4.0.0", Group::Server)
        .policy(Policy::Everywhere(NodeSet::Running, Merge::AllSucceeded))
        .complexity("Depends on the allocator")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .flags(&[LOADING]),
    Command::new("memory|stats", 2, memory_stats)
        .summary("Returns how much memory each part of the server uses.")
        .since("4.0.0", Group::Server)
        .complexity("O(1)")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Command::new("memory|usage", -3, memory_usage)
        .summary("Estimates how many bytes a key and its value use.")
        .syntax("key [SAMPLES count]")
        .since("4.0.0", Group::Server)
        .complexity("O(1). O(N) for a stream with N consumers")
        .flags(&[READONLY])
        .keys(&[KeySpec::key(2, &[RO])]),
];

pub const COMMANDS: &[Command] = &[Command::container("memory", MEMORY_SUBCOMMANDS)
    .summary("Container of commands about memory.")
    .since("4.0.0", Group::Server)
    .complexity("Depends on the subcommand")];
