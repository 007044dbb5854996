//! `esker init` (RELAY-70 to 73).

use std::{
    fs::{self, File, Permissions},
    io::Write as _,
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Command,
};

use esker_coord::Clock;
use esker_nostr::{Event, EventFields as _, Keys, nip19::npub};
use rustix::{
    fs::{Mode, OFlags, open},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use serde_json::{Value, json};

use crate::support::{Client, Done, Folder, Relay};

const OPERATOR: u64 = 1;
const MEMBER: u64 = 2;
const STRANGER: u64 = 3;

/// The example of NIP-19.
const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";

const PACKAGED: &str = include_str!("../../../../packaging/esker.toml");

fn key(person: u64) -> String {
    npub(Keys::from_seed(person).public())
}

/// Runs `init` on esker.toml. The URL and the operator are given unless `args` has them.
fn init(folder: &Folder, args: &[&str]) -> Done {
    let (operator, mut all) = (key(OPERATOR), vec!["init", "--config", "esker.toml"]);
    for [flag, value] in [["--url", "wss://localhost"], ["--operator", &operator]] {
        if !args.contains(&flag) {
            all.extend([flag, value]);
        }
    }
    folder.run(&[&all, args].concat())
}

fn serve(args: &[&str]) -> (Folder, Relay) {
    let folder = Folder::new();
    let done = init(&folder, args);
    assert_eq!(done.code, Some(0), "{done:?}");
    let relay = Relay::start(&folder, &[]);
    (folder, relay)
}

fn value(folder: &Folder, key: &str) -> Value {
    folder.json(&["config"])[key]["value"].take()
}

fn files(folder: &Folder) -> usize {
    folder.path("").read_dir().unwrap().count()
}

fn mode(folder: &Folder, name: &str) -> u32 {
    folder.path(name).metadata().unwrap().permissions().mode() & 0o777
}

fn sign(person: u64, kind: u16, tags: &[[&str; 2]]) -> Event {
    let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
    Keys::from_seed(person).sign(kind, Clock::system().now(), &tags, &fastrand::u64(..).to_string())
}

async fn finds(client: &mut Client, event: &Event) -> bool {
    client
        .send(&json!(["REQ", "find", { "ids": [event.id().to_string()] }]))
        .await;
    let mut is_found = false;
    loop {
        match client.next().await.unwrap()[0].as_str().unwrap() {
            "EVENT" => is_found = true,
            "EOSE" | "CLOSED" => return is_found,
            other => assert_eq!(other, "AUTH"),
        }
    }
}

/// What the operator, the member, an authenticated stranger and an anonymous one can do: write a `note`, a `reply` to the
/// operator, a `message` to the operator or one `elsewhere`; `read` the operator's note, and read the operator's `mail`.
async fn rights(relay: &Relay) -> Vec<String> {
    let [operator, nobody] = [OPERATOR, 9].map(|person| Keys::from_seed(person).public().to_string());
    let (note, mail) = (sign(OPERATOR, 1, &[]), sign(100, 1059, &[["p", &operator]]));
    let mut client = Client::connect(relay).await;
    client.offer(&note).await.unwrap();
    client.offer(&mail).await.unwrap();
    let mut rights = Vec::new();
    for (person, authenticates) in [
        (OPERATOR, true),
        (MEMBER, true),
        (STRANGER, true),
        (STRANGER, false),
    ] {
        let connect = async || {
            if authenticates {
                Client::connect_as(relay, &Keys::from_seed(person)).await
            } else {
                Client::connect(relay).await
            }
        };
        let mut own = Vec::new();
        for (right, event) in [
            ("note", sign(person, 1, &[])),
            ("reply", sign(person, 1, &[["p", &operator]])),
            ("message", sign(101, 1059, &[["p", &operator]])),
            ("elsewhere", sign(102, 1059, &[["p", &nobody]])),
        ] {
            own.extend(connect().await.offer(&event).await.ok().map(|()| right));
        }
        for (right, event) in [("read", &note), ("mail", &mail)] {
            own.extend(finds(&mut connect().await, event).await.then_some(right));
        }
        rights.push(own.join(" "));
    }
    rights
}

#[tokio::test]
async fn relay_70_on_a_public_relay_anyone_reads_and_writes() {
    let (_folder, relay) = serve(&["public"]);
    let anyone = "note reply message elsewhere read";
    assert_eq!(
        rights(&relay).await,
        ["note reply message elsewhere read mail", anyone, anyone, anyone]
    );
}

#[tokio::test]
async fn relay_70_a_personal_relay_is_an_outbox_and_an_inbox() {
    let (_folder, relay) = serve(&["personal"]);
    let anyone = "reply message read";
    assert_eq!(
        rights(&relay).await,
        ["note reply message elsewhere read mail", anyone, anyone, anyone]
    );
}

#[tokio::test]
async fn relay_70_on_a_family_relay_only_members_read_and_write() {
    let (_folder, relay) = serve(&["family", "--member", &key(MEMBER)]);
    assert_eq!(
        rights(&relay).await,
        [
            "note reply message read mail",
            "note reply message read",
            "message",
            "message"
        ]
    );
}

#[tokio::test]
async fn relay_70_an_inbox_takes_what_tags_its_owner_who_alone_reads_the_mail() {
    let (_folder, relay) = serve(&["inbox"]);
    let anyone = "reply message read";
    assert_eq!(
        rights(&relay).await,
        ["note reply message elsewhere read mail", anyone, anyone, anyone]
    );
}

#[tokio::test]
async fn relay_70_a_community_is_for_those_who_join_with_an_invite() {
    let (folder, relay) = serve(&["community"]);
    let invite = folder.json(&["invite", "create"]);
    let tags = [vec!["-"], vec!["claim", invite["code"].as_str().unwrap()]];
    let join = Keys::from_seed(MEMBER).sign(28_934, Clock::system().now(), &tags, "");
    let mut member = Client::connect_as(&relay, &Keys::from_seed(MEMBER)).await;
    member.offer(&join).await.unwrap();
    assert_eq!(
        rights(&relay).await,
        [
            "note reply message read mail",
            "note reply message read",
            "message",
            "message"
        ]
    );
    member
        .offer(&sign(STRANGER, 9007, &[["h", "den"]]))
        .await
        .unwrap_err();
    member.offer(&sign(MEMBER, 9007, &[["h", "pond"]])).await.unwrap();
    assert_eq!(folder.json(&["room", "list"])[0]["id"], "pond");
}

#[test]
fn relay_70_the_recipes_of_the_manual_are_what_init_writes() {
    let manual = include_str!("../../../../docs/relay/recipes.md");
    let first_block = |text: &str| text.split("```").nth(1).unwrap().replacen("toml\n", "", 1);
    for purpose in ["public", "personal", "family", "inbox", "community"] {
        let folder = Folder::new();
        assert_eq!(init(&folder, &[purpose]).code, Some(0));
        let written = String::from_utf8(folder.read("esker.toml")).unwrap();
        let rules: toml::Table = written[written.find("[policy]").unwrap()..].parse().unwrap();
        let (_, recipe) = manual.split_once(&format!("esker init {purpose}")).unwrap();
        let recipe = first_block(recipe);
        assert_eq!(recipe.parse::<toml::Table>().unwrap(), rules, "{purpose}");
    }
}

#[test]
fn relay_71_a_file_is_replaced_only_on_request_and_every_version_is_kept() {
    let folder = Folder::new();
    let old = PACKAGED.replace(
        "# listen = \"127.0.0.1:7447\"",
        "listen = \"127.0.0.1:7000\"\nmemory_mib = 500",
    );
    folder.write("linked.toml", &old);
    fs::set_permissions(folder.path("linked.toml"), Permissions::from_mode(0o640)).unwrap();
    symlink("linked.toml", folder.path("esker.toml")).unwrap();
    let refused = init(&folder, &["family"]);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("--replace"),
        "{refused:?}"
    );
    assert_eq!(
        (folder.read("esker.toml"), files(&folder)),
        (old.clone().into(), 2)
    );

    let done = init(&folder, &["family", "--replace"]);
    assert!(done.stdout.contains("Not carried over: memory_mib."), "{done:?}");
    assert_eq!(value(&folder, "store"), "/var/lib/esker/esker.db");
    assert_eq!(value(&folder, "listen"), "127.0.0.1:7000");
    assert_eq!(value(&folder, "policy.readers"), "allowed");
    let family = folder.read("linked.toml");

    // The URL and the operator are those of the file.
    folder.ok(&["init", "public", "--replace"]);
    assert_eq!(value(&folder, "policy.readers"), "all");
    assert_eq!(value(&folder, "relay.pubkey"), key(OPERATOR));
    assert_eq!(folder.read("esker.toml.1.bak"), old.as_bytes());
    assert_eq!(folder.read("esker.toml.2.bak"), family);
    assert_eq!(
        ["linked.toml", "esker.toml.1.bak"].map(|name| mode(&folder, name)),
        [0o640; 2]
    );
}

