//! A background thread for expensive drops: flushed databases, huge values.

use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use slotward_config::CpuList;

use crate::threads::pin_to_cpus;

/// The idle time after which the thread empties its allocator caches.
const FLUSH_DELAY: Duration = Duration::from_millis(100);

/// A number of values, and the values.
type Job = (u64, Box<dyn Any + Send>);

/// Waits for a job. The thread never allocates, so blocks left in its caches would keep their pages
/// allocated indefinitely.
fn next_job(receiver: &mpsc::Receiver<Job>) -> Option<Job> {
    receiver.recv_timeout(FLUSH_DELAY).ok().or_else(|| {
        slotward_allocator::flush_thread_caches();
        receiver.recv().ok()
    })
}

/// A handle to the lazy-free thread.
#[derive(Debug, Clone)]
pub struct LazyFree {
    sender: mpsc::Sender<Job>,
    pending: Arc<AtomicU64>,
    freed: Arc<AtomicU64>,
}

impl LazyFree {
    /// Starts the thread, pinned to the given CPUs. It exits when the last handle is dropped.
    pub fn start(cpus: CpuList) -> std::io::Result<LazyFree> {
        let (sender, receiver) = mpsc::channel();
        let pending = Arc::new(AtomicU64::new(0));
        let freed = Arc::new(AtomicU64::new(0));
        let counts = (pending.clone(), freed.clone());
        std::thread::Builder::new().name("lazy-free".into()).stack_size(256 << 10).spawn(
            move || {
                pin_to_cpus(&cpus);
                while let Some((count, values)) = next_job(&receiver) {
                    drop(values);
                    counts.0.fetch_sub(count, Ordering::Relaxed);
                    counts.1.fetch_add(count, Ordering::Relaxed);
                }
            },
        )?;
        Ok(LazyFree { sender, pending, freed })
    }

    /// Drops `value` in the background.
    pub fn drop_later<T: Send + 'static>(&self, value: T) {
        self.send(1, Box::new(value));
    }

    /// Drops several values in the background.
    pub fn drop_all_later<T: Send + 'static>(&self, values: Vec<T>) {
        self.send(values.len() as u64, Box::new(values));
    }

    fn send(&self, count: u64, values: Box<dyn Any + Send>) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        // The thread outlives every handle, so the send cannot fail. If it did, the values would be
        // dropped here, which is only slower.
        if self.sender.send((count, values)).is_err() {
            self.pending.fetch_sub(count, Ordering::Relaxed);
        }
    }

    /// Number of values waiting to be dropped.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Resets the count of dropped values.
    pub fn reset(&self) {
        self.freed.store(0, Ordering::Relaxed);
    }

    /// Number of values dropped.
    pub fn freed(&self) -> u64 {
        self.freed.load(Ordering::Relaxed)
    }
}
