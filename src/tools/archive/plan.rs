//! The first pass of a restore. It verifies the chain, and finds the records that matter.
//!
//! Records are numbered through the generation. A slot needs those from its last snapshot or
//! FLUSHALL up to the requested time. Knowing that in advance means that the target never sees a
//! reset, a flush or a SWAPDB, none of which could be expressed once databases are renumbered or
//! sharded differently.

use std::collections::{BTreeMap, BTreeSet};

use change_feed::wire::{FeedCommand, FeedItem, FeedRecord, Section};
use consensus::slot_map::{RangeMap, Slots};

use super::chunk::Chunk;
use super::restore_point::{RestorePoint, with_nearest_times};
use super::timeline::{Timeline, has_position};
use crate::standby::narrow::{destination_database, is_named};
use crate::tool::{Progress, Result, ToolError, signals};

/// The keys of a database, which stay together when SWAPDB gives them another number. They are
/// identified by the number that they had at the start of the generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dataset(usize);

/// Which dataset is in which database.
#[derive(Default)]
pub(super) struct DatabaseSwaps(BTreeMap<usize, Dataset>);

impl DatabaseSwaps {
    pub(super) fn dataset_in(&self, db: usize) -> Dataset {
        self.0.get(&db).copied().unwrap_or(Dataset(db))
    }

    pub(super) fn database_of(&self, dataset: Dataset) -> usize {
        self.0.iter().find(|&(_, &known)| known == dataset).map_or(dataset.0, |(&db, _)| db)
    }

    /// Applies a SWAPDB, and returns false for any other command.
    pub(super) fn follow(&mut self, command: &FeedCommand) -> bool {
        let number = |index: usize| str::from_utf8(command.args.get(index)?).ok()?.parse().ok();
        if is_named(command, "SWAPDB")
            && let Some((first, second)) = number(1).zip(number(2))
        {
            let swapped = [(first, self.dataset_in(second)), (second, self.dataset_in(first))];
            self.0.extend(swapped);
            return true;
        }
        false
    }
}

#[derive(Default)]
pub(super) struct RestorePlan {
    /// The hash of each chunk that is needed.
    pub(super) hashes: Vec<String>,
    pub(super) items: Vec<FeedItem>,
    /// The numbers of the first and last record that count for each slot.
    first_records: RangeMap<u64>,
    last_records: RangeMap<u64>,
    /// The number of the last FLUSHDB.
    flushes: BTreeMap<Dataset, RangeMap<u64>>,
    /// The datasets that have exchanged keys through MOVE or COPY.
    pub(super) connected: BTreeSet<Dataset>,
    /// The state at the requested time.
    pub(super) swaps: DatabaseSwaps,
}

impl RestorePlan {
    /// Reads the generation up to the requested time. Later damage does not matter.
    pub(super) fn build(point: &RestorePoint, progress: &mut Progress) -> Result<RestorePlan> {
        let generation = &point.generation;
        let count = point.header.number + 1;
        let mut planner = Planner {
            limit_ms: point.limit_ms(),
            items_limit_ms: point.items_limit_ms(),
            unfinished: Slots::all(),
            ..Planner::default()
        };

        for chunk in generation.read_chain(count) {
            signals::check()?;
            let chunk = match chunk {
                Err(error @ ToolError::Fatal(_)) => {
                    return Err(with_nearest_times(error, &planner.timeline.windows(), u64::MAX));
                }
                other => other?,
            };

            let number = chunk.header.number;
            planner.add_chunk(chunk).map_err(generation.chunk(number).failed())?;

            progress.report(|| format!("Verifying chunk {} of at most {count}.", number + 1));
            if planner.unfinished.is_empty() {
                break;
            }
        }

        if !planner.plan.first_records.complement().is_empty() {
            return Err(generation.directory.error("Some slots have no snapshot"));
        }
        Ok(planner.plan)
    }

    /// Whether the record with this number counts for `slot`.
    pub(super) fn includes(&self, slot: u16, record: u64) -> bool {
        self.first_records.get(slot).is_some_and(|&first| first <= record)
            && self.last_records.get(slot).is_some_and(|&last| record <= last)
    }

