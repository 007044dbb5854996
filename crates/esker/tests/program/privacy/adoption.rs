//! What a moderator has deleted stays away (RELAY-282).

use esker_nostr::{Event, EventFields as _};

use super::{MEMBER, OWNER, READER, STRANGER, folder, key, offer, read, sign, stored, words};
use crate::support::{Relay, lines};

fn deletion(person: u8, target: &Event) -> Event {
    sign(person, 9005, &["h pond", &format!("e {}", target.id())], "")
}

#[tokio::test]
async fn relay_282_an_adopted_room_keeps_its_moderators_deletions_and_reports_the_others() {
    let messages = ["by admin", "by moderator", "by stranger", "by operator"]
        .map(|content| sign(READER, 9, &["h pond"], content));
    let note = sign(READER, 1, &[], "note");
    let operator = 9;
    let moderation = [
        sign(
            OWNER,
            9000,
            &["h pond", &format!("p {} moderator", key(MEMBER))],
            "",
        ),
        // Neither a plain membership nor a role from a stranger counts.
        sign(
            OWNER,
            9000,
            &["h pond", &format!("p {} member", key(STRANGER))],
            "",
        ),
        sign(
            STRANGER,
            9000,
            &["h pond", &format!("p {} admin", key(STRANGER))],
            "",
        ),
        deletion(operator, &messages[3]),
        deletion(OWNER, &messages[0]),
        deletion(MEMBER, &messages[1]),
        deletion(STRANGER, &messages[2]),
        deletion(OWNER, &note),
    ];
    let ours = folder(&format!(
        "rooms.enabled = true\nrelay.pubkey = '{}'",
        key(operator)
    ));
    ours.pipe(
        &["import", "-"],
        &lines(messages.iter().chain(&moderation).chain([&note])),
    );

    let done = ours.run(&["room", "adopt", "pond", "--admin", &key(OWNER)]);
    let remedy = format!("esker delete --id {}", messages[2].id());
    assert!(done.stderr.contains(&remedy), "{done:?}");
    assert_eq!(done.stderr.matches("not applied").count(), 1, "{done:?}");
    assert_eq!(
        read(&Relay::start(&ours, &[]), OWNER).await,
        words(["by stranger", "note"])
    );
}

#[tokio::test]
async fn relay_282_an_import_does_not_store_what_a_moderator_has_deleted() {
    let ours = folder("rooms.enabled = true");
    let relay = Relay::start(&ours, &[]);
    let message = sign(OWNER, 9, &["h pond"], "message");
    offer(
        &relay,
        OWNER,
        &[sign(OWNER, 9007, &["h pond", "private"], ""), message.clone()],
    )
    .await;
    let export = ours.ok(&["export"]);
    offer(&relay, OWNER, &[deletion(OWNER, &message)]).await;

    let done = ours.pipe(&["import", "-"], export.as_bytes());
    assert!(done.stdout.contains("a moderator has deleted"), "{done:?}");
    assert_eq!(stored(&ours), words([]));
}

#[test]
fn relay_282_another_relays_moderator_deletes_nothing_outside_the_room() {
    let (message, note) = (
        sign(READER, 9, &["h pond"], "message"),
        sign(OWNER, 1, &[], "note"),
    );
    let room = [
        sign(STRANGER, 39_000, &["d pond"], ""),
        sign(
            STRANGER,
            39_001,
            &["d pond", &format!("p {} admin", key(STRANGER))],
            "",
        ),
        deletion(STRANGER, &message),
        deletion(STRANGER, &note),
    ];
    let ours = folder("rooms.enabled = true");
    ours.pipe(&["import", "-"], &lines(room.iter().chain([&message, &note])));

    ours.ok(&["room", "adopt", "pond", "--relay-key", &key(STRANGER)]);
    let is_stored = |event: &Event| ours.ok(&["count", &format!(r#"{{"ids":["{}"]}}"#, event.id())]) == "1\n";
    assert_eq!([is_stored(&message), is_stored(&note)], [false, true]);
}
