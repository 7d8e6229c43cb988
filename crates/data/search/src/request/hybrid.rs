//! Arguments of `FT.HYBRID`: two searches, a fusion method and a pipeline.

use std::collections::BTreeMap;

use super::aggregate::{AggregateRequest, CursorOptions, read_cursor};
use super::options::{OptionsParser, RequestOptions, Settings, unknown_argument};
use super::search::{SearchRequest, SortBy};
use crate::aggregate::{Aggregation, next_step};
use crate::arguments::{Arguments, OUT_OF_BOUNDS, parse};
use crate::definition::{Definition, FieldKind, Metric, VectorOptions};
use crate::error::{SearchError, text};
use crate::excerpt::Excerpts;
use crate::fusion::Fusion;
use crate::query::{Dialect, Kind, KnnClause, Query, VectorRange};
use crate::value::Value;

/// Default for both `K` and the number of returned rows.
const DEFAULT_COUNT: usize = 10;

const SCORE: &[u8] = b"__score";
const DISTANCE: &[u8] = b"__vector_distance";

/// An `FT.HYBRID`.
#[derive(Debug)]
pub struct HybridRequest {
    /// `SEARCH`: the text search, ranked by score.
    pub text: SearchRequest,
    /// `VSIM`: the vector search, ranked by distance.
    pub vector: SearchRequest,
    /// The pipeline applied to the fused ranking.
    pub steps: AggregateRequest,
    /// Maximum number of returned rows.
    pub rows_max: usize,
    fusion: Fusion,
    metric: Metric,
    /// Aliases of the text, vector and fused scores.
    score_names: [Option<Box<[u8]>>; 3],
}

/// A result of either search.
#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// The document's key.
    pub key: Box<[u8]>,
    /// Higher is better.
    pub score: f64,
    /// One value per input column of the pipeline.
    pub values: Vec<Value>,
    /// `LOAD *`: all fields of the document.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The arguments after `VSIM`.
#[derive(Default)]
struct VsimClause<'a> {
    field: &'a [u8],
    vector: &'a [u8],
    count: Option<usize>,
    ef_runtime: Option<usize>,
    radius: Option<f64>,
    epsilon: Option<f64>,
    filter: Option<&'a [u8]>,
    score_as: Option<&'a [u8]>,
}

/// The arguments after both searches.
#[derive(Default)]
struct Tail<'a> {
    fusion: Fusion,
    score_as: Option<&'a [u8]>,
    steps: Vec<&'a [u8]>,
    has_load: bool,
    has_limit: bool,
    cursor: Option<CursorOptions>,
}

impl HybridRequest {
    /// Parses the arguments after the index name. `seed` is as for [`AggregateRequest::parse`].
    ///
    /// # Errors
    /// If an argument is unknown, missing or invalid, or a query is malformed.
    pub fn parse(
        arguments: &[&[u8]],
        definition: &Definition,
        settings: &Settings,
        seed: u64,
    ) -> Result<HybridRequest, SearchError> {
        let mut rest = Arguments::new(arguments);
        // Dialect 1 has no parameters.
        let settings = Settings { dialect: settings.dialect.max(Dialect::Two), ..*settings };
        let mut reader = OptionsParser::new(definition, &settings);
        let (query_text, text_as) = read_search(&mut rest, &mut reader)?;
        let vsim = VsimClause::read(&mut rest)?;
        let mut tail = Tail::default();
        while !rest.is_empty() {
            if !tail.read(&mut rest)? && !reader.read_anywhere(&mut rest)? {
                return Err(unknown_argument(arguments, &rest));
            }
        }
        let score_names = [text_as, vsim.score_as, tail.score_as];
        let names = implicit_columns(score_names, tail.has_load, definition)?;
        let (mut query, options) = plain_query(&reader, query_text)?;
        query.zero_tag_weights();
        let window = tail.fusion.window();
        let (vector, metric) = vsim.request(&reader, definition, window)?;
        let aggregation =
            Aggregation::parse_with_columns(&names, &tail.steps, definition, &query, seed)?;
        let rows_max =
            if tail.has_limit || aggregation.is_grouped() { usize::MAX } else { DEFAULT_COUNT };
        let text = search(query, options.clone(), window);
        let query = text.query.clone();
        let cursor = tail.cursor;
        Ok(HybridRequest {
            text,
            vector,
            steps: AggregateRequest { query, options, cursor, aggregation },
            rows_max,
            fusion: tail.fusion,
            metric,
            score_names: score_names.map(|name| name.map(Box::from)),
        })
    }

    /// Converts a vector distance to a score.
    pub fn similarity(&self, distance: f64) -> f64 {
        self.metric.similarity(distance)
    }

