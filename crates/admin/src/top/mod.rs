//! `slotward top`: a live overview of all nodes, with a detail view for each.
//!
//! Each node is polled over a persistent connection with a few pipelined commands.

mod keys;
mod page;
mod sample;
mod screen;
mod watch;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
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

use crate::access::Access;
use crate::cluster::say;
use keys::Found;
use page::COLUMNS;
use sample::Row;
use screen::Screen;
use watch::{STATUS_TIMEOUT, Watch};

/// Default seed: the first node that `slotward cluster up` starts.
const DEFAULT: &str = "127.0.0.1:7000";
/// Redraw interval, so that the screen follows window resizes.
const DRAW: Duration = Duration::from_millis(250);
/// Sampling period of `--once`.
const ONCE: Duration = Duration::from_secs(1);
/// Lines above the first node: key help, a blank line and column titles.
const HEAD: usize = 3;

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
    match top(access, options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn top(access: &Access, options: &Options) -> anyhow::Result<()> {
    let access =
        if access.is_told() { access.clone() } else { access.through(vec![DEFAULT.to_owned()]) };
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
    let mut watch = Watch::begin(&access, interval)?;
    let screen = Screen::open()?;
    let pressed = screen.keys()?;
    let mut view = TopView { access, ..TopView::default() };
    loop {
        watch.look_for_nodes();
        view.problems = watch.problems();
        let (lines, marked) = view.draw(watch.rows(), screen.height());
        screen.draw(&lines, marked)?;
        match pressed.recv_timeout(DRAW) {
            Ok(key) if screen::ends(&key) => return Ok(()),
            Ok(key) => view.on_key(&key),
            Err(RecvTimeoutError::Timeout) => {}
            // The terminal is gone.
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

fn once(access: &Access, options: &Options) -> anyhow::Result<()> {
    let watch = Watch::begin(access, ONCE)?;
    watch.await_status(Instant::now() + STATUS_TIMEOUT);
    watch.settle(Instant::now() + ONCE * 3);
    let (rows, problems) = (watch.rows(), watch.problems());
    let found: Vec<Option<Found>> = if options.keys {
        let find = |row: &Row| {
            let (access, node) = (access.clone(), row.node.clone());
            row.silent.is_none().then(|| thread::spawn(move || keys::find(&access, &node)))
        };
        let looking: Vec<_> = rows.iter().map(find).collect();
        looking.into_iter().map(|thread| thread?.join().ok()).collect()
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
        return say(&json!({ "nodes": nodes, "problems": problems }).to_string());
    }
    problems.iter().try_for_each(|problem| say(&page::problem(problem)))?;
    if !options.keys {
        return say(&page::nodes(&rows).join("\n"));
    }
    let pages = rows.iter().zip(&found).map(|(row, found)| page::node(row, found.as_ref(), false));
    say(&pages.map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n"))
}

/// The state of the UI.
#[derive(Default)]
struct TopView {
    access: Access,
    /// Cluster-wide problems.
    problems: Vec<String>,
    /// The sort column.
    column: usize,
    is_reversed: bool,
    /// The nodes in the order in which they were last shown.
    order: Vec<String>,
    /// The selected node.
    marked: Option<String>,
    /// Whether the selected node's detail view is open.
    is_inside: bool,
    /// Costly keys by node, once requested; `None` while the search is running.
    keys: Arc<Mutex<BTreeMap<String, Option<Found>>>>,
}

impl TopView {
    /// Returns the screen's lines and the index of the highlighted one.
    fn draw(&mut self, mut rows: Vec<Row>, height: usize) -> (Vec<String>, Option<usize>) {
        page::sort(&mut rows, self.column, self.is_reversed);
        self.order = rows.iter().map(|row| row.node.clone()).collect();
        let at = self.marked.as_ref().and_then(|name| self.order.iter().position(|n| n == name));
        let at = at.unwrap_or(0);
        self.marked = self.order.get(at).cloned();
        if self.is_inside
            && let Some(row) = rows.get(at)
        {
            let mut lines = vec![" esc back   k keys   q quit".to_owned(), String::new()];
            let found = self.keys.lock().get(&row.node).cloned();
            lines.extend(page::node(row, found.as_ref().and_then(Option::as_ref), found.is_some()));
            return (lines, None);
        }
        let sorts =
            COLUMNS.iter().map(|column| column.key.to_string()).collect::<Vec<_>>().concat();
        let help = format!(" ↑↓ enter: node details   {sorts}: sort   i: reverse   q: quit");
        let mut lines = vec![help];
        // At least half of the window is left to the nodes.
        let problems = self.problems.iter().take(height.saturating_sub(HEAD) / 2);
        let head = HEAD + problems.len();
        lines.extend(problems.map(|problem| page::problem(problem)));
        lines.push(String::new());
        let mut table = page::nodes(&rows).into_iter();
        lines.extend(table.next());
        // Scroll to keep the selected node visible.
        let room = height.saturating_sub(head).max(1);
        let first = (at + 1).saturating_sub(room);
        lines.extend(table.skip(first).take(room));
        (lines, Some(head + at - first))
    }

    fn on_key(&mut self, key: &Key) {
        let at = self.marked.as_ref().and_then(|name| self.order.iter().position(|n| n == name));
        let at = at.unwrap_or(0);
        match key {
            Key::ArrowUp => self.marked = self.order.get(at.saturating_sub(1)).cloned(),
            Key::ArrowDown if at + 1 < self.order.len() => {
                self.marked = self.order.get(at + 1).cloned();
            }
            Key::Enter | Key::ArrowRight => self.is_inside = true,
            Key::Escape | Key::ArrowLeft | Key::Backspace => self.is_inside = false,
            Key::Char('k') if self.is_inside => self.look_for_keys(),
            Key::Char('i') => self.is_reversed = !self.is_reversed,
            Key::Char(letter) if !self.is_inside => {
                if let Some(column) = COLUMNS.iter().position(|column| column.key == *letter) {
                    self.column = column;
                    self.is_reversed = false;
                }
            }
            _ => {}
        }
    }

    fn look_for_keys(&self) {
        let Some(node) = self.marked.clone() else { return };
        if matches!(self.keys.lock().insert(node.clone(), None), Some(None)) {
            // A search is already running.
            return;
        }
        let (access, keys) = (self.access.clone(), Arc::clone(&self.keys));
        let look = move || {
            let found = keys::find(&access, &node);
            keys.lock().insert(node, Some(found));
        };
        // Without a thread the keys stay unknown.
        let _ = thread::Builder::new().name("top-keys".to_owned()).spawn(look);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_move_the_mark_sort_and_look_inside() {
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
            let (lines, marked) = view.draw(rows(), height);
            lines[marked.expect("a mark")].split_whitespace().next().unwrap().to_owned()
        };
        assert_eq!(shown(&mut view, 24), "n0");
        view.on_key(&Key::ArrowUp);
        view.on_key(&Key::ArrowDown);
        assert_eq!(shown(&mut view, 24), "n1");
        view.on_key(&Key::Char('o'));
        assert_eq!(shown(&mut view, 24), "n1", "the mark stays with its node");
        assert_eq!(view.order, ["n2", "n3", "n0", "n1"]);
        assert_eq!(shown(&mut view, HEAD + 1), "n1", "also in a window with one line for it");
        view.on_key(&Key::Enter);
        assert!(view.draw(rows(), 24).0.join("\n").contains("SLOWLOG"));
        view.on_key(&Key::Escape);
        assert_eq!(shown(&mut view, 24), "n1");
        view.problems = vec!["n3 is down".to_owned()];
        assert_eq!(shown(&mut view, 24), "n1", "problems stand above the nodes");
        assert_eq!(view.draw(rows(), 24).0[1], " ! n3 is down");
        assert!(view.draw(Vec::new(), 24).0.len() >= 2, "no nodes, no panic");
    }
}
