//! Extends a key's value by an untrusted piece. Each function reads and checks all of its piece
//! before it changes anything.

use slotward_json::{Document, NewMember};
use slotward_keyspace::{
    Array, Db, Idempotency, Key, StoredVector, Stream, StreamGroup, StreamId, StreamLog, Value,
    VectorSet, VectorSetLoader, WrongType,
};
use slotward_sketch::{Sketch, StoredItem, TopK};
use slotward_suggest::Suggestions;
use slotward_timeseries::{Chunk, Sample, Series};

use super::{END, RECORD, tag};
use crate::dump::verify_footer;
use crate::error::RdbError;
use crate::input::{AnyInput, Input, ReadLimits};
use crate::modules::PartReader;
use crate::stream_values::{ENTRIES_READ_UNKNOWN, read_id, read_timestamp};

const CORRUPT: RdbError = RdbError::Corrupt("invalid piece");
const MISFIT: RdbError = RdbError::Corrupt("the piece does not continue the key's value");
/// Member TTLs have 48 bits.
const MEMBER_EXPIRY_END: i64 = 1 << 48;

/// Adds a piece from [`split`](super::split()) to the key's value. Returns `false` if the key is
/// missing. `limits.decompressed_bytes_max` also bounds what a piece may reserve for later ones.
///
/// # Errors
/// If the piece is damaged, or does not continue this value. Nothing has changed then.
pub fn add_piece(
    db: &mut Db<'_>,
    key: &Key<'_>,
    payload: &[u8],
    limits: ReadLimits,
) -> Result<bool, RdbError> {
    let mut piece = Piece { input: Input::from_payload(verify_footer(payload)?.0, limits), limits };
    let tag = piece.input.byte()?;
    if tag == tag::BLANK_SKETCH {
        let bytes_max = usize::try_from(limits.decompressed_bytes_max).unwrap_or(usize::MAX);
        let sketch = piece.single(|input| Sketch::load_blank(&mut PartReader(input), bytes_max))?;
        db.insert(key, Value::Sketch(Box::new(sketch)), None);
        return Ok(true);
    }
    if !db.exists(key) {
        return Ok(false);
    }
    let result = match tag {
        tag::STRING => piece.add_bytes(db, key),
        tag::LIST..=tag::MEMBER_TTLS => piece.add_members(tag, db, key),
        tag::ARRAY => found(db.array_mut(key)).and_then(|array| piece.add_to_array(array)),
        tag::SUGGESTIONS => found(db.suggestions_mut(key)).and_then(|it| piece.add_suggestions(it)),
        tag::JSON => found(db.json_mut(key)).and_then(|document| piece.add_json(document)),
        tag::SERIES => found(db.series_mut(key)).and_then(|series| piece.add_chunks(series)),
        tag::SKETCH_DATA => found(db.sketch_mut(key)).and_then(|it| piece.add_sketch_data(it)),
        tag::TOP_ITEMS => found(db.sketch_mut(key)).and_then(|top| piece.add_top_items(top)),
        tag::VECTORS => found(db.vector_set_mut(key)).and_then(|set| piece.add_vectors(set)),
        tag::LINK_ORDER => found(db.vector_set_mut(key)).and_then(|set| piece.order_links(set)),
        tag::STREAM_BLOCKS..=tag::IDEMPOTENCY => {
            found(db.stream_mut(key)).and_then(|stream| piece.add_to_stream(tag, stream))
        }
        _ => Err(CORRUPT),
    };
    result.inspect_err(|_| db.mark_unchanged())?;
    Ok(true)
}

fn found<T>(value: Result<Option<T>, WrongType>) -> Result<T, RdbError> {
    value.ok().flatten().ok_or(MISFIT)
}

fn check(is_valid: bool, error: RdbError) -> Result<(), RdbError> {
    if is_valid { Ok(()) } else { Err(error) }
}

/// The unread rest of a piece.
struct Piece<'p> {
    input: Input<&'p [u8]>,
    limits: ReadLimits,
}

