//! Runs archivers through crashes, competition and faults of the store and the source, and compares
//! restores with the source's history. `ARCHIVE_SEEDS` sets the number of seeds per variant.

mod source;
mod store;

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base::rng::Rng;

use self::source::{Data, ModelSource, execute};
use self::store::{MemoryStore, Objects};
use super::archiver::Archiver;
use super::generation::{Generation, GenerationStatus};
use super::plan::RestorePlan;
use super::replay::Replay;
use super::restore_point::{RestorePoint, RestoreTime};
use super::retention::prune;
use super::writer::ArchiverError;
use crate::backup::selection::Selection;
use crate::store::Location;
use crate::tool::{Progress, Result};

const STEP_MS: u64 = 400;
const GENERATION_MS: u64 = 10_000;

struct Run {
    rng: Rng,
    source: ModelSource,
    faulty: Arc<MemoryStore>,
    /// The same objects, without faults.
    archive: Location,
    archivers: Vec<Archiver>,
    keep: NonZeroUsize,
    /// Whether the source and the store lose data. Otherwise there must be no gap.
    is_lossy: bool,
    has_competed: bool,
}

impl Run {
    /// Starts a run that keeps one generation and loses no data.
    fn new(seed: u64) -> Run {
        let objects = Objects::default();
        Run {
            rng: Rng::seeded(seed),
            source: ModelSource::default(),
            faulty: MemoryStore::new(&objects, seed),
            archive: Location::new(MemoryStore::new(&objects, seed), "archive"),
            archivers: Vec::new(),
            keep: NonZeroUsize::MIN,
            is_lossy: false,
            has_competed: false,
        }
    }

    fn start_archiver(&mut self) {
        self.has_competed = !self.archivers.is_empty();
        let archive = Location::new(self.faulty.clone(), "archive");
        self.archivers.extend(Archiver::open(&archive, GENERATION_MS));
    }

    fn step(&mut self) {
        self.source.now_ms += STEP_MS;
        self.source.write(&mut self.rng, self.is_lossy);
        if self.archivers.is_empty() {
            self.start_archiver();
        }

        let now_ms = self.source.now_ms;
        self.archivers.retain_mut(|archiver| {
            let is_fenced =
                matches!(archiver.step(&mut self.source, now_ms), Err(ArchiverError::Fenced(_)));
            assert!(!is_fenced || self.has_competed, "an archiver has fenced itself");
            !is_fenced
        });
    }

