//! What the defaults and the recipes of `esker init` mean for Marmot's clients, and for readers who do not sign in (RELAY-206, 207, 215, 230).

use esker_coord::Clock;
use esker_nostr::Keys;
use esker_testing::websocket::WebSocket;
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::json;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::support::{Client, Folder, Relay, words};

const OPERATOR: u64 = 1;
const STRANGER: u64 = 2;
const ONE_TIME: u64 = 9;

fn init(purpose: &str) -> Folder {
    let folder = Folder::new();
    let operator = Keys::from_seed(OPERATOR).public();
    folder.ok(&words(&format!(
        "init {purpose} --config esker.toml --url wss://localhost --operator {operator}"
    )));
    folder
}

/// Returns `true` if a new client that asks for notes gets a challenge first.
async fn challenges_a_reader(relay: &Relay) -> bool {
    let mut socket = WebSocket::connect(&relay.url).await;
    socket.ask(r#"["REQ","notes",{"kinds":[1]}]"#).await[0] == "AUTH"
}

#[tokio::test]
async fn relay_206_each_closed_recipe_carries_only_its_members_group_messages() {
    for purpose in ["personal", "family", "inbox", "community"] {
        let folder = init(purpose);
        let relay = Relay::start(&folder, &[]);
        let message = Keys::from_seed(ONE_TIME).sign(445, Clock::system().now(), &[vec!["h", "group"]], "");

        let mut stranger = Client::connect_as(&relay, &Keys::from_seed(STRANGER)).await;
        assert!(stranger.offer(&message).await.is_err(), "{purpose}");

        let mut member = Client::connect_as(&relay, &Keys::from_seed(OPERATOR)).await;
        assert_eq!(member.offer(&message).await, Ok(()), "{purpose}");
        assert_eq!(
            member.count(json!({ "kinds": [445], "#h": ["group"] })).await,
            1,
            "{purpose}"
        );
    }
}

#[tokio::test]
async fn relay_207_the_recipes_that_anyone_reads_challenge_no_reader_until_rooms_are_on() {
    for purpose in ["public", "personal", "inbox"] {
        let folder = init(purpose);
        assert!(
            !challenges_a_reader(&Relay::start(&folder, &[])).await,
            "{purpose}"
        );
    }

    let folder = init("public");
    assert!(challenges_a_reader(&Relay::start(&folder, &["--set", "rooms.enabled=true"])).await);
}

#[tokio::test]
async fn relay_207_a_sync_with_a_key_gets_its_private_events() {
    let source = init("public");
    let relay = Relay::start(&source, &[]);
    let keys = Keys::from_secret([0x11; 32]).unwrap();
    let key = keys.public().to_string();
    let message = keys.sign(4, Clock::system().now(), &[vec!["p", &key]], "");
    Client::connect(&relay).await.offer(&message).await.unwrap();

    for filter in [
        json!({ "kinds": [4] }),
        json!({ "#p": [key] }),
        json!({ "authors": [key] }),
    ] {
        let target = Folder::new();
        target.write("me.key", "11".repeat(32));
        target.ok(&["sync", "--key-file", "me.key", &relay.url, &filter.to_string()]);
        assert_eq!(target.ok(&["export"]).lines().count(), 1, "{filter}");
    }
}

#[tokio::test]
async fn relay_215_each_recipe_sends_the_plain_eose_that_nostrify_and_nostr_fetch_need() {
    for purpose in ["public", "personal", "family", "inbox", "community"] {
        let folder = init(purpose);
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect_as(&relay, &Keys::from_seed(OPERATOR)).await;
        let end = client.ask(r#"["REQ","s",{"kinds":[1]}]"#).await;
        assert_eq!(end, json!(["EOSE", "s"]), "{purpose}");
    }
}

#[tokio::test]
async fn relay_207_without_a_configuration_only_a_plugin_makes_the_relay_challenge_a_reader() {
    let plugin = "policy.plugin = 'cat'";
    let overridden = format!("{plugin}\npolicy.auth_on_demand = true");
    for (configuration, challenges) in [("", false), (plugin, true), (&overridden, false)] {
        let folder = Folder::new();
        folder.write("esker.toml", configuration);
        let relay = Relay::start(&folder, &[]);
        assert_eq!(challenges_a_reader(&relay).await, challenges, "{configuration}");
    }
}

#[tokio::test]
async fn relay_99_a_list_of_authors_limits_strangers_and_an_open_relay_does_not() {
    let owner = Keys::from_seed(OPERATOR).public().to_string();
    for (configuration, is_limited) in [
        (format!("policy.allowed_authors = '{owner}'"), true),
        (String::new(), false),
    ] {
        let folder = Folder::new();
        folder.write("esker.toml", configuration);
        let relay = Relay::start(&folder, &[]);
        let mut stranger = Client::connect(&relay).await;
        let mut refusals = Vec::new();
        for seed in 100..200 {
            let wrap = Keys::from_seed(seed).sign(1059, Clock::system().now(), &[vec!["p", &owner]], "");
            refusals.extend(stranger.offer(&wrap).await.err());
        }
        let is_refused = refusals
            .iter()
            .any(|refusal| refusal.starts_with("rate-limited:"));
        assert_eq!(is_refused, is_limited, "{refusals:?}");
    }
}

#[tokio::test]
async fn relay_230_a_relay_without_rooms_lets_no_client_make_one_private() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for (kind, flag, is_refused) in [
        (9002, "private", true),
        (9007, "hidden", true),
        (9002, "public", false),
        (9, "private", false),
    ] {
        let edit =
            Keys::from_seed(OPERATOR).sign(kind, Clock::system().now(), &[vec!["h", "den"], vec![flag]], "");
        let refusal = client.offer(&edit).await.err();
        assert_eq!(
            refusal.is_some_and(|text| text.contains("rooms.enabled")),
            is_refused,
            "{flag}"
        );
    }
}

#[tokio::test]
async fn relay_230_a_remote_client_sends_private_events_only_where_a_recipient_can_sign_in() {
    let recipient = Keys::from_seed(OPERATOR).public().to_string();
    for (args, kind, is_accepted) in [
        (&[][..], 1059, false),
        (&[], 1, true),
        (&["--set", "events.private_kinds=44"], 44, false),
        (&["--url", "wss://a.example"], 1059, true),
    ] {
        let folder = Folder::new();
        let relay = Relay::start(&folder, args);
        let mut request = relay.url.as_str().into_client_request().unwrap();
        request
            .headers_mut()
            .insert("X-Forwarded-For", "203.0.113.7".parse().unwrap());
        let (mut socket, _) = tokio_tungstenite::connect_async(request).await.unwrap();

        let event = Keys::from_seed(ONE_TIME).sign(kind, Clock::system().now(), &[vec!["p", &recipient]], "");
        let message = format!(r#"["EVENT",{}]"#, str::from_utf8(event.json()).unwrap());
        socket.send(message.into()).await.unwrap();
        let answer = socket.next().await.unwrap().unwrap().into_text().unwrap();
        assert_eq!(answer.contains(",true,"), is_accepted, "{answer}");
        assert_eq!(answer.contains("relay.url"), !is_accepted, "{answer}");
    }
}
