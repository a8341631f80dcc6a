//! JSON documents and their paths. This folder knows no keys and no commands.
//!
//! A small value is one packed string of bytes. A big array or object is a tree, which clones
//! share. Readers see no difference, because a [`Node`] stands for both.
//!
//! - `values`: owned and borrowed values. `number`: integers and floats.
//! - `packed`: the format of small values.
//! - `tree`: big containers. `names` finds the members of a big object.
//! - `builder`: makes a container from its entries, and chooses its encoding.
//! - `text`: reads and writes JSON text.
//! - `path/`: parses paths, and finds their values and places.
//! - `edit`: changes a document at many places in one pass. `merge` plans the edits of a patch.
//!
//! Invariants:
//!
//! - Containers nest at most [`DEPTH_MAX`] deep, so functions may recurse over a document.
//! - Strings and names are UTF-8, and numbers are finite.
//! - The names in an object differ. Members keep their order, and a new member comes last.

mod builder;
mod edit;
mod merge;
mod names;
mod number;
mod packed;
mod path;
#[cfg(test)]
mod tests;
mod text;
mod tree;
mod values;

use std::fmt;

pub use edit::{Change, Edits, Place};
pub use merge::Patch;
pub use number::{Number, Precision};
pub use path::Path;
pub use text::{Layout, Printer, write_string};
pub use values::{Container, Document, Node, View};

/// This is also the limit of `serde_json`.
pub const DEPTH_MAX: usize = 127;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A text is not JSON, for this reason.
    Text(String),
    /// A path is wrong at the byte `at`.
    Path {
        at: usize,
        reason: &'static str,
    },
    TooDeep,
    /// The work or the result is out of proportion to the document.
    TooCostly,
    OutOfRange(Precision),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Text(reason) => f.write_str(reason),
            Error::Path { at, reason } => write!(f, "invalid JSON path at offset {at}: {reason}"),
            Error::TooDeep => f.write_str("recursion limit exceeded"),
            Error::TooCostly => f.write_str("the path needs too much work or memory"),
            Error::OutOfRange(precision) => write!(f, "value out of range for {precision:?}"),
        }
    }
}

impl From<Error> for base::resp::Error {
    fn from(error: Error) -> Self {
        Self::err(error)
    }
}