    /// Keeps the top candidates of each search, which may come from several nodes.
    pub fn keep_best(&self, found: &mut [Vec<Candidate>; 2]) {
        for (found, request) in found.iter_mut().zip([&self.text, &self.vector]) {
            found.sort_by(|a, b| b.score.total_cmp(&a.score));
            found.truncate(request.count);
        }
    }

    /// Fuses the [top candidates](HybridRequest::keep_best) of both searches and fills in their
    /// score columns.
    pub fn fuse(&self, found: [Vec<Candidate>; 2]) -> Vec<Candidate> {
        let sources = self.steps.aggregation.sources();
        let set = |values: &mut [Value], name: Option<&[u8]>, score: Value| {
            for (source, value) in sources.iter().zip(values) {
                if Some(&*source.field) == name {
                    *value = score.clone();
                }
            }
        };
        let [text_as, vector_as, fused_as] = self.score_names.each_ref().map(Option::as_deref);
        let mut fused = Vec::<Candidate>::new();
        let mut positions = BTreeMap::new();
        for (ranking, (is_text, name)) in
            found.into_iter().zip([(true, text_as), (false, vector_as)])
        {
            for (rank, mut candidate) in ranking.into_iter().enumerate() {
                let score = std::mem::take(&mut candidate.score);
                let position = *positions.entry(candidate.key.clone()).or_insert(fused.len());
                if position == fused.len() {
                    // A hash may have fields of these names.
                    set(&mut candidate.values, text_as, Value::Null);
                    set(&mut candidate.values, vector_as, Value::Null);
                    fused.push(candidate);
                }
                fused[position].score += self.fusion.contribution(is_text, rank, score);
                set(&mut fused[position].values, name, score.into());
            }
        }
        fused.sort_by(|a, b| b.score.total_cmp(&a.score));
        for Candidate { values, score, .. } in &mut fused {
            set(values, Some(SCORE), (*score).into());
            set(values, fused_as, (*score).into());
        }
        fused
    }
}

/// `SEARCH query [SCORER name] [YIELD_SCORE_AS name]`: the query, and the name of its score.
fn read_search<'a>(
    rest: &mut Arguments<'a>,
    reader: &mut OptionsParser<'a>,
) -> Result<(&'a [u8], Option<&'a [u8]>), SearchError> {
    // Redis accepts an optional count of the searches.
    rest.consume("2");
    if !rest.consume("SEARCH") {
        return Err(SearchError::new("SEARCH keyword is required"));
    }
    let query_text = rest.value("SEARCH")?;
    let mut score_as = None;
    while !rest.consume("VSIM") {
        let word = rest.peek().ok_or(SearchError::new("VSIM argument is required"))?;
        if rest.consume("YIELD_SCORE_AS") {
            score_as = Some(rest.value("YIELD_SCORE_AS")?);
        } else if !(word.eq_ignore_ascii_case(b"SCORER") && reader.read(rest)?) {
            return Err(unknown_in(word, "SEARCH"));
        }
    }
    Ok((query_text, score_as))
}

/// The implicit columns. With `LOAD`, the key and score must be requested explicitly.
fn implicit_columns<'a>(
    score_names: [Option<&'a [u8]>; 3],
    has_load: bool,
    definition: &Definition,
) -> Result<Vec<&'a [u8]>, SearchError> {
    let mut names: Vec<&[u8]> = Vec::new();
    if !has_load {
        names.push(b"__key");
        names.extend(score_names[2].is_none().then_some(SCORE));
    }
    for name in score_names.into_iter().flatten() {
        if names.contains(&name) || definition.field(name).is_some() {
            return Err(SearchError::new(format!("Property `{}` already exists", text(name))));
        }
        names.push(name);
    }
    Ok(names)
}

/// Parses a query and rejects vector expressions, which belong in `VSIM`.
fn plain_query(
    reader: &OptionsParser<'_>,
    query_text: &[u8],
) -> Result<(Query, RequestOptions), SearchError> {
    let (query, options) = reader.finish(query_text)?;
    if !query.distance_names().is_empty() {
        return Err(SearchError::new("Vector expressions are not allowed in FT.HYBRID queries"));
    }
    Ok((query, options))
}

/// A search that returns up to `count` keys.
fn search(query: Query, options: RequestOptions, count: usize) -> SearchRequest {
    SearchRequest {
        is_page_cut: false,
        stops_early: false,
        query: query.into(),
        options: RequestOptions { no_content: true, ..options },
        returned: None,
        sort_by: None,
        offset: 0,
        count,
        excerpts: Excerpts::default(),
    }
}

fn unknown_in(word: &[u8], part: &str) -> SearchError {
    SearchError::new(format!("Unknown argument `{}` in {part}", text(word)))
}

