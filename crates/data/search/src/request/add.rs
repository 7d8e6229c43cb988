//! Arguments of the legacy `FT.ADD`, still sent by clients that predate indexing through `HSET`.

use crate::arguments::{Arguments, parse};
use crate::definition::{Definition, Language};
use crate::document::Document;
use crate::error::{SearchError, text};
use crate::index::Filter;

/// An `FT.ADD`: a hash to be written.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AddRequest<'a> {
    /// `REPLACE`: the document may exist.
    pub replaces: bool,
    /// `PARTIAL`: keeps the other fields.
    pub is_partial: bool,
    /// `NOCREATE`: the document must exist.
    pub must_exist: bool,
    /// Field-value pairs, including score, language and payload.
    pub fields: Vec<(&'a [u8], &'a [u8])>,
    /// `IF`
    condition: Option<&'a [u8]>,
}

impl<'a> AddRequest<'a> {
    /// Whether the request has an `IF` condition, which reads the document.
    pub fn has_condition(&self) -> bool {
        self.condition.is_some()
    }

    /// Parses the arguments after the key: score, options and fields.
    ///
    /// # Errors
    /// If an argument is unknown, missing or invalid.
    pub fn parse(
        arguments: &'a [&'a [u8]],
        definition: &'a Definition,
    ) -> Result<AddRequest<'a>, SearchError> {
        let mut rest = Arguments::new(arguments);
        let score_arg = rest.next().unwrap_or_default();
        let score: f64 =
            parse(score_arg).ok_or(SearchError::new("Could not parse document score"))?;
        if !(0.0..=1.0).contains(&score) {
            return Err(SearchError::new("Score must be between 0 and 1"));
        }
        let mut request = AddRequest::default();
        let mut language = None;
        let mut payload = None;
        while !rest.consume("FIELDS") {
            let word = rest.next().ok_or(SearchError::new("No field list found"))?;
            match word.to_ascii_uppercase().as_slice() {
                b"REPLACE" => request.replaces = true,
                b"PARTIAL" => request.is_partial = true,
                b"NOCREATE" => request.must_exist = true,
                // Ignored: an index cannot hold a document without a key.
                b"NOSAVE" => {}
                b"LANGUAGE" => language = Some(rest.value("LANGUAGE")?),
                b"PAYLOAD" => payload = Some(rest.value("PAYLOAD")?),
                b"IF" => request.condition = Some(rest.value("IF")?),
                _ => {
                    let word = text(word);
                    return Err(SearchError::new(format!("Unknown keyword `{word}` provided")));
                }
            }
        }
        let (pairs, []) = arguments[arguments.len() - rest.len()..].as_chunks::<2>() else {
            return Err(SearchError::new("Fields must be specified in FIELD VALUE pairs"));
        };
        if language.is_some_and(|name| Language::from_name(name).is_none()) {
            return Err(SearchError::new("Unsupported language"));
        }
        request.fields = pairs.iter().map(|[field, value]| (*field, *value)).collect();
        let score = (score < 1.0 || request.is_partial).then_some(score_arg);
        let metadata = [
            definition.score_source().zip(score),
            definition.language_source().zip(language),
            definition.payload_source().zip(payload),
        ];
        request.fields.extend(metadata.into_iter().flatten());
        Ok(request)
    }

    /// Whether `IF` allows replacing an existing document. False if a referenced value is missing.
    ///
    /// # Errors
    /// If the condition is not a valid expression over schema fields, or fails to evaluate.
    pub fn allows(
        &self,
        definition: &Definition,
        document: &impl Document,
    ) -> Result<bool, SearchError> {
        let Some(condition) = self.condition else { return Ok(true) };
        Filter::parse_schema_only(condition, definition)?.evaluate(document)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(line: &str) -> Result<String, String> {
        let definition = Definition::parse(&[b"SCORE_FIELD", b"rank", b"SCHEMA", b"t", b"TEXT"]);
        let (definition, words) = (definition.unwrap(), line.split(' ').map(str::as_bytes));
        let words: Vec<&[u8]> = words.collect();
        let request = AddRequest::parse(&words, &definition).map_err(|error| error.to_string())?;
        Ok(request.fields.iter().fold(String::new(), |all, (field, value)| {
            format!("{all}{}={} ", text(field), text(value))
        }))
    }

    #[test]
    fn score_language_and_payload_become_fields() {
        assert_eq!(fields("1 FIELDS t x").unwrap(), "t=x ");
        assert_eq!(fields("1 REPLACE PARTIAL FIELDS").unwrap(), "rank=1 ");
        let all = fields("0.5 LANGUAGE french PAYLOAD p FIELDS t x").unwrap();
        assert_eq!(all, "t=x rank=0.5 __language=french __payload=p ");
    }

    #[test]
    fn invalid_arguments_are_reported() {
        for (line, want) in [
            ("x FIELDS", "Could not parse document score"),
            ("nan FIELDS", "Score must be between 0 and 1"),
            ("1", "No field list found"),
            ("1 NOW FIELDS", "Unknown keyword `NOW` provided"),
            ("1 FIELDS t", "Fields must be specified in FIELD VALUE pairs"),
            ("1 LANGUAGE x FIELDS", "Unsupported language"),
        ] {
            assert_eq!(fields(line).unwrap_err(), want);
        }
    }
}
