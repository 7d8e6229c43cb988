//! Byte strings: character boundaries, and substring search in linear time.

/// Maximum needle length for which naive search beats Knuth-Morris-Pratt.
const NAIVE_NEEDLE_MAX: usize = 16;

/// Start offsets of all matches, including overlapping ones.
fn match_offsets<'t>(text: &'t [u8], needle: &'t [u8]) -> Box<dyn Iterator<Item = usize> + 't> {
    if needle.len() <= NAIVE_NEEDLE_MAX {
        let is_match = move |(_, window): &(usize, &[u8])| *window == needle;
        return Box::new(
            text.windows(needle.len().max(1)).enumerate().filter(is_match).map(|found| found.0),
        );
    }
    // KMP failure table: entry `n` is the length of the longest proper prefix of the first `n + 1`
    // bytes that is also their suffix.
    let mut borders = vec![0; needle.len()];
    let mut matched = 0;
    for at in 1..needle.len() {
        while matched > 0 && needle[at] != needle[matched] {
            matched = borders[matched - 1];
        }
        matched += usize::from(needle[at] == needle[matched]);
        borders[at] = matched;
    }
    let mut matched = 0;
    Box::new(text.iter().enumerate().filter_map(move |(at, byte)| {
        while matched > 0 && (matched == needle.len() || needle[matched] != *byte) {
            matched = borders[matched - 1];
        }
        matched += usize::from(needle[matched] == *byte);
        (matched == needle.len()).then(|| at + 1 - needle.len())
    }))
}

/// Whether `text` contains `needle`.
pub(crate) fn contains(text: &[u8], needle: &[u8]) -> bool {
    // For a short term, setting up the searcher would cost more than the search.
    if let ([first, ..], ..=NAIVE_NEEDLE_MAX) = (needle, text.len()) {
        return text.windows(needle.len()).any(|window| window[0] == *first && window == needle);
    }
    memchr::memmem::find(text, needle).is_some()
}

/// Counts the occurrences of `needle` in `text`.
pub(crate) fn count(text: &[u8], needle: &[u8]) -> usize {
    if needle.is_empty() { text.len() + 1 } else { match_offsets(text, needle).count() }
}

/// Limits an offset to the text's length and, if the text is UTF-8, rounds it down to a character.
pub(crate) fn floor_boundary(text: &[u8], at: usize) -> usize {
    if text.get(at).is_none_or(u8::is_ascii) {
        return at.min(text.len());
    }
    std::str::from_utf8(text).map_or(at, |text| text.floor_char_boundary(at))
}

/// Splits text into UTF-8 characters and invalid bytes.
pub(crate) fn characters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.utf8_chunks().flat_map(|chunk| {
        chunk.valid().split_inclusive(|_| true).map(str::as_bytes).chain(chunk.invalid().chunks(1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_matches_at_every_offset() {
        assert_eq!((count(b"aaa", b"aa"), count(b"abc", b""), count(b"abc", b"x")), (2, 4, 0));
        let needle = b"abcabcabcabcabcabcabd";
        let text = [&needle[..18], needle, b"x", needle].concat();
        assert_eq!(match_offsets(&text, needle).collect::<Vec<_>>(), [18, 40]);
        assert!(contains(&text, b"") && !contains(&text, &text[1..].repeat(2)));
        assert_eq!(count(&[b'a'; 1000], &[b'a'; 100]), 901);
    }

    #[test]
    fn repetitive_input_is_fast() {
        let text = vec![b'a'; 2_000_000];
        assert_eq!(count(&text, &[&text[..1_000_000], b"b"].concat()), 0);
    }
}
