//! The exceptions that a closed relay makes, and what each of them still refuses.

use esker_nostr::{Event, Keys, PublicKey, SortedList};
use esker_relay::{Group, Rules};
use serde_json::{Value, json};

use crate::{
    authentication::with_keys,
    support::{Client, TestRelay, id, key, note, sign, value},
};

const MEMBER: u64 = 1;
const STRANGER: u64 = 2;
const BANNED: u64 = 3;
/// An allowed author whose group may not write.
const READER: u64 = 4;
const ONE_TIME: u64 = 9;

const ACCEPTED: &str = "accepted";

fn public_keys(seeds: &[u64]) -> SortedList<PublicKey> {
    seeds.iter().map(|seed| Keys::from_seed(*seed).public()).collect()
}

/// Starts a relay on which only allowed authors read and write.
fn closed(edit: impl FnOnce(&mut Rules) + Send + 'static) -> TestRelay {
    TestRelay::with_rules(|rules| {
        rules.only_allowed_read = true;
        rules.lists.authors.allowed = public_keys(&[MEMBER, BANNED, READER]);
        rules.lists.authors.denied = public_keys(&[BANNED]);
        rules.groups.push(Group {
            name: "readers".into(),
            authors: public_keys(&[READER]),
            writes: Some(false),
            ..Group::default()
        });
        edit(rules);
    })
}

/// Sends a message, and returns the first answer that is not a challenge.
async fn ask(client: &mut Client, message: &Value) -> Value {
    let first = client.ask(message.to_string()).await;
    if first[0] == "AUTH" {
        client.hear().await
    } else {
        first
    }
}

/// Publishes an event as a client that has authenticated `senders`. Returns [`ACCEPTED`], or the prefix of the refusal.
async fn outcome(relay: &TestRelay, senders: &[u64], event: &Event) -> String {
    let mut client = with_keys(relay, senders).await;
    let answer = ask(&mut client, &json!(["EVENT", value(event)])).await;
    if answer[2] == true {
        return ACCEPTED.into();
    }
    answer[3].as_str().unwrap().split_once(':').unwrap().0.into()
}

#[tokio::test]
async fn relay_175_an_app_gets_the_wallets_response_by_the_id_of_its_request() {
    let relay = closed(|rules| rules.signers_and_wallets = true);
    let request = sign(STRANGER, 23_194, &[vec!["p", &key(ONE_TIME)]], "pay");
    let mut app = relay.connect().await;

    // NDK's wallet client sends this filter.
    let filter = json!({ "kinds": [23_195], "#e": [id(&request)], "limit": 1 });
    assert_eq!(ask(&mut app, &json!(["REQ", "s", filter])).await[0], "EOSE");
    assert!(app.publish(&request).await.0);

    let members_note = sign(MEMBER, 1, &[vec!["e", &id(&request)]], "");
    let other_response = sign(ONE_TIME, 23_195, &[vec!["e", &id(&members_note)]], "");
    let response = sign(ONE_TIME, 23_195, &[vec!["e", &id(&request)]], "paid");
    for event in [&members_note, &other_response, &response] {
        assert_eq!(outcome(&relay, &[], event).await, ACCEPTED);
    }
    assert_eq!(app.hear().await, json!(["EVENT", "s", value(&response)]));
}

#[tokio::test]
async fn relay_175_only_authors_and_the_tags_p_and_e_open_a_request() {
    for is_enabled in [true, false] {
        let relay = closed(move |rules| rules.signers_and_wallets = is_enabled);
        let mut stranger = relay.connect().await;
        let tags = ('a'..='z').chain('A'..='Z').map(|letter| format!("#{letter}"));

        for field in tags.chain(["authors", "ids", "#long"].map(String::from)) {
            let is_open = is_enabled && ["authors", "#p", "#e"].contains(&field.as_str());
            let request = json!(["REQ", "s", { "kinds": [23_195], &field: [key(STRANGER)] }]);
            let expected = if is_open { "EOSE" } else { "CLOSED" };
            assert_eq!(ask(&mut stranger, &request).await[0], expected, "{field}");
        }
    }
}

