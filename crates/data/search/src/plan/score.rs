//! Relevance scoring.

use super::cursor::{Cursor, Kind, children_at, first_child_at};
use super::positions::distance;
use crate::documents::{Documents, Weights};

/// `BM25STD`: term frequency saturation.
const BM25_K1: f64 = 1.2;

/// `BM25STD`: strength of length normalization.
const BM25_B: f64 = 0.75;

/// `BM25STD.TANH`: divisor applied before `tanh`, as in Redis 8.
const TANH_FACTOR: f64 = 4.0;

/// A scoring function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scorer {
    /// `TFIDF`, the default before Redis 8: normalized by the document's highest term frequency.
    Tfidf,
    /// `TFIDF.DOCNORM`: normalized by document length.
    TfidfDocNorm,
    /// `BM25`: the legacy variant.
    Bm25,
    /// `BM25STD`, the default from Redis 8 on.
    #[default]
    Bm25Std,
    /// `BM25STD.TANH`: `BM25STD` mapped below 1 with `tanh`.
    Bm25StdTanh,
    /// `BM25STD.NORM`: `BM25STD` divided by the highest score.
    Bm25StdNorm,
    /// `DISMAX`: term frequencies only.
    DisMax,
    /// `DOCSCORE`: the document's own score.
    DocScore,
    /// `HAMMING`: based on the Hamming distance between the document and query payloads.
    Hamming,
}

impl Scorer {
    /// Looks up a scorer by name.
    pub fn from_name(name: &[u8]) -> Option<Scorer> {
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

/// A term's inverse document frequency.
#[derive(Debug, Clone, Copy)]
pub(super) struct Idf {
    /// For `TFIDF`: rounded down to an integer.
    tfidf: f64,
    /// For `BM25STD`.
    bm25: f64,
}

impl Idf {
    pub(super) fn new(documents: usize, doc_frequency: u64) -> Idf {
        let total = documents as f64;
        let doc_frequency = doc_frequency.max(1) as f64;
        let bm25 = (1.0 + (total - doc_frequency + 0.5).max(0.0) / (doc_frequency + 0.5)).ln();
        // Redis counts one document more here.
        Idf { tfidf: (1.0 + (total + 1.0) / doc_frequency).log2().floor(), bm25 }
    }
}

/// Inverse document frequency, as used by `TFIDF`.
pub(crate) fn idf(documents: usize, doc_frequency: u64) -> f64 {
    Idf::new(documents, doc_frequency).tfidf
}

/// The distance between the query terms in a document.
fn slop(cursor: &Cursor<'_>, doc: u32) -> f64 {
    match &cursor.kind {
        Kind::And(cursors, _) => distance(cursors.iter(), doc),
        Kind::Or(cursors, heads) => distance(children_at(cursors, heads, doc), doc),
        _ => 1.0,
    }
}

/// Computes scores of documents.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scoring {
    scorer: Scorer,
    /// Whether `tanh` is applied to scores.
    applies_tanh: bool,
    length_average: f64,
    /// `BM25STD`: the length penalty per document term.
    length_penalty: f64,
}

impl Scoring {
    pub(crate) fn new(scorer: Scorer, documents: &Documents) -> Scoring {
        let length_average = documents.length_average().max(1.0);
        let length_penalty = BM25_K1 * BM25_B / length_average;
        let applies_tanh = scorer == Scorer::Bm25StdTanh;
        let scorer = match scorer {
            // Normalized later, once the highest score is known.
            Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => Scorer::Bm25Std,
            scorer => scorer,
        };
        Scoring { scorer, applies_tanh, length_average, length_penalty }
    }

