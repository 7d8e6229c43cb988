//! Points and edges, in the plane and on the globe.
//!
//! Both have three coordinates. On the globe a point is a vector of length 1, so poles and the date line are places
//! like all others. An edge there is the shortest way between its ends.

use rstar::AABB;

/// Points are the same when they are nearer than this part of their coordinates. Decimal fractions are not exact.
const SAME: f64 = 1e-12;

/// What shapes lie on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Surface {
    /// `FLAT`: points are x and y.
    Flat,
    /// `SPHERICAL`: points are longitude and latitude.
    Spherical,
}

pub(super) type Point = [f64; 3];
pub(super) type Edge = (Point, Point);
/// A box around something.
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

/// How far points may be from each other, or from an edge, and still touch.
fn slack(points: &[Point]) -> f64 {
    // Not `max`, which takes long to look for what is no number.
    SAME * points
        .as_flattened()
        .iter()
        .map(|one| one.abs())
        .fold(0.0, |most, one| if one > most { one } else { most })
}

pub(super) fn is_same(a: Point, b: Point) -> bool {
    length(minus(a, b)) <= slack(&[a, b])
}

/// A number that grows from the start of an edge to its end.
pub(super) fn along((from, to): Edge, point: Point) -> f64 {
    dot(minus(point, from), minus(to, from))
}

impl Surface {
    /// Its name in `FT.CREATE`.
    pub fn name(self) -> &'static str {
        match self {
            Surface::Flat => "FLAT",
            Surface::Spherical => "SPHERICAL",
        }
    }

    /// The point with these coordinates, if there is one.
    pub(super) fn point(self, x: f64, y: f64) -> Option<Point> {
        match self {
            // Products of larger numbers would be infinite.
            Surface::Flat => (x.abs() <= 1e50 && y.abs() <= 1e50).then_some([x, y, 0.0]),
            Surface::Spherical => (x.abs() <= 360.0 && y.abs() <= 90.0).then(|| {
                let (longitude, latitude) = (x.to_radians(), y.to_radians());
                let across = latitude.cos();
                [across * longitude.cos(), across * longitude.sin(), latitude.sin()]
            }),
        }
    }

    /// Whether there is one shortest way between the ends. Opposite points of the globe have many.
    pub(super) fn is_edge(self, (from, to): Edge) -> bool {
        self == Surface::Flat || length(plus(from, to)) > 1e-6
    }

    pub(super) fn middle(self, (from, to): Edge) -> Point {
        let sum = plus(from, to);
        let divisor = if self == Surface::Flat { 2.0 } else { length(sum) };
        sum.map(|one| one / divisor)
    }

    /// A box around an edge, and all that touches it.
    pub(super) fn bounds(self, (from, to): Edge) -> Bounds {
        let near = 2.0 * slack(&[from, to]);
        let room = match self {
            // Boxes without a height have no volume, and the tree tells them apart by that.
            Surface::Flat => [near, near, 0.5],
            // The way on the globe bulges out of the straight one.
            Surface::Spherical => [near + (1.0 - length(plus(from, to)) / 2.0).max(0.0); 3],
        };
        let ends = Bounds::from_corners(from, to);
        Bounds::from_corners(minus(ends.lower(), room), plus(ends.upper(), room))
    }

    /// How far a point is to the left of the line through an edge.
    fn left_of(self, (from, to): Edge, point: Point) -> f64 {
        let up = if self == Surface::Flat { [0.0, 0.0, 1.0] } else { from };
        let left = cross(up, minus(to, from));
        dot(left, minus(point, from)) / length(left)
    }

    /// 1 for a point to the left of the line through an edge, -1 for one to the right, 0 for one on it.
    fn side(self, edge: Edge, point: Point) -> i8 {
        let (left, slack) = (self.left_of(edge, point), slack(&[edge.0, edge.1, point]));
        i8::from(left > slack) - i8::from(left < -slack)
    }

    /// Whether a point lies on an edge, or is one of its ends.
    pub(super) fn is_on(self, (from, to): Edge, point: Point) -> bool {
        let is_between = along((from, to), point) >= 0.0
            && along((to, from), point) >= 0.0
            && (self == Surface::Flat || dot(plus(from, to), point) > 0.0);
        (is_between && self.side((from, to), point) == 0)
            || is_same(from, point)
            || is_same(to, point)
    }

    /// Whether two edges cross, away from their ends.
    pub(super) fn cross(self, one: Edge, other: Edge) -> bool {
        let side = self.side(one, other.0);
        // The signs also tell a crossing from that of the two lines on the far side of the globe.
        side != 0
            && self.side(one, other.1) == -side
            && self.side(other, one.1) == side
            && self.side(other, one.0) == -side
    }

    /// Whether an edge crosses the way from a point straight to the north.
    pub(super) fn is_north_of(self, (from, to): Edge, point: Point) -> bool {
        let is_east = |a: Point, of: Point| match self {
            Surface::Flat => a[0] > of[0],
            Surface::Spherical => cross(of, a)[2] > 0.0,
        };
        let ends_east = is_east(to, point);
        ends_east != is_east(from, point)
            && ends_east == is_east(to, from)
            && ends_east == (self.left_of((from, to), point) < 0.0)
    }

    /// Whether a ring goes around the north pole. One that parts the poles encloses the nearer one.
    pub(super) fn encloses_north(self, ring: &[Point]) -> bool {
        let (mut turned, mut height) = (0.0, 0.0);
        for pair in ring.windows(2).filter(|_| self == Surface::Spherical) {
            let (from, to) = (pair[0], pair[1]);
            let turn = cross(from, to)[2].atan2(from[0] * to[0] + from[1] * to[1]);
            turned += turn;
            height += turn * (from[2] + to[2]);
        }
        f64::abs(turned) > std::f64::consts::PI && height / turned > 0.0
    }
}
