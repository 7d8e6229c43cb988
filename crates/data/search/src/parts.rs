//! Helpers for the RDB encoding of Redis's search module.

use slotward_types::WriteParts;

/// Writes a NUL-terminated string.
pub(crate) fn write_text(out: &mut (impl WriteParts + ?Sized), text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

/// An in-memory payload for tests.
#[cfg(test)]
pub(crate) mod tests {
    use std::collections::VecDeque;

    use slotward_types::{InvalidParts, ReadParts};

    use super::*;

    const DAMAGED: InvalidParts = InvalidParts("parts");

    #[derive(Debug, Clone, PartialEq)]
    pub(crate) enum Part {
        Number(u64),
        Double(f64),
        Text(Vec<u8>),
    }

    #[derive(Debug, Clone, Default)]
    pub(crate) struct Parts(pub(crate) VecDeque<Part>);

    impl WriteParts for Parts {
        fn number(&mut self, number: u64) {
            self.0.push_back(Part::Number(number));
        }

        fn double(&mut self, number: f64) {
            self.0.push_back(Part::Double(number));
        }

        fn string(&mut self, bytes: &[u8]) {
            self.0.push_back(Part::Text(bytes.into()));
        }
    }

    impl ReadParts for Parts {
        type Error = InvalidParts;

        fn number(&mut self) -> Result<u64, InvalidParts> {
            match self.0.pop_front() {
                Some(Part::Number(number)) => Ok(number),
                _ => Err(DAMAGED),
            }
        }

        fn double(&mut self) -> Result<f64, InvalidParts> {
            match self.0.pop_front() {
                Some(Part::Double(number)) => Ok(number),
                _ => Err(DAMAGED),
            }
        }

        fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
            match self.0.pop_front() {
                Some(Part::Text(text)) => Ok(text),
                _ => Err(DAMAGED),
            }
        }
    }

    impl Parts {
        /// Formats all parts, showing NUL as `.`.
        pub(crate) fn show(&self) -> String {
            let show = |part: &Part| match part {
                Part::Number(u64::MAX) => "none".to_owned(),
                Part::Number(number) if *number > 1 << 60 => (*number as i64).to_string(),
                Part::Number(number) => number.to_string(),
                Part::Double(number) => format!("{number:.1}"),
                Part::Text(text) => String::from_utf8_lossy(text).replace('\0', "."),
            };
            self.0.iter().map(show).collect::<Vec<_>>().join(" ")
        }
    }
}
