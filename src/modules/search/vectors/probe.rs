//! The vector of a query, and its distances.

use base::resp::Error;
use hnsw::{Code, Element, Exact, Metric, Node, Source};

use super::VectorIndex;
use super::nodes::Vector;
use crate::DocId;

pub struct Probe {
    element: Element,
    metric: Metric,
    exact: Exact,
    units: usize,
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
            exact: Exact::new(element.doubles(blob), metric),
            units: 6 + index.spec.dimensions / 32,
            wide: source.as_ref().map(Source::wide),
            narrow: source.as_ref().and_then(Source::narrow),
        })
    }

    /// The true distance from a vector of the index. It may be infinite, but is never NaN.
    pub fn distance(&self, blob: &[u8]) -> f64 {
        self.rounded(match self.element {
            // The usual type needs no copy.
            Element::F32 => {
                self.exact.distance(blob.as_chunks().0, |x| f32::from_le_bytes(x).into())
            }
            element => self.exact.distance(&element.doubles(blob), |x| x),
        })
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
        self.units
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

    /// Appends the approximate distance of each node.
    pub(super) fn estimate(&self, index: &VectorIndex, nodes: &[Node], distances: &mut Vec<f64>) {
        let wide = self.wide.as_ref().expect("only a regular probe walks");
        index.nodes.records().prefetch(nodes);
        let codes = nodes.iter().map(|&node| index.nodes.code(node));
        self.narrow.as_ref().unwrap_or(wide).estimate_all(wide, codes, self.metric, distances);
    }

    #[inline]
    fn code_for(&self, other: &Code) -> Option<&Code> {
        match &self.narrow {
            Some(narrow) if !other.is_wide() => Some(narrow),
            _ => self.wide.as_ref(),
        }
    }

    /// Redis reports distances as 32-bit floats, unless the vectors are FLOAT64. A rounded lower
    /// bound is still at most the rounded distance.
    fn rounded(&self, distance: f64) -> f64 {
        if self.element == Element::F64 { distance } else { f64::from(distance as f32) }
    }
}
