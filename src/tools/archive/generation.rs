//! The objects of a generation: their names, and how they are found, read and deleted.

use std::collections::VecDeque;

use base::io::worker::Thread;

use super::chunk::{Chunk, ChunkHeader};
use super::timeline::Timeline;
use crate::store::{Location, PARTIAL_PREFIX};
use crate::tool::{Progress, Result, ToolError, signals};

const HEAD: &str = "head";
/// A day has up to 86,400 small chunks, so a restore is bound by the store's latency.
const PARALLEL_DOWNLOADS: usize = 8;

pub(crate) fn is_archive(location: &Location) -> Result<bool> {
    Ok(!Generation::list(location)?.is_empty())
}

fn directory_name(generation: u32) -> String {
    format!("generation-{generation:08}")
}

fn chunk_name(number: u32) -> String {
    format!("{number:012}.chunk")
}

/// Returns the sorted numbers for which `name_of` gives one of `names`.
fn numbers_in(names: &[String], name_of: fn(u32) -> String) -> Vec<u32> {
    let parse = |name: &String| {
        let number = name.trim_matches(|letter: char| !letter.is_ascii_digit()).parse().ok()?;
        if name_of(number) == *name && number < u32::MAX { Some(number) } else { None }
    };
    let mut numbers = Vec::from_iter(names.iter().filter_map(parse));
    numbers.sort_unstable();
    numbers
}

#[derive(Clone)]
pub(super) struct Generation {
    pub(super) number: u32,
    pub(super) directory: Location,
}

/// How far the chunks of a generation reach.
pub(super) struct GenerationStatus {
    /// The header and hash of the last readable chunk before the first missing one.
    pub(super) last: Option<(ChunkHeader, String)>,
    /// Set if the generation used to go on after that chunk.
    pub(super) damage: Option<ToolError>,
}

impl GenerationStatus {
    /// The timeline, if any time can be restored.
    pub(super) fn timeline(&self) -> Option<&Timeline> {
        let timeline = self.last.as_ref().map(|(header, _)| &header.timeline);
        timeline.filter(|timeline| timeline.latest_ms().is_some())
    }

    /// Whether the generation has its snapshot, and no known damage.
    pub(super) fn is_complete(&self) -> bool {
        self.damage.is_none() && self.timeline().is_some()
    }
}

impl Generation {
    pub(super) fn new(archive: &Location, number: u32) -> Generation {
        Generation { number, directory: archive.join(&directory_name(number)) }
    }

    /// The generations of an archive, from newest to oldest.
    pub(super) fn list(archive: &Location) -> Result<Vec<Generation>> {
        let numbers = numbers_in(&archive.list()?, directory_name);
        Ok(numbers.into_iter().rev().map(|number| Generation::new(archive, number)).collect())
    }

    pub(super) fn chunk(&self, number: u32) -> Location {
        self.directory.join(&chunk_name(number))
    }

    /// Records that the generation has at least `count` chunks.
    pub(super) fn write_head(&self, count: u32) -> Result<()> {
        self.directory.join(HEAD).replace(format!("{count}\n").as_bytes())
    }

    /// Reads only the last chunk, so it does not notice if an earlier one is corrupt.
    pub(super) fn status(&self) -> Result<GenerationStatus> {
        // An archiver may be running, so the head must not be newer than the list.
        let head = self.directory.join(HEAD).read()?.unwrap_or_default();
        let head_count: usize = String::from_utf8_lossy(&head).trim().parse().unwrap_or(0);
        let numbers = numbers_in(&self.directory.list()?, chunk_name);
        let expected = head_count.max(numbers.last().map_or(0, |&last| last as usize + 1));

        let mut count = 0;
        let mut damage = None;
        while (count as usize) < expected {
            // A list can skip a chunk that is created meanwhile, and still show its successor.
            if numbers.binary_search(&count).is_err() && !self.chunk(count).exists()? {
                damage = Some(self.missing(count));
                break;
            }
            count += 1;
        }

        for number in (0..count).rev() {
            match self.decode(number, self.chunk(number).read()?) {
                Ok(chunk) => {
                    return Ok(GenerationStatus { last: Some((chunk.header, chunk.hash)), damage });
                }
                Err(error) => damage = Some(error),
            }
        }
        Ok(GenerationStatus { last: None, damage })
    }

