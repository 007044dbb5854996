//! The privacy of rooms from strangers and former members (RELAY-58).

use esker_nostr::{Event, EventFields, Filter};
use esker_relay::{Direction, Mirror};
use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community},
    person::{Person, sorted},
    rooms::p,
};
use crate::{
    administration::{OPERATOR, send},
    reconciliation::reconcile,
    support::{TestRelay, id, key, note, sign, until},
};

on_every_engine! {
    memory [slow], sqlite [], postgres [];
    relay_58_the_lists_of_a_hidden_room_cannot_be_rebuilt_from_its_events,
    relay_58_a_stranger_learns_nothing_of_a_private_room_by_any_path,
    relay_58_a_hidden_room_answers_like_none,
    relay_58_a_mirror_sends_what_a_stranger_sees_and_brings_only_what_a_room_takes,
    relay_58_rooms_stay_private_when_they_are_switched_off,
    relay_58_fault_4_a_private_room_closes_only_requests_for_nothing_else,
    relay_58_fault_8_a_code_reaches_only_moderators_and_its_sender,
    relay_58_fault_9_a_removed_member_gets_nothing_later_on_any_node,
}

/// The ids of the events that a person gets. Every path must give the same.
pub(super) async fn by_every_path(person: &mut Person, stored: &[Event]) -> Vec<String> {
    let ids = |events: Vec<Event>| sorted(events.iter().map(id));
    let found = person.find(json!({ "limit": 5000 })).await.unwrap();
    let chat = ids(found.iter().filter(|event| event.kind() == 9).cloned().collect());
    let newest: Vec<_> = found.iter().take(2).cloned().collect();
    let expected = ids(found);

    let all: Vec<_> = stored.iter().map(id).collect();
    assert_eq!(
        ids(person.find(json!({ "ids": all, "limit": 5000 })).await.unwrap()),
        expected
    );
    assert!(
        person
            .find(json!({ "limit": 2 }))
            .await
            .unwrap()
            .starts_with(&newest)
    );
    assert_eq!(
        ids(person
            .find(json!({ "search": "heron", "kinds": [9], "limit": 5000 }))
            .await
            .unwrap()),
        chat
    );

    assert_eq!(person.count(json!({})).await["count"], expected.len());
    assert_eq!(person.count(json!({ "kinds": [9] })).await["count"], chat.len());
    assert_eq!(ids(person.changes().await), expected);
    for (filter, expected) in [("{}", &expected), (r#"{"kinds":[9]}"#, &chat)] {
        assert_eq!(
            &sorted(reconcile(&mut person.client, filter, &[]).await.1),
            expected
        );
    }
    expected
}

pub(super) async fn stored(nodes: &Nodes) -> Vec<Event> {
    let found = nodes
        .node(0)
        .store()
        .query([Filter::default()].into())
        .await
        .unwrap();
    found.into_iter().flat_map(Event::from_canonical).collect()
}

/// True for an event of the room `a`, and for a record.
fn is_inside(event: &Event) -> bool {
    event.kind() == 9029
        || event
            .tags()
            .any(|tag| ["h", "d"].contains(&tag.name()) && tag.value() == Some("a"))
}

async fn relay_58_a_stranger_learns_nothing_of_a_private_room_by_any_path(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut watcher = nodes.person(1, 3).await;
    watcher.watch(json!({})).await;
    ada.does(9007, &["h open"]).await;
    let public = ada.does(9, &["h open"]).await;
    watcher.live_before(&public).await;
    ada.does(9007, &["h a", "private"]).await;
    for kind in [9, 1, 30023, 20001] {
        ada.does(kind, &["h a", &p(3)]).await;
    }
    ada.does(7, &["h a", &format!("e {}", public.id())]).await;
    // A room can also become private later.
    ada.does(9007, &["h later"]).await;
    let early = ada.does(9, &["h later"]).await;
    let live = watcher.live_before(&early).await;
    assert_eq!(
        live.iter()
            .filter(|event| is_inside(event))
            .map(Event::kind)
            .collect::<Vec<_>>(),
        [39000]
    );
    ada.does(9002, &["h later", "private"]).await;

    let all = stored(&nodes).await;
    let is_secret = |event: &&Event| {
        let is_later = event.tags().any(|tag| tag.value() == Some("later"));
        event.kind() != 39000 && (is_inside(event) || is_later)
    };
    let shown = sorted(all.iter().filter(|event| !is_secret(event)).map(id));
    for mut stranger in [nodes.anonymous(1).await, nodes.person(1, 3).await] {
        assert_eq!(by_every_path(&mut stranger, &all).await, shown);
        let reactions = stranger.count(json!({ "kinds": [7], "#e": [id(&public)] })).await;
        assert_eq!(reactions["count"], 0);
        assert!(
            reactions["hll"]
                .as_str()
                .unwrap_or_default()
                .bytes()
                .all(|digit| digit == b'0')
        );
    }
    let (_, stream) = send(nodes.relay(1), "GET /changes?live=false HTTP/1.1", "").await;
    assert!(
        stream.contains(&id(&public))
            && all
                .iter()
                .filter(is_secret)
                .all(|event| !stream.contains(&id(event)))
    );

    let without_records = sorted(all.iter().filter(|event| event.kind() != 9029).map(id));
    for seed in [1, OPERATOR] {
        assert_eq!(
            by_every_path(&mut nodes.person(1, seed).await, &all).await,
            without_records
        );
    }
}

async fn relay_58_a_hidden_room_answers_like_none(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private", "hidden", "closed", "restricted"])
        .await;
    let chat = ada.does(9, &["h a"]).await;

    for mut stranger in [nodes.anonymous(1).await, nodes.person(1, 3).await] {
        let mut answers = Vec::new();
        for room in ["a", "none"] {
            let h = format!("h {room}");
            let references = [
                format!("previous {}", &id(&chat)[..8]),
                "previous 00000000".into(),
            ];
            let events = [9, 9, 9021, 9022, 9000]
                .into_iter()
                .zip(references.iter().cycle());
            let events: Vec<_> = events
                .map(|(kind, previous)| stranger.sign(kind, &[&h, previous]))
                .collect();

            let reads = [
                stranger.find(json!({ "#h": [room] })).await,
                stranger.find(json!({ "kinds": [39000], "#d": [room] })).await,
            ];
            answers.push((stranger.send_all(&events).await, reads));
        }
        assert_eq!(answers[0], answers[1]);
    }
}

async fn relay_58_a_mirror_sends_what_a_stranger_sees_and_brings_only_what_a_room_takes(engine: Engine) {
    let other = TestRelay::start();
    let mirror = Mirror::new(
        format!("ws://{}", other.address),
        Direction::Both,
        Filter::default(),
    );
    let mut nodes = Nodes::start(engine, move |builder| community(builder).mirror(mirror.clone())).await;
    nodes.stop(1).await;

    nodes
        .person(0, 1)
        .await
        .does(9007, &["h a", "private", "restricted"])
        .await;

    // The events are new for the mirror, and then old.
    for round in 0..2 {
        let mut ada = nodes.person(0, 1).await;
        let intruder = sign(3, 9, &[vec!["h", "a"]], &round.to_string());
        let theirs = note(3, round, "");
        let own = ada.sign_ago(7200, 9, &["h a", "previous 00000000"]);
        let change = ada.sign(9000, &["h a", &format!("p {}", key(3))]);
        other
            .store(&[intruder.clone(), change.clone(), own.clone(), theirs.clone()])
            .await;

        ada.does(9, &["h a"]).await;
        ada.does(20001, &["h a"]).await;
        let ours = ada.does(1, &[]).await;
        until(async || other.store.contains(vec![ours.id()]).await.unwrap() == [true]).await;
        until(async || stored(&nodes).await.contains(&theirs)).await;
        until(async || stored(&nodes).await.contains(&own)).await;
        assert!(
            stored(&nodes)
                .await
                .iter()
                .all(|event| *event != intruder && *event != change)
        );

        other
            .store
            .delete([Filter::default().ids([own.id(), change.id()])].into())
            .await
            .unwrap();
        nodes.restart(0).await;
    }

    let sent = other.store.query([Filter::default()].into()).await.unwrap();
    let sent = sent.into_iter().flat_map(Event::from_canonical);
    assert_eq!(
        sent.filter(|event| is_inside(event)
            && event.kind() != 39000
            && event.pubkey().to_string() != key(3))
            .collect::<Vec<_>>(),
        []
    );
    assert_eq!(other.counters.events_ephemeral.get(), 0);
}

async fn relay_58_rooms_stay_private_when_they_are_switched_off(engine: Engine) {
    let mut nodes = Nodes::start(engine, |builder| builder).await;
    nodes.all[0]
        .reloader
        .update(|rules| rules.has_rooms = true)
        .await
        .unwrap();

    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private"]).await;
    let chat = ada.does(9, &["h a"]).await;

    nodes.restart(1).await;
    assert_eq!(
        nodes
            .person(1, 3)
            .await
            .find(json!({ "kinds": [9] }))
            .await
            .unwrap(),
        []
    );

    let mut ada = nodes.person(1, 1).await;
    assert_eq!(ada.find(json!({ "kinds": [9] })).await.unwrap(), [chat]);
    ada.cannot(9, &["h a"], "no longer hosts groups").await;
    ada.cannot(9, &["h elsewhere"], "no longer hosts groups").await;

    let lift = |rules: &mut esker_relay::Rules| rules.lifted.push(esker_relay::AccessLimit::Rooms);
    nodes.all[1].reloader.update(lift).await.unwrap();
    ada.cannot(9, &["h a"], "no longer hosts groups").await;
    ada.does(9, &["h elsewhere"]).await;
}

async fn relay_58_fault_4_a_private_room_closes_only_requests_for_nothing_else(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut eve = nodes.person(1, 3).await;
    for tags in [&["h a", "private"][..], &["h b"], &["h c"]] {
        ada.does(9007, tags).await;
    }
    let mut anonymous = nodes.anonymous(1).await;
    for filter in [json!({ "#h": ["a"] }), json!({ "kinds": [39002], "#d": ["a"] })] {
        assert!(
            anonymous
                .find(filter.clone())
                .await
                .unwrap_err()
                .starts_with("auth-required:")
        );
        assert!(eve.find(filter).await.unwrap_err().starts_with("restricted:"));
    }
    let several = json!({ "kinds": [9], "#h": ["a", "b", "c"] });
    eve.watch(several.clone()).await;
    ada.does(9, &["h a"]).await;
    let b = ada.does(9, &["h b"]).await;
    let c = ada.does(9, &["h c"]).await;
    assert_eq!(eve.live_before(&c).await, [b]);
    assert_eq!(anonymous.find(several).await.unwrap().len(), 2);

    // nostrord learns so that it was added.
    let mut bob = nodes.person(1, 2).await;
    bob.watch(json!({ "kinds": [9000, 39002], "#p": [key(2)] })).await;
    let put = ada.does(9000, &["h a", &p(2)]).await;
    assert_eq!(bob.live_before(&put).await, []);
}

async fn relay_58_fault_8_a_code_reaches_only_moderators_and_its_sender(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "closed"]).await;
    ada.does(9009, &["h a", "code sesame"]).await;
    ada.does(9000, &["h a", &format!("{} moderator", p(4)), &p(3)])
        .await;
    nodes.person(1, 2).await.does(9021, &["h a", "code sesame"]).await;
    for (seed, expected) in [(4, &[9009, 9021][..]), (2, &[9021]), (3, &[]), (5, &[])] {
        let all = nodes.person(1, seed).await.changes().await;
        let with_code = all.iter().filter(|event| format!("{event:?}").contains("sesame"));
        assert_eq!(with_code.map(Event::kind).collect::<Vec<_>>(), expected, "{seed}");
    }
}

