//! Converts the configuration to the relay's rules: who may write, which events are kept, and which relays are mirrored.
//!
//! [`Rules`] are the settings that SIGHUP reloads. Policies are fixed at the start.

use std::{sync::Arc, time::Duration};

use esker_relay::{
    AccessLimit, Builder, Creators, Direction, Group, Keep, Mirror, Retention, Rules, Server,
    internal::Setup,
    policy::{List, Lists, MaxAge, Plugin, Rate, ReadRequest, ReadVerdict},
};

use crate::{
    config::{
        Config,
        sections::{self, Audience, Permission},
    },
    exit::Usage,
    filters, key_file,
};

/// The part of the configuration that can be reloaded.
pub(crate) fn rules(config: &Config) -> Rules {
    let mut rules = Rules::default();
    config.policy.apply_to(&mut rules);
    config.moderation.apply_to(&mut rules);
    config.personal.apply_to(&mut rules);
    config.members.apply_to(&mut rules);
    config.rooms.apply_to(&mut rules);

    rules.info = config.info();
    rules.operators.clone_from(&config.relay.operators);
    rules.lists = lists(config);
    rules
        .personal
        .lookup_relays
        .clone_from(&config.personal.lookup_relays);
    rules.only_allowed_read = config.policy.readers == Audience::Allowed;
    rules.lifted = lifted(config);
    rules.demands.read_kinds = config.policy.read_kinds.iter().copied().collect();
    let words = config.policy.denied_words.iter();
    rules.denied_words = words.map(|word| word.to_lowercase()).collect();
    rules.retention = retention(config);

    rules.groups = groups(config);

    rules.payments_url = config.members.payments_url.clone().unwrap_or_default();
    rules.fees.clone_from(&config.members.fees);
    rules.room_creators = match config.rooms.creators {
        sections::Creators::All => Creators::All,
        sections::Creators::Allowed => Creators::Allowed,
        sections::Creators::Operators => Creators::Operators,
    };
    rules
}

/// The limits whose keys the user sets. The store keeps the others (RELAY-231).
fn lifted(config: &Config) -> Vec<AccessLimit> {
    let limit = |key| match key {
        "policy.readers" => Some(AccessLimit::Readers),
        "policy.writers" => Some(AccessLimit::Writers),
        "policy.read_kinds" => Some(AccessLimit::ReadKinds),
        "policy.read_plugin" => Some(AccessLimit::ReadPolicy),
        "events.private_kinds" => Some(AccessLimit::PrivateKinds),
        "events.private_app_data" => Some(AccessLimit::AppData),
        "rooms.enabled" => Some(AccessLimit::Rooms),
        _ => None,
    };
    config.chosen().filter_map(limit).collect()
}

pub(crate) fn groups(config: &Config) -> Vec<Group> {
    let group = |table: &sections::Group| Group {
        name: table.name.clone(),
        authors: table.authors.iter().copied().collect(),
        follows_of: table.follows_of.iter().copied().collect(),
        steps: table.steps,
        // `None` neither allows nor denies the authors.
        writes: match table.write {
            Permission::Unset | Permission::Only => None,
            Permission::Allow => Some(true),
            Permission::Deny => Some(false),
        },
        trust_follows: table.trust_follows,
        write_only: table.write == Permission::Only,
        events_per_minute: table.events_per_minute,
        event_bytes: table.event_bytes,
        kinds: table.kinds.iter().copied().collect(),
        subscriptions: table.subscriptions,
        limit_max: table.limit_max,
    };
    config.groups.iter().map(group).collect()
}

pub(crate) fn retention(config: &Config) -> Retention {
    let rule = |table: &sections::Retention| Keep {
        days: table.days,
        kinds: table.kinds.value.iter().copied().collect(),
        group: table.group.clone(),
    };
    Retention {
        rules: config.retention.iter().map(rule).collect(),
        max_bytes: config.events.kept_bytes,
    }
}

