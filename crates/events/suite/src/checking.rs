//! Rules for checks, and for the space of removed events: STORE-K06, K07.

use std::sync::Arc;

use esker_events_api::{Finding, Part};
use esker_nostr::{Event, EventFields};

use crate::{
    events::{ALICE, BOB, CAROL, deletion, event, expiring, forged, id, note, tagged, vanish, version, wrap},
    world::{NOW, World},
};

/// Stores events of every sort, and gives those that stay. Others were replaced, deleted, swept, or have vanished.
async fn history(world: &World) -> Vec<Arc<Event>> {
    let [old, new] = [1, 2].map(|at| version(ALICE, 30_000, "d", at, ""));
    let (deleted, swept) = (
        tagged(ALICE, 3, &[["t", "a"]]),
        expiring(ALICE, 4, &(NOW + 1).to_string()),
    );
    let gone = tagged(CAROL, 5, &[["t", "b"], ["p", "c"]]);
    world.put([&old, &deleted, &swept, &gone]).await;
    let stay = vec![
        new,
        deletion(ALICE, 6, &[&deleted]),
        vanish(CAROL, 7, &["ALL_RELAYS"]),
        vanish(BOB, 8, &["wss://other.example"]),
        expiring(ALICE, 9, &(NOW + 100).to_string()),
        tagged(BOB, 10, &[["t", "a"], ["e", "b"], ["t", "a"]]),
        event(BOB, 0, 11, &[["t", "c"]], "a profile"),
        wrap(BOB, ALICE, 12, ""),
        note(BOB, -5, "before 1970"),
    ];
    world.put(&stay).await;
    world.clock.set(NOW + 1);
    world.store.delete_expired().await.expect("a sweep");
    stay
}

pub async fn store_k06_a_healthy_store_is_clean(world: World) {
    assert_eq!(world.check(false).await, []);
    let stay = history(&world).await;
    assert_eq!(world.check(false).await, []);
    assert_eq!(world.check(true).await, []);
    let world = world.reopen().await;
    assert_eq!(world.check(false).await, []);
    world.holds(&newest_first(&stay)).await;
}

pub async fn store_k06_each_disagreement_is_named_and_mended(world: World) {
    if world.damages().is_empty() {
        return esker_testing::rules::skip("STORE-K06", "this engine has no tables to damage");
    }
    let stay = newest_first(&history(&world).await);
    let stats = world.store.stats().await.expect("stats");
    for (part, damage) in world.damages() {
        if world.execute(*damage).await == 0 {
            // The rows wait in memory.
            assert!(damage.contains("esker_tag_"), "{damage}");
            continue;
        }
        let is_named = |findings: &[Finding], is_mended| {
            let mut parts = findings.iter().filter(|finding| finding.is_mended == is_mended);
            assert!(
                parts.any(|finding| finding.part == *part),
                "{damage}: {findings:?}"
            );
        };
        is_named(&world.check(false).await, false);
        is_named(&world.check(true).await, true);
        assert_eq!(world.check(false).await, [], "after the repair of {damage}");
        world.holds(&stay).await;
        let tagged = stay.iter().filter(|event| event.created_at() == 10);
        world.finds(&[r##"{"#t":["a"]}"##], tagged).await;
        let mut now = world.store.stats().await.expect("stats");
        now.disk_bytes = stats.disk_bytes;
        assert_eq!(now, stats, "{damage}");
    }
}

pub async fn store_k06_events_that_should_not_be_stored_are_named(world: World) {
    let named = async |part, event: &Event| {
        let findings = world.check(false).await;
        let [finding] = &findings[..] else {
            panic!("{findings:?}")
        };
        assert_eq!(finding.part, part);
        assert!(finding.text.contains(&id(event)), "{finding:?}");
    };
    let other = note(BOB, 1, "other");
    let forged = forged(&note(BOB, 1, "forged"), other.id(), other.pubkey());
    world.put([&forged]).await;
    if !world.forget_requests().await {
        return esker_testing::rules::skip("STORE-K06", "this engine has no tables to damage");
    }
    named(Part::Events, &forged).await;
    world.delete(&[r#"{"kinds":[1]}"#]).await;

    let deleted = note(ALICE, 2, "deleted");
    let gone = note(CAROL, 3, "gone");
    let [old, new] = [4, 5].map(|at| version(BOB, 30_000, "d", at, ""));
    let requests = [
        deletion(ALICE, 6, &[&deleted]),
        vanish(CAROL, 7, &["ALL_RELAYS"]),
        new,
    ];
    world.put(&requests).await;
    for event in [&deleted, &gone, &old] {
        world.forget_requests().await;
        world.put([event]).await;
        world.check(true).await;
        named(Part::Rules, event).await;
        world.delete(&[&format!(r#"{{"ids":["{}"]}}"#, id(event))]).await;
        assert_eq!(world.check(false).await, []);
    }
}

pub async fn store_k07_removed_events_give_their_space_back(world: World) {
    let long = |at: i64| {
        let words = (0..400).map(|word| format!("{:x}", (at * 1_000 + word) * 2_654_435_761));
        note(ALICE, at, &words.collect::<Vec<_>>().join(" "))
    };
    let notes: Vec<_> = (1..400).map(long).collect();
    world.put(&notes).await;
    world.delete(&[r#"{"since":21}"#]).await;
    let (before, after) = world.store.compact(&mut |_, _| ()).await.expect("an answer");
    // An engine without a disk gives no sizes.
    assert!(after * 2 < before || before == 0, "{before} to {after}");
    world.holds(&newest_first(&notes[..20])).await;
    assert_eq!(world.check(false).await, []);
}

fn newest_first(events: &[Arc<Event>]) -> Vec<Arc<Event>> {
    let mut events = events.to_vec();
    events.sort_by_key(|event| std::cmp::Reverse(event.created_at()));
    events
}
