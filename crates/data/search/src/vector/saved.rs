//! The format in which snapshots keep HNSW graphs.
//!
//! A saved node is identified by the hash of its vector, not by a key. A graph therefore need not be of
//! the same moment as the keys, and can be read in chunks while it changes. A vector that it lacks is
//! linked as usual, and a node whose vector is gone is left out.
//!
//! A chunk consists of little-endian numbers, of 32 bits unless noted:
//!
//! | Part | Contents |
//! |---|---|
//! | Header | Format version, the graph's ID (64 bits), the chunk's number, and 1 if it is the last |
//! | Each node | Its row, its hash (64 bits) and its number of layers; for each, a count and that many rows |
//! | Trailer | The XXH3 of all earlier bytes (64 bits) |

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use super::graph::LEVEL_MAX;
use crate::definition::{HnswOptions, Metric, NumberType, VectorOptions};

const VERSION: u32 = 1;
const HEADER_WORDS: usize = 5;
const NODE_HEADER_WORDS: usize = 4;
/// No index has this many vectors.
const ROW_END: u32 = 1 << 31;

/// Identifies a field, and the options that its links depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GraphId(u64);

impl GraphId {
    pub(super) fn new(
        index: &[u8],
        field: &[u8],
        options: &VectorOptions,
        hnsw: &HnswOptions,
    ) -> GraphId {
        // These numbers are part of the format. A change would only make graphs be rebuilt once.
        let element_type = match options.element_type {
            NumberType::Float32 => 0,
            NumberType::Float64 => 1,
            NumberType::Float16 => 2,
            NumberType::BFloat16 => 3,
            NumberType::Int8 => 4,
            NumberType::UInt8 => 5,
        };
        let metric = match options.metric {
            Metric::L2 => 0,
            Metric::InnerProduct => 1,
            Metric::Cosine => 2,
        };
        let numbers = [
            element_type,
            metric,
            options.dimensions,
            hnsw.links,
            hnsw.ef_construction,
            index.len(),
        ];
        let mut bytes: Vec<u8> = numbers.iter().flat_map(|it| (*it as u64).to_le_bytes()).collect();
        bytes.extend(index.iter().chain(field));
        GraphId(xxh3_64(&bytes))
    }
}

fn split(number: u64) -> [u32; 2] {
    [number as u32, (number >> 32) as u32]
}

fn join(low: u32, high: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

/// The hash that identifies a vector, in every version and on every machine.
pub(super) fn vector_hash(vector: &[u8]) -> u64 {
    xxh3_64(vector)
}

/// Appends a node to a chunk's words.
pub(super) fn push_node<'l>(
    words: &mut Vec<u32>,
    row: u32,
    hash: u64,
    layers: impl ExactSizeIterator<Item = &'l [u32]>,
) {
    words.push(row);
    words.extend(split(hash));
    words.push(layers.len() as u32);
    for links in layers {
        words.push(links.len() as u32);
        words.extend(links);
    }
}

/// Encodes a chunk of nodes.
pub(super) fn encode_chunk(id: GraphId, number: usize, is_last: bool, nodes: &[u32]) -> Vec<u8> {
    let [low, high] = split(id.0);
    let header: [u32; HEADER_WORDS] = [VERSION, low, high, number as u32, is_last.into()];
    let mut bytes: Vec<u8> = header.iter().chain(nodes).flat_map(|it| it.to_le_bytes()).collect();
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

/// A node of a saved graph. Its rows are those of the process that saved it.
#[derive(Clone, Copy)]
pub(super) struct SavedNode<'g> {
    pub(super) row: u32,
    hash: u64,
    /// The top layer.
    pub(super) level: usize,
    /// Each layer's count and links.
    lists: &'g [u32],
}

impl<'g> SavedNode<'g> {
    /// Reads the node at the start of `words`. Returns `None` if it is malformed.
    fn read(words: &'g [u32]) -> Option<SavedNode<'g>> {
        let ([row, low, high, layers], rest) = words.split_first_chunk::<NODE_HEADER_WORDS>()?;
        let level = layers.checked_sub(1).filter(|level| *level <= LEVEL_MAX)? as usize;
        let mut len = 0;
        for _ in 0..*layers {
            len += 1 + *rest.get(len)? as usize;
        }
        Some(SavedNode { row: *row, hash: join(*low, *high), level, lists: rest.get(..len)? })
    }

    /// The number of its words.
    pub(super) fn len(&self) -> usize {
        NODE_HEADER_WORDS + self.lists.len()
    }

    /// The links of each layer, the lowest first.
    pub(super) fn layers(&self) -> impl Iterator<Item = &'g [u32]> {
        let mut rest = self.lists;
        std::iter::from_fn(move || {
            let (count, tail) = rest.split_first()?;
            let (links, tail) = tail.split_at(*count as usize);
            rest = tail;
            Some(links)
        })
    }
}

