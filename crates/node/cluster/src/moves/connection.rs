//! The source's connection to the target of a slot move.
//!
//! Nothing here times out once the connection is open. It reports progress to the state machine, which
//! gives up a copy that makes none.

use std::io;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use slotward_client::refusals::{self, Link};
use slotward_encryption::{Policy, key_store};
use slotward_engine::node::{Grant, Node};
use slotward_failover::MoveEvent;
use slotward_resp::encode_command;
use slotward_resp::info::field;
use slotward_runtime::stream::Stream;
use slotward_types::ReplOffset;
use tokio::time::timeout;

use super::source::Job;
use super::wire;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Writing this much counts as progress. Less may only have reached the socket's buffer.
const PROGRESS_BYTES: usize = 128 << 10;
/// Maximum size of a reply from the target.
const REPLY_BYTES_MAX: usize = 4096;

/// The connection to the target's master.
pub(super) struct TargetConnection<'j> {
    node: &'j Node,
    job: &'j Job,
    stream: Stream,
    /// Whether the target and its replicas know `RESTORE-PIECE`.
    pub(super) accepts_pieces: bool,
    /// What has arrived behind the reply to `TAKESLOTS`.
    unread: Vec<u8>,
}

impl<'j> TargetConnection<'j> {
    pub(super) async fn open(node: &'j Node, job: &'j Job) -> anyhow::Result<TargetConnection<'j>> {
        let use_tls = node.live.load().settings.tls_cluster;
        let map = node.cluster.slot_map.load_full();
        let to = map.topology().nodes.get(&job.to.node).context("the target is not known")?;
        let host = &to.host;
        let port = to.port_for(use_tls);
        let stream = timeout(CONNECT_TIMEOUT, node.connect_member(use_tls, host, port)).await??;
        let on_error = |error: &io::Error| {
            refusals::record(Link::SlotMove, (host, port), &error.to_string());
        };
        let mut target = node.log_in(stream, Grant::Link(to.id)).await.inspect_err(on_error)?;
        if key_store().keys().policy() == Policy::Required {
            let info = target.request_text(&["INFO", "encryption"]).await.inspect_err(on_error);
            let info = info.context("cannot ask whether the target encrypts its files")?;
            if field(&info, "encryption_enabled") != Some("1") {
                bail!(
                    "{host}:{port} does not encrypt its files, but the source does. {}",
                    Policy::ADVICE
                );
            }
        }
        let accepts_pieces = target
            .request_text(&["INFO", "replication"])
            .await
            .is_ok_and(|info| field(&info, slotward_rdb::ACCEPTS_PIECES_FIELD) == Some("1"));
        let argv = [
            "SLOTWARD".to_owned(),
            "TAKESLOTS".to_owned(),
            job.key.id.0.to_string(),
            job.key.source_epoch.to_string(),
            job.attempt.to_string(),
            job.from.node.to_string(),
            job.from.incarnation.0.to_string(),
        ];
        refusals::track(Link::SlotMove, (host, port), target.request_text(&argv).await)?;
        let (stream, unread) = target.into_parts();
        Ok(TargetConnection { node, job, stream, accepts_pieces, unread })
    }

    pub(super) async fn send(&self, argv: &[&[u8]]) -> anyhow::Result<()> {
        let mut command =
            Vec::with_capacity(64 + argv.iter().map(|word| word.len()).sum::<usize>());
        encode_command(&mut command, argv.iter().copied());
        for part in command.chunks(PROGRESS_BYTES) {
            self.stream.write_all(part).await?;
            if part.len() == PROGRESS_BYTES {
                self.job.report_progress(self.node);
            }
        }
        Ok(())
    }

    /// Passes the target's reports to the state machine, until the connection fails.
    pub(super) async fn read_replies(&self) -> anyhow::Error {
        let mut replies = self.unread.clone();
        loop {
            let readable = self.stream.readable().await.map_err(anyhow::Error::from);
            if let Err(error) = readable.and_then(|()| self.read_available(&mut replies)) {
                return error;
            }
        }
    }

    fn read_available(&self, replies: &mut Vec<u8>) -> anyhow::Result<()> {
        let mut bytes = [0; 1024];
        loop {
            match self.stream.try_read(&mut bytes) {
                Ok(0) => bail!("the target closed the connection"),
                Ok(count) => replies.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        while let Some(end) = memchr::memchr(b'\n', replies) {
            let line: Vec<u8> = replies.drain(..=end).collect();
            self.on_reply(std::str::from_utf8(&line)?.trim())?;
        }
        ensure!(replies.len() <= REPLY_BYTES_MAX, "the target's reply is too long");
        Ok(())
    }

    fn on_reply(&self, line: &str) -> anyhow::Result<()> {
        if line == wire::KEEPALIVE {
            self.job.report_progress(self.node);
            return Ok(());
        }
        let (upto, replicated) = line.split_once(' ').context("invalid reply from the target")?;
        self.node.cluster.moves.notify(MoveEvent::Staged {
            id: self.job.key.id,
            attempt: self.job.attempt,
            upto: ReplOffset(upto.parse()?),
            replicated: replicated == "1",
        });
        Ok(())
    }
}
