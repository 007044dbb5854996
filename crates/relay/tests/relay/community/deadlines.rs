//! Sessions, invites, memberships and hidden things end on time, by a clock that the test sets (RELAY-263, 264).

use esker_relay::internal::sign_in_path;
use serde_json::json;

use super::{
    browser::{Browser, has},
    nodes::{Engine, Nodes, community},
};
use crate::{
    administration::{ask, send},
    support::until,
};

on_every_engine! {
    relay_263_only_a_post_uses_a_link_and_its_session_ends_after_twelve_hours,
    relay_65_an_invite_and_a_membership_run_out,
}

const DAY: i64 = 86_400;

async fn relay_263_only_a_post_uses_a_link_and_its_session_ends_after_twelve_hours(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder).await;
    let relay = nodes.relay(1);
    for (header, is_secure) in [
        ("", false),
        ("\r\nX-Forwarded-Proto: https", true),
        ("\r\nX-Forwarded-Proto: http", false),
        ("\r\nOrigin: https://relay.example", true),
        ("\r\nOrigin: http://relay.example", false),
    ] {
        let link = sign_in_path(nodes.node(0).coordination(), nodes.clock.clone())
            .await
            .unwrap();
        for (method, status, signs_in) in [
            ("HEAD", 200, false),
            ("GET", 200, false),
            ("POST", 200, true),
            ("POST", 403, false),
            ("GET", 403, false),
        ] {
            let (head, _) = send(relay, &format!("{method} {link} HTTP/1.1{header}"), "").await;
            assert!(
                head.starts_with(&format!("HTTP/1.1 {status}")),
                "{method}: {head}"
            );
            assert_eq!(
                [head.contains("set-cookie"), head.contains("; Secure")],
                [signs_in, signs_in && is_secure]
            );
            assert_eq!(head.contains("Max-Age=43200"), signs_in, "{head}");
        }
    }

    let browser = Browser::local(&nodes).await;
    nodes.clock.advance(12 * 3600 - 1);
    has(&browser.read(relay, "").await, &["Overview"]);
    nodes.clock.advance(1);
    has(&browser.read(relay, "").await, &["Sign in with your Nostr key"]);
    assert_eq!(
        browser
            .post(relay, "/change", "subject=word&entry=x&decision=deny")
            .await
            .0,
        401
    );
}

async fn relay_65_an_invite_and_a_membership_run_out(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| {
        community(builder).rules(|rules| rules.lists.only_allowed = true)
    })
    .await;
    let relay = nodes.relay(0);
    let page = async |path| Browser::local(&nodes).await.read(relay, path).await;
    Browser::local(&nodes)
        .await
        .submit(relay, "/invites", "uses=5&expires=7&membership=30")
        .await;
    let claim = format!(
        "claim {}",
        ask(relay, "listclaims", json!([])).await[0].as_str().unwrap()
    );
    nodes.person(0, 1).await.does(28934, &[&claim]).await;

    nodes.clock.advance(7 * DAY - 1);
    has(&page("/invites").await, &["1 of 5 used, expires in 1 s"]);
    nodes.clock.advance(1);
    has(&page("/invites").await, &["This invite has expired"]);
    nodes
        .person(0, 2)
        .await
        .cannot(28934, &[&claim], "has expired")
        .await;

    nodes.clock.advance(23 * DAY - 1);
    has(&page("/members").await, &["2 members", "Ends in 1 s"]);
    nodes.clock.advance(1);
    until(async || page("/members").await.contains("1 member.")).await;
    has(&page("/changes").await, &["ended the membership of"]);
    nodes.person(0, 1).await.cannot(1, &[], "blocked").await;
}

#[cfg(feature = "media")]
mod quarantine {
    use esker_nostr::{Keys, hex};
    use esker_relay::internal::{ByLink, Folder, MediaOptions, Storage};
    use sha2::{Digest as _, Sha256};

    use super::{Browser, DAY, Engine, Nodes, has, send, until};
    use crate::{
        administration::{OPERATOR, signed},
        support::{NOW, id, note},
    };

    /// Moves the clock in steps that count as running time, and waits until the leader has noted each.
    async fn run_for(nodes: &Nodes, seconds: i64) {
        const STEP: i64 = 2 * 3600;
        for _ in 0..seconds / STEP {
            nodes.clock.advance(STEP);
            until(async || {
                let timeline = nodes
                    .node(0)
                    .store()
                    .log()
                    .state_of("relay.timeline".into())
                    .await
                    .unwrap();
                timeline.is_some_and(|json| {
                    serde_json::from_slice::<serde_json::Value>(&json).unwrap()["now"] == nodes.clock.now()
                })
            })
            .await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn relay_264_hidden_events_and_files_are_deleted_after_seven_days() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_owned();
        let nodes = Nodes::start(Engine::Memory, move |builder| {
            let options = MediaOptions {
                file_bytes: 100,
                author_bytes: None,
                total_bytes: None,
                by_link: ByLink::None,
            };
            let folder = Folder {
                path: path.clone(),
                free_space: |_| None,
            };
            builder.media(options, Storage::Folder(folder))
        })
        .await;
        let relay = nodes.relay(0);

        let (hash, expiration) = (hex::encode(&Sha256::digest("rude")), (NOW + 60).to_string());
        let tags = [
            vec!["t", "upload"],
            vec!["x", &hash],
            vec!["expiration", &expiration],
        ];
        let token = signed(&Keys::from_seed(OPERATOR).sign(24242, NOW, &tags, ""));
        let (head, _) = send(relay, &format!("PUT /upload HTTP/1.1\r\n{token}"), "rude").await;
        assert!(head.starts_with("HTTP/1.1 201"), "{head}");
        let spam = note(1, 0, "spam");
        relay.store(std::slice::from_ref(&spam)).await;

        let removal = format!("choice=event+deny&confirmed=yes&entry={}&entry={hash}", id(&spam));
        let browser = Browser::local(&nodes).await;
        browser.submit(relay, "/change", &removal).await;
        browser
            .sees(
                relay,
                "/changes",
                "1 event and 1 file hidden. They can be restored for 7 d",
            )
            .await;

        let remaining = async || {
            let cases = relay.store.quarantine().unwrap().cases().await.unwrap();
            let files = folder.path().read_dir().unwrap().flatten();
            (
                cases.len(),
                files
                    .filter(|file| file.metadata().is_ok_and(|file| file.len() == 4))
                    .count(),
            )
        };
        // A change of the settings makes the leader look at the files at once, instead of within ten minutes.
        let changes_after = async |seconds, word: &str| {
            run_for(&nodes, seconds).await;
            let browser = Browser::local(&nodes).await;
            browser
                .submit(
                    relay,
                    "/change",
                    &format!("subject=word&decision=deny&entry={word}"),
                )
                .await;
            browser.read(relay, "/changes").await
        };

        has(
            &changes_after(7 * DAY - 7200, "first").await,
            &["They can be restored for 2 h"],
        );
        assert_eq!(remaining().await, (1, 1));
        changes_after(7200, "second").await;
        until(async || remaining().await == (0, 0)).await;
        has(
            &changes_after(0, "third").await,
            &["1 event and 1 file hidden. They are deleted"],
        );
    }
}
