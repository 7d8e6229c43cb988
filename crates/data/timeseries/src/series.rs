//! A time series: its chunks, settings, labels and compaction rules.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::Sample;
use crate::chunk::{Chunk, ChunkInfo, Encoding, StoredChunk};
use crate::policy::{DuplicateRejected, Policy};
use crate::query::make_chunk_mut;
use crate::rule::Rule;

/// Default chunk size.
pub const CHUNK_BYTES_DEFAULT: u32 = 4096;
/// Minimum chunk size.
pub const CHUNK_BYTES_MIN: u32 = 48;
/// Maximum chunk size. Sizes are multiples of 8.
pub const CHUNK_BYTES_MAX: u32 = 1 << 20;
/// Upper bound on actual chunk sizes: an oversized chunk is split before it accepts another sample.
const STORED_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX as usize;

/// The configurable options of a series.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Settings {
    /// Maximum sample age relative to the newest sample. 0 means unlimited.
    pub retention: u64,
    /// Size of new chunks.
    pub chunk_bytes: u32,
    /// The chunk encoding.
    pub encoding: Encoding,
    /// The duplicate policy. `None` uses the server's default.
    pub policy: Option<Policy>,
    /// The `IGNORE` thresholds.
    pub ignore: IgnoreThresholds,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            retention: 0,
            chunk_bytes: CHUNK_BYTES_DEFAULT,
            encoding: Encoding::Compressed,
            policy: None,
            ignore: IgnoreThresholds::default(),
        }
    }
}

/// A new sample is ignored if it is within these differences of the newest one.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[allow(missing_docs)]
pub struct IgnoreThresholds {
    pub time: u64,
    pub value: f64,
}

/// A name-value pair used to select series.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Label {
    pub name: Box<[u8]>,
    pub value: Box<[u8]>,
}

/// A time series.
#[derive(Debug, Clone)]
pub struct Series {
    /// All chunks except the newest, which receives most writes. Shared between clones.
    older_chunks: VecDeque<Arc<Chunk>>,
    older_bytes: usize,
    last_chunk: Chunk,
    len: u64,
    /// The sample returned by `TS.GET`. In a compaction destination it can be older than the last
    /// stored sample: as in Redis, late bucket updates do not change it.
    newest: Sample,
    settings: Settings,
    labels: Box<[Label]>,
    labels_bytes: usize,
    source: Option<Box<[u8]>>,
    rules: Vec<Rule>,
}

/// A series' serialized form.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct StoredSeries {
    pub settings: Settings,
    pub newest: Sample,
    pub labels: Vec<Label>,
    pub source: Option<Box<[u8]>>,
    pub rules: Vec<Rule>,
    pub chunks: Vec<Chunk>,
}

/// The serialized series is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidSeries;

/// A bucket to write to a rule's destination.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub struct CompactedSample {
    pub dest: Box<[u8]>,
    pub sample: Sample,
    /// Whether this update results from an out-of-order sample or a deletion.
    pub is_late: bool,
}

/// The effect of deleting samples on a compaction destination.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CompactionUpdate {
    /// Buckets whose value changed.
    pub changed: Vec<Sample>,
    /// The time range of the buckets to delete.
    pub removed: Option<(u64, u64)>,
    /// Set if the open bucket became empty and the previous one must be reopened. Call
    /// [`Series::remove_before`] on the destination with this timestamp, and pass the result to
    /// [`Series::reopen_bucket`].
    pub reopen_before: Option<u64>,
}

const ZERO_SAMPLE: Sample = Sample { time: 0, value: 0.0 };

impl Series {
    /// An empty series.
    pub fn new(settings: Settings, labels: Vec<Label>) -> Series {
        let mut series = Series {
            older_chunks: VecDeque::new(),
            older_bytes: 0,
            last_chunk: Chunk::new(settings.encoding, settings.chunk_bytes),
            len: 0,
            newest: ZERO_SAMPLE,
            settings,
            labels: Box::default(),
            labels_bytes: 0,
            source: None,
            rules: Vec::new(),
        };
        series.set_labels(labels);
        series
    }

