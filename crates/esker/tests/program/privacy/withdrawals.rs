//! What an author or the operator has removed stays away (RELAY-38, 233, 234).

use esker_coord::Clock;
use esker_events_api::EventStore as _;
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{EventFields as _, Filter};
use esker_relay::internal::DeletedEvents;
use futures_util::future::try_join_all;

use super::{
    MEMBER, OWNER, READER, STRANGER, answer, folder, is_mirror_complete, key, keys, offer, only_members,
    sign, stored, words,
};
use crate::support::{Client, Relay, until};

#[tokio::test]
async fn relay_234_a_mirror_and_a_sync_fetch_the_withdrawals_of_their_events() {
    let authors = format!(
        r#"{{"kinds":[1],"authors":["{}","{}","{}"]}}"#,
        key(OWNER),
        key(MEMBER),
        key(READER)
    );
    for filter in [r#"{"kinds":[1]}"#, r##"{"#t":["esker"]}"##, &authors] {
        let theirs = folder("");
        let source = Relay::start(&theirs, &[]);
        let notes = [
            (OWNER, "live"),
            (OWNER, "missed"),
            (MEMBER, "vanished"),
            (READER, "kept"),
        ]
        .map(|(person, content)| sign(person, 1, &["t esker"], content));
        offer(&source, OWNER, &notes).await;

        let mirror = format!("[[mirror]]\nurl = '{}'\nfilter = '{filter}'", source.url);
        let [ours, archive] =
            ["", "keep_withdrawn = true"].map(|option| folder(&format!("{mirror}\n{option}")));
        let synced = folder("");
        synced.ok(&["sync", &source.url, filter]);
        assert!(is_mirror_complete(&Relay::start(&archive, &[])).await);

        let relay = Relay::start(&ours, &[]);
        assert!(is_mirror_complete(&relay).await);
        offer(&source, OWNER, &[answer(OWNER, 5, &notes[0], "")]).await;
        until(async || !stored(&ours).contains("live")).await;
        assert!(relay.stop().success());

        let unrelated = answer(OWNER, 5, &sign(OWNER, 7, &[], ""), "unrelated");
        let vanish = sign(MEMBER, 62, &["relay ALL_RELAYS"], "");
        offer(
            &source,
            OWNER,
            &[answer(OWNER, 5, &notes[1], ""), vanish, unrelated],
        )
        .await;
        let _relay = Relay::start(&ours, &[]);
        until(async || stored(&ours) == words(["kept"])).await;

        synced.ok(&["sync", "--keep-withdrawn", &source.url, filter]);
        assert_eq!(stored(&synced).len(), 4);
        synced.ok(&["sync", &source.url, filter]);
        assert_eq!(stored(&synced), words(["kept"]), "{filter}");
        assert!(is_mirror_complete(&Relay::start(&archive, &[])).await);
        assert_eq!(stored(&archive).len(), 4);
    }
}

