//! A cluster's index definitions, which the sentinels store as one payload.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use slotward_runtime::clock;
use slotward_search::{SearchError, StoredIndex, StoredSearch};

use super::Search;
use super::aliases::Aliases;
use super::stored::Change;

/// Format version of the cluster payload.
const PAYLOAD_VERSION: u8 = 1;
/// The time within which a change normally reaches all nodes.
const PROPAGATION_MS: u64 = 200;

fn to_owned_args(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Applies a change to the definitions in their stored form.
fn apply_change(stored: &mut StoredSearch, change: &Change<'_>) {
    match *change {
        Change::Create { name, words } => stored.indexes.push(StoredIndex {
            name: name.to_vec(),
            args: to_owned_args(words),
            aliases: Vec::new(),
            synonyms: Vec::new(),
        }),
        // Appending works because the schema is the last part of the arguments.
        Change::Alter { name, words, .. } => {
            let index = stored.indexes.iter_mut().filter(|index| index.name == name);
            // With `AS`, the first new field cannot be mistaken for an option of the preceding
            // field.
            let words = match words {
                [source, next, ..] if !next.eq_ignore_ascii_case(b"AS") => {
                    [&[*source, b"AS"], words].concat()
                }
                _ => words.to_vec(),
            };
            index.for_each(|index| index.args.extend(to_owned_args(&words)));
        }
        Change::Remove(name) => stored.indexes.retain(|index| index.name != name),
        Change::Alias { alias, name } => {
            unalias(stored, alias);
            let index = stored.indexes.iter_mut().filter(|index| index.name == name);
            index.for_each(|index| index.aliases.push(alias.to_vec()));
        }
        Change::Unalias(alias) => unalias(stored, alias),
        Change::Synonyms { name, group, words, .. } => {
            let entries = words.iter().map(|word| (word.to_vec(), vec![group.to_vec()]));
            if let Some(index) = stored.indexes.iter_mut().find(|index| index.name == name) {
                index.synonyms.extend(entries);
            }
        }
        Change::Dictionary { name, words, adds } => {
            let found = stored.dictionaries.iter().position(|(known, _)| known == name);
            let at = found.unwrap_or_else(|| {
                stored.dictionaries.push((name.to_vec(), Vec::new()));
                stored.dictionaries.len() - 1
            });
            let known = &mut stored.dictionaries[at].1;
            if adds {
                known.extend(to_owned_args(words));
            } else {
                let removed: BTreeSet<&[u8]> = words.iter().copied().collect();
                known.retain(|word| !removed.contains(word.as_slice()));
            }
            stored.dictionaries.retain(|(_, words)| !words.is_empty());
        }
    }
}

fn unalias(stored: &mut StoredSearch, alias: &[u8]) {
    stored.indexes.iter_mut().for_each(|index| index.aliases.retain(|name| name != alias));
}

/// Encodes the definitions for the sentinels.
pub fn encode_payload(stored: &StoredSearch) -> Vec<u8> {
    let indexes = Vec::from_iter(
        stored
            .indexes
            .iter()
            .map(|index| (&index.name, &index.args, &index.aliases, &index.synonyms)),
    );
    postcard::to_vec(&(PAYLOAD_VERSION, indexes, &stored.dictionaries)).expect("serializable")
}

/// Decodes the output of [`encode_payload`]. `None` if the format is unknown.
pub fn decode_payload(payload: &[u8]) -> Option<StoredSearch> {
    type Words = Vec<Vec<u8>>;
    type Lists = Vec<(Vec<u8>, Words)>;
    type Payload = (Vec<(Vec<u8>, Words, Words, Lists)>, Lists);
    let [PAYLOAD_VERSION, rest @ ..] = payload else { return None };
    let (indexes, dictionaries): Payload = postcard::from_bytes(rest).ok()?;
    let index =
        |(name, words, aliases, synonyms)| StoredIndex { name, args: words, aliases, synonyms };
    Some(StoredSearch { indexes: indexes.into_iter().map(index).collect(), dictionaries })
}

impl Search {
    /// Returns the base version and the new cluster payload for a change.
    pub fn payload_with_change(&self, change: &Change<'_>) -> (u64, Vec<u8>) {
        let version = self.cluster_version();
        let applied = self.cluster_definitions.lock().clone();
        let mut stored = applied.unwrap_or_else(|| self.stored());
        apply_change(&mut stored, change);
        (version, encode_payload(&stored))
    }

    /// Replaces the node's definitions with the cluster's. Indexes keep their documents if they
    /// only gain fields or synonyms. Call in a barrier action.
    pub fn apply_cluster_definitions(&self, version: u64, payload: &[u8]) {
        if let Some(stored) = decode_payload(payload) {
            let mut applied = self.cluster_definitions.lock();
            self.apply_difference(applied.as_ref(), &stored);
            *applied = Some(stored);
        } else {
            tracing::error!("the cluster's indexes are in an unknown format");
        }
        self.cluster_version_at.store(clock::boot_now().0, Ordering::Relaxed);
        self.cluster_version.store(version, Ordering::Release);
    }

    /// Whether a node with this version has missed a change, as opposed to being about to get it.
    pub fn is_stale_version(&self, version: u64) -> bool {
        version < self.cluster_version()
            && clock::boot_now().0
                > self.cluster_version_at.load(Ordering::Relaxed) + PROPAGATION_MS
    }

    fn apply_difference(&self, old: Option<&StoredSearch>, new: &StoredSearch) {
        let names: BTreeSet<&[u8]> = new.indexes.iter().map(|index| &*index.name).collect();
        for index in self.all().iter().filter(|index| !names.contains(&*index.name)) {
            self.remove(&index.name);
        }
        let previous: BTreeMap<_, _> =
            old.iter().flat_map(|old| &old.indexes).map(|index| (&index.name, index)).collect();
        let mut aliases = Aliases::default();
        for index in &new.indexes {
            if let Err(error) = self.apply_index(previous.get(&index.name).copied(), index) {
                let name = String::from_utf8_lossy(&index.name);
                tracing::error!(%name, %error, "cannot apply a cluster index definition");
            }
            index.aliases.iter().for_each(|alias| aliases.insert(alias, &index.name));
        }
        self.catalog.write().aliases = aliases;
        let Some(additions) = old.and_then(|old| added_words(old, new)) else {
            return self.replace_dictionaries(new);
        };
        for (name, words) in additions {
            self.catalog.write().dictionaries.add(name, &words);
        }
    }

    fn apply_index(&self, old: Option<&StoredIndex>, new: &StoredIndex) -> Result<(), SearchError> {
        let existing = self.find(&new.name).filter(|index| *index.name == *new.name);
        if let Some((existing, old)) = existing.as_ref().zip(old)
            && old.args == new.args
            && let Some(added) = new.synonyms.strip_prefix(&old.synonyms[..])
        {
            for (word, groups) in added {
                groups
                    .iter()
                    .try_for_each(|group| existing.update_synonyms(group, &[word], true))?;
            }
            return Ok(());
        }
        // Scan even with `SKIPINITIALSCAN`: keys written after the command may have arrived before
        // the definition.
        let definition = new.definition()?;
        match existing.filter(|existing| definition.extends(&existing.definition())) {
            Some(existing) => self.redefine(&existing, definition, true),
            None => self.put_index(&new.name, definition, true),
        }
        Ok(())
    }
}

/// The words appended to each dictionary. `None` if the dictionaries changed in another way.
fn added_words<'n>(
    old: &StoredSearch,
    new: &'n StoredSearch,
) -> Option<BTreeMap<&'n [u8], Vec<&'n [u8]>>> {
    let mut added = BTreeMap::new();
    for ((old_name, old_words), (name, words)) in old.dictionaries.iter().zip(&new.dictionaries) {
        let words = words.strip_prefix(&old_words[..]).filter(|_| name == old_name)?;
        added.insert(&name[..], words.iter().map(Vec::as_slice).collect());
    }
    (old.dictionaries.len() == new.dictionaries.len()).then_some(added)
}
