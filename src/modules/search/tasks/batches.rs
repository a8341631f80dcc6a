//! Moves the rows of FT.AGGREGATE from the shards to the coordinator in bounded batches, so that
//! neither side has to hold the whole result.
//!
//! A shard keeps its task as a *shard cursor* between two batches. The coordinator takes one row
//! from each shard in turn or, if they are sorted, always the best one. So the order of the rows
//! does not depend on the size of the batches, nor on which node is the coordinator.
//!
//! A batch consists of encoded rows, followed by a footer: the digest of the shard's slots and the
//! total of its pipeline in 8 bytes each, and a byte that is 1 in the last batch. A shard that was
//! not asked for a batch sends nothing.
//!
//! Each row arrives exactly once, or the cursor fails: the first round covers each slot once, and a
//! shard continues only if its slots have not changed, and if none of its batches was lost.

use std::collections::{BTreeMap, VecDeque};

use base::resp::Error;
use base::sort::CollectByInserting;
use bytes::{Buf, Bytes};
use engine::module::scatter_gather::{SlotsDigest, unreadable_message};

use super::rounds::{Shard, ShardRequest, decode_digest, decode_word, encode_word, lost_cursor};
use super::{ShardResults, corrupt_shard_reply};
use crate::aggregate::{Pipeline, Row, RowOrder};
use crate::work::WorkBudget;

/// A batch ends with the row that makes it this large.
const BATCH_BYTES: usize = 128 << 10;
/// A round costs about as much as this many rows, so smaller batches save nothing.
const BATCH_ROWS_MIN: usize = 32;
const FOOTER_BYTES: usize = 17;

/// The state of a shard cursor.
pub struct BatchSender {
    cursor: u64,
    /// The state of the shard when the cursor was opened.
    shard: Shard,
    batches_sent: usize,
    rows_max: usize,
    pub has_ended: bool,
}

impl BatchSender {
    /// Opens or continues a cursor. Fails if continuing could skip or repeat rows.
    pub fn serve(
        sender: &mut Option<BatchSender>,
        request: ShardRequest,
        shard: Shard,
    ) -> Result<(), Error> {
        match (request, sender.as_mut()) {
            (ShardRequest::FirstBatch { cursor, rows_max }, None) => {
                *sender = Some(BatchSender {
                    cursor,
                    shard,
                    batches_sent: 0,
                    rows_max,
                    has_ended: false,
                });
            }
            (ShardRequest::NextBatch { rows_max, batches_read, .. }, Some(sender)) => {
                let has_all_batches = batches_read.get(&shard.slots) == Some(&sender.batches_sent);
                if shard != sender.shard || !has_all_batches {
                    return Err(lost_cursor());
                }
                sender.rows_max = rows_max;
            }
            _ => return Err(unreadable_message()),
        }
        Ok(())
    }

    /// Returns the ID of the cursor, unless it has no more rows.
    pub fn cursor(&self) -> Option<u64> {
        if self.has_ended { None } else { Some(self.cursor) }
    }

    pub fn is_full(&self, rows: usize, bytes: usize) -> bool {
        rows >= self.rows_max || bytes >= BATCH_BYTES
    }

    /// Appends the footer to the rows of a batch.
    pub fn end_batch(&mut self, total: usize, batch: &mut Vec<u8>) {
        encode_word(self.shard.slots as u64, batch);
        encode_word(total as u64, batch);
        batch.push(self.has_ended.into());
        self.batches_sent += 1;
    }
}

struct Batch {
    rows: Bytes,
    total: usize,
    is_last: bool,
}

impl Batch {
    fn decode(mut part: Bytes) -> Option<(SlotsDigest, Batch)> {
        let footer = part.split_off(part.len().checked_sub(FOOTER_BYTES)?);
        let footer = &mut &footer[..];
        let slots = decode_digest(footer)?;
        let total = decode_word(footer)? as usize;
        let is_last = *footer == [1];
        // Without progress, the coordinator would ask forever.
        if part.is_empty() && !is_last {
            return None;
        }
        Some((slots, Batch { rows: part, total, is_last }))
    }
}

/// The rows of one shard.
#[derive(Default)]
struct Stream {
    slots: SlotsDigest,
    unread: Bytes,
    /// The size of the buffer of which `unread` is the end.
    buffer_bytes: usize,
    batches_read: usize,
    has_last_batch: bool,
}

impl Stream {
    /// Returns true if the next round should ask this shard. A round costs the same whichever
    /// shards it asks, so it refills every buffer that is half empty.
    fn wants_batch(&self) -> bool {
        !self.has_last_batch && self.unread.len() <= self.buffer_bytes / 2
    }

    fn add(&mut self, Batch { rows, is_last, .. }: Batch) {
        self.unread =
            if self.unread.is_empty() { rows } else { [&self.unread[..], &rows].concat().into() };
        self.buffer_bytes = self.unread.len();
        self.batches_read += 1;
        self.has_last_batch = is_last;
    }
}

pub enum MergedRow {
    Row(Row),
    /// The next row is not known yet. Ask again, unless [`BatchMerger::needs_round`].
    Unknown,
    End,
}

