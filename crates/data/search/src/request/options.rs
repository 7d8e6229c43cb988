//! Options that `FT.SEARCH` and `FT.AGGREGATE` have in common.

use std::collections::BTreeSet;

use crate::arguments::{Arguments, parse};
use crate::definition::{Definition, KeyType, Language};
use crate::error::{SearchError, text};
use crate::plan::Scorer;
use crate::query::{Dialect, PatternLimits, Query, QueryOptions};

/// Maximum number of parameters. Each lookup is a linear scan.
const PARAMS_MAX: usize = 10_000;

/// Defaults and limits for requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// `DEFAULT_DIALECT`
    pub dialect: Dialect,
    /// `DEFAULT_SCORER`
    pub scorer: Scorer,
    /// `MAXSEARCHRESULTS`: maximum row count and offset of `FT.SEARCH`.
    pub search_rows_max: usize,
    /// `MAXAGGREGATERESULTS`: maximum row count of `FT.AGGREGATE`, if limited.
    pub aggregate_rows_max: Option<usize>,
    /// Pattern expansion limits.
    pub patterns: PatternLimits,
    /// Whether the client supports the typed values of `FORMAT EXPAND` (RESP3).
    pub can_expand: bool,
    /// See [`QueryOptions::strict_phrases`].
    pub strict_phrases: bool,
}

impl Default for Settings {
    /// The defaults of Redis Stack 7.4.
    fn default() -> Settings {
        Settings {
            dialect: Dialect::One,
            scorer: Scorer::Tfidf,
            search_rows_max: 1_000_000,
            aggregate_rows_max: None,
            patterns: PatternLimits::default(),
            can_expand: true,
            strict_phrases: false,
        }
    }
}

/// Options shared by `FT.SEARCH` and `FT.AGGREGATE`.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestOptions {
    /// `DIALECT`. `FORMAT EXPAND` raises it to at least 3, in which paths return all matches.
    pub dialect: Dialect,
    /// `SCORER`
    pub scorer: Scorer,
    /// `INKEYS`: restricts the search to these keys.
    pub in_keys: Option<Vec<Box<[u8]>>>,
    /// `TIMEOUT`, in milliseconds. 0 disables it.
    pub timeout_ms: Option<u64>,
    /// `PAYLOAD`: compared with document payloads by the scorer.
    pub payload: Option<Box<[u8]>>,
    /// `FORMAT EXPAND`: returns JSON as structured values instead of strings. RESP3 only.
    pub is_expanded: bool,
    /// `NOCONTENT`: no fields.
    pub no_content: bool,
    /// `WITHSCORES`
    pub with_scores: bool,
    /// `WITHPAYLOADS`
    pub with_payloads: bool,
    /// `WITHSORTKEYS`
    pub with_sort_keys: bool,
    /// `EXPLAINSCORE`
    pub explain_scores: bool,
}

/// Parser state for the shared options, including those used only to parse the query.
pub(super) struct OptionsParser<'a> {
    definition: &'a Definition,
    pub(super) options: RequestOptions,
    params: Option<Vec<(&'a [u8], &'a [u8])>>,
    language: Language,
    verbatim: bool,
    keep_stop_words: bool,
    in_fields: &'a [&'a [u8]],
    slop: Option<u32>,
    in_order: bool,
    patterns: PatternLimits,
    can_expand: bool,
    strict_phrases: bool,
    has_explicit_dialect: bool,
}

