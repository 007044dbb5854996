//! Reconciliation (NIP-77) with the client side that others wrote.

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::{Clock, Options};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventFields, Keys};
use esker_relay::Limits;
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use serde_json::{Value, json};

use crate::{
    gated::Gated,
    support::{Client, NOW, TestRelay, hex, id, note, until},
};

fn storage(events: &[Event]) -> NegentropyStorageVector {
    let mut storage = NegentropyStorageVector::new();
    for event in events {
        let id = Id::from_byte_array(event.id().0);
        storage.insert(event.created_at().unsigned_abs(), id).unwrap();
    }
    storage.seal().unwrap();
    storage
}

fn bytes(text: &str) -> Vec<u8> {
    let digits = text.as_bytes().chunks(2);
    digits
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

/// The ids that only the client has, and those that only the relay has.
pub(crate) async fn reconcile(
    client: &mut Client,
    filter: &str,
    events: &[Event],
) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut side = Negentropy::owned(storage(events), 4096).unwrap();
    let (mut have, mut need) = (Vec::new(), Vec::new());
    let first = hex(&side.initiate().unwrap());
    let mut answer = client
        .ask(format!("[\"NEG-OPEN\",\"n\",{filter},\"{first}\"]"))
        .await;
    loop {
        assert_eq!(
            (&answer[0], &answer[1]),
            (&json!("NEG-MSG"), &json!("n")),
            "{answer}"
        );
        let message = bytes(answer[2].as_str().unwrap());
        let Some(next) = side.reconcile_with_ids(&message, &mut have, &mut need).unwrap() else {
            break;
        };
        answer = client
            .ask(format!("[\"NEG-MSG\",\"n\",\"{}\"]", hex(&next)))
            .await;
    }
    client.say("[\"NEG-CLOSE\",\"n\"]").await;
    let ids = |ids: Vec<Id>| ids.iter().map(|id| hex(id.as_bytes())).collect();
    (ids(have), ids(need))
}

fn ids<'e>(events: impl IntoIterator<Item = &'e Event>) -> BTreeSet<String> {
    events.into_iter().map(id).collect()
}

/// The first message of a client without events.
const EMPTY: &str = "6100000200";

#[tokio::test]
async fn relay_11_a_client_learns_which_events_only_one_side_has() {
    let relay = TestRelay::start();
    let all: Vec<_> = (0..900)
        .map(|n| note(n % 3, i64::try_from(n / 4).unwrap(), &n.to_string()))
        .collect();
    relay.store(&all[100..]).await;
    let mut client = relay.connect().await;
    let (ours, [first, last]) = (&all[..700], [&all[..100], &all[700..]]);
    let (have, need) = reconcile(&mut client, "{}", ours).await;
    assert_eq!((have, need), (ids(first), ids(last)));

    // A range of time.
    let (since, until) = (NOW - 210, NOW - 20);
    let within = |event: &&Event| (since..=until).contains(&event.created_at());
    let filter = format!("{{\"since\":{since},\"until\":{until}}}");
    let ours: Vec<_> = ours.iter().filter(within).cloned().collect();
    let (have, need) = reconcile(&mut client, &filter, &ours).await;
    assert_eq!(have, ids(first.iter().filter(within)));
    assert_eq!(need, ids(last.iter().filter(within)));

    // Another filter.
    let author = Keys::from_seed(1).public();
    let of_author = |event: &&Event| event.pubkey() == author;
    let filter = format!("{{\"authors\":[\"{author}\"]}}");
    let (have, need) = reconcile(&mut client, &filter, &[]).await;
    assert_eq!(
        (have, need),
        (BTreeSet::new(), ids(all[100..].iter().filter(of_author)))
    );
    let (_, need) = reconcile(&mut client, "{\"kinds\":[1],\"limit\":3}", &[]).await;
    assert_eq!(need.len(), 3);
    client.lives().await;
}

#[tokio::test]
async fn relay_11_events_that_a_req_does_not_show_are_not_reconciled() {
    let clock = Clock::manual(NOW);
    let store = MemoryStore::open(Options {
        clock: clock.clone(),
        hide_expired: true,
        ..Options::default()
    });
    let relay = TestRelay::with_store(Limits::default(), Arc::new(store));
    let expiring = Keys::from_seed(1).sign(1, NOW, &[vec!["expiration", &(NOW + 5).to_string()]], "");
    relay.store(&[expiring.clone(), note(1, 0, "stays")]).await;
    let mut client = relay.connect().await;
    assert_eq!(reconcile(&mut client, "{}", &[]).await.1.len(), 2);
    clock.set(NOW + 5);
    for filter in ["{}", "{\"kinds\":[1]}"] {
        let (_, need) = reconcile(&mut client, filter, &[]).await;
        assert_eq!(need, ids([&note(1, 0, "stays")]), "{filter}");
    }
}

