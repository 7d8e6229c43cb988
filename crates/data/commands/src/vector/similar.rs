//! `VSIM`.

use std::cell::Cell;

use slotward_keyspace::{VectorQuery, VectorSearch, VectorSet};
use slotward_resp::{Args, Protocol};

use super::filter::{Filter, SyntaxError};
use super::{dimension_mismatch, int_at_least, is_keyword, parse_vector, similarity};
use crate::call::Call;
use crate::error::CmdError;
use crate::number::parse_double;

const COUNT_DEFAULT: u64 = 10;
const EF_DEFAULT: u64 = 100;
/// Default number of candidates visited per requested result when filtering.
const FILTER_CANDIDATES_PER_RESULT: usize = 100;
/// The largest set that is scanned unasked when those candidates have too few matches.
const SCANNED_ELEMENTS_MAX: usize = 1_000_000;
/// The [work](Filter::work) that a filter may do in any search, and in addition for each element that
/// it tests and each byte of that element's attributes.
const FILTER_WORK_BASE: usize = 1 << 27;
const FILTER_WORK_PER_ELEMENT: usize = 1024;
const FILTER_WORK_PER_BYTE: usize = 16;
const FILTER_TOO_SLOW: &str =
    "ERR The FILTER expression takes too long. Use a shorter expression or smaller attributes";
const TOO_FEW_CANDIDATES: &str = "ERR Too few of the nearest elements match the FILTER. Add TRUTH to \
    test all elements, or FILTER-EF to accept fewer results";
/// Maximum bytes of an invalid expression quoted in an error.
const ERROR_CONTEXT_BYTES_MAX: usize = 128;

#[derive(Default)]
struct Options {
    scores: bool,
    attributes: bool,
    count: usize,
    ef: usize,
    filter: Option<Filter>,
    filter_ef: Option<usize>,
    /// Results need a similarity of at least `1 - epsilon`.
    epsilon: Option<f64>,
    exhaustive: bool,
}

impl Options {
    fn parse(argv: Args<'_>, mut index: usize) -> Result<Options, CmdError> {
        let argc = argv.len();
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let mut options =
            Options { count: size(COUNT_DEFAULT), ef: size(EF_DEFAULT), ..Options::default() };
        while index < argc {
            let has_value = index + 1 < argc;
            let word = |word| is_keyword(argv, index, word);
            if word("WITHSCORES") {
                options.scores = true;
            } else if word("WITHATTRIBS") {
                options.attributes = true;
            } else if word("TRUTH") {
                options.exhaustive = true;
            } else if word("NOTHREAD") {
                // Accepted and ignored: searches never use another thread.
            } else if word("COUNT") && has_value {
                index += 1;
                let count =
                    int_at_least(argv, index, 1).ok_or(CmdError::text("ERR invalid COUNT"))?;
                options.count = size(count);
            } else if word("EF") && has_value {
                index += 1;
                let ef = int_at_least(argv, index, 1).ok_or(CmdError::text("ERR invalid EF"))?;
                options.ef = size(ef);
            } else if word("EPSILON") && has_value {
                index += 1;
                let epsilon = parse_double(&argv[index]).filter(|epsilon| *epsilon > 0.0);
                options.epsilon = Some(epsilon.ok_or(CmdError::text("ERR invalid EPSILON"))?);
            } else if word("FILTER") && has_value {
                index += 1;
                options.filter = Some(Filter::parse(&argv[index]).map_err(syntax_error)?);
            } else if word("FILTER-EF") && has_value {
                index += 1;
                let ef = int_at_least(argv, index, 0);
                let ef = ef.ok_or(CmdError::text("ERR invalid FILTER-EF"))?;
                options.filter_ef = Some(if ef == 0 { usize::MAX } else { size(ef) });
            } else {
                return Err(CmdError::text("ERR syntax error in VSIM command"));
            }
            index += 1;
        }
        Ok(options)
    }

