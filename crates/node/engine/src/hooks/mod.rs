//! What the tier and the regions must do on the path of a command. The rest of each is a subsystem.

pub(crate) mod active;
pub(crate) mod region_role;
pub mod tier;
