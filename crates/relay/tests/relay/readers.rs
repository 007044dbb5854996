//! Relays for a few people: who may read, the answers of others, and what the relay says about itself.

use std::sync::Arc;

use esker_nostr::Keys;
use esker_relay::Rules;
use serde_json::{Value, json};

use crate::{
    administration::{OPERATOR, alone, ask, send},
    authentication::with_keys,
    support::{Client, TestRelay, config, id, key, memory, note, sign, talkative, text},
    work::sign_in,
};

fn allow_one(rules: &mut Rules) {
    rules.lists.authors.allowed = [Keys::from_seed(1).public()].into_iter().collect();
}

/// The next message that is no challenge.
async fn answer(client: &mut Client, message: String) -> Value {
    let first = client.ask(message).await;
    if first[0] == "AUTH" {
        client.hear().await
    } else {
        first
    }
}

/// The prefix of the refusal of an event, or nothing.
async fn refusal(client: &mut Client, event: &esker_nostr::Event) -> String {
    let ok = answer(client, format!("[\"EVENT\",{}]", text(event))).await;
    ok[3].as_str().unwrap().split(':').next().unwrap().to_owned()
}

#[tokio::test]
async fn relay_37_only_allowed_authors_read_and_nobody_else_learns_how_busy_they_are() {
    let relay = TestRelay::with_rules(|rules| {
        allow_one(rules);
        rules.only_allowed_read = true;
    });
    relay.store(&[note(1, 0, "dinner at six")]).await;
    for (keys, prefix) in [(&[][..], "auth-required: "), (&[2], "restricted: ")] {
        let refused = answer(&mut with_keys(&relay, keys).await, r#"["REQ","s",{}]"#.into()).await;
        assert!(
            refused[0] == "CLOSED" && refused[2].as_str().unwrap().starts_with(prefix),
            "{refused}"
        );
    }
    for keys in [&[2, 1][..], &[OPERATOR]] {
        assert_eq!(with_keys(&relay, keys).await.req("s", "{}").await.len(), 1);
    }
    assert!(
        send(&relay, "GET /changes HTTP/1.1", "")
            .await
            .0
            .starts_with("HTTP/1.1 403 ")
    );
    for path in ["/", "/figures", "/metrics"] {
        let (_, page) = send(
            &relay,
            &format!("GET {path} HTTP/1.1\r\nX-Forwarded-For: 203.0.113.7"),
            "",
        )
        .await;
        assert!(
            !page.contains("open connections") && !page.contains("nostr_events_total"),
            "{path}"
        );
    }
}

#[tokio::test]
async fn relay_37_a_ban_ends_the_subscriptions_of_its_key_which_then_reads_like_a_stranger() {
    let relay = alone();
    let (message, public) = (sign(2, 4, &[vec!["p", &key(1)]], "psst"), note(2, 1, ""));
    relay.store(&[message, public.clone()]).await;
    let mut client = with_keys(&relay, &[1]).await;
    assert_eq!(client.req("s", "{}").await.len(), 2);
    ask(&relay, "banpubkey", json!([key(1)])).await;
    let closed = client.hear().await;
    assert_eq!((&closed[0], &closed[1]), (&json!("CLOSED"), &json!("s")));
    assert_eq!(client.req("s", "{}").await, [id(&public)]);
}

#[tokio::test]
async fn relay_38_a_personal_relay_hears_the_answers() {
    for accepts in [false, true] {
        let relay = TestRelay::with_rules(move |rules| {
            allow_one(rules);
            rules.accept_replies = accepts;
            rules.accept_group_messages = false;
        });
        let (mut anybody, mut member) = (relay.connect().await, with_keys(&relay, &[1]).await);
        let expected = if accepts { "" } else { "blocked" };
        for kind in [1, 7, 9735] {
            assert_eq!(
                refusal(&mut anybody, &sign(2, kind, &[vec!["p", &key(1)]], "")).await,
                expected
            );
            assert_eq!(
                refusal(&mut member, &sign(2, kind, &[vec!["p", &key(3)]], "")).await,
                "blocked"
            );
        }
        for kind in [445, 1059, 21_059] {
            let sent = sign(9, kind, &[vec!["p", &key(3)]], "");
            assert_eq!(
                refusal(&mut anybody, &sent).await,
                if accepts { "auth-required" } else { "blocked" }
            );
            assert_eq!(
                refusal(&mut with_keys(&relay, &[2]).await, &sent).await,
                "blocked"
            );
            assert_eq!(refusal(&mut member, &sent).await, expected);
        }
        // A gift wrap counts for its recipient, with or without the setting.
        for kind in [1059, 21_059] {
            assert_eq!(
                refusal(&mut anybody, &sign(9, kind, &[vec!["p", &key(1)]], "")).await,
                ""
            );
        }
    }
}

#[tokio::test]
async fn relay_39_app_data_can_be_for_its_author_alone() {
    let relay = TestRelay::built(talkative().config(config()).private_app_data(true));
    for kind in [78, 30_078] {
        let data = sign(1, kind, &[vec!["d", "app"], vec!["p", &key(2)]], "");
        for (keys, expected) in [(&[][..], "auth-required"), (&[2], "restricted"), (&[1], "")] {
            assert_eq!(refusal(&mut with_keys(&relay, keys).await, &data).await, expected);
        }
    }
    for (keys, events) in [(&[][..], 0), (&[2], 0), (&[1], 2)] {
        assert_eq!(with_keys(&relay, keys).await.req("s", "{}").await.len(), events);
    }
}

#[tokio::test]
async fn relay_13_eose_asks_for_a_key_whether_or_not_there_are_private_events() {
    let relay = TestRelay::start();
    let inbox = format!(r##"["REQ","s",{{"kinds":[1,1059],"#p":["{}"]}}]"##, key(1));
    for _ in 0..2 {
        assert_eq!(
            answer(&mut relay.connect().await, inbox.clone()).await,
            json!(["EOSE", "s", ["auth"]])
        );
        relay.store(&[sign(9, 1059, &[vec!["p", &key(1)]], "")]).await;
    }
    let mut client = with_keys(&relay, &[1]).await;
    assert_eq!(client.ask(inbox).await[0], "EVENT");
    assert_eq!(client.hear().await, json!(["EOSE", "s", ["finish"]]));
}

#[tokio::test]
async fn relay_10_letting_everyone_write_overrides_the_list_of_the_configuration() {
    let relay = TestRelay::with_rules(allow_one);
    let (cookie, mut client) = (sign_in(&relay, OPERATOR).await, relay.connect().await);
    for (ago, decision, expected) in [(1, "text&reason=all", ""), (2, "clear", "blocked")] {
        let form = format!("subject=relay&entry=writers&decision={decision}");
        send(&relay, &format!("POST /admin/change HTTP/1.1\r\n{cookie}"), &form).await;
        assert_eq!(refusal(&mut client, &note(2, ago, "")).await, expected);
    }
}

#[tokio::test]
async fn relay_09_the_page_lists_the_kinds_that_are_accepted() {
    let relay = alone();
    for (method, kind, shown) in [("allowkind", 1, "all"), ("disallowkind", 7, "all except 7")] {
        ask(&relay, method, json!([kind])).await;
        let (_, page) = send(&relay, "GET / HTTP/1.1", "").await;
        assert!(
            page.contains(&format!("<dt>Kinds</dt><dd>{shown}</dd>")),
            "{page}"
        );
    }
}

#[tokio::test]
async fn relay_09_the_path_of_the_console_is_refused_as_the_relays_own() {
    for url in [
        "wss://relay.example/admin",
        "wss://relay.example/admin/",
        "wss://relay.example/admin/work",
    ] {
        let builder = talkative()
            .config(config())
            .rules(|rules| rules.info.url = url.into());
        assert!(
            matches!(
                builder.build(Arc::new(memory())),
                Err(esker_relay::Error::Path { .. })
            ),
            "{url}"
        );
    }
    for url in ["relay.example", "wss://relay.example:99999"] {
        let builder = talkative().rules(|rules| rules.info.url = url.into());
        let built = builder.build(Arc::new(memory()));
        assert!(matches!(built, Err(esker_relay::Error::Url { .. })), "{url}");
    }
    for path in ["/metrics", "/{x}", "/administration"] {
        let relay = TestRelay::with_url(&format!("wss://relay.example{path}"));
        let (head, _) = send(
            &relay,
            &format!("GET {path} HTTP/1.1\r\nAccept: application/nostr+json"),
            "",
        )
        .await;
        assert!(head.contains("application/nostr+json"), "{path}: {head}");
    }
}
