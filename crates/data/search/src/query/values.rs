//! Parses field predicates in brackets and braces.

use super::lexer::Token;
use super::parser::Parser;
use super::{Kind, Node, SHAPE_BYTES_MAX, ShapeFilter, TAGS_MAX, TagValue, VectorRange};
use crate::arguments::parse;
use crate::definition::{FieldKind, Metric, VectorOptions};
use crate::error::{SearchError, text};
use crate::expand::Pattern;
use crate::fields::{Circle, GeoUnit, Range};
use crate::shape::{Relation, Shape, Surface};
use crate::text::is_separator;

/// A parameter name.
type Name = Box<[u8]>;

/// An item inside brackets, and its offset.
type Item<'q> = (&'q [u8], usize);

impl<'q> Parser<'q> {
    /// `[from to]`, `[longitude latitude radius unit]`, `[WITHIN $shape]` or `[VECTOR_RANGE radius $vector]`
    pub(super) fn range(&mut self, name: &[u8]) -> Result<Node, SearchError> {
        self.take();
        let items = self.items()?;
        let name: Box<[u8]> = name.into();
        match items[..] {
            [(first, _), radius, (vector, at)] if first.eq_ignore_ascii_case(b"VECTOR_RANGE") => {
                let radius = self.number(radius)?;
                // Only inner product distances can be negative.
                let metric = self.vector_options(&name).map(|options| options.metric);
                if radius < 0.0 && metric != Some(Metric::InnerProduct) {
                    return Err(vector_error(format!(
                        "negative radius ({radius}) given in a range query"
                    )));
                }
                let (param, vector) = self.vector(&name, (vector, at))?;
                let epsilon = None;
                let within =
                    VectorRange { field: name, radius, vector, param, epsilon, distance_as: None };
                Ok(Node::new(Kind::VectorRange(within)))
            }
            [one] if self.options.dialect != super::Dialect::One => {
                let value = self.number(one)?;
                Ok(Node::new(Kind::Numeric(name, Range::closed(value, value))))
            }
            [(word, _), shape]
                if self.options.dialect != super::Dialect::One
                    && let Some(relation) = Relation::from_name(word) =>
            {
                self.shape(name, relation, shape)
            }
            [from, to] => {
                let [(min, min_inclusive), (max, max_inclusive)] =
                    [self.bound(from)?, self.bound(to)?];
                let range = Range { min, max, min_inclusive, max_inclusive };
                Ok(Node::new(Kind::Numeric(name, range)))
            }
            [longitude, latitude, radius, unit] => {
                let [longitude, latitude, radius] =
                    [self.number(longitude)?, self.number(latitude)?, self.number(radius)?];
                let unit = GeoUnit::from_name(self.item_value(unit.0)?);
                let unit = unit.ok_or(SearchError::new("Invalid GeoFilter unit"))?;
                Ok(Node::new(Kind::Geo(name, Circle::new((longitude, latitude), radius, unit)?)))
            }
            // Too many or too few items.
            [.., _, _, _, _] => Err(self.error_at_item(items[4])),
            _ => {
                let near = items.last().map_or(&b""[..], |item| item.0);
                Err(self.error_at_item((near, self.lexer.at - 1)))
            }
        }
    }

    /// Parses a shape parameter. A field of another type matches nothing.
    fn shape(
        &mut self,
        field: Name,
        relation: Relation,
        item: Item<'q>,
    ) -> Result<Node, SearchError> {
        let Some(param) = item.0.strip_prefix(b"$") else { return Err(self.error_at_item(item)) };
        let wkt = self.param(param)?;
        self.shape_bytes += wkt.len();
        if self.shape_bytes > SHAPE_BYTES_MAX {
            return Err(SearchError::new(format!(
                "Query has more than {SHAPE_BYTES_MAX} bytes of shapes"
            )));
        }
        let surface = match self.definition.field(&field).map(|at| &self.definition.fields[at].kind)
        {
            Some(FieldKind::Shape(surface)) => *surface,
            _ => Surface::Flat,
        };
        let shape = Shape::parse(wkt, surface).map_err(|reason| {
            SearchError::new(format!("Error querying geoshape index: {reason}"))
        })?;
        let filter = ShapeFilter { field, relation, shape: shape.into(), wkt: wkt.into() };
        Ok(Node::new(Kind::Shape(filter.into())))
    }

