//! The settings of strfry and nostr-rs-relay, and what each means to Esker.
//!
//! A *setting* is a name in the other relay's file, and a *key* is one in Esker's. A *difference* is a message that tells
//! the user what `esker import-config` could not keep. An [`Entry`] is a setting with its value.

use super::Entry;

/// What the value of a setting becomes in Esker. A variant's first field is Esker's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mapping {
    /// It is the value of this key.
    Key(&'static str),
    /// Its valid entries are the list in this key.
    List(&'static str),
    /// Like `List`. An empty list would restrict nothing in Esker, so a setting without a valid
    /// entry sets the key and value in `if_empty` instead, which deny access.
    AllowList {
        key: &'static str,
        if_empty: (&'static str, &'static str),
    },
    /// It is the limit in this key, after a multiplication by the factor, which is in thousandths.
    Limit(&'static str, i64),
    /// Like `Limit`, but the other relay takes 0 as no limit. Esker then keeps its default, and lists a difference.
    OptionalLimit(&'static str, i64),
    /// The header in which a proxy names its client.
    ProxyHeader,
    /// An on/off setting. `None` leaves the key unchanged.
    Switch {
        key: &'static str,
        if_off: Option<&'static str>,
        if_on: Option<&'static str>,
    },
    /// A restriction on writers that Esker lacks. If it is on, only allowed authors may write.
    WriteRestriction,
    /// It sets no key. `ForeignRelay::remarks` may have a message about it.
    Remark,
    /// The address, the port or the contact's key, whose translation depends on other values.
    Dependent,
    /// It tunes something that Esker does not have, or does by itself.
    Unneeded,
}

use Mapping::{
    AllowList, Key, Limit, List, OptionalLimit, ProxyHeader, Remark, Switch, Unneeded, WriteRestriction,
};

/// The factor of a limit whose unit is the same in both relays. Factors are in thousandths.
const SAME_UNIT: i64 = 1_000;
const SECONDS_TO_MS: i64 = 1_000 * SAME_UNIT;
const MICROSECONDS_TO_MS: i64 = SAME_UNIT / 1_000;

/// The settings of another relay.
pub(super) struct ForeignRelay {
    pub(super) name: &'static str,
    /// The mapping of each setting. A name that ends with a dot stands for a whole section. The first match applies.
    mappings: &'static [(&'static str, Mapping)],
    /// The relay's remaining settings and sections. They are listed so that its files can be told
    /// from those of an unknown relay.
    without_equivalent: &'static [&'static str],
    pub(super) address_setting: &'static str,
    pub(super) port_setting: &'static str,
    /// The setting with the operator's public key.
    pub(super) contact_setting: &'static str,
    pub(super) url_setting: &'static str,
    /// `(setting, default)` for the defaults that differ from Esker's, and that clients notice. If the file lacks the
    /// setting, its default is translated instead.
    pub(super) defaults: &'static [(&'static str, &'static str)],
    /// `(key, value)` pairs that every translation sets, to match behaviour that this relay cannot configure.
    pub(super) fixed_keys: &'static [(&'static str, &'static str)],
    /// `(setting, difference)`: the difference is listed if the file lacks the setting.
    pub(super) differences_if_absent: &'static [(&'static str, &'static str)],
    /// The differences to list for every file.
    pub(super) differences: &'static [&'static str],
    /// The sections whose settings have no effect unless their setting `enabled` is on.
    pub(super) sections_needing_enabled: &'static [&'static str],
    pub(super) remarks: &'static [SettingRemark],
}

/// A difference that is listed in addition to a setting's mapping.
pub(super) struct SettingRemark {
    setting: &'static str,
    when: When,
    /// It completes a sentence that begins with the setting.
    pub(super) difference: &'static str,
}

/// The values of a setting to which a remark applies.
#[derive(Clone, Copy)]
enum When {
    Always,
    On,
    Off,
}

impl SettingRemark {
    pub(super) fn applies_to(&self, entry: &Entry) -> bool {
        self.setting == entry.name
            && match self.when {
                When::Always => true,
                When::On => !entry.is_off(),
                When::Off => entry.is_off(),
            }
    }
}

