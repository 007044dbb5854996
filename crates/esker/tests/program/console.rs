//! The console together with the configuration file and the commands.

use std::io::{BufRead as _, Read as _};

use esker_nostr::Keys;
use rustix::process::Signal;

use crate::support::{Client, Folder, Relay, note, signal, until, wait_for_line};

#[test]
fn relay_64_after_a_reload_the_console_shows_the_values_in_use() {
    let folder = Folder::new();
    let hook = "[[hook]]\nname = 'web'\nurl = 'http://127.0.0.1:9/t0ken'\nsecret = 'whsec_c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0'";
    folder.write(
        "esker.toml",
        format!("policy.pow_bits = 1\nlimits.subscriptions = 11\n{hook}"),
    );
    let mut relay = Relay::start(&folder, &["--name", "Home"]);
    folder.write(
        "esker.toml",
        format!("limits.subscriptions = 22\npolicy.pow_bits = 2\n{hook}"),
    );
    signal(&relay.process, Signal::HUP);
    wait_for_line(&mut relay.stderr, "need a restart");
    let cookie = relay.sign_in(&folder, &[]);
    let page = relay.request(&format!("GET /admin/settings HTTP/1.1\r\nCookie: {cookie}"), "");
    for (key, value, origin) in [
        ("policy.pow_bits", "2", "esker.toml:2"),
        (
            "limits.subscriptions",
            "11",
            "esker.toml:2 at the start; the new value needs a restart",
        ),
        ("relay.name", "&quot;Home&quot;", "--name"),
        ("hook[1].secret", "&quot;…&quot;", "esker.toml:6"),
    ] {
        let row =
            format!("<b>{key}</b> = <bdi>{value}</bdi></code><span class=\"small\"><bdi>{origin}</bdi>");
        assert!(page.contains(&row), "{row}: {page}");
    }
    assert!(!page.contains("whsec_") && !page.contains("t0ken"), "{page}");
}

#[tokio::test]
async fn relay_68_words_are_banned_by_a_command_or_a_reload() {
    let folder = Folder::new();
    folder.write("esker.toml", "");
    let mut relay = Relay::start(&folder, &[]);
    folder.write("esker.toml", "policy.denied_words = ['Casino']");
    signal(&relay.process, Signal::HUP);
    wait_for_line(&mut relay.stderr, "changed=\"policy.denied_words\"");
    let mut client = Client::connect(&relay).await;
    let mut takes = async |content| client.offer(&note(1, 1_700_000_000, content)).await.is_ok();
    assert!(!takes("casino").await && takes("free money").await);
    assert!(
        folder
            .ok(&["ban", "--word", "Free Money"])
            .contains("banned word free money")
    );
    until(async || !takes("free money!").await).await;
    assert_eq!(folder.ok(&["ban"]), "word free money\n");
    let refused = folder.run(&["ban", "--lift", "--word", "casino"]);
    assert!(
        refused.code != Some(0) && refused.stderr.contains("policy.denied_words"),
        "{}",
        refused.stderr
    );
    folder.ok(&["allow", "--word", "casino"]);
    until(async || takes("casino").await).await;
}

#[test]
fn relay_65_the_command_prints_the_link_of_an_invite() {
    let folder = Folder::new();
    folder.write(
        "esker.toml",
        "members.enabled = true\nrelay.url = 'wss://relay.example/nostr'",
    );
    let relay = Relay::start(&folder, &[]);
    let path = "/join?r=wss%3A%2F%2Frelay.example%2Fnostr&c=a%26%3Cb";
    let created = folder.run(&["invite", "create", "--code", "a&<b"]);
    assert_eq!(created.stdout, "a&<b\n");
    assert!(
        created.stderr.contains(&format!("https://relay.example{path}\n")),
        "{}",
        created.stderr
    );
    assert_eq!(
        folder.json(&["invite", "list"])[0]["link"],
        format!("https://relay.example{path}")
    );
    let page = relay.request(&format!("GET {path} HTTP/1.1"), "");
    assert!(
        page.contains("data-join=\"a&amp;&lt;b\" data-path=\"/nostr\""),
        "{page}"
    );
}

fn key(person: u64) -> String {
    Keys::from_seed(person).public().to_string()
}

#[tokio::test]
async fn relay_62_an_operator_is_not_among_the_new_keys() {
    let folder = Folder::new();
    folder.write("esker.toml", format!("relay.pubkey = '{}'", key(1)));
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for author in [1, 2] {
        client.offer(&note(author, 1_700_000_000, "hello")).await.unwrap();
    }

    let cookie = relay.sign_in(&folder, &[]);
    let page = |path: &str| relay.request(&format!("GET {path} HTTP/1.1\r\nCookie: {cookie}"), "");
    until(async || {
        let overview = page("/admin");
        overview.contains("2 events arrived") && !overview.contains("Still looking up")
    })
    .await;

    let overview = page("/admin");
    assert!(overview.contains("Review 1 new key<"), "{overview}");
    let review = page("/admin/arrivals?keys=new");
    assert!(review.contains(&key(2)) && !review.contains(&key(1)), "{review}");
}

