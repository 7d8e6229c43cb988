//! `CLUSTER`, `MIGRATE`, and the commands that members send to each other.

pub mod cluster;
pub(crate) mod feed;
pub(crate) mod foreign_moves;
pub(crate) mod member_login;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod migrate;
pub(crate) mod recall;
pub(crate) mod recovery;
pub(crate) mod setslot;
pub(crate) mod slot_moves;
pub(crate) mod slot_stats;