impl Piece<'_> {
    /// Reads the records, which end the piece.
    fn records<T>(
        mut self,
        mut read: impl FnMut(&mut AnyInput<'_>) -> Result<T, RdbError>,
    ) -> Result<Vec<T>, RdbError> {
        let mut records = Vec::new();
        loop {
            match self.input.byte()? {
                RECORD => records.push(read(&mut self.input)?),
                END => break,
                _ => return Err(CORRUPT),
            }
        }
        let (rest, unread) = self.input.into_rest();
        check(rest.is_empty() && unread.is_empty() && !records.is_empty(), CORRUPT)?;
        Ok(records)
    }

    /// Reads the only record.
    fn single<T>(
        self,
        mut read: impl FnMut(&mut AnyInput<'_>) -> Result<T, RdbError>,
    ) -> Result<T, RdbError> {
        let mut is_first = true;
        let read_once = |input: &mut AnyInput<'_>| {
            check(std::mem::take(&mut is_first), CORRUPT)?;
            read(input)
        };
        self.records(read_once)?.pop().ok_or(CORRUPT)
    }

    fn expect_position(&mut self, position: usize) -> Result<(), RdbError> {
        check(self.input.length()? == position as u64, MISFIT)
    }

    fn add_bytes(mut self, db: &mut Db<'_>, key: &Key<'_>) -> Result<(), RdbError> {
        let position = found(db.string(key))?.len();
        self.expect_position(position)?;
        let total = read_size(&mut self.input)?;
        check(total as u64 <= self.limits.string_bytes_max, CORRUPT)?;
        check(total as u64 <= self.limits.decompressed_bytes_max, RdbError::DecompressedTooLarge)?;
        let bytes = self.records(|input| input.string())?.concat();
        check(position + bytes.len() <= total, CORRUPT)?;
        let append = |text: &mut Vec<u8>| {
            // Growing step by step would copy the string, and so hold it twice.
            text.reserve_exact(total - position);
            text.extend_from_slice(&bytes);
        };
        db.string_edit(key, append).map_err(|_| MISFIT)
    }

    fn add_members(mut self, tag: u8, db: &mut Db<'_>, key: &Key<'_>) -> Result<(), RdbError> {
        let limits = db.limits();
        match tag {
            tag::LIST => {
                let list = found(db.list_mut(key))?;
                self.expect_position(list.len())?;
                for item in self.records(|input| input.string())? {
                    list.push_back(&item, limits);
                }
            }
            tag::HASH => {
                let hash = found(db.hash_mut(key))?;
                for (field, value) in
                    self.records(|input| Ok((input.string()?, input.string()?)))?
                {
                    hash.insert(&field, &value, limits);
                }
            }
            tag::SET => {
                let set = found(db.set_mut(key))?;
                for member in self.records(|input| input.string())? {
                    set.insert(&member, limits);
                }
            }
            tag::ZSET => {
                let zset = found(db.zset_mut(key))?;
                let members = self.records(|input| Ok((input.string()?, read_double(input)?)))?;
                check(members.iter().all(|(_, score)| !score.is_nan()), CORRUPT)?;
                for (member, score) in members {
                    zset.insert(&member, score, limits);
                }
            }
            _ => {
                let table = db.expiring_mut(key).ok_or(MISFIT)?;
                let ttls = self.records(|input| Ok((input.string()?, read_timestamp(input)?)))?;
                check(ttls.iter().all(|(_, at)| (0..MEMBER_EXPIRY_END).contains(&at.0)), CORRUPT)?;
                for (member, at) in ttls {
                    table.set_member_expiry(&member, Some(at));
                }
            }
        }
        Ok(())
    }

    fn add_to_array(self, array: &mut Array) -> Result<(), RdbError> {
        let elements = self.records(|input| {
            let index = input.length()?;
            let text = input.string()?;
            check(index <= Array::INDEX_MAX && text.len() <= Array::ELEMENT_BYTES_MAX, CORRUPT)?;
            Ok((index, text))
        })?;
        for (index, text) in elements {
            array.set(index, &text);
        }
        Ok(())
    }

    fn add_suggestions(self, suggestions: &mut Suggestions) -> Result<(), RdbError> {
        let mut checked = Suggestions::default();
        self.records(|input| {
            let text = input.string()?;
            let score = read_double(input)? as f32;
            checked.put(&text, score, false, Some(&input.string()?)).map_err(|_| CORRUPT)
        })?;
        for (text, new) in checked.iter() {
            suggestions.put(text, new.score, false, new.payload.as_deref()).expect("it is valid");
        }
        Ok(())
    }

    fn add_json(mut self, document: &mut Document) -> Result<(), RdbError> {
        let path = read_list(&mut self.input, slotward_json::DEPTH_MAX, read_size)?;
        let position = read_size(&mut self.input)?;
        let text_bytes_max = usize::try_from(self.limits.string_bytes_max).unwrap_or(usize::MAX);
        let utf8 = |bytes| String::from_utf8(bytes).map_err(|_| CORRUPT);
        let members = self.records(|input| {
            let name = read_optional(input)?.map(utf8).transpose()?;
            Ok(NewMember { name, text: utf8(input.string()?)? })
        })?;
        Ok(document.append_members(&path, position, &members, text_bytes_max)?)
    }

    fn add_chunks(mut self, series: &mut Series) -> Result<(), RdbError> {
        let newest = Sample { time: self.input.length()?, value: read_double(&mut self.input)? };
        let encoding = series.settings().encoding;
        let chunks = self.records(|input| Chunk::read(encoding, &mut PartReader(input)))?;
        series.append_chunks(chunks, newest).map_err(|_| MISFIT)
    }

    fn add_sketch_data(mut self, sketch: &mut Sketch) -> Result<(), RdbError> {
        check(read_size(&mut self.input)? == sketch.data_bytes(), MISFIT)?;
        let (at, bytes) = self.single(|input| Ok((read_size(input)?, input.string()?)))?;
        check(sketch.write_data(at, &bytes), MISFIT)
    }

    fn add_top_items(mut self, top: &mut TopK) -> Result<(), RdbError> {
        let first = read_size(&mut self.input)?;
        let narrow = |number| u32::try_from(number).map_err(|_| CORRUPT);
        let items = self.records(|input| {
            let fingerprint = narrow(input.length()?)?;
            Ok(StoredItem { fingerprint, count: narrow(input.length()?)?, item: input.string()? })
        })?;
        check(top.set_stored_items(first, items), MISFIT)
    }

    fn add_vectors(mut self, set: &mut VectorSet) -> Result<(), RdbError> {
        self.expect_position(set.len())?;
        let insert_count = self.input.length()?;
        let mut ids = set.len() as u64..;
        let vectors = self.records(|input| {
            Ok(StoredVector {
                id: ids.next().ok_or(CORRUPT)?,
                name: input.string()?,
                attributes: read_optional(input)?.filter(|text| !text.is_empty()),
                code: input.string()?,
                range: f32::from_le_bytes(input.array()?),
                norm: f32::from_le_bytes(input.array()?),
                layers: read_layers(input)?,
            })
        })?;
        set.extend(vectors, insert_count).map_err(|_| MISFIT)
    }

    fn order_links(mut self, set: &mut VectorSet) -> Result<(), RdbError> {
        let first = read_size(&mut self.input)?;
        set.order_links(first, &self.records(read_layers)?).map_err(|_| MISFIT)
    }

    fn add_to_stream(self, tag: u8, stream: &mut Stream) -> Result<(), RdbError> {
        match tag {
            tag::STREAM_BLOCKS => {
                let mut log = StreamLog::default();
                self.records(|input| {
                    log.push_block(read_id(input)?, &input.string()?).map_err(|_| CORRUPT)
                })?;
                stream.log_mut().append_log(log).map_err(|_| MISFIT)
            }
            tag::STREAM_COUNTERS => self.set_stream_counters(stream.log_mut()),
            tag::GROUPS => self.add_groups(stream),
            tag::CONSUMERS => self.with_group(stream, Piece::add_consumers),
            tag::PENDING => self.with_group(stream, Piece::add_pending),
            tag::IDEMPOTENCY => self.set_idempotency(stream),
            _ => {
                let iids =
                    self.records(|input| Ok((input.string()?, input.string()?, read_id(input)?)))?;
                for (producer, iid, id) in iids {
                    stream.idempotency_mut().load(&producer, &iid, id);
                }
                Ok(())
            }
        }
    }

    fn set_stream_counters(self, log: &mut StreamLog) -> Result<(), RdbError> {
        let (length, last_id, max_deleted, added) =
            self.single(|it| Ok((it.length()?, read_id(it)?, read_id(it)?, it.length()?)))?;
        let last_entry = log.range_back(StreamId::MIN, StreamId::MAX).next();
        check(last_entry.is_none_or(|entry| entry.id <= last_id), MISFIT)?;
        check(i64::try_from(length).is_ok(), CORRUPT)?;
        log.set_reported_len(length);
        log.set_counters(last_id, added, max_deleted);
        Ok(())
    }

    fn add_groups(self, stream: &mut Stream) -> Result<(), RdbError> {
        let groups = self.records(|input| {
            let name = input.string()?;
            let last_id = read_id(input)?;
            let entries_read = Some(input.length()?).filter(|read| *read != ENTRIES_READ_UNKNOWN);
            check(stream.group(&name).is_none(), MISFIT)?;
            Ok((name, StreamGroup::new(last_id, entries_read)))
        })?;
        for (name, group) in groups {
            stream.add_group(&name, group);
        }
        Ok(())
    }

    fn with_group(
        mut self,
        stream: &mut Stream,
        add: impl FnOnce(Self, &mut StreamGroup) -> Result<(), RdbError>,
    ) -> Result<(), RdbError> {
        let name = self.input.string()?;
        stream.with_group(&name, |_, group| add(self, group)).ok_or(MISFIT)?
    }

    fn add_consumers(self, group: &mut StreamGroup) -> Result<(), RdbError> {
        let consumers =
            self.records(|it| Ok((it.string()?, read_timestamp(it)?, read_timestamp(it)?)))?;
        for (name, seen_at, active_at) in consumers {
            group.add_consumer(&name, seen_at);
            if let Some(consumer) = group.consumer_mut(&name) {
                consumer.active_at = (active_at.0 >= 0).then_some(active_at);
            }
        }
        Ok(())
    }

    fn add_pending(mut self, group: &mut StreamGroup) -> Result<(), RdbError> {
        let owner = read_optional(&mut self.input)?;
        check(owner.as_ref().is_none_or(|name| group.consumer(name).is_some()), MISFIT)?;
        for (id, at, deliveries) in
            self.records(|input| Ok((read_id(input)?, read_timestamp(input)?, input.length()?)))?
        {
            match &owner {
                Some(name) => group.assign(id, name, at, deliveries),
                None => group.release(id, at, deliveries),
            }
        }
        Ok(())
    }

    fn set_idempotency(self, stream: &mut Stream) -> Result<(), RdbError> {
        let (duration_s, iids_max, added, duplicates) =
            self.single(|it| Ok((it.length()?, read_size(it)?, it.length()?, it.length()?)))?;
        check((1..=Idempotency::DURATION_S_MAX.into()).contains(&duration_s), CORRUPT)?;
        check((1..=Idempotency::IIDS_MAX).contains(&iids_max), CORRUPT)?;
        let state = stream.idempotency_mut();
        state.configure(Some(duration_s as u32), Some(iids_max));
        state.set_counters(added, duplicates);
        Ok(())
    }
}

