//! Log filtering and output. A log file that was moved is reopened, so `logrotate` works with or
//! without a signal.

mod lines;
mod queue;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use slotward_config::Settings;
use slotward_system::LogContext;
use tokio::signal::unix::{SignalKind, signal};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::Layer;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;

use lines::LineFormatter;
use queue::LogQueue;

/// Dependencies whose routine messages are of no use to operators.
const NOISY_TARGETS: &[&str] = &["openraft", "h2", "hyper", "hyper_util", "tonic", "tower"];

/// Replaces the active log filter.
static RELOAD_FILTER: OnceLock<Box<dyn Fn(Targets) + Send + Sync>> = OnceLock::new();

static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();
/// Maximum wait for the last lines at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits for the lines that are still queued.
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_written(FLUSH_TIMEOUT);
    }
}

/// Sets the minimum log level.
pub(crate) fn set_log_level(level: &str) {
    if let Some(change) = RELOAD_FILTER.get() {
        change(targets(level));
    }
}

fn targets(level: &str) -> Targets {
    let (level, dependency_level) = match level {
        "debug" => (LevelFilter::TRACE, LevelFilter::DEBUG),
        "verbose" => (LevelFilter::DEBUG, LevelFilter::INFO),
        "warning" => (LevelFilter::WARN, LevelFilter::ERROR),
        "nothing" => (LevelFilter::OFF, LevelFilter::OFF),
        _ => (LevelFilter::INFO, LevelFilter::ERROR),
    };
    let noisy = NOISY_TARGETS.iter().map(|target| (*target, dependency_level));
    Targets::new().with_default(level).with_targets(noisy)
}

/// Initialises logging from the settings.
pub(crate) fn init(settings: &Settings) -> anyhow::Result<()> {
    let (filter, handle) = reload::Layer::new(targets(settings.loglevel));
    // Fails only if the subscriber is gone.
    let change = move |targets| drop(handle.reload(targets));
    RELOAD_FILTER.get_or_init(|| Box::new(change));
    slotward_system::set_log_format(settings.log_format);
    let context = LogContext { node: Some(own_address(settings)), ..LogContext::default() };
    slotward_system::set_log_context(context);
    let legacy = tracing_subscriber::fmt::format().with_target(false);
    let fields = debug_fn(lines::write_legacy_field).delimited(" ");
    let lines =
        tracing_subscriber::fmt::layer().fmt_fields(fields).event_format(LineFormatter { legacy });
    let queue = if settings.logfile.is_empty() {
        LogQueue::start(io::stdout())?
    } else {
        let path = Path::new(&settings.dir).join(&settings.logfile);
        let file = LogFile::open(path.clone());
        let file =
            file.with_context(|| format!("the log file {} cannot be opened", path.display()))?;
        LogQueue::start(file)?
    };
    QUEUE.get_or_init(|| Arc::clone(&queue));
    let has_colors = settings.logfile.is_empty() && io::stdout().is_terminal();
    let lines = lines.with_ansi(has_colors).with_writer(queue);
    // `init` would also log the records of the `log` crate, but only in a workspace build, where
    // loom enables that feature.
    let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter));
    tracing::subscriber::set_global_default(subscriber)?;
    Ok(())
}

/// This process's address according to its settings.
fn own_address(settings: &Settings) -> String {
    let announced = [&settings.cluster_announce_ip, &settings.replica_announce_ip];
    let host = announced.into_iter().find(|host| !host.is_empty()).map_or("", String::as_str);
    format!("{host}:{}", settings.own_port())
}

/// A log file that checks for rotation on every write.
struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    fn open(path: PathBuf) -> io::Result<LogFile> {
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(LogFile { path, file })
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // If no new file can be created, keep writing to the moved one.
        if !slotward_system::is_same_file(&self.file, &self.path)
            && let Ok(new) = LogFile::open(self.path.clone())
        {
            *self = new;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Handles SIGHUP, so that the process survives a closed terminal or a request to reopen the log
/// file.
pub(crate) fn handle_sighup() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut hangups = {
        let _guard = runtime.enter();
        signal(SignalKind::hangup())?
    };
    // The thread runs until the process exits.
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            while hangups.recv().await.is_some() {
                // Logging this line triggers the reopen.
                tracing::info!("Received SIGHUP: the log file is reopened if it was moved");
            }
        });
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_log_file_is_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let [path, moved] = ["log", "log.1"].map(|name| directory.path().join(name));
        let mut log = LogFile::open(path.clone()).unwrap();
        log.write_all(b"one\n").unwrap();
        std::fs::rename(&path, &moved).unwrap();
        log.write_all(b"two\n").unwrap();
        // Simulates `copytruncate`.
        File::create(&path).unwrap();
        log.write_all(b"three\n").unwrap();
        let texts = [&moved, &path].map(|path| std::fs::read_to_string(path).unwrap());
        assert_eq!(texts, ["one\n", "three\n"]);
    }
}
