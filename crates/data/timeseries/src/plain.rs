//! A chunk in which each sample takes 16 bytes.

use std::ops::Range;

use crate::Sample;
use crate::policy::{DuplicateRejected, Policy, Upserted};

pub(crate) const SAMPLE_BYTES: usize = size_of::<Sample>();

/// An uncompressed chunk.
#[derive(Debug, Clone)]
pub struct Plain {
    samples: Vec<Sample>,
    size_bytes: usize,
}

impl Plain {
    pub(crate) fn new(size_bytes: usize) -> Plain {
        Plain { samples: Vec::new(), size_bytes }
    }

    pub(crate) fn samples(&self) -> &[Sample] {
        &self.samples
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.samples.capacity() * SAMPLE_BYTES
    }

    /// Appends a sample newer than all others. Returns false if the chunk is full.
    pub(crate) fn append(&mut self, sample: Sample) -> bool {
        let samples_max = self.size_bytes / SAMPLE_BYTES;
        let has_capacity = self.samples.len() < samples_max;
        if has_capacity {
            if self.samples.len() == self.samples.capacity() {
                let capacity = (self.samples.len() * 2).clamp(4.min(samples_max), samples_max);
                self.samples.reserve_exact(capacity - self.samples.len());
            }
            self.samples.push(sample);
        }
        has_capacity
    }

    /// Inserts or updates a sample.
    pub(crate) fn upsert(
        &mut self,
        sample: Sample,
        policy: Policy,
    ) -> Result<Upserted, DuplicateRejected> {
        let at = self.samples.partition_point(|old| old.time < sample.time);
        if let Some(old) = self.samples.get_mut(at).filter(|old| old.time == sample.time) {
            old.value = policy.resolve(old.value, sample.value).ok_or(DuplicateRejected)?;
            return Ok(Upserted { sample: *old, is_new: false });
        }
        if self.samples.len() >= self.size_bytes / SAMPLE_BYTES {
            self.size_bytes += SAMPLE_BYTES;
        }
        self.samples.insert(at, sample);
        Ok(Upserted { sample, is_new: true })
    }

    /// The index range of the samples in `from..=to`.
    pub(crate) fn range(&self, from: u64, to: u64) -> Range<usize> {
        let begin = self.samples.partition_point(|sample| sample.time < from);
        let end = self.samples.partition_point(|sample| sample.time <= to);
        begin..end.max(begin)
    }

    /// Removes the samples in `from..=to`. Returns the number removed.
    pub(crate) fn remove(&mut self, from: u64, to: u64) -> usize {
        self.samples.drain(self.range(from, to)).count()
    }

    /// Splits off the newer half.
    pub(crate) fn split(&mut self) -> Plain {
        let samples = self.samples.split_off(self.samples.len() - self.samples.len() / 2);
        self.samples.shrink_to_fit();
        self.size_bytes = self.samples.len() * SAMPLE_BYTES;
        Plain { size_bytes: samples.len() * SAMPLE_BYTES, samples }
    }

    /// The serialized samples, zero-padded to the chunk size.
    pub(crate) fn data(&self) -> Vec<u8> {
        let mut data = Vec::with_capacity(self.size_bytes);
        for sample in &self.samples {
            data.extend_from_slice(&sample.time.to_le_bytes());
            data.extend_from_slice(&sample.value.to_le_bytes());
        }
        data.resize(self.size_bytes, 0);
        data
    }

    /// Validates and loads a serialized chunk.
    pub(crate) fn load(count: u64, size_bytes: u64, data: &[u8], size_max: usize) -> Option<Plain> {
        let count = usize::try_from(count).ok()?;
        let size_bytes = usize::try_from(size_bytes).ok()?;
        // Ignore bytes after the last sample: Redis leaves them uninitialized.
        let used = data.get(..count.checked_mul(SAMPLE_BYTES)?)?;
        if size_bytes != data.len() || size_bytes > size_max {
            return None;
        }
        let (pairs, _) = used.as_chunks::<SAMPLE_BYTES>();
        let samples: Vec<Sample> = pairs
            .iter()
            .map(|pair| {
                let (time, value) = pair.split_at(8);
                let number = |bytes: &[u8]| {
                    u64::from_le_bytes(bytes.try_into().expect("the slice has 8 bytes"))
                };
                Sample { time: number(time), value: f64::from_bits(number(value)) }
            })
            .collect();
        let ascends = samples.is_sorted_by(|a, b| a.time < b.time);
        ascends.then_some(Plain { samples, size_bytes })
    }
}
