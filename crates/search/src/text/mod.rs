//! `TEXT` fields: tokenization, stemming and the inverted index.

mod analysis;
mod index;
mod postings;
mod sound;
mod stop_words;
mod tokenizer;

pub(crate) use analysis::Analysis;
pub(crate) use index::{SweepPlace, TermKind, TextIndex};
pub(crate) use postings::{Postings, Reader};
pub(crate) use sound::sound;
pub use stop_words::StopWords;
pub(crate) use tokenizer::{Words, is_separator, normalize};
