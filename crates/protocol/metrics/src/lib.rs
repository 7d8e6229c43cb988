//! Prometheus metrics: their definitions and the text exposition format.
//!
//! A node's metrics are derived from its `INFO` output and use the names established by
//! `redis_exporter`, so Redis dashboards and alerts work unchanged. Slotward-specific names start
//! with `slotward_`. Remote and in-process servers are handled alike. Sentinels fill an
//! [`Exposition`] directly. This crate uses no sockets, clock or settings.
//!
//! **Invariant:** a metric's samples are contiguous and follow its single `HELP` and `TYPE` header.

mod fields;
mod info;
mod labelled;
mod node;
mod percentile;
pub mod sentinel;
mod text;

pub use info::SECTION;
pub use node::{node, unreachable};
pub use percentile::percentile_between;
pub use text::{CONTENT_TYPE, Exposition, Kind, Metric};

/// Returns all declared metrics, sorted by name. Used to generate the documentation.
pub fn all() -> Vec<&'static Metric> {
    let fields = fields::FIELDS.iter().map(|field| &field.metric);
    let mut all: Vec<&Metric> = fields.chain(labelled::ALL).chain(sentinel::ALL).collect();
    all.sort_unstable_by_key(|metric| metric.name);
    all
}
