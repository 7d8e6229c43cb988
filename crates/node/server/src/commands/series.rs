//! Multi-series `TS.…` commands. They select series by label, slot by slot, and fan out to all
//! shards in a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_cluster::fan_out::{ShardQuery, ShardReply, is_served, query_all, served_subset};
use slotward_commands::{
    Arg, CmdError, Command, Flags, Group, IndirectAccess, SeriesMatch, SeriesQueryKind,
    SeriesSearch,
};
use slotward_engine::commands::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{SLOTS_PER_TURN, row};
use slotward_resp::{Args, OwnedArgs};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, slot_of};

/// Peak memory of a query, relative to its samples: they are merged, grouped and encoded.
const SAMPLE_COPIES: usize = 3;

const fn command(
    name: &'static str,
    arity: i16,
    since: &'static str,
    args: &'static [Arg],
    summary: &'static str,
) -> Command {
    Command {
        args,
        complexity: "O(N) with N series that fit, and the samples that are looked at.",
        ..row(name, arity, Flags::READ, Group::TimeSeries, since, summary)
    }
}

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        command(
            "ts.mget",
            -3,
            "1.0.0",
            SeriesSearch::NEWEST_ARGS,
            "Returns the latest sample of each time series that matches a label filter.",
        ),
        Handler::Async(|call| search(call, SeriesQueryKind::Newest)),
    ),
    NodeCommand::new(
        command(
            "ts.mrange",
            -4,
            "1.0.0",
            SeriesSearch::SAMPLES_ARGS,
            "Returns samples of the time series that match a label filter, oldest first, optionally grouped.",
        ),
        Handler::Async(|call| search(call, SeriesQueryKind::Samples)),
    ),
    NodeCommand::new(
        command(
            "ts.mrevrange",
            -4,
            "1.4.0",
            SeriesSearch::SAMPLES_ARGS,
            "Returns samples of the time series that match a label filter, newest first, optionally grouped.",
        ),
        Handler::Async(|call| search(call, SeriesQueryKind::SamplesNewestFirst)),
    ),
    NodeCommand::new(
        command(
            "ts.queryindex",
            -2,
            "1.0.0",
            SeriesSearch::KEYS_ARGS,
            "Lists the time series that match a label filter.",
        ),
        Handler::Async(|call| search(call, SeriesQueryKind::Keys)),
    ),
    NodeCommand::new(
        command(
            "ts.querylabels",
            -2,
            "8.10.0",
            SeriesSearch::LABELS_ARGS,
            "Lists time series label names, or the values of one label.",
        ),
        Handler::Async(|call| search(call, SeriesQueryKind::Labels)),
    ),
    // Redis's module must be notified of topology changes, so cluster setup scripts call this.
    NodeCommand::new(
        row(
            "timeseries.refreshcluster",
            1,
            Flags::READ,
            Group::TimeSeries,
            "1.6.0",
            "Does nothing: queries always use the current topology.",
        ),
        Handler::Immediate(|call| {
            call.reply.simple("OK");
            Ok(())
        }),
    ),
];

fn search<'a>(call: &'a mut NodeCall<'_>, kind: SeriesQueryKind) -> HandlerFuture<'a> {
    Box::pin(async move {
        let rest = call.argv.from(1);
        let argv: OwnedArgs = std::iter::once(kind.name().as_bytes()).chain(rest.iter()).collect();
        let query = SeriesQuery::parse(argv.as_args())?;
        let mut found = query_all(call, &query, argv.as_args()).await?;
        let SeriesQuery(search) = query;
        let may_read =
            |series: &SeriesMatch| call.allows(call.caller.db, IndirectAccess::Read(series.key()));
        if search.skips_denied_series() {
            found.retain(may_read);
        } else if !found
            .iter()
            .all(|series| call.check_access(call.caller.db, IndirectAccess::Read(series.key())))
        {
            return Err(CmdError::text("NOPERM No permissions to access a key"));
        }
        search.reply(found, call.reply);
        Ok(())
    })
}

