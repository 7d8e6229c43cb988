//! A short sequence of elements in a single allocation.
//!
//! ```text
//! count (2) | elements …
//! ```
//!
//! Elements use Redis's listpack encoding without back lengths; reverse reads scan forwards first.
//! A count of 65535 means "unknown, scan to count". RDB files and `DUMP` use full listpacks
//! ([`Pack::write_listpack`], [`Pack::from_untrusted`]):
//!
//! ```text
//! total bytes (4, little endian) | count (2) | elements with back lengths … | FF
//! ```

use slotward_types::{Defrag, Relocate};

use super::blob::Blob;
use super::codec::{self, END};
use super::item::{Item, Needle};

const HEADER: usize = 2;
const COUNT_UNKNOWN: u16 = u16::MAX;

/// Listpack header size: total bytes and element count.
const LISTPACK_HEADER: usize = 6;

/// Hard size limit of a pack, regardless of settings.
pub(crate) const PACK_BYTES_MAX: usize = 1 << 30;

/// Error for a malformed packed sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a valid packed collection")]
pub struct InvalidPack;

/// Returns a listpack's element bytes, not yet validated, and its declared count.
pub(crate) fn split_listpack(listpack: &[u8]) -> Result<(&[u8], u16), InvalidPack> {
    let (header, rest) = listpack.split_at_checked(LISTPACK_HEADER).ok_or(InvalidPack)?;
    let (&END, elements) = rest.split_last().ok_or(InvalidPack)? else {
        return Err(InvalidPack);
    };
    let [a, b, c, d, e, f] = *header else { unreachable!("the header is six bytes long") };
    let total = u32::from_le_bytes([a, b, c, d]) as usize;
    if total != listpack.len() || total > PACK_BYTES_MAX {
        return Err(InvalidPack);
    }
    Ok((elements, u16::from_le_bytes([e, f])))
}

/// Checks a listpack's declared count against the actual count.
pub(crate) fn check_count(declared_count: u16, count: usize) -> Result<(), InvalidPack> {
    let is_valid = declared_count == COUNT_UNKNOWN || usize::from(declared_count) == count;
    if is_valid { Ok(()) } else { Err(InvalidPack) }
}

/// A packed sequence of elements. Positions are byte offsets, valid until the next modification.
#[derive(Clone)]
#[repr(transparent)]
pub struct Pack {
    bytes: Blob,
}

impl PartialEq for Pack {
    fn eq(&self, other: &Self) -> bool {
        // An empty pack may or may not have a header.
        self.bytes.get(HEADER..).unwrap_or_default()
            == other.bytes.get(HEADER..).unwrap_or_default()
    }
}

impl Eq for Pack {}

impl Default for Pack {
    fn default() -> Self {
        Pack::new()
    }
}

impl std::fmt::Debug for Pack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Pack {
    /// An empty sequence.
    pub fn new() -> Pack {
        Pack { bytes: Blob::new() }
    }

    /// Validates a listpack and converts it to a pack.
    ///
    /// # Errors
    /// When the bytes are not exactly one well-formed listpack; every element is checked.
    pub fn from_untrusted(listpack: &[u8]) -> Result<Pack, InvalidPack> {
        let (elements, declared_count) = split_listpack(listpack)?;
        let mut at = 0;
        let mut count = 0usize;
        let mut pack_len = HEADER;
        while at < elements.len() {
            let end = codec::checked_end(elements, at).ok_or(InvalidPack)?;
            pack_len += codec::skip_bare(elements, at) - at;
            at = end;
            count += 1;
        }
        check_count(declared_count, count)?;
        let mut bytes = Blob::new();
        bytes.resize(pack_len);
        bytes[..HEADER]
            .copy_from_slice(&u16::try_from(count).unwrap_or(COUNT_UNKNOWN).to_le_bytes());
        let mut from = 0;
        let mut to = HEADER;
        let out = &mut *bytes;
        while from < elements.len() {
            let end = codec::skip_bare(elements, from);
            codec::wild_copy(out, to, elements, from, end - from);
            to += end - from;
            from = end + codec::back_len(end - from);
        }
        Ok(Pack { bytes })
    }

