//! The parts of the region state that need the node.

mod chunks;
pub(crate) mod positions;
mod role;
