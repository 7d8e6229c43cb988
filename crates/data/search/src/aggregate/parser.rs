//! Expression parser.

use std::sync::Arc;

use super::expression::{Expression, Operator};
use super::functions::Function;
use crate::arguments::parse;
use crate::error::{SearchError, text};
use crate::run::TERMS;
use crate::value::Value;

/// Maximum nesting depth. Both parsing and evaluation are recursive.
const DEPTH_MAX: usize = 64;

/// Maximum number of operands, which bounds the cost per row.
const OPERANDS_MAX: usize = 1000;

/// Resolves a property name to its column index.
pub(crate) type Resolve<'r> = dyn FnMut(&[u8]) -> Result<usize, SearchError> + 'r;

struct Parser<'e, 'r> {
    expression: &'e [u8],
    at: usize,
    depth: usize,
    operands: usize,
    resolve: &'r mut Resolve<'r>,
}

impl Expression {
    /// Parses an expression.
    ///
    /// # Errors
    /// On a syntax error or an unknown property or function.
    pub(crate) fn parse<'r>(
        expression: &[u8],
        resolve: &'r mut Resolve<'r>,
    ) -> Result<Expression, SearchError> {
        let mut parser = Parser { expression, at: 0, depth: 0, operands: 0, resolve };
        let result = parser.binary(0)?;
        parser.skip_spaces();
        if parser.at < expression.len() {
            return Err(parser.unexpected());
        }
        Ok(result)
    }
}

impl<'e> Parser<'e, '_> {
    /// Precedence climbing: parses operators with a precedence above `min_precedence`.
    fn binary(&mut self, min_precedence: u8) -> Result<Expression, SearchError> {
        let mut left = self.operand()?;
        while let Some((symbol, operator, precedence)) =
            self.operator().filter(|found| found.2 > min_precedence)
        {
            self.at += symbol.len();
            let right = self.binary(precedence)?;
            left = Expression::Binary(operator, Box::new([left, right]));
        }
        Ok(left)
    }

    fn operator(&mut self) -> Option<(&'static str, Operator, u8)> {
        self.skip_spaces();
        let rest = &self.expression[self.at..];
        Operator::ALL.into_iter().find(|(symbol, ..)| rest.starts_with(symbol.as_bytes()))
    }

    fn operand(&mut self) -> Result<Expression, SearchError> {
        self.depth += 1;
        self.operands += 1;
        if self.depth > DEPTH_MAX {
            return Err(SearchError::new("Expression is nested too deeply"));
        }
        if self.operands > OPERANDS_MAX {
            return Err(SearchError::new(format!("Expression has more than {OPERANDS_MAX} parts")));
        }
        self.skip_spaces();
        let operand = match self.peek() {
            Some(b'(') => {
                self.at += 1;
                let inner = self.binary(0)?;
                self.expect(b')')?;
                inner
            }
            Some(b'!') => {
                self.at += 1;
                Expression::Not(self.operand()?.into())
            }
            Some(b'+') => {
                self.at += 1;
                self.operand()?
            }
            Some(b'-') => {
                self.at += 1;
                match self.operand()? {
                    Expression::Constant(Value::Number(number)) => {
                        Expression::Constant(Value::Number(-number))
                    }
                    operand => {
                        let zero = Expression::Constant(Value::Number(0.0));
                        Expression::Binary(Operator::Subtract, Box::new([zero, operand]))
                    }
                }
            }
            Some(b'@') => {
                self.at += 1;
                let name = self.word();
                if name.is_empty() {
                    return Err(self.unexpected());
                }
                Expression::Property((self.resolve)(name)?, name.into())
            }
            Some(quote @ (b'"' | b'\'')) => Expression::Constant(self.quoted(quote)?),
            Some(byte) if byte.is_ascii_digit() || byte == b'.' => self.number()?,
            Some(_) => self.call()?,
            None => return Err(self.unexpected()),
        };
        self.depth -= 1;
        Ok(operand)
    }

    fn number(&mut self) -> Result<Expression, SearchError> {
        let start = self.at;
        while let Some(byte) = self.peek() {
            let is_sign =
                matches!(byte, b'+' | b'-') && matches!(self.expression[self.at - 1], b'e' | b'E');
            if !byte.is_ascii_digit() && !matches!(byte, b'.' | b'e' | b'E') && !is_sign {
                break;
            }
            self.at += 1;
        }
        match parse(&self.expression[start..self.at]) {
            Some(number) => Ok(Expression::Constant(Value::Number(number))),
            None => Err(self.unexpected()),
        }
    }

    /// `name(arguments)`
    fn call(&mut self) -> Result<Expression, SearchError> {
        let name = self.word();
        if name.is_empty() {
            return Err(self.unexpected());
        }
        self.skip_spaces();
        if self.peek() != Some(b'(') {
            if name == b"NULL" {
                return Ok(Expression::Constant(Value::Null));
            }
            if name.eq_ignore_ascii_case(b"inf") {
                return Ok(Expression::Constant(Value::Number(f64::INFINITY)));
            }
            return Err(SearchError::new(format!("Unknown symbol '{}'", text(name))));
        }
        self.at += 1;
        let Some(function) = Function::from_name(name) else {
            return Err(SearchError::new(format!("Unknown function name '{}'", text(name))));
        };
        let mut arguments = Vec::new();
        self.skip_spaces();
        if self.peek() == Some(b')') {
            self.at += 1;
        } else {
            loop {
                arguments.push(self.binary(0)?);
                self.skip_spaces();
                if self.peek() != Some(b',') {
                    break;
                }
                self.at += 1;
            }
            self.expect(b')')?;
        }
        if !function.accepts_arity(arguments.len()) {
            let name = text(name);
            return Err(SearchError::new(format!("Invalid arguments for function '{name}'")));
        }
        if function == Function::MatchedTerms {
            return Ok(Expression::Terms((self.resolve)(TERMS)?, arguments.pop().map(Box::new)));
        }
        Ok(Expression::Call(function, arguments))
    }

    /// Parses a quoted string with backslash escapes.
    fn quoted(&mut self, quote: u8) -> Result<Value, SearchError> {
        let mut out = Vec::new();
        let mut at = self.at + 1;
        loop {
            match self.expression.get(at) {
                None => return Err(self.unexpected()),
                Some(&byte) if byte == quote => break,
                Some(b'\\')
                    if matches!(self.expression.get(at + 1), Some(b'"' | b'\'' | b'\\')) =>
                {
                    out.push(self.expression[at + 1]);
                    at += 2;
                }
                Some(&byte) => {
                    out.push(byte);
                    at += 1;
                }
            }
        }
        self.at = at + 1;
        Ok(Value::Text(Arc::from(out)))
    }

    fn word(&mut self) -> &'e [u8] {
        let start = self.at;
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80;
        while self.peek().is_some_and(is_word) {
            self.at += 1;
        }
        &self.expression[start..self.at]
    }

    fn peek(&self) -> Option<u8> {
        self.expression.get(self.at).copied()
    }

    fn skip_spaces(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_whitespace()) {
            self.at += 1;
        }
    }

    fn expect(&mut self, byte: u8) -> Result<(), SearchError> {
        self.skip_spaces();
        if self.peek() != Some(byte) {
            return Err(self.unexpected());
        }
        self.at += 1;
        Ok(())
    }

    /// Returns a syntax error at the current position.
    fn unexpected(&self) -> SearchError {
        let rest = &self.expression[self.at..];
        let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len()).min(32);
        let near = text(&rest[..end]);
        SearchError::new(format!("Syntax error at offset {} near '{near}'", self.at))
    }
}
