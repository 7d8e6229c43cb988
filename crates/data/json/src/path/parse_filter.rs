//! Parses filter expressions.

use super::PathError;
use super::filter::{
    Comparison, Condition, Literal, Operand, PATTERN_SIZES, Pattern, Query, Syntax, compile,
};
use super::parse::{AFTER_CONDITION, Parser};
use crate::value::Number;

/// Maximum nesting depth of parentheses and filters.
const NESTING_MAX: usize = 32;
/// Maximum total size of the compiled regular expressions of a path.
const PATTERN_BYTES_MAX: usize = 64 << 20;
const CONDITION: &str = "single_filter";
const OPERAND: &str = "decimal, from_current, from_root, boolean_true, boolean_false, null";
const AFTER_PATH: &str = "ge, gt, le, lt, eq, ne, re, and, or, '..'";
const AFTER_LITERAL: &str = "ge, gt, le, lt, eq, ne, re, and, or";

impl<'a> Parser<'a> {
    /// Parses conditions joined by `||`, which has lower precedence than `&&`.
    pub(super) fn condition(&mut self) -> Result<Condition<'a>, PathError> {
        self.nest()?;
        let mut any = vec![self.conjunction()?];
        while self.consume("||") {
            any.push(self.conjunction()?);
        }
        self.depth -= 1;
        Ok(if any.len() == 1 { any.remove(0) } else { Condition::Any(any) })
    }

    fn conjunction(&mut self) -> Result<Condition<'a>, PathError> {
        let mut all = vec![self.negation()?];
        while self.consume("&&") {
            all.push(self.negation()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Condition::All(all) })
    }

    fn primary(&mut self) -> Result<Condition<'a>, PathError> {
        const COMPARISONS: &[(&str, Comparison)] = &[
            (">=", Comparison::GreaterOrEqual),
            (">", Comparison::Greater),
            ("<=", Comparison::LessOrEqual),
            ("<", Comparison::Less),
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("=~", Comparison::Matches),
        ];
        if self.consume("(") {
            let inner = self.condition()?;
            return if self.consume(")") {
                Ok(inner)
            } else {
                self.expected(AFTER_CONDITION, self.at)
            };
        }
        for (name, syntax) in [("match(", Syntax::Match), ("search(", Syntax::Search)] {
            if self.consume_extension(name) {
                let text = self.operand(OPERAND)?;
                self.require(",")?;
                let source = self.operand(OPERAND)?;
                let pattern = self.pattern(source, syntax)?;
                self.require(")")?;
                return Ok(Condition::Matches(text, pattern));
            }
        }
        let left = self.operand(CONDITION)?;
        let Some((_, comparison)) = COMPARISONS.iter().find(|(sign, _)| self.consume(sign)) else {
            if !matches!(left, Operand::Path(_) | Operand::Literal(_)) {
                return self.expected("ge, gt, le, lt, eq, ne", self.at);
            }
            if !matches!(self.peek(), Some(b')' | b']' | b'&' | b'|' | b',')) {
                let is_path = matches!(left, Operand::Path(_));
                return self.expected(if is_path { AFTER_PATH } else { AFTER_LITERAL }, self.at);
            }
            return Ok(Condition::Exists(left));
        };
        let right = self.operand(OPERAND)?;
        if *comparison == Comparison::Matches {
            let pattern = self.pattern(right, Syntax::Operator)?;
            return Ok(Condition::Matches(left, pattern));
        }
        Ok(Condition::Compare(left, *comparison, right))
    }

    fn operand(&mut self, expected: &str) -> Result<Operand<'a>, PathError> {
        let first = self.peek();
        let begin = self.at;
        match first {
            Some(b'@' | b'$') => return self.query().map(Operand::Path),
            Some(b'"' | b'\'') => {
                if let Some(text) = self.string() {
                    return Ok(Operand::Literal(Literal::String(text)));
                }
            }
            Some(b'-' | b'0'..=b'9') => {
                if let Some(number) = self.number() {
                    return Ok(Operand::Literal(Literal::Number(number)));
                }
            }
            _ => {
                if let Some(call) = self.function()? {
                    return Ok(call);
                }
                let words = [
                    ("true", Literal::Bool(true)),
                    ("false", Literal::Bool(false)),
                    ("null", Literal::Null),
                ];
                for (word, literal) in words {
                    if self.consume(word) {
                        return Ok(Operand::Literal(literal));
                    }
                }
            }
        }
        self.expected(expected, begin)
    }

    fn number(&mut self) -> Option<Number> {
        let begin = self.at;
        self.integer()?;
        let tail = &self.text[self.at..];
        let fraction = tail.strip_prefix('.').unwrap_or("");
        let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
        if digits > 0 {
            self.at += 1 + digits;
        }
        if let Some(exponent) = self.text[self.at..].strip_prefix(['e', 'E']) {
            let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
            let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
            if digits == 0 {
                return None;
            }
            self.at = self.text.len() - unsigned.len() + digits;
            self.is_portable = false;
        }
        let text = &self.text[begin..self.at];
        let integer = text.parse().map(Number::Int).or_else(|_| text.parse().map(Number::Uint));
        Some(integer.unwrap_or_else(|_| {
            Number::Float(text.parse().unwrap_or(f64::MAX).clamp(f64::MIN, f64::MAX))
        }))
    }

    /// Enters a nested expression.
    fn nest(&mut self) -> Result<(), PathError> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(PathError(format!(
                "ERR a path has more than {NESTING_MAX} nested filters"
            )));
        }
        Ok(())
    }

    /// Consumes a token that RedisJSON does not know, if it comes next.
    fn consume_extension(&mut self, token: &str) -> bool {
        let is_next = self.consume(token);
        self.is_portable &= !is_next;
        is_next
    }

    fn pattern(&mut self, source: Operand<'a>, syntax: Syntax) -> Result<Pattern<'a>, PathError> {
        let Operand::Literal(Literal::String(text)) = &source else {
            return Ok(Pattern::Dynamic(source, syntax));
        };
        let compiled = compile(text.as_bytes(), syntax)
            .filter(|(_, size)| self.pattern_bytes + size <= PATTERN_BYTES_MAX);
        let Some((regex, size)) = compiled else {
            return Err(PathError("ERR the path's regular expressions are too large".to_owned()));
        };
        self.pattern_bytes += size;
        // In version 0.2, larger ones match nothing.
        self.is_portable &= size <= PATTERN_SIZES[1];
        Ok(Pattern::Compiled(regex))
    }

    fn require(&mut self, token: &str) -> Result<(), PathError> {
        if self.consume(token) { Ok(()) } else { self.expected(&format!("'{token}'"), self.at) }
    }

    /// Parses a condition with an optional `!`.
    fn negation(&mut self) -> Result<Condition<'a>, PathError> {
        if !self.consume_extension("!") {
            return self.primary();
        }
        let is_grouped = self.peek() == Some(b'(');
        let begin = self.at;
        match self.primary()? {
            Condition::Compare(..) if !is_grouped => self.expected("'('", begin),
            condition => Ok(Condition::Not(condition.into())),
        }
    }

    fn query(&mut self) -> Result<Query<'a>, PathError> {
        let absolute_id = match self.peek() {
            Some(b'@') => None,
            Some(b'$') => Some(self.absolute_queries),
            _ => return self.expected("from_current, from_root", self.at),
        };
        self.absolute_queries += usize::from(absolute_id.is_some());
        self.at += 1;
        let mut steps = Vec::new();
        self.steps(&mut steps)?;
        Ok(Query { absolute_id, steps })
    }

    /// Parses a call of a function that returns a value, if one comes next.
    fn function(&mut self) -> Result<Option<Operand<'a>>, PathError> {
        let call = if self.consume_extension("count(") {
            Operand::Count(self.query()?)
        } else if self.consume_extension("value(") {
            Operand::Value(self.query()?)
        } else if self.consume_extension("length(") {
            self.nest()?;
            let argument = self.operand(OPERAND)?;
            self.depth -= 1;
            Operand::Length(argument.into())
        } else {
            return Ok(None);
        };
        self.require(")")?;
        Ok(Some(call))
    }
}
