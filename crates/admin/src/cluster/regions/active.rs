//! `slotward cluster join` and `leave`, and the state of active regions. The nodes do the work, so
//! either command may be interrupted and repeated.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use comfy_table::{Table, presets};
use indicatif::HumanBytes;
use serde::Deserialize;
use slotward_regions::active::{ActiveMaster, ActiveStatus};

use super::{POLL_INTERVAL, PROBLEM_TIMEOUT, REPORT_INTERVAL, call, call_within, render};
use crate::access::Access;
use crate::cluster::print_line;
use crate::terminal;

/// `join` has the other region scan all of its keys.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Args)]
pub(crate) struct Join {
    /// The region-port of one or more nodes of the other region
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    peer: Vec<String>,
    /// Join although this region has keys. They are saved to rollback files, and replaced
    #[arg(long)]
    replace: bool,
    /// Do not wait for the copy
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Leave {
    /// Do not wait for the other region. Writes that have not crossed stay where they are
    #[arg(long)]
    force: bool,
    /// The unreachable region to remove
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

pub(in crate::cluster) fn own_status(access: &Access) -> anyhow::Result<ActiveStatus> {
    status(access, &["REGIONS"])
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
    loop {
        let status = own_status(access)?;
        if status.region.is_none() || is_done(&status) {
            return Ok(status);
        }
        let mut problem = problems(&status).next();
        let is_report_due = reported_at.elapsed() > REPORT_INTERVAL;
        if problem.is_none() && is_report_due {
            // The other region may be unable to reach this one, which only it knows.
            let peer = self::status(access, &["REGIONS", "PEER"]).unwrap_or_default();
            problem = problems(&peer).next().map(|text| format!("in the other region, {text}"));
        }
        match problem {
            Some(problem) => ensure!(healthy_at.elapsed() < PROBLEM_TIMEOUT, problem),
            None if is_report_due => healthy_at = Instant::now(),
            None => {}
        }
        if is_report_due {
            reported_at = Instant::now();
            print_line(&progress(&status))?;
        }
        sleep(4 * POLL_INTERVAL);
    }
}

pub(crate) fn join(access: &Access, options: &Join) -> anyhow::Result<()> {
    let mut arguments = vec!["JOINREGION"];
    arguments.extend(options.peer.iter().map(String::as_str));
    arguments.extend(options.replace.then_some("REPLACE"));
    call_within(access, &arguments, CHECK_TIMEOUT)?;
    if options.no_wait {
        return print_line("The region is joining. slotward cluster regions shows its progress.");
    }
    let progress = |status: &ActiveStatus| {
        let done: usize = status.masters.iter().map(|master| master.receiving).sum();
        let slots: usize = status.masters.iter().map(|master| master.slots).sum();
        format!("Copied {done} of {slots} slots.")
    };
    let status = wait(access, ActiveStatus::has_joined, progress)
        .context("the join is not complete, and continues in the background (slotward cluster leave --force cancels it)")?;
    ensure!(status.region.is_some(), "the join was cancelled");
    print_line(&render_region(&status))
}

pub(crate) fn leave(access: &Access, options: &Leave) -> anyhow::Result<()> {
    let Some(own) = own_status(access)?.region else {
        return print_line("This is not an active region, so there is nothing to leave.");
    };
    let name = own.name.escape_debug();
    let peer = own.peer_name.escape_debug();
    if let Some(region) = &options.region {
        ensure!(*region == own.peer_name, "this region is {name}, and can only remove {peer}");
    }
    if options.force {
        call(access, &["LEAVEREGION", "FORCE"])?;
        return print_line(&format!(
            "Region {name} is independent. If {peer} still exists, run slotward cluster leave --force there too."
        ));
    }
    call(access, &["LEAVEREGION"])?;
    wait(access, |_| false, |_| "Waiting for the other region to acknowledge all writes.".to_owned())
        .context("the region refuses writes until it has left, which continues in the background (--force ends the wait)")?;
    print_line(&format!("Regions {name} and {peer} are independent, and both accept writes."))
}

fn render_region(status: &ActiveStatus) -> String {
    let Some(region) = &status.region else {
        return "The other region is independent.".to_owned();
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
    let problems = problems(status).map(|line| terminal::wrap(&line, "  ", terminal::width()));
    Vec::from_iter([heading, table.trim_fmt()].into_iter().chain(problems)).join("\n")
}

/// The output of `slotward cluster regions`, if this is an active region.
pub(super) fn describe(access: &Access, as_json: bool) -> anyhow::Result<Option<String>> {
    let own = own_status(access)?;
    let Some(region) = &own.region else { return Ok(None) };
    let peer = status(access, &["REGIONS", "PEER"]).map_err(|error| format!("{error:#}"));
    if as_json {
        let json = serde_json::json!({"local": own, "peer": peer.as_ref().ok(), "peerError": peer.as_ref().err()});
        return Ok(Some(json.to_string()));
    }
    let peer = match peer {
        Ok(peer) => render_region(&peer),
        Err(error) => format!("Region {} is unreachable: {error}", region.peer_name.escape_debug()),
    };
    Ok(Some(format!("{}\n\n{peer}", render_region(&own))))
}
