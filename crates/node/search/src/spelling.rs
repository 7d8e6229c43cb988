//! `FT.SPELLCHECK`: spelling suggestions.

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_resp::{Args, Protocol, Reply};
use slotward_search::{Misspelled, SpellCheck};

use super::fan_out::{self, IndexRequest, PartialResult};
use super::find_index;
use super::query::{command_error, yield_to_clients};
use super::settings::defaults;

/// Terms compared per time slice.
const TERMS_PER_SLICE: u32 = 4096;

/// One node's spellcheck result.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SpellCheckResult {
    /// The node's document count.
    documents: u64,
    /// The `words_after`, `word` and `suggestions` fields of each [`Misspelled`].
    words: Vec<(usize, Box<str>, Suggestions)>,
}

type Suggestions = Vec<(f64, Box<[u8]>)>;

fn parse(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    words: Args<'_>,
) -> Result<SpellCheck, CmdError> {
    let (words, settings): (Vec<&[u8]>, _) = (words.iter().collect(), defaults(call));
    let parse =
        |dictionaries: &_| SpellCheck::parse(&words, &index.definition(), dictionaries, &settings);
    call.node.search.with_dictionaries(parse).map_err(command_error)
}

/// `FT.SPELLCHECK name query [DISTANCE n] [TERMS INCLUDE|EXCLUDE dictionary]`
pub(super) async fn check_spelling(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let words = call.argv.from(2);
    let check = parse(call, &index, words)?;
    index.record_dialect(check.dialect);
    let partials = fan_out::query_shards::<SpellCheckResult>(call, &index, words, false).await?;
    let documents = partials.iter().map(|partial| partial.documents).sum();
    let word = |(number, word, suggestions)| Misspelled { words_after: number, word, suggestions };
    let partial =
        |shard: SpellCheckResult| (shard.documents, shard.words.into_iter().map(word).collect());
    let found = Misspelled::merge_shards(partials.into_iter().map(partial).collect());
    reply(call.reply, found, check.full_score_info.then_some(documents));
    Ok(())
}

impl PartialResult for SpellCheckResult {
    const KIND: &'static str = "spelling";

    /// Checks against this node's terms.
    async fn compute(
        call: &mut NodeCall<'_>,
        IndexRequest { index, args: words, .. }: IndexRequest<'_>,
    ) -> Result<SpellCheckResult, CmdError> {
        let mut check = parse(call, index, words)?;
        let search = call.node.search.clone();
        while search.with_dictionaries(|dicts| {
            index.read(|content| check.step(&content.index, dicts, TERMS_PER_SLICE))
        }) {
            yield_to_clients(call).await;
        }
        let words =
            check.finish().into_iter().map(|term| (term.words_after, term.word, term.suggestions));
        let documents = index.read(|content| content.index.len() as u64);
        Ok(SpellCheckResult { documents, words: words.collect() })
    }
}

/// If `documents` is given, scores are document counts instead of fractions.
fn reply(reply: &mut Reply, found: Vec<Misspelled>, documents: Option<u64>) {
    let is_map = reply.protocol() != Protocol::Resp2;
    let extra = usize::from(documents.is_some());
    if is_map {
        reply.map(1 + extra);
        if let Some(documents) = documents {
            reply.bulk(b"total_docs");
            reply.unsigned(documents);
        }
        reply.bulk(b"results");
        reply.map(found.len());
    } else {
        reply.array(found.len() + extra);
        documents.into_iter().for_each(|documents| reply.unsigned(documents));
    }
    for misspelled in found {
        if !is_map {
            reply.array(3);
            reply.bulk(b"TERM");
        }
        reply.bulk(misspelled.word.as_bytes());
        reply.array(misspelled.suggestions.len());
        for (fraction, word) in misspelled.suggestions {
            let score = documents.map_or(fraction, |total| (fraction * total as f64).round());
            if is_map {
                reply.map(1);
                reply.bulk(&word);
                reply.double(score);
            } else {
                reply.array(2);
                reply.double(score);
                reply.bulk(&word);
            }
        }
    }
}
