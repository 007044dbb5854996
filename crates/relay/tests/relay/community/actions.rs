//! What the console asks before an action, says about it, and undoes of it (RELAY-65, 67).

use std::ops::Range;

use esker_relay::internal::{Invite, Operator};
use serde_json::json;

use super::{
    browser::{Browser, form_of, has, text},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{OPERATOR, ask},
    support::{TestRelay, key, sign, until},
};

on_every_engine! {
    relay_54_the_undo_of_a_lapse_is_refused,
    relay_67_pages_stop_counting_the_events_of_a_busy_author,
    relay_65_adding_a_member_asks_before_it_lifts_a_ban_or_drops_an_end,
    relay_67_an_action_is_listed_and_undone_whole_or_not_at_all,
    relay_67_an_undo_says_what_it_has_left,
    relay_67_joining_and_leaving_are_each_one_action,
    relay_67_the_history_names_each_part_of_an_action,
    relay_67_the_question_before_a_purge_names_the_banned,
}

/// Two nodes on which Ada (1) and Ben (2) have profiles, and their operator.
async fn start(engine: Engine) -> (Nodes, Browser) {
    let nodes = Nodes::start(engine, community).await;
    let profiles =
        [(1, "Ada"), (2, "Ben")].map(|(seed, name)| sign(seed, 0, &[], &json!({ "name": name }).to_string()));
    nodes.relay(0).store(&profiles).await;
    let browser = Browser::of(&nodes, OPERATOR).await;
    (nodes, browser)
}

async fn ban(browser: &Browser, relay: &TestRelay, people: Range<u64>) {
    let entries = people.map(key).collect::<Vec<_>>().join("&entry=");
    browser
        .submit(
            relay,
            "/change",
            &format!("choice=author+deny&confirmed=yes&entry={entries}"),
        )
        .await;
}

/// Makes Ada a moderator for 30 days.
async fn invite_ada(nodes: &Nodes, browser: &Browser) {
    browser
        .submit(nodes.relay(0), "/invites", "membership=30&role=moderator")
        .await;
    let codes = ask(nodes.relay(0), "listclaims", json!([])).await;
    nodes
        .person(0, 1)
        .await
        .does(28934, &[&format!("claim {}", codes[0].as_str().unwrap())])
        .await;
}

/// A page's text without keys.
fn by_name(page: &str) -> String {
    let words = page.split(' ').filter(|word| !word.starts_with("npub1"));
    words.collect::<Vec<_>>().join(" ")
}

async fn relay_54_the_undo_of_a_lapse_is_refused(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    let mut invite = Invite::new(Some("hour".into()), Operator::Local);
    (invite.member_secs, invite.role) = (Some(3600), Some("moderator".into()));
    nodes.commands().await.invite(invite).await.unwrap();
    nodes.person(0, 1).await.does(28934, &["claim hour"]).await;
    let newest = async || form_of(&browser.html(relay, "/changes").await, "Undo");
    let joining = newest().await;
    nodes.clock.advance(3600);
    until(async || newest().await != joining).await;
    let undo = newest().await;
    assert_eq!(undo.matches("change=").count(), 2);
    has(
        &browser.post(relay, "/undo", &undo).await.1,
        &["Nothing was changed", "whose time is over"],
    );
}

async fn relay_65_adding_a_member_asks_before_it_lifts_a_ban_or_drops_an_end(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    invite_ada(&nodes, &browser).await;
    ban(&browser, relay, 2..3).await;

    let form = form_of(&browser.html(relay, "/members").await, "Add the member");
    let add = async |person| {
        browser
            .post(relay, "/change", &format!("{form}&entry=+{}", key(person)))
            .await
    };
    for (person, button, before) in [
        (1, "Make the membership permanent", "Ends in 30 d"),
        (2, "Lift the ban", "2 members"),
    ] {
        let (status, question) = add(person).await;
        assert_eq!(status, 200);
        has(&browser.read(relay, "/members").await, &[before]);
        browser
            .submit(relay, "/change", &form_of(&question, button))
            .await;
        assert!(!browser.read(relay, "/members").await.contains(before));
    }

    assert_eq!(add(3).await.0, 303);
}

