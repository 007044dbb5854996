//! Which forms and invites ask for what is in force already (RELAY-260, 269).

use esker_relay::internal::{Change, Invite, Operator, Subject, Value};
use serde_json::json;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{OPERATOR, ask},
    support::{id, key, note, sign},
};

on_every_engine! {
    relay_260_another_reason_is_a_repeat_but_another_decision_is_not,
    relay_260_a_selection_names_and_counts_its_one_repeated_entry,
    relay_260_adding_a_member_again_is_new_only_while_the_membership_has_an_end,
    relay_260_an_admins_ban_is_new_if_a_moderators_does_not_reach_the_event,
    relay_260_the_undo_of_a_third_ban_restores_what_was_before_the_first,
    relay_260_an_undo_leaves_out_and_counts_what_was_undone_meanwhile,
    relay_260_an_undo_counts_both_its_repeated_and_its_spared_changes,
    relay_260_each_form_of_a_room_acts_once,
    relay_269_only_a_member_who_lacks_the_role_uses_up_a_valid_invite,
}

const ALREADY: &str = "this was done already";

async fn is_repeat(browser: &Browser, nodes: &Nodes, form: &str) -> bool {
    let page = browser.submit(nodes.relay(0), "/change", form).await;
    page.contains(ALREADY)
}

fn membership(person: u64) -> Change {
    Change::new(Subject::Author, key(person), Some(Value::Allowed(String::new())))
}

async fn relay_260_another_reason_is_a_repeat_but_another_decision_is_not(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let browser = Browser::of(&nodes, OPERATOR).await;

    for (subject, entry) in [("author", key(1)), ("word", "casino".to_owned())] {
        for (decision, expected) in [
            ("clear", true),
            ("deny&reason=first", false),
            ("deny&reason=second", true),
            ("allow&reason=first", false),
            ("allow&reason=second", true),
            ("clear", false),
        ] {
            let form = format!("subject={subject}&entry={entry}&decision={decision}");
            assert_eq!(is_repeat(&browser, &nodes, &form).await, expected, "{form}");
        }
    }

    // An entry is compared in its normalised form.
    assert!(!is_repeat(&browser, &nodes, "subject=word&entry=casino&decision=deny").await);
    assert!(is_repeat(&browser, &nodes, "subject=word&entry=CASINO&decision=deny").await);
}

async fn relay_260_a_selection_names_and_counts_its_one_repeated_entry(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    ask(relay, "banpubkey", json!([key(1)])).await;
    let selection = |people: [u64; 3]| {
        let entries = people.map(key).join("&entry=");
        format!("choice=author+deny&entry={entries}")
    };

    let question = browser.post(relay, "/change", &selection([1, 2, 3])).await.1;
    has(&text(&question), &["Ban 2 authors?", "Left out", ALREADY]);
    let confirmed = format!("{}&confirmed=yes", selection([1, 2, 3]));
    has(
        &browser.submit(relay, "/change", &confirmed).await,
        &["banned 2 authors", "left out 1 change that"],
    );

    let all_new = format!("{}&confirmed=yes", selection([4, 5, 5]));
    let page = browser.submit(relay, "/change", &all_new).await;
    has(&page, &["banned 2 authors"]);
    assert!(!page.contains("left out"), "{page}");
}

async fn relay_260_adding_a_member_again_is_new_only_while_the_membership_has_an_end(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    let commands = nodes.commands().await;
    commands.allow_for(membership(1), 86_400).await.unwrap();
    browser.sees(relay, "/members", "Ends in").await;

    let form = format!("subject=author&entry={}&decision=allow", key(1));
    assert!(!is_repeat(&browser, &nodes, &form).await);
    assert!(!browser.read(relay, "/members").await.contains("Ends in"));
    assert!(is_repeat(&browser, &nodes, &form).await);
}

async fn relay_260_an_admins_ban_is_new_if_a_moderators_does_not_reach_the_event(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let admin = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;
    let event = note(OPERATOR, 0, "late");
    let form = format!("subject=event&entry={}&decision=deny", id(&event));

    // The relay does not know the event's author yet.
    assert!(!is_repeat(&moderator, &nodes, &form).await);
    nodes.relay(0).store(&[event]).await;
    assert!(is_repeat(&moderator, &nodes, &form).await);
    assert!(!is_repeat(&admin, &nodes, &form).await);
}

