//! Syncs and mirrors whose key can read a private room of the other relay (RELAY-194).

use esker_nostr::{Event, EventFields as _};
use serde_json::{Value, json};

use super::{community, fill, keys, sign};
use crate::support::{Client, Folder, Relay, lines, until};

const MESSAGES: &str = r#"{"kinds":[9,1111]}"#;
const CLOSED: &str = "policy.readers = 'allowed'";

fn reply_to(parent: &Event, tag: &str) -> Event {
    sign(1, 1111, &[&format!("e {}", parent.id()), tag])
}

async fn offer(relay: &Relay, events: &[Event]) {
    let mut client = Client::connect(relay).await;
    for event in events {
        client.offer(event).await.unwrap();
    }
}

/// Starts a relay with a message and a reply in the private room `pond`, and with a public message and reply.
async fn start_source(folder: &Folder) -> Relay {
    let relay = Relay::start(folder, &[]);
    let (message, _) = fill(&relay).await;
    let events = [
        reply_to(&message, "t private"),
        reply_to(&sign(9, 1, &[]), "t public"),
        sign(1, 9007, &["h open"]),
        sign(1, 9, &["h open", "t public"]),
    ];
    offer(&relay, &events).await;
    relay
}

fn configure(folder: &Folder, settings: &str) {
    folder.write("esker.toml", format!("search.enabled = false\n{settings}"));
    folder.write("member.key", "02".repeat(32));
}

/// The numbers of stored messages and replies: the public ones, and the private ones.
fn stored(folder: &Folder) -> [usize; 2] {
    let found = folder.ok(&["query", MESSAGES]);
    let public = found.matches(r#"["t","public"]"#).count();
    [public, found.lines().count() - public]
}

/// Syncs with a member's key, and asserts that the command reports this many private events as left out.
fn sync(folder: &Folder, source: &Relay, flags: &[&str], left_out: u64) {
    let mut arguments = vec![
        "sync",
        "--json",
        "--key-file",
        "member.key",
        &source.url,
        MESSAGES,
    ];
    arguments.extend_from_slice(flags);
    let done = folder.run(&arguments);
    assert_eq!(done.code, Some(if left_out == 0 { 0 } else { 3 }), "{done:?}");
    let report: Value = serde_json::from_str(&done.stdout).unwrap();
    assert_eq!(report["held_back"], left_out, "{done:?}");
    let note = format!("left out {left_out} events that more people could read here");
    assert_eq!(done.stderr.contains(&note), left_out > 0, "{done:?}");
}

#[tokio::test]
async fn relay_194_a_sync_stores_private_events_only_on_request() {
    let source_folder = community("");
    let source = start_source(&source_folder).await;
    let folder = Folder::new();
    configure(&folder, "");
    sync(&folder, &source, &[], 2);
    assert_eq!(stored(&folder), [2, 0]);
    sync(&folder, &source, &["--include-private"], 0);
    assert_eq!(stored(&folder), [2, 2]);

    let closed = Folder::new();
    configure(&closed, CLOSED);
    sync(&closed, &source, &[], 2);
    assert_eq!(stored(&closed), [2, 0]);
}

#[tokio::test]
async fn relay_194_a_mirror_stores_private_events_only_on_request() {
    let source_folder = community("");
    let source = start_source(&source_folder).await;
    let mirror = format!("[[mirror]]\nurl = '{}'\nfilter = '{MESSAGES}'\n", source.url);
    let with_key_file = format!("{mirror}key_file = 'member.key'");
    for (declining, storing) in [
        (&mirror, format!("{mirror}include_private = true")),
        (
            &format!("{CLOSED}\n{with_key_file}"),
            format!("{CLOSED}\n{with_key_file}\ninclude_private = true"),
        ),
    ] {
        let folder = Folder::new();
        configure(&folder, "");
        let relay = Relay::start(&folder, &[]);
        let answer = relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "");
        let document: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        let own_key = format!("p {}", document["self"].as_str().unwrap());
        offer(&source, &[sign(1, 9000, &["h pond", &own_key])]).await;
        assert!(relay.stop().success());

        configure(&folder, declining);
        let relay = Relay::start(&folder, &[]);
        until(async || relay.has_metric("esker_health{check=\"mirrors\"} 1")).await;
        until(async || stored(&folder)[0] == 2).await;
        assert!(relay.stop().success());
        assert_eq!(stored(&folder), [2, 0], "{declining}");

        configure(&folder, &storing);
        let _relay = Relay::start(&folder, &[]);
        until(async || stored(&folder) == [2, 2]).await;
    }
}

