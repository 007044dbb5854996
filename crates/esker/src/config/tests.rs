//! Tests of the errors, and of the order of precedence.

use std::{collections::BTreeSet, ffi::OsString, path::Path};

use super::{Config, Origin, Problems, Value, Values, file, keys, sections::Audience};

fn defaults() -> Values {
    Values::defaults()
}

/// The defaults, with one of each repeated table.
fn defaults_with_tables() -> Values {
    let mut values = defaults();
    for table in &*keys::TABLES {
        values.tables.push((table.name, Values::of(&table.keys)));
    }
    values
}

fn read_values(text: &str) -> (Values, Vec<String>) {
    let mut values = defaults();
    let mut problems = Problems::default();
    file::read(text, Path::new("esker.toml"), &mut values, &mut problems);
    (values, problems.0)
}

fn read(text: &str) -> (Config, Vec<String>) {
    let (values, problems) = read_values(text);
    (Config::new(values), problems)
}

fn problem(text: &str) -> String {
    let (_, mut problems) = read(text);
    assert_eq!(problems.len(), 1, "{problems:?}");
    problems.remove(0)
}

#[test]
fn the_table_has_all_limits_and_information_of_the_relay() {
    let config = Config::new(defaults());
    assert_eq!(config.limits, esker_relay::Limits::default());
    let info = config.info();
    assert_eq!(info, esker_relay::Info::default());
    let names = |value: serde_json::Value, section: &str| -> Vec<String> {
        value
            .as_object()
            .unwrap()
            .keys()
            .map(|name| format!("{section}.{name}"))
            .collect()
    };
    let relay = names(serde_json::to_value(&info).unwrap(), "relay");
    let limits = names(
        serde_json::to_value(esker_relay::Limits::default()).unwrap(),
        "limits",
    );
    let missing: Vec<_> = relay
        .iter()
        .chain(&limits)
        .filter(|name| defaults().find(name).is_none())
        .collect();
    assert_eq!(missing, Vec::<&String>::new(), "these have no key");
}

#[test]
fn every_key_has_a_field_and_every_field_a_key() {
    let fields = defaults_with_tables().to_fields();
    let sections = keys::KEYS.iter().filter_map(|key| key.name.split_once('.'));
    let mut places = BTreeSet::from([String::new()]);
    places.extend(sections.map(|(section, _)| format!("/{section}")));
    places.extend(keys::TABLES.iter().map(|table| format!("/{}/0", table.name)));
    for place in places {
        // Serde fills in a missing `Option`, but its error for an unknown field lists all that the struct has.
        let mut with_unknown = fields.clone();
        with_unknown.pointer_mut(&place).unwrap()["unknown"] = true.into();
        let error = serde_json::from_value::<Config>(with_unknown)
            .unwrap_err()
            .to_string();
        let (_, expected) = error.split_once("unknown field `unknown`").expect(&error);
        let of_struct: BTreeSet<_> = expected.split('`').skip(1).step_by(2).collect();
        let object = fields.pointer(&place).unwrap().as_object().unwrap();
        let of_keys: BTreeSet<_> = object.keys().map(String::as_str).collect();
        assert_eq!(of_struct, of_keys, "{place}");
    }
}

#[test]
fn every_field_takes_all_choices_and_the_ends_of_its_range() {
    let samples = |key: &keys::Key| match key.kind {
        keys::Kind::Integer(min, max) => vec![Value::Integer(min), Value::Integer(max)],
        keys::Kind::Choice(words) => words.iter().map(|&word| Value::Text(word.into())).collect(),
        keys::Kind::Text(..) | keys::Kind::Bool => Vec::new(),
    };
    for (index, key) in keys::KEYS.iter().enumerate() {
        for value in samples(key) {
            let mut values = defaults();
            values.settings[index].value = value;
            Config::new(values);
        }
    }
    for (number, table) in keys::TABLES.iter().enumerate() {
        for (index, key) in table.keys.iter().enumerate() {
            for value in samples(key) {
                let mut values = defaults_with_tables();
                values.tables[number].1.settings[index].value = value;
                Config::new(values);
            }
        }
    }
}

