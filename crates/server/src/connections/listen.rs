//! Listening: the addresses of `bind`, the Unix socket, and who serves what comes in.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::net::{SocketAddrAny, SocketFlags, acceptfrom_with};
use slotward_config::Settings;
use slotward_system::{SpareDescriptor, set_keepalive};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

use crate::connections::tls;
use crate::execution::worker::Job;
use crate::node::Node;
use crate::platform::stream::Accepted;

/// So many come in over the Unix socket when `maxclients` are there: an administrator may be among them.
const UNIX_CLIENTS_MORE: usize = 32;

/// So many may wait to be accepted even if `tcp-backlog` says fewer, as every shipped `redis.conf` does: the system
/// drops whoever comes when the queue is full, and a client then tries again only after a second.
const BACKLOG_MIN: u32 = 4096;

/// How much the thread that lets clients in stands back behind the workers, where there are not cores for all.
const ACCEPT_NICENESS: i32 = 10;

const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
const PROTECTED: &[u8] = b"-DENIED Protected mode is on and no password is set, so only clients on \
    this machine are served. Set requirepass, or protected-mode no where the network is trusted.\r\n";

/// A socket that connections come in on.
#[derive(Debug)]
pub(crate) enum Listener {
    /// A TCP port of one address.
    Tcp(Arc<TcpListener>),
    /// The same, for TLS.
    Tls(TcpListener),
    /// A path.
    Unix(UnixListener, String),
}

/// Opens everything the settings say.
///
/// # Errors
/// When an address cannot be listened on; the text says which and why.
pub(crate) fn open(settings: &Settings) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = open_tcp(settings)?;
    if settings.tls_port != 0 {
        listeners.extend(open_port(settings, settings.tls_port)?.into_iter().map(Listener::Tls));
    }
    if !settings.unixsocket.is_empty() {
        listeners.push(open_unix(settings)?);
    }
    anyhow::ensure!(!listeners.is_empty(), "Configured to not listen anywhere, exiting.");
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
/// When one of them is not available, and has to be; or none is.
pub(crate) fn open_port(settings: &Settings, port: u16) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in &settings.bind {
        listeners.extend(open_address(address, port, settings)?);
    }
    anyhow::ensure!(
        !listeners.is_empty() || settings.bind.is_empty(),
        "Failed listening on port {port} (tcp): no address of bind is available, aborting."
    );
    Ok(listeners)
}

/// Serves those who connect to these.
///
/// # Errors
/// When the thread for that cannot be started.
pub(crate) fn serve(node: &Arc<Node>, listeners: Vec<Listener>) -> anyhow::Result<()> {
    let thread = match node.accept_runtime.get() {
        Some(thread) => thread,
        None => {
            let started = start_thread(node, "accept")?;
            node.accept_runtime.get_or_init(|| started)
        }
    };
    for listener in listeners {
        match &listener {
            Listener::Tcp(socket) => node.listening.enter_tcp(socket),
            Listener::Unix(_, path) => node.listening.enter_unix(path),
            Listener::Tls(_) => {}
        }
        thread.spawn(accept(node.clone(), listener));
    }
    Ok(())
}

/// A thread for tasks that let clients in; it ends with the node. Whoever waits there loses no time to those
/// who are served.
///
/// # Errors
/// When there can be no more threads.
pub(crate) fn start_thread(node: &Arc<Node>, name: &str) -> anyhow::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let node = node.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // Best effort: without it, newcomers cost those who are served a little more.
        let _ = rustix::process::setpriority_process(None, ACCEPT_NICENESS);
        runtime.block_on(node.shutdown.begun());
    })?;
    Ok(handle)
}

/// An address of `bind`: `*`, an IP or a name; a leading `-` means that it may be missing.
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
            tracing::debug!(%error, address, "an address of bind is not available");
            Ok(None)
        }
        Err(error) => {
            let why = if error.kind() == io::ErrorKind::AddrInUse {
                format!("bind: Address already in use ({error})")
            } else {
                error.to_string()
            };
            tracing::warn!("Could not create server TCP listening socket {name}:{port}: {why}");
            anyhow::bail!("Failed listening on port {port} (tcp), aborting: {why}")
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
        // As Redis does; it takes a privilege.
        tracing::warn!("socket-mark-id cannot be set: {error}");
    }
    // Accepted sockets have these from their listener.
    socket.set_tcp_nodelay(true)?;
    set_keepalive(&SockRef::from(&socket), settings.tcp_keepalive)?;
    let backlog = settings.tcp_backlog.max(BACKLOG_MIN);
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn open_unix(settings: &Settings) -> anyhow::Result<Listener> {
    let path = &settings.unixsocket;
    let failed = |error: io::Error| anyhow::anyhow!("Failed opening Unix socket {path}: {error}");
    make_way(path).map_err(failed)?;
    let listener = UnixListener::bind(path).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    if settings.unixsocketperm != 0 {
        let permissions = std::fs::Permissions::from_mode(settings.unixsocketperm);
        std::fs::set_permissions(path, permissions).map_err(failed)?;
    }
    if !settings.unixsocketgroup.is_empty() {
        let group = group_id(&settings.unixsocketgroup).map_err(failed)?;
        std::os::unix::fs::chown(path, None, Some(group)).map_err(|error| {
            let group = &settings.unixsocketgroup;
            failed(io::Error::other(format!(
                "it cannot be given to the group '{group}', to which this process has to belong: {error}"
            )))
        })?;
    }
    Ok(Listener::Unix(listener, path.clone()))
}

