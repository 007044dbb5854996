//! The cases in which Esker differs from rust-nostr's databases, or these from each other. Each test gives all three answers, in the
//! order Esker, `MemoryDatabase`, `NostrLMDB`, and the reason.

use nostr_sdk::prelude::*;

use crate::{
    comparison::{DELETED, EXPIRED, INVALID_DELETE, OTHER, REPLACED, SAVED},
    databases::{Databases, event, key},
};

/// Esker stores the request, as relays should pass it on, and it deletes nothing (STORE-D03). A request may also name events of
/// several authors, or some that are not stored yet.
pub(crate) async fn a_deletion_request_may_name_events_of_others(databases: &Databases) {
    let note = event(1, 1, 1000, &[], "");
    let request = event(2, 5, 1001, &[&["e", &note.id.to_hex()]], "");
    databases.save_all([&note]).await;
    assert_eq!(
        databases.save(&request).await,
        [SAVED, INVALID_DELETE, INVALID_DELETE]
    );
    assert_eq!(databases.found(Filter::new().id(note.id)).await, [1; 3]);
}

/// Relays send events in any order, so Esker also refuses events that arrive after the request (STORE-D04).
pub(crate) async fn a_deletion_request_counts_before_its_event_arrives(databases: &Databases) {
    let note = event(1, 1, 1000, &[], "");
    databases
        .save_all([&event(1, 5, 1001, &[&["e", &note.id.to_hex()]], "")])
        .await;
    assert_eq!(databases.save(&note).await, [DELETED, SAVED, SAVED]);
}

/// NIP-09: "Publishing a deletion request event against a deletion request has no effect." (STORE-D05).
pub(crate) async fn a_deletion_request_cannot_be_deleted(databases: &Databases) {
    let request = event(1, 5, 1000, &[&["e", &"ab".repeat(32)]], "");
    let second = event(1, 5, 1001, &[&["e", &request.id.to_hex()]], "");
    databases.save_all([&request, &second]).await;
    assert_eq!(databases.found(Filter::new().id(request.id)).await, [1, 0, 0]);
}

/// The memory database compares the request with the current time instead of the event's.
pub(crate) async fn a_deleted_address_stays_deleted(databases: &Databases) {
    let address = format!("30023:{}:post", key(1));
    databases
        .save_all([&event(1, 5, 1001, &[&["a", &address]], "")])
        .await;
    let post = |time| event(1, 30_023, time, &[&["d", "post"]], "");
    assert_eq!(databases.save(&post(1000)).await, [DELETED, SAVED, DELETED]);
    assert_eq!(databases.save(&post(1002)).await, [SAVED; 3]);
}

/// Only the author of an event may delete it, and an id does not tell the author. The others remember the id of each event that they
/// removed. The SDK saves an event after this answer, and Esker refuses it then.
pub(crate) async fn an_id_does_not_tell_that_its_event_was_deleted(databases: &Databases) {
    use DatabaseEventStatus::{Deleted, NotExistent};
    let note = event(1, 1, 1000, &[], "");
    let request = event(1, 5, 1001, &[&["e", &note.id.to_hex()]], "");
    databases.save_all([&note, &request]).await;
    assert_eq!(databases.check_id(&note).await, [NotExistent, Deleted, Deleted]);
    assert_eq!(databases.save(&note).await, [DELETED; 3]);
}

/// The key that signs a gift wrap is thrown away, so only its recipient can delete it (STORE-W06).
pub(crate) async fn a_gift_wrap_belongs_to_its_recipient(databases: &Databases) {
    let wrap = event(1, 1059, 1000, &[&["p", &key(2).to_hex()]], "");
    let request = event(2, 5, 1001, &[&["e", &wrap.id.to_hex()]], "");
    databases.save_all([&wrap]).await;
    assert_eq!(
        databases.save(&request).await,
        [SAVED, INVALID_DELETE, INVALID_DELETE]
    );
    assert_eq!(databases.found(Filter::new().id(wrap.id)).await, [0, 1, 1]);
}

/// LMDB stores them (NIP-40, STORE-W04).
pub(crate) async fn expired_events_are_refused(databases: &Databases) {
    let expired = event(1, 1, 1000, &[&["expiration", "1001"]], "");
    assert_eq!(databases.save(&expired).await, [EXPIRED, EXPIRED, SAVED]);
}

/// NIP-01: of two versions of the same time, the one with the lowest id is kept. In the memory database the last one wins.
pub(crate) async fn the_lowest_id_wins_at_the_same_time(databases: &Databases) {
    let mut versions = ["a", "b"].map(|name| event(1, 0, 1000, &[], name));
    versions.sort_by_key(|version| version.id);
    let [lowest, highest] = versions;
    databases.save_all([&lowest]).await;
    assert_eq!(databases.save(&highest).await, [REPLACED, SAVED, REPLACED]);
}

