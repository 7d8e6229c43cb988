//! `FT.AGGREGATE`: runs rows from the local index or from all masters through the pipeline.

use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_resp::{Args, Reply};
use slotward_search::{AggregateRequest, Aggregation, Locator, Row, Settings};
use slotward_topology::SlotRanges;

use super::collect::collect;
use super::fan_out::{self, IndexRequest, PartialResult};
use super::lines::{self, Fields, ReplyRow, ReplyRows, load_fields, loads_all};
use super::profile::{self, Profile, Profiler};
use super::query::{QueryTimings, RunningQuery, command_error, yield_to_clients};
use super::settings::{check_complete, client_defaults, defaults};
use super::warnings::Warnings;
use super::{cursors, find_index};

/// Rows processed per time slice.
const ROWS_PER_SLICE: u32 = 256;

/// A running aggregation. It is evaluated lazily, so a cursor can suspend it.
pub(super) struct Pipeline {
    /// `None` once all documents have been read.
    query: Option<RunningQuery>,
    /// `None` once all rows have been produced.
    steps: Option<Aggregation>,
    reply_rows: ReplyRows,
    /// The row count before `LIMIT`, if known.
    total: Option<u64>,
    pub(super) warnings: Warnings,
    timings: QueryTimings,
}

impl Pipeline {
    /// Creates a pipeline whose steps already have all their input.
    pub(super) fn new(steps: Option<Aggregation>, reply_rows: ReplyRows) -> Pipeline {
        let (warnings, timings) = Default::default();
        Pipeline { query: None, steps, reply_rows, total: None, warnings, timings }
    }

    /// Whether there are no more rows.
    pub(super) fn is_exhausted(&self) -> bool {
        self.steps.is_none() && self.reply_rows.len() == 0
    }

    /// Writes a reply with these rows and the total row count.
    pub(super) fn reply(&self, reply: &mut Reply, reply_rows: &[ReplyRow], total: u64) {
        lines::reply(reply, reply_rows, total, self.warnings, self.reply_rows.format);
    }

    /// Returns all rows. On timeout, the rows are computed from the documents found so far.
    pub(super) async fn all_rows(
        &mut self,
        call: &mut NodeCall<'_>,
    ) -> Result<Vec<ReplyRow>, CmdError> {
        self.fill(call, usize::MAX).await?;
        self.query = None;
        self.next_rows(call, usize::MAX).await
    }

    /// Returns `count` rows, or fewer at the end or on timeout. After a timeout, the next call
    /// resumes.
    pub(super) async fn next_rows(
        &mut self,
        call: &mut NodeCall<'_>,
        count: usize,
    ) -> Result<Vec<ReplyRow>, CmdError> {
        self.fill(call, count).await?;
        // Produce one extra row to detect whether more follow.
        while let (None, Some(steps)) = (&self.query, &mut self.steps)
            && self.reply_rows.len() <= count
        {
            let mut rows = Vec::new();
            if steps.finish(ROWS_PER_SLICE, &mut rows).map_err(command_error)? {
                yield_to_clients(call).await;
            } else {
                self.total = self.total.or(steps.total());
                self.steps = None;
            }
            self.reply_rows.add(call, rows).await?;
        }
        Ok(self.reply_rows.take(count))
    }

    /// Feeds documents through the steps until more than `count` rows are ready or the query times
    /// out.
    async fn fill(&mut self, call: &mut NodeCall<'_>, count: usize) -> CommandResult {
        let Some(mut query) = self.query.take() else { return Ok(()) };
        let mut steps = self.steps.take().expect("the steps outlive the query");
        query.restart_timeout();
        while query.can_continue() && steps.wants_more() && self.reply_rows.len() <= count {
            (query, steps) = collect(call, query, steps).await?;
            self.reply_rows.add(call, steps.drain_ready().collect()).await?;
        }
        self.warnings = query.warnings();
        self.timings = query.timings;
        let has_more = query.timed_out || query.can_continue() && steps.wants_more();
        self.query = has_more.then_some(query);
        self.steps = Some(steps);
        Ok(())
    }
}