    /// Number of bytes that [`Pack::write_listpack`] appends.
    pub fn listpack_len(&self) -> usize {
        let mut len = LISTPACK_HEADER + 1;
        let mut at = self.start();
        while at < self.end() {
            let next = self.skip(at);
            len += next - at + codec::back_len(next - at);
            at = next;
        }
        len
    }

    /// Appends the sequence as a listpack.
    pub fn write_listpack(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        // An element's back length has one byte, and at most another for each 128 of its own.
        out.resize(
            begin + LISTPACK_HEADER + self.bytes.len() + self.bytes.len() / 128 + self.len() + 1,
            0,
        );
        let bytes = self.raw_bytes();
        let (mut at, mut to) = (HEADER, begin + LISTPACK_HEADER);
        while at < bytes.len() {
            let body = codec::skip_bare(bytes, at) - at;
            codec::wild_copy(out, to, bytes, at, body);
            codec::write_back_len(&mut out[to + body..], body);
            at += body;
            to += body + codec::back_len(body);
        }
        out.truncate(to);
        out.push(END);
        let total = u32::try_from(out.len() - begin).expect("a listpack is below 4 GiB");
        out[begin..begin + 4].copy_from_slice(&total.to_le_bytes());
        out[begin + 4..begin + 6].copy_from_slice(&self.header_count().to_le_bytes());
    }

    /// Passes the output of [`Pack::write_listpack`] to `write` in pieces, without copying it.
    pub fn write_listpack_pieces(&self, write: &mut dyn FnMut(&[u8])) {
        let elements = || {
            let starts = std::iter::successors(Some(self.start()), |at| {
                (*at < self.end()).then(|| self.skip(*at))
            });
            starts.take_while(|at| *at < self.end()).map(|at| &self.bytes[at..self.skip(at)])
        };
        let bytes: usize =
            elements().map(|element| element.len() + codec::back_len(element.len())).sum();
        let total = u32::try_from(LISTPACK_HEADER + bytes + 1).expect("a listpack is below 4 GiB");
        write(&total.to_le_bytes());
        write(&self.header_count().to_le_bytes());
        for element in elements() {
            let mut back = [0; 5];
            codec::write_back_len(&mut back, element.len());
            write(element);
            write(&back[..codec::back_len(element.len())]);
        }
        write(&[END]);
    }

