//! Turns the records of a [`RestorePlan`] into one sequence of commands that builds the requested
//! data in an empty server. The sequence is the same in every run, so a restore can skip the part
//! that its target already has.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bytes::Bytes;
use change_feed::wire::{Cause, FeedCommand, FeedRecord, Section, SectionHeader};
use storage::keyspace::Sharding;

use super::generation::Generation;
use super::key_filter::KeyFilter;
use super::plan::{DatabaseSwaps, Dataset, RestorePlan};
use crate::backup::selection::Selection;
use crate::standby::narrow::{destination_database, is_named};
use crate::tool::{Progress, Result, ToolError};

/// Each pass follows the dependencies between keys at least one step further.
const PASSES_MAX: usize = 12;

/// The way around everything that a replay cannot do.
pub(super) const DETOUR: &str = "Restore everything into a temporary server instead, back that up \
                                 with --cluster backup, and restore the backup.";

/// Receives the commands, which have the target's database numbers.
pub(super) type CommandSink<'a> = dyn FnMut(FeedCommand) -> Result<()> + 'a;

pub(super) struct Replay<'a> {
    generation: &'a Generation,
    plan: &'a RestorePlan,
    filter: KeyFilter<'a>,
    /// The source's databases that have commands, and those for which some were selected.
    pub(super) present: BTreeSet<u64>,
    pub(super) selected: BTreeSet<u64>,
    /// The number of the current record.
    record: u64,
    swaps: DatabaseSwaps,
    /// The keys that a later FLUSHDB deletes, with their slots in the source. Such keys are written
    /// only in connected datasets, where a MOVE or COPY may carry their values past the flush.
    awaiting_flush: BTreeMap<Dataset, BTreeSet<(u16, Vec<u8>)>>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        generation: &'a Generation,
        plan: &'a RestorePlan,
        selection: &'a Selection,
    ) -> Replay<'a> {
        Replay {
            generation,
            plan,
            filter: KeyFilter::new(selection),
            present: BTreeSet::new(),
            selected: BTreeSet::new(),
            record: 0,
            swaps: DatabaseSwaps::default(),
            awaiting_flush: BTreeMap::new(),
        }
    }

    /// Finds all dependencies, and shows each command to `check` at least once. This must precede
    /// [`Replay::run`].
    pub(super) fn dry_run(
        &mut self,
        progress: &mut Progress,
        check: &mut CommandSink<'_>,
    ) -> Result<()> {
        for _ in 0..PASSES_MAX {
            self.run("Checking", progress, check)?;
            if !mem::take(&mut self.filter.has_grown) {
                return Ok(());
            }
        }
        Err(refusal("The selected keys depend on too long a chain of other keys"))
    }

    /// Reads the chunks once. `activity` begins the progress lines.
    pub(super) fn run(
        &mut self,
        activity: &str,
        progress: &mut Progress,
        sink: &mut CommandSink<'_>,
    ) -> Result<()> {
        self.record = 0;
        self.swaps = DatabaseSwaps::default();
        self.awaiting_flush.clear();

        let count = self.plan.hashes.len() as u32;
        for (chunk, hash) in self.generation.read_chain(count).zip(&self.plan.hashes) {
            let mut chunk = chunk?;
            let location = self.generation.chunk(chunk.header.number);
            if chunk.hash != *hash {
                return Err(location.error("The chunk has changed since it was verified"));
            }

            while let Some(section) = chunk.next_section().map_err(location.failed())? {
                self.add_section(section, sink)?;
                progress
                    .report(|| format!("{activity} chunk {} of {count}.", chunk.header.number + 1));
            }
        }

        for db in self.selected.iter().filter_map(|&db| self.filter.selection.target_of(db)) {
            for key in &self.filter.dependencies {
                sink(deletion(db as usize, key))?;
            }
        }
        Ok(())
    }

    fn add_section(&mut self, section: Section, sink: &mut CommandSink<'_>) -> Result<()> {
        for record in section.records {
            self.record += 1;
            match record {
                FeedRecord::Change { commands, .. } | FeedRecord::Copy { commands } => {
                    for command in commands {
                        if let Some(command) = self.translate(command, &section.header)? {
                            sink(command)?;
                        }
                    }
                }
                FeedRecord::Flush { db: Some(db), .. } => self.flush(db, &section.header, sink)?,
                FeedRecord::Flush { db: None, .. }
                | FeedRecord::Reset { .. }
                | FeedRecord::Copied { .. } => {}
            }
        }
        Ok(())
    }

    fn flush(
        &mut self,
        db: usize,
        header: &SectionHeader,
        sink: &mut CommandSink<'_>,
    ) -> Result<()> {
        if let Some(target) = self.target_of(db)
            && let Some(keys) = self.awaiting_flush.get_mut(&self.swaps.dataset_in(db))
        {
            for (_, key) in keys.extract_if(.., |(slot, _)| header.slots.get(*slot).is_some()) {
                sink(deletion(target, &key))?;
            }
        }
        Ok(())
    }

    /// Returns what the target must run for a command of the source.
    fn translate(
        &mut self,
        command: FeedCommand,
        header: &SectionHeader,
    ) -> Result<Option<FeedCommand>> {
        if self.swaps.follow(&command) {
            return Ok(None);
        }
        let Some(last_key) = command.keys().last() else {
            let name = command.args[0].escape_ascii();
            return Err(self.generation.directory.error(format_args!("{name} has no keys")));
        };

        let db = command.db;
        let slot = slot_of(header, db, last_key);
        let dataset = self.swaps.dataset_in(db);
        let is_obsolete = self.plan.is_flushed_later(dataset, slot, self.record)
            && !self.plan.connected.contains(&dataset);
        if is_obsolete || !self.plan.includes(slot, self.record) {
            return Ok(None);
        }

        let destination = destination_database(&command).unwrap_or(db);
        self.present.insert(self.final_number(db));
        self.present.insert(self.final_number(destination));
        let (command, target) = match (self.target_of(db), self.target_of(destination)) {
            (Some(target), Some(_)) => (command, target),
            (Some(target), None) if is_named(&command, "MOVE") => (deletion(db, last_key), target),
            (None, Some(_)) if self.filter.needs(last_key) => {
                return Err(refusal(
                    "A selected key was moved or copied from a database that is left out",
                ));
            }
            _ => return Ok(None),
        };

        let Some(mut command) = self.filter.apply(command).map_err(refusal)? else {
            return Ok(None);
        };
        self.note_keys(&command, db, header);
        if destination_database(&command).is_some()
            && let Some(number) = self.target_of(destination)
        {
            self.note_keys(&command, destination, header);
            set_destination(&mut command, number);
        }
        Ok(Some(FeedCommand { db: target, cause: Cause::Client, ..command }))
    }

    /// Records that the keys of a command may now exist in `db`.
    fn note_keys(&mut self, command: &FeedCommand, db: usize, header: &SectionHeader) {
        self.selected.insert(self.final_number(db));

        let dataset = self.swaps.dataset_in(db);
        if !self.plan.connected.contains(&dataset) {
            return;
        }
        for key in command.keys() {
            let slot = slot_of(header, db, key);
            if self.plan.is_flushed_later(dataset, slot, self.record) {
                self.awaiting_flush.entry(dataset).or_default().insert((slot, key.to_vec()));
            }
        }
    }

    /// The source's database in which the current contents of `db` are at the requested time.
    fn final_number(&self, db: usize) -> u64 {
        self.plan.swaps.database_of(self.swaps.dataset_in(db)) as u64
    }

    fn target_of(&self, db: usize) -> Option<usize> {
        self.filter.selection.target_of(self.final_number(db)).map(|target| target as usize)
    }
}

/// The slot of a key in the source. Without sharding, any slot stands for all of them.
fn slot_of(header: &SectionHeader, db: usize, key: &[u8]) -> u16 {
    header.sharded_databases.map_or(0, |databases| Sharding::new(databases).slot_of(db, key).0)
}

/// Changes the database to which a MOVE or a COPY writes.
fn set_destination(command: &mut FeedCommand, db: usize) {
    let number = Bytes::from(db.to_string());
    if is_named(command, "MOVE") {
        command.args[2] = number;
        return;
    }

    const FIRST_OPTION: usize = 3;
    for index in FIRST_OPTION + 1..command.args.len() {
        if command.args[index - 1].eq_ignore_ascii_case(b"DB") {
            command.args[index] = number.clone();
        }
    }
}

fn deletion(db: usize, key: &[u8]) -> FeedCommand {
    let args = vec![Bytes::from_static(b"UNLINK"), Bytes::copy_from_slice(key)];
    FeedCommand { db, cause: Cause::Client, args, key_indexes: vec![1] }
}

pub(super) fn refusal(why: impl Into<String>) -> ToolError {
    ToolError::Fatal(why.into()).with(DETOUR)
}
