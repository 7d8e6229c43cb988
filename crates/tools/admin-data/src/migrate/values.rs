//! Reads, writes and compares whole values, independently of each server's encodings.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use serde_json::Value as Json;
use slotward_admin_client::client::Client;
use slotward_commands::{Digest, DigestScope, digest_value, hyperloglog_registers};
use slotward_deployment::Request;
use slotward_keyspace::{EncodingLimits, Str, Value, ValueRef};
use slotward_rdb::{ACCEPTS_PIECES_FIELD, Dialect, PIECE_BYTES, ReadLimits, dump_for, split};
use slotward_replication::Resume;
use slotward_resp::ErrorCode;
use slotward_resp::Value as Reply;
use slotward_resp::info::field;
use slotward_sketch::Sketch;
use slotward_timeseries::{Aggregator, Rule, Series};
use slotward_types::{ReplOffset, UnixMillis};

use super::discovery::Product;
use super::method::Method;
use super::side::Side;

/// Memory usage from which a key's commands are replayed, rather than its value copied each time.
const LARGE_BYTES: usize = 32 << 10;
/// The error of parsing a JSON number twice without exact rounding.
const ROUNDING_ULPS_MAX: u64 = 8;
/// Stands for the size of every key if the server does not report it.
const ASSUMED_BYTES: usize = 16 << 10;
/// Memory usage of the values in one pipeline.
const CHUNK_BYTES: usize = 4 << 20;

/// A key's name, and its memory usage at the source.
#[derive(Clone)]
pub(super) struct SizedKey {
    pub(super) name: Vec<u8>,
    pub(super) bytes: usize,
}

impl SizedKey {
    pub(super) fn is_large(&self) -> bool {
        self.bytes >= LARGE_BYTES
    }
}

/// A key's contents.
pub(super) struct Stored {
    pub(super) value: Value,
    pub(super) expires_at: Option<i64>,
    /// For a large key, the point in the stream that the value reflects.
    pub(super) position: Option<Resume>,
}

impl Stored {
    /// The digest of what is still alive at this time.
    pub(super) fn digest_at(&self, time_ms: i64) -> Option<Digest> {
        let value = self.value.as_ref();
        let time = UnixMillis(time_ms);
        if self.expires_at.is_some_and(|at| at < time_ms)
            || value.as_expiring().is_some_and(|members| members.is_fully_expired(time))
        {
            return None;
        }
        Some(digest_value(
            value.without_expired(time).as_ref().map_or(value, Value::as_ref),
            None,
            DigestScope::Exact,
        ))
    }

    /// Whether both are HyperLogLogs with the same contents. `PFCOUNT` stores its result in the string,
    /// also for a user who may only read.
    pub(super) fn is_same_hyperloglog(&self, other: &Stored) -> bool {
        let registers = |stored: &Stored| match stored.value.as_ref() {
            ValueRef::String(Str::Bytes(bytes)) => hyperloglog_registers(bytes),
            _ => None,
        };
        registers(self).is_some_and(|own| Some(own) == registers(other))
    }

    /// Whether the values differ only as Redis's modules change them on loading: they merge a
    /// t-digest, reorder a top-k list, and may round the last digit of a JSON number.
    pub(super) fn is_equivalent(&self, other: &Stored) -> bool {
        match [self, other].map(|stored| stored.value.as_ref()) {
            [ValueRef::Sketch(Sketch::TDigest(a)), ValueRef::Sketch(Sketch::TDigest(b))] => {
                (a.compression(), a.weight(), a.range()) == (b.compression(), b.weight(), b.range())
            }
            [ValueRef::Sketch(Sketch::TopK(a)), ValueRef::Sketch(Sketch::TopK(b))] => {
                (a.k(), BTreeSet::from_iter(a.list())) == (b.k(), BTreeSet::from_iter(b.list()))
            }
            [ValueRef::Json(a), ValueRef::Json(b)] => {
                matches!([a, b].map(|document| serde_json::from_slice(&document.to_text())), [Ok(a), Ok(b)] if is_nearly_equal(&a, &b))
            }
            _ => false,
        }
    }