#[test]
fn a_value_that_commands_repeat_keeps_its_spelling() {
    let (config, _) = read("proxy.trusted = '::1  10.0.0.0/8'\n[[retention]]\nkinds = '5-7'");
    assert_eq!(config.proxy.trusted.value, ["::1", "10.0.0.0/8"]);
    assert_eq!(config.proxy.trusted.text, "::1  10.0.0.0/8");
    assert_eq!(config.retention[0].kinds.value, [5, 6, 7]);
    assert_eq!(config.retention[0].kinds.text, "5-7");
}

#[test]
fn defaults_pass_their_own_checks() {
    for (key, setting) in keys::KEYS.iter().zip(defaults().settings) {
        let mut problems = Problems::default();
        defaults().set(key.name, setting.value, Origin::Default, &mut problems);
        assert_eq!(problems.0, Vec::<String>::new(), "{}", key.name);
    }
}

#[test]
fn the_error_for_an_unknown_key_names_its_line_and_the_nearest_key() {
    assert_eq!(
        problem("store = 'a.db'\n\n[relay]\nnmae = 'x'\n"),
        "esker.toml:4: unknown key `relay.nmae`; did you mean `relay.name`?"
    );
    assert_eq!(
        problem("lisen = ':1'"),
        "esker.toml:1: unknown key `lisen`; did you mean `listen`?"
    );
    assert_eq!(
        problem("[reley]\nname = 'x'"),
        "esker.toml:2: unknown key `reley.name`; did you mean `relay.name`?"
    );
    assert_eq!(
        problem("query_secs = 3"),
        "esker.toml:1: unknown key `query_secs`; did you mean `events.query_secs`?"
    );
    assert_eq!(
        problem("[relay]\nlisten = '127.0.0.1:1'"),
        "esker.toml:2: unknown key `relay.listen`; `listen` belongs to no section, so move it above the first `[section]` of the file"
    );
    assert_eq!(
        problem("[tsl]\nlisten = '127.0.0.1:1'"),
        "esker.toml:2: unknown key `tsl.listen`; did you mean `tls.listen`?"
    );
    assert_eq!(
        problem("completely_unheard_of = 3"),
        "esker.toml:1: unknown key `completely_unheard_of`"
    );
}

#[test]
fn relay_50_a_mistyped_section_suggests_the_key_of_the_nearest_one() {
    for (section, key) in [
        ("room", "rooms.enabled"),
        ("member", "members.enabled"),
        ("serch", "search.enabled"),
    ] {
        let problem = problem(&format!("[{section}]\nenabled = true"));
        assert!(problem.ends_with(&format!("did you mean `{key}`?")), "{problem}");
    }
}

#[test]
fn the_error_for_an_invalid_value_names_its_line_and_the_accepted_values() {
    assert_eq!(
        problem("[events]\nquery_secs = 0"),
        "esker.toml:2: `events.query_secs` takes a whole number from 1 to 3600, or a duration such as \"5s\", not 0"
    );
    assert_eq!(
        problem("[events]\nquery_secs = '5KB'"),
        "esker.toml:2: `events.query_secs` takes a whole number from 1 to 3600, or a duration such as \"5s\", not `5KB`"
    );
    assert_eq!(read("[events]\nquery_secs = '1h'").1, [""; 0]);
    assert!(problem("[events]\nquery_secs = '1h1s'").ends_with("not `1h1s`"));
    assert_eq!(
        problem("[log]\nformat = 'jsn'"),
        "esker.toml:2: `log.format` takes `text` or `json`, not `jsn`; did you mean `json`?"
    );
    assert_eq!(
        problem("listen = [1]"),
        "esker.toml:1: `listen` takes text, not an array"
    );
    assert_eq!(
        problem("listen = 7447"),
        "esker.toml:1: `listen` takes text, not 7447"
    );
    assert_eq!(
        problem("relay = 7447"),
        "esker.toml:1: `relay` is a section, not a key; write `[relay]`"
    );
    assert!(problem("listen = 'nowhere'").starts_with("esker.toml:1: `listen` cannot be `nowhere`: "));
    assert!(problem("store = 'mysql://x'").contains("is not supported"));
    assert!(problem("[events]\nquery_secs = 99999999999999999999").contains("too large"));
}

#[test]
fn a_syntax_error_names_its_line() {
    assert!(problem("store = 'a'\nlisten == 'b'\n").starts_with("esker.toml:2: "));
    assert!(problem("store = 'a'\nstore = 'b'\n").starts_with("esker.toml:2: "));
}

