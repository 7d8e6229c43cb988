//! `GEOSHAPE`: points, polygons and their spatial relations.
//!
//! As in the OGC standard, a point on a polygon's boundary intersects the polygon but is not within
//! it.

mod field;
mod surface;
#[cfg(test)]
mod tests;
mod wkt;

use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{Envelope, RTree};
use smallvec::SmallVec;

pub(crate) use field::{ShapeField, ShapeSearch};
pub use surface::Surface;
use surface::{Bounds, Edge, Point, is_same_point, projection};

/// Maximum number of edges to scan linearly. Larger shapes get an R-tree.
const LINEAR_SCAN_EDGES_MAX: usize = 32;

/// Maximum number of edge pairs with overlapping boxes in one polygon. Real maps have a few per
/// edge.
const OVERLAPS_MAX: usize = 1_000_000;

/// A spatial predicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Contains,
    Within,
    Disjoint,
    Intersects,
}

impl Relation {
    pub(crate) fn from_name(name: &[u8]) -> Option<Relation> {
        Some(match name.to_ascii_uppercase().as_slice() {
            b"CONTAINS" => Relation::Contains,
            b"WITHIN" => Relation::Within,
            b"DISJOINT" => Relation::Disjoint,
            b"INTERSECTS" => Relation::Intersects,
            _ => return None,
        })
    }

    /// Whether the document's shape has this relation to the query's shape.
    fn holds(self, stored: &Shape, query: &Shape) -> bool {
        match self {
            Relation::Contains => query.is_within(stored),
            Relation::Within => stored.is_within(query),
            Relation::Disjoint => !stored.intersects(query),
            Relation::Intersects => stored.intersects(query),
        }
    }
}

/// The ring and vertex index of an edge's start.
type EdgeAt = (usize, usize);
type Edges = SmallVec<EdgeAt, 8>;
type EdgeBox = GeomWithData<Rectangle<Point>, EdgeAt>;

/// A point, or a polygon with its holes.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    surface: Surface,
    /// As returned by [`wkt::read`].
    rings: Vec<Vec<Point>>,
    bounds: Bounds,
    has_north_pole: bool,
    tree: Option<Box<RTree<EdgeBox>>>,
}

impl PartialEq for Shape {
    fn eq(&self, other: &Shape) -> bool {
        (self.surface, &self.rings) == (other.surface, &other.rings)
    }
}

/// The regions of a shape that a point or boundary touches.
#[derive(Debug, Clone, Copy, Default)]
struct Regions {
    inside: bool,
    border: bool,
    outside: bool,
}

