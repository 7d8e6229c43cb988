//! Data set digests, which depend on keys, values and expiry times but not on order or encoding.
//! Used by `DEBUG DIGEST` and by tests that compare a master with its replica.

use std::sync::Arc;

use sha1::{Digest as _, Sha1};
use slotward_json::elements::Element;
use slotward_keyspace::{
    Array, Db, DbIndex, EntryRef, ExpiryPolicy, FrozenTable, Kind, OffloadedEntries, Stream,
    StreamGroup, StreamId, ValueRef, VectorSet,
};
use slotward_resp::format_double;
use slotward_timeseries::Series;
use slotward_types::{ModuleValue, Part, Slot, UnixMillis};

/// The XOR of the hashes of all items. All zeros when empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Digest([u8; 20]);

impl Digest {
    /// XORs in another digest. Mixing it in twice removes it.
    pub fn mix(&mut self, other: Digest) {
        self.0.iter_mut().zip(other.0).for_each(|(byte, other)| *byte ^= other);
    }

    /// The digest's bytes.
    pub fn to_bytes(self) -> [u8; 20] {
        self.0
    }

    fn of(parts: &[&[u8]]) -> Digest {
        let mut hasher = Sha1::new();
        for part in parts {
            // Length prefixes make the encoding unambiguous.
            hasher.update((part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Digest(hasher.finalize().into())
    }
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The copies that a digest compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestScope {
    /// Those of replicas and followers, which are equal in all respects.
    Exact,
    /// Those of active regions. Each has its own deliveries and counters in a stream, and its own
    /// order of the members in a JSON object.
    Merged,
}

/// Returns the digest of one slot in the selected database; the caller combines slots and
/// databases. Expired keys and fields are excluded unless `db` ignores expiry.
///
/// Offloaded keys are only added to `offloaded`. The caller mixes in their [`digest_entry`].
pub fn digest_slot(
    db: &mut Db<'_>,
    slot: Slot,
    scope: DigestScope,
    offloaded: &mut OffloadedEntries,
) -> Digest {
    let mut digest = Digest::default();
    let expiry_cutoff = (db.policy() != ExpiryPolicy::Ignore).then(|| db.now());
    let index = db.index();
    let mut cursor = 0;
    loop {
        cursor = db.scan_resident(slot, cursor, offloaded, &mut |entry: EntryRef<'_>| {
            // Replicas, and masters that may not write, still store expired members.
            let visible = expiry_cutoff.and_then(|now| entry.value.without_expired(now));
            let value = visible.as_ref().map_or(entry.value, |copy| copy.as_ref());
            digest.mix(digest_entry(index, &EntryRef { value, ..entry }, scope));
        });
        if cursor == 0 {
            return digest;
        }
    }
}

/// A key's share of a data set's digest.
pub fn digest_entry(db: DbIndex, entry: &EntryRef<'_>, scope: DigestScope) -> Digest {
    let value = digest_value(entry.value, entry.expires_at, scope);
    Digest::of(&[&db.0.to_le_bytes(), entry.key, &value.0])
}

/// The digest of one value and its expiry (`DEBUG DIGEST-VALUE`).
pub fn digest_value(
    value: ValueRef<'_>,
    expires_at: Option<UnixMillis>,
    scope: DigestScope,
) -> Digest {
    let mut digest = match value {
        ValueRef::String(string) => string.with_bytes(|bytes| Digest::of(&[b"string", bytes])),
        ValueRef::List(list) => {
            // Order matters, so chain the element hashes.
            let mut chain = Digest::of(&[b"list"]);
            for item in list.iter() {
                chain = item.with_bytes(|bytes| Digest::of(&[&chain.0, bytes]));
            }
            chain
        }
        ValueRef::Hash(hash) => {
            let mut digest = Digest::of(&[b"hash"]);
            for (field, value) in hash.iter() {
                digest.mix(field.with_bytes(|f| value.with_bytes(|v| Digest::of(&[f, v]))));
            }

            digest
        }
        ValueRef::Set(set) => {
            let mut digest = Digest::of(&[b"set"]);
            for member in set.iter() {
                digest.mix(member.with_bytes(|bytes| Digest::of(&[bytes])));
            }
            digest
        }
        ValueRef::ZSet(zset) => {
            let mut digest = Digest::of(&[b"zset"]);
            for (member, score) in zset.iter() {
                let score = score_text(score);
                digest.mix(member.with_bytes(|bytes| Digest::of(&[bytes, score.as_bytes()])));
            }
            digest
        }
        ValueRef::Stream(stream) => stream_digest(stream, scope),
        ValueRef::Array(array) => array_digest(array),
        ValueRef::VectorSet(set) => vector_set_digest(set),
        ValueRef::Json(document) if scope == DigestScope::Merged => {
            let mut digest = Digest::of(&[b"json"]);
            Element::root(document)
                .walk()
                .for_each(|it| digest.mix(Digest::of(&[&it.path, &it.text()])));
            digest
        }
        ValueRef::Json(document) => Digest::of(&[b"json", &document.to_text()]),
        // Equal sketches have equal dumps.
        ValueRef::Sketch(_) => Digest::of(&[b"sketch", &slotward_rdb::dump(&value, false)]),
        // Equal series have equal dumps, because chunking is deterministic. Compaction rule links
        // are excluded, since they do not move with the key.
        ValueRef::Series(_) => {
            Digest::of(&[b"series", &slotward_rdb::dump_detached(&value, false)])
        }
        ValueRef::Module(value) => module_digest(value),
        // Suggestions are dumped in sorted order.
        ValueRef::Suggestions(_) => {
            Digest::of(&[b"suggestions", &slotward_rdb::dump(&value, false)])
        }
    };
    for (member, at) in
        value.as_expiring().into_iter().flat_map(|members| members.member_expiries())
    {
        digest.mix(Digest::of(&[b"ends", &member, &at.0.to_le_bytes()]));
    }
    if let Some(at) = expires_at {
        digest.mix(Digest::of(&[b"expires", &at.0.to_le_bytes()]));
    }
    digest
}

/// Like [`digest_value`] without an expiry time, but ignores the layouts in which equal copies can
/// differ: the encoding of a HyperLogLog, and the chunks of a series, which a rejected sample
/// splits in Redis and in 0.5.0.
pub fn digest_content(value: ValueRef<'_>, scope: DigestScope) -> Digest {
    match value {
        ValueRef::String(string) => match string.with_bytes(crate::hyperloglog::registers) {
            Some(registers) => Digest::of(&[b"hyperloglog", &registers]),
            None => digest_value(value, None, scope),
        },
        ValueRef::Series(series) => {
            let empty = Series::new(*series.settings(), series.labels().to_vec());
            let mut digest = digest_value(ValueRef::Series(&empty), None, scope);
            for sample in series.samples(series.retention_start(), u64::MAX, false) {
                digest.mix(Digest::of(&[&sample.time.to_le_bytes(), &sample.value.to_le_bytes()]));
            }
            digest
        }
        _ => digest_value(value, None, scope),
    }
}

/// The text of a score in a digest. Nodes of different releases compare digests, so it is part of
/// their protocol: unlike in replies, a large whole number has its shortest digits, then zeros.
fn score_text(score: f64) -> String {
    let is_whole = score.fract() == 0.0 && score.abs() <= (i64::MAX / 2) as f64;
    if is_whole { score.to_string() } else { format_double(score) }
}

/// Like [`digest_value`] without an expiry time, for the members of a large collection that have not
/// expired at `now`. `None` if all have.
pub fn digest_table(table: FrozenTable, now: UnixMillis) -> Option<Digest> {
    let kind = table.kind();
    let mut digest = match kind {
        Kind::Hash => Digest::of(&[b"hash"]),
        Kind::ZSet => Digest::of(&[b"zset"]),
        _ => Digest::of(&[b"set"]),
    };
    let mut has_members = false;
    table.read(&mut |member| {
        if member.expires_at.is_some_and(|at| at < now) {
            return true;
        }
        has_members = true;
        digest.mix(match member.score {
            Some(score) => Digest::of(&[member.name, score_text(score).as_bytes()]),
            None if kind == Kind::Hash => Digest::of(&[member.name, member.value]),
            None => Digest::of(&[member.name]),
        });
        if let Some(at) = member.expires_at {
            digest.mix(Digest::of(&[b"ends", member.name, &at.0.to_le_bytes()]));
        }
        true
    });
    has_members.then_some(digest)
}

/// Covers entries in order, counters, groups and pending entries. Consumer seen times are excluded
/// because they are not replicated.
fn stream_digest(stream: &Stream, scope: DigestScope) -> Digest {
    let log = stream.log();
    let mut chain = Digest::of(&[b"stream"]);
    for entry in log.range(StreamId::MIN, StreamId::MAX) {
        chain = Digest::of(&[&chain.0, &entry.id.to_bytes()]);
        for (field, value) in entry.iter() {
            chain = field.with_bytes(|f| value.with_bytes(|v| Digest::of(&[&chain.0, f, v])));
        }
    }
    if scope == DigestScope::Merged {
        stream.groups().for_each(|(name, _)| chain.mix(Digest::of(&[name])));
        return chain;
    }
    let added = log.entries_added().to_le_bytes();
    let last = log.last_id().to_bytes();
    let deleted = log.max_deleted_id().to_bytes();
    let mut digest = Digest::of(&[&chain.0, &added, &last, &deleted]);
    for (name, group) in stream.groups() {
        digest.mix(Digest::of(&[name, &group_digest(group).0]));
    }
    digest
}

/// Covers the type's own digest, or else what it saves. The order of the parts is ignored, since the
/// hash tables of equal values may differ in it.
fn module_digest(value: &ModuleValue) -> Digest {
    let parts =
        value.object.digest_parts().map(Arc::new).or_else(|| Some(value.object.save().ok()?.parts));
    let mut sum = 0u128;
    for part in parts.unwrap_or_default().iter() {
        let Digest([_, _, _, _, hash @ ..]) = match part {
            Part::Number(number) => Digest::of(&[b"number", &number.to_le_bytes()]),
            Part::Float(number) => Digest::of(&[b"float", &number.to_le_bytes()]),
            Part::Double(number) => Digest::of(&[b"double", &number.to_le_bytes()]),
            Part::String(bytes) => Digest::of(&[bytes]),
        };
        // Unlike XOR, a sum counts equal parts.
        sum = sum.wrapping_add(u128::from_le_bytes(hash));
    }
    Digest::of(&[value.object.type_name().as_bytes(), &sum.to_le_bytes()])
}

/// Covers the elements, their indexes and the append cursor.
fn array_digest(array: &Array) -> Digest {
    let cursor = array.cursor().unwrap_or(u64::MAX);
    let mut digest = Digest::of(&[b"array", &cursor.to_le_bytes()]);
    array.for_each(|index, element| {
        digest.mix(element.with_bytes(|text| Digest::of(&[&index.to_le_bytes(), text])));
    });
    digest
}

/// Covers the set's contents. The search graph is excluded.
fn vector_set_digest(set: &VectorSet) -> Digest {
    let projection = set.projection().map(|projection| projection.to_bytes()).unwrap_or_default();
    // The names in the shape's `Debug` output are part of the digest.
    let mut digest = Digest::of(&[format!("vectors {:?}", set.shape()).as_bytes(), &projection]);
    for element in 0..set.len() as u32 {
        let range = set.code_range(element).unwrap_or(0.0).to_le_bytes();
        let norm = set.norm(element).to_le_bytes();
        let has_attributes = [u8::from(set.attributes(element).is_some())];
        let attributes = set.attributes(element).unwrap_or_default();
        let name = set.name(element);
        let code = set.code(element);
        digest.mix(Digest::of(&[name, &code, &range, &norm, &has_attributes, attributes]));
    }
    digest
}

fn group_digest(group: &StreamGroup) -> Digest {
    let read = group.entries_read.unwrap_or(u64::MAX).to_le_bytes();
    let mut digest = Digest::of(&[&group.last_id.to_bytes(), &read]);
    for consumer in group.consumers() {
        digest.mix(Digest::of(&[consumer.name()]));
    }
    for (id, pending) in group.pending_from(StreamId::MIN) {
        let owner = group.owner(pending).map_or(&b""[..], |consumer| consumer.name());
        let at = pending.delivered_at.0.to_le_bytes();
        let count = pending.deliveries.to_le_bytes();
        digest.mix(Digest::of(&[&id.to_bytes(), owner, &at, &count]));
    }
    digest
}

#[cfg(test)]
mod tests {
    use crate::testing::Node;

    #[test]
    fn expired_fields_are_excluded() {
        let run = |lines: &[&str]| {
            let mut node = Node::new(1, 1_700_000_000_000);
            lines.iter().for_each(|line| drop(node.run(line)));
            node.now.0 += 20;
            node.digest(node.now)
        };
        let one_ended = run(&[
            "HSET h a 1 b 2",
            "HPEXPIRE h 10 FIELDS 1 a",
            "HSET gone f v",
            "HPEXPIRE gone 10 FIELDS 1 f",
        ]);
        assert_eq!(one_ended, run(&["HSET h b 2"]));
        assert_ne!(one_ended, run(&["HSET h b 3"]));
    }
}
