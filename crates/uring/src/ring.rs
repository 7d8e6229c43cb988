//! A ring inside a runtime: who submits, and when completions are looked at.
//!
//! The first request of a round wakes the task that submits. It runs behind all tasks that are ready, so it finds
//! their requests as well.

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
    static OF_THREAD: RefCell<Weak<RefCell<Queues>>> = const { RefCell::new(Weak::new()) };
}

/// The ring of a thread.
#[derive(Clone)]
pub struct Ring(Rc<RefCell<Queues>>);

impl Ring {
    /// Makes a ring and the task that serves it, in the local runtime of this thread.
    ///
    /// # Errors
    /// If the kernel is older than 6.0, or does not allow it.
    #[allow(unsafe_code)]
    pub fn start() -> io::Result<Ring> {
        let queues = Queues::new()?;
        // SAFETY: the submitter keeps the queues, which own the descriptor, for longer than this.
        let descriptor =
            unsafe { AsyncFd::register_with_interest(queues.descriptor(), Interest::READABLE)? };
        let queues = Rc::new(RefCell::new(queues));
        OF_THREAD.set(Rc::downgrade(&queues));
        tokio::task::spawn_local(Submitter { descriptor, queues: queues.clone() }.run());
        Ok(Ring(queues))
    }

    /// Serves a socket that does not block from now on.
    pub fn adopt(&self, stream: TcpStream) -> Socket {
        Socket::new(self.0.clone(), stream)
    }
}

/// Wakes the tasks for which this thread's ring has something, if it has a ring.
///
/// Call it when the runtime has slept. The kernel interrupts that sleep to receive, and `epoll` would tell of the
/// result only when it is asked once more.
pub fn reap() {
    if let Ok(Some(queues)) = OF_THREAD.try_with(|queues| queues.borrow().upgrade()) {
        queues.borrow_mut().reap();
    }
}

/// Reaps as soon as `epoll` tells of the ring. If that waited for a task's turn, clients would wait for two turns of
/// whoever keeps the thread busy.
struct Reaper(Waker);

impl Wake for Reaper {
    fn wake(self: Arc<Self>) {
        reap();
        self.0.wake_by_ref();
    }
}

struct Submitter {
    /// Goes first: the ring closes what it names.
    descriptor: AsyncFd<RawFd>,
    queues: Rc<RefCell<Queues>>,
}

impl Submitter {
    async fn run(self) {
        let own = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let reaper = Waker::from(Arc::new(Reaper(own.clone())));
        let turns = std::future::poll_fn(|_| {
            // Readiness is forgotten before the queue is looked at, so nothing slips in between.
            while let Poll::Ready(ready) =
                self.descriptor.poll_read_ready(&mut Context::from_waker(&reaper))
            {
                // The runtime ends.
                let Ok(mut ready) = ready else { return Poll::Ready(()) };
                ready.clear_ready();
            }
            let mut queues = self.queues.borrow_mut();
            queues.submitter = None;
            match queues.has_work() {
                true => queues.submit(),
                false => queues.reap(),
            }
            match queues.has_work() {
                true => own.wake_by_ref(),
                false => queues.submitter = Some(own.clone()),
            }
            Poll::Pending
        });
        turns.await;
    }
}
