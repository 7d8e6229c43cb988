//! Opens and rebinds `proxy-port` and `proxy-read-port`.

use std::net::TcpListener;
use std::sync::Arc;

use slotward_clients::proxy::Endpoint;
use slotward_config::Settings;
use slotward_engine::Node;
use tokio::runtime::Handle;

use super::listen::{self, Listener};
use super::tls;

/// A proxy port of one address.
#[derive(Debug)]
pub(crate) struct ProxyListener {
    socket: TcpListener,
    endpoint: Endpoint,
    uses_tls: bool,
}

pub(super) fn open(settings: &Settings) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    let uses_tls = settings.tls_port != 0;
    for (port, endpoint) in
        [(settings.proxy_port, Endpoint::Primary), (settings.proxy_read_port, Endpoint::Reader)]
    {
        if port != 0 {
            let sockets = listen::open_port(settings, port)?.into_iter();
            listeners.extend(
                sockets.map(|socket| Listener::Proxy(ProxyListener { socket, endpoint, uses_tls })),
            );
        }
    }
    Ok(listeners)
}

pub(super) fn serve(
    node: &Arc<Node>,
    thread: &Handle,
    listener: ProxyListener,
) -> anyhow::Result<()> {
    let ProxyListener { socket, endpoint, uses_tls } = listener;
    let task = if uses_tls {
        tls::spawn_accept_loop(node, socket, Some(endpoint))?
    } else {
        thread
            .spawn(listen::accept_tcp(node.clone(), Arc::new(socket), Some(endpoint)))
            .abort_handle()
    };
    node.network.proxy.accept_loops.lock().push(task);
    Ok(())
}

/// Replaces the listeners. Established connections continue.
///
/// # Errors
/// If a port cannot be bound.
pub(crate) fn rebind(node: &Arc<Node>, settings: &Settings) -> anyhow::Result<()> {
    tls::abort_accept_loops(&std::mem::take(&mut *node.network.proxy.accept_loops.lock()));
    listen::serve(node, open(settings)?)
}
