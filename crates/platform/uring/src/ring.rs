//! Integrates a ring with the runtime: submitting requests and reaping completions.
//!
//! The first request of a round wakes the submitter task. It runs after all ready tasks, so it
//! batches their requests too.

use std::cell::RefCell;
use std::io;
use std::net::TcpStream;
use std::os::fd::RawFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::queues::Queues;
use crate::socket::Socket;

thread_local! {
    static THREAD_RING: RefCell<Weak<RefCell<Queues>>> = const { RefCell::new(Weak::new()) };
}

/// The ring of a thread.
#[derive(Clone)]
pub struct Ring(Rc<RefCell<Queues>>);

impl Ring {
    /// Creates a ring and spawns its submitter on this thread's local runtime.
    ///
    /// # Errors
    /// If the kernel is older than 6.0, or does not allow it.
    #[allow(unsafe_code)]
    pub fn start() -> io::Result<Ring> {
        let queues = Queues::new()?;
        // SAFETY: the queues own the descriptor, and the submitter drops them after this
        // registration.
        let descriptor =
            unsafe { AsyncFd::register_with_interest(queues.descriptor(), Interest::READABLE)? };
        let queues = Rc::new(RefCell::new(queues));
        THREAD_RING.set(Rc::downgrade(&queues));
        tokio::task::spawn_local(Submitter { descriptor, queues: queues.clone() }.run());
        Ok(Ring(queues))
    }

    /// Moves a non-blocking socket onto the ring.
    pub fn adopt(&self, stream: TcpStream) -> Socket {
        Socket::new(self.0.clone(), stream)
    }
}

/// Processes the completions of this thread's ring, if it has one.
///
/// Call when the runtime unparks. The kernel interrupts the sleep to receive, but `epoll` would
/// report the completion only on its next call.
pub fn reap() {
    if let Ok(Some(queues)) = THREAD_RING.try_with(|queues| queues.borrow().upgrade()) {
        queues.borrow_mut().reap();
    }
}

/// Reaps as soon as `epoll` reports the ring. Reaping in a task would make clients wait for two
/// turns of any busy task.
struct Reaper(Waker);

impl Wake for Reaper {
    fn wake(self: Arc<Self>) {
        reap();
        self.0.wake_by_ref();
    }
}

struct Submitter {
    /// Dropped first, since the ring closes the descriptor.
    descriptor: AsyncFd<RawFd>,
    queues: Rc<RefCell<Queues>>,
}

impl Submitter {
    async fn run(self) {
        let task_waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let reaper = Waker::from(Arc::new(Reaper(task_waker.clone())));
        let event_loop = std::future::poll_fn(|_| {
            // Clear readiness before checking the queue, to avoid a lost wakeup.
            while let Poll::Ready(ready) =
                self.descriptor.poll_read_ready(&mut Context::from_waker(&reaper))
            {
                // The runtime is shutting down.
                let Ok(mut ready) = ready else { return Poll::Ready(()) };
                ready.clear_ready();
            }
            let mut queues = self.queues.borrow_mut();
            queues.submitter = None;
            if queues.has_work() {
                queues.submit();
            } else {
                queues.reap();
            }
            if queues.has_work() {
                task_waker.wake_by_ref();
            } else {
                queues.submitter = Some(task_waker.clone());
            }
            Poll::Pending
        });
        event_loop.await;
    }
}
