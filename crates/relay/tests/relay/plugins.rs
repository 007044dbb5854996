//! Programs that decide about events, as operators have written them for strfry (RELAY-23).

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use esker_relay::{Refusal, policy::Plugin};
use serde_json::{Value, json};

use crate::support::{Client, TestRelay, configured, memory, note, text, until};

/// A program in the style of strfry's documentation. The content of an event tells it what to do.
pub(crate) const PROGRAM: &str = r#"#!/usr/bin/env node
console.log("the policy is ready");
const rl = require("readline").createInterface({ input: process.stdin, output: process.stdout, terminal: false });
rl.on("line", (line) => {
    const req = JSON.parse(line);
    if (req.type !== "new") {
        console.error("unexpected request type");
        return;
    }
    const { id, content } = req.event;
    if (content === "end") process.exit(1);
    if (content === "silence") return;
    if (content === "tell") {
        const { event, receivedAt, ...rest } = req;
        console.log(JSON.stringify({ id, action: "reject", msg: JSON.stringify(rest) }));
        return;
    }
    const res = { id, action: content === "yes" ? "accept" : content === "hide" ? "shadowReject" : "reject" };
    if (content === "no") res.msg = "blocked: not on white-list";
    console.log(JSON.stringify(res));
});
"#;

pub(crate) fn write(path: &Path, program: &str) {
    fs::write(path, program).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn relay(command: &str, timeout: Duration) -> TestRelay {
    let plugin = Plugin::start(command, timeout);
    TestRelay::with_policies(esker_relay::Limits::default(), Arc::new(memory()), vec![plugin])
}

pub(crate) const LONG_TIMEOUT: Duration = Duration::from_mins(1);

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_23_a_program_for_strfry_decides_about_events() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("policy");
    write(&path, PROGRAM);
    // A path, and a line for the shell.
    for command in [path.display().to_string(), format!("exec {}", path.display())] {
        let relay = relay(&command, LONG_TIMEOUT);
        let mut client = relay.connect().await;
        assert_eq!(client.publish(&note(1, 0, "yes")).await, (true, String::new()));
        let refused = (false, "blocked: not on white-list".to_owned());
        assert_eq!(client.publish(&note(1, 1, "no")).await, refused);
        let (accepted, reason) = client.publish(&note(1, 2, "what?")).await;
        assert!(!accepted && reason.starts_with("blocked: "), "{reason}");
        assert_eq!(client.publish(&note(1, 3, "hide")).await, (true, String::new()));
        assert_eq!(relay.counters.refused(Refusal::Hidden).get(), 1);
        assert_eq!(client.req("all", "{}").await.len(), 1);
        let (_, told) = client.publish(&note(1, 4, "tell")).await;
        let told: Value = serde_json::from_str(&told).unwrap();
        assert_eq!(
            told,
            json!({ "type": "new", "sourceType": "IP4", "sourceInfo": "127.0.0.1" })
        );
    }
}

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_23_many_questions_are_on_their_way_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("policy");
    write(&path, PROGRAM);
    let relay = relay(&path.display().to_string(), LONG_TIMEOUT);
    let mut client = relay.connect().await;
    let long = "x".repeat(1_000);
    let notes: Vec<_> = (0..500)
        .map(|n| note(1, n, if n % 2 == 0 { "yes" } else { &long }))
        .collect();
    for event in &notes {
        client.say(format!("[\"EVENT\",{}]", text(event))).await;
    }
    for n in 0..500 {
        assert_eq!(client.hear().await[2], n % 2 == 0);
    }
}

/// Offers events until one is accepted.
async fn recovers(relay: &TestRelay, client: &mut Client, author: u64) {
    let mut ago = 0;
    esker_testing::poll_while!(!client.publish(&note(author, ago, "yes")).await.0, {
        ago += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    });
    assert!(relay.counters.refused(Refusal::Plugin).get() > 0);
}

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_23_events_are_refused_until_the_program_answers_again() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("policy");
    let relay = relay(&path.display().to_string(), Duration::from_secs(2));
    let mut client = relay.connect().await;
    let (accepted, reason) = client.publish(&note(1, 0, "yes")).await;
    assert!(!accepted && reason.starts_with("error: "), "{reason}");
    write(&path, PROGRAM);
    recovers(&relay, &mut client, 1).await;
    for (author, content) in [(2, "end"), (3, "silence")] {
        let (accepted, reason) = client.publish(&note(author, 0, content)).await;
        assert!(!accepted && reason.starts_with("error: "), "{reason}");
        recovers(&relay, &mut client, author).await;
    }
}

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_23_a_changed_program_is_started_again_and_loses_no_question() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("policy");
    write(&path, PROGRAM);
    let relay = relay(&path.display().to_string(), LONG_TIMEOUT);
    let (mut client, mut other) = (relay.connect().await, relay.connect().await);
    assert!(client.publish(&note(1, 0, "yes")).await.0);
    let silence = format!("[\"EVENT\",{}]", text(&note(2, 0, "silence")));
    other.say(silence).await;
    until(async || relay.counters.verifications.get() == 2).await;

    let changed = PROGRAM.replace("\"yes\"", "\"now\"");
    write(
        &path,
        &changed.replace("if (content === \"silence\") return;", ""),
    );
    let later = SystemTime::now() + Duration::from_secs(10);
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.set_modified(later).unwrap();
    // A file that is open for writing cannot be run.
    drop(file);
    assert!(client.publish(&note(1, 1, "now")).await.0);
    assert!(!client.publish(&note(1, 2, "yes")).await.0);
    assert_eq!(other.hear().await[2], false);
}

