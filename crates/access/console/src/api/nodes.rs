//! Per-node data: slow log, hot keys, clients, settings, users, and the cluster history.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value as Json, json};
use slotward_http::Response;
use slotward_resp::{ErrorCode, Value};

use super::{RequestContext, without_nulls};
use crate::cluster::{Mode, Node};
use crate::fault::{ApiError, json_response};
use crate::json::{bytes, reply};
use crate::live::pairs;
use crate::user_client::{NodeResults, UserClient};

/// Maximum numbers of slow log entries and clients returned.
const SLOWLOG_ENTRIES_MAX: usize = 500;
const CLIENTS_MAX: usize = 1000;
const PROBED_DATABASES_MAX: u32 = 256;

/// The slow commands of all nodes, the newest first.
pub(super) async fn slow_log(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let nodes = ctx.client.cluster().await?.nodes.clone();
    // Fetch fewer entries per node in large clusters: arguments may be long.
    let per_node =
        (4 * SLOWLOG_ENTRIES_MAX / nodes.len().max(1)).clamp(20, SLOWLOG_ENTRIES_MAX).to_string();
    let query = |user_client: UserClient, node: Node| {
        let per_node = per_node.clone();
        async move { user_client.query(&node, &["SLOWLOG", "GET", &per_node]).await }
    };
    let result = permitted(ctx.client.fan_out(nodes, query).await)?;
    let mut entries: Vec<Json> = Vec::new();
    for (node, log) in &result {
        let log = log.as_ref().ok().and_then(Value::as_array).unwrap_or_default();
        entries.extend(log.iter().filter_map(|entry| slowlog_entry(node, entry)));
    }
    entries.sort_by_key(|entry| std::cmp::Reverse(entry["atMs"].as_i64()));
    entries.truncate(SLOWLOG_ENTRIES_MAX);
    Ok(json_response(&without_nulls(json!({"entries": entries, "missing": failed_nodes(&result)}))))
}

fn slowlog_entry(node: &Node, entry: &Value) -> Option<Json> {
    let [_, at, usec, arguments, rest @ ..] = entry.as_array()? else { return None };
    let text = |at: usize| rest.get(at).and_then(Value::as_str).filter(|text| !text.is_empty());
    let arguments = arguments.as_array()?.iter().filter_map(Value::as_bytes).map(bytes);
    Some(without_nulls(json!({
        "atMs": at.as_integer()? * 1000,
        "usec": usec.as_integer()?,
        "node": node.id,
        "arguments": arguments.collect::<Vec<_>>(),
        "client": text(0),
        "clientName": text(1),
    })))
}

/// Fails if the user lacks the permission for a fan-out.
pub(super) fn permitted<T>(results: NodeResults<T>) -> Result<NodeResults<T>, ApiError> {
    let mut errors = results.iter().filter_map(|(_, result)| result.as_ref().err());
    match errors.find(|error| matches!(error, ApiError::Forbidden(_))) {
        Some(error) => Err(ApiError::Forbidden(error.text())),
        None => Ok(results),
    }
}

/// Returns the number of databases that the user can select.
pub(super) async fn databases(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let node = ctx.node().await?;
    let is_cluster = ctx.client.cluster().await?.mode == Mode::Cluster;
    let setting = if is_cluster { "cluster-databases" } else { "databases" };
    let mut link = ctx.client.link(&node.address).await?;
    let reply = link.request(&["CONFIG", "GET", setting]).await?;
    let configured = pairs(&reply).first().and_then(|(_, count)| count.as_str()?.parse().ok());
    let mut count: u32 = configured.unwrap_or(1);
    // Most users may not read the settings.
    while configured.is_none()
        && count < PROBED_DATABASES_MAX
        && link.request(&["SELECT", &count.to_string()]).await?.as_str().is_some()
    {
        count += 1;
    }
    Ok(json_response(&json!({"count": count})))
}

/// The nodes that failed to reply, with their errors; null if all replied.
pub(super) fn failed_nodes<T>(result: &NodeResults<T>) -> Json {
    let failed = result.iter().filter_map(|(node, result)| Some((node, result.as_ref().err()?)));
    let failed = failed.map(|(node, error)| json!({"node": node.id, "error": error.text()}));
    let failed: Vec<Json> = failed.collect();
    if failed.is_empty() { Json::Null } else { failed.into() }
}

