//! Runs a local cluster, and inspects or changes any cluster.
//!
//! Most modules are one subcommand of `slotward cluster`. [`ManagedCluster`] serves the Kubernetes
//! operator.
//!
//! It does not depend on `server` or `admin-data`, so the operator builds without them.
//!
//! **Invariants:** a running cluster is changed only through RESP commands. No state is kept: pid
//! files show what runs locally, and the nodes report the rest.

pub mod apply;
mod capacity;
pub mod change;
pub mod doctor;
mod encrypted;
pub mod form;
pub mod history;
pub mod layout;
mod managed;
pub mod ok_to_stop;
pub mod password;
mod placement;
pub mod process;
pub mod recover;
pub mod regions;
pub mod rekey;
pub mod status;
pub mod up;
pub mod verify;

use std::time::Duration;

pub use apply::{DesiredState, Outcome, Sharding};
pub use capacity::DoesNotFit;
pub use managed::{ManagedCluster, ShardSummary, Snapshot};

/// Timeout for one call to a local node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
