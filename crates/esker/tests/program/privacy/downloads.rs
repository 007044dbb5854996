//! Syncs and mirrors that use a key, and the reports of what they lack (RELAY-47, 115, 194).

use esker_nostr::EventFields as _;

use super::{
    MEMBER, OWNER, READER, STRANGER, folder, is_mirror_complete, key, keys, offer, only_members, sign,
    stored, wait_for_shortfall, words,
};
use crate::support::{Client, Relay, lines, until};

#[tokio::test]
async fn relay_194_a_members_key_fetches_other_peoples_events_only_into_a_closed_store() {
    let family = folder(&only_members("readers"));
    let source = Relay::start(&family, &[]);
    offer(
        &source,
        OWNER,
        &[sign(OWNER, 1, &[], "hers"), sign(READER, 1, &[], "mine")],
    )
    .await;
    let sync = ["sync", "--key-file", "reader.key", &source.url];

    let open = folder("");
    let done = open.run(&sync);
    assert!(
        done.code == Some(3) && done.stderr.contains("left out 1 event "),
        "{done:?}"
    );
    assert_eq!(stored(&open), words(["mine"]));
    open.ok(&[&sync[..], &["--include-private"]].concat());
    assert_eq!(stored(&open), words(["hers", "mine"]));

    let closed = folder(&only_members("readers"));
    closed.ok(&sync);
    assert_eq!(stored(&closed), words(["hers", "mine"]));
}

#[tokio::test]
async fn relay_194_a_room_of_a_closed_relay_moves_only_into_a_closed_one() {
    let rooms = "rooms.enabled = true\n";
    let family = folder(&format!("{rooms}{}", only_members("readers")));
    let source = Relay::start(&family, &[]);
    let events = [
        sign(OWNER, 9007, &["h kitchen"], ""),
        sign(OWNER, 9, &["h kitchen"], "chat"),
    ];
    offer(&source, OWNER, &events).await;
    let move_in = [
        "room",
        "move-in",
        &source.url,
        "kitchen",
        "--key-file",
        "reader.key",
    ];

    let open = folder(rooms);
    let refused = open.run(&move_in);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("policy.readers"),
        "{refused:?}"
    );
    assert!(!open.path("esker.db").exists());
    open.pipe(&["import", "-"], b"");
    assert_eq!((open.run(&move_in).code, stored(&open)), (Some(1), words([])));
    open.ok(&[&move_in[..], &["--include-private"]].concat());
    assert_eq!(stored(&open), words(["chat"]));

    let closed = folder(&format!("{rooms}{}", only_members("readers")));
    closed.ok(&move_in);
    closed.write("esker.toml", rooms);
    assert_eq!(stored(&closed), words(["chat"]));
    assert_eq!(
        super::read(&Relay::start(&closed, &[]), STRANGER).await,
        words([])
    );
}

#[tokio::test]
async fn relay_60_a_room_moves_into_an_open_relay_only_if_its_flags_explain_what_strangers_miss() {
    let rooms = "rooms.enabled = true\n";
    for (role, is_closed) in [("readers", true), ("writers", false)] {
        let theirs = folder(&format!("{rooms}{}", only_members(role)));
        let source = Relay::start(&theirs, &[]);
        for (id, flags) in [
            ("hidden", &["hidden", "public"][..]),
            ("private", &["private"]),
            ("both", &["hidden", "private"]),
        ] {
            let room = format!("h {id}");
            let reader = format!("p {}", key(READER));
            let events = [
                sign(OWNER, 9007, &[&[&*room], flags].concat(), ""),
                sign(OWNER, 9000, &[&room, &reader], ""),
                sign(OWNER, 9, &[&room], "chat"),
            ];
            offer(&source, OWNER, &events).await;

            let open = folder(rooms);
            let done = open.run(&["room", "move-in", &source.url, id, "--key-file", "reader.key"]);
            if is_closed && id != "both" {
                assert!(
                    done.code == Some(1) && done.stderr.contains("policy.readers"),
                    "{id}: {done:?}"
                );
                assert!(!open.path("esker.db").exists());
            } else {
                assert_eq!(done.code, Some(0), "{role} {id}: {done:?}");
                let seen = super::read(&Relay::start(&open, &[]), STRANGER).await;
                assert_eq!(seen.contains("chat"), id == "hidden", "{role} {id}");
            }
        }
    }
}

