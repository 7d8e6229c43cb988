//! `slotward delete` and `slotward expire`.

use std::io::{self, IsTerminal, Write};
use std::num::NonZeroU32;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::any_bytes;
use slotward_config::bytes_of;
use slotward_transfer::{Action, Selection, Sweep, TtlCondition};

use super::export::parse_type;
use super::{Meter, connect, interruptible, keys, report};

/// The options of `delete`, which `expire` has too.
#[derive(Debug, Clone, Args)]
pub struct Options {
    /// A glob pattern, as for SCAN; quote it for the shell
    #[arg(value_parser = any_bytes())]
    pattern: String,
    /// Only the keys of this type
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_type)]
    type_name: Option<String>,
    /// The database; 0 unless the URL or profile names one
    #[arg(long, value_name = "NUMBER")]
    db: Option<u32>,
    /// Print the matching keys, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Change at most this many keys per second
    #[arg(long, value_name = "KEYS")]
    rate: Option<NonZeroU32>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// The options of `expire`.
#[derive(Debug, Clone, Args)]
pub struct ExpireOptions {
    #[command(flatten)]
    keys: Options,
    /// The TTL to set
    #[arg(value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    seconds: u64,
    /// Skip the keys that have a TTL
    #[arg(long, conflicts_with = "lt")]
    nx: bool,
    /// Skip the keys that expire sooner anyway
    #[arg(long)]
    lt: bool,
}

/// Runs `delete`.
pub fn delete(access: &Access, options: &Options) -> ExitCode {
    run(access, options, Action::Delete)
}

/// Runs `expire`.
pub fn expire(access: &Access, options: &ExpireOptions) -> ExitCode {
    let condition = options
        .nx
        .then_some(TtlCondition::HasNone)
        .or(options.lt.then_some(TtlCondition::IsLonger));
    run(access, &options.keys, Action::Expire { seconds: options.seconds, condition })
}

fn run(access: &Access, options: &Options, action: Action) -> ExitCode {
    // Before signals are caught, so that Ctrl-C ends the question.
    if !options.yes
        && !options.dry_run
        && let Err(error) = confirm(access, options, action)
    {
        return slotward_admin_client::output::exit_code(Err(error));
    }
    super::run(sweep(access, options, action))
}

fn confirm(access: &Access, options: &Options, action: Action) -> anyhow::Result<()> {
    ensure!(
        io::stdin().is_terminal(),
        "nothing was changed: add --yes, or --dry-run to list the keys"
    );
    let verb = if matches!(action, Action::Delete) { "Delete" } else { "Set the TTL of" };
    let pattern = bytes_of(&options.pattern);
    let (pattern, seeds) = (pattern.escape_ascii(), access.seeds().join(", "));
    write!(io::stderr(), "{verb} all keys that match \"{pattern}\" at {seeds}? Type 'yes': ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(answer.trim() == "yes", "nothing was changed");
    Ok(())
}

async fn sweep(access: &Access, options: &Options, action: Action) -> anyhow::Result<()> {
    let Options { pattern, type_name, db, rate, .. } = options;
    let selection =
        Selection::Matching { pattern: bytes_of(pattern), type_name: type_name.clone() };
    let mut sweep =
        Sweep::new(connect(access, *db).await?, selection, action, *rate).dry_run(options.dry_run);
    let outcome = interruptible(run_to_end(&mut sweep, options.dry_run)).await;
    let counts = sweep.counts();
    report(&match action {
        _ if options.dry_run => format!("Found {}. Nothing was changed.", keys(counts.found)),
        Action::Delete => format!("Deleted {}.", keys(counts.changed)),
        Action::Expire { .. } => format!("Set the TTL of {}.", keys(counts.changed)),
    });
    outcome.context("not all keys were covered")?;
    if counts.unconfirmed > 0 {
        report(
            "Warning: some replicas have not confirmed the changes, so a failover may undo them.",
        );
    }
    ensure!(counts.denied == 0, "skipped {} that this user may not change", keys(counts.denied));
    Ok(())
}

async fn run_to_end(sweep: &mut Sweep, prints_keys: bool) -> anyhow::Result<()> {
    let total = sweep.total_keys().await;
    let mut meter = Meter::new("Scanning", total);
    while let Some(keys) = sweep.step().await? {
        if prints_keys && !keys.is_empty() {
            let lines: String =
                keys.iter().map(|key| format!("{}\n", key.escape_ascii())).collect();
            meter.bar.suspend(|| io::stdout().write_all(lines.as_bytes()))?;
        }
        meter.set(sweep.counts().scanned.min(total.unwrap_or(u64::MAX)));
    }
    Ok(())
}
