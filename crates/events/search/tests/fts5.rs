//! Generated searches find what SQLite's FTS5 finds, which is Quartz's search. Python's SQLite has it.

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeSet,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{
    EventStore, Options,
    admission::position,
    search::{Candidate, Matcher},
};
use esker_events_memory::MemoryStore;
use esker_events_search::SearchStore;
use esker_nostr::{Canonical, Event, EventFields as _, Filter, Keys};
use esker_testing::{random::Random, thorough::scaled};

const WORDS: [&str; 8] = ["cat", "cats", "Catalog", "car", "dog", "dogma", "café", "x"];

const FTS5: &str = "
import json, sqlite3, sys
texts, searches = json.load(sys.stdin.buffer)
database = sqlite3.connect(':memory:')
database.execute('CREATE VIRTUAL TABLE texts USING fts5(content)')
database.executemany('INSERT INTO texts (rowid, content) VALUES (?, ?)', enumerate(texts))
print([[row for row, in database.execute('SELECT rowid FROM texts WHERE texts MATCH ?', [search])] for search in searches])
";

fn several(random: &mut Random, most: usize, between: &[&str], make: fn(&mut Random) -> String) -> String {
    let mut text = make(random);
    for _ in 0..random.below(most) {
        text = text + random.pick(between) + &make(random);
    }
    text
}

fn word(random: &mut Random) -> String {
    random.pick(&WORDS).to_owned()
}

fn phrase(random: &mut Random) -> String {
    let most = random.pick(&[1, 1, 1, 2]);
    several(random, most, &[" + ", "+"], |random| match random.below(8) {
        0 => format!("\"{}\"", several(random, 2, &[" ", ", "], word)),
        1 => format!("\"{} ca\"*", word(random)),
        2 => random.pick(&["c*", "cat*", "do*", "cafe*", "none*"]).to_owned(),
        _ => word(random),
    })
}

fn operand(random: &mut Random) -> String {
    match random.below(8) {
        0 => format!("^{}", phrase(random)),
        1 => format!("NEAR({})", several(random, 3, &[" "], phrase)),
        2 | 3 => format!(
            "NEAR({} {}, {})",
            phrase(random),
            several(random, 2, &[" "], phrase),
            random.below(4)
        ),
        _ => phrase(random),
    }
}

fn search(random: &mut Random) -> String {
    several(random, 3, &[" AND ", " OR ", " NOT "], |random| {
        match random.below(8) {
            0 => format!("({})", several(random, 2, &[" OR ", " NOT "], operand)),
            _ => several(random, 2, &[" "], operand),
        }
    })
}

fn in_fts5(texts: &[String], searches: &[String]) -> Vec<BTreeSet<i64>> {
    let mut python = Command::new("python3")
        .args(["-c", FTS5])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    serde_json::to_writer(python.stdin.take().unwrap(), &(texts, searches)).unwrap();
    serde_json::from_slice(&python.wait_with_output().unwrap().stdout).unwrap()
}

/// Each event's time is the number of its text.
async fn stored(texts: &[String]) -> (SearchStore, Vec<Arc<Event>>) {
    let keys = Keys::from_seed(1);
    let events: Vec<_> = (0..)
        .zip(texts)
        .map(|(number, text)| Arc::new(keys.sign::<&str>(1, number, &[], text)))
        .collect();
    let store = SearchStore::new(
        Arc::new(MemoryStore::open(Options::default())),
        None,
        Duration::from_mins(5),
    );
    store.insert_batch(events.clone()).await;
    (store, events)
}

/// Returns the number of searches that find some texts but not all.
async fn compare(texts: &[String], searches: &[String]) -> usize {
    let (store, events) = stored(texts).await;
    let candidates: Vec<_> = events
        .iter()
        .map(|event| (Candidate::new(event), event.created_at()))
        .collect();
    let mut telling = 0;
    for (search, expected) in searches.iter().zip(in_fts5(texts, searches)) {
        let filter = Filter {
            search: Some(search.clone()),
            ..Filter::default()
        };
        let matcher = Matcher::new([filter.clone()].into(), true);
        let live = candidates
            .iter()
            .filter(|(candidate, _)| matcher.matches(candidate));
        assert_eq!(
            live.map(|(_, number)| *number).collect::<BTreeSet<_>>(),
            expected,
            "live: {search}"
        );
        let found = store.query([filter].into()).await.unwrap();
        let found = found
            .iter()
            .map(|json| position(&Canonical::new(json)).created_at);
        assert_eq!(found.collect::<BTreeSet<_>>(), expected, "stored: {search}");
        telling += usize::from((1..texts.len()).contains(&expected.len()));
    }
    telling
}

#[tokio::test]
#[ignore = "needs Python"]
async fn store_s04_generated_searches_find_what_fts5_finds() {
    for seed in 0..scaled(1, 20) {
        let mut random = Random::new(seed);
        let texts: Vec<_> = (0..100)
            .map(|_| several(&mut random, 30, &[" ", " ", ". "], word))
            .collect();
        let searches: Vec<_> = (0..600).map(|_| search(&mut random)).collect();
        let telling = compare(&texts, &searches).await;
        assert!(telling > 400, "{telling}");
    }
}

#[tokio::test]
#[ignore = "needs Python; slow"]
async fn store_s04_places_are_compared_in_every_slice_of_a_large_index() {
    let text = |number: usize| match number % 8192 {
        0 | 8191 => format!("cat dog{number}"),
        _ => ["dog cat", "x"][number % 2].to_owned(),
    };
    let texts: Vec<_> = (0..17_000).map(text).collect();
    assert_eq!(compare(&texts, &["cat + do*".into(), "^ca*".into()]).await, 2);
}
