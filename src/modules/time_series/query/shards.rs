//! Label queries in a cluster.
//!
//! The coordinator sends the request to all primaries, in one round that covers each slot exactly
//! once (`engine::module::scatter_gather`). A shard filters and aggregates its series, but does not
//! group them. The coordinator can then reduce in the order of the keys, and gets the same bits as
//! a single node would.
//!
//! A shard's *part* is a sequence of matches. Each has its key, the number of its labels, their
//! names and values, the number of its rows, and their timestamps and values. Numbers take 8 bytes
//! in little-endian order, and a string follows its length.

use base::resp::{Error, Reply};
use engine::module::Context;
use engine::module::scatter_gather::{corrupt_shard_reply, part_reply, parts_of};

use super::labelled::{LabelQuery, Match, MatchSamples, Matches, Wanted};
use super::options::ShownLabels;
use super::report;
use super::rows::Rows;
use super::task::{self, Meter, SERIES_UNITS};
use crate::labels::Labels;

/// The version of the format. It takes the place of the fingerprint of an index definition.
const FORMAT_VERSION: i64 = 1;

fn write_number(out: &mut Reply, number: u64) {
    out.raw(&number.to_le_bytes());
}

fn write_string(out: &mut Reply, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.raw(bytes);
}

/// Computes the reply of a shard.
pub async fn write_part(
    query: LabelQuery,
    matches: Matches,
    mut meter: Meter,
) -> Result<Reply, Error> {
    let group_label = query.grouping.as_ref().map(|grouping| &*grouping.label);
    let is_needed = |label: &[u8]| match group_label {
        Some(group_label) => label == group_label,
        None => query.shown_labels != ShownLabels::None,
    };

    for (key, Match { labels, samples }) in matches {
        let rows = samples.into_rows(&query.wanted, &mut meter).await?;

        let out = &mut meter.reply;
        let needed: Vec<_> = labels.iter().filter(|(name, _)| is_needed(name)).collect();
        write_string(out, &key);
        write_number(out, needed.len() as u64);
        for (name, value) in needed {
            write_string(out, name);
            write_string(out, value);
        }
        write_number(out, rows.len() as u64);
        meter.wrote(SERIES_UNITS + labels.len()).await?;

        for row in rows.iter() {
            for &word in row.0 {
                write_number(&mut meter.reply, word);
            }
            meter.wrote(1).await?;
        }
    }
    Ok(part_reply(FORMAT_VERSION, meter.reply.output))
}

/// Asks the shards or, once they have replied, starts the task that merges their parts.
pub fn coordinate(ctx: &mut Context<'_>, query: LabelQuery, mut meter: Meter) -> Result<(), Error> {
    let Some(replies) = ctx.take_shard_replies() else { return ctx.fan_out(None) };
    let parts = parts_of(replies, Some(FORMAT_VERSION), corrupt_shard_reply())?;
    let columns = match &query.wanted {
        Wanted::Range(range) => range.aggregators(0).len().max(1),
        _ => 1,
    };

    let work = async move {
        let mut matches = Matches::new();
        for part in parts {
            meter.budget.allow_for_data(part.len());
            let mut reader = PartReader(&part);
            while !reader.0.is_empty() {
                let key = reader.string()?;
                let labels = reader.labels()?;
                meter.budget.hold(size_of::<Match>() + key.len())?;
                meter.spend(SERIES_UNITS * (1 + labels.len())).await?;

                let samples = MatchSamples::Rows(reader.rows(columns, &mut meter).await?);
                matches.insert(key.into(), Match { labels, samples });
            }
        }
        report::write(query, matches, meter).await
    };
    task::run(ctx, Box::pin(work))
}

/// The unread rest of a part. Each method fails if the part ends too early.
struct PartReader<'p>(&'p [u8]);

impl<'p> PartReader<'p> {
    fn number(&mut self) -> Result<u64, Error> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(corrupt_shard_reply)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    fn string(&mut self) -> Result<&'p [u8], Error> {
        let len = self.number()? as usize;
        self.0.split_off(..len).ok_or_else(corrupt_shard_reply)
    }

    fn labels(&mut self) -> Result<Labels, Error> {
        let mut texts = Vec::new();
        for _ in 0..self.number()? {
            texts.extend([self.string()?, self.string()?]);
        }
        Ok(Labels::new(texts.into_iter()))
    }

    async fn rows(&mut self, columns: usize, meter: &mut Meter) -> Result<Rows, Error> {
        let mut rows = Rows::new(columns);
        let mut values = Vec::new();
        for _ in 0..self.number()? {
            let timestamp = self.number()?;
            values.clear();
            for _ in 0..columns {
                values.push(f64::from_bits(self.number()?));
            }
            rows.push(timestamp, &values, &mut meter.budget)?;
            meter.spend(1).await?;
        }
        Ok(rows)
    }
}
