//! `FT.AGGREGATE` and `FT.CURSOR`

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_cluster::SlotRanges;
use slotward_commands::CmdError;
use slotward_resp::{Args, Protocol, Reply};
use slotward_search::{AggregateRequest, Batch, CursorOptions, Dialect, Locator, Row, Value};

use super::super::SearchIndex;
use super::super::execution::{Looking, catch_up, read, refusal};
use super::super::shown::all_fields;
use super::profile::Profile;
use super::search::reply_warnings;
use super::settings::{check_time, defaults};
use super::{find, questions};
use crate::cluster::questions::ask_all;
use crate::execution::call::{CommandResult, NodeCall};

/// Rows that are taken from the steps before others have their turns.
const ROWS_AT_ONCE: u32 = 1024;
/// Rows that a cursor gives at once, unless it is told how many.
const CURSOR_ROWS: usize = 1000;
/// How long a cursor is kept without being read, and at most.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Cursors of an index at a time.
const CURSORS_MAX: usize = 128;

/// A row of the reply: names and values.
pub(super) type Line = Vec<(Arc<[u8]>, Value)>;

/// Rows that clients have not read yet.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    cursors: BTreeMap<u64, Cursor>,
    last: u64,
}

#[derive(Debug)]
struct Cursor {
    index: Box<[u8]>,
    lines: VecDeque<Line>,
    count: usize,
    idle_max: Duration,
    read_at: Instant,
}

impl Cursors {
    /// Forgets those that nobody has read for too long.
    fn tidy(kept: &mut Kept) {
        kept.cursors.retain(|_, cursor| cursor.read_at.elapsed() < cursor.idle_max);
    }

    /// How many there are, and how many of this index.
    pub(super) fn count(&self, index: &[u8]) -> (usize, usize) {
        let mut kept = self.0.lock();
        Cursors::tidy(&mut kept);
        let own = kept.cursors.values().filter(|cursor| *cursor.index == *index);
        (kept.cursors.len(), own.count())
    }

    /// Keeps rows; gives the number under which they can be read.
    fn keep(&self, cursor: Cursor) -> Result<u64, CmdError> {
        if self.count(&cursor.index).1 >= CURSORS_MAX {
            return Err(CmdError::text("Too many cursors allocated for this index"));
        }
        let mut kept = self.0.lock();
        // Numbers that clients cannot guess would not help them: whoever may read the index may ask it.
        kept.last += 1;
        let number = kept.last;
        kept.cursors.insert(number, cursor);
        Ok(number)
    }
}

/// Rows that a master has found for an `FT.AGGREGATE`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Share {
    pub(super) rows: usize,
    /// Those of all rows, one row after the other.
    pub(super) values: Vec<Value>,
    /// `LOAD *`: all fields of each document.
    pub(super) fields: Vec<Vec<(Vec<u8>, Vec<u8>)>>,
    pub(super) timed_out: bool,
    pub(super) is_incomplete: bool,
}

fn parse(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    words: Args<'_>,
) -> Result<AggregateRequest, CmdError> {
    let words: Vec<&[u8]> = words.iter().collect();
    let (search, definition) = (&call.node.search, index.definition());
    let settings = defaults(call);
    AggregateRequest::parse(&words, &definition, &settings, search.seed()).map_err(refusal)
}

/// Begins to look for the documents of an aggregation.
async fn begin(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    request: &AggregateRequest,
) -> Looking {
    catch_up(call).await;
    let run = index.look(|content| {
        let mut run = request.run(&content.index);
        if let Some(keys) = &request.options.in_keys {
            run.only(keys.iter().filter_map(|key| content.number(key)));
        }
        run
    });
    let names: Vec<_> =
        request.aggregation.sources().iter().map(|source| source.field.clone()).collect();
    let timeout = request.options.timeout_ms.unwrap_or(call.live.settings.search_timeout);
    Looking::new(index.clone(), run, &names, (request.options.dialect, timeout))
}