#[test]
fn relay_71_only_keys_that_are_gone_or_different_are_listed() {
    let folder = Folder::new();
    init(&folder, &["public"]);
    let same = init(&folder, &["public", "--replace"]);
    assert!(
        same.code == Some(0) && !same.stdout.contains("policy."),
        "{same:?}"
    );
    for printed in [
        init(&folder, &["inbox"]).stderr,
        init(&folder, &["inbox", "--replace"]).stdout,
    ] {
        assert!(
            printed.contains(
                "Not carried over: policy.events_per_minute_per_author, policy.signers_and_wallets."
            ) && printed.contains("Set to a new value: policy.events_per_minute_per_ip."),
            "{printed}"
        );
    }
}

#[test]
fn relay_71_a_file_whose_store_is_unknown_is_not_replaced() {
    let folder = Folder::new();
    folder.write("esker.toml", "store = \"elsewhere.db");
    let refused = init(&folder, &["public", "--replace"]);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("esker.toml:1"),
        "{refused:?}"
    );
    assert_eq!(
        (folder.read("esker.toml"), files(&folder)),
        (b"store = \"elsewhere.db".into(), 1)
    );
}

#[test]
fn relay_71_a_new_file_is_readable_by_the_service_whatever_the_umask() {
    let folder = Folder::new();
    let script =
        "umask 077 && exec \"$0\" init public --config new.toml --url wss://localhost --operator \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_esker"), &key(OPERATOR)]);
    assert!(
        command
            .current_dir(folder.path(""))
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_eq!(mode(&folder, "new.toml"), 0o644);
}

