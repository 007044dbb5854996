//! Generated events, and queries with the results that every store must return.

use std::{fs, io, ops::Range, path::Path};

use esker_nostr::{Event, EventFields as _, Filter, Keys};
use fastrand::Rng;
use serde_json::{Value, json};

const AUTHORS: usize = 2_000;
const FOLLOWS: usize = 300;
/// Among this many events, one is a profile, one a follow list, and one starts a thread.
const CYCLE: usize = 50;
/// Only this many of the newest threads get replies.
const ACTIVE_THREADS: usize = 100;
const FIRST_TIME: i64 = 1_700_000_000;

/// A filter as JSON, and the sorted ids of its result.
pub(crate) struct Query {
    pub(crate) filter: String,
    pub(crate) expected: Vec<[u8; 32]>,
}

/// The events, oldest first. A longer corpus starts with the events of a shorter one.
pub(crate) struct Corpus {
    authors: Vec<Keys>,
    /// Each event with the index of its author. Signing is slow, so it waits until an event is inserted.
    events: Vec<(usize, Event)>,
    /// The indexes of the notes that start a thread.
    roots: Vec<usize>,
}

impl Corpus {
    pub(crate) fn generate(count: usize) -> Self {
        let mut random = Rng::with_seed(1);
        let mut corpus = Self {
            authors: (0..AUTHORS as u64).map(Keys::from_seed).collect(),
            events: Vec::new(),
            roots: Vec::new(),
        };
        for _ in 0..count {
            corpus.add_event(&mut random);
        }
        corpus
    }

    fn add_event(&mut self, random: &mut Rng) {
        let index = self.events.len();
        let words: Vec<_> = (0..random.usize(5..60))
            .map(|_| format!("w{}", random.u32(..20_000)))
            .collect();
        let text = words.join(" ");

        // Each author gets one profile and one follow list, between the other events.
        let newcomer = index / CYCLE;
        let anyone = random.usize(..AUTHORS);
        let (author, kind, tags, content) = match index % CYCLE {
            0 if newcomer < AUTHORS => (
                newcomer,
                0,
                Vec::new(),
                json!({"name": words[0], "about": text}).to_string(),
            ),
            1 if newcomer < AUTHORS => {
                let follows = self.follows(random.usize(1..FOLLOWS), random);
                let tags = follows.into_iter().map(|key| vec!["p".to_owned(), key]).collect();
                (newcomer, 3, tags, String::new())
            }
            2 => {
                self.roots.push(index);
                (anyone, 1, Vec::new(), text)
            }
            _ => match random.u8(..10) {
                0..3 => (anyone, 1, vec![vec!["t".to_owned(), words[0].clone()]], text),
                3..6 => (anyone, 1, self.reply_tags(random), text),
                _ => (anyone, 7, self.reply_tags(random), "+".to_owned()),
            },
        };

        let event = self.authors[author].unsigned(kind, FIRST_TIME + index as i64, &tags, &content);
        self.events.push((author, event));
    }

    fn reply_tags(&self, random: &mut Rng) -> Vec<Vec<String>> {
        let recent = &self.roots[self.roots.len().saturating_sub(ACTIVE_THREADS)..];
        let (_, root) = &self.events[recent[random.usize(..recent.len())]];
        vec![
            vec!["e".into(), root.id().to_string(), String::new(), "root".into()],
            vec!["p".into(), root.pubkey().to_string()],
        ]
    }

    fn follows(&self, count: usize, random: &mut Rng) -> Vec<String> {
        let authors = random.choose_multiple(&self.authors, count);
        authors.iter().map(|keys| keys.public().to_string()).collect()
    }

    /// Returns the JSON of these events with their signatures. The contenders share it through `folder`.
    pub(crate) fn signed(&self, indexes: Range<usize>, folder: &Path) -> io::Result<Vec<String>> {
        let sign = |(author, event): &(usize, Event)| {
            let tags: Vec<Vec<_>> = event.tags().map(|tag| tag.elements().collect()).collect();
            to_json(&self.authors[*author].sign(event.kind(), event.created_at(), &tags, &event.content()))
        };

        let path = folder.join(format!("{indexes:?}.jsonl"));
        if !path.exists() {
            let lines: Vec<_> = self.events[indexes].iter().map(sign).collect();
            fs::write(&path, lines.join("\n"))?;
            // Otherwise a measured flush could wait for this file.
            fs::File::open(&path)?.sync_all()?;
        }
        Ok(fs::read_to_string(path)?.lines().map(str::to_owned).collect())
    }

    /// Returns `count` different queries of one shape, for a store that has the first `stored` events.
    pub(crate) fn queries(&self, shape: &str, count: usize, stored: usize) -> Vec<Query> {
        let mut random = Rng::with_seed(stored as u64);
        let id = |index: usize| self.events[index].1.id().to_string();
        let roots = self.roots.iter().copied().filter(|root| *root < stored);

        let roots = random.choose_multiple(roots, count);
        let query = |root: usize| match shape {
            "feed" => {
                let authors = self.follows(FOLLOWS, &mut random);
                self.scan(
                    &json!({"authors": authors, "kinds": [1], "limit": 100}),
                    0..stored,
                )
            }
            "profile" => {
                let author = self.authors[root / CYCLE % AUTHORS].public().to_string();
                self.scan(&json!({"authors": [author], "kinds": [0], "limit": 1}), 0..root)
            }
            "id" => self.scan(&json!({"ids": [id(root)], "limit": 1}), 0..root + 1),
            "thread" => {
                let replies = root..stored.min(root + ACTIVE_THREADS * CYCLE);
                self.scan(&json!({"#e": [id(root)], "kinds": [1, 7], "limit": 100}), replies)
            }
            _ => unreachable!("there is no query `{shape}`"),
        };
        roots.into_iter().map(query).collect()
    }

    fn scan(&self, json: &Value, candidates: Range<usize>) -> Query {
        let text = json.to_string();
        let filter = Filter::parse(text.as_bytes()).expect("the filter is valid");
        let limit = json["limit"].as_u64().expect("each filter has a limit");

        let newest_first = self.events[candidates].iter().rev().map(|(_, event)| event);
        let matches = newest_first.filter(|event| filter.matches(*event));
        let mut expected: Vec<_> = matches.take(limit as usize).map(|event| event.id().0).collect();
        expected.sort_unstable();
        Query {
            filter: text,
            expected,
        }
    }
}

/// Returns a new event that no query matches.
pub fn marker() -> String {
    to_json(&Keys::generate().sign::<&str>(9_999, FIRST_TIME, &[], ""))
}

fn to_json(event: &Event) -> String {
    String::from_utf8_lossy(event.json()).into_owned()
}
