//! Extracts the values of a document within its budget.
//!
//! Every node indexes its own keys, so all nodes must agree on whether a document is over its
//! budget. The budget is therefore not configurable, never measures memory, and depends only on the
//! definition and on the content of the document. In particular, it does not depend on encodings,
//! on other documents or indexes, or on the command that wrote the key.
//!
//! The budget grows with the whole document, and finding a JSON member costs more if others precede
//! it. So a write outside the schema can change the verdict, unless the indexed values alone pay
//! for the worst case. We call such a document *stable*.

use base::budget::{ALLOWANCE_PER_DATA_BYTE, Budget};
use base::resp::Error;
use json::document::ChangedPath;

use super::shape_values::DocumentShapes;
use super::source::{Blobs, Locator};
use super::{DocumentSource, IndexLayout};
use crate::postings::{DocumentContent, FieldValue};
use crate::schema::FieldType;
use crate::schema::arguments::error;

/// The fixed part of a document's budget.
const DOCUMENT_UNITS: usize = 1_000_000;
const DOCUMENT_BYTES: usize = 8 << 20;
/// How much of a document is counted for the second attempt, and the factor for each further one.
const FIRST_COUNT_BYTES: usize = 256 << 10;
const COUNT_FACTOR: usize = 16;

/// The values of a document that has passed the FILTER.
pub(super) struct Extracted<'a> {
    pub content: DocumentContent<'a>,
    pub vectors: Vec<Blobs<'a>>,
    pub shapes: DocumentShapes,
    pub is_stable: bool,
}

/// Whether the work in `budget` is certain to fit into a budget with this fixed part, for a
/// document that has at least `least_bytes`.
fn always_fits(budget: &Budget, (units, bytes): (usize, usize), least_bytes: usize) -> bool {
    let allowance = least_bytes.saturating_mul(ALLOWANCE_PER_DATA_BYTE);
    let (worst_units, worst_bytes) = budget.worst_case();
    worst_units <= units.saturating_add(allowance) && worst_bytes <= bytes.saturating_add(allowance)
}

/// Returns the values that an edit has appended to a stable document, ordered by field. They must
/// pay for their own cost, so that the document stays stable and a full read would accept it too.
/// Returns `None` if the document must be read in full. Adds the cost to `units`.
pub(super) fn extract_appended<'a>(
    source: DocumentSource<'a>,
    layout: &IndexLayout,
    changed: ChangedPath<'_>,
    units: &mut usize,
) -> Option<Vec<(usize, FieldValue<'a>)>> {
    if layout.options_read(changed) {
        return None;
    }

    let budget = &mut Budget::new(DOCUMENT_UNITS, DOCUMENT_BYTES);
    let by_field: Option<Vec<_>> = (0..layout.locators.len())
        .map(|position| source.appended_values(layout, position, changed, budget))
        .collect();
    *units += budget.spent();

    let values = by_field?.concat();
    if always_fits(budget, (0, 0), least_bytes(layout, &values, &[])) { Some(values) } else { None }
}

/// Returns a lower bound on what a value adds to [`DocumentSource::content_bytes`].
fn value_bytes(value: &FieldValue<'_>) -> usize {
    const VALUE_BYTES: usize = 4;

    match value {
        // This text may stand for a JSON boolean.
        FieldValue::Text(text) if !matches!(&**text, b"true" | b"false") => {
            VALUE_BYTES + text.len()
        }
        _ => VALUE_BYTES,
    }
}

/// Returns a lower bound on the size of any document that has these values. Fields may overlap, so
/// only the largest one counts.
fn least_bytes(
    layout: &IndexLayout,
    values: &[(usize, FieldValue<'_>)],
    vectors: &[Blobs<'_>],
) -> usize {
    let is_disjoint = |field: usize| match &layout.locators[field] {
        Locator::Path(path) => path.selects_disjoint_values(),
        _ => true,
    };

    let mut largest = 0;
    for values in values.chunk_by(|a, b| a.0 == b.0) {
        if is_disjoint(values[0].0) {
            largest = largest.max(values.iter().map(|(_, value)| value_bytes(value)).sum());
        }
    }

    let fields = layout.definition.fields.iter().enumerate();
    let dimensions = fields.filter_map(|(position, field)| match &field.kind {
        FieldType::Vector(spec) => Some((position, spec.dimensions)),
        _ => None,
    });
    for ((field, dimensions), blobs) in dimensions.zip(vectors) {
        if is_disjoint(field) {
            largest = largest.max(blobs.len() * dimensions);
        }
    }
    largest
}

/// Returns `None` if the FILTER rejects the document, and an error if it cannot be indexed. Adds
/// the cost, including that of indexing the values, to `units`.
pub(super) fn extract<'a>(
    source: DocumentSource<'a>,
    layout: &IndexLayout,
    units: &mut usize,
) -> Result<Option<Extracted<'a>>, Error> {
    if layout.is_over_budget {
        return Err(error("The definition of the index exceeds its budget"));
    }

    // Finding the size of a document takes time, and only a small part of it may be indexed. So we
    // count more of it only if the budget was too small. The verdict is that of the full size.
    let mut count_limit = 0;
    loop {
        let bytes = if count_limit == 0 { 0 } else { source.content_bytes(count_limit) };
        let mut budget = Budget::new(DOCUMENT_UNITS, DOCUMENT_BYTES);
        budget.allow_for_data(bytes);

        let extracted = match layout.passes_filter(source, &mut budget) {
            Ok(true) => source.content(layout, &mut budget).and_then(|(mut content, vectors)| {
                let shapes = DocumentShapes::take_from(&mut content, layout, &mut budget)?;
                Ok(Some((content, vectors, shapes)))
            }),
            Ok(false) | Err(_) => Ok(None),
        };
        *units += budget.spent();

        if budget.check().is_ok() {
            return Ok(extracted?.map(|(content, vectors, shapes)| {
                let least_bytes = least_bytes(layout, &content.values, &vectors);
                let is_stable = always_fits(&budget, (DOCUMENT_UNITS, DOCUMENT_BYTES), least_bytes);
                Extracted { content, vectors, shapes, is_stable }
            }));
        }
        if bytes < count_limit {
            return Err(error("The document exceeds its indexing budget"));
        }
        count_limit = FIRST_COUNT_BYTES.max(count_limit * COUNT_FACTOR);
    }
}