    // --- accessors

    /// Number of samples, including any past the retention period.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the series has no samples.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The newest sample; zeros if there is none.
    pub fn newest(&self) -> Sample {
        self.newest
    }

    /// The number of samples within the retention period, and the first one's timestamp (0 if
    /// none).
    pub fn retained(&self) -> (u64, u64) {
        let oldest = self.retention_start();
        let mut expired_count = 0;
        for chunk in self.chunks() {
            if chunk.last().is_some_and(|last_chunk| last_chunk.time < oldest) {
                expired_count += chunk.len() as u64;
                continue;
            }
            if chunk.first_time() < oldest {
                let mut samples = Vec::new();
                chunk.reader().fill(usize::MAX, &mut samples);
                expired_count += samples.partition_point(|sample| sample.time < oldest) as u64;
            }
            break;
        }
        let first = self.samples(0, u64::MAX, false).next();
        (self.len - expired_count, first.map_or(0, |sample| sample.time))
    }

    /// The open bucket of the rule for `dest`.
    pub fn latest_for(&self, dest: &[u8]) -> Option<Sample> {
        self.rules.iter().find(|rule| *rule.dest == *dest)?.latest()
    }

    /// The series' settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Updates the settings. Existing chunks and the encoding are unchanged.
    pub fn set_settings(&mut self, settings: Settings) {
        self.settings = Settings { encoding: self.settings.encoding, ..settings };
    }

    /// The labels of the series, in the order given.
    pub fn labels(&self) -> &[Label] {
        &self.labels
    }

    /// Replaces the labels.
    pub fn set_labels(&mut self, labels: Vec<Label>) {
        let bytes = |label: &Label| size_of::<Label>() + label.name.len() + label.value.len();
        self.labels_bytes = labels.iter().map(bytes).sum();
        self.labels = labels.into();
    }

    /// The value of the first label with this name.
    pub fn label(&self, name: &[u8]) -> Option<&[u8]> {
        self.labels.iter().find(|label| *label.name == *name).map(|label| &*label.value)
    }

    /// The key of the compaction source.
    pub fn source(&self) -> Option<&[u8]> {
        self.source.as_deref()
    }

    /// Sets or clears the compaction source.
    pub fn set_source(&mut self, source: Option<&[u8]>) {
        self.source = source.map(Box::from);
    }

    /// The compaction rules.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Mutable access to the compaction rules.
    pub fn rules_mut(&mut self) -> &mut Vec<Rule> {
        &mut self.rules
    }

    /// Whether the series has a compaction source or rules.
    pub fn has_rule_links(&self) -> bool {
        self.source.is_some() || !self.rules.is_empty()
    }

    /// Clears the source and rules, whose key names are not valid elsewhere.
    pub fn detach(&mut self) {
        self.source = None;
        self.rules = Vec::new();
    }

