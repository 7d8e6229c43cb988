//! Per-node data: slow log, hot keys, clients, settings, users, and the cluster history.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;

use super::{Asked, known};
use crate::cluster::Node;
use crate::fault::{Fault, answer};
use crate::json::{bytes, reply};
use crate::live::pairs;
use crate::visitor::{Answers, Visitor};

/// Maximum numbers of slow log entries and clients returned.
const SLOW_MAX: usize = 500;
const CLIENTS_MAX: usize = 1000;

/// The slow commands of all nodes, the newest first.
pub(super) async fn slow_log(asked: &Asked<'_>) -> Result<Response, Fault> {
    let nodes = asked.visitor.cluster().await?.nodes.clone();
    // Fetch fewer entries per node in large clusters: arguments may be long.
    let each = (4 * SLOW_MAX / nodes.len().max(1)).clamp(20, SLOW_MAX).to_string();
    let ask = |visitor: Visitor, node: Node| {
        let each = each.clone();
        async move { visitor.ask(&node, &["SLOWLOG", "GET", &each]).await }
    };
    let told = asked.visitor.of_each(nodes, ask).await;
    let mut entries: Vec<Json> = Vec::new();
    for (node, log) in &told {
        let log = log.as_ref().ok().and_then(Value::as_array).unwrap_or_default();
        entries.extend(log.iter().filter_map(|entry| slow(node, entry)));
    }
    entries.sort_by_key(|entry| std::cmp::Reverse(entry["atMs"].as_i64()));
    entries.truncate(SLOW_MAX);
    Ok(answer(&known(json!({"entries": entries, "missing": missing(&told)}))))
}

fn slow(node: &Node, entry: &Value) -> Option<Json> {
    let [_, at, usec, arguments, rest @ ..] = entry.as_array()? else { return None };
    let text = |at: usize| rest.get(at).and_then(Value::as_str).filter(|text| !text.is_empty());
    let arguments = arguments.as_array()?.iter().filter_map(Value::as_bytes).map(bytes);
    Some(known(json!({
        "atMs": at.as_integer()? * 1000,
        "usec": usec.as_integer()?,
        "node": node.id,
        "arguments": arguments.collect::<Vec<_>>(),
        "client": text(0),
        "clientName": text(1),
    })))
}

/// The nodes that failed to reply, with their errors; null if all replied.
pub(super) fn missing<T>(told: &Answers<T>) -> Json {
    let silent = told.iter().filter_map(|(node, told)| Some((node, told.as_ref().err()?)));
    let silent = silent.map(|(node, fault)| json!({"node": node.id, "error": fault.text()}));
    let silent: Vec<Json> = silent.collect();
    if silent.is_empty() { Json::Null } else { silent.into() }
}

