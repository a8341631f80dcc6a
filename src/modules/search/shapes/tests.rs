//! Relations and validation, by example and against a comparison of sampled points.

use base::budget::Budget;
use fastrand::Rng;

use super::*;
use crate::work::WorkBudget;

fn parse(text: &str, space: Space) -> Result<Shape, ShapeError> {
    Shape::parse(text.as_bytes(), space, &mut Budget::unlimited())
}

/// Returns the initials of the relations in which the first shape is to the second.
fn relations(first: &Shape, second: &Shape, space: Space) -> String {
    let holds = |relation: &Relation| {
        relation.holds(first, second, space, &mut Budget::unlimited()).unwrap()
    };
    Relation::ALL.into_iter().filter(holds).map(|relation| &relation.keyword()[..1]).collect()
}

#[track_caller]
fn check(space: Space, second: &str, cases: &[(&str, &str)]) {
    let second = parse(second, space).unwrap();
    for (first, expected) in cases {
        assert_eq!(relations(&parse(first, space).unwrap(), &second, space), *expected, "{first}");
    }
}

#[test]
fn boundaries_and_holes() {
    let frame = "POLYGON((0 0, 0 9, 9 9, 9 0, 0 0), (3 3, 6 3, 6 6, 3 6, 3 3))";
    check(
        Space::Flat,
        frame,
        &[
            (frame, "WCI"),
            ("point (1 1)", "WI"),
            ("POINT(3 4)", "I"),
            ("POINT(4 4)", "D"),
            ("POLYGON((3 3, 6 3, 6 6, 3 6))", "I"),
            ("POLYGON((4 4, 5 4, 5 5))", "D"),
            ("POLYGON((0 0, 9 0, 6 3, 3 3))", "WI"),
            ("POLYGON((1 1, 8 1, 8 8, 1 8))", "I"),
            ("POLYGON((1 1, 8 1, 8 8, 1 8), (2 2, 7 2, 7 7, 2 7))", "WI"),
            ("POLYGON((0 0, 0 9, 9 9, 9 0))", "CI"),
            ("POLYGON((9 9, 10 9, 10 10))", "I"),
        ],
    );
}

#[test]
fn edges_on_the_sphere_are_the_shorter_arcs() {
    let arc = [("POINT(0 63)", "WI"), ("POINT(0 52)", "D"), ("POINT(40 55)", "I")];
    check(Space::Spherical, "POLYGON((-40 50, -40 60, 40 60, 40 50))", &arc);
    check(Space::Spherical, "POLYGON((0 80, 90 80, 90 90, 0 90))", &[("POINT(45 89)", "WI")]);
    check(
        Space::Spherical,
        "POLYGON((-170.1 5, -170.1 -5, 170 -5, 170 5), (-175 0, -174 0, -174 1))",
        &[
            ("POINT(180 0)", "WI"),
            ("POINT(-180 0)", "WI"),
            ("POINT(-170.1 1)", "I"),
            ("POINT(-174.1 0.1)", "D"),
            ("POINT(0 0)", "D"),
            ("POLYGON((-179 1, -178 1, -178 2))", "WI"),
            ("POLYGON((160 -9, -160 -9, -160 9, 160 9))", "CI"),
        ],
    );
}

#[test]
fn invalid_shapes_are_refused() {
    for text in [
        "",
        "POINT(1)",
        "POINT(1 2 3)",
        "POINT(1 2) x",
        "POINT(inf 0)",
        "POLYGON()",
        "POLYGON((0 0))",
        "POLYGON((0 0, 1 1, 2 2))",
        "POLYGON((0 0, 5 5, 5 0, 0 5))",
        "POLYGON((0 0, 4 0, 4 4, 4 6, 4 4, 0 4))",
        "POLYGON((0 0, 4 0, 4 4, 2 0, 0 4))",
        "POLYGON((0 0, 4 0, 4 4), (5 5, 6 5, 6 6))",
        "POLYGON((0 0, 4 0, 4 4, 0 4), (2 0, 3 2, 2 4))",
        "POLYGON((0 0, 9 0, 9 9, 0 9), (1 1, 8 1, 8 8), (5 2, 6 2, 6 3))",
    ] {
        assert!(parse(text, Space::Flat).is_err(), "{text}");
    }
    for text in ["POINT(181 0)", "POINT(0 91)", "POLYGON((0 80, 120 80, -120 80))"] {
        assert!(parse(text, Space::Spherical).is_err(), "{text}");
    }
    assert!(parse("POLYGON((0 0, 4 0, 4 4, 0 4), (2 0, 3 2, 1 2))", Space::Flat).is_ok());
}

