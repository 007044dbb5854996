//! Replies, reactions, zaps and reports that name an event of a room, and no room (RELAY-117, 118).

use std::{slice, sync::Arc};

use esker_events_api::{EventStore as _, Options};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_relay::Hook;
use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, has},
    clients::comment,
    hooks::jobs_before,
    nodes::{Engine, Nodes, community},
    person::{Person, sorted},
    privacy::{by_every_path, stored},
    rooms::{e, p},
};
use crate::support::{NOW, id, key, sign, until};

on_every_engine! {
    relay_117_answers_stay_in_a_private_room_when_what_they_answer_is_gone,
    relay_117_answers_pass_the_rules_of_their_room,
    relay_117_an_answer_may_follow_a_join_without_waiting,
    relay_117_a_moderator_deletes_answers_and_so_does_the_rooms_end,
    relay_117_answers_follow_an_event_that_arrives_later_and_get_one_job,
    relay_117_an_early_answer_that_the_room_would_refuse_reaches_only_its_moderators,
    relay_117_older_events_get_their_rooms_when_rooms_are_switched_on,
    relay_117_sync_and_move_in_hold_back_a_strangers_answer,
    relay_117_answers_to_deleted_events_are_not_public_in_a_store_that_never_had_these,
    relay_117_an_author_cannot_take_public_comments_into_a_room,
    relay_118_a_report_reaches_only_moderators_and_its_author,
}

/// Those of some events that a person gets, by whichever path.
async fn seen(nodes: &Nodes, person: &mut Person, events: &[Event]) -> usize {
    let all = by_every_path(person, &stored(nodes).await).await;
    let found = person
        .find(json!({ "search": "heron", "limit": 5000 }))
        .await
        .unwrap();
    assert!(found.iter().all(|event| all.contains(&id(event))));
    events.iter().filter(|event| all.contains(&id(event))).count()
}

async fn relay_117_answers_stay_in_a_private_room_when_what_they_answer_is_gone(engine: Engine) {
    let mut nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    let mut eve = nodes.person(1, 3).await;
    ada.does(9007, &["h a", "private"]).await;
    ada.does(9000, &["h a", &p(2)]).await;
    let thread = ada.does(11, &["h a"]).await;
    eve.watch(json!({ "kinds": [1, 7, 1111, 9735] })).await;
    ada.watch(json!({ "kinds": [1111], "#E": [id(&thread)] })).await;
    let reply = comment(&mut bob, &thread).await;
    assert_eq!(ada.live_before(&reply).await, []);
    let mut answers = vec![
        bob.does(7, &[&e(&reply)]).await,
        eve.does(9735, &[&e(&thread), &p(1)]).await,
        reply,
    ];
    bob.does(9022, &["h a"]).await;
    ada.does(5, &[&e(&thread)]).await;
    answers.push(comment(&mut nodes.person(1, 1).await, &thread).await);
    let public = bob.does(1, &[]).await;
    let answer = bob.does(7, &[&e(&public)]).await;
    assert_eq!(eve.live_before(&answer).await, [public]);

    drop((bob, eve));
    nodes.restart(1).await;
    for (who, expected) in [(1, 4), (2, 0), (3, 0)] {
        assert_eq!(
            seen(&nodes, &mut nodes.person(1, who).await, &answers).await,
            expected
        );
    }
    let mut anonymous = nodes.anonymous(0).await;
    assert_eq!(
        anonymous
            .count(json!({ "kinds": [1111], "#E": [id(&thread)] }))
            .await["count"],
        0
    );
    ada.does(9002, &["h a", "public"]).await;
    assert_eq!(seen(&nodes, &mut nodes.anonymous(1).await, &answers).await, 4);
}

