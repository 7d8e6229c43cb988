//! `FT.AGGREGATE`: rows from the index or from all masters, through the steps.

use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_resp::{Args, Reply};
use slotward_search::{AggregateRequest, Aggregation, Locator, Row, Settings};
use slotward_topology::SlotRanges;

use super::super::SearchIndex;
use super::super::execution::{Looking, Spent, catch_up, refusal, rest};
use super::collect::collect;
use super::lines::{self, Fields, Line, Lines, fields_of, loads_all};
use super::profile::{self, Profile, Profiler};
use super::questions::{self, Asked, Part};
use super::settings::{check_time, client_defaults, defaults};
use super::warnings::Warnings;
use super::{cursors, find};
use crate::execution::call::{CommandResult, NodeCall};

/// Rows that go through the steps before others have their turns.
const ROWS_AT_ONCE: u32 = 256;

/// An aggregation on its way. It works only as far as rows are asked for, so a cursor can put it aside.
pub(super) struct Pipeline {
    /// `None` when all documents have been looked at.
    looking: Option<Looking>,
    /// `None` when all rows have come out.
    steps: Option<Aggregation>,
    lines: Lines,
    /// How many rows there were before a `LIMIT`, if that is known.
    total: Option<u64>,
    pub(super) warnings: Warnings,
    spent: Spent,
}

impl Pipeline {
    /// Of steps that have all their rows.
    pub(super) fn new(steps: Option<Aggregation>, lines: Lines) -> Pipeline {
        let (warnings, spent) = Default::default();
        Pipeline { looking: None, steps, lines, total: None, warnings, spent }
    }

    /// Whether there are no more rows.
    pub(super) fn is_over(&self) -> bool {
        self.steps.is_none() && self.lines.len() == 0
    }

    /// Writes rows that have come out, of which there are so many in all.
    pub(super) fn reply(&self, reply: &mut Reply, lines: &[Line], total: u64) {
        lines::reply(reply, lines, total, self.warnings, self.lines.form);
    }

    /// All rows. If the time runs out, they are made of the documents that were found by then.
    pub(super) async fn all(&mut self, call: &mut NodeCall<'_>) -> Result<Vec<Line>, CmdError> {
        self.look(call, usize::MAX).await?;
        self.looking = None;
        self.next(call, usize::MAX).await
    }

    /// So many rows. There are fewer at the end, and if the time runs out: the next call goes on then.
    pub(super) async fn next(
        &mut self,
        call: &mut NodeCall<'_>,
        count: usize,
    ) -> Result<Vec<Line>, CmdError> {
        self.look(call, count).await?;
        // One more than is wanted shows that there are more.
        while let (None, Some(steps)) = (&self.looking, &mut self.steps)
            && self.lines.len() <= count
        {
            let mut rows = Vec::new();
            if steps.finish(ROWS_AT_ONCE, &mut rows).map_err(refusal)? {
                rest(call).await;
            } else {
                self.total = self.total.or(steps.total());
                self.steps = None;
            }
            self.lines.add(call, rows).await?;
        }
        Ok(self.lines.take(count))
    }

    /// Takes documents through the steps until more than so many rows have come out, or the time is over.
    async fn look(&mut self, call: &mut NodeCall<'_>, count: usize) -> CommandResult {
        let Some(mut looking) = self.looking.take() else { return Ok(()) };
        let mut steps = self.steps.take().expect("steps last longer than the search");
        looking.begin_time();
        while looking.can_go_on() && steps.wants_more() && self.lines.len() <= count {
            (looking, steps) = collect(call, looking, steps).await?;
            self.lines.add(call, steps.ready().collect()).await?;
        }
        (self.warnings, self.spent) = (looking.warnings(), looking.spent);
        let has_more = looking.timed_out || looking.can_go_on() && steps.wants_more();
        (self.looking, self.steps) = (has_more.then_some(looking), Some(steps));
        Ok(())
    }
}

