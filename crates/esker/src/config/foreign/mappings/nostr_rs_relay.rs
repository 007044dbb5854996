//! The settings of nostr-rs-relay, and what each means to Esker.

use super::{
    AbsenceRemark, ForeignRelay,
    Mapping::{
        AllowList, Key, Limit, List, OptionalLimit, ProxyHeader, Remark, Switch, Unneeded, WriteRestriction,
    },
    PER_SECOND_TO_PER_MINUTE, SAME_UNIT, SECONDS_TO_MS, SettingRemark, When, set_key, setting_default,
};

pub(in crate::config::foreign) static NOSTR_RS_RELAY: ForeignRelay = ForeignRelay {
    name: "nostr-rs-relay",
    mappings: &[
        ("info.relay_url", Key("relay.url")),
        ("info.name", Key("relay.name")),
        ("info.description", Key("relay.description")),
        ("info.contact", Key("relay.contact")),
        ("info.relay_icon", Key("relay.icon")),
        ("network.remote_ip_header", ProxyHeader),
        (
            "network.ping_interval",
            OptionalLimit("limits.ping_interval_ms", SECONDS_TO_MS),
        ),
        (
            "network.ping_interval_seconds",
            OptionalLimit("limits.ping_interval_ms", SECONDS_TO_MS),
        ),
        (
            "options.reject_future_seconds",
            Limit("limits.created_at_ahead_secs", SAME_UNIT),
        ),
        (
            "limits.messages_per_sec",
            OptionalLimit("policy.events_per_minute_per_ip", PER_SECOND_TO_PER_MINUTE),
        ),
        (
            "limits.max_event_bytes",
            OptionalLimit("limits.event_bytes", SAME_UNIT),
        ),
        (
            "limits.max_ws_message_bytes",
            OptionalLimit("limits.message_bytes", SAME_UNIT),
        ),
        ("limits.max_ws_frame_bytes", Unneeded),
        ("limits.broadcast_buffer", Unneeded),
        ("limits.event_persist_buffer", Unneeded),
        ("limits.max_blocking_threads", Unneeded),
        ("limits.db_conns_per_client", Unneeded),
        ("limits.event_kind_blacklist", List("policy.denied_kinds")),
        (
            "limits.event_kind_allowlist",
            AllowList {
                key: "policy.allowed_kinds",
                if_empty: set_key("policy.denied_kinds", "0-65535"),
            },
        ),
        (
            "limits.limit_scrapers",
            Switch {
                key: "policy.read_by_address",
                if_off: None,
                if_on: Some("true"),
            },
        ),
        (
            "authorization.pubkey_whitelist",
            AllowList {
                key: "policy.allowed_authors",
                if_empty: set_key("policy.writers", "allowed"),
            },
        ),
        (
            "authorization.nip42_auth",
            Switch {
                key: "policy.auth_on_demand",
                if_off: Some("true"),
                if_on: Some("false"),
            },
        ),
        (
            "authorization.nip42_dms",
            Switch {
                key: "events.private_kinds",
                if_off: Some(""),
                if_on: Some("4, 44, 1059, 21059"),
            },
        ),
        ("grpc.event_admission_server", WriteRestriction),
        ("verified_users.mode", WriteRestriction),
        ("pay_to_relay.enabled", WriteRestriction),
        ("database.data_directory", Remark),
        ("database.engine", Remark),
        ("database.", Unneeded),
        ("diagnostics.", Unneeded),
        ("logging.", Unneeded),
    ],
    without_equivalent: &[
        "info.favicon",
        "info.relay_page",
        "limits.subscriptions_per_min",
        "grpc.",
        "pay_to_relay.",
        "retention.",
        "verified_users.",
    ],
    address_setting: "network.address",
    port_setting: "network.port",
    contact_setting: "info.pubkey",
    url_setting: "info.relay_url",
    defaults: &[
        setting_default("network.address", "0.0.0.0"),
        setting_default("network.port", "8080"),
        setting_default("limits.max_event_bytes", "262144"),
        setting_default("limits.max_ws_message_bytes", "262144"),
        setting_default("authorization.nip42_auth", "false"),
    ],
    fixed_keys: &[
        set_key("policy.eose_hints", "false"),
        set_key("limits.limit_extra", "0"),
    ],
    differences_if_absent: &[
        AbsenceRemark {
            setting: "authorization.nip42_dms",
            difference: "nostr-rs-relay serves private messages to everybody, but Esker only to their authenticated author and \
                         recipients; see `events.private_kinds`",
        },
        AbsenceRemark {
            setting: "options.reject_future_seconds",
            difference: "nostr-rs-relay accepts events of any future date, but Esker only up to `limits.created_at_ahead_secs`",
        },
    ],
    differences: &[
        "nostr-rs-relay returns all matches of a filter, or 1,000 on PostgreSQL, but Esker only `limits.limit_default`, and \
         `limits.limit_max` on request. Esker also has `limits.filters`, and allows `limits.subscriptions` instead of 32",
        "Esker refuses unknown fields in filters, subscription ids of more than 64 characters, and protected events (NIP-70) \
         unless their author has authenticated. It ignores delegations (NIP-26)",
    ],
    sections_needing_enabled: &["pay_to_relay."],
    remarks: &[
        SettingRemark {
            setting: "authorization.nip42_auth",
            when: When::Off,
            difference: "has no equivalent: Esker asks a client to authenticate when a request needs a key",
        },
        SettingRemark {
            setting: "database.data_directory",
            when: When::Always,
            difference: "is not read; move the events with `esker import nostr.db`",
        },
        SettingRemark {
            setting: "database.engine",
            when: When::Always,
            difference: "is not used; Esker has its own tables in `store`. From PostgreSQL, move the events with `esker sync`",
        },
        SettingRemark {
            setting: "limits.messages_per_sec",
            when: When::On,
            difference: "applies to each IP address, not to all clients together",
        },
        SettingRemark {
            setting: "limits.limit_scrapers",
            when: When::On,
            difference: "is only approximated: a filter needs ids, authors or a tag, but no second condition",
        },
    ],
};
