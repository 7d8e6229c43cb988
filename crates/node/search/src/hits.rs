//! `FT.SEARCH`: collects, merges and returns the hits of a query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_indexer::projection::{ReplyField, field_at, reply_expanded, visible_fields};
use slotward_keyspace::ValueRef;
use slotward_resp::{Args, Protocol, Reply};
use slotward_search::{
    Batch, Definition, Dialect, Highlighter, KeyType, Locator, Row, Scorer, SearchRequest, Value,
};
use slotward_topology::SlotRanges;

use super::collect::collect;
use super::fan_out::{self, IndexRequest, PartialResult};
use super::profile::{self, Profile, Profiler};
use super::query::{Match, QueryTimings, RunningQuery, command_error, prepare_loads};
use super::settings::{check_complete, client_defaults, defaults};
use super::warnings::Warnings;
use super::{find_index, wire};

/// The result of a search.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SearchHits {
    /// The total number of matches.
    pub(super) total: u64,
    pub(super) hits: Vec<Hit>,
    pub(super) warnings: Warnings,
    /// One profile per node, if requested.
    pub(super) profiles: Vec<Profile>,
}

/// A document of the reply.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Hit {
    pub(super) key: Box<[u8]>,
    /// The document's place in this node's index.
    #[serde(skip)]
    pub(super) locator: Option<Locator>,
    pub(super) score: f64,
    /// The sort value, unless sorting by score.
    #[serde(with = "wire::sort")]
    pub(super) sort: Option<Value>,
    pub(super) payload: Option<Vec<u8>>,
    /// The distance to the `KNN` query vector.
    pub(super) distance: Option<f64>,
    /// `EXPLAINSCORE`: one line per score component, indented by one space per level.
    pub(super) explanation: Option<Vec<u8>>,
    pub(super) fields: Vec<ReplyField>,
}

impl Hit {
    /// The approximate size in a reply.
    fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, text)| name.len() + text.len() + 16);
        self.key.len() + fields.sum::<usize>() + 64
    }
}

/// `FT.SEARCH name query …`
pub(super) async fn search(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let args = call.argv.from(2);
    run(call, index, args, false).await
}

/// Runs a query and writes the reply, with a profile if requested.
pub(super) async fn run(
    call: &mut NodeCall<'_>,
    index: Arc<SearchIndex>,
    args: Args<'_>,
    is_profiled: bool,
) -> CommandResult {
    let started = Instant::now();
    let index = super::index_for_query(call, index, args).await?;
    let arguments: Vec<&[u8]> = args.iter().collect();
    let settings = client_defaults(call);
    let definition = index.definition();
    let request =
        SearchRequest::parse(&arguments, &definition, &settings).map_err(command_error)?;
    index.record_dialect(request.options.dialect);
    let found = if call.live.settings.cluster_enabled {
        merge(&request, fan_out::query_shards(call, &index, args, is_profiled).await?)
    } else {
        search_local(call, &index, (&definition, &request), None, is_profiled.then_some(started))
            .await?
    };
    // A profile shows the warnings, and is needed most for a query that fails.
    if !is_profiled {
        check_complete(call, found.warnings, request.options.timeout_ms.is_some())?;
    }
    request.check_page(found.total).map_err(command_error)?;
    let profiles = (&found.profiles[..], started, "Sorter");
    profile::reply(call.reply, profiles, |out| reply(out, &request, &found));
    Ok(())
}

impl PartialResult for SearchHits {
    const KIND: &'static str = "search";

    fn is_incomplete(&self) -> bool {
        self.warnings.is_incomplete
    }

    /// Returns every local hit that could be in the final page.
    async fn compute(
        call: &mut NodeCall<'_>,
        IndexRequest { index, args, slots, is_profiled }: IndexRequest<'_>,
    ) -> Result<SearchHits, CmdError> {
        let profile_start = is_profiled.then(Instant::now);
        let args: Vec<&[u8]> = args.iter().collect();
        let settings = defaults(call);
        let definition = index.definition();
        let mut request =
            SearchRequest::parse(&args, &definition, &settings).map_err(command_error)?;
        if request.options.scorer == Scorer::Bm25StdNorm {
            // Only the coordinator knows the highest score.
            request.options.scorer = Scorer::Bm25Std;
        }
        match request.query.nearest_count() {
            _ if request.count == 0 => {}
            // Return all local nearest neighbours; the merge selects the global top K.
            Some(nearest) => (request.offset, request.count) = (0, nearest),
            None => request.count += std::mem::take(&mut request.offset),
        }
        search_local(call, index, (&definition, &request), slots, profile_start).await
    }
}

