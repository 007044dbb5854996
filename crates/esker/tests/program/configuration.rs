//! The configuration on the command line: precedence, errors and help.

use crate::support::{Done, Folder};

#[test]
fn the_error_for_an_unknown_key_names_its_line_and_the_nearest_key() {
    let folder = Folder::new();
    folder.write(
        "esker.toml",
        "store = 'esker.db'\n\n[limits]\nsubscription = 10\n",
    );
    let done = folder.run(&["serve", "--listen", "127.0.0.1:0"]);
    assert_eq!(done.code, Some(2), "{done:?}");
    assert_eq!(
        done.stderr.trim_end(),
        "error: esker.toml:4: unknown key `limits.subscription`; did you mean `limits.subscriptions`?"
    );
    assert!(!folder.path("esker.db").exists());
}

#[test]
fn flags_override_variables_which_override_the_file_and_the_defaults() {
    let folder = Folder::new();
    folder.write(
        "other.toml",
        "listen = '127.0.0.1:1'\n[relay]\nname = 'File'\ncontact = 'mailto:a@example.com'\n",
    );
    let output = folder
        .esker([
            "config",
            "--json",
            "--config",
            "other.toml",
            "--set",
            "relay.name=Flag",
        ])
        .envs([("ESKER_LISTEN", "127.0.0.1:2"), ("ESKER_RELAY_NAME", "Variable")])
        .output()
        .unwrap();
    let config: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let of = |key: &str| {
        (
            config[key]["value"].as_str().unwrap(),
            config[key]["origin"].as_str().unwrap(),
        )
    };
    assert_eq!(of("store"), ("sqlite:esker.db", "default"));
    assert_eq!(of("listen"), ("127.0.0.1:2", "ESKER_LISTEN"));
    assert_eq!(of("relay.name"), ("Flag", "--set relay.name"));
    assert_eq!(of("relay.contact"), ("mailto:a@example.com", "other.toml:4"));
}

#[test]
fn mistakes_on_the_command_line_exit_with_code_2_and_are_explained() {
    let folder = Folder::new();
    for (args, message) in [
        (&["stats", "--config", "none.toml"][..], "none.toml"),
        (
            &["stats", "--store", "memory:"],
            "an in-memory store works only with `serve` and `import`",
        ),
        (
            &["serve", "--listen", "nowhere"],
            "--listen: `listen` cannot be `nowhere`",
        ),
        (&["config", "--set", "log.level=,,="], "log.level"),
        (
            &["config", "--set", "log.level=loud"],
            "--set log.level: `log.level` cannot be `loud`",
        ),
        (
            &["import", "--store", "mysql:foo", "none.jsonl"],
            "`mysql:` is not supported; use `sqlite:path.db`, `postgres://user@host/database` or `memory:` (for a file with that name, put `./` before it)",
        ),
        (&["query", "{\"kinds\":1}"], "{\"kinds\":1}"),
        (
            &["query", "{\"kindss\":[1]}"],
            "unknown field \"kindss\"; did you mean `kinds`?",
        ),
        (&["count", "{\"completely_unheard_of\":1}"], "unknown field"),
        (&["delete", "{}"], "nothing was deleted"),
        (&["frobnicate"], "frobnicate"),
    ] {
        let done = folder.run(args);
        assert_eq!(done.code, Some(2), "{args:?}: {done:?}");
        assert!(done.stderr.contains(message), "{args:?}: {done:?}");
    }
}

#[test]
fn reading_commands_do_not_create_a_store() {
    let folder = Folder::new();
    for args in [
        &["stats"][..],
        &["count"],
        &["query", "{}"],
        &["export"],
        &["delete", "{\"kinds\":[1]}"],
    ] {
        let done = folder.run(args);
        assert_eq!(done.code, Some(1), "{args:?}: {done:?}");
        assert!(done.stderr.contains("no store at esker.db"), "{done:?}");
    }
    assert!(!folder.path("esker.db").exists());
}

#[test]
fn the_help_has_exit_codes_and_examples_of_every_command() {
    let folder = Folder::new();
    assert!(folder.ok(&["--help"]).contains("Exit codes:"));
    for command in [
        "serve", "import", "export", "query", "count", "delete", "stats", "config", "bench",
    ] {
        assert!(folder.ok(&[command, "--help"]).contains("Examples:"), "{command}");
    }
}

#[test]
fn the_filter_rules_of_strfry_are_translated_only_if_they_are_enabled() {
    let folder = Folder::new();
    for (switch, is_on) in [("enabled = true", true), ("enabled = false", false), ("", false)] {
        let rules = "allowedKinds = \"7\", requireAuthorOrTag = true, maxKindsPerFilter = 3";
        folder.write(
            "old.conf",
            format!("relay {{ filterValidation {{ {rules}, {switch} }} }}"),
        );
        let translated = folder.ok(&["import-config", "--json", "old.conf"]);
        for name in ["read_kinds", "read_by_address", "maxKindsPerFilter = 3"] {
            assert_eq!(translated.contains(name), is_on, "{switch}: {translated}");
        }
    }
}

