//! Popular client libraries against each recipe of `esker init`, and the manual's table of the results (RELAY-217).
//! `clients/run.mjs` has the steps for the libraries in JavaScript, and `nostr_sdk` below has the same for the one in Rust.

use std::{collections::BTreeMap, process::Command, time::Duration};

use esker_coord::Clock;
use esker_nostr::Keys;
use nostr_sdk::{EventBuilder, Filter, Kind, Tag};
use serde_json::{Value, json};

use crate::support::{Folder, Relay, lines, note, tests_folder, words};

const PURPOSES: [&str; 5] = ["public", "personal", "inbox", "family", "community"];

/// The relays without a recipe, as their configurations. `USER` stands for the user's key.
const PLAIN: [&str; 2] = ["", "relay.pubkey = 'USER'\npolicy.writers = 'allowed'"];

/// The secret key of the relays' operator, who is also the user of each client.
const SECRET: [u8; 32] = [7; 32];

/// The steps, in the order of the table's columns.
const STEPS: [&str; 6] = ["publish", "read", "signIn", "messages", "inbox", "anonymous"];

/// Each library's name in the manual, and the npm package whose version is shown there.
const JAVASCRIPT: [(&str, &str); 7] = [
    ("nostr-tools", "nostr-tools"),
    ("NDK", "@nostr-dev-kit/ndk"),
    ("welshman", "@welshman/net"),
    ("applesauce", "applesauce-relay"),
    ("Nostrify", "@nostrify/nostrify"),
    ("nostr-fetch", "nostr-fetch"),
    ("rx-nostr", "rx-nostr"),
];

const MENTIONS: [&str; 2] = ["mention 1", "mention 2"];
const WRAPS: [&str; 3] = ["wrap 1", "wrap 2", "wrap 3"];

/// A relay as `esker init` configures it. It has a note, the mentions and the gift wraps for the user, and someone else's gift wrap.
struct Recipe {
    purpose: &'static str,
    relay: Relay,
    folder: Folder,
}

impl Recipe {
    /// One for each purpose, and then the plain relays.
    fn start_all() -> Vec<Self> {
        PURPOSES.into_iter().chain(PLAIN).map(Self::start).collect()
    }

    fn start(purpose: &'static str) -> Self {
        let user = Keys::from_secret(SECRET).unwrap().public().to_string();
        let folder = Folder::new();
        if PURPOSES.contains(&purpose) {
            folder.ok(&words(&format!(
                "init {purpose} --config esker.toml --url wss://localhost --operator {user}"
            )));
        } else {
            folder.write("esker.toml", purpose.replace("USER", &user));
        }

        let now = Clock::system().now();
        let (friend, one_time) = (Keys::from_seed(2), Keys::from_seed(9));
        let (to_user, friend_key) = ([vec!["p", &user]], friend.public().to_string());
        let mut events = vec![
            note(2, now - 1, "note"),
            one_time.sign(1059, now - 1, &[vec!["p", &friend_key]], "not for the user"),
        ];
        events.extend(MENTIONS.map(|text| friend.sign(1, now - 2, &to_user, text)));
        events.extend(WRAPS.map(|text| one_time.sign(1059, now - 3, &to_user, text)));
        folder.write("events.jsonl", lines(&events));
        folder.ok(&["import", "events.jsonl"]);

        Self {
            purpose,
            relay: Relay::start(&folder, &[]),
            folder,
        }
    }

    /// Judges a step's result, which is an error, the id of a published event, or the sorted contents of the events that were read.
    fn has_passed(&self, step: &str, result: &Value) -> bool {
        let text = result.to_string();
        assert!(!text.contains("not for the user"), "{text}");
        assert!(step != "anonymous" || !text.contains("wrap "), "{text}");

        match step {
            "publish" | "signIn" => {
                let filter = json!({ "ids": result }).to_string();
                result.is_array() && self.folder.ok(&["export", "--filter", &filter]).lines().count() == 1
            }
            "read" => *result == json!([&MENTIONS[..], &["note"]].concat()),
            "messages" => *result == json!(WRAPS),
            "inbox" => *result == json!([&MENTIONS[..], &WRAPS].concat()),
            _ => *result == json!(MENTIONS),
        }
    }
}

/// The manual's row for a library, from its results with each recipe.
fn row(library: &str, recipes: &[Recipe], results: &[Value]) -> String {
    assert_eq!(results.len(), recipes.len());
    let cells = STEPS.map(|step| {
        let passed: Vec<_> = (recipes.iter().zip(results).take(PURPOSES.len()))
            .filter(|(recipe, results)| recipe.has_passed(step, &results[step]))
            .map(|(recipe, _)| recipe.purpose)
            .collect();
        match &passed[..] {
            [] => "none".to_owned(),
            ["public", "personal", "inbox"] => "open".to_owned(),
            all if all == PURPOSES => "all".to_owned(),
            some => some.join(", "),
        }
    });
    let plain = recipes
        .iter()
        .zip(results)
        .skip(PURPOSES.len())
        .map(|(relay, results)| {
            let passed = STEPS
                .iter()
                .filter(|step| relay.has_passed(step, &results[**step]));
            format!("{} of {}", passed.count(), STEPS.len())
        });
    let cells: Vec<_> = cells.into_iter().chain(plain).collect();
    format!("| {library} | {} |", cells.join(" | "))
}

