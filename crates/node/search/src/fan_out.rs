//! Search fan-out in a cluster: each master computes a partial result, and the coordinator merges
//! them.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_cluster::fan_out::{self, ShardQuery, ShardReply, query_all, served_subset};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_resp::known_error::{INDEX_NOT_READY, STALE_DEFINITIONS};
use slotward_resp::{Args, OwnedArgs};
use slotward_runtime::clock;
use slotward_topology::SlotRanges;

use super::aggregate::PartialAggregate;
use super::completeness::complete_index;
use super::documents::Deleted;
use super::hits::SearchHits;
use super::hybrid::HybridHits;
use super::index_stats::IndexStats;
use super::inspect::Tags;
use super::spelling::SpellCheckResult;

/// One master's partial result of an index command.
pub(super) trait PartialResult: Serialize + DeserializeOwned {
    /// The request type in `SLOTWARD ASK`.
    const KIND: &'static str;

    /// Whether the result depends on a complete index.
    const NEEDS_COMPLETE_INDEX: bool = true;

    /// Whether the shard did not wait for an index build, because of its settings or its version.
    fn is_incomplete(&self) -> bool {
        false
    }

    /// Computes the partial result on this node.
    async fn compute(call: &mut NodeCall<'_>, request: IndexRequest<'_>) -> Result<Self, CmdError>;
}

/// The request to one master.
pub(super) struct IndexRequest<'a> {
    pub(super) index: &'a Arc<SearchIndex>,
    /// The command's arguments after the index name.
    pub(super) args: Args<'a>,
    /// The slots to search. `None` outside cluster mode, where no filtering is needed.
    pub(super) slots: Option<&'a SlotRanges>,
    pub(super) is_profiled: bool,
}

/// Returns the partial results of all masters, or of this node alone outside cluster mode.
pub(super) async fn query_shards<P: PartialResult>(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    args: Args<'_>,
    is_profiled: bool,
) -> Result<Vec<P>, CmdError> {
    let search = &call.node.search;
    let settings = &call.live.settings;
    let started = Instant::now();
    loop {
        let error = match query_once::<P>(call, index, args, is_profiled).await {
            Ok(parts) if !settings.search_partial_results && parts.iter().any(P::is_incomplete) => {
                INDEX_NOT_READY
            }
            Err(error) if error.to_string() == STALE_DEFINITIONS => STALE_DEFINITIONS,
            result => return result,
        };
        if call.locked.is_some()
            || started.elapsed() >= Duration::from_millis(settings.search_indexing_timeout)
        {
            return Err(CmdError::text(error));
        }
        tokio::time::sleep(RETRY_DELAY).await;
        // The request was parsed for this index, and the name may be an alias.
        if search.find(call.arg(1)).is_none_or(|current| !std::ptr::eq(&raw const *current, index))
        {
            return Err(CmdError::text("TRYAGAIN The index was replaced during the query"));
        }
    }
}

async fn query_once<P: PartialResult>(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    args: Args<'_>,
    is_profiled: bool,
) -> Result<Vec<P>, CmdError> {
    let version = call.node.search.cluster_version().to_string();
    let mode = [if is_profiled { PROFILED } else { b"plain" }, &scope(index)].concat();
    let header: [&[u8]; HEADER_ARGS] = [version.as_bytes(), &index.name, &mode];
    let query = IndexQuery(header.into_iter().chain(args.iter()).collect(), PhantomData);
    query_all(call, &query, query.0.as_args()).await
}

/// Encodes the key prefixes that passed the ACL check, to detect an index that is replaced while
/// the request waits.
fn scope(index: &SearchIndex) -> Vec<u8> {
    postcard::to_vec(&(SCOPE_SEPARATOR, &index.definition().prefixes)).expect("serializable")
}

/// Handles `SLOTWARD ASK` if it is an index request.
pub(crate) async fn handle_request(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    macro_rules! one_of {
        ($($part:ty),*) => {$(
            if fan_out::requested_kind(call) == <$part>::KIND.as_bytes() {
                return Some(fan_out::reply::<IndexQuery<$part>>(call).await);
            }
        )*};
    }
    one_of!(SearchHits, PartialAggregate, HybridHits, Tags, SpellCheckResult, IndexStats, Deleted);
    None
}

