//! OS facilities: clocks, threads, memory, file descriptors. Independent of the node.

pub(crate) mod barrier;
pub(crate) mod clock;
pub(crate) mod congestion;
pub(crate) mod descriptors;
pub(crate) mod lazy_free;
pub(crate) mod machine;
pub(crate) mod memory;
pub(crate) mod random;
pub(crate) mod serial_time;
pub(crate) mod stream;
pub(crate) mod threads;
pub(crate) mod working_memory;
