//! Turns a value into the commands that rebuild it.

use std::ops::ControlFlow;

use slotward_json::{self as json, Document};
use slotward_keyspace::{
    Array, EncodingLimits, Hash, Idempotency, Item, List, Set, SortedSet, StoredVector, Str,
    Stream, StreamGroup, StreamId, ValueRef, VectorSet,
};
use slotward_sketch::Sketch;
use slotward_suggest::Suggestions;
use slotward_timeseries::Series;

use super::{END, RECORD, tag};
use crate::dump::{dump, with_footer};
use crate::modules::PartWriter;
use crate::output::Output;
use crate::stream_values::{ENTRIES_READ_UNKNOWN, write_id};
use crate::values::write_pack;

/// Bounds the time that a piece of tiny elements takes to add.
const RECORDS_MAX: usize = 1024;

/// Receives the words of each command.
type Emit<'e, E> = &'e mut dyn FnMut(&[&[u8]]) -> Result<(), E>;

/// Whether [`split`] divides this value. Only its module can divide a module's value, and a
/// t-digest has 11 MB at most.
pub fn needs_pieces(value: &ValueRef<'_>, piece_bytes: usize) -> bool {
    let bytes = match value {
        ValueRef::Module(_) | ValueRef::Sketch(Sketch::TDigest(_)) => 0,
        // The empty pages of a filter take no memory.
        ValueRef::Sketch(sketch) => sketch.data_bytes().max(sketch.heap_bytes()),
        ValueRef::Series(series) if series.is_empty() => 0,
        value => value.content_bytes(),
    };
    bytes > piece_bytes
}

/// Passes `emit` the commands that replace `key` by `value`, each with about `piece_bytes`.
///
/// They leave the key without a TTL. The caller sets it afterwards, so that the key cannot expire
/// between two pieces.
///
/// # Errors
/// The first error of `emit`, at once.
pub fn split<E>(
    key: &[u8],
    value: &ValueRef<'_>,
    piece_bytes: usize,
    emit: Emit<'_, E>,
) -> Result<(), E> {
    let mut splitter = Splitter { key, piece_bytes, emit, out: Output::default(), records: 0 };
    match *value {
        value if !needs_pieces(&value, piece_bytes) => splitter.head(value),
        ValueRef::String(text) => text.with_bytes(|text| splitter.string(text)),
        ValueRef::List(list) => splitter.list(list),
        ValueRef::Hash(hash) => splitter.hash(hash),
        ValueRef::Set(set) => splitter.set(set),
        ValueRef::ZSet(zset) => splitter.zset(zset),
        ValueRef::Stream(stream) => splitter.stream(stream),
        ValueRef::Array(array) => splitter.array(array),
        ValueRef::VectorSet(set) => splitter.vector_set(set),
        ValueRef::Sketch(sketch) => splitter.sketch(sketch),
        ValueRef::Json(document) => splitter.json(document),
        ValueRef::Series(series) => splitter.series(series),
        ValueRef::Suggestions(suggestions) => splitter.suggestions(suggestions),
        value @ ValueRef::Module(_) => splitter.head(value),
    }
}

struct Splitter<'s, E> {
    key: &'s [u8],
    piece_bytes: usize,
    emit: Emit<'s, E>,
    /// The incomplete piece.
    out: Output<'static>,
    /// The number of its records.
    records: usize,
}

