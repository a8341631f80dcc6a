//! The commands that read an index, implemented as resumable tasks.
//!
//! In a sharded database, the node to which the client is connected acts as the *coordinator*. It
//! fans the request out to all shards, and each shard replies with its encoded partial result. The
//! coordinator then runs the same request again, with these results as its input.
//!
//! That is all that a task needs to support. It can opt in to two things on top of that:
//!
//! - [`QueryTask::ranking`] makes the shards score with the statistics of the whole cluster.
//! - [`QueryTask::next_round`] lets one task talk to the shards several times.
//!
//! | file | contents |
//! |---|---|
//! | `selection.rs` | deciding which documents match |
//! | `ranking.rs`, `best.rs` | counting the matches and finding the top ones |
//! | `doc_queue.rs` | reading a set of documents in batches |
//! | `nearest.rs` | finding the nearest matches of a KNN query |
//! | `sorted_walk.rs` | finding the first matches in the order of a field |
//! | `search.rs`, `rows.rs` | FT.SEARCH and the format of its results |
//! | `aggregation.rs` | FT.AGGREGATE and FT.CURSOR READ, which feed the matches to a pipeline |
//! | `hybrid/` | FT.HYBRID, which fuses two rankings and feeds them to a pipeline |
//! | `rounds.rs` | the messages from a coordinator to the shards |
//! | `scores.rs` | the rounds that collect the statistics for scores |
//! | `pages.rs`, `batches.rs` | the rounds of FT.SEARCH, and those of FT.AGGREGATE |
//! | `column_groups.rs` | a GROUPBY that reads the columns of the index |
//! | `tally.rs` | sums over all shards, used by `info.rs` and `terms.rs` |

pub mod aggregation;
mod batches;
mod best;
mod column_groups;
mod doc_queue;
pub mod hybrid;
pub mod info;
mod nearest;
mod pages;
mod ranking;
pub mod rounds;
pub mod rows;
pub mod scores;
pub mod search;
mod selection;
mod sorted_walk;
mod tally;
pub mod terms;

use std::collections::VecDeque;
use std::sync::Arc;

use base::resp::{Cursor, Error, Protocol, Reply};
use bytes::{Buf, Bytes};
pub use engine::module::scatter_gather::corrupt_shard_reply;
use engine::module::scatter_gather::unreadable_message;
use storage::keyspace::Keyspace;

use self::ranking::Ranking;
use self::rounds::{Round, Shard, ShardRequest};
use super::catalog::Catalog;
use super::index::{DocumentSource, Index, IndexSerial};
use super::query::{Query, QueryOptions};
use super::schema::arguments::{count, error, shown};
use super::value::Value;
use super::work::WorkBudget;
use super::{DocId, DocSet, Indexes, Queries};

/// Creates a task from the arguments that follow the index name.
pub type TaskConstructor =
    fn(Cursor<'_>, TaskSetup<'_>, &mut WorkBudget) -> Result<Box<dyn QueryTask>, Error>;