/// Starts a plugin, if there is a command for one.
fn plugin(config: &Config, command: Option<&str>) -> Option<Arc<Plugin>> {
    let timeout = Duration::from_secs(config.policy.plugin_secs);
    command.map(|command| Plugin::start(command, timeout))
}

/// A mirror for each `[[mirror]]`. Fails if a key file cannot be read.
pub(super) fn mirrors(config: &Config) -> Result<Vec<Mirror>, Usage> {
    let mirror = |table: &sections::Mirror| {
        let direction = match table.direction {
            sections::Direction::Down => Direction::Down,
            sections::Direction::Up => Direction::Up,
            sections::Direction::Both => Direction::Both,
        };
        let mut filters = filters::parse(&[&table.filter]).expect("the check of the key has accepted it");
        let mut mirror = Mirror::new(&table.url, direction, config.indexes().apply(filters.remove(0)));

        if let Some(plugin) = plugin(config, table.plugin_down.as_deref()) {
            mirror = mirror.plugin_down(plugin);
        }
        if let Some(plugin) = plugin(config, table.plugin_up.as_deref()) {
            mirror = mirror.plugin_up(plugin);
        }
        if table.for_member {
            mirror = mirror.for_member();
        }
        if table.include_private {
            mirror = mirror.including_private();
        }
        if table.keep_withdrawn {
            mirror = mirror.keeping_withdrawn();
        }

        Ok(match &table.key_file {
            _ if !table.auth => mirror.anonymous(),
            Some(path) => mirror.authenticating(
                key_file::read(path).map_err(|error| Usage(format!("mirror.key_file: {error}")))?,
            ),
            // Without a key file, the mirror authenticates with the relay's own key.
            None => mirror,
        })
    };
    config.mirrors.iter().map(mirror).collect()
}

fn lists(config: &Config) -> Lists {
    let policy = &config.policy;
    Lists {
        authors: List {
            allowed: policy.allowed_authors.iter().copied().collect(),
            denied: policy.denied_authors.iter().copied().collect(),
        },
        kinds: List {
            allowed: policy.allowed_kinds.iter().copied().collect(),
            denied: policy.denied_kinds.iter().copied().collect(),
        },
        only_allowed: policy.writers == Audience::Allowed,
    }
}

/// Adds the rules and the private kinds. `fixed` has the other options that need a restart.
pub(super) fn add_rules(builder: Builder, mut fixed: esker_relay::Config, config: &Config) -> Builder {
    fixed.private_kinds.clone_from(&config.events.private_kinds);
    builder
        .config(fixed)
        .private_app_data(config.events.private_app_data)
        .rules(|given| *given = rules(config))
}

/// The configured relay, as a command needs it.
pub(crate) fn setup(config: &Config) -> Setup {
    let fixed = esker_relay::Config {
        limits: config.limits.clone(),
        ..esker_relay::Config::default()
    };
    let mut builder = add_rules(Server::builder(), fixed, config);
    if config.policy.read_plugin.is_some() {
        // A command starts no plugin, and only has to know that there is one.
        builder = builder.read_policy(|_: ReadRequest<'_>| ReadVerdict::Refuse(String::new()));
    }
    builder.setup()
}

/// Adds the policies that need a restart to change, in the order in which they run. A plugin is last, as it costs the most.
pub(super) fn add(mut builder: Builder, config: &Config) -> Builder {
    if let Some(seconds) = config.policy.created_at_behind_secs {
        builder = builder.write_policy(MaxAge(seconds.into()));
    }
    if let Some(events) = config.policy.events_per_minute_per_ip {
        builder = builder.write_policy(Rate::per_address(events));
    }
    if let Some(plugin) = plugin(config, config.policy.plugin.as_deref()) {
        builder = builder.write_policy(plugin);
    }
    if let Some(plugin) = plugin(config, config.policy.read_plugin.as_deref()) {
        builder = builder.read_policy(plugin);
    }
    builder
}
