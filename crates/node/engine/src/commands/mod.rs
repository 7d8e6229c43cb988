//! The command table, the context of a node command's handler, and the engine's own commands.

pub mod call;
pub mod command_table;
mod eval;
pub mod info_value;
mod multi;
pub(crate) mod renamed;
pub mod rows;
