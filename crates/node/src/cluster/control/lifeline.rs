//! A node's lifeline to a sentinel: an idle call on a connection of its own.
//!
//! A firewall that rejects packets resets the node's stream and refuses probes, just as the kernel
//! does after a crash. It has nothing to reject on an idle connection, so a sentinel takes a node
//! for crashed only once this one has closed too.
//!
//! **Invariant:** a lifeline is closed only after the sentinel has accepted its successor.

use std::time::Duration;

use slotward_auth::Connector;
use slotward_proto::control::Welcome;
use slotward_proto::control::control_client::ControlClient;
use slotward_topology::Member;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};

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
            match timeout(OPEN_TIMEOUT, open(endpoint, connector, me)).await {
                Ok(Ok(call)) => {
                    // No message follows, so this returns early only if the connection breaks.
                    let _ended =
                        timeout(RENEWAL_INTERVAL, self.accepted.insert(call).message()).await;
                }
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    sleep(RENEWAL_INTERVAL).await
                }
                Ok(Err(_)) | Err(_) => {}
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
    let channel = endpoint.connect_with_connector_lazy(connector.clone());
    let request = slotward_proto::control::Member::from(me);
    let mut call = ControlClient::new(channel).lifeline(request).await?.into_inner();
    call.message().await?.ok_or_else(|| Status::aborted("the sentinel has no stream"))?;
    Ok(call)
}
