//! How well a document fits.

use super::cursor::{Cursor, Kind, all_at, first_at};
use super::positions::distance;
use crate::documents::{Documents, Weights};

/// `BM25STD`: how soon more of the same word counts no more.
const SATURATION: f64 = 1.2;

/// `BM25STD`: how much long documents are held back.
const LENGTH_WEIGHT: f64 = 0.75;

/// `BM25STD.TANH`: what scores are divided by before they are bent, as in Redis 8.
const BEND: f64 = 4.0;

/// A way to compute scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scorer {
    /// `TFIDF`, the default of Redis before 8: by the document's most frequent word.
    Tfidf,
    /// `TFIDF.DOCNORM`: by its length.
    TfidfDocNorm,
    /// `BM25`: an older form.
    Bm25,
    /// `BM25STD`, the default from Redis 8 on.
    #[default]
    Bm25Std,
    /// `BM25STD.TANH`: the same, bent to stay below 1.
    Bm25StdTanh,
    /// `BM25STD.NORM`: the same, as parts of the highest one.
    Bm25StdNorm,
    /// `DISMAX`: frequencies alone.
    DisMax,
    /// `DOCSCORE`: what the document says of itself.
    DocScore,
    /// `HAMMING`: by the bits in which its payload differs from that of the query.
    Hamming,
}

impl Scorer {
    /// The scorer that queries call so.
    pub fn named(name: &[u8]) -> Option<Scorer> {
        const NAMES: [(&str, Scorer); 9] = [
            ("TFIDF", Scorer::Tfidf),
            ("TFIDF.DOCNORM", Scorer::TfidfDocNorm),
            ("BM25", Scorer::Bm25),
            ("BM25STD", Scorer::Bm25Std),
            ("BM25STD.TANH", Scorer::Bm25StdTanh),
            ("BM25STD.NORM", Scorer::Bm25StdNorm),
            ("DISMAX", Scorer::DisMax),
            ("DOCSCORE", Scorer::DocScore),
            ("HAMMING", Scorer::Hamming),
        ];
        let found = NAMES.iter().find(|(known, _)| name == known.as_bytes());
        found.map(|(_, scorer)| *scorer)
    }
}

/// How much a term says, as few documents have it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rarity {
    /// For `TFIDF`: whole steps.
    steps: f64,
    /// For `BM25STD`.
    smooth: f64,
}

impl Rarity {
    pub(super) fn new(documents: usize, with_term: u64) -> Rarity {
        let (all, with_term) = (documents as f64, with_term.max(1) as f64);
        let smooth = (1.0 + (all - with_term + 0.5).max(0.0) / (with_term + 0.5)).ln();
        // Redis counts one document more here.
        Rarity { steps: (1.0 + (all + 1.0) / with_term).log2().floor(), smooth }
    }
}

/// How much a word says of a text, as few documents have it.
pub(crate) fn rarity(documents: usize, with_term: u64) -> f64 {
    Rarity::new(documents, with_term).steps
}

/// How far the words of the query stand from each other in a document.
fn slop(cursor: &Cursor<'_>, doc: u32) -> f64 {
    match &cursor.kind {
        Kind::And(cursors, _) => distance(cursors.iter(), doc),
        Kind::Or(cursors, places) => distance(all_at(cursors, places, doc), doc),
        _ => 1.0,
    }
}

/// Computes scores of documents.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scoring {
    scorer: Scorer,
    /// Whether scores are bent to stay below 1.
    is_bent: bool,
    length_average: f64,
    /// `BM25STD`: how much each word of a document holds it back.
    by_length: f64,
}

impl Scoring {
    pub(crate) fn new(scorer: Scorer, documents: &Documents) -> Scoring {
        let length_average = documents.length_average().max(1.0);
        let by_length = SATURATION * LENGTH_WEIGHT / length_average;
        let is_bent = scorer == Scorer::Bm25StdTanh;
        let scorer = match scorer {
            // The highest score is only known in the end.
            Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => Scorer::Bm25Std,
            scorer => scorer,
        };
        Scoring { scorer, is_bent, length_average, by_length }
    }

