//! What the pages say depends on the relay and on their reader (RELAY-261, 267, 270).

use esker_relay::internal::{Change, Subject, Value};
use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{OPERATOR, ask, call_as, send},
    support::{id, key, sign},
};

on_every_engine! {
    relay_261_the_management_api_refuses_a_blank_name_and_an_icon_that_is_no_url,
    relay_267_only_an_admin_takes_away_each_role_and_an_open_relay_keeps_the_rooms,
    relay_270_a_closed_relay_asks_for_an_invite_and_says_who_sees_them,
    relay_270_each_kind_of_a_rooms_events_has_a_name,
}

#[test]
fn relay_261_only_the_name_must_not_be_blank_and_only_the_icon_must_be_a_url() {
    for (entry, typed, is_valid) in [
        ("name", "", false),
        ("name", "Harbour", true),
        ("description", "", true),
        ("description", "no URL", true),
        ("icon", "", true),
        ("icon", "https://example.com/a.png", true),
        ("icon", "http://example.com/a.png", true),
        ("icon", "data:image/png;base64,AAAA", true),
        ("icon", "data:text/plain,a", false),
        ("icon", "example.com/a.png", false),
        ("icon", "https://", false),
        ("icon", "https://example.com/a b.png", false),
    ] {
        let change = Change::new(Subject::Relay, entry, Some(Value::Text(typed.into())));
        assert_eq!(change.checked().is_ok(), is_valid, "{entry}: {typed}");
    }
}

async fn relay_261_the_management_api_refuses_a_blank_name_and_an_icon_that_is_no_url(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    for (method, typed, reason) in [
        ("changerelayname", " ", "must not be empty"),
        ("changerelayicon", "a.png", "must be a URL"),
    ] {
        let (_, answer) = call_as(OPERATOR, nodes.relay(0), method, json!([typed])).await;
        has(&answer["error"].to_string(), &[reason]);
    }
}

async fn relay_267_only_an_admin_takes_away_each_role_and_an_open_relay_keeps_the_rooms(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    ask(relay, "createrole", json!(["cook", "Cook", "Makes soup", 37, 2])).await;
    ask(relay, "allowpubkey", json!([key(1)])).await;
    for role in ["cook", "moderator"] {
        ask(relay, "assignrole", json!([key(1), role])).await;
    }

    let path = format!("/author/{}", key(1));
    let page = admin.html(relay, &path).await;
    has(&text(&page), &["Take away cook", "Take away moderator"]);
    assert!(!moderator.read(relay, &path).await.contains("Take away"));

    let removal = form_of(&page, "Remove the member…");
    let question = admin.post(relay, "/change", &removal).await.1;
    has(&text(&question), &["They stay in their rooms"]);

    // The configuration makes the operator a member.
    let own = admin.read(relay, &format!("/author/{}", key(OPERATOR))).await;
    assert!(!own.contains("Remove the member"), "{own}");
}

async fn relay_270_a_closed_relay_asks_for_an_invite_and_says_who_sees_them(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let relay = nodes.relay(0);
    let landing = send(relay, "GET / HTTP/1.1", "").await.1;
    has(&landing, &["Ask the operator for an invite"]);

    ask(relay, "assignmethod", json!([key(1), "banpubkey"])).await;
    for (person, expected) in [
        (OPERATOR, "No invites yet."),
        (1, "Your role cannot make or see invites."),
    ] {
        let browser = Browser::of(&nodes, person).await;
        has(&browser.read(relay, "/invites").await, &[expected]);
    }
}

async fn relay_270_each_kind_of_a_rooms_events_has_a_name(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    for (kind, name) in [
        (11, "Thread"),
        (9001, "Member removed from a room"),
        (9002, "Room edited"),
        (9003, "Change of a room"),
        (9005, "Event deleted from a room"),
        (9008, "Room deleted"),
        (9009, "Invite to a room"),
        (9010, "Pins of a room"),
        (9021, "Request to join a room"),
        (9022, "Request to leave a room"),
        (39_000, "Description of a room"),
    ] {
        let event = sign(1, kind, &[], "");
        let path = format!("/event/{}", id(&event));
        relay.store(&[event]).await;
        has(&browser.html(relay, &path).await, &[name]);
    }
}
