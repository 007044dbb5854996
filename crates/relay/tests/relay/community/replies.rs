//! Replies whose parent is missing (RELAY-154 to 158).

use std::{slice, sync::Arc};

use esker_events_api::audience::held;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_relay::{Direction, Hook, Mirror};
use serde_json::{Value, json};

use super::{
    clients::comment,
    hooks::jobs_before,
    nodes::{Engine, Nodes, community},
    privacy::{by_every_path, stored},
    rooms::{e, p},
};
use crate::{
    administration::{OPERATOR, send},
    support::{id, until},
};

on_every_engine! {
    relay_154_an_answer_to_a_deleted_comment_is_public_only_in_a_public_thread,
    relay_197_only_the_ok_of_a_held_reply_says_that_it_is_held,
    relay_154_only_a_reply_to_a_kind_of_rooms_is_held_and_only_beside_a_private_room,
    relay_155_a_mirror_holds_the_replies_that_its_source_hides_from_strangers,
    relay_156_only_its_author_reads_a_held_reply_until_the_parent_arrives,
    relay_157_health_counts_held_replies_until_the_operator_decides,
}

/// The number of these events that a key reads on the second node, by every path.
async fn seen(nodes: &Nodes, seed: u64, events: &[Event]) -> usize {
    let all = by_every_path(&mut nodes.person(1, seed).await, &stored(nodes).await).await;
    events.iter().filter(|event| all.contains(&id(event))).count()
}

async fn held_count(nodes: &Nodes) -> u64 {
    held::count(&**nodes.node(0).store(), u64::MAX).await.unwrap()
}

/// The line about replies in the first node's health report.
async fn health(nodes: &Nodes) -> Value {
    let (_, body) = send(nodes.relay(0), "GET /admin/health HTTP/1.1", "").await;
    let report: Value = serde_json::from_str(&body).unwrap();
    let mut checks = report["checks"].as_array().unwrap().iter();
    checks
        .find(|line| line["check"] == "replies")
        .cloned()
        .unwrap_or_default()
}

async fn relay_154_only_a_reply_to_a_kind_of_rooms_is_held_and_only_beside_a_private_room(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    let missing = e(&ada.sign(11, &["h a"]));
    ada.does(9007, &["h a"]).await;
    // This makes the second node read the room.
    bob.does(9, &["h a"]).await;
    let mut public = vec![bob.does(1111, &[&missing, "K 11"]).await];
    ada.does(9002, &["h a", "private"]).await;
    let mut hidden = Vec::new();
    for kind in ["k 9", "k 10", "K 11", "k 12"] {
        hidden.push(bob.does(7, &[&missing, kind]).await);
    }
    for kind in ["k 1", "k 8", "K 13", "t 9"] {
        public.push(bob.does(7, &[&missing, kind]).await);
    }
    public.push(bob.does(1, &[&format!("{missing}  mention"), "k 9"]).await);
    public.push(comment(&mut bob, &ada.does(11, &[]).await).await);
    assert_eq!(seen(&nodes, 3, &hidden).await, 0);
    assert_eq!(seen(&nodes, 3, &public).await, 7);
    ada.cannot(9007, &[&format!("h {}", held::HELD)], "1 to 256 bytes")
        .await;
}

async fn relay_155_a_mirror_holds_the_replies_that_its_source_hides_from_strangers(engine: Engine) {
    let source = Nodes::start(Engine::Memory, community).await;
    let mut ada = source.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;
    let thread = ada.does(11, &["h a"]).await;
    let elsewhere = e(&ada.sign(1, &[]));
    let mut private = vec![ada.does(1, &[&e(&thread)]).await];
    let mut public = vec![ada.does(1, &[&elsewhere]).await];
    let mirror = Mirror::new(
        format!("ws://{}", source.relay(0).address),
        Direction::Down,
        Filter::default().kinds([1]),
    )
    .authenticating(Keys::from_seed(1));
    let nodes = Nodes::start(engine, move |builder| community(builder).mirror(mirror.clone())).await;
    let store = nodes.node(0).store();
    let note_count = async || store.count([Filter::default().kinds([1])].into()).await.unwrap();
    until(async || note_count().await == 2).await;

    let mut stranger = nodes.anonymous(1).await;
    stranger.watch(json!({ "kinds": [1] })).await;
    private.push(ada.does(1, &[&e(&thread)]).await);
    public.push(ada.does(1, &[&elsewhere]).await);
    until(async || note_count().await == 4).await;
    let last = nodes.person(0, 2).await.does(1, &[]).await;
    assert!(
        stranger
            .live_before(&last)
            .await
            .iter()
            .all(|event| public.contains(event))
    );
    assert_eq!(seen(&nodes, 3, &private).await, 0);
    assert_eq!(seen(&nodes, 3, &public).await, 2);
    assert_eq!(held_count(&nodes).await, 2);
    store.insert(Arc::new(thread)).await;
    assert_eq!(held_count(&nodes).await, 0);
    assert_eq!(seen(&nodes, 3, &private).await, 0);
}

