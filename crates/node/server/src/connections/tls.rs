//! The TLS port.
//!
//! Handshakes run on dedicated threads: each costs about a thousand commands, and a burst must not
//! stall established clients. A worker gets the connection after the handshake. If that fails or
//! times out, the connection is closed.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use slotward_clients::proxy::Endpoint;
use slotward_config::{Config, Settings};
use slotward_engine::Node;
use slotward_engine::state::tls::AcceptRuntime;
use slotward_engine::worker::Access;
use slotward_runtime::stream::AcceptedSocket;
use slotward_runtime::{clock, threads};
use slotward_system::{DescriptorReserve, set_keepalive};
use slotward_tls::{Handshakes, Session, is_tls_setting};
use socket2::SockRef;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::connections::gate::Gate;
use crate::connections::listen;

/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of handshake threads. Each takes a few of the reserved file descriptors.
const THREADS_MAX: usize = 12;

/// Applies changed TLS settings: reloads the files and rebinds the port.
///
/// # Errors
/// The offending setting and the reason. The previous configuration stays in effect.
pub(crate) fn on_settings(
    node: &Arc<Node>,
    before: &Config,
    after: &Config,
    changed: &[&str],
) -> Result<(), (String, String)> {
    let affects_tls = |name: &&&str| is_tls_setting(name) || **name == "bind";
    let Some(name) = changed.iter().find(affects_tls) else { return Ok(()) };
    let old = before.settings();
    let new = after.settings();
    let setting_error = |reason: String| ((*name).to_owned(), reason);
    node.network.security.tls.reload(new).map_err(|error| setting_error(error.to_string()))?;
    if old.tls_port == new.tls_port && old.bind == new.bind {
        return Ok(());
    }
    let take_loops = |node: &Node| {
        node.network
            .security
            .accept_runtime
            .lock()
            .as_mut()
            .map(|accept_runtime| std::mem::take(&mut accept_runtime.accept_loops))
    };
    let open = |settings: &Settings| match settings.tls_port {
        0 => Ok(()),
        port => listen::open_port(settings, port).and_then(|listeners| serve(node, listeners)),
    };
    // Close first: the new addresses may overlap the old ones.
    abort_accept_loops(&take_loops(node).unwrap_or_default());
    if let Err(error) = open(new) {
        tracing::warn!("{error:#}");
        if let Err(error) = open(old) {
            tracing::error!("cannot reopen the previous TLS port: {error:#}");
        }
        if let Err(error) = node.network.security.tls.reload(old) {
            tracing::error!("cannot reload the previous TLS files: {error}");
        }
        return Err(setting_error("Unable to listen on this port. Check server logs.".to_owned()));
    }
    Ok(())
}

/// Stops accept loops, and waits up to a second for them to release their port so that it can be
/// rebound.
pub(crate) fn abort_accept_loops(loops: &[AbortHandle]) {
    loops.iter().for_each(AbortHandle::abort);
    let started_at = clock::boot_now();
    while loops.iter().any(|task| !task.is_finished())
        && clock::boot_now().since(started_at).0 < 1000
    {
        std::thread::sleep(Duration::from_micros(100));
    }
}

/// Starts accept loops for these listeners, in addition to the existing ones.
///
/// # Errors
/// When a thread cannot be started.
pub(crate) fn serve(node: &Arc<Node>, listeners: Vec<TcpListener>) -> anyhow::Result<()> {
    listeners.into_iter().try_for_each(|listener| spawn_accept_loop(node, listener, None).map(drop))
}

/// Accepts connections for `tls-port`, or for a proxy port.
pub(super) fn spawn_accept_loop(
    node: &Arc<Node>,
    listener: TcpListener,
    endpoint: Option<Endpoint>,
) -> anyhow::Result<AbortHandle> {
    let mut accept_runtime = node.network.security.accept_runtime.lock();
    let accept_runtime = match &mut *accept_runtime {
        Some(accept_runtime) => accept_runtime,
        none => {
            let count = node.worker_count().clamp(1, threads::cores().min(THREADS_MAX));
            let start = |_| listen::start_thread(node, "handshakes");
            let handles = (0..count).map(start).collect::<anyhow::Result<_>>()?;
            none.insert(AcceptRuntime { handles, accept_loops: Vec::new() })
        }
    };
    let handles = &accept_runtime.handles;
    let _guard = handles[0].enter();
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let task = handles[0].spawn(accept(node.clone(), listener, endpoint, handles.clone()));
    if endpoint.is_none() {
        accept_runtime.accept_loops.push(task.abort_handle());
    }
    Ok(task.abort_handle())
}

/// Accepts connections, and assigns their handshakes to the threads in turn.
async fn accept(
    node: Arc<Node>,
    listener: tokio::net::TcpListener,
    endpoint: Option<Endpoint>,
    threads: Vec<Handle>,
) {
    let mut handshakes = Handshakes::default();
    let mut gate = Gate::new(&node, endpoint, true);
    for thread in threads.iter().cycle() {
        handshakes.wait_for_capacity().await;
        let accepted = match listener.accept().await {
            Ok((stream, peer)) => stream.into_std().map(|stream| (stream, peer)),
            Err(error) => Err(error),
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                gate.recover(&listener, &error).await;
                continue;
            }
        };
        let has_headroom = DescriptorReserve::has_headroom(&stream);
        let Some((AcceptedSocket::Tcp(stream, peer), access)) =
            gate.admit(AcceptedSocket::Tcp(stream, peer), has_headroom).await
        else {
            continue;
        };
        // The listener's keepalive setting may be out of date.
        let seconds = node.live.load().settings.tcp_keepalive;
        if let Err(error) = set_keepalive(&SockRef::from(&stream), seconds) {
            tracing::debug!(%error, %peer, "connection closed before the TLS handshake");
            continue;
        }
        let node = node.clone();
        let handshake_task = thread.spawn(async move {
            let result = tokio::select! {
                result = handshake(&node, stream, peer) => result,
                () = replaced(&access) => return,
            };
            match result {
                Ok(accepted) => listen::dispatch(&node, accepted, access),
                Err(error) => node.network.security.failures.record(peer, &error),
            }
        });
        handshakes.add(handshake_task.abort_handle());
    }
}

/// Completes if the connection is a reserved one, and another takes its place.
async fn replaced(access: &Access) {
    match access {
        Access::Reserved(reservation) => reservation.replaced().await,
        Access::Direct | Access::Proxy(_) => std::future::pending().await,
    }
}

async fn handshake(
    node: &Node,
    stream: std::net::TcpStream,
    peer: SocketAddr,
) -> io::Result<AcceptedSocket> {
    let configs =
        node.network.security.tls.configs().ok_or_else(|| io::Error::other("TLS is off"))?;
    let stream = tokio::net::TcpStream::from_std(stream)?;
    let mut session = Session::server(configs.server.clone()).map_err(io::Error::other)?;
    timeout(HANDSHAKE_TIMEOUT, session.handshake(&stream)).await??;
    Ok(AcceptedSocket::Tls(stream.into_std()?, peer, Box::new(session)))
}
