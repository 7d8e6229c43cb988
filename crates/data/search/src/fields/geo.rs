//! `GEO` fields.

use slotward_types::Defrag;
use slotward_types::geo::{BITS, EARTH_RADIUS, LATITUDE_MAX, distance, gather, spread};

use super::{NumericField, Range};
use crate::error::SearchError;
use crate::store::IdRange;

/// Maximum number of cell ranges that cover a circle. A higher limit gives a tighter fit but costs
/// more lookups.
const COVER_RANGES_MAX: usize = 24;

/// A distance unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum GeoUnit {
    Metres,
    Kilometres,
    Feet,
    Miles,
}

impl GeoUnit {
    const ALL: [(GeoUnit, &str, f64); 4] = [
        (GeoUnit::Metres, "m", 1.0),
        (GeoUnit::Kilometres, "km", 1000.0),
        (GeoUnit::Feet, "ft", 0.3048),
        (GeoUnit::Miles, "mi", 1609.34),
    ];

    /// Looks up a unit by name.
    pub fn from_name(name: &[u8]) -> Option<GeoUnit> {
        let found =
            GeoUnit::ALL.iter().find(|(_, known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(unit, ..)| *unit)
    }

    /// The unit's name.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    fn metres(self) -> f64 {
        self.row().2
    }

    fn row(self) -> &'static (GeoUnit, &'static str, f64) {
        GeoUnit::ALL.iter().find(|(unit, ..)| *unit == self).expect("every unit has a row")
    }
}

/// A radius filter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Circle {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
    pub(crate) radius: f64,
    pub(crate) unit: GeoUnit,
}

/// A circle and the cell ranges that cover it.
#[derive(Debug, Clone)]
pub(crate) struct Area {
    circle: Circle,
    cover: Vec<Range>,
}

impl From<Circle> for Area {
    fn from(circle: Circle) -> Area {
        Area { circle, cover: circle.cover() }
    }
}

/// Document coordinates, stored as geohash cells about half a metre wide.
#[derive(Debug, Default)]
pub(crate) struct GeoField {
    cells: NumericField,
}

impl GeoField {
    /// Replaces a document's points, given as (longitude, latitude).
    pub(crate) fn set(&mut self, doc: u32, points: &[(f64, f64)]) {
        let cells: Vec<f64> = points.iter().map(|&point| cell_of(point) as f64).collect();
        self.cells.set(doc, &cells);
    }

    /// Whether the document has a point in the circle.
    pub(crate) fn matches(&self, doc: u32, area: &Area) -> bool {
        let Area { circle, cover } = area;
        let radius = circle.radius * circle.unit.metres();
        let centre = (circle.longitude, circle.latitude);
        self.cells.doc_values(doc).any(|cell| {
            // Check the cover first: most points are far away, and distances are expensive.
            cover.iter().any(|range| range.contains(cell))
                && distance(centre, cell_centre(cell as u64)) <= radius
        })
    }

    /// An overestimate of the number of documents in the circle.
    pub(crate) fn count(&self, area: &Area) -> usize {
        area.cover.iter().map(|range| self.cells.count(range)).sum()
    }

    /// Candidate documents for the circle, including false positives near the boundary.
    pub(crate) fn docs_near(&self, area: &Area) -> impl Iterator<Item = u32> + '_ {
        area.cover.clone().into_iter().flat_map(|range| self.cells.docs(range))
    }

    /// The cells by document.
    pub(crate) fn cells(&self) -> &NumericField {
        &self.cells
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.cells.heap_bytes()
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.cells.defragment(ids, defrag)
    }
}

/// Whether the coordinates are in the indexable range.
pub(crate) fn is_valid_point((longitude, latitude): (f64, f64)) -> bool {
    (-180.0..=180.0).contains(&longitude) && (-LATITUDE_MAX..=LATITUDE_MAX).contains(&latitude)
}

/// A quadtree node: its first cell and depth.
#[derive(Debug, Clone, Copy)]
struct Square {
    first: u64,
    depth: u32,
}

impl Square {
    /// The longitude range and the latitude range.
    fn bounds(self) -> [(f64, f64); 2] {
        let size = 1u64 << (BITS - self.depth);
        let scale = |at: u64, max: f64| (at as f64 / f64::from(1u32 << BITS) * 2.0 - 1.0) * max;
        let sides = [(gather(self.first), 180.0), (gather(self.first >> 1), LATITUDE_MAX)];
        sides.map(|(at, max)| (scale(at, max), scale(at + size, max)))
    }

    fn quadrants(self) -> impl Iterator<Item = Square> {
        let depth = self.depth + 1;
        (0..4).map(move |n| Square { first: self.first + (n << (2 * (BITS - depth))), depth })
    }

    fn range(self) -> Range {
        let last = self.first + ((1u64 << (2 * (BITS - self.depth))) - 1);
        Range::closed(self.first as f64, last as f64)
    }
}

