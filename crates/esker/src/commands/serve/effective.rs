//! The values that a running relay uses, for its console (RELAY-64).
//!
//! SIGHUP reloads only some keys, so the values in force are a mix of the configuration at the
//! start and the latest one.

use esker_relay::Configured;

use crate::{
    config::{Config, ListedKey, is_reloaded},
    secrets,
};

/// The value in force for each key: the latest one if the key can be reloaded, and otherwise the one at the start.
pub(super) fn values(started: &Config, latest: &Config) -> Vec<Configured> {
    // The row `hook[1].url` belongs to the table `hook`.
    let table_or_key = |key: &str| key.split('[').next().unwrap_or(key).to_owned();
    let changed = started.differences(latest);

    let mut rows = latest.listed();
    rows.retain(|row| is_reloaded(&table_or_key(&row.key)));
    for ListedKey { key, value, origin } in started
        .listed()
        .into_iter()
        .filter(|row| !is_reloaded(&table_or_key(&row.key)))
    {
        let origin = if changed.contains(&&*table_or_key(&key)) {
            Some(format!(
                "{} at the start; the new value needs a restart",
                origin.as_deref().unwrap_or("the default")
            ))
        } else {
            origin
        };
        rows.push(ListedKey { key, value, origin });
    }

    rows.sort_by(|a, b| a.key.cmp(&b.key));
    let shown =
        |ListedKey { key, value, origin }| Configured::new(&key, without_secrets(&key, &value), origin);
    rows.into_iter().map(shown).collect()
}

/// Hides the secrets in a value, which is a quoted text of TOML.
///
/// The arguments of commands, and the paths and queries of web hooks and mirrors, often carry tokens too.
fn without_secrets(key: &str, value: &str) -> String {
    let value = secrets::hide(value);
    let name = key.rsplit('.').next().unwrap_or(key);

    // The length of the part that stays, including the opening quote.
    let end = match name {
        // Nothing of a secret stays.
        "secret" | "s3_secret" => Some(1),
        // The URL of a repeated table: a hook or a mirror.
        "url" if key.contains('[') => {
            return format!("\"{}\"", secrets::redact_url(value.trim_matches(['"', '\''])));
        }
        // Of a command, the program's name stays.
        _ if name == "exec" || name.contains("plugin") => value.find(' ').map(|space| space + 1),
        _ => None,
    };
    // If more than the closing quote follows, replace it by an ellipsis and a copy of the opening quote.
    match end.filter(|end| end + 1 < value.len()) {
        Some(end) => format!("{}…{}", &value[..end], &value[..1]),
        None => value,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn relay_64_the_console_gets_no_secret_of_the_configuration() {
        for (key, value, shown) in [
            ("store", r#""postgres://me:pw@db/x""#, r#""postgres://me:…@db/x""#),
            ("hook[1].secret", r#""whsec_abc""#, r#""…""#),
            (
                "hook[1].url",
                r#""https://app.example/t0ken""#,
                r#""https://app.example/…""#,
            ),
            (
                "mirror[2].url",
                r#""wss://r.example?t=1""#,
                r#""wss://r.example?…""#,
            ),
            ("mirror[2].url", r#""wss://r.example/""#, r#""wss://r.example/""#),
            ("hook[1].exec", r#""bot --token 1""#, r#""bot …""#),
            ("policy.plugin_secs", "10", "10"),
            (
                "relay.url",
                r#""wss://r.example/nostr""#,
                r#""wss://r.example/nostr""#,
            ),
        ] {
            assert_eq!(super::without_secrets(key, value), shown);
        }
    }
}
