//! Events that are found by their addresses (STORE-F09, STORE-W05).

use std::{sync::Arc, time::Duration};

use esker_events_api::{Clock, EventStore as _, Options};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{EventFields as _, Filter, Keys};

use super::{AUTHORS, add, at_most, cost, handle, list, store};

#[tokio::test]
async fn store_f09_events_by_address_are_read_once_up_to_a_mebibyte() {
    let author = Keys::from_seed(1);
    let names = || (0..20).map(|name| name.to_string());
    let filter = Filter::default()
        .kinds([30_023])
        .authors([author.public()])
        .tag('d', names())
        .to_string();

    // Only 19 of the longer articles fit into a mebibyte.
    for (length, reads) in [(52_000, 20), (53_000, 21)] {
        let (store, mut events, folder) = store(0, 0).await;
        let content = "x".repeat(length);
        let articles = names().map(|name| author.sign(30_023, 1, &[vec!["d", &name]], &content));
        add(&store, &mut events, articles.collect()).await;

        let fresh = handle(&folder, 0);
        assert_eq!(cost(&fresh, &events, &filter).await, at_most(20, 20, reads));
    }
}

#[tokio::test]
async fn store_w05_an_event_by_address_is_hidden_once_it_expires() {
    let folder = tempfile::tempdir().unwrap();
    let clock = Clock::manual(99);
    let options = Options {
        clock: clock.clone(),
        hide_expired: true,
        cached_bytes: 0,
        ..Options::default()
    };
    let store = SqliteStore::open(&folder.path().join("cost.db"), options, Settings::default()).unwrap();

    let article = Keys::from_seed(1).sign(30_023, 1, &[vec!["d", "a"], vec!["expiration", "100"]], "");
    let filter = Filter::default()
        .kinds([30_023])
        .authors([article.pubkey()])
        .tag('d', ["a"]);
    store.insert(Arc::new(article)).await;

    for (now, expected) in [(99, 1), (100, 0)] {
        clock.set(now);
        let found = store.query([filter.clone()].into()).await.unwrap();
        assert_eq!(found.len(), expected);
    }
}

#[tokio::test]
async fn store_f09_articles_by_rare_names_need_no_look_up_of_their_authors() {
    let (store, mut events, folder) = store(0, 0).await;
    let article = |n: u64| Keys::from_seed(n % AUTHORS).sign(30_023, 1, &[vec!["d", &n.to_string()]], "");
    add(&store, &mut events, (0..200).map(article).collect()).await;
    // These push the articles' rows into the file.
    let note = |time| Keys::from_seed(99).sign::<&str>(1, time, &[], "");
    add(&store, &mut events, (0..500).map(note).collect()).await;
    let authors = list((1..=AUTHORS).map(|seed| Keys::from_seed(seed).public().to_string()));
    let names = list((0..20).map(|name| name.to_string()));
    let filter = format!(r##"{{"kinds":[30023],"authors":[{authors}],"#d":[{names}]}}"##);
    let uncached = Options {
        cached_bytes: 0,
        ..Options::default()
    };
    let settings = Settings {
        short_read: Duration::ZERO,
        ..Settings::default()
    };
    let fresh = SqliteStore::open(&folder.path().join("cost.db"), uncached, settings).unwrap();
    assert_eq!(cost(&fresh, &events, &filter).await, at_most(20, 20, 20));
}
