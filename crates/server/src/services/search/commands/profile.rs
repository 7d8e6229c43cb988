//! `FT.PROFILE`: an answer, and how long it has taken.

use std::time::{Duration, Instant};

use slotward_commands::CmdError;
use slotward_resp::{Protocol, Reply};
use slotward_search::{Definition, Query};

use super::{aggregate, find, search};
use crate::execution::call::{CommandResult, NodeCall};

/// What is measured of a query.
#[derive(Debug)]
pub(super) struct Profile {
    begun: Instant,
    parsing: Duration,
    kind: String,
}

impl Profile {
    fn new() -> Profile {
        Profile { begun: Instant::now(), parsing: Duration::ZERO, kind: String::new() }
    }

    /// The query has been read.
    pub(super) fn parsed(&mut self, query: &Query, definition: &Definition) {
        self.parsing = self.begun.elapsed();
        self.kind = kind_of(&query.explain(definition));
    }

    /// To be called before the answer is written.
    pub(super) fn begin(&self, reply: &mut Reply) {
        if reply.protocol() == Protocol::Resp2 {
            reply.array(2);
        } else {
            reply.map(2);
            reply.bulk(b"Results");
        }
    }

    /// Writes what was measured behind the answer, which has so many documents. The form is that of Redis 8, with
    /// the whole cluster as one shard.
    pub(super) fn end(&self, reply: &mut Reply, documents: u64, timed_out: bool) {
        let total = self.begun.elapsed();
        if reply.protocol() != Protocol::Resp2 {
            reply.bulk(b"Profile");
        }
        reply.map(2);
        reply.bulk(b"Shards");
        reply.array(1);
        reply.map(6);
        for (name, time) in [
            ("Total profile time", total),
            ("Parsing time", self.parsing),
            // It is made as the query is read.
            ("Pipeline creation time", Duration::ZERO),
        ] {
            reply.bulk(name.as_bytes());
            reply.double(millis(time));
        }
        reply.bulk(b"Warning");
        reply.bulk(if timed_out { search::TIMED_OUT } else { "None" }.as_bytes());
        let part = |reply: &mut Reply, kind: &str| {
            reply.map(3);
            reply.bulk(b"Type");
            reply.bulk(kind.as_bytes());
            reply.bulk(b"Time");
            reply.double(millis(total - self.parsing));
            reply.bulk(b"Counter");
            reply.unsigned(documents);
        };
        reply.bulk(b"Iterators profile");
        part(reply, &self.kind);
        reply.bulk(b"Result processors profile");
        reply.array(1);
        part(reply, "Index");
        reply.bulk(b"Coordinator");
        reply.map(0);
    }
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// What the outermost part of a query is, as `FT.EXPLAIN` has it.
fn kind_of(explained: &str) -> String {
    let is_letter = |letter: &char| letter.is_ascii_uppercase();
    let kind: String =
        explained.chars().skip_while(|letter| *letter == '<').take_while(is_letter).collect();
    if kind.len() > 1 { kind } else { "TEXT".to_owned() }
}

/// `FT.PROFILE name SEARCH|AGGREGATE [LIMITED] QUERY query …`
pub(super) async fn profile(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find(call, call.arg(1))?;
    let is_search = call.is_word(2, "SEARCH");
    if !is_search && !call.is_word(2, "AGGREGATE") {
        return Err(CmdError::text("No `SEARCH` or `AGGREGATE` provided"));
    }
    let at = if call.is_word(3, "LIMITED") { 4 } else { 3 };
    if !call.is_word(at, "QUERY") {
        return Err(CmdError::text("The QUERY keyword is expected"));
    }
    let (words, profile) = (call.argv.from(at + 1), Profile::new());
    if is_search {
        search::run(call, index, words, Some(profile)).await
    } else {
        aggregate::run(call, index, words, Some(profile)).await
    }
}
