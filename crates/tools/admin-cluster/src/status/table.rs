//! Renders the status as a table.

use comfy_table::{Table, presets};
use slotward_admin_client::output::{format_duration, short_bytes};
use slotward_admin_client::terminal;
use slotward_topology::Fitness;

use super::node_stats::NodeStats;
use super::report::{MoveReport, NodeReport, Report, ShardReport, TakeoverReport};

/// A column: its title, whether it is numeric, and whether it needs `--wide`.
struct Column(&'static str, bool, bool);

const COLUMNS: [Column; 15] = [
    Column("shard", false, false),
    Column("slots", false, false),
    Column("epoch", true, true),
    Column("node", false, false),
    Column("role", false, false),
    Column("state", false, false),
    Column("offset", true, true),
    Column("lag", true, false),
    Column("memory", true, false),
    Column("keys", true, false),
    Column("ops/s", true, false),
    Column("evicted", true, false),
    Column("saved", true, false),
    Column("lease", true, true),
    Column("id", false, true),
];

/// The order in which columns are hidden on a narrow terminal.
const OPTIONAL_COLUMNS: [&str; 7] = ["evicted", "saved", "ops/s", "memory", "keys", "lag", "slots"];
/// The indexes of the columns that can be shortened.
const SLOTS: usize = 1;
const NODE: usize = 3;

/// Renders the report within `width` columns, unless `wide` is set. `now` is in Unix seconds.
pub(super) fn render(report: &Report, wide: bool, width: usize, now: u64) -> String {
    let width = if wide { usize::MAX } else { width.max(40) };
    let mut rows = rows(report, now);
    let mut table = new_table(&rows, wide);
    if !terminal::fits(&table, width) {
        let addresses: Vec<&str> = rows.iter().map(|row| &*row[NODE]).collect();
        let names = terminal::shorten_addresses(&addresses, width * 3 / 10);
        for (row, name) in rows.iter_mut().zip(names) {
            row[NODE] = name;
            for cell in &mut row[..=SLOTS] {
                *cell = terminal::wrap(cell, "", width / 7);
            }
        }
        table = new_table(&rows, wide);
        table.load_style(presets::NOTHING);
        let index = |title: &&str| COLUMNS.iter().position(|column| column.0 == *title);
        terminal::hide_columns(&mut table, OPTIONAL_COLUMNS.iter().filter_map(index), width);
    }
    let shards = report.shards.len();
    let slots = report.slots_assigned;
    let plural = if shards == 1 { "shard" } else { "shards" };
    let mut lines = notes(report, now);
    lines.push(format!("{shards} {plural}, {slots} slots; {}", sentinel_summary(report)));
    let lines: Vec<String> = lines.iter().map(|line| terminal::wrap(line, "  ", width)).collect();
    format!("{table}\n{}", lines.join("\n"))
}

fn rows(report: &Report, now: u64) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for shard in &report.shards {
        for (index, node) in shard.members.iter().enumerate() {
            let shard_cells = match index {
                0 => [shard_label(shard), slot_ranges(&shard.slots), shard.epoch.to_string()],
                _ => Default::default(),
            };
            rows.push([shard_cells.to_vec(), node_cells(node, &node.role, now)].concat());
        }
    }
    for node in &report.unassigned {
        let shard_cells = ["-".to_owned(), String::new(), String::new()];
        rows.push([shard_cells.to_vec(), node_cells(node, "unassigned", now)].concat());
    }
    rows
}

fn new_table(rows: &[Vec<String>], wide: bool) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(COLUMNS.iter().map(|column| column.0));
    table.add_rows(rows);
    terminal::align_right(&mut table, (0..COLUMNS.len()).filter(|index| COLUMNS[*index].1));
    terminal::hide_columns(
        &mut table,
        (0..COLUMNS.len()).filter(|index| !wide && COLUMNS[*index].2),
        0,
    );
    table
}

/// Explains why a crash of the shard's master would pause writes for a whole lease.
fn slow_failover(shard: &ShardReport) -> Option<String> {
    let wait = shard.crash_wait.as_ref()?;
    let why = match wait.reason.as_str() {
        "indirect" => "it cannot show that it reaches the sentinels without a proxy",
        "fencing strict" => "`fencing strict` is set",
        _ => return None,
    };
    let seconds = wait.ms as f64 / 1000.0;
    Some(format!("{}: a crash of its master pauses writes for {seconds:.1} s: {why}", shard.name))
}