    /// Parses a comparison such as `@name==5`.
    pub(super) fn comparison(&mut self, name: &[u8], operator: &[u8]) -> Result<Node, SearchError> {
        let rest = &self.lexer.query[self.lexer.at..];
        let start = self.lexer.at + rest.len() - rest.trim_ascii_start().len();
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b")|~".contains(byte);
        let value = &self.lexer.query[start..];
        let value = &value[..value.iter().position(is_end).unwrap_or(value.len())];
        self.lexer.at = start + value.len();
        let value = self.number((value, start))?;
        let min = f64::NEG_INFINITY;
        let max = f64::INFINITY;
        let range = match operator {
            b"<" => Range { min, max: value, min_inclusive: true, max_inclusive: false },
            b"<=" => Range::closed(min, value),
            b">" => Range { min: value, max, min_inclusive: false, max_inclusive: true },
            b">=" => Range::closed(value, max),
            _ => Range::closed(value, value),
        };
        let node = Node::new(Kind::Numeric(name.into(), range));
        Ok(if operator == b"!=" { Node::new(Kind::Not(node.into())) } else { node })
    }

    /// Splits the text up to the closing bracket into items.
    pub(super) fn items(&mut self) -> Result<Vec<Item<'q>>, SearchError> {
        let start = self.lexer.at;
        let query = self.lexer.query;
        let Some(len) = query[start..].iter().position(|&byte| byte == b']') else {
            return Err(self.error_at(query.len().saturating_sub(1)));
        };
        self.lexer.at = start + len + 1;
        let is_gap = |byte: &u8| byte.is_ascii_whitespace() || *byte == b',';
        let mut at = start;
        let mut items = Vec::new();
        for item in query[start..start + len].split(is_gap) {
            // Ignore a lone plus sign.
            if !matches!(item, b"" | b"+") {
                // No valid bracket expression has more items.
                if items.len() >= 16 {
                    return Err(self.error_at_item((item, at)));
                }
                // `0..9` is a range, too.
                match item.windows(2).position(|pair| pair == b"..") {
                    Some(dots) => {
                        items.extend([(&item[..dots], at), (&item[dots + 2..], at + dots + 2)])
                    }
                    None => items.push((item, at)),
                }
            }
            at += item.len() + 1;
        }
        Ok(items)
    }

    fn error_at_item(&mut self, (item, at): Item<'q>) -> SearchError {
        self.set_error_context(at, item);
        self.error_at(at)
    }

    /// The item itself, or the value of the parameter that it names.
    pub(super) fn item_value(&self, item: &'q [u8]) -> Result<&'q [u8], SearchError> {
        match item.strip_prefix(b"$") {
            Some(name) if self.options.dialect != super::Dialect::One => self.param(name),
            _ => Ok(item),
        }
    }

    fn number(&mut self, item: Item<'q>) -> Result<f64, SearchError> {
        let (sign, raw) = match item.0 {
            [b'-', b'$', ..] => (-1.0, &item.0[1..]),
            [b'+', b'$', ..] => (1.0, &item.0[1..]),
            raw => (1.0, raw),
        };
        let value = self.item_value(raw)?;
        match (parse::<f64>(value).filter(|value| !value.is_nan()), raw) {
            (Some(value), _) => Ok(sign * value),
            (None, [b'$', name @ ..]) if self.options.dialect != super::Dialect::One => {
                Err(not_a_number(value, name))
            }
            (None, _) => Err(self.error_at_item(item)),
        }
    }

    /// Parses a range bound and whether it is inclusive.
    fn bound(&mut self, (item, at): Item<'q>) -> Result<(f64, bool), SearchError> {
        match item.strip_prefix(b"(") {
            Some(rest) => Ok((self.number((rest, at + 1))?, false)),
            None => Ok((self.number((item, at))?, true)),
        }
    }

    /// Returns a vector parameter's name and value, after checking its size against the field.
    pub(super) fn vector(
        &mut self,
        field: &[u8],
        item: Item<'q>,
    ) -> Result<(Name, Box<[u8]>), SearchError> {
        let Some(param) = item.0.strip_prefix(b"$") else { return Err(self.error_at_item(item)) };
        let vector = self.param(param)?;
        if let Some(options) = self.vector_options(field)
            && options.bytes() != vector.len()
        {
            return Err(vector_error(format!(
                "query vector blob size ({}) does not match index's expected size ({}).",
                vector.len(),
                options.bytes()
            )));
        }
        if self.vector_options(field).is_some_and(|options| !options.element_type.is_finite(vector))
        {
            return Err(vector_error("the query vector contains NaN or infinity"));
        }
        Ok((param.into(), vector.into()))
    }

    /// The options of a vector field. A field of another type matches nothing.
    pub(super) fn vector_options(&self, field: &[u8]) -> Option<&'q VectorOptions> {
        match &self.definition.fields[self.definition.field(field)?].kind {
            FieldKind::Vector(options) => Some(options),
            _ => None,
        }
    }

    /// `{one | another}`
    ///
    /// Redis requires escaping most punctuation in tags and drops some unescaped characters. Here
    /// punctuation is literal unless it is part of the syntax.
    pub(super) fn tags(&mut self, name: &[u8]) -> Result<Node, SearchError> {
        self.take();
        let mut values = Vec::new();
        loop {
            self.tags += 1;
            if self.tags > TAGS_MAX {
                return Err(SearchError::new(format!("Query has more than {TAGS_MAX} tags")));
            }
            self.skip_spaces();
            let is_param = self.lexer.peek_byte(0) == Some(b'$');
            let tag = self.tag()?;
            match &tag {
                TagValue::Pattern(_) => self.count_node()?,
                // A parameter may be end-user input, so an empty value is not an error.
                TagValue::Tag(tag) if tag.is_empty() && !is_param => self.check_empty(&[name])?,
                TagValue::Tag(_) => {}
            }
            values.push(tag);
            match self.lexer.peek_byte(0) {
                Some(b'|') => self.lexer.at += 1,
                Some(b'}') => break,
                _ => return Err(self.error_at(self.lexer.at.min(self.lexer.query.len() - 1))),
            }
        }
        self.lexer.at += 1;
        Ok(Node::new(Kind::Tag(name.into(), values)))
    }

    fn tag(&mut self) -> Result<TagValue, SearchError> {
        let start = self.lexer.at;
        let has_params = self.options.dialect != super::Dialect::One;
        if has_params && self.lexer.query[start..].starts_with(b"w'") {
            let (Token::Wildcard(pattern), _) = self.lexer.next() else {
                return Err(self.error_at(start));
            };
            self.skip_spaces();
            return Ok(TagValue::Pattern(Pattern::wildcard(self.value(pattern)?)?));
        }
        let star_before = self.lexer.peek_byte(0) == Some(b'*');
        self.lexer.at += usize::from(star_before);
        if let [mark @ b'"', ..] | [mark @ b'\'', b'\'', ..] = self.lexer.query[self.lexer.at..] {
            self.lexer.at += 1;
            let quoted = self.lexer.quoted(mark).ok_or_else(|| self.error_at(start))?;
            let star_after = self.lexer.peek_byte(0) == Some(b'*');
            self.lexer.at += usize::from(star_after);
            self.skip_spaces();
            return Ok(starred(unescape_tag(quoted), star_before, star_after));
        }
        let (tag, star_after) = self.plain_tag(has_params)?;
        let raw = self.lexer.query[start..self.lexer.at].trim_ascii();
        if !raw.is_empty() {
            self.set_error_context(start, raw);
        }
        self.skip_spaces();
        // Only a parameter can be the empty tag without quotation marks.
        if tag.is_empty() && (!raw.starts_with(b"$") || star_after) {
            return Err(self.error_at(self.lexer.at.min(self.lexer.query.len() - 1)));
        }
        Ok(starred(tag, star_before, star_after))
    }

    /// Reads an unquoted tag, collapsing whitespace. Also returns whether a star follows. Each word
    /// can be a parameter.
    fn plain_tag(&mut self, has_params: bool) -> Result<(Vec<u8>, bool), SearchError> {
        let mut tag = Vec::new();
        let mut word_begins_at = self.lexer.at;
        while let Some(byte) = self.lexer.peek_byte(0) {
            let can_be_param = has_params && self.lexer.at == word_begins_at;
            match byte {
                b'$' if can_be_param
                    && (tag.is_empty()
                        || self.lexer.peek_byte(1).is_some_and(|next| !is_separator(next))) =>
                {
                    self.lexer.at += 1;
                    let name = self.lexer.word();
                    tag.extend_from_slice(self.param(name)?);
                }
                b'|' | b'}' => break,
                b'*' => {
                    self.lexer.at += 1;
                    return Ok((tag, true));
                }
                b'\\' if self.lexer.peek_byte(1).is_some_and(can_be_escaped) => {
                    tag.extend(self.lexer.peek_byte(1));
                    self.lexer.at += 2;
                }
                b'{' | b'"' => return Err(self.error_at(self.lexer.at)),
                _ if byte.is_ascii_whitespace() => {
                    self.skip_spaces();
                    if !matches!(self.lexer.peek_byte(0), None | Some(b'|' | b'}')) {
                        tag.push(b' ');
                    }
                    word_begins_at = self.lexer.at;
                }
                _ => {
                    tag.push(byte);
                    self.lexer.at += 1;
                }
            }
        }
        Ok((tag, false))
    }

    fn skip_spaces(&mut self) {
        while self.lexer.peek_byte(0).is_some_and(|byte| byte.is_ascii_whitespace()) {
            self.lexer.at += 1;
        }
    }
}

