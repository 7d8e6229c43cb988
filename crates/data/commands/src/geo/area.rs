//! Geohash encoding, distances, and the grid cells that a search must scan.
//!
//! A score is a 52-bit geohash: longitude and latitude bits interleaved, longitude first, so nearby
//! points usually have nearby scores.

use std::f64::consts::PI;

use slotward_types::geo::{BITS, EARTH_RADIUS, LATITUDE_MAX, gather, spread};

/// Half the circumference in the Mercator projection, in metres.
const MERCATOR_MAX: f64 = 20_037_726.37;

const LONGITUDES: Span = Span { min: -180.0, max: 180.0 };
/// Latitude limits of the Mercator projection (EPSG:900913).
const LATITUDES: Span = Span { min: -LATITUDE_MAX, max: LATITUDE_MAX };

#[derive(Debug, Clone, Copy, PartialEq)]
struct Span {
    min: f64,
    max: f64,
}

impl Span {
    fn contains(self, value: f64) -> bool {
        (self.min..=self.max).contains(&value)
    }

    /// Returns which of the 2^steps intervals contains `value`. The upper bound maps past the last
    /// one, as in Redis.
    fn interval_index(self, value: f64, steps: u32) -> u64 {
        let fraction = (value - self.min) / (self.max - self.min);
        (fraction * (1u64 << steps) as f64) as u64 & 0xffff_ffff
    }

    fn interval(self, index: u64, steps: u32) -> Span {
        let count = (1u64 << steps) as f64;
        let edge = |index: u64| self.min + index as f64 / count * (self.max - self.min);
        Span { min: edge(index), max: edge(index + 1) }
    }
}

/// Longitude and latitude in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct GeoPoint {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl GeoPoint {
    /// Whether the coordinates are in the supported range.
    pub(super) fn is_valid(self) -> bool {
        LONGITUDES.contains(self.longitude) && LATITUDES.contains(self.latitude)
    }

    /// Encodes the point as a score.
    pub(super) fn score(self) -> u64 {
        Cell::of(self, BITS).bits()
    }

    /// Decodes a score to the center of its cell.
    pub(super) fn from_score(score: f64) -> GeoPoint {
        let cell = Cell::from_bits(score as u64);
        let (longitudes, latitudes) = cell.spans();
        GeoPoint {
            longitude: ((longitudes.min + longitudes.max) / 2.0)
                .clamp(LONGITUDES.min, LONGITUDES.max),
            latitude: ((latitudes.min + latitudes.max) / 2.0).clamp(LATITUDES.min, LATITUDES.max),
        }
    }

    /// Returns the standard 11-character geohash, whose latitudes span pole to pole. There are too
    /// few bits for the last character, so it is always 0.
    pub(super) fn geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let longitude = LONGITUDES.interval_index(self.longitude, BITS);
        let latitude = Span { min: -90.0, max: 90.0 }.interval_index(self.latitude, BITS);
        let bits = interleave(longitude, latitude);
        std::array::from_fn(|index| match index {
            10 => ALPHABET[0],
            _ => ALPHABET[(bits >> (52 - (index + 1) * 5) & 31) as usize],
        })
    }

    /// Great-circle distance to `other`, in metres.
    ///
    /// Rounds in the same order as Redis, so it does not use [`slotward_types::geo::distance`].
    pub(super) fn distance(self, other: GeoPoint) -> f64 {
        let half_longitude = ((radians(other.longitude) - radians(self.longitude)) / 2.0).sin();
        if half_longitude == 0.0 {
            return latitude_distance(self.latitude, other.latitude);
        }
        let a = radians(self.latitude);
        let b = radians(other.latitude);
        let half_latitude = ((b - a) / 2.0).sin();
        let chord =
            half_latitude * half_latitude + a.cos() * b.cos() * half_longitude * half_longitude;
        2.0 * EARTH_RADIUS * chord.sqrt().asin()
    }
}

