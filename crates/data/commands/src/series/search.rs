//! Queries by label filter: `TS.MGET`, `TS.MRANGE`, `TS.MREVRANGE`, `TS.QUERYINDEX`,
//! `TS.QUERYLABELS`.
//!
//! Matching series span slots and, in a cluster, nodes. Each slot yields a [`SeriesMatch`] per
//! matching series, and the coordinator merges them into the reply. The server performs the
//! fan-out.

use std::collections::{BTreeMap, BTreeSet};

use slotward_resp::{Args, Protocol, Reply};
use slotward_timeseries::{Aggregator, Label, Matcher, Rows, Sample, Series, merge};

use super::range::{AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, Range, TO};
use super::{find_keyword, reply};
use crate::arg::Arg;
use crate::error::CmdError;

const FILTER: Arg = Arg::string("filter").multiple();
const LABEL_SELECTION: Arg = Arg::one_of(
    "labels",
    &[
        Arg::word("withlabels", "WITHLABELS"),
        Arg::string("label").token("SELECTED_LABELS").multiple(),
    ],
)
.optional();

/// A query over all series that match a label filter.
#[derive(Debug)]
pub struct SeriesSearch {
    matchers: Vec<Matcher>,
    projection: Projection,
}

/// The kind of a multi-series query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeriesQueryKind {
    /// The keys of the matching series.
    Keys,
    /// Label names, or the values of one label.
    Labels,
    /// The newest sample of each series.
    Newest,
    /// Samples in a time range, oldest first.
    Samples,
    /// Samples in a time range, newest first.
    SamplesNewestFirst,
}

impl SeriesQueryKind {
    const ALL: [SeriesQueryKind; 5] = [
        SeriesQueryKind::Keys,
        SeriesQueryKind::Labels,
        SeriesQueryKind::Newest,
        SeriesQueryKind::Samples,
        SeriesQueryKind::SamplesNewestFirst,
    ];

