//! Terminal handling for `top`: alternate screen and raw key input. The terminal is restored
//! however `top` exits.

use std::io::Write;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use anyhow::Context;
use console::{Key, Term, truncate_str};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use slotward_admin_client::output::escape_line;
use tokio::signal::unix::{SignalKind, signal};

/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// Restores the terminal when dropped.
pub(super) struct Screen {
    term: Term,
    settings: Settings,
}

/// Saved terminal settings. Reading a key changes them, and a signal may end the process meanwhile.
#[derive(Clone)]
struct Settings(Termios);

impl Settings {
    fn save() -> anyhow::Result<Settings> {
        Ok(Settings(tcgetattr(std::io::stdin()).context("cannot read the terminal settings")?))
    }

    fn restore(&self) {
        let _ = write!(std::io::stdout(), "{LEAVE}");
        let _ = std::io::stdout().flush();
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}

impl Screen {
    /// Takes over the terminal.
    pub(super) fn open() -> anyhow::Result<Screen> {
        let settings = Settings::save()?;
        restore_on_signals(settings.clone())?;
        let term = Term::buffered_stdout();
        term.write_str(ENTER)?;
        Ok(Screen { term, settings })
    }

    /// The terminal's height in lines.
    pub(super) fn height(&self) -> usize {
        usize::from(self.term.size().0)
    }

    /// Draws as many lines as fit, highlighting `marked`.
    pub(super) fn draw(&self, lines: &[String], marked: Option<usize>) -> std::io::Result<()> {
        let (height, width) = self.term.size();
        let mut text = "\x1b[H".to_owned();
        for (index, line) in lines.iter().take(height.into()).enumerate() {
            let line = escape_line(line);
            let line = truncate_str(&line, width.into(), "…");
            let (mark, end) = if marked == Some(index) { ("\x1b[7m", "\x1b[0m") } else { ("", "") };
            let newline = if index == 0 { "" } else { "\r\n" };
            text += &format!("{newline}{mark}{line}{end}\x1b[K");
        }
        text += "\x1b[J";
        self.term.write_str(&text)?;
        self.term.flush()
    }

    /// Returns a channel of key presses that ends after the quit key.
    pub(super) fn keys(&self) -> anyhow::Result<Receiver<Key>> {
        let (sender, keys) = sync_channel(16);
        let term = self.term.clone();
        let read = move || {
            while let Ok(key) = term.read_key_raw() {
                let is_last = is_quit(&key);
                if sender.send(key).is_err() || is_last {
                    return;
                }
            }
        };
        thread::Builder::new()
            .name("keys".to_owned())
            .spawn(read)
            .context("cannot spawn the input thread")?;
        Ok(keys)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.settings.restore();
    }
}

/// Whether this key quits `top`.
pub(super) fn is_quit(key: &Key) -> bool {
    matches!(key, Key::Char('q' | 'Q') | Key::CtrlC)
}

fn restore_on_signals(settings: Settings) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate, mut hangup) = {
        let _guard = runtime.enter();
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        )
    };
    let wait = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
        });
        settings.restore();
        std::process::exit(130);
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(wait)
        .context("cannot spawn the signal thread")?;
    Ok(())
}
