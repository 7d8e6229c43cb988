//! `TAG` fields.

use std::borrow::Cow;
use std::sync::Arc;

use slotward_types::Defrag;

use crate::definition::TagOptions;
use crate::expand::Trigrams;
use crate::store::{Dictionary, DocSet, IdRange, SparseVec};

/// Separates JSON array elements in the column. This byte never occurs in UTF-8.
const LIST_SEPARATOR: u8 = 0xff;

/// A tag column and its inverted index.
///
/// A field value is usually a single lowercase tag, so tags and raw values share one dictionary.
#[derive(Debug)]
pub(crate) struct TagField {
    splitter: TagSplitter,
    dictionary: Dictionary<0>,
    /// Per dictionary entry: the documents with that tag.
    doc_sets: SparseVec<DocSet>,
    /// Per dictionary entry: the number of documents with that raw value.
    ref_counts: SparseVec<u32>,
    /// Per document: the raw value's ID plus one, or 0 for none.
    by_doc: SparseVec<u32>,
    doc_sets_bytes: usize,
    trigrams: Option<Trigrams>,
}

/// Splits field values into normalized tags.
#[derive(Debug, Clone, Copy)]
struct TagSplitter {
    separator: Option<u8>,
    case_sensitive: bool,
    /// `INDEXEMPTY`
    index_empty: bool,
    /// Whether documents are JSON and have lists of values.
    is_json: bool,
}

impl TagField {
    pub(crate) fn new(
        seed: u64,
        options: &TagOptions,
        index_empty: bool,
        is_json: bool,
    ) -> TagField {
        let TagOptions { separator, case_sensitive, suffix_trie: suffixes } = *options;
        TagField {
            splitter: TagSplitter { separator, case_sensitive, index_empty, is_json },
            dictionary: Dictionary::new(seed),
            doc_sets: SparseVec::default(),
            ref_counts: SparseVec::default(),
            by_doc: SparseVec::default(),
            doc_sets_bytes: 0,
            trigrams: suffixes.then(Trigrams::default),
        }
    }

    /// A document's raw value.
    pub(crate) fn get(&self, doc: u32) -> Option<&Arc<[u8]>> {
        Some(self.dictionary.text_arc(self.by_doc[doc].checked_sub(1)?))
    }

    /// Replaces a document's values.
    pub(crate) fn set(&mut self, doc: u32, values: &[Cow<'_, [u8]>]) {
        let joined;
        let value = match values {
            [] => None,
            [one] => Some(&**one),
            many => {
                joined = many.join(&LIST_SEPARATOR);
                Some(&joined[..])
            }
        };
        let old = self.get(doc).cloned();
        if old.as_deref() == value {
            return;
        }
        let splitter = self.splitter;
        let new = value.map_or(0, |value| {
            splitter.each_tag(value, |tag| self.insert(tag, doc));
            let id = self.find_or_add(value);
            self.ref_counts[id] += 1;
            id + 1
        });
        let old_id = self.by_doc.set(doc, new);
        let Some(old) = old else { return };
        let mut new_tags = Vec::new();
        if let Some(value) = value {
            splitter.each_tag(value, |tag| new_tags.push(tag.to_vec()));
        }
        new_tags.sort_unstable();
        splitter.each_tag(&old, |tag| {
            if new_tags.binary_search_by(|other| (**other).cmp(tag)).is_err()
                && let Some(id) = self.dictionary.find(tag)
            {
                self.remove_tag(id, doc);
            }
        });
        self.ref_counts[old_id - 1] -= 1;
        self.remove_unused(old_id - 1);
    }

    /// The documents with a tag, which must be [normalized](TagField::normalize).
    pub(crate) fn docs(&self, tag: &[u8]) -> &DocSet {
        self.dictionary.find(tag).map_or(&DocSet::Empty, |id| &self.doc_sets[id])
    }

    /// The sorted dictionary. It also holds raw values, which [`is_tag`](TagField::is_tag) filters
    /// out.
    pub(crate) fn tags(&self) -> (&Dictionary<0>, Option<&Trigrams>) {
        (&self.dictionary, self.trigrams.as_ref())
    }

    /// Whether a dictionary entry is a tag.
    pub(crate) fn is_tag(&self, id: u32) -> bool {
        !self.doc_sets[id].is_empty()
    }

    /// Normalizes a tag for comparison.
    pub(crate) fn normalize<'t>(&self, tag: &'t [u8]) -> Cow<'t, [u8]> {
        self.splitter.normalize(tag)
    }

    fn find_or_add(&mut self, text: &[u8]) -> u32 {
        self.dictionary.find_or_add(text, || text.into()).0
    }

    fn insert(&mut self, tag: &[u8], doc: u32) {
        let id = self.find_or_add(tag);
        if let Some(trigrams) = &mut self.trigrams
            && self.doc_sets[id].is_empty()
        {
            trigrams.insert(id, tag);
        }
        self.update_docs(id, |docs| docs.insert(doc));
    }

    fn remove_tag(&mut self, id: u32, doc: u32) {
        self.update_docs(id, |docs| docs.remove(doc));
        if let Some(trigrams) = &mut self.trigrams
            && self.doc_sets[id].is_empty()
        {
            trigrams.remove(id, self.dictionary.text(id));
        }
        self.remove_unused(id);
    }

    fn remove_unused(&mut self, id: u32) {
        if self.ref_counts[id] == 0 && self.doc_sets[id].is_empty() {
            self.dictionary.remove(id);
            self.doc_sets.take(id);
            self.ref_counts.take(id);
        }
    }

    fn update_docs(&mut self, id: u32, update: impl FnOnce(&mut DocSet)) {
        let docs = &mut self.doc_sets[id];
        self.doc_sets_bytes -= docs.heap_bytes();
        update(docs);
        self.doc_sets_bytes += docs.heap_bytes();
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let trigrams = self.trigrams.as_ref().map_or(0, Trigrams::heap_bytes);
        let columns =
            self.doc_sets.heap_bytes() + self.ref_counts.heap_bytes() + self.by_doc.heap_bytes();
        self.dictionary.heap_bytes() + columns + self.doc_sets_bytes + trigrams
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.doc_sets.defragment(ids, defrag, |docs, defrag| {
            self.doc_sets_bytes -= docs.heap_bytes();
            docs.defragment(defrag);
            self.doc_sets_bytes += docs.heap_bytes();
        });
        self.dictionary.defragment(ids, defrag)
    }
}

