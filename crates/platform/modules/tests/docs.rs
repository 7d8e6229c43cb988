//! Checks docs/reference/module-api.md against the tables of functions. `UPDATE=1` regenerates it.

use std::fs;

const PATH: &str = "../../../docs/reference/module-api.md";
const INTRODUCTION: &str = "\
<!-- Made from the tables in crates/platform/modules/src/api by `cargo xtask docs`. Do not edit. -->

# Module API

These functions are available with the prefixes `RedisModule_` and `ValkeyModule_`. Any other is a
[null pointer](../operate/modules.md#unsupported-functions). Valkey's
[reference](https://valkey.io/topics/modules-api-ref/) describes them, and
[Modules](../operate/modules.md#differences-from-redis) lists the differences.

A module may also use `EmitAOF` in its `aof_rewrite` callback. That is never called, because an AOF holds `RESTORE` commands.

| Topic | Functions |
|---|---|
";

#[test]
fn reference_page_is_up_to_date() {
    let mut page = INTRODUCTION.to_owned();
    for (topic, names) in slotward_modules::supported_functions() {
        page += &format!("| {topic} | `{}` |\n", names.join("`, `"));
    }
    if std::env::var_os("UPDATE").is_some() {
        fs::write(PATH, &page).unwrap();
    }
    let written = fs::read_to_string(PATH).unwrap_or_default();
    assert!(written == page, "{PATH} is not fresh: run `cargo xtask docs`");
}
