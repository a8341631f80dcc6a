//! The shapes of the GEOSHAPE fields of an index.
//!
//! The bounding boxes are kept in a B-tree, grouped by the power of two that their width is below,
//! and then sorted by their western border. The boxes that overlap an area are thus in one range of
//! each group, which begins one such width west of the area. Unlike the traversal of an R-tree,
//! this scan can pause and continue after the tree has changed, and a write takes logarithmic time
//! even if all shapes are equal.

use std::collections::BTreeMap;

use super::space::{Bounds, FULL_TURN, TURN_MARGIN};
use super::{Relation, Shape, ShapeClause, Space};
use crate::value::ordered_bits;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// The estimated size of a document's entries in the two B-trees, and of the fixed part of a shape.
const DOCUMENT_BYTES: usize = 160;
/// A polygon takes about this many times the memory of its WKT.
const BYTES_PER_TEXT_BYTE: usize = 4;
/// The cost of finding the start of a range in the B-tree.
const SEEK_UNITS: usize = 30;

/// The position of a bounding box in the B-tree.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct BoxKey {
    /// The exponent bits of the width.
    width_class: u16,
    /// The western border, as [`ordered_bits`].
    west: u64,
    id: DocId,
}

impl BoxKey {
    fn new(bounds: Bounds, id: DocId) -> BoxKey {
        let width = bounds.max.x - bounds.min.x;
        let width_class = (width.to_bits() >> (f64::MANTISSA_DIGITS - 1)) as u16;
        BoxKey { width_class, west: ordered_bits(bounds.min.x), id }
    }

    /// Returns a width that is greater than that of all boxes in the class.
    fn width_limit(width_class: u16) -> f64 {
        f64::from_bits(u64::from(width_class + 1) << (f64::MANTISSA_DIGITS - 1))
    }
}

/// The shapes of one field.
#[derive(Default)]
pub struct ShapeIndex {
    /// A JSON document can have several shapes.
    shapes: BTreeMap<DocId, Box<[Shape]>>,
    /// The keys of `shapes`.
    docs: DocSet,
    /// One box around all shapes of each document.
    boxes: BTreeMap<BoxKey, Bounds>,
    bytes: usize,
}

impl ShapeIndex {
    fn insert(&mut self, id: DocId, shapes: Box<[Shape]>) {
        let Some(bounds) = bounds_of(&shapes) else { return };
        self.bytes += bytes_of(&shapes);
        self.boxes.insert(BoxKey::new(bounds, id), bounds);
        self.docs.insert(id);
        self.shapes.insert(id, shapes);
    }

    fn remove(&mut self, id: DocId) {
        let Some(shapes) = self.shapes.remove(&id) else { return };
        let bounds = bounds_of(&shapes).expect("only documents with shapes are stored");
        self.bytes -= bytes_of(&shapes);
        self.boxes.remove(&BoxKey::new(bounds, id));
        self.docs.remove(id);
    }
}

fn bounds_of(shapes: &[Shape]) -> Option<Bounds> {
    shapes.iter().map(Shape::bounds).reduce(Bounds::union)
}

fn bytes_of(shapes: &[Shape]) -> usize {
    DOCUMENT_BYTES + size_of_val(shapes) + shapes.iter().map(Shape::heap_bytes).sum::<usize>()
}

/// The index of each GEOSHAPE field that has had a shape, by its position in the schema.
#[derive(Default)]
pub struct ShapeFields(BTreeMap<usize, ShapeIndex>);

impl ShapeFields {
    /// Replaces all shapes of a document. `shapes` has the position of each field with its shapes.
    pub fn set(&mut self, id: DocId, shapes: Vec<(usize, Vec<Shape>)>) {
        self.remove(id);
        for (field, shapes) in shapes {
            self.0.entry(field).or_default().insert(id, shapes.into());
        }
    }

    pub fn remove(&mut self, id: DocId) {
        for index in self.0.values_mut() {
            index.remove(id);
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.values().map(|index| index.bytes).sum()
    }

    /// Returns true if any shape of the document satisfies the clause. The result is void if the
    /// budget is exceeded.
    pub fn matches(&self, id: DocId, clause: &ShapeClause, budget: &mut WorkBudget) -> bool {
        budget.spend(SEEK_UNITS);
        let shapes = self.0.get(&clause.field).and_then(|index| index.shapes.get(&id));
        let Some(shapes) = shapes else { return false };

        // Large shapes get as much time as reading their text would.
        budget.read_key(bytes_of(shapes) / BYTES_PER_TEXT_BYTE);
        let ShapeClause { relation, shape: query, space, .. } = clause;
        shapes
            .iter()
            .any(|shape| relation.holds(shape, query, *space, &mut budget.limit) == Ok(true))
    }
}

/// A resumable search for a superset of the documents that match a GEOSHAPE clause. The result says
/// nothing about documents that change during the search.
pub struct ShapeSearch {
    field: usize,
    /// The areas that remain to be scanned, or `None` if all documents are candidates.
    areas: Option<Vec<Bounds>>,
    /// Where the scan of the last area continues.
    next: BoxKey,
    found: DocSet,
}

impl ShapeSearch {
    pub fn new(clause: &ShapeClause) -> ShapeSearch {
        let &ShapeClause { field, relation, space, .. } = clause;
        let bounds = clause.shape.bounds();
        let mut areas = vec![bounds];
        if space == Space::Spherical {
            let widened = bounds.moved(-TURN_MARGIN).union(bounds.moved(TURN_MARGIN));
            areas.extend([widened.moved(-FULL_TURN), widened.moved(FULL_TURN)]);
        }

        // Shapes can be disjoint whether or not their boxes overlap.
        let areas = if relation == Relation::Disjoint { None } else { Some(areas) };
        ShapeSearch { field, areas, next: BoxKey::default(), found: DocSet::new() }
    }

    /// Returns `None` if the budget runs out; call it again to continue.
    pub fn advance(&mut self, fields: &ShapeFields, budget: &mut WorkBudget) -> Option<DocSet> {
        let Some(index) = fields.0.get(&self.field) else { return Some(DocSet::new()) };
        let Some(areas) = &mut self.areas else {
            budget.spend(index.docs.serialized_size() / 32);
            return Some(index.docs.clone());
        };

        while let Some(&area) = areas.last() {
            if budget.is_spent() {
                return None;
            }
            budget.spend(SEEK_UNITS);
            let Some((&first, _)) = index.boxes.range(self.next..).next() else {
                areas.pop();
                self.next = BoxKey::default();
                continue;
            };

            let width_class = first.width_class;
            let west = (area.min.x - BoxKey::width_limit(width_class)).next_down();
            let start = first.max(BoxKey { width_class, west: ordered_bits(west), id: 0 });
            let end = BoxKey { width_class, west: ordered_bits(area.max.x), id: DocId::MAX };
            for (&key, bounds) in index.boxes.range(start..).take_while(|(key, _)| **key <= end) {
                budget.spend(1);
                if bounds.overlaps(area) {
                    budget.spend(5);
                    self.found.insert(key.id);
                }
                if budget.is_spent() {
                    self.next = BoxKey { id: key.id + 1, ..key };
                    return None;
                }
            }
            self.next = BoxKey { width_class: width_class + 1, ..BoxKey::default() };
        }
        Some(std::mem::take(&mut self.found))
    }
}
