//! The reply rows of an aggregation.

use std::collections::VecDeque;
use std::sync::Arc;

use slotward_commands::SizeLimit;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_indexer::projection::{reply_expanded, visible_fields};
use slotward_resp::{Protocol, Reply};
use slotward_search::{
    AggregateRequest, Dialect, Locator, Matches, Presence, RequestOptions, Row, Value,
};

use super::hits::format_name;
use super::query::Match;
use super::warnings::Warnings;

/// A row of the reply.
#[derive(Debug, Default)]
pub(super) struct ReplyRow {
    pub(super) values: NamedValues,
    pub(super) score: f64,
    /// The sort key, if requested.
    pub(super) sort_key: Option<Vec<u8>>,
}

/// Names and values.
type NamedValues = Vec<(Arc<[u8]>, Value)>;

/// Reply format options.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowFormat {
    /// `FORMAT EXPAND`
    is_expanded: bool,
    with_scores: bool,
    with_sort_keys: bool,
}

/// All fields of a document: names and values.
pub(super) type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// `LOAD *`: whether rows of the reply have all fields of their documents.
pub(super) fn loads_all(request: &AggregateRequest) -> bool {
    request.aggregation.loads_all() && !request.aggregation.is_grouped()
}

/// Loads all fields of a document. `None` if it was deleted.
pub(super) async fn load_fields(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    locator: Locator,
    dialect: Dialect,
) -> Option<Fields> {
    let as_of = call.node.search.renames.applied();
    let key = index.read(|content| content.key(locator).map(Box::from))?;
    let mut found = Match { index, locator, key, as_of };
    let fields = found
        .read(call, |_, document| visible_fields(document, &index.definition(), dialect))
        .await?;
    Some(fields.into_iter().map(|(name, text)| (name.into_vec(), text)).collect())
}

/// The reply rows produced so far.
pub(super) struct ReplyRows {
    names: Vec<Arc<[u8]>>,
    index: Arc<SearchIndex>,
    /// For each column, the condition under which its value is included.
    presences: Vec<Presence>,
    pub(super) format: RowFormat,
    /// The sort column, if the reply includes sort keys.
    sort_column: Option<usize>,
    /// `LOAD *`: rows have all fields of their documents.
    loads_all: bool,
    /// Fields already loaded by other nodes, indexed by row locator.
    pub(super) preloaded: Vec<Fields>,
    dialect: Dialect,
    rows: VecDeque<ReplyRow>,
    bytes: usize,
    limit: SizeLimit,
}

impl ReplyRows {
    pub(super) fn new(
        request: &AggregateRequest,
        index: &Arc<SearchIndex>,
        limit: SizeLimit,
    ) -> ReplyRows {
        let RequestOptions { is_expanded, with_scores, with_sort_keys, .. } = request.options;
        ReplyRows {
            names: request.aggregation.names().iter().map(|name| Arc::from(&**name)).collect(),
            index: index.clone(),
            presences: request.aggregation.presences(),
            format: RowFormat { is_expanded, with_scores, with_sort_keys },
            sort_column: request.aggregation.sorted_by().filter(|_| with_sort_keys),
            loads_all: loads_all(request),
            preloaded: Vec::new(),
            dialect: request.options.dialect,
            rows: VecDeque::new(),
            bytes: 0,
            limit,
        }
    }

    /// The number of rows ready.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Removes and returns up to `count` rows.
    pub(super) fn take(&mut self, count: usize) -> Vec<ReplyRow> {
        let taken: Vec<ReplyRow> = self.rows.drain(..count.min(self.rows.len())).collect();
        self.bytes -= taken.iter().map(row_bytes).sum::<usize>();
        taken
    }

    /// Appends a finished row.
    pub(super) fn push(&mut self, row: ReplyRow) -> CommandResult {
        self.bytes += row_bytes(&row);
        self.rows.push_back(row);
        self.limit.check(self.bytes)
    }

