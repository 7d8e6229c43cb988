//! `FT.PROFILE`: a query's result and its cost on each master.
//!
//! Subqueries are evaluated together, one window of documents at a time, so they cannot be timed
//! separately. Instead, each is rerun on its own after the result is complete.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_resp::{Protocol, Reply};
use slotward_search::{Hits, Query, RequestOptions, Run};
use slotward_topology::SlotRanges;

use super::collect::collect;
use super::query::{QueryTimings, RunningQuery, yield_to_clients};
use super::warnings::Warnings;
use super::{aggregate, find_index, hits};

/// A query's profile on one node.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Profile {
    total: Duration,
    parsing: Duration,
    spent: QueryTimings,
    warnings: Warnings,
    /// The subqueries, in pre-order.
    parts: Vec<SubqueryProfile>,
}

/// The profile of a subquery run on its own.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SubqueryProfile {
    depth: usize,
    kind: String,
    term: Option<String>,
    time: Duration,
    documents: u64,
}

/// Measures a query on this node.
pub(super) struct Profiler {
    started: Instant,
    parse_time: Duration,
    query: Arc<Query>,
    options: RequestOptions,
}

impl Profiler {
    /// Creates a profiler for a query that was parsed between `started` and now.
    pub(super) fn new(started: Instant, query: &Arc<Query>, options: &RequestOptions) -> Profiler {
        Profiler {
            started,
            parse_time: started.elapsed(),
            query: query.clone(),
            options: options.clone(),
        }
    }

    /// Reruns the subqueries after the query has finished. They share one timeout, equal to the
    /// query's.
    pub(super) async fn finish(
        self,
        call: &mut NodeCall<'_>,
        index: &Arc<SearchIndex>,
        slots: Option<&SlotRanges>,
        (timings, warnings): (QueryTimings, Warnings),
    ) -> Result<Profile, CmdError> {
        let total = self.started.elapsed();
        let parse_time = self.parse_time;
        let mut profile =
            Profile { total, parsing: parse_time, spent: timings, warnings, parts: Vec::new() };
        let timeout = self.options.timeout_ms.unwrap_or(call.live.settings.search_timeout);
        let query_options = (self.options.dialect, timeout);
        for subquery in self.query.subqueries() {
            let run = index.read(|content| Run::new(&content.index, subquery.query(), &[], None));
            let query = RunningQuery::new(index.clone(), run, &[], query_options, slots);
            let (query, hits) = collect(call, query, Hits::by_score(0, 0)).await?;
            let kind = subquery.kind.to_owned();
            let time = query.timings.index;
            let documents = hits.total();
            profile.parts.push(SubqueryProfile {
                depth: subquery.depth,
                kind,
                term: subquery.term,
                time,
                documents,
            });
            if timeout > 0 && self.started.elapsed() - total > Duration::from_millis(timeout) {
                profile.warnings.timed_out = true;
                break;
            }
            yield_to_clients(call).await;
        }
        Ok(profile)
    }
}

/// Writes a result, followed by any profiles, in Redis 8's format.
///
/// `last_stage` names the stage that follows index lookup and document loading.
pub(super) fn reply(
    reply: &mut Reply,
    (profiles, started, last_stage): (&[Profile], Instant, &str),
    write_result: impl FnOnce(&mut Reply),
) {
    if profiles.is_empty() {
        return write_result(reply);
    }
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
        write_result(reply);
    } else {
        reply.map(2);
        reply.bulk(b"Results");
        write_result(reply);
        reply.bulk(b"Profile");
    }
    reply.map(2);
    reply.bulk(b"Shards");
    reply.array(profiles.len());
    profiles.iter().for_each(|profile| profile.reply(reply, last_stage));
    reply.bulk(b"Coordinator");
    if profiles.len() == 1 {
        return reply.map(0);
    }
    reply.map(1);
    reply_time(reply, "Total Coordinator time", started.elapsed());
}

impl Profile {
    fn reply(&self, reply: &mut Reply, last_stage: &str) {
        let QueryTimings { index, loads, documents, loaded } = self.spent;
        reply.map(6);
        reply_time(reply, "Total profile time", self.total);
        reply_time(reply, "Parsing time", self.parsing);
        // The pipeline is built during parsing.
        reply_time(reply, "Pipeline creation time", Duration::ZERO);
        reply_text(reply, "Warning", self.warnings.texts().next().unwrap_or("None"));
        reply.bulk(b"Iterators profile");
        reply_subquery(reply, &self.parts);
        reply.bulk(b"Result processors profile");
        let other_time = self.total.saturating_sub(self.parsing + index + loads);
        let stages = [
            ("Index", index, documents),
            ("Loader", loads, loaded),
            (last_stage, other_time, documents),
        ];
        let stages = stages.into_iter().filter(|(kind, ..)| *kind != "Loader" || loaded > 0);
        reply.array(stages.clone().count());
        for (kind, time, count) in stages {
            reply.map(3);
            reply_text(reply, "Type", kind);
            reply_time(reply, "Time", time);
            reply.bulk(b"Counter");
            reply.unsigned(count);
        }
    }
}

/// Writes the first element of `subqueries`; the rest are its descendants.
fn reply_subquery(reply: &mut Reply, subqueries: &[SubqueryProfile]) {
    let Some((subquery, descendants)) = subqueries.split_first() else { return reply.map(0) };
    reply.map(3 + usize::from(subquery.term.is_some()) + usize::from(!descendants.is_empty()));
    reply_text(reply, "Type", &subquery.kind);
    subquery.term.iter().for_each(|term| reply_text(reply, "Term", term));
    reply_time(reply, "Time", subquery.time);
    reply.bulk(b"Counter");
    reply.unsigned(subquery.documents);
    if descendants.is_empty() {
        return;
    }
    if !matches!(&*subquery.kind, "INTERSECT" | "UNION") {
        reply.bulk(b"Child iterator");
        return reply_subquery(reply, descendants);
    }
    let children = descendants.chunk_by(|_, next| next.depth > subquery.depth + 1);
    reply.bulk(b"Child iterators");
    reply.array(children.clone().count());
    children.for_each(|child| reply_subquery(reply, child));
}

fn reply_text(reply: &mut Reply, name: &str, text: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(text.as_bytes());
}

fn reply_time(reply: &mut Reply, name: &str, time: Duration) {
    reply.bulk(name.as_bytes());
    reply.double(millis(time));
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// `FT.PROFILE name SEARCH|AGGREGATE [LIMITED] QUERY query …`
pub(super) async fn profile(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let is_search = call.is_word(2, "SEARCH");
    if !is_search && !call.is_word(2, "AGGREGATE") {
        return Err(CmdError::text("No `SEARCH` or `AGGREGATE` provided"));
    }
    let at = if call.is_word(3, "LIMITED") { 4 } else { 3 };
    if !call.is_word(at, "QUERY") {
        return Err(CmdError::text("The QUERY keyword is expected"));
    }
    let args = call.argv.from(at + 1);
    if is_search {
        hits::run(call, index, args, true).await
    } else {
        aggregate::run(call, index, args, true).await
    }
}
