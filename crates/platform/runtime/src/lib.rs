//! OS facilities: clocks, threads, memory, file descriptors. Independent of the node.

pub mod barrier;
pub mod clock;
pub mod congestion;
pub mod descriptors;
pub mod file_system;
pub mod lazy_free;
pub mod machine;
pub mod memory;
pub mod pressure;
pub mod random;
pub mod serial_time;
pub mod spare_buffers;
pub mod stream;
pub mod threads;
pub mod working_memory;
