//! TS.INFO.

use base::resp::{Error, Protocol, Reply};
use engine::module::{Context, values};
use storage::value::Extension;

use crate::errors::{missing_key, wrong_type};
use crate::rules::{self, Rule};
use crate::samples::{Samples, TIMESTAMP_MAX};
use crate::series::Series;

const FIELDS: usize = 14;
const DEBUG_FIELDS: usize = 2;

/// TS.INFO key [DEBUG]
pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }
    let is_debug = ctx.args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"DEBUG"));

    let key = ctx.key(1);
    let db = ctx.client.db;
    values::read::<Series>(ctx.core.keyspace_mut(), db, &key).map_err(|_| wrong_type())?;
    let keyspace = ctx.core.keyspace();
    let series = rules::peek(keyspace, db, key.bytes()).ok_or_else(missing_key)?;
    let Series { samples, settings, .. } = series;

    let source = rules::incoming(keyspace, db, key.bytes(), series).and(series.source());
    let is_shown = |rule: &&Rule| {
        rules::accepts(keyspace, db, key.bytes(), &rule.destination)
            || rules::crosses_slots(ctx, &key, series, rule)
    };
    let shown_rules: Vec<&Rule> = series.rules().iter().filter(is_shown).collect();

    let reply = &mut ctx.client.reply;
    reply.map(if is_debug { FIELDS + DEBUG_FIELDS } else { FIELDS });
    integer(reply, "totalSamples", samples.len() as u64);
    integer(reply, "memoryUsage", series.heap_bytes() as u64);
    integer(reply, "firstTimestamp", samples.first().map_or(0, |first| first.timestamp));
    integer(reply, "lastTimestamp", samples.last().map_or(0, |last| last.timestamp));
    integer(reply, "retentionTime", settings.retention_ms);
    integer(reply, "chunkCount", samples.chunk_count().max(1) as u64);
    integer(reply, "chunkSize", settings.format.bytes_max.into());

    reply.simple("chunkType");
    reply.simple(settings.encoding_name());
    reply.simple("duplicatePolicy");
    reply.simple(settings.policy(ctx.core.config()).name());
    reply.simple("labels");
    crate::reply::labels(reply, &series.labels);

    reply.simple("sourceKey");
    match source {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.simple("rules");
    write_rules(reply, &shown_rules);

    integer(reply, "ignoreMaxTimeDiff", settings.ignore_time_diff_ms);
    reply.simple("ignoreMaxValDiff");
    reply.double(settings.ignore_value_diff);

    if is_debug {
        reply.simple("keySelfName");
        reply.bulk(key.bytes());
        reply.simple("Chunks");
        write_chunks(reply, samples);
    }
    Ok(())
}

fn integer(reply: &mut Reply, name: &str, value: u64) {
    reply.simple(name);
    reply.int(value as i64);
}

fn write_rules(reply: &mut Reply, rules: &[&Rule]) {
    crate::reply::entries(reply, rules.len());
    for rule in rules {
        if reply.protocol == Protocol::Resp2 {
            reply.array(4);
            reply.bulk(&rule.destination);
        } else {
            reply.bulk(&rule.destination);
            reply.array(3);
        }
        reply.int(rule.buckets.duration as i64);
        reply.simple(rule.aggregator.name());
        reply.int(rule.buckets.alignment as i64);
    }
}

fn write_chunks(reply: &mut Reply, samples: &Samples) {
    reply.array(samples.chunk_count().max(1));
    let mut write = |first: u64, last: u64, len: usize, bytes: usize| {
        reply.map(5);
        integer(reply, "startTimestamp", first);
        integer(reply, "endTimestamp", last);
        integer(reply, "samples", len as u64);
        integer(reply, "size", bytes as u64);
        reply.simple("bytesPerSample");
        reply.double(bytes as f64 / len.max(1) as f64);
    };

    // Clients expect the empty chunk that Redis allocates for a new series.
    if samples.chunk_count() == 0 {
        write(0, 0, 0, 0);
    }
    for chunk in samples.chunks(0, TIMESTAMP_MAX) {
        write(chunk.first_timestamp(), chunk.last().timestamp, chunk.len(), chunk.data_bytes());
    }
}
