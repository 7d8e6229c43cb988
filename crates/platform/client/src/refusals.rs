//! The links that other members refuse to this process, for its log, `INFO` and the doctor.
//!
//! Most links are opened on demand and retried in the background, where no client sees their errors.
//! A refusal is listed until that link works, or until it has not recurred for [`RETENTION`].

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use slotward_resp::{ErrorCode, Value};

/// Also the interval at which a lasting refusal is logged again.
pub const RETENTION: Duration = Duration::from_secs(300);
/// The `INFO` field with the number of refused links.
const COUNT_FIELD: &str = "slotward_refused_links";
/// With a number appended, the field of one link.
const LINK_FIELD: &str = "slotward_refused_link";
const ERROR_CHARS_MAX: usize = 200;

const NODE_ADVICE: &str = "Check masteruser, masterauth, cluster-secret and the certificate. \
    That user needs +psync +replconf +ping, and any permission that the error names \
    (docs/operate/users.md).";
const SENTINEL_ADVICE: &str = "Check the sentinel's auth-user and auth-pass, or sentinel-user and \
    sentinel-pass, and grant any permission that the error names (docs/operate/users.md).";
const ADOPTION_ADVICE: &str = "Check auth-user and auth-pass. To be adopted, a group needs \
    +slotward|hello +slotward|invite +slotward|attend +slotward|rejoin +slotward|recall for that user. \
    Otherwise set sentinel adopt NAME no (docs/operate/users.md).";

/// What a connection to another member is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// A replica's link to its master.
    Replication,
    /// Published messages.
    PubSub,
    /// The keys of a slot move.
    SlotMove,
    /// The commands of a proxy port's clients.
    Proxy,
    /// Keyspace notifications and invalidations.
    Feed,
    /// Queries on all shards.
    FanOut,
    /// The status, switches and verification of regions.
    Regions,
    /// `CLUSTER MEET`.
    Join,
    /// A sentinel's connection under the Redis Sentinel protocol.
    Monitoring,
    /// The hellos through which sentinels find each other.
    Discovery,
    /// A sentinel's invitation to a node.
    Adoption,
    /// The recall of a node that has lost its directory.
    Recall,
}

/// Each link's name, and the advice if it is refused.
const LINKS: [(Link, &str, &str); 12] = [
    (Link::Replication, "replication", NODE_ADVICE),
    (Link::PubSub, "pubsub", NODE_ADVICE),
    (Link::SlotMove, "slot-move", NODE_ADVICE),
    (Link::Proxy, "proxy", NODE_ADVICE),
    (Link::Feed, "feed", NODE_ADVICE),
    (Link::FanOut, "fan-out", NODE_ADVICE),
    (Link::Regions, "regions", NODE_ADVICE),
    (Link::Join, "join", NODE_ADVICE),
    (Link::Monitoring, "monitoring", SENTINEL_ADVICE),
    (Link::Discovery, "discovery", ADOPTION_ADVICE),
    (Link::Adoption, "adoption", ADOPTION_ADVICE),
    (Link::Recall, "recall", ADOPTION_ADVICE),
];

impl Link {
    fn row(self) -> &'static (Link, &'static str, &'static str) {
        LINKS.iter().find(|(link, ..)| *link == self).expect("every link has a row")
    }

    /// The name in `INFO` and in the log.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// What an operator can do about a refusal.
    pub fn advice(self) -> &'static str {
        self.row().2
    }
}

/// A refused link, as `INFO` lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefusedLink<'a> {
    /// Its purpose.
    pub link: Link,
    /// The other member's reply.
    pub error: &'a str,
}

