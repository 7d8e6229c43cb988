//! The epochs that this sentinel has revoked, persisted before it votes (protocol rule 1: otherwise
//! it could acknowledge a master that it helped to depose).
//!
//! ```text
//! revocations  sealed "SWRV": postcard(map of shard to epoch)
//! ```

use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};

use slotward_failover::{MasterOffsets, PersistId, Revocations as Map, SentinelEvent};

use super::{Control, master_offsets};
use crate::disk;
use crate::report::Failure;

const FILE: &str = "revocations";
const MAGIC: [u8; 4] = *b"SWRV";

/// The file of revocations cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the revocations file: {0}")]
pub struct RevocationsError(#[from] io::Error);

/// A write request.
enum Job {
    Revoked(PersistId, Map),
    Offsets(MasterOffsets),
}

/// Writes revocations and master offsets on a dedicated thread.
pub(crate) struct Revocations {
    initial: Map,
    offsets: MasterOffsets,
    jobs: Sender<Job>,
}

impl Revocations {
    /// Loads the revocations and starts the writer thread, which notifies `control` when a write is
    /// durable. A failed write stops the thread, and with it all voting.
    pub(crate) fn open(
        dir: &Path,
        control: Control,
        failure: Failure,
    ) -> Result<Revocations, RevocationsError> {
        let initial = match disk::read(dir, FILE)? {
            Some(bytes) => decode(&bytes)?,
            None => Map::new(),
        };
        let offsets = master_offsets::read(dir);
        let (jobs, queue) = channel();
        let dir = dir.to_owned();
        std::thread::Builder::new()
            .name("sentinel-disk".into())
            .spawn(move || run_writer(&dir, &queue, &control, &failure))?;
        Ok(Revocations { initial, offsets, jobs })
    }

    /// The revocations loaded at startup.
    pub(crate) fn initial(&self) -> Map {
        self.initial.clone()
    }

    /// The master offsets loaded at startup.
    pub(crate) fn initial_offsets(&self) -> MasterOffsets {
        self.offsets.clone()
    }

    /// Persists the revocations, then notifies the control task.
    pub(crate) fn write(&self, id: PersistId, revoked: Map) {
        // Fails only if the thread stopped after a write error, which it has reported.
        let _ = self.jobs.send(Job::Revoked(id, revoked));
    }

    /// Stores the master offsets.
    pub(crate) fn write_offsets(&self, offsets: MasterOffsets) {
        let _ = self.jobs.send(Job::Offsets(offsets));
    }
}

fn run_writer(dir: &Path, queue: &Receiver<Job>, control: &Control, failure: &Failure) {
    while let Ok(job) = queue.recv() {
        let (id, revoked) = match job {
            Job::Revoked(id, revoked) => (id, revoked),
            Job::Offsets(offsets) => {
                if let Err(error) = master_offsets::write(dir, &offsets) {
                    tracing::debug!("cannot write the masters' offsets: {error}");
                }
                continue;
            }
        };
        let written = encode(&revoked).and_then(|bytes| disk::replace(dir, FILE, &bytes));
        if let Err(error) = written {
            let dir = dir.display();
            failure.report(format!("cannot write revoked epochs to {dir}: {error}"));
            return;
        }
        let persisted = super::Message::Event(SentinelEvent::Persisted(id));
        if control.inbox.blocking_send(persisted).is_err() {
            return;
        }
    }
}

fn encode(revoked: &Map) -> io::Result<Vec<u8>> {
    let body = postcard::to_vec(revoked).map_err(io::Error::other)?;
    Ok(disk::seal(MAGIC, &body))
}

fn decode(bytes: &[u8]) -> io::Result<Map> {
    let body = disk::unseal(MAGIC, bytes)?;
    postcard::from_bytes(body).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_topology::ShardId;
    use slotward_types::Epoch;

    #[test]
    fn revocations_round_trip_and_corruption_is_detected() {
        let revoked = Map::from([(ShardId(1), Epoch(7)), (ShardId(9), Epoch(2))]);
        let bytes = encode(&revoked).unwrap();
        assert_eq!(decode(&bytes).unwrap(), revoked);
        for byte in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[byte] ^= 4;
            assert!(decode(&damaged).is_err(), "byte {byte}");
        }
        assert!(decode(&bytes[..bytes.len() - 1]).is_err(), "truncated");
    }
}
