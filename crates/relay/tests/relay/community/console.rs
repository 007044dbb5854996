//! The console's pages, on two nodes (RELAY-62 to 68).

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use esker_nostr::Event;
use esker_relay::{Configured, Direction, Mirror, Service};
use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{OPERATOR, ask, send},
    support::{TestRelay, id, key, note, sign},
};

on_every_engine! {
    relay_61_an_authors_page_says_why_it_lists_fewer_events_than_it_counts,
    relay_62_a_backdated_wave_shows_on_every_node_and_after_a_restart,
    relay_62_a_starting_node_counts_neither_its_own_key_nor_private_rooms,
    relay_62_private_events_are_not_counted,
    relay_63_reports_are_grouped_by_target_until_they_are_dismissed,
    relay_64_the_settings_show_each_value_with_its_origin,
    relay_65_an_invite_is_a_link_and_a_member_leaves_with_their_roles,
    relay_65_a_moderator_sees_rooms_as_a_client_would,
    relay_66_every_node_shows_the_state_of_the_leaders_services,
    relay_67_many_bans_are_one_action_with_one_undo,
    relay_67_a_selection_is_changed_as_a_whole_or_not_at_all,
    relay_68_a_banned_word_is_refused_on_every_node,
}

const YEAR: i64 = 365 * 86_400;

fn profile(seed: u64, name: &str) -> Event {
    sign(seed, 0, &[], &json!({ "name": name }).to_string())
}

fn wave(bots: std::ops::Range<u64>) -> Vec<Event> {
    bots.map(|bot| note(bot, YEAR, &format!("Win free coins at coins.example/r{bot}")))
        .collect()
}

async fn relay_61_an_authors_page_says_why_it_lists_fewer_events_than_it_counts(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, MODERATOR).await;
    let path = format!("/author/{}", key(1));
    relay.store(&[note(1, 0, "hello")]).await;
    assert!(!browser.read(relay, &path).await.contains("leaves out"));
    relay.store(&[sign(1, 4, &[vec!["p", &key(2)]], "psst")]).await;
    has(
        &browser.read(relay, &path).await,
        &["2 events stored", "This list leaves out 1 event. Private events"],
    );
}

async fn relay_62_a_backdated_wave_shows_on_every_node_and_after_a_restart(engine: Engine) {
    let mut nodes = Nodes::start(engine, |builder| builder).await;
    let browser = Browser::of(&nodes, OPERATOR).await;

    // A key that has been here for two days.
    nodes.clock.advance(-2 * 86_400);
    nodes.person(0, 1).await.does(1, &[]).await;
    for node in [0, 1] {
        browser.sees(nodes.relay(node), "", "1 event arrived").await;
    }
    nodes.clock.advance(2 * 86_400);

    let mut client = nodes.anonymous(0).await;
    for answer in client
        .send_all(&[vec![note(1, 0, "hello")], wave(1000..1020)].concat())
        .await
    {
        answer.unwrap();
    }

    let page = browser.sees(nodes.relay(0), "", "Review 20 new keys").await;
    has(
        &page,
        &[
            "21 events in 24 hours",
            "21 events arrived",
            "Repeated content 20 events by 20 keys Win free coins",
            "127.0.0.1 21 events by 21 keys",
        ],
    );
    has(
        &browser
            .sees(nodes.relay(0), "?period=Week", "Review 21 new keys")
            .await,
        &["22 events arrived"],
    );

    for path in ["keys=new", "word=COINS"] {
        let page = browser.html(nodes.relay(0), &format!("/arrivals?{path}")).await;
        assert!(
            page.contains("Select all 20") && !page.contains(&key(1)),
            "{page}"
        );
    }
    has(
        &browser
            .read(nodes.relay(0), "/arrivals?address=127.0.0.1/32")
            .await,
        &["Select all 21"],
    );
    has(
        &browser
            .read(nodes.relay(0), "/arrivals?address=192.0.2.0/24")
            .await,
        &["None in this period"],
    );

    for _ in 0..2 {
        let page = browser.sees(nodes.relay(1), "", "Review 20 new keys").await;
        has(
            &page,
            &[
                "21 events arrived",
                "20 events by 20 keys",
                "No client has sent an event",
            ],
        );
        nodes.restart(1).await;
    }
}

