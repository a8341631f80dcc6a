//! The vector in a query, and its exact and approximate distances to the vectors of an index.
//!
//! Approximate distances use *codes*, which are quantized copies of vectors. The index has both
//! *narrow* (8-bit) and *wide* (32-bit) codes, and the narrow ones can have different centers. The
//! query makes a code of each kind that it meets, because codes of the same kind are compared most
//! quickly and accurately.

use std::cell::RefCell;

use base::resp::Error;
use hnsw::{Center, ElementType, ExactVector, Metric, NodeId, QuantizedVector, Quantizer};

use super::VectorIndex;
use super::nodes::StoredVector;
use crate::DocId;
use crate::work::WorkBudget;

pub struct QueryVector {
    element: ElementType,
    metric: Metric,
    exact: ExactVector,
    units: usize,
    /// `None` if the vector is irregular, that is, if it cannot be quantized.
    codes: Option<QueryCodes>,
}

struct QueryCodes {
    quantizer: Quantizer,
    wide: QuantizedVector,
    /// Where a narrow code would be too coarse, this and `centered` have the wide one instead.
    narrow: QuantizedVector,
    centered: RefCell<Vec<(Center, QuantizedVector)>>,
}

impl QueryCodes {
    fn new(quantizer: Quantizer) -> QueryCodes {
        let wide = quantizer.wide();
        let narrow = quantizer.narrow().unwrap_or_else(|| wide.clone());
        QueryCodes { quantizer, wide, narrow, centered: RefCell::default() }
    }

    /// Calls `compare` with the query's code of the same kind as `other`.
    #[inline]
    fn with_code_for(
        &self,
        other: &QuantizedVector,
        compare: impl FnOnce(&QuantizedVector) -> f64,
    ) -> f64 {
        let mut centered = self.centered.borrow_mut();
        let own = match other.center() {
            None if other.is_wide() => &self.wide,
            None => &self.narrow,
            Some(center) => {
                let known = centered.iter().position(|(known, _)| known == center);
                let at = known.unwrap_or(centered.len());
                if known.is_none() {
                    let code = self.quantizer.narrow_around(center);
                    centered.push((center.clone(), code.unwrap_or_else(|| self.wide.clone())));
                }
                &centered[at].1
            }
        };
        compare(own)
    }
}

impl QueryVector {
    /// Fails if `blob` has the wrong length.
    pub fn new(index: &VectorIndex, blob: &[u8]) -> Result<QueryVector, Error> {
        let got = blob.len();
        let expected = index.spec.blob_bytes();
        if got != expected {
            let text = format!(
                "Error parsing vector similarity query: query vector blob size ({got}) does not \
                 match index's expected size ({expected})."
            );
            return Err(Error::Custom(text.into()));
        }

        let element = index.spec.element;
        let metric = index.spec.metric;
        Ok(QueryVector {
            element,
            metric,
            exact: ExactVector::new(element.doubles(blob), metric),
            units: 6 + index.spec.dimensions / 32,
            codes: Quantizer::new(element.floats(blob), metric).map(QueryCodes::new),
        })
    }

    /// Returns the exact distance to a vector of the index. It may be infinite, but is never NaN.
    pub fn distance(&self, blob: &[u8]) -> f64 {
        self.rounded(match self.element {
            // The most common type is read in place, without a copy.
            ElementType::F32 => {
                self.exact.distance(blob.as_chunks().0, |x| f32::from_le_bytes(x).into())
            }
            element => self.exact.distance(&element.doubles(blob), |x| x),
        })
    }

    /// Returns a lower bound on the [`Self::distance`] to all vectors of a document, or `None` if
    /// the document has no vector.
    pub fn lower_bound(
        &self,
        index: &VectorIndex,
        id: DocId,
        budget: &mut WorkBudget,
    ) -> Option<f64> {
        let mut least = None;
        let mut count = 0;
        index.nodes_of_doc.for_each(id, |node| {
            count += 1;
            least = Some(self.node_bound(index, node).min(least.unwrap_or(f64::INFINITY)));
        });

        if count > 1 {
            budget.read_key(count * index.spec.dimensions);
        }
        budget.spend(self.units * count.max(1));
        least.map(|bound| self.rounded(bound))
    }

    /// Returns the cost of comparing one code, in work units.
    pub fn units(&self) -> usize {
        self.units
    }

    pub(super) fn is_regular(&self) -> bool {
        self.codes.is_some()
    }

    /// Returns a lower bound on the distance to the vector of one node.
    pub(super) fn node_bound(&self, index: &VectorIndex, node: NodeId) -> f64 {
        match index.nodes.records().get(node).map(|record| &record.vector) {
            Some(StoredVector::Coded(code)) => match &self.codes {
                Some(own) => own.with_code_for(code, |own| own.lower_bound(code, self.metric)),
                None => f64::NEG_INFINITY,
            },
            Some(StoredVector::Irregular { distance_min }) => f64::from(*distance_min),
            Some(StoredVector::Unclaimed) | None => f64::INFINITY,
        }
    }

    /// Appends the approximate distance of each node.
    pub(super) fn estimate(&self, index: &VectorIndex, nodes: &[NodeId], distances: &mut Vec<f64>) {
        let own = self.codes.as_ref().expect("only a regular vector searches the graph");
        index.nodes.records().prefetch(nodes);
        let codes = nodes.iter().map(|&node| index.nodes.code(node));
        QuantizedVector::estimate_all(codes, distances, |code| {
            own.with_code_for(code, |own| own.estimate(code, self.metric))
        });
    }

    /// Rounds a distance to 32 bits unless the vectors are FLOAT64, as Redis does. Rounding is
    /// monotonic, so a rounded lower bound is still valid for the rounded distance.
    fn rounded(&self, distance: f64) -> f64 {
        if self.element == ElementType::F64 { distance } else { f64::from(distance as f32) }
    }
}