impl<E> Splitter<'_, E> {
    fn head(&mut self, value: ValueRef<'_>) -> Result<(), E> {
        (self.emit)(&[b"RESTORE", self.key, b"0", &dump(&value, false), b"REPLACE"])
    }

    /// Adds a record to the piece. Calls `header` only if it is the first.
    fn record(
        &mut self,
        tag: u8,
        header: impl FnOnce(&mut Output<'_>),
        record: impl FnOnce(&mut Output<'_>),
    ) -> Result<(), E> {
        if self.records == 0 {
            self.out.byte(tag);
            header(&mut self.out);
        }
        self.out.byte(RECORD);
        record(&mut self.out);
        self.records += 1;
        let is_full = self.out.bytes.len() >= self.piece_bytes || self.records == RECORDS_MAX;
        if is_full { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), E> {
        if std::mem::take(&mut self.records) == 0 {
            return Ok(());
        }
        self.out.byte(END);
        let piece = with_footer(std::mem::take(&mut self.out.bytes));
        (self.emit)(&[b"RESTORE-PIECE", self.key, &piece])
    }

    /// Sends a record for each item. `header` gets the first item of each piece.
    fn records_with<T>(
        &mut self,
        tag: u8,
        items: impl IntoIterator<Item = T>,
        header: impl Fn(&mut Output<'_>, &T),
        record: impl Fn(&mut Output<'_>, &T),
    ) -> Result<(), E> {
        for item in items {
            self.record(tag, |out| header(out, &item), |out| record(out, &item))?;
        }
        self.flush()
    }

    fn records<T>(
        &mut self,
        tag: u8,
        items: impl IntoIterator<Item = T>,
        record: impl Fn(&mut Output<'_>, &T),
    ) -> Result<(), E> {
        self.records_with(tag, items, |_, _| (), record)
    }

    fn single(&mut self, tag: u8, record: impl FnOnce(&mut Output<'_>)) -> Result<(), E> {
        self.record(tag, |_| (), record)?;
        self.flush()
    }

    // --- strings and collections. None can be empty, so the head has the first element.

    fn string(&mut self, text: &[u8]) -> Result<(), E> {
        let step = self.piece_bytes.max(1);
        let mut chunks = text.chunks(step).enumerate();
        self.head(ValueRef::String(Str::Bytes(chunks.next().unwrap_or_default().1)))?;
        let header = |out: &mut Output<'_>, (index, _): &(usize, &[u8])| {
            out.length(index * step);
            out.length(text.len());
        };
        self.records_with(tag::STRING, chunks, header, |out, (_, chunk)| out.string(chunk))
    }

    fn list(&mut self, list: &List) -> Result<(), E> {
        let mut items = list.iter().enumerate();
        let mut head = List::new();
        if let Some((_, item)) = items.next() {
            item.with_bytes(|item| head.push_back(item, &EncodingLimits::default()));
        }
        self.head(ValueRef::List(&head))?;
        self.records_with(
            tag::LIST,
            items,
            |out, (position, _)| out.length(*position),
            |out, (_, item)| out.item(*item),
        )
    }

    fn hash(&mut self, hash: &Hash) -> Result<(), E> {
        let mut fields = hash.iter();
        let mut head = Hash::new();
        if let Some((field, value)) = fields.next() {
            head.insert(&field.to_vec(), &value.to_vec(), &EncodingLimits::default());
        }
        self.head(ValueRef::Hash(&head))?;
        self.records(tag::HASH, fields, |out, (field, value)| {
            out.item(*field);
            out.item(*value);
        })?;
        self.member_ttls(ValueRef::Hash(hash), hash.iter().map(|(field, _)| field))
    }

    fn set(&mut self, set: &Set) -> Result<(), E> {
        let mut members = set.iter();
        let mut head = Set::new();
        if let Some(member) = members.next() {
            head.insert(&member.to_vec(), &EncodingLimits::default());
        }
        self.head(ValueRef::Set(&head))?;
        self.records(tag::SET, members, |out, member| out.item(*member))?;
        self.member_ttls(ValueRef::Set(set), set.iter())
    }

    fn zset(&mut self, zset: &SortedSet) -> Result<(), E> {
        let mut members = zset.iter();
        let mut head = SortedSet::new();
        if let Some((member, score)) = members.next() {
            head.insert(&member.to_vec(), score, &EncodingLimits::default());
        }
        self.head(ValueRef::ZSet(&head))?;
        self.records(tag::ZSET, members, |out, (member, score)| {
            out.item(*member);
            out.double(*score);
        })?;
        self.member_ttls(ValueRef::ZSet(zset), zset.iter().map(|(member, _)| member))
    }

    /// The TTLs follow all members. Otherwise the first members could expire, and take the key with
    /// them before the others arrive.
    fn member_ttls<'v>(
        &mut self,
        value: ValueRef<'v>,
        members: impl Iterator<Item = Item<'v>>,
    ) -> Result<(), E> {
        let Some(table) = value.as_expiring().filter(|table| table.next_expiry().is_some()) else {
            return Ok(());
        };
        let expiries = members
            .filter_map(|member| Some((member, member.with_bytes(|it| table.member_expiry(it))?)));
        self.records(tag::MEMBER_TTLS, expiries, |out, (member, at)| {
            out.item(*member);
            out.raw(&at.0.to_le_bytes());
        })
    }

    fn array(&mut self, array: &Array) -> Result<(), E> {
        let mut is_first = true;
        let mut result = Ok(());
        let _ = array.visit(0, Array::INDEX_MAX, &mut |index, element| {
            result = element.with_bytes(|text| {
                if std::mem::take(&mut is_first) {
                    let mut head = Array::new();
                    head.set(index, text);
                    head.set_cursor(array.cursor());
                    return self.head(ValueRef::Array(&head));
                }
                let record = |out: &mut Output<'_>| {
                    out.number(index);
                    out.string(text);
                };
                self.record(tag::ARRAY, |_| (), record)
            });
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result?;
        self.flush()
    }

    fn suggestions(&mut self, suggestions: &Suggestions) -> Result<(), E> {
        let mut all = suggestions.iter();
        let mut head = Suggestions::default();
        if let Some((text, first)) = all.next() {
            head.put(text, first.score, false, first.payload.as_deref())
                .expect("a stored suggestion is valid");
        }
        self.head(ValueRef::Suggestions(&head))?;
        self.records(tag::SUGGESTIONS, all, |out, (text, suggestion)| {
            out.string(text);
            out.double(suggestion.score.into());
            out.string(suggestion.payload.as_deref().unwrap_or_default());
        })
    }

    // --- JSON

    fn json(&mut self, document: &Document) -> Result<(), E> {
        let Some(empty) = empty_container(document.root()) else {
            return self.head(ValueRef::Json(document));
        };
        self.head(ValueRef::Json(&Document::parse(empty).expect("it is valid JSON")))?;
        self.json_members(document.root(), &mut Vec::new())
    }

    /// Fills the empty container at `path`. A large container in it is added empty, and then filled.
    fn json_members(&mut self, container: json::Value<'_>, path: &mut Vec<usize>) -> Result<(), E> {
        let mut text = Vec::new();
        for (position, member) in container.members().into_iter().flatten().enumerate() {
            let is_large = member.value.size() > self.piece_bytes;
            let empty = empty_container(member.value).filter(|_| is_large);
            text.clear();
            match empty {
                Some(empty) => text.extend_from_slice(empty.as_bytes()),
                None => json::write(member.value, &json::Format::default(), 0, &mut text),
            }
            let header = |out: &mut Output<'_>| {
                out.length(path.len());
                path.iter().for_each(|index| out.length(*index));
                out.length(position);
            };
            self.record(tag::JSON, header, |out| {
                write_optional(out, member.name);
                out.string(&text);
            })?;
            if empty.is_some() {
                self.flush()?;
                path.push(position);
                self.json_members(member.value, path)?;
                path.pop();
            }
        }
        self.flush()
    }

    // --- time series and sketches

    fn series(&mut self, series: &Series) -> Result<(), E> {
        self.head(ValueRef::Series(&series.without_samples()))?;
        self.records_with(
            tag::SERIES,
            series.chunks(),
            |out, _| {
                out.number(series.newest().time);
                out.double(series.newest().value);
            },
            |out, chunk| chunk.save(&mut PartWriter(out)),
        )
    }

    fn sketch(&mut self, sketch: &Sketch) -> Result<(), E> {
        self.single(tag::BLANK_SKETCH, |out| sketch.save_blank(&mut PartWriter(out)))?;
        let mut at = 0;
        while at < sketch.data_bytes() {
            let bytes = sketch.read_data(at, self.piece_bytes);
            if bytes.iter().any(|byte| *byte != 0) {
                let record = |out: &mut Output<'_>| {
                    out.length(at);
                    out.string(&bytes);
                };
                self.record(tag::SKETCH_DATA, |out| out.length(sketch.data_bytes()), record)?;
                self.flush()?;
            }
            at += bytes.len();
        }
        let Sketch::TopK(top) = sketch else { return Ok(()) };
        self.records_with(
            tag::TOP_ITEMS,
            top.stored_items().enumerate(),
            |out, (index, _)| out.length(*index),
            |out, (_, stored)| {
                out.number(stored.fingerprint.into());
                out.number(stored.count.into());
                out.string(stored.item);
            },
        )
    }

    // --- vector sets

    /// An element arrives with its links to earlier elements, which are added in both directions. So
    /// the graph is always valid. A second pass puts the links into the order that later inserts
    /// depend on.
    fn vector_set(&mut self, set: &VectorSet) -> Result<(), E> {
        let elements = 0..set.len() as u32;
        let mut vectors = elements.clone().map(|element| set.stored(element));
        let mut head = VectorSet::new(set.shape(), set.projection().cloned());
        head.extend(vectors.next().into_iter().collect(), set.insert_count())
            .expect("a stored element is valid");
        self.head(ValueRef::VectorSet(&head))?;
        let header = |out: &mut Output<'_>, first: &StoredVector| {
            out.number(first.id);
            out.number(set.insert_count());
        };
        self.records_with(tag::VECTORS, vectors, header, |out, vector| {
            out.string(&vector.name);
            write_optional(out, vector.attributes.as_deref());
            out.string(&vector.code);
            out.raw(&vector.range.to_le_bytes());
            out.raw(&vector.norm.to_le_bytes());
            out.length(vector.layers.len());
            vector.layers.iter().for_each(|links| write_links(out, links));
        })?;
        self.records_with(
            tag::LINK_ORDER,
            elements,
            |out, first| out.number((*first).into()),
            |out, element| {
                let layers = set.level(*element) + 1;
                out.length(layers);
                (0..layers).for_each(|layer| write_links(out, set.links(*element, layer)));
            },
        )
    }

    // --- streams

    fn stream(&mut self, stream: &Stream) -> Result<(), E> {
        self.head(ValueRef::Stream(&Stream::new()))?;
        let log = stream.log();
        self.records(tag::STREAM_BLOCKS, log.blocks(), |out, (first, pack)| {
            write_id(out, *first);
            write_pack(out, pack);
        })?;
        self.single(tag::STREAM_COUNTERS, |out| {
            out.number(log.reported_len());
            write_id(out, log.last_id());
            write_id(out, log.max_deleted_id());
            out.number(log.entries_added());
        })?;
        // First, since it selects the only RDB format that has the consumers' active times.
        stream.idempotency().map_or(Ok(()), |state| self.idempotency(state))?;
        self.records(tag::GROUPS, stream.groups(), |out, (name, group)| {
            out.string(name);
            write_id(out, group.last_id);
            out.number(group.entries_read.unwrap_or(ENTRIES_READ_UNKNOWN));
        })?;
        stream.groups().try_for_each(|(name, group)| self.group(name, group))
    }

    fn idempotency(&mut self, state: &Idempotency) -> Result<(), E> {
        self.single(tag::IDEMPOTENCY, |out| {
            out.number(state.duration_s().into());
            out.length(state.iids_max());
            out.number(state.iids_added());
            out.number(state.duplicates());
        })?;
        let iids = state.producers().flat_map(|(name, iids)| iids.map(move |iid| (name, iid)));
        self.records(tag::IIDS, iids, |out, (producer, (iid, id))| {
            out.string(producer);
            out.string(iid);
            write_id(out, *id);
        })
    }

    fn group(&mut self, name: &[u8], group: &StreamGroup) -> Result<(), E> {
        self.records_with(
            tag::CONSUMERS,
            group.consumers(),
            |out, _| out.string(name),
            |out, consumer| {
                out.string(consumer.name());
                out.raw(&consumer.seen_at.0.to_le_bytes());
                out.raw(&consumer.active_at.map_or(-1, |at| at.0).to_le_bytes());
            },
        )?;
        for consumer in group.consumers() {
            self.pending(name, group, Some(consumer.name()), consumer.pending_from(StreamId::MIN))?;
        }
        if group.released_count() > 0 {
            self.pending(name, group, None, group.released())?;
        }
        Ok(())
    }

    fn pending(
        &mut self,
        name: &[u8],
        group: &StreamGroup,
        owner: Option<&[u8]>,
        ids: impl IntoIterator<Item = StreamId>,
    ) -> Result<(), E> {
        let header = |out: &mut Output<'_>, _: &StreamId| {
            out.string(name);
            write_optional(out, owner);
        };
        self.records_with(tag::PENDING, ids, header, |out, id| {
            let pending = group.pending(*id).expect("the ID is in the group's PEL");
            write_id(out, *id);
            out.raw(&pending.delivered_at.0.to_le_bytes());
            out.number(pending.deliveries);
        })
    }
}

/// The text of an empty container of this value's kind, if it is a container.
fn empty_container(value: json::Value<'_>) -> Option<&'static str> {
    match value.get() {
        json::ValueRef::Array(_) => Some("[]"),
        json::ValueRef::Object(_) => Some("{}"),
        _ => None,
    }
}

fn write_optional(out: &mut Output<'_>, text: Option<&[u8]>) {
    out.byte(text.is_some().into());
    text.into_iter().for_each(|text| out.string(text));
}

fn write_links<T: Copy + Into<u64>>(out: &mut Output<'_>, links: &[T]) {
    out.length(links.len());
    links.iter().for_each(|link| out.number((*link).into()));
}
