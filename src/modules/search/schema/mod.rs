//! The definition of an index: which keys it covers, and how it interprets their fields.
//!
//! Fields can only be appended, never removed or reordered. A position in
//! [`IndexDefinition::fields`] therefore identifies a field for the lifetime of the index.
//!
//! | file | contents |
//! |---|---|
//! | `parse.rs` | parsing FT.CREATE and FT.ALTER |
//! | `arguments.rs` | argument helpers, which queries use too |
//! | `info.rs` | the parts of FT.INFO that describe the definition |
//! | `text.rs` | terms, stop words, stemming and synonyms |
//! | `tokenizer.rs` | word boundaries, bigrams and Unicode normalization |
//! | `phonetic.rs` | the codes of words that sound alike |

pub mod arguments;
mod info;
mod parse;
pub mod phonetic;
#[cfg(test)]
pub mod tests;
pub mod text;
mod tokenizer;

use std::sync::Arc;

pub use text::{Language, StopWords, Synonyms};

use crate::shapes::Space;
use crate::vectors::VectorSpec;

pub const FIELDS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    #[default]
    Hash,
    Json,
}

/// The arguments of FT.CREATE, together with all later changes by FT.ALTER and FT.SYNUPDATE.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexDefinition {
    pub key_type: KeyType,
    /// An index on all keys has one empty prefix.
    pub prefixes: Vec<Vec<u8>>,
    /// The source of the FILTER expression. It is validated later, when the layout is built.
    pub filter: Option<Vec<u8>>,
    pub language: Language,
    pub language_field: Option<Vec<u8>>,
    /// The default score of a document, from 0 to 1.
    pub score: f64,
    pub score_field: Option<Vec<u8>>,
    pub payload_field: Option<Vec<u8>>,
    pub flags: IndexFlags,
    pub stop_words: StopWords,
    pub synonyms: Arc<Synonyms>,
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
    /// The name of a hash field, or a JSON path that has not been validated yet.
    pub identifier: Vec<u8>,
    /// The name in queries. Without `AS`, it equals the identifier.
    pub name: Vec<u8>,
    pub kind: FieldType,
    pub flags: FieldFlags,
}

#[derive(Clone, Debug, PartialEq)]
pub enum FieldType {
    /// `phonetic` is the name of the PHONETIC matcher.
    Text {
        weight: f64,
        phonetic: Option<&'static str>,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    GeoShape(Space),
    Vector(VectorSpec),
}

impl FieldType {
    pub fn is_phonetic(&self) -> bool {
        matches!(self, FieldType::Text { phonetic: Some(_), .. })
    }

    pub fn keyword(&self) -> &'static str {
        match self {
            FieldType::Text { .. } => "TEXT",
            FieldType::Tag { .. } => "TAG",
            FieldType::Numeric => "NUMERIC",
            FieldType::Geo => "GEO",
            FieldType::GeoShape(_) => "GEOSHAPE",
            FieldType::Vector(_) => "VECTOR",
        }
    }
}

impl IndexDefinition {
    /// Returns the cost of [`Self::field_named`] in work units.
    pub fn lookup_units(&self) -> usize {
        1 + self.fields.len() / 4
    }

    /// Returns the position of the field that has this name in queries.
    pub fn field_named(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}
