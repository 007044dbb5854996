//! Held replies in the commands (RELAY-119, 157, 159).

use esker_nostr::{Event, EventFields as _};
use esker_testing::postgres::Database;
use serde_json::json;

use super::{community, fill, keeps_answers_private, keys, sign};
use crate::support::{Client, Folder, Relay, lines};

/// The ids of the held replies.
fn held(folder: &Folder) -> Vec<String> {
    let listed = folder.json(&["room", "held"]);
    let replies = listed.as_array().unwrap().iter();
    replies
        .map(|reply| reply["id"].as_str().unwrap().to_owned())
        .collect()
}

fn reply_to(parent: &Event, tag: &str) -> Event {
    sign(1, 1111, &[&format!("e {}", parent.id()), tag])
}

#[tokio::test]
async fn relay_119_a_sync_holds_the_replies_of_a_missing_room_until_it_moves_in() {
    let source = community("");
    let relay = Relay::start(&source, &[]);
    let (message, _) = fill(&relay).await;
    let private = reply_to(&message, "t private");
    let public = reply_to(&sign(9, 1, &[]), "t public");
    let mut client = Client::connect(&relay).await;
    client.offer(&private).await.unwrap();
    client.offer(&public).await.unwrap();

    let folder = community("");
    folder.write("own.key", "02".repeat(32));
    let synced = folder.run(&["sync", "--key-file", "own.key", &relay.url, r#"{"kinds":[1111]}"#]);
    assert!(
        synced.code == Some(0) && synced.stderr.contains("hides 1 reply"),
        "{synced:?}"
    );
    assert_eq!(held(&folder), [private.id().to_string()]);
    // The reply stays hidden although the store has no room, and rooms are off.
    let configuration = std::fs::read(folder.path("esker.toml")).unwrap();
    folder.write("esker.toml", "search.enabled = false\n");
    keeps_answers_private(&folder, [1, 1]).await;
    folder.write("esker.toml", configuration);
    folder.ok(&["room", "move-in", &relay.url, "pond", "--key-file", "own.key"]);
    keeps_answers_private(&folder, [2, 1]).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_159_a_reply_stays_held_in_an_import_a_copy_a_merge_and_a_restore() {
    let folder = community("");
    let missing = sign(1, 11, &["h pond"]);
    let kept = reply_to(&missing, "k 11");
    let released = reply_to(&missing, "K 11");
    let events = [
        &kept,
        &released,
        &reply_to(&missing, "k 1"),
        &sign(1, 9, &["h pond"]),
    ];
    let imported = folder.pipe(&["import", "-"], &lines(events));
    assert!(imported.stderr.contains("hides 2 replies"), "{imported:?}");
    folder.ok(&["room", "adopt", "pond", "--admin", &keys(1).public().to_string()]);
    assert_eq!(folder.run(&["room", "release"]).code, Some(2));
    let id = released.id().to_string();
    assert_eq!(folder.json(&["room", "release", &id]), json!({ "released": 1 }));
    assert_eq!(folder.run(&["room", "release", &id]).code, Some(1));
    let expected = [kept.id().to_string()];

    let database = Database::new();
    folder.ok(&["copy", &database.url()]);
    let copy = community(&format!("store = {:?}", database.url()));
    assert_eq!(held(&copy), expected);

    folder.ok(&["backup", "backup.db"]);
    for restore in [
        &["restore", "--merge", "backup.db"][..],
        &["restore", "backup.db"],
    ] {
        assert_eq!(
            folder.json(&["room", "discard", "--all"]),
            json!({ "deleted": 1 })
        );
        folder.ok(restore);
        assert_eq!(held(&folder), expected);
    }
    // A merge checks a reply like any other way in, although it is public in the backup.
    folder.ok(&["delete", &json!({ "ids": [id] }).to_string()]);
    let merged = folder.run(&["restore", "--merge", "backup.db"]);
    assert!(
        merged.code == Some(0) && merged.stderr.contains("hides 2 replies"),
        "{merged:?}"
    );
    assert_eq!(held(&folder).len(), 2);
    folder.ok(&["check"]);
}
