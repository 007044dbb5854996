//! A personal relay: its owner's network, the lists that it fetches, and the pages of old versions.

mod boundaries;

use std::sync::Arc;

use esker_events_api::{Clock, EventStore};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_relay::{Builder, Config, Rules};

use crate::{
    administration::{authorization, call_as, coordination, send},
    support::{NOW, TestRelay, builder, config, configured, key, memory, note, sign, text, until},
    work::sign_in,
};

const OWNER: u64 = 100;
const FRIENDS: [u64; 3] = [1, 2, 3];
/// Two of the friends follow this key.
const KNOWN: u64 = 4;
/// One of the friends follows this key, and names it twice.
const BARELY_KNOWN: u64 = 5;
/// The owner and all friends follow this key, and it follows `BARELY_KNOWN`.
const MUTED: u64 = 6;
const STRANGER: u64 = 7;
const WALLET: u64 = 8;

fn tagging(author: u64, kind: u16, at: i64, people: &[u64]) -> Event {
    let tags: Vec<_> = people
        .iter()
        .map(|person| vec!["p".to_owned(), key(*person)])
        .collect();
    Keys::from_seed(author).sign(kind, at, &tags, &fastrand::u64(..).to_string())
}

fn mention(author: u64, kind: u16) -> Event {
    tagging(author, kind, NOW, &[OWNER])
}

fn url(relay: &TestRelay) -> String {
    format!("ws://{}", relay.address)
}

fn personal(builder: Builder, lookup_relays: Vec<String>, edit: fn(&mut Rules)) -> Builder {
    builder.rules(|rules| {
        rules.info.pubkey = key(OWNER);
        rules.lists.only_allowed = true;
        rules.accept_replies = true;
        rules.stranger_events_per_minute = 1_000_000;
        rules.personal.trust_network = true;
        rules.personal.min_followers = 2;
        rules.personal.lookup_relays = lookup_relays;
        edit(rules);
    })
}

/// A public relay with the lists of the owner and of her follows.
async fn source() -> TestRelay {
    let source = TestRelay::start();
    let lists = [
        tagging(OWNER, 3, NOW - 9, &[1, 2, 3, MUTED]),
        tagging(OWNER, 10_000, NOW - 9, &[MUTED]),
        tagging(1, 3, NOW - 9, &[OWNER, KNOWN, MUTED, BARELY_KNOWN, BARELY_KNOWN]),
        tagging(2, 3, NOW - 9, &[KNOWN, MUTED]),
        tagging(3, 3, NOW - 9, &[MUTED]),
        tagging(MUTED, 3, NOW - 9, &[BARELY_KNOWN]),
    ];
    source.store(&lists).await;
    source
}

async fn accepts(relay: &TestRelay, event: &Event) -> bool {
    relay.connect().await.publish(event).await.0
}

async fn learns_network(relay: &TestRelay) {
    until(async || !accepts(relay, &mention(STRANGER, 1)).await).await;
}

async fn with_network(edit: fn(&mut Rules)) -> (TestRelay, TestRelay) {
    let source = source().await;
    let relay = TestRelay::in_memory(personal(builder(), vec![url(&source)], edit));
    learns_network(&relay).await;
    (source, relay)
}

async fn has(relay: &TestRelay, event: &Event) -> bool {
    relay.store.contains(vec![event.id()]).await.unwrap() == [true]
}

