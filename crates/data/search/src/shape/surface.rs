//! Planar and spherical geometry of points and edges.
//!
//! Both use three coordinates. A spherical point is a unit vector, so the poles and the
//! antimeridian need no special cases. A spherical edge is the shorter great-circle arc.

use rstar::AABB;

/// Relative tolerance for point equality, since decimal fractions are inexact.
const RELATIVE_TOLERANCE: f64 = 1e-12;

/// A coordinate system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Surface {
    /// `FLAT`: points are x and y.
    Flat,
    /// `SPHERICAL`: points are longitude and latitude.
    Spherical,
}

pub(super) type Point = [f64; 3];
pub(super) type Edge = (Point, Point);
/// An axis-aligned bounding box.
pub(super) type Bounds = AABB<Point>;

fn minus(a: Point, b: Point) -> Point {
    [a[0] - b[0], a[1] - b[1], a[2] - b[2]]
}

fn plus(a: Point, b: Point) -> Point {
    [a[0] + b[0], a[1] + b[1], a[2] + b[2]]
}

fn dot(a: Point, b: Point) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn cross(a: Point, b: Point) -> Point {
    [a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]]
}

fn length(a: Point) -> f64 {
    dot(a, a).sqrt()
}

/// The distance within which points touch each other or an edge.
fn tolerance(points: &[Point]) -> f64 {
    // Avoids `max`, whose NaN handling is slow.
    RELATIVE_TOLERANCE
        * points
            .as_flattened()
            .iter()
            .map(|coord| coord.abs())
            .fold(0.0, |max, coord| if coord > max { coord } else { max })
}

pub(super) fn is_same_point(a: Point, b: Point) -> bool {
    length(minus(a, b)) <= tolerance(&[a, b])
}

/// The point's unnormalized projection onto the edge.
pub(super) fn projection((from, to): Edge, point: Point) -> f64 {
    dot(minus(point, from), minus(to, from))
}

impl Surface {
    /// The surface's name in `FT.CREATE`.
    pub fn name(self) -> &'static str {
        match self {
            Surface::Flat => "FLAT",
            Surface::Spherical => "SPHERICAL",
        }
    }

    /// Converts coordinates to a point, or returns `None` if they are out of range.
    pub(super) fn point(self, x: f64, y: f64) -> Option<Point> {
        match self {
            // Products of larger values would overflow.
            Surface::Flat => (x.abs() <= 1e50 && y.abs() <= 1e50).then_some([x, y, 0.0]),
            Surface::Spherical => (x.abs() <= 360.0 && y.abs() <= 90.0).then(|| {
                let longitude = x.to_radians();
                let latitude = y.to_radians();
                let across = latitude.cos();
                [across * longitude.cos(), across * longitude.sin(), latitude.sin()]
            }),
        }
    }

    /// Whether the shortest path between the endpoints is unique. It is not for antipodal points.
    pub(super) fn is_valid_edge(self, (from, to): Edge) -> bool {
        self == Surface::Flat || length(plus(from, to)) > 1e-6
    }

    pub(super) fn midpoint(self, (from, to): Edge) -> Point {
        let sum = plus(from, to);
        let divisor = if self == Surface::Flat { 2.0 } else { length(sum) };
        sum.map(|coord| coord / divisor)
    }

    /// An edge's bounding box, padded by the tolerance.
    pub(super) fn bounds(self, (from, to): Edge) -> Bounds {
        let margin = 2.0 * tolerance(&[from, to]);
        let padding = match self {
            // The R-tree compares boxes by volume, so they need a nonzero height.
            Surface::Flat => [margin, margin, 0.5],
            // The arc bulges beyond its chord.
            Surface::Spherical => [margin + (1.0 - length(plus(from, to)) / 2.0).max(0.0); 3],
        };
        let ends = Bounds::from_corners(from, to);
        Bounds::from_corners(minus(ends.lower(), padding), plus(ends.upper(), padding))
    }

    /// Signed distance of a point from the edge's line, positive to the left.
    fn signed_distance(self, (from, to): Edge, point: Point) -> f64 {
        let up = if self == Surface::Flat { [0.0, 0.0, 1.0] } else { from };
        let left = cross(up, minus(to, from));
        dot(left, minus(point, from)) / length(left)
    }

    /// Returns 1 if the point is left of the edge's line, -1 if right, and 0 if collinear.
    fn side(self, edge: Edge, point: Point) -> i8 {
        let left = self.signed_distance(edge, point);
        let tolerance = tolerance(&[edge.0, edge.1, point]);
        i8::from(left > tolerance) - i8::from(left < -tolerance)
    }

    /// Whether a point lies on an edge, or is one of its ends.
    pub(super) fn is_on_edge(self, (from, to): Edge, point: Point) -> bool {
        let is_between = projection((from, to), point) >= 0.0
            && projection((to, from), point) >= 0.0
            && (self == Surface::Flat || dot(plus(from, to), point) > 0.0);
        (is_between && self.side((from, to), point) == 0)
            || is_same_point(from, point)
            || is_same_point(to, point)
    }

    /// Whether two edges cross, away from their ends.
    pub(super) fn cross(self, edge: Edge, other: Edge) -> bool {
        let side = self.side(edge, other.0);
        // The signs also rule out the great circles' antipodal intersection.
        side != 0
            && self.side(edge, other.1) == -side
            && self.side(other, edge.1) == side
            && self.side(other, edge.0) == -side
    }

    /// Whether the edge crosses a ray cast due north from the point.
    pub(super) fn is_north_of(self, (from, to): Edge, point: Point) -> bool {
        let is_east = |a: Point, of: Point| match self {
            Surface::Flat => a[0] > of[0],
            Surface::Spherical => cross(of, a)[2] > 0.0,
        };
        let ends_east = is_east(to, point);
        ends_east != is_east(from, point)
            && ends_east == is_east(to, from)
            && ends_east == (self.signed_distance((from, to), point) < 0.0)
    }

    /// Whether a ring encloses the north pole. A ring that separates the poles encloses the nearer
    /// one.
    pub(super) fn encloses_north(self, ring: &[Point]) -> bool {
        let mut winding = 0.0;
        let mut height = 0.0;
        for pair in ring.windows(2).filter(|_| self == Surface::Spherical) {
            let from = pair[0];
            let to = pair[1];
            let turn = cross(from, to)[2].atan2(from[0] * to[0] + from[1] * to[1]);
            winding += turn;
            height += turn * (from[2] + to[2]);
        }
        f64::abs(winding) > std::f64::consts::PI && height / winding > 0.0
    }
}
