//! Looking for bytes in bytes, in time that no client can blow up.

/// The longest part for which comparing at each place is quicker than a table.
const SHORT: usize = 16;

/// Where a part begins in a text. The same bytes can belong to several.
fn places<'t>(text: &'t [u8], part: &'t [u8]) -> Box<dyn Iterator<Item = usize> + 't> {
    if part.len() <= SHORT {
        let is_part = move |(_, window): &(usize, &[u8])| *window == part;
        return Box::new(
            text.windows(part.len().max(1)).enumerate().filter(is_part).map(|found| found.0),
        );
    }
    // Entry `n`: how many bytes at the end of the first `n + 1` are also its beginning.
    let mut borders = vec![0; part.len()];
    let mut known = 0;
    for at in 1..part.len() {
        while known > 0 && part[at] != part[known] {
            known = borders[known - 1];
        }
        known += usize::from(part[at] == part[known]);
        borders[at] = known;
    }
    let mut known = 0;
    Box::new(text.iter().enumerate().filter_map(move |(at, byte)| {
        while known > 0 && (known == part.len() || part[known] != *byte) {
            known = borders[known - 1];
        }
        known += usize::from(part[known] == *byte);
        (known == part.len()).then(|| at + 1 - part.len())
    }))
}

/// Whether a part is in a text.
pub(crate) fn contains(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}

/// How often a part is in a text.
pub(crate) fn count(text: &[u8], part: &[u8]) -> usize {
    if part.is_empty() { text.len() + 1 } else { places(text, part).count() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_everywhere() {
        assert_eq!((count(b"aaa", b"aa"), count(b"abc", b""), count(b"abc", b"x")), (2, 4, 0));
        let part = b"abcabcabcabcabcabcabd";
        let text = [&part[..18], part, b"x", part].concat();
        assert_eq!(places(&text, part).collect::<Vec<_>>(), [18, 40]);
        assert!(contains(&text, b"") && !contains(&text, &text[1..].repeat(2)));
        assert_eq!(count(&[b'a'; 1000], &[b'a'; 100]), 901);
    }

    #[test]
    fn repetitions_cost_little() {
        let text = vec![b'a'; 2_000_000];
        assert_eq!(count(&text, &[&text[..1_000_000], b"b"].concat()), 0);
    }
}
