//! The console's actions happen once, say what they did, and can be taken back (RELAY-260, 261, 267 to 270).

use esker_coord_runtime::engine;
use esker_db_sqlite::rusqlite::Connection;
use esker_nostr::Filter;
use esker_relay::{
    Direction, Mirror,
    internal::{Change, Invite, Operator, Subject, Value},
};
use serde_json::json;
use tokio::net::TcpListener;

use super::{
    browser::{Browser, MODERATOR, form_of, has, text},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{OPERATOR, ask, send},
    support::{id, key, note, patiently, sign, until},
};

on_every_engine! {
    relay_260_a_repeated_action_is_not_recorded_and_one_undo_restores,
    relay_260_the_undo_of_a_repeated_ban_restores_what_was_before_the_first,
    relay_260_forms_for_invites_and_rooms_act_once,
    relay_261_the_description_form_writes_only_valid_edits,
    relay_267_a_persons_page_takes_away_a_role_and_a_membership,
    relay_267_only_an_admin_adds_and_removes_the_members_of_a_room,
    relay_268_a_mirror_is_restarted_from_any_node,
    relay_269_an_invite_gives_its_role_to_a_member_and_its_link_is_a_code,
    relay_270_pages_name_rooms_events_and_rights_plainly,
}

const ALREADY: &str = "Nothing was changed: this was done already.";

async fn relay_260_a_repeated_action_is_not_recorded_and_one_undo_restores(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let (one, two) = (nodes.relay(0), nodes.relay(1));
    let events = [1, 2, 3].map(|seed| note(seed, 0, "spam"));
    one.store(&events).await;
    let (admin, moderator) = (
        Browser::of(&nodes, OPERATOR).await,
        Browser::of(&nodes, MODERATOR).await,
    );

    let removal = format!(
        "choice=event+deny&entry={}&entry={}",
        id(&events[0]),
        id(&events[1])
    );
    let confirmed = format!("{removal}&confirmed=yes");
    let pages: [_; 3] = tokio::join!(
        admin.submit(one, "/change", &confirmed),
        admin.submit(one, "/change", &confirmed),
        moderator.submit(two, "/change", &confirmed)
    )
    .into();
    assert_eq!(
        pages.iter().filter(|page| page.contains(ALREADY)).count(),
        2,
        "{pages:?}"
    );
    has(&admin.submit(two, "/change", &removal).await, &[ALREADY]);
    let changes = admin.sees(two, "/changes", "2 events hidden").await;
    assert_eq!(changes.matches("banned 2 events").count(), 1);

    let undo = form_of(&admin.html(one, "/changes").await, "Undo");
    let more = format!("{confirmed}&entry={}", id(&events[2]));
    has(
        &admin.submit(one, "/change", &more).await,
        &["banned the event", "left out 2 changes"],
    );
    admin.submit(one, "/undo", &undo).await;
    has(
        &moderator.submit(two, "/undo", &undo).await,
        &["this was undone already"],
    );
    admin.sees(one, "/changes", "2 events restored").await;
    let stored = one
        .store
        .contains(events.iter().map(esker_nostr::EventFields::id).collect());
    assert_eq!(stored.await.unwrap(), [true, true, false]);
}

async fn relay_260_the_undo_of_a_repeated_ban_restores_what_was_before_the_first(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    relay.store(&[note(1, 0, "spam")]).await;
    ask(relay, "allowpubkey", json!([key(1), "a friend"])).await;
    ask(relay, "banpubkey", json!([key(1), "first"])).await;
    let commands = nodes.commands().await;
    let ban = Change::new(Subject::Author, key(1), Some(Value::Denied("second".into())));
    let browser = Browser::of(&nodes, OPERATOR).await;
    browser.sees(relay, "/changes", "1 event hidden").await;

    commands.undo(commands.change(ban).await.unwrap()).await.unwrap();
    browser.sees(relay, "/changes", "1 event restored").await;
    let allowed = ask(relay, "listallowedpubkeys", json!([])).await;
    assert_eq!(allowed, json!([{ "pubkey": key(1), "reason": "a friend" }]));
}

