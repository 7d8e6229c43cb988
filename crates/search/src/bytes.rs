//! Substring search in linear time, even for adversarial input.

/// Maximum needle length for which naive search beats Knuth-Morris-Pratt.
const SHORT: usize = 16;

/// Start offsets of all matches, including overlapping ones.
fn places<'t>(text: &'t [u8], part: &'t [u8]) -> Box<dyn Iterator<Item = usize> + 't> {
    if part.len() <= SHORT {
        let is_part = move |(_, window): &(usize, &[u8])| *window == part;
        return Box::new(
            text.windows(part.len().max(1)).enumerate().filter(is_part).map(|found| found.0),
        );
    }
    // KMP failure table: entry `n` is the length of the longest proper prefix of the first `n + 1`
    // bytes that is also their suffix.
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

/// Whether `text` contains `needle`.
pub(crate) fn contains(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}

/// Counts the occurrences of `needle` in `text`.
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
