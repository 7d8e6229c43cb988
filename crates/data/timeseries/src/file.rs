//! RDB serialization of a series, for all encoding versions of Redis's module.

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::aggregate::{Aggregation, Aggregator, InvalidState, StateField};
use crate::chunk::{Chunk, Encoding, StoredChunk};
use crate::gorilla::StoredGorilla;
use crate::policy::Policy;
use crate::rule::Rule;
use crate::series::{
    CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, IgnoreThresholds, InvalidSeries, Label, Series, Settings,
    StoredSeries,
};
use crate::{Sample, is_valid_chunk_size};

// The encoding version that introduced each feature.
const WITH_ENCODING: u64 = 1;
const WITH_CHUNKS: u64 = 2;
const WITH_POLICY: u64 = 3;
const WITH_OVERFLOW: u64 = 4;
const WITH_ALIGNMENT: u64 = 6;
const WITH_EMPTY_LAST: u64 = 7;
const WITH_IGNORE: u64 = 8;
const WITH_VALIDITY: u64 = 9;

/// The bucket start of a rule that has seen no sample.
const NO_BUCKET: u64 = u64::MAX;
const BYTES_PER_SAMPLE: u64 = 16;

const INVALID_SERIES: InvalidParts = InvalidParts("a time series");

impl From<InvalidState> for InvalidParts {
    fn from(_: InvalidState) -> Self {
        InvalidParts("a compaction rule's state")
    }
}

impl From<InvalidSeries> for InvalidParts {
    fn from(_: InvalidSeries) -> Self {
        INVALID_SERIES
    }
}

impl Series {
    /// The name of the type in Redis's module.
    pub const TYPE: &'static str = "TSDB-TYPE";
    /// The encoding version used for writing.
    pub const VERSION: u64 = 8;
    /// The newest encoding version that can be read.
    pub const VERSION_READ_MAX: u64 = 9;

    /// Serializes the series. The format includes its key.
    pub fn save(&self, key: &[u8], out: &mut impl WriteParts) {
        let Settings { retention, chunk_bytes, encoding, policy, ignore } = *self.settings();
        out.string(key);
        out.number(retention);
        out.number(chunk_bytes.into());
        out.number(encoding as u64);
        out.number(self.newest().time);
        out.double(self.newest().value);
        out.number(self.len());
        out.number(policy.map_or(0, |policy| policy as u64));
        out.number(self.source().is_some().into());
        self.source().into_iter().for_each(|source| out.string(source));
        out.number(ignore.time);
        out.double(ignore.value);
        out.number(self.labels().len() as u64);
        for label in self.labels() {
            out.string(&label.name);
            out.string(&label.value);
        }
        out.number(self.rules().len() as u64);
        self.rules().iter().for_each(|rule| save_rule(rule, out));
        out.number(self.chunk_count() as u64);
        self.chunks().for_each(|chunk| save_chunk(chunk, out));
    }