    /// The name that precedes the query's arguments.
    pub const fn name(self) -> &'static str {
        match self {
            SeriesQueryKind::Keys => "keys",
            SeriesQueryKind::Labels => "labels",
            SeriesQueryKind::Newest => "newest",
            SeriesQueryKind::Samples => "samples",
            SeriesQueryKind::SamplesNewestFirst => "samples-newest-first",
        }
    }

    fn from_name(name: &[u8]) -> Option<SeriesQueryKind> {
        SeriesQueryKind::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

#[derive(Debug)]
enum Projection {
    Keys,
    /// The values of the given label, or all label names.
    Labels(Option<Box<[u8]>>),
    Newest {
        selection: LabelSelection,
        latest: bool,
    },
    Samples {
        selection: LabelSelection,
        range: Range,
        group: Option<GroupBy>,
        reverse: bool,
        with_empty: bool,
    },
}

/// The labels to include in the reply.
#[derive(Debug)]
enum LabelSelection {
    Nothing,
    All,
    Selected(Vec<Box<[u8]>>),
}

/// `GROUPBY`: merges series that share a label value.
#[derive(Debug)]
struct GroupBy {
    label: Box<[u8]>,
    reducer: Aggregator,
}

/// The query result for one series.
#[derive(Debug, Clone, PartialEq)]
pub struct SeriesMatch {
    key: Box<[u8]>,
    labels: Vec<Label>,
    /// With several aggregators, each timestamp appears once per aggregator.
    samples: Vec<Sample>,
}

const INVALID_FILTER: CmdError = CmdError::text("ERR TSDB: failed parsing labels");
/// Keywords that terminate a label list.
const OPTIONS: &[&str] = &[
    "WITHLABELS",
    "SELECTED_LABELS",
    "AGGREGATION",
    "ALIGN",
    "BUCKETTIMESTAMP",
    "COUNT",
    "EMPTY",
    "EXCLUDEEMPTY",
    "FILTER",
    "FILTER_BY_TS",
    "FILTER_BY_VALUE",
    "GROUPBY",
    "LATEST",
    "REDUCE",
];

impl SeriesSearch {
    /// Arguments of `TS.QUERYINDEX`.
    pub const KEYS_ARGS: &[Arg] = &[FILTER];
    /// Arguments of `TS.QUERYLABELS`.
    pub const LABELS_ARGS: &[Arg] = &[
        Arg::one_of(
            "subtype",
            &[Arg::word("labels", "LABELS"), Arg::string("label").token("VALUES")],
        ),
        FILTER.token("FILTER").optional(),
    ];
    /// Arguments of `TS.MGET`.
    pub const NEWEST_ARGS: &[Arg] = &[LATEST, LABEL_SELECTION, FILTER.token("FILTER")];
    /// Arguments of `TS.MRANGE` and `TS.MREVRANGE`.
    pub const SAMPLES_ARGS: &[Arg] = &[
        FROM,
        TO,
        LATEST,
        FILTER_BY_TS,
        FILTER_BY_VALUE,
        LABEL_SELECTION,
        COUNT,
        AGGREGATION,
        Arg::word("excludeempty", "EXCLUDEEMPTY").optional(),
        FILTER.token("FILTER"),
        Arg::block("groupby", &[Arg::string("label"), Arg::string("reducer").token("REDUCE")])
            .token("GROUPBY")
            .optional(),
    ];

    /// Parses a query: its [kind](SeriesQueryKind), followed by the command's arguments.
    ///
    /// # Errors
    /// If the arguments are invalid.
    pub fn parse(words: Args<'_>) -> Result<SeriesSearch, CmdError> {
        let kind = words.get(0).and_then(SeriesQueryKind::from_name).ok_or(CmdError::Syntax)?;
        match kind {
            SeriesQueryKind::Keys => SeriesSearch::keys(words),
            SeriesQueryKind::Labels => SeriesSearch::labels(words),
            SeriesQueryKind::Newest => SeriesSearch::newest(words),
            SeriesQueryKind::Samples => SeriesSearch::samples(words, false),
            SeriesQueryKind::SamplesNewestFirst => SeriesSearch::samples(words, true),
        }
    }

    fn keys(argv: Args<'_>) -> Result<SeriesSearch, CmdError> {
        Ok(SeriesSearch { matchers: matchers(argv.from(1))?, projection: Projection::Keys })
    }

    fn labels(argv: Args<'_>) -> Result<SeriesSearch, CmdError> {
        let is =
            |at: usize, word: &[u8]| argv.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
        let name = if is(1, b"VALUES") {
            Some(argv.get(2).ok_or(CmdError::WrongArgCount("ts.querylabels"))?.into())
        } else if is(1, b"LABELS") {
            None
        } else {
            return Err(CmdError::text("ERR TSDB: unknown subtype, must be one of LABELS|VALUES"));
        };
        let at = 2 + usize::from(name.is_some());
        let matchers = match argv.len() - at {
            0 => Vec::new(),
            _ if !is(at, b"FILTER") => return Err(CmdError::Syntax),
            1 => return Err(CmdError::text("ERR TSDB: missing labels for filter argument")),
            _ => matchers(argv.from(at + 1))?,
        };
        Ok(SeriesSearch { matchers, projection: Projection::Labels(name) })
    }

    fn newest(argv: Args<'_>) -> Result<SeriesSearch, CmdError> {
        let filter = find_keyword(argv, 1, "FILTER").ok_or(CmdError::WrongArgCount("ts.mget"))?;
        let options = argv.to(filter + 1);
        let selection = LabelSelection::parse(options, 1)?;
        let latest = find_keyword(options, 1, "LATEST").is_some();
        let matchers = matchers(argv.from(filter + 1))?;
        Ok(SeriesSearch { matchers, projection: Projection::Newest { selection, latest } })
    }

    fn samples(argv: Args<'_>, reverse: bool) -> Result<SeriesSearch, CmdError> {
        let name = if reverse { "ts.mrevrange" } else { "ts.mrange" };
        if argv.len() < 4 {
            return Err(CmdError::WrongArgCount(name));
        }
        let filter = find_keyword(argv, 3, "FILTER");
        let options = argv.to(filter.map_or(argv.len(), |at| at + 1));
        let mut range = Range::parse(options, 1, reverse, name)?;
        let selection = LabelSelection::parse(options, 3)?;
        let group_at = find_keyword(argv, 3, "GROUPBY");
        let filter = filter.ok_or(CmdError::text("ERR TSDB: missing FILTER argument"))?;
        if group_at.is_some_and(|at| at < filter) {
            return Err(CmdError::text("ERR TSDB: GROUPBY should always come after filter"));
        }
        let exclude_at = find_keyword(argv, 3, "EXCLUDEEMPTY");
        if group_at.is_some() && exclude_at.is_some() {
            return Err(CmdError::text("ERR TSDB: EXCLUDEEMPTY is not allowed with GROUPBY"));
        }
        if group_at.is_some() && range.aggregators.len() > 1 {
            let text = "ERR TSDB: GROUPBY is not allowed when multiple aggregators are specified";
            return Err(CmdError::text(text));
        }
        let is_last = |at: &usize| *at == argv.len() - 1;
        let end = group_at.or(exclude_at.filter(is_last)).unwrap_or(argv.len());
        if end == filter + 1 {
            return Err(CmdError::text("ERR TSDB: missing labels for filter argument"));
        }
        let matchers = matchers(argv.to(end).from(filter + 1))?;
        let group = group_at.map(|at| GroupBy::parse(argv, at, name)).transpose()?;
        // Grouped series are merged in ascending time order.
        range.query.reverse &= group.is_none();
        let projection = Projection::Samples {
            selection,
            range,
            group,
            reverse,
            with_empty: exclude_at.is_none(),
        };
        Ok(SeriesSearch { matchers, projection })
    }

    /// The label filter.
    pub fn matchers(&self) -> &[Matcher] {
        &self.matchers
    }

    /// Whether series that the client may not read are skipped instead of failing the query.
    pub fn skips_denied_series(&self) -> bool {
        matches!(self.projection, Projection::Labels(_))
    }

    /// Whether [`SeriesSearch::evaluate`] needs the open compaction bucket from the series' source.
    pub fn needs_latest(&self) -> bool {
        match &self.projection {
            Projection::Keys | Projection::Labels(_) => false,
            Projection::Newest { latest, .. } => *latest,
            Projection::Samples { range, .. } => range.latest,
        }
    }

    /// Evaluates the query on one series, if its labels still match. A result larger than
    /// `bytes_max` may be truncated.
    pub fn evaluate(
        &self,
        key: &[u8],
        series: &Series,
        latest: Option<Sample>,
        bytes_max: usize,
    ) -> Option<SeriesMatch> {
        if !self.matchers.iter().all(|matcher| matcher.matches(series.labels())) {
            return None;
        }
        let (labels, samples) = match &self.projection {
            Projection::Keys => (false, Vec::new()),
            Projection::Labels(_) => (true, Vec::new()),
            Projection::Newest { selection, .. } => {
                let newest = (!series.is_empty()).then(|| series.newest());
                (selection.includes_labels(), latest.or(newest).into_iter().collect())
            }
            Projection::Samples { selection, range, group, with_empty, reverse, .. } => {
                // Groups are merged oldest first.
                let count = if group.is_some() && *reverse { usize::MAX } else { range.count };
                // Bound the result, since a client can request arbitrarily many empty buckets.
                let row_bytes = size_of::<Sample>() * range.aggregators.len().max(1);
                let samples =
                    collect_samples(range, series, latest, count.min(bytes_max / row_bytes + 1));
                if samples.is_empty() && !with_empty {
                    return None;
                }
                (selection.includes_labels() || group.is_some(), samples)
            }
        };
        let labels = if labels { series.labels().to_vec() } else { Vec::new() };
        Some(SeriesMatch { key: key.into(), labels, samples })
    }

    /// Writes the reply. `found` must hold each series once, in any order.
    pub fn reply(&self, mut found: Vec<SeriesMatch>, reply: &mut Reply) {
        found.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        match &self.projection {
            Projection::Keys => {
                reply.set(found.len());
                found.iter().for_each(|series| reply.bulk(&series.key));
            }
            Projection::Labels(name) => {
                let labels = found.iter().flat_map(|series| &series.labels);
                let distinct: BTreeSet<&[u8]> = match name {
                    None => labels.map(|label| &*label.name).collect(),
                    Some(name) => labels
                        .filter(|label| label.name == *name)
                        .map(|label| &*label.value)
                        .collect(),
                };
                reply.set(distinct.len());
                distinct.into_iter().for_each(|word| reply.bulk(word));
            }
            Projection::Newest { selection, .. } => {
                begin_reply(reply, found.len());
                for series in &found {
                    begin_series(reply, &series.key, 2);
                    selection.reply(reply, &series.labels);
                    match series.samples.first() {
                        Some(sample) => reply::sample(reply, *sample),
                        None => reply.array(0),
                    }
                }
            }
            Projection::Samples { selection, range, group: None, .. } => {
                let is_resp3 = reply.protocol() == Protocol::Resp3;
                begin_reply(reply, found.len());
                for series in &found {
                    begin_series(reply, &series.key, if is_resp3 { 3 } else { 2 });
                    selection.reply(reply, &series.labels);
                    if is_resp3 {
                        let aggregator_names =
                            range.aggregators.iter().map(|aggregator| aggregator.name().as_bytes());
                        names(reply, "aggregators", aggregator_names);
                    }
                    rows(reply, &series.samples, range.aggregators.len());
                }
            }
            Projection::Samples { selection, range, group: Some(group), reverse, .. } => {
                group.reply(found, selection, (range.count, *reverse), reply);
            }
        }
    }
}

/// Returns up to `count` rows, flattened to one sample per aggregator.
fn collect_samples(
    range: &Range,
    series: &Series,
    latest: Option<Sample>,
    count: usize,
) -> Vec<Sample> {
    if range.aggregators.len() <= 1 {
        return range.query.run(series, latest).take(count).collect();
    }
    let mut rows = [range.query.rows(series, latest, &range.aggregators)];
    let mut samples = Vec::new();
    let mut values = Vec::new();
    for _ in 0..count {
        let Some(time) = Rows::next_row(&mut rows, &mut values) else { break };
        samples.extend(values.iter().map(|&value| Sample { time, value }));
    }
    samples
}

/// Writes the output of [`collect_samples`] as rows.
fn rows(reply: &mut Reply, all: &[Sample], aggregators: usize) {
    if aggregators <= 1 {
        return samples(reply, all);
    }
    reply.array(all.len() / aggregators);
    for row in all.chunks_exact(aggregators) {
        reply::row(reply, row[0].time, row.iter().map(|sample| sample.value));
    }
}

/// Parses the matchers of `FILTER`.
fn matchers(words: Args<'_>) -> Result<Vec<Matcher>, CmdError> {
    let matchers: Option<Vec<Matcher>> = words.iter().map(Matcher::parse).collect();
    let matchers = matchers.ok_or(INVALID_FILTER)?;
    if matchers.iter().any(Matcher::is_positive) {
        Ok(matchers)
    } else {
        Err(CmdError::text("ERR TSDB: please provide at least one matcher"))
    }
}

/// Writes the reply header for `len` series: a map, or an array in RESP2.
fn begin_reply(reply: &mut Reply, len: usize) {
    match reply.protocol() {
        Protocol::Resp2 => reply.array(len),
        Protocol::Resp3 => reply.map(len),
    }
}

/// Writes a series' name and the header for its `parts` elements.
fn begin_series(reply: &mut Reply, name: &[u8], parts: usize) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(parts + 1);
        reply.bulk(name);
    } else {
        reply.bulk(name);
        reply.array(parts);
    }
}

