//! What keeps the data within `maxmemory`: expiry, eviction and the delay of writers.

pub mod backpressure;
pub mod defrag;
pub mod eviction;
pub mod expiry;
pub(crate) mod memory_limits;
pub mod policy;
pub mod ttl_sample;