impl<'a> RefusedLink<'a> {
    /// Parses a field of `INFO`. Returns `None` for any other field.
    pub fn from_field(name: &str, value: &'a str) -> Option<RefusedLink<'a>> {
        name.strip_prefix(LINK_FIELD)?.parse::<usize>().ok()?;
        let get =
            |key: &str| value.split(',').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
        let (link, ..) = LINKS.iter().find(|(_, name, _)| Some(*name) == get("link"))?;
        Some(RefusedLink { link: *link, error: get("error")? })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Refusal {
    link: Link,
    host: String,
    port: u16,
    error: String,
}

struct Times {
    seen_at: Instant,
    logged_at: Instant,
}

static REFUSALS: Mutex<BTreeMap<Refusal, Times>> = Mutex::new(BTreeMap::new());

/// Whether an error reply is about the login or its permissions.
pub fn is_refusal(error: &str) -> bool {
    let code = ErrorCode::of(error);
    code.is_login_failure() || code == ErrorCode::NoPerm
}

/// The error, if the reply is a refusal.
pub fn of_reply(reply: &Value) -> Option<&str> {
    match reply {
        Value::Error(text) if is_refusal(text) => Some(text),
        _ => None,
    }
}

/// Records the outcome of using a link, and returns it.
///
/// # Errors
/// That of `result`.
pub fn track<T, E: Display>(link: Link, peer: (&str, u16), result: Result<T, E>) -> Result<T, E> {
    match &result {
        Ok(_) => clear(link, peer),
        Err(error) => record(link, peer, &error.to_string()),
    }
    result
}

/// Records a link's error, if it is a refusal.
pub fn record(link: Link, (host, port): (&str, u16), error: &str) {
    if !is_refusal(error) {
        return;
    }
    // The peer's text must not break a line or a field of `INFO`.
    let is_safe = |it: &char| !it.is_control() && !",=".contains(*it);
    let error: String =
        error.trim_start_matches('-').chars().filter(is_safe).take(ERROR_CHARS_MAX).collect();
    let now = Instant::now();
    let refusal = Refusal { link, host: host.to_owned(), port, error: error.clone() };
    let mut refusals = current();
    let logged_at =
        refusals.get(&refusal).map(|it| it.logged_at).filter(|at| now - *at < RETENTION);
    refusals.insert(refusal, Times { seen_at: now, logged_at: logged_at.unwrap_or(now) });
    drop(refusals);
    if logged_at.is_none() {
        let error = error.trim_end_matches('.');
        tracing::warn!(
            "{host}:{port} refuses the {} link: {error}. {}",
            link.name(),
            link.advice()
        );
    }
}

/// Records that a link works.
pub fn clear(link: Link, peer: (&str, u16)) {
    clear_if(link, peer, |_| true);
}

/// Records that a link's login works, whatever its user may do.
pub fn clear_login(link: Link, peer: (&str, u16)) {
    clear_if(link, peer, |error| ErrorCode::of(error).is_login_failure());
}

fn clear_if(link: Link, (host, port): (&str, u16), is_resolved: impl Fn(&str) -> bool) {
    let is_cleared = |it: &Refusal, _: &mut Times| {
        it.link == link && it.host == host && it.port == port && is_resolved(&it.error)
    };
    let cleared = REFUSALS.lock().extract_if(.., is_cleared).count();
    if cleared > 0 {
        tracing::info!("{host}:{port} accepts the {} link again", link.name());
    }
}

/// Call when the credentials or the users have changed. A link that is still refused is listed again
/// at its next use.
pub fn forget_all() {
    REFUSALS.lock().clear();
}

/// The fields for `INFO`.
pub fn info() -> Vec<(String, String)> {
    let refusals = current();
    let links = refusals.iter().enumerate().map(|(index, (refusal, times))| {
        let Refusal { link, host, port, error } = refusal;
        let age = times.seen_at.elapsed().as_secs();
        let value = format!("link={},peer={host}:{port},age={age},error={error}", link.name());
        (format!("{LINK_FIELD}{index}"), value)
    });
    [(COUNT_FIELD.to_owned(), refusals.len().to_string())].into_iter().chain(links).collect()
}

fn current() -> MutexGuard<'static, BTreeMap<Refusal, Times>> {
    let mut refusals = REFUSALS.lock();
    refusals.retain(|_, times| times.seen_at.elapsed() < RETENTION);
    refusals
}
