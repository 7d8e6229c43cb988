//! Passes a snapshot's output to its connections, on the snapshot's thread.
//!
//! The slowest receiver sets the pace. But writers hand entries to a snapshot before they change them,
//! and must wait once it holds too many. To spare them that, the output then goes to disk. Without
//! room there, writers do wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_storage::snapshot::Pressure;
use slotward_storage::spool::Spool;
use tokio::sync::mpsc;

/// Poll interval while waiting for the slowest receiver.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The chunks on their way to receivers, which get each as a `T`.
pub struct Outbox<T> {
    receivers: Vec<mpsc::Sender<T>>,
    wrap: fn(Vec<u8>) -> T,
    spool: Spool,
    pressure: Arc<Pressure>,
}

impl<T: Clone> Outbox<T> {
    /// An outbox whose chunks go to all `receivers`, each as `wrap` makes it.
    pub fn new(
        node: &Arc<Node>,
        receivers: Vec<mpsc::Sender<T>>,
        wrap: fn(Vec<u8>) -> T,
    ) -> Outbox<T> {
        let pressure = node.persistence.pressure.clone();
        Outbox { receivers, wrap, spool: Spool::new(node), pressure }
    }

    /// The receivers that were still connected at the last chunk.
    pub fn receivers(&self) -> &[mpsc::Sender<T>] {
        &self.receivers
    }

    /// Adds a chunk. Blocks while neither the receivers nor the disk should take it.
    pub fn push(&mut self, chunk: Vec<u8>) -> io::Result<()> {
        loop {
            if self.send_spooled()? && self.has_room() {
                self.send(chunk);
                return Ok(());
            }
            if self.spool.disk_room_bytes() > chunk.len() as u64 {
                // The snapshot goes on as soon as a writer needs it to, so it is not stuck.
                self.pressure.record_progress();
                if self.pressure.is_urgent() {
                    self.spool.push(chunk);
                    return Ok(());
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Blocks until the receivers have all chunks.
    pub fn finish(&mut self) -> io::Result<()> {
        while !self.send_spooled()? {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Sends what the receivers take of the spool. Returns whether none of them waits for more of it.
    fn send_spooled(&mut self) -> io::Result<bool> {
        self.receivers.retain(|receiver| !receiver.is_closed());
        if self.receivers.is_empty() {
            return Ok(true);
        }
        self.spool.ensure_whole()?;
        while self.has_room()
            && let Some(chunk) = self.spool.pop()?
        {
            self.send(chunk);
        }
        Ok(self.spool.is_empty())
    }

    fn has_room(&self) -> bool {
        self.receivers.iter().all(|receiver| receiver.capacity() > 0)
    }

    fn send(&self, chunk: Vec<u8>) {
        let chunks = std::iter::repeat_n((self.wrap)(chunk), self.receivers.len());
        for (receiver, chunk) in self.receivers.iter().zip(chunks) {
            // This is the only sender and there is room, so only a closed channel refuses it.
            let _closed = receiver.try_send(chunk);
        }
    }
}
