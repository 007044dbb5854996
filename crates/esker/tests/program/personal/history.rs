//! A history that is spread over three relays, beside a dead one.

use std::collections::BTreeSet;

use esker_nostr::{Event, EventFields as _};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use super::{OWNER, import, init, key, p, sign};
use crate::support::{Client, Folder, Relay, free_port, until, wait_for_line};

const FRIENDS: [u8; 3] = [2, 3, 4];
/// All friends follow this key.
const KNOWN: u8 = 5;
const MUTED: u8 = 6;
const SPAMMER: u8 = 7;
const WALLET: u8 = 8;

const PRIVATE_ADDRESSES: [&str; 2] = ["--set", "personal.allow_private_addresses=true"];

struct Source {
    folder: Folder,
    relay: Relay,
}

impl Source {
    fn start(configuration: &str) -> Self {
        let folder = Folder::new();
        folder.write(
            "esker.toml",
            format!("search.enabled = false\nlog.level = 'error'\n{configuration}"),
        );
        let relay = Relay::start(&folder, &[]);
        Self { folder, relay }
    }

    fn url(&self) -> &str {
        self.relay.url.trim_end_matches('/')
    }
}

struct World {
    /// The owner reads and writes at the first, writes at the second, and reads at the third.
    sources: [Source; 3],
    dead: String,
    /// The contents of the events that her own relay must get.
    expected: BTreeSet<String>,
}

impl World {
    fn new() -> Self {
        // The second one sends a challenge at once, as many relays do.
        let sources = ["", "policy.auth_on_demand = false", ""].map(Source::start);
        let [both, write, read] = &sources;
        let dead = format!("ws://127.0.0.1:{}", free_port());
        let owner = p(OWNER);
        let relays = [
            format!("r {}", both.url()),
            format!("r {}/ write", write.url()),
            format!("r {} read", read.url()),
            format!("r {dead}"),
        ];

        let note = |person, content| sign(person, 1, 100, &[], content);
        let reply = |person, content| sign(person, 1, 100, &[&owner], content);
        let deletion =
            |person, target: &Event, content| sign(person, 5, 50, &[&format!("e {}", target.id())], content);
        let (known, muted) = (p(KNOWN), p(MUTED));
        let follows = |person| sign(person, 3, 100, &[&owner, &known, &muted], "a friend's follows");
        let zap = |payer, content| {
            let request = sign(payer, 9734, 100, &[&owner], "");
            let description = format!("description {}", str::from_utf8(request.json()).unwrap());
            sign(WALLET, 9735, 100, &[&owner, &description], content)
        };
        let (shared, slip, regret) = (
            note(OWNER, "on two relays"),
            note(OWNER, "slip"),
            reply(2, "regret"),
        );

        let wanted = [
            vec![
                sign(
                    OWNER,
                    10_002,
                    100,
                    &relays.each_ref().map(String::as_str),
                    "relays",
                ),
                shared.clone(),
                reply(2, "a friend's reply"),
            ],
            vec![
                sign(
                    OWNER,
                    3,
                    100,
                    &FRIENDS.map(p).each_ref().map(String::as_str),
                    "follows",
                ),
                sign(OWNER, 10_000, 100, &[&p(MUTED)], "mutes"),
                sign(OWNER, 10_050, 100, &[&format!("relay {}", read.url())], "inboxes"),
                shared,
                sign(OWNER, 30_023, 100, &["d essay"], "essay"),
                deletion(2, &regret, "no regret"),
            ],
            vec![
                reply(KNOWN, "a reply from the network"),
                sign(3, 1111, 100, &[&format!("P {}", key(OWNER))], "comment"),
                zap(4, "zap"),
                deletion(OWNER, &slip, "no slip"),
            ],
        ];
        let unwanted = [
            vec![
                slip,
                follows(2),
                reply(SPAMMER, "spam"),
                note(2, "unrelated"),
                deletion(SPAMMER, &regret, "forged"),
            ],
            vec![
                follows(3),
                reply(3, "not at a read relay"),
                sign(
                    2,
                    10_002,
                    100,
                    &[&format!("r {dead}/friend")],
                    "a friend's relays",
                ),
            ],
            vec![
                follows(4),
                regret,
                reply(MUTED, "muted"),
                zap(SPAMMER, "spam zap"),
                sign(9, 1059, 100, &[&owner], "wrap"),
            ],
        ];
        for ((source, wanted), unwanted) in sources.iter().zip(&wanted).zip(&unwanted) {
            import(&source.folder, wanted.iter().chain(unwanted));
        }

        let expected = wanted
            .iter()
            .flatten()
            .map(|event| event.content().into_owned())
            .collect();
        Self {
            sources,
            dead,
            expected,
        }
    }
}

