//! Runs a single command, typed by the user or sent by a button.

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;
use slotward_types::slot_of;

use super::Asked;
use crate::cluster::{Cluster, Mode, Node};
use crate::commands::{Verdict, refusal};
use crate::fault::{Fault, answer};
use crate::json::{bytes, reply, to_bytes};
use crate::link::Address;
use crate::visitor::Visitor;

/// Maximum number of redirects per command.
const REDIRECTIONS_MAX: usize = 5;

/// TTL of the cached key count.
const SIZE_AGE_MAX: Duration = Duration::from_secs(2);

/// A command and its classification.
struct Command {
    arguments: Vec<Vec<u8>>,
    verdict: Verdict,
}

impl Command {
    async fn read(asked: &Asked<'_>) -> Result<Command, Fault> {
        let words = asked.body["arguments"].as_array().into_iter().flatten();
        let arguments: Option<Vec<Vec<u8>>> = words.map(to_bytes).collect();
        let arguments = arguments.filter(|arguments| !arguments.is_empty()).ok_or_else(|| {
            Fault::Bad("'arguments' has to be a list of strings, or bytes as base64".to_owned())
        })?;
        let verdict = asked.visitor.commands().await?.judge(&arguments);
        if let Some(why) = refusal(&verdict.name) {
            let name = verdict.name.to_uppercase().replace('|', " ");
            return Err(Fault::Bad(format!("the console does not send {name}: {why}")));
        }
        Ok(Command { arguments, verdict })
    }

    /// Returns its keys, using `COMMAND GETKEYS` if necessary.
    async fn keys(&self, visitor: &Visitor) -> Result<Vec<Vec<u8>>, Fault> {
        if !self.verdict.row.has_movable_keys {
            return Ok(self.verdict.row.keys(&self.arguments).into_iter().cloned().collect());
        }
        let words = [&b"COMMAND"[..], b"GETKEYS"];
        let words = words.into_iter().chain(self.arguments.iter().map(Vec::as_slice));
        let address = visitor.greet().await?;
        let reply = visitor.reply(&address, &words.collect::<Vec<_>>()).await?;
        // An error means no keys or an invalid command, which running it reports again.
        let keys = reply.as_array().unwrap_or_default();
        Ok(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect())
    }
}

/// Runs a command and returns its reply.
pub(super) async fn run(asked: &Asked<'_>) -> Result<Response, Fault> {
    let (visitor, command) = (&asked.visitor, Command::read(asked).await?);
    if command.verdict.changes && visitor.session.is_read_only() {
        let name = command.verdict.name.to_uppercase().replace('|', " ");
        let why = format!("{name} may modify state, and this session is read-only");
        return Err(Fault::ReadOnly(why));
    }
    let is_dangerous = command.verdict.changes && command.verdict.row.is_dangerous;
    if is_dangerous && asked.body["confirm"] != true {
        return Err(Fault::Unconfirmed(sentence(visitor, &command).await?.1));
    }
    let cluster = visitor.cluster().await?;
    let named = asked.body["node"].as_str();
    let node = match named {
        Some(id) => {
            cluster.node(id).ok_or_else(|| Fault::Absent(format!("there is no node {id}")))?
        }
        None => somewhere(&cluster, command.keys(visitor).await?.first())?,
    };
    let begun = Instant::now();
    let (node, told) = send(visitor, &command, node.clone(), named.is_some()).await?;
    let ms = (begun.elapsed().as_secs_f64() * 1e5).round() / 100.0;
    Ok(answer(&json!({"reply": reply(&told), "node": node.id, "ms": ms})))
}

/// Returns the key's owner or, without a key, any online node, preferring masters.
fn somewhere<'c>(cluster: &'c Cluster, key: Option<&Vec<u8>>) -> Result<&'c Node, Fault> {
    if let Some(key) = key {
        return cluster.owner(key);
    }
    let mut nodes = cluster.masters().chain(&cluster.nodes);
    let node = nodes.find(|node| node.is_online);
    node.ok_or_else(|| Fault::Node("no node is online".to_owned()))
}

