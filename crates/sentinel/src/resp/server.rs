//! The accept loop and client connections: reads commands, writes replies and events.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use slotward_acl::{Defaults, Log, Users};
use slotward_commands::{CommandLookup, Flags};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits, Reply, Span};
use slotward_system::SpareDescriptor;
use slotward_tls::{Handshakes, Tls, Wire};
use slotward_topology::{EndpointType, ReplyCache, Viewpoint};
use slotward_types::glob_match;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpListener;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use super::audit::Audit;
use super::clients::Client;
use super::commands::{self, Call, FollowUp, HandlerResult};
use super::pause::Pause;
use super::sentinel::NO_MAJORITY;
use super::session::{ReplyMode, Session};
use super::table::TABLE;
use super::view_cache::ViewCache;
use super::{user_files, users, watched};
use crate::config::SentinelConfig;
use crate::control::Control;
use crate::encryption;
use crate::events::{Event, for_client};
use crate::process::SentinelError;
use crate::raft::Member;
use crate::report::RateLimitedLog;
use crate::watched::MonitoredGroups;

/// Request size limits. Sentinel commands are short.
const LIMITS: Limits =
    Limits { bulk_bytes_max: 1 << 20, args_max: 1 << 10, inline_bytes_max: 64 << 10 };
/// The connections that are accepted beyond `maxclients`.
const RESERVED_CLIENTS_MAX: usize = 16;
const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";
/// Maximum number of connections still unauthenticated after [`AUTH_GRACE`]. The oldest are closed
/// first.
const UNAUTHENTICATED_MAX: usize = 256;
const AUTH_GRACE: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 16 << 10;
/// Reply buffer size that triggers a write, even if more commands are pending.
const WRITE_BYTES: usize = 256 << 10;

/// State shared by all connections.
pub(crate) struct Server {
    /// Handle to the control task.
    pub(crate) control: Control,
    views: ViewCache,
    pub(super) cluster_replies: ReplyCache,
    /// This sentinel.
    pub(crate) me: Member,
    /// The port that clients connect to.
    pub(crate) port: u16,
    /// The path of the configuration file; empty if there is none.
    pub(super) config_file: String,
    /// Per-client overrides of the announced hosts.
    pub(crate) announce_to: slotward_config::ClientHosts,
    /// The groups monitored with the Redis Sentinel protocol.
    pub(crate) watched: MonitoredGroups,
    /// The ACL users.
    users: Mutex<Arc<Users>>,
    /// The permissions of a new user.
    pub(super) user_defaults: Defaults,
    acl_log: Mutex<Log>,
    /// The setting `acllog-max-len`.
    pub(super) acl_log_len_max: usize,
    pub(super) pause: Pause,
    /// The setting `protected-mode`.
    is_protected: bool,
    /// The audit log.
    pub(super) audit: Audit,
    /// Sets the log level.
    pub(crate) set_log_level: fn(&str),
    /// Maximum number of concurrent clients.
    pub(crate) clients_max: usize,
    /// The connections beyond that number, oldest first.
    reserved_clients: Mutex<VecDeque<Weak<Client>>>,
    /// The client idle timeout, if any.
    idle_timeout: Option<Duration>,
    /// The idle timeout for unauthenticated clients.
    auth_timeout: Option<Duration>,
    /// The sentinel's certificates.
    pub(super) tls: Option<Arc<Tls>>,
    /// When the process started.
    pub(crate) started_at: Instant,
    /// Set when shutdown is requested.
    pub(crate) stop: watch::Sender<bool>,
    /// The connections that sent `SHUTDOWN`. They stay open until exit, so that a script can then
    /// start another process on the same ports.
    shutdown_clients: Mutex<Vec<(ReadHalf<Wire>, WriteHalf<Wire>)>>,
    pub(super) stats: Stats,
    /// The connected clients.
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
}

/// The totals since startup.
#[derive(Debug, Default)]
pub(super) struct Stats {
    pub(super) connections: AtomicU64,
    pub(super) commands: AtomicU64,
}

