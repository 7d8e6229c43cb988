//! Reads the arguments of `FT.CREATE` and `FT.ALTER`.

use super::{
    Definition, FIELDS_MAX, Field, FieldKind, KeyType, Language, TEXT_FIELDS_MAX, TagOptions,
    TextOptions, VectorOptions,
};
use crate::arguments::{Arguments, OUT_OF_BOUNDS};
use crate::error::{SearchError, text};
use crate::index::Filter;
use crate::shape::Surface;
use crate::text::StopWords;

impl Definition {
    /// Parses the arguments after the index name in `FT.CREATE`.
    ///
    /// # Errors
    /// On an unknown option, a missing or invalid argument, or conflicting fields.
    pub fn parse(arguments: &[&[u8]]) -> Result<Definition, SearchError> {
        let mut definition = Definition::empty();
        let mut arguments = Arguments::new(arguments);
        while !arguments.consume("SCHEMA") {
            if arguments.is_empty() {
                return Err(SearchError::new("No schema found"));
            }
            definition.read_option(&mut arguments)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Box::default());
        }
        // `FT.ALTER` can add a field named like an option, such as `weight`. In the stored
        // definition it follows another field's options.
        let mut retry = arguments.preferring_fields();
        if let Err(error) = definition.add_fields(&mut arguments) {
            definition.fields.clear();
            definition.add_fields(&mut retry).map_err(|_| error)?;
        }
        if let Some(filter) = &definition.filter {
            Filter::parse(filter, &definition)?;
        }
        Ok(definition)
    }

    /// Adds the fields that follow `SCHEMA` or `SCHEMA ADD`. Adds none on error.
    ///
    /// # Errors
    /// As for [`parse`](Definition::parse).
    pub fn extend(&mut self, arguments: &[&[u8]]) -> Result<(), SearchError> {
        let old_len = self.fields.len();
        let result = self.add_fields(&mut Arguments::new(arguments));
        if result.is_err() {
            self.fields.truncate(old_len);
        }
        result
    }

    fn read_option(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        let Some(word) = arguments.next() else { return Ok(()) };
        let options = &mut self.options;
        match word.to_ascii_uppercase().as_slice() {
            b"ON" => {
                self.key_type = match arguments.value("ON")? {
                    name if name.eq_ignore_ascii_case(b"HASH") => KeyType::Hash,
                    name if name.eq_ignore_ascii_case(b"JSON") => KeyType::Json,
                    name => {
                        let name = text(name);
                        return Err(SearchError::new(format!("Invalid rule type: {name}")));
                    }
                }
            }
            b"PREFIX" => {
                self.prefixes =
                    arguments.list("PREFIX")?.iter().map(|&prefix| prefix.into()).collect();
            }
            b"FILTER" => self.filter = Some(arguments.value("FILTER")?.into()),
            b"LANGUAGE" => self.language = parse_language(arguments.value("LANGUAGE")?)?,
            b"LANGUAGE_FIELD" => {
                self.language_field = Some(arguments.value("LANGUAGE_FIELD")?.into());
            }
            b"SCORE" => {
                let score = arguments.number("SCORE").ok();
                let valid = score.filter(|score| (0.0..=1.0).contains(score));
                self.score = valid.ok_or(SearchError::new("Invalid score"))?;
            }
            b"SCORE_FIELD" => self.score_field = Some(arguments.value("SCORE_FIELD")?.into()),
            b"PAYLOAD_FIELD" => self.payload_field = Some(arguments.value("PAYLOAD_FIELD")?.into()),
            b"NOOFFSETS" => options.no_offsets = true,
            b"NOHL" => options.no_highlights = true,
            b"NOFIELDS" => options.no_fields = true,
            b"NOFREQS" => options.no_frequencies = true,
            b"MAXTEXTFIELDS" => options.many_text_fields = true,
            b"SKIPINITIALSCAN" => options.skip_initial_scan = true,
            // Ignored: indexing never blocks writers.
            b"ASYNC" => {}
            // Ignored: a legacy option of the module's first version.
            b"NOSCOREIDX" => {}
            // Ignored: in Redis 8 it only makes the query `*` faster.
            b"INDEXALL" => drop(arguments.value("INDEXALL")?),
            b"TEMPORARY" => self.temporary_seconds = Some(arguments.number("TEMPORARY")?),
            b"STOPWORDS" => self.stop_words = StopWords::new(arguments.list("STOPWORDS")?),
            _ => return Err(SearchError::new(format!("Unknown argument `{}`", text(word)))),
        }
        Ok(())
    }

    fn add_fields(&mut self, arguments: &mut Arguments<'_>) -> Result<(), SearchError> {
        if arguments.is_empty() {
            return Err(SearchError::new("Fields arguments are missing"));
        }
        while let Some(source) = arguments.next() {
            let field = self.read_field(source, arguments)?;
            if self.fields.len() == FIELDS_MAX {
                return Err(SearchError::new(format!("Schema is limited to {FIELDS_MAX} fields")));
            }
            if self.field(&field.name).is_some() {
                let name = text(&field.name);
                return Err(SearchError::new(format!("Duplicate field in schema - {name}")));
            }
            self.fields.push(field);
        }
        Ok(())
    }

    fn read_field(
        &self,
        source: &[u8],
        arguments: &mut Arguments<'_>,
    ) -> Result<Field, SearchError> {
        let name = if arguments.consume("AS") {
            arguments.next().ok_or(SearchError::new("AS requires an argument"))?
        } else {
            source
        };
        let Some(kind) = arguments.next() else {
            let name = text(name);
            return Err(SearchError::new(format!("Field `{name}` does not have a type")));
        };
        let mut options = CommonOptions::default();
        let kind = match kind.to_ascii_uppercase().as_slice() {
            b"TEXT" => FieldKind::Text(self.read_text(arguments, &mut options)?),
            b"TAG" => FieldKind::Tag(self.read_tag(arguments, &mut options)?),
            b"NUMERIC" => FieldKind::Numeric,
            b"GEO" => FieldKind::Geo,
            b"VECTOR" => FieldKind::Vector(VectorOptions::parse(arguments)?),
            b"GEOSHAPE" if arguments.consume("FLAT") => FieldKind::Shape(Surface::Flat),
            b"GEOSHAPE" => {
                arguments.consume("SPHERICAL");
                FieldKind::Shape(Surface::Spherical)
            }
            _ => {
                let name = text(name);
                return Err(SearchError::new(format!("Invalid field type for field `{name}`")));
            }
        };
        while options.read_index_missing(arguments) {}
        let keeps_case = matches!(&kind, FieldKind::Tag(tag) if tag.case_sensitive);
        let mut field = Field {
            source: source.into(),
            name: name.into(),
            // Numbers, JSON values and case-sensitive tags are never normalized for sorting.
            unnormalized: kind == FieldKind::Numeric
                || keeps_case
                || self.key_type == KeyType::Json,
            kind,
            sortable: false,
            no_index: false,
            index_missing: options.index_missing,
            index_empty: options.index_empty,
        };
        // `SORTABLE` and `NOINDEX` come last, so the next field may have the name of any other
        // option.
        while !matches!(field.kind, FieldKind::Vector(_)) {
            if arguments.consume("SORTABLE") {
                field.sortable = true;
                if field.kind != FieldKind::Geo {
                    field.unnormalized |= arguments.consume("UNF");
                }
            } else if arguments.consume("NOINDEX") {
                field.no_index = true;
            } else {
                break;
            }
        }
        if field.no_index && field.index_missing {
            return Err(SearchError::new(format!(
                "'Field `{}` cannot be defined with both `NOINDEX` and `INDEXMISSING`'",
                text(name)
            )));
        }
        Ok(field)
    }

    fn read_text(
        &self,
        arguments: &mut Arguments<'_>,
        common: &mut CommonOptions,
    ) -> Result<TextOptions, SearchError> {
        let text_fields =
            self.fields.iter().filter(|field| matches!(field.kind, FieldKind::Text(_)));
        let bit = u8::try_from(text_fields.count()).expect("there are at most 128 text fields");
        if usize::from(bit) == TEXT_FIELDS_MAX {
            let text = format!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields");
            return Err(SearchError::new(text));
        }
        let mut options =
            TextOptions { bit, weight: 1.0, no_stem: false, suffix_trie: false, phonetic: false };
        loop {
            if arguments.consume("WEIGHT") {
                options.weight = arguments.number("weight")?;
                if !options.weight.is_finite() {
                    return Err(SearchError::bad_arguments("weight", OUT_OF_BOUNDS));
                }
            } else if arguments.consume("NOSTEM") {
                options.no_stem = true;
            } else if arguments.consume("WITHSUFFIXTRIE") {
                options.suffix_trie = true;
            } else if arguments.consume("PHONETIC") {
                let missing = SearchError::new("PHONETIC requires an argument");
                check_phonetic_matcher(arguments.next().ok_or(missing)?)?;
                options.phonetic = true;
            } else if !common.read_index_missing(arguments) && !common.read_index_empty(arguments) {
                return Ok(options);
            }
        }
    }

    fn read_tag(
        &self,
        arguments: &mut Arguments<'_>,
        common: &mut CommonOptions,
    ) -> Result<TagOptions, SearchError> {
        let separator = if self.key_type == KeyType::Json { None } else { Some(b',') };
        let mut options = TagOptions { separator, case_sensitive: false, suffix_trie: false };
        loop {
            if arguments.consume("SEPARATOR") {
                let given = arguments.next();
                let given = given.ok_or(SearchError::new("SEPARATOR requires an argument"))?;
                let [separator] = given else {
                    return Err(SearchError::new(format!(
                        "Tag separator must be a single character. Got `{}`",
                        text(given)
                    )));
                };
                options.separator = Some(*separator);
            } else if arguments.consume("CASESENSITIVE") {
                options.case_sensitive = true;
            } else if arguments.consume("WITHSUFFIXTRIE") {
                options.suffix_trie = true;
            } else if !common.read_index_missing(arguments) && !common.read_index_empty(arguments) {
                return Ok(options);
            }
        }
    }
}

/// Options shared by several field types, interleaved with the type-specific ones.
#[derive(Default)]
struct CommonOptions {
    index_missing: bool,
    index_empty: bool,
}

impl CommonOptions {
    fn read_index_missing(&mut self, arguments: &mut Arguments<'_>) -> bool {
        let found = arguments.consume("INDEXMISSING");
        self.index_missing |= found;
        found
    }

    fn read_index_empty(&mut self, arguments: &mut Arguments<'_>) -> bool {
        let found = arguments.consume("INDEXEMPTY");
        self.index_empty |= found;
        found
    }
}

/// Redis supports one algorithm and accepts four languages, which it treats identically.
fn check_phonetic_matcher(name: &[u8]) -> Result<(), SearchError> {
    if [&b"dm:en"[..], b"dm:fr", b"dm:pt", b"dm:es"].contains(&name) {
        return Ok(());
    }
    Err(SearchError::new(
        "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double metaphone \
         (dm). Supported languages: English (en), French (fr), Portuguese (pt) and Spanish (es)",
    ))
}

/// Parses a language name.
fn parse_language(name: &[u8]) -> Result<Language, SearchError> {
    Language::from_name(name).ok_or(SearchError::new("Invalid language"))
}