/// Finds the rows that this node has in these slots.
pub(super) async fn find_share(
    call: &mut NodeCall<'_>,
    index: &Arc<SearchIndex>,
    words: Args<'_>,
    slots: Option<&SlotRanges>,
) -> Result<Share, CmdError> {
    let request = parse(call, index, words)?;
    let mut looking = begin(call, index, &request).await;
    let loads_all = loads_all(&request);
    // Each master gives its share of what an answer may have.
    let masters = call.node.slot_map.load().topology().shards.len().max(1);
    let mut bytes_left = call.live.data.string_bytes_max / masters;
    let (mut share, mut batch, mut has_more) = (Share::default(), Batch::default(), true);
    while has_more {
        has_more = looking.step(call, slots, &mut batch).await;
        let width = batch.values.len().checked_div(batch.rows.len()).unwrap_or_default();
        let mut values = batch.values.drain(..);
        for (locator, _) in batch.rows.drain(..) {
            let values: Vec<Value> = values.by_ref().take(width).collect();
            let mut bytes: usize =
                16 + values.iter().map(|one| one.bytes().len() + 8).sum::<usize>();
            if loads_all {
                let Some(fields) = fields_of(call, index, locator, request.options.dialect).await
                else {
                    continue;
                };
                bytes +=
                    fields.iter().map(|(name, text)| name.len() + text.len() + 8).sum::<usize>();
                share.fields.push(fields);
            }
            bytes_left = bytes_left.checked_sub(bytes).ok_or(CmdError::ReplyTooLong)?;
            share.values.extend(values);
            share.rows += 1;
        }
    }
    (share.timed_out, share.is_incomplete) =
        (looking.timed_out, call.node.search.is_scanning(index));
    Ok(share)
}

/// `LOAD *`: whether rows of the reply have all fields of their documents.
pub(super) fn loads_all(request: &AggregateRequest) -> bool {
    request.aggregation.loads_all() && !request.aggregation.is_grouped()
}

/// All fields of a document. `None` if it is gone.
async fn fields_of(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    locator: Locator,
    dialect: Dialect,
) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let key: Box<[u8]> = index.look(|content| content.key(locator).map(Box::from))?;
    read(call, &key, |view| {
        let found = view.key(&key);
        let fields = all_fields(&view.peek(&found)?, dialect).into_iter();
        Some(fields.map(|(name, text)| (name.into_vec(), text)).collect())
    })
    .await
}

/// `FT.AGGREGATE name query …`
pub(super) async fn aggregate(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find(call, call.arg(1))?;
    let words = call.argv.from(2);
    run(call, index, words, None).await
}

/// Answers an aggregation, and says how long it has taken if somebody wants to know.
pub(super) async fn run(
    call: &mut NodeCall<'_>,
    index: Arc<SearchIndex>,
    words: Args<'_>,
    mut profile: Option<Profile>,
) -> CommandResult {
    let mut request = parse(call, &index, words)?;
    if let Some(profile) = &mut profile {
        profile.parsed(&request.query, &index.definition());
    }
    let mut lines = Lines::new(&request, &index, call.live.data.string_bytes_max);
    let flags = if call.live.settings.cluster_enabled {
        ask_masters(call, &mut request, &mut lines, words).await?
    } else {
        look(call, &mut request, &mut lines).await?
    };
    check_time(call, flags.0)?;
    let mut lines = lines.finish(call, &mut request).await?;
    if let Some(profile) = profile {
        profile.begin(call.reply);
        reply(call.reply, lines.make_contiguous(), flags);
        profile.end(call.reply, lines.len() as u64, flags.0);
        return Ok(());
    }
    let Some(options) = request.cursor else {
        reply(call.reply, lines.make_contiguous(), flags);
        return Ok(());
    };
    let rest = lines.split_off(options.count.unwrap_or(CURSOR_ROWS).min(lines.len()));
    let number = keep(call, &index, rest, options)?;
    call.reply.array(2);
    reply(call.reply, lines.make_contiguous(), flags);
    call.reply.unsigned(number);
    Ok(())
}

/// Keeps rows for `FT.CURSOR`. Gives their number, or 0 if there are none.
pub(super) fn keep(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    lines: VecDeque<Line>,
    options: CursorOptions,
) -> Result<u64, CmdError> {
    if lines.is_empty() {
        return Ok(0);
    }
    call.node.search.cursors.keep(Cursor {
        index: index.name.clone(),
        lines,
        count: options.count.unwrap_or(CURSOR_ROWS),
        idle_max: options.max_idle_ms.map_or(IDLE_MAX, Duration::from_millis).min(IDLE_MAX),
        read_at: Instant::now(),
    })
}

