//! The registry of connected clients, for `CLIENT LIST` and `CLIENT KILL`.
//!
//! A connection's task owns its state. The part that other threads need is published here, in
//! atomics that the task updates once per batch.
#![allow(unsafe_code)]

use std::any::Any;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize,
    Ordering,
};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{Shutdown, shutdown};
use slotward_config::{BufferLimit, Settings};
use slotward_runtime::clock;
use slotward_runtime::stream::Peer;
use slotward_topology::{EndpointType, Viewpoint};
use slotward_types::{Millis, UnixMillis};

use crate::acl::{Account, Usage};
use crate::client_buffers::{Buffer, ClientBuffers};
use crate::reserved_connections::ReservedConnections;
use crate::stats::{Counter, Stats};
use crate::totals::{COUNTED_FLAGS, Census, CensusEntry, ClientTotals};

/// Connection flags visible to other threads; see [`Client::has_flag`].
pub mod mark {
    /// Queues commands after `MULTI`.
    pub const MULTI: u32 = 1;
    /// A replica of this node.
    pub const REPLICA: u32 = 1 << 1;
    /// This node's master.
    pub const MASTER: u32 = 1 << 2;
    /// Waits in a blocking command.
    pub const BLOCKED: u32 = 1 << 3;
    /// Sent `READONLY`.
    pub const READONLY: u32 = 1 << 4;
    /// Sent `CLIENT NO-EVICT ON`.
    pub const NO_EVICT: u32 = 1 << 5;
    /// Sent `CLIENT NO-TOUCH ON`.
    pub const NO_TOUCH: u32 = 1 << 6;
    /// A watched key has changed.
    pub const DIRTY: u32 = 1 << 7;
    /// Will be closed once its reply is written.
    pub const CLOSING: u32 = 1 << 8;
    /// Connected over a Unix socket.
    pub const UNIX: u32 = 1 << 9;
    /// Has at least one subscription.
    pub const SUBSCRIBED: u32 = 1 << 10;
    /// Uses client-side caching (`CLIENT TRACKING`).
    pub const TRACKING: u32 = 1 << 11;
    /// Tracks in broadcast mode (`BCAST`).
    pub const BROADCAST: u32 = 1 << 12;
    /// Gets no invalidations for its own writes (`NOLOOP`).
    pub const NO_LOOP: u32 = 1 << 13;
    /// The client's tracking redirect target has disconnected.
    pub const REDIRECT_BROKEN: u32 = 1 << 14;
    /// In `MONITOR` mode.
    pub const MONITOR: u32 = 1 << 16;
    /// Connected over TLS.
    pub const TLS: u32 = 1 << 15;
    /// Connected over IPv6.
    pub const IPV6: u32 = 1 << 17;
    /// Blocked with a timeout.
    pub const HAS_TIMEOUT: u32 = 1 << 18;
    /// A client of a group's `proxy-port`. Closed when this node stops being master.
    pub const MASTER_ONLY: u32 = 1 << 19;
    /// A client of `proxy-read-port`, whose writes are refused.
    pub const READER: u32 = 1 << 20;
    /// Relayed to another node, which applies the timeouts.
    pub const RELAYED: u32 = 1 << 21;
    /// Carries the commands of proxy clients. Their entry applies timeouts and output limits.
    pub const PROXY_LINK: u32 = 1 << 22;
    /// Another node has reported the client's address.
    pub(super) const FORWARDED: u32 = 1 << 23;
    /// A client of a cluster's proxy port.
    pub const PROXY_CLIENT: u32 = 1 << 24;
    /// Receives maintenance notifications.
    pub const MAINTENANCE: u32 = 1 << 25;
    /// Can connect to an internal address in `MOVING`.
    pub const MOVING_ENDPOINT: u32 = 1 << 26;
    /// Sent `CLIENT CAPA redirect`.
    pub const REDIRECT: u32 = 1 << 27;
    /// A proxy client that waits for another node's reply.
    pub const FORWARDING: u32 = 1 << 28;
    /// Has asked for `MOVING` without an address.
    pub const MOVING_NULL: u32 = 1 << 29;
    /// Has been told the start of a maintenance operation, but not its end.
    pub const IN_MAINTENANCE: u32 = 1 << 30;
    /// Receives the keyspace notifications of all shards, instead of this node's.
    pub const CLUSTER_EVENTS: u32 = 1 << 31;
}

