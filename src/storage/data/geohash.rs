//! Geohashes, which encode a location on Earth as a number. Longitude and latitude are each halved
//! a number of times, and the bits of the two resulting indexes are interleaved to give the number
//! of a cell. This module also computes distances, and the cells that cover a search area. All
//! results match Redis bit for bit.
//!
//! Used by the geo commands. Does not depend on sorted sets.

use std::f64::consts::PI;

/// The number of halvings in each direction for a score. Both directions together give the 52 bits
/// of a score (Redis: GEO_STEP_MAX).
pub const STEPS_MAX: u32 = 26;
const EARTH_RADIUS_M: f64 = 6372797.560856;
/// Half the width of the Mercator projection in meters (Redis: MERCATOR_MAX).
const WORLD_M: f64 = 20037726.37;

/// The range of values in one direction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Span {
    pub min: f64,
    pub max: f64,
}

impl Span {
    /// Returns the smallest range that contains all values.
    fn around(values: impl Iterator<Item = f64>) -> Span {
        let empty = Span { min: f64::INFINITY, max: f64::NEG_INFINITY };
        values
            .fold(empty, |span, value| Span { min: span.min.min(value), max: span.max.max(value) })
    }

    fn contains(self, value: f64) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// Returns the index of the part that contains `value`, if the range is divided into 2^`steps`
    /// parts.
    fn part(self, value: f64, steps: u32) -> u32 {
        let share = (value - self.min) / (self.max - self.min);
        (share * (1u64 << steps) as f64) as u32
    }

    /// Returns the part with the index `part`, if the range is divided into 2^`steps` parts.
    fn of_part(self, part: u32, steps: u32) -> Span {
        let width = self.max - self.min;
        let begin = |part: u32| self.min + f64::from(part) / (1u64 << steps) as f64 * width;
        Span { min: begin(part), max: begin(part.wrapping_add(1)) }
    }

    fn middle(self) -> f64 {
        (self.min + self.max) / 2.0
    }
}

/// Longitudes that a score can express.
const LONGITUDES: Span = Span { min: -180.0, max: 180.0 };
/// Latitudes that a score can express: the range of web maps, without the poles.
const LATITUDES: Span = Span { min: -85.05112878, max: 85.05112878 };
/// Latitudes that geohash strings can express.
const ALL_LATITUDES: Span = Span { min: -90.0, max: 90.0 };

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Degrees to the east.
    pub longitude: f64,
    /// Degrees to the north.
    pub latitude: f64,
}

impl Point {
    /// Returns the nearest point that lies in a cell. The maximum longitude and latitude do not,
    /// because cells exclude their upper bounds.
    pub fn in_cells(self) -> Point {
        const MARGIN: f64 = 1e-9;
        Point {
            longitude: self.longitude.min(LONGITUDES.max - MARGIN),
            latitude: self.latitude.clamp(LATITUDES.min, LATITUDES.max - MARGIN),
        }
    }

    /// Whether the point is within the range that a score can represent.
    pub fn is_valid(self) -> bool {
        LONGITUDES.contains(self.longitude) && LATITUDES.contains(self.latitude)
    }

    /// Returns the sorted-set score of the point, which must be valid.
    pub fn to_score(self) -> f64 {
        Cell::containing(self, STEPS_MAX).first_score()
    }

    /// Returns the center of the cell of a score. Every score has a cell.
    pub fn of_score(score: f64) -> Point {
        let area = Cell { number: cell_number(score), steps: STEPS_MAX }.area();
        Point {
            longitude: area.longitudes.middle().clamp(LONGITUDES.min, LONGITUDES.max),
            latitude: area.latitudes.middle().clamp(LATITUDES.min, LATITUDES.max),
        }
    }

    /// Returns the standard 11-character geohash of the point. The last character is always `0`.
    pub fn to_geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let latitude = ALL_LATITUDES.part(self.latitude, STEPS_MAX);
        let longitude = LONGITUDES.part(self.longitude, STEPS_MAX);
        let number = interleave(latitude, longitude);