#[tokio::test]
async fn relay_41_no_secret_in_the_url_of_a_mirror_a_hook_or_a_sync_is_shown() {
    // A server that hangs up on everybody.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let (folder, url) = (Folder::new(), format!("ws://me:t0ken@{server}/t0ken?key=t0ken"));
    folder.write(
        "esker.toml",
        format!(
            "[[mirror]]\nurl = '{url}'\nplugin_down = 'cat'\n\
             [[hook]]\nname = 'web'\nurl = 'http://{server}/t0ken?key=t0ken'\nsecret = 'whsec_c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0'"
        ),
    );
    let mut relay = Relay::start(&folder, &[]);
    let mut shown = String::new();
    while !shown.contains("cannot connect") {
        assert!(relay.stderr.read_line(&mut shown).unwrap() > 0, "{shown}");
    }
    assert!(
        Client::connect(&relay)
            .await
            .publish(&note(1, 1_700_000_000, ""))
            .await
    );
    let job = || folder.run(&["queue", "show", "hook.web", "1"]).stdout;
    until(async || job().contains("last error")).await;
    shown += &job();
    let cookie = relay.sign_in(&folder, &[]);
    let page = |path| relay.request(&format!("GET {path} HTTP/1.1\r\nCookie: {cookie}"), "");
    until(async || page("/admin/work").contains("cannot connect")).await;
    shown.extend(["/admin/work", "/admin/settings", "/metrics"].map(page));
    folder.write(
        "mistyped.toml",
        format!("[[mirror]]\nurl = 'http://{server}/t0ken'"),
    );
    for args in [
        &["sync", &url][..],
        &["sync", &format!("{server}/t0ken")],
        &["sync", "--direction", &url],
        &["config", "--config", "mistyped.toml"],
        &["doctor", "--set", &format!("listen={}", relay.address())],
    ] {
        let done = folder.run(args);
        let printed = done.stdout + &done.stderr;
        assert!(printed.contains(&server.to_string()), "{args:?}: {printed}");
        shown += &printed;
    }
    signal(&relay.process, Signal::TERM);
    relay.stderr.read_to_string(&mut shown).unwrap();
    assert_eq!(shown.lines().find(|line| line.contains("t0ken")), None);
}

#[test]
fn relay_67_the_command_undoes_an_action_and_names_what_it_leaves() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    relay.request(
        &format!(
            "POST /admin/change HTTP/1.1\r\nCookie: {}",
            relay.sign_in(&folder, &[])
        ),
        "choice=kind+deny&confirmed=yes&entry=1&entry=2&entry=3&entry=4",
    );
    let first = folder.json(&["changes"])[0]["action"].to_string();
    let one = folder.run(&["undo", &first]);
    assert!(one.stderr.contains("one of an action's 4 changes"), "{one:?}");
    folder.ok(&["ban", "--kind", "4"]);
    let rest = folder.run(&["undo", &first, "--action"]);
    assert_eq!(
        (
            rest.code,
            rest.stdout.lines().count(),
            rest.stderr.lines().count()
        ),
        (Some(3), 2, 1),
        "{rest:?}"
    );
    assert!(
        rest.stderr.ends_with("changed since: banned kind 4\n"),
        "{rest:?}"
    );
    assert_eq!(folder.ok(&["ban"]), "kind 4\n");
}

#[test]
fn relay_44_allow_prints_the_end_of_a_membership_that_it_sets_or_drops() {
    let folder = Folder::new();
    let _relay = Relay::start(&folder, &[]);
    let printed = folder.ok(&["allow", &key(1), "--for", "30d"]);
    let end = printed.trim().split_once(" until ").expect("an end").1;
    assert!(folder.ok(&["allow"]).contains(end));
    assert_eq!(
        folder.json(&["changes"])[0]["until"],
        folder.json(&["allow"])[0]["until"]
    );
    let again = folder.run(&["allow", &key(1)]);
    assert!(
        !again.stdout.contains(" until ") && again.stderr.contains(end),
        "{again:?}"
    );
}

#[tokio::test]
async fn relay_53_the_list_marks_an_invite_whose_maker_may_not_invite_any_more() {
    let folder = Folder::new();
    folder.write("esker.toml", "members.enabled = true");
    let operator = format!("relay.operators={}", key(1));
    let relay = Relay::start(&folder, &["--set", &operator]);
    let mut maker = Client::connect_as(&relay, &Keys::from_seed(1)).await;
    maker
        .send(&serde_json::json!(["REQ", "invite", { "kinds": [28935] }]))
        .await;
    assert_eq!(maker.next().await.unwrap()[0], "EVENT");
    assert_eq!(
        folder.json(&["invite", "list", "--set", &operator])[0]["open"],
        true
    );
    assert_eq!(folder.json(&["invite", "list"])[0]["open"], false);
    assert!(
        folder
            .ok(&["invite", "list"])
            .contains("unusable: it needs a right")
    );
}
