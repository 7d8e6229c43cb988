//! The `INFO` totals over all indexes, with Redis Stack's section and field names, which exporters
//! depend on.

use std::fmt::{Display, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_engine::Node;
use slotward_indexer::SearchIndex;
use slotward_search::{Definition, Dialect, Field, FieldKind, VectorAlgorithm};

/// Field types, in Redis's order.
const KINDS: [&str; 6] = ["Text", "Numeric", "Tag", "Geo", "Vector", "Geoshape"];

/// A field property's name and predicate.
type Property = (&'static str, fn(&Field) -> bool);

const PROPERTIES: [Property; 5] = [
    ("Sortable", |field| field.sortable),
    ("NoIndex", |field| field.no_index),
    ("CaseSensitive", |field| matches!(&field.kind, FieldKind::Tag(tag) if tag.case_sensitive)),
    ("Flat", |field| matches!(algorithm(field), Some(VectorAlgorithm::Flat))),
    ("HNSW", |field| matches!(algorithm(field), Some(VectorAlgorithm::Hnsw(_)))),
];

fn algorithm(field: &Field) -> Option<&VectorAlgorithm> {
    let FieldKind::Vector(options) = &field.kind else { return None };
    Some(&options.algorithm)
}

/// Writes the search sections. The caller has already written the first title.
pub(crate) fn write_summary(node: &Node, out: &mut String) {
    let indexes = node.search.all();
    line(out, "number_of_indexes", indexes.len());
    let unlinked =
        indexes.iter().map(|index| index.read(|content| content.index.unlinked_vectors()));
    line(out, "unlinked_vectors", unlinked.sum::<usize>());

    title(out, "fields_statistics");
    write_fields(out, &indexes.iter().map(|index| index.definition()).collect::<Vec<_>>());

    title(out, "memory");
    let bytes_of = |index: &Arc<SearchIndex>| {
        index.read(|content| content.index.sizes().total() + content.key_bytes())
    };
    let bytes: usize = indexes.iter().map(bytes_of).sum();
    let micros = indexes.iter().map(|index| index.indexing_micros.load(Ordering::Relaxed));
    line(out, "used_memory_indexes", bytes);
    line(out, "used_memory_indexes_human", bytes as f64 / f64::from(1 << 20));
    line(out, "total_indexing_time", micros.sum::<u64>() as f64 / 1000.0);

    title(out, "cursors");
    let (cursors, _) = node.search.cursors.count(b"");
    line(out, "global_idle", cursors);
    line(out, "global_total", cursors);

    title(out, "dialect_statistics");
    for (number, dialect) in (1..).zip((1..).map_while(Dialect::new)) {
        let is_used = indexes.iter().any(|index| index.has_used_dialect(dialect));
        line(out, &format!("dialect_{number}"), u8::from(is_used));
    }

    title(out, "runtime_configurations");
    let settings = &node.live.load().settings;
    line(out, "minimal_term_prefix", settings.search_min_prefix);
    line(out, "maximal_prefix_expansions", settings.search_max_prefix_expansions);
    line(out, "query_timeout_ms", settings.search_timeout);
    line(out, "timeout_policy", settings.search_on_timeout);
    line(out, "max_search_results", settings.search_max_search_results);
    line(out, "max_aggregate_results", settings.search_max_aggregate_results);
}

/// Writes a line per field type in use, such as `search_fields_tag:Tag=2,Sortable=1`.
fn write_fields(out: &mut String, definitions: &[Arc<Definition>]) {
    for kind in KINDS {
        let all = definitions.iter().flat_map(|definition| &definition.fields);
        let fields = all.filter(|field| field.kind.name().eq_ignore_ascii_case(kind));
        let properties =
            PROPERTIES.map(|(name, has)| (name, fields.clone().filter(|field| has(field)).count()));
        let counts = [(kind, fields.count())].into_iter().chain(properties);
        let counts: Vec<String> = counts
            .filter(|(_, count)| *count > 0)
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        if !counts.is_empty() {
            line(out, &format!("fields_{}", kind.to_lowercase()), counts.join(","));
        }
    }
}

fn title(out: &mut String, name: &str) {
    let _infallible = write!(out, "\r\n# search_{name}\r\n");
}

fn line(out: &mut String, name: &str, value: impl Display) {
    let _infallible = write!(out, "search_{name}:{value}\r\n");
}