fn stored(folder: &Folder) -> BTreeSet<String> {
    let content = |line| {
        serde_json::from_str::<Value>(line).unwrap()["content"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    folder.ok(&["query", "{}"]).lines().map(content).collect()
}

async fn gets(client: &mut Client, event: &Event) {
    until(async || client.count(json!({ "ids": [event.id().to_string()] })).await == 1).await;
}

async fn the_recipe_gets_the_history(store: &[&str]) {
    let world = World::new();
    let [both, write, read] = &world.sources;
    let folder = init(&[&["--lookup", both.url()], store].concat());
    let relay = Relay::start(&folder, &PRIVATE_ADDRESSES);
    let request = format!(
        "GET /admin/work HTTP/1.1\r\nCookie: {}",
        relay.sign_in(&folder, &[])
    );
    let shows = async |text: &str| until(async || relay.request(&request, "").contains(text)).await;

    shows("3 of 4 relays complete").await;
    shows(&format!("{}: unreachable", world.dead)).await;
    shows("private messages were not fetched").await;
    until(async || stored(&folder).is_superset(&world.expected)).await;
    assert_eq!(stored(&folder), world.expected);

    let mut client = Client::connect(&relay).await;
    assert!(
        client
            .offer(&sign(SPAMMER, 1, 0, &[&p(OWNER)], "more spam"))
            .await
            .is_err()
    );
    for (source, event) in [
        (write, sign(OWNER, 1, 0, &[], "new")),
        (read, sign(KNOWN, 7, 0, &[&p(OWNER)], "+")),
    ] {
        Client::connect(&source.relay).await.offer(&event).await.unwrap();
        gets(&mut client, &event).await;
    }

    // A new list turns the read relay into a write relay, drops the others, and adds a closed one.
    let overlooked = sign(OWNER, 1, 100, &[], "at the read relay");
    import(&read.folder, [&overlooked]);
    let closed = Source::start(&format!(
        "relay.pubkey = '{}'\npolicy.readers = 'allowed'",
        key(SPAMMER)
    ));
    let list = [format!("r {} write", read.url()), format!("r {}", closed.url())];
    client
        .offer(&sign(OWNER, 10_002, 0, &[&list[0], &list[1]], ""))
        .await
        .unwrap();
    gets(&mut client, &overlooked).await;
    shows(&format!("{}: refused", closed.url())).await;
    assert!(!relay.request(&request, "").contains(&world.dead));
    assert!(relay.stop().success());
    folder.ok(&["check"]);
}

#[tokio::test]
async fn relay_248_the_recipe_gets_exactly_the_owners_events_and_her_networks_replies_on_sqlite() {
    the_recipe_gets_the_history(&[]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_248_the_recipe_gets_exactly_the_owners_events_and_her_networks_replies_on_postgres() {
    the_recipe_gets_the_history(&["--store", &Database::new().url()]).await;
}

#[test]
fn relay_252_sync_gets_the_same_history_once_and_says_what_is_missing() {
    let world = World::new();
    let folder = init(&[]);
    let sync = |args: &[&str]| {
        let done = folder.run(&[&["sync", "--history", "--json"], args].concat());
        let report: Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"));
        let states = report["relays"]
            .as_array()
            .unwrap()
            .iter()
            .map(|relay| relay["state"].as_str().unwrap());
        let mut states: Vec<_> = states.collect();
        states.sort_unstable();
        (done.code, states.join(" "), report)
    };

    let (code, states, report) = sync(&[]);
    assert!(code == Some(3) && states.is_empty(), "{report}");
    // The relay that the operator names may be private. Those of the list may not.
    let (code, states, report) = sync(&[world.sources[0].url()]);
    assert_eq!(
        (code, &*states),
        (Some(3), "partial refused refused refused"),
        "{report}"
    );
    assert!(!stored(&folder).contains("essay"));

    let (code, states, report) = sync(&PRIVATE_ADDRESSES);
    assert_eq!(
        (code, &*states),
        (Some(3), "complete complete complete unreachable"),
        "{report}"
    );
    assert_eq!(stored(&folder), world.expected);

    folder.write("FILE", format!("{OWNER:02x}").repeat(32));
    let command = report["message_commands"][0].as_str().unwrap().replace('\'', "");
    folder.ok(&command.split(' ').skip(1).collect::<Vec<_>>());
    assert!(stored(&folder).contains("wrap"));

    import(
        &folder,
        [&sign(
            OWNER,
            10_002,
            0,
            &[&format!("r {}", world.sources[0].url())],
            "",
        )],
    );
    let (code, states, report) = sync(&PRIVATE_ADDRESSES);
    assert_eq!((code, &*states), (Some(0), "complete"), "{report}");
}

#[test]
fn relay_244_a_network_that_would_limit_nobody_stops_the_start() {
    for setting in ["policy.writers=all", "policy.accept_replies=false"] {
        let done = init(&[]).run(&["config", "--set", setting]);
        assert!(
            done.code == Some(2) && done.stderr.contains("personal.trust_network"),
            "{done:?}"
        );
    }
}

#[test]
fn relay_284_without_a_list_for_messages_the_read_relays_are_asked_for_gift_wraps() {
    let source = Source::start("");
    let owner = p(OWNER);
    import(
        &source.folder,
        &[
            sign(9, 1059, 100, &[&owner], "wrap"),
            sign(2, 4, 100, &[&owner], "letter"),
        ],
    );
    let folder = init(&[]);
    import(
        &folder,
        &[sign(
            OWNER,
            10_002,
            100,
            &[&format!("r {}", source.url())],
            "relays",
        )],
    );
    let done = folder.run(&[&["sync", "--history", "--json"][..], &PRIVATE_ADDRESSES].concat());
    let report: Value = serde_json::from_str(&done.stdout).unwrap();

    folder.write("FILE", format!("{OWNER:02x}").repeat(32));
    let command = report["message_commands"][0].as_str().unwrap().replace('\'', "");
    folder.ok(&command.split(' ').skip(1).collect::<Vec<_>>());
    assert_eq!(
        stored(&folder),
        ["letter", "relays", "wrap"].map(String::from).into()
    );
}

#[tokio::test]
async fn relay_285_the_health_report_and_the_log_warn_of_a_refused_relay() {
    let source = Source::start("");
    let private = format!("ws://127.0.0.1:{}", free_port());
    let list = [format!("r {} write", source.url()), format!("r {private}")];
    let folder = init(&["--lookup", source.url()]);
    import(&folder, &[sign(OWNER, 10_002, 100, &[&list[0], &list[1]], "")]);

    let mut relay = Relay::start(&folder, &[]);
    until(async || {
        let report = relay.request("GET /admin/health HTTP/1.1", "");
        report.contains("1 of 2 relays complete") && report.contains("personal.allow_private_addresses")
    })
    .await;
    assert!(relay.has_metric("esker_health{check=\"history\"} 1"));
    wait_for_line(&mut relay.stderr, &private);
}

#[test]
fn relay_286_the_report_says_that_the_follow_list_is_empty() {
    let source = Source::start("");
    let lists = [
        sign(OWNER, 10_002, 100, &[&format!("r {}", source.url())], ""),
        sign(OWNER, 3, 100, &[], ""),
    ];
    import(&source.folder, &lists);
    let done = init(&[]).run(&["sync", "--history", source.url()]);
    assert!(
        done.stdout.contains("follow list is empty") && done.stdout.contains("`esker versions`"),
        "{done:?}"
    );
}

#[test]
fn relay_286_a_missing_follow_list_is_not_empty_but_one_with_only_the_owner_is() {
    for has_list in [false, true] {
        let source = Source::start("");
        let mut lists = vec![sign(OWNER, 10_002, 100, &[&format!("r {}", source.url())], "")];
        if has_list {
            lists.push(sign(OWNER, 3, 100, &[&format!("p {}", key(OWNER))], ""));
        }
        import(&source.folder, &lists);

        let done = init(&[]).run(&["sync", "--history", source.url()]);
        assert_eq!(
            ["follow list is empty", "wait for the owner's follow list"]
                .map(|text| done.stdout.contains(text)),
            [has_list, !has_list],
            "{done:?}"
        );
    }
}

#[test]
fn relay_252_the_history_needs_an_owner() {
    let done = Folder::new().run(&["sync", "--history"]);
    assert!(
        done.code == Some(2) && done.stderr.contains("relay.pubkey"),
        "{done:?}"
    );
}