/// The place of a node in a saved graph.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    chunk: u32,
    word: u32,
}

/// One field's graph, as a snapshot had it.
#[derive(Debug, Default)]
pub(crate) struct SavedGraph {
    /// The nodes of each chunk, all well-formed.
    pub(super) chunks: Vec<Box<[u32]>>,
    by_hash: HashMap<u64, Position, FixedState>,
    is_complete: bool,
}

impl SavedGraph {
    /// The number of nodes.
    pub(super) fn len(&self) -> usize {
        self.by_hash.len()
    }

    /// The node of a vector.
    pub(super) fn find(&self, vector: &[u8]) -> Option<SavedNode<'_>> {
        let Position { chunk, word } = *self.by_hash.get(&vector_hash(vector))?;
        SavedNode::read(&self.chunks[chunk as usize][word as usize..])
    }

    /// Returns the node at a position, and advances to the next.
    pub(super) fn next(&self, position: &mut Position) -> Option<SavedNode<'_>> {
        loop {
            let words = self.chunks.get(position.chunk as usize)?;
            if let Some(node) = SavedNode::read(&words[position.word as usize..]) {
                position.word += node.len() as u32;
                return Some(node);
            }
            *position = Position { chunk: position.chunk + 1, word: 0 };
        }
    }

    /// Returns `None` if the nodes are malformed.
    fn push_chunk(&mut self, nodes: &[u32]) -> Option<()> {
        let chunk = u32::try_from(self.chunks.len()).ok()?;
        let mut at = 0;
        while at < nodes.len() {
            let node = SavedNode::read(&nodes[at..]).filter(|node| node.row < ROW_END)?;
            self.by_hash.insert(node.hash, Position { chunk, word: at.try_into().ok()? });
            at += node.len();
        }
        self.chunks.push(nodes.into());
        Some(())
    }

    fn heap_bytes(&self) -> usize {
        let words: usize = self.chunks.iter().map(|nodes| nodes.len()).sum();
        words * size_of::<u32>() + self.by_hash.allocation_size()
    }
}

/// The graphs of a snapshot that is being loaded.
#[derive(Debug, Default)]
pub struct SavedGraphs {
    graphs: BTreeMap<GraphId, Arc<SavedGraph>>,
    has_bad_chunk: bool,
}

impl SavedGraphs {
    /// Adds a chunk. One that is damaged, or has another version, leaves its graph incomplete.
    pub fn read(&mut self, chunk: &[u8]) {
        self.has_bad_chunk |= self.try_read(chunk).is_none();
    }

    fn try_read(&mut self, chunk: &[u8]) -> Option<()> {
        let (bytes, checksum) = chunk.split_last_chunk()?;
        let (words, []) = bytes.as_chunks() else { return None };
        let words: Vec<u32> = words.iter().map(|word| u32::from_le_bytes(*word)).collect();
        let ([VERSION, low, high, number, is_last], nodes) =
            words.split_first_chunk::<HEADER_WORDS>()?
        else {
            return None;
        };
        if xxh3_64(bytes) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let graph = Arc::get_mut(self.graphs.entry(GraphId(join(*low, *high))).or_default())?;
        if graph.is_complete || *number as usize != graph.chunks.len() {
            return None;
        }
        graph.push_chunk(nodes)?;
        graph.is_complete = *is_last == 1;
        Some(())
    }

    /// Whether any graph cannot be used.
    pub fn is_damaged(&self) -> bool {
        self.has_bad_chunk || self.graphs.values().any(|graph| !graph.is_complete)
    }

    /// The memory of all graphs.
    pub fn heap_bytes(&self) -> usize {
        self.graphs.values().map(|graph| graph.heap_bytes()).sum()
    }

    pub(super) fn get(&self, id: GraphId) -> Option<&Arc<SavedGraph>> {
        self.graphs.get(&id).filter(|graph| graph.is_complete)
    }
}