    /// Whether a FLUSHDB follows between this record and the requested time.
    pub(super) fn is_flushed_later(&self, dataset: Dataset, slot: u16, record: u64) -> bool {
        let flush = self.flushes.get(&dataset).and_then(|flushes| flushes.get(slot));
        flush.is_some_and(|&flush| flush > record)
    }
}

#[derive(Default)]
struct Planner {
    plan: RestorePlan,
    limit_ms: u64,
    items_limit_ms: u64,
    timeline: Timeline,
    /// The number of records so far. The first one has the number 1.
    records: u64,
    /// The slots that have not reached the requested time.
    unfinished: Slots,
    /// The number of each slot's last reset.
    resets: RangeMap<u64>,
    has_items: bool,
}

impl Planner {
    fn add_chunk(&mut self, mut chunk: Chunk) -> std::result::Result<(), String> {
        while let Some(section) = chunk.next_section().map_err(|error| error.to_string())? {
            self.timeline.advance(&section)?;
            self.add_section(&section)?;
        }

        let cursors = |timeline: &Timeline| timeline.cursor.0.filter_map(|slot| Some(slot.cursor));
        if cursors(&self.timeline) != cursors(&chunk.header.timeline) {
            return Err("The sections do not end at the cursor of the chunk".to_owned());
        }
        self.timeline = chunk.header.timeline;
        self.finish(&self.timeline.cursor.0.select(|slot| slot.resolved_ms >= self.limit_ms));

        for items in &chunk.header.items {
            if items.time_ms <= self.items_limit_ms || !self.has_items {
                self.plan.items = items.parse().ok_or("An item has an unknown kind")?;
                self.has_items = true;
            }
        }
        self.plan.hashes.push(chunk.hash);
        Ok(())
    }

    fn add_section(&mut self, section: &Section) -> std::result::Result<(), &'static str> {
        let slots = section.header.slots.within(&self.unfinished);
        let numbered = |number: u64| slots.filter_map(|()| Some(number));
        let first = self.records + 1;
        self.records += section.records.len() as u64;
        if slots.is_empty() {
            return Ok(());
        }

        let is_later = |record: &FeedRecord| match *record {
            FeedRecord::Change { time_ms, .. }
            | FeedRecord::Flush { time_ms, .. }
            | FeedRecord::Copied { time_ms, .. } => time_ms > self.limit_ms,
            FeedRecord::Reset { .. } | FeedRecord::Copy { .. } => false,
        };
        let count = section.records.iter().position(is_later).unwrap_or(section.records.len());

        // A snapshot replaces the earlier records only once it is complete.
        let mut is_complete = has_position(section.header.from);
        for (number, record) in (first..).zip(&section.records[..count]) {
            match record {
                FeedRecord::Reset { .. } => {
                    self.resets.set_all(&numbered(number));
                    is_complete = false;
                }
                FeedRecord::Copy { .. } => {}
                FeedRecord::Copied { .. } => {
                    self.plan.first_records.set_all(&self.resets.within(&slots));
                    is_complete = true;
                }
                FeedRecord::Flush { db: None, .. } => {
                    self.plan.first_records.set_all(&numbered(number))
                }
                FeedRecord::Flush { db: Some(db), .. } => {
                    let dataset = self.plan.swaps.dataset_in(*db);
                    self.plan.flushes.entry(dataset).or_default().set_all(&numbered(number));
                }
                FeedRecord::Change { commands, .. } => self.add_commands(commands, &slots)?,
            }
        }

        if is_complete {
            self.plan.last_records.set_all(&numbered(first + count as u64 - 1));
        }
        if count < section.records.len() || section.header.resolved_ms >= self.limit_ms {
            self.finish(&slots);
        }
        Ok(())
    }

    fn add_commands(
        &mut self,
        commands: &[FeedCommand],
        slots: &Slots,
    ) -> std::result::Result<(), &'static str> {
        let swaps = &mut self.plan.swaps;
        for command in commands {
            if swaps.follow(command) && *slots != Slots::all() {
                return Err("A SWAPDB applies to only some of the slots");
            }
            if let Some(db) = destination_database(command) {
                self.plan.connected.extend([swaps.dataset_in(command.db), swaps.dataset_in(db)]);
            }
        }
        Ok(())
    }

    fn finish(&mut self, slots: &Slots) {
        self.unfinished = self.unfinished.within(&slots.complement());
    }
}
