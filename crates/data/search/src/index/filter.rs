//! `FILTER` of `FT.CREATE`: an expression that documents must satisfy to be indexed.

use crate::aggregate::Expression;
use crate::definition::Definition;
use crate::document::{Content, Document, Item};
use crate::error::{SearchError, text as show};
use crate::run::TERMS;
use crate::value::Value;

/// The property name of the document's key.
const KEY: &[u8] = b"__key";

/// An expression over the content of a document.
#[derive(Debug)]
pub(crate) struct Filter {
    expression: Expression,
    /// The hash field or JSON path for each column.
    sources: Vec<Box<[u8]>>,
}

impl Filter {
    /// Parses an expression. It may reference schema fields and any other hash field.
    ///
    /// # Errors
    /// If the expression is invalid.
    pub(crate) fn parse(text: &[u8], definition: &Definition) -> Result<Filter, SearchError> {
        Filter::read(text, definition, true)
    }

    /// Parses an expression that may reference only schema fields.
    ///
    /// # Errors
    /// If the expression is invalid or references another field.
    pub(crate) fn parse_schema_only(
        text: &[u8],
        definition: &Definition,
    ) -> Result<Filter, SearchError> {
        Filter::read(text, definition, false)
    }

    fn read(
        text: &[u8],
        definition: &Definition,
        allow_any_field: bool,
    ) -> Result<Filter, SearchError> {
        let mut sources: Vec<Box<[u8]>> = Vec::new();
        let mut resolve = |name: &[u8]| {
            let field = definition.field(name).map(|number| &definition.fields[number]);
            if field.is_none() && !allow_any_field && name != TERMS {
                let text = format!("Property `{}` not loaded nor in pipeline", show(name));
                return Err(SearchError::new(text));
            }
            let source = field.map_or(name, |field| &field.source);
            let known = sources.iter().position(|known| **known == *source);
            Ok(known.unwrap_or_else(|| {
                sources.push(source.into());
                sources.len() - 1
            }))
        };
        let expression = Expression::parse(text, &mut resolve)?;
        Ok(Filter { expression, sources })
    }

    /// Whether the document should be indexed. False if a required value is missing.
    pub(super) fn accepts(&self, document: &impl Document) -> bool {
        // Let an unreadable document through, so that it counts as an indexing error.
        self.evaluate(document).unwrap_or(false)
            || self
                .sources
                .iter()
                .any(|source| document.read(source) == Content::One(Item::Unreadable))
    }

    /// Evaluates the filter. False if a required value is missing.
    ///
    /// # Errors
    /// If a value is invalid for the expression.
    pub(crate) fn evaluate(&self, document: &impl Document) -> Result<bool, SearchError> {
        let value = |source: &[u8]| match source {
            KEY => Value::text(document.key()),
            _ => value_of(&document.read(source)),
        };
        let row: Vec<Value> = self.sources.iter().map(|source| value(source)).collect();
        let has_null = row.iter().any(Value::is_null);
        self.expression.accepts(&row).or_else(|error| if has_null { Ok(false) } else { Err(error) })
    }
}

fn value_of(content: &Content<'_>) -> Value {
    let item_value = |item: &Item<'_>| match item {
        Item::Text(text) => Value::text(text),
        Item::Number(number) => (*number).into(),
        Item::Bool(is_true) => (*is_true).into(),
        Item::Numbers(_) | Item::Other | Item::Unreadable => Value::Null,
    };
    match content {
        Content::Missing => Value::Null,
        Content::One(item) => item_value(item),
        Content::List(items) => Value::List(items.iter().map(item_value).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hash with the key `book:1`.
    struct Book(&'static [(&'static str, &'static str)]);

    impl Document for Book {
        fn key(&self) -> &[u8] {
            b"book:1"
        }

        fn read(&self, source: &[u8]) -> Content<'_> {
            let found = self.0.iter().find(|(name, _)| name.as_bytes() == source);
            found.map_or(Content::Missing, |(_, text)| {
                Content::One(Item::Text(text.as_bytes().into()))
            })
        }
    }

    #[test]
    fn filter_selects_documents() {
        let words: Vec<&[u8]> = vec![b"SCHEMA", b"cost", b"AS", b"price", b"NUMERIC"];
        let definition = Definition::parse(&words).unwrap();
        let book = Book(&[("cost", "12"), ("shelf", "history")]);
        for (expression, want) in [
            ("@price > 10", true),
            ("@price > 12", false),
            ("@shelf == 'history' && @price < 20", true),
            ("@shelf == 'novels'", false),
            ("@pages > 10", false),
            ("!exists(@pages)", true),
            ("startswith(@__key, 'book:')", true),
            ("startswith(@__key, 'disc:')", false),
        ] {
            let filter = Filter::parse(expression.as_bytes(), &definition).unwrap();
            assert_eq!(filter.accepts(&book), want, "{expression}");
        }
        assert!(Filter::parse(b"@price >", &definition).is_err());
    }
}
