//! Formats a parsed query for `FT.EXPLAIN`.

use std::fmt::Write;

use super::{Attributes, Dialect, Expansion, Kind, KnnClause, Node, Query, TagValue, VectorRange};
use crate::definition::{Definition, FieldKind};
use crate::error::text;
use crate::expand::Pattern;

/// Representation of the empty string.
const EMPTY: &str = "\"\"";

/// Writes nodes as an indented tree.
struct Writer<'q> {
    definition: &'q Definition,
    dialect: Dialect,
    out: String,
    depth: usize,
}

impl Query {
    /// Formats the query tree, one node per line.
    pub fn explain(&self, definition: &Definition) -> String {
        let mut writer = Writer { definition, dialect: self.dialect, out: String::new(), depth: 0 };
        match (&self.nearest, &self.root) {
            (None, None) => writer.line("<empty>"),
            (None, Some(root)) => writer.node(root),
            (Some(nearest), None | Some(Node { kind: Kind::All, .. })) => {
                writer.line(&format!("VECTOR {{{nearest}}}"));
            }
            (Some(nearest), Some(root)) => {
                writer.block("VECTOR {", [root], &format!("}} => {{{nearest}}}"));
            }
        }
        writer.out
    }
}

impl Writer<'_> {
    fn line(&mut self, text: &str) {
        self.out.extend(std::iter::repeat_n("  ", self.depth));
        self.out.push_str(text);
        self.out.push('\n');
    }

    fn block<'n>(&mut self, open: &str, nodes: impl IntoIterator<Item = &'n Node>, close: &str) {
        self.line(open);
        self.depth += 1;
        nodes.into_iter().for_each(|node| self.node(node));
        self.depth -= 1;
        self.line(close);
    }

    fn node(&mut self, node: &Node) {
        let fields = self.fields(node);
        let attributes = node.attributes.to_string();
        let close = format!("}}{attributes}");
        match &node.kind {
            Kind::All => self.line("<WILDCARD>"),
            Kind::Word(word) => self.word(node, &fields, word),
            Kind::Expanded(expansion) => {
                let Expansion { word, stem, groups, phonetic_code: code } = &**expansion;
                self.line(&format!("{fields}UNION {{"));
                self.depth += 1;
                self.word(node, &fields, word);
                for group in groups {
                    self.line(&format!("{fields}~{}(expanded)", text(&group.name)));
                }
                if let Some(code) = code {
                    self.line(&format!("{fields}<{code}(expanded)"));
                }
                self.line(&format!("{fields}+{stem}(expanded)"));
                if stem != word {
                    self.line(&format!("{fields}{stem}(expanded)"));
                }
                self.depth -= 1;
                self.line("}");
            }
            Kind::Pattern(pattern) => self.line(&format!("{fields}{pattern}{attributes}")),
            Kind::Phrase(nodes)
                if self.dialect == Dialect::One
                    && let [Node { kind: Kind::Word(word), .. }] = &nodes[..] =>
            {
                self.word(node, &fields, word);
            }
            Kind::Phrase(nodes) => self.block(&format!("{fields}EXACT {{"), nodes, &close),
            Kind::And(nodes) => self.block(&format!("{fields}INTERSECT {{"), nodes, &close),
            Kind::Or(nodes) => self.block(&format!("{fields}UNION {{"), nodes, &close),
            Kind::Not(node) => self.block(&format!("{fields}NOT{{"), [&**node], &close),
            Kind::Optional(node) => self.block(&format!("{fields}OPTIONAL{{"), [&**node], &close),
            Kind::Numeric(name, range) => {
                let less = |inclusive: bool| if inclusive { "<=" } else { "<" };
                self.line(&format!(
                    "NUMERIC {{{} {} @{} {} {}}}{attributes}",
                    number(range.min),
                    less(range.min_inclusive),
                    text(name),
                    less(range.max_inclusive),
                    number(range.max)
                ));
            }
            Kind::Geo(name, circle) => self.line(&format!(
                "GEO {}:{{{:.6},{:.6} --> {:.6} {}}}{attributes}",
                text(name),
                circle.longitude,
                circle.latitude,
                circle.radius,
                circle.unit.name()
            )),
            Kind::Shape(filter) => {
                let relation = filter.relation as u8 + 1;
                let shape = text(&filter.wkt);
                self.line(&format!("GEOSHAPE{{{relation} {shape}}}{attributes}"));
            }
            Kind::Tag(name, values) => self.tags(&text(name), values, &close),
            Kind::Missing(name) => self.line(&format!("ISMISSING{{{}}}", text(name))),
            Kind::VectorRange(within) => self.line(&format!("VECTOR {{{within}}}{attributes}")),
        }
    }

    fn word(&mut self, node: &Node, fields: &str, word: &str) {
        let weight = node.attributes.weight;
        let weight = weight.map_or(String::new(), |weight| format!(" => {{$weight: {weight};}}"));
        let word = if word.is_empty() { EMPTY } else { word };
        self.line(&format!("{fields}{word}{weight}"));
    }

    fn tags(&mut self, name: &str, values: &[TagValue], close: &str) {
        self.line(&format!("TAG:@{name} {{"));
        self.depth += 1;
        for value in values {
            match value {
                TagValue::Pattern(pattern) => self.line(&pattern.to_string()),
                TagValue::Tag(tag) if tag.contains(&b' ') => {
                    self.line("INTERSECT {");
                    self.depth += 1;
                    text(tag).split(' ').for_each(|word| self.line(word));
                    self.depth -= 1;
                    self.line("}");
                }
                TagValue::Tag(tag) if tag.is_empty() => self.line(EMPTY),
                TagValue::Tag(tag) => self.line(&text(tag)),
            }
        }
        self.depth -= 1;
        self.line(close);
    }

    /// Formats the node's field restriction.
    fn fields(&self, node: &Node) -> String {
        let Some(mask) = node.fields else { return String::new() };
        let names = self.definition.fields.iter().filter(|field| match &field.kind {
            FieldKind::Text(options) => mask >> options.bit & 1 != 0,
            _ => false,
        });
        let names: Vec<_> = names.map(|field| text(&field.name)).collect();
        if names.is_empty() { "@NULL:".to_owned() } else { format!("@{}:", names.join("|")) }
    }
}