impl<'a> OptionsParser<'a> {
    pub(super) fn new(definition: &'a Definition, settings: &Settings) -> OptionsParser<'a> {
        OptionsParser {
            definition,
            options: RequestOptions {
                dialect: settings.dialect,
                scorer: settings.scorer,
                in_keys: None,
                timeout_ms: None,
                payload: None,
                is_expanded: false,
                no_content: false,
                with_scores: false,
                with_payloads: false,
                with_sort_keys: false,
                explain_scores: false,
            },
            params: None,
            language: definition.language,
            verbatim: false,
            keep_stop_words: false,
            in_fields: &[],
            slop: None,
            in_order: false,
            patterns: settings.patterns,
            can_expand: settings.can_expand,
            strict_phrases: settings.strict_phrases,
            has_explicit_dialect: false,
        }
    }

    /// Parses an option that is valid anywhere, even between aggregation steps.
    pub(super) fn read_anywhere(
        &mut self,
        arguments: &mut Arguments<'a>,
    ) -> Result<bool, SearchError> {
        if arguments.consume("PARAMS") {
            self.read_params(arguments)?;
        } else if arguments.consume("DIALECT") {
            let missing = SearchError::new("Need an argument for DIALECT");
            let dialect = parse(arguments.next().ok_or(missing)?).and_then(Dialect::new);
            let invalid = "DIALECT requires a non negative integer >=1 and <= 4";
            self.options.dialect = dialect.ok_or(SearchError::new(invalid))?;
            self.has_explicit_dialect = true;
        } else if arguments.consume("TIMEOUT") {
            let missing = SearchError::new("Need argument for TIMEOUT");
            let timeout = parse(arguments.next().ok_or(missing)?);
            let invalid = SearchError::new("TIMEOUT requires a non negative integer");
            self.options.timeout_ms = Some(timeout.ok_or(invalid)?);
        } else if arguments.consume("FORMAT") {
            let missing = SearchError::new("Need an argument for FORMAT");
            let name = arguments.next().ok_or(missing)?;
            self.options.is_expanded = match name.to_ascii_uppercase().as_slice() {
                b"STRING" => false,
                b"EXPAND" if !self.can_expand => {
                    return Err(SearchError::new("EXPAND format is only supported with RESP3"));
                }
                b"EXPAND" if self.definition.key_type == KeyType::Json => true,
                b"EXPAND" => {
                    return Err(SearchError::new("EXPAND format is only supported with JSON"));
                }
                _ => {
                    let text = format!("FORMAT {} is not supported", text(name));
                    return Err(SearchError::new(text));
                }
            };
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Parses an option that must precede the aggregation steps.
    pub(super) fn read(&mut self, arguments: &mut Arguments<'a>) -> Result<bool, SearchError> {
        let Some(word) = arguments.peek() else { return Ok(false) };
        let flag = match word.to_ascii_uppercase().as_slice() {
            b"NOCONTENT" => &mut self.options.no_content,
            b"WITHSCORES" => &mut self.options.with_scores,
            b"WITHPAYLOADS" => &mut self.options.with_payloads,
            b"WITHSORTKEYS" => &mut self.options.with_sort_keys,
            b"EXPLAINSCORE" => &mut self.options.explain_scores,
            b"VERBATIM" => &mut self.verbatim,
            b"NOSTOPWORDS" => &mut self.keep_stop_words,
            b"INORDER" => &mut self.in_order,
            // Ignored: an aggregation always stops once it has enough rows.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => &mut false,
            _ => return self.read_with_value(arguments),
        };
        *flag = true;
        arguments.next();
        Ok(true)
    }

    fn read_with_value(&mut self, arguments: &mut Arguments<'a>) -> Result<bool, SearchError> {
        if arguments.consume("INKEYS") {
            let keys = arguments.list("INKEYS")?;
            self.options.in_keys = Some(keys.iter().map(|&key| key.into()).collect());
        } else if arguments.consume("INFIELDS") {
            self.in_fields = arguments.list("INFIELDS")?;
        } else if arguments.consume("SLOP") {
            // Negative means unlimited.
            self.slop = u32::try_from(arguments.number::<i64>("SLOP")?).ok();
        } else if arguments.consume("LANGUAGE") {
            let language = Language::from_name(arguments.value("LANGUAGE")?);
            self.language = language.ok_or(SearchError::new("No such language"))?;
        } else if arguments.consume("SCORER") {
            let name = arguments.value("SCORER")?;
            let unknown = || SearchError::new(format!("No such scorer {}", text(name)));
            self.options.scorer = Scorer::from_name(name).ok_or_else(unknown)?;
        } else if arguments.consume("EXPANDER") {
            // Clients pass an unknown name to disable expansion.
            let known = [&b"DEFAULT"[..], b"SBSTEM", b"SYNONYM", b"PHONETIC"];
            self.verbatim |= !known.contains(&arguments.value("EXPANDER")?);
        } else if arguments.consume("PAYLOAD") {
            self.options.payload = Some(arguments.value("PAYLOAD")?.into());
        } else {
            return self.read_anywhere(arguments);
        }
        Ok(true)
    }

    fn read_params(&mut self, arguments: &mut Arguments<'a>) -> Result<(), SearchError> {
        if self.params.is_some() {
            let text = "Multiple PARAMS are not allowed. Parameters can be defined only once";
            return Err(SearchError::new(text));
        }
        let odd = arguments.peek().and_then(parse::<usize>).is_some_and(|count| count % 2 == 1);
        if odd {
            return Err(not_in_pairs());
        }
        let list = arguments.list("PARAMS")?;
        if list.is_empty() {
            return Err(not_in_pairs());
        }
        if list.len() > 2 * PARAMS_MAX {
            return Err(SearchError::new(format!("There are more than {PARAMS_MAX} parameters")));
        }
        let mut names = BTreeSet::new();
        for pair in list.chunks(2) {
            if !names.insert(pair[0]) {
                let text = format!("Duplicate parameter `{}`", text(pair[0]));
                return Err(SearchError::new(text));
            }
        }
        self.params = Some(list.chunks(2).map(|pair| (pair[0], pair[1])).collect());
        Ok(())
    }

    /// The value of a parameter.
    pub(super) fn param(&self, name: &[u8]) -> Option<&'a [u8]> {
        let found = self.params.iter().flatten().find(|(known, _)| *known == name);
        found.map(|(_, value)| *value)
    }

    /// Reads the query, now that all options are known.
    pub(super) fn finish(&self, query: &[u8]) -> Result<(Query, RequestOptions), SearchError> {
        if self.options.explain_scores && !self.options.with_scores {
            return Err(SearchError::new("EXPLAINSCORE must be accompanied with WITHSCORES"));
        }
        let options = QueryOptions {
            dialect: self.options.dialect,
            params: self.params.as_deref().unwrap_or_default(),
            language: self.language,
            verbatim: self.verbatim,
            keep_stop_words: self.keep_stop_words,
            strict_phrases: self.strict_phrases,
            in_fields: self.in_fields,
            slop: self.slop,
            in_order: self.in_order,
            patterns: self.patterns,
        };
        let mut request_options = self.options.clone();
        if request_options.is_expanded && request_options.dialect < Dialect::Three {
            if self.has_explicit_dialect {
                return Err(SearchError::new("EXPAND format requires dialect 3 or greater"));
            }
            request_options.dialect = Dialect::Three;
        }
        Ok((Query::parse(query, self.definition, &options)?, request_options))
    }
}

fn not_in_pairs() -> SearchError {
    SearchError::new("Parameters must be specified in PARAM VALUE pairs")
}

/// The query, which comes first.
pub(super) fn query<'a>(arguments: &mut Arguments<'a>) -> Result<&'a [u8], SearchError> {
    arguments.next().ok_or(SearchError::new("No query string provided"))
}

/// The error for an unknown argument.
pub(super) fn unknown_argument(all: &[&[u8]], rest: &Arguments<'_>) -> SearchError {
    let position = all.len() - rest.len();
    let word = text(all[position]);
    SearchError::new(format!("Unknown argument `{word}` at position {position} for <main>"))
}