    /// Deserializes a series in this encoding version.
    ///
    /// # Errors
    /// If the payload is not a valid series.
    pub fn read<R: ReadParts>(version: u64, input: &mut R) -> Result<Series, R::Error> {
        // Skip the original key: the series may be restored under another.
        input.string()?;
        let retention = input.number()?;
        let size = input.number()?;
        let size = if version < WITH_CHUNKS { size.saturating_mul(BYTES_PER_SAMPLE) } else { size };
        let encoding = match if version < WITH_ENCODING { 1 } else { input.number()? } {
            1 => Encoding::Plain,
            // The default encoding is compressed.
            0 | 2 => Encoding::Compressed,
            _ => return Err(INVALID_SERIES.into()),
        };
        let mut newest = Sample { time: 0, value: 0.0 };
        let mut policy = None;
        let mut source = None;
        if version >= WITH_CHUNKS {
            newest = Sample { time: input.number()?, value: input.double()? };
            let _count = input.number()?;
            if version >= WITH_POLICY {
                policy = match input.number()? {
                    0 => None,
                    code => Some(Policy::from_code(code).ok_or(INVALID_SERIES)?),
                };
            }
            if input.number()? != 0 {
                source = Some(input.string()?.into());
            }
        }
        let mut ignore = IgnoreThresholds::default();
        if version >= WITH_IGNORE {
            ignore = IgnoreThresholds { time: input.number()?, value: input.double()? };
        }
        let mut labels = Vec::new();
        for _ in 0..input.number()? {
            labels.push(Label { name: input.string()?.into(), value: input.string()?.into() });
        }
        let mut rules = Vec::new();
        for _ in 0..input.number()? {
            rules.push(read_rule(version, input)?);
        }
        let chunk_bytes = nearest_size(size);
        let settings = Settings { retention, chunk_bytes, encoding, policy, ignore };
        if version < WITH_CHUNKS {
            let mut series = Series::new(settings, labels);
            for _ in 0..input.number()? {
                let sample = Sample { time: input.number()?, value: input.double()? };
                series.add(sample, Policy::Last).expect("the LAST policy accepts duplicates");
            }
            *series.rules_mut() = rules;
            return Ok(series);
        }
        let mut chunks = Vec::new();
        for _ in 0..input.number()? {
            chunks.push(read_chunk(encoding, input)?);
        }
        let stored = StoredSeries { settings, newest, labels, source, rules, chunks };
        Series::load(stored).map_err(|error| InvalidParts::from(error).into())
    }
}

/// Rounds to a valid chunk size. Some old versions allowed any size.
fn nearest_size(bytes: u64) -> u32 {
    let size = bytes.clamp(CHUNK_BYTES_MIN.into(), CHUNK_BYTES_MAX.into()) as u32 / 8 * 8;
    debug_assert!(is_valid_chunk_size(size), "the limits are multiples of 8");
    size
}

fn save_rule(rule: &Rule, out: &mut impl WriteParts) {
    out.string(&rule.dest);
    out.number(rule.duration);
    out.number(rule.align);
    out.number(rule.aggregation.aggregator() as u64);
    out.number(rule.open_bucket.unwrap_or(NO_BUCKET));
    for part in rule.aggregation.state_fields() {
        match part {
            StateField::Double(number) => out.double(number),
            StateField::Number(number) => out.number(number),
        }
    }
}

fn read_rule<R: ReadParts>(version: u64, input: &mut R) -> Result<Rule, R::Error> {
    let dest = input.string()?.into();
    let duration = input.number()?;
    let align = if version < WITH_ALIGNMENT { 0 } else { input.number()? };
    let aggregator = Aggregator::from_code(input.number()?).ok_or(INVALID_SERIES)?;
    let bucket = Some(input.number()?).filter(|start| *start != NO_BUCKET);
    let has_samples = version < WITH_VALIDITY || input.number()? != 0;
    let bucket = bucket.filter(|_| has_samples);
    let aggregation = read_aggregation(version, aggregator, input)?;
    Ok(Rule { dest, duration, align, aggregation, open_bucket: bucket })
}

/// Reads a rule's aggregation state, whose fields vary by version.
fn read_aggregation<R: ReadParts>(
    version: u64,
    aggregator: Aggregator,
    input: &mut R,
) -> Result<Aggregation, R::Error> {
    let lacks_flag = match aggregator {
        Aggregator::First => version < WITH_POLICY,
        Aggregator::Avg => version < WITH_OVERFLOW,
        _ => false,
    };
    // Save reader errors separately: their type differs from the aggregation's error.
    let mut error = None;
    let loaded = Aggregation::load::<InvalidState>(aggregator, |is_double| {
        let part = match is_double {
            true => input.double().map(StateField::Double),
            false if lacks_flag => Ok(StateField::Number(0)),
            false => input.number().map(StateField::Number),
        };
        part.map_err(|read_error| {
            error = Some(read_error);
            InvalidState
        })
    });
    if let Some(error) = error {
        return Err(error);
    }
    let aggregation = loaded.map_err(InvalidParts::from)?;
    match aggregator {
        Aggregator::Sum | Aggregator::Count | Aggregator::Last
            if (WITH_POLICY..WITH_EMPTY_LAST).contains(&version) =>
        {
            input.number()?;
        }
        Aggregator::Min | Aggregator::Max | Aggregator::Range if version < WITH_ALIGNMENT => {
            input.string()?;
        }
        _ => {}
    }
    Ok(aggregation)
}

