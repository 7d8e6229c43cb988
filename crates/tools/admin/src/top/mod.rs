//! `slotward top`: a live overview of all nodes, with a detail view for each.
//!
//! Each node is polled over a persistent connection with a few pipelined commands.

mod keys;
mod page;
mod sample;
mod screen;
mod watch;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use console::Key;
use parking_lot::Mutex;
use serde_json::json;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::print_line;
use slotward_admin_client::terminal;

use keys::CostlyKeys;
use page::COLUMNS;
use sample::Row;
use screen::Screen;
use watch::{NodePoller, STATUS_TIMEOUT};

/// Default seed: the first node that `slotward cluster up` starts.
const DEFAULT_SEED: &str = "127.0.0.1:7000";
/// Redraw interval, so that the screen follows window resizes.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
/// Sampling period of `--once`.
const ONCE_PERIOD: Duration = Duration::from_secs(1);
/// Lines above the first node: key help, a blank line and column titles.
const HEADER_LINES: usize = 3;

/// The options of `top`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// Polling interval
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    interval: f64,
    /// Sample the nodes for one second, print them and exit
    #[arg(long)]
    once: bool,
    /// Like --once, but print one JSON document
    #[arg(long)]
    json: bool,
    /// Also find each node's largest and hottest keys; adds load to the nodes
    #[arg(long)]
    keys: bool,
}

/// Runs `top`.
pub(crate) fn run(access: &Access, options: &Options) -> ExitCode {
    slotward_admin_client::output::exit_code(top(access, options))
}

