//! Reads values and converts the replies to records.

use std::collections::BTreeSet;

use slotward_deployment::Request;
use slotward_deployment::discovery::lookup;
use slotward_rdb::{PlainField, PlainValue};
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_types::UnixMillis;

use crate::Error;
use crate::record::{Content, Record, Rule};
use crate::router::{Router, checked, key_command};

/// Maximum number of fields in one `HPEXPIRETIME`.
const FIELDS_PER_COMMAND: usize = 1000;

/// The command that reads a whole value atomically.
pub(crate) fn request(type_name: &str, key: &[u8]) -> Request {
    let (command, arguments): (&str, &[&[u8]]) = match type_name {
        "string" => ("GET", &[]),
        "list" => ("LRANGE", &[b"0", b"-1"]),
        "set" => ("SMEMBERS", &[]),
        "zset" => ("ZRANGE", &[b"0", b"-1", b"WITHSCORES"]),
        "hash" => ("HGETALL", &[]),
        "ReJSON-RL" => ("JSON.GET", &[]),
        _ => ("DUMP", &[]),
    };
    key_command(command, key, arguments)
}

/// Converts the reply to [`request`]. Returns `None` if the key no longer exists.
pub(crate) fn content(type_name: String, reply: Value) -> Result<Option<Content>, Error> {
    let content = match checked(reply)? {
        Value::Null => return Ok(None),
        Value::Array(items) if items.is_empty() => return Ok(None),
        Value::Array(items) => collection(&type_name, items).map(Content::Plain),
        Value::Bulk(bytes) if type_name == "string" => Some(Content::String(bytes)),
        Value::Bulk(bytes) if type_name == "ReJSON-RL" => {
            Some(Content::Plain(PlainValue::Json(bytes)))
        }
        Value::Bulk(payload) => Some(Content::Dump { type_name, payload }),
        _ => None,
    };
    content.map(Some).ok_or_else(|| Error::Reply("unexpected reply to a read".to_owned()))
}

fn collection(type_name: &str, items: Vec<Value>) -> Option<PlainValue> {
    let bulk = |item| if let Value::Bulk(bytes) = item { Some(bytes) } else { None };
    let items: Vec<Vec<u8>> = items.into_iter().map(bulk).collect::<Option<_>>()?;
    let pairs = |items: Vec<Vec<u8>>| {
        let mut items = items.into_iter();
        std::iter::from_fn(move || items.next().zip(items.next()))
    };
    let scored =
        |(name, score): (_, Vec<u8>)| Some((name, str::from_utf8(&score).ok()?.parse().ok()?));
    Some(match type_name {
        "list" => PlainValue::List(items),
        "set" => PlainValue::Set(items),
        "zset" => PlainValue::SortedSet(pairs(items).map(scored).collect::<Option<_>>()?),
        _ => PlainValue::Hash(pairs(items).map(|(name, value)| (name, value, None)).collect()),
    })
}

/// Adds the expiry times of hash fields. A hash that has lost a field since it was read is read again.
pub(crate) async fn add_field_expiries(
    router: &mut Router,
    records: &mut Vec<Record>,
) -> Result<(), Error> {
    /// What `HPEXPIRETIME` returns for a missing field.
    const MISSING: UnixMillis = UnixMillis(-2);
    let mut requests = Vec::new();
    let mut chunks = Vec::<&mut [PlainField]>::new();
    for Record { key, content, .. } in records.iter_mut() {
        let Content::Plain(PlainValue::Hash(fields)) = content else { continue };
        for chunk in fields.chunks_mut(FIELDS_PER_COMMAND) {
            let count = chunk.len().to_string();
            let mut arguments = vec![b"FIELDS", count.as_bytes()];
            arguments.extend(chunk.iter().map(|field| &field.0[..]));
            requests.push(key_command("HPEXPIRETIME", key, &arguments));
            chunks.push(chunk);
        }
    }
    for (chunk, reply) in chunks.into_iter().zip(router.read(&requests).await?) {
        if lacks_ttls(&reply) {
            continue;
        }
        let reply = checked(reply)?;
        for (field, at) in chunk.iter_mut().zip(reply.as_array().unwrap_or_default()) {
            field.2 = at.as_integer().filter(|at| *at != -1).map(UnixMillis);
        }
    }
    let changed = records.iter().enumerate().filter_map(|(index, record)| {
        let Content::Plain(PlainValue::Hash(fields)) = &record.content else { return None };
        fields.iter().any(|field| field.2 == Some(MISSING)).then_some((index, "hash"))
    });
    let changed = changed.collect();
    reread_with_dump(router, records, changed).await
}

