//! What a member needs from its machine, besides tokio's clock and tasks. In tests, the simulation
//! provides these instead.

#[cfg(not(test))]
pub(super) use real::*;

#[cfg(test)]
pub(super) use super::simulation::seams::*;

pub(super) mod real {
    use std::io;
    use std::thread::JoinHandle;

    pub(in crate::raft) use slotward_tasks::Ticker;
    pub(in crate::raft) use tonic::transport::Channel as Link;

    use crate::raft::log_writer::Writer;
    pub(in crate::raft) use crate::raft::network::open_channel as open_link;

    /// Runs a write that blocks.
    pub(in crate::raft) async fn write_file(
        write: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        slotward_tasks::spawn_blocking(write).await.map_err(io::Error::other)?
    }

    /// Starts the log's writer. Returns its thread, if it has one.
    pub(in crate::raft) fn start_writer(writer: Writer) -> io::Result<Option<JoinHandle<()>>> {
        std::thread::Builder::new().name("sentinel-log".into()).spawn(|| writer.run()).map(Some)
    }
}