async fn relay_260_the_undo_of_a_third_ban_restores_what_was_before_the_first(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let commands = nodes.commands().await;
    let ban = |reason: &str| Change::new(Subject::Author, key(1), Some(Value::Denied(reason.into())));
    commands.change(membership(1)).await.unwrap();
    commands.change(ban("first")).await.unwrap();
    commands.change(ban("second")).await.unwrap();
    let third = commands.change(ban("third")).await.unwrap();

    commands.undo(third).await.unwrap();
    assert_eq!(
        commands.entries(Subject::Author),
        [(key(1), Value::Allowed(String::new()))]
    );
}

async fn ban_four_authors(browser: &Browser, nodes: &Nodes) {
    let entries = [1, 2, 3, 4].map(key).join("&entry=");
    let form = format!("choice=author+deny&confirmed=yes&entry={entries}");
    browser.submit(nodes.relay(0), "/change", &form).await;
}

async fn relay_260_an_undo_leaves_out_and_counts_what_was_undone_meanwhile(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    ban_four_authors(&browser, &nodes).await;
    let undo = form_of(&browser.html(relay, "/changes").await, "Undo");
    ask(relay, "unbanpubkey", json!([key(2)])).await;

    has(
        &browser.submit(relay, "/undo", &undo).await,
        &[
            "lifted the ban on 3 authors",
            "left out 1 change that had been undone already",
        ],
    );
    assert_eq!(ask(relay, "listbannedpubkeys", json!([])).await, json!([]));
    has(
        &browser.submit(relay, "/undo", &undo).await,
        &["this was undone already"],
    );
}

async fn relay_260_an_undo_counts_both_its_repeated_and_its_spared_changes(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    ban_four_authors(&browser, &nodes).await;
    ask(relay, "banpubkey", json!([key(1), "the leader"])).await;
    let undo = form_of(&browser.html(relay, "/changes").await, "Undo 3 of 4");
    ask(relay, "unbanpubkey", json!([key(2)])).await;

    has(
        &browser.submit(relay, "/undo", &undo).await,
        &[
            "lifted the ban on 2 authors",
            "left out 1 change that",
            "left 1 change in place",
        ],
    );
}

async fn relay_260_each_form_of_a_room_acts_once(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    ask(relay, "allowpubkey", json!([key(1)])).await;
    let mut owner = nodes.person(0, 1).await;
    for room in ["h kept", "h back", "h gone"] {
        owner.does(9007, &[room]).await;
    }
    for room in ["h back", "h gone"] {
        owner.does(9008, &[room]).await;
    }
    relay.store(&[sign(1, 9, &[vec!["h", "lost"]], "")]).await;

    let people = format!("key={}&admin={}", key(2), key(1));
    for (action, room, done) in [
        ("add", "kept", "counts only once they are a member of the relay"),
        ("remove", "kept", "Removed "),
        ("undelete", "back", "Brought back the room"),
        ("delete", "gone", "Freed the room"),
        ("purge", "gone", "Purged the room"),
        ("adopt", "lost", "Adopted the room"),
    ] {
        let form = format!("action={action}&id={room}&{people}");
        has(&browser.submit(relay, "/rooms", &form).await, &[done]);
        has(
            &browser.submit(relay, "/rooms", &form).await,
            &["Nothing was changed", "already"],
        );
    }
}

async fn relay_269_only_a_member_who_lacks_the_role_uses_up_a_valid_invite(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let commands = nodes.commands().await;
    for (code, member_secs) in [("once", None), ("month", Some(30 * 86_400))] {
        let mut invite = Invite::new(Some(code.into()), Operator::Local);
        invite.uses = Some(1);
        invite.role = Some("moderator".into());
        invite.member_secs = member_secs;
        commands.invite(invite).await.unwrap();
    }
    for person in [1, 2, 3] {
        commands.change(membership(person)).await.unwrap();
    }
    commands.allow_for(membership(4), 86_400).await.unwrap();
    ask(nodes.relay(0), "assignrole", json!([key(1), "moderator"])).await;

    for (person, claim, expected) in [
        (1, "claim once", "already a member"),
        (1, "claim month", "already a member"),
        (2, "claim once", "you now have the role moderator"),
        (3, "claim once", "already a member"),
        (4, "claim month", "your membership was renewed"),
    ] {
        let mut member = nodes.person(0, person).await;
        let request = member.sign(28934, &[claim]);
        has(&member.send(&request).await.unwrap(), &[expected]);
    }
}
