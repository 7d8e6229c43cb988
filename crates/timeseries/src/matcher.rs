//! The label matchers of `FILTER`, such as `label=value`.

use crate::series::Label;

/// A condition on a series' labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Matcher {
    pub(crate) label: Box<[u8]>,
    pub(crate) op: MatchOp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MatchOp {
    /// `l=v`, `l=(v,w)`: the label has one of these values.
    OneOf(Vec<Box<[u8]>>),
    /// `l!=v`, `l!=(v,w)`: the label is absent or has none of these values.
    NoneOf(Vec<Box<[u8]>>),
    /// `l!=`: the label is present.
    Present,
    /// `l=`: the label is absent.
    Absent,
}

impl Matcher {
    /// Parses a matcher.
    pub fn parse(text: &[u8]) -> Option<Matcher> {
        let has = |operator: &[u8]| text.windows(operator.len()).any(|part| part == operator);
        let is_negative = has(b"!=");
        let is_list = if is_negative { has(b"!=(") } else { has(b"=(") };
        if !is_negative && !has(b"=") {
            return None;
        }
        // As in Redis, each character of the operator is a separator wherever it occurs.
        let separators: &[u8] = match (is_negative, is_list) {
            (true, true) => b"!=(",
            (true, false) => b"!=",
            (false, true) => b"=(",
            (false, false) => b"=",
        };
        let mut tokens =
            text.split(|byte| separators.contains(byte)).filter(|word| !word.is_empty());
        let (label, value) = (tokens.next()?, tokens.next());
        let op = match (value, is_negative) {
            (_, _) if is_list => {
                let values = parse_list(value?)?;
                if is_negative { MatchOp::NoneOf(values) } else { MatchOp::OneOf(values) }
            }
            (Some(value), true) => MatchOp::NoneOf(vec![value.into()]),
            (Some(value), false) => MatchOp::OneOf(vec![value.into()]),
            (None, true) => MatchOp::Present,
            (None, false) => MatchOp::Absent,
        };
        Some(Matcher { label: label.into(), op })
    }

    /// Whether these labels match.
    pub fn matches(&self, labels: &[Label]) -> bool {
        let mut values =
            labels.iter().filter(|label| label.name == self.label).map(|label| &label.value);
        match &self.op {
            MatchOp::OneOf(allowed) => values.any(|value| allowed.contains(value)),
            MatchOp::NoneOf(excluded) => !values.any(|value| excluded.contains(value)),
            MatchOp::Present => values.next().is_some(),
            MatchOp::Absent => values.next().is_none(),
        }
    }

    /// Whether the matcher requires specific values. A filter needs at least one such matcher.
    pub fn is_positive(&self) -> bool {
        matches!(self.op, MatchOp::OneOf(_))
    }
}

fn parse_list(text: &[u8]) -> Option<Vec<Box<[u8]>>> {
    let values = text.strip_suffix(b")")?;
    if values.is_empty() {
        return Some(Vec::new());
    }
    let value = |value: &[u8]| (!value.is_empty()).then(|| value.into());
    values.split(|byte| *byte == b',').map(value).collect()
}
