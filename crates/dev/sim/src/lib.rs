//! Deterministic simulation of the control plane: the `failover` state machines under fault
//! injection, with invariant checkers.
//!
//! Provides virtual time, the network, disks, clocks and per-step checks. It has no protocol logic:
//! nodes and sentinels run the production code. It is never shipped.
//!
//! **Invariant:** a run depends only on its seed, so a failure can be reproduced.

pub mod active;
#[cfg(test)]
mod behaviour;
mod check;
mod faults;
mod history;
pub mod moves;
mod random;
mod random_run;
pub mod regions;
mod register;
mod scale;
mod scenarios;
mod world;

pub use faults::Faults;
pub use random::Random;
pub use random_run::{Report, plan, simulate, simulate_seed};
pub use scale::{TABLE_HEADER, scale};
pub use scenarios::{SCENARIOS, Scenario};
pub use world::{Meter, Plan, Proc, RealClock, World};
