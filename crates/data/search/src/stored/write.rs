//! Serializes a definition.

use slotward_types::WriteParts;

use super::format::{
    LANGUAGES, METRICS, NO_SORT_INDEX, NO_TIMEOUT, NUMBER_TYPES, VECTOR_CAPACITY, field_bit,
    index_bit, kind,
};
use crate::{
    Definition, Field, FieldKind, IndexOptions, KeyType, Surface, VectorAlgorithm, VectorOptions,
};

/// Writes one index. The data of [`INDEX_MODULE_TYPE`](super::INDEX_MODULE_TYPE) is the number of
/// indexes, followed by each of them.
pub fn write_index(
    out: &mut dyn WriteParts,
    name: &[u8],
    definition: &Definition,
    aliases: &[&[u8]],
) {
    write_text(out, name);
    out.number(index_flags(definition));
    out.number(definition.fields.len() as u64);
    let mut text_fields = 0;
    let mut sortable_fields = 0;
    for field in &definition.fields {
        write_field(out, field, &mut text_fields, &mut sortable_fields);
    }
    write_text(out, if definition.key_type == KeyType::Json { b"JSON" } else { b"HASH" });
    out.number(definition.prefixes.len() as u64);
    definition.prefixes.iter().for_each(|prefix| write_text(out, prefix));
    write_optional_text(out, definition.filter.as_deref());
    write_optional_text(out, definition.language_field.as_deref());
    write_optional_text(out, definition.score_field.as_deref());
    write_optional_text(out, definition.payload_field.as_deref());
    out.double(definition.score);
    let language = definition.language.name();
    let number = LANGUAGES.iter().position(|known| *known == language);
    out.number(number.expect("every language has an ID") as u64);
    if let Some(words) = definition.stop_words.custom() {
        out.number(words.len() as u64);
        words.iter().for_each(|word| out.string(word.as_bytes()));
    }
    let synonyms: Vec<_> = definition.synonyms.words().collect();
    if !synonyms.is_empty() {
        out.number(synonyms.len() as u64);
        for (word, groups) in synonyms {
            let groups: Vec<&[u8]> = groups.collect();
            write_text(out, word.as_bytes());
            out.number(groups.len() as u64);
            groups.iter().for_each(|group| write_text(out, group));
        }
    }
    out.number(
        definition.temporary_seconds.map_or(NO_TIMEOUT, |seconds| seconds.saturating_mul(1000)),
    );
    out.number(aliases.len() as u64);
    aliases.iter().for_each(|alias| write_text(out, alias));
}

fn index_flags(definition: &Definition) -> u64 {
    let IndexOptions {
        no_offsets,
        no_highlights,
        no_fields,
        no_frequencies,
        many_text_fields,
        skip_initial_scan,
    } = definition.options;
    let any = |predicate: fn(&Field) -> bool| definition.fields.iter().any(predicate);
    let has_suffixes =
        |field: &Field| matches!(&field.kind, FieldKind::Text(options) if options.suffix_trie);
    let has_texts = |field: &Field| {
        matches!(&field.kind, FieldKind::Text(_) | FieldKind::Tag(_)) && !field.index_empty
    };
    let is_phonetic =
        |field: &Field| matches!(&field.kind, FieldKind::Text(options) if options.phonetic);
    let bits = [
        (index_bit::OFFSETS, !no_offsets),
        (index_bit::FIELDS, !no_fields),
        (index_bit::FREQUENCIES, !no_frequencies),
        (index_bit::HIGHLIGHTS, !no_highlights && !no_offsets),
        (index_bit::MANY_TEXT_FIELDS, many_text_fields),
        (index_bit::SKIPS_SCAN, skip_initial_scan),
        (index_bit::STOP_WORDS, definition.stop_words.custom().is_some()),
        (index_bit::TEMPORARY, definition.temporary_seconds.is_some()),
        (index_bit::ALIASES, any(|field| field.name != field.source)),
        (index_bit::VECTORS, any(|field| matches!(field.kind, FieldKind::Vector(_)))),
        (index_bit::SHAPES, any(|field| matches!(field.kind, FieldKind::Shape(_)))),
        (index_bit::SUFFIXES, any(has_suffixes)),
        (index_bit::TEXTS, any(has_texts)),
        (index_bit::PHONETIC, any(is_phonetic)),
        (index_bit::SYNONYMS, definition.synonyms.words().next().is_some()),
    ];
    bits.into_iter().filter(|(_, is_set)| *is_set).map(|(bit, _)| bit).sum()
}

