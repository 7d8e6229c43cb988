//! The node's cluster support: the control plane, slot moves and fan-out queries.

pub mod control;
pub mod fan_out;
pub mod moves;
pub mod open_slots;
pub mod pubsub;
pub mod recall;
pub mod users;