async fn relay_156_only_its_author_reads_a_held_reply_until_the_parent_arrives(engine: Engine) {
    let hook = || Hook::queue("comments", Filter::default().kinds([1111]), "mine");
    let mut nodes = Nodes::start(engine, move |builder| community(builder).hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    let mut stranger = nodes.anonymous(0).await;
    ada.does(9007, &["h a", "private"]).await;
    ada.does(9000, &["h a", &p(2)]).await;
    ada.does(9007, &["h open"]).await;
    stranger.watch(json!({ "kinds": [7, 1111] })).await;
    let parents = ["h a", "h open", "t public"].map(|tag| ada.sign(11, &[tag]));
    let mut replies = Vec::new();
    for parent in &parents {
        replies.push(comment(&mut bob, parent).await);
    }
    let reaction = bob.does(7, &[&e(&replies[0])]).await;
    replies.push(reaction);
    let last = bob.does(1111, &[]).await;
    assert_eq!(stranger.live_before(&last).await, []);
    assert_eq!(jobs_before(&nodes, "mine", &last).await, [""; 0]);
    assert_eq!(bob.count(json!({ "kinds": [7] })).await["count"], 1);
    nodes.restart(1).await;
    for (seed, expected) in [(1, 0), (2, 4), (OPERATOR, 0)] {
        assert_eq!(seen(&nodes, seed, &replies).await, expected, "{seed}");
    }
    let (outgoing, _) = nodes.commands().await.public_view(Vec::new()).await.unwrap();
    let filter = Filter::default().ids(replies.iter().map(Event::id));
    assert_eq!(outgoing.count([filter].into()).await.unwrap(), 0);

    for parent in &parents {
        ada.send(parent).await.unwrap();
    }
    assert_eq!(stranger.live_before(&replies[2]).await, replies[1..2]);
    assert_eq!(jobs_before(&nodes, "mine", &replies[2]).await, [id(&replies[1])]);
    assert_eq!(seen(&nodes, 1, &replies).await, 4);
    assert_eq!(seen(&nodes, 3, &replies).await, 2);
}

async fn relay_157_health_counts_held_replies_until_the_operator_decides(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;
    let missing = ada.sign(11, &["h a"]);
    let chat = ada.does(9, &["h a"]).await;
    let replies = [
        comment(&mut ada, &missing).await,
        comment(&mut ada, &missing).await,
    ];
    until(async || {
        let line = health(&nodes).await;
        line["status"] == "warning" && line["found"].as_str().unwrap().starts_with("2 replies are held")
    })
    .await;

    let commands = nodes.commands().await;
    let ids = [replies[0].id(), chat.id()];
    assert!(commands.release_replies(Some(&ids)).await.is_err());
    assert!(commands.discard_replies(Some(&ids)).await.is_err());
    assert_eq!(held_count(&nodes).await, 2);
    assert_eq!(commands.release_replies(Some(&ids[..1])).await.unwrap(), 1);
    assert_eq!(seen(&nodes, 3, &replies).await, 1);
    assert_eq!(commands.discard_replies(None).await.unwrap(), 1);
    assert_eq!(seen(&nodes, 1, &replies).await, 1);
    until(async || health(&nodes).await["status"] == "ok").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_158_the_age_limit_is_a_setting_and_the_refusal_names_it() {
    let nodes = Nodes::start(Engine::Memory, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;
    let thread = ada.sign_ago(4200, 11, &["h a"]);
    let reply = ada.sign_ago(4200, 1111, &[&e(&thread), "k 11"]);
    let answers = ada.send_all(&[thread.clone(), reply.clone()]).await;
    assert_eq!(
        answers[0].as_ref().unwrap_err(),
        "invalid: this event is dated 1 h 10 min ago, and this relay refuses events for a group that are more than 1 h old"
    );
    assert_eq!(held_count(&nodes).await, 1);
    assert_eq!(seen(&nodes, 3, slice::from_ref(&reply)).await, 0);

    let parent = e(&ada.does(11, &["h a"]).await);
    for (limit, age, is_accepted) in [(4200, 4200, true), (4200, 4201, false), (0, 900_000, true)] {
        let reloader = &nodes.all[0].reloader;
        reloader
            .update(move |rules| rules.room_max_age_secs = limit)
            .await
            .unwrap();
        for event in [ada.sign_ago(age, 9, &["h a"]), ada.sign_ago(age, 7, &[&parent])] {
            assert_eq!(ada.send(&event).await.is_ok(), is_accepted, "{limit} {age}");
        }
    }
    let change = ada.sign_ago(601, 9000, &["h a", &p(2)]);
    assert!(
        ada.send(&change)
            .await
            .unwrap_err()
            .contains("more than 10 min old")
    );
    ada.send(&thread).await.unwrap();
    assert_eq!(held_count(&nodes).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_154_only_members_of_rooms_add_to_a_thousand_held_replies() {
    let nodes = Nodes::start(Engine::Memory, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    ada.does(9007, &["h a", "private"]).await;
    let missing = e(&ada.sign(11, &["h a"]));
    let mut earlier = Vec::new();
    for number in 0..999 {
        let reply = ada.sign(7, &[&missing, &format!("t {number}")]);
        earlier.push(held::mark(Arc::new(reply)));
    }
    nodes.node(0).store().insert_batch(earlier).await;
    let last = bob.does(7, &[&missing, "k 11"]).await;
    bob.cannot(1111, &[&missing, "k 11"], "too many replies").await;
    bob.cannot(1111, &[&e(&last)], "too many replies").await;
    bob.does(7, &[&missing, "k 1"]).await;
    comment(&mut bob, &ada.does(11, &[]).await).await;
    ada.does(7, &[&missing, "k 11"]).await;
    assert_eq!(held_count(&nodes).await, 1001);
}

async fn relay_154_an_answer_to_a_deleted_comment_is_public_only_in_a_public_thread(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;

    for (thread_tag, seen_by_stranger) in [("t public", 1), ("h a", 0)] {
        let thread = ada.does(11, &[thread_tag]).await;
        let deleted = comment(&mut ada, &thread).await;
        ada.does(5, &[&e(&deleted)]).await;

        let answer = ada.sign(1111, &["K 11", &e(&deleted), "k 1111"]);
        assert_eq!(ada.send(&answer).await, Ok(String::new()));
        assert_eq!(seen(&nodes, 3, &[answer]).await, seen_by_stranger);
    }
}

async fn relay_197_only_the_ok_of_a_held_reply_says_that_it_is_held(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;
    let missing = e(&ada.sign(11, &[]));
    let public = e(&ada.does(11, &[]).await);
    let private = e(&ada.does(11, &["h a"]).await);
    let orphan = ada.sign(1111, &[&missing, "K 11"]);

    for (reply, is_held) in [
        (orphan.clone(), true),
        (ada.sign(7, &[&e(&orphan)]), true),
        (ada.sign(1111, &[&missing, "K 1"]), false),
        (ada.sign(1111, &[&public, "K 11"]), false),
        (ada.sign(1111, &[&private, "K 11"]), false),
    ] {
        let text = ada.send(&reply).await.unwrap();
        assert_eq!(text.starts_with("held: "), is_held, "{text:?} for {reply:?}");
    }

    // Only a new reply gets the text, and so does each one in a burst.
    assert!(ada.send(&orphan).await.unwrap().starts_with("duplicate:"));
    let orphans = ["k 9", "k 10", "k 12"].map(|kind| ada.sign(7, &[&missing, kind]));
    for text in ada.send_all(&orphans).await {
        assert!(text.unwrap().starts_with("held: "));
    }

    // A reply may also wait behind an event for a room.
    let burst = [ada.sign(9, &["h a"]), ada.sign(7, &[&missing, "k 11"])];
    let texts = ada.send_all(&burst).await;
    assert_eq!(texts[0], Ok(String::new()));
    assert!(texts[1].as_ref().unwrap().starts_with("held: "));
}