/// Returns the notes printed below the table.
fn notes(report: &Report, now: u64) -> Vec<String> {
    let mut lines: Vec<String> = report.shards.iter().filter_map(slow_failover).collect();
    for node in report.nodes() {
        let NodeStats { link_error, silent, open_slots, .. } = &node.figures;
        if let Some(why) = link_error {
            lines.push(format!("{}: the link to its master is down: {why}", node.address));
        }
        if let Some(why) = silent.as_ref().filter(|_| node.state == "online") {
            lines.push(format!("{}: no statistics: {why}", node.address));
        }
        if node.figures.last_save_ok == Some(false) {
            lines.push(format!("{}: the last write of its snapshot or AOF failed", node.address));
        }
        // The others are among the problems.
        let advancing = node.figures.copies.iter().filter(|copy| !copy.falling_behind);
        lines.extend(advancing.map(|copy| format!("{}: {copy}", node.address)));
        if let Some(count @ 1..) = open_slots {
            lines.push(format!("{}: slots moved key by key: {count}", node.address));
        }
    }
    for MoveReport { slots, from, to } in &report.moves {
        lines.push(format!("slots {} go from {from} to {to}", slot_ranges(slots)));
    }
    lines.extend(report.shards.iter().filter_map(last_failover));
    match report.nodes().filter_map(|node| node.figures.last_backup).max() {
        Some(0) => lines.push("no backup since the nodes started".to_owned()),
        Some(at) => {
            lines.push(format!("last backup: {} ago", format_duration(now.saturating_sub(at))))
        }
        None => {}
    }
    lines.extend(report.survival_notes());
    lines.extend(report.problems());
    lines
}

/// Summarises the shard's last failover and its data loss in one line.
fn last_failover(shard: &ShardReport) -> Option<String> {
    let TakeoverReport { epoch, from, to, taken, end, lost_bytes, exact } =
        shard.takeovers.last()?;
    let lost = match (lost_bytes, exact) {
        (0, true) => "nothing lost".to_owned(),
        (0, false) => "nothing known to be lost".to_owned(),
        (lost, true) => format!("lost {lost} bytes, offsets {taken} to {end}"),
        (lost, false) => format!("lost at least {lost} bytes, offsets {taken} to {end} or more"),
    };
    let name = &shard.name;
    if from == to {
        let node = short_id(to);
        return Some(format!(
            "{name}: restarted as a whole, epoch {epoch}, from {node}'s disk: {lost}"
        ));
    }
    let from = short_id(from);
    let to = short_id(to);
    Some(format!("{name}: last failover, epoch {epoch}, {from} to {to}: {lost}"))
}

/// The shard's name, with its state unless that is `ok`.
fn shard_label(shard: &ShardReport) -> String {
    match shard.state.as_str() {
        "ok" => shard.name.clone(),
        state => format!("{} ({state})", shard.name),
    }
}

fn node_cells(node: &NodeReport, role: &str, now: u64) -> Vec<String> {
    let number = |number: Option<u64>| number.map_or_else(String::new, |n| n.to_string());
    let state = match (role, node.state.as_str(), node.link.as_deref()) {
        _ if node.fitness() == Fitness::Loading => Fitness::Loading.name().to_owned(),
        ("replica", "online", Some(link)) => format!("link {link}"),
        (_, state, _) => state.to_owned(),
    };
    let lease = if node.serving { format!("{} ms", node.lease_ms_left) } else { String::new() };
    let lag = if role == "replica" { number(node.lag) } else { String::new() };
    let stats = &node.figures;
    let memory = match (stats.memory_bytes, stats.memory_limit_bytes) {
        (Some(used), Some(limit @ 1..)) => {
            format!("{} of {}", short_bytes(used), short_bytes(limit))
        }
        (used, _) => used.map_or_else(String::new, short_bytes),
    };
    let saved = match (stats.last_save_ok, stats.last_save) {
        (Some(false), _) => "failed".to_owned(),
        (_, Some(at @ 1..)) => format_duration(now.saturating_sub(at)),
        _ => String::new(),
    };
    vec![
        node.address.clone(),
        role.to_owned(),
        state,
        number(node.offset),
        lag,
        memory,
        number(stats.keys),
        number(stats.ops_per_second),
        number(stats.evicted_keys),
        saved,
        lease,
        short_id(&node.id).to_owned(),
    ]
}

/// Abbreviates a node ID.
fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn slot_ranges(slots: &[(u16, u16)]) -> String {
    let ranges: Vec<String> = slots
        .iter()
        .map(
            |(first, last)| {
                if first == last { first.to_string() } else { format!("{first}-{last}") }
            },
        )
        .collect();
    ranges.join(" ")
}

