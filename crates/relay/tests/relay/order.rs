//! The order of one client's events, and of their answers and their delivery to the client itself.

use esker_nostr::{Event, Keys};
use esker_relay::Limits;
use serde_json::{Value, json};

use crate::{
    authentication::{connect, proof},
    gated::Gated,
    support::{Client, NOW, TestRelay, id, note, sign, text, until, value},
};

async fn offer(client: &mut Client, event: &Event) {
    client.say(format!("[\"EVENT\",{}]", text(event))).await;
}

fn ok(event: &Event) -> Value {
    json!(["OK", id(event), true, ""])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn relay_21_events_take_effect_in_the_order_in_which_their_client_sent_them() {
    let limits = Limits {
        verify_threads: 4,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    let (mut client, mut reader) = (relay.connect().await, relay.connect().await);
    reader.req("s", "{\"limit\":0}").await;
    // A note and its deletion: in the other order, the note is refused.
    let mut events = Vec::new();
    for n in 0..200 {
        let post = note(1, 500 - n, &format!("note {n}"));
        let deletion = Keys::from_seed(1).sign(5, NOW, &[vec!["e".to_owned(), id(&post)]], "");
        events.extend([post, deletion]);
    }
    for event in &events {
        offer(&mut client, event).await;
    }
    for event in &events {
        assert_eq!(client.hear().await, ok(event));
        assert_eq!(reader.hear().await[2]["id"], id(event));
    }
    assert!(client.req("s", "{\"kinds\":[1]}").await.is_empty());
}

#[tokio::test]
async fn relay_21_answers_come_in_the_order_of_the_events() {
    let store = Gated::new();
    let limits = Limits {
        pending_events: 6,
        ..Limits::default()
    };
    let relay = TestRelay::with_store(limits, store.clone());
    let (mut client, mut other) = (relay.connect().await, relay.connect().await);
    let known = note(1, 0, "known");
    relay.store(std::slice::from_ref(&known)).await;
    store.after_insert.close();
    let new = note(1, 1, "new");
    // The first event needs the store. The others are decided before it is stored.
    offer(&mut client, &new).await;
    store.after_insert.arrived().await;
    let refused = note(1, -10_000, "from tomorrow");
    for _ in 0..3 {
        offer(&mut client, &known).await;
        offer(&mut client, &refused).await;
        client.say("[\"EVENT\",{}]").await;
    }
    // Answers that wait count as events that do.
    until(async || relay.counters.events.get() == 7).await;
    other.lives().await;
    other.lives().await;
    assert_eq!(relay.counters.events.get(), 7);
    store.after_insert.open();
    assert_eq!(client.hear().await, ok(&new));
    for _ in 0..3 {
        assert_eq!(client.hear().await[1], id(&known));
        assert_eq!(client.hear().await[1], id(&refused));
        assert_eq!(client.hear().await[0], "NOTICE");
    }
}

#[tokio::test]
async fn relay_21_an_auth_is_answered_after_the_earlier_events() {
    let store = Gated::new();
    let relay = TestRelay::with_store(Limits::default(), store.clone());
    let (mut client, challenge) = connect(&relay).await;
    let (slow, protected, proof) = (
        note(1, 1, "slow"),
        sign(1, 1, &[vec!["-"]], ""),
        proof(1, &challenge),
    );
    store.after_insert.close();
    offer(&mut client, &slow).await;
    store.after_insert.arrived().await;
    offer(&mut client, &protected).await;
    client.say(format!("[\"AUTH\",{}]", text(&proof))).await;
    until(async || relay.counters.messages.get() == 3).await;
    store.after_insert.open();

    let mut answers = Vec::new();
    while answers.len() < 3 {
        let message = client.hear().await;
        if message[0] == "OK" {
            answers.push(json!([message[1], message[2]]));
        }
    }
    let expected = [(&slow, true), (&protected, false), (&proof, true)];
    assert_eq!(
        answers,
        expected.map(|(event, accepted)| json!([id(event), accepted]))
    );
    assert!(client.publish(&protected).await.0);
}

#[tokio::test]
async fn live_18_a_client_gets_the_ok_before_its_own_event_and_others_wait_for_nothing() {
    let store = Gated::new();
    let relay = TestRelay::with_store(Limits::default(), store.clone());
    let (mut client, mut other) = (relay.connect().await, relay.connect().await);
    client.req("s", "{\"limit\":0}").await;
    other.req("s", "{\"limit\":0}").await;
    store.after_insert.close();
    let (own, foreign) = (note(1, 0, "own"), note(2, 0, "foreign"));
    // The event is committed, and not answered yet.
    offer(&mut client, &own).await;
    store.after_insert.arrived().await;
    assert_eq!(other.hear().await, json!(["EVENT", "s", value(&own)]));
    offer(&mut other, &foreign).await;
    store.after_insert.arrived().await;
    assert_eq!(client.hear().await, json!(["EVENT", "s", value(&foreign)]));
    // Queries go on too. The event is not part of their result, and follows its answer here too.
    assert_eq!(client.req("t", "{}").await, [id(&foreign)]);
    store.after_insert.open();
    assert_eq!(client.hear().await, ok(&own));
    for subscription in ["s", "t"] {
        assert_eq!(client.hear().await, json!(["EVENT", subscription, value(&own)]));
    }
    assert_eq!(other.hear().await, ok(&foreign));
    assert_eq!(other.hear().await, json!(["EVENT", "s", value(&foreign)]));
}

#[tokio::test]
async fn live_18_a_subscription_with_the_same_id_begins_after_the_own_events_of_the_first() {
    for closes in [false, true] {
        let store = Gated::new();
        let relay = TestRelay::with_store(Limits::default(), store.clone());
        let (mut client, mut other) = (relay.connect().await, relay.connect().await);
        other.req("s", "{\"limit\":0}").await;
        client.req("s", "{\"limit\":0}").await;
        store.after_insert.close();
        let own = note(1, 0, "own");
        offer(&mut client, &own).await;
        store.after_insert.arrived().await;
        // It has been dispatched to both.
        assert_eq!(other.hear().await[2]["id"], id(&own));
        if closes {
            client.say("[\"CLOSE\",\"s\"]").await;
        }
        client.say("[\"REQ\",\"s\",{\"kinds\":[7]}]").await;
        until(async || relay.counters.queries.get() == 3).await;
        store.after_insert.open();
        assert_eq!(client.hear().await, ok(&own));
        assert_eq!(client.hear().await, json!(["EVENT", "s", value(&own)]));
        assert_eq!(client.hear().await, json!(["EOSE", "s", ["finish"]]));
    }
}

#[tokio::test]
async fn relay_20_a_client_with_one_event_passes_one_with_many() {
    let store = Gated::new();
    let limits = Limits {
        pending_events: 2_000,
        verify_threads: 1,
        ..Limits::default()
    };
    let relay = TestRelay::with_store(limits, store.clone());
    let (mut busy, mut other, mut reader) = (
        relay.connect().await,
        relay.connect().await,
        relay.connect().await,
    );
    reader.req("s", "{\"limit\":0}").await;
    store.after_insert.close();
    for n in 0..1_500 {
        offer(&mut busy, &note(1, n, "one of many")).await;
    }
    until(async || relay.counters.events.get() == 1_500).await;
    offer(&mut other, &note(2, 0, "the only one")).await;
    until(async || relay.counters.events.get() == 1_501).await;
    // The next event is read when the one before it is in the queue.
    other.say("[\"EVENT\",{}]").await;
    until(async || relay.counters.events.get() == 1_502).await;
    store.after_insert.open();
    let mut before = 0;
    while reader.hear().await[2]["content"] != "the only one" {
        before += 1;
    }
    // Only those that were being stored already, and less than two chunks.
    assert!(before <= 768 + 128, "{before}");
}
