//! Follows one source master on a thread of its own: like a replica, or through [`super::watch`].

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::FileSink;
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::{
    Framing, HandshakeError, HandshakeParams, Resume, StreamParser, SyncGrant,
};
use slotward_resp::{Args, ErrorCode, KnownError};

use super::changes::Changes;
use super::discovery::Master;
use super::side::Unavailable;
use super::{safeguards, watch};
use crate::backup::STREAM_LIMITS;
use crate::backup::link::{LinkError, NodeStream, OutputLimitWatch};
use crate::backup::state::strings;

/// Covers the auxiliary fields of a snapshot.
const HEAD_BYTES: usize = 4096;

/// A point in a stream, and the database that is selected there.
pub(super) type Position = (Resume, u16);

#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) position: Option<Position>,
    pub(super) is_streaming: bool,
    pub(super) snapshot_bytes: u64,
    /// Set for a feed without a replication stream.
    pub(super) watch: Option<watch::Mechanism>,
}

pub(super) struct Feed {
    progress: Arc<Mutex<Progress>>,
    cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Feed {
    /// Continues at `position` if possible. A snapshot goes to `file`, or is discarded.
    pub(super) fn start(
        access: &Access,
        address: &str,
        position: Option<Position>,
        file: Option<Box<dyn FileSink>>,
        changes: &Arc<Mutex<Changes>>,
    ) -> Feed {
        let progress = Arc::new(Mutex::new(Progress { position, ..Progress::default() }));
        let cancelled = Arc::default();
        let follower = Follower {
            access: access.clone(),
            address: address.to_owned(),
            file,
            changes: Arc::clone(changes),
            progress: Arc::clone(&progress),
            cancelled: Arc::clone(&cancelled),
            client: None,
        };
        let address = address.to_owned();
        let thread = std::thread::spawn(move || {
            follower.run_guarded().with_context(|| format!("cannot follow {address} as a replica"))
        });
        Feed { progress, cancelled, thread: Some(thread) }
    }

    /// Follows a master that does not allow `PSYNC`.
    pub(super) fn watch(access: &Access, address: &str, changes: &Arc<Mutex<Changes>>) -> Feed {
        let mut feed = Feed { progress: Arc::default(), cancelled: Arc::default(), thread: None };
        let progress = Arc::clone(&feed.progress);
        let cancelled = Arc::clone(&feed.cancelled);
        let changes = Arc::clone(changes);
        let access = access.clone();
        let address = address.to_owned();
        feed.thread = Some(std::thread::spawn(move || {
            let (client, mechanism) = watch::subscribe(&access, &address)?;
            progress.lock().watch = Some(mechanism);
            watch::run(client, &changes, &cancelled)
        }));
        feed
    }

    pub(super) fn progress(&self) -> Progress {
        *self.progress.lock()
    }

    /// The bytes between this feed and the master's last reported offset, if it follows that history.
    pub(super) fn lag(&self, master: &Master) -> Option<u64> {
        if self.progress().watch.is_some() {
            return Some(0);
        }
        let Progress { position: Some((resume, _)), is_streaming: true, .. } = self.progress()
        else {
            return None;
        };
        (resume.id.to_string() == master.field("master_replid"))
            .then(|| master.number("master_repl_offset").saturating_sub(resume.next.0))
    }

    /// Returns the error once, after the link has ended.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        self.thread
            .take_if(|thread| thread.is_finished())
            .map_or(Ok(()), |thread| thread.join().expect("the feed does not panic"))
    }

    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_none()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

/// Whether a feed has ended because the master does not allow `PSYNC`.
pub(super) fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(LinkError::Refused(HandshakeError::Refused(_))))
}

fn classify(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        None | Some(LinkError::Refused(HandshakeError::Authentication(_))) => error,
        Some(LinkError::Refused(HandshakeError::Refused(text)))
            if matches!(ErrorCode::of(text), ErrorCode::NoPerm | ErrorCode::NoAuth)
                || KnownError::Unsupported.matches(text) =>
        {
            error
        }
        Some(other) => Unavailable(other.to_string()).into(),
    }
}

struct Follower {
    access: Access,
    address: String,
    file: Option<Box<dyn FileSink>>,
    changes: Arc<Mutex<Changes>>,
    progress: Arc<Mutex<Progress>>,
    cancelled: Arc<AtomicBool>,
    /// For `COMMAND GETKEYS`.
    client: Option<Client>,
}