async fn relay_260_forms_for_invites_and_rooms_act_once(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    let mut owner = nodes.person(0, 1).await;
    owner.does(9007, &["h club"]).await;
    owner.does(9009, &["h club", "code sesame"]).await;

    let invite = form_of(&browser.html(relay, "/invites").await, "Create an invite");
    for (path, form, done) in [
        ("/invites", &*invite, "Send this link"),
        (
            "/invites",
            &invite.replace("code=", "delete="),
            "Deleted the invite.",
        ),
        ("/rooms", "action=revoke&id=club&code=sesame", "Revoked the code."),
        ("/rooms", "action=delete&id=club", "Deleted the room."),
    ] {
        has(&browser.submit(relay, path, form).await, &[done]);
        has(
            &browser.submit(nodes.relay(1), path, form).await,
            &["Nothing was changed", "already"],
        );
    }
    assert_eq!(ask(relay, "listclaims", json!([])).await, json!([]));
}

async fn relay_261_the_description_form_writes_only_valid_edits(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    let shown = form_of(&browser.html(relay, "/settings").await, "Save").replace(' ', "+");
    ask(relay, "changerelayname", json!(["Harbour"])).await;

    for (edits, reason) in [
        ("name=+&description=typed", "must not be empty"),
        (
            "name=Test+relay&description=typed&icon=not+a+url",
            "must be a URL",
        ),
    ] {
        let (status, page) = browser
            .post(relay, "/settings", &format!("{shown}&{edits}"))
            .await;
        assert_eq!(status, 400);
        has(&page, &[reason, "value=\"typed\""]);
    }
    assert!(!browser.html(relay, "/settings").await.contains("typed"));
    let blank = Change::new(Subject::Relay, "name", Some(Value::Text(" ".into())));
    assert!(nodes.commands().await.change(blank).await.is_err());

    let form = format!("{shown}&name=Test+relay&description=typed&icon=https://example.com/a.png");
    browser.submit(relay, "/settings", &form).await;
    has(&browser.submit(relay, "/settings", &form).await, &[ALREADY]);
    has(
        &browser.html(relay, "/settings").await,
        &[
            "value=\"Harbour\"",
            "value=\"typed\"",
            "value=\"https://example.com/a.png\"",
        ],
    );
}

async fn relay_267_a_persons_page_takes_away_a_role_and_a_membership(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let relay = nodes.relay(0);
    let browser = Browser::of(&nodes, OPERATOR).await;
    let path = format!("/author/{}", key(1));
    let mut person = nodes.person(0, 1).await;
    let mut join = async |code: &str| {
        let mut invite = Invite::new(Some(code.into()), Operator::Local);
        invite.role = Some("moderator".into());
        nodes.commands().await.invite(invite).await.unwrap();
        person.does(28934, &[&format!("claim {code}")]).await;
        browser.html(relay, &path).await
    };

    let page = join("first").await;
    assert!(!page.contains("Make a member"), "{page}");
    browser.submit(relay, "/undo", &form_of(&page, "Undo")).await;
    has(
        &browser.read(relay, &path).await,
        &["0 events stored npub1", "Make a member"],
    );

    let page = join("second").await;
    let revocation = form_of(&page, "Take away <bdi>moderator</bdi>").replace(' ', "+");
    has(
        &browser.submit(relay, "/change", &revocation).await,
        &["revoked the role moderator"],
    );
    has(&browser.submit(relay, "/change", &revocation).await, &[ALREADY]);

    nodes
        .person(0, OPERATOR)
        .await
        .does(9007, &["h club", "private"])
        .await;
    browser
        .submit(relay, "/rooms", &format!("action=add&id=club&key={}", key(1)))
        .await;
    let question = browser
        .post(relay, "/change", &form_of(&page, "Remove the member…"))
        .await
        .1;
    has(
        &text(&question),
        &[
            "They also leave all rooms",
            "valid invite that they have not used",
        ],
    );
    let removal = form_of(&question, "Remove 1 member");
    has(
        &browser.submit(relay, "/change", &removal).await,
        &["ended the membership of"],
    );
    has(&browser.submit(relay, "/change", &removal).await, &[ALREADY]);
    has(
        &browser.read(relay, "/rooms?id=club").await,
        &["private 1 member"],
    );
}