/// Removes the Unix socket that a process has left which is gone. One at which somebody listens stays, and so does
/// what is no socket.
fn make_way(path: &str) -> io::Result<()> {
    if std::fs::metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::Error::other("there is a file of this name that is no socket"));
    }
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // A server that stands still accepts nobody, and lives.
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

/// The number of a group that is given by number or by its name in the system's list.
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

/// Has the packets of a socket, and of those accepted on it, carry a mark for the system's filters.
#[allow(unsafe_code)]
fn set_mark(socket: &Socket, mark: u32) -> io::Result<()> {
    // SAFETY: the pointer is to a live number of this frame, of the size that is said.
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

/// Accepts connections and deals them out to the workers, one after the other.
async fn accept(node: Arc<Node>, listener: Listener) {
    let result = match listener {
        Listener::Tcp(listener) => {
            accept_from(&node, listener, |socket, peer| {
                Some(Accepted::Tcp(socket.into(), peer?.try_into().ok()?))
            })
            .await
        }
        Listener::Unix(listener, path) => {
            accept_from(&node, listener, |socket, _| {
                Some(Accepted::Unix(socket.into(), path.clone()))
            })
            .await
        }
        Listener::Tls(listener) => tls::serve(&node, vec![listener]).map_err(io::Error::other),
    };
    if let Err(error) = result {
        tracing::error!(%error, "a listener failed; no more connections are accepted on it");
    }
}

/// Whose turn it is to serve the next connection.
static TURN: AtomicUsize = AtomicUsize::new(0);

#[allow(unsafe_code)]
async fn accept_from<L: AsFd + AsRawFd>(
    node: &Node,
    listener: L,
    accepted: impl Fn(OwnedFd, Option<SocketAddrAny>) -> Option<Accepted>,
) -> io::Result<()> {
    // SAFETY: the listener owns its descriptor and is owned by the `AsyncFd`, which unregisters it
    // before it drops it.
    let listener = unsafe { AsyncFd::register(listener)? };
    let mut spare = SpareDescriptor::default();
    loop {
        let mut ready = listener.readable().await?;
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let accept = |listener: &AsyncFd<L>| Ok(acceptfrom_with(listener.get_ref(), flags)?);
        let (socket, peer) = match ready.try_io(accept) {
            Ok(Ok(accepted)) => accepted,
            // `CONFIG SET` has closed it.
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => return Ok(()),
            Ok(Err(error)) => {
                if refuse_all(node, &mut spare, listener.get_ref(), &error, TOO_MANY) {
                    continue;
                }
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            Err(_would_block) => continue,
        };
        if let Some(accepted) =
            accepted(socket, peer).and_then(|accepted| let_in(node, accepted, true))
        {
            hand_on(node, accepted);
        }
    }
}

/// Refuses those who wait to be accepted if that has failed because no descriptor is left.
pub(crate) fn refuse_all(
    node: &Node,
    spare: &mut SpareDescriptor,
    listener: impl AsFd,
    error: &io::Error,
    reply: &[u8],
) -> bool {
    let refused = if SpareDescriptor::is_needed(error) { spare.refuse(listener, reply) } else { 0 };
    node.stats.connections.fetch_add(refused, Ordering::Relaxed);
    node.stats.connections_refused.fetch_add(refused, Ordering::Relaxed);
    refused > 0
}

/// Gives back a connection that may be served. Another is told why, if `in_words`.
pub(crate) fn let_in(node: &Node, accepted: Accepted, in_words: bool) -> Option<Accepted> {
    let refuse = |accepted: Accepted, why| {
        node.stats.connections_refused.fetch_add(1, Ordering::Relaxed);
        if in_words {
            accepted.last_word(why);
        }
        None
    };
    let live = node.live.load();
    node.stats.connections.fetch_add(1, Ordering::Relaxed);
    let more = if matches!(accepted, Accepted::Unix(..)) { UNIX_CLIENTS_MORE } else { 0 };
    if node.clients.count() >= live.settings.maxclients as usize + more {
        return refuse(accepted, TOO_MANY);
    }
    if !may_connect(node, &live.settings, &accepted) {
        return refuse(accepted, PROTECTED);
    }
    Some(accepted)
}

/// Gives a connection to the worker whose turn it is.
pub(crate) fn hand_on(node: &Node, accepted: Accepted) {
    node.clients.arriving.fetch_add(1, Ordering::Relaxed);
    node.send(TURN.fetch_add(1, Ordering::Relaxed), Job::Serve(accepted));
}

/// Protected mode: without a password nobody from another machine is served.
fn may_connect(node: &Node, settings: &Settings, accepted: &Accepted) -> bool {
    match accepted {
        Accepted::Tcp(_, peer) if settings.protected_mode && node.acl.is_open() => {
            peer.ip().to_canonical().is_loopback()
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn many_connections_at_once_are_all_accepted() {
        let listener =
            bind((Ipv4Addr::LOCALHOST, 0).into(), slotward_config::Config::new().settings())
                .unwrap();
        let address = listener.local_addr().unwrap();
        // More than the default of tcp-backlog; nobody accepts them.
        let crowd: Result<Vec<_>, _> = (0..600)
            .map(|_| TcpStream::connect_timeout(&address, Duration::from_millis(900)))
            .collect();
        assert!(crowd.is_ok(), "{crowd:?}");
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
