//! Builds the cursor tree for a query.

use std::slice::Iter;

use super::cursor::{Cursor, Kind as CursorKind, Source};
use super::merged::MergedReader;
use super::prepare::PreparedNode;
use super::score::Idf;
use crate::definition::Group;
use crate::fields::TagField;
use crate::index::{Columns, Index};
use crate::query::{Expansion, Kind, Node, Query, TagValue};
use crate::store::DocSet;
use crate::text::{Postings, TermKind};

/// Builds cursors over the current state of an index.
pub(crate) struct Builder<'i> {
    index: &'i Index,
    /// Consumed sequentially: query nodes are visited in the order in which they were prepared.
    prepared: Iter<'i, PreparedNode>,
    slop: Option<u32>,
    in_order: bool,
}

impl<'i> Builder<'i> {
    pub(crate) fn new(
        index: &'i Index,
        query: &Query,
        prepared: &'i [PreparedNode],
    ) -> Builder<'i> {
        let slop = query.slop;
        let in_order = query.in_order;
        Builder { index, prepared: prepared.iter(), slop, in_order }
    }

    /// Builds the cursor for a query node.
    pub(crate) fn cursor(&mut self, node: &'i Node) -> Cursor<'i> {
        let weight = node.attributes.weight.unwrap_or(1.0);
        let fields = node.fields.unwrap_or(u128::MAX);
        let cursor = match &node.kind {
            Kind::All => Cursor::new(CursorKind::All, self.index.documents.end().into()),
            Kind::Word(word) => self.term(TermKind::Word, word.as_bytes(), fields),
            Kind::Expanded(expansion) => return self.expanded(expansion, fields, weight),
            Kind::Pattern(_) => {
                let source = TermSource::Text(self.index, TermKind::Word, fields);
                let pattern = self.prepared.next().expect("every pattern is prepared");
                return source.union(source.expansions(pattern), weight);
            }
            Kind::Phrase(nodes) => {
                let cursors = nodes.iter().map(|node| self.cursor(node)).collect();
                Cursor::intersection(cursors, Some((0, true)))
            }
            Kind::And(nodes) => {
                let cursors = nodes.iter().map(|node| self.cursor(node)).collect();
                let in_order = node.attributes.in_order.unwrap_or(self.in_order);
                let slop = node.attributes.slop.or(self.slop);
                let slop = if in_order { Some(slop.unwrap_or(u32::MAX)) } else { slop };
                Cursor::intersection(cursors, slop.map(|slop| (slop, in_order)))
            }
            Kind::Or(nodes) => {
                let cursors = nodes.iter().map(|node| self.cursor(node)).collect();
                return Cursor::union(cursors, weight);
            }
            Kind::Not(node) => {
                let end = self.index.documents.end().into();
                Cursor::new(CursorKind::Not(self.cursor(node).into()), end)
            }
            Kind::Optional(node) => {
                let end = self.index.documents.end().into();
                return Cursor::new(
                    CursorKind::Optional(self.cursor(node).with_weight(weight).into()),
                    end,
                );
            }
            Kind::Numeric(..) | Kind::Geo(..) => self.range(&node.kind),
            Kind::Shape(filter) => match self.next_docs().zip(self.columns(&filter.field)) {
                Some((docs, _)) => Cursor::new(CursorKind::Docs(docs.iter()), docs.len()),
                None => Cursor::empty(),
            },
            Kind::Tag(name, values) => return self.tags(name, values, weight),
            Kind::Missing(name) => self.missing(name),
            Kind::VectorRange(_) => match self.prepared.next() {
                Some(PreparedNode::VectorRange(near)) => {
                    Cursor::new(CursorKind::VectorRange(near), near.len() as u64)
                }
                _ => panic!("expected a prepared vector range"),
            },
        };
        cursor.with_weight(weight)
    }

    /// The union of a word and its expansions.
    fn expanded(&self, expansion: &'i Expansion, fields: u128, weight: f64) -> Cursor<'i> {
        let Expansion { word, stem, groups, phonetic_code: code } = expansion;
        let mut cursors = vec![self.term(TermKind::Word, word.as_bytes(), fields)];
        cursors.extend(groups.iter().map(|group| self.synonym_group(group, fields)));
        if let Some(code) = code {
            cursors.push(self.term(TermKind::Phonetic, code.as_bytes(), fields));
        }
        cursors.push(self.term(TermKind::Stem, stem.as_bytes(), fields));
        if stem != word {
            cursors.push(self.term(TermKind::Word, stem.as_bytes(), fields));
        }
        cursors.iter_mut().for_each(|cursor| cursor.weight *= weight);
        Cursor::union(cursors, 1.0)
    }

    /// Synonyms are scored as one term.
    fn synonym_group(&self, group: &Group, fields: u128) -> Cursor<'i> {
        let postings = |word: &str| self.index.text.postings(TermKind::Word, word.as_bytes());
        let found: Vec<_> =
            group.words.into_iter().filter_map(|word| Some((word, postings(word)?))).collect();
        let doc_frequency = found.iter().map(|(_, postings)| u64::from(postings.len())).sum();
        let idf = Idf::new(self.index.len(), doc_frequency);
        let late = &self.index.late_synonyms;
        let cursors = found.into_iter().map(|(word, postings)| {
            let cursor = term_cursor(postings, fields, idf);
            let Some(update) = late.update_of(&group.name, word) else { return cursor };
            // Only probed for documents that contain the word.
            let older = Cursor::new(
                CursorKind::Column(Source::PredatesSynonyms(late, update), None),
                u64::MAX,
            );
            let newer = Cursor::new(CursorKind::Not(older.into()), u64::MAX);
            Cursor::intersection(vec![cursor, newer], None)
        });
        Cursor::union(cursors.collect(), 1.0)
    }

    fn term(&self, kind: TermKind, term: &'i [u8], fields: u128) -> Cursor<'i> {
        TermSource::Text(self.index, kind, fields).cursor(term)
    }

    /// A cursor for values within a range.
    fn range(&mut self, kind: &Kind) -> Cursor<'i> {
        let docs = self.next_docs();
        let (source, count) = match kind {
            Kind::Numeric(name, range) => match self.columns(name) {
                Some(Columns::Numeric(field)) => {
                    (Source::Numeric(field, *range), field.count(range))
                }
                _ => return Cursor::empty(),
            },
            Kind::Geo(name, circle) => match self.columns(name) {
                Some(Columns::Geo(field)) => {
                    let area = (*circle).into();
                    let count = field.count(&area);
                    (Source::Geo(field, area), count)
                }
                _ => return Cursor::empty(),
            },
            _ => return Cursor::empty(),
        };
        Cursor::new(CursorKind::Column(source, docs), count as u64)
    }

    fn missing(&self, name: &[u8]) -> Cursor<'i> {
        let field = self.index.definition.field(name);
        match field.and_then(|field| self.index.fields[field].missing.as_ref()) {
            Some(docs) => Cursor::new(CursorKind::Docs(docs.iter()), docs.len()),
            None => Cursor::empty(),
        }
    }

    fn tags(&mut self, name: &[u8], values: &[TagValue], weight: f64) -> Cursor<'i> {
        let tags = values.iter().filter_map(|value| match value {
            TagValue::Tag(tag) => Some(tag),
            TagValue::Pattern(_) => None,
        });
        let is_merged = tags.clone().count() > super::prepare::TAG_CURSORS_MAX;
        let docs = if is_merged { self.next_docs() } else { None };
        let pattern_count = values.len() - tags.clone().count();
        let patterns: Vec<_> = self.prepared.by_ref().take(pattern_count).collect();
        let Some(Columns::Tag(field)) = self.columns(name) else { return Cursor::empty() };
        let source = TermSource::Tags(self.index, field);
        let mut cursors = Vec::new();
        match docs {
            Some(docs) => cursors.push(Cursor::new(CursorKind::Docs(docs.iter()), docs.len())),
            None => {
                cursors.extend(tags.map(|tag| tag_cursor(self.index, field, &field.normalize(tag))))
            }
        }
        cursors.extend(patterns.into_iter().flat_map(|pattern| source.expansions(pattern)));
        source.union(cursors, weight)
    }

    /// The columns of a searchable field.
    fn columns(&self, name: &[u8]) -> Option<&'i Columns> {
        let field = self.index.definition.field(name)?;
        let can_search = !self.index.definition.fields[field].no_index;
        can_search.then(|| &self.index.fields[field].columns)
    }

    fn next_docs(&mut self) -> Option<&'i roaring::RoaringBitmap> {
        match self.prepared.next() {
            Some(PreparedNode::Docs(docs)) => Some(docs),
            Some(PreparedNode::Column) => None,
            _ => panic!("expected a prepared range"),
        }
    }
}

