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
    /// Parses a matcher. The first `=` is the operator, so values may contain `=` and `!`.
    pub fn parse(text: &[u8]) -> Option<Matcher> {
        let at = text.iter().position(|byte| *byte == b'=')?;
        let is_negative = text[..at].ends_with(b"!");
        let label = &text[..at - usize::from(is_negative)];
        let with_values = if is_negative { MatchOp::NoneOf } else { MatchOp::OneOf };
        let op = match &text[at + 1..] {
            [] if is_negative => MatchOp::Present,
            [] => MatchOp::Absent,
            [b'(', list @ ..] | [b'=', b'(', list @ ..] => with_values(parse_list(list)?),
            // Redis accepts `==` as the operator.
            value @ [b'=', rest @ ..] => with_values(vec![value.into(), rest.into()]),
            value => with_values(vec![value.into()]),
        };
        (!label.is_empty()).then(|| Matcher { label: label.into(), op })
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
