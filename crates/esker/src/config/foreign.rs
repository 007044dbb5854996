//! The configurations of strfry and nostr-rs-relay, translated.

mod strfry;

use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::{Config, Origin, Problems};

/// One value of a foreign configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    /// The name with its sections, as in `relay.info.name`.
    name: String,
    /// The text of the value. The elements of a list have commas between them.
    value: String,
    line: usize,
}

/// The use of a foreign value.
#[derive(Clone, Copy)]
enum Use {
    /// It is the value of this key.
    Key(&'static str),
    /// It is the value of this key, in a unit so many times as large.
    Times(&'static str, i64),
    /// It is the value of this key, in a unit so many times as small.
    Parts(&'static str, i64),
    /// The header in which a proxy names its client.
    ProxyHeader,
    /// A feature that a key turns off by this value.
    Off(&'static str, &'static str),
    /// Esker needs no such setting.
    Nothing,
}

use Use::{Key, Nothing, Off, Parts, ProxyHeader, Times};

/// The use of each value. A name that ends with a dot stands for a whole section. Address and port are one key together.
const USES: &[(&str, Use)] = &[
    ("relay.info.name", Key("relay.name")),
    ("relay.info.description", Key("relay.description")),
    ("relay.info.pubkey", Key("relay.pubkey")),
    ("relay.info.contact", Key("relay.contact")),
    ("relay.info.icon", Key("relay.icon")),
    ("relay.info.banner", Key("relay.banner")),
    ("relay.info.privacy", Key("relay.privacy_policy")),
    ("relay.info.terms", Key("relay.terms_of_service")),
    ("relay.auth.serviceUrl", Key("relay.url")),
    ("relay.auth.restrictedReadKinds", Key("events.private_kinds")),
    ("relay.auth.enabled", Nothing),
    (
        "relay.auth.restrictReadToInvolvedPubkey",
        Off("events.private_kinds", ""),
    ),
    ("relay.realIpHeader", ProxyHeader),
    ("relay.maxWebsocketPayloadSize", Key("limits.message_bytes")),
    ("relay.maxReqFilterSize", Key("limits.filters")),
    ("relay.maxFilterLimit", Key("limits.limit_max")),
    ("relay.maxSubsPerConnection", Key("limits.subscriptions")),
    ("relay.maxPendingOutboundBytes", Key("limits.outbound_bytes")),
    (
        "relay.queryTimesliceBudgetMicroseconds",
        Parts("limits.query_slice_ms", 1000),
    ),
    ("relay.autoPingSeconds", Times("limits.ping_interval_ms", 1000)),
    ("relay.writePolicy.plugin", Key("policy.plugin")),
    ("relay.writePolicy.timeoutSeconds", Key("policy.plugin_secs")),
    ("relay.filterValidation.allowedKinds", Key("policy.read_kinds")),
    (
        "relay.filterValidation.requireAuthorOrTag",
        Key("policy.read_by_address"),
    ),
    ("relay.filterValidation.enabled", Nothing),
    ("relay.negentropy.enabled", Off("limits.reconciliations", "0")),
    (
        "relay.negentropy.maxSyncEvents",
        Key("limits.reconciliation_events"),
    ),
    ("relay.nofiles", Nothing),
    ("relay.enableTcpKeepalive", Nothing),
    ("relay.compression.", Nothing),
    ("relay.logging.", Nothing),
    ("relay.numThreads.", Nothing),
    ("events.maxEventSize", Key("limits.event_bytes")),
    ("events.maxNumTags", Key("limits.event_tags")),
    (
        "events.rejectEventsNewerThanSeconds",
        Key("limits.created_at_ahead_secs"),
    ),
    (
        "events.rejectEventsOlderThanSeconds",
        Key("policy.created_at_behind_secs"),
    ),
    // Esker does not store ephemeral events.
    ("events.ephemeralEventsLifetimeSeconds", Nothing),
    ("db", Nothing),
    ("dbParams.", Nothing),
    // nostr-rs-relay
    ("info.relay_url", Key("relay.url")),
    ("info.name", Key("relay.name")),
    ("info.description", Key("relay.description")),
    ("info.pubkey", Key("relay.pubkey")),
    ("info.contact", Key("relay.contact")),
    ("info.relay_icon", Key("relay.icon")),
    ("network.remote_ip_header", ProxyHeader),
    ("network.ping_interval", Times("limits.ping_interval_ms", 1000)),
    (
        "options.reject_future_seconds",
        Key("limits.created_at_ahead_secs"),
    ),
    (
        "limits.messages_per_sec",
        Times("policy.events_per_minute_per_ip", 60),
    ),
    ("limits.max_event_bytes", Key("limits.event_bytes")),
    ("limits.max_ws_message_bytes", Key("limits.message_bytes")),
    ("limits.max_ws_frame_bytes", Nothing),
    ("limits.broadcast_buffer", Nothing),
    ("limits.event_persist_buffer", Nothing),
    ("limits.max_blocking_threads", Nothing),
    ("limits.db_conns_per_client", Nothing),
    ("limits.event_kind_blacklist", Key("policy.denied_kinds")),
    ("limits.event_kind_allowlist", Key("policy.allowed_kinds")),
    ("authorization.pubkey_whitelist", Key("policy.allowed_authors")),
    ("authorization.nip42_auth", Nothing),
    ("authorization.nip42_dms", Off("events.private_kinds", "")),
    ("database.", Nothing),
    ("diagnostics.", Nothing),
];

/// The sections whose values count only with `enabled = true`.
const OPTIONAL: [&str; 2] = ["relay.filterValidation.", "pay_to_relay."];

/// A translated configuration.
#[derive(Debug)]
pub(crate) struct Translation {
    /// The configuration with all values that have an equivalent.
    pub(crate) config: Config,
    /// The values that have none, or that Esker does not accept, with the reason.
    pub(crate) differences: Vec<String>,
}

/// Translates the text of a configuration file. The error is a text that neither relay could read.
pub(crate) fn translate(text: &str, path: &Path) -> Result<Translation, String> {
    let mut entries = match DeTable::parse(text) {
        Ok(table) => of_toml(text, "", table.get_ref()),
        Err(error) => strfry::parse(text).map_err(|line| {
            let path = path.display();
            format!(
                "{path}:{line}: this is not a strfry or nostr-rs-relay configuration ({})",
                error.message()
            )
        })?,
    };
    for section in OPTIONAL {
        let enables =
            |entry: &Entry| entry.name.strip_prefix(section) == Some("enabled") && entry.value == "true";
        if !entries.iter().any(enables) {
            entries.retain(|entry| !entry.name.starts_with(section));
        }
    }
    let mut config = Config::defaults();
    let (mut problems, mut differences) = (Problems::default(), Vec::new());
    let mut set = |line, name, value: &str| {
        config.set_text(name, value, Origin::File(path.to_owned(), line), &mut problems);
    };
    let find = |names: [&str; 2]| entries.iter().find(|entry| names.contains(&&*entry.name));
    let host = find(["relay.bind", "network.address"]);
    let port = find(["relay.port", "network.port"]);
    if let Some(line) = host.or(port).map(|entry| entry.line) {
        let host = host.map_or("127.0.0.1", |host| &host.value);
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        };
        let port = port.map_or("7447", |port| &port.value);
        set(line, "listen", &format!("{host}:{port}"));
    }
    for Entry { name, value, line } in &entries {
        let is_address = [host, port]
            .into_iter()
            .flatten()
            .any(|entry| entry.name == *name);
        if is_address || matches!(&**value, "" | "unset") {
            continue;
        }
        let known = USES
            .iter()
            .find(|(known, _)| known == name || known.ends_with('.') && name.starts_with(known));
        match known.map(|(_, use_of)| *use_of) {
            Some(Key(key)) => set(*line, key, value),
            Some(Times(key, factor)) => {
                set(*line, key, &scaled(value, |number| number.saturating_mul(factor)));
            }
            Some(Parts(key, factor)) => set(*line, key, &scaled(value, |number| (number / factor).max(1))),
            Some(ProxyHeader) => {
                set(*line, "proxy.header", value);
                set(*line, "proxy.trusted", "127.0.0.0/8 ::1");
            }
            Some(Off(key, off)) if value == "false" => set(*line, key, off),
            Some(Off(..) | Nothing) => {}
            None => differences.push(format!(
                "{}:{line}: `{name} = {value}` has no equivalent",
                path.display()
            )),
        }
    }
    differences.extend(problems.0);
    Ok(Translation { config, differences })
}

/// A number in another unit. Other texts stay as they are, and are refused by the key.
fn scaled(value: &str, scale: impl Fn(i64) -> i64) -> String {
    value
        .parse()
        .map_or_else(|_| value.to_owned(), |number| scale(number).to_string())
}

fn of_toml(text: &str, section: &str, table: &DeTable<'_>) -> Vec<Entry> {
    let mut found = Vec::new();
    for (key, value) in table {
        let name = format!("{section}{}", key.get_ref());
        let value = match value.get_ref() {
            DeValue::Table(table) => {
                found.extend(of_toml(text, &format!("{name}."), table));
                continue;
            }
            DeValue::Array(values) => {
                let values: Vec<_> = values.iter().map(|value| plain(value.get_ref())).collect();
                values.join(",")
            }
            other => plain(other),
        };
        let line = 1 + text[..key.span().start].matches('\n').count();
        found.push(Entry { name, value, line });
    }
    found.sort_by_key(|entry| entry.line);
    found
}

fn plain(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Boolean(value) => value.to_string(),
        other => other.type_str().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::translate;

    fn translated(text: &str) -> (String, Vec<String>) {
        let translation = translate(text, Path::new("old.conf")).unwrap();
        let lines: Vec<_> = translation
            .config
            .chosen_to_toml()
            .lines()
            .map(|line| line.split("  #").next().unwrap_or_default().trim_end().to_owned())
            .collect();
        (lines.join("\n").trim().to_owned(), translation.differences)
    }

    #[test]
    fn a_configuration_of_strfry_is_translated() {
        let (toml, differences) = translated(
            r#"
            # A relay with its own policy.
            db = "./strfry-db/"
            dbParams { maxreaders = 256, mapsize = 10995116277760 }
            events {
                maxEventSize = 65536
                rejectEventsNewerThanSeconds = 900
                maxTagValSize = 1024   # bytes
            }
            relay {
                bind = "0.0.0.0"
                port = 7777
                realIpHeader = "x-real-ip"
                info { name = "A \"quoted\" name"; pubkey = "unset"; contact = "" }
                queryTimesliceBudgetMicroseconds = 10000
                autoPingSeconds = 55
                writePolicy { plugin = "/etc/strfry/policy.py" }
                compression { enabled = true; slidingWindow = true }
                negentropy { enabled = false }
                auth { restrictedReadKinds = "4, 1059" }
                maxFilterLimit = 0
            }
            "#,
        );
        let expected = r#"listen = "0.0.0.0:7777"

[relay]
name = 'A "quoted" name'

[events]
private_kinds = "4, 1059"

[policy]
plugin = "/etc/strfry/policy.py"

[proxy]
trusted = "127.0.0.0/8 ::1"
header = "x-real-ip"

[limits]
event_bytes = 65536
created_at_ahead_secs = 900
reconciliations = 0
query_slice_ms = 10
ping_interval_ms = 55000"#;
        assert_eq!(toml, expected);
        assert_eq!(differences.len(), 2, "{differences:?}");
        assert_eq!(
            differences[0],
            "old.conf:8: `events.maxTagValSize = 1024` has no equivalent"
        );
        assert!(
            differences[1].starts_with("old.conf:21: `limits.limit_max` takes "),
            "{}",
            differences[1]
        );
    }

    #[test]
    fn a_configuration_of_nostr_rs_relay_is_translated() {
        let key = "ab".repeat(32);
        let (toml, differences) = translated(&format!(
            "[info]\nrelay_url = 'wss://relay.example/'\n[network]\naddress = '::'\nport = 8080\n\
             [limits]\nmessages_per_sec = 3\nsubscriptions_per_min = 10\nevent_kind_blacklist = [70202, 4]\n\
             [authorization]\npubkey_whitelist = ['{key}']\nnip42_dms = false\n[database]\ndata_directory = '.'\n"
        ));
        let expected = format!(
            "listen = \"[::]:8080\"\n\n[relay]\nurl = \"wss://relay.example/\"\n\n[events]\nprivate_kinds = \"\"\n\n\
             [policy]\nallowed_authors = \"{key}\"\nevents_per_minute_per_ip = 180"
        );
        assert_eq!(toml, expected);
        let [first, second] = &differences[..] else {
            panic!("{differences:?}");
        };
        assert!(first.contains("`limits.subscriptions_per_min = 10`"), "{first}");
        assert!(second.contains("`70202` is not a valid kind"), "{second}");
    }

    #[test]
    fn another_file_is_refused_with_its_line() {
        let error = translate("relay {\n  port = \n}\n", Path::new("x")).unwrap_err();
        assert!(error.starts_with("x:3: "), "{error}");
    }
}
