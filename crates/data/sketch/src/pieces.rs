//! Copies a sketch in pieces: first a *blank* one, which has the same dimensions and only zeros,
//! and then its data.

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::{Bloom, CountMin, Cuckoo, Sketch, TopK};

const BLOOM: u64 = 0;
const VALKEY_BLOOM: u64 = 1;
const CUCKOO: u64 = 2;
const COUNT_MIN: u64 = 3;
const TOP_K: u64 = 4;

/// The memory that loading a blank sketch may still allocate. Its size does not bound that.
#[derive(Debug)]
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), InvalidParts> {
        let rest = self.0.checked_sub(bytes);
        self.0 = rest.ok_or(InvalidParts("a sketch above the memory limit"))?;
        Ok(())
    }
}

impl Sketch {
    /// Serializes all but the data, and the items of a top-k sketch.
    ///
    /// # Panics
    /// For a t-digest, which has no fixed dimensions.
    pub fn save_blank(&self, out: &mut impl WriteParts) {
        match self {
            Sketch::Bloom(bloom) => {
                out.number(if bloom.is_like_valkey() { VALKEY_BLOOM } else { BLOOM });
                bloom.save_as(out, true);
            }
            Sketch::Cuckoo(cuckoo) => {
                out.number(CUCKOO);
                cuckoo.save_as(out, true);
            }
            Sketch::CountMin(counts) => {
                out.number(COUNT_MIN);
                counts.save_blank(out);
            }
            Sketch::TopK(top) => {
                out.number(TOP_K);
                top.save_blank(out);
            }
            Sketch::TDigest(_) => panic!("a t-digest is copied whole"),
        }
    }

    /// Deserializes what [`Sketch::save_blank`] wrote.
    ///
    /// # Errors
    /// If it is invalid, or would allocate more than `bytes_max`.
    pub fn load_blank<R: ReadParts>(input: &mut R, bytes_max: usize) -> Result<Sketch, R::Error> {
        let budget = &mut Budget(bytes_max);
        Ok(match input.number()? {
            BLOOM => Bloom::load_as(Bloom::VERSION, input, Some(budget))?.into(),
            VALKEY_BLOOM => Bloom::load_from_valkey_as(input, Some(budget))?.into(),
            CUCKOO => Cuckoo::load_as(Cuckoo::VERSION, input, Some(budget))?.into(),
            COUNT_MIN => CountMin::load_blank(input, budget)?.into(),
            TOP_K => TopK::load_blank(input, budget)?.into(),
            _ => return Err(InvalidParts("an unknown kind of sketch").into()),
        })
    }

    /// The size of the bits, fingerprints, counters or buckets. A t-digest has none.
    pub fn data_bytes(&self) -> usize {
        match self {
            Sketch::Bloom(bloom) => bloom.data_bytes(),
            Sketch::Cuckoo(cuckoo) => cuckoo.data_bytes(),
            Sketch::CountMin(counts) => size_of_val(counts.counters()),
            Sketch::TopK(top) => top.bucket_bytes(),
            Sketch::TDigest(_) => 0,
        }
    }

    /// Some data from offset `at`, which is 0 or the end of an earlier result. It has `len` bytes at
    /// most, rounded up to whole counters, and is empty only at the end.
    pub fn read_data(&self, at: usize, len: usize) -> Vec<u8> {
        let len = len.max(1);
        match self {
            Sketch::Bloom(bloom) => bloom.chunk(at as u64 + 1, len).unwrap_or_default().0,
            Sketch::Cuckoo(cuckoo) => cuckoo.chunk(at as u64 + 1, len).unwrap_or_default().0,
            Sketch::CountMin(counts) => read_cells(counts.counters(), at, len, u32::to_le_bytes),
            Sketch::TopK(top) => top.read_buckets(at, len),
            Sketch::TDigest(_) => Vec::new(),
        }
    }

    /// Stores a result of [`Sketch::read_data`]. Returns `false` without writing if it does not fit.
    pub fn write_data(&mut self, at: usize, bytes: &[u8]) -> bool {
        // The positions of `LOADCHUNK` are one-based, and follow their chunk.
        let Some(end) = (at as u64).checked_add(bytes.len() as u64 + 1) else { return false };
        match self {
            Sketch::Bloom(bloom) => bloom.load_chunk(end, bytes).is_ok(),
            Sketch::Cuckoo(cuckoo) => cuckoo.load_chunk(end, bytes),
            Sketch::CountMin(counts) => {
                write_cells(counts.counters_mut(), at, bytes, u32::from_le_bytes)
            }
            Sketch::TopK(top) => top.write_buckets(at, bytes),
            Sketch::TDigest(_) => false,
        }
    }
}

/// [`Sketch::read_data`] for cells of `N` bytes.
pub(crate) fn read_cells<T: Copy, const N: usize>(
    cells: &[T],
    at: usize,
    len: usize,
    encode: impl Fn(T) -> [u8; N],
) -> Vec<u8> {
    cells.iter().skip(at / N).take(len.div_ceil(N)).flat_map(|cell| encode(*cell)).collect()
}

/// [`Sketch::write_data`] for cells of `N` bytes.
pub(crate) fn write_cells<T, const N: usize>(
    cells: &mut [T],
    at: usize,
    bytes: &[u8],
    decode: impl Fn([u8; N]) -> T,
) -> bool {
    let (new, rest) = bytes.as_chunks::<N>();
    let old = cells.get_mut(at / N..).and_then(|cells| cells.get_mut(..new.len()));
    let Some(old) = old.filter(|_| at.is_multiple_of(N) && rest.is_empty()) else { return false };
    old.iter_mut().zip(new).for_each(|(old, new)| *old = decode(*new));
    true
}
