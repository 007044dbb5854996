//! Rooms end with the membership of the relay (RELAY-232).

use esker_testing::postgres::Database;

use super::{MEMBER, OWNER, folder, key, offer, read, sign};
use crate::support::{Client, Folder, Relay, until};

/// A relay that anybody may read, with a private room that `MEMBER` moderates.
async fn start(configuration: &str) -> (Folder, Relay) {
    let folder = folder(&format!(
        "rooms.enabled = true\npolicy.writers = 'allowed'\n{configuration}"
    ));
    let relay = Relay::start(&folder, &[]);
    folder.ok(&["allow", &key(OWNER), &key(MEMBER)]);
    until(async || {
        Client::connect(&relay)
            .await
            .offer(&sign(MEMBER, 1, &[], ""))
            .await
            .is_ok()
    })
    .await;
    let events = [
        sign(OWNER, 9007, &["h pond", "private"], ""),
        sign(
            OWNER,
            9000,
            &["h pond", &format!("p {} moderator", key(MEMBER))],
            "",
        ),
        sign(OWNER, 9, &["h pond"], "secret"),
    ];
    offer(&relay, OWNER, &events).await;
    (folder, relay)
}

/// Whether the room's lists name `MEMBER` as a member, and as a moderator.
fn is_listed(folder: &Folder) -> [bool; 2] {
    [39_002, 39_001].map(|kind| {
        folder
            .ok(&["query", &format!(r#"{{"kinds":[{kind}]}}"#)])
            .contains(&key(MEMBER))
    })
}

async fn reads(relay: &Relay, expected: bool) {
    until(async || read(relay, MEMBER).await.contains("secret") == expected).await;
}

fn undo_last(folder: &Folder) {
    folder.ok(&["undo", &folder.json(&["changes"])[0]["change"].to_string()]);
}

async fn a_removal_ends_the_rooms_and_only_its_undo_gives_them_back(configuration: &str) {
    let (folder, relay) = start(configuration).await;
    reads(&relay, true).await;
    let done = folder.run(&["allow", "--lift", &key(MEMBER)]);
    assert!(done.stderr.contains("has left the room pond;"), "{done:?}");
    assert_eq!(is_listed(&folder), [false; 2]);
    reads(&relay, false).await;

    undo_last(&folder);
    assert_eq!(is_listed(&folder), [true; 2]);
    reads(&relay, true).await;

    // A ban only suspends a membership.
    folder.ok(&["ban", &key(MEMBER)]);
    undo_last(&folder);
    assert_eq!(is_listed(&folder), [true; 2]);

    folder.ok(&["allow", "--lift", &key(MEMBER)]);
    folder.ok(&["allow", &key(MEMBER)]);
    assert_eq!(is_listed(&folder), [false; 2]);
    reads(&relay, false).await;
    folder.ok(&["check"]);
}

#[tokio::test]
async fn relay_232_a_removal_ends_the_rooms_and_only_its_undo_gives_them_back() {
    a_removal_ends_the_rooms_and_only_its_undo_gives_them_back("").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_232_a_removal_ends_the_rooms_on_postgres() {
    let database = Database::new();
    a_removal_ends_the_rooms_and_only_its_undo_gives_them_back(&format!("store = '{}'", database.url()))
        .await;
}

#[tokio::test]
async fn relay_232_a_guest_reads_a_room_only_while_anybody_may_write_or_once_allowed() {
    let (folder, relay) = start("").await;
    let guest = 7;
    offer(
        &relay,
        OWNER,
        &[sign(OWNER, 9000, &["h pond", &format!("p {}", key(guest))], "")],
    )
    .await;
    assert!(!read(&relay, guest).await.contains("secret"));
    folder.ok(&["allow", &key(guest)]);
    until(async || read(&relay, guest).await.contains("secret")).await;

    // On an open relay, rooms do not depend on a membership.
    folder.ok(&["allow", "--writers", "all"]);
    folder.ok(&["allow", "--lift", &key(MEMBER)]);
    assert_eq!(is_listed(&folder), [true; 2]);
    reads(&relay, true).await;
}