fn top(access: &Access, options: &Options) -> anyhow::Result<()> {
    let access = if access.has_seeds() {
        access.clone()
    } else {
        access.with_seeds(vec![DEFAULT_SEED.to_owned()])
    };
    access.reject_sentinel_of_group()?;
    if options.once || options.json {
        return once(&access, options);
    }
    let interval = Duration::try_from_secs_f64(options.interval);
    let interval = interval.context("--interval needs a number of seconds")?;
    ensure!(interval >= Duration::from_millis(100), "--interval: at least 0.1 seconds");
    ensure!(
        std::io::stdout().is_terminal() && std::io::stdin().is_terminal(),
        "no terminal: use --once for a single table, or --json"
    );
    let mut watch = NodePoller::start(&access, interval)?;
    let screen = Screen::open()?;
    let key_presses = screen.keys()?;
    let mut view = TopView { access, ..TopView::default() };
    loop {
        watch.discover_nodes();
        view.problems = watch.problems();
        let (lines, selected) = view.draw(watch.rows(), screen.height());
        screen.draw(&lines, selected)?;
        match key_presses.recv_timeout(REDRAW_INTERVAL) {
            Ok(key) if screen::is_quit(&key) => return Ok(()),
            Ok(key) => view.on_key(&key),
            Err(RecvTimeoutError::Timeout) => {}
            // The terminal was closed.
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

fn once(access: &Access, options: &Options) -> anyhow::Result<()> {
    let watch = NodePoller::start(access, ONCE_PERIOD)?;
    watch.await_status(Instant::now() + STATUS_TIMEOUT);
    watch.await_samples(Instant::now() + ONCE_PERIOD * 3);
    let rows = watch.rows();
    let problems = watch.problems();
    let found: Vec<Option<CostlyKeys>> = if options.keys {
        let find = |row: &Row| {
            let access = access.clone();
            let node = row.node.clone();
            row.silent.is_none().then(|| thread::spawn(move || keys::find(&access, &node)))
        };
        let threads: Vec<_> = rows.iter().map(find).collect();
        threads.into_iter().map(|thread| thread?.join().ok()).collect()
    } else {
        rows.iter().map(|_| None).collect()
    };
    if options.json {
        let mut nodes = Vec::new();
        for (row, found) in rows.iter().zip(&found) {
            let mut node = serde_json::to_value(row)?;
            if let Some(found) = found {
                node["costlyKeys"] = serde_json::to_value(found)?;
            }
            nodes.push(node);
        }
        return print_line(&json!({ "nodes": nodes, "problems": problems }).to_string());
    }
    problems.iter().try_for_each(|problem| {
        print_line(&terminal::wrap(&page::problem(problem), "   ", terminal::width()))
    })?;
    if !options.keys {
        return print_line(&page::nodes(&rows, 0, terminal::width()).join("\n"));
    }
    let pages = rows.iter().zip(&found).map(|(row, found)| page::node(row, found.as_ref(), false));
    let fit = |line: &String| console::truncate_str(line, terminal::width(), "…").into_owned();
    let pages = pages.map(|lines| lines.iter().map(fit).collect::<Vec<_>>());
    print_line(&pages.map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n"))
}

/// The state of the UI.
#[derive(Default)]
struct TopView {
    access: Access,
    /// Cluster-wide problems.
    problems: Vec<String>,
    /// The sort column.
    sort_column: usize,
    is_reversed: bool,
    /// The nodes in the order in which they were last shown.
    order: Vec<String>,
    /// The selected node.
    selected: Option<String>,
    /// Whether the selected node's detail view is open.
    shows_details: bool,
    /// Costly keys by node, once requested; `None` while the search is running.
    keys: Arc<Mutex<BTreeMap<String, Option<CostlyKeys>>>>,
}

impl TopView {
    /// Returns the screen's lines and the index of the highlighted one.
    fn draw(&mut self, mut rows: Vec<Row>, height: usize) -> (Vec<String>, Option<usize>) {
        page::sort(&mut rows, self.sort_column, self.is_reversed);
        self.order = rows.iter().map(|row| row.node.clone()).collect();
        let at = self.selected.as_ref().and_then(|name| self.order.iter().position(|n| n == name));
        let at = at.unwrap_or(0);
        self.selected = self.order.get(at).cloned();
        if self.shows_details
            && let Some(row) = rows.get(at)
        {
            let mut lines = vec![" esc back   k keys   q quit".to_owned(), String::new()];
            let found = self.keys.lock().get(&row.node).cloned();
            lines.extend(page::node(row, found.as_ref().and_then(Option::as_ref), found.is_some()));
            return (lines, None);
        }
        let sort_keys =
            COLUMNS.iter().map(|column| column.hotkey.to_string()).collect::<Vec<_>>().concat();
        let help = format!(" ↑↓ enter: node details   {sort_keys}: sort   i: reverse   q: quit");
        let mut lines = vec![help];
        // Reserve at least half of the window for the node table.
        let problems = self.problems.iter().take(height.saturating_sub(HEADER_LINES) / 2);
        let head = HEADER_LINES + problems.len();
        lines.extend(problems.map(|problem| page::problem(problem)));
        lines.push(String::new());
        let mut table = page::nodes(&rows, self.sort_column, terminal::width()).into_iter();
        lines.extend(table.next());
        // Scroll to keep the selected node visible.
        let visible_rows = height.saturating_sub(head).max(1);
        let first = (at + 1).saturating_sub(visible_rows);
        lines.extend(table.skip(first).take(visible_rows));
        (lines, Some(head + at - first))
    }

    fn on_key(&mut self, key: &Key) {
        let at = self.selected.as_ref().and_then(|name| self.order.iter().position(|n| n == name));
        let at = at.unwrap_or(0);
        match key {
            Key::ArrowUp => self.selected = self.order.get(at.saturating_sub(1)).cloned(),
            Key::ArrowDown if at + 1 < self.order.len() => {
                self.selected = self.order.get(at + 1).cloned();
            }
            Key::Enter | Key::ArrowRight => self.shows_details = true,
            Key::Escape | Key::ArrowLeft | Key::Backspace => self.shows_details = false,
            Key::Char('k') if self.shows_details => self.start_key_search(),
            Key::Char('i') => self.is_reversed = !self.is_reversed,
            Key::Char(ch) if !self.shows_details => {
                if let Some(column) = COLUMNS.iter().position(|column| column.hotkey == *ch) {
                    self.sort_column = column;
                    self.is_reversed = false;
                }
            }
            _ => {}
        }
    }

    fn start_key_search(&self) {
        let Some(node) = self.selected.clone() else { return };
        if matches!(self.keys.lock().insert(node.clone(), None), Some(None)) {
            // A search is already running.
            return;
        }
        let access = self.access.clone();
        let keys = Arc::clone(&self.keys);
        let search = move || {
            let found = keys::find(&access, &node);
            keys.lock().insert(node, Some(found));
        };
        // If the thread cannot be spawned, no keys are shown.
        let _ = thread::Builder::new().name("top-keys".to_owned()).spawn(search);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_select_sort_and_open_details() {
        let rows = || -> Vec<Row> {
            let row = |(index, ops): (usize, f64)| Row {
                node: format!("n{index}"),
                ops_per_second: Some(ops),
                ..Row::default()
            };
            [5.0, 1.0, 9.0, 7.0].into_iter().enumerate().map(row).collect()
        };
        let mut view = TopView::default();
        let shown = |view: &mut TopView, height| {
            let (lines, selected) = view.draw(rows(), height);
            lines[selected.expect("a mark")].split_whitespace().next().unwrap().to_owned()
        };
        assert_eq!(shown(&mut view, 24), "n0");
        view.on_key(&Key::ArrowUp);
        view.on_key(&Key::ArrowDown);
        assert_eq!(shown(&mut view, 24), "n1");
        view.on_key(&Key::Char('o'));
        assert_eq!(shown(&mut view, 24), "n1", "the selection follows its node");
        assert_eq!(view.order, ["n2", "n3", "n0", "n1"]);
        assert_eq!(
            shown(&mut view, HEADER_LINES + 1),
            "n1",
            "also in a window with one line for it"
        );
        view.on_key(&Key::Enter);
        assert!(view.draw(rows(), 24).0.join("\n").contains("SLOWLOG"));
        view.on_key(&Key::Escape);
        assert_eq!(shown(&mut view, 24), "n1");
        view.problems = vec!["n3 is down".to_owned()];
        assert_eq!(shown(&mut view, 24), "n1", "problems are listed above the nodes");
        assert_eq!(view.draw(rows(), 24).0[1], " ! n3 is down");
        assert!(view.draw(Vec::new(), 24).0.len() >= 2, "no nodes, no panic");
    }
}