/// Gives clients only notes, and nothing to those who ask for kind 7. It tells how often it was asked.
const READER: &str = r#"#!/usr/bin/env node
const rl = require("readline").createInterface({ input: process.stdin, terminal: false });
let asked = 0;
rl.on("line", (line) => {
    const { type, id, filters, authed, sourceInfo } = JSON.parse(line);
    asked += 1;
    const kinds = filters[0].kinds ?? [];
    const answer = kinds.includes(7)
        ? { id, action: "reject", msg: `restricted: ${type} ${authed.length} ${sourceInfo} ${asked}` }
        : { id, action: "narrow", filters: [{ ...filters[0], kinds: [1] }], ttl: 3600 };
    console.log(JSON.stringify(answer));
});
"#;

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_31_a_program_decides_about_reading() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("reader");
    write(&path, READER);
    let plugin = Plugin::start(&path.display().to_string(), LONG_TIMEOUT);
    let relay = TestRelay::in_memory(crate::support::builder().read_policy(plugin));
    let profile = esker_nostr::Keys::from_seed(1).sign(0, crate::support::NOW, &[] as &[Vec<&str>], "{}");
    relay.store(&[note(1, 0, "a note"), profile]).await;
    let mut client = relay.connect().await;
    assert_eq!(client.req("all", "{}").await.len(), 1);
    let counted = client.ask(r#"["COUNT","all",{}]"#).await;
    assert_eq!(counted[2]["count"], 1);
    // The same filter was asked about once.
    let refused = client.ask(r#"["REQ","likes",{"kinds":[7]}]"#).await;
    assert_eq!(
        refused,
        json!(["CLOSED", "likes", "restricted: req 0 127.0.0.1 2"])
    );
}

/// Refuses every request with the number of its question. The filter's `since` is the answer's `ttl`.
const COUNTER: &str = r#"#!/usr/bin/env node
let asked = 0;
require("readline").createInterface({ input: process.stdin }).on("line", (line) => {
    const { id, filters } = JSON.parse(line);
    asked += 1;
    console.log(JSON.stringify({ id, action: "reject", msg: `restricted: ${asked}`, ttl: filters[0].since }));
});
"#;

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_31_an_answer_holds_for_its_ttl_in_seconds_and_for_one_connection() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("counter");
    write(&path, COUNTER);
    let mut config = crate::support::config();
    let plugin = Plugin::start(&path.display().to_string(), LONG_TIMEOUT);
    config.limits.ping_interval_ms = 3_600_000;
    config.limits.idle_timeout_ms = 7_200_000;
    let relay = TestRelay::in_memory(configured(config).read_policy(plugin));
    let mut clients = [relay.connect().await, relay.connect().await];
    let lasting = r#"["REQ","s",{"since":1000}]"#;
    let passing = r#"["REQ","s",{}]"#;
    for (seconds, client, request, question) in [
        (0, 0, lasting, 1),
        (0, 1, lasting, 2),
        (900, 0, lasting, 1),
        (100, 0, lasting, 3),
        (0, 0, passing, 4),
        (0, 0, passing, 5),
    ] {
        // A clock that stayed paused would skip to the next timeout while the program works.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        tokio::time::resume();
        assert_eq!(
            clients[client].ask(request).await[2],
            format!("restricted: {question}")
        );
    }
}

#[tokio::test]
#[ignore = "needs Node"]
async fn relay_23_the_shell_runs_a_command_without_spaces_too() {
    let folder = tempfile::tempdir().unwrap();
    write(&folder.path().join("policy"), PROGRAM);
    let relay = relay(&format!("{}/pol*", folder.path().display()), LONG_TIMEOUT);
    assert!(relay.connect().await.publish(&note(1, 0, "yes")).await.0);
}