/// Returns the hot keys of the masters that track them (`HOTKEYS START`).
pub(super) async fn hot_keys(asked: &Asked<'_>) -> Result<Response, Fault> {
    let masters = asked.visitor.cluster().await?.masters().cloned().collect();
    let ask =
        |visitor: Visitor, node: Node| async move { visitor.ask(&node, &["HOTKEYS", "GET"]).await };
    let told = asked.visitor.of_each(masters, ask).await;
    let (mut keys, mut is_tracking) = (Vec::new(), false);
    for (node, told) in &told {
        let Ok(told) = told else { continue };
        // Some servers return a list with one map per node.
        let fields = match told.as_array() {
            Some([inner @ (Value::Map(_) | Value::Array(_))]) => pairs(inner),
            _ => pairs(told),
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
    let document = json!({"keys": keys, "tracking": is_tracking, "missing": missing(&told)});
    Ok(answer(&known(document)))
}

/// Returns a node's clients.
pub(super) async fn clients(asked: &Asked<'_>) -> Result<Response, Fault> {
    let told = asked.visitor.ask(&asked.node().await?, &["CLIENT", "LIST"]).await?;
    let text = String::from_utf8_lossy(told.as_bytes().unwrap_or_default()).into_owned();
    let entries: Vec<Json> = text.lines().take(CLIENTS_MAX).map(client).collect();
    Ok(answer(&json!({"entries": entries, "total": text.lines().count()})))
}

/// A line of `CLIENT LIST`.
fn client(line: &str) -> Json {
    let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
    let value = |text: &str| text.parse::<i64>().map_or_else(|_| text.into(), Json::from);
    Json::Object(pairs.map(|(name, text)| (name.to_owned(), value(text))).collect::<Map<_, _>>())
}

/// Returns a node's settings, with secrets redacted.
pub(super) async fn settings(asked: &Asked<'_>) -> Result<Response, Fault> {
    let told = asked.visitor.ask(&asked.node().await?, &["CONFIG", "GET", "*"]).await?;
    let entries = pairs(&told).into_iter().map(|(name, value)| {
        let hidden = name.as_str().is_some_and(slotward_config::is_secret)
            && value.as_bytes().is_some_and(|value| !value.is_empty());
        json!({"name": reply(name), "value": if hidden { "••••".into() } else { reply(value) }})
    });
    Ok(answer(&json!({"entries": entries.collect::<Vec<_>>()})))
}

/// Returns a node's users and their rules, with password digests redacted.
pub(super) async fn users(asked: &Asked<'_>) -> Result<Response, Fault> {
    let told = asked.visitor.ask(&asked.node().await?, &["ACL", "LIST"]).await?;
    let lines = told.as_array().unwrap_or_default().iter().filter_map(Value::as_str);
    let entries: Vec<String> = lines.map(without_digests).collect();
    Ok(answer(&json!({"entries": entries})))
}

fn without_digests(rules: &str) -> String {
    let words = rules.split(' ').map(|word| if word.starts_with('#') { "#…" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the cluster history, if the nodes or sentinels keep one.
pub(super) async fn history(asked: &Asked<'_>) -> Result<Response, Fault> {
    let since = asked.request.asked("since").filter(|text| text.parse::<u64>().is_ok());
    let words = ["SLOTWARD", "HISTORY", "SINCE", since.unwrap_or("0"), "COUNT", "1000"];
    let address = asked.visitor.greet().await?;
    let events = match asked.visitor.reply(&address, &words).await? {
        Value::Error(text) if text.starts_with("NOPERM") => return Err(Fault::Forbidden(text)),
        told => told.as_bytes().and_then(|text| serde_json::from_slice::<Json>(text).ok()),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let events = events.filter(Json::is_array).unwrap_or_else(|| json!([]));
    Ok(answer(&json!({"events": events, "atMs": now.as_millis() as u64})))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_fields() {
        let told = client("id=3 addr=127.0.0.1:5 name= cmd=client|list user=default");
        let want = json!({"id": 3, "addr": "127.0.0.1:5", "name": "", "cmd": "client|list", "user": "default"});
        assert_eq!(told, want);
        assert_eq!(without_digests("user a on #0123 ~* +@all"), "user a on #… ~* +@all");
    }

    #[test]
    fn slow_commands_of_old_servers_have_no_client() {
        let info = crate::info::Info::default();
        let address = crate::link::Address { host: "h".to_owned(), port: 1 };
        let node = &crate::cluster::Cluster::of_master(&info, &address).nodes[0];
        let arguments = Value::Array(vec![Value::Bulk(b"get".to_vec()), Value::Bulk(vec![0xff])]);
        let [id, at, usec] = [1, 7, 9].map(Value::Integer);
        let told = slow(node, &Value::Array(vec![id, at, usec, arguments]));
        let want = json!({"atMs": 7000, "usec": 9, "node": "h:1", "arguments": ["get", {"base64": "/w=="}]});
        assert_eq!(told, Some(want));
        assert_eq!(slow(node, &Value::Null), None);
    }
}
