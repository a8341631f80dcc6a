//! `--cluster list`: shows what can be restored from an archive or a series of backups.

use std::path::Path;

use base::limits::SLOTS;
use base::sort::CompactSort;
use change_feed::wire::ResetReason;

use super::chunk::{ChunkHeader, FlushEvent};
use super::generation::Generation;
use crate::backup::directory::backups_in;
use crate::store::Location;
use crate::tool::time::format_time;
use crate::tool::{Progress, Result};

/// Some applications flush all the time, so a generation shows only about this many flushes.
const FLUSHES_MAX: usize = 1000;
/// The flushes of several shards within this time are shown as one.
const FLUSH_SPREAD_MS: u64 = 10_000;

/// Reads every chunk of an archive, unless `is_quick`, in which case no time is called restorable.
pub(crate) fn run(path: &Path, is_quick: bool) -> Result<String> {
    let location = Location::parse(path)?;
    let mut lines =
        Vec::from_iter(backups_in(&location)?.iter().map(|backup| format!("Backup {backup}")));

    let verdict = if is_quick { "unverified" } else { "restorable" };
    let mut progress = Progress::default();
    for generation in Generation::list(&location)?.iter().rev() {
        let status = if is_quick {
            generation.status()?
        } else {
            generation.verified_status(&mut progress)?
        };
        // Some S3 servers list a directory for a while after its last object was deleted.
        if status.last.is_none() && status.damage.is_none() {
            continue;
        }

        lines.push(format!("Generation {}", generation.number));

        if let Some((header, _)) = &status.last {
            let events = describe(generation, header, verdict);
            lines.extend(events.iter().map(|line| format!("  {line}")));
        }
        if let Some(damage) = &status.damage {
            lines.push(format!("  corrupt     {}", damage.message()));
        } else if status.timeline().is_none() {
            lines.push("  The snapshot is not complete.".to_owned());
        }
    }

    if lines.is_empty() {
        return Err(location.error("There is no backup or archive"));
    }
    Ok(lines.join("\n"))
}

/// Returns the windows, gaps and flushes of a generation in the order of time.
fn describe(generation: &Generation, last: &ChunkHeader, verdict: &str) -> Vec<String> {
    let timeline = &last.timeline;
    let mut events = Vec::new();
    for gap in timeline.gaps.iter().chain(&timeline.open_gap).filter(|gap| gap.from_ms > 0) {
        let reason = match gap.reason {
            ResetReason::Start => "a snapshot was repeated",
            ResetReason::Behind => "the source no longer had the changes",
            ResetReason::Moved => "a slot was migrated key by key, restored or copied anew",
            ResetReason::Diverged => "the source may have lost data",
        };
        let from = format_time(gap.from_ms);
        events.push((gap.from_ms, format!("gap         {from} {}: {reason}", gap.reason.name())));
    }
    for window in timeline.windows() {
        let [start, end] = [*window.start(), *window.end()].map(format_time);
        events.push((*window.start(), format!("{verdict}  {start} to {end}")));
    }

    let mut flushes = Vec::new();
    if let Err(reason) = find_flushes(generation, last.clone(), &mut flushes) {
        events.push((0, format!("Earlier flushes are not shown: {reason}")));
    }
    for FlushEvent { time_ms, db, slot_count } in merge_shards(flushes) {
        let command = db.map_or("FLUSHALL".to_owned(), |db| format!("FLUSHDB {db}"));
        let [time, before] = [time_ms, time_ms.saturating_sub(1)].map(format_time);
        let slots =
            if slot_count < SLOTS { format!(" in {slot_count} slots") } else { String::new() };
        events.push((
            time_ms,
            format!("{command:<11} {time}{slots}, undo with --cluster-at {before}"),
        ));
    }

    events.compact_sort_by_key(|&(time_ms, _)| time_ms);
    events.into_iter().map(|(_, line)| line).collect()
}

/// Combines the events of a cluster-wide flush under its earliest time. The shards flush at
/// different times, so undoing only the last event would lose the keys of the other shards.
fn merge_shards(mut flushes: Vec<FlushEvent>) -> Vec<FlushEvent> {
    flushes.compact_sort_by_key(|flush| (flush.db, flush.time_ms));
    flushes.dedup_by(|later, first| {
        let slot_count = first.slot_count.saturating_add(later.slot_count);
        let is_same = later.db == first.db
            && later.time_ms - first.time_ms <= FLUSH_SPREAD_MS
            && slot_count <= SLOTS;
        if is_same {
            first.slot_count = slot_count;
        }
        is_same
    });
    flushes
}

/// Collects flushes from `header` backwards. The error says why it has stopped early.
fn find_flushes(
    generation: &Generation,
    mut header: ChunkHeader,
    flushes: &mut Vec<FlushEvent>,
) -> std::result::Result<(), String> {
    loop {
        flushes.append(&mut header.flushes);
        let previous = header.previous_flush_chunk.filter(|&number| number < header.number);
        let Some(number) = previous else { return Ok(()) };

        if flushes.len() >= FLUSHES_MAX {
            return Err("There are too many".to_owned());
        }
        header = generation.read_chunk(number).map_err(|error| error.message().to_owned())?.header;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_wide_flush_has_the_time_of_its_first_shard() {
        let events = [(696, 11192), (672, 5192), (700, 5192), (60_000, 11192)]
            .map(|(time_ms, slot_count)| FlushEvent { time_ms, db: None, slot_count });

        let merged = merge_shards(events.to_vec());
        let found = Vec::from_iter(merged.iter().map(|flush| (flush.time_ms, flush.slot_count)));
        assert_eq!(found, [(672, SLOTS), (700, 5192), (60_000, 11192)]);
    }
}
