//! Spatial relations of simple shapes.

use std::sync::Arc;

use super::*;

const SQUARE: &str = "POLYGON((0 0, 0 10, 10 10, 10 0, 0 0))";
const FRAME: &str = "POLYGON((0 0, 0 10, 10 10, 10 0, 0 0), (4 4, 6 4, 6 6, 4 6, 4 4))";
const CUP: &str = "POLYGON((0 0, 0 10, 3 10, 3 3, 7 3, 7 10, 10 10, 10 0))";

fn shape(text: &str, surface: Surface) -> Shape {
    Shape::parse(text.as_bytes(), surface).unwrap()
}

/// Returns whether the first shape is within the second, and whether the shapes intersect.
fn relate(one: &str, other: &str, surface: Surface) -> (bool, bool) {
    let (one, other) = (shape(one, surface), shape(other, surface));
    assert_eq!(one.intersects(&other), other.intersects(&one));
    (one.is_within(&other), one.intersects(&other))
}

#[test]
fn relations_of_simple_shapes() {
    for (why, one, other, want) in [
        ("inside", "POINT(5 5)", SQUARE, (true, true)),
        ("on the border", "POINT(0 5)", SQUARE, (false, true)),
        ("at a corner", "point (10 10)", SQUARE, (false, true)),
        ("below a corner", "POINT(0 -1)", SQUARE, (false, false)),
        ("in a hole", "POINT(5 5)", FRAME, (false, false)),
        ("the same point", "POINT(1 2)", "POINT(1 2)", (true, true)),
        ("the same polygon", FRAME, FRAME, (true, true)),
        ("with a hole more", FRAME, SQUARE, (true, true)),
        ("covers a hole", SQUARE, FRAME, (false, true)),
        ("fills a hole", "POLYGON((4 4, 6 4, 6 6, 4 6))", FRAME, (false, true)),
        ("lies in a hole", "POLYGON((4.5 4.5, 5.5 4.5, 5 5.5))", FRAME, (false, false)),
        ("touches from inside", "POLYGON((0 2, 0 4, 2 3))", SQUARE, (true, true)),
        ("touches from outside", "POLYGON((0 2, -2 4, -2 1))", SQUARE, (false, true)),
        ("spans a gap", "POLYGON((1 8, 9 8, 5 1))", CUP, (false, true)),
        ("closes a gap", "POLYGON((3 10, 7 10, 7 3, 3 3))", CUP, (false, true)),
        ("is around", "POLYGON((-9 -9, -9 40, 40 -9))", CUP, (false, true)),
    ] {
        for surface in [Surface::Flat, Surface::Spherical] {
            assert_eq!(relate(one, other, surface), want, "{why}, {surface:?}");
        }
    }
}

#[test]
fn spherical_shapes_wrap_around() {
    let pacific = "POLYGON((170 -10, 170 10, -170 10, -170 -10))";
    let arctic = "POLYGON((0 70, 90 70, 180 70, -90 70))";
    let antarctic = "POLYGON((0 -70, 90 -70, 180 -70, -90 -70))";
    let band = "POLYGON((-60 50, -60 60, 60 60, 60 50))";
    for (point, polygon, is_inside) in [
        ("POINT(180 0)", pacific, true),
        ("POINT(-175 5)", pacific, true),
        ("POINT(0 0)", pacific, false),
        ("POINT(45 89)", arctic, true),
        ("POINT(0 90)", arctic, true),
        ("POINT(45 -89)", arctic, false),
        ("POINT(45 -89)", antarctic, true),
        ("POINT(45 0)", antarctic, false),
        // A great-circle arc bends towards the pole.
        ("POINT(0 55)", band, false),
        ("POINT(0 70)", band, true),
    ] {
        let want = (is_inside, is_inside);
        assert_eq!(relate(point, polygon, Surface::Spherical), want, "{point} {polygon}");
    }
}

#[test]
fn invalid_shapes_are_rejected() {
    let many = format!("POLYGON(({}0 0))", "1 1,".repeat(20_000));
    let teeth = (0..3000).map(|n| format!("{n} 0, {} 9000,", n + 9000)).collect::<String>();
    let comb = format!("POLYGON(({teeth} 20000 -1))");
    for (text, want) in [
        ("", "unknown geometry type"),
        ("LINESTRING(1 2, 3 4)", "unknown geometry type"),
        ("POINT(1 2", "Expected ')'"),
        ("POINT(1)", "Expected two numbers"),
        ("POINT(1 2) x", "Too many tokens"),
        ("POINT(nan 1)", "out of range"),
        ("POINT(1e300 1)", "out of range"),
        ("POLYGON((1 1, 1 1, 1 1, 1 1))", "too few points"),
        ("POLYGON((0 0, 1 1, 2 2))", "self-intersections"),
        ("POLYGON((0 0, 10 10, 0 10, 10 0))", "self-intersections"),
        (&many, "more than 20000 points"),
        (&comb, "overlapping bounding boxes"),
    ] {
        let error = Shape::parse(text.as_bytes(), Surface::Flat).unwrap_err();
        assert!(error.contains(want), "{text:.40}: {error}");
    }
    assert!(Shape::parse(b"POLYGON((0 0, 180 0, 90 45))", Surface::Spherical).is_err());
}

#[test]
fn search_yields_and_sees_updates() {
    let corner = |n: i32| (f64::from(n) / 100.0 * std::f64::consts::TAU).sin_cos();
    let corners = (0..100).map(corner).map(|(x, y)| format!("{} {}", 10.5 * x, 10.5 * y));
    let disc = format!("POLYGON(({}))", corners.collect::<Vec<_>>().join(","));
    let disc = Arc::new(shape(&disc, Surface::Flat));
    let mut field = ShapeField::default();
    for doc in 0..60 {
        let point = shape(&format!("POINT({} 0)", doc / 2), Surface::Flat);
        field.set(doc, Some(&Arc::new(point)));
    }
    (0..19).for_each(|doc| field.set(doc, None));
    field.set(59, Some(&disc));
    let find = |relation| {
        let mut search = ShapeSearch::new(relation, disc.clone());
        let found = std::iter::repeat_with(|| search.run(&field, &mut 1)).flatten().next();
        found.unwrap().into_iter().collect::<Vec<_>>()
    };
    assert_eq!(find(Relation::Within), [19, 20, 21, 59]);
    assert_eq!(find(Relation::Contains), [59]);
    assert_eq!(find(Relation::Disjoint), (22..59).collect::<Vec<_>>());
}

#[test]
fn box_relations_match_interval_relations() {
    let sides: Vec<(u8, u8)> =
        (0..4).flat_map(|from| (from + 1..5).map(move |to| (from, to))).collect();
    let boxes: Vec<_> = sides.iter().flat_map(|x| sides.iter().map(|y| [*x, *y])).collect();
    let text = |[(a, b), (c, d)]: [(u8, u8); 2]| {
        format!("POLYGON(({a} {c}, {b} {c}, {b} {d}, {a} {d}, {a} {c}))")
    };
    for one in &boxes {
        for other in &boxes {
            let is_within =
                one.iter().zip(other).all(|(one, other)| other.0 <= one.0 && one.1 <= other.1);
            let intersects =
                one.iter().zip(other).all(|(one, other)| other.0 <= one.1 && one.0 <= other.1);
            let found = relate(&text(*one), &text(*other), Surface::Flat);
            assert_eq!(found, (is_within, intersects), "{one:?} {other:?}");
        }
    }
}
