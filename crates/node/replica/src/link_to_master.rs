//! The link to the master that this node follows.
//!
//! One task runs for the node's lifetime and follows the latest target: it connects, handshakes,
//! loads an RDB if needed, applies the stream, and reconnects on failure. A new target cancels the
//! current link, after any stream data already received has been applied.

use std::cell::Cell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_client::refusals::{self, Link};
use slotward_engine::apply::{ApplyError, BatchApplier, OnHang};
use slotward_engine::node::Node;
use slotward_engine::node::capacity::CapacityError;
use slotward_engine::state::master_link::{
    LinkPhase, MasterLink, ReplicationTarget, VersionedTarget,
};
use slotward_engine::worker::Worker;
use slotward_failover::NodeEvent;
use slotward_replication::{
    BadFrame, Freshness, Handshake, HandshakeError, HandshakeParams, Identities, LinkDecoder,
    Resume, StreamError, StreamLimits, StreamParser, SyncGrant,
};
use slotward_runtime::clock;
use slotward_runtime::random::random_id;
use slotward_storage::load::LoadError;
use slotward_types::{ReplId, ReplOffset};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::ReplicaSubsystem;
use crate::backoff::ReconnectBackoff;
use crate::stream::{Streaming, progress_ticks};
use crate::wire::{Wire, repl_timeout};

/// Interval for keepalives to the master and for timeout checks.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the replication target changed")]
    Replaced,
    #[error("the master closed the link")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out waiting for the master")]
    TimedOut,
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("the master's handshake has a line that is too long")]
    LineTooLong,
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("the master sent unexpected data after the RDB")]
    TrailingData,
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    Capacity(#[from] CapacityError),
    #[error("{0:#}")]
    Rollback(anyhow::Error),
}

impl LinkError {
    /// Whether this node rejected the master's data, so that a retry would fail the same way.
    fn is_refusal(&self) -> bool {
        match self {
            LinkError::Load(error) => error.is_permanent(),
            LinkError::Stream(_) | LinkError::Apply(_) => true,
            _ => false,
        }
    }
}

/// Follows the current replication target, for the node's lifetime.
pub(crate) async fn run_link(worker: Rc<Worker>) {
    let node = worker.node.clone();
    let link = &node.replication.link;
    let mut targets = link.targets.subscribe();
    // The files of a node that starts as a replica have come from that master.
    let mut is_configured = node.live.load().settings.replicaof.is_some();
    loop {
        let VersionedTarget { version, target } = targets.borrow_and_update().clone();
        link.active_version.send_replace(version);
        match target {
            None => {
                link.set_phase(LinkPhase::None);
                if targets.changed().await.is_err() {
                    return;
                }
            }
            Some(target) => {
                let to_master = LinkToMaster {
                    worker: worker.clone(),
                    node: node.clone(),
                    target,
                    has_followed: Cell::new(std::mem::take(&mut is_configured)),
                    has_dropped_data: Cell::new(false),
                    is_loading_file: Cell::new(false),
                    has_spool_failed: Cell::new(false),
                };
                to_master.follow(&mut targets).await;
            }
        }
    }
}

/// Replicates from one target.
pub(super) struct LinkToMaster {
    pub(super) worker: Rc<Worker>,
    pub(super) node: Arc<Node>,
    pub(super) target: Arc<ReplicationTarget>,
    /// The data have come from this target.
    pub(super) has_followed: Cell<bool>,
    /// The running full sync has dropped the old data.
    pub(super) has_dropped_data: Cell<bool>,
    /// The last full sync has all of its snapshot in a file, and no longer needs the master.
    pub(super) is_loading_file: Cell<bool>,
    /// The last full sync could not write that file.
    pub(super) has_spool_failed: Cell<bool>,
}

/// Receives changes of the replication target.
pub(super) type TargetReceiver = watch::Receiver<VersionedTarget>;

impl LinkToMaster {
    pub(super) fn link(&self) -> &MasterLink {
        &self.node.replication.link
    }

