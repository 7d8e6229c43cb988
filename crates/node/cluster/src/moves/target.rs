//! The target of a slot move: reads pieces from the source master's connection.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use slotward_engine::connection::DetachedConnection;
use slotward_engine::node::Node;
use slotward_engine::output::replica_lag;
use slotward_engine::state::moves::{Event, StageAck};
use slotward_failover::{Piece, StageKey};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits};
use slotward_runtime::stream::Stream;
use slotward_topology::Member;
use slotward_types::ReplOffset;
use tokio::sync::{mpsc, oneshot};

use super::{TICK, wire};

/// Bytes per socket read.
const READ_BYTES: usize = 64 << 10;
/// Maximum size of a piece, which may be one large value.
const PIECE_BYTES_MAX: usize = 1 << 30;
/// Smaller pieces come at the pace of the source's clients, which may be paused and waiting for them.
const PACED_BYTES_MIN: usize = 64 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How much later than the source this node may learn of a move.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies an incoming copy and its sender.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    /// The staged copy.
    pub key: StageKey,
    /// The source's connection attempt.
    pub attempt: u32,
    /// The source's master.
    pub from: Member,
}

/// Serves the source's master until its connection ends, or is refused.
pub async fn serve(detached: Rc<DetachedConnection>, source: Source) {
    let Some(pending_acks) = open(&detached.worker.node, source).await else { return };
    if let Err(error) = receive_pieces(&detached, source, pending_acks).await {
        tracing::debug!("slot move {}, attempt {}: {error:#}", source.key.id, source.attempt);
    }
}

/// Offers the connection to the state machine, which refuses it until this node too has learned of the
/// move. To the machine, a later offer is just a connection that took longer.
async fn open(node: &Node, source: Source) -> Option<mpsc::UnboundedReceiver<StageAck>> {
    let Source { key, attempt, from } = source;
    let started_at = Instant::now();
    while started_at.elapsed() < OPEN_TIMEOUT {
        let (acks, pending_acks) = mpsc::unbounded_channel();
        let (done, opened) = oneshot::channel();
        node.cluster.moves.send(Event::Opened { key, attempt, from, acks, done });
        opened.await.ok()?;
        if !pending_acks.is_closed() {
            return Some(pending_acks);
        }
        tokio::time::sleep(TICK).await;
    }
    None
}

/// Keeps the source from taking slow progress for a stall.
struct Keepalive<'s> {
    stream: &'s Stream,
    sent_at: Instant,
}

impl Keepalive<'_> {
    async fn on_progress(&mut self) -> io::Result<()> {
        if self.sent_at.elapsed() >= KEEPALIVE_INTERVAL {
            self.stream.write_all(format!("{}\n", wire::KEEPALIVE).as_bytes()).await?;
            self.sent_at = Instant::now();
        }
        Ok(())
    }
}

