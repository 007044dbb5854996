//! EOSE: its hint, and clients that continue with `until`.

use std::collections::BTreeSet;

use esker_nostr::Event;
use esker_relay::Limits;
use esker_testing::random::Random;
use serde_json::{Value, json};

use crate::{
    authentication::with_keys,
    support::{Client, NOW, TestRelay, id, key, note},
};

/// Sends a REQ, and returns the events up to EOSE and EOSE itself.
async fn page(client: &mut Client, filters: &str) -> (Vec<Value>, Value) {
    client.say(format!("[\"REQ\",\"s\",{filters}]")).await;
    let mut events = Vec::new();
    loop {
        let mut message = client.hear().await;
        if message[0] == "EVENT" {
            events.push(message[2].take());
        } else {
            return (events, message);
        }
    }
}

fn hinted(hint: &str) -> Value {
    json!(["EOSE", "s", [hint]])
}

#[tokio::test]
async fn relay_13_eose_tells_whether_there_is_more() {
    let limits = Limits {
        limit_default: 4,
        limit_max: 5,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    let notes: Vec<_> = (0..6).map(|ago| note(1, ago, "")).collect();
    relay.store(&notes).await;
    let mut client = relay.connect().await;
    for (filters, count, eose) in [
        (r#"{"limit":3}"#.to_owned(), 3, hinted("more")),
        ("{}".to_owned(), 4, hinted("more")),
        (r#"{"limit":100}"#.to_owned(), 5, hinted("more")),
        (format!(r#"{{"since":{}}}"#, NOW - 3), 4, hinted("finish")),
        (format!(r#"{{"ids":["{}"]}}"#, id(&notes[5])), 1, hinted("finish")),
        (r#"{"kinds":[2]}"#.to_owned(), 0, hinted("finish")),
        (
            r#"{"kinds":[2],"limit":1},{"ids":[]}"#.to_owned(),
            0,
            hinted("finish"),
        ),
        // Nothing is known about what the client did not ask for, and no common `until` continues several filters.
        (r#"{"limit":0}"#.to_owned(), 0, json!(["EOSE", "s"])),
        (
            r#"{"kinds":[1],"limit":2},{"kinds":[2]}"#.to_owned(),
            2,
            json!(["EOSE", "s"]),
        ),
    ] {
        let (events, found) = page(&mut client, &filters).await;
        assert_eq!((events.len(), found), (count, eose), "{filters}");
    }
}

#[tokio::test]
async fn relay_13_the_last_second_is_complete_up_to_a_bound() {
    let tied: Vec<_> = (0..9).map(|n| note(n, 1, "")).collect();
    for (limit_extra, filter, count, hint) in [
        (500, r#"{"limit":2}"#, 9, "more"),
        (500, r#"{"limit":1}"#, 1, "more"),
        (3, r#"{"limit":2}"#, 5, "more"),
        (0, r#"{"limit":2}"#, 2, "more"),
        (500, r#"{"limit":10}"#, 10, "finish"),
    ] {
        let relay = TestRelay::with_limits(Limits {
            limit_extra,
            ..Limits::default()
        });
        relay.store(&tied).await;
        relay.store(&[note(1, 2, "older")]).await;
        let mut client = relay.connect().await;
        let (events, eose) = page(&mut client, filter).await;
        assert_eq!(
            (events.len(), eose),
            (count, hinted(hint)),
            "{limit_extra} {filter}"
        );
        // A count has no page.
        let count = client.ask("[\"COUNT\",\"c\",{\"limit\":2}]").await;
        assert_eq!(count, json!(["COUNT", "c", {"count": 2}]));
    }
}

/// The ids of all events that a client gets which continues below or at the time of its oldest event until it hears that
/// this was all.
async fn follow(client: &mut Client, limit: usize, below: i64) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    let mut until = NOW;
    loop {
        let (events, eose) = page(client, &format!(r#"{{"until":{until},"limit":{limit}}}"#)).await;
        ids.extend(
            events
                .iter()
                .map(|event| event["id"].as_str().unwrap().to_owned()),
        );
        if eose == hinted("finish") {
            return ids;
        }
        assert_eq!(eose, hinted("more"));
        let oldest = events.last().unwrap()["created_at"].as_i64().unwrap();
        until = oldest - below;
    }
}

#[tokio::test]
async fn relay_13_a_client_that_continues_with_until_misses_nothing() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let limits = Limits {
            // The store is read in pages of a few events.
            outbound_frames: random.pick(&[2, 6, 20_000]),
            ..Limits::default()
        };
        let relay = TestRelay::with_limits(limits);
        let seconds = 1 + random.below(12);
        let notes: Vec<Event> = (0..random.below(80))
            .map(|n| {
                let ago = i64::try_from(random.below(seconds)).unwrap();
                note(1 + random.bits() % 3, ago, &n.to_string())
            })
            .collect();
        relay.store(&notes).await;
        let all: BTreeSet<_> = notes.iter().map(id).collect();
        let mut client = relay.connect().await;
        for limit in [2, 3, 10] {
            for below in [0, 1] {
                let found = follow(&mut client, limit, below).await;
                assert_eq!(found, all, "seed {seed}, limit {limit}, {below} below");
            }
        }
    }
}

#[tokio::test]
async fn relay_215_without_hints_an_authenticated_client_gets_no_further_challenge() {
    for (has_hints, first) in [(true, "AUTH"), (false, "EOSE")] {
        let relay = TestRelay::with_rules(move |rules| rules.eose_hints = has_hints);
        let mut client = with_keys(&relay, &[1]).await;
        let of_another = json!({ "kinds": [1, 4], "authors": [key(2)] });
        assert_eq!(page(&mut client, &of_another.to_string()).await.1[0], first);
    }
}

#[tokio::test]
async fn relay_215_without_hints_every_eose_is_plain_and_a_challenge_still_comes_first() {
    let plain = json!(["EOSE", "s"]);
    for auth_wait_ms in [0, 1] {
        let relay = TestRelay::with_rules(move |rules| {
            rules.eose_hints = false;
            rules.auth_on_demand = true;
            rules.auth_wait_ms = auth_wait_ms;
        });
        relay
            .store(&[note(1, 0, ""), note(1, 1, "a"), note(1, 1, "b"), note(1, 2, "")])
            .await;
        let mut client = relay.connect_at_once().await;

        // The last second is still completed.
        for (filter, count) in [("{}", 4), (r#"{"limit":2}"#, 3)] {
            let (events, eose) = page(&mut client, filter).await;
            assert_eq!((events.len(), &eose), (count, &plain), "{filter}");
        }

        // The second request comes after the connection's wait, and after its first challenge.
        for _ in 0..2 {
            let (events, challenge) = page(&mut client, r#"{"kinds":[1,1059]}"#).await;
            assert_eq!((events.len(), &challenge[0]), (4, &json!("AUTH")));
            assert_eq!(client.hear().await, plain);
        }
    }
}
