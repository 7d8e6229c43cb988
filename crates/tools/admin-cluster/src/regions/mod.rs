//! `slotward cluster follow`, `regions`, `switch` and `unfollow`. The nodes do the work, so an
//! interrupted command leaves nothing half done.

pub mod active;
mod render;

use std::io::{IsTerminal, Write};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::ClientError;
use slotward_admin_client::output::print_line;
use slotward_regions::status::RegionStatus;
use slotward_regions::{Region, Resync, Role};
use slotward_resp::{ErrorCode, KnownError};

/// A node may wait for other nodes, and then for its sentinels.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a problem may last before a command stops waiting.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(20);
const NO_REGION: &str = "there is no second region: slotward cluster follow adds one";

/// The options of `follow`.
#[derive(Debug, Clone, Args)]
pub struct Follow {
    /// The region-port of one or more nodes of the primary
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        required_unless_present = "replace"
    )]
    source: Vec<String>,
    /// Replace this region's users with the primary's, and keep them equal
    #[arg(long)]
    with_users: bool,
    /// Discard data that the primary lacks; also resumes slots that have stopped for that reason
    #[arg(long)]
    replace: bool,
    /// Return without waiting for the first copy
    #[arg(long)]
    no_wait: bool,
}

/// The options of `regions`.
#[derive(Debug, Clone, Args)]
pub struct Regions {
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    /// Refresh at this interval in seconds (default 1) until interrupted
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1")]
    watch: Option<f64>,
}

/// The options of `switch`.
#[derive(Debug, Clone, Args)]
pub struct Switch {
    /// Do not wait for the primary. Its newest writes are lost, and go to rollback files when it returns
    #[arg(long)]
    force: bool,
    /// Force the switch even if slots are not copied yet, or a shard is down
    #[arg(long, requires = "force")]
    allow_incomplete: bool,
}

/// Sends a `SLOTWARD` subcommand to any node.
fn call(access: &Access, arguments: &[&str]) -> anyhow::Result<String> {
    call_within(access, arguments, CALL_TIMEOUT)
}

fn call_within(access: &Access, arguments: &[&str], timeout: Duration) -> anyhow::Result<String> {
    let feature = if arguments[0] == "JOINREGION" { "active-active" } else { "regions" };
    let (_, address) = access.connect_any()?;
    access.connect_with_timeout(&address, timeout)?.text(&[&["SLOTWARD"], arguments].concat()).map_err(
        |error| match error {
            ClientError::ErrorReply(address, text) if KnownError::Unsupported.matches(&text) => anyhow!(
                "{address} is not a data node with the feature {feature}: name a node, or upgrade it"
            ),
            ClientError::ErrorReply(_, text) if ErrorCode::of(&text) == ErrorCode::Generic => {
                anyhow!("{}", &text[4..])
            }
            error => error.into(),
        },
    )
}

pub(super) fn own_status(access: &Access) -> anyhow::Result<RegionStatus> {
    Ok(serde_json::from_str(&call(access, &["REGIONS"])?)?)
}

/// Like [`own_status`], for a command that makes no sense in an active region.
fn paired_status(access: &Access) -> anyhow::Result<RegionStatus> {
    let status = own_status(access)?;
    ensure!(
        status.region.is_some() || active::own_status(access)?.region.is_none(),
        "an active region has no primary or follower: slotward cluster leave makes it independent"
    );
    Ok(status)
}

fn peer_status(access: &Access) -> anyhow::Result<RegionStatus> {
    Ok(serde_json::from_str(&call(access, &["REGIONS", "PEER"])?)?)
}

/// Runs `follow`.
pub fn follow(access: &Access, options: &Follow) -> anyhow::Result<()> {
    let flags = [options.with_users.then_some("WITHUSERS"), options.replace.then_some("REPLACE")];
    let arguments = ["FOLLOW"]
        .into_iter()
        .chain(options.source.iter().map(String::as_str))
        .chain(flags.into_iter().flatten());
    call(access, &Vec::from_iter(arguments))?;
    if options.no_wait {
        return print_line("The region follows. slotward cluster regions shows its progress.");
    }
    let mut reported_at = Instant::now();
    let mut healthy_at = Instant::now();
    loop {
        let status =
            own_status(access).context("the region follows, but its state cannot be read")?;
        let region = status
            .region
            .as_ref()
            .filter(|region| region.role.is_follower())
            .context("the region no longer follows")?;
        if status.is_following() && region.resync == Resync::Never {
            return print_line(&render::region(&status));
        }
        match render::problems(&status).first() {
            Some(problem) => ensure!(
                healthy_at.elapsed() < PROBLEM_TIMEOUT,
                "{problem}\nThe region remains a follower, and continues once this is resolved."
            ),
            None => healthy_at = Instant::now(),
        }
        if reported_at.elapsed() > REPORT_INTERVAL {
            reported_at = Instant::now();
            let (following, slots) =
                status.masters.iter().fold((0, 0), |(following, slots), master| {
                    (following + master.progress.streaming, slots + master.slots)
                });
            print_line(&format!("Copying: {following} of {slots} slots follow."))?;
        }
        sleep(4 * POLL_INTERVAL);
    }
}