#[tokio::test]
async fn relay_233_a_mirror_does_not_bring_back_what_the_operator_has_deleted() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    let earlier =
        |person, content| keys(person).sign(1, Clock::system().now() - 60, &[vec!["t", "a"]], content);
    let events = [
        earlier(STRANGER, "spam"),
        earlier(MEMBER, "slip"),
        earlier(MEMBER, "note"),
    ];
    offer(&source, OWNER, &events).await;
    let ours = folder(&format!("[[mirror]]\nurl = '{}'", source.url));
    let relay = Relay::start(&ours, &[]);
    assert!(is_mirror_complete(&relay).await);

    ours.ok(&["delete", &format!(r#"{{"authors":["{}"]}}"#, key(STRANGER))]);
    ours.ok(&["delete", "--id", &events[1].id().to_string()]);
    offer(&source, OWNER, &[sign(STRANGER, 1, &[], "later")]).await;
    until(async || stored(&ours).contains("later")).await;
    assert!(relay.stop().success());

    let copy = folder(&format!("[[mirror]]\nurl = '{}'", source.url));
    ours.ok(&["copy", copy.path("esker.db").to_str().unwrap()]);
    for folder in [&ours, &copy] {
        assert!(is_mirror_complete(&Relay::start(folder, &[])).await);
        assert_eq!(stored(folder), words(["later", "note"]));
    }
    ours.ok(&["sync", &source.url]);
    assert_eq!(stored(&ours).len(), 4);
}

#[tokio::test]
async fn relay_233_a_restore_keeps_the_filters_of_later_deletions() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    let events = [sign(STRANGER, 1, &[], "spam"), sign(MEMBER, 1, &[], "note")];
    offer(&source, OWNER, &events).await;
    let ours = folder(&format!("[[mirror]]\nurl = '{}'", source.url));
    ours.pipe(&["import", "-"], b"");
    ours.ok(&["allow", "--kind", "1"]);
    ours.ok(&["backup", "saved.db"]);
    ours.ok(&["sync", &source.url]);
    ours.ok(&["delete", "--id", &events[0].id().to_string()]);

    ours.ok(&["restore", "saved.db"]);
    assert!(is_mirror_complete(&Relay::start(&ours, &[])).await);
    assert_eq!(stored(&ours), words(["note"]));
}

#[tokio::test]
async fn relay_233_simultaneous_deletions_are_all_remembered() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    let events = ["one", "two", "three", "note"].map(|content| sign(OWNER, 1, &[], content));
    offer(&source, OWNER, &events).await;
    let ours = folder(&format!("[[mirror]]\nurl = '{}'", source.url));
    ours.ok(&["sync", &source.url]);

    // Two commands cannot be made to overlap, but these calls do at each of their awaits.
    let options = esker_events_api::Options::default();
    let store = SqliteStore::open(&ours.path("esker.db"), options, Settings::small()).unwrap();
    let filters = events[..3]
        .iter()
        .map(|event| Filter::default().ids([event.id()]));
    let mut deletions = Vec::new();
    for filter in filters.clone() {
        deletions.push(DeletedEvents::find(&store, &[filter]).await.unwrap());
    }
    let saving = deletions.iter().map(|deleted| deleted.save(&store));
    try_join_all(saving).await.unwrap();
    store.delete(filters.collect()).await.unwrap();
    store.close().await;

    assert!(is_mirror_complete(&Relay::start(&ours, &[])).await);
    assert_eq!(stored(&ours), words(["note"]));
}

#[tokio::test]
async fn relay_36_a_note_that_is_dated_after_its_deletion_request_stays_deleted() {
    let folder = folder("");
    let relay = Relay::start(&folder, &[]);
    let note = keys(OWNER).sign(1, Clock::system().now() + 60, &[vec!["t", "a"]], "early");
    offer(&relay, OWNER, &[note.clone(), answer(OWNER, 5, &note, "")]).await;
    assert!(Client::connect(&relay).await.offer(&note).await.is_err());
}

#[tokio::test]
async fn relay_38_a_stranger_who_has_an_event_here_may_send_new_versions_and_a_relay_list() {
    let owner = format!("p {}", key(OWNER));
    let old = keys(STRANGER).sign(30_023, 1000, &[vec!["d", "a"], owner.split(' ').collect()], "old");
    let list = sign(STRANGER, 10_002, &[], "list");
    let new = sign(STRANGER, 30_023, &["d a"], "new");

    let folder = folder(&format!(
        "{}policy.accept_replies = true",
        only_members("writers")
    ));
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for (event, is_accepted) in [
        (&list, false),
        (&new, false),
        (&old, true),
        (&sign(STRANGER, 30_023, &["d b"], "other"), false),
        (&sign(STRANGER, 0, &[], "profile"), false),
        (&list, true),
        (&new, true),
    ] {
        assert_eq!(
            client.offer(event).await.is_ok(),
            is_accepted,
            "{}",
            event.content()
        );
    }
    assert_eq!(stored(&folder), words(["list", "new"]));
    assert!(relay.stop().success());

    let relay = Relay::start(&folder, &["--set", "policy.accept_replies=false"]);
    let newer = keys(STRANGER).sign(10_002, Clock::system().now() + 5, &[vec!["t", "a"]], "");
    assert!(Client::connect(&relay).await.offer(&newer).await.is_err());
}