    /// Appends rows produced by the pipeline.
    pub(super) async fn add(&mut self, call: &mut NodeCall<'_>, rows: Vec<Row>) -> CommandResult {
        for row in rows {
            let mut fields = NamedValues::new();
            if self.loads_all {
                // The document may have been deleted meanwhile.
                let Some(all) = self.all_fields(call, &row).await else { continue };
                fields = all;
            }
            let sort_key =
                self.sort_column.and_then(|column| row.values[column].plain().sort_key());
            let mut line = NamedValues::new();
            for ((name, presence), value) in self.names.iter().zip(&self.presences).zip(row.values)
            {
                let stored = fields.iter().position(|(field, _)| field == name);
                let stored = stored.map(|at| fields.remove(at));
                match presence {
                    Presence::Always => line.push((name.clone(), value)),
                    // Return the stored value, not its normalized sort form.
                    Presence::IfPresent if stored.is_some() => line.extend(stored),
                    Presence::IfPresent if !value.is_null() => line.push((name.clone(), value)),
                    Presence::IfPresent | Presence::Never => {}
                }
            }
            line.append(&mut fields);
            self.push(ReplyRow { values: line, score: row.score, sort_key })?;
        }
        Ok(())
    }

    async fn all_fields(&mut self, call: &mut NodeCall<'_>, row: &Row) -> Option<NamedValues> {
        let locator = row.locator?;
        let preloaded = self.preloaded.get_mut(locator.0 as usize).map(std::mem::take);
        let fields = match preloaded {
            Some(fields) => fields,
            None => load_fields(call, &self.index, locator, self.dialect).await?,
        };
        let value = |text: Vec<u8>| {
            if self.format.is_expanded {
                Value::Matches(Matches { first: Value::Null, json: text.into() }.into())
            } else {
                Value::text(text)
            }
        };
        Some(fields.into_iter().map(|(name, text)| (Arc::from(name), value(text))).collect())
    }
}

/// The approximate memory size of a row.
fn row_bytes(row: &ReplyRow) -> usize {
    let values = row.values.iter().map(|(name, value)| name.len() + value.heap_bytes() + 48);
    size_of::<ReplyRow>() + row.sort_key.as_ref().map_or(0, Vec::len) + values.sum::<usize>()
}

/// Writes an aggregation reply with these rows and the total row count.
pub(super) fn reply(
    reply: &mut Reply,
    rows: &[ReplyRow],
    total: u64,
    warnings: Warnings,
    RowFormat { is_expanded, with_scores, with_sort_keys }: RowFormat,
) {
    let is_map = reply.protocol() != Protocol::Resp2;
    let items_per_row = 1 + usize::from(with_scores) + usize::from(with_sort_keys);
    let name = |reply: &mut Reply, name: &str| {
        if is_map {
            reply.bulk(name.as_bytes());
        }
    };
    if is_map {
        reply.map(5);
        reply.bulk(b"attributes");
        reply.array(0);
        reply.bulk(b"total_results");
        reply.unsigned(total);
        reply.bulk(b"format");
        reply.bulk(format_name(is_expanded));
        reply.bulk(b"results");
        reply.array(rows.len());
    } else {
        reply.array(1 + rows.len() * items_per_row);
        reply.unsigned(total);
    }
    for row in rows {
        if is_map {
            reply.map(items_per_row + 1);
        }
        if with_scores {
            name(reply, "score");
            reply.double(row.score);
        }
        if with_sort_keys {
            name(reply, "sortkey");
            reply.bulk_or_null(row.sort_key.as_deref());
        }
        name(reply, "extra_attributes");
        reply.map(row.values.len());
        for (name, value) in &row.values {
            reply.bulk(name);
            reply_value(reply, value, is_expanded);
        }
        if is_map {
            reply.bulk(b"values");
            reply.array(0);
        }
    }
    if is_map {
        warnings.reply(reply);
    }
}

pub(super) fn reply_value(reply: &mut Reply, value: &Value, is_expanded: bool) {
    match value {
        Value::List(values) => {
            reply.array(values.len());
            values.iter().for_each(|value| reply_value(reply, value, is_expanded));
        }
        Value::Null => reply.null(),
        Value::Number(number) if is_expanded => reply.double(*number),
        Value::Matches(matches) if is_expanded => reply_expanded(reply, &matches.json),
        _ => reply.bulk(&value.bytes()),
    }
}
