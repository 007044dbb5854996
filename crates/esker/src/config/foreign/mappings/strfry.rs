//! The settings of strfry, and what each means to Esker.

use super::{
    AbsenceRemark, ForeignRelay, MICROSECONDS_TO_MS,
    Mapping::{AllowList, Key, Limit, List, OptionalLimit, ProxyHeader, Remark, Switch, Unneeded},
    SAME_UNIT, SECONDS_TO_MS, SettingRemark, When, set_key, setting_default,
};

pub(in crate::config::foreign) static STRFRY: ForeignRelay = ForeignRelay {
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
                if_empty: set_key("policy.readers", "allowed"),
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
        setting_default("relay.bind", "127.0.0.1"),
        setting_default("relay.port", "7777"),
        setting_default("relay.maxWebsocketPayloadSize", "131072"),
        setting_default("relay.maxFilterLimit", "500"),
        setting_default("relay.maxSubsPerConnection", "200"),
        setting_default("relay.filterValidation.maxFiltersPerReq", "3"),
        setting_default("events.maxEventSize", "65536"),
        setting_default("events.maxNumTags", "2000"),
        setting_default("events.maxTagValSize", "1024"),
        setting_default("relay.maxTagsPerFilter", "3"),
        setting_default("relay.filterValidation.maxKindsPerFilter", "3"),
        setting_default("events.rejectEventsOlderThanSeconds", "94608000"),
        setting_default("events.rejectEphemeralEventsOlderThanSeconds", "60"),
        setting_default("events.ephemeralEventsLifetimeSeconds", "300"),
        setting_default("relay.maxReqFilterSize", "200"),
        setting_default("relay.maxFilterLimitCount", "1000000"),
        setting_default("relay.maxPendingOutboundBytes", "33554432"),
    ],
    fixed_keys: &[
        set_key("policy.auth_on_demand", "true"),
        set_key("policy.eose_hints", "false"),
        set_key("limits.limit_extra", "0"),
    ],
    differences_if_absent: &[AbsenceRemark {
        setting: "relay.auth.restrictedReadKinds",
        difference: "strfry up to 1.1.1 serves private messages to everybody, but Esker only to their authenticated author and \
                     recipients; see `events.private_kinds`",
    }],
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
