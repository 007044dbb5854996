//! A report stays open until each thing that it names is judged, and may quote a banned word (RELAY-63, 265, 266).

use esker_nostr::Keys;
use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes},
};
use crate::{
    administration::ask,
    support::{NOW, id, key, note, sign},
};

on_every_engine! {
    relay_63_a_reporter_counts_once_and_the_most_reporters_come_first,
    relay_265_each_event_of_a_report_is_judged_alone_and_has_the_reason_of_its_author,
    relay_265_each_person_of_a_report_is_judged_alone,
    relay_265_a_report_is_dismissed_for_one_thing_at_a_time,
    relay_265_reports_outlive_a_deletion_and_keeping_an_event_asks_first,
    relay_266_a_banned_word_is_refused_in_profiles_and_titles_but_not_in_reports,
}

async fn relay_265_a_report_is_dismissed_for_one_thing_at_a_time(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let events = ["one", "two", "three"].map(|text| note(1, 0, text));
    let ids = events.each_ref().map(id);
    let report = sign(2, 1984, &ids.each_ref().map(|id| vec!["e", id, "spam"]), "");
    relay
        .store(&[&events[..], std::slice::from_ref(&report)].concat())
        .await;
    let browser = Browser::of(&nodes, MODERATOR).await;
    let open = async || {
        browser
            .read(relay, "/reports")
            .await
            .matches("An event, reported")
            .count()
    };

    // All forms come from one page, as if from several tabs.
    let page = browser.html(relay, "/reports").await;
    let forms: Vec<_> = page
        .split("<section")
        .skip(1)
        .map(|card| form_of(card, "Dismiss"))
        .collect();
    for (form, left) in forms.iter().zip([2, 1, 0]) {
        has(
            &browser.submit(relay, "/change", form).await,
            &["dismissed 1 report"],
        );
        has(
            &browser.submit(nodes.relay(1), "/change", form).await,
            &["done already"],
        );
        assert_eq!(open().await, left);
    }
    browser.undo(relay, "Undo").await;
    assert_eq!(open().await, 1);

    // Earlier releases stored a dismissal without its thing.
    ask(relay, "allowevent", json!([id(&report), "dismissed report"])).await;
    assert_eq!(open().await, 0);
}

async fn relay_265_reports_outlive_a_deletion_and_keeping_an_event_asks_first(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let [deleted, kept] = ["rude", "fine"].map(|text| note(1, 0, text));
    let reports = [&deleted, &kept].map(|note| {
        sign(
            2,
            1984,
            &[vec!["e", &id(note), "spam"], vec!["p", &key(1)]],
            "look",
        )
    });
    relay
        .store(&[&[deleted.clone(), kept.clone()], &reports[..]].concat())
        .await;
    relay.store(&[sign(1, 5, &[vec!["e", &id(&deleted)]], "")]).await;
    let browser = Browser::of(&nodes, MODERATOR).await;
    has(
        &browser.read(relay, "").await,
        &["Open reports : 1 event, 1 author"],
    );

    let keep = form_of(
        &browser.html(relay, &format!("/event/{}", id(&kept))).await,
        "Keep despite reports…",
    );
    let question = browser.post(relay, "/change", &keep).await.1;
    has(&text(&question), &["hides all later ones"]);
    browser
        .submit(relay, "/change", &form_of(&question, "Keep despite reports"))
        .await;

    let page = browser.html(relay, "/reports").await;
    has(
        &text(&page),
        &["A person, reported by 1 key", "About an event that is deleted"],
    );
    browser.submit(relay, "/change", &form_of(&page, "Dismiss")).await;
    has(&browser.read(relay, "/reports").await, &["No reports are open"]);
}