async fn relay_67_an_action_is_listed_and_undone_whole_or_not_at_all(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    ban(&browser, relay, 1000..1500).await;
    ban(&browser, relay, 2000..2300).await;
    browser.undo(relay, "Undo").await;
    let page = browser.html(nodes.relay(1), "/changes").await;
    let oldest = page.split_once("500 authors").expect("the whole action").1;
    browser.submit(relay, "/undo", &form_of(oldest, "Undo")).await;
    assert_eq!(ask(relay, "listbannedpubkeys", json!([])).await, json!([]));
    let page = browser.read(relay, "/changes").await;
    assert!(
        page.contains("banned 300 authors") && page.contains("banned 500 authors"),
        "{page}"
    );
}

async fn relay_67_an_undo_says_what_it_has_left(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    ban(&browser, relay, 1..5).await;
    let stale = form_of(&browser.html(relay, "/changes").await, "Undo");
    ask(relay, "banpubkey", json!([key(1), "the leader"])).await;
    ask(relay, "unbanpubkey", json!([key(2)])).await;
    has(
        &browser.post(relay, "/undo", &stale).await.1,
        &["Nothing was changed"],
    );
    let undo = form_of(&browser.html(relay, "/changes").await, "Undo 2 of 4");
    has(
        &browser.submit(relay, "/undo", &undo).await,
        &["lifted the ban on 2 authors", "This undo left 1 change in place"],
    );
}

async fn relay_67_joining_and_leaving_are_each_one_action(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    let undo = async || browser.undo(relay, "Undo").await;
    invite_ada(&nodes, &browser).await;
    undo().await;
    has(&browser.read(relay, "/members").await, &["1 member."]);
    undo().await;
    nodes.person(0, 1).await.does(28936, &[]).await;
    undo().await;
    has(
        &browser.read(relay, "/members").await,
        &["member moderator", "Ends in 30 d"],
    );
}

async fn relay_67_the_history_names_each_part_of_an_action(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    ask(relay, "allowpubkey", json!([key(2), "a friend"])).await;
    ban(&browser, relay, 1..4).await;
    browser.undo(relay, "Undo").await;
    for form in [
        "subject=role&entry=scribe&decision=text",
        "subject=right&entry=scribe&right=banevent&decision=allow",
    ] {
        browser.submit(relay, "/change", form).await;
    }
    invite_ada(&nodes, &browser).await;
    has(
        &by_name(&browser.read(relay, "/changes").await),
        &[
            "lifted the ban on 2 authors , and allowed Ben ( a friend )",
            "granted the method banevent to the role scribe",
            "allowed Ada for 30 d ( joined with an invite ), and granted the role moderator to Ada",
        ],
    );
}

async fn relay_67_the_question_before_a_purge_names_the_banned(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);
    ban(&browser, relay, 1..3).await;
    browser.sees(relay, "/changes", "2 events hidden").await;
    let purge = form_of(&browser.html(relay, "/changes").await, "Delete forever…");
    let question = text(&browser.post(relay, "/change", &purge).await.1);
    has(
        &by_name(&question),
        &[
            "2 events that the bans have hidden",
            "Affected Ada banned Ben banned",
        ],
    );
}

async fn relay_67_pages_stop_counting_the_events_of_a_busy_author(engine: Engine) {
    let (nodes, browser) = start(engine).await;
    let relay = nodes.relay(0);

    // Ada has a profile already.
    for (numbers, button) in [
        (1..2000, "Ban and hide 2,000 events"),
        (2000..2001, "Ban and hide over 2,000 events"),
    ] {
        let events: Vec<_> = numbers
            .map(|number| sign(1, 1, &[], &number.to_string()))
            .collect();
        relay.store(&events).await;

        has(
            &browser.read(relay, &format!("/author/{}", key(1))).await,
            &[button],
        );
        let (_, question) = browser
            .post(
                relay,
                "/change",
                &format!("ask=yes&choice=author+deny&entry={}", key(1)),
            )
            .await;
        has(&text(&question), &[button]);
    }
}