#[tokio::test]
async fn relay_175_no_other_kind_verb_or_search_is_opened() {
    let relay = closed(|rules| rules.signers_and_wallets = true);
    let mut stranger = relay.connect().await;
    let values = [key(MEMBER)];

    for field in ["authors", "#p", "#e"] {
        let open = json!({ "kinds": [23_195], field: values });
        for request in [
            json!(["REQ", "s", { field: values }]),
            json!(["REQ", "s", { "kinds": [1, 23_195], field: values }]),
            json!(["REQ", "s", { "kinds": [23_195], field: values, "search": "pay" }]),
            json!(["REQ", "s", open, { "kinds": [23_195] }]),
            json!(["COUNT", "s", open]),
            json!(["CHANGES", "s", open]),
            json!(["NEG-OPEN", "s", open, "61"]),
        ] {
            let answer = ask(&mut stranger, &request).await.to_string();
            assert!(answer.contains("auth-required:"), "{request}: {answer}");
        }
    }
}

#[tokio::test]
async fn relay_175_bans_groups_kinds_and_proof_of_work_still_apply() {
    let relay = closed(|rules| {
        rules.signers_and_wallets = true;
        rules.lists.kinds.denied = [24_133].into_iter().collect();
        rules.demands.read_kinds = [23_194].into_iter().collect();
    });
    for (author, kind, expected) in [
        (STRANGER, 23_194, ACCEPTED),
        (BANNED, 23_194, "blocked"),
        (READER, 23_194, "blocked"),
        (STRANGER, 24_133, "blocked"),
    ] {
        assert_eq!(
            outcome(&relay, &[], &sign(author, kind, &[], "")).await,
            expected,
            "{author} {kind}"
        );
    }

    for (kind, expected) in [(23_194, "EOSE"), (24_133, "CLOSED")] {
        let request = json!(["REQ", "s", { "kinds": [kind], "#p": [key(STRANGER)] }]);
        assert_eq!(ask(&mut relay.connect().await, &request).await[0], expected);
    }

    let demanding = closed(|rules| {
        rules.signers_and_wallets = true;
        rules.demands.pow_bits = 30;
    });
    assert_eq!(
        outcome(&demanding, &[], &sign(STRANGER, 23_194, &[], "")).await,
        "pow"
    );
}

#[tokio::test]
async fn relay_206_only_an_authenticated_member_sends_group_messages() {
    let relay = closed(|_| {});
    // Tagging a member is enough for `accept_replies`, but not for this setting.
    let message = sign(ONE_TIME, 445, &[vec!["h", "group"], vec!["p", &key(MEMBER)]], "");

    for (senders, expected) in [
        (&[][..], "auth-required"),
        (&[STRANGER], "blocked"),
        (&[BANNED], "blocked"),
        (&[READER], "blocked"),
        (&[STRANGER, MEMBER], ACCEPTED),
    ] {
        assert_eq!(outcome(&relay, senders, &message).await, expected, "{senders:?}");
    }
    let without = closed(|rules| rules.accept_group_messages = false);
    assert_eq!(outcome(&without, &[MEMBER], &message).await, "blocked");
}

#[tokio::test]
async fn relay_206_a_member_gets_no_other_foreign_event_accepted() {
    let relay = closed(|rules| rules.accept_group_messages = true);
    for event in [
        sign(ONE_TIME, 444, &[], ""),
        sign(ONE_TIME, 446, &[], ""),
        sign(ONE_TIME, 1059, &[vec!["p", &key(STRANGER)]], ""),
        sign(STRANGER, 1, &[vec!["p", &key(MEMBER)]], ""),
        sign(BANNED, 445, &[], ""),
    ] {
        assert_eq!(outcome(&relay, &[MEMBER], &event).await, "blocked", "{event:?}");
    }
}