    /// The raw bytes that offsets refer to.
    pub(crate) fn raw_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Bytes in use.
    pub fn used_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        match self.header_count() {
            COUNT_UNKNOWN => self.iter().count(),
            count => usize::from(count),
        }
    }

    /// Whether the pack is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() <= HEADER
    }

    /// All elements in order.
    pub fn iter(&self) -> PackIter<'_> {
        self.iter_at(HEADER)
    }

    /// Iterates over the elements starting at offset `at`.
    pub(crate) fn iter_at(&self, at: usize) -> PackIter<'_> {
        PackIter { bytes: &self.bytes, at }
    }

    /// Allocation size in bytes.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.bytes.allocated_bytes()
    }

    /// Offset of the first element, or [`Pack::end`] if empty.
    pub(crate) const fn start(&self) -> usize {
        HEADER
    }

    /// Offset one past the last element.
    pub(crate) fn end(&self) -> usize {
        self.bytes.len().max(HEADER)
    }

    /// Returns the element at offset `at` and the offset of the next one.
    #[inline]
    pub(crate) fn read(&self, at: usize) -> (Item<'_>, usize) {
        codec::read_bare(&self.bytes, at)
    }

    /// Offset of the element after the one at `at`.
    #[inline]
    pub(crate) fn skip(&self, at: usize) -> usize {
        codec::skip_bare(&self.bytes, at)
    }

    /// Offset of the element at `index`.
    pub(crate) fn seek(&self, index: usize) -> Option<usize> {
        let bytes = self.raw_bytes();
        let seek = || (0..index).fold(HEADER, |at, _| codec::skip_bare(bytes, at));
        (index < self.len()).then(seek)
    }

    /// Index of the element at offset `at`.
    pub(crate) fn index_of(&self, at: usize) -> usize {
        let offsets = std::iter::successors(Some(HEADER), |offset| {
            (*offset < at).then(|| self.skip(*offset))
        });
        offsets.count() - 1
    }

    /// The element with this index.
    pub fn get(&self, index: usize) -> Option<Item<'_>> {
        self.seek(index).map(|at| self.read(at).0)
    }

    /// Offset of the first element equal to `text`, comparing every `stride`-th element from the
    /// first.
    #[inline]
    pub(crate) fn find(&self, text: &[u8], stride: usize) -> Option<usize> {
        let needle = Needle::new(text);
        let bytes = self.raw_bytes();
        let mut at = HEADER;
        while at < bytes.len() {
            let (item, mut next) = codec::read_bare(bytes, at);
            if needle.matches(item) {
                return Some(at);
            }
            for _ in 1..stride {
                next = codec::skip_bare(bytes, next);
            }
            at = next;
        }
        None
    }

    /// Appends an element.
    pub fn push_back(&mut self, item: Item<'_>) {
        self.splice(self.end(), 0, 0, &[item]);
    }

    /// Appends elements in one batch. Returns their size in listpack encoding.
    pub(crate) fn append<'a>(&mut self, items: impl Iterator<Item = Item<'a>> + Clone) -> usize {
        /// Small batches are encoded into a scratch buffer of this size, to avoid a second pass.
        const SCRATCH: usize = 128;
        let mut scratch = [0; SCRATCH];
        let mut added_bytes = 0;
        let mut count = 0;
        let mut listpack_bytes = 0;
        for item in items.clone() {
            let body = codec::body_len(item);
            if added_bytes + body <= SCRATCH {
                codec::write_body(&mut scratch[added_bytes..], item);
            }
            added_bytes += body;
            listpack_bytes += body + codec::back_len(body);
            count += 1;
        }
        let end = self.end();
        let header = self.header_count();
        self.bytes.resize(end + added_bytes);
        let dest = &mut self.bytes[end..];
        if added_bytes <= SCRATCH {
            dest.copy_from_slice(&scratch[..added_bytes]);
        } else {
            let mut to = 0;
            for item in items {
                to += codec::write_body(&mut dest[to..], item);
            }
        }
        self.set_count(header, 0, count);
        listpack_bytes
    }

    /// Inserts elements at offset `at`.
    pub(crate) fn insert(&mut self, at: usize, items: &[Item<'_>]) {
        self.splice(at, 0, 0, items);
    }

    /// Replaces the element at offset `at`.
    pub(crate) fn replace(&mut self, at: usize, item: Item<'_>) {
        let old = self.skip(at) - at;
        self.splice(at, old, 1, &[item]);
    }

    /// Removes `count` elements starting at offset `at`.
    pub(crate) fn remove(&mut self, at: usize, count: usize) {
        let end = (0..count).fold(at, |at, _| self.skip(at));
        self.splice(at, end - at, count, &[]);
    }

    /// Replaces the `removed` elements that occupy `old` bytes at `at` with `items`.
    fn splice(&mut self, at: usize, old: usize, removed: usize, items: &[Item<'_>]) {
        let new: usize = items.iter().map(|item| codec::body_len(*item)).sum();
        let end = self.end();
        let count = self.header_count();
        if new > old {
            self.bytes.resize(end + new - old);
        }
        if new != old {
            self.bytes.copy_within(at + old..end, at + new);
        }
        if new < old {
            self.bytes.resize(end + new - old);
        }
        let mut to = at;
        for item in items {
            to += codec::write_body(&mut self.bytes[to..], *item);
        }
        self.set_count(count, removed, items.len());
    }

    /// Updates the header from the old `count` after removing and adding elements.
    fn set_count(&mut self, count: u16, removed: usize, added: usize) {
        if removed == added {
            return;
        }
        let count = if count == COUNT_UNKNOWN {
            if added > 0 { usize::from(COUNT_UNKNOWN) } else { self.iter().count() }
        } else {
            usize::from(count) + added - removed
        };
        let count = u16::try_from(count).unwrap_or(COUNT_UNKNOWN);
        self.bytes[..HEADER].copy_from_slice(&count.to_le_bytes());
    }

    #[inline]
    fn header_count(&self) -> u16 {
        match *self.bytes {
            [a, b, ..] => u16::from_le_bytes([a, b]),
            _ => 0,
        }
    }
}

/// The elements of a [`Pack`].
#[derive(Clone)]
pub struct PackIter<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Iterator for PackIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let (item, next) = codec::read_bare(self.bytes, self.at);
        self.at = next;
        Some(item)
    }
}

