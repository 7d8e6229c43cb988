//! `FT.SYN…`: synonyms.

use slotward_cluster::control;
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::feed::IndexProgress;
use slotward_indexer::stored::Change;

use super::definitions::change;
use super::query::command_error;
use super::{check_may_change, find_index, index_not_found};

/// Maximum time slices spent indexing pending documents before a `SKIPINITIALSCAN` update.
const SLICES_MAX: usize = 20;

/// `FT.SYNUPDATE name group [SKIPINITIALSCAN] word…`
pub(super) fn update(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    let index = call.node.search.find(&argv[1]).ok_or_else(|| index_not_found(call, &argv[1]))?;
    let include_existing = !call.is_word(3, "SKIPINITIALSCAN");
    let first = if include_existing { 3 } else { 4 };
    let words: Vec<&[u8]> = argv.from(first).iter().collect();
    if words.is_empty() {
        return Err(CmdError::WrongArgCount("ft.synupdate"));
    }
    // Each word stores the name of its group.
    call.live.data.memory_limit.check(argv[2].len() * words.len())?;
    if control::shares_functions(call.node) {
        // Check the group's size before the sentinels store the change.
        let added =
            index.definition().synonyms.clone().update(&argv[2], &words).map_err(command_error)?;
        if added.is_empty() {
            check_may_change(call, &index.name)?;
            call.reply.ok();
            return Ok(());
        }
    }
    if !include_existing {
        // Index earlier writes without the new synonyms. This blocks all clients, so the rest of a
        // long queue is treated as written later.
        let search = &call.node.search;
        for _ in 0..SLICES_MAX {
            if search.index_pending(call.locked.as_deref_mut(), search.watermark())
                != IndexProgress::More
            {
                break;
            }
        }
    }
    change(
        call,
        &Change::Synonyms { name: &index.name, group: &argv[2], words: &words, include_existing },
    )?;
    call.reply.ok();
    Ok(())
}

/// `FT.SYNDUMP name`
pub(super) fn dump(call: &mut NodeCall<'_>) -> CommandResult {
    let definition = find_index(call, call.arg(1))?.definition();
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