impl Follower {
    /// Follows the master for as long as that does not weaken it.
    fn run_guarded(self) -> anyhow::Result<()> {
        let mut client = self.access.connect(&self.address)?;
        safeguards::check(&mut client)?;
        let has_sentinels = safeguards::has_sentinels(&mut client);
        let has_ended = Arc::clone(&self.cancelled);
        let access = self.access.clone();
        let address = self.address.clone();
        let output_limit = OutputLimitWatch::start(&access, &address);
        std::thread::scope(|scope| {
            let monitor = scope.spawn(|| safeguards::monitor(&mut client, &has_ended));
            let outcome =
                self.run(has_sentinels).map_err(|error| classify(output_limit.explain(error)));
            has_ended.store(true, Ordering::Relaxed);
            monitor.join().expect("the monitor does not panic").and(outcome)
        })
    }

    fn run(mut self, hides_from_sentinels: bool) -> anyhow::Result<()> {
        let position = self.progress.lock().position;
        let params = HandshakeParams {
            resume: position.map(|(resume, _)| resume),
            hides_from_sentinels,
            ..HandshakeParams::default()
        };
        let (mut link, grant) =
            NodeStream::open_with(&self.access, &self.address, params, &self.cancelled)?;
        let (mut resume, mut db) = match grant {
            SyncGrant::Continue { id } => {
                let (resume, db) = position.expect("a partial sync was requested");
                (Resume { id: id.unwrap_or(resume.id), ..resume }, db)
            }
            SyncGrant::Full { id, offset, framing } => {
                (Resume { id, next: offset }, self.receive_snapshot(&mut link, framing)?)
            }
        };
        let mut parser = StreamParser::new(resume.next, db, STREAM_LIMITS);
        loop {
            let snapshot_bytes = self.progress.lock().snapshot_bytes;
            *self.progress.lock() = Progress {
                position: Some((resume, db)),
                is_streaming: true,
                snapshot_bytes,
                watch: None,
            };
            parser.feed(&link.stream()?);
            while let Some(unit) = parser.next_unit().map_err(|error| {
                *self.progress.lock() = Progress::default();
                Unavailable(error.to_string())
            })? {
                resume.next = unit.end;
                db = unit.db;
                for (db, argv) in unit.commands() {
                    if !self.changes.lock().record(db, argv, resume) {
                        self.record_unknown(db, argv);
                    }
                    // Valkey's `CLUSTER SETSLOT` fails unless every replica acknowledges it.
                    if argv[0].eq_ignore_ascii_case(b"CLUSTER") {
                        link.acknowledge_up_to(unit.end.0)?;
                    }
                }
            }
        }
    }

    /// Returns the database in which the stream starts.
    fn receive_snapshot(&mut self, link: &mut NodeStream, framing: Framing) -> anyhow::Result<u16> {
        let mut head = Vec::new();
        let mut file = self.file.take();
        link.payload(framing, |bytes| {
            head.extend(bytes.iter().take(HEAD_BYTES - head.len()));
            self.progress.lock().snapshot_bytes += bytes.len() as u64;
            file.iter_mut()
                .try_for_each(|file| file.write_all(bytes))
                .context("cannot write to --scratch")
        })?;
        if file.is_none() {
            let mut changes = self.changes.lock();
            changes.gaps += 1;
            changes.index_changes += 1;
        }
        let limits = EncodingLimits::default();
        let mut reader = Reader::new(&head[..], &limits, ReadLimits::default());
        while let Ok(Event::Aux { name, value }) = reader.next_event() {
            if name == b"repl-stream-db" {
                return Ok(String::from_utf8_lossy(&value).parse().unwrap_or(0));
            }
        }
        Ok(0)
    }

    /// Asks the master for the keys. A command without keys, such as `FLUSHALL`, may change any key, and
    /// so may a script.
    fn record_unknown(&mut self, db: u16, argv: Args<'_>) {
        let mut ask = || {
            let mut client =
                self.client.take().or_else(|| self.access.connect(&self.address).ok())?;
            let words: Vec<_> =
                [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(argv.iter()).collect();
            let keys = strings(&client.call_bytes(&words).ok()?);
            self.client = Some(client);
            Some(keys)
        };
        let name = argv[0].to_ascii_uppercase();
        let is_unbounded = [&b"EVAL"[..], b"FLUSH", b"SWAPDB", b"CLUSTER", b"TRIMSLOTS"]
            .iter()
            .any(|start| name.starts_with(start));
        let keys = if is_unbounded { Vec::new() } else { ask().unwrap_or_default() };
        let mut changes = self.changes.lock();
        changes.gaps += u64::from(keys.is_empty());
        changes.index_changes += u64::from(name.starts_with(b"FLUSH"));
        keys.into_iter().for_each(|key| changes.mark((db, key)));
    }
}
