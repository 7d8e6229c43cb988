//! The sender's side of `SLOTWARD RECALL`, which stops a node that has lost its directory from
//! acting as a master. Such a node knows nobody, so its group must reach it, and within
//! [`STARTUP_WAIT`].

use std::io;
use std::time::Duration;

use slotward_resp::{ErrorCode, Value};
use slotward_tls::{Tls, Wire};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

use crate::RespClient;
use crate::refusals::{self, Link};

/// How long an empty server waits for a recall before it serves.
pub const STARTUP_WAIT: Duration = Duration::from_millis(250);
/// The delay after the host has answered, but the node has not.
const RETRY_DELAY: Duration = Duration::from_millis(40);
/// The delay after any other failure, such as a name that does not resolve.
const UNREACHABLE_DELAY: Duration = Duration::from_millis(150);
/// A host that is down drops the SYN, and the kernel repeats it only after a second.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// The interval on an open connection. A host that loses power does not close it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

/// The credentials of a recall.
#[derive(Clone, PartialEq, Eq)]
pub enum Proof {
    /// A user and its password, which may be empty.
    Login(Vec<u8>, Vec<u8>),
    /// A signature by the members' keys, which discloses no password to the receiver.
    Signature(Vec<u8>),
}

/// Recalls the server at this address for as long as one connection lasts, and returns when the next
/// attempt is due.
pub async fn recall(tls: Option<&Tls>, address: (&str, u16), proof: &Proof) {
    let attempt = |number: u32| async move {
        sleep(ATTEMPT_INTERVAL * number).await;
        RespClient::connect(tls, address, TIMEOUT, TIMEOUT).await
    };
    let connected = tokio::select! {
        first = attempt(0) => first,
        second = attempt(1) => second,
        third = attempt(2) => third,
    };
    let delay = match connected {
        Ok(client) => {
            let _closed = repeat(client, address, proof).await;
            RETRY_DELAY
        }
        Err(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => RETRY_DELAY,
            _ => UNREACHABLE_DELAY,
        },
    };
    sleep(delay).await;
}

/// Returns as soon as the connection closes, because the server may be back a moment later.
async fn repeat(
    mut client: RespClient<Wire>,
    address: (&str, u16),
    proof: &Proof,
) -> io::Result<()> {
    let request: Vec<&[u8]> = match proof {
        Proof::Login(user, password) => {
            if let Some(refusal) = client.log_in_if_password(user, password).await? {
                refusals::record(Link::Recall, address, &refusal);
                // The caller may have a new password by then.
                return client.wait_for_close().await.map(drop);
            }
            vec![b"SLOTWARD", b"RECALL"]
        }
        Proof::Signature(signature) => vec![b"SLOTWARD", b"SIGNED-RECALL", signature],
    };
    loop {
        let reply = client.request(&request).await?;
        match refusals::of_reply(&reply) {
            Some(refusal) => refusals::record(Link::Recall, address, refusal),
            None => refusals::clear(Link::Recall, address),
        }
        if matches!(&reply, Value::Error(text) if ErrorCode::of(text) == ErrorCode::Loading) {
            sleep(RETRY_DELAY).await;
        } else if client.wait_for_close().await? {
            return Ok(());
        }
    }
}

impl RespClient<Wire> {
    /// A node that has lost the cluster's users may have no password, and must be recalled too.
    async fn log_in_if_password(
        &mut self,
        user: &[u8],
        password: &[u8],
    ) -> io::Result<Option<String>> {
        if password.is_empty() { Ok(None) } else { self.log_in_if_required(user, password).await }
    }

    /// Whether the connection ends within [`REPEAT_INTERVAL`].
    async fn wait_for_close(&mut self) -> io::Result<bool> {
        match timeout(REPEAT_INTERVAL, self.stream.read(&mut [0])).await {
            Ok(read) => read.map(|_| true),
            Err(_) => Ok(false),
        }
    }
}
