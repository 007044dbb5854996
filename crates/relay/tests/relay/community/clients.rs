//! The events and filters that real clients send: Flotilla 1.6.3 to a community, and Jumble 26.5.6 to a public relay.

use esker_events_api::Address;
use esker_nostr::{Event, EventFields};
use serde_json::{Value, json};

use super::{
    members::invite,
    nodes::{Engine, Nodes, community},
    person::{Person, sorted},
    rooms::{e, p},
};
use crate::{
    administration::ask,
    reconciliation::reconcile,
    support::{id, key, until},
};

on_every_engine! {
    relay_117_what_flotilla_sends_stays_in_a_private_room,
    relay_117_what_a_general_client_sends_stays_public_beside_rooms,
}

/// The relay that Flotilla's tags name is the author's, not the community's.
const HINT: &str = "wss://elsewhere.example/";

/// Comments on a thread or on a calendar event.
pub(super) async fn comment(person: &mut Person, root: &Event) -> Event {
    let kind = root.kind();
    let id = root.id();
    let author = root.pubkey();
    let mut values = vec![
        format!("k {kind}"),
        format!("p {author} {HINT}"),
        format!("e {id} {HINT} {author}"),
    ];
    values.extend(Address::of(root).map(|address| format!("a {address} {HINT} {author}")));
    let of_root = values.iter().map(|tag| tag[..1].to_uppercase() + &tag[1..]);
    let tags: Vec<_> = of_root.chain(values.clone()).collect();
    person
        .does(1111, &tags.iter().map(String::as_str).collect::<Vec<_>>())
        .await
}

/// The kinds of what a filter finds. A reconciliation must find the same.
async fn kinds(person: &mut Person, filter: &Value) -> Vec<u16> {
    let found = person.find(filter.clone()).await.unwrap();
    let (_, needed) = reconcile(&mut person.client, &filter.to_string(), &[]).await;
    assert_eq!(sorted(needed), sorted(found.iter().map(id)), "{filter}");
    sorted(found.iter().map(Event::kind))
}

async fn relay_117_what_flotilla_sends_stays_in_a_private_room(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    invite(&nodes, "all", |_| {}).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    let mut eve = nodes.person(1, 3).await;
    for person in [&mut ada, &mut bob, &mut eve] {
        person.cannot(28934, &["claim "], "invite code").await;
        person.does(28934, &["claim all"]).await;
    }
    ada.does(9007, &["h 7"]).await;
    ada.does(9002, &["h 7", "name Pond", "closed", "private", "restricted"])
        .await;
    ada.cannot(9021, &["h 7"], "already").await;
    ada.does(9000, &["h 7", &p(2)]).await;
    eve.watch(json!({ "kinds": [31923, 11, 9, 1984, 7, 1111, 0] }))
        .await;

    let chat = ada.does(9, &["h 7", "-"]).await;
    let thread = ada.does(11, &["title Frogs", "-", "h 7"]).await;
    let meeting = ada.does(31923, &["d x", "location ", "D 20", "-", "h 7"]).await;
    bob.does(9, &["h 7", "-", &format!("q {} {HINT} {}", id(&chat), key(1))])
        .await;
    bob.does(7, &[&p(1), "k 9", &e(&chat), "h 7", "-"]).await;
    let reply = comment(&mut bob, &thread).await;
    comment(&mut bob, &meeting).await;
    let reaction = ada.does(7, &[&p(2), "k 1111", &e(&reply), "-"]).await;
    bob.does(1984, &[&p(1), &format!("{} spam", e(&chat))]).await;
    let profile = bob.does(0, &[]).await;
    assert_eq!(eve.live_before(&profile).await, []);

    let about = json!({ "kinds": [1984, 5, 7, 9735], "#e": [id(&chat), id(&reply)] });
    let comments = json!({ "kinds": [1111], "#K": ["9041", "31923", "11"], "limit": 100 });
    let own = |who| json!({ "kinds": [9000], "#p": [key(who)], "#h": ["7"], "limit": 1 });
    for (filter, of_admin, of_outsider) in [
        (&about, &[7, 7, 1984][..], &[][..]),
        (&comments, &[1111; 2], &[]),
        (&json!({ "kinds": [1111], "#E": [id(&thread)] }), &[1111], &[]),
        (&json!({ "kinds": [31923], "#D": ["19", "20"] }), &[31923], &[]),
        (&json!({ "kinds": [9], "limit": 100 }), &[9, 9], &[]),
        (&json!({ "kinds": [1984, 5, 7, 9735], "limit": 0 }), &[], &[]),
        (
            &json!({ "kinds": [39000, 9008], "limit": 1000 }),
            &[39000],
            &[39000],
        ),
        (&own(2), &[9000], &[]),
    ] {
        assert_eq!(kinds(&mut ada, filter).await, of_admin, "{filter}");
        assert_eq!(kinds(&mut eve, filter).await, of_outsider, "{filter}");
    }

    ada.does(5, &["k 7", &format!("{} {HINT}  {}", e(&reaction), key(1)), "-"])
        .await;
    let requests = json!({ "kinds": [5], "#e": [id(&reaction)] });
    assert_eq!(kinds(&mut bob, &requests).await, [5]);
    assert_eq!(kinds(&mut eve, &requests).await, [0; 0]);
    // Its "Delete Comment" is a call of NIP-86.
    ask(nodes.relay(0), "banevent", json!([id(&reply)])).await;
    until(async || ada.count(comments.clone()).await["count"] == 1).await;
    assert_eq!(kinds(&mut bob, &about).await, [7, 1984]);
    bob.does(9022, &["h 7"]).await;
    assert_eq!(kinds(&mut bob, &comments).await, [0; 0]);
    assert_eq!(kinds(&mut bob, &json!({ "#e": [id(&chat)] })).await, [1984]);
    bob.does(28936, &[]).await;
    ada.does(9008, &["h 7"]).await;
    assert_eq!(kinds(&mut ada, &comments).await, [0; 0]);
}

