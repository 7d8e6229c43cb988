//! Startup and shutdown. Listeners are bound first, so that port conflicts fail fast.

use std::collections::BTreeSet;
use std::fs::File;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use slotward_metrics::Exposition;
use slotward_net::LocalHost;
use slotward_proto::control::control_server::ControlServer;
use slotward_proto::raft::raft_server::RaftServer;
use slotward_system::{LogContext, raise_open_files, set_keepalive, set_log_context};
use slotward_tasks::spawn_on;
use slotward_tls::Tls;
use slotward_types::NodeId;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};

use crate::addresses::AddressBook;
use crate::auth::Authenticator;
use crate::config::{InvalidConfig, SentinelAddress, SentinelConfig};
use crate::control::{
    self, Control, ControlService, Peers, Revocations, RevocationsError, TaskContext,
};
use crate::discovery::Discovery;
use crate::disk;
use crate::encryption;
use crate::grpc::Services;
use crate::http;
use crate::raft::{Group, GroupConfig, GroupError, Member};
use crate::report::Failure;
use crate::resp::{self, Server};
use crate::shard_metrics::ShardMetrics;
use crate::watched::{self, MonitoredGroups};

const ID_FILE: &str = "sentinel.id";
const LOCK_FILE: &str = "lock";
const GRPC_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Number of Raft log entries between snapshots.
const SNAPSHOT_EVERY: u64 = 2000;
/// File descriptors reserved for files and other sentinels.
const RESERVED_FDS: u64 = 128;
/// File descriptors reserved for nodes, each of which has two connections to every sentinel.
const NODE_FDS: u64 = 2048;
/// A firewall could reset a node's lifeline in reply to an earlier probe, which would look like a
/// crash.
const GRPC_KEEPALIVE_SECONDS_MIN: u32 = 300;
/// Timeout for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// A startup or fatal runtime error.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum SentinelError {
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error("cannot listen on {address} ({setting}): {source}{}", hint(.source))]
    Listen { address: SocketAddr, setting: &'static str, source: io::Error },
    #[error("cannot use the directory {path}: {source}")]
    Dir { path: PathBuf, source: io::Error },
    #[error("the directory {0} is in use by another sentinel")]
    Locked(PathBuf),
    #[error("{0} does not hold a sentinel's id of 40 hexadecimal digits")]
    Id(PathBuf),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Revocations(#[from] RevocationsError),
    #[error(transparent)]
    Encryption(io::Error),
    #[error("invalid user configuration: {0}")]
    Users(String),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// A fatal error after startup.
    #[error("{0}")]
    Failed(String),
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => ": another process has this port",
        io::ErrorKind::PermissionDenied => " (ports below 1024 need privileges)",
        _ => "",
    }
}

/// A running sentinel.
pub struct Sentinel {
    server: Arc<Server>,
    group: Group,
    peers: Peers,
    failure: Failure,
    raft: Executor,
    control: Executor,
    resp: Executor,
    /// The HTTP thread, if `http-port` is set.
    http: Option<Executor>,
    /// The lock on the data directory.
    _lock: File,
}

/// Runs a sentinel until `SIGTERM`, `SIGINT` or `SHUTDOWN`, then transfers leadership and stops.
/// Calls `ready` once it is serving.
///
/// # Errors
/// If startup fails or a fatal error occurs.
pub fn run(config: SentinelConfig, ready: impl FnOnce()) -> Result<(), SentinelError> {
    let sentinel = Sentinel::start(config)?;
    ready();
    let signals = Builder::new_current_thread().enable_all().build();
    let result = signals.map_err(SentinelError::Thread)?.block_on(async {
        tokio::select! {
            () = shutdown_signal() => tracing::info!("shutdown requested by signal"),
            () = sentinel.shutdown_requested() => tracing::info!("shutdown requested by a client"),
            // Fail-stop: the group tolerates a missing member, but not one that runs on without
            // durability.
            why = sentinel.failure.wait_for_error() => return Err(SentinelError::Failed(why)),
        }
        Ok(())
    });
    sentinel.stop();
    result
}

