//! `FT.HYBRID`: a text search and a vector search, fused into one ranking.

use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_indexer::projection::{source_of, value_at, visible_fields};
use slotward_resp::{Args, Reply};
use slotward_search::{
    Batch, Candidate, CursorOptions, Definition, FieldKind, HybridRequest, Locator, Value,
};
use slotward_topology::SlotRanges;

use super::aggregate::Pipeline;
use super::fan_out::{self, IndexRequest, PartialResult};
use super::hits::{self, Hit};
use super::lines::{self, ReplyRow, ReplyRows};
use super::query::{Match, command_error};
use super::settings::{check_complete, defaults};
use super::warnings::Warnings;
use super::{find_index, profile, wire};

/// The names of the two searches in replies.
const SEARCH_NAMES: [&str; 2] = ["SEARCH", "VSIM"];

/// The candidates from the text search and the vector search.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct HybridHits {
    #[serde(with = "wire::candidates")]
    pub(super) found: [Vec<Candidate>; 2],
    pub(super) warnings: [Warnings; 2],
}

fn parse(
    call: &NodeCall<'_>,
    definition: &Definition,
    args: Args<'_>,
) -> Result<HybridRequest, CmdError> {
    let args: Vec<&[u8]> = args.iter().collect();
    let mut request =
        HybridRequest::parse(&args, definition, &defaults(call), call.node.search.seed())
            .map_err(command_error)?;
    request.steps.aggregation.limit_bytes(call.live.data.memory_limit.bytes);
    Ok(request)
}

/// `FT.HYBRID name SEARCH query VSIM @field $vector …`
pub(super) async fn hybrid(call: &mut NodeCall<'_>) -> CommandResult {
    let started = Instant::now();
    let index = find_index(call, call.arg(1))?;
    let args = call.argv.from(2);
    let index = super::index_for_query(call, index, args).await?;
    let mut request = parse(call, &index.definition(), args)?;
    let mut results = HybridHits::default();
    if call.live.settings.cluster_enabled {
        for partial in fan_out::query_shards::<HybridHits>(call, &index, args, false).await? {
            for (at, found) in partial.found.into_iter().enumerate() {
                results.found[at].extend(found);
                results.warnings[at].add(partial.warnings[at]);
            }
        }
    } else {
        results = hybrid_search_local(call, &index, &request, None).await?;
    }
    results.warnings.iter().try_for_each(|warnings| check_complete(call, *warnings, true))?;
    request.keep_best(&mut results.found);
    let mut warnings = Vec::new();
    for (name, own) in SEARCH_NAMES.iter().zip(results.warnings) {
        warnings.extend(own.texts().map(|text| format!("{text} ({name})")));
    }
    if let Some(options) = request.steps.cursor {
        return reply_cursors(call, (&index, &request), results.found, options, &warnings);
    }
    let fused = request.fuse(results.found);
    let total = fused.len();
    let width = request.steps.aggregation.sources().len();
    let mut rows = ReplyRows::new(&request.steps, &index, call.live.data.reply_limit());
    let mut batch = Batch::default();
    for (position, candidate) in fused.into_iter().enumerate() {
        batch.rows.push((Locator(position as u64), candidate.score));
        batch
            .values
            .extend(candidate.values.into_iter().chain(std::iter::repeat(Value::Null)).take(width));
        rows.preloaded.push(candidate.fields);
    }
    request.steps.aggregation.add(&mut batch).map_err(command_error)?;
    let mut pipeline = Pipeline::new(Some(request.steps.aggregation), rows);
    let rows = pipeline.next_rows(call, request.rows_max).await?;
    call.reply.map(4);
    call.reply.bulk(b"total_results");
    call.reply.unsigned(total as u64);
    reply_results(call.reply, &rows);
    reply_warnings(call.reply, &warnings);
    call.reply.bulk(b"execution_time");
    call.reply.double(profile::millis(started.elapsed()));
    Ok(())
}

impl PartialResult for HybridHits {
    const KIND: &'static str = "hybrid";

    fn is_incomplete(&self) -> bool {
        self.warnings.iter().any(|warnings| warnings.is_incomplete)
    }

    async fn compute(
        call: &mut NodeCall<'_>,
        IndexRequest { index, args, slots, .. }: IndexRequest<'_>,
    ) -> Result<HybridHits, CmdError> {
        let request = parse(call, &index.definition(), args)?;
        hybrid_search_local(call, index, &request, slots).await
    }
}

