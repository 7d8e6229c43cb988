//! Index statistics for `FT.INFO`, per node or summed over all masters.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::NodeCall;
use slotward_indexer::SearchIndex;
use slotward_search::{Failures, Sizes};

use super::completeness::catch_up;
use super::fan_out::{IndexRequest, PartialResult};

/// The size fields of `FT.INFO`, in reply order.
pub(super) const SIZES: [&str; 10] = [
    "inverted_sz_mb",
    "vector_index_sz_mb",
    "offset_vectors_sz_mb",
    "doc_table_size_mb",
    "sortable_values_size_mb",
    "key_table_size_mb",
    "tag_overhead_sz_mb",
    "text_overhead_sz_mb",
    "total_index_memory_sz_mb",
    "geoshapes_sz_mb",
];

/// Bytes for each of [`SIZES`].
fn bytes(sizes: &Sizes, key_bytes: usize) -> [usize; SIZES.len()] {
    let Sizes { postings, vectors, documents, texts, tags, terms, shapes, .. } = *sizes;
    // Term positions are counted as part of the posting lists.
    [
        postings,
        vectors,
        0,
        documents,
        texts,
        key_bytes,
        tags,
        terms,
        sizes.total() + key_bytes,
        shapes,
    ]
}

/// The statistics of an index.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct IndexStats {
    /// The reporting node's ID, in a cluster.
    node: String,
    pub(super) documents: u64,
    pub(super) terms: u64,
    pub(super) records: u64,
    pub(super) bytes: [usize; SIZES.len()],
    /// Progress of the initial scan, from 0 to 1.
    pub(super) share: f64,
    pub(super) indexing_micros: u64,
    pub(super) failures: IndexingFailures,
    /// Failures per field, in schema order.
    pub(super) field_failures: Vec<IndexingFailures>,
}

/// Documents that were not indexed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct IndexingFailures {
    pub(super) count: u64,
    /// The key and error of a recent failure.
    pub(super) last: Option<(Vec<u8>, String)>,
}

impl IndexingFailures {
    fn of(failures: &Failures) -> IndexingFailures {
        let last = failures.last.as_ref().map(|(key, error)| (key.to_vec(), error.to_string()));
        IndexingFailures { count: failures.count, last }
    }

    fn add(&mut self, other: IndexingFailures) {
        self.count += other.count;
        self.last = self.last.take().or(other.last);
    }
}

impl PartialResult for IndexStats {
    const KIND: &'static str = "index-info";
    const NEEDS_COMPLETE_INDEX: bool = false;

    async fn compute(
        call: &mut NodeCall<'_>,
        IndexRequest { index, .. }: IndexRequest<'_>,
    ) -> Result<IndexStats, CmdError> {
        catch_up(call, index).await;
        Ok(IndexStats::of(call.node, index))
    }
}

impl IndexStats {
    /// This node's statistics.
    pub(super) fn of(node: &Node, index: &SearchIndex) -> IndexStats {
        let me = node.cluster.slot_map.load().me();
        index.read(|content| {
            let inner = &content.index;
            let fields = 0..inner.definition().fields.len();
            IndexStats {
                node: me.map(|id| id.to_string()).unwrap_or_default(),
                documents: inner.len() as u64,
                terms: inner.term_count() as u64,
                records: inner.record_count(),
                bytes: bytes(&inner.sizes(), content.key_bytes()),
                share: node.search.scan_progress(index),
                indexing_micros: index.indexing_micros.load(Ordering::Relaxed),
                failures: IndexingFailures::of(inner.failures()),
                field_failures: fields
                    .map(|field| IndexingFailures::of(inner.field_failures(field)))
                    .collect(),
            }
        })
    }

    /// Sums the statistics of several nodes. A node that was queried twice because of a slot move
    /// counts once.
    pub(super) fn sum(mut all: Vec<IndexStats>) -> IndexStats {
        all.sort_by(|stats, other| stats.node.cmp(&other.node));
        all.dedup_by(|stats, other| stats.node == other.node);
        let unscanned: f64 = all.iter().map(|stats| 1.0 - stats.share).sum();
        let mut sum = IndexStats {
            share: 1.0 - unscanned / all.len().max(1) as f64,
            ..IndexStats::default()
        };
        for stats in all {
            sum.documents += stats.documents;
            sum.terms += stats.terms;
            sum.records += stats.records;
            sum.bytes = std::array::from_fn(|at| sum.bytes[at] + stats.bytes[at]);
            sum.indexing_micros += stats.indexing_micros;
            sum.failures.add(stats.failures);
            let fields = sum.field_failures.len().max(stats.field_failures.len());
            sum.field_failures.resize_with(fields, IndexingFailures::default);
            sum.field_failures
                .iter_mut()
                .zip(stats.field_failures)
                .for_each(|(all, failures)| all.add(failures));
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_counts_once() {
        let of = |node: &str, documents, share| IndexStats {
            node: node.to_owned(),
            documents,
            share,
            ..IndexStats::default()
        };
        let sum = IndexStats::sum(vec![of("a", 1, 1.0), of("b", 10, 0.5), of("a", 1, 1.0)]);
        assert_eq!((sum.documents, sum.share), (11, 0.75));
    }
}
