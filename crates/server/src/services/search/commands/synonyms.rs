//! `FT.SYN…` and `FT.SPELLCHECK`: words that mean the same, and those that were meant.

use slotward_commands::CmdError;
use slotward_resp::Protocol;
use slotward_search::SpellCheck;

use super::super::execution::{catch_up, refusal};
use super::super::stored::Change;
use super::definitions::change;
use super::settings::defaults;
use super::{find, no_index};
use crate::execution::call::{CommandResult, NodeCall};

/// Words that are compared before other clients have their turn.
const STEPS: u32 = 4096;

/// `FT.SYNUPDATE name group [SKIPINITIALSCAN] word…`
pub(super) fn update(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    let index = call.node.search.find(&argv[1]).ok_or_else(|| no_index(&argv[1]))?;
    // Queries look for all words of a group, so no document has to be read again.
    let first = if call.is_word(3, "SKIPINITIALSCAN") { 4 } else { 3 };
    let words: Vec<&[u8]> = argv.from(first).iter().collect();
    if words.is_empty() {
        return Err(CmdError::WrongArgCount("ft.synupdate"));
    }
    change(call, &Change::Synonyms { name: &index.name, group: &argv[2], words: &words })?;
    call.reply.ok();
    Ok(())
}

/// `FT.SYNDUMP name`
pub(super) fn dump(call: &mut NodeCall<'_>) -> CommandResult {
    let definition = find(call, call.arg(1))?.definition();
    let words: Vec<_> = definition.synonyms.words().collect();
    call.reply.map(words.len());
    for (word, groups) in words {
        let groups: Vec<&[u8]> = groups.collect();
        call.reply.bulk(word.as_bytes());
        call.reply.array(groups.len());
        groups.iter().for_each(|group| call.reply.bulk(group));
    }
    Ok(())
}

/// `FT.SPELLCHECK name query [DISTANCE n] [TERMS INCLUDE|EXCLUDE dictionary]`
pub(super) async fn check_spelling(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find(call, call.arg(1))?;
    let argv = call.argv.from(2);
    let words: Vec<&[u8]> = argv.iter().collect();
    catch_up(call).await;
    let search = call.node.search.clone();
    let settings = defaults(call);
    let mut check = search
        .with_dictionaries(|all| SpellCheck::parse(&words, &index.definition(), all, &settings))
        .map_err(refusal)?;
    while search
        .with_dictionaries(|all| index.look(|content| check.step(&content.index, all, STEPS)))
    {
        if call.held.is_none() {
            tokio::task::yield_now().await;
        }
    }
    let found = check.finish();
    let reply = &mut *call.reply;
    let is_map = reply.protocol() != Protocol::Resp2;
    if is_map {
        reply.map(1);
        reply.bulk(b"results");
        reply.map(found.len());
    } else {
        reply.array(found.len());
    }
    for misspelled in found {
        if !is_map {
            reply.array(3);
            reply.bulk(b"TERM");
        }
        reply.bulk(misspelled.word.as_bytes());
        reply.array(misspelled.suggestions.len());
        for (score, word) in misspelled.suggestions {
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
    Ok(())
}