    fn inject_fault(&mut self) {
        match self.rng.below(100) {
            0..3 => self.archivers.clear(),
            3..5 => self.start_archiver(),
            5..9 => self.faulty.faults.lock().unwrap().1 = 20,
            9 => self.faulty.faults.lock().unwrap().1 = 100,
            10..12 => self.source.unreachable = Some(self.rng.below(2) as usize),
            12 if self.is_lossy => {
                self.archivers.clear();
                let mut objects = self.faulty.objects.lock().unwrap();
                let last = objects.iter_mut().rfind(|(path, _)| path.extension().is_some());
                if let Some((_, chunk)) = last {
                    chunk.pop();
                }
            }
            20..30 => self.heal(),
            30..40 => self.prune_and_check(),
            40..44 => self.check_random_time(),
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.faulty.faults.lock().unwrap().1 = 0;
        self.source.unreachable = None;
    }

    fn statuses(&self) -> Vec<GenerationStatus> {
        let generations = Generation::list(&self.archive).unwrap();
        generations.iter().rev().map(|generation| generation.status().unwrap()).collect()
    }

    fn windows(&self) -> Vec<RangeInclusive<u64>> {
        let statuses = self.statuses();
        statuses
            .iter()
            .filter_map(GenerationStatus::timeline)
            .flat_map(|timeline| timeline.windows())
            .collect()
    }

    fn prune_and_check(&mut self) {
        let Some(archiver) = self.archivers.first() else { return };
        let safety = || {
            let statuses = self.statuses();
            let timelines = || statuses.iter().filter_map(GenerationStatus::timeline);
            let complete = statuses.iter().filter(|status| status.is_complete()).count();
            let has_lost_data = timelines().any(|timeline| timeline.has_diverged());
            (complete.min(self.keep.get()), has_lost_data)
        };

        let before = safety();
        let archive = Location::new(self.faulty.clone(), "archive");
        let _ = prune(&archive, self.keep, archiver.oldest_open().generation.number);
        assert_eq!(safety(), before, "a generation was deleted too early");
    }

    fn restore(&self, time: RestoreTime) -> Result<Data> {
        let point = RestorePoint::find(&self.archive, time)?;
        let plan = RestorePlan::build(&point, &mut Progress::default())?;
        let selection = Selection::default();
        let mut data = Data::new();
        Replay::new(&point.generation, &plan, &selection).run(
            "",
            &mut Progress::default(),
            &mut |command| {
                execute(&mut data, &command);
                Ok(())
            },
        )?;
        Ok(data)
    }

    fn check_random_time(&mut self) {
        // The interesting times are those of a change, and the millisecond before.
        let time_ms =
            self.source.now_ms.saturating_sub(self.rng.below(40) * STEP_MS + self.rng.below(2));
        let windows = self.windows();
        match self.restore(RestoreTime::At(time_ms)) {
            Ok(data) => assert_eq!(data, self.source.data_at(time_ms), "at {time_ms}"),
            Err(error) => {
                assert!(!windows.iter().any(|window| window.contains(&time_ms)), "{error:?}")
            }
        }
    }

    fn run_until_archived(&mut self) {
        let goal_ms = self.source.now_ms;
        while !self.archivers.iter().any(|archiver| archiver.latest_ms() > Some(goal_ms)) {
            assert!(self.source.now_ms < goal_ms + 200 * STEP_MS, "the archiver is stuck");
            self.step();
        }
    }
}

#[test]
fn restores_match_the_history_through_crashes_and_faults() {
    let seeds = std::env::var("ARCHIVE_SEEDS").map_or(3, |count| count.parse().unwrap());
    let variants = [(1, false), (2, true), (3, false), (1, true), (2, false), (3, true)];
    for (seed, (keep, is_lossy)) in (0..).zip(variants.repeat(seeds)) {
        println!("seed {seed}, keep {keep}, lossy {is_lossy}");
        let mut run = Run { keep: NonZeroUsize::new(keep).unwrap(), is_lossy, ..Run::new(seed) };
        for _ in 0..200 {
            run.step();
            run.inject_fault();
        }

        let was_lossy = std::mem::take(&mut run.is_lossy);
        run.heal();
        run.run_until_archived();
        run.prune_and_check();

        let windows = run.windows();
        for time_ms in windows.iter().flat_map(|window| [*window.start(), *window.end()]) {
            assert_eq!(run.restore(RestoreTime::At(time_ms)).unwrap(), run.source.data_at(time_ms));
        }
        if !was_lossy {
            let latest_ms = windows.iter().map(|window| *window.end()).max().unwrap();
            let point = RestorePoint::find(&run.archive, RestoreTime::Latest).unwrap();
            assert_eq!(point.header.timeline.latest_ms(), Some(latest_ms));
            assert!(windows.windows(2).all(|pair| pair[1].start() <= pair[0].end()), "{windows:?}");
            assert!(run.statuses().len() <= run.keep.get() + 1);
        }
    }
}

#[test]
fn each_missing_corrupt_or_foreign_chunk_is_refused() {
    let [run, other] = [0, 2].map(|seed| {
        let mut run = Run::new(seed);
        run.run_until_archived();
        run.step();
        run.archivers[0].flush(0).unwrap();
        run
    });

    let generation = Generation::new(&run.archive, 1);
    for number in 0..=generation.status().unwrap().last.unwrap().0.number {
        let chunk = generation.chunk(number);
        let whole = chunk.read().unwrap().unwrap();
        let foreign = Generation::new(&other.archive, 1).chunk(number).read().unwrap().unwrap();
        for wrong in [&whole[1..], &foreign, &[]] {
            chunk.replace(wrong).unwrap();
            assert!(run.restore(RestoreTime::Latest).is_err());
        }

        chunk.delete().unwrap();
        assert!(run.restore(RestoreTime::Latest).unwrap_err().message().contains("missing"));
        chunk.replace(&whole).unwrap();
    }
    assert_eq!(run.restore(RestoreTime::End).unwrap(), run.source.data_at(u64::MAX));
}

#[test]
fn the_second_archiver_to_write_a_chunk_is_fenced() {
    let mut run = Run::new(0);
    run.start_archiver();
    run.start_archiver();
    run.run_until_archived();
    assert_eq!(run.archivers.len(), 1);
}

#[test]
fn a_generation_with_a_corrupt_snapshot_replaces_no_other() {
    let mut run = Run::new(0);
    run.run_until_archived();
    while run.archivers[0].oldest_open().generation.number < 2 {
        run.run_until_archived();
    }
    run.run_until_archived();

    Generation::new(&run.archive, 2).chunk(0).replace(b"corrupt").unwrap();
    prune(&run.archive, NonZeroUsize::MIN, 2).unwrap();
    assert!(Generation::new(&run.archive, 1).status().unwrap().is_complete());
}
