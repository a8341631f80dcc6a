//! The definition of an index: which keys it covers, and how it reads their fields.
//!
//! Fields are only added, at the end. So a position in [`Definition::fields`] names a field for the
//! whole life of the index.
//!
//! - `parse`: the arguments of FT.CREATE and FT.ALTER.
//! - `arguments`: readers of arguments that queries need, too.
//! - `info`: the parts of FT.INFO that repeat the definition.
//! - `text`: words, letter case, stop words, stems and synonyms.

pub mod arguments;
mod info;
mod parse;
#[cfg(test)]
pub mod tests;
pub mod text;

pub use text::{Language, StopWords, Synonyms};

use crate::vectors::Spec;

pub const FIELDS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    #[default]
    Hash,
    Json,
}

/// All that FT.CREATE says after the name of the index, and all later additions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definition {
    pub key_type: KeyType,
    /// An index on all keys has one empty prefix.
    pub prefixes: Vec<Vec<u8>>,
    /// The text of an expression, which has not been checked.
    pub filter: Option<Vec<u8>>,
    pub language: Language,
    pub language_field: Option<Vec<u8>>,
    /// The score of a document that has none of its own, from 0 to 1.
    pub score: f64,
    pub score_field: Option<Vec<u8>>,
    pub payload_field: Option<Vec<u8>>,
    pub flags: IndexFlags,
    pub stop_words: StopWords,
    pub synonyms: Synonyms,
    pub fields: Vec<Field>,
}

bitflags::bitflags! {
    /// The names are the keywords of FT.CREATE. None of them changes what the index stores.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct IndexFlags: u8 {
        const NOFREQS = 1;
        const NOFIELDS = 1 << 1;
        const NOOFFSETS = 1 << 2;
        const NOHL = 1 << 3;
        const MAXTEXTFIELDS = 1 << 4;
        const SKIPINITIALSCAN = 1 << 5;
        const INDEXALL = 1 << 6;
    }

    /// The names are the keywords of FT.CREATE, in the order of FT.INFO.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct FieldFlags: u8 {
        const CASESENSITIVE = 1;
        const SORTABLE = 1 << 1;
        const UNF = 1 << 2;
        const NOSTEM = 1 << 3;
        const NOINDEX = 1 << 4;
        const WITHSUFFIXTRIE = 1 << 5;
        const INDEXEMPTY = 1 << 6;
        const INDEXMISSING = 1 << 7;
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The field of a hash, or a JSON path that has not been checked.
    pub identifier: Vec<u8>,
    /// The name in queries. Without `AS`, it equals the identifier.
    pub name: Vec<u8>,
    pub kind: Kind,
    pub flags: FieldFlags,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(Spec),
}

impl Kind {
    pub fn keyword(&self) -> &'static str {
        match self {
            Kind::Text { .. } => "TEXT",
            Kind::Tag { .. } => "TAG",
            Kind::Numeric => "NUMERIC",
            Kind::Geo => "GEO",
            Kind::Vector(_) => "VECTOR",
        }
    }
}

impl Definition {
    /// Returns the position of the field that has this name in queries.
    pub fn field_named(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}
