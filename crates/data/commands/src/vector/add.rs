//! `VADD`.

use slotward_keyspace::{
    LINKS_DEFAULT, LINKS_MAX, LINKS_MIN, Projection, Quantization, Value, VectorSet, VectorShape,
};
use slotward_resp::Args;

use super::{EF_MAX, INVALID_VECTOR, dimension_mismatch, int_at_least, is_keyword, parse_vector};
use crate::call::Call;
use crate::error::CmdError;

/// Default `EF`: the number of neighbour candidates considered.
const EF_DEFAULT: u64 = 200;

struct AddRequest<'a> {
    /// Target dimension of `REDUCE`.
    reduce: Option<usize>,
    vector: Vec<f32>,
    element: &'a [u8],
    quantization: Quantization,
    ef: usize,
    links_max: Option<usize>,
    attributes: Option<&'a [u8]>,
}

impl<'a> AddRequest<'a> {
    fn parse(argv: Args<'a>) -> Result<AddRequest<'a>, CmdError> {
        let argc = argv.len();
        let (reduce, begin) = if is_keyword(argv, 2, "REDUCE") {
            let reduce = int_at_least(argv, 3, 1).and_then(|reduce| usize::try_from(reduce).ok());
            (Some(reduce.ok_or(INVALID_VECTOR)?), 4)
        } else {
            (None, 2)
        };
        let (vector, at) = parse_vector(argv, begin)?;
        let element = argv.get(at).ok_or(INVALID_VECTOR)?;
        let mut request = AddRequest {
            reduce,
            vector,
            element,
            quantization: Quantization::Int8,
            ef: EF_DEFAULT as usize,
            links_max: None,
            attributes: None,
        };
        let mut index = at + 1;
        while index < argc {
            let has_value = index + 1 < argc;
            let word = |word| is_keyword(argv, index, word);
            if word("CAS") {
                // Accepted and ignored: inserts never run in the background.
            } else if word("NOQUANT") {
                request.quantization = Quantization::None;
            } else if word("Q8") {
                request.quantization = Quantization::Int8;
            } else if word("BIN") {
                request.quantization = Quantization::Binary;
            } else if word("EF") && has_value {
                index += 1;
                let ef = int_at_least(argv, index, 1).filter(|ef| *ef <= EF_MAX);
                request.ef = ef.ok_or(CmdError::text("ERR invalid EF"))? as usize;
            } else if word("M") && has_value {
                index += 1;
                let links = int_at_least(argv, index, LINKS_MIN as u64).map(|links| links as usize);
                let links = links.filter(|links| *links <= LINKS_MAX);
                request.links_max = Some(links.ok_or(CmdError::text("ERR invalid M"))?);
            } else if word("SETATTR") && has_value {
                index += 1;
                request.attributes = argv.get(index);
            } else {
                return Err(CmdError::text("ERR invalid option after element"));
            }
            index += 1;
        }
        Ok(request)
    }

    /// Checks that the vector and options are compatible with the set.
    fn check(&self, set: &VectorSet) -> Result<(), CmdError> {
        let shape = set.shape();
        let input_dim = self.vector.len();
        if self.quantization != shape.quantization {
            return Err(CmdError::text("ERR asked quantization mismatch with existing vector set"));
        }
        if self.links_max.is_some_and(|links| links != shape.links_max) {
            return Err(CmdError::text("ERR asked M value mismatch with existing vector set"));
        }
        if self.reduce.is_some() && set.projection().is_none() && input_dim == shape.dim {
            return Err(CmdError::text(
                "ERR cannot add projection to existing set without projection",
            ));
        }
        // A set with a projection requires `REDUCE`.
        let stored_dim = self.reduce.unwrap_or(input_dim);
        let projection_matches = set.projection().is_some() == self.reduce.is_some();
        if !projection_matches || stored_dim != shape.dim || input_dim != set.input_dim() {
            return Err(dimension_mismatch(input_dim, shape.dim));
        }
        Ok(())
    }

    fn new_set(&self) -> Result<VectorSet, CmdError> {
        let projection = match self.reduce {
            None => None,
            Some(dim) => Some(Projection::new(self.vector.len(), dim).ok_or(INVALID_VECTOR)?),
        };
        let shape = VectorShape {
            dim: self.reduce.unwrap_or(self.vector.len()),
            quantization: self.quantization,
            links_max: self.links_max.unwrap_or(LINKS_DEFAULT),
        };
        Ok(VectorSet::new(shape, projection))
    }
}

pub(super) fn vadd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let request = AddRequest::parse(call.argv)?;
    let key = call.key(1);
    match call.db.vector_set(&key)? {
        Some(set) => request.check(set)?,
        None => {
            call.settings.memory_limit.check_items(
                request.reduce.unwrap_or(0) as u64,
                size_of_val(&*request.vector) as u64,
            )?;
            let set = request.new_set()?;
            call.db.insert(&key, Value::VectorSet(Box::new(set)), None);
        }
    }
    let set = call.db.vector_set_mut(&key)?.expect("the set exists");
    let is_new = set.insert(request.element, &request.vector, request.ef);
    if let Some(attributes) = request.attributes {
        let element = set.find(request.element).expect("the element was added");
        set.set_attributes(element, Some(attributes).filter(|text| !text.is_empty()));
    }
    call.effects.add_changes(1);
    call.reply.boolean(is_new);
    Ok(())
}