/// Runs `regions`.
pub fn regions(access: &Access, options: &Regions) -> anyhow::Result<()> {
    let Some(seconds) = options.watch else { return print_line(&describe(access, options.json)?) };
    let interval =
        Duration::try_from_secs_f64(seconds).context("--watch needs a number of seconds")?;
    loop {
        let text = describe(access, options.json).unwrap_or_else(|error| format!("{error:#}"));
        // Clears the screen.
        let prefix = if std::io::stdout().is_terminal() { "\x1b[2J\x1b[H" } else { "" };
        if writeln!(std::io::stdout(), "{prefix}{text}").is_err() {
            return Ok(());
        }
        sleep(interval);
    }
}

fn describe(access: &Access, as_json: bool) -> anyhow::Result<String> {
    let own = own_status(access)?;
    if own.region.is_none()
        && let Some(text) = active::describe(access, as_json)?
    {
        return Ok(text);
    }
    let peer = peer_status(access).map_err(|error| format!("{error:#}"));
    if as_json {
        return Ok(serde_json::json!({"local": own, "peer": peer.as_ref().ok(), "peerError": peer.as_ref().err()}).to_string());
    }
    let Some(region) = &own.region else { return Ok(render::region(&own)) };
    let peer = peer.map_or_else(
        |error| format!("Region {} is unreachable: {error}", region.peer_name.escape_debug()),
        |peer| render::region(&peer),
    );
    Ok(format!("{}\n\n{peer}", render::region(&own)))
}

/// Runs `switch`.
pub fn switch(access: &Access, options: &Switch) -> anyhow::Result<()> {
    let before = paired_status(access)?;
    let Region { name, peer_name, role, term, .. } = before.region.as_ref().context(NO_REGION)?;
    if *role == Role::Primary {
        // Without the other region's word, it may have been forced to take over.
        let peer = peer_status(access).ok().and_then(|status| status.region);
        if peer.is_some_and(|peer| peer.term == *term && peer.role == Role::Following) {
            return print_line(&format!("Region {name} is already the primary."));
        }
        if !options.force {
            return print_line(&format!(
                "Region {name} is already the primary, but {peer_name} does not confirm it. --force takes back a forced switch there."
            ));
        }
    }
    if options.force {
        print_line(&render::region(&before))?;
    } else {
        render::problems(&before)
            .iter()
            .try_for_each(|problem| print_line(&format!("Warning: {problem}")))?;
    }
    let mut arguments = vec!["SWITCH"];
    arguments.extend(options.force.then_some("FORCE"));
    arguments.extend(options.allow_incomplete.then_some("INCOMPLETE"));
    call(access, &arguments).context("there was no switch")?;
    let started_at = Instant::now();
    let (status, term) = loop {
        let status =
            own_status(access).context("the outcome is unknown: see slotward cluster regions")?;
        let region = status.region.clone().context(NO_REGION)?;
        let is_late = started_at.elapsed() > PROBLEM_TIMEOUT;
        match region.role {
            Role::Primary
                if is_late || status.masters.iter().all(|master| master.term == region.term) =>
            {
                break (status, region.term);
            }
            Role::Following if options.force => bail!(
                "{peer_name} was forced later, by the regions' clocks, and remains the primary. Repeat the command to overrule that"
            ),
            Role::Following => bail!(
                "the switch timed out, and {peer_name} remains the primary. It resumes writes when it hears of this: see slotward cluster regions"
            ),
            _ => ensure!(!is_late, "the switch is still undecided: see slotward cluster regions"),
        }
        sleep(POLL_INTERVAL);
    };
    for master in status.masters.iter().filter(|master| master.term != term) {
        print_line(&format!(
            "Warning: the master of {} has not confirmed the switch.",
            master.shard
        ))?;
    }
    print_line(&match options.force {
        false => format!("Region {name} is the primary. No write was lost."),
        true if options.allow_incomplete => format!(
            "Region {name} is the primary. Keep clients away from {peer_name}, which accepts writes until it hears of this.\nSlots that were never copied then stop there and keep their data: see slotward cluster regions."
        ),
        true => format!(
            "Region {name} is the primary. Keep clients away from {peer_name}, which accepts writes until it hears of this.\nIf it is still paired, it then follows, and slotward cluster rollback there lists the lost writes."
        ),
    })
}

/// Runs `unfollow`.
pub fn unfollow(access: &Access) -> anyhow::Result<()> {
    let status = paired_status(access)?;
    let Region { name, peer_name, role, .. } = status.region.as_ref().context(NO_REGION)?;
    for master in status.masters.iter().filter(|master| role.is_follower() && master.incomplete > 0)
    {
        print_line(&format!(
            "Warning: {} slots of {} were not copied completely.",
            master.incomplete, master.shard
        ))?;
    }
    print_line(&match call(access, &["UNFOLLOW"])?.as_str() {
        "BOTH" => {
            format!("Regions {name} and {peer_name} are independent, and both accept writes.")
        }
        _ => format!(
            "Region {name} is independent. If {peer_name} still exists, run slotward cluster unfollow there too."
        ),
    })
}