async fn shutdown_signal() {
    use tokio::signal::unix::{SignalKind, signal};
    let term = signal(SignalKind::terminate());
    let int = signal(SignalKind::interrupt());
    match (term, int) {
        (Ok(mut term), Ok(mut int)) => {
            tokio::select! {
                _ = term.recv() => {}
                _ = int.recv() => {}
            }
        }
        // Without handlers, the signals terminate the process by default.
        _ => std::future::pending().await,
    }
}

impl Sentinel {
    /// Starts a sentinel and returns once it is serving.
    ///
    /// # Errors
    /// If startup fails.
    pub fn start(config: SentinelConfig) -> Result<Sentinel, SentinelError> {
        Sentinel::start_with(config, SNAPSHOT_EVERY)
    }

    /// Starts a sentinel with a custom snapshot interval.
    pub(crate) fn start_with(
        config: SentinelConfig,
        snapshot_every: u64,
    ) -> Result<Sentinel, SentinelError> {
        let address = config.check()?;
        let config = adjust_open_files_limit(config);
        let [resp_listener, tls_listener, http_listener, grpc_listener] =
            open_ports(&config, &address)?;
        let (lock, id, me) = open_dir(&config, &address)?;
        init_log_context(&config, &me);
        tracing::info!(id = %me.id, resp = %me.resp, grpc = %me.grpc, "starting as a sentinel");
        let raft = Executor::start("sentinel-raft")?;
        let control = Executor::start("sentinel-ctl")?;
        let resp = Executor::start("sentinel-resp")?;
        let (handle, inbox) = Control::new();
        let (applied, applied_queue) = mpsc::unbounded_channel();
        let group_config = group_config(&config, &address, me.clone(), snapshot_every);
        let failure = Failure::new();
        let auth = Authenticator::open(&config)
            .map_err(|source| SentinelError::Dir { path: config.dir.clone(), source })?;
        let group_failure = failure.clone();
        let group_auth = Arc::clone(&auth);
        let group_control = handle.clone();
        let (group, topology) = raft.run(async move {
            let applied = Arc::new(move |topology| {
                group_auth.on_topology(&topology);
                drop(applied.send(topology));
                group_control.count_change();
            });
            Group::start(group_config, applied, group_failure).await
        })?;
        auth.on_start(&topology);
        let peers = Peers::new(config.connector());
        let revocations = Revocations::open(&config.dir, handle.clone(), failure.clone())?;
        let context = TaskContext {
            auth: Arc::clone(&auth),
            control: handle.clone(),
            group: group.clone(),
            peers: peers.clone(),
            revocations,
            timing: config.timing.clone(),
        };
        spawn_on(&control.handle, control::run(context, inbox, topology, applied_queue));
        let has_clients = config.embedded.is_none();
        spawn_on(&control.handle, peers.clone().watch(group.clone(), handle.clone(), has_clients));
        if config.embedded.is_some() {
            spawn_on(&control.handle, control::assign_voters(group.clone(), handle.clone()));
        } else {
            spawn_on(
                &control.handle,
                control::forget_retired_sentinels(group.clone(), peers.clone()),
            );
        }
        spawn_on(&control.handle, control::forget_departed_nodes(handle.clone()));
        let watched = start_watching(&config, id, &address, &handle, &failure, &resp.handle)?;
        let discovery = Discovery {
            announce_hostnames: config.announce_hostnames,
            group: group.clone(),
            control: handle.clone(),
            watched: watched.clone(),
        };
        spawn_on(&control.handle, discovery.run());
        spawn_on(
            &control.handle,
            Arc::clone(&auth).run(group.clone(), handle.clone(), watched.clone()),
        );
        let auth_listener = Arc::clone(&auth.listener);
        let service = ControlService::new(handle.clone(), group.clone(), peers.clone(), auth);
        spawn_on(&control.handle, serve_grpc(grpc_listener, auth_listener, group.clone(), service));
        let server = Arc::new(Server::new(&config, me, handle, watched)?);
        spawn_on(&resp.handle, resp_listen(resp_listener, None, Arc::clone(&server)));
        let tls = config.security.as_ref().map(|security| security.tls.clone());
        spawn_on(&resp.handle, resp_listen(tls_listener, tls, Arc::clone(&server)));
        let http = serve_http(http_listener, &server, config)?;
        Ok(Sentinel { server, group, peers, failure, raft, control, resp, http, _lock: lock })
    }