    /// Like [`Generation::status`], but reads all chunks, and ends before the first corrupt one.
    pub(super) fn verified_status(&self, progress: &mut Progress) -> Result<GenerationStatus> {
        let mut status = self.status()?;
        let count = status.last.take().map_or(0, |(header, _)| header.number + 1);

        for (number, download) in (0..count).zip(self.download(count)) {
            let previous_hash = status.last.as_ref().map_or("", |(_, hash)| hash);
            match download?.and_then(|chunk| self.check_continues(chunk, previous_hash)) {
                Ok(chunk) => status.last = Some((chunk.header, chunk.hash)),
                Err(damage) => {
                    status.damage = Some(damage);
                    break;
                }
            }
            progress.report(|| {
                format!("Verifying chunk {} of {count} in {}.", number + 1, self.directory)
            });
        }
        Ok(status)
    }

    pub(super) fn read_chunk(&self, number: u32) -> Result<Chunk> {
        self.decode(number, self.chunk(number).read()?)
    }

    pub(super) fn decode(&self, number: u32, file: Option<Vec<u8>>) -> Result<Chunk> {
        let location = self.chunk(number);
        let file = file.ok_or_else(|| self.missing(number))?;
        let chunk = Chunk::decode(&file).map_err(location.failed())?;
        if chunk.header.generation != self.number || chunk.header.number != number {
            return Err(location.error("The chunk was written under another name"));
        }
        Ok(chunk)
    }

    fn missing(&self, number: u32) -> ToolError {
        self.chunk(number).error("The chunk is missing")
    }

    /// Yields the first `count` chunks, each of which is checked against its predecessor.
    pub(super) fn read_chain(&self, count: u32) -> impl Iterator<Item = Result<Chunk>> {
        let mut previous_hash = String::new();
        self.download(count).map(move |download| {
            let chunk = self.check_continues(download??, &previous_hash)?;
            previous_hash.clone_from(&chunk.hash);
            Ok(chunk)
        })
    }

    fn check_continues(&self, chunk: Chunk, previous_hash: &str) -> Result<Chunk> {
        if chunk.header.previous_hash != previous_hash {
            let location = self.chunk(chunk.header.number);
            return Err(location.error("The chunk does not continue the previous one"));
        }
        Ok(chunk)
    }

    /// Yields the first `count` chunks. The outer error means that the store could not be read, and
    /// the inner one that a chunk is missing or corrupt.
    fn download(&self, count: u32) -> impl Iterator<Item = Result<Result<Chunk>>> {
        let mut unrequested = 0..count;
        let mut downloads = VecDeque::new();

        (0..count).map(move |_| {
            signals::check()?;
            for next in unrequested.by_ref().take(PARALLEL_DOWNLOADS - downloads.len()) {
                let generation = self.clone();
                let read = move || Ok(generation.decode(next, generation.chunk(next).read()?));
                downloads.push_back(Thread::named("download").run(read));
            }

            let download = downloads.pop_front().expect("each chunk is requested once");
            download.map_err(self.directory.failed())?.join()
        })
    }

    /// Deletes the archiver's own objects. The first chunk goes first, so an interruption cannot
    /// leave something that looks restorable.
    pub(super) fn delete(&self) -> Result<()> {
        let names = self.directory.list()?;
        for number in numbers_in(&names, chunk_name) {
            signals::check()?;
            self.chunk(number).delete()?;
        }
        for name in names.iter().filter(|name| *name == HEAD || name.starts_with(PARTIAL_PREFIX)) {
            self.directory.join(name).delete()?;
        }
        self.directory.remove_directory();
        Ok(())
    }
}
