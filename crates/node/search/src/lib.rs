//! The search subsystem: the `FT.*` commands and their fan-out. `slotward_indexer` keeps the indexes.

mod aggregate;
mod collect;
mod completeness;
mod cursors;
mod definitions;
mod dictionaries;
mod documents;
pub(crate) mod fan_out;
mod hits;
mod hybrid;
mod index_stats;
mod info;
mod inspect;
mod lines;
mod profile;
mod query;
mod settings;
mod spelling;
mod subsystem;
mod summary;
mod synonyms;
mod temporary;
mod warnings;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_cluster::control::check_shared_state;
use slotward_commands::{
    Access, Arg, CmdError, Command, Flags, Group, IndirectAccess, KeySpec, Merge, ProxyPolicy,
};
use slotward_engine::commands::call::{Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::row;
use slotward_indexer::SearchIndex;
use slotward_keyspace::DbIndex;
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_topology::SharedStateKind;

use self::completeness::complete_index;

pub use subsystem::SearchSubsystem;

const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
const INDEX: Arg = Arg::string("index");
const DICTIONARY: Arg = Arg::string("dict");
const FIELDS: Arg = Arg::string("field").multiple();
const QUERY: Arg = Arg::string("query");
const OPTIONS: Arg = Arg::string("option").optional().multiple();

const fn command(
    name: &'static str,
    arity: i16,
    flags: Flags,
    args: &'static [Arg],
    summary: &'static str,
) -> Command {
    // Each active region has its own indexes.
    Command {
        args,
        merge: Merge::Always,
        ..row(name, arity, flags, Group::Search, "1.0.0", summary)
    }
}

const fn query(
    name: &'static str,
    arity: i16,
    args: &'static [Arg],
    summary: &'static str,
) -> Command {
    Command {
        complexity: "O(N) with N documents that fit, at worst.",
        ..command(name, arity, Flags::READ, args, summary)
    }
}

const fn add_document(name: &'static str) -> NodeCommand {
    const KEYS: &[KeySpec] = &[KeySpec::at(2, Access::CHANGE)];
    const ARGS: &[Arg] = &[
        INDEX,
        Arg::key("key"),
        Arg::string("score"),
        OPTIONS,
        Arg::word("fields", "FIELDS"),
        Arg::string("field-and-value").optional().multiple(),
    ];
    NodeCommand::new(
        Command {
            keys: KEYS,
            merge: Merge::Never,
            ..command(name, -4, WRITE, ARGS, "Writes a document, as HSET does.")
        },
        Handler::Async(|call| Box::pin(documents::add(call))),
    )
}

/// The command table rows.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        command(
            "ft.create",
            -5,
            WRITE,
            &[INDEX, OPTIONS, Arg::word("schema", "SCHEMA"), FIELDS],
            "Creates an index over hashes or JSON documents.",
        ),
        Handler::Exclusive(|call| definitions::create(call, false)),
    ),
    NodeCommand::new(
        command(
            "ft._createifnx",
            -5,
            WRITE,
            &[INDEX, OPTIONS, Arg::word("schema", "SCHEMA"), FIELDS],
            "Creates an index unless it already exists.",
        ),
        Handler::Exclusive(|call| definitions::create(call, true)),
    ),
    NodeCommand::new(
        command(
            "ft.alter",
            -6,
            WRITE,
            &[INDEX, OPTIONS, Arg::word("schema-add", "SCHEMA ADD"), FIELDS],
            "Adds fields to an index.",
        ),
        Handler::Exclusive(|call| definitions::alter(call, false)),
    ),
    NodeCommand::new(
        command(
            "ft._alterifnx",
            -6,
            WRITE,
            &[INDEX, OPTIONS, Arg::word("schema-add", "SCHEMA ADD"), FIELDS],
            "Adds a field to an index unless it already exists.",
        ),
        Handler::Exclusive(|call| definitions::alter(call, true)),
    ),
    NodeCommand::new(
        command(
            "ft.dropindex",
            -2,
            Flags::WRITE,
            &[INDEX, Arg::word("delete-docs", "DD").optional()],
            "Removes an index; with DD, also deletes its documents.",
        ),
        Handler::ImmediateOrAsync(definitions::replay_drop_index, |call| {
            Box::pin(definitions::drop_index(call))
        }),
    ),
    NodeCommand::new(
        command(
            "ft.drop",
            -2,
            Flags::WRITE,
            &[INDEX, Arg::word("keep-docs", "KEEPDOCS").optional()],
            "Removes an index, and its documents unless KEEPDOCS is given.",
        ),
        Handler::ImmediateOrAsync(definitions::replay_drop, |call| {
            Box::pin(definitions::drop_with_documents(call))
        }),
    ),
    NodeCommand::new(
        command(
            "ft._dropifx",
            -2,
            Flags::WRITE,
            &[INDEX, Arg::word("keep-docs", "KEEPDOCS").optional()],
            "Like FT.DROP, but succeeds if the index does not exist.",
        ),
        Handler::ImmediateOrAsync(definitions::replay_drop_if_exists, |call| {
            Box::pin(definitions::drop_with_documents_if_exists(call))
        }),
    ),
    NodeCommand::new(
        command("ft._dropindexifx", -2, Flags::WRITE, &[INDEX], "Removes an index if it exists."),
        Handler::Exclusive(definitions::drop_if_exists),
    ),
    NodeCommand::new(
        command("ft._list", -1, Flags::READ, &[], "Lists the indexes."),
        Handler::Immediate(definitions::list),
    ),
    NodeCommand::new(
        command(
            "ft.aliasadd",
            3,
            WRITE,
            &[Arg::string("alias"), INDEX],
            "Creates an alias for an index.",
        ),
        Handler::Exclusive(|call| definitions::add_alias(call, definitions::OnConflict::Refuse)),
    ),
    NodeCommand::new(
        command(
            "ft._aliasaddifnx",
            3,
            WRITE,
            &[Arg::string("alias"), INDEX],
            "Creates an alias unless the name is in use.",
        ),
        Handler::Exclusive(|call| definitions::add_alias(call, definitions::OnConflict::Ignore)),
    ),
    NodeCommand::new(
        command(
            "ft.aliasupdate",
            3,
            WRITE,
            &[Arg::string("alias"), INDEX],
            "Creates an alias, or points it to a different index.",
        ),
        Handler::Exclusive(|call| definitions::add_alias(call, definitions::OnConflict::Replace)),
    ),
    NodeCommand::new(
        command("ft.aliasdel", 2, Flags::WRITE, &[Arg::string("alias")], "Removes an alias."),
        Handler::Exclusive(|call| definitions::remove_alias(call, false)),
    ),
    NodeCommand::new(
        command(
            "ft._aliasdelifx",
            2,
            Flags::WRITE,
            &[Arg::string("alias")],
            "Removes an alias if it exists.",
        ),
        Handler::Exclusive(|call| definitions::remove_alias(call, true)),
    ),
    NodeCommand::new(
        Command {
            since: "8.10.0",
            ..command("ft.aliaslist", 2, Flags::READ, &[INDEX], "Lists the aliases of an index.")
        },
        Handler::Immediate(definitions::list_aliases),
    ),
    NodeCommand::new(
        command(
            "ft.dictadd",
            -3,
            WRITE,
            &[DICTIONARY, Arg::string("term").multiple()],
            "Adds words to a dictionary.",
        ),
        Handler::Exclusive(|call| dictionaries::edit(call, true)),
    ),
    NodeCommand::new(
        command(
            "ft.dictdel",
            -3,
            Flags::WRITE,
            &[DICTIONARY, Arg::string("term").multiple()],
            "Removes words from a dictionary.",
        ),
        Handler::Exclusive(|call| dictionaries::edit(call, false)),
    ),
    NodeCommand::new(
        command("ft.dictdump", 2, Flags::READ, &[DICTIONARY], "Lists the words of a dictionary."),
        Handler::Immediate(dictionaries::dump),
    ),
    NodeCommand::new(
        command(
            "ft.synupdate",
            -4,
            WRITE,
            &[
                INDEX,
                Arg::string("synonym-group-id"),
                Arg::word("skipinitialscan", "SKIPINITIALSCAN").optional(),
                Arg::string("term").multiple(),
            ],
            "Adds terms to a synonym group.",
        ),
        Handler::Exclusive(synonyms::update),
    ),
    NodeCommand::new(
        command("ft.syndump", 2, Flags::READ, &[INDEX], "Lists terms and their synonym groups."),
        Handler::Immediate(synonyms::dump),
    ),
    NodeCommand::new(
        query(
            "ft.spellcheck",
            -3,
            &[INDEX, QUERY, OPTIONS],
            "Suggests corrections for query terms that are not in the index.",
        ),
        Handler::Async(|call| Box::pin(spelling::check_spelling(call))),
    ),
    NodeCommand::new(
        command(
            "ft.info",
            2,
            Flags::READ,
            &[INDEX],
            "Returns an index's definition and statistics.",
        ),
        Handler::Async(|call| Box::pin(info::info(call))),
    ),
    NodeCommand::new(
        query(
            "ft.search",
            -3,
            &[INDEX, QUERY, OPTIONS],
            "Returns the documents that match a query.",
        ),
        Handler::Async(|call| Box::pin(hits::search(call))),
    ),
    NodeCommand::new(
        query(
            "ft.aggregate",
            -3,
            &[INDEX, QUERY, OPTIONS],
            "Groups, sorts and transforms the documents that match a query.",
        ),
        Handler::Async(|call| Box::pin(aggregate::aggregate(call))),
    ),
    NodeCommand::new(
        Command {
            since: "8.4.0",
            ..query(
                "ft.hybrid",
                -7,
                &[
                    INDEX,
                    Arg::string("query").token("SEARCH"),
                    Arg::string("search-option").optional().multiple(),
                    Arg::string("field").token("VSIM"),
                    Arg::string("vector"),
                    OPTIONS,
                ],
                "Fuses a text search and a vector search into one ranking.",
            )
        },
        Handler::Async(|call| Box::pin(hybrid::hybrid(call))),
    ),
    NodeCommand::new(
        Command {
            proxy: Some(ProxyPolicy::Cursor),
            ..command(
                "ft.cursor",
                -4,
                Flags::READ,
                &[
                    Arg::one_of(
                        "action",
                        &[
                            Arg::word("read", "READ"),
                            Arg::word("del", "DEL"),
                            Arg::word("gc", "GC"),
                        ],
                    ),
                    INDEX,
                    Arg::integer("cursor"),
                    Arg::integer("count").token("COUNT").optional(),
                ],
                "Reads from or deletes an FT.AGGREGATE cursor.",
            )
        },
        Handler::Async(|call| Box::pin(cursors::cursor(call))),
    ),
    NodeCommand::new(
        query("ft.explain", -3, &[INDEX, QUERY, OPTIONS], "Shows how a query is parsed."),
        Handler::Immediate(|call| inspect::explain(call, false)),
    ),
    NodeCommand::new(
        query(
            "ft.explaincli",
            -3,
            &[INDEX, QUERY, OPTIONS],
            "Shows how a query is parsed, as an array of lines.",
        ),
        Handler::Immediate(|call| inspect::explain(call, true)),
    ),
    NodeCommand::new(
        query(
            "ft.profile",
            -5,
            &[
                INDEX,
                Arg::one_of(
                    "kind",
                    &[Arg::word("search", "SEARCH"), Arg::word("aggregate", "AGGREGATE")],
                ),
                Arg::word("limited", "LIMITED").optional(),
                Arg::string("query").token("QUERY"),
                OPTIONS,
            ],
            "Runs a query and reports its timings.",
        ),
        Handler::Async(|call| Box::pin(profile::profile(call))),
    ),
    NodeCommand::new(
        query(
            "ft.mget",
            -3,
            &[INDEX, Arg::string("key").multiple()],
            "Returns indexed documents by key.",
        ),
        Handler::Async(|call| Box::pin(inspect::documents(call))),
    ),
    NodeCommand::new(
        Command {
            keys: &[KeySpec::at(2, Access::READ)],
            ..command(
                "ft.get",
                3,
                Flags::READ,
                &[INDEX, Arg::key("key")],
                "Returns an indexed document by key.",
            )
        },
        Handler::Async(|call| Box::pin(inspect::document(call))),
    ),
    NodeCommand::new(
        Command {
            keys: &[KeySpec::at(2, Access::REMOVE)],
            ..command("ft.del", -3, Flags::WRITE, &[INDEX, Arg::key("key")], "Deletes a document.")
        },
        Handler::Async(|call| Box::pin(documents::delete_one(call))),
    ),
    add_document("ft.add"),
    add_document("ft.safeadd"),
    NodeCommand::new(
        command(
            "ft.synadd",
            -3,
            WRITE,
            &[INDEX, OPTIONS],
            "No longer supported; use FT.SYNUPDATE.",
        ),
        Handler::Immediate(|_| Err(CmdError::text("No longer supported, use FT.SYNUPDATE"))),
    ),
    NodeCommand::new(
        query("ft.tagvals", 3, &[INDEX, Arg::string("field")], "Lists the tags of a field."),
        Handler::Async(|call| Box::pin(inspect::tag_values(call))),
    ),
    NodeCommand::new(
        Command {
            proxy: Some(ProxyPolicy::AllNodes),
            ..command(
                "ft.config",
                -3,
                Flags::ADMIN,
                &[
                    Arg::one_of(
                        "action",
                        &[
                            Arg::word("get", "GET"),
                            Arg::word("set", "SET"),
                            Arg::word("help", "HELP"),
                        ],
                    ),
                    Arg::string("option"),
                    Arg::string("value").optional(),
                ],
                "Reads and changes search settings.",
            )
        },
        Handler::Immediate(settings::config),
    ),
];

