use std::path::Path;

use super::{Config, Problems, Values, translate};
use crate::config::{file, sections::Direction};

/// The result as Esker reads it back, which must succeed, and the differences.
fn translated(text: &str) -> (Config, String) {
    let translation = translate(text, Path::new("old.conf")).unwrap();
    let mut values = Values::defaults();
    let mut problems = Problems::default();
    file::read(
        &translation.config.chosen_to_toml(),
        Path::new("new.toml"),
        &mut values,
        &mut problems,
    );
    let config = Config::new(values);
    config.check_conflicts(&mut problems);
    assert_eq!(problems.0, [""; 0], "{text}");
    (config, translation.differences.join("\n"))
}

/// Checks each line: a configuration, `key = value` in the result, and a part of the differences, with ` | ` between them.
fn check(cases: &str) {
    for case in cases
        .replace("KEY", &"ab".repeat(32))
        .lines()
        .filter(|case| case.contains('|'))
    {
        let [text, setting, difference] = case.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };
        let ((config, differences), (key, value)) = (
            translated(&text.replace(" & ", "\n")),
            setting.split_once(" = ").unwrap(),
        );
        assert_eq!(config.values.setting(key).value.to_string(), value, "{case}");
        assert!(differences.contains(difference), "{case}: {differences}");
    }
}

#[test]
fn relay_49_strfrys_settings_are_kept_or_listed_and_open_nothing() {
    check(
        r#"
        relay { info { name = "Caf\u00e9" } } | relay.name = "Café" |
        relay { bind = "::" port = 1 } | listen = "[::]:1" |
        relay { port = 1 } | limits.event_bytes = 65536 |
        relay { auth { restrictReadToInvolvedPubkey = false } } | events.private_kinds = "4,1059,21059" | not to every authenticated client
        relay { auth { restrictedReadKinds = "4, 70000" } } | events.private_kinds = "4" | left out: 70000
        events { ephemeralEventsLifetimeSeconds = 300 } | listen = "127.0.0.1:7777" | old.conf:1: `events.ephemeralEventsLifetimeSeconds = 300` has no
        events { maxTagValSize = 1024, rejectEventsOlderThanSeconds = 0 } | policy.created_at_behind_secs = 1 | `events.maxTagValSize = 1024` has no
        events { maxEventSize = 1000000 } | limits.event_bytes = 131072 |
        relay { maxFilterLimit = 0 } | limits.limit_max = 1 | out of range
        relay { autoPingSeconds = 0, nofiles = 9 } | limits.ping_interval_ms = 50000 | no such setting: relay.nofiles
        relay { queryTimesliceBudgetMicroseconds = 20000 } | limits.query_slice_ms = 20 |
        relay { realIpHeader = "x-real-ip" } | proxy.trusted = "127.0.0.0/8 ::1" | only from this machine
        relay { negentropy { enabled = false } } | limits.reconciliations = 0 |
        relay { filterValidation { allowedKinds = "1" } } | policy.read_kinds = "" | no such setting: relay.filterValidation.allowedKinds
        relay { filterValidation { enabled = true, allowedKinds = "1" } } | policy.read_kinds = "1" |
        relay { maxReqFilterSize = 200, filterValidation { enabled = true } } | limits.filters = 3 |
        relay { info { pubkey = "KEY" } } | relay.pubkey = "KEY" | becomes an operator
    "#,
    );
}

#[test]
fn relay_49_the_settings_of_nostr_rs_relay_are_kept_or_listed_and_open_nothing() {
    check(
        r#"
        authorization.pubkey_whitelist = [] | policy.writers = "allowed" | allows nothing
        authorization.pubkey_whitelist = ["KEY", "npub1x"] | policy.allowed_authors = "KEY" | left out: npub1x
        authorization.pubkey_whitelist = [] & info.pubkey = "KEY" | relay.pubkey = "" | could write
        limits.event_kind_blacklist = [4, 70202] | policy.denied_kinds = "4" | left out: 70202
        limits.event_kind_allowlist = [70202] & limits.event_kind_blacklist = [4] | policy.denied_kinds = "0-65535" | allows nothing
        limits.event_kind_allowlist = [4] & limits.event_kind_blacklist = [4] | policy.denied_kinds = "0-65535" |
        network.ping_interval = 300 | limits.idle_timeout_ms = 370000 |
        network.ping_interval_seconds = 999999 | limits.idle_timeout_ms = 86400000 | out of range
        limits.messages_per_sec = 3 & limits.subscriptions_per_min = 10 | policy.events_per_minute_per_ip = 180 | `limits.subscriptions_per_min = 10`
        limits.limit_scrapers = true | policy.read_by_address = true | approximated
        authorization.nip42_dms = true | events.private_kinds = "4, 44, 1059, 21059" |
        verified_users.mode = "enabled" | policy.writers = "allowed" | only allowed authors may write
        verified_users.mode = "passive" | policy.writers = "all" | verified_users.mode
        pay_to_relay = { enabled = true, api_secret = "hush" } | policy.writers = "allowed" | `pay_to_relay.api_secret = …`
        grpc.event_admission_server = "http://[::1]:1" | policy.writers = "allowed" | `policy.plugin`
    "#,
    );
}

