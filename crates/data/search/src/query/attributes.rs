//! Parses what follows `=>`: node attributes and `KNN` clauses.

use super::lexer::Token;
use super::parser::{Parser, unescape};
use super::values::{not_a_number, option_error};
use super::{Kind, KnnClause, Node, VectorRange};
use crate::arguments::parse;
use crate::definition::{VectorAlgorithm, VectorOptions};
use crate::error::{SearchError, text};

/// A name and a value.
type Pair<'q> = (&'q [u8], &'q [u8]);

impl<'q> Parser<'q> {
    /// Parses `=>{$name: value; …}` for the preceding node.
    pub(super) fn read_attributes(&mut self, node: Option<&mut Node>) -> Result<(), SearchError> {
        let pairs = self.pairs()?;
        let Some(node) = node else { return Ok(()) };
        for (name, value) in pairs {
            let value = self.item_value(value)?;
            let attributes = &mut node.attributes;
            let is_valid = match name.to_ascii_lowercase().as_slice() {
                b"weight" => {
                    attributes.weight = parse(value).filter(|weight: &f64| *weight >= 0.0);
                    attributes.weight.is_some()
                }
                b"slop" => {
                    let slop = parse::<i64>(value).filter(|slop| *slop >= -1);
                    // −1 means unlimited.
                    attributes.slop = slop.and_then(|slop| u32::try_from(slop).ok());
                    attributes.in_order.get_or_insert(false);
                    slop.is_some()
                }
                b"inorder" => {
                    attributes.in_order = boolean(value);
                    attributes.in_order.is_some()
                }
                b"phonetic" => {
                    attributes.phonetic = boolean(value);
                    attributes.phonetic.is_some()
                }
                b"yield_distance_as" | b"epsilon" | b"ef_runtime" => {
                    let Kind::VectorRange(within) = &mut node.kind else {
                        return Err(invalid_attribute(name));
                    };
                    let options = self.vector_options(&within.field);
                    within.set(name, value, options)?;
                    self.check_distance_name(within.distance_as.as_deref())?;
                    true
                }
                _ => return Err(invalid_attribute(name)),
            };
            if !is_valid {
                return Err(invalid_value(name, value));
            }
        }
        Ok(())
    }

    /// A distance alias must not shadow a field.
    fn check_distance_name(&self, name: Option<&[u8]>) -> Result<(), SearchError> {
        match name.filter(|name| self.definition.field(name).is_some()) {
            Some(name) => {
                let name = text(name);
                Err(SearchError::new(format!("Property `{name}` already exists in schema")))
            }
            None => Ok(()),
        }
    }

    /// Parses `[KNN count @field $vector …]` after `=>`. Some options are valid only with a
    /// pre-filter.
    pub(super) fn read_nearest(&mut self, is_filtered: bool) -> Result<KnnClause, SearchError> {
        self.expect(b'[')?;
        let items = self.items()?;
        let [(knn, at), count, (field, field_at), vector, rest @ ..] = &items[..] else {
            return Err(self.error_at(self.lexer.at - 1));
        };
        if !knn.eq_ignore_ascii_case(b"KNN") {
            self.set_error_context(*at, knn);
            return Err(self.error_at(*at));
        }
        let value = self.item_value(count.0)?;
        let Some(count) = parse::<u64>(value) else {
            if let Some(name) = count.0.strip_prefix(b"$") {
                return Err(not_a_number(value, name));
            }
            self.set_error_context(count.1, count.0);
            return Err(self.error_at(count.1));
        };
        let Some(field) = field.strip_prefix(b"@").map(unescape) else {
            self.set_error_context(*field_at, field);
            return Err(self.error_at(*field_at));
        };
        let (param, vector) = self.vector(&field, *vector)?;
        let mut nearest = KnnClause {
            count: usize::try_from(count).unwrap_or(usize::MAX),
            vector,
            param,
            ef_runtime: None,
            distance_as: [b"__", &field[..], b"_score"].concat().into(),
            field: field.into(),
        };
        let options = self.vector_options(&nearest.field);
        let mut seen = KnnOptions { is_filtered, ..KnnOptions::default() };
        for pair in rest.chunks(2) {
            let [(name, _), (value, _)] = pair else {
                return Err(self.error_at(self.lexer.at - 1));
            };
            let is_known = nearest.set(&mut seen, name, self.item_value(value)?, options)?;
            if !is_known {
                return Err(option_error("Invalid option"));
            }
        }
        if self.peek() == Token::Arrow {
            for (name, value) in self.pairs()? {
                let value = self.item_value(value)?;
                if !name.eq_ignore_ascii_case(b"weight")
                    && !nearest.set(&mut seen, name, value, options)?
                {
                    return Err(invalid_attribute(name));
                }
            }
        }
        seen.check()?;
        self.check_distance_name(Some(&nearest.distance_as))?;
        Ok(nearest)
    }

