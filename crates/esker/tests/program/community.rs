//! The commands for members and rooms (RELAY-53, 57, 58, 60).

use esker_coord::Clock;
use esker_nostr::{Event, EventFields, Keys};
use esker_testing::postgres::Database;
use serde_json::json;

use crate::support::{Client, Folder, Relay};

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
    let (kept, spam) = (sign(2, 9, &["h pond"]), sign(3, 9, &["h pond"]));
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

#[tokio::test]
async fn relay_60_a_room_moves_in_with_its_members_roles_and_deletions() {
    let (old, new) = (community(""), community(""));
    let relay = Relay::start(&old, &[]);
    let (_, spam) = fill(&relay).await;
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

    let (mut client, late) = (Client::connect(&relay).await, sign(1, 9, &["h pond"]));
    client.offer(&late).await.unwrap();
    assert_eq!(new.json(&arguments)["copied"], 1);
    client
        .offer(&sign(1, 9005, &["h pond", &format!("e {}", late.id())]))
        .await
        .unwrap();
    assert_eq!(new.json(&arguments)["copied"], 1);
    has_the_room(&new, &spam).await;
}

#[tokio::test]
async fn relay_57_a_copy_has_the_rooms_and_a_sync_only_what_is_public() {
    let (old, database) = (community(""), Database::new());
    let relay = Relay::start(&old, &[]);
    let (kept, spam) = fill(&relay).await;
    old.ok(&["copy", &database.url()]);
    has_the_room(&community(&format!("store = {:?}", database.url())), &spam).await;

    let other = Folder::new();
    let plain = Relay::start(&other, &[]);
    old.run(&["sync", "--direction", "up", &plain.url]);
    let sent = other.ok(&["export"]);
    assert!(
        sent.contains(r#""kind":39000"#) && !sent.contains(&kept.id().to_string()),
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
    let (mut client, claim) = (Client::connect(&relay).await, format!("claim {}", code.trim()));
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
async fn relay_57_the_state_is_neither_deleted_nor_exported() {
    let database = Database::new();
    for folder in [community(""), community(&format!("store = {:?}", database.url()))] {
        fill(&Relay::start(&folder, &[])).await;
        let (rooms, exported) = (folder.json(&["room", "list"]), folder.run(&["export"]));
        assert!(
            exported.stdout.contains(r#""kind":9,"#)
                && !exported.stdout.contains(r#""kind":9029"#)
                && exported.stderr.contains("makes private ones public"),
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