/// Merges the partial results of all masters.
fn merge(request: &SearchRequest, partials: Vec<SearchHits>) -> SearchHits {
    let mut found = SearchHits::default();
    let mut all = Vec::new();
    for partial in partials {
        found.total += partial.total;
        found.warnings.add(partial.warnings);
        found.profiles.extend(partial.profiles);
        all.extend(partial.hits);
    }
    found.total = found.total.min(request.early_stop_count().unwrap_or(u64::MAX));
    if let Some(count) = request.query.nearest_count() {
        // Each master returned its `count` nearest neighbours.
        let distance = |hit: &Hit| hit.distance.unwrap_or(f64::MAX);
        all.sort_by(|one, other| distance(one).total_cmp(&distance(other)));
        all.truncate(count);
        found.total = found.total.min(count as u64);
    }
    let mut all: Vec<Option<Hit>> = all.into_iter().map(Some).collect();
    // Sort again by the values that the masters sorted by.
    let mut hits = request.hits().into_coordinator();
    let mut batch = Batch::default();
    for (position, hit) in all.iter().flatten().enumerate() {
        batch.rows.push((Locator(position as u64), hit.score));
        batch.values.extend(hit.sort.clone());
    }
    hits.add(&mut batch);
    let take = |row: Row| Some(Hit { score: row.score, ..all[row.locator?.0 as usize].take()? });
    found.hits = hits.finish().into_iter().filter_map(take).collect();
    found
}

/// Finds documents on this node.
pub(super) async fn search_local(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    (definition, request): (&Definition, &SearchRequest),
    slots: Option<&SlotRanges>,
    profile_start: Option<Instant>,
) -> Result<SearchHits, CmdError> {
    let profiler = profile_start.map(|at| Profiler::new(at, &request.query, &request.options));
    let highlighter =
        index.read(|content| request.highlighter(&content.index)).map_err(command_error)?;
    let run = index.read(|content| {
        let mut run = request.run(&content.index);
        if let Some(keys) = &request.options.in_keys {
            run.only(keys.iter().filter_map(|key| content.doc_id(key)));
        }
        run
    });
    let timeout = request.options.timeout_ms.unwrap_or(call.live.settings.search_timeout);
    let query_options = (request.options.dialect, timeout);
    let query = RunningQuery::new(index.clone(), run, &request.columns(), query_options, slots);
    let (query, hits) = collect(call, query, request.hits()).await?;
    let mut found =
        SearchHits { total: hits.total(), warnings: query.warnings(), ..SearchHits::default() };
    let rows = hits.finish();
    let sorted_at = Instant::now();
    found.hits =
        load(call, index, (definition, request), rows, highlighter, &mut found.total).await?;
    if request.options.explain_scores {
        explain(call, index, request, &mut found).await?;
    }
    if let Some(profiler) = profiler {
        let timings = QueryTimings {
            documents: found.total,
            loads: query.timings.loads + sorted_at.elapsed(),
            loaded: query.timings.loaded + found.hits.len() as u64,
            ..query.timings
        };
        found.profiles.push(profiler.finish(call, index, slots, (timings, found.warnings)).await?);
    }
    Ok(found)
}

/// Loads the reply's documents. Those deleted meanwhile are subtracted from the total.
async fn load(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    (definition, request): (&Definition, &SearchRequest),
    rows: Vec<Row>,
    highlighter: Option<Highlighter>,
    total: &mut u64,
) -> Result<Vec<Hit>, CmdError> {
    let mut hits = Vec::new();
    let mut bytes = 0;
    let as_of = call.node.search.renames.applied();
    let mut keys = keys_of(index, &rows);
    for (number, row) in rows.into_iter().enumerate() {
        prepare_loads(call, &keys[number..], number).await;
        let found = row.locator.zip(keys[number].take());
        let found = found.map(|(locator, key)| Match { index, locator, key, as_of });
        let Some(mut hit) = load_hit(call, definition, request, row, found).await else {
            *total -= 1;
            continue;
        };
        if let Some(highlighter) = &highlighter {
            let mut bytes_left = call.live.data.reply_limit().bytes;
            for (name, text) in &mut hit.fields {
                *text = highlighter.render(name, text, bytes_left).into_owned();
                bytes_left = bytes_left.saturating_sub(text.len());
            }
        }
        bytes += hit.bytes();
        if bytes > call.live.data.reply_limit().bytes {
            return Err(call.live.data.reply_limit().error());
        }
        hits.push(hit);
    }
    Ok(hits)
}