impl Server {
    /// Creates a server with no clients.
    pub(crate) fn new(
        config: &SentinelConfig,
        me: Member,
        control: Control,
        watched: MonitoredGroups,
    ) -> Result<Server, SentinelError> {
        let settings = config.settings.settings();
        let mut users = user_files::from_config(&config.settings).map_err(SentinelError::Users)?;
        watched.with(|state| state.passwords.restore(&TABLE.registry, &mut users));
        let idle_timeout = Duration::from_secs(settings.timeout);
        Ok(Server {
            control,
            views: ViewCache::default(),
            cluster_replies: ReplyCache::default(),
            me,
            port: config.port,
            config_file: config
                .file
                .as_ref()
                .map(|path| path.display().to_string())
                .unwrap_or_default(),
            announce_to: config.announce_to.clone(),
            watched,
            users: Mutex::new(Arc::new(users)),
            user_defaults: user_files::defaults(settings),
            acl_log: Mutex::default(),
            acl_log_len_max: usize::try_from(settings.acllog_max_len).unwrap_or(usize::MAX),
            pause: Pause::default(),
            is_protected: settings.protected_mode,
            audit: Audit::default(),
            set_log_level: config.set_log_level,
            clients_max: config.clients_max,
            reserved_clients: Mutex::default(),
            idle_timeout: Some(idle_timeout).filter(|limit| !limit.is_zero()),
            auth_timeout: Some(Duration::from_secs(settings.auth_timeout))
                .filter(|limit| !limit.is_zero()),
            tls: config.security.as_ref().map(|security| Arc::clone(&security.tls)),
            started_at: Instant::now(),
            stop: watch::Sender::new(false),
            shutdown_clients: Mutex::default(),
            stats: Stats::default(),
            clients: Mutex::default(),
        })
    }

    /// Returns a snapshot of the ACL users.
    pub(crate) fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.lock().expect("the lock is not poisoned"))
    }

    /// Updates the ACL users atomically.
    pub(super) fn change_users(
        &self,
        edit: impl FnOnce(&mut Users) -> HandlerResult,
    ) -> HandlerResult {
        let mut users = self.users.lock().expect("the lock is not poisoned");
        let mut changed = Users::clone(&users);
        edit(&mut changed)?;
        *users = Arc::new(changed);
        Ok(())
    }

    /// The recent denials.
    pub(super) fn acl_log(&self) -> MutexGuard<'_, Log> {
        self.acl_log.lock().expect("the lock is not poisoned")
    }

    /// Whether a connection has this ID.
    pub(super) fn has_client(&self, id: u64) -> bool {
        self.clients.lock().expect("the lock is not poisoned").contains_key(&id)
    }

    /// The current line in `CLIENT LIST` of the connection that is running a command.
    pub(super) fn describe_client(&self, session: &Session) -> String {
        let client =
            self.clients.lock().expect("the lock is not poisoned").get(&session.id).cloned();
        let client = client.unwrap_or_else(|| Client::new(session));
        client.update(session);
        client.describe()
    }

    /// The connections, oldest first.
    pub(super) fn clients(&self) -> Vec<Arc<Client>> {
        let clients = self.clients.lock().expect("the lock is not poisoned");
        clients.values().cloned().collect()
    }

    /// The number of connected clients.
    pub(super) fn client_count(&self) -> usize {
        self.clients.lock().expect("the lock is not poisoned").len()
    }

    /// Admits a connection beyond `maxclients`. It replaces the oldest such one, so that an application
    /// that leaks connections locks out neither administrators nor clients that look for the master.
    fn reserve(&self, client: &Arc<Client>) {
        let mut reserved = self.reserved_clients.lock().expect("the lock is not poisoned");
        reserved.retain(|client| client.strong_count() > 0);
        reserved.push_back(Arc::downgrade(client));
        if reserved.len() > RESERVED_CLIENTS_MAX.min(self.clients_max)
            && let Some(oldest) = reserved.pop_front().and_then(|client| client.upgrade())
        {
            oldest.kill_signal.notify_one();
        }
    }

    /// Closes the oldest unauthenticated connections among those with an id up to `last_id`.
    fn limit_unauthenticated(&self, last_id: u64) {
        let clients = self.clients().into_iter().rev();
        let unauthenticated =
            clients.filter(|client| client.id <= last_id && client.info().user.is_none());
        unauthenticated
            .skip(UNAUTHENTICATED_MAX.min(self.clients_max / 2))
            .for_each(|client| client.kill_signal.notify_one());
    }

    /// Closes the connections of deleted users.
    pub(super) fn kill_clients_of_deleted_users(&self) {
        let users = self.users();
        for client in self.clients() {
            if client.info().user.is_some_and(|user| users.get(&user).is_none()) {
                client.kill_signal.notify_one();
            }
        }
    }
}

