//! The on-disk copy of the node's last accepted topology.
//!
//! Used to detect sentinels with a stale topology, and to rebuild their group.
//!
//! ```text
//! slotward-cluster-<port>.bin   message Topology of control.proto, then its CRC-64 (little-endian)
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use slotward_encryption::key_store;
use slotward_topology::Topology;
use tokio::sync::watch;

/// Minimum interval between writes. Changes in between are coalesced.
const INTERVAL: Duration = Duration::from_millis(200);

/// The file's path for the node with this port.
pub(super) fn path(port: u16) -> PathBuf {
    Path::new(super::DIR).join(format!("slotward-cluster-{port}.bin"))
}

fn crc(bytes: &[u8]) -> [u8; 8] {
    slotward_rdb::crc64(0, bytes).to_le_bytes()
}

/// Loads the file. It is optional, so corruption is only logged.
pub(super) fn read(path: &Path) -> Option<Topology> {
    let bytes = key_store().read(path).ok().filter(|bytes| !bytes.is_empty())?;
    let intact = bytes.split_last_chunk().filter(|(body, sum)| crc(body) == **sum);
    let topology = intact.and_then(|(body, _)| slotward_proto::decode_topology(body).ok());
    if topology.is_none() {
        tracing::warn!("{} is damaged and is ignored", path.display());
    }
    topology
}

fn write(path: &Path, topology: &Topology) -> io::Result<()> {
    let mut bytes = slotward_proto::encode_topology(topology);
    bytes.extend(crc(&bytes));
    key_store().replace(path, &bytes)
}

/// Writes each new topology, and retries failed writes.
pub(super) async fn run_writer(path: PathBuf, mut topologies: watch::Receiver<Arc<Topology>>) {
    while topologies.changed().await.is_ok() {
        let path = path.clone();
        let topology = Arc::clone(&topologies.borrow_and_update());
        if let Ok(Err(error)) =
            slotward_tasks::spawn_blocking(move || write(&path, &topology)).await
        {
            tracing::debug!("cannot write the topology: {error}");
            topologies.mark_changed();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
