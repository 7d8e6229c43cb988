//! Starts background tasks, like tokio's functions of the same names.
//!
//! tokio compiles its task machinery anew for each type of future or closure, which makes large
//! crates slow to build. These functions box their argument, so that it is compiled once, here.
//! That costs an allocation per task and an indirect call per poll, so client connections use tokio
//! directly.
//!
//! [`Ticker`] and [`Timer`] wake the tasks that run while a process is idle.

mod timer;

use std::any::Any;
use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

pub use timer::{Ticker, Timer, sleep_until_tick, tick_after};

type LocalTask = Pin<Box<dyn Future<Output = ()>>>;
type SendTask = Pin<Box<dyn Future<Output = ()> + Send>>;
type AnyOutput = Box<dyn Any + Send>;

/// Runs a task on the current runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

/// Runs a task on the given runtime.
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(runtime, Box::pin(task))
}

/// Runs a task on this thread.
pub fn spawn_local(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    spawn_boxed_local(Box::pin(task))
}

/// Runs blocking work on the runtime's thread pool. The work starts at once, and continues if the
/// returned future is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let handle = spawn_boxed_blocking(Box::new(move || Box::new(work())));
    async move {
        let output = handle.await?;
        Ok(*output.downcast().expect("the work returned a `T`"))
    }
}

// Inlining these would compile tokio's code in the calling crate again.

#[inline(never)]
fn spawn_boxed(runtime: &Handle, task: SendTask) -> JoinHandle<()> {
    runtime.spawn(task)
}

#[inline(never)]
fn spawn_boxed_local(task: LocalTask) -> JoinHandle<()> {
    tokio::task::spawn_local(task)
}

#[inline(never)]
fn spawn_boxed_blocking(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| vec![1, 2]).await.unwrap(), [1, 2]);
        let panicked: Result<(), JoinError> = spawn_blocking(|| panic!("on purpose")).await;
        assert!(panicked.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_although_its_future_is_dropped() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
