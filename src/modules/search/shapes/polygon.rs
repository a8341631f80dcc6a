//! Polygons with holes.
//!
//! A polygon is valid by the rules of the OGC's Simple Features: no ring touches itself, the holes
//! are inside the shell and outside each other, and the interior is connected. The comparisons rely
//! on that. They never compute the point at which two edges cross, so they add no rounding errors.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use base::budget::{Budget, OverBudget};

use super::space::{Bounds, FULL_TURN, HALF_TURN, Point, TURN_MARGIN};
use super::{ShapeError, Space};

/// The number of boxes that one box on the next level of [`Polygon::boxes`] covers.
const FANOUT: usize = 8;

const TOO_FEW_POINTS: ShapeError =
    ShapeError::Invalid("invalid geometry: Geometry has too few points");
const SELF_INTERSECTION: ShapeError =
    ShapeError::Invalid("invalid geometry: Geometry has invalid self-intersections");
const MISPLACED_HOLE: ShapeError =
    ShapeError::Invalid("invalid geometry: A hole is outside the shell, or inside another hole");
const AROUND_THE_GLOBE: ShapeError =
    ShapeError::Invalid("invalid geometry: A ring must not enclose or cross a pole");

/// An edge is identified by the position of the vertex at which it starts.
#[derive(Clone, Debug)]
struct Vertex {
    point: Point,
    /// The positions of the neighbors in the ring. The interior is to the left of each edge.
    previous: u32,
    next: u32,
    /// 0 for the shell.
    ring: u32,
}

#[derive(Clone, Debug)]
pub struct Polygon {
    space: Space,
    /// The vertices of the shell, followed by those of each hole.
    vertices: Vec<Vertex>,
    /// A tree of bounding boxes, with which the edges near a place are found in logarithmic time.
    /// The first level has a box for each edge, and the last level has a single box.
    boxes: Vec<Vec<Bounds>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    Inside,
    Boundary,
    Outside,
}

/// Where a short step from a point leads, relative to a polygon.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Heading {
    Inside,
    Outside,
    /// Along an edge, in its direction.
    Forward,
    /// Along an edge, against its direction.
    Backward,
}

impl Polygon {
    /// Builds a polygon from its shell and its holes. A ring may run in either direction, and need
    /// not repeat its first point.
    pub fn new(
        mut rings: Vec<Vec<Point>>,
        space: Space,
        budget: &mut Budget,
    ) -> Result<Polygon, ShapeError> {
        if space == Space::Spherical {
            let west = unwrap_longitudes(&mut rings[0], -HALF_TURN)?;
            for hole in &mut rings[1..] {
                unwrap_longitudes(hole, west)?;
            }
        }

        let mut vertices = Vec::with_capacity(rings.iter().map(Vec::len).sum());
        for (ring, mut points) in rings.into_iter().enumerate() {
            normalize_ring(&mut points, ring == 0, space)?;
            let first = vertices.len();
            let count = points.len();
            vertices.extend(points.into_iter().enumerate().map(|(at, point)| Vertex {
                point,
                previous: (first + (at + count - 1) % count) as u32,
                next: (first + (at + 1) % count) as u32,
                ring: ring as u32,
            }));
        }

        budget.spend(vertices.len() * space.turn_units())?;
        let edge_bounds =
            |vertex: &Vertex| space.edge_bounds(vertex.point, vertices[vertex.next as usize].point);
        let mut boxes = vec![Vec::from_iter(vertices.iter().map(edge_bounds))];
        while let Some(level) = boxes.last().filter(|level| level.len() > 1) {
            let unite = |group: &[Bounds]| group.iter().copied().reduce(Bounds::union);
            boxes.push(level.chunks(FANOUT).filter_map(unite).collect());
        }

        let polygon = Polygon { space, vertices, boxes };
        polygon.check_crossings(budget)?;
        polygon.check_holes(budget)?;
        Ok(polygon)
    }