impl Shape {
    /// Parses well-known text (WKT).
    ///
    /// # Errors
    /// If the text or geometry is invalid.
    pub(crate) fn parse(text: &[u8], surface: Surface) -> Result<Shape, &'static str> {
        let mut rings = wkt::read(text, surface)?;
        rings.iter_mut().for_each(Vec::shrink_to_fit);
        let has_north_pole =
            rings.iter().filter(|ring| surface.encloses_north(ring)).count() % 2 == 1;
        let mut bounds = surface.bounds((rings[0][0], rings[0][0]));
        let mut shape = Shape { surface, rings, bounds, has_north_pole, tree: None };
        if shape.point().is_some() {
            return Ok(shape);
        }
        let mut boxes = Vec::new();
        for at in shape.edges() {
            if !surface.is_valid_edge(shape.edge(at)) {
                return Err("invalid geometry: An edge joins antipodal points");
            }
            let edge_bounds = surface.bounds(shape.edge(at));
            bounds.merge(&edge_bounds);
            boxes.push(EdgeBox::new(Rectangle::from_aabb(edge_bounds), at));
        }
        shape.tree =
            (boxes.len() > LINEAR_SCAN_EDGES_MAX).then(|| Box::new(RTree::bulk_load(boxes)));
        shape.check()?;
        // A spherical polygon extends beyond its boundary's box where a coordinate axis passes
        // through it.
        for axis in (0..6).filter(|_| surface == Surface::Spherical) {
            let mut end = [0.0; 3];
            end[axis / 2] = if axis % 2 == 0 { 1.0 } else { -1.0 };
            // Nudge off the pole, which has no meridian to cast a ray along.
            end[0] += 1e-15;
            if !shape.locate(end).outside {
                bounds.merge(&surface.bounds((end, end)));
            }
        }
        Ok(Shape { bounds, ..shape })
    }

    /// Checks that no edges cross and no ring touches itself.
    fn check(&self) -> Result<(), &'static str> {
        let surface = self.surface;
        let mut overlaps = 0;
        for at in self.edges() {
            let edge = self.edge(at);
            for other_at in self.edges_near(edge).into_iter().filter(|other| *other != at) {
                overlaps += 1;
                if overlaps > OVERLAPS_MAX {
                    return Err(
                        "invalid geometry: Geometry has too many edges with overlapping bounding boxes",
                    );
                }
                let other = self.edge(other_at);
                let follows = other_at.1 == (at.1 + 1) % (self.rings[at.0].len() - 1);
                let touches = at.0 == other_at.0 && !follows && surface.is_on_edge(edge, other.0);
                if touches || surface.cross(edge, other) {
                    return Err("invalid geometry: Geometry has invalid self-intersections");
                }
            }
        }
        Ok(())
    }

    /// Returns the coordinates if the shape is a point.
    fn point(&self) -> Option<Point> {
        if let [point] = self.rings[0][..] { Some(point) } else { None }
    }

    fn point_count(&self) -> usize {
        self.rings.iter().map(Vec::len).sum()
    }

    fn heap_bytes(&self) -> usize {
        // R-tree nodes have unused capacity.
        let in_tree = if self.tree.is_some() { 2 * size_of::<EdgeBox>() } else { 0 };
        self.rings.capacity() * size_of::<Vec<Point>>()
            + self.point_count() * (size_of::<Point>() + in_tree)
    }

    fn edges(&self) -> impl Iterator<Item = EdgeAt> {
        let rings = self.rings.iter().enumerate();
        rings.flat_map(|(ring, points)| (0..points.len() - 1).map(move |vertex| (ring, vertex)))
    }

    fn edge(&self, (ring, vertex): EdgeAt) -> Edge {
        (self.rings[ring][vertex], self.rings[ring][vertex + 1])
    }

    /// The edges that may touch `edge`.
    fn edges_near(&self, edge: Edge) -> Edges {
        let Some(tree) = &self.tree else { return self.edges().collect() };
        let found = tree.locate_in_envelope_intersecting(self.surface.bounds(edge));
        found.map(|found| found.data).collect()
    }

    /// Whether any edge may intersect the box.
    fn has_edges_in(&self, bounds: &Bounds) -> bool {
        match &self.tree {
            Some(tree) => tree.locate_in_envelope_intersecting(*bounds).next().is_some(),
            None => self.edges().any(|at| self.surface.bounds(self.edge(at)).intersects(bounds)),
        }
    }

    fn locate(&self, point: Point) -> Regions {
        if let Some(vertex) = self.point() {
            let inside = is_same_point(vertex, point);
            return Regions { inside, border: false, outside: !inside };
        }
        let near = self.edges_near((point, point));
        if near.into_iter().any(|at| self.surface.is_on_edge(self.edge(at), point)) {
            return Regions { border: true, ..Regions::default() };
        }
        self.side_of(point)
    }

    /// Point-in-polygon test by ray casting, for a point not on the boundary.
    fn side_of(&self, point: Point) -> Regions {
        let north = self.edges().filter(|at| self.surface.is_north_of(self.edge(*at), point));
        let inside = (north.count() % 2 == 1) != self.has_north_pole;
        Regions { inside, border: false, outside: !inside }
    }

    /// Whether the boundaries of two polygons may touch. Usually false, since one of the polygons
    /// is typically small.
    fn may_touch(&self, other: &Shape) -> bool {
        other.has_edges_in(&self.bounds) && self.has_edges_in(&other.bounds)
    }

    /// Classifies this polygon's boundary relative to another polygon.
    fn classify_boundary(&self, other: &Shape, may_touch: bool) -> Regions {
        let surface = self.surface;
        let mut regions = Regions::default();
        for at in self.edges().filter(|(_, vertex)| may_touch || *vertex == 0) {
            let edge = self.edge(at);
            // A ring stays on one side until it touches the other border.
            let (mut cuts, mut may_change): (SmallVec<Point, 4>, _) =
                (SmallVec::from([edge.0, edge.1]), at.1 == 0);
            let near = if may_touch { other.edges_near(edge) } else { Edges::new() };
            for near in near.into_iter().map(|near| other.edge(near)) {
                if surface.cross(edge, near) {
                    return Regions { inside: true, border: true, outside: true };
                }
                let is_cut = surface.is_on_edge(edge, near.0);
                cuts.extend(is_cut.then_some(near.0));
                if is_cut || surface.is_on_edge(near, edge.0) {
                    regions.border = true;
                    may_change = true;
                }
            }
            if !may_change {
                continue;
            }
            cuts.sort_by(|a, b| projection(edge, *a).total_cmp(&projection(edge, *b)));
            for piece in cuts.windows(2).filter(|piece| !is_same_point(piece[0], piece[1])) {
                let middle = surface.midpoint((piece[0], piece[1]));
                let location = if may_touch { other.locate(middle) } else { other.side_of(middle) };
                regions.inside |= location.inside;
                regions.outside |= location.outside;
            }
        }
        regions
    }

    fn is_within(&self, other: &Shape) -> bool {
        if let Some(point) = self.point() {
            return other.locate(point).inside;
        }
        if other.point().is_some() {
            return false;
        }
        let may_touch = self.may_touch(other);
        let regions = self.classify_boundary(other, may_touch);
        if regions.outside {
            return false;
        }
        // This polygon may cover or exactly fill a hole of `other`.
        let other_regions = other.classify_boundary(self, may_touch);
        !other_regions.inside && (regions.inside || !other_regions.outside)
    }

    fn intersects(&self, other: &Shape) -> bool {
        match (self.point(), other.point()) {
            _ if !self.bounds.intersects(&other.bounds) => false,
            (Some(point), _) => !other.locate(point).outside,
            (_, Some(point)) => !self.locate(point).outside,
            (None, None) => {
                let may_touch = self.may_touch(other);
                let regions = self.classify_boundary(other, may_touch);
                regions.inside || regions.border || other.classify_boundary(self, may_touch).inside
            }
        }
    }
}
