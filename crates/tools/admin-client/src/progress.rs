//! Progress: a bar on a terminal, plain lines elsewhere.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

/// The progress display of one operation.
pub struct Progress {
    /// `None` if stderr is not a terminal.
    bar: Option<ProgressBar>,
    title: String,
    /// The last line printed, to suppress repeats.
    last_line: Mutex<String>,
}

impl Progress {
    /// Starts an operation with this many steps.
    pub fn new(title: &str, steps: usize) -> Progress {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(steps as u64);
            let style =
                ProgressStyle::with_template("{spinner} {prefix:<10} [{bar:30}] {pos}/{len} {msg}");
            bar.set_style(style.expect("the template is well-formed").progress_chars("=> "));
            bar.set_prefix(title.to_owned());
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Progress { bar, title: title.to_owned(), last_line: Mutex::default() }
    }

    /// Shows what is being waited for.
    pub fn waiting(&self, what: &str) {
        match &self.bar {
            Some(bar) => bar.set_message(crate::output::escape_line(what)),
            None => self.print_once(what),
        }
    }

    /// Marks one step as done.
    pub fn done(&self, what: &str) {
        match &self.bar {
            Some(bar) => {
                bar.set_message(crate::output::escape_line(what));
                bar.inc(1);
            }
            None => self.print_once(what),
        }
    }

    fn print_once(&self, what: &str) {
        let mut last_line = self.last_line.lock();
        if *last_line != what {
            line(&format!("{}: {what}", self.title));
            what.clone_into(&mut last_line);
        }
    }

    /// Prints a message that stays on the screen.
    pub fn note(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.println(crate::output::escape_lines(text)),
            None => line(text),
        }
    }

    /// Prints part of the result to stdout.
    pub fn print(&self, text: &str) -> anyhow::Result<()> {
        match &self.bar {
            Some(bar) => bar.suspend(|| crate::output::print_line(text)),
            None => crate::output::print_line(text),
        }
    }

    /// Clears the bar and prints a final message.
    pub fn finish(&self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        line(text);
    }
}

/// Prints a line to stderr.
pub fn line(text: &str) {
    crate::output::note(text);
}
