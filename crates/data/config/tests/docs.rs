//! Checks docs/reference/configuration.md against the settings table. `UPDATE=1` regenerates it.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use slotward_config::{Effect, Mutability, SETTINGS, Setting};

const INTRODUCTION: &str = "\
<!-- Made from the table in crates/data/config/src/table.rs by `cargo xtask docs`. Do not edit. -->

# Configuration

A node reads these sources, later ones taking precedence: the defaults below; the configuration file
named first on the command line (the syntax of `redis.conf`, or YAML if its name ends in `.yaml` or
`.yml`, in any case), with the files that it `include`s; environment variables `SLOTWARD_…` (`maxmemory` is
`SLOTWARD_MAXMEMORY`, `cluster-enabled` is `SLOTWARD_CLUSTER_ENABLED`; `SLOTWARD_CONFIG_FILE` names
the file if the command line does not; passwords also come from files, `SLOTWARD_REQUIREPASS_FILE`
names one that holds `requirepass`); options on the command line (`--maxmemory 1gb`). An unknown
name or an invalid value aborts startup.

**YAML.** Names may be nested: `cluster: {enabled: yes}`. A value is the text as typed: `requirepass: 1.50` is these
four characters. A password that begins with `#` must be quoted.

**Environment.** `true` and `false` are `yes` and `no`, as in YAML. Variables that Kubernetes sets for a Service
called `slotward` (`SLOTWARD_PORT=tcp://…`, `SLOTWARD_SERVICE_HOST`…) are ignored. An empty variable for text or a list
counts as unset. For an empty list, give two quotes as the value: `SLOTWARD_SAVE='\"\"'`.

**Passwords** are bytes, as in Redis, and may be in any encoding; all other values are UTF-8. To disable the password, write
`requirepass \"\"` in `redis.conf`. An empty password from any other source logs a warning at startup; an empty
file for `SLOTWARD_REQUIREPASS_FILE`, and `requirepass:` in YAML without a value, abort startup.

Files may have Windows line endings and begin with a byte-order mark, if they are in UTF-8. A file in UTF-16 is
refused.

*Change*: `live` settings change by `CONFIG SET`; `start` ones only by a restart; `protected` ones
by `CONFIG SET` if `enable-protected-configs` permits it.

Settings marked † are accepted and stored, so that existing files load, and have no effect; a
warning at startup lists those that were set.

| Setting | Default | Change | Value | What it does |
|---|---|---|---|---|
";

#[test]
fn reference_page_is_up_to_date() {
    let page = page();
    let path = Path::new("../../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(path, &page).unwrap();
    }
    let written = fs::read_to_string(path).unwrap_or_default();
    assert!(
        written == page,
        "docs/reference/configuration.md is not fresh: run `cargo xtask docs`"
    );
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for row in SETTINGS {
        let default =
            if row.default.is_empty() { String::new() } else { format!("`{}`", row.default) };
        writeln!(
            page,
            "| {} | {} | {} | {} | {} |",
            name(row),
            default.replace('|', "\\|"),
            mutability_label(row.mutability),
            row.kind.describe(),
            row.doc
        )
        .unwrap();
    }
    page
}

fn name(row: &Setting) -> String {
    let mark = if row.effect == Effect::Stored { " †" } else { "" };
    let aliases: String = row.aliases.iter().map(|alias| format!(" (`{alias}`)")).collect();
    format!("`{}`{aliases}{mark}", row.name)
}

fn mutability_label(mutability: Mutability) -> &'static str {
    match mutability {
        Mutability::Live => "live",
        Mutability::AtStart => "start",
        Mutability::Protected => "protected",
    }
}