async fn relay_117_answers_pass_the_rules_of_their_room(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut eve = nodes.person(1, 3).await;
    ada.does(9007, &["h a", "restricted", "supported_kinds 11 1111"])
        .await;
    ada.does(9007, &["h b"]).await;
    let thread = e(&ada.does(11, &["h a"]).await);
    let chat = e(&ada.does(9, &["h b"]).await);

    eve.cannot(1111, &[&thread], "only members may write").await;
    eve.does(9735, &[&thread]).await;
    eve.does(1984, &[&thread]).await;
    eve.does(1, &[&format!("{thread}  mention")]).await;
    eve.does(10003, &[&thread]).await;
    eve.does(7, &[&chat]).await;

    ada.cannot(7, &[&thread], "does not take events of kind 7").await;
    ada.cannot(1111, &[&thread, &chat], "only one group").await;
    for (age, is_accepted) in [(3600, true), (3601, false)] {
        assert_eq!(
            ada.send(&ada.sign_ago(age, 1111, &[&thread])).await.is_ok(),
            is_accepted
        );
    }

    ada.does(9001, &["h b", &p(3)]).await;
    eve.cannot(7, &[&chat], "you were removed").await;
    ada.does(9000, &["h a", &p(3)]).await;
    eve.does(1111, &[&thread]).await;

    nodes.all[1]
        .reloader
        .update(|rules| rules.has_rooms = false)
        .await
        .unwrap();
    eve.cannot(1111, &[&thread], "no longer hosts groups").await;
}

async fn relay_117_an_answer_may_follow_a_join_without_waiting(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a", "restricted"]).await;
    let thread = e(&ada.does(11, &["h a"]).await);
    for who in 2..12 {
        let mut person = nodes.person(1, who).await;
        let both = [person.sign(9021, &["h a"]), person.sign(1111, &[&thread])];
        let answers = person.send_all(&both).await;
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    }
}

async fn relay_117_a_moderator_deletes_answers_and_so_does_the_rooms_end(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut eve = nodes.person(1, 3).await;
    for room in ["h a", "h b"] {
        ada.does(9007, &[room]).await;
    }
    let thread = ada.does(11, &["h a"]).await;
    let note = ada.does(1, &[]).await;
    let replies = [comment(&mut eve, &thread).await, comment(&mut eve, &thread).await];
    let public = comment(&mut eve, &note).await;
    ada.cannot(9005, &["h b", &e(&replies[0])], "no such event").await;
    ada.cannot(9005, &["h a", &e(&public)], "no such event").await;
    ada.does(9005, &["h a", &e(&replies[0])]).await;
    assert!(
        eve.send(&replies[0])
            .await
            .unwrap_err()
            .contains("a moderator has deleted")
    );
    assert_eq!(seen(&nodes, &mut eve, &replies).await, 1);

    ada.does(9008, &["h a"]).await;
    nodes.commands().await.purge_room("a").await.unwrap();
    let comments = async || {
        stored(&nodes)
            .await
            .into_iter()
            .filter(|event| event.kind() == 1111)
    };
    until(async || comments().await.eq([public.clone()])).await;
    eve.cannot(7, &[&e(&thread)], "no such group").await;
}

async fn relay_117_answers_follow_an_event_that_arrives_later_and_get_one_job(engine: Engine) {
    let hook = || Hook::queue("answers", Filter::default().kinds([7, 1111]), "mine");
    let nodes = Nodes::start(engine, move |builder| community(builder).hook(hook())).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    let thread = ada.sign(11, &["h a"]);
    let mut eve = nodes.person(1, 3).await;
    let reply = comment(&mut ada, &thread).await;
    let answers = [ada.does(7, &[&e(&reply)]).await, reply];
    assert_eq!(jobs_before(&nodes, "mine", &answers[0]).await, [id(&answers[1])]);
    ada.send(&thread).await.unwrap();
    let last = ada.does(7, &[]).await;
    assert_eq!(jobs_before(&nodes, "mine", &last).await, [""; 0]);
    assert_eq!(seen(&nodes, &mut eve, &answers).await, 2);
    ada.does(9002, &["h a", "private"]).await;
    assert_eq!(seen(&nodes, &mut nodes.person(1, 3).await, &answers).await, 0);
}

