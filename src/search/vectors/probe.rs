//! The vector of a query, and its distances.

use super::VectorIndex;
use super::nodes::Vector;
use crate::data::vectors::{Code, Element, Metric, Node, Source};
use crate::resp::Error;
use crate::search::DocId;

pub struct Probe {
    element: Element,
    metric: Metric,
    numbers: Vec<f64>,
    /// `None` for an irregular vector.
    wide: Option<Code>,
    narrow: Option<Code>,
}

impl Probe {
    /// Fails if `blob` has the wrong length.
    pub fn new(index: &VectorIndex, blob: &[u8]) -> Result<Probe, Error> {
        let (got, expected) = (blob.len(), index.spec.blob_bytes());
        if got != expected {
            let text = format!(
                "Error parsing vector similarity query: query vector blob size ({got}) does not \
                 match index's expected size ({expected})."
            );
            return Err(Error::Custom(text.into()));
        }
        let (element, metric) = (index.spec.element, index.spec.metric);
        let source = Source::new(element.floats(blob), metric);
        Ok(Probe {
            element,
            metric,
            numbers: element.doubles(blob),
            wide: source.as_ref().map(Source::wide),
            narrow: source.as_ref().and_then(Source::narrow),
        })
    }

    /// The true distance from a vector of the index. It may be infinite, but is never NaN.
    pub fn distance(&self, blob: &[u8]) -> f64 {
        self.rounded(self.metric.distance(&self.numbers, &self.element.doubles(blob)))
    }

    /// No vector of the document has a smaller `distance`. Returns `None` if it has no vector.
    pub fn lower_bound(&self, index: &VectorIndex, id: DocId) -> Option<f64> {
        let mut least = None;
        index.nodes_of_doc.for_each(id, |node| {
            least = Some(self.node_bound(index, node).min(least.unwrap_or(f64::INFINITY)));
        });
        least.map(|bound| self.rounded(bound))
    }

    /// The work of one `lower_bound`, in the units of an allowance.
    pub fn units(&self) -> usize {
        5 + self.numbers.len() / 32
    }

    pub(super) fn is_regular(&self) -> bool {
        self.wide.is_some()
    }

    pub(super) fn node_bound(&self, index: &VectorIndex, node: Node) -> f64 {
        match index.nodes.records().get(node).map(|record| &record.vector) {
            Some(Vector::Coded(code)) => match self.code_for(code) {
                Some(own) => own.lower_bound(code, self.metric),
                None => f64::NEG_INFINITY,
            },
            Some(Vector::Irregular { distance_min }) => f64::from(*distance_min),
            Some(Vector::Unclaimed) | None => f64::INFINITY,
        }
    }

    #[inline]
    pub(super) fn estimate(&self, code: &Code) -> f64 {
        self.code_for(code).map_or(f64::INFINITY, |own| own.estimate(code, self.metric))
    }

    #[inline]
    fn code_for(&self, other: &Code) -> Option<&Code> {
        match &self.narrow {
            Some(narrow) if !other.is_wide() => Some(narrow),
            _ => self.wide.as_ref(),
        }
    }

    /// Redis reports 32 bits for all types but FLOAT64. Rounding keeps the order of a distance and
    /// its bound.
    fn rounded(&self, distance: f64) -> f64 {
        if self.element == Element::F64 { distance } else { f64::from(distance as f32) }
    }
}
