//! Turns a replication stream into execution units, and those into records. The stream may come
//! from a node's own log, from a snapshot in the form of commands, or from a Redis primary.

use base::resp::{Args, ProtocolError};
use persistence::replication::LogParser;
use storage::log::{LogMark, UnitBoundary};

use super::{Cause, FeedCommand, FeedPosition, FeedRecord};

/// Returns the indexes of the keys of a logged command.
pub type KeyFinder<'a> = &'a dyn Fn(Args<'_>) -> Vec<usize>;

/// A transaction, or a command outside of one.
#[derive(Debug)]
pub struct LogUnit {
    /// The offset after the unit.
    pub end: u64,
    /// The Unix time of the last clock mark, or 0 if the stream has none.
    pub time_ms: u64,
    /// All commands but MULTI, EXEC, SELECT and PING, so there may be none.
    pub commands: Vec<FeedCommand>,
}

/// Where a decoder stands between two units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecoderState {
    pub(crate) boundary: UnitBoundary,
    /// The cause of the next command.
    pub(crate) cause: Cause,
}

/// An incremental decoder. It holds the commands of a transaction until EXEC arrives.
pub struct UnitDecoder {
    parser: LogParser,
    /// The state after the last returned unit.
    state: DecoderState,
    cause: Cause,
    is_in_transaction: bool,
    commands: Vec<FeedCommand>,
    parsed_args: usize,
}

impl UnitDecoder {
    /// Starts at the unit at `offset`, where the stream has selected `db`.
    pub fn new(offset: u64, db: usize) -> UnitDecoder {
        let boundary = UnitBoundary { offset, db, time_ms: 0 };
        UnitDecoder::resume(DecoderState { boundary, cause: Cause::Client })
    }

    pub(crate) fn resume(state: DecoderState) -> UnitDecoder {
        UnitDecoder {
            parser: LogParser::new(state.boundary.offset, state.boundary.db),
            state,
            cause: state.cause,
            is_in_transaction: false,
            commands: Vec::new(),
            parsed_args: 0,
        }
    }

    pub(crate) fn state(&self) -> DecoderState {
        self.state
    }

    /// The offset after the last returned unit.
    pub fn offset(&self) -> u64 {
        self.state.boundary.offset
    }

    /// The database that is selected after the last returned unit.
    pub fn db(&self) -> usize {
        self.state.boundary.db
    }

    /// The offset after the last pushed byte.
    pub fn input_end(&self) -> u64 {
        self.parser.input_end()
    }

    /// The number of arguments that were parsed since the last call, as a measure of work.
    pub(crate) fn take_parsed_args(&mut self) -> usize {
        std::mem::take(&mut self.parsed_args)
    }

    /// Adds the next bytes of the stream, which may end anywhere.
    pub fn push(&mut self, bytes: impl AsRef<[u8]>) {
        self.parser.push(bytes.as_ref());
    }

    /// Returns the next unit, or `None` if it is incomplete. Fails if the stream is not RESP.
    pub fn next_unit(
        &mut self,
        find_keys: KeyFinder<'_>,
    ) -> Result<Option<LogUnit>, ProtocolError> {
        let mut time_ms = self.state.boundary.time_ms;
        while let Some(command) = self.parser.next_command()? {
            let args = command.args;
            let cause = std::mem::replace(&mut self.cause, Cause::Client);
            self.parsed_args += args.len();

            if command.is("PING") {
                match args.get(1).and_then(LogMark::parse) {
                    Some(LogMark::Clock(unix_ms)) => time_ms = unix_ms,
                    Some(LogMark::Expired) => self.cause = Cause::Expired,
                    Some(LogMark::Evicted) => self.cause = Cause::Evicted,
                    None => {}
                }
            } else if command.is("MULTI") || command.is("EXEC") {
                self.is_in_transaction = command.is("MULTI");
            } else if !command.is("SELECT") {
                if !self.is_in_transaction {
                    self.commands.reserve_exact(1);
                }
                self.commands.push(FeedCommand {
                    db: command.db,
                    cause,
                    args: args.iter_from(0).map(|arg| command.bytes.slice_ref(arg)).collect(),
                    key_indexes: find_keys(args),
                });
            }

            if !self.is_in_transaction {
                let end = self.parser.offset();
                let boundary = UnitBoundary { offset: end, db: self.parser.db(), time_ms };
                self.state = DecoderState { boundary, cause: self.cause };
                let commands = std::mem::take(&mut self.commands);
                return Ok(Some(LogUnit { end, time_ms, commands }));
            }
        }
        Ok(None)
    }
}

impl LogUnit {
    /// Returns the records of a unit that ends at `position`. Among the commands without keys, only
    /// flushes and SWAPDB change keys. The rest, such as PUBLISH, FUNCTION and FT.CREATE, is
    /// dropped.
    pub fn into_records(self, position: FeedPosition) -> Vec<FeedRecord> {
        let LogUnit { time_ms, commands, .. } = self;
        let change = |commands| FeedRecord::Change { position, time_ms, commands };
        let has_keys = |command: &FeedCommand| !command.key_indexes.is_empty();
        if !commands.is_empty() && commands.iter().all(has_keys) {
            return vec![change(commands)];
        }

        let mut records = Vec::new();
        for command in commands {
            let is = |name: &[u8]| command.args[0].eq_ignore_ascii_case(name);
            if is(b"FLUSHALL") {
                records.push(FeedRecord::Flush { position, time_ms, db: None });
            } else if is(b"FLUSHDB") {
                records.push(FeedRecord::Flush { position, time_ms, db: Some(command.db) });
            } else if has_keys(&command) || is(b"SWAPDB") {
                match records.last_mut() {
                    Some(FeedRecord::Change { commands, .. }) => commands.push(command),
                    _ => records.push(change(vec![command])),
                }
            }
        }
        records
    }
}
