//! Joining rooms, as real clients need it (RELAY-56, 58).

use esker_nostr::{EventFields, Filter};
use esker_relay::{
    Keep, Retention,
    internal::{Change, Subject, Value},
};
use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community},
    person::{sorted, tags},
    rooms::{e, p},
};
use crate::support::{NOW, key, until};

on_every_engine! {
    relay_56_a_code_ends_with_its_invite_however_that_goes,
    relay_56_an_ended_invite_frees_a_slot_for_a_new_one,
    relay_56_a_closed_room_keeps_one_request_of_each_key_for_its_moderators,
    relay_56_a_member_whose_notice_is_gone_gets_a_new_one,
    relay_28_pruning_spares_the_events_that_memberships_and_codes_need,
    relay_58_a_new_member_of_a_hidden_room_gets_its_lists_at_once,
}

async fn relay_56_a_code_ends_with_its_invite_however_that_goes(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut max = nodes.person(0, 2).await;
    ada.does(9007, &["h a", "closed", "private"]).await;
    ada.does(9000, &["h a", &format!("{} moderator", p(2))]).await;
    let end = format!("expiration {}", 4_000_000_000_i64);
    ada.does(9009, &["h a", "code expired", &end]).await;
    let withdrawn = ada.does(9009, &["h a", "code withdrawn"]).await;
    let banned = ada.does(9009, &["h a", "code banned"]).await;
    let deleted = ada.does(9009, &["h a", "code deleted"]).await;
    max.does(9009, &["h a", "code author"]).await;
    ada.does(9009, &["h a", "code good"]).await;

    let commands = nodes.commands().await;
    let store = nodes.node(0).store();
    ada.does(5, &[&e(&withdrawn)]).await;
    store
        .delete([Filter::default().ids([deleted.id()])].into())
        .await
        .unwrap();
    for (subject, entry) in [
        (Subject::Event, banned.id().to_string()),
        (Subject::Author, key(2)),
    ] {
        let ban = Change::new(subject, entry, Some(Value::Denied(String::new())));
        commands.change(ban).await.unwrap();
    }
    nodes.node(1).refresh().await.unwrap();
    nodes.clock.set(3_999_999_999);
    nodes
        .person(1, 3)
        .await
        .does(9021, &["h a", "code expired"])
        .await;
    nodes.clock.advance(1);
    let mut bob = nodes.person(1, 4).await;
    for code in ["expired", "withdrawn", "banned", "deleted", "author"] {
        bob.cannot(9021, &["h a", &format!("code {code}")], "closed")
            .await;
    }
    bob.does(9021, &["h a", "code good"]).await;
    ada.does(9000, &["h a", &format!("{} moderator", p(4))]).await;
    bob.does(9009, &["h a", "code removed"]).await;
    ada.does(9001, &["h a", &p(4)]).await;
    nodes
        .person(0, 6)
        .await
        .cannot(9021, &["h a", "code removed"], "invite code is not valid")
        .await;
    // These may share a turn.
    let invite = ada.sign(9009, &["h a", "code brief"]);
    let request = nodes.person(0, 5).await.sign(9021, &["h a", "code brief"]);
    let answers = ada
        .send_all(&[invite.clone(), ada.sign(5, &["h a", &e(&invite)]), request])
        .await;
    assert_eq!(
        answers.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, true, false]
    );
}

async fn relay_56_an_ended_invite_frees_a_slot_for_a_new_one(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "closed"]).await;
    let invites: Vec<_> = (0..1000)
        .map(|code| ada.sign(9009, &["h a", &format!("code {code}")]))
        .collect();
    assert!(ada.send_all(&invites).await.iter().all(Result::is_ok));
    ada.cannot(9009, &["h a", "code new"], "may have 1000 invites")
        .await;
    ada.does(5, &[&e(&invites[7])]).await;
    ada.does(9009, &["h a", "code new"]).await;
    ada.cannot(9009, &["h a", "code newer"], "may have 1000 invites")
        .await;
    assert_eq!(nodes.commands().await.codes("a").await.unwrap().len(), 1000);
}