async fn receive_pieces(
    detached: &DetachedConnection,
    Source { key, attempt, .. }: Source,
    mut pending_acks: mpsc::UnboundedReceiver<StageAck>,
) -> anyhow::Result<()> {
    let node = &detached.worker.node;
    let stream = &detached.stream;
    let mut buffer = detached.unread.clone();
    let mut keepalive = Keepalive { stream, sent_at: Instant::now() };
    while node.cluster.moves.is_clearing_for(key.id) {
        keepalive.on_progress().await?;
        tokio::time::sleep(TICK).await;
    }
    loop {
        while let Some((piece, commands, end)) = next_joined_piece(&mut buffer)? {
            buffer.drain(..end);
            if commands.len() >= PACED_BYTES_MIN {
                replica_lag::wait_for_followers(node).await;
            }
            let (done, done_rx) = oneshot::channel();
            node.cluster.moves.send(Event::Piece { key, attempt, piece, commands, done });
            // The driver's inbox is unbounded. Waiting for each piece lets TCP slow down the
            // source.
            done_rx.await?;
        }
        tokio::select! {
            ack = pending_acks.recv() => {
                let StageAck { upto, replicated } = ack.context("refused")?;
                stream.write_all(format!("{upto} {}\n", u8::from(replicated)).as_bytes()).await?;
            }
            ready = stream.readable() => {
                ready?;
                let len = buffer.len();
                buffer.resize(len + READ_BYTES, 0);
                let read = stream.try_read(&mut buffer[len..]);
                buffer.truncate(len + *read.as_ref().unwrap_or(&0));
                match read {
                    Ok(0) => return Ok(()),
                    Ok(_) => keepalive.on_progress().await?,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
}

/// Like [`next_piece`], but joins the consecutive log ranges that have arrived.
///
/// The source sends a range whenever its log grows, and each piece costs a turn of the worker. A busy
/// target would otherwise fall behind for good. Joining is safe because every range begins with `SELECT`.
fn next_joined_piece(buffer: &mut [u8]) -> anyhow::Result<Option<(Piece, Vec<u8>, usize)>> {
    let Some((mut piece, mut commands, mut end)) = next_piece(buffer)? else { return Ok(None) };
    while let Piece::Entries(from, to) = piece
        && let Some((Piece::Entries(next_from, next_to), more, len)) =
            next_piece(&mut buffer[end..])?
        && next_from == to
    {
        piece = Piece::Entries(from, next_to);
        commands.extend(more);
        end += len;
    }
    Ok(Some((piece, commands, end)))
}

/// Parses the first piece in the buffer, if complete. Returns it with its commands and end
/// position.
fn next_piece(buffer: &mut [u8]) -> anyhow::Result<Option<(Piece, Vec<u8>, usize)>> {
    let limits = Limits { bulk_bytes_max: PIECE_BYTES_MAX, args_max: 4, ..Limits::default() };
    let mut spans = Vec::new();
    let decoded = CommandDecoder::default().decode(buffer, 0, &mut spans, &limits)?;
    let Decoded::Command { end } = decoded else { return Ok(None) };
    let argv = Args::new(buffer, &spans);
    let number = |index| -> anyhow::Result<u64> {
        let text = argv.get(index).context("too few arguments")?;
        Ok(std::str::from_utf8(text)?.parse()?)
    };
    let (piece, commands) = match (argv.get(0), argv.len()) {
        (Some(wire::PART), 4) => {
            let is_last = &argv[2] != wire::MORE_PARTS.as_bytes();
            let at = if is_last { Some(ReplOffset(number(2)?)) } else { None };
            (Piece::Part(u32::try_from(number(1)?)?, at), argv[3].to_vec())
        }
        (Some(wire::ENTRIES), 4) => {
            (Piece::Entries(ReplOffset(number(1)?), ReplOffset(number(2)?)), argv[3].to_vec())
        }
        (Some(wire::FINAL), 2) => (Piece::Final(ReplOffset(number(1)?)), Vec::new()),
        _ => bail!("unexpected message in a slot move stream"),
    };
    Ok(Some((piece, commands, end)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_resp::encode_command;

    #[test]
    fn consecutive_log_ranges_are_joined_up_to_a_gap_or_another_piece() {
        let mut bytes = Vec::new();
        for line in
            ["ENTRIES 5 9 a", "ENTRIES 9 12 ", "ENTRIES 12 20 b", "ENTRIES 21 22 c", "FINAL 22"]
        {
            encode_command(&mut bytes, Vec::from_iter(line.split(' ').map(str::as_bytes)));
        }
        let mut pieces = Vec::new();
        while let Some((piece, commands, end)) = next_joined_piece(&mut bytes).expect("valid") {
            bytes.drain(..end);
            pieces.push((piece, String::from_utf8(commands).expect("text")));
        }
        let at = ReplOffset;
        let want = [
            (Piece::Entries(at(5), at(20)), "ab".to_owned()),
            (Piece::Entries(at(21), at(22)), "c".to_owned()),
            (Piece::Final(at(22)), String::new()),
        ];
        assert_eq!(pieces, want);
    }

    #[test]
    fn only_complete_pieces_are_parsed() {
        let at = ReplOffset;
        for (words, want) in [
            (vec!["PART", "0", "", "abc"], Some((Piece::Part(0, None), "abc"))),
            (vec!["PART", "3", "77", ""], Some((Piece::Part(3, Some(at(77))), ""))),
            (vec!["ENTRIES", "5", "9", "x"], Some((Piece::Entries(at(5), at(9)), "x"))),
            (vec!["FINAL", "9"], Some((Piece::Final(at(9)), ""))),
            (vec!["FINAL"], None),
            (vec!["PART", "x", "", ""], None),
            (vec!["GET", "key"], None),
        ] {
            let mut bytes = Vec::new();
            encode_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
            let end = bytes.len();
            match want {
                None => assert!(next_piece(&mut bytes).is_err(), "{words:?}"),
                Some((piece, commands)) => {
                    let found = next_piece(&mut bytes).expect("a valid piece");
                    assert_eq!(found, Some((piece, commands.as_bytes().to_vec(), end)));
                    let half = &mut bytes[..end - 1];
                    assert_eq!(next_piece(half).expect("a valid prefix"), None);
                }
            }
        }
    }
}
