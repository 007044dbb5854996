//! The rights that a restore or a merge must not give (RELAY-163, 166).

use serde_json::Value;

use super::{COMMUNITY, folder, key, offer, sign};
use crate::support::{Client, Folder, Relay, words};

/// Returns a key's entry in the list of allowed authors.
fn membership(folder: &Folder, key: &str) -> Option<Value> {
    let entries = folder.json(&["allow"]);
    entries
        .as_array()
        .unwrap()
        .iter()
        .find(|entry| entry["entry"] == key)
        .cloned()
}

#[test]
fn relay_163_a_membership_is_carried_over_only_on_request_and_keeps_its_end() {
    let folder = folder(COMMUNITY);
    let guest = key(5);
    assert!(Relay::start(&folder, &[]).stop().success());
    folder.ok(&["allow", &key(1)]);
    folder.ok(&words("backup monday.db"));
    folder.ok(&["allow", &guest, "--for", "30d"]);
    folder.ok(&words("backup tuesday.db"));
    let end = membership(&folder, &guest).unwrap()["until"].clone();
    assert!(end.is_i64());

    for (command, expected) in [
        ("restore monday.db", None),
        ("restore --merge tuesday.db", None),
        ("restore --merge --with-grants tuesday.db", Some(&end)),
        ("restore --with-grants monday.db", Some(&end)),
    ] {
        folder.ok(&words(command));
        let entry = membership(&folder, &guest);
        assert_eq!(entry.as_ref().map(|entry| &entry["until"]), expected, "{command}");
    }
}

#[tokio::test]
async fn relay_163_grants_undo_no_ban_and_no_removal() {
    let folder = folder(COMMUNITY);
    let kept = key(5);
    let removed = key(6);
    let banned = key(7);
    let change_room = |kind, key: &str| sign(1, kind, &["h pond", &format!("p {key}")], "");

    let relay = Relay::start(&folder, &[]);
    offer(&relay, &[sign(1, 9007, &["h pond", "private"], "")]).await;
    folder.ok(&words("backup monday.db"));
    folder.ok(&["allow", &kept, &removed, &banned]);
    offer(
        &relay,
        &[&kept, &removed, &banned].map(|key| change_room(9000, key)),
    )
    .await;
    folder.ok(&words("backup tuesday.db"));
    folder.ok(&["allow", "--lift", &removed]);
    offer(&relay, &[change_room(9001, &removed)]).await;
    assert!(relay.stop().success());

    folder.ok(&words("restore monday.db"));
    folder.ok(&["ban", &banned]);
    folder.ok(&words("restore --merge --with-grants tuesday.db"));

    let members = folder.ok(&words("allow --json"));
    assert_eq!(
        [&kept, &removed, &banned].map(|key| members.contains(key)),
        [true, false, false]
    );
    assert_eq!(folder.json(&words("room list"))[0]["members"], 2);
}

#[tokio::test]
async fn relay_166_a_merge_brings_back_no_revoked_invite() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    let events = [
        sign(1, 9007, &["h pond", "closed"], ""),
        sign(1, 9009, &["h pond", "code leaked"], ""),
        sign(1, 9009, &["h pond", "code valid"], ""),
    ];
    offer(&relay, &events).await;
    assert!(relay.stop().success());

    folder.ok(&words("backup saved.db"));
    folder.ok(&words("room revoke pond leaked"));
    folder.ok(&words("restore --merge saved.db"));

    let relay = Relay::start(&folder, &[]);
    let mut newcomer = Client::connect(&relay).await;
    for (code, is_admitted) in [("code leaked", false), ("code valid", true)] {
        let answer = newcomer.offer(&sign(6, 9021, &["h pond", code], "")).await;
        assert_eq!(answer.is_ok(), is_admitted, "{code}: {answer:?}");
    }
}