/// The letter that `CLIENT LIST` shows for each flag.
pub const FLAG_LETTERS: &[(u32, char)] = &[
    (mark::MONITOR, 'O'),
    (mark::REPLICA, 'S'),
    (mark::MASTER, 'M'),
    (mark::SUBSCRIBED, 'P'),
    (mark::MULTI, 'x'),
    (mark::BLOCKED, 'b'),
    (mark::TRACKING, 't'),
    (mark::REDIRECT_BROKEN, 'R'),
    (mark::BROADCAST, 'B'),
    (mark::DIRTY, 'd'),
    (mark::CLOSING, 'c'),
    (mark::UNIX, 'U'),
    (mark::READONLY, 'r'),
    (mark::NO_EVICT, 'e'),
    (mark::NO_TOUCH, 'T'),
    (mark::FORWARDED, 'F'),
    (mark::RELAYED, 'f'),
];

/// Set beside a client's worker index if the client must stay on that worker.
const PINNED: u32 = 1 << 16;

/// The state of a connection that is visible to the rest of the node.
#[derive(Debug)]
pub struct Client {
    /// The client ID, unique within the process.
    pub id: u64,
    /// See [`Client::writer_id`].
    writer_id: AtomicU64,
    /// The remote end of the socket.
    pub peer: Peer,
    /// The formatted addresses, computed lazily.
    address: OnceLock<Box<str>>,
    local: OnceLock<Box<str>>,
    /// The address reported by a proxy. For a link, that of its latest client.
    forwarded_for: Mutex<String>,
    /// Time at which the client connected.
    pub connected_at: UnixMillis,
    /// Cleared before the socket is closed, so that a reused descriptor is never shut down by
    /// mistake.
    socket: Mutex<Option<RawFd>>,
    killed: AtomicBool,
    /// Killed by [`Client::evict`].
    evicted: AtomicBool,
    /// See [`mark`].
    flags: AtomicU32,
    /// The selected database.
    pub db: AtomicU16,
    /// The RESP version: 2 or 3.
    pub protocol: AtomicU8,
    /// ID of the last command; `u16::MAX` before the first.
    pub last_command: AtomicU16,
    /// Time of the last request.
    pub last_active: AtomicI64,
    /// Number of queued commands; -1 outside `MULTI`.
    pub queued_commands: AtomicI32,
    /// Number of watched keys.
    watched_keys: AtomicU32,
    /// Bytes received that are not executed yet.
    pub input_bytes: AtomicU32,
    /// Spare capacity of the input buffer.
    pub(crate) input_spare: AtomicU32,
    /// Bytes of queued commands.
    pub queued_bytes: AtomicU64,
    /// Bytes used by subscriptions, watched keys and tracking state.
    pub state_bytes: AtomicU64,
    /// The memory that the client owns.
    pub buffers: ClientBuffers,
    /// Memory usage as last added to the total.
    pub(crate) accounted_bytes: AtomicU64,
    /// Monotonic time at which pending output first exceeded the soft limit; 0 if it is within the
    /// limit.
    pub soft_limit_since: AtomicU64,
    /// Bytes received.
    pub bytes_in: Counter,
    /// Bytes sent.
    pub bytes_out: Counter,
    /// Commands received.
    pub commands: Counter,
    /// The time that workers have spent on them, in clock ticks.
    pub busy_ticks: Counter,
    /// The part of both that the users' totals include.
    settled_usage: Usage,
    /// Reply bytes not yet written to the socket.
    pub output_bytes: AtomicU64,
    /// Bytes of queued push messages.
    pub mailbox_bytes: AtomicU64,
    /// Subscription counts, by `Scope::index`.
    pub subscriptions: [AtomicU32; 3],
    /// ID of the client that invalidations are redirected to; 0 if there is no redirect.
    pub redirect_id: AtomicU64,
    /// Index of the worker that serves the client, and the flag [`PINNED`].
    worker: AtomicU32,
    /// The host reported to this client for every node, overriding their announced addresses.
    pub(crate) announced_host: OnceLock<Arc<str>>,
    /// The authenticated user; `None` before authentication.
    pub account: ArcSwapOption<Account>,
    /// The client-supplied names.
    pub names: Mutex<Names>,
    /// The current blocking wait. Its type is known only to the blocking code.
    blocked: Mutex<Option<Weak<dyn Any + Send + Sync>>>,
    /// Set while the client is registered.
    census_entry: Mutex<Option<CensusEntry>>,
}

