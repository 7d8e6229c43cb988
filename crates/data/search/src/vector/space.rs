//! Typed vector storage and distance computation.

use std::borrow::Cow;
use std::fmt::Debug;

use slotward_hnsw::{Neighbour, Target};
use slotward_types::{Defrag, prefetch};

use super::graph::Space;
use super::number::{Bf16, Half, Number};
use crate::definition::{Metric, NumberType, VectorOptions};
use crate::store::{IdRange, SparseRows, SparseVec};

/// A field's vectors, indexed by row.
pub(super) trait Vectors: Space + Debug + Send + Sync {
    fn insert(&mut self, row: u32, vector: &[u8]);
    fn remove(&mut self, row: u32);
    fn defragment(&mut self, rows: &IdRange, defrag: &mut Defrag);
    /// The row's vector, as it was inserted.
    fn row_bytes(&self, row: u32) -> Vec<u8>;
    /// Whether two rows differ only by rounding noise or, under the cosine metric, by scale.
    fn are_close(&self, a: u32, b: u32) -> bool;
    /// Creates a search target for a query vector.
    fn target<'v>(&'v self, vector: &[u8]) -> Box<dyn Target + 'v>;
    /// Encodes numbers in the element type.
    fn encode(&self, numbers: &[f64]) -> Vec<u8>;
    fn heap_bytes(&self) -> usize;
}

#[derive(Debug)]
struct TypedVectors<N> {
    metric: Metric,
    rows: SparseRows<N>,
    /// Each vector's norm, except under L2. Vectors are stored unnormalized so that changes
    /// can be detected.
    norms: SparseVec<f64>,
}

/// Creates the storage for a field's element type.
pub(super) fn vectors(options: &VectorOptions) -> Box<dyn Vectors> {
    match options.element_type {
        NumberType::Float32 => Box::new(TypedVectors::<f32>::new(options)),
        NumberType::Float64 => Box::new(TypedVectors::<f64>::new(options)),
        NumberType::Float16 => Box::new(TypedVectors::<Half>::new(options)),
        NumberType::BFloat16 => Box::new(TypedVectors::<Bf16>::new(options)),
        NumberType::Int8 => Box::new(TypedVectors::<i8>::new(options)),
        NumberType::UInt8 => Box::new(TypedVectors::<u8>::new(options)),
    }
}

impl<N: Number> TypedVectors<N> {
    fn new(options: &VectorOptions) -> TypedVectors<N> {
        let rows = SparseRows::new(options.dimensions);
        TypedVectors { metric: options.metric, rows, norms: SparseVec::default() }
    }

    #[inline]
    fn distance(&self, (a, a_norm): (&[N], f64), (b, b_norm): (&[N], f64)) -> f64 {
        match self.metric {
            Metric::L2 => N::square(a, b),
            // An overflow can give NaN, which `min` replaces.
            Metric::InnerProduct => (1.0 - N::dot(a, b)).min(f64::INFINITY),
            Metric::Cosine => {
                let norms = a_norm * b_norm;
                // A vector whose norm is zero or overflows is treated as orthogonal to all others.
                if norms > 0.0 && norms < f64::INFINITY { 1.0 - N::dot(a, b) / norms } else { 1.0 }
            }
        }
    }

    /// The distance by which the graph is linked.
    ///
    /// By inner product, a few long vectors are nearest to all others and run out of links. The
    /// Euclidean distance after the Möbius transformation `x / |x|²` avoids that (Zhou et al.,
    /// 2019), and gives the same order for unit vectors.
    #[inline]
    fn link_distance(&self, a: (&[N], f64), b: (&[N], f64)) -> f64 {
        match self.metric {
            Metric::InnerProduct => (N::square(a.0, b.0) / (a.1 * b.1).powi(2)).min(f64::INFINITY),
            Metric::L2 | Metric::Cosine => self.distance(a, b),
        }
    }

    #[inline]
    fn at(&self, row: u32) -> (&[N], f64) {
        (self.rows.row(row), self.norms[row])
    }
}

fn norm<N: Number>(vector: &[N]) -> f64 {
    N::dot(vector, vector).sqrt()
}

impl<N: Number> Space for TypedVectors<N> {
    fn row_distance(&self, a: u32, b: u32) -> f64 {
        self.link_distance(self.at(a), self.at(b))
    }

    fn target_at(&self, row: u32) -> Box<dyn Target + '_> {
        let (numbers, norm) = self.at(row);
        Box::new(QueryVector::<N, true> { storage: self, numbers: numbers.into(), norm })
    }
}

/// A query vector or, with `IS_ROW`, a stored row that is being linked.
struct QueryVector<'v, N: Number, const IS_ROW: bool> {
    storage: &'v TypedVectors<N>,
    numbers: Cow<'v, [N]>,
    norm: f64,
}

impl<N: Number, const IS_ROW: bool> Target for QueryVector<'_, N, IS_ROW> {
    #[inline]
    fn distance(&self, row: u32) -> f64 {
        let a = (&*self.numbers, self.norm);
        let b = self.storage.at(row);
        if IS_ROW { self.storage.link_distance(a, b) } else { self.storage.distance(a, b) }
    }

    fn distances(&self, rows: &[u32], out: &mut Vec<Neighbour>) {
        const LINE_BYTES: usize = 64;
        const LINES: usize = 8;
        // Prefetch the start of every row first, so that the cache misses overlap.
        for row in rows {
            let lines = self.storage.rows.row(*row).iter().step_by(LINE_BYTES / size_of::<N>());
            lines.take(LINES).for_each(|number| prefetch((&raw const *number).cast()));
        }
        out.clear();
        out.extend(rows.iter().map(|&row| Neighbour { distance: self.distance(row), node: row }));
    }
}

impl<N: Number> Vectors for TypedVectors<N> {
    fn insert(&mut self, row: u32, vector: &[u8]) {
        let numbers = N::read(vector);
        if self.metric != Metric::L2 {
            self.norms[row] = norm(&numbers);
        }
        self.rows.insert(row, &numbers);
    }

    fn remove(&mut self, row: u32) {
        self.rows.remove(row);
        self.norms.take(row);
    }

    fn defragment(&mut self, rows: &IdRange, defrag: &mut Defrag) {
        self.rows.defragment(rows, defrag);
    }

    fn are_close(&self, a: u32, b: u32) -> bool {
        if self.metric == Metric::Cosine {
            return self.row_distance(a, b) < 1e-6;
        }
        let a = self.rows.row(a);
        let b = self.rows.row(b);
        N::square(a, b) < 1e-10 * N::dot(a, a)
    }

    fn row_bytes(&self, row: u32) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(size_of_val(self.rows.row(row)));
        self.rows.row(row).iter().for_each(|number| number.write(&mut bytes));
        bytes
    }

    fn target<'v>(&'v self, vector: &[u8]) -> Box<dyn Target + 'v> {
        let numbers = N::read(vector);
        let norm = norm(&numbers);
        Box::new(QueryVector::<N, false> { storage: self, numbers: numbers.into(), norm })
    }

    fn encode(&self, numbers: &[f64]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(size_of_val(numbers));
        numbers.iter().for_each(|number| N::from_f64(*number).write(&mut bytes));
        bytes
    }

    fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes() + self.norms.heap_bytes()
    }
}
