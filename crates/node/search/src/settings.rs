//! Search settings. `FT.CONFIG` uses the names of Redis's module, and `CONFIG` those of Redis 8.

use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_resp::Protocol;
use slotward_search::{Dialect, PatternLimits, Scorer, Settings};
use slotward_settings::change;
use slotward_types::glob_match;

use super::warnings::Warnings;

const TIMED_OUT: &str = "Timeout limit was reached. Give the query a longer TIMEOUT, or set \
    'search-on-timeout' to 'return' for partial results";
const TRUNCATED: &str = "The result would be incomplete: a pattern is shorter than \
    'search-min-prefix' or has more terms than 'search-max-prefix-expansions', or the query has too \
    many pattern matches or nearest neighbours. Narrow the query, or change the setting";

/// The source of an option's value.
enum Source {
    /// The node's setting of this name.
    Setting(&'static str),
    /// Like `Setting`, but -1 means unlimited.
    Limit(&'static str),
    /// A constant.
    Fixed(&'static str),
    /// Tunes a Redis component that Slotward lacks, such as its garbage collector. `SET` accepts
    /// any value; `GET` always returns this constant.
    Unused(&'static str),
}

impl Source {
    fn help(&self) -> String {
        match self {
            Source::Setting(name) | Source::Limit(name) => {
                format!("Alias of the CONFIG setting {name}")
            }
            Source::Fixed(_) => "Cannot be changed".to_owned(),
            Source::Unused(_) => "Has no effect in Slotward".to_owned(),
        }
    }
}

const SETTINGS: &[(&str, Source)] = &[
    ("TIMEOUT", Source::Setting("search-timeout")),
    ("ON_TIMEOUT", Source::Setting("search-on-timeout")),
    ("DEFAULT_DIALECT", Source::Setting("search-default-dialect")),
    ("DEFAULT_SCORER", Source::Setting("search-default-scorer")),
    ("MAXSEARCHRESULTS", Source::Limit("search-max-search-results")),
    ("MAXEXPANSIONS", Source::Setting("search-max-prefix-expansions")),
    ("MAXPREFIXEXPANSIONS", Source::Setting("search-max-prefix-expansions")),
    ("MINPREFIX", Source::Setting("search-min-prefix")),
    ("MAXAGGREGATERESULTS", Source::Limit("search-max-aggregate-results")),
    ("CURSOR_MAX_IDLE", Source::Fixed("300000")),
    ("MINSTEMLEN", Source::Fixed("4")),
    ("MULTI_TEXT_SLOP", Source::Fixed("100")),
    ("MAXDOCTABLESIZE", Source::Fixed("1000000")),
    ("NOGC", Source::Fixed("false")),
    ("GCSCANSIZE", Source::Unused("100")),
    ("FORK_GC_RUN_INTERVAL", Source::Unused("30")),
    ("FORK_GC_CLEAN_THRESHOLD", Source::Unused("100")),
    ("FORK_GC_RETRY_INTERVAL", Source::Unused("5")),
    ("FORKGC_SLEEP_BEFORE_EXIT", Source::Unused("0")),
    ("UNION_ITERATOR_HEAP", Source::Unused("20")),
    ("BG_INDEX_SLEEP_GAP", Source::Unused("100")),
    ("VSS_MAX_RESIZE", Source::Unused("0")),
    ("WORKERS", Source::Unused("0")),
    ("MIN_OPERATION_WORKERS", Source::Unused("4")),
    ("_NUMERIC_COMPRESS", Source::Unused("false")),
    ("_NUMERIC_RANGES_PARENTS", Source::Unused("0")),
    ("_FREE_RESOURCE_ON_THREAD", Source::Unused("true")),
    ("_PRINT_PROFILE_CLOCK", Source::Unused("true")),
    ("_PRIORITIZE_INTERSECT_UNION_CHILDREN", Source::Unused("false")),
];

/// Limits at or above this mean unlimited, as in Redis 8.
const UNLIMITED: usize = 1 << 31;

/// The default options for parsing a query.
pub(super) fn defaults(call: &NodeCall<'_>) -> Settings {
    let settings = &call.live.settings;
    let scorer = Scorer::from_name(settings.search_default_scorer.as_bytes());
    Settings {
        dialect: Dialect::new(settings.search_default_dialect).expect("the setting was checked"),
        scorer: scorer.expect("the setting was checked"),
        search_rows_max: settings.search_max_search_results,
        aggregate_rows_max: Some(settings.search_max_aggregate_results)
            .filter(|max| *max < UNLIMITED),
        can_expand: true,
        strict_phrases: false,
        patterns: PatternLimits {
            expansions_max: settings.search_max_prefix_expansions,
            prefix_len_min: settings.search_min_prefix,
        },
    }
}

/// Like [`defaults`], for a query directly from a client. Coordinators always use RESP2, whatever
/// their client's protocol.
pub(super) fn client_defaults(call: &NodeCall<'_>) -> Settings {
    Settings {
        strict_phrases: call.live.settings.search_error_style == "redis-stack",
        can_expand: call.reply.protocol() != Protocol::Resp2,
        ..defaults(call)
    }
}

/// Fails a query whose result is partial, unless the settings ask for that. After a timeout, the
/// client must also be able to tell: `is_evident` means that the query has its own `TIMEOUT`, or that
/// its reply shows the timeout even in RESP2.
pub(super) fn check_complete(
    call: &NodeCall<'_>,
    warnings: Warnings,
    is_evident: bool,
) -> CommandResult {
    let settings = &call.live.settings;
    if warnings.is_truncated && !settings.search_partial_results {
        return Err(CmdError::text(TRUNCATED));
    }
    let may_be_partial =
        is_evident || settings.search_partial_results || call.reply.protocol() != Protocol::Resp2;
    let fails = warnings.timed_out && (settings.search_on_timeout == "fail" || !may_be_partial);
    if fails { Err(CmdError::text(TIMED_OUT)) } else { Ok(()) }
}

/// `FT.CONFIG GET|HELP pattern`, `FT.CONFIG SET name value`
pub(super) fn config(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.arg(2).to_ascii_uppercase();
    if (call.is_word(1, "GET") || call.is_word(1, "HELP")) && call.argv.len() == 3 {
        slotward_types::check_glob(&name)?;
        get(call, &name, call.is_word(1, "HELP"));
        return Ok(());
    }
    if !call.is_word(1, "SET") {
        return Err(CmdError::text("No such configuration action"));
    }
    if call.argv.len() != 4 {
        return Err(CmdError::text("FT.CONFIG SET takes one name and one value"));
    }
    let value = call.text(3);
    let (setting, value) = match SETTINGS.iter().find(|(known, _)| known.as_bytes() == name) {
        Some((_, Source::Limit(setting))) if value == "-1" => (*setting, UNLIMITED.to_string()),
        Some((_, Source::Setting(setting) | Source::Limit(setting))) => (*setting, value),
        Some((_, Source::Fixed(_))) => return Err(CmdError::text("Not modifiable at runtime")),
        Some((_, Source::Unused(_))) => {
            call.reply.ok();
            return Ok(());
        }
        None => return Err(CmdError::text("Invalid option")),
    };
    change(call.worker, |config| {
        config.set(&[(setting, value.as_str())], false).map_err(|error| error.to_string())
    })
    .map_err(|text| CmdError::Other(text.into()))?;
    call.reply.ok();
    Ok(())
}

fn get(call: &mut NodeCall<'_>, pattern: &[u8], with_help: bool) {
    let found: Vec<_> =
        SETTINGS.iter().filter(|(name, _)| glob_match(pattern, name.as_bytes())).collect();
    let is_map = call.reply.protocol() != Protocol::Resp2;
    if is_map {
        call.reply.map(found.len());
    } else {
        call.reply.array(found.len());
    }
    for (name, source) in found {
        let value = match source {
            Source::Fixed(value) | Source::Unused(value) => (*value).to_owned(),
            Source::Setting(setting) | Source::Limit(setting) => {
                let found = call.node.config.current.lock().get(&[setting.as_bytes()]);
                found.into_iter().map(|(_, value)| value).next().expect("a known setting")
            }
        };
        let is_unlimited = matches!(source, Source::Limit(_)) && value.parse() == Ok(UNLIMITED);
        let value = if is_unlimited { "unlimited" } else { &value };
        if !is_map {
            call.reply.array(if with_help { 5 } else { 2 });
        }
        call.reply.bulk(name.as_bytes());
        if with_help {
            if is_map {
                call.reply.map(2);
            }
            let texts = ["Description", &source.help(), "Value"];
            texts.iter().for_each(|text| call.reply.bulk(text.as_bytes()));
        }
        call.reply.bulk(value.as_bytes());
    }
}