impl Circle {
    /// The centre may be beyond the indexable latitudes, and the radius may be infinite.
    pub(crate) fn new(
        (longitude, latitude): (f64, f64),
        radius: f64,
        unit: GeoUnit,
    ) -> Result<Circle, SearchError> {
        if radius <= 0.0 || radius.is_nan() {
            return Err(SearchError::new("Invalid GeoFilter radius"));
        }
        if !(-180.0..=180.0).contains(&longitude) || !(-90.0..=90.0).contains(&latitude) {
            return Err(SearchError::new("Invalid GeoFilter lat/lon"));
        }
        Ok(Circle { longitude, latitude, radius, unit })
    }

    /// The cell ranges that cover the circle.
    fn cover(&self) -> Vec<Range> {
        let angle = (self.radius * self.unit.metres() / EARTH_RADIUS).min(std::f64::consts::PI);
        let south = self.latitude - angle.to_degrees();
        let north = self.latitude + angle.to_degrees();
        // A circle that contains a pole spans all longitudes.
        let half_width = if south <= -90.0 || north >= 90.0 {
            180.0
        } else {
            (angle.sin() / self.latitude.to_radians().cos()).min(1.0).asin().to_degrees()
        };
        let intersects = |square: &Square| {
            let [(west, east), (bottom, top)] = square.bounds();
            // Wrap around at the antimeridian.
            let near = |shift: f64| {
                let middle = self.longitude + shift;
                west <= middle + half_width && east >= middle - half_width
            };
            bottom <= north && top >= south && (near(0.0) || near(360.0) || near(-360.0))
        };
        let mut squares = vec![Square { first: 0, depth: 0 }];
        while squares.len() <= COVER_RANGES_MAX / 4 && squares[0].depth < BITS {
            squares = squares
                .into_iter()
                .flat_map(Square::quadrants)
                .filter(|one| intersects(one))
                .collect();
            if squares.is_empty() {
                break;
            }
        }
        squares.into_iter().map(Square::range).collect()
    }
}

/// A point's geohash: the interleaved bits of both coordinates.
fn cell_of((longitude, latitude): (f64, f64)) -> u64 {
    let step = |at: f64, max: f64| {
        let steps = f64::from(1u32 << BITS);
        (((at / max + 1.0) / 2.0 * steps) as u64).min((1 << BITS) - 1)
    };
    spread(step(longitude, 180.0)) | spread(step(latitude, LATITUDE_MAX)) << 1
}

/// The centre of a cell.
pub(crate) fn cell_centre(cell: u64) -> (f64, f64) {
    let [(west, east), (south, north)] = Square { first: cell, depth: BITS }.bounds();
    ((west + east) / 2.0, (south + north) / 2.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn distances_match_redis() {
        // GEODIST of Palermo and Catania.
        let found = distance((13.361389, 38.115556), (15.087269, 37.502669));
        assert!((found - 166_274.151_6).abs() < 0.2, "{found}");
    }

    #[test]
    fn a_circle_crosses_the_date_line_and_reaches_the_pole() {
        let mut field = GeoField::default();
        field.set(0, &[(179.9, 10.0)]);
        field.set(1, &[(-100.0, 84.9)]);
        for (longitude, latitude, doc) in [(-179.9, 10.0, 0), (80.0, 85.0, 1)] {
            let circle = Circle { longitude, latitude, radius: 1200.0, unit: GeoUnit::Kilometres };
            let area = circle.into();
            assert!(field.docs_near(&area).any(|found| found == doc));
            assert!(field.matches(doc, &area));
        }
    }

    proptest! {
        #[test]
        fn cell_round_trips(longitude in -180.0..180.0, latitude in -85.0..85.0) {
            let point = cell_centre(cell_of((longitude, latitude)));
            prop_assert!(distance(point, (longitude, latitude)) < 0.5);
        }

        #[test]
        fn cover_contains_whole_circle(
            points in prop::collection::vec((-180.0..180.0, -85.0..85.0), 1..60),
            (longitude, latitude) in (-180.0..180.0, -85.0..85.0),
            radius in 0.1f64..8.0,
        ) {
            let mut field = GeoField::default();
            points.iter().enumerate().for_each(|(doc, point)| field.set(doc as u32, &[*point]));
            let radius = 10f64.powf(radius);
            let circle = Circle { longitude, latitude, radius, unit: GeoUnit::Metres };
            let area = circle.into();
            let near: Vec<u32> = field.docs_near(&area).collect();
            prop_assert_eq!(field.count(&area), near.len());
            for (doc, point) in points.iter().enumerate() {
                let apart = distance((longitude, latitude), *point);
                // Points are quantized to the cell centre.
                if (apart - radius).abs() > 1.0 {
                    prop_assert_eq!(field.matches(doc as u32, &area), apart < radius);
                }
                prop_assert!(!field.matches(doc as u32, &area) || near.contains(&(doc as u32)));
            }
        }
    }
}