/// Accepts connections until the sentinel stops.
pub(crate) async fn serve(server: Arc<Server>, tls: Option<Arc<Tls>>, listener: TcpListener) {
    let mut log = RateLimitedLog::new(Duration::from_secs(5));
    let mut spare_fd = SpareDescriptor::default();
    // A TLS client cannot be sent an error without a handshake.
    let reply: &[u8] = if tls.is_some() { b"" } else { MAX_CLIENTS_ERROR };
    let mut audit_timer = tokio::time::interval(Duration::from_secs(5));
    let mut grace_timer = tokio::time::interval(AUTH_GRACE);
    let mut last_id = 0;
    let mut handshakes = Handshakes::default();
    loop {
        handshakes.wait_for_capacity().await;
        let accepted = tokio::select! {
            _ = grace_timer.tick() => {
                server.limit_unauthenticated(last_id);
                last_id = server.stats.connections.load(Ordering::Relaxed);
                continue;
            }
            accepted = listener.accept() => accepted,
            _ = audit_timer.tick() => {
                server.audit.tick();
                continue;
            }
        };
        match accepted {
            Ok((stream, peer)) => {
                let server = Arc::clone(&server);
                let tls = tls.clone();
                // A disconnect during the handshake is not logged.
                let handshake = tokio::spawn(async move {
                    stream.set_nodelay(true)?;
                    let wire = match &tls {
                        Some(tls) => slotward_tls::accept(tls, stream).await?,
                        None => Wire::Plain(stream),
                    };
                    tokio::spawn(Connection::run(server, wire, peer));
                    io::Result::Ok(())
                });
                handshakes.add(handshake.abort_handle());
            }
            Err(error)
                if SpareDescriptor::is_needed(&error) && spare_fd.refuse(&listener, reply) > 0 => {}
            Err(error) => {
                log.warn(|| format!("cannot accept a connection: {error}"));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

struct Connection {
    server: Arc<Server>,
    session: Session,
    client: Arc<Client>,
    events: Option<Receiver<Arc<Event>>>,
    output: WriteHalf<Wire>,
    input: ReadHalf<Wire>,
    buffer: Vec<u8>,
    decoder: CommandDecoder,
    spans: Vec<Span>,
}

/// Whether to keep serving a connection.
#[derive(PartialEq, Eq)]
enum Next {
    Continue,
    Close,
    /// Shut down the process.
    Stop,
}

impl Connection {
    async fn run(server: Arc<Server>, wire: Wire, peer: SocketAddr) -> io::Result<()> {
        let over_tls = matches!(wire, Wire::Secured(_));
        let is_trusted = wire.has_peer_certificate() || peer.ip().to_canonical().is_loopback();
        let local_address = wire.socket().local_addr()?.to_string();
        let (input, output) = tokio::io::split(wire);
        let session = Session {
            id: server.stats.connections.fetch_add(1, Ordering::Relaxed) + 1,
            address: peer.to_string(),
            local_address,
            viewpoint: Viewpoint {
                host: server.announce_to.host_for(peer.ip()).cloned(),
                over_tls,
                over_ipv6: peer.ip().to_canonical().is_ipv6(),
                endpoint_type: EndpointType::Ip,
            },
            user: users::initial_user(&server),
            is_reserved: server.client_count() >= server.clients_max,
            is_untrusted: server.is_protected && !is_trusted,
            ..Session::default()
        };
        let client = Client::new(&session);
        let _registration = Registration::new(&server, &client);
        if session.is_reserved {
            server.reserve(&client);
        }
        let mut connection = Connection {
            server: Arc::clone(&server),
            session,
            client,
            events: None,
            output,
            input,
            buffer: Vec::new(),
            decoder: CommandDecoder::default(),
            spans: Vec::new(),
        };
        if connection.serve().await? == Next::Stop {
            let Connection { input, output, .. } = connection;
            server.shutdown_clients.lock().expect("the lock is not poisoned").push((input, output));
            server.stop.send_replace(true);
        }
        Ok(())
    }

    async fn serve(&mut self) -> io::Result<Next> {
        loop {
            self.buffer.reserve(READ_BYTES);
            // Subscribers are exempt from the idle timeout.
            let idle_timeout = self.server.idle_timeout.filter(|_| !self.session.is_subscribed());
            let auth_timeout = self.server.auth_timeout.filter(|_| self.session.user.is_none());
            let idle_timeout = idle_timeout.into_iter().chain(auth_timeout).min();
            let next = tokio::select! {
                read = self.input.read_buf(&mut self.buffer) => match read? {
                    0 => Next::Close,
                    _ => self.execute().await?,
                },
                () = self.client.kill_signal.notified() => Next::Close,
                () = sleep_or_pending(idle_timeout) => Next::Close,
                event = next_event(&mut self.events) => match event {
                    Ok(event) => self.deliver(&event).await?,
                    // Disconnect a slow subscriber rather than drop events silently.
                    Err(RecvError::Lagged(_) | RecvError::Closed) => Next::Close,
                },
            };
            if next != Next::Continue {
                return Ok(next);
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let writing = async {
            self.output.write_all(bytes).await?;
            // TLS may buffer a record until flushed.
            self.output.flush().await
        };
        match self.session.user {
            Some(_) => writing.await,
            None => tokio::time::timeout(AUTH_GRACE, writing).await?,
        }
    }

    /// Executes the complete commands in the buffer and writes their replies.
    async fn execute(&mut self) -> io::Result<Next> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut reply = Reply::new(Vec::new(), self.session.protocol);
        let mut start = 0;
        let next = loop {
            let limits =
                if self.session.user.is_some() { &LIMITS } else { &Limits::UNAUTHENTICATED };
            match self.decoder.decode(&mut buffer, start, &mut self.spans, limits) {
                Ok(Decoded::Command { end }) => {
                    let mut spans = std::mem::take(&mut self.spans);
                    let next = self.command(Args::new(&buffer, &spans), &mut reply).await?;
                    spans.clear();
                    self.spans = spans;
                    start = end;
                    if next != Next::Continue {
                        break next;
                    }
                    if reply.len() >= WRITE_BYTES {
                        self.write(reply.as_bytes()).await?;
                        reply.buffer_mut().clear();
                    }
                }
                Ok(Decoded::Incomplete { .. }) => break Next::Continue,
                Err(error) => {
                    reply.error(&format!("ERR {error}"));
                    break Next::Close;
                }
            }
        };
        buffer.drain(..start);
        // Rebase the spans of a partially parsed command.
        self.spans.iter_mut().for_each(|span| span.start -= start as u32);
        self.buffer = buffer;
        self.client.update(&self.session);
        self.write(reply.as_bytes()).await?;
        Ok(next)
    }

    /// Runs a command, subject to `CLIENT PAUSE` and `CLIENT REPLY`.
    async fn command(&mut self, args: Args<'_>, reply: &mut Reply) -> io::Result<Next> {
        if args.is_empty() {
            return Ok(Next::Continue);
        }
        let flags = match TABLE.registry.find(args) {
            CommandLookup::Command(id) => TABLE.registry.flags(id),
            _ => Flags::NONE,
        };
        if self.server.pause.applies_to(flags) {
            self.write(reply.as_bytes()).await?;
            reply.buffer_mut().clear();
            tokio::select! {
                () = self.server.pause.wait(flags) => {}
                () = self.client.kill_signal.notified() => return Ok(Next::Close),
            }
        }
        self.session.reply_mode = self.session.reply_mode.next();
        let reply_start = reply.len();
        let next = self.run_command(args, reply).await?;
        // Confirmations of subscriptions are pushed like events.
        let is_push = flags.contains(Flags::PUBSUB.union(Flags::WHILE_SUBSCRIBED));
        if self.session.reply_mode != ReplyMode::On && !is_push {
            reply.truncate(reply_start);
        }
        Ok(next)
    }

    async fn run_command(&mut self, args: Args<'_>, reply: &mut Reply) -> io::Result<Next> {
        let view = self.server.views.get(&self.server.control, &self.session.viewpoint);
        let Some(view) = view.await else { return Ok(Next::Close) };
        let mut call = Call {
            server: &self.server,
            session: &mut self.session,
            view: &view,
            args,
            reply,
            skip_audit: false,
            follow_up: FollowUp::Nothing,
        };
        commands::execute(&mut call);
        let then = call.follow_up;
        if self.session.is_subscribed() != self.events.is_some() {
            self.events =
                self.session.is_subscribed().then(|| self.server.control.events.subscribe());
        }
        match then {
            FollowUp::Nothing => return Ok(Next::Continue),
            FollowUp::Close => return Ok(Next::Close),
            FollowUp::FailOver(request) => {
                if self.server.control.fail_over(request).await {
                    reply.ok();
                } else {
                    reply.error(NO_MAJORITY);
                }
            }
            FollowUp::RemoveUnreachable(only) => self.server.control.remove_unreachable(only).await,
            FollowUp::Join(addresses) => self.server.control.add_peer_hints(addresses).await,
            FollowUp::SetRetired(is_retired) => self.server.control.set_retired(is_retired).await,
            FollowUp::SetTiming(timing) => self.server.control.set_timing(timing).await,
            FollowUp::Release(group, epoch) => {
                match watched::release(&self.server, &group, epoch).await {
                    Ok(()) => reply.ok(),
                    Err(text) => reply.error(&text),
                }
            }
            FollowUp::ForgetRelease(group) => watched::forget_release(&self.server, group).await,
            FollowUp::Rekey => {
                let settings =
                    self.server.watched.with(|state| Arc::clone(state.config.settings()));
                let started = slotward_tasks::spawn_blocking(move || encryption::rekey(&settings));
                match started.await.map_err(io::Error::other)? {
                    Ok(()) => reply.simple("Background rekeying started"),
                    Err(error) => reply.error(&format!("ERR {error}")),
                }
            }
            FollowUp::Stop => return Ok(Next::Stop),
        }
        // The next view must wait for what this command has sent to the control task.
        self.server.control.count_change();
        Ok(Next::Continue)
    }

    async fn deliver(&mut self, event: &Event) -> io::Result<Next> {
        if !users::may_stay_subscribed(&self.server, &self.session) {
            return Ok(Next::Close);
        }
        let Some(notice) = for_client(event, &self.session.viewpoint) else {
            return Ok(Next::Continue);
        };
        let message = notice.to_string();
        let message = message.as_bytes();
        let mut reply = Reply::new(Vec::new(), self.session.protocol);
        let channel = event.channel.as_bytes();
        if self.session.channels.contains(channel) {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(channel);
            reply.bulk(message);
        }
        for pattern in self.session.patterns.iter().filter(|p| glob_match(p, channel)) {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
            reply.bulk(channel);
            reply.bulk(message);
        }
        self.write(reply.as_bytes()).await?;
        Ok(Next::Continue)
    }
}

/// Sleeps for `limit`, or forever if there is none.
async fn sleep_or_pending(limit: Option<Duration>) {
    match limit {
        Some(limit) => tokio::time::sleep(limit).await,
        None => std::future::pending().await,
    }
}

/// Waits for the next event. Never resolves without a subscription.
async fn next_event(events: &mut Option<Receiver<Arc<Event>>>) -> Result<Arc<Event>, RecvError> {
    match events {
        Some(events) => events.recv().await,
        None => std::future::pending().await,
    }
}

/// A guard that keeps a connection in the client registry.
struct Registration<'s>(&'s Server, u64);

impl<'s> Registration<'s> {
    fn new(server: &'s Server, client: &Arc<Client>) -> Self {
        let mut clients = server.clients.lock().expect("the lock is not poisoned");
        clients.insert(client.id, Arc::clone(client));
        Registration(server, client.id)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut clients = self.0.clients.lock().expect("the lock is not poisoned");
        clients.remove(&self.1);
    }
}
