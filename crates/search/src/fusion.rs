//! `COMBINE`: one order out of two, that of a text search and that of a vector search.

use crate::arguments::{Arguments, OUTSIDE};
use crate::definition::Metric;
use crate::error::{SearchError, text};

/// How two orders become one.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fusion {
    /// `RRF`: by the places in both orders.
    Ranks {
        /// `CONSTANT`: the higher, the less the first places count.
        constant: f64,
        /// `WINDOW`: how many documents of each order count.
        window: usize,
    },
    /// `LINEAR`: by the scores.
    Scores {
        /// `ALPHA`: how much that of the text search counts.
        text: f64,
        /// `BETA`: how much the nearness of the vectors counts.
        vector: f64,
        /// `WINDOW`: how many documents of each order count.
        window: usize,
    },
}

/// Documents of each order that count unless the query says something else.
const WINDOW: usize = 20;

impl Default for Fusion {
    fn default() -> Fusion {
        Fusion::Ranks { constant: 60.0, window: WINDOW }
    }
}

impl Fusion {
    /// Reads what stands behind `COMBINE`: a method, a count, names and values. Also gives the name of the score.
    pub(crate) fn parse<'a>(
        rest: &mut Arguments<'a>,
    ) -> Result<(Fusion, Option<&'a [u8]>), SearchError> {
        let method = rest.value("COMBINE")?;
        let mut fusion = match method.to_ascii_uppercase().as_slice() {
            b"RRF" => Fusion::default(),
            b"LINEAR" => Fusion::Scores { text: 0.3, vector: 0.7, window: WINDOW },
            _ => {
                let text = format!("Unknown fusion method `{}` for COMBINE", text(method));
                return Err(SearchError::new(text));
            }
        };
        let (shown, mut score_as) = (text(method), None);
        let mut list = Arguments::new(rest.list(&shown)?);
        while !list.is_empty() {
            if list.has("YIELD_SCORE_AS") {
                score_as = Some(list.value("YIELD_SCORE_AS")?);
            } else {
                fusion.read(&mut list, &shown)?;
            }
        }
        Ok((fusion, score_as))
    }

    fn read(&mut self, list: &mut Arguments<'_>, method: &str) -> Result<(), SearchError> {
        let (value, name) = match self {
            Fusion::Ranks { constant, .. } if list.has("CONSTANT") => (constant, "CONSTANT"),
            Fusion::Scores { text, .. } if list.has("ALPHA") => (text, "ALPHA"),
            Fusion::Scores { vector, .. } if list.has("BETA") => (vector, "BETA"),
            Fusion::Ranks { window, .. } | Fusion::Scores { window, .. } if list.has("WINDOW") => {
                *window = list.positive("WINDOW")?;
                return Ok(());
            }
            _ => {
                let word = list.next().map(text).unwrap_or_default();
                return Err(SearchError::new(format!("Unknown argument `{word}` for {method}")));
            }
        };
        *value = list.number(name)?;
        let fits = value.is_finite() && *value >= 0.0;
        if fits { Ok(()) } else { Err(SearchError::arguments(name, OUTSIDE)) }
    }

    /// How many documents of each order count.
    pub(crate) fn window(&self) -> usize {
        let (Fusion::Ranks { window, .. } | Fusion::Scores { window, .. }) = self;
        *window
    }

    /// What a document gets for its place in one of the orders, and for its score there.
    pub(crate) fn share(&self, is_text: bool, place: usize, score: f64) -> f64 {
        match *self {
            Fusion::Ranks { constant, .. } => 1.0 / (constant + place as f64 + 1.0),
            Fusion::Scores { text, .. } if is_text => text * score,
            Fusion::Scores { vector, .. } => vector * score,
        }
    }
}

impl Metric {
    /// How near vectors are, from 0 to 1 for those of length 1, when this is their distance.
    pub(crate) fn nearness(self, distance: f64) -> f64 {
        match self {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
        }
    }
}
