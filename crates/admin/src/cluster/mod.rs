//! `slotward cluster`: runs a local cluster, and inspects or changes any cluster.

pub(crate) mod apply;
pub(crate) mod capacity;
pub(crate) mod change;
pub(crate) mod doctor;
mod encrypted;
pub(crate) mod form;
pub(crate) mod history;
pub(crate) mod layout;
pub(crate) mod managed;
pub(crate) mod ok_to_stop;
pub(crate) mod password;
mod placement;
pub(crate) mod process;
pub(crate) mod recover;
pub(crate) mod regions;
pub(crate) mod rekey;
pub(crate) mod status;
pub(crate) mod up;
pub(crate) mod verify;

use std::time::Duration;

/// Timeout for one call to a local node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
