//! The members of the relay (NIP-43; RELAY-53, 54).

use esker_nostr::EventFields;
use esker_relay::{
    Builder,
    internal::{Change, Invite, Operator, Subject, Value as Setting},
};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{
    nodes::{Engine, Nodes, community},
    person::{sorted, tags},
};
use crate::{
    administration::{OPERATOR, ask, call_as, send},
    support::{NOW, key, until},
};

on_every_engine! {
    relay_232_leaving_the_relay_ends_the_rooms_and_a_stranger_can_leave_one,
    relay_232_a_lapse_ends_the_rooms_unless_the_clock_was_wrong,
    relay_53_of_200_who_race_on_two_nodes_for_10_uses_exactly_10_join,
    relay_53_a_key_joins_with_a_code_and_leaves,
    relay_53_guessing_codes_is_limited,
    relay_53_a_key_uses_an_invite_once,
    relay_113_a_burst_of_members_dates_no_list_far_ahead,
    relay_55_a_community_takes_the_zap_receipts_of_its_members,
    relay_53_members_invite_if_their_role_allows_it,
    relay_54_the_lists_follow_every_change_in_its_commit,
    relay_54_a_membership_ends_with_its_role_and_can_be_renewed,
    relay_54_neither_a_ban_nor_an_undo_prolongs_a_membership_or_its_role,
}

fn closed(builder: Builder) -> Builder {
    community(builder).rules(|rules| {
        rules.lists.only_allowed = true;
        rules.lists.kinds.allowed = [1].into_iter().collect();
    })
}

pub(super) async fn invite(nodes: &Nodes, code: &str, edit: impl FnOnce(&mut Invite)) {
    let mut invite = Invite::new(Some(code.into()), Operator::Local);
    edit(&mut invite);
    nodes.commands().await.invite(invite).await.unwrap();
}

/// The signed list without the operator.
async fn members(nodes: &Nodes) -> Vec<String> {
    let list = nodes.anonymous(1).await.list(13534, "").await;
    assert_eq!(
        (list.pubkey(), tags(&list, "-").len()),
        (nodes.node(0).signer().await.unwrap().public_key(), 1)
    );
    let mut members = tags(&list, "member");
    assert_eq!(
        members.extract_if(.., |member| *member == key(OPERATOR)).count(),
        1
    );
    members
}

async fn relay_53_of_200_who_race_on_two_nodes_for_10_uses_exactly_10_join(engine: Engine) {
    let nodes = Nodes::start(engine, closed).await;
    invite(&nodes, "ten", |invite| invite.uses = Some(10)).await;
    let mut people = Vec::new();
    for seed in 1000..1200 {
        people.push((seed, nodes.person(usize::from(seed % 2 == 0), seed).await));
    }

    let race = people
        .iter_mut()
        .map(async |(seed, person)| (*seed, person.send(&person.sign(28934, &["-", "claim ten"])).await));
    let (joined, refused): (Vec<_>, Vec<_>) = join_all(race)
        .await
        .into_iter()
        .partition(|(_, answer)| answer.is_ok());
    assert_eq!(joined.len(), 10);
    assert!(
        refused
            .iter()
            .all(|(_, answer)| *answer == Err("restricted: this invite code is used up".into()))
    );

    let joined = sorted(joined.iter().map(|(seed, _)| key(*seed)));
    assert_eq!(members(&nodes).await, joined);
    let added = people[0].1.find(json!({ "kinds": [8000] })).await.unwrap();
    assert_eq!(sorted(added.iter().flat_map(|event| tags(event, "p"))), joined);
    nodes.check().await;
}