    /// Heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        let shared = self.older_chunks.capacity() * size_of::<Arc<Chunk>>() + self.older_bytes;
        let rules = self.rules.capacity() * size_of::<Rule>();
        shared + self.last_chunk.heap_bytes() + self.labels_bytes + rules
    }

    /// Number of chunks.
    pub fn chunk_count(&self) -> usize {
        self.older_chunks.len() + 1
    }

    /// Statistics for each chunk.
    pub fn chunk_infos(&self) -> impl ExactSizeIterator<Item = ChunkInfo> + '_ {
        (0..self.chunk_count()).map(|index| self.chunk(index).info())
    }

    /// The chunks, oldest first.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.older_chunks.iter().map(|chunk| &**chunk).chain([&self.last_chunk])
    }

    // --- chunks

    pub(crate) fn chunk(&self, index: usize) -> &Chunk {
        self.older_chunks.get(index).map_or(&self.last_chunk, |chunk| &**chunk)
    }

    /// Index of the chunk that covers `time`.
    fn chunk_at(&self, time: u64) -> usize {
        if time >= self.last_chunk.first_time() {
            return self.older_chunks.len();
        }
        self.older_chunks.partition_point(|chunk| chunk.first_time() <= time).saturating_sub(1)
    }

    pub(crate) fn chunks_between(&self, from: u64, to: u64) -> Range<usize> {
        self.chunk_at(from)..self.chunk_at(to) + 1
    }

    fn change<R>(&mut self, index: usize, change: impl FnOnce(&mut Chunk) -> R) -> R {
        let Some(chunk) = self.older_chunks.get_mut(index) else {
            return change(&mut self.last_chunk);
        };
        let chunk = make_chunk_mut(chunk);
        self.older_bytes -= chunk_heap_bytes(chunk);
        let result = change(chunk);
        self.older_bytes += chunk_heap_bytes(chunk);
        result
    }

    fn insert_older(&mut self, at: usize, chunk: Chunk) {
        self.older_bytes += chunk_heap_bytes(&chunk);
        self.older_chunks.insert(at, Arc::new(chunk));
    }

    // --- adding

    /// The oldest timestamp within the retention period.
    pub fn retention_start(&self) -> u64 {
        match self.settings.retention {
            0 => 0,
            retention => self.newest.time.saturating_sub(retention),
        }
    }

    /// Whether `IGNORE` drops this sample as too close to the newest one.
    pub fn ignores(&self, sample: Sample, policy: Policy) -> bool {
        let IgnoreThresholds { time, value } = self.settings.ignore;
        policy == Policy::Last
            && self.source.is_none()
            && self.len > 0
            && sample.time >= self.newest.time
            && sample.time - self.newest.time <= time
            && (sample.value - self.newest.value).abs() <= value
    }

    /// Whether a sample of this time would be newer than all others.
    pub fn is_new(&self, time: u64) -> bool {
        self.len == 0 || time > self.newest.time
    }

    /// The destination keys that a sample at `time` would write to.
    pub fn dests_of(&self, time: u64) -> impl Iterator<Item = &[u8]> {
        let is_new = self.is_new(time);
        let is_affected = move |rule: &&Rule| {
            if is_new {
                rule.closes_bucket(time)
            } else {
                time < rule.bucket_bounds(self.newest.time).0
            }
        };
        self.rules.iter().filter(is_affected).map(|rule| &*rule.dest)
    }

    /// Adds a sample and returns the resulting compaction output.
    ///
    /// # Errors
    /// If the duplicate policy rejects the sample.
    pub fn add(
        &mut self,
        sample: Sample,
        policy: Policy,
    ) -> Result<Vec<CompactedSample>, DuplicateRejected> {
        if !self.is_new(sample.time) {
            self.upsert(sample, policy)?;
            return Ok(self.recompact_late_sample(sample));
        }
        self.append(sample);
        let compacted = self.rules.iter_mut().filter_map(|rule| {
            let sample = rule.add_sample(sample)?;
            Some(CompactedSample { dest: rule.dest.clone(), sample, is_late: false })
        });
        Ok(compacted.collect())
    }

    fn append(&mut self, sample: Sample) {
        // Late bucket updates may be newer than `self.newest`.
        if self.last_chunk.last().is_some_and(|last_chunk| last_chunk.time >= sample.time) {
            self.upsert(sample, Policy::Last).expect("the LAST policy accepts duplicates");
        } else {
            if !self.last_chunk.append(sample) {
                self.trim();
                let Settings { encoding, chunk_bytes, .. } = self.settings;
                let full =
                    std::mem::replace(&mut self.last_chunk, Chunk::new(encoding, chunk_bytes));
                self.insert_older(self.older_chunks.len(), full);
                assert!(self.last_chunk.append(sample), "an empty chunk has capacity");
            }
            self.len += 1;
        }
        self.newest = sample;
    }

    /// Drops the chunks that are past the retention period.
    fn trim(&mut self) {
        let oldest = self.retention_start();
        while let Some(chunk) = self.older_chunks.front()
            && chunk.last().is_none_or(|last_chunk| last_chunk.time < oldest)
        {
            self.older_bytes -= chunk_heap_bytes(chunk);
            self.len -= chunk.len() as u64;
            self.older_chunks.pop_front();
        }
    }

    fn upsert(&mut self, sample: Sample, policy: Policy) -> Result<(), DuplicateRejected> {
        let mut index = self.chunk_at(sample.time);
        // Split above 1.2 times the configured size, as in Redis. A removal can leave a large chunk
        // with a single sample.
        let is_large = |chunk: &Chunk| {
            chunk.size_bytes() * 10 > self.settings.chunk_bytes as usize * 12 && chunk.len() > 1
        };
        if is_large(self.chunk(index)) {
            // A rejected sample reaches neither replicas nor the AOF, so it must not split the chunk.
            let old = self.samples(sample.time, sample.time, false).next();
            if old.is_some_and(|old| policy.resolve(old.value, sample.value).is_none()) {
                return Err(DuplicateRejected);
            }
            let newer = self.change(index, Chunk::split);
            let is_in_newer = sample.time >= newer.first_time();
            if index == self.older_chunks.len() {
                let older_chunks = std::mem::replace(&mut self.last_chunk, newer);
                self.insert_older(index, older_chunks);
            } else {
                self.insert_older(index + 1, newer);
            }
            index += usize::from(is_in_newer);
        }
        let upserted = self.change(index, |chunk| chunk.upsert(sample, policy))?;
        self.len += u64::from(upserted.is_new);
        if sample.time == self.newest.time {
            self.newest.value = upserted.sample.value;
        }
        Ok(())
    }

    /// Recomputes each rule's bucket after an out-of-order sample. Updates open buckets and returns
    /// new values for closed ones.
    fn recompact_late_sample(
        &mut self,
        Sample { time, value: late_value }: Sample,
    ) -> Vec<CompactedSample> {
        let mut rules = std::mem::take(&mut self.rules);
        let mut compacted = Vec::new();
        for rule in &mut rules {
            let (start, end) = rule.bucket_bounds(self.newest.time);
            if time >= start {
                let (aggregation, is_empty) = rule.aggregate(self, start, end);
                rule.aggregation = aggregation;
                // The aggregator ignored the newest sample, so it opened no bucket.
                if !aggregation.aggregator().accepts(self.newest.value) {
                    rule.open_bucket = (!is_empty).then_some(start);
                }
                continue;
            }
            let (start, end) = rule.bucket_bounds(time);
            let value =
                bucket_value(rule, self, start, end).or((!late_value.is_nan()).then_some(0.0));
            let Some(sample) = value.map(|value| Sample { time: start, value }) else { continue };
            compacted.push(CompactedSample { dest: rule.dest.clone(), sample, is_late: true });
        }
        self.rules = rules;
        compacted
    }

    /// Writes a rule's output to this destination series.
    pub fn add_compacted(&mut self, sample: Sample, is_late: bool) {
        let is_too_old = sample.time < self.retention_start();
        if self.len == 0 || !is_late && self.is_new(sample.time) {
            self.append(sample);
        } else if is_late || !is_too_old {
            self.upsert(sample, Policy::Last).expect("the LAST policy accepts duplicates");
        }
    }

    // --- removing

    /// Removes the samples in `from..=to` and returns their count. Call
    /// [`Series::recompact_after_delete`] for each rule afterwards.
    pub fn remove(&mut self, from: u64, to: u64) -> u64 {
        if from > to || self.len == 0 {
            return 0;
        }
        let chunks = self.chunks_between(from, to);
        let mut removed = 0;
        let mut dropped = chunks.end..chunks.start;
        for index in chunks {
            let chunk = self.chunk(index);
            let len = chunk.len() as u64;
            let is_within =
                chunk.first_time() >= from && chunk.last().is_some_and(|s| s.time <= to);
            // The last remaining chunk is emptied instead: a series always has one.
            if is_within && removed + len < self.len {
                dropped = dropped.start.min(index)..index + 1;
                removed += len;
            } else {
                removed += self.change(index, |chunk| chunk.remove(from, to)) as u64;
            }
        }
        self.drop_chunks(dropped);
        self.len -= removed;
        if (from..=to).contains(&self.newest.time) {
            self.newest = self.last_chunk.last().unwrap_or(ZERO_SAMPLE);
        }
        removed
    }

    fn drop_chunks(&mut self, chunks: Range<usize>) {
        if chunks.is_empty() {
            return;
        }
        let drops_last = chunks.end > self.older_chunks.len();
        let end = chunks.end.min(self.older_chunks.len());
        let bytes: usize =
            self.older_chunks.drain(chunks.start..end).map(|chunk| chunk_heap_bytes(&chunk)).sum();
        self.older_bytes -= bytes;
        if drops_last {
            let last_chunk =
                self.older_chunks.pop_back().expect("the remaining samples have a chunk");
            self.older_bytes -= chunk_heap_bytes(&last_chunk);
            self.last_chunk = Arc::unwrap_or_clone(last_chunk);
        }
    }

    /// Updates a rule after a range was deleted and returns the effect on its destination. `newest`
    /// is the newest timestamp before the deletion.
    pub fn recompact_after_delete(
        &mut self,
        rule: usize,
        (from, to): (u64, u64),
        newest: u64,
    ) -> CompactionUpdate {
        let mut updated_rule = self.rules[rule].clone();
        let update = updated_rule.recompact_after_delete(self, (from, to), newest);
        self.rules[rule] = updated_rule;
        update
    }

    /// Removes the last sample of the chunk that covers `time - 1`. Returns its timestamp, or 0 if
    /// there is none.
    pub fn remove_before(&mut self, time: u64) -> u64 {
        let Some(prev_time) = time.checked_sub(1) else { return 0 };
        let chunk = self.chunk(self.chunk_at(prev_time));
        let Some(last_chunk) = chunk.last().filter(|_| chunk.first_time() < time) else { return 0 };
        self.remove(last_chunk.time, last_chunk.time);
        last_chunk.time
    }

    /// Reopens a rule's bucket containing `time`.
    pub fn reopen_bucket(&mut self, rule: usize, time: u64) {
        let start = self.rules[rule].bucket_bounds(time).0;
        let end = start.wrapping_add(self.rules[rule].duration - 1);
        let (aggregation, is_empty) = self.rules[rule].aggregate(self, start, end);
        let rule = &mut self.rules[rule];
        rule.aggregation = aggregation;
        rule.open_bucket = (!is_empty).then_some(start);
    }

    // --- serialization

    /// Validates and loads a serialized series.
    ///
    /// # Errors
    /// If the data is inconsistent.
    pub fn load(stored: StoredSeries) -> Result<Series, InvalidSeries> {
        let StoredSeries { settings, newest, labels, source, rules, chunks } = stored;
        let is_duration = |rule: &Rule| (1..=i64::MAX as u64).contains(&rule.duration);
        if !is_valid_chunk_size(settings.chunk_bytes) || !rules.iter().all(is_duration) {
            return Err(InvalidSeries);
        }
        let mut series = Series::new(settings, labels);
        series.newest = newest;
        series.source = source;
        series.rules = rules;
        // A series' sole chunk keeps its size while empty, even after `TS.ALTER … CHUNK_SIZE`.
        if let [only] = &chunks[..]
            && u32::try_from(only.size_bytes()).is_ok_and(is_valid_chunk_size)
        {
            series.last_chunk = Chunk::new(settings.encoding, only.size_bytes() as u32);
        }
        let mut chunks = chunks.into_iter().filter(|chunk| chunk.len() > 0).peekable();
        let mut prev_time = None;
        while let Some(chunk) = chunks.next() {
            let last_chunk = chunk.last().expect("empty chunks are filtered out");
            if prev_time.is_some_and(|time| time >= chunk.first_time()) {
                return Err(InvalidSeries);
            }
            prev_time = Some(last_chunk.time);
            series.len += chunk.len() as u64;
            if chunks.peek().is_some() {
                series.insert_older(series.older_chunks.len(), chunk);
            } else {
                series.last_chunk = chunk;
            }
        }
        if series.len == 0 {
            series.newest = ZERO_SAMPLE;
        }
        Ok(series)
    }

    /// A copy with the settings, labels and rules, to be filled by [`Series::append_chunks`].
    #[must_use]
    pub fn without_samples(&self) -> Series {
        let empty = Series::new(self.settings, self.labels.to_vec());
        Series { source: self.source.clone(), rules: self.rules.clone(), ..empty }
    }

    /// Appends chunks that have the encoding of the series, and sets the newest sample.
    ///
    /// # Errors
    /// If they are out of order. The series is left unchanged.
    pub fn append_chunks(
        &mut self,
        mut chunks: Vec<Chunk>,
        newest: Sample,
    ) -> Result<(), InvalidSeries> {
        chunks.retain(|chunk| chunk.len() > 0);
        let mut last = self.last_chunk.last().or_else(|| self.older_chunks.back()?.last());
        for chunk in &chunks {
            if last.is_some_and(|last| last.time >= chunk.first_time()) {
                return Err(InvalidSeries);
            }
            last = chunk.last();
        }
        for chunk in chunks {
            self.len += chunk.len() as u64;
            self.newest = newest;
            let previous = std::mem::replace(&mut self.last_chunk, chunk);
            if previous.len() > 0 {
                self.insert_older(self.older_chunks.len(), previous);
            }
        }
        Ok(())
    }

    /// Validates and loads a serialized chunk.
    ///
    /// # Errors
    /// If the data does not match the header.
    pub fn load_chunk(stored: &StoredChunk<&[u8]>) -> Result<Chunk, InvalidSeries> {
        Chunk::load(stored, STORED_BYTES_MAX).ok_or(InvalidSeries)
    }
}