#[test]
fn relay_71_other_users_cannot_read_a_file_with_a_password() {
    let folder = Folder::new();
    let operator = key(OPERATOR);
    let init = |file: &str, store: &str| {
        let purpose = [
            "init",
            "public",
            "--url",
            "wss://localhost",
            "--operator",
            &operator,
        ];
        folder.ok(&[&purpose[..], &["--replace", "--config", file, "--store", store]].concat());
        mode(&folder, file)
    };
    assert_eq!(init("new.toml", "postgres://me:s3cret@localhost/db"), 0o600);
    assert_eq!(init("old.toml", "postgres://me@localhost/db"), 0o644);
    assert_eq!(
        init("old.toml", "postgres://me@localhost/db?password=s3cret"),
        0o640
    );
}

#[test]
fn relay_72_bad_input_writes_nothing_and_no_secret_key_is_shown() {
    let folder = Folder::new();
    let (loud, in_url) = (NSEC.to_uppercase(), format!("wss://localhost/{NSEC}"));
    for (args, message) in [
        (&["family", "--operator", NSEC][..], "secret key"),
        (&["family", "--operator", &loud], "secret key"),
        (&["family", "--member", NSEC], "secret key"),
        (&["family", "--name", NSEC], "secret key"),
        (&["family", "--store", NSEC], "secret key"),
        (&["family", "--url", &in_url], "secret key"),
        (&[NSEC], "possible values"),
        (
            &["family", "--operator", "npub1\u{1b}[2J"],
            "not a valid public key",
        ),
        (&["family", "--url", "wss://localhost; include x"], "its host"),
        (&["family", "--url", "wss://localhost/admin"], "console"),
        (
            &["family", "--set", "policy.pow_bits=8"],
            "add the key to the file",
        ),
        (&["public", "--member", &key(MEMBER)], "no members"),
        (&[], "the purpose is missing"),
    ] {
        let done = init(&folder, args);
        assert!(
            done.code == Some(2) && done.stderr.contains(message),
            "{args:?}: {done:?}"
        );
        let shown = (done.stdout + &done.stderr).to_lowercase();
        assert!(
            !shown.contains(&NSEC[5..15]) && !shown.contains('\u{1b}'),
            "{shown}"
        );
    }
    let piped = folder.pipe(
        &["init", "public", "--config", "esker.toml"],
        b"wss://localhost\n",
    );
    assert!(
        piped.code == Some(2) && piped.stderr.contains("--url"),
        "{piped:?}"
    );
    assert_eq!(files(&folder), 0);
}

