//! The node's cluster support: the control plane, slot moves and fan-out queries.

pub(crate) mod control;
pub(crate) mod fan_out;
pub(crate) mod moves;
pub(crate) mod open_slots;
pub(crate) mod pubsub;
pub(crate) mod users;
