//! What the recipes of `esker init` mean for Marmot's clients, and for readers who do not sign in (RELAY-206, 207, 215).

use esker_coord::Clock;
use esker_nostr::Keys;
use esker_testing::websocket::WebSocket;
use serde_json::json;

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
