//! Words and the places at which they must stand: phrases, `^` and `NEAR` (STORE-S04).

use super::Words;

/// A word of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Word {
    /// The word as texts are divided.
    pub text: String,
    /// True if any word that begins with it will do.
    pub is_prefix: bool,
}

impl AsRef<str> for Word {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

/// One phrase, or several that are near each other. None is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    pub(super) phrases: Vec<Vec<Word>>,
    /// The most words between the end of any phrase and the start of the last.
    pub(super) distance: u32,
    /// True if it must begin the text.
    pub(super) is_first: bool,
}

impl Pattern {
    pub(super) fn phrase(words: Vec<Word>) -> Option<Self> {
        (!words.is_empty()).then(|| Self {
            phrases: vec![words],
            distance: 0,
            is_first: false,
        })
    }

    /// All its words.
    pub fn words(&self) -> impl Iterator<Item = &Word> {
        self.phrases.iter().flatten()
    }

    /// The words, if it is one phrase that may stand anywhere.
    pub fn as_phrase(&self) -> Option<&[Word]> {
        match &self.phrases[..] {
            [phrase] if !self.is_first => Some(phrase),
            _ => None,
        }
    }

    pub(super) fn is_in(&self, text: &Words) -> bool {
        match self.as_phrase() {
            Some([word]) if word.is_prefix => text.has_prefix(&word.text),
            Some(words) if !words.iter().any(|word| word.is_prefix) => text.has(words),
            _ => {
                self.words().all(|word| text.has_prefix(&word.text))
                    && self.count(|word| text.places(word), 1) > 0
            }
        }
    }

    /// Counts its occurrences in a text, up to `most`. `places` gives the ascending places of a word there, counted from 0.
    pub fn count(&self, mut places: impl FnMut(&Word) -> Vec<u32>, most: u8) -> u8 {
        let starts = self
            .phrases
            .iter()
            .map(|phrase| self.starts(phrase, &mut places).into_iter().peekable());
        let mut starts: Vec<_> = starts.collect();
        // The start of the last phrase only moves on, and the others follow it.
        let (mut count, mut last) = (0, 0);
        while count < most {
            let (before, mut earliest) = (last, (u32::MAX, 0));
            for (index, (starts, phrase)) in starts.iter_mut().zip(&self.phrases).enumerate() {
                let reach = phrase.len() as u64 + u64::from(self.distance);
                while starts
                    .next_if(|start| u64::from(*start) + reach < u64::from(last))
                    .is_some()
                {}
                let Some(&start) = starts.peek() else { return count };
                (last, earliest) = (last.max(start), earliest.min((start, index)));
            }
            if last == before {
                count += 1;
                starts[earliest.1].next();
            }
        }
        count
    }

    fn starts(&self, phrase: &[Word], places: &mut impl FnMut(&Word) -> Vec<u32>) -> Vec<u32> {
        let mut starts = places(&phrase[0]);
        starts.retain(|start| !self.is_first || *start == 0);
        for (offset, word) in (1..).zip(&phrase[1..]) {
            if starts.is_empty() {
                break;
            }
            let mut places = places(word).into_iter().peekable();
            starts.retain(|start| {
                while places.next_if(|place| *place < start + offset).is_some() {}
                places.peek() == Some(&(start + offset))
            });
        }
        starts
    }
}