async fn relay_58_fault_9_a_removed_member_gets_nothing_later_on_any_node(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private", "restricted"]).await;
    let mut bobs = [nodes.person(0, 2).await, nodes.person(1, 2).await];
    for bob in &mut bobs {
        bob.watch(json!({ "kinds": [1, 9, 9001] })).await;
    }

    for _ in 0..10 {
        ada.does(9000, &["h a", &p(2)]).await;
        let before = ada.does(9, &["h a"]).await;
        for bob in &mut bobs {
            bob.live_before(&before).await;
        }

        // These may share a commit.
        let mut events = vec![ada.sign(9001, &["h a", &p(2)])];
        events.extend((0..5).map(|_| ada.sign(9, &["h a"])));
        assert!(ada.send_all(&events).await.iter().all(Result::is_ok));
        assert_eq!(bobs[1].find(json!({ "kinds": [9] })).await.unwrap(), []);
        bobs[1].cannot(9, &["h a"], "restricted:").await;

        let last = ada.does(1, &[]).await;
        for bob in &mut bobs {
            let live = bob.live_before(&last).await;
            assert!(
                live.contains(&events[0]) && live.iter().all(|event| event.kind() == 9001),
                "{live:?}"
            );
        }
    }
}

async fn relay_58_the_lists_of_a_hidden_room_cannot_be_rebuilt_from_its_events(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut ben = nodes.person(0, 2).await;
    ada.does(9007, &["h a", "hidden"]).await;
    ben.does(9021, &["h a"]).await;
    let chat = ada.does(9, &["h a"]).await;
    ada.does(9010, &["h a", &format!("e {}", id(&chat))]).await;
    ben.does(9022, &["h a"]).await;
    assert_eq!(
        nodes.person(1, 3).await.find(json!({ "#h": ["a"] })).await,
        Ok(vec![chat])
    );
}
