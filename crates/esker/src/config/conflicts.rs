//! Finds values that are valid alone, but contradict each other.
//!
//! The checks test the typed fields of [`Config`], and quote from its [`Values`], which have the
//! origins.

use std::net::SocketAddr;

use super::{
    Config, Problems,
    sections::Audience,
    values::{Setting, Values},
};
use crate::{
    commands::serve::hooks,
    suggestion::{did_you_mean, nearest},
};

/// Pairs of limits of which the first must not be greater, if both are chosen and neither is 0.
const ORDERED_LIMITS: [(&str, &str); 3] = [
    ("limits.limit_default", "limits.limit_max"),
    ("limits.event_bytes", "limits.message_bytes"),
    ("events.kept_bytes", "sqlite.max_bytes"),
];

impl Config {
    /// Adds an error for each contradiction, with the origins of both values.
    pub(super) fn check_conflicts(&self, problems: &mut Problems) {
        let mut refuse = |values: &Values, [one, other]: [&str; 2], why: &str| {
            let [one, other] = [one, other].map(|name| {
                let Setting { value, origin } = values.setting(name);
                format!("`{name} = {value}` ({origin})")
            });
            problems.0.push(format!("{one} contradicts {other}: {why}"));
        };

        let values = &self.values;
        if self.limits.ping_interval_ms >= self.limits.idle_timeout_ms {
            refuse(
                values,
                ["limits.ping_interval_ms", "limits.idle_timeout_ms"],
                "quiet clients would be disconnected before they are pinged; make the timeout longer than the interval",
            );
        }
        for (lower, upper) in ORDERED_LIMITS {
            if values.is_chosen(lower)
                && values.is_chosen(upper)
                // True if 0 < upper < lower.
                && (1..values.integer(lower)).contains(&values.integer(upper))
            {
                refuse(
                    values,
                    [lower, upper],
                    "the first must not be greater than the second",
                );
            }
        }

        if are_all_denied(&self.policy.allowed_kinds, self.policy.denied_kinds.clone()) {
            let lists = ["policy.allowed_kinds", "policy.denied_kinds"];
            refuse(values, lists, "every allowed kind is denied");
        }
        if are_all_denied(&self.policy.allowed_authors, self.policy.denied_authors.clone()) {
            let lists = ["policy.allowed_authors", "policy.denied_authors"];
            refuse(values, lists, "every allowed author is denied");
        }

        if self.personal.trust_network && !self.policy.accept_replies {
            let why = "the network only limits the replies that this key admits; set it to `true`";
            refuse(values, ["personal.trust_network", "policy.accept_replies"], why);
        }
        if self.personal.trust_network
            && self.policy.writers == Audience::All
            && self.policy.allowed_authors.is_empty()
        {
            let why = "everybody may write, whatever the network; set it to \"allowed\"";
            refuse(values, ["personal.trust_network", "policy.writers"], why);
        }

        let authors = "policy.allowed_authors";
        if values.is_chosen(authors)
            && self.policy.allowed_authors.is_empty()
            && !values.is_chosen("policy.writers")
        {
            refuse(
                values,
                [authors, "policy.writers"],
                "an empty list lets everybody write; set `policy.writers` to \"allowed\", or to \"all\" if you mean that",
            );
        }

        for (mirror, table) in self.mirrors.iter().zip(values.tables("mirror")) {
            if !mirror.auth && mirror.key_file.is_some() {
                refuse(table, ["auth", "key_file"], "the key would never be used");
            }
        }

        self.check_tls(|keys, why| refuse(values, keys, why));
        if self.media.folder.is_some() && self.media.s3_url.is_some() {
            refuse(
                values,
                ["media.folder", "media.s3_url"],
                "the files are either in a folder or in a bucket",
            );
        }

        self.check_groups(problems);
        self.check_hooks(problems);
    }

