//! Splits a query into subqueries that can run on their own, so `FT.PROFILE` can report their
//! matches and cost.

use std::sync::Arc;

use super::{Kind, Node, Query, TagValue};
use crate::error::text;

/// Maximum number of subqueries reported. Each has to be executed.
const SUBQUERIES_MAX: usize = 256;

/// Maximum number of tags in a subquery's label.
const TAGS_MAX: usize = 8;

/// A subtree of a query.
#[derive(Debug, Clone, PartialEq)]
pub struct Subquery<'q> {
    /// Nesting depth.
    pub depth: usize,
    /// The iterator type, as Redis names it.
    pub kind: &'static str,
    /// The search term of a leaf.
    pub term: Option<String>,
    root_query: &'q Query,
    /// `None` for the whole query.
    node: Option<&'q Node>,
}

impl Subquery<'_> {
    /// A standalone query for this subtree.
    pub fn query(&self) -> Arc<Query> {
        let Some(node) = self.node else { return self.root_query.clone().into() };
        Query { root: Some(node.clone()), nearest: None, ..*self.root_query }.into()
    }
}

impl Query {
    /// The subqueries in pre-order, starting with the whole query.
    pub fn subqueries(&self) -> Vec<Subquery<'_>> {
        let mut subqueries = Vec::new();
        if self.nearest.is_some() || self.root.is_none() {
            let kind = if self.nearest.is_some() { "VECTOR" } else { "EMPTY" };
            subqueries.push(Subquery { depth: 0, kind, term: None, root_query: self, node: None });
        }
        let root = self.root.iter().filter(|root| self.nearest.is_none() || root.kind != Kind::All);
        root.for_each(|root| self.add_subqueries(root, subqueries.len(), &mut subqueries));
        subqueries
    }

    fn add_subqueries<'q>(
        &'q self,
        node: &'q Node,
        depth: usize,
        subqueries: &mut Vec<Subquery<'q>>,
    ) {
        let (kind, term, children) = describe(&node.kind);
        subqueries.push(Subquery { depth, kind, term, root_query: self, node: Some(node) });
        for node in children {
            if subqueries.len() < SUBQUERIES_MAX {
                self.add_subqueries(node, depth + 1, subqueries);
            }
        }
    }
}

/// Returns a node's type, term and children.
fn describe(kind: &Kind) -> (&'static str, Option<String>, &[Node]) {
    let (kind, term) = match kind {
        Kind::All => return ("WILDCARD", None, &[]),
        Kind::Phrase(nodes) | Kind::And(nodes) => return ("INTERSECT", None, nodes),
        Kind::Or(nodes) => return ("UNION", None, nodes),
        Kind::Not(node) => return ("NOT", None, std::slice::from_ref(node)),
        Kind::Optional(node) => return ("OPTIONAL", None, std::slice::from_ref(node)),
        Kind::Word(word) => ("TEXT", word.to_string()),
        Kind::Expanded(expansion) => ("TEXT", expansion.word.to_string()),
        Kind::Pattern(pattern) => ("TEXT", pattern.to_string()),
        Kind::Numeric(_, range) => ("NUMERIC", format!("{} - {}", range.min, range.max)),
        Kind::Geo(_, circle) => (
            "GEO",
            format!(
                "{},{} - {} {}",
                circle.longitude,
                circle.latitude,
                circle.radius,
                circle.unit.name()
            ),
        ),
        Kind::Shape(filter) => ("GEOSHAPE", text(&filter.field).into_owned()),
        Kind::Missing(field) => ("MISSING", text(field).into_owned()),
        Kind::VectorRange(within) => ("METRIC - VECTOR DISTANCE", text(&within.field).into_owned()),
        Kind::Tag(_, values) => {
            let tags = values.iter().take(TAGS_MAX).map(|value| match value {
                TagValue::Tag(tag) => text(tag).into_owned(),
                TagValue::Pattern(pattern) => pattern.to_string(),
            });
            let more = (values.len() > TAGS_MAX).then(|| "…".to_owned());
            ("TAG", tags.chain(more).collect::<Vec<_>>().join(" | "))
        }
    };
    (kind, Some(term), &[])
}
