//! The messages in which a coordinator tells the shards what it wants in one round. All shards get
//! the same message, together with the client's request.
//!
//! A message consists of [`FORMAT`], the statistics, a byte for the kind of request, and the
//! fields of the request. IDs and digests take 8 bytes, and all else is in the format of
//! [`crate::value::Value::encode`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use base::resp::Error;
use engine::module::scatter_gather::SlotsDigest;

use crate::matcher::Statistics;
use crate::schema::arguments::error;
use crate::value::{decode_bytes, decode_count, encode_bytes, encode_count};

/// A release that changes a message or the reply to it must raise this. A shard rejects the formats
/// that it does not know, and the coordinator then does without messages.
const FORMAT: u8 = 1;

const WHOLE: u8 = b'w';
const STATISTICS: u8 = b's';
const TOP_SCORE: u8 = b't';
const PAGE_FIRST: u8 = b'p';
const PAGE_SHARE: u8 = b'e';
const PAGE_KEYS: u8 = b'k';
const PAGE_WINDOWS: u8 = b'r';
const FIRST_BATCH: u8 = b'b';
const NEXT_BATCH: u8 = b'n';

/// The state of a shard when a request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    pub slots: SlotsDigest,
    pub slot_count: usize,
    /// Unlike `slots`, this also reveals a slot that has moved away and come back.
    pub slot_table_version: u64,
}

#[derive(Debug, PartialEq)]
pub struct Round {
    pub request: ShardRequest,
    /// What the shards must compute scores with, instead of their own statistics.
    pub statistics: Option<Statistics>,
}

#[derive(Debug, PartialEq)]
pub enum ShardRequest {
    /// The whole partial result of the request.
    Whole,
    /// The shard's own statistics for the query.
    Statistics,
    /// What the coordinator needs to find the score by which BM25STD.NORM divides.
    TopScore,
    Page(PageRequest),
    /// The first `rows_max` rows of an aggregation. The shard keeps the rest under the ID `cursor`.
    FirstBatch {
        cursor: u64,
        rows_max: usize,
    },
    /// The next rows from the shards in `batches_read`, which must have sent that many batches.
    NextBatch {
        cursor: u64,
        rows_max: usize,
        batches_read: BTreeMap<SlotsDigest, usize>,
    },
}

/// Asks for the ranking of FT.SEARCH, and says which rows must come with their contents.
#[derive(Debug, PartialEq)]
pub enum PageRequest {
    /// The first rows, until they have this size.
    First { bytes_max: usize },
    /// None, and the ranking ends once the shard has probably sent its share of the first rows.
    Share,
    /// All rows, but the ranking is limited to these keys.
    Keys(BTreeSet<Vec<u8>>),
    /// The rows at these positions in each shard's ranking.
    Windows(BTreeMap<SlotsDigest, Range<usize>>),
}

/// The error for a shard cursor that cannot continue where it has stopped.
pub fn lost_cursor() -> Error {
    error("The cursor is lost, because a slot has moved, or a shard or the index has changed")
}

impl Round {
    pub fn of(request: ShardRequest) -> Round {
        Round { request, statistics: None }
    }

    /// Returns `None` if the round needs no message, because it asks for what shards do by default.
    pub fn encode(&self) -> Option<Vec<u8>> {
        if matches!(self, Round { request: ShardRequest::Whole, statistics: None }) {
            return None;
        }

        let mut statistics = Vec::new();
        if let Some(known) = &self.statistics {
            known.encode(&mut statistics);
        }
        let mut message = vec![FORMAT];
        encode_bytes(&statistics, &mut message);
        self.request.encode(&mut message);
        Some(message)
    }

    /// Returns `None` if the message is malformed, or has an unknown format.
    pub fn decode(message: &[u8]) -> Option<Round> {
        let input = &mut message.strip_prefix(&[FORMAT])?;
        let statistics = match decode_bytes(input)? {
            [] => None,
            encoded => Some(Statistics::decode(encoded)?),
        };
        let request = ShardRequest::decode(input)?;
        if input.is_empty() { Some(Round { request, statistics }) } else { None }
    }
}

impl ShardRequest {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            ShardRequest::Whole => out.push(WHOLE),
            ShardRequest::Statistics => out.push(STATISTICS),
            ShardRequest::TopScore => out.push(TOP_SCORE),
            ShardRequest::Page(PageRequest::First { bytes_max }) => {
                out.push(PAGE_FIRST);
                encode_count(*bytes_max, out);
            }
            ShardRequest::Page(PageRequest::Share) => out.push(PAGE_SHARE),
            ShardRequest::Page(PageRequest::Keys(keys)) => {
                out.push(PAGE_KEYS);
                for key in keys {
                    encode_bytes(key, out);
                }
            }
            ShardRequest::Page(PageRequest::Windows(windows)) => {
                out.push(PAGE_WINDOWS);
                for (&slots, window) in windows {
                    encode_word(slots as u64, out);
                    encode_count(window.start, out);
                    encode_count(window.end, out);
                }
            }
            ShardRequest::FirstBatch { cursor, rows_max } => {
                out.push(FIRST_BATCH);
                encode_word(*cursor, out);
                encode_count(*rows_max, out);
            }
            ShardRequest::NextBatch { cursor, rows_max, batches_read } => {
                out.push(NEXT_BATCH);
                encode_word(*cursor, out);
                encode_count(*rows_max, out);
                for (&slots, &batches) in batches_read {
                    encode_word(slots as u64, out);
                    encode_count(batches, out);
                }
            }
        }
    }

    fn decode(input: &mut &[u8]) -> Option<ShardRequest> {
        Some(match *input.split_off_first()? {
            WHOLE => ShardRequest::Whole,
            STATISTICS => ShardRequest::Statistics,
            TOP_SCORE => ShardRequest::TopScore,
            PAGE_FIRST => {
                ShardRequest::Page(PageRequest::First { bytes_max: decode_count(input)? })
            }
            PAGE_SHARE => ShardRequest::Page(PageRequest::Share),
            PAGE_KEYS => {
                let keys = decode_rest(input, |input| Some(decode_bytes(input)?.to_vec()))?;
                ShardRequest::Page(PageRequest::Keys(keys))
            }
            PAGE_WINDOWS => {
                let windows = decode_rest(input, |input| {
                    Some((decode_digest(input)?, decode_count(input)?..decode_count(input)?))
                })?;
                ShardRequest::Page(PageRequest::Windows(windows))
            }
            FIRST_BATCH => ShardRequest::FirstBatch {
                cursor: decode_word(input)?,
                rows_max: decode_count(input)?,
            },
            NEXT_BATCH => ShardRequest::NextBatch {
                cursor: decode_word(input)?,
                rows_max: decode_count(input)?,
                batches_read: decode_rest(input, |input| {
                    Some((decode_digest(input)?, decode_count(input)?))
                })?,
            },
            _ => return None,
        })
    }
}

/// Decodes items up to the end of the input.
fn decode_rest<T, C: FromIterator<T>>(
    input: &mut &[u8],
    decode: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<C> {
    std::iter::from_fn(|| if input.is_empty() { None } else { Some(decode(input)) }).collect()
}

pub(super) fn encode_word(word: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&word.to_be_bytes());
}

pub(super) fn decode_word(input: &mut &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(input.split_off(..size_of::<u64>())?.try_into().ok()?))
}

pub(super) fn decode_digest(input: &mut &[u8]) -> Option<SlotsDigest> {
    Some(decode_word(input)? as SlotsDigest)
}
