//! Rows of the aggregation pipeline.

use crate::document::Locator;
use crate::value::Value;

/// A matching document, or a group of documents.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Row {
    /// The document's locator; `None` for a group.
    pub locator: Option<Locator>,
    /// The document's score.
    pub score: f64,
    /// The values, in column order.
    pub values: Vec<Value>,
}

impl Row {
    /// Memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        let heap_bytes: usize = self.values.iter().map(Value::heap_bytes).sum();
        size_of::<Row>() + self.values.len() * size_of::<Value>() + heap_bytes
    }
}
