//! A region's state as text.

use comfy_table::{Table, presets};
use indicatif::HumanBytes;
use slotward_admin_client::terminal;
use slotward_regions::status::{NodeStatus, RegionStatus};

/// Maximum number of slot ranges that a problem lists.
const RANGES_MAX: usize = 5;

/// One line per problem.
pub(super) fn problems(status: &RegionStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for NodeStatus { shard, progress, error, .. } in &status.masters {
        for (why, slots) in &progress.stopped {
            let which = if slots.ranges().len() <= RANGES_MAX {
                format!("slots {slots}")
            } else {
                format!("{} slots", slots.count())
            };
            lines.push(format!("{shard}: {which} stopped: {why}"));
        }
        lines.extend(error.iter().map(|error| format!("{shard}: {error}")));
    }
    lines
}

pub(super) fn lag(ms: Option<u64>) -> String {
    match ms {
        None => "unknown".to_owned(),
        Some(ms @ ..10_000) => format!("{ms} ms"),
        Some(ms) => format!("{} s", ms.div_ceil(1000)),
    }
}

fn follower_cells(master: &NodeStatus) -> [String; 3] {
    [
        format!("{}/{}", master.progress.streaming, master.slots),
        master.progress.copying.to_string(),
        lag(master.lag_ms),
    ]
}

fn primary_cells(master: &NodeStatus) -> [String; 3] {
    let behind = if master.links == 0 {
        "unknown".to_owned()
    } else {
        HumanBytes(master.behind_bytes).to_string()
    };
    [
        master.links.to_string(),
        behind,
        format!("{}, {} min", HumanBytes(master.log_bytes), master.log_seconds / 60),
    ]
}

pub(super) fn region(status: &RegionStatus) -> String {
    let Some(region) = &status.region else {
        return "There is no second region. slotward cluster follow or join adds one.".to_owned();
    };
    let mut table = Table::new();
    let is_follower = region.role.is_follower();
    let columns =
        if is_follower { ["FOLLOWING", "COPYING", "LAG"] } else { ["LINKS", "UNSENT", "LOG"] };
    table.load_style(presets::NOTHING).set_header(["SHARD", "MASTER"].into_iter().chain(columns));
    for master in &status.masters {
        let cells = if !master.has_replied() {
            ["unknown"; 3].map(str::to_owned)
        } else if is_follower {
            follower_cells(master)
        } else {
            primary_cells(master)
        };
        table.add_row([&master.shard, &master.address].into_iter().chain(&cells));
    }
    terminal::align_right(&mut table, 2..5);
    terminal::hide_columns(&mut table, 1..2, terminal::width());
    let heading = format!(
        "Region {}: {}, term {}",
        region.name.escape_debug(),
        region.role.name(),
        region.term
    );
    let problems =
        problems(status).into_iter().map(|line| terminal::wrap(&line, "  ", terminal::width()));
    Vec::from_iter([heading, table.trim_fmt()].into_iter().chain(problems)).join("\n")
}
