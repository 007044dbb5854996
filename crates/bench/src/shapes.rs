//! Typical queries of clients, made from the events of a corpus.
//!
//! [`skewed`] picks values with a preference for the frequent ones, as real clients do. *Silent* authors have
//! stopped writing, so their events lie behind many newer ones.
//!
//! The filters use these event kinds: 0 profile, 1 note, 3 contact list, 6 and 16 repost, 7
//! reaction, 1111 comment, 9735 zap.

use serde_json::{Value, json};

use crate::{
    corpus_summary::{ARTICLE, CorpusSummary, skewed, uniform},
    random::Random,
};

/// One type of query, such as a feed or a thread, with the requests that a measurement sends for it.
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    /// One string for each request: the JSON of its filters, with commas between them.
    pub(crate) filters: Vec<String>,
    pub(crate) request: Request,
}

/// The type of message that carries a shape's filters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// A subscription.
    Events,
    /// NIP-45.
    Count,
    /// The beginning of a reconciliation (NIP-77).
    Reconciliation,
    /// The change log from its start (RELAY-15).
    Changes,
}

/// A measurement sends these requests in turn, and then repeats them.
const REQUESTS_PER_SHAPE: usize = 400;
const POPULAR_AUTHORS: usize = 3;
/// The kinds of a feed that shows everything: notes, reposts, pictures, videos, polls, comments, highlights, articles and streams.
const FEED_KINDS: [u16; 12] = [1, 6, 16, 20, 21, 22, 1068, 1111, 1222, 9802, ARTICLE, 30_311];

/// Makes the shapes. The same corpus and seed give the same filters. A seed also adds the [`scattered`] shapes.
pub(crate) fn of(corpus_summary: &CorpusSummary, with_searches: bool, seed: Option<u64>) -> Vec<Shape> {
    let mut random = Random::at(seed.unwrap_or(1), 1);
    let mut shape = |name, make: &dyn Fn(&mut Random) -> Value| Shape {
        name,
        filters: (0..REQUESTS_PER_SHAPE)
            .map(|_| filters_text(&make(&mut random)))
            .collect(),
        request: Request::Events,
    };
    let mut shapes = simple(corpus_summary, &mut shape);
    shapes.extend(wide(corpus_summary, &mut shape));
    if seed.is_some() {
        shapes.extend(scattered(corpus_summary, &mut shape));
    }
    if with_searches {
        shapes.extend(searches(&corpus_summary.words));
    }
    shapes.extend(counts(corpus_summary));
    shapes
}

/// The text of a filter, or of an array of them without its brackets.
fn filters_text(value: &Value) -> String {
    value.to_string().trim_matches(['[', ']']).to_owned()
}

/// Makes a shape from its name and a generator of requests.
type ShapeMaker<'m> = dyn FnMut(&'static str, &dyn Fn(&mut Random) -> Value) -> Shape + 'm;

/// Requests with one filter and few kinds.
fn simple(corpus_summary: &CorpusSummary, shape: &mut ShapeMaker<'_>) -> Vec<Shape> {
    let CorpusSummary {
        authors,
        silent,
        mentioned,
        threads,
        hashtags,
        ids,
        ..
    } = corpus_summary;
    vec![
        shape(
            "feed of 100 authors, limit 100",
            &|random| json!({ "authors": skewed(random, authors, 100), "kinds": [1, 6], "limit": 100 }),
        ),
        shape(
            "feed of 300 authors, limit 500",
            &|random| json!({ "authors": skewed(random, authors, 300), "kinds": [1, 6], "limit": 500 }),
        ),
        shape(
            "the same while others write, 100",
            &|random| json!({ "authors": skewed(random, silent, 100), "kinds": [1, 6], "limit": 100 }),
        ),
        shape(
            "the same while others write, 300",
            &|random| json!({ "authors": skewed(random, silent, 300), "kinds": [1, 6], "limit": 500 }),
        ),
        shape(
            "profile, limit 50",
            &|random| json!({ "authors": skewed(random, authors, 1), "kinds": [1, 6], "limit": 50 }),
        ),
        shape(
            "thread",
            &|random| json!({ "#e": skewed(random, threads, 1), "kinds": [1, 1111] }),
        ),
        shape(
            "notifications, limit 100",
            &|random| json!({ "#p": skewed(random, mentioned, 1), "kinds": [1, 6, 7, 9735], "limit": 100 }),
        ),
        shape("50 ids", &|random| json!({ "ids": skewed(random, ids, 50) })),
        shape(
            "three hashtags, limit 100",
            &|random| json!({ "#t": skewed(random, hashtags, 3), "kinds": [1], "limit": 100 }),
        ),
        shape(
            "metadata of 200 authors",
            &|random| json!({ "authors": skewed(random, authors, 200), "kinds": [0] }),
        ),
    ]
}