/// Splits a stored JSON array into its elements.
pub(crate) fn split_list(column: &[u8]) -> impl Iterator<Item = &[u8]> {
    column.split(|&byte| byte == LIST_SEPARATOR)
}

impl TagSplitter {
    /// Calls `each` for every tag in a stored value.
    fn each_tag(&self, column: &[u8], mut each: impl FnMut(&[u8])) {
        let is_separator =
            |byte: &u8| Some(*byte) == self.separator || (self.is_json && *byte == LIST_SEPARATOR);
        for tag in column.split(is_separator) {
            let tag = tag.trim_ascii();
            if !tag.is_empty() || self.index_empty {
                each(&self.normalize(tag));
            }
        }
    }

    fn normalize<'t>(&self, tag: &'t [u8]) -> Cow<'t, [u8]> {
        let is_lower = |byte: &u8| byte.is_ascii() && !byte.is_ascii_uppercase();
        if self.case_sensitive || tag.iter().all(is_lower) {
            return Cow::Borrowed(tag);
        }
        match std::str::from_utf8(tag) {
            Ok(text) => Cow::Owned(text.to_lowercase().into_bytes()),
            Err(_) => Cow::Owned(tag.to_ascii_lowercase()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(separator: Option<u8>, case_sensitive: bool) -> TagField {
        let options = TagOptions { separator, case_sensitive, suffix_trie: true };
        TagField::new(1, &options, false, separator.is_none())
    }

    fn tags(field: &TagField) -> Vec<String> {
        let text = |tag: &[u8]| String::from_utf8_lossy(tag).into_owned();
        let tags = field.dictionary.iter_from(b"").filter(|(_, id)| field.is_tag(*id));
        tags.map(|(tag, _)| text(tag)).collect()
    }

    fn set(field: &mut TagField, doc: u32, values: &[&str]) {
        let values: Vec<Cow<'_, [u8]>> = values.iter().map(|one| one.as_bytes().into()).collect();
        field.set(doc, &values);
    }

    /// Expected values are from Redis Stack's `FT.TAGVALS`.
    #[test]
    fn values_are_split_as_in_redis() {
        let mut hash = field(Some(b','), false);
        for (doc, value) in ["Foo, bar baz , Foo", "foo", "foo,,bar,", r"foo\,x"].iter().enumerate()
        {
            set(&mut hash, doc as u32, &[value]);
        }
        assert_eq!(tags(&hash), ["bar", "bar baz", "foo", r"foo\", "x"]);
        assert_eq!(hash.docs(b"foo").len(), 3);

        let mut sensitive = field(Some(b';'), true);
        set(&mut sensitive, 0, &["Foo; bar"]);
        assert_eq!(tags(&sensitive), ["Foo", "bar"]);

        let mut json = field(None, false);
        set(&mut json, 0, &["a", "b,c"]);
        assert_eq!(tags(&json), ["a", "b,c"]);
    }

    #[test]
    fn replaced_values_are_freed() {
        let mut field = field(Some(b','), false);
        for doc in 0..500 {
            set(&mut field, doc, &[&format!("Tag{doc},all")]);
        }
        assert_eq!((field.docs(b"all").len(), field.docs(b"tag77").len()), (500, 1));
        for doc in 0..500 {
            set(&mut field, doc, &["all"]);
        }
        assert_eq!(tags(&field), ["all"]);
        for doc in 0..500 {
            set(&mut field, doc, &[]);
        }
        assert_eq!(tags(&field), [""; 0]);
        assert_eq!((field.dictionary.len(), field.doc_sets_bytes), (0, 0));
    }
}