/// Returns the hot keys of the masters that track them (`HOTKEYS START`).
pub(super) async fn hot_keys(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let masters = ctx.client.cluster().await?.masters().cloned().collect();
    let query = |user_client: UserClient, node: Node| async move {
        user_client.query(&node, &["HOTKEYS", "GET"]).await
    };
    let result = permitted(ctx.client.fan_out(masters, query).await)?;
    let mut keys = Vec::new();
    let mut is_tracking = false;
    for (node, result) in &result {
        let Ok(result) = result else { continue };
        // Some servers return a list with one map per node.
        let fields = match result.as_array() {
            Some([inner @ (Value::Map(_) | Value::Array(_))]) => pairs(inner),
            _ => pairs(result),
        };
        for (name, value) in fields {
            let unit = match name.as_str() {
                Some("by-cpu-time-us") => "µs",
                Some("by-net-bytes") => "bytes",
                Some("tracking-active") => {
                    is_tracking |= value.as_integer() == Some(1);
                    continue;
                }
                _ => continue,
            };
            keys.extend(pairs(value).into_iter().map(|(key, value)| {
                json!({"name": reply(key), "node": node.id, "value": reply(value), "unit": unit})
            }));
        }
    }
    keys.sort_by_key(|key| std::cmp::Reverse(key["value"].as_u64()));
    let document = json!({"keys": keys, "tracking": is_tracking, "missing": failed_nodes(&result)});
    Ok(json_response(&without_nulls(document)))
}

/// Returns a node's clients.
pub(super) async fn clients(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let result = ctx.client.query(&ctx.node().await?, &["CLIENT", "LIST"]).await?;
    let text = String::from_utf8_lossy(result.as_bytes().unwrap_or_default()).into_owned();
    let entries: Vec<Json> = text.lines().take(CLIENTS_MAX).map(client).collect();
    Ok(json_response(&json!({"entries": entries, "total": text.lines().count()})))
}

/// Parses a line of `CLIENT LIST`.
fn client(line: &str) -> Json {
    let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
    let value = |text: &str| text.parse::<i64>().map_or_else(|_| text.into(), Json::from);
    Json::Object(pairs.map(|(name, text)| (name.to_owned(), value(text))).collect::<Map<_, _>>())
}

/// Returns a node's settings, with secrets redacted.
pub(super) async fn settings(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let result = ctx.client.query(&ctx.node().await?, &["CONFIG", "GET", "*"]).await?;
    let entries = pairs(&result).into_iter().map(|(name, value)| {
        let is_redacted = name.as_str().is_some_and(slotward_config::is_secret)
            && value.as_bytes().is_some_and(|value| !value.is_empty());
        json!({"name": reply(name), "value": if is_redacted { "••••".into() } else { reply(value) }})
    });
    Ok(json_response(&json!({"entries": entries.collect::<Vec<_>>()})))
}

/// Returns a node's users and their rules, with password digests redacted.
pub(super) async fn users(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let result = ctx.client.query(&ctx.node().await?, &["ACL", "LIST"]).await?;
    let lines = result.as_array().unwrap_or_default().iter().filter_map(Value::as_bytes);
    let entries: Vec<String> =
        lines.map(|line| redact_digests(&String::from_utf8_lossy(line))).collect();
    Ok(json_response(&json!({"entries": entries})))
}

fn redact_digests(rules: &str) -> String {
    let words = rules.split(' ').map(|word| if word.starts_with('#') { "#…" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the cluster history, if the nodes or sentinels keep one.
pub(super) async fn history(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let since = ctx.request.query_param("since").filter(|text| text.parse::<u64>().is_ok());
    let words = ["SLOTWARD", "HISTORY", "SINCE", since.unwrap_or("0"), "COUNT", "1000"];
    let address = ctx.client.connect_any().await?;
    let events = match ctx.client.reply(&address, &words).await? {
        Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPerm => {
            return Err(ApiError::Forbidden(text));
        }
        result => result.as_bytes().and_then(|text| serde_json::from_slice::<Json>(text).ok()),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let events = events.filter(Json::is_array).unwrap_or_else(|| json!([]));
    Ok(json_response(&json!({"events": events, "atMs": now.as_millis() as u64})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_into_fields() {
        let result = client("id=3 addr=127.0.0.1:5 name= cmd=client|list user=default");
        let want = json!({"id": 3, "addr": "127.0.0.1:5", "name": "", "cmd": "client|list", "user": "default"});
        assert_eq!(result, want);
        assert_eq!(redact_digests("user a on #0123 ~* +@all"), "user a on #… ~* +@all");
    }

    #[test]
    fn legacy_slowlog_entries_have_no_client() {
        let info = crate::info::Info::default();
        let address = crate::link::Address { host: "h".to_owned(), port: 1 };
        let node = &crate::cluster::Cluster::from_master_info(&info, &address).nodes[0];
        let arguments = Value::Array(vec![Value::Bulk(b"get".to_vec()), Value::Bulk(vec![0xff])]);
        let [id, at, usec] = [1, 7, 9].map(Value::Integer);
        let result = slowlog_entry(node, &Value::Array(vec![id, at, usec, arguments]));
        let want = json!({"atMs": 7000, "usec": 9, "node": "h:1", "arguments": ["get", {"base64": "/w=="}]});
        assert_eq!(result, Some(want));
        assert_eq!(slowlog_entry(node, &Value::Null), None);
    }
}