fn read_size(input: &mut AnyInput<'_>) -> Result<usize, RdbError> {
    usize::try_from(input.length()?).map_err(|_| CORRUPT)
}

fn read_double(input: &mut AnyInput<'_>) -> Result<f64, RdbError> {
    Ok(f64::from_le_bytes(input.array()?))
}

fn read_optional(input: &mut AnyInput<'_>) -> Result<Option<Vec<u8>>, RdbError> {
    match input.byte()? {
        0 => Ok(None),
        1 => input.string().map(Some),
        _ => Err(CORRUPT),
    }
}

/// Reads a count of at most `len_max`, and that many items.
fn read_list<T>(
    input: &mut AnyInput<'_>,
    len_max: usize,
    mut read: impl FnMut(&mut AnyInput<'_>) -> Result<T, RdbError>,
) -> Result<Vec<T>, RdbError> {
    let len = read_size(input)?;
    check(len <= len_max, CORRUPT)?;
    (0..len).map(|_| read(input)).collect()
}

/// Reads the links of a vector in each of its layers.
fn read_layers(input: &mut AnyInput<'_>) -> Result<Vec<Vec<u64>>, RdbError> {
    read_list(input, VectorSetLoader::layers_max(), |input| {
        read_list(input, 2 * slotward_keyspace::LINKS_MAX, |input| input.length())
    })
}