#[tokio::test]
async fn relay_11_a_refusal_names_the_maximum_and_ends_the_reconciliation() {
    let relay = TestRelay::with_limits(Limits {
        reconciliations: 2,
        reconciliation_events: 10,
        ..Limits::default()
    });
    let events: Vec<_> = (0..11).map(|n| note(1, n, "")).collect();
    relay.store(&events).await;
    let mut client = relay.connect().await;
    let open = |id: &str, filter: &str| format!("[\"NEG-OPEN\",\"{id}\",{filter},\"{EMPTY}\"]");
    let closed = async |client: &mut Client, id: &str| {
        let answer = client.ask(format!("[\"NEG-MSG\",\"{id}\",\"{EMPTY}\"]")).await;
        assert_eq!((&answer[0], &answer[1]), (&json!("NEG-ERR"), &json!(id)));
        assert!(answer[2].as_str().unwrap().starts_with("closed: "), "{answer}");
    };

    let answer = client.ask(open("large", "{\"kinds\":[1]}")).await;
    assert_eq!(
        (&answer[0], &answer[1], &answer[3]),
        (&json!("NEG-ERR"), &json!("large"), &json!(10))
    );
    assert!(answer[2].as_str().unwrap().starts_with("blocked: "), "{answer}");
    closed(&mut client, "large").await;

    // The events of all reconciliations count. Those within a range of time keep none.
    let answered = |answer: Value| assert_eq!(answer[0], "NEG-MSG", "{answer}");
    answered(client.ask(open("a", "{\"kinds\":[1],\"limit\":6}")).await);
    assert_eq!(client.ask(open("b", "{\"kinds\":[1],\"limit\":5}")).await[3], 10);
    answered(client.ask(open("b", "{}")).await);

    let answer = client.ask(open("c", "{}")).await;
    assert!(
        answer[2]
            .as_str()
            .unwrap()
            .starts_with("rate-limited: too many reconciliations: 2 "),
        "{answer}"
    );
    // The same id replaces the open one.
    answered(client.ask(open("b", "{}")).await);
    client.say("[\"NEG-CLOSE\",\"b\"]").await;
    closed(&mut client, "b").await;
    answered(client.ask(open("c", "{}")).await);
}

#[tokio::test]
async fn relay_11_mistakes_get_neg_err_with_the_id() {
    let relay = TestRelay::start();
    let mut client = relay.connect().await;
    for (message, prefix) in [
        ("[\"NEG-OPEN\",\"n\",{},\"\"]", "invalid: "),
        ("[\"NEG-OPEN\",\"n\",{},\"6101\"]", "invalid: "),
        ("[\"NEG-OPEN\",\"n\",{\"kinds\":[1]},\"6101\"]", "invalid: "),
        ("[\"NEG-OPEN\",\"n\",{\"kinds\":1},\"61\"]", "invalid: "),
        ("[\"NEG-OPEN\",\"n\",{},\"xyz\"]", "invalid: "),
        ("[\"NEG-OPEN\",\"n\",{}]", "invalid: "),
        ("[\"NEG-MSG\",\"n\",\"61\"]", "closed: "),
    ] {
        let answer = client.ask(message).await;
        assert_eq!(
            (&answer[0], &answer[1]),
            (&json!("NEG-ERR"), &json!("n")),
            "{message}"
        );
        assert!(answer[2].as_str().unwrap().starts_with(prefix), "{answer}");
    }
    assert_eq!(relay.counters.messages_refused.get(), 7);
    client.say("[\"NEG-CLOSE\",\"n\"]").await;
    client.lives().await;
}

#[tokio::test]
async fn relay_11_a_malformed_message_ends_only_its_own_reconciliation() {
    let relay = TestRelay::start();
    let mut client = relay.connect().await;
    for id in ["broken", "other"] {
        let answer = client.ask(format!(r#"["NEG-OPEN","{id}",{{}},"{EMPTY}"]"#)).await;
        assert_eq!(answer[0], "NEG-MSG");
    }

    assert_eq!(client.ask(r#"["NEG-MSG","broken","xyz"]"#).await[0], "NEG-ERR");

    for (id, expected) in [("broken", "NEG-ERR"), ("other", "NEG-MSG")] {
        let answer = client.ask(format!(r#"["NEG-MSG","{id}","{EMPTY}"]"#)).await;
        assert_eq!(answer[0], expected, "{id}");
    }
}

#[tokio::test]
async fn relay_11_a_message_waits_for_the_answer_to_the_one_before() {
    let store = Gated::new();
    let relay = TestRelay::with_store(Limits::default(), store.clone());
    relay.store(&[note(1, 0, "")]).await;
    store.after_page.close();
    let mut client = relay.connect().await;
    client
        .say(format!("[\"NEG-OPEN\",\"n\",{{\"kinds\":[1]}},\"{EMPTY}\"]"))
        .await;
    store.after_page.arrived().await;
    let answer = client.ask(format!("[\"NEG-MSG\",\"n\",\"{EMPTY}\"]")).await;
    assert!(answer[2].as_str().unwrap().starts_with("invalid: "), "{answer}");
    // The page comes too late. Nobody hears of the first message again.
    store.after_page.open();
    client.lives().await;
}

#[tokio::test]
async fn relay_18_the_events_of_reconciliations_count_for_their_connection() {
    let relay = TestRelay::with_limits(Limits {
        memory_bytes: 200_000,
        ..Limits::default()
    });
    let events: Vec<_> = (0..2_000).map(|n| note(1, n, "")).collect();
    relay.store(&events).await;
    let mut client = relay.connect().await;
    for id in 0..4 {
        client
            .say(format!("[\"NEG-OPEN\",\"{id}\",{{\"kinds\":[1]}},\"{EMPTY}\"]"))
            .await;
    }
    until(async || relay.counters.over_memory.get() == 1).await;
}

#[tokio::test]
async fn relay_11_a_reconciliation_has_time_for_each_event_that_it_finds() {
    let store = Gated::new();
    let relay = TestRelay::with_store(Limits::default(), store.clone());
    relay
        .store(
            &(0..1_100)
                .map(|ago| note(1, ago % 500, &ago.to_string()))
                .collect::<Vec<_>>(),
        )
        .await;
    store.is_slow.store(true, std::sync::atomic::Ordering::SeqCst);
    let open = r#"["NEG-OPEN","n",{"kinds":[1]},"6100000100000000000000000000000000000000"]"#;
    let answer = relay.connect().await.ask(open).await;
    assert_eq!(answer[0], "NEG-MSG", "{answer}");
}