    /// The compaction rules of a time series.
    pub(super) fn rules(&self) -> &[Rule] {
        if let Value::Series(series) = &self.value { series.rules() } else { &[] }
    }

    /// The series that is compacted into this one.
    pub(super) fn compaction_source(&self) -> Option<&[u8]> {
        if let Value::Series(series) = &self.value { series.source() } else { None }
    }
}

pub(super) fn describe(db: u16, name: &[u8]) -> String {
    const NAME_BYTES_MAX: usize = 200;
    let place = if db == 0 { String::new() } else { format!(" in database {db}") };
    format!("the key \"{}\"{place}", name[..name.len().min(NAME_BYTES_MAX)].escape_ascii())
}

fn is_nearly_equal(one: &Json, other: &Json) -> bool {
    match (one, other) {
        (Json::Array(a), Json::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_nearly_equal(a, b))
        }
        (Json::Object(a), Json::Object(b)) => {
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_nearly_equal(a, b))
        }
        _ if one.is_f64() && other.is_f64() => one
            .as_f64()
            .zip(other.as_f64())
            .is_some_and(|(a, b)| a.to_bits().abs_diff(b.to_bits()) <= ROUNDING_ULPS_MAX),
        _ => one == other,
    }
}

fn checked(reply: Reply) -> anyhow::Result<Reply> {
    if let Reply::Error(text) = reply { Err(anyhow!(text)) } else { Ok(reply) }
}

fn total_bytes(keys: &[SizedKey]) -> usize {
    keys.iter().map(|key| key.bytes).sum()
}

impl Side {
    /// Measures keys, and splits them into groups of bounded size. A missing key has size 0.
    pub(super) fn chunks(
        &mut self,
        db: u16,
        names: Vec<Vec<u8>>,
    ) -> anyhow::Result<Vec<Vec<SizedKey>>> {
        let mut replies = Vec::new();
        if !self.hides_sizes {
            let requests: Vec<_> =
                names.iter().map(|name| Request::new(name, &[b"MEMORY", b"USAGE", name])).collect();
            replies = self.run(db, &requests, 0)?;
            self.hides_sizes = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        }
        if self.hides_sizes {
            let requests: Vec<_> =
                names.iter().map(|name| Request::new(name, &[b"EXISTS", name])).collect();
            replies = self.run(db, &requests, 0)?;
        }
        let mut chunks = Vec::<Vec<_>>::new();
        let mut used = 0;
        for (name, reply) in names.into_iter().zip(replies) {
            let reply = checked(reply)
                .with_context(|| format!("cannot measure {}", describe(db, &name)))?;
            let bytes = match reply.as_integer() {
                None => 0,
                Some(count) if self.hides_sizes => usize::from(count > 0) * ASSUMED_BYTES,
                Some(bytes) => bytes.max(1) as usize,
            };
            let key = SizedKey { name, bytes };
            used += key.bytes;
            match chunks.last_mut() {
                Some(chunk) if used <= CHUNK_BYTES => chunk.push(key),
                _ => {
                    used = key.bytes;
                    chunks.push(vec![key]);
                }
            }
        }
        Ok(chunks)
    }

    /// Whether expiry times can be read exactly.
    pub(super) fn has_expiry_times(&self) -> bool {
        self.is_at_least([7, 0])
    }