        let mut text = [ALPHABET[0]; 11];
        for (position, letter) in text[..10].iter_mut().enumerate() {
            let index = (number >> (2 * STEPS_MAX as usize - 5 * (position + 1))) & 0x1f;
            *letter = ALPHABET[index as usize];
        }
        text
    }

    /// Returns the great-circle distance to another point in meters (haversine formula).
    pub fn distance_m(self, other: Point) -> f64 {
        let half_sine = |from: f64, to: f64| ((radians(to) - radians(from)) / 2.0).sin();
        let v = half_sine(self.longitude, other.longitude);
        if v == 0.0 {
            return latitude_distance_m(self.latitude, other.latitude);
        }
        let u = half_sine(self.latitude, other.latitude);
        let cosines = radians(self.latitude).cos() * radians(other.latitude).cos();
        2.0 * EARTH_RADIUS_M * (u * u + cosines * v * v).sqrt().asin()
    }
}

fn latitude_distance_m(from: f64, to: f64) -> f64 {
    EARTH_RADIUS_M * (radians(to) - radians(from)).abs()
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

/// Converts a score to an unsigned integer as x86-64 does it for Redis: negative scores wrap
/// around.
fn cell_number(score: f64) -> u64 {
    const HALF: f64 = (1u64 << 63) as f64;
    if score < HALF {
        return score as i64 as u64;
    }
    let excess = score - HALF;
    let wrapped = if excess < HALF { excess as i64 } else { i64::MIN };
    (wrapped as u64) ^ (1 << 63)
}

/// Interleaves the bits of two numbers. `even` gets the lowest bit.
fn interleave(even: u32, odd: u32) -> u64 {
    // Inserts a zero bit between all bits, by moving ever smaller groups of bits apart.
    let spread = |number: u32| {
        [16, 8, 4, 2, 1]
            .into_iter()
            .fold(u64::from(number), |bits, width| (bits | (bits << width)) & lanes(width))
    };
    spread(even) | (spread(odd) << 1)
}

/// Separates the two numbers that were interleaved.
fn deinterleave(number: u64) -> (u32, u32) {
    let gather = |number: u64| {
        [1, 2, 4, 8, 16]
            .into_iter()
            .fold(number & lanes(1), |bits, width| (bits | (bits >> width)) & lanes(2 * width))
            as u32
    };
    (gather(number), gather(number >> 1))
}

/// Returns a mask in which groups of `width` set bits and `width` clear bits alternate.
fn lanes(width: u32) -> u64 {
    if width >= u64::BITS { u64::MAX } else { u64::MAX / ((1 << width) + 1) }
}

/// A rectangle of longitudes and latitudes.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Area {
    longitudes: Span,
    latitudes: Span,
}

impl Area {
    fn corners(self) -> [Point; 4] {
        let Area { longitudes: east, latitudes: north } = self;
        [(east.min, north.min), (east.min, north.max), (east.max, north.min), (east.max, north.max)]
            .map(|(longitude, latitude)| Point { longitude, latitude })
    }
}

/// A cell of the world after `steps` halvings in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    number: u64,
    steps: u32,
}

impl Cell {
    fn containing(point: Point, steps: u32) -> Cell {
        let latitude = LATITUDES.part(point.latitude, steps);
        let longitude = LONGITUDES.part(point.longitude, steps);
        Cell { number: interleave(latitude, longitude), steps }
    }

    fn area(self) -> Area {
        let (latitude, longitude) = deinterleave(self.number);
        Area {
            longitudes: LONGITUDES.of_part(longitude, self.steps),
            latitudes: LATITUDES.of_part(latitude, self.steps),
        }
    }

