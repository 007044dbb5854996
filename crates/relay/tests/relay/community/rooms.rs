//! The rules of rooms (NIP-29; RELAY-55 to 57, 59). "Fault" names one that other relays have had.

use esker_nostr::{Event, EventFields, Filter};
use esker_relay::{Creators, Keep, internal::Pruning};
use futures_util::future::join_all;
use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community},
    person::{Person, sorted, tags},
    privacy::stored,
};
use crate::{
    administration::OPERATOR,
    support::{NOW, id, key, sign, until},
};

on_every_engine! {
    relay_55_an_event_needs_one_known_room_a_recent_time_and_a_supported_kind,
    relay_55_the_configuration_limits_who_creates_how_many_rooms,
    relay_55_an_author_can_always_withdraw,
    relay_56_fault_3_the_creator_is_admin_at_once,
    relay_56_fault_6_a_deleted_event_stays_out_for_good,
    relay_56_fault_7_moderators_do_not_reach_admins_and_rooms_do_not_reach_each_other,
    relay_56_a_closed_room_needs_a_code_until_its_invite_is_deleted,
    relay_56_an_edit_keeps_unknown_tags_and_makes_nothing_public_by_accident,
    relay_56_subgroups_form_a_tree,
    relay_56_a_deleted_room_loses_its_events_and_keeps_its_id,
    relay_57_fault_1_the_list_names_everybody_who_got_an_ok,
    relay_57_fault_2_within_one_second_the_last_commit_wins,
    relay_57_the_state_outlives_the_events_that_made_it,
    relay_57_a_change_that_the_store_refuses_changes_nothing,
    relay_57_a_check_finds_and_repairs_a_wrong_list,
    relay_57_a_join_writes_as_much_in_a_large_room_apart_from_its_list,
    relay_59_fault_5_previous_may_name_any_event_that_the_relay_has_had,
}

pub(super) fn p(seed: u64) -> String {
    format!("p {}", key(seed))
}

pub(super) fn e(event: &Event) -> String {
    format!("e {}", event.id())
}

async fn members(reader: &mut Person, room: &str) -> Vec<String> {
    sorted(tags(&reader.list(39002, room).await, "p"))
}

async fn relay_55_an_event_needs_one_known_room_a_recent_time_and_a_supported_kind(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "supported_kinds 9 11"]).await;
    ada.does(9007, &["h b", "supported_kinds"]).await;

    ada.does(9, &["h a", "h a"]).await;
    ada.cannot(9, &["h a", "h b"], "only one group").await;
    ada.cannot(9, &["h c"], "no such group").await;
    ada.cannot(1, &["h a"], "does not take events of kind 1").await;
    ada.cannot(9, &["h b"], "does not take events of kind 9").await;
    ada.cannot(9000, &[&p(2)], "`h` tag").await;
    ada.cannot(9003, &["h a"], "does not know kind 9003").await;
    ada.cannot(39000, &["d a"], "only the relay signs").await;
    ada.cannot(9029, &["n 1"], "for itself").await;

    let marmot = ada.does(445, &["h c"]).await;
    assert_eq!(
        nodes
            .anonymous(1)
            .await
            .find(json!({ "kinds": [445], "#h": ["c"] }))
            .await
            .unwrap(),
        [marmot]
    );

    for (kind, most) in [(9, 3600), (9010, 600)] {
        assert!(ada.send(&ada.sign_ago(most, kind, &["h a"])).await.is_ok());
        assert!(
            ada.send(&ada.sign_ago(most + 1, kind, &["h a"]))
                .await
                .unwrap_err()
                .contains("old")
        );
    }
}

async fn relay_55_the_configuration_limits_who_creates_how_many_rooms(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| (rules.room_creators, rules.rooms_max) = (Creators::Operators, 2))
    })
    .await;
    nodes
        .person(0, 1)
        .await
        .cannot(9007, &["h a"], "restricted: you may not create")
        .await;
    let mut operator = nodes.person(1, OPERATOR).await;
    nodes
        .relay(0)
        .store(&[sign(5, 9, &[vec!["h", "imported"]], "")])
        .await;
    operator.cannot(9007, &["h imported"], "already exists").await;
    assert_eq!(operator.find(json!({ "kinds": [9] })).await.unwrap(), []);
    operator.does(9007, &["h a"]).await;
    operator.does(9007, &["h b"]).await;
    operator.cannot(9007, &["h c"], "at most 2").await;
}