#[tokio::test]
async fn relay_47_a_healthy_mirror_does_not_warn_at_its_first_start() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    offer(&source, OWNER, &[sign(OWNER, 1, &[], "note")]).await;
    let ours = folder(&format!("[[mirror]]\nurl = '{}'", source.url));
    let mut relay = Relay::start(&ours, &[]);
    let mut lines = std::io::BufRead::lines(&mut relay.stderr).map(Result::unwrap);
    let first = lines.find(|line| line.contains("a mirror is")).unwrap();
    assert!(first.contains("a mirror is up to date"), "{first}");
}

#[tokio::test]
async fn relay_194_an_event_that_any_key_may_read_is_public() {
    let guarded = folder("policy.auth_to_read = true");
    let source = Relay::start(&guarded, &[]);
    offer(&source, OWNER, &[sign(OWNER, 1, &[], "note")]).await;
    let open = folder("");
    open.ok(&["sync", "--auth", &source.url]);
    assert_eq!(stored(&open), words(["note"]));
}

#[tokio::test]
async fn relay_194_ephemeral_events_pass_only_from_an_open_relay() {
    for (configuration, expected) in [(String::new(), "typing"), (only_members("readers"), "mine")] {
        let theirs = folder(&configuration);
        let source = Relay::start(&theirs, &[]);
        let ours = folder(&format!(
            "[[mirror]]\nurl = '{}'\nkey_file = 'reader.key'",
            source.url
        ));
        let relay = Relay::start(&ours, &[]);
        assert!(is_mirror_complete(&relay).await);

        let mut reader = Client::connect(&relay).await;
        reader
            .send(&serde_json::json!(["REQ", "live", { "kinds": [1, 20_001] }]))
            .await;
        reader.skip_to("EOSE").await;
        offer(
            &source,
            OWNER,
            &[sign(OWNER, 20_001, &[], "typing"), sign(READER, 1, &[], "mine")],
        )
        .await;
        assert_eq!(reader.skip_to("EVENT").await[2]["content"], expected);
    }
}

#[tokio::test]
async fn relay_47_messages_arrive_with_their_recipients_key_and_are_missing_with_another() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    let recipient = format!("p {}", key(READER));
    let events = [
        sign(9, 1059, &[&recipient], "wrap"),
        sign(READER, 4, &[&format!("p {}", key(MEMBER))], "letter"),
    ];
    offer(&source, READER, &events).await;

    let ours = folder("");
    let inbox = format!(r##"{{"kinds":[1059],"#p":["{}"]}}"##, key(READER));
    for filter in [&inbox, r#"{"kinds":[1059]}"#] {
        let done = ours.run(&["sync", "--auth", &source.url, filter]);
        assert!(
            done.code == Some(3) && done.stderr.contains("recipient's key"),
            "{done:?}"
        );
    }
    ours.write(
        "mirror.toml",
        format!("[[mirror]]\nurl = '{}'\nfilter = '{inbox}'", source.url),
    );
    let relay = Relay::start(&ours, &["--config", "mirror.toml"]);
    wait_for_shortfall(&relay, &ours, "private events may be missing").await;

    ours.ok(&["sync", "--key-file", "reader.key", &source.url]);
    assert_eq!(stored(&ours), words(["letter", "wrap"]));
    ours.ok(&["sync", "--key-file", "reader.key", &source.url, &inbox]);
}