    /// Fails if edges meet, except that rings may touch in ways that leave the interior connected.
    fn check_crossings(&self, budget: &mut Budget) -> Result<(), ShapeError> {
        // Each point at which rings touch, as the bits of its coordinates, with each of its rings.
        let mut touches = BTreeSet::new();
        for (edge, vertex) in self.vertices.iter().enumerate() {
            for other in self.edges_near(self.boxes[0][edge], budget)? {
                if other < edge && self.crosses(edge, self.edge(other), budget)? {
                    return Err(SELF_INTERSECTION);
                }

                let is_own = other == edge || other == vertex.previous as usize;
                if is_own || !self.is_on_edge(vertex.point, other, budget)? {
                    continue;
                }
                let other_ring = self.vertices[other].ring;
                if other_ring == vertex.ring {
                    return Err(SELF_INTERSECTION);
                }
                let place = [vertex.point.x.to_bits(), vertex.point.y.to_bits()];
                touches.extend([(place, vertex.ring), (place, other_ring)]);
            }
        }

        // A cycle of touching rings would cut off a part of the interior. A union-find structure
        // detects it. This also catches rings that overlap, because those touch twice.
        let ring_count = self.vertices.last().map_or(0, |vertex| vertex.ring + 1);
        let mut parents = Vec::from_iter(0..ring_count);
        for (first, second) in touches.iter().zip(touches.iter().skip(1)) {
            if first.0 == second.0 {
                let roots = [first.1, second.1].map(|ring| find_root(&mut parents, ring));
                if roots[0] == roots[1] {
                    return Err(SELF_INTERSECTION);
                }
                parents[roots[0] as usize] = roots[1];
            }
        }
        Ok(())
    }

    /// Fails unless each hole is inside what the other rings enclose. The rings do not cross, so
    /// any vertex that touches no other ring decides.
    fn check_holes(&self, budget: &mut Budget) -> Result<(), ShapeError> {
        let mut checked_ring = 0;
        for vertex in &self.vertices {
            if vertex.ring > checked_ring {
                match self.locate_without(vertex.point, Some(vertex.ring), budget)? {
                    Location::Inside => checked_ring = vertex.ring,
                    Location::Boundary => {}
                    Location::Outside => return Err(MISPLACED_HOLE),
                }
            }
        }
        Ok(())
    }

    pub fn bounds(&self) -> Bounds {
        self.boxes[self.boxes.len() - 1][0]
    }

    pub fn heap_bytes(&self) -> usize {
        let boxes = self.boxes.iter().map(|level| size_of_val(level) + size_of_val(&level[..]));
        size_of::<Polygon>() + size_of_val(&self.vertices[..]) + boxes.sum::<usize>()
    }

    pub fn moved(&self, east: f64) -> Polygon {
        let mut moved = self.clone();
        for vertex in &mut moved.vertices {
            vertex.point = vertex.point.moved(east);
        }
        for bounds in moved.boxes.iter_mut().flatten() {
            *bounds = bounds.moved(east);
        }
        moved
    }

    pub fn locate(&self, point: Point, budget: &mut Budget) -> Result<Location, OverBudget> {
        self.locate_without(point, None, budget)
    }

    /// Counts the edges that a ray from the point to the north crosses, except those of one ring.
    fn locate_without(
        &self,
        point: Point,
        ignored_ring: Option<u32>,
        budget: &mut Budget,
    ) -> Result<Location, OverBudget> {
        let ray = Bounds { min: point, max: Point { y: f64::INFINITY, ..point } };
        let mut is_inside = false;
        for edge in self.edges_near(ray, budget)? {
            if ignored_ring == Some(self.vertices[edge].ring) {
                continue;
            }
            if self.is_on_edge(point, edge, budget)? {
                return Ok(Location::Boundary);
            }

            // The eastern end is excluded, so that a ray through a vertex is counted correctly.
            let [from, to] = self.edge(edge);
            let [west, east] = if from < to { [from, to] } else { [to, from] };
            if point.x < east.x && self.turn([west, east, point], budget)?.is_lt() {
                is_inside = !is_inside;
            }
        }
        Ok(if is_inside { Location::Inside } else { Location::Outside })
    }

