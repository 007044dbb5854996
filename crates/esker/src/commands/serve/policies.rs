//! The rules that the configuration asks for: who may write, which events are kept, and which relays are mirrored.

use std::{sync::Arc, time::Duration};

use esker_relay::{
    Creators, Demands, Direction, Group, Keep, Mirror, Mirrored, Policy, Retention, Rules,
    policy::{List, Lists, MaxAge, Plugin, Rate},
};

use crate::{config::Config, exit::Usage, filters, key_file};

/// The part of the configuration that can be reloaded.
pub(crate) fn rules(config: &Config) -> Rules {
    let mut rules = Rules::default();
    rules.info = config.info();
    rules.operators = config.authors("relay.operators");
    rules.lists = lists(config);
    rules.groups = groups(config);
    rules.demands = demands(config);
    rules.retention = retention(config);
    rules.only_allowed_read = config.text("policy.readers") == "allowed";
    rules.accept_replies = config.bool("policy.accept_replies");
    rules.undo_days = number(config, "moderation.undo_days");
    rules.has_members = config.bool("members.enabled");
    config
        .text("members.payments_url")
        .clone_into(&mut rules.payments_url);
    rules.fees = serde_json::from_str(config.text("members.fees")).ok();
    rules.has_rooms = config.bool("rooms.enabled");
    rules.room_creators = match config.text("rooms.creators") {
        "allowed" => Creators::Allowed,
        "operators" => Creators::Operators,
        _ => Creators::All,
    };
    rules.rooms_max = number(config, "rooms.max") as usize;
    rules.keeps_rooms_private = config.bool("rooms.keep_private");
    let words = config
        .text("policy.denied_words")
        .split([',', '\n'])
        .map(str::trim);
    rules.denied_words = words
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect();
    rules
}

/// The demands that clients learn of.
fn demands(config: &Config) -> Demands {
    Demands {
        auth_to_read: config.bool("policy.auth_to_read"),
        auth_to_write: config.bool("policy.auth_to_write"),
        events_per_minute: number(config, "policy.events_per_minute_per_author"),
        pow_bits: number(config, "policy.pow_bits"),
        read_kinds: config.kinds("policy.read_kinds").into_iter().collect(),
        read_by_address: config.bool("policy.read_by_address"),
    }
}

/// A number that the table of keys bounds.
fn number(config: &Config, name: &str) -> u32 {
    u32::try_from(config.integer(name)).unwrap_or(u32::MAX)
}

/// The same, where 0 stands for none.
fn some_number(config: &Config, name: &str) -> Option<u32> {
    Some(number(config, name)).filter(|number| *number > 0)
}

/// The groups of authors.
pub(crate) fn groups(config: &Config) -> Vec<Group> {
    let group = |table: &Config| Group {
        name: table.text("name").to_owned(),
        authors: table.authors("authors").into_iter().collect(),
        follows_of: table.authors("follows_of").into_iter().collect(),
        steps: number(table, "steps") as usize,
        writes: match table.text("write") {
            "allow" => Some(true),
            "deny" => Some(false),
            _ => None,
        },
        events_per_minute: some_number(table, "events_per_minute"),
        event_bytes: some_number(table, "event_bytes").map(|bytes| bytes as usize),
        kinds: table.kinds("kinds").into_iter().collect(),
        subscriptions: some_number(table, "subscriptions").map(|number| number as usize),
        limit_max: some_number(table, "limit_max").map(u64::from),
    };
    config.tables("group").map(group).collect()
}

/// The rules for old events.
pub(crate) fn retention(config: &Config) -> Retention {
    let rule = |table: &Config| Keep {
        days: some_number(table, "days"),
        kinds: table.kinds("kinds").into_iter().collect(),
        group: table.some_text("group"),
    };
    Retention {
        rules: config.tables("retention").map(rule).collect(),
        max_bytes: Some(config.integer("events.kept_bytes")).filter(|bytes| *bytes > 0),
    }
}

/// Starts a program that decides, if there is one.
pub(super) fn plugin(config: &Config, command: Option<String>) -> Option<Arc<Plugin>> {
    let timeout = Duration::from_secs(config.integer("policy.plugin_secs"));
    command.map(|command| Plugin::start(&command, timeout))
}

/// The relays that are kept equal.
pub(super) fn mirrors(config: &Config) -> Result<Vec<Mirror>, Usage> {
    let plugin = |command| plugin(config, command);
    let mirrored = |table: &Config| Mirrored {
        url: table.text("url").to_owned(),
        direction: match table.text("direction") {
            "up" => Direction::Up,
            "both" => Direction::Both,
            _ => Direction::Down,
        },
        filter: config.indexes().apply(
            filters::parse(&[table.text("filter")])
                .expect("the check of the key has accepted it")
                .remove(0),
        ),
        plugin_down: plugin(table.some_text("plugin_down")),
        plugin_up: plugin(table.some_text("plugin_up")),
    };
    let mirror = |table: &Config| {
        let mirror = Mirror::new(mirrored(table));
        Ok(match table.some_text("key_file") {
            _ if !table.bool("auth") => mirror.anonymous(),
            Some(path) => mirror.authenticating(
                key_file::read(&path).map_err(|error| Usage(format!("mirror.key_file: {error}")))?,
            ),
            None => mirror,
        })
    };
    config.tables("mirror").map(mirror).collect()
}

/// The authors and kinds that the relay takes.
fn lists(config: &Config) -> Lists {
    let authors = |name| config.authors(name).into_iter().collect();
    let kinds = |name| config.kinds(name).into_iter().collect();
    Lists {
        authors: List {
            allowed: authors("policy.allowed_authors"),
            denied: authors("policy.denied_authors"),
        },
        kinds: List {
            allowed: kinds("policy.allowed_kinds"),
            denied: kinds("policy.denied_kinds"),
        },
        only_allowed: config.text("policy.writers") == "allowed",
    }
}

/// The policies in order: the program is asked last, since it costs the most.
pub(super) fn configured(config: &Config) -> Vec<Arc<dyn Policy>> {
    let mut policies: Vec<Arc<dyn Policy>> = Vec::new();
    if let Some(seconds) = some_number(config, "policy.created_at_behind_secs") {
        policies.push(Arc::new(MaxAge(seconds.into())));
    }
    if let Some(events) = some_number(config, "policy.events_per_minute_per_ip") {
        policies.push(Arc::new(Rate::per_address(events)));
    }
    if let Some(plugin) = plugin(config, config.some_text("policy.plugin")) {
        policies.push(plugin);
    }
    policies
}
