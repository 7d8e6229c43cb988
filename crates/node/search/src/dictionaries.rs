//! `FT.DICT…`: spellcheck dictionaries.

use slotward_cluster::control;
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::stored::Change;
use slotward_topology::SharedStateKind;

use super::definitions::change;

/// `FT.DICTADD name word…`, or `FT.DICTDEL` if `adds` is false.
pub(super) fn edit(call: &mut NodeCall<'_>, adds: bool) -> CommandResult {
    let argv = call.argv;
    let mut words: Vec<&[u8]> = argv.from(2).iter().collect();
    words.sort_unstable();
    words.dedup();
    call.node
        .search
        .with_dictionaries(|all| words.retain(|word| all.contains(&argv[1], word) != adds));
    if !words.is_empty() {
        change(call, &Change::Dictionary { name: &argv[1], words: &words, adds })?;
    }
    call.reply.unsigned(words.len() as u64);
    Ok(())
}

/// `FT.DICTDUMP name`
pub(super) fn dump(call: &mut NodeCall<'_>) -> CommandResult {
    control::check_shared_state(call.node, SharedStateKind::Indexes)?;
    let words = call.node.search.dictionary_words(call.arg(1));
    let words = words.ok_or(CmdError::text("could not open dict key"))?;
    call.reply.set(words.len());
    words.iter().for_each(|word| call.reply.bulk(word));
    Ok(())
}