/// A command that reads an index in bounded steps, between which documents may change.
pub trait QueryTask: Send {
    /// Works until the budget is spent. Returns true when the result is ready; the caller must then
    /// call [`QueryTask::reply`] before any key changes. If the budget has failed, the task is
    /// void, whatever this returns.
    fn advance(&mut self, view: IndexView<'_>, budget: &mut WorkBudget) -> Result<bool, Error>;

    /// Writes the reply. A shard writes a single string that contains its partial result.
    fn reply(&mut self, view: IndexView<'_>, out: &mut Reply);

    /// Estimates the memory of the task. This is called after every step, so it must be cheap.
    fn heap_bytes(&self) -> usize;

    /// Returns the value of the TIMEOUT option, if one was given. 0 means no limit.
    fn timeout_ms(&self) -> Option<u64> {
        None
    }

    /// Returns true if the task must wait until the index has been backfilled.
    fn awaits_backfill(&self) -> bool {
        true
    }

    /// Returns false if the result cannot depend on a TEXT field that the request does not name.
    fn reads_all_text(&self) -> bool {
        true
    }

    /// Returns the cursor if the request has WITHCURSOR. Such a task continues after each reply.
    fn cursor(&mut self) -> Option<&mut CursorState> {
        None
    }

    /// Returns the ranking whose scores must not depend on the shard. If it needs any statistics,
    /// they are collected first (`scores.rs`), and each shard's ranking has them before it runs.
    ///
    /// To ask this, the coordinator creates the task once without any results of the shards.
    fn ranking(&mut self) -> Option<&mut Ranking> {
        None
    }

    /// Returns the second query of FT.HYBRID, for the plan that FT.PROFILE shows.
    fn vector_query(&self) -> Option<&Query> {
        None
    }

    /// Tells a coordinator's new task when the request has arrived, on the monotonic clock.
    fn set_arrival_us(&mut self, _arrival_us: u64) {}

    /// On the coordinator, returns what the task wants from the shards next. This is called on a
    /// task that was created without results, and then whenever [`Self::advance`] returns true.
    /// Once it returns `None`, the task replies.
    ///
    /// If the first call returns `None`, the shards just run the request, and a new task gets their
    /// results in [`QueryRole::Coordinator`]. Every task must support that, because it is all that
    /// the shards of an older release can do.
    fn next_round(&mut self) -> Option<Round> {
        None
    }

    /// On the coordinator, accepts the reply of each shard to [`Self::next_round`].
    fn receive(&mut self, _results: ShardResults) -> Result<(), Error> {
        Err(corrupt_shard_reply())
    }

    /// On a shard, accepts what the coordinator wants, before [`Self::advance`] works on it.
    fn serve(&mut self, _request: ShardRequest, _shard: Shard) -> Result<(), Error> {
        Err(unreadable_message())
    }

    /// Returns the ID under which a shard must keep this task after its reply. On the coordinator,
    /// returns the ID under which the shards may be keeping theirs.
    fn shard_cursor(&self) -> Option<u64> {
        None
    }
}

/// The state of an FT.AGGREGATE cursor.
pub struct CursorState {
    /// The cursor ID, or 0 before the first reply has assigned one.
    pub id: u64,
    pub rows_max: usize,
    pub idle_ms_max: u64,
    /// The protocol of the client that reads the next batch.
    pub protocol: Protocol,
    pub has_ended: bool,
}

/// Everything besides the arguments that is needed to create a task.
pub struct TaskSetup<'a> {
    pub index: &'a Index,
    pub catalog: &'a Catalog,
    pub queries: &'a Queries,
    pub role: QueryRole,
    pub protocol: Protocol,
    pub default_dialect: u8,
    /// `search-max-search-results`.
    pub results_max: usize,
    pub seed: u64,
}

/// The part that this node plays in executing a request.
pub enum QueryRole {
    /// The node has all keys of the database and answers the request by itself.
    Standalone,
    /// The node queries its own keys on behalf of a coordinator.
    Shard,
    /// The node merges the partial results of all shards.
    Coordinator(ShardResults),
}

/// The unread bytes of each shard's partial result.
#[derive(Default)]
pub struct ShardResults(pub VecDeque<Bytes>);

impl ShardResults {
    /// Decodes the next item, or returns `None` after the last item of the last shard. Fails if
    /// `decode` rejects the input.
    fn next<T>(
        &mut self,
        decode: impl FnOnce(&mut &[u8]) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        while self.0.front().is_some_and(Bytes::is_empty) {
            self.0.pop_front();
        }
        let Some(part) = self.0.front_mut() else { return Ok(None) };

        let mut rest = &part[..];
        let item = decode(&mut rest).ok_or_else(corrupt_shard_reply)?;
        part.advance(part.len() - rest.len());
        Ok(Some(item))
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

fn decode_number(input: &mut &[u8]) -> Option<f64> {
    if let Value::Number(number) = Value::decode(input)? { Some(number) } else { None }
}

fn decode_text(input: &mut &[u8]) -> Option<Arc<[u8]>> {
    if let Value::Text(text) = Value::decode(input)? { Some(text) } else { None }
}

/// Read access to an index and its keys for the duration of one step, during which the two are
/// consistent with each other.
#[derive(Clone, Copy)]
pub struct IndexView<'a> {
    indexes: &'a Indexes,
    index: &'a Index,
    keyspace: &'a Keyspace,
    /// The documents that have changed since the last step.
    changed: &'a DocSet,
}

impl<'a> IndexView<'a> {
    pub fn new(
        indexes: &'a Indexes,
        serial: IndexSerial,
        keyspace: &'a Keyspace,
        changed: &'a DocSet,
    ) -> Self {
        IndexView {
            indexes,
            index: indexes.get(serial).expect("the job fits its index"),
            keyspace,
            changed,
        }
    }

    fn is_sharded(self) -> bool {
        self.keyspace.slot_of_db(self.index.name.db).is_none()
    }

    fn key(self, id: DocId) -> &'a [u8] {
        self.index.documents.key(id).expect("a task verifies changed documents again")
    }

    /// Returns the contents of a document, and enlarges the budget for the work on them.
    fn source(self, id: DocId, budget: &mut WorkBudget) -> DocumentSource<'a> {
        let source = self.index.source(id, self.keyspace);
        let source = source.expect("the index has followed the journal");
        budget.read_key(source.bytes);
        source
    }
}

/// The options that FT.SEARCH and FT.AGGREGATE share.
#[derive(Default)]
struct CommonOptions {
    query: QueryOptions,
    timeout_ms: Option<u64>,
}

impl CommonOptions {
    fn new(setup: &TaskSetup<'_>) -> Self {
        let mut options = CommonOptions::default();
        options.query.dialect = setup.default_dialect;
        options
    }

    /// Consumes the next option, or fails if it is unknown.
    fn parse_next(&mut self, args: &mut Cursor<'_>) -> Result<(), Error> {
        // These options request behavior that redis-rust always has. The last three are from
        // Valkey.
        const IMPLIED: [&str; 5] =
            ["WITHCOUNT", "WITHOUTCOUNT", "ALLSHARDS", "SOMESHARDS", "CONSISTENT"];

        if args.take_word("TIMEOUT") {
            self.timeout_ms = Some(count(args, "TIMEOUT")? as u64);
            return Ok(());
        }
        if self.query.parse_option(args)? || IMPLIED.iter().any(|option| args.take_word(option)) {
            return Ok(());
        }

        let word = shown(args.peek().unwrap_or_default());
        let position = Cursor::position(args) - 2;
        Err(error(format_args!("Unknown argument `{word}` at position {position} for <main>")))
    }
}

/// Writes the reply of FT.SEARCH or FT.AGGREGATE around the `count` rows that `write_rows`
/// produces. In RESP2, each row takes up `width` elements of the reply array.
fn write_results(
    out: &mut Reply,
    total: usize,
    (count, width): (usize, usize),
    write_rows: &mut dyn FnMut(&mut Reply),
) {
    if out.protocol == Protocol::Resp2 {
        out.array(1 + count * width);
        out.int(total as i64);
        write_rows(out);
        return;
    }

    out.raw(b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n");
    out.array(count);
    write_rows(out);
    out.simple("total_results");
    out.int(total as i64);
    out.raw(b"+warning\r\n*0\r\n");
}

/// The empty `values` entry that ends the map of each row in RESP3.
const NO_VALUES: &[u8] = b"+values\r\n*0\r\n";