fn read(path: &str) -> String {
    std::fs::read_to_string(tests_folder().join(path)).unwrap()
}

fn is_in_manual(row: &str) -> bool {
    read("../../../docs/relay/clients.md")
        .lines()
        .any(|line| line == row)
}

/// Runs the steps with nostr-sdk.
async fn nostr_sdk(recipe: &Recipe) -> Value {
    // The SDK needs a time limit, and then returns what it has. A step that reaches this one fails.
    const TIMEOUT: Duration = Duration::from_mins(1);

    let keys = nostr_sdk::Keys::parse(&const_hex::encode(SECRET)).unwrap();
    let to_user = Filter::new().pubkey(keys.public_key());
    // A second node waits longer for the signature, so that a busy machine cannot fail the test.
    let patient = Relay::start(&recipe.folder, &["--set", "policy.auth_wait_ms=60000"]);

    let mut results = BTreeMap::new();
    for step in STEPS {
        let client = match step {
            "anonymous" => nostr_sdk::Client::default(),
            _ => nostr_sdk::Client::new(keys.clone()),
        };
        let relay = if step == "inbox" { &patient } else { &recipe.relay };
        client.add_relay(&relay.url).await.unwrap();
        client.connect().await;

        let publish = async |tags: &[Tag]| {
            let event = EventBuilder::new(Kind::Reaction, "nostr-sdk").tags(tags.to_vec());
            json!([client.send_event_builder(event).await.unwrap().val])
        };
        let read = async |filter: Filter| {
            let events = tokio::time::timeout(TIMEOUT, client.fetch_events(filter, 2 * TIMEOUT)).await;
            let events = events.expect("the read ends").unwrap();
            let mut contents: Vec<_> = events.into_iter().map(|event| event.content).collect();
            contents.sort();
            json!(contents)
        };
        let result = match step {
            "publish" => publish(&[]).await,
            "signIn" => publish(&[Tag::protected()]).await,
            "read" => read(Filter::new().kind(Kind::TextNote)).await,
            "messages" => read(to_user.clone().kind(Kind::GiftWrap)).await,
            _ => read(to_user.clone().kinds([Kind::TextNote, Kind::GiftWrap])).await,
        };
        results.insert(step, result);
        client.shutdown().await;
    }
    json!(results)
}

#[tokio::test]
async fn relay_217_nostr_sdk_works_with_each_recipe_as_the_manual_says() {
    let recipes = Recipe::start_all();
    let runs = recipes.iter().map(nostr_sdk);
    let results = futures_util::future::join_all(runs).await;

    let manifest: toml::Table = read("../../../Cargo.toml").parse().unwrap();
    let version = manifest["workspace"]["dependencies"]["nostr-sdk"]["version"].as_str();
    let row = row(&format!("nostr-sdk {}", version.unwrap()), &recipes, &results);
    assert!(is_in_manual(&row), "{row}\n{}", json!(results));
}

#[test]
fn relay_217_the_manual_has_a_row_for_the_tested_version_of_each_javascript_library() {
    let manifest: Value = serde_json::from_str(&read("clients/package.json")).unwrap();
    let manual = read("../../../docs/relay/clients.md");
    for (library, package) in JAVASCRIPT {
        let version = manifest["dependencies"][package].as_str().unwrap();
        assert!(
            manual.contains(&format!("\n| {library} {version} |")),
            "{library} {version}"
        );
    }
}

#[test]
#[ignore = ".ci/full clients runs it"]
fn relay_217_the_javascript_libraries_work_with_each_recipe_as_the_manual_says() {
    let recipes = Recipe::start_all();
    let manifest: Value = serde_json::from_str(&read("clients/package.json")).unwrap();

    let mut differences = Vec::new();
    for (library, package) in JAVASCRIPT {
        let output = Command::new("node")
            .arg(tests_folder().join("clients/run.mjs"))
            .args([library.to_lowercase(), const_hex::encode(SECRET)])
            .args(recipes.iter().map(|recipe| &recipe.relay.url))
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{library}: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        // The libraries log before the last line.
        let printed = String::from_utf8(output.stdout).unwrap();
        let printed = printed.lines().last().unwrap();
        let results: Vec<Value> = serde_json::from_str(printed).unwrap();

        let version = manifest["dependencies"][package].as_str().unwrap();
        let row = row(&format!("{library} {version}"), &recipes, &results);
        if !is_in_manual(&row) {
            differences.push(format!("{row}\n{printed}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
