//! Query parser.
//!
//! From dialect 2 on, `|` has the lowest precedence, followed by implicit AND. A field, `-` or `~`
//! applies to the next operand and any patterns directly after it. In dialect 1, adjacent words
//! bind tightest, then `|`, then any other implicit AND. There a field applies to the whole union,
//! and `-` and `~` to the rest of the expression.

use std::cell::Cell;

use super::expansion::Expander;
use super::lexer::{Lexer, Text, Token};
use super::{Dialect, Kind, KnnClause, NODES_MAX, Node, Query, QueryOptions};
use crate::definition::{Definition, FieldKind, Language};
use crate::error::{SearchError, text};
use crate::expand::Pattern;
use crate::text::{Tokenizer, normalize};

/// Limit for repeated uses of parameters, each of which makes a copy.
const REPEATED_PARAM_BYTES_MAX: usize = 16 << 20;

/// A recursive descent parser for one query.
pub(super) struct Parser<'q> {
    pub(super) definition: &'q Definition,
    pub(super) options: &'q QueryOptions<'q>,
    pub(super) lexer: Lexer<'q>,
    next: Option<(Token<'q>, usize)>,
    /// Offset of the last token and the last text seen, for error messages.
    last_offset: usize,
    near: &'q [u8],
    depth: usize,
    nodes: usize,
    pub(super) tags: usize,
    pub(super) shape_bytes: usize,
    /// Bytes of parameters that may still be substituted.
    param_budget: Cell<usize>,
    /// Whether the last operand ended with attributes.
    has_attributes: bool,
    /// Whether the parser is inside a field modifier. From dialect 2 on, field modifiers cannot be
    /// nested.
    is_in_field: bool,
}

impl Query {
    /// Parses a query against an index definition.
    ///
    /// # Errors
    /// If the query is invalid. Syntax errors include the offset.
    pub fn parse(
        query: &[u8],
        definition: &Definition,
        options: &QueryOptions<'_>,
    ) -> Result<Query, SearchError> {
        let is_first_dialect = options.dialect == Dialect::One;
        let param_bytes: usize = options.params.iter().map(|(_, value)| value.len()).sum();
        let mut parser = Parser {
            definition,
            options,
            lexer: Lexer { query, at: 0, is_first_dialect, is_after_field: false },
            next: None,
            last_offset: 0,
            near: b"",
            depth: 0,
            nodes: 0,
            tags: 0,
            shape_bytes: 0,
            param_budget: Cell::new(2 * param_bytes + REPEATED_PARAM_BYTES_MAX),
            has_attributes: false,
            is_in_field: false,
        };
        let mut root = parser.root()?;
        if !options.in_fields.is_empty()
            && let Some(root) = &mut root
        {
            root.restrict_to_fields(text_fields(definition, options.in_fields));
        }
        let is_filtered = !matches!(root, None | Some(Node { kind: Kind::All, .. }));
        let nearest = parser.nearest(is_filtered)?;
        if parser.peek() != Token::End {
            return Err(parser.unexpected());
        }
        if let Some(root) = &mut root
            && !options.verbatim
        {
            Expander::new(definition, options.language).expand(root, None)?;
        }
        let QueryOptions { slop, in_order, language, patterns, dialect, .. } = *options;
        let query = Query { root, nearest, slop, in_order, language, patterns, dialect };
        query.check_distance_names()?;
        Ok(query)
    }
}

impl<'q> Parser<'q> {
    fn root(&mut self) -> Result<Option<Node>, SearchError> {
        if self.peek() == Token::End { Ok(None) } else { self.expression() }
    }

    // --- tokens