async fn relay_53_a_key_joins_with_a_code_and_leaves(engine: Engine) {
    let nodes = Nodes::start(engine, closed).await;
    invite(&nodes, "old", |invite| invite.expires = Some(NOW)).await;
    ask(nodes.relay(1), "createclaim", json!(["welcome"])).await;
    let mut ada = nodes.person(0, 1).await;
    let mut watcher = nodes.anonymous(0).await;
    watcher.watch(json!({ "authors": [key(1)] })).await;
    ada.cannot(1, &[], "blocked:").await;
    // Flotilla tests its access with an empty claim, and looks for these words.
    ada.cannot(28934, &["claim "], "invite code").await;
    ada.cannot(
        28934,
        &["claim wrong"],
        "restricted: this invite code is not valid",
    )
    .await;
    ada.cannot(28934, &["claim old"], "restricted: this invite code has expired")
        .await;
    assert!(
        ada.send(&ada.sign_ago(301, 28934, &["claim welcome"]))
            .await
            .unwrap_err()
            .starts_with("invalid:")
    );

    for expected in ["info: welcome", "duplicate: you are already a member"] {
        assert_eq!(
            ada.send(&ada.sign(28934, &["claim welcome"])).await.unwrap(),
            expected
        );
    }
    let note = ada.does(1, &[]).await;
    assert_eq!(
        watcher.live_before(&note).await,
        [],
        "a request has the secret code"
    );
    assert_eq!(members(&nodes).await, [key(1)]);

    ask(nodes.relay(0), "allowkind", json!([13534])).await;
    ada.cannot(13534, &[], "only the relay signs").await;
    assert_eq!(ada.send(&ada.sign(28936, &["-"])).await.unwrap(), "info: goodbye");
    ada.cannot(1, &[], "blocked:").await;
    assert_eq!(members(&nodes).await, [""; 0]);
    let history = ada
        .find(json!({ "kinds": [8000, 8001], "#p": [key(1)] }))
        .await
        .unwrap();
    assert_eq!(
        history.iter().map(EventFields::kind).collect::<Vec<_>>(),
        [8001, 8000]
    );
    assert!(history[0].created_at() > history[1].created_at());
    nodes
        .person(0, OPERATOR)
        .await
        .cannot(28936, &[], "the relay's configuration")
        .await;

    ask(nodes.relay(1), "banpubkey", json!([key(1)])).await;
    nodes.node(0).refresh().await.unwrap();
    nodes
        .person(0, 1)
        .await
        .cannot(28934, &["claim welcome"], "blocked:")
        .await;
    ask(nodes.relay(1), "deleteclaim", json!(["welcome"])).await;
    nodes
        .person(0, 2)
        .await
        .cannot(28934, &["claim welcome"], "not valid")
        .await;
}

async fn relay_53_guessing_codes_is_limited(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    invite(&nodes, "right", |_| {}).await;
    let mut guesser = nodes.person(0, 1).await;
    assert!(
        guesser
            .send(&guesser.sign(28934, &["claim "]))
            .await
            .unwrap()
            .contains("open to everybody")
    );
    for _ in 0..10 {
        guesser.cannot(28934, &["claim wrong"], "not valid").await;
    }
    guesser.cannot(28934, &["claim right"], "rate-limited:").await;
    nodes.clock.advance(6);
    guesser.does(28934, &["claim right"]).await;
}

async fn relay_53_members_invite_if_their_role_allows_it(engine: Engine) {
    let nodes = Nodes::start(engine, closed).await;
    let relay = nodes.relay(0);
    ask(
        relay,
        "createrole",
        json!(["host", "Host", "Invites friends", 120, 1]),
    )
    .await;
    ask(relay, "assignmethod", json!(["host", "createclaim"])).await;
    invite(&nodes, "hosts", |invite| invite.role = Some("host".into())).await;
    let mut ada = nodes.person(0, 1).await;
    let invites = json!({ "kinds": [28935] });
    assert!(
        nodes
            .anonymous(0)
            .await
            .find(invites.clone())
            .await
            .unwrap_err()
            .starts_with("auth-required:")
    );
    assert!(
        ada.find(invites.clone())
            .await
            .unwrap_err()
            .starts_with("restricted:")
    );
    assert_eq!(call_as(1, relay, "createclaim", json!(["mine"])).await.0, 403);

    ada.does(28934, &["claim hosts"]).await;
    assert_eq!(members(&nodes).await, [format!("{} host", key(1))]);
    assert_eq!(
        call_as(1, relay, "createclaim", json!(["mine"])).await.1["result"],
        true
    );
    assert_eq!(
        call_as(1, relay, "listclaims", json!([])).await.1["result"],
        json!(["mine"])
    );
    assert_ne!(
        call_as(1, relay, "deleteclaim", json!(["hosts"])).await.1["error"],
        Value::Null
    );
    assert_eq!(
        call_as(1, relay, "listbannedpubkeys", json!([])).await.0,
        403,
        "she is no operator"
    );
    assert_eq!(
        ask(relay, "listclaims", json!([])).await,
        json!(["hosts", "mine"])
    );

    let code = tags(&ada.find(invites.clone()).await.unwrap()[0], "claim");
    assert_eq!(tags(&ada.find(invites.clone()).await.unwrap()[0], "claim"), code);
    let claim = format!("claim {}", code[0]);
    for friend in 10..20 {
        nodes.person(1, friend).await.does(28934, &[&claim]).await;
    }
    nodes.person(1, 3).await.cannot(28934, &[&claim], "used up").await;
    // A code that somebody has used may not be enough for the next friends.
    let next = tags(&ada.find(invites.clone()).await.unwrap()[0], "claim");
    nodes
        .person(0, 2)
        .await
        .does(28934, &[&format!("claim {}", next[0])])
        .await;
    assert_ne!(tags(&ada.find(invites.clone()).await.unwrap()[0], "claim"), next);

    ask(relay, "banpubkey", json!([key(1)])).await;
    nodes
        .person(1, 3)
        .await
        .cannot(28934, &["claim mine"], "not valid")
        .await;
}

