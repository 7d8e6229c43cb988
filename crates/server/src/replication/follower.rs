//! The link to the master that this node follows.
//!
//! One task runs for the node's lifetime and follows the latest target: it connects, handshakes,
//! loads an RDB if needed, applies the stream, and reconnects on failure. A new target cancels the
//! current link, after any stream data already received has been applied.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_failover::NodeEvent;
use slotward_replication::{
    BadFrame, Frames, Framing, Freshness, Granted, Handshake, HandshakeError, Introduction,
    Payload, PayloadProgress, StreamError, StreamLimits, StreamParser,
};
use slotward_types::{ReplId, ReplOffset};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, timeout};

use crate::execution::apply::Unapplied;
use crate::execution::script::{self, Functions};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::persistence::load::LoadError;
use crate::platform::clock;
use crate::platform::random::random_id;
use crate::replication::bulk::Inbound;
use crate::replication::link::{LinkPhase, MasterLink, Numbered, Order};
use crate::replication::load::{self, LoadReceiver};
use crate::replication::pace::Pace;
use crate::replication::stream::Streaming;
use crate::replication::wire::{Wire, patience};

/// Maximum RDB chunks queued for the loader.
const PIECES_AHEAD: usize = 16;
/// An empty line, which masters ignore.
const SIGN_OF_LIFE: &[u8] = b"\n";
/// Maximum size of one transaction.
const UNIT_BYTES_MAX: usize = 1 << 30;
/// Interval for keepalives to the master and for timeout checks.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error("the replication target changed")]
    Replaced,
    #[error("the master closed the link")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out waiting for the master")]
    Silent,
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("the master's handshake has a line that is too long")]
    EndlessLine,
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("the master sent unexpected data after the RDB")]
    Overlong,
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Unapplied(#[from] Unapplied),
    #[error("{0:#}")]
    Rollback(anyhow::Error),
}

impl Broken {
    /// Whether this node rejected the master's data, so that a retry would fail the same way.
    fn is_refusal(&self) -> bool {
        match self {
            Broken::Load(error) => error.is_lasting(),
            Broken::Stream(_) | Broken::Unapplied(_) => true,
            _ => false,
        }
    }
}

/// Follows the current replication target, for the node's lifetime.
pub(crate) async fn manage(worker: Rc<Worker>) {
    let node = worker.node.clone();
    let link = &node.replication.link;
    let mut orders = link.orders.subscribe();
    loop {
        let Numbered { number, order } = orders.borrow_and_update().clone();
        link.begun.send_replace(number);
        match order {
            None => {
                link.set_phase(LinkPhase::None);
                if orders.changed().await.is_err() {
                    return;
                }
            }
            Some(order) => {
                let follower = Follower { worker: worker.clone(), node: node.clone(), order };
                follower.follow(&mut orders).await;
            }
        }
    }
}

/// Replicates from one target.
pub(super) struct Follower {
    pub(super) worker: Rc<Worker>,
    pub(super) node: Arc<Node>,
    pub(super) order: Arc<Order>,
}

/// Receives changes of the replication target.
pub(super) type Orders = watch::Receiver<Numbered>;

impl Follower {
    pub(super) fn link(&self) -> &MasterLink {
        &self.node.replication.link
    }

