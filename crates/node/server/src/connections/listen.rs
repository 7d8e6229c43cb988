//! Listens on the `bind` addresses and the Unix socket, and dispatches connections to workers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::net::{SocketAddrAny, SocketFlags, acceptfrom_with};
use slotward_clients::proxy::Endpoint;
use slotward_config::Settings;
use slotward_engine::Node;
use slotward_engine::worker::{Access, Job};
use slotward_runtime::stream::AcceptedSocket;
use slotward_system::{DescriptorReserve, has_pending_connection, set_keepalive};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use crate::connections::gate::Gate;
use crate::connections::proxy_ports::{self, ProxyListener};
use crate::connections::tls;

/// Minimum listen backlog, even if `tcp-backlog` is lower, as in every shipped `redis.conf`. The
/// kernel drops connection attempts when the queue is full, and clients retry only after a second.
const BACKLOG_MIN: u32 = 4096;

/// A listening socket.
#[derive(Debug)]
pub(crate) enum Listener {
    /// A TCP port of one address.
    Tcp(Arc<TcpListener>),
    /// A TLS port of one address.
    Tls(TcpListener),
    /// A Unix socket and its path.
    Unix(UnixListener, String),
    /// A proxy port of one address.
    Proxy(ProxyListener),
}

/// Opens all configured listeners.
///
/// # Errors
/// If an address cannot be bound. The message gives the address and the cause.
pub(crate) fn open(settings: &Settings) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = open_tcp(settings)?;
    if settings.tls_port != 0 {
        listeners.extend(open_port(settings, settings.tls_port)?.into_iter().map(Listener::Tls));
    }
    if !settings.unixsocket.is_empty() {
        listeners.push(open_unix(settings)?);
    }
    anyhow::ensure!(!listeners.is_empty(), "Configured to not listen anywhere, exiting.");
    listeners.extend(proxy_ports::open(settings)?);
    Ok(listeners)
}

/// Opens `port` on every address of `bind`.
///
/// # Errors
/// See [`open_port`].
pub(crate) fn open_tcp(settings: &Settings) -> anyhow::Result<Vec<Listener>> {
    if settings.port == 0 {
        return Ok(Vec::new());
    }
    let sockets = open_port(settings, settings.port)?;
    Ok(sockets.into_iter().map(|socket| Listener::Tcp(Arc::new(socket))).collect())
}

/// Listens on a port of every address of `bind`.
///
/// # Errors
/// If a required address is unavailable, or all are.
pub(crate) fn open_port(settings: &Settings, port: u16) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in &settings.bind {
        listeners.extend(open_address(address, port, settings)?);
    }
    anyhow::ensure!(
        !listeners.is_empty() || settings.bind.is_empty(),
        "Failed listening on port {port} (tcp): no bind address is available, aborting."
    );
    Ok(listeners)
}

/// Rebinds to the configured addresses. The old listeners are closed first, because the addresses
/// may overlap.
pub(crate) fn rebind(node: &Arc<Node>, settings: &Settings) -> anyhow::Result<()> {
    node.network.listen_sockets.close();
    let listeners = open_tcp(settings).inspect_err(|error| tracing::warn!("{error:#}"))?;
    serve(node, listeners)
}

/// Starts accepting connections on these listeners.
///
/// # Errors
/// If the accept thread cannot be started.
pub(crate) fn serve(node: &Arc<Node>, listeners: Vec<Listener>) -> anyhow::Result<()> {
    let thread = match node.network.accept_runtime.get() {
        Some(thread) => thread,
        None => {
            let started = start_thread(node, "accept")?;
            node.network.accept_runtime.get_or_init(|| started)
        }
    };
    for listener in listeners {
        match listener {
            Listener::Tcp(socket) => {
                node.network.listen_sockets.register_tcp(&socket);
                if node.worker_count() == 1 {
                    // There is no worker to choose, and a second thread would double the wakeups.
                    node.spawn_on(0, |worker| accept_tcp(worker.node.clone(), socket, None));
                } else {
                    thread.spawn(accept_tcp(node.clone(), socket, None));
                }
            }
            Listener::Unix(socket, path) => {
                node.network.listen_sockets.register_unix(&path);
                thread.spawn(accept_unix(node.clone(), socket, path));
            }
            Listener::Tls(socket) => tls::serve(node, vec![socket])?,
            Listener::Proxy(listener) => proxy_ports::serve(node, thread, listener)?,
        }
    }
    Ok(())
}