    fn search(&self, set: &VectorSet, query: &VectorQuery) -> Result<Vec<(u32, f64)>, CmdError> {
        let candidates = match &self.filter {
            None => usize::MAX,
            Some(_) => {
                let default_ef = self.count.saturating_mul(FILTER_CANDIDATES_PER_RESULT);
                self.filter_ef.unwrap_or(default_ef)
            }
        };
        let search = if self.exhaustive {
            VectorSearch::Exact
        } else {
            VectorSearch::Graph { ef: self.ef, candidates }
        };
        let mut found = self.find(set, query, search)?;
        // Only the client's own `FILTER-EF` may leave out matches.
        let is_default_effort =
            self.filter.is_some() && self.filter_ef.is_none() && !self.exhaustive;
        if is_default_effort && found.len() < self.count && set.len() > candidates {
            if set.len() > SCANNED_ELEMENTS_MAX {
                return Err(CmdError::text(TOO_FEW_CANDIDATES));
            }
            found = self.find(set, query, VectorSearch::Exact)?;
        }
        // Compare as `f32`, like the distances, so that the bound is inclusive.
        let max_distance = self.epsilon.map_or(f32::INFINITY, |epsilon| (2.0 * epsilon) as f32);
        let near = found.into_iter().take_while(|(_, distance)| *distance <= max_distance);
        Ok(near.map(|(element, distance)| (element, similarity(distance))).collect())
    }

    /// The nearest elements that pass the filter, with their distances.
    fn find(
        &self,
        set: &VectorSet,
        query: &VectorQuery,
        search: VectorSearch,
    ) -> Result<Vec<(u32, f32)>, CmdError> {
        let work_left = Cell::new(Some(FILTER_WORK_BASE));
        let found = set.search(query, self.count, search, |element| {
            let Some(filter) = &self.filter else { return true };
            let Some(text) = set.attributes(element) else { return false };
            let allowance = FILTER_WORK_PER_ELEMENT + FILTER_WORK_PER_BYTE * text.len();
            let spend = |left: usize| (left + allowance).checked_sub(filter.work(text));
            work_left.set(work_left.get().and_then(spend));
            work_left.get().is_some() && filter.accepts(text)
        });
        work_left.get().map(|_| found).ok_or(CmdError::text(FILTER_TOO_SLOW))
    }
}

fn syntax_error(error: SyntaxError<'_>) -> CmdError {
    let near = &error.near[..error.near.len().min(ERROR_CONTEXT_BYTES_MAX)];
    let near = String::from_utf8_lossy(near);
    CmdError::Other(format!("ERR syntax error in FILTER expression near: {near}").into())
}

/// Parses the query vector or element, and returns it with the next index.
fn query(argv: Args<'_>, set: &VectorSet) -> Result<(VectorQuery, usize), CmdError> {
    if is_keyword(argv, 2, "ELE") {
        let element = set.find(&argv[3]);
        let element = element.ok_or(CmdError::text("ERR element not found in set"))?;
        return Ok((set.query_of(element), 4));
    }
    let (vector, end) = parse_vector(argv, 2)?;
    let got = vector.len();
    let stored_dim = set.shape().dim;
    let input = set.input_dim();
    if got == stored_dim || got == input {
        return Ok((set.query(&vector), end));
    }
    if set.projection().is_none() {
        return Err(dimension_mismatch(got, stored_dim));
    }
    let text = format!(
        "ERR Input dimension mismatch for projection - got {got} but projection expects {input}"
    );
    Err(CmdError::Other(text.into()))
}

pub(super) fn vsim(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let argv = call.argv;
    let Some(set) = call.db.vector_set(&key)? else {
        call.reply.array(0);
        return Ok(());
    };
    let (query, end) = query(argv, set)?;
    let options = Options::parse(argv, end)?;
    let found = options.search(set, &query)?;
    let Options { scores, attributes, .. } = options;
    let reply = &mut *call.reply;
    let is_map = reply.protocol() == Protocol::Resp3 && (scores || attributes);
    if is_map {
        reply.map(found.len());
    } else {
        reply.array(found.len() * (1 + usize::from(scores) + usize::from(attributes)));
    }
    for (element, similarity) in found {
        reply.bulk(set.name(element));
        if is_map && scores && attributes {
            reply.array(2);
        }
        if scores {
            reply.double(similarity);
        }
        if attributes {
            reply.bulk_or_null(set.attributes(element));
        }
    }
    Ok(())
}
