//! `slotward cluster join` and `leave`, and the state of active regions. The nodes do the work, so
//! either command may be interrupted and repeated.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use comfy_table::{Table, presets};
use indicatif::HumanBytes;
use serde::Deserialize;
use serde_json::{Value, json};
use slotward_admin_client::access::Access;
use slotward_admin_client::output::print_line;
use slotward_admin_client::terminal;
use slotward_regions::active::{ActiveMaster, ActiveStatus, Member, Phase};

use super::{POLL_INTERVAL, PROBLEM_TIMEOUT, REPORT_INTERVAL, call, call_within, render};

/// `join` has the other region scan all of its keys.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

/// The options of `join`.
#[derive(Debug, Clone, Args)]
pub struct Join {
    /// The region-port of one or more nodes of one other region
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    peer: Vec<String>,
    /// Join although this region has keys. They are saved to rollback files, and replaced
    #[arg(long)]
    replace: bool,
    /// Do not wait for the copy
    #[arg(long)]
    no_wait: bool,
    /// Do nothing if this region has joined already
    #[arg(long)]
    if_independent: bool,
}

/// The options of `leave`.
#[derive(Debug, Clone, Args)]
pub struct Leave {
    /// Do not wait for the other regions. Writes that have not crossed stay where they are
    #[arg(long)]
    force: bool,
    /// Remove this unreachable region from the group, and stay in it
    #[arg(long, value_name = "NAME", requires = "force")]
    region: Option<String>,
}

fn status(access: &Access, arguments: &[&str]) -> anyhow::Result<ActiveStatus> {
    #[derive(Deserialize)]
    struct Reply {
        #[serde(default)]
        active: ActiveStatus,
    }
    Ok(serde_json::from_str::<Reply>(&call(access, arguments)?)?.active)
}

pub(crate) fn own_status(access: &Access) -> anyhow::Result<ActiveStatus> {
    status(access, &["REGIONS"])
}

fn peer_status(access: &Access, peer: &Member) -> anyhow::Result<ActiveStatus> {
    status(access, &["REGIONS", "PEER", &peer.name])
}

/// Whether the region has been admitted and has its first copy. A later outage does not change that.
fn has_ever_joined(status: &ActiveStatus) -> bool {
    status.region.as_ref().is_some_and(|own| own.phase != Phase::Joining)
        && status.masters.iter().all(|master| master.stable_age_ms.is_some())
}

fn copy_progress(status: &ActiveStatus) -> String {
    let done: usize = status.masters.iter().map(|master| master.receiving).sum();
    let slots: usize = status.masters.iter().map(|master| master.slots).sum();
    format!("Copied {done} of {slots} slots.")
}

/// Starts a join, unless the region is active. Returns what it still waits for, if anything.
pub(crate) fn ensure_joined(access: &Access, peer: &str) -> anyhow::Result<Option<String>> {
    if own_status(access)?.region.is_none() {
        call_within(access, &["JOINREGION", peer], CHECK_TIMEOUT)?;
    }
    let status = own_status(access)?;
    Ok((!has_ever_joined(&status))
        .then(|| problems(&status).next().unwrap_or_else(|| copy_progress(&status))))
}

fn problems(status: &ActiveStatus) -> impl Iterator<Item = String> {
    let describe =
        |master: &ActiveMaster| Some(format!("{}: {}", master.shard, master.error.as_ref()?));
    status.masters.iter().filter_map(describe)
}

/// Polls until `is_done` holds or the membership has ended. Fails if a problem persists.
fn wait(
    access: &Access,
    is_done: fn(&ActiveStatus) -> bool,
    progress: fn(&ActiveStatus) -> String,
) -> anyhow::Result<ActiveStatus> {
    let mut reported_at = Instant::now();
    let mut healthy_at = Instant::now();
    let mut last_progress = String::new();
    loop {
        let status = own_status(access)?;
        if status.region.is_none() || is_done(&status) {
            return Ok(status);
        }
        let mut problem = problems(&status).next();
        // A problem, such as a relayed link, need not keep slots from being copied.
        if std::mem::replace(&mut last_progress, progress(&status)) != last_progress {
            healthy_at = Instant::now();
        }
        let is_report_due = reported_at.elapsed() > REPORT_INTERVAL;
        if problem.is_none() && is_report_due {
            // Another region may be unable to reach this one, which only it knows.
            problem = status.region.iter().flat_map(|own| own.peers()).find_map(|peer| {
                let text = problems(&peer_status(access, peer).ok()?).next()?;
                Some(format!("in region {}, {text}", peer.name.escape_debug()))
            });
        }
        match problem {
            Some(problem) => ensure!(healthy_at.elapsed() < PROBLEM_TIMEOUT, problem),
            None if is_report_due => healthy_at = Instant::now(),
            None => {}
        }
        if is_report_due {
            reported_at = Instant::now();
            print_line(&last_progress)?;
        }
        sleep(4 * POLL_INTERVAL);
    }
}

