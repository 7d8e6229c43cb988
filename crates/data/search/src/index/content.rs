//! Validates a document's field values before any of them is indexed.

use std::borrow::Cow;
use std::sync::Arc;

use crate::arguments::parse;
use crate::definition::{Field, FieldKind, VectorOptions};
use crate::document::{Content as Raw, Item};
use crate::error::{SearchError, text as show};
use crate::fields::is_valid_point;
use crate::shape::{Shape, Surface};

/// A field value, parsed for indexing.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content<'d> {
    Missing,
    Texts(Vec<Cow<'d, [u8]>>),
    Numbers(Vec<f64>),
    /// Longitudes and latitudes.
    GeoPoints(Vec<(f64, f64)>),
    Shape(Arc<Shape>),
    Vector(Cow<'d, [u8]>),
}

impl Content<'_> {
    pub(super) fn is_missing(&self) -> bool {
        match self {
            Content::Missing => true,
            Content::Texts(texts) => texts.is_empty(),
            Content::Numbers(numbers) => numbers.is_empty(),
            Content::GeoPoints(points) => points.is_empty(),
            Content::Shape(_) | Content::Vector(_) => false,
        }
    }
}

/// Reads a field's content.
pub(super) fn read<'d>(field: &Field, raw: &'d Raw<'_>) -> Result<Content<'d>, SearchError> {
    let items = raw.items();
    if items.is_empty() {
        return Ok(Content::Missing);
    }
    Ok(match &field.kind {
        FieldKind::Text(_) => Content::Texts(items.iter().map(string).collect::<Result<_, _>>()?),
        FieldKind::Tag(_) => Content::Texts(items.iter().map(tag).collect::<Result<_, _>>()?),
        FieldKind::Numeric => {
            Content::Numbers(items.iter().map(numeric).collect::<Result<_, _>>()?)
        }
        FieldKind::Geo => {
            Content::GeoPoints(items.iter().map(geo_point).collect::<Result<_, _>>()?)
        }
        FieldKind::Shape(surface) => Content::Shape(shape(*surface, raw)?.into()),
        FieldKind::Vector(options) => vector(options, raw)?,
    })
}

/// Returns a JSON string or hash field value.
pub(super) fn text<'i>(item: &'i Item<'_>) -> Option<&'i [u8]> {
    if let Item::Text(text) = item { Some(text) } else { None }
}

/// Returns a number, parsing a string if necessary.
pub(super) fn number(item: &Item<'_>) -> Option<f64> {
    match item {
        Item::Number(number) => Some(*number),
        Item::Text(text) => parse::<f64>(text),
        _ => None,
    }
    .filter(|number| !number.is_nan())
}

fn string<'i>(item: &'i Item<'_>) -> Result<Cow<'i, [u8]>, SearchError> {
    text(item).map(Cow::Borrowed).ok_or_else(|| type_mismatch(item))
}

fn tag<'i>(item: &'i Item<'_>) -> Result<Cow<'i, [u8]>, SearchError> {
    match item {
        Item::Bool(true) => Ok(Cow::Borrowed(b"true")),
        Item::Bool(false) => Ok(Cow::Borrowed(b"false")),
        _ => string(item),
    }
}

fn numeric(item: &Item<'_>) -> Result<f64, SearchError> {
    match item {
        Item::Number(number) => Ok(*number),
        Item::Text(text) => number(item)
            .ok_or_else(|| SearchError::new(format!("Invalid numeric value: '{}'", show(text)))),
        _ => Err(type_mismatch(item)),
    }
}

fn geo_point(item: &Item<'_>) -> Result<(f64, f64), SearchError> {
    let text = text(item).ok_or_else(|| type_mismatch(item))?;
    let is_separator = |byte: &u8| matches!(byte, b',' | b' ');
    let mut numbers = text.split(is_separator).filter(|part| !part.is_empty()).map(parse::<f64>);
    let (Some(Some(longitude)), Some(Some(latitude)), None) =
        (numbers.next(), numbers.next(), numbers.next())
    else {
        return Err(SearchError::new("Invalid geo string"));
    };
    if !is_valid_point((longitude, latitude)) {
        return Err(SearchError::new(format!(
            "Invalid geo coordinates: {longitude:.6}, {latitude:.6}"
        )));
    }
    Ok((longitude, latitude))
}

fn shape(surface: Surface, raw: &Raw<'_>) -> Result<Shape, SearchError> {
    let Raw::One(item) = raw else {
        return Err(SearchError::new("Invalid JSON type: A GEOSHAPE field takes one shape"));
    };
    Shape::parse(text(item).ok_or_else(|| type_mismatch(item))?, surface)
        .map_err(|reason| SearchError::new(format!("Error indexing geoshape: {reason}")))
}

/// Reads one vector, or several concatenated.
fn vector<'d>(options: &VectorOptions, raw: &'d Raw<'_>) -> Result<Content<'d>, SearchError> {
    match raw {
        Raw::One(Item::Text(blob)) if blob.len() == options.bytes() => {
            Ok(Content::Vector(Cow::Borrowed(blob)))
        }
        Raw::One(Item::Text(blob)) => Err(SearchError::new(format!(
            "Could not add vector with blob size {} (expected size {})",
            blob.len(),
            options.bytes()
        ))),
        Raw::List(items) if items.iter().all(|item| matches!(item, Item::Numbers(_))) => {
            let mut all = Vec::new();
            for item in items {
                let Item::Numbers(numbers) = item else { continue };
                if numbers.len() != options.dimensions {
                    return Err(wrong_length(options, numbers.len()));
                }
                all.extend_from_slice(numbers);
            }
            Ok(Content::Numbers(all))
        }
        Raw::List(items) if items.len() == options.dimensions => {
            let numbers = items.iter().map(|item| match item {
                Item::Number(number) => Ok(*number),
                _ => Err(SearchError::new("Invalid vector element type")),
            });
            Ok(Content::Numbers(numbers.collect::<Result<_, _>>()?))
        }
        Raw::One(item @ Item::Unreadable) => Err(type_mismatch(item)),
        Raw::List(items) => Err(wrong_length(options, items.len())),
        _ => Err(SearchError::new("Invalid JSON type for a vector")),
    }
}

fn wrong_length(options: &VectorOptions, len: usize) -> SearchError {
    SearchError::new(format!("Invalid vector length. Expected {}, got {len}", options.dimensions))
}

/// The error for a value of the wrong type.
fn type_mismatch(item: &Item<'_>) -> SearchError {
    SearchError::new(match item {
        Item::Text(_) => {
            "Invalid JSON type: String type can represent only TEXT, TAG, GEO or GEOSHAPE field"
        }
        Item::Number(_) => "Invalid JSON type: Numeric type can represent only NUMERIC field",
        Item::Bool(_) => "Invalid JSON type: Boolean type can be represent only TAG field",
        Item::Numbers(_) => "Invalid JSON type: Only a VECTOR field accepts nested arrays",
        Item::Unreadable => {
            return SearchError::over_limit("The JSONPath takes too long on this document");
        }
        Item::Other => "Invalid JSON type: Object type is not supported",
    })
}