    pub(super) fn read(
        &mut self,
        db: u16,
        keys: &[SizedKey],
    ) -> anyhow::Result<Vec<Option<Stored>>> {
        let (ttl_command, base_ms) =
            if self.has_expiry_times() { ("PEXPIRETIME", 0) } else { ("PTTL", self.now_ms()) };
        let mut requests = Vec::new();
        for key @ SizedKey { name, .. } in keys {
            let reads = ["DUMP", ttl_command]
                .map(|command| Request::new(name, &[command.as_bytes(), name]));
            if key.is_large() && self.method == Method::Psync {
                requests.push(Request::transaction(
                    name,
                    reads.into_iter().chain([Request::new(name, &[b"INFO", b"replication"])]),
                ));
            } else {
                // A write between the two makes the key be copied again.
                requests.extend(reads);
            }
        }
        let mut replies = self.run(db, &requests, total_bytes(keys))?.into_iter();
        let mut values = Vec::new();
        for key in keys {
            let own = match replies.next().expect("one reply per request") {
                Reply::Array(results) => results,
                first => [first].into_iter().chain(replies.next()).collect(),
            };
            values.push(
                parse(own, base_ms)
                    .with_context(|| format!("cannot read {}", describe(db, &key.name)))?,
            );
        }
        self.read_rules(db, keys, &mut values)?;
        Ok(values)
    }