async fn work_page(relay: &TestRelay) -> String {
    let request = format!("GET /admin/work HTTP/1.1\r\n{}", sign_in(relay, OWNER).await);
    send(relay, &request, "").await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_244_mentions_come_from_follows_and_from_keys_that_enough_of_them_follow() {
    let (_source, relay) = with_network(|_| {}).await;
    for (author, is_accepted) in [(1, true), (KNOWN, true), (BARELY_KNOWN, false), (MUTED, false)] {
        assert_eq!(
            accepts(&relay, &mention(author, 1)).await,
            is_accepted,
            "{author}"
        );
        let comment = sign(author, 1111, &[vec!["P", &key(OWNER)]], "");
        assert_eq!(accepts(&relay, &comment).await, is_accepted, "{author}");
    }
    assert!(!accepts(&relay, &note(1, 0, "unrelated")).await);
    assert!(!accepts(&relay, &mention(1, 3)).await);

    assert!(accepts(&relay, &tagging(OWNER, 3, NOW, &[1, 3, STRANGER])).await);
    until(async || accepts(&relay, &mention(STRANGER, 1)).await).await;
    assert!(!accepts(&relay, &mention(KNOWN, 1)).await && !accepts(&relay, &mention(2, 1)).await);
    assert!(accepts(&relay, &tagging(OWNER, 10_000, NOW, &[1])).await);
    until(async || !accepts(&relay, &mention(1, 1)).await).await;

    // A client that empties the follow list must not shut out her friends.
    assert!(accepts(&relay, &tagging(OWNER, 3, NOW + 1, &[])).await);
    until(async || accepts(&relay, &mention(2, 1)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_244_each_allowed_author_has_a_network_of_her_own() {
    const PARTNER: u64 = 50;
    let (_source, relay) = with_network(|_| {}).await;
    assert!(accepts(&relay, &tagging(OWNER, 10_000, NOW, &[])).await);
    call_as(OWNER, &relay, "allowpubkey", serde_json::json!([key(PARTNER)])).await;
    assert!(accepts(&relay, &tagging(PARTNER, 3, NOW, &[STRANGER])).await);

    until(async || !accepts(&relay, &tagging(1, 1, NOW, &[PARTNER])).await).await;
    assert!(accepts(&relay, &tagging(STRANGER, 1, NOW, &[PARTNER])).await);
    assert!(!accepts(&relay, &mention(STRANGER, 1)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_245_a_zap_receipt_counts_for_the_verified_payer() {
    let (_source, relay) = with_network(|_| {}).await;
    let receipt = |signer, request: &str, recipient| {
        let tags = [
            vec!["p".to_owned(), key(recipient)],
            vec!["P".into(), key(OWNER)],
            vec!["description".into(), request.into()],
        ];
        Keys::from_seed(signer).sign(9735, NOW, &tags, "")
    };
    let request = |payer, recipient| text(&tagging(payer, 9734, NOW, &[recipient]));
    let mut forged: serde_json::Value = serde_json::from_str(&request(1, OWNER)).unwrap();
    forged["sig"] = "11".repeat(64).into();

    for (case, event, is_accepted) in [
        ("a friend's", receipt(WALLET, &request(1, OWNER), OWNER), true),
        (
            "her own",
            receipt(WALLET, &request(OWNER, STRANGER), STRANGER),
            true,
        ),
        (
            "a stranger's",
            receipt(1, &request(STRANGER, OWNER), OWNER),
            false,
        ),
        ("muted", receipt(WALLET, &request(MUTED, OWNER), OWNER), false),
        ("forged", receipt(WALLET, &forged.to_string(), OWNER), false),
        (
            "for another",
            receipt(WALLET, &request(1, STRANGER), OWNER),
            false,
        ),
        (
            "between others",
            receipt(WALLET, &request(1, STRANGER), STRANGER),
            false,
        ),
        ("a note", receipt(WALLET, &text(&mention(1, 1)), OWNER), false),
        ("no request", receipt(1, "{}", OWNER), false),
    ] {
        assert_eq!(accepts(&relay, &event).await, is_accepted, "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_245_messages_and_nutzaps_are_open_and_mass_mentions_are_not() {
    let (_source, relay) = with_network(|_| {}).await;
    for kind in [4, 1059, 9321] {
        assert!(accepts(&relay, &mention(STRANGER, kind)).await, "{kind}");
    }
    assert!(!accepts(&relay, &mention(MUTED, 4)).await);
    for (author, others, is_accepted) in [(1, 99, true), (1, 100, false), (OWNER, 100, true)] {
        let people: Vec<_> = (OWNER..=OWNER + others).collect();
        assert_eq!(
            accepts(&relay, &tagging(author, 1, NOW, &people)).await,
            is_accepted
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_246_strangers_cannot_use_up_the_space_of_the_network_nor_one_friend_that_of_another() {
    let (_source, relay) = with_network(|rules| rules.stranger_daily_bytes = 1_000_000).await;
    let mut client = relay.connect().await;
    let mut count = async |author, kind| {
        let mut accepted = 0;
        for number in 0..5 {
            let event = sign(
                author,
                kind,
                &[vec!["p", &key(OWNER)]],
                &number.to_string().repeat(30_000),
            );
            accepted += u8::from(client.publish(&event).await.0);
        }
        accepted
    };
    assert!(count(STRANGER, 4).await <= 3);
    assert_eq!([count(1, 1).await, count(2, 1).await], [3, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_247_mentions_are_open_until_the_lists_are_fetched() {
    let relay = TestRelay::in_memory(personal(builder(), Vec::new(), |_| {}));
    assert!(accepts(&relay, &tagging(OWNER, 3, NOW, &FRIENDS)).await);
    assert!(accepts(&relay, &tagging(OWNER, 10_000, NOW, &[MUTED])).await);
    until(async || !accepts(&relay, &mention(MUTED, 1)).await).await;
    assert!(accepts(&relay, &mention(STRANGER, 1)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_247_fetched_lists_are_refreshed_and_shared_but_not_served() {
    let source = source().await;
    let (clock, coordination) = (Clock::manual(NOW), coordination());
    let store: Arc<dyn EventStore> = Arc::new(memory());
    let node = |lookup_relays| {
        let config = Config {
            clock: clock.clone(),
            coordination: Some(coordination.clone()),
            ..config()
        };
        TestRelay::on(
            personal(configured(config), lookup_relays, |_| {}),
            Arc::clone(&store),
        )
    };
    let leader = node(vec![url(&source)]);
    learns_network(&leader).await;
    let lists = store.query([Filter::default().kinds([3])].into()).await.unwrap();
    assert_eq!(lists.len(), 1);

    // A node that starts later knows the network before its first client.
    let other = node(Vec::new());
    assert!(accepts(&other, &mention(KNOWN, 1)).await && !accepts(&other, &mention(BARELY_KNOWN, 1)).await);

    source.store(&[tagging(2, 3, NOW, &[BARELY_KNOWN])]).await;
    clock.advance(3600);
    until(async || accepts(&other, &mention(BARELY_KNOWN, 1)).await).await;
    assert!(!accepts(&other, &mention(KNOWN, 1)).await);

    let fetched = async || {
        store
            .log()
            .states_after("relay.follows.".into(), String::new())
            .await
            .unwrap()
            .len()
    };
    assert_eq!(fetched().await, 3);
    assert!(accepts(&other, &tagging(OWNER, 3, NOW, &[1])).await);
    until(async || fetched().await == 1).await;
}

fn with_history(rules: &mut Rules) {
    rules.personal.fetch_history = true;
    rules.personal.allow_private_addresses = true;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_248_a_relays_mute_list_is_in_force_before_its_mentions_are_mirrored() {
    let source = source().await;
    let reply = mention(1, 1);
    let muted = mention(MUTED, 1);
    source.store(&[reply.clone(), muted.clone()]).await;

    let relay = TestRelay::in_memory(personal(builder(), Vec::new(), with_history));
    assert!(accepts(&relay, &tagging(OWNER, 3, NOW, &[1, MUTED])).await);
    assert!(accepts(&relay, &sign(OWNER, 10_002, &[vec!["r", &url(&source)]], "")).await);
    until(async || work_page(&relay).await.contains("1 of 1 relay complete")).await;
    until(async || has(&relay, &reply).await).await;
    assert!(!has(&relay, &muted).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_250_a_relay_that_never_answers_delays_no_other() {
    let source = source().await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("ws://{}", listener.local_addr().unwrap());
    let list = sign(OWNER, 10_002, &[vec!["r", &silent], vec!["r", &url(&source)]], "");
    let (own, reply, spam) = (note(OWNER, 5, "own"), mention(KNOWN, 1), mention(STRANGER, 1));
    source
        .store(&[list.clone(), own.clone(), reply.clone(), spam.clone()])
        .await;

    let relay = TestRelay::in_memory(personal(builder(), Vec::new(), with_history));
    assert!(accepts(&relay, &list).await);
    until(async || has(&relay, &own).await && has(&relay, &reply).await).await;
    assert!(!has(&relay, &spam).await);
    assert!(work_page(&relay).await.contains(&format!("{silent}: fetching")));
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_250_a_relay_is_partial_if_a_limit_keeps_out_an_event_of_the_owner() {
    let source = source().await;
    let list = sign(OWNER, 10_002, &[vec!["r", &url(&source), "write"]], "");
    source.store(&[list, note(OWNER, 5, &"long".repeat(2000))]).await;

    let mut config = config();
    config.limits.event_bytes = 4096;
    let relay = TestRelay::in_memory(personal(configured(config), vec![url(&source)], with_history));
    until(async || work_page(&relay).await.contains(": partial (the owner")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_251_a_deletion_reaches_a_mention_that_arrives_later_by_another_way() {
    let source = source().await;
    let regret = mention(1, 1);
    let deletion = sign(1, 5, &[vec!["e", &regret.id().to_string()]], "");
    let reaction = mention(2, 7);
    let second_deletion = sign(2, 5, &[vec!["e", &reaction.id().to_string()]], "");
    source
        .store(&[
            sign(OWNER, 10_002, &[vec!["r", &url(&source)]], ""),
            deletion.clone(),
            second_deletion.clone(),
        ])
        .await;

    let relay = TestRelay::in_memory(personal(builder(), vec![url(&source)], with_history));
    learns_network(&relay).await;
    until(async || work_page(&relay).await.contains("1 of 1 relay complete")).await;
    assert!(!has(&relay, &deletion).await && accepts(&relay, &regret).await);
    until(async || has(&relay, &deletion).await).await;
    assert!(!has(&relay, &regret).await);

    // Each further mention causes another request.
    assert!(!has(&relay, &second_deletion).await && accepts(&relay, &reaction).await);
    until(async || has(&relay, &second_deletion).await).await;
    assert!(!has(&relay, &reaction).await);
}

async fn old_versions(relay: &TestRelay, author: u64) -> usize {
    let quarantine = relay.store.quarantine().unwrap();
    quarantine
        .versions(Keys::from_seed(author).public())
        .await
        .unwrap()
        .len()
}

/// An open relay on which the keys 1 and 2 are allowed authors.
async fn with_members() -> TestRelay {
    let relay = TestRelay::with_rules(|_| {});
    for member in [1, 2] {
        call_as(OWNER, &relay, "allowpubkey", serde_json::json!([key(member)])).await;
    }
    relay
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_240_only_the_profiles_and_lists_of_allowed_authors_keep_versions() {
    let relay = with_members().await;
    for author in [1, STRANGER] {
        for kind in [0, 3, 10_000, 10_002, 10_050, 10_003, 17_375] {
            for at in [NOW - 1, NOW] {
                assert!(accepts(&relay, &tagging(author, kind, at, &[])).await);
            }
        }
    }
    assert_eq!(
        [
            old_versions(&relay, 1).await,
            old_versions(&relay, STRANGER).await
        ],
        [5, 0]
    );
    assert_eq!(
        relay.connect().await.req("all", r#"{"kinds":[3]}"#).await.len(),
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_241_a_former_member_can_still_delete_an_old_version() {
    let relay = TestRelay::with_rules(|rules| rules.lists.only_allowed = true);
    call_as(OWNER, &relay, "allowpubkey", serde_json::json!([key(1)])).await;
    let lists = [2, 1, 0].map(|ago| tagging(1, 3, NOW - ago, &[]));
    relay.store(&lists).await;
    call_as(OWNER, &relay, "unallowpubkey", serde_json::json!([key(1)])).await;

    assert!(!accepts(&relay, &note(1, 0, "")).await);
    assert!(accepts(&relay, &sign(1, 5, &[vec!["e", &lists[0].id().to_string()]], "")).await);
    assert_eq!(old_versions(&relay, 1).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_242_only_the_author_and_admins_see_old_versions() {
    let relay = with_members().await;
    let profile = |at, content| Keys::from_seed(1).sign(0, at, &[] as &[Vec<&str>], content);
    let old = tagging(1, 3, NOW - 1, &[4, 5, 6]);
    relay
        .store(&[
            old.clone(),
            tagging(1, 3, NOW, &[]),
            profile(NOW - 1, r#"{"<img src=x>":"a"}"#),
            profile(NOW, "{}"),
        ])
        .await;

    let url = format!("http://{}/versions", relay.address);
    let request = |signer| {
        format!(
            "POST /versions HTTP/1.1\r\n{}",
            authorization(signer, &url, "POST", "")
        )
    };
    let own = request(1);
    let page = send(&relay, &own, "").await.1;
    assert!(
        page.contains("3 → 0 follows") && page.contains("&lt;img") && !page.contains("<img"),
        "{page}"
    );
    for other in [
        own,
        request(2),
        request(STRANGER),
        "POST /versions HTTP/1.1".to_owned(),
    ] {
        assert!(!send(&relay, &other, "").await.1.contains("0 follows"), "{other}");
    }

    call_as(
        OWNER,
        &relay,
        "assignrole",
        serde_json::json!([key(2), "moderator"]),
    )
    .await;
    for (operator, is_shown) in [(OWNER, true), (2, false)] {
        let cookie = sign_in(&relay, operator).await;
        let get = async |path: String| {
            send(&relay, &format!("GET {path} HTTP/1.1\r\n{cookie}"), "")
                .await
                .1
        };
        assert_eq!(
            get(format!("/admin/versions/{}", key(1)))
                .await
                .contains("3 → 0 follows"),
            is_shown
        );
        assert_eq!(
            get(format!("/admin/author/{}", key(1)))
                .await
                .contains("/admin/versions/"),
            is_shown
        );
        assert!(
            !get(format!("/admin/event/{}", old.id()))
                .await
                .contains(&*old.content())
        );
    }
}