/// Reruns the query on the returned documents to explain their scores.
async fn explain(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    request: &SearchRequest,
    found: &mut SearchHits,
) -> CommandResult {
    let run = index.read(|content| {
        let mut run = request.run(&content.index);
        run.only(found.hits.iter().filter_map(|hit| content.doc_id(&hit.key)));
        run.explain_scores();
        run
    });
    let width = run.columns().len();
    let timeout = request.options.timeout_ms.unwrap_or(call.live.settings.search_timeout);
    let mut query =
        RunningQuery::new(index.clone(), run, &[], (request.options.dialect, timeout), None);
    let mut explanations = BTreeMap::new();
    let mut bytes_left = call.live.data.reply_limit().bytes;
    while query.can_continue() {
        let mut batch = Batch::default();
        query.step(call, &mut batch).await;
        for ((locator, _), values) in batch.rows.iter().zip(batch.values.chunks(width)) {
            let text = values[width - 1].bytes().into_owned();
            bytes_left = bytes_left
                .checked_sub(text.len())
                .ok_or_else(|| call.live.data.reply_limit().error())?;
            explanations
                .extend(index.read(|content| Some((content.key(*locator)?.to_vec(), text))));
        }
    }
    found.warnings.timed_out |= query.timed_out;
    found.hits.iter_mut().for_each(|hit| hit.explanation = explanations.remove(&*hit.key));
    Ok(())
}

/// The key of each row; `None` for a deleted document.
fn keys_of(index: &SearchIndex, rows: &[Row]) -> Vec<Option<Box<[u8]>>> {
    let locators = rows.iter().map(|row| row.locator.expect("search rows have locators"));
    index.read(|content| locators.map(|locator| content.key(locator).map(Box::from)).collect())
}

/// Loads a document's part of the reply. `None` if it was deleted.
async fn load_hit(
    call: &mut NodeCall<'_>,
    definition: &Definition,
    request: &SearchRequest,
    row: Row,
    found: Option<Match<'_>>,
) -> Option<Hit> {
    let mut found = found?;
    let is_sorted = request.sort_by.is_some();
    let sort = is_sorted.then(|| row.values[0].plain().clone());
    let bytes_max = call.live.data.reply_limit().bytes;
    let (fields, payload) = found
        .read(call, |key, document| {
            let dialect = request.options.dialect;
            let payload = definition.payload_source().filter(|_| request.options.with_payloads);
            let payload =
                payload.and_then(|source| field_at(key, document, source, dialect, usize::MAX));
            (fields(key, document, (definition, request), &row, bytes_max), payload)
        })
        .await?;
    let is_knn = request.query.nearest_count().is_some();
    let distance = row.values.last().filter(|_| is_knn).and_then(Value::number);
    let key = found.key;
    let locator = row.locator;
    Some(Hit { key, locator, score: row.score, sort, payload, distance, explanation: None, fields })
}

/// The fields to return for a document.
fn fields(
    key: &[u8],
    document: &ValueRef<'_>,
    (definition, request): (&Definition, &SearchRequest),
    row: &Row,
    bytes_max: usize,
) -> Vec<ReplyField> {
    if request.options.no_content {
        return Vec::new();
    }
    let dialect = request.options.dialect;
    // Values computed by the query, such as a distance.
    let columns = request.columns();
    let first = usize::from(request.sort_by.is_some());
    let computed: BTreeMap<&[u8], &Value> =
        columns.iter().zip(&row.values).skip(first).map(|(name, value)| (&**name, value)).collect();
    let is_expanded = request.options.is_expanded;
    let text_of = |value: &Value| match value {
        // Keep full precision: the text is parsed back into a number.
        Value::Number(number) if is_expanded => number.to_string().into_bytes(),
        _ => value.bytes().into_owned(),
    };
    if let Some(returned) = &request.returned {
        let field = |requested: &slotward_search::ReturnField| {
            let text = match computed.get(&*requested.source) {
                Some(value) => (!value.is_null()).then(|| text_of(value)),
                None => field_at(key, document, &requested.source, dialect, bytes_max),
            };
            Some((requested.name.clone(), text?))
        };
        // A field may have many aliases. Stop just past the limit, which the caller reports.
        let mut bytes = 0;
        let starts_within_limit = |(_, text): &ReplyField| {
            bytes += text.len();
            bytes - text.len() <= bytes_max
        };
        return returned.iter().filter_map(field).take_while(starts_within_limit).collect();
    }
    let mut fields: Vec<ReplyField> = Vec::new();
    for (name, value) in columns.iter().zip(&row.values) {
        if !value.is_null() && !fields.iter().any(|(known, _)| known == name) {
            let shows_matches = definition.key_type == KeyType::Json && dialect >= Dialect::Three;
            let field = definition.field(name).map(|field| &definition.fields[field]);
            let field = field.filter(|field| shows_matches && (is_expanded || !field.sortable));
            let matches =
                field.and_then(|field| field_at(key, document, &field.source, dialect, bytes_max));
            fields.push((name.clone(), matches.unwrap_or_else(|| text_of(value))));
        }
    }
    let known = fields.len();
    for (name, text) in visible_fields(document, definition, dialect) {
        match fields[..known].iter_mut().find(|(known, _)| *known == name) {
            // Return the stored value, not its normalized sort form.
            Some((_, shown)) => *shown = text,
            None => fields.push((name, text)),
        }
    }
    fields
}

