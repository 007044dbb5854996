//! Typical queries of clients, made from the events of a corpus.

use std::{
    collections::{HashMap, HashSet},
    fmt::Display,
    io::{BufRead as _, BufReader},
    path::Path,
};

use anyhow::{Context as _, ensure};
use esker_nostr::{Event, EventFields as _, EventId, PublicKey, kind};
use esker_terminal::lines;
use serde_json::{Value, json};

use crate::random::Random;

/// A typical query, with many filters of its kind.
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    pub(crate) filters: Vec<String>,
    /// Each filter begins a reconciliation (NIP-77) instead of a subscription.
    pub(crate) reconciles: bool,
}

/// The beginning of a reconciliation of everything.
pub(crate) fn reconciliation() -> Shape {
    Shape {
        name: "first answer to a NEG-OPEN of everything",
        filters: vec!["{}".to_owned()],
        reconciles: true,
    }
}

/// The values of a corpus that filters use.
struct Holdings {
    /// Authors of notes, those with the most notes first.
    authors: Vec<PublicKey>,
    /// Those of them who wrote none of the newest notes.
    silent: Vec<PublicKey>,
    /// Mentioned keys, the most frequent first.
    mentioned: Vec<String>,
    /// Notes with replies, those with the most replies first.
    threads: Vec<String>,
    /// Hashtags, the most frequent first.
    hashtags: Vec<String>,
    /// The words of the first notes, the most frequent first.
    words: Vec<String>,
    /// The ids of all notes.
    ids: Vec<EventId>,
}

/// The number of filters of each shape. A measurement repeats them in turn.
const FILTERS: usize = 400;

/// The number of notes whose words are counted.
const NOTES_FOR_WORDS: usize = 10_000;

/// Reads a corpus and makes the shapes. The same corpus gives the same filters.
pub(crate) fn of(corpus: &Path, with_searches: bool) -> anyhow::Result<Vec<Shape>> {
    let holdings = Holdings::read(corpus)?;
    let few = [
        holdings.authors.len(),
        holdings.threads.len(),
        holdings.mentioned.len(),
        holdings.hashtags.len(),
    ];
    ensure!(
        few.into_iter().min() > Some(2),
        "{} has too few different authors, threads or hashtags for these queries; 3,000 events of `esker bench corpus` \
         are enough",
        corpus.display()
    );
    let mut random = Random::at(1, 1);
    let mut shape = |name, make: &dyn Fn(&mut Random) -> Value| Shape {
        name,
        filters: (0..FILTERS).map(|_| make(&mut random).to_string()).collect(),
        reconciles: false,
    };
    let Holdings {
        authors,
        silent,
        mentioned,
        threads,
        hashtags,
        words,
        ids,
    } = &holdings;
    let mut shapes = vec![
        shape(
            "feed of 100 authors, limit 100",
            &|random| json!({ "authors": some(random, authors, 100), "kinds": [1, 6], "limit": 100 }),
        ),
        shape(
            "feed of 300 authors, limit 500",
            &|random| json!({ "authors": some(random, authors, 300), "kinds": [1, 6], "limit": 500 }),
        ),
        shape(
            "the same while others write, 100",
            &|random| json!({ "authors": some(random, silent, 100), "kinds": [1, 6], "limit": 100 }),
        ),
        shape(
            "the same while others write, 300",
            &|random| json!({ "authors": some(random, silent, 300), "kinds": [1, 6], "limit": 500 }),
        ),
        shape(
            "profile, limit 50",
            &|random| json!({ "authors": some(random, authors, 1), "kinds": [1, 6], "limit": 50 }),
        ),
        shape(
            "thread",
            &|random| json!({ "#e": some(random, threads, 1), "kinds": [1, 1111] }),
        ),
        shape(
            "notifications, limit 100",
            &|random| json!({ "#p": some(random, mentioned, 1), "kinds": [1, 6, 7, 9735], "limit": 100 }),
        ),
        shape("50 ids", &|random| json!({ "ids": some(random, ids, 50) })),
        shape(
            "three hashtags, limit 100",
            &|random| json!({ "#t": some(random, hashtags, 3), "kinds": [1], "limit": 100 }),
        ),
        shape(
            "metadata of 200 authors",
            &|random| json!({ "authors": some(random, authors, 200), "kinds": [0] }),
        ),
    ];
    if with_searches {
        shapes.extend(searches(words));
    }
    Ok(shapes)
}

/// Searches for the 100 most relevant events (NIP-50), as far as there are enough words.
fn searches(words: &[String]) -> impl Iterator<Item = Shape> {
    let searches: [(_, &[usize]); 3] = [
        ("search for the most frequent word", &[0]),
        ("search for the 50th", &[49]),
        ("search for the first two and the 500th", &[0, 1, 499]),
    ];
    searches.into_iter().filter_map(|(name, ranks)| {
        let words: Option<Vec<&str>> = ranks
            .iter()
            .map(|rank| Some(words.get(*rank)?.as_str()))
            .collect();
        Some(Shape {
            name,
            filters: vec![json!({ "search": words?.join(" "), "limit": 100 }).to_string()],
            reconciles: false,
        })
    })
}

/// Picks up to `count` different values, the first ones more often than the last.
fn some<T: Display>(random: &mut Random, from: &[T], count: usize) -> Vec<String> {
    let mut chosen = HashSet::new();
    let mut list = Vec::new();
    for _ in 0..count * 20 {
        let index = random.zipf(from.len());
        if list.len() < count && chosen.insert(index) {
            list.push(from[index].to_string());
        }
    }
    list
}

impl Holdings {
    fn read(corpus: &Path) -> anyhow::Result<Self> {
        let input =
            lines::open(corpus, |raw| raw).with_context(|| format!("cannot read {}", corpus.display()))?;
        let mut authors: HashMap<PublicKey, u64> = HashMap::new();
        let mut posts = Vec::new();
        let mut values: HashMap<char, HashMap<String, u64>> = HashMap::new();
        let mut words: HashMap<String, u64> = HashMap::new();
        let mut ids = Vec::new();
        for line in BufReader::with_capacity(1 << 20, input).split(b'\n') {
            let Ok(event) = Event::parse(&line?) else { continue };
            if matches!(event.kind(), kind::TEXT_NOTE | kind::REPOST) {
                posts.push((event.created_at(), event.pubkey()));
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
        let mut busiest = |name| by_count(values.remove(&name).unwrap_or_default());
        let authors = by_count(authors);
        // The newest tenth.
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
        })
    }
}

/// Sorts values by their count, the most frequent first, and equal counts by value.
fn by_count<T: Ord>(counts: HashMap<T, u64>) -> Vec<T> {
    let mut pairs: Vec<(T, u64)> = counts.into_iter().collect();
    pairs.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    pairs.into_iter().map(|(value, _)| value).collect()
}
