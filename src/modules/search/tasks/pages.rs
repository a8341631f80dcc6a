//! The coordinator's side of FT.SEARCH: finds the requested page among the rankings of the shards,
//! and gets the contents of just its rows.
//!
//! 1. Each shard sends its ranking up to the end of the page. If the page is near the start, the
//!    rows come with their contents, and the result is usually complete. If the page is far from
//!    the start, each shard sends only a little more than its share of the rows, and is asked for
//!    all of them if that was not enough.
//! 2. Otherwise, the coordinator sends the keys on the page to all shards. Whichever shard has a
//!    key by then matches and ranks it again, and sends the row with its contents.
//! 3. If a row no longer matches or has another rank, the page may be wrong, so we start again.
//!    This time, each shard includes the contents of the rows around the former page. That
//!    *window* grows with each attempt, and finally covers all rows, so that writers cannot keep a
//!    query from finishing.
//!
//! The page is thus always that of a single round, in which each shard has answered as of one point
//! in time. Its contents can be newer, but only if they match and have the same place in the order.
//!
//! The partial result of a shard starts with the digest of its slots, if it answers a
//! [`PageRequest`], and its number of matches. The rows follow in order; see [`encode_row`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

use base::limits::SLOTS;
use base::resp::{Error, Reply};
use base::sort::CollectByInserting;
use bytes::{Buf, Bytes};
use engine::module::scatter_gather::SlotsDigest;

use super::best::{Rank, TieBreaker};
use super::ranking::{Ranking, SortOrder};
use super::rounds::{PageRequest, decode_digest};
use super::{ShardResults, corrupt_shard_reply, decode_text, write_results};
use crate::value::{Value, decode_bytes, decode_count, encode_bytes};
use crate::work::WorkBudget;

/// If each shard sends at most this many rows, their contents cost less than another round.
const EAGER_ROWS_MAX: usize = 32;
/// The size at which a shard stops adding contents that may not be needed.
const EAGER_BYTES_MAX: usize = 128 << 10;
/// Up to this many rows, asking only for shares saves too little to risk matching twice.
const UNSHARED_ROWS_MAX: usize = 256;
/// The rows on either side of the former page that each repeated attempt gets the contents of. The
/// attempt after these gets all contents.
const WINDOW_MARGINS: [usize; 3] = [16, 128, 1024];
/// The estimated size of a [`ShardRow`] and its entry in `incomplete`, excluding its values.
const ROW_BYTES: usize = 256;

/// Appends a row to a shard's partial result: its key, the value by which it was ranked, the value
/// by which the reply is sorted (needed only for KNN), and its RESP encoding, which may be empty.
pub fn encode_row(key: &[u8], rank: &Value, sort_key: &Value, text: &[u8], out: &mut Vec<u8>) {
    encode_bytes(key, out);
    rank.encode(out);
    sort_key.encode(out);
    encode_bytes(text, out);
}

/// Returns how many of the first `rows` rows a shard with `slot_count` slots may be expected to
/// have at most, if the keys are spread evenly over the slots.
pub fn likely_share(rows: usize, slot_count: usize) -> usize {
    const STANDARD_DEVIATIONS: usize = 4;

    let mean = rows.saturating_mul(slot_count).div_ceil(SLOTS);
    // The sixteenth allows for slots of different sizes.
    rows.min(mean + mean / 16 + STANDARD_DEVIATIONS * mean.isqrt())
}

struct ShardRow {
    key: Arc<[u8]>,
    rank: Value,
    sort_key: Value,
    /// The row in RESP, or empty if the shard has not sent it. It is a copy, so that the replies of
    /// the shards can be freed.
    text: Box<[u8]>,
}

impl ShardRow {
    fn heap_bytes(&self) -> usize {
        let values = self.rank.heap_bytes() + self.sort_key.heap_bytes();
        ROW_BYTES + self.key.len() + values + self.text.len()
    }
}

/// The partial result of one shard.
struct Part {
    slots: SlotsDigest,
    matches: usize,
    unread: Bytes,
    /// The row that represents this part in [`PageMerger::heads`].
    head: Option<ShardRow>,
    /// The positions of the rows on the page, among those of this part.
    window: Range<usize>,
}

impl Part {
    fn next_row(&mut self, budget: &mut WorkBudget) -> Result<Option<ShardRow>, Error> {
        if self.unread.is_empty() {
            return Ok(None);
        }

        let mut rest = &self.unread[..];
        let mut decode = || {
            Some(ShardRow {
                key: decode_text(&mut rest)?,
                rank: Value::decode(&mut rest)?,
                sort_key: Value::decode(&mut rest)?,
                text: decode_bytes(&mut rest)?.into(),
            })
        };
        let row = decode().ok_or_else(corrupt_shard_reply)?;

        let bytes = self.unread.len() - rest.len();
        self.unread.advance(bytes);
        budget.begin_item(bytes);
        budget.spend(20 + bytes / 32);
        Ok(Some(row))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Merging the rankings of the shards.
    Ranking,
    /// Reading the contents of the rows in `incomplete`.
    Fetching,
}

pub struct PageMerger {
    /// The order of the rankings.
    order: SortOrder,
    /// The number of rows that each shard ranks.
    wanted: usize,
    page: Range<usize>,
    /// For KNN, whether the reply is sorted in descending order of the sort keys.
    knn_is_descending: Option<bool>,