/// One master's partial result of `FT.AGGREGATE`: see [`Aggregation::into_shard`].
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PartialAggregate {
    /// The row count before truncation.
    pub(super) total: u64,
    /// Rows encoded by [`Row::write`].
    #[serde(with = "super::wire::bytes")]
    pub(super) rows: Vec<u8>,
    /// `LOAD *`: all fields of each row's document.
    pub(super) fields: Vec<Fields>,
    pub(super) warnings: Warnings,
    pub(super) profile: Option<Profile>,
    /// A non-retryable error, such as an expression that cannot be evaluated.
    pub(super) error: Option<String>,
}

fn parse(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    args: Args<'_>,
    settings: &Settings,
) -> Result<AggregateRequest, CmdError> {
    let args: Vec<&[u8]> = args.iter().collect();
    let search = &call.node.search;
    let definition = index.definition();
    let mut request = AggregateRequest::parse(&args, &definition, settings, search.seed())
        .map_err(command_error)?;
    request.aggregation.limit_bytes(call.live.data.memory_limit.bytes);
    Ok(request)
}

/// Starts the query that feeds an aggregation.
fn start_query(
    call: &NodeCall<'_>,
    index: &Arc<SearchIndex>,
    request: &AggregateRequest,
    slots: Option<&SlotRanges>,
) -> RunningQuery {
    let run = index.read(|content| {
        let mut run = request.run(&content.index);
        if let Some(keys) = &request.options.in_keys {
            run.only(keys.iter().filter_map(|key| content.doc_id(key)));
        }
        run
    });
    let names: Vec<_> =
        request.aggregation.sources().iter().map(|source| source.field.clone()).collect();
    // A shard computes a cursor's whole result at once, and could not resume it after a timeout.
    let timeout = if slots.is_some() && request.cursor.is_some() {
        0
    } else {
        request.options.timeout_ms.unwrap_or(call.live.settings.search_timeout)
    };
    let query_options = (request.options.dialect, timeout);
    RunningQuery::new(index.clone(), run, &names, query_options, slots)
}

impl PartialResult for PartialAggregate {
    const KIND: &'static str = "steps";

    fn is_incomplete(&self) -> bool {
        self.warnings.is_incomplete
    }

    /// Runs the shard-local steps over this node's documents in the requested slots.
    async fn compute(
        call: &mut NodeCall<'_>,
        request: IndexRequest<'_>,
    ) -> Result<PartialAggregate, CmdError> {
        let partial = aggregate_locally(call, request).await;
        Ok(partial.unwrap_or_else(|error| PartialAggregate {
            error: Some(error.to_string()),
            ..PartialAggregate::default()
        }))
    }
}

async fn aggregate_locally(
    call: &mut NodeCall<'_>,
    IndexRequest { index, args, slots, is_profiled }: IndexRequest<'_>,
) -> Result<PartialAggregate, CmdError> {
    let mut partial = PartialAggregate::default();
    let started = Instant::now();
    let request = parse(call, index, args, &defaults(call))?;
    let profiler = is_profiled.then(|| Profiler::new(started, &request.query, &request.options));
    let mut query = start_query(call, index, &request, slots);
    let loads_all = loads_all(&request);
    let dialect = request.options.dialect;
    let mut steps = request.aggregation.into_shard();
    // Split the reply size limit evenly among the masters.
    let masters = call.node.cluster.slot_map.load().topology().shards.len().max(1);
    let bytes_max = call.live.data.reply_limit().bytes / masters;
    let mut field_bytes = 0;
    let mut has_rows = true;
    while has_rows {
        let mut rows = Vec::new();
        if query.can_continue() && steps.wants_more() {
            (query, steps) = collect(call, query, steps).await?;
            rows.extend(steps.drain_ready());
        } else {
            has_rows = steps.finish(ROWS_PER_SLICE, &mut rows).map_err(command_error)?;
            if has_rows {
                yield_to_clients(call).await;
            }
        }
        for row in rows {
            if let Some(locator) = row.locator.filter(|_| loads_all) {
                // The document may have been deleted meanwhile.
                let Some(fields) = load_fields(call, index, locator, dialect).await else {
                    continue;
                };
                let sizes = fields.iter().map(|(name, text)| name.len() + text.len() + 8);
                field_bytes += sizes.sum::<usize>();
                partial.fields.push(fields);
            }
            row.write(&mut partial.rows);
            if partial.rows.len() + field_bytes > bytes_max {
                return Err(call.live.data.reply_limit().error());
            }
        }
    }
    partial.total = steps.total().unwrap_or_default();
    partial.warnings = query.warnings();
    if let Some(profiler) = profiler {
        let stats = (query.timings, partial.warnings);
        partial.profile = Some(profiler.finish(call, index, slots, stats).await?);
    }
    Ok(partial)
}

