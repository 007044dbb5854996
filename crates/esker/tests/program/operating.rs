//! The tools of an operator: signing in, the removal of old events, and settings that move along.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use crate::support::{Folder, Relay, lines, note};

/// Requests an address of a relay, and gives the whole answer.
fn get(address: &str) -> String {
    let rest = address.strip_prefix("http://").expect("an address");
    let (host, path) = rest.split_once('/').expect("a path");
    let mut stream = TcpStream::connect(host).unwrap();
    write!(stream, "GET /{path} HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn relay_10_the_program_prints_an_address_that_signs_in() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let page = format!("http://{}", relay.address());
    let address = folder.ok(&["admin", "--url", &page]);
    let answer = get(address.trim());
    assert!(answer.contains("set-cookie: esker_session="), "{answer}");
    assert!(get(&format!("{page}/readyz")).ends_with("\r\n\r\nok\n"));
    let public = folder.json(&["admin", "--set", "relay.url=wss://relay.example/nostr"]);
    let public = public["address"].as_str().unwrap();
    assert!(
        public.starts_with("https://relay.example/admin/session?token="),
        "{public}"
    );
}

#[test]
fn relay_14_the_settings_and_the_key_of_a_relay_move_along() {
    let folder = Folder::new();
    // The relay makes its key before it serves.
    let relay = Relay::start(&folder, &[]);
    get(&format!("http://{}/readyz", relay.address()));
    assert!(relay.stop().success());
    let settings = |store: &str| folder.ok(&["stream", "read", "relay.settings", "--json", "--store", store]);
    let own = settings("esker.db");
    assert_eq!(own.lines().count(), 1, "{own}");
    let payloads = |text: &str| -> Vec<serde_json::Value> {
        let events = text
            .lines()
            .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        events.map(|event| event["payload"].clone()).collect()
    };
    let ban = r#"{"change":{"subject":"kind","entry":"7","value":{"denied":""},"by":"","at":1}}"#;
    for _ in 0..2 {
        folder.ok(&["copy", "new.db"]);
        assert_eq!(payloads(&settings("new.db")), payloads(&settings("esker.db")));
        folder.ok(&["stream", "publish", "relay.settings", ban]);
    }
    // A store whose relay has its own settings keeps them.
    folder.ok(&["stream", "publish", "relay.settings", ban, "--store", "other.db"]);
    let copied = folder.run(&["copy", "other.db"]);
    assert!(
        copied.code == Some(3) && copied.stderr.contains("settings were not copied"),
        "{copied:?}"
    );
    assert_eq!(settings("other.db").lines().count(), 1);
}

#[test]
fn relay_28_prune_tells_how_much_each_rule_removes() {
    let folder = Folder::new();
    folder.write(
        "esker.toml",
        "[[retention]]\nkinds = \"0\"\n\n[[retention]]\ndays = 30\nkinds = \"1\"\n",
    );
    let events: Vec<_> = (0..5).map(|at| note(1, 1_600_000_000 + at, "old")).collect();
    folder.write("in.jsonl", lines(&events));
    folder.ok(&["import", "in.jsonl"]);
    for (arguments, left) in [(&["prune", "--dry-run"][..], "5\n"), (&["prune"], "0\n")] {
        let told = folder.ok(arguments);
        assert!(
            told.starts_with("0 events ") && told.contains("\n5 events "),
            "{told}"
        );
        assert_eq!(folder.ok(&["count", "{}"]), left);
    }
}