/// Replaces sets and sorted sets by their dumps if a member has a TTL, or may have just expired.
pub(crate) async fn dump_sets_with_ttls(
    router: &mut Router,
    records: &mut Vec<Record>,
) -> Result<(), Error> {
    let mut requests = Vec::new();
    let mut owners = Vec::new();
    for (index, Record { key, content, .. }) in records.iter().enumerate() {
        let (type_name, command, members): (_, _, Vec<&[u8]>) = match content {
            Content::Plain(PlainValue::Set(members)) => {
                ("set", "SPTTL", members.iter().map(Vec::as_slice).collect())
            }
            Content::Plain(PlainValue::SortedSet(pairs)) => {
                ("zset", "ZPTTL", pairs.iter().map(|pair| &pair.0[..]).collect())
            }
            _ => continue,
        };
        for chunk in members.chunks(FIELDS_PER_COMMAND) {
            requests.push(key_command(
                command,
                key,
                &[&[b"MEMBERS", chunk.len().to_string().as_bytes()], chunk].concat(),
            ));
            owners.push((index, type_name));
        }
    }
    let mut expiring = BTreeSet::new();
    for (owner, reply) in owners.into_iter().zip(router.read(&requests).await?) {
        if !lacks_ttls(&reply)
            && checked(reply)?
                .as_array()
                .unwrap_or_default()
                .iter()
                .any(|ttl| ttl.as_integer() != Some(-1))
        {
            expiring.insert(owner);
        }
    }
    reread_with_dump(router, records, expiring).await
}

/// Replaces the records at these indexes, given with their types. Only `DUMP` returns the members
/// and their TTLs atomically.
async fn reread_with_dump(
    router: &mut Router,
    records: &mut Vec<Record>,
    selected: BTreeSet<(usize, &str)>,
) -> Result<(), Error> {
    let requests: Vec<_> =
        selected.iter().map(|(index, _)| key_command("DUMP", &records[*index].key, &[])).collect();
    for ((index, type_name), reply) in selected.into_iter().zip(router.read(&requests).await?).rev()
    {
        let hash = reply.as_bytes().filter(|_| type_name == "hash");
        if let Some(fields) = hash.and_then(PlainValue::from_hash_dump) {
            records[index].content = Content::Plain(fields);
        } else if let Some(dump) = content(type_name.to_owned(), reply)? {
            records[index].content = dump;
        } else {
            records.remove(index);
        }
    }
    Ok(())
}

/// Whether the server has no such TTLs, or the key has been replaced since it was read.
fn lacks_ttls(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if KnownError::Unsupported.matches(text) || ErrorCode::of(text) == ErrorCode::WrongType)
}

/// Returns the compaction rules of the time series among `records`, with their source keys.
pub(crate) async fn rules(
    router: &mut Router,
    records: &[Record],
) -> Result<Vec<(Vec<u8>, Rule)>, Error> {
    let mut keys = Vec::new();
    for Record { key, content, .. } in records {
        if matches!(content, Content::Dump { type_name, .. } if type_name == "TSDB-TYPE") {
            keys.push(key);
        }
    }
    let requests: Vec<_> = keys.iter().map(|key| key_command("TS.INFO", key, &[])).collect();
    let mut rules = Vec::new();
    for (key, reply) in keys.into_iter().zip(router.read(&requests).await?) {
        let info = match reply {
            Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPerm => {
                return Err(Error::Reply(text));
            }
            reply => reply,
        };
        let listed = lookup(&info, "rules").and_then(Value::as_array).unwrap_or_default();
        rules.extend(listed.iter().filter_map(rule).map(|rule| (key.clone(), rule)));
    }
    Ok(rules)
}

fn rule(reply: &Value) -> Option<Rule> {
    let [destination, bucket, aggregation, rest @ ..] = reply.as_array()? else { return None };
    Some(Rule {
        destination: destination.as_bytes()?.to_vec(),
        aggregation: aggregation.as_str()?.to_owned(),
        bucket_ms: bucket.as_integer()?,
        align_ms: rest.first().and_then(Value::as_integer).unwrap_or(0),
    })
}