#[test]
fn relay_83_a_configuration_opens_nothing_silently() {
    check(
        r#"
        authorization.nip42_dms = false | events.private_kinds = "" | fetch messages of kind 4;
        relay { auth { restrictedReadKinds = "4" } } | events.private_kinds = "4" | messages of kind 1059;
        authorization.pubkey_whitelist = ["KEY"] | policy.readers = "all" | strangers may send gift wraps
        network.port = 1 & info.name = "a" | listen = "0.0.0.0:1" | lets other machines connect
        network.port = 1 & auth.req.pubkey_whitelist = ["KEY"] | policy.readers = "allowed" | may restrict
        network.port = 1 & auth.event.pubkey_whitelist = [] | policy.writers = "allowed" | may restrict
        relay { port = 1, readPolicy { plugin = "/a" } } | policy.readers = "allowed" | may restrict
        relay { port = 1, readPolicy { plugin = "" } } | policy.readers = "all" |
        network.port = 1 & verified_users.domain_whitelist = ["a"] | policy.writers = "all" | no equivalent
    "#,
    );
    let (_, differences) = translated("authorization.nip42_dms = true\nnetwork.address = '0.0.0.0'");
    for part in ["any reader", "other machines connect"] {
        assert!(!differences.contains(part), "{differences}");
    }
}

#[test]
fn relay_226_the_behaviour_that_a_file_leaves_out_is_kept_or_listed() {
    check(
        r#"
        relay { port = 1 } | policy.auth_on_demand = true | strfry accepts clients at any path
        relay { port = 1 } | limits.limit_extra = 0 | requests to vanish
        relay { port = 1 } | policy.eose_hints = false | requests to vanish
        relay { port = 1 } | limits.filters = 200 | `events.ephemeralEventsLifetimeSeconds = 300` has no
        relay { port = 1 } | limits.outbound_bytes = 33554432 | `events.rejectEphemeralEventsOlderThanSeconds = 60` has no
        relay { port = 1 } | events.private_kinds = "4,1059,21059" | serves private messages to everybody
        relay { maxFilterLimit = 2000 } | limits.limit_default = 2000 | `relay.maxFilterLimitCount = 1000000` has no
        relay { maxFilterLimit = 20 } | limits.limit_default = 20 |
        info.name = "a" | policy.auth_on_demand = true | when a request needs a key
        authorization.nip42_auth = true | policy.auth_on_demand = false | returns all matches
        info.name = "a" | events.private_kinds = "4,1059,21059" | serves private messages to everybody
        info.name = "a" | limits.created_at_ahead_secs = 900 | any future date
        info.name = "a" | limits.limit_extra = 0 | protected events
        info.name = "a" | policy.eose_hints = false | protected events
    "#,
    );

    for text in [
        "relay { auth { restrictedReadKinds = '4, 1059' } }",
        "authorization.nip42_dms = true\noptions.reject_future_seconds = 60",
    ] {
        let (_, differences) = translated(text);
        assert!(!differences.contains("without `"), "{differences}");
    }
}

/// Asserts that a file gives exactly these keys and values, and one difference for each of these parts.
fn assert_result(text: &str, settings: &[&str], parts: &[&str]) {
    let (config, differences) = translated(text);
    let setting = |key| format!("{key} = {}", config.values.setting(key).value);
    assert_eq!(config.chosen().map(setting).collect::<Vec<_>>(), settings);

    for part in parts {
        assert_eq!(differences.matches(part).count(), 1, "{part}: {differences}");
    }
    assert_eq!(differences.lines().count(), parts.len(), "{differences}");
}

