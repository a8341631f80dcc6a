//! `--cluster archive`: runs the [`Archiver`] until a signal arrives or another archiver fences it.
//! A wrong address or permission ends it at the start. Later failures are retried forever, because
//! even a full disk or an expired credential can be repaired while it waits.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use base::io::clock;
use base::io::worker::{Handle, Thread};
use change_feed::wire::{FeedCursor, FeedItem, Section};

use super::archiver::{ArchiveSource, Archiver};
use super::retention::prune;
use super::writer::ArchiverError;
use crate::backup::directory::backups_in;
use crate::options::CliOptions;
use crate::standby::{ChangeSource, FeedSource, slots};
use crate::store::Location;
use crate::tool::time::format_time;
use crate::tool::{Progress, Result, ToolError, log, signals};

const DEFAULT_GENERATION: Duration = Duration::from_secs(24 * 3600);
const BLOCK: Duration = Duration::from_millis(200);
/// After a reply with few bytes, a pause lets the next one carry more changes per section header.
const BATCH_PAUSE: Duration = Duration::from_millis(20);
const BATCH_BYTES_MIN: usize = 64 * 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const STATUS_INTERVAL: Duration = Duration::from_secs(60);
const PRUNE_RETRY_MS: u64 = 60_000;

impl ArchiveSource for FeedSource {
    fn read(&mut self, cursor: &FeedCursor, may_block: bool) -> Result<Vec<Section>> {
        ChangeSource::read(self, cursor, if may_block { BLOCK } else { Duration::ZERO })
    }

    fn items(&mut self) -> Result<(u64, Vec<FeedItem>)> {
        let items = ChangeSource::items(self)?;
        self.with_node(|node| {
            let time = node.ask("TIME")?;
            let number = |index: usize| time.items().get(index)?.text().parse::<u64>().ok();
            let (seconds, microseconds) =
                number(0).zip(number(1)).ok_or_else(|| node.fatal("Unexpected reply to TIME"))?;
            Ok((seconds.saturating_mul(1000).saturating_add(microseconds / 1000), items))
        })
    }
}

pub(crate) fn run(options: &CliOptions, path: &Path) -> Result<String> {
    signals::install()?;
    let archive = Location::parse(path)?;
    let mut source = FeedSource::new(options);
    check_source(&mut source)?;
    if !backups_in(&archive)?.is_empty() {
        return Err(archive.error("The directory has backups, and an archive needs its own"));
    }
    archive.check_exclusive_creation()?;

    let generation = options.backup.generation.unwrap_or(DEFAULT_GENERATION);
    let generation_ms = u64::try_from(generation.as_millis()).unwrap_or(u64::MAX);
    let mut archiver = Archiver::open(&archive, generation_ms)?;
    let mut pruner = options.backup.keep.map(|keep| Pruner {
        archive,
        keep,
        running: None,
        started_for: None,
        retry_at_ms: 0,
    });
    let mut reporter = Reporter {
        progress: Progress::default(),
        status: Progress::every(STATUS_INTERVAL),
        reported_ms: None,
    };

    while !signals::is_interrupted() {
        let stepped = archiver.step(&mut source, clock::now_ms());
        reporter.report(&mut archiver, &mut source);
        match stepped {
            Ok(bytes) if bytes < BATCH_BYTES_MIN => signals::sleep(BATCH_PAUSE),
            Ok(_) => {}
            Err(ArchiverError::Fenced(error)) => return Err(error),
            Err(ArchiverError::Unavailable(error)) => {
                reporter.progress.waiting(error.message());
                signals::sleep(RETRY_PAUSE);
            }
        }
        if let Some(pruner) = &mut pruner {
            pruner.poll(&archiver);
        }
    }

    // One more read gets the writes that came just before the signal. The flush repeats any failure
    // of the store.
    let _ = archiver.step(&mut source, clock::now_ms());
    match archiver.flush(clock::now_ms()) {
        Ok(()) => Ok(format!("Stopped. {}", describe(archiver.latest_ms()))),
        Err(ArchiverError::Fenced(error) | ArchiverError::Unavailable(error)) => Err(error),
    }
}

/// Fails if the source is unreachable, has no feed, or denies a command. A shard may be down.
fn check_source(source: &mut FeedSource) -> Result<()> {
    source.with_node(|_| Ok(()))?;
    let read = source.with_node(|node| node.ask("CHANGES READ $ SLOTS 0 0 PACKED"));
    for result in [read.map(drop), ArchiveSource::items(source).map(drop)] {
        if let Err(error @ ToolError::Fatal(_)) = result {
            return Err(error);
        }
    }
    Ok(())
}

fn describe(latest_ms: Option<u64>) -> String {
    match latest_ms {
        Some(time_ms) => format!("Archived up to {}.", format_time(time_ms)),
        None => "The snapshot is not complete yet.".to_owned(),
    }
}

/// Tells the operator and the source's metrics how far the archive has come.
struct Reporter {
    progress: Progress,
    status: Progress,
    reported_ms: Option<u64>,
}

impl Reporter {
    fn report(&mut self, archiver: &mut Archiver, source: &mut FeedSource) {
        for notice in archiver.notices.drain(..) {
            self.progress.warn(&notice);
        }

        let latest_ms = archiver.latest_ms();
        self.status.report(|| describe(latest_ms));
        let timeline = archiver.timeline();
        if timeline.open_gap.is_some() {
            self.progress.report(|| {
                let slots = slots::count(&timeline.copying_slots());
                format!("Copying: {slots} slots remain, {} MB read.", archiver.total_bytes >> 20)
            });
        }

        let Some(time_ms) = latest_ms else { return };
        match self.reported_ms.replace(time_ms) {
            Some(reported_ms) if reported_ms == time_ms => return,
            Some(_) => {}
            None => log(&describe(latest_ms)),
        }
        if let Err(error) =
            source.with_node(|node| node.ask(&format!("CHANGES ARCHIVED {time_ms}")))
        {
            self.progress.warn(&format!("Cannot update archive_last_time: {}", error.message()));
        }
    }
}

/// Deletes old generations on another thread, because that takes a request per chunk.
struct Pruner {
    archive: Location,
    keep: NonZeroUsize,
    running: Option<Handle<Result<Vec<String>>>>,
    /// The oldest open generation at the last run, and whether it was complete.
    started_for: Option<(u32, bool)>,
    retry_at_ms: u64,
}

impl Pruner {
    fn poll(&mut self, archiver: &Archiver) {
        if let Err(error) = self.try_poll(archiver) {
            log(&format!("Cannot delete old generations: {}", error.message()));
            self.started_for = None;
            self.retry_at_ms = clock::now_ms() + PRUNE_RETRY_MS;
        }
    }

    fn try_poll(&mut self, archiver: &Archiver) -> Result<()> {
        if let Some(ended) = self.running.take_if(|thread| thread.is_done()) {
            for notice in ended.join()? {
                log(&notice);
            }
        }

        let oldest = archiver.oldest_open();
        let number = oldest.generation.number;
        let state = Some((number, oldest.stored.latest_ms().is_some()));
        if self.running.is_none()
            && self.started_for != state
            && clock::now_ms() >= self.retry_at_ms
        {
            let archive = self.archive.clone();
            let keep = self.keep;
            let thread = Thread::named("prune").run(move || prune(&archive, keep, number));
            self.running = Some(thread.map_err(self.archive.failed())?);
            self.started_for = state;
        }
        Ok(())
    }
}
