//! One connection to a watched server or to another sentinel.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use slotward_client::RespClient;
use slotward_client::refusals::{self, Link};
use slotward_config::Config;
use slotward_redis_sentinel::{
    Address, CHANNEL, Destination, Event, LinkAddresses, LinkId, RequestKind,
};
use slotward_resp::Value;
use slotward_tls::{Tls, Wire};
use tokio::sync::mpsc::UnboundedReceiver;

use super::MonitoredGroups;
use crate::link;

/// The credentials for a connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Login {
    user: Vec<u8>,
    password: Vec<u8>,
}

impl Login {
    pub(super) fn of(config: &Config, to: &Destination) -> Login {
        let settings = config.settings();
        let lines = &settings.sentinel;
        let (user, password) = match to {
            Destination::Server { group, .. } => match lines.monitor(group) {
                Some(monitor) => (&monitor.user, &monitor.password),
                None => return Login::default(),
            },
            // Default to `requirepass`, for sentinels that share a password.
            Destination::Sentinel(_) if lines.password.is_empty() => {
                (&lines.user, &settings.requirepass)
            }
            Destination::Sentinel(_) => (&lines.user, &lines.password),
        };
        Login { user: user.clone(), password: password.clone() }
    }
}

/// Connects, then relays the monitor's requests and their replies until either side closes.
pub(super) async fn run(
    watched: &MonitoredGroups,
    id: LinkId,
    address: &Address,
    is_pubsub: bool,
    (tls, login): (Option<Arc<Tls>>, Login),
    mut requests: UnboundedReceiver<(RequestKind, Vec<String>)>,
) -> io::Result<()> {
    let mut link = link::connect(&address.host, address.port, tls.as_deref()).await?;
    let peer = (address.host.as_str(), address.port);
    let on_error = |error: &str| refusals::record(Link::Monitoring, peer, error);
    let greeted = handshake(&mut link, &login, is_pubsub).await;
    greeted.inspect_err(|error| on_error(&error.to_string()))?;
    refusals::clear_login(Link::Monitoring, peer);
    let socket = link.stream().socket();
    let ip = |end: SocketAddr| end.ip().to_canonical().to_string();
    let addresses =
        LinkAddresses { local: ip(socket.local_addr()?), remote: ip(socket.peer_addr()?) };
    if is_pubsub && let Value::Error(text) = link.request(&["SUBSCRIBE", CHANNEL]).await? {
        on_error(&text);
        return Err(io::Error::other(text));
    }
    watched.step(Event::Opened(id, addresses));
    let mut pending = VecDeque::new();
    loop {
        tokio::select! {
            request = requests.recv() => {
                let Some((kind, argv)) = request else { return Ok(()) };
                link.send(&argv).await?;
                pending.push_back(kind);
            }
            value = link.read() => {
                let value = value?;
                if let Value::Error(text) = &value {
                    on_error(text);
                }
                if is_pubsub {
                    if let [_, _, text] = value.as_array().unwrap_or_default()
                        && let Some(text) = text.as_str()
                    {
                        watched.step(Event::HelloReceived(id, text.to_owned()));
                    }
                } else {
                    let kind = pending.pop_front();
                    let kind = kind.ok_or_else(|| io::Error::other("unexpected reply"))?;
                    watched.step(Event::Replied(id, kind, value));
                }
            }
        }
    }
}

/// Authenticates. Success is judged by `PING`, since a server without a password rejects `AUTH` but
/// still serves commands.
async fn handshake(
    link: &mut RespClient<Wire>,
    Login { user, password }: &Login,
    is_pubsub: bool,
) -> io::Result<()> {
    let refusal = link.log_in(user, password).await?;
    let name = if is_pubsub { "sentinel-pubsub" } else { "sentinel-cmd" };
    link.request(&["CLIENT", "SETNAME", name]).await?;
    match link.request(&["PING"]).await? {
        Value::Error(text) if refusals::is_refusal(&text) => {
            Err(io::Error::other(refusal.unwrap_or(text)))
        }
        _ => Ok(()),
    }
}
