//! Writes records in pipelines. `RESTORE` checks for an existing key and stores a whole collection
//! with its TTL in one atomic step, which ordinary commands cannot do in a pipeline.

use std::collections::HashMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use slotward_deployment::Request;
use slotward_deployment::discovery::lookup;
use slotward_rdb::{Dialect, PlainValue, is_dump_expired};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_types::UnixMillis;

use crate::Error;
use crate::decode::decode;
use crate::demand::Demand;
use crate::memory::NodeMemory;
use crate::record::{Content, Expiry, Record, Rule};
use crate::router::{Router, key_command};

const BATCH_BYTES: usize = 1 << 20;
const BATCH_LINES: usize = 1000;

/// A valid line.
#[derive(Debug)]
pub struct Line {
    number: u64,
    record: Record,
}

impl Line {
    /// Returns `None` if the line is blank.
    pub(crate) fn parse(number: u64, text: &[u8]) -> Result<Option<Line>, Error> {
        let record = decode(text).map_err(|cause| Error::Line(number, cause))?;
        Ok(record.map(|record| Line { number, record }))
    }

    /// Whether the line holds a key, rather than a compaction rule.
    pub fn is_key(&self) -> bool {
        !matches!(self.record.content, Content::Rule(_))
    }

    /// A low estimate of the memory that the line's key needs. One that has expired needs none.
    pub fn memory_bytes(&self) -> u64 {
        match self.record.expiry {
            Some(Expiry::AtMs(at)) if at <= unix_now().0 => 0,
            _ => self.record.memory_bytes(),
        }
    }
}

/// The progress of an import.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct ImportCounts {
    /// Written.
    pub imported: u64,
    /// Skipped because the key exists.
    pub existing: u64,
    /// Skipped because the expiry time has passed.
    pub expired: u64,
    /// Sent without a confirmation.
    pub unconfirmed: u64,
    /// Evicted by the servers in the meantime, whether imported or not.
    pub evicted: u64,
    /// Masters whose evictions the user may not read.
    pub unmonitored: u64,
    /// Compaction rules created.
    pub rules: u64,
    /// Compaction rules skipped because a series is missing or in another slot.
    pub unlinked: u64,
}

/// A running import.
pub struct Importer {
    router: Router,
    replace: bool,
    dialect: Dialect,
    /// A larger argument would make the server close the connection.
    argument_bytes_max: usize,
    evicted_at_start: u64,
    /// Whether a batch that a master would evict keys for is refused.
    guards_caches: bool,
    /// The lines given to [`Importer::plan`].
    planned: Demand,
    batch: Batch,
    counts: ImportCounts,
}

#[derive(Default)]
struct Batch {
    requests: Vec<Request>,
    line_numbers: Vec<u64>,
    /// With their estimated memory.
    keys: HashMap<Vec<u8>, u64>,
    bytes: usize,
}