impl<'a> VsimClause<'a> {
    /// `@field $vector [KNN count … | RANGE count …] [FILTER query] [YIELD_SCORE_AS name]`
    fn read(rest: &mut Arguments<'a>) -> Result<VsimClause<'a>, SearchError> {
        let [field, vector] = rest.take("VSIM")?;
        let field = field.strip_prefix(b"@");
        let field = field.ok_or(SearchError::new("Missing @ prefix for vector field name"))?;
        let mut vsim = VsimClause { field, vector, ..VsimClause::default() };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|method| rest.consume(method)) {
            vsim.read_method(method, &mut Arguments::new(rest.list(method)?))?;
        }
        loop {
            // A second `FILTER` is a pipeline step.
            if vsim.filter.is_none() && rest.consume("FILTER") {
                vsim.filter = Some(read_filter(rest)?);
            } else if rest.consume("YIELD_SCORE_AS") {
                vsim.score_as = Some(rest.value("YIELD_SCORE_AS")?);
            } else {
                return Ok(vsim);
            }
        }
    }

    fn read_method(&mut self, method: &str, list: &mut Arguments<'a>) -> Result<(), SearchError> {
        while let Some(word) = list.next() {
            match (method, word.to_ascii_uppercase().as_slice()) {
                ("KNN", b"K") => self.count = Some(list.positive("K")?),
                ("KNN", b"EF_RUNTIME") => self.ef_runtime = Some(list.positive("EF_RUNTIME")?),
                // Ignored: each master returns the full K.
                ("KNN", b"SHARD_K_RATIO") => drop(list.positive::<f64>("SHARD_K_RATIO")?),
                ("RANGE", b"RADIUS") => self.radius = Some(list.number("RADIUS")?),
                ("RANGE", b"EPSILON") => self.epsilon = Some(list.positive("EPSILON")?),
                (_, b"YIELD_SCORE_AS") => self.score_as = Some(list.value("YIELD_SCORE_AS")?),
                _ => return Err(unknown_in(word, method)),
            }
        }
        match (method, self.count, self.radius) {
            ("KNN", None, _) => Err(SearchError::new("Missing required argument K")),
            ("RANGE", _, None) => Err(SearchError::new("Missing required argument RADIUS")),
            (_, _, Some(radius)) if radius.is_nan() || radius < 0.0 => {
                Err(SearchError::bad_arguments("RADIUS", OUT_OF_BOUNDS))
            }
            _ => Ok(()),
        }
    }

    /// Builds the vector search for up to `window` documents. Also returns the field's metric.
    fn request(
        &self,
        reader: &OptionsParser<'a>,
        definition: &Definition,
        window: usize,
    ) -> Result<(SearchRequest, Metric), SearchError> {
        let kind = definition.field(self.field).map(|field| &definition.fields[field].kind);
        let Some(FieldKind::Vector(field)) = kind else {
            return Err(SearchError::new(format!(
                "Expected a VECTOR field `{}`",
                text(self.field)
            )));
        };
        let vector = self.vector(reader, field)?.into();
        let metric = field.metric;
        let (mut query, options) = plain_query(reader, self.filter.unwrap_or(b"*"))?;
        let field = self.field.into();
        let param = Box::default();
        let distance_as = DISTANCE.into();
        let mut count = window;
        if let Some(radius) = self.radius {
            let epsilon = self.epsilon;
            let distance_as = Some(distance_as);
            query.add_filter(Kind::VectorRange(VectorRange {
                field,
                radius,
                vector,
                param,
                epsilon,
                distance_as,
            }));
        } else {
            count = count.min(self.count.unwrap_or(DEFAULT_COUNT));
            let ef_runtime = self.ef_runtime;
            query.nearest =
                Some(KnnClause { field, count, vector, param, ef_runtime, distance_as });
        }
        let sort_by = Some(SortBy { name: DISTANCE.into(), descending: false });
        Ok((SearchRequest { sort_by, ..search(query, options, count) }, metric))
    }

    /// The query vector, from a parameter or inline.
    fn vector(
        &self,
        reader: &OptionsParser<'a>,
        field: &VectorOptions,
    ) -> Result<&'a [u8], SearchError> {
        let name = self.vector.strip_prefix(b"$");
        let value = name.and_then(|name| reader.param(name));
        let vector = value.unwrap_or(self.vector);
        match (name, value) {
            _ if vector.len() == field.bytes() => Ok(vector),
            (Some(name), None) => {
                Err(SearchError::new(format!("No such parameter `{}`", text(name))))
            }
            _ => Err(SearchError::new(format!(
                "query vector blob size ({}) does not match index's expected size ({})",
                vector.len(),
                field.bytes()
            ))),
        }
    }
}