/// The memory database takes a replaced version for a deleted one.
pub(crate) async fn a_replaced_version_was_not_deleted(databases: &Databases) {
    let [old, new] = [1000, 1001].map(|time| event(1, 0, time, &[], "{}"));
    databases.save_all([&old, &new]).await;
    assert_eq!(databases.save(&old).await, [REPLACED, DELETED, REPLACED]);
}

/// NIP-01 takes a missing `d` tag for an empty one (STORE-F05). LMDB keeps all versions, and the memory database none.
pub(crate) async fn an_event_without_identifier_has_an_address(databases: &Databases) {
    let [old, new] = [1000, 1001].map(|time| event(1, 30_023, time, &[], ""));
    assert_eq!(databases.save(&old).await, [SAVED, OTHER, SAVED]);
    assert_eq!(databases.save(&new).await, [SAVED, OTHER, SAVED]);
    assert_eq!(databases.found(Filter::new()).await, [1, 0, 2]);
}

/// NIP-62. The others take the request for a plain event. This version of the trait has no status for vanished events, so they count as
/// deleted.
pub(crate) async fn a_request_to_vanish_is_honoured(databases: &Databases) {
    let note = event(1, 1, 1000, &[], "");
    let request = event(1, 62, 1001, &[&["relay", "ALL_RELAYS"]], "");
    databases.save_all([&note, &request]).await;
    assert_eq!(databases.found(Filter::new()).await, [1, 2, 2]);
    let late = event(1, 1, 999, &[], "late");
    assert_eq!(databases.save(&late).await, [DELETED, SAVED, SAVED]);
}

/// The memory database takes an event that `delete` removed for one that its author deleted.
pub(crate) async fn events_removed_by_a_filter_may_come_back(databases: &Databases) {
    let note = event(1, 1, 1000, &[], "");
    databases.save_all([&note]).await;
    for database in databases.all() {
        database.delete(Filter::new().author(key(1))).await.unwrap();
    }
    assert_eq!(databases.save(&note).await, [SAVED, DELETED, SAVED]);
}

/// A list without values has none that an event could have (STORE-F11). In the others an empty list is no condition, so somebody who
/// follows nobody would see everything, and `delete` would delete it.
pub(crate) async fn an_empty_list_matches_nothing(databases: &Databases) {
    databases.save_all([&event(1, 1, 1000, &[], "")]).await;
    assert_eq!(databases.found(Filter::new().authors([])).await, [0, 1, 1]);
    assert_eq!(databases.found(Filter::new().kinds([])).await, [0, 1, 1]);
    assert_eq!(databases.found(Filter::new().ids([])).await, [0, 1, 1]);
    assert_eq!(databases.found(Filter::new().hashtags([""; 0])).await, [0; 3]);
}

/// Esker searches with the feature `search` only (STORE-S05). The others look at every event.
pub(crate) async fn a_search_needs_an_index(databases: &Databases) {
    databases.save_all([&event(1, 1, 1000, &[], "hello world")]).await;
    let found = usize::from(databases.store.has_search());
    assert_eq!(
        databases.found(Filter::new().search("world")).await,
        [found, 1, 1]
    );
}

/// With a limit, LMDB reads ids in no order, and events by author, kind and tag in the order of their ids.
pub(crate) async fn the_newest_events_count_against_a_limit(databases: &Databases) {
    // So many that a random half is never the newer one.
    let notes: Vec<_> = (0..80)
        .map(|n| event(1, 1, 1000 + n, &[&["t", "a"]], ""))
        .collect();
    databases.save_all(&notes).await;
    let by_id = Filter::new().ids(notes.iter().map(|note| note.id));
    let by_tag = Filter::new().author(key(1)).kind(Kind::TextNote).hashtag("a");
    for filter in [by_id.limit(40), by_tag.limit(40)] {
        let mut newest = Vec::new();
        for database in databases.all() {
            let found = database.query(filter.clone()).await.unwrap();
            newest.push(found.iter().eq(notes[40..].iter().rev()));
        }
        assert_eq!(newest, [true, true, false], "{filter:?}");
    }
}

/// Of a filter for one kind and one author, the memory database reads the first identifier only, and no other tag.
pub(crate) async fn every_condition_counts_for_addressable_events(databases: &Databases) {
    let post = |name| event(1, 30_023, 1000, &[&["d", name]], "");
    databases.save_all([&post("a"), &post("b")]).await;
    let posts = Filter::new().author(key(1)).kind(Kind::LongFormTextNote);
    assert_eq!(
        databases.found(posts.clone().identifiers(["a", "b"])).await,
        [2, 1, 2]
    );
    assert_eq!(
        databases.found(posts.identifier("a").hashtag("x")).await,
        [0, 1, 0]
    );
}