/// An encoded request: definitions version, index name, profiling mode with [`scope`], then the
/// command's arguments.
struct IndexQuery<P>(OwnedArgs, PhantomData<P>);

const RETRY_DELAY: Duration = Duration::from_millis(50);
const HEADER_ARGS: usize = 3;
const SCOPE_SEPARATOR: u8 = b':';
const PROFILED: &[u8] = b"profiled";

impl<P: PartialResult> ShardQuery for IndexQuery<P> {
    const KIND: &'static str = P::KIND;
    type Part = P;

    fn parse(args: Args<'_>) -> Result<Self, CmdError> {
        if args.len() < HEADER_ARGS {
            Err(CmdError::Syntax)
        } else {
            Ok(Self(args.into(), PhantomData))
        }
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<ShardReply<P>, CmdError> {
        let empty_reply = || ShardReply { slots: SlotRanges::new(), parts: Vec::new() };
        let args = self.0.as_args();
        let node = call.node.clone();
        let version = slotward_commands::parse_integer(&args[0]).ok_or(CmdError::Syntax)?;
        if node.search.is_stale_version(version as u64) {
            return Err(CmdError::text(STALE_DEFINITIONS));
        }
        // If this node's definitions are older than the coordinator's, the coordinator retries.
        let is_current = node.search.cluster_version() >= version as u64;
        let Some(mut index) = node.search.find(&args[1]).filter(|_| is_current) else {
            return if is_current {
                Err(super::index_not_found(call, &args[1]))
            } else {
                Ok(empty_reply())
            };
        };
        if args[2]
            .iter()
            .position(|byte| *byte == SCOPE_SEPARATOR)
            .is_some_and(|at| args[2][at..] != scope(&index))
        {
            return Err(super::index_not_found(call, &args[1]));
        }
        let served = served_subset(&node, slots);
        index.used_at.store(clock::boot_now().0, Ordering::Relaxed);
        if P::NEEDS_COMPLETE_INDEX && !served.is_empty() {
            index = complete_index(call, index, args.from(HEADER_ARGS)).await?;
        }
        let request = IndexRequest {
            index: &index,
            args: args.from(HEADER_ARGS),
            slots: node.is_cluster().then_some(&served),
            is_profiled: args[2].starts_with(PROFILED),
        };
        let part = P::compute(call, request).await?;
        // Counts are not per slot, so every slot must have been served throughout.
        if served_subset(&node, &served) != served {
            return Ok(empty_reply());
        }
        Ok(ShardReply { slots: served, parts: vec![part] })
    }

    fn encode(parts: &[P]) -> Vec<u8> {
        postcard::to_vec(parts).expect("serializable")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<P>> {
        postcard::from_bytes(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use slotward_search::{Candidate, Value};

    use super::super::hits::Hit;
    use super::super::warnings::Warnings;
    use super::*;

    fn assert_round_trips<P: PartialResult + PartialEq + std::fmt::Debug>(part: P) {
        let bytes = IndexQuery::encode(std::slice::from_ref(&part));
        assert_eq!(IndexQuery::<P>::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(IndexQuery::decode(&bytes), Some(vec![part]));
    }

    #[test]
    fn partial_results_round_trip() {
        let hit = Hit {
            locator: None,
            key: b"k"[..].into(),
            score: 0.5,
            sort: Some(Value::text("s")),
            payload: None,
            distance: Some(0.25),
            explanation: Some(b"a\n b".to_vec()),
            fields: vec![(b"a"[..].into(), b"b".to_vec())],
        };
        let warnings = Warnings { is_truncated: true, ..Warnings::default() };
        assert_round_trips(SearchHits {
            total: 7,
            hits: vec![hit],
            warnings,
            profiles: Vec::new(),
        });
        let fields = vec![(b"a".to_vec(), b"b".to_vec())];
        assert_round_trips(PartialAggregate {
            total: 2,
            rows: vec![0, 200, 7],
            fields: vec![fields.clone()],
            warnings,
            profile: None,
            error: Some("why".to_owned()),
        });
        let values = vec![Value::Null, Value::Number(1.5), Value::text("t")];
        let candidate = Candidate { key: b"k"[..].into(), score: 2.0, values, fields };
        assert_round_trips(HybridHits {
            found: [vec![candidate], Vec::new()],
            warnings: [warnings; 2],
        });
    }
}