fn latitude_distance(a: f64, b: f64) -> f64 {
    EARTH_RADIUS * (radians(b) - radians(a)).abs()
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

/// Interleaves the bits, with the latitude in the lowest bit.
fn interleave(longitude: u64, latitude: u64) -> u64 {
    spread(latitude) | spread(longitude) << 1
}

/// A cell of a grid of 2^steps by 2^steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    longitude: u64,
    latitude: u64,
    steps: u32,
}

impl Cell {
    fn of(point: GeoPoint, steps: u32) -> Cell {
        Cell {
            longitude: LONGITUDES.interval_index(point.longitude, steps),
            latitude: LATITUDES.interval_index(point.latitude, steps),
            steps,
        }
    }

    fn from_bits(bits: u64) -> Cell {
        Cell { longitude: gather(bits >> 1), latitude: gather(bits), steps: BITS }
    }

    fn bits(self) -> u64 {
        interleave(self.longitude, self.latitude)
    }

    fn spans(self) -> (Span, Span) {
        let longitudes = LONGITUDES.interval(self.longitude, self.steps);
        (longitudes, LATITUDES.interval(self.latitude, self.steps))
    }

    /// Returns the cell offset by `east` and `north` cells, wrapping around the globe.
    fn offset(self, east: i64, north: i64) -> Cell {
        // A span's upper bound maps past the last cell. Do not wrap it, since its scores do not.
        let step = |index: u64, by: i64| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Cell {
            longitude: step(self.longitude, east),
            latitude: step(self.latitude, north),
            steps: self.steps,
        }
    }

    /// The cell's half-open score range.
    pub(super) fn score_range(self) -> (f64, f64) {
        let shift = 2 * (BITS - self.steps);
        ((self.bits() << shift) as f64, ((self.bits() + 1) << shift) as f64)
    }
}

/// The shape of a search. Lengths are in metres.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Shape {
    /// A circle around the center.
    Circle { radius: f64 },
    /// A rectangle around the center.
    Rectangle { width: f64, height: f64 },
    /// A polygon with these vertices.
    Polygon(Vec<GeoPoint>),
}

impl Shape {
    pub(super) fn is_circle(&self) -> bool {
        matches!(self, Shape::Circle { .. })
    }

    pub(super) fn is_rectangle(&self) -> bool {
        matches!(self, Shape::Rectangle { .. })
    }

    pub(super) fn is_polygon(&self) -> bool {
        matches!(self, Shape::Polygon(_))
    }
}

/// A shape and its center.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Area {
    pub(super) center: GeoPoint,
    pub(super) shape: Shape,
}

/// A bounding box.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    longitudes: Span,
    latitudes: Span,
}

impl Area {
    /// Creates a polygon centered on the spherical centroid of its vertices.
    pub(super) fn polygon(vertices: Vec<GeoPoint>) -> Area {
        let mut x = 0.0;
        let mut y = 0.0;
        let mut z = 0.0;
        for vertex in &vertices {
            let east = radians(vertex.longitude);
            let north = radians(vertex.latitude);
            x += north.cos() * east.cos();
            y += north.cos() * east.sin();
            z += north.sin();
        }
        // Avoid `hypot`, which would raise the minimum C library version.
        let center = GeoPoint {
            longitude: degrees(y.atan2(x)),
            latitude: degrees(z.atan2((x * x + y * y).sqrt())).clamp(LATITUDES.min, LATITUDES.max),
        };
        Area { center, shape: Shape::Polygon(vertices) }
    }

    /// Returns the point's distance from the center in metres, if it is within the area.
    pub(super) fn distance_within(&self, point: GeoPoint) -> Option<f64> {
        let is_within = match &self.shape {
            Shape::Circle { radius } => {
                let distance = self.center.distance(point);
                return (distance <= *radius).then_some(distance);
            }
            Shape::Rectangle { width, height } => {
                let same_latitude = GeoPoint { latitude: point.latitude, ..self.center };
                latitude_distance(point.latitude, self.center.latitude) <= height / 2.0
                    && point.distance(same_latitude) <= width / 2.0
            }
            Shape::Polygon(vertices) => is_inside(vertices, point),
        };
        is_within.then(|| self.center.distance(point))
    }