async fn hybrid_search_local(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    request: &HybridRequest,
    slots: Option<&SlotRanges>,
) -> Result<HybridHits, CmdError> {
    let definition = index.definition();
    let mut results = HybridHits::default();
    let mut bytes_left = call.live.data.reply_limit().bytes;
    for (at, search) in [&request.text, &request.vector].into_iter().enumerate() {
        let found = hits::search_local(call, index, (&definition, search), slots, None).await?;
        results.warnings[at] = found.warnings;
        for hit in found.hits {
            // The document may have been deleted meanwhile.
            let Some(candidate) = load(call, (index, &definition), request, hit).await else {
                continue;
            };
            let values = candidate.values.iter().map(|value| value.bytes().len() + 16);
            let fields = candidate.fields.iter().map(|(name, text)| name.len() + text.len() + 48);
            let bytes = values.chain(fields).sum();
            bytes_left = bytes_left
                .checked_sub(bytes)
                .ok_or_else(|| call.live.data.reply_limit().error())?;
            results.found[at].push(candidate);
        }
    }
    Ok(results)
}

/// Loads the document fields that the pipeline needs.
async fn load(
    call: &mut NodeCall<'_>,
    (index, definition): (&SearchIndex, &Definition),
    request: &HybridRequest,
    Hit { key, locator, score, sort, .. }: Hit,
) -> Option<Candidate> {
    let dialect = request.steps.options.dialect;
    let mut found = Match { index, locator: locator?, key, as_of: 0 };
    let (values, fields) = found
        .read(call, |key, document| {
            let value = |name: &[u8]| {
                let value =
                    value_at(key, document, source_of(definition, name), dialect, usize::MAX);
                // Hash values are strings; parse numeric fields so that they sort numerically.
                let is_number = |at: usize| definition.fields[at].kind == FieldKind::Numeric;
                let number =
                    value.number().filter(|_| definition.field(name).is_some_and(is_number));
                number.map_or(value, Value::Number)
            };
            let sources = request.steps.aggregation.sources();
            let values = sources.iter().map(|source| value(&source.field)).collect();
            let fields = lines::loads_all(&request.steps)
                .then(|| visible_fields(document, definition, dialect));
            let fields = fields.into_iter().flatten().map(|(name, text)| (name.into_vec(), text));
            (values, fields.collect())
        })
        .await?;
    // Only the vector search has a sort value: the distance.
    let score =
        sort.and_then(|distance| distance.number()).map_or(score, |far| request.similarity(far));
    Some(Candidate { key: found.key, score, values, fields })
}

/// `WITHCURSOR`: each search has a cursor with its keys and scores, as in Redis.
fn reply_cursors(
    call: &mut NodeCall<'_>,
    (index, request): (&Arc<SearchIndex>, &HybridRequest),
    found: [Vec<Candidate>; 2],
    options: CursorOptions,
    warnings: &[String],
) -> CommandResult {
    let [key, score]: [Arc<[u8]>; 2] = [b"__key"[..].into(), b"__score"[..].into()];
    let row = |candidate: Candidate| ReplyRow {
        values: vec![
            (key.clone(), Value::text(candidate.key)),
            (score.clone(), candidate.score.into()),
        ],
        ..ReplyRow::default()
    };
    let mut cursor_ids = Vec::new();
    for found in found {
        let mut rows = ReplyRows::new(&request.steps, index, call.live.data.reply_limit());
        found.into_iter().try_for_each(|candidate| rows.push(row(candidate)))?;
        let cursors = &call.node.search.cursors;
        let pipeline = Pipeline::new(None, rows);
        cursor_ids.push(if pipeline.is_exhausted() {
            0
        } else {
            cursors.insert(super::cursors::id_prefix(call), index, pipeline, options)?
        });
    }
    call.reply.map(3);
    for (name, number) in SEARCH_NAMES.iter().zip(cursor_ids) {
        call.reply.bulk(name.as_bytes());
        call.reply.unsigned(number);
    }
    reply_warnings(call.reply, warnings);
    Ok(())
}

fn reply_results(reply: &mut Reply, rows: &[ReplyRow]) {
    reply.bulk(b"results");
    reply.array(rows.len());
    for row in rows {
        reply.map(row.values.len());
        for (name, value) in &row.values {
            reply.bulk(name);
            lines::reply_value(reply, value, false);
        }
    }
}

fn reply_warnings(reply: &mut Reply, warnings: &[String]) {
    reply.bulk(b"warnings");
    reply.array(warnings.len());
    warnings.iter().for_each(|text| reply.bulk(text.as_bytes()));
}