fn sentinel_summary(report: &Report) -> String {
    if report.sentinels_silent {
        return "no sentinel answers: no failover or topology change is possible".to_owned();
    }
    if report.sentinels.is_empty() {
        return report.quorum_problem().unwrap_or_else(|| "no sentinels".to_owned());
    }
    let members: Vec<String> = report
        .sentinels
        .iter()
        .map(|sentinel| match (sentinel.down, sentinel.voter) {
            (true, _) => format!("{} (down)", sentinel.address),
            (false, false) => format!("{} (no vote)", sentinel.address),
            (false, true) => sentinel.address.clone(),
        })
        .collect();
    let leader = match (&report.leader, report.quorum_problem()) {
        (Some(leader), None) => leader,
        _ => "none",
    };
    format!(
        "sentinels {}; leader {leader}, term {}, topology version {}",
        members.join(" "),
        report.term,
        report.version
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_becomes_a_table() {
        let json = r#"{"leader":"s:1","term":3,"version":9,"slots_assigned":5462,"another":1,
            "moves":[{"slots":[[7,9]],"from":"shard-1","to":"shard-2"}],
            "sentinels":[{"address":"s:1","down":false},{"address":"s:3","down":false},{"address":"s:2","down":true}],
            "unassigned":[{"id":"aa","address":"n:7009","state":"online","link":null,"offset":null,
              "lag":null,"serving":false,"lease_ms_left":0}],
            "shards":[{"name":"shard-1","state":"failing over","epoch":4,
              "slots":[[0,5460],[9000,9000]],"members":[
              {"id":"0123456789abcdef","address":"n:7000","role":"master","state":"online",
               "link":"none","offset":120,"lag":0,"serving":true,"lease_ms_left":870,"copies":[
                {"kind":"full-sync","peer":"n:7004","phase":"snapshot","sent_bytes":1,"left_bytes":2,
                 "spooled_bytes":0,"send_rate":3,"write_rate":0,"seconds_left":9,"falling_behind":false},
                {"kind":"slot-move","peer":"n:7001","phase":"changes","sent_bytes":1,"left_bytes":2,
                 "spooled_bytes":0,"send_rate":3,"write_rate":4,"seconds_left":null,"falling_behind":true}]},
              {"id":"fedcba9876543210","address":"n:7003","role":"replica","state":"online",
               "link":"up","offset":100,"lag":20,"serving":false,"lease_ms_left":0,"memory_bytes":1572864,
               "memory_limit_bytes":4294967296,"keys":12,"last_save":1000,"last_save_ok":true,
               "last_backup":400,"ahead":true,"rollback_files":2,"link_error":null}],
              "takeovers":[{"epoch":4,"from":"fedcba9876543210","to":"0123456789abcdef",
               "taken":70,"end":90,"lost_bytes":20,"exact":true}]}]}"#;
        let report: Report = serde_json::from_str(json).unwrap();
        assert!(!report.is_ready());
        let text = render(&report, true, usize::MAX, 4600);
        for part in [
            "0-5460 9000",
            "870 ms",
            "01234567",
            " 20 ",
            "link up",
            "unassigned",
            "shard-1 (failing over)",
            "1 shard, 5462 slots",
            "leader s:1, term 3",
            "s:2 (down)",
            "1.5M of 4.0G",
            "60 min",
            "n:7000: full sync to n:7004: 1B sent, 2B left",
            "n:7000: slot move to n:7001 cannot finish",
            "shard-1 has no working master",
            "n:7003 knows a newer topology than the sentinels",
            "n:7003 keeps discarded data in 2 rollback files",
            "last backup: 70 min ago",
            "slots 7-9 go from shard-1 to shard-2",
            "shard-1: last failover, epoch 4, fedcba98 to 01234567: lost 20 bytes, offsets 70 to 90",
        ] {
            assert!(text.contains(part), "{part:?} is missing:\n{text}");
        }
        assert!(
            !render(&report, false, usize::MAX, 4600).contains("870 ms"),
            "only the wide table has leases"
        );
        let long =
            json.replace("\"n:", "\"slotward-0.slotward-headless.production.svc.cluster.local:");
        let narrow = render(&serde_json::from_str(&long).unwrap(), false, 80, 0);
        assert!(narrow.lines().all(|line| line.chars().count() <= 80), "{narrow}");
        assert!(narrow.contains("slotward-0…:7003") && narrow.contains("link up"), "{narrow}");
        for (exact, is_known) in [("true", true), ("false", false)] {
            let json = json.replace(r#"20,"exact":true"#, &format!(r#"0,"exact":{exact}"#));
            let text = render(&serde_json::from_str(&json).unwrap(), false, usize::MAX, 4600);
            assert_eq!(text.contains("nothing lost"), is_known, "{text}");
        }
    }
}
