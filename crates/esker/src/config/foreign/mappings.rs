//! The settings of strfry and nostr-rs-relay, and what each means to Esker.
//!
//! These tables drive `esker import-config` (`foreign.rs`). A *setting* is a name in the other relay's file, and a
//! *key* is one in Esker's. A *difference* or *remark* is a message that tells the user what the translation does not
//! keep.

/// What the value of a setting becomes in Esker. A variant's first field is Esker's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mapping {
    /// It is the value of this key.
    Key(&'static str),
    /// Its valid entries are the list in this key.
    List(&'static str),
    /// Like `List`, for an allow list. An empty list would restrict nothing in Esker. So if the setting has no valid
    /// entry, the pair `(key, value)` is set instead, which denies access.
    Allowed(&'static str, (&'static str, &'static str)),
    /// It is the limit in this key, after a multiplication by the factor. The factor is in thousandths, so 1 converts
    /// microseconds to milliseconds.
    Limit(&'static str, i64),
    /// Like `Limit`, but the other relay takes 0 as no limit. Esker then keeps its default, and lists a difference.
    OptionalLimit(&'static str, i64),
    /// The header in which a proxy names its client.
    ProxyHeader,
    /// An on/off setting, as `(key, value if off, value if on)`. `None` leaves the key unchanged.
    Switch(&'static str, Option<&'static str>, Option<&'static str>),
    /// A restriction on writers that Esker lacks. If it is on, only allowed authors may write.
    WriteRestriction,
    /// It sets no key. `ForeignRelay::remarks` may have a message about it.
    Remark,
    /// It is one of [`ForeignRelay::dependent`], which `foreign.rs` translates with code of its own.
    Dependent,
    /// Esker needs no such setting.
    Nothing,
}

use Mapping::{
    Allowed, Key, Limit, List, Nothing, OptionalLimit, ProxyHeader, Remark, Switch, WriteRestriction,
};

/// The factor of a limit whose unit is the same in both relays. Factors are in thousandths.
const SAME: i64 = 1_000;
/// The factor from seconds to milliseconds.
const TO_MS: i64 = 1_000 * SAME;

/// The settings of another relay.
pub(super) struct ForeignRelay {
    pub(super) name: &'static str,
    /// The mapping of each setting. A name that ends with a dot stands for a whole section. The first match applies.
    mappings: &'static [(&'static str, Mapping)],
    /// The relay's remaining settings and sections, which have no equivalent. They are listed so that its files can be
    /// told from those of an unknown relay.
    others: &'static [&'static str],
    /// The names of the settings for the address, the port and the operator's public key, in this order. Their
    /// translation depends on other values.
    pub(super) dependent: [&'static str; 3],
    /// The setting with its public URL.
    pub(super) url: &'static str,
    /// `(setting, default)` for the defaults that differ from Esker's, and that clients notice. If the file lacks the
    /// setting, its default is translated instead.
    pub(super) defaults: &'static [(&'static str, &'static str)],
    /// `(key, value)` pairs that every translation sets, to match behaviour that this relay cannot configure.
    pub(super) fixed: &'static [(&'static str, &'static str)],
    /// `(setting, difference)`: the difference is listed if the file lacks the setting.
    pub(super) if_absent: &'static [(&'static str, &'static str)],
    /// The differences to list for every file.
    pub(super) always: &'static [&'static str],
    /// The sections whose values count only with `enabled = true`.
    pub(super) optional: &'static [&'static str],
    /// `(setting, when, difference)`: the difference is listed after the setting's name. `when` is `None` for any
    /// value, `Some(true)` if the setting must be on, and `Some(false)` if it must be off.
    pub(super) remarks: &'static [(&'static str, Option<bool>, &'static str)],
}

impl ForeignRelay {
    /// Returns `true` if this relay has a setting of this name.
    pub(super) fn has(&self, name: &str) -> bool {
        self.mapping_of(name).is_some() || self.others.iter().any(|known| is_named(known, name))
    }

    /// Returns the mapping of a setting, or `None` if it is unknown or has no equivalent.
    pub(super) fn mapping_of(&self, name: &str) -> Option<Mapping> {
        let found = self.mappings.iter().find(|(known, _)| is_named(known, name));
        found
            .map(|(_, found)| *found)
            .or(self.dependent.contains(&name).then_some(Mapping::Dependent))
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
            Limit("limits.message_bytes", SAME),
        ),
        ("relay.maxReqFilterSize", Limit("limits.filters", SAME)),
        ("relay.maxFilterLimit", Limit("limits.limit_max", SAME)),
        ("relay.maxSubsPerConnection", Limit("limits.subscriptions", SAME)),
        (
            "relay.maxPendingOutboundBytes",
            OptionalLimit("limits.outbound_bytes", SAME),
        ),
        (
            "relay.queryTimesliceBudgetMicroseconds",
            Limit("limits.query_slice_ms", 1),
        ),
        (
            "relay.autoPingSeconds",
            OptionalLimit("limits.ping_interval_ms", TO_MS),
        ),
        ("relay.writePolicy.plugin", Key("policy.plugin")),
        (
            "relay.writePolicy.timeoutSeconds",
            Limit("policy.plugin_secs", SAME),
        ),
        (
            "relay.filterValidation.allowedKinds",
            Allowed("policy.read_kinds", ("policy.readers", "allowed")),
        ),
        (
            "relay.filterValidation.requireAuthorOrTag",
            Switch("policy.read_by_address", None, Some("true")),
        ),
        (
            "relay.filterValidation.maxFiltersPerReq",
            Limit("limits.filters", SAME),
        ),
        ("relay.filterValidation.enabled", Remark),
        (
            "relay.negentropy.enabled",
            Switch("limits.reconciliations", Some("0"), None),
        ),
        (
            "relay.negentropy.maxSyncEvents",
            Limit("limits.reconciliation_events", SAME),
        ),
        ("relay.nofiles", Nothing),
        ("relay.enableTcpKeepalive", Nothing),
        ("relay.compression.", Nothing),
        ("relay.logging.", Nothing),
        ("relay.numThreads.", Nothing),
        ("events.maxEventSize", Limit("limits.event_bytes", SAME)),
        ("events.maxNumTags", Limit("limits.event_tags", SAME)),
        (
            "events.rejectEventsNewerThanSeconds",
            Limit("limits.created_at_ahead_secs", SAME),
        ),
        (
            "events.rejectEventsOlderThanSeconds",
            Limit("policy.created_at_behind_secs", SAME),
        ),
        ("events.ephemeralEventsLifetimeSeconds", Remark),
        ("db", Remark),
        ("dbParams.", Nothing),
    ],
    others: &["relay.", "events."],
    dependent: ["relay.bind", "relay.port", "relay.info.pubkey"],
    url: "relay.auth.serviceUrl",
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
    fixed: &[
        ("policy.auth_on_demand", "true"),
        ("policy.eose_hints", "false"),
        ("limits.limit_extra", "0"),
    ],
    if_absent: &[(
        "relay.auth.restrictedReadKinds",
        "strfry up to 1.1.1 serves private messages to everybody, but Esker only to their authenticated author and \
         recipients; see `events.private_kinds`",
    )],
    always: &["strfry accepts clients at any path, but Esker only at that of `relay.url`"],
    optional: &["relay.filterValidation."],
    remarks: &[
        (
            "db",
            None,
            "is not read; move the events with `strfry export | esker import -`",
        ),
        (
            "events.ephemeralEventsLifetimeSeconds",
            None,
            "has no equivalent: Esker passes ephemeral events on, and never stores them",
        ),
        (
            "relay.auth.enabled",
            Some(false),
            "has no equivalent: clients can always authenticate, and then read their own private events",
        ),
        (
            "relay.auth.restrictReadToInvolvedPubkey",
            Some(false),
            "has no equivalent: private events go only to their author and recipients, not to every authenticated client",
        ),
        (
            "relay.writePolicy.plugin",
            Some(true),
            "runs through `sh -c` in Esker's working folder, so its path should be absolute",
        ),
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
            OptionalLimit("limits.ping_interval_ms", TO_MS),
        ),
        (
            "network.ping_interval_seconds",
            OptionalLimit("limits.ping_interval_ms", TO_MS),
        ),
        (
            "options.reject_future_seconds",
            Limit("limits.created_at_ahead_secs", SAME),
        ),
        (
            "limits.messages_per_sec",
            OptionalLimit("policy.events_per_minute_per_ip", 60 * SAME),
        ),
        (
            "limits.max_event_bytes",
            OptionalLimit("limits.event_bytes", SAME),
        ),
        (
            "limits.max_ws_message_bytes",
            OptionalLimit("limits.message_bytes", SAME),
        ),
        ("limits.max_ws_frame_bytes", Nothing),
        ("limits.broadcast_buffer", Nothing),
        ("limits.event_persist_buffer", Nothing),
        ("limits.max_blocking_threads", Nothing),
        ("limits.db_conns_per_client", Nothing),
        ("limits.event_kind_blacklist", List("policy.denied_kinds")),
        (
            "limits.event_kind_allowlist",
            Allowed("policy.allowed_kinds", ("policy.denied_kinds", "0-65535")),
        ),
        (
            "limits.limit_scrapers",
            Switch("policy.read_by_address", None, Some("true")),
        ),
        (
            "authorization.pubkey_whitelist",
            Allowed("policy.allowed_authors", ("policy.writers", "allowed")),
        ),
        (
            "authorization.nip42_auth",
            Switch("policy.auth_on_demand", Some("true"), Some("false")),
        ),
        (
            "authorization.nip42_dms",
            Switch("events.private_kinds", Some(""), Some("4, 44, 1059, 21059")),
        ),
        ("grpc.event_admission_server", WriteRestriction),
        ("verified_users.mode", WriteRestriction),
        ("pay_to_relay.enabled", WriteRestriction),
        ("database.data_directory", Remark),
        ("database.engine", Remark),
        ("database.", Nothing),
        ("diagnostics.", Nothing),
        ("logging.", Nothing),
    ],
    others: &[
        "info.favicon",
        "info.relay_page",
        "limits.subscriptions_per_min",
        "grpc.",
        "pay_to_relay.",
        "retention.",
        "verified_users.",
    ],
    dependent: ["network.address", "network.port", "info.pubkey"],
    url: "info.relay_url",
    defaults: &[
        ("network.address", "0.0.0.0"),
        ("network.port", "8080"),
        ("limits.max_event_bytes", "262144"),
        ("limits.max_ws_message_bytes", "262144"),
        ("authorization.nip42_auth", "false"),
    ],
    fixed: &[("policy.eose_hints", "false"), ("limits.limit_extra", "0")],
    if_absent: &[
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
    always: &[
        "nostr-rs-relay returns all matches of a filter, or 1,000 on PostgreSQL, but Esker only `limits.limit_default`, and \
         `limits.limit_max` on request. Esker also has `limits.filters`, and allows `limits.subscriptions` instead of 32",
        "Esker refuses unknown fields in filters, subscription ids of more than 64 characters, and protected events (NIP-70) \
         unless their author has authenticated. It ignores delegations (NIP-26)",
    ],
    optional: &["pay_to_relay."],
    remarks: &[
        (
            "authorization.nip42_auth",
            Some(false),
            "has no equivalent: Esker asks a client to authenticate when a request needs a key",
        ),
        (
            "database.data_directory",
            None,
            "is not read; move the events with `esker import nostr.db`",
        ),
        (
            "database.engine",
            None,
            "is not used; Esker has its own tables in `store`. From PostgreSQL, move the events with `esker sync`",
        ),
        (
            "limits.messages_per_sec",
            Some(true),
            "applies to each IP address, not to all clients together",
        ),
        (
            "limits.limit_scrapers",
            Some(true),
            "is only approximated: a filter needs ids, authors or a tag, but no second condition",
        ),
    ],
};
