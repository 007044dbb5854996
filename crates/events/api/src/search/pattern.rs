//! The parts of a full-text search that depend on the positions of words in a text (STORE-S04).
//!
//! The phrase `"a b"` matches adjacent words, and `^a` matches only at the start of the text. `NEAR(a "b c", 5)`
//! matches its phrases in any order, with at most 5 words between the first and the last. A word's *position* is its
//! index in the text, counted in words from 0.

use super::Words;

/// A word of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Word {
    /// The word in lower case and without accents, as it is indexed.
    pub text: String,
    /// True for a prefix such as `a*`, which matches any word that begins with `text`.
    pub is_prefix: bool,
}

impl AsRef<str> for Word {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

/// One phrase, or several that must be near each other. Each phrase has at least one word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The phrases, each a sequence of adjacent words. Only a `NEAR` has more than one.
    pub(super) phrases: Vec<Vec<Word>>,
    /// For `NEAR`: the most words between the end of any phrase and the start of the phrase that occurs last.
    pub(super) distance: u32,
    /// True if the pattern must be at the start of the text (`^`).
    pub(super) is_first: bool,
}

impl Pattern {
    /// A pattern of one phrase, or `None` if there are no words.
    pub(super) fn phrase(words: Vec<Word>) -> Option<Self> {
        (!words.is_empty()).then(|| Self {
            phrases: vec![words],
            distance: 0,
            is_first: false,
        })
    }

    /// The words of all phrases.
    pub fn words(&self) -> impl Iterator<Item = &Word> {
        self.phrases.iter().flatten()
    }

    /// The words, if the pattern is one phrase that may occur anywhere.
    pub fn as_phrase(&self) -> Option<&[Word]> {
        match &self.phrases[..] {
            [phrase] if !self.is_first => Some(phrase),
            _ => None,
        }
    }

    /// Returns `true` if the pattern occurs in a text. A single prefix and a plain phrase need no positions.
    pub(super) fn is_in(&self, text: &Words) -> bool {
        match self.as_phrase() {
            Some([word]) if word.is_prefix => text.has_prefix(&word.text),
            Some(words) if !words.iter().any(|word| word.is_prefix) => text.has_phrase(words),
            _ => {
                // A cheap test first: each word must begin some word of the text. Then one occurrence is enough.
                self.words().all(|word| text.has_prefix(&word.text))
                    && self.count(|word| text.positions(word), 1) > 0
            }
        }
    }

    /// Counts the pattern's occurrences in a text, up to `most`. `positions` returns the ascending positions of
    /// a word in that text, counted from 0.
    ///
    /// Each phrase has a cursor over the positions at which it starts. `latest_start` is the highest position of any
    /// cursor. A pass advances each cursor that is too far before `latest_start`. If a cursor thereby passes
    /// `latest_start`, another pass is needed. Otherwise all phrases are near each other.
    ///
    /// Take `NEAR(a b, 1)`, with `a` at 0 and 4, and `b` at 6. The first pass raises `latest_start` to 6. The second
    /// advances `a` to 4 and leaves `latest_start` unchanged, so it counts an occurrence.
    pub fn count(&self, mut positions: impl FnMut(&Word) -> Vec<u32>, most: u8) -> u8 {
        let mut cursors: Vec<_> = self
            .phrases
            .iter()
            .map(|phrase| self.starts(phrase, &mut positions).into_iter().peekable())
            .collect();

        let mut count = 0;
        let mut latest_start = 0;
        while count < most {
            let previous_latest = latest_start;
            // The earliest start, and the index of its cursor.
            let mut earliest = (u32::MAX, 0);

            for (index, (cursor, phrase)) in cursors.iter_mut().zip(&self.phrases).enumerate() {
                // The farthest that this phrase may start before the latest one.
                let reach = phrase.len() as u64 + u64::from(self.distance);
                let is_too_early = |start: &u32| u64::from(*start) + reach < u64::from(latest_start);
                while cursor.next_if(is_too_early).is_some() {}

                let Some(&start) = cursor.peek() else { return count };
                latest_start = latest_start.max(start);
                earliest = earliest.min((start, index));
            }

            // All phrases are near each other. Count this occurrence, and move past its earliest phrase.
            if latest_start == previous_latest {
                count += 1;
                cursors[earliest.1].next();
            }
        }
        count
    }

    /// The positions at which a phrase starts: those of its first word that the other words follow in order.
    fn starts(&self, phrase: &[Word], positions: &mut impl FnMut(&Word) -> Vec<u32>) -> Vec<u32> {
        let mut starts = positions(&phrase[0]);
        starts.retain(|start| !self.is_first || *start == 0);

        for (offset, word) in (1..).zip(&phrase[1..]) {
            if starts.is_empty() {
                break;
            }
            // Keep the starts that have this word `offset` positions later. Both lists ascend, so one scan is enough.
            let mut cursor = positions(word).into_iter().peekable();
            starts.retain(|start| {
                while cursor.next_if(|position| *position < start + offset).is_some() {}
                cursor.peek() == Some(&(start + offset))
            });
        }
        starts
    }
}