/// Client-supplied identification.
#[derive(Debug, Default, Clone)]
pub struct Names {
    /// `CLIENT SETNAME`.
    pub name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub lib_name: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub lib_version: String,
}

impl Client {
    /// The index of the worker that serves the client.
    pub fn worker(&self) -> u16 {
        self.worker.load(Ordering::Acquire) as u16
    }

    /// The ID that `NOLOOP` attributes this client's writes to. It differs from `id` only on a link.
    #[inline]
    pub fn writer_id(&self) -> u64 {
        self.writer_id.load(Ordering::Relaxed)
    }

    /// Attributes a link's next writes to one of its entry's clients.
    pub fn set_writer_id(&self, id: u64) {
        self.writer_id.store(id, Ordering::Relaxed);
    }

    /// Keeps the client on its worker, so that other threads can address messages to it there.
    pub fn pin(&self) {
        self.worker.fetch_or(PINNED, Ordering::AcqRel);
    }

    /// Whether the client must stay on its worker.
    pub fn is_pinned(&self) -> bool {
        self.worker.load(Ordering::Relaxed) & PINNED != 0
    }

    /// Assigns the client to another worker, unless it is pinned.
    pub fn try_set_worker(&self, worker: u16) -> bool {
        let unless_pinned = |word: u32| (word & PINNED == 0).then_some(worker.into());
        self.worker.try_update(Ordering::AcqRel, Ordering::Relaxed, unless_pinned).is_ok()
    }

    /// The client's memory usage.
    pub fn memory_bytes(&self) -> u64 {
        /// Overhead of the task and the registry entry.
        const TASK_BYTES: u64 = 2048;
        /// Input up to this size is in buffers borrowed from the worker.
        const BORROWED_INPUT_BYTES: u64 = 16 << 10;
        let input = u64::from(self.input_bytes.load(Ordering::Relaxed))
            + u64::from(self.input_spare.load(Ordering::Relaxed));
        (if input > BORROWED_INPUT_BYTES { input } else { 0 })
            + self.queued_bytes.load(Ordering::Relaxed)
            + self.state_bytes.load(Ordering::Relaxed)
            + self.output_bytes.load(Ordering::Relaxed)
            + self.mailbox_bytes.load(Ordering::Relaxed)
            + size_of::<Client>() as u64
            + TASK_BYTES
    }

    /// Whether `client-output-buffer-limit` and `maxmemory-clients` apply.
    pub fn has_output_limit(&self) -> bool {
        !self.has_flag(mark::PROXY_LINK)
    }

    /// Whether `maxmemory-clients` counts this client.
    pub(crate) fn is_evictable(&self) -> bool {
        self.has_output_limit() && !self.is_killed() && matches!(self.kind(), "normal" | "pubsub")
    }