    /// Replicates until the target changes.
    async fn follow(&self, targets: &mut TargetReceiver) {
        let ReplicationTarget { host, port, .. } = &*self.target;
        tracing::info!(host, port, "following a master");
        self.link().down_since.store(clock::boot_now().0, Ordering::Relaxed);
        *self.link().refusal.lock() = None;
        *self.link().error.lock() = None;
        self.link().needs_full_sync.store(false, Ordering::Relaxed);
        let mut backoff = ReconnectBackoff::default();
        loop {
            self.link().set_phase(LinkPhase::Connect);
            let started_at = Instant::now();
            let error = self.attempt(targets).await;
            let phase = self.link().phase();
            let was_up = phase == LinkPhase::Up;
            let uptime = self.link().uptime();
            self.link().set_phase(LinkPhase::Connect);
            if matches!(error, LinkError::Replaced) {
                return;
            }
            let closed = was_up && is_closed_by_peer(&error);
            self.node.replication.emit_event(NodeEvent::LinkDown { closed });
            if let LinkError::Io(error) = &error {
                refusals::record(Link::Replication, (host, *port), &error.to_string());
            }
            *self.link().error.lock() = Some(error.to_string());
            let delay = if error.is_refusal() {
                backoff.after_refusal(uptime)
            } else {
                backoff.after_disconnect(was_up, started_at.elapsed())
            };
            match (phase, &error) {
                _ if error.is_refusal() => {
                    tracing::error!(
                        host,
                        port,
                        "== CRITICAL == the link to the master is given up for {} s: {error}",
                        delay.as_secs()
                    );
                    *self.link().refusal.lock() = Some(error.to_string());
                }
                (LinkPhase::Connecting | LinkPhase::Handshake, LinkError::TimedOut) => {
                    tracing::warn!(host, port, "Timeout connecting to the MASTER...");
                }
                (LinkPhase::Syncing, _) => {
                    tracing::warn!(host, port, "the master's data set ended early: {error}");
                }
                _ => tracing::info!(host, port, was_up, "the link to the master ended: {error}"),
            }
            tokio::select! {
                _ = targets.changed() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Runs one connection until it fails or the target changes.
    async fn attempt(&self, targets: &mut TargetReceiver) -> LinkError {
        let synced = {
            let mut syncing = pin!(self.connect_and_sync());
            tokio::select! {
                biased;
                _ = targets.changed() => {
                    // The file is the only copy now, and this node may be the one to promote.
                    if self.is_loading_file.get() && self.has_dropped_data.get() {
                        drop(syncing.await);
                    }
                    Err(LinkError::Replaced)
                }
                synced = &mut syncing => synced,
            }
        };
        if self.has_dropped_data.take()
            && let Err(error) = &synced
            && self.node.persistence.loading.is_data_dropped()
        {
            self.on_data_lost(error).await;
        }
        match synced {
            Ok(streaming) => match streaming.run(targets).await {
                Ok(never) => match never {},
                Err(error) => error,
            },
            Err(error) => error,
        }
    }

    /// Connects, handshakes and syncs. If cancelled, the data and the log stay unchanged, unless
    /// a full sync has dropped the data.
    async fn connect_and_sync(&self) -> Result<Streaming<'_>, LinkError> {
        self.link().set_phase(LinkPhase::Connecting);
        // A node stalled in the barrier must not reconnect.
        drop(self.worker.participant.enter());
        let mut wire = self.connect().await?;
        self.link().set_phase(LinkPhase::Handshake);
        self.link().on_attempt();
        let grant = self.handshake(&mut wire).await?;
        let framed = self.target.members.is_some();
        let parser = match grant {
            SyncGrant::Continue { id } => self.partial_resync(id),
            SyncGrant::Full { id, offset, framing } => {
                self.full_sync(&mut wire, id, offset, framing).await?
            }
        };
        let mut batches = BatchApplier::new(&self.worker);
        batches.on_hang = OnHang::Interrupt;
        let streaming = Streaming {
            to_master: self,
            wire,
            parser,
            batches,
            frames: framed.then(LinkDecoder::default),
            freshness: Freshness::default(),
            pending_fsync_ack: None,
            last_ack: Cell::default(),
            progress_ticks: progress_ticks(),
            backlog_at: None,
        };
        self.has_followed.set(true);
        self.node.replication.was_current.store(true, Ordering::Relaxed);
        self.link().set_phase(LinkPhase::Up);
        *self.link().refusal.lock() = None;
        *self.link().error.lock() = None;
        self.link().record_io();
        if let Some(Identities { replica: identity, .. }) = self.target.members {
            self.node.replication.emit_event(NodeEvent::LinkUp { epoch: identity.epoch });
        }
        // Report our offset, which also signals that we are online.
        streaming.acknowledge(None).await?;
        Ok(streaming)
    }

    async fn connect(&self) -> Result<Wire, LinkError> {
        let ReplicationTarget { host, port, .. } = &*self.target;
        let use_tls = self.node.live.load().settings.tls_replication;
        let connecting = async {
            match self.target.members {
                Some(_) => self.node.connect_member(use_tls, host, *port).await,
                None => self.node.connect(use_tls, host, *port).await,
            }
        };
        let connect_timeout = repl_timeout(&self.node);
        let stream =
            timeout(connect_timeout, connecting).await.map_err(|_| LinkError::TimedOut)??;
        Ok(Wire::new(&self.worker, stream)?)
    }

    async fn handshake(&self, wire: &mut Wire) -> Result<SyncGrant, LinkError> {
        let settings = self.node.live.load().settings.clone();
        let non_empty = |bytes: &[u8]| (!bytes.is_empty()).then(|| bytes.to_vec());
        let (user, password) = match self.target.members {
            Some(_) => settings.peer_credentials(),
            None => (&settings.masteruser[..], &settings.masterauth[..]),
        };
        let announce_port = settings.replica_announce_port;
        let handover = &self.node.subsystem::<ReplicaSubsystem>().handover;
        let params = HandshakeParams {
            user: non_empty(user),
            password: non_empty(password),
            listening_port: match announce_port {
                0 if settings.tls_replication && settings.tls_port != 0 => settings.tls_port,
                0 => settings.own_port(),
                announce_port => announce_port,
            },
            announced_ip: (!settings.replica_announce_ip.is_empty())
                .then(|| settings.replica_announce_ip.clone()),
            identities: self.target.members,
            resume: self.resume_position(),
            requests_failover: handover.is_promoting(),
            is_copy_only: false,
            hides_from_sentinels: false,
            is_unencrypted: !slotward_encryption::key_store().is_enabled(),
            // A master that has restarted without its files refuses a returning replica. With
            // sentinels, that is not needed: a restarted node is master only once promoted.
            is_returning: self.target.members.is_none()
                && self.has_followed.get()
                && self.node.keyspace.total_keys() > 0,
        };
        let mut out = Vec::new();
        let mut handshake = Handshake::begin(params, &mut out);
        loop {
            if !out.is_empty() {
                wire.write(&out).await?;
                out.clear();
            }
            let line = wire.line().await?;
            self.link().has_answered.fetch_or(line.starts_with(b"+"), Ordering::Relaxed);
            let grant = handshake.on_line(&line, &mut out);
            if handover.is_promoting()
                && matches!(grant, Ok(Some(_)) | Err(HandshakeError::Refused(_)))
            {
                handover.on_reply(grant.is_ok());
            }
            let master = (self.target.host.as_str(), self.target.port);
            if grant.is_err() {
                refusals::record(Link::Replication, master, &String::from_utf8_lossy(&line));
            }
            if let Some(grant) = grant? {
                refusals::clear(Link::Replication, master);
                return Ok(grant);
            }
        }
    }

    /// The position to request a partial resync from, if the data is known to match it. The master
    /// checks only the position, and cannot see the data.
    fn resume_position(&self) -> Option<Resume> {
        let replication = &self.node.replication;
        // An inactive log has not recorded the writes.
        if !replication.log.is_active() {
            return None;
        }
        // Something that the master sent could not be applied, and resuming would not repair that.
        if self.link().needs_full_sync.load(Ordering::Relaxed) {
            return None;
        }
        // The files that the data came from may have been damaged or edited.
        if replication.is_unverified.load(Ordering::Relaxed) {
            return None;
        }
        Some(replication.log.resume_position())
    }

    fn partial_resync(&self, id: Option<ReplId>) -> StreamParser {
        let replication = &self.node.replication;
        let before = replication.log.resume_position();
        if let Some(id) = id.filter(|id| *id != before.id) {
            replication.log.adopt(id);
            // Sub-replicas must reconnect to learn the new ID before receiving data under it.
            replication.replicas.disconnect_all();
        }
        slotward_storage::aof::outdated::note_synced_with_master(&self.node);
        tracing::info!(offset = before.next.0, "Successful partial resynchronization with master.");
        self.parser(before.next, replication.log.db().unwrap_or(0))
    }

    pub(super) fn parser(&self, offset: ReplOffset, db: u16) -> StreamParser {
        let databases = self.node.keyspace.databases();
        let limits = StreamLimits { databases, annotated: false };
        StreamParser::new(offset, db, limits)
    }

    /// Handles a command that cannot be applied by forcing a full sync, which will include its
    /// result.
    pub(super) async fn on_apply_error(&self, error: &ApplyError) {
        let node = &self.node;
        let replication = &self.node.replication;
        self.link().needs_full_sync.store(true, Ordering::Relaxed);
        if !error.is_partial {
            // The data matches the master's state before that command, so a newer version could
            // resume from here.
            return;
        }
        // The data matches no state of the master. Assign a new replication ID to prevent any
        // partial resync from this state, even by this node after a restart.
        let id = random_id();
        let assign_new_id = || {
            let end = replication.log.end();
            let db = replication.log.db();
            replication.log.restart(id, end, db);
        };
        node.barrier.run(assign_new_id).await;
        replication.replicas.disconnect_all();
    }
}

/// Whether the peer closed the link, as happens when its process dies.
fn is_closed_by_peer(broken: &LinkError) -> bool {
    match broken {
        LinkError::Closed => true,
        LinkError::Io(error) => {
            matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
        }
        _ => false,
    }
}
