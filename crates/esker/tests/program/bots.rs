//! Hooks in the configuration, and a bot that is killed together with its relay (RELAY-52).

use std::collections::HashMap;

use esker_nostr::{Event, EventFields};
use esker_testing::{postgres::Database, thorough::scaled};
use serde_json::json;

use crate::support::{Client, Folder, Relay, lines, note, tests_folder, until};

/// Answers with a reaction that differs in each run, so that a second answer would be stored too. Once in a while, it kills
/// itself after printing.
const BOT: &str = r#"
[[hook]]
name = "bot"
filter = { kinds = [1] }
concurrency = 4
attempts = 100
exec = '''
IFS='"' read -r _ _ _ id _
echo "{\"kind\":7,\"content\":\"$$ $ESKER_ATTEMPT\",\"tags\":[[\"e\",\"$id\"]]}"
[ $((ESKER_JOB_ID % 100)) != 0 ] || [ "$ESKER_ATTEMPT" != 1 ] || kill -9 $$
'''
"#;

/// There are a hundred events for each kill.
async fn bot_is_killed(store: &str) {
    let kills: u64 = scaled(3, 100);
    let folder = Folder::new();
    folder.write(
        "esker.toml",
        format!("store = {store:?}\nsearch.enabled = false\nlog.level = 'error'\n{BOT}"),
    );
    let answers = async |client: &mut Client| client.count(json!({ "kinds": [7] })).await;
    let mut asked = HashMap::new();
    for round in 0..kills {
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect(&relay).await;
        let before = answers(&mut client).await;
        let notes: Vec<_> = (0..100)
            .map(|number| note(number, 1_700_000_000, &round.to_string()))
            .collect();
        for note in &notes {
            client.publish(note).await;
            asked.insert(note.id().to_string(), 0);
        }
        for _ in &notes {
            assert_eq!(client.next().await.unwrap()[2], true);
        }
        // The bot is at work then.
        until(async || answers(&mut client).await > before + round * 7 % 60).await;
        relay.kill();
    }
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for goal in (1..=kills).map(|round| 100 * round) {
        until(async || answers(&mut client).await >= goal).await;
    }
    assert!(relay.stop().success());
    for line in folder.ok(&["query", r#"{"kinds":[7],"limit":1000000}"#]).lines() {
        let answer = Event::parse(line.as_bytes()).unwrap();
        *asked
            .get_mut(answer.tags().next().unwrap().value().unwrap())
            .unwrap() += 1;
    }
    asked.retain(|_, answers| *answers != 1);
    assert_eq!(asked, HashMap::new());
    let store = esker_coord::open(store).await.unwrap();
    let left = store.inspect().await.unwrap().queues;
    assert_eq!(
        left.iter()
            .map(|queue| queue.ready + queue.scheduled + queue.running + queue.dead)
            .sum::<u64>(),
        0
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_52_a_killed_bot_answers_each_event_once_on_sqlite() {
    bot_is_killed(Folder::new().path("esker.db").to_str().unwrap()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_52_a_killed_bot_answers_each_event_once_on_postgres() {
    bot_is_killed(&Database::new().url()).await;
}

#[tokio::test]
#[ignore = "needs Python"]
async fn relay_52_the_example_bot_greets_an_imported_event() {
    let (folder, bot) = (
        Folder::new(),
        tests_folder().join("../../../examples/python/greeter.py"),
    );
    folder.write("bot.key", "07".repeat(32));
    let hook = format!(
        "[[hook]]\nname = 'greeter'\nfilter = {{ kinds = [1] }}\nkey_file = 'bot.key'\nexec = \"python3 '{}'\"",
        bot.display()
    );
    folder.write("esker.toml", hook);
    let relay = Relay::start(&folder, &[]);
    let (mut client, hello) = (Client::connect(&relay).await, note(1, 1_700_000_000, "hello"));
    assert_eq!(folder.pipe(&["import", "-"], &lines([&hello])).code, Some(0));
    let author = esker_nostr::Keys::from_secret([7; 32])
        .unwrap()
        .public()
        .to_string();
    let answer = json!({ "authors": [author], "#e": [hello.id().to_string()] });
    until(async || client.count(answer.clone()).await == 1).await;
}

#[test]
fn relay_52_a_wrong_hook_is_named_with_its_line() {
    let folder = Folder::new();
    for (keys, words) in [
        ("", "exactly one of"),
        ("exec = 'x'\nqueue = 'y'", "exactly one of"),
        ("queue = 'y'\nsecret = 'x'", "only with `url`"),
        ("url = 'https://localhost/'", "its secret must be"),
        ("queue = 'y'\n[[hook]]\nname = 'a'\nqueue = 'z'", "the same name"),
    ] {
        folder.write("esker.toml", format!("[[hook]]\nname = 'a'\n{keys}"));
        let done = folder.run(&["config"]);
        assert!(
            done.code == Some(2) && done.stderr.contains(words) && done.stderr.contains("esker.toml"),
            "{done:?}"
        );
    }
}
