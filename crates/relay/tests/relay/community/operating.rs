//! Operators act in rooms (RELAY-114).

use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::OPERATOR,
    support::{key, sign, until},
};

on_every_engine! {
    relay_114_an_admin_revokes_a_code_and_deletes_a_room_in_the_console,
    relay_114_only_an_operators_deletion_frees_a_place,
    relay_114_an_adopted_history_is_private_to_its_admin,
}

async fn relay_114_an_admin_revokes_a_code_and_deletes_a_room_in_the_console(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(1);
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "closed"]).await;
    for _ in 0..2 {
        ada.does(9009, &["h a", "code <sesame>"]).await;
    }
    ada.does(9, &["h a"]).await;
    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    let page = admin.html(relay, "/rooms?id=a").await;
    assert!(page.contains("&lt;sesame&gt;") && !page.contains("<sesame>"));
    assert!(!moderator.html(relay, "/rooms?id=a").await.contains("sesame"));

    let revoke = "action=revoke&id=a&code=%3Csesame%3E";
    let delete = "action=delete&id=a";
    for form in [revoke, delete, "action=ask&id=a", "action=adopt&id=b"] {
        assert_eq!(moderator.post(relay, "/rooms", form).await.0, 403);
    }
    assert_eq!(admin.post(relay, "/rooms", revoke).await.0, 303);
    has(&admin.submit(relay, "/rooms", revoke).await, &["done already"]);
    has(
        &admin.read(relay, "/rooms?id=a").await,
        &["No code admits anybody."],
    );
    nodes
        .person(0, 2)
        .await
        .cannot(9021, &["h a", "code <sesame>"], "closed")
        .await;

    let (_, question) = admin
        .post(relay, "/rooms", &form_of(&page, "Delete the room…"))
        .await;
    assert_eq!(ada.count(json!({ "kinds": [9] })).await["count"], 1);
    assert_eq!(
        admin
            .post(relay, "/rooms", &form_of(&question, "Delete the room"))
            .await
            .0,
        303
    );
    ada.cannot(9, &["h a"], "no such group").await;
    assert_eq!(ada.count(json!({ "kinds": [9008] })).await["count"], 1);
    let commands = nodes.commands().await;
    until(async || commands.events_of_room("a").await.unwrap() == 1).await;
}

async fn relay_114_only_an_operators_deletion_frees_a_place(engine: Engine) {
    let mut nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.rooms_max = 1)
    })
    .await;
    let mut ada = nodes.person(0, 1).await;
    let commands = nodes.commands().await;

    ada.does(9007, &["h a"]).await;
    ada.does(9008, &["h a"]).await;
    ada.cannot(9007, &["h b"], "at most 1").await;
    assert_eq!(commands.deleted_rooms().await.unwrap()[0].id, "a");

    let relay = nodes.relay(1);
    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    assert!(!moderator.html(relay, "/rooms").await.contains("Free its place"));
    let form = form_of(&admin.html(relay, "/rooms").await, "Free its place");
    assert_eq!(admin.post(relay, "/rooms", &form).await.0, 303);
    assert!(!admin.html(relay, "/rooms").await.contains("Free its place"));
    assert!(commands.delete_room("a").await.is_err() && commands.delete_room("none").await.is_err());

    ada.does(9007, &["h b"]).await;
    commands.delete_room("b").await.unwrap();
    commands.purge_room("a").await.unwrap();
    assert!(commands.deleted_rooms().await.unwrap().is_empty());

    nodes.restart(1).await;
    let mut ada = nodes.person(1, 1).await;
    ada.cannot(9007, &["h b"], "already exists").await;
    ada.does(9007, &["h c"]).await;
    ada.cannot(9007, &["h d"], "at most 1").await;
}

async fn relay_114_an_adopted_history_is_private_to_its_admin(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let old = sign(5, 9, &[vec!["h", "old"]], "");
    relay.store(std::slice::from_ref(&old)).await;
    let admin = Browser::of(&nodes, OPERATOR).await;
    for (id, key, status) in [
        ("odl", key(1), 400),
        ("old", "npub1".into(), 400),
        ("old", key(1), 303),
        ("old", key(2), 400),
    ] {
        let form = format!("action=adopt&id={id}&admin={key}");
        assert_eq!(admin.post(relay, "/rooms", &form).await.0, status, "{form}");
    }
    let mut ada = nodes.person(1, 1).await;
    let mut author = nodes.person(1, 5).await;
    assert_eq!(ada.find(json!({ "kinds": [9] })).await.unwrap(), [old]);
    ada.cannot(9021, &["h old"], "duplicate:").await;
    assert_eq!(author.find(json!({ "kinds": [9] })).await.unwrap(), []);
    author.cannot(9021, &["h old"], "closed").await;
    nodes.check().await;
}