/// `query`, or `count query [POLICY name] [BATCH_SIZE rows]`. The options are ignored: the strategy
/// is chosen from the match count.
fn read_filter<'a>(rest: &mut Arguments<'a>) -> Result<&'a [u8], SearchError> {
    if rest.peek().and_then(parse::<usize>).is_none() {
        return rest.value("FILTER");
    }
    let mut list = Arguments::new(rest.list("FILTER")?);
    let query = list.value("FILTER")?;
    while let Some(word) = list.peek() {
        if !list.consume("POLICY") && !list.consume("BATCH_SIZE") {
            return Err(unknown_in(word, "FILTER"));
        }
        list.value("FILTER")?;
    }
    Ok(query)
}

impl<'a> Tail<'a> {
    /// Parses the next option or step. Returns whether it was recognized.
    fn read(&mut self, rest: &mut Arguments<'a>) -> Result<bool, SearchError> {
        if let Some(step) = next_step(rest) {
            let has = |word: &[u8]| step[0].eq_ignore_ascii_case(word);
            self.has_load |= has(b"LOAD");
            // `SORTBY` has its own limit.
            self.has_limit |= has(b"LIMIT") || has(b"SORTBY");
            self.steps.extend_from_slice(step);
        } else if rest.consume("COMBINE") {
            (self.fusion, self.score_as) = Fusion::parse(rest)?;
        } else if rest.consume("YIELD_SCORE_AS") {
            self.score_as = Some(rest.value("YIELD_SCORE_AS")?);
        } else if rest.consume("WITHCURSOR") {
            self.cursor = Some(read_cursor(rest)?);
        } else {
            // `NOSORT` allows any order, including the ranked one.
            return Ok(rest.consume("NOSORT"));
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::words;

    fn parse(arguments: &str) -> Result<HybridRequest, SearchError> {
        let schema = "SCHEMA t TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 3 DISTANCE_METRIC L2";
        let definition = Definition::parse(&words(schema)).unwrap();
        HybridRequest::parse(&words(arguments), &definition, &Settings::default(), 5)
    }

    #[test]
    fn documents_in_both_rankings_come_first() {
        let candidate = |(key, score): (&str, f64)| Candidate {
            key: key.as_bytes().into(),
            score,
            values: Vec::new(),
            fields: Vec::new(),
        };
        let texts = [("c", 1.0), ("a", 9.0), ("b", 5.0)].map(candidate);
        let vectors = [("c", 0.9), ("d", 0.8), ("b", 0.1)].map(candidate);
        for (options, want, best) in [
            ("", "cbad", 1.0 / 63.0 + 1.0 / 61.0),
            ("KNN 2 K 1", "cab", 1.0 / 63.0 + 1.0 / 61.0),
            ("COMBINE LINEAR 4 ALPHA 0.1 BETA 1", "cadb", 1.0),
            ("COMBINE rrf 4 WINDOW 1 CONSTANT 1", "ac", 0.5),
        ] {
            let request = parse(&format!("SEARCH x VSIM @v abc {options}")).unwrap();
            let mut found = [texts.to_vec(), vectors.to_vec()];
            request.keep_best(&mut found);
            let fused = request.fuse(found);
            let keys: Vec<u8> = fused.iter().map(|a| a.key[0]).collect();
            assert_eq!((&*keys, fused[0].score), (want.as_bytes(), best), "{options}");
        }
    }

    #[test]
    fn invalid_arguments_are_reported() {
        for (arguments, want) in [
            ("x VSIM @v abc", "SEARCH keyword is required"),
            ("SEARCH x", "VSIM argument is required"),
            ("SEARCH x SLOP 1 VSIM @v abc", "Unknown argument `SLOP` in SEARCH"),
            ("SEARCH x VSIM @t abc", "Expected a VECTOR field `t`"),
            ("SEARCH x VSIM @v $q", "No such parameter `q`"),
            ("SEARCH x VSIM @v $q PARAMS 2 q ab", "blob size (2) does not match"),
            ("SEARCH x VSIM @v abc KNN 2 RADIUS 1", "Unknown argument `RADIUS` in KNN"),
            ("SEARCH x VSIM @v abc KNN 0", "Missing required argument K"),
            ("SEARCH x VSIM @v abc RANGE 2 RADIUS -1", "Bad arguments for RADIUS"),
            ("SEARCH x VSIM @v abc YIELD_SCORE_AS t", "Property `t` already exists"),
            ("SEARCH x VSIM @v abc COMBINE FOO", "Unknown fusion method `FOO`"),
            ("SEARCH x VSIM @v abc COMBINE RRF 2 ALPHA 1", "Unknown argument `ALPHA` for RRF"),
            ("SEARCH x VSIM @v abc COMBINE RRF 2 WINDOW 0", "Bad arguments for WINDOW"),
            ("SEARCH x VSIM @v abc COMBINE LINEAR 2 BETA -1", "Bad arguments for BETA"),
            ("SEARCH x VSIM @v abc FOO", "Unknown argument `FOO`"),
        ] {
            let error = parse(arguments).unwrap_err().to_string();
            assert!(error.contains(want), "{arguments}: {error}");
        }
    }
}
