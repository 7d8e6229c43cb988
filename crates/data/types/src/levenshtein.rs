//! Levenshtein distance: the number of character insertions, deletions and substitutions.

/// Incremental edit distance between a fixed word and a growing text.
#[derive(Debug)]
pub struct Levenshtein<'w> {
    word: &'w str,
    /// Entry `n` is the distance to the word's first `n` characters.
    distances: Vec<usize>,
}

impl<'w> Levenshtein<'w> {
    /// The distance between two whole words.
    pub fn between(word: &'w str, text: &str) -> usize {
        let mut edits = Levenshtein::new(word);
        text.chars().for_each(|ch| edits.push(ch));
        edits.distance()
    }

    /// Starts with an empty text.
    pub fn new(word: &'w str) -> Levenshtein<'w> {
        Levenshtein { word, distances: (0..=word.chars().count()).collect() }
    }

    /// Appends a character to the text.
    pub fn push(&mut self, ch: char) {
        let mut diagonal = self.distances[0];
        self.distances[0] += 1;
        for (n, expected) in self.word.chars().enumerate() {
            let substitution = diagonal + usize::from(expected != ch);
            diagonal = self.distances[n + 1];
            self.distances[n + 1] = substitution.min(diagonal + 1).min(self.distances[n] + 1);
        }
    }

    /// The distance between the current text and the whole word.
    pub fn distance(&self) -> usize {
        self.distances[self.distances.len() - 1]
    }

    /// A lower bound on the distance for any extension of the text.
    pub fn lower_bound(&self) -> usize {
        self.distances.iter().copied().min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_is_updated_incrementally() {
        let mut mistakes = Levenshtein::new("über");
        let mut distances = |ch| {
            mistakes.push(ch);
            (mistakes.distance(), mistakes.lower_bound())
        };
        assert_eq!(
            ['u', 'b', 'e', 'r', 's'].map(&mut distances),
            [(4, 1), (3, 1), (2, 1), (1, 1), (2, 2)]
        );
    }
}
