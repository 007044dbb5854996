//! The console together with the configuration file and the commands.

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