/// Takes the documents of this node through the steps. Whether time has run out, and whether the index is not complete.
async fn look(
    call: &mut NodeCall<'_>,
    request: &mut AggregateRequest,
    lines: &mut Lines,
) -> Result<(bool, bool), CmdError> {
    let index = lines.index.clone();
    let mut looking = begin(call, &index, request).await;
    let (mut batch, mut has_more) = (Batch::default(), true);
    while has_more && request.aggregation.wants_more() {
        has_more = looking.step(call, None, &mut batch).await;
        request.aggregation.add(&mut batch).map_err(refusal)?;
        let ready: Vec<Row> = request.aggregation.ready().collect();
        lines.add(call, ready).await?;
    }
    Ok((looking.timed_out, call.node.search.is_scanning(&index)))
}

/// The same for the documents of all masters.
async fn ask_masters(
    call: &mut NodeCall<'_>,
    request: &mut AggregateRequest,
    lines: &mut Lines,
    words: Args<'_>,
) -> Result<(bool, bool), CmdError> {
    let words = questions::words(call, &lines.index, words);
    let shares = ask_all(call, &questions::Aggregate(words.clone()), words.as_args()).await?;
    let (mut batch, mut timed_out, mut is_incomplete) = (Batch::default(), false, false);
    for share in shares {
        timed_out |= share.timed_out;
        is_incomplete |= share.is_incomplete;
        let place = batch.rows.len();
        let places = place..place + share.rows;
        batch.rows.extend(places.map(|place| (Locator(place as u64), 0.0)));
        batch.values.extend(share.values);
        lines.found.extend(share.fields);
    }
    keep_nearest(request, &mut batch);
    request.aggregation.add(&mut batch).map_err(refusal)?;
    let ready: Vec<Row> = request.aggregation.ready().collect();
    lines.add(call, ready).await?;
    Ok((timed_out, is_incomplete))
}

/// Each master has found as many documents as a `KNN` asks for: keeps the nearest of all.
fn keep_nearest(request: &AggregateRequest, batch: &mut Batch) {
    let Some(count) = request.query.nearest_count() else { return };
    let width = batch.values.len().checked_div(batch.rows.len()).unwrap_or_default();
    // Rows begin with the distances that the query names.
    let at = request.query.distance_names().len() - 1;
    let distance = |row: &usize| batch.values[row * width + at].number().unwrap_or(f64::MAX);
    let mut nearest: Vec<usize> = (0..batch.rows.len()).collect();
    nearest.sort_by(|one, other| distance(one).total_cmp(&distance(other)));
    nearest.truncate(count);
    nearest.sort_unstable();
    let value = |row: usize| batch.values[row * width..(row + 1) * width].iter().cloned();
    *batch = Batch {
        rows: nearest.iter().map(|row| batch.rows[*row]).collect(),
        values: nearest.iter().flat_map(|row| value(*row)).collect(),
    };
}

/// Rows of the reply, as far as they are known.
pub(super) struct Lines {
    names: Vec<Arc<[u8]>>,
    index: Arc<SearchIndex>,
    /// Groups have all their values, also those that are none.
    is_grouped: bool,
    /// `LOAD *`: rows have all fields of their documents.
    loads_all: bool,
    /// Fields that other nodes have read already, by the rows' places.
    pub(super) found: Vec<Vec<(Vec<u8>, Vec<u8>)>>,
    dialect: Dialect,
    lines: VecDeque<Line>,
    bytes: usize,
    bytes_max: usize,
}