/// Starts a thread for accept tasks, separate from the workers. It exits when the node shuts down.
///
/// It has normal priority: after a failover all clients reconnect, and on a busy host their
/// handshakes would otherwise time out again and again.
///
/// # Errors
/// If the runtime or thread cannot be created.
pub(crate) fn start_thread(node: &Arc<Node>, name: &str) -> anyhow::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let node = node.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        runtime.block_on(node.process.shutdown.stopping());
    })?;
    Ok(handle)
}

/// Opens one `bind` address: `*`, an IP or a host name. A leading `-` makes it optional.
fn open_address(
    address: &str,
    port: u16,
    settings: &Settings,
) -> anyhow::Result<Option<TcpListener>> {
    let (optional, name) = match address.strip_prefix('-') {
        Some(name) => (true, name),
        None => (false, address),
    };
    let result = resolve(name, port).and_then(|at| bind(at, settings));
    match result {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => {
            tracing::debug!(%error, address, "an optional bind address is not available");
            Ok(None)
        }
        Err(error) => {
            let reason = if error.kind() == io::ErrorKind::AddrInUse {
                format!("bind: Address already in use ({error})")
            } else {
                error.to_string()
            };
            tracing::warn!("Could not create server TCP listening socket {name}:{port}: {reason}");
            anyhow::bail!("Failed listening on port {port} (tcp), aborting: {reason}")
        }
    }
}

fn resolve(name: &str, port: u16) -> io::Result<SocketAddr> {
    match name {
        "*" => Ok((IpAddr::V4(Ipv4Addr::UNSPECIFIED), port).into()),
        "::*" => Ok((IpAddr::V6(Ipv6Addr::UNSPECIFIED), port).into()),
        _ => (name, port)
            .to_socket_addrs()?
            .next()
            .ok_or_else(|| io::Error::other(format!("{name} has no address"))),
    }
}

fn bind(address: SocketAddr, settings: &Settings) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    let mark = u32::try_from(settings.socket_mark_id).unwrap_or(0);
    if mark != 0
        && let Err(error) = set_mark(&socket, mark)
    {
        // Only a warning, as in Redis: this requires a privilege.
        tracing::warn!("socket-mark-id cannot be set: {error}");
    }
    // Accepted sockets inherit these options.
    socket.set_tcp_nodelay(true)?;
    set_keepalive(&SockRef::from(&socket), settings.tcp_keepalive)?;
    let backlog = settings.tcp_backlog.max(BACKLOG_MIN);
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn open_unix(settings: &Settings) -> anyhow::Result<Listener> {
    let path = &settings.unixsocket;
    let open_error =
        |error: io::Error| anyhow::anyhow!("Failed opening Unix socket {path}: {error}");
    remove_stale_socket(path).map_err(open_error)?;
    let listener = UnixListener::bind(path).map_err(open_error)?;
    listener.set_nonblocking(true).map_err(open_error)?;
    if settings.unixsocketperm != 0 {
        let permissions = std::fs::Permissions::from_mode(settings.unixsocketperm);
        std::fs::set_permissions(path, permissions).map_err(open_error)?;
    }
    if !settings.unixsocketgroup.is_empty() {
        let group = group_id(&settings.unixsocketgroup).map_err(open_error)?;
        std::os::unix::fs::chown(path, None, Some(group)).map_err(|error| {
            let group = &settings.unixsocketgroup;
            open_error(io::Error::other(format!(
                "cannot change its group to '{group}' (this process must be a member): {error}"
            )))
        })?;
    }
    Ok(Listener::Unix(listener, path.clone()))
}

/// Removes a stale Unix socket. Fails if a server is listening on it or the path is not a socket.
fn remove_stale_socket(path: &str) -> io::Result<()> {
    if std::fs::metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::Error::other("the file exists and is not a socket"));
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // Do not block on a server that is alive but stalled.
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
        _ => return Err(io::Error::new(io::ErrorKind::AddrInUse, "another server listens there")),
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Resolves a group, given as a number or a name in `/etc/group`.
fn group_id(group: &str) -> io::Result<u32> {
    if let Ok(number) = group.parse() {
        return Ok(number);
    }
    let groups = std::fs::read_to_string("/etc/group")?;
    let found = groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(group)).then(|| fields.nth(1)?.parse().ok()).flatten()
    });
    found.ok_or_else(|| io::Error::other(format!("there is no group '{group}'")))
}