async fn relay_62_a_starting_node_counts_neither_its_own_key_nor_private_rooms(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let browser = Browser::of(&nodes, OPERATOR).await;
    let mut owner = nodes.person(0, 1).await;
    owner.does(9007, &["h square"]).await;
    owner.does(9007, &["h club", "private"]).await;
    let signer = nodes.node(0).signer().await.unwrap();
    let events = [
        Arc::new(signer.sign::<&str>(1, &[], "by the relay")),
        Arc::new(sign(2, 9, &[vec!["h", "club"]], "in the club")),
        Arc::new(sign(3, 9, &[vec!["h", "square"]], "on the square")),
        Arc::new(note(4, 0, "the last note")),
    ];
    nodes.restart_during(1, &events).await;
    for node in [0, 1] {
        let page = browser.sees(nodes.relay(node), "", "the last note").await;
        let shown = ["by the relay", "in the club", "on the square"].map(|text| page.contains(text));
        assert_eq!(shown, [false, false, true], "{page}");
    }
}

async fn relay_62_private_events_are_not_counted(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut owner = nodes.person(0, 1).await;
    owner.does(9007, &["h club"]).await;
    owner.does(9002, &["h club", "private"]).await;
    let browser = Browser::of(&nodes, MODERATOR).await;

    nodes.relay(0).store(&[note(2, 0, "first")]).await;
    let before = browser.sees(nodes.relay(0), "", "first").await;
    let count = |page: &str| {
        page.split(" arrived, whatever")
            .next()
            .unwrap()
            .rsplit(' ')
            .nth(1)
            .unwrap()
            .parse::<u32>()
            .unwrap()
    };

    for kind in [4, 1059] {
        owner.does(kind, &[&format!("p {}", key(2))]).await;
    }
    owner.does(9, &["h club"]).await;
    nodes.relay(0).store(&[note(3, 0, "second")]).await;
    assert_eq!(
        count(&browser.sees(nodes.relay(0), "", "second").await),
        count(&before) + 1
    );
}

async fn relay_63_reports_are_grouped_by_target_until_they_are_dismissed(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let rude = note(1, 0, "barnacles");
    let troll = key(1);

    let of_event = |by, comment| {
        sign(
            by,
            1984,
            &[vec!["e", &id(&rude), "spam"], vec!["p", &troll]],
            comment,
        )
    };
    let of_person = |by, comment| sign(by, 1984, &[vec!["p", &troll, "impersonation"]], comment);
    let absent = sign(2, 1984, &[vec!["e", &"ab".repeat(32), "spam"]], "elsewhere");
    let reports = [
        of_event(2, "once"),
        of_event(2, "twice"),
        of_event(3, ""),
        of_person(3, "not him"),
        absent,
    ];

    relay
        .store(
            &[
                &[rude.clone(), profile(1, "Larry"), profile(3, "Ben")],
                &reports[..],
            ]
            .concat(),
        )
        .await;

    let browser = Browser::of(&nodes, MODERATOR).await;
    let page = browser.read(relay, "/reports").await;
    let (event, person) = page.split_once("A person, reported by 1 key").unwrap();
    has(
        event,
        &[
            "An event, reported by 2 keys spam × 2 Larry",
            "barnacles",
            "once",
            "twice",
            "Ben",
        ],
    );
    has(person, &["impersonation × 1 Larry", "Ben", "not him"]);
    assert!(!page.contains("elsewhere"), "{page}");
    assert_eq!(
        ask(relay, "listeventsneedingmoderation", json!([])).await,
        json!([{ "id": id(&rude), "reason": "spam" }])
    );

    for _ in 0..2 {
        let dismissal = form_of(&browser.html(relay, "/reports").await, "Dismiss");
        assert_eq!(browser.post(relay, "/change", &dismissal).await.0, 303);
    }
    has(
        &browser.read(nodes.relay(1), "/reports").await,
        &["No reports are open"],
    );

    // Nothing is removed, nobody has become a member, and a new report counts.
    assert_eq!(relay.store.stats().await.unwrap().events, 8);
    assert_eq!(ask(relay, "listallowedpubkeys", json!([])).await, json!([]));
    relay.store(&[of_person(4, "again")]).await;
    has(
        &browser.read(relay, "/reports").await,
        &["A person, reported by 1 key", "again"],
    );

    ask(relay, "banpubkey", json!([troll])).await;
    has(&browser.read(relay, "/reports").await, &["No reports are open"]);
}

