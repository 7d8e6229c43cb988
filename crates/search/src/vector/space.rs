//! Typed vector storage and distance computation.

use std::borrow::Cow;
use std::fmt::Debug;

use slotward_hnsw::{Neighbour, Rows, Target};
use slotward_types::prefetch;

use super::graph::Space;
use super::number::{Bf16, Half, Number};
use crate::definition::{Metric, NumberType, VectorOptions};
use crate::store::vec_bytes;

/// A field's vectors, indexed by row.
pub(super) trait Vectors: Space + Debug + Send + Sync {
    /// Overwrites an existing row or appends the next one.
    fn set(&mut self, row: u32, vector: &[u8]);
    /// Whether the row holds exactly this vector.
    fn row_equals(&self, row: u32, vector: &[u8]) -> bool;
    /// Creates a search target for a query vector.
    fn target<'v>(&'v self, vector: &[u8]) -> Box<dyn Target + 'v>;
    /// Encodes numbers in the element type.
    fn encode(&self, numbers: &[f64]) -> Vec<u8>;
    fn heap_bytes(&self) -> usize;
}

#[derive(Debug)]
struct TypedVectors<N> {
    metric: Metric,
    rows: Rows<N>,
    /// Each vector's norm, for the cosine metric. Vectors are stored unnormalized so that changes
    /// can be detected.
    norms: Vec<f64>,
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
        let rows = Rows::new(options.dimensions);
        TypedVectors { metric: options.metric, rows, norms: Vec::new() }
    }

    #[inline]
    fn distance(&self, (a, a_norm): (&[N], f64), (b, b_norm): (&[N], f64)) -> f64 {
        match self.metric {
            Metric::L2 => N::square(a, b),
            Metric::InnerProduct => 1.0 - N::dot(a, b),
            Metric::Cosine => {
                let norms = a_norm * b_norm;
                // A zero vector is treated as orthogonal to all others.
                if norms == 0.0 { 1.0 } else { 1.0 - N::dot(a, b) / norms }
            }
        }
    }

    #[inline]
    fn at(&self, row: u32) -> (&[N], f64) {
        (self.rows.row(row as usize), self.norms.get(row as usize).copied().unwrap_or_default())
    }
}

fn norm<N: Number>(vector: &[N]) -> f64 {
    N::dot(vector, vector).sqrt()
}

impl<N: Number> Space for TypedVectors<N> {
    fn row_distance(&self, a: u32, b: u32) -> f64 {
        self.distance(self.at(a), self.at(b))
    }

    fn target_at(&self, row: u32) -> Box<dyn Target + '_> {
        let (numbers, norm) = self.at(row);
        Box::new(QueryVector { storage: self, numbers: numbers.into(), norm })
    }
}

/// A query vector.
struct QueryVector<'v, N: Number> {
    storage: &'v TypedVectors<N>,
    numbers: Cow<'v, [N]>,
    norm: f64,
}

impl<N: Number> Target for QueryVector<'_, N> {
    #[inline]
    fn distance(&self, row: u32) -> f64 {
        self.storage.distance((&self.numbers, self.norm), self.storage.at(row))
    }

    fn distances(&self, rows: &[u32], out: &mut Vec<Neighbour>) {
        const LINE_BYTES: usize = 64;
        const LINES: usize = 8;
        // Prefetch the start of every row first, so that the cache misses overlap.
        for row in rows {
            let lines =
                self.storage.rows.row(*row as usize).iter().step_by(LINE_BYTES / size_of::<N>());
            lines.take(LINES).for_each(|number| prefetch((&raw const *number).cast()));
        }
        out.clear();
        out.extend(rows.iter().map(|&row| Neighbour { distance: self.distance(row), node: row }));
    }
}

impl<N: Number> Vectors for TypedVectors<N> {
    fn set(&mut self, row: u32, vector: &[u8]) {
        let numbers = N::read(vector);
        if self.metric == Metric::Cosine {
            self.norms.resize(self.norms.len().max(row as usize + 1), 0.0);
            self.norms[row as usize] = norm(&numbers);
        }
        if row as usize == self.rows.len() {
            self.rows.push(numbers);
        } else {
            self.rows.row_mut(row as usize).copy_from_slice(&numbers);
        }
    }

    fn row_equals(&self, row: u32, vector: &[u8]) -> bool {
        let mut bytes = Vec::with_capacity(vector.len());
        self.rows.row(row as usize).iter().for_each(|number| number.write(&mut bytes));
        bytes == vector
    }

    fn target<'v>(&'v self, vector: &[u8]) -> Box<dyn Target + 'v> {
        let numbers = N::read(vector);
        let norm = norm(&numbers);
        Box::new(QueryVector { storage: self, numbers: numbers.into(), norm })
    }

    fn encode(&self, numbers: &[f64]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(size_of_val(numbers));
        numbers.iter().for_each(|number| N::from_f64(*number).write(&mut bytes));
        bytes
    }

    fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes() + vec_bytes(&self.norms)
    }
}
