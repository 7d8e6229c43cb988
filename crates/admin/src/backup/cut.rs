//! One moment for the whole cluster, without trusting clocks.
//!
//! All masters are asked to hold back writes; when all have said that nothing is being written any more,
//! each says how long its history is; then writes go on. The moment T at which the last master had begun
//! to hold back lies within every shard's silence. So what was answered before T is before each shard's
//! offset, and what was sent after T is behind it.

use std::time::{Duration, Instant};

use anyhow::Context;
use slotward_resp::info::field;
use slotward_resp::{Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{ReplId, ReplOffset};

use super::link::LinkError;
use super::ownership::Claim;
use crate::access::Access;
use crate::client::{Client, ClientError};

/// For how long writes may be held back. They go on by themselves then, whatever becomes of us, and if
/// that was before all had answered, the cut is none. It takes a few round trips.
const PAUSES_MS: [u64; 3] = [250, 1000, 3000];
/// Slots keep moving whole while writes are paused. A cut during which one changed its owner is repeated.
const MOVE_RETRIES: usize = 10;

/// Where a shard's history stood.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Point {
    /// The history.
    pub(super) history: ReplId,
    /// Its length.
    pub(super) offset: ReplOffset,
    /// The master's clock there, in milliseconds.
    pub(super) clock_ms: i64,
}

/// The moment.
#[derive(Debug)]
pub(super) struct Cut {
    /// By our clock.
    pub(super) at: jiff::Timestamp,
    /// For how long writes were held back.
    pub(super) held: Duration,
    /// Each shard, in the order of the masters.
    pub(super) points: Vec<Point>,
    /// The slots of each shard there.
    pub(super) claims: Vec<Claim>,
}

/// Finds one moment for all these masters.
pub(super) fn cut(access: &Access, masters: &[&str], is_cluster: bool) -> anyhow::Result<Cut> {
    let mut clients =
        masters.iter().map(|master| access.connect(master)).collect::<Result<Vec<_>, _>>()?;
    for _ in 0..MOVE_RETRIES {
        let cut = within_pause(&mut clients, is_cluster)?;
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

fn within_pause(clients: &mut [Client], is_cluster: bool) -> anyhow::Result<Cut> {
    for pause_ms in PAUSES_MS {
        if let Some(cut) = attempt(clients, pause_ms, is_cluster)? {
            return Ok(cut);
        }
    }
    anyhow::bail!("the masters do not answer fast enough for a moment common to all of them")
}

/// Sends the same to all, then takes all answers.
fn ask_all(clients: &mut [Client], words: &[&str]) -> Result<Vec<Value>, ClientError> {
    let mut request = Vec::new();
    encode_command(&mut request, words.iter().map(|word| word.as_bytes()));
    clients.iter_mut().try_for_each(|client| client.send(&request))?;
    // All of them are taken, so that each answer belongs to its question.
    let answers: Vec<_> = clients.iter_mut().map(Client::receive).collect();
    answers.into_iter().collect()
}

fn attempt(clients: &mut [Client], pause_ms: u64, is_cluster: bool) -> anyhow::Result<Option<Cut>> {
    let begun = Instant::now();
    let looked = look(clients, pause_ms, is_cluster);
    let held = begun.elapsed();
    // If that fails, they go on by themselves.
    let _by_themselves = ask_all(clients, &["CLIENT", "UNPAUSE"]);
    let (at, points, claims) = looked.context("cannot find a moment common to all shards")?;
    // The pause of each began after we had asked for it, and so ended later than this.
    let is_valid = held < Duration::from_millis(pause_ms);
    Ok(is_valid.then_some(Cut { at, held, points, claims }))
}

type Looked = (jiff::Timestamp, Vec<Point>, Vec<Claim>);

fn look(clients: &mut [Client], pause_ms: u64, is_cluster: bool) -> anyhow::Result<Looked> {
    ask_all(clients, &["CLIENT", "PAUSE", &pause_ms.to_string(), "WRITE"])?;
    let at = jiff::Timestamp::now();
    // A master that has been replaced, and does not know it yet, would have held back nothing. Replies about
    // data leave under a lease only, so whoever answers this is, after `at`, the only one of its shard.
    ask_all(clients, &["DBSIZE"])?;
    let before = claims(clients, is_cluster)?;
    let infos = ask_all(clients, &["INFO", "replication"])?;
    let times = ask_all(clients, &["TIME"])?;
    let is_stable = claims(clients, is_cluster)? == before;
    let points = infos.iter().zip(&times).map(|(info, time)| point(info, time));
    let points = points.collect::<Option<Vec<_>>>().context("a master does not tell its offset")?;
    Ok((at, points, if is_stable { before } else { Vec::new() }))
}

fn claims(clients: &mut [Client], is_cluster: bool) -> anyhow::Result<Vec<Claim>> {
    if !is_cluster {
        return Ok(vec![Claim { owned: SlotRanges::full(), ..Claim::default() }]);
    }
    let replies = ask_all(clients, &["CLUSTER", "NODES"])?;
    let claims = replies.iter().map(|reply| Claim::of_nodes(reply.as_str()?));
    claims.collect::<Option<_>>().context("a master does not report its slots")
}

fn point(info: &Value, time: &Value) -> Option<Point> {
    let info = info.as_str().filter(|info| field(info, "role") == Some("master"))?;
    let number = |value: &Value| value.as_str()?.parse::<i64>().ok();
    let [seconds, micros] = time.as_array()? else { return None };
    Some(Point {
        history: field(info, "master_replid")?.parse().ok()?,
        offset: ReplOffset(field(info, "master_repl_offset")?.parse().ok()?),
        clock_ms: number(seconds)? * 1000 + number(micros)? / 1000,
    })
}