impl ForeignRelay {
    pub(super) fn knows(&self, name: &str) -> bool {
        self.mapping_of(name).is_some() || self.without_equivalent.iter().any(|known| is_named(known, name))
    }

    /// The number of entries that have a mapping.
    pub(super) fn count_mapped(&self, entries: &[Entry]) -> usize {
        entries
            .iter()
            .filter(|entry| self.mapping_of(&entry.name).is_some())
            .count()
    }

    /// Returns the mapping of a setting, or `None` if it is unknown or has no equivalent.
    pub(super) fn mapping_of(&self, name: &str) -> Option<Mapping> {
        if let Some((_, mapping)) = self.mappings.iter().find(|(known, _)| is_named(known, name)) {
            return Some(*mapping);
        }
        let dependent = [self.address_setting, self.port_setting, self.contact_setting];
        dependent.contains(&name).then_some(Mapping::Dependent)
    }
}

/// Returns `true` if `name` is the setting `known`, or is in the section `known`.
fn is_named(known: &str, name: &str) -> bool {
    known == name || known.ends_with('.') && name.starts_with(known)
}

pub(super) static STRFRY: ForeignRelay = ForeignRelay {
    name: "strfry",
    mappings: &[
        ("relay.info.name", Key("relay.name")),
        ("relay.info.description", Key("relay.description")),
        ("relay.info.contact", Key("relay.contact")),
        ("relay.info.icon", Key("relay.icon")),
        ("relay.info.banner", Key("relay.banner")),
        ("relay.info.privacy", Key("relay.privacy_policy")),
        ("relay.info.terms", Key("relay.terms_of_service")),
        ("relay.auth.serviceUrl", Key("relay.url")),
        ("relay.auth.restrictedReadKinds", List("events.private_kinds")),
        ("relay.auth.enabled", Remark),
        ("relay.auth.restrictReadToInvolvedPubkey", Remark),
        ("relay.realIpHeader", ProxyHeader),
        (
            "relay.maxWebsocketPayloadSize",
            Limit("limits.message_bytes", SAME_UNIT),
        ),
        ("relay.maxReqFilterSize", Limit("limits.filters", SAME_UNIT)),
        ("relay.maxFilterLimit", Limit("limits.limit_max", SAME_UNIT)),
        (
            "relay.maxSubsPerConnection",
            Limit("limits.subscriptions", SAME_UNIT),
        ),
        (
            "relay.maxPendingOutboundBytes",
            OptionalLimit("limits.outbound_bytes", SAME_UNIT),
        ),
        (
            "relay.queryTimesliceBudgetMicroseconds",
            Limit("limits.query_slice_ms", MICROSECONDS_TO_MS),
        ),
        (
            "relay.autoPingSeconds",
            OptionalLimit("limits.ping_interval_ms", SECONDS_TO_MS),
        ),
        ("relay.writePolicy.plugin", Key("policy.plugin")),
        (
            "relay.writePolicy.timeoutSeconds",
            Limit("policy.plugin_secs", SAME_UNIT),
        ),
        (
            "relay.filterValidation.allowedKinds",
            AllowList {
                key: "policy.read_kinds",
                if_empty: ("policy.readers", "allowed"),
            },
        ),
        (
            "relay.filterValidation.requireAuthorOrTag",
            Switch {
                key: "policy.read_by_address",
                if_off: None,
                if_on: Some("true"),
            },
        ),
        (
            "relay.filterValidation.maxFiltersPerReq",
            Limit("limits.filters", SAME_UNIT),
        ),
        ("relay.filterValidation.enabled", Remark),
        (
            "relay.negentropy.enabled",
            Switch {
                key: "limits.reconciliations",
                if_off: Some("0"),
                if_on: None,
            },
        ),
        (
            "relay.negentropy.maxSyncEvents",
            Limit("limits.reconciliation_events", SAME_UNIT),
        ),
        ("relay.nofiles", Unneeded),
        ("relay.enableTcpKeepalive", Unneeded),
        ("relay.compression.", Unneeded),
        ("relay.logging.", Unneeded),
        ("relay.numThreads.", Unneeded),
        ("events.maxEventSize", Limit("limits.event_bytes", SAME_UNIT)),
        ("events.maxNumTags", Limit("limits.event_tags", SAME_UNIT)),
        (
            "events.rejectEventsNewerThanSeconds",
            Limit("limits.created_at_ahead_secs", SAME_UNIT),
        ),
        (
            "events.rejectEventsOlderThanSeconds",
            Limit("policy.created_at_behind_secs", SAME_UNIT),
        ),
        ("events.ephemeralEventsLifetimeSeconds", Remark),
        ("db", Remark),
        ("dbParams.", Unneeded),
    ],
    without_equivalent: &["relay.", "events."],
    address_setting: "relay.bind",
    port_setting: "relay.port",
    contact_setting: "relay.info.pubkey",
    url_setting: "relay.auth.serviceUrl",
    defaults: &[
        ("relay.bind", "127.0.0.1"),
        ("relay.port", "7777"),
        ("relay.maxWebsocketPayloadSize", "131072"),
        ("relay.maxFilterLimit", "500"),
        ("relay.maxSubsPerConnection", "200"),
        ("relay.filterValidation.maxFiltersPerReq", "3"),
        ("events.maxEventSize", "65536"),
        ("events.maxNumTags", "2000"),
        ("events.maxTagValSize", "1024"),
        ("relay.maxTagsPerFilter", "3"),
        ("relay.filterValidation.maxKindsPerFilter", "3"),
        ("events.rejectEventsOlderThanSeconds", "94608000"),
        ("events.rejectEphemeralEventsOlderThanSeconds", "60"),
        ("events.ephemeralEventsLifetimeSeconds", "300"),
        ("relay.maxReqFilterSize", "200"),
        ("relay.maxFilterLimitCount", "1000000"),
        ("relay.maxPendingOutboundBytes", "33554432"),
    ],
    fixed_keys: &[
        ("policy.auth_on_demand", "true"),
        ("policy.eose_hints", "false"),
        ("limits.limit_extra", "0"),
    ],
    differences_if_absent: &[(
        "relay.auth.restrictedReadKinds",
        "strfry up to 1.1.1 serves private messages to everybody, but Esker only to their authenticated author and \
         recipients; see `events.private_kinds`",
    )],
    differences: &["strfry accepts clients at any path, but Esker only at that of `relay.url`"],
    sections_needing_enabled: &["relay.filterValidation."],
    remarks: &[
        SettingRemark {
            setting: "db",
            when: When::Always,
            difference: "is not read; move the events with `strfry export | esker import -`",
        },
        SettingRemark {
            setting: "events.ephemeralEventsLifetimeSeconds",
            when: When::Always,
            difference: "has no equivalent: Esker passes ephemeral events on, and never stores them",
        },
        SettingRemark {
            setting: "relay.auth.enabled",
            when: When::Off,
            difference: "has no equivalent: clients can always authenticate, and then read their own private events",
        },
        SettingRemark {
            setting: "relay.auth.restrictReadToInvolvedPubkey",
            when: When::Off,
            difference: "has no equivalent: private events go only to their author and recipients, not to every authenticated client",
        },
        SettingRemark {
            setting: "relay.writePolicy.plugin",
            when: When::On,
            difference: "runs through `sh -c` in Esker's working folder, so its path should be absolute",
        },
    ],
};

pub(super) static NOSTR_RS_RELAY: ForeignRelay = ForeignRelay {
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
            OptionalLimit("policy.events_per_minute_per_ip", 60 * SAME_UNIT),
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
                if_empty: ("policy.denied_kinds", "0-65535"),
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
                if_empty: ("policy.writers", "allowed"),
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
        ("network.address", "0.0.0.0"),
        ("network.port", "8080"),
        ("limits.max_event_bytes", "262144"),
        ("limits.max_ws_message_bytes", "262144"),
        ("authorization.nip42_auth", "false"),
    ],
    fixed_keys: &[("policy.eose_hints", "false"), ("limits.limit_extra", "0")],
    differences_if_absent: &[
        (
            "authorization.nip42_dms",
            "nostr-rs-relay serves private messages to everybody, but Esker only to their authenticated author and \
             recipients; see `events.private_kinds`",
        ),
        (
            "options.reject_future_seconds",
            "nostr-rs-relay accepts events of any future date, but Esker only up to `limits.created_at_ahead_secs`",
        ),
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
