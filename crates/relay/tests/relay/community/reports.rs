//! A report stays open until each thing that it names is judged, and may quote a banned word (RELAY-265, 266).

use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes},
};
use crate::{
    administration::ask,
    support::{id, key, note, sign},
};

on_every_engine! {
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
        (sign(1, 0, &[], r#"{"name":"Ada"}"#), true),
        (
            sign(1, 1984, &[vec!["p", &key(2), "spam"]], "He advertises a casino."),
            true,
        ),
    ] {
        assert_eq!(client.publish(&event).await.0, is_taken, "{event:?}");
    }
}
