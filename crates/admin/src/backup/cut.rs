//! A consistent cut across all shards that does not rely on clocks.
//!
//! Writes are paused on all masters. Once all have confirmed the pause, each reports its
//! replication offset, and writes resume. The instant T at which the last master paused falls
//! within every shard's pause. So every write acknowledged before T precedes its shard's offset,
//! and every write sent after T follows it.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use slotward_resp::info::field;
use slotward_resp::{Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{ReplId, ReplOffset};

use super::link::LinkError;
use super::ownership::Claim;
use crate::access::Access;
use crate::client::{Client, ClientError};

/// Write pause timeouts for successive attempts. A pause expires by itself even if this process
/// dies; if it expires before all masters have replied, the cut is invalid. A cut takes a few round
/// trips.
const PAUSES_MS: [u64; 3] = [250, 1000, 3000];
/// Atomic slot moves continue while writes are paused. A cut is retried if a slot changed owner
/// during it.
const MOVE_RETRIES: usize = 10;

/// A shard's replication position at the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CutPoint {
    /// The replication ID.
    pub(super) repl_id: ReplId,
    /// The replication offset.
    pub(super) offset: ReplOffset,
    /// The master's clock at the cut, in milliseconds.
    pub(super) clock_ms: i64,
}

/// A consistent point in time across all shards.
#[derive(Debug)]
pub(super) struct Cut {
    /// Time of the cut by the local clock.
    pub(super) at: jiff::Timestamp,
    /// Duration of the write pause.
    pub(super) paused: Duration,
    /// One position per shard, in the order of the masters.
    pub(super) points: Vec<CutPoint>,
    /// Each shard's slots at the cut.
    pub(super) claims: Vec<Claim>,
}

/// Takes a consistent cut across these masters.
pub(super) fn cut(access: &Access, masters: &[&str], is_cluster: bool) -> anyhow::Result<Cut> {
    let mut clients =
        masters.iter().map(|master| access.connect(master)).collect::<Result<Vec<_>, _>>()?;
    for _ in 0..MOVE_RETRIES {
        let cut = cut_with_retries(&mut clients, is_cluster)?;
        let mut owned = SlotRanges::new();
        cut.claims.iter().for_each(|claim| owned.extend(&claim.owned));
        if owned == SlotRanges::full()
            && cut.claims.iter().map(|claim| claim.owned.count()).sum::<usize>() == owned.count()
        {
            return Ok(cut);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Err(LinkError::Broken(std::io::Error::other("slots have changed their master")).into())
}

fn cut_with_retries(clients: &mut [Client], is_cluster: bool) -> anyhow::Result<Cut> {
    for pause_ms in PAUSES_MS {
        if let Some(cut) = try_cut(clients, pause_ms, is_cluster)? {
            return Ok(cut);
        }
    }
    anyhow::bail!("the masters reply too slowly for a consistent cut across all shards")
}

/// Sends a command to all nodes, then reads all replies.
fn broadcast(clients: &mut [Client], words: &[&str]) -> Result<Vec<Value>, ClientError> {
    let mut request = Vec::new();
    encode_command(&mut request, words.iter().map(|word| word.as_bytes()));
    clients.iter_mut().try_for_each(|client| client.send(&request))?;
    // Read every reply, even after an error, to keep requests and replies in step.
    let replies: Vec<_> = clients.iter_mut().map(Client::receive).collect();
    replies.into_iter().collect()
}

fn try_cut(clients: &mut [Client], pause_ms: u64, is_cluster: bool) -> anyhow::Result<Option<Cut>> {
    let started = Instant::now();
    let sample = pause_and_sample(clients, pause_ms, is_cluster);
    let paused = started.elapsed();
    // If this fails, the pause expires by itself.
    let _ignored = broadcast(clients, &["CLIENT", "UNPAUSE"]);
    let (at, points, claims) = sample.context("cannot take a consistent cut across all shards")?;
    // Each pause started after it was requested, so none can expire sooner than this.
    let is_valid = paused < Duration::from_millis(pause_ms);
    Ok(is_valid.then_some(Cut { at, paused, points, claims }))
}

type CutSample = (jiff::Timestamp, Vec<CutPoint>, Vec<Claim>);

fn pause_and_sample(
    clients: &mut [Client],
    pause_ms: u64,
    is_cluster: bool,
) -> anyhow::Result<CutSample> {
    broadcast(clients, &["CLIENT", "PAUSE", &pause_ms.to_string(), "WRITE"])?;
    let at = jiff::Timestamp::now();
    // Pausing a stale master that does not yet know it was replaced has no effect. Data replies
    // require a lease, so a node that replies to this is its shard's only master after `at`.
    broadcast(clients, &["DBSIZE"])?;
    let before = claims(clients, is_cluster)?;
    let infos = broadcast(clients, &["INFO", "replication"])?;
    let times = broadcast(clients, &["TIME"])?;
    let is_stable = claims(clients, is_cluster)? == before;
    let points = infos.iter().zip(&times).map(|(info, time)| master_point(info, time));
    let points = points.collect::<anyhow::Result<_>>()?;
    Ok((at, points, if is_stable { before } else { Vec::new() }))
}

fn claims(clients: &mut [Client], is_cluster: bool) -> anyhow::Result<Vec<Claim>> {
    if !is_cluster {
        return Ok(vec![Claim { owned: SlotRanges::full(), ..Claim::default() }]);
    }
    let replies = broadcast(clients, &["CLUSTER", "NODES"])?;
    let claims = replies.iter().map(|reply| Claim::from_cluster_nodes(reply.as_str()?));
    claims.collect::<Option<_>>().context("a master does not report its slots")
}

/// A node that is no longer a master yields a [`LinkError`], which restarts the backup.
fn master_point(info: &Value, time: &Value) -> anyhow::Result<CutPoint> {
    let info = info.as_str().unwrap_or_default();
    ensure!(
        field(info, "role") == Some("master"),
        LinkError::Broken(std::io::Error::other("a node is no longer a master"))
    );
    parse_point(info, time).context("a master does not report its offset")
}

fn parse_point(info: &str, time: &Value) -> Option<CutPoint> {
    let number = |value: &Value| value.as_str()?.parse::<i64>().ok();
    let [seconds, micros] = time.as_array()? else { return None };
    Some(CutPoint {
        repl_id: field(info, "master_replid")?.parse().ok()?,
        offset: ReplOffset(field(info, "master_repl_offset")?.parse().ok()?),
        clock_ms: number(seconds)? * 1000 + number(micros)? / 1000,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point_of(role: &str) -> anyhow::Result<CutPoint> {
        let bulk = |text: &str| Value::Bulk(text.into());
        let id = "a".repeat(40);
        let info = format!("role:{role}\r\nmaster_replid:{id}\r\nmaster_repl_offset:7\r\n");
        master_point(&bulk(&info), &Value::Array(vec![bulk("2"), bulk("5000")]))
    }

    #[test]
    fn a_failover_during_the_cut_restarts_the_backup() {
        let point = point_of("master").unwrap();
        assert_eq!((point.offset, point.clock_ms), (ReplOffset(7), 2005));
        assert!(point_of("slave").unwrap_err().is::<LinkError>());
        assert!(point_of("unknown").is_err());
    }
}
