//! `slotward backup` and `slotward restore`: cluster-wide backups to external storage.
//!
//! Uses only the replication and client protocols, so it needs no access to the nodes' disks. See
//! docs/operate/backup.md for the guarantees, `manifest` for the format, and `cut` for cross-shard
//! consistency.

mod archive;
mod catalog;
mod chain;
mod check;
mod cut;
mod encryption;
mod follow;
pub(crate) mod link;
mod losses;
mod manifest;
mod origin;
mod ownership;
mod pool;
mod removal;
pub(crate) mod restore;
mod retention;
mod shard;
pub(crate) mod state;
mod take;
mod trial;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use slotward_admin_client::access::Access;
use slotward_backup_store::StoreOptions;
use slotward_replication::StreamLimits;

pub(crate) use archive::checksum;
pub(crate) use check::{Options as CheckOptions, run as check};
pub use restore::Options as RestoreOptions;
pub use take::Options;

/// Matches the node's own limits on the stream it sends.
pub(crate) const STREAM_LIMITS: StreamLimits =
    StreamLimits { databases: u16::MAX, annotated: false };

/// Runs `backup`.
pub fn backup(access: &Access, options: &Options) -> ExitCode {
    exit(take::run(access, options))
}

/// Runs `restore`.
pub fn restore(access: &Access, options: &RestoreOptions) -> ExitCode {
    exit(restore::run(access, options))
}

/// Returns the latest Unix second covered by this deployment's backups in a store. If the deployment
/// cannot be asked, all backups count.
pub fn newest(access: &Access, store: &str, options: &StoreOptions) -> anyhow::Result<Option<i64>> {
    let store = &*slotward_backup_store::open(store, options)?;
    let keys = &encryption::Keys::default();
    let next = origin::next_manifest(access).ok();
    let mut own = next.as_ref().map(|next| origin::Lineage::new(next, origin::Evidence::Address));
    let (backups, _) = catalog::backups(store)?;
    let mut newest = None;
    for catalog::Backup { name, listing, manifest } in &backups {
        if own.as_mut().is_none_or(|own| own.admit(manifest)) {
            let archive = archive::Archive { store, name, keys };
            newest = newest.max(Some(listing.latest_time(archive, manifest)?.as_second()));
        }
    }
    Ok(newest)
}

fn progress_bar(label: String, bytes: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{spinner} {prefix} [{bar:30}] {bytes}/{total_bytes} {eta}");
    let style = style.expect("the template is well-formed").progress_chars("=> ");
    let bar = ProgressBar::new(bytes)
        .with_style(style)
        .with_prefix(label)
        .with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

fn exit(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // There is nowhere to report a failure to write to stderr.
            let _ignored = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