    /// Resolves when a client sends `SHUTDOWN`.
    pub async fn shutdown_requested(&self) {
        let mut stop = self.server.stop.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = stop.wait_for(|requested| *requested).await;
    }

    /// Calls `on_change` with the group's name and the voters' addresses (`host:port@grpcport`),
    /// now and on every change.
    pub fn watch_voters(&self, on_change: impl Fn(&str, &[String]) + Send + 'static) {
        let group = self.group.clone();
        self.control.handle.spawn(async move {
            let mut status = group.watch();
            let mut last_voters = Vec::new();
            loop {
                let voters = status.borrow_and_update().voter_addresses();
                if let Some(name) = group.name()
                    && !voters.is_empty()
                    && voters != last_voters
                {
                    on_change(&name.to_string(), &voters);
                    last_voters = voters;
                }
                if status.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    /// Returns a callback that adds a possible gRPC address (`host:port`) of another member.
    pub fn peer_hint_callback(&self) -> impl Fn(&str) + Send + use<> {
        let group = self.group.clone();
        move |grpc| group.add_peer_hint(grpc)
    }

    /// Starts to render `metrics` in the Prometheus text format. The sender is dropped if this
    /// sentinel has no vote: nodes do not connect to it then, so it would report them all as down.
    pub(crate) fn render_metrics(&self, metrics: Arc<ShardMetrics>, text: oneshot::Sender<String>) {
        let control = self.server.control.clone();
        let id = self.group.raft_id();
        spawn_on(&self.resp.handle, async move {
            let view = control.view().await;
            let Some(view) = view.filter(|view| view.group.voters.contains(&id)) else { return };
            let mut out = Exposition::default();
            metrics.add_to(&view, &mut out);
            // The request may have been cancelled.
            let _ = text.send(out.render());
        });
    }

    /// Shuts down gracefully: disconnects clients, transfers leadership and closes the log.
    pub fn stop(self) {
        drop(self.http);
        drop(self.resp);
        let group = self.group.clone();
        let peers = self.peers.clone();
        self.raft.run(async move {
            let shutdown = async {
                group.transfer_leadership(|id| !peers.liveness_of(id).1).await;
                group.shutdown().await;
            };
            if tokio::time::timeout(STOP_TIMEOUT, shutdown).await.is_err() {
                tracing::warn!("Raft shutdown timed out");
            }
        });
        drop(self.control);
        drop(self.raft);
        tracing::info!("stopped");
    }

    /// Whether a disk failure has stopped this sentinel from participating.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_reported()
    }
}

/// The listeners for RESP, RESP over TLS, HTTP and gRPC.
fn open_ports(
    config: &SentinelConfig,
    address: &SentinelAddress,
) -> Result<[Vec<std::net::TcpListener>; 4], SentinelError> {
    let plain = config.tls_port() != Some(config.port) && config.embedded.is_none();
    let resp_listener =
        if plain { listen(config, config.port, "the setting 'port'")? } else { Vec::new() };
    let tls_listener = match config.tls_port() {
        Some(port) => listen(config, port, "the setting 'tls-port'")?,
        None => Vec::new(),
    };
    let http_listener = match config.settings.settings().http_port {
        0 => Vec::new(),
        port => listen(config, port, "the setting 'http-port'")?,
    };
    let setting = match config.embedded {
        Some(_) => "the setting 'cluster-port', by default port + 10000",
        None => "the setting 'grpc-port', by default port + 1000",
    };
    let grpc_listener = listen(config, config.grpc_port(address), setting)?;
    if (1..GRPC_KEEPALIVE_SECONDS_MIN).contains(&config.settings.settings().tcp_keepalive) {
        for listener in &grpc_listener {
            // It has just been set on the same socket.
            let _ = set_keepalive(&SockRef::from(listener), GRPC_KEEPALIVE_SECONDS_MIN);
        }
    }
    Ok([resp_listener, tls_listener, http_listener, grpc_listener])
}

/// Adds this sentinel's address to the log context. An embedded sentinel uses the node's.
fn init_log_context(config: &SentinelConfig, me: &Member) {
    if config.embedded.is_none() {
        set_log_context(LogContext { node: Some(me.resp.clone()), ..LogContext::default() });
    }
}

/// Raises the open file limit to fit `maxclients`, or lowers `maxclients`. An embedded sentinel
/// leaves this to the node.
fn adjust_open_files_limit(mut config: SentinelConfig) -> SentinelConfig {
    if config.embedded.is_some() {
        return config;
    }
    let wanted = config.clients_max as u64 + RESERVED_FDS + NODE_FDS;
    let permitted = raise_open_files(wanted);
    if permitted < wanted {
        // Split the remaining descriptors evenly between clients and nodes.
        let client_limit = (permitted.saturating_sub(RESERVED_FDS) / 2).max(permitted / 4).max(1);
        let client_limit = usize::try_from(client_limit).unwrap_or(usize::MAX);
        if client_limit < config.clients_max {
            tracing::warn!(
                "maxclients has been reduced from {} to {client_limit} to compensate for low ulimit. If you need \
                 higher maxclients increase 'ulimit -n'.",
                config.clients_max
            );
            config.clients_max = client_limit;
        }
    }
    config
}

/// Starts monitoring the groups that Raft does not manage.
fn start_watching(
    config: &SentinelConfig,
    id: NodeId,
    address: &SentinelAddress,
    control: &Control,
    failure: &Failure,
    handle: &Handle,
) -> Result<MonitoredGroups, SentinelError> {
    // Other sentinels connect with TLS if the servers need it.
    let tls_port = config.announced_tls_port(address).filter(|_| config.servers_tls.is_some());
    let start = watched::StartOptions {
        config: config.settings.clone(),
        file: config.file.clone(),
        dir: config.dir.clone(),
        id,
        port: tls_port.unwrap_or(address.port),
        tls: config.servers_tls.clone(),
        events: control.events.clone(),
        failure: failure.clone(),
        handle: handle.clone(),
    };
    MonitoredGroups::start(start)
        .map_err(|source| SentinelError::Dir { path: config.dir.clone(), source })
}

fn group_config(
    config: &SentinelConfig,
    address: &SentinelAddress,
    me: Member,
    snapshot_every: u64,
) -> GroupConfig {
    let mut peers: BTreeSet<String> = config.peers.iter().map(SentinelAddress::grpc).collect();
    if peers.is_empty() && !config.has_open_formation() {
        peers.insert(address.grpc());
    }
    // With port mapping, the announced port is not served at the local address.
    let is_direct = config.grpc_port(address) == address.grpc_port;
    let local = is_direct.then(|| LocalHost::new(&address.host, config.bind.clone())).flatten();
    GroupConfig {
        me,
        addresses: AddressBook::new(local, address.grpc_port),
        dir: raft_dir(&config.dir),
        peers,
        seeds: config.seeds.iter().map(SentinelAddress::grpc).collect(),
        connector: config.connector(),
        open_formation: config.has_open_formation(),
        zone: config.settings.settings().zone.clone(),
        tls_port: config.announced_tls_port(address),
        embedded: config.embedded,
        discovers_via_masters: !config.monitors.is_empty(),
        quorum: config.quorum(address),
        heartbeat_ms: config.raft_heartbeat_ms,
        election_ms: config.raft_election_ms,
        snapshot_every,
    }
}

pub(crate) fn raft_dir(dir: &Path) -> PathBuf {
    dir.join("raft")
}

/// Creates and locks the data directory, then reads or generates the id.
fn open_dir(
    config: &SentinelConfig,
    address: &SentinelAddress,
) -> Result<(File, NodeId, Member), SentinelError> {
    let dir = &config.dir;
    let dir_error = |source| SentinelError::Dir { path: dir.to_owned(), source };
    std::fs::create_dir_all(raft_dir(dir)).map_err(dir_error)?;
    // Restrict permissions, which version 0.2 left at the default: the log contains shared settings
    // and password hashes.
    slotward_system::make_private(&raft_dir(dir));
    slotward_system::make_private(&dir.join(watched::REDIS_CONFIG_FILE));
    let lock = File::create(dir.join(LOCK_FILE)).map_err(dir_error)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(std::fs::TryLockError::WouldBlock) => {
            return Err(SentinelError::Locked(dir.to_owned()));
        }
        Err(std::fs::TryLockError::Error(source)) => return Err(dir_error(source)),
    }
    // An embedded sentinel has the keys of its node.
    if config.embedded.is_none() {
        encryption::start(config.settings.settings(), dir).map_err(SentinelError::Encryption)?;
    }
    let id: NodeId = match disk::read(dir, ID_FILE).map_err(dir_error)? {
        Some(text) => std::str::from_utf8(&text)
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .ok_or_else(|| SentinelError::Id(dir.join(ID_FILE)))?,
        None => {
            // When replacing a Redis Sentinel, keep its id so that peers recognize us.
            let id = match config.settings.settings().sentinel.id {
                Some(id) => id,
                None => random_id().map_err(dir_error)?,
            };
            disk::replace(dir, ID_FILE, format!("{id}\n").as_bytes()).map_err(dir_error)?;
            id
        }
    };
    let member = Member { id: id.to_string(), resp: address.resp(), grpc: address.grpc() };
    Ok((lock, id, member))
}

fn random_id() -> io::Result<NodeId> {
    slotward_system::random_bytes().map(NodeId::from_bytes)
}

/// Listens on every bind address, with `SO_REUSEADDR` for quick restarts.
fn listen(
    config: &SentinelConfig,
    port: u16,
    setting: &'static str,
) -> Result<Vec<std::net::TcpListener>, SentinelError> {
    let keepalive = config.settings.settings().tcp_keepalive;
    let bind = config.bind.iter();
    bind.map(|&ip| {
        let address = SocketAddr::new(ip, port);
        listen_on(address, keepalive).map_err(|source| SentinelError::Listen {
            address,
            setting,
            source,
        })
    })
    .collect()
}

fn listen_on(address: SocketAddr, keepalive: u32) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // IPv4 addresses get their own listeners.
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    // Accepted sockets inherit keepalive, so dead peers do not leak descriptors.
    set_keepalive(&SockRef::from(&socket), keepalive)?;
    socket.listen(511)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Starts the HTTP thread, if there is an HTTP port.
fn serve_http(
    listeners: Vec<std::net::TcpListener>,
    server: &Arc<Server>,
    config: SentinelConfig,
) -> Result<Option<Executor>, SentinelError> {
    if listeners.is_empty() {
        return Ok(None);
    }
    let http = Executor::start("sentinel-http")?;
    spawn_on(&http.handle, http::serve(listeners, Arc::clone(server), config));
    Ok(Some(http))
}

async fn resp_listen(
    listeners: Vec<std::net::TcpListener>,
    tls: Option<Arc<Tls>>,
    server: Arc<Server>,
) {
    let mut accept_loops = tokio::task::JoinSet::new();
    for listener in listeners {
        match TcpListener::from_std(listener) {
            Ok(listener) => {
                drop(accept_loops.spawn(resp::serve(Arc::clone(&server), tls.clone(), listener)));
            }
            Err(error) => tracing::error!("cannot serve clients: {error}"),
        }
    }
    accept_loops.join_all().await;
}

async fn serve_grpc(
    listeners: Vec<std::net::TcpListener>,
    auth_listener: Arc<slotward_auth::Listener>,
    group: Group,
    service: ControlService,
) {
    let mut accept_loops = tokio::task::JoinSet::new();
    for listener in listeners {
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::error!("cannot serve nodes and sentinels: {error}");
                continue;
            }
        };
        let raft = RaftServer::new(group.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let control =
            ControlServer::new(service.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let services = Services { raft, control };
        let incoming = Arc::clone(&auth_listener).incoming(listener);
        accept_loops.spawn(async move {
            let server = tonic::transport::Server::builder();
            if let Err(error) = server.serve_with_incoming(services, incoming).await {
                tracing::error!("the gRPC server stopped: {error}");
            }
        });
    }
    accept_loops.join_all().await;
}

/// A thread with its own runtime. Dropping it stops the thread and cancels its tasks.
struct Executor {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Executor {
    fn start(name: &str) -> Result<Executor, SentinelError> {
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(SentinelError::Thread)?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            // Resolves on the stop signal, or when the sender is dropped.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        });
        let thread = Some(thread.map_err(SentinelError::Thread)?);
        Ok(Executor { handle, stop: Some(stop), thread })
    }

    /// Runs the future on the thread and waits for its result. Not for use inside a runtime.
    fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let (done, result) = std::sync::mpsc::channel();
        self.handle.spawn(async move {
            let value = future.await;
            // Cannot fail: the caller is blocked on the receiver.
            let _ = done.send(value);
        });
        result.recv().expect("the task sends its result")
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            // The thread may have ended already.
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use slotward_failover::{Entry, Registration};
    use slotward_topology::{ClientEndpoints, Member as Run, NodeKind};
    use slotward_types::Incarnation;
    use tempfile::TempDir;

    use super::*;

    fn config(dir: &Path, peers: &[SentinelAddress], index: usize) -> SentinelConfig {
        SentinelConfig {
            bind: vec![IpAddr::from([127, 0, 0, 1])],
            port: peers[index].port,
            dir: dir.join(index.to_string()),
            peers: peers.to_vec(),
            raft_heartbeat_ms: 100,
            raft_election_ms: (300, 600),
            ..SentinelConfig::default()
        }
    }

    fn addresses() -> Vec<SentinelAddress> {
        let port = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listeners: Vec<_> = (0..6).map(|_| port()).collect();
        let port = |index: usize| listeners[index].local_addr().unwrap().port();
        let host = || "127.0.0.1".to_owned();
        (0..3)
            .map(|n| SentinelAddress { host: host(), port: port(n), grpc_port: port(n + 3) })
            .collect()
    }

    /// Proposes to the leader until the entry is applied.
    fn apply(sentinels: &[Sentinel], entry: &Entry) {
        loop {
            for sentinel in sentinels {
                let (group, entry) = (sentinel.group.clone(), entry.clone());
                let limit = Duration::from_secs(5);
                let done = sentinel.raft.run(async move { group.propose(entry, limit).await });
                if matches!(done, Ok(Ok(_))) {
                    return;
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn wait_for_version(sentinel: &Sentinel, version: u64) {
        let control = sentinel.server.control.clone();
        sentinel.control.run(async move {
            while control.view().await.expect("control task is running").topology.version < version
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }

    #[test]
    fn a_member_that_lacks_purged_entries_gets_a_snapshot() {
        let (dir, peers) = (TempDir::new().unwrap(), addresses());
        let start =
            |index| Sentinel::start_with(config(dir.path(), &peers, index), 20).expect("starts");
        let mut sentinels: Vec<Sentinel> = (0..3).map(start).collect();
        for port in 1..=100 {
            let member = Run { node: NodeId::from_bytes([1; 20]), incarnation: Incarnation(1) };
            let kind = NodeKind::Plain { group: "mymaster".into() };
            let (host, zone) = ("127.0.0.1".to_owned(), String::new());
            let registration = Registration {
                member,
                host,
                port,
                cport: 1,
                tls_port: 0,
                kind,
                zone,
                priority: 100,
                for_clients: ClientEndpoints::default(),
            };
            apply(&sentinels, &Entry::Register(registration));
        }
        let control = sentinels[0].server.control.clone();
        let version = sentinels[0].control.run(async move { control.view().await }).unwrap();
        let version = version.topology.version;
        drop(sentinels.pop());
        std::fs::remove_dir_all(dir.path().join("2")).unwrap();
        // Start with an empty disk. The others have purged the beginning of the log.
        sentinels.push(start(2));
        wait_for_version(&sentinels[2], version);
        drop(sentinels);
        let sentinels: Vec<Sentinel> = (0..3).map(start).collect();
        sentinels.iter().for_each(|sentinel| wait_for_version(sentinel, version));
        assert!(dir.path().join("2/raft/snapshot").exists(), "expected a snapshot to be installed");
    }
}