    /// Returns the distinct cells that cover the area, in Redis's order.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let bounds = self.bounds();
        let mut steps = steps_for(self.bounding_radius(), self.center.latitude);
        let mut cell = Cell::of(self.center, steps);
        // One step is enough for circles and rectangles; polygons may reach further on one side.
        let retries = if self.shape.is_polygon() { BITS } else { 1 };
        for _ in 0..retries {
            if steps == 1 || covers(cell, bounds) {
                break;
            }
            steps -= 1;
            cell = Cell::of(self.center, steps);
        }
        let mut cells: Vec<Cell> = Vec::with_capacity(9);
        for (east, north) in
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
        {
            let neighbour = cell.offset(east, north);
            // In a coarse grid, opposite neighbours can wrap around to the same cell.
            if (steps < 2 || overlaps_neighbour(cell, bounds, east, north))
                && !cells.contains(&neighbour)
            {
                cells.push(neighbour);
            }
        }
        cells
    }

    /// Distance from the center to the farthest point, in metres.
    fn bounding_radius(&self) -> f64 {
        match &self.shape {
            Shape::Circle { radius } => *radius,
            Shape::Rectangle { width, height } => (width * width + height * height).sqrt() / 2.0,
            Shape::Polygon(vertices) => {
                let distances = vertices.iter().map(|vertex| self.center.distance(*vertex));
                distances.fold(0.0, f64::max)
            }
        }
    }

    fn bounds(&self) -> Bounds {
        let (width, height) = match &self.shape {
            Shape::Circle { radius } => (*radius, *radius),
            Shape::Rectangle { width, height } => (width / 2.0, height / 2.0),
            Shape::Polygon(vertices) => {
                let span = |of: fn(&GeoPoint) -> f64| Span {
                    min: vertices.iter().map(of).fold(f64::INFINITY, f64::min),
                    max: vertices.iter().map(of).fold(f64::NEG_INFINITY, f64::max),
                };
                return Bounds {
                    longitudes: span(|at| at.longitude),
                    latitudes: span(|at| at.latitude),
                };
            }
        };
        let GeoPoint { longitude, latitude } = self.center;
        let north = degrees(height / EARTH_RADIUS);
        // Meridians converge towards the poles, so use the edge nearer to a pole.
        let polar_edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = degrees(width / EARTH_RADIUS / radians(polar_edge).cos());
        Bounds {
            longitudes: Span { min: longitude - east, max: longitude + east },
            latitudes: Span { min: latitude - north, max: latitude + north },
        }
    }
}

/// Point-in-polygon test by ray casting (even-odd rule).
fn is_inside(vertices: &[GeoPoint], point: GeoPoint) -> bool {
    let previous = vertices.iter().cycle().skip(vertices.len().saturating_sub(1));
    let crossings = previous.zip(vertices).filter(|(a, b)| {
        let between = (a.latitude > point.latitude) != (b.latitude > point.latitude);
        between && {
            let fraction = (point.latitude - b.latitude) / (a.latitude - b.latitude);
            point.longitude < (a.longitude - b.longitude) * fraction + b.longitude
        }
    });
    crossings.count() % 2 == 1
}

/// Returns the finest precision at which a cell and its neighbours cover `radius` metres.
fn steps_for(mut radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return BITS;
    }
    let mut steps = 1;
    while radius < MERCATOR_MAX {
        radius *= 2.0;
        steps += 1;
    }
    // Add a safety margin, larger near the poles.
    steps -= 2;
    steps -= i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    steps.clamp(1, BITS as i32) as u32
}

/// Whether the cell and its neighbours reach as far as the bounds on all four sides.
fn covers(cell: Cell, bounds: Bounds) -> bool {
    let (_, north) = cell.offset(0, 1).spans();
    let (_, south) = cell.offset(0, -1).spans();
    let (east, _) = cell.offset(1, 0).spans();
    let (west, _) = cell.offset(-1, 0).spans();
    north.max >= bounds.latitudes.max
        && south.min <= bounds.latitudes.min
        && east.max >= bounds.longitudes.max
        && west.min <= bounds.longitudes.min
}