async fn relay_54_the_lists_follow_every_change_in_its_commit(engine: Engine) {
    let fees = json!({ "admission": [{ "amount": 1000, "unit": "msats" }] });
    let announced = fees.clone();
    let nodes = Nodes::start(engine, move |builder| {
        let fees = announced.clone();
        closed(builder)
            .rules(|rules| (rules.fees, rules.payments_url) = (Some(fees), "https://pay.example".into()))
    })
    .await;
    let relay = nodes.relay(0);
    let mut reader = nodes.anonymous(1).await;
    let (_, document) = send(relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
    let document: Value = serde_json::from_str(&document).unwrap();
    assert_eq!(
        (&document["fees"], &document["payments_url"]),
        (&fees, &json!("https://pay.example"))
    );
    assert_eq!(
        (&document["limitation"]["payment_required"], &document["nip29"]),
        (&json!(true), &json!({ "subgroups": true }))
    );
    assert!([29, 43].iter().all(|nip| {
        document["supported_nips"]
            .as_array()
            .unwrap()
            .contains(&json!(nip))
    }));

    ask(relay, "allowpubkey", json!([key(1)])).await;
    assert_eq!(members(&nodes).await, [key(1)]);
    assert!(tags(&reader.list(19004, "").await, "p").contains(&key(1)));
    // A role is deleted and made again within one second.
    for _ in 0..2 {
        ask(relay, "createrole", json!(["cook", "Cook", "Makes soup", 37, 2])).await;
        ask(relay, "assignrole", json!([key(1), "cook"])).await;
        let role = reader.list(33534, "cook").await;
        assert_eq!(
            ["label", "description", "color", "order"].map(|name| tags(&role, name).concat()),
            ["Cook", "Makes soup", "37", "2"]
        );
        assert_eq!(members(&nodes).await, [format!("{} cook", key(1))]);
        ask(relay, "deleterole", json!(["cook"])).await;
        assert_eq!(
            reader
                .find(json!({ "kinds": [33534], "#d": ["cook"] }))
                .await
                .unwrap(),
            []
        );
    }
    ask(relay, "banpubkey", json!([key(1)])).await;
    assert_eq!(members(&nodes).await, [""; 0]);
    nodes.check().await;

    let allowed = esker_nostr::Keys::from_seed(2).public();
    for running in &nodes.all {
        running
            .reloader
            .update(|rules| rules.lists.authors.allowed = [allowed].into_iter().collect())
            .await
            .unwrap();
    }
    until(async || members(&nodes).await == [key(2)]).await;
}

async fn relay_54_a_membership_ends_with_its_role_and_can_be_renewed(engine: Engine) {
    let nodes = Nodes::start(engine, closed).await;
    for code in ["hour", "more"] {
        invite(&nodes, code, |invite| {
            (invite.member_secs, invite.role) = (Some(3600), Some("moderator".into()));
        })
        .await;
    }

    let mut ada = nodes.person(0, 1).await;
    let mut bob = nodes.person(0, 2).await;
    ada.does(28934, &["claim hour"]).await;
    bob.does(28934, &["claim hour"]).await;
    assert_eq!(
        bob.send(&bob.sign(28934, &["claim more"])).await.unwrap(),
        "info: your membership was renewed"
    );

    nodes.clock.advance(3600);
    until(async || members(&nodes).await.len() < 2).await;
    assert_eq!(members(&nodes).await, [format!("{} moderator", key(2))]);
    nodes.node(0).refresh().await.unwrap();
    ada.cannot(1, &[], "blocked:").await;
    bob.does(1, &[]).await;

    nodes.clock.advance(3600);
    until(async || members(&nodes).await.is_empty()).await;
}

async fn relay_54_neither_a_ban_nor_an_undo_prolongs_a_membership_or_its_role(engine: Engine) {
    let nodes = Nodes::start(engine, closed).await;
    let commands = nodes.commands().await;
    let role = Change::new(Subject::Role, "vip", Some(Setting::Text("pays".into())));
    commands.change(role).await.unwrap();
    invite(&nodes, "hour", |invite| {
        (invite.member_secs, invite.role) = (Some(3600), Some("vip".into()));
    })
    .await;
    let decide = async |key: String, value| {
        commands
            .change(Change::new(Subject::Author, key, Some(value)))
            .await
    };
    let ban = Setting::Denied(String::new());
    let allow = Setting::Allowed(String::new());
    for (seed, value, is_undone) in [(1, &ban, true), (2, &allow, true), (3, &ban, false)] {
        nodes.person(0, seed).await.does(28934, &["claim hour"]).await;
        let change = decide(key(seed), value.clone()).await.unwrap();
        if is_undone {
            commands.undo(change).await.unwrap();
        }
    }
    assert_eq!(members(&nodes).await.len(), 2);
    for index in [0, 1] {
        nodes.node(index).refresh().await.unwrap();
    }
    nodes.clock.advance(3600);
    until(async || members(&nodes).await.is_empty()).await;
    decide(key(3), allow).await.unwrap();
    assert_eq!(members(&nodes).await, [key(3)]);

    let own = nodes.anonymous(0).await.list(13534, "").await.pubkey();
    assert!(
        decide(own.to_string(), ban)
            .await
            .unwrap_err()
            .to_string()
            .contains("own key")
    );
}

async fn relay_232_leaving_the_relay_ends_the_rooms_and_a_stranger_can_leave_one(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    invite(&nodes, "code", |_| {}).await;
    let mut operator = nodes.person(0, OPERATOR).await;
    let mut ada = nodes.person(0, 1).await;
    operator.does(9007, &["h a", "private"]).await;
    ada.does(28934, &["claim code"]).await;
    ada.does(9021, &["h a"]).await;
    ada.does(28936, &[]).await;
    assert_eq!(tags(&operator.list(39002, "a").await, "p"), [key(OPERATOR)]);

    operator.does(9000, &["h a", &format!("p {}", key(1))]).await;
    ada.cannot(9, &["h a"], "blocked").await;
    ada.does(9022, &["h a"]).await;
    assert_eq!(tags(&operator.list(39002, "a").await, "p"), [key(OPERATOR)]);
    ada.cannot(9022, &["h a"], "not a member").await;
    ada.cannot(9022, &[], "`h` tag").await;
}

async fn relay_232_a_lapse_ends_the_rooms_unless_the_clock_was_wrong(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    invite(&nodes, "hour", |invite| invite.member_secs = Some(3600)).await;
    let mut operator = nodes.person(0, OPERATOR).await;
    let mut ada = nodes.person(0, 1).await;
    operator.does(9007, &["h a", "private"]).await;
    ada.does(28934, &["claim hour"]).await;
    ada.does(9021, &["h a"]).await;

    for (now, is_listed) in [(NOW + 3600, false), (NOW + 60, true), (NOW + 3600, false)] {
        nodes.clock.set(now);
        until(async || tags(&operator.list(39002, "a").await, "p").contains(&key(1)) == is_listed).await;
    }
}

async fn relay_53_a_key_uses_an_invite_once(engine: Engine) {
    let mut nodes = Nodes::start(engine, closed).await;
    invite(&nodes, "hour", |invite| {
        (invite.uses, invite.member_secs) = (Some(2), Some(3600));
    })
    .await;
    let mut ada = nodes.person(0, 1).await;
    let requests: Vec<_> = (0..10).map(|_| ada.sign(28934, &["claim hour"])).collect();
    let answers = ada.send_all(&requests).await;
    assert!(
        answers[1..]
            .iter()
            .all(|answer| answer.as_ref().unwrap().starts_with("duplicate:"))
    );
    nodes.restart(1).await;
    nodes.clock.advance(1800);
    let mut ada = nodes.person(1, 1).await;
    ada.does(28936, &[]).await;
    ada.does(28934, &["claim hour"]).await;
    let commands = nodes.commands().await;
    let until_then = commands.member_until(&esker_nostr::Keys::from_seed(1).public());
    assert_eq!((commands.invites()[0].used, until_then), (1, Some(NOW + 3600)));
    nodes.clock.advance(1800);
    until(async || members(&nodes).await.is_empty()).await;
    ada.cannot(28934, &["claim hour"], "already used this invite code")
        .await;
    let mut bob = nodes.person(0, 2).await;
    bob.does(28934, &["claim hour"]).await;
    // The invite is used up now.
    bob.does(28936, &[]).await;
    bob.does(28934, &["claim hour"]).await;
    let removal = esker_relay::internal::Change::new(esker_relay::internal::Subject::Author, key(2), None);
    nodes.commands().await.change(removal).await.unwrap();
    bob.cannot(28934, &["claim hour"], "already used this invite code")
        .await;

    invite(&nodes, "role", |invite| {
        (invite.role, invite.expires) = (Some("moderator".into()), Some(NOW + 4000));
    })
    .await;
    bob.does(28934, &["claim role"]).await;
    bob.does(28936, &[]).await;
    bob.does(28934, &["claim role"]).await;
    assert_eq!(members(&nodes).await, [key(2)]);
    bob.does(28936, &[]).await;
    nodes.clock.set(NOW + 4000);
    bob.cannot(28934, &["claim role"], "already used this invite code")
        .await;
}

async fn relay_113_a_burst_of_members_dates_no_list_far_ahead(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    invite(&nodes, "all", |_| {}).await;
    let mut ada = nodes.person(0, 1).await;
    ada.does(9007, &["h a"]).await;
    for seed in 10..50 {
        let mut person = nodes.person(usize::from(seed % 2 == 0), seed).await;
        person.does(28934, &["claim all"]).await;
        person.does(9021, &["h a"]).await;
    }

    let lists = [(13534, "", "member", 41), (39002, "a", "p", 41)];
    for (kind, name, tag, members) in lists {
        let list = ada.list(kind, name).await;
        assert_eq!((list.created_at(), tags(&list, tag).len()), (NOW + 30, members));
    }

    // Those who have the first version of that date get a later one.
    nodes.clock.advance(1);
    for (kind, name, tag, members) in lists {
        until(async || ada.list(kind, name).await.created_at() == NOW + 31).await;
        let list = ada.list(kind, name).await;
        assert_eq!((&*list.content(), tags(&list, tag).len()), ("", members));
    }

    let mut last = nodes.person(0, 49).await;
    last.does(28936, &[]).await;
    last.does(28934, &["claim all"]).await;
    let notices = ada
        .find(json!({ "kinds": [8000, 8001], "#p": [key(49)] }))
        .await
        .unwrap();
    assert_eq!(
        notices
            .iter()
            .map(|notice| (notice.kind(), notice.created_at() - NOW))
            .collect::<Vec<_>>(),
        [(8000, 2), (8001, 1), (8000, 0)]
    );
    nodes.check().await;
}

async fn relay_55_a_community_takes_the_zap_receipts_of_its_members(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    invite(&nodes, "all", |_| {}).await;
    let mut ada = nodes.person(0, 1).await;
    let mut wallet = nodes.anonymous(0).await;
    ada.does(28934, &["claim all"]).await;
    nodes.person(0, 2).await.does(28934, &["claim all"]).await;
    ada.does(9007, &["h a", "restricted", "supported_kinds 9"]).await;
    let [to_ada, to_bob, to_stranger] = [1, 2, 3].map(super::rooms::p);
    wallet.does(9735, &[&to_ada]).await;
    wallet.does(9735, &[&to_ada, "h a"]).await;
    wallet
        .cannot(9735, &[&to_bob, "h a"], "only members may write")
        .await;
    wallet.cannot(9735, &[&to_stranger], "blocked:").await;
    wallet.cannot(1, &[&to_ada], "blocked:").await;
}