    /// Returns true if the polygons have any point in common.
    pub fn intersects(&self, other: &Polygon, budget: &mut Budget) -> Result<bool, OverBudget> {
        // Unless the boundaries meet, this can only be because one shell is inside the other.
        if other.locate(self.vertices[0].point, budget)? != Location::Outside
            || self.locate(other.vertices[0].point, budget)? != Location::Outside
        {
            return Ok(true);
        }

        for edge in self.edges_near(other.bounds(), budget)? {
            for other_edge in other.edges_near(self.boxes[0][edge], budget)? {
                if self.crosses(edge, other.edge(other_edge), budget)?
                    || self.is_on_edge(other.vertices[other_edge].point, edge, budget)?
                    || other.is_on_edge(self.vertices[edge].point, other_edge, budget)?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns true if no point of this polygon is outside `outer`.
    ///
    /// Our interior is connected. If some of it is inside `outer`, and the boundary of `outer` does
    /// not enter it, then all of it is inside.
    pub fn is_within(&self, outer: &Polygon, budget: &mut Budget) -> Result<bool, OverBudget> {
        let [from, to] = self.edge(0);
        if matches!(outer.heading(from, to, budget)?, Heading::Outside | Heading::Backward) {
            return Ok(false);
        }

        for outer_edge in outer.edges_near(self.bounds(), budget)? {
            // An edge that crosses none of ours can enter only at its start or at our vertices.
            let [from, to] = outer.edge(outer_edge);
            if self.heading(from, to, budget)? == Heading::Inside {
                return Ok(false);
            }

            for edge in self.edges_near(outer.boxes[0][outer_edge], budget)? {
                let corner = self.vertices[edge].point;
                let is_entry = corner != to
                    && outer.is_on_edge(corner, outer_edge, budget)?
                    && self.heading(corner, to, budget)? == Heading::Inside;
                if is_entry || self.crosses(edge, [from, to], budget)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Classifies the beginning of the line from `start` toward `target`.
    fn heading(
        &self,
        start: Point,
        target: Point,
        budget: &mut Budget,
    ) -> Result<Heading, OverBudget> {
        match self.locate(start, budget)? {
            Location::Inside => return Ok(Heading::Inside),
            Location::Outside => return Ok(Heading::Outside),
            Location::Boundary => {}
        }

        // The line leads inside only if it does so for each ring that passes through its start.
        let mut heading = Heading::Inside;
        for edge in self.edges_near(Bounds::of(start), budget)? {
            let [from, after] = self.edge(edge);
            if start == after || !self.is_on_edge(start, edge, budget)? {
                continue;
            }
            let previous = self.vertices[edge].previous as usize;
            let before = if start == from { self.vertices[previous].point } else { from };

            let side_of_outgoing = self.turn([from, after, target], budget)?;
            let incoming_end = if start == from { start } else { after };
            let side_of_incoming = self.turn([before, incoming_end, target], budget)?;
            if side_of_outgoing.is_eq() && (start < after) == (start < target) {
                return Ok(Heading::Forward);
            }
            if side_of_incoming.is_eq() && (start < before) == (start < target) {
                return Ok(Heading::Backward);
            }

            let is_inside = if self.turn([before, start, after], budget)?.is_gt() {
                side_of_outgoing.is_gt() && side_of_incoming.is_gt()
            } else {
                side_of_outgoing.is_gt() || side_of_incoming.is_gt()
            };
            if !is_inside {
                heading = Heading::Outside;
            }
        }
        Ok(heading)
    }

    fn edge(&self, edge: usize) -> [Point; 2] {
        let vertex = &self.vertices[edge];
        [vertex.point, self.vertices[vertex.next as usize].point]
    }

    /// Returns the edges whose bounding boxes overlap an area.
    fn edges_near(&self, area: Bounds, budget: &mut Budget) -> Result<Vec<usize>, OverBudget> {
        let mut found = vec![0];
        for level in self.boxes.iter().rev() {
            budget.spend(4 + found.len() * FANOUT / 2)?;
            let children = |parent| parent * FANOUT..level.len().min((parent + 1) * FANOUT);
            let candidates = found.into_iter().flat_map(children);
            found = candidates.filter(|&child| level[child].overlaps(area)).collect();
        }
        Ok(found)
    }

    fn turn(&self, [a, b, c]: [Point; 3], budget: &mut Budget) -> Result<Ordering, OverBudget> {
        budget.spend(self.space.turn_units())?;
        Ok(self.space.turn(a, b, c))
    }

    /// Returns true if the point is on the edge, including its ends.
    fn is_on_edge(
        &self,
        point: Point,
        edge: usize,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let [from, to] = self.edge(edge);
        let is_between = (from <= point && point <= to) || (to <= point && point <= from);
        Ok(is_between && self.turn([from, to, point], budget)?.is_eq())
    }

    /// Returns true if an edge crosses another at a point that is not an end of either.
    fn crosses(
        &self,
        edge: usize,
        [c, d]: [Point; 2],
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let [a, b] = self.edge(edge);
        if a == c || a == d || b == c || b == d {
            return Ok(false);
        }

        // The edges are the diagonals of a convex quadrilateral, whose corners all turn the same
        // way. On the sphere, this also rules out arcs whose circles meet on the far side.
        let first = self.turn([a, c, b], budget)?;
        for corner in [[c, b, d], [b, d, a], [d, a, c]] {
            if first.is_eq() || self.turn(corner, budget)? != first {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Adds full turns to longitudes, so that each edge takes the shorter way around the globe, and the
/// ring begins less than a full turn east of `west_limit`. Returns its lowest longitude.
fn unwrap_longitudes(ring: &mut [Point], west_limit: f64) -> Result<f64, ShapeError> {
    // Turns are counted separately and added only once, so that equal longitudes stay equal.
    let mut turns = Vec::with_capacity(ring.len());
    let mut turn = 0.0;
    for (point, next) in ring.iter().zip(ring.iter().cycle().skip(1)) {
        turns.push(turn);
        let step = next.x - point.x;
        if step.abs() == HALF_TURN {
            return Err(AROUND_THE_GLOBE);
        }
        if step.abs() > HALF_TURN {
            turn -= step.signum();
        }
    }

    let unwrapped = || ring.iter().zip(&turns).map(|(point, turn)| point.x + turn * FULL_TURN);
    let west = unwrapped().fold(f64::INFINITY, f64::min);
    let east = unwrapped().fold(f64::NEG_INFINITY, f64::max);
    if turn != 0.0 || east - west >= FULL_TURN {
        return Err(AROUND_THE_GLOBE);
    }

    let extra_turns = ((west_limit - TURN_MARGIN - west) / FULL_TURN).ceil();
    for (point, turn) in ring.iter_mut().zip(turns) {
        point.x += (turn + extra_turns) * FULL_TURN;
    }
    Ok(ring.iter().map(|point| point.x).fold(f64::INFINITY, f64::min))
}

/// Removes repeated points, and makes a shell run counterclockwise and a hole clockwise.
fn normalize_ring(points: &mut Vec<Point>, is_shell: bool, space: Space) -> Result<(), ShapeError> {
    points.dedup();
    if points.first() == points.last() {
        points.pop();
    }
    let count = points.len();
    if count < 3 {
        return Err(TOO_FEW_POINTS);
    }

    // The westernmost corner is convex, so it turns in the direction of the whole ring.
    let corner = (1..count).fold(0, |best, at| if points[at] < points[best] { at } else { best });
    let before = points[(corner + count - 1) % count];
    match space.turn(before, points[corner], points[(corner + 1) % count]) {
        Ordering::Equal => return Err(SELF_INTERSECTION),
        turn if turn.is_gt() != is_shell => points.reverse(),
        _ => {}
    }
    Ok(())
}

/// Finds the representative of a ring's set, and shortens the path to it.
fn find_root(parents: &mut [u32], mut ring: u32) -> u32 {
    while parents[ring as usize] != ring {
        parents[ring as usize] = parents[parents[ring as usize] as usize];
        ring = parents[ring as usize];
    }
    ring
}