    /// Scores the cursor's current document.
    pub(crate) fn score(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> f64 {
        let base = || self.node_score(cursor, doc, weights);
        let proximity = || slop(cursor, doc);
        let doc_score = f64::from(weights.score);
        match self.scorer {
            Scorer::Tfidf => {
                base() * doc_score / f64::from(weights.frequency_max.max(1)) / proximity()
            }
            Scorer::TfidfDocNorm => {
                base() * doc_score / f64::from(weights.length.max(1)) / proximity()
            }
            Scorer::Bm25 => base() * doc_score / proximity(),
            Scorer::Bm25Std | Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => {
                self.final_score(base(), weights)
            }
            Scorer::DisMax => base(),
            Scorer::DocScore => doc_score,
            // Payloads are compared elsewhere. A query without a payload scores 0.
            Scorer::Hamming => 0.0,
        }
    }

    /// Whether scores derive from [a sum](Scoring::final_score) over the query nodes, independent
    /// of term positions.
    pub(super) fn is_additive(&self) -> bool {
        self.scorer == Scorer::Bm25Std
    }

    /// `BM25STD`: the final score, given the sum of the term scores.
    #[inline]
    pub(super) fn final_score(&self, sum: f64, weights: &Weights) -> f64 {
        let score = sum * f64::from(weights.score);
        if self.applies_tanh { (score / TANH_FACTOR).tanh() } else { score }
    }

    /// `BM25STD`: a term's contribution to the score.
    #[inline]
    pub(super) fn term_score(
        &self,
        frequency: f64,
        idf: Idf,
        weight: f64,
        weights: &Weights,
    ) -> f64 {
        weight * idf.bm25 * self.saturated_tf(frequency, weights)
    }

    /// `BM25STD`: the contribution of `*` to the score.
    #[inline]
    pub(super) fn wildcard_score(&self, weights: &Weights) -> f64 {
        self.saturated_tf(1.0, weights)
    }

    /// Explains a score, one line per node. Children are indented by one more space.
    pub(crate) fn explain(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> String {
        let doc_score = weights.score;
        let slop = slop(cursor, doc);
        let divisors = match self.scorer {
            Scorer::DocScore => return format!("Document's score is {doc_score:.2}"),
            Scorer::Hamming => return "1 / (1 + Hamming distance of the payloads)".to_owned(),
            Scorer::DisMax => None,
            Scorer::Tfidf => {
                Some(format!(" / norm {} / slop {slop}", weights.frequency_max.max(1)))
            }
            Scorer::TfidfDocNorm => {
                Some(format!(" / norm {} / slop {slop}", weights.length.max(1)))
            }
            Scorer::Bm25 => Some(format!(" / slop {slop}")),
            _ if self.applies_tanh => Some(format!(" / {TANH_FACTOR}, then tanh")),
            _ => Some(String::new()),
        };
        let name = self.family();
        let base = self.node_score(cursor, doc, weights);
        let mut lines: Vec<String> = Vec::from_iter(divisors.map(|divisors| {
            format!(
                "Final {name} : words {name} {base:.2} * document score {doc_score:.2}{divisors}"
            )
        }));
        self.explain_node(cursor, (doc, weights), lines.len(), &mut lines);
        lines.join("\n")
    }

    fn family(&self) -> &'static str {
        match self.scorer {
            Scorer::Tfidf | Scorer::TfidfDocNorm => "TFIDF",
            Scorer::DisMax => "DISMAX",
            _ => "BM25",
        }
    }

    fn explain_node(
        &self,
        cursor: &Cursor<'_>,
        (doc, weights): (u32, &Weights),
        depth: usize,
        lines: &mut Vec<String>,
    ) {
        let name = self.family();
        let weight = cursor.weight;
        let value = self.node_score(cursor, doc, weights);
        let term = |frequency: u32, idf: &Idf| {
            let (Idf { tfidf: idf_value, bm25: bm25_idf }, average) = (idf, self.length_average);
            match self.scorer {
                Scorer::Tfidf | Scorer::TfidfDocNorm => {
                    format!(
                        "(TFIDF {value:.2} = Weight {weight:.2} * TF {frequency} * IDF {idf_value:.2})"
                    )
                }
                Scorer::DisMax => {
                    format!("DISMAX {value:.2} = Weight {weight:.2} * Frequency {frequency}")
                }
                Scorer::Bm25 => format!(
                    "({value:.2} = IDF {idf_value:.2} * F {frequency} / (F {frequency} + k1 1.2 * \
                     (1 - b 0.5 + b 0.5 * Average Len {average:.2})))"
                ),
                _ => format!(
                    "({value:.2} = Weight {weight:.2} * IDF {bm25_idf:.2} * (F {frequency} * (k1 1.2 + 1)) / \
                     (F {frequency} + k1 1.2 * (1 - b 0.75 + b 0.75 * Doc Len {} / Average Doc Len {average:.2})))",
                    weights.length
                ),
            }
        };
        let parts: Vec<&Cursor<'_>> = match &cursor.kind {
            Kind::Optional(part) if part.is_at(doc) => {
                return self.explain_node(part, (doc, weights), depth, lines);
            }
            Kind::And(parts, _) | Kind::Or(parts, _) => {
                parts.iter().filter(|part| part.is_at(doc)).collect()
            }
            Kind::First(parts, heads) => Vec::from_iter(first_child_at(parts, heads, doc)),
            Kind::Merged(reader) => vec![&reader.current],
            _ => Vec::new(),
        };
        let line = match &cursor.kind {
            Kind::Term(reader, _, idf) => {
                term(reader.current().map_or(0, |entry| entry.posting.frequency), idf)
            }
            Kind::Tag(_, idf) | Kind::SingleDocTag(_, idf) => term(1, idf),
            Kind::All if name == "TFIDF" => {
                format!("(TFIDF {value:.2} = Weight {weight:.2} * Frequency 1)")
            }
            _ if parts.is_empty() => format!("({name} {value:.2} for a node without terms)"),
            _ => {
                let subtotal = if weight == 0.0 { 0.0 } else { value / weight };
                match self.scorer {
                    Scorer::DisMax => {
                        format!("{value:.2} = Weight {weight:.2} * children DISMAX {subtotal:.2}")
                    }
                    Scorer::Tfidf | Scorer::TfidfDocNorm => {
                        format!("(Weight {weight:.2} * total children TFIDF {subtotal:.2})")
                    }
                    _ => format!("(Weight {weight:.2} * children BM25 {subtotal:.2})"),
                }
            }
        };
        lines.push(format!("{:depth$}{line}", ""));
        for part in parts {
            self.explain_node(part, (doc, weights), depth + 1, lines);
        }
    }

