//! The test build's [`host`](crate::raft::host): simulated while a simulated sentinel has its turn,
//! and real otherwise.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;

use slotward_auth::Connector;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};

use super::disk::{Disk, Plant};
use super::network::Message;
use crate::raft::host::real;
use crate::raft::log_writer::{Completion, Writer, needs_sync};

/// What a simulated sentinel keeps when its process ends.
pub(super) struct Hardware {
    pub(super) disk: Mutex<Disk>,
    /// Messages that the network has not taken yet.
    pub(super) outbox: Mutex<Vec<Message>>,
}

impl Hardware {
    pub(super) fn new(plant: Plant) -> Arc<Hardware> {
        Arc::new(Hardware { disk: Mutex::new(Disk::new(plant)), outbox: Mutex::default() })
    }

    fn disk_latency(&self) -> Duration {
        self.disk.lock().unwrap().latency
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<Hardware>>> = const { RefCell::new(None) };
}

/// The sentinel whose turn it is.
pub(super) fn current() -> Option<Arc<Hardware>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

pub(super) fn set_current(hardware: Option<Arc<Hardware>>) {
    CURRENT.set(hardware);
}

pub(in crate::raft) enum Ticker {
    Real(real::Ticker),
    Simulated(Duration),
}

impl Ticker {
    pub(in crate::raft) fn new(period: Duration) -> Ticker {
        match current() {
            Some(_) => Ticker::Simulated(period),
            None => Ticker::Real(real::Ticker::new(period)),
        }
    }

    pub(in crate::raft) async fn tick(&mut self) {
        match self {
            Ticker::Real(ticker) => ticker.tick().await,
            Ticker::Simulated(period) => sleep(*period).await,
        }
    }
}

#[derive(Clone)]
pub(in crate::raft) enum Link {
    Real(real::Link),
    Simulated { address: String },
}

pub(in crate::raft) fn open_link(
    grpc: &str,
    connector: &Connector,
) -> Result<Link, tonic::transport::Error> {
    match current() {
        Some(_) => Ok(Link::Simulated { address: grpc.to_owned() }),
        None => real::open_link(grpc, connector).map(Link::Real),
    }
}

impl Service<http::Request<Body>> for Link {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            Link::Real(channel) => channel.poll_ready(context).map_err(Into::into),
            Link::Simulated { .. } => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let address = match self {
            Link::Real(channel) => {
                let response = channel.call(request);
                return Box::pin(async { Ok(response.await?) });
            }
            Link::Simulated { address } => address.clone(),
        };
        let (caller, response) = oneshot::channel();
        let message = Message::Request { address, request, caller };
        current().unwrap().outbox.lock().unwrap().push(message);
        Box::pin(async {
            match response.await {
                Ok(response) => response,
                // Nobody is told that a message was lost.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

pub(in crate::raft) async fn write_file(
    write: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let Some(hardware) = current() else { return real::write_file(write).await };
    sleep(hardware.disk_latency()).await;
    write()
}

pub(in crate::raft) fn start_writer(mut writer: Writer) -> io::Result<Option<JoinHandle<()>>> {
    let Some(hardware) = current() else { return real::start_writer(writer) };
    let plant = hardware.disk.lock().unwrap().plant;
    slotward_tasks::spawn(async move {
        while let Some(first) = writer.queue.recv().await {
            let jobs = writer.begin_batch(first);
            let skips_sync = plant == Plant::AcknowledgeBeforeFsync
                && !jobs.iter().any(|job| matches!(job.done, Completion::Durable(_)));
            if needs_sync(&jobs) {
                sleep(hardware.disk_latency()).await;
            }
            let result = writer.write(&jobs, needs_sync(&jobs) && !skips_sync);
            writer.end_batch(jobs, result);
        }
    });
    Ok(None)
}
