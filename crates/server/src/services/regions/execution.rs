//! The parts of the region state that need the node.

pub(crate) mod positions;
mod role;
