//! Options of `VECTOR` fields.

use crate::arguments::{Arguments, OUT_OF_BOUNDS};
use crate::error::{SearchError, text};

/// Maximum number of dimensions, as in Redis.
const DIMENSIONS_MAX: usize = 32_768;

/// Maximum `M`. Higher values bring no benefit, and each row reserves space for its links.
const LINKS_MAX: usize = 2_048;

/// Maximum `EF_CONSTRUCTION` and `EF_RUNTIME`.
const EF_MAX: usize = 65_536;

/// A graph algorithm added in Redis 8.2. Mapped to HNSW with the same degree and candidate counts.
const VAMANA: &str = "SVS-VAMANA";

/// Options of `VECTOR`.
#[derive(Debug, Clone, PartialEq)]
pub struct VectorOptions {
    /// The search algorithm.
    pub algorithm: VectorAlgorithm,
    /// The element type.
    pub element_type: NumberType,
    /// Number of elements per vector.
    pub dimensions: usize,
    /// The distance metric.
    pub metric: Metric,
}

/// A nearest-neighbour search algorithm.
#[derive(Debug, Clone, PartialEq)]
pub enum VectorAlgorithm {
    /// Brute-force search.
    Flat,
    /// Approximate search in an HNSW graph.
    Hnsw(HnswOptions),
}

/// HNSW parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct HnswOptions {
    /// `M`: links per row in each layer, doubled in layer 0.
    pub links: usize,
    /// `EF_CONSTRUCTION`: candidate list size during insertion.
    pub ef_construction: usize,
    /// `EF_RUNTIME`: candidate list size during search.
    pub ef_runtime: usize,
    /// `EPSILON`: relative margin by which a range search explores beyond its radius.
    pub epsilon: f64,
}

impl Default for HnswOptions {
    fn default() -> HnswOptions {
        HnswOptions { links: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 }
    }
}

/// A vector's element type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NumberType {
    /// `FLOAT32`
    Float32,
    /// `FLOAT64`
    Float64,
    /// `FLOAT16`
    Float16,
    /// `BFLOAT16`
    BFloat16,
    /// `INT8`
    Int8,
    /// `UINT8`
    UInt8,
}

impl NumberType {
    const ALL: [(&str, NumberType); 6] = [
        ("FLOAT32", NumberType::Float32),
        ("FLOAT64", NumberType::Float64),
        ("FLOAT16", NumberType::Float16),
        ("BFLOAT16", NumberType::BFloat16),
        ("INT8", NumberType::Int8),
        ("UINT8", NumberType::UInt8),
    ];

    /// Element size in bytes.
    pub const fn bytes(self) -> usize {
        match self {
            NumberType::Float64 => 8,
            NumberType::Float32 => 4,
            NumberType::Float16 | NumberType::BFloat16 => 2,
            NumberType::Int8 | NumberType::UInt8 => 1,
        }
    }

    /// Whether a vector of this type has neither NaN nor infinite elements.
    pub(crate) fn is_finite(self, vector: &[u8]) -> bool {
        // The exponent's bits, within the two high bytes.
        let exponent = match self {
            NumberType::Float64 => 0x7ff0,
            NumberType::Float32 | NumberType::BFloat16 => 0x7f80,
            NumberType::Float16 => 0x7c00,
            NumberType::Int8 | NumberType::UInt8 => return true,
        };
        let mut high = vector.chunks_exact(self.bytes()).filter_map(<[u8]>::last_chunk);
        high.all(|bytes| u16::from_le_bytes(*bytes) & exponent != exponent)
    }

    /// The type's name in `FT.CREATE`.
    pub fn name(self) -> &'static str {
        name_of(&Self::ALL, self)
    }
}

/// A distance metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// Squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine similarity.
    Cosine,
}

impl Metric {
    const ALL: [(&str, Metric); 3] =
        [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

    /// The metric's name in `FT.CREATE`.
    pub fn name(self) -> &'static str {
        name_of(&Self::ALL, self)
    }
}

