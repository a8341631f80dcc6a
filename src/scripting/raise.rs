//! Errors that library functions raise in scripts. The `redis.*` functions raise a table with an
//! `err` field, while all other functions raise a string. `stack` converts these errors to Lua
//! values.

use base::numbers;

/// This field of an error table marks the error as already counted in INFO errorstats.
pub(super) const COUNTED: &str = "ignore_error_stats_update";

/// The error of a script that has reached the memory limit. Lua uses the same words.
pub const NO_MEMORY: &str = "not enough memory";

/// An error of a library function. Boxing keeps the type small, because recursive functions return
/// it through every level of a nested table.
#[derive(Clone, Debug)]
pub(super) struct Raised(pub Box<RaisedKind>);

/// The Lua value that scripts get for an error.
#[derive(Clone, Debug)]
pub(super) enum RaisedKind {
    /// A table with the error message in its field `err`.
    Table {
        /// The message, starting with the error code.
        line: Vec<u8>,
        /// Whether INFO errorstats has already counted the error.
        counted: bool,
    },
    /// A string without the position in the script.
    Text(&'static str),
    /// A string that starts with the position in the script (Lua: luaL_error).
    WithPosition(String),
    /// An invalid argument (Lua: luaL_argerror).
    Argument {
        /// The index of the argument, counted from 1.
        index: usize,
        message: String,
    },
}

impl Raised {
    /// Creates an error for a `redis.*` function (Redis: luaPushError).
    pub fn redis(message: &str) -> Raised {
        Raised::table(error_line(message.as_bytes()), false)
    }

    pub fn table(line: Vec<u8>, counted: bool) -> Raised {
        Raised(Box::new(RaisedKind::Table { line, counted }))
    }

    pub fn text(message: &'static str) -> Raised {
        Raised(Box::new(RaisedKind::Text(message)))
    }

    pub fn argument(index: usize, message: impl Into<String>) -> Raised {
        Raised(Box::new(RaisedKind::Argument { index, message: message.into() }))
    }

    pub fn library(message: impl Into<String>) -> Raised {
        Raised(Box::new(RaisedKind::WithPosition(message.into())))
    }
}

/// Builds the text of an error reply. `-CODE message` becomes `CODE message`. All other texts get
/// the code ERR.
pub(super) fn error_line(message: &[u8]) -> Vec<u8> {
    let line = match message.strip_prefix(b"-") {
        Some(coded) if coded.contains(&b' ') => coded.to_vec(),
        Some(bare) => [b"ERR ", bare].concat(),
        None => [b"ERR ", message].concat(),
    };
    let end = line.iter().rposition(|b| !matches!(b, b'\r' | b'\n')).map_or(0, |last| last + 1);
    line[..end].to_vec()
}

/// A number in the format of Lua's `tostring`.
pub(super) fn lua_number(value: f64) -> Vec<u8> {
    let mut text = Vec::new();
    numbers::write_general_to(&mut text, value, 14);
    text
}
