//! The query language, in the dialects 1 to 4. The dialects from 2 on have the same syntax.
//!
//! A [`Query`] depends on the definition of its index, but not on the documents. Its parameters are
//! filled in, its fields have the right kinds, and its depth is bounded, so functions may recurse.
//!
//! - `options`: the arguments beside the text of the query.
//! - `scanner`: the smallest parts of the text.
//! - `parser`: operators and words. `filters`: tags, numbers and places.
//!   `attributes`: vector clauses, and all that follows `=>`.
//! - `pattern`: wildcards and fuzzy words.
//! - `explain`: the text of FT.EXPLAIN.

mod attributes;
mod explain;
mod filters;
mod options;
mod parser;
mod pattern;
mod scanner;
#[cfg(test)]
pub mod tests;

use std::ops::Bound;
use std::sync::Arc;

pub use options::{Options, Scorer};
pub use pattern::Pattern;
use storage::data::geohash::Point;

use crate::schema::Language;

#[derive(Clone, Debug, Default)]
pub struct Query {
    /// The condition on documents. With KNN, it is the filter.
    pub root: Node,
    pub words: Vec<Word>,
    /// The patterns on TEXT fields.
    pub patterns: Vec<(Pattern, Scope)>,
    pub ranges: Vec<VectorRange>,
    pub knn: Option<Knn>,
    pub scorer: Scorer,
    pub language: Language,
}

#[derive(Clone, Debug, Default)]
pub enum Node {
    All,
    #[default]
    Nothing,
    /// A position in [`Query::words`].
    Word(usize),
    /// A position in [`Query::patterns`].
    Pattern(usize),
    /// A position in [`Query::ranges`].
    VectorRange(usize),
    /// A condition on the field at this position.
    Field(usize, Box<Filter>),
    And(Vec<Node>, Nearness),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches each document. The operand only adds to the score.
    Optional(Box<Node>),
    Weighted(Box<Node>, f64),
}

/// One value of a field must meet the condition.
#[derive(Clone, Debug)]
pub enum Filter {
    /// `exact` is sorted.
    Tags {
        exact: Vec<Vec<u8>>,
        patterns: Vec<Pattern>,
    },
    Numbers(Interval),
    Area(Circle),
    /// The document lacks the field.
    Missing,
}

#[derive(Clone, Copy, Debug)]
pub struct Circle {
    pub center: Point,
    pub radius_m: f64,
}

impl Circle {
    pub fn contains(&self, geohash: u64) -> bool {
        self.center.distance_m(Point::of_score(geohash as f64)) <= self.radius_m
    }
}

pub type Interval = (Bound<f64>, Bound<f64>);

/// A condition on the positions of the words in an intersection. The default always holds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Nearness {
    /// The most other words between the first operand and the last.
    pub slop: Option<u32>,
    pub in_order: bool,
}

#[derive(Clone, Debug)]
pub struct Word {
    pub term: Vec<u8>,
    /// `None` if other forms of the word do not match.
    pub stem: Option<Vec<u8>>,
    pub scope: Scope,
}

/// The TEXT fields in which a word is sought.
#[derive(Clone, Debug)]
pub enum Scope {
    All,
    /// Sorted positions of fields.
    Only(Arc<[usize]>),
}

impl Scope {
    fn of(mut fields: Vec<usize>) -> Scope {
        fields.sort_unstable();
        fields.dedup();
        Scope::Only(fields.into())
    }

    pub fn contains(&self, field: usize) -> bool {
        match self {
            Scope::All => true,
            Scope::Only(fields) => fields.binary_search(&field).is_ok(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Knn {
    pub field: usize,
    /// A client chooses this number freely, and also `ef_runtime`.
    pub k: usize,
    /// Has the length that the field needs.
    pub blob: Arc<[u8]>,
    /// The name of the distance in results. The default is `__FIELD_score`.
    pub name: Vec<u8>,
    pub ef_runtime: Option<usize>,
    pub policy: Option<Policy>,
}

/// HYBRID_POLICY: how KNN applies its filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// ADHOC_BF: measure the distance of each document that passes the filter.
    Exact,
    /// BATCHES: walk the graph.
    Batches,
}

#[derive(Clone, Debug)]
pub struct VectorRange {
    pub field: usize,
    pub radius: f64,
    /// Has the length that the field needs.
    pub blob: Arc<[u8]>,
    pub epsilon: Option<f64>,
    /// The name of the distance in results.
    pub name: Option<Vec<u8>>,
}