fn samples(reply: &mut Reply, samples: &[Sample]) {
    reply.array(samples.len());
    samples.iter().for_each(|sample| reply::sample(reply, *sample));
}

fn names<'a>(reply: &mut Reply, field: &str, names: impl ExactSizeIterator<Item = &'a [u8]>) {
    reply.map(1);
    reply.bulk(field.as_bytes());
    reply.array(names.len());
    names.for_each(|name| reply.bulk(name));
}

impl LabelSelection {
    fn parse(argv: Args<'_>, from: usize) -> Result<LabelSelection, CmdError> {
        const CONFLICTING: CmdError =
            CmdError::text("ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together");
        const EMPTY_SELECTION: CmdError =
            CmdError::text("ERR TSDB: SELECT_LABELS should have at least 1 parameter");
        let all = find_keyword(argv, from, "WITHLABELS").is_some();
        let Some(at) = find_keyword(argv, from, "SELECTED_LABELS") else {
            return Ok(if all { LabelSelection::All } else { LabelSelection::Nothing });
        };
        if all {
            return Err(CONFLICTING);
        }
        let is_option =
            |word: &&[u8]| OPTIONS.iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()));
        let names = argv.from(at + 1).iter().take_while(|word| !is_option(word));
        let names: Vec<Box<[u8]>> = names.map(Box::from).collect();
        if names.is_empty() { Err(EMPTY_SELECTION) } else { Ok(LabelSelection::Selected(names)) }
    }

    fn includes_labels(&self) -> bool {
        !matches!(self, LabelSelection::Nothing)
    }

    fn reply(&self, reply: &mut Reply, labels: &[Label]) {
        match self {
            LabelSelection::Nothing => reply::labels(reply, std::iter::empty()),
            LabelSelection::All => reply::labels(reply, labels.iter().map(reply::label_pair)),
            LabelSelection::Selected(names) => {
                let value = |name: &[u8]| {
                    labels.iter().find(|label| *label.name == *name).map(|label| &*label.value)
                };
                reply::labels(reply, names.iter().map(|name| (&**name, value(name))));
            }
        }
    }
}

