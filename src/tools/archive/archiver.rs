//! Moves the feed into the store, one step at a time. The caller supplies the source and the
//! monotonic time, so a test can run it through days of faults.
//!
//! A new generation cannot restore anything until its snapshot is complete. The previous one goes
//! on meanwhile, with a cursor of its own.

use std::mem;

use change_feed::wire::{FeedCursor, FeedItem, FeedRecord, Section};

use super::generation::Generation;
use super::timeline::{Timeline, has_position};
use super::writer::{ArchiverError, ArchiverResult, GenerationWriter};
use crate::store::Location;
use crate::tool::Result;

const ITEMS_INTERVAL_MS: u64 = 1000;

/// What the archiver needs from a deployment.
pub(super) trait ArchiveSource {
    /// Returns the sections after `cursor`. If `may_block`, it waits briefly for records.
    fn read(&mut self, cursor: &FeedCursor, may_block: bool) -> Result<Vec<Section>>;

    /// Returns the source's Unix time in milliseconds, and the items as they were just before it.
    fn items(&mut self) -> Result<(u64, Vec<FeedItem>)>;
}

pub(super) struct Archiver {
    archive: Location,
    /// How much of the source's time a generation covers before the next one starts.
    generation_ms: u64,
    current: GenerationWriter,
    /// The generation that `current` has not caught up with yet.
    previous: Option<GenerationWriter>,
    items_due_ms: u64,
    /// What this process has read, before compression.
    pub(super) total_bytes: u64,
    /// Lines for the operator, which the caller takes.
    pub(super) notices: Vec<String>,
}

impl Archiver {
    /// Continues the generations that an earlier process has left open, or prepares a new one.
    pub(super) fn open(archive: &Location, generation_ms: u64) -> Result<Archiver> {
        let generations = Generation::list(archive)?;
        let newest = generations.first().map_or(0, |generation| generation.number);
        let mut current = GenerationWriter::new(Generation::new(archive, newest + 1), None);
        let mut previous = None;
        let mut notices = Vec::new();

        for generation in generations {
            let status = generation.status()?;
            if let Some(damage) = &status.damage {
                notices.push(format!("{}. That generation is not continued.", damage.message()));
            } else if status.last.as_ref().is_some_and(|(header, _)| header.is_final) {
                break;
            } else if generation.number == newest {
                current = GenerationWriter::new(generation, status.last);
            } else if status.is_complete() {
                previous = Some(GenerationWriter::new(generation, status.last));
                break;
            }
        }

        notices.push(format!("Archiving to {}.", current.generation.directory));
        let archive = archive.clone();
        Ok(Archiver {
            archive,
            generation_ms,
            current,
            previous,
            items_due_ms: 0,
            total_bytes: 0,
            notices,
        })
    }

    /// Stores what is due, and reads once for each open generation. Returns the bytes added.
    pub(super) fn step(
        &mut self,
        source: &mut dyn ArchiveSource,
        now_ms: u64,
    ) -> ArchiverResult<usize> {
        for writer in self.writers() {
            writer.store_if_due(now_ms)?;
        }
        self.finish_previous(now_ms)?;
        self.start_next()?;
        self.poll_items(source, now_ms)?;

        let mut bytes = 0;
        if let Some(previous) = &mut self.previous {
            let sections = source.read(&previous.timeline().cursor, false)?;
            bytes += add_sections(previous, &sections, &mut self.notices)?;
        }
        let sections = source.read(&self.current.timeline().cursor, bytes == 0)?;
        bytes += add_sections(&mut self.current, &sections, &mut self.notices)?;

        self.total_bytes += bytes as u64;
        Ok(bytes)
    }

    /// Stores everything that has been read.
    pub(super) fn flush(&mut self, now_ms: u64) -> ArchiverResult<()> {
        self.writers().try_for_each(|writer| writer.flush(now_ms))
    }

    /// The latest time that the stored chunks of the open generations can restore.
    pub(super) fn latest_ms(&self) -> Option<u64> {
        let previous = self.previous.as_ref().and_then(|previous| previous.stored.latest_ms());
        self.current.stored.latest_ms().max(previous)
    }

    /// How far the newest generation has been read.
    pub(super) fn timeline(&self) -> &Timeline {
        self.current.timeline()
    }

    /// The oldest generation that is still written to.
    pub(super) fn oldest_open(&self) -> &GenerationWriter {
        self.previous.as_ref().unwrap_or(&self.current)
    }

    fn writers(&mut self) -> impl Iterator<Item = &mut GenerationWriter> {
        self.previous.iter_mut().chain([&mut self.current])
    }

    fn poll_items(&mut self, source: &mut dyn ArchiveSource, now_ms: u64) -> Result<()> {
        let is_required = self.current.lacks_items();
        if now_ms < self.items_due_ms && !is_required {
            return Ok(());
        }

        self.items_due_ms = now_ms + ITEMS_INTERVAL_MS;
        match source.items() {
            Ok((time_ms, items)) => {
                for writer in self.writers() {
                    writer.add_items(time_ms, &items);
                }
            }
            Err(error) if is_required => return Err(error),
            // The keys of the other shards must not wait for the one that has the items.
            Err(error) => self.notices.push(format!("Waiting: {}", error.message())),
        }
        Ok(())
    }

    /// Starts a generation if the current one is old enough. Restarts and resets never do that, or
    /// a crash loop would push the good generations out of `--cluster-keep`.
    fn start_next(&mut self) -> ArchiverResult<()> {
        let timeline = self.current.timeline();
        let covered = self.current.stored.earliest_ms().zip(timeline.latest_ms());
        let age_ms = covered.map_or(0, |(earliest, latest)| latest.saturating_sub(earliest));
        if self.previous.is_some() || age_ms < self.generation_ms {
            return Ok(());
        }

        // A process that was frozen for days could otherwise recreate deleted generations.
        let number = self.current.generation.number;
        if let Some(newest) = Generation::list(&self.archive)?.first()
            && newest.number > number
        {
            let error = newest.directory.error("Another archiver has started this generation");
            return Err(ArchiverError::Fenced(error));
        }

        let next = GenerationWriter::new(Generation::new(&self.archive, number + 1), None);
        self.notices.push(format!("Archiving to {}.", next.generation.directory));
        self.previous = Some(mem::replace(&mut self.current, next));
        Ok(())
    }

    /// Ends the previous generation once its last time lies within the current one.
    fn finish_previous(&mut self, now_ms: u64) -> ArchiverResult<()> {
        let Some(previous) = &mut self.previous else { return Ok(()) };

        if !previous.is_finished() {
            let timeline = self.current.timeline();
            let Some((earliest, latest)) = timeline.earliest_ms().zip(timeline.latest_ms()) else {
                return Ok(());
            };
            let resolved_ms = previous.timeline().resolved_ms();
            if resolved_ms.is_some_and(|time_ms| !(earliest..=latest).contains(&time_ms)) {
                return Ok(());
            }

            self.current.flush(now_ms)?;
            previous.finish();
        }

        previous.flush(now_ms)?;
        self.previous = None;
        Ok(())
    }
}

/// Returns the bytes added.
fn add_sections(
    writer: &mut GenerationWriter,
    sections: &[Section],
    notices: &mut Vec<String>,
) -> Result<usize> {
    let before = writer.buffered_bytes();
    for section in sections {
        writer.add_section(section)?;

        if let [FeedRecord::Reset { reason }] = section.records[..]
            && has_position(section.header.from)
        {
            let reason = reason.name();
            notices.push(format!("Some slots are copied again ({reason}), which leaves a gap."));
        }
    }
    Ok(writer.buffered_bytes() - before)
}