    phase: Phase,
    /// 0 before the first round. Each search that changed rows have made necessary adds one.
    attempts: usize,
    parts: Vec<Part>,
    /// The number of parts that are on the heap or, while fetching, that have been read.
    parts_begun: usize,
    part_bytes: usize,
    /// The rank of the first unmerged row of each part, and the position of the part.
    heads: BinaryHeap<Reverse<(Rank, usize)>>,
    /// The number of rows merged so far.
    merged: usize,
    /// Set if a shard has sent only its share of the rows, and the page may need more of them.
    lacks_rows: bool,
    asks_for_shares: bool,
    /// The windows of the last complete ranking.
    windows: BTreeMap<SlotsDigest, Range<usize>>,

    total: usize,
    /// The rows on the page. While a KNN query is merged, all of its `k` rows.
    rows: Vec<ShardRow>,
    row_bytes: usize,
    /// The position in `rows` of each key that lacks its contents.
    incomplete: BTreeMap<Arc<[u8]>, usize>,
}

impl PageMerger {
    /// `reply_order` is the order of the page. `results` are either the whole results of all
    /// shards, or empty if the merger will ask for what it needs.
    pub fn new(
        ranking: &Ranking,
        reply_order: &SortOrder,
        page: Range<usize>,
        results: ShardResults,
    ) -> Result<PageMerger, Error> {
        let mut merger = PageMerger {
            order: ranking.order.clone(),
            wanted: ranking.wanted(),
            page,
            knn_is_descending: ranking.selection.knn().map(|_| reply_order.is_descending),
            phase: Phase::Ranking,
            attempts: 0,
            parts: Vec::new(),
            parts_begun: 0,
            part_bytes: 0,
            heads: BinaryHeap::new(),
            merged: 0,
            lacks_rows: false,
            asks_for_shares: false,
            windows: BTreeMap::new(),
            total: 0,
            rows: Vec::new(),
            row_bytes: 0,
            incomplete: BTreeMap::new(),
        };
        merger.add_parts(results, |_| Some(0))?;
        Ok(merger)
    }

    pub fn heap_bytes(&self) -> usize {
        self.part_bytes + self.row_bytes
    }

    /// Returns what to ask the shards next, or `None` if the page is complete.
    pub fn next_request(&mut self) -> Option<PageRequest> {
        if self.attempts == 0 {
            self.attempts = 1;
            self.asks_for_shares =
                self.wanted > UNSHARED_ROWS_MAX && self.knn_is_descending.is_none();
            if self.asks_for_shares {
                return Some(PageRequest::Share);
            }
            let bytes_max = if self.wanted <= EAGER_ROWS_MAX { EAGER_BYTES_MAX } else { 0 };
            return Some(PageRequest::First { bytes_max });
        }
        if self.lacks_rows {
            self.begin_again();
            return Some(PageRequest::First { bytes_max: 0 });
        }
        if self.incomplete.is_empty() {
            return None;
        }
        if self.phase == Phase::Ranking {
            self.phase = Phase::Fetching;
            return Some(PageRequest::Keys(
                self.incomplete.keys().map(|key| key.to_vec()).collect(),
            ));
        }

        // A row has changed since it was ranked.
        let request = match WINDOW_MARGINS.get(self.attempts - 1) {
            Some(&margin) => {
                let mut windows = std::mem::take(&mut self.windows);
                for window in windows.values_mut() {
                    *window = window.start.saturating_sub(margin)..window.end + margin;
                }
                PageRequest::Windows(windows)
            }
            None => PageRequest::First { bytes_max: usize::MAX },
        };
        self.attempts += 1;
        self.begin_again();
        Some(request)
    }

    fn begin_again(&mut self) {
        self.asks_for_shares = false;
        self.lacks_rows = false;
        self.phase = Phase::Ranking;
        self.merged = 0;
        self.total = 0;
        self.rows.clear();
        self.row_bytes = 0;
        self.incomplete.clear();
    }

    /// Accepts the replies to [`Self::next_request`].
    pub fn receive(&mut self, results: ShardResults) -> Result<(), Error> {
        self.add_parts(results, decode_digest)
    }

    fn add_parts(
        &mut self,
        results: ShardResults,
        decode_slots: fn(&mut &[u8]) -> Option<SlotsDigest>,
    ) -> Result<(), Error> {
        self.part_bytes = results.heap_bytes();
        for part in results.0 {
            let mut rest = &part[..];
            let slots = decode_slots(&mut rest).ok_or_else(corrupt_shard_reply)?;
            let matches = decode_count(&mut rest).ok_or_else(corrupt_shard_reply)?;
            if self.phase == Phase::Ranking {
                self.total = self.total.saturating_add(matches);
            }
            let unread = part.slice(part.len() - rest.len()..);
            self.parts.push(Part { slots, matches, unread, head: None, window: 0..0 });
        }
        Ok(())
    }