async fn relay_117_an_early_answer_that_the_room_would_refuse_reaches_only_its_moderators(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    let mut eve = nodes.person(1, 3).await;
    ada.does(9007, &["h a", "restricted"]).await;
    ada.does(9000, &["h a", &p(2)]).await;

    let [thread, synced, imported] = ["h a", "h a", "h b"].map(|room| ada.sign(11, &[room]));
    let welcome = [
        comment(&mut bob, &thread).await,
        eve.does(9735, &[&e(&thread)]).await,
    ];
    let unwelcome = [comment(&mut eve, &thread).await, eve.sign(7, &[&e(&synced)])];

    bob.watch(json!({ "kinds": [7, 1111, 9] })).await;
    ada.send(&thread).await.unwrap();

    // A sync stores an event together with the answers that it has let pass.
    let history = [eve.sign(7, &[&e(&imported)])];
    let batch = [synced, unwelcome[1].clone(), imported, history[0].clone()];
    nodes
        .node(0)
        .store()
        .insert_batch(batch.map(Arc::new).into())
        .await;
    let last = ada.does(9, &["h a"]).await;
    assert_eq!(bob.live_before(&last).await, welcome[..1]);

    nodes
        .commands()
        .await
        .adopt("b", Keys::from_seed(1).public(), false)
        .await
        .unwrap();
    ada.does(9000, &["h b", &p(2)]).await;

    for (who, expected) in [(1, [2, 2, 1]), (2, [2, 0, 1]), (3, [2, 0, 0])] {
        for (events, expected) in [&welcome[..], &unwelcome, &history].into_iter().zip(expected) {
            assert_eq!(
                seen(&nodes, &mut nodes.person(1, who).await, events).await,
                expected,
                "{who}"
            );
        }
    }
}

async fn relay_117_older_events_get_their_rooms_when_rooms_are_switched_on(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let mut ada = nodes.person(0, 1).await;
    let thread = ada.does(11, &["h a"]).await;
    let events = [comment(&mut ada, &thread).await, thread];
    assert_eq!(seen(&nodes, &mut nodes.anonymous(1).await, &events).await, 2);
    let commands = nodes.commands().await;
    commands
        .adopt("a", Keys::from_seed(1).public(), false)
        .await
        .unwrap();
    for (who, expected) in [(1, 2), (3, 0)] {
        assert_eq!(
            seen(&nodes, &mut nodes.person(1, who).await, &events).await,
            expected
        );
    }
}

async fn relay_117_sync_and_move_in_hold_back_a_strangers_answer(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let member = nodes.person(0, 1).await;
    let stranger = nodes.person(0, 3).await;
    let thread = member.sign_ago(9_000, 11, &["h a"]);
    let [own, foreign] = [&member, &stranger].map(|person| person.sign_ago(9_000, 1111, &[&e(&thread)]));
    let lists = [
        sign(
            50,
            39000,
            &[vec!["d", "a"], vec!["private"], vec!["restricted"]],
            "",
        ),
        sign(50, 39001, &[vec!["d", "a"], vec!["p", &key(1), "admin"]], ""),
    ];
    let source = MemoryStore::open(Options::default());
    let events = lists
        .into_iter()
        .chain([own.clone(), foreign.clone(), thread.clone()]);
    source.insert_batch(events.map(Arc::new).collect()).await;
    let commands = nodes.commands().await;
    let moved = commands.move_in(&source, "a", None).await.unwrap();
    assert_eq!((moved.copied, moved.held_back), (2, 1));
    assert_eq!(
        seen(&nodes, &mut nodes.person(1, 1).await, slice::from_ref(&own)).await,
        1
    );
    assert_eq!(
        seen(&nodes, &mut nodes.person(1, 3).await, slice::from_ref(&own)).await,
        0
    );

    let screen = commands.screen().await.unwrap();
    assert!(
        screen(Arc::new(foreign))
            .await
            .unwrap_err()
            .contains("only members")
    );
    let old = member.sign_ago(NOW / 2, 7, &[&e(&thread)]);
    assert_eq!(screen(Arc::new(old)).await, Ok(()));
    let (view, _) = commands.public_view(Vec::new()).await.unwrap();
    assert_eq!(
        view.count([Filter::default().kinds([11, 1111])].into())
            .await
            .unwrap(),
        0
    );
}

