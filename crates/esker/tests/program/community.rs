//! The commands for members and rooms (RELAY-53, 57, 58, 60).

mod private_sources;
mod replies;

use esker_coord::Clock;
use esker_nostr::{Event, EventFields, Keys, testing::unsigned};
use esker_testing::postgres::Database;
use serde_json::json;

use crate::support::{Client, Folder, Relay, lines, until};

const COMMUNITY: &str = "members.enabled = true\nrooms.enabled = true\nsearch.enabled = false\n";

fn community(more: &str) -> Folder {
    let folder = Folder::new();
    folder.write("esker.toml", format!("{COMMUNITY}{more}"));
    folder
}

fn keys(seed: u8) -> Keys {
    Keys::from_secret([seed; 32]).unwrap()
}

/// Each tag has its elements between spaces.
fn sign(seed: u8, kind: u16, tags: &[&str]) -> Event {
    let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
    keys(seed).sign(kind, Clock::system().now(), &tags, &fastrand::u64(..).to_string())
}

/// Makes a private room of the admin 1 and the moderator 2, from which 3 was removed. Returns its message, and one that was deleted.
async fn fill(relay: &Relay) -> (Event, Event) {
    let mut client = Client::connect(relay).await;
    let kept = sign(2, 9, &["h pond"]);
    let spam = sign(3, 9, &["h pond"]);
    for event in [
        sign(1, 9007, &["h pond", "name Pond", "private", "restricted"]),
        sign(
            1,
            9000,
            &[
                "h pond",
                &format!("p {} moderator", keys(2).public()),
                &format!("p {}", keys(3).public()),
            ],
        ),
        kept.clone(),
        spam.clone(),
        sign(2, 9005, &["h pond", &format!("e {}", spam.id())]),
        sign(2, 9001, &["h pond", &format!("p {}", keys(3).public())]),
    ] {
        client.offer(&event).await.unwrap();
    }
    (kept, spam)
}

/// Asserts that a relay has that room.
async fn has_the_room(folder: &Folder, spam: &Event) {
    let admins = [keys(1).public().to_string()];
    let room = json!({ "id": "pond", "name": "Pond", "flags": ["private", "restricted"], "parent": null, "members": 2, "admins": admins });
    assert_eq!(folder.json(&["room", "list"]), json!([room]));

    let relay = Relay::start(folder, &[]);
    for (seed, messages) in [(2, 1), (3, 0)] {
        assert_eq!(
            Client::connect_as(&relay, &keys(seed))
                .await
                .count(json!({ "kinds": [9] }))
                .await,
            messages
        );
    }

    let mut client = Client::connect(&relay).await;
    assert!(
        client
            .offer(&sign(3, 9021, &["h pond"]))
            .await
            .unwrap_err()
            .contains("you were removed")
    );
    client
        .offer(&sign(2, 9000, &["h pond", &format!("p {}", keys(3).public())]))
        .await
        .unwrap();

    assert!(
        client
            .offer(spam)
            .await
            .unwrap_err()
            .contains("a moderator has deleted")
    );
    folder.ok(&["check"]);
}

/// Asserts how many answers a member of that room sees, and a stranger.
async fn keeps_answers_private(folder: &Folder, answers: [u64; 2]) {
    let relay = Relay::start(folder, &[]);
    for (seed, expected) in [2, 9].into_iter().zip(answers) {
        let mut client = Client::connect_as(&relay, &keys(seed)).await;
        assert_eq!(client.count(json!({ "kinds": [7, 1111] })).await, expected);
    }
}