    /// Adds the compaction rules, which `DUMP` omits.
    fn read_rules(
        &mut self,
        db: u16,
        keys: &[SizedKey],
        values: &mut [Option<Stored>],
    ) -> anyhow::Result<()> {
        let mut requests = Vec::new();
        let mut all_series = Vec::new();
        for (key, stored) in keys.iter().zip(values) {
            if let Some(Stored { value: Value::Series(series), .. }) = stored {
                requests.push(Request::new(&key.name, &[b"TS.INFO", &key.name]));
                all_series.push(series);
            }
        }
        for (series, reply) in all_series.into_iter().zip(self.run(db, &requests, 0)?) {
            match reply {
                Reply::Array(info) => {
                    attach_rules(series, &info).context("unsupported compaction rule")?
                }
                Reply::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPerm => bail!(text),
                // The key has changed again.
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn write(
        &mut self,
        db: u16,
        keys: &[SizedKey],
        values: &[Option<Stored>],
    ) -> anyhow::Result<()> {
        let dialect =
            if self.product() == Product::Valkey { Dialect::Valkey } else { Dialect::Redis };
        let request = |(SizedKey { name, .. }, stored): (&SizedKey, &Option<Stored>)| match stored {
            None => Request::new(name, &[b"UNLINK", name]),
            Some(stored) => {
                let expiry = stored.expires_at.map_or(0, |at| at.max(1)).to_string();
                let payload = dump_for(dialect, &stored.value.as_ref());
                Request::new(
                    name,
                    &[b"RESTORE", name, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"],
                )
            }
        };
        let refused = |key: &SizedKey, stored: &Option<Stored>| {
            let type_name =
                stored.as_ref().map_or("none", |stored| stored.value.as_ref().type_name());
            format!("the target cannot take {} of type {type_name}", describe(db, &key.name))
        };
        let mut requests = Vec::new();
        let mut whole = Vec::new();
        for (key, stored) in keys.iter().zip(values) {
            let request = request((key, stored));
            let Err(too_large) = self.check_size(request.size()) else {
                requests.push(request);
                whole.push((key, stored));
                continue;
            };
            drop(request);
            match stored {
                Some(value) if self.accepts_pieces()? => {
                    self.write_pieces(db, &key.name, value)
                        .with_context(|| refused(key, stored))?;
                }
                _ => return Err(too_large.context(describe(db, &key.name))),
            }
        }
        for ((key, stored), reply) in
            whole.into_iter().zip(self.run(db, &requests, total_bytes(keys))?)
        {
            checked(reply).with_context(|| refused(key, stored))?;
        }
        Ok(())
    }

    fn accepts_pieces(&mut self) -> anyhow::Result<bool> {
        for address in self.addresses() {
            let info = self.with_client(&address, |it| Ok(it.text(&["INFO", "replication"])?))?;
            if field(&info, ACCEPTS_PIECES_FIELD) != Some("1") {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a value that is too large for one request. Each piece waits for its reply, so that a
    /// redirect cannot reorder them.
    fn write_pieces(&mut self, db: u16, name: &[u8], stored: &Stored) -> anyhow::Result<()> {
        let mut send = |words: &[&[u8]]| {
            let request = Request::new(name, words);
            let bytes = request.size();
            self.check_size(bytes)?;
            self.run(db, &[request], bytes)?.into_iter().try_for_each(|it| checked(it).map(drop))
        };
        split(name, &stored.value.as_ref(), 4 * PIECE_BYTES, &mut send)?;
        stored
            .expires_at
            .map_or(Ok(()), |at| send(&[b"PEXPIREAT", name, at.to_string().as_bytes()]))
    }

    /// A server closes the connection at an oversized request, which would look like a transient fault.
    fn check_size(&mut self, bytes: usize) -> anyhow::Result<()> {
        const SMALLEST_LIMIT: usize = 1 << 20;
        for address in if bytes > SMALLEST_LIMIT { self.addresses() } else { Vec::new() } {
            for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
                if self.setting(&address, name).is_ok_and(|limit| bytes as u64 > limit) {
                    bail!("it has {bytes} bytes: raise {name} on {address}");
                }
            }
        }
        Ok(())
    }

    /// A numeric setting.
    pub(super) fn setting(&mut self, address: &str, name: &str) -> anyhow::Result<u64> {
        self.with_client(address, |client| read_setting(client, name))
    }
}

pub(super) fn read_setting(client: &mut Client, name: &str) -> anyhow::Result<u64> {
    let reply = client.call(&["CONFIG", "GET", name])?;
    reply
        .as_array()
        .and_then(|pair| pair.get(1)?.as_str()?.parse().ok())
        .with_context(|| format!("CONFIG GET does not report {name}"))
}

fn parse(replies: Vec<Reply>, base_ms: i64) -> anyhow::Result<Option<Stored>> {
    let replies = replies.into_iter().map(checked).collect::<anyhow::Result<Vec<_>>>()?;
    let [Reply::Bulk(payload), Reply::Integer(expiry @ -1..), info @ ..] = &replies[..] else {
        return Ok(None);
    };
    let position = info.first().and_then(Reply::as_str).and_then(|info| {
        Some(Resume {
            id: field(info, "master_replid")?.parse().ok()?,
            next: ReplOffset(field(info, "master_repl_offset")?.parse().ok()?),
        })
    });
    let value = slotward_rdb::restore(payload, &EncodingLimits::default(), ReadLimits::NONE)
        .map_err(|error| anyhow!(error.to_string().replace("the key \"\"", "it")))?;
    Ok(Some(Stored {
        value,
        expires_at: (*expiry >= 0).then(|| base_ms.saturating_add(*expiry)),
        position,
    }))
}

/// Recomputes each rule's open bucket from the samples.
fn attach_rules(series: &mut Series, info: &[Reply]) -> Option<()> {
    let lookup = |name| {
        Some(&info.as_chunks::<2>().0.iter().find(|pair| pair[0].as_str() == Some(name))?[1])
    };
    series.detach();
    series.set_source(lookup("sourceKey")?.as_bytes());
    for (index, rule) in lookup("rules")?.as_array()?.iter().enumerate() {
        let [destination, duration, aggregator, rest @ ..] = rule.as_array()? else { return None };
        let duration = duration.as_integer().filter(|ms| *ms > 0)?;
        let align = rest.first().and_then(Reply::as_integer).unwrap_or(0);
        series.rules_mut().push(Rule::new(
            destination.as_bytes()?,
            Aggregator::from_name(aggregator.as_bytes()?)?,
            duration as u64,
            align as u64,
        ));
        if !series.is_empty() {
            series.reopen_bucket(index, series.newest().time);
        }
    }
    Some(())
}
