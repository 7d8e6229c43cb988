//! `FT.CREATE`, `ALTER`, `DROPINDEX` and aliases.
//!
//! These commands run in the worker barrier, so they are logged in the right order relative to
//! writes. In a cluster, the sentinels store the definitions for all nodes.

use slotward_clients::registry::mark;
use slotward_cluster::control::{self, ClusterChange, update_shared_state};
use slotward_commands::{CmdError, IndirectAccess};
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::copied::normalize_path;
use slotward_indexer::stored::Change;
use slotward_json::Path;
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, OwnedArgs};
use slotward_search::{Definition, Field, KeyType, SearchError};
use slotward_topology::SharedStateKind;

use super::documents::Deleted;
use super::hits::SearchHits;
use super::query::command_error;
use super::{
    check_database, check_may_change, check_may_read, fan_out, find_index, index_not_found,
};

/// Changes the definitions, locally or cluster-wide. In a cluster, the client gets its reply once
/// the sentinels have committed the change.
pub(super) fn change(call: &mut NodeCall<'_>, change: &Change<'_>) -> CommandResult {
    match *change {
        // A new index hides an alias of the same name.
        Change::Create { name, .. }
        | Change::Alter { name, .. }
        | Change::Synonyms { name, .. }
        | Change::Remove(name)
        | Change::Unalias(name) => {
            check_may_change(call, name)?;
        }
        Change::Alias { alias, name } => {
            check_may_change(call, alias).and(check_may_change(call, name))?
        }
        Change::Dictionary { .. } => {}
    }
    let search = &call.node.search;
    if !control::shares_functions(call.node) {
        search.change(change).map_err(command_error)?;
        call.effects.add_changes(1);
        return Ok(());
    }
    if call.locked.is_some() {
        return Err(CmdError::text(
            "ERR The indexes of a cluster cannot be changed inside a transaction",
        ));
    }
    let (version, payload) = search.payload_with_change(change);
    let kind = SharedStateKind::Indexes;
    call.unit.cluster_change = Some(Box::new(ClusterChange::SetCommon { kind, version, payload }));
    Ok(())
}

fn words<'a>(args: &Args<'a>) -> Vec<&'a [u8]> {
    args.iter().collect()
}

/// `FT.CREATE name …`
pub(super) fn create(call: &mut NodeCall<'_>, if_absent: bool) -> CommandResult {
    check_database(call)?;
    let argv = call.argv;
    let name = &argv[1];
    let words = words(&argv.from(2));
    if call.node.search.has(name) {
        if if_absent {
            call.reply.ok();
            return Ok(());
        }
        return Err(CmdError::text("Index already exists"));
    }
    let definition = Definition::parse(&words).map_err(command_error)?;
    check_paths(&definition, &definition.fields).map_err(command_error)?;
    check_may_read(call, &definition.prefixes)?;

    change(call, &Change::Create { name, words: &words })?;
    call.reply.ok();
    Ok(())
}

/// Rejects invalid JSONPaths, which could never match.
fn check_paths(definition: &Definition, fields: &[Field]) -> Result<(), SearchError> {
    if definition.key_type == KeyType::Hash {
        return Ok(());
    }
    for field in fields {
        let text = String::from_utf8_lossy(&field.source);
        if let Err(error) = Path::parse(&normalize_path(&text)) {
            let name = String::from_utf8_lossy(&field.name);
            return Err(SearchError::new(format!(
                "Invalid JSONPath '{text}' in attribute '{name}' in index: {error}"
            )));
        }
    }
    Ok(())
}

