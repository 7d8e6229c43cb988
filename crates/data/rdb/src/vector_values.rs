//! Values of the vector set type in an RDB stream.
//!
//! In Redis, they have the module type `vectorset`.
//!
//! ```text
//! dimensions  elements  M << 8 | quantization  flags (1 projected, 2 attributes)
//! [dimensions before the projection  its matrix]
//! element: name  [attributes]  vector  count of numbers that follow:
//!   id  1 << 24 | level  {links  max links  {id} worst distance << 32 | worst index} for each layer
//!   range << 32 | norm
//! ```
//!
//! Elements are written and read in index order, so the set round-trips exactly.

use slotward_keyspace::{
    Projection, Quantization, StoredVector, VectorSet, VectorSetLoader, VectorShape,
};
use slotward_types::{ReadParts, WriteParts};

use crate::error::RdbError;
use crate::modules;

const CORRUPT: RdbError = RdbError::Corrupt("invalid vector set");
/// The module type ID.
pub(crate) const TYPE_ID: u64 = modules::module_type_id(b"vectorset", 0);

const PROJECTED: u64 = 1;
const WITH_ATTRIBUTES: u64 = 2;
/// Node format version, stored above the level bits.
const NODE_VERSION: u64 = 1 << 24;
const LEVEL_MASK: u64 = NODE_VERSION - 1;

// --- writing

/// Writes the parts of a vector set.
pub(crate) fn write(out: &mut impl WriteParts, set: &VectorSet) {
    let shape = set.shape();
    out.number(shape.dim as u64);
    out.number(set.len() as u64);
    out.number((shape.links_max as u64) << 8 | quantization_code(shape.quantization));
    let with_attributes = set.attributes_count() > 0;
    let projected = if set.projection().is_some() { PROJECTED } else { 0 };
    out.number(projected | if with_attributes { WITH_ATTRIBUTES } else { 0 });
    if let Some(projection) = set.projection() {
        out.number(projection.input_dim() as u64);
        out.string(&projection.to_bytes());
    }
    // Assign IDs so that the highest equals the total number of inserts.
    let first_id = set.insert_count() - set.len() as u64 + 1;
    for element in 0..set.len() as u32 {
        out.string(set.name(element));
        if with_attributes {
            out.string(set.attributes(element).unwrap_or_default());
        }
        out.string(&set.code(element));
        write_node(out, set, element, first_id);
    }
}

fn write_node(out: &mut impl WriteParts, set: &VectorSet, element: u32, first_id: u64) {
    let shape = set.shape();
    let mut numbers = vec![first_id + u64::from(element), NODE_VERSION | set.level(element) as u64];
    for layer in 0..=set.level(element) {
        let links = set.links(element, layer);
        let max_links = if layer == 0 { 2 * shape.links_max } else { shape.links_max };
        numbers.extend([links.len() as u64, max_links as u64]);
        numbers.extend(links.iter().map(|link| first_id + u64::from(*link)));
        let distances = links.iter().map(|link| set.distance(element, *link));
        let worst = distances.enumerate().max_by(|a, b| a.1.total_cmp(&b.1));
        let (index, distance) = worst.unwrap_or((0, 0.0));
        numbers.push(u64::from(distance.to_bits()) << 32 | index as u64);
    }
    let range = set.code_range(element).unwrap_or(0.0);
    numbers.push(u64::from(range.to_bits()) << 32 | u64::from(set.norm(element).to_bits()));
    out.number(numbers.len() as u64);
    numbers.into_iter().for_each(|number| out.number(number));
}

const fn quantization_code(quantization: Quantization) -> u64 {
    match quantization {
        Quantization::None => 0,
        Quantization::Int8 => 1,
        Quantization::Binary => 2,
    }
}

// --- reading

/// Reads the parts of a vector set.
pub(crate) fn read<R: ReadParts<Error = RdbError>>(input: &mut R) -> Result<VectorSet, RdbError> {
    let dim = read_size(input)?;
    let count = input.number()?;
    let config = input.number()?;
    let quantization = match config & 0xff {
        0 => Quantization::None,
        1 => Quantization::Int8,
        2 => Quantization::Binary,
        _ => return Err(CORRUPT),
    };
    let links_max = usize::try_from(config >> 8).map_err(|_| CORRUPT)?;
    let shape = VectorShape { dim, quantization, links_max };
    let flags = input.number()?;
    let projection = if flags & PROJECTED != 0 {
        let input_dim = read_size(input)?;
        let matrix = input.string()?;
        Some(Projection::from_bytes(input_dim, dim, &matrix).ok_or(CORRUPT)?)
    } else {
        None
    };
    let mut loader = VectorSetLoader::new(shape, projection).map_err(|_| CORRUPT)?;
    for _ in 0..count {
        let element = read_element(input, &loader, flags & WITH_ATTRIBUTES != 0)?;
        loader.push(element).map_err(|_| CORRUPT)?;
    }
    loader.finish().map_err(|_| CORRUPT)
}

fn read_element<R: ReadParts<Error = RdbError>>(
    input: &mut R,
    loader: &VectorSetLoader,
    with_attributes: bool,
) -> Result<StoredVector, RdbError> {
    let name = input.string()?;
    let attributes = if with_attributes { Some(input.string()?) } else { None };
    let code = input.string()?;
    let mut remaining = input.number()?;
    // The actual count must match the declared count.
    let mut next = || {
        remaining = remaining.checked_sub(1).ok_or(CORRUPT)?;
        input.number()
    };
    let id = next()?;
    let level = usize::try_from(next()? & LEVEL_MASK).map_err(|_| CORRUPT)?;
    if level >= VectorSetLoader::layers_max() {
        return Err(CORRUPT);
    }
    let mut layers = Vec::new();
    for layer in 0..=level {
        let links = next()?;
        let _max_links = next()?;
        if links > loader.links_max(layer) as u64 {
            return Err(CORRUPT);
        }
        layers.push((0..links).map(|_| next()).collect::<Result<Vec<u64>, RdbError>>()?);
        let _worst = next()?;
    }
    let packed = next()?;
    let range = f32::from_bits((packed >> 32) as u32);
    let norm = f32::from_bits(packed as u32);
    if remaining != 0 {
        return Err(CORRUPT);
    }
    let attributes = attributes.filter(|text| !text.is_empty());
    Ok(StoredVector { id, name, attributes, code, range, norm, layers })
}

fn read_size<R: ReadParts<Error = RdbError>>(input: &mut R) -> Result<usize, RdbError> {
    usize::try_from(input.number()?).map_err(|_| CORRUPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_id_matches_redis() {
        assert_eq!(TYPE_ID, 0xbde7_2da2_bb1e_b400);
    }
}
