//! Renders the node table and the node detail view.

use comfy_table::{Table, presets};
use slotward_admin_client::output::short_bytes;
use slotward_admin_client::terminal;

use super::keys::CostlyKeys;
use super::sample::{Row, SlowlogEntry};

/// A column of the table of nodes.
pub(super) struct Column {
    /// The column's title.
    title: &'static str,
    /// The hotkey that sorts by this column.
    pub(super) hotkey: char,
    /// The sort key, largest first.
    rank: fn(&Row) -> f64,
    render: fn(&Row) -> String,
}

/// The columns. The first is sorted by name.
pub(super) const COLUMNS: [Column; 13] = [
    Column { title: "node", hotkey: 'n', rank: |_| 0.0, render: |row| row.node.clone() },
    Column { title: "role", hotkey: 'r', rank: is_master, render: |row| text(row.role.as_deref()) },
    Column {
        title: "ops/s",
        hotkey: 'o',
        rank: |row| row.ops_per_second.unwrap_or(-1.0),
        render: |row| rate(row.ops_per_second),
    },
    Column {
        title: "p50",
        hotkey: '5',
        rank: |row| sort_key(row.p50_usec),
        render: |row| micros(row.p50_usec),
    },
    Column {
        title: "p99",
        hotkey: '9',
        rank: |row| sort_key(row.p99_usec),
        render: |row| micros(row.p99_usec),
    },
    Column { title: "cpu", hotkey: 'c', rank: |row| row.processors.unwrap_or(-1.0), render: load },
    Column {
        title: "memory",
        hotkey: 'm',
        rank: |row| sort_key(row.memory_bytes),
        render: |row| bytes(row.memory_bytes),
    },
    Column {
        title: "of limit",
        hotkey: 'u',
        rank: memory_fraction,
        render: |row| percent(memory_fraction(row)),
    },
    Column {
        title: "keys",
        hotkey: 'k',
        rank: |row| sort_key(row.keys),
        render: |row| rate(row.keys.map(|keys| keys as f64)),
    },
    Column {
        title: "evicted/s",
        hotkey: 'e',
        rank: |row| row.evicted_per_second.unwrap_or(-1.0),
        render: |row| rate(row.evicted_per_second),
    },
    Column {
        title: "hits",
        hotkey: 'h',
        rank: |row| row.hit_ratio.unwrap_or(-1.0),
        render: |row| percent(row.hit_ratio.unwrap_or(-1.0)),
    },
    Column {
        title: "lag",
        hotkey: 'l',
        rank: |row| sort_key(row.lag_bytes),
        render: |row| bytes(row.lag_bytes),
    },
    Column {
        title: "clients",
        hotkey: 't',
        rank: |row| sort_key(row.clients),
        render: |row| rate(row.clients.map(|clients| clients as f64)),
    },
];

fn is_master(row: &Row) -> f64 {
    f64::from(u8::from(row.role.as_deref() == Some("master")))
}

fn sort_key(number: Option<u64>) -> f64 {
    number.map_or(-1.0, |number| number as f64)
}

/// The used fraction of the memory limit; negative if there is no limit.
fn memory_fraction(row: &Row) -> f64 {
    match (row.memory_bytes, row.memory_limit_bytes) {
        (Some(bytes), Some(limit)) if limit > 0 => bytes as f64 / limit as f64,
        _ => -1.0,
    }
}

/// Sorts the rows by a column, breaking ties by name.
pub(super) fn sort(rows: &mut [Row], column: usize, is_reversed: bool) {
    rows.sort_by(|a, b| {
        let rank = COLUMNS[column].rank;
        let order = rank(b).total_cmp(&rank(a)).then_with(|| a.node.cmp(&b.node));
        if is_reversed { order.reverse() } else { order }
    });
}

/// The hotkeys of the columns, in the order in which they are hidden on a narrow terminal.
const OPTIONAL_COLUMNS: &str = "e5uhtlkc9m";

/// Renders the node table within `width` columns: a header, then one line per node.
pub(super) fn nodes(rows: &[Row], sort_column: usize, width: usize) -> Vec<String> {
    let addresses: Vec<&str> = rows.iter().map(|row| &*row.node).collect();
    let names = terminal::shorten_addresses(&addresses, width.saturating_sub(90).max(22));
    // Keep errors out of the table, so that a long message does not widen a column.
    let cells = rows.iter().zip(&names).map(|(row, name)| {
        let mut cells: Vec<String> = COLUMNS.iter().map(|column| (column.render)(row)).collect();
        cells[0].clone_from(name);
        cells
    });
    let mut table = columns(&COLUMNS.map(|column| column.title), cells.collect(), 2);
    let optional =
        OPTIONAL_COLUMNS.chars().filter_map(|key| COLUMNS.iter().position(|it| it.hotkey == key));
    terminal::hide_columns(&mut table, optional.filter(|index| *index != sort_column), width);
    let mut lines: Vec<String> = table.lines().collect();
    for ((line, row), name) in lines.iter_mut().skip(1).zip(rows).zip(&names) {
        if let Some(why) = &row.silent {
            let text = format!(" {name}  silent: {}", why.replace(&row.node, name));
            *line = console::truncate_str(&text, width, "…").into_owned();
        }
    }
    lines
}

/// Formats a cluster-wide problem.
pub(super) fn problem(what: &str) -> String {
    format!(" ! {what}")
}

