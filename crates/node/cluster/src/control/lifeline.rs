//! A node's lifeline to a sentinel: an idle call on a connection of its own.
//!
//! A firewall that rejects packets resets the node's stream and refuses probes, just as the kernel
//! does after a crash. It has nothing to reject on an idle connection, so a sentinel takes a node
//! for crashed only once this one has closed too. A proxy can close it for a live node, so the call
//! carries evidence that there is none ([`Dialled`]).
//!
//! **Invariant:** a lifeline is closed only after the sentinel has accepted its successor.

use std::future::{Ready, ready};
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use slotward_auth::Connector;
use slotward_net::Dialled;
use slotward_proto::control::Welcome;
use slotward_proto::control::control_client::ControlClient;
use slotward_topology::Member;
use tokio::time::{sleep, timeout};
use tonic::codegen::Service;
use tonic::transport::{Endpoint, Uri};
use tonic::{Request, Status, Streaming};

/// A NAT or firewall forgets an idle connection after minutes, and would then drop its close.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The last call that the sentinel has accepted.
#[derive(Default)]
pub(super) struct Lifeline {
    accepted: Option<Streaming<Welcome>>,
}

impl Lifeline {
    /// Renews the lifeline until the future is dropped. Call it while a stream is open.
    pub(super) async fn maintain(
        &mut self,
        endpoint: &Endpoint,
        connector: &Connector,
        me: Member,
    ) {
        loop {
            if let Ok(Ok(call)) = timeout(OPEN_TIMEOUT, open(endpoint, connector, me)).await {
                // No message follows, so this returns early only if the connection breaks.
                let _ended = timeout(RENEWAL_INTERVAL, self.accepted.insert(call).message()).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn open(
    endpoint: &Endpoint,
    connector: &Connector,
    me: Member,
) -> Result<Streaming<Welcome>, Status> {
    let connection = connector.clone().call(endpoint.uri().clone()).await?;
    let mut request = Request::new(slotward_proto::control::Member::from(me));
    if let Some(dialled) = Dialled::of(connection.inner().socket()) {
        let value = dialled.to_string().parse().expect("digits and a space are a valid header");
        request.metadata_mut().insert(Dialled::HEADER, value);
    }
    let channel = endpoint.connect_with_connector_lazy(Opened(Some(connection)));
    let mut call = ControlClient::new(channel).lifeline(request).await?.into_inner();
    call.message().await?.ok_or_else(|| Status::aborted("the sentinel has no stream"))?;
    Ok(call)
}

/// Gives a channel the one connection that the request describes.
struct Opened<Connection>(Option<Connection>);

impl<Connection> Service<Uri> for Opened<Connection> {
    type Response = Connection;
    type Error = io::Error;
    type Future = Ready<io::Result<Connection>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().ok_or_else(|| io::ErrorKind::NotConnected.into()))
    }
}