fn name_of<T: Copy + PartialEq>(names: &[(&'static str, T)], wanted: T) -> &'static str {
    names.iter().find(|(_, value)| *value == wanted).expect("every value has a name").0
}

fn value_of<T: Copy>(names: &[(&str, T)], name: &[u8]) -> Option<T> {
    let found = names.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.map(|(_, value)| *value)
}

impl VectorOptions {
    /// Parses the arguments after `VECTOR`: an algorithm, a count, and name-value pairs.
    pub(super) fn parse(arguments: &mut Arguments<'_>) -> Result<VectorOptions, SearchError> {
        let name = arguments.value("vector similarity algorithm")?;
        let matches_name = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
        let algorithm = ["FLAT", "HNSW", VAMANA].into_iter().find(matches_name);
        let algorithm = algorithm.ok_or_else(|| unknown("algorithm"))?;
        let count: usize = arguments.number("vector similarity number of parameters")?;
        if !count.is_multiple_of(2) {
            return Err(SearchError::new(format!(
                "Bad number of arguments for vector similarity index: got {count} but expected even \
                 number as algorithm parameters (should be submitted as named arguments)"
            )));
        }
        let mut params = Parameters { algorithm, ..Parameters::default() };
        for pair in 0..count / 2 {
            let Some(name) = arguments.next() else {
                let text = format!("Expected {count} parameters but got {}", pair * 2);
                return Err(SearchError::new(text));
            };
            params.parameter(name, arguments)?;
        }
        let missing = |what: &str| {
            SearchError::new(format!(
                "Missing mandatory parameter: cannot create {algorithm} index without specifying \
                 {what} argument"
            ))
        };
        Ok(VectorOptions {
            algorithm: match algorithm {
                "FLAT" => VectorAlgorithm::Flat,
                _ => VectorAlgorithm::Hnsw(params.graph),
            },
            element_type: params.element_type.ok_or_else(|| missing("TYPE"))?,
            dimensions: params.dimensions.ok_or_else(|| missing("DIM"))?,
            metric: params.metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        })
    }

    /// Vector size in bytes.
    pub fn bytes(&self) -> usize {
        self.dimensions * self.element_type.bytes()
    }
}

/// The parameters parsed so far.
#[derive(Default)]
struct Parameters {
    algorithm: &'static str,
    element_type: Option<NumberType>,
    dimensions: Option<usize>,
    metric: Option<Metric>,
    graph: HnswOptions,
}

impl Parameters {
    /// Parses the value of parameter `name`.
    fn parameter(&mut self, name: &[u8], arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let algorithm = self.algorithm;
        let hnsw = algorithm == "HNSW";
        let vamana = algorithm == VAMANA;
        let label = |what: &str| format!("vector similarity {algorithm} index {what}");
        let graph = &mut self.graph;
        match name.to_ascii_uppercase().as_slice() {
            b"TYPE" => {
                let label = label("type");
                let found = value_of(&NumberType::ALL, arguments.value(&label)?);
                self.element_type = Some(found.ok_or_else(|| unknown_for(&label))?);
            }
            b"DIM" => self.dimensions = Some(bounded(arguments, &label("dim"), DIMENSIONS_MAX)?),
            b"DISTANCE_METRIC" => {
                let label = label("metric");
                let found = value_of(&Metric::ALL, arguments.value(&label)?);
                self.metric = Some(found.ok_or_else(|| unknown_for(&label))?);
            }
            // Ignored: in Redis these two are only preallocation hints.
            b"INITIAL_CAP" => drop(arguments.number::<u64>(&label("initial cap"))?),
            b"BLOCK_SIZE" if algorithm == "FLAT" => {
                arguments.number::<u64>(&label("block size"))?;
            }
            b"M" if hnsw => graph.links = bounded(arguments, &label("m"), LINKS_MAX)?.max(2),
            b"EF_CONSTRUCTION" if hnsw => {
                graph.ef_construction = bounded(arguments, &label("efConstruction"), EF_MAX)?;
            }
            b"EF_RUNTIME" if hnsw => {
                graph.ef_runtime = bounded(arguments, &label("efRuntime"), EF_MAX)?;
            }
            // The lowest layer has twice as many links as the others.
            b"GRAPH_MAX_DEGREE" if vamana => {
                graph.links = (bounded(arguments, &label("degree"), 2 * LINKS_MAX)? / 2).max(2);
            }
            b"CONSTRUCTION_WINDOW_SIZE" if vamana => {
                graph.ef_construction = bounded(arguments, &label("window size"), EF_MAX)?;
            }
            b"SEARCH_WINDOW_SIZE" if vamana => {
                graph.ef_runtime = bounded(arguments, &label("window size"), EF_MAX)?;
            }
            // Ignored: vectors are stored uncompressed.
            b"COMPRESSION" if vamana => drop(arguments.value(&label("compression"))?),
            b"TRAINING_THRESHOLD" | b"REDUCE" if vamana => {
                arguments.number::<u64>(&label("compression"))?;
            }
            b"EPSILON" if hnsw || vamana => {
                let label = label("epsilon");
                graph.epsilon = arguments.number(&label)?;
                if !(graph.epsilon > 0.0 && graph.epsilon.is_finite()) {
                    return Err(SearchError::bad_arguments(&label, OUT_OF_BOUNDS));
                }
            }
            _ => {
                let label = format!("algorithm {algorithm}");
                return Err(SearchError::bad_arguments(&label, &text(name)));
            }
        }
        Ok(())
    }
}

/// A number from 1 to `max`.
fn bounded(arguments: &mut Arguments<'_>, label: &str, max: usize) -> Result<usize, SearchError> {
    let value: usize = arguments.number(label)?;
    if (1..=max).contains(&value) {
        Ok(value)
    } else {
        Err(SearchError::bad_arguments(label, OUT_OF_BOUNDS))
    }
}

fn unknown(what: &str) -> SearchError {
    unknown_for(&format!("vector similarity {what}"))
}

fn unknown_for(label: &str) -> SearchError {
    SearchError::bad_arguments(label, "Unknown argument")
}