#[tokio::test]
async fn relay_194_a_room_that_becomes_private_is_not_published_by_its_public_copies() {
    let source_folder = community("");
    let source = Relay::start(&source_folder, &[]);
    let message = sign(1, 9, &["h pond", "t public"]);
    let member = format!("p {}", keys(2).public());
    offer(
        &source,
        &[
            sign(1, 9007, &["h pond"]),
            sign(1, 9000, &["h pond", &member]),
            message.clone(),
        ],
    )
    .await;
    let plain = Folder::new();
    configure(&plain, "");
    let host = Folder::new();
    configure(&host, "rooms.enabled = true");
    host.ok(&["room", "move-in", &source.url, "pond"]);
    offer(&source, &[reply_to(&message, "t public")]).await;
    for folder in [&plain, &host] {
        sync(folder, &source, &[], 0);
    }

    let later = [
        sign(1, 9002, &["h pond", "private"]),
        sign(1, 9, &["h pond"]),
        reply_to(&message, "t private"),
    ];
    offer(&source, &later).await;
    for folder in [&plain, &host] {
        sync(folder, &source, &[], 2);
        assert_eq!(stored(folder), [2, 0]);
    }

    // The copy takes the events once it is private too.
    let relay = Relay::start(&host, &[]);
    offer(&relay, &[sign(1, 9002, &["h pond", "private"])]).await;
    sync(&host, &source, &[], 0);
    assert_eq!(stored(&host), [2, 2]);
    let mut stranger = Client::connect(&relay).await;
    assert_eq!(stranger.count(json!({ "kinds": [9, 1111] })).await, 0);
}

#[tokio::test]
async fn relay_194_a_private_deletion_request_stays_in_its_room() {
    let source_folder = community("");
    let source = Relay::start(&source_folder, &[]);
    let (message, _) = fill(&source).await;
    let host = Folder::new();
    configure(&host, "rooms.enabled = true");
    host.ok(&["room", "move-in", &source.url, "pond", "--key-file", "member.key"]);

    let never_copied = sign(2, 9, &["h pond"]);
    let requests = [&message, &never_copied].map(|target| sign(2, 5, &[&format!("e {}", target.id())]));
    offer(&source, &[never_copied]).await;
    offer(&source, &requests).await;

    host.ok(&[
        "sync",
        "--key-file",
        "member.key",
        &source.url,
        r#"{"kinds":[5]}"#,
    ]);
    assert_eq!(stored(&host), [0, 0]);

    let relay = Relay::start(&host, &[]);
    for (reader, expected) in [(2, 2), (9, 0)] {
        let mut client = Client::connect_as(&relay, &keys(reader)).await;
        assert_eq!(client.count(json!({ "kinds": [5] })).await, expected);
    }
}

#[tokio::test]
async fn relay_194_a_mirror_fetches_declined_events_when_their_room_becomes_private() {
    let source_folder = community("");
    let source = Relay::start(&source_folder, &[]);
    let member = format!("p {}", keys(2).public());
    offer(
        &source,
        &[sign(1, 9007, &["h pond"]), sign(1, 9000, &["h pond", &member])],
    )
    .await;
    let host = Folder::new();
    let url = &source.url;
    let filter = json!({ "kinds": [5, 9] });
    configure(
        &host,
        &format!(
            "rooms.enabled = true\n[[mirror]]\nurl = '{url}'\nfilter = '{filter}'\nkey_file = 'member.key'"
        ),
    );
    host.ok(&["room", "move-in", url, "pond"]);
    offer(
        &source,
        &[sign(1, 9002, &["h pond", "private"]), sign(1, 9, &["h pond"])],
    )
    .await;
    let relay = Relay::start(&host, &[]);
    until(async || relay.has_metric("esker_health{check=\"mirrors\"} 1")).await;
    offer(&relay, &[sign(1, 9002, &["h pond", "private"])]).await;
    until(async || stored(&host) == [0, 1]).await;
    until(async || relay.has_metric("esker_health{check=\"mirrors\"} 0")).await;

    // The mirror also deletes a target that strangers cannot see, by a request that it must seal.
    let copied = sign(1, 9, &["h pond"]);
    let not_copied = sign(1, 11, &["h pond"]);
    let request = sign(
        1,
        5,
        &[&format!("e {}", copied.id()), &format!("e {}", not_copied.id())],
    );
    offer(&source, &[copied, not_copied]).await;
    until(async || stored(&host) == [0, 2]).await;
    offer(&source, &[request]).await;
    until(async || stored(&host) == [0, 1]).await;
    let mut stranger = Client::connect(&relay).await;
    assert_eq!(stranger.count(json!({ "kinds": [5] })).await, 0);
}

#[tokio::test]
async fn relay_195_an_ephemeral_reply_to_a_private_event_must_name_its_room() {
    let folder = community("");
    let relay = Relay::start(&folder, &[]);
    let (message, _) = fill(&relay).await;
    let public = sign(1, 9, &["h open"]);
    let article = sign(1, 30_023, &["h pond", "d news"]);
    offer(&relay, &[sign(1, 9007, &["h open"]), public.clone(), article]).await;
    let by_id = format!("e {}", message.id());
    let by_address = format!("a 30023:{}:news", keys(1).public());
    let mut client = Client::connect(&relay).await;
    for parent in [by_id.as_str(), by_address.as_str()] {
        let refusal = client.offer(&sign(1, 20_001, &[parent])).await.unwrap_err();
        assert!(refusal.contains("`h` tag"), "{refusal}");
        client.offer(&sign(1, 20_001, &[parent, "h pond"])).await.unwrap();
    }
    let public_reply = sign(1, 20_001, &[&format!("e {}", public.id())]);
    let wallet_response = sign(1, 23_195, &[&by_id, &format!("p {}", keys(2).public())]);
    offer(&relay, &[public_reply, wallet_response]).await;
}