    /// Returns the cell that is `east` cells to the east and `north` cells to the north. The world
    /// wraps around in both directions.
    fn neighbour(self, east: i32, north: i32) -> Cell {
        let (latitude, longitude) = deinterleave(self.number);
        let moved = |part: u32, by: i32| match by {
            0 => part,
            _ => part.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Cell { number: interleave(moved(latitude, north), moved(longitude, east)), ..self }
    }

    /// Whether the cell and its neighbours cover an area, without wrapping around.
    fn surroundings_cover(self, bounds: Area) -> bool {
        let covers = |own: Span, wanted: Span| {
            let width = own.max - own.min;
            own.min - width <= wanted.min && wanted.max <= own.max + width
        };
        let area = self.area();
        covers(area.longitudes, bounds.longitudes) && covers(area.latitudes, bounds.latitudes)
    }

    fn first_score(self) -> f64 {
        (self.number << (2 * (STEPS_MAX - self.steps))) as f64
    }

    /// Returns the range of the scores in the cell. The end is not in the cell.
    pub fn scores(self) -> (f64, f64) {
        let next = Cell { number: self.number.wrapping_add(1), ..self };
        (self.first_score(), next.first_score())
    }
}

/// The shape of a search. Lengths are in the unit of the search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outline<'v> {
    /// All points within a distance: BYRADIUS.
    Circle { radius: f64 },
    /// A rectangle: BYBOX.
    Box { width: f64, height: f64 },
    /// BYPOLYGON. The edges are straight lines on a map of longitudes and latitudes.
    Polygon { vertices: &'v [Point] },
}

/// Whether a point is inside a polygon, by ray casting: a line from an inner point to the east
/// crosses an odd number of edges.
fn encloses(vertices: &[Point], point: Point) -> bool {
    let edges = vertices.iter().zip(vertices.last().into_iter().chain(vertices));
    let crossed = edges.filter(|(from, to)| {
        let width = to.longitude - from.longitude;
        let height = to.latitude - from.latitude;
        (from.latitude > point.latitude) != (to.latitude > point.latitude)
            && point.longitude < width * (point.latitude - from.latitude) / height + from.longitude
    });
    crossed.count() % 2 == 1
}

/// The area of a search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Shape<'v> {
    pub center: Point,
    /// The unit of the lengths in `outline`, in meters.
    pub unit_m: f64,
    pub outline: Outline<'v>,
}

impl<'v> Shape<'v> {
    /// Returns a polygon. Its center is the mean direction of the vertices, seen from the middle of
    /// the Earth. Distances are in meters.
    pub fn polygon(vertices: &'v [Point]) -> Self {
        let [x, y, z] = vertices.iter().fold([0.0; 3], |[x, y, z]: [f64; 3], vertex| {
            let east = radians(vertex.longitude);
            let north = radians(vertex.latitude);
            [x + north.cos() * east.cos(), y + north.cos() * east.sin(), z + north.sin()]
        });
        let latitude = degrees(z.atan2((x * x + y * y).sqrt()));
        let center = Point { longitude: degrees(y.atan2(x)), latitude };
        Shape { center, unit_m: 1.0, outline: Outline::Polygon { vertices } }
    }

    /// Returns the distance in meters from the center to `point`. Returns `None` if the point is
    /// outside of the shape.
    pub fn distance_m(&self, point: Point) -> Option<f64> {
        let distance = || self.center.distance_m(point);
        match self.outline {
            Outline::Circle { radius } => {
                let distance = distance();
                // A distance that is NaN counts as within the shape, as in Redis.
                if distance > radius * self.unit_m { None } else { Some(distance) }
            }
            Outline::Box { width, height } => {
                let north = latitude_distance_m(point.latitude, self.center.latitude);
                if north > height * self.unit_m / 2.0 {
                    return None;
                }
                let below = Point { latitude: point.latitude, ..self.center };
                if point.distance_m(below) > width * self.unit_m / 2.0 {
                    return None;
                }
                Some(distance())
            }
            Outline::Polygon { vertices } => encloses(vertices, point).then(distance),
        }
    }

    /// Returns the rectangle of the world that contains the shape.
    fn bounds(&self) -> Area {
        let (width, height) = match self.outline {
            Outline::Circle { radius } => (radius, radius),
            Outline::Box { width, height } => (width / 2.0, height / 2.0),
            Outline::Polygon { vertices } => {
                return Area {
                    longitudes: Span::around(vertices.iter().map(|vertex| vertex.longitude)),
                    latitudes: Span::around(vertices.iter().map(|vertex| vertex.latitude)),
                };
            }
        };

        let Point { longitude, latitude } = self.center;
        let north = degrees(self.unit_m * height / EARTH_RADIUS_M);
        // Meridians are closest at the edge that is nearer to a pole.
        let edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = degrees(self.unit_m * width / EARTH_RADIUS_M / radians(edge).cos());
        Area {
            longitudes: Span { min: longitude - east, max: longitude + east },
            latitudes: Span { min: latitude - north, max: latitude + north },
        }
    }

