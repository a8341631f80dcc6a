//! Collects the sections of one generation, and stores them as chunks. `now_ms` is monotonic time.

use base::rng::Rng;
use change_feed::wire::{FeedItem, FeedRecord, Section, SectionHeader, SlotCursor};
use consensus::slot_map::Slots;

use super::chunk::{ArchivedItems, Chunk, ChunkHeader, FlushEvent, hash_of};
use super::generation::Generation;
use super::timeline::{Timeline, has_position};
use crate::standby::slots;
use crate::tool::{Result, ToolError};

const CHUNK_BYTES: usize = 8 * 1024 * 1024;
const CHUNK_INTERVAL_MS: u64 = 1000;
/// Without changes, a chunk only shows that time has passed.
const IDLE_INTERVAL_MS: u64 = 60_000;
/// Stores charge per request, so the head is not written with every chunk.
const HEAD_INTERVAL_MS: u64 = 5000;

/// Why the archiver could not go on.
#[derive(Debug)]
pub(super) enum ArchiverError {
    /// Another archiver writes to the archive, so this one must exit.
    Fenced(ToolError),
    /// The source or the store has failed. Nothing is lost, and the step can be repeated.
    Unavailable(ToolError),
}

impl From<ToolError> for ArchiverError {
    fn from(error: ToolError) -> ArchiverError {
        ArchiverError::Unavailable(error)
    }
}

pub(super) type ArchiverResult<T> = std::result::Result<T, ArchiverError>;

pub(super) struct GenerationWriter {
    pub(super) generation: Generation,
    /// The header and the encoded sections of the next chunk.
    header: ChunkHeader,
    body: Vec<u8>,
    /// Whether the next chunk has more to say than that time has passed.
    has_news: bool,
    /// The next chunk, once it has been cut. A failed write may have stored it, so nothing can be
    /// added until a retry succeeds. That also bounds the memory while the store is down.
    unconfirmed: Option<Vec<u8>>,
    /// The timeline of the last stored chunk.
    pub(super) stored: Timeline,
    items: Option<Vec<FeedItem>>,
    cut_at_ms: u64,
    head_count: u32,
    head_due_ms: u64,
}

impl GenerationWriter {
    /// Continues after `last`, which is the header and hash of a chunk, or starts the generation.
    pub(super) fn new(generation: Generation, last: Option<(ChunkHeader, String)>) -> Self {
        let mut writer = GenerationWriter {
            header: ChunkHeader { generation: generation.number, ..ChunkHeader::default() },
            generation,
            body: Vec::new(),
            has_news: false,
            unconfirmed: None,
            stored: Timeline::default(),
            items: None,
            cut_at_ms: 0,
            head_count: 0,
            head_due_ms: 0,
        };
        if let Some((header, hash)) = last {
            writer.header = header;
            writer.begin_next_chunk(hash);
        }

        writer.header.writer = Rng::from_entropy().next_u64();
        writer
    }

    /// The timeline including the sections that are not stored yet.
    pub(super) fn timeline(&self) -> &Timeline {
        &self.header.timeline
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.body.len()
    }

    /// Whether the generation has no items yet. It must get them before its first section.
    pub(super) fn lacks_items(&self) -> bool {
        self.header.number == 0 && self.items.is_none()
    }

    pub(super) fn add_items(&mut self, time_ms: u64, items: &[FeedItem]) {
        assert!(self.unconfirmed.is_none());
        if self.items.as_deref() != Some(items) {
            self.header.items.push(ArchivedItems::new(time_ms, items));
            self.items = Some(items.to_vec());
            self.has_news = true;
        }
    }