impl Relocate for Pack {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.bytes.relocate(defrag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pack_of(texts: &[&str]) -> Pack {
        let mut pack = Pack::new();
        texts.iter().for_each(|text| pack.push_back(Item::of(text.as_bytes())));
        pack
    }

    fn listpack(pack: &Pack) -> Vec<u8> {
        let mut bytes = Vec::new();
        pack.write_listpack(&mut bytes);
        assert_eq!(bytes.len(), pack.listpack_len());
        bytes
    }

    #[test]
    fn encoding_matches_known_listpack() {
        let pack = pack_of(&["a", "1024"]);
        assert_eq!(listpack(&pack), [13, 0, 0, 0, 2, 0, 0x81, b'a', 2, 0xc4, 0, 2, 0xff]);
    }

    #[test]
    fn malformed_input_is_rejected() {
        let good = listpack(&pack_of(&["hello", "12", "world"]));
        assert!(Pack::from_untrusted(&good).is_ok());
        let mut unknown = good.clone();
        unknown[4..6].copy_from_slice(&[0xff, 0xff]);
        assert_eq!(Pack::from_untrusted(&unknown).map(|pack| pack.len()), Ok(3), "count them");
        for (why, at, byte) in [
            ("total too small", 0, 5),
            ("wrong count", 4, 2),
            ("the first element reaches too far", 6, 0xbf),
            ("a wrong back length", 12, 9),
            ("no terminator", good.len() - 1, 0),
            ("an unknown encoding", 6, 0xf7),
        ] {
            let mut bad = good.clone();
            bad[at] = byte;
            assert_eq!(Pack::from_untrusted(&bad), Err(InvalidPack), "{why}");
        }
        assert_eq!(Pack::from_untrusted(&[]), Err(InvalidPack), "empty");
    }

    #[test]
    fn count_can_exceed_the_header_field() {
        let mut pack = Pack::new();
        for number in 0..65_540 {
            pack.push_back(Item::Int(number));
        }
        assert_eq!(pack.len(), 65_540);
        pack.remove(pack.start(), 10);
        assert_eq!(pack.len(), 65_530);
        pack.push_back(Item::Int(1));
        assert_eq!(pack.len(), 65_531);
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..64), fix: bool) {
            if fix && bytes.len() > 7 {
                let total = bytes.len() as u32;
                bytes[..4].copy_from_slice(&total.to_le_bytes());
                bytes[4..6].copy_from_slice(&[0xff, 0xff]);
                *bytes.last_mut().unwrap() = END;
            }
            if let Ok(pack) = Pack::from_untrusted(&bytes) {
                let forward: Vec<_> = pack.iter().map(Item::to_vec).collect();
                let mut again = pack_of(&[]);
                forward.iter().for_each(|text| again.push_back(Item::of(text)));
                prop_assert_eq!(again.iter().count(), forward.len());
                prop_assert_eq!(forward.len(), pack.len());
            }
        }

        #[test]
        fn behaves_like_a_vec(
            edits in prop::collection::vec((0u8..4, any::<prop::sample::Index>(), "-?[0-9]{1,12}|[a-z]{0,90}"), 0..60)
        ) {
            let (mut pack, mut model) = (Pack::new(), Vec::<String>::new());
            for (kind, index, text) in edits {
                let item = Item::of(text.as_bytes());
                if kind == 0 || model.is_empty() {
                    pack.push_back(item);
                    model.push(text);
                    continue;
                }
                let index = index.index(model.len());
                let at = pack.seek(index).unwrap();
                match kind {
                    1 => { pack.insert(at, &[item]); model.insert(index, text); }
                    2 => { pack.replace(at, item); model[index] = text; }
                    _ => { pack.remove(at, 1); model.remove(index); }
                }
            }
            let texts: Vec<String> =
                pack.iter().map(|item| String::from_utf8(item.to_vec()).unwrap()).collect();
            prop_assert_eq!(&texts, &model);
            prop_assert_eq!(Pack::from_untrusted(&listpack(&pack)), Ok(pack.clone()));
            for text in &model {
                let first = model.iter().position(|other| other == text).unwrap();
                prop_assert_eq!(pack.find(text.as_bytes(), 1), pack.seek(first));
            }
        }
    }
}
