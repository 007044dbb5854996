//! Programs in JavaScript against a running relay: a client that uses nostr-tools, and an operator in a browser. Their steps are in
//! `nostr-tools/`.

use std::process::Command;

use esker_nostr::Keys;

use crate::support::{Folder, Relay, tests_folder};

/// Runs a script, which must end well.
fn run(script: &str, arguments: &[&str]) -> String {
    let script = tests_folder().join("nostr-tools").join(script);
    assert!(
        script.with_file_name("node_modules").exists(),
        "nostr-tools is not installed; ./test installs it"
    );
    let output = Command::new("node")
        .arg(&script)
        .args(arguments)
        .output()
        .expect("node runs; ./test installs it");
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn nostr_tools_publishes_queries_subscribes_counts_deletes_and_replaces() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let text = run("client.mjs", &[&relay.url]);
    assert!(text.ends_with("all steps passed\n"), "{text}");
}

#[test]
fn relay_10_an_operator_bans_a_spammer_in_a_browser() {
    let secret = [7; 32];
    let operator = Keys::from_secret(secret).expect("a secret key").public();
    let folder = Folder::new();
    let relay = Relay::start(&folder, &["--set", &format!("relay.operators={operator}")]);
    let address = relay.url.replacen("ws", "http", 1);
    run("admin.mjs", &[&address, &const_hex::encode(secret)]);
}

#[test]
fn relay_56_three_libraries_drive_a_community_through_its_life() {
    let secret = [7; 32];
    let operator = Keys::from_secret(secret).expect("a secret key").public();
    let folder = Folder::new();
    let settings = "members.enabled = true\nrooms.enabled = true\npolicy.writers = 'allowed'";
    folder.write(
        "esker.toml",
        format!("relay.operators = '{operator}'\n{settings}"),
    );
    let relay = Relay::start(&folder, &[]);
    let text = run("community.mjs", &[&relay.url, &const_hex::encode(secret)]);
    assert!(text.ends_with("all steps passed\n"), "{text}");
    folder.ok(&["check"]);
}