fn reply(reply: &mut Reply, request: &SearchRequest, found: &SearchHits) {
    let options = &request.options;
    if reply.protocol() == Protocol::Resp2 {
        let items_per_hit = 1
            + usize::from(options.with_scores)
            + usize::from(options.with_payloads)
            + usize::from(options.with_sort_keys)
            + usize::from(!options.no_content);
        reply.array(1 + found.hits.len() * items_per_hit);
        reply.unsigned(found.total);
    } else {
        reply.map(5);
        reply.bulk(b"attributes");
        reply.array(0);
        reply.bulk(b"total_results");
        reply.unsigned(found.total);
        reply.bulk(b"format");
        reply.bulk(format_name(options.is_expanded));
        reply.bulk(b"results");
        reply.array(found.hits.len());
    }
    let returned = request.returned.iter().flatten();
    let keys =
        returned.filter(|field| *field.source == *b"__key").map(|field| &*field.name).collect();
    for hit in &found.hits {
        reply_hit(reply, request, hit, &keys);
    }
    if reply.protocol() != Protocol::Resp2 {
        found.warnings.reply(reply);
    }
}

/// The `format` field of a RESP3 reply.
pub(super) fn format_name(is_expanded: bool) -> &'static [u8] {
    if is_expanded { b"EXPAND" } else { b"STRING" }
}

/// `keys` names the returned fields that hold the document's key.
fn reply_hit(reply: &mut Reply, request: &SearchRequest, hit: &Hit, keys: &BTreeSet<&[u8]>) {
    let options = &request.options;
    let is_map = reply.protocol() != Protocol::Resp2;
    let name = |reply: &mut Reply, name: &str| {
        if is_map {
            reply.bulk(name.as_bytes());
        }
    };
    if is_map {
        let parts = [
            options.with_scores,
            options.with_payloads,
            options.with_sort_keys,
            !options.no_content,
        ];
        reply.map(2 + parts.into_iter().filter(|is_included| *is_included).count());
    }
    name(reply, "id");
    reply.bulk(&hit.key);
    if options.with_scores {
        name(reply, "score");
        if options.explain_scores {
            reply.array(2);
        }
        reply.double(hit.score);
        if options.explain_scores {
            // The document may have changed before the explanation pass.
            let text = hit.explanation.as_deref().unwrap_or(b"No explanation");
            reply_explanation(reply, &text.split(|byte| *byte == b'\n').collect::<Vec<_>>());
        }
    }
    if options.with_payloads {
        name(reply, "payload");
        reply.bulk_or_null(hit.payload.as_deref());
    }
    if options.with_sort_keys {
        name(reply, "sortkey");
        let key = hit.sort.as_ref().and_then(Value::sort_key);
        reply.bulk_or_null(key.as_deref());
    }
    if !options.no_content {
        name(reply, "extra_attributes");
        reply.map(hit.fields.len());
        for (name, text) in &hit.fields {
            reply.bulk(name);
            if !options.is_expanded || keys.contains(&**name) {
                reply.bulk(text);
            } else if let Some(distance) = slotward_commands::parse_double(text) {
                reply.double(distance);
            } else {
                reply_expanded(reply, text);
            }
        }
    }
    name(reply, "values");
    if is_map {
        reply.array(0);
    }
}

/// Writes the first line, with any remaining lines as its nested children.
fn reply_explanation(reply: &mut Reply, lines: &[&[u8]]) {
    let depth = |line: &[u8]| line.len() - line.trim_ascii_start().len();
    let (first, rest) = lines.split_first().expect("an explanation is never empty");
    if rest.is_empty() {
        return reply.bulk(first.trim_ascii_start());
    }
    reply.array(2);
    reply.bulk(first.trim_ascii_start());
    let parts = rest.chunk_by(|_, next| depth(next) > depth(first) + 1);
    reply.array(parts.clone().count());
    parts.for_each(|part| reply_explanation(reply, part));
}