#[tokio::test]
async fn relay_38_a_reply_needs_an_accepted_kind_and_a_p_tag_for_a_member_who_may_write() {
    let relay = closed(|rules| {
        rules.accept_replies = true;
        rules.lists.kinds.denied = [7].into_iter().collect();
    });
    for (author, kind, tag, recipient, expected) in [
        (STRANGER, 1, "p", MEMBER, ACCEPTED),
        (STRANGER, 1, "e", MEMBER, "blocked"),
        (STRANGER, 1, "p", BANNED, "blocked"),
        (STRANGER, 1, "p", READER, "blocked"),
        (STRANGER, 7, "p", MEMBER, "blocked"),
        (READER, 1, "p", MEMBER, "blocked"),
    ] {
        let reply = sign(author, kind, &[vec![tag, &key(recipient)]], "");
        assert_eq!(outcome(&relay, &[], &reply).await, expected, "{reply:?}");
    }
}

#[tokio::test]
async fn relay_36_a_withdrawal_still_needs_authentication_and_keeps_to_the_rate() {
    let relay = closed(|rules| {
        rules.demands.auth_to_write = true;
        rules.demands.events_per_minute = 1;
    });
    let notes = [note(STRANGER, 1, ""), note(STRANGER, 2, "")];
    relay.store(&notes).await;
    let deletions = notes.map(|note| sign(STRANGER, 5, &[vec!["e", &id(&note)]], ""));

    assert_eq!(outcome(&relay, &[], &deletions[0]).await, "auth-required");
    assert_eq!(outcome(&relay, &[STRANGER], &deletions[0]).await, ACCEPTED);
    assert_eq!(outcome(&relay, &[STRANGER], &deletions[1]).await, "rate-limited");
}

#[tokio::test]
async fn relay_99_only_a_members_key_lifts_the_rate_and_the_budget_of_strangers() {
    let wrap = |content| sign(ONE_TIME, 1059, &[vec!["p", &key(MEMBER)]], content);
    let wrap_bytes = wrap("a").json().len() as u64;

    for relay in [
        closed(|rules| rules.stranger_events_per_minute = 1),
        // One IP address gets a tenth of the budget.
        closed(move |rules| rules.stranger_daily_bytes = 10 * wrap_bytes),
    ] {
        assert_eq!(outcome(&relay, &[], &wrap("a")).await, ACCEPTED);
        for senders in [&[][..], &[STRANGER], &[BANNED]] {
            assert_eq!(
                outcome(&relay, senders, &wrap("b")).await,
                "rate-limited",
                "{senders:?}"
            );
        }
        assert_eq!(outcome(&relay, &[MEMBER], &wrap("b")).await, ACCEPTED);
    }
}

#[tokio::test]
async fn relay_220_a_group_that_may_only_write_keeps_to_the_rate_of_strangers() {
    let relay = closed(|rules| {
        rules.stranger_events_per_minute = 1;
        rules.groups.push(Group {
            name: "guests".into(),
            write_only: true,
            authors: public_keys(&[STRANGER]),
            ..Group::default()
        });
    });
    for (content, expected) in [("first", ACCEPTED), ("second", "rate-limited")] {
        let event = note(STRANGER, 0, content);
        assert_eq!(outcome(&relay, &[STRANGER], &event).await, expected);
    }
}

#[tokio::test]
async fn relay_55_without_rooms_and_members_their_exceptions_admit_no_stranger() {
    let relay = closed(|_| {});
    // These are a zap receipt, and the requests to leave a room, to join the relay and to leave it.
    for kind in [9735, 9022, 28_934, 28_936] {
        let event = sign(STRANGER, kind, &[vec!["p", &key(MEMBER)]], "");
        assert_eq!(outcome(&relay, &[STRANGER], &event).await, "blocked", "{kind}");
    }
}