    /// The score of the document at which the cursor stands.
    pub(crate) fn score(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> f64 {
        let words = || self.words(cursor, doc, weights);
        let near = || slop(cursor, doc);
        let own = f64::from(weights.score);
        match self.scorer {
            Scorer::Tfidf => words() * own / f64::from(weights.frequency_max.max(1)) / near(),
            Scorer::TfidfDocNorm => words() * own / f64::from(weights.length.max(1)) / near(),
            Scorer::Bm25 => words() * own / near(),
            Scorer::Bm25Std | Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => {
                self.of_sum(words(), weights)
            }
            Scorer::DisMax => words(),
            Scorer::DocScore => own,
            // Payloads are compared elsewhere. A query without one says nothing.
            Scorer::Hamming => 0.0,
        }
    }

    /// Whether scores come from [a sum](Scoring::of_sum) over the parts of the query, wherever the words stand.
    pub(super) fn is_a_sum(&self) -> bool {
        self.scorer == Scorer::Bm25Std
    }

    /// `BM25STD`: the score of a document for which the words of the query say so much.
    #[inline]
    pub(super) fn of_sum(&self, sum: f64, weights: &Weights) -> f64 {
        let score = sum * f64::from(weights.score);
        if self.is_bent { (score / BEND).tanh() } else { score }
    }

    /// `BM25STD`: what a term says for a document.
    #[inline]
    pub(super) fn of_term(
        &self,
        frequency: f64,
        rarity: Rarity,
        weight: f64,
        own: &Weights,
    ) -> f64 {
        weight * rarity.smooth * self.saturated(frequency, own)
    }

    /// `BM25STD`: what `*` says for a document.
    #[inline]
    pub(super) fn of_any(&self, weights: &Weights) -> f64 {
        self.saturated(1.0, weights)
    }

    /// How that score comes about: a line for each part. Its own parts follow, with one more space in front.
    pub(crate) fn explain(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> String {
        let (own, slop) = (weights.score, slop(cursor, doc));
        let divisors = match self.scorer {
            Scorer::DocScore => return format!("Document's score is {own:.2}"),
            Scorer::Hamming => return "1 / (1 + bits in which the payloads differ)".to_owned(),
            Scorer::DisMax => None,
            Scorer::Tfidf => {
                Some(format!(" / norm {} / slop {slop}", weights.frequency_max.max(1)))
            }
            Scorer::TfidfDocNorm => {
                Some(format!(" / norm {} / slop {slop}", weights.length.max(1)))
            }
            Scorer::Bm25 => Some(format!(" / slop {slop}")),
            _ if self.is_bent => Some(format!(" / {BEND}, then tanh")),
            _ => Some(String::new()),
        };
        let (name, words) = (self.family(), self.words(cursor, doc, weights));
        let mut lines: Vec<String> = Vec::from_iter(divisors.map(|divisors| {
            format!("Final {name} : words {name} {words:.2} * document score {own:.2}{divisors}")
        }));
        self.explain_part(cursor, (doc, weights), lines.len(), &mut lines);
        lines.join("\n")
    }

    fn family(&self) -> &'static str {
        match self.scorer {
            Scorer::Tfidf | Scorer::TfidfDocNorm => "TFIDF",
            Scorer::DisMax => "DISMAX",
            _ => "BM25",
        }
    }

    fn explain_part(
        &self,
        cursor: &Cursor<'_>,
        (doc, weights): (u32, &Weights),
        depth: usize,
        lines: &mut Vec<String>,
    ) {
        let (name, weight, value) =
            (self.family(), cursor.weight, self.words(cursor, doc, weights));
        let term = |frequency: u32, rarity: &Rarity| {
            let (Rarity { steps, smooth }, average) = (rarity, self.length_average);
            match self.scorer {
                Scorer::Tfidf | Scorer::TfidfDocNorm => {
                    format!(
                        "(TFIDF {value:.2} = Weight {weight:.2} * TF {frequency} * IDF {steps:.2})"
                    )
                }
                Scorer::DisMax => {
                    format!("DISMAX {value:.2} = Weight {weight:.2} * Frequency {frequency}")
                }
                Scorer::Bm25 => format!(
                    "({value:.2} = IDF {steps:.2} * F {frequency} / (F {frequency} + k1 1.2 * \
                     (1 - b 0.5 + b 0.5 * Average Len {average:.2})))"
                ),
                _ => format!(
                    "({value:.2} = Weight {weight:.2} * IDF {smooth:.2} * (F {frequency} * (k1 1.2 + 1)) / \
                     (F {frequency} + k1 1.2 * (1 - b 0.75 + b 0.75 * Doc Len {} / Average Doc Len {average:.2})))",
                    weights.length
                ),
            }
        };
        let parts: Vec<&Cursor<'_>> = match &cursor.kind {
            Kind::Optional(part) if part.is_at(doc) => {
                return self.explain_part(part, (doc, weights), depth, lines);
            }
            Kind::And(parts, _) | Kind::Or(parts, _) => {
                parts.iter().filter(|part| part.is_at(doc)).collect()
            }
            Kind::First(parts, places) => Vec::from_iter(first_at(parts, places, doc)),
            _ => Vec::new(),
        };
        let line = match &cursor.kind {
            Kind::Term(reader, _, rarity) => {
                term(reader.current().map_or(0, |entry| entry.posting.frequency), rarity)
            }
            Kind::Tag(_, rarity) | Kind::OneTag(_, rarity) => term(1, rarity),
            Kind::All if name == "TFIDF" => {
                format!("(TFIDF {value:.2} = Weight {weight:.2} * Frequency 1)")
            }
            _ if parts.is_empty() => format!("({name} {value:.2} for a part without words)"),
            _ => {
                let together = if weight == 0.0 { 0.0 } else { value / weight };
                match self.scorer {
                    Scorer::DisMax => {
                        format!("{value:.2} = Weight {weight:.2} * children DISMAX {together:.2}")
                    }
                    Scorer::Tfidf | Scorer::TfidfDocNorm => {
                        format!("(Weight {weight:.2} * total children TFIDF {together:.2})")
                    }
                    _ => format!("(Weight {weight:.2} * children BM25 {together:.2})"),
                }
            }
        };
        lines.push(format!("{:depth$}{line}", ""));
        for part in parts {
            self.explain_part(part, (doc, weights), depth + 1, lines);
        }
    }