#[tokio::test]
async fn relay_60_a_room_moves_in_with_its_members_roles_and_deletions() {
    let old = community("");
    let new = community("");
    let relay = Relay::start(&old, &[]);
    let (kept, spam) = fill(&relay).await;
    let refused = new.run(&["room", "move-in", &relay.url, "pond"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("--key-file") && !refused.stderr.contains("ERROR"),
        "{refused:?}"
    );
    assert!(!new.path("esker.db").exists());

    new.write("member.key", "02".repeat(32));
    let arguments = ["room", "move-in", &relay.url, "pond", "--key-file", "member.key"];
    assert!(new.json(&arguments)["copied"].as_u64().unwrap() >= 6);
    assert_eq!(new.json(&arguments)["copied"], 0);

    let mut client = Client::connect(&relay).await;
    let late = sign(1, 9, &["h pond"]);
    client.offer(&late).await.unwrap();
    assert_eq!(new.json(&arguments)["copied"], 1);
    client
        .offer(&sign(1, 9005, &["h pond", &format!("e {}", late.id())]))
        .await
        .unwrap();
    assert_eq!(new.json(&arguments)["copied"], 1);

    let reply = sign(1, 1111, &[&format!("E {}", kept.id())]);
    for answer in [
        &reply,
        &sign(2, 7, &[&format!("e {}", reply.id())]),
        &sign(2, 7, &[&format!("e {}", late.id())]),
    ] {
        client.offer(answer).await.unwrap();
    }
    assert_eq!(new.json(&arguments)["copied"], 3);
    has_the_room(&new, &spam).await;
    keeps_answers_private(&new, [3, 0]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_57_a_copy_has_the_rooms_and_a_sync_only_what_is_public() {
    let old = community("");
    let database = Database::new();
    let relay = Relay::start(&old, &[]);
    let (kept, spam) = fill(&relay).await;
    // The second answer outlives what it answers.
    let reply = sign(1, 1111, &[&format!("E {}", kept.id())]);
    let [reaction, deletion] = [7, 5].map(|kind| sign(1, kind, &[&format!("e {}", reply.id())]));
    let mut client = Client::connect(&relay).await;
    for event in [&reply, &reaction, &deletion] {
        client.offer(event).await.unwrap();
    }
    old.ok(&["copy", &database.url()]);
    let copy = community(&format!("store = {:?}", database.url()));
    has_the_room(&copy, &spam).await;
    keeps_answers_private(&copy, [1, 0]).await;

    let other = Folder::new();
    let plain = Relay::start(&other, &[]);
    old.run(&["sync", "--direction", "up", &plain.url]);
    let sent = other.ok(&["export"]);
    assert!(
        sent.contains(r#""kind":39000"#)
            && !sent.contains(&kept.id().to_string())
            && !sent.contains(r#""kind":7,"#),
        "{sent}"
    );

    old.ok(&["delete", r#"{"kinds":[39002]}"#]);
    let checked = old.run(&["check"]);
    assert!(
        checked.code == Some(1) && checked.stdout.contains("kind 39002 for `pond`"),
        "{checked:?}"
    );
    old.ok(&["check", "--repair"]);
    old.ok(&["check"]);
}

#[tokio::test]
async fn relay_53_an_operator_invites_on_the_command_line() {
    let off = Folder::new().run(&["invite", "create"]);
    assert!(
        off.code == Some(2) && off.stderr.contains("members.enabled"),
        "{off:?}"
    );

    let folder = community(
        "policy.writers = 'allowed'\nmembers.fees = { admission = [{ amount = 21, unit = 'sats' }] }",
    );
    let code = folder.ok(&["invite", "create", "--role", "moderator", "--membership", "30d"]);
    assert_eq!(folder.run(&["invite", "create", "--role", "cook"]).code, Some(2));
    let relay = Relay::start(&folder, &[]);
    assert!(
        relay
            .request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "")
            .contains(r#""amount":21"#)
    );
    let mut client = Client::connect(&relay).await;
    let claim = format!("claim {}", code.trim());
    client.offer(&sign(1, 28934, &[&claim])).await.unwrap();
    client.offer(&sign(1, 1, &[])).await.unwrap();
    assert!(
        client
            .offer(&sign(2, 28934, &[&claim]))
            .await
            .unwrap_err()
            .contains("used up")
    );
    let invite = &folder.json(&["invite", "list"])[0];
    assert_eq!((&invite["used"], &invite["open"]), (&json!(1), &json!(false)));
    assert!(folder.json(&["allow"])[0]["until"].as_i64().unwrap() > Clock::system().now() + 29 * 86_400);

    let guest = keys(3).public().to_string();
    folder.ok(&["allow", &guest, "--for", "1s"]);
    crate::support::until(async || client.count(json!({ "kinds": [8001], "#p": [guest] })).await == 1).await;
    folder.ok(&["allow", &guest, "--for", "0"]);
    let allowed = folder.json(&["allow"]);
    let entry = allowed
        .as_array()
        .unwrap()
        .iter()
        .find(|entry| entry["entry"] == guest);
    assert_eq!(entry.unwrap().get("until"), None);
    folder.ok(&["invite", "delete", code.trim()]);
    assert_eq!(folder.json(&["invite", "list"]), json!([]));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_57_the_state_is_neither_deleted_nor_exported() {
    let database = Database::new();
    for folder in [community(""), community(&format!("store = {:?}", database.url()))] {
        fill(&Relay::start(&folder, &[])).await;
        let rooms = folder.json(&["room", "list"]);
        let exported = folder.run(&["export"]);
        assert!(
            exported.stdout.contains(r#""kind":9,"#)
                && !exported.stdout.contains(r#""kind":9029"#)
                && exported.stdout.contains(r#""limited":{"room":"pond"}"#),
            "{exported:?}"
        );
        let events = exported.stdout.lines().count();
        assert_eq!(folder.json(&["delete", r#"{"kinds":[9029]}"#])["deleted"], 0);
        assert_eq!(
            folder.json(&["delete", r#"{"since":1}"#, "--dry-run"])["would_delete"],
            events
        );
        assert_eq!(folder.json(&["delete", r#"{"since":1}"#])["deleted"], events);
        assert_eq!(folder.json(&["room", "list"]), rooms);
    }
}

#[tokio::test]
async fn relay_115_sync_and_move_in_store_only_what_a_room_takes() {
    let folder = community("");
    let other = community("");
    let relay = Relay::start(&folder, &[]);
    fill(&relay).await;
    let plain = Folder::new();
    let put = sign(9, 9000, &["h pond", &format!("p {} admin", keys(9).public())]);
    let taken = [
        keys(2).sign(9, 1_700_000_000, &[vec!["h", "pond"]], ""),
        sign(9, 1, &[]),
    ];
    let refused = [sign(9, 9, &["h pond"]), put];
    let further = [
        sign(3, 9, &["h pond"]),
        sign(2, 9, &["h none"]),
        sign(1, 9008, &["h pond"]),
    ];
    plain.pipe(
        &["import", "-"],
        &lines(taken.iter().chain(&refused).chain(&further)),
    );
    let source = Relay::start(&plain, &[]);
    let synced = folder.run(&["sync", &source.url]);
    assert!(
        synced.code == Some(3) && synced.stdout.contains("held back, for example"),
        "{synced:?}"
    );
    assert!(synced.stderr.contains("signs its own lists"), "{synced:?}");
    let has = |folder: &Folder, event: &Event| folder.ok(&["export"]).contains(&event.id().to_string());
    assert!(taken.iter().all(|event| has(&folder, event)));
    assert!(!refused.iter().chain(&further).any(|event| has(&folder, event)));

    folder.pipe(&["import", "-"], &lines(&refused));
    other.write("member.key", "02".repeat(32));
    let arguments = ["room", "move-in", &relay.url, "pond", "--key-file", "member.key"];
    let moved = other.run(&arguments);
    assert!(
        moved.code == Some(3) && moved.stderr.contains("held back 2 events"),
        "{moved:?}"
    );
    assert!(has(&other, &taken[0]) && !refused.iter().any(|event| has(&other, event)));
    assert_eq!(other.json(&[&arguments[..], &["--all"]].concat())["copied"], 2);
    assert_eq!(other.json(&["room", "list"])[0]["members"], 2);
}

#[tokio::test]
async fn relay_115_a_relay_for_members_sends_its_events_only_if_asked_to() {
    let other = Folder::new();
    let note = sign(1, 1, &[]);
    let public = Relay::start(&other, &[]);
    let folder = Folder::new();
    let settings = format!(
        "search.enabled = false\n[[mirror]]\nurl = {:?}\ndirection = 'up'\n",
        public.url
    );
    folder.write("esker.toml", &settings);
    folder.pipe(&["import", "-"], &lines([&note]));
    folder.ok(&["allow", "--readers", "allowed"]);
    let synced = folder.run(&["sync", "--direction", "up", &public.url]);
    assert!(
        synced.code == Some(3) && synced.stdout.contains("--for-member"),
        "{synced:?}"
    );
    let relay = Relay::start(&folder, &[]);
    let cookie = relay.sign_in(&folder, &[]);
    let page = || relay.request(&format!("GET /admin/work HTTP/1.1\r\nCookie: {cookie}"), "");
    until(async || page().contains("sends nothing") && page().contains("declined here")).await;
    assert!(relay.stop().success());
    assert_eq!(other.ok(&["export"]), "");

    folder.ok(&["sync", "--direction", "up", "--for-member", &public.url]);
    assert_eq!(other.ok(&["export"]).lines().count(), 1);
    folder.pipe(&["import", "-"], &lines([&sign(1, 1, &[])]));
    folder.write("esker.toml", settings + "for_member = true");
    let _relay = Relay::start(&folder, &[]);
    until(async || other.ok(&["export"]).lines().count() == 2).await;
}

#[tokio::test]
async fn relay_114_an_operator_revokes_deletes_and_adopts_on_the_command_line() {
    let old = community("");
    let new = community("");
    let relay = Relay::start(&old, &[]);
    let (_, spam) = fill(&relay).await;
    let mut client = Client::connect(&relay).await;
    client
        .offer(&sign(2, 9009, &["h pond", "code -\u{1b}x"]))
        .await
        .unwrap();
    assert_eq!(
        old.json(&["room", "codes", "pond"])[0]["by"],
        keys(2).public().to_string()
    );
    assert!(!old.ok(&["room", "codes", "pond"]).contains('\u{1b}'));
    old.ok(&["room", "revoke", "pond", "-\u{1b}x"]);
    assert_eq!(old.json(&["room", "codes", "pond"]), json!([]));
    assert_eq!(old.run(&["room", "codes", "none"]).code, Some(1));

    let imported = new.pipe(&["import", "-"], old.ok(&["export"]).as_bytes());
    assert_eq!(
        imported.stderr.matches("esker room adopt").count(),
        1,
        "{imported:?}"
    );
    let asked = new.run(&["room", "adopt", "pond"]);
    assert_eq!(asked.code, Some(2));
    let origin = asked
        .stderr
        .split_whitespace()
        .find(|word| word.starts_with("npub1"))
        .unwrap();
    assert_eq!(
        new.run(&[
            "room",
            "adopt",
            "pond",
            "--relay-key",
            &keys(1).public().to_string()
        ])
        .code,
        Some(1)
    );
    new.ok(&["room", "adopt", "pond", "--relay-key", origin]);
    has_the_room(&new, &spam).await;

    assert_eq!(old.run(&["room", "delete", "pond"]).code, Some(2));
    client.offer(&sign(1, 9, &["h pond"])).await.unwrap();
    old.ok(&["room", "delete", "pond", "--yes"]);
    assert!(client.offer(&sign(1, 9, &["h pond"])).await.is_err());
    assert_eq!(old.json(&["room", "list"]), json!([]));
    old.ok(&["check"]);
}

#[test]
fn relay_116_a_moderator_signs_in_with_a_link_that_has_only_their_rights() {
    let folder = community("");
    let key = keys(7).public().to_string();
    let relay = Relay::start(&folder, &[]);

    assert_eq!(folder.run(&["admin", "--for", &key]).code, Some(1));
    folder.ok(&["role", "grant", &key, "moderator"]);

    let post =
        |cookie: &str, path: &str| relay.request(&format!("POST {path} HTTP/1.1\r\nCookie: {cookie}"), "");
    let desktop = relay.sign_in(&folder, &["--for", &key]);
    let page = post(&desktop, "/admin/session/link");
    assert!(page.contains("aria-label=\"QR code\""));
    let path = &page[page.find("/admin/session?token=").unwrap()..];
    let open = || relay.request(&format!("POST {} HTTP/1.1", path.split('<').next().unwrap()), "");
    let opened = open();
    let phone = opened
        .split_once("set-cookie: ")
        .unwrap()
        .1
        .split(';')
        .next()
        .unwrap();
    assert!(open().starts_with("HTTP/1.1 403"));

    for cookie in [&desktop, phone] {
        assert!(post(cookie, "/admin/rooms").starts_with("HTTP/1.1 403"));
    }
    assert!(post("none=", "/admin/session/link").starts_with("HTTP/1.1 401"));

    folder.ok(&["role", "revoke", &key, "moderator"]);
    assert!(post(phone, "/admin/session/link").starts_with("HTTP/1.1 401"));
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_11_a_client_reconciles_a_hundred_favourite_rooms_by_default() {
    // An eighth of the smallest default. The sets take over 2 MB, and the answers up to 3.3 MB until the client has read them.
    // With long slices, the work does not depend on the speed of the machine.
    let folder = community("limits.memory_bytes = 8388608\nlimits.query_slice_ms = 1000");
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect_as(&relay, &keys(1)).await;
    let (mut messages, mut filters) = (Vec::new(), vec![json!({ "kinds": [9] }); 4]);
    filters.extend(vec![json!({ "kinds": [39000] }); 10]);
    let author = keys(1).public();
    for room in (0..100).map(|number| number.to_string()) {
        let tags = [vec!["h", &room]];
        client
            .offer(&sign(1, 9007, &[&tags[0].join(" "), "private"]))
            .await
            .unwrap();
        messages.extend((0..100).map(|time| unsigned(author, 9, 1_700_000_000 + time, &tags, "")));
        filters.extend([[9], [9007]].map(|kinds| json!({ "kinds": kinds, "#h": [room] })));
    }
    folder.pipe(&["import", "--no-verify", "-"], &lines(&messages));
    for (number, filter) in filters.iter().enumerate() {
        // The client has no events, so the answer lists all ids.
        client
            .send(&json!(["NEG-OPEN", number.to_string(), filter, "6100000200"]))
            .await;
    }
    let mut ids = Vec::new();
    for _ in &filters {
        let answer = client.next().await.unwrap();
        assert_eq!(answer[0], "NEG-MSG", "{answer}");
        ids.push(answer[2].as_str().unwrap().len() / 64);
    }
    assert_eq!(ids.iter().filter(|ids| **ids == 100).count(), 110);
    assert_eq!(ids.iter().filter(|ids| **ids == 1).count(), 100);
    assert!(relay.has_metric("esker_clients_disconnected_memory_total 0"));

    // If no answers pile up, half of that holds all the open reconciliations.
    let relay = Relay::start(&folder, &["--set", "limits.memory_bytes=4194304"]);
    let mut client = Client::connect_as(&relay, &keys(1)).await;
    for (number, filter) in filters.iter().enumerate() {
        client
            .send(&json!(["NEG-OPEN", number.to_string(), filter, "6100000200"]))
            .await;
        assert_eq!(client.next().await.unwrap()[0], "NEG-MSG");
    }
    assert!(relay.has_metric("esker_clients_disconnected_memory_total 0"));
}

#[tokio::test]
async fn relay_115_sync_makes_no_room_elsewhere() {
    let folder = community("");
    let other = community("");
    let relay = Relay::start(&folder, &[]);
    let host = Relay::start(&other, &[]);
    fill(&relay).await;
    Client::connect(&relay)
        .await
        .offer(&sign(1, 9007, &["h open"]))
        .await
        .unwrap();
    folder.run(&["sync", "--direction", "up", &host.url]);
    assert_eq!(other.json(&["room", "list"]), json!([]));
    other.ok(&["room", "move-in", &relay.url, "open"]);
}

#[tokio::test]
async fn relay_267_commands_add_and_remove_the_members_of_a_room() {
    let folder = Folder::new();
    folder.write("esker.toml", "rooms.enabled = true");
    let relay = Relay::start(&folder, &[]);
    let [owner, guest] = [1, 2].map(Keys::from_seed);
    let sign = |keys: &Keys, kind, text| {
        let tags = [vec!["h", "club"], vec!["restricted"]];
        keys.sign(kind, esker_events_api::Clock::system().now(), &tags, text)
    };
    let mut client = Client::connect(&relay).await;
    client.offer(&sign(&owner, 9007, "")).await.unwrap();

    let key = guest.public().to_string();
    for (command, is_changed, role) in [
        (&["add", "club", &key][..], true, Some("member")),
        (
            &["add", "club", &key, "--role", "moderator"],
            true,
            Some("moderator"),
        ),
        (&["add", "club", &key], false, Some("moderator")),
        (&["add", "club", &key, "--role", "admin"], true, Some("admin")),
        (&["add", "club", &key, "--role", "admin"], false, Some("admin")),
        (&["remove", "club", &key], true, None),
        (&["remove", "club", &key], false, None),
        (&["add", "club", &key], true, Some("member")),
        (&["remove", "club", &key], true, None),
    ] {
        assert_eq!(
            folder.json(&[&["room"], command].concat())["changed"],
            is_changed,
            "{command:?}"
        );
        let members = folder.json(&["room", "members", "club"]);
        let member = members
            .as_array()
            .unwrap()
            .iter()
            .find(|member| member["key"] == key);
        assert_eq!(
            member.and_then(|member| member["role"].as_str()),
            role,
            "{command:?}"
        );
    }
    assert!(client.offer(&sign(&guest, 9, "hello")).await.is_err());

    let last_admin = folder.run(&["room", "remove", "club", &owner.public().to_string()]);
    assert!(
        last_admin.code != Some(0) && last_admin.stderr.contains("admin"),
        "{last_admin:?}"
    );
    let demoted = folder.run(&[
        "room",
        "add",
        "club",
        &owner.public().to_string(),
        "--role",
        "member",
    ]);
    assert!(demoted.stderr.contains("the last admin must stay"), "{demoted:?}");
    folder.ok(&["check"]);
}