/// Whether the bounds go beyond the cell on the sides where this neighbour is.
fn overlaps_neighbour(cell: Cell, bounds: Bounds, east: i64, north: i64) -> bool {
    let (longitudes, latitudes) = cell.spans();
    let side = |step: i64, cell_span: Span, search_span: Span| match step {
        1 => cell_span.max <= search_span.max,
        -1 => cell_span.min >= search_span.min,
        _ => true,
    };
    side(east, longitudes, bounds.longitudes) && side(north, latitudes, bounds.latitudes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PALERMO: GeoPoint = GeoPoint { longitude: 13.361389, latitude: 38.115556 };

    #[test]
    fn scores_match_redis() {
        assert_eq!(PALERMO.score(), 3_479_099_956_230_698);
        assert_eq!(&GeoPoint::from_score(PALERMO.score() as f64).geohash(), b"sqc8b49rny0");
        let catania = GeoPoint { longitude: 15.087269, latitude: 37.502669 };
        let point = |of: GeoPoint| GeoPoint::from_score(of.score() as f64);
        assert_eq!(format!("{:.4}", point(PALERMO).distance(point(catania))), "166274.1516");
    }

    #[test]
    fn extreme_coordinates_have_scores() {
        for longitude in [-180.0, 180.0] {
            for latitude in [LATITUDES.min, LATITUDES.max] {
                let point = GeoPoint { longitude, latitude };
                assert!(point.is_valid());
                assert!(GeoPoint::from_score(point.score() as f64).is_valid());
            }
        }
    }

    #[test]
    fn polygon_contains_interior_points() {
        let at = |longitude, latitude| GeoPoint { longitude, latitude };
        let vertices =
            vec![at(0.0, 0.0), at(10.0, 0.0), at(10.0, 10.0), at(5.0, 2.0), at(0.0, 10.0)];
        let area = Area::polygon(vertices);
        for (why, point, want) in [
            ("inside", at(1.0, 1.0), true),
            ("in the notch", at(5.0, 5.0), false),
            ("under the notch", at(5.0, 1.0), true),
            ("to the west", at(-1.0, 5.0), false),
            ("to the north", at(1.0, 11.0), false),
        ] {
            assert_eq!(area.distance_within(point).is_some(), want, "{why}");
        }
    }

    fn point() -> impl Strategy<Value = GeoPoint> {
        (-180.0..180.0, -80.0..80.0)
            .prop_map(|(longitude, latitude)| GeoPoint { longitude, latitude })
    }

    proptest! {
        #[test]
        fn score_decodes_near_its_point(point in point()) {
            let kept = GeoPoint::from_score(point.score() as f64);
            prop_assert!(point.distance(kept) < 1.0);
            prop_assert_eq!(kept.score(), point.score());
        }

        #[test]
        fn cells_cover_the_search_area(
            center in point(),
            radius in 1.0..500_000.0f64,
            (east, north) in (-1.0..1.0f64, -1.0..1.0f64),
        ) {
            // Searches do not cross the antimeridian, as in Redis.
            prop_assume!(center.longitude.abs() < 140.0 && center.latitude.abs() < 70.0);
            let other = GeoPoint {
                longitude: center.longitude + degrees(east * radius / EARTH_RADIUS),
                latitude: center.latitude + degrees(north * radius / EARTH_RADIUS),
            };
            let other = GeoPoint::from_score(other.score() as f64);
            for shape in [
                Shape::Circle { radius },
                Shape::Rectangle { width: radius * 1.5, height: radius },
            ] {
                let area = Area { center, shape };
                if area.distance_within(other).is_some() {
                    let score = other.score() as f64;
                    let holds = |cell: &Cell| {
                        let (first, end) = cell.score_range();
                        (first..end).contains(&score)
                    };
                    prop_assert!(area.cells().iter().any(holds), "{area:?} {other:?}");
                }
            }
        }
    }
}
