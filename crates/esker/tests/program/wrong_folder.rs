//! Commands in a folder that has no store (RELAY-80 and 81).

use esker_coord::Clock;
use esker_nostr::Keys;

use crate::support::{Client, Done, Folder, Relay};

/// Runs a command line. `~` stands for a space within an argument.
fn run(folder: &Folder, line: &str) -> Done {
    let words = line.split(' ').map(|word| word.replace('~', " "));
    folder.esker(words).output().unwrap().into()
}

fn files(folder: &Folder) -> usize {
    folder.path("").read_dir().unwrap().count()
}

#[test]
fn relay_80_a_refused_command_creates_nothing() {
    let refused = "\
        invite create | members.enabled
        invite create --role cook -s members.enabled=true | cook
        room move-in ws://127.0.0.1:0 pond --key-file none -s rooms.enabled=true | none
        serve --listen 127.0.0.1:0 --config hook.toml | key_file
        import none.jsonl | none.jsonl
        import cut.zip | damaged
        queue enqueue ~ x | blank
        queue enqueue q x --attempts 0 | attempts
        queue enqueue q x --unique ~ | blank
        queue enqueue q x --idempotency-key ~ | blank
        queue enqueue q x --idempotency-key k --idempotency-ttl 0 | idempotency_ttl
        queue enqueue q x --serial k --serial-limit 0 | limit
        queue work __alkstore_q --exec true | reserved
        queue work q --concurrency 0 --exec true | concurrency
        stream publish ~ x | blank
        stream publish s x --key= | key
        lock run ~ true | blank
        schedule add s never q x | never
        schedule add s @every~1d ~ x | blank";
    let need_a_store = "admin,ban --kind 1,allow --kind 1,role create cook,invite list,invite delete x,\
        room list,changes,undo 1,purge 1 --yes,export out.jsonl,backup b.db,check --repair,compact,\
        copy c.db,query {},follow,count,delete {\"kinds\":[1]},prune,stats,reindex,queue pause q,\
        stream trim s 1,lock release l,schedule run,dashboard";
    let refused = refused.lines().map(|case| case.trim().split_once(" | ").unwrap());
    for (line, reason) in refused.chain(need_a_store.split(',').map(|line| (line, "no store"))) {
        let folder = Folder::new();
        folder.write("cut.zip", b"PK\x03\x04 and no more");
        folder.write(
            "hook.toml",
            "[[hook]]\nname = 'a'\nexec = 'true'\nkey_file = 'none'",
        );
        let done = run(&folder, line);
        assert!(
            done.code != Some(0) && done.stderr.contains(reason),
            "{line}: {done:?}"
        );
        assert_eq!(files(&folder), 2, "{line}: {done:?}");
    }
}

#[test]
fn relay_80_an_accepted_command_creates_the_store_and_says_so() {
    for line in [
        "invite create --role moderator -s members.enabled=true",
        "queue enqueue q x --attempts 1 --expires 1 --unique k",
        "stream publish s x --key k",
        "lock run l true",
        "schedule add s @every~1d q x",
    ] {
        let done = run(&Folder::new(), line);
        assert!(
            done.code == Some(0) && done.stderr.contains("created a new store"),
            "{line}: {done:?}"
        );
    }
}

#[tokio::test]
async fn relay_80_only_a_room_that_exists_creates_a_store() {
    let old = Folder::new();
    let keys = Keys::from_seed(1);
    old.write(
        "esker.toml",
        format!("rooms.enabled = true\nrelay.pubkey = '{}'", keys.public()),
    );
    let relay = Relay::start(&old, &[]);
    let creation = keys.sign(9007, Clock::system().now(), &[vec!["h", "pond"]], "");
    Client::connect(&relay).await.offer(&creation).await.unwrap();
    for (id, code) in [("lake", 1), ("pond", 0)] {
        let new = Folder::new();
        let done = run(
            &new,
            &format!("room move-in {} {id} -s rooms.enabled=true", relay.url),
        );
        assert_eq!(done.code, Some(code), "{done:?}");
        assert_eq!(files(&new) > 0, code == 0);
    }
}

fn init_line() -> String {
    format!(
        "init community --url localhost --operator {} --replace",
        Keys::from_seed(1).public()
    )
}

#[test]
fn relay_81_the_file_from_init_names_the_same_store_in_every_folder() {
    for (flags, file) in [
        ("", "esker.db"),
        (" --store sqlite:a%2520.db?readers=2", "a%20.db"),
    ] {
        let home = Folder::new();
        let elsewhere = Folder::new();
        assert_eq!(run(&home, &(init_line() + flags)).code, Some(0));
        let config = home.path("esker.toml");
        let code = elsewhere.ok(&["invite", "create", "--config", config.to_str().unwrap()]);
        assert_eq!(files(&elsewhere), 0);
        assert_eq!(
            home.json(&["invite", "list", "--store", file])[0]["code"],
            code.trim()
        );
        assert_eq!(home.ok(&["config"]).contains("?readers=2"), !flags.is_empty());
    }
}

#[test]
fn relay_81_a_relative_path_keeps_its_meaning_and_the_other_store_is_named() {
    let home = Folder::new();
    let elsewhere = Folder::new();
    home.write("esker.toml", "store = 'old.db'");
    assert_eq!(run(&home, &init_line()).code, Some(0));
    home.ok(&["invite", "create"]);
    let config = format!("--config {}", home.path("esker.toml").display());
    assert_eq!(run(&home, &format!("count {config}")).stderr, "");
    let warning = format!("{} is not used", home.path("old.db").display());
    for (line, code) in [("invite create", 1), ("stream publish s x", 0), ("count", 0)] {
        let done = run(&elsewhere, &format!("{line} {config}"));
        assert!(
            done.code == Some(code) && done.stderr.contains(&warning),
            "{done:?}"
        );
        assert_eq!(elsewhere.path("old.db").exists(), code == 0);
    }
    let named = run(&elsewhere, &format!("count --store old.db {config}"));
    assert!(
        named.code == Some(0) && !named.stderr.contains("is not used"),
        "{named:?}"
    );
}