    /// Parses `=>` and the name-value pairs in braces.
    fn pairs(&mut self) -> Result<Vec<Pair<'q>>, SearchError> {
        self.take();
        self.expect(b'{')?;
        let start = self.lexer.at;
        let query = self.lexer.query;
        let Some(len) = query[start..].iter().position(|&byte| byte == b'}') else {
            return Err(self.error_at(query.len() - 1));
        };
        self.lexer.at = start + len + 1;
        let mut at = start;
        let mut pairs = Vec::new();
        for pair in query[start..start + len].split(|&byte| byte == b';') {
            let colon = pair.iter().position(|&byte| byte == b':');
            let name = pair[..colon.unwrap_or(pair.len())].trim_ascii();
            match (colon, name.strip_prefix(b"$")) {
                (Some(colon), Some(name)) => pairs.push((name, pair[colon + 1..].trim_ascii())),
                (None, None) if name.is_empty() => {}
                _ => {
                    self.set_error_context(at, name);
                    return Err(self.error_at(at));
                }
            }
            at += pair.len() + 1;
        }
        Ok(pairs)
    }
}

/// The `KNN` options seen so far.
#[derive(Default)]
struct KnnOptions {
    /// Whether the query has a pre-filter.
    is_filtered: bool,
    /// Whether `HYBRID_POLICY` selects brute force (`ADHOC_BF`).
    is_ad_hoc: Option<bool>,
    has_batch_size: bool,
    has_ef_runtime: bool,
    distance_as: Option<Box<[u8]>>,
}

impl KnnOptions {
    /// The filter strategy is chosen from the match count, so these options have no effect.
    /// Conflicts are still errors.
    fn check(&self) -> Result<(), SearchError> {
        let is_ad_hoc = self.is_ad_hoc == Some(true);
        let irrelevant =
            |what: &str| option_error(&format!("'{what}' is irrelevant for 'ADHOC_BF' policy"));
        if (self.is_ad_hoc.is_some() || self.has_batch_size) && !self.is_filtered {
            let reason = "hybrid query attributes were sent for a non-hybrid query";
            return Err(option_error(reason));
        }
        match (is_ad_hoc, self.has_batch_size, self.has_ef_runtime) {
            (true, true, _) => Err(irrelevant("batch size")),
            (true, _, true) => Err(irrelevant("EF_RUNTIME")),
            _ => Ok(()),
        }
    }
}

impl KnnClause {
    /// Sets an option. Returns whether the name is known.
    fn set(
        &mut self,
        seen: &mut KnnOptions,
        name: &[u8],
        value: &[u8],
        options: Option<&VectorOptions>,
    ) -> Result<bool, SearchError> {
        let positive =
            || parse::<usize>(value).filter(|value| *value > 0).ok_or_else(invalid_option_value);
        let is_duplicate = match name.to_ascii_lowercase().as_slice() {
            b"as" | b"yield_distance_as" => {
                if let Some(first) = seen.distance_as.replace(value.into()) {
                    return Err(SearchError::new(format!(
                        "Distance field was specified twice for vector query: {} and {}",
                        text(&first),
                        text(value)
                    )));
                }
                self.distance_as = value.into();
                false
            }
            b"ef_runtime" | b"search_window_size" => {
                if is_flat(options) {
                    return Err(option_error("Invalid option"));
                }
                self.ef_runtime = Some(positive()?);
                std::mem::replace(&mut seen.has_ef_runtime, true)
            }
            b"hybrid_policy" => {
                let is_ad_hoc = match value.to_ascii_uppercase().as_slice() {
                    b"ADHOC_BF" => true,
                    b"BATCHES" => false,
                    _ if seen.is_filtered => {
                        return Err(option_error("invalid hybrid policy was given"));
                    }
                    _ => false,
                };
                seen.is_ad_hoc.replace(is_ad_hoc).is_some()
            }
            b"batch_size" => {
                positive()?;
                std::mem::replace(&mut seen.has_batch_size, true)
            }
            b"epsilon" => {
                let reason = "range query attributes were sent for a non-range query";
                return Err(option_error(reason));
            }
            _ => return Ok(false),
        };
        if is_duplicate { Err(duplicate_option()) } else { Ok(true) }
    }
}

impl VectorRange {
    fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        options: Option<&VectorOptions>,
    ) -> Result<(), SearchError> {
        if name.eq_ignore_ascii_case(b"yield_distance_as") {
            self.distance_as = Some(value.into());
        } else if name.eq_ignore_ascii_case(b"epsilon") && !is_flat(options) {
            let epsilon = parse(value).filter(|epsilon: &f64| *epsilon > 0.0);
            if self.epsilon.replace(epsilon.ok_or_else(invalid_option_value)?).is_some() {
                return Err(duplicate_option());
            }
        } else {
            return Err(option_error("Invalid option"));
        }
        Ok(())
    }
}

/// Whether the field is `FLAT`, where graph search options do not apply.
fn is_flat(options: Option<&VectorOptions>) -> bool {
    options.is_some_and(|options| options.algorithm == VectorAlgorithm::Flat)
}

fn duplicate_option() -> SearchError {
    option_error("Parameter was specified twice")
}

fn invalid_option_value() -> SearchError {
    option_error("Invalid value was given")
}

fn boolean(value: &[u8]) -> Option<bool> {
    match value.to_ascii_lowercase().as_slice() {
        b"true" | b"1" => Some(true),
        b"false" | b"0" => Some(false),
        _ => None,
    }
}

fn invalid_attribute(name: &[u8]) -> SearchError {
    SearchError::new(format!("Invalid attribute {}", text(name)))
}

fn invalid_value(name: &[u8], value: &[u8]) -> SearchError {
    SearchError::new(format!("Invalid value ({}) for `{}`", text(value), text(name)))
}