async fn relay_56_a_closed_room_keeps_one_request_of_each_key_for_its_moderators(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "closed"]).await;
    ada.does(9007, &["h b", "closed", "hidden"]).await;
    ada.does(9000, &["h a", &p(3)]).await;
    let requests = json!({ "kinds": [9021], "limit": 500 });
    let first = bob.sign(9021, &["h a"]);
    assert!(bob.send(&first).await.unwrap_err().contains("pending"));
    bob.cannot(9021, &["h a"], "pending").await;
    bob.cannot(9021, &["h b"], "no such group").await;
    for (seed, sees) in [(1, true), (2, true), (3, false), (4, false)] {
        let found = nodes.person(1, seed).await.find(requests.clone()).await.unwrap();
        assert_eq!(found, Vec::from_iter(sees.then(|| first.clone())), "{seed}");
    }
    assert_eq!(
        sorted(tags(&ada.list(39002, "a").await, "p")),
        sorted([key(1), key(3)])
    );

    let sign = |seed| crate::support::sign(seed, 9021, &[vec!["h", "a"]], "");
    let answers = bob.send_all(&(1000..1100).map(sign).collect::<Vec<_>>()).await;
    assert!(answers[98].as_ref().unwrap_err().contains("pending"));
    assert!(answers[99].as_ref().unwrap_err().contains("not kept"));
    assert_eq!(ada.find(requests).await.unwrap().len(), 100);
    nodes.clock.advance(86_401);
    nodes.person(0, 5).await.cannot(9021, &["h a"], "pending").await;
}

async fn relay_56_a_member_whose_notice_is_gone_gets_a_new_one(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "closed"]).await;
    let put = ada.does(9000, &["h a", &format!("{} moderator", p(2))]).await;
    bob.cannot(9021, &["h a"], "duplicate:").await;
    ada.does(5, &[&e(&put)]).await;
    bob.does(9021, &["h a"]).await;
    let notices = bob
        .find(json!({ "kinds": [9000], "#p": [key(2)] }))
        .await
        .unwrap();
    assert_eq!(tags(&notices[0], "p"), [format!("{} moderator", key(2))]);
    bob.cannot(9021, &["h a"], "duplicate:").await;
}

async fn relay_28_pruning_spares_the_events_that_memberships_and_codes_need(engine: Engine) {
    let by_age = Retention {
        rules: vec![Keep {
            days: Some(1),
            ..Keep::default()
        }],
        max_bytes: None,
    };
    let by_size = Retention {
        rules: Vec::new(),
        max_bytes: Some(1024),
    };

    for retention in [by_age, by_size] {
        let nodes = Nodes::start(engine, community).await;
        let mut ada = nodes.person(0, 1).await;
        ada.does(9007, &["h a", "closed"]).await;
        for (kind, tag) in [(9000, p(2)), (9001, p(3)), (9009, "code sesame".into())] {
            ada.does(kind, &["h a", &tag]).await;
        }
        ada.does(9, &["h a"]).await;

        nodes.clock.set(NOW + 3 * 86_400);
        for _ in 0..5 {
            ada.does(1, &[]).await;
        }
        for running in &nodes.all {
            running
                .reloader
                .update(|rules| rules.retention = retention.clone())
                .await
                .unwrap();
        }

        until(async || ada.count(json!({ "kinds": [9, 9007] })).await["count"] == 0).await;
        assert_eq!(
            ada.count(json!({ "kinds": [9000, 9001, 9009] })).await["count"],
            4
        );
    }
}

async fn relay_58_a_new_member_of_a_hidden_room_gets_its_lists_at_once(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "hidden", "private"]).await;
    bob.watch(json!({ "kinds": [1, 39000, 39001, 39002] })).await;
    for (role, expected) in [("", &[39000, 39001, 39002][..]), (" cook", &[])] {
        ada.does(9000, &["h a", &format!("{}{role}", p(2))]).await;
        let live = bob.live_before(&ada.does(1, &[]).await).await;
        assert_eq!(sorted(live.iter().map(EventFields::kind)), expected);
    }
}