/// Starts a closed relay without rooms that has these events. The key 2 may read it.
fn start_copy(folder: &Folder, events: &[Event]) -> Relay {
    let member = keys(2).public();
    configure(folder, &format!("{CLOSED}\npolicy.allowed_authors = '{member}'"));
    folder.write("events.jsonl", lines(events));
    folder.ok(&["import", "events.jsonl"]);
    Relay::start(folder, &[])
}

#[tokio::test]
async fn relay_222_a_copy_of_a_room_without_its_metadata_publishes_no_comment_on_a_deleted_event() {
    let note = sign(1, 1, &[]);
    let deleted = sign(1, 30_023, &["h pond", "d news"]);
    let comments = [reply_to(&note, "t public"), reply_to(&deleted, "K 30023")];

    // Marmot's group messages have an `h` tag too, but belong to no room.
    for (kind, left_out) in [(11, 1), (445, 0)] {
        let source_folder = Folder::new();
        let others = [note.clone(), sign(1, kind, &["h pond"])];
        let source = start_copy(&source_folder, &[others, comments.clone()].concat());
        let plain = Folder::new();
        configure(&plain, CLOSED);
        let done = plain.run(&["sync", "--key-file", "member.key", &source.url, MESSAGES]);
        assert_eq!(stored(&plain), [1, 1 - left_out], "{kind}: {done:?}");
        assert_eq!(done.code == Some(3), left_out == 1, "{kind}: {done:?}");

        let host = Folder::new();
        configure(&host, &format!("{CLOSED}\nrooms.enabled = true"));
        sync(&host, &source, &[], 0);
        let held = host.json(&["room", "held"]);
        assert_eq!(held.as_array().unwrap().len(), left_out, "{kind}: {held}");
    }
}

#[tokio::test]
async fn relay_223_a_community_shows_no_deletion_request_of_a_private_room_to_its_other_members() {
    let source_folder = community("");
    let source = Relay::start(&source_folder, &[]);
    fill(&source).await;
    let targets = [
        sign(2, 9, &["h pond"]),
        sign(2, 9, &["h pond"]),
        sign(2, 9, &["h pond"]),
        sign(2, 1, &[]),
    ];
    offer(&source, &targets[..2]).await;

    let readers = format!("['{}', '{}']", keys(2).public(), keys(9).public());
    let settings = format!("{CLOSED}\npolicy.allowed_authors = {readers}\nrooms.enabled = true");
    let [synced, mirrored, complete] = [(); 3].map(|()| Folder::new());
    for host in [&synced, &mirrored, &complete] {
        configure(host, &settings);
        host.ok(&["room", "move-in", &source.url, "pond", "--key-file", "member.key"]);
    }

    // The hosts have the targets of the first request, some of the second, and none of the others.
    offer(&source, &targets[2..]).await;
    let [copied, also_copied, never_copied, public] = targets.map(|event| format!("e {}", event.id()));
    let requests = [
        sign(2, 5, &[&copied]),
        sign(2, 5, &[&also_copied, &never_copied]),
        sign(2, 5, &[&never_copied]),
        sign(2, 5, &[&public]),
    ];
    offer(&source, &requests).await;

    let (url, filter) = (&source.url, r#"{"kinds":[5]}"#);
    synced.ok(&["sync", "--key-file", "member.key", url, filter]);

    let without_rooms = Folder::new();
    configure(&without_rooms, CLOSED);
    for (host, flags, stored) in [
        (&complete, &["--include-private"][..], "4\n"),
        (&without_rooms, &[], "4\n"),
    ] {
        host.ok(&[&["sync", "--key-file", "member.key", url, filter], flags].concat());
        assert_eq!(host.ok(&["count", filter]), stored, "{flags:?}");
    }

    let mirror = format!("[[mirror]]\nurl = '{url}'\nfilter = '{filter}'\nkey_file = 'member.key'");
    configure(&mirrored, &format!("{settings}\n{mirror}"));

    for (host, has_mirror) in [(&synced, false), (&mirrored, true)] {
        let relay = Relay::start(host, &[]);
        let up_to_date = format!(r#"esker_mirror_up_to_date{{mirror="1",url="{url}"}} 1"#);
        until(async || !has_mirror || relay.has_metric(&up_to_date)).await;

        for (reader, expected) in [(9, 1), (2, 4)] {
            let mut client = Client::connect_as(&relay, &keys(reader)).await;
            let found = client.count(json!({ "kinds": [5] })).await;
            assert_eq!(found, expected, "reader {reader}, mirror {has_mirror}");
        }
        // Only the message of `fill` is left.
        assert_eq!(stored(host), [0, 1]);
    }
}
