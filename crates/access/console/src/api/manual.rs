//! Command documentation, for completion and help.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::{ErrorCode, Value};

use super::{RequestContext, without_nulls};
use crate::commands::Commands;
use crate::fault::ApiError;
use crate::live::pairs;

/// Maximum nesting depth of displayed arguments.
const DEPTH_MAX: usize = 8;

/// Returns the documentation of all commands. It is the same for all sessions, so it is fetched
/// once.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let table = ctx.client.commands().await?;
    let mut cached = ctx.client.console.command_docs.lock().await;
    if cached.is_none() {
        let address = ctx.client.connect_any().await?;
        match ctx.client.reply(&address, &["COMMAND", "DOCS"]).await? {
            // `COMMAND DOCS` needs Redis 7. Older servers get no help texts.
            Value::Error(text) if ErrorCode::of(&text) != ErrorCode::NoPerm => {
                return Ok(crate::fault::json_response(&json!({})));
            }
            Value::Error(text) => return Err(ApiError::from_reply(text)),
            docs => *cached = Some(manual(&docs, &table).to_string().into()),
        }
    }
    let text = cached.as_ref().map(Arc::clone).unwrap_or_default();
    Ok(Response::ok("application/json", text.as_bytes().to_vec()))
}

fn manual(docs: &Value, table: &Commands) -> Json {
    let mut entries = BTreeMap::new();
    for (name, fields) in pairs(docs) {
        add_command(name, fields, table, &mut entries);
    }
    json!(entries)
}

fn add_command(
    name: &Value,
    fields: &Value,
    table: &Commands,
    entries: &mut BTreeMap<String, Json>,
) {
    let Some(name) = name.as_str().map(|name| name.to_uppercase().replace('|', " ")) else {
        return;
    };
    let fields = pairs(fields);
    let field = |wanted: &str| {
        fields.iter().find(|(name, _)| name.as_str() == Some(wanted)).map(|(_, value)| *value)
    };
    for (name, fields) in field("subcommands").map(pairs).unwrap_or_default() {
        add_command(name, fields, table, entries);
    }
    let words: Vec<&str> = name.split(' ').collect();
    let syntax = field("arguments").map(|arguments| syntax(arguments, " ", 0)).unwrap_or_default();
    let entry = without_nulls(json!({
        "summary": field("summary").and_then(Value::as_str),
        "group": field("group").and_then(Value::as_str),
        "syntax": format!("{name} {syntax}").trim_end(),
        "writes": table.classify(&words).may_write,
    }));
    entries.insert(name, entry);
}

/// Formats an argument synopsis: `key [EX seconds | PX ms] [member ...]`.
fn syntax(arguments: &Value, separator: &str, depth: usize) -> String {
    let arguments = arguments.as_array().unwrap_or_default();
    arguments.iter().map(|one| argument(one, depth)).collect::<Vec<_>>().join(separator)
}

fn argument(docs: &Value, depth: usize) -> String {
    let fields = pairs(docs);
    let field = |wanted: &str| {
        fields.iter().find(|(name, _)| name.as_str() == Some(wanted)).map(|(_, value)| *value)
    };
    let text = |name: &str| field(name).and_then(Value::as_str);
    let flags = field("flags").and_then(Value::as_array).unwrap_or_default();
    let has_flag = |flag: &str| flags.iter().any(|known| known.as_str() == Some(flag));
    let name = text("display_text").or_else(|| text("name")).unwrap_or_default();
    let inner = match (text("type"), field("arguments")) {
        (Some("pure-token"), _) => String::new(),
        (Some("oneof"), Some(arguments)) if depth < DEPTH_MAX => {
            syntax(arguments, " | ", depth + 1)
        }
        (Some("block"), Some(arguments)) if depth < DEPTH_MAX => syntax(arguments, " ", depth + 1),
        _ => name.to_owned(),
    };
    let token = text("token").unwrap_or_default();
    let once = format!("{token} {inner}").trim().to_owned();
    let all = match (has_flag("multiple"), has_flag("multiple_token")) {
        (true, true) => format!("{once} [{once} ...]"),
        (true, false) => format!("{once} [{inner} ...]"),
        _ if text("type") == Some("oneof") && !has_flag("optional") => format!("<{once}>"),
        _ => once,
    };
    if has_flag("optional") { format!("[{all}]") } else { all }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(fields: &[(&str, Value)]) -> Value {
        Value::Map(fields.iter().map(|(name, value)| (text(name), value.clone())).collect())
    }

    fn text(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    #[test]
    fn argument_synopsis_is_formatted() {
        let list = |items: &[Value]| Value::Array(items.to_vec());
        let plain = |name| map(&[("name", text(name)), ("type", text("string"))]);
        let token = |name, token| {
            map(&[("name", text(name)), ("type", text("integer")), ("token", text(token))])
        };
        let choice = map(&[
            ("name", text("expiration")),
            ("type", text("oneof")),
            ("flags", list(&[text("optional")])),
            ("arguments", list(&[token("seconds", "EX"), token("ms", "PX")])),
        ]);
        let many = map(&[
            ("name", text("member")),
            ("type", text("string")),
            ("flags", list(&[text("multiple")])),
        ]);
        let fields = map(&[
            ("summary", text("Does it.")),
            ("arguments", list(&[plain("key"), choice, many])),
        ]);
        let docs = Value::Map(vec![(text("do"), fields)]);
        let all = manual(&docs, &Commands::default());
        let want = json!({"DO": {
            "summary": "Does it.", "writes": true,
            "syntax": "DO key [EX seconds | PX ms] member [member ...]",
        }});
        assert_eq!(all, want);
    }
}
