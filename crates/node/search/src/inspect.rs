//! Inspection commands: `FT.EXPLAIN`, `FT.GET`, `FT.MGET` and `FT.TAGVALS`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_indexer::projection::visible_fields;
use slotward_search::{Dialect, FieldKind, SearchRequest};
use slotward_types::slot_of;

use super::completeness::complete_index;
use super::fan_out::{self, IndexRequest, PartialResult};
use super::find_index;
use super::query::{command_error, read};
use super::settings::defaults;

/// `FT.EXPLAIN name query …`
pub(super) fn explain(call: &mut NodeCall<'_>, by_line: bool) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let words: Vec<&[u8]> = call.argv.from(2).iter().collect();
    let settings = defaults(call);
    let definition = index.definition();
    let request = SearchRequest::parse(&words, &definition, &settings).map_err(command_error)?;
    let text = request.query.explain(&definition);
    if by_line {
        let lines: Vec<&str> = text.split('\n').collect();
        call.reply.array(lines.len());
        lines.iter().for_each(|line| call.reply.bulk(line.as_bytes()));
    } else {
        call.reply.bulk(text.as_bytes());
    }
    Ok(())
}

/// `FT.MGET name key…`: the fields of indexed documents.
pub(super) async fn documents(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let index = complete_index(call, index, call.argv.from(2)).await?;
    let keys: Vec<Vec<u8>> = call.argv.from(2).iter().map(<[u8]>::to_vec).collect();
    let map = call.node.cluster.slot_map.load_full();
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    if call.node.is_cluster()
        && !keys.iter().all(|key| shard.is_some_and(|shard| shard.slots.contains(slot_of(key))))
    {
        return Err(CmdError::text("CROSSSLOT FT.MGET reads only the keys of this node's shard"));
    }
    call.reply.array(keys.len());
    for key in keys {
        reply_document(call, &index, &key).await;
    }
    Ok(())
}

/// `FT.GET name key`
pub(super) async fn document(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let argv = call.argv;
    let index = complete_index(call, index, call.argv.from(2)).await?;
    reply_document(call, &index, &argv[2]).await;
    Ok(())
}

async fn reply_document(call: &mut NodeCall<'_>, index: &SearchIndex, key: &[u8]) {
    let is_indexed = index.read(|content| content.doc_id(key).is_some());
    let fields = read(call, key, |view| {
        let hashed_key = view.key(key);
        Some(visible_fields(&view.peek(&hashed_key)?, &index.definition(), Dialect::Two))
    })
    .await;
    let Some(fields) = fields.filter(|_| is_indexed) else { return call.reply.null() };
    call.reply.array(fields.len() * 2);
    for (name, text) in fields {
        call.reply.bulk(&name);
        call.reply.bulk(&text);
    }
}

/// `FT.TAGVALS name field`
pub(super) async fn tag_values(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let field = call.arg(2).to_vec();
    let definition = index.definition();
    match definition.field(&field).map(|field| &definition.fields[field].kind) {
        None => return Err(CmdError::text("No such field")),
        Some(FieldKind::Tag(_)) => {}
        Some(_) => return Err(CmdError::text("Not a tag field")),
    }
    let partials = fan_out::query_shards(call, &index, call.argv.from(2), false).await?;
    let tags: BTreeSet<Vec<u8>> = partials.into_iter().flat_map(|Tags(tags)| tags).collect();
    call.reply.set(tags.len());
    tags.iter().for_each(|tag| call.reply.bulk(tag));
    Ok(())
}

/// A field's tag values on one node.
#[derive(Serialize, Deserialize)]
pub(super) struct Tags(Vec<Vec<u8>>);

impl PartialResult for Tags {
    const KIND: &'static str = "tags";

    async fn compute(
        _: &mut NodeCall<'_>,
        IndexRequest { index, args: words, .. }: IndexRequest<'_>,
    ) -> Result<Tags, CmdError> {
        let field = words.get(0).ok_or(CmdError::Syntax)?;
        Ok(Tags(index.read(|content| {
            content.index.tags(field).into_iter().flatten().map(<[u8]>::to_vec).collect()
        })))
    }
}