#[test]
fn the_error_for_a_duplicate_key_names_it_and_the_remedy() {
    assert_eq!(
        problem("[policy]\npow_bits = 1\n[policy]\nauth_to_read = true\n"),
        "esker.toml:3: duplicate key `policy`; add the keys below this heading to the existing section, and remove the heading"
    );
    assert_eq!(
        problem("[policy]\npow_bits = 1\npow_bits = 2\n"),
        "esker.toml:3: duplicate key `pow_bits`; set it only once"
    );
    assert_eq!(
        problem("[mirror]\nurl = 'ws://a'\n[mirror]\nurl = 'ws://b'\n"),
        "esker.toml:3: duplicate key `mirror`; write `[[mirror]]` above each of these tables"
    );
}

#[test]
fn all_errors_are_reported_together_in_the_order_of_the_file() {
    let (_, problems) = read("zebra = 1\nlisten = 3\n[relay]\napple = 2\n");
    let lines: Vec<_> = problems
        .iter()
        .map(|problem| problem.split(' ').next().unwrap())
        .collect();
    assert_eq!(lines, ["esker.toml:1:", "esker.toml:2:", "esker.toml:4:"]);
}

#[test]
fn dotted_keys_and_number_formats_are_accepted() {
    let (config, problems) = read("relay.name = 'Home'\nevents = { query_secs = 0x1_0 }\n");
    assert_eq!(problems, Vec::<String>::new());
    assert_eq!(config.relay.name, "Home");
    assert_eq!(config.events.query_secs, 16);
}

#[test]
fn variables_override_the_file_and_flags_override_both() {
    let (mut values, mut problems) =
        read_values("listen = '127.0.0.1:1'\nstore = 'file.db'\n[relay]\nname = 'File'");
    let variables = [
        ("ESKER_LISTEN", "127.0.0.1:2"),
        ("ESKER_RELAY_NAME", "Variable"),
        ("HOME", "/"),
    ];
    let mut all = Problems::default();
    values.read_variables(
        variables
            .map(|(name, value)| (name.to_owned(), OsString::from(value)))
            .into_iter(),
        &mut all,
    );
    values.set_text(
        "relay.name",
        "Flag",
        Origin::Flag("--set relay.name".into()),
        &mut all,
    );
    problems.append(&mut all.0);
    let config = Config::new(values);
    assert_eq!(problems, Vec::<String>::new());
    assert_eq!(config.store, "file.db");
    assert_eq!(config.listen, "127.0.0.1:2");
    assert_eq!(config.relay.name, "Flag");
    let toml = config.to_toml();
    for origin in [
        "# esker.toml:2",
        "# ESKER_LISTEN",
        "# --set relay.name",
        "# default",
    ] {
        assert!(toml.contains(origin), "{origin} in {toml}");
    }
    assert_eq!(
        config.to_json()["listen"],
        serde_json::json!({ "value": "127.0.0.1:2", "origin": "ESKER_LISTEN" })
    );
}

#[test]
fn the_error_for_a_variable_or_flag_names_it() {
    let mut problems = Problems::default();
    let mut values = defaults();
    let variables = [("ESKER_EVENTS_QUERY_SECS".to_owned(), OsString::from("soon"))];
    values.read_variables(variables.into_iter(), &mut problems);
    values.set_text(
        "log.levle",
        "warn",
        Origin::Flag("--set log.levle".into()),
        &mut problems,
    );
    assert_eq!(
        problems.0,
        [
            "ESKER_EVENTS_QUERY_SECS: `events.query_secs` takes a whole number from 1 to 3600, or a duration such as \"5s\", not `soon`",
            "--set log.levle: unknown key `log.levle`; did you mean `log.level`?",
        ]
    );
}

#[test]
fn the_printed_configuration_is_a_valid_file() {
    let (mut values, _) = read_values("[relay]\nname = 'A \"quoted\" # name'\ndescription = 'two\\nlines'\n");
    values.set(
        "events.query_secs",
        Value::Integer(9),
        Origin::Default,
        &mut Problems::default(),
    );
    let config = Config::new(values);
    let (again, problems) = read(&config.to_toml());
    assert_eq!(problems, Vec::<String>::new());
    assert_eq!(
        again
            .values
            .settings
            .iter()
            .map(|setting| &setting.value)
            .collect::<Vec<_>>(),
        config
            .values
            .settings
            .iter()
            .map(|setting| &setting.value)
            .collect::<Vec<_>>()
    );
}