    /// Estimates how many times to halve the world so that a cell and its neighbours cover the
    /// shape (Redis: geohashEstimateStepsByRadius).
    fn steps(&self) -> u32 {
        let reach = match self.outline {
            Outline::Circle { radius } => radius,
            Outline::Box { width, height } => {
                let half_width = width / 2.0;
                let half_height = height / 2.0;
                (half_width * half_width + half_height * half_height).sqrt()
            }
            Outline::Polygon { .. } => {
                let corners = self.bounds().corners();
                corners.map(|corner| self.center.distance_m(corner)).into_iter().fold(0.0, f64::max)
            }
        };
        let mut reach_m = reach * self.unit_m;
        if reach_m == 0.0 {
            return STEPS_MAX;
        }

        let mut steps: i32 = -1;
        while reach_m < WORLD_M {
            reach_m *= 2.0;
            steps += 1;
        }

        // Near the poles, cells are narrower, so larger cells are needed.
        let latitude = self.center.latitude.abs();
        steps -= i32::from(latitude > 66.0) + i32::from(latitude > 80.0);
        steps.clamp(1, STEPS_MAX as i32) as u32
    }

    /// Returns the cells that together cover the shape, in Redis's order. Two of them may be equal.
    pub fn cells(&self) -> Vec<Cell> {
        let bounds = self.bounds();
        let is_polygon = matches!(self.outline, Outline::Polygon { .. });
        // The center of a polygon may be nearer to a pole than any cell.
        let middle = if is_polygon { self.center.in_cells() } else { self.center };
        let mut center = Cell::containing(middle, self.steps());

        // The estimate can be one step too fine, so that the neighbours do not reach the bounds.
        let reaches = |east: i32, north: i32| center.neighbour(east, north).area();
        let too_small = reaches(0, 1).latitudes.max < bounds.latitudes.max
            || reaches(0, -1).latitudes.min > bounds.latitudes.min
            || reaches(1, 0).longitudes.max < bounds.longitudes.max
            || reaches(-1, 0).longitudes.min > bounds.longitudes.min;
        if too_small && center.steps > 1 {
            center = Cell::containing(middle, center.steps - 1);
        }
        // The center of a wide polygon may be far from the middle of its bounds.
        while is_polygon && center.steps > 1 && !center.surroundings_cover(bounds) {
            center = Cell::containing(middle, center.steps - 1);
        }

        let area = center.area();
        // A neighbour is not needed if the center cell already extends past the bounds on its side.
        let needed = |east: i32, north: i32| {
            center.steps < 2
                || !((north < 0 && area.latitudes.min < bounds.latitudes.min)
                    || (north > 0 && area.latitudes.max > bounds.latitudes.max)
                    || (east < 0 && area.longitudes.min < bounds.longitudes.min)
                    || (east > 0 && area.longitudes.max > bounds.longitudes.max))
        };

        let neighbours = [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let mut cells = vec![center];
        for (east, north) in neighbours {
            let cell = center.neighbour(east, north);
            // For a very large shape, several neighbours can be the same cell.
            let is_new = cells.len() == 1 || cells.last() != Some(&cell);
            if needed(east, north) && is_new {
                cells.push(cell);
            }
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;
    use proptest::prelude::*;

    use super::*;

    const PALERMO: Point = Point { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: Point = Point { longitude: 15.087269, latitude: 37.502669 };

    /// Replies of Redis 7.2 for the places in its documentation.
    #[test]
    fn results_equal_those_of_redis() {
        assert_eq!(PALERMO.to_score(), 3479099956230698.0);
        assert_eq!(CATANIA.to_score(), 3479447370796909.0);
        assert_eq!(&Point::of_score(3479099956230698.0).to_geohash(), b"sqc8b49rny0");
        assert_eq!(&Point::of_score(3479447370796909.0).to_geohash(), b"sqdtr74hyu0");
        let (a, b) = (Point::of_score(3479099956230698.0), Point::of_score(3479447370796909.0));
        assert_eq!(a.longitude, 13.361389338970184);
        assert_eq!(a.latitude, 38.1155563954963);
        assert_eq!(format!("{:.4}", a.distance_m(b)), "166274.1516");
    }

    #[test]
    fn every_score_gives_a_valid_place() {
        for score in [0.0, -1.0, -1e300, 1e300, f64::INFINITY, 1.8e19, 9.3e18, 4503599627370496.0] {
            assert!(Point::of_score(score).is_valid(), "{score}");
        }
        assert_eq!(cell_number(-1.0), u64::MAX);
        assert_eq!(cell_number(f64::INFINITY), 0);
        assert_eq!(cell_number((1u64 << 63) as f64), 1 << 63);
    }

    fn point() -> impl Strategy<Value = Point> {
        (-180.0..=180.0f64, -85.05112878..=85.05112878f64)
            .prop_map(|(longitude, latitude)| Point { longitude, latitude })
    }

    #[test]
    fn the_cells_of_a_wide_polygon_cover_it_once() {
        let mut rng = Rng::seeded(1);
        let mut pick = |span: Span, parts: u64| {
            span.min + (span.max - span.min) * rng.below(parts + 1) as f64 / parts as f64
        };
        let mut position =
            |parts| Point { longitude: pick(LONGITUDES, parts), latitude: pick(LATITUDES, parts) };
        for count in (3..7).cycle().take(4000) {
            let vertices: Vec<Point> = (0..count).map(|_| position(4)).collect();
            let cells = Shape::polygon(&vertices).cells();
            for point in (0..20).map(|_| position(9973)).filter(|&it| encloses(&vertices, it)) {
                let holds = |cell: &&Cell| Cell::containing(point, cell.steps) == **cell;
                assert_eq!(cells.iter().filter(holds).count(), 1, "{point:?} in {vertices:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn bits_alternate(even: u32, odd: u32) {
            let number = interleave(even, odd);
            prop_assert_eq!(deinterleave(number), (even, odd));
            for bit in 0..32 {
                prop_assert_eq!(number >> (2 * bit) & 1, u64::from(even >> bit & 1));
                prop_assert_eq!(number >> (2 * bit + 1) & 1, u64::from(odd >> bit & 1));
            }
        }

        #[test]
        fn decoded_places_are_near_the_original(point in point()) {
            let decoded = Point::of_score(point.to_score());
            prop_assert!(point.distance_m(decoded) < 1.0);
        }

        #[test]
        fn neighbours_of_neighbours_lead_back(point in point(), steps in 1..=26u32) {
            let cell = Cell::containing(point, steps);
            for (east, north) in [(0, 1), (1, 0), (1, 1), (-1, 1)] {
                prop_assert_eq!(cell.neighbour(east, north).neighbour(-east, -north), cell);
            }
        }

        /// Every place in a shape lies in one of the shape's cells, unless the shape reaches around
        /// the world.
        #[test]
        fn cells_contain_the_shape(
            center in (-100.0..100.0f64, -60.0..60.0f64),
            offset in (-1.0..1.0f64, -1.0..1.0f64),
            (width, height) in (0.1..900.0f64, 0.1..900.0f64),
            circle: bool,
        ) {
            let center = Point { longitude: center.0, latitude: center.1 };
            let outline = match circle {
                true => Outline::Circle { radius: width },
                false => Outline::Box { width, height },
            };
            let shape = Shape { center, unit_m: 1000.0, outline };
            let scale = width.max(height) / 50.0;
            let point = Point {
                longitude: center.longitude + offset.0 * scale,
                latitude: center.latitude + offset.1 * scale / 2.0,
            };
            let point = Point::of_score(point.to_score());
            if shape.distance_m(point).is_some() {
                let score = point.to_score();
                let found = shape.cells().into_iter().any(|cell| {
                    let (min, max) = cell.scores();
                    (min..max).contains(&score)
                });
                prop_assert!(found);
            }
        }
    }
}