#[test]
fn relay_226_every_default_of_strfry_is_kept_or_listed() {
    assert_result(
        "relay { auth { serviceUrl = 'wss://a.example' } }",
        &[
            r#"listen = "127.0.0.1:7777""#,
            r#"relay.url = "wss://a.example""#,
            "policy.auth_on_demand = true",
            "policy.eose_hints = false",
            "policy.created_at_behind_secs = 94608000",
            "limits.message_bytes = 131072",
            "limits.event_bytes = 65536",
            "limits.event_tags = 2000",
            "limits.subscriptions = 200",
            "limits.filters = 200",
            "limits.limit_max = 500",
            "limits.limit_default = 500",
            "limits.limit_extra = 0",
            "limits.outbound_bytes = 33554432",
        ],
        &[
            "`events.maxTagValSize = 1024` has no",
            "`relay.maxTagsPerFilter = 3` has no",
            "`relay.maxFilterLimitCount = 1000000` has no",
            "`events.rejectEphemeralEventsOlderThanSeconds = 60` has no",
            "`events.ephemeralEventsLifetimeSeconds = 300` has no",
            "without `relay.auth.restrictedReadKinds`",
            "strfry accepts clients at any path",
            "requests to vanish",
            "further limits",
        ],
    );
    check(
        "relay { filterValidation { enabled = true } } | limits.filters = 3 | maxKindsPerFilter = 3` has no",
    );
}

#[test]
fn relay_226_every_default_of_nostr_rs_relay_is_kept_or_listed() {
    assert_result(
        "info.relay_url = 'wss://a.example'",
        &[
            r#"listen = "0.0.0.0:8080""#,
            r#"relay.url = "wss://a.example""#,
            "policy.auth_on_demand = true",
            "policy.eose_hints = false",
            "limits.message_bytes = 262144",
            "limits.event_bytes = 262144",
            "limits.limit_extra = 0",
        ],
        &[
            "lets other machines connect",
            "when a request needs a key",
            "without `authorization.nip42_dms`",
            "without `options.reject_future_seconds`",
            "returns all matches",
            "protected events",
            "requests to vanish",
            "further limits",
        ],
    );

    check("limits.max_ws_message_bytes = 1000000 | limits.event_bytes = 262144 |");

    // Each of the two settings ends only its own line.
    check(
        r"
        authorization.nip42_dms = true | limits.limit_extra = 0 | without `options.reject_future_seconds`
        options.reject_future_seconds = 60 | limits.created_at_ahead_secs = 60 | without `authorization.nip42_dms`
    ",
    );
    let (_, differences) = translated("authorization.nip42_auth = true");
    assert!(
        !differences.contains("when a request needs a key"),
        "{differences}"
    );
}

#[test]
fn relay_226_private_messages_are_opened_only_by_their_own_setting_and_each_kind_is_listed() {
    check(
        r#"
        relay { auth { enabled = false } } | events.private_kinds = "4,1059,21059" | clients can always authenticate
        authorization.nip42_auth = false | events.private_kinds = "4,1059,21059" | serves private messages to everybody
        relay { auth { restrictedReadKinds = "" } } | events.private_kinds = "" | messages of kind 4;
        relay { auth { restrictedReadKinds = "" } } | events.private_kinds = "" | messages of kind 1059;
        relay { auth { restrictedReadKinds = "1059" } } | events.private_kinds = "1059" | messages of kind 4;
        authorization.nip42_dms = false | events.private_kinds = "" | messages of kind 1059;
    "#,
    );
}

#[test]
fn relay_227_the_url_is_checked_in_the_file_of_any_relay_but_not_of_the_router() {
    check(
        r#"
        network.port = 1 | relay.url = "" | `relay.url` is not set
        info.relay_url = "https://a.example" | relay.url = "" | Until you set it to the relay's public URL
        info.name = "a" | relay.url = "" | private messages (kinds 4,1059,21059)
        relay { auth { restrictedReadKinds = "1059" } } | relay.url = "" | private messages (kinds 1059)
        relay { auth { serviceUrl = "wss://a.example/n" } } | relay.url = "wss://a.example/n" | forward that path
        info.relay_url = "ws://nostr.example.com" | relay.url = "ws://nostr.example.com" | placeholder
        info.relay_url = "wss://nostr.example.com/n" | relay.url = "wss://nostr.example.com/n" | placeholder
        info.relay_url = "wss://nostr.example.com/n" | relay.url = "wss://nostr.example.com/n" | forward that path
    "#,
    );

    for text in [
        "info.relay_url = 'wss://my-nostr.example.com'",
        "info.relay_url = 'wss://nostr.example.com.au'",
        "streams { a { dir = 'down', urls = ['wss://a.example'] } }",
    ] {
        let (_, differences) = translated(text);
        assert!(!differences.contains("`relay.url`"), "{differences}");
    }
}

