//! Runs compiled scripts and functions.

use mlua::{Either, Function, IntoLua, IntoLuaMulti, LuaString, Value, Variadic};

use super::Engine;
use super::host::{self, Host};
use super::raise::COUNTED;
use crate::base::limits::SCRIPT_ARGS_ON_STACK;
use crate::resp::Args;

/// The result of a script.
#[derive(Debug)]
pub enum Finished {
    /// The script returned this value.
    Returned(Value),
    /// An error ended the script.
    Failed(Failure),
}

/// An error that ended a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The error message, starting with the error code.
    pub line: Vec<u8>,
    /// The chunk and the line number of the innermost function.
    pub place: Option<(Vec<u8>, i64)>,
    /// Whether INFO errorstats has already counted the error.
    pub counted: bool,
}

impl Failure {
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
pub struct Given<'a> {
    /// The whole request.
    pub args: Args<'a>,
    /// The index of the first key.
    pub first: usize,
    /// The number of keys.
    pub keys: usize,
}

impl<'a> Given<'a> {
    fn all(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.iter_from(self.first)
    }

    fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.all().take(self.keys)
    }

    fn others(&self) -> impl Iterator<Item = &'a [u8]> {
        self.args.iter_from(self.first + self.keys)
    }
}

impl Engine {
    /// Runs a script of EVAL.
    pub fn run(&self, script: usize, given: Given<'_>, host: &mut dyn Host) -> Finished {
        self.note_use(script);
        host::lend(host, || {
            if given.all().len() <= SCRIPT_ARGS_ON_STACK {
                let all = given.all();
                let count = all.len();
                let pushed: Variadic<_> = all.map(text).collect();
                return self.finish(&self.entries.run, (script, given.keys, count, pushed));
            }
            match self.tables(given) {
                Ok(tables) => self.finish(&self.entries.run_with_tables, (script, tables)),
                Err(error) => Finished::Failed(failure_of(&error)),
            }
        })
    }

    /// Calls a function of a library.
    pub(super) fn call(&self, callback: u32, given: Given<'_>, host: &mut dyn Host) -> Finished {
        host::lend(host, || match self.tables(given) {
            Ok(tables) => self.finish(&self.entries.call, (callback, tables)),
            Err(error) => Finished::Failed(failure_of(&error)),
        })
    }

    fn tables(&self, given: Given<'_>) -> mlua::Result<Variadic<mlua::Table>> {
        let keys = self.lua.create_sequence_from(given.keys().map(LuaString::wrap))?;
        let others = self.lua.create_sequence_from(given.others().map(LuaString::wrap))?;
        Ok([keys, others].into_iter().collect())
    }

    fn finish(&self, entry: &Function, args: impl IntoLuaMulti) -> Finished {
        let ran = entry.call::<(bool, Value)>(args);
        self.watch.renew();
        match ran {
            Ok((true, value)) => Finished::Returned(value),
            Ok((false, raised)) => Finished::Failed(failure(raised)),
            Err(error) => Finished::Failed(failure_of(&error)),
        }
    }
}

/// Prepares a string for Lua. A `str` is converted faster than bytes.
fn text(bytes: &[u8]) -> Either<&str, impl IntoLua> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Either::Left(text),
        Err(_) => Either::Right(LuaString::wrap(bytes)),
    }
}

/// Reads the table that `raise::handle` has created.
pub(super) fn failure(raised: Value) -> Failure {
    let Value::Table(table) = raised else {
        let words = raised.to_string().unwrap_or_default();
        return Failure { line: format!("ERR {words}").into_bytes(), place: None, counted: false };
    };
    let text = |name: &str| match table.get(name) {
        Ok(Value::String(text)) => Some(text.as_bytes().to_vec()),
        Ok(Value::Integer(n)) => Some(n.to_string().into_bytes()),
        _ => None,
    };
    let line_number = match table.get("line") {
        Ok(Value::Integer(n)) => Some(n),
        _ => None,
    };
    Failure {
        line: text("err").unwrap_or_else(|| b"ERR unknown error".to_vec()),
        place: text("source").zip(line_number),
        counted: matches!(table.get(COUNTED), Ok(Value::Boolean(true))),
    }
}

/// The failure of a script that could not start because there was not enough memory or stack.
fn failure_of(error: &mlua::Error) -> Failure {
    Failure { line: format!("ERR {error}").into_bytes(), place: None, counted: false }
}
