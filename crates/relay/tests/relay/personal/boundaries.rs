//! The exact limits of an owner's network, and of the pages of old versions (RELAY-242, 244 to 247).

use esker_nostr::Event;
use serde_json::json;

use super::{
    BARELY_KNOWN, KNOWN, MUTED, OWNER, STRANGER, WALLET, accepts, learns_network, mention, personal, source,
    tagging, url, with_members, with_network,
};
use crate::{
    administration::{authorization, call_as, send},
    support::{NOW, TestRelay, builder, config, configured, id, key, sign, text, until},
    work::sign_in,
};

/// Mutes a key. Once that is in force, so is each earlier change of the network.
async fn mute(relay: &TestRelay, person: u64) -> Event {
    let list = tagging(OWNER, 10_000, NOW, &[person]);
    let mut client = relay.connect().await;
    assert!(client.publish(&list).await.0);
    until(async || {
        let (_, reason) = client.publish(&mention(person, 1)).await;
        reason.contains("only from its owner's network")
    })
    .await;
    list
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_244_a_list_is_no_mention_but_an_article_is() {
    let (_source, relay) = with_network(|_| {}).await;
    for (kind, is_accepted) in [(0, false), (10_002, false), (30_000, false), (30_023, true)] {
        assert_eq!(accepts(&relay, &mention(2, kind)).await, is_accepted, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_244_only_the_newer_of_a_stored_and_a_fetched_list_counts() {
    let (_source, relay) = with_network(|_| {}).await;
    let older = tagging(1, 3, NOW - 20, &[STRANGER]);
    let newer = tagging(2, 3, NOW, &[STRANGER, BARELY_KNOWN]);
    relay.store(&[older, newer]).await;

    until(async || accepts(&relay, &mention(BARELY_KNOWN, 1)).await).await;
    for author in [KNOWN, STRANGER] {
        assert!(!accepts(&relay, &mention(author, 1)).await, "{author}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_244_a_deleted_mute_list_excludes_nobody() {
    let (_source, relay) = with_network(|_| {}).await;
    let list = mute(&relay, 1).await;
    assert!(accepts(&relay, &sign(OWNER, 5, &[vec!["e", &id(&list)]], "")).await);
    until(async || accepts(&relay, &mention(1, 1)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_245_the_configured_limit_counts_both_tags_for_people_and_no_other() {
    let (_source, relay) = with_network(|rules| rules.personal.max_mentions = 2).await;
    let owner = key(OWNER);
    for (names, is_accepted) in [
        (["p", "P", "t"], true),
        (["p", "p", "P"], false),
        (["p", "P", "P"], false),
    ] {
        let event = sign(1, 1, &names.map(|name| vec![name, &*owner]), "");
        assert_eq!(accepts(&relay, &event).await, is_accepted, "{names:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_245_a_zap_needs_one_recipient_and_a_payer_who_is_not_banned() {
    let (_source, relay) = with_network(|_| {}).await;
    call_as(OWNER, &relay, "banpubkey", json!([key(2)])).await;
    let receipt = |payer: u64, asked: &[u64], paid: &[u64]| {
        let request = text(&tagging(payer, 9734, NOW, asked));
        let recipients: Vec<_> = paid.iter().copied().map(key).collect();
        let mut tags = vec![vec!["description", &*request]];
        tags.extend(recipients.iter().map(|recipient| vec!["p", recipient.as_str()]));
        sign(WALLET, 9735, &tags, "")
    };

    let both = [OWNER, STRANGER];
    for (case, event, is_accepted) in [
        ("one", receipt(1, &[OWNER], &[OWNER]), true),
        ("two asked", receipt(1, &both, &[OWNER]), false),
        ("two paid", receipt(1, &[OWNER], &both), false),
        ("two each", receipt(1, &both, &both), false),
        ("banned", receipt(2, &[OWNER], &[OWNER]), false),
    ] {
        assert_eq!(accepts(&relay, &event).await, is_accepted, "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_245_a_configured_private_kind_needs_no_network_unless_its_author_is_muted() {
    let source = source().await;
    let mut config = config();
    config.private_kinds = vec![44];
    let relay = TestRelay::in_memory(personal(configured(config), vec![url(&source)], |_| {}));
    learns_network(&relay).await;

    for (author, kind, is_accepted) in [
        (STRANGER, 44, true),
        (STRANGER, 4, true),
        (STRANGER, 45, false),
        (MUTED, 44, false),
        (MUTED, 9321, false),
    ] {
        let event = mention(author, kind);
        assert_eq!(accepts(&relay, &event).await, is_accepted, "{author}: {kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_246_a_whole_network_stores_ten_times_the_budget_of_strangers() {
    let relay = TestRelay::in_memory(personal(builder(), Vec::new(), |rules| {
        rules.stranger_daily_bytes = 20_000;
    }));
    let friends: Vec<u64> = (1000..1102).collect();
    assert!(accepts(&relay, &tagging(OWNER, 3, NOW, &friends)).await);
    mute(&relay, MUTED).await;

    // Each event has exactly its author's share.
    let reply = |author: u64, length: usize| sign(author, 1, &[vec!["p", &key(OWNER)]], &"a".repeat(length));
    let length = 2000 - reply(1, 0).json().len();
    let mut client = relay.connect().await;
    assert!(!client.publish(&reply(friends[0], length + 1)).await.0);
    let mut accepted = 0;
    for friend in friends {
        accepted += u8::from(client.publish(&reply(friend, length)).await.0);
    }
    assert_eq!(accepted, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_247_a_network_is_unknown_while_one_relay_has_yet_to_answer() {
    let source = source().await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("ws://{}", listener.local_addr().unwrap());
    let relay = TestRelay::in_memory(personal(builder(), vec![url(&source), silent], |_| {}));
    until(async || {
        let lists = relay
            .store
            .log()
            .states_after("relay.follows.".into(), String::new());
        lists.await.unwrap().len() >= 3
    })
    .await;

    mute(&relay, WALLET).await;
    assert!(accepts(&relay, &mention(STRANGER, 1)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_242_only_the_authors_own_page_restores_and_only_old_versions() {
    let relay = with_members().await;
    let versions = [
        sign(1, 0, &[], r#"{"name":"Ada"}"#),
        tagging(1, 3, NOW - 2, &[4, 5, 6]),
        tagging(1, 3, NOW - 1, &[]),
    ];
    relay.store(&versions).await;
    let request = |signer: u64| {
        let url = format!("http://{}/versions", relay.address);
        format!(
            "POST /versions HTTP/1.1\r\n{}",
            authorization(signer, &url, "POST", "")
        )
    };

    let page = send(&relay, &request(1), "").await.1;
    for (part, expected) in [
        ("1 field", 1),
        (">current<", 2),
        ("data-restore=", 1),
        (&*id(&versions[1]), 1),
        (&*format!("data-newest=\"{}\"", NOW - 1), 1),
    ] {
        assert_eq!(page.matches(part).count(), expected, "{part}: {page}");
    }
    let refusal = send(&relay, &request(STRANGER), "").await.0;
    assert!(refusal.starts_with("HTTP/1.1 403"), "{refusal}");

    // The console shows a moderator her own.
    call_as(OWNER, &relay, "assignrole", json!([key(1), "moderator"])).await;
    let cookie = sign_in(&relay, 1).await;
    let get = format!("GET /admin/versions/{} HTTP/1.1\r\n{cookie}", key(1));
    let page = send(&relay, &get, "").await.1;
    assert!(
        page.contains("3 → 0 follows") && !page.contains("data-restore="),
        "{page}"
    );
}