#[test]
fn relay_227_a_missing_or_doubtful_url_is_listed_with_its_effect() {
    check(
        r#"
        relay { port = 1 } | relay.url = "" | `relay.auth.serviceUrl` gives no URL
        relay { auth { serviceUrl = "" } } | relay.url = "" | no recipient can read private messages
        relay { auth { serviceUrl = "relay.example" } } | relay.url = "" | `relay.url` is not set
        info.name = "a" | relay.url = "" | `info.relay_url` gives no URL
        info.relay_url = "wss://nostr.example.com/" | relay.url = "wss://nostr.example.com/" | placeholder
        info.relay_url = "wss://a.example/nostr" | relay.url = "wss://a.example/nostr" | forward that path unchanged
    "#,
    );

    let (_, differences) = translated("relay { auth { serviceUrl = 'wss://a.example/' } }");
    for part in ["is not set", "placeholder", "forward that path"] {
        assert!(!differences.contains(part), "{differences}");
    }
    let (_, differences) = translated("authorization.nip42_dms = false");
    assert!(differences.ends_with("cannot authenticate"), "{differences}");
}

#[test]
fn relay_153_the_file_of_an_unknown_relay_opens_nothing() {
    check(
        r#"
        [network] & host = "127.0.0.1" & port = 1 | listen = "127.0.0.1:1" | `network.host = "127.0.0.1"` suggests
        [network] & host = "0.0.0.0" & port = 1 | listen = "127.0.0.1:1" | address is in `listen`
        [information] & name = "a" & [network] & port = 1 | listen = "127.0.0.1:1" | other than strfry
        network.port = 1 | listen = "127.0.0.1:1" | other than strfry
        info.name = "a" & info.private = true | policy.readers = "allowed" | `info.private = true` suggests
        info.pubkey = "KEY" & members.only = true | relay.pubkey = "" | could write
        [relay] & port = 1 & invite_only = true | policy.writers = "allowed" | other than strfry
        relay { port = 1 } members { only = true } | policy.writers = "allowed" | other than strfry
        network.address = "10.0.0.1" & members.only = true | listen = "10.0.0.1:8080" | other than strfry
        info.name = "a" & info.favicon = "a.ico" | policy.writers = "all" | lets other machines connect
        db = "./db" | policy.writers = "all" |
    "#,
    );
}

#[test]
fn relay_49_a_later_stream_of_the_router_replaces_one_of_its_name() {
    let (config, differences) = translated(
        r#"streams {
            a { dir = "down", urls = [ "wss://first.example" ] }
            a { dir = "both", urls = [ "wss://second.example" ] }
        }"#,
    );
    let mirrors = config
        .mirrors
        .iter()
        .map(|mirror| (&*mirror.url, mirror.direction));
    assert_eq!(
        mirrors.collect::<Vec<_>>(),
        [("wss://second.example", Direction::Both)]
    );
    assert!(
        differences.contains("a later stream has the same name"),
        "{differences}"
    );
}

#[test]
fn relay_49_each_url_of_the_router_becomes_a_mirror() {
    let (config, differences) = translated(
        r#"verbose = false
        streams {
            friends { dir = "both", pluginDown = "/spam.js", urls = [ "wss://a.example" "wss://b.example" ] }
            people { dir = "up", filter = { "kinds": [0, 3], "limit": 5 }, urls = [ "ws://c.example" ] }
            wrong { dir = "up", filter = { "kind": 1 }, urls = [ "ws://d.example" ] }
        }"#,
    );
    let mirrors: Vec<_> = config
        .mirrors
        .iter()
        .map(|mirror| {
            (
                &*mirror.url,
                mirror.direction,
                &*mirror.filter,
                mirror.plugin_down.as_deref(),
            )
        })
        .collect();
    assert_eq!(
        mirrors,
        [
            ("wss://a.example", Direction::Both, "{}", Some("/spam.js")),
            ("wss://b.example", Direction::Both, "{}", Some("/spam.js")),
            ("ws://c.example", Direction::Up, r#"{"kinds":[0,3]}"#, None)
        ]
    );
    assert!(!config.origins.listen.is_chosen());
    for part in [
        "also transfers older events",
        r#"["ws://d.example"]` is left out"#,
        "verbose",
    ] {
        assert!(differences.contains(part), "{differences}");
    }
}

#[test]
fn another_file_is_refused_with_its_line() {
    for (text, line) in [
        ("relay {\n  port = \n}\n", 3),
        ("[info]\nname = \n", 2),
        ("[package]\nname = 'x'", 1),
    ] {
        let error = translate(text, Path::new("x")).unwrap_err();
        assert!(error.starts_with(&format!("x:{line}: ")), "{error}");
    }
}