#[test]
fn relay_226_the_text_and_the_json_have_the_same_differences_and_the_kept_behaviour() {
    let folder = Folder::new();
    folder.write("old.conf", "relay { port = 7777 }");

    let text = folder.run(&["import-config", "old.conf"]);
    let json = folder.json(&["import-config", "old.conf"]);

    let differences: Vec<_> = text.stderr.lines().collect();
    assert_eq!(json["differences"], serde_json::json!(differences));
    assert!(
        text.stderr.contains("no recipient can read private messages"),
        "{text:?}"
    );
    assert!(text.stdout.contains("eose_hints = false"), "{text:?}");
    assert_eq!(json["config"]["policy.eose_hints"]["value"], false);
}

#[test]
fn relay_228_a_misspelt_variable_that_would_limit_access_stops_the_start() {
    let folder = Folder::new();
    let run = |command: &str, name: &str| -> Done {
        folder
            .esker([command])
            .env(name, "allowed")
            .output()
            .unwrap()
            .into()
    };
    for (name, meant) in [
        ("ESKER_POLICY_READER", "ESKER_POLICY_READERS"),
        ("ESKER_POLICY_WRITRES", "ESKER_POLICY_WRITERS"),
        ("ESKER_policy.readers", "ESKER_POLICY_READERS"),
        ("ESKER_READERS", "ESKER_POLICY_READERS"),
        ("ESKER_EVENTS_PRIVATE_KIND", "ESKER_EVENTS_PRIVATE_KINDS"),
        ("ESKER_POLICY_READE", "ESKER_POLICY_READERS"),
        ("ESKER_PERSONAL_TRUSTNETWORK", "ESKER_PERSONAL_TRUST_NETWORK"),
        ("ESKER_ROOMS_ENABLE", "ESKER_ROOMS_ENABLED"),
        ("ESKER_MEMBERS_ENABLE", "ESKER_MEMBERS_ENABLED"),
        ("ESKER_MEDIA_BY_LINKS", "ESKER_MEDIA_BY_LINK"),
        ("ESKER_OUTBOUND_PROXI", "ESKER_OUTBOUND_PROXY"),
    ] {
        let refused = run("config", name);
        let hint = format!("did you mean {meant}?");
        assert!(
            refused.code == Some(2) && refused.stderr.contains(&hint),
            "{refused:?}"
        );
    }
    assert_eq!(run("serve", "ESKER_POLICY_READER").code, Some(2));

    for name in [
        "ESKER_SERVICE_HOST",
        "ESKER_PORT",
        "ESKER_ENABLED",
        "ESKER_POLICY_PORT",
        "ESKER_RELAY_NAMES",
        // This one is three edits away.
        "ESKER_POLICY_READ",
    ] {
        assert_eq!(run("config", name).code, Some(0), "{name}");
    }
}

#[test]
fn a_setting_for_a_cache_is_pointed_to_the_memory_budget() {
    let folder = Folder::new();
    folder.write("esker.toml", "[sqlite]\nreader_cache_kib = 300\n");
    let mut command = folder.esker(["config"]);
    let done = command
        .env("ESKER_SQLITE_WRITER_CACHE_KIB", "400")
        .output()
        .unwrap();
    let log = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(2), "{log}");
    for text in [
        "esker.toml:2: unknown key `sqlite.reader_cache_kib`; remove it, because `memory_mib` sizes all caches",
        "ESKER_SQLITE_WRITER_CACHE_KIB does not match any configuration key; ESKER_MEMORY_MIB sizes all caches",
    ] {
        assert!(log.contains(text), "{log}");
    }

    // The output of `config` lists no key that would be refused.
    let unset = Folder::new();
    unset.write("esker.toml", unset.ok(&["config"]));
    assert_eq!(unset.run(&["config"]).stderr, "");
}

#[test]
fn relay_228_an_empty_list_or_variable_opens_nothing() {
    let run = |file: &str, variable: &str| {
        let folder = Folder::new();
        folder.write("esker.toml", file);
        Done::from(folder.esker(["config"]).env(variable, "").output().unwrap())
    };
    for (file, variable, remedy) in [
        ("policy.allowed_authors = []", "OTHER", "set `policy.writers`"),
        ("", "ESKER_POLICY_ALLOWED_AUTHORS", "set `policy.writers`"),
        ("", "ESKER_EVENTS_PRIVATE_KINDS", "--set events.private_kinds="),
        (
            "policy.read_plugin = 'cat'",
            "ESKER_POLICY_READ_PLUGIN",
            "--set policy.read_plugin=",
        ),
    ] {
        let done = run(file, variable);
        assert!(
            done.code == Some(2) && done.stderr.contains(remedy),
            "{variable}: {done:?}"
        );
    }

    let closed = run(
        "policy.allowed_authors = []\npolicy.writers = 'allowed'",
        "ESKER_POLICY_READ_KINDS",
    );
    assert!(
        closed.code == Some(0) && !closed.stdout.contains("ESKER_POLICY_READ_KINDS"),
        "{closed:?}"
    );
    let harmless = run("relay.description = 'Ours'", "ESKER_RELAY_DESCRIPTION");
    assert_eq!(harmless.code, Some(0), "{harmless:?}");
}