async fn relay_64_the_settings_show_each_value_with_its_origin(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        builder.rules(|rules| {
            rules.lists.authors.denied = [1, 2]
                .map(|seed| esker_nostr::Keys::from_seed(seed).public())
                .into_iter()
                .collect();
            rules.lists.kinds.denied = (20_000..30_000).collect();
            rules.configured = vec![
                Configured::new("policy.denied_authors", "…", Some("/etc/esker.toml:7".into())),
                Configured::new("policy.writers", "\"all\"", None),
            ];
        })
    })
    .await;
    let relay = nodes.relay(0);
    relay
        .store(&[profile(1, "Ada"), profile(2, "Ben"), profile(OPERATOR, "Olga")])
        .await;

    ask(relay, "allowpubkey", json!([key(1), "forgiven"])).await;
    ask(relay, "changerelayname", json!(["Harbour"])).await;

    let page = Browser::of(&nodes, OPERATOR)
        .await
        .read(nodes.relay(1), "/settings")
        .await;
    let page: Vec<_> = page
        .split(' ')
        .filter(|word| !word.starts_with("npub1"))
        .collect();
    has(
        &page.join(" "),
        &[
            "By Olga , just now. The configuration says “ Test relay ”",
            "The default of policy.writers",
            "Ada allowed By Olga , just now: forgiven",
            "Ada overridden From policy.denied_authors ( /etc/esker.toml:7 )",
            "Ben banned From policy.denied_authors ( /etc/esker.toml:7 )",
            "20000-29999 banned From policy.denied_kinds in the configuration",
            "Keys with their defaults policy.writers",
        ],
    );

    let page = Browser::of(&nodes, MODERATOR)
        .await
        .read(relay, "/settings")
        .await;
    assert!(page.contains("Ben") && !page.contains("/etc/"), "{page}");
}

async fn relay_65_an_invite_is_a_link_and_a_member_leaves_with_their_roles(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    assert_eq!(browser.post(relay, "/invites", "uses=many").await.0, 400);
    assert_eq!(
        browser
            .post(relay, "/invites", "uses=2&expires=7&membership=30&role=moderator")
            .await
            .0,
        303
    );
    let code = ask(relay, "listclaims", json!([])).await[0]
        .as_str()
        .unwrap()
        .to_owned();
    let query = format!(
        "/join?r=ws%3A%2F%2F{}&amp;c={code}",
        relay.address.to_string().replace(':', "%3A")
    );
    has(
        &browser.read(relay, "/invites").await,
        &[
            "0 of 2 used, expires in 7 d",
            &format!("http://{}{query}", relay.address),
        ],
    );
    // The page tells nobody whether a code is right.
    let join = async |code: &str| {
        send(relay, &format!("GET /join?c={code} HTTP/1.1"), "")
            .await
            .1
            .replace(code, "")
    };
    assert_eq!(join(&code).await, join("a1b2c3").await);
    has(&join(&code).await, &["You are invited"]);

    let mut friend = nodes.person(0, 1).await;
    friend.does(28934, &[&format!("claim {code}")]).await;
    let member = [
        "2 members. Only members may write",
        "member moderator",
        "joined with an invite . Ends in 30 d",
    ];
    has(&browser.read(nodes.relay(1), "/members").await, &member);
    let selection = format!(
        "ask=yes&choice=author+dismiss&entry={}&entry={}",
        key(1),
        key(OPERATOR)
    );
    let question = browser.post(relay, "/change", &selection).await.1;
    has(
        &text(&question),
        &["Remove 1 member?", "the configuration makes this key a member"],
    );
    browser
        .post(relay, "/change", &form_of(&question, "Remove 1 member"))
        .await;
    friend.cannot(1, &[], "blocked").await;
    browser.undo(relay, "Undo").await;
    has(&browser.read(relay, "/members").await, &member);

    let question = browser.html(relay, &format!("/invites?delete={code}")).await;
    assert_eq!(ask(relay, "listclaims", json!([])).await, json!([code]));
    browser
        .post(relay, "/invites", &form_of(&question, "Delete the invite"))
        .await;
    assert_eq!(ask(relay, "listclaims", json!([])).await, json!([]));
    nodes.check().await;
}

