//! The authors, notes and tags of a corpus, from which the benchmarks make their filters.

use std::{
    collections::{HashMap, HashSet},
    fmt::Display,
    io::{BufRead as _, BufReader},
    path::Path,
};

use anyhow::{Context as _, ensure};
use esker_nostr::{Event, EventFields as _, EventId, PublicKey, kind};
use esker_support::lines;

use crate::random::Random;

/// The number of notes whose words are counted.
const NOTES_FOR_WORDS: usize = 10_000;
/// The kind of long-form articles (NIP-23).
pub(crate) const ARTICLE: u16 = 30_023;
/// How far back people scroll, in seconds.
const HALF_A_YEAR: i64 = 183 * 86_400;

/// The values of a corpus that filters use.
pub(crate) struct CorpusSummary {
    /// Authors of notes, those with the most notes first.
    pub(crate) authors: Vec<PublicKey>,
    /// The authors who wrote none of the newest tenth of the notes and reposts.
    pub(crate) silent: Vec<PublicKey>,
    /// Mentioned keys, the most frequent first.
    pub(crate) mentioned: Vec<String>,
    /// Notes with replies, those with the most replies first.
    pub(crate) threads: Vec<String>,
    /// Hashtags, the most frequent first.
    pub(crate) hashtags: Vec<String>,
    /// The words of the first notes, the most frequent first.
    pub(crate) words: Vec<String>,
    /// The ids of all notes.
    pub(crate) ids: Vec<EventId>,
    /// The author and the `d` tag of each article.
    pub(crate) articles: Vec<(PublicKey, String)>,
    oldest_post_time: i64,
    newest_post_time: i64,
}

/// Picks up to `count` different values, the first ones more often than the last.
pub(crate) fn skewed<T: Display>(random: &mut Random, from: &[T], count: usize) -> Vec<String> {
    pick(from, count, |bound| random.zipf(bound))
}

/// Picks up to `count` different values, each with the same probability.
pub(crate) fn uniform<T: Display>(random: &mut Random, from: &[T], count: usize) -> Vec<String> {
    pick(from, count, |bound| random.below(bound))
}

/// Draws indexes with `index_below` until it has `count` different values. It makes only 20 draws for each wanted
/// value, because `from` may be too short, or its last values too unlikely.
fn pick<T: Display>(from: &[T], count: usize, mut index_below: impl FnMut(usize) -> usize) -> Vec<String> {
    let mut chosen = HashSet::new();
    let mut list = Vec::new();
    for _ in 0..if from.is_empty() { 0 } else { count * 20 } {
        let index = index_below(from.len());
        if list.len() < count && chosen.insert(index) {
            list.push(from[index].to_string());
        }
    }
    list
}

impl CorpusSummary {
    /// Reads a corpus, which must be varied enough.
    pub(crate) fn read(corpus: &Path) -> anyhow::Result<Self> {
        let input =
            lines::open(corpus, |raw| raw).with_context(|| format!("cannot read {}", corpus.display()))?;

        let mut authors: HashMap<PublicKey, u64> = HashMap::new();
        // The time and the author of each note and repost.
        let mut posts = Vec::new();
        // How often each value of the tags `e`, `p` and `t` occurs in notes.
        let mut values: HashMap<char, HashMap<String, u64>> = HashMap::new();
        let mut words: HashMap<String, u64> = HashMap::new();
        let mut ids = Vec::new();
        let mut articles = Vec::new();

        for line in BufReader::with_capacity(1 << 20, input).split(b'\n') {
            let Ok(event) = Event::parse(&line?) else { continue };
            if matches!(event.kind(), kind::TEXT_NOTE | kind::REPOST) {
                posts.push((event.created_at(), event.pubkey()));
            }

            if event.kind() == ARTICLE {
                let name = event
                    .tags()
                    .filter_map(|tag| tag.indexed())
                    .find(|(name, _)| *name == 'd');
                articles.extend(name.map(|(_, name)| (event.pubkey(), name.to_owned())));
            }

            if event.kind() != kind::TEXT_NOTE {
                continue;
            }
            *authors.entry(event.pubkey()).or_default() += 1;
            ids.push(event.id());

            if ids.len() <= NOTES_FOR_WORDS {
                let content = event.content();
                for word in content
                    .split_whitespace()
                    .filter(|word| word.chars().all(char::is_alphabetic))
                {
                    *words.entry(word.to_lowercase()).or_default() += 1;
                }
            }

            let indexed = event.tags().filter_map(|tag| tag.indexed());
            for (name, value) in indexed.filter(|(name, _)| matches!(name, 'e' | 'p' | 't')) {
                let counts = values.entry(name).or_default();
                match counts.get_mut(value) {
                    Some(count) => *count += 1,
                    None => drop(counts.insert(value.to_owned(), 1)),
                }
            }
        }

        // Some queries need three different values, such as three popular authors or three hashtags.
        let has_three = |name| values.get(name).is_some_and(|counts| counts.len() > 2);
        ensure!(
            authors.len() > 2 && ['e', 'p', 't'].iter().all(has_three),
            "{} has too few different authors, threads or hashtags for these queries; 3,000 events of `esker bench corpus` \
             are enough",
            corpus.display()
        );

        let mut busiest = |name| by_count(values.remove(&name).unwrap_or_default());
        let authors = by_count(authors);

        posts.sort_unstable();
        let newest = posts[posts.len() - posts.len() / 10..].iter();
        let writing: HashSet<PublicKey> = newest.map(|(_, author)| *author).collect();
        let is_silent = |author: &&PublicKey| !writing.contains(author);

        Ok(Self {
            silent: authors.iter().filter(is_silent).copied().collect(),
            authors,
            mentioned: busiest('p'),
            threads: busiest('e'),
            hashtags: busiest('t'),
            words: by_count(words),
            ids,
            articles,
            oldest_post_time: posts[0].0,
            newest_post_time: posts[posts.len() - 1].0,
        })
    }

    /// A time in the last half year of the corpus.
    pub(crate) fn recent_time(&self, random: &mut Random) -> i64 {
        let newest = self.newest_post_time;
        let span = newest.saturating_sub(self.oldest_post_time).min(HALF_A_YEAR) + 1;
        // The shift clears the sign bit, so that the remainder is not negative.
        newest - (random.next() >> 1).cast_signed() % span
    }

    /// Up to `count` notes that were written one after the other, as on a screen.
    pub(crate) fn screen_of_notes(&self, random: &mut Random, count: usize) -> Vec<String> {
        let first = random.below(self.ids.len().saturating_sub(count) + 1);
        self.ids[first..]
            .iter()
            .take(count)
            .map(EventId::to_string)
            .collect()
    }
}

/// Sorts values by their count, the most frequent first, and equal counts by value.
fn by_count<T: Ord>(counts: HashMap<T, u64>) -> Vec<T> {
    let mut pairs: Vec<(T, u64)> = counts.into_iter().collect();
    pairs.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    pairs.into_iter().map(|(value, _)| value).collect()
}