fn write_field(
    out: &mut dyn WriteParts,
    field: &Field,
    text_fields: &mut u64,
    sortable_fields: &mut u64,
) {
    write_text(out, &field.name);
    write_optional_text(out, (field.name != field.source).then_some(&*field.source));
    let is_phonetic = matches!(&field.kind, FieldKind::Text(options) if options.phonetic);
    let (kind, no_stem, suffixes) = match &field.kind {
        FieldKind::Text(options) => (kind::TEXT, options.no_stem, options.suffix_trie),
        FieldKind::Tag(options) => (kind::TAG, false, options.suffix_trie),
        FieldKind::Numeric => (kind::NUMERIC, false, false),
        FieldKind::Geo => (kind::GEO, false, false),
        FieldKind::Shape(_) => (kind::SHAPE, false, false),
        FieldKind::Vector(_) => (kind::VECTOR, false, false),
    };
    out.number(kind);
    let bits = [
        (field_bit::SORTABLE, field.sortable),
        (field_bit::UNNORMALIZED, field.sortable && field.unnormalized),
        (field_bit::NO_STEM, no_stem),
        (field_bit::NO_INDEX, field.no_index),
        (field_bit::PHONETIC, is_phonetic),
        (field_bit::SUFFIXES, suffixes),
        (field_bit::EMPTY, field.index_empty),
        (field_bit::MISSING, field.index_missing),
    ];
    out.number(bits.into_iter().filter(|(_, is_set)| *is_set).map(|(bit, _)| bit).sum());
    if field.sortable {
        out.number(*sortable_fields);
        *sortable_fields += 1;
    } else {
        out.number(NO_SORT_INDEX);
    }
    match &field.kind {
        FieldKind::Text(options) => {
            out.number(*text_fields);
            out.double(options.weight);
            *text_fields += 1;
        }
        FieldKind::Tag(options) => {
            // The other bits make Redis trim whitespace, which it always does.
            out.number(6 | u64::from(options.case_sensitive));
            out.string(&[options.separator.unwrap_or(0)]);
        }
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Shape(surface) => out.number(u64::from(*surface == Surface::Spherical)),
        FieldKind::Vector(options) => write_vector(out, options),
    }
}

fn write_vector(out: &mut dyn WriteParts, options: &VectorOptions) {
    let to_id = |found: Option<usize>| found.expect("every variant has an ID") as u64;
    let number = to_id(NUMBER_TYPES.iter().position(|known| *known == options.element_type));
    let metric = to_id(METRICS.iter().position(|known| *known == options.metric));
    out.number((options.dimensions * options.element_type.bytes()) as u64);
    match &options.algorithm {
        VectorAlgorithm::Flat => out.number(0),
        VectorAlgorithm::Hnsw(_) => [2, 1, 0].into_iter().for_each(|number| out.number(number)),
    }
    for part in [number, options.dimensions as u64, metric, 0, VECTOR_CAPACITY] {
        out.number(part);
    }
    match &options.algorithm {
        VectorAlgorithm::Flat => out.number(VECTOR_CAPACITY),
        VectorAlgorithm::Hnsw(hnsw) => {
            for part in [hnsw.links, hnsw.ef_construction, hnsw.ef_runtime] {
                out.number(part as u64);
            }
        }
    }
}

/// Writes a NUL-terminated string.
fn write_text(out: &mut dyn WriteParts, text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn write_optional_text(out: &mut dyn WriteParts, text: Option<&[u8]>) {
    out.number(u64::from(text.is_some()));
    if let Some(text) = text {
        write_text(out, text);
    }
}