impl GroupBy {
    /// Parses the trailing `GROUPBY label REDUCE reducer`.
    fn parse(argv: Args<'_>, at: usize, name: &'static str) -> Result<GroupBy, CmdError> {
        let words: Vec<&[u8]> = argv.from(at + 1).iter().collect();
        let [label, reduce, reducer] = words[..] else { return Err(CmdError::WrongArgCount(name)) };
        if !reduce.eq_ignore_ascii_case(b"REDUCE") {
            return Err(CmdError::WrongArgCount(name));
        }
        let reducer = Aggregator::from_name(reducer).filter(|reducer| reducer.is_reducer());
        let reducer = reducer.ok_or(CmdError::text("ERR TSDB: Invalid reducer type"))?;
        Ok(GroupBy { label: label.into(), reducer })
    }

    fn reply(
        &self,
        found: Vec<SeriesMatch>,
        selection: &LabelSelection,
        (count, reverse): (usize, bool),
        reply: &mut Reply,
    ) {
        let mut groups: BTreeMap<Box<[u8]>, Vec<SeriesMatch>> = BTreeMap::new();
        for series in found {
            let value = series.labels.iter().find(|label| label.name == self.label);
            if let Some(value) = value.map(|label| label.value.clone()) {
                groups.entry(value).or_default().push(series);
            }
        }
        let is_resp3 = reply.protocol() == Protocol::Resp3;
        begin_reply(reply, groups.len());
        for (value, members) in groups {
            let keys: Vec<&[u8]> = members.iter().map(|series| &*series.key).collect();
            let mut labels = vec![Label { name: self.label.clone(), value: value.clone() }];
            if !is_resp3 {
                let label =
                    |name: &[u8], value: &[u8]| Label { name: name.into(), value: value.into() };
                labels.push(label(b"__reducer__", self.reducer.name().as_bytes()));
                labels.push(label(b"__source__", &keys.join(&b","[..])));
            }
            let name = [&*self.label, b"=", &*value].concat();
            begin_series(reply, &name, if is_resp3 { 4 } else { 2 });
            selection.reply(reply, &labels);
            if is_resp3 {
                names(reply, "reducers", [self.reducer.name().as_bytes()].into_iter());
                names(reply, "sources", keys.iter().copied());
            }
            let sources = members.iter().map(|series| series.samples.iter().copied()).collect();
            let mut merged: Vec<Sample> = merge(sources, self.reducer).collect();
            if reverse {
                merged.reverse();
            }
            merged.truncate(count);
            samples(reply, &merged);
        }
    }
}