/// Whether a chunk may have this size.
pub fn is_valid_chunk_size(bytes: u32) -> bool {
    (CHUNK_BYTES_MIN..=CHUNK_BYTES_MAX).contains(&bytes) && bytes.is_multiple_of(8)
}

fn chunk_heap_bytes(chunk: &Chunk) -> usize {
    // Includes the `Arc` reference counts.
    size_of::<Chunk>() + 2 * size_of::<usize>() + chunk.heap_bytes()
}

/// Recomputes the value of a closed bucket.
fn bucket_value(rule: &Rule, series: &Series, from: u64, to: u64) -> Option<f64> {
    let (aggregation, is_empty) = rule.aggregate(series, from, to);
    if is_empty { None } else { aggregation.value() }
}

impl Rule {
    fn recompact_after_delete(
        &mut self,
        series: &Series,
        (from, to): (u64, u64),
        newest: u64,
    ) -> CompactionUpdate {
        let mut update = CompactionUpdate::default();
        let (current, current_end) = self.bucket_bounds(newest);
        let mut is_current_empty = false;
        if from >= current {
            (self.aggregation, is_current_empty) = self.aggregate(series, current, current_end);
        } else {
            let (first, first_end) = self.bucket_bounds(from);
            let removed_from = match bucket_value(self, series, first, first_end) {
                None => first,
                Some(value) => {
                    update.changed.push(Sample { time: first, value });
                    first_end.wrapping_add(1)
                }
            };
            let (last, last_end) = self.bucket_bounds(to);
            let before_last = last.saturating_sub(self.duration);
            let removed_to = if to >= current {
                (self.aggregation, is_current_empty) = self.aggregate(series, current, u64::MAX);
                before_last
            } else if let Some(value) = bucket_value(self, series, last, last_end) {
                update.changed.push(Sample { time: last, value });
                before_last
            } else {
                last
            };
            update.removed = (removed_from <= removed_to).then_some((removed_from, removed_to));
        }
        update.reopen_before = is_current_empty.then_some(newest);
        update
    }
}