/// Sends the command, following redirects unless the node was chosen explicitly.
async fn send(
    visitor: &Visitor,
    command: &Command,
    mut node: Node,
    is_meant: bool,
) -> Result<(Node, Value), Fault> {
    let mut asking = false;
    for _ in 0..REDIRECTIONS_MAX {
        let silent =
            |error| Fault::Node(format!("{}: {}", node.address, Fault::from(error).text()));
        let mut link = visitor.link(&node.address).await?;
        if asking {
            link.ask(&["ASKING"]).await.map_err(silent)?;
        } else if is_meant && !node.is_master {
            // Otherwise a cluster replica redirects reads to its master.
            link.ask(&["READONLY"]).await.map_err(silent)?;
        }
        let told = link.ask(&command.arguments).await.map_err(silent)?;
        if command.verdict.leaves_no_trace {
            visitor.session.keep_link(&node.address, link);
        }
        let Some((word, address)) = redirection(&told).filter(|_| !is_meant) else {
            return Ok((node, told));
        };
        asking = word == "ASK";
        if !asking {
            // The cached topology is stale.
            visitor.cluster_now().await?;
        } else {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let cluster = visitor.cluster().await?;
        let Some(next) = cluster.node_at(&address) else { return Ok((node, told)) };
        node = next.clone();
    }
    Err(Fault::Node("the key's slot is being moved: try again".to_owned()))
}

/// Parses `MOVED 5 HOST:PORT` or `ASK 5 HOST:PORT`.
fn redirection(reply: &Value) -> Option<(&str, Address)> {
    let Value::Error(text) = reply else { return None };
    let mut words = text.split(' ');
    let word = words.next().filter(|word| ["MOVED", "ASK"].contains(word))?;
    Some((word, Address::parse(words.nth(1)?)?))
}

/// Describes what a command would do, without running it.
pub(super) async fn explain(asked: &Asked<'_>) -> Result<Response, Fault> {
    let command = Command::read(asked).await?;
    if !command.verdict.is_known {
        let name = command.verdict.name.to_uppercase().replace('|', " ");
        return Err(Fault::Bad(format!("the servers know no command {name}")));
    }
    Ok(answer(&explanation(&asked.visitor, &command).await?))
}

async fn explanation(visitor: &Visitor, command: &Command) -> Result<Json, Fault> {
    let (keys, what) = sentence(visitor, command).await?;
    Ok(json!({
        "writes": command.verdict.changes,
        "dangerous": command.verdict.row.is_dangerous,
        "keys": keys.iter().map(|key| bytes(key)).collect::<Vec<_>>(),
        "what": what,
    }))
}

/// Returns a command's keys and a description of its effect.
async fn sentence(visitor: &Visitor, command: &Command) -> Result<(Vec<Vec<u8>>, String), Fault> {
    let (keys, verdict) = (command.keys(visitor).await?, &command.verdict);
    let name = verdict.name.to_uppercase().replace('|', " ");
    let is_cluster = visitor.cluster().await?.mode == Mode::Cluster;
    if is_cluster && keys.iter().any(|key| slot_of(key) != slot_of(&keys[0])) {
        return Ok((keys, format!("{name} names keys of several slots: a cluster refuses that.")));
    }
    let existing = existing(visitor, &keys).await?;
    let what = match (verdict.changes, keys.len()) {
        (false, 0) => format!("{name} only reads."),
        (false, 1) => format!("{name} only reads, one key."),
        (false, count) => format!("{name} only reads, {count} keys."),
        (true, 0) if ["flushall", "flushdb"].contains(&verdict.name.as_str()) => {
            let count = whole_size(visitor).await?;
            format!(
                "{name} removes all keys of the node that it is sent to; all masters have {count}."
            )
        }
        (true, 0) => format!("{name} may change the server that it is sent to."),
        (true, 1) if existing == 1 => format!("{name} changes one key, which exists."),
        (true, 1) => format!("{name} changes one key, which does not exist."),
        (true, count) => format!("{name} changes up to {count} keys, of which {existing} exist."),
    };
    Ok((keys, what))
}

/// Counts the keys that exist.
async fn existing(visitor: &Visitor, keys: &[Vec<u8>]) -> Result<u64, Fault> {
    let mut count = 0;
    // They are in one slot, or the command fails.
    if let Some(first) = keys.first() {
        let asked = keys.iter().map(|key| vec![&b"EXISTS"[..], key]).collect::<Vec<_>>();
        let replies = visitor.pipeline_at(first, &asked).await?;
        count = replies.iter().filter(|reply| reply.as_integer() == Some(1)).count() as u64;
    }
    Ok(count)
}

/// Returns the total key count of all reachable masters, briefly cached.
pub(super) async fn whole_size(visitor: &Visitor) -> Result<u64, Fault> {
    let mut known = visitor.session.size.lock().await;
    if let Some((_, size)) = known.filter(|(at, _)| at.elapsed() < SIZE_AGE_MAX) {
        return Ok(size);
    }
    let masters = visitor.cluster().await?.masters().cloned().collect();
    let told = visitor
        .of_each(masters, |visitor, node| async move { visitor.ask(&node, &["DBSIZE"]).await })
        .await;
    let sizes = told.iter().filter_map(|(_, size)| size.as_ref().ok()?.as_integer());
    let size = sizes.sum::<i64>().unsigned_abs();
    *known = Some((Instant::now(), size));
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirections_are_read() {
        let told = |text: &str| Value::Error(text.to_owned());
        let address = Address::parse("h:7").expect("an address");
        assert_eq!(redirection(&told("MOVED 5 h:7")), Some(("MOVED", address.clone())));
        assert_eq!(redirection(&told("ASK 5 h:7")), Some(("ASK", address)));
        for other in
            [told("ERR MOVED 5 h:7"), told("MOVED"), Value::Simple("MOVED 5 h:7".to_owned())]
        {
            assert_eq!(redirection(&other), None);
        }
    }
}