#[test]
fn the_reference_in_the_docs_is_up_to_date() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/configuration.md"
    );
    let docs = std::fs::read_to_string(path).unwrap();
    assert_eq!(
        docs,
        super::reference(),
        "run: cargo run -- config --reference > docs/reference/configuration.md"
    );
}

#[test]
fn a_table_may_occur_several_times_with_keys_of_its_own() {
    let text = "[relay]\nname = 'x'\n\n[[retention]]\nkinds = '0,3'\n\n[[retention]]\ndays = 30\ngroup = 'friends'\n";
    let (config, problems) = read(text);
    assert_eq!(problems, Vec::<String>::new());
    let tables = |config: &Config| -> Vec<_> {
        let rules = config.retention.iter().cloned();
        rules
            .map(|rule| (rule.days, rule.kinds.value, rule.group))
            .collect()
    };
    assert_eq!(
        tables(&config),
        [
            (None, vec![0, 3], None),
            (Some(30), vec![], Some("friends".to_owned()))
        ]
    );
    let (again, problems) = read(&config.to_toml());
    assert_eq!(problems, Vec::<String>::new());
    assert_eq!(tables(&again), tables(&config));
    assert_eq!(config.to_json()["retention"][1]["days"]["value"], 30);
}

#[test]
fn an_error_in_a_table_names_its_line() {
    for (text, expected) in [
        (
            "[[mirror]]\ndirection = 'down'",
            "esker.toml:1: `url` in `[[mirror]]`: a value is required",
        ),
        (
            "[[mirror]]\nurl = 'wss://x'\nfiltre = '{}'",
            "esker.toml:3: unknown key `filtre`; did you mean `filter`?",
        ),
        (
            "[[retention]]\ndays = -1",
            "esker.toml:2: `days` takes a whole number from 0 to 36500, or a duration such as \"30d\", not -1",
        ),
        (
            "group = 3",
            "esker.toml:1: `group` is a repeatable table; write `[[group]]`",
        ),
    ] {
        assert_eq!(read(text).1, [expected], "{text}");
    }
}

