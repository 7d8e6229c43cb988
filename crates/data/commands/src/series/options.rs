//! Series options: `RETENTION`, `CHUNK_SIZE`, `ENCODING`, `DUPLICATE_POLICY`, `IGNORE`, `LABELS`.

use slotward_resp::Args;
use slotward_timeseries::{
    Encoding, IgnoreThresholds, Label, Policy, Series, Settings, is_valid_chunk_size,
};

use super::find_keyword;
use crate::arg::Arg;
use crate::error::CmdError;
use crate::number::{parse_double, parse_integer};

const POLICY_WORDS: &[Arg] = &[
    Arg::word("block", "BLOCK"),
    Arg::word("first", "FIRST"),
    Arg::word("last", "LAST"),
    Arg::word("min", "MIN"),
    Arg::word("max", "MAX"),
    Arg::word("sum", "SUM"),
];
pub(super) const RETENTION: Arg = Arg::integer("retention").token("RETENTION").optional();
pub(super) const CHUNK_SIZE: Arg = Arg::integer("size").token("CHUNK_SIZE").optional();
pub(super) const ENCODING: Arg = Arg::one_of(
    "encoding",
    &[Arg::word("compressed", "COMPRESSED"), Arg::word("uncompressed", "UNCOMPRESSED")],
)
.token("ENCODING")
.optional();
pub(super) const DUPLICATE_POLICY: Arg =
    Arg::one_of("policy", POLICY_WORDS).token("DUPLICATE_POLICY").optional();
pub(super) const ON_DUPLICATE: Arg =
    Arg::one_of("on-duplicate", POLICY_WORDS).token("ON_DUPLICATE").optional();
pub(super) const IGNORE: Arg = Arg::block(
    "ignore",
    &[Arg::integer("max-time-diff").token("IGNORE"), Arg::double("max-val-diff")],
)
.optional();
pub(super) const LABELS: Arg = Arg::block("labels", &[Arg::string("label"), Arg::string("value")])
    .token("LABELS")
    .optional()
    .multiple();

/// Parsed series options.
#[derive(Debug, Default)]
pub(super) struct Options {
    retention: Option<u64>,
    chunk_bytes: Option<u32>,
    encoding: Option<Encoding>,
    policy: Option<Policy>,
    ignore: Option<IgnoreThresholds>,
    pub(super) labels: Option<Vec<Label>>,
}

impl Options {
    /// Parses the options of command `name`, starting at `from`. Unknown arguments are ignored, as
    /// in Redis.
    pub(super) fn parse(
        argv: Args<'_>,
        from: usize,
        name: &'static str,
    ) -> Result<Options, CmdError> {
        Ok(Options {
            labels: labels(argv, from)?,
            retention: retention(argv, from)?,
            chunk_bytes: chunk_bytes(argv, from)?,
            encoding: encoding(argv, from, name)?,
            policy: policy(argv, from, "DUPLICATE_POLICY")?,
            ignore: ignore(argv, from)?,
        })
    }

    /// Returns `settings` overridden by these options.
    pub(super) fn applied_to(&self, settings: &Settings) -> Settings {
        Settings {
            retention: self.retention.unwrap_or(settings.retention),
            chunk_bytes: self.chunk_bytes.unwrap_or(settings.chunk_bytes),
            encoding: self.encoding.unwrap_or(settings.encoding),
            policy: self.policy.or(settings.policy),
            ignore: self.ignore.unwrap_or(settings.ignore),
        }
    }

    /// Creates a series, using `defaults` for unset options.
    pub(super) fn into_series(self, defaults: &Settings) -> Series {
        Series::new(self.applied_to(defaults), self.labels.unwrap_or_default())
    }
}