    /// What the words of the query say for a document.
    fn words(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> f64 {
        if !cursor.is_at(doc) {
            return 0.0;
        }
        let weight = cursor.weight;
        let words = |part: &Cursor<'_>| self.words(part, doc, weights);
        match &cursor.kind {
            Kind::Term(reader, _, rarity) => {
                let frequency = reader.current().map_or(0, |entry| entry.posting.frequency);
                self.term(frequency.into(), *rarity, weight, weights)
            }
            Kind::Tag(_, rarity) | Kind::OneTag(_, rarity) => {
                self.term(1.0, *rarity, weight, weights)
            }
            Kind::And(cursors, _) => weight * cursors.iter().map(words).sum::<f64>(),
            Kind::Or(cursors, places) => {
                let each = all_at(cursors, places, doc).map(words);
                weight
                    * if self.scorer == Scorer::DisMax {
                        each.fold(0.0, f64::max)
                    } else {
                        each.sum()
                    }
            }
            Kind::First(cursors, places) => {
                let first = first_at(cursors, places, doc);
                weight * first.map_or(0.0, |cursor| self.words(cursor, doc, weights))
            }
            Kind::Optional(cursor) => self.words(cursor, doc, weights),
            Kind::Nothing | Kind::Not(_) => 0.0,
            Kind::All if self.scorer == Scorer::Bm25Std => self.of_any(weights),
            // Numbers, places and the like are there or not.
            _ if self.scorer == Scorer::Bm25Std => 0.0,
            _ if self.scorer == Scorer::Bm25 => {
                self.term(1.0, Rarity { steps: 1.0, smooth: 1.0 }, weight, weights)
            }
            _ => 1.0,
        }
    }

    fn term(&self, frequency: f64, rarity: Rarity, weight: f64, weights: &Weights) -> f64 {
        match self.scorer {
            Scorer::Tfidf | Scorer::TfidfDocNorm => weight * frequency * rarity.steps,
            Scorer::Bm25 => {
                // Redis has fewer digits of it, and clients compare all.
                let held_back = f64::from(SATURATION as f32) * (0.5 + 0.5 * self.length_average);
                rarity.steps * frequency / (frequency + held_back)
            }
            Scorer::Bm25Std | Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => {
                self.of_term(frequency, rarity, weight, weights)
            }
            Scorer::DisMax => weight * frequency,
            Scorer::DocScore | Scorer::Hamming => 0.0,
        }
    }

    #[inline]
    fn saturated(&self, frequency: f64, weights: &Weights) -> f64 {
        let held_back =
            SATURATION * (1.0 - LENGTH_WEIGHT) + self.by_length * f64::from(weights.length);
        frequency * (SATURATION + 1.0) / (frequency + held_back)
    }
}
