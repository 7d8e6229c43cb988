//! The arguments of `FT.AGGREGATE`.

use std::sync::Arc;

use super::options::{OptionsParser, RequestOptions, Settings, query, unknown_argument};
use crate::aggregate::{Aggregation, next_step};
use crate::arguments::Arguments;
use crate::definition::Definition;
use crate::error::SearchError;
use crate::index::Index;
use crate::query::{Dialect, Query};
use crate::run::Run;

/// An `FT.AGGREGATE`.
#[derive(Debug)]
pub struct AggregateRequest {
    /// The parsed query.
    pub query: Arc<Query>,
    /// Options shared with `FT.SEARCH`.
    pub options: RequestOptions,
    /// `WITHCURSOR`: returns the results in batches.
    pub cursor: Option<CursorOptions>,
    /// The pipeline that processes the matches.
    pub aggregation: Aggregation,
}

/// `WITHCURSOR`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CursorOptions {
    /// `COUNT`: rows per batch.
    pub count: Option<usize>,
    /// `MAXIDLE`: idle timeout in milliseconds.
    pub max_idle_ms: Option<u64>,
}

impl AggregateRequest {
    /// Parses the arguments after the index name: query, options and steps.
    ///
    /// The seed protects `GROUPBY` against hash flooding.
    ///
    /// # Errors
    /// If an argument is unknown, missing or invalid, or the query is malformed.
    pub fn parse(
        arguments: &[&[u8]],
        definition: &Definition,
        settings: &Settings,
        seed: u64,
    ) -> Result<AggregateRequest, SearchError> {
        let mut rest = Arguments::new(arguments);
        let query_text = query(&mut rest)?;
        let mut reader = OptionsParser::new(definition, settings);
        let mut cursor = None;
        let mut adds_scores = false;
        let mut steps = Vec::new();
        let mut is_past_options = false;
        while let Some(word) = rest.peek() {
            if let Some(step) = next_step(&mut rest) {
                // Redis accepts query options only before the first step other than `LIMIT` or
                // `SORTBY`.
                is_past_options |= !["LIMIT", "SORTBY"].iter().any(|name| is_keyword(word, name));
                steps.extend_from_slice(step);
            } else if rest.consume("WITHCURSOR") {
                cursor = Some(read_cursor(&mut rest)?);
            } else if let Some(word) =
                ["RETURN", "SUMMARIZE", "HIGHLIGHT"].iter().find(|name| is_keyword(word, name))
            {
                return Err(SearchError::new(format!("{word} is not supported on FT.AGGREGATE")));
            } else if !is_past_options && rest.consume("ADDSCORES") {
                adds_scores = true;
            } else if !(reader.read_anywhere(&mut rest)?
                || !is_past_options && reader.read(&mut rest)?)
            {
                return Err(unknown_argument(arguments, &rest));
            }
        }
        let (query, options) = reader.finish(query_text)?;
        let names: &[&[u8]] = if adds_scores { &[b"__score"] } else { &[] };
        let mut aggregation =
            Aggregation::parse_with_columns(names, &steps, definition, &query, seed)?;
        aggregation.limit_rows(settings.aggregate_rows_max)?;
        Ok(AggregateRequest { query: query.into(), options, cursor, aggregation })
    }

    /// Starts the query.
    pub fn run(&self, index: &Index) -> Run {
        let sources = self.aggregation.sources();
        let names: Vec<&[u8]> = sources.iter().map(|source| &*source.field).collect();
        let needs_scores = self.options.with_scores || names.contains(&&b"__score"[..]);
        let scorer = needs_scores.then_some(self.options.scorer);
        let mut run = Run::new(index, self.query.clone(), &names, scorer);
        for (column, source) in sources.iter().enumerate() {
            if source.is_loaded {
                run.use_raw_values(index, column);
            }
            if self.options.dialect >= Dialect::Three && self.aggregation.is_in_output(source) {
                run.use_all_path_matches(index, column);
            }
        }
        run
    }
}

fn is_keyword(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// `[COUNT rows] [MAXIDLE milliseconds]`
pub(super) fn read_cursor(arguments: &mut Arguments<'_>) -> Result<CursorOptions, SearchError> {
    let mut cursor = CursorOptions::default();
    loop {
        if arguments.consume("COUNT") {
            cursor.count = Some(arguments.positive("COUNT")?);
        } else if arguments.consume("MAXIDLE") {
            cursor.max_idle_ms = Some(arguments.positive("MAXIDLE")?);
        } else {
            return Ok(cursor);
        }
    }
}
