//! A model of a cluster with two shards, which knows its data at every past time. Each shard has
//! one list per database, so a lost, repeated or reordered change shows in the result.

use std::collections::BTreeMap;

use base::rng::Rng;
use bytes::Bytes;
use change_feed::wire::*;
use consensus::slot_map::{SlotSpan, Slots};

use crate::archive::archiver::ArchiveSource;
use crate::tool::Result;

/// The slots of each shard, and a key in them.
const SHARDS: [(u16, u16, &str); 2] = [(0, 8191, "b"), (8192, 16383, "a")];
const DATABASES: usize = 2;
/// A snapshot takes this many reads, so that faults can interrupt it.
const SNAPSHOT_PIECES: u64 = 5;
const RECORDS_PER_READ: usize = 3;

/// The lists by database and key.
pub(super) type Data = BTreeMap<(usize, Bytes), Vec<Bytes>>;

pub(super) fn execute(data: &mut Data, command: &FeedCommand) {
    let key = (command.db, command.args[1].clone());
    match &command.args[0][..] {
        b"RPUSH" => data.entry(key).or_default().extend_from_slice(&command.args[2..]),
        b"UNLINK" => drop(data.remove(&key)),
        b"MOVE" => {
            let db = usize::from(command.args[2][0] - b'0');
            let list = data.remove(&key).expect("the key exists");
            assert!(data.insert((db, key.1), list).is_none());
        }
        other => panic!("unexpected command {other:?}"),
    }
}

fn command(db: usize, words: &[&str]) -> FeedCommand {
    let args = words.iter().map(|word| Bytes::from(word.to_string())).collect();
    FeedCommand { db, cause: Cause::Client, args, key_indexes: vec![1] }
}

#[derive(Default)]
struct Shard {
    /// Each record with its time and the resulting data. An offset is an index into this.
    log: Vec<(u64, FeedRecord, Data)>,
    /// Changes when the shard restarts empty.
    id: u64,
    retained_from: u64,
}

impl Shard {
    fn position(&self, offset: usize) -> FeedPosition {
        FeedPosition { shard: 0, id: self.id, offset: offset as u64 }
    }

    fn offset_at(&self, time_ms: u64) -> usize {
        self.log.partition_point(|entry| entry.0 <= time_ms)
    }

    fn data_at(&self, time_ms: u64) -> Data {
        self.log[..self.offset_at(time_ms)].last().map(|entry| entry.2.clone()).unwrap_or_default()
    }

    /// Returns the records after `from`, their end, and the resolved time. The ID of a snapshot is
    /// its time.
    fn read(&self, from: SlotCursor, now_ms: u64) -> (Vec<FeedRecord>, SlotCursor, u64) {
        let reset = |reason| {
            (vec![FeedRecord::Reset { reason }], SlotCursor::Copying { job: now_ms, piece: 0 }, 0)
        };
        match from {
            SlotCursor::Start => reset(ResetReason::Start),
            SlotCursor::Copying { job, .. }
                if (self.offset_at(job) as u64) < self.retained_from =>
            {
                reset(ResetReason::Start)
            }
            SlotCursor::Copying { job, piece: SNAPSHOT_PIECES } => {
                let position = self.position(self.offset_at(job));
                (
                    vec![FeedRecord::Copied { position, time_ms: job }],
                    SlotCursor::At(position),
                    job - 1,
                )
            }
            SlotCursor::Copying { job, piece } => {
                let mut commands = Vec::new();
                if let Some(((db, key), list)) = self.data_at(job).into_iter().nth(piece as usize) {
                    commands.push(command(db, &["RPUSH"]));
                    commands[0].args.extend([key].into_iter().chain(list));
                }
                (
                    vec![FeedRecord::Copy { commands }],
                    SlotCursor::Copying { job, piece: piece + 1 },
                    0,
                )
            }
            SlotCursor::At(position) if position.id != self.id => reset(ResetReason::Diverged),
            SlotCursor::At(position) if position.offset < self.retained_from => {
                reset(ResetReason::Behind)
            }
            SlotCursor::At(position) => {
                let start = position.offset as usize;
                let end = self.log.len().min(start + RECORDS_PER_READ);
                let records = self.log[start..end].iter().map(|entry| entry.1.clone()).collect();
                let next_ms = self.log.get(end).map_or(now_ms, |entry| entry.0);
                (records, SlotCursor::At(self.position(end)), next_ms - 1)
            }
        }
    }
}

#[derive(Default)]
pub(super) struct ModelSource {
    pub(super) now_ms: u64,
    shards: [Shard; 2],
    /// The shard that does not answer, if any.
    pub(super) unreachable: Option<usize>,
}

impl ModelSource {
    pub(super) fn data_at(&self, time_ms: u64) -> Data {
        self.shards.iter().flat_map(|shard| shard.data_at(time_ms)).collect()
    }

    /// Makes one random change. With `may_lose`, the shard can also lose its log or its data.
    pub(super) fn write(&mut self, rng: &mut Rng, may_lose: bool) {
        let index = rng.below(2) as usize;
        let db = rng.below(2) as usize;
        let key = SHARDS[index].2;
        let shard = &mut self.shards[index];
        let time_ms = self.now_ms;
        let position = shard.position(shard.log.len() + 1);
        let mut data = shard.data_at(time_ms);

        let choice = rng.below(100);
        if may_lose && choice < 2 {
            shard.retained_from = position.offset;
            shard.id += choice;
        }

        let record = if choice < 12 {
            let db = if choice < 3 { None } else { Some(db) };
            data.retain(|(key_db, _), _| db.is_some_and(|db| db != *key_db));
            FeedRecord::Flush { position, time_ms, db }
        } else {
            let can_move = data.len() == 1 && data.contains_key(&(db, key.into()));
            let change = if can_move && choice < 30 {
                command(db, &["MOVE", key, &(1 - db).to_string()])
            } else {
                command(db, &["RPUSH", key, &time_ms.to_string()])
            };
            execute(&mut data, &change);
            FeedRecord::Change { position, time_ms, commands: vec![change] }
        };
        shard.log.push((time_ms, record, data));
    }
}

impl ArchiveSource for ModelSource {
    fn read(&mut self, cursor: &FeedCursor, _: bool) -> Result<Vec<Section>> {
        let mut sections = Vec::new();
        for (index, (first, last, _)) in SHARDS.into_iter().enumerate() {
            if self.unreachable == Some(index) {
                continue;
            }

            let from = cursor.0.get(first).unwrap().cursor;
            let (records, to, resolved_ms) = self.shards[index].read(from, self.now_ms);
            let slots = Slots::of(SlotSpan::new(first, last).unwrap(), ());
            let sharded_databases = Some(DATABASES);
            let header =
                SectionHeader { slots, sharded_databases, from, to, resolved_ms, is_at_end: false };
            sections.push(Section { header, records });
        }
        Ok(sections)
    }

    fn items(&mut self) -> Result<(u64, Vec<FeedItem>)> {
        Ok((self.now_ms, Vec::new()))
    }
}
