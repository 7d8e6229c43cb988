//! `COMBINE`: fuses the rankings of a text search and a vector search.

use crate::arguments::{Arguments, OUT_OF_BOUNDS};
use crate::definition::Metric;
use crate::error::{SearchError, text};

/// A fusion method.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fusion {
    /// `RRF`: reciprocal rank fusion.
    ReciprocalRank {
        /// `CONSTANT`: higher values reduce the advantage of top ranks.
        constant: f64,
        /// `WINDOW`: number of documents taken from each ranking.
        window: usize,
    },
    /// `LINEAR`: weighted sum of scores.
    Linear {
        /// `ALPHA`: weight of the text score.
        text: f64,
        /// `BETA`: weight of the vector similarity.
        vector: f64,
        /// `WINDOW`: number of documents taken from each ranking.
        window: usize,
    },
}

/// Default `WINDOW`.
const DEFAULT_WINDOW: usize = 20;

impl Default for Fusion {
    fn default() -> Fusion {
        Fusion::ReciprocalRank { constant: 60.0, window: DEFAULT_WINDOW }
    }
}

impl Fusion {
    /// Parses the arguments after `COMBINE`: a method, a count, and name-value pairs. Also returns
    /// the score's alias.
    pub(crate) fn parse<'a>(
        rest: &mut Arguments<'a>,
    ) -> Result<(Fusion, Option<&'a [u8]>), SearchError> {
        let method = rest.value("COMBINE")?;
        let mut fusion = match method.to_ascii_uppercase().as_slice() {
            b"RRF" => Fusion::default(),
            b"LINEAR" => Fusion::Linear { text: 0.3, vector: 0.7, window: DEFAULT_WINDOW },
            _ => {
                let text = format!("Unknown fusion method `{}` for COMBINE", text(method));
                return Err(SearchError::new(text));
            }
        };
        let method_name = text(method);
        let mut score_alias = None;
        let mut list = Arguments::new(rest.list(&method_name)?);
        while !list.is_empty() {
            if list.consume("YIELD_SCORE_AS") {
                score_alias = Some(list.value("YIELD_SCORE_AS")?);
            } else {
                fusion.read(&mut list, &method_name)?;
            }
        }
        Ok((fusion, score_alias))
    }

    fn read(&mut self, list: &mut Arguments<'_>, method: &str) -> Result<(), SearchError> {
        let (value, name) = match self {
            Fusion::ReciprocalRank { constant, .. } if list.consume("CONSTANT") => {
                (constant, "CONSTANT")
            }
            Fusion::Linear { text, .. } if list.consume("ALPHA") => (text, "ALPHA"),
            Fusion::Linear { vector, .. } if list.consume("BETA") => (vector, "BETA"),
            Fusion::ReciprocalRank { window, .. } | Fusion::Linear { window, .. }
                if list.consume("WINDOW") =>
            {
                *window = list.positive("WINDOW")?;
                return Ok(());
            }
            _ => {
                let word = list.next().map(text).unwrap_or_default();
                return Err(SearchError::new(format!("Unknown argument `{word}` for {method}")));
            }
        };
        *value = list.number(name)?;
        let is_valid = value.is_finite() && *value >= 0.0;
        if is_valid { Ok(()) } else { Err(SearchError::bad_arguments(name, OUT_OF_BOUNDS)) }
    }

    /// Number of documents taken from each ranking.
    pub(crate) fn window(&self) -> usize {
        let (Fusion::ReciprocalRank { window, .. } | Fusion::Linear { window, .. }) = self;
        *window
    }

    /// One ranking's contribution to a document's fused score.
    pub(crate) fn contribution(&self, is_text: bool, rank: usize, score: f64) -> f64 {
        match *self {
            Fusion::ReciprocalRank { constant, .. } => 1.0 / (constant + rank as f64 + 1.0),
            Fusion::Linear { text, .. } if is_text => text * score,
            Fusion::Linear { vector, .. } => vector * score,
        }
    }
}

impl Metric {
    /// Converts a distance to a similarity, which is between 0 and 1 for unit vectors.
    pub(crate) fn similarity(self, distance: f64) -> f64 {
        match self {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
        }
    }
}