/// What a master has made of its documents for an `FT.AGGREGATE`: see [`Aggregation::into_part`].
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Share {
    /// How many rows it had before it cut some off.
    pub(super) total: u64,
    /// Rows, as [`Row::write`] has them.
    #[serde(with = "super::wire::bytes")]
    pub(super) rows: Vec<u8>,
    /// `LOAD *`: all fields of each row's document.
    pub(super) fields: Vec<Fields>,
    pub(super) warnings: Warnings,
    pub(super) profile: Option<Profile>,
    /// Why there is no answer, such as an expression that cannot be evaluated. To ask again would not help.
    pub(super) error: Option<String>,
}

fn parse(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    words: Args<'_>,
    settings: &Settings,
) -> Result<AggregateRequest, CmdError> {
    let words: Vec<&[u8]> = words.iter().collect();
    let (search, definition) = (&call.node.search, index.definition());
    AggregateRequest::parse(&words, &definition, settings, search.seed()).map_err(refusal)
}

/// Begins to look for the documents of an aggregation.
async fn begin(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    request: &AggregateRequest,
    slots: Option<&SlotRanges>,
) -> Looking {
    catch_up(call, index).await;
    let run = index.look(|content| {
        let mut run = request.run(&content.index);
        if let Some(keys) = &request.options.in_keys {
            run.only(keys.iter().filter_map(|key| content.number(key)));
        }
        run
    });
    let names: Vec<_> =
        request.aggregation.sources().iter().map(|source| source.field.clone()).collect();
    // A cursor is for long answers, and a share of one is made at once: only memory limits that.
    let is_whole_cursor = slots.is_some() && request.cursor.is_some();
    let usual = if is_whole_cursor { 0 } else { call.live.settings.search_timeout };
    let how = (request.options.dialect, request.options.timeout_ms.unwrap_or(usual));
    Looking::new(index.clone(), run, &names, how, slots)
}

impl Part for Share {
    const KIND: &'static str = "steps";

    /// Takes the documents that this node has in these slots through the first steps.
    async fn find(call: &mut NodeCall<'_>, asked: Asked<'_>) -> Result<Share, CmdError> {
        let share = make_share(call, asked).await;
        Ok(share
            .unwrap_or_else(|error| Share { error: Some(error.to_string()), ..Share::default() }))
    }
}

async fn make_share(
    call: &mut NodeCall<'_>,
    Asked { index, words, slots, is_profiled }: Asked<'_>,
) -> Result<Share, CmdError> {
    let (mut share, begun) = (Share::default(), Instant::now());
    let request = parse(call, index, words, &defaults(call))?;
    let profiler = is_profiled.then(|| Profiler::new(begun, &request.query, &request.options));
    let mut looking = begin(call, index, &request, slots).await;
    let (loads_all, dialect) = (loads_all(&request), request.options.dialect);
    let mut steps = request.aggregation.into_part();
    // Each master gives its share of what an answer may have.
    let masters = call.node.slot_map.load().topology().shards.len().max(1);
    let (bytes_max, mut field_bytes) = (call.live.data.string_bytes_max / masters, 0);
    let mut has_rows = true;
    while has_rows {
        let mut rows = Vec::new();
        if looking.can_go_on() && steps.wants_more() {
            (looking, steps) = collect(call, looking, steps).await?;
            rows.extend(steps.ready());
        } else {
            has_rows = steps.finish(ROWS_AT_ONCE, &mut rows).map_err(refusal)?;
            if has_rows {
                rest(call).await;
            }
        }
        for row in rows {
            if let Some(locator) = row.locator.filter(|_| loads_all) {
                // Its document may have gone meanwhile.
                let Some(fields) = fields_of(call, index, locator, dialect).await else { continue };
                let each = fields.iter().map(|(name, text)| name.len() + text.len() + 8);
                field_bytes += each.sum::<usize>();
                share.fields.push(fields);
            }
            row.write(&mut share.rows);
            if share.rows.len() + field_bytes > bytes_max {
                return Err(CmdError::ReplyTooLong);
            }
        }
    }
    share.total = steps.total().unwrap_or_default();
    share.warnings = looking.warnings();
    if let Some(profiler) = profiler {
        let done = (looking.spent, share.warnings);
        share.profile = Some(profiler.finish(call, index, slots, done).await?);
    }
    Ok(share)
}