#[test]
fn relay_72_a_name_stays_text() {
    let (folder, name) = (
        Folder::new(),
        "a\"\n[policy]\nplugin = 'x' \\ \u{1b}\u{7f}\u{202e}'''é",
    );
    let done = init(&folder, &["public", "--name", name]);
    assert!(
        done.code == Some(0) && !done.stdout.contains('\u{1b}'),
        "{done:?}"
    );
    assert_eq!(
        (value(&folder, "relay.name"), value(&folder, "policy.plugin")),
        (name.into(), "".into())
    );
}

/// Runs `init` on a terminal on which this was typed.
fn answer(folder: &Folder, typed: &str) -> Done {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let input = open(name.as_c_str(), OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    let mut terminal = File::from(terminal);
    // Ctrl-D ends the input, so that an unexpected question fails the test instead of blocking it.
    write!(terminal, "{typed}\u{4}").unwrap();
    folder.esker(["init"]).stdin(input).output().unwrap().into()
}

#[test]
fn relay_72_on_a_terminal_it_asks_until_each_answer_is_valid() {
    let folder = Folder::new();
    folder.write("esker.toml", PACKAGED);
    let (operator, member) = (key(OPERATOR), key(MEMBER));
    let answers = format!("pubic\nFamily\n\nlocalhost\n{NSEC}\n{operator}\n{member}\nOurs\n\n");
    for typed in [format!("{answers}\n"), "family\n".to_owned()] {
        let done = answer(&folder, &typed);
        assert!(
            done.code == Some(2) && done.stderr.contains("nothing was written"),
            "{done:?}"
        );
        assert_eq!((folder.read("esker.toml"), files(&folder)), (PACKAGED.into(), 1));
    }
    let done = answer(&folder, &format!("{answers}y\n"));
    assert!(
        done.code == Some(0) && done.stderr.contains("secret key"),
        "{done:?}"
    );
    assert!(!format!("{done:?}").contains(&NSEC[5..15]));
    assert_eq!(
        [
            "relay.url",
            "relay.pubkey",
            "policy.allowed_authors",
            "relay.name"
        ]
        .map(|key| value(&folder, key)),
        ["wss://localhost", &operator, &member, "Ours"]
    );
}

#[test]
fn relay_136_on_a_terminal_it_offers_tls_and_names_the_terms() {
    for (typed, consents) in [("y", true), ("n", false)] {
        let folder = Folder::new();
        folder.write("esker.toml", "");
        let done = answer(
            &folder,
            &format!("public\nrelay.test\n{}\n\n{typed}\ny\n", key(OPERATOR)),
        );
        assert!(
            done.stderr.contains("https://letsencrypt.org/repository/"),
            "{done:?}"
        );
        assert_eq!(value(&folder, "tls.acme"), consents);
    }
}

#[test]
fn relay_181_on_a_terminal_it_asks_whether_a_link_is_enough_to_read_a_file() {
    for (purpose, existing, typed, by_link) in [
        ("community", "", "y\n", "all"),
        ("community", "", "\n", "encrypted"),
        ("community", "media.by_link = 'none'", "", "none"),
        ("community", "media.enabled = false", "", "encrypted"),
        ("personal", "media.enabled = true", "", "encrypted"),
    ] {
        let folder = Folder::new();
        folder.write("esker.toml", existing);
        let done = answer(
            &folder,
            &format!("{purpose}\nlocalhost\n{}\n\n{typed}y\n", key(OPERATOR)),
        );
        assert_eq!(done.code, Some(0), "{done:?}");
        assert_eq!(
            done.stderr.contains("private by default"),
            !typed.is_empty(),
            "{done:?}"
        );
        assert_eq!(value(&folder, "media.by_link"), by_link);
    }
}

#[test]
fn relay_181_in_a_script_files_stay_private_unless_a_flag_opens_them() {
    for (args, by_link) in [
        (&["family"][..], "encrypted"),
        (&["family", "--set", "media.by_link=all"], "all"),
    ] {
        let folder = Folder::new();
        let done = init(&folder, args);
        assert!(
            done.code == Some(0) && !done.stderr.contains("by_link"),
            "{done:?}"
        );
        assert_eq!(value(&folder, "media.by_link"), by_link);
        let again = init(&folder, &["family", "--replace"]);
        assert_eq!(
            again.stdout.contains("Anyone who has a file's link"),
            by_link == "all",
            "{again:?}"
        );
    }
}

#[test]
fn relay_73_the_proxy_snippets_are_those_of_the_manual() {
    let manual = include_str!("../../../../docs/relay/install.md").replace("relay.example.com", "localhost");
    let snippets = |args: &[&str]| {
        let done = init(&Folder::new(), &[&["public", "--json"], args].concat());
        let printed: Value = serde_json::from_str(&done.stdout).unwrap();
        ["caddy", "nginx"].map(|proxy| printed[proxy].as_str().map(str::to_owned))
    };
    let text = init(&Folder::new(), &["public"]).stdout;
    for snippet in snippets(&[]).map(Option::unwrap) {
        assert!(manual.contains(&format!("\n{snippet}```")), "{snippet}");
        assert!(snippet.lines().all(|line| text.contains(line)), "{text}");
    }
    let [caddy, nginx] =
        snippets(&["--url", "ws://localhost:8080", "--listen", "0.0.0.0:7000"]).map(Option::unwrap);
    assert!(
        caddy.starts_with("http://localhost:8080 {") && caddy.contains(" 127.0.0.1:7000"),
        "{caddy}"
    );
    assert!(
        nginx.contains("listen 8080;") && nginx.contains("/127.0.0.1:7000;"),
        "{nginx}"
    );
    assert_eq!(snippets(&["--url", "ws://localhost:7447"]), [None, None]);
}

#[test]
fn relay_73_a_loopback_url_sets_the_port_and_needs_no_proxy() {
    for (url, listen) in [
        ("ws://127.0.0.1:7001", "127.0.0.1:7001"),
        ("localhost:7002", "127.0.0.1:7002"),
        ("ws://[::1]:7003", "[::1]:7003"),
    ] {
        let folder = Folder::new();
        let done = init(&folder, &["public", "--url", url]);
        assert!(!done.stdout.contains("proxy"), "{done:?}");
        assert_eq!(value(&folder, "listen"), listen);
        let moved = init(&folder, &["public", "--replace", "--url", "ws://localhost:7004"]);
        assert!(
            moved.stdout.contains("set `listen = \"127.0.0.1:7004\"`"),
            "{moved:?}"
        );
    }
}