async fn relay_55_an_author_can_always_withdraw(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "restricted"]).await;
    bob.does(9021, &["h a"]).await;
    let own = bob.does(9, &["h a"]).await;
    let other = ada.does(9, &["h a"]).await;
    ada.does(9001, &["h a", &p(2)]).await;
    bob.cannot(5, &["h a", &e(&other)], "only members").await;
    bob.does(5, &["h a", &e(&own)]).await;
    assert_eq!(ada.find(json!({ "kinds": [9] })).await.unwrap(), [other]);
}

async fn relay_56_fault_3_the_creator_is_admin_at_once(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;

    // Flotilla sends these in a row, each time, and forgives the word `already`.
    for is_first in [true, false] {
        let events = [
            ada.sign(9007, &["h a"]),
            ada.sign(9002, &["h a", "d a", "name Pond"]),
            ada.sign(9021, &["h a"]),
        ];
        let answers = ada.send_all(&events).await;
        assert_eq!(
            answers[0].clone().err(),
            (!is_first).then(|| "duplicate: a group with this id already exists".into())
        );
        assert_eq!(
            answers[1..],
            [
                Ok(String::new()),
                Err("duplicate: you are already a member".into())
            ]
        );
    }

    let mut reader = nodes.anonymous(1).await;
    let metadata = reader.list(39000, "a").await;
    assert_eq!(
        (tags(&metadata, "name"), tags(&metadata, "d")),
        (vec!["Pond".into()], vec!["a".into()])
    );
    assert_eq!(
        metadata.pubkey(),
        nodes.node(1).signer().await.unwrap().public_key()
    );
    assert_eq!(
        tags(&reader.list(39001, "a").await, "p"),
        [format!("{} admin", key(1))]
    );
    assert_eq!(tags(&reader.list(39003, "a").await, "role").len(), 2);
}

async fn relay_56_fault_6_a_deleted_event_stays_out_for_good(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    ada.does(9007, &["h b"]).await;
    let elsewhere = ada.does(9, &["h b"]).await;
    let outside = ada.does(1, &[]).await;

    let spam = ada.sign(9, &["h a"]);
    let answers = ada
        .send_all(&[spam.clone(), ada.sign(9005, &["h a", &e(&spam)])])
        .await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    for other in [&elsewhere, &outside] {
        ada.cannot(9005, &["h a", &e(other)], "no such event").await;
    }

    assert_eq!(
        nodes
            .node(1)
            .store()
            .contains(vec![spam.id(), elsewhere.id()])
            .await
            .unwrap(),
        [false, true]
    );

    nodes.clock.advance(3000);
    nodes.restart(1).await;
    assert!(
        nodes
            .person(1, 1)
            .await
            .send(&spam)
            .await
            .unwrap_err()
            .starts_with("blocked:")
    );
}

async fn relay_56_fault_7_moderators_do_not_reach_admins_and_rooms_do_not_reach_each_other(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    let mut eve = nodes.person(0, 3).await;
    let a = "h ../../etc/passwd\0'";
    let b = "h b";
    for room in [a, b] {
        ada.does(9007, &[room]).await;
        eve.does(9021, &[room]).await;
    }
    eve.cannot(9001, &[a, &p(1)], "only admins and moderators").await;
    ada.does(9000, &[a, &format!("{} gardener moderator", p(2))])
        .await;
    assert!(tags(&eve.list(39001, &a[2..]).await, "p").contains(&format!("{} moderator", key(2))));
    let of_admin = ada.does(9, &[a]).await;
    let of_member = eve.does(9, &[a]).await;
    bob.cannot(9001, &[a, &p(1)], "only admins").await;
    bob.cannot(9000, &[a, &p(1)], "only admins").await;
    bob.cannot(9000, &[a, &format!("{} admin", p(3))], "only admins")
        .await;
    bob.cannot(9005, &[a, &e(&of_admin)], "only admins").await;
    for kind in [9002, 9008, 9010] {
        bob.cannot(kind, &[a], "only admins may").await;
    }
    bob.cannot(9001, &[b, &p(3)], "only admins and moderators").await;
    bob.does(9005, &[a, &e(&of_member)]).await;
    bob.does(9001, &[a, &p(3)]).await;
    eve.cannot(9021, &[a], "you were removed").await;
    eve.cannot(9, &[a], "you were removed").await;
    eve.does(9, &[b]).await;

    ada.cannot(9022, &[a], "the last admin").await;
    ada.cannot(9000, &[a, &p(1)], "the last admin").await;
    // An operator is an admin of every room.
    nodes
        .person(1, OPERATOR)
        .await
        .does(9000, &[a, &format!("{} admin", p(3))])
        .await;
    ada.does(9022, &[a]).await;
    ada.cannot(9022, &[a], "duplicate:").await;
    assert_eq!(members(&mut eve, &a[2..]).await, sorted([key(2), key(3)]));
}

