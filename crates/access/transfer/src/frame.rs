//! The first and the last line of an export, which show whether it is complete.
//!
//! Input without them is accepted, because people and other programs write this format too.

use serde::Deserialize;

use crate::Error;
use crate::import::Line;

pub(crate) const HEADER: &str = "{\"export\":\"begin\"}\n";
pub(crate) const TRAILER: &str = "{\"export\":\"end\"}\n";
/// Spares nearly all other lines a second parse, and leaves room for white space.
const MARKER_BYTES_MAX: usize = 40;

#[derive(Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
enum Marker {
    Begin,
    End,
}

/// Parses the lines of an input, which may hold several exports.
#[derive(Debug, Default)]
pub struct LineParser {
    unfinished: i64,
}

impl LineParser {
    /// Returns `None` for a blank line, a header or a trailer.
    ///
    /// # Errors
    /// [`Error::Line`] if the line is invalid.
    pub fn parse(&mut self, number: u64, text: &[u8]) -> Result<Option<Line>, Error> {
        let text = slotward_config::strip_bom(text).unwrap_or(text);
        match (text.len() <= MARKER_BYTES_MAX).then(|| serde_json::from_slice(text)) {
            Some(Ok(Marker::Begin)) => self.unfinished += 1,
            Some(Ok(Marker::End)) => self.unfinished -= 1,
            _ => return Line::parse(number, text),
        }
        Ok(None)
    }

    /// Headers minus trailers so far. An input is incomplete if this is positive at its end.
    pub fn unfinished_exports(&self) -> i64 {
        self.unfinished
    }
}
