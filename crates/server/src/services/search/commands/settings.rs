//! The settings of search. `FT.CONFIG` has them by the names of Redis's module, `CONFIG` by those of Redis 8.

use slotward_commands::CmdError;
use slotward_resp::Protocol;
use slotward_search::{Dialect, PatternLimits, Scorer, Settings};
use slotward_types::glob_match;

use super::search::TIMED_OUT;
use crate::commands::settings::change;
use crate::execution::call::{CommandResult, NodeCall};

/// Where a value comes from.
enum Source {
    /// The node's setting of this name.
    Setting(&'static str),
    /// It is always this.
    Fixed(&'static str),
}

const SETTINGS: &[(&str, Source)] = &[
    ("TIMEOUT", Source::Setting("search-timeout")),
    ("ON_TIMEOUT", Source::Setting("search-on-timeout")),
    ("DEFAULT_DIALECT", Source::Setting("search-default-dialect")),
    ("DEFAULT_SCORER", Source::Setting("search-default-scorer")),
    ("MAXSEARCHRESULTS", Source::Setting("search-max-search-results")),
    ("MAXEXPANSIONS", Source::Setting("search-max-prefix-expansions")),
    ("MAXPREFIXEXPANSIONS", Source::Setting("search-max-prefix-expansions")),
    ("MINPREFIX", Source::Setting("search-min-prefix")),
    ("MAXAGGREGATERESULTS", Source::Fixed("unlimited")),
    ("CURSOR_MAX_IDLE", Source::Fixed("300000")),
];

/// What a query is read with that says nothing else.
pub(super) fn defaults(call: &NodeCall<'_>) -> Settings {
    let settings = &call.live.settings;
    let scorer = Scorer::named(settings.search_default_scorer.as_bytes());
    Settings {
        dialect: Dialect::new(settings.search_default_dialect).expect("the setting was checked"),
        scorer: scorer.expect("the setting was checked"),
        search_rows_max: settings.search_max_search_results,
        patterns: PatternLimits {
            words_max: settings.search_max_prefix_expansions,
            bytes_min: settings.search_min_prefix,
        },
    }
}

/// Refuses a part of an answer where only whole ones are wanted.
pub(super) fn check_time(call: &NodeCall<'_>, timed_out: bool) -> CommandResult {
    let fails = timed_out && call.live.settings.search_on_timeout == "fail";
    if fails { Err(CmdError::text(TIMED_OUT)) } else { Ok(()) }
}

/// `FT.CONFIG GET pattern`, `FT.CONFIG SET name value`
pub(super) fn config(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.arg(2).to_ascii_uppercase();
    if call.is_word(1, "GET") && call.argv.len() == 3 {
        get(call, &name);
        return Ok(());
    }
    if !call.is_word(1, "SET") || call.argv.len() != 4 {
        return Err(CmdError::text("No such configuration action"));
    }
    let setting = match SETTINGS.iter().find(|(known, _)| known.as_bytes() == name) {
        Some((_, Source::Setting(setting))) => *setting,
        Some(_) => return Err(CmdError::text("Not modifiable at runtime")),
        None => return Err(CmdError::text("Invalid option")),
    };
    let value = String::from_utf8_lossy(call.arg(3)).into_owned();
    change(call.worker, |config| {
        config.set(&[(setting, value.as_str())], false).map_err(|error| error.to_string())
    })
    .map_err(|text| CmdError::Other(text.into()))?;
    call.reply.ok();
    Ok(())
}

fn get(call: &mut NodeCall<'_>, pattern: &[u8]) {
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
            Source::Fixed(value) => (*value).to_owned(),
            Source::Setting(setting) => {
                let found = call.node.config.lock().get(&[setting.as_bytes()]);
                found.into_iter().map(|(_, value)| value).next().expect("there is such a setting")
            }
        };
        if !is_map {
            call.reply.array(2);
        }
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(value.as_bytes());
    }
}
