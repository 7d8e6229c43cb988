//! `FT.INFO`

use std::sync::atomic::Ordering;

use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_resp::{Protocol, Reply};
use slotward_search::{Definition, Dialect, Field, FieldKind, KeyType, VectorAlgorithm};

use super::completeness::catch_up;
use super::index_stats::{IndexStats, IndexingFailures, SIZES};
use super::{fan_out, find_index};

/// The fields of Redis's garbage collector statistics. Slotward has no collector: indexes are swept
/// incrementally.
const GC_STATS: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];

/// A map whose entries are counted as they are written.
struct MapWriter<'r> {
    reply: &'r mut Reply,
    header: slotward_resp::Deferred,
    pairs: usize,
}

impl<'r> MapWriter<'r> {
    fn new(reply: &'r mut Reply) -> MapWriter<'r> {
        let header = reply.deferred_array();
        MapWriter { reply, header, pairs: 0 }
    }

    fn put(&mut self, name: &str, write: impl FnOnce(&mut Reply)) {
        self.reply.bulk(name.as_bytes());
        write(self.reply);
        self.pairs += 1;
    }

    fn text(&mut self, name: &str, text: &[u8]) {
        self.put(name, |reply| reply.bulk(text));
    }

    fn number(&mut self, name: &str, number: u64) {
        self.put(name, |reply| reply.unsigned(number));
    }

    fn double(&mut self, name: &str, number: f64) {
        self.put(name, |reply| reply.double(number));
    }

    fn map(&mut self, name: &str, write: impl FnOnce(&mut MapWriter<'_>)) {
        self.put(name, |reply| map(reply, write));
    }

    fn end(self) {
        self.reply.set_map_len(self.header, self.pairs);
    }
}

fn map(reply: &mut Reply, write: impl FnOnce(&mut MapWriter<'_>)) {
    let mut map = MapWriter::new(reply);
    write(&mut map);
    map.end();
}

fn list<T: AsRef<[u8]>>(reply: &mut Reply, items: &[T]) {
    reply.array(items.len());
    items.iter().for_each(|item| reply.bulk(item.as_ref()));
}

/// `FT.INFO name`. Entries are in Redis's order, because some clients read them by position.
pub(super) async fn info(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(1))?;
    // A transaction or a script cannot wait for other nodes.
    let stats = if call.live.settings.cluster_enabled && call.locked.is_none() {
        IndexStats::sum(fan_out::query_shards(call, &index, call.argv.from(2), false).await?)
    } else {
        catch_up(call, &index).await;
        IndexStats::of(call.node, &index)
    };
    let IndexStats { documents, records, share, .. } = stats;
    let cursors = call.node.search.cursors.count(&index.name);
    let definition = &*index.definition();
    let mut reply = MapWriter::new(call.reply);
    reply.text("index_name", &index.name);
    reply.put("index_options", |reply| list(reply, &option_names(definition)));
    reply.map("index_definition", |map| write_definition(map, definition));
    reply.put("attributes", |reply| {
        reply.array(definition.fields.len());
        definition.fields.iter().for_each(|field| write_field(reply, field));
    });
    reply.number("num_docs", documents);
    reply.number("max_doc_id", documents);
    reply.number("num_terms", stats.terms);
    reply.number("num_records", records);
    write_sizes(&mut reply, &stats);
    let ratio = |count: u64, total: u64| count as f64 / total.max(1) as f64;
    reply.double("records_per_doc_avg", ratio(records, documents));
    reply.double("bytes_per_record_avg", ratio(stats.bytes[0] as u64, records));
    reply.double("offsets_per_term_avg", 0.0);
    reply.double("offset_bits_per_record_avg", 0.0);
    reply.number("hash_indexing_failures", stats.failures.count);
    reply.double("total_indexing_time", stats.indexing_micros as f64 / 1000.0);
    reply.number("indexing", u64::from(share < 1.0));
    reply.double("percent_indexed", share);
    reply.number("number_of_uses", index.use_count.load(Ordering::Relaxed));
    reply.number("cleaning", 0);
    reply.map("gc_stats", |map| GC_STATS.iter().for_each(|name| map.double(name, 0.0)));
    reply.map("cursor_stats", |map| {
        map.number("global_idle", cursors.0 as u64);
        map.number("global_total", cursors.0 as u64);
        map.number("index_capacity", 128);
        map.number("index_total", cursors.1 as u64);
    });
    if let Some(words) = definition.stop_words.custom() {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        reply.put("stopwords_list", |reply| list(reply, &words));
    }
    reply.map("dialect_stats", |map| {
        for (number, dialect) in (1..).zip((1..).map_while(Dialect::new)) {
            map.number(&format!("dialect_{number}"), index.has_used_dialect(dialect).into());
        }
    });
    reply.map("Index Errors", |map| write_failures(map, &stats.failures));
    reply.put("field statistics", |reply| {
        reply.array(definition.fields.len());
        for (number, field) in definition.fields.iter().enumerate() {
            map(reply, |map| {
                map.text("identifier", &field.source);
                map.text("attribute", &field.name);
                let failures = &stats.field_failures.get(number).cloned().unwrap_or_default();
                map.map("Index Errors", |map| write_failures(map, failures));
            });
        }
    });
    reply.end();
    Ok(())
}

/// The index options, as `FT.CREATE` keywords.
fn option_names(definition: &Definition) -> Vec<&'static str> {
    let options = &definition.options;
    let text_fields =
        definition.fields.iter().filter(|field| matches!(field.kind, FieldKind::Text(_)));
    let names = [
        (options.no_offsets, "NOOFFSETS"),
        (options.no_highlights || options.no_offsets, "NOHL"),
        (options.no_fields, "NOFIELDS"),
        (options.no_frequencies, "NOFREQS"),
        (options.many_text_fields || text_fields.count() > 32, "MAXTEXTFIELDS"),
    ];
    names.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
}

fn write_definition(map: &mut MapWriter<'_>, definition: &Definition) {
    let key_type = match definition.key_type {
        KeyType::Hash => "HASH",
        KeyType::Json => "JSON",
    };
    map.text("key_type", key_type.as_bytes());
    map.put("prefixes", |reply| list(reply, &definition.prefixes));
    if let Some(filter) = &definition.filter {
        map.text("filter", filter);
    }
    if definition.language != slotward_search::Language::default() {
        map.text("default_language", definition.language.name().as_bytes());
    }
    if let Some(field) = &definition.language_field {
        map.text("language_field", field);
    }
    map.double("default_score", definition.score);
    if let Some(field) = &definition.score_field {
        map.text("score_field", field);
    }
    if let Some(field) = &definition.payload_field {
        map.text("payload_field", field);
    }
}

/// Writes a field. Flags go at the end in RESP2, and in a separate list in RESP3.
fn write_field(reply: &mut Reply, field: &Field) {
    let flags = flags(field);
    let is_resp3 = reply.protocol() != Protocol::Resp2;
    let mut map = MapWriter::new(reply);
    map.text("identifier", &field.source);
    map.text("attribute", &field.name);
    map.text("type", field.kind.name().as_bytes());
    match &field.kind {
        FieldKind::Text(options) => map.double("WEIGHT", options.weight),
        FieldKind::Tag(options) => map.text("SEPARATOR", options.separator.as_slice()),
        FieldKind::Shape(surface) => map.text("coord_system", surface.name().as_bytes()),
        FieldKind::Vector(options) => {
            let hnsw = match &options.algorithm {
                VectorAlgorithm::Flat => None,
                VectorAlgorithm::Hnsw(hnsw) => Some(hnsw),
            };
            map.text("algorithm", if hnsw.is_some() { b"HNSW" } else { b"FLAT" });
            map.text("data_type", options.element_type.name().as_bytes());
            map.number("dim", options.dimensions as u64);
            map.text("distance_metric", options.metric.name().as_bytes());
            if let Some(hnsw) = hnsw {
                map.number("M", hnsw.links as u64);
                map.number("ef_construction", hnsw.ef_construction as u64);
            }
        }
        _ => {}
    }
    if is_resp3 {
        map.put("flags", |reply| list(reply, &flags));
        map.end();
        return;
    }
    let MapWriter { reply, header, pairs } = map;
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.set_len(header, pairs * 2 + flags.len());
}

fn flags(field: &Field) -> Vec<&'static str> {
    let (no_stem, suffixes, case_sensitive) = match &field.kind {
        FieldKind::Text(options) => (options.no_stem, options.suffix_trie, false),
        FieldKind::Tag(options) => (false, options.suffix_trie, options.case_sensitive),
        _ => (false, false, false),
    };
    let names = [
        (case_sensitive, "CASESENSITIVE"),
        (field.sortable, "SORTABLE"),
        (field.sortable && field.unnormalized, "UNF"),
        (no_stem, "NOSTEM"),
        (field.no_index, "NOINDEX"),
        (suffixes, "WITHSUFFIXTRIE"),
        (field.index_empty, "INDEXEMPTY"),
        (field.index_missing, "INDEXMISSING"),
    ];
    names.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
}

fn write_sizes(map: &mut MapWriter<'_>, stats: &IndexStats) {
    for (name, bytes) in SIZES.into_iter().zip(stats.bytes) {
        map.double(name, bytes as f64 / f64::from(1 << 20));
        if name == "vector_index_sz_mb" {
            // Blocks are not counted. Each term has at least one.
            map.number("total_inverted_index_blocks", stats.terms);
        }
    }
}

fn write_failures(map: &mut MapWriter<'_>, failures: &IndexingFailures) {
    let (key, error) =
        failures.last.as_ref().map_or((&b"N/A"[..], "N/A"), |(key, error)| (key, error));
    map.number("indexing failures", failures.count);
    map.text("last indexing error", error.as_bytes());
    map.text("last indexing error key", key);
}