/// Formats like C's `%f`.
fn number(value: f64) -> String {
    if value.is_finite() { format!("{value:.6}") } else { value.to_string() }
}

impl std::fmt::Display for Attributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut parts = String::new();
        if let Some(weight) = self.weight {
            write!(parts, "$weight: {weight}; ")?;
        }
        if let Some(slop) = self.slop {
            write!(parts, "$slop: {slop}; ")?;
        }
        if let Some(in_order) = self.in_order {
            write!(parts, "$inorder: {in_order}; ")?;
        }
        if parts.is_empty() { Ok(()) } else { write!(f, " => {{ {parts}}}") }
    }
}

impl std::fmt::Display for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Pattern::Prefix(part) => write!(f, "PREFIX{{{}*}}", text(part)),
            Pattern::Suffix(part) => write!(f, "SUFFIX{{*{}}}", text(part)),
            Pattern::Infix(part) => write!(f, "INFIX{{*{}*}}", text(part)),
            Pattern::Wildcard(pattern) => write!(f, "WILDCARD{{{}}}", text(pattern)),
            Pattern::Fuzzy(word, _) => write!(f, "FUZZY{{{word}}}"),
        }
    }
}

impl std::fmt::Display for KnnClause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let KnnClause { field, count, param, .. } = self;
        write!(
            f,
            "K={count} nearest vectors to `${}` in vector index associated with field @{}",
            text(param),
            text(field)
        )?;
        if let Some(candidates) = self.ef_runtime {
            write!(f, ", EF_RUNTIME = {candidates}")?;
        }
        write!(f, ", yields distance as `{}`", text(&self.distance_as))
    }
}

impl std::fmt::Display for VectorRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let VectorRange { field, radius, param, .. } = self;
        write!(
            f,
            "Vectors that are within {radius} distance radius from `${}` in vector index associated \
             with field @{}",
            text(param),
            text(field)
        )?;
        if let Some(epsilon) = self.epsilon {
            write!(f, ", epsilon = {epsilon}")?;
        }
        match &self.distance_as {
            Some(name) => write!(f, ", yields distance as `{}`", text(name)),
            None => Ok(()),
        }
    }
}
