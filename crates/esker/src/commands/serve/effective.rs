//! The values that a running relay uses, for its console (RELAY-64).

use esker_relay::Configured;

use crate::{
    config::{Config, is_reloaded},
    secrets,
};

/// The values of the latest configuration, except for those that only a restart changes.
pub(super) fn values(started: &Config, latest: &Config) -> Vec<Configured> {
    let table = |key: &str| key.split('[').next().unwrap_or(key).to_owned();
    let waiting = started.differences(latest);
    let mut rows = latest.listed();
    rows.retain(|(key, ..)| is_reloaded(&table(key)));
    for (key, value, origin) in started
        .listed()
        .into_iter()
        .filter(|(key, ..)| !is_reloaded(&table(key)))
    {
        let origin = if waiting.contains(&&*table(&key)) {
            Some(format!(
                "{} at the start; the new value needs a restart",
                origin.as_deref().unwrap_or("the default")
            ))
        } else {
            origin
        };
        rows.push((key, value, origin));
    }
    rows.sort_by(|(a, ..), (b, ..)| a.cmp(b));
    let shown = |(key, value, origin): (String, String, _)| {
        Configured::new(&key, without_secrets(&key, &value), origin)
    };
    rows.into_iter().map(shown).collect()
}

/// Commands, and the paths and queries of web hooks and mirrors, often carry tokens.
fn without_secrets(key: &str, value: &str) -> String {
    let (value, name) = (secrets::hide(value), key.rsplit('.').next().unwrap_or(key));
    let end = match name {
        "secret" | "s3_secret" => Some(1),
        "url" if key.contains('[') => {
            return format!("\"{}\"", secrets::redact_url(value.trim_matches(['"', '\''])));
        }
        _ if name == "exec" || name.contains("plugin") => value.find(' ').map(|space| space + 1),
        _ => None,
    };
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