async fn relay_56_a_closed_room_needs_a_code_until_its_invite_is_deleted(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a", "closed"]).await;
    ada.does(9007, &["h b"]).await;
    ada.does(9009, &["h b", "code other"]).await;
    ada.cannot(9009, &["h a"], "needs a `code`").await;
    let invite = ada.does(9009, &["h a", "code sesame"]).await;
    bob.cannot(9021, &["h a"], "restricted: this group is closed")
        .await;
    bob.cannot(9021, &["h a", "code other"], "restricted:").await;
    bob.does(9021, &["h a", "code sesame"]).await;
    ada.does(9005, &["h a", &e(&invite)]).await;
    nodes
        .person(1, 3)
        .await
        .cannot(9021, &["h a", "code sesame"], "restricted:")
        .await;
    assert_eq!(members(&mut bob, "a").await, sorted([key(1), key(2)]));
}

async fn relay_56_an_edit_keeps_unknown_tags_and_makes_nothing_public_by_accident(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "name Old", "private"]).await;
    ada.cannot(
        9002,
        &["h a", "name New"],
        "would make the group's history public",
    )
    .await;
    ada.does(9002, &["h a", "name Still[public]", "private"]).await;
    ada.does(9002, &["h a", "name Open[Public]"]).await;
    assert_eq!(tags(&ada.list(39000, "a").await, "name"), ["Open"]);
    ada.does(9002, &["h a", "name [public]", "private"]).await;
    ada.cannot(9002, &["h a", "name [public]"], "adding [public] to its name")
        .await;
    ada.does(9002, &["h a", "name New", "t birds", "public", "open", "-"])
        .await;
    let metadata = ada.list(39000, "a").await;
    assert_eq!(
        metadata.tags().map(|tag| tag.name()).collect::<Vec<_>>(),
        ["d", "name", "t"]
    );

    let pins = ["e 02", "a 30023:x:y", "e 01"];
    ada.does(9010, &[&["h a"], &pins[..]].concat()).await;
    let pinned = ada.list(39005, "a").await;
    assert_eq!(
        pinned
            .tags()
            .skip(1)
            .map(|tag| tag.elements().collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>(),
        pins
    );

    nodes.all[0]
        .reloader
        .update(|rules| rules.keeps_rooms_private = false)
        .await
        .unwrap();
    ada.does(9002, &["h a", "private"]).await;
    ada.does(9002, &["h a"]).await;
}