impl Importer {
    /// Starts an import. Existing keys are kept, unless `replace` is set.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn start(mut router: Router, replace: bool) -> Result<Importer, Error> {
        const LIMIT: &str = "proto-max-bulk-len";
        // One broken connection then drops the others. That hides no restart, since it ends the import.
        router.deployment.policy.is_concurrent = true;
        let limits = router.broadcast(&[b"CONFIG", b"GET", LIMIT.as_bytes()]).await?;
        let limits = limits.iter().filter_map(|reply| lookup(reply, LIMIT)?.as_str()?.parse().ok());
        let greetings = router.broadcast(&[b"HELLO", b"2"]).await?;
        let is_valkey = greetings
            .iter()
            .any(|reply| lookup(reply, "server").and_then(Value::as_str) == Some("valkey"));
        Ok(Importer {
            dialect: if is_valkey { Dialect::Valkey } else { Dialect::Redis },
            argument_bytes_max: limits.min().unwrap_or(usize::MAX),
            evicted_at_start: evicted_keys(&mut router).await?.iter().sum(),
            router,
            replace,
            guards_caches: false,
            planned: Demand::default(),
            batch: Batch::default(),
            counts: ImportCounts::default(),
        })
    }

    /// The progress so far. It is also valid after an error.
    pub fn counts(&self) -> ImportCounts {
        self.counts
    }

    /// Makes the import stop with [`Error::NoRoom`] before a master would evict keys for it.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn forbid_eviction(&mut self) -> Result<(), Error> {
        self.guards_caches = self.router.memories().await?.iter().any(NodeMemory::evicts);
        Ok(())
    }

    /// Whether every master has room for all of these bytes, so that they need no [plan](Importer::plan).
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn fits_anywhere(&mut self, bytes: u64) -> Result<bool, Error> {
        Ok(self.router.memories().await?.iter().all(|master| master.check(bytes).is_ok()))
    }

    /// Counts a line for [`Importer::check_plan`], and writes nothing.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn plan(&mut self, line: Line) -> Result<(), Error> {
        let bytes = line.memory_bytes();
        self.planned.add(&mut self.router, (line.record.key, bytes), self.replace).await
    }

    /// Checks that the planned lines fit.
    ///
    /// # Errors
    /// [`Error::NoRoom`] if they do not.
    pub async fn check_plan(&mut self) -> Result<(), Error> {
        std::mem::take(&mut self.planned).check(&mut self.router, self.replace).await
    }

    /// Queues a line.
    ///
    /// # Errors
    /// If this or an earlier line is rejected, or a connection breaks.
    pub async fn push(&mut self, Line { number, record }: Line) -> Result<(), Error> {
        let memory_bytes = record.memory_bytes();
        let Record { key, expiry, content } = record;
        let now = unix_now();
        let has_passed = |at: i64| at <= now.0;
        let has_no_members = match &content {
            Content::Plain(PlainValue::Hash(fields)) => {
                fields.iter().all(|field| field.2.is_some_and(|at| has_passed(at.0)))
            }
            Content::Dump { type_name, payload } => {
                matches!(&**type_name, "hash" | "set" | "zset") && is_dump_expired(payload, now)
            }
            _ => false,
        };
        if has_no_members || matches!(expiry, Some(Expiry::AtMs(at)) if has_passed(at)) {
            self.counts.expired += 1;
            return Ok(());
        }
        let (is_string, value) = match content {
            Content::Rule(rule) => return self.create_rule(number, &key, &rule).await,
            Content::String(value) => (true, value),
            Content::Plain(value) => (false, value.dump(self.dialect)),
            Content::Dump { payload, .. } => (false, payload),
        };
        let is_too_large = value.len().max(key.len()) > self.argument_bytes_max;
        // Redirects could reorder two writes of one key.
        if is_too_large || self.batch.keys.contains_key(&key) {
            self.flush().await?;
        }
        if is_too_large {
            let why = format!(
                "the value has {} bytes: raise the setting proto-max-bulk-len",
                value.len()
            );
            return Err(Error::Line(number, why));
        }
        let request = if is_string { set } else { restore }(&key, &value, expiry, self.replace);
        drop(value);
        self.batch.bytes += request.size();
        self.batch.requests.push(request);
        self.batch.line_numbers.push(number);
        self.batch.keys.insert(key, memory_bytes);
        if self.batch.bytes >= BATCH_BYTES || self.batch.requests.len() >= BATCH_LINES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Writes the queued lines.
    ///
    /// # Errors
    /// As [`Importer::push`].
    pub async fn finish(&mut self) -> Result<(), Error> {
        self.flush().await?;
        let evicted = evicted_keys(&mut self.router).await?;
        self.counts.evicted = evicted.iter().sum::<u64>().saturating_sub(self.evicted_at_start);
        self.counts.unmonitored = (self.router.masters().len() - evicted.len()) as u64;
        Ok(())
    }

    /// Does not reconnect: a master that has failed may have lost acknowledged writes too.
    async fn flush(&mut self) -> Result<(), Error> {
        let Batch { requests, line_numbers, keys, .. } = std::mem::take(&mut self.batch);
        if self.guards_caches && !self.fits_anywhere(keys.values().sum()).await? {
            let mut demand = Demand::default();
            for key in keys {
                demand.add(&mut self.router, key, self.replace).await?;
            }
            demand.check(&mut self.router, self.replace).await?;
        }
        self.counts.unconfirmed += requests.len() as u64;
        let replies = self.router.run(&requests).await?;
        let mut outcome = Ok(());
        for (number, reply) in line_numbers.into_iter().zip(replies) {
            self.counts.unconfirmed -= 1;
            match reply {
                Value::Null => self.counts.existing += 1,
                Value::Error(text) if ErrorCode::of(&text) == ErrorCode::BusyKey => {
                    self.counts.existing += 1
                }
                Value::Error(text) => {
                    self.counts.unconfirmed +=
                        u64::from(ErrorCode::of(&text) == ErrorCode::Unconfirmed);
                    let advice = if KnownError::BadPayload.matches(&text) {
                        ": the server does not support this type or value"
                    } else {
                        ""
                    };
                    outcome = outcome.and(Err(Error::Line(number, text + advice)));
                }
                _ => self.counts.imported += 1,
            }
        }
        outcome
    }

    async fn create_rule(&mut self, number: u64, key: &[u8], rule: &Rule) -> Result<(), Error> {
        self.flush().await?;
        let [bucket, align] = [rule.bucket_ms, rule.align_ms].map(|ms| ms.to_string().into_bytes());
        let arguments: [&[u8]; _] =
            [&rule.destination, b"AGGREGATION", rule.aggregation.as_bytes(), &bucket, &align];
        match self.router.run(&[key_command("TS.CREATERULE", key, &arguments)]).await?.remove(0) {
            Value::Error(text) if KnownError::RuleExists.matches(&text) => {}
            Value::Error(text)
                if KnownError::NoSuchSeries.matches(&text)
                    || ErrorCode::of(&text) == ErrorCode::CrossSlot =>
            {
                self.counts.unlinked += 1
            }
            Value::Error(text) => {
                return Err(Error::Line(
                    number,
                    format!("cannot create the compaction rule: {text}"),
                ));
            }
            _ => self.counts.rules += 1,
        }
        Ok(())
    }
}