    pub(super) fn peek(&mut self) -> Token<'q> {
        self.next.get_or_insert_with(|| self.lexer.next()).0
    }

    pub(super) fn take(&mut self) -> Token<'q> {
        let token = self.peek();
        if let Some((_, start)) = self.next.take()
            && token != Token::End
        {
            self.last_offset = start;
        }
        self.near = text_of(token).unwrap_or(self.near);
        token
    }

    pub(super) fn expect(&mut self, sign: u8) -> Result<(), SearchError> {
        if self.peek() == Token::Punct(sign) {
            self.take();
            return Ok(());
        }
        Err(self.unexpected())
    }

    /// Returns a syntax error for the next token.
    pub(super) fn unexpected(&mut self) -> SearchError {
        if let Token::Punct(b'%' | b'"' | b'$') = self.take()
            && self.peek() != Token::End
        {
            // The following word gives better context.
            self.take();
        }
        self.error_at(self.last_offset)
    }

    pub(super) fn error_at(&self, offset: usize) -> SearchError {
        SearchError::syntax(offset, self.near)
    }

    /// Sets the error context for text read without the lexer.
    pub(super) fn set_error_context(&mut self, offset: usize, near: &'q [u8]) {
        self.last_offset = offset;
        self.near = near;
    }

    /// Counts a node against the limit.
    pub(super) fn count_node(&mut self) -> Result<(), SearchError> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(SearchError::new(format!("Query has more than {NODES_MAX} parts")));
        }
        Ok(())
    }

    // --- grammar

    fn is_first_dialect(&self) -> bool {
        self.options.dialect == Dialect::One
    }

    /// Parses up to a closing delimiter or the end.
    fn expression(&mut self) -> Result<Option<Node>, SearchError> {
        self.depth += 1;
        if self.depth > super::DEPTH_MAX {
            return Err(SearchError::new("Query is nested too deeply"));
        }
        let may_be_all = self.depth == 1 || !self.is_first_dialect();
        let node = if may_be_all && self.peek() == Token::Punct(b'*') {
            // `*` must appear alone: it would be redundant next to other operands.
            self.take();
            Some(Node::new(Kind::All))
        } else if self.is_first_dialect() {
            self.sequence_of_unions(None)?
        } else {
            let mut node = self.sequence()?;
            while self.peek() == Token::Punct(b'|') {
                self.take();
                node = Node::or(node, self.sequence()?);
            }
            node
        };
        self.depth -= 1;
        Ok(node)
    }

    /// Dialect 2: implicit AND.
    fn sequence(&mut self) -> Result<Option<Node>, SearchError> {
        let mut node = self.operand()?;
        while self.operand_follows() {
            node = Node::and(node, self.operand()?);
        }
        Ok(node)
    }

    /// Dialect 1: implicit AND of unions. The operand of `-` or `~` can end at the next such
    /// operator.
    fn sequence_of_unions(&mut self, after: Option<u8>) -> Result<Option<Node>, SearchError> {
        let mut node = self.union()?;
        while self.operand_follows() {
            let ends = match (after, self.peek()) {
                (Some(_), Token::Punct(b'~')) => true,
                (Some(sign), Token::Quoted(_) | Token::Punct(b'-')) => sign == b'-',
                _ => false,
            };
            if ends {
                break;
            }
            node = Node::and(node, self.union()?);
        }
        Ok(node)
    }

    /// Dialect 1: a union.
    fn union(&mut self) -> Result<Option<Node>, SearchError> {
        let mut node = self.operand()?;
        while self.peek() == Token::Punct(b'|') {
            self.take();
            node = Node::or(node, self.operand()?);
        }
        Ok(node)
    }

    fn operand_follows(&mut self) -> bool {
        !matches!(
            self.peek(),
            Token::End
                | Token::Arrow
                | Token::Punct(
                    b'|' | b')' | b']' | b'}' | b':' | b';' | b'*' | b'{' | b'[' | b'%' | b'"'
                )
                | Token::Compare(_)
        )
    }

    /// Parses an operand with its modifiers and attributes.
    fn operand(&mut self) -> Result<Option<Node>, SearchError> {
        self.count_node()?;
        let mut node = match self.peek() {
            Token::Punct(sign @ (b'-' | b'~')) => return self.unary(sign),
            Token::Field(_) if !self.is_in_field => self.field()?,
            Token::Punct(b'(') => {
                self.take();
                let node = self.expression()?;
                self.expect(b')')?;
                node
            }
            Token::Word(Text::Word(word))
                if !self.is_first_dialect() && word.eq_ignore_ascii_case(b"ismissing") =>
            {
                self.word_or_ismissing()?
            }
            Token::Word(_) => self.words()?,
            Token::Starred(part, before, after) => {
                self.take();
                self.affix(&self.lower(part)?, before, after)?
            }
            Token::Fuzzy(word, distance) => {
                self.take();
                Some(Node::new(Kind::Pattern(Pattern::fuzzy(&self.lower(word)?, distance)?)))
            }
            Token::Wildcard(pattern) => {
                self.take();
                let pattern = text(self.value(pattern)?)
                    .replace("Σ*", "σ*")
                    .replace("Σ?", "σ?")
                    .to_lowercase();
                self.wildcard(&pattern)?
            }
            Token::Quoted(words) => {
                self.take();
                self.check_stop_words(words)?;
                self.phrase(words)?
            }
            _ => return Err(self.unexpected()),
        };
        self.has_attributes = false;
        while self.peek() == Token::Arrow && !self.nearest_follows() {
            self.read_attributes(node.as_mut())?;
            self.has_attributes = true;
        }
        Ok(node)
    }

    /// Dialect 2: the operand of `-`, `~` or a field. As in Redis, it includes any patterns that
    /// follow.
    fn operand_with_patterns(&mut self) -> Result<Option<Node>, SearchError> {
        let mut node = self.operand()?;
        while !self.has_attributes
            && matches!(self.peek(), Token::Starred(..) | Token::Fuzzy(..) | Token::Wildcard(_))
        {
            node = Node::and(node, self.operand()?);
        }
        Ok(node)
    }

    /// Parses `-` or `~` and its operand.
    fn unary(&mut self, sign: u8) -> Result<Option<Node>, SearchError> {
        self.take();
        self.depth += 1;
        if self.depth > super::DEPTH_MAX {
            return Err(SearchError::new("Query is nested too deeply"));
        }
        let node = if self.is_first_dialect() {
            self.sequence_of_unions(Some(sign))?
        } else {
            self.operand_with_patterns()?
        };
        self.depth -= 1;
        let kind = if sign == b'-' { Kind::Not } else { Kind::Optional };
        Ok(node.map(|node| Node::new(kind(node.into()))))
    }

    /// Parses one or more field names and their predicate.
    fn field(&mut self) -> Result<Option<Node>, SearchError> {
        let mut names = Vec::new();
        let Token::Field(first) = self.take() else { return Err(self.unexpected()) };
        names.push(unescape(first));
        if let Token::Compare(operator) = self.peek() {
            self.take();
            return self.comparison(&names[0], operator).map(Some);
        }
        while self.peek() == Token::Punct(b'|') {
            self.take();
            match self.take() {
                Token::Word(Text::Word(name)) | Token::Field(name) => names.push(unescape(name)),
                _ => return Err(self.error_at(self.last_offset)),
            }
        }
        self.expect(b':')?;
        match self.peek() {
            Token::Punct(b'[') => self.range(&names[0]).map(Some),
            Token::Punct(b'{') => self.tags(&names[0]).map(Some),
            _ => {
                let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
                let fields = text_fields(self.definition, &names);
                let is_param = matches!(self.peek(), Token::Word(Text::Param(_)));
                self.depth += 1;
                if self.depth > super::DEPTH_MAX {
                    return Err(SearchError::new("Query is nested too deeply"));
                }
                let mut node = if self.is_first_dialect() {
                    self.union()?
                } else {
                    self.is_in_field = true;
                    self.operand_with_patterns()?
                };
                self.depth -= 1;
                self.is_in_field = false;
                if fields != 0 && !is_param && node.as_ref().is_some_and(Node::is_empty_text) {
                    self.check_empty(&names)?;
                }
                node.iter_mut().for_each(|node| node.restrict_to_fields(fields));
                Ok(node)
            }
        }
    }

    /// Rejects a search for the empty string unless one of the fields has `INDEXEMPTY`.
    pub(super) fn check_empty(&self, names: &[&[u8]]) -> Result<(), SearchError> {
        let mut fields = names.iter().map(|name| self.definition.field(name));
        if fields.any(|field| field.is_none_or(|at| self.definition.fields[at].index_empty)) {
            return Ok(());
        }
        Err(SearchError::new(
            "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
        ))
    }

    /// `ismissing(@name)`, or the word itself.
    fn word_or_ismissing(&mut self) -> Result<Option<Node>, SearchError> {
        let mut ahead = self.lexer.clone();
        if ahead.next().0 != Token::Punct(b'(') || !matches!(ahead.next().0, Token::Field(_)) {
            return self.words();
        }
        self.take();
        self.take();
        let Token::Field(name) = self.take() else { return Err(self.unexpected()) };
        self.expect(b')')?;
        let name = unescape(name);
        let field = self.definition.field(&name).map(|field| &self.definition.fields[field]);
        if field.is_some_and(|field| field.index_missing) {
            return Ok(Some(Node::new(Kind::Missing(name.into()))));
        }
        Err(SearchError::new(format!(
            "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
            text(&name)
        )))
    }

    /// Parses a word, or in dialect 1 a run of words.
    fn words(&mut self) -> Result<Option<Node>, SearchError> {
        let mut node = None;
        while let Token::Word(word) = self.peek() {
            self.take();
            self.count_node()?;
            let value = self.value(word)?;
            let term = match word {
                _ if self.options.language == Language::Chinese && !value.is_ascii() => {
                    self.chinese_word(value)?
                }
                Text::Word(_) => self.word(&self.lower(word)?),
                // A parameter is a single term, even if it contains separators.
                Text::Param(_) => Some(Node::new(Kind::Word(self.lower(word)?.into()))),
            };
            node = Node::and(node, term);
            if !self.is_first_dialect() {
                break;
            }
        }
        Ok(node)
    }

    /// A word, unless it is a stop word.
    fn word(&self, word: &str) -> Option<Node> {
        let is_stop = !self.options.keep_stop_words && self.definition.stop_words.contains(word);
        // A lone backslash unescapes to an empty word.
        (!is_stop && !word.is_empty()).then(|| Node::new(Kind::Word(word.into())))
    }

    fn check_stop_words(&self, quoted: &[u8]) -> Result<(), SearchError> {
        if !self.options.strict_phrases || !self.is_first_dialect() || self.options.keep_stop_words
        {
            return Ok(());
        }
        let quoted = text(quoted);
        let mut words = Tokenizer::new(&quoted);
        while let Some(word) = words.next() {
            if self.definition.stop_words.contains(word) {
                let (start, end) = words.span();
                return Err(SearchError::syntax(
                    self.last_offset + 1 + start,
                    &quoted.as_bytes()[start..end],
                ));
            }
        }
        Ok(())
    }

    pub(super) fn phrase(&mut self, quoted: &[u8]) -> Result<Option<Node>, SearchError> {
        let quoted = text(quoted);
        let mut words = Tokenizer::for_language(&quoted, self.options.language);
        let mut nodes = Vec::new();
        while let Some(word) = words.next() {
            self.count_node()?;
            // Stop words have no positions, so their neighbours are adjacent.
            if !self.definition.stop_words.contains(word) {
                nodes.push(Node::new(Kind::Word(word.into())));
            }
        }
        if quoted.trim().is_empty() {
            // Fields with `INDEXEMPTY` index the empty string as a term.
            nodes.push(Node::new(Kind::Word("".into())));
        }
        Ok((!nodes.is_empty()).then(|| Node::new(Kind::Phrase(nodes))))
    }

    // --- helpers

    /// Resolves a literal or parameter.
    pub(super) fn value(&self, text: Text<'q>) -> Result<&'q [u8], SearchError> {
        match text {
            Text::Word(word) => Ok(word),
            Text::Param(name) => self.param(name),
        }
    }

    pub(super) fn param(&self, name: &[u8]) -> Result<&'q [u8], SearchError> {
        let found = self.options.params.iter().find(|(known, _)| *known == name);
        let (_, value) =
            found.ok_or_else(|| SearchError::new(format!("No such parameter `{}`", text(name))))?;
        let Some(budget) = self.param_budget.get().checked_sub(value.len()) else {
            return Err(SearchError::new(format!(
                "Query repeats more than {REPEATED_PARAM_BYTES_MAX} bytes of parameters"
            )));
        };
        self.param_budget.set(budget);
        Ok(value)
    }

    pub(super) fn lower(&self, part: Text<'q>) -> Result<String, SearchError> {
        let mut out = String::new();
        normalize(&text(self.value(part)?), &mut out);
        Ok(out)
    }

    fn nearest_follows(&self) -> bool {
        self.lexer.query[self.lexer.at..].trim_ascii_start().starts_with(b"[")
    }

    /// Parses an optional `=>[KNN …]`.
    fn nearest(&mut self, is_filtered: bool) -> Result<Option<KnnClause>, SearchError> {
        if self.peek() != Token::Arrow || !self.nearest_follows() || self.is_first_dialect() {
            return Ok(None);
        }
        self.take();
        self.read_nearest(is_filtered).map(Some)
    }
}

/// The mask of the named text fields. Other fields are ignored.
fn text_fields(definition: &Definition, names: &[&[u8]]) -> u128 {
    let bit = |name: &&[u8]| match &definition.fields[definition.field(name)?].kind {
        FieldKind::Text(options) => Some(1 << options.bit),
        _ => None,
    };
    names.iter().filter_map(bit).fold(0, |all, bit: u128| all | bit)
}

/// Removes backslash escapes.
pub(super) fn unescape(name: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(name.len());
    let mut bytes = name.iter();
    while let Some(&byte) = bytes.next() {
        out.push(if byte == b'\\' { *bytes.next().unwrap_or(&byte) } else { byte });
    }
    out
}

/// The token's text, if any.
fn text_of(token: Token<'_>) -> Option<&[u8]> {
    match token {
        Token::Word(text)
        | Token::Starred(text, ..)
        | Token::Fuzzy(text, _)
        | Token::Wildcard(text) => Some(text.raw()),
        Token::Quoted(text) | Token::Field(text) => Some(text),
        _ => None,
    }
}