/// Runs `join`.
pub fn join(access: &Access, options: &Join) -> anyhow::Result<()> {
    if options.if_independent && has_ever_joined(&own_status(access)?) {
        return print_line("The region has joined already.");
    }
    let mut arguments = vec!["JOINREGION"];
    arguments.extend(options.peer.iter().map(String::as_str));
    arguments.extend(options.replace.then_some("REPLACE"));
    call_within(access, &arguments, CHECK_TIMEOUT)?;
    if options.no_wait {
        return print_line("The region is joining. slotward cluster regions shows its progress.");
    }

    let status = wait(access, ActiveStatus::has_joined, copy_progress)
        .context("the join is not complete, and continues in the background (slotward cluster leave --force cancels it)")?;
    ensure!(status.region.is_some(), "the join was cancelled");
    print_line(&render_region(&status))
}

/// Runs `leave`.
pub fn leave(access: &Access, options: &Leave) -> anyhow::Result<()> {
    let Some(own) = own_status(access)?.region else {
        return print_line("This is not an active region, so there is nothing to leave.");
    };
    let name = own.name.escape_debug();
    let peers = own.peer_names().replace(',', ", ").escape_debug().to_string();
    if let Some(region) = &options.region {
        return remove(access, region);
    }
    if options.force {
        call(access, &["LEAVEREGION", "FORCE"])?;
        return print_line(&format!(
            "Region {name} is independent. If the others still list it, run slotward cluster leave --region {name} --force in one of: {peers}."
        ));
    }
    call_within(access, &["LEAVEREGION"], CHECK_TIMEOUT)?;
    wait(access, |_| false, |_| "Waiting for the other regions to acknowledge all writes.".to_owned())
        .context("the region refuses writes until it has left, which continues in the background (join cancels that, and --force ends the wait)")?;
    print_line(&format!("Region {name} is independent of {peers}, and accepts writes."))
}

fn remove(access: &Access, region: &str) -> anyhow::Result<()> {
    call(access, &["LEAVEREGION", "FORCE", region])?;
    let is_done =
        |status: &ActiveStatus| status.region.iter().all(|own| own.closing().next().is_none());
    wait(access, is_done, |_| "Waiting for the remaining regions to close their links.".to_owned())
        .context("the removal continues in the background, until each remaining region has confirmed it or is removed too")?;
    print_line(&format!(
        "Region {} is removed. If it returns, run slotward cluster leave --force there.",
        region.escape_debug()
    ))
}

fn render_region(status: &ActiveStatus) -> String {
    let Some(region) = &status.region else {
        return "The region is independent.".to_owned();
    };
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["SHARD", "MASTER", "RECEIVING", "COPYING", "LAG", "METADATA", "CONFLICTS"]);
    for master in &status.masters {
        table.add_row([
            master.shard.clone(),
            master.address.clone(),
            format!("{}/{}", master.receiving, master.slots),
            master.copying.to_string(),
            render::lag(master.lag_ms),
            HumanBytes(master.metadata_bytes).to_string(),
            master.conflicts.to_string(),
        ]);
    }
    terminal::align_right(&mut table, 2..7);
    terminal::hide_columns(&mut table, 1..2, terminal::width());
    let heading = format!("Region {}: {}", region.name.escape_debug(), region.phase.name());
    let lags = status.lags.iter().filter(|_| status.lags.len() > 1);
    let lags = lags
        .map(|lag| format!("Lag behind {}: {}", lag.name.escape_debug(), render::lag(lag.lag_ms)));
    let closing =
        region.closing().map(|it| format!("Region {} is being removed.", it.name.escape_debug()));
    let problems = lags
        .chain(closing)
        .chain(problems(status))
        .map(|line| terminal::wrap(&line, "  ", terminal::width()));
    Vec::from_iter([heading, table.trim_fmt()].into_iter().chain(problems)).join("\n")
}

/// The output of `slotward cluster regions`, if this is an active region.
pub(super) fn describe(access: &Access, as_json: bool) -> anyhow::Result<Option<String>> {
    let own = own_status(access)?;
    let Some(region) = &own.region else { return Ok(None) };
    let ask = |peer| (peer, peer_status(access, peer).map_err(|error| format!("{error:#}")));
    let peers: Vec<_> = region.peers().map(ask).collect();
    if as_json {
        let all = peers.iter().map(|(peer, status)| json!({"name": peer.name, "status": status.as_ref().ok(), "error": status.as_ref().err()}));
        let all = Value::from_iter(all);
        // As for a follower, `peer` is the first other region.
        let json = json!({"local": own, "peer": all[0]["status"], "peerError": all[0]["error"], "peers": all});
        return Ok(Some(json.to_string()));
    }
    let peers = peers.iter().map(|(peer, status)| match status {
        Ok(status) if status.region.is_some() => render_region(status),
        Ok(_) => format!("Region {} has left, and must be removed.", peer.name.escape_debug()),
        Err(error) => format!("Region {} is unreachable: {error}", peer.name.escape_debug()),
    });
    Ok(Some(Vec::from_iter([render_region(&own)].into_iter().chain(peers)).join("\n\n")))
}