    pub(super) fn add_section(&mut self, section: &Section) -> Result<()> {
        assert!(self.unconfirmed.is_none());
        let header = &section.header;
        let before = self.header.timeline.cursor.0.within(&header.slots);
        self.header.timeline.advance(section).map_err(self.generation.directory.failed())?;

        // The cursor in the chunk's header makes up for sections that only report the time.
        if section.records.is_empty() && header.from == header.to {
            return Ok(());
        }

        // A reset erases that time from the cursor, so it is stored here.
        if has_position(header.from) && !has_position(header.to) {
            for (span, progress) in before.iter() {
                let slots = Slots::of(span, ());
                let resolved_ms = progress.resolved_ms;
                let header = SectionHeader { slots, to: header.from, resolved_ms, ..*header };
                Section { header, records: Vec::new() }.encode(&mut self.body);
            }
        }

        for record in &section.records {
            if let FeedRecord::Flush { time_ms, db, .. } = *record {
                let slot_count = slots::count(&header.slots);
                self.header.flushes.push(FlushEvent { time_ms, db, slot_count });
            }
        }

        // After a jump to another log, the old one may soon be gone.
        let is_same_log = match (header.from, header.to) {
            (SlotCursor::At(from), SlotCursor::At(to)) => from.id == to.id,
            _ => false,
        };
        self.has_news |= !section.records.is_empty() || !is_same_log;
        section.encode(&mut self.body);
        Ok(())
    }

    /// Makes the next chunk the last one.
    pub(super) fn finish(&mut self) {
        assert!(self.unconfirmed.is_none());
        self.header.is_final = true;
        self.has_news = true;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.header.is_final
    }

    /// Stores the next chunk and the head, if they are due.
    pub(super) fn store_if_due(&mut self, now_ms: u64) -> ArchiverResult<()> {
        // A stored change or snapshot cannot be restored until the resolved time has passed it.
        let snapshot_ms = self.stored.gaps.last().map_or(0, |gap| gap.until_ms);
        let is_unresolved =
            self.stored.latest_ms() < Some(self.stored.last_change_ms.max(snapshot_ms));
        let is_urgent = self.has_news
            || (is_unresolved && self.timeline().latest_ms() > self.stored.latest_ms());

        let interval_ms = if is_urgent { CHUNK_INTERVAL_MS } else { IDLE_INTERVAL_MS };
        let is_full = self.body.len() >= CHUNK_BYTES;
        if self.unconfirmed.is_some() || is_full || now_ms >= self.cut_at_ms + interval_ms {
            self.store_chunk(now_ms)?;
        }
        if now_ms >= self.head_due_ms {
            self.store_head(now_ms)?;
        }
        Ok(())
    }

    /// Stores everything now.
    pub(super) fn flush(&mut self, now_ms: u64) -> ArchiverResult<()> {
        self.store_chunk(now_ms)?;
        Ok(self.store_head(now_ms)?)
    }

    fn store_chunk(&mut self, now_ms: u64) -> ArchiverResult<()> {
        if !self.has_news && self.body.is_empty() && self.timeline().cursor == self.stored.cursor {
            return Ok(());
        }

        let encode = || Chunk::encode(&Chunk::payload(&self.header, &self.body));
        let file = self.unconfirmed.get_or_insert_with(encode);
        let location = self.generation.chunk(self.header.number);
        if !location.create(file)? {
            return Err(ArchiverError::Fenced(
                location.error("Another archiver has written this chunk"),
            ));
        }

        let hash = hash_of(file);
        self.begin_next_chunk(hash);
        self.cut_at_ms = now_ms;
        Ok(())
    }

    fn begin_next_chunk(&mut self, previous_hash: String) {
        let header = &mut self.header;
        if !header.flushes.is_empty() {
            header.previous_flush_chunk = Some(header.number);
        }
        header.number += 1;
        header.previous_hash = previous_hash;
        header.items.clear();
        header.flushes.clear();

        self.stored = header.timeline.clone();
        self.body = Vec::new();
        self.has_news = false;
        self.unconfirmed = None;
    }

    fn store_head(&mut self, now_ms: u64) -> Result<()> {
        if self.head_count < self.header.number {
            self.head_due_ms = now_ms + HEAD_INTERVAL_MS;
            self.generation.write_head(self.header.number)?;
            self.head_count = self.header.number;
        }
        Ok(())
    }
}
