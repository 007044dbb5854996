//! The deletion of a room can be undone until it is purged (RELAY-162).

use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of},
    nodes::{Engine, Nodes, community},
    person::tags,
};
use crate::{administration::OPERATOR, support::until};

on_every_engine! {
    relay_162_an_undone_deletion_brings_back_the_whole_room,
    relay_162_a_deleted_room_is_purged_when_its_time_is_over,
}

async fn relay_162_an_undone_deletion_brings_back_the_whole_room(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h root"]).await;
    ada.does(9007, &["h a", "name Pond", "private", "closed", "parent root"])
        .await;
    ada.does(9007, &["h b", "parent a"]).await;
    ada.does(9009, &["h a", "code sesame"]).await;
    let message = ada.does(9, &["h a"]).await;
    let deletion = ada.does(9008, &["h a"]).await;
    assert_eq!(ada.count(json!({ "kinds": [9] })).await["count"], 0);
    nodes.restart(1).await;

    let relay = nodes.relay(1);
    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    let form = form_of(&admin.html(relay, "/rooms").await, "Undo the deletion");
    assert_eq!(moderator.post(relay, "/rooms", &form).await.0, 403);
    assert_eq!(admin.post(relay, "/rooms", &form).await.0, 303);
    assert!(
        admin
            .submit(relay, "/rooms", &form)
            .await
            .contains("done already")
    );
    assert_eq!(admin.post(relay, "/rooms", "action=purge&id=a").await.0, 400);

    let mut bob = nodes.person(1, 2).await;
    assert!(bob.send(&deletion).await.is_err());
    assert_eq!(bob.count(json!({ "kinds": [9] })).await["count"], 0);
    bob.does(9021, &["h a", "code sesame"]).await;
    assert_eq!(bob.find(json!({ "kinds": [9, 9008] })).await.unwrap(), [message]);
    let metadata = bob.list(39000, "a").await;
    for (name, value) in [("name", "Pond"), ("parent", "root"), ("child", "b")] {
        assert_eq!(tags(&metadata, name), [value]);
    }
    nodes.check().await;
}

async fn relay_162_a_deleted_room_is_purged_when_its_time_is_over(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let commands = nodes.commands().await;
    let mut ada = nodes.person(0, 1).await;
    for room in ["h kept", "h purged"] {
        for kind in [9007, 9, 9008] {
            ada.does(kind, &[room]).await;
        }
    }
    commands.purge_room("purged").await.unwrap();
    until(async || commands.events_of_room("purged").await.unwrap() == 1).await;
    assert_eq!(commands.events_of_room("kept").await.unwrap(), 4);
    for running in &nodes.all {
        running
            .reloader
            .update(|rules| rules.undo_days = 0)
            .await
            .unwrap();
    }
    until(async || commands.events_of_room("kept").await.unwrap() == 1).await;
    for id in ["kept", "purged", "unknown"] {
        assert!(commands.undelete_room(id).await.is_err(), "{id}");
    }
}