async fn relay_267_only_an_admin_adds_and_removes_the_members_of_a_room(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(1);
    nodes
        .person(0, 1)
        .await
        .does(9007, &["h club", "private", "restricted"])
        .await;
    let (admin, moderator) = (
        Browser::of(&nodes, OPERATOR).await,
        Browser::of(&nodes, MODERATOR).await,
    );
    let form = |action: &str| format!("action={action}&id=club&key={}", key(2));
    let mut guest = nodes.person(0, 2).await;

    assert_eq!(moderator.post(relay, "/rooms", &form("add")).await.0, 403);
    guest.cannot(9, &["h club"], "restricted").await;
    has(
        &admin.submit(relay, "/rooms", &form("add&role=moderator")).await,
        &["in the room as moderator", "Take away the role"],
    );
    has(
        &admin.submit(relay, "/rooms", &form("add&role=member")).await,
        &["2 members", "in the room as member"],
    );
    guest.does(9, &["h club"]).await;

    assert_eq!(moderator.post(relay, "/rooms", &form("remove")).await.0, 403);
    has(
        &admin.submit(relay, "/rooms", &form("remove")).await,
        &["1 member", "Removed npub1"],
    );
    guest.cannot(9, &["h club"], "restricted").await;
    nodes.check().await;
}

async fn relay_268_a_mirror_is_restarted_from_any_node(engine: Engine) {
    // The other relay accepts connections and stays silent, so the mirror never dials again by itself in time.
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", other.local_addr().unwrap());
    let mirror = Mirror::new(url, Direction::Down, Filter::default());
    let nodes = Nodes::start(engine, move |builder| builder.mirror(mirror.clone())).await;
    let browser = Browser::of(&nodes, OPERATOR).await;
    let moderator = Browser::of(&nodes, MODERATOR).await;

    let mut connection = patiently(other.accept()).await.unwrap().0;
    for node in [0, 1] {
        let relay = nodes.relay(node);
        browser.sees(relay, "/work", "Retry now").await;
        let form = form_of(&browser.html(relay, "/work").await, "Retry now").replace(' ', "+");
        assert_eq!(moderator.post(relay, "/work", &form).await.0, 403);
        has(
            &browser.submit(relay, "/work", &form).await,
            &["Asked the mirror"],
        );

        patiently(tokio::io::copy(&mut connection, &mut tokio::io::sink()))
            .await
            .unwrap();
        let page = browser.read(relay, "/work").await;
        assert!(
            !page.contains("interrupted"),
            "the connection has timed out instead: {page}"
        );
        connection = patiently(other.accept()).await.unwrap().0;
    }
}

async fn relay_269_an_invite_gives_its_role_to_a_member_and_its_link_is_a_code(engine: Engine) {
    let nodes = Nodes::start(engine, community).await;
    let relay = nodes.relay(0);
    let commands = nodes.commands().await;
    for (code, member_secs) in [("a&b", None), ("month", Some(30 * 86_400))] {
        let mut invite = Invite::new(Some(code.into()), Operator::Local);
        (invite.role, invite.member_secs) = (Some("moderator".into()), member_secs);
        commands.invite(invite).await.unwrap();
    }
    ask(relay, "allowpubkey", json!([key(1), "a friend"])).await;
    let browser = Browser::of(&nodes, OPERATOR).await;
    let mut member = nodes.person(0, 1).await;

    member
        .cannot(28934, &["claim month"], "your membership has no end")
        .await;
    let claim = "claim https://relay.example/join?r=wss%3A%2F%2Frelay.example&c=a%26b";
    member.does(28934, &[claim]).await;
    let members = browser.read(relay, "/members").await;
    has(&members, &["member moderator", "a friend"]);
    assert!(!members.contains("Ends in"), "{members}");

    // The code works once for each key, so it cannot bring back a role that was taken away.
    ask(relay, "unassignrole", json!([key(1), "moderator"])).await;
    member.does(28934, &[claim]).await;
    assert!(!browser.read(relay, "/members").await.contains("member moderator"));
}