/// `LABELS` consumes all remaining arguments.
fn labels(argv: Args<'_>, from: usize) -> Result<Option<Vec<Label>>, CmdError> {
    const PARSE_ERROR: CmdError = CmdError::text("ERR TSDB: Couldn't parse LABELS");
    let Some(at) = find_keyword(argv, from, "LABELS") else { return Ok(None) };
    let mut labels = Vec::new();
    for name in (at + 1..argv.len().saturating_sub(1)).step_by(2) {
        let (name, value) = (&argv[name], &argv[name + 1]);
        // `FILTER` could not express such a value.
        let is_reserved = |byte: &u8| matches!(byte, b'(' | b')' | b',');
        if name.is_empty() || value.is_empty() || value.iter().any(is_reserved) {
            return Err(PARSE_ERROR);
        }
        labels.push(Label { name: name.into(), value: value.into() });
    }
    Ok(Some(labels))
}

fn retention(argv: Args<'_>, from: usize) -> Result<Option<u64>, CmdError> {
    const PARSE_ERROR: CmdError = CmdError::text("ERR TSDB: Couldn't parse RETENTION");
    let Some(at) = find_keyword(argv, from, "RETENTION") else { return Ok(None) };
    let retention = argv.get(at + 1).and_then(parse_integer).ok_or(PARSE_ERROR)?;
    let retention = u64::try_from(retention);
    retention.map(Some).map_err(|_| CmdError::text("TSDB: Couldn't parse RETENTION"))
}

fn chunk_bytes(argv: Args<'_>, from: usize) -> Result<Option<u32>, CmdError> {
    const PARSE_ERROR: CmdError = CmdError::text("ERR TSDB: Couldn't parse CHUNK_SIZE");
    const OUT_OF_RANGE: CmdError = CmdError::text(
        "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]",
    );
    let Some(at) = find_keyword(argv, from, "CHUNK_SIZE") else { return Ok(None) };
    let size = argv.get(at + 1).and_then(parse_integer).ok_or(PARSE_ERROR)?;
    let size = u32::try_from(size).ok().filter(|size| is_valid_chunk_size(*size));
    size.map(Some).ok_or(OUT_OF_RANGE)
}

fn encoding(argv: Args<'_>, from: usize, name: &'static str) -> Result<Option<Encoding>, CmdError> {
    let from_keyword = |word: &[u8]| match () {
        () if word.eq_ignore_ascii_case(b"UNCOMPRESSED") => Some(Encoding::Plain),
        () if word.eq_ignore_ascii_case(b"COMPRESSED") => Some(Encoding::Compressed),
        () => None,
    };
    if let Some(at) = find_keyword(argv, from, "ENCODING") {
        let word = argv.get(at + 1).ok_or(CmdError::WrongArgCount(name))?;
        let unknown = CmdError::text("ERR TSDB: unknown ENCODING parameter");
        return from_keyword(word).map(Some).ok_or(unknown);
    }
    // Legacy syntax.
    let is_plain = find_keyword(argv, from, "UNCOMPRESSED").is_some();
    Ok(is_plain.then_some(Encoding::Plain))
}

/// Parses the policy after the keyword `word`.
pub(super) fn policy(argv: Args<'_>, from: usize, word: &str) -> Result<Option<Policy>, CmdError> {
    let Some(at) = find_keyword(argv, from, word) else { return Ok(None) };
    let missing = CmdError::text("ERR TSDB: Couldn't parse DUPLICATE_POLICY");
    let policy = Policy::from_name(argv.get(at + 1).ok_or(missing)?);
    policy.map(Some).ok_or(CmdError::text("ERR TSDB: Unknown DUPLICATE_POLICY"))
}

fn ignore(argv: Args<'_>, from: usize) -> Result<Option<IgnoreThresholds>, CmdError> {
    const PARSE_ERROR: CmdError = CmdError::text("ERR TSDB: Couldn't parse IGNORE");
    const NEGATIVE: CmdError = CmdError::text("ERR TSDB: IGNORE arguments cannot be negative");
    let Some(at) = find_keyword(argv, from, "IGNORE") else { return Ok(None) };
    let time = argv.get(at + 1).and_then(parse_integer).ok_or(PARSE_ERROR)?;
    let value = argv.get(at + 2).and_then(parse_double).ok_or(PARSE_ERROR)?;
    match u64::try_from(time) {
        Ok(time) if value >= 0.0 => Ok(Some(IgnoreThresholds { time, value })),
        _ => Err(NEGATIVE),
    }
}