impl Chunk {
    /// Serializes the chunk as [`Series::save`] does.
    pub fn save(&self, out: &mut impl WriteParts) {
        save_chunk(self, out);
    }

    /// Deserializes a chunk of a series with this encoding.
    ///
    /// # Errors
    /// If the chunk is invalid.
    pub fn read<R: ReadParts>(encoding: Encoding, input: &mut R) -> Result<Chunk, R::Error> {
        read_chunk(encoding, input)
    }
}

fn save_chunk(chunk: &Chunk, out: &mut impl WriteParts) {
    match chunk.to_stored() {
        StoredChunk::Plain { first_time, count, size_bytes, data } => {
            [first_time, count, size_bytes].into_iter().for_each(|number| out.number(number));
            out.string(&data);
        }
        StoredChunk::Gorilla(chunk) => {
            let numbers = [
                chunk.size_bytes,
                chunk.count,
                chunk.bits,
                chunk.first_value,
                chunk.first_time,
                chunk.last_time,
                chunk.last_delta,
                chunk.last_value,
                chunk.leading,
                chunk.trailing,
            ];
            numbers.into_iter().for_each(|number| out.number(number));
            out.string(&chunk.data);
        }
    }
}

fn read_chunk<R: ReadParts>(encoding: Encoding, input: &mut R) -> Result<Chunk, R::Error> {
    let data;
    let stored = match encoding {
        Encoding::Plain => {
            let [first_time, count, size_bytes] = numbers(input)?;
            data = input.string()?;
            StoredChunk::Plain { first_time, count, size_bytes, data: &data[..] }
        }
        Encoding::Compressed => {
            let [
                size_bytes,
                count,
                bits,
                first_value,
                first_time,
                last_time,
                last_delta,
                last_value,
                leading,
                trailing,
            ] = numbers(input)?;
            data = input.string()?;
            StoredChunk::Gorilla(StoredGorilla {
                size_bytes,
                count,
                bits,
                first_value,
                first_time,
                last_time,
                last_delta,
                last_value,
                leading,
                trailing,
                data: &data[..],
            })
        }
    };
    Series::load_chunk(&stored).map_err(|error| InvalidParts::from(error).into())
}

