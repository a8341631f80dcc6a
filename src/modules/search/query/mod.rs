//! The query language, in dialects 1 to 4. Dialects 2 to 4 have the same syntax.
//!
//! A [`Query`] depends on the definition of its index, but not on the documents. After parsing, its
//! parameters are substituted, its fields are known to have the right types, and its depth is
//! bounded, so it is safe to traverse recursively.
//!
//! | file | contents |
//! |---|---|
//! | `options.rs` | the command arguments that affect the query |
//! | `scanner.rs` | tokens and parameters |
//! | `parser.rs` | operators |
//! | `words.rs` | words, phrases and patterns |
//! | `filters.rs` | TAG, NUMERIC, GEO and GEOSHAPE conditions |
//! | `attributes.rs` | vector clauses, and everything that follows `=>` |
//! | `pattern.rs` | wildcards and fuzzy matching |
//! | `explain.rs` | the output of FT.EXPLAIN |

mod attributes;
mod explain;
mod filters;
mod options;
mod parser;
mod pattern;
mod scanner;
#[cfg(test)]
pub mod tests;
mod words;

use std::ops::Bound;
use std::sync::Arc;

pub use attributes::check_query_vector;
pub use options::{QueryOptions, Scorer};
pub use pattern::Pattern;
use storage::data::geohash::Point;

use crate::schema::{Language, phonetic};
use crate::shapes::ShapeClause;

#[derive(Clone, Debug, Default)]
pub struct Query {
    /// The condition that documents must satisfy. In a KNN query, this is the pre-filter.
    pub root: QueryNode,
    pub words: Vec<Word>,
    /// The patterns on TEXT fields.
    pub patterns: Vec<(Pattern, FieldScope)>,
    pub ranges: Vec<VectorRange>,
    pub shapes: Vec<Arc<ShapeClause>>,
    pub knn: Option<Knn>,
    pub scorer: Scorer,
    pub language: Language,
}

#[derive(Clone, Debug, Default)]
pub enum QueryNode {
    All,
    #[default]
    Nothing,
    /// A position in [`Query::words`].
    Word(usize),
    /// A position in [`Query::patterns`].
    Pattern(usize),
    /// A position in [`Query::ranges`].
    VectorRange(usize),
    /// A position in [`Query::shapes`].
    Shape(usize),
    /// A condition on the field at this position.
    Field(usize, Box<FieldFilter>),
    And(Vec<QueryNode>, Proximity),
    Or(Vec<QueryNode>),
    Not(Box<QueryNode>),
    /// Matches every document. The operand only contributes to the score.
    Optional(Box<QueryNode>),
    Weighted(Box<QueryNode>, f64),
}

impl QueryNode {
    /// Returns the node without the weights that are applied to it.
    pub fn unweighted(&self) -> &QueryNode {
        let mut node = self;
        while let QueryNode::Weighted(operand, _) = node {
            node = operand;
        }
        node
    }

    /// Returns the number of nodes in this subtree, counting each pattern for tags as one.
    pub fn size(&self) -> usize {
        1 + match self {
            QueryNode::And(operands, _) | QueryNode::Or(operands) => {
                operands.iter().map(QueryNode::size).sum()
            }
            QueryNode::Not(operand)
            | QueryNode::Optional(operand)
            | QueryNode::Weighted(operand, _) => operand.size(),
            QueryNode::Field(_, filter) => match &**filter {
                FieldFilter::Tags { patterns, .. } => patterns.len(),
                _ => 0,
            },
            _ => 0,
        }
    }
}

/// A condition on one field. If the field has several values, it is enough that one satisfies it.
#[derive(Clone, Debug)]
pub enum FieldFilter {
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

/// A condition on the word positions in an intersection. The default imposes no restriction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Proximity {
    /// The maximum number of other words between the first and the last operand.
    pub slop: Option<u32>,
    pub in_order: bool,
}

#[derive(Clone, Debug)]
pub struct Word {
    pub term: Vec<u8>,
    /// `None` if only the exact term matches, and not its other inflected forms.
    pub stem: Option<Vec<u8>>,
    pub scope: FieldScope,
}

impl Word {
    /// Returns true if both `term` and `stem` are a phonetic code. No document has such a term, so
    /// the word only matches its forms in [`Language::PHONETIC`]. Its scope has only PHONETIC
    /// fields.
    pub fn is_phonetic(&self) -> bool {
        self.term.starts_with(phonetic::CODE_PREFIX)
    }
}

/// The TEXT fields in which a word or a pattern is searched for.
#[derive(Clone, Debug)]
pub enum FieldScope {
    All,
    /// Sorted positions of fields.
    Only(Arc<[usize]>),
}

impl FieldScope {
    fn of(mut fields: Vec<usize>) -> FieldScope {
        fields.sort_unstable();
        fields.dedup();
        FieldScope::Only(fields.into())
    }

    pub fn contains(&self, field: usize) -> bool {
        match self {
            FieldScope::All => true,
            FieldScope::Only(fields) => fields.binary_search(&field).is_ok(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Knn {
    pub field: usize,
    /// Like `ef_runtime`, this comes from the client and is unbounded, so never allocate based on
    /// it.
    pub k: usize,
    /// The query vector. Its length has been checked against the field.
    pub blob: Arc<[u8]>,
    /// The name of the distance in results. The default is `__FIELD_score`.
    pub name: Vec<u8>,
    pub ef_runtime: Option<usize>,
    pub policy: Option<HybridPolicy>,
}

/// HYBRID_POLICY: how KNN applies its filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HybridPolicy {
    /// ADHOC_BF: measure the distance of each document that passes the filter.
    Exact,
    /// BATCHES: search the HNSW graph.
    Batches,
}

#[derive(Clone, Debug)]
pub struct VectorRange {
    pub field: usize,
    pub radius: f64,
    /// The query vector. Its length has been checked against the field.
    pub blob: Arc<[u8]>,
    pub epsilon: Option<f64>,
    /// The name of the distance in results.
    pub name: Option<Vec<u8>>,
}
