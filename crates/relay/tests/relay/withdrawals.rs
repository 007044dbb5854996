//! Deletion requests and requests to vanish, which no setting may undo or keep out.

use esker_nostr::Keys;
use esker_relay::{Rules, policy::NoWords};
use serde_json::json;

use crate::{
    administration::{OPERATOR, alone, ask, call_as},
    support::{TestRelay, config, id, key, note, sign, talkative, until},
};
#[tokio::test]
async fn relay_36_a_closed_relay_follows_the_requests_of_those_whose_events_it_has() {
    let edits: [fn(&mut Rules); 5] = [
        |rules| rules.lists.authors.allowed = [Keys::from_seed(9).public()].into_iter().collect(),
        |rules| {
            rules.lists.authors.denied = [1, 2]
                .map(|seed| Keys::from_seed(seed).public())
                .into_iter()
                .collect();
        },
        |rules| rules.lists.kinds.allowed = [1].into_iter().collect(),
        |rules| rules.demands.pow_bits = 30,
        |_| {},
    ];
    for (index, edit) in edits.into_iter().enumerate() {
        let words = NoWords::new((index == 4).then(|| "bye".to_owned()));
        let relay = TestRelay::built(talkative().config(config()).write_policy(words).rules(edit));
        let (first, second) = (note(1, 1, "first"), note(1, 2, "second"));
        relay.store(&[first.clone(), second.clone()]).await;
        let deletion = |author| sign(author, 5, &[vec!["e", &id(&first)]], "bye");
        let vanish = |author| sign(author, 62, &[vec!["relay", "ALL_RELAYS"]], "bye");
        let mut client = relay.connect().await;
        // Strangers could otherwise fill the relay with requests.
        assert!(
            !client.publish(&deletion(2)).await.0 && !client.publish(&vanish(2)).await.0,
            "{index}"
        );
        for (request, left) in [
            (deletion(1), vec![id(&second)]),
            (vanish(1), vec![]),
            (vanish(1), vec![]),
        ] {
            assert!(client.publish(&request).await.0, "{index}: {request:?}");
            assert_eq!(
                relay.connect().await.req("notes", r#"{"kinds":[1]}"#).await,
                left,
                "{index}"
            );
        }
    }
}

#[tokio::test]
async fn relay_36_what_an_author_has_deleted_stays_blocked_after_a_ban() {
    let relay = alone();
    let [before, during, kept] = [1, 2, 3].map(|ago| note(1, ago, ""));
    let deletion = |event| sign(1, 5, &[vec!["e", &id(event)]], "");
    let mut client = relay.connect().await;
    for event in [&before, &during, &kept, &deletion(&before)] {
        assert!(client.publish(event).await.0);
    }
    let (_, refused) = call_as(OPERATOR, &relay, "banevent", json!([id(&deletion(&before))])).await;
    assert!(
        refused["error"].as_str().unwrap().contains("must stay in force"),
        "{refused}"
    );
    let notes = async || relay.connect().await.req("notes", r#"{"kinds":[1]}"#).await;
    ask(&relay, "banpubkey", json!([key(1)])).await;
    until(async || notes().await.is_empty()).await;
    assert!(client.publish(&deletion(&during)).await.0);
    ask(&relay, "unbanpubkey", json!([key(1)])).await;
    until(async || notes().await == [id(&kept)]).await;
    assert!(!client.publish(&before).await.0 && !client.publish(&during).await.0);
}
