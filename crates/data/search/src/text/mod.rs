//! `TEXT` fields: tokenization, stemming and the inverted index.

mod analysis;
mod index;
mod phonetic;
mod postings;
mod stop_words;
mod tokenizer;

pub(crate) use analysis::Analysis;
pub(crate) use index::{SweepCursor, TermKind, TextIndex};
pub(crate) use phonetic::phonetic_code;
pub(crate) use postings::{Postings, Reader};
pub use stop_words::StopWords;
pub(crate) use tokenizer::{Tokenizer, WORD_BYTES_MAX, is_han, is_separator, normalize};