/// A search for series, as each shard runs it.
pub(super) struct SeriesQuery(SeriesSearch);

impl ShardQuery for SeriesQuery {
    const KIND: &'static str = "series";
    type Part = SeriesMatch;

    fn parse(argv: Args<'_>) -> Result<SeriesQuery, CmdError> {
        SeriesSearch::parse(argv).map(SeriesQuery)
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<ShardReply<SeriesMatch>, CmdError> {
        let node = call.node.clone();
        let served_before = served_subset(&node, slots);
        let keys = node.keyspace.find_series(call.caller.db, self.0.matchers());
        // A slot served both before and after the index lookup was served during it.
        let mut slots = served_subset(&node, &served_before);
        let mut keys: Vec<(Slot, Arc<[u8]>)> =
            keys.into_iter().map(|key| (slot_of(&key), key)).collect();
        keys.sort_unstable_by_key(|(slot, _)| *slot);
        let mut parts = Vec::new();
        let mut moved_slots = SlotRanges::new();
        // Each master gets an equal share of the reply size limit.
        let masters = node.cluster.slot_map.load().topology().shards.len().max(1);
        let mut bytes_left =
            call.live.data.string_bytes_max.min(call.live.data.memory_limit.bytes / SAMPLE_COPIES)
                / masters;
        for (index, slot_keys) in keys.chunk_by(|(one, _), (next, _)| one == next).enumerate() {
            let slot = slot_keys[0].0;
            if !slots.contains(slot) {
                continue;
            }
            let Some(found) = read_slot(&self.0, call, slot_keys, &mut bytes_left).await else {
                moved_slots.insert(slot);
                continue;
            };
            if bytes_left == 0 {
                return Err(call.live.data.reply_limit().error());
            }
            parts.extend(found);
            if index % SLOTS_PER_TURN == SLOTS_PER_TURN - 1 && call.locked.is_none() {
                tokio::task::yield_now().await;
            }
        }
        slots.remove(&moved_slots);
        Ok(ShardReply { slots, parts })
    }

    fn encode(parts: &[SeriesMatch]) -> Vec<u8> {
        SeriesMatch::encode(parts)
    }

    fn decode(bytes: &[u8]) -> Option<Vec<SeriesMatch>> {
        SeriesMatch::decode(bytes)
    }
}

/// Reads the series in `keys`, which share a slot. Returns `None` if the slot is no longer served
/// here. Sets `bytes_left` to 0 if the limit is exceeded.
async fn read_slot(
    search: &SeriesSearch,
    call: &mut NodeCall<'_>,
    keys: &[(Slot, Arc<[u8]>)],
    bytes_left: &mut usize,
) -> Option<Vec<SeriesMatch>> {
    let slot = keys[0].0;
    let db = call.caller.db;
    let mut latest = BTreeMap::new();
    if search.needs_latest() {
        let sources: Vec<(&[u8], Box<[u8]>)> = call
            .in_slot(slot, db, |view, _| {
                let mut source = |key: &[u8]| {
                    let found = view.key(key);
                    view.peek_series(&found)?.source().map(Box::from)
                };
                keys.iter().filter_map(|(_, key)| Some((&**key, source(key)?))).collect()
            })
            .await;
        for (key, source) in sources {
            // Outside cluster mode, the source may be in another slot.
            let latest_sample = call.in_slot(slot_of(&source), db, |view, _| {
                let found = view.key(&source);
                view.peek_series(&found)?.latest_for(key)
            });
            latest.insert(key, latest_sample.await);
        }
    }
    call.in_slot(slot, db, |view, call| {
        let mut evaluate = |key: &[u8]| {
            let found = view.key(key);
            let series = view.peek_series(&found)?;
            let latest = latest.get(key).copied().flatten();
            let found = search.evaluate(key, series, latest, *bytes_left)?;
            *bytes_left = bytes_left.saturating_sub(found.size());
            Some(found)
        };
        is_served(call.node, slot)
            .then(|| keys.iter().filter_map(|(_, key)| evaluate(key)).collect())
    })
    .await
}
