//! Levenshtein distance: the number of character insertions, deletions and substitutions.

/// Incremental edit distance between a fixed word and a growing text.
#[derive(Debug)]
pub struct Mistakes<'w> {
    word: &'w str,
    /// Entry `n` is the distance to the word's first `n` characters.
    counts: Vec<usize>,
}

impl<'w> Mistakes<'w> {
    /// Starts with an empty text.
    pub fn new(word: &'w str) -> Mistakes<'w> {
        Mistakes { word, counts: (0..=word.chars().count()).collect() }
    }

    /// Appends a character to the text.
    pub fn add(&mut self, letter: char) {
        let mut diagonal = self.counts[0];
        self.counts[0] += 1;
        for (n, wanted) in self.word.chars().enumerate() {
            let replaced = diagonal + usize::from(wanted != letter);
            diagonal = self.counts[n + 1];
            self.counts[n + 1] = replaced.min(diagonal + 1).min(self.counts[n] + 1);
        }
    }

    /// The distance between the current text and the whole word.
    pub fn now(&self) -> usize {
        self.counts[self.counts.len() - 1]
    }

    /// A lower bound on the distance for any extension of the text.
    pub fn least(&self) -> usize {
        self.counts.iter().copied().min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_counted_as_the_text_grows() {
        let mut mistakes = Mistakes::new("über");
        let mut counts = |letter| {
            mistakes.add(letter);
            (mistakes.now(), mistakes.least())
        };
        assert_eq!(
            ['u', 'b', 'e', 'r', 's'].map(&mut counts),
            [(4, 1), (3, 1), (2, 1), (1, 1), (2, 2)]
        );
    }
}