/// Renders one node's commands, slow log and, if requested, costly keys.
pub(super) fn node(row: &Row, keys: Option<&CostlyKeys>, is_searching: bool) -> Vec<String> {
    let mut lines = nodes(std::slice::from_ref(row), 0, terminal::width());
    let traffic = format!(
        " in {}/s, out {}/s, expired {}/s",
        bytes(row.in_bytes_per_second.map(|rate| rate as u64)),
        bytes(row.out_bytes_per_second.map(|rate| rate as u64)),
        rate(row.expired_per_second)
    );
    lines.extend([traffic, String::new()]);
    let commands = row.commands.iter().take(12).map(|command| {
        vec![
            command.name.clone(),
            rate(Some(command.calls_per_second)),
            micros(Some(command.mean_usec as u64)),
            micros(command.p99_usec),
            percent(command.load),
        ]
    });
    let titles = ["command", "calls/s", "mean", "p99", "cpu"];
    lines.extend(columns(&titles, commands.collect(), 1).lines());
    lines.push(String::new());
    lines.push(" slowest of the last slow commands (SLOWLOG)".to_owned());
    let mut slow: Vec<&SlowlogEntry> = row.slow.iter().collect();
    slow.sort_by_key(|slow| -slow.usec);
    for slow in slow.into_iter().take(6) {
        let micros = micros(u64::try_from(slow.usec).ok());
        lines.push(format!(" {micros:>9}  {}", slow.command));
    }
    lines.push(String::new());
    match keys {
        None if is_searching => {
            lines.push(" looking for the largest and the hottest keys…".to_owned())
        }
        None => lines.push(" press k to look for the largest and the hottest keys".to_owned()),
        Some(found) => lines.extend(key_lines(found)),
    }
    lines
}

fn key_lines(found: &CostlyKeys) -> Vec<String> {
    let mut lines = vec![format!(" largest of {} keys", found.measured)];
    let line = |(key, cost): (&String, String)| format!(" {cost:>9}  {key}");
    lines.extend(found.largest.iter().map(|(key, size)| line((key, bytes(Some(*size))))));
    lines.push(" hottest keys, by CPU time".to_owned());
    lines.extend(found.hottest.iter().map(|(key, time)| line((key, micros(Some(*time))))));
    lines.extend(found.missing.iter().map(|why| format!(" {why}")));
    lines
}

/// Renders a borderless table. Columns after the first `text_columns` are right-aligned.
fn columns(titles: &[&str], rows: Vec<Vec<String>>, text_columns: usize) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(titles);
    table.add_rows(rows);
    terminal::align_right(&mut table, text_columns..titles.len());
    table
}

fn text(text: Option<&str>) -> String {
    text.unwrap_or("-").to_owned()
}

/// Formats a number with at most four digits.
fn rate(number: Option<f64>) -> String {
    match number {
        None => "-".to_owned(),
        Some(number) if number >= 1e7 => format!("{:.0}M", number / 1e6),
        Some(number) if number >= 1e6 => format!("{:.1}M", number / 1e6),
        Some(number) if number >= 1e4 => format!("{:.0}k", number / 1e3),
        Some(number) => format!("{number:.0}"),
    }
}

fn micros(time: Option<u64>) -> String {
    match time {
        None => "-".to_owned(),
        Some(time) if time >= 10_000_000 => format!("{} s", time / 1_000_000),
        Some(time) if time >= 10_000 => format!("{} ms", time / 1000),
        Some(time) => format!("{time} µs"),
    }
}

fn bytes(count: Option<u64>) -> String {
    count.map_or_else(|| "-".to_owned(), short_bytes)
}

fn percent(fraction: f64) -> String {
    if fraction < 0.0 { "-".to_owned() } else { format!("{:.0} %", fraction * 100.0) }
}

fn load(row: &Row) -> String {
    percent(row.processors.unwrap_or(-1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(node: &str, ops: f64) -> Row {
        Row {
            node: node.to_owned(),
            role: Some("master".to_owned()),
            ops_per_second: Some(ops),
            memory_bytes: Some(3 << 20),
            memory_limit_bytes: Some(4 << 20),
            ..Row::default()
        }
    }

    #[test]
    fn sorting_keeps_unreachable_nodes_in_position() {
        let silent = Row { silent: Some("no answer".to_owned()), ..row("b:1", 50.0) };
        let mut rows = vec![row("a:1", 20.0), silent, row("c:1", 123_456.0)];
        let by = |key| COLUMNS.iter().position(|column| column.hotkey == key).unwrap();
        sort(&mut rows, by('o'), false);
        let lines = nodes(&rows, 0, usize::MAX);
        let begins: Vec<&str> =
            lines.iter().filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(begins, ["node", "c:1", "b:1", "a:1"]);
        assert!(lines[1].contains("123k") && lines[1].contains("75 %"), "{}", lines[1]);
        assert!(lines[2].contains("no answer"), "{}", lines[2]);
        let long = [row("slotward-0.slotward-headless.production.svc.cluster.local:6379", 1.0)];
        let narrow = nodes(&long, by('e'), 80);
        assert!(
            narrow.iter().all(|line| line.chars().count() <= 80) && narrow[0].contains("evicted")
        );
        sort(&mut rows, by('n'), true);
        assert_eq!(rows[0].node, "c:1");
    }

    #[test]
    fn column_sort_keys_are_unique() {
        let mut keys: Vec<char> = COLUMNS.iter().map(|column| column.hotkey).collect();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), COLUMNS.len());
        assert!(!keys.contains(&'q') && !keys.contains(&'i'), "they end and turn round");
    }

    #[test]
    fn sizes_and_times_are_short() {
        for (count, want) in [(0, "0B"), (999, "999B"), (1000, "1.0K"), (20 << 20, "20M")] {
            assert_eq!(bytes(Some(count)), want);
        }
        assert_eq!([micros(Some(9999)), micros(Some(12_000))], ["9999 µs", "12 ms"]);
    }
}