    /// The size of the client's transaction, and of its largest request or reply.
    pub(crate) fn largest_message(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed) + self.buffers.largest_message()
    }

    /// Whether pending output exceeds the hard limit, or has exceeded the soft limit for too long.
    pub fn exceeds_output_limit(&self, limit: &BufferLimit) -> bool {
        if !self.has_output_limit() {
            return false;
        }
        let bytes = self.output_bytes.load(Ordering::Relaxed);
        if limit.hard_bytes > 0 && bytes > limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
            self.soft_limit_since.store(0, Ordering::Relaxed);
            return false;
        }
        let now = clock::boot_now();
        let since = match self.soft_limit_since.load(Ordering::Relaxed) {
            0 => now.0,
            since => since,
        };
        self.soft_limit_since.store(since, Ordering::Relaxed);
        now.since(Millis(since)).0 >= limit.soft_seconds.saturating_mul(1000)
    }

    /// Disconnects the client for exceeding its output buffer limit.
    pub fn kill_for_output_limit(&self, stats: &Stats, reason: &str) {
        tracing::warn!(client = self.id, "closing a client: {reason}");
        stats.output_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        self.kill();
    }

    fn new(id: u64, socket: Option<RawFd>, peer: Peer, now: UnixMillis, worker: u16) -> Client {
        Client {
            id,
            writer_id: AtomicU64::new(id),
            peer,
            address: OnceLock::new(),
            local: OnceLock::new(),
            forwarded_for: Mutex::default(),
            connected_at: now,
            socket: Mutex::new(socket),
            killed: AtomicBool::new(false),
            evicted: AtomicBool::new(false),
            flags: AtomicU32::new(0),
            db: AtomicU16::new(0),
            protocol: AtomicU8::new(2),
            last_command: AtomicU16::new(u16::MAX),
            last_active: AtomicI64::new(now.0),
            queued_commands: AtomicI32::new(-1),
            watched_keys: AtomicU32::new(0),
            input_bytes: AtomicU32::new(0),
            input_spare: AtomicU32::new(0),
            queued_bytes: AtomicU64::new(0),
            state_bytes: AtomicU64::new(0),
            buffers: ClientBuffers::default(),
            accounted_bytes: AtomicU64::new(0),
            soft_limit_since: AtomicU64::new(0),
            bytes_in: Counter::default(),
            bytes_out: Counter::default(),
            commands: Counter::default(),
            busy_ticks: Counter::default(),
            settled_usage: Usage::default(),
            output_bytes: AtomicU64::new(0),
            mailbox_bytes: AtomicU64::new(0),
            subscriptions: Default::default(),
            redirect_id: AtomicU64::new(0),
            worker: AtomicU32::new(worker.into()),
            announced_host: OnceLock::new(),

            account: ArcSwapOption::empty(),
            names: Mutex::default(),
            blocked: Mutex::default(),
            census_entry: Mutex::default(),
        }
    }

    /// An unlisted pseudo-client that represents the master while its stream is applied.
    pub fn for_master() -> Arc<Client> {
        let client = Client::unlisted();
        client.set_flag(mark::MASTER, true);
        client
    }

    /// An unlisted client without a socket.
    pub fn unlisted() -> Arc<Client> {
        Arc::new(Client::new(0, None, Peer::Named("".into()), UnixMillis(0), 0))
    }

    /// The user and address, for messages.
    pub fn user_and_address(&self) -> String {
        format!("{} from {}", self.user(), self.address())
    }

    /// The client's address.
    pub fn address(&self) -> Cow<'_, str> {
        match &self.peer {
            _ if self.is_forwarded() => Cow::Owned(self.forwarded_for.lock().clone()),
            Peer::Tcp(peer) => Cow::Borrowed(self.address.get_or_init(|| peer.to_string().into())),
            Peer::Named(name) => Cow::Borrowed(name),
        }
    }

    /// Whether the peer is a proxy.
    pub fn is_forwarded(&self) -> bool {
        self.has_flag(mark::FORWARDED)
    }

    /// Sets the address of the client behind a proxy.
    pub fn set_forwarded_for(&self, address: &str) {
        address.clone_into(&mut self.forwarded_for.lock());
        if !self.is_forwarded() {
            self.set_flag(mark::FORWARDED, true);
            self.set_flag(mark::UNIX, false);
        }
    }

    /// The local address.
    pub fn local(&self) -> &str {
        match &self.peer {
            Peer::Tcp(_) => self.local.get_or_init(|| {
                self.local_address().map_or_else(|| "?:0".into(), |local| local.to_string().into())
            }),
            Peer::Named(name) => name,
        }
    }

    fn local_address(&self) -> Option<SocketAddr> {
        self.with_socket(|socket| rustix::net::getsockname(socket).ok()?.try_into().ok())
    }

    /// Duplicates the socket. The connection stays open until the duplicate is closed too.
    pub fn dup_socket(&self) -> Option<OwnedFd> {
        self.with_socket(|socket| socket.try_clone_to_owned().ok())
    }

    /// Whether the peer has closed its end, even if input is still unread.
    pub fn has_hung_up(&self) -> bool {
        self.has_event(PollFlags::RDHUP)
    }

    /// Whether the connection is reset, or closed in both directions.
    pub fn is_broken(&self) -> bool {
        self.has_event(PollFlags::HUP)
    }

    fn has_event(&self, event: PollFlags) -> bool {
        let events = self.with_socket(|socket| {
            let mut polled = [PollFd::new(&socket, event)];
            rustix::event::poll(&mut polled, Some(&Timespec::default())).ok()
        });
        events.is_some_and(|count| count > 0)
    }

    /// The bytes in the socket that the client's machine has not accepted yet. This shrinks while a
    /// slow client reads, long before the socket is reported as writable again.
    pub fn unsent_bytes(&self) -> u64 {
        self.queued_bytes(libc::TIOCOUTQ).unwrap_or(0)
    }

    /// The length of a socket queue. `request` is `TIOCOUTQ` or, for TCP, `SIOCOUTQNSD`.
    fn queued_bytes(&self, request: libc::Ioctl) -> Option<u64> {
        self.with_socket(|socket| {
            let mut bytes: libc::c_int = 0;
            // SAFETY: the descriptor is open, and both requests write one `int`.
            let status = unsafe { libc::ioctl(socket.as_raw_fd(), request, &raw mut bytes) };
            u64::try_from(bytes).ok().filter(|_| status == 0)
        })
    }

    fn with_socket<T>(&self, action: impl FnOnce(BorrowedFd<'_>) -> Option<T>) -> Option<T> {
        let socket = self.socket.lock();
        // SAFETY: the descriptor is open while stored in `self.socket`, whose lock is held.
        action(unsafe { BorrowedFd::borrow_raw((*socket)?) })
    }

    /// Whether the client connected from this machine.
    pub fn is_local(&self) -> bool {
        let is_loopback = |peer: SocketAddr| peer.ip().to_canonical().is_loopback();
        match self.peer {
            Peer::Tcp(peer) => {
                is_loopback(peer)
                    && (!self.is_forwarded() || self.address().parse().is_ok_and(is_loopback))
            }
            Peer::Named(_) => self.has_flag(mark::UNIX),
        }
    }

    /// Records the client's address family and the host to announce to it.
    pub fn record_origin(&self, settings: &Settings) {
        let Peer::Tcp(peer) = self.peer else { return };
        let from = peer.ip();
        self.set_flag(mark::IPV6, from.to_canonical().is_ipv6());
        if let Some(host) = settings.announce_to.host_for(from) {
            self.announced_host.get_or_init(|| host.clone());
        }
    }

    /// The client's network context, which determines the node addresses reported to it.
    pub fn viewpoint(&self, settings: &Settings) -> Viewpoint {
        Viewpoint {
            host: self.announced_host.get().cloned(),
            over_tls: self.has_flag(mark::TLS),
            over_ipv6: self.has_flag(mark::IPV6),
            endpoint_type: match settings.cluster_preferred_endpoint_type {
                "hostname" => EndpointType::Hostname,
                "unknown-endpoint" => EndpointType::Unknown,
                _ => EndpointType::Ip,
            },
        }
    }

    /// Whether all of `bits` are set.
    #[inline]
    pub fn has_flag(&self, bits: u32) -> bool {
        self.flags.load(Ordering::Relaxed) & bits == bits
    }

    /// Whether any of `bits` is set.
    pub fn has_any_flag(&self, bits: u32) -> bool {
        self.flags.load(Ordering::Relaxed) & bits != 0
    }

    /// Sets or clears bits.
    pub fn set_flag(&self, bits: u32, on: bool) {
        let changed = if on {
            bits & !self.flags.fetch_or(bits, Ordering::Relaxed)
        } else {
            bits & self.flags.fetch_and(!bits, Ordering::Relaxed)
        };
        if changed & COUNTED_FLAGS != 0 {
            self.recount();
        }
    }

    /// The number of watched keys.
    pub fn watched_keys(&self) -> u32 {
        self.watched_keys.load(Ordering::Relaxed)
    }

    /// Sets the number of watched keys. Only the client's own task may.
    pub fn set_watched_keys(&self, count: u32) {
        if count != self.watched_keys() {
            self.watched_keys.store(count, Ordering::Relaxed);
            self.recount();
        }
    }

    /// The state is read under the lock, so the last of several racing changes is counted.
    fn recount(&self) {
        if let Some(entry) = &mut *self.census_entry.lock() {
            entry.update(self);
        }
    }

    /// The client's blocking wait, if it is blocked.
    pub fn blocked(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        if self.has_flag(mark::BLOCKED) { self.blocked.lock().as_ref()?.upgrade() } else { None }
    }

    /// Marks the client as blocked until [`Client::clear_blocked`].
    pub fn set_blocked(&self, wait: Weak<dyn Any + Send + Sync>, has_timeout: bool) {
        *self.blocked.lock() = Some(wait);
        self.set_flag(mark::HAS_TIMEOUT, has_timeout);
        self.set_flag(mark::BLOCKED, true);
    }

    /// Marks the client as no longer blocked.
    pub fn clear_blocked(&self) {
        self.set_flag(mark::BLOCKED | mark::HAS_TIMEOUT, false);
    }

    /// Kills the connection from another task by shutting its socket down; its own task then reads
    /// EOF.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.recount();
        let socket = self.socket.lock();
        if let Some(fd) = *socket {
            // SAFETY: `fd` is open while stored in `self.socket`, whose lock is held; `shutdown`
            // has no memory effects.
            let status = unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
            if status != 0 {
                tracing::debug!(client = self.id, "the killed client had already disconnected");
            }
        }
    }

    /// Like [`Client::kill`], but lets the client's task tell it why, if it reads its replies.
    pub fn evict(&self) {
        self.evicted.store(true, Ordering::Relaxed);
        self.killed.store(true, Ordering::Release);
        self.recount();
        // A request that is arriving wakes the task anyway. Its sender would get a connection reset
        // instead of the reason if the node stopped reading now.
        let is_sending = self.buffers.get(Buffer::Input) > 0
            && self.buffers.get(Buffer::Output) == 0
            && !self.has_flag(mark::BLOCKED);
        if !is_sending {
            self.wake_evicted();
        }
    }

    /// Ends whatever the task of an evicted client waits for. Call periodically until it is gone.
    pub fn wake_evicted(&self) {
        // A reply that only awaits a delayed ACK does not mean that the client has stopped reading.
        if self.queued_bytes(libc::SIOCOUTQNSD as _).unwrap_or_else(|| self.unsent_bytes()) > 0 {
            return self.kill();
        }
        self.with_socket(|socket| shutdown(socket, Shutdown::Read).ok());
    }

    /// Whether [`Client::evict`] has been called.
    pub fn is_evicted(&self) -> bool {
        self.is_killed() && self.evicted.load(Ordering::Relaxed)
    }

    /// Records the input buffer's unprocessed bytes and spare capacity.
    #[inline]
    pub fn record_input(&self, bytes: usize, spare: usize) {
        self.input_bytes.store(u32::try_from(bytes).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.input_spare.store(u32::try_from(spare).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Whether the client has been killed.
    #[inline]
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Reattaches a socket, and completes a kill that happened in the meantime.
    pub fn set_socket(&self, socket: RawFd) {
        *self.socket.lock() = Some(socket);
        if self.is_killed() {
            self.kill();
        }
    }

    /// Call this before the socket is closed.
    pub fn detach_socket(&self) {
        self.socket.lock().take();
    }

    /// The reply to `CLIENT GETREDIR`: -1 without tracking.
    pub fn redirection(&self) -> i64 {
        if self.has_flag(mark::TRACKING) {
            self.redirect_id.load(Ordering::Relaxed) as i64
        } else {
            -1
        }
    }

    /// The client type for `CLIENT LIST TYPE` and `CLIENT KILL TYPE`.
    pub fn kind(&self) -> &'static str {
        if self.has_flag(mark::MASTER) {
            "master"
        } else if self.has_flag(mark::REPLICA) {
            "replica"
        } else if self.has_flag(mark::SUBSCRIBED) {
            "pubsub"
        } else {
            "normal"
        }
    }

    /// The flag letters of `CLIENT LIST`.
    pub fn flag_letters(&self) -> String {
        let letters: String = FLAG_LETTERS
            .iter()
            .filter(|(bit, _)| self.has_flag(*bit))
            .map(|(_, letter)| *letter)
            .collect();
        if letters.is_empty() { "N".to_owned() } else { letters }
    }

    /// The username; `default` for an unauthenticated client.
    pub fn user(&self) -> String {
        let account = self.account.load();
        account.as_ref().map_or_else(|| "default".to_owned(), |account| account.display_name())
    }

    /// Adds the client's latest commands to its user's totals.
    pub fn settle_usage(&self) {
        let account = self.account.load();
        let total = account.as_ref().map(|account| &account.usage);
        self.settled_usage.advance(self.commands.get(), self.busy_ticks.get(), total);
    }

    /// Whether the client has declared itself a part of the control path: with `CLIENT NO-EVICT`, or by
    /// the name that sentinels and Slotward's tools use.
    pub fn is_operator(&self) -> bool {
        let name = &self.names.lock().name;
        self.has_flag(mark::NO_EVICT)
            || name.starts_with("sentinel-")
            || name.starts_with("slotward-")
    }

    /// The client's line of `CLIENT LIST`.
    pub fn describe(&self, now: UnixMillis, command: &str) -> String {
        let names = self.names.lock().clone();
        let seconds = |since: i64| (now.0 - since).max(0) / 1000;
        let input = self.input_bytes.load(Ordering::Relaxed);
        let output =
            self.output_bytes.load(Ordering::Relaxed) + self.mailbox_bytes.load(Ordering::Relaxed);
        let [received, sent, commands] =
            [&self.bytes_in, &self.bytes_out, &self.commands].map(Counter::get);
        let [channels, patterns, shard_channels] =
            std::array::from_fn(|at| self.subscriptions[at].load(Ordering::Relaxed));
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} \
             psub={patterns} ssub={shard_channels} multi={} qbuf={input} qbuf-free={} argv-mem=0 \
             multi-mem={} rbs=0 rbp=0 obl=0 oll={} omem={output} tot-mem={} events={} cmd={command} \
             user={} redir={} resp={} lib-name={} lib-ver={} watch={} io-thread={} \
             tot-net-in={received} tot-net-out={sent} tot-cmds={commands} capa={} \
             tot-cpu-usec={}",
            self.id,
            self.address(),
            self.local(),
            self.socket.lock().unwrap_or(-1),
            names.name,
            seconds(self.connected_at.0),
            seconds(self.last_active.load(Ordering::Relaxed)),
            self.flag_letters(),
            self.db.load(Ordering::Relaxed),
            self.queued_commands.load(Ordering::Relaxed),
            self.input_spare.load(Ordering::Relaxed),
            self.queued_bytes.load(Ordering::Relaxed),
            u32::from(output > 0),
            self.memory_bytes(),
            if output > 0 { "rw" } else { "r" },
            self.user(),
            self.redirection(),
            self.protocol.load(Ordering::Relaxed),
            names.lib_name,
            names.lib_version,
            self.watched_keys(),
            self.worker(),
            if self.has_flag(mark::REDIRECT) { "r" } else { "" },
            clock::ticks_to_micros(self.busy_ticks.get()),
        )
    }
}

