//! A consistent cut across all shards that does not rely on clocks.
//!
//! Writes are paused on all masters. Once all have confirmed the pause, each reports its
//! replication offset, and writes resume. The instant T at which the last master paused falls
//! within every shard's pause. So every write acknowledged before T precedes its shard's offset,
//! and every write sent after T follows it.
//!
//! The pause ends by its timeout, which is fitted to the masters' speed. `CLIENT UNPAUSE` would also
//! end the pauses of other clients.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::info::field;
use slotward_resp::{Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{ReplId, ReplOffset};

use super::link::LinkError;
use super::ownership::Claim;

/// Bounds of the write pause. If it expires before all masters have replied, the cut is invalid.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Servers round the start of a pause down to the millisecond.
const PAUSE_MARGIN: Duration = Duration::from_millis(2);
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
    /// The time that it took to read the positions.
    pub(super) elapsed: Duration,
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
    const FAILED: &str = "cannot take a consistent cut across all shards";
    // A rehearsal without a pause measures how long one must be.
    let mut needed = sample(clients, Duration::ZERO, is_cluster).context(FAILED)?.elapsed;
    loop {
        let pause = (2 * needed).clamp(PAUSE_MIN, PAUSE_MAX);
        let cut = sample(clients, pause, is_cluster).context(FAILED)?;
        // Each pause started after it was requested, so none can expire sooner than this.
        if cut.elapsed + PAUSE_MARGIN < pause {
            return Ok(cut);
        }
        ensure!(
            pause < PAUSE_MAX,
            "the masters reply too slowly for a consistent cut across all shards"
        );
        needed = cut.elapsed.max(pause);
    }
}

/// The position of a master that has no slots, and so needs no pause.
pub(super) fn empty_master_point(client: &mut Client) -> anyhow::Result<CutPoint> {
    let info = client.call(&["INFO", "replication"])?;
    let point = master_point(&info, &client.call(&["TIME"])?)?;
    let claims = claims(std::slice::from_mut(client), true)?;
    ensure!(claims == [Claim::default()], "it has got slots");
    Ok(point)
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

fn sample(clients: &mut [Client], pause: Duration, is_cluster: bool) -> anyhow::Result<Cut> {
    let started = Instant::now();
    if !pause.is_zero() {
        broadcast(clients, &["CLIENT", "PAUSE", &pause.as_millis().to_string(), "WRITE"])?;
    }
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
    let claims = if is_stable { before } else { Vec::new() };
    Ok(Cut { at, elapsed: started.elapsed(), paused: pause, points, claims })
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
