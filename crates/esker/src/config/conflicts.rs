//! Values that are valid alone, but contradict each other.

use super::{Config, Problems, Setting};
use crate::{
    commands::serve::hooks,
    suggestion::{did_you_mean, nearest},
};

/// Pairs of limits of which the first must not be greater, if both are chosen and neither is 0.
const ORDERED: [(&str, &str); 3] = [
    ("limits.limit_default", "limits.limit_max"),
    ("limits.event_bytes", "limits.message_bytes"),
    ("events.kept_bytes", "sqlite.max_bytes"),
];

impl Config {
    pub(super) fn check_conflicts(&self, problems: &mut Problems) {
        let mut refuse = |config: &Self, [one, other]: [&str; 2], why: &str| {
            let [one, other] = [one, other].map(|name| {
                let Setting { value, origin } = config.setting(name);
                format!("`{name} = {value}` ({origin})")
            });
            problems.0.push(format!("{one} contradicts {other}: {why}"));
        };
        let pings @ [ping, idle] = ["limits.ping_interval_ms", "limits.idle_timeout_ms"];
        if self.integer(ping) >= self.integer(idle) {
            refuse(
                self,
                pings,
                "quiet clients would be disconnected before they are pinged; make the timeout longer than the interval",
            );
        }
        for (lower, upper) in ORDERED {
            if self.is_chosen(lower)
                && self.is_chosen(upper)
                && (1..self.integer(lower)).contains(&self.integer(upper))
            {
                refuse(
                    self,
                    [lower, upper],
                    "the first must not be greater than the second",
                );
            }
        }
        let lists @ [allowed, denied] = ["policy.allowed_kinds", "policy.denied_kinds"];
        if is_covered(&self.kinds(allowed), self.kinds(denied)) {
            refuse(self, lists, "every allowed kind is denied");
        }
        let lists @ [allowed, denied] = ["policy.allowed_authors", "policy.denied_authors"];
        if is_covered(&self.authors(allowed), self.authors(denied)) {
            refuse(self, lists, "every allowed author is denied");
        }
        for mirror in self
            .tables("mirror")
            .filter(|mirror| !mirror.bool("auth") && mirror.some_text("key_file").is_some())
        {
            refuse(mirror, ["auth", "key_file"], "the key would never be used");
        }
        self.check_groups(problems);
        self.check_hooks(problems);
    }

    /// Checks that each hook has one target, and only the keys that go with it.
    fn check_hooks(&self, problems: &mut Problems) {
        let mut names = std::collections::HashSet::new();
        for hook in self.tables("hook") {
            let has = |name: &str| !hook.text(name).trim().is_empty();
            let reason = if ["exec", "url", "queue"]
                .into_iter()
                .filter(|name| has(name))
                .count()
                != 1
            {
                "it needs exactly one of `exec`, `url` and `queue`".to_owned()
            } else if has("key_file") && !has("exec") || has("secret") && !has("url") {
                "`key_file` goes only with `exec`, and `secret` only with `url`".to_owned()
            } else if !names.insert(hook.text("name")) {
                "another hook has the same name".to_owned()
            } else if let Err(esker_relay::Error::Hook { reason, .. }) = hooks::of(self, hook).check() {
                reason
            } else {
                continue;
            };
            let Setting { value, origin } = hook.setting("name");
            problems
                .0
                .push(format!("{origin}: the hook {value} is invalid: {reason}"));
        }
    }

    /// Checks that each rule for old events names a group that exists.
    fn check_groups(&self, problems: &mut Problems) {
        let names: Vec<&str> = self.tables("group").map(|group| group.text("name")).collect();
        for rule in self.tables("retention") {
            let Setting { value, origin } = rule.setting("group");
            let name = rule.text("group");
            if !name.is_empty() && !names.contains(&name) {
                let near = nearest(name, names.iter().map(|&name| name.to_owned()));
                problems.0.push(format!(
                    "{origin}: there is no `[[group]]` named {value}{}",
                    did_you_mean(near)
                ));
            }
        }
    }
}

/// Returns `true` if there are allowed values, and all of them are denied.
pub(super) fn is_covered<T: Ord>(allowed: &[T], mut denied: Vec<T>) -> bool {
    denied.sort_unstable();
    !allowed.is_empty() && allowed.iter().all(|value| denied.binary_search(value).is_ok())
}