/// Requests with many kinds or none, with two conditions, or with several filters.
fn wide(corpus_summary: &CorpusSummary, shape: &mut ShapeMaker<'_>) -> Vec<Shape> {
    let CorpusSummary {
        authors,
        silent,
        threads,
        hashtags,
        articles,
        ..
    } = corpus_summary;
    vec![
        shape("scrolling back in a feed of 300 authors", &|random| {
            let until = corpus_summary.recent_time(random);
            json!({ "authors": skewed(random, authors, 300), "kinds": [1, 6], "until": until, "limit": 100 })
        }),
        shape(
            "feed of 150 authors, 12 kinds",
            &|random| json!({ "authors": skewed(random, authors, 150), "kinds": FEED_KINDS, "limit": 100 }),
        ),
        shape(
            "feed of 150 quiet authors, 12 kinds",
            &|random| json!({ "authors": skewed(random, silent, 150), "kinds": FEED_KINDS, "limit": 100 }),
        ),
        shape(
            "100 authors, no kinds",
            &|random| json!({ "authors": skewed(random, authors, 100), "limit": 100 }),
        ),
        shape(
            "reactions and replies to 100 notes",
            &|random| json!({ "#e": corpus_summary.screen_of_notes(random, 100), "kinds": [1, 6, 7, 9735], "limit": 500 }),
        ),
        shape(
            "articles of 300 authors, limit 20",
            &|random| json!({ "authors": skewed(random, authors, 300), "kinds": [ARTICLE], "limit": 20 }),
        ),
        shape("20 articles by author and name", &|random| {
            let chosen = (0..20).filter_map(|_| articles.get(random.below(articles.len().max(1))));
            let (authors, names): (Vec<_>, Vec<_>) =
                chosen.map(|(author, name)| (author.to_string(), name)).unzip();
            json!({ "authors": authors, "#d": names, "kinds": [ARTICLE] })
        }),
        // The Nostr app Damus sends this request.
        shape("feed of 300 authors and five hashtags", &|random| {
            json!([
                { "authors": skewed(random, authors, 300), "kinds": [1, 6, 7, ARTICLE], "limit": 500 },
                { "#t": skewed(random, hashtags, 5), "limit": 100 },
            ])
        }),
        // The Nostr app Jumble sends this request for each note on the screen.
        shape("reactions, reposts and zaps of a note", &|random| {
            let note = skewed(random, threads, 1);
            json!([
                { "#e": note, "kinds": [7], "limit": 500 },
                { "#e": note, "kinds": [6, 16], "limit": 100 },
                { "#e": note, "kinds": [9735], "limit": 500 },
                { "#e": note, "kinds": [6, 7], "authors": skewed(random, authors, 1) },
            ])
        }),
    ]
}

/// Requests that favour no author, note or time, so that most of them miss the cache of a large store.
fn scattered(corpus_summary: &CorpusSummary, shape: &mut ShapeMaker<'_>) -> Vec<Shape> {
    let CorpusSummary {
        authors,
        threads,
        ids,
        ..
    } = corpus_summary;
    vec![
        shape(
            "50 random ids",
            &|random| json!({ "ids": uniform(random, ids, 50) }),
        ),
        shape(
            "150 random authors, 12 kinds",
            &|random| json!({ "authors": uniform(random, authors, 150), "kinds": FEED_KINDS, "limit": 100 }),
        ),
        shape("200 events of a random day", &|random| {
            let until = corpus_summary.recent_time(random);
            json!({ "since": until.saturating_sub(86_400).max(0), "until": until, "limit": 200 })
        }),
        shape(
            "20 contact lists with a random key",
            &|random| json!({ "#p": uniform(random, authors, 1), "kinds": [3], "limit": 20 }),
        ),
        shape(
            "notes of a random author",
            &|random| json!({ "authors": uniform(random, authors, 1), "kinds": [1, 6], "limit": 50 }),
        ),
        shape(
            "notifications of a random key",
            &|random| json!({ "#p": uniform(random, authors, 1), "kinds": [1, 6, 7, 9735], "limit": 100 }),
        ),
        shape(
            "a random thread",
            &|random| json!({ "#e": uniform(random, threads, 1), "kinds": [1, 1111] }),
        ),
    ]
}

/// `COUNT` requests (NIP-45) about the `POPULAR_AUTHORS` busiest authors.
fn counts(corpus_summary: &CorpusSummary) -> [Shape; 2] {
    let count = |name, make: fn(String) -> Value| Shape {
        name,
        filters: corpus_summary.authors[..POPULAR_AUTHORS]
            .iter()
            .map(|author| filters_text(&make(author.to_string())))
            .collect(),
        request: Request::Count,
    };
    [
        count(
            "COUNT of a popular author's followers",
            |author| json!({ "#p": [author], "kinds": [3] }),
        ),
        count(
            "COUNT of a popular author's notes",
            |author| json!({ "authors": [author], "kinds": [1] }),
        ),
    ]
}

/// The beginnings of reconciliations.
pub(crate) fn reconciliations(corpus_summary: &CorpusSummary) -> [Shape; 2] {
    [
        ("first answer to a NEG-OPEN of everything", json!({})),
        (
            "the same for the busiest author",
            json!({ "authors": [corpus_summary.authors[0].to_string()] }),
        ),
    ]
    .map(|(name, filter)| Shape {
        name,
        filters: vec![filters_text(&filter)],
        request: Request::Reconciliation,
    })
}

/// An app's first read of the change log, for the replies and reactions to a user who has none.
pub(crate) fn changes() -> Shape {
    let of = |number: u8| filters_text(&json!({ "#p": [format!("{number:064x}")], "kinds": [1, 7] }));
    Shape {
        name: "CHANGES from the start for a key without events",
        filters: (0..3).map(of).collect(),
        request: Request::Changes,
    }
}

/// Searches for the 100 most relevant events (NIP-50). A search is left out if the corpus has too few words for it.
fn searches(words: &[String]) -> impl Iterator<Item = Shape> {
    // Each search names its words by their ranks in `words`, which has the most frequent first.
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
            request: Request::Events,
        })
    })
}