    /// Reads the replies of the shards until the budget is spent. Returns true when it has
    /// finished with them.
    pub fn advance(&mut self, budget: &mut WorkBudget) -> Result<bool, Error> {
        while !self.parts.is_empty() {
            if budget.is_spent() {
                return Ok(false);
            }
            let has_more = match self.phase {
                Phase::Ranking => self.merge_row(budget)?,
                Phase::Fetching => self.complete_row(budget)?,
            };
            if !has_more {
                self.end_round()?;
            }
        }
        Ok(true)
    }

    /// Takes one step in merging the rankings. Returns false if no more rows are needed.
    fn merge_row(&mut self, budget: &mut WorkBudget) -> Result<bool, Error> {
        if self.parts_begun < self.parts.len() {
            self.read_head(self.parts_begun, budget)?;
            self.parts_begun += 1;
            return Ok(true);
        }
        if self.merged == self.wanted || self.lacks_rows {
            return Ok(false);
        }
        let Some(Reverse((_, position))) = self.heads.pop() else { return Ok(false) };

        let part = &mut self.parts[position];
        let row = part.head.take().expect("a part on the heap has a row");
        part.window.end += 1;
        if self.merged < self.page.start && self.knn_is_descending.is_none() {
            part.window.start += 1;
        } else {
            self.row_bytes += row.heap_bytes();
            self.rows.push(row);
        }
        self.merged += 1;
        self.read_head(position, budget)?;
        Ok(true)
    }

    fn read_head(&mut self, position: usize, budget: &mut WorkBudget) -> Result<(), Error> {
        let part = &mut self.parts[position];
        part.head = part.next_row(budget)?;
        if let Some(row) = &part.head {
            let rank = self.order.rank(row.rank.clone(), TieBreaker::Key(row.key.clone()));
            self.heads.push(Reverse((rank, position)));
        } else if self.asks_for_shares && self.merged < self.wanted {
            self.lacks_rows |= part.window.end < part.matches;
        }
        Ok(())
    }

    /// Reads one fetched row, and uses it if it still has its place in the order. Returns false if
    /// all parts are read.
    fn complete_row(&mut self, budget: &mut WorkBudget) -> Result<bool, Error> {
        let Some(part) = self.parts.get_mut(self.parts_begun) else { return Ok(false) };
        let Some(fetched) = part.next_row(budget)? else {
            self.parts_begun += 1;
            return Ok(true);
        };

        if let Some(row) = self.incomplete.get(&fetched.key).map(|&at| &mut self.rows[at])
            && row.rank == fetched.rank
            && (self.knn_is_descending.is_none() || row.sort_key == fetched.sort_key)
            && !fetched.text.is_empty()
        {
            self.incomplete.remove(&fetched.key);
            self.row_bytes += fetched.text.len();
            row.text = fetched.text;
        }
        Ok(true)
    }

    /// Frees the replies of the shards. After a ranking, determines the page and what it lacks.
    fn end_round(&mut self) -> Result<(), Error> {
        let parts = std::mem::take(&mut self.parts);
        self.parts_begun = 0;
        self.part_bytes = 0;
        self.heads.clear();
        if self.phase == Phase::Fetching || self.lacks_rows {
            return Ok(());
        }

        self.windows =
            parts.into_iter().map(|part| (part.slots, part.window)).collect_by_inserting();
        if let Some(is_descending) = self.knn_is_descending {
            self.total = self.rows.len();
            self.rows.sort_by(|a, b| a.sort_key.order(&b.sort_key, is_descending));
            self.rows.truncate(self.page.end);
            self.rows.drain(..self.page.start.min(self.rows.len()));
        }

        let incomplete = self.rows.iter().enumerate().filter(|(_, row)| row.text.is_empty());
        let mut incomplete_rows = 0;
        for (at, row) in incomplete {
            self.incomplete.insert(row.key.clone(), at);
            incomplete_rows += 1;
        }

        let has_asked_for_all = self.attempts == 0 || self.attempts > WINDOW_MARGINS.len() + 1;
        let has_duplicate = incomplete_rows > self.incomplete.len();
        if has_duplicate || (has_asked_for_all && incomplete_rows > 0) {
            return Err(corrupt_shard_reply());
        }
        Ok(())
    }

    /// Writes the reply. In RESP2, each row has `width` elements.
    pub fn write_page(&self, width: usize, out: &mut Reply) {
        assert!(self.incomplete.is_empty(), "the page is complete");
        write_results(out, self.total, (self.rows.len(), width), &mut |out| {
            for row in &self.rows {
                out.raw(&row.text);
            }
        });
    }
}