    /// Replicates until the target changes.
    async fn follow(&self, orders: &mut Orders) {
        let Order { host, port, .. } = &*self.order;
        tracing::info!(host, port, "following a master");
        self.link().down_since.store(clock::boot_now().0, Ordering::Relaxed);
        *self.link().refusal.lock() = None;
        *self.link().error.lock() = None;
        self.link().wants_everything.store(false, Ordering::Relaxed);
        let mut pace = Pace::default();
        loop {
            self.link().set_phase(LinkPhase::Connect);
            let begun = Instant::now();
            let broken = self.attempt(orders).await;
            let phase = self.link().phase();
            let (was_up, up_for) = (phase == LinkPhase::Up, self.link().up_for());
            self.link().set_phase(LinkPhase::Connect);
            if matches!(broken, Broken::Replaced) {
                return;
            }
            let closed = was_up && is_close(&broken);
            self.node.replication.tell(NodeEvent::LinkDown { closed });
            *self.link().error.lock() = Some(broken.to_string());
            let pause = match broken.is_refusal() {
                true => pace.after_refusal(up_for),
                false => pace.after_break(was_up, begun.elapsed()),
            };
            match (phase, &broken) {
                _ if broken.is_refusal() => {
                    tracing::error!(
                        host,
                        port,
                        "== CRITICAL == the link to the master is given up for {} s: {broken}",
                        pause.as_secs()
                    );
                    *self.link().refusal.lock() = Some(broken.to_string());
                }
                (LinkPhase::Connecting | LinkPhase::ShakingHands, Broken::Silent) => {
                    tracing::warn!(host, port, "Timeout connecting to the MASTER...");
                }
                (LinkPhase::Syncing, _) => {
                    tracing::warn!(host, port, "the master's data set ended early: {broken}");
                }
                _ => tracing::info!(host, port, was_up, "the link to the master ended: {broken}"),
            }
            tokio::select! {
                _ = orders.changed() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs one connection until it fails or the target changes.
    async fn attempt(&self, orders: &mut Orders) -> Broken {
        let begun = tokio::select! {
            biased;
            _ = orders.changed() => return Broken::Replaced,
            begun = self.begin() => begun,
        };
        match begun {
            Ok(streaming) => match streaming.run(orders).await {
                Ok(never) => match never {},
                Err(broken) => broken,
            },
            Err(broken) => broken,
        }
    }

    /// Connects, handshakes and syncs. Cancel safe: the data and the log stay unchanged.
    async fn begin(&self) -> Result<Streaming<'_>, Broken> {
        self.link().set_phase(LinkPhase::Connecting);
        // A node stalled in the barrier must not reconnect.
        drop(self.worker.participant.enter());
        let mut wire = self.connect().await?;
        self.link().set_phase(LinkPhase::ShakingHands);
        self.link().on_attempt();
        let granted = self.shake_hands(&mut wire).await?;
        let framed = self.order.members.is_some();
        let parser = match granted {
            Granted::Continue { id } => self.go_on(id),
            Granted::Full { id, offset, framing } => {
                self.synchronise(&mut wire, id, offset, framing).await?
            }
        };
        let streaming = Streaming {
            follower: self,
            wire,
            parser,
            frames: framed.then(Frames::default),
            freshness: Freshness::default(),
            owes: None,
        };
        self.link().set_phase(LinkPhase::Up);
        *self.link().refusal.lock() = None;
        *self.link().error.lock() = None;
        self.link().heard();
        if let Some((us, _)) = self.order.members {
            self.node.replication.tell(NodeEvent::LinkUp { epoch: us.epoch });
        }
        // Report our offset, which also signals that we are online.
        streaming.acknowledge(None).await?;
        Ok(streaming)
    }

    async fn connect(&self) -> Result<Wire, Broken> {
        let Order { host, port, .. } = &*self.order;
        let secured = self.node.live.load().settings.tls_replication;
        let connecting = async {
            match self.order.members {
                Some(_) => self.node.connect_member(secured, host, *port).await,
                None => self.node.connect(secured, host, *port).await,
            }
        };
        let patience = patience(&self.node);
        let stream = timeout(patience, connecting).await.map_err(|_| Broken::Silent)??;
        Ok(Wire::new(&self.worker, stream)?)
    }

    async fn shake_hands(&self, wire: &mut Wire) -> Result<Granted, Broken> {
        let settings = self.node.live.load().settings.clone();
        let filled = |bytes: &[u8]| (!bytes.is_empty()).then(|| bytes.to_vec());
        let (user, password) = match self.order.members {
            Some(_) => settings.member_login(),
            None => (&settings.masteruser[..], &settings.masterauth[..]),
        };
        let announced = settings.replica_announce_port;
        let handover = &self.node.replication.handover;
        let introduction = Introduction {
            user: filled(user),
            password: filled(password),
            listening_port: match announced {
                0 if settings.tls_replication && settings.tls_port != 0 => settings.tls_port,
                0 => settings.own_port(),
                announced => announced,
            },
            announced_ip: (!settings.replica_announce_ip.is_empty())
                .then(|| settings.replica_announce_ip.clone()),
            member: self.order.members,
            resume: {
                let log = &self.node.replication.log;
                let goes_on =
                    log.is_active() && !self.link().wants_everything.load(Ordering::Relaxed);
                goes_on.then(|| log.resume())
            },
            hands_over: handover.is_asking(),
            is_copy: false,
        };
        let mut out = Vec::new();
        let mut handshake = Handshake::begin(introduction, &mut out);
        loop {
            if !out.is_empty() {
                wire.write(&out).await?;
                out.clear();
            }
            let line = wire.line().await?;
            let granted = handshake.on_line(&line, &mut out);
            if handover.is_asking()
                && matches!(granted, Ok(Some(_)) | Err(HandshakeError::Refused(_)))
            {
                handover.on_answer(granted.is_ok());
            }
            if let Some(granted) = granted? {
                return Ok(granted);
            }
        }
    }

    fn go_on(&self, id: Option<ReplId>) -> StreamParser {
        let replication = &self.node.replication;
        let before = replication.log.resume();
        if let Some(id) = id.filter(|id| *id != before.id) {
            replication.log.adopt(id);
            // Sub-replicas must reconnect to learn the new ID before receiving data under it.
            replication.replicas.kick();
        }
        tracing::info!(offset = before.next.0, "Successful partial resynchronization with master.");
        self.parser(before.next, replication.log.db().unwrap_or(0))
    }

    fn parser(&self, offset: ReplOffset, db: u16) -> StreamParser {
        let databases = self.node.keyspace.databases();
        let limits = StreamLimits { unit_bytes_max: UNIT_BYTES_MAX, databases, annotated: false };
        StreamParser::new(offset, db, limits)
    }

    /// Handles a command that cannot be applied by forcing a full sync, which will include its
    /// result.
    pub(super) async fn on_unapplied(&self, unapplied: &Unapplied) {
        let (node, replication) = (&self.node, &self.node.replication);
        self.link().wants_everything.store(true, Ordering::Relaxed);
        if !unapplied.is_midway {
            // The data matches the master's state before that command, so a newer version could
            // resume from here.
            return;
        }
        // The data matches no state of the master. Assign a new ID so that no node resumes from it,
        // not even this one after a restart.
        let id = random_id();
        let rename = || {
            let (end, db) = (replication.log.end(), replication.log.db());
            replication.log.restart(id, end, db);
        };
        node.barrier.run(rename).await;
        replication.replicas.kick();
    }

    // --- full sync

    async fn synchronise(
        &self,
        wire: &mut Wire,
        id: ReplId,
        offset: ReplOffset,
        framing: Framing,
    ) -> Result<StreamParser, Broken> {
        let (node, replication) = (&self.node, &self.node.replication);
        tracing::info!(%id, offset = offset.0, "MASTER <-> REPLICA sync: Loading DB in memory");
        self.link().set_phase(LinkPhase::Syncing);
        self.link().received.store(0, Ordering::Relaxed);
        if let Some((us, _)) = self.order.members {
            replication.tell(NodeEvent::LinkSyncing { epoch: us.epoch });
        }
        if self.order.members.is_some() {
            let saving =
                super::divergence::save(node, slotward_replication::Resume { id, next: offset });
            alive_until(wire, saving).await?.map_err(Broken::Rollback)?;
        }
        let payload = Payload::new(framing);
        let outcome = match wire.stream.plain_socket() {
            Some(socket) => {
                let received = std::mem::take(&mut wire.received);
                let (mut inbound, rest) = Inbound::new(node.clone(), socket, payload, received)?;
                let outcome = self.load(move || inbound.next())?;
                let Ok(rest) = alive_until(wire, rest).await? else {
                    return Err(reason(outcome).await);
                };
                wire.received = rest?;
                outcome
            }
            // Only the worker can decrypt it.
            None => self.receive(wire, payload).await?,
        };
        let loaded = alive_until(wire, outcome).await?.map_err(|_| LoadError::Gone)??;
        let keys = loaded.keys;
        let db = loaded.stream_db;
        let functions = Functions::of_data_set(&self.worker, &loaded.functions);
        let functions = Arc::new(functions.map_err(LoadError::Function)?);
        script::keep_texts(&self.worker, &loaded.scripts);
        let old = node
            .barrier
            .run(|| {
                node.scripts.take_loaded(functions.clone());
                let old = node.keyspace.replace(&loaded.keyspace);
                let search = node.search.take_loaded(&loaded.search);
                replication.log.restart(id, offset, Some(db));
                if let Some((us, _)) = self.order.members {
                    let shard =
                        node.slot_map.load().topology().shard_of(us.node).map(|shard| shard.id);
                    replication.set_history(shard.map(|shard| (shard, us.epoch)));
                }
                node.tracking.flush();
                search.map(|()| old)
            })
            .await;
        // The log continues the master's by now: a partial sync would hide that indexes are missing.
        self.link().wants_everything.store(old.is_err(), Ordering::Relaxed);
        let old = old.map_err(|error| LoadError::Search(error.to_string()))?;
        node.lazy_free.drop_later((old, loaded));
        replication.replicas.kick();
        tracing::info!(keys, "MASTER <-> REPLICA sync: Finished with success");
        Ok(self.parser(offset, db))
    }

    /// Starts a thread that loads the RDB into a new keyspace.
    fn load(
        &self,
        next: impl FnMut() -> Option<Vec<u8>> + Send + 'static,
    ) -> io::Result<LoadReceiver> {
        load::start(self.node.keyspace.new_alike(), self.node.live.load_full(), next)
    }

    async fn receive(&self, wire: &mut Wire, mut payload: Payload) -> Result<LoadReceiver, Broken> {
        let (pieces, mut received) = mpsc::channel(PIECES_AHEAD);
        let outcome = self.load(move || received.blocking_recv())?;
        let mut said = Instant::now();
        loop {
            let mut piece = Vec::new();
            let received = std::mem::take(&mut wire.received);
            let progress = payload.feed(&received, &mut piece);
            self.link().on_received(payload.received());
            if !piece.is_empty() && pieces.send(piece).await.is_err() {
                return Err(reason(outcome).await);
            }
            if let PayloadProgress::Done { rest } = progress {
                wire.received = received[rest..].to_vec();
                return Ok(outcome);
            }
            if said.elapsed() > TICK {
                wire.write(SIGN_OF_LIFE).await?;
                said = Instant::now();
            }
            wire.read().await?;
        }
    }
}

/// Awaits a slow operation while sending keepalives to the master.
async fn alive_until<T>(wire: &Wire, awaited: impl Future<Output = T>) -> Result<T, Broken> {
    let (mut awaited, mut ticks) = (std::pin::pin!(awaited), interval(TICK));
    loop {
        tokio::select! {
            result = &mut awaited => return Ok(result),
            _ = ticks.tick() => wire.write(SIGN_OF_LIFE).await?,
        }
    }
}

/// The reason the loader thread stopped early.
async fn reason(outcome: LoadReceiver) -> Broken {
    match outcome.await {
        Ok(Ok(_)) => Broken::Overlong,
        Ok(Err(error)) => error.into(),
        Err(_) => LoadError::Gone.into(),
    }
}

/// Whether the peer closed the link, as happens when its process dies.
fn is_close(broken: &Broken) -> bool {
    match broken {
        Broken::Closed => true,
        Broken::Io(error) => {
            matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
        }
        _ => false,
    }
}