/// `FT.ALTER name [SKIPINITIALSCAN] SCHEMA ADD field …`
pub(super) fn alter(call: &mut NodeCall<'_>, if_absent: bool) -> CommandResult {
    let argv = call.argv;
    let index = call.node.search.find(&argv[1]).ok_or_else(|| index_not_found(call, &argv[1]))?;
    check_may_change(call, &index.name)?;
    let skip_scan = call.is_word(2, "SKIPINITIALSCAN");
    let at = if skip_scan { 3 } else { 2 };
    if !call.is_word(at, "SCHEMA") {
        return Err(CmdError::text("ALTER must be followed by SCHEMA"));
    }
    if !call.is_word(at + 1, "ADD") {
        return Err(CmdError::text("Unknown action passed to ALTER SCHEMA"));
    }
    let words = words(&argv.from(at + 2));
    let is_known =
        |name: &&&[u8]| index.read(|content| content.index.definition().field(name).is_some());
    let exists = if_absent && words.first().iter().any(is_known);
    if !exists {
        let mut new = Definition::clone(&index.definition());
        let old_len = new.fields.len();
        new.extend(&words).map_err(command_error)?;
        check_paths(&new, &new.fields[old_len..]).map_err(command_error)?;
        change(call, &Change::Alter { name: &index.name, words: &words, should_scan: !skip_scan })?;
    }
    call.reply.ok();
    Ok(())
}

/// `FT.DROPINDEX name [DD]`
pub(super) async fn drop_index(call: &mut NodeCall<'_>) -> CommandResult {
    let with_documents = has_option(call, "DD")?;
    remove_index(call, with_documents).await
}

/// `FT.DROP name [KEEPDOCS]`, which older clients send.
pub(super) async fn drop_with_documents(call: &mut NodeCall<'_>) -> CommandResult {
    // Older clients send an empty argument when the option is absent.
    let keep_docs = !call.is_word(2, "") && has_option(call, "KEEPDOCS")?;
    remove_index(call, !keep_docs).await
}

/// `FT._DROPIFX name [KEEPDOCS]`
pub(super) async fn drop_with_documents_if_exists(call: &mut NodeCall<'_>) -> CommandResult {
    if call.node.search.find(call.arg(1)).is_some() {
        return drop_with_documents(call).await;
    }
    call.reply.ok();
    Ok(())
}

/// Whether this option follows the index name. Any other argument is an error.
fn has_option(call: &NodeCall<'_>, word: &str) -> Result<bool, CmdError> {
    match call.argv.len() {
        2 => Ok(false),
        3 if call.is_word(2, word) => Ok(true),
        3 => Err(CmdError::text("Unknown argument")),
        _ => Err(CmdError::WrongArgCount("ft.dropindex")),
    }
}

async fn remove_index(call: &mut NodeCall<'_>, with_documents: bool) -> CommandResult {
    let name = call.arg(1).to_vec();
    let index = call.node.search.find(&name).ok_or_else(|| index_not_found(call, &name))?;
    check_may_change(call, &index.name)?;
    if call.locked.is_some() && control::shares_functions(call.node) {
        return Err(CmdError::text(
            "ERR The indexes of a cluster cannot be changed inside a transaction",
        ));
    }
    if with_documents {
        if call.node.is_cluster() {
            // Delete nothing unless every master is available and has a complete index.
            let probe: OwnedArgs = [&b""[..]].into_iter().collect();
            fan_out::query_shards::<SearchHits>(call, &index, probe.as_args(), false).await?;
        }
        fan_out::query_shards::<Deleted>(call, &index, call.argv.from(2), false).await?;
    }
    let node = call.node.clone();
    let removal = Change::Remove(&index.name);
    let not_found = index_not_found(call, &name);
    // The name may now belong to an index with different prefixes.
    let check_prefixes = || match node.search.find(&index.name) {
        Some(current) if current.definition().prefixes != index.definition().prefixes => {
            Err(not_found.clone())
        }
        _ => Ok(()),
    };
    if control::shares_functions(&node) {
        update_shared_state(
            &node,
            call.caller.client.user_and_address(),
            SharedStateKind::Indexes,
            || {
                let (version, payload) = node.search.payload_with_change(&removal);
                check_prefixes().map(|()| (version, payload, ()))
            },
        )
        .await?;
        call.reply.ok();
        return Ok(());
    }
    let remove = || {
        node.regions.gate().check_writable()?;
        check_prefixes().and_then(|()| node.search.change(&removal).map_err(command_error))
    };
    if call.locked.is_some() {
        remove()?
    } else {
        node.barrier.run(remove).await?
    }
    call.effects.add_changes(1);
    // Document deletions were already propagated individually.
    call.effects.propagate([&b"FT._DROPINDEXIFX"[..], &index.name]);
    call.reply.ok();
    Ok(())
}

