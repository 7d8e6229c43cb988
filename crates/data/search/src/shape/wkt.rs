//! Reads points and polygons as well-known text: `POINT(1 2)`, `POLYGON((0 0, 0 1, 1 1, 0 0), …)`.

use super::surface::{Point, Surface, is_same_point};
use crate::arguments::parse;

/// Maximum number of points per shape, since comparing two shapes cannot yield.
const POINTS_MAX: usize = 20_000;

/// Parses a polygon into closed rings. A point is a single ring of one point.
///
/// # Errors
/// If the text is invalid.
pub(super) fn read(text: &[u8], surface: Surface) -> Result<Vec<Vec<Point>>, &'static str> {
    let mut reader = Reader { rest: text, surface, point_count: 0 };
    let kind = reader.word();
    let rings = if kind.eq_ignore_ascii_case(b"POINT") {
        reader.expect(b'(')?;
        let point = reader.point()?;
        reader.expect(b')')?;
        vec![vec![point]]
    } else if kind.eq_ignore_ascii_case(b"POLYGON") {
        reader.list(Reader::ring)?
    } else {
        return Err("unknown geometry type");
    };
    if reader.rest.trim_ascii().is_empty() { Ok(rings) } else { Err("Too many tokens") }
}

struct Reader<'t> {
    rest: &'t [u8],
    surface: Surface,
    point_count: usize,
}

impl<'t> Reader<'t> {
    fn word(&mut self) -> &'t [u8] {
        let text = self.rest.trim_ascii_start();
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b"(),".contains(byte);
        let (word, rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
        self.rest = rest;
        word
    }

    /// Consumes `sign` if it comes next. Returns whether it did.
    fn consume(&mut self, sign: u8) -> bool {
        let rest = self.rest.trim_ascii_start().strip_prefix(&[sign]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, bracket: u8) -> Result<(), &'static str> {
        let missing = if bracket == b'(' { "Expected '('" } else { "Expected ')'" };
        if self.consume(bracket) { Ok(()) } else { Err(missing) }
    }

    /// Parses a parenthesized list.
    fn list<T>(
        &mut self,
        item: fn(&mut Self) -> Result<T, &'static str>,
    ) -> Result<Vec<T>, &'static str> {
        self.expect(b'(')?;
        let mut items = vec![item(self)?];
        while self.consume(b',') {
            items.push(item(self)?);
        }
        self.expect(b')')?;
        Ok(items)
    }

    fn point(&mut self) -> Result<Point, &'static str> {
        self.point_count += 1;
        if self.point_count > POINTS_MAX {
            return Err("invalid geometry: Geometry has more than 20000 points");
        }
        let (Some(x), Some(y)) = (parse(self.word()), parse(self.word())) else {
            return Err("Expected two numbers");
        };
        self.surface.point(x, y).ok_or("invalid geometry: Coordinates are out of range")
    }

    /// A ring may have either winding order and need not be closed.
    fn ring(&mut self) -> Result<Vec<Point>, &'static str> {
        let mut ring = self.list(Reader::point)?;
        let first = ring[0];
        ring.dedup_by(|point, previous| is_same_point(*point, *previous));
        while ring.pop_if(|last| is_same_point(*last, first)).is_some() {}
        if ring.len() < 3 {
            return Err("invalid geometry: Geometry has too few points");
        }
        ring.push(first);
        Ok(ring)
    }
}