/// Sets `SO_MARK` for packet filtering. Accepted sockets inherit it.
#[allow(unsafe_code)]
fn set_mark(socket: &Socket, mark: u32) -> io::Result<()> {
    // SAFETY: the pointer refers to a live local of the given size.
    let status = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_MARK,
            (&raw const mark).cast(),
            size_of::<u32>() as libc::socklen_t,
        )
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Accepts connections and assigns them to workers round-robin.
pub(super) async fn accept_tcp(
    node: Arc<Node>,
    listener: Arc<TcpListener>,
    endpoint: Option<Endpoint>,
) {
    let accepting = accept_from(&node, listener, endpoint, |socket, peer| {
        Some(AcceptedSocket::Tcp(socket.into(), peer?.try_into().ok()?))
    });
    log_failure(accepting.await);
}

async fn accept_unix(node: Arc<Node>, listener: UnixListener, path: String) {
    let accepting = accept_from(&node, listener, None, |socket, _| {
        Some(AcceptedSocket::Unix(socket.into(), path.clone()))
    });
    log_failure(accepting.await);
}

fn log_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::error!(%error, "a listener failed; no more connections are accepted on it");
    }
}

/// Round-robin counter for assigning connections to workers.
static NEXT_WORKER: AtomicUsize = AtomicUsize::new(0);

#[allow(unsafe_code)]
async fn accept_from<L: AsFd + AsRawFd>(
    node: &Node,
    listener: L,
    endpoint: Option<Endpoint>,
    accepted: impl Fn(OwnedFd, Option<SocketAddrAny>) -> Option<AcceptedSocket>,
) -> io::Result<()> {
    // SAFETY: the `AsyncFd` owns the listener, and unregisters its descriptor before dropping it.
    let listener = unsafe { AsyncFd::register(listener)? };
    let mut gate = Gate::new(node, endpoint, false);
    let mut in_a_row = 0;
    loop {
        let mut ready = listener.readable().await?;
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let accept = |listener: &AsyncFd<L>| Ok(acceptfrom_with(listener.get_ref(), flags)?);
        let (socket, peer) = match ready.try_io(accept) {
            Ok(Ok(accepted)) => accepted,
            // `CONFIG SET` has closed the listener.
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => return Ok(()),
            Ok(Err(error)) => {
                gate.recover(listener.get_ref(), &error).await;
                continue;
            }
            Err(_would_block) => continue,
        };
        let has_headroom = DescriptorReserve::has_headroom(&socket);
        if let Some(accepted) = accepted(socket, peer)
            && let Some((accepted, access)) = gate.admit(accepted, has_headroom).await
        {
            dispatch(node, accepted, access);
        }
        in_a_row += 1;
        if !has_pending_connection(listener.get_ref()) {
            ready.clear_ready();
            in_a_row = 0;
        } else if in_a_row >= node.live.load().settings.max_new_connections_per_cycle {
            // On a worker's thread, established clients get their turn.
            in_a_row = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Sends a connection to the next worker.
pub(crate) fn dispatch(node: &Node, accepted: AcceptedSocket, access: Access) {
    node.clients.pending_count.fetch_add(1, Ordering::Relaxed);
    node.send(NEXT_WORKER.fetch_add(1, Ordering::Relaxed), Job::Serve(accepted, access));
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[test]
    fn many_connections_at_once_are_all_accepted() {
        let listener =
            bind((Ipv4Addr::LOCALHOST, 0).into(), slotward_config::Config::new().settings())
                .unwrap();
        let address = listener.local_addr().unwrap();
        // More than the default tcp-backlog; none is accepted, so one that overflows the queue
        // never connects.
        let clients: Result<Vec<_>, _> = (0..600)
            .map(|_| TcpStream::connect_timeout(&address, Duration::from_secs(30)))
            .collect();
        assert!(clients.is_ok(), "{clients:?}");
    }

    #[test]
    fn an_accepted_socket_has_the_options_of_its_listener() {
        let mut config = slotward_config::Config::new();
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into(), config.settings()).unwrap();
        let address = listener.local_addr().unwrap();
        for (setting, seconds) in [("300", Some(300)), ("99999", Some(32767)), ("0", None)] {
            config.set(&[("tcp-keepalive", setting)], true).unwrap();
            set_keepalive(&SockRef::from(&listener), config.settings().tcp_keepalive).unwrap();
            let _client = TcpStream::connect(address).unwrap();
            let (socket, _) = acceptfrom_with(&listener, SocketFlags::CLOEXEC).unwrap();
            let socket = SockRef::from(&socket);
            assert!(socket.tcp_nodelay().unwrap());
            assert_eq!(socket.keepalive().unwrap(), seconds.is_some());
            let time = socket.tcp_keepalive_time().unwrap();
            assert!(seconds.is_none_or(|seconds| time == Duration::from_secs(seconds)));
        }
    }
}