async fn relay_65_a_moderator_sees_rooms_as_a_client_would(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut owner = nodes.person(0, 1).await;
    for (room, flag) in [
        ("h open", "closed"),
        ("h quiet", "private"),
        ("h secret", "hidden"),
    ] {
        owner.does(9007, &[room]).await;
        owner.does(9002, &[room, flag]).await;
        owner.does(9, &[room]).await;
    }

    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    let relay = nodes.relay(1);
    has(
        &admin.read(relay, "/rooms").await,
        &["open closed 1 member quiet private 1 member secret hidden 1 member"],
    );
    assert!(
        moderator
            .read(relay, "/rooms")
            .await
            .ends_with("open closed 1 member quiet private")
    );

    for (browser, room, sees) in [
        (&admin, "quiet", true),
        (&moderator, "open", true),
        (&moderator, "quiet", false),
        (&moderator, "secret", false),
    ] {
        let page = browser.html(relay, &format!("/rooms?id={room}")).await;
        assert_eq!(
            [page.contains(&key(1)), page.contains("Chat message")],
            [sees; 2],
            "{room}"
        );
    }
}

async fn relay_66_every_node_shows_the_state_of_the_leaders_services(engine: Engine) {
    let mut other = TestRelay::start();
    let url = format!("ws://{}", other.address);
    let nodes = Nodes::start(engine, move |builder| {
        let has_failed = AtomicBool::new(false);
        let shaky = Service::on_leader("shaky", move |_| {
            let fails = !has_failed.swap(true, SeqCst);
            async move {
                if fails {
                    Err("no paper".into())
                } else {
                    std::future::pending().await
                }
            }
        });
        builder.service(shaky).mirror(Mirror::new(
            url.clone(),
            Direction::Down,
            esker_nostr::Filter::default(),
        ))
    })
    .await;

    let browser = Browser::of(&nodes, OPERATOR).await;
    for node in [0, 1] {
        browser
            .sees(nodes.relay(node), "/work", "working downloads events; up to date")
            .await;
        browser
            .sees(
                nodes.relay(node),
                "/work",
                "shaky unsteady restarted after a failure: no paper",
            )
            .await;
    }

    other.stop();
    for node in [0, 1] {
        browser
            .sees(
                nodes.relay(node),
                "/work",
                "failing downloads events; interrupted",
            )
            .await;
    }
}