/// Returns a valid polygon, possibly with a hole, whose edges are horizontal, vertical or diagonal
/// lines between the points of a small grid. Such polygons often touch each other.
fn grid_polygon(rng: &mut Rng) -> Shape {
    let is_straight = |(a, b): (&[i32; 2], &[i32; 2])| {
        let [east, north] = [b[0] - a[0], b[1] - a[1]];
        east == 0 || north == 0 || east.abs() == north.abs()
    };
    let ring = |rng: &mut Rng| loop {
        let points = Vec::from_iter((0..rng.usize(3..7)).map(|_| [rng.i32(0..5), rng.i32(0..5)]));
        if points.iter().zip(points.iter().cycle().skip(1)).all(is_straight) {
            return Vec::from_iter(points.iter().map(|[x, y]| format!("{x} {y}"))).join(",");
        }
    };

    let mut shell = ring(rng);
    if rng.u8(..4) == 0 {
        shell = format!("0 0,4 0,4 4,0 4),({shell}");
    }
    parse(&format!("POLYGON(({shell}))"), Space::Flat).unwrap_or_else(|_| grid_polygon(rng))
}

#[test]
fn polygons_relate_like_the_sets_of_their_points() {
    let mut rng = Rng::with_seed(1);
    // Steps of a quarter reach each crossing of two edges, and each area that the edges enclose.
    let samples = |shape: &Shape| {
        let covers = |at: u32| {
            let point =
                Shape::Point(Point { x: f64::from(at % 17) / 4.0, y: f64::from(at / 17) / 4.0 });
            point.intersects(shape, &mut Budget::unlimited()).unwrap()
        };
        crate::DocSet::from_iter((0..17 * 17).filter(|&at| covers(at)))
    };
    let shapes = Vec::from_iter((0..120).map(|_| grid_polygon(&mut rng)));
    let sets = Vec::from_iter(shapes.iter().map(samples));

    for (first, first_set) in shapes.iter().zip(&sets) {
        for (second, second_set) in shapes.iter().zip(&sets) {
            let within = if first_set.is_subset(second_set) { "W" } else { "" };
            let contains = if second_set.is_subset(first_set) { "C" } else { "" };
            let meets = if first_set.is_disjoint(second_set) { "D" } else { "I" };
            let expected = [within, contains, meets].concat();
            assert_eq!(relations(first, second, Space::Flat), expected, "{first:?} {second:?}");
        }
    }
}

#[test]
fn a_search_finds_all_shapes_that_intersect_however_often_it_pauses() {
    let mut rng = Rng::with_seed(2);
    let mut random_shape = || {
        let [x, y] = [rng.f64() * 40.0 + 160.0, rng.f64() * 20.0];
        let size = 0.5f64.powi(rng.i32(-4..6));
        let [west, east] = [x, x + size].map(|x| if x > 180.0 { x - 360.0 } else { x });
        let text = match rng.u8(..4) {
            0 => format!("POINT({west} {y})"),
            _ => format!("POLYGON(({west} {y}, {east} {y}, {east} {}))", y + size),
        };
        parse(&text, Space::Spherical).unwrap()
    };

    let mut fields = ShapeFields::default();
    for id in (0..200).chain(0..50) {
        fields.set(id, vec![(0, vec![random_shape()])]);
    }
    for _ in 0..30 {
        let shape = random_shape();
        let clause = ShapeClause {
            field: 0,
            space: Space::Spherical,
            relation: Relation::Intersects,
            shape,
        };
        let mut search = ShapeSearch::new(&clause);
        let mut steps = std::iter::repeat_with(|| search.advance(&fields, &mut WorkBudget::new(1)));
        let candidates = steps.find_map(|found| found).unwrap();
        assert!(candidates.len() < 100);

        for id in (0..200).filter(|&id| !candidates.contains(id)) {
            assert!(!fields.matches(id, &clause, &mut WorkBudget::new(1)));
        }
    }

    for id in 0..200 {
        fields.remove(id);
    }
    assert_eq!(fields.heap_bytes(), 0);
}

#[test]
fn the_cost_of_a_detailed_polygon_is_about_linear() {
    const COUNT: usize = 5000;
    let corner = |at: usize| {
        let (sine, cosine) = (at as f64 / COUNT as f64 * std::f64::consts::TAU).sin_cos();
        format!("{cosine} {sine}")
    };
    let text = format!("POLYGON(({}))", Vec::from_iter((0..COUNT).map(corner)).join(","));

    let mut budget = Budget::new(1000 * COUNT, usize::MAX);
    let circle = Shape::parse(text.as_bytes(), Space::Spherical, &mut budget).unwrap();
    assert_eq!(Relation::Within.holds(&circle, &circle, Space::Spherical, &mut budget), Ok(true));
}
