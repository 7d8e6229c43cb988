//! Query expansion: stems, synonyms and phonetic codes.

use super::{Kind, Node};
use crate::definition::{Definition, FieldKind, Group, Language};
use crate::error::SearchError;
use crate::text::phonetic_code;

/// A word and its expansions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Expansion {
    pub(crate) word: Box<str>,
    pub(crate) stem: Box<str>,
    /// Synonym groups.
    pub(crate) groups: Vec<Group>,
    /// The phonetic code, if a searched field is phonetic.
    pub(crate) phonetic_code: Option<Box<str>>,
}

/// Expands the words of a query.
pub(super) struct Expander<'d> {
    definition: &'d Definition,
    language: Language,
    /// Mask of the phonetic fields.
    phonetic_mask: u128,
}

impl<'d> Expander<'d> {
    pub(super) fn new(definition: &'d Definition, language: Language) -> Expander<'d> {
        let bits = definition.fields.iter().filter_map(|field| match &field.kind {
            FieldKind::Text(options) if options.phonetic => Some(1 << options.bit),
            _ => None,
        });
        Expander { definition, language, phonetic_mask: bits.fold(0, |all, bit: u128| all | bit) }
    }

    /// Expands all words under a node, except in phrases.
    ///
    /// `use_phonetic` is the inherited `$phonetic` attribute.
    pub(super) fn expand(
        &self,
        node: &mut Node,
        use_phonetic: Option<bool>,
    ) -> Result<(), SearchError> {
        let use_phonetic = node.attributes.phonetic.or(use_phonetic);
        let is_phonetic = self.phonetic_mask & node.fields.unwrap_or(u128::MAX) != 0;
        match &mut node.kind {
            Kind::Word(word) => {
                if use_phonetic == Some(true) && !is_phonetic {
                    return Err(SearchError::new("field does not support phonetics"));
                }
                let word = std::mem::take(word);
                let wants_phonetic = is_phonetic && use_phonetic != Some(false);
                node.kind = Kind::Expanded(Box::new(Expansion {
                    stem: self.language.stem(&word).into(),
                    groups: self.definition.synonyms.groups(&word),
                    phonetic_code: wants_phonetic.then(|| phonetic_code(&word)).flatten(),
                    word,
                }));
            }
            Kind::And(nodes) | Kind::Or(nodes) => {
                for node in nodes {
                    self.expand(node, use_phonetic)?;
                }
            }
            Kind::Not(node) | Kind::Optional(node) => self.expand(node, use_phonetic)?,
            _ => {}
        }
        Ok(())
    }
}
