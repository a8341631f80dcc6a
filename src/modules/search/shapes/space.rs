//! Points and bounding boxes, and the two things that depend on the coordinate system: the side of
//! an edge on which a point lies, and the bounding box of an edge.

use std::cmp::Ordering;

/// In degrees of longitude.
pub const FULL_TURN: f64 = 360.0;
pub const HALF_TURN: f64 = 180.0;
/// Covers the rounding error of moving a longitude by a full turn.
pub const TURN_MARGIN: f64 = 1e-9;
/// A pole has no longitude, so latitudes are limited to this, which is about 1 cm short of it.
const LATITUDE_MAX: f64 = 90.0 - 1e-7;
/// Keeps the products of flat coordinates finite.
const FLAT_MAX: f64 = 1e150;
/// The relative rounding error of the sum in [`Space::turn`].
const ROUNDING_ERROR: f64 = 4.0 * f64::EPSILON;

/// Points are ordered from west to east, and then from south to north. No coordinate is NaN or -0.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

impl Point {
    pub fn moved(self, east: f64) -> Point {
        Point { x: self.x + east, y: self.y }
    }
}

/// A bounding box, which includes its border.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub min: Point,
    pub max: Point,
}

impl Bounds {
    pub fn of(point: Point) -> Bounds {
        Bounds { min: point, max: point }
    }

    pub fn union(self, other: Bounds) -> Bounds {
        Bounds {
            min: Point { x: self.min.x.min(other.min.x), y: self.min.y.min(other.min.y) },
            max: Point { x: self.max.x.max(other.max.x), y: self.max.y.max(other.max.y) },
        }
    }

    pub fn overlaps(self, other: Bounds) -> bool {
        self.min.x <= other.max.x
            && other.min.x <= self.max.x
            && self.min.y <= other.max.y
            && other.min.y <= self.max.y
    }

    pub fn moved(self, east: f64) -> Bounds {
        Bounds { min: self.min.moved(east), max: self.max.moved(east) }
    }
}

/// The coordinate system of a GEOSHAPE field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// Cartesian coordinates.
    Flat,
    /// Longitudes and latitudes in degrees. An edge is the shorter arc of a great circle.
    Spherical,
}

impl Space {
    pub fn keyword(self) -> &'static str {
        match self {
            Space::Flat => "FLAT",
            Space::Spherical => "SPHERICAL",
        }
    }

    /// Returns `None` if a coordinate is out of range.
    pub(super) fn point(self, x: f64, y: f64) -> Option<Point> {
        // Adding 0 turns -0 into +0.
        let point = Point { x: x + 0.0, y: y + 0.0 };
        match self {
            Space::Flat if x.abs() <= FLAT_MAX && y.abs() <= FLAT_MAX => Some(point),
            Space::Spherical if x.abs() <= HALF_TURN && y.abs() <= 90.0 => {
                Some(Point { y: point.y.clamp(-LATITUDE_MAX, LATITUDE_MAX), ..point })
            }
            _ => None,
        }
    }

    /// The cost of [`Self::turn`] or [`Self::edge_bounds`] in work units.
    pub(super) fn turn_units(self) -> usize {
        match self {
            Space::Flat => 1,
            Space::Spherical => 10,
        }
    }

    /// Returns `Greater` if `c` is to the left of the line from `a` to `b`, `Less` if it is to the
    /// right, and `Equal` if it is on the line as far as rounding errors let us tell.
    pub(super) fn turn(self, a: Point, b: Point, c: Point) -> Ordering {
        let terms = match self {
            Space::Flat => [(b.x - a.x) * (c.y - a.y), (a.y - b.y) * (c.x - a.x), 0.0],
            // The triple product of the unit vectors, divided by the cosines of the latitudes. In
            // this form, it is exactly 0 for points on one meridian or on the equator.
            Space::Spherical => [(a, b, c), (b, c, a), (c, a, b)].map(|(first, second, third)| {
                first.y.to_radians().tan() * (third.x - second.x).to_radians().sin()
            }),
        };

        let sum: f64 = terms.iter().sum();
        let magnitude: f64 = terms.iter().map(|term| term.abs()).sum();
        if sum.abs() <= ROUNDING_ERROR * magnitude { Ordering::Equal } else { sum.total_cmp(&0.0) }
    }

    /// Returns a box that contains the edge. On the sphere, it may be taller than necessary.
    pub(super) fn edge_bounds(self, from: Point, to: Point) -> Bounds {
        let mut bounds = Bounds::of(from).union(Bounds::of(to));
        if self == Space::Flat || from.x == to.x {
            return bounds;
        }

        // An arc bulges toward the pole, at most as far as if both ends had the higher latitude.
        let cosine = ((to.x - from.x) / 2.0).to_radians().cos();
        let apex = |latitude: f64| (latitude.to_radians().tan() / cosine).atan().to_degrees();
        bounds.max.y = bounds.max.y.max(apex(bounds.max.y));
        bounds.min.y = bounds.min.y.min(apex(bounds.min.y));
        bounds
    }
}
