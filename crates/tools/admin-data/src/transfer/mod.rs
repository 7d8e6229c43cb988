//! `slotward export`, `import`, `delete` and `expire`: their files, progress and reports.

pub mod export;
pub mod import;
mod lines;
pub mod sweep;

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use indicatif::{HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use slotward_admin_client::access::Access;
use slotward_admin_client::stop;
use slotward_client::blocking::login_advice;
use slotward_config::bytes_of;
use slotward_resp::ErrorCode;
use slotward_transfer::{Endpoint, Error, Router};

/// Interval between progress lines if stderr is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How many threads work on a transfer. More would take too much of a master from its clients.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(4)
}

fn run(task: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let execute = || {
        stop::listen_with_timeout(Duration::from_secs(3))?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(threads()).enable_all().build()?.block_on(task)
    };
    slotward_admin_client::output::exit_code(execute().map_err(
        |error| match error.downcast_ref() {
            Some(Error::NoRoom(_)) => anyhow!("{error:#}: raise it, or use --allow-eviction"),
            _ => error,
        },
    ))
}

/// Cancels `task` on `SIGINT` or `SIGTERM`.
async fn interruptible<T>(task: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let interrupted = async {
        while !stop::is_requested() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        outcome = task => outcome,
        () = interrupted => Err(stop::Interrupted.into()),
    }
}

async fn connect(access: &Access, db: Option<u32>) -> anyhow::Result<Router> {
    ensure!(
        access.has_seeds(),
        "no cluster specified: pass one of its nodes with --cluster HOST:PORT"
    );
    let (user, password) = access.credentials();
    let bytes = |text: Option<&str>| bytes_of(text.unwrap_or_default());
    let endpoint = Endpoint {
        seeds: access.seeds().to_vec(),
        security: access.security(),
        login: user.or(password).map(|_| (bytes(user), bytes(password))),
        db: db.unwrap_or(access.db()),
        value_bytes_max: usize::MAX,
    };
    Router::connect(endpoint).await.map_err(|error| match error {
        Error::Reply(text) if ErrorCode::of(&text) == ErrorCode::NoAuth => {
            anyhow!("NOAUTH Authentication required.{}", login_advice(&text))
        }
        Error::Reply(text) => anyhow!("{text}{}", login_advice(&text)),
        error => error.into(),
    })
}

/// Messages go to stderr, because stdout may carry the data.
fn report(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

fn keys(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}

/// A progress bar on a terminal, occasional lines elsewhere.
struct Meter {
    bar: ProgressBar,
    logged_at: Instant,
}

impl Meter {
    fn new(title: &'static str, total: Option<u64>) -> Meter {
        let template = match total {
            Some(_) => "{prefix} [{bar:30}] {human_pos} of {human_len} keys, {eta} left",
            None => "{prefix} {spinner} {human_pos} keys",
        };
        let style = ProgressStyle::with_template(template).expect("the template is well-formed");
        let bar = ProgressBar::new(total.unwrap_or(0)).with_style(style.progress_chars("=> "));
        Meter {
            bar: bar.with_prefix(title).with_finish(ProgressFinish::AndClear),
            logged_at: Instant::now(),
        }
    }

    fn set(&mut self, count: u64) {
        self.bar.set_position(count);
        if self.logged_at.elapsed() >= LOG_INTERVAL {
            self.logged_at = Instant::now();
            if !std::io::stderr().is_terminal() {
                report(&format!("{}: {}", self.bar.prefix(), keys(count)));
            }
        }
    }
}