#[tokio::test]
async fn relay_47_a_mirror_that_is_refused_entirely_is_failing() {
    let family = folder(&only_members("readers"));
    let source = Relay::start(&family, &[]);
    for direction in ["down", "up"] {
        let ours = folder(&format!(
            "[[mirror]]\nurl = '{}'\ndirection = '{direction}'",
            source.url
        ));
        ours.pipe(&["import", "-"], &lines(&[sign(STRANGER, 1, &[], "note")]));
        let relay = Relay::start(&ours, &[]);
        until(async || relay.has_metric("esker_health{check=\"mirrors\"} 1")).await;
    }
}

#[tokio::test]
async fn relay_115_an_upload_keeps_to_the_readable_kinds_and_leaves_drafts() {
    let events = [
        sign(OWNER, 1, &[], "note"),
        sign(OWNER, 7, &[], "like"),
        sign(OWNER, 30_024, &["d a"], "draft"),
    ];
    for (configuration, code, expected) in [
        ("", 0, words(["like", "note"])),
        ("policy.read_kinds = [1]", 3, words(["note"])),
        ("policy.read_plugin = 'cat'", 3, words([])),
    ] {
        let ours = folder(configuration);
        ours.pipe(&["import", "-"], &lines(&events));
        ours.write("esker.toml", "");
        let theirs = folder("");
        let target = Relay::start(&theirs, &[]);
        let upload = ["sync", "--direction", "up", &target.url];
        assert_eq!((ours.run(&upload).code, stored(&theirs)), (Some(code), expected));

        ours.ok(&[&upload[..], &["--for-member", r#"{"kinds":[1,7,30024]}"#]].concat());
        assert_eq!(stored(&theirs), words(["draft", "like", "note"]));
    }
}

#[tokio::test]
async fn relay_29_a_mirror_fetches_the_events_of_a_key_that_is_allowed_or_followed_later() {
    let theirs = folder("");
    let source = Relay::start(&theirs, &[]);
    offer(
        &source,
        OWNER,
        &[sign(MEMBER, 1, &[], "allowed"), sign(READER, 1, &[], "followed")],
    )
    .await;

    let group = format!(
        "[[group]]\nname = 'friends'\nfollows_of = '{}'\nwrite = 'allow'",
        key(OWNER)
    );
    let mirror = format!("[[mirror]]\nurl = '{}'\nauth = false", source.url);
    let ours = folder(&format!("policy.writers = 'allowed'\n{group}\n{mirror}"));
    let relay = Relay::start(&ours, &[]);
    assert!(is_mirror_complete(&relay).await);
    assert_eq!(stored(&ours), words([]));

    offer(
        &relay,
        OWNER,
        &[sign(OWNER, 3, &[&format!("p {}", key(READER))], "")],
    )
    .await;
    until(async || stored(&ours) == words(["followed"])).await;
    ours.ok(&["allow", &key(MEMBER)]);
    until(async || stored(&ours) == words(["allowed", "followed"])).await;
}

#[tokio::test]
async fn relay_99_a_mirror_keeps_to_the_strangers_budget_and_says_so() {
    let owner = format!("p {}", key(OWNER));
    let reply = |number: u32| sign(STRANGER, 1, &[&owner], &format!("reply {number}"));
    let replies: Vec<_> = (10..30).map(reply).collect();
    // The newest event can arrive twice, with the subscription and with the pass, so it must cost nothing.
    let newest = keys(OWNER).sign(1, replies[19].created_at() + 1, &[vec!["t", "a"]], "own");
    let theirs = folder("");
    theirs.pipe(&["import", "-"], &lines(replies.iter().chain([&newest])));
    let source = Relay::start(&theirs, &[]);

    let budget = 10 * replies[0].json().len();
    let policy = format!("policy.accept_replies = true\npolicy.stranger_daily_bytes = {budget}");
    let ours = folder(&format!(
        "{}{policy}\n[[mirror]]\nurl = '{}'",
        only_members("writers"),
        source.url
    ));
    let relay = Relay::start(&ours, &[]);
    wait_for_shortfall(&relay, &ours, "mirrors have used today").await;
    assert_eq!(
        stored(&ours).iter().filter(|content| *content != "own").count(),
        10
    );
    // Clients have a budget of their own.
    offer(&relay, STRANGER, &[reply(99)]).await;
}

#[tokio::test]
async fn relay_29_a_mirror_of_profiles_fetches_those_that_are_older_than_the_retention() {
    let theirs = folder("");
    let old = [(0, "profile"), (1, "note")]
        .map(|(kind, content)| keys(OWNER).sign(kind, 1000, &[vec!["t", "a"]], content));
    theirs.pipe(&["import", "-"], &lines(&old));
    let source = Relay::start(&theirs, &[]);
    for filter in [
        "kinds = [0, 1]".to_owned(),
        format!("authors = ['{}']", key(OWNER)),
    ] {
        let mirror = format!("[[mirror]]\nurl = '{}'\nfilter = {{ {filter} }}", source.url);
        let ours = folder(&format!("[[retention]]\ndays = 30\n{mirror}"));
        assert!(is_mirror_complete(&Relay::start(&ours, &[])).await);
        assert_eq!(stored(&ours), words(["profile"]));
    }
}

#[tokio::test]
async fn relay_283_a_sync_counts_the_keys_own_events_that_become_public() {
    let events = [
        sign(READER, 1, &[], "note"),
        sign(READER, 30_078, &["d app"], "data"),
        sign(READER, 31_234, &["d draft"], "draft"),
    ];
    let closed = only_members("readers");
    for (there, here, expected) in [
        (&*closed, "", Some("3 events")),
        (&*closed, "events.private_app_data = true", Some("2 events")),
        (&*closed, &*closed, None),
        ("policy.auth_to_read = true", "", None),
    ] {
        let theirs = folder(there);
        let source = Relay::start(&theirs, &[]);
        offer(&source, READER, &events).await;

        let ours = folder(here);
        let report = ours.ok(&["sync", "--key-file", "reader.key", &source.url]);
        assert_eq!(stored(&ours), words(["data", "draft", "note"]));
        let sentence = format!("anyone can read {}", expected.unwrap_or_default());
        for text in [&*sentence, "policy.readers"] {
            assert_eq!(report.contains(text), expected.is_some(), "{here}: {report}");
        }
    }
}

#[tokio::test]
async fn relay_286_move_in_warns_of_no_foreign_key_and_begins_a_refusal_with_its_reason() {
    let closed = format!("rooms.enabled = true\n{}", only_members("readers"));
    let family = folder(&closed);
    let source = Relay::start(&family, &[]);
    offer(&source, OWNER, &[sign(OWNER, 9007, &["h kitchen"], "")]).await;
    let move_in = [
        "room",
        "move-in",
        &source.url,
        "kitchen",
        "--key-file",
        "reader.key",
    ];

    let moved = folder(&closed).run(&move_in);
    assert!(
        moved.code == Some(0) && !moved.stderr.contains("your key"),
        "{moved:?}"
    );
    let refused = folder("rooms.enabled = true").run(&move_in);
    assert!(
        refused.stderr.starts_with("error: nothing was moved"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn relay_283_a_mirror_warns_of_the_keys_own_event_that_becomes_public() {
    let theirs = folder(&only_members("readers"));
    let source = Relay::start(&theirs, &[]);
    offer(&source, READER, &[sign(READER, 1, &[], "note")]).await;

    let ours = folder(&format!(
        "[[mirror]]\nurl = '{}'\nkey_file = 'reader.key'",
        source.url
    ));
    let mut relay = Relay::start(&ours, &[]);
    until(async || stored(&ours).contains("note")).await;
    relay.wait_for_log("anyone can read the key's own events here");
}