async fn relay_56_subgroups_form_a_tree(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h root"]).await;
    ada.does(9007, &["h a", "parent root"]).await;
    ada.does(9007, &["h b"]).await;
    ada.does(9002, &["h b", "parent root"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["a", "b"]);
    bob.cannot(9007, &["h c", "parent root"], "of which you are an admin")
        .await;
    ada.cannot(9002, &["h a", "parent none"], "the parent must be")
        .await;
    ada.cannot(9002, &["h a", "parent a"], "own ancestor").await;
    ada.cannot(
        9002,
        &["h root", "parent a", "child a", "child b"],
        "own ancestor",
    )
    .await;
    ada.cannot(9002, &["h a", "parent root", "parent b"], "only one parent")
        .await;
    ada.cannot(
        9002,
        &["h root", "child a", "child a"],
        "each of the group's subgroups",
    )
    .await;
    ada.does(9002, &["h root", "child b", "child a"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["b", "a"]);

    ada.does(9007, &["h staff", "parent root", "hidden"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["b", "a"]);
    ada.cannot(9007, &["h open", "parent staff"], "must be hidden too")
        .await;
    ada.cannot(
        9002,
        &["h root", "child b", "child a", "hidden"],
        "must be hidden too",
    )
    .await;
    ada.does(9002, &["h staff", "parent root"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["b", "a", "staff"]);
    ada.does(9002, &["h staff", "parent root", "hidden"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["b", "a"]);
    ada.does(9002, &["h staff", "parent a", "hidden"]).await;

    ada.does(9002, &["h b", "parent a"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), ["a"]);
    assert_eq!(tags(&bob.list(39000, "b").await, "parent"), ["a"]);
    ada.does(9008, &["h a"]).await;
    assert_eq!(tags(&bob.list(39000, "root").await, "child"), [""; 0]);
    assert_eq!(tags(&bob.list(39000, "b").await, "parent"), [""; 0]);
    assert_eq!(tags(&ada.list(39000, "staff").await, "parent"), [""; 0]);
    nodes.check().await;
}

async fn relay_56_a_deleted_room_loses_its_events_and_keeps_its_id(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    ada.does(9, &["h a"]).await;
    let end = ada.does(9008, &["h a"]).await;

    assert_eq!(
        nodes
            .person(1, 2)
            .await
            .find(json!({ "#h": ["a"] }))
            .await
            .unwrap(),
        std::slice::from_ref(&end)
    );
    ada.cannot(9, &["h a"], "no such group").await;
    ada.cannot(9007, &["h a"], "already exists").await;

    nodes.commands().await.purge_room("a").await.unwrap();
    let rest = [
        Filter::default().tag('h', ["a"]),
        Filter::default().tag('d', ["a"]),
    ];
    until(async || nodes.node(0).store().query(rest.clone().into()).await.unwrap() == [end.json().clone()])
        .await;
}

async fn relay_57_fault_1_the_list_names_everybody_who_got_an_ok(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    nodes
        .person(0, 1)
        .await
        .does(9007, &["h a", "restricted", "private"])
        .await;

    let join = async |seed: u64| {
        let here = usize::from(seed.is_multiple_of(2));
        let (mut person, mut there) = (nodes.person(here, seed).await, nodes.person(1 - here, seed).await);
        person.does(9021, &["h a"]).await;
        assert!(members(&mut there, "a").await.contains(&key(seed)));
        there.does(9, &["h a"]).await;
    };
    join_all((2..=60).map(join)).await;

    // Flotilla asks so, and the default limit would cut the answer.
    let state = nodes
        .person(1, 1)
        .await
        .find(json!({ "kinds": [9000, 9001, 39001, 39002] }))
        .await
        .unwrap();
    assert_eq!(state.len(), 62);
    nodes.check().await;
}

async fn relay_57_fault_2_within_one_second_the_last_commit_wins(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a"]).await;

    for (kind, ago, is_member) in [
        (9021, 0, true),
        (9022, 0, false),
        (9021, 5, true),
        (9001, 50, false),
        (9000, 0, true),
        (9022, 9, false),
    ] {
        let person = if kind < 9021 { &mut ada } else { &mut bob };
        person
            .send(&person.sign_ago(ago, kind, &["h a", &p(2)]))
            .await
            .unwrap();
        assert_eq!(
            members(&mut bob, "a").await.contains(&key(2)),
            is_member,
            "{kind}"
        );

        // Clients go by the newest event about themselves.
        let own = bob
            .find(json!({ "kinds": [9000, 9001], "#p": [key(2)] }))
            .await
            .unwrap();
        assert_eq!(own[0].kind() == 9000, is_member, "{kind}");
        assert!(
            own.get(1)
                .is_none_or(|older| older.created_at() < own[0].created_at())
        );
    }
}

async fn relay_57_the_state_outlives_the_events_that_made_it(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "private", "restricted"]).await;
    let put = ada.does(9000, &["h a", &p(2)]).await;
    ada.does(5, &[&e(&put)]).await;

    let rules = vec![Keep {
        days: Some(1),
        ..Keep::default()
    }];
    let pruning = Pruning::new(
        esker_relay::Retention {
            rules,
            max_bytes: Some(1),
        },
        Vec::new(),
    );
    pruning
        .prune(&**nodes.node(0).store(), NOW + 1_000_000, false)
        .await
        .unwrap();

    nodes.restart(1).await;
    let mut bob = nodes.person(1, 2).await;
    bob.does(9, &["h a"]).await;
    assert_eq!(members(&mut bob, "a").await, sorted([key(1), key(2)]));
    nodes.check().await;
}

async fn relay_57_a_change_that_the_store_refuses_changes_nothing(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    let events = [2, 3, 4].map(|seed| ada.sign(9000, &["h a", &p(seed)]));
    ada.does(5, &[&e(&events[1])]).await;
    let answers = ada.send_all(&events).await;
    assert_eq!(
        answers.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, false, true]
    );
    assert_eq!(members(&mut ada, "a").await, sorted([1, 2, 4].map(key)));
    nodes.check().await;
}

async fn relay_57_a_check_finds_and_repairs_a_wrong_list(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    let node = nodes.node(0);
    let commands = nodes.commands().await;

    nodes.clock.advance(10);
    let wrong = node
        .signer()
        .await
        .unwrap()
        .sign(39002, &[vec!["d", "a"], vec!["p", &key(9)]], "");
    nodes.relay(0).store(&[wrong]).await;
    node.store()
        .delete([Filter::default().kinds([13534])].into())
        .await
        .unwrap();

    for repair in [false, false, true] {
        let expected = ["kind 13534", "kind 39002 for `a`"].map(|list| {
            (
                format!("the relay's list of {list} is missing or out of date"),
                repair,
            )
        });
        let found = commands.check(repair).await.unwrap().into_iter();
        assert_eq!(
            found
                .map(|problem| (problem.text, problem.is_repaired))
                .collect::<Vec<_>>(),
            expected
        );
    }

    nodes.check().await;
    assert_eq!(members(&mut ada, "a").await, [key(1)]);
}

async fn relay_59_fault_5_previous_may_name_any_event_that_the_relay_has_had(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    ada.does(9007, &["h b"]).await;
    let (elsewhere, old): (_, Vec<_>) = (
        ada.does(9, &["h b"]).await,
        (0..150).map(|ago| ada.sign_ago(ago, 9, &["h a"])).collect(),
    );
    ada.send_all(&old).await;
    ada.does(9005, &["h a", &e(&old[0])]).await;
    ada.does(5, &[&e(&old[1])]).await;
    nodes.restart(1).await;

    let mut bob = nodes.person(1, 2).await;
    let short = |event: &Event| id(event)[..8].to_owned();
    let [erased, withdrawn, oldest] = [0, 1, 149].map(|index| short(&old[index]));
    // nostr-tools has one tag with all values, and others one tag for each.
    bob.does(
        9,
        &[
            "h a",
            &format!("previous {erased} {withdrawn}"),
            &format!("previous {oldest}"),
        ],
    )
    .await;
    // 0xchat names its own messages, which may still be on their way.
    let own = bob.sign(9, &["h a"]);
    let next = bob.sign(9, &["h a", &format!("previous {}", short(&own))]);
    assert!(bob.send_all(&[own, next]).await.iter().all(Result::is_ok));
    bob.does(9, &["h a", &format!("previous {oldest} {}", short(&elsewhere))])
        .await;
    let unknown = short(&bob.sign(9, &["h a"]));
    bob.cannot(
        9,
        &["h a", &format!("previous {oldest} {unknown}")],
        "does not have",
    )
    .await;
    bob.cannot(9, &["h a", "previous xyz"], "8 hexadecimal digits")
        .await;
}

async fn relay_57_a_join_writes_as_much_in_a_large_room_apart_from_its_list(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    let mut written = Vec::new();

    for (room, members) in [("h a", 400), ("h b", 4_000)] {
        ada.does(9007, &[room]).await;
        let people: Vec<_> = (1..members).map(|number| format!("p {number:064x}")).collect();
        for people in people.chunks(400) {
            let people = people.iter().map(String::as_str);
            ada.does(9000, &[room].into_iter().chain(people).collect::<Vec<_>>())
                .await;
        }

        let before = stored(&nodes).await;
        bob.does(9021, &[room]).await;
        let new = stored(&nodes)
            .await
            .into_iter()
            .filter(|event| !before.contains(event));
        let (lists, others): (Vec<_>, Vec<_>) = new.partition(|event| event.kind() == 39002);
        assert_eq!(tags(&lists[0], "p").len(), members + 1);
        let bytes: usize = others.iter().map(|event| event.json().len()).sum();
        written.push((sorted(others.iter().map(Event::kind)), bytes));
    }

    assert_eq!([&written[0].0, &written[1].0], [&[9000, 9021, 9029]; 2]);
    assert!(written[1].1.abs_diff(written[0].1) < 10, "{written:?}");
}
