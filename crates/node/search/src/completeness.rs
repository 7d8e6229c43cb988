//! Brings an index up to date before a query, so that the query sees every acknowledged write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_cluster::fan_out::SHARD_WAIT_MAX;
use slotward_commands::CmdError;
use slotward_engine::commands::call::NodeCall;
use slotward_indexer::feed::IndexProgress;
use slotward_indexer::{Search, SearchIndex};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_resp::known_error::INDEX_NOT_READY;
use slotward_runtime::clock;
use slotward_search::{Field, FieldKind};

use super::index_not_found;
use super::query::yield_to_clients;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum build time in a transaction or script, which blocks all other clients.
const LOCKED_BUILD_MAX: Duration = Duration::from_millis(500);
const KEY_BYTES_SHOWN: usize = 256;

/// Waits until the index can answer a query with these arguments completely. Returns the index, or
/// the one that has replaced it.
pub(super) async fn complete_index(
    call: &mut NodeCall<'_>,
    mut index: Arc<SearchIndex>,
    args: Args<'_>,
) -> Result<Arc<SearchIndex>, CmdError> {
    let search = &call.node.search;
    let settings = &call.live.settings;
    let started = Instant::now();
    let timeout = Duration::from_millis(settings.search_indexing_timeout).min(match call.locked {
        Some(_) => LOCKED_BUILD_MAX,
        None if settings.cluster_enabled => SHARD_WAIT_MAX,
        None => Duration::MAX,
    });
    loop {
        // The scan leaves changed keys to the inbox, so drain the inbox after the scan has ended.
        let definition = index.definition();
        let is_complete = !search.is_scanning(&index)
            || settings.search_partial_results
            || !needs_scan(&index, args);
        catch_up(call, &index).await;
        if index.dropped.load(Ordering::Relaxed) {
            // The user's permissions were checked for the old prefixes.
            let current = search
                .find(&index.name)
                .filter(|new| new.definition().prefixes == definition.prefixes);
            index = current.ok_or_else(|| index_not_found(call, &index.name))?;
        } else if is_complete && index.definition().fields.len() == definition.fields.len() {
            if !settings.search_partial_results {
                check_all_indexed(&index)?;
            }
            return Ok(index);
        } else if search.is_scanning(&index) {
            if started.elapsed() >= timeout {
                return Err(not_ready(search.scan_progress(&index)));
            }
            match call.locked.as_deref_mut() {
                Some(locked) => _ = search.scan(Some(locked), None),
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Fails while a valid document is missing from the index because of its size.
fn check_all_indexed(index: &SearchIndex) -> Result<(), CmdError> {
    index.read(|content| {
        let Some((key, cause)) = content.oversized_key() else { return Ok(()) };
        let key = key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii();
        let text = format!(
            "OOM The result would be incomplete: indexing '{key}' has failed. {cause}. Delete or \
             shorten that document, or remove the cause and write it again"
        );
        Err(CmdError::Other(text.into()))
    })
}

fn not_ready(progress: f64) -> CmdError {
    let percent = (progress * 100.0).floor();
    let advice = "Retry later, or set 'search-partial-results' to 'yes'";
    CmdError::Other(format!("{INDEX_NOT_READY} ({percent} % done). {advice}").into())
}

/// Whether a query may depend on the running scan. After `FT.ALTER`, the older fields are complete.
fn needs_scan(index: &SearchIndex, args: Args<'_>) -> bool {
    let definition = index.definition();
    let complete = index.complete_fields.load(Ordering::Relaxed);
    if complete == 0 || definition.filter.is_some() {
        return true;
    }
    let unescape = |text: &[u8]| String::from_utf8_lossy(text).replace('\\', "");
    let args: Vec<String> = args.iter().map(unescape).collect();
    // A term without a field name searches all text fields.
    let may_use = |field: &Field| {
        let name = unescape(&field.name);
        matches!(field.kind, FieldKind::Text(_)) || args.iter().any(|arg| arg.contains(&name))
    };
    definition.fields.iter().skip(complete).any(may_use)
}

/// Indexes all earlier writes and expirations before a query on this index.
pub(super) async fn catch_up(call: &mut NodeCall<'_>, index: &SearchIndex) {
    let now = clock::unix_now();
    let mut position = None;
    loop {
        position = call.node.search.enqueue_expired(index, position, now);
        drain_inbox(call, index).await;
        if position.is_none() {
            return;
        }
        yield_to_clients(call).await;
    }
}

async fn drain_inbox(call: &mut NodeCall<'_>, index: &SearchIndex) {
    let search = call.node.search.clone();
    let watermark = search.watermark();
    let started = Instant::now();
    loop {
        let helps_scan = search.should_help_scan(index, started.elapsed());
        if let Some(locked) = &mut call.locked {
            // A transaction holds all slots, so no other thread can make progress.
            if let IndexProgress::More = step(&search, Some(locked), watermark, helps_scan) {
                continue;
            }
            return;
        }
        let worker = call.worker.clone();
        let progress = {
            let _barrier_guard = worker.participant.enter();
            step(&search, None, watermark, helps_scan)
        };
        let progress = match progress {
            IndexProgress::Blocked(slot) => {
                let (_barrier_guard, guard) = worker.lock(slot).await;
                step(&search, Some(&mut Locked::from(guard)), watermark, helps_scan)
            }
            progress => progress,
        };
        if progress == IndexProgress::Done {
            return;
        }
        yield_to_clients(call).await;
    }
}

fn step(
    search: &Search,
    mut held: Option<&mut Locked<'static>>,
    watermark: u64,
    helps_scan: bool,
) -> IndexProgress {
    match search.index_pending(held.as_deref_mut(), watermark) {
        IndexProgress::Done if helps_scan => search.scan(held, None),
        progress => progress,
    }
}
