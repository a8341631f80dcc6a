//! Runs compiled scripts and functions.

use base::resp::{Args, Protocol, Reply};

use super::Engine;
use super::host::{self, Host, with_host};
use super::raise::{COUNTED, NO_MEMORY, Raised, RaisedKind};
use super::stack::interpreter::Callee;
use super::stack::{Results, StackValue, Walk};
use super::to_reply::{ReturnedError, write_reply};

/// The result of a script: the errors in its reply, or the error that ended it. After a failure,
/// the reply may be incomplete and must be dropped.
pub type Finished = Result<Vec<ReturnedError>, ScriptFailure>;

/// An error that ended a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptFailure {
    /// The error message, starting with the error code.
    pub line: Vec<u8>,
    /// The chunk name and line number of the innermost function.
    pub place: Option<(Vec<u8>, i64)>,
    /// Whether INFO errorstats has already counted the error.
    pub counted: bool,
}

impl From<Raised> for ScriptFailure {
    fn from(raised: Raised) -> ScriptFailure {
        let (line, counted) = match *raised.0 {
            RaisedKind::Table { line, counted } => (line, counted),
            RaisedKind::Text(message) => (format!("ERR {message}").into_bytes(), false),
            RaisedKind::WithPosition(message) | RaisedKind::Argument { message, .. } => {
                (format!("ERR {message}").into_bytes(), false)
            }
        };
        ScriptFailure { line, place: None, counted }
    }
}

impl ScriptFailure {
    /// The failure of a script that has reached the memory limit.
    pub fn no_memory() -> ScriptFailure {
        Raised::text(NO_MEMORY).into()
    }

    /// Converts a value that a script has raised.
    pub(super) fn of_value(walk: &mut Walk<'_>, raised: StackValue<'_>) -> ScriptFailure {
        /// How many times a message is copied on its way to the client.
        const COPIES: usize = 4;
        /// Messages shorter than this are exempt from the memory limit.
        const SHORT_BYTES: usize = 1024;

        let line = |walk: &Walk<'_>, code: &[u8], message: &[u8]| {
            let fits = message.len() < SHORT_BYTES || walk.admit(COPIES * message.len()).is_ok();
            if fits { [code, message].concat() } else { ScriptFailure::no_memory().line }
        };

        let StackValue::Table(table) = raised else {
            let line = line(walk, b"ERR ", &raised.describe());
            return ScriptFailure { line, place: None, counted: false };
        };

        let message =
            table.field(walk, "err", |walk, item| Some(line(walk, b"", &item.to_bytes()?)));
        let counted = table.field(walk, COUNTED, |_, item| item.is_true()).unwrap_or(false);
        let line = message.ok().flatten().unwrap_or_else(|| b"ERR unknown error".to_vec());
        ScriptFailure { line, place: None, counted }
    }

    /// The error message for clients, including the position in the script.
    pub fn describe(&self, name: &[u8]) -> Vec<u8> {
        let Some((source, line)) = &self.place else { return self.line.clone() };
        let number = line.to_string();
        let parts: [&[u8]; 7] =
            [&self.line, b" script: ", name, b", on ", source, b":", number.as_bytes()];
        let mut text = parts.concat();
        text.push(b'.');
        text
    }
}

/// The keys and the other arguments of a script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptArgs<'a> {
    pub args: Args<'a>,
    /// The index of the first key.
    pub first: usize,
    /// The number of keys.
    pub keys: usize,
}

impl ScriptArgs<'_> {
    /// Pushes a table with the keys, and a table with the other arguments.
    pub(super) fn push_tables(&self, results: &mut Results<'_>) {
        let keys_end = self.first + self.keys;
        for range in [self.first..keys_end, keys_end..self.args.len()] {
            results.table(range.len(), 0);
            for (index, arg_index) in range.enumerate() {
                results.text(self.args.at(arg_index));
                results.put_item(index + 1);
            }
        }
    }
}

impl Engine {
    /// Runs a script of EVAL, and writes its result to `reply`.
    pub fn run(
        &self,
        script: usize,
        args: ScriptArgs<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Finished {
        self.mark_used(script);
        self.call(Callee::Script(script, args), host, reply)
    }

    /// Runs a script or a function. It can be killed until its reply is complete.
    pub(super) fn call(
        &self,
        callee: Callee<'_>,
        host: &mut dyn Host,
        reply: &mut Reply,
    ) -> Finished {
        self.settings.reset();
        host::with_scoped_host(host, || {
            self.interpreter.call(callee, |walk, result| {
                let selected = with_host(|host| host.protocol()).unwrap_or(Protocol::Resp2);
                write_reply(reply, walk, result, selected)
            })
        })
    }
}