    /// The combined score of the query terms for a document.
    fn node_score(&self, cursor: &Cursor<'_>, doc: u32, weights: &Weights) -> f64 {
        if !cursor.is_at(doc) {
            return 0.0;
        }
        let weight = cursor.weight;
        let child_score = |part: &Cursor<'_>| self.node_score(part, doc, weights);
        match &cursor.kind {
            Kind::Term(reader, _, idf) => {
                let frequency = reader.current().map_or(0, |entry| entry.posting.frequency);
                self.term(frequency.into(), *idf, weight, weights)
            }
            Kind::Tag(_, idf) | Kind::SingleDocTag(_, idf) => self.term(1.0, *idf, weight, weights),
            Kind::And(cursors, _) => weight * cursors.iter().map(child_score).sum::<f64>(),
            Kind::Or(cursors, heads) => {
                let scores = children_at(cursors, heads, doc).map(child_score);
                weight
                    * if self.scorer == Scorer::DisMax {
                        scores.fold(0.0, f64::max)
                    } else {
                        scores.sum()
                    }
            }
            Kind::First(cursors, heads) => {
                let first = first_child_at(cursors, heads, doc);
                weight * first.map_or(0.0, |cursor| self.node_score(cursor, doc, weights))
            }
            Kind::Merged(reader) => weight * child_score(&reader.current),
            Kind::Optional(cursor) => self.node_score(cursor, doc, weights),
            Kind::Empty | Kind::Not(_) => 0.0,
            Kind::All if self.scorer == Scorer::Bm25Std => weight * self.wildcard_score(weights),
            // Numeric, geo and similar filters have no term frequency.
            _ if self.scorer == Scorer::Bm25Std => 0.0,
            _ if self.scorer == Scorer::Bm25 => {
                self.term(1.0, Idf { tfidf: 1.0, bm25: 1.0 }, weight, weights)
            }
            _ => weight,
        }
    }

    fn term(&self, frequency: f64, idf: Idf, weight: f64, weights: &Weights) -> f64 {
        match self.scorer {
            Scorer::Tfidf | Scorer::TfidfDocNorm => weight * frequency * idf.tfidf,
            Scorer::Bm25 => {
                // Redis uses single precision for k1, and clients compare scores exactly.
                let length_norm = f64::from(BM25_K1 as f32) * (0.5 + 0.5 * self.length_average);
                weight * idf.tfidf * frequency / (frequency + length_norm)
            }
            Scorer::Bm25Std | Scorer::Bm25StdTanh | Scorer::Bm25StdNorm => {
                self.term_score(frequency, idf, weight, weights)
            }
            Scorer::DisMax => weight * frequency,
            Scorer::DocScore | Scorer::Hamming => 0.0,
        }
    }

    #[inline]
    fn saturated_tf(&self, frequency: f64, weights: &Weights) -> f64 {
        let length_norm =
            BM25_K1 * (1.0 - BM25_B) + self.length_penalty * f64::from(weights.length);
        frequency * (BM25_K1 + 1.0) / (frequency + length_norm)
    }
}