/// Where terms are looked up.
#[derive(Clone, Copy)]
pub(super) enum TermSource<'i> {
    /// The text fields in this mask.
    Text(&'i Index, TermKind, u128),
    Tags(&'i Index, &'i TagField),
}

impl<'i> TermSource<'i> {
    /// The cursor of one term.
    pub(super) fn cursor(self, term: &'i [u8]) -> Cursor<'i> {
        match self {
            TermSource::Text(index, kind, fields) => {
                let Some(postings) = index.text.postings(kind, term) else {
                    return Cursor::empty();
                };
                let idf = Idf::new(index.len(), postings.len().into());
                term_cursor(postings, fields, idf).with_term(kind, term)
            }
            TermSource::Tags(index, field) => tag_cursor(index, field, term),
        }
    }

    /// The union of a pattern's expansions.
    pub(super) fn union(self, cursors: Vec<Cursor<'i>>, weight: f64) -> Cursor<'i> {
        match self {
            TermSource::Text(..) => Cursor::first_match(cursors, weight),
            TermSource::Tags(..) => Cursor::union(cursors, weight),
        }
    }

    /// The cursors of a prepared pattern.
    fn expansions(self, pattern: &'i PreparedNode) -> Vec<Cursor<'i>> {
        match pattern {
            PreparedNode::Terms(terms) => terms.iter().map(|term| self.cursor(term)).collect(),
            PreparedNode::Merged(merged) => {
                let reader = Box::new(MergedReader::new(merged, self));
                vec![Cursor::new(CursorKind::Merged(reader), merged.len() as u64)]
            }
            _ => panic!("expected a prepared pattern"),
        }
    }
}

fn tag_cursor<'i>(index: &Index, field: &'i TagField, tag: &[u8]) -> Cursor<'i> {
    let doc_set = field.docs(tag);
    let idf = Idf::new(index.len(), doc_set.len());
    let kind = match doc_set {
        DocSet::Empty => return Cursor::empty(),
        DocSet::One(doc) => CursorKind::SingleDocTag(*doc, idf),
        DocSet::Many(doc_set) => CursorKind::Tag(doc_set.iter(), idf),
    };
    Cursor::new(kind, doc_set.len())
}

fn term_cursor(postings: &Postings, fields: u128, idf: Idf) -> Cursor<'_> {
    let kind = CursorKind::Term(postings.reader(), fields, idf);
    Cursor::new(kind, postings.len().into())
}