fn unix_now() -> UnixMillis {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(now.as_millis() as i64)
}

fn set(key: &[u8], value: &[u8], expiry: Option<Expiry>, replace: bool) -> Request {
    let expiry = expiry.map(|expiry| match expiry {
        Expiry::AtMs(at) => ("PXAT", at.to_string()),
        Expiry::AfterMs(ttl) => ("PX", ttl.to_string()),
    });
    let mut arguments = vec![value];
    arguments.extend(expiry.iter().flat_map(|(option, ms)| [option.as_bytes(), ms.as_bytes()]));
    arguments.extend((!replace).then_some(&b"NX"[..]));
    key_command("SET", key, &arguments)
}

fn restore(key: &[u8], payload: &[u8], expiry: Option<Expiry>, replace: bool) -> Request {
    let ms = expiry.map_or(0, |(Expiry::AtMs(ms) | Expiry::AfterMs(ms))| ms).to_string();
    let mut arguments = vec![ms.as_bytes(), payload];
    arguments.extend(matches!(expiry, Some(Expiry::AtMs(_))).then_some(&b"ABSTTL"[..]));
    arguments.extend(replace.then_some(&b"REPLACE"[..]));
    key_command("RESTORE", key, &arguments)
}

pub(crate) async fn evicted_keys(router: &mut Router) -> Result<Vec<u64>, Error> {
    let infos = router.broadcast(&[b"INFO", b"stats"]).await?;
    Ok(infos
        .iter()
        .filter_map(|info| field(info.as_str()?, "evicted_keys")?.parse::<u64>().ok())
        .collect())
}