fn numbers<R: ReadParts, const N: usize>(input: &mut R) -> Result<[u64; N], R::Error> {
    let mut values = [0; N];
    for number in &mut values {
        *number = input.number()?;
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A serialized field that tests can modify.
    #[derive(Debug, Clone, PartialEq)]
    enum SavedField {
        Number(u64),
        Double(f64),
        String(Vec<u8>),
    }

    #[derive(Default)]
    struct Parts(Vec<SavedField>);

    impl WriteParts for Parts {
        fn number(&mut self, number: u64) {
            self.0.push(SavedField::Number(number));
        }

        fn double(&mut self, number: f64) {
            self.0.push(SavedField::Double(number));
        }

        fn string(&mut self, bytes: &[u8]) {
            self.0.push(SavedField::String(bytes.to_vec()));
        }
    }

    struct Reader(std::vec::IntoIter<SavedField>);

    impl Reader {
        fn next<T>(&mut self, want: fn(SavedField) -> Option<T>) -> Result<T, InvalidParts> {
            self.0.next().and_then(want).ok_or(InvalidParts("another part, or none"))
        }
    }

    impl ReadParts for Reader {
        type Error = InvalidParts;

        fn number(&mut self) -> Result<u64, InvalidParts> {
            self.next(
                |part| if let SavedField::Number(number) = part { Some(number) } else { None },
            )
        }

        fn double(&mut self) -> Result<f64, InvalidParts> {
            self.next(
                |part| if let SavedField::Double(number) = part { Some(number) } else { None },
            )
        }

        fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
            self.next(|part| if let SavedField::String(bytes) = part { Some(bytes) } else { None })
        }
    }

    fn read(version: u64, parts: Vec<SavedField>) -> Result<Series, InvalidParts> {
        let mut reader = Reader(parts.into_iter());
        let series = Series::read(version, &mut reader)?;
        if reader.0.next().is_some() { Err(InvalidParts("parts are left")) } else { Ok(series) }
    }

    fn saved_fields(series: &Series) -> Vec<SavedField> {
        let mut parts = Parts::default();
        series.save(b"k", &mut parts);
        parts.0
    }

    fn sample_series(encoding: Encoding) -> Series {
        let ignore = IgnoreThresholds { time: 3, value: 0.5 };
        let policy = Some(Policy::Max);
        let settings = Settings { retention: 900, chunk_bytes: 48, encoding, policy, ignore };
        let label = Label { name: b"l"[..].into(), value: b"v"[..].into() };
        let mut series = Series::new(settings, vec![label]);
        series.set_source(Some(b"from"));
        for code in 1..=13 {
            let aggregator = Aggregator::from_code(code).unwrap();
            series.rules_mut().push(Rule::new(b"to", aggregator, 10, 3));
        }
        for time in 0..100 {
            let sample = Sample { time: time * 7, value: time as f64 / 3.0 };
            series.add(sample, Policy::Last).unwrap();
        }
        series
    }

    #[test]
    fn series_round_trips() {
        for encoding in [Encoding::Plain, Encoding::Compressed] {
            let series = sample_series(encoding);
            let parts = saved_fields(&series);
            let again = read(Series::VERSION, parts.clone()).unwrap();
            assert_eq!(saved_fields(&again), parts, "{encoding:?}");
            assert_eq!(again.rules(), series.rules(), "{encoding:?}");
            for len in 0..parts.len() {
                assert!(read(Series::VERSION, parts[..len].to_vec()).is_err(), "{len} parts");
            }
        }
    }

    #[test]
    fn old_versions_are_read() {
        use SavedField::{Double, Number, String};
        let text = |text: &str| String(text.as_bytes().to_vec());
        let empty_chunk = || {
            let mut numbers = vec![Number(48)];
            numbers.extend((0..7).map(|_| Number(0)));
            numbers.extend([Number(32), Number(32), String(vec![0; 48])]);
            numbers
        };
        // Key, retention, samples per chunk, labels, a `sum` rule, samples.
        let first = vec![
            text("k"),
            Number(5),
            Number(360),
            Number(0),
            Number(1),
            text("to"),
            Number(10),
            Number(3),
            Number(0),
            Double(7.0),
            Number(2),
            Number(1),
            Double(1.5),
            Number(2),
            Double(2.5),
        ];
        let series = read(0, first).unwrap();
        assert_eq!((series.len(), series.newest().value), (2, 2.5));
        assert_eq!(series.settings().chunk_bytes, 360 * 16);
        assert_eq!(series.rules()[0].latest(), Some(Sample { time: 0, value: 7.0 }));
        // A chunk size that is no longer valid, and a `min` rule with an obsolete field.
        let mut fifth = vec![
            text("k"),
            Number(0),
            Number(50),
            Number(0),
            Number(0),
            Double(0.0),
            Number(0),
            Number(2),
            Number(0),
            Number(0),
            Number(1),
            text("to"),
            Number(10),
            Number(1),
            Number(NO_BUCKET),
            Double(f64::MIN),
            Double(f64::MAX),
            String(vec![1]),
            Number(1),
        ];
        fifth.extend(empty_chunk());
        let series = read(5, fifth).unwrap();
        assert_eq!(series.settings().chunk_bytes, 48);
        assert_eq!(series.settings().policy, Some(Policy::Last));
        assert_eq!(series.rules()[0].open_bucket, None);
    }
}
