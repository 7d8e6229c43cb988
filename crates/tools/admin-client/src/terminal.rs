//! Fits tables and text to the width of the terminal.

use std::collections::HashSet;
use std::net::IpAddr;

use comfy_table::{CellAlignment, ColumnConstraint, Table};
use console::{Term, measure_text_width};
use slotward_types::host_port;

/// The width of the terminal. Other output has no limit, because scripts may parse it.
pub fn width() -> usize {
    Term::stdout().size_checked().map_or(usize::MAX, |(_, width)| usize::from(width))
}

/// Whether no line of the table exceeds `width`.
pub fn fits(table: &Table, width: usize) -> bool {
    table.lines().next().is_none_or(|line| measure_text_width(&line) <= width)
}

/// Hides columns in the given order until the table fits.
pub fn hide_columns(table: &mut Table, order: impl Iterator<Item = usize>, width: usize) {
    for index in order {
        if !fits(table, width)
            && let Some(column) = table.column_mut(index)
        {
            column.set_constraint(ColumnConstraint::Hidden);
        }
    }
}

/// Right-aligns these columns.
pub fn align_right(table: &mut Table, columns: impl Iterator<Item = usize>) {
    for index in columns {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
}

/// Abbreviates the addresses above `width` as far as they stay distinct.
pub fn shorten_addresses(addresses: &[&str], width: usize) -> Vec<String> {
    let distinct = addresses.iter().collect::<HashSet<_>>().len();
    let longest = addresses.iter().map(|address| address.len()).max().unwrap_or(0);
    let shorten =
        |labels, width| addresses.iter().map(|it| shorten(it, labels, width)).collect::<Vec<_>>();
    let mut candidates =
        (width..longest).flat_map(|width| (1..8).map(move |labels| shorten(labels, width)));
    let found = candidates.find(|names| names.iter().collect::<HashSet<_>>().len() == distinct);
    found.unwrap_or_else(|| shorten(0, longest))
}

/// Keeps the first `labels` parts of a host name, then cuts the middle if necessary.
fn shorten(address: &str, labels: usize, width: usize) -> String {
    let Some((host, port)) = host_port::split(address).filter(|_| address.len() > width) else {
        return address.to_owned();
    };
    let domain =
        host.match_indices('.').nth(labels - 1).filter(|_| host.parse::<IpAddr>().is_err());
    let name =
        domain.map_or_else(|| address.to_owned(), |(at, _)| format!("{}…:{port}", &host[..at]));
    let mut letters: Vec<char> = name.chars().collect();
    if letters.len() > width {
        let start = width / 3;
        letters.splice(start..=start + letters.len() - width, ['…']);
    }
    letters.into_iter().collect()
}

/// Breaks a line at spaces.
pub fn wrap(line: &str, indent: &str, width: usize) -> String {
    let mut out = String::new();
    let mut used = 0;
    for word in line.split_inclusive(' ') {
        if used > 0 && used + measure_text_width(word.trim_end()) > width {
            out.truncate(out.trim_end().len());
            out.extend(["\n", indent]);
            used = indent.len();
        }
        out += word;
        used += measure_text_width(word);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_addresses_stay_distinct() {
        for (addresses, want) in [
            (["db-0.db.prod.svc.cluster.local:1", "10.0.0.1:1"], ["db-0…:1", "10.0.0.1:1"]),
            (["db.east.example.com:1", "db.west.example.com:1"], ["db.east…:1", "db.west…:1"]),
            (
                ["a-very-long-name-0:1", "a-very-long-name-1:1"],
                ["a-ver…-name-0:1", "a-ver…-name-1:1"],
            ),
        ] {
            assert_eq!(shorten_addresses(&addresses, 15), want);
        }
    }
}