#[test]
fn relay_50_values_may_be_written_as_toml_has_them() {
    let key = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
    let (config, problems) = read(&format!(
        "memory_mib = '1GB'\n[policy]\nallowed_kinds = [0, '1', '5-6', [8, 9]]\ndenied_kinds = 4\nallowed_authors = ['{key}', 'nostr:{key}']\n\
         denied_words = ['free money', 'x']\nauth_to_read = 'Yes'\nwriters = 'Allowed'\ncreated_at_behind_secs = '1h 30m'\n\
         [limits]\nevent_bytes = '64 KB'\nmessage_bytes = '1.5MiB'\nidle_timeout_ms = '5min'\nconnections = '5_000'\nfilter_values = 1e6\n\
         [[retention]]\ndays = '30d'\n[[retention]]\ndays = '1y'\n\
         [[mirror]]\nurl = 'ws://a'\n[mirror.filter]\nkinds = [1]\n'#t' = ['a\"b']\n"
    ));
    assert_eq!(problems, [""; 0]);
    assert_eq!(config.policy.allowed_kinds, [0, 1, 5, 6, 8, 9]);
    assert_eq!(config.policy.denied_kinds, [4]);
    let authors = &config.policy.allowed_authors;
    assert!(authors.len() == 2 && authors[0] == authors[1]);
    assert_eq!(config.policy.denied_words, ["free money", "x"]);
    assert_eq!(config.policy.writers, Audience::Allowed);
    assert!(config.policy.auth_to_read);
    let numbers = [
        "memory_mib",
        "policy.created_at_behind_secs",
        "limits.event_bytes",
        "limits.message_bytes",
        "limits.idle_timeout_ms",
        "limits.connections",
        "limits.filter_values",
    ];
    assert_eq!(
        numbers.map(|key| config.values.integer(key)),
        [1_024, 5_400, 65_536, 3 << 19, 300_000, 5_000, 1_000_000]
    );
    assert_eq!(
        config.retention.iter().map(|rule| rule.days).collect::<Vec<_>>(),
        [Some(30), Some(366)]
    );
    assert_eq!(config.mirrors[0].filter, r##"{"#t":["a\"b"],"kinds":[1]}"##);

    let mut values = defaults();
    let mut problems = Problems::default();
    values.set_text("policy.allowed_kinds", "[0, 1]", Origin::Default, &mut problems);
    assert_eq!(Config::new(values).policy.allowed_kinds, [0, 1]);
}

#[test]
fn relay_50_an_ambiguous_value_is_refused() {
    for (text, reason) in [
        ("[[retention]]\ndays = '6m'", "not a whole number of days"),
        ("limits.event_bytes = '30d'", "a size such as"),
        ("limits.event_bytes = '1,5MB'", "a size such as"),
        ("limits.connections = '5KB'", "a whole number"),
        ("limits.connections = 1.000", "not a float"),
        ("limits.connections = 1.5", "not a float"),
        ("policy.denied_words = ['well, well']", "commas"),
        ("policy.allowed_kinds = [0, 70000]", "`70000` is not a valid kind"),
        ("policy.allowed_kinds = [true]", "expected a text or a number"),
        ("relay.name = ['a']", "not an array"),
        (
            "postgres.read_urls = ['postgres://db2,db3/esker']",
            "entry 2 is not a URL",
        ),
        (
            "postgres.read_urls = ['me:secret@db2/esker']",
            "`postgres.read_urls` is not valid: entry 1",
        ),
        ("events.indexed_tags = ['#title']", "without `#`"),
    ] {
        assert!(problem(text).contains(reason), "{text}: {}", problem(text));
    }
}

#[test]
fn relay_50_values_that_contradict_each_other_are_refused() {
    let conflicts = |text| {
        let mut problems = Problems::default();
        read(text).0.check_conflicts(&mut problems);
        problems.0.concat()
    };
    for (text, conflict) in [
        (
            "limits.ping_interval_ms = '2min'",
            "`limits.ping_interval_ms = 120000` (esker.toml:1) contradicts `limits.idle_timeout_ms = 120000` (default)",
        ),
        ("limits = { limit_max = 5, limit_default = 6 }", "limit_max = 5"),
        (
            "limits = { event_bytes = '2MB', message_bytes = '1MB' }",
            "message_bytes",
        ),
        ("events.kept_bytes = '2GB'\nsqlite.max_bytes = '1GB'", "max_bytes"),
        (
            "policy = { allowed_kinds = 4, denied_kinds = '1-9' }",
            "every allowed kind",
        ),
        (
            "mirror = { url = 'ws://a', auth = false, key_file = 'k' }",
            "never be used",
        ),
    ] {
        assert!(conflicts(text).contains(conflict), "{text}: {}", conflicts(text));
    }
    for text in [
        "limits.limit_max = 5",
        "events.kept_bytes = 9\nsqlite.max_bytes = 0",
        "policy = { allowed_kinds = '1-9', denied_kinds = 4 }",
    ] {
        assert_eq!(conflicts(text), "", "{text}");
    }
}

#[test]
fn relay_220_groups_of_one_name_keep_their_own_permissions() {
    let config = read("[[group]]\nname = 'a'\nwrite = 'only'\n[[group]]\nname = 'a'\nwrite = 'allow'\n").0;
    config.check_together().unwrap();
    let groups = crate::commands::serve::policies::groups(&config);
    let permissions = [&groups[0], &groups[1]].map(|group| (group.writes, group.write_only));
    assert_eq!(permissions, [(None, true), (Some(true), false)]);
}

#[test]
fn a_key_that_is_declared_with_an_option_sets_that_option() {
    type SetOption = fn(&mut esker_relay::Rules);
    let cases: &[(&str, SetOption)] = &[
        ("policy.auth_wait_ms = 7", |rules| rules.auth_wait_ms = 7),
        ("policy.pow_bits = 7", |rules| rules.demands.pow_bits = 7),
        ("moderation.undo_days = 3", |rules| rules.undo_days = 3),
        ("members.enabled = true", |rules| rules.has_members = true),
        ("rooms.max = 7", |rules| rules.rooms_max = 7),
    ];
    for (text, set_option) in cases {
        let mut expected = esker_relay::Rules::default();
        set_option(&mut expected);

        let rules = crate::commands::serve::policies::rules(&read(text).0);
        assert_eq!(format!("{rules:?}"), format!("{expected:?}"), "{text}");
    }
}