/// Before any other byte, a backslash in a tag is literal, as in `C:\temp`.
fn can_be_escaped(byte: u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

fn unescape_tag(tag: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(tag.len());
    let mut bytes = tag.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        out.push(bytes.next_if(|next| byte == b'\\' && can_be_escaped(*next)).unwrap_or(byte));
    }
    out
}

/// Builds a tag, or a pattern if it has a leading or trailing star.
fn starred(tag: Vec<u8>, star_before: bool, star_after: bool) -> TagValue {
    let tag = tag.into();
    match (star_before, star_after) {
        (false, false) => TagValue::Tag(tag),
        (false, true) => TagValue::Pattern(Pattern::Prefix(tag)),
        (true, false) => TagValue::Pattern(Pattern::Suffix(tag)),
        (true, true) => TagValue::Pattern(Pattern::Infix(tag)),
    }
}

/// The error for a non-numeric parameter value.
pub(super) fn not_a_number(value: &[u8], name: &[u8]) -> SearchError {
    SearchError::new(format!(
        "Invalid numeric value ({}) for parameter `{}`",
        text(value),
        text(name)
    ))
}

pub(super) fn vector_error(reason: impl AsRef<str>) -> SearchError {
    SearchError::new(format!("Error parsing vector similarity query: {}", reason.as_ref()))
}

/// The error for an unknown or inapplicable vector search option.
pub(super) fn option_error(reason: &str) -> SearchError {
    SearchError::new(format!("Error parsing vector similarity parameters: {reason}"))
}