async fn relay_67_many_bans_are_one_action_with_one_undo(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(1);
    let browser = Browser::of(&nodes, MODERATOR).await;
    relay
        .store(
            &[
                wave(1000..1010),
                vec![
                    note(1000, 0, "more"),
                    note(OPERATOR, 0, "free coins? No."),
                    note(1, 0, "hello"),
                ],
            ]
            .concat(),
        )
        .await;
    browser.sees(relay, "/arrivals?word=coins", "Select all 11").await;
    let selection = form_of(&browser.html(relay, "/arrivals?word=coins").await, "Ban authors…");
    let ask_for = async |choice: &str| {
        browser
            .post(
                relay,
                "/change",
                &format!("{selection}&all=yes&choice={choice}+deny"),
            )
            .await
            .1
    };
    has(
        &text(&ask_for("event").await),
        &["Remove 10 events?", "Left out", "only an admin may remove it"],
    );
    let question = ask_for("author").await;
    has(
        &text(&question),
        &["Ban 10 authors?", "Left out", "this author is an operator"],
    );
    let stored = async || relay.store.stats().await.unwrap().events;
    assert_eq!(stored().await, 13);
    browser
        .post(relay, "/change", &form_of(&question, "Ban and hide 11 events"))
        .await;
    has(
        &browser.sees(nodes.relay(0), "/changes", "11 events hidden").await,
        &["banned 10 authors"],
    );
    assert_eq!(stored().await, 2);
    has(
        &browser.sees(relay, "", "2 events arrived").await,
        &["No text has arrived three times"],
    );

    // A later decision about one of them stays.
    ask(relay, "banpubkey", json!([key(1009), "the leader"])).await;
    browser.undo(relay, "Undo 9 of 10").await;
    has(
        &browser.sees(relay, "/changes", "10 events restored").await,
        &["lifted the ban on 9 authors"],
    );
    assert_eq!(stored().await, 12);
}

async fn relay_67_a_selection_is_changed_as_a_whole_or_not_at_all(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    let entries = |keys: Vec<String>| {
        keys.iter()
            .map(|key| ["&entry=", key].concat())
            .collect::<String>()
    };

    for (entries, reason) in [
        (entries(vec![key(1), key(OPERATOR)]), "is an operator"),
        (
            entries(vec![key(1), "npub1wrong".into()]),
            "not a valid public key",
        ),
        (
            entries((0..501).map(|number| format!("{number:064x}")).collect()),
            "at most 500",
        ),
        (String::new(), "nothing is selected"),
    ] {
        let (status, page) = browser
            .post(
                relay,
                "/change",
                &format!("choice=author+deny&confirmed=yes{entries}"),
            )
            .await;
        assert_eq!(status, 400);
        has(&page, &["Nothing was changed", reason]);
    }

    assert_eq!(ask(relay, "listbannedpubkeys", json!([])).await, json!([]));
}

async fn relay_68_a_banned_word_is_refused_on_every_node(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        builder.rules(|rules| rules.denied_words = vec!["casino".into()])
    })
    .await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, MODERATOR).await;
    let earlier = wave(1000..1003);
    relay.store(&earlier).await;
    browser.sees(relay, "", "3 events arrived").await;
    let question = browser
        .post(relay, "/change", "subject=word&entry=Coins&decision=deny&ask=yes")
        .await
        .1;
    has(&text(&question), &["occurs in 3 of the latest 3 arrivals"]);
    browser
        .post(relay, "/change", &form_of(&question, "Ban this word"))
        .await;
    assert_eq!(
        ask(nodes.relay(1), "listbannedwords", json!([])).await,
        json!([{ "word": "coins", "reason": "" }])
    );
    let mut client = nodes.relay(1).connect().await;
    let withdrawal = sign(1000, 5, &[vec!["e", &id(&earlier[0])]], "no coins");
    assert!(client.publish(&withdrawal).await.0);
    let mut takes = async |content| client.publish(&note(1, 0, content)).await.0;
    assert_eq!(
        [
            takes("COINS!").await,
            takes("bitcoins").await,
            takes("a casino").await
        ],
        [false, true, false]
    );
    assert_eq!(relay.store.stats().await.unwrap().events, 4);

    ask(nodes.relay(1), "unbanword", json!(["Coins"])).await;
    let admin = Browser::of(&nodes, OPERATOR).await;
    admin
        .post(
            nodes.relay(1),
            "/change",
            "subject=word&entry=casino&decision=allow",
        )
        .await;
    assert_eq!([takes("COINS!").await, takes("a casino").await], [true; 2]);
    assert_eq!(
        admin
            .post(relay, "/change", "subject=word&entry=+&decision=deny")
            .await
            .0,
        400
    );
}
