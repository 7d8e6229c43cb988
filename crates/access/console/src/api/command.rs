//! Runs a single command, typed by the user or sent by a button.

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use slotward_config::LimitChange;
use slotward_deployment::Request;
use slotward_http::Response;
use slotward_resp::Value;
use slotward_resp::info::field;
use slotward_types::slot_of;

use super::RequestContext;
use super::nodes::permitted;
use crate::cluster::{Cluster, Mode, Node};
use crate::commands::{Classification, rejection_reason};
use crate::fault::{ApiError, json_response};
use crate::json::{bytes, reply, to_bytes};
use crate::routing::Route;
use crate::user_client::{UserClient, node_error};

/// TTL of the cached key count.
const KEY_COUNT_TTL: Duration = Duration::from_secs(2);

/// A command and its classification.
pub(super) struct Command {
    pub(super) arguments: Vec<Vec<u8>>,
    pub(super) classification: Classification,
}

impl Command {
    pub(super) async fn parse(client: &UserClient, arguments: &Json) -> Result<Command, ApiError> {
        let words = arguments.as_array().into_iter().flatten();
        let arguments: Option<Vec<Vec<u8>>> = words.map(to_bytes).collect();
        let arguments = arguments.filter(|arguments| !arguments.is_empty()).ok_or_else(|| {
            ApiError::BadRequest(
                "'arguments' has to be a list of strings, or bytes as base64".to_owned(),
            )
        })?;
        let classification = client.commands().await?.classify(&arguments);
        if let Some(why) = rejection_reason(&classification.name) {
            let name = classification.name.to_uppercase().replace('|', " ");
            return Err(ApiError::BadRequest(format!("the console does not send {name}: {why}")));
        }
        Ok(Command { arguments, classification })
    }

    /// Returns the command's keys, using `COMMAND GETKEYS` if necessary.
    async fn keys(&self, client: &UserClient) -> Result<Vec<Vec<u8>>, ApiError> {
        if !self.classification.info.has_movable_keys {
            return Ok(self
                .classification
                .info
                .keys(&self.arguments)
                .into_iter()
                .cloned()
                .collect());
        }
        let words = [&b"COMMAND"[..], b"GETKEYS"];
        let words = words.into_iter().chain(self.arguments.iter().map(Vec::as_slice));
        let address = client.connect_any().await?;
        let reply = client.reply(&address, &words.collect::<Vec<_>>()).await?;
        // An error means that the command has no keys or is invalid. Executing it will report the
        // latter.
        let keys = reply.as_array().unwrap_or_default();
        Ok(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect())
    }
}

/// Runs a command and returns its reply.
pub(super) async fn run(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let command = Command::parse(&ctx.client, &ctx.body["arguments"]).await?;
    if command.classification.may_write && client.session.is_read_only() {
        let name = command.classification.name.to_uppercase().replace('|', " ");
        let mut why = format!("{name} may modify state, and this session is read-only");
        if client.commands().await?.is_empty() {
            why += ". To recognize reads, the console needs the permission +command";
        }
        return Err(ApiError::ReadOnly(why));
    }
    let is_dangerous = command.classification.may_write && command.classification.info.is_dangerous;
    if is_dangerous && ctx.body["confirm"] != true {
        return Err(ApiError::Unconfirmed(describe_effect(client, &command).await?.1));
    }
    let cluster = client.cluster().await?;
    let node_id = ctx.body["node"].as_str();
    let node = match node_id {
        Some(id) => {
            cluster.node(id).ok_or_else(|| ApiError::NotFound(format!("there is no node {id}")))?
        }
        None => route(&cluster, command.keys(client).await?.first())?,
    };
    check_memory_limit(client, &command, &cluster, node).await?;
    let started = Instant::now();
    let (node, result) = if node_id.is_some() {
        (node.clone(), send_to(client, &command, node).await?)
    } else {
        let words: Vec<&[u8]> = command.arguments.iter().map(Vec::as_slice).collect();
        let mut route = Route::new(client, cluster.clone(), node.clone());
        route.reuses_links = command.classification.keeps_connection_clean;
        // The route starts at `node`, so the request needs no key.
        let mut replies = route.run(&[Request::new(b"", &words)]).await?;
        (route.node, replies.remove(0))
    };
    let ms = (started.elapsed().as_secs_f64() * 1e5).round() / 100.0;
    Ok(json_response(&json!({"reply": reply(&result), "node": node.id, "ms": ms})))
}

/// Refuses a `maxmemory` or a policy that a node's keys exceed, such as a size without its unit.
async fn check_memory_limit(
    client: &UserClient,
    command: &Command,
    cluster: &Cluster,
    node: &Node,
) -> Result<(), ApiError> {
    let starts_with = |words: &[&str]| {
        let mut arguments = command.arguments.iter();
        words
            .iter()
            .all(|word| arguments.next().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())))
    };
    let (pairs, nodes) = if starts_with(&["CONFIG", "SET"]) {
        (&command.arguments[2..], vec![node.clone()])
    } else if starts_with(&["SLOTWARD", "SETTINGS", "SET"]) {
        (&command.arguments[3..], cluster.nodes.clone())
    } else {
        return Ok(());
    };
    let mut change = LimitChange::default();
    for pair in pairs.as_chunks::<2>().0 {
        change.set(&String::from_utf8_lossy(&pair[0]), str::from_utf8(&pair[1]).ok());
    }
    if change.is_empty() {
        return Ok(());
    }
    let query = |user_client: UserClient, node: Node| async move {
        user_client.query(&node, &["INFO", "memory"]).await
    };
    for (node, reply) in permitted(client.fan_out(nodes, query).await)? {
        let reply = match reply {
            // Its master has the same keys.
            Err(_) if !node.is_master => continue,
            reply => reply?,
        };
        let info = reply.as_str().unwrap_or_default();
        change.check(&node.address.to_string(), |name| field(info, name)).map_err(|error| {
            ApiError::BadRequest(format!(
                "{error}. Check the unit and raise the limit, or use slotward cluster config with \
                 --allow-eviction"
            ))
        })?;
    }
    Ok(())
}

