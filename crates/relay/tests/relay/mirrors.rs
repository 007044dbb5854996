//! Mirrors between relays.

use std::sync::Arc;

use esker_events_api::EventStore as _;
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_relay::{
    Builder, Config, Direction, Limits, Mirror, Refusal,
    policy::{MaxAge, NoWords, Plugin, Rate},
};

use crate::{
    administration::{OPERATOR, coordination, send},
    plugins::{LONG_TIMEOUT, PROGRAM, write},
    support::{NOW, TestRelay, add_operator, builder, config, memory, note, sign, until},
    work::sign_in,
};

fn mirror(of: &TestRelay, direction: Direction, filter: &str) -> Mirror {
    let filter = Filter::parse(filter.as_bytes()).unwrap();
    Mirror::new(format!("ws://{}", of.address), direction, filter)
}

fn with_mirror(mirror: Mirror) -> Builder {
    builder().mirror(mirror).rules(add_operator)
}

/// Waits until a relay's store has an event.
async fn gets(relay: &TestRelay, event: &Event) {
    until(async || relay.store.contains(vec![event.id()]).await.unwrap() == [true]).await;
}

/// Waits until the page for operators shows this state of a mirror.
async fn shows(relay: &TestRelay, state: &str) {
    let request = format!("GET /admin/work HTTP/1.1\r\n{}", sign_in(relay, OPERATOR).await);
    until(async || send(relay, &request, "").await.1.contains(state)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_two_relays_get_each_others_old_and_new_events() {
    let other = TestRelay::start();
    let (theirs, ours) = (note(1, 500, "old there"), note(2, 400, "old here"));
    other.store(std::slice::from_ref(&theirs)).await;
    let store = Arc::new(memory());
    let relay = TestRelay::on(with_mirror(mirror(&other, Direction::Both, "{}")), store);
    relay.store(std::slice::from_ref(&ours)).await;
    gets(&relay, &theirs).await;
    gets(&other, &ours).await;
    let (mut here, mut there) = (relay.connect().await, other.connect().await);
    let mut reader = relay.connect().await;
    assert!(reader.req("live", r#"{"kinds":[1],"limit":0}"#).await.is_empty());
    for ago in 0..20 {
        let (one, two) = (note(1, ago, "there"), note(2, ago, "here"));
        assert!(there.publish(&one).await.0 && here.publish(&two).await.0);
        gets(&relay, &one).await;
        gets(&other, &two).await;
    }
    // No event came back to where it had come from.
    assert_eq!(other.counters.events_duplicate.get(), 0);
    // Subscribers hear of mirrored events.
    let mut heard = 0;
    while heard < 40 {
        assert_eq!(reader.hear().await[0], "EVENT");
        heard += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_a_mirror_has_a_direction_a_filter_and_the_relays_own_rules() {
    let other = TestRelay::start();
    let denied = Keys::from_seed(3).public();
    let builder = with_mirror(mirror(&other, Direction::Down, r#"{"kinds":[1]}"#))
        .write_policy(NoWords::new(["casino".to_owned()]))
        // These concern clients.
        .write_policy(MaxAge(0))
        .write_policy(Rate::per_address(1))
        .rules(|rules| {
            rules.lists.authors.denied = [denied].into_iter().collect();
            rules.demands.auth_to_write = true;
            rules.demands.events_per_minute = 1;
        });
    let relay = TestRelay::in_memory(builder);
    let last = note(1, 1, "the last");
    let like = Keys::from_seed(1).sign(7, NOW, &[] as &[Vec<&str>], "+");
    let mine = note(2, 2, "mine");
    relay.store(std::slice::from_ref(&mine)).await;
    let (denied, casino) = (note(3, 1, "denied"), note(1, 9, "To the casino"));
    let old = note(1, 8, "old");
    other.store(&[like.clone(), denied, casino, old.clone()]).await;
    let mut there = other.connect().await;
    for event in [&note(3, 0, "denied too"), &note(1, 7, "casino"), &last] {
        assert!(there.publish(event).await.0);
    }
    gets(&relay, &last).await;
    // New events may overtake the catch-up.
    gets(&relay, &old).await;
    for reason in [Refusal::DeniedAuthor, Refusal::DeniedWord] {
        until(async || relay.counters.refused(reason).get() >= 2).await;
    }
    assert_eq!(relay.store.stats().await.unwrap().events, 3);
    let [sent] = other.store.contains(vec![mine.id()]).await.unwrap()[..] else {
        panic!("one answer")
    };
    assert!(!sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_a_mirror_uploads_drafts_and_wallets_only_if_its_filter_names_them() {
    let events = [1, 7375, 17_375, 30_024, 31_234, 7374, 7376, 30_403].map(|kind| sign(1, kind, &[], ""));
    for (filter, state, expected) in [
        (
            "{}",
            "1 delivered, 7 declined here",
            [true, false, false, false, false, false, false, false],
        ),
        (
            r#"{"kinds":[1,30024]}"#,
            "2 delivered",
            [true, false, false, true, false, false, false, false],
        ),
    ] {
        let other = TestRelay::start();
        // An event that arrives during the first pass can be declined twice.
        let store = Arc::new(memory());
        store
            .insert_batch(events.iter().cloned().map(Arc::new).collect())
            .await;
        let relay = TestRelay::on(with_mirror(mirror(&other, Direction::Up, filter)), store);
        shows(&relay, state).await;
        let ids = events.iter().map(EventFields::id).collect();
        assert_eq!(other.store.contains(ids).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_a_mirror_goes_on_after_the_other_relay_was_away() {
    let store = Arc::new(memory());
    let mut other = TestRelay::with_store(Limits::default(), store.clone());
    let (address, first) = (other.address, note(1, 9, "first"));
    let relay = TestRelay::in_memory(with_mirror(mirror(&other, Direction::Both, "{}")));
    other.store(std::slice::from_ref(&first)).await;
    gets(&relay, &first).await;
    other.stop();
    (&mut other.running).await.unwrap();
    let (here, there) = (note(2, 8, "meanwhile here"), note(1, 8, "meanwhile there"));
    relay.store(std::slice::from_ref(&here)).await;
    other.store(std::slice::from_ref(&there)).await;
    let again = Config {
        listen: address,
        ..config()
    };
    let other = TestRelay::with_config(again, store);
    gets(&relay, &there).await;
    gets(&other, &here).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_ephemeral_events_do_not_go_round_between_mirrors() {
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free.local_addr().unwrap();
    drop(free);
    let from = |address| {
        with_mirror(Mirror::new(
            format!("ws://{address}"),
            Direction::Down,
            Filter::default(),
        ))
    };
    // Each gets the events of the other.
    let one = TestRelay::in_memory(from(address));
    let two = Config {
        listen: address,
        ..config()
    };
    let two = TestRelay::in_memory(from(one.address).config(two));
    let (first, last) = (note(1, 2, "connected"), note(1, 1, "also back"));
    two.store(std::slice::from_ref(&first)).await;
    gets(&one, &first).await;
    one.store(std::slice::from_ref(&last)).await;
    gets(&two, &last).await;
    let mut reader = one.connect().await;
    assert!(
        reader
            .req("live", r#"{"kinds":[20001,1],"limit":0}"#)
            .await
            .is_empty()
    );
    let ephemeral = Keys::from_seed(1).sign(20_001, NOW, &[] as &[Vec<&str>], "hello");
    assert!(one.connect().await.publish(&ephemeral).await.0);
    assert_eq!(reader.hear().await[2]["content"], "hello");
    // This note takes the whole way round, and the ephemeral event has not come again before it.
    let note = note(2, 0, "the next");
    assert!(two.connect().await.publish(&note).await.0);
    assert_eq!(reader.hear().await[2]["content"], "the next");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn relay_29_an_event_that_the_other_relay_cannot_take_stops_no_other() {
    let other = TestRelay::with_limits(Limits {
        message_bytes: 100_000,
        ..Limits::default()
    });
    let relay = TestRelay::in_memory(with_mirror(mirror(&other, Direction::Up, "{}")));
    let (large, small) = (note(1, 1, &"x".repeat(150_000)), note(1, 2, "small"));
    relay.store(&[large.clone(), small.clone()]).await;
    gets(&other, &small).await;
    let live = note(1, 0, "live");
    relay.store(std::slice::from_ref(&live)).await;
    gets(&other, &live).await;
    assert_eq!(other.store.contains(vec![large.id()]).await.unwrap(), [false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_operators_see_the_state_of_a_mirror() {
    let mut other = TestRelay::start();
    let config = Config {
        coordination: Some(coordination()),
        ..config()
    };
    let node = || with_mirror(mirror(&other, Direction::Down, "{}")).config(config.clone());
    let leader = TestRelay::in_memory(node());
    shows(&leader, "up to date").await;
    let second = TestRelay::on(node(), Arc::clone(&leader.store));
    shows(&second, "up to date").await;
    other.stop();
    shows(&leader, "interrupted: ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_29_a_relay_that_cannot_compare_gives_its_old_and_new_events() {
    let other = TestRelay::with_limits(Limits {
        reconciliations: 0,
        ..Limits::default()
    });
    other.store(&[note(1, 100_000_000, "old")]).await;
    let relay = TestRelay::in_memory(with_mirror(mirror(&other, Direction::Down, "{}")));
    shows(&relay, "up to date; 1 received").await;
    let new = note(1, 0, "new");
    other.store(std::slice::from_ref(&new)).await;
    gets(&relay, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Node"]
async fn relay_29_each_direction_has_its_plugin_also_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    // Each accepts only the events whose content is its name.
    let [plugin_down, plugin_up] = ["down", "up"].map(|name| {
        let path = folder.path().join(name);
        // As in strfry, the source of an event on its way up is the store.
        let source = if name == "up" { "Stored" } else { "Stream" };
        let test = format!(r#"content === "{name}" && req.sourceType === "{source}""#);
        write(&path, &PROGRAM.replace(r#"content === "yes""#, &test));
        Plugin::start(&format!("node {}", path.display()), LONG_TIMEOUT)
    });
    let other = TestRelay::start();
    let mirror = mirror(&other, Direction::Both, "{}")
        .plugin_down(plugin_down)
        .plugin_up(plugin_up);
    let mut relay = TestRelay::in_memory(with_mirror(mirror.clone()));
    shows(&relay, "up to date").await;
    for (ago, restarts) in [(1, false), (2, true), (3, false)] {
        if restarts {
            relay.stop();
            (&mut relay.running).await.unwrap();
        }
        // The first of each stays where it is.
        let ours = [note(1, ago, "down"), note(1, ago, "up")];
        let theirs = [note(2, ago, "up"), note(2, ago, "down")];
        relay.store(&ours).await;
        other.store(&theirs).await;
        if restarts {
            relay = TestRelay::on(with_mirror(mirror.clone()), Arc::clone(&relay.store));
            shows(&relay, "up to date").await;
        }
        for (to, [refused, accepted]) in [(&other, ours), (&relay, theirs)] {
            gets(to, &accepted).await;
            assert_eq!(to.store.contains(vec![refused.id()]).await.unwrap(), [false]);
        }
        assert!(relay.counters.refused(Refusal::Plugin).get() > 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_47_the_console_and_the_metrics_show_what_was_delivered_waits_and_was_refused() {
    let strict = builder()
        .write_policy(NoWords::new(["casino".to_owned()]))
        .write_policy(Rate::per_address(3));
    let other = TestRelay::in_memory(strict);
    let relay = TestRelay::in_memory(with_mirror(mirror(&other, Direction::Up, "{}")));
    shows(&relay, "up to date").await;
    relay.store(&[note(1, 9, "casino")]).await;
    shows(
        &relay,
        "incomplete; 0 received, 0 delivered, 1 refused there (blocked: ",
    )
    .await;
    relay
        .store(&[1, 2, 3, 4, 5].map(|ago| note(1, ago, "fine")))
        .await;
    shows(&relay, "3 delivered, 2 waiting (rate-limited: ").await;
    let metrics = send(&relay, "GET /metrics HTTP/1.1", "").await.1;
    let labels = format!(r#"mirror="1",url="ws://{}""#, other.address);
    for line in [
        format!("up_to_date{{{labels}}} 0"),
        format!("delivered_total{{{labels}}} 3"),
        format!("waiting{{{labels}}} 2"),
        format!(r#"refused{{{labels},reason="blocked"}} 1"#),
    ] {
        assert!(
            metrics.contains(&format!("\nesker_mirror_{line}\n")),
            "{line} in {metrics}"
        );
    }
}
