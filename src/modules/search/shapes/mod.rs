//! GEOSHAPE fields: points and polygons, and the relations between them.
//!
//! A [`ShapeIndex`] finds candidates by their bounding boxes, and [`Relation::holds`] then compares
//! the exact shapes. All work that grows with the size of a shape is charged to a [`Budget`].
//!
//! The same algorithms serve both coordinate systems, because they ask only on which side of an
//! edge a point lies. On the sphere, `x` is the longitude and `y` the latitude. The longitudes of a
//! polygon that crosses the antimeridian continue beyond 180, so that each edge runs between the
//! `x` of its ends.
//!
//! | file | contents |
//! |---|---|
//! | `space.rs` | points, bounding boxes, and what differs between the plane and the sphere |
//! | `wkt.rs` | parsing well-known text (WKT) |
//! | `polygon.rs` | building and validating polygons, and comparing them |
//! | `index.rs` | the shapes of an index, and the search for candidates |

mod index;
mod polygon;
mod space;
#[cfg(test)]
mod tests;
mod wkt;

use base::budget::{Budget, OverBudget};
pub use index::{ShapeFields, ShapeSearch};
use polygon::{Location, Polygon};
pub use space::Space;
use space::{Bounds, FULL_TURN, Point};

#[derive(Clone, Debug)]
pub enum Shape {
    Point(Point),
    Polygon(Box<Polygon>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ShapeError {
    /// The text is not a valid shape, for this reason.
    Invalid(&'static str),
    OverBudget(OverBudget),
}

impl From<OverBudget> for ShapeError {
    fn from(error: OverBudget) -> ShapeError {
        ShapeError::OverBudget(error)
    }
}

/// The query clause `@field:[relation $shape]`.
#[derive(Clone, Debug)]
pub struct ShapeClause {
    /// The position of a GEOSHAPE field, whose coordinate system is `space`.
    pub field: usize,
    pub space: Space,
    pub relation: Relation,
    pub shape: Shape,
}

/// How the shape of a document must relate to the shape in a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

impl Relation {
    pub const ALL: [Relation; 4] =
        [Relation::Within, Relation::Contains, Relation::Intersects, Relation::Disjoint];

    pub fn keyword(self) -> &'static str {
        match self {
            Relation::Within => "WITHIN",
            Relation::Contains => "CONTAINS",
            Relation::Intersects => "INTERSECTS",
            Relation::Disjoint => "DISJOINT",
        }
    }

    /// Compares the shape of a document with that of a query. Boundaries count for INTERSECTS, but
    /// a point on a boundary is not WITHIN the polygon. As in Redis, nothing is within a point.
    pub fn holds(
        self,
        document: &Shape,
        query: &Shape,
        space: Space,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        match self {
            Relation::Within => compare(document, query, space, Shape::is_within, budget),
            Relation::Contains => compare(query, document, space, Shape::is_within, budget),
            Relation::Intersects => compare(document, query, space, Shape::intersects, budget),
            Relation::Disjoint => Ok(!Relation::Intersects.holds(document, query, space, budget)?),
        }
    }
}

type Comparison = fn(&Shape, &Shape, &mut Budget) -> Result<bool, OverBudget>;

/// Applies a comparison that can only be true if the shapes overlap. On the sphere, they may do so
/// only after one of them has been moved east by a full turn.
fn compare(
    first: &Shape,
    second: &Shape,
    space: Space,
    comparison: Comparison,
    budget: &mut Budget,
) -> Result<bool, OverBudget> {
    budget.spend(5)?;
    let first_bounds = first.bounds();
    let second_bounds = second.bounds();
    if first_bounds.overlaps(second_bounds) && comparison(first, second, budget)? {
        return Ok(true);
    }
    if space == Space::Flat {
        return Ok(false);
    }

    if first_bounds.moved(FULL_TURN).overlaps(second_bounds) {
        return comparison(&first.turned(budget)?, second, budget);
    }
    if second_bounds.moved(FULL_TURN).overlaps(first_bounds) {
        return comparison(first, &second.turned(budget)?, budget);
    }
    Ok(false)
}

impl Shape {
    fn bounds(&self) -> Bounds {
        match self {
            Shape::Point(point) => Bounds::of(*point),
            Shape::Polygon(polygon) => polygon.bounds(),
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Shape::Point(_) => 0,
            Shape::Polygon(polygon) => polygon.heap_bytes(),
        }
    }

    /// Returns the same place on the sphere, with longitudes that are greater by a full turn.
    fn turned(&self, budget: &mut Budget) -> Result<Shape, OverBudget> {
        budget.spend(self.heap_bytes() / 32)?;
        Ok(match self {
            Shape::Point(point) => Shape::Point(point.moved(FULL_TURN)),
            Shape::Polygon(polygon) => Shape::Polygon(polygon.moved(FULL_TURN).into()),
        })
    }

    fn is_within(&self, other: &Shape, budget: &mut Budget) -> Result<bool, OverBudget> {
        match (self, other) {
            (_, Shape::Point(_)) => Ok(false),
            (Shape::Point(point), Shape::Polygon(polygon)) => {
                Ok(polygon.locate(*point, budget)? == Location::Inside)
            }
            (Shape::Polygon(inner), Shape::Polygon(outer)) => inner.is_within(outer, budget),
        }
    }

    fn intersects(&self, other: &Shape, budget: &mut Budget) -> Result<bool, OverBudget> {
        match (self, other) {
            (Shape::Point(first), Shape::Point(second)) => Ok(first == second),
            (Shape::Point(point), Shape::Polygon(polygon))
            | (Shape::Polygon(polygon), Shape::Point(point)) => {
                Ok(polygon.locate(*point, budget)? != Location::Outside)
            }
            (Shape::Polygon(first), Shape::Polygon(second)) => first.intersects(second, budget),
        }
    }
}
