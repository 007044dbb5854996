//! The tools of an operator: signing in, the removal of old events, and settings that move along.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use crate::support::{Folder, Relay, lines, note, until};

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

#[tokio::test]
async fn relay_10_the_program_prints_an_address_that_signs_in() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let page = format!("http://{}", relay.address());
    // It finds the port once the relay leads.
    until(async || folder.ok(&["admin"]).starts_with(&page)).await;
    let address = folder.ok(&["admin"]);
    let answer = get(address.trim());
    assert!(answer.contains("data-sign-in-link"), "{answer}");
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
    let key = |store: &str| {
        let relay = Relay::start(&folder, &["--store", store]);
        let answer = relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "");
        assert!(relay.stop().success());
        serde_json::from_str::<serde_json::Value>(answer.split_once("\r\n\r\n").unwrap().1).unwrap()["self"]
            .take()
    };
    let (first, bans) = (key("esker.db"), |store: &str| {
        folder.ok(&["ban", "--store", store])
    });
    for kind in ["7", "8"] {
        folder.ok(&["ban", "--kind", kind]);
        folder.ok(&["copy", "new.db"]);
    }
    assert_eq!(
        (key("new.db"), bans("new.db")),
        (first, "kind 7\nkind 8\n".into())
    );
    // A store whose relay has its own key or settings keeps them.
    let own = key("other.db");
    folder.ok(&["ban", "--kind", "9", "--store", "other.db"]);
    let copied = folder.run(&["copy", "other.db"]);
    let tells = |text| copied.stderr.contains(text);
    assert!(
        copied.code == Some(3) && tells("settings were not copied") && tells("key was not copied"),
        "{copied:?}"
    );
    assert_eq!((key("other.db"), bans("other.db")), (own, "kind 9\n".into()));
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