/// `FT._DROPINDEXIFX name`
pub(super) fn drop_if_exists(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    if call.node.search.has(&argv[1]) {
        change(call, &Change::Remove(&argv[1]))?;
    }
    call.reply.ok();
    Ok(())
}

/// `FT.DROPINDEX` in an AOF or a master's stream. `DD` needs a complete index, so it is left out.
pub(super) fn replay_drop_index(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    (call.argv.len() == 2).then(|| replay_drop_if_exists(call))?
}

/// Likewise for `FT.DROP`.
pub(super) fn replay_drop(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    (call.argv.len() == 3 && call.is_word(2, "KEEPDOCS")).then(|| replay_drop_if_exists(call))?
}

/// Likewise for `FT._DROPIFX`, which RediSearch logs beside the deletions of the documents.
/// Returns `None` for a client.
pub(super) fn replay_drop_if_exists(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    if !call.caller.client.has_flag(mark::MASTER) {
        return None;
    }
    // The name may be an alias.
    let index = call.node.search.find(call.arg(1));
    Some(index.map_or(Ok(()), |index| change(call, &Change::Remove(&index.name))))
}

/// `FT._LIST`
pub(super) fn list(call: &mut NodeCall<'_>) -> CommandResult {
    control::check_shared_state(call.node, SharedStateKind::Indexes)?;
    let mut indexes = call.node.search.all();
    let may_read = |prefix: &[u8]| call.allows(DbIndex(0), IndirectAccess::ReadPrefix(prefix));
    indexes.retain(|index| index.definition().prefixes.iter().all(|prefix| may_read(prefix)));
    call.reply.set(indexes.len());
    indexes.iter().for_each(|index| call.reply.bulk(&index.name));
    Ok(())
}

/// `FT.ALIASLIST name`
pub(super) fn list_aliases(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    let aliases = call.node.search.aliases(&index.name);
    call.reply.set(aliases.len());
    aliases.iter().for_each(|alias| call.reply.bulk(alias));
    Ok(())
}

/// The action to take if an alias already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    Refuse,
    Ignore,
    Replace,
}

/// `FT.ALIASADD alias name`
pub(super) fn add_alias(call: &mut NodeCall<'_>, on_conflict: OnConflict) -> CommandResult {
    let argv = call.argv;
    let alias = &argv[1];
    let name = &argv[2];
    let search = &call.node.search;
    if on_conflict == OnConflict::Ignore && search.find(alias).is_some() {
        call.reply.ok();
        return Ok(());
    }
    if !search.has(name) {
        return Err(CmdError::text("Unknown index name (or name is an alias itself)"));
    }
    if search.find(alias).is_some() && (on_conflict != OnConflict::Replace || search.has(alias)) {
        return Err(CmdError::text("Alias already exists"));
    }
    change(call, &Change::Alias { alias, name })?;
    call.reply.ok();
    Ok(())
}

/// `FT.ALIASDEL alias`
pub(super) fn remove_alias(call: &mut NodeCall<'_>, if_exists: bool) -> CommandResult {
    let argv = call.argv;
    let search = &call.node.search;
    if search.find(&argv[1]).is_some() && !search.has(&argv[1]) {
        change(call, &Change::Unalias(&argv[1]))?;
    } else if !if_exists {
        return Err(CmdError::text("Alias does not exist"));
    }
    call.reply.ok();
    Ok(())
}
