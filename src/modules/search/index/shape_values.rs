//! Parses and validates the values of a document's GEOSHAPE fields.

use base::budget::{Budget, OverBudget};
use base::resp::Error;

use super::IndexLayout;
use crate::postings::{DocumentContent, FieldValue};
use crate::schema::arguments::error;
use crate::schema::{FieldFlags, FieldType};
use crate::shapes::{Shape, ShapeError};

#[derive(Default)]
pub(super) struct DocumentShapes {
    /// The position of each field that has valid shapes, with those shapes.
    pub by_field: Vec<(usize, Vec<Shape>)>,
    /// Why a shape was left out. As in Redis, the other fields of the document are still indexed.
    pub failure: Option<Error>,
}

impl DocumentShapes {
    /// Takes the texts of the shapes out of `content`. The postings only learn that they exist.
    pub fn take_from(
        content: &mut DocumentContent<'_>,
        layout: &IndexLayout,
        budget: &mut Budget,
    ) -> Result<DocumentShapes, OverBudget> {
        let mut shapes = DocumentShapes::default();
        for (at, value) in &mut content.values {
            let field = &layout.definition.fields[*at];
            let FieldType::GeoShape(space) = field.kind else { continue };
            let FieldValue::Text(text) = std::mem::replace(value, FieldValue::Present) else {
                continue;
            };
            if field.flags.contains(FieldFlags::NOINDEX) {
                continue;
            }

            match (Shape::parse(&text, space, budget), shapes.by_field.last_mut()) {
                (Ok(shape), Some((last, of_field))) if last == at => of_field.push(shape),
                (Ok(shape), _) => shapes.by_field.push((*at, vec![shape])),
                (Err(ShapeError::Invalid(reason)), _) => {
                    shapes.failure = Some(error(format_args!("Error indexing geoshape: {reason}")));
                }
                (Err(ShapeError::OverBudget(over_budget)), _) => return Err(over_budget),
            }
        }
        Ok(shapes)
    }
}