/// Returns the key's owner or, without a key, any online node, preferring masters.
fn route<'c>(cluster: &'c Cluster, key: Option<&Vec<u8>>) -> Result<&'c Node, ApiError> {
    if let Some(key) = key {
        return cluster.owner(key);
    }
    let mut nodes = cluster.masters().chain(&cluster.nodes);
    let node = nodes.find(|node| node.is_online);
    node.ok_or_else(|| ApiError::Node("no node is online".to_owned()))
}

/// Sends the command to a node that the user has chosen. A redirect is a reply like any other.
async fn send_to(client: &UserClient, command: &Command, node: &Node) -> Result<Value, ApiError> {
    let broken = |error| node_error(&node.address, error);
    let mut link = client.link(&node.address).await?;
    if !node.is_master {
        // Otherwise a cluster replica redirects reads to its master.
        link.request(&["READONLY"]).await.map_err(broken)?;
    }
    let result = link.request(&command.arguments).await.map_err(broken)?;
    if command.classification.keeps_connection_clean {
        client.return_link(&node.address, link);
    }
    Ok(result)
}

/// Describes what a command would do, without running it.
pub(super) async fn explain(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let command = Command::parse(&ctx.client, &ctx.body["arguments"]).await?;
    if !command.classification.is_known {
        if ctx.client.commands().await?.is_empty() {
            return Err(ApiError::Forbidden("changes need the permission +command".to_owned()));
        }
        let name = command.classification.name.to_uppercase().replace('|', " ");
        return Err(ApiError::BadRequest(format!("the servers know no command {name}")));
    }
    Ok(json_response(&explanation(&ctx.client, &command).await?))
}

async fn explanation(client: &UserClient, command: &Command) -> Result<Json, ApiError> {
    let (keys, description) = describe_effect(client, command).await?;
    Ok(json!({
        "writes": command.classification.may_write,
        "dangerous": command.classification.info.is_dangerous,
        "keys": keys.iter().map(|key| bytes(key)).collect::<Vec<_>>(),
        "what": description,
    }))
}

/// Returns a command's keys and a description of its effect.
async fn describe_effect(
    client: &UserClient,
    command: &Command,
) -> Result<(Vec<Vec<u8>>, String), ApiError> {
    let keys = command.keys(client).await?;
    let classification = &command.classification;
    let name = classification.name.to_uppercase().replace('|', " ");
    let is_cluster = client.cluster().await?.mode == Mode::Cluster;
    if is_cluster && keys.iter().any(|key| slot_of(key) != slot_of(&keys[0])) {
        return Ok((keys, format!("{name} names keys of several slots: a cluster refuses that.")));
    }
    let existing = existing(client, &keys).await?;
    let description = match (classification.may_write, keys.len()) {
        (false, 0) => format!("{name} only reads."),
        (false, 1) => format!("{name} only reads, one key."),
        (false, count) => format!("{name} only reads, {count} keys."),
        (true, 0) if ["flushall", "flushdb"].contains(&classification.name.as_str()) => {
            let count = total_keys(client).await?;
            format!(
                "{name} removes all keys of the node that it is sent to; all masters have {count}."
            )
        }
        (true, 0) => format!("{name} may change the server that it is sent to."),
        (true, 1) if existing == 1 => format!("{name} changes one key, which exists."),
        (true, 1) => format!("{name} changes one key, which does not exist."),
        (true, count) => format!("{name} changes up to {count} keys, of which {existing} exist."),
    };
    Ok((keys, description))
}

/// Counts the keys that exist.
async fn existing(client: &UserClient, keys: &[Vec<u8>]) -> Result<u64, ApiError> {
    let mut count = 0;
    // The keys share one slot; otherwise the command fails anyway.
    if let Some(first) = keys.first() {
        let commands = keys.iter().map(|key| vec![&b"EXISTS"[..], key]).collect::<Vec<_>>();
        let replies = client.pipeline_to_owner(first, &commands).await?;
        count = replies.iter().filter(|reply| reply.as_integer() == Some(1)).count() as u64;
    }
    Ok(count)
}

/// Returns the total key count of all reachable masters, briefly cached.
pub(super) async fn total_keys(client: &UserClient) -> Result<u64, ApiError> {
    let mut cached = client.session.key_count.lock().await;
    if let Some((.., size)) =
        cached.filter(|(at, db, _)| at.elapsed() < KEY_COUNT_TTL && *db == client.db)
    {
        return Ok(size);
    }
    let masters = client.cluster().await?.masters().cloned().collect();
    let result = client
        .fan_out(masters, |client, node| async move { client.query(&node, &["DBSIZE"]).await })
        .await;
    let sizes = result.iter().filter_map(|(_, size)| size.as_ref().ok()?.as_integer());
    let size = sizes.sum::<i64>().unsigned_abs();
    *cached = Some((Instant::now(), client.db, size));
    Ok(size)
}