async fn relay_266_a_banned_word_is_refused_in_profiles_and_titles_but_not_in_reports(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        builder.rules(|rules| rules.denied_words = vec!["name".into()])
    })
    .await;
    ask(nodes.relay(0), "banword", json!(["casino"])).await;
    let mut client = nodes.relay(0).connect().await;

    for (event, is_taken) in [
        (sign(1, 0, &[], r#"{"about":"Welcome\ncasino"}"#), false),
        (sign(1, 0, &[], r#"{"about":"\u0063asino"}"#), false),
        (sign(1, 0, &[], "casino, and no JSON"), false),
        (
            sign(1, 30_023, &[vec!["d", "a"], vec!["title", "Casino"]], "text"),
            false,
        ),
        (sign(1, 0, &[], r#"{"links":[{"text":"Casino"}]}"#), false),
        (sign(1, 0, &[], r#"{"about":"big","website":"casino"}"#), false),
        (sign(1, 0, &[vec!["alt", "casino"]], "{}"), false),
        (sign(1, 1, &[], r#"{"name":"Ada"}"#), false),
        (sign(1, 1, &[vec!["t", "casino"]], "text"), true),
        (sign(1, 1984, &[vec!["alt", "casino"]], ""), true),
        (sign(1, 0, &[], r#"{"name":"Ada"}"#), true),
        (
            sign(1, 1984, &[vec!["p", &key(2), "spam"]], "He advertises a casino."),
            true,
        ),
    ] {
        assert_eq!(client.publish(&event).await.0, is_taken, "{event:?}");
    }
    for tag in ["title", "summary", "subject", "name", "description", "alt"] {
        let event = sign(1, 1, &[vec!["alt", "fine"], vec![tag, "casino"]], "text");
        assert!(!client.publish(&event).await.0, "{tag}");
    }
}

async fn relay_63_a_reporter_counts_once_and_the_most_reporters_come_first(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let rude = note(1, 0, "barnacles");
    let report = |by: u64, ago: i64, tag: &str, target: &str| {
        Keys::from_seed(by).sign(1984, NOW - ago, &[vec![tag, target, "spam"]], "")
    };
    // Another key's report lies between the two of the key 2.
    let of_event = [(2, 3), (3, 2), (2, 1)].map(|(by, ago)| report(by, ago, "e", &id(&rude)));
    let of_person = [1, 2, 3, 4].map(|ago| report(4, ago, "p", &key(1)));
    relay.store(&[rude]).await;
    relay.store(&of_event).await;
    relay.store(&of_person).await;

    let browser = Browser::of(&nodes, MODERATOR).await;
    let page = browser.read(relay, "/reports").await;
    let (event, person) = page.split_once("A person, reported by 1 key spam × 1").unwrap();
    has(event, &["An event, reported by 2 keys spam × 2"]);
    assert!(!event.contains("more report"), "{page}");
    has(person, &["1 more report"]);
}

/// The numbers of events, people and files that have open reports.
async fn reported(browser: &Browser, nodes: &Nodes) -> [usize; 3] {
    let page = browser.read(nodes.relay(0), "/reports").await;
    ["An event, reported", "A person, reported", "A file, reported"].map(|title| page.matches(title).count())
}

async fn relay_265_each_event_of_a_report_is_judged_alone_and_has_the_reason_of_its_author(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let events = ["removed", "deleted"].map(|text| note(1, 0, text));
    let [removed, deleted] = events.each_ref().map(id);
    let author = key(1);
    let tags = [
        vec!["e", &removed],
        vec!["e", &removed],
        vec!["e", &deleted],
        vec!["p", &author, "nudity"],
    ];
    relay.store(&events).await;
    relay.store(&[sign(2, 1984, &tags, "echo")]).await;

    let browser = Browser::of(&nodes, MODERATOR).await;
    let page = browser.read(relay, "/reports").await;
    for words in ["reported by 1 key nudity × 1", "echo", "Also about"] {
        assert_eq!(page.matches(words).count(), 2, "{words}: {page}");
    }
    assert_eq!(reported(&browser, &nodes).await, [2, 0, 0]);

    ask(relay, "banevent", json!([removed])).await;
    assert_eq!(reported(&browser, &nodes).await, [1, 0, 0]);
    relay.store(&[sign(1, 5, &[vec!["e", &deleted]], "")]).await;
    assert_eq!(reported(&browser, &nodes).await, [0, 1, 0]);
    ask(relay, "banpubkey", json!([author])).await;
    assert_eq!(reported(&browser, &nodes).await, [0, 0, 0]);
}

async fn relay_265_each_person_of_a_report_is_judged_alone(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let people = [1, 2, 3, 4, 5].map(key);
    let tags = people.each_ref().map(|person| vec!["p", person, "spam"]);
    relay.store(&[sign(9, 1984, &tags, "")]).await;
    let browser = Browser::of(&nodes, MODERATOR).await;
    assert_eq!(reported(&browser, &nodes).await, [0, 5, 0]);

    // A membership is no judgement.
    ask(relay, "allowpubkey", json!([key(1)])).await;
    ask(relay, "banpubkey", json!([key(2)])).await;
    assert_eq!(reported(&browser, &nodes).await, [0, 4, 0]);

    let dismissal = form_of(&browser.html(relay, "/reports").await, "Dismiss");
    browser.submit(relay, "/change", &dismissal).await;
    assert_eq!(reported(&browser, &nodes).await, [0, 3, 0]);
}

#[cfg(feature = "media")]
mod files {
    use esker_nostr::{Keys, hex};
    use esker_relay::internal::{ByLink, Folder, MediaOptions, Storage};
    use sha2::{Digest as _, Sha256};

    use super::{Browser, Engine, Nodes, form_of, has, reported};
    use crate::{
        administration::{OPERATOR, send, signed},
        support::{NOW, key, sign, until},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn relay_265_a_file_is_reported_beside_its_owner_except_while_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_owned();
        let nodes = Nodes::start(Engine::Memory, move |builder| {
            let options = MediaOptions {
                file_bytes: 100,
                author_bytes: None,
                total_bytes: None,
                by_link: ByLink::None,
            };
            let folder = Folder {
                path: path.clone(),
                free_space: |_| None,
            };
            builder.media(options, Storage::Folder(folder))
        })
        .await;
        let relay = nodes.relay(0);

        let hash = hex::encode(&Sha256::digest("rude"));
        let expiration = (NOW + 60).to_string();
        let tags = [
            vec!["t", "upload"],
            vec!["x", &hash],
            vec!["expiration", &expiration],
        ];
        let token = signed(&Keys::from_seed(OPERATOR).sign(24242, NOW, &tags, ""));
        let (head, _) = send(relay, &format!("PUT /upload HTTP/1.1\r\n{token}"), "rude").await;
        assert!(head.starts_with("HTTP/1.1 201"), "{head}");

        let report = sign(
            2,
            1984,
            &[
                vec!["x", &hash.to_uppercase(), "malware"],
                vec!["x", &"ab".repeat(32), "malware"],
                vec!["p", &key(OPERATOR)],
            ],
            "",
        );
        relay.store(&[report]).await;
        let browser = Browser::local(&nodes).await;
        assert_eq!(reported(&browser, &nodes).await, [0, 1, 1]);
        has(
            &browser.read(relay, "/reports").await,
            &["A file, reported by 1 key malware × 1"],
        );

        let removal = form_of(&browser.html(relay, "/reports").await, "Remove the file");
        browser.submit(relay, "/change", &removal).await;
        assert_eq!(reported(&browser, &nodes).await, [0, 1, 0]);

        // A restored file has no deadline, and its reports are open again (RELAY-264).
        let deadline = "1 file hidden by bans will be deleted in";
        browser.sees(relay, "", deadline).await;
        browser.undo(relay, "Undo").await;
        until(async || reported(&browser, &nodes).await == [0, 1, 1]).await;
        until(async || !browser.read(relay, "").await.contains(deadline)).await;
    }
}
