//! Key and channel patterns, with a fast path for the common `prefix*`.

use slotward_types::glob_match;

/// A preprocessed glob pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pattern {
    text: Box<[u8]>,
    kind: PatternKind,
    /// Leading bytes of every matching name.
    head: Head,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatternKind {
    /// Contains no special characters.
    Literal,
    /// A literal followed by `*`.
    Prefix,
    Glob,
}

/// Up to eight bytes, compared as one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Head {
    bytes: u64,
    /// Mask of the significant bytes.
    mask: u64,
}

impl Head {
    const BYTES: usize = size_of::<u64>();

    fn of(prefix: &[u8]) -> Head {
        let mut bytes = [0; Head::BYTES];
        let mut mask = [0; Head::BYTES];
        for (at, byte) in prefix.iter().take(Head::BYTES).enumerate() {
            (bytes[at], mask[at]) = (*byte, u8::MAX);
        }
        Head { bytes: u64::from_ne_bytes(bytes), mask: u64::from_ne_bytes(mask) }
    }

    #[inline]
    fn matches(self, first: [u8; Head::BYTES]) -> bool {
        (u64::from_ne_bytes(first) ^ self.bytes) & self.mask == 0
    }
}

impl Pattern {
    pub(crate) fn new(text: &[u8]) -> Pattern {
        let is_special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
        let kind = match text.iter().position(is_special) {
            None => PatternKind::Literal,
            Some(at) if at + 1 == text.len() && text[at] == b'*' => PatternKind::Prefix,
            Some(_) => PatternKind::Glob,
        };
        let head =
            Head::of(if kind == PatternKind::Prefix { &text[..text.len() - 1] } else { b"" });
        Pattern { text: text.into(), kind, head }
    }

    /// The original pattern text.
    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether every name that begins with `prefix` matches.
    pub(crate) fn covers(&self, prefix: &[u8]) -> bool {
        // A final star that is escaped, or inside an open bracket, matches one byte and not a longer name.
        self.text.ends_with(b"*")
            && self.matches(prefix)
            && self.matches(&[prefix, b"\0\xff"].concat())
    }

    #[inline]
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match self.kind {
            PatternKind::Literal => *self.text == *name,
            PatternKind::Prefix => match name.first_chunk() {
                Some(first) if !self.head.matches(*first) => false,
                Some(_) if self.text.len() <= Head::BYTES + 1 => true,
                _ => name.starts_with(&self.text[..self.text.len() - 1]),
            },
            PatternKind::Glob => glob_match(&self.text, name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fast_paths_agree_with_glob_match(
            pattern in r"a{0,12}[ab*?\[\]\\]{0,5}",
            name in "a{0,12}[ab]{0,5}",
        ) {
            let matches = Pattern::new(pattern.as_bytes()).matches(name.as_bytes());
            prop_assert_eq!(matches, glob_match(pattern.as_bytes(), name.as_bytes()));
        }
    }
}