/// `FT.AGGREGATE name query …`
pub(super) async fn aggregate(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find(call, call.arg(1))?;
    let words = call.argv.from(2);
    run(call, index, words, false).await
}

/// Answers an aggregation, and says how long it has taken if somebody wants to know.
pub(super) async fn run(
    call: &mut NodeCall<'_>,
    index: Arc<SearchIndex>,
    words: Args<'_>,
    is_profiled: bool,
) -> CommandResult {
    let begun = Instant::now();
    let request = parse(call, &index, words, &client_defaults(call))?;
    let cursor = request.cursor;
    if cursor.is_some() && is_profiled {
        return Err(CmdError::text("FT.PROFILE does not support cursor"));
    }
    index.note_dialect(request.options.dialect);
    let lines = Lines::new(&request, &index, call.live.data.string_bytes_max);
    let (mut profiles, mut profiler) = (Vec::new(), None);
    let mut pipeline = if call.live.settings.cluster_enabled {
        let mut shares = questions::ask::<Share>(call, &index, words, is_profiled).await?;
        profiles.extend(shares.iter_mut().filter_map(|share| share.profile.take()));
        merge(call, request, lines, shares).await?
    } else {
        profiler = is_profiled.then(|| Profiler::new(begun, &request.query, &request.options));
        let looking = Some(begin(call, &index, &request, None).await);
        Pipeline { looking, ..Pipeline::new(Some(request.aggregation.nearest_first()), lines) }
    };
    if let Some(options) = cursor {
        return cursors::open(call, &index, pipeline, options).await;
    }
    let lines = pipeline.all(call).await?;
    check_time(call, pipeline.warnings.timed_out && !is_profiled)?;
    if let Some(profiler) = profiler {
        profiles
            .push(profiler.finish(call, &index, None, (pipeline.spent, pipeline.warnings)).await?);
    }
    let total = pipeline.total.unwrap_or(lines.len() as u64);
    let profiles = (&profiles[..], begun, "Steps");
    profile::reply(call.reply, profiles, |out| pipeline.reply(out, &lines, total));
    Ok(())
}

/// Puts the rows of all masters together for the other steps.
async fn merge(
    call: &mut NodeCall<'_>,
    request: AggregateRequest,
    mut lines: Lines,
    shares: Vec<Share>,
) -> Result<Pipeline, CmdError> {
    const STRANGE: &str = "ERR Another node has answered in a form that is not known here";
    let (loads_all, mut warnings, mut total) = (loads_all(&request), Warnings::default(), 0);
    let mut steps = request.aggregation.into_whole();
    for share in shares {
        if let Some(text) = share.error {
            return Err(CmdError::Other(text.into()));
        }
        warnings.add(share.warnings);
        total += share.total;
        let (mut input, mut fields) = (&share.rows[..], share.fields.into_iter());
        for number in 1u32.. {
            if input.is_empty() {
                break;
            }
            let mut row = Row::read(&mut input).ok_or(CmdError::text(STRANGE))?;
            if loads_all {
                row.locator = Some(Locator(lines.found.len() as u64));
                lines.found.push(fields.next().ok_or(CmdError::text(STRANGE))?);
            }
            steps.merge([row]).map_err(refusal)?;
            if number % ROWS_AT_ONCE == 0 {
                rest(call).await;
            }
        }
    }
    // Of rows that are sorted and not grouped, each master has sent its first ones only.
    let total = (total > 0 && !steps.is_grouped()).then_some(total);
    Ok(Pipeline { total, warnings, ..Pipeline::new(Some(steps), lines) })
}