/// All connections of the node.
#[derive(Debug, Default)]
pub struct Clients {
    next_id: AtomicU64,
    /// Running total of client memory.
    pub memory: AtomicU64,
    /// The total of all buffers at which to look for clients to evict again.
    pub recheck_bytes: AtomicU64,
    /// Held during client eviction.
    pub(crate) eviction_lock: Mutex<()>,
    registered: RwLock<BTreeMap<u64, Arc<Client>>>,
    /// The number of registered clients, which the acceptor can read without a lock.
    registered_count: AtomicUsize,
    census: Arc<Census>,
    /// Connections accepted but not yet registered.
    pub pending_count: AtomicUsize,
    /// The connections beyond `maxclients`.
    pub reserved: Arc<ReservedConnections>,
    /// Whether workers serve connections through `io_uring`.
    pub uses_io_uring: AtomicBool,
}

impl Clients {
    /// Registers a new connection.
    pub fn register(&self, socket: RawFd, peer: Peer, now: UnixMillis, worker: u16) -> Arc<Client> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed) + 1;
        let is_unix = matches!(peer, Peer::Named(_));
        let client = Arc::new(Client::new(id, Some(socket), peer, now, worker));
        client.set_flag(mark::UNIX, is_unix);
        *client.census_entry.lock() = Some(CensusEntry::new(self.census.clone()));
        client.recount();
        self.registered.write().insert(id, client.clone());
        self.registered_count.fetch_add(1, Ordering::Relaxed);
        client
    }

    /// Unregisters a connection.
    pub fn unregister(&self, id: u64) {
        if let Some(client) = self.registered.write().remove(&id) {
            client.settle_usage();
            *client.census_entry.lock() = None;
            let bytes = client.accounted_bytes.swap(0, Ordering::Relaxed);
            self.memory.fetch_sub(bytes, Ordering::Relaxed);
            self.registered_count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Kills a connection and unregisters it immediately, without waiting for its task.
    pub fn disconnect(&self, client: &Client) {
        client.kill();
        self.unregister(client.id);
    }

    /// Closes the clients that have a flag.
    pub fn kill_flagged(&self, flag: u32) {
        self.all().iter().filter(|client| client.has_flag(flag)).for_each(|client| client.kill());
    }

    /// Brings the totals of all users up to date.
    pub fn settle_usage(&self) {
        self.all().iter().for_each(|client| client.settle_usage());
    }

    /// Looks up a connection by ID.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.registered.read().get(&id).cloned()
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.registered_count.load(Ordering::Relaxed) + self.pending_count.load(Ordering::Relaxed)
    }

    /// All clients, oldest first.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.registered.read().values().cloned().collect()
    }

    /// Returns up to `limit` clients with IDs above `cursor`, and advances the cursor, which wraps
    /// to 0 at the end.
    pub fn next_batch(&self, cursor: &mut u64, limit: usize) -> Vec<Arc<Client>> {
        let registered = self.registered.read();
        let batch: Vec<_> =
            registered.range(*cursor + 1..).take(limit).map(|(_, client)| client.clone()).collect();
        *cursor = batch.last().filter(|_| batch.len() == limit).map_or(0, |client| client.id);
        batch
    }

    /// Aggregates statistics over all clients.
    pub fn totals(&self) -> ClientTotals {
        self.census.totals(self.registered.read().values(), clock::unix_now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_all_clients() {
        let clients = Clients::default();
        for _ in 0..5 {
            clients.register(7, Peer::Named("".into()), UnixMillis(0), 0);
        }
        clients.unregister(4);
        let mut cursor = 0;
        let mut batch = || -> Vec<u64> {
            clients.next_batch(&mut cursor, 2).iter().map(|client| client.id).collect()
        };
        assert_eq!([batch(), batch(), batch()], [vec![1, 2], vec![3, 5], vec![]]);
        assert_eq!(batch(), [1, 2], "and again");
        assert_eq!(clients.totals().clients, 4);
    }

    #[test]
    fn a_client_describes_itself() {
        let clients = Clients::default();
        let peer = Peer::Tcp("1.2.3.4:5".parse().unwrap());
        let client = clients.register(7, peer, UnixMillis(1000), 0);
        client.set_flag(mark::MULTI | mark::READONLY, true);
        client.names.lock().name = "joe".into();
        let line = client.describe(UnixMillis(3500), "client|list");
        for batch in ["id=1 ", " addr=1.2.3.4:5 ", " name=joe ", " age=2 ", " flags=xr ", " fd=7 "]
        {
            assert!(line.contains(batch), "{batch} in {line}");
        }
        client.set_flag(mark::MULTI | mark::READONLY, false);
        assert_eq!(client.flag_letters(), "N");
        client.detach_socket();
        client.kill();
        assert!(client.is_killed());
        clients.unregister(1);
        assert_eq!(clients.count(), 0);
    }

    #[test]
    fn ipv6_clients_are_normal_clients() {
        let peer = Peer::Tcp("[2001:db8::1]:5".parse().unwrap());
        let client = Clients::default().register(7, peer, UnixMillis(0), 0);
        client.record_origin(slotward_config::Config::new().settings());
        assert!(client.has_flag(mark::IPV6));
        assert_eq!(client.flag_letters(), "N");
    }
}
