//! Reads the `ESKER_*` variables. A mistake in one must not make the relay more open.

use esker_jobs::{FENCE_VARIABLE, JOB_VARIABLES};
use esker_protocol::WORKER;

use super::{
    Origin, Problems, Value, Values,
    keys::{KEYS, Key},
};
use crate::suggestion::nearest;

impl Values {
    /// Sets keys from the `ESKER_*` variables, except for those that Esker itself passes to child processes.
    pub(super) fn read_variables(
        &mut self,
        variables: impl Iterator<Item = (String, std::ffi::OsString)>,
        problems: &mut Problems,
    ) {
        let ours = variables.filter(|(name, _)| {
            name.starts_with("ESKER_")
                && name != FENCE_VARIABLE
                && name != WORKER
                && !JOB_VARIABLES.contains(&name.as_str())
        });

        for (name, value) in ours {
            let Some(key) = KEYS.iter().find(|key| key.variable() == name) else {
                // Most unknown variables are not errors: container platforms set some for a service named `esker`, such as
                // `ESKER_SERVICE_HOST`.
                if let Some(meant) = misspelt_access_variable(&name) {
                    let problem =
                        format!("{name} does not match any configuration key; did you mean {meant}?");
                    problems.0.push(problem);
                } else if name.contains("_CACHE_") {
                    eprintln!(
                        "warning: {name} does not match any configuration key; ESKER_MEMORY_MIB sizes all caches"
                    );
                } else if let Some(near) = nearest(&name, KEYS.iter().map(Key::variable)) {
                    eprintln!("warning: {name} does not match any configuration key; did you mean {near}?");
                }
                continue;
            };
            let limits_access = ACCESS_KEY_PREFIXES
                .iter()
                .any(|prefix| key.name.starts_with(prefix));
            match value.to_str() {
                // This is what a script's unset variable looks like, so it must lift no limit.
                Some("")
                    if limits_access
                        && key.name != "policy.allowed_authors"
                        && self.setting(key.name).value != Value::Text(String::new()) =>
                {
                    let key = key.name;
                    problems.0.push(format!(
                        "{name} is empty; remove it, or pass `--set {key}=` to empty that key"
                    ));
                }
                // A chosen value would lift the limit that the store has recorded.
                Some("") if key.name.starts_with("policy.read_") => {}
                Some(value) => self.set_text(key.name, value, Origin::Variable(name), problems),
                None => problems.0.push(format!("{name}: the value is not UTF-8")),
            }
        }
    }
}

/// The beginnings of the keys that can limit who reads, who writes, or who learns the machine's address.
const ACCESS_KEY_PREFIXES: [&str; 7] = [
    "policy.",
    "personal.",
    "rooms.",
    "members.",
    "events.private_",
    "media.by_link",
    "outbound.proxy",
];

/// The variable of a key in [`ACCESS_KEY_PREFIXES`] that an unknown one nearly matches, or matches without `POLICY_` (RELAY-228).
fn misspelt_access_variable(name: &str) -> Option<String> {
    let access_keys = KEYS.iter().filter(|key| {
        ACCESS_KEY_PREFIXES
            .iter()
            .any(|prefix| key.name.starts_with(prefix))
    });
    let distances = access_keys.map(|key| {
        let is_bare = key.variable().replacen("POLICY_", "", 1) == name;
        let distance = strsim::damerau_levenshtein(&name.to_uppercase(), &key.variable());
        (if is_bare { 0 } else { distance }, key.variable())
    });
    let (distance, variable) = distances.min()?;
    (distance <= 2).then_some(variable)
}