/// `FT.AGGREGATE name query …`
pub(super) async fn aggregate(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let args = call.argv.from(2);
    run(call, index, args, false).await
}

/// Runs an aggregation and writes the reply, with a profile if requested.
pub(super) async fn run(
    call: &mut NodeCall<'_>,
    index: Arc<SearchIndex>,
    args: Args<'_>,
    is_profiled: bool,
) -> CommandResult {
    let started = Instant::now();
    let index = super::index_for_query(call, index, args).await?;
    let request = parse(call, &index, args, &client_defaults(call))?;
    let cursor = request.cursor;
    let timeout_ms = request.options.timeout_ms;
    if cursor.is_some() && is_profiled {
        return Err(CmdError::text("FT.PROFILE does not support cursor"));
    }
    index.record_dialect(request.options.dialect);
    let reply_rows = ReplyRows::new(&request, &index, call.live.data.reply_limit());
    let mut profiles = Vec::new();
    let mut profiler = None;
    let mut pipeline = if call.live.settings.cluster_enabled {
        let mut partials =
            fan_out::query_shards::<PartialAggregate>(call, &index, args, is_profiled).await?;
        profiles.extend(partials.iter_mut().filter_map(|partial| partial.profile.take()));
        merge(call, request, reply_rows, partials).await?
    } else {
        profiler = is_profiled.then(|| Profiler::new(started, &request.query, &request.options));
        let query = Some(start_query(call, &index, &request, None));
        Pipeline {
            query,
            ..Pipeline::new(Some(request.aggregation.sort_by_distance()), reply_rows)
        }
    };
    if let Some(options) = cursor {
        // An older master may have timed out, and cannot resume.
        check_complete(call, pipeline.warnings, true)?;
        return cursors::open(call, &index, pipeline, options).await;
    }
    let reply_rows = pipeline.all_rows(call).await?;
    if !is_profiled {
        check_complete(call, pipeline.warnings, timeout_ms.is_some())?;
    }
    if let Some(profiler) = profiler {
        profiles.push(
            profiler.finish(call, &index, None, (pipeline.timings, pipeline.warnings)).await?,
        );
    }
    let total = pipeline.total.unwrap_or(reply_rows.len() as u64);
    let profiles = (&profiles[..], started, "Steps");
    profile::reply(call.reply, profiles, |out| pipeline.reply(out, &reply_rows, total));
    Ok(())
}

/// Merges the rows of all masters for the remaining steps.
async fn merge(
    call: &mut NodeCall<'_>,
    request: AggregateRequest,
    mut reply_rows: ReplyRows,
    partials: Vec<PartialAggregate>,
) -> Result<Pipeline, CmdError> {
    const UNKNOWN_FORMAT: &str = "ERR Another node replied in an unknown format";
    let loads_all = loads_all(&request);
    let mut warnings = Warnings::default();
    let mut total = 0;
    let mut steps = request.aggregation.into_coordinator();
    for partial in partials {
        if let Some(text) = partial.error {
            return Err(CmdError::Other(text.into()));
        }
        warnings.add(partial.warnings);
        total += partial.total;
        let mut input = &partial.rows[..];
        let mut fields = partial.fields.into_iter();
        for number in 1u32.. {
            if input.is_empty() {
                break;
            }
            let mut row = Row::read(&mut input).ok_or(CmdError::text(UNKNOWN_FORMAT))?;
            if loads_all {
                row.locator = Some(Locator(reply_rows.preloaded.len() as u64));
                reply_rows.preloaded.push(fields.next().ok_or(CmdError::text(UNKNOWN_FORMAT))?);
            }
            steps.merge([row]).map_err(command_error)?;
            if number % ROWS_PER_SLICE == 0 {
                yield_to_clients(call).await;
            }
        }
    }
    // For sorted, ungrouped rows, each master sent only its top rows.
    let total = (total > 0 && !steps.is_grouped()).then_some(total);
    Ok(Pipeline { total, warnings, ..Pipeline::new(Some(steps), reply_rows) })
}