    /// Calls `refuse` with two keys that contradict each other, and the reason.
    fn check_tls(&self, mut refuse: impl FnMut([&str; 2], &str)) {
        let tls = &self.tls;
        let url = self.public_url();
        let tls_switch_key = if tls.acme {
            "tls.acme"
        } else {
            "tls.certificate_file"
        };

        if tls.acme && tls.certificate_file.is_some() {
            refuse(
                [tls_switch_key, "tls.certificate_file"],
                "the certificate comes either from an authority or from a file",
            );
        } else if tls.certificate_file.is_some() != tls.key_file.is_some() {
            refuse(["tls.certificate_file", "tls.key_file"], "each needs the other");
        } else if tls.is_on() && !url.as_ref().is_some_and(|url| url.is_encrypted) {
            refuse(
                [tls_switch_key, "relay.url"],
                "TLS needs a URL that starts with `wss://`",
            );
        } else if tls.acme && url.as_ref().is_some_and(|url| !url.allows_acme()) {
            refuse(
                [tls_switch_key, "relay.url"],
                "the authority needs a host name, not an address",
            );
        } else if !tls.is_on() && tls.listen.is_some() {
            refuse(
                ["tls.listen", "tls.acme"],
                "there is no certificate; set `tls.acme` or `tls.certificate_file`",
            );
        }

        // TLS and `listen` collide if they have the same fixed port, on the same address or with either on all
        // addresses. By default, TLS listens on all addresses at the URL's port.
        let encrypted = match &tls.listen {
            Some(address) => address.parse().ok(),
            None => url.map(|url| SocketAddr::from(([0; 4], url.port))),
        };
        if tls.is_on()
            && let Some(encrypted) = encrypted
            && let Ok(plain) = self.listen.parse::<SocketAddr>()
            && encrypted.port() == plain.port()
            && plain.port() != 0
            && (encrypted.ip() == plain.ip()
                || encrypted.ip().is_unspecified()
                || plain.ip().is_unspecified())
        {
            let key = tls.listen.as_ref().map_or("relay.url", |_| "tls.listen");
            refuse([key, "listen"], "TLS needs a port of its own");
        }
    }

    /// Checks that each hook has one target, and only the keys that go with it.
    fn check_hooks(&self, problems: &mut Problems) {
        let mut names = std::collections::HashSet::new();
        let has = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.trim().is_empty());

        for (hook, table) in self.hooks.iter().zip(self.values.tables("hook")) {
            let targets = [&hook.exec, &hook.url, &hook.queue]
                .into_iter()
                .filter(|target| has(target));
            let reason = if targets.count() != 1 {
                "it needs exactly one of `exec`, `url` and `queue`".to_owned()
            } else if has(&hook.key_file) && !has(&hook.exec) || has(&hook.secret) && !has(&hook.url) {
                "`key_file` goes only with `exec`, and `secret` only with `url`".to_owned()
            } else if !names.insert(&hook.name) {
                "another hook has the same name".to_owned()
            } else if let Err(esker_relay::Error::Hook { reason, .. }) = hooks::of(self, hook).check() {
                reason
            } else {
                continue;
            };

            let Setting { value, origin } = table.setting("name");
            problems
                .0
                .push(format!("{origin}: the hook {value} is invalid: {reason}"));
        }
    }

    /// Checks that no other group has the name of a group with `write = "only"`, and that each retention rule names a
    /// group that exists.
    fn check_groups(&self, problems: &mut Problems) {
        let names: Vec<&str> = self.groups.iter().map(|group| group.name.as_str()).collect();
        for (rule, table) in self.retention.iter().zip(self.values.tables("retention")) {
            let Setting { value, origin } = table.setting("group");
            if let Some(name) = rule.group.as_deref()
                && !names.contains(&name)
            {
                let near = nearest(name, names.iter().map(|&name| name.to_owned()));
                problems.0.push(format!(
                    "{origin}: there is no `[[group]]` named {value}{}",
                    did_you_mean(near)
                ));
            }
        }
    }
}

/// Returns `false` if there are no allowed values.
pub(super) fn are_all_denied<T: Ord>(allowed: &[T], mut denied: Vec<T>) -> bool {
    denied.sort_unstable();
    !allowed.is_empty() && allowed.iter().all(|value| denied.binary_search(value).is_ok())
}