impl Lines {
    pub(super) fn new(
        request: &AggregateRequest,
        index: &Arc<SearchIndex>,
        bytes_max: usize,
    ) -> Lines {
        Lines {
            names: request.aggregation.names().iter().map(|name| Arc::from(&**name)).collect(),
            index: index.clone(),
            is_grouped: request.aggregation.is_grouped(),
            loads_all: loads_all(request),
            found: Vec::new(),
            dialect: request.options.dialect,
            lines: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// All rows, now that the steps have all documents.
    pub(super) async fn finish(
        mut self,
        call: &mut NodeCall<'_>,
        request: &mut AggregateRequest,
    ) -> Result<VecDeque<Line>, CmdError> {
        let mut rows = Vec::new();
        while request.aggregation.finish(ROWS_AT_ONCE, &mut rows).map_err(refusal)? {
            self.add(call, std::mem::take(&mut rows)).await?;
            if call.held.is_none() {
                tokio::task::yield_now().await;
            }
        }
        self.add(call, rows).await?;
        Ok(self.lines)
    }

    async fn add(&mut self, call: &mut NodeCall<'_>, rows: Vec<Row>) -> CommandResult {
        for row in rows {
            let mut line = Line::new();
            if self.loads_all {
                // Its document may have gone meanwhile.
                let Some(fields) = self.all_fields(call, &row).await else { continue };
                line = fields;
            }
            let known = line.len();
            for (name, value) in self.names.iter().zip(row.values) {
                let is_shown = self.is_grouped || !value.is_null();
                if is_shown && !line[..known].iter().any(|(known, _)| known == name) {
                    line.push((name.clone(), value));
                }
            }
            let bytes = |(name, value): &(Arc<[u8]>, Value)| name.len() + value.bytes().len() + 48;
            self.bytes += line.iter().map(bytes).sum::<usize>() + 48;
            if self.bytes > self.bytes_max {
                return Err(CmdError::ReplyTooLong);
            }
            self.lines.push_back(line);
        }
        Ok(())
    }

    async fn all_fields(&mut self, call: &mut NodeCall<'_>, row: &Row) -> Option<Line> {
        let locator = row.locator?;
        let found = self.found.get_mut(locator.0 as usize).map(std::mem::take);
        let fields = match found {
            Some(fields) => fields,
            None => fields_of(call, &self.index, locator, self.dialect).await?,
        };
        Some(fields.into_iter().map(|(name, text)| (Arc::from(name), Value::text(text))).collect())
    }
}

fn reply(reply: &mut Reply, lines: &[Line], (timed_out, is_incomplete): (bool, bool)) {
    let is_map = reply.protocol() != Protocol::Resp2;
    if is_map {
        reply.map(5);
        reply.bulk(b"attributes");
        reply.array(0);
        reply.bulk(b"total_results");
        reply.integer(lines.len() as i64);
        reply.bulk(b"format");
        reply.bulk(b"STRING");
        reply.bulk(b"results");
        reply.array(lines.len());
    } else {
        reply.array(1 + lines.len());
        reply.integer(lines.len() as i64);
    }
    for line in lines {
        if is_map {
            reply.map(2);
            reply.bulk(b"extra_attributes");
        }
        reply.map(line.len());
        for (name, value) in line {
            reply.bulk(name);
            reply_value(reply, value);
        }
        if is_map {
            reply.bulk(b"values");
            reply.array(0);
        }
    }
    if is_map {
        reply_warnings(reply, timed_out, is_incomplete);
    }
}

pub(super) fn reply_value(reply: &mut Reply, value: &Value) {
    match value {
        Value::List(values) => {
            reply.array(values.len());
            values.iter().for_each(|value| reply_value(reply, value));
        }
        Value::Null => reply.null(),
        _ => reply.bulk(&value.bytes()),
    }
}

/// `FT.CURSOR READ|DEL name number [COUNT rows]`
pub(super) fn cursor(call: &mut NodeCall<'_>) -> CommandResult {
    const UNKNOWN: CmdError = CmdError::text("Cursor not found");
    let index = find(call, call.arg(2))?;
    let number = call.int(3).ok().and_then(|number| u64::try_from(number).ok());
    let number = number.ok_or(CmdError::text("Bad cursor ID"))?;
    let mut kept = call.node.search.cursors.0.lock();
    Cursors::tidy(&mut kept);
    let is_its = |cursor: &Cursor| cursor.index == index.name;
    if !kept.cursors.get(&number).is_some_and(is_its) {
        return Err(UNKNOWN);
    }
    if call.is_word(1, "DEL") {
        kept.cursors.remove(&number);
        call.reply.ok();
        return Ok(());
    }
    if !call.is_word(1, "READ") {
        return Err(CmdError::text("Unknown subcommand"));
    }
    let cursor = kept.cursors.get_mut(&number).ok_or(UNKNOWN)?;
    let count = match call.argv.len() {
        4 => cursor.count,
        6 if call.is_word(4, "COUNT") => {
            let count = call.int(5).ok().and_then(|count| usize::try_from(count).ok());
            count.filter(|count| *count > 0).ok_or(CmdError::text("Bad value for COUNT"))?
        }
        _ => return Err(CmdError::Syntax),
    };
    let rest = cursor.lines.split_off(count.min(cursor.lines.len()));
    let mut lines = std::mem::replace(&mut cursor.lines, rest);
    cursor.read_at = Instant::now();
    let is_read = cursor.lines.is_empty();
    if is_read {
        kept.cursors.remove(&number);
    }
    drop(kept);
    call.reply.array(2);
    reply(call.reply, lines.make_contiguous(), (false, false));
    call.reply.unsigned(if is_read { 0 } else { number });
    Ok(())
}