/// Looks up an index, checking that the user may read all keys that it covers.
fn find_index(call: &NodeCall<'_>, name: &[u8]) -> Result<Arc<SearchIndex>, CmdError> {
    let index = call.node.search.find(name).ok_or_else(|| index_not_found(call, name))?;
    check_may_read(call, &index.definition().prefixes)?;
    index.use_count.fetch_add(1, Ordering::Relaxed);
    index.used_at.store(clock::boot_now().0, Ordering::Relaxed);
    Ok(index)
}

/// Fails if `name` refers to an index and the user lacks write access to any of its prefixes.
fn check_may_change(call: &NodeCall<'_>, name: &[u8]) -> Result<(), CmdError> {
    let Some(index) = call.node.search.find(name) else { return Ok(()) };
    if index
        .definition()
        .prefixes
        .iter()
        .all(|prefix| call.check_access(DbIndex(0), IndirectAccess::WritePrefix(prefix)))
    {
        return Ok(());
    }
    Err(CmdError::text("NOPERM User does not have the required permissions to change the index"))
}

fn check_may_read(call: &NodeCall<'_>, prefixes: &[Box<[u8]>]) -> Result<(), CmdError> {
    if prefixes
        .iter()
        .all(|prefix| call.check_access(DbIndex(0), IndirectAccess::ReadPrefix(prefix)))
    {
        return Ok(());
    }
    Err(CmdError::text("NOPERM User does not have the required permissions to query the index"))
}