async fn relay_117_what_a_general_client_sends_stays_public_beside_rooms(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "private"]).await;
    ada.does(1, &["h a", "t rowing"]).await;

    let note = ada.does(1, &["t rowing"]).await;
    let named = |event: &Event, marker| format!("{}  {marker}{}", e(event), event.pubkey());
    let reply = bob.does(1, &[&named(&note, "root "), &p(1)]).await;
    ada.does(1, &[&named(&note, "root "), &named(&reply, "reply "), &p(2)])
        .await;
    bob.does(1, &[&format!("q {}", id(&note)), &p(1)]).await;
    for kind in [6, 7, 10003] {
        bob.does(kind, &[&named(&note, ""), &p(1)]).await;
    }

    let mut reader = nodes.anonymous(0).await;
    let feed = [1, 6, 16, 20, 1111, 30023];
    let of_note = [id(&note)];
    let to_ada = [key(1)];
    for (filter, expected) in [
        (json!({ "kinds": feed, "limit": 200 }), &[1, 1, 1, 1, 6][..]),
        (json!({ "kinds": feed, "authors": to_ada, "limit": 200 }), &[1, 1]),
        (json!({ "kinds": feed, "#t": ["rowing"], "limit": 200 }), &[1]),
        (json!({ "kinds": [1], "search": "heron", "limit": 200 }), &[1; 4]),
        (
            json!({ "kinds": [1, 6, 7, 9735], "#p": to_ada, "limit": 100 }),
            &[1, 1, 6, 7],
        ),
        (json!({ "kinds": [1], "#e": of_note, "limit": 100 }), &[1, 1]),
        (json!({ "kinds": [1, 1111], "#q": of_note, "limit": 200 }), &[1]),
        (
            json!({ "kinds": [7, 6], "#e": of_note, "authors": [key(2)] }),
            &[6, 7],
        ),
        (json!({ "kinds": [0, 3, 10003], "authors": [key(2)] }), &[10003]),
    ] {
        assert_eq!(kinds(&mut reader, &filter).await, expected, "{filter}");
    }

    ada.does(5, &["k 1", &e(&note)]).await;
    assert_eq!(
        kinds(&mut reader, &json!({ "ids": of_note, "limit": 1 })).await,
        [0; 0]
    );
}
