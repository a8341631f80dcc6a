//! Splits a replication stream into commands, for readers that inspect it without executing it:
//! slot migrations and the change feed.

use base::numbers::parse_i64;
use base::resp::request::{Parser, RequestBatch, RequestLimits, RequestSender};
use base::resp::{Args, ProtocolError};
use bytes::{Bytes, BytesMut};

pub(super) const LIMITS: RequestLimits =
    RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true, sender: RequestSender::Primary };

/// After a command of this size, the parser moves to a new buffer, so that the old one is freed.
const LARGE_COMMAND_BYTES: usize = 1024 * 1024;

/// An incremental parser that tracks the offset and the selected database.
#[derive(Default)]
pub struct LogParser {
    /// The bytes after the last complete command.
    input: BytesMut,
    /// The last complete command, to which `batch` refers.
    command: Bytes,
    parser: Parser,
    batch: RequestBatch,
    /// The offset of the first byte of `input`.
    offset: u64,
    db: usize,
}

/// A command of the stream.
pub struct LoggedCommand<'a> {
    pub args: Args<'a>,
    /// The encoded command, of which the arguments are slices.
    pub bytes: &'a Bytes,
    /// The database that is selected after the command.
    pub db: usize,
}

impl LoggedCommand<'_> {
    pub fn is(&self, name: &str) -> bool {
        self.args.at(0).eq_ignore_ascii_case(name.as_bytes())
    }
}

impl LogParser {
    /// Starts at the command at `offset`, where the stream has selected `db`.
    pub fn new(offset: u64, db: usize) -> LogParser {
        LogParser { offset, db, ..LogParser::default() }
    }

    /// The offset after the last returned command.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The offset after the last pushed byte.
    pub fn input_end(&self) -> u64 {
        self.offset + self.input.len() as u64
    }

    pub fn db(&self) -> usize {
        self.db
    }

    /// Adds the next bytes of the stream, which may end anywhere.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next command, including SELECT, or `None` if it is incomplete.
    pub fn next_command(&mut self) -> Result<Option<LoggedCommand<'_>>, ProtocolError> {
        loop {
            let progress = self.parser.parse(&self.input, &LIMITS, &mut self.batch, 1)?;
            self.offset += progress.consumed as u64;
            if !self.batch.is_empty() {
                self.command = self.input.split_to(progress.consumed).freeze();
                break;
            }

            // Without a second owner, the buffer can grow in place.
            self.command = Bytes::new();
            drop(self.input.split_to(progress.consumed));
            if progress.starved {
                return Ok(None);
            }
        }
        if self.command.len() >= LARGE_COMMAND_BYTES.max(self.input.len()) {
            self.input = BytesMut::from(&self.input[..]);
        }

        let args = self.batch.args(0, &self.command);
        if args.at(0).eq_ignore_ascii_case(b"SELECT") {
            self.db = args.get(1).and_then(parse_i64).unwrap_or(0) as usize;
        }
        Ok(Some(LoggedCommand { args, bytes: &self.command, db: self.db }))
    }
}