async fn relay_270_pages_name_rooms_events_and_rights_plainly(engine: Engine) {
    let remedy = format!("{}the end of the remedy", "advice ".repeat(100));
    let nodes = Nodes::start(engine, move |builder| {
        let remedy = remedy.clone();
        let service = esker_relay::Service::on_every_node("wordy", |_| std::future::pending());
        community(builder).service(service.status(move || remedy.clone()))
    })
    .await;
    let relay = nodes.relay(0);
    let mut client = relay.connect().await;
    for (id, name) in [("blank", " "), ("one", "Club"), ("two", "Club")] {
        assert!(
            client
                .publish(&sign(1, 9007, &[vec!["h", id], vec!["name", name]], ""))
                .await
                .0
        );
    }
    let (admin, moderator) = (
        Browser::of(&nodes, OPERATOR).await,
        Browser::of(&nodes, MODERATOR).await,
    );

    has(
        &admin.read(relay, "/rooms").await,
        &["blank 1 member Club one 1 member Club two 1 member"],
    );
    has(
        &admin.read(relay, "/rooms?id=one").await,
        &["Room created", "Member added to a room"],
    );
    has(&admin.read(relay, "/work").await, &["the end of the remedy"]);
    has(
        &moderator.read(relay, "/invites").await,
        &["Only admins see those of others"],
    );
    let landing = send(relay, "GET / HTTP/1.1", "").await.1;
    assert!(
        landing.contains("You need no invite") && !landing.contains("Ask the operator"),
        "{landing}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cd_11_the_work_page_reads_one_page_of_fifty_thousand_schedules() {
    let nodes = Nodes::start(Engine::Sqlite, |builder| builder).await;
    let (relay, store) = (nodes.relay(0), nodes.node(0).coordination());
    let browser = Browser::of(&nodes, OPERATOR).await;
    let reads = || {
        engine(store)
            .counters()
            .iter()
            .find(|(name, _)| *name == "reads")
            .unwrap()
            .1
    };
    store
        .schedule("user-00000", "@every 1d", "mails", "{}")
        .await
        .unwrap();
    store.pause_schedule("user-00000").await.unwrap();
    let cost = async || {
        let before = reads();
        assert!(browser.html(relay, "/work").await.len() < 200_000);
        reads() - before
    };
    // Background work can only add reads.
    let with_one = cost().await.min(cost().await).min(cost().await);

    let columns =
        "spec, next_at, queue, priority, max_attempts, visibility_timeout_s, backoff_base_s, payload, paused";
    let copy = format!(
        "WITH RECURSIVE numbers (number) AS (SELECT 1 UNION ALL SELECT number + 1 FROM numbers WHERE number < 49999) \
         INSERT INTO esker_schedules (name, {columns}) \
         SELECT format('user-%05d', number), {columns} FROM numbers, esker_schedules WHERE name = 'user-00000'"
    );
    let database = Connection::open(nodes.folder.path().join("esker.db")).unwrap();
    assert_eq!(database.execute(&copy, []), Ok(49_999));

    until(async || cost().await <= with_one).await;
    has(
        &browser.read(relay, "/work?schedules=&after=user-00049").await,
        &["Schedules", "user-00099"],
    );
}