/// Wire format between nodes: lengths as `u32`, timestamps and values as `u64`, all little-endian.
///
/// ```text
/// {key, labels {name, value}, samples {time, value}}
/// ```
impl SeriesMatch {
    /// Serializes results for [`SeriesMatch::decode`].
    pub fn encode(found: &[SeriesMatch]) -> Vec<u8> {
        let mut out = Vec::new();
        let len = |out: &mut Vec<u8>, len: usize| {
            let len = u32::try_from(len).expect("a reply is shorter than 4 GB");
            out.extend_from_slice(&len.to_le_bytes());
        };
        let text = |out: &mut Vec<u8>, text: &[u8]| {
            len(out, text.len());
            out.extend_from_slice(text);
        };
        for series in found {
            text(&mut out, &series.key);
            len(&mut out, series.labels.len());
            for label in &series.labels {
                text(&mut out, &label.name);
                text(&mut out, &label.value);
            }
            len(&mut out, series.samples.len());
            for sample in &series.samples {
                out.extend_from_slice(&sample.time.to_le_bytes());
                out.extend_from_slice(&sample.value.to_le_bytes());
            }
        }
        out
    }

    /// Parses the output of [`SeriesMatch::encode`]. Returns `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Vec<SeriesMatch>> {
        let mut found = Vec::new();
        while !bytes.is_empty() {
            let key = text(&mut bytes)?;
            let mut labels = Vec::new();
            for _ in 0..len(&mut bytes)? {
                labels.push(Label { name: text(&mut bytes)?, value: text(&mut bytes)? });
            }
            let mut samples = Vec::new();
            for _ in 0..len(&mut bytes)? {
                let time = u64::from_le_bytes(array(&mut bytes)?);
                let value = f64::from_le_bytes(array(&mut bytes)?);
                samples.push(Sample { time, value });
            }
            found.push(SeriesMatch { key, labels, samples });
        }
        Some(found)
    }

    /// The key of the series.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Approximate size in bytes.
    pub fn size(&self) -> usize {
        size_of::<SeriesMatch>() + self.key.len() + self.samples.len() * size_of::<Sample>()
    }
}

fn array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (array, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*array)
}

fn len(bytes: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(array(bytes)?) as usize)
}

fn text(bytes: &mut &[u8]) -> Option<Box<[u8]>> {
    let len = len(bytes)?;
    let (text, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(text.into())
}