/// Completes the local index for a query. In a cluster, each master does so for its part.
async fn index_for_query(
    call: &mut NodeCall<'_>,
    index: Arc<SearchIndex>,
    args: Args<'_>,
) -> Result<Arc<SearchIndex>, CmdError> {
    if call.live.settings.cluster_enabled {
        Ok(index)
    } else {
        complete_index(call, index, args).await
    }
}

/// By default, combines the messages of all Redis versions, since applications search for one of
/// them. Some compare the whole message, which in Redis Stack depends on the command.
pub(crate) fn index_not_found(call: &NodeCall<'_>, name: &[u8]) -> CmdError {
    if let Err(error) = check_shared_state(call.node, SharedStateKind::Indexes) {
        return error;
    }
    let name = String::from_utf8_lossy(name);
    let command = call.text(0).to_ascii_lowercase();
    let command = command.trim_start_matches("ft.");
    if call.live.settings.search_error_style == "combined" {
        let hint = if command == "dropindex" {
            ". For redis-om, set 'search-error-style' to 'redis-stack'"
        } else {
            ""
        };
        let text = format!("{name}: no such index (Unknown index name){hint}");
        return CmdError::Other(format!("SEARCH_INDEX_NOT_FOUND Index not found: {text}").into());
    }
    match command {
        "search" | "aggregate" | "explain" | "explaincli" | "profile" | "hybrid" => {
            CmdError::Other(format!("{name}: no such index").into())
        }
        "dropindex" | "drop" | "spellcheck" | "tagvals" | "get" | "mget" | "del" => {
            CmdError::text("Unknown Index name")
        }
        "cursor" if call.is_word(1, "DEL") => CmdError::text("Cursor does not exist"),
        "cursor" => CmdError::text("Cursor not found"),
        _ => CmdError::text("Unknown index name"),
    }
}

/// Only database 0 can be indexed.
fn check_database(call: &NodeCall<'_>) -> Result<(), CmdError> {
    if call.caller.db == DbIndex(0) {
        return Ok(());
    }
    Err(CmdError::text("Cannot create index on db != 0"))
}
