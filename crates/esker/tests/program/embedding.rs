//! `esker-events` as an app uses it, with all engines and features.

use esker_events::{Error, Event, Filter, Keys, Outcome, Preset, api::Clock, open};
use esker_testing::{postgres::Database, random::Random};
use serde_json::Value;

use crate::support::{Folder, note, patiently};

#[tokio::test]
async fn store_w13_a_forged_event_is_refused_alone_and_with_its_group() {
    let events = open("memory:").await.unwrap();
    let honest = note(1, 1, "honest");
    let value = |event: &Event| serde_json::from_slice::<Value>(event.json()).unwrap();
    let mut json = value(&note(1, 2, "forged"));
    json["sig"] = value(&honest)["sig"].take();
    let forged = Event::parse(json.to_string().as_bytes()).unwrap();
    for error in [
        events.insert(forged.clone()).await.unwrap_err(),
        events.insert_json(forged.json()).await.unwrap_err(),
        events
            .insert_together([honest, forged.clone()])
            .await
            .unwrap_err(),
    ] {
        assert!(matches!(error, Error::Invalid(_)), "{error}");
    }
    assert_eq!(events.count([Filter::default()]).await.unwrap(), 0);
}

#[tokio::test]
async fn store_d06_both_presets_search_and_hide_expired_events_and_only_a_relay_has_a_url() {
    const URL: &str = "wss://relay.example";
    for (preset, left) in [(Preset::client(), 1), (Preset::relay(URL), 0)] {
        let clock = Clock::manual(100);
        let preset = preset.options(|options| options.clock = clock.clone());
        let events = preset.open("memory:").await.unwrap();
        let count = async |filter: &str| {
            events
                .count([Filter::parse(filter.as_bytes()).unwrap()])
                .await
                .unwrap()
        };
        let expiring = Keys::from_seed(2).sign(1, 1, &[vec!["expiration", "150"]], "dog");
        events
            .insert_together([note(1, 1, "cat"), expiring])
            .await
            .unwrap();
        assert_eq!(count(r#"{"search":"cat"}"#).await, 1);
        clock.set(200);
        assert_eq!(count("{}").await, 1);
        let vanish = Keys::from_seed(1).sign(62, 2, &[vec!["relay", URL]], "");
        assert_eq!(events.insert(vanish).await.unwrap(), Outcome::Stored);
        assert_eq!(count(r#"{"kinds":[1]}"#).await, left);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn live_16_a_live_query_follows_every_engine_whoever_changes_it() {
    let (database, folder) = (Database::new(), Folder::new());
    let preset = Preset::client().search(false);
    for store in [
        "memory:",
        folder.path("app.db").to_str().unwrap(),
        &database.url(),
    ] {
        let own = preset.clone().open(store).await.unwrap();
        // Its changes arrive through the change log, as those of another process do.
        let other = match store {
            "memory:" => own.clone(),
            _ => preset.clone().open(store).await.unwrap(),
        };
        let filters = [
            Filter::default().kinds([1]).limit(3),
            Filter::default().tag('t', ["x"]).limit(4),
            Filter::default().kinds([30_000]),
        ];
        let mut live = own.live(filters.clone()).await.unwrap();
        let mut random = Random::new(1);
        for number in 0..300 {
            let writer = [&own, &other][random.below(2)];
            if random.below(3) > 0 {
                let kind = [1, 1, 7, 30_000][random.below(4)];
                let at = i64::try_from(random.below(12)).unwrap();
                let tags = [vec!["t", "x"], vec!["d", "a"]];
                let event = Keys::from_seed(1).sign(kind, at, &tags[..random.below(3)], &number.to_string());
                writer.insert(event).await.unwrap();
            } else {
                writer
                    .delete([filters[random.below(3)].clone().limit(1)])
                    .await
                    .unwrap();
            }
            if number % 3 == 0 {
                let stored = own.query(filters.clone()).await.unwrap();
                while !live.events().iter().map(|event| &**event).eq(&stored) {
                    assert_ne!(patiently(live.next()).await.unwrap(), []);
                }
            }
        }
        other.close().await;
        own.close().await;
    }
}