/// Merges the batches of all shards into one sequence of rows.
pub struct BatchMerger {
    cursor: u64,
    /// Set if each shard sends its rows in this order.
    order: Option<RowOrder>,
    /// Ordered by digest. Empty until the first round has ended.
    streams: Vec<Stream>,
    /// The next row of some streams, with the position of the stream, in the order of the result.
    heads: VecDeque<(Row, usize)>,
    head_bytes: usize,
    /// The streams whose next row must join `heads` before any row can be taken from there.
    headless: VecDeque<usize>,
    needs_round: bool,
    /// The number of rows in the last round, or 0 if the client's request has had no round yet.
    rows_asked: usize,
}

impl BatchMerger {
    /// `cursor` must be random, because it identifies the cursor among those of all coordinators.
    pub fn new(cursor: u64, order: Option<RowOrder>) -> BatchMerger {
        BatchMerger {
            cursor,
            order,
            streams: Vec::new(),
            heads: VecDeque::new(),
            head_bytes: 0,
            headless: VecDeque::new(),
            needs_round: true,
            rows_asked: 0,
        }
    }

    /// Returns the ID of the shard cursors, unless all shards are known to have finished.
    pub fn cursor(&self) -> Option<u64> {
        let is_open = self.streams.is_empty() || self.streams.iter().any(|s| !s.has_last_batch);
        if is_open { Some(self.cursor) } else { None }
    }

    pub fn needs_round(&self) -> bool {
        self.needs_round
    }

    pub fn heap_bytes(&self) -> usize {
        self.head_bytes + self.streams.iter().map(|stream| stream.buffer_bytes).sum::<usize>()
    }

    /// Returns the request for the next round, if one is needed. `count` is the COUNT of the
    /// client's cursor.
    pub fn next_request(&mut self, count: Option<usize>) -> Option<ShardRequest> {
        if !self.needs_round {
            return None;
        }

        // If one round did not fill the reply, the pipeline drops or groups rows, and needs more.
        let rows_max = count.unwrap_or(usize::MAX).max(BATCH_ROWS_MIN);
        let rows_max = rows_max.max(self.rows_asked.saturating_mul(2));
        self.rows_asked = rows_max;

        let cursor = self.cursor;
        if self.streams.is_empty() {
            return Some(ShardRequest::FirstBatch { cursor, rows_max });
        }
        let asked = self.streams.iter().filter(|stream| stream.wants_batch());
        let batches_read =
            asked.map(|stream| (stream.slots, stream.batches_read)).collect_by_inserting();
        Some(ShardRequest::NextBatch { cursor, rows_max, batches_read })
    }

    /// Notes that the client has its reply.
    pub fn end_request(&mut self) {
        self.rows_asked = 0;
    }

    /// Accepts the replies to [`Self::next_request`]. Fails if a shard that was asked is gone.
    pub fn receive(&mut self, results: ShardResults, pipeline: &mut Pipeline) -> Result<(), Error> {
        let parts = results.0.into_iter().filter(|part| !part.is_empty());
        let batches: Option<BTreeMap<_, _>> = parts.map(Batch::decode).collect();
        let mut batches = batches.ok_or_else(corrupt_shard_reply)?;

        if self.streams.is_empty() {
            for (&slots, batch) in &batches {
                self.headless.push_back(self.streams.len());
                self.streams.push(Stream { slots, ..Stream::default() });
                // A shard has seen all of its documents before it sends the first sorted row.
                if self.order.is_some() {
                    pipeline.add_to_total(batch.total);
                }
            }
        }

        for stream in self.streams.iter_mut().filter(|stream| stream.wants_batch()) {
            stream.add(batches.remove(&stream.slots).ok_or_else(lost_cursor)?);
        }
        self.needs_round = false;
        Ok(())
    }

    /// Does one step of work toward the next row.
    pub fn next(&mut self, budget: &mut WorkBudget) -> Result<MergedRow, Error> {
        if let Some(&position) = self.headless.front() {
            self.read_head(position, budget)?;
        }
        if !self.headless.is_empty() {
            return Ok(MergedRow::Unknown);
        }

        let Some((row, position)) = self.heads.pop_front() else { return Ok(MergedRow::End) };
        self.head_bytes -= row.heap_bytes();
        self.headless.push_back(position);
        Ok(MergedRow::Row(row))
    }

    /// Moves the next row of the first stream in `headless` to `heads`, if it has arrived.
    fn read_head(&mut self, position: usize, budget: &mut WorkBudget) -> Result<(), Error> {
        let stream = &mut self.streams[position];
        if stream.unread.is_empty() {
            if stream.has_last_batch {
                self.headless.pop_front();
            } else {
                self.needs_round = true;
            }
            return Ok(());
        }

        let mut rest = &stream.unread[..];
        let row = Row::decode(&mut rest).ok_or_else(corrupt_shard_reply)?;
        stream.unread.advance(stream.unread.len() - rest.len());
        budget.spend(10);

        let at = match &self.order {
            None => self.heads.len(),
            // This is the trailer with the number of rows that the shard has left out.
            Some(order) if !order.applies_to(&row) => return Ok(()),
            Some(order) => self.heads.partition_point(|(other, other_position)| {
                order.compare(other, &row).then(other_position.cmp(&position)).is_lt()
            }),
        };
        self.head_bytes += row.heap_bytes();
        self.heads.insert(at, (row, position));
        self.headless.pop_front();
        Ok(())
    }
}