async fn relay_117_answers_to_deleted_events_are_not_public_in_a_store_that_never_had_these(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    let [banned, withdrawn] = [(); 2].map(|()| ada.sign(11, &["h a"]));
    let stored = bob.does(1, &[]).await;
    let elsewhere = nodes.person(0, 3).await.sign(1, &[]);
    let article = format!("30023:{}:x", key(1));
    let answers = [
        comment(&mut bob, &banned).await,
        comment(&mut bob, &withdrawn).await,
        bob.does(1111, &[&format!("A {article}")]).await,
    ];
    let public = [comment(&mut bob, &stored).await];
    ada.does(9005, &["h a", &e(&banned)]).await;
    ada.does(5, &["h a", &e(&withdrawn), &e(&stored), &format!("a {article}")])
        .await;
    let commands = nodes.commands().await;
    commands
        .adopt("a", Keys::from_seed(1).public(), false)
        .await
        .unwrap();
    for (who, expected) in [(1, 3), (3, 0)] {
        let mut person = nodes.person(1, who).await;
        assert_eq!(seen(&nodes, &mut person, &answers).await, expected);
        assert_eq!(seen(&nodes, &mut person, &public).await, 1);
    }

    nodes.all[1]
        .reloader
        .update(|rules| rules.has_rooms = true)
        .await
        .unwrap();
    let mut ada = nodes.person(1, 1).await;
    let foreign = format!("30023:{}:x", key(3));
    ada.does(5, &["h a", &e(&elsewhere), &format!("a {foreign}")])
        .await;
    bob.cannot(7, &[&e(&banned)], "was deleted").await;
    bob.cannot(7, &[&e(&withdrawn), &p(1)], "was deleted").await;
    ada.cannot(7, &[&e(&withdrawn)], "was deleted").await;
    bob.cannot(1111, &[&format!("A {article}")], "was deleted").await;
    // Nobody deletes the events of others.
    bob.does(7, &[&e(&elsewhere), &p(3)]).await;
    bob.does(7, &[&format!("a {foreign}"), &p(1)]).await;
    bob.does(7, &[&e(&stored), &p(1)]).await;
}

async fn relay_117_an_author_cannot_take_public_comments_into_a_room(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;
    ada.does(9007, &["h a"]).await;
    let [discussed, deleted, alone] = ["d 1", "d 2", "d 3"].map(|name| ada.sign_ago(60, 30023, &[name]));
    for article in [&discussed, &deleted, &alone] {
        ada.send(article).await.unwrap();
    }
    let early = ada.sign(30023, &["d 4", "h a"]);
    for article in [&discussed, &deleted, &early] {
        comment(&mut bob, article).await;
    }
    comment(&mut ada, &alone).await;
    bob.does(10003, &[&format!("a 30023:{}:3", key(1))]).await;
    ada.does(5, &[&e(&deleted)]).await;
    ada.cannot(30023, &["d 1", "h a"], "public comments").await;
    ada.does(30023, &["d 3", "h a"]).await;
    ada.send(&early).await.unwrap();
    nodes.clock.advance(1);
    ada.cannot(30023, &["d 2", "h a"], "public comments").await;
    ada.does(30023, &["d 4", "h a"]).await;
}

async fn relay_118_a_report_reaches_only_moderators_and_its_author(engine: Engine) {
    let hook = || Hook::queue("reports", Filter::default().kinds([1984]), "mine");
    let nodes = Nodes::start(engine, move |builder| community(builder).hook(hook())).await;
    let browser = Browser::of(&nodes, MODERATOR).await;
    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(1, 2).await;

    let mut reports = Vec::new();
    for tags in [&["h open"][..], &["h secret", "private"]] {
        ada.does(9007, tags).await;
        ada.does(9000, &[tags[0], &p(2), &p(3), &format!("{} moderator", p(4))])
            .await;
        let spam = format!("{} spam", e(&ada.does(9, &tags[..1]).await));
        reports.extend([
            bob.does(1984, &[&spam, &p(1)]).await,
            bob.does(1984, &[&spam, tags[0]]).await,
        ]);
    }

    for (who, expected) in [(1, 4), (2, 4), (3, 0), (4, 4), (5, 0), (MODERATOR, 2)] {
        assert_eq!(
            seen(&nodes, &mut nodes.person(0, who).await, &reports).await,
            expected,
            "{who}"
        );
    }

    // Its author finds a report also after leaving.
    bob.does(9022, &["h secret"]).await;
    assert_eq!(seen(&nodes, &mut bob, &reports).await, 4);
    has(&browser.read(nodes.relay(0), "/reports").await, &["spam"]);

    let about_a_person = bob.does(1984, &[&p(1)]).await;
    let jobs = jobs_before(&nodes, "mine", &about_a_person).await;
    assert_eq!(sorted(jobs), sorted(reports[..2].iter().map(id)));
    assert_eq!(
        seen(&nodes, &mut nodes.anonymous(0).await, &[about_a_person]).await,
        1
    );
}
