//! The commands that read an index, as work in steps.
//!
//! In a sharded database, the node with the client is the *entry*. It sends the request to all
//! shards, and each replies with its *part*. The entry then runs the same request on these parts.
//!
//! | file | job |
//! |---|---|
//! | `selection.rs` | which documents match |
//! | `ranking.rs`, `best.rs` | how many match, and which are the best |
//! | `search.rs`, `rows.rs` | FT.SEARCH, and the form of its results |
//! | `aggregation.rs` | FT.AGGREGATE and FT.CURSOR READ: passes the matches through the steps |
//! | `tally.rs` | sums over all shards, for `info.rs` and `terms.rs` |

pub mod aggregation;
mod best;
pub mod info;
mod ranking;
mod rows;
pub mod search;
mod selection;
mod tally;
pub mod terms;

use std::collections::VecDeque;
use std::sync::Arc;

use base::resp::{Cursor, Error, Protocol, Reply};
use bytes::{Buf, Bytes};
pub use node::module::scatter_gather::damaged_part;
use storage::keyspace::Keyspace;

use super::catalog::Catalog;
use super::index::{Index, Serial, Source};
use super::query::Options;
use super::schema::arguments::{count, error, shown};
use super::value::Value;
use super::work::Allowance;
use super::{DocId, DocSet, Indexes, Queries};

/// Parses the arguments after the name of the index.
pub type Begin = fn(Cursor<'_>, Setup<'_>) -> Result<Box<dyn Task>, Error>;

pub trait Task: Send {
    /// Works until the allowance is spent. Returns true if [`Task::reply`] must follow, before any
    /// key changes.
    fn advance(&mut self, view: View<'_>, allowance: &mut Allowance) -> Result<bool, Error>;

    /// Writes the reply. That of a shard is one string with its part.
    fn reply(&mut self, view: View<'_>, out: &mut Reply);

    /// An estimate that takes no time.
    fn heap_bytes(&self) -> usize;

    /// The option TIMEOUT. 0 means no limit.
    fn timeout_ms(&self) -> Option<u64> {
        None
    }

    /// Whether the task needs an index that has seen all keys.
    fn awaits_scan(&self) -> bool {
        true
    }

    /// The option WITHCURSOR. The task then goes on after its reply.
    fn cursor(&mut self) -> Option<&mut Batches> {
        None
    }
}

/// The state of a cursor.
pub struct Batches {
    /// 0 before the first reply.
    pub id: u64,
    pub rows_max: usize,
    pub idle_ms_max: u64,
    /// The protocol of the client that reads the next batch.
    pub protocol: Protocol,
    pub has_ended: bool,
}

/// What a task gets at its beginning.
pub struct Setup<'a> {
    pub index: &'a Index,
    pub catalog: &'a Catalog,
    pub queries: &'a Queries,
    pub role: Role,
    pub protocol: Protocol,
    pub default_dialect: u8,
    /// `search-max-search-results`.
    pub results_max: usize,
    pub seed: u64,
}

/// What this node does for a request.
pub enum Role {
    /// It has all keys of the database.
    Alone,
    Shard,
    Entry(Parts),
}

/// The unread bytes of all parts.
pub struct Parts(pub VecDeque<Bytes>);

impl Parts {
    /// Reads the next item. Returns `None` at the end of the last part.
    fn next<T>(
        &mut self,
        decode: impl FnOnce(&mut &[u8]) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        while self.0.front().is_some_and(Bytes::is_empty) {
            self.0.pop_front();
        }
        let Some(part) = self.0.front_mut() else { return Ok(None) };
        let mut rest = &part[..];
        let item = decode(&mut rest).ok_or_else(damaged_part)?;
        part.advance(part.len() - rest.len());
        Ok(Some(item))
    }

    fn heap_bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

fn decode_number(input: &mut &[u8]) -> Option<f64> {
    if let Value::Number(number) = Value::decode(input)? { Some(number) } else { None }
}

fn decode_text(input: &mut &[u8]) -> Option<Arc<[u8]>> {
    if let Value::Text(text) = Value::decode(input)? { Some(text) } else { None }
}

/// An index that agrees with the keys, during one step.
#[derive(Clone, Copy)]
pub struct View<'a> {
    indexes: &'a Indexes,
    index: &'a Index,
    keyspace: &'a Keyspace,
    /// The documents that have changed since the last step.
    changed: &'a DocSet,
}

impl<'a> View<'a> {
    pub fn new(
        indexes: &'a Indexes,
        serial: Serial,
        keyspace: &'a Keyspace,
        changed: &'a DocSet,
    ) -> Self {
        View {
            indexes,
            index: indexes.get(serial).expect("the job fits its index"),
            keyspace,
            changed,
        }
    }

    fn is_sharded(self) -> bool {
        self.keyspace.slot_of_db(self.index.name.db).is_none()
    }

    fn key(self, id: DocId) -> &'a Arc<[u8]> {
        &self.index.documents.get(id).expect("a task judges each changed document again").key
    }

    fn source(self, id: DocId) -> Source<'a> {
        self.index.source(id, self.keyspace).expect("the index has followed the journal")
    }
}

/// The options that FT.SEARCH and FT.AGGREGATE share.
#[derive(Default)]
struct CommonOptions {
    query: Options,
    timeout_ms: Option<u64>,
}

impl CommonOptions {
    fn new(setup: &Setup<'_>) -> Self {
        let mut options = CommonOptions::default();
        options.query.dialect = setup.default_dialect;
        options
    }

    /// Takes the next option. Fails if it is unknown.
    fn parse_next(&mut self, args: &mut Cursor<'_>) -> Result<(), Error> {
        // These words ask for what this server always does. The last three are Valkey's.
        const IMPLIED: [&str; 5] =
            ["WITHCOUNT", "WITHOUTCOUNT", "ALLSHARDS", "SOMESHARDS", "CONSISTENT"];
        if args.take_word("TIMEOUT") {
            self.timeout_ms = Some(count(args, "TIMEOUT")? as u64);
        } else if !self.query.parse_option(args)? && !IMPLIED.iter().any(|it| args.take_word(it)) {
            let (word, at) = (shown(args.peek().unwrap_or_default()), Cursor::position(args) - 2);
            return Err(error(format_args!(
                "Unknown argument `{word}` at position {at} for <main>"
            )));
        }
        Ok(())
    }
}

/// Writes the frame around `count` rows. In RESP2, each row has `width` elements.
fn write_results(
    out: &mut Reply,
    total: usize,
    (count, width): (usize, usize),
    write_rows: &mut dyn FnMut(&mut Reply),
) {
    if out.protocol == Protocol::Resp2 {
        out.array(1 + count * width);
        out.int(total as i64);
        return write_rows(out);
    }
    out.raw(b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n");
    out.array(count);
    write_rows(out);
    out.simple("total_results");
    out.int(total as i64);
    out.raw(b"+warning\r\n*0\r\n");
}

/// The last entry in the map of a row in RESP3.
const NO_VALUES: &[u8] = b"+values\r\n*0\r\n";
